//! Decides when people are told: once when something bad lasts, and once when all is well again.
//!
//! ```text
//!       something is wrong for SETTLE           nothing is wrong for a pause
//! calm ───────────────────────────────▶ told ───────────────────────────────▶ calm
//!                                       ▲  │
//!                                       └──┘ something else goes wrong
//! ```
//!
//! Every node decides the same, and one of them sends: the first in the configuration that has followed the incident from its beginning. A node that
//! comes back does not know what people were told. If the sender dies before it could send, the next one does.
//! Times are those of the wall clock, since they outlive a boot.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use agent_api::moves::Move;
use agent_api::notices::{Alarm, AlarmKind};
use agent_api::words::Word::Known;
use agent_common::Cause;
use agent_common::wire::text_hash;
use agent_kernel::time_scale::scaled;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// What is over sooner is not told, unless a group has moved. Until then the cause of a move is known, and what else a failure has broken.
const SETTLE: Duration = Duration::from_secs(10);
/// The same for a node that others may have lost: if they are well, they tell it first.
const SETTLE_IN_DOUBT: Duration = Duration::from_secs(30);
const SETTLE_CUT_OFF: Duration = Duration::from_secs(120);
/// A sender that lives for so long after a notice was due has sent it.
const HANDOVER: Duration = Duration::from_secs(20);
/// So long after a move people have heard of it, even if the nodes had just started.
const TOLD_BY: Duration = Duration::from_secs(20);
/// The first pause. Each notice doubles it, so that what comes and goes fills no mailbox.
const PAUSE_FIRST: Duration = Duration::from_secs(15);
const PAUSE_MAX: Duration = Duration::from_secs(3600);
/// When all has been well for so long, the pause is the first one again.
const QUIET: Duration = Duration::from_secs(6 * 3600);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Incident {
    /// What is wrong and was not told yet, and since when.
    fresh: Vec<(Alarm, Timestamp)>,
    told: Option<Told>,
    well_since: Option<Timestamp>,
    /// Moves until then are no news.
    judged: Timestamp,
    /// How many notices there were since all was well for long, and when the last one was.
    notices: u32,
    last_at: Option<Timestamp>,
    /// Which groups have left which nodes, as these notices said.
    told_ways: BTreeSet<(String, String)>,
    /// Which groups nobody served, as these notices said.
    told_unserved: BTreeSet<String>,
    /// The nodes that have followed all this, each with its incarnation.
    followers: BTreeMap<String, u64>,
    was_cut_off: bool,
    /// This node was cut off since all was calm. The others may have gone on without it.
    is_back: bool,
}

/// People know of it, and wait for its end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Told {
    id: String,
    began: Timestamp,
    alarms: Vec<Alarm>,
    notices: u32,
}

/// What this node sees at a moment.
#[derive(Clone, Debug)]
pub(super) struct Look {
    pub(super) now: Timestamp,
    pub(super) cluster: String,
    pub(super) me: String,
    /// The nodes that can send, in the order of the configuration.
    pub(super) nodes: Vec<Node>,
    pub(super) alarms: Vec<Alarm>,
    /// The moves that people should hear of.
    pub(super) moves: Vec<Move>,
    /// When this node's agent began to follow the cluster.
    pub(super) began: Timestamp,
    pub(super) sight: Sight,
}

