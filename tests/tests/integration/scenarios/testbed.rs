//! Builds a setup on systemd machines, with xbeat or with keepalived.

use std::fs;
use std::net::IpAddr;

use agent_tests::lab::machines::{Machines, NODES, SERVERS};
use agent_tests::lab::routed::{self, Routing};
use agent_tests::lab::systemd::{Disk, Systemd};
use agent_tests::lab::{LinkSpec, Port, Spec, installation, postgresql};
use anyhow::{Context as _, Result};
use nix::sys::signal::Signal;

use super::setups::{Access, CLOUD, CONFIG, LOAD_BALANCER, Service, Setup};
use super::{keepalived, manual};

/// The image with nginx, HAProxy and keepalived.
const WEB: &str = "web";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Product {
    Xbeat,
    Keepalived,
}

pub(super) struct Testbed<'s> {
    pub(super) setup: &'s Setup,
    pub(super) product: Product,
    /// The node that served before the fault.
    pub(super) holder: usize,
    /// The node whose agent is suspended.
    pub(super) hung: Option<usize>,
    /// The address to which clients connect.
    pub(super) address: IpAddr,
    pub(super) gateway: Port,
    /// The observers' host. On the clients' host, the replies to them would correct the ARP cache.
    pub(super) observer: usize,
    pub(super) nodes: usize,
    /// The machines outside the cluster: backends, or a balancer.
    others: Vec<Systemd>,
    pub(super) machines: Machines,
}

impl<'s> Testbed<'s> {
    pub(super) fn start(setup: &'s Setup, product: Product) -> Result<Self> {
        let has_witness = setup.has_witness && product == Product::Xbeat;
        let spec = Spec {
            links: LinkSpec::on(if setup.has_second_link { &[0, 1] } else { &[0] }),
            ..if has_witness { Spec::with_witness() } else { Spec::default() }
        };
        let layer = if setup.service == Service::Postgresql { "databases" } else { WEB };
        let routing = Routing { has_second_uplinks: setup.has_second_uplink, ..Routing::default() };
        let routing = (setup.access == Access::RoutedVip).then_some(routing);
        let mut machines = Machines::new(&spec, &[Some(layer); 2], routing)?;
        let mut testbed = Self {
            setup,
            product,
            holder: 0,
            hung: None,
            address: postgresql::ADDRESS.into(),
            gateway: front_port(machines.add_host("gateway")?),
            observer: machines.add_host("observer")?,
            nodes: spec.nodes,
            others: Vec::new(),
            machines,
        };
        testbed.set_up_network()?;
        testbed.set_up_service()?;
        match product {
            Product::Xbeat => testbed.start_xbeat()?,
            Product::Keepalived => testbed.start_keepalived()?,
        }
        Ok(testbed)
    }

    fn set_up_network(&mut self) -> Result<()> {
        let hosts = (0..self.nodes).map(|node| format!("{} {}\n", front_port(node).ipv4(), NODES[node]));
        let hosts = format!("127.0.0.1 localhost\n{}", hosts.collect::<String>());
        for node in 0..self.nodes {
            // There is no name server, and a lookup must not wait for one.
            self.machines.sh(node, "rm -f /etc/hosts /etc/resolv.conf")?;
            self.machines.get(node)?.write("/etc/hosts", &hosts)?;
            self.add_default_route(node)?;
        }
        if let Some(fabric) = self.machines.fabric() {
            // With ports in the hash, one client's connections take all paths, as those of many clients do.
            fabric.spine.netns.sysctl("ipv4/fib_multipath_hash_policy", "1")?;
            self.address = routed::VIP;
        }
        if self.setup.access == Access::ProbePort {
            let (address, balancer) = self.add_machine("balancer")?;
            start_haproxy(balancer, CLOUD)?;
            self.address = address;
        }
        Ok(())
    }

    fn add_default_route(&self, node: usize) -> Result<()> {
        if self.machines.fabric().is_some() {
            return Ok(());
        }
        self.machines.host(node)?.ip(&format!("route add default via {}", self.gateway.ipv4()))
    }

    fn add_machine(&mut self, name: &str) -> Result<(IpAddr, &Systemd)> {
        let host = self.machines.add_host(name)?;
        let machine = Systemd::boot_from(&Disk::new()?, Some(WEB), self.machines.host(host)?)?;
        Ok((front_port(host).ipv4().into(), self.others.push_mut(machine)))
    }

    fn set_up_service(&mut self) -> Result<()> {
        match self.setup.service {
            Service::Nginx => self.on_servers("systemctl start nginx"),
            Service::ManagedNginx => {
                self.on_servers("rm /etc/systemd/system/multi-user.target.wants/nginx.service")
            }
            Service::Haproxy => {
                let (_, backends) = self.add_machine("backends")?;
                for address in ["10.77.0.11/24", "10.77.0.12/24"] {
                    backends.exec(&["ip", "address", "add", address, "dev", "eth0"])?;
                }
                backends.exec(&["systemctl", "start", "nginx"])?;
                SERVERS
                    .into_iter()
                    .try_for_each(|node| start_haproxy(self.machines.get(node)?, LOAD_BALANCER))
            }
            Service::Postgresql => {
                // As in the manual. Without it, the old primary is cloned instead of rewound.
                self.on_servers("cd /etc/postgresql/*/main; echo 'wal_log_hints = on' >conf.d/rewind.conf")?;
                postgresql::single_server(self.machines.get(0)?)?;
                postgresql::prepare_replication(&self.machines, SERVERS.len())
            }
        }
    }

