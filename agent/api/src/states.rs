//! The state enums of `status`, events and metrics, and the word that represents each value. Programs parse
//! these words, so they never change.

use std::fmt;
use std::ops::Deref;

use crate::executor::protocol::{Commits, OffReason, ReplicationRole};
use crate::executor::service::Phase;
use crate::problem::{Code, Severity};
use agent_common::{Cause, Fault, Progress};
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

impl State for Code {
    const ALL: &'static [Self] = Self::ALL;

    fn word(self) -> &'static str {
        Self::word(self)
    }
}

impl State for Severity {
    const ALL: &'static [Self] = &Self::ALL;

    fn word(self) -> &'static str {
        Self::word(self)
    }
}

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
    PingState { Unknown = "unknown", Up = "up", Dead = "dead" }
    SessionState {
        Idle = "idle", Connect = "connect", OpenSent = "open_sent", OpenConfirm = "open_confirm",
        Established = "established"
    }
    InterfaceChange { Gone = "gone", Back = "back", Up = "up", Down = "down", Renewed = "renewed" }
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
    DeviceState { Unknown = "unknown", Ready = "ready", Failed = "failed", Fencing = "ordered" }
    InstanceState {
        Unknown = "unknown", Stopped = "stopped", Primary = "primary", Replicating = "follows", Disconnected = "disconnected",
        Rewinding = "rewinding", Cloning = "copying"
    }
    Commits { Local = "local", Replicated = "replicated", Degraded = "alone" }
    OffReason { Found = "found", Fenced = "fenced", Disks = "disks" }
    GateKind { Kernel = "kernel", Userspace = "userspace" }
    GateActor { Agent = "agent", Kernel = "kernel" }
    SchedulingClass { Plain = "other", Fifo = "fifo", Deadline = "deadline" }
    CheckState { Unknown = "unknown", Passed = "passed", Failed = "failed" }
    ProgramState { Running = "running", Ended = "ended" }
    ConnectionState { Reached = "reached", Lost = "lost" }
    LineState { Open = "open", Lost = "lost" }
    InterfaceState { Up = "up", Down = "down", Gone = "gone" }
    AddressChange {
        Added = "added", Deleted = "deleted", Announced = "announced", Failed = "failed", Vanished = "vanished",
        Defended = "defended"
    }
    LeaseChange { Held = "held", Lost = "lost" }
    GateState { Open = "open", Closed = "closed" }
    NodeChange {
        Joined = "joined", Added = "added", Removed = "removed", Refused = "refused",
        Duplicated = "duplicated", Unique = "unique"
    }
    FenceChange {
        Requested = "ordered", Off = "off", Cancelled = "spared", Failed = "failed", DeviceFailed = "device_failed",
        DeviceWorks = "device_works", SelfFence = "unavoidable"
    }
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
    Cause {
        Unknown = "unknown", Silent = "silent", Standby = "standby", Takeover = "takeover", Stopped = "stopped",
        Crashed = "crashed", Rebooted = "rebooted", Reset = "reset", Stalled = "stalled", Link = "link",
        OneWayLink = "unheard", Interface = "interface", Failed = "failed", Fenced = "off", Failback = "failback",
        Connectivity = "connectivity", Configuration = "configuration", Duplicate = "duplicate", Replica = "replica"
    }
    Accuracy { Measured = "measured", AtMost = "at_most", AtLeast = "at_least", Estimated = "estimated" }
    MaintenanceChange { On = "on", Off = "off", Reserved = "reserved", Unreserved = "free", RebootLocked = "reboots", RebootUnlocked = "back" }
    ConnectionsChange { Full = "full", Forbidden = "forbidden" }
    DrainOutcome {
        Finished = "finished", Returned = "returned", Deadline = "deadline", Cancelled = "cancelled", Refused = "refused",
        Blocked = "blocked", Moved = "moved", NoHolder = "no_holder", NoGate = "no_gate", Lost = "lost"
    }
    GapCause { Sender = "sender", Link = "link", Receiver = "receiver", Delay = "delay" }
    ClientState { ShortLived = "passing", LongLived = "regular", Reconnecting = "awaited", Missing = "missing" }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InterfaceChange {
    Gone,
    /// The interface has appeared, again or for the first time.
    Back,
    Up,
    /// Administratively down, or without a carrier.
    Down,
    /// Its sockets were reopened, or its eBPF programs reattached.
    Renewed,
}

