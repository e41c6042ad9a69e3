//! Merges a cascade of failovers into one entry of `xbeat why`.
//!
//! A group that fails to start everywhere is tried by one node after another, and is served by none. The
//! merged entry lists the cause for each node.

use std::collections::VecDeque;

use agent_api::states::Word::Known;
use agent_api::transitions::GroupTransition;
use agent_common::Cause;

use crate::control::transitions::Record;

/// Minimum number of consecutive transitions that form a cascade. With fewer, the outage may simply not have
/// been measured, as at cluster startup.
const CASCADE_MIN: usize = 3;

/// Returns the transitions with each cascade merged into one. Input and output are in chronological order.
pub(super) fn merge_cascades(records: &VecDeque<Record>) -> Vec<GroupTransition> {
    let mut cascades: Vec<Vec<&GroupTransition>> = Vec::new();
    for Record { transition, .. } in records {
        let cascade = cascades
            .last_mut()
            .filter(|cascade| cascade.last().is_some_and(|last| continues_cascade(last, transition)));
        match cascade {
            Some(cascade) => cascade.push(transition),
            None => cascades.push(vec![transition]),
        }
    }
    cascades.iter().flat_map(|cascade| merge(cascade)).collect()
}

/// Returns whether `next` only records that a node failed to serve the group that it acquired in `last`.
fn continues_cascade(last: &GroupTransition, next: &GroupTransition) -> bool {
    continues_outage(last, next) && next.cause == Known(Cause::Failed)
}

/// Returns whether the node that acquired the group in `last` lost it in `next` without having served it.
fn continues_outage(last: &GroupTransition, next: &GroupTransition) -> bool {
    // An interruption proves that the node had been serving the group.
    let was_served = last.outage.is_some()
        || [last, next].iter().any(|transition| transition.to.as_ref() == Some(&transition.from));
    last.to.as_ref() == Some(&next.from) && !was_served
}

fn merge(cascade: &[&GroupTransition]) -> Vec<GroupTransition> {
    let (Some(first), Some(last)) = (cascade.first(), cascade.last()) else { return Vec::new() };
    if cascade.len() < CASCADE_MIN {
        return cascade.iter().map(|transition| (*transition).clone()).collect();
    }
    let mut reasons: Vec<(&str, &str)> = Vec::new();
    for transition in cascade {
        match reasons.iter_mut().find(|(node, _)| *node == transition.from) {
            Some((_, why)) => *why = &transition.why,
            None => reasons.push((&transition.from, &transition.why)),
        }
    }
    let why = reasons.into_iter().map(|(_, why)| why).collect::<Vec<_>>().join("; ");
    // The node that is trying now may fail as well.
    let to = last.to.clone().filter(|_| last.outage.is_some());
    vec![GroupTransition { to, why, outage: last.outage, ..(*first).clone() }]
}

/// Returns the index at which the last cascade starts.
fn last_cascade_start(records: &VecDeque<Record>) -> usize {
    let mut index = records.len().saturating_sub(1);
    while let Some(before) = index.checked_sub(1)
        && let (Some(last), Some(next)) = (records.get(before), records.get(index))
        && continues_cascade(&last.transition, &next.transition)
    {
        index = before;
    }
    index
}

/// Returns whether the newest transitions lead from `from` to `to` through nodes that never served the group.
pub(super) fn leads_through_others(records: &VecDeque<Record>, from: &str, to: &str) -> bool {
    let newest_first = records.iter().rev().map(|record| &record.transition);
    let pairs = newest_first.clone().skip(1).zip(newest_first);
    let mut unserved = pairs.take_while(|(last, next)| continues_outage(last, next));
    let ends_there = records.back().is_some_and(|newest| newest.transition.to.as_deref() == Some(to));
    ends_there && unserved.any(|(last, _)| last.from == from)
}

/// Drops the latest pass of a cascade when `from` fails again, so that the start of the cascade is not
/// evicted from the history.
pub(super) fn drop_repeated_attempts(records: &mut VecDeque<Record>, from: &str) {
    let is_failed_attempt = records
        .back()
        .is_some_and(|last| last.transition.to.as_deref() == Some(from) && last.transition.outage.is_none());
    let first = last_cascade_start(records);
    // Keep enough records to still form a cascade.
    let kept = first + CASCADE_MIN - 1;
    let repeated = records.iter().skip(kept).position(|record| record.transition.from == from);
    let Some(index) = repeated.map(|index| kept + index).filter(|_| is_failed_attempt) else { return };
    if records.iter().skip(index).all(|record| record.publish_at.is_none()) {
        records.truncate(index);
    }
}
