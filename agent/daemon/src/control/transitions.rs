//! Keeps each group's history of failovers, switchovers and interruptions, for `xbeat why`.
//!
//! `agent_core::reports` derives the history from facts, and `agent_api::history` turns it into events. This
//! module supplies the facts that the core cannot know:
//!
//! ```text
//! evidence, bgp   why this node lost a lease or did not serve, and since when
//! commits         pauses of synchronous commits
//! stalls          since when a primary has been unwritable
//! restore         facts from the event log
//! ```

mod bgp;
mod commits;
mod evidence;
mod restore;
mod stalls;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use agent_api::event::EventKind;
use agent_api::history::{Publisher, Totals};
use agent_api::transitions::{FENCED_BY_DRILL, GroupTransition};
use agent_common::{Cause, GroupId, NodeId};
use agent_config::settings::Settings;
use agent_core::reports::{self, Accuracy, CauseDetails, FactKind, LeaseId, Recorder, Reports};
use agent_core::{Change, Instant, Snapshot, Transition};

use crate::channels::executor::ExecutorView;
use crate::channels::thread_events::{InterfaceView, Occurrence, ThreadEvent};
use crate::control::transitions::commits::CommitWatch;
use crate::control::transitions::evidence::{Evidence, GroupEvidence};

pub(super) use restore::Boot;

/// Number of deadtimes after a lease's end in which a duplicate of its holder explains it.
const DUPLICATE_DEADTIMES: u32 = 20;

#[derive(Debug, Default)]
pub struct TransitionHistory {
    groups: BTreeMap<String, GroupHistory>,
    pub(super) evidence: Evidence,
}

/// The node state that is needed to interpret a message from another thread.
#[derive(Clone, Copy)]
pub struct NodeContext<'a> {
    pub settings: &'a Settings,
    pub interfaces: &'a [InterfaceView],
    pub snapshot: &'a Snapshot,
    pub services: &'a ExecutorView,
}

#[derive(Debug, Default)]
struct GroupHistory {
    recorder: Recorder,
    commits: CommitWatch,
    publisher: Publisher,
    /// The revision of the facts, and the holder, from which the entries were derived.
    derived_from: (u64, Option<LeaseId>),
    /// The peer's lease that has begun to serve with the last change.
    successor: Option<LeaseId>,
}

impl TransitionHistory {
    /// Records the facts that follow from a message of another thread.
    pub fn observe(&mut self, event: &ThreadEvent, reports: &mut Reports, context: NodeContext<'_>) {
        self.evidence.observe(event, context.settings);
        let Occurrence::Core(change) = event.what else { return };
        let is_about = |group: &GroupId| change.group().is_none_or(|about| about == *group);
        for group in context.settings.listed_groups().map(|(group, _)| group).filter(is_about) {
            self.observe_change(group, &Transition { at: event.at, change }, reports, context);
        }
    }

    fn observe_change(
        &mut self,
        group: GroupId,
        transition: &Transition,
        reports: &mut Reports,
        context: NodeContext<'_>,
    ) {
        let name = context.settings.group_name(group);
        let history = self.groups.entry(name.to_owned()).or_default();
        let evidence = GroupEvidence { evidence: &self.evidence, group, context };
        let holder_before = history.recorder.holder().cloned();
        let facts = history.recorder.observe(transition, reports.facts(name), &evidence);
        let resumed = facts
            .iter()
            .find(|fact| matches!(&fact.kind, FactKind::Resumed(resumed) if !resumed.is_first_hand));
        history.successor = resumed.map(|fact| fact.lease.clone());
        let has_moved = history.recorder.holder() != holder_before.as_ref();
        if let Some(lease) = holder_before.filter(|_| has_moved) {
            history.publisher.record_loss(lease, transition.at);
        }
        reports.observe(name, facts);
        let Change::Group { holder: Some(holder), .. } = transition.change else { return };
        let command = if !has_moved {
            None
        } else if holder == context.settings.me {
            self.evidence.record_acquisition(name, transition.at)
        } else {
            self.evidence.take_switchover(name, context.settings.node_name(holder))
        };
        if let Some(takeover) = command {
            self.attribute(group, takeover, &[Cause::Unknown], reports, context.settings);
        }
    }

    /// Names the cause of the last lease's end, if it has been one of `so_far`.
    fn attribute(
        &self,
        group: GroupId,
        cause: CauseDetails,
        so_far: &[Cause],
        reports: &mut Reports,
        settings: &Settings,
    ) {
        let name = settings.group_name(group);
        let Some((_, lease, _)) = self.groups.get(name).and_then(|history| history.recorder.ended()) else {
            return;
        };
        if so_far.contains(&reports::cause_of(reports.facts(name), lease)) {
            reports.observe(name, [reports::attribution(lease, cause)]);
        }
    }

    /// Records that the host of a dead peer is up, which means that it served clients until its lease expired.
    pub fn record_host_up(&self, node: NodeId, reports: &mut Reports, context: NodeContext<'_>) {
        let NodeContext { settings, snapshot, .. } = context;
        // If acknowledgements were lost, the lease ended earlier than its last heartbeat suggests.
        let mut links = snapshot.nodes.get(node.index()).into_iter().flat_map(|view| &view.links);
        if links.any(|link| link.loss_ppm > 0) {
            return;
        }
        for (_, group) in settings.listed_groups() {
            let Some(history) = self.groups.get(&group.name) else { continue };
            let facts = history.recorder.find_host_up(node, reports.facts(&group.name));
            reports.observe(&group.name, facts);
        }
    }

