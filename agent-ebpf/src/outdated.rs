//! Passes a sample of the heartbeats that the replay window rejects to userspace. The ring buffer is tiny and
//! wakes nobody, so a flood of replays costs two copies per iteration of the agent.

use agent_common::{format::FRAME_MAX, frame::Frame, maps::OutdatedFrame};
use aya_ebpf::{bindings::BPF_RB_NO_WAKEUP, macros::map, maps::RingBuf};

/// The loader rounds the size up to one page.
#[map]
static OUTDATED: RingBuf = RingBuf::with_byte_size(4096, 0);

/// Copies a frame of a valid length, unless the ring buffer is full.
#[inline(always)]
pub(crate) fn sample<F: Frame>(frame: F) {
    if let Some(mut record) = OUTDATED.reserve::<OutdatedFrame>(0) {
        copy(frame, record.as_mut_ptr());
        record.submit(BPF_RB_NO_WAKEUP.into());
    }
}

/// Copies the frame, which consists of whole blocks and seven more bytes.
#[inline(always)]
fn copy<F: Frame>(frame: F, record: *mut OutdatedFrame) {
    // SAFETY: a reserved ring buffer record, which this program owns until it is submitted.
    let len = unsafe { &raw mut (*record).len };
    // SAFETY: as above.
    unsafe { len.write_volatile(frame.size() as u64) };
    // SAFETY: as above.
    let words: *mut u64 = unsafe { &raw mut (*record).bytes }.cast();
    let Some(tail) = frame.find_be64(frame.size().wrapping_sub(8)) else { return };
    let mut index = 0;
    while index < FRAME_MAX / 64 && 64 * (index + 1) < frame.size() {
        let Some(block) = frame.block(index) else { return };
        let mut word = 0;
        while word < 8 {
            // SAFETY: as above, and inside of the record.
            unsafe { words.wrapping_add(8 * index + word).write_volatile(F::block_raw64(block, 8 * word)) };
            word += 1;
        }
        index += 1;
        // The next block, if there is one, overwrites this.
        // SAFETY: as above.
        unsafe { words.wrapping_add(8 * index).write_volatile((tail << 8).to_be()) };
    }
}
