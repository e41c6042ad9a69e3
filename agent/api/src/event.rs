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
    /// The same instant in UTC.
    #[serde(default)]
    pub time: Timestamp,
    #[serde(flatten)]
    pub kind: EventKind,
}

/// The type and details of an event. `from` and `to` are the old and the new state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum EventKind {
    /// A peer's state changed, or its agent restarted.
    Peer {
        peer: String,
        from: Word<PeerState>,
        to: Word<PeerState>,
        /// Time since the peer's last valid heartbeat.
        silent_ms: u64,
        /// The same in microseconds.
        silent_us: u64,
        /// The deadtime that the peer advertised.
        deadtime_ms: u64,
        /// The new incarnation of the peer, if it was restarted.
        #[serde(skip_serializing_if = "Option::is_none")]
        incarnation: Option<u64>,
    },
    /// The state of a link to a peer changed.
    Link { peer: String, link: String, from: Word<LinkState>, to: Word<LinkState> },
    /// A peer's heartbeats resumed after a gap longer than `warntime`.
    Late(HeartbeatGap),
    /// A group's local state or its holder changed.
    Group {
        group: String,
        from: Word<GroupState>,
        to: Word<GroupState>,
        /// The holder, in this node's view.
        #[serde(rename = "owner")]
        holder: Option<String>,
        /// The epoch of the holder's lease; 0 for none.
        epoch: u64,
    },
    /// A group moved to another node, was interrupted, or has no holder. The event is repeated with the same
    /// `group` and `at` when more is known.
    Moved(GroupTransition),
    /// A split brain between two nodes without a witness has ended.
    #[serde(rename = "both_served")]
    SplitBrain {
        group: String,
        /// The other node.
        node: String,
        /// How long both nodes served the group.
        lasted_ms: u64,
    },
    /// A group is served again after downtime.
    Outage {
        group: String,
        /// The node on which the downtime began.
        from: String,
        /// The node on which service resumed.
        to: String,
        /// The downtime.
        lasted_ms: u64,
        /// Whether that was measured, or is a bound or an estimate. Events in the archive may lack it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        accuracy: Option<Word<Accuracy>>,
    },
    /// A VIP changed on this node.
    Address {
        address: String,
        /// `announced`: by gratuitous ARP. `vanished`: another program removed it. `defended`: against
        /// another host, at most one event a minute.
        to: Word<AddressChange>,
        group: String,
        /// The error, or with `defended` the other host's MAC address.
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
        /// Number of attempts so far, after a failure.
        #[serde(skip_serializing_if = "Option::is_none")]
        attempts: Option<u32>,
    },
    /// This node acquired or lost the lease of a group.
    Lease {
        group: String,
        to: Word<LeaseChange>,
        /// Why, as text.
        reason: String,
    },
    /// The gate of a VIP opened or closed. A drain passes a closed gate.
    Gate {
        address: String,
        to: Word<GateState>,
        /// Which of the two changed it.
        by: Word<GateActor>,
        #[serde(default)]
        group: String,
    },
    /// This node's vote for a group changed.
    Vote {
        group: String,
        /// The epoch of the vote; 0 for none.
        epoch: u64,
        /// The node that it votes for; `null` for none.
        candidate: Option<String>,
    },
    /// A network interface of the configuration changed on this node.
    Interface {
        interface: String,
        /// `up` and `down` follow the carrier. `renewed`: xbeat has set it up again.
        to: Word<InterfaceChange>,
        /// The interface index; 0 if the interface does not exist.
        index: u32,
        /// The receive mode, if the interface carries a link.
        #[serde(rename = "receives", skip_serializing_if = "Option::is_none")]
        receive_mode: Option<String>,
        /// The gate of its VIPs, if it has any: `kernel`, `userspace` or `missing`.
        #[serde(skip_serializing_if = "Option::is_none")]
        gate: Option<String>,
    },
    /// A serial device of this node was opened or lost.
    Line {
        device: String,
        link: String,
        to: Word<LineState>,
        /// Why it was lost.
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// An unlisted node joined, or was added, removed or refused; or two hosts have one node's ID.
    Node {
        node: String,
        /// The node's ID.
        id: u8,
        /// Any node is `duplicated` while two hosts have its ID, and then `unique` again.
        to: Word<NodeChange>,
        /// The details, such as why it was refused.
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// Fencing of a node was requested or has ended, or its fence device changed state.
    Fence {
        node: String,
        /// `off`: fencing succeeded. `spared`: it was cancelled, because the node returned. `failed`: its
        /// result is unknown. `unavoidable`: this node cannot remove a VIP that it may not serve. Its
        /// watchdog resets it; without one, **power it off**.
        to: Word<FenceChange>,
        /// The details, as text.
        reason: String,
    },
    /// The state of a ping group changed.
    Ping { group: String, from: Word<PingState>, to: Word<PingState> },
    /// A BGP session of this node is `established` or `idle`. Failed retries are not reported.
    Bgp {
        /// The router, as in `bgp` of the status.
        router: String,
        to: Word<SessionState>,
        /// Why it is down or unusable.
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// The combined state of a group's services changed.
    Services {
        group: String,
        from: Word<ServicesState>,
        to: Word<ServicesState>,
        /// The problem and its remedy.
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// A service's state changed.
    Service {
        group: String,
        service: String,
        from: Word<Phase>,
        to: Word<Phase>,
        /// Why it failed, as its resource agent reported it.
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// A health check passed or failed.
    Check {
        group: String,
        check: String,
        to: Word<CheckState>,
        /// Why it failed.
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// The replication state of a database changed, on this node or on one of its replicas.
    Database { group: String, service: String, node: String, to: Word<InstanceState> },
    /// The primary's commit mode changed.
    Commits {
        group: String,
        service: String,
        /// Commits now wait for a replica (`replicated`), or do not (`alone`).
        to: Word<Commits>,
    },
    /// A supervised program (`[[program]]`) started or ended.
    Program {
        /// The program's command.
        program: String,
        to: Word<ProgramState>,
        /// Why it ended.
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// A hook failed. This event is not passed to hooks.
    Hook {
        /// The hook's command.
        hook: String,
        /// Always `failed`.
        to: String,
        /// Why it failed.
        reason: String,
    },
    /// The etcd that breaks ties in a two-node cluster was reached or lost.
    Etcd {
        to: Word<ConnectionState>,
        /// Why it was lost.
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// The executor, which runs services, checks, hooks and programs, was reached or lost.
    Executor {
        to: Word<ConnectionState>,
        /// Why it was lost.
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// Maintenance mode, a group's reservation or the reboot lock changed.
    Maintenance {
        /// The mode is `on` or `off`. `group` is `reserved` for its holder, or `free` again. `reboots`:
        /// `node` has the reboot lock. `back`: the lock is free.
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
        /// Number of connections that were reset.
        count: u32,
    },
    /// `node` has begun to drain its connections. With an `outcome`, that has ended or was impossible.
    Drain {
        group: String,
        node: String,
        /// Number of connections that are left on `node`.
        connections: u32,
        /// How the drain ended; `null` when it begins.
        outcome: Option<Word<DrainOutcome>>,
    },
    /// The number of long-lived clients that have not reconnected since this node took the group changed.
    ClientsMissing {
        group: String,
        /// Number of missing clients.
        count: u64,
    },
    /// Some clients will get no TCP reset after a failover.
    Connections {
        /// There are too many connections (`full`), or the firewall drops the packets (`forbidden`).
        to: Word<ConnectionsChange>,
        #[serde(skip_serializing_if = "Option::is_none")]
        group: Option<String>,
        /// The details, as text.
        reason: String,
    },
    /// The keys, the configuration or the voters changed.
    Config {
        /// `keys`, `configuration` or `voters`.
        what: String,
        /// `reloaded` or `refused`; which parts a restart applies; or what happens to removed services. A
        /// peer's configuration `differs`, or `agrees` again. For `voters`: the voters and the next change.
        to: String,
        /// The details, such as why it was refused.
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<String>,
    },
    /// An event of this agent itself. It has one of the following forms.
    #[serde(rename = "self")]
    Agent(AgentEvent),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum AgentEvent {
    /// Another host uses this node's ID:
    DuplicateNode {
        /// Always `rival`.
        to: String,
        /// The other host's address; absent over a serial line.
        #[serde(skip_serializing_if = "Option::is_none")]
        address: Option<String>,
        /// The interface or serial link on which its heartbeat arrived.
        #[serde(skip_serializing_if = "Option::is_none")]
        interface: Option<String>,
        /// The incarnation in its heartbeat.
        incarnation: u64,
    },
    /// The agent's state changed:
    State {
        /// `started`, `resumed` (after a restart), `restarting`, `stopping` (in maintenance mode), `leaving`
        /// or `ended`. Or a text: the groups that stop with this node, or a watchdog error.
        to: String,
        /// The host's boot ID, with `started` and `resumed`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        boot: Option<String>,
    },
    /// This node gained or lost quorum:
    Quorum {
        /// Whether it has quorum now.
        quorum: bool,
    },
    /// The agent woke up late:
    Late {
        /// The delay of its realtime thread.
        lateness_us: u64,
    },
    /// Events were lost, because the reader was too slow:
    Missed {
        /// Number of lost events.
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
