//! A cluster of two virtual machines with the same kernel, connected by a network and a serial cable, and
//! accessors for its status.
//!
//! Some checks add a third machine, as a witness or a client.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::config::{Node, Setup};
use super::ethernet_hub::Hub;
use super::initramfs::{self, Inputs};
use super::machine::{IMAGE, Machine, SHARED_LOG, poll_until};
use super::protocol::{GuestCommand, INTERFACE};

/// Timeout for the nodes to agree on a holder.
const AGREE_TIMEOUT: Duration = Duration::from_secs(45);

#[derive(Debug)]
pub struct Pair {
    machines: Vec<Machine>,
    directory: PathBuf,
    hub: Hub,
}

impl Pair {
    /// Boots the machines. Sockets and logs go to `directory`.
    pub fn boot(inputs: Inputs<'_>, directory: &Path, nodes: &[Node]) -> Result<Self> {
        if directory.exists() {
            // Remove the files of an earlier run, especially its sockets.
            fs::remove_dir_all(directory).context("cannot remove what an earlier run left")?;
        }
        fs::create_dir_all(directory)?;
        fs::write(directory.join(IMAGE), initramfs::build(inputs)?).context("cannot write the initramfs")?;
        let hub = Hub::start(directory)?;
        let start = |node: &Node| Machine::start(inputs, directory, *node);
        let mut machines = nodes.iter().map(start).collect::<Result<Vec<_>>>()?;
        machines.iter_mut().try_for_each(Machine::wait_for_boot)?;
        Ok(Self { machines, directory: directory.to_owned(), hub })
    }

    pub fn on(&mut self, node: Node) -> &mut Machine {
        &mut self.machines[node as usize]
    }

    pub fn hub(&self) -> &Hub {
        &self.hub
    }

    /// Replaces a machine with its last snapshot, paused.
    pub fn restore(&mut self, node: Node, inputs: Inputs<'_>) -> Result<()> {
        self.machines[node as usize].restore(inputs, &self.directory)
    }

    /// Returns the contents of the machines' shared log.
    pub fn shared_log(&self) -> Result<String> {
        Ok(fs::read_to_string(self.directory.join(SHARED_LOG))?)
    }

    pub fn start(&mut self, node: Node, setup: Setup) -> Result<()> {
        self.on(node).run(GuestCommand::Start { config: setup.toml(node) })
    }

    pub fn status(&mut self, node: Node) -> Result<Status> {
        self.on(node).query(GuestCommand::Status).map(Status)
    }

    /// Waits until both nodes see each other up, and exactly one serves. Returns that one.
    pub fn wait_holder(&mut self) -> Result<Node> {
        let mut last = String::new();
        let agreed = poll_until("two nodes that see each other, one of which serves", AGREE_TIMEOUT, || {
            let (alpha, beta) = (self.status(Node::Alpha)?, self.status(Node::Beta)?);
            last = format!("alpha: {}; beta: {}", alpha.summary(), beta.summary());
            let all_up = alpha.is_heard_by(Node::Beta) && beta.is_heard_by(Node::Alpha);
            Ok(match (all_up, alpha.serves(), beta.serves()) {
                (true, true, false) => Some(Node::Alpha),
                (true, false, true) => Some(Node::Beta),
                (true | false, _, _) => None,
            })
        });
        agreed.with_context(|| last)
    }
}

#[derive(Clone, Debug)]
pub struct Status(Value);

impl Status {
    /// Returns whether this node serves the group.
    pub fn serves(&self) -> bool {
        self.0["groups"][0]["state"] == "serving"
    }

    /// Returns whether this node sees `node` up.
    pub fn sees_up(&self, node: Node) -> bool {
        self.0["nodes"][node as usize]["state"] == "up"
    }

    /// Returns whether `node` is up, and has reported that it receives this node's heartbeats. After a
    /// partition, that takes one more heartbeat, and this node refuses a takeover until then.
    fn is_heard_by(&self, node: Node) -> bool {
        self.sees_up(node) && self.0["nodes"][node as usize]["deaf"] != true
    }

    /// Returns the state of the first link of a kind, such as `serial`, to `node`. Empty if there is none.
    pub fn link(&self, node: Node, kind: &str) -> String {
        let links = self.0["nodes"][node as usize]["links"].as_array();
        let is_wanted = |link: &&Value| link["link"].as_str().is_some_and(|name| name.starts_with(kind));
        let link = links.and_then(|links| links.iter().find(is_wanted));
        link.and_then(|link| link["state"].as_str()).unwrap_or_default().to_owned()
    }

    pub fn receive_mode(&self) -> &str {
        self.receive_mode_on(INTERFACE)
    }

    pub fn version(&self) -> &str {
        self.0["version"].as_str().unwrap_or_default()
    }

    pub fn receive_mode_on(&self, interface: &str) -> &str {
        self.0["xdp"][interface].as_str().unwrap_or_default()
    }

    /// Returns where the gate is enforced: `kernel`, `userspace` or `missing`.
    pub fn gate(&self) -> &str {
        self.0["gate"].as_str().unwrap_or_default()
    }

    /// Returns how many arriving packets the gate has dropped for the first virtual IP.
    pub fn ingress_drops(&self) -> u64 {
        self.0["gate_drops"][0]["ingress"].as_u64().unwrap_or(0)
    }

    /// Returns the maximum wake-up latency of the agent's realtime thread, in microseconds.
    pub fn lateness_max_us(&self) -> u64 {
        self.0["realtime"]["lateness_max_us"].as_u64().unwrap_or(0)
    }

    fn summary(&self) -> String {
        let entries = |list: &str| self.0[list].as_array().cloned().unwrap_or_default();
        let states =
            |list| entries(list).iter().map(|one| one["state"].to_string()).collect::<Vec<_>>().join(", ");
        format!("nodes {}, groups {}, received by {}", states("nodes"), states("groups"), self.receive_mode())
    }
}
