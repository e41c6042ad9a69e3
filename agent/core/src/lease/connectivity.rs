//! Switches a group over to the node that reaches more ping groups, like `ipfail` in Linux-HA.
//!
//! Each node compares its score, the number of ping groups it reaches, with the holder's. After `reachtime`
//! with a higher score, it requests a switchover. A new holder restarts the wait, so a group's switchovers
//! are at least `reachtime` apart. Equal scores change nothing: if both nodes lose a router, the group stays.
//! Several better nodes are ordered by score and then by `prefer`, and each waits `reachtime` longer than the
//! one before.

use agent_common::NodeId;

use crate::base::{Carrier, Instant};

use super::GroupContext;

/// The history of this node's score relative to other nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Connectivity {
    /// The holder, if its score is lower than this node's, and since when that has been so.
    ahead_of: Option<(NodeId, Instant)>,
    /// The time since which this node has had a carrier and at least the holder's score. [`Instant::ZERO`] if
    /// it always has, `None` if it does not now.
    on_par_since: Option<Instant>,
    /// While this node is the holder: the time since which an equally healthy peer has had a higher score.
    behind_since: Option<Instant>,
}

impl Connectivity {
    pub(crate) const fn new() -> Self {
        Self {
            ahead_of: None,
            on_par_since: Some(Instant::ZERO),
            behind_since: None,
        }
    }

    /// Resets the comparison, because no other node holds the group.
    pub(crate) const fn forget_holder(&mut self) {
        self.ahead_of = None;
    }

    /// Compares this node with the holder. Returns when this node should request a switchover for its higher
    /// score, or never.
    pub(crate) fn compare(&mut self, holder: NodeId, context: &GroupContext<'_>) -> Instant {
        let cluster = context.cluster;
        let own_score = cluster.score(cluster.settings.me);
        let holder_score = cluster.score(holder);
        let is_cut_off = context.local.carrier != Carrier::Up || context.local.reachability.is_unreachable;
        let is_below = own_score < holder_score || is_cut_off;
        self.set_on_par(!is_below, cluster.now);
        if own_score <= holder_score {
            self.ahead_of = None;
            return Instant::NEVER;
        }
        let since = match self.ahead_of {
            Some((previous, since)) if previous == holder => since,
            Some(_) | None => cluster.now,
        };
        self.ahead_of = Some((holder, since));
        let periods = count_better_peers(context, holder).saturating_add(1);
        since.after(cluster.settings.reachtime.saturating_mul(periods))
    }

    fn set_on_par(&mut self, is_on_par: bool, now: Instant) {
        let since = self.on_par_since.unwrap_or(now);
        self.on_par_since = is_on_par.then_some(since);
    }

    /// Returns when the group may fail back to this node: after `reachtime` with at least the holder's score.
    pub(crate) fn may_fail_back_at(&self, context: &GroupContext<'_>) -> Instant {
        match self.on_par_since {
            None => Instant::NEVER,
            Some(Instant::ZERO) => Instant::ZERO,
            Some(since) => since.after(context.cluster.settings.reachtime),
        }
    }

    /// While this node is the holder: tracks whether an equally healthy peer has a higher score.
    pub(crate) fn observe_as_holder(&mut self, context: &GroupContext<'_>) {
        let cluster = context.cluster;
        let own_score = cluster.score(cluster.settings.me);
        let is_behind = context
            .equals()
            .iter()
            .any(|node| cluster.score(node) > own_score);
        self.behind_since = is_behind.then(|| self.behind_since.unwrap_or(cluster.now));
        // After a switchover for connectivity, this delays the failback when the score recovers.
        self.set_on_par(!is_behind, cluster.now);
    }

    /// Returns whether a peer requests the group because of its higher score, which must have lasted for half
    /// of `reachtime` if the request could be a failback.
    pub(crate) fn explains_request(&self, context: &GroupContext<'_>) -> bool {
        let cluster = context.cluster;
        let own_score = cluster.score(cluster.settings.me);
        context
            .claims
            .requesting
            .iter()
            .any(|node| cluster.score(node) > own_score)
            && (!context.group.auto_failback || cluster.now >= self.explains_requests_from(context))
    }

    /// Returns when a peer's higher score has lasted long enough to tell its request from a failback.
    pub(super) fn explains_requests_from(&self, context: &GroupContext<'_>) -> Instant {
        let since = self.behind_since.unwrap_or(Instant::NEVER);
        since.after(context.cluster.settings.reachtime / 2)
    }
}

/// Returns the number of peers that rank above this node among those with a higher score than `holder`.
fn count_better_peers(context: &GroupContext<'_>, holder: NodeId) -> u32 {
    let cluster = context.cluster;
    let own_score = cluster.score(cluster.settings.me);
    let holder_score = cluster.score(holder);
    let equals = context.equals();
    let mut is_before = true;
    let mut better = 0;
    for node in &context.group.prefer {
        let score = cluster.score(*node);
        if *node == cluster.settings.me {
            is_before = false;
        } else if *node != holder && equals.contains(*node) && score > holder_score {
            better += u32::from(score > own_score || (score == own_score && is_before));
        }
    }
    better
}
