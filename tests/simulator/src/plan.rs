//! Derives the parameters of a run from its seed: the cluster, its timing, its network, and its faults.

use std::time::Duration;

use agent_common::{GroupSet, Name, NodeId, NodeSet};
use agent_core::Config;
use agent_core::config::{
    Fencing, GateKind, GroupConfig, Membership, NodeConfig, PersistentNodeState, Policy, Quorum,
    ServicesKind, Start, TieBreak, Timing,
};
use agent_core::replication::Capabilities;
use test_support::rng::Rng;

use super::net::Path;

pub(super) const US: u64 = 1000;
pub(super) const MS: u64 = 1_000_000;
/// The longest permanent delay of a path.
const DELAY_MAX: u64 = 300 * MS;
/// Approximate number of frames per run.
const FRAMES: u64 = 14_000;

/// The faults that a run injects.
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
}

impl ScenarioKind {
    fn random(rng: &mut Rng) -> Self {
        match rng.below(100) {
            0..=64 => Self::Storm,
            65..=74 => Self::Standstill,
            75..=84 => Self::Voters,
            85..=88 => Self::OneWay,
            89..=92 => Self::Lossy,
            93..=96 => Self::Reach,
            _ => Self::Restarts,
        }
    }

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
            | Self::Snapshots => true,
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

/// The parameters of a run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub kind: ScenarioKind,
    pub nodes: u8,
    /// Bitmask of the nodes that never serve.
    pub witnesses: u32,
    pub links: u8,
    pub groups: u8,
    pub policy: Policy,
    pub timing: Timing,
    pub auto_failback: bool,
    /// Whether every node ranks itself first.
    pub equal_ranks: bool,
    pub(super) generation: Generation,
    /// By node: its clock drift, in parts per million.
    pub(super) ppm: [i64; 8],
    /// By node: the offset of its wall clock, in milliseconds.
    pub(super) wall_ahead_ms: [u64; 8],
    /// Whether disks and wall clocks are rolled back, so that incarnations are reused.
    pub(super) has_rollbacks: bool,
    /// Duration of the fault period, in true nanoseconds.
    pub(super) fault_period: u64,
    /// Mean true nanoseconds between two faults.
    pub(super) fault_every: u64,
    /// Mean true nanoseconds between two replays, 0 for no attacker.
    pub(super) replay_every: u64,
    pub(super) path: Path,
    /// Number of iterations per 1000 that are interrupted.
    pub(super) interrupted: u64,
    /// Number of timers per 1000 that fire late.
    pub(super) late: u64,
    /// Number of ping groups that count for the connectivity score.
    pub pings: u8,
    /// With a ping tie-break: whether only one node at a time reaches the ping group.
    pub one_side: bool,
    /// Number of nodes that join without a vote. Their ids come last.
    pub joined: u8,
    /// Heartbeat interval of the last link, as a multiple of the keepalive.
    pub slow_link_factor: u32,
    pub(super) drain: Option<Duration>,
    /// Whether the groups have exclusive services.
    pub(super) has_services: bool,
    /// Whether the groups have replicated databases.
    pub(super) has_databases: bool,
    /// Whether the agents keep watermarks.
    pub(super) has_watermarks: bool,
    /// The kind of those databases.
    pub(super) engine: Capabilities,
    /// Whether the databases replicate over a dedicated network, which faults do not affect.
    pub(super) has_data_network: bool,
    /// Whether there is a fence device for each machine.
    pub(super) has_fences: bool,
    /// Whether each machine has a watchdog.
    pub(super) has_watchdogs: bool,
    /// Whether the last node is down during the rolling restart.
    pub(super) has_node_down: bool,
    /// Bitmask of the nodes that run an earlier release. They take over exclusive groups as soon as the
    /// holder is dead, without a grace period.
    pub(super) without_grace: u8,
    /// Whether the three-node configuration keeps the two-node tie-break.
    pub(super) keeps_tie_break: bool,
}

