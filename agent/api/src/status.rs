//! What `xbeat status --json` prints. Programs read it, so it only grows, at the end of each object. The commands read it
//! back for people, and the metrics are taken from it.

use std::collections::BTreeMap;
use std::time::Duration;

use agent_common::{Progress, Release};
use agent_core::config::GateKind;
use agent_core::{GroupState, LinkState, PeerState, Reason};
use agent_kernel::sched::Granted;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::databases::DatabaseStatus;
use crate::moves::Move;
use crate::notices::{Alarm, Notices};
use crate::problem::Code;
use crate::problem_status::ProblemStatus;
use crate::sentence::{Place, Sentence};
use crate::services::{EtcdStatus, ExecutorStatus, FenceStatus, HookStatus, ProgramStatus, ServicesStatus};
use crate::silences::LateStatus;
use crate::time::{micros, millis};
use crate::voters::Voters;
use crate::words::{InterfaceState, LineState, PingState, Word};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub node: String,
    pub cluster: String,
    /// Whether this node is with a majority (or the policy's equal).
    pub quorum: bool,
    /// What shuts an address that this node may not serve: `kernel` or `userspace`.
    pub gate: Word<GateKind>,
    /// How each interface receives: `native`, `generic`, `tcx` or `socket`.
    pub xdp: BTreeMap<String, String>,
    pub nodes: Vec<NodeStatus>,
    pub groups: Vec<GroupStatus>,
    pub realtime: Realtime,
    /// Rejected frames by reason, without those that are 0.
    pub rejected: BTreeMap<String, u64>,
    /// The last heartbeat that the kernel refused for each reason.
    pub last_refused: BTreeMap<String, RefusedStatus>,
    /// By link: why the kernel did not take the last heartbeat.
    #[serde(default)]
    pub send_failures: BTreeMap<String, String>,
    pub incarnation: u64,
    /// Whether decisions are suspended.
    pub maintenance: bool,
    /// Whether this node is leaving the cluster.
    pub leaving: bool,
    pub version: String,
    /// By address, without those that dropped nothing.
    pub gate_drops: Vec<GateDrops>,
    /// This node's serial lines.
    pub lines: Vec<LineStatus>,
    pub process: ProcessStatus,
    /// This node's network interfaces that the configuration names.
    pub interfaces: Vec<InterfaceStatus>,
    pub pings: Vec<PingStatus>,
    pub voters: Voters,
    /// What runs services, checks, hooks and programs; `null` if there is nothing for it to run.
    pub executor: Option<ExecutorStatus>,
    /// Programs that are kept running beside the agent.
    pub programs: Vec<ProgramStatus>,
    /// What breaks the tie of two nodes; `null` without `tie_break = "etcd"`.
    pub etcd: Option<EtcdStatus>,
    /// The text of each cause in `problem_details` that is more than information. Empty if each group is served and survives the next failure.
    pub problems: Vec<String>,
    /// What the agent was built from; `null` for a debug build.
    pub commit: Option<String>,
    /// Hooks that have left processes in the background.
    pub hooks: Vec<HookStatus>,
    /// What nobody serves while this node is stopped in order, for people; `null` if others can take over.
    pub stop_warning: Option<String>,
    /// The only node that may reboot, as this node knows. It asks for its turn, has it, or is not back yet.
    pub reboots: Option<String>,
    /// The problems that trigger notifications.
    pub alarms: Vec<Alarm>,
    /// Of this node.
    pub notices: Vec<Notices>,
    /// For each of `problems`, in the same order: the commands in it.
    pub commands: Vec<Vec<CommandStatus>>,
    /// Every problem with its code, the most severe cause first, each followed by its effects.
    pub problem_details: Vec<ProblemStatus>,
    /// When this node saw maintenance mode begin; `null` while it is off.
    pub maintenance_since: Option<Timestamp>,
    /// Sentences that name the missing clients. Only a command adds them, for an operator: readers and the page get this status, too.
    #[serde(skip)]
    pub named_clients: Vec<String>,
    /// The last lines that failed units logged. Only `xbeat status` adds them, since they may contain secrets.
    #[serde(skip)]
    pub log_lines: Vec<String>,
}

