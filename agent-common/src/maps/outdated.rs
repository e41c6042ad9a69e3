//! Defines the copy of a heartbeat that the replay window has rejected. Userspace examines a sample of them,
//! since a second host with a peer's ID shows in no other way.

use crate::format::FRAME_MAX;

/// Number of frames that the agent examines per iteration.
pub const OUTDATED_FRAMES_MAX: usize = 2;

/// A ring buffer record. The frame has not been authenticated.
#[repr(C)]
pub struct OutdatedFrame {
    pub len: u64,
    pub bytes: [u8; FRAME_MAX + 1],
}

impl OutdatedFrame {
    /// Returns the frame in a record.
    pub fn read(record: &[u8]) -> Option<&[u8]> {
        let (len, bytes) = record.split_first_chunk()?;
        bytes.get(..usize::try_from(u64::from_ne_bytes(*len)).ok()?)
    }
}
