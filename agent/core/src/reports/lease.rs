//! Sorts facts into the leases that they describe, and answers for each why and when its service ended.

use alloc::vec::Vec;
use core::ops::RangeInclusive;
use core::time::Duration;

use agent_common::Cause;

use super::fact::{
    Accuracy, Attributed, CauseDetails, FactKind, Facts, LeaseId, Loss, Reached, Recorded, Released, Resumed,
    Vanished, WallTime, Why,
};
use crate::base::Instant;

/// Maximum difference between the times at which two nodes record the same transition.
const RECORD_SKEW_MAX: Duration = Duration::from_secs(60);

/// All that is known about one lease.
#[derive(Debug)]
pub(super) struct Lease<'a> {
    pub(super) node: &'a str,
    pub(super) epochs: RangeInclusive<u64>,
    /// The fact that says most about its end: the rank and the epoch.
    end: (u8, u64),
    facts: Vec<&'a FactKind>,
}

/// Defines a method that returns the greatest fact of one kind.
macro_rules! greatest {
    ($($method:ident: $kind:ident,)+) => {$(
        pub(super) fn $method(&self) -> Option<&'a super::fact::$kind> {
            let facts = self.facts.iter().copied();
            facts.filter_map(|fact| if let FactKind::$kind(found) = fact { Some(found) } else { None }).max()
        }
    )+};
}

/// Returns the leases in the order of their epochs, with that of the current `holder`.
pub(super) fn leases<'a>(facts: &'a Facts, holder: Option<&'a LeaseId>) -> Vec<Lease<'a>> {
    let about_leases = facts
        .iter()
        .filter(|fact| !matches!(fact.kind, FactKind::Interrupted(_)));
    let mut sorted: Vec<(&LeaseId, &FactKind)> = about_leases.map(|fact| (&fact.lease, &fact.kind)).collect();
    sorted.extend(holder.map(|holder| (holder, &FactKind::Held)));
    sorted.sort_by_key(|(id, kind)| (*id, **kind != FactKind::Acquired));
    let mut leases: Vec<Lease<'a>> = Vec::new();
    for (id, kind) in sorted {
        let end = (end_rank(kind), id.epoch);
        match leases
            .last_mut()
            .filter(|last| last.node == id.node && !last.ends_before(kind))
        {
            Some(last) => {
                last.epochs = *last.epochs.start()..=id.epoch;
                last.end = last.end.max(end);
                last.facts.push(kind);
            }
            None => leases.push(Lease {
                node: &id.node,
                epochs: id.epoch..=id.epoch,
                end,
                facts: Vec::from([kind]),
            }),
        }
    }
    leases
}

/// Ranks the facts as [`Lease::ended_at`] does: an observed end counts before a recorded one.
const fn end_rank(fact: &FactKind) -> u8 {
    match fact {
        FactKind::Released(Released { loss: Some(_), .. }) | FactKind::Vanished(_) => 2,
        FactKind::Recorded(_) => 1,
        FactKind::Held
        | FactKind::Acquired
        | FactKind::Resumed(_)
        | FactKind::Reached(_)
        | FactKind::Released(_)
        | FactKind::Attributed(_)
        | FactKind::Interrupted(_) => 0,
    }
}

impl<'a> Lease<'a> {
    greatest! {
        reached: Reached,
        released: Released,
        vanished: Vanished,
        attributed: Attributed,
        recorded: Recorded,
    }

    /// Returns whether a fact with a higher epoch of the same node is about a later lease.
    fn ends_before(&self, fact: &FactKind) -> bool {
        if let (FactKind::Recorded(next), Some(own)) = (fact, self.recorded()) {
            // An event log may lack the transitions in between.
            let is_later = Duration::from_nanos(next.at.abs_diff(own.at)) > RECORD_SKEW_MAX;
            return own.to.is_some() && (is_later || next.to.is_some() && next.to != own.to);
        }
        *fact == FactKind::Acquired
    }

