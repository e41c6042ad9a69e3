//! Two nodes without a third vote can both serve a group while they do not hear each other. When they hear each other again, each
//! finds out whether that happened, and whether it keeps the group.

use core::time::Duration;

use agent_common::{Claim, Progress};

use crate::base::{Actions, BothServed, Change, Instant};
use crate::votes::Cluster;

use super::GroupContext;
use super::candidacy::epoch_ms;

/// How long a node says that it served the group, too. The other node may hear it only after this one has released the group.
const SAYS_SO: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Apart {
    /// Since when this node has served the group without hearing the other. Kept until the other's table is known again.
    since: Option<Instant>,
    /// The other node's incarnation at that time, 0 if it was never heard.
    other_incarnation: u64,
    says_so_until: Instant,
    /// The last time that both nodes served.
    pub(crate) both_served: Option<BothServed>,
}

impl Apart {
    /// `serves`: whether clients are let in here. `is_outbid`: the kernel has heard that the other node has the group, too.
    pub(super) fn watch(
        &mut self,
        serves: bool,
        is_outbid: bool,
        context: &GroupContext<'_>,
        out: &mut Actions,
    ) {
        let cluster = context.cluster;
        if cluster.promises.two_node.is_none() {
            return;
        }
        let has_met = serves && is_outbid;
        if cluster.is_alone() && !has_met {
            if self.since.is_none() {
                self.other_incarnation = cluster.other_voter().map_or(0, |other| other.known.incarnation);
            }
            self.since = if serves {
                self.since.or(Some(cluster.now))
            } else {
                None
            };
            return;
        }
        let (Some(since), Some(other)) = (self.since, cluster.other_voter()) else {
            return;
        };
        if !has_met && !other.table_is_known() {
            return;
        }
        self.since = None;
        if has_met || says_that_it_served(&other.claim(context.group.id)) {
            let lasted = cluster.now.since(since);
            self.says_so_until = cluster.now.after(SAYS_SO);
            self.both_served = Some(BothServed {
                lasted,
                ended_at: cluster.now,
            });
            let change = Change::BothServed {
                group: context.group.id,
                other: other.id(),
                lasted,
            };
            out.tell(cluster.now, change);
        }
    }

    /// Returns whether this node keeps the group although the other holds it at a higher epoch: the other has started while this
    /// node served, so it took the group without knowing of a holder. That is no failover, and the clients are connected here.
    ///
    /// The keeper raises its epoch by the least step. The other node, which has not heard it before either, recognizes that.
    pub(super) fn is_incumbent(&self, own_epoch: u64, rival_epoch: u64, context: &GroupContext<'_>) -> bool {
        let (group, cluster) = (context.group, context.cluster);
        let has_data = group.is_exclusive() || group.replicates();
        let is_newcomer = cluster
            .other_voter()
            .is_some_and(|other| other.known.incarnation > self.other_incarnation);
        // An epoch from the future says that this node's clock is behind, and not that the other came later.
        let came_later = (epoch_ms(own_epoch) + 2..=cluster.wall_ms()).contains(&epoch_ms(rival_epoch));
        self.since.is_some() && !has_data && is_newcomer && came_later
    }

    /// The flag with which this node's claim says that it served, too.
    pub(super) fn flag(&self, cluster: &Cluster) -> u8 {
        if cluster.now < self.says_so_until {
            Claim::SERVED_TOO
        } else {
            0
        }
    }
}

fn says_that_it_served(claim: &Claim) -> bool {
    let still_serves = claim.held() && claim.progress == Progress::Serving;
    still_serves || claim.has_served_too()
}