    fn start_xbeat(&self) -> Result<()> {
        self.machines.running().try_for_each(installation::install_package)?;
        let config = manual::retime(&(self.setup.configure)(&self.machines)?)?;
        self.machines.get(0)?.write(CONFIG, &config)?;
        let token = self.machines.sh(0, "xbeat init --no-wait")?;
        let join = format!("xbeat join --no-wait <<'END'\n{token}\nEND");
        (1..self.nodes).try_for_each(|node| self.sh(node, &join))
    }

    fn start_keepalived(&self) -> Result<()> {
        let config = self.setup.keepalived.context("keepalived cannot express this setup")?;
        for node in SERVERS {
            self.machines.get(node)?.write(keepalived::FILE, &config(node))?;
        }
        self.on_servers("systemctl start keepalived")
    }

    /// Returns the unit of the product's daemon.
    pub(super) const fn unit(&self) -> &'static str {
        match self.product {
            Product::Xbeat => "xbeat",
            Product::Keepalived => "keepalived",
        }
    }

    pub(super) const fn standby(&self) -> usize {
        1 - self.holder
    }

    pub(super) fn sh(&self, node: usize, script: &str) -> Result<()> {
        self.machines.sh(node, script).map(drop)
    }

    pub(super) fn on_servers(&self, script: &str) -> Result<()> {
        SERVERS.into_iter().try_for_each(|node| self.sh(node, script))
    }

    /// Cuts a node's power. Its ports stay down, or the shared kernel would answer in its place.
    pub(super) fn power_off(&mut self, node: usize) -> Result<()> {
        self.cut_ports(node)?;
        self.machines.cut_power(node)?;
        self.cut_ports(node)
    }

    /// Cuts the clients' port last. Otherwise the node has time to hand over through its second link.
    fn cut_ports(&self, node: usize) -> Result<()> {
        let network = self.machines.network();
        network.ports(node)?.into_iter().rev().try_for_each(|port| network.cut(port))
    }

    /// Boots the nodes that are off.
    pub(super) fn power_on(&mut self) -> Result<()> {
        let off = Vec::from_iter((0..self.nodes).filter(|node| !self.machines.is_on(*node)));
        off.into_iter().try_for_each(|node| self.boot(node))
    }

    /// Boots a node, and starts its enabled units in one transaction.
    pub(super) fn boot(&mut self, node: usize) -> Result<()> {
        self.machines.boot(node)?;
        let network = self.machines.network();
        network.ports(node)?.into_iter().try_for_each(|port| network.heal(port))?;
        self.add_default_route(node)?;
        let service = match self.setup.service {
            Service::Nginx => "nginx.service",
            Service::Haproxy => "haproxy.service",
            Service::Postgresql => "postgresql.service",
            Service::ManagedNginx => "",
        };
        let service = if SERVERS.contains(&node) { service } else { "" };
        let target = format!("[Unit]\nWants={}.service {service}\n", self.unit());
        self.machines.get(node)?.write("/run/systemd/system/enabled.target", &target)?;
        self.sh(node, "systemctl start enabled.target")
    }

    pub(super) fn signal(&self, node: usize, signal: Signal) -> Result<()> {
        self.machines.get(node)?.signal(self.unit(), signal).map(drop)
    }

    /// Separates each set of ports from the rest of its network, and undoes earlier separations. The ports keep their
    /// carrier. The observer still reaches them all, so that it sees a split brain.
    pub(super) fn cut_off(&self, islands: &[Vec<Port>]) -> Result<()> {
        let observer = front_port(self.observer).name();
        let mut rules = vec![format!("iifname {observer} accept"), format!("oifname {observer} accept")];
        for island in islands.iter().filter(|island| !island.is_empty()) {
            let ports = Vec::from_iter(island.iter().map(|port| port.name())).join(", ");
            rules.push(format!("iifname {{ {ports} }} oifname != {{ {ports} }} drop"));
            rules.push(format!("oifname {{ {ports} }} iifname != {{ {ports} }} drop"));
        }
        self.machines.network().filter(&Vec::from_iter(rules.iter().map(String::as_str)))
    }
}

/// Returns a host's port on the clients' network.
pub(super) const fn front_port(host: usize) -> Port {
    Port { host, bridge: 0 }
}

/// Adds a guide's configuration to Debian's, and starts HAProxy.
fn start_haproxy(machine: &Systemd, guide: &str) -> Result<()> {
    let (unit, file) = Service::Haproxy.unit_and_file();
    let defaults = fs::read_to_string(machine.path(file))?;
    machine.write(file, &(defaults + &manual::block(guide, "haproxy", "bind :80")?))?;
    machine.exec(&["systemctl", "start", unit]).map(drop)
}
