//! Reads the messages in which other nodes report their client connections. The eBPF programs that receive
//! heartbeats forward them through a ring buffer.

use std::os::fd::{AsFd, BorrowedFd};

use agent_common::maps::connections::{MESSAGE_MAX, Message};
use aya::maps::{MapData, RingBuf};

/// The unauthenticated messages for this cluster; the caller must verify the sender. Drain them at most every
/// 10 ms, so that a flood of forged messages costs no more than reading the 92 that fit in the ring buffer.
pub struct Messages {
    ring: RingBuf<MapData>,
    message: Vec<u8>,
}

impl Messages {
    pub fn new(ring: RingBuf<MapData>) -> Self {
        Self { ring, message: Vec::with_capacity(MESSAGE_MAX) }
    }

    #[expect(clippy::should_implement_trait, reason = "an iterator cannot lend what it has")]
    pub fn next(&mut self) -> Option<&[u8]> {
        let record = self.ring.next()?;
        self.message.clear();
        self.message.extend_from_slice(message(&record));
        Some(&self.message)
    }
}

impl AsFd for Messages {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.ring.as_fd()
    }
}

/// Returns the payload of a record, which is a [`Message`].
fn message(record: &[u8]) -> &[u8] {
    const LEN: usize = std::mem::offset_of!(Message, bytes);
    let Some((len, bytes)) = record.split_first_chunk::<LEN>() else { return &[] };
    usize::try_from(u64::from_ne_bytes(*len)).ok().and_then(|len| bytes.get(..len)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::message;

    #[test]
    fn a_record_has_a_length_and_a_message() {
        let record = [&3_u64.to_ne_bytes()[..], b"XBC and what was there before"].concat();
        assert_eq!(message(&record), b"XBC");
        assert_eq!(message(&record[..9]), b"", "truncated record");
        assert_eq!(message(&[0; 7]), b"");
    }
}
