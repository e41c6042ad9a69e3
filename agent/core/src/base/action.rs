//! Defines the core's output: the actions that the caller must execute, and the state changes that it
//! reports. Actions are `Copy`, so they can be queued between threads without allocation.

use core::time::Duration;

use agent_common::{GroupId, LinkId, LinkSet, NodeId};

use super::drain::DrainState;
use super::event::{AddressRef, Failure};
use super::membership::Membership;
use super::peer_state::{LinkState, PeerState};
use super::reason::{LeaseReason, Refusal};
use super::services::ServicesCommand;
use super::snapshot::{Differences, GroupState};
use super::time::Instant;

/// An action for the caller to execute. The order matters: a gate update that precedes a heartbeat must be
/// written before that heartbeat is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Update a group's gate, the kernel filter that blocks its VIPs from `expiry` on. [`Instant::ZERO`]
    /// closes the gate. `epoch` is that of the lease, or 0 without one. This action comes first when a lease
    /// shrinks, and last when it grows.
    Gate {
        group: GroupId,
        epoch: u64,
        expiry: Instant,
    },
    /// Write [`DrainState::passes_until`] to the kernel, and report with [`crate::Event::Drain`] while the drain
    /// lasts. It begins before the gate closes, and ends after the gate has opened again.
    Drain { group: GroupId, state: DrainState },
    /// Stop kicking the watchdog: the lease is lost, a VIP could not be removed, and there is no kernel gate
    /// to block it.
    SelfFence { group: GroupId },
    /// Fence `peer`, then report [`crate::Event::Fenced`].
    Fence { peer: NodeId },
    /// Cancel the fencing of `peer`, which is reachable again. Report [`crate::Event::Fenced`] in any case.
    CancelFence { peer: NodeId },
    /// Acquire etcd's vote and keep it until this time, unless a later request extends it. The result is
    /// reported with [`crate::Event::EtcdVote`].
    RequestEtcdVote { until: Instant },
    /// Reply to the [`crate::Event::Operator`] command with this ticket.
    Reply { ticket: u32, reply: CommandReply },
    /// Send [`crate::Node::outgoing`] on these links.
    Send { links: LinkSet },
    /// Add the VIP, send a gratuitous ARP or unsolicited NA, then report [`crate::Event::Acquired`] with the
    /// attempt number.
    Acquire { address: AddressRef, attempt: u32 },
    /// Remove the VIP, then report [`crate::Event::Released`] with the attempt number. This supersedes a
    /// pending `Acquire`: the operations on one VIP must be executed in order.
    Release { address: AddressRef, attempt: u32 },
    /// Send a command for a group's services to the executor. [`crate::Event::Services`] reports the result
    /// under the same number.
    Services {
        group: GroupId,
        command: ServicesCommand,
        number: u32,
    },
    /// Repeat the gratuitous ARP or unsolicited NA for a held VIP, because a peer has returned or a competing
    /// holder was seen.
    Announce { address: AddressRef },
    /// Send one gratuitous ARP or unsolicited NA for a held VIP, in response to [`crate::Event::Conflict`].
    Defend { address: AddressRef },
    /// Probe the group's gateways and ping groups for an inquiry that began at `asked_at`, and report with
    /// [`crate::Event::Probed`]. `None` ends that.
    Probe {
        group: GroupId,
        asked_at: Option<Instant>,
    },
    /// Kick the watchdog, opening it first if necessary.
    KickWatchdog,
    /// Report a state change to the operator.
    Transition(Transition),
    /// The agent may exit: all resources are released, and the peers have been notified.
    Finished,
}

/// A state change with its timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transition {
    pub at: Instant,
    pub change: Change,
}

/// The result of an operator command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandReply {
    /// The command has taken effect.
    Done,
    /// The command has no effect, and will not have one later.
    Refused(Refusal),
}

/// The component that opened or closed a gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GateActor {
    /// The agent updated the gate.
    Agent,
    /// The kernel closed the gate: it expired, or another node holds the group at a higher epoch.
    Kernel,
}

