//! Formats events as text for the log, `xbeat events` and `xbeat top`. The important part comes first,
//! because a terminal may truncate the line.

use std::time::Duration;

use crate::executor::protocol::Commits;
use crate::executor::service::Phase;
use agent_core::{GateActor, GroupState, LinkState, PeerState, ServicesState};

use crate::clients::missing_count_text;
use crate::drain;
use crate::event::{AgentEvent, Event, EventKind};
use crate::states::Word::{self, Known, Other};
use crate::states::{
    AddressChange, CheckState, ConnectionState, FenceChange, GateState, InstanceState, InterfaceChange,
    LeaseChange, LineState, MaintenanceChange, NodeChange, PingState, ProgramState,
};
use crate::time::{outage, span};
use crate::transitions::accuracy_suffix;

impl Event {
    /// Formats the event as one line, without a newline and without the time.
    pub fn to_text(&self) -> String {
        match &self.kind {
            EventKind::Peer { peer, to, incarnation: Some(incarnation), .. } => {
                format!("node {peer}: its agent was restarted ({to}, incarnation {incarnation})")
            }
            EventKind::Peer { peer, from, to, silent_us, deadtime_ms, incarnation: None, .. } => {
                format!("node {peer} {}", peer_text([from, to], *silent_us, *deadtime_ms))
            }
            EventKind::Link { peer, link, to, .. } => format!("node {peer} {}", link_text(link, to)),
            EventKind::Group { group, from, to, holder, epoch } => {
                group_text(group, (from != to).then_some(to), holder.as_deref(), Some(*epoch))
            }
            EventKind::Late(gap) => format!("node {}", gap.to_text()),
            EventKind::Moved(transition) => transition.to_text(),
            EventKind::SplitBrain { group, node, lasted_ms } => split_brain_text(group, node, *lasted_ms),
            EventKind::Outage { group, from, to, lasted_ms, accuracy } => {
                outage_text(group, from, to, *lasted_ms, accuracy_suffix(accuracy.as_ref()))
            }
            EventKind::Address { address, to, group, reason, attempts } => {
                format!("address {address} of {group} {}", address_change_text(to, reason, *attempts))
            }
            EventKind::Lease { group, to, reason } => format!("{}: {reason}", lease_text(group, to)),
            EventKind::Gate { address, to, by, group } => {
                format!("packets for {address} of {group} {}", gate_text(to, by))
            }
            EventKind::Vote { group, epoch, candidate } => vote_text(group, *epoch, candidate.as_deref()),
            EventKind::Interface { interface, to, index, receive_mode, gate } => {
                let sockets = interface_details_text(*index, receive_mode.as_deref(), gate.as_deref());
                format!("interface {interface} {}{sockets}", interface_text(to))
            }
            EventKind::Line { device, to, reason, .. } => {
                format!("serial line {device} {}{}", serial_line_text(to), reason_suffix(reason))
            }
            EventKind::Node { node, id, to, reason } => {
                format!("node {node} (id {id}) {}{}", node_text(to), reason_suffix(reason))
            }
            EventKind::Fence { node, to, reason } => format!("{}: {reason}", fence_text(node, to)),
            EventKind::Ping { group, to, .. } => format!("ping group {group} {}", ping_text(to)),
            EventKind::Bgp { router, reason, .. } => bgp_text(router, reason.as_deref()),
            EventKind::Services { group, to, reason, .. } => services_text(group, to, reason.as_deref()),
            EventKind::Service { group, service, to, reason, .. } => {
                format!("{service} of {group} {}", service_change_text(to, reason.as_deref()))
            }
            EventKind::Check { group, check, to, reason } => {
                format!("check {check} of {group} {}{}", check_text(to), reason_suffix(reason))
            }
            EventKind::Database { group, service, node, to } => {
                format!("database {service} of {group}: {node} {}", replication_text(to))
            }
            EventKind::Commits { group, service, to } => {
                format!("database {service} of {group}: commits {}", commits_text(to))
            }
            EventKind::Program { program, to, reason } => {
                format!("program {program} {}{}", program_text(to), reason_suffix(reason))
            }
            EventKind::Hook { hook, to, reason } => format!("hook {hook} {to}: {reason}"),
            EventKind::Etcd { to, reason } => etcd_text(to) + &reason_suffix(reason),
            EventKind::Executor { to, reason } => executor_text(to, reason.as_deref()),
            EventKind::Maintenance { to, group, node, user } => {
                let by = user.as_ref().map_or_default(|user| format!(" (by {user})"));
                maintenance_text(to, group.as_deref(), node.as_deref()) + &by
            }
            EventKind::ConnectionsEnded { group, node, count } => connections_ended_text(group, node, *count),
            EventKind::Drain { group, node, connections: count, outcome } => {
                drain::describe(group, node, *count, outcome.as_ref())
            }
            EventKind::ClientsMissing { group, count } => missing_clients_text(group, *count),
            EventKind::Connections { reason, .. } => reason.clone(),
            EventKind::Config { what, to, reason } => format!("{what}: {to}{}", reason_suffix(reason)),
            EventKind::Agent(event) => event.to_text(),
        }
    }

