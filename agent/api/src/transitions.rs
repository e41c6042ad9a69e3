//! Failovers and switchovers of a group, and the sentences that explain their causes.

use std::time::Duration;

use agent_common::Cause;
use agent_config::encoding::sanitize;
use agent_core::reports::{Accuracy, CauseDetails, Downtime, Fact, LeaseId, WallTime, Why};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::states::Word::{self, Known};
use crate::time::{millis, outage, span};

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
    /// When `from` lost the group.
    pub at: Timestamp,
    /// The epoch of the lease that ended; 0 if unknown.
    pub epoch: u64,
    /// The epoch that this lease had at its end; omitted if it equals `epoch`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end_epoch: Option<u64>,
    /// A stable identifier for `why`.
    pub cause: Word<Cause>,
    /// Human-readable cause.
    pub why: String,
    /// The downtime; `null` while unknown.
    #[serde(rename = "outage_ms", with = "millis")]
    pub outage: Option<Duration>,
    /// Whether the downtime was measured, or is a bound or an estimate; `null` while unknown.
    #[serde(rename = "outage_accuracy")]
    pub accuracy: Option<Word<Accuracy>>,
}

/// Value of [`CauseDetails::number`] for a node that a drill fenced.
pub const FENCED_BY_DRILL: u32 = 1;

/// Value of [`CauseDetails::number`] for an interface that is administratively down.
pub const ADMIN_DOWN: u32 = 1;

/// A command that switches groups over as one of its steps. Its value is the [`CauseDetails::number`] of that
/// switchover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    Reboot = 1,
    /// Also on behalf of `xbeat push`.
    Reload = 2,
    Drill = 3,
    Switchover = 4,
}

impl Origin {
    pub const fn command(self) -> &'static str {
        match self {
            Self::Reboot => "xbeat reboot",
            Self::Reload => "xbeat reload --move",
            Self::Drill => "xbeat drill",
            Self::Switchover => "xbeat switchover",
        }
    }

    fn from_number(number: u32) -> Option<Self> {
        [Self::Reboot, Self::Reload, Self::Drill, Self::Switchover]
            .into_iter()
            .find(|origin| *origin as u32 == number)
    }
}

/// Describes the switchover that `user` has requested on `node`, directly with `command`, or through another one.
fn switchover_text(details: &CauseDetails, user: &str, command: &str, node: &str) -> String {
    match Origin::from_number(details.number) {
        None => format!("{user} ran `{command}` on {node}"),
        Some(Origin::Reboot) => format!("{user} ran `xbeat reboot` on {node}"),
        Some(Origin::Reload) => format!("{user} changed the configuration on {node}"),
        Some(Origin::Drill) => format!("{user}'s `xbeat drill` failed it back to {node}"),
        Some(Origin::Switchover) => format!("{user} moved it to {node} with `xbeat switchover`"),
    }
}