impl Plan {
    pub fn random(rng: &mut Rng) -> Self {
        let kind = ScenarioKind::random(rng);
        let is_single_fault = kind.is_single_fault();
        let needs_three = is_single_fault || kind == ScenarioKind::Voters;
        let nodes = random_node_count(rng, needs_three);
        let links = if is_single_fault { 2 } else { [2, 2, 3, 1][rng.below(4) as usize] };
        let groups = [1, 1, 1, 2, 3, 8][rng.below(6) as usize];
        let mut timing = random_timing(rng, is_single_fault);
        if kind == ScenarioKind::Restarts {
            timing.initdead = 8 * timing.deadtime;
        }
        let policy = match rng.below(4) {
            0 if nodes == 2 && !is_single_fault => Policy::TwoNode(TieBreak::Always),
            1 | 2 if nodes == 2 && !is_single_fault => Policy::TwoNode(TieBreak::Ping),
            _ => Policy::Majority,
        };
        let mut witnesses = 0;
        if rng.chance(300) && policy == Policy::Majority {
            (1..nodes).filter(|_| rng.chance(350)).for_each(|node| witnesses |= 1 << node);
        }
        let deadtime = nanos(timing.deadtime);
        let (keepalive, initdead) = (nanos(timing.keepalive), nanos(timing.initdead));
        // An agent that is late by more than the rest of its lease loses it, with or without a restart. So
        // restart scenarios have no scheduling delays.
        let jitter_factor = u64::from(kind != ScenarioKind::Restarts);
        let beats = FRAMES / (u64::from(nodes) * u64::from(nodes.max(2) - 1) * u64::from(links));
        Self {
            kind,
            nodes,
            witnesses,
            links,
            groups,
            policy,
            timing,
            auto_failback: rng.chance(350) && kind != ScenarioKind::Restarts,
            equal_ranks: rng.chance(200) && kind != ScenarioKind::Reach,
            generation: if rng.chance(700) { Generation::File } else { Generation::Time },
            ppm: std::array::from_fn(|_| random_drift(rng)),
            wall_ahead_ms: std::array::from_fn(|_| rng.below(20_000)),
            has_rollbacks: rng.chance(200),
            fault_period: (beats.clamp(200, 1500) * keepalive).max(4 * initdead),
            fault_every: deadtime * [1, 2, 4, 12][rng.below(4) as usize],
            replay_every: if rng.chance(500) && !is_single_fault {
                keepalive * (1 + rng.below(20)) / 4
            } else {
                0
            },
            path: random_path(rng, keepalive, is_single_fault),
            interrupted: [0, 5, 50, 300][rng.below(4) as usize] * jitter_factor,
            late: [0, 10, 100][rng.below(3) as usize] * jitter_factor,
            pings: if kind == ScenarioKind::Reach || (rng.chance(400) && kind != ScenarioKind::Restarts) {
                2
            } else {
                0
            },
            one_side: rng.chance(600),
            joined: if !is_single_fault && kind != ScenarioKind::Voters && rng.chance(250) { 1 } else { 0 },
            slow_link_factor: if links > 1 && rng.chance(250) { 3 + rng.below(15) as u32 } else { 1 },
            drain: None,
            has_services: false,
            has_databases: false,
            has_watermarks: true,
            engine: Capabilities::POSTGRESQL,
            has_data_network: false,
            has_fences: false,
            has_watchdogs: false,
            has_node_down: kind == ScenarioKind::Restarts && rng.chance(500),
            without_grace: 0,
            keeps_tie_break: false,
        }
    }

    /// Turns the plan into one in which a two-node cluster gets a third node.
    pub(super) fn add_third_node(&mut self, roll: u64) {
        self.kind = ScenarioKind::Growth;
        self.nodes = 3;
        self.witnesses = u32::from(roll.is_multiple_of(2)) << 2;
        let tie_breaks = [TieBreak::Always, TieBreak::Ping, TieBreak::Fence, TieBreak::Etcd];
        self.policy = Policy::TwoNode(tie_breaks[roll as usize / 2 % 4]);
        self.keeps_tie_break = !(roll / 8).is_multiple_of(3);
    }

