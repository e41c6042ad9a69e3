//! Provides systemd machines and a client host on the network of a [`Spec`], and injects power losses and
//! partitions. The disks survive a power loss.

use std::net::Ipv4Addr;
use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::Nodes;
use super::capture::Capture;
use super::clock;
use super::config::{NODE_NAMES, Spec};
use super::netns::Netns;
use super::network::{Network, Port};
use super::routed::{Fabric, Routing, node_address};
use super::shared_directory::SharedDirectory;
use super::systemd::{Disk, Systemd};
use super::volume::Volume;

/// The nodes of [`Spec::with_witness`].
pub const NODES: [&str; 3] = ["alpha", "beta", "gamma"];
/// Those of them that may serve.
pub const SERVERS: [usize; 2] = [0, 1];

/// The image from `cargo xtask setup` that a machine overlays on the host's files, if any.
pub type Layer = Option<&'static str>;

/// The fields are dropped in order, so the machines stop before their network is removed.
pub struct Machines {
    nodes: Vec<Machine>,
    shared: Option<SharedDirectory>,
    fabric: Option<Fabric>,
    network: Network,
}

struct Machine {
    volumes: Vec<Volume>,
    /// `None` if the machine has no power.
    running: Option<Systemd>,
    disk: Disk,
    layer: Layer,
}

impl Nodes for Machines {
    fn socket(&self, node: usize) -> Result<PathBuf> {
        Ok(self.get(node)?.socket())
    }
}

impl Machines {
    /// Boots a machine for each node of `spec`, on its bridges. Nodes beyond `layers` have none. With
    /// `routing`, each is in its own rack, and the client is behind the spine.
    pub fn new(spec: &Spec, layers: &[Layer], routing: Option<Routing>) -> Result<Self> {
        let network = Network::new(&[spec.names(), &["client"]].concat(), spec.bridges())?;
        let fabric = routing.map(|routing| Fabric::new(&network, spec.nodes, spec.eligible_nodes(), routing));
        let mut machines = Self { nodes: Vec::new(), shared: None, fabric: fabric.transpose()?, network };
        for node in 0..spec.nodes {
            let layer = layers.get(node).copied().flatten();
            machines.nodes.push(Machine { volumes: Vec::new(), running: None, disk: Disk::new()?, layer });
            machines.boot(node)?;
        }
        Ok(machines)
    }

    pub fn pair(layer: Layer) -> Result<Self> {
        Self::new(&Spec::default(), &[layer; 2], None)
    }

    /// Boots the machines of [`NODES`].
    pub fn boot_all(layers: [Layer; 3]) -> Result<Self> {
        Self::boot_with(layers, None)
    }

    pub fn boot_with(layers: [Layer; 3], routing: Option<Routing>) -> Result<Self> {
        Self::new(&Spec::with_witness(), &layers, routing)
    }

    /// Boots a machine from its disk, after [`Machines::cut_power`] or a shutdown.
    pub fn boot(&mut self, node: usize) -> Result<()> {
        if let Some(fabric) = &self.fabric {
            fabric.reset_node(&self.network, node)?;
        }
        let Machine { volumes, running, disk, layer } = &mut self.nodes[node];
        *running = None;
        let machine = running.insert(Systemd::boot_from(disk, *layer, self.network.host(node)?)?);
        self.shared.iter().try_for_each(|shared| shared.mount(machine))?;
        volumes.iter_mut().try_for_each(|volume| volume.mount(machine))
    }

    /// Mounts a shared directory on all machines, now and at each boot.
    pub fn share(&mut self, shared: &SharedDirectory) -> Result<()> {
        self.shared = Some(shared.clone());
        self.running().try_for_each(|machine| shared.mount(machine))
    }

    /// Adds a host without systemd. Returns its number in the network.
    pub fn add_host(&mut self, name: &str) -> Result<usize> {
        self.network.add_host(name)
    }