    /// Returns when this lease began to serve. A peer that missed some heartbeats may name it as its own
    /// predecessor.
    pub(super) fn resumed(&self) -> Option<&'a Resumed> {
        let facts = self.facts.iter().copied();
        let resumed = facts.filter_map(|fact| {
            if let FactKind::Resumed(found) = fact {
                Some(found)
            } else {
                None
            }
        });
        resumed
            .filter(|resumed| resumed.previous < *self.epochs.start())
            .max()
    }

    pub(super) const fn end_epoch(&self) -> u64 {
        self.end.1
    }

    pub(super) fn loss(&self) -> Option<&'a Loss> {
        self.released()?.loss.as_ref()
    }

    /// Returns whether a running agent has seen the lease end.
    pub(super) fn is_end_observed(&self) -> bool {
        self.loss().is_some() || self.vanished().is_some()
    }

    pub(super) fn has_ended(&self) -> bool {
        self.is_end_observed() || self.attributed().is_some() || self.recorded().is_some()
    }

    /// Includes a lease that is known only from an event log, which does not say whether it served.
    pub(super) fn may_have_served(&self) -> bool {
        self.has_served() || self.recorded().is_some() && !self.is_end_observed()
    }

    pub(super) fn has_served(&self) -> bool {
        self.resumed().is_some()
            || self.loss().is_some_and(|loss| loss.service.is_some())
            || self
                .vanished()
                .is_some_and(|vanished| vanished.served_until.is_some())
    }

    pub(super) fn ended_at(&self) -> Option<WallTime> {
        // A holder that was stalled notices its loss only when it resumes.
        let times = [
            self.loss().map(|loss| loss.at),
            self.vanished().map(|vanished| vanished.at),
        ];
        let observed = times.into_iter().flatten().min();
        observed.or(self.recorded().map(|recorded| recorded.at))
    }

    /// Returns why the lease ended. The holder knows best, then whoever acted, then whoever only watched.
    pub(super) fn why(&self) -> Why {
        let own = self
            .loss()
            .map(|loss| &loss.cause)
            .filter(|own| own.cause != Cause::Unknown);
        let attributed = self.attributed().map(|attributed| &attributed.cause);
        let details = match (own, attributed) {
            (Some(own), Some(other)) if refines(other.cause, own.cause) => Some(other),
            (own, other) => own.or(other),
        };
        let silence = self
            .vanished()
            .and_then(|vanished| vanished.silence)
            .map(|silence| Why::Silence {
                last_heartbeat: silence.last_heartbeat,
                resumed_after: silence.resumed_after,
            });
        let why = details.cloned().map(Why::Details).or(silence);
        let why = why.unwrap_or(Why::Details(CauseDetails::default()));
        match self.recorded() {
            Some(Recorded { why: recorded, .. }) if self.prefers(recorded.cause(), why.cause()) => {
                recorded.clone()
            }
            Some(_) | None => why,
        }
    }

    /// Returns whether a recorded cause says more than the one that follows from the other facts.
    fn prefers(&self, recorded: Cause, derived: Cause) -> bool {
        let is_vague = matches!(recorded, Cause::Unknown | Cause::Silent);
        if derived == Cause::Unknown {
            true
        } else if derived == recorded {
            false
        } else if matches!(derived, Cause::Silent | Cause::Crashed) {
            !is_vague
        } else if derived == Cause::Reset {
            !is_vague && recorded != Cause::Crashed
        } else {
            refines(recorded, derived)
        }
    }

    /// Returns when clients lost the service, given that the next lease served them from `resumed`.
    pub(super) fn onset(&self, resumed: &Resumed) -> Option<(Instant, Accuracy)> {
        let vanished = self.vanished();
        let silence = vanished.and_then(|vanished| vanished.silence);
        let is_host_up = silence.is_some_and(|silence| silence.is_host_up);
        // A holder that outlasted the next one's start was cut off, and does not know which clients it served.
        if let Some(end) = self
            .loss()
            .and_then(|loss| loss.service)
            .filter(|end| end.at <= resumed.at)
        {
            let cut_off = end.if_cut_off.filter(|_| !is_host_up);
            return Some(cut_off.map_or((end.at, end.accuracy), |at| (at, Accuracy::AtMost)));
        }
        let Vanished { served_until, .. } = vanished?;
        let heartbeat = (*served_until)?;
        Some(match (silence, self.attributed()) {
            (Some(silence), attributed) if is_host_up => {
                // A new agent closes the gate before the lease has run out.
                let closed_at = attributed.and_then(|attributed| attributed.gate_closed_at);
                let expiry = heartbeat.after(silence.lease_left);
                (expiry.min(closed_at.unwrap_or(expiry)), Accuracy::AtMost)
            }
            (Some(_), _) => (heartbeat, Accuracy::AtMost),
            (None, Some(Attributed { cause, .. })) if cause.cause == Cause::Crashed => {
                (heartbeat, Accuracy::AtMost)
            }
            (None, _) => (heartbeat, Accuracy::Estimated),
        })
    }

    /// Returns what the probes add to a downtime that ended when this lease served.
    pub(super) fn route_delay(&self) -> Reached {
        self.reached().copied().unwrap_or(Reached {
            delay: Duration::ZERO,
            is_answered: false,
        })
    }
}

/// Returns whether `other` is what the holder's `own` cause looked like from there.
const fn refines(other: Cause, own: Cause) -> bool {
    matches!(
        (other, own),
        (Cause::Rebooted, Cause::Stopped)
            | (Cause::Duplicate, Cause::Link | Cause::OneWayLink | Cause::Stalled)
    )
}
