//! Reads each peer's slot, the shared memory that holds its latest heartbeat, and turns it into a sample for
//! `agent_core`. The kernel's slot and the socket path's are copied consistently, merged, and decoded only if
//! they changed.

use agent_common::maps::PeerSlot;
use agent_common::wire::{Names, at, decode_into};
use agent_common::{Datagram, LinkId, Name, NodeId, Release};
use agent_core::{Instant, LinkSample, PeerSample};
use agent_kernel::xdp::mapped::MappedSlots;

use crate::heartbeat::net::merge::merge;
use crate::heartbeat::net::receiver::FrameReceiver;

/// The result of reading a peer's slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SlotRead {
    Unchanged,
    Changed,
    /// The kernel was writing the slot at every attempt. The previous sample stays, with its old time.
    Torn,
}

struct Peer {
    kernel: PeerSlot,
    socket: PeerSlot,
    sample: PeerSample,
    /// The incarnation, name and release that the peer last sent.
    last_identity: (u64, Name, Release),
    /// The send time of its last heartbeat with a datagram. Each link delivers a copy.
    last_datagram_ns: u64,
}

pub(super) struct SlotReader {
    peers: Vec<Peer>,
    names: Names,
    merged: Box<PeerSlot>,
    /// Number of authentic heartbeats that could not be decoded, because the sender runs another version.
    pub(super) undecodable: u64,
}

impl Peer {
    fn new(node: NodeId) -> Self {
        Self {
            kernel: PeerSlot::EMPTY,
            socket: PeerSlot::EMPTY,
            sample: PeerSample::empty(node, Instant::ZERO),
            last_identity: (0, Name::NONE, Release::FIRST),
            last_datagram_ns: 0,
        }
    }
}

impl SlotReader {
    /// Creates empty samples for all nodes except `me`.
    pub(super) fn new(nodes: usize, me: NodeId, names: &Names) -> Self {
        let peers = NodeId::all().take(nodes).filter(|node| *node != me);
        Self {
            peers: peers.map(Peer::new).collect(),
            names: *names,
            merged: Box::new(PeerSlot::EMPTY),
            undecodable: 0,
        }
    }

    /// Returns the number of peers.
    pub(super) fn len(&self) -> usize {
        self.peers.len()
    }

    pub(super) fn get(&self, index: usize) -> Option<&PeerSample> {
        self.peers.get(index).map(|peer| &peer.sample)
    }

    /// Returns whether the kernel has written the peer's slot since it was last read.
    pub(super) fn has_news(&self, index: usize, slots: &MappedSlots) -> bool {
        self.peers
            .get(index)
            .is_some_and(|peer| slots.writes(peer.sample.beat.node) != peer.kernel.writes.ended)
    }

    /// Returns a node's last receive times in the kernel and on the sockets, as of the latest sample.
    pub(super) fn received_ns(&self, node: u32) -> [u64; 2] {
        let peer = self.peers.iter().find(|peer| u32::from(peer.sample.beat.node.raw()) == node);
        peer.map_or([0; 2], |peer| [peer.kernel.received_ns, peer.socket.received_ns])
    }

    /// Returns the peer's name and release, if either has changed or the peer has restarted.
    pub(super) fn take_identity(&mut self, index: usize) -> Option<(NodeId, Name, Release)> {
        let peer = self.peers.get_mut(index)?;
        let beat = &peer.sample.beat;
        let release = beat.release.unwrap_or(Release::FIRST);
        let identity = (beat.incarnation, beat.name, release);
        if beat.name == Name::NONE || peer.last_identity == identity {
            return None;
        }
        peer.last_identity = identity;
        Some((beat.node, beat.name, release))
    }

    /// Returns the datagram of the peer's latest heartbeat, once.
    pub(super) fn take_datagram(&mut self, index: usize) -> Option<(NodeId, Datagram)> {
        let peer = self.peers.get_mut(index)?;
        let beat = &peer.sample.beat;
        let received = beat.datagram?;
        let is_new = std::mem::replace(&mut peer.last_datagram_ns, beat.sent_ns) != beat.sent_ns;
        is_new.then_some((beat.node, received))
    }

