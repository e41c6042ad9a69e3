//! Exchanges the history with peers of release 0.4.0, which send no facts. They send the cause of each group's
//! last transition (heartbeat extension 6), and their last few finished entries as JSON (extension 9).

use std::collections::BTreeMap;

use agent_api::event::wall_time;
use agent_api::transitions::{GroupTransition, one_line, to_wall_time, truncate};
use agent_common::beat::NAME_MAX;
use agent_common::{Cause, Explanation, GroupId, Name, NodeId};
use agent_config::settings::Settings;
use agent_core::Instant;
use agent_core::reports::{
    self, Accuracy, CauseDetails, Fact, FactKind, Facts, Fault, LeaseId, Loss, Released, Reports,
};

use crate::control::transitions::TransitionHistory;
use crate::control::transitions::evidence::lapse;

/// Number of recent transitions per group that are sent.
const REPORTED_MAX: usize = 3;
/// Maximum length in bytes of a cause in extension 9, so that the text fits its size limit.
const CAUSE_TEXT_MAX: usize = 600;

#[derive(Debug, Default)]
pub(in crate::control) struct Explanations {
    /// The latest explanation of each group, and whether it was sent.
    pub(in crate::control) own: BTreeMap<GroupId, (Explanation, bool)>,
    received: BTreeMap<(GroupId, NodeId), Explanation>,
}

impl Explanations {
    /// Derives the group's next explanation from a fact of this node, if it is one that the holders report.
    pub(super) fn explain(
        &mut self,
        group: GroupId,
        fact: &Fact,
        holder: Option<&LeaseId>,
        settings: &Settings,
    ) {
        let me = settings.node_name(settings.me);
        let unknown = CauseDetails::default();
        let (details, lease, until) = match &fact.kind {
            // An unknown cause retracts the previous one.
            FactKind::Released(Released { loss: None, .. }) => (&unknown, Some(&fact.lease), None),
            FactKind::Released(Released { loss: Some(Loss { cause, service, .. }), .. })
                if cause.cause != Cause::Unknown =>
            {
                // For the other causes, the receiver derives the onset from the end of the lease.
                (cause, Some(&fact.lease), service.filter(|_| cause.cause == Cause::Failed))
            }
            FactKind::Attributed(attributed) if attributed.cause.cause.is_reported_by_new_holder() => {
                (&attributed.cause, holder, None)
            }
            FactKind::Attributed(attributed) => (&attributed.cause, Some(&fact.lease), None),
            FactKind::Released(_)
            | FactKind::Held
            | FactKind::Acquired
            | FactKind::Resumed(_)
            | FactKind::Reached(_)
            | FactKind::Vanished(_)
            | FactKind::Interrupted(_)
            | FactKind::Recorded(_) => return,
        };
        let Some(lease) = lease.filter(|lease| lease.node == me) else { return };
        let explanation = Explanation {
            group,
            epoch: lease.epoch,
            cause: details.cause,
            number: details.number,
            detail: Name::truncated(&truncate(&details.detail, NAME_MAX)),
            until_ns: until.map_or(0, |until| until.at.0),
        };
        self.own.insert(group, (explanation, false));
    }
}

impl TransitionHistory {
    /// Records the cause that an old peer sent at `sent_at` on its own clock, and that arrived `at`.
    pub fn receive_explanation(
        &mut self,
        node: NodeId,
        explanation: &Explanation,
        [sent_at, at]: [Instant; 2],
        reports: &mut Reports,
        settings: &Settings,
    ) {
        let group = settings.group_name(explanation.group);
        if self.explanations.received.insert((explanation.group, node), *explanation) != Some(*explanation)
            && let Some(fact) = to_fact(node, explanation, [sent_at, at], reports.facts(group), settings)
        {
            reports.import(group, fact);
        }
    }

    /// Returns the transitions of which this node was the old or the new holder: one JSON line each, newest first.
    pub fn legacy_lines(&self, group: &str, me: &str) -> Vec<String> {
        let own = self.list(Some(group)).into_iter().filter(|transition| {
            let has_ended_here = transition.to.as_deref() == Some(me) && transition.outage.is_some();
            has_ended_here || transition.from == me && transition.is_explained()
        });
        let lines = own.take(REPORTED_MAX).map(|mut transition| {
            transition.why = truncate(&transition.why, CAUSE_TEXT_MAX);
            // The topic already identifies the group.
            serde_json::to_string(&GroupTransition { group: String::new(), accuracy: None, ..transition })
        });
        lines.flatten().collect()
    }

    /// Records the [`Self::legacy_lines`] of a peer. Skips those that cannot be parsed, or are not about it.
    pub fn receive_legacy_lines(node: &str, group: &str, text: &str, at: Instant, reports: &mut Reports) {
        let transitions = text.lines().filter_map(|line| serde_json::from_str::<GroupTransition>(line).ok());
        for transition in transitions.filter(|found| found.from == node || found.to.as_deref() == Some(node))
        {
            reports.import(group, transition.to_fact(wall_time(at)));
        }
    }
}

fn to_fact(
    node: NodeId,
    explanation: &Explanation,
    [sent_at, at]: [Instant; 2],
    known: &Facts,
    settings: &Settings,
) -> Option<Fact> {
    let Explanation { group, epoch, cause, number, detail, until_ns } = *explanation;
    let details = CauseDetails { cause, number, detail: one_line(detail.as_str().unwrap_or_default()) };
    let lease = LeaseId { epoch, node: settings.node_name(node).to_owned() };
    if cause.is_reported_by_new_holder() {
        let earlier =
            known.iter().map(|fact| &fact.lease).filter(|other| other.node != lease.node && **other < lease);
        return Some(reports::attribution(earlier.max()?, details));
    }
    if matches!(cause, Cause::Crashed | Cause::Reset | Cause::Rebooted) {
        return Some(reports::attribution(&lease, details));
    }
    let fault =
        Fault { lapse: lapse(&details, settings.group_name(group), settings), onset: None, cause: details };
    let until = (until_ns != 0).then_some(Instant(until_ns));
    let service = until.map(|until| fault.service_end(until, Accuracy::Estimated, settings.timing.deadtime));
    let loss = Loss { service, at: to_wall_time(wall_time(at)), cause: fault.cause };
    let released =
        Released { is_first_hand: false, at: sent_at, loss: (cause != Cause::Unknown).then_some(loss) };
    Some(Fact { lease, kind: FactKind::Released(released) })
}
