//! The messages between daemon and executor: JSON, one message a line. The executor keeps running when the daemon is upgraded, so
//! fields are only added, and each has a default.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use agent_config::services::{
    CheckSettings, FenceSettings, GroupServices, HookSettings, Probe, ProgramSettings, RegisterSettings,
};
use agent_core::{Instant, ServicesOrder, ServicesState};
use serde::{Deserialize, Serialize};

use super::service::{Interference, Phase};
use crate::problem::Problem;
use crate::sentence::{Command, Sentence};

/// The reports that a daemon of this version understands. 0 is the first release.
pub const PROTOCOL: u32 = 1;
/// The first protocol with [`Report::Alive`] and [`Report::Passes`].
pub const WITH_SIGNS_OF_LIFE: u32 = 1;
/// How often the executor says that it is alive.
pub const ALIVE_EVERY: Duration = Duration::from_secs(1);

/// A message from the daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Request {
    /// The first message of a daemon. The executor answers with a report of everything.
    Configure(Box<Configuration>),
    /// What the lease wants of a group's services. Each new order has a higher number.
    Order { group: String, number: u32, order: ServicesOrder },
    /// Forget the failures of a group: the operator has fixed their cause.
    Cleanup { group: String },
    /// Whether this node needs the third vote.
    Register { until: Instant },
    /// Switch a node off. Each new order for the node has a higher number.
    Fence { node: String, number: u32 },
    /// Cancel the order with this number, since the node is heard again.
    Spare { node: String, number: u32 },
    /// Something happened, and hooks may want to know.
    Event { kind: String, event: serde_json::Value },
    /// Comes after [`Request::Configure`] for each group with services that replicate, and whenever it changes.
    Surroundings(Surroundings),
}

/// What services that replicate must know about the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Surroundings {
    pub group: String,
    /// The node that has the group, or had it last.
    pub holder: Option<String>,
    /// The nodes that are dead.
    pub dead: BTreeSet<String>,
    /// The newest [`GroupReport::edition`] that a majority has on disk. 0 for none.
    #[serde(rename = "reserved")]
    pub written: u32,
    /// Whether a majority can write a list of successors down without the node that had the group before.
    #[serde(rename = "reserves")]
    pub can_write_without_predecessor: bool,
    /// Whether another node is to have the group as soon as the services here are prepared for that.
    pub is_departing: bool,
    /// The file with the cluster's keys, which authenticate copies between the nodes. Absent before 0.4.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_file: Option<PathBuf>,
}

/// Everything that the executor must run. It ends what runs but is not listed here.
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
    /// The devices that can cut this node off.
    pub own_fences: Vec<FenceSettings>,
    pub register: Option<RegisterSettings>,
    /// Whether people may start services by hand, even on nodes that do not have their group.
    pub in_maintenance: bool,
    /// Whether the daemon is ending in order.
    pub is_last: bool,
    /// The reports that the daemon understands: [`PROTOCOL`] of its version.
    pub protocol: u32,
}

impl Configuration {
    /// Whether the executor must run any program.
    pub fn has_programs(&self) -> bool {
        let Self { groups, hooks, programs, fences, own_fences, .. } = self;
        let runs_exec = |check: &CheckSettings| matches!(check.probe, Probe::Exec { .. });
        groups.values().any(|group| !group.services.is_empty() || group.checks.iter().any(runs_exec))
            || !(hooks.is_empty() && programs.is_empty() && fences.is_empty() && own_fences.is_empty())
    }
}

