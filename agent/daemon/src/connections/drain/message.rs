//! Defines the messages of a drain. They are encoded with postcard, so variants and fields are only appended.

use std::time::Duration;

use agent_common::NodeId;
use agent_core::drain::{DrainId, DrainOutcome};
use serde::{Deserialize, Serialize};

use crate::connections::message::Content;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::connections) enum DrainMessage {
    /// Asks the other eligible nodes to forward. It is repeated until the drain ends.
    Offer(Offer),
    /// Answers each offer of `node`, after the path probes.
    Answer { node: NodeId, id: DrainId, forwards: bool },
    /// Asks `node` why its offers have stopped.
    Query { node: NodeId, id: DrainId },
    /// Ends the forwarding. There is no outcome if the switchover was called off, or the drain is unknown.
    Ended { id: DrainId, outcome: Option<DrainOutcome>, connections: u32 },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::connections) struct Offer {
    pub(super) id: DrainId,
    /// Set once the sender has released the lease.
    pub(super) has_begun: bool,
    pub(super) remaining: Duration,
    pub(super) connections: u32,
    /// The destination port for path probes.
    pub(super) port: u16,
    /// The sender's MAC address for each virtual IP, in the order of the addresses' values.
    pub(super) macs: Vec<[u8; 6]>,
}

impl DrainMessage {
    /// Returns `None` for a message that a later release added.
    pub(super) fn decode(payload: &[u8]) -> Option<Self> {
        postcard::from_bytes(payload).ok()
    }
}

impl Content for DrainMessage {
    fn write(&self, frame: &mut Vec<u8>) {
        // Encoding into memory cannot fail.
        frame.extend(postcard::to_vec(self).unwrap_or_default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other releases depend on this format.
    #[test]
    fn the_format_does_not_change() {
        let (node, id) = (NodeId::FIRST, DrainId(7));
        let remaining = Duration::new(30, 1);
        let offer = Offer { id, has_begun: true, remaining, connections: 3, port: 80, macs: vec![[2; 6]] };
        for (message, expected) in [
            (DrainMessage::Offer(offer), &[0, 7, 1, 30, 1, 3, 80, 1, 2, 2, 2, 2, 2, 2][..]),
            (DrainMessage::Answer { node, id, forwards: true }, &[1, 0, 7, 1]),
            (DrainMessage::Query { node, id }, &[2, 0, 7]),
            (DrainMessage::Ended { id, outcome: Some(DrainOutcome::Lost), connections: 3 }, &[3, 7, 1, 9, 3]),
        ] {
            let mut bytes = Vec::new();
            message.write(&mut bytes);
            assert_eq!(bytes, expected);
            bytes.resize(64, 0);
            assert_eq!(DrainMessage::decode(&bytes), Some(message));
        }
        assert_eq!(DrainMessage::decode(&[4, 0, 0]), None);
    }
}
