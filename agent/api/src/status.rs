//! The document that `xbeat status --json` prints. This is a stable format: fields are only added, at the end
//! of each object. The CLI's tables and the metrics are derived from it.

use std::collections::BTreeMap;
use std::time::Duration;

use agent_common::{Fault, Progress, Release};
use agent_core::config::GateKind;
use agent_core::{GroupState, LinkState, PeerState, Reason};
use agent_kernel::sched::SchedulingClass;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::bgp::SessionStatus;
use crate::databases::DatabaseStatus;
use crate::drain::DrainStatus;
use crate::heartbeat_gaps::LateStatus;
use crate::notifications::{Alarm, DeliveryStatus};
use crate::problem::Code;
use crate::problem_status::ProblemStatus;
use crate::sentence::{RunOn, Sentence};
use crate::services::{EtcdStatus, ExecutorStatus, FenceStatus, HookStatus, ProgramStatus, ServicesStatus};
use crate::states::{InterfaceState, LineState, PingState, Word};
use crate::time::{micros, millis};
use crate::transitions::GroupTransition;
use crate::version::{self, UnsupportedRelease};
use crate::voters::Voters;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// This node's name.
    pub node: String,
    /// The cluster's name.
    pub cluster: String,
    /// Whether this node is in a majority, or its `policy` lets it decide alone.
    pub quorum: bool,
    /// What blocks the VIPs that this node may not serve: the kernel, or only the agent (`userspace`).
    pub gate: Word<GateKind>,
    /// The receive mode of each interface: `native`, `generic`, `tcx` or `socket`.
    pub xdp: BTreeMap<String, String>,
    /// Every node, including this one.
    pub nodes: Vec<NodeStatus>,
    /// Every group, in this node's view.
    pub groups: Vec<GroupStatus>,
    /// The thread that sends heartbeats and decides on failovers.
    pub realtime: Realtime,
    /// Number of rejected heartbeats by reason. Zero counts are omitted.
    pub rejected: BTreeMap<String, u64>,
    /// The last heartbeat that the kernel rejected, by reason.
    pub last_refused: BTreeMap<String, RefusedStatus>,
    /// Why sending the last heartbeat failed, by link.
    #[serde(default)]
    pub send_failures: BTreeMap<String, String>,
    /// A number that increases each time this node's agent starts. `xbeat restart` keeps it.
    pub incarnation: u64,
    /// Whether maintenance mode is on.
    pub maintenance: bool,
    /// Whether this node is leaving the cluster.
    pub leaving: bool,
    /// The release of the running agent.
    pub version: String,
    /// The packets that the gate dropped. VIPs without drops are omitted.
    pub gate_drops: Vec<GateDrops>,
    /// This node's serial lines.
    pub lines: Vec<LineStatus>,
    /// The agent's process, and its restarts.
    pub process: ProcessStatus,
    /// The interfaces that this node's links and VIPs use.
    pub interfaces: Vec<InterfaceStatus>,
    /// The ping groups.
    pub pings: Vec<PingStatus>,
    /// The current voters, and any pending change.
    pub voters: Voters,
    /// The process that runs services, checks, hooks and programs; `null` if it has nothing to run.
    pub executor: Option<ExecutorStatus>,
    /// The supervised programs (`[[program]]`).
    pub programs: Vec<ProgramStatus>,
    /// The etcd that breaks ties; `null` without `tie_break = "etcd"`.
    pub etcd: Option<EtcdStatus>,
    /// The text of each root cause in `problem_details` with a severity above `info`. Empty if every group is
    /// served and would survive the next failure.
    pub problems: Vec<String>,
    /// The commit that the agent was built from; `null` if unknown, as in a debug build.
    pub commit: Option<String>,
    /// Hooks that have left processes in the background.
    pub hooks: Vec<HookStatus>,
    /// Which groups would be down if this node stopped, and why; `null` if other nodes can take over.
    pub stop_warning: Option<String>,
    /// The node that requests or holds the reboot lock, in this node's view. It keeps the lock until it has
    /// rejoined.
    #[serde(rename = "reboots")]
    pub reboot_lock: Option<String>,
    /// The problems that trigger notifications.
    pub alarms: Vec<Alarm>,
    /// The delivery status of each `[[notice]]` on this node.
    pub notices: Vec<DeliveryStatus>,
    /// The suggested commands for each entry of `problems`, in the same order.
    pub commands: Vec<Vec<CommandStatus>>,
    /// Every problem with its code, the most severe cause first, each followed by its effects.
    pub problem_details: Vec<ProblemStatus>,
    /// When this node saw maintenance mode begin; `null` while it is off.
    pub maintenance_since: Option<Timestamp>,
    /// This node's BGP sessions.
    pub bgp: Vec<SessionStatus>,
    /// The configured `max_deadtime`; `null` without it.
    #[serde(rename = "max_deadtime_ms", with = "millis")]
    pub max_deadtime: Option<Duration>,
    /// Sentences with the addresses of missing clients. Only the CLI adds them, for operators, because
    /// readers and the web page get this status too.
    #[serde(skip)]
    pub named_clients: Vec<String>,
    /// The last lines that failed units logged. Only `xbeat status` adds them, since they may contain secrets.
    #[serde(skip)]
    pub log_lines: Vec<String>,
}

