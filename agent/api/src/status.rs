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
use crate::voters::Voters;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    pub node: String,
    pub cluster: String,
    /// Whether this node has quorum, by a majority or by the configured tie-break.
    pub quorum: bool,
    /// Where the gate runs that blocks virtual IPs which this node may not serve: `kernel` or `userspace`.
    pub gate: Word<GateKind>,
    /// The receive mode of each interface: `native`, `generic`, `tcx` or `socket`.
    pub xdp: BTreeMap<String, String>,
    pub nodes: Vec<NodeStatus>,
    pub groups: Vec<GroupStatus>,
    pub realtime: Realtime,
    /// Number of rejected frames by reason. Zero counts are omitted.
    pub rejected: BTreeMap<String, u64>,
    /// The last heartbeat that the kernel rejected, by reason.
    pub last_refused: BTreeMap<String, RefusedStatus>,
    /// Why sending the last heartbeat failed, by link.
    #[serde(default)]
    pub send_failures: BTreeMap<String, String>,
    pub incarnation: u64,
    /// Whether maintenance mode is on.
    pub maintenance: bool,
    /// Whether this node is leaving the cluster.
    pub leaving: bool,
    pub version: String,
    /// Dropped packets by address. Addresses without drops are omitted.
    pub gate_drops: Vec<GateDrops>,
    /// This node's serial lines.
    pub lines: Vec<LineStatus>,
    pub process: ProcessStatus,
    /// This node's network interfaces that the configuration names.
    pub interfaces: Vec<InterfaceStatus>,
    pub pings: Vec<PingStatus>,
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
    /// The commit that the agent was built from; `null` for a debug build.
    pub commit: Option<String>,
    /// Hooks that have left processes in the background.
    pub hooks: Vec<HookStatus>,
    /// Human-readable warning about the groups that a clean stop of this node would leave unserved; `null` if
    /// other nodes can take over.
    pub stop_warning: Option<String>,
    /// The node that requests or holds the reboot lock, in this node's view. It keeps the lock until it has
    /// rejoined.
    #[serde(rename = "reboots")]
    pub reboot_lock: Option<String>,
    /// The problems that trigger notifications.
    pub alarms: Vec<Alarm>,
    /// The delivery status of this node's notifications.
    pub notices: Vec<DeliveryStatus>,
    /// The commands in each of `problems`, in the same order.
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
    pub command: String,
    /// The nodes on which to run it. Empty if the operator must choose one, as the problem describes.
    pub nodes: Vec<String>,
}

impl Status {
    pub fn find_node(&self, name: &str) -> Option<&NodeStatus> {
        self.nodes.iter().find(|node| node.name == name)
    }

    pub fn find_group(&self, name: &str) -> Option<&GroupStatus> {
        self.groups.iter().find(|group| group.name == name)
    }

