//! Heartbeat gaps of live nodes, their causes, and the deadtime that `xbeat tune` recommends from them.

use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::states::GapCause;
use crate::states::Word::{self, Known, Other};
use crate::time::precise;

/// An interval of more than 1.5 keepalives between two heartbeats of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HeartbeatGap {
    pub node: String,
    /// The affected link; `null` if the gap affected all links.
    pub link: Option<String>,
    /// When the gap began.
    pub at: Timestamp,
    /// The length of the gap.
    pub lasted_us: u64,
    /// The `sender` or the `receiver` stalled, the `link` lost heartbeats, or they arrived with a `delay`.
    pub cause: Word<GapCause>,
    /// The node that observed the gap.
    pub receiver: String,
    /// The part of the gap during which the receiver itself was stalled.
    pub receiver_late_us: u64,
}

impl HeartbeatGap {
    pub const fn duration(&self) -> Duration {
        Duration::from_micros(self.lasted_us)
    }

    /// Returns the cause, as a clause that follows the node's name.
    pub fn cause_text(&self) -> String {
        match &self.cause {
            Known(GapCause::Sender) => "its machine or its agent stalled".to_owned(),
            Known(GapCause::Link) => {
                format!("{} lost its heartbeats", self.link.as_deref().unwrap_or("the network"))
            }
            Known(GapCause::Receiver) => format!("the receiver, {}, stalled", self.receiver),
            Known(GapCause::Delay) => {
                "its heartbeats were delayed in transit, or it was paused with its clock stopped".to_owned()
            }
            Other(word) => word.clone(),
        }
    }

    /// Formats the gap as one line, without the time.
    pub fn to_text(&self) -> String {
        let link = self.link.as_ref().map_or_default(|link| format!(" on {link}"));
        format!(
            "{} had a heartbeat gap{link} of {}: {}",
            self.node,
            precise(self.duration()),
            self.cause_text()
        )
    }

    /// Formats the start time, such as "on 12 November at 02:14 UTC".
    pub fn start_text(&self) -> String {
        self.at.strftime("on %-d %B at %H:%M UTC").to_string()
    }
}

/// A histogram of one node's heartbeat gaps, on one link or on all links at once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GapHistogram {
    /// The longest gap. It also identifies the node and the link.
    pub longest: HeartbeatGap,
    /// The buckets: pairs of a length in microseconds and a count, shortest first. Lengths are rounded up to
    /// two significant digits.
    #[serde(rename = "classes")]
    pub buckets: Vec<(u64, u64)>,
    /// The gaps in `buckets` that coincided with a longer gap of another node, as when the receiver's cable
    /// is cut.
    pub coincident: Vec<(u64, u64)>,
    /// Total time during which heartbeats were sent but lost.
    pub lost_us: u64,
    /// The sum of [`HeartbeatGap::receiver_late_us`].
    pub receiver_late_us: u64,
}

impl GapHistogram {
    /// Returns the number of gaps longer than `time`. It is exact if `time` has two significant digits;
    /// otherwise it may include slightly shorter gaps.
    pub fn longer_than(&self, time: Duration) -> u64 {
        self.count(&self.buckets, time)
    }

    /// Returns how many incidents `deadtime` would have turned into failovers. An incident that affected
    /// several nodes counts for only one of them.
    pub fn false_alarms(&self, deadtime: Duration) -> u64 {
        self.longer_than(deadtime).saturating_sub(self.count(&self.coincident, deadtime))
    }

    fn count(&self, classes: &[(u64, u64)], time: Duration) -> u64 {
        let longer = classes.iter().filter(|(us, _)| Duration::from_micros(*us) > time);
        let counts = longer.map(|(_, count)| *count);
        if self.longest.duration() > time { counts.fold(0, u64::saturating_add) } else { 0 }
    }
}

/// The output of `xbeat tune --json`. This is a stable format: fields are only added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tuning {
    /// The node that took the measurements.
    pub node: String,
    /// Total time that its agents were measuring.
    pub watched_ms: u64,
    /// The configured keepalive and deadtime.
    pub keepalive_us: u64,
    pub deadtime_us: u64,
    #[serde(rename = "tallies")]
    pub histograms: Vec<GapHistogram>,
    /// The longest gaps, longest first.
    pub longest: Vec<HeartbeatGap>,
    /// A gap longer than this is an outage, which no deadtime should cover.
    pub outage_us: u64,
    /// The most recent of those outages. They are excluded from all other fields.
    #[serde(rename = "left_out")]
    pub omitted: Vec<HeartbeatGap>,
    /// Candidate deadtimes, shortest first, including the current and the proposed one.
    pub deadtimes: Vec<Deadtime>,
    pub proposal: Proposal,
    /// A `max_deadtime` that would ride out the bursts of loss among the gaps, with the configured deadtime.
    /// Absent if there were none, or the configured one is enough.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_deadtime_us: Option<u64>,
}

/// The effect that a candidate deadtime would have had.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Deadtime {
    pub deadtime_us: u64,
    /// Number of times that a live node would have been declared dead.
    pub false_alarms: u64,
    /// Time from a real failure until another node may start to take over an exclusive group; `null` without
    /// such groups. Other groups wait only for the deadtime.
    pub exclusive_wait_us: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Proposal {
    pub deadtime_us: u64,
    /// Human-readable reason why it is not shorter.
    pub reason: String,
    /// The lines to put into `[timing]`. Empty if this deadtime is already configured.
    pub lines: Vec<String>,
}

/// How often a peer's heartbeats were late.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LateStatus {
    /// Number of minutes in the last hour with a late heartbeat.
    pub minutes: usize,
    /// The last occurrence, as in the `late` event.
    pub last: HeartbeatGap,
}
