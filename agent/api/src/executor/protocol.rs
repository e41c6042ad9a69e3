//! The protocol between daemon and executor: one JSON message per line. The executor keeps running while the
//! daemon is upgraded, so fields are only added, and each has a default.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use agent_config::comparison::ComparedPath;
use agent_config::services::{
    CheckSettings, EtcdSettings, FenceSettings, GroupServices, HookSettings, Probe, ProgramSettings,
};
use agent_core::replication::{Watermark, Watermarks};
use agent_core::{GroupState, Instant, ServicesCommand, ServicesState};
use serde::{Deserialize, Serialize};

use super::comparison::{Content, Listener};
use super::service::{Interference, Phase};
use crate::problem::Problem;
use crate::sentence::{Command, Sentence};

/// The protocol version. Each side announces it, because the previous release uses a part of the protocol only then.
pub const PROTOCOL: u32 = 2;
/// Interval between two [`Report::Alive`] messages.
pub const ALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// A message from the daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Request {
    /// The daemon's first message. The executor replies with a full set of reports.
    Configure(Box<Configuration>),
    /// Sets the desired state of a group's services. Each new command has a higher number.
    #[serde(rename = "order")]
    Command {
        group: String,
        number: u32,
        #[serde(rename = "order")]
        command: ServicesCommand,
    },
    /// Clears the failures of a group: the operator has fixed their cause.
    Cleanup { group: String },
    /// Sets until when this node needs the tie-breaking vote of etcd.
    #[serde(rename = "register")]
    EtcdVote { until: Instant },
    /// Fences a node. Each new request for the node has a higher number.
    Fence { node: String, number: u32 },
    /// Cancels the fence request with this number, because the node is reachable again.
    #[serde(rename = "spare")]
    CancelFence { node: String, number: u32 },
    /// Passes an event to the hooks.
    Event { kind: String, event: serde_json::Value },
    /// The cluster state for a group with a replicated database. It is sent after [`Request::Configure`] and
    /// on every change.
    #[serde(rename = "surroundings")]
    ClusterState(ClusterState),
    /// The state of every group by name, if hooks follow them. It is sent on every change, and renewed while a
    /// group is active here.
    Levels(BTreeMap<String, GroupLevel>),
}

/// A group's present state on this node, to which the executor brings the hooks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupLevel {
    /// The time of the observation. It includes the effect of all events up to then.
    pub at: Instant,
    pub state: GroupState,
    pub holder: Option<String>,
    pub epoch: u64,
    /// Set if this node is the holder.
    pub is_held: bool,
    /// Set if this node cannot serve the group, regardless of its checks.
    pub is_down: bool,
    /// Set if this node is eligible for the group, and is not leaving the cluster.
    pub is_member: bool,
    /// The time from `at` after which the lease and the grace period have ended, unless a newer level follows.
    /// `None` if the group stays here without an agent.
    pub valid_for: Option<Duration>,
}

/// The cluster state that a replicated database depends on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterState {
    pub group: String,
    /// The group's current or most recent holder.
    pub holder: Option<String>,
    /// The nodes that are dead.
    pub dead: BTreeSet<String>,
    /// The committed version of the sync set: the newest [`GroupReport::sync_set_version`] that a majority has on
    /// disk. 0 for none.
    #[serde(rename = "reserved")]
    pub committed_version: u32,
    /// Whether a majority can commit a sync set without the previous holder.
    #[serde(rename = "reserves")]
    pub can_commit_without_predecessor: bool,
    /// Whether a switchover is pending, and waits only until the local services are prepared.
    #[serde(rename = "is_departing")]
    pub is_switchover_pending: bool,
    /// The file with the cluster's keys, which authenticate clones between the nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_file: Option<PathBuf>,
    /// What the voters remember about an SQL database.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub watermarks: Option<Box<Watermarks>>,
}

/// Everything that the executor must run. It stops whatever is not listed here.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Configuration {
    /// The name of this node.
    pub node: String,
    /// The groups by name.
    pub groups: BTreeMap<String, GroupServices>,
    pub hooks: Vec<HookSettings>,
    pub programs: Vec<ProgramSettings>,
    pub fences: Vec<FenceSettings>,
    /// The devices that can fence this node.
    pub own_fences: Vec<FenceSettings>,
    /// The etcd that breaks ties in a two-node cluster.
    #[serde(rename = "register")]
    pub etcd: Option<EtcdSettings>,
    /// Whether maintenance mode is on. Operators may then start services by hand, even on nodes that do not
    /// hold the group.
    pub in_maintenance: bool,
    /// Whether the daemon is shutting down cleanly.
    #[serde(rename = "is_last")]
    pub is_shutting_down: bool,
    /// The daemon's [`PROTOCOL`] version.
    pub protocol: u32,
    /// The paths to report in [`Report::Compared`].
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub compared: BTreeSet<ComparedPath>,
}