    /// Like [`Event::to_text`], without the details of the protocol: epochs, votes and the gate.
    pub fn to_brief_text(&self) -> Option<String> {
        if let EventKind::Group { group, from, to, holder, .. } = &self.kind {
            return Some(group_text(group, (from != to).then_some(to), holder.as_deref(), None));
        }
        (!matches!(self.kind, EventKind::Vote { .. } | EventKind::Gate { .. })).then(|| self.to_text())
    }
}

fn etcd_text(to: &Word<ConnectionState>) -> String {
    format!("etcd {}", connection_text(to))
}

/// Returns the reason if there is one, which is a complete sentence about the executor.
fn executor_text(to: &Word<ConnectionState>, reason: Option<&str>) -> String {
    reason.map_or_else(|| format!("the executor {}", connection_text(to)), str::to_owned)
}

fn connections_ended_text(group: &str, node: &str, count: u32) -> String {
    let (clients, were) = if count == 1 { ("client", "was") } else { ("clients", "were") };
    format!("{group}: {count} {clients} of {node} {were} told to reconnect")
}

fn missing_clients_text(group: &str, count: u64) -> String {
    if count == 0 {
        format!("{group}: no clients are missing any more")
    } else {
        format!("{group}: {}", missing_count_text(count))
    }
}

fn reason_suffix(reason: &Option<String>) -> String {
    reason.as_ref().map_or_default(|reason| format!(": {reason}"))
}

fn split_brain_text(group: &str, node: &str, lasted_ms: u64) -> String {
    let lasted = span(Duration::from_millis(lasted_ms));
    format!(
        "group {group}: split brain: this node and {node} both served it for {lasted} while they were partitioned"
    )
}

fn vote_text(group: &str, epoch: u64, candidate: Option<&str>) -> String {
    match candidate {
        Some(node) => format!("this node votes for {node} as holder of {group} (epoch {epoch})"),
        None => format!("this node has no candidate for {group}"),
    }
}

/// Describes an interface's index, receive mode and gate. `index` is 0 if the interface does not exist.
fn interface_details_text(index: u32, receive_mode: Option<&str>, gate: Option<&str>) -> String {
    if index == 0 {
        return String::new();
    }
    let receive_mode = receive_mode.map_or_default(|mode| format!(", receive mode {mode}"));
    let gate = gate.map_or_default(|gate| format!(", gate {gate}"));
    format!(" (index {index}{receive_mode}{gate})")
}

fn outage_text(group: &str, from: &str, to: &str, lasted_ms: u64, suffix: &str) -> String {
    let lasted = outage(Duration::from_millis(lasted_ms));
    let nodes = if from == to { format!("on {to}") } else { format!("between {from} and {to}") };
    format!("group {group} was not served for {lasted}{suffix}, {nodes}")
}

fn peer_text([from, to]: [&Word<PeerState>; 2], silent_us: u64, deadtime_ms: u64) -> String {
    let gap = format!("no heartbeat for {} ms", decimal_ms(silent_us));
    let is_new = *from == Known(PeerState::Unknown);
    match to {
        // The gap is unknown for a node that was never seen before.
        Known(PeerState::Up) if is_new || silent_us == 0 => "is up".to_owned(),
        Known(PeerState::Up) => format!("is up again, after {gap}"),
        Known(PeerState::Late) => format!("is late: {gap}"),
        Known(PeerState::Leaving) => "is shutting down and leaving the cluster".to_owned(),
        Known(PeerState::Dead) if is_new => "is dead: no heartbeat since this agent started".to_owned(),
        Known(PeerState::Dead) if *from == Known(PeerState::Leaving) => "has left the cluster".to_owned(),
        Known(PeerState::Dead) => format!("is dead: {gap}, deadtime {deadtime_ms} ms"),
        Known(PeerState::Unknown) => "is unknown".to_owned(),
        Other(word) => format!("is {word}"),
    }
}

fn link_text(link: &str, to: &Word<LinkState>) -> String {
    match to {
        Known(LinkState::Up) => format!("is reachable on {link}"),
        Known(LinkState::Late) => format!("is late on {link}"),
        Known(LinkState::Dead | LinkState::Unknown) => format!("is unreachable on {link}"),
        Other(word) => format!("is {word} on {link}"),
    }
}

