//! Turns the changes in a group's history into `moved` and `outage` events, and counts them.
//!
//! Facts arrive one by one, so an event waits a moment for those that are still expected. An entry keeps the
//! `at` with which this node first published it, because that identifies it in events and notifications.

mod cascades;

use std::collections::BTreeMap;
use std::time::Duration;

use agent_common::Cause;
use agent_config::encoding::sanitize;
use agent_config::settings::{GroupSettings, Settings};
use agent_core::Instant;
use agent_core::reports::{Accuracy, Downtime, Entry, EntryKind, LeaseId};
use jiff::Timestamp;

use crate::event::{EventKind, wall_time};
use crate::states::Word::Known;
use crate::time::saturating_u64;
use crate::transitions::{GroupTransition, from_wall_time};

/// Maximum number of transitions that are listed per group.
pub const HISTORY_MAX: usize = 16;
/// Maximum number of published entries that are remembered although the facts no longer yield them.
const FORMER_MAX: usize = 2 * HISTORY_MAX;
/// Time for which an event waits for further facts, plus some keepalives.
pub const SETTLE_TIME: Duration = Duration::from_secs(2);
const SETTLE_KEEPALIVES: u32 = 8;
/// Time without a holder after which a group is published as unserved.
pub const UNSERVED_REPORT_DELAY: Duration = Duration::from_secs(10);

/// A group's counters.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    /// By the cause that was known at publication.
    pub transitions: BTreeMap<Cause, u64>,
    pub outages: u64,
    pub downtime: Duration,
}

#[derive(Debug, Default)]
pub struct Publisher {
    /// The current entries, in the order of the history.
    records: Vec<Record>,
    /// Published or counted entries that the facts do not yield, or not yet.
    former: Vec<Record>,
    /// The last lease that this node has seen end, and when.
    last_loss: Option<(LeaseId, Timestamp)>,
    /// Entries from before this time were counted by an earlier process, if at all.
    counts_from: Timestamp,
    pub totals: Totals,
}

#[derive(Debug)]
struct Record {
    /// The entry as it is listed. Its downtime appears once that has settled.
    transition: GroupTransition,
    kind: EntryKind,
    /// Set if this node saw it happen.
    is_live: bool,
    /// The latest version in an event.
    published: Option<GroupTransition>,
    publish_at: Option<Instant>,
    /// The downtime that is not listed yet, when it became known, and when it is due.
    unsettled: Option<(Downtime, Instant, Instant)>,
    /// The downtime that replaces the listed one at that time, unless further facts change it first.
    correction: Option<(Downtime, Instant)>,
    counted_downtime: Duration,
}

impl Publisher {
    /// Continues after `published`, the entries in the event log.
    pub fn new(published: Vec<GroupTransition>, counts_from: Timestamp) -> Self {
        let former = published.into_iter().map(|transition| Record {
            kind: if transition.is_interruption() { EntryKind::Interruption } else { EntryKind::Served },
            counted_downtime: transition.outage.unwrap_or_default(),
            published: Some(transition.clone()),
            ..Record::new(transition, false)
        });
        Self { former: former.collect(), counts_from, ..Self::default() }
    }

    pub fn record_loss(&mut self, lease: LeaseId, at: Instant) {
        self.last_loss = Some((lease, wall_time(at)));
    }

    pub fn set_entries(&mut self, group: &str, entries: &[Entry], now: Instant, settings: &Settings) {
        let settled_at = now.after(SETTLE_TIME + SETTLE_KEEPALIVES * settings.timing.keepalive);
        let is_probed =
            settings.runtime.probes && settings.find_group(group).is_some_and(GroupSettings::is_routed);
        self.former.append(&mut self.records);
        for entry in entries {
            // The names may come from a peer.
            let entry = &Entry {
                from: sanitize(&entry.from),
                to: entry.to.as_deref().map(sanitize),
                ..entry.clone()
            };
            let known = self.former.iter().rposition(|record| record.matches(entry));
            let mut record = match known {
                Some(index) => self.former.remove(index),
                None => self.new_record(group, entry, now),
            };
            record.adopt(entry, settings.listed() == 2);
            let awaits_probe =
                is_probed && !entry.is_interruption() && entry.downtime.is_some_and(is_lower_bound);
            // A node that was absent receives the facts in any order, and may at first give the downtime to
            // another lease of the same holder.
            let is_certain = entry.is_settled && record.is_live && !awaits_probe;
            let downtime_due = if is_certain { now } else { settled_at };
            // No fact improves on a measurement, and the figure of a running probe only grows.
            let is_final =
                entry.is_settled && entry.downtime.is_some_and(|found| found.accuracy == Accuracy::Measured);
            let correction_due = if is_final || awaits_probe { now } else { settled_at };
            record.set_downtime(entry.downtime, now, [downtime_due, correction_due]);
            record.correct(now, &mut self.totals);
            record.schedule(now, settled_at);
            self.records.push(record);
        }
        self.former.retain(|record| record.published.is_some() || record.transition.outage.is_some());
        self.former.drain(..self.former.len().saturating_sub(FORMER_MAX));
    }

