//! Tests agent restarts that hand the state over to the next process: the request to pause heartbeats, the
//! advertised deadtime, and failure detection right after a restart.

use std::boxed::Box;
use std::vec::Vec;

use agent_common::{Beat, Claim, NodeState};

use super::lab::{HELD, Lab, WANT};
use crate::base::*;
use crate::node::Node;

const DEADTIME_US: u32 = 50_000;
const INITDEAD_US: u32 = 2_000_000;

/// Returns the holder of a three-node cluster and its handover state, after a pause at 100 ms.
fn handed_over() -> (Lab, HandoverState) {
    let mut lab = Lab::holding(&test_config(3), &[1, 2]);
    lab.command(1, OperatorCommand::Pause);
    lab.run(130, &[1, 2]);
    assert_eq!(lab.replies(), [(1, CommandReply::Done)]);
    let handover = lab.node.handover_state().unwrap();
    (lab, handover)
}

/// Replaces the node of `lab` by one that starts from `handover` at `ms`.
pub(super) fn restart(lab: &mut Lab, config: &Config, handover: HandoverState, ms: u64) {
    let config = Config {
        start: Start::Resumed(Box::new(handover)),
        ..config.clone()
    };
    lab.actions.clear();
    lab.now = ms;
    lab.node = Node::new(&config, at(ms));
}

/// Returns whether every gate update left it open.
fn stays_open(lab: &Lab) -> bool {
    lab.gates().iter().all(|(_, until)| *until > at(lab.now))
}

#[test]
fn longest_deadtime_is_advertised_until_a_majority_has_acked_the_new_process() {
    let (mut lab, handover) = handed_over();
    let gate = lab.gate().unwrap().1;
    assert!(
        gate > at(2_000),
        "the gate stays open for the longest pause: {gate:?}"
    );
    restart(&mut lab, &test_config(3), handover, 600);
    lab.round(600, &[]);
    assert_eq!(lab.node.outgoing().deadtime_us, INITDEAD_US);
    assert_eq!(
        lab.gate().map(|(_, until)| until),
        Some(gate),
        "the gate's expiry is unchanged"
    );
    lab.run(900, &[]);
    assert_eq!(
        lab.node.outgoing().deadtime_us,
        INITDEAD_US,
        "no peer has acked it yet"
    );
    assert!(lab.own_claim().held() && lab.gates().iter().all(|(_, until)| *until == gate));
    lab.run(930, &[1]);
    assert_eq!(
        lab.node.outgoing().deadtime_us,
        DEADTIME_US,
        "a majority has acked it"
    );
    assert!(stays_open(&lab), "no gap: {:?}", lab.gates());
    lab.run(1_500, &[1, 2]);
    assert!(lab.own_claim().held() && lab.lost().is_empty());
    assert!(lab.gate().unwrap().1 > at(1_500));
}

#[test]
fn claim_dropped_in_the_first_round_gets_a_new_table_version() {
    let (mut lab, handover) = handed_over();
    let known = lab.node.outgoing().votes_version;
    lab.claim(1, 0, 1, WANT | Claim::MANUAL);
    restart(&mut lab, &test_config(3), handover, 140);
    lab.round(140, &[1, 2]);
    assert_eq!(lab.own_claim(), Claim::default());
    assert_ne!(
        lab.node.outgoing().votes_version,
        known,
        "the peers would consider the group held forever"
    );
}

#[test]
fn gate_stays_open_through_twenty_restarts() {
    let (mut lab, mut handover) = handed_over();
    let mut until = lab.gate().unwrap().1;
    for round in 1..=20_u32 {
        let start = lab.now + 400;
        restart(&mut lab, &test_config(3), handover, start);
        for step in 1..20 {
            lab.round(start + 5 * step, if step > 8 { &[1, 2] } else { &[] });
            assert!(until > at(lab.now), "round {round}: shut at {} ms", lab.now);
            until = lab.gate().map_or(until, |(_, until)| until);
            assert!(
                until > at(lab.now),
                "round {round}: written shut at {} ms",
                lab.now
            );
        }
        assert_eq!(lab.node.outgoing().deadtime_us, DEADTIME_US, "round {round}");
        lab.complete_ops();
        lab.command(round, OperatorCommand::Pause);
        lab.run(start + 130, &[1, 2]);
        assert_eq!(lab.replies(), [(round, CommandReply::Done)]);
        handover = lab.node.handover_state().unwrap();
        until = lab.gate().unwrap().1;
    }
}