    /// Records the facts that follow from the current state rather than from an event.
    fn observe_state(
        &mut self,
        group: GroupId,
        reports: &mut Reports,
        context: NodeContext<'_>,
        now: Instant,
    ) {
        let NodeContext { settings, snapshot, .. } = context;
        let name = settings.group_name(group);
        self.evidence.stalls.update(name, context.services.groups.get(name), now);
        let history = self.groups.entry(name.to_owned()).or_default();
        let evidence = GroupEvidence { evidence: &self.evidence, group, context };
        let view = snapshot.groups.get(group.index()).copied().unwrap_or_default();
        let mut facts = Vec::new();
        if let Some(holder) = view.holder {
            facts = history.recorder.follow_epoch((holder, view.epoch), now, reports.facts(name), &evidence);
        }
        if let Some((replica, since)) = history.commits.update(group, context, now)
            && let Some(lease) = history.recorder.holder().cloned()
        {
            let cause = CauseDetails::with_detail(Cause::Replica, settings.node_name(replica));
            facts.push(reports::interruption(lease, since..now, Accuracy::AtMost, cause, &evidence));
        }
        let ended = history.recorder.ended().map(|(node, _, at)| (node, at));
        reports.observe(name, facts);

        let Some((node, ended_at)) = ended else { return };
        let peer = snapshot.nodes.get(node.index()).copied().unwrap_or_default();
        let node_name = settings.node_name(node);
        if let Some(user) = self.evidence.drill_user(node_name, ended_at).filter(|_| node != settings.me) {
            let cause = CauseDetails { cause: Cause::Fenced, number: FENCED_BY_DRILL, detail: user.clone() };
            self.attribute(group, cause, &[Cause::Silent, Cause::Fenced], reports, settings);
        } else if peer.is_fenced {
            let user = self.evidence.confirming_user(node_name).unwrap_or_default();
            let cause = CauseDetails::with_detail(Cause::Fenced, user);
            self.attribute(group, cause, &[Cause::Silent, Cause::Fenced], reports, settings);
        } else if peer.is_duplicated && now.since(ended_at) < DUPLICATE_DEADTIMES * settings.timing.deadtime {
            let symptoms = [
                Cause::Unknown,
                Cause::Silent,
                Cause::Crashed,
                Cause::Reset,
                Cause::Link,
                Cause::OneWayLink,
                Cause::Stalled,
            ];
            self.attribute(group, CauseDetails::new(Cause::Duplicate), &symptoms, reports, settings);
        }
    }

    /// Brings the history up to date. Returns the events that are due by `until`, each with its time.
    pub fn update(
        &mut self,
        reports: &mut Reports,
        context: NodeContext<'_>,
        [now, until]: [Instant; 2],
    ) -> Vec<(Instant, EventKind)> {
        let settings = context.settings;
        for (group, _) in settings.listed_groups() {
            self.observe_state(group, reports, context, now);
        }
        let mut events = Vec::new();
        for (name, history) in &mut self.groups {
            let inputs = (reports.revision(name), history.recorder.holder().cloned());
            if history.derived_from != inputs {
                history.derived_from = inputs;
                let entries = reports::entries(reports.facts(name), history.recorder.holder());
                history.publisher.set_entries(name, &entries, now, settings);
            }
            // A node without quorum cannot know that a group has no holder.
            let knows_holders = context.snapshot.quorum || until == Instant::NEVER;
            events.extend(history.publisher.take_due([now, until], knows_holders));
        }
        events
    }

    /// Returns the peer's lease that has just begun to serve a group, if this node can tell when clients reach
    /// it. It cannot if its own failure caused the move.
    pub fn take_successor(&mut self, group: &str, reports: &Reports, me: NodeId) -> Option<LeaseId> {
        let history = self.groups.get_mut(group)?;
        let own = history.recorder.ended().filter(|(node, ..)| *node == me);
        let has_failed =
            own.is_some_and(|(_, lease, _)| reports::cause_of(reports.facts(group), lease).is_failure());
        history.successor.take().filter(|_| !has_failed)
    }

    /// Returns when the next event is due.
    pub fn next_due(&self) -> Option<Instant> {
        self.groups.values().filter_map(|history| history.publisher.next_due()).min()
    }

    /// Returns the transitions of one group or of all groups, newest first.
    pub fn list(&self, group: Option<&str>) -> Vec<GroupTransition> {
        let wanted = self.groups.iter().filter(|(name, _)| group.is_none_or(|group| group == *name));
        let mut transitions: Vec<GroupTransition> =
            wanted.flat_map(|(_, history)| history.publisher.list()).collect();
        transitions.sort_by_key(|transition| std::cmp::Reverse(transition.at));
        transitions
    }

    /// Returns a group's counters since this process started.
    pub fn totals(&self, group: &str) -> Totals {
        self.groups.get(group).map_or_default(|history| history.publisher.totals.clone())
    }
}
