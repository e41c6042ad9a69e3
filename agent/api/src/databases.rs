//! Databases that replicate in `status`: which node is the primary, and how far the others are.

use std::time::Duration;

use crate::executor::protocol::Commits;
use serde::{Deserialize, Serialize};

use crate::time::{millis, span};
use crate::words::DataState;
use crate::words::Word::{self, Known, Other};

/// Servers count in whole seconds how far they are behind, so that one second may be a millisecond.
const NOTABLE: Duration = Duration::from_secs(2);

/// What a node knows of a database. The primary knows most, a node without the data only who the primary is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DatabaseStatus {
    /// As its service is called.
    pub name: String,
    /// What a commit waits for; `null` if this node does not know it.
    pub commits: Option<Word<Commits>>,
    /// In the order of `prefer`.
    pub nodes: Vec<DataStatus>,
}

/// The data of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataStatus {
    pub node: String,
    pub state: Word<DataState>,
    /// How much it lacks of what the primary has written; `null` unless it follows.
    pub behind_bytes: Option<u64>,
    /// The same for a database that counts transactions instead of bytes.
    pub behind_transactions: Option<u64>,
    /// How many transactions it has received, and not applied yet.
    pub unapplied_transactions: Option<u64>,
    /// How long clients would wait for those if it took over now; `null` while that is not known.
    #[serde(rename = "takeover_ms", with = "millis")]
    pub takeover: Option<Duration>,
    /// How old what it has is.
    #[serde(rename = "behind_ms", with = "millis")]
    pub behind: Option<Duration>,
    /// While it gets nothing: how long ago the newest write was made that it has.
    #[serde(rename = "newest_age_ms", with = "millis")]
    pub newest_age: Option<Duration>,
    /// While it copies everything.
    pub copied_bytes: Option<u64>,
    /// `null` while it is not known.
    pub total_bytes: Option<u64>,
    /// Set on a primary whose `obstacle` keeps clients from writing.
    #[serde(skip)]
    pub is_unwritable: bool,
    /// What keeps it from what it should do, and what to do, for people.
    pub obstacle: Option<String>,
}

impl DatabaseStatus {
    /// The node that the others follow.
    pub fn primary(&self) -> Option<&str> {
        let primary = self.nodes.iter().find(|data| data.state == Known(DataState::Primary));
        primary.map(|data| data.node.as_str())
    }

    /// All but the primary.
    pub fn replicas(&self) -> impl Iterator<Item = &DataStatus> {
        self.nodes.iter().filter(|data| data.state != Known(DataState::Primary))
    }
}

impl DataStatus {
    /// What a replica does, as a sentence about its node.
    pub fn to_text(&self, primary: Option<&str>) -> String {
        let (node, primary) = (&self.node, primary.unwrap_or("the primary"));
        match &self.state {
            Known(DataState::Unknown) => format!("{node} is not known here"),
            Known(DataState::Stopped) => format!("{node} does not run it"),
            Known(DataState::Primary) => format!("{node} is the primary"),
            Known(DataState::Follows) => match (self.behind_bytes, self.behind) {
                (None | Some(0), _) => format!("{node} {}{}", self.received(), self.applying()),
                (Some(bytes), None) => format!("{node} is {} behind", size(bytes)),
                (Some(bytes), Some(time)) => format!("{node} is {} ({}) behind", size(bytes), span(time)),
            },
            Known(DataState::Disconnected) => format!("{node} does not follow {primary}"),
            Known(DataState::Rewinding) => format!("{node} takes back what {primary} never had"),
            Known(DataState::Copying) => {
                format!("{node} copies everything from {primary}{}", self.progress())
            }
            Other(word) => format!("{node}: {word}"),
        }
    }

    /// Whether a replica has not received all that its primary has written.
    pub fn lacks_writes(&self) -> bool {
        self.behind_bytes > Some(0) || self.behind_transactions > Some(0)
    }

    fn received(&self) -> String {
        match self.behind_transactions {
            None | Some(0) => "has everything".to_owned(),
            Some(1) => "is 1 transaction behind".to_owned(),
            Some(count) => format!("is {count} transactions behind"),
        }
    }

    /// How far a replica is behind in applying what it has. Under load there is always a little, which is not worth a word.
    fn applying(&self) -> String {
        let (Some(count @ 1..), Some(time)) = (self.unapplied_transactions, self.behind) else {
            return String::new();
        };
        if time < NOTABLE {
            return String::new();
        }
        let left = format!(", and is {} behind in applying it ({count} to go)", span(time));
        match self.takeover {
            Some(wait) => format!("{left}: a takeover would take {}", span(wait)),
            None => left,
        }
    }

    fn progress(&self) -> String {
        match (self.copied_bytes, self.total_bytes) {
            (None, _) => String::new(),
            (Some(done), Some(total)) if total > 0 => {
                let percent = u128::from(done.min(total)) * 100 / u128::from(total);
                format!(": {} of {} ({percent} %)", size(done), size(total))
            }
            (Some(done), _) => format!(": {} so far", size(done)),
        }
    }
}

/// An amount of data.
fn size(bytes: u64) -> String {
    let units = [(1_000_000_000_000, "TB"), (1_000_000_000, "GB"), (1_000_000, "MB"), (1_000, "kB")];
    match units.iter().find(|(unit, _)| bytes >= *unit) {
        None => format!("{bytes} bytes"),
        Some((unit, name)) if bytes < 10 * unit => {
            format!("{}.{} {name}", bytes / unit, bytes % unit / (unit / 10))
        }
        Some((unit, name)) => format!("{} {name}", bytes / unit),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_described_in_one_sentence() {
        let (bytes, time) = (Some(1_234_000_000), Some(Duration::from_secs(40)));
        let beta = DataStatus { node: "beta".to_owned(), ..DataStatus::default() };
        let follows = DataStatus { state: Known(DataState::Follows), ..beta.clone() };
        let copying = DataStatus { state: Known(DataState::Copying), ..beta.clone() };
        let applies = DataStatus { unapplied_transactions: Some(2178), behind: time, ..follows.clone() };
        for (data, expected) in [
            (DataStatus { behind_bytes: Some(0), behind: time, ..follows.clone() }, "beta has everything"),
            (DataStatus { behind_transactions: Some(7), ..follows.clone() }, "beta is 7 transactions behind"),
            (DataStatus { behind: Some(Duration::from_secs(1)), ..applies.clone() }, "beta has everything"),
            (applies.clone(), "beta has everything, and is 40 s behind in applying it (2178 to go)"),
            (
                DataStatus { takeover: Some(Duration::from_secs(12)), ..applies },
                "beta has everything, and is 40 s behind in applying it (2178 to go): a takeover would take 12 s",
            ),
            (DataStatus { behind_bytes: Some(812), ..follows.clone() }, "beta is 812 bytes behind"),
            (DataStatus { behind_bytes: bytes, behind: time, ..follows }, "beta is 1.2 GB (40 s) behind"),
            (DataStatus { state: Known(DataState::Disconnected), ..beta }, "beta does not follow alpha"),
            (copying.clone(), "beta copies everything from alpha"),
            (
                DataStatus { copied_bytes: bytes, total_bytes: None, ..copying.clone() },
                "beta copies everything from alpha: 1.2 GB so far",
            ),
            (
                DataStatus { copied_bytes: bytes, total_bytes: Some(40_000_000_000), ..copying },
                "beta copies everything from alpha: 1.2 GB of 40 GB (3 %)",
            ),
        ] {
            assert_eq!(data.to_text(Some("alpha")), expected);
        }
    }
}