    /// Moves a directory of a machine onto a file system of its own.
    pub fn add_volume(&mut self, node: usize, directory: &'static str, megabytes: u32) -> Result<()> {
        let volume = Volume::create(self.get(node)?, directory, megabytes)?;
        self.nodes[node].volumes.push(volume);
        Ok(())
    }

    pub fn volume(&self, node: usize, directory: &str) -> Result<&Volume> {
        let found = self.nodes[node].volumes.iter().find(|volume| volume.directory == directory);
        found.with_context(|| format!("{directory} is not a volume"))
    }

    /// Reverts a volume of a machine without power to its [`Volume::snapshot`].
    pub fn revert_volume(&mut self, node: usize, directory: &str) -> Result<()> {
        let found = self.nodes[node].volumes.iter_mut().find(|volume| volume.directory == directory);
        found.map(Volume::revert).with_context(|| format!("{directory} is not a volume"))
    }

    pub fn get(&self, node: usize) -> Result<&Systemd> {
        self.nodes[node].running.as_ref().with_context(|| format!("{} has no power", NODE_NAMES[node]))
    }

    /// Returns the machines that are on, which must be `N`.
    pub fn all<const N: usize>(&self) -> Result<[&Systemd; N]> {
        Vec::from_iter(self.running()).try_into().map_err(|_| anyhow!("expected {N} running machines"))
    }

    pub fn running(&self) -> impl Iterator<Item = &Systemd> {
        self.nodes.iter().filter_map(|node| node.running.as_ref()).filter(|machine| !machine.has_shut_down())
    }

    pub fn is_on(&self, node: usize) -> bool {
        self.get(node).is_ok_and(|machine| !machine.has_shut_down())
    }

    /// Runs a shell script that must succeed. Returns its trimmed standard output.
    pub fn sh(&self, node: usize, script: &str) -> Result<String> {
        self.get(node)?.exec(&["sh", "-ec", script])
    }

    /// Makes `node` the holder of a new cluster. Another server wins its election if `node` starts late.
    pub fn move_all_to(&self, node: usize) -> Result<()> {
        let holder = self.wait_status(node, "a holder", |status| status.groups.first()?.holder.clone())?;
        if holder != NODE_NAMES[node] {
            self.wait_ready(node, node)?;
            self.sh(node, "xbeat takeover --all")?;
        }
        self.wait_served_by(node)
    }

    pub const fn network(&self) -> &Network {
        &self.network
    }

    /// Starts capturing the frames between a machine and the others.
    pub fn capture(&self, node: usize) -> Result<Capture> {
        Capture::start(&self.network, port(node))
    }

    /// Returns whether a machine has this address on an interface.
    pub fn has_address(&self, node: usize, address: Ipv4Addr) -> Result<bool> {
        Ok(self.is_on(node) && self.network.host(node)?.has_address(address.into())?)
    }

    /// Returns the network namespace of a machine, which exists even while it has no power.
    pub fn host(&self, node: usize) -> Result<&Netns> {
        self.network.host(node)
    }

    pub fn fabric(&self) -> Option<&Fabric> {
        self.fabric.as_ref()
    }

    pub fn client(&self) -> Result<&Netns> {
        self.network.host(self.nodes.len())
    }

    /// Cuts the power of a machine, without any shutdown. Returns the time of the fault.
    pub fn cut_power(&mut self, node: usize) -> Result<u64> {
        let fault_ns = clock::now_ns();
        let ports = self.network.ports(node)?;
        ports.iter().try_for_each(|port| self.network.cut(*port))?;
        let machine = self.nodes[node].running.take().context("the machine is already powered off")?;
        if !machine.has_shut_down() {
            kill(Pid::from_raw(machine.init_pid()), Signal::SIGKILL)?;
        }
        self.nodes[node].volumes.iter_mut().try_for_each(Volume::lose_power)?;
        drop(machine);
        // Recreate the interfaces, because the shared kernel would keep their addresses and programs.
        for port in ports {
            let (_, mac) = self.network.interface(port)?;
            self.network.unplug(port)?;
            self.network.replug(port, &mac)?;
        }
        Ok(fault_ns)
    }

