//! A test cluster: its network, its agents, an echo service on every node, and a client.
//!
//! Tests get one from [`scenario`], which skips the test without privileges, and prints the logs if it fails.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use agent_common::Reject;
use anyhow::{Context as _, Result, anyhow, bail, ensure};
use serde_json::Value;

use super::agent::{Agent, new_keys};
use super::capture::{Capture, Captured, Direction};
use super::client::Client;
use super::clock::{self, TIMEOUT};
use super::config::{GROUP, Spec, TIME_SCALE};
use super::echo::Echo;
use super::events::Events;
use super::metrics::Metrics;
use super::netns::Netns;
use super::network::{Network, Port};
use super::nodes::Nodes;
use super::observer::Observer;
use super::scratch::Scratch;
use super::serial::Cable;

/// A cluster with its network. The fields are dropped in order: agents, services, client, network, files.
#[derive(Debug)]
pub struct Cluster {
    agents: Vec<Agent>,
    _echoes: Vec<Echo>,
    client: Client,
    captures: Vec<Capture>,
    cables: Vec<Cable>,
    network: Network,
    spec: Spec,
    keys: String,
    scratch: Scratch,
}

/// When a test panics, these logs are the only trace of what the agents did.
impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.print_logs();
        }
    }
}

impl Nodes for Cluster {
    fn socket(&self, node: usize) -> Result<PathBuf> {
        Ok(self.agent(node)?.socket())
    }
}

/// Runs `body` with a cluster whose agents are not started yet.
pub fn scenario(spec: Spec, body: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    if crate::privileged::skip() {
        return Ok(());
    }
    let mut cluster = Cluster::new(spec)?;
    let outcome = body(&mut cluster);
    if outcome.is_err() {
        cluster.print_logs();
    }
    outcome
}

impl Cluster {
    /// Creates the network, files, services and client. Does not start the agents.
    pub fn new(spec: Spec) -> Result<Self> {
        let scratch = Scratch::new()?;
        let mut names = spec.names().to_vec();
        names.extend(["client", "observer"]);
        let network = Network::new(&names, spec.bridges())?;
        let keys = new_keys(scratch.root())?;
        let count = spec.serial.map_or(0, |serial| serial.cables(spec.nodes));
        let baud = spec.serial.map_or(0, |serial| serial.baud);
        let cables =
            (0..count).map(|cable| Cable::new(scratch.root(), cable, baud)).collect::<Result<_>>()?;
        let address = *spec.addresses.first().ok_or_else(|| anyhow!("the cluster serves no address"))?;
        let mut agents = Vec::new();
        let mut echoes = Vec::new();
        let mut captures = Vec::new();
        for (node, name) in spec.names().iter().enumerate() {
            let directory = scratch.root().join(name);
            let bpffs = scratch.bpffs().unwrap_or(scratch.root()).join(name);
            std::fs::create_dir_all(&bpffs).context("cannot create the bpffs directory")?;
            let mut agent = Agent::new(name, &directory, &spec.toml(node, &directory, &bpffs), &keys)?;
            agent.set_variable(TIME_SCALE, &spec.time_scale()?.to_string());
            agents.push(agent);
            if !spec.monitored {
                continue;
            }
            echoes.push(Echo::start(network.host(node)?, u8::try_from(node)?, address)?);
            captures.push(Capture::start(&network, Port { host: node, bridge: 0 })?);
        }
        let client = Client::start(network.host(spec.nodes)?, address, spec.probe_interval)?;
        Ok(Self { agents, _echoes: echoes, client, captures, cables, network, spec, keys, scratch })
    }

    /// Starts all agents, and waits until the cluster is healthy. Returns the holder.
    pub fn start(&mut self) -> Result<usize> {
        for node in 0..self.spec.nodes {
            self.start_agent(node)?;
        }
        self.wait_healthy()
    }

    /// Like [`Cluster::start`], and then moves all groups to `node`. At startup, whichever agent is ready
    /// first may take a group.
    pub fn start_on(&mut self, node: usize) -> Result<()> {
        self.start()?;
        self.move_all_to(node)?;
        let holder = self.wait_healthy()?;
        ensure!(holder == node, "the group has left {} again", self.name(node));
        Ok(())
    }

    /// Waits until `node` serves all groups, and switches over those that another node holds.
    pub fn move_all_to(&self, node: usize) -> Result<()> {
        let (agent, name) = (self.agent(node)?, self.name(node));
        clock::wait_until(&format!("all groups on {name}"), || {
            // The agent may not answer yet.
            let Ok(status) = agent.status() else { return Ok(false) };
            let groups = status["groups"].as_array().context("status lists no groups")?;
            if groups.iter().any(|group| group["owner"].is_string() && group["owner"] != name) {
                // This is refused during a transition.
                let _ = agent.cli(&["takeover", "--all"]);
            }
            Ok(groups.iter().all(|group| group["state"] == "serving"))
        })
    }

