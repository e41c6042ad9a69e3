//! Formats state changes of the core as lines of the trace.

use agent_core::Change;

pub(super) fn format_change(change: &Change) -> String {
    match change {
        Change::Peer { peer, from, to, silent, deadtime } => format!(
            "peer {} is {to:?}, was {from:?} (no heartbeat for {} us, deadtime {} us)",
            peer.raw(),
            silent.as_micros(),
            deadtime.as_micros()
        ),
        Change::Link { peer, link, from, to } => {
            format!("link {} to {}: {from:?} -> {to:?}", link.raw(), peer.raw())
        }
        Change::Restarted { peer, incarnation } => {
            format!("peer {} has restarted, incarnation {incarnation}", peer.raw())
        }
        Change::Group { group, from, to, holder, epoch } => {
            let holder = holder.map(|holder| holder.raw());
            format!("group {}: {from:?} -> {to:?}, holder {holder:?}, epoch {epoch:#x}", group.raw())
        }
        Change::Lease { group, held, reason } => {
            let verb = if *held { "holds" } else { "lost" };
            format!("{verb} the lease of group {}: {}", group.raw(), reason.text())
        }
        Change::Vote { group, epoch, candidate } => {
            let candidate = candidate.map(|candidate| candidate.raw());
            format!("votes in group {}: epoch {epoch:#x}, candidate {candidate:?}", group.raw())
        }
        Change::Voters { membership } => format!("voters: {membership:?}"),
        Change::Maintenance { on } => format!("maintenance: {on}"),
        Change::Reserved { group, node } => {
            format!("has reserved group {} for {:?}", group.raw(), node.map(|node| node.raw()))
        }
        Change::RebootLock { node } => format!("lets {:?} reboot", node.map(|node| node.raw())),
        Change::Quorum { has_quorum: have } => format!("quorum: {have}"),
        Change::Late { by } => format!("was {} us late", by.as_micros()),
        other @ (Change::Configuration { .. }
        | Change::Duplicate { .. }
        | Change::SplitBrain { .. }
        | Change::Serving { .. }
        | Change::Unserved { .. }
        | Change::Gate { .. }
        | Change::Failed { .. }
        | Change::Vanished { .. }) => {
            format!("{other:?}")
        }
    }
}
