//! Merges a cascade of failovers into one entry of `xbeat why`.
//!
//! A group that fails to start everywhere is tried by one node after another, and is served by none. The
//! merged entry lists the cause for each node.

use agent_common::Cause;
use agent_core::reports::EntryKind;

use crate::states::Word::Known;
use crate::transitions::GroupTransition;

/// Minimum number of consecutive transitions that form a cascade. With fewer, the outage may simply not have
/// been measured, as at cluster startup.
const CASCADE_MIN: usize = 3;

/// Returns the transitions with each cascade merged into one. They are in the order of their leases.
pub(super) fn merge<'t>(
    entries: impl Iterator<Item = (&'t GroupTransition, EntryKind)>,
) -> Vec<GroupTransition> {
    let entries: Vec<_> = entries.collect();
    let cascades = entries.chunk_by(|(_, last_kind), (next, next_kind)| {
        *last_kind == EntryKind::Unserved
            && !next_kind.is_interruption()
            && next.cause == Known(Cause::Failed)
    });
    cascades.flat_map(merge_cascade).collect()
}

fn merge_cascade(cascade: &[(&GroupTransition, EntryKind)]) -> Vec<GroupTransition> {
    let transitions = cascade.iter().map(|(transition, _)| *transition);
    let [(first, _), .., (last, last_kind)] = cascade else { return transitions.cloned().collect() };
    if cascade.len() < CASCADE_MIN {
        return transitions.cloned().collect();
    }
    let mut reasons: Vec<(&str, &str)> = Vec::new();
    for transition in transitions {
        match reasons.iter_mut().find(|(node, _)| *node == transition.from) {
            Some((_, why)) => *why = &transition.why,
            None => reasons.push((&transition.from, &transition.why)),
        }
    }
    let why = reasons.into_iter().map(|(_, why)| why).collect::<Vec<_>>().join("; ");
    // The node that is trying now may fail as well.
    let to = last.to.clone().filter(|_| *last_kind == EntryKind::Served);
    vec![GroupTransition {
        to,
        why,
        outage: last.outage,
        accuracy: last.accuracy.clone(),
        ..(*first).clone()
    }]
}
