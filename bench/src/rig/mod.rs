//! The shared test rig: two nodes of xbeat or other cluster software in network namespaces on one bridge,
//! with a client that probes the virtual IP, an observer that probes each node, and a packet capture at each
//! node's port. All software gets the same faults.

mod bfdd;
mod competitor;
pub(crate) mod corosync;
mod daemon;
mod heartbeat;
pub(crate) mod keepalived;
mod pair;
mod vip;

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::time::Duration;

use agent_tests::lab::TIMEOUT;
use agent_tests::lab::capture::Direction;
use agent_tests::lab::client::FAST;
use agent_tests::lab::clock;
use agent_tests::lab::cluster::Cluster;
use agent_tests::lab::config::{GROUP, LinkSpec, Policy, Spec};
use agent_tests::lab::events::Events;
use agent_tests::lab::network::Port;
use anyhow::{Result, ensure};
use nix::sys::signal::Signal;

pub use competitor::Competitor;
use daemon::signal;
use pair::Pair;
pub use vip::group_vip;

/// The virtual IP of every cluster.
pub const VIP: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);

/// The realtime priority of keepalived and bfdd: above every load, as their operator would choose it.
const COMPETITOR_PRIORITY: i32 = 90;

/// A cluster software and its timing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Setup {
    pub software: Software,
    /// Heartbeat interval.
    pub interval_ms: u64,
    /// Time without heartbeats after which a node is declared dead.
    pub deadtime_ms: u64,
    /// Set if heartbeats also have a network that clients do not use.
    pub has_second_link: bool,
    /// Number of keepalived's VRRP instances, each with its [`group_vip`].
    pub groups: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Software {
    /// xbeat's defaults, with `tie_break = "always"`.
    Xbeat,
    /// With a third node that votes and never serves.
    XbeatWitness,
    /// With SCHED_FIFO, as where the kernel does not admit SCHED_DEADLINE.
    XbeatFifo,
    /// Without realtime scheduling.
    XbeatOrdinary,
    /// Without TCP resets to clients after a failover.
    XbeatNoResets,
    Other(Competitor),
}

/// The directory, index and timing of a competitor's node.
struct Instance<'a> {
    directory: &'a Path,
    node: usize,
    setup: Setup,
}

/// A fault injected into a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Fault {
    /// SIGKILL to all processes of the software. The link, the kernel and the service live on.
    Kill,
    /// The link loses its carrier.
    Cut,
    /// The clients' link loses its carrier, and a second link stays up.
    Carrier,
    /// The switch drops all frames between the node and the others. Clients still reach it.
    Partition,
    /// SIGSTOP to all processes of the software.
    Freeze,
    /// The operator requests a switchover.
    Move,
}

/// A node that starts or stops serving.
#[derive(Clone, Copy, Debug)]
pub struct RoleChange {
    pub at_ns: u64,
    pub node: usize,
    pub serves: bool,
}

/// A running pair. The fields are dropped in this order, so that the daemons end before their network.
pub struct Rig {
    pub setup: Setup,
    /// The daemons of a competitor. The agents of xbeat belong to the cluster.
    pair: Option<Pair>,
    /// The event streams of the xbeat agents, by node.
    events: [Option<Events>; 2],
    pub cluster: Cluster,
    last_fault: Option<(Fault, usize)>,
}

impl Software {
    pub const fn competitor(self) -> Option<Competitor> {
        if let Self::Other(competitor) = self { Some(competitor) } else { None }
    }
}

impl Setup {
    pub const fn new(software: Software, interval_ms: u64, deadtime_ms: u64) -> Self {
        Self { software, interval_ms, deadtime_ms, has_second_link: false, groups: 1 }
    }

    /// Name, interval and deadtime, such as `xbeat 10/30`.
    pub fn label(self) -> String {
        let name = match self.software {
            Software::Xbeat => "xbeat",
            Software::XbeatWitness => "xbeat with a witness",
            Software::XbeatFifo => "xbeat, SCHED_FIFO",
            Software::XbeatOrdinary => "xbeat, not realtime",
            Software::XbeatNoResets => "xbeat, end_connections = false,",
            Software::Other(competitor) => competitor.name(),
        };
        format!("{name} {}/{}", self.interval_ms, self.deadtime_ms)
    }

    pub const fn is_xbeat(self) -> bool {
        !matches!(self.software, Software::Other(_))
    }

    /// Returns whether the software itself moves the virtual IP.
    pub fn manages_vip(self) -> bool {
        self.software.competitor().is_none_or(|competitor| competitor.profile().moves_address_on.is_none())
    }

    /// Returns whether the software can have this timing. keepalived and bfdd would silently use another.
    pub fn is_supported(self) -> bool {
        /// The limit of keepalived's `down_timer_adverts`.
        const INTERVALS_MAX: u64 = 100;
        let Some(fastest) = self.software.competitor().map(Competitor::fastest) else { return true };
        let is_whole = self.interval_ms.is_multiple_of(fastest.interval_ms)
            && self.deadtime_ms.is_multiple_of(self.interval_ms);
        is_whole && (fastest.deadtime_ms..=self.interval_ms * INTERVALS_MAX).contains(&self.deadtime_ms)
    }

