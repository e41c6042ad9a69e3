//! Defines the facts from which a group's history is derived, and the set in which a node keeps them.
//!
//! Each fact has a *slot*. Of two facts in one slot the greater one is kept, so the order of a type's fields is
//! their precedence. Merging is therefore commutative and idempotent: repeated, late and reordered facts leave
//! the same set.
//!
//! Every [`Instant`] is on the clock of the lease's holder. Peers take it from the send time of a heartbeat, so
//! no two clocks are compared. Wall-clock times only label entries.
//!
//! These types are a wire format: add variants, but change no field.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use agent_common::Cause;
use serde::{Deserialize, Serialize};

use crate::base::Instant;

/// Number of facts that a group keeps of each class. It exceeds the number of entries that are shown, since
/// the oldest ones can differ between nodes after a fact has changed its class.
const KEPT_PER_CLASS: usize = 24;
/// Minimum duration of an interruption that `xbeat why` lists. Shorter ones are only counted.
const LISTED_INTERRUPTION_MIN: Duration = Duration::from_secs(1);

/// Nanoseconds since the Unix epoch, on the clock of a fact's author.
pub type WallTime = u64;

/// A lease. Its epoch may rise while it is held, so facts about one lease can name different epochs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LeaseId {
    pub epoch: u64,
    pub node: String,
}

/// The relation of a figure to the true downtime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Accuracy {
    /// The figure may be too high or too low.
    Estimated,
    /// Clients may have waited longer, for routers or a load balancer.
    AtLeast,
    /// The figure counts from the last sign of service, which may precede the fault.
    AtMost,
    Measured,
}

impl Accuracy {
    /// Returns the accuracy of a figure to which an unknown time must be added.
    pub(super) const fn or_longer(self) -> Self {
        match self {
            Self::Measured | Self::AtLeast => Self::AtLeast,
            Self::AtMost | Self::Estimated => Self::Estimated,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Downtime {
    pub duration: Duration,
    pub accuracy: Accuracy,
}

/// A cause, with the details from which its sentence is built.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CauseDetails {
    #[serde(with = "raw_cause")]
    pub cause: Cause,
    /// The milliseconds of a stall or a heartbeat gap, a number of failures, or a flag of the cause.
    pub number: u32,
    /// A user, an interface, a node, or a service and its failure.
    pub detail: String,
}

impl CauseDetails {
    pub const fn new(cause: Cause) -> Self {
        Self {
            cause,
            number: 0,
            detail: String::new(),
        }
    }

    pub fn with_detail(cause: Cause, detail: impl Into<String>) -> Self {
        Self {
            cause,
            number: 0,
            detail: detail.into(),
        }
    }
}

/// The explanation of an entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Why {
    /// A finished sentence, from an event log.
    Sentence(#[serde(with = "raw_cause")] Cause, String),
    Silence {
        last_heartbeat: WallTime,
        resumed_after: Option<Duration>,
    },
    Details(CauseDetails),
}

impl Why {
    pub const fn cause(&self) -> Cause {
        match self {
            Self::Sentence(cause, _) | Self::Details(CauseDetails { cause, .. }) => *cause,
            Self::Silence { .. } => Cause::Silent,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Fact {
    pub lease: LeaseId,
    pub kind: FactKind,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FactKind {
    /// The lease existed, according to an event log.
    Held,
    /// The lease began with this epoch. That separates it from an earlier lease of the same node.
    Acquired,
    Resumed(Resumed),
    Reached(Reached),
    Released(Released),
    Vanished(Vanished),
    Attributed(Attributed),
    Interrupted(Interruption),
    Recorded(Recorded),
}

/// The holder began to serve clients, after another lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Resumed {
    /// The epoch of the last lease that served, as far as the author knows.
    pub previous: u64,
    pub is_first_hand: bool,
    /// The time on the clock of that *previous* lease's holder.
    pub at: Instant,
    /// Set if clients depend on routers or a load balancer to find the new holder.
    pub is_indirect: bool,
}

/// A peer probed the routed VIPs from the moment at which the holder served. The longest wait counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Reached {
    pub delay: Duration,
    /// Unset while the peer is still waiting.
    pub is_answered: bool,
}

/// The holder's own account of how it lost the lease.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Released {
    /// Always set. The field keeps the place of the others on the wire.
    pub is_first_hand: bool,
    pub at: Instant,
    /// `None` retracts an earlier account: late votes have restored the lease.
    pub loss: Option<Loss>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Loss {
    /// `None` if the lease never served.
    pub service: Option<ServiceEnd>,
    pub at: WallTime,
    pub cause: CauseDetails,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ServiceEnd {
    pub at: Instant,
    pub accuracy: Accuracy,
    /// The earlier end that applies unless a peer found the host reachable.
    pub if_cut_off: Option<Instant>,
}

/// A peer no longer saw the lease. That peer may have been the one that was cut off, so this counts only if no
/// later heartbeat has shown the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Vanished {
    /// The send time of the last heartbeat before the service ended, or of the one that reported the end.
    pub served_until: Option<Instant>,
    pub silence: Option<Silence>,
    pub at: WallTime,
}

/// The holder was declared dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Silence {
    /// Set if its host answered ARP or NDP. Its kernel then served until the lease expired.
    pub is_host_up: bool,
    pub resumed_after: Option<Duration>,
    pub last_heartbeat: WallTime,
    /// The least time for which its lease outlasted that heartbeat.
    pub lease_left: Duration,
}

/// A cause that is known to a peer, or to the holder's next agent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Attributed {
    rank: u8,
    /// When the next agent closed the gate, if it started within the same boot.
    pub gate_closed_at: Option<Instant>,
    pub cause: CauseDetails,
}

impl Attributed {
    /// From weakest to strongest. A crash or reset is inferred from an event log, which is outdated if the disk
    /// was restored. It is also the effect of fencing, and what a clone looks like.
    const PRECEDENCE: [Cause; 7] = [
        Cause::Crashed,
        Cause::Reset,
        Cause::Stopped,
        Cause::Rebooted,
        Cause::Takeover,
        Cause::Duplicate,
        Cause::Fenced,
    ];

    pub fn new(cause: CauseDetails, gate_closed_at: Option<Instant>) -> Self {
        let ranks = (1..).zip(Self::PRECEDENCE);
        let rank = ranks
            .filter(|(_, known)| *known == cause.cause)
            .map(|(rank, _)| rank)
            .sum();
        Self {
            rank,
            gate_closed_at,
            cause,
        }
    }
}

/// Clients had no service for a while, and the holder stayed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Interruption {
    /// `None` if it comes from an event log.
    pub ended: Option<Instant>,
    pub downtime: Option<Downtime>,
    /// The onset, which identifies the interruption.
    pub at: WallTime,
    pub why: Why,
}

/// A finished entry, from an event log. It stands in for the facts behind it, which
/// exist only in the memory of running agents.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Recorded {
    /// Whether the successor, the downtime and a specific cause are known.
    completeness: [bool; 3],
    learned_at: WallTime,
    pub to: Option<String>,
    pub at: WallTime,
    pub why: Why,
    pub downtime: Option<Downtime>,
}

