//! Draws the plan of a random script: the cluster, its timing and its network.

use std::time::Duration;

use agent_core::config::{Policy, TieBreak};
use agent_core::replication::Capabilities;
use test_support::rng::Rng;

use crate::net::Path;
use crate::plan::{Generation, Host, MS, Plan, ScenarioKind, Timing, US, nanos};
use crate::script::field::{FOREVER, round};

/// The longest permanent delay of a path.
const DELAY_MAX: u64 = 300 * MS;
const TIE_BREAKS: [TieBreak; 4] = [TieBreak::Always, TieBreak::Ping, TieBreak::Fence, TieBreak::Etcd];

/// Returns a span below `bound` that is easy to read.
pub(super) fn span_below(rng: &mut Rng, bound: u64) -> u64 {
    round(rng.below(bound), 3)
}

impl Plan {
    pub(super) fn random(rng: &mut Rng) -> Self {
        let kind = random_kind(rng);
        let is_single_fault = kind.is_single_fault();
        let timing = random_timing(rng, kind);
        let keepalive = nanos(timing.keepalive);
        let mut plan = Self {
            kind,
            noise: 1 + rng.below(1000),
            links: if is_single_fault { 2 } else { rng.pick(&[2, 2, 3, 1]) },
            groups: rng.pick(&[1, 1, 1, 2, 3, 8]),
            timing,
            auto_failback: rng.chance(350) && !matches!(kind, ScenarioKind::Restarts | ScenarioKind::Stalls),
            equal_ranks: rng.chance(200) && kind != ScenarioKind::Reach,
            generation: if rng.chance(700) { Generation::File } else { Generation::Time },
            has_rollbacks: rng.chance(200) && !is_single_fault,
            path: random_path(rng, keepalive, is_single_fault),
            has_reports: kind == ScenarioKind::Storm && rng.chance(250),
            ..Self::default()
        };
        if plan.links > 1 && rng.chance(250) {
            plan.slow_link_factor = 3 + rng.below(15) as u8;
        }
        plan.draw_nodes(rng);
        plan.draw_disturbances(rng);
        plan.draw_services(rng);
        plan.draw_hosts(rng);
        if kind == ScenarioKind::Storm && timing.initdead > timing.deadtime && rng.chance(200) {
            plan.first_initdead = timing.deadtime.max(timing.initdead / 4);
        }
        plan
    }

    /// Gives some storms a `max_deadtime`, which is often the largest that is allowed.
    pub(super) fn draw_backoff(&mut self, rng: &mut Rng) {
        let Timing { deadtime, initdead, .. } = self.timing;
        if !self.kind.is_single_fault() && initdead > deadtime && rng.chance(400) {
            self.timing.max_deadtime = initdead.min(deadtime * rng.pick(&[2, 4, 8]));
        }
    }

    fn draw_nodes(&mut self, rng: &mut Rng) {
        let is_fixed_storm = !self.kind.is_single_fault() && !self.kind.changes_voters();
        self.nodes = if is_fixed_storm { random_node_count(rng) } else { rng.pick(&[3, 3, 3, 4, 5]) };
        self.joined = u8::from(is_fixed_storm && rng.chance(250));
        // Half of the clusters whose voters change must first agree on their initial voters.
        self.knows_voters = !self.kind.changes_voters() || rng.chance(500);
        if self.kind == ScenarioKind::Growth {
            self.nodes = 3;
            self.witnesses = u32::from(rng.chance(500)) << 2;
            self.policy = Policy::TwoNode(rng.pick(&TIE_BREAKS));
            self.keeps_tie_break = rng.chance(667);
        } else if self.nodes == 2 && rng.chance(750) {
            self.policy = Policy::TwoNode(rng.pick(&TIE_BREAKS));
        } else if rng.chance(300) {
            // A reverted holder needs a successor.
            let first = if self.kind == ScenarioKind::Snapshots { 2 } else { 1 };
            self.witnesses = (first..self.nodes).filter(|_| rng.chance(350)).map(|node| 1 << node).sum();
        }
        self.one_side = self.policy == Policy::TwoNode(TieBreak::Ping) && rng.chance(600);
    }

    /// Draws the scheduling delays, the attacker and the ping groups.
    fn draw_disturbances(&mut self, rng: &mut Rng) {
        let keepalive = nanos(self.timing.keepalive);
        let has_images = matches!(self.kind, ScenarioKind::Clones | ScenarioKind::Snapshots);
        if has_images {
            self.replay_every = keepalive * rng.below(3);
        } else if !self.kind.is_single_fault() && rng.chance(500) {
            self.replay_every = keepalive * (1 + rng.below(20)) / 4;
        }
        // An agent that is late by more than the rest of its lease loses it, which these would count as a failure.
        if !has_images && self.kind != ScenarioKind::Restarts {
            self.interrupted = rng.pick(&[0, 5, 50, 300]);
            self.late = rng.pick(&[0, 10, 100]);
            self.pings = if self.kind == ScenarioKind::Reach || rng.chance(400) { 2 } else { 0 };
        }
    }