    pub const fn interval(self) -> Duration {
        Duration::from_millis(self.interval_ms)
    }

    /// Returns the time without heartbeats after which `node` declares its peer dead.
    pub fn deadtime(self, node: usize) -> Duration {
        let is_keepalived = self.software == Software::Other(Competitor::Keepalived);
        let skew = if is_keepalived { keepalived::skew(self.interval(), node) } else { Duration::ZERO };
        Duration::from_millis(self.deadtime_ms) + skew
    }

    /// Returns the setup for a fault, or `None` if the software cannot handle it by itself.
    pub const fn for_fault(self, fault: Fault) -> Option<Self> {
        match (fault, self.software) {
            (Fault::Move | Fault::Carrier, Software::Other(Competitor::Corosync | Competitor::Bfdd))
            | (Fault::Carrier, Software::Other(Competitor::Heartbeat)) => None,
            (Fault::Partition, Software::Other(Competitor::Corosync | Competitor::Bfdd)) => None,
            (Fault::Carrier, _) => Some(Self { has_second_link: true, ..self }),
            (Fault::Kill | Fault::Cut | Fault::Partition | Fault::Freeze | Fault::Move, _) => Some(self),
        }
    }

    pub fn spec(self) -> Spec {
        let (nodes, witnesses, policy) = if self.software == Software::XbeatWitness {
            (3, 1, Policy::Majority)
        } else {
            (2, 0, Policy::TwoNodeAlways)
        };
        let runtime = if self.software == Software::XbeatFifo { "scheduling = \"fifo\"\n" } else { "" };
        let group = if self.software == Software::XbeatNoResets { "end_connections = false\n" } else { "" };
        Spec {
            cluster: "bench".to_owned(),
            nodes,
            witnesses,
            policy,
            keepalive: self.interval(),
            deadtime: Duration::from_millis(self.deadtime_ms),
            realtime: self.software != Software::XbeatOrdinary,
            group: group.to_owned(),
            runtime: runtime.to_owned(),
            addresses: vec![VIP.into()],
            links: LinkSpec::on(if self.has_second_link { &[0, 1] } else { &[0] }),
            probe_interval: FAST,
            ..Spec::default()
        }
    }
}

impl Rig {
    /// Starts all nodes. Call [`Rig::wait_healthy`] afterwards.
    pub fn start(setup: Setup) -> Result<Self> {
        Self::start_in(setup, Cluster::new(setup.spec())?)
    }

    /// Starts all nodes in a cluster that the caller has derived from [`Setup::spec`].
    pub fn start_in(setup: Setup, mut cluster: Cluster) -> Result<Self> {
        let pair = if let Software::Other(competitor) = setup.software {
            Some(Pair::start(competitor, setup, &cluster)?)
        } else {
            (0..cluster.spec().nodes).try_for_each(|node| cluster.start_agent(node))?;
            None
        };
        Ok(Self { setup, pair, events: [None, None], cluster, last_fault: None })
    }

    /// Waits until the nodes see each other and one of them serves. Returns that node.
    pub fn wait_healthy(&mut self) -> Result<usize> {
        self.cluster.client().set_paused(false);
        let holder = if let Some(pair) = &mut self.pair {
            pair.wait_healthy(&self.cluster).inspect_err(|_| pair.print_logs())?
        } else {
            let holder = self.cluster.wait_healthy().inspect_err(|_| self.cluster.print_logs())?;
            for (node, events) in self.events.iter_mut().enumerate() {
                if events.is_none() {
                    *events = Some(self.cluster.events(node)?);
                }
            }
            holder
        };
        (0..2).try_for_each(|node| -> Result<()> {
            self.cluster.capture(node)?.clear();
            Ok(())
        })?;
        Ok(holder)
    }

    /// The processes of the software on a node, parents first.
    pub fn processes(&self, node: usize) -> Vec<u32> {
        match &self.pair {
            Some(pair) => pair.processes(node),
            None => self.cluster.agent(node).and_then(|agent| agent.pid()).into_iter().collect(),
        }
    }

    /// Injects a fault into a node and returns its time.
    pub fn inject(&mut self, fault: Fault, node: usize) -> Result<u64> {
        self.last_fault = Some((fault, node));
        let processes = self.processes(node);
        let fault_ns = clock::now_ns();
        match fault {
            Fault::Kill => signal(&processes, Signal::SIGKILL),
            Fault::Cut | Fault::Carrier => self.cluster.network().cut(Port { host: node, bridge: 0 })?,
            Fault::Partition => self.partition(node)?,
            Fault::Freeze => signal(&processes, Signal::SIGSTOP),
            Fault::Move => match &self.pair {
                Some(pair) => pair.switch_over(node, &self.cluster)?,
                None => {
                    self.cluster.agent(self.cluster.other(node))?.cli(&["takeover", GROUP])?;
                }
            },
        }
        Ok(fault_ns)
    }