#[test]
fn pause_supersedes_a_pending_one_and_lasts_until_cancelled() {
    let mut lab = Lab::holding(&test_config(3), &[1, 2]);
    lab.command(1, OperatorCommand::Pause);
    lab.run(120, &[]);
    assert_eq!(lab.replies(), []);
    lab.command(2, OperatorCommand::Pause);
    assert_eq!(lab.replies(), [(1, CommandReply::Refused(Refusal::Superseded))]);
    lab.run(130, &[1, 2]);
    assert_eq!(lab.replies().last(), Some(&(2, CommandReply::Done)));
    lab.command(3, OperatorCommand::Pause);
    assert_eq!(
        lab.replies().last(),
        Some(&(3, CommandReply::Done)),
        "the pause is already granted"
    );
    assert!(lab.node.handover_state().is_some());
    lab.command(4, OperatorCommand::Maintenance(false));
    lab.round(135, &[1, 2]);
    assert_eq!(lab.node.handover_state(), None);
    assert_eq!(lab.node.outgoing().deadtime_us, DEADTIME_US);
    lab.command(5, OperatorCommand::Pause);
    lab.command(6, OperatorCommand::Maintenance(false));
    lab.round(140, &[1, 2]);
    assert_eq!(
        lab.replies()[4..],
        [
            (5, CommandReply::Refused(Refusal::Superseded)),
            (6, CommandReply::Done)
        ],
        "acks of the shorter deadtime do not grant the pause"
    );
}

#[test]
fn pause_needs_acks_from_the_voters_that_support_the_lease() {
    let mut lab = Lab::campaigning(&test_config(5));
    let epoch = lab.own_claim().epoch;
    lab.claim(1, epoch, 0, 0);
    lab.claim(2, epoch, 0, 0);
    lab.run(60, &[1, 2, 3, 4]);
    assert!(lab.own_claim().held());
    lab.complete_ops();
    lab.command(1, OperatorCommand::Pause);
    lab.run(90, &[3, 4]);
    assert_eq!(
        lab.replies(),
        [],
        "three of five have acked it, but the lease depends on other voters"
    );
    lab.run(100, &[1, 2]);
    assert_eq!(lab.replies(), [(1, CommandReply::Done)]);
    assert!(lab.gate().unwrap().1 > at(2_000));
}

#[test]
fn pause_waits_until_a_new_holder_has_its_vip() {
    let mut lab = Lab::new(&test_config(1));
    lab.run(20, &[]);
    lab.command(1, OperatorCommand::Pause);
    lab.run(45, &[]);
    assert_eq!(lab.replies(), []);
    lab.complete_ops();
    lab.run(50, &[]);
    assert_eq!(lab.replies(), [(1, CommandReply::Done)]);
}

