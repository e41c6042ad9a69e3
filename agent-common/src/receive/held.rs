//! Extracts the groups that a heartbeat's sender claims to hold. The XDP program uses them to close local
//! gates with a lower epoch. The rows are read directly from the frame, without decoding it.

use super::window::INDIRECT;
use crate::beat::Claim;
use crate::format::{
    ACK_LEN, CLAIM_CANDIDATE_SHIFT, CLAIM_EPOCH_MASK, CLAIM_FLAGS_SHIFT, CLAIM_GROUP_LEN, HEADER_LEN,
    SECTION_ACKS, SECTION_VIEW, SECTION_VOTES, at,
};
use crate::frame::Frame;
use crate::ids::{MAX_NODES, NodeId};

/// Maximum lead of an epoch over this node's clock, in milliseconds. A century exceeds the lag of a clock
/// that was never set.
const EPOCH_AHEAD_MS: u64 = 100 * 365 * 24 * 3600 * 1000;

/// Returns the highest plausible epoch at `now_ns`. A claim at the end of the range would leave no higher
/// epoch, and block its group forever. A millisecond is approximated as 2^20 ns to avoid a division.
#[inline(always)]
pub const fn epoch_max(wall_ms_at_zero: u64, now_ns: u64) -> u64 {
    (wall_ms_at_zero.saturating_add(EPOCH_AHEAD_MS).saturating_add(now_ns >> 20)).saturating_mul(1 << 8)
}

/// Returns the earliest expiry of the gates that a peer's newest heartbeat may close, or `None` if it may be a
/// replay from before `own_incarnation` began. `acked` is the incarnation that the heartbeat acknowledges, and
/// `window_acked` is [`crate::maps::PeerWindow::acked`].
///
/// A later incarnation is acknowledged if this host was reverted to a snapshot. A peer that has restarted
/// since may know none. It closes only gates without an expiry, which nothing else would close.
#[inline(always)]
pub const fn closable_from(window_acked: u64, acked: u64, own_incarnation: u64) -> Option<u64> {
    if own_incarnation == 0 || window_acked & !INDIRECT != own_incarnation {
        None
    } else if window_acked == own_incarnation || acked > own_incarnation {
        Some(0)
    } else {
        Some(u64::MAX)
    }
}

/// The location of the votes in a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rows {
    /// Offset of the first row.
    pub at: usize,
    /// The number of rows. It was validated, but is read again, so a loop must still bound it by
    /// [`crate::ids::MAX_GROUPS`] for old verifiers.
    pub count: usize,
}

/// One group that the sender holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Held {
    /// The hash of the group's name.
    pub group: u32,
    pub epoch: u64,
}

/// Finds the votes of a validated frame.
#[inline(always)]
pub fn rows<F: Frame>(frame: F) -> Option<Rows> {
    let sections = frame.byte(at::SECTIONS);
    if sections & SECTION_VOTES == 0 {
        return None;
    }
    let mut offset = HEADER_LEN;
    if sections & SECTION_ACKS != 0 {
        offset += 4 + ACK_LEN * (frame.be32(HEADER_LEN).count_ones() as usize & 63);
    }
    if sections & SECTION_VIEW != 0 {
        offset += 4;
    }
    let count = frame.find_byte(offset)? as usize;
    Some(Rows { at: offset + 1, count })
}

/// Returns the row at `at`, if it claims that `sender` holds the group.
#[inline(always)]
pub fn held<F: Frame>(frame: F, at: usize, sender: NodeId) -> Option<Held> {
    let group = frame.find_be32(at)? >> 8;
    let packed = frame.find_be64(at + CLAIM_GROUP_LEN)?;
    let candidate = (packed >> CLAIM_CANDIDATE_SHIFT) as u8 % MAX_NODES as u8;
    if (packed >> CLAIM_FLAGS_SHIFT) as u8 & Claim::HELD == 0 || candidate != sender.raw() {
        return None;
    }
    Some(Held { group, epoch: packed & CLAIM_EPOCH_MASK })
}

#[cfg(test)]
mod tests {
    use std::vec::Vec;

    use super::{Held, held, rows};
    use crate::beat::{Ack, Beat, Claim};
    use crate::format::{CLAIM_LEN, FRAME_MAX};
    use crate::frame::SliceFrame;
    use crate::ids::{KeyId, LinkId, NodeId, NodeSet};
    use crate::maps::KeyState;
    use crate::wire::{Names, encode};

    fn found(beat: &Beat) -> Option<Vec<Held>> {
        let mut out = [0; FRAME_MAX];
        let (link, key) = (LinkId::FIRST, KeyId::new(1).unwrap());
        let names = Names { cluster: 7, groups: core::array::from_fn(|id| 0xab_cd00 + id as u32) };
        let len = encode(beat, link, 1, &names, key, &KeyState::default(), &mut out);
        let frame = SliceFrame(&out[..len]);
        let table = rows(frame)?;
        let each = (0..table.count).map(|row| held(frame, table.at + CLAIM_LEN * row, beat.node));
        Some(each.flatten().collect())
    }

    #[test]
    fn only_held_groups_are_found_at_any_offset() {
        let me = NodeId::new(2).unwrap();
        let mut beat = Beat::empty(me);
        assert_eq!(found(&beat), None);
        beat.has_claims = true;
        assert_eq!(found(&beat), Some(Vec::new()));
        let epoch = 0x02_0304_0506_0702;
        let claim = |candidate, flags| Claim { epoch, candidate, flags, ..Claim::NONE };
        beat.claims[0] = claim(2, 0);
        beat.claims[3] = claim(2, Claim::HELD);
        beat.claims[4] = claim(1, 0);
        beat.claims[5] = claim(1, Claim::HELD);
        beat.claims[6] = claim(2, Claim::WANT);
        beat.claims[63] = claim(2, Claim::HELD | Claim::WANT);
        let held = |group: u32| Held { group: 0xab_cd00 + group, epoch };
        let expected = Some(Vec::from([held(3), held(63)]));
        assert_eq!(found(&beat), expected);
        beat.dead_nodes = Some(NodeSet::EMPTY);
        assert_eq!(found(&beat), expected);
        for node in [0, 1, 31] {
            beat.acked.insert(NodeId::new(node).unwrap());
            beat.acks[usize::from(node)] =
                Ack { incarnation: u64::MAX, seq: u64::MAX, votes_version: u32::MAX };
            assert_eq!(found(&beat), expected);
        }
    }
}
