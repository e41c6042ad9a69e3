//! Runs the control thread's part of `agent_core::reports` in each agent, over the simulated heartbeats.
//!
//! After the faults, every node must have each peer's current report and the same history, and no node may send
//! datagrams any more. Each downtime is compared with the true one.

use std::time::Duration;

use agent_common::{Cause, Datagram, NodeId, NodeSet};
use agent_core::config::{Policy, Timing};
use agent_core::reports::{
    Accuracy, Attributed, CauseDetails, Entry, Environment, Fact, FactKind, Fault, NodeReport, Recorder,
    Reports, WallTime,
};
use agent_core::{Change, Event, Instant, LeaseReason, PeerState, Snapshot, Transition};

use super::packet::NODES;
use super::plan::{MS, nanos};
use super::report::Invariant;
use super::reporting::{Process, Remains, Service};
use super::world::World;

/// Number of heartbeats per group within which the exchange must end. A restarted node is sent all facts again.
const QUIET_HEARTBEATS: u64 = 2000;

/// A simulated holder knows only what the core tells it, and its clients can always reach it.
struct CoreOnly {
    me: NodeId,
    timing: Timing,
    wall_ms_at_zero: u64,
    in_maintenance: bool,
}

impl Environment for CoreOnly {
    fn me(&self) -> NodeId {
        self.me
    }

    fn node_name(&self, node: NodeId) -> String {
        node.raw().to_string()
    }

    fn wall_time(&self, at: Instant) -> WallTime {
        self.wall_ms_at_zero * MS + at.0
    }

    fn timing(&self) -> Timing {
        self.timing
    }

    fn is_indirect(&self) -> bool {
        false
    }

    fn in_maintenance(&self) -> bool {
        self.in_maintenance
    }

    fn lease_loss(&self, reason: LeaseReason, _at: Instant) -> Fault {
        let cause = if reason == LeaseReason::Standby { Cause::Standby } else { Cause::Link };
        Fault { cause: CauseDetails::with_detail(cause, reason.text()), ..Fault::default() }
    }

    fn interruption(&self, _began: Instant) -> Fault {
        Fault::default()
    }
}

impl World {
    fn environment(&self, node: u8, in_maintenance: bool) -> CoreOnly {
        let machine = &self.machines[usize::from(node)];
        let me = NodeId::new(machine.node_id).unwrap_or(NodeId::FIRST);
        CoreOnly {
            me,
            timing: self.plan.timing.into(),
            wall_ms_at_zero: machine.wall_ms_at_zero,
            in_maintenance,
        }
    }

    pub(super) fn core_state(&self, node: u8) -> Snapshot {
        let machine = &self.machines[usize::from(node)];
        let mut snapshot = Snapshot::default();
        machine.agent.iter().for_each(|agent| agent.node.snapshot_into(&mut snapshot, Instant::ZERO));
        snapshot
    }

    pub(super) fn start_reports(&mut self, node: u8, is_handover: bool, local: Instant) {
        let machine = &self.machines[usize::from(node)];
        let (boots, in_maintenance) = (machine.boots, machine.stored.maintenance.is_on());
        let me = self.environment(node, in_maintenance).me;
        let Some(reporting) = &mut self.reporting else { return };
        let [a, b, c, ..] = self.noise.reports.next().to_le_bytes();
        let mut reports = Reports::new(me, [a, b, c], (0..self.plan.groups).map(|group| group.to_string()));
        let remains = std::mem::take(&mut reporting.remains[usize::from(node)]);
        let is_same_boot = remains.boots == boots;
        for (group, fact) in
            remains.log.iter().enumerate().flat_map(|(group, log)| log.iter().map(move |fact| (group, fact)))
        {
            reports.import(&group.to_string(), fact.clone());
            let was_holder = fact.kind == FactKind::Held && fact.lease.node == node.to_string();
            if was_holder && !is_handover && !in_maintenance {
                let cause = CauseDetails::new(if is_same_boot { Cause::Crashed } else { Cause::Reset });
                let kind = FactKind::Attributed(Attributed::new(cause, is_same_boot.then_some(local)));
                reports.observe(&group.to_string(), [Fact { lease: fact.lease.clone(), kind }]);
            }
        }
        for (peer, report) in remains.carried.into_iter().filter(|_| is_handover) {
            reports.set_report(peer, Some(report));
        }
        reporting.processes[usize::from(node)] = Some(Process {
            reports,
            own: NodeReport::default(),
            recorders: vec![Recorder::default(); usize::from(self.plan.groups)],
            has_datagram: false,
            in_maintenance,
            received_ns: [0; NODES],
        });
        self.change_problems(node);
    }