/// A command that a problem names. Its words are xbeat's own, and names in it are quoted for a shell.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CommandStatus {
    pub command: String,
    /// On each of these nodes it is typed. Empty if people must choose one, as the problem says.
    pub nodes: Vec<String>,
}

impl Status {
    pub fn find_node(&self, name: &str) -> Option<&NodeStatus> {
        self.nodes.iter().find(|node| node.name == name)
    }

    /// Returns whether there is a problem with this code and this group.
    pub fn has_problem(&self, code: Code, group: Option<&str>) -> bool {
        self.problem_details
            .iter()
            .any(|problem| problem.is(code) && problem.subject.group.as_deref() == group)
    }

    /// Says what is wrong, once the rest is known.
    pub fn set_problems(&mut self, problems: Vec<Sentence>) {
        self.commands = problems.iter().map(|problem| self.commands_of(problem)).collect();
        self.problems = problems.into_iter().map(String::from).collect();
    }

    /// What a problem of this node names.
    pub fn commands_of(&self, problem: &Sentence) -> Vec<CommandStatus> {
        let commands = problem.commands().iter().map(|command| CommandStatus {
            command: command.line.clone(),
            nodes: match &command.place {
                Place::Here => vec![self.node.clone()],
                Place::On(nodes) => nodes.clone(),
                Place::OnEachNode => self.nodes.iter().map(|node| node.name.clone()).collect(),
                Place::OnSomeNode => Vec::new(),
            },
        });
        commands.collect()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    pub name: String,
    /// This node itself is `up` or `leaving`.
    pub state: Word<PeerState>,
    /// Whether it votes and never serves.
    pub witness: bool,
    /// 0 when never heard.
    pub incarnation: u64,
    /// Since its newest heartbeat that counts: 0 for this node.
    #[serde(rename = "last_heard_ms", with = "millis")]
    pub last_heard: Option<Duration>,
    /// The links that this node shares with it; none for this node itself.
    pub links: Vec<LinkStatus>,
    /// Whether it joined without being listed. It has no vote.
    pub joined: bool,
    /// How many ping groups it reaches.
    pub score: u8,
    /// The parts of its configuration that differ from this node's, for people.
    pub differs: Vec<String>,
    /// Whether its newest heartbeat came a deadtime late or more. Such heartbeats do not count.
    pub delayed: bool,
    /// Whether the node says that this one is dead.
    #[serde(default)]
    pub deaf: bool,
    /// Set while a new report of its problems is in transit.
    #[serde(skip)]
    pub is_reporting: bool,
    /// What can switch it off; `null` without a device.
    pub fence: Option<FenceStatus>,
    /// The release of xbeat that it runs; `null` before it has said so.
    pub version: Option<String>,
    /// Whether the node was stopped in order, and serves nothing.
    #[serde(default)]
    pub stopped: bool,
    /// What becomes of the groups if this node stops now. Empty if nothing changes.
    #[serde(default)]
    pub if_stops: Vec<IfStops>,
    /// Absent unless it was late in the last hour.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub late: Option<LateStatus>,
    /// The newest release in the cluster, if this node has long had an older one.
    #[serde(skip)]
    pub newer: Option<Release>,
    /// Heartbeats that brought something new. For the metrics only.
    #[serde(skip)]
    pub heartbeats: u64,
}

/// What becomes of a group if a certain node stops now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct IfStops {
    pub group: String,
    /// Who would take it; `null` if nobody could.
    pub next: Option<String>,
    /// Why nobody could, for people.
    pub reason: Option<String>,
    /// The node whose fault that is.
    #[serde(skip)]
    pub blamed: Option<String>,
}

