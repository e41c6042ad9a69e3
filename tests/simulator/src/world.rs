//! The simulator's state and event loop: runs the machines, the network and the attacker of one seed.

use std::fmt::Write as _;

use agent_common::{LinkId, LinkSet};
use agent_core::config::{Policy, TieBreak};
use agent_core::etcd_vote::{Entry, EtcdResponse};
use agent_core::{Config, ORDER_PER_LINK, break_rule, is_broken};
use test_support::rng::Rng;

use super::clock::Clock;
use super::event_queue::{Queue, SimEvent};
use super::kernel::{Kernel, Reception};
use super::machine::{Agent, Machine, Message};
use super::net::{Network, Twins};
use super::oracle::Oracle;
use super::packet::{NODES, Packet};
use super::ping_scores::PingScores;
use super::plan::{MS, NodeList, Plan, ScenarioKind, US, nanos};
use super::report::{Invariant, Violation};
use super::reporting::Reporting;
use super::write_history::History;

/// A run that needs more events than this is considered endless.
const EVENTS_MAX: u64 = 4_000_000;
/// Number of heartbeats that the attacker keeps for replay.
const RECORDED: usize = 256;
/// Milliseconds since 1970 when a run begins.
const WALL_MS: u64 = 1_700_000_000_000;

/// Options for a run, independent of its seed.
#[derive(Clone, Copy, Debug, Default)]
pub struct RunOptions {
    /// The rule of [`agent_core::RULES`] that is broken, if any.
    pub broken: Option<&'static str>,
    pub traced: bool,
    /// Whether to skip checking leases against promises, so that a broken rule is detected only by its
    /// effects.
    pub by_effect: bool,
    /// Whether the fault period is shortened to a third, for a quick run.
    pub short: bool,
    /// Restricts the run to seeds with this kind of scenario.
    pub only: Option<ScenarioKind>,
    /// Restricts the run to seeds whose groups have replicated databases.
    pub only_databases: bool,
    /// Restricts the run to seeds whose groups can drain, and runs them only with `drain`.
    pub only_drains: bool,
}

/// The etcd that breaks a two-node tie. It has a single key.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Etcd {
    pub(super) holder: Option<u8>,
    pub(super) revision: u64,
    /// In true nanoseconds.
    pub(super) down_until: u64,
}

pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) rng: Rng,
    /// A separate generator for services, so that they do not change the random sequence of the rest of the
    /// run.
    pub(super) services_rng: Rng,
    pub(super) queue: Queue,
    pub(super) now: u64,
    pub(super) net: Network,
    /// All heartbeats that were ever sent. All links, receivers and the attacker share one copy.
    pub(super) packets: Vec<Packet>,
    pub(super) machines: Vec<Machine>,
    pub(super) oracle: Oracle,
    recorded: Vec<(u32, u8)>,
    /// Whether the faults are over.
    pub(super) faults_ended: bool,
    pub(super) stage: u32,
    /// The true time from which availability is measured.
    pub(super) counted_from: u64,
    pub(super) violation: Option<Violation>,
    trace: Option<String>,
    /// Whether the current iteration is interrupted at every step.
    pub(super) is_interrupted: bool,
    pub(super) ping_scores: PingScores,
    pub(super) etcd: Etcd,
    /// The two hosts with one node ID, once a machine has been cloned.
    pub(super) twins: Option<Twins>,
    pub(super) history: History,
    /// The control threads, in the runs that simulate them.
    pub(super) reporting: Option<Reporting>,
    /// Hook with which a directed test adjusts the configuration of every agent that starts.
    pub(super) configure: fn(&mut Config),
}

