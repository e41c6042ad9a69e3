//! The words for states in `status`, events and metrics. Programs read them, so they do not change.

use std::fmt;
use std::ops::Deref;

use crate::executor::protocol::{Commits, HowOff, ReplicationRole};
use crate::executor::service::Phase;
use crate::problem::{Code, Severity};
use agent_common::{Cause, Progress};
use agent_core::config::GateKind;
use agent_core::{GateBy, GroupState, LinkState, PeerState, Reason, ServicesState};
use agent_kernel::sched::Granted;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// What programs and people know by a word.
pub trait State: Copy + 'static {
    /// In the order of the metrics.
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
    PingState { Unknown = "unknown", Up = "up", Dead = "dead" }
    InterfaceChange { Gone = "gone", Back = "back", Up = "up", Down = "down", Renewed = "renewed" }
    GroupState { Stopped = "stopped", Starting = "starting", Serving = "serving", Stopping = "stopping", Failed = "failed" }
    Progress {
        Serving = "serving", Starting = "starting", Waiting = "waiting", Failed = "failed", Stopping = "stopping",
        Stuck = "stuck"
    }
    ServicesState {
        Unknown = "unknown", AtRest = "stopped", Starting = "starting", Running = "running", Stopping = "stopping",
        Failed = "failed", Stuck = "stuck"
    }
    Phase { Unknown = "unknown", Stopped = "stopped", Starting = "starting", Running = "running", Stopping = "stopping" }
    DeviceState { Unknown = "unknown", Ready = "ready", Failed = "failed", Ordered = "ordered" }
    DataState {
        Unknown = "unknown", Stopped = "stopped", Primary = "primary", Follows = "follows", Disconnected = "disconnected",
        Rewinding = "rewinding", Copying = "copying"
    }
    Commits { Local = "local", Replicated = "replicated", Alone = "alone" }
    HowOff { Found = "found", Fenced = "fenced", Disks = "disks" }
    GateKind { Kernel = "kernel", Userspace = "userspace" }
    GateBy { Agent = "agent", Kernel = "kernel" }
    Granted { Plain = "other", Fifo = "fifo", Deadline = "deadline" }
    CheckState { Unknown = "unknown", Passed = "passed", Failed = "failed" }
    ProgramState { Running = "running", Ended = "ended" }
    ConnectionState { Reached = "reached", Lost = "lost" }
    LineState { Open = "open", Lost = "lost" }
    InterfaceState { Up = "up", Down = "down", Gone = "gone" }
    AddressChange { Added = "added", Deleted = "deleted", Announced = "announced", Failed = "failed", Vanished = "vanished" }
    LeaseChange { Held = "held", Lost = "lost" }
    GateState { Open = "open", Closed = "closed" }
    NodeChange { Joined = "joined", Added = "added", Removed = "removed", Refused = "refused" }
    Fencing {
        Ordered = "ordered", Off = "off", Spared = "spared", Failed = "failed", DeviceFailed = "device_failed",
        DeviceWorks = "device_works", Unavoidable = "unavoidable"
    }
    Reason {
        Joining = "joining", Leaving = "leaving", NoQuorum = "no_quorum", TieBreak = "tie_break",
        Unsent = "unsent", HeldElsewhere = "held_elsewhere", OrderedElsewhere = "ordered_elsewhere",
        OtherPreferred = "other_preferred", TableUnknown = "table_unknown", Failed = "failed",
        Rival = "rival", Failback = "failback", Takeover = "takeover", Connectivity = "connectivity",
        NoCarrier = "no_carrier", Asking = "asking", NotAnOwner = "not_an_owner", HeldOff = "held_off",
        VoteElsewhere = "vote_elsewhere", MayReturn = "may_return", LeaseLost = "lease_lost",
        Reserved = "reserved", Standby = "standby", Maintenance = "maintenance", Waiting = "waiting",
        Unhealthy = "unhealthy", NotAtRest = "not_at_rest", Unguarded = "unguarded",
        MightRunElsewhere = "may_run_elsewhere", VotesChanging = "votes_changing", NotBegun = "not_begun"
    }
    Cause {
        Unknown = "unknown", Silent = "silent", Standby = "standby", Takeover = "takeover", Stopped = "stopped",
        Crashed = "crashed", Rebooted = "rebooted", Reset = "reset", Stalled = "stalled", Link = "link",
        Unheard = "unheard", Interface = "interface", Failed = "failed", Off = "off", Failback = "failback",
        Connectivity = "connectivity", Configuration = "configuration"
    }
    MaintenanceChange { On = "on", Off = "off", Reserved = "reserved", Free = "free", Reboots = "reboots", Back = "back" }
    ConnectionsChange { Full = "full", Forbidden = "forbidden" }
    SilenceCause { Sender = "sender", Link = "link", Receiver = "receiver", Delay = "delay" }
    ClientState { Passing = "passing", Regular = "regular", Awaited = "awaited", Missing = "missing" }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InterfaceChange {
    Gone,
    /// Also when it comes for the first time.
    Back,
    Up,
    /// Set down, or without a carrier.
    Down,
    /// The interface has new sockets or programs.
    Renewed,
}