/// Describes a change of a group. `to` is the new local state, or `None` if only the holder has changed.
fn group_text(
    group: &str,
    to: Option<&Word<GroupState>>,
    holder: Option<&str>,
    epoch: Option<u64>,
) -> String {
    let epoch = epoch.map_or_default(|epoch| format!(", epoch {epoch}"));
    let holder = holder.map_or_else(|| "no holder".to_owned(), |holder| format!("held by {holder}{epoch}"));
    let here = match to {
        None => return format!("group {group}: {holder}"),
        Some(Known(GroupState::Stopped)) => "is stopped here",
        Some(Known(GroupState::Starting)) => "is starting here",
        Some(Known(GroupState::Serving)) => "is served here",
        Some(Known(GroupState::Stopping)) => "is stopping here",
        Some(Known(GroupState::Failed)) => "has failed here",
        Some(Other(word)) => word,
    };
    format!("group {group} {here} ({holder})")
}

fn address_change_text(to: &Word<AddressChange>, reason: &Option<String>, attempts: Option<u32>) -> String {
    let attempt = attempts.map_or_default(|attempts| format!(" (attempt {attempts})"));
    format!("{}{}{attempt}", address_text(to), reason_suffix(reason))
}

fn address_text(to: &Word<AddressChange>) -> &str {
    match to {
        Known(AddressChange::Added) => "was added to this node",
        Known(AddressChange::Deleted) => "was removed from this node",
        Known(AddressChange::Announced) => "was announced (gratuitous ARP or unsolicited NA)",
        Known(AddressChange::Failed) => "could not be changed",
        Known(AddressChange::Vanished) => "has disappeared from this node",
        Known(AddressChange::Defended) => "was announced again",
        Other(word) => word,
    }
}

fn lease_text(group: &str, to: &Word<LeaseChange>) -> String {
    match to {
        Known(LeaseChange::Held) => format!("this node acquired the lease of {group}"),
        Known(LeaseChange::Lost) => format!("this node no longer holds the lease of {group}"),
        Other(word) => format!("lease of {group}: {word}"),
    }
}

fn gate_text(to: &Word<GateState>, by: &Word<GateActor>) -> String {
    match (to, by) {
        (Known(GateState::Open), _) => "pass".to_owned(),
        (Known(GateState::Closed), Known(GateActor::Kernel)) => {
            "are dropped by the kernel, because the lease expired or another node took it".to_owned()
        }
        (Known(GateState::Closed), Known(GateActor::Agent) | Other(_)) => {
            "are dropped, except during a drain".to_owned()
        }
        (Other(word), _) => word.clone(),
    }
}

fn interface_text(to: &Word<InterfaceChange>) -> &str {
    match to {
        Known(InterfaceChange::Gone) => "has disappeared",
        Known(InterfaceChange::Back) => "has appeared",
        Known(InterfaceChange::Up) => "is up",
        Known(InterfaceChange::Down) => "is down, or has no carrier",
        Known(InterfaceChange::Renewed) => "was reinitialized",
        Other(word) => word,
    }
}

fn serial_line_text(to: &Word<LineState>) -> &str {
    match to {
        Known(LineState::Open) => "is open",
        Known(LineState::Lost) => "is lost",
        Other(word) => word,
    }
}

fn node_text(to: &Word<NodeChange>) -> &str {
    match to {
        Known(NodeChange::Joined) => "has joined",
        Known(NodeChange::Added) => "was added",
        Known(NodeChange::Removed) => "was removed",
        Known(NodeChange::Refused) => "may not join",
        Known(NodeChange::Duplicated) => "runs on two hosts, and the copy must be powered off",
        Known(NodeChange::Unique) => "no longer runs on two hosts",
        Other(word) => word,
    }
}

fn fence_text(node: &str, to: &Word<FenceChange>) -> String {
    match to {
        Known(FenceChange::Requested) => format!("node {node} is being fenced"),
        Known(FenceChange::Off) => format!("node {node} is off"),
        Known(FenceChange::Cancelled) => format!("fencing of {node} was cancelled"),
        Known(FenceChange::Failed) => format!("node {node} could not be fenced"),
        Known(FenceChange::DeviceFailed) => format!("the fence device of {node} does not work"),
        Known(FenceChange::DeviceWorks) => format!("the fence device of {node} works again"),
        Known(FenceChange::SelfFence) => format!("node {node} must be reset"),
        Other(word) => format!("fencing of {node}: {word}"),
    }
}

fn bgp_text(router: &str, error: Option<&str>) -> String {
    match error {
        Some(error) => format!("BGP session with {router} is down: {error}"),
        None => format!("BGP session with {router} is established"),
    }
}

fn ping_text(to: &Word<PingState>) -> &str {
    match to {
        Known(PingState::Up) => "is reachable",
        Known(PingState::Dead) => "is unreachable",
        Known(PingState::Unknown) => "has not replied yet",
        Other(word) => word,
    }
}