    pub fn start_agent(&mut self, node: usize) -> Result<()> {
        let netns = self.network.host(node)?;
        self.agents.get_mut(node).ok_or_else(|| anyhow!("there is no node {node}"))?.start(netns)
    }

    pub fn kill_agent(&mut self, node: usize) -> Result<()> {
        self.agent(node)?.kill()?;
        self.agent_mut(node)?.reap(TIMEOUT).map(drop)
    }

    /// Waits until [`Cluster::holder_if_healthy`] succeeds. Returns the holder.
    pub fn wait_healthy(&mut self) -> Result<usize> {
        let mut last_error = None;
        let healthy = clock::wait_for("a healthy cluster", TIMEOUT, || {
            for agent in &mut self.agents {
                if let Some(status) = agent.try_wait()? {
                    bail!("the agent of {} ended with {status}", agent.name());
                }
            }
            let holder = self.holder_if_healthy();
            last_error = holder.as_ref().err().map(|error| format!("{error:#}"));
            Ok(holder.ok())
        });
        healthy.with_context(|| last_error.unwrap_or_default())
    }

    /// Returns the holder, if all agents see each other up and agree on it, and it answers the client.
    pub fn holder_if_healthy(&self) -> Result<usize> {
        let mut holder = None;
        for agent in &self.agents {
            let status = agent.status()?;
            for node in status["nodes"].as_array().context("status lists no nodes")? {
                ensure!(node["state"] == "up", "{} sees {} {}", agent.name(), node["name"], node["state"]);
            }
            let groups = status["groups"].as_array().context("status lists no groups")?;
            let group = groups.iter().find(|group| group["name"] == GROUP).context("no such group")?;
            let reported = self.spec.names().iter().position(|name| group["owner"] == *name);
            let reported = reported.with_context(|| format!("the holder is {}", group["owner"]))?;
            ensure!(*holder.get_or_insert(reported) == reported, "{} reports another holder", agent.name());
        }
        let holder = holder.context("no agent runs")?;
        if self.spec.monitored {
            self.expect_service_from(holder)?;
        }
        Ok(holder)
    }

    pub fn expect_service_from(&self, node: usize) -> Result<()> {
        let answer =
            self.client.newest_answer(Duration::from_millis(500)).context("the client gets no answer")?;
        ensure!(usize::from(answer.node) == node, "node {} answers the client, not {node}", answer.node);
        Ok(())
    }

    pub fn nodes_with_vip(&self) -> Result<Vec<usize>> {
        let address = self.address()?;
        let mut nodes = Vec::new();
        for node in 0..self.spec.nodes {
            if self.network.host(node)?.has_address(address)? {
                nodes.push(node);
            }
        }
        Ok(nodes)
    }

    /// Returns the entry for `node` in the status of `observer`.
    pub fn peer_status(&self, observer: usize, node: usize) -> Result<Value> {
        let status = self.agent(observer)?.status()?;
        let seen = status["nodes"].get(node).cloned();
        seen.with_context(|| format!("status does not list {}", self.name(node)))
    }

    /// Returns the status of a link from `observer` to `node`, by its index in the configuration.
    pub fn link(&self, observer: usize, node: usize, index: usize) -> Result<Value> {
        Ok(self.peer_status(observer, node)?["links"][index].clone())
    }

    /// Waits until two nodes both see the link between them in the given state.
    pub fn wait_link(&self, nodes: [usize; 2], index: usize, state: &str) -> Result<()> {
        let [one, other] = nodes;
        for (observer, node) in [(one, other), (other, one)] {
            let what = format!(
                "link {index} to {} to be {state} as seen by {}",
                self.name(node),
                self.name(observer)
            );
            clock::wait_for(&what, TIMEOUT, || {
                Ok((self.link(observer, node, index)?["state"] == state).then_some(()))
            })?;
        }
        Ok(())
    }

    /// Returns an interface from a node's status.
    pub fn interface(&self, node: usize, name: &str) -> Result<Value> {
        let status = self.agent(node)?.status()?;
        let listed = status["interfaces"].as_array().context("status lists no interfaces")?;
        listed.iter().find(|one| one["name"] == name).cloned().with_context(|| format!("no {name}: {status}"))
    }

    /// Returns how many frames `observer` has rejected for this reason.
    pub fn rejected(&self, observer: usize, reason: Reject) -> Result<u64> {
        Ok(self.agent(observer)?.status()?["rejected"][reason.label()].as_u64().unwrap_or(0))
    }

