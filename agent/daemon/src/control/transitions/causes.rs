//! Determines the cause of each transition (failover or switchover), reports it to the peers, and corrects it
//! when a better source reports one.

use std::ops::Range;

use agent_api::event::wall_time;
use agent_api::states::Word::{self, Known, Other};
use agent_api::transitions::{CauseDetails, GroupTransition};
use agent_common::{Cause, Explanation, GroupId, NodeId};
use agent_config::settings::Settings;
use agent_core::Instant;

use crate::control::transitions::{
    CAUSE_TIMEOUT, CauseReport, Holder, NodeContext, Record, TransitionHistory,
};

/// Causes that this node determines.
impl TransitionHistory {
    /// Returns why `from`, which held the group during `held`, lost it: as reported by that node, or else as
    /// observed by this one.
    pub(super) fn determine_cause(
        &self,
        group: &str,
        from: &Holder,
        held: Range<Instant>,
        context: &NodeContext<'_>,
    ) -> CauseDetails {
        let report = self.cause_reports.get(&(group.to_owned(), from.node.clone()));
        let mut records = self.groups.get(group).into_iter().flat_map(|history| history.records.iter().rev());
        let previous =
            records.find(|record| !record.is_interruption).map_or(0, |record| record.transition.epoch);
        let applicable = report.filter(|report| {
            !report.details.cause.is_reported_by_new_holder()
                && is_epoch_of_lease(report.epoch, previous, from.epoch)
        });
        match applicable {
            Some(report) => report.details.clone(),
            None => self.evidence.infer_cause(&from.node, held, context),
        }
    }

    /// Reports to the peers why this node has lost the group.
    pub(super) fn report_loss_cause(
        &mut self,
        group: GroupId,
        details: Option<CauseDetails>,
        at: Instant,
        settings: &Settings,
    ) {
        let name = settings.group_name(group);
        let me = settings.node_name(settings.me);
        let holder = self.groups.get(name).and_then(|history| history.holder.as_ref());
        let epoch = holder.filter(|holder| holder.node == me).map(|holder| holder.epoch);
        if let (Some(details), Some(epoch)) = (details, epoch) {
            // After a stall or a partition, the gate may have closed before the sessions timed out.
            let is_switchover = matches!(details.cause, Cause::Failed | Cause::Standby | Cause::Stopped);
            let served_until = self.evidence.unannounced_since(name, at, settings).filter(|_| is_switchover);
            let until_ns = served_until.unwrap_or(Instant::ZERO).0;
            self.unsent.push_back(Explanation { until_ns, ..details.to_explanation(group, epoch) });
            self.loss_causes.insert(name.to_owned(), details.clone());
            let report = CauseReport { epoch, details, served_until };
            self.cause_reports.insert((name.to_owned(), me.to_owned()), report);
        }
    }

    /// Reports to the peers, as the new holder, why the previous holder has lost the group.
    pub(super) fn report_cause_as_new_holder(
        &mut self,
        group: &str,
        epoch: u64,
        at: Instant,
        settings: &Settings,
    ) {
        let Some(record) = self.newest(group) else { return };
        let Some(details) = record.details.clone() else { return };
        record.publish_at = Some(at);
        if let Some(id) = group_id(group, settings) {
            self.unsent.push_back(details.to_explanation(id, epoch));
        }
    }

    /// Discards the cause reported for the lease of `holder`, which has not ended after all. If this node
    /// reported it, sends a retraction.
    pub(super) fn retract_cause(&mut self, group: &str, holder: &Holder, settings: &Settings) {
        let report = self.cause_reports.remove(&(group.to_owned(), holder.node.clone()));
        if holder.node == settings.node_name(settings.me)
            && report.is_some()
            && let Some(id) = group_id(group, settings)
        {
            self.unsent.push_back(CauseDetails::default().to_explanation(id, holder.epoch));
        }
    }

    /// Records the length of the heartbeat gap of a node that is reachable again. Publication is delayed,
    /// since the node may report the cause.
    pub(super) fn handle_peer_recovery(&mut self, node: NodeId, at: Instant, settings: &Settings) {
        let gap_ms = self.evidence.gap_ms(node, at);
        for record in self.groups.values_mut().filter_map(|history| history.records.back_mut()) {
            let was_holder = record.transition.from == settings.node_name(node);
            let lacks_duration =
                |details: &&CauseDetails| details.cause == Cause::Silent && details.number == 0;
            if let Some(details) =
                record.details.as_ref().filter(lacks_duration).filter(|_| was_holder).cloned()
            {
                record.correct(CauseDetails { number: gap_ms, ..details }, at.after(CAUSE_TIMEOUT), settings);
            }
        }
    }

    /// Attributes recent unexplained transitions to the shutdown of a peer's agent, which may exit before it
    /// reports the cause.
    pub(super) fn handle_peer_leaving(&mut self, node: NodeId, at: Instant, settings: &Settings) {
        let now = wall_time(at);
        for record in self.groups.values_mut().filter_map(|history| history.records.back_mut()) {
            let is_recent = now.duration_since(record.transition.at).unsigned_abs() <= CAUSE_TIMEOUT;
            let was_holder = record.transition.from == settings.node_name(node);
            if was_holder && is_recent && !record.transition.is_explained() {
                record.correct(CauseDetails::new(Cause::Stopped), at, settings);
            }
        }
    }

