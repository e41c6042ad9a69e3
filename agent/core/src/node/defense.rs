//! Decides when the holder announces a VIP again, after another host has claimed it (RFC 5227, section 2.4).
//!
//! *Defense*: a lease does not show that this node is the rightful holder, since its clock may have been
//! paused. So it first waits until a majority has acknowledged a heartbeat sent after the conflict. Under a
//! tie-break, neither node can know that, and both stop after a few attempts. A node whose only peer has left
//! cleanly does not defend at all: that is how a pair is handed to other software, one node after the other.

use alloc::vec;
use alloc::vec::Vec;
use core::time::Duration;

use agent_common::GroupSet;

use crate::base::{Action, ActionQueue, AddressRef, Instant};
use crate::groups::{GroupEntry, Groups};
use crate::votes::{Cluster, OtherNode};

/// The minimum interval between two defenses of a group. RFC 5227 has ten seconds, but a hypervisor announces
/// a resumed guest several times, and clients follow the last announcement.
const DEFEND_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of defenses of a group while the peer of a two-node cluster is unreachable.
const TIE_BREAK_DEFENSES_MAX: u8 = 3;

#[derive(Clone, Copy, Debug, Default)]
struct GroupDefense {
    /// One bit for each VIP that was claimed after `confirmation` began.
    conflicts: u64,
    confirmation: Option<Confirmation>,
    not_before: Instant,
    under_tie_break: u8,
}

/// The wait for a majority to acknowledge heartbeat `seq`.
#[derive(Clone, Copy, Debug)]
struct Confirmation {
    seq: u64,
    /// One bit for each VIP to announce then.
    addresses: u64,
}

#[derive(Clone, Debug)]
pub(super) struct Defense {
    groups: Vec<GroupDefense>,
    /// The groups that must be evaluated in every round.
    active: GroupSet,
}

impl Defense {
    pub(super) fn new(groups: usize) -> Self {
        Self {
            groups: vec![GroupDefense::default(); groups],
            active: GroupSet::EMPTY,
        }
    }

    pub(super) const fn is_active(&self) -> bool {
        !self.active.is_empty()
    }

    pub(super) fn record_conflict(&mut self, address: AddressRef) {
        if let Some(group) = self.groups.get_mut(address.group.index()) {
            group.conflicts |= 1_u64.checked_shl(address.index.into()).unwrap_or(0);
            self.active.insert(address.group);
        }
    }

    /// Requests the announcements that are due. Returns whether one waits for the heartbeat `next_seq`.
    pub(super) fn evaluate(
        &mut self,
        next_seq: u64,
        groups: &Groups,
        cluster: &Cluster,
        out: &mut ActionQueue,
    ) -> bool {
        let mut awaits_heartbeat = false;
        for (defense, entry) in self.groups.iter_mut().zip(&groups.entries) {
            defense.evaluate(next_seq, entry, cluster, out);
            match defense.confirmation {
                Some(confirmation) => awaits_heartbeat |= confirmation.seq == next_seq,
                None if defense.conflicts == 0 && defense.under_tie_break == 0 => {
                    self.active.remove(entry.group.id)
                }
                None => {}
            }
        }
        awaits_heartbeat
    }
}

impl GroupDefense {
    fn evaluate(&mut self, next_seq: u64, entry: &GroupEntry, cluster: &Cluster, out: &mut ActionQueue) {
        let is_tie_break = cluster.is_only_peer_unreachable();
        if !is_tie_break {
            self.under_tie_break = 0;
        }
        let has_peer_left = is_tie_break && cluster.other_state() == OtherNode::Left;
        if !entry.lease.is_candidate() || has_peer_left || self.under_tie_break >= TIE_BREAK_DEFENSES_MAX {
            self.conflicts = 0;
            self.confirmation = None;
        }
        if self.conflicts != 0 && self.confirmation.is_none() && cluster.now >= self.not_before {
            let addresses = core::mem::take(&mut self.conflicts);
            self.confirmation = Some(Confirmation {
                seq: next_seq,
                addresses,
            });
        }
        let Some(Confirmation { seq, addresses }) = self.confirmation else {
            return;
        };
        let may_defend = is_tie_break || entry.lease.is_confirmed_since(seq, cluster);
        if !may_defend || !entry.lease.is_gate_open() {
            return;
        }
        // This announcement also answers the repeated claims for these VIPs.
        self.conflicts &= !addresses;
        self.confirmation = None;
        self.not_before = cluster.now.after(DEFEND_INTERVAL);
        self.under_tie_break += u8::from(is_tie_break);
        for index in (0..64).filter(|index| addresses >> index & 1 == 1) {
            let address = AddressRef {
                group: entry.group.id,
                index,
            };
            out.push(Action::Defend { address });
        }
    }
}