    pub fn wait_state(&self, observer: usize, node: usize, state: &str, timeout: Duration) -> Result<()> {
        let what = format!("{} to be {state} as seen by {}", self.name(node), self.name(observer));
        clock::wait_for(&what, timeout, || {
            Ok((self.peer_status(observer, node)?["state"] == state).then_some(()))
        })
    }

    pub fn wait_service_from(&self, node: usize, timeout: Duration) -> Result<()> {
        let what = format!("an answer from {}", self.name(node));
        clock::wait_for(&what, timeout, || Ok(self.expect_service_from(node).ok()))
    }

    pub fn events(&self, node: usize) -> Result<Events> {
        self.agent(node)?.events(self.network.host(node)?)
    }

    pub fn metrics(&self, node: usize) -> Result<Metrics> {
        Metrics::scrape(self.network.host(node)?)
    }

    /// Returns the sum of a node's samples of one metric.
    pub fn count(&self, node: usize, metric: &str, labels: &[&str]) -> Result<f64> {
        Ok(self.metrics(node)?.sum(metric, labels))
    }

    /// Returns the heartbeats that a node has sent on the first bridge since `from_ns`.
    pub fn heartbeats(&self, node: usize, from_ns: u64) -> Result<Vec<Captured>> {
        let id = u8::try_from(node)?;
        Ok(self.capture(node)?.frames(from_ns, |frame| {
            frame.direction == Direction::FromHost && frame.kind.is_heartbeat_from(id)
        }))
    }

    /// Returns the directory in which a node pins its programs and maps.
    pub fn bpffs(&self, node: usize) -> PathBuf {
        self.scratch.bpffs().unwrap_or(self.scratch.root()).join(self.name(node))
    }

    /// Returns the sorted names of a node's pins that end with `suffix`.
    pub fn pins(&self, node: usize, suffix: &str) -> Vec<String> {
        // If nothing is pinned, there may be no directory.
        let entries = std::fs::read_dir(self.bpffs(node)).into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        let mut names: Vec<String> = names.filter(|name| name.ends_with(suffix)).collect();
        names.sort();
        names
    }

    pub fn edit_config(&self, node: usize, change: impl FnOnce(String) -> String) -> Result<()> {
        let path = self.agent(node)?.config_path();
        let text = std::fs::read_to_string(&path)?;
        std::fs::write(&path, change(text)).context("cannot write the configuration")
    }

    pub fn agent(&self, node: usize) -> Result<&Agent> {
        self.agents.get(node).ok_or_else(|| anyhow!("there is no node {node}"))
    }

    pub fn agent_mut(&mut self, node: usize) -> Result<&mut Agent> {
        self.agents.get_mut(node).ok_or_else(|| anyhow!("there is no node {node}"))
    }

    pub fn host(&self, node: usize) -> Result<&Netns> {
        self.network.host(node)
    }

    /// Starts an observer that probes every eligible node.
    pub fn observer(&self) -> Result<Observer> {
        self.network.observe(self.spec.router(), self.spec.eligible_nodes(), self.address()?)
    }

    /// Returns the capture on a node's port of the first bridge.
    pub fn capture(&self, node: usize) -> Result<&Capture> {
        self.captures.get(node).ok_or_else(|| anyhow!("there is no node {node}"))
    }

    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns the serial cable that starts at a node.
    pub fn cable(&self, node: usize) -> Result<&Cable> {
        self.cables.get(node).ok_or_else(|| anyhow!("there is no cable {node}"))
    }

    pub fn network(&self) -> &Network {
        &self.network
    }

    /// Stops the client and the captures, which would take CPU time from agents under measurement.
    pub fn stop_monitoring(&self) {
        self.client.stop();
        self.captures.iter().for_each(Capture::stop);
    }

    /// Stops only the captures.
    pub fn stop_captures(&self) {
        self.captures.iter().for_each(Capture::stop);
    }

    pub fn spec(&self) -> &Spec {
        &self.spec
    }

    pub fn keys(&self) -> &str {
        &self.keys
    }

    pub fn scratch(&self) -> &Scratch {
        &self.scratch
    }

    pub fn address(&self) -> Result<IpAddr> {
        self.spec.addresses.first().copied().context("the cluster serves no address")
    }

    pub fn name(&self, node: usize) -> &'static str {
        self.spec.names().get(node).copied().unwrap_or("nobody")
    }

    /// Returns the other node of a two-node cluster.
    pub fn other(&self, node: usize) -> usize {
        usize::from(node == 0)
    }

    /// Prints the agents' logs, for a test that failed.
    pub fn print_logs(&self) {
        for agent in &self.agents {
            for line in agent.log() {
                eprintln!("{} | {line}", agent.name());
            }
        }
    }
}