impl Configuration {
    /// Returns whether the executor must run any external program.
    pub fn has_programs(&self) -> bool {
        let Self { groups, hooks, programs, fences, own_fences, .. } = self;
        let runs_exec = |check: &CheckSettings| matches!(check.probe, Probe::Exec { .. });
        groups.values().any(|group| !group.services.is_empty() || group.checks.iter().any(runs_exec))
            || !(hooks.is_empty() && programs.is_empty() && fences.is_empty() && own_fences.is_empty())
    }
}

/// A message from the executor, sent on every change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Report {
    /// The version of the executor. It is the first message on each connection.
    Version(String),
    /// The executor's [`PROTOCOL`] version.
    Protocol(u32),
    /// A liveness signal, sent every [`ALIVE_INTERVAL`].
    Alive,
    Group(Box<GroupReport>),
    /// An update of [`GroupReport::healthy_until`] alone.
    #[serde(rename = "passes")]
    Healthy {
        group: String,
        until: Instant,
    },
    Program(ProgramReport),
    Fence(FenceReport),
    #[serde(rename = "register")]
    Etcd(EtcdReport),
    /// A hook failed.
    Hook {
        run: String,
        failure: String,
    },
    /// Number of runs of a hook whose background processes are still alive.
    Background {
        hook: String,
        runs: usize,
    },
    Compared(ComparedPath, Content),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupReport {
    pub group: String,
    /// The number of the newest command from this daemon that the report reflects; 0 for none. An earlier
    /// daemon's command stays in force, but without its number.
    pub number: u32,
    pub state: ServicesState,
    pub restarts_left: usize,
    /// The services in the order of the configuration.
    pub services: Vec<ServiceReport>,
    /// The checks in the order of the configuration.
    pub checks: Vec<CheckReport>,
    /// Whether this node is the last resort for the group: it failed here too often, or a check with
    /// `mode = "prefer"` fails.
    #[serde(rename = "comes_last")]
    pub is_last_resort: bool,
    /// Until when this node may serve, if there is a check with `mode = "require"`. [`Instant::ZERO`] if the check does not pass.
    #[serde(rename = "passes_until")]
    pub healthy_until: Option<Instant>,
    /// When the outage began, judging by services and checks. `None` while clients are served.
    #[serde(rename = "unanswered_since")]
    pub unresponsive_since: Option<Instant>,
    /// The problem that keeps the group from starting here although no service has failed, with the remedy.
    #[serde(rename = "obstacle")]
    pub blocker_text: Option<Sentence>,
    /// Why the group is not cleanly stopped although xbeat runs none of it here: the resource that is in use,
    /// and the remedy.
    #[serde(rename = "doubt")]
    pub external_use: Option<String>,
    /// Warnings about the configuration of the group's services, each with its remedy.
    #[serde(rename = "caveats", default)]
    pub warning_texts: Vec<String>,
    /// The version of the sync set (`in_sync_replicas`), which increases with each change. 0 if every node
    /// has all data and may take over.
    #[serde(rename = "reserve")]
    pub sync_set_version: u32,
    /// The sync set: the other nodes that have every acknowledged write. Only they may take over.
    #[serde(rename = "successors")]
    pub in_sync_replicas: BTreeSet<String>,
    /// The nodes that commits wait for, according to the primary itself. One leaves only after it has left the
    /// committed sync set.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub synchronous_standbys: BTreeSet<String>,
    /// Whether a switchover must wait until the services are prepared ([`ClusterState::is_switchover_pending`]).
    pub must_prepare: bool,
    /// Whether a comparison since the server's start found newer data on the in-sync replicas.
    pub is_outdated: bool,
    /// The commands in each of the report's sentences, in the order of `sentences()`.
    pub commands: Vec<Vec<Command>>,
    /// `blocker_text` with its code, if it has one.
    pub blocker: Option<Problem>,
    /// `warning_texts` with their codes.
    pub warnings: Vec<Problem>,
    /// The watermark that the database proposes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub watermark: Option<Watermark>,
    /// The failing checks, if they are the only reason for `is_last_resort`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_checks: Option<agent_core::FailedChecks>,
    /// The weights of the `prefer` checks that have no state yet, or whose latest result contradicts their state.
    #[serde(skip_serializing_if = "agent_core::UnsettledChecks::is_none")]
    pub unsettled_checks: agent_core::UnsettledChecks,
    /// Set if the only reason for `is_last_resort` is a failure in an earlier tenure.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_only_failed_before: bool,
    /// The `monitor` checks that have never passed, so that their failures do not count here.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unproven_checks: Vec<String>,
    /// While the services run, their listeners; while they are stopped, those of others.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub listeners: Vec<Listener>,
    /// What a promotion needs and replication does not carry, by name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub database_items: BTreeMap<String, Content>,
}

