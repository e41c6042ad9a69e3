//! Events as `xbeat events --json` prints them, one object a line, and as text for the log and for people. Programs read
//! them, so they only grow. The services thread tells its own; the control thread makes the others from notes.

use crate::executor::protocol::Commits;
use crate::executor::service::Phase;
use agent_common::NodeId;
use agent_core::{GateBy, GroupState, Instant, LinkState, PeerState, ServicesState};
use agent_kernel::clock;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::moves::Move;
use crate::silences::Silence;
use crate::words::Word::{self, Known};
use crate::words::{
    AddressChange, CheckState, ConnectionState, ConnectionsChange, DataState, Fencing, GateState,
    InterfaceChange, LeaseChange, LineState, MaintenanceChange, NodeChange, PingState, ProgramState,
};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Event {
    /// When it happened, in nanoseconds of CLOCK_MONOTONIC.
    pub t_ns: u64,
    /// The same by the clock, in UTC.
    #[serde(default)]
    pub time: Timestamp,
    #[serde(flatten)]
    pub kind: EventKind,
}

/// `from` and `to` are the states before and after.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum EventKind {
    /// A peer's state changed, or (`from` = `to`) the peer restarted.
    Peer {
        peer: String,
        from: Word<PeerState>,
        to: Word<PeerState>,
        /// How long no heartbeat that counts had arrived.
        silent_ms: u64,
        silent_us: u64,
        /// The deadtime that the peer had announced.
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
    /// A peer that was late is heard again, so the cause is known.
    Late(Silence),
    /// A group's state on this node or its owner changed.
    Group {
        group: String,
        from: Word<GroupState>,
        to: Word<GroupState>,
        /// Who owns it in this node's view.
        owner: Option<String>,
        /// 0 for none.
        epoch: u64,
    },
    /// Why a group has moved. It comes again, with the same `group` and `at`, when more is known.
    Moved(Move),
    /// Two nodes hear each other again, and both served the group meanwhile.
    BothServed {
        group: String,
        /// The other of the two.
        node: String,
        lasted_ms: u64,
    },
    /// `to` serves the group, which nobody has served since `from` did.
    Outage {
        group: String,
        from: String,
        to: String,
        lasted_ms: u64,
    },
    Address {
        address: String,
        to: Word<AddressChange>,
        group: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
        /// Tries so far, when it failed.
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
        by: Word<GateBy>,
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
        /// 0 when it is not there.
        index: u32,
        /// How it receives, if it carries a link.
        #[serde(skip_serializing_if = "Option::is_none")]
        receives: Option<String>,
        /// `kernel`, `userspace` or `missing`: what guards the service addresses on it, if it has any.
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
    /// A node is switched off, or should be.
    Fence {
        node: String,
        to: Word<Fencing>,
        reason: String,
    },
    /// A ping group.
    Ping {
        group: String,
        from: Word<PingState>,
        to: Word<PingState>,
    },
    /// The services of a group together.
    Services {
        group: String,
        from: Word<ServicesState>,
        to: Word<ServicesState>,
        /// What to do about it.
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    Service {
        group: String,
        service: String,
        from: Word<Phase>,
        to: Word<Phase>,
        /// Why it failed, in its agent's words.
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
    /// The data of a database that replicates, on this node or on one that follows it.
    Database {
        group: String,
        service: String,
        node: String,
        to: Word<DataState>,
    },
    /// What a commit waits for, on the primary.
    Commits {
        group: String,
        service: String,
        to: Word<Commits>,
    },
    /// A program that is kept running beside the agent.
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
    /// The etcd that has the third vote of two nodes.
    Etcd {
        to: Word<ConnectionState>,
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// What runs services, checks, hooks and programs.
    Executor {
        to: Word<ConnectionState>,
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    Maintenance {
        /// With a group: reserved for the node that has it, or free again. Else `on` or `off`, of all nodes.
        to: Word<MaintenanceChange>,
        #[serde(skip_serializing_if = "Option::is_none")]
        group: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        node: Option<String>,
        /// Who gave the order, if that was on this node.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        user: Option<String>,
    },
    /// This node serves the group now, and has told the clients of `node` that their connections have ended.
    ConnectionsEnded {
        group: String,
        node: String,
        count: u32,
    },
    /// So many regular clients have not connected again since this node serves the group. It comes again when the number changes.
    ClientsMissing {
        group: String,
        count: u64,
    },
    /// Some clients do not hear of it when their node dies.
    Connections {
        to: Word<ConnectionsChange>,
        #[serde(skip_serializing_if = "Option::is_none")]
        group: Option<String>,
        reason: String,
    },
    Config {
        /// `keys`, `configuration`, or `voters`, which the nodes agree on.
        what: String,
        /// `reloaded`, `refused`, or that a restart applies it; `differs` from another node's, or `agrees` with it again; for
        /// `voters`, who votes and what changes next.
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
    /// Another node uses this node's id; `to` is `rival`.
    Rival {
        to: String,
        /// `None` over a serial line.
        #[serde(skip_serializing_if = "Option::is_none")]
        address: Option<String>,
        /// The interface or serial link that it was heard on.
        #[serde(skip_serializing_if = "Option::is_none")]
        interface: Option<String>,
        incarnation: u64,
    },
    /// `started`, `resumed`, `restarting`, `stopping`, `leaving` or `ended`.
    State {
        to: String,
        /// Which boot of the machine this is, when the agent has started.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        boot: Option<String>,
    },
    Quorum {
        quorum: bool,
    },
    /// The realtime thread woke this late.
    Late {
        lateness_us: u64,
    },
    /// Events that this reader was too slow for.
    Missed {
        dropped: u64,
    },
}

impl EventKind {
    pub fn agent(to: &str) -> Self {
        Self::Agent(AgentEvent::State { to: to.to_owned(), boot: None })
    }

    /// This agent begins, `started` or `resumed`, in this boot of the machine.
    pub fn begun(how: &str, boot: String) -> Self {
        let boot = Some(boot).filter(|boot| !boot.is_empty());
        Self::Agent(AgentEvent::State { to: how.to_owned(), boot })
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

/// A moment by the clock, in UTC.
pub fn time_of(at: Instant) -> Timestamp {
    let elapsed = i128::from(clock::now().0) - i128::from(at.0);
    Timestamp::from_nanosecond(i128::from(clock::wall_ns()) - elapsed).unwrap_or_default()
}

impl Event {
    pub fn at(at: Instant, kind: EventKind) -> Self {
        Self { t_ns: at.0, time: time_of(at), kind }
    }

    /// One line, without a newline.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }
}
