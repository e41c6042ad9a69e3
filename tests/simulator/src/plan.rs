//! Defines the parameters of a run: the cluster, its timing, its groups and its network.

use std::time::Duration;

use agent_common::{GroupSet, LinkSet, Name, NodeId, NodeSet};
use agent_core::Config;
use agent_core::config::{
    self, Fencing, GateKind, GroupConfig, Membership, NodeConfig, PersistentNodeState, Policy, Quorum,
    ServicesKind, Start, TieBreak,
};
use agent_core::replication::Capabilities;

use super::net::Path;
use super::packet::NODES;

pub(super) const US: u64 = 1000;
pub(super) const MS: u64 = 1_000_000;
pub(super) const SECOND: u64 = 1000 * MS;
/// The switches of the clients' network. They form a chain, and the first has the gateway.
pub(super) const SWITCHES: u8 = 3;
/// Approximate number of frames in the fault period of a random script.
const FRAMES: u64 = 14_000;

/// The kind of faults in a run, which determines what must hold besides safety.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ScenarioKind {
    /// All kinds of faults, at random.
    Storm,
    /// Like `storm`, and machines are also paused together with their clocks.
    Standstill,
    /// Like `storm`, while voters are added and removed. One node may never learn of that.
    Voters,
    /// Like `storm`, while a two-node cluster gets a third node. Configurations change and are rolled back at
    /// any time.
    Growth,
    /// One path is cut permanently, in one direction. No other faults.
    OneWay,
    /// 30 % of all frames are lost. No other faults.
    Lossy,
    /// The reachability of ping groups changes. No other faults.
    Reach,
    /// A rolling restart with state handover, in which each new agent is briefly unreachable. No other
    /// faults.
    Restarts,
    /// A holder of exclusive services, or the network, stalls briefly. No other faults.
    Stalls,
    /// A copy of a machine's disk or memory runs beside it, while heartbeats are replayed. No other faults.
    Clones,
    /// A former holder is reverted to a memory snapshot, while heartbeats are replayed. No other faults.
    Snapshots,
    /// Faults of the network, the services and the hosts, judged by what clients lose.
    Clients,
}

impl ScenarioKind {
    /// Returns whether the configurations, and with them the voters, change.
    pub(super) const fn changes_voters(self) -> bool {
        matches!(self, Self::Voters | Self::Growth)
    }

    /// Returns whether only one kind of fault occurs.
    pub(super) const fn is_single_fault(self) -> bool {
        match self {
            Self::Storm | Self::Standstill | Self::Voters | Self::Growth => false,
            Self::OneWay
            | Self::Lossy
            | Self::Reach
            | Self::Restarts
            | Self::Stalls
            | Self::Clones
            | Self::Snapshots
            | Self::Clients => true,
        }
    }
}

/// The source of a new incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Generation {
    /// The stored incarnation plus one.
    File,
    /// The wall clock time in milliseconds.
    Time,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Timing {
    pub(super) keepalive: Duration,
    pub(super) deadtime: Duration,
    pub(super) initdead: Duration,
    /// Zero without a backoff.
    pub(super) max_deadtime: Duration,
}

impl Timing {
    pub(super) const fn new(keepalive: Duration, deadtime: Duration, initdead: Duration) -> Self {
        Self { keepalive, deadtime, initdead, max_deadtime: Duration::ZERO }
    }
}

impl From<Timing> for config::Timing {
    fn from(Timing { keepalive, deadtime, initdead, max_deadtime }: Timing) -> Self {
        let warntime = Duration::from_micros(nanos(deadtime) * 6 / 10 / US);
        let max_deadtime = Some(max_deadtime).filter(|longest| !longest.is_zero());
        Self { keepalive, deadtime, initdead, warntime, max_deadtime }
    }
}

/// The parameters of one machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Host {
    /// The true time at which its first agent starts.
    pub(super) starts_at: u64,
    /// Its clock drift, in parts per million.
    pub(super) ppm: i64,
    /// The offset of its wall clock, in nanoseconds.
    pub(super) wall_ahead: u64,
    /// Its switch on the clients' network.
    pub(super) switch: u8,
}

