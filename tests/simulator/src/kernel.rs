//! Models the kernel state that outlives an agent: peer slots, replay windows, and gates with their minimum
//! epochs.
//!
//! A test compares this model with `agent_common::window`. No digest is computed, since an attacker without
//! the key can only replay.

use agent_common::held::closable_from;
use agent_common::maps::OUTDATED_FRAMES_MAX;
use agent_common::window::INDIRECT;
use agent_common::{Beat, Claim, GroupId, GroupSet, LinkId};
use agent_core::handover::PeerRecord;
use agent_core::{Instant, LATER_INCARNATION, LinkSample, PeerSample, Position, RESTARTED_HOLDER, is_broken};

use super::packet::{GROUPS, LINKS, NODES, Packet};

/// Size of a link's replay window, in sequence numbers.
const WINDOW: u64 = agent_common::window::WINDOW;

/// Age, in multiples of initdead, beyond which a heartbeat never keeps a peer alive.
const AGE_MAX: u64 = 4;

/// Ground truth about an arriving heartbeat, which no node can know. Times are true nanoseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Arrival {
    /// Time since the sender read the clock for this heartbeat.
    pub(super) age: u64,
    pub(super) in_flight: u64,
    /// Whether the heartbeat acknowledges a recent heartbeat of the receiver.
    pub(super) acks_recent: bool,
    /// Whether both clocks are steady, so that the heartbeat cannot seem older or younger than it is.
    pub(super) is_steady: bool,
}

/// The result of receiving a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Reception {
    /// Whether the frame passed validation.
    pub accepted: bool,
    /// Whether the frame is newer than all earlier frames from its sender.
    pub newest: bool,
    /// Whether userspace must be woken.
    pub must_wake: bool,
    /// Bitmask of the groups whose minimum epoch the frame raised.
    pub raised: u8,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Gate {
    pub(super) epoch: u64,
    pub(super) expiry: Instant,
    pub(super) min_epoch: u64,
    pub(super) drain_until: Option<Instant>,
}

impl Gate {
    /// Returns whether the group's virtual IPs pass traffic at `local`.
    pub(super) fn is_open(&self, local: Instant) -> bool {
        local < self.expiry && self.epoch >= self.min_epoch
    }
}

/// The fields of a frame whose change wakes userspace.
type WakeFields = (u64, u64, u64, Option<u32>);

#[derive(Clone, Copy, Debug, Default)]
struct Window {
    top: u64,
    bits: u64,
}

/// Ground truth about the heartbeats received from a peer, independent of the kernel's conclusions.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct GroundTruth {
    pub(super) incarnation: u64,
    top: u64,
    acked: u64,
    /// The newest heartbeat, if its sender has acknowledged our incarnation.
    pub(super) newest: Option<ReceivedHeartbeat>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ReceivedHeartbeat {
    pub(super) stamp: Instant,
    /// The deadtime that the heartbeat advertised, in nanoseconds.
    pub(super) deadtime: u64,
    /// Whether the heartbeat arrived in time, and no clock could make it seem late.
    pub(super) is_in_time: bool,
    /// Whether the heartbeat acknowledges a recent heartbeat of the receiver.
    pub(super) acks_recent: bool,
    /// Transit time in excess of the maximum age, in nanoseconds.
    pub(super) excess: u64,
}

#[derive(Clone, Debug)]
struct Peer {
    incarnation: u64,
    top: u64,
    acked: u64,
    last_notified: Option<WakeFields>,
    links: [Window; LINKS],
    generation: u32,
    sample: PeerSample,
    truth: GroundTruth,
}

#[derive(Clone, Debug)]
pub struct Kernel {
    me: u8,
    pub(super) deadtime_max_us: u32,
    /// Bitmask of the configured nodes. Frames from other nodes are rejected.
    pub(super) nodes: u32,
    /// Our incarnation, as the agent last wrote it.
    pub(super) own_incarnation: u64,
    peers: Vec<Peer>,
    pub(super) gates: [Gate; GROUPS],
    /// The first frames that a replay window has rejected since the agent last took them.
    pub(super) outdated: Vec<Packet>,
    /// The latest frames with this node's ID, of its own incarnation and of another, since the agent last took them.
    pub(super) own_id: [Option<Position>; 2],
    order_per_link: bool,
    /// By link: the interval that the peer's frames advertise, or 0 for the node's keepalive.
    pub(super) intervals_us: [u32; LINKS],
}

impl Kernel {
    /// Returns the groups whose gates are open indefinitely.
    pub(super) fn left_open(&self) -> GroupSet {
        let gates = GroupId::all()
            .zip(&self.gates)
            .filter(|(_, gate)| gate.expiry == Instant::NEVER && gate.is_open(Instant::ZERO));
        gates.map(|(group, _)| group).collect()
    }