    /// Turns the plan into one in which a machine is cloned or reverted.
    pub(super) fn add_images(&mut self, roll: u64) {
        self.kind = if roll.is_multiple_of(3) { ScenarioKind::Snapshots } else { ScenarioKind::Clones };
        self.pings = 0;
        self.has_rollbacks = false;
        // A late agent may lose its lease, which would count as a disturbance.
        self.late = 0;
        self.interrupted = 0;
        self.replay_every = nanos(self.timing.keepalive) * (roll / 3 % 3);
        if self.kind == ScenarioKind::Snapshots {
            self.witnesses &= !0b11;
        }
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

    /// Gives the groups databases, on the first nodes. The other nodes only vote.
    pub(super) fn add_databases(&mut self, roll: u64) {
        self.has_databases = true;
        self.has_data_network = roll.is_multiple_of(2);
        self.engine = [
            Capabilities::POSTGRESQL,
            Capabilities::MARIADB,
            Capabilities::REDIS,
            Capabilities::POSTGRESQL,
            Capabilities::POSTGRESQL,
        ][roll as usize % 5];
        let is_pair = self.engine == Capabilities::MARIADB;
        let replicas = if is_pair { 2 } else { [2, 2, 3, self.nodes][roll as usize / 2 % 4] };
        self.witnesses = (1 << self.nodes) - (1 << replicas);
        // No guarantee holds for a node that reuses an incarnation.
        self.has_rollbacks = false;
        self.joined = 0;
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
        3 * self.timing.deadtime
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

    pub(super) fn link_interval(&self, link: u8) -> Duration {
        self.timing.keepalive * if link + 1 == self.links { self.slow_link_factor } else { 1 }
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

    /// Returns the watchdog timeout. In the stall scenario it is longer than any stall.
    pub(super) fn watchdog_timeout(&self) -> Duration {
        if self.kind == ScenarioKind::Stalls { 8 * self.timing.deadtime } else { 3 * self.timing.deadtime }
    }

    const fn services(&self) -> ServicesKind {
        match (self.has_services, self.has_databases) {
            (true, _) => ServicesKind::Exclusive,
            (false, true) => ServicesKind::Replicated,
            (false, false) => ServicesKind::None,
        }
    }

    fn fencing(&self) -> Fencing {
        let nodes = if self.has_fences { NodeSet::first(self.total()) } else { NodeSet::EMPTY };
        let deadtime = self.timing.deadtime;
        // In the stall scenario the stop time is twice the grace period, because with a watchdog the grace
        // period gets only half of it.
        let stop_time = if self.kind == ScenarioKind::Stalls { 12 * deadtime } else { 4 * deadtime };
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
                drain: self.drain,
                client_links: agent_common::LinkSet(1),
            }
        });
        Config {
            me: NodeId::new(node).unwrap_or(NodeId::FIRST),
            name: Name::NONE,
            addresses: Default::default(),
            incarnation: 0,
            wall_ms_at_zero: 0,
            seed: u64::from(node),
            timing: self.timing,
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
            serial_links: agent_common::LinkSet::EMPTY,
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

fn random_node_count(rng: &mut Rng, needs_three: bool) -> u8 {
    match rng.below(100) {
        roll if needs_three => [3, 3, 3, 4, 5][roll as usize % 5],
        0..=3 => 1,
        4..=23 => 2,
        24..=58 => 3,
        59..=75 => 4,
        76..=89 => 5,
        90..=94 => 6,
        _ => 7,
    }
}

/// Returns a random timing: a keepalive from 10 ms to 1 s, a deadtime of 3 to 12 keepalives, and an initdead
/// of 1 to 8 deadtimes.
fn random_timing(rng: &mut Rng, is_single_fault: bool) -> Timing {
    let keepalive = [10, 20, 50, 100, 250, 1000][rng.below(6) as usize] * MS;
    let factor = if is_single_fault { 5 + rng.below(4) } else { 3 + rng.below(10) };
    let deadtime = keepalive * factor - rng.below(keepalive / 3);
    let initdead = deadtime * [1, 2, 3, 8][rng.below(4) as usize];
    let duration = |ns: u64| Duration::from_micros(ns / US);
    Timing {
        keepalive: duration(keepalive),
        deadtime: duration(deadtime),
        warntime: duration(deadtime * 6 / 10),
        initdead: duration(initdead),
    }
}

/// Returns a random clock drift in parts per million. The extremes are frequent, since they matter most.
pub(super) fn random_drift(rng: &mut Rng) -> i64 {
    match rng.below(5) {
        0 | 1 => 1000,
        2 | 3 => -1000,
        _ => rng.below(2001).cast_signed() - 1000,
    }
}

/// Returns a random path, anywhere between a perfect cable and a bad line.
pub(super) fn random_path(rng: &mut Rng, keepalive: u64, is_single_fault: bool) -> Path {
    let max = if is_single_fault { keepalive / 4 } else { DELAY_MAX.min(keepalive * 4) };
    // The delay is distributed log-uniformly.
    let mut delay = 5 * US;
    while delay < max && rng.chance(750) {
        delay = delay * 3 / 2 + rng.below(delay);
    }
    let delay = delay.min(max);
    let mut path = Path { delay, jitter: delay / 2 + US, burst: (0, 1024), ..Path::default() };
    if is_single_fault {
        return path;
    }
    if rng.chance(300) {
        path.loss = rng.below(500);
    }
    if rng.chance(200) {
        path.burst = (rng.below(60), 30 + rng.below(500));
    }
    if rng.chance(300) {
        path.duplicated = rng.below(400);
    }
    if rng.chance(300) {
        path.held_back = (1 + rng.below(100), keepalive * [2, 10, 100][rng.below(3) as usize]);
    }
    path
}

pub(super) fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}