#[test]
fn node_without_reachable_peers_pauses_after_advertising_it() {
    let mut alone = Lab::new(&test_config(1));
    alone.run(20, &[]);
    alone.complete_ops();
    alone.command(1, OperatorCommand::Pause);
    assert_eq!(alone.replies(), [], "its gate is not written yet");
    alone.run(45, &[]);
    assert_eq!(alone.replies(), [(1, CommandReply::Done)]);
    let gate = alone.gate().unwrap().1;
    assert!(gate > at(1_900), "{gate:?}");
    let handover = alone.node.handover_state().unwrap();
    restart(&mut alone, &test_config(1), handover, 500);
    alone.run(530, &[]);
    assert_eq!(
        alone.node.outgoing().deadtime_us,
        DEADTIME_US,
        "there is no peer to wait for"
    );
    assert!(alone.own_claim().held() && stays_open(&alone));

    let mut config = test_config(2);
    config.quorum.policy = Policy::TwoNode(TieBreak::Always);
    let mut lab = Lab::new(&config);
    lab.command(1, OperatorCommand::Pause);
    assert_eq!(lab.replies(), [(1, CommandReply::Refused(Refusal::Joining))]);
    lab.run(2_050, &[]);
    assert!(lab.own_claim().held(), "the peer was never seen");
    lab.complete_ops();
    lab.command(2, OperatorCommand::Pause);
    lab.run(2_080, &[]);
    assert_eq!(lab.replies().last(), Some(&(2, CommandReply::Done)));
    let handover = lab.node.handover_state().unwrap();
    restart(&mut lab, &config, handover, 2_500);
    lab.run(2_530, &[]);
    assert_eq!(
        lab.view().nodes[1].state,
        PeerState::Dead,
        "the peer is still known to be dead"
    );
    assert_eq!(lab.node.outgoing().deadtime_us, DEADTIME_US);
    assert!(lab.own_claim().held() && stays_open(&lab));

    let mut reachable = Lab::new(&config);
    reachable.run(50, &[1]);
    reachable.command(3, OperatorCommand::Pause);
    reachable.run(80, &[]);
    assert_eq!(
        reachable.replies(),
        [],
        "the peer is reachable and has not acked it"
    );
    reachable.run(90, &[1]);
    assert_eq!(reachable.replies(), [(3, CommandReply::Done)]);
}

#[test]
fn one_of_two_nodes_keeps_its_lease_across_a_restart() {
    let mut config = test_config(2);
    config.quorum.policy = Policy::TwoNode(TieBreak::Ping);
    let mut lab = Lab::new(&config);
    lab.run(50, &[1]);
    let epoch = lab.own_claim().epoch;
    lab.claim(1, epoch, 0, 0);
    lab.run(80, &[1]);
    assert!(lab.own_claim().held());
    lab.complete_ops();
    lab.claim(1, 0, 0, 0);
    lab.run(100, &[1]);
    lab.command(1, OperatorCommand::Pause);
    lab.run(120, &[1]);
    let handover = lab.node.handover_state().unwrap();
    restart(&mut lab, &config, handover, 600);
    lab.round(600, &[]);
    assert!(
        lab.own_claim().held(),
        "the peer acked the pause, although it votes for no node"
    );
    assert!(lab.lost().is_empty() && stays_open(&lab));

    let mut dead = Lab::new(&config);
    dead.run(2_050, &[]);
    dead.feed(Event::Ping {
        reached: Some(at(2_050)),
    });
    dead.run(2_060, &[]);
    assert!(dead.own_claim().held());
    dead.complete_ops();
    dead.command(1, OperatorCommand::Pause);
    dead.run(2_080, &[]);
    let handover = dead.node.handover_state().unwrap();
    assert_eq!(handover.tie_break.reached, Some(at(2_050)));
    restart(&mut dead, &config, handover, 2_090);
    dead.round(2_090, &[]);
    assert!(dead.own_claim().held(), "the last ping reply supports the lease");
    assert_eq!(dead.view().nodes[1].state, PeerState::Dead);
}

#[test]
fn peer_gets_a_full_deadtime_only_if_its_slot_was_recreated() {
    let (mut lab, handover) = handed_over();
    let adopted = lab.slots.clone();
    restart(&mut lab, &test_config(3), handover.clone(), 600);
    lab.slots = lab
        .slots
        .iter()
        .map(|slot| PeerSample::empty(slot.beat.node, at(600)))
        .collect();
    lab.round(600, &[]);
    let state = |lab: &Lab, node: usize| lab.view().nodes[node].state;
    assert_eq!((state(&lab, 1), state(&lab, 2)), (PeerState::Up, PeerState::Up));
    lab.run(650, &[]);
    assert_eq!(
        (state(&lab, 1), state(&lab, 2)),
        (PeerState::Late, PeerState::Late)
    );
    lab.run(655, &[]);
    assert_eq!(
        (state(&lab, 1), state(&lab, 2)),
        (PeerState::Dead, PeerState::Dead),
        "no later either"
    );

    restart(&mut lab, &test_config(3), handover.clone(), 600);
    lab.slots = adopted;
    lab.round(600, &[]);
    assert_eq!(
        state(&lab, 1),
        PeerState::Dead,
        "a reused slot has the heartbeats that arrived during the restart"
    );

    let newest = lab.slots[1].beat.seq;
    for seq in [1, newest] {
        restart(&mut lab, &test_config(3), handover.clone(), 600);
        lab.slots[1].beat.seq = seq;
        lab.slots[1].valid_at = Some(at(600));
        lab.round(600, &[]);
        assert_eq!(
            state(&lab, 1),
            PeerState::Up,
            "a replayed frame in a new slot proves nothing"
        );
    }
    lab.round(605, &[1]);
    assert_eq!(state(&lab, 1), PeerState::Up);
}

