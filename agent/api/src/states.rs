//! The state enums of `status`, events and metrics, and the word that represents each value. Programs parse
//! these words, so they never change.

use std::fmt;
use std::ops::Deref;

use crate::executor::protocol::{Commits, OffReason, ReplicationRole};
use crate::executor::service::Phase;
use crate::problem::{Code, Severity};
use agent_common::{Cause, Fault, Progress, word_enums};
use agent_core::config::GateKind;
use agent_core::drain::DrainOutcome;
use agent_core::reports::Accuracy;
use agent_core::{GateActor, GroupState, LinkState, PeerState, Reason, ServicesState};
use agent_kernel::sched::SchedulingClass;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// An enum whose values appear as fixed words in JSON, text and metrics.
pub trait State: Copy + 'static {
    /// All values, in the order of the metrics.
    const ALL: &'static [Self];

    fn word(self) -> &'static str;
}

/// Implements [`State`] for enums that were declared with their words.
macro_rules! impl_state {
    ($($state:ident),+) => {$(
        impl $crate::states::State for $state {
            const ALL: &'static [Self] = Self::ALL;

            fn word(self) -> &'static str {
                Self::word(self)
            }
        }
    )+};
}

pub(crate) use impl_state;

impl_state! {
    AddressChange, Cause, CheckState, ClientState, Code, ConnectionState, ConnectionsChange,
    DeviceState, FenceChange, GapCause, GateState, InstanceState, InterfaceChange, InterfaceState,
    LeaseChange, LineState, MaintenanceChange, NodeChange, PingState, ProgramState, SessionState, Severity
}

/// Implements [`State`] for enums of the layers that have no use for words.
macro_rules! words {
    ($($state:ident { $($variant:ident = $word:literal),+ })+) => {$(
        impl State for $state {
            const ALL: &'static [Self] = &[$(Self::$variant),+];

            fn word(self) -> &'static str {
                match self { $(Self::$variant => $word),+ }
            }
        }
    )+};
}

words! {
    PeerState { Unknown = "unknown", Up = "up", Late = "late", Dead = "dead", Leaving = "leaving" }
    LinkState { Unknown = "unknown", Up = "up", Late = "late", Dead = "dead" }
    Fault {
        Down = "down", Unreachable = "unreachable", Checks = "checks", MissingVip = "missing_vip",
        PartlyUnreachable = "partly_unreachable", Standby = "standby", Lossy = "lossy"
    }
    GroupState { Stopped = "stopped", Starting = "starting", Serving = "serving", Stopping = "stopping", Failed = "failed" }
    Progress {
        Serving = "serving", Starting = "starting", Waiting = "waiting", Failed = "failed", Stopping = "stopping",
        Stuck = "stuck"
    }
    ServicesState {
        Unknown = "unknown", Stopped = "stopped", Starting = "starting", Running = "running", Stopping = "stopping",
        Failed = "failed", Stuck = "stuck"
    }
    Phase { Unknown = "unknown", Stopped = "stopped", Starting = "starting", Running = "running", Stopping = "stopping" }
    Commits { Local = "local", Replicated = "replicated", Degraded = "alone" }
    OffReason { Found = "found", Fenced = "fenced", Disks = "disks" }
    GateKind { Kernel = "kernel", Userspace = "userspace" }
    GateActor { Agent = "agent", Kernel = "kernel" }
    SchedulingClass { Plain = "other", Fifo = "fifo", Deadline = "deadline" }
    Reason {
        Joining = "joining", Leaving = "leaving", NoQuorum = "no_quorum", TieBreak = "tie_break",
        SendFailed = "unsent", HeldElsewhere = "held_elsewhere", PinnedElsewhere = "ordered_elsewhere",
        OtherPreferred = "other_preferred", ClaimsUnknown = "table_unknown", Failed = "failed",
        Preempted = "rival", Failback = "failback", Takeover = "takeover", Connectivity = "connectivity",
        NoCarrier = "no_carrier", Campaigning = "asking", NotEligible = "not_an_owner", HeldOff = "held_off",
        VoteElsewhere = "vote_elsewhere", HolderInGrace = "may_return", LeaseLost = "lease_lost",
        Reserved = "reserved", Standby = "standby", Maintenance = "maintenance", Waiting = "waiting",
        Unhealthy = "unhealthy", NotCleanlyStopped = "not_at_rest", NoWatchdog = "unguarded",
        MightRunElsewhere = "may_run_elsewhere", MembershipChanging = "votes_changing", MembershipUnknown = "not_begun",
        Duplicate = "duplicate", Superseded = "superseded", Unreachable = "unreachable", Lossy = "lossy",
        NoBgpSession = "no_bgp_session", NoProbePort = "no_probe_port"
    }
    Accuracy { Measured = "measured", AtMost = "at_most", AtLeast = "at_least", Estimated = "estimated" }
    DrainOutcome {
        Finished = "finished", Returned = "returned", Deadline = "deadline", Cancelled = "cancelled", Refused = "refused",
        Blocked = "blocked", Moved = "moved", NoHolder = "no_holder", NoGate = "no_gate", Lost = "lost"
    }
}