    pub(super) fn stop_reports(&mut self, node: u8) {
        let machine = &self.machines[usize::from(node)];
        let now = self.environment(node, false).wall_time(machine.clock.at(self.now));
        let Some(reporting) = &mut self.reporting else { return };
        let Some(process) = reporting.processes[usize::from(node)].take() else { return };
        reporting.remains[usize::from(node)] = Remains {
            log: (0..process.recorders.len()).map(|group| process.log(group, now)).collect(),
            boots: machine.boots,
            carried: NodeId::all()
                .filter_map(|peer| Some((peer, process.reports.report(peer)?.clone())))
                .collect(),
        };
    }

    pub(super) fn forget_event_log(&mut self, node: u8) {
        let Some(reporting) = &mut self.reporting else { return };
        reporting.remains[usize::from(node)].log.clear();
        reporting.logged_epochs[usize::from(node)] = 0;
    }

    /// Gives a node up to three new problems.
    pub(super) fn change_problems(&mut self, node: u8) {
        let Some(reporting) = &mut self.reporting else { return };
        let count = self.noise.reports.below(4);
        let problems = (0..count).map(|_| format!("{:0150}", self.noise.reports.next())).collect();
        if let Some(process) = reporting.process(node) {
            process.own = NodeReport { problems, ..NodeReport::default() };
            process.reports.publish(process.own.clone());
        }
    }

    pub(super) fn record_change(&mut self, node: u8, transition: &Transition) {
        if let (Some(reporting), Change::Group { epoch, .. }) = (&mut self.reporting, transition.change) {
            let logged = &mut reporting.logged_epochs[usize::from(node)];
            *logged = epoch.max(*logged);
        }
        if let (Some(reporting), Change::Serving { group, epoch, .. }) =
            (&mut self.reporting, transition.change)
        {
            reporting.announced[group.index()].insert(epoch);
        }
        let Some(process) = self.reporting.as_mut().and_then(|reporting| reporting.process(node)) else {
            return;
        };
        if let Change::Maintenance { on } = transition.change {
            process.in_maintenance = on;
        }
        if let Change::Peer { peer, to: PeerState::Dead, .. } | Change::Restarted { peer, .. } =
            transition.change
        {
            process.reports.set_report(peer, None);
        }
        let in_maintenance = process.in_maintenance;
        let environment = self.environment(node, in_maintenance);
        let Some(process) = self.reporting.as_mut().and_then(|reporting| reporting.process(node)) else {
            return;
        };
        let concerned =
            |(group, _): &(usize, _)| transition.change.group().is_none_or(|about| about.index() == *group);
        for (group, recorder) in process.recorders.iter_mut().enumerate().filter(concerned) {
            let name = group.to_string();
            let facts = recorder.observe(transition, process.reports.facts(&name), &environment);
            process.reports.observe(&name, facts);
        }
    }

    pub(super) fn receive_datagram(
        &mut self,
        node: u8,
        peer: NodeId,
        sent_ns: u64,
        datagram: Option<Datagram>,
    ) {
        let sender_now = self.machines[peer.index()].clock.at(self.now);
        let Some(reporting) = &mut self.reporting else { return };
        let Some(process) = reporting.process(node) else { return };
        if std::mem::replace(&mut process.received_ns[peer.index()], sent_ns) == sent_ns {
            return;
        }
        datagram.iter().for_each(|datagram| drop(process.reports.receive(peer, datagram)));
        reporting.longest_transit = reporting.longest_transit.max(sender_now.since(Instant(sent_ns)));
    }