fn peer_summaries(handover: &HandoverState) -> Vec<(PeerState, NodeState, u8, u32)> {
    let peers = handover.peers.iter();
    peers
        .map(|peer| (peer.state, peer.lifecycle, peer.score, peer.claims_version))
        .collect()
}

#[test]
fn peer_and_node_state_survive_a_restart() {
    let mut config = test_config(4);
    let mut lab = Lab::new(&config);
    lab.claim(1, 5 << 8 | 1, 1, HELD);
    lab.beat(1).maintenance.number = 1;
    lab.beat(1).score = 3;
    lab.beat(2).state = NodeState::Standby;
    lab.run(2_100, &[1, 2]);
    lab.feed(Event::Connectivity { score: 2 });
    lab.feed(Event::Slew { ppm: 900 });
    lab.run(2_120, &[1, 2]);
    assert_eq!(
        lab.view().nodes[3].state,
        PeerState::Dead,
        "node 3 was never seen"
    );
    lab.command(1, OperatorCommand::Pause);
    lab.run(2_140, &[1, 2]);
    let handover = lab.node.handover_state().unwrap();
    assert_eq!((handover.score, handover.slew.ppm), (2, 900));
    config.start = Start::Resumed(Box::new(handover.clone()));
    lab.now = 2_160;
    lab.node = Node::new(&config, at(2_160));
    let view = lab.view();
    let states: Vec<PeerState> = view.nodes.iter().map(|node| node.state).collect();
    assert_eq!(
        states,
        [PeerState::Up, PeerState::Up, PeerState::Up, PeerState::Dead]
    );
    lab.round(2_160, &[]);
    assert_eq!(
        lab.node.outgoing().state,
        NodeState::Up,
        "not joining: all peers were known before"
    );
    assert!(lab.view().maintenance, "the peer's maintenance command applies");
    assert_eq!(lab.view().groups[0].holder, Some(id(1)));
    lab.command(2, OperatorCommand::Pause);
    lab.run(2_190, &[1, 2]);
    let again = lab.node.handover_state().unwrap();
    assert_eq!(peer_summaries(&again), peer_summaries(&handover));
    assert_eq!(
        (again.score, again.slew, again.held_off_until),
        (2, handover.slew, handover.held_off_until)
    );
    assert_eq!(
        lab.own_claim(),
        Claim {
            epoch: 5 << 8 | 1,
            candidate: 1,
            flags: 0,
            ..Claim::NONE
        }
    );
}

/// Lets node 2 of three fail, so that a lease depends on both remaining nodes.
fn without_node_2(mut lab: Lab) -> Lab {
    lab.run(lab.now + 100, &[1]);
    assert_eq!(lab.view().nodes[2].state, PeerState::Dead);
    lab
}

#[test]
fn holder_tolerates_the_pause_of_the_only_other_voter() {
    let mut lab = without_node_2(Lab::holding(&test_config(3), &[1, 2]));
    lab.beat(1).flags = Beat::PAUSE;
    let mut waited = 0;
    for ms in 41..48 {
        lab.round(5 * ms, &[1]);
        waited += u32::from(lab.node.outgoing().flags == Beat::WAIT);
    }
    assert!(
        waited > 0,
        "the holder first advertises that its lease would expire"
    );
    assert_eq!(
        (lab.node.outgoing().flags, lab.node.outgoing().deadtime_us),
        (0, INITDEAD_US)
    );
    lab.beat(1).deadtime_us = INITDEAD_US;
    lab.round(240, &[1]);
    lab.run(1_200, &[]);
    assert!(
        lab.own_claim().held() && lab.lost().is_empty(),
        "{:?}",
        lab.lost()
    );
    lab.beat(1).flags = 0;
    lab.run(1_300, &[1]);
    assert_eq!(lab.node.outgoing().deadtime_us, DEADTIME_US);
    assert!(lab.own_claim().held() && lab.lost().is_empty());
}

