//! Derives a group's history, as `xbeat why` lists it. It is a pure function of the facts and of the current
//! holder, so all nodes that have the same facts list the same entries.

use alloc::string::String;
use alloc::vec::Vec;
use core::ops::RangeInclusive;
use core::time::Duration;

use agent_common::Cause;

use super::fact::{Accuracy, Downtime, FactKind, Facts, Interruption, LeaseId, Recorded, WallTime, Why};
use super::lease::{Lease, leases};

/// Number of low bits of an epoch that are not part of its timestamp.
const EPOCH_TIME_SHIFT: u32 = 8;
const NANOS_PER_MILLI: u64 = 1_000_000;
/// The length that is assumed for an entry without a downtime, to compare it with another.
const UNKNOWN_LENGTH: Duration = Duration::from_secs(1);

/// A failover, a switchover, or an interruption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub from: String,
    /// `None` while the group has no holder.
    pub to: Option<String>,
    /// The known epochs of the lease that ended or was interrupted.
    pub epochs: RangeInclusive<u64>,
    /// The one in which it ended. A node that was absent takes two leases of one holder for one, until it learns of
    /// the lease between them. So only this epoch is sure to belong to the entry.
    pub end_epoch: u64,
    /// `None` if no agent saw the lease end, and none has followed.
    pub at: Option<WallTime>,
    pub why: Why,
    /// If the group moved several times before it was served, only the last move has the downtime.
    pub downtime: Option<Downtime>,
    pub kind: EntryKind,
    /// Set once both holders have said all that they can about the downtime.
    pub is_settled: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// A lease ended, and the next one has served clients.
    Served,
    /// A lease ended, and the next one is not known to have served.
    Unserved,
    Interruption,
    /// An interruption that is counted, but too short to be listed.
    ShortInterruption,
}

impl EntryKind {
    pub const fn is_interruption(self) -> bool {
        matches!(self, Self::Interruption | Self::ShortInterruption)
    }
}

impl Entry {
    pub const fn is_interruption(&self) -> bool {
        self.kind.is_interruption()
    }

    /// Returns whether this entry describes the same event as the finished entry `other`, which has no lease
    /// of its own. Each node's event log dates an event slightly differently.
    fn covers(&self, other: &Self) -> bool {
        let is_same_lease_end = !self.is_interruption()
            && self.epochs.contains(other.epochs.start())
            && self.why.cause() == other.why.cause();
        let length = other
            .downtime
            .map_or(UNKNOWN_LENGTH, |downtime| downtime.duration);
        let distance = self
            .at
            .zip(other.at)
            .map(|(own, other)| Duration::from_nanos(own.abs_diff(other)));
        let is_same_time = distance.is_some_and(|distance| distance <= length.max(UNKNOWN_LENGTH) / 2);
        (&self.from, &self.to) == (&other.from, &other.to) && (is_same_lease_end || is_same_time)
    }
}

/// Returns the entries: the ends of leases in the order of their epochs, then the interruptions.
pub fn entries(facts: &Facts, holder: Option<&LeaseId>) -> Vec<Entry> {
    let leases = leases(facts, holder);
    // Epochs above the holder's are from before all nodes lost their state and their clocks were set back.
    let series_len =
        leases.partition_point(|lease| holder.is_none_or(|holder| *lease.epochs.start() <= holder.epoch));
    let (series, earlier) = leases.split_at(series_len);
    let mut entries: Vec<Entry> = earlier.iter().filter_map(recorded_entry).collect();
    for (index, lease) in series.iter().enumerate() {
        let (before, after) = series.split_at(index + 1);
        let is_current = after.is_empty() && holder.is_some();
        if !is_current {
            entries.extend(recorded_entry(lease).or_else(|| derived_entry(before, after.first())));
        }
    }
    add_interruptions(facts, series, &mut entries);
    entries
}

/// Returns why a lease has ended, as far as the facts say.
pub fn cause_of(facts: &Facts, id: &LeaseId) -> Cause {
    let leases = leases(facts, None);
    let lease = leases
        .iter()
        .find(|lease| lease.node == id.node && lease.epochs.contains(&id.epoch));
    lease.map_or(Cause::Unknown, |lease| lease.why().cause())
}

/// Returns the finished entry of a lease about whose end nothing else is known.
fn recorded_entry(lease: &Lease<'_>) -> Option<Entry> {
    let recorded = lease
        .recorded()
        .filter(|recorded| recorded.to.is_some() && !lease.is_end_observed())?;
    Some(Entry {
        from: lease.node.into(),
        to: recorded.to.clone(),
        epochs: lease.epochs.clone(),
        end_epoch: lease.end_epoch(),
        at: Some(recorded.at),
        why: lease.why(),
        downtime: recorded.downtime,
        kind: if recorded.downtime.is_some() {
            EntryKind::Served
        } else {
            EntryKind::Unserved
        },
        is_settled: true,
    })
}