    /// Corrects the cause of transitions whose unreachable previous holder has since been fenced.
    pub fn update_fenced(&mut self, context: &NodeContext<'_>, at: Instant) {
        let settings = context.settings;
        let mut fenced = Vec::new();
        for (group, history) in &self.groups {
            let Some(Record { transition, .. }) = history.records.back() else { continue };
            let node = settings.known_nodes().find(|(_, node)| node.name == transition.from);
            let view = node.and_then(|(id, _)| context.snapshot.nodes.get(id.index()));
            if transition.cause == Known(Cause::Silent) && view.is_some_and(|view| view.is_fenced) {
                fenced.push((group.clone(), transition.from.clone()));
            }
        }
        for (group, node) in fenced {
            let what = self.evidence.confirming_user(&node).unwrap_or_default();
            self.correct_newest(
                &group,
                CauseDetails { detail: what, ..CauseDetails::new(Cause::Fenced) },
                at,
                settings,
            );
            let me = settings.node_name(settings.me);
            let holder = self.groups.get(&group).and_then(|history| history.holder.clone());
            if let Some(holder) = holder.filter(|holder| holder.node == me) {
                self.report_cause_as_new_holder(&group, holder.epoch, at, settings);
            }
        }
    }
}

/// Corrections from the peers.
impl TransitionHistory {
    pub(super) fn newest(&mut self, group: &str) -> Option<&mut Record> {
        self.groups.get_mut(group)?.records.back_mut()
    }

    /// Handles a cause that a peer has reported.
    pub(super) fn receive_cause(
        &mut self,
        node: NodeId,
        explanation: &Explanation,
        at: Instant,
        settings: &Settings,
    ) {
        let group = settings.group_name(explanation.group).to_owned();
        let node = settings.node_name(node).to_owned();
        if explanation.cause == Cause::Unknown {
            // A retraction: the node's lease continues.
            self.cause_reports.remove(&(group, node));
            return;
        }
        let served_until = (explanation.until_ns != 0).then_some(Instant(explanation.until_ns));
        let report = CauseReport { epoch: explanation.epoch, details: explanation.into(), served_until };
        self.correct(&group, &node, &report, at, settings);
        self.cause_reports.insert((group.clone(), node.clone()), report);
        self.correct_outage_start(&group, &node, at, settings);
    }

    /// Finds the transition that the report of `node` refers to, and corrects its cause.
    pub(super) fn correct(
        &mut self,
        group: &str,
        node: &str,
        report: &CauseReport,
        at: Instant,
        settings: &Settings,
    ) {
        let Some(history) = self.groups.get_mut(group) else { return };
        let mut previous = 0;
        let mut found = None;
        for record in history.records.iter_mut().filter(|record| !record.is_interruption) {
            let GroupTransition { from, to, epoch, .. } = &record.transition;
            let is_match = if report.details.cause.is_reported_by_new_holder() {
                to.as_deref() == Some(node) && *epoch < report.epoch
            } else {
                from == node && is_epoch_of_lease(report.epoch, previous, *epoch)
            };
            previous = *epoch;
            if is_match {
                found = Some(record);
            }
        }
        if let Some(record) = found {
            record.correct(report.details.clone(), at, settings);
        }
    }

    pub(super) fn correct_newest(
        &mut self,
        group: &str,
        details: CauseDetails,
        at: Instant,
        settings: &Settings,
    ) {
        if let Some(record) = self.newest(group) {
            record.correct(details, at, settings);
        }
    }
}

impl Record {
    /// Adopts `details` if they take precedence over the known cause. If the text changes, the transition is
    /// published again at `at`.
    pub(super) fn correct(&mut self, details: CauseDetails, at: Instant, settings: &Settings) {
        // Fencing restarts a node, so the restart is an effect and not a cause. Otherwise a node's report
        // about itself takes precedence.
        let is_effect = matches!(details.cause, Cause::Rebooted | Cause::Reset);
        let keeps_known_cause = match self.transition.cause {
            Known(Cause::Fenced) => is_effect,
            Known(Cause::Unknown | Cause::Silent | Cause::Takeover) => false,
            Known(_) | Other(_) => details.cause.is_reported_by_new_holder(),
        };
        if keeps_known_cause || disproves(&self.transition.cause, &Known(details.cause)) {
            return;
        }
        let previous = self.transition.why.clone();
        self.transition.explain(&details, is_pair(settings));
        self.details = Some(details);
        let is_published = self.publish_at.is_none();
        if previous != self.transition.why && (is_published || self.transition.to.is_some()) {
            self.publish_at = Some(at);
        }
    }
}

/// Returns whether `known` shows that a lease had ended before the crash that is `claimed` as its end. A node
/// infers a crash from its event log, which is outdated if its disk was restored.
pub(super) const fn disproves(known: &Word<Cause>, claimed: &Word<Cause>) -> bool {
    let may_be_crash = matches!(
        known,
        Known(Cause::Unknown | Cause::Silent | Cause::Fenced | Cause::Crashed | Cause::Reset)
    );
    matches!(claimed, Known(Cause::Crashed | Cause::Reset)) && !may_be_crash
}

/// Returns whether `epoch` belongs to the lease that ended at epoch `ended`, given that its predecessor ended
/// at `previous`. A lease's epoch may rise while it is held.
const fn is_epoch_of_lease(epoch: u64, previous: u64, ended: u64) -> bool {
    previous < epoch && epoch <= ended
}

/// Returns whether the cluster has exactly two nodes, in which case some messages can name the other one.
pub(super) fn is_pair(settings: &Settings) -> bool {
    settings.listed() == 2
}

fn group_id(group: &str, settings: &Settings) -> Option<GroupId> {
    settings.listed_groups().find(|(_, listed)| listed.name == group).map(|(id, _)| id)
}