    /// Does the control thread's work at the end of an iteration.
    pub(super) fn run_reports(&mut self, node: u8, local: Instant) {
        if self.reporting.is_none() {
            return;
        }
        let snapshot = self.core_state(node);
        let environment = self.environment(node, snapshot.maintenance);
        let Some(process) = self.reporting.as_mut().and_then(|reporting| reporting.process(node)) else {
            return;
        };
        for (group, (recorder, view)) in process.recorders.iter_mut().zip(&snapshot.groups).enumerate() {
            let Some(holder) = view.holder else { continue };
            let name = group.to_string();
            let facts = recorder.follow_epoch(
                (holder, view.epoch),
                local,
                process.reports.facts(&name),
                &environment,
            );
            process.reports.observe(&name, facts);
        }
        if !process.has_datagram
            && let Some(datagram) = process.reports.poll(connected_peers(&snapshot, environment.me))
            && let Some(agent) = &mut self.machines[usize::from(node)].agent
        {
            process.has_datagram = true;
            agent.node.handle(Event::Datagram(datagram), local);
        }
    }

    /// Records who truly serves. Call it after each event.
    pub(super) fn sample_services(&mut self) {
        let Some(reporting) = &mut self.reporting else { return };
        for (group, services) in reporting.services.iter_mut().enumerate().take(usize::from(self.plan.groups))
        {
            for machine in &self.machines {
                let gate = machine.kernel.gates[group];
                let serves = machine.has_vip[group] && machine.is_open(group, self.now);
                let last = services.iter_mut().rfind(|service| service.node == machine.id);
                match (last.filter(|service| service.closed_at.is_none()), serves) {
                    (Some(service), true) => service.period.end = machine.clock.when(gate.expiry),
                    (Some(service), false) => {
                        service.closed_at = Some(machine.wall_ms_at_zero * MS + machine.clock.at(self.now).0);
                        service.period.end = service.period.end.min(self.now);
                    }
                    (None, true) => {
                        let period = self.now..machine.clock.when(gate.expiry);
                        services.push(Service {
                            node: machine.id,
                            epoch: gate.epoch,
                            boots: machine.boots,
                            period,
                            closed_at: None,
                        });
                    }
                    (None, false) => {}
                }
            }
        }
    }

    /// Returns the history of a group on a running node.
    pub(super) fn reported_history(&self, node: u8, group: usize) -> Option<Vec<Entry>> {
        Some(self.reporting.as_ref()?.processes[usize::from(node)].as_ref()?.history(group))
    }

    /// Returns the true downtime between the two nodes of an entry. After the nodes have lost their state, epochs
    /// can recur or go backwards. So the entry's time also identifies a move, and the shortest that fits counts.
    ///
    /// Returns `None` for the leases up to one whose epoch a later lease does not exceed. That takes a clock that is
    /// behind, and the history then mixes the leases up (docs/internals/thresholds.md).
    pub(super) fn true_downtime(&self, group: usize, entry: &Entry) -> Option<Duration> {
        let services = &self.reporting.as_ref()?.services[group];
        let is_out_of_order = services.iter().enumerate().any(|(index, earlier)| {
            let goes_back = |later: &Service| {
                later.epoch <= earlier.epoch && (later.node, later.boots) != (earlier.node, earlier.boots)
            };
            *entry.epochs.start() <= earlier.epoch && services[index..].iter().any(goes_back)
        });
        if is_out_of_order {
            return None;
        }
        let announced = &self.reporting.as_ref()?.announced[group];
        let fitting = services.iter().zip(services.iter().skip(1)).filter(|(last, next)| {
            let is_same_time = last.closed_at.zip(entry.at).is_some_and(|(end, at)| end.abs_diff(at) < MS);
            let is_from =
                last.node.to_string() == entry.from && (is_same_time || entry.epochs.contains(&last.epoch));
            // The peers take a holder for serving once its gate is open, although it may never add its VIP.
            let is_skipped =
                |epoch: &u64| (last.epoch + 1..next.epoch).contains(epoch) && *epoch as u8 == next.node;
            is_from && !announced.iter().any(is_skipped) && Some(next.node.to_string()) == entry.to
        });
        fitting
            .map(|(last, next)| Duration::from_nanos(next.period.start.saturating_sub(last.period.end)))
            .min()
    }