impl GroupReport {
    /// Returns the sentences that may contain commands. New ones must come last, because executor and daemon
    /// may belong to different releases.
    fn sentences(&mut self) -> impl Iterator<Item = &mut Sentence> {
        self.blocker_text.iter_mut().chain(self.checks.iter_mut().filter_map(|check| check.warning.as_mut()))
    }

    /// Copies the sentences' commands to `commands` before sending, because a sentence serializes as plain
    /// text.
    pub fn with_commands(mut self) -> Self {
        self.commands = self.sentences().map(|sentence| sentence.commands().to_vec()).collect();
        self
    }

    /// Moves `commands` back into the sentences after receiving. This reverses [`Self::with_commands`].
    pub fn with_restored_commands(mut self) -> Self {
        let commands = std::mem::take(&mut self.commands);
        self.sentences().zip(commands).for_each(|(sentence, commands)| sentence.set_commands(commands));
        self
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceReport {
    pub name: String,
    pub phase: Phase,
    pub interference: Option<Interference>,
    /// The shared storage on which a non-exclusive unit keeps its data.
    #[serde(rename = "shares", default)]
    pub shared_storage: Option<String>,
    pub failure: Option<Failure>,
    /// For DRBD: when all nodes were last seen to have the same data.
    pub synced_at: Option<Instant>,
    /// The cgroups of the service's processes. Once they are empty, the service is certainly dead. The list
    /// is empty for a service without processes.
    #[serde(default)]
    pub processes: Vec<PathBuf>,
    /// The address on which connections have long been waiting to be accepted, while the service is busy or
    /// waits for another.
    #[serde(rename = "ignored_at", default)]
    pub stalled_listener: Option<String>,
    /// Present for a replicated database.
    pub replication: Option<Replication>,
}

/// The replication state of a service, as its own node observes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replication {
    pub role: ReplicationRole,
    /// The problem that keeps the service from taking its role, with the remedy.
    #[serde(rename = "obstacle", default)]
    pub problem: Option<String>,
    /// The word of that problem's [`crate::problem::DatabaseCause`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// Whether that problem blocks writes on a primary.
    #[serde(default)]
    pub is_unwritable: bool,
    /// Age of the newest local write, on a disconnected replica.
    pub newest_age: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReplicationRole {
    /// The server is stopped.
    Stopped,
    Primary {
        #[serde(rename = "followers")]
        replicas: Vec<ReplicaReport>,
        commits: Commits,
    },
    /// The server is a replica.
    Replica {
        /// The upstream node. `None` while the replica waits for a primary.
        #[serde(rename = "follows")]
        upstream: Option<String>,
        /// The replication lag. `None` while the replica is disconnected.
        lag: Option<Lag>,
    },
    /// The server is rewinding writes that the new primary never received.
    Rewinding { from: String },
    /// The server is being cloned from another node.
    #[serde(rename = "copying")]
    Cloning {
        from: String,
        done_bytes: u64,
        /// 0 if unknown.
        total_bytes: u64,
    },
}

/// A replica, as its primary observes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    pub node: String,
    pub lag: Lag,
}

/// The replication lag of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lag {
    pub bytes: u64,
    pub time: Duration,
    /// Present for a database that counts transactions instead of bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transactions: Option<Transactions>,
}

/// A replica's backlog, in transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transactions {
    /// Number not yet received. Only the primary knows it.
    pub missing: u64,
    /// Number received but not yet applied.
    pub unapplied: u64,
    /// Estimated time to apply them, for which a failover would wait. `None` while unknown.
    #[serde(rename = "takeover")]
    pub apply_time: Option<Duration>,
}

