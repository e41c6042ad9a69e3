//! Basic types that all layers share: time, configuration, events, actions, and the node's lifecycle.

pub mod config;
pub mod drain;
pub mod gateway;
pub mod handover;
pub mod polling;
pub mod snapshot;

mod action;
mod advice;
mod event;
mod fence;
mod lifecycle;
mod local_status;
mod membership;
mod peer_state;
mod predecessor;
mod preparation;
mod probation;
mod queue;
mod reason;
mod reboot_lock;
mod services;
mod settings;
mod slew;
#[cfg(test)]
mod test_config;
mod time;

pub use action::{Action, Change, CommandReply, GateActor, Transition};
pub use config::Config;
pub use event::{AddressRef, Event, Failure, Inaccessible, LinkSample, OperatorCommand, PeerSample};
pub use handover::HandoverState;

pub use peer_state::{LinkState, PeerState};
pub use reason::{LeaseReason, Reason, Refusal};
pub use reboot_lock::RebootLock;
pub use services::{
    FailedChecks, LocalServicesState, ServicesCommand, ServicesKind, ServicesReport, ServicesState,
    UnsettledChecks,
};
pub use snapshot::{
    Differences, GroupState, GroupView, LinkView, MembershipBlocker, NodeView, PersistentGroupState,
    Snapshot, SplitBrain, VotersView,
};
pub use time::Instant;

pub(crate) use advice::{Advice, CampaignRank, Role};
pub(crate) use config::{
    CommonSection, Fencing, GateKind, GroupConfig, Policy, SharedItem, SharedSubject, Start, TieBreak,
};
pub(crate) use handover::{
    Baseline, HandoverGroup, HandoverHeartbeat, HandoverPromise, HandoverServices, OperatorOverride,
    PeerRecord, TieBreakState,
};
#[cfg(test)]
pub(crate) use lifecycle::{DRAIN_TIMEOUT, LEAVING_HEARTBEATS};
pub(crate) use lifecycle::{Lifecycle, LifecycleEvent};
pub(crate) use local_status::{
    Access, Addable, GroupPhase, Lack, LocalStatus, Reachability, ResourceCommand,
};
pub(crate) use membership::{Membership, PairMode};
pub(crate) use predecessor::{Predecessor, Sighting};
pub(crate) use probation::Probation;
pub(crate) use queue::{ActionQueue, PENDING_MAX};
pub(crate) use settings::{Group, Settings};
pub(crate) use slew::{Slew, ppm_of};
#[cfg(test)]
pub(crate) use test_config::{START, at, id, test_config};
pub(crate) use time::micros;
