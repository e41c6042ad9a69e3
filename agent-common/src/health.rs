//! Defines a node's health for a group: the one value by which nodes are ranked. It decides which node should
//! hold a group, never which one may.

use core::cmp::Ordering;

/// A reason why a node ranks lower, from the mildest to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fault {
    /// Only this node keeps losing frames on the clients' network.
    Lossy,
    /// The operator has put the node on standby, a second host uses its ID, or its services do not stop.
    Standby,
    /// The node is cut off on some of the clients' interfaces.
    PartlyUnreachable,
    /// Some of the VIPs cannot be added.
    MissingVip,
    /// Checks with `mode = "prefer"` fail. [`Health::failed_weight`] ranks such nodes.
    Checks,
    /// The node is cut off on all of the clients' interfaces, although they may have a carrier.
    Unreachable,
    /// The node cannot serve the group: it lacks a carrier, or its services or a required check fail.
    Down,
}

impl Fault {
    /// All faults, the worst first.
    pub const ALL: [Self; 7] = [
        Self::Down,
        Self::Unreachable,
        Self::Checks,
        Self::MissingVip,
        Self::PartlyUnreachable,
        Self::Standby,
        Self::Lossy,
    ];

    /// Returns its bits in a [`Health`]. The gaps leave room for later releases.
    const fn mask(self) -> u32 {
        match self {
            Self::Down => 1 << 29,
            Self::Unreachable => 1 << 27,
            Self::Checks => (u16::MAX as u32) << WEIGHT_SHIFT,
            Self::MissingVip => 1 << 8,
            Self::PartlyUnreachable => 1 << 6,
            Self::Standby => 1 << 4,
            Self::Lossy => 1 << 2,
        }
    }
}

const WEIGHT_SHIFT: u32 = 10;
const PROBATION: u32 = 1;

/// A set of faults. The healthier of two values is the greater one, and the worst fault in which they differ
/// decides, so a fault that both have decides nothing.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Health(u32);

impl Health {
    /// No fault.
    pub const GOOD: Self = Self(0);

    /// Returns the health of a node whose only fault is failing checks of this total weight.
    pub const fn from_failed_weight(weight: u16) -> Self {
        Self((weight as u32) << WEIGHT_SHIFT)
    }

    pub const fn failed_weight(self) -> u16 {
        (self.0 >> WEIGHT_SHIFT) as u16
    }

    pub const fn with_failed_weight(self, weight: u16) -> Self {
        Self(self.without(Fault::Checks).0 | Self::from_failed_weight(weight).0)
    }

    pub const fn is_good(&self) -> bool {
        self.0 == 0
    }

    pub const fn has(self, fault: Fault) -> bool {
        self.0 & fault.mask() != 0
    }

    /// Adds `fault` if it is present.
    pub const fn with(self, fault: Fault, is_present: bool) -> Self {
        if is_present { Self(self.0 | fault.mask()) } else { self }
    }

    pub const fn without(self, fault: Fault) -> Self {
        Self(self.0 & !fault.mask())
    }

    /// Removes the faults that are inferred from heartbeats, which the operator may overrule.
    pub const fn without_network(self) -> Self {
        self.without(Fault::Unreachable).without(Fault::PartlyUnreachable).without(Fault::Lossy)
    }

    /// Marks the faults as past ones, which still count because the node gave the group up for them.
    pub const fn on_probation(self) -> Self {
        Self(self.0 | PROBATION)
    }

    pub const fn is_on_probation(self) -> bool {
        self.0 & PROBATION != 0
    }

    /// Returns the faults, the worst first.
    pub fn faults(self) -> impl Iterator<Item = Fault> {
        Fault::ALL.into_iter().filter(move |fault| self.has(*fault))
    }

    /// Returns the fault for which this value ranks below `other`, or `None` if it does not. A past fault counts
    /// like a present one.
    pub fn fault_beyond(self, other: Self) -> Option<Fault> {
        let deciding = Fault::ALL.into_iter().find(|fault| (self.0 ^ other.0) & fault.mask() != 0)?;
        (self.0 & deciding.mask() > other.0 & deciding.mask()).then_some(deciding)
    }
}

impl Ord for Health {
    fn cmp(&self, other: &Self) -> Ordering {
        // A past fault is milder than the same fault at present.
        (other.0 ^ PROBATION).cmp(&(self.0 ^ PROBATION))
    }
}

impl PartialOrd for Health {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The quality of the answers that a node gets from the gateways of a group. It is no part of that node's health, but
/// the reference by which its peers judge their own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub enum GatewayReach {
    /// They are not probed, or do not answer reliably.
    #[default]
    Unknown = 0,
    Steady = 1,
    /// They have answered practically every recent probe.
    Lossless = 2,
}

impl GatewayReach {
    /// On the wire, it takes the bits above the faults.
    const SHIFT: u32 = 30;

    pub const fn is_unknown(&self) -> bool {
        matches!(self, Self::Unknown)
    }

    pub const fn pack(self, health: Health) -> u32 {
        (self as u32) << Self::SHIFT | health.0
    }

    pub const fn unpack(raw: u32) -> (Self, Health) {
        let reach = match raw >> Self::SHIFT {
            1 => Self::Steady,
            2 => Self::Lossless,
            _ => Self::Unknown,
        };
        (reach, Health(raw & !(u32::MAX << Self::SHIFT)))
    }
}

#[cfg(test)]
mod tests {
    use super::{Fault, Health};

    fn only(fault: Fault) -> Health {
        Health::GOOD.with(fault, true)
    }

    #[test]
    fn a_fault_outweighs_all_milder_ones() {
        let mut milder = Health::GOOD;
        for fault in Fault::ALL.into_iter().rev() {
            assert!(only(fault) < milder, "{fault:?}");
            assert_eq!(only(fault).fault_beyond(milder), Some(fault));
            assert_eq!(milder.fault_beyond(only(fault)), None);
            milder = milder.with(fault, true);
        }
        assert!(Fault::ALL.is_sorted_by(|worse, milder| worse > milder));
    }

    #[test]
    fn a_shared_fault_decides_nothing() {
        let [minor, both] = [5, 25].map(Health::from_failed_weight);
        assert_eq!(minor.fault_beyond(minor), None);
        assert_eq!(both.fault_beyond(minor), Some(Fault::Checks));
        assert_eq!(minor.with(Fault::MissingVip, true).fault_beyond(minor), Some(Fault::MissingVip));
        assert_eq!(only(Fault::Down).with(Fault::Checks, true).failed_weight(), u16::MAX);
    }

    #[test]
    fn a_past_fault_wins_an_election_but_justifies_no_switchover() {
        let present = Health::from_failed_weight(100);
        assert!(present < present.on_probation() && present.on_probation() < Health::GOOD);
        assert_eq!(present.fault_beyond(present.on_probation()), None);
    }
}
