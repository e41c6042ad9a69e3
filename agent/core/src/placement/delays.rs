//! Has the times for which a difference must last before it moves a group. docs/internals/thresholds.md shows the same table.
//!
//! | difference | who acts | delay | with a database or exclusive services |
//! |---|---|---|---|
//! | down: services or a required check | holder | none | none |
//! | down: no access to the clients | holder | 3 ms after a successor's answer, or else a deadtime | a deadtime |
//! | checks, a missing VIP | holder | none | [`stateful`], unless a successor has no fault |
//! | unreachable, also partly | holder | half a deadtime | [`stateful`] |
//! | lossy | holder | half a deadtime | never |
//! | ping groups | successor | `reachtime`, and as much again for each node that is better still | the same |
//! | `prefer`, a holder on standby | successor, with `auto_failback` | [`failback`], and the holder's [`tenure_min`] | the same |

use core::time::Duration;

use crate::base::{Access, GroupPhase, Instant, LeaseReason};
use crate::claims::GroupContext;

use super::rank::Difference;

/// The time in which a node that has lost its carrier at the same moment notices that, and advertises it.
const NOTICE_TIME: Duration = Duration::from_millis(3);
const STATEFUL_DEADTIMES: u32 = 6;
const STATEFUL_MIN: Duration = Duration::from_secs(5);
/// The limit of a holder's [`tenure_min`], in multiples of `reachtime`.
const REACHTIMES_MAX: u32 = 16;
/// The time between two requests, if another node has won the group after the first.
pub(super) const REQUEST_INTERVAL: Duration = Duration::from_secs(1);

/// Returns why and when a holder releases its group, if it has been behind by `difference` from `since` on. `None` if
/// that is no reason for it to act.
pub(super) fn release(
    difference: Difference,
    since: Instant,
    context: &GroupContext<'_>,
) -> Option<(LeaseReason, Instant)> {
    let local = context.local;
    let is_stateful = context.group.awaits_stop();
    let for_local_fault = if is_stateful && context.claims.ready().is_empty() {
        stateful(context)
    } else {
        Duration::ZERO
    };
    let for_network = match local.access {
        _ if is_stateful => stateful(context),
        Access::Lost => Duration::ZERO,
        // A successor that has the same fault reports it within this time.
        Access::Open | Access::Missing { .. } => context.cluster.settings.timing.deadtime / 2,
    };
    let (reason, delay) = match difference {
        Difference::Down if local.has_major_failure() => (LeaseReason::Unhealthy, Duration::ZERO),
        Difference::Down => return without_access(context),
        Difference::Checks | Difference::MinorChecks => (LeaseReason::Unhealthy, for_local_fault),
        Difference::MissingVip => (LeaseReason::Failed, for_local_fault),
        Difference::Unreachable | Difference::PartlyUnreachable => (LeaseReason::Unreachable, for_network),
        // Restarting a database may cost more than the loss does.
        Difference::Lossy if !is_stateful => (LeaseReason::Lossy, for_network),
        Difference::Lossy | Difference::Standby | Difference::PingGroups | Difference::Prefer => return None,
    };
    Some((reason, since.after(delay)))
}

/// *Carrier*: the holder advertises its loss at once, and each eligible node answers with a new version of its claim
/// table. An answer shows that another link works, and whether that node still has a carrier, a BGP session and
/// its probe port.
fn without_access(context: &GroupContext<'_>) -> Option<(LeaseReason, Instant)> {
    let cluster = context.cluster;
    let due_at = match context.local.access {
        Access::Open => return None,
        Access::Lost => Instant::ZERO,
        Access::Missing { until } => {
            let since = until.before(cluster.settings.timing.deadtime);
            // A service that is starting may reset the link itself, and would do so again on the next node.
            let may_hurry = !context.group.awaits_stop() && context.local.phase == GroupPhase::Serving;
            let mut successors = context.successors().filter_map(|(node, _)| cluster.peer(node));
            let is_answered = may_hurry && successors.any(|peer| peer.table_received_at > since);
            if is_answered {
                since.after(NOTICE_TIME)
            } else {
                until
            }
        }
    };
    Some((context.local.lack?.into(), due_at))
}

/// Returns the time that it must be worth to restart a database or exclusive services.
fn stateful(context: &GroupContext<'_>) -> Duration {
    let deadtime = context.cluster.settings.timing.deadtime;
    STATEFUL_MIN.max(deadtime.saturating_mul(STATEFUL_DEADTIMES))
}

/// Returns for how long a node must have reached more ping groups than the holder, as with `ipfail` in Linux-HA.
pub(super) fn ping_groups(better_nodes: u32, context: &GroupContext<'_>) -> Duration {
    let periods = better_nodes.saturating_add(1);
    context.cluster.settings.reachtime.saturating_mul(periods)
}

/// Returns for how long a node must have been ready before a failback. Like keepalived's `preempt_delay`,
/// `failback_delay` does not protect a holder that has a fault.
pub(super) fn failback(was_cut_off: bool, is_holder_faulty: bool, context: &GroupContext<'_>) -> Duration {
    let for_network = context.cluster.settings.reachtime * u32::from(was_cut_off);
    for_network.max(context.group.failback_delay * u32::from(!is_holder_faulty))
}

/// Returns for how long a holder serves before a failback. It grows with the backoff's `factor`, because nodes whose
/// configurations differ may each request the group as soon as the other has it.
pub(super) fn tenure_min(factor: u32, context: &GroupContext<'_>) -> Duration {
    let reachtime = context.cluster.settings.reachtime;
    reachtime.saturating_mul(factor.min(REACHTIMES_MAX))
}