word_enums! {
    pub enum InterfaceChange {
        Gone => "gone",
        /// The interface has appeared, again or for the first time.
        Back => "back",
        Up => "up",
        /// Administratively down, or without a carrier.
        Down => "down",
        /// Its sockets were reopened, or its eBPF programs reattached.
        Renewed => "renewed",
    }

    /// The state of a BGP session (RFC 4271, section 8.2.2). xbeat never listens, so there is no `Active`.
    pub enum SessionState {
        Idle => "idle",
        Connect => "connect",
        OpenSent => "open_sent",
        OpenConfirm => "open_confirm",
        Established => "established",
    }

    /// The state of a ping group, or of one of its targets.
    #[derive(Default)]
    pub enum PingState {
        /// No reply since the agent started.
        #[default]
        Unknown => "unknown",
        Up => "up",
        /// No reply within its deadtime.
        Dead => "dead",
    }

    /// The state of a fence device, of all devices of a node, or of etcd.
    pub enum DeviceState {
        Unknown => "unknown",
        Ready => "ready",
        Failed => "failed",
        /// The node is being fenced.
        Fencing => "ordered",
    }

    /// The replication state of a database on one node.
    pub enum InstanceState {
        /// Unknown to this node; another node may know it.
        Unknown => "unknown",
        Stopped => "stopped",
        Primary => "primary",
        /// The replica is replicating from the primary.
        Replicating => "follows",
        /// The replica should replicate, but receives nothing.
        Disconnected => "disconnected",
        /// The replica is rewinding writes that the primary never received.
        Rewinding => "rewinding",
        /// The replica is being cloned.
        Cloning => "copying",
    }

    /// The state of a health check. It is unknown on nodes where the check does not run.
    pub enum CheckState { Unknown => "unknown", Passed => "passed", Failed => "failed" }

    /// The state of a supervised program (`[[program]]`).
    pub enum ProgramState { Running => "running", Ended => "ended" }

    /// The state of the agent's connection to the executor or to etcd.
    pub enum ConnectionState { Reached => "reached", Lost => "lost" }

    /// The state of a serial line.
    pub enum LineState {
        Open => "open",
        /// The agent tries to open it twice a second.
        Lost => "lost",
    }

    /// The state of a network interface.
    pub enum InterfaceState {
        Up => "up",
        /// Administratively down, or without a carrier.
        Down => "down",
        Gone => "gone",
    }

    /// A change of a virtual IP on this node.
    pub enum AddressChange {
        Added => "added",
        Deleted => "deleted",
        /// The first gratuitous ARP or unsolicited NA was sent.
        Announced => "announced",
        /// The address could not be added or deleted.
        Failed => "failed",
        /// The address was removed outside xbeat.
        Vanished => "vanished",
        /// The address was announced again, because another host had claimed it.
        Defended => "defended",
    }

    pub enum LeaseChange { Held => "held", Lost => "lost" }

    /// The state of the gate, which passes or drops the packets of a virtual IP.
    pub enum GateState { Open => "open", Closed => "closed" }

    /// A membership change of a node that the configuration file does not list, or a conflict over a node's ID.
    pub enum NodeChange {
        Joined => "joined",
        Added => "added",
        Removed => "removed",
        Refused => "refused",
        /// Two hosts use the node's ID.
        Duplicated => "duplicated",
        /// Only one does again.
        Unique => "unique",
    }

    /// The progress of fencing a node, or a state change of its fence devices.
    pub enum FenceChange {
        Requested => "ordered",
        Off => "off",
        /// Fencing was cancelled, because the node is reachable again.
        Cancelled => "spared",
        Failed => "failed",
        DeviceFailed => "device_failed",
        DeviceWorks => "device_works",
        /// The agent could not withdraw the addresses of a lost lease, and stops kicking the watchdog.
        SelfFence => "unavoidable",
    }

    pub enum MaintenanceChange {
        On => "on",
        Off => "off",
        /// The group is reserved for one node, and no other can take it.
        Reserved => "reserved",
        /// The reservation has ended.
        Unreserved => "free",
        /// A node has the reboot lock.
        RebootLocked => "reboots",
        /// The reboot lock is free.
        RebootUnlocked => "back",
    }

    /// The reason why some clients get no TCP reset after a failover.
    pub enum ConnectionsChange {
        /// The connection table is full.
        Full => "full",
        /// The node's own firewall drops the packets.
        Forbidden => "forbidden",
    }

    /// The cause of a heartbeat gap of a live node.
    #[derive(PartialOrd, Ord)]
    pub enum GapCause {
        /// The sender stalled, and sent nothing.
        Sender => "sender",
        /// The heartbeats were lost.
        Link => "link",
        /// The receiver stalled.
        Receiver => "receiver",
        /// The heartbeats were delayed, or the sender was paused with its clock stopped.
        Delay => "delay",
    }

    /// The state of a group's client.
    pub enum ClientState {
        /// A short-lived client, which is not expected to reconnect.
        ShortLived => "passing",
        /// A long-lived client, which is expected to reconnect after a failover or switchover.
        LongLived => "regular",
        /// The client has not yet reconnected since service resumed.
        Reconnecting => "awaited",
        /// The client has not reconnected within a minute.
        Missing => "missing",
    }
}