/// A message from the executor, whenever something has changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Report {
    /// The version of the executor. Each daemon that connects gets this first.
    Version(String),
    /// The executor works, and looks after everything. Sent every [`ALIVE_EVERY`].
    Alive,
    Group(Box<GroupReport>),
    /// Only this has changed about a group: until when this node may serve it.
    Passes {
        group: String,
        until: Instant,
    },
    Program(ProgramReport),
    Fence(FenceReport),
    Register(RegisterReport),
    /// A hook failed.
    Hook {
        run: String,
        failure: String,
    },
    /// How many runs of a hook have left processes in the background that are still alive.
    Background {
        hook: String,
        runs: usize,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupReport {
    pub group: String,
    /// The newest order of this daemon that this report takes into account, 0 for none. What an earlier daemon ordered stays in force,
    /// without its number.
    pub number: u32,
    pub state: ServicesState,
    pub restarts_left: usize,
    /// The services in the order of the configuration.
    pub services: Vec<ServiceReport>,
    /// The checks in the order of the configuration.
    pub checks: Vec<CheckReport>,
    /// Whether this node should serve the group only if no other can: the group failed here too often, or a check with `mode = "prefer"` fails.
    pub comes_last: bool,
    /// Until when this node may serve, if there is a check with `mode = "require"`. [`Instant::ZERO`] if the check does not pass.
    pub passes_until: Option<Instant>,
    /// Since when clients get no answer, as far as services and checks tell. `None` while they get answers.
    pub unanswered_since: Option<Instant>,
    /// What prevents the group from starting here although its services have not failed, and what to do.
    pub obstacle: Option<Sentence>,
    /// Why the group is not at rest although xbeat runs none of it here: what this node `uses`, and what to do.
    pub doubt: Option<String>,
    /// What may do harm in the configuration of the group's services, and what to write instead.
    #[serde(default)]
    pub caveats: Vec<String>,
    /// For services that replicate: the number of the list of `successors`. Each new list has a higher number. 0 if every node has all
    /// data, so that each may take over.
    #[serde(rename = "reserve")]
    pub edition: u32,
    /// The other nodes that have every write that clients were promised. Only they may take over.
    pub successors: BTreeSet<String>,
    /// Whether a planned move waits until the services are prepared for it ([`Surroundings::is_departing`]).
    #[serde(default)]
    pub must_prepare: bool,
    /// Set if `successors` have newer data than this node, by a comparison since its server started. Absent before 0.4.0.
    pub is_outdated: bool,
    /// For each of `sentences`, in the same order: the commands in it.
    pub commands: Vec<Vec<Command>>,
    /// `obstacle` with its code, if it has one. Absent before 0.4.0.
    pub blocker: Option<Problem>,
    /// `caveats` with their codes. Absent before 0.4.0.
    pub warnings: Vec<Problem>,
}

impl GroupReport {
    /// Each that names commands. New ones come last, since executor and daemon may be of two releases.
    fn sentences(&mut self) -> impl Iterator<Item = &mut Sentence> {
        self.obstacle.iter_mut().chain(self.checks.iter_mut().filter_map(|check| check.warning.as_mut()))
    }

    /// In JSON a sentence is only its text, so its commands are told beside it.
    pub fn with_commands(mut self) -> Self {
        self.commands = self.sentences().map(|sentence| sentence.commands().to_vec()).collect();
        self
    }

    /// The report as it was before it became JSON.
    pub fn with_whole_sentences(mut self) -> Self {
        let commands = std::mem::take(&mut self.commands);
        self.sentences().zip(commands).for_each(|(sentence, commands)| sentence.recall(commands));
        self
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceReport {
    pub name: String,
    pub phase: Phase,
    #[serde(default)]
    pub interference: Option<Interference>,
    /// Where other nodes can reach the data of a unit that is not exclusive.
    #[serde(default)]
    pub shares: Option<String>,
    pub failure: Option<Failure>,
    /// For DRBD: when all nodes were last seen to have the same data.
    #[serde(default)]
    pub synced_at: Option<Instant>,
    /// The cgroups that have the service's processes. Once they are empty, the service is certainly dead. Empty if the service runs
    /// without processes.
    #[serde(default)]
    pub processes: Vec<PathBuf>,
    /// The address where clients have waited for long, while the service is busy, or waits for others.
    #[serde(default)]
    pub ignored_at: Option<String>,
    /// For a service that replicates.
    #[serde(default)]
    pub replication: Option<Replication>,
}

/// How a service replicates, as its node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replication {
    pub role: ReplicationRole,
    /// What prevents the service from taking its role, and what to do.
    #[serde(default)]
    pub obstacle: Option<String>,
    /// Set if that keeps the clients of a primary from writing.
    #[serde(default)]
    pub is_unwritable: bool,
    /// For a replica that gets nothing: how long ago the newest write was made that it has.
    #[serde(default)]
    pub newest_age: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReplicationRole {
    /// The server does not run.
    Stopped,
    Primary {
        followers: Vec<Follower>,
        commits: Commits,
    },
    /// The server follows another node.
    Replica {
        /// The node that the server follows. `None` while it waits for a primary.
        follows: Option<String>,
        /// How far the server is behind. `None` while it gets no data.
        lag: Option<Lag>,
    },
    /// The server undoes writes that the new primary never had.
    Rewinding {
        from: String,
    },
    /// The server copies all data.
    Copying {
        from: String,
        done_bytes: u64,
        /// 0 if that is not known.
        total_bytes: u64,
    },
}

/// What a primary knows about a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follower {
    pub node: String,
    pub lag: Lag,
}

/// How far a replica is behind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lag {
    pub bytes: u64,
    pub time: Duration,
    /// Of a database that counts transactions instead of bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub transactions: Option<Transactions>,
}

/// What a replica has still to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transactions {
    /// How many the replica has not received. Only its primary knows that.
    pub missing: u64,
    /// How many it has received, and not applied.
    pub unapplied: u64,
    /// How long it needs for those, and so how long clients would wait if it took over. `None` while that is not known.
    pub takeover: Option<Duration>,
}