    fn partition(&self, node: usize) -> Result<()> {
        let ports: Vec<String> =
            (0..self.cluster.spec().nodes).map(|host| Port { host, bridge: 0 }.name()).collect();
        let all = ports.join(", ");
        self.cluster.network().filter(&[
            &format!("iifname {} oifname {{ {all} }} drop", ports[node]),
            &format!("oifname {} iifname {{ {all} }} drop", ports[node]),
        ])
    }

    /// Restores the link or resumes the processes, if the last fault cut or froze them.
    pub fn restore(&self) -> Result<()> {
        match self.last_fault {
            Some((Fault::Cut | Fault::Carrier, node)) => {
                self.cluster.network().heal(Port { host: node, bridge: 0 })
            }
            Some((Fault::Partition, _)) => self.cluster.network().filter(&[]),
            Some((Fault::Freeze, node)) => {
                signal(&self.processes(node), Signal::SIGCONT);
                Ok(())
            }
            Some((Fault::Kill | Fault::Move, _)) | None => Ok(()),
        }
    }

    /// Reverts the last fault. The pair then needs some time to become healthy.
    pub fn revert(&mut self) -> Result<()> {
        self.restore()?;
        let Some((fault, node)) = self.last_fault.take() else { return Ok(()) };
        match (&mut self.pair, fault) {
            (Some(pair), _) => pair.revert(fault, node, &self.cluster),
            (None, Fault::Kill) => {
                self.events[node] = None;
                self.cluster.agent_mut(node)?.reap(TIMEOUT)?;
                self.cluster.start_agent(node)
            }
            (None, Fault::Cut | Fault::Partition | Fault::Carrier | Fault::Freeze | Fault::Move) => Ok(()),
        }
    }

    /// Returns the times since `from_ns` at which `node` declared its peer dead.
    pub fn detections(&self, node: usize, from_ns: u64) -> Vec<u64> {
        if let Some(pair) = &self.pair {
            return pair.detections(node, from_ns);
        }
        let dead = [("event", "peer"), ("peer", self.cluster.name(self.cluster.other(node))), ("to", "dead")];
        self.event_times(node, &dead).into_iter().filter(|at_ns| *at_ns >= from_ns).collect()
    }

    /// Returns the times of an xbeat agent's events with these fields.
    pub fn event_times(&self, node: usize, fields: &[(&str, &str)]) -> Vec<u64> {
        let events = self.events[node].iter().flat_map(|events| events.since(0));
        events.filter(|event| event.has(fields)).map(|event| event.at_ns).collect()
    }

    /// Returns all role changes since the start, in order.
    pub fn role_changes(&self) -> Vec<RoleChange> {
        let mut changes = self.pair.as_ref().map_or_default(Pair::role_changes);
        for node in 0..2 {
            for (state, serves) in [("lost", false), ("held", true)] {
                let times = self.event_times(node, &[("event", "lease"), ("to", state)]);
                changes.extend(times.into_iter().map(|at_ns| RoleChange { at_ns, node, serves }));
            }
        }
        changes.sort_by_key(|change| change.at_ns);
        changes
    }

    /// Fails if a daemon has ended or events were dropped, since counts would then be too low.
    pub fn expect_complete_events(&mut self) -> Result<()> {
        for node in 0..2 {
            ensure!(!self.processes(node).is_empty(), "the daemon of node {node} has ended");
            if let Some(events) = &mut self.events[node] {
                events.expect_connected()?;
                let dropped = self.cluster.count(node, "xbeat_dropped_messages_total", &[])?;
                ensure!(dropped == 0.0, "the agent of node {node} has dropped {dropped} messages");
            }
        }
        Ok(())
    }

    /// Returns the times at which heartbeats from `sender` passed `node`'s port since the pair became
    /// healthy.
    pub fn heartbeats(&self, sender: usize, node: usize) -> Result<Vec<u64>> {
        let direction = if sender == node { Direction::FromHost } else { Direction::ToHost };
        let source = IpAddr::V4(Port { host: sender, bridge: 0 }.ipv4());
        let number = u8::try_from(sender)?;
        let frames = self.cluster.capture(node)?.frames(0, |frame| {
            frame.direction == direction
                && (frame.kind.is_heartbeat_from(number) || frame.kind.is_foreign_heartbeat_from(source))
        });
        Ok(frames.iter().map(|frame| frame.at_ns).collect())
    }

    /// Returns the time of `node`'s first gratuitous ARP for the virtual IP since `from_ns`.
    pub fn first_garp_ns(&self, node: usize, from_ns: u64) -> Result<Option<u64>> {
        Ok(self.cluster.capture(node)?.first_garp_ns(VIP.into(), from_ns))
    }
}