impl World {
    pub(super) fn new(seed: u64, options: RunOptions) -> Self {
        let mut rng = Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x5eed);
        let mut plan = Plan::random(&mut rng);
        if options.short {
            plan.fault_period /= 3;
        }
        // Half of the clusters whose voters change must first agree on their initial voters.
        let has_membership = plan.kind != ScenarioKind::Voters || seed.is_multiple_of(2);
        if plan.kind == ScenarioKind::Voters && matches!(seed % 4, 1 | 2) {
            plan.add_third_node(seed / 4);
        }
        if matches!(plan.kind, ScenarioKind::OneWay | ScenarioKind::Lossy) && seed.is_multiple_of(3) {
            plan.kind = ScenarioKind::Stalls;
            plan.auto_failback = false;
        }
        if matches!(plan.kind, ScenarioKind::OneWay | ScenarioKind::Lossy | ScenarioKind::Reach)
            && seed % 3 == 1
        {
            plan.add_images(seed / 3);
        }
        plan.has_services = match plan.kind {
            ScenarioKind::Storm
            | ScenarioKind::Standstill
            | ScenarioKind::Restarts
            | ScenarioKind::Clones => seed % 5 < 2,
            ScenarioKind::Stalls => true,
            ScenarioKind::Voters
            | ScenarioKind::Growth
            | ScenarioKind::OneWay
            | ScenarioKind::Lossy
            | ScenarioKind::Snapshots
            | ScenarioKind::Reach => false,
        };
        if let (Policy::TwoNode(tie_break), false) = (plan.policy, plan.kind == ScenarioKind::Growth) {
            let others = [TieBreak::Fence, TieBreak::Etcd, tie_break, tie_break];
            plan.policy = Policy::TwoNode(others[seed as usize % 4]);
        }
        if plan.kind == ScenarioKind::Storm
            && plan.policy == Policy::Majority
            && plan.nodes > 2
            && seed % 5 == 4
        {
            plan.add_databases(seed / 5);
        }
        let breaks_tie = plan.policy == Policy::TwoNode(TieBreak::Fence);
        // A fence device knows only one of two hosts with the same ID.
        let may_fence = plan.has_services && plan.kind != ScenarioKind::Clones;
        plan.has_fences = breaks_tie || may_fence && seed.is_multiple_of(2);
        plan.has_watchdogs = may_fence && seed % 4 < 3 && plan.policy == Policy::Majority;
        // Simulate a rolling upgrade, with some nodes on an earlier release.
        if seed % 7 == 3 && !plan.kind.is_single_fault() {
            plan.without_grace = (seed / 7) as u8;
        }
        // Exclusive services would wait for the node that never started.
        plan.has_node_down &= !plan.has_services;
        // A stopped clock voids the comparison with true time, and mutations of other rules need no reports.
        let has_reports =
            plan.kind == ScenarioKind::Storm && (seed / 5).is_multiple_of(4) && options.broken.is_none();
        let reporting = has_reports.then(|| Reporting::new(seed));
        Self { reporting, ..Self::from_plan(plan, rng, options, has_membership) }
    }

    /// Creates a world from a plan. `has_membership`: whether its nodes have already agreed on the voters.
    pub(super) fn from_plan(plan: Plan, rng: Rng, options: RunOptions, has_membership: bool) -> Self {
        break_rule(options.broken);
        let list = plan.first_list();
        let total = plan.total();
        let majority = if options.by_effect { 0 } else { plan.majority() };
        let mut world = Self {
            net: Network::new(plan.path),
            queue: Queue::default(),
            now: 0,
            packets: Vec::new(),
            machines: Vec::with_capacity(NODES),
            oracle: Oracle::new((total, plan.nodes), plan.groups, majority, plan.one_server()),
            recorded: Vec::new(),
            faults_ended: false,
            stage: 0,
            counted_from: 0,
            violation: None,
            trace: options.traced.then(String::new),
            is_interrupted: false,
            ping_scores: PingScores::default(),
            etcd: Etcd::default(),
            twins: None,
            history: History::default(),
            reporting: None,
            configure: |_| {},
            services_rng: Rng::new(rng.clone().next()),
            rng,
            plan,
        };
        for id in 0..total {
            let mut machine = world.boot(id, list);
            if has_membership {
                machine.membership = world.plan.initial_membership(id);
            }
            world.machines.push(machine);
        }
        world.init_connectivity();
        if world.plan.has_databases {
            (0..world.plan.nodes).for_each(|node| world.queue.schedule(0, SimEvent::Databases { node }));
        }
        world
    }

    pub(super) fn boot(&mut self, id: u8, list: NodeList) -> Machine {
        let base = MS * self.rng.below(1_000_000);
        let clock = Clock::new(self.now, base, self.plan.ppm[usize::from(id)]);
        let per_link = is_broken(ORDER_PER_LINK);
        let initdead_us = u32::try_from(self.plan.timing.initdead.as_micros()).unwrap_or(u32::MAX);
        let mut machine = Machine::new(id, clock, Kernel::new(id, initdead_us, per_link), list);
        for (link, link_index) in
            machine.kernel.intervals_us.iter_mut().zip(0..).take(usize::from(self.plan.links))
        {
            *link = u32::try_from(self.plan.link_interval(link_index).as_micros()).unwrap_or(u32::MAX);
        }
        machine.deadtime_us = u64::try_from(self.plan.timing.deadtime.as_micros()).unwrap_or(0);
        let ahead = self.plan.wall_ahead_ms[usize::from(id)];
        machine.wall_ms_at_zero = (WALL_MS + self.now / MS + ahead).saturating_sub(base / MS);
        machine
    }

    /// Runs until true time `end`, until a violation, or until nothing is left to do.
    pub(super) fn run(&mut self, end: u64) {
        while self.violation.is_none() {
            let Some((at, event)) = self.queue.next(end) else { break };
            self.now = at;
            self.dispatch_or_delay(event);
            self.sample_services();
            if self.queue.scheduled() > EVENTS_MAX {
                self.violate(Invariant::Runaway, format!("{EVENTS_MAX} events were not enough"));
            }
        }
        self.now = self.now.max(end);
    }

    /// Runs for `span` true nanoseconds.
    pub(super) fn run_for(&mut self, span: u64) {
        self.run(self.now + span);
    }

    pub(super) fn violate(&mut self, invariant: Invariant, text: String) {
        self.record_verdict(Err(Violation { at: self.now, invariant, text }));
    }

    pub(super) fn record_verdict(&mut self, verdict: Result<(), Violation>) {
        if let Err(violation) = verdict {
            self.log(|| format!("VIOLATION {}: {}", violation.invariant.text(), violation.text));
            self.violation.get_or_insert(violation);
        }
    }

    /// Adds a line to the trace, if there is one.
    pub(super) fn log(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            let us = self.now / US;
            let _ = writeln!(trace, "{:>10}.{:03} ms  {}", us / 1000, us % 1000, line());
        }
    }

    pub(super) fn take_trace(&mut self) -> String {
        self.trace.take().unwrap_or_default()
    }

    fn is_live(&self, node: u8, process: u32) -> bool {
        let machine = &self.machines[usize::from(node)];
        machine.process == process && machine.agent.is_some()
    }

    /// Adds the time that a machine has served. Call it before any change to what its gates pass.
    pub(super) fn stop_accounting(&mut self, index: usize) {
        for group in 0..usize::from(self.plan.groups) {
            self.oracle.stop_accounting(&self.machines[index], group, self.now);
        }
    }

    /// Resumes counting the time served. Call it after such a change.
    pub(super) fn resume_accounting(&mut self, index: usize) {
        for group in 0..usize::from(self.plan.groups) {
            self.oracle.resume_accounting(&self.machines[index], group, self.now);
        }
    }

    /// Returns when the event's machine thaws, if it is frozen.
    fn frozen_until(&self, event: &SimEvent) -> Option<u64> {
        let machine = &self.machines[usize::from(event.machine()?)];
        machine.is_frozen.then_some(machine.thaws_at)
    }

    /// Handles an event, or delays it until its machine thaws.
    fn dispatch_or_delay(&mut self, event: SimEvent) {
        if let Some(thaws_at) = self.frozen_until(&event) {
            let later = thaws_at.max(self.now) + 1 + self.rng.below(MS);
            self.queue.schedule(later, event);
        } else {
            self.dispatch(event);
        }
    }

    fn dispatch(&mut self, event: SimEvent) {
        match event {
            SimEvent::Frame { to, link, packet, is_replay } => self.deliver(to, link, packet, is_replay),
            SimEvent::Wake { node, process, timer } => {
                let is_due = |agent: &Agent| timer.is_none_or(|timer| agent.armed == timer);
                if self.is_live(node, process)
                    && self.machines[usize::from(node)].agent.as_ref().is_some_and(is_due)
                {
                    self.begin_iteration(node);
                }
            }
            SimEvent::Read { node, process } if self.is_live(node, process) => self.continue_iteration(node),
            SimEvent::Act { node, process } if self.is_live(node, process) => self.execute_next_step(node),
            SimEvent::VipDone { node, process, group, acquires, attempt } if self.is_live(node, process) => {
                self.finish_vip(node, group, acquires, attempt);
            }
            SimEvent::DrainReport { node, process, group, id } if self.is_live(node, process) => {
                self.report_drain(node, group, id)
            }
            SimEvent::Persist { node, process } if self.is_live(node, process) => self.persist_state(node),
            SimEvent::Services { node, group, number } => self.services_done(node, group, number),
            SimEvent::Databases { node } => self.run_controllers(node),
            SimEvent::Writes { to, from, group, newest } => self.receive_writes(to, from, group, newest),
            SimEvent::Confirmation { to, from, group, link } => {
                self.receive_confirmation(to, from, group, link)
            }
            SimEvent::Watchdog { node } => self.check_watchdog(node),
            SimEvent::EtcdPoll { node, boot } => self.poll_etcd_if_due(node, boot),
            SimEvent::EtcdRequest { node, boot, number, revision } => {
                self.on_etcd_request(node, boot, number, revision)
            }
            SimEvent::EtcdResponse { node, boot, number, is_written, is_mine, revision } => {
                let response = EtcdResponse { is_written, entry: Entry { is_mine, revision } };
                self.on_etcd_response(node, boot, number, response);
            }
            SimEvent::Fence { node, process, peer } => self.fence(node, process, peer),
            SimEvent::Fenced { node, process, peer, is_off } if self.is_live(node, process) => {
                self.report_fencing(node, peer, is_off);
            }
            SimEvent::Resume { node, process } if self.is_live(node, process) => self.resume_agent(node),
            SimEvent::Start { node, process } => {
                let machine = &self.machines[usize::from(node)];
                if machine.process == process && machine.agent.is_none() {
                    self.start(node);
                }
            }
            SimEvent::Read { .. }
            | SimEvent::Act { .. }
            | SimEvent::VipDone { .. }
            | SimEvent::Fenced { .. }
            | SimEvent::Persist { .. }
            | SimEvent::DrainReport { .. }
            | SimEvent::Resume { .. } => {}
            SimEvent::Thaw { node } => self.thaw(node),
            SimEvent::Handover { node } => self.hand_over_state(node),
            SimEvent::Unslew { node } => self.unslew(node),
            SimEvent::VoterRestart { voter, holder } => self.restart_voter(voter, holder),
            SimEvent::Ping { node, process } if self.is_live(node, process) => self.ping(node),
            SimEvent::Pong { node, process, sent } if self.is_live(node, process) => self.pong(node, sent),
            SimEvent::Ping { .. } | SimEvent::Pong { .. } => {}
            SimEvent::PingReachable { node } => self.ping_scores.enable_replies(node),
            SimEvent::ConnectivityChange => self.change_connectivity(),
            SimEvent::RollingRestart { node } => self.restart_agent(node),
            SimEvent::Fault => self.inject_fault(),
            SimEvent::Heal => self.net.heal(),
            SimEvent::Replay => self.replay(),
            SimEvent::Stage => self.next_stage(),
        }
    }

    fn poll_etcd_if_due(&mut self, node: u8, boot: u32) {
        let machine = &self.machines[usize::from(node)];
        if machine.boots == boot && machine.etcd_poll_at <= self.now {
            self.poll_etcd(node);
        }
    }

    fn deliver(&mut self, to: u8, link: u8, index: u32, is_replay: bool) {
        let packet = self.packets[index as usize];
        let machine = &self.machines[usize::from(to)];
        if !machine.is_up || machine.is_frozen {
            return;
        }
        let (now, stamp) = (self.now, machine.clock.at(self.now));
        if packet.has_claims {
            self.stop_accounting(usize::from(to));
        }
        let arrival = self.oracle.arrival(&packet, to, (now, stamp), nanos(self.plan.timing.initdead));
        let reception = self.machines[usize::from(to)].kernel.receive(&packet, link, stamp, arrival);
        if packet.has_claims {
            self.resume_accounting(usize::from(to));
        }
        self.oracle.coverage.replays_accepted += u64::from(is_replay && reception.accepted);
        self.notify_agent(to, reception);
    }

    /// Notifies the agent of a received frame, if necessary.
    fn notify_agent(&mut self, to: u8, reception: Reception) {
        let machine = &mut self.machines[usize::from(to)];
        for group in (0..8).filter(|group| reception.raised >> group & 1 == 1) {
            let gate = &machine.kernel.gates[usize::from(group)];
            if gate.expiry > machine.clock.at(self.now) && gate.epoch < gate.min_epoch {
                self.oracle.coverage.closed_by_epoch += 1;
            }
            machine.send(Message::MinEpoch { group });
        }
        if reception.raised != 0 || reception.must_wake {
            self.wake(to);
        }
    }

    pub(super) fn send(&mut self, node: u8, index: u32, links: LinkSet) {
        self.packets[index as usize].left_at = self.now;
        let packet = self.packets[index as usize];
        let verdict = self.oracle.check_heartbeat(&packet, &self.machines, self.now);
        self.record_verdict(verdict);
        self.check_reported_duplicates(&packet);
        let twins = self.twins;
        let receives = |to: &u8| *to != node && twins.is_none_or(|twins| twins.delivers(node, *to));
        for link in links.iter().map(LinkId::raw) {
            for to in (0..self.machines.len() as u8).filter(receives) {
                for delay in self.net.transmit(node, to, link, &mut self.rng).into_iter().flatten() {
                    self.queue.schedule(
                        self.now + 1 + delay,
                        SimEvent::Frame { to, link, packet: index, is_replay: false },
                    );
                }
            }
        }
        if self.plan.replay_every != 0 && self.rng.chance(150) {
            self.record(index);
        }
    }

    /// Records a heartbeat for replay. If the attacker's buffer is full, it replaces a random entry.
    fn record(&mut self, index: u32) {
        let link = self.rng.below(u64::from(self.plan.links)) as u8;
        if self.recorded.len() < RECORDED {
            self.recorded.push((index, link));
        } else {
            let slot = self.rng.below(RECORDED as u64) as usize;
            self.recorded[slot] = (index, link);
        }
    }

    /// Replays one recorded heartbeat, or a burst of them, to a random node.
    fn replay(&mut self) {
        if self.faults_ended {
            return;
        }
        let known = self.recorded.len() as u64;
        let burst = if self.rng.chance(100) { 1 + self.rng.below(40) } else { 1 };
        let first = self.rng.below(known.max(1));
        let victim = self.rng.below(u64::from(self.plan.total())) as u8;
        for step in 0..burst.min(known) {
            let (index, link) = self.recorded[((first + step) % known) as usize];
            self.oracle.coverage.replayed += 1;
            let event = SimEvent::Frame { to: victim, link, packet: index, is_replay: true };
            self.queue.schedule(self.now + 1 + step, event);
        }
        let wait = 1 + self.rng.below(2 * self.plan.replay_every);
        self.queue.schedule(self.now + wait, SimEvent::Replay);
    }
}