/// Returns one sentence, without a full stop. `is_pair` is set in a two-node cluster.
///
/// The detail of [`Cause::OneWayLink`] is the user who ran the drill, if it was one. That of [`Cause::Link`] is
/// the silent tie-break, or the order in which the peers became unreachable, unless they did so together.
fn sentence(details: &CauseDetails, from: &str, to: Option<&str>, is_pair: bool) -> String {
    let next = to.filter(|to| *to != from);
    let detail = &details.detail;
    let user: &str = if detail.is_empty() { "a user" } else { detail };
    match (details.cause, next) {
        (Cause::Unknown, None) if to == Some(from) => format!("it was restarted on {from}"),
        (Cause::Unknown, _) => format!("{from} stopped serving it, and has not reported why"),
        (Cause::Silent, _) => format!("heartbeats from {from} stopped on all links"),
        (Cause::Standby, _) => switchover_text(details, user, "xbeat standby", from),
        (Cause::Takeover, next) => switchover_text(details, user, "xbeat takeover", next.unwrap_or(from)),
        (Cause::Stopped, _) => format!("{from}'s agent was stopped"),
        (Cause::Crashed, _) => format!("{from}'s agent was killed, or crashed"),
        (Cause::Rebooted, _) => format!("{from} was rebooted"),
        (Cause::Reset, _) => {
            format!("{from} restarted unexpectedly: it lost power, was reset, or its kernel crashed")
        }
        (Cause::Stalled, _) if details.number > 0 => {
            format!("{from}'s agent was not scheduled for {} ms", details.number)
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
        (Cause::OneWayLink, _) if !detail.is_empty() => format!("{user} ran `xbeat drill` on {from}"),
        (Cause::OneWayLink, _) => {
            let others = next.filter(|_| is_pair).unwrap_or("the others");
            format!("{from} was up and received heartbeats from {others}, but its own were lost in transit")
        }
        (Cause::Interface, _) if details.number == ADMIN_DOWN => {
            format!("{detail} of {from} was set administratively down")
        }
        (Cause::Interface, _) => format!("{detail} of {from} had no carrier"),
        (Cause::Failed, _) => failure_text(details, from),
        (Cause::Fenced, _) if details.number == FENCED_BY_DRILL => {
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
        (Cause::Replica, _) => {
            format!("commits on {from} waited for {detail}, its synchronous replica, which had failed")
        }
        (Cause::Configuration, _) => format!("the configuration no longer allows {from} to serve it"),
    }
}

/// Describes a service failure. `detail` has the form `NAME: REASON`.
fn failure_text(details: &CauseDetails, from: &str) -> String {
    let times = match details.number {
        0 | 1 => String::new(),
        2 => " twice".to_owned(),
        times => format!(" {times} times"),
    };
    match details.detail.split_once(": ") {
        Some((name, why)) => format!("{name} failed{times} on {from}: {why}"),
        None if details.detail.is_empty() => format!("it failed{times} on {from}"),
        None => format!("{} failed{times} on {from}", details.detail),
    }
}

/// Converts the time of a fact.
pub fn from_wall_time(time: WallTime) -> Timestamp {
    Timestamp::from_nanosecond(time.into()).unwrap_or_default()
}

pub fn to_wall_time(time: Timestamp) -> WallTime {
    WallTime::try_from(time.as_nanosecond()).unwrap_or_default()
}

/// Returns the words that follow a downtime unless it was measured, such as " or less".
pub const fn accuracy_suffix(accuracy: Option<&Word<Accuracy>>) -> &'static str {
    match accuracy {
        None | Some(Known(Accuracy::Measured)) => "",
        Some(Known(Accuracy::AtMost)) => " or less",
        Some(Known(Accuracy::AtLeast)) => " or more",
        Some(Known(Accuracy::Estimated) | Word::Other(_)) => " (estimate)",
    }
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
    /// Sets the cause and its sentence. Their texts may come from a peer.
    pub fn explain(&mut self, why: &Why, is_pair: bool) {
        let from = &self.from;
        let text = match why {
            Why::Details(details) => sentence(details, from, self.to.as_deref(), is_pair),
            Why::Sentence(_, text) => text.clone(),
            Why::Silence { last_heartbeat, resumed_after } => {
                let at = from_wall_time(*last_heartbeat).strftime("%T%.3f UTC");
                let end = resumed_after.map_or_else(
                    || "have not resumed".to_owned(),
                    |gap| format!("resumed after {}", span(gap)),
                );
                format!("heartbeats from {from} stopped on all links at {at}, and {end}")
            }
        };
        self.cause = Known(why.cause());
        self.why = sanitize(&text);
    }

    /// Returns the lease, as it was at its end.
    pub fn lease(&self) -> LeaseId {
        LeaseId { epoch: self.end_epoch.unwrap_or(self.epoch), node: sanitize(&self.from) }
    }

    /// Converts a finished entry, of which this version became known at `learned_at`.
    pub fn to_fact(&self, learned_at: Timestamp) -> Fact {
        let cause = if let Known(cause) = self.cause { cause } else { Cause::Unknown };
        let accuracy = if let Some(Known(accuracy)) = self.accuracy { accuracy } else { Accuracy::Estimated };
        let downtime = self.outage.map(|duration| Downtime { duration, accuracy });
        let why = Why::Sentence(cause, self.why.clone());
        let times = [self.at, learned_at].map(to_wall_time);
        Fact::from_entry(self.lease(), self.to.as_deref().map(sanitize), times, why, downtime)
    }

    /// Returns the downtime with its accuracy, such as "510 ms or less".
    pub fn outage_text(&self) -> Option<String> {
        Some(outage(self.outage?) + accuracy_suffix(self.accuracy.as_ref()))
    }

    /// Returns whether the group stayed on its holder.
    pub fn is_interruption(&self) -> bool {
        self.to.as_ref() == Some(&self.from)
    }

    /// Returns whether the cause is known.
    pub fn is_explained(&self) -> bool {
        self.cause != Known(Cause::Unknown)
    }

    /// Returns whether the transition was unplanned.
    pub const fn is_failure(&self) -> bool {
        matches!(self.cause, Known(cause) if cause.is_failure())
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
    use super::{ADMIN_DOWN, Cause, CauseDetails, FENCED_BY_DRILL, GroupTransition, Why};

    #[test]
    fn each_cause_has_a_sentence_that_names_a_node() {
        for &cause in Cause::ALL {
            for is_pair in [true, false] {
                let from = "alpha".to_owned();
                let to = Some("beta".to_owned());
                let mut transition = GroupTransition { from, to, ..GroupTransition::default() };
                transition.explain(
                    &Why::Details(CauseDetails { cause, number: 3, detail: "nginx: exit code 1".to_owned() }),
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
            transition
                .explain(&Why::Details(CauseDetails { cause, number, detail: detail.to_owned() }), true);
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
