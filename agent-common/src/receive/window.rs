//! Implements the anti-replay window, which separates new heartbeats from copies, reordered frames and
//! replays. This is the only code in which a valid frame changes state: the window, and the slot that
//! userspace reads. The eBPF program runs it under a spin lock, and the socket path on private memory.
//!
//! All accesses are volatile, because the XDP program also reads the window without the lock, and userspace
//! reads the slot during writes.

use super::sections::Valid;
use crate::beat::Beat;
use crate::format::{BODY_MAX, EXTRA_BLOCKS_MAX, TAG_LEN, at};
use crate::frame::Frame;
use crate::ids::{MAX_LINKS, MAX_NODES};
pub use crate::maps::PeerWindow;
use crate::maps::volatile::{get, put};
use crate::maps::{BeatSummary, LinkWindow, PeerSlot};
use crate::reject::Reject;

/// Size of the replay window, in sequence numbers.
pub const WINDOW: u64 = 64;

/// Flag in [`PeerWindow::acked`]: the peer has not acknowledged this incarnation itself, but a later one, or it
/// has restarted since.
pub const INDIRECT: u64 = 1 << 63;

/// The windows of all peers, by node id.
pub type Windows = [PeerWindow; MAX_NODES];
/// The slots of all peers, by node id.
pub type Slots = [PeerSlot; MAX_NODES];

/// The result of recording a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Recorded {
    /// The newest frame from this node, with an unchanged summary.
    Newest,
    /// The newest frame, with a changed summary or a poll. Notify userspace, then call [`mark_notified`].
    Changed(BeatSummary),
    /// A copy from a second link, or a late frame. Only its link was refreshed.
    Copy,
}

/// Rejects frames that are certainly old, without taking the lock. [`record`] checks the others again.
#[inline(always)]
pub fn precheck<F: Frame>(window: &PeerWindow, frame: F) -> Result<(), Reject> {
    let before = get(&window.generation);
    let incarnation = get(&window.incarnation);
    let link = &window.links[link_index(frame)];
    let (top, bits) = (get(&link.top), get(&link.bits));
    if before & 1 != 0 || before != get(&window.generation) {
        return Ok(());
    }
    check_replay(incarnation, top, bits, frame)
}

/// Runs [`precheck`] for a frame with this node's own id. Another machine may use the id, so any incarnation
/// must pass. Only duplicates are rejected, so that a replay costs no HMAC.
#[inline(always)]
pub fn precheck_own<F: Frame>(window: &PeerWindow, frame: F) -> Result<(), Reject> {
    let incarnation = frame.be64(at::INCARNATION);
    if incarnation == 0 || incarnation != get(&window.incarnation) {
        return Ok(());
    }
    precheck(window, frame)
}

/// Records an authentic frame with this node's own id, for [`precheck_own`]. The window tracks the last
/// incarnation received.
#[inline(always)]
pub fn remember_own<F: Frame>(window: &mut PeerWindow, frame: F) {
    let odd_generation = get(&window.generation) | 1;
    put(&mut window.generation, odd_generation);
    let incarnation = frame.be64(at::INCARNATION);
    if incarnation != get(&window.incarnation) {
        put(&mut window.incarnation, incarnation);
        for link in &mut window.links {
            put(&mut link.top, 0);
            put(&mut link.bits, 0);
        }
    }
    mark(&mut window.links[link_index(frame)], frame.be64(at::SEQ));
    put(&mut window.generation, odd_generation.wrapping_add(1));
}

/// Checks that the incarnation and sequence number are new to one link's window.
#[inline(always)]
fn check_replay<F: Frame>(known: u64, top: u64, bits: u64, frame: F) -> Result<(), Reject> {
    let incarnation = frame.be64(at::INCARNATION);
    let seq = frame.be64(at::SEQ);
    if incarnation < known || incarnation == 0 {
        return Err(Reject::Incarnation);
    }
    if seq == 0 {
        return Err(Reject::TooOld);
    }
    if incarnation > known || seq > top {
        return Ok(());
    }
    let age = top - seq;
    if age >= WINDOW {
        return Err(Reject::TooOld);
    }
    if bits >> (age & (WINDOW - 1)) & 1 != 0 {
        return Err(Reject::Duplicate);
    }
    Ok(())
}