/// Describes the state of a group's services. `reason` is their problem with its remedy, and replaces the
/// state.
fn services_text(group: &str, to: &Word<ServicesState>, reason: Option<&str>) -> String {
    if let Some(reason) = reason {
        return format!("services of {group}: {reason}");
    }
    let state = match to {
        Known(ServicesState::Unknown) => "are in an unknown state: the executor has not reported it",
        Known(ServicesState::Stopped) => "are stopped",
        Known(ServicesState::Starting) => "are starting",
        Known(ServicesState::Running) => "are running",
        Known(ServicesState::Stopping) => "are stopping",
        Known(ServicesState::Failed) => "have failed",
        Known(ServicesState::Stuck) => "are stuck",
        Other(word) => word,
    };
    format!("services of {group} {state}")
}

fn service_change_text(to: &Word<Phase>, reason: Option<&str>) -> String {
    reason.map_or_else(|| service_text(to).to_owned(), |reason| format!("has failed: {reason}"))
}

fn service_text(to: &Word<Phase>) -> &str {
    match to {
        Known(Phase::Unknown) => "is in an unknown state",
        Known(Phase::Stopped) => "is stopped",
        Known(Phase::Starting) => "is starting",
        Known(Phase::Running) => "is running",
        Known(Phase::Stopping) => "is stopping",
        Other(word) => word,
    }
}

fn check_text(to: &Word<CheckState>) -> &str {
    match to {
        Known(CheckState::Passed) => "passes",
        Known(CheckState::Failed) => "fails",
        Known(CheckState::Unknown) => "is not running",
        Other(word) => word,
    }
}

fn replication_text(to: &Word<InstanceState>) -> &str {
    match to {
        Known(InstanceState::Unknown) => "is in an unknown state",
        Known(InstanceState::Stopped) => "is not running the server",
        Known(InstanceState::Primary) => "is the primary",
        Known(InstanceState::Replicating) => "is replicating",
        Known(InstanceState::Disconnected) => "is no longer replicating",
        Known(InstanceState::Rewinding) => "is rewinding writes that the primary never received",
        Known(InstanceState::Cloning) => "is cloning from the primary",
        Other(word) => word,
    }
}

fn commits_text(to: &Word<Commits>) -> &str {
    match to {
        Known(Commits::Local) => "do not wait for a replica",
        Known(Commits::Replicated) => "wait for a replica",
        Known(Commits::Degraded) => "continue without a replica: none is connected",
        Other(word) => word,
    }
}

fn program_text(to: &Word<ProgramState>) -> &str {
    match to {
        Known(ProgramState::Running) => "is running",
        Known(ProgramState::Ended) => "has exited",
        Other(word) => word,
    }
}

fn connection_text(to: &Word<ConnectionState>) -> &str {
    match to {
        Known(ConnectionState::Reached) => "is reachable",
        Known(ConnectionState::Lost) => "is unreachable",
        Other(word) => word,
    }
}

fn maintenance_text(to: &Word<MaintenanceChange>, group: Option<&str>, node: Option<&str>) -> String {
    let group = group.map_or_default(|group| format!("group {group} "));
    let node = node.map_or_default(|node| format!(" for {node}"));
    match to {
        Known(MaintenanceChange::On) => "maintenance is on: failover is suspended".to_owned(),
        Known(MaintenanceChange::Off) => "maintenance is off: failover is enabled again".to_owned(),
        Known(MaintenanceChange::Reserved) => format!("{group}is reserved{node}: no other node can take it"),
        Known(MaintenanceChange::Unreserved) => format!("{group}is no longer reserved"),
        Known(MaintenanceChange::RebootLocked) => format!("the reboot lock is reserved{node}"),
        Known(MaintenanceChange::RebootUnlocked) => "the reboot lock was released".to_owned(),
        Other(word) => format!("maintenance: {group}{word}{node}"),
    }
}

impl AgentEvent {
    fn to_text(&self) -> String {
        match self {
            Self::DuplicateNode { address, interface, .. } => {
                let at = address.as_ref().map_or_default(|address| format!(" at {address}"));
                let on = interface.as_ref().map_or_default(|interface| format!(" on {interface}"));
                format!(
                    "agent: another node uses this node's id{at}{on}: give each its own [[node]], or check for a clone of \
                     this machine"
                )
            }
            Self::State { to, .. } => format!("agent: {to}"),
            Self::Quorum { quorum: true } => "this node has quorum".to_owned(),
            Self::Quorum { quorum: false } => {
                "no quorum: this node reaches too few voters to serve anything".to_owned()
            }
            Self::Late { lateness_us } => {
                format!("agent: its realtime thread woke {} ms late", decimal_ms(*lateness_us))
            }
            Self::Missed { dropped } => format!("agent: {dropped} events were dropped"),
        }
    }
}

fn decimal_ms(us: u64) -> String {
    format!("{}.{:03}", us / 1_000, us % 1_000)
}