/// Of a ping group, or of one of its targets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum PingState {
    /// Nothing has answered since the start.
    #[default]
    Unknown,
    Up,
    /// Nothing has answered for its deadtime.
    Dead,
}

/// Of a fence device, of all those of a node, or of the etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeviceState {
    Unknown,
    Ready,
    Failed,
    /// The node is being switched off.
    Ordered,
}

impl DeviceState {
    /// `works`: `None` until it was asked.
    pub const fn of(works: Option<bool>) -> Self {
        match works {
            None => Self::Unknown,
            Some(true) => Self::Ready,
            Some(false) => Self::Failed,
        }
    }
}

/// Of one node's data of a database that replicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataState {
    /// Another node may know it.
    Unknown,
    Stopped,
    Primary,
    /// The replica gets what the primary writes.
    Follows,
    /// The replica should follow, and gets nothing.
    Disconnected,
    /// The replica takes back what the primary never had.
    Rewinding,
    /// The replica copies everything anew.
    Copying,
}

impl DataState {
    pub const fn of(role: &ReplicationRole) -> Self {
        match role {
            ReplicationRole::Stopped => Self::Stopped,
            ReplicationRole::Primary { .. } => Self::Primary,
            ReplicationRole::Replica { lag: Some(_), .. } => Self::Follows,
            ReplicationRole::Replica { lag: None, .. } => Self::Disconnected,
            ReplicationRole::Rewinding { .. } => Self::Rewinding,
            ReplicationRole::Copying { .. } => Self::Copying,
        }
    }
}

/// Of a health check, which is unknown where it does not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckState {
    Unknown,
    Passed,
    Failed,
}

impl CheckState {
    pub const fn of(passes: Option<bool>) -> Self {
        match passes {
            None => Self::Unknown,
            Some(true) => Self::Passed,
            Some(false) => Self::Failed,
        }
    }
}

/// Of a program that is kept running beside the agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgramState {
    Running,
    Ended,
}

impl ProgramState {
    pub const fn of(runs: bool) -> Self {
        if runs { Self::Running } else { Self::Ended }
    }
}

/// The agent's connection to the executor or the etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionState {
    Reached,
    Lost,
}

impl ConnectionState {
    pub const fn of(obstacle: Option<&String>) -> Self {
        if obstacle.is_some() { Self::Lost } else { Self::Reached }
    }
}

/// Of a serial line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineState {
    Open,
    /// The agent tries to open it twice a second.
    Lost,
}

/// Of a network interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InterfaceState {
    Up,
    /// Or without a carrier.
    Down,
    Gone,
}

/// What happened to a service address on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressChange {
    Added,
    Deleted,
    /// The first announcement of the address was sent.
    Announced,
    /// The address could not be added or deleted.
    Failed,
    /// Somebody else removed it.
    Vanished,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseChange {
    Held,
    Lost,
}

/// Whether packets for an address pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GateState {
    Open,
    Closed,
}

/// Of a node that the configuration file does not list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeChange {
    Joined,
    Added,
    Removed,
    Refused,
}

/// How far a node is from being switched off, or how its devices are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fencing {
    Ordered,
    Off,
    /// The node was heard again.
    Spared,
    Failed,
    DeviceFailed,
    DeviceWorks,
    /// The agent could not withdraw the addresses of a lost lease, and stops petting the watchdog.
    Unavoidable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MaintenanceChange {
    On,
    Off,
    /// The group can move to no other node.
    Reserved,
    /// The group can move again.
    Free,
    /// This node has its turn to reboot.
    Reboots,
    /// No node is to reboot any more.
    Back,
}

/// What keeps clients from hearing that their connections have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionsChange {
    /// There are more connections than a node keeps.
    Full,
    /// The node's own firewall.
    Forbidden,
}

/// Why a node that lived was not heard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SilenceCause {
    /// It sent nothing.
    Sender,
    /// What it sent was lost.
    Link,
    /// The node that listened stood still.
    Receiver,
    /// What it sent came late, or its clock stood still with it.
    Delay,
}

/// Of a client of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientState {
    /// The client has not been there for long, so nobody would miss it.
    Passing,
    /// The client should connect again after a move.
    Regular,
    /// The client has not connected since the group is served again.
    Awaited,
    /// The client has not connected again within a minute.
    Missing,
}

/// A state that JSON has as its word.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Word<T> {
    Known(T),
    /// From a newer agent, or missing in the answer of an older one.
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
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(self)
    }
}

impl<'de, T: State> Deserialize<'de> for Word<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let word = String::deserialize(from)?;
        let known = T::ALL.iter().find(|state| state.word() == word);
        Ok(known.map_or(Self::Other(word), |state| Self::Known(*state)))
    }
}