    /// Reads the slots of the peer at `index`, which contain everything received before `read_at`. `kernel`
    /// is `None` if no interface uses the eBPF program.
    pub(super) fn read(
        &mut self,
        index: usize,
        kernel: Option<&MappedSlots>,
        sockets: &FrameReceiver,
        read_at: Instant,
    ) -> SlotRead {
        let Some(peer) = self.peers.get_mut(index) else { return SlotRead::Unchanged };
        let node = peer.sample.beat.node;
        let mut changed = false;
        if let Some(slots) = kernel
            && slots.writes(node) != peer.kernel.writes.ended
        {
            if !slots.read(node, &mut peer.kernel) {
                // The copy may be torn, so force the next call to read it again.
                peer.kernel.writes.ended = u64::MAX;
                return SlotRead::Torn;
            }
            changed = true;
        }
        if let Some(slot) = sockets.slot(node)
            && slot.writes != peer.socket.writes
        {
            peer.socket = *slot;
            changed = true;
        }
        peer.sample.read_at = peer.sample.read_at.max(read_at);
        if !changed {
            return SlotRead::Unchanged;
        }
        let slot = if peer.socket.writes.ended == 0 {
            &peer.kernel
        } else if peer.kernel.writes.ended == 0 {
            &peer.socket
        } else {
            merge(&peer.kernel, &peer.socket, &mut self.merged);
            &self.merged
        };
        if !fill(&mut peer.sample, slot, &self.names) {
            self.undecodable += 1;
        }
        SlotRead::Changed
    }
}

/// Updates a sample from a slot. Returns false if the body cannot be decoded; the sample then has the new
/// receive times but the old content.
fn fill(sample: &mut PeerSample, slot: &PeerSlot, names: &Names) -> bool {
    sample.was_seen = slot.body_len != 0;
    sample.received_at = Instant(slot.received_ns);
    sample.valid_at = (slot.alive_ns != 0).then_some(Instant(slot.alive_ns));
    sample.accepted = slot.accepted;
    for (link, id) in sample.links.iter_mut().zip(LinkId::all()) {
        let Some(known) = slot.links.get(id.index()) else { continue };
        *link = LinkSample {
            at: (known.stamp_ns != 0).then_some(Instant(known.stamp_ns)),
            seq: known.seq,
            first_seq: known.first_seq,
            frames: known.frames,
            sent_ns: known.sent_ns,
            keepalive_us: known.keepalive_us as u32,
        };
    }
    let link = slot.body().get(at::LINK).copied().and_then(LinkId::new);
    sample.link = link.unwrap_or(sample.link);
    !sample.was_seen || decode_into(slot.body(), names, &mut sample.beat).is_ok()
}

#[cfg(test)]
mod tests {
    use super::fill;
    use agent_common::maps::{LinkSlot, PeerSlot};
    use agent_common::{KeyId, LinkId, NodeId};
    use agent_core::{Instant, PeerSample};

    #[test]
    fn slot_becomes_a_sample() {
        let node = NodeId::new(1).expect("in range");
        let mut slot = PeerSlot { received_ns: 70, alive_ns: 60, accepted: 4, ..PeerSlot::EMPTY };
        slot.links[2] = LinkSlot { stamp_ns: 65, seq: 9, frames: 8, first_seq: 1, ..LinkSlot::default() };
        let beat =
            agent_common::Beat { seq: 9, keepalive_us: 1, deadtime_us: 3, ..agent_common::Beat::empty(node) };
        let mut frame = [0; agent_common::wire::FRAME_MAX];
        let link = LinkId::new(2).expect("in range");
        let key = agent_common::maps::KeyState::default();
        let names = agent_common::wire::Names::new("web", []);
        let id = KeyId::new(1).expect("not zero");
        let length = agent_common::wire::encode(&beat, link, 1, &names, id, &key, &mut frame);
        let body = length - agent_common::wire::TAG_LEN;
        slot.body[..body].copy_from_slice(&frame[..body]);
        slot.body_len = body as u64;

        let mut sample = PeerSample::empty(node, Instant::ZERO);
        assert!(fill(&mut sample, &slot, &names));
        assert!(sample.was_seen);
        assert_eq!(
            (sample.received_at, sample.valid_at, sample.accepted),
            (Instant(70), Some(Instant(60)), 4)
        );
        assert_eq!((sample.links[2].at, sample.links[2].seq), (Some(Instant(65)), 9));
        assert_eq!(sample.links[0].at, None);
        assert_eq!(sample.beat.seq, 9);

        slot.body[0] ^= 1;
        slot.alive_ns = 0;
        assert!(!fill(&mut sample, &slot, &names), "no heartbeat any more");
        assert_eq!((sample.valid_at, sample.beat.seq), (None, 9));
    }
}
