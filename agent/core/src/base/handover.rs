//! Defines the handover state, which an agent process passes to its successor on a restart or upgrade. It
//! includes every promise that the node has given or received. The caller serializes it, and checks that it
//! is complete and from the current boot.
//!
//! The successor may be another release, so serialized names never change, and no field or variant is
//! removed. Older releases do not write a new field, so its default must neither promise nor grant anything.

use alloc::vec::Vec;
use core::time::Duration;

use agent_common::{Claim, Maintenance, NodeId, NodeSet, NodeState};
use serde::{Deserialize, Serialize};

use super::drain::HandoverDrain;
use super::fence::Fence;
use super::membership::Membership;
use super::peer_state::PeerState;
pub use super::predecessor::{Predecessor, Sighting};
pub use super::probation::Probation;
use super::services::{LocalServicesState, ServicesCommand};
use super::slew::Slew;
use super::time::Instant;

/// The node state that survives a process restart. If it is incomplete, from another boot, or older than the
/// last heartbeat sent, the caller uses [`crate::config::Start::Fresh`] with a higher incarnation instead.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HandoverState {
    /// The incarnation that the next process keeps.
    pub incarnation: u64,
    /// The last sequence number that was sent.
    pub seq: u64,
    /// The version of this node's claim table.
    pub votes_version: u32,
    /// The cluster membership.
    #[serde(rename = "settled")]
    pub membership: Membership,
    /// The end of the hold-off, during which this node does not vote. [`Instant::ZERO`] if there is none.
    pub held_off_until: Instant,
    /// The number of reachable ping groups.
    pub score: u8,
    pub slew: Slew,
    /// The latest tie-break results, in a two-node cluster.
    pub tie_break: TieBreakState,
    /// The end of the deadtime's backoff, if it is on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backoff_ends_at: Option<Instant>,
    /// Heartbeats sent, oldest first.
    pub sent: Vec<HandoverHeartbeat>,
    /// Indexed by group id.
    pub groups: Vec<HandoverGroup>,
    pub peers: Vec<PeerRecord>,
}

/// The latest results of the two-node tie-break.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TieBreakState {
    /// The send time of the last echo request that the ping group answered.
    pub reached: Option<Instant>,
    /// The typical response time of the ping group.
    #[serde(rename = "usual_answer")]
    pub typical_rtt: Duration,
    /// The expiry of etcd's vote for this node.
    #[serde(rename = "register_until")]
    pub etcd_vote_until: Instant,
}

/// An entry of the log of sent heartbeats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HandoverHeartbeat {
    pub seq: u64,
    /// The time just before the first copy was passed to the kernel.
    pub at: Instant,
    /// The advertised deadtime, in microseconds.
    pub deadtime_us: u32,
}

/// The handover state of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HandoverGroup {
    /// This node's claim, which includes its vote.
    pub vote: Claim,
    /// The epoch at which this node began its campaign, if it votes for itself. The epoch of `vote` may have
    /// been raised since.
    #[serde(rename = "asked")]
    pub campaign_epoch: u64,
    /// The start of the campaign.
    #[serde(rename = "asked_at")]
    pub campaign_started_at: Instant,
    /// The time until which a majority's promises have supported this node's lease.
    #[serde(rename = "borne_until")]
    pub promised_until: Instant,
    /// The highest epoch seen.
    #[serde(rename = "seen")]
    pub highest_epoch: u64,
    /// The promises that this node has received as a candidate.
    pub promises: Vec<HandoverPromise>,
    /// True if the group was being served.
    pub serves: bool,
    /// The operator's override for this group on this node.
    #[serde(rename = "ordered")]
    pub operator_override: OperatorOverride,
    /// True if a switchover failed because the services did not stop, so that the group stays here.
    #[serde(rename = "stays")]
    pub switchover_failed: bool,
    /// The start of `failback_delay`, if it has begun.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ready_since: Option<Instant>,
    /// The number of ping groups that this node reached when it acquired the group, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub initial_score: Option<u8>,
    /// Absent if this node has never been on probation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub probation: Option<Probation>,
    /// True if the gateways of the client interfaces have answered this incarnation.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub has_reached_gateway: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain: Option<HandoverDrain>,
    /// True if no other node has all of the group's data. Only this node may then hold the group, and its
    /// lease does not expire.
    pub has_newest_data: bool,
    pub services: HandoverServices,
    /// The nodes that have confirmed, since the campaign began, that they do not run the group's services.
    #[serde(rename = "proofs")]
    pub confirmed_stopped: NodeSet,
    /// The promise to an earlier incarnation of a peer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub predecessor: Option<Predecessor>,
}

