//! Times in which a node that lived was not heard, and the deadtime that follows from them. All sentences about their causes are made here.

use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::time::fine;
use crate::words::SilenceCause;
use crate::words::Word::{self, Known, Other};

/// The time between two heartbeats of a node, if that was longer than one and a half keepalives.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Silence {
    pub node: String,
    /// `null` if no link heard the node.
    pub link: Option<String>,
    /// When it began, in UTC.
    pub at: Timestamp,
    pub lasted_us: u64,
    pub cause: Word<SilenceCause>,
    /// The node that listened.
    pub receiver: String,
    /// For how much of that time the receiver did not run itself.
    pub receiver_late_us: u64,
}

impl Silence {
    pub const fn lasted(&self) -> Duration {
        Duration::from_micros(self.lasted_us)
    }

    /// The cause, as a clause that follows the name of the node.
    pub fn why(&self) -> String {
        match &self.cause {
            Known(SilenceCause::Sender) => "its machine or its agent stood still".to_owned(),
            Known(SilenceCause::Link) => {
                format!("{} lost its heartbeats", self.link.as_deref().unwrap_or("the network"))
            }
            Known(SilenceCause::Receiver) => format!("{}, which listened, stood still itself", self.receiver),
            Known(SilenceCause::Delay) => {
                "its heartbeats were held up on the way, or it was paused with its clock".to_owned()
            }
            Other(word) => word.clone(),
        }
    }

    /// One line, without the time.
    pub fn to_text(&self) -> String {
        let link = self.link.as_ref().map_or_else(String::new, |link| format!(" on {link}"));
        format!("{} was silent{link} for {}: {}", self.node, fine(self.lasted()), self.why())
    }

    /// When it began, as in "on 12 November at 02:14 UTC".
    pub fn when(&self) -> String {
        self.at.strftime("on %-d %B at %H:%M UTC").to_string()
    }
}

/// The silences of one node, on one link or on all at once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tally {
    /// It also says whose they are.
    pub longest: Silence,
    /// Pairs of a length in microseconds and a count, the shortest first. Lengths are rounded up to two digits.
    pub classes: Vec<(u64, u64)>,
    /// Those of `classes` that coincided with a longer silence of another node, as when the receiver's cable is cut.
    pub coincident: Vec<(u64, u64)>,
    /// For how long heartbeats were sent and did not arrive.
    pub lost_us: u64,
    /// The sum of [`Silence::receiver_late_us`].
    pub receiver_late_us: u64,
}

impl Tally {
    /// How many silences were longer than `time`. That is exact for a time with two digits; otherwise it may count some that were a little shorter.
    pub fn longer_than(&self, time: Duration) -> u64 {
        self.count(&self.classes, time)
    }

    /// Returns how many incidents a `deadtime` would have turned into failovers. One that silenced several nodes counts for one of them.
    pub fn false_alarms(&self, deadtime: Duration) -> u64 {
        self.longer_than(deadtime).saturating_sub(self.count(&self.coincident, deadtime))
    }

    fn count(&self, classes: &[(u64, u64)], time: Duration) -> u64 {
        let longer = classes.iter().filter(|(us, _)| Duration::from_micros(*us) > time);
        let counts = longer.map(|(_, count)| *count);
        if self.longest.lasted() > time { counts.fold(0, u64::saturating_add) } else { 0 }
    }
}

/// What `xbeat tune --json` prints. Programs read it, so it only grows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tuning {
    /// The node that has measured it.
    pub node: String,
    /// For how long its agents ran.
    pub watched_ms: u64,
    /// As the configuration has them.
    pub keepalive_us: u64,
    pub deadtime_us: u64,
    pub tallies: Vec<Tally>,
    /// The longest silences of nodes, the longest first.
    pub longest: Vec<Silence>,
    /// No deadtime should cover a silence that is longer than this.
    pub outage_us: u64,
    /// The newest such silences. They count nowhere else.
    pub left_out: Vec<Silence>,
    /// The shortest first. The present deadtime and the proposed one are among them.
    pub deadtimes: Vec<Deadtime>,
    pub proposal: Proposal,
}

/// What a deadtime would have meant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Deadtime {
    pub deadtime_us: u64,
    /// How often a node that lived would have been declared dead.
    pub false_alarms: u64,
    /// From a true death until another node may begin to take an exclusive group; `null` without such groups. Others wait for the deadtime.
    pub exclusive_wait_us: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Proposal {
    pub deadtime_us: u64,
    /// Why it is no shorter, for people.
    pub reason: String,
    /// What to write into `[timing]`. Empty if the configuration has this deadtime.
    pub lines: Vec<String>,
    /// The lines change `initdead`, so all nodes must be stopped for them.
    pub needs_stop: bool,
}

/// How often another node was late.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LateStatus {
    /// In how many minutes of the last hour.
    pub minutes: usize,
    pub last: Silence,
}
