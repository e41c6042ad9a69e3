//! Tests a voter while two hosts with the ID of node 1 displace each other.

use agent_common::Beat;

use super::lab::{HELD, Lab};
use crate::base::*;

const PEERS: [u8; 2] = [1, 2];

/// Replaces node 1 by its next incarnation, and returns the last heartbeat of the previous one.
fn displace(lab: &mut Lab) -> Beat {
    let beat = lab.beat(1);
    let last = beat.clone();
    beat.incarnation += 1;
    beat.seq = 0;
    last
}

/// Runs until `ms`, when the second host is displaced by a candidate. Until then it holds the group with the vote
/// of node 2 alone, since this node's promise to the first host lasts until 80 ms.
fn displace_holder_at(ms: u64) -> (Lab, Beat) {
    let mut lab = Lab::new(&test_config(3));
    lab.claim(1, 5 << 8 | 1, 1, HELD);
    lab.run(30, &PEERS);
    assert_eq!(lab.own_claim().epoch, 5 << 8 | 1);
    displace(&mut lab);
    lab.claim(1, 6 << 8 | 1, 1, HELD);
    lab.claim(2, 6 << 8 | 1, 1, 0);
    lab.run(ms, &PEERS);
    assert_eq!(lab.own_claim().epoch, 0);
    let holder = displace(&mut lab);
    lab.claim(1, 7 << 8 | 1, 1, 0);
    lab.claim(2, 0, 0, 0);
    (lab, holder)
}

/// Runs until this node votes for a peer or campaigns, and returns the time.
fn votes_at(lab: &mut Lab) -> u64 {
    while lab.own_claim().epoch == 0 && lab.now < 1_000 {
        lab.run_for(5, &PEERS);
    }
    lab.now
}

#[test]
fn vote_waits_for_a_displaced_holder_that_others_have_elected() {
    for ms in [60, 80] {
        let (mut lab, _) = displace_holder_at(ms);
        assert_eq!(votes_at(&mut lab), ms + 55, "a deadtime after its last heartbeat");
    }
}

#[test]
fn campaign_waits_for_a_displaced_holder_that_others_have_elected() {
    let (mut lab, _) = displace_holder_at(80);
    lab.claim(1, 0, 0, 0);
    assert!((135..200).contains(&votes_at(&mut lab)), "{}", lab.now);
}

#[test]
fn wait_for_a_displaced_holder_lasts_while_it_serves() {
    let (mut lab, mut holder) = displace_holder_at(80);
    while lab.now < 200 {
        lab.run_for(5, &PEERS);
        holder.sent_ns += 5_000_000;
        lab.feed(Event::Outdated(&holder));
    }
    assert_eq!(votes_at(&mut lab), 255);
}

#[test]
fn restart_of_a_standby_delays_no_vote() {
    let mut lab = Lab::new(&test_config(3));
    lab.claim(2, 5 << 8 | 2, 2, HELD);
    lab.run(100, &PEERS);
    displace(&mut lab);
    lab.claim(2, 0, 0, 0);
    lab.claim(1, 6 << 8 | 1, 1, 0);
    lab.run(105, &PEERS);
    assert_eq!(lab.own_claim().epoch, 6 << 8 | 1);
}