/// Repeats the replay check with exclusive access, and records the frame in the window and the slot. The
/// caller updates the slot's write counters. `stamp_ns` is the arrival time.
#[inline(always)]
pub fn record<F: Frame>(
    window: &mut PeerWindow,
    slot: &mut PeerSlot,
    frame: F,
    valid: &Valid,
    own_incarnation: u64,
    stamp_ns: u64,
) -> Result<Recorded, Reject> {
    let link = link_index(frame);
    check_replay(
        get(&window.incarnation),
        get(&window.links[link].top),
        get(&window.links[link].bits),
        frame,
    )?;

    let odd_generation = get(&window.generation) | 1;
    put(&mut window.generation, odd_generation);

    if frame.be64(at::INCARNATION) > get(&window.incarnation) {
        reset(window, slot, frame.be64(at::INCARNATION));
    }
    record_link(window, slot, frame, stamp_ns);
    let recorded = if frame.be64(at::SEQ) > get(&window.top) {
        record_newest(window, slot, frame, valid, own_incarnation, stamp_ns)
    } else {
        Recorded::Copy
    };

    put(&mut window.generation, odd_generation.wrapping_add(1));
    Ok(recorded)
}

/// Records that userspace was notified. Until then, each heartbeat triggers the notification again.
#[inline(always)]
pub fn mark_notified(window: &mut PeerWindow, summary: BeatSummary) {
    put(&mut window.notified.incarnation, summary.incarnation);
    put(&mut window.notified.state, summary.state);
    put(&mut window.notified.deadtime_and_votes, summary.deadtime_and_votes);
    put(&mut window.notified.view, summary.view);
}

/// Resets the state for a new incarnation. Each link's last arrival time is kept, because it describes the
/// link rather than the node.
#[inline(always)]
fn reset(window: &mut PeerWindow, slot: &mut PeerSlot, incarnation: u64) {
    put(&mut window.incarnation, incarnation);
    put(&mut window.top, 0);
    let acked = get(&window.acked);
    put(&mut window.acked, acked | INDIRECT);
    for (link_window, link_slot) in window.links.iter_mut().zip(slot.links.iter_mut()) {
        put(&mut link_window.top, 0);
        put(&mut link_window.bits, 0);
        put(&mut link_slot.seq, 0);
        put(&mut link_slot.frames, 0);
        put(&mut link_slot.first_seq, 0);
        put(&mut link_slot.sent_ns, 0);
    }
}

#[inline(always)]
fn mark(link_window: &mut LinkWindow, seq: u64) {
    let top = get(&link_window.top);
    let bits = get(&link_window.bits);
    if seq > top {
        let ahead = seq - top;
        put(&mut link_window.bits, if ahead >= WINDOW { 1 } else { bits << (ahead & (WINDOW - 1)) | 1 });
        put(&mut link_window.top, seq);
    } else {
        put(&mut link_window.bits, bits | 1 << ((top - seq) & (WINDOW - 1)));
    }
}

#[inline(always)]
fn record_link<F: Frame>(window: &mut PeerWindow, slot: &mut PeerSlot, frame: F, stamp_ns: u64) {
    let seq = frame.be64(at::SEQ);
    mark(&mut window.links[link_index(frame)], seq);

    let link_slot = &mut slot.links[link_index(frame)];
    if stamp_ns > get(&link_slot.stamp_ns) {
        // Always update both, because the round-trip time is computed from their difference.
        put(&mut link_slot.stamp_ns, stamp_ns);
        put(&mut link_slot.sent_ns, frame.be64(at::SENT));
    }
    if seq > get(&link_slot.seq) {
        put(&mut link_slot.seq, seq);
        put(&mut link_slot.keepalive_us, u64::from(frame.be32(at::KEEPALIVE)));
    }
    let frames = get(&link_slot.frames);
    if frames == 0 || seq < get(&link_slot.first_seq) {
        put(&mut link_slot.first_seq, seq);
    }
    put(&mut link_slot.frames, frames.wrapping_add(1));
}

