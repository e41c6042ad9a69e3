//! Implements lock-free reads of map values that the kernel writes concurrently, such as a peer's slot. A
//! reader retries until its copy is consistent, as with a seqlock.

use core::mem::offset_of;
use core::sync::atomic::{Ordering, fence};

use super::volatile::{get, put};
use super::{DuplicateNode, PeerSlot, WriteCounters};

/// Maximum number of read attempts. A write takes well under a microsecond, so more failures mean that the
/// memory is corrupt.
const READ_TRIES: u32 = 1000;

/// Marks the start of a write. Readers must see this store before the data. The eBPF program releases and
/// retakes a lock in between, which orders the stores on every CPU.
#[inline(always)]
pub fn begin_write(writes: &mut WriteCounters) {
    let begun = get(&writes.begun).wrapping_add(1);
    put(&mut writes.begun, begun);
}

/// Marks the end of a write. The lock must be released and retaken before it, too.
#[inline(always)]
pub fn end_write(writes: &mut WriteCounters) {
    let ended = get(&writes.ended).wrapping_add(1);
    put(&mut writes.ended, ended);
}

/// Copies a slot into `out`, without the unused end of its body. Returns `None`, and leaves `out` invalid, if
/// every attempt raced with a write.
///
/// # Safety
/// `slot` must be aligned to eight bytes and readable for the whole call. It may be written concurrently.
pub unsafe fn read_slot(slot: *const PeerSlot, out: &mut PeerSlot) -> Option<()> {
    const BODY: usize = offset_of!(PeerSlot, body);
    let copy = || {
        // SAFETY: guaranteed by the caller, and a slot has only integers.
        unsafe { copy_words(slot, out, 0, BODY) };
        let end = BODY + out.body().len();
        // SAFETY: as above. Even with a torn length, the body ends inside the slot.
        unsafe { copy_words(slot, out, BODY, end) };
    };
    // SAFETY: guaranteed by the caller, and a slot begins with its counters.
    unsafe { read_consistent(slot.cast(), copy) }
}

/// Copies an entry of the duplicate-node map. Returns `None` if every attempt raced with a write.
///
/// # Safety
/// As [`read_slot`].
pub unsafe fn read_duplicate(entry: *const DuplicateNode) -> Option<DuplicateNode> {
    let mut out = DuplicateNode::default();
    // SAFETY: guaranteed by the caller, and an entry has only integers.
    let copy = || unsafe { copy_words(entry, &mut out, 0, size_of::<DuplicateNode>()) };
    // SAFETY: guaranteed by the caller, and an entry begins with its counters.
    unsafe { read_consistent(entry.cast(), copy) }.map(|()| out)
}

/// Copies the words that contain the bytes from `start` to `end`. A volatile read of the whole value would
/// compile to one instruction for each byte of its arrays.
///
/// # Safety
/// As [`read_slot`]. `T` must consist of integers without padding, and have at least `end` bytes.
unsafe fn copy_words<T>(from: *const T, to: &mut T, start: usize, end: usize) {
    const WORD: usize = size_of::<u64>();
    const { assert!(align_of::<T>() >= align_of::<u64>() && size_of::<T>().is_multiple_of(WORD)) };
    let to = core::ptr::from_mut(to).cast::<u64>();
    for index in start / WORD..end.div_ceil(WORD) {
        // SAFETY: guaranteed by the caller.
        let word = unsafe { from.cast::<u64>().wrapping_add(index).read_volatile() };
        // SAFETY: the word lies inside `to`, for which any bits are valid.
        unsafe { to.wrapping_add(index).write(word) };
    }
}

/// Repeats `copy` until no write has overlapped it.
///
/// # Safety
/// As [`read_slot`].
unsafe fn read_consistent(writes: *const WriteCounters, mut copy: impl FnMut()) -> Option<()> {
    for _ in 0..READ_TRIES {
        // SAFETY: guaranteed by the caller.
        let before = unsafe { writes.read_volatile() };
        fence(Ordering::Acquire);
        copy();
        fence(Ordering::Acquire);
        // SAFETY: guaranteed by the caller.
        let after = unsafe { writes.read_volatile() };
        if before.ended == after.begun {
            return Some(());
        }
        core::hint::spin_loop();
    }
    None
}

const _: () = assert!(offset_of!(PeerSlot, writes) == 0 && offset_of!(DuplicateNode, writes) == 0);

#[cfg(test)]
mod tests {
    use super::{PeerSlot, WriteCounters, read_slot};

    #[test]
    fn a_body_of_any_length_is_copied_up_to_its_last_word() {
        let mut slot = PeerSlot::EMPTY;
        slot.body.fill(7);
        let full = slot.body.len();
        for (length, copied) in [(0, 0), (119, 120), (full - 1, full), (full + 1, 0), (usize::MAX, 0)] {
            slot.body_len = length as u64;
            let mut out = PeerSlot::EMPTY;
            // SAFETY: a reference is readable and aligned.
            assert!(unsafe { read_slot(&slot, &mut out) }.is_some());
            assert_eq!(out.body(), slot.body());
            assert_eq!(out.body.iter().filter(|byte| **byte == 7).count(), copied);
        }
    }

    #[test]
    fn a_slot_is_copied_once_no_writer_is_inside() {
        let mut slot = PeerSlot { writes: WriteCounters { ended: 2, begun: 2 }, seq: 7, ..PeerSlot::EMPTY };
        let mut out = PeerSlot::EMPTY;
        // SAFETY: a reference is readable and aligned.
        assert!(unsafe { read_slot(&slot, &mut out) }.is_some());
        assert_eq!(out.seq, 7);
        slot.writes.begun += 1;
        // SAFETY: as above.
        assert!(unsafe { read_slot(&slot, &mut out) }.is_none());
    }
}
