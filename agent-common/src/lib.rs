//! Defines what the eBPF programs and the daemon share: the heartbeat wire format, the validation of received
//! heartbeats, and the value types of the BPF maps. Both compile this same code, so they cannot disagree about a frame.
//!
//! The modules, from top to bottom; each imports only those below it:
//! - [`mod@receive`]: validates a received frame, detects replays, and records it
//! - [`wire`]: encodes and decodes heartbeats (userspace only)
//! - [`auth`]: the HMAC tag and the SipHash pre-check of a frame
//! - [`maps`]: the value types of the BPF maps
//! - [`format`](mod@format), [`frame`], [`beat`], [`cause`], [`health`], [`inquiry`], [`reject`], [`ids`]: the wire
//!   format and the basic types
#![no_std]

#[cfg(test)]
extern crate std;

pub mod auth;
pub mod beat;
pub mod cause;
pub mod datagram;
pub mod format;
pub mod frame;
pub mod health;
pub mod ids;
pub mod inquiry;
pub mod link_report;
pub mod maps;
pub mod receive;
pub mod reject;
pub mod route_bid;
#[cfg(not(target_arch = "bpf"))]
pub mod wire;
mod word_enum;

pub use auth::{screen, sha256};
pub use beat::{
    Ack, Addresses, Beat, Claim, ClaimNodes, ConfigDigest, ConfigItem, Echo, Maintenance, Name, NodeState,
    Progress, Release, VersionedSyncSet, VoterChange, VoterConfig,
};
pub use cause::Cause;
pub use datagram::Datagram;
pub use health::{Fault, GatewayReach, Health};
pub use ids::{GroupId, GroupSet, KeyId, LinkId, LinkSet, NodeId, NodeSet};
pub use inquiry::{Inquiry, ProbeResult, ProbeResults};
pub use link_report::{LinkReport, Reception};
pub use maps::{layout, loss, slot};
#[cfg(not(target_arch = "bpf"))]
pub use receive::{Accepted, Keys, receive};
pub use receive::{duplicate_node, gap, held, validate, window};
pub use reject::Reject;
pub use route_bid::{Bid, RouteBids};
