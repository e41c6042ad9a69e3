//! The events of a node, as `xbeat events --json` prints them: one object per line. This is a stable format:
//! fields are only added.
//!
//! The services thread creates its own events; the control thread creates the rest from the other threads'
//! messages.

use crate::executor::protocol::Commits;
use crate::executor::service::Phase;
use agent_common::NodeId;
use agent_core::drain::DrainOutcome;
use agent_core::reports::Accuracy;
use agent_core::{GateActor, GroupState, Instant, LinkState, PeerState, ServicesState};
use agent_kernel::clock;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::heartbeat_gaps::HeartbeatGap;
use crate::states::Word::{self, Known};
use crate::states::{
    AddressChange, CheckState, ConnectionState, ConnectionsChange, FenceChange, GateState, InstanceState,
    InterfaceChange, LeaseChange, LineState, MaintenanceChange, NodeChange, PingState, ProgramState,
    SessionState,
};
use crate::transitions::GroupTransition;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// When it happened, in nanoseconds of CLOCK_MONOTONIC.
    pub t_ns: u64,
    /// The same instant as wall-clock time, in UTC.
    #[serde(default)]
    pub time: Timestamp,
    #[serde(flatten)]
    pub kind: EventKind,
}

/// The type and details of an event. `from` and `to` are the old and the new state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum EventKind {
    /// A peer's state changed, or (`from` = `to`) the peer restarted.
    Peer {
        peer: String,
        from: Word<PeerState>,
        to: Word<PeerState>,
        /// Time since the peer's last valid heartbeat.
        silent_ms: u64,
        silent_us: u64,
        /// The deadtime that the peer advertised.
        deadtime_ms: u64,
        /// The new incarnation of the peer, if it was restarted.
        #[serde(skip_serializing_if = "Option::is_none")]
        incarnation: Option<u64>,
    },
    Link {
        peer: String,
        link: String,
        from: Word<LinkState>,
        to: Word<LinkState>,
    },
    /// A late peer is reachable again, so the cause of the heartbeat gap is known.
    Late(HeartbeatGap),
    /// A group's local state or its holder changed.
    Group {
        group: String,
        from: Word<GroupState>,
        to: Word<GroupState>,
        /// The holder, in this node's view.
        #[serde(rename = "owner")]
        holder: Option<String>,
        /// 0 for none.
        epoch: u64,
    },
    /// A failover or switchover, with its cause. It is repeated with the same `group` and `at` when more is
    /// known.
    Moved(GroupTransition),
    /// A split brain has ended: two nodes served the group while they were partitioned.
    #[serde(rename = "both_served")]
    SplitBrain {
        group: String,
        /// The other node.
        node: String,
        lasted_ms: u64,
    },
    /// An outage has ended: no node served the group between `from` and `to`.
    Outage {
        group: String,
        from: String,
        to: String,
        lasted_ms: u64,
        /// Whether that was measured, or is a bound. Absent before 0.5.0.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        accuracy: Option<Word<Accuracy>>,
    },
    Address {
        address: String,
        to: Word<AddressChange>,
        group: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
        /// Number of attempts so far, after a failure.
        #[serde(skip_serializing_if = "Option::is_none")]
        attempts: Option<u32>,
    },
    /// This node won or lost the lease of a group.
    Lease {
        group: String,
        to: Word<LeaseChange>,
        reason: String,
    },
    Gate {
        address: String,
        to: Word<GateState>,
        by: Word<GateActor>,
        #[serde(default)]
        group: String,
    },
    /// This node's vote for a group.
    Vote {
        group: String,
        /// 0 for none.
        epoch: u64,
        candidate: Option<String>,
    },
    /// A network interface of the configuration changed on this node.
    Interface {
        interface: String,
        to: Word<InterfaceChange>,
        /// The interface index; 0 if the interface does not exist.
        index: u32,
        /// The receive mode, if the interface carries a link.
        #[serde(rename = "receives", skip_serializing_if = "Option::is_none")]
        receive_mode: Option<String>,
        /// The gate of its virtual IPs, if it has any: `kernel`, `userspace` or `missing`.
        #[serde(skip_serializing_if = "Option::is_none")]
        gate: Option<String>,
    },
    /// A serial line of this node.
    Line {
        device: String,
        link: String,
        to: Word<LineState>,
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// A node that the configuration file does not list.
    Node {
        node: String,
        id: u8,
        to: Word<NodeChange>,
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// Fencing of a node was requested or has ended, or its fence device changed state.
    Fence {
        node: String,
        to: Word<FenceChange>,
        reason: String,
    },
    /// A ping group.
    Ping {
        group: String,
        from: Word<PingState>,
        to: Word<PingState>,
    },
    /// A BGP session of this node was established or has failed.
    Bgp {
        router: String,
        to: Word<SessionState>,
        /// Why it is down or unusable.
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// The combined state of a group's services.
    Services {
        group: String,
        from: Word<ServicesState>,
        to: Word<ServicesState>,
        /// The problem and its remedy.
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    Service {
        group: String,
        service: String,
        from: Word<Phase>,
        to: Word<Phase>,
        /// Why it failed, as its resource agent reported it.
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// A health check of a group.
    Check {
        group: String,
        check: String,
        to: Word<CheckState>,
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// The replication state of a database changed, on this node or on one of its replicas.
    Database {
        group: String,
        service: String,
        node: String,
        to: Word<InstanceState>,
    },
    /// The primary's commit mode changed.
    Commits {
        group: String,
        service: String,
        to: Word<Commits>,
    },
    /// A supervised program (`[[program]]`).
    Program {
        program: String,
        to: Word<ProgramState>,
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    Hook {
        hook: String,
        /// `failed`.
        to: String,
        reason: String,
    },
    /// The connection to the etcd that breaks ties in a two-node cluster.
    Etcd {
        to: Word<ConnectionState>,
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// The connection to the executor, which runs services, checks, hooks and programs.
    Executor {
        to: Word<ConnectionState>,
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    Maintenance {
        /// With a group: reserved for its holder, so that no other node can take it, or released. Without:
        /// `on` or `off` for the whole cluster.
        to: Word<MaintenanceChange>,
        #[serde(skip_serializing_if = "Option::is_none")]
        group: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        node: Option<String>,
        /// The user who ran the command, if it was run on this node.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        user: Option<String>,
    },
    /// This node now serves the group, and has reset the connections that clients had to `node`.
    ConnectionsEnded {
        group: String,
        node: String,
        count: u32,
    },
    /// `node` has begun to drain its connections. With an `outcome`, that has ended or was impossible.
    Drain {
        group: String,
        node: String,
        connections: u32,
        outcome: Option<Word<DrainOutcome>>,
    },
    /// Number of long-lived clients that have not reconnected since this node took the group. It is repeated
    /// when the number changes.
    ClientsMissing {
        group: String,
        count: u64,
    },
    /// Some clients will get no TCP reset after a failover.
    Connections {
        to: Word<ConnectionsChange>,
        #[serde(skip_serializing_if = "Option::is_none")]
        group: Option<String>,
        reason: String,
    },
    Config {
        /// `keys`, `configuration` or `voters`.
        what: String,
        /// `reloaded`, `refused`, or that a restart will apply it; `differs` from another node's, or `agrees`
        /// with it again. For `voters`: the current voters and the next change.
        to: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// This agent itself.
    #[serde(rename = "self")]
    Agent(AgentEvent),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum AgentEvent {
    /// A duplicate node uses this node's id; `to` is `rival`.
    DuplicateNode {
        to: String,
        /// `None` over a serial line.
        #[serde(skip_serializing_if = "Option::is_none")]
        address: Option<String>,
        /// The interface or serial link on which its heartbeat arrived.
        #[serde(skip_serializing_if = "Option::is_none")]
        interface: Option<String>,
        incarnation: u64,
    },
    /// `started`, `resumed`, `restarting`, `stopping`, `leaving` or `ended`.
    State {
        to: String,
        /// The machine's boot id, when the agent has started.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        boot: Option<String>,
    },
    Quorum {
        quorum: bool,
    },
    /// The realtime thread woke up late.
    Late {
        lateness_us: u64,
    },
    /// Events were dropped because the reader was too slow.
    Missed {
        dropped: u64,
    },
}

impl EventKind {
    pub fn agent(to: &str) -> Self {
        Self::Agent(AgentEvent::State { to: to.to_owned(), boot: None })
    }

    /// Returns the event for the start of this agent. `state` is `started` or `resumed`, and `boot` is the
    /// boot id.
    pub fn agent_started(state: &str, boot: String) -> Self {
        let boot = Some(boot).filter(|boot| !boot.is_empty());
        Self::Agent(AgentEvent::State { to: state.to_owned(), boot })
    }

    pub fn node(name: &str, id: NodeId, to: NodeChange, reason: Option<String>) -> Self {
        Self::Node { node: name.to_owned(), id: id.raw(), to: Known(to), reason }
    }

    pub fn config(what: &str, to: &str, reason: Option<String>) -> Self {
        Self::Config { what: what.to_owned(), to: to.to_owned(), reason }
    }

    pub const fn missed(count: u64) -> Self {
        Self::Agent(AgentEvent::Missed { dropped: count })
    }
}

/// Converts a monotonic instant to wall-clock time, in UTC.
pub fn wall_time(at: Instant) -> Timestamp {
    let elapsed = i128::from(clock::now().0) - i128::from(at.0);
    Timestamp::from_nanosecond(i128::from(clock::wall_ns()) - elapsed).unwrap_or_default()
}

impl Event {
    pub fn at(at: Instant, kind: EventKind) -> Self {
        Self { t_ns: at.0, time: wall_time(at), kind }
    }

    /// Serializes the event as one line, without a newline.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}
