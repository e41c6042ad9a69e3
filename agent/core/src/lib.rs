//! The decision logic of xbeat: failure detection, the lease protocol, and database replication.
//! The crate is sans-IO: `no_std` + alloc, with no clock, no logging, and no randomness but the configured seed.
//!
//! # Contract
//!
//! 1. The caller drives a [`Node`] in rounds. In each round it reads `now`, passes every pending [`Event`] and a
//!    [`PeerSample`] of every changed peer slot to [`Node::handle`], and calls [`Node::handle_timeout`]. It drains
//!    [`Node::poll_action`] after each call, and finally arms a timer for [`Node::poll_timeout`].
//! 2. Failure detection uses only the latest [`PeerSample`]: a peer is dead if `read_at` is later than its last valid
//!    heartbeat plus its advertised deadtime. A sample covers everything that arrived before its `read_at`, so a stalled
//!    agent cannot mistake its own stall for a peer failure (invariants I2, I3). A timeout alone declares no peer dead.
//! 3. No input causes a panic. `now` is monotonic: an earlier value is clamped to the last one.
//! 4. The result of a fallible action comes back as an event with the attempt number. Every such action completes, at
//!    worst with [`Failure::TimedOut`].
//! 5. The core is deterministic: the same configuration and events produce the same actions.
//! 6. Nothing is allocated after [`Node::new`].
//!
//! # Layers
//!
//! Each module uses only those below it. Comments that implement a protocol rule start with the rule's name: search for
//! `*Promise*` to find all parts of that rule. docs/internals/proofs.md describes the protocol.
//!
//! | module | contents |
//! |---|---|
//! | `reports` | the reports that nodes exchange, and the history that follows from them. The realtime thread never calls it |
//! | `replication` | the database controller: promotion, demotion, resync. Nor does it call this one |
//! | `node` | event handling, sending and receiving heartbeats, and passing the state to the next process at a restart |
//! | `operator` | operator commands and their completion |
//! | `groups` | connects each group's placement, lease and resources |
//! | `placement` | which node should hold a group |
//! | `lease` | acquiring, renewing and releasing the lease of a group |
//! | `resources` | starting and stopping a group's virtual IPs (VIPs) and services |
//! | `claims` | the inputs of a group's placement and lease, with a summary of the peers' claims |
//! | `votes` | cluster state: membership, quorum, and the voters' promises |
//! | `peers` | failure detection for peers and links, and configuration comparison |
//! | `base` | time, configuration, events, actions |
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod base;

mod claims;
mod groups;
mod lease;
mod node;
mod operator;
mod peers;
mod placement;
pub mod replication;
pub mod reports;
mod resources;
mod votes;

pub use base::{
    Action, AddressRef, Change, CommandReply, Config, Differences, Event, FailedChecks, Failure, GateActor,
    GroupState, GroupView, HandoverState, Inaccessible, Instant, LeaseReason, LinkSample, LinkState,
    LinkView, LocalServicesState, MembershipBlocker, NodeView, OperatorCommand, PeerSample, PeerState,
    PersistentGroupState, Reason, RebootLock, Refusal, ServicesCommand, ServicesKind, ServicesReport,
    ServicesState, Snapshot, SplitBrain, Transition, UnsettledChecks, VotersView,
};
pub use base::{config, drain, gateway, handover, polling, snapshot};
pub use node::{IdConflict, Node, Position, Sender};
pub use votes::etcd_vote;

use agent_common::Release;

/// The release of this build.
pub const RELEASE: Release = Release::from_parts(
    env!("CARGO_PKG_VERSION_MAJOR"),
    env!("CARGO_PKG_VERSION_MINOR"),
    env!("CARGO_PKG_VERSION_PATCH"),
);
