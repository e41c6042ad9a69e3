//! The decisions of xbeat: who is alive, who owns a group, what to do about it. Values in, values out.
//! Pure: `no_std` + alloc, no IO, no clock, no logging, no randomness but the configured seed.
//!
//! # Contract
//!
//! 1. A round is: read `now`, feed every pending [`Event`] with [`Node::handle`], feed a [`Reading`] of every peer
//!    slot that changed, then [`Node::handle_timeout`], draining [`Node::poll_action`] to `None` after each call,
//!    then arm a timer at [`Node::poll_timeout`].
//! 2. A peer is judged by its newest [`Reading`] only: dead when `read_at` is later than its newest counting stamp plus
//!    its announced deadtime. A reading holds all that arrived before its `read_at`, so an agent that slept
//!    cannot call a peer dead for its own pause (invariants I2, I3). A timeout without a fresh reading judges nobody.
//! 3. Methods are total: no input panics. `now` never goes back (a smaller one is taken as the last).
//! 4. Effects that can fail come back as events that carry the attempt's number. Every effect comes back, at worst as
//!    [`Failure::TimedOut`].
//! 5. Same configuration and events: same actions, byte for byte.
//! 6. No allocation after [`Node::new`].
//!
//! # Layers
//!
//! Each folder uses only those below it. Some rules are kept in several places. A comment there begins with the rule's name: search for
//! `*Promise*` to find them all. docs/safety.md explains the whole protocol.
//!
//! | folder | what is there |
//! |---|---|
//! | `replication` | the controller of a database server: promotion, demotion, resync. The realtime thread never calls it |
//! | `node` | the rounds of a node: what is heard, decided and sent, and what the next process is handed |
//! | `operator` | commands, and when they have had their effect |
//! | `groups` | each group with its lease and its services |
//! | `lease` | when a node asks for a group, holds it, and hands it over |
//! | `resources` | the addresses and services of a group, started and stopped |
//! | `votes` | all that a node knows of the cluster: who votes, and what was promised until when |
//! | `peers` | who is alive, on which links, and with which configuration |
//! | `base` | time, configuration, events, actions |
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod base;

mod groups;
mod lease;
mod node;
mod operator;
mod peers;
pub mod replication;
mod resources;
mod votes;

pub use base::{
    Action, AddressRef, Answer, BothServed, Carried, Change, ChangeDelay, Config, Differences, Event,
    Failure, GateBy, GroupState, GroupView, Instant, KeptGroup, LeaseReason, LinkReading, LinkState,
    LinkView, NodeView, Operator, PeerState, Reading, Reason, Refusal, ServicesHere, ServicesKind,
    ServicesOrder, ServicesReport, ServicesState, Snapshot, Transition, Turn, VotersView,
};
pub use base::{carried, config, snapshot};
pub use node::Node;
pub use votes::register;

use agent_common::Release;

/// The release of this build.
pub const RELEASE: Release = Release::of(
    env!("CARGO_PKG_VERSION_MAJOR"),
    env!("CARGO_PKG_VERSION_MINOR"),
    env!("CARGO_PKG_VERSION_PATCH"),
);
