//! Failovers and switchovers of a group, and the sentences that explain their causes.

use std::time::Duration;

use agent_common::beat::NAME_MAX;
use agent_common::{Cause, Explanation, GroupId, Name};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::states::Word::{self, Known};
use crate::time::{millis, span};

/// An outage longer than this affects clients, even if it was planned.
const NOTICEABLE_OUTAGE: Duration = Duration::from_secs(1);

/// A failover, a switchover, or an interruption on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupTransition {
    pub group: String,
    /// The previous holder.
    pub from: String,
    /// The new holder; `null` while there is none. Equal to `from` if the group was only interrupted.
    pub to: Option<String>,
    /// When `from` lost the group, in UTC.
    pub at: Timestamp,
    /// The epoch of the lease that ended; 0 if unknown.
    pub epoch: u64,
    pub cause: Word<Cause>,
    /// Human-readable cause.
    pub why: String,
    /// The downtime; `null` while unknown.
    #[serde(rename = "outage_ms", with = "millis")]
    pub outage: Option<Duration>,
}

/// Value of [`CauseDetails::number`] for a node that a drill fenced. Older releases report a manual
/// confirmation instead.
pub const FENCED_BY_DRILL: u32 = 1;

/// Value of [`CauseDetails::number`] for an interface that is administratively down. Older releases report a
/// lost carrier instead.
pub const ADMIN_DOWN: u32 = 1;

/// The cause of a transition, with its details.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CauseDetails {
    pub cause: Cause,
    /// A numeric detail, as heartbeats carry it. Its meaning depends on the cause:
    ///
    /// - heartbeat loss: the length of the gap in milliseconds, or 0 if heartbeats have not resumed;
    /// - fencing: [`FENCED_BY_DRILL`] or 0;
    /// - an interface: [`ADMIN_DOWN`] or 0.
    pub number: u32,
    /// A text detail, as heartbeats carry it. Its meaning depends on the cause:
    ///
    /// - heartbeat loss: when it began;
    /// - one-way heartbeat loss: the user who ran the drill, if it was one;
    /// - quorum loss: the order in which the peers became unreachable, unless they did so together.
    pub detail: String,
}

impl CauseDetails {
    pub const fn new(cause: Cause) -> Self {
        Self { cause, number: 0, detail: String::new() }
    }

    /// Returns the form that heartbeats carry to the peers.
    pub fn to_explanation(&self, group: GroupId, epoch: u64) -> Explanation {
        let detail = Name::truncated(&truncate_for_heartbeat(&self.detail));
        Explanation { group, epoch, cause: self.cause, number: self.number, detail, until_ns: 0 }
    }