/// Records the newest frame. It proves liveness only if the sender has acknowledged this node's current
/// incarnation.
#[inline(always)]
fn record_newest<F: Frame>(
    window: &mut PeerWindow,
    slot: &mut PeerSlot,
    frame: F,
    valid: &Valid,
    own_incarnation: u64,
    stamp_ns: u64,
) -> Recorded {
    let incarnation = frame.be64(at::INCARNATION);
    let seq = frame.be64(at::SEQ);
    put(&mut window.top, seq);
    if valid.acked == own_incarnation {
        put(&mut window.acked, own_incarnation);
    } else if valid.acked > own_incarnation && get(&window.acked) != own_incarnation {
        put(&mut window.acked, own_incarnation | INDIRECT);
    }
    let acked = own_incarnation != 0 && get(&window.acked) == own_incarnation;

    // Two CPUs can get here in the opposite order of their timestamps. A slot's time must never go backwards.
    let stamp_ns = if stamp_ns > get(&slot.received_ns) { stamp_ns } else { get(&slot.received_ns) };
    put(&mut slot.incarnation, incarnation);
    put(&mut slot.seq, seq);
    put(&mut slot.received_ns, stamp_ns);
    put(&mut slot.alive_ns, if acked { stamp_ns } else { 0 });
    put(&mut slot.acked, u64::from(acked));
    let accepted = get(&slot.accepted).wrapping_add(1);
    put(&mut slot.accepted, accepted);
    record_body(slot, frame);

    let summary = summarize(frame, valid.view, acked);
    let is_poll = frame.byte(at::FLAGS) & Beat::POLL != 0;
    if !is_poll && summary == last_notified(window) { Recorded::Newest } else { Recorded::Changed(summary) }
}

/// Copies the body block by block. It ends 55 bytes into its last block, so the last word includes the first
/// byte of the tag, which is cleared.
#[inline(always)]
fn record_body<F: Frame>(slot: &mut PeerSlot, frame: F) {
    let body_len = (frame.size() - TAG_LEN) as u64;
    put(&mut slot.body_len, body_len);
    let last = body_len / 64;
    let mut index = 0;
    loop {
        let Some(block) = frame.block(index as usize) else { return };
        let first = 8 * index as usize;
        let mut i = 0;
        while i < 6 {
            put_body(slot, first + i, F::block_raw64(block, 8 * i));
            i += 1;
        }
        let word = F::block_raw64(block, 48);
        if index == last || index == EXTRA_BLOCKS_MAX as u64 {
            put_body(slot, first + 6, word & u64::from_be(!0xff));
            return;
        }
        put_body(slot, first + 6, word);
        put_body(slot, first + 7, F::block_raw64(block, 56));
        index += 1;
    }
}

#[inline(always)]
fn put_body(slot: &mut PeerSlot, word: usize, value: u64) {
    let body = (&raw mut slot.body).cast::<u64>();
    // SAFETY: the last word that is written is the body's last (asserted below).
    let target = unsafe { body.add(word) };
    // SAFETY: the body is aligned to eight (asserted below).
    unsafe { core::ptr::write_volatile(target, value) }
}

#[inline(always)]
fn summarize<F: Frame>(frame: F, view: u64, acked: bool) -> BeatSummary {
    let state = u64::from(frame.byte(at::STATE));
    let flags = u64::from(frame.byte(at::FLAGS) & !Beat::POLL);
    let membership_version = u64::from(frame.be16(at::VOTE_NUMBER));
    BeatSummary {
        incarnation: frame.be64(at::INCARNATION),
        state: state | flags << 8 | membership_version << 16 | u64::from(acked) << 32,
        deadtime_and_votes: u64::from(frame.be32(at::DEADTIME)) << 32
            | u64::from(frame.be32(at::VOTES_VERSION)),
        view,
    }
}

#[inline(always)]
fn last_notified(window: &PeerWindow) -> BeatSummary {
    BeatSummary {
        incarnation: get(&window.notified.incarnation),
        state: get(&window.notified.state),
        deadtime_and_votes: get(&window.notified.deadtime_and_votes),
        view: get(&window.notified.view),
    }
}

/// Returns the frame's link as an index. It is reread and masked at each use, because old verifiers lose the
/// bounds of a value that is spilled to the stack.
#[inline(always)]
fn link_index<F: Frame>(frame: F) -> usize {
    frame.byte(at::LINK) as usize & (MAX_LINKS - 1)
}

const _: () = {
    assert!(MAX_LINKS.is_power_of_two());
    assert!(8 * (8 * EXTRA_BLOCKS_MAX + 6) + 8 == BODY_MAX + 1);
    assert!(core::mem::offset_of!(PeerSlot, body).is_multiple_of(8));
    assert!(align_of::<PeerSlot>() == 8);
};
