---
# The cluster: every host of this group, in this order. `--limit` does not change it.
xbeat_nodes: "{{ groups['xbeat'] }}"
# Clusters on one network need different names.
xbeat_cluster: xbeat

# What the cluster serves: each `[[group]]` of xbeat.toml by its name. `addresses` is short for its resources with an address.
# It has no default, so that a misspelt name does not remove the groups.
# xbeat_groups: {}

# Fine for virtual machines. Hardware takes 10ms and 50ms.
xbeat_timing:
  keepalive: 50ms
  deadtime: 500ms

# Other sections of xbeat.toml, such as `quorum`, `ping`, `fence`, `notice` or `metrics`.
xbeat_settings: {}

# Where packages come from: the URL of a repository, or nothing if the machines have one already.
xbeat_repository: ""
# The package by its name, or a file of the machine on which Ansible runs.
xbeat_package: xbeat
# Every node gets this version from the repository, one after the other.
xbeat_version: ""

# The text of the key file, best from a vault. Without it, the first run makes a key, and later ones give it to new nodes.
xbeat_keys: ""