    /// Partitions a machine from the others. Clients still reach all of them. Returns the time of the fault.
    pub fn isolate(&self, node: usize) -> Result<u64> {
        let fault_ns = clock::now_ns();
        self.partition(&[Partition::Isolated(node)])?;
        Ok(fault_ns)
    }

    /// Drops the TCP packets of a port between the two servers. Heartbeats and clients still pass.
    pub fn block_replication(&self, tcp_port: u16) -> Result<()> {
        self.partition(&[Partition::Replication(tcp_port)])
    }

    /// Replaces all earlier partitions.
    pub fn partition(&self, partitions: &[Partition]) -> Result<()> {
        let direction = if self.fabric.is_some() { by_address } else { by_port };
        let rules: Vec<String> =
            partitions.iter().flat_map(|partition| partition.rules(direction, self.nodes.len())).collect();
        self.network.filter(&rules.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// Undoes [`Machines::isolate`] or [`Machines::block_replication`].
    pub fn rejoin(&self) -> Result<()> {
        self.network.filter(&[])
    }

    /// Prints the last lines that the machines logged.
    pub fn print_logs(&self, lines: usize) {
        for (name, node) in NODE_NAMES.iter().zip(&self.nodes) {
            let Some(machine) = &node.running else { continue };
            let log = machine.exec(&["journalctl", "-q", "-o", "short-precise", "-n", &lines.to_string()]);
            eprintln!("--- {name}\n{}\n", log.unwrap_or_default());
        }
    }
}

const fn port(node: usize) -> Port {
    Port { host: node, bridge: 0 }
}

/// Packets that are dropped between the machines. Clients always reach all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Partition {
    Isolated(usize),
    OneWay {
        from: usize,
        to: usize,
    },
    /// The TCP packets of this port between the two servers.
    Replication(u16),
    /// The same packets, beyond 500 kB a second.
    SlowReplication(u16),
}

impl Partition {
    fn rules(self, direction: Direction, nodes: usize) -> Vec<String> {
        match self {
            Self::OneWay { from, to } => {
                vec![format!("{} drop", direction(&[from], &[to]))]
            }
            Self::Isolated(node) => {
                let others = (0..nodes).filter(|other| *other != node);
                others
                    .flat_map(|other| [(node, other), (other, node)])
                    .flat_map(|(from, to)| Self::OneWay { from, to }.rules(direction, nodes))
                    .collect()
            }
            Self::Replication(tcp_port) => between_servers(direction, tcp_port, "drop"),
            Self::SlowReplication(tcp_port) => {
                between_servers(direction, tcp_port, "limit rate over 500 kbytes/second drop")
            }
        }
    }
}

/// Builds the nft match for packets from some machines to others.
type Direction = fn(&[usize], &[usize]) -> String;

fn by_port(from: &[usize], to: &[usize]) -> String {
    let [from, to] =
        [from, to].map(|nodes| nodes.iter().map(|node| port(*node).name()).collect::<Vec<_>>().join(", "));
    format!("iifname {{ {from} }} oifname {{ {to} }}")
}

fn by_address(from: &[usize], to: &[usize]) -> String {
    let [from, to] = [from, to]
        .map(|nodes| nodes.iter().map(|node| node_address(*node).to_string()).collect::<Vec<_>>().join(", "));
    format!("ip saddr {{ {from} }} ip daddr {{ {to} }}")
}

fn between_servers(direction: Direction, tcp_port: u16, statement: &str) -> Vec<String> {
    let servers = direction(&SERVERS, &SERVERS);
    ["sport", "dport"].map(|side| format!("{servers} tcp {side} {tcp_port} {statement}")).into()
}