    /// Returns one sentence, without a full stop. `is_pair` is set in a two-node cluster.
    ///
    /// When nodes report the same cause, the longer sentence wins. Mind the relative lengths within a cause.
    fn sentence(&self, from: &str, to: Option<&str>, is_pair: bool) -> String {
        let next = to.filter(|to| *to != from);
        let detail = &self.detail;
        let time = Duration::from_millis(self.number.into());
        let user: &str = if detail.is_empty() { "a user" } else { detail };
        match (self.cause, next) {
            (Cause::Unknown, None) if to == Some(from) => format!("it was restarted on {from}"),
            (Cause::Unknown, _) => format!("{from} released it, and has not reported why"),
            (Cause::Silent, _) if self.number > 0 => {
                format!(
                    "heartbeats from {from} stopped on all links at {detail}, and resumed after {}",
                    span(time)
                )
            }
            (Cause::Silent, _) => {
                format!(
                    "heartbeats from {from} stopped on all links at {detail}, and have not resumed since then"
                )
            }
            (Cause::Standby, _) => format!("{user} ran `xbeat standby` on {from}"),
            (Cause::Takeover, next) => format!("{user} ran `xbeat takeover` on {}", next.unwrap_or(from)),
            (Cause::Stopped, _) => format!("{from}'s agent was stopped"),
            (Cause::Crashed, _) => format!("{from}'s agent was killed, or crashed"),
            (Cause::Rebooted, _) => format!("{from} was rebooted"),
            (Cause::Reset, _) => {
                format!("{from} restarted unexpectedly: it lost power, was reset, or its kernel crashed")
            }
            (Cause::Stalled, _) if self.number > 0 => {
                format!("{from}'s agent was not scheduled for {} ms", self.number)
            }
            (Cause::Stalled, _) => {
                format!("{from} was paused with its clock stopped, as happens to virtual machines")
            }
            (Cause::Link, Some(next)) if is_pair => {
                format!("the link between {from} and {next} failed: both nodes were up")
            }
            (Cause::Link, _) if !detail.is_empty() => format!("{from} lost quorum: {detail}"),
            (Cause::Link, _) => {
                format!("{from} lost quorum: it was cut off, or the other nodes went down together")
            }
            // Older releases show the next sentence instead, which is also true of a drill.
            (Cause::OneWayLink, _) if !detail.is_empty() => format!("{user} ran `xbeat drill` on {from}"),
            (Cause::OneWayLink, _) => {
                let others = next.filter(|_| is_pair).unwrap_or("the others");
                format!(
                    "{from} was up and received heartbeats from {others}, but its own were lost in transit"
                )
            }
            (Cause::Interface, _) if self.number == ADMIN_DOWN => {
                format!("{detail} of {from} was set administratively down")
            }
            (Cause::Interface, _) => format!("{detail} of {from} had no carrier"),
            (Cause::Failed, _) => self.failure_text(from),
            (Cause::Fenced, _) if self.number == FENCED_BY_DRILL => {
                format!("{user} fenced {from} with `xbeat drill --power`")
            }
            (Cause::Fenced, _) if detail.is_empty() => {
                format!("{from} became unreachable, and its fence device reports that it is off")
            }
            (Cause::Fenced, _) => {
                format!("{from} became unreachable, and {detail} confirmed that it was off")
            }
            (Cause::Failback, Some(next)) => format!("it failed back to its preferred node, {next}"),
            (Cause::Failback, None) => "it is failing back to its preferred node".to_owned(),
            (Cause::Connectivity, next) => {
                format!("{} reaches more ping groups than {from}", next.unwrap_or("another node"))
            }
            (Cause::Duplicate, _) => format!("two hosts ran as {from}"),
            (Cause::Configuration, _) => format!("the configuration no longer allows {from} to serve it"),
        }
    }

    /// Describes a service failure. `detail` has the form `NAME: REASON`.
    fn failure_text(&self, from: &str) -> String {
        let times = match self.number {
            0 | 1 => String::new(),
            2 => " twice".to_owned(),
            times => format!(" {times} times"),
        };
        match self.detail.split_once(": ") {
            Some((name, why)) => format!("{name} failed{times} on {from}: {why}"),
            None if self.detail.is_empty() => format!("it failed{times} on {from}"),
            None => format!("{} failed{times} on {from}", self.detail),
        }
    }
}

impl From<&Explanation> for CauseDetails {
    fn from(explanation: &Explanation) -> Self {
        let detail = one_line(explanation.detail.as_str().unwrap_or_default());
        Self { cause: explanation.cause, number: explanation.number, detail }
    }
}

/// Replaces control characters by spaces, so that untrusted text is safe in a log and on a terminal.
pub fn one_line(text: &str) -> String {
    text.split(char::is_control).collect::<Vec<_>>().join(" ")
}

/// Truncates a text to the size that fits in a heartbeat.
fn truncate_for_heartbeat(text: &str) -> String {
    truncate(text, NAME_MAX)
}

/// Truncates a text to at most `max_len` bytes. It cuts at a word boundary, and appends an ellipsis.
pub fn truncate(text: &str, max_len: usize) -> String {
    const ELLIPSIS: &str = " ...";
    if text.len() <= max_len {
        return text.to_owned();
    }
    let (prefix, _) = text.split_at(text.floor_char_boundary(max_len.saturating_sub(ELLIPSIS.len())));
    let words = prefix.rfind(' ').map_or(prefix, |end| &prefix[..end]);
    words.trim_end_matches([',', ':', ';']).to_owned() + ELLIPSIS
}