/// A state change that is reported to the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// A peer changed state. `silent` is the time since its last valid heartbeat, and `deadtime` its deadtime
    /// at that moment.
    Peer {
        peer: NodeId,
        from: PeerState,
        to: PeerState,
        silent: Duration,
        deadtime: Duration,
    },
    /// A link to a peer changed state.
    Link {
        peer: NodeId,
        link: LinkId,
        from: LinkState,
        to: LinkState,
    },
    /// A peer restarted with a higher incarnation.
    Restarted { peer: NodeId, incarnation: u64 },
    /// A group's local state changed, or its holder as seen from this node. `epoch` is 0 without a holder.
    Group {
        group: GroupId,
        from: GroupState,
        to: GroupState,
        holder: Option<NodeId>,
        epoch: u64,
    },
    /// A VIP could not be added or removed.
    Failed {
        address: AddressRef,
        failure: Failure,
        attempts: u32,
    },
    /// Another program removed a held VIP, which is being restored.
    Vanished { address: AddressRef },
    /// A two-node cluster has healed from a partition in which both nodes served the group.
    SplitBrain {
        group: GroupId,
        other: NodeId,
        lasted: Duration,
    },
    /// `node` has served the group's clients `since` this time. Unless the start `is_observed`, it may have been
    /// earlier.
    Serving {
        group: GroupId,
        node: NodeId,
        epoch: u64,
        since: Instant,
        is_observed: bool,
    },
    /// The node that served the group's clients has stopped. `until_there` is `until` on its own clock. The time
    /// `is_exact` if it is that of this node's gate; otherwise it is that of a heartbeat or a check.
    Unserved {
        group: GroupId,
        until: Instant,
        until_there: Option<Instant>,
        is_exact: bool,
        /// The time by which the backoff has lengthened this node's leases.
        added_deadtime: Duration,
    },
    /// This node acquired or lost a group's lease.
    Lease {
        group: GroupId,
        held: bool,
        reason: LeaseReason,
    },
    /// This node's vote for a group changed. `epoch` is 0 if there is no vote.
    Vote {
        group: GroupId,
        epoch: u64,
        candidate: Option<NodeId>,
    },
    /// A group's gate was opened or closed.
    Gate {
        group: GroupId,
        open: bool,
        by: GateActor,
    },
    /// The membership changed. It must be passed to the next start as [`crate::config::Quorum::membership`].
    Voters { membership: Membership },
    /// The differences between a peer's configuration and the local one changed.
    Configuration { peer: NodeId, differences: Differences },
    /// The operator turned maintenance mode on or off.
    Maintenance { on: bool },
    /// This node stored that it votes only for `node` in this group, or ended that reservation (`None`).
    Reserved { group: GroupId, node: Option<NodeId> },
    /// The holder of the reboot lock in this node's persistent state changed.
    RebootLock { node: Option<NodeId> },
    /// Two hosts began or ceased to use the ID of `node`, which may be this one.
    Duplicate { node: NodeId, is_duplicated: bool },
    /// This node gained or lost quorum.
    Quorum { has_quorum: bool },
    /// The realtime thread woke up late.
    Late { by: Duration },
}

impl Change {
    /// Returns the group that has changed, if it is only one.
    pub const fn group(&self) -> Option<GroupId> {
        match *self {
            Self::Group { group, .. }
            | Self::SplitBrain { group, .. }
            | Self::Serving { group, .. }
            | Self::Unserved { group, .. }
            | Self::Lease { group, .. }
            | Self::Vote { group, .. }
            | Self::Gate { group, .. }
            | Self::Reserved { group, .. } => Some(group),
            Self::Failed { address, .. } | Self::Vanished { address } => Some(address.group),
            Self::Peer { .. }
            | Self::Link { .. }
            | Self::Restarted { .. }
            | Self::Voters { .. }
            | Self::Configuration { .. }
            | Self::Maintenance { .. }
            | Self::RebootLock { .. }
            | Self::Quorum { .. }
            | Self::Duplicate { .. }
            | Self::Late { .. } => None,
        }
    }
}