    pub(super) fn new(me: u8, initdead_us: u32, order_per_link: bool) -> Self {
        let mut kernel = Self {
            me,
            deadtime_max_us: initdead_us,
            nodes: 0,
            own_incarnation: 0,
            peers: Vec::new(),
            gates: [Gate::default(); GROUPS],
            outdated: Vec::new(),
            own_id: [None; 2],
            order_per_link,
            intervals_us: [0; LINKS],
        };
        kernel.reset_maps(&[]);
        kernel
    }

    /// Returns the incarnation of `peer` that the replay window accepts, and its highest sequence number.
    pub(super) fn window_top(&self, peer: usize) -> (u64, u64) {
        (self.peers[peer].incarnation, self.peers[peer].top)
    }

    /// Resets the slots and replay windows, as reloading the eBPF program does. The gates stay. The ground
    /// truth continues from the peers in the state that a restart has preserved.
    pub(super) fn reset_maps(&mut self, handover: &[PeerRecord]) {
        let truth = |node| {
            let known = handover.iter().find(|peer| peer.node == node);
            known.map_or_else(GroundTruth::default, |peer| GroundTruth {
                incarnation: peer.incarnation,
                top: peer.seq,
                ..GroundTruth::default()
            })
        };
        let peer = |node| Peer {
            incarnation: 0,
            top: 0,
            acked: 0,
            last_notified: None,
            links: [Window::default(); LINKS],
            generation: 0,
            sample: PeerSample::empty(node, Instant::ZERO),
            truth: truth(node),
        };
        self.peers = agent_common::NodeId::all().take(NODES).map(peer).collect();
    }

    pub(super) fn generation(&self, peer: u8) -> u32 {
        self.peers[usize::from(peer)].generation
    }

    pub(super) fn truth(&self, peer: u8) -> &GroundTruth {
        &self.peers[usize::from(peer)].truth
    }

    /// Returns the slot of `peer` as the agent reads it. `read_at` is the time at which the agent read the
    /// clock just before.
    pub(super) fn read(&mut self, peer: u8, read_at: Instant) -> &PeerSample {
        let sample = &mut self.peers[usize::from(peer)].sample;
        sample.read_at = read_at;
        sample
    }

    pub(super) fn receive(
        &mut self,
        packet: &Packet,
        link: u8,
        stamp: Instant,
        arrival: Arrival,
    ) -> Reception {
        if packet.node == self.me {
            let position = Some(Position { incarnation: packet.incarnation, seq: packet.seq });
            let [own, other] = &mut self.own_id;
            if packet.incarnation == self.own_incarnation {
                *own = position.max(*own);
            } else {
                *other = position;
            }
        }
        let is_known = self.nodes >> packet.node & 1 == 1 && packet.node != self.me;
        let is_bounded = packet.deadtime_us != 0 && packet.deadtime_us <= self.deadtime_max_us;
        let (own_incarnation, me, per_link) = (self.own_incarnation, self.me, self.order_per_link);
        let interval_us = self.intervals_us[usize::from(link)];
        let age_max = AGE_MAX * 1000 * u64::from(self.deadtime_max_us);
        let peer = &mut self.peers[usize::from(packet.node)];
        if !is_known || !is_bounded {
            return Reception::default();
        }
        if !peer.passes_replay_check(packet, link) {
            if self.outdated.len() < OUTDATED_FRAMES_MAX {
                self.outdated.push(*packet);
            }
            return Reception::default();
        }
        if packet.incarnation > peer.incarnation {
            peer.reset(packet.incarnation);
        }
        let above_on_link = packet.seq > peer.links[usize::from(link)].top;
        peer.record_link(packet, link, interval_us, stamp);
        peer.generation = peer.generation.wrapping_add(1);
        let newest = packet.seq > peer.top || (per_link && above_on_link);
        let mut reception = Reception { accepted: true, newest, must_wake: false, raised: 0 };
        if newest {
            reception.must_wake = peer.record(packet, own_incarnation, me, stamp);
            peer.sample.link = LinkId::new(link).unwrap_or(LinkId::FIRST);
            let acked = packet.ack_for(me).map_or(0, |ack| ack.incarnation);
            let is_ignored = !packet.has_claims
                || acked > own_incarnation && is_broken(LATER_INCARNATION)
                || acked == 0 && is_broken(RESTARTED_HOLDER);
            if let Some(expiry) = closable_from(peer.acked, acked, own_incarnation).filter(|_| !is_ignored) {
                reception.raised = self.raise_min_epochs(packet, Instant(expiry));
            }
        }
        let peer = &mut self.peers[usize::from(packet.node)];
        peer.truth.receive(packet, own_incarnation, me, stamp, arrival, age_max);
        reception
    }