    /// Runs until no datagram is sent any more, and checks that the nodes agree.
    pub(super) fn check_reports(&mut self) {
        let interval = nanos(self.plan.link_interval(self.plan.links - 1));
        let deadline = self.now + QUIET_HEARTBEATS * u64::from(self.plan.groups) * interval;
        while let Some(reporting) = self.reporting.as_ref().filter(|_| self.violation.is_none()) {
            if self.now > reporting.last_datagram_at + 20 * interval {
                let verdict = self.compare_reports().or_else(|| self.compare_downtimes());
                return verdict.into_iter().for_each(|text| self.violate(Invariant::Reports, text));
            }
            if self.now > deadline {
                return self.violate(Invariant::Reports, "the exchange does not end".to_owned());
            }
            self.run_for(10 * interval);
        }
    }

    /// Returns how two connected nodes differ.
    fn compare_reports(&self) -> Option<String> {
        let reporting = self.reporting.as_ref()?;
        let running =
            || (0..).zip(&reporting.processes).filter_map(|(node, process)| Some((node, process.as_ref()?)));
        for (node, process) in running() {
            let snapshot = self.core_state(node);
            let connected = connected_peers(&snapshot, NodeId::new(node)?);
            for (id, peer) in running().filter_map(|(id, peer)| Some((NodeId::new(id)?, peer))) {
                if !connected.contains(id) {
                    continue;
                }
                if process.reports.report(id) != Some(&peer.own) {
                    return Some(format!("node {node} lacks the report of node {}", id.raw()));
                }
                let peer_snapshot = self.core_state(id.raw());
                for group in 0..process.recorders.len() {
                    let has_same_holder = snapshot.groups[group].holder == peer_snapshot.groups[group].holder;
                    let (own, other) = (process.listed_history(group), peer.listed_history(group));
                    if has_same_holder && own != other {
                        let first = own.iter().zip(&other).find(|(own, other)| own != other);
                        let lengths = (own.len(), other.len());
                        let facts = [process.facts_beyond(peer, group), peer.facts_beyond(process, group)];
                        return Some(format!(
                            "group {group}: nodes {node} and {} list {lengths:?}: {first:?}; only one has {facts:?}",
                            id.raw()
                        ));
                    }
                }
            }
        }
        None
    }

    /// Returns a downtime that is shorter than the true one by more than a deadtime and the transit time of a
    /// heartbeat, which no node can know. There is no upper bound here, since a paused agent learns late that it
    /// serves. `report_tests` has the tight bounds.
    fn compare_downtimes(&mut self) -> Option<String> {
        if self.plan.policy != Policy::Majority {
            return None;
        }
        let deadtime = self.plan.timing.deadtime.max(self.plan.timing.max_deadtime);
        let tolerance = deadtime + self.reporting.as_ref()?.longest_transit;
        let node = (0..self.plan.total()).find(|node| self.reported_history(*node, 0).is_some())?;
        for group in 0..usize::from(self.plan.groups) {
            let history = self.reported_history(node, group)?;
            for entry in history.iter().filter(|entry| !entry.is_interruption()) {
                let Some((reported, truth)) = entry.downtime.zip(self.true_downtime(group, entry)) else {
                    continue;
                };
                self.oracle.coverage.downtimes += 1;
                let is_upper_bound = reported.accuracy >= Accuracy::AtMost;
                if is_upper_bound && reported.duration + tolerance < truth {
                    return Some(format!("group {group} was down for {truth:?}: {entry:?}"));
                }
            }
        }
        None
    }
}

fn connected_peers(snapshot: &Snapshot, me: NodeId) -> NodeSet {
    let connected = NodeId::all().zip(&snapshot.nodes).filter(|(node, view)| {
        *node != me && matches!(view.state, PeerState::Up | PeerState::Late) && !view.considers_us_dead
    });
    connected.map(|(node, _)| node).collect()
}