impl GroupTransition {
    pub fn explain(&mut self, cause: &CauseDetails, is_pair: bool) {
        self.cause = Known(cause.cause);
        self.why = cause.sentence(&self.from, self.to.as_deref(), is_pair);
    }

    /// Returns whether the cause is known.
    pub fn is_explained(&self) -> bool {
        self.cause != Known(Cause::Unknown)
    }

    /// Returns whether the transition was unplanned.
    pub const fn is_failure(&self) -> bool {
        let Known(cause) = self.cause else { return false };
        match cause {
            Cause::Silent
            | Cause::Crashed
            | Cause::Reset
            | Cause::Stalled
            | Cause::Link
            | Cause::OneWayLink
            | Cause::Interface
            | Cause::Failed
            | Cause::Fenced
            | Cause::Duplicate
            | Cause::Connectivity => true,
            Cause::Unknown
            | Cause::Standby
            | Cause::Takeover
            | Cause::Stopped
            | Cause::Rebooted
            | Cause::Failback
            | Cause::Configuration => false,
        }
    }

    /// Returns whether operators should be notified: the transition was unplanned, or caused noticeable
    /// downtime.
    pub fn is_notable(&self) -> bool {
        self.is_failure() || self.outage.is_some_and(|lasted| lasted > NOTICEABLE_OUTAGE)
    }

    /// Formats the transition as one line, without the time.
    pub fn to_text(&self) -> String {
        let Self { group, from, to, why, .. } = self;
        match to {
            None => format!("group {group} left {from}, and has no holder: {why}"),
            Some(to) if to == from => format!("group {group} was interrupted on {from}: {why}"),
            Some(to) => format!("group {group} moved from {from} to {to}: {why}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ADMIN_DOWN, Cause, CauseDetails, FENCED_BY_DRILL, GroupTransition};

    #[test]
    fn each_cause_has_a_sentence_that_names_a_node() {
        for cause in Cause::ALL {
            for is_pair in [true, false] {
                let from = "alpha".to_owned();
                let to = Some("beta".to_owned());
                let mut transition = GroupTransition { from, to, ..GroupTransition::default() };
                transition.explain(
                    &CauseDetails { cause, number: 3, detail: "nginx: exit code 1".to_owned() },
                    is_pair,
                );
                assert!(
                    transition.why.contains("alpha") || transition.why.contains("beta"),
                    "{cause:?}: {}",
                    transition.why
                );
            }
        }
    }

    #[test]
    fn sentences_describe_their_cause() {
        let why = |cause, number, detail: &str| {
            let mut transition = GroupTransition {
                from: "alpha".to_owned(),
                to: Some("beta".to_owned()),
                ..GroupTransition::default()
            };
            transition.explain(&CauseDetails { cause, number, detail: detail.to_owned() }, true);
            transition.why
        };
        for (cause, number, detail, expected) in [
            (Cause::Stalled, 840, "", "alpha's agent was not scheduled for 840 ms"),
            (Cause::Failed, 3, "nginx: exit code 1", "nginx failed 3 times on alpha: exit code 1"),
            (Cause::Standby, 0, "maria", "maria ran `xbeat standby` on alpha"),
            (Cause::Takeover, 0, "", "a user ran `xbeat takeover` on beta"),
            (Cause::Link, 0, "", "the link between alpha and beta failed: both nodes were up"),
            (Cause::Failback, 0, "", "it failed back to its preferred node, beta"),
            (Cause::Interface, 0, "eth0", "eth0 of alpha had no carrier"),
            (Cause::Interface, ADMIN_DOWN, "eth0", "eth0 of alpha was set administratively down"),
            (Cause::OneWayLink, 0, "maria", "maria ran `xbeat drill` on alpha"),
            (Cause::Fenced, 0, "maria", "alpha became unreachable, and maria confirmed that it was off"),
            (Cause::Fenced, FENCED_BY_DRILL, "maria", "maria fenced alpha with `xbeat drill --power`"),
        ] {
            assert_eq!(why(cause, number, detail), expected);
        }
    }
}
