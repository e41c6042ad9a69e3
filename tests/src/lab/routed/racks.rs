//! A [`Cluster`] with one node per rack, its clients, and its faults.

use std::net::IpAddr;

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::Value;

use super::config::Routing;
use super::fabric::{self, Fabric};
use crate::lab::client::Client;
use crate::lab::clock::{self, TIMEOUT};
use crate::lab::cluster::Cluster;
use crate::lab::config::{GROUP, Spec};
use crate::lab::netns::Netns;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    Switchover,
    /// SIGKILL, which closes the BGP sessions.
    Kill,
    /// SIGSTOP, which leaves them open.
    Hang,
    /// The machine's packets vanish, and its router keeps the carrier.
    Dead,
}

impl Fault {
    pub const ALL: [Self; 4] = [Self::Switchover, Self::Kill, Self::Hang, Self::Dead];
}

/// The other hosts in the rack of an eligible node.
#[derive(Debug)]
struct Rack {
    client: Client,
    /// Probes the virtual IP at the node itself, whatever the routers prefer.
    observer: Client,
    client_host: Netns,
    _observer_host: Netns,
}

#[derive(Debug)]
pub struct Racks {
    racks: Vec<Rack>,
    pub fabric: Fabric,
    pub cluster: Cluster,
}

/// Runs `body` with running routers, and agents that are not started yet. Prints all logs if it fails.
pub fn scenario(spec: Spec, routing: Routing, body: impl FnOnce(&mut Racks) -> Result<()>) -> Result<()> {
    if crate::privileged::skip() {
        return Ok(());
    }
    let mut racks = Racks::new(spec, routing)?;
    body(&mut racks).inspect_err(|_| racks.print_logs())
}

impl Racks {
    pub fn new(spec: Spec, routing: Routing) -> Result<Self> {
        let cluster = Cluster::new(spec)?;
        let spec = cluster.spec();
        let fabric = Fabric::new(cluster.network(), spec.nodes, spec.eligible_nodes(), routing)?;
        for node in 0..spec.nodes {
            cluster.edit_config(node, |flat| routing.convert(&flat, spec.eligible_nodes()))?;
        }
        let mut racks = Vec::new();
        for node in 0..spec.eligible_nodes() {
            let client_host = fabric::add_host(cluster.network(), node, 3, 1)?;
            let observer_host = fabric::add_host(cluster.network(), node, 4, 2)?;
            racks.push(Rack {
                client: Client::start(&client_host, cluster.address()?, spec.probe_interval)?,
                observer: Client::start(&observer_host, cluster.address()?, spec.probe_interval)?,
                client_host,
                _observer_host: observer_host,
            });
        }
        Ok(Self { racks, fabric, cluster })
    }

    /// Starts all agents, and returns the holder after [`Racks::wait_steady`].
    pub fn start(&mut self) -> Result<usize> {
        self.cluster.start()?;
        self.wait_steady()
    }

    /// Waits until all eligible nodes are ready, and the holder serves all clients with a bid of 0. Returns
    /// the holder.
    pub fn wait_steady(&self) -> Result<usize> {
        let mut reason = String::new();
        let holder = clock::wait_for("a steady cluster", TIMEOUT, || {
            Ok(self.holder_if_steady().inspect_err(|error| reason = format!("{error:#}")).ok())
        });
        let holder = holder.context(reason)?;
        self.wait_served_by(holder)?;
        Ok(holder)
    }

    fn holder_if_steady(&self) -> Result<usize> {
        let holder = self.cluster.holder_if_healthy()?;
        for node in (0..self.racks.len()).filter(|node| *node != holder) {
            ensure!(self.is_ready(holder, node)?, "{} is not ready", self.cluster.name(node));
            let session = self.session(node, 0)?;
            ensure!(session["state"] == "established", "a standby has the session {session}");
        }
        ensure!(self.bid(holder)? == Some(0), "the holder has the session {}", self.session(holder, 0)?);
        ensure!(self.fabric.has_route(self.cluster.address()?)?, "a router has no route");
        Ok(holder)
    }

    /// Waits until `node` has answered a new probe of every client, and of its observer.
    pub fn wait_served_by(&self, node: usize) -> Result<()> {
        let from_ns = clock::now_ns();
        clock::wait_until(&format!("{} to answer all clients", self.cluster.name(node)), || {
            Ok(self.is_served_by(node, from_ns))
        })
    }

