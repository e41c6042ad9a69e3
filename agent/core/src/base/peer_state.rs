//! Defines the liveness states of peers and links.

use serde::{Deserialize, Serialize};

/// The liveness of a peer. The protocol treats `Late` like `Up`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum PeerState {
    /// Not seen since this node started, and initdead has not passed yet.
    #[default]
    Unknown,
    /// Seen within its deadtime.
    Up,
    /// No heartbeat for longer than warntime.
    Late,
    /// No heartbeat for longer than its advertised deadtime.
    Dead,
    /// The peer has announced its departure.
    Leaving,
}

/// The state of one link to one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum LinkState {
    /// No heartbeat has arrived on the link yet.
    #[default]
    Unknown,
    Up,
    /// No heartbeat for longer than warntime.
    Late,
    /// No heartbeat for longer than the advertised deadtime.
    Dead,
}
