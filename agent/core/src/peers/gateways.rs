//! Infers from the gateway probes whether this node's own ports work, which heartbeats cannot show in a pair or
//! on an interface without a link. A gateway that fails for all nodes is no evidence.
//!
//! | verdict | this node's gateway | a peer's gateway |
//! |---|---|---|
//! | cut off | is silent | is steady |
//! | lossy | misses many probes | is lossless |
//!
//! A gateway that has never answered this node may just ignore it. Its silence counts only if no heartbeats
//! arrive on a link there either.

use core::time::Duration;

use agent_common::{GatewayReach, NodeSet};

use crate::base::gateway::GatewayStatus;
use crate::base::{Group, Instant, Reachability};

use super::Peer;

/// The time from a gateway's last answer after which a peer that has lost it too advertises that.
const PEER_NOTICE_TIME: Duration = Duration::from_millis(1200);

/// The results of this node's probes for one group.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Gateways {
    status: GatewayStatus,
    /// While one is silent: the peers that have sent a heartbeat since they would have noticed that too.
    informed: NodeSet,
    /// True if all of them have answered. This survives a restart.
    pub(crate) were_reached: bool,
}

impl Gateways {
    pub(crate) fn new(were_reached: bool) -> Self {
        Self {
            were_reached,
            ..Self::default()
        }
    }

    pub(crate) fn update(&mut self, status: GatewayStatus, peers: &[Peer]) {
        let noticed_at = status
            .silence
            .map_or(Instant::NEVER, |silence| silence.since.after(PEER_NOTICE_TIME));
        let informed = peers
            .iter()
            .filter(|peer| peer.known.valid_at >= Some(noticed_at));
        self.informed = informed.map(Peer::id).collect();
        self.status = status;
        self.were_reached |= status.reach >= GatewayReach::Steady;
    }

    /// Adds their evidence to that of the heartbeats.
    pub(crate) fn add_evidence(&self, found: &mut Reachability, group: &Group, peers: &[Peer]) {
        let own = &self.status;
        found.gateway = own.reach;
        if own.lossy_since.is_some() && best_reach(group, peers.iter()) == GatewayReach::Lossless {
            found.lossy_since = found.lossy_since.or(own.lossy_since);
        }
        let Some(silence) = own.silence else {
            found.is_unsettled |= own.is_unproven;
            return;
        };
        let is_deaf = !receives_any(group, peers);
        let is_evidence = self.were_reached || is_deaf && !group.client_links.is_empty();
        let informed = peers.iter().filter(|peer| self.informed.contains(peer.id()));
        let has_reference = best_reach(group, informed) >= GatewayReach::Steady;
        found.is_silent |= is_deaf;
        // Even a doubt prevents a failback, since nothing would make the group leave again.
        found.is_suspect |= has_reference || is_deaf && is_evidence;
        if is_evidence && has_reference {
            found.cut_off_since.get_or_insert(silence.since);
            // While heartbeats arrive, the clients in the subnet may still be served.
            found.is_unreachable |= own.is_all_silent && is_deaf;
        }
    }
}

/// Returns the best that a live one of `peers` advertises.
fn best_reach<'a>(group: &Group, peers: impl Iterator<Item = &'a Peer>) -> GatewayReach {
    let live = peers.filter(|peer| peer.is_alive() && peer.has_current_claims());
    live.map(|peer| peer.claim(group.id).gateway)
        .max()
        .unwrap_or_default()
}

/// Returns whether heartbeats arrive on one of the group's client interfaces.
fn receives_any(group: &Group, peers: &[Peer]) -> bool {
    let mut links = group.client_links.iter();
    links.any(|link| peers.iter().any(|peer| peer.reception(link).is_receiving()))
}
