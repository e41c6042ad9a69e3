//! Services, checks, programs and devices in `status`.

use std::time::Duration;

use crate::executor::protocol::HowOff;
use crate::executor::service::Phase;
use agent_core::ServicesState;
use serde::{Deserialize, Serialize};

use crate::sentence::Sentence;
use crate::time::{ago, millis};
use crate::words::{CheckState, DeviceState, ProgramState, Word};

/// The services of a group on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServicesStatus {
    /// Unknown while the executor does not answer.
    pub state: Word<ServicesState>,
    /// Whether this node should serve the group as well as any other, as far as its services and checks say.
    pub fit: bool,
    /// Failures that are still mended by a restart on this node; `null` while unknown.
    pub restarts_left: Option<usize>,
    /// What is wrong with them together, and what to do, for people.
    pub reason: Option<Sentence>,
    /// In the order of their start.
    pub list: Vec<ServiceStatus>,
    pub checks: Vec<CheckStatus>,
}

impl ServicesStatus {
    /// Why services and checks do not let this node serve.
    pub fn obstacle(&self) -> Option<String> {
        if self.fit {
            return None;
        }
        let reason = self.reason.clone().map(String::from);
        let failed = self.list.iter().filter(|it| it.last.failure.is_some());
        let service = failed.min_by_key(|it| it.last.failed);
        let service =
            service.map(|it| format!("{}: {}", it.name, it.last.failure.as_deref().unwrap_or_default()));
        let check = self.checks.iter().find(|it| it.state == Word::Known(CheckState::Failed));
        let check = check.map(|it| it.last.to_text(&format!("check {}", it.name)));
        reason.or(check).or(service)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceStatus {
    pub name: String,
    pub state: Word<Phase>,
    /// What is unusual about it, such as what somebody else has done to it, and what follows, for people.
    pub note: Option<Sentence>,
    /// How often it failed since the agent was started.
    pub failures: u64,
    #[serde(flatten)]
    pub last: LastFailure,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckStatus {
    pub name: String,
    pub state: Word<CheckState>,
    #[serde(flatten)]
    pub last: LastFailure,
    /// What is doubtful about the check itself, and what to do.
    pub warning: Option<Sentence>,
}

/// Both are `null` if it has not failed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LastFailure {
    /// In the words of the agent, or of the program.
    pub failure: Option<String>,
    /// How long ago that was.
    #[serde(rename = "failed_ms", with = "millis")]
    pub failed: Option<Duration>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExecutorStatus {
    /// `null` if it has not answered yet.
    pub version: Option<String>,
    /// Why it cannot be reached, for people.
    pub obstacle: Option<Sentence>,
    /// What it was built from; `null` if it does not say so.
    pub commit: Option<String>,
    /// Whether an upgrade has long replaced only the agent, or only the executor.
    #[serde(skip)]
    pub is_left_behind: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProgramStatus {
    pub run: String,
    pub state: Word<ProgramState>,
    /// How often it was started again.
    pub restarts: u64,
    #[serde(flatten)]
    pub last: LastFailure,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HookStatus {
    pub run: String,
    /// How many of its runs have left processes in the background that still live.
    pub background: usize,
}

/// The etcd that has the third vote of two nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EtcdStatus {
    pub state: Word<DeviceState>,
    /// The node that had its vote last.
    pub voted_for: Option<String>,
    #[serde(flatten)]
    pub last: LastFailure,
}

/// What can switch a node off.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FenceStatus {
    /// Failed if no level of devices works.
    pub state: Word<DeviceState>,
    /// The lowest level is tried first.
    pub devices: Vec<DeviceStatus>,
    /// Why the node cannot come back by itself; `null` if it can.
    pub left_off: Option<Word<HowOff>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeviceStatus {
    pub agent: String,
    pub level: u8,
    pub state: Word<DeviceState>,
    #[serde(flatten)]
    pub last: LastFailure,
}

impl LastFailure {
    /// A sentence about what failed last, and why.
    pub fn to_text(&self, what: &str) -> String {
        let why = self.failure.as_ref().map_or_else(String::new, |why| format!(": {why}"));
        format!("{what} failed {}{why}", ago(self.failed))
    }
}