/// The parameters of a run. The default is a quiet cluster of three nodes, with one virtual IP and two links.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    pub kind: ScenarioKind,
    /// The seed of everything that the script leaves open.
    pub(super) noise: u64,
    /// Whether the nodes exchange their reports and history.
    pub(super) has_reports: bool,

    pub nodes: u8,
    /// Bitmask of the nodes that never serve.
    pub(super) witnesses: u32,
    /// Number of nodes that join without a vote. Their ids come last.
    pub(super) joined: u8,
    pub(super) policy: Policy,
    /// With a ping tie-break: whether only one node at a time reaches the ping group.
    pub(super) one_side: bool,
    /// Whether the three-node configuration keeps the two-node tie-break.
    pub(super) keeps_tie_break: bool,
    /// Whether the nodes have already agreed on their first voters.
    pub(super) knows_voters: bool,
    pub(super) generation: Generation,
    /// Whether disks and wall clocks may be rolled back, so that incarnations are reused.
    pub(super) has_rollbacks: bool,
    pub(super) links: u8,
    /// Heartbeat interval of the last link, as a multiple of the keepalive.
    pub(super) slow_link_factor: u8,
    /// Whether the nodes know that link 0 is the clients' network.
    pub(super) has_client_link: bool,
    /// Whether that network has a gateway.
    pub(super) has_gateway: bool,
    /// Whether the nodes probe it all the time, and not only during an inquiry.
    pub(super) probes_always: bool,
    /// Number of ping groups that count for the connectivity score.
    pub(super) pings: u8,
    pub(super) path: Path,
    pub(super) hosts: [Host; NODES],

    pub(super) timing: Timing,
    /// The `initdead` of the nodes' first file, if a change raises it to that of `timing`. Otherwise zero.
    pub(super) first_initdead: Duration,
    /// Number of timers per 1000 that fire late.
    pub(super) late: u64,
    /// Number of iterations per 1000 that are interrupted.
    pub(super) interrupted: u64,
    /// Mean true nanoseconds between two replays, 0 for no attacker.
    pub(super) replay_every: u64,

    pub(super) groups: u8,
    pub(super) auto_failback: bool,
    /// Whether every node ranks itself first.
    pub(super) equal_ranks: bool,
    /// Zero for none.
    pub(super) drain: Duration,
    /// Number of health checks that watch the service of the first group.
    pub(super) checks: u8,
    /// Whether the groups have services that may run twice, and that only the holder runs.
    pub(super) has_managed_services: bool,
    /// Whether the groups have exclusive services.
    pub(super) has_services: bool,
    /// Whether there is a fence device for each machine.
    pub(super) has_fences: bool,
    /// Whether each machine has a watchdog.
    pub(super) has_watchdogs: bool,
    /// The stop timeout of services, and the timeout of the watchdogs.
    pub(super) stop_deadtimes: u8,
    pub(super) watchdog_deadtimes: u8,
    /// Bitmask of the nodes that campaign for exclusive groups as soon as the holder is dead. Only their voters then
    /// enforce the grace period.
    pub(super) without_grace: u32,
    /// Whether the groups have replicated databases.
    pub(super) has_databases: bool,
    /// The kind of those databases.
    pub(super) engine: Capabilities,
    /// Whether the agents keep watermarks.
    pub(super) has_watermarks: bool,
    /// Whether the databases replicate over a dedicated network, which faults do not affect.
    pub(super) has_data_network: bool,
    /// Whether databases and etcd now and then answer late, or not at all.
    pub(super) has_flaky_servers: bool,
}

impl Default for Plan {
    fn default() -> Self {
        let [keepalive, deadtime, initdead] = [10, 50, 500].map(Duration::from_millis);
        Self {
            kind: ScenarioKind::Storm,
            noise: 1,
            has_reports: false,
            nodes: 3,
            witnesses: 0,
            joined: 0,
            policy: Policy::Majority,
            one_side: false,
            keeps_tie_break: false,
            knows_voters: true,
            generation: Generation::File,
            has_rollbacks: false,
            links: 2,
            slow_link_factor: 1,
            has_client_link: true,
            has_gateway: false,
            probes_always: true,
            pings: 0,
            path: Path::QUIET,
            hosts: [Host::default(); NODES],
            timing: Timing::new(keepalive, deadtime, initdead),
            first_initdead: Duration::ZERO,
            late: 0,
            interrupted: 0,
            replay_every: 0,
            groups: 1,
            auto_failback: false,
            equal_ranks: false,
            drain: Duration::ZERO,
            checks: 0,
            has_managed_services: false,
            has_services: false,
            has_fences: false,
            has_watchdogs: false,
            stop_deadtimes: 4,
            watchdog_deadtimes: 3,
            without_grace: 0,
            has_databases: false,
            engine: Capabilities::POSTGRESQL,
            has_watermarks: true,
            has_data_network: false,
            has_flaky_servers: false,
        }
    }
}

