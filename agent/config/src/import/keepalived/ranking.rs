//! Finds the states in which keepalived and xbeat choose different nodes. keepalived subtracts the failing
//! weights from the priorities. xbeat compares the failing weights first, and only then the order in `prefer`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Conf, Instance, PRIORITY_OF_OWNER};
use crate::import::resources::Group;
use crate::import::{Diagnostics, Location};

/// An instance on one node.
pub(super) struct Candidate<'c> {
    pub(super) node: &'c str,
    pub(super) conf: &'c Conf,
    pub(super) instance: &'c Instance,
}

/// A combination of failing checks on one node.
struct Failure<'c> {
    weight: i32,
    priority: i32,
    /// The line that tracks one of them.
    location: &'c Location,
}

impl Candidate<'_> {
    /// Returns the priority while all checks pass.
    pub(super) fn priority(&self) -> i32 {
        self.conf.effective_priority(self.instance, 0)
    }

    /// Returns how long the node waits after its start until it preempts. A sync group waits for all members.
    pub(super) fn failback_delay(&self) -> Duration {
        let delays = self.conf.siblings(self.instance).filter_map(|member| member.preempt_delay.as_ref());
        let longest = delays.map(|(_, delay)| *delay).max().unwrap_or_default();
        // A backup preempts by ignoring the master until its timer expires.
        let timer = if self.instance.is_owner() { Duration::ZERO } else { self.instance.deadtime() };
        longest.saturating_add(timer).saturating_add(self.conf.startup_delay.unwrap_or_default())
    }

    /// Returns a combination for each total weight, the lightest first.
    fn failures(&self) -> Vec<Failure<'_>> {
        let mut totals = BTreeMap::from([(0, &self.instance.location)]);
        for tracker in self.conf.trackers(self.instance) {
            // Greater totals all have the lowest priority.
            let known = Vec::from_iter(totals.range(..i32::from(PRIORITY_OF_OWNER)).map(|(total, _)| *total));
            for total in known {
                totals.entry(total + tracker.weight.value.abs()).or_insert(&tracker.location);
            }
        }
        let failures = totals.into_iter().map(|(weight, location)| Failure {
            weight,
            priority: self.conf.effective_priority(self.instance, weight),
            location,
        });
        failures.collect()
    }
}

/// Reports the first state in which only one of the products moves the group.
pub(super) fn report(group: &Group, candidates: &[Candidate<'_>], diagnostics: &mut Diagnostics) {
    let ordered =
        group.prefer.iter().filter_map(|node| candidates.iter().find(|candidate| candidate.node == node));
    let ordered = Vec::from_iter(ordered.enumerate());
    let pairs = ordered.iter().flat_map(|holder| ordered.iter().map(move |standby| (holder, standby)));
    let mut first = None;
    for ((holder_rank, holder), (standby_rank, standby)) in
        pairs.filter(|(holder, standby)| holder.0 != standby.0)
    {
        let weighted =
            holder.conf.trackers(holder.instance).into_iter().find(|tracker| tracker.is_weighted());
        if let Some((location, _)) = standby.instance.preempt_delay.as_ref().filter(|_| weighted.is_some()) {
            let text =
                "xbeat delays only a failback; keepalived also delayed the failover after a weighted check";
            diagnostics.note_at(location, text);
        }
        let fails_back = group.auto_failback && standby_rank < holder_rank;
        if let Some(tracker) = weighted.filter(|_| fails_back) {
            let text = "if this check fails on both nodes, the virtual IP may stay where it is; keepalived moved it back";
            diagnostics.note_at(&tracker.location, text);
            let text = "xbeat fails over as soon as a weighted check fails; keepalived ignored a failure of less than three \
                        advertisements. Raise `fall` for that";
            diagnostics.note_at(&tracker.location, text);
        }
        if fails_back && standby.failback_delay() != group.failback_delay {
            let text = format!(
                "{} gets another delay before a failback: the group has one `failback_delay`",
                standby.node
            );
            diagnostics.warning_at(&standby.instance.location, text);
        }
        first = first.or_else(|| difference(holder, standby, fails_back));
    }
    if let Some((location, text)) = first {
        diagnostics.warning_at(&location, text);
    }
}

fn difference(
    holder: &Candidate<'_>,
    standby: &Candidate<'_>,
    fails_back: bool,
) -> Option<(Location, String)> {
    let preempts = standby.instance.nopreempt.is_none();
    let [holders, standbys] = [holder, standby].map(Candidate::failures);
    let states = standbys.iter().flat_map(|other| holders.iter().map(move |own| (own, other)));
    // It does not matter which of two equally faulty nodes serves.
    let mut states = states.filter(|(own, other)| own.weight == 0 || own.weight != other.weight);
    let (own, other, keepalived_moves) = states.find_map(|(own, other)| {
        let keepalived_moves = preempts && other.priority > own.priority;
        let xbeat_moves = other.weight < own.weight || other.weight == own.weight && fails_back;
        (keepalived_moves != xbeat_moves).then_some((own, other, keepalived_moves))
    })?;
    let name = &holder.instance.name;
    let [from, to] = [holder.node, standby.node];
    let state = match (own.weight, other.weight) {
        (0, 0) => "while all checks pass".to_owned(),
        (own, 0) => format!("if checks of weight {own} fail on {from}"),
        (own, other) => format!("if checks of weight {own} fail on {from}, and of weight {other} on {to}"),
    };
    let reason = if preempts {
        format!("priority {} against {}", own.priority, other.priority)
    } else {
        "`nopreempt`".to_owned()
    };
    let text = if keepalived_moves {
        format!("{state}, keepalived moves {name} to {to} ({reason}), but xbeat leaves it on {from}")
    } else {
        format!("{state}, keepalived leaves {name} on {from} ({reason}), but xbeat moves it to {to}")
    };
    Some((if own.weight > 0 { own } else { other }.location.clone(), text))
}