/// The last command for a group's services, and their known state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HandoverServices {
    #[serde(rename = "order")]
    pub command: ServicesCommand,
    /// The sequence number of the command, or 0 if there is none.
    pub number: u32,
    pub state: LocalServicesState,
    /// The time until which the required health checks allow this node to serve.
    #[serde(rename = "passes_until")]
    pub healthy_until: Instant,
}

impl Default for HandoverServices {
    fn default() -> Self {
        Self {
            command: ServicesCommand::Unmanage,
            number: 0,
            state: LocalServicesState::MightRun,
            healthy_until: Instant::NEVER,
        }
    }
}

/// The operator's last `takeover` or `standby` for a group on this node. It applies until it is replaced or
/// cannot be honoured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperatorOverride {
    #[default]
    Nothing,
    /// `takeover`: the group switches over to this node, and is pinned there.
    Takeover,
    /// `standby`, while this node still holds the group.
    #[serde(rename = "HandOver")]
    StandbyPending,
    /// `standby`: this node serves the group only as a last resort.
    Standby,
}

impl OperatorOverride {
    pub(crate) const fn is_standby(self) -> bool {
        matches!(self, Self::StandbyPending | Self::Standby)
    }

    /// Returns the override that remains after this node has released the group.
    pub(crate) const fn after_release(self) -> Self {
        match self {
            Self::Nothing | Self::Takeover => Self::Nothing,
            Self::StandbyPending | Self::Standby => Self::Standby,
        }
    }
}

/// A promise that this node has received. The struct has no default, since a promise needs a voter, so a new
/// field needs its own `serde(default)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoverPromise {
    pub voter: NodeId,
    /// The expiry of the promise.
    pub until: Instant,
}

/// The last known state of a peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerRecord {
    pub node: NodeId,
    pub state: PeerState,
    /// The lifecycle state that the peer last advertised.
    #[serde(rename = "life")]
    pub lifecycle: NodeState,
    /// The flags of the peer's heartbeats.
    pub flags: u8,
    /// The number of ping groups that the peer reaches.
    pub score: u8,
    /// The expiry of the last local heartbeat that the peer acknowledged, regardless of its vote.
    #[serde(rename = "heard_until")]
    pub acked_until: Instant,
    /// The peer's incarnation, or 0 if it has never been seen.
    pub incarnation: u64,
    /// The peer's latest sequence number.
    pub seq: u64,
    /// The number of heartbeats that were accepted as newer than all earlier ones. A lower count in a slot
    /// means that the slot was recreated.
    pub accepted: u64,
    /// The receive time of the last valid heartbeat.
    #[serde(rename = "counts_at")]
    pub valid_at: Option<Instant>,
    /// True once a valid heartbeat of the current incarnation has been received.
    #[serde(rename = "is_counted")]
    pub has_valid_heartbeat: bool,
    /// The peer's advertised deadtime, in microseconds.
    pub deadtime_us: u32,
    /// The membership that the peer advertises.
    #[serde(rename = "settled")]
    pub membership: Membership,
    /// The baselines for the delay measurement, indexed by link id.
    pub baselines: Vec<Option<Baseline>>,
    /// The version of `claims`, or 0 if no claim table has been received.
    #[serde(rename = "table")]
    pub claims_version: u32,
    /// The peer's claim table, indexed by group id.
    pub claims: Vec<Claim>,
    /// True if the peer must resend its claim table, because this node has new groups whose claims it
    /// skipped.
    pub lacks_groups: bool,
    /// The latest maintenance command that the peer knows.
    pub maintenance: Maintenance,
    /// The holder of the reboot lock, according to the peer.
    #[serde(rename = "turn")]
    pub reboot_lock: Option<NodeId>,
    pub fence: Fence,
}

impl Default for PeerRecord {
    fn default() -> Self {
        Self {
            // A placeholder: every release writes this field.
            node: NodeId::FIRST,
            state: PeerState::Unknown,
            lifecycle: NodeState::Joining,
            flags: 0,
            score: 0,
            acked_until: Instant::ZERO,
            incarnation: 0,
            seq: 0,
            accepted: 0,
            valid_at: None,
            has_valid_heartbeat: false,
            // The longest deadtime, so that the peer is not declared dead too early.
            deadtime_us: u32::MAX,
            membership: Membership::default(),
            baselines: Vec::new(),
            claims_version: 0,
            claims: Vec::new(),
            lacks_groups: false,
            maintenance: Maintenance::default(),
            reboot_lock: None,
            fence: Fence::default(),
        }
    }
}

/// A heartbeat that arrived without delay, against which the delay of later ones is measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Baseline {
    /// The local receive time minus the peer's send time, modulo 2^64.
    pub(crate) difference: u64,
    pub(crate) at: Instant,
}