/// A heartbeat that the kernel refused.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RefusedStatus {
    pub sender: String,
    #[serde(rename = "ago_ms", with = "millis")]
    pub ago: Option<Duration>,
    /// The node that has this address on a link; `null` if the configuration does not say it.
    #[serde(default)]
    pub node: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LinkStatus {
    /// Kind and interface, as `ucast:eth0`.
    pub link: String,
    pub state: Word<LinkState>,
    #[serde(rename = "rtt_us", with = "micros")]
    pub rtt: Option<Duration>,
    /// Heartbeats lost, as a fraction of those sent.
    pub loss: f64,
    /// The UDP port to which the heartbeats go; `null` on a serial line.
    #[serde(default)]
    pub port: Option<u16>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupStatus {
    pub name: String,
    /// On this node.
    pub state: Word<GroupState>,
    /// Who owns it in this node's view.
    pub owner: Option<String>,
    /// 0 for none.
    pub epoch: u64,
    /// How long this node's lease still runs; `null` also while it is reserved for this node, and does not end.
    #[serde(rename = "lease_ms", with = "millis")]
    pub lease: Option<Duration>,
    /// With their prefix lengths.
    pub addresses: Vec<String>,
    /// Why this node does not serve it, for people.
    pub reason: Option<String>,
    /// Who votes for this node's candidate, as far as this node knows.
    pub votes: Vec<String>,
    /// Nodes that serve it only if no other can: it is on standby there, or has just failed there.
    pub standby: Vec<String>,
    /// Whether `xbeat takeover` put it where it is, so that it stays there.
    pub taken_over: bool,
    /// Addresses that are not served, since another node may serve them as part of another group.
    pub waiting: Vec<String>,
    /// This node has the group, and waits: these may still run its exclusive services.
    pub may_run: Vec<String>,
    /// Nodes that are not at rest, since somebody else uses there what belongs to the group.
    #[serde(skip)]
    pub foreign: Vec<String>,
    /// Whether it stays where it is, because its services did not stop there for a planned move.
    #[serde(skip)]
    pub stays: bool,
    /// The longest that it still waits, if the watchdogs of `may_run` reset them.
    #[serde(rename = "watchdogs_ms", with = "millis")]
    pub watchdogs: Option<Duration>,
    /// In maintenance: the node for which this one has reserved it, so that no other can take it.
    pub reserved: Option<String>,
    /// What runs beside the addresses; `null` without services and checks on this node.
    pub services: Option<ServicesStatus>,
    /// Nodes that could take over now if the owner failed.
    pub ready: Vec<String>,
    /// `reason` for programs.
    pub reason_code: Option<Word<Reason>>,
    /// How far the owner is with it. Clients are served only if that is `serving`. `null` without an owner.
    pub progress: Option<Word<Progress>>,
    /// How long this node has seen that.
    #[serde(rename = "progress_ms", with = "millis")]
    pub progress_time: Option<Duration>,
    /// Other nodes on which it fails, so that they serve it only if no other can.
    pub failing: Vec<String>,
    /// The other of two nodes, if it is silent and may serve the group, too.
    pub perhaps: Vec<String>,
    /// Two nodes served it at once, while they did not hear each other.
    pub both_served: Option<BothServedStatus>,
    /// When it last went to another node, or was interrupted, and why.
    pub last_move: Option<Move>,
    /// How long ago that was.
    #[serde(rename = "last_move_ms", with = "millis")]
    pub last_move_time: Option<Duration>,
    /// Connections of clients to its owner; absent while this node does not know them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connections: Option<u64>,
    /// The services of the group that replicate.
    pub databases: Vec<DatabaseStatus>,
    /// What the other nodes say about the group, as it is there. Nodes where nothing is wrong are left out.
    pub remarks: Vec<RemarkStatus>,
    /// Addresses that this node cannot add. It serves the group without them, or would.
    pub missing: Vec<MissingAddress>,
    /// Addresses that the configuration of another node does not have: that node serves the group without them, or would.
    pub unlisted: Vec<UnlistedAddress>,
    /// What this node sees of the group as a client would, if that is wrong. For people.
    pub outside: Vec<String>,
    /// How many regular clients have not connected again since this node serves the group.
    pub missing_clients: u64,
    /// The group's `alert_missing_clients`.
    #[serde(skip)]
    pub alerts_missing_clients: bool,
    /// Whether the group has services or checks on any node.
    #[serde(skip)]
    pub has_services: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MissingAddress {
    pub address: String,
    /// For people.
    pub reason: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnlistedAddress {
    pub node: String,
    pub address: String,
}

impl GroupStatus {
    /// Which addresses this node cannot add, and why.
    pub fn missing_text(&self) -> Option<String> {
        let mut by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for MissingAddress { address, reason } in &self.missing {
            by_reason.entry(reason).or_default().push(address);
        }
        let reasons = by_reason.iter();
        let reasons = reasons.map(|(reason, of)| format!("{} cannot be added: {reason}", of.join(" and ")));
        (!self.missing.is_empty()).then(|| reasons.collect::<Vec<_>>().join("; "))
    }

    /// The addresses that the configuration of another node does not have.
    pub fn unlisted_on(&self, node: &str) -> Vec<&str> {
        self.unlisted.iter().filter(|it| it.node == node).map(|it| it.address.as_str()).collect()
    }
}

/// What another node says about a group, for people.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RemarkStatus {
    pub node: String,
    /// Why the group does not work there, or could not; `null` if it could.
    pub obstacle: Option<String>,
    /// What may do harm later.
    pub caveats: Vec<String>,
    /// As [`GroupStatus::outside`].
    pub outside: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BothServedStatus {
    #[serde(rename = "lasted_ms", with = "millis")]
    pub lasted: Option<Duration>,
    /// How long ago it ended.
    #[serde(rename = "ended_ms", with = "millis")]
    pub ended: Option<Duration>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Realtime {
    pub scheduling: Word<Granted>,
    pub memory_locked: bool,
    /// The most that the realtime thread woke behind its timer.
    pub lateness_max_us: u64,
}

/// Packets that the gate of an address dropped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateDrops {
    pub address: String,
    pub ingress: u64,
    pub egress: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LineStatus {
    pub device: String,
    pub link: String,
    pub state: Word<LineState>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ProcessStatus {
    /// Stays the same over a restart.
    pub pid: u32,
    /// CLOCK_MONOTONIC of its start. A restart changes it.
    pub started_ns: u64,
    /// Restarts in a row that kept the agent's state.
    pub restarts: u64,
    /// `carried` if it began with the state of the process before, else `fresh`.
    pub begun: String,
    /// Why it did not take the state that was handed over.
    pub reason: Option<String>,
    /// From the last heartbeat of the process before to the first of this one.
    pub pause_us: Option<u64>,
    /// Restarts that were given up, and why the last one was.
    pub failures: u64,
    pub failure: Option<String>,
    /// Why it cannot write to its `state_dir`.
    #[serde(default)]
    pub cannot_save: Option<String>,
    /// Whether another agent has the same `state_dir`.
    #[serde(default)]
    pub shares_state: bool,
    /// Files that somebody has changed since it read them. They count from the next reload or start on.
    #[serde(default)]
    pub unread: Vec<UnreadFile>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnreadFile {
    pub file: String,
    /// What is different in the configuration, for people.
    pub parts: Vec<String>,
    /// Why no agent could start with it.
    pub error: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterfaceStatus {
    pub name: String,
    pub state: Word<InterfaceState>,
    /// `null` when it is gone.
    pub index: Option<u32>,
    /// As in [`Status::xdp`]; `null` when it is gone, or carries no link.
    pub receives: Option<String>,
    /// Why it receives so: see `docs/status.md`. Absent before 0.4.0.
    #[serde(default)]
    pub receives_reason: Option<String>,
    /// What guards the service addresses on it: `kernel`, `userspace` or `missing`, and then none is served; `null` if the
    /// configuration has none there.
    pub gate: Option<String>,
    /// The links that work on it.
    pub links: Vec<String>,
    /// Whether it is down because somebody has set it down. Otherwise it has no carrier.
    #[serde(default)]
    pub set_down: bool,
    /// Whether an `ingress` qdisc keeps the gate, or its outgoing half, from it.
    #[serde(default)]
    pub ingress_qdisc: bool,
    /// Whether a link of the configuration names it.
    #[serde(skip)]
    pub carries_heartbeats: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PingStatus {
    pub name: String,
    pub state: Word<PingState>,
    /// Since any target last replied.
    #[serde(rename = "last_reply_ms", with = "millis")]
    pub last_reply: Option<Duration>,
    pub targets: Vec<TargetStatus>,
    /// How much longer this node's deadtime is because this group breaks the tie and replies slowly.
    #[serde(default)]
    pub deadtime_longer_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetStatus {
    pub address: String,
    pub state: Word<PingState>,
    #[serde(rename = "rtt_us", with = "micros")]
    pub rtt: Option<Duration>,
}