/// What commits on the primary wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Commits {
    /// Commits wait only for the primary's own disk: `synchronous` is not set.
    Local,
    /// Commits wait until a replica has them, too.
    Replicated,
    /// Commits wait only for the primary's own disk, although `synchronous` is set: no replica follows, and the group is reserved for this node.
    Alone,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckReport {
    /// What is checked, for people: `https://127.0.0.1:6443/readyz`.
    pub name: String,
    /// Whether the check passes. `None` until its first result, and while it does not run.
    pub passes: Option<bool>,
    pub failure: Option<Failure>,
    /// What is doubtful about the check itself, and what to do.
    #[serde(default)]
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

/// The third vote of two nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterReport {
    /// Until when this node has the vote.
    pub until: Instant,
    /// The node whose name was last read from the entry.
    pub holder: Option<String>,
    /// Why the newest question was not answered.
    pub failure: Option<Failure>,
}

/// The fence devices of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceReport {
    pub node: String,
    /// The number of the newest order of this daemon, 0 for none.
    pub number: u32,
    /// The result of that order: whether the node was certainly off. `None` while it is not known.
    pub is_off: Option<bool>,
    /// Whether the order was cancelled before a device had confirmed it.
    #[serde(default)]
    pub was_taken_back: bool,
    pub devices: Vec<DeviceReport>,
    /// Why the node cannot come back by itself, if its devices know of a reason.
    #[serde(default)]
    pub left_off: Option<LeftOff>,
    /// How long an order may take. Zero if the executor does not report it.
    #[serde(default)]
    pub takes: Duration,
}

impl FenceReport {
    /// The report on devices that have neither been asked nor used.
    pub const fn new(node: String) -> Self {
        Self {
            node,
            number: 0,
            is_off: None,
            was_taken_back: false,
            devices: Vec::new(),
            left_off: None,
            takes: Duration::ZERO,
        }
    }
}

/// A node that is off, or cut off from its disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftOff {
    pub since: Instant,
    pub how: HowOff,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum HowOff {
    /// The node's device says so. This node did not switch it off.
    Found,
    /// This node switched the other one off, and could not switch it on again.
    Fenced,
    /// This node cut off the other one's disks. The other node asks for them itself when it boots.
    Disks,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceReport {
    /// The name of the fence agent.
    pub agent: String,
    pub level: u8,
    /// Whether the device works. `None` until it was asked.
    pub works: Option<bool>,
    pub failure: Option<Failure>,
}

/// The newest failure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// The reason, in the failing program's own words.
    pub reason: String,
    pub at: Instant,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn sentences_arrive_with_their_commands_and_a_release_without_them_reads_the_text() {
        let restart = || Sentence::from("run ") + Command::new("systemctl restart xbeat-executor");
        let sent = GroupReport { obstacle: Some(restart()), ..GroupReport::default() };
        let said = serde_json::to_value(sent.clone().with_commands()).unwrap();
        assert_eq!(said["obstacle"], "run `systemctl restart xbeat-executor`");
        let heard: GroupReport = serde_json::from_value(said.clone()).unwrap();
        assert_eq!(heard.with_whole_sentences(), sent);

        let mut of_last_release = said;
        of_last_release.as_object_mut().unwrap().remove("commands");
        let heard: GroupReport = serde_json::from_value(of_last_release).unwrap();
        let obstacle = heard.with_whole_sentences().obstacle.unwrap();
        assert_eq!((&*obstacle, obstacle.commands().len()), (&*restart(), 0));
    }

    /// Released daemons and executors read these field names.
    #[test]
    fn successors_keep_the_words_of_the_first_release_that_had_them() {
        let report = GroupReport {
            edition: 3,
            successors: BTreeSet::from(["beta".to_owned()]),
            ..GroupReport::default()
        };
        let said = serde_json::to_value(&report).unwrap();
        assert_eq!((&said["reserve"], &said["successors"]), (&json!(3), &json!(["beta"])));
        assert_eq!(serde_json::from_value::<GroupReport>(said).unwrap(), report);

        let said = json!({"group": "db", "holder": "alpha", "dead": ["beta"], "reserved": 3, "reserves": true, "is_departing": false});
        let surroundings = Surroundings {
            group: "db".to_owned(),
            holder: Some("alpha".to_owned()),
            dead: BTreeSet::from(["beta".to_owned()]),
            written: 3,
            can_write_without_predecessor: true,
            is_departing: false,
            key_file: None,
        };
        assert_eq!(serde_json::to_value(&surroundings).unwrap(), said);
        assert_eq!(serde_json::from_value::<Surroundings>(said).unwrap(), surroundings);
    }
}