/// The state of a BGP session (RFC 4271, section 8.2.2). xbeat never listens, so there is no `Active`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionState {
    Idle,
    Connect,
    OpenSent,
    OpenConfirm,
    Established,
}

/// The state of a ping group, or of one of its targets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum PingState {
    /// No reply since the agent started.
    #[default]
    Unknown,
    Up,
    /// No reply within its deadtime.
    Dead,
}

/// The state of a fence device, of all devices of a node, or of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeviceState {
    Unknown,
    Ready,
    Failed,
    /// The node is being fenced.
    Fencing,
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

/// The replication state of a database on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InstanceState {
    /// Unknown to this node; another node may know it.
    Unknown,
    Stopped,
    Primary,
    /// The replica is replicating from the primary.
    Replicating,
    /// The replica should replicate, but receives nothing.
    Disconnected,
    /// The replica is rewinding writes that the primary never received.
    Rewinding,
    /// The replica is being cloned.
    Cloning,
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

/// The state of a health check. It is unknown on nodes where the check does not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckState {
    Unknown,
    Passed,
    Failed,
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

/// The state of a supervised program (`[[program]]`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgramState {
    Running,
    Ended,
}

impl ProgramState {
    pub const fn from_running(runs: bool) -> Self {
        if runs { Self::Running } else { Self::Ended }
    }
}

/// The state of the agent's connection to the executor or to etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionState {
    Reached,
    Lost,
}

impl ConnectionState {
    pub const fn from_error(error: Option<&String>) -> Self {
        if error.is_some() { Self::Lost } else { Self::Reached }
    }
}

/// The state of a serial line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineState {
    Open,
    /// The agent tries to open it twice a second.
    Lost,
}

/// The state of a network interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InterfaceState {
    Up,
    /// Administratively down, or without a carrier.
    Down,
    Gone,
}

/// A change of a virtual IP on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressChange {
    Added,
    Deleted,
    /// The first gratuitous ARP or unsolicited NA was sent.
    Announced,
    /// The address could not be added or deleted.
    Failed,
    /// The address was removed outside xbeat.
    Vanished,
    /// The address was announced again, because another host had claimed it.
    Defended,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    Held,
    Lost,
}

/// The state of the gate, which passes or drops the packets of a virtual IP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GateState {
    Open,
    Closed,
}

/// A membership change of a node that the configuration file does not list, or a conflict over a node's ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeChange {
    Joined,
    Added,
    Removed,
    Refused,
    /// Two hosts use the node's ID.
    Duplicated,
    /// Only one does again.
    Unique,
}

/// The progress of fencing a node, or a state change of its fence devices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FenceChange {
    Requested,
    Off,
    /// Fencing was cancelled, because the node is reachable again.
    Cancelled,
    Failed,
    DeviceFailed,
    DeviceWorks,
    /// The agent could not withdraw the addresses of a lost lease, and stops kicking the watchdog.
    SelfFence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MaintenanceChange {
    On,
    Off,
    /// The group is reserved for one node, and no other can take it.
    Reserved,
    /// The reservation has ended.
    Unreserved,
    /// A node has the reboot lock.
    RebootLocked,
    /// The reboot lock is free.
    RebootUnlocked,
}

/// The reason why some clients get no TCP reset after a failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionsChange {
    /// The connection table is full.
    Full,
    /// The node's own firewall drops the packets.
    Forbidden,
}

/// The cause of a heartbeat gap of a live node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GapCause {
    /// The sender stalled, and sent nothing.
    Sender,
    /// The heartbeats were lost.
    Link,
    /// The receiver stalled.
    Receiver,
    /// The heartbeats were delayed, or the sender was paused with its clock stopped.
    Delay,
}

/// The state of a group's client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientState {
    /// A short-lived client, which is not expected to reconnect.
    ShortLived,
    /// A long-lived client, which is expected to reconnect after a failover or switchover.
    LongLived,
    /// The client has not yet reconnected since service resumed.
    Reconnecting,
    /// The client has not reconnected within a minute.
    Missing,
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