/// This happens after reloading a configuration that no longer lists node 2.
#[test]
fn voter_with_stale_acks_does_not_replace_one_that_pauses() {
    let mut lab = Lab::holding(&test_config(3), &[1, 2]);
    let last_acked = lab.node.outgoing().seq;
    lab.beat(1).flags = Beat::PAUSE;
    let first = lab.now / 5 + 1;
    for ms in first..first + 30 {
        lab.now = 5 * ms;
        lab.receive(1);
        lab.receive(2);
        lab.beat(2).acks[0].seq = last_acked;
        lab.round(5 * ms, &[]);
    }
    assert_eq!(lab.node.outgoing().deadtime_us, INITDEAD_US);
}

#[test]
fn voter_pauses_once_no_lease_depends_on_it() {
    let mut lab = Lab::new(&test_config(3));
    lab.claim(1, 5 << 8 | 1, 1, HELD);
    lab.run(100, &[1, 2]);
    let mut lab = without_node_2(lab);
    lab.command(1, OperatorCommand::Pause);
    lab.beat(1).flags = Beat::WAIT;
    lab.run(400, &[1]);
    assert_eq!(lab.replies(), []);
    lab.beat(1).flags = 0;
    lab.run(420, &[1]);
    assert_eq!(lab.replies(), [(1, CommandReply::Done)]);
}

#[test]
fn resumed_group_causes_no_event() {
    let (mut lab, handover) = handed_over();
    restart(&mut lab, &test_config(3), handover, 140);
    lab.run(900, &[1, 2]);
    let groups: Vec<Change> = lab
        .changes()
        .into_iter()
        .filter(|change| matches!(change, Change::Group { .. }))
        .collect();
    assert_eq!(groups, []);
}

/// Returns whether any gate update closed it.
fn was_closed(lab: &Lab) -> bool {
    lab.gates().iter().any(|(_, until)| *until == Instant::ZERO)
}

#[test]
fn gate_stays_open_while_a_group_gets_its_first_services() {
    let (mut lab, handover) = handed_over();
    let mut config = test_config(3);
    config.groups[0].services = ServicesKind::Ordinary;
    restart(&mut lab, &config, handover, 140);
    lab.run(200, &[1, 2]);
    assert!(!was_closed(&lab));
    lab.complete_ops();
    lab.run(400, &[1, 2]);
    assert_eq!(lab.services_command(), Some((ServicesCommand::Run, 1)));
    for state in [
        ServicesState::Unknown,
        ServicesState::Starting,
        ServicesState::Running,
    ] {
        lab.report(state);
        lab.run_for(50, &[1, 2]);
        assert!(!was_closed(&lab), "{state:?}: {:?}", lab.gates());
        assert!(lab.gate().unwrap().1 > at(lab.now));
    }
    lab.report(ServicesState::Starting);
    assert!(was_closed(&lab), "later restarts of the services close the gate");
}

#[test]
fn holder_that_is_no_longer_eligible_releases_and_keeps_voting() {
    let (mut lab, handover) = handed_over();
    let mut config = test_config(3);
    config.groups[0].prefer = [1, 2].map(id).to_vec();
    restart(&mut lab, &config, handover, 140);
    lab.run(200, &[1, 2]);
    assert!(!lab.own_claim().held() && was_closed(&lab), "{:?}", lab.gates());
    let epoch = lab.view().groups[0].epoch + (1 << 20);
    lab.claim(1, epoch, 1, 0);
    lab.run_for(20, &[1, 2]);
    assert_eq!((lab.own_claim().epoch, lab.own_claim().candidate), (epoch, 1));
}