    /// Returns whether `node` gave the newest answer since `from_ns` to every client, and to its observer.
    pub fn is_served_by(&self, node: usize, from_ns: u64) -> bool {
        self.clients().chain([&self.racks[node].observer]).all(|client| {
            client.answers_since(from_ns).last().is_some_and(|answer| usize::from(answer.node) == node)
        })
    }

    /// Returns whether `old` answered a probe that was sent after the first answer of `new` since `from_ns`.
    pub fn has_split_brain(&self, old: usize, new: usize, from_ns: u64) -> Result<bool> {
        let answers = self.racks[new].observer.answers_since(from_ns);
        let first = answers.first().context("the new holder has not answered its observer")?;
        Ok(!self.racks[old].observer.answers_since(first.answered_ns).is_empty())
    }

    /// Returns the client behind the spine, and those in the racks.
    pub fn clients(&self) -> impl Iterator<Item = &Client> {
        [self.cluster.client()].into_iter().chain(self.racks.iter().map(|rack| &rack.client))
    }

    /// Returns the hosts of [`Racks::clients`].
    pub fn client_hosts(&self) -> Result<Vec<&Netns>> {
        let outside = self.cluster.host(self.cluster.spec().nodes)?;
        Ok([outside].into_iter().chain(self.racks.iter().map(|rack| &rack.client_host)).collect())
    }

    /// Pauses or resumes all clients and observers.
    pub fn set_paused(&self, is_paused: bool) {
        for client in self.clients().chain(self.racks.iter().map(|rack| &rack.observer)) {
            client.set_paused(is_paused);
        }
    }

    pub fn inject(&self, fault: Fault, holder: usize) -> Result<()> {
        let agent = self.cluster.agent(holder)?;
        match fault {
            Fault::Switchover => self.switch_over(holder),
            Fault::Kill => agent.kill(),
            Fault::Hang => agent.signal(Signal::SIGSTOP),
            Fault::Dead => {
                fabric::disconnect(self.cluster.network(), holder)?;
                agent.kill()
            }
        }
    }

    /// Runs `xbeat standby`, or `xbeat takeover` on a node that an earlier switchover has left on standby.
    fn switch_over(&self, holder: usize) -> Result<()> {
        let status = self.cluster.agent(holder)?.status()?;
        let on_standby =
            (0..self.racks.len()).find(|node| status["groups"][0]["standby"][0] == self.cluster.name(*node));
        let (node, command) = on_standby.map_or((holder, "standby"), |node| (node, "takeover"));
        self.cluster.agent(node)?.cli(&[command, GROUP]).map(drop)
    }

    /// Undoes [`Racks::inject`].
    pub fn recover(&mut self, fault: Fault, node: usize) -> Result<()> {
        match fault {
            Fault::Switchover => Ok(()),
            Fault::Hang => self.cluster.agent(node)?.signal(Signal::SIGCONT),
            Fault::Kill | Fault::Dead => {
                self.cluster.agent_mut(node)?.reap(TIMEOUT)?;
                fabric::reconnect(self.cluster.network(), node)?;
                self.cluster.start_agent(node)?;
                self.cluster.agent(node)?.wait_listening()
            }
        }
    }

    /// Returns the status of a node's session, by the router's index in its configuration.
    pub fn session(&self, node: usize, index: usize) -> Result<Value> {
        Ok(self.cluster.agent(node)?.status()?["bgp"][index].clone())
    }

    /// Returns the bid of a node's first route, if it announces any.
    pub fn bid(&self, node: usize) -> Result<Option<u64>> {
        Ok(self.session(node, 0)?["routes"][0]["bid"].as_u64())
    }

    /// Returns whether `observer` lists `node` as ready to take over.
    pub fn is_ready(&self, observer: usize, node: usize) -> Result<bool> {
        let status = self.cluster.agent(observer)?.status()?;
        let mut ready = status["groups"][0]["ready"].as_array().into_iter().flatten();
        Ok(ready.any(|name| name == self.cluster.name(node)))
    }

    pub fn vip(&self) -> IpAddr {
        self.cluster.spec().addresses[0]
    }

    pub fn print_logs(&self) {
        self.cluster.print_logs();
        self.fabric.print_logs(self.vip());
    }
}
