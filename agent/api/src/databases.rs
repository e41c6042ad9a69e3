//! The status of replicated databases: which node is the primary, and how far each replica lags.

use std::time::Duration;

use crate::executor::protocol::Commits;
use serde::{Deserialize, Serialize};

use crate::size::format_size;
use crate::states::InstanceState;
use crate::states::Word::{self, Known, Other};
use crate::time::{millis, span};

/// Smallest apply lag that is shown. Servers report lag in whole seconds, so one second may really be a
/// millisecond.
const APPLY_LAG_MIN: Duration = Duration::from_secs(2);

/// One node's view of a database. The primary knows the most; a node without a replica knows only which node
/// is the primary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DatabaseStatus {
    /// The name of the service.
    pub name: String,
    /// `replicated` is synchronous, `local` asynchronous, and `alone` synchronous but currently without a
    /// replica. It is `null` if this node does not know the mode.
    pub commits: Option<Word<Commits>>,
    /// The database on each node, in the order of `prefer`.
    pub nodes: Vec<InstanceStatus>,
}

/// The replication state of the database on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InstanceStatus {
    pub node: String,
    pub state: Word<InstanceState>,
    /// Replication lag in bytes; `null` unless the node is replicating.
    #[serde(rename = "behind_bytes")]
    pub lag_bytes: Option<u64>,
    /// Replication lag in transactions, for a database that does not count bytes.
    #[serde(rename = "behind_transactions")]
    pub lag_transactions: Option<u64>,
    /// Number of transactions received but not yet applied.
    pub unapplied_transactions: Option<u64>,
    /// Estimated time to apply those transactions, for which a failover would wait; `null` while unknown.
    #[serde(rename = "takeover_ms", with = "millis")]
    pub apply_time: Option<Duration>,
    /// Replication lag as a time.
    #[serde(rename = "behind_ms", with = "millis")]
    pub lag: Option<Duration>,
    /// On a replica without a primary: the age of its newest write.
    #[serde(rename = "newest_age_ms", with = "millis")]
    pub newest_age: Option<Duration>,
    /// Bytes copied so far during a clone.
    pub copied_bytes: Option<u64>,
    /// Total size of the clone; `null` while unknown.
    pub total_bytes: Option<u64>,
    /// Whether this is a primary whose `problem` blocks writes.
    #[serde(skip)]
    pub is_unwritable: bool,
    /// Why the server is not replicating or cannot take its role, with the remedy.
    #[serde(rename = "obstacle")]
    pub problem: Option<String>,
    /// The cause of `problem` on the local node.
    #[serde(skip)]
    pub cause: Option<String>,
}

impl DatabaseStatus {
    /// Returns the name of the primary's node.
    pub fn primary(&self) -> Option<&str> {
        let primary = self.nodes.iter().find(|data| data.state == Known(InstanceState::Primary));
        primary.map(|data| data.node.as_str())
    }

    /// Returns all instances except the primary.
    pub fn replicas(&self) -> impl Iterator<Item = &InstanceStatus> {
        self.nodes.iter().filter(|data| data.state != Known(InstanceState::Primary))
    }
}

impl InstanceStatus {
    /// Describes the replication state in one sentence.
    pub fn to_text(&self, primary: Option<&str>) -> String {
        let (node, primary) = (&self.node, primary.unwrap_or("the primary"));
        match &self.state {
            Known(InstanceState::Unknown) => format!("the state of {node} is unknown"),
            Known(InstanceState::Stopped) => format!("the server on {node} is stopped"),
            Known(InstanceState::Primary) => format!("{node} is the primary"),
            Known(InstanceState::Replicating) => match (self.lag_bytes, self.lag) {
                (None | Some(0), _) => format!("{node} {}{}", self.receive_lag_text(), self.apply_lag_text()),
                (Some(bytes), None) => format!("{node} is {} behind", format_size(bytes)),
                (Some(bytes), Some(time)) => {
                    format!("{node} is {} ({}) behind", format_size(bytes), span(time))
                }
            },
            Known(InstanceState::Disconnected) => format!("{node} is not replicating from {primary}"),
            Known(InstanceState::Rewinding) => {
                format!("{node} is rewinding writes that {primary} never received")
            }
            Known(InstanceState::Cloning) => {
                format!("{node} is cloning from {primary}{}", self.clone_progress_text())
            }
            Other(word) => format!("{node}: {word}"),
        }
    }