    fn new_record(&self, group: &str, entry: &Entry, now: Instant) -> Record {
        let seen = self.last_loss.as_ref().filter(|(lease, _)| {
            !entry.is_interruption()
                && entry.why.cause() != Cause::Stalled
                && lease.node == entry.from
                && entry.epochs.contains(&lease.epoch)
        });
        let at = seen.map(|(_, at)| *at).or(entry.at.map(from_wall_time)).unwrap_or_else(|| wall_time(now));
        let transition = GroupTransition {
            group: group.to_owned(),
            from: entry.from.clone(),
            at,
            ..GroupTransition::default()
        };
        Record::new(transition, seen.is_some() || entry.is_interruption())
    }

    pub fn next_due(&self) -> Option<Instant> {
        let times = self.records.iter().map(|record| {
            [record.publish_at, record.unsettled.map(|(.., due)| due), record.correction.map(|(_, due)| due)]
        });
        times.flatten().flatten().min()
    }

    /// Returns the events that are due by `until`. Unless this node `knows_holders`, a group without one waits.
    pub fn take_due(&mut self, [now, until]: [Instant; 2], knows_holders: bool) -> Vec<(Instant, EventKind)> {
        if self.next_due().is_none_or(|due| due > until) {
            return Vec::new();
        }
        let listed_from = self.list().get(HISTORY_MAX - 1).map_or(Timestamp::MIN, |oldest| oldest.at);
        let mut events = Vec::new();
        for record in &mut self.records {
            if record.correct(until, &mut self.totals) {
                record.schedule(now, now);
            }
            if let Some((downtime, known_at, _)) = record.unsettled.take_if(|(.., due)| *due <= until) {
                record.show(downtime);
                if let Some(published) = &mut record.published {
                    published.outage = Some(downtime.duration);
                }
                if record.ended_at() >= self.counts_from {
                    self.totals.outages += 1;
                    record.count_downtime(&mut self.totals);
                    events.push((known_at, record.outage_event(downtime)));
                }
            }
            if record.publish_at.take_if(|due| *due <= until).is_none() || record.transition.at < listed_from
            {
                continue;
            }
            if record.transition.to.is_none() && !knows_holders {
                record.publish_at = Some(now.after(UNSERVED_REPORT_DELAY));
                continue;
            }
            let is_first = record.published.replace(record.transition.clone()).is_none();
            if let Known(cause) = record.transition.cause
                && is_first
                && record.ended_at() >= self.counts_from
            {
                *self.totals.transitions.entry(cause).or_default() += 1;
            }
            events.push((now, EventKind::Moved(record.transition.clone())));
        }
        events
    }

    /// Returns the listed transitions, newest first.
    pub fn list(&self) -> Vec<GroupTransition> {
        let listed = self.records.iter().filter(|record| record.kind != EntryKind::ShortInterruption);
        let mut transitions = cascades::merge(listed.map(|record| (&record.transition, record.kind)));
        transitions.sort_by_key(|transition| transition.at);
        transitions.into_iter().rev().take(HISTORY_MAX).collect()
    }
}

const fn is_lower_bound(downtime: Downtime) -> bool {
    matches!(downtime.accuracy, Accuracy::AtLeast | Accuracy::Estimated)
}

impl Record {
    const fn new(transition: GroupTransition, is_live: bool) -> Self {
        Self {
            transition,
            kind: EntryKind::Unserved,
            is_live,
            published: None,
            publish_at: None,
            unsettled: None,
            correction: None,
            counted_downtime: Duration::ZERO,
        }
    }

    fn matches(&self, entry: &Entry) -> bool {
        let GroupTransition { from, to, at, cause, .. } = &self.transition;
        let is_same = if entry.is_interruption() {
            self.kind.is_interruption() && entry.at.map(from_wall_time) == Some(*at)
        } else {
            // The event log does not tell an interruption from a lease that the same node acquired again.
            let may_be_lease_end =
                !self.kind.is_interruption() || *to == entry.to && *cause == Known(entry.why.cause());
            may_be_lease_end && entry.epochs.contains(&self.transition.lease().epoch)
        };
        *from == entry.from && is_same
    }

    fn adopt(&mut self, entry: &Entry, is_pair: bool) {
        self.kind = entry.kind;
        // A node that was absent learns the time from its peers.
        if let Some(at) = entry.at.filter(|_| !self.is_live && self.published.is_none()) {
            self.transition.at = from_wall_time(at);
        }
        self.transition.to.clone_from(&entry.to);
        self.transition.epoch = *entry.epochs.start();
        self.transition.end_epoch = Some(entry.end_epoch).filter(|end| end != entry.epochs.start());
        self.transition.explain(&entry.why, is_pair);
    }