/// Returns the entry for the end of the last of `leases`.
fn derived_entry(leases: &[Lease<'_>], next: Option<&Lease<'_>>) -> Option<Entry> {
    let lease = leases.last()?;
    let why = lease.why();
    let measured = next.and_then(|next| measure(leases, next));
    let is_first_hand = next
        .and_then(Lease::resumed)
        .is_some_and(|resumed| resumed.is_first_hand);
    // A result that names another successor is from a node that has missed a lease.
    let is_same_move =
        |recorded: &&Recorded| next.is_none_or(|next| recorded.to.as_deref() == Some(next.node));
    let recorded = lease
        .recorded()
        .filter(is_same_move)
        .and_then(|recorded| recorded.downtime);
    // After a restart, the facts return one by one, and the event log knows better until all have.
    let is_incomplete = measured.zip(recorded).is_some_and(|(measured, recorded)| {
        measured.accuracy != Accuracy::AtLeast && measured.accuracy < recorded.accuracy
    });
    let downtime = if is_first_hand && !is_incomplete {
        measured.or(recorded)
    } else {
        recorded.or(measured)
    };
    let is_eventless = match next {
        // In maintenance mode, a lease is renewed under a new epoch when its agent starts.
        Some(next) => {
            let is_vague = matches!(why.cause(), Cause::Unknown | Cause::Silent);
            next.node == lease.node && is_vague && downtime.is_none()
        }
        None => !lease.has_ended(),
    };
    if is_eventless {
        return None;
    }
    let requested_at =
        next.map(|next| (next.epochs.start() >> EPOCH_TIME_SHIFT).saturating_mul(NANOS_PER_MILLI));
    let is_explained = lease.loss().is_some() || !matches!(why.cause(), Cause::Unknown | Cause::Takeover);
    Some(Entry {
        from: lease.node.into(),
        to: next.map(|next| next.node.into()),
        epochs: lease.epochs.clone(),
        end_epoch: lease.end_epoch(),
        at: lease.ended_at().or(requested_at),
        why,
        downtime,
        kind: if downtime.is_some() || next.is_some_and(Lease::has_served) {
            EntryKind::Served
        } else {
            EntryKind::Unserved
        },
        is_settled: recorded.is_some() || is_first_hand && is_explained,
    })
}

/// Returns the time from the end of the last service in `leases` until `next` served.
fn measure(leases: &[Lease<'_>], next: &Lease<'_>) -> Option<Downtime> {
    let resumed = next.resumed()?;
    let previous = leases.iter().rfind(|lease| lease.may_have_served())?;
    // Otherwise the author has missed a lease, and its time is on another clock.
    if !previous.epochs.contains(&resumed.previous) {
        return None;
    }
    let (onset, accuracy) = previous.onset(resumed)?;
    let route = next.route_delay();
    Some(Downtime {
        duration: resumed.at.since(onset).saturating_add(route.delay),
        accuracy: if resumed.is_indirect && !route.is_answered {
            accuracy.or_longer()
        } else {
            accuracy
        },
    })
}

fn add_interruptions(facts: &Facts, leases: &[Lease<'_>], entries: &mut Vec<Entry>) {
    let interruptions = facts.iter().filter_map(|fact| {
        let FactKind::Interrupted(interruption) = &fact.kind else {
            return None;
        };
        Some((&fact.lease, interruption))
    });
    let (first_hand, finished): (Vec<_>, Vec<_>) =
        interruptions.partition(|(_, found)| found.ended.is_some());
    for (id, interruption) in first_hand {
        if !is_served_elsewhere(id, interruption, leases) {
            entries.push(interruption_entry(id, interruption));
        }
    }
    for (id, interruption) in finished {
        let entry = interruption_entry(id, interruption);
        if !entries.iter().any(|known| known.covers(&entry)) {
            entries.push(entry);
        }
    }
}

/// Returns whether the next lease served before the interruption ended. A node of a pair that is cut off keeps
/// its lease, but the downtime is that of the failover.
fn is_served_elsewhere(id: &LeaseId, interruption: &Interruption, leases: &[Lease<'_>]) -> bool {
    let Some(own) = leases.iter().rfind(|lease| *lease.epochs.start() <= id.epoch) else {
        return false;
    };
    let mut resumptions = leases.iter().filter_map(Lease::resumed);
    resumptions.any(|resumed| own.epochs.contains(&resumed.previous) && Some(resumed.at) < interruption.ended)
}

fn interruption_entry(id: &LeaseId, interruption: &Interruption) -> Entry {
    Entry {
        from: id.node.clone(),
        to: Some(id.node.clone()),
        epochs: id.epoch..=id.epoch,
        end_epoch: id.epoch,
        at: Some(interruption.at),
        why: interruption.why.clone(),
        downtime: interruption.downtime,
        kind: if interruption.is_listed() {
            EntryKind::Interruption
        } else {
            EntryKind::ShortInterruption
        },
        is_settled: true,
    }
}