impl DeviceState {
    /// Converts the result of the device's last check. `works` is `None` before the first one.
    pub const fn from_result(works: Option<bool>) -> Self {
        match works {
            None => Self::Unknown,
            Some(true) => Self::Ready,
            Some(false) => Self::Failed,
        }
    }
}

impl InstanceState {
    pub const fn from_role(role: &ReplicationRole) -> Self {
        match role {
            ReplicationRole::Stopped => Self::Stopped,
            ReplicationRole::Primary { .. } => Self::Primary,
            ReplicationRole::Replica { lag: Some(_), .. } => Self::Replicating,
            ReplicationRole::Replica { lag: None, .. } => Self::Disconnected,
            ReplicationRole::Rewinding { .. } => Self::Rewinding,
            ReplicationRole::Cloning { .. } => Self::Cloning,
        }
    }
}

impl CheckState {
    pub const fn from_result(passes: Option<bool>) -> Self {
        match passes {
            None => Self::Unknown,
            Some(true) => Self::Passed,
            Some(false) => Self::Failed,
        }
    }
}

impl ProgramState {
    pub const fn from_running(runs: bool) -> Self {
        if runs { Self::Running } else { Self::Ended }
    }
}

impl ConnectionState {
    pub const fn from_error(error: Option<&String>) -> Self {
        if error.is_some() { Self::Lost } else { Self::Reached }
    }
}

/// A state that is serialized as its word, and tolerates words of other releases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Word<T> {
    Known(T),
    /// An unknown word from a newer agent, or empty if the field was omitted.
    Other(String),
}

impl<T: State> Deref for Word<T> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Self::Known(state) => state.word(),
            Self::Other(word) => word,
        }
    }
}

impl<T> Default for Word<T> {
    fn default() -> Self {
        Self::Other(String::new())
    }
}

impl<T: State> fmt::Display for Word<T> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self)
    }
}

impl<T: State> Serialize for Word<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self)
    }
}

impl<'de, T: State> Deserialize<'de> for Word<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let word = String::deserialize(deserializer)?;
        let known = T::ALL.iter().find(|state| state.word() == word);
        Ok(known.map_or(Self::Other(word), |state| Self::Known(*state)))
    }
}