impl Look {
    /// Whether a node has been up since the start with this incarnation.
    fn is_up(&self, name: &str, incarnation: u64) -> bool {
        self.nodes.iter().any(|node| node.name == name && node.incarnation == incarnation && node.is_up)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Node {
    pub(super) name: String,
    /// Another one after each start.
    pub(super) incarnation: u64,
    pub(super) is_up: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sight {
    Clear,
    /// One of two nodes does not hear the other, which may be well and tell the same.
    Doubtful,
    /// The others may be well, and go on without this node.
    CutOff,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct News {
    pub(super) what: What,
    /// The same on every node.
    pub(super) incident: String,
    /// Counts the notices of the incident.
    pub(super) number: u32,
    pub(super) began: Timestamp,
    pub(super) moves: Vec<Move>,
    /// What is wrong now, and was not told before.
    pub(super) alarms: Vec<Alarm>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum What {
    Happened,
    /// All that was told is well again.
    Over,
}

impl Sight {
    fn settle(self) -> Duration {
        scaled(match self {
            Self::Clear => SETTLE,
            Self::Doubtful => SETTLE_IN_DOUBT,
            Self::CutOff => SETTLE_CUT_OFF,
        })
    }
}

impl Incident {
    /// What has happened before is no news.
    pub(super) fn new(now: Timestamp) -> Self {
        Self { judged: now, ..Self::default() }
    }

    /// Says what this node is to tell people now.
    pub(super) fn look(&mut self, seen: &Look) -> Option<News> {
        self.compare(seen);
        self.follow(seen);
        let (what, overdue) = self.due(seen)?;
        let is_mine = self.sender(seen) == seen.me;
        if !is_mine && overdue < scaled(HANDOVER) {
            return None;
        }
        if std::mem::take(&mut self.is_back) {
            self.followers.retain(|name, _| (*name == seen.me) == is_mine);
        }
        let news = self.tell(what, seen);
        is_mine.then_some(news)
    }

    /// What of the alarms is new?
    fn compare(&mut self, seen: &Look) {
        self.fresh.retain(|(alarm, _)| seen.alarms.contains(alarm));
        if let Some(told) = &mut self.told {
            // Who has seen the group served again does not look a second time.
            told.alarms.retain(|alarm| !is_unserved(alarm) || seen.alarms.contains(alarm));
        }
        let known = self.told.as_ref().map_or(&[][..], |told| &told.alarms);
        for alarm in seen.alarms.iter().filter(|alarm| !known.contains(alarm)) {
            if !self.fresh.iter().any(|(fresh, _)| fresh == alarm) {
                self.fresh.push((alarm.clone(), seen.now));
            }
        }
        self.well_since = seen.alarms.is_empty().then(|| self.well_since.unwrap_or(seen.now));
        let is_long_ago = |since: Option<Timestamp>| since.is_some_and(|it| passed(it, seen.now) >= QUIET);
        if is_long_ago(self.well_since) && is_long_ago(self.last_at) {
            (self.notices, self.last_at) = (0, None);
            self.told_ways.clear();
            self.told_unserved.clear();
        }
    }

    /// Who knows all that people were told, and what they still have to hear?
    fn follow(&mut self, seen: &Look) {
        let is_cut_off = seen.sight == Sight::CutOff;
        self.is_back |= std::mem::replace(&mut self.was_cut_off, is_cut_off) && !is_cut_off;
        if self.is_calm(seen) {
            self.followers.clear();
            self.is_back = false;
        } else if !is_cut_off {
            self.followers.retain(|name, incarnation| seen.is_up(name, *incarnation));
        }
        if self.followers.is_empty() {
            self.followers = self.first_followers(seen);
        }
        if self.followers.len() > 1 && self.has_missed_a_move(seen) {
            self.followers.remove(&seen.me);
        }
    }

    /// Whether a group went to another node long before this one was there. That node knows what people were told.
    fn has_missed_a_move(&self, seen: &Look) -> bool {
        let is_there = |name: &str| seen.nodes.iter().any(|node| node.name == name && node.is_up);
        self.moves(seen).iter().any(|moved| {
            let went_to_another = moved.to.as_deref().is_some_and(|to| to != seen.me && is_there(to));
            went_to_another && passed(moved.at, seen.began) > scaled(TOLD_BY)
        })
    }

    fn is_calm(&self, seen: &Look) -> bool {
        self.told.is_none() && seen.alarms.is_empty() && self.moves(seen).is_empty()
    }

    /// All nodes that are up. But after a power cut, only the node whose group was interrupted may know of that.
    fn first_followers(&self, seen: &Look) -> BTreeMap<String, u64> {
        let began_anew = |it: &&&Move| {
            let is_start =
                matches!(it.cause, Known(Cause::Reset | Cause::Crashed | Cause::Rebooted | Cause::Stopped));
            is_start && it.to.as_ref() == Some(&it.from)
        };
        let moves = self.moves(seen);
        let interrupted = moves.iter().filter(began_anew).min_by_key(|it| &it.group);
        let there = || seen.nodes.iter().filter(|node| node.is_up);
        let alone = there().find(|node| interrupted.is_some_and(|it| it.from == node.name));
        let followers: Vec<&Node> = alone.map_or_else(|| there().collect(), |node| vec![node]);
        followers.into_iter().map(|node| (node.name.clone(), node.incarnation)).collect()
    }

    fn sender<'s>(&self, seen: &'s Look) -> &'s str {
        let is_back = self.is_back;
        if is_back && self.moves(seen).iter().any(|moved| moved.to.as_ref() == Some(&seen.me)) {
            // Nobody else went on if the group has waited for this node.
            return &seen.me;
        }
        let mut there = seen.nodes.iter().filter(|node| node.is_up && !(is_back && node.name == seen.me));
        there.find(|node| self.followers.contains_key(&node.name)).map_or(&seen.me, |node| &node.name)
    }

    fn moves<'s>(&self, seen: &'s Look) -> Vec<&'s Move> {
        seen.moves.iter().filter(|moved| happened(moved) > self.judged).collect()
    }

    /// What is to be told, and for how long already.
    fn due(&self, seen: &Look) -> Option<(What, Duration)> {
        let settle = seen.sight.settle();
        let age = |since: Timestamp| passed(since, seen.now);
        let rested = self.last_at.map_or(Duration::MAX, age).checked_sub(self.pause());
        // What comes and goes is told again only after a pause.
        let overdue = |since: Timestamp, is_again: bool| {
            let overdue = age(since).checked_sub(settle)?;
            if is_again { Some(overdue.min(rested?)) } else { Some(overdue) }
        };
        let is_again = |alarm: &Alarm| is_unserved(alarm) && self.told_unserved.contains(&alarm.name);
        let alarm = self.fresh.iter().filter_map(|(alarm, since)| overdue(*since, is_again(alarm))).max();
        let moves = self.moves(seen);
        let moved =
            moves.iter().filter_map(|it| overdue(happened(it), self.told_ways.contains(&way(it)))).max();
        if let Some(overdue) = alarm.max(moved) {
            return Some((What::Happened, overdue));
        }
        let well = self.well_since.filter(|_| self.told.is_some() && moves.is_empty())?;
        Some((What::Over, age(well).checked_sub(self.pause())?))
    }

    fn pause(&self) -> Duration {
        scaled(PAUSE_FIRST).saturating_mul(2_u32.saturating_pow(self.notices)).min(PAUSE_MAX)
    }

    /// People know it from now on, whoever tells them.
    fn tell(&mut self, what: What, seen: &Look) -> News {
        let untold: Vec<Move> = self.moves(seen).into_iter().cloned().collect();
        let began =
            self.fresh.iter().map(|(_, since)| *since).chain(untold.iter().map(|moved| moved.at)).min();
        let alarms: Vec<Alarm> = self.fresh.drain(..).map(|(alarm, _)| alarm).collect();
        let mut told = self.told.take().unwrap_or_else(|| Told {
            id: self.id(&untold, &alarms, seen),
            began: began.unwrap_or(seen.now),
            ..Told::default()
        });
        let unserved = alarms.iter().filter(|alarm| is_unserved(alarm));
        self.told_unserved.extend(unserved.map(|alarm| alarm.name.clone()));
        told.alarms.extend(alarms.iter().cloned());
        told.notices += 1;
        self.notices = self.notices.saturating_add(1);
        self.last_at = Some(seen.now);
        let moves = match what {
            What::Happened => untold,
            What::Over => seen.moves.iter().filter(|moved| moved.at >= told.began).cloned().collect(),
        };
        self.told_ways.extend(moves.iter().map(way));
        self.judged = moves.iter().map(happened).chain([self.judged]).max().unwrap_or_default();
        let news =
            News { what, incident: told.id.clone(), number: told.notices, began: told.began, moves, alarms };
        // What was over before anybody heard of it needs no second notice.
        let is_over = what == What::Over || told.notices == 1 && seen.alarms.is_empty();
        if is_over {
            // What happens next is followed by all nodes again, even if it happens before the next look.
            self.followers.clear();
        }
        self.told = (!is_over).then_some(told);
        news
    }

    /// All nodes know the number of a lease that has ended. Of anything else they know when it began, within seconds.
    fn id(&self, moves: &[Move], alarms: &[Alarm], seen: &Look) -> String {
        let hour = seen.now.as_second() / 3600;
        let first = alarms.iter().min_by_key(|alarm| (alarm.kind.to_string(), &alarm.name));
        let fact = match (moves.iter().min_by_key(|moved| &moved.group), first) {
            (Some(it), _) => format!("{} {}", it.group, it.epoch),
            (None, Some(alarm)) => format!("{} {} {hour} {}", alarm.kind, alarm.name, self.notices),
            (None, None) => format!("{hour} {}", self.notices),
        };
        format!("{:08x}", text_hash(&format!("{} {fact}", seen.cluster)))
    }
}

/// When people could first know of it. A service may have hung for long before somebody noticed.
fn happened(moved: &Move) -> Timestamp {
    let is_interruption = moved.to.as_ref() == Some(&moved.from);
    let known_after = moved.outage.filter(|_| is_interruption).unwrap_or_default();
    moved.at.checked_add(known_after).unwrap_or(moved.at)
}

fn is_unserved(alarm: &Alarm) -> bool {
    alarm.kind == Known(AlarmKind::Unserved)
}

/// Which group has left which node.
fn way(moved: &Move) -> (String, String) {
    (moved.group.clone(), moved.from.clone())
}

/// A clock that was set back stands still.
pub(super) fn passed(since: Timestamp, now: Timestamp) -> Duration {
    Duration::try_from(now.duration_since(since)).unwrap_or_default()
}

#[cfg(test)]
#[path = "incident_tests.rs"]
mod tests;
