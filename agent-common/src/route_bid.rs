//! Defines what a node reports in its heartbeats about the BGP routes that it has announced.

use crate::ids::{GroupId, GroupSet, MAX_GROUPS};

/// The preference of a group's routes. Routers choose the node with the highest bid.
pub type Bid = u8;

/// For each group, the highest bid that routers may still have from one node, or `None` if they have no route
/// to it. A group is left out while the node does not know, as after a crash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RouteBids {
    known: GroupSet,
    /// By group id, in the wire's encoding: 0 for no route, and otherwise the bid plus 1.
    raw: [u8; MAX_GROUPS],
    /// Seconds after the node's last heartbeat by which its routes have expired, or 0 if unknown. It depends on
    /// the node's own hold time, which differs from its peers' during a change.
    pub lifetime_s: u16,
}

impl RouteBids {
    pub const UNKNOWN: Self = Self { known: GroupSet::EMPTY, raw: [0; MAX_GROUPS], lifetime_s: 0 };

    /// Returns the groups that have an entry.
    pub const fn known(&self) -> GroupSet {
        self.known
    }

    /// Returns `None` if there is no route, or no entry.
    pub fn get(&self, group: GroupId) -> Option<Bid> {
        self.raw(group).checked_sub(1)
    }

    pub fn set(&mut self, group: GroupId, bid: Option<Bid>) {
        self.set_raw(group, bid.map_or(0, |bid| bid.saturating_add(1)));
    }

    /// Adopts the entries of a newer report, and keeps those that it leaves out.
    pub fn update(&mut self, newer: &Self) {
        newer.known.iter().for_each(|group| self.set_raw(group, newer.raw(group)));
        if newer.lifetime_s != 0 {
            self.lifetime_s = newer.lifetime_s;
        }
    }

    pub(crate) fn raw(&self, group: GroupId) -> u8 {
        self.raw.get(group.index()).copied().unwrap_or(0)
    }

    pub(crate) fn set_raw(&mut self, group: GroupId, raw: u8) {
        if let Some(entry) = self.raw.get_mut(group.index()) {
            *entry = raw;
            self.known.insert(group);
        }
    }
}
