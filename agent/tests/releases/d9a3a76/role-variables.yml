---
argument_specs:
  main:
    short_description: Installs and configures xbeat on all nodes of a cluster
    options:
      xbeat_nodes:
        description: The hosts that form the cluster, whatever C(--limit) selects. By default, the group C(xbeat).
        type: list
        elements: str
      xbeat_cluster:
        description: The name of the cluster.
        type: str
      xbeat_groups:
        description: Each C([[group]]) of xbeat.toml by its name. C(addresses) is short for resources with a virtual IP.
        type: dict
      xbeat_timing:
        description: The section C([timing]). The default suits virtual machines.
        type: dict
      xbeat_settings:
        description: Other sections of xbeat.toml.
        type: dict
      xbeat_link_ports:
        description: The UDP ports for heartbeats, with one link for each port and network. By default, 694.
        type: list
        elements: int
      xbeat_keys:
        description: The text of the key file. By default, the first run creates a key for each cluster.
        type: str
      xbeat_remove_groups:
        description: The groups that a run may remove.
        type: list
        elements: str
      xbeat_remove_nodes:
        description: The nodes that a run may remove, although the inventory no longer has them.
        type: list
        elements: str
      xbeat_allow_in_use:
        description: Whether a run may add a virtual IP or a port that is already in use.
        type: bool
      xbeat_repository:
        description: The URL of a package repository.
        type: str
      xbeat_repository_key:
        description: The ASCII-armored public keys that sign the repository. By default, they are downloaded once.
        type: str
      xbeat_package:
        description: The name of the package, or a file on the control node.
        type: str
      xbeat_version:
        description: The version that every node gets, or a series such as "0.4".
        type: str
      xbeat_own_variables:
        description: Variables of the playbook whose names look like typos of the role's.
        type: list
        elements: str
      xbeat_address:
        description: This host's address for heartbeats. A list has its address on each network.
        type: raw
      xbeat_bgp_routers:
        description: This host's BGP routers, unless xbeat_settings.bgp has `routers`.
        type: raw
      xbeat_witness:
        description: Whether this host votes and never serves.
        type: bool
      xbeat_witness_directory:
        description: The directory of a witness that runs as the login user, without root.
        type: str
      xbeat_witness_binary:
        description: The program for such a witness, as a file on the control node. By default, the host has one.
        type: str
      xbeat_state:
        description: A host that is absent switches its groups over, and leaves the cluster.
        type: str
        choices: [present, absent]