/// A command in the text of a problem. Its fixed words come from xbeat's code, and names in it are
/// shell-quoted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CommandStatus {
    /// A shell command. Names in it are quoted, and nothing comes from a program's output or a file.
    pub command: String,
    /// Run it on each of these. If there are none, the problem explains how to choose one.
    pub nodes: Vec<String>,
}

impl Status {
    pub fn find_node(&self, name: &str) -> Option<&NodeStatus> {
        self.nodes.iter().find(|node| node.name == name)
    }

    pub fn find_group(&self, name: &str) -> Option<&GroupStatus> {
        self.groups.iter().find(|group| group.name == name)
    }

    /// Refuses a cluster in which this agent, or a peer that is up, runs an unsupported release.
    pub fn require_supported(&self) -> Result<(), UnsupportedRelease> {
        version::require_supported(&self.node, &self.version)?;
        let up = self.nodes.iter().filter(|node| self.is_node_up(&node.name));
        let mut known = up.filter_map(|node| Some((&node.name, node.version.as_ref()?)));
        known.try_for_each(|(node, version)| version::require_supported(node, version))
    }

    /// Returns whether there is a problem with this code and this group.
    pub fn has_problem(&self, code: Code, group: Option<&str>) -> bool {
        self.problem_details
            .iter()
            .any(|problem| problem.is(code) && problem.subject.group.as_deref() == group)
    }

    /// Sets `problems` and `commands`. Call it last, because it needs the list of nodes.
    pub fn set_problems(&mut self, problems: Vec<Sentence>) {
        self.commands = problems.iter().map(|problem| self.resolve_commands(problem)).collect();
        self.problems = problems.into_iter().map(String::from).collect();
    }

    /// Returns the commands in a problem's text, each with the nodes on which to run it.
    pub fn resolve_commands(&self, problem: &Sentence) -> Vec<CommandStatus> {
        let commands = problem.commands().iter().map(|command| CommandStatus {
            command: command.line.clone(),
            nodes: match &command.run_on {
                RunOn::Here => vec![self.node.clone()],
                RunOn::On(nodes) => nodes.clone(),
                RunOn::OnEachNode => self.nodes.iter().map(|node| node.name.clone()).collect(),
                RunOn::OnSomeNode => Vec::new(),
            },
        });
        commands.collect()
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    pub name: String,
    /// `unknown` until its first heartbeat, and `late` once it is silent for `warntime`. This node itself is
    /// `up` or `leaving`.
    pub state: Word<PeerState>,
    /// Whether it votes and never serves.
    pub witness: bool,
    /// The incarnation of its agent; 0 if no heartbeat has arrived yet.
    pub incarnation: u64,
    /// Time since its last valid heartbeat; 0 for this node, and `null` if there was none.
    #[serde(rename = "last_heard_ms", with = "millis")]
    pub last_seen: Option<Duration>,
    /// Its deadtime in force, which `max_deadtime` or a restart may have lengthened; `null` if it was never
    /// seen.
    #[serde(rename = "deadtime_ms", with = "millis", default)]
    pub deadtime: Option<Duration>,
    /// The links that this node shares with it; none for this node itself.
    pub links: Vec<LinkStatus>,
    /// Whether it joined without being listed. It has no vote.
    pub joined: bool,
    /// Number of ping groups that it reaches.
    pub score: u8,
    /// Human-readable names of the configuration parts that differ from this node's.
    pub differs: Vec<String>,
    /// Whether its last heartbeat was delayed by a deadtime or more. Such heartbeats are ignored.
    pub delayed: bool,
    /// Whether it considers this node dead, because it receives no heartbeats from it.
    #[serde(rename = "deaf", default)]
    pub considers_us_dead: bool,
    /// Set while a new report of its problems is in transit.
    #[serde(skip)]
    pub is_reporting: bool,
    /// Its fence devices; `null` if it has none. For this node, it is set only while a device denies it its
    /// disks.
    pub fence: Option<FenceStatus>,
    /// The release that it runs; `null` until it has reported one, which takes up to a second.
    pub version: Option<String>,
    /// Whether the node was stopped cleanly, and serves nothing.
    #[serde(default)]
    pub stopped: bool,
    /// Each group that would be affected if it stopped now.
    #[serde(rename = "if_stops", default)]
    pub stop_impacts: Vec<StopImpact>,
    /// Its late heartbeats. Absent unless it was late in the last hour.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub late: Option<LateStatus>,
    /// The newest release in the cluster, if this node has been running an older one for a long time.
    #[serde(skip)]
    pub newer: Option<Release>,
    /// Number of accepted heartbeats, without duplicates. Only for the metrics.
    #[serde(skip)]
    pub heartbeats: u64,
}

/// The effect on a group if a given node stopped now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StopImpact {
    pub group: String,
    /// The node that would take over; `null` if none could.
    pub next: Option<String>,
    /// Human-readable reason why no node could.
    pub reason: Option<String>,
    /// The node on which that cause lies.
    #[serde(skip)]
    pub blamed: Option<String>,
}

