//! Which release of xbeat each node runs. Adjacent releases form one cluster, so while a cluster is upgraded a difference is no problem.

use std::collections::BTreeMap;
use std::time::Duration;

use agent_common::{NodeId, Release};
use agent_core::Instant;

/// If no node has got another release for this long, nobody is upgrading the cluster.
const UPGRADE_TIME: Duration = Duration::from_secs(24 * 3600);

/// What the peers said.
#[derive(Clone, Debug, Default)]
pub struct Releases {
    /// With the time since which the peer has run it, as far as this agent knows.
    peers: BTreeMap<NodeId, (Release, Instant)>,
}

impl Releases {
    pub(in crate::control) fn heard(&mut self, peer: NodeId, release: Release, at: Instant) {
        let known = self.peers.entry(peer).or_insert((release, at));
        if known.0 != release {
            *known = (release, at);
        }
    }

    /// `None` before the peer has said it.
    pub(in crate::control) fn of(&self, peer: NodeId) -> Option<Release> {
        self.peers.get(&peer).map(|(release, _)| *release)
    }

    /// The newest release of this node, which runs since `started_at`, and of `peers`. `None` while somebody may be upgrading them.
    pub(in crate::control) fn settled(
        &self,
        peers: impl Iterator<Item = NodeId>,
        started_at: Instant,
        now: Instant,
    ) -> Option<Release> {
        let known = peers.filter_map(|peer| self.peers.get(&peer));
        let own = (agent_core::RELEASE, started_at);
        let (newest, changed_at) = known.fold(own, |(newest, changed_at), (release, since)| {
            (newest.max(*release), changed_at.max(*since))
        });
        (now.since(changed_at) >= UPGRADE_TIME).then_some(newest)
    }
}
