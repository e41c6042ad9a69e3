//! Compares the simulator's model of heartbeat validation with the code that the kernel runs, frame by frame.

#![allow(clippy::unwrap_used, reason = "tests")]

use agent_common::ids::{MAX_LINKS, MAX_NODES};
use agent_common::maps::{ClusterConfig, KeyState, PeerSlot};
use agent_common::window::PeerWindow;
use agent_common::wire::{FRAME_MAX, Names, encode};
use agent_common::{Ack, Beat, KeyId, LinkId, NodeId, NodeState, Reject, receive};
use agent_core::Instant;
use test_support::rng::Rng;

use super::{Arrival, Kernel};
use crate::packet::{LINKS, Packet};

const INITDEAD_US: u32 = 1000;

/// Generates a heartbeat near the current sequence number. The mix has duplicates, reordering within and
/// beyond the window, other incarnations, and invalid deadtimes.
fn random_heartbeat(rng: &mut Rng, step: u64) -> Beat {
    let mut beat = Beat::empty(NodeId::new(rng.below(3) as u8).unwrap());
    beat.state = [NodeState::Joining, NodeState::Up][usize::from(rng.chance(900))];
    beat.incarnation = 10 + step / 300 - rng.below(20) / 19;
    beat.seq = (step % 300 + rng.below(4)).saturating_sub(if rng.chance(200) { rng.below(90) } else { 0 });
    beat.keepalive_us = 100;
    beat.deadtime_us = if rng.chance(10) { INITDEAD_US + 1 } else { 500 };
    beat.votes_version = 1 + rng.below(40) as u32 / 39;
    if rng.chance(500) {
        beat.acked.insert(NodeId::FIRST);
        beat.acks[0] = Ack { incarnation: 7 + rng.below(2), seq: step, votes_version: 0 };
    }
    beat
}

#[test]
fn the_model_validates_heartbeats_as_the_kernel_does() {
    let mut rng = Rng::new(1);
    let key = KeyState::from_secret(&[7; 32]);
    let mut keys = Box::new([KeyState::default(); 256]);
    keys[1] = key;
    let names = Names::new("sim", []);
    let config = ClusterConfig {
        cluster: names.cluster,
        nodes: 0b111,
        incarnation: 7,
        deadtime_max_us: INITDEAD_US,
        me: 0,
        wall_ms_at_zero: 0,
    };
    let mut windows = Box::new([PeerWindow::default(); MAX_NODES]);
    let mut slots = Box::new([PeerSlot::EMPTY; MAX_NODES]);
    let mut model = Kernel::new(0, INITDEAD_US, false);
    model.nodes = config.nodes;
    model.own_incarnation = config.incarnation;
    let (mut newest, mut duplicates, mut rejected, mut counted) = (0, 0, 0, 0);
    for step in 1..30_000_u64 {
        let beat = random_heartbeat(&mut rng, step / 5);
        let link = rng.below(LINKS as u64) as u8;
        let id = LinkId::new(link).unwrap();
        let mut frame = [0; FRAME_MAX];
        let len = encode(&beat, id, 100, &names, KeyId::new(1).unwrap(), &key, &mut frame);
        let stamp = 1000 + step;
        let arrival = Arrival::default();
        let real = receive(&frame[..len], id, &config, &keys, &mut windows, &mut slots, stamp);
        let reception = model.receive(&Packet::from_heartbeat(&beat), link, Instant(stamp), arrival);
        let expected = real.map_or((false, false, false), |real| (true, real.newest, real.has_changed));
        assert_eq!(
            (reception.accepted, reception.newest, reception.must_wake),
            expected,
            "step {step}: {beat:?}"
        );
        if beat.node != NodeId::FIRST && beat.deadtime_us <= INITDEAD_US {
            assert_eq!(model.outdated.pop().is_some(), real.is_err_and(Reject::is_outdated), "step {step}");
        }
        for (peer, slot) in slots.iter().enumerate().take(3).skip(1) {
            assert_eq!(model.peers[peer].acked, windows[peer].acked, "step {step}");
            let sample = model.read(peer as u8, Instant(stamp));
            let counts = (slot.alive_ns != 0).then_some(Instant(slot.alive_ns));
            assert_eq!((sample.valid_at, sample.received_at.0), (counts, slot.received_ns), "step {step}");
            assert_eq!(sample.accepted, slot.accepted);
            for (modelled, link) in sample.links.iter().zip(&slot.links).take(MAX_LINKS) {
                assert_eq!(
                    (modelled.seq, modelled.frames, modelled.first_seq),
                    (link.seq, link.frames, link.first_seq)
                );
            }
        }
        match reception {
            reception if reception.newest => newest += 1,
            reception if reception.accepted => duplicates += 1,
            _ => rejected += 1,
        }
        counted += u32::from(model.truth(1).newest.is_some());
    }
    assert!(
        newest > 1000 && duplicates > 1000 && rejected > 1000 && counted > 1000,
        "{newest} {duplicates} {rejected}"
    );
}