/// A heartbeat that the kernel rejected.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RefusedStatus {
    /// The source address.
    pub sender: String,
    /// Time since it arrived.
    #[serde(rename = "ago_ms", with = "millis")]
    pub ago: Option<Duration>,
    /// The node that has the sender's address on a link; `null` if the configuration names none.
    pub node: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LinkStatus {
    /// Kind and interface, as `ucast:eth0`.
    pub link: String,
    pub state: Word<LinkState>,
    /// The round-trip time; `null` until measured.
    #[serde(rename = "rtt_us", with = "micros")]
    pub rtt: Option<Duration>,
    /// The fraction of heartbeats lost in the last 8 s, or since the link was last dead.
    pub loss: f64,
    /// The destination UDP port of heartbeats; `null` on a serial line.
    pub port: Option<u16>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupStatus {
    pub name: String,
    /// The state on this node.
    pub state: Word<GroupState>,
    /// The holder, in this node's view; `null` if there is none.
    #[serde(rename = "owner")]
    pub holder: Option<String>,
    /// The epoch of the holder's lease; 0 for none.
    pub epoch: u64,
    /// Time until this node's lease expires. It is `null` on other nodes than the holder, and while the group
    /// is reserved in maintenance mode.
    #[serde(rename = "lease_ms", with = "millis")]
    pub lease: Option<Duration>,
    /// The VIPs, with their prefix lengths.
    pub addresses: Vec<String>,
    /// Human-readable reason why this node does not serve the group.
    pub reason: Option<String>,
    /// The nodes known to vote as this node does.
    pub votes: Vec<String>,
    /// Nodes that serve the group only as a last resort: they are on standby, or it has just failed there.
    pub standby: Vec<String>,
    /// Whether `xbeat takeover` or `xbeat switchover` placed the group, so that it does not fail back.
    #[serde(rename = "taken_over")]
    pub is_pinned: bool,
    /// VIPs that are withheld because the configurations differ, and another node may have them in another
    /// group.
    pub waiting: Vec<String>,
    /// On the holder: nodes that may still run the exclusive services, and for which it waits.
    pub may_run: Vec<String>,
    /// Nodes that are not cleanly stopped, because a resource of the group is in use there outside xbeat.
    #[serde(skip)]
    pub used_externally: Vec<String>,
    /// Whether a switchover was cancelled because the services did not stop.
    #[serde(skip)]
    pub switchover_failed: bool,
    /// Maximum remaining wait until the watchdogs reset the nodes in `may_run`.
    #[serde(rename = "watchdogs_ms", with = "millis")]
    pub watchdog_wait: Option<Duration>,
    /// The only node that may hold the group: in maintenance mode, or because it alone has the newest data.
    #[serde(rename = "reserved")]
    pub reserved_for: Option<String>,
    /// This node's services and checks; `null` if it has none for the group.
    pub services: Option<ServicesStatus>,
    /// Nodes that could take over immediately, with all VIPs and no known obstacle.
    pub ready: Vec<String>,
    /// Nodes that would be tried too, despite a known obstacle.
    pub doubtful: Vec<String>,
    /// A stable identifier for `reason`.
    pub reason_code: Option<Word<Reason>>,
    /// The holder's state; `null` without a holder. Clients are served only in `serving`. In `waiting`, the
    /// services may still run on another node. In `stuck`, a service does not stop.
    pub progress: Option<Word<Progress>>,
    /// How long this node has seen that `progress`.
    #[serde(rename = "progress_ms", with = "millis")]
    pub progress_time: Option<Duration>,
    /// Other nodes on which the group fails, so that they serve it only as a last resort.
    pub failing: Vec<String>,
    /// The peer in a two-node cluster, if it is unreachable and may be serving the group too (split brain).
    #[serde(rename = "perhaps")]
    pub may_also_serve: Vec<String>,
    /// A past split brain: two nodes served the group while they were partitioned.
    #[serde(rename = "both_served")]
    pub split_brain: Option<SplitBrainStatus>,
    /// The last failover, switchover or interruption, as in the `moved` event.
    #[serde(rename = "last_move")]
    pub last_transition: Option<GroupTransition>,
    /// Time since `last_move`.
    #[serde(rename = "last_move_ms", with = "millis")]
    pub last_transition_time: Option<Duration>,
    /// Number of client TCP connections to the holder; absent while unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connections: Option<u64>,
    /// The group's `probe_port`; absent without one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub probe_port: Option<u16>,
    /// The group's replicated databases.
    pub databases: Vec<DatabaseStatus>,
    /// The peers' reports on the group. Peers without problems are omitted.
    #[serde(rename = "remarks")]
    pub peer_reports: Vec<PeerReportStatus>,
    /// VIPs that this node cannot add. It serves the group without them, or would.
    pub missing: Vec<MissingAddress>,
    /// VIPs that another node's configuration lacks. That node serves the group without them, or would.
    pub unlisted: Vec<UnlistedAddress>,
    /// Human-readable failures of this node's reachability probes of the group.
    #[serde(rename = "outside")]
    pub probe_failures: Vec<String>,
    /// On the holder: number of long-lived clients that have not reconnected since it took the group.
    pub missing_clients: u64,
    /// The group's `alert_missing_clients`.
    #[serde(skip)]
    pub alerts_missing_clients: bool,
    /// Whether the group has services or checks on any node.
    #[serde(skip)]
    pub has_services: bool,
    /// Whether clients depend on the holder's agent, for BGP or a probe port.
    #[serde(skip)]
    pub needs_agent: bool,
    /// The nodes that may serve the group.
    #[serde(skip)]
    pub eligible: Vec<String>,
    /// Whether a peer votes for a node that it can reach and this node cannot. That node may hold the group.
    #[serde(skip)]
    pub has_hidden_candidate: bool,
    /// The nodes that rank lower because of a fault, the healthiest first. Absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub health: Vec<NodeHealth>,
    /// The running drain, or else the last one since the agent started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain: Option<DrainStatus>,
    /// `true` after `xbeat standby --keep` on this node; otherwise absent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub standby_kept: bool,
}

/// The reasons why a node ranks lower for a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeHealth {
    pub node: String,
    /// Its faults, the worst first.
    pub faults: Vec<Word<Fault>>,
    /// The total weight of the failing checks.
    pub failed_weight: u16,
    /// Whether the faults are past ones, for which the node gave the group up.
    pub probation: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MissingAddress {
    pub address: String,
    /// Human-readable reason.
    pub reason: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UnlistedAddress {
    pub node: String,
    pub address: String,
}

impl GroupStatus {
    /// Returns the nodes that the group could be moved to, the best first.
    pub fn successors(&self) -> impl Iterator<Item = &str> {
        self.ready.iter().chain(&self.doubtful).map(String::as_str)
    }

    /// Describes the addresses that this node cannot add, grouped by reason.
    pub fn missing_text(&self) -> Option<String> {
        let mut by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for MissingAddress { address, reason } in &self.missing {
            by_reason.entry(reason).or_default().push(address);
        }
        let reasons = by_reason.iter();
        let reasons = reasons
            .map(|(reason, addresses)| format!("{} cannot be added: {reason}", addresses.join(" and ")));
        (!self.missing.is_empty()).then(|| reasons.collect::<Vec<_>>().join("; "))
    }

    /// Returns the addresses that the configuration of `node` lacks.
    pub fn unlisted_on(&self, node: &str) -> Vec<&str> {
        self.unlisted
            .iter()
            .filter(|unlisted| unlisted.node == node)
            .map(|unlisted| unlisted.address.as_str())
            .collect()
    }
}

/// A peer's human-readable report on a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerReportStatus {
    pub node: String,
    /// The problem that keeps the group from running there; `null` if there is none.
    #[serde(rename = "obstacle")]
    pub blocker: Option<String>,
    /// Warnings.
    #[serde(rename = "caveats")]
    pub warnings: Vec<String>,
    /// Its failed reachability probes.
    #[serde(rename = "outside")]
    pub probe_failures: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SplitBrainStatus {
    /// How long both nodes served the group.
    #[serde(rename = "lasted_ms", with = "millis")]
    pub lasted: Option<Duration>,
    /// Time since it ended.
    #[serde(rename = "ended_ms", with = "millis")]
    pub ended: Option<Duration>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Realtime {
    /// Its scheduling policy.
    pub scheduling: Word<SchedulingClass>,
    /// Whether the agent's memory is locked.
    pub memory_locked: bool,
    /// Maximum wake-up latency of the realtime thread.
    pub lateness_max_us: u64,
}

/// Packets that the gate of an address dropped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GateDrops {
    pub address: String,
    /// Number of dropped packets to the VIP.
    pub ingress: u64,
    /// Number of dropped packets from the VIP.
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
    /// The process ID, which `xbeat restart` does not change.
    pub pid: u32,
    /// Start time in CLOCK_MONOTONIC. A restart changes it.
    pub started_ns: u64,
    /// Number of in-place restarts since the last cold start.
    pub restarts: u64,
    /// `carried` if the process started from the previous one's state, otherwise `fresh`.
    #[serde(rename = "begun")]
    pub start_mode: String,
    /// Why the saved state was not used.
    pub reason: Option<String>,
    /// Time between the previous process's last heartbeat and this one's first.
    pub pause_us: Option<u64>,
    /// Number of aborted restarts.
    pub failures: u64,
    /// The error of the last aborted restart.
    pub failure: Option<String>,
    /// Why it cannot write to its `state_dir`.
    pub cannot_save: Option<String>,
    /// Whether another agent has the same `state_dir`.
    #[serde(default)]
    pub shares_state: bool,
    /// Files that were modified after the agent read them. They take effect at the next reload or start.
    #[serde(rename = "unread", default)]
    pub modified_files: Vec<ModifiedFile>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ModifiedFile {
    pub file: String,
    /// Human-readable names of the changed configuration parts.
    pub parts: Vec<String>,
    /// The error that would prevent an agent from starting with this file.
    pub error: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InterfaceStatus {
    pub name: String,
    /// `down` is administratively down, or without a carrier.
    pub state: Word<InterfaceState>,
    /// The interface index; `null` if the interface does not exist.
    pub index: Option<u32>,
    /// The receive mode, as in `xdp`; `null` if the interface does not exist or carries no link.
    #[serde(rename = "receives")]
    pub receive_mode: Option<String>,
    /// The reason for that mode: `configured`, `default`, `inherited` (from an earlier agent), `occupied` (by
    /// another XDP program), `refused`, `no_ethernet`, `any_interface` (routed) or `no_bpf`.
    #[serde(rename = "receives_reason", default)]
    pub receive_mode_reason: Option<String>,
    /// The gate of its VIPs: `kernel`, `userspace`, or `missing` (none is served); `null` without a VIP.
    pub gate: Option<String>,
    /// The links that are usable on it.
    pub links: Vec<String>,
    /// Whether it is administratively down, as opposed to having no carrier.
    #[serde(rename = "set_down", default)]
    pub is_admin_down: bool,
    /// Whether an `ingress` qdisc prevents attaching the gate, or its egress half.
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
    /// Time since any target last replied.
    #[serde(rename = "last_reply_ms", with = "millis")]
    pub last_reply: Option<Duration>,
    /// The hosts that are pinged.
    pub targets: Vec<TargetStatus>,
    /// Time added to this node's deadtime because this group breaks ties and replies slowly.
    #[serde(default)]
    pub deadtime_longer_ms: u64,
    /// Set if the group is the tie-break of a two-node cluster, and does not reply.
    #[serde(skip)]
    pub is_silent_tie_break: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetStatus {
    pub address: String,
    pub state: Word<PingState>,
    /// The last round-trip time; `null` before the first reply.
    #[serde(rename = "rtt_us", with = "micros")]
    pub rtt: Option<Duration>,
}
