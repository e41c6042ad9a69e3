//! Two machines of one kernel, joined by a network and a serial cable, and what a test asks of the cluster on them.
//! Where services run, a third machine is the witness.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::config::{Node, Setup};
use super::initramfs::{self, Parts};
use super::machine::{IMAGE, Machine, SHARED_LOG, until};
use super::protocol::{INTERFACE, Order};
use super::wire::Wire;

/// What a cluster may take to agree.
const AGREE_LIMIT: Duration = Duration::from_secs(45);

#[derive(Debug)]
pub struct Pair {
    machines: Vec<Machine>,
    directory: PathBuf,
    _wire: Wire,
}

impl Pair {
    /// Boots them; sockets and logs go to `directory`.
    pub fn boot(parts: Parts<'_>, directory: &Path) -> Result<Self> {
        if directory.exists() {
            // What an earlier run left, its sockets above all.
            fs::remove_dir_all(directory).context("cannot remove what an earlier run left")?;
        }
        fs::create_dir_all(directory)?;
        fs::write(directory.join(IMAGE), initramfs::build(parts)?).context("cannot write the initramfs")?;
        let wire = Wire::start(directory)?;
        let nodes = if parts.debian.is_some() { &Node::ALL[..] } else { &Node::BOTH[..] };
        let start = |node: &Node| Machine::start(parts, directory, *node);
        let mut machines = nodes.iter().map(start).collect::<Result<Vec<_>>>()?;
        machines.iter_mut().try_for_each(Machine::wait_for_boot)?;
        Ok(Self { machines, directory: directory.to_owned(), _wire: wire })
    }

    pub fn on(&mut self, node: Node) -> &mut Machine {
        &mut self.machines[node as usize]
    }

    /// What the machines have written to the log that they share.
    pub fn shared_log(&self) -> Result<String> {
        Ok(fs::read_to_string(self.directory.join(SHARED_LOG))?)
    }

    pub fn start(&mut self, node: Node, setup: Setup) -> Result<()> {
        self.on(node).order(Order::Start { config: setup.toml(node) })
    }

    pub fn status(&mut self, node: Node) -> Result<Status> {
        self.on(node).ask(Order::Status).map(Status)
    }

    /// Waits until both see each other and exactly one serves. Returns that one.
    pub fn agreed(&mut self) -> Result<Node> {
        let mut last = String::new();
        let agreed = until("two nodes that see each other, one of which serves", AGREE_LIMIT, || {
            let (alpha, beta) = (self.status(Node::Alpha)?, self.status(Node::Beta)?);
            last = format!("alpha: {}; beta: {}", alpha.short(), beta.short());
            let all_up = alpha.sees_up(Node::Beta) && beta.sees_up(Node::Alpha);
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
    /// Whether this node serves the group.
    pub fn serves(&self) -> bool {
        self.0["groups"][0]["state"] == "serving"
    }

    /// Whether it sees a node up.
    pub fn sees_up(&self, node: Node) -> bool {
        self.0["nodes"][node as usize]["state"] == "up"
    }

    /// The state of its first link of a kind, such as `serial`, to a node; empty if there is none.
    pub fn link(&self, node: Node, kind: &str) -> String {
        let links = self.0["nodes"][node as usize]["links"].as_array();
        let is_wanted = |link: &&Value| link["link"].as_str().is_some_and(|name| name.starts_with(kind));
        let link = links.and_then(|links| links.iter().find(is_wanted));
        link.and_then(|link| link["state"].as_str()).unwrap_or_default().to_owned()
    }

    pub fn receives(&self) -> &str {
        self.receives_on(INTERFACE)
    }

    pub fn receives_reason(&self) -> &str {
        self.0["interfaces"][0]["receives_reason"].as_str().unwrap_or_default()
    }

    pub fn receives_on(&self, interface: &str) -> &str {
        self.0["xdp"][interface].as_str().unwrap_or_default()
    }

    /// Where the gate is: `kernel`, `userspace` or `missing`.
    pub fn gate(&self) -> &str {
        self.0["gate"].as_str().unwrap_or_default()
    }

    /// Returns how many arriving packets the gate has dropped for the first virtual IP.
    pub fn ingress_drops(&self) -> u64 {
        self.0["gate_drops"][0]["ingress"].as_u64().unwrap_or(0)
    }

    /// The latest wake-up of the agent's realtime thread, in microseconds.
    pub fn lateness_max_us(&self) -> u64 {
        self.0["realtime"]["lateness_max_us"].as_u64().unwrap_or(0)
    }

    fn short(&self) -> String {
        let of = |list: &str| self.0[list].as_array().cloned().unwrap_or_default();
        let states =
            |list| of(list).iter().map(|one| one["state"].to_string()).collect::<Vec<_>>().join(", ");
        format!("nodes {}, groups {}, received by {}", states("nodes"), states("groups"), self.receives())
    }
}