    fn set_downtime(
        &mut self,
        downtime: Option<Downtime>,
        now: Instant,
        [due, correction_due]: [Instant; 2],
    ) {
        match downtime {
            Some(downtime) if self.transition.outage.is_some() => {
                let unchanged = self.correction.filter(|(known, _)| *known == downtime);
                self.correction =
                    Some((downtime, unchanged.map_or(correction_due, |(_, due)| due.min(correction_due))));
            }
            Some(downtime) => {
                let (known_at, due_before) =
                    self.unsettled.map_or((now, due), |(_, known_at, due)| (known_at, due));
                self.unsettled = Some((downtime, known_at, due.min(due_before)));
            }
            None => self.unsettled = None,
        }
    }

    /// Applies a correction that is due by `until`. Returns whether it has changed the downtime.
    fn correct(&mut self, until: Instant, totals: &mut Totals) -> bool {
        let Some((downtime, _)) = self.correction.take_if(|(_, due)| *due <= until) else { return false };
        let before = self.transition.clone();
        self.show(downtime);
        if self.is_live && totals.outages > 0 {
            self.count_downtime(totals);
        }
        self.transition != before
    }

    fn show(&mut self, downtime: Downtime) {
        self.transition.outage = Some(downtime.duration);
        self.transition.accuracy = Some(Known(downtime.accuracy));
    }

    /// Adds what the downtime has grown by. A counter cannot follow a correction downwards.
    fn count_downtime(&mut self, totals: &mut Totals) {
        let downtime = self.transition.outage.unwrap_or_default().max(self.counted_downtime);
        totals.downtime = totals.downtime.saturating_add(downtime.saturating_sub(self.counted_downtime));
        self.counted_downtime = downtime;
    }

    fn ended_at(&self) -> Timestamp {
        self.transition
            .at
            .saturating_add(self.transition.outage.unwrap_or_default())
            .unwrap_or(Timestamp::MAX)
    }

    fn outage_event(&self, downtime: Downtime) -> EventKind {
        let GroupTransition { group, from, to, .. } = self.transition.clone();
        EventKind::Outage {
            group,
            from,
            to: to.unwrap_or_default(),
            lasted_ms: saturating_u64(downtime.duration.as_millis()),
            accuracy: Some(Known(downtime.accuracy)),
        }
    }

    /// Sets when the next `moved` event is due.
    fn schedule(&mut self, now: Instant, settled_at: Instant) {
        let current = &self.transition;
        let due = match &self.published {
            _ if self.kind == EntryKind::ShortInterruption => None,
            None if current.to.is_none() => Some(now.after(UNSERVED_REPORT_DELAY)),
            None if self.is_live && (current.is_explained() || self.kind.is_interruption()) => Some(now),
            None => Some(settled_at),
            Some(published) if published.to.is_none() && current.to.is_some() => Some(now),
            Some(published) => is_correction(published, current).then_some(settled_at),
        };
        self.publish_at = due.map(|due| self.publish_at.map_or(due, |before| before.min(due)));
    }
}

/// Returns whether `current` corrects what was published. The first downtime has an event of its own, and one
/// that is still growing is not final.
fn is_correction(published: &GroupTransition, current: &GroupTransition) -> bool {
    let millis = |transition: &GroupTransition| transition.outage.map(|outage| outage.as_millis());
    let is_final = matches!(current.accuracy, Some(Known(Accuracy::Measured | Accuracy::AtMost)));
    let has_other_downtime = published.outage.is_some() && is_final && millis(published) != millis(current);
    has_other_downtime || published.why != current.why
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use agent_core::reports::Why;

    use super::*;

    #[test]
    fn names_from_a_peer_cannot_control_the_terminal() {
        let file = "[cluster]\nname = 'web'\n[[node]]\nname = 'alpha'\n[[node]]\nname = 'beta'\n[[node]]\nname = 'gamma'\n\
                    [[link]]\ntype = 'bcast'\ninterface = 'eth0'\n";
        let (settings, _) = agent_config::parse("xbeat.toml", file, "alpha").unwrap();
        let entry = Entry {
            from: "al\u{1b}[2Jpha".to_owned(),
            to: Some("be\u{202e}ta".to_owned()),
            epochs: 1..=1,
            end_epoch: 1,
            at: None,
            why: Why::Sentence(Cause::Unknown, String::new()),
            downtime: None,
            kind: EntryKind::Served,
            is_settled: true,
        };
        let mut publisher = Publisher::default();
        publisher.set_entries("web", &[entry], Instant(1), &settings);
        let listed = publisher.list().remove(0);
        assert_eq!((listed.from.as_str(), listed.to.as_deref()), ("al?[2Jpha", Some("be?ta")));
    }
}
