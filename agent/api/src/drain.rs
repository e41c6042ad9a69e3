//! Describes a drain, in which a group's previous holder finishes its connections.

use std::time::Duration;

use agent_core::drain::DrainOutcome;
use serde::{Deserialize, Serialize};

use crate::states::Word;
use crate::time::{ago, millis, span};

/// A group's running drain, or else its last one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DrainStatus {
    /// The previous holder.
    pub node: String,
    /// The connections that are left there, or were at the end.
    pub connections: u32,
    /// How the drain ended; `null` while it runs.
    pub outcome: Option<Word<DrainOutcome>>,
    /// Time until the deadline of a running drain.
    #[serde(rename = "remaining_ms", with = "millis")]
    pub remaining: Option<Duration>,
    /// Time since the end.
    #[serde(rename = "ended_ms", with = "millis")]
    pub ended: Option<Duration>,
}

impl DrainStatus {
    pub const fn is_running(&self) -> bool {
        self.outcome.is_none()
    }

    /// Returns the sentence of the `drain` event, without a time.
    pub fn summary(&self, group: &str) -> String {
        describe(group, &self.node, self.connections, self.outcome.as_ref())
    }

    pub fn to_text(&self, group: &str) -> String {
        let time =
            self.remaining.map_or_else(|| ago(self.ended), |time| format!("for at most {}", span(time)));
        format!("{} ({time})", self.summary(group))
    }
}

pub(crate) fn describe(
    group: &str,
    node: &str,
    connections: u32,
    outcome: Option<&Word<DrainOutcome>>,
) -> String {
    // Without a counted connection, only those behind NAT keep a drain running.
    let is_uncounted =
        connections == 0 && matches!(outcome, None | Some(Word::Known(DrainOutcome::Deadline)));
    let connections = if is_uncounted {
        "an unknown number of connections".to_owned()
    } else {
        format!("{connections} connection{}", if connections == 1 { "" } else { "s" })
    };
    let cause = match outcome {
        None => return format!("{group}: {node} is draining {connections}"),
        Some(Word::Other(word)) => word,
        Some(Word::Known(outcome)) => match outcome {
            DrainOutcome::Finished => return format!("{group}: {node} has drained all its connections"),
            DrainOutcome::Returned => {
                return format!("{group}: {node} serves again, and keeps its connections");
            }
            DrainOutcome::Deadline => "the time in `drain` has passed",
            DrainOutcome::Cancelled => "--no-drain was given",
            DrainOutcome::Refused => {
                "the next holder does not forward. It needs `drain`; otherwise see the logs"
            }
            DrainOutcome::Blocked => "forwarded packets do not arrive, as with a source address check",
            DrainOutcome::Moved => "the group has moved on to a third node",
            DrainOutcome::NoHolder => "no node has taken the group",
            DrainOutcome::NoGate => "its gate is not in the kernel",
            DrainOutcome::Lost => "it is unreachable, or its agent has crashed",
        },
    };
    format!("{group}: the drain of {node} ended with {connections} left: {cause}")
}