    /// Returns whether the replica has not received all of the primary's writes.
    pub fn lacks_writes(&self) -> bool {
        self.lag_bytes > Some(0) || self.lag_transactions > Some(0)
    }

    fn receive_lag_text(&self) -> String {
        match self.lag_transactions {
            None | Some(0) => "has received all writes".to_owned(),
            Some(1) => "is 1 transaction behind".to_owned(),
            Some(count) => format!("is {count} transactions behind"),
        }
    }

    /// Describes the apply lag. A small lag is normal under load, and is not shown.
    fn apply_lag_text(&self) -> String {
        let (Some(count @ 1..), Some(time)) = (self.unapplied_transactions, self.lag) else {
            return String::new();
        };
        if time < APPLY_LAG_MIN {
            return String::new();
        }
        let lag = format!(", but lags {} in applying them ({count} to go)", span(time));
        match self.apply_time {
            Some(wait) => format!("{lag}: a failover would take {}", span(wait)),
            None => lag,
        }
    }

    fn clone_progress_text(&self) -> String {
        match (self.copied_bytes, self.total_bytes) {
            (None, _) => String::new(),
            (Some(done), Some(total)) if total > 0 => {
                let percent = u128::from(done.min(total)) * 100 / u128::from(total);
                format!(": {} of {} ({percent} %)", format_size(done), format_size(total))
            }
            (Some(done), _) => format!(": {} so far", format_size(done)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_described_in_one_sentence() {
        let bytes = Some(1_234_000_000);
        let time = Some(Duration::from_secs(40));
        let beta = InstanceStatus { node: "beta".to_owned(), ..InstanceStatus::default() };
        let follows = InstanceStatus { state: Known(InstanceState::Replicating), ..beta.clone() };
        let copying = InstanceStatus { state: Known(InstanceState::Cloning), ..beta.clone() };
        let applies = InstanceStatus { unapplied_transactions: Some(2178), lag: time, ..follows.clone() };
        for (data, expected) in [
            (
                InstanceStatus { lag_bytes: Some(0), lag: time, ..follows.clone() },
                "beta has received all writes",
            ),
            (
                InstanceStatus { lag_transactions: Some(7), ..follows.clone() },
                "beta is 7 transactions behind",
            ),
            (
                InstanceStatus { lag: Some(Duration::from_secs(1)), ..applies.clone() },
                "beta has received all writes",
            ),
            (applies.clone(), "beta has received all writes, but lags 40 s in applying them (2178 to go)"),
            (
                InstanceStatus { apply_time: Some(Duration::from_secs(12)), ..applies },
                "beta has received all writes, but lags 40 s in applying them (2178 to go): a failover would take 12 s",
            ),
            (InstanceStatus { lag_bytes: Some(812), ..follows.clone() }, "beta is 812 bytes behind"),
            (InstanceStatus { lag_bytes: bytes, lag: time, ..follows }, "beta is 1.2 GB (40 s) behind"),
            (
                InstanceStatus { state: Known(InstanceState::Disconnected), ..beta },
                "beta is not replicating from alpha",
            ),
            (copying.clone(), "beta is cloning from alpha"),
            (
                InstanceStatus { copied_bytes: bytes, total_bytes: None, ..copying.clone() },
                "beta is cloning from alpha: 1.2 GB so far",
            ),
            (
                InstanceStatus { copied_bytes: bytes, total_bytes: Some(40_000_000_000), ..copying },
                "beta is cloning from alpha: 1.2 GB of 40 GB (3 %)",
            ),
        ] {
            assert_eq!(data.to_text(Some("alpha")), expected);
        }
    }
}