impl Fact {
    /// Converts a finished entry, of which this version became known at `learned_at`.
    pub fn from_entry(
        lease: LeaseId,
        to: Option<String>,
        [at, learned_at]: [WallTime; 2],
        why: Why,
        downtime: Option<Downtime>,
    ) -> Self {
        let is_specific = !matches!(why.cause(), Cause::Unknown | Cause::Silent);
        let completeness = [to.is_some(), downtime.is_some(), is_specific];
        let kind = if to.as_ref() == Some(&lease.node) {
            FactKind::Interrupted(Interruption {
                ended: None,
                downtime,
                at,
                why,
            })
        } else {
            FactKind::Recorded(Recorded {
                completeness,
                learned_at,
                to,
                at,
                why,
                downtime,
            })
        };
        Self { lease, kind }
    }

    fn slot(&self) -> Slot {
        let epoch = self.lease.epoch;
        let (kind, order) = match &self.kind {
            FactKind::Held => (0, epoch),
            FactKind::Acquired => (1, epoch),
            FactKind::Resumed(_) => (2, epoch),
            FactKind::Reached(_) => (3, epoch),
            FactKind::Released(_) => (4, epoch),
            FactKind::Vanished(_) => (5, epoch),
            FactKind::Attributed(_) => (6, epoch),
            FactKind::Interrupted(interruption) => (7, interruption.at),
            FactKind::Recorded(_) => (8, epoch),
        };
        Slot {
            kind,
            order,
            node: self.lease.node.clone(),
        }
    }

    /// Returns whether this fact belongs to the minor class of its kind. A flood of failed starts or of short
    /// interruptions then cannot displace the facts that matter.
    fn is_minor(&self) -> bool {
        match &self.kind {
            FactKind::Released(released) => released.loss.as_ref().is_none_or(|loss| loss.service.is_none()),
            FactKind::Vanished(vanished) => vanished.served_until.is_none(),
            FactKind::Interrupted(interruption) => !interruption.is_listed(),
            FactKind::Held
            | FactKind::Acquired
            | FactKind::Resumed(_)
            | FactKind::Reached(_)
            | FactKind::Attributed(_)
            | FactKind::Recorded(_) => false,
        }
    }
}

impl Interruption {
    pub(super) fn is_listed(&self) -> bool {
        let is_short = self
            .downtime
            .is_some_and(|downtime| downtime.duration < LISTED_INTERRUPTION_MIN);
        self.ended.is_none() || !is_short
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Slot {
    kind: u8,
    order: u64,
    node: String,
}

/// The facts about one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    slots: BTreeMap<Slot, Fact>,
}

impl Facts {
    pub(super) const NONE: &Self = &Self {
        slots: BTreeMap::new(),
    };

    /// Adds a fact. Returns the facts that it displaces, or `None` if the set is unchanged.
    pub fn insert(&mut self, fact: &Fact) -> Option<Vec<Fact>> {
        let slot = fact.slot();
        if self
            .slots
            .get(&slot)
            .is_some_and(|known| (&known.kind, &known.lease) >= (&fact.kind, &fact.lease))
        {
            return None;
        }
        let mut displaced = Vec::from_iter(self.slots.insert(slot.clone(), fact.clone()));
        let class = self
            .slots
            .iter()
            .filter(|(other, known)| other.kind == slot.kind && known.is_minor() == fact.is_minor());
        if let Some(oldest) = class.rev().nth(KEPT_PER_CLASS).map(|(oldest, _)| oldest.clone()) {
            displaced.extend(self.slots.remove(&oldest));
        }
        (displaced.as_slice() != core::slice::from_ref(fact)).then_some(displaced)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Fact> {
        self.slots.values()
    }
}

/// Encodes a cause as in heartbeats, where one of a later release reads as unknown.
mod raw_cause {
    use agent_common::Cause;
    use serde::{Deserialize as _, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(cause: &Cause, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u8(*cause as u8)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Cause, D::Error> {
        u8::deserialize(deserializer).map(Cause::from_raw)
    }
}