impl Plan {
    /// Returns the true nanoseconds for which random or permanent faults last.
    pub(super) fn fault_period(&self) -> u64 {
        let paths = u64::from(self.nodes) * u64::from(self.nodes.max(2) - 1) * u64::from(self.links);
        ((FRAMES / paths).clamp(200, 1500) * nanos(self.timing.keepalive))
            .max(4 * nanos(self.timing.initdead))
    }

    /// Returns the true nanoseconds after which a cluster without faults serves.
    pub(super) fn convergence_time(&self) -> u64 {
        2 * nanos(self.timing.initdead) + 60 * nanos(self.timing.keepalive)
    }

    /// Returns bounds for the time that an agent is down, from a quick restart to a slow boot.
    pub(super) fn downtime_bounds(&self) -> [u64; 4] {
        let deadtime = nanos(self.timing.deadtime);
        [MS, deadtime, 3 * deadtime, 2 * nanos(self.timing.initdead)]
    }

    /// Returns the node list of the initial configuration.
    pub(super) fn first_list(&self) -> NodeList {
        let count = if self.kind == ScenarioKind::Growth { 2 } else { self.nodes };
        NodeList { version: 1, nodes: NodeSet::first(count) }
    }

    /// Returns the membership that `node` has on disk at first. A third node may have a stale one.
    pub(super) fn initial_membership(&self, node: u8) -> Membership {
        match self.kind {
            ScenarioKind::Growth if node < 2 => Membership::default(),
            ScenarioKind::Growth if self.keeps_tie_break => Membership::default(),
            ScenarioKind::Growth => {
                Membership { version: 3, ..Membership::initial(NodeSet::first(self.nodes)) }
            }
            ScenarioKind::Storm
            | ScenarioKind::Standstill
            | ScenarioKind::Voters
            | ScenarioKind::OneWay
            | ScenarioKind::Lossy
            | ScenarioKind::Reach
            | ScenarioKind::Restarts
            | ScenarioKind::Clones
            | ScenarioKind::Snapshots
            | ScenarioKind::Clients
            | ScenarioKind::Stalls => Membership::initial(NodeSet::first(self.nodes)),
        }
    }

    /// Returns the quorum settings of the configuration with this node list.
    fn quorum(&self, list: NodeList) -> Quorum {
        let is_for_three = self.kind == ScenarioKind::Growth && list.nodes.len() > 2;
        let (policy, until_third) = match self.policy {
            Policy::TwoNode(tie_break) if is_for_three => {
                (Policy::Majority, self.keeps_tie_break.then_some(tie_break))
            }
            Policy::Majority | Policy::TwoNode(_) => (self.policy, None),
        };
        Quorum { policy, until_third, membership: Membership::default() }
    }

    /// Returns the number of machines, including those that join or become voters later.
    pub(super) fn total(&self) -> u8 {
        self.nodes + u8::from(self.kind == ScenarioKind::Voters) + self.joined
    }

    pub(super) fn is_joined(&self, node: u8) -> bool {
        self.joined != 0 && node >= self.nodes
    }

    /// Returns how long a difference in connectivity must last before it causes a switchover.
    pub(super) fn dampening(&self) -> Duration {
        if self.kind == ScenarioKind::Clients { Duration::from_secs(5) } else { 3 * self.timing.deadtime }
    }

    /// Returns the true nanoseconds after which all groups have failed back: the longest backoff, plus a
    /// margin.
    pub(super) fn failback(&self) -> u64 {
        if self.auto_failback { 17 * nanos(self.dampening()) } else { 0 }
    }

    /// Returns how long an unresponsive holder keeps its exclusive groups.
    pub(super) fn grace(&self) -> Duration {
        6 * self.timing.deadtime
    }

    /// Returns the longest stall, in true nanoseconds, that stays within the grace period. Late timers and slow paths
    /// widen the gap between two heartbeats.
    pub(super) fn stall_max(&self) -> u64 {
        nanos(self.grace().saturating_sub(8 * self.timing.keepalive))
    }

    pub(super) fn link_interval(&self, link: u8) -> Duration {
        self.timing.keepalive * if link + 1 == self.links { self.slow_link_factor.into() } else { 1 }
    }