/// The primary's commit mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Commits {
    /// Commits wait only for the primary's own disk: `synchronous` is not set.
    Local,
    /// Commits also wait for a replica.
    Replicated,
    /// Commits wait only for the primary's own disk, although `synchronous` is set: no replica is connected,
    /// and no other node may take over.
    #[serde(rename = "alone")]
    Degraded,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckReport {
    /// Human-readable name of the check, such as `https://127.0.0.1:6443/readyz`.
    pub name: String,
    /// Whether the check passes. `None` until its first result, and while it does not run.
    pub passes: Option<bool>,
    pub failure: Option<Failure>,
    /// A warning about the check itself, with the remedy.
    pub warning: Option<Sentence>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramReport {
    pub run: String,
    pub runs: bool,
    /// How often the program was restarted.
    pub restarts: u64,
    pub failure: Option<Failure>,
}

/// The state of the tie-breaking vote in etcd.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdReport {
    /// Until when this node has the vote.
    pub until: Instant,
    /// The node whose name was last read from the etcd key.
    pub holder: Option<String>,
    /// Why the last request failed.
    pub failure: Option<Failure>,
}

/// The fence devices of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceReport {
    pub node: String,
    /// The number of the newest request of this daemon, 0 for none.
    pub number: u32,
    /// The result of that request: whether the node was confirmed off. `None` while unknown.
    pub is_off: Option<bool>,
    /// Whether the request was cancelled before a device had confirmed it.
    #[serde(rename = "was_taken_back", default)]
    pub was_cancelled: bool,
    pub devices: Vec<DeviceReport>,
    /// Why the node cannot rejoin by itself, if its devices report a reason.
    #[serde(rename = "left_off", default)]
    pub remains_off: Option<OffState>,
    /// Maximum duration of a fence operation.
    #[serde(rename = "takes", default)]
    pub max_duration: Duration,
}

impl FenceReport {
    /// Returns the report for devices that have not been checked or used yet.
    pub const fn new(node: String) -> Self {
        Self {
            node,
            number: 0,
            is_off: None,
            was_cancelled: false,
            devices: Vec::new(),
            remains_off: None,
            max_duration: Duration::ZERO,
        }
    }
}

/// A node that remains powered off, or fenced from its disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffState {
    pub since: Instant,
    pub how: OffReason,
}

/// The reason why a node remains off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OffReason {
    /// The fence device reports the node as off, and this node did not fence it.
    Found,
    /// This node fenced it, and could not power it on again.
    Fenced,
    /// This node fenced it from its disks. It registers with them again when it boots.
    Disks,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceReport {
    /// The name of the fence agent.
    pub agent: String,
    pub level: u8,
    /// Whether the device works. `None` until its first check.
    pub works: Option<bool>,
    pub failure: Option<Failure>,
}

/// The most recent failure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The reason, as the failing program reported it.
    pub reason: String,
    pub at: Instant,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn commands_survive_serialization() {
        let restart = || Sentence::from("run ") + Command::new("systemctl restart xbeat-executor");
        let sent = GroupReport { blocker_text: Some(restart()), ..GroupReport::default() };
        let serialized = serde_json::to_value(sent.clone().with_commands()).unwrap();
        assert_eq!(serialized["obstacle"], "run `systemctl restart xbeat-executor`");
        let received: GroupReport = serde_json::from_value(serialized).unwrap();
        assert_eq!(received.with_restored_commands(), sent);
    }

    /// Released daemons and executors read these field names.
    #[test]
    fn sync_set_fields_keep_their_wire_names() {
        let report = GroupReport {
            sync_set_version: 3,
            in_sync_replicas: BTreeSet::from(["beta".to_owned()]),
            ..GroupReport::default()
        };
        let serialized = serde_json::to_value(&report).unwrap();
        assert_eq!((&serialized["reserve"], &serialized["successors"]), (&json!(3), &json!(["beta"])));
        assert_eq!(serde_json::from_value::<GroupReport>(serialized).unwrap(), report);

        let serialized = json!({"group": "db", "holder": "alpha", "dead": ["beta"], "reserved": 3, "reserves": true, "is_departing": false});
        let cluster_state = ClusterState {
            group: "db".to_owned(),
            holder: Some("alpha".to_owned()),
            dead: BTreeSet::from(["beta".to_owned()]),
            committed_version: 3,
            can_commit_without_predecessor: true,
            is_switchover_pending: false,
            key_file: None,
            watermarks: None,
        };
        assert_eq!(serde_json::to_value(&cluster_state).unwrap(), serialized);
        assert_eq!(serde_json::from_value::<ClusterState>(serialized).unwrap(), cluster_state);
    }
}