    /// Returns whether the agent knows the requests that 0.6.0 has added.
    pub fn plans_changes(&self) -> bool {
        crate::version::is_at_least(&self.version, [0, 6])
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
    /// This node itself is `up` or `leaving`.
    pub state: Word<PeerState>,
    /// Whether it votes and never serves.
    pub witness: bool,
    /// 0 if no heartbeat has arrived yet.
    pub incarnation: u64,
    /// Time since its last valid heartbeat; 0 for this node.
    #[serde(rename = "last_heard_ms", with = "millis")]
    pub last_seen: Option<Duration>,
    /// The deadtime in force: the time of silence after which it counts as dead. `null` until it has been seen.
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
    /// Whether the node reports this one as dead, so heartbeats pass in one direction only.
    #[serde(rename = "deaf", default)]
    pub considers_us_dead: bool,
    /// Set while a new report of its problems is in transit.
    #[serde(skip)]
    pub is_reporting: bool,
    /// Its fence devices; `null` if it has none.
    pub fence: Option<FenceStatus>,
    /// The release of xbeat that it runs; `null` until it has reported one.
    pub version: Option<String>,
    /// Whether the node was stopped cleanly, and serves nothing.
    #[serde(default)]
    pub stopped: bool,
    /// The effect on each group if this node stopped now. Empty if nothing would change.
    #[serde(rename = "if_stops", default)]
    pub stop_impacts: Vec<StopImpact>,
    /// Absent unless it was late in the last hour.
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
    pub sender: String,
    #[serde(rename = "ago_ms", with = "millis")]
    pub ago: Option<Duration>,
    /// The node that has the sender's address on a link; `null` if the configuration names none.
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
    /// The destination UDP port of heartbeats; `null` on a serial line.
    #[serde(default)]
    pub port: Option<u16>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupStatus {
    pub name: String,
    /// The state on this node.
    pub state: Word<GroupState>,
    /// The holder, in this node's view.
    #[serde(rename = "owner")]
    pub holder: Option<String>,
    /// 0 for none.
    pub epoch: u64,
    /// Remaining time of this node's lease. It is also `null` while the group is reserved for this node,
    /// because the lease does not expire then.
    #[serde(rename = "lease_ms", with = "millis")]
    pub lease: Option<Duration>,
    /// The virtual IPs, with their prefix lengths.
    pub addresses: Vec<String>,
    /// Human-readable reason why this node does not serve the group.
    pub reason: Option<String>,
    /// The nodes known to vote for this node's candidate.
    pub votes: Vec<String>,
    /// Nodes that serve the group only as a last resort: they are on standby, or it has just failed there.
    pub standby: Vec<String>,
    /// Whether `xbeat takeover` pinned the group to its current holder.
    #[serde(rename = "taken_over")]
    pub is_pinned: bool,
    /// Addresses that are not served, because another node may serve them as part of another group.
    pub waiting: Vec<String>,
    /// Nodes that may still run the exclusive services. This node holds the group, and waits for them.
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
    /// In maintenance mode: the node for which this one has reserved the group, so that no other can take it.
    #[serde(rename = "reserved")]
    pub reserved_for: Option<String>,
    /// The services and checks; `null` if this node has none for the group.
    pub services: Option<ServicesStatus>,
    /// Nodes that could take over now if the holder failed: no obstacle is known.
    pub ready: Vec<String>,
    /// Nodes that would be tried too, although a problem says that clients would miss something there.
    pub doubtful: Vec<String>,
    /// The machine-readable form of `reason`.
    pub reason_code: Option<Word<Reason>>,
    /// The holder's progress. Clients are served only in `serving`. `null` without a holder.
    pub progress: Option<Word<Progress>>,
    /// Time since this node first observed that progress.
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
    /// The last failover, switchover or interruption.
    #[serde(rename = "last_move")]
    pub last_transition: Option<GroupTransition>,
    /// Time since `last_transition`.
    #[serde(rename = "last_move_ms", with = "millis")]
    pub last_transition_time: Option<Duration>,
    /// Number of client connections to the holder; absent while unknown.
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
    /// Addresses that this node cannot add. It serves the group without them, or would.
    pub missing: Vec<MissingAddress>,
    /// Addresses that another node's configuration lacks. That node serves the group without them, or would.
    pub unlisted: Vec<UnlistedAddress>,
    /// Human-readable failures of this node's reachability probes of the group.
    #[serde(rename = "outside")]
    pub probe_failures: Vec<String>,
    /// Number of long-lived clients that have not reconnected since this node took the group.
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
    /// The running drain, or else the last one that this process took part in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain: Option<DrainStatus>,
    /// Whether this node's standby lasts across restarts. Absent if it does not.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub standby_kept: bool,
}

/// The reasons why a node ranks lower for a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeHealth {
    pub node: String,
    /// The worst first.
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
    /// Failed probes, as in [`GroupStatus::probe_failures`].
    #[serde(rename = "outside")]
    pub probe_failures: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SplitBrainStatus {
    #[serde(rename = "lasted_ms", with = "millis")]
    pub lasted: Option<Duration>,
    /// Time since it ended.
    #[serde(rename = "ended_ms", with = "millis")]
    pub ended: Option<Duration>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Realtime {
    pub scheduling: Word<SchedulingClass>,
    pub memory_locked: bool,
    /// Maximum wake-up latency of the realtime thread.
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
    /// Unchanged by `xbeat restart`.
    pub pid: u32,
    /// Start time in CLOCK_MONOTONIC. A restart changes it.
    pub started_ns: u64,
    /// Number of consecutive restarts that kept the agent's state.
    pub restarts: u64,
    /// `carried` if the process started from the previous one's state, otherwise `fresh`.
    #[serde(rename = "begun")]
    pub start_mode: String,
    /// Why it rejected that state.
    pub reason: Option<String>,
    /// Time between the previous process's last heartbeat and this one's first.
    pub pause_us: Option<u64>,
    /// Number of aborted restarts. `failure` has the reason for the last one.
    pub failures: u64,
    pub failure: Option<String>,
    /// Why it cannot write to its `state_dir`.
    #[serde(default)]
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
    pub state: Word<InterfaceState>,
    /// `null` if the interface does not exist.
    pub index: Option<u32>,
    /// The receive mode, as in [`Status::xdp`]; `null` if the interface does not exist or carries no link.
    #[serde(rename = "receives")]
    pub receive_mode: Option<String>,
    /// The reason for that mode: see `docs/status.md`. Absent before 0.4.0.
    #[serde(rename = "receives_reason", default)]
    pub receive_mode_reason: Option<String>,
    /// The gate of its virtual IPs: `kernel`, `userspace` or `missing`. With `missing`, none is served.
    /// `null` if it has no virtual IPs.
    pub gate: Option<String>,
    /// The links that work on it.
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
    #[serde(rename = "rtt_us", with = "micros")]
    pub rtt: Option<Duration>,
}
