---
namespace: xbeat
name: cluster
version: 0.7.0
readme: README.md
authors: [The xbeat authors]
description: Installs xbeat, and changes a running high-availability cluster without downtime
license: [MIT, Apache-2.0]
tags: [linux, networking, cluster, failover, keepalived]
build_ignore: [.ansible, .ansible-lint]
