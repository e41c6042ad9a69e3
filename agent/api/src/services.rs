//! The status of services, checks, programs, etcd and fence devices.

use std::time::Duration;

use crate::executor::protocol::OffReason;
use crate::executor::service::Phase;
use agent_core::ServicesState;
use serde::{Deserialize, Serialize};

use crate::sentence::Sentence;
use crate::states::{CheckState, DeviceState, ProgramState, Word};
use crate::time::{ago, millis};

/// The services of a group on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServicesStatus {
    /// The combined state. It is `failed` in backoff after too many failures, `stuck` if a service does not
    /// stop, and `unknown` while the executor does not respond.
    pub state: Word<ServicesState>,
    /// `false` if this node should serve only as a last resort, because its services failed too often or a
    /// check fails.
    #[serde(rename = "fit")]
    pub is_healthy: bool,
    /// Number of local restarts left before a failover; `null` while unknown.
    pub restarts_left: Option<usize>,
    /// Human-readable problem of the services as a whole, with the remedy.
    pub reason: Option<Sentence>,
    /// The services, in start order.
    pub list: Vec<ServiceStatus>,
    /// The health checks.
    pub checks: Vec<CheckStatus>,
}

impl ServicesStatus {
    /// Returns why services or checks make this node a last resort.
    pub fn unhealthy_reason(&self) -> Option<String> {
        if self.is_healthy {
            return None;
        }
        let reason = self.reason.clone().map(String::from);
        let failed = self.list.iter().filter(|service| service.last.failure.is_some());
        let service = failed.min_by_key(|service| service.last.failed).map(|service| {
            format!("{}: {}", service.name, service.last.failure.as_deref().unwrap_or_default())
        });
        let check = self.checks.iter().find(|check| check.state == Word::Known(CheckState::Failed));
        let check = check.map(|check| check.last.to_text(&format!("check {}", check.name)));
        reason.or(check).or(service)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceStatus {
    pub name: String,
    pub state: Word<Phase>,
    /// A note on outside interference, such as a start on a standby or a package upgrade, or on an address
    /// where clients are queued.
    pub note: Option<Sentence>,
    /// Number of failures since the agent started.
    pub failures: u64,
    #[serde(flatten)]
    pub last: LastFailure,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckStatus {
    pub name: String,
    /// `unknown` where the check does not run.
    pub state: Word<CheckState>,
    #[serde(flatten)]
    pub last: LastFailure,
    /// A suspected mistake in the check itself, with the remedy.
    pub warning: Option<Sentence>,
}

/// The most recent failure. Both fields are `null` if there was none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LastFailure {
    /// The last error, as the resource agent or program reported it; `null` if there was none.
    pub failure: Option<String>,
    /// Time since that error.
    #[serde(rename = "failed_ms", with = "millis")]
    pub failed: Option<Duration>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExecutorStatus {
    /// The executor's own release; `null` until it has responded.
    pub version: Option<String>,
    /// Human-readable reason why the executor is unreachable.
    #[serde(rename = "obstacle")]
    pub unreachable_reason: Option<Sentence>,
    /// The commit it was built from; `null` if it does not report one.
    pub commit: Option<String>,
    /// Whether agent and executor have had different versions for longer than an upgrade takes.
    #[serde(skip)]
    pub is_outdated: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProgramStatus {
    /// The program's command.
    pub run: String,
    pub state: Word<ProgramState>,
    /// Number of restarts.
    pub restarts: u64,
    #[serde(flatten)]
    pub last: LastFailure,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HookStatus {
    /// The hook's command.
    pub run: String,
    /// Number of its runs whose background processes are still alive.
    pub background: usize,
}

/// The etcd that breaks ties in a two-node cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct EtcdStatus {
    /// It is never `ordered`.
    pub state: Word<DeviceState>,
    /// The node that last had its vote.
    pub voted_for: Option<String>,
    #[serde(flatten)]
    pub last: LastFailure,
}

/// The fence devices of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FenceStatus {
    /// `unknown` before the first poll, `failed` if no level of devices works, and `ordered` while the node
    /// is being fenced.
    pub state: Word<DeviceState>,
    /// Each device, with its last failure.
    pub devices: Vec<DeviceStatus>,
    /// Why the node stays down: its device reports it off (`found`), powering it on failed (`fenced`), or it
    /// is cut off from its `disks` until it boots.
    #[serde(rename = "left_off")]
    pub remains_off: Option<Word<OffReason>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeviceStatus {
    /// The fence agent.
    pub agent: String,
    /// The lowest level is tried first.
    pub level: u8,
    pub state: Word<DeviceState>,
    #[serde(flatten)]
    pub last: LastFailure,
}

impl LastFailure {
    /// Describes when and why `subject` last failed.
    pub fn to_text(&self, subject: &str) -> String {
        let why = self.failure.as_ref().map_or_default(|why| format!(": {why}"));
        format!("{subject} failed {}{why}", ago(self.failed))
    }
}