    fn draw_services(&mut self, rng: &mut Rng) {
        use ScenarioKind::{Clones, Restarts, Stalls, Standstill, Storm};
        let is_majority = self.policy == Policy::Majority;
        let roll = rng.below(5);
        self.has_services =
            self.kind == Stalls || matches!(self.kind, Storm | Standstill | Restarts | Clones) && roll < 2;
        if self.kind == Storm && is_majority && self.nodes > 2 && roll == 4 {
            self.draw_databases(rng);
        } else if self.kind == Storm && !self.has_services && rng.chance(250) {
            self.drain = 4 * self.timing.deadtime;
        }
        // A fence device knows only one of two hosts with the same ID.
        let may_fence = self.has_services && self.kind != Clones;
        self.has_fences = self.policy == Policy::TwoNode(TieBreak::Fence) || may_fence && rng.chance(500);
        self.has_watchdogs = may_fence && is_majority && rng.chance(750);
        if self.kind == Stalls {
            // With a watchdog, the grace period gets only half of the stop time. Both must outlast every stall.
            self.stop_deadtimes = 12;
            self.watchdog_deadtimes = 8;
        }
        if self.has_services && !self.kind.is_single_fault() && rng.chance(150) {
            self.without_grace = rng.below(1 << self.nodes) as u32;
        }
        self.has_flaky_servers = self.has_databases || self.policy == Policy::TwoNode(TieBreak::Etcd);
    }

    /// Gives the groups databases, on the first nodes. The other nodes only vote.
    fn draw_databases(&mut self, rng: &mut Rng) {
        let postgresql = Capabilities::POSTGRESQL;
        self.has_databases = true;
        self.has_data_network = rng.chance(500);
        self.engine =
            rng.pick(&[postgresql, postgresql, postgresql, Capabilities::MARIADB, Capabilities::REDIS]);
        let is_pair = self.engine == Capabilities::MARIADB;
        let replicas = if is_pair { 2 } else { rng.pick(&[2, 2, 3, self.nodes]) };
        self.witnesses = (1 << self.nodes) - (1 << replicas);
        // No guarantee holds for a node that reuses an incarnation.
        self.has_rollbacks = false;
        self.joined = 0;
    }

    fn draw_hosts(&mut self, rng: &mut Rng) {
        for node in 0..usize::from(self.total()) {
            self.hosts[node] = Host {
                starts_at: span_below(rng, nanos(self.timing.initdead) / 2),
                ppm: random_drift(rng),
                wall_ahead: round(rng.below(20_000), 3) * MS,
                switch: 0,
            };
        }
        // Exclusive services would wait for a node that never started.
        if self.kind == ScenarioKind::Restarts && !self.has_services && rng.chance(500) {
            self.hosts[usize::from(self.nodes) - 1].starts_at = FOREVER;
        }
    }
}

fn random_kind(rng: &mut Rng) -> ScenarioKind {
    match rng.below(100) {
        0..=64 => ScenarioKind::Storm,
        65..=74 => ScenarioKind::Standstill,
        75..=79 => ScenarioKind::Voters,
        80..=84 => ScenarioKind::Growth,
        85 => ScenarioKind::OneWay,
        86 => ScenarioKind::Lossy,
        87..=89 => ScenarioKind::Reach,
        90..=92 => ScenarioKind::Restarts,
        93..=95 => ScenarioKind::Stalls,
        96..=98 => ScenarioKind::Clones,
        _ => ScenarioKind::Snapshots,
    }
}

fn random_node_count(rng: &mut Rng) -> u8 {
    match rng.below(100) {
        0..=3 => 1,
        4..=23 => 2,
        24..=58 => 3,
        59..=75 => 4,
        76..=89 => 5,
        90..=94 => 6,
        _ => 7,
    }
}

/// Returns a keepalive from 10 ms to 1 s, a deadtime of 3 to 12 keepalives, and an initdead of 1 to 8 deadtimes.
fn random_timing(rng: &mut Rng, kind: ScenarioKind) -> Timing {
    let keepalive = rng.pick(&[10, 20, 50, 100, 250, 1000]) * MS;
    let factor = if kind.is_single_fault() { 5 + rng.below(4) } else { 3 + rng.below(10) };
    let deadtime = Duration::from_nanos(round(keepalive * factor - rng.below(keepalive / 3), 3));
    let deadtimes = if kind == ScenarioKind::Restarts { 8 } else { rng.pick(&[1, 2, 3, 8]) };
    let keepalive = Duration::from_nanos(keepalive);
    Timing::new(keepalive, deadtime, deadtime * deadtimes)
}

/// Returns a clock drift in parts per million. The extremes are frequent, since they matter most.
pub(super) fn random_drift(rng: &mut Rng) -> i64 {
    let between = rng.below(2001).cast_signed() - 1000;
    rng.pick(&[1000, 1000, -1000, -1000, between])
}

/// Returns a path anywhere between a perfect cable and a bad line.
pub(super) fn random_path(rng: &mut Rng, keepalive: u64, is_single_fault: bool) -> Path {
    let max = if is_single_fault { keepalive / 4 } else { DELAY_MAX.min(keepalive * 4) };
    // The delay is distributed log-uniformly.
    let mut delay = 5 * US;
    while delay < max && rng.chance(750) {
        delay = delay * 3 / 2 + rng.below(delay);
    }
    let delay = round(delay.min(max), 3);
    let mut path = Path { delay, jitter: round(delay / 2 + US, 3), ..Path::QUIET };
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
        path.held_back = (1 + rng.below(100), keepalive * rng.pick(&[2, 10, 100]));
    }
    path
}