    /// Returns the number of votes in a majority, or 0 if the voters change or another policy applies.
    pub(super) fn majority(&self) -> usize {
        match self.policy {
            Policy::Majority if self.kind != ScenarioKind::Voters => usize::from(self.nodes) / 2 + 1,
            Policy::Majority | Policy::TwoNode(_) => 0,
        }
    }

    /// Returns whether the quorum policy rules out split brain.
    pub(super) fn one_server(&self) -> bool {
        match self.policy {
            Policy::Majority => true,
            Policy::TwoNode(TieBreak::Ping) => self.one_side,
            Policy::TwoNode(TieBreak::Fence | TieBreak::Etcd) => true,
            Policy::TwoNode(TieBreak::Always) => false,
        }
    }

    pub(super) fn watchdog_timeout(&self) -> Duration {
        self.timing.deadtime * self.watchdog_deadtimes.into()
    }

    const fn services(&self) -> ServicesKind {
        match (self.has_services, self.has_databases) {
            (true, _) => ServicesKind::Exclusive,
            (false, true) => ServicesKind::Replicated,
            (false, false) if self.has_managed_services => ServicesKind::Ordinary,
            (false, false) => ServicesKind::None,
        }
    }

    fn fencing(&self) -> Fencing {
        let nodes = if self.has_fences { NodeSet::first(self.total()) } else { NodeSet::EMPTY };
        let deadtime = self.timing.deadtime;
        let stop_time = deadtime * self.stop_deadtimes.into();
        let watchdog = self.has_watchdogs.then_some((stop_time + 3 * self.watchdog_timeout()).mul_f64(1.004));
        Fencing { nodes, stop_timeout: stop_time, fence_timeout: 8 * deadtime, watchdog }
    }

    /// Returns the configuration of `node` with this node list. `knows_joined`: whether it also lists the
    /// non-voting nodes.
    pub(super) fn config(&self, node: u8, list: NodeList, knows_joined: bool) -> Config {
        let grace = if self.without_grace >> node & 1 == 1 { Duration::ZERO } else { self.grace() };
        let total = self.total() - if knows_joined { 0 } else { self.joined };
        let is_eligible = |node: &u8| self.witnesses >> node & 1 == 0;
        let groups = (0..self.groups).map(|group| {
            let mut prefer: Vec<u8> =
                (0..total).filter(|node| list.contains(*node)).filter(is_eligible).collect();
            let first = if self.equal_ranks { node } else { group };
            let offset = prefer.iter().position(|eligible| *eligible >= first % self.nodes).unwrap_or(0);
            prefer.rotate_left(offset);
            let prefer = prefer.into_iter().filter_map(NodeId::new).collect();
            GroupConfig {
                prefer,
                auto_failback: self.auto_failback && !self.equal_ranks,
                failback_delay: Duration::ZERO,
                addresses: 1,
                services: self.services(),
                has_required_check: false,
                has_single_path: true,
                drain: Some(self.drain).filter(|drain| !drain.is_zero()),
                client_links: LinkSet(self.has_client_link.into()),
                may_probe: true,
            }
        });
        Config {
            me: NodeId::new(node).unwrap_or(NodeId::FIRST),
            name: Name::NONE,
            addresses: Default::default(),
            incarnation: 0,
            wall_ms_at_zero: 0,
            seed: u64::from(node),
            timing: self.timing.into(),
            nodes: (0..total)
                .map(|node| NodeConfig { witness: !is_eligible(&node), vote: list.contains(node), grace })
                .collect(),
            links: (0..self.links).map(|link| self.link_interval(link)).collect(),
            quorum: self.quorum(list),
            groups: groups.collect(),
            shared: Vec::new(),
            reachtime: self.dampening(),
            fencing: self.fencing(),
            persistent: PersistentNodeState::default(),
            left_open: GroupSet::EMPTY,
            logged_epoch: 0,
            kept_standby: GroupSet::EMPTY,
            preparation: agent_core::config::Preparation::NONE,
            serial_links: LinkSet::EMPTY,
            start: Start::Fresh,
            gate: GateKind::Kernel,
        }
    }
}

/// The node list of one configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NodeList {
    /// Increases with each change by the operator.
    pub(super) version: u16,
    pub(super) nodes: NodeSet,
}

impl NodeList {
    pub(super) const fn contains(self, node: u8) -> bool {
        self.nodes.0 >> node & 1 == 1
    }
}

pub(super) fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}
