//! Infers from the gateway probes whether this node's own ports work, which heartbeats cannot show in a pair or
//! on an interface without a link. A gateway that fails for all nodes is no evidence.
//!
//! | verdict | this node's gateway | a peer's gateway |
//! |---|---|---|
//! | cut off | is silent | is steady |
//! | lossy | misses many probes | is lossless |

use core::time::Duration;

use agent_common::GatewayReach;

use crate::base::gateway::GatewayStatus;
use crate::base::{Group, Instant, Reachability};

use super::Peer;

/// The time from a gateway's last answer after which a peer that has lost it too advertises that.
const PEER_NOTICE_TIME: Duration = Duration::from_millis(1200);

/// Adds the evidence of this node's probes, `own`, to that of the heartbeats.
pub(crate) fn add_gateway_evidence(
    found: &mut Reachability,
    own: &GatewayStatus,
    group: &Group,
    peers: &[Peer],
) {
    found.gateway = own.reach;
    if let Some(silence) = own.silence {
        found.is_suspect = true;
        let reference = best_reach(group, peers, silence.since.after(PEER_NOTICE_TIME));
        if reference >= GatewayReach::Steady {
            found.cut_off_since.get_or_insert(silence.since);
            // Otherwise the clients in the subnet may still be served.
            found.is_unreachable |= own.is_all_silent && !receives_any(group, peers);
        }
    }
    if own.lossy_since.is_some() && best_reach(group, peers, Instant::ZERO) == GatewayReach::Lossless {
        found.lossy_since = found.lossy_since.or(own.lossy_since);
    }
    // A node that starts while it is cut off must not take the group back, since nothing would make it leave.
    found.is_suspect |= own.is_unproven && best_reach(group, peers, Instant::ZERO) >= GatewayReach::Steady;
}

/// Returns the best that a live peer has advertised in a heartbeat that arrived at `from` or later.
fn best_reach(group: &Group, peers: &[Peer], from: Instant) -> GatewayReach {
    let live = peers
        .iter()
        .filter(|peer| peer.is_alive() && peer.has_current_claims());
    let fresh = live.filter(|peer| peer.known.valid_at >= Some(from));
    fresh
        .map(|peer| peer.claim(group.id).gateway)
        .max()
        .unwrap_or_default()
}

/// Returns whether heartbeats arrive on one of the group's client interfaces.
fn receives_any(group: &Group, peers: &[Peer]) -> bool {
    let mut links = group.client_links.iter();
    links.any(|link| peers.iter().any(|peer| peer.reception(link).is_receiving()))
}