    /// Raises the minimum epoch of each group that the sender holds at a higher epoch, unless its gate
    /// expires before `closable_from`. Returns a bitmask of these groups.
    fn raise_min_epochs(&mut self, packet: &Packet, closable_from: Instant) -> u8 {
        let mut raised = 0;
        for (group, (gate, claim)) in self.gates.iter_mut().zip(&packet.claims).enumerate() {
            let holds = claim.flags & Claim::HELD != 0 && claim.candidate == packet.node;
            if holds && claim.epoch > gate.min_epoch && gate.expiry >= closable_from {
                gate.min_epoch = claim.epoch;
                raised |= 1 << group;
            }
        }
        raised
    }
}

impl Peer {
    /// Returns whether the frame passes the replay check.
    fn passes_replay_check(&self, packet: &Packet, link: u8) -> bool {
        if packet.incarnation < self.incarnation || packet.incarnation == 0 || packet.seq == 0 {
            return false;
        }
        let window = self.links[usize::from(link)];
        if packet.incarnation > self.incarnation || packet.seq > window.top {
            return true;
        }
        let age = window.top - packet.seq;
        age < WINDOW && window.bits >> age & 1 == 0
    }

    fn reset(&mut self, incarnation: u64) {
        self.incarnation = incarnation;
        self.top = 0;
        self.acked |= INDIRECT;
        self.links = [Window::default(); LINKS];
        for link in &mut self.sample.links {
            *link = LinkSample { at: link.at, ..LinkSample::default() };
        }
    }

    fn record_link(&mut self, packet: &Packet, link: u8, interval_us: u32, stamp: Instant) {
        let window = &mut self.links[usize::from(link)];
        if packet.seq > window.top {
            let ahead = packet.seq - window.top;
            window.bits = if ahead >= WINDOW { 1 } else { window.bits << ahead | 1 };
            window.top = packet.seq;
        } else {
            window.bits |= 1 << (window.top - packet.seq);
        }
        let slot = &mut self.sample.links[usize::from(link)];
        if slot.at.is_none_or(|before| stamp > before) {
            slot.at = Some(stamp);
            slot.sent_ns = packet.sent_ns;
        }
        slot.seq = slot.seq.max(packet.seq);
        if slot.frames == 0 || packet.seq < slot.first_seq {
            slot.first_seq = packet.seq;
        }
        slot.frames += 1;
        slot.keepalive_us = interval_us.max(packet.keepalive_us);
    }

    /// Records the newest frame of the peer. Returns whether userspace must be woken.
    fn record(&mut self, packet: &Packet, own_incarnation: u64, me: u8, stamp: Instant) -> bool {
        self.top = packet.seq;
        let acked = packet.ack_for(me).map_or(0, |ack| ack.incarnation);
        if acked == own_incarnation {
            self.acked = own_incarnation;
        } else if acked > own_incarnation && self.acked != own_incarnation {
            self.acked = own_incarnation | INDIRECT;
        }
        let counts = own_incarnation != 0 && self.acked == own_incarnation;
        let stamp = stamp.max(self.sample.received_at);
        self.sample.was_seen = true;
        self.sample.received_at = stamp;
        self.sample.valid_at = counts.then_some(stamp);
        self.sample.accepted += 1;
        packet.write(&mut self.sample.beat);
        let state_bits = packet.state as u64
            | u64::from(packet.flags & !Beat::POLL | packet.score << 4) << 8
            | u64::from(packet.membership_version) << 16;
        let settings = u64::from(packet.deadtime_us) << 32 | u64::from(packet.votes_version);
        let view = packet.dead_nodes.map(|view| view.0);
        let fields = Some((packet.incarnation, state_bits | u64::from(counts) << 32, settings, view));
        let must_wake = fields != self.last_notified || packet.flags & Beat::POLL != 0;
        self.last_notified = fields;
        must_wake
    }
}

impl GroundTruth {
    fn receive(
        &mut self,
        packet: &Packet,
        own_incarnation: u64,
        me: u8,
        stamp: Instant,
        arrival: Arrival,
        age_max: u64,
    ) {
        if packet.incarnation < self.incarnation {
            return;
        }
        if packet.incarnation > self.incarnation {
            *self = Self { incarnation: packet.incarnation, ..Self::default() };
        }
        if packet.seq > self.top {
            self.top = packet.seq;
            if packet.ack_for(me).is_some_and(|ack| ack.incarnation == own_incarnation) {
                self.acked = own_incarnation;
            }
            let deadtime = u64::from(packet.deadtime_us) * 1000;
            let received = ReceivedHeartbeat {
                stamp,
                deadtime,
                is_in_time: arrival.is_steady && arrival.age < deadtime,
                acks_recent: arrival.acks_recent,
                excess: if arrival.is_steady { arrival.in_flight.saturating_sub(age_max) } else { 0 },
            };
            self.newest = (own_incarnation != 0 && self.acked == own_incarnation).then_some(received);
        }
    }
}

#[cfg(test)]
#[path = "kernel_tests.rs"]
mod tests;
