//! Tests the lease protocol through a whole node: campaigning, holding, expiry, switchovers, and voting.

use std::vec;
use std::vec::Vec;

use agent_common::{Claim, GroupId, NodeSet, NodeState};

use super::lab::{HELD, Lab, WANT};
use crate::base::*;
use crate::node::Node;

const GROUP: GroupId = GroupId::FIRST;

#[test]
fn campaign_begins_above_the_logged_epoch_although_the_clock_is_behind() {
    let logged_epoch = Lab::campaigning(&test_config(3)).own_claim().epoch + (60_000 << 8);
    let lab = Lab::campaigning(&Config {
        logged_epoch,
        ..test_config(3)
    });
    assert_eq!(lab.own_claim().epoch, logged_epoch + (1 << 8));
}

#[test]
fn preferred_node_of_a_new_cluster_campaigns_first_although_it_learns_the_voters_later() {
    let campaigns_at = |prefer: [u8; 3], membership_version| {
        let mut config = test_config(3);
        config.groups[0].prefer = prefer.map(id).into();
        let mut lab = Lab::new(&config);
        lab.beat(1).membership_version = membership_version;
        (1..100).find(|step| {
            lab.round(step * 5, &[1, 2]);
            lab.own_claim().epoch != 0
        })
    };
    assert!(campaigns_at([0, 1, 2], 0).unwrap() < campaigns_at([1, 0, 2], 0).unwrap());
    assert_eq!(campaigns_at([1, 0, 2], 0), campaigns_at([1, 0, 2], 1));
}

#[test]
fn preferred_node_of_a_new_cluster_campaigns_first_although_the_last_node_comes_late() {
    let campaigns_at = |prefer: [u8; 3], state| {
        let mut config = test_config(3);
        config.groups[0].prefer = prefer.map(id).into();
        let mut lab = Lab::new(&config);
        lab.beat(1).membership_version = 0;
        lab.beat(1).state = state;
        // Longer than a joining node is waited for.
        lab.run(200, &[1]);
        (1..100).find(|_| {
            lab.run_for(5, &[1, 2]);
            lab.own_claim().epoch != 0
        })
    };
    let at_once = campaigns_at([0, 1, 2], NodeState::Joining).unwrap();
    assert!(at_once < campaigns_at([1, 0, 2], NodeState::Joining).unwrap());
    assert_eq!(campaigns_at([1, 0, 2], NodeState::Standby), Some(at_once));
}

#[test]
fn campaign_is_won_only_with_a_majority() {
    let mut lab = Lab::campaigning(&test_config(5));
    let campaign = lab.own_claim();
    lab.claim(1, campaign.epoch, 0, 0);
    lab.round(55, &[1, 2, 3, 4]);
    assert!(!lab.own_claim().held(), "two of five");
    lab.claim(2, campaign.epoch, 0, 0);
    lab.round(60, &[1, 2, 3, 4]);
    assert!(lab.own_claim().held() && lab.own_claim().epoch == campaign.epoch);
    assert_eq!(lab.view().groups[0].votes, NodeSet(0b111));
}

#[test]
fn gate_stays_open_while_a_majority_has_promised() {
    let mut lab = Lab::campaigning(&test_config(3));
    let epoch = lab.own_claim().epoch;
    let sent_at = lab.node.outgoing().sent_ns;
    lab.claim(1, epoch, 0, 0);
    lab.round(55, &[1, 2]);
    assert_eq!(
        lab.gate(),
        Some((epoch, Instant(sent_at + 49_900_000))),
        "t + deadtime x 998/1000"
    );
}

#[test]
fn vote_for_another_epoch_or_node_or_in_an_unknown_table_does_not_count() {
    for (epoch_off, candidate, known) in [(256, 0, true), (0, 2, true), (0, 0, false)] {
        let mut lab = Lab::campaigning(&test_config(3));
        let epoch = lab.own_claim().epoch;
        lab.claim(1, epoch - epoch_off, candidate, 0);
        lab.beat(1).has_claims = known;
        lab.round(55, &[1, 2]);
        assert!(!lab.own_claim().held(), "{epoch_off} {candidate} {known}");
        lab.claim(1, epoch, 0, 0);
        lab.beat(1).has_claims = true;
        lab.round(60, &[1, 2]);
        assert!(lab.own_claim().held(), "a correct vote counts");
    }
}

#[test]
fn an_ack_of_another_incarnation_promises_nothing() {
    for (incarnations_ago, promises) in [(1, false), (0, true)] {
        let mut lab = Lab::campaigning(&test_config(3));
        let epoch = lab.own_claim().epoch;
        lab.run(100, &[]);
        let campaign_epoch = if lab.own_claim().epoch == 0 {
            epoch
        } else {
            lab.own_claim().epoch
        };
        lab.now = 104;
        lab.claim(1, campaign_epoch, 0, 0);
        lab.receive(1);
        lab.beat(1).acks[0].incarnation -= incarnations_ago;
        lab.round(105, &[]);
        assert_eq!(
            lab.node.cluster.promises.acks.promised_until(id(1)) > at(105),
            promises,
            "{incarnations_ago}"
        );
    }
}

#[test]
fn promises_of_a_restarted_voter_are_dropped_before_it_is_acked() {
    let mut lab = Lab::holding(&test_config(3), &[1, 2]);
    assert!(lab.view().groups[0].lease.is_some());
    lab.actions.clear();
    for peer in [1, 2] {
        let beat = lab.beat(peer);
        beat.incarnation = 8;
        beat.seq = 0;
        beat.votes_version = 1;
        beat.has_claims = false;
        beat.claims[0] = Claim::default();
        beat.acked = NodeSet::EMPTY;
        lab.slots[usize::from(peer)].valid_at = None;
        lab.slots[usize::from(peer)].beat.seq = 1;
    }
    lab.round(105, &[]);
    assert!(lab.closed_before_send(), "promises are dropped before the ack");
    assert_eq!(lab.node.outgoing().acks[1].incarnation, 8);
    assert_eq!(lab.lost(), [LeaseReason::Expired]);
}

#[test]
fn expired_lease_is_restored_by_a_late_ack_or_released_after_a_deadtime() {
    let mut lab = Lab::holding(&test_config(3), &[1, 2]);
    let epoch = lab.own_claim().epoch;
    lab.run(160, &[]);
    assert_eq!(
        (lab.own_claim(), lab.reason()),
        (
            Claim {
                epoch,
                candidate: 0,
                flags: 0,
                ..Claim::NONE
            },
            Some(Reason::LeaseLost)
        )
    );
    assert_eq!(
        lab.view().groups[0].state,
        GroupState::Serving,
        "the VIPs stay behind the closed gate"
    );
    lab.run(165, &[2]);
    assert!(
        lab.own_claim().held() && lab.own_claim().epoch == epoch,
        "the vote is still valid"
    );
    lab.run(300, &[]);
    assert_eq!(lab.own_claim(), Claim::default());
    assert_ne!(lab.view().groups[0].state, GroupState::Serving);
}

#[test]
fn node_without_recent_acks_does_not_campaign() {
    let mut lab = Lab::new(&test_config(3));
    for ms in 1..40 {
        lab.now = 5 * ms;
        lab.receive(1);
        lab.receive(2);
        // The peers have received only this node's first heartbeat.
        let first = lab.node.outgoing().seq.min(1);
        lab.beat(1).acks[0].seq = first;
        lab.beat(2).acks[0].seq = first;
        lab.round(5 * ms, &[]);
        if ms > 15 {
            assert_eq!(
                (lab.own_claim(), lab.reason()),
                (Claim::default(), Some(Reason::NoQuorum)),
                "{ms}"
            );
        } else if lab.own_claim().epoch != 0 {
            // The node campaigned while that heartbeat was still recent. It does not win, and withdraws.
            assert!(!lab.own_claim().held());
        }
    }
}

#[test]
fn lost_campaign_is_withdrawn_after_a_deadtime_and_backs_off() {
    let mut lab = Lab::campaigning(&test_config(3));
    let first = lab.own_claim();
    let mut epochs = vec![first.epoch];
    let mut released = 0;
    while lab.now < 1000 {
        lab.run(lab.now + 5, &[1, 2]);
        let claim = lab.own_claim();
        released += u32::from(claim == Claim::default());
        if claim.epoch != 0 && epochs.last() != Some(&claim.epoch) {
            epochs.push(claim.epoch);
        }
    }
    assert!(
        released > 20 && epochs.len() > 5 && epochs.len() <= 19,
        "{released} {epochs:?}"
    );
    assert!(epochs.is_sorted() && epochs.iter().all(|epoch| epoch & 255 == 0));
}

#[test]
fn competing_campaign_only_raises_the_holders_epoch_once_per_deadtime() {
    let mut lab = Lab::holding(&test_config(3), &[1, 2]);
    let epoch = lab.own_claim().epoch;
    let theirs = epoch + (5 << 8) + 1;
    lab.claim(1, theirs, 1, 0);
    lab.actions.clear();
    lab.run_for(45, &[1, 2]);
    assert_eq!(
        lab.own_claim().epoch,
        epoch,
        "it may have been paused, and replaced"
    );
    lab.run_for(15, &[1, 2]);
    let raised = lab.own_claim();
    assert!(raised.held() && raised.epoch > theirs && raised.epoch & 255 == 0);
    assert!(lab.lost().is_empty(), "node 2 still votes for it");
    lab.claim(1, raised.epoch + 257, 1, 0);
    lab.run_for(40, &[1, 2]);
    assert_eq!(lab.own_claim().epoch, raised.epoch, "not twice in a deadtime");
    lab.run_for(55, &[1, 2]);
    assert!(lab.own_claim().epoch > raised.epoch && lab.own_claim().held() && lab.lost().is_empty());
}

#[test]
fn higher_minimum_epoch_ends_the_lease() {
    let mut lab = Lab::holding(&test_config(3), &[1, 2]);
    let epoch = lab.own_claim().epoch;
    lab.feed(Event::MinEpoch { group: GROUP, epoch });
    lab.round(105, &[1, 2]);
    assert!(lab.own_claim().held(), "its own epoch is not above it");
    lab.actions.clear();
    lab.feed(Event::MinEpoch {
        group: GROUP,
        epoch: epoch + 257,
    });
    lab.round(110, &[1, 2]);
    assert_eq!(lab.gate(), Some((epoch, Instant::ZERO)));
    assert_eq!(
        (lab.lost(), lab.own_claim()),
        (vec![LeaseReason::Preempted], Claim::default())
    );
    lab.complete_ops();
    lab.run(140, &[1, 2]);
    assert!(
        lab.own_claim().epoch > epoch + 257,
        "campaigns again with a higher epoch: {:?} {:?}",
        lab.own_claim(),
        lab.reason()
    );
}

#[test]
fn switchover_closes_the_gate_first_and_needs_no_deadtime() {
    let mut lab = Lab::holding(&test_config(3), &[1, 2]);
    let epoch = lab.own_claim().epoch;
    lab.claim(1, epoch, 0, WANT | Claim::MANUAL);
    lab.actions.clear();
    lab.round(105, &[1, 2]);
    assert!(lab.closed_before_send());
    assert_eq!(
        (lab.own_claim(), lab.lost()),
        (Claim::default(), vec![LeaseReason::Takeover])
    );
    lab.claim(1, epoch + 257, 1, 0);
    lab.round(110, &[1, 2]);
    assert_eq!(
        (lab.own_claim().epoch, lab.own_claim().candidate),
        (epoch + 257, 1),
        "votes for the new candidate"
    );
}

#[test]
fn vote_is_freed_when_its_candidate_dies_or_releases_the_group() {
    let mut lab = Lab::new(&test_config(3));
    lab.claim(1, 5 << 8 | 1, 1, HELD);
    lab.run(30, &[1, 2]);
    assert_eq!(
        (lab.own_claim().epoch, lab.own_claim().candidate),
        (5 << 8 | 1, 1),
        "votes for the holder"
    );
    lab.claim(2, 9 << 8 | 2, 2, 0);
    lab.run(60, &[1, 2]);
    assert_eq!(
        lab.own_claim().candidate,
        1,
        "the holder is alive and still a candidate"
    );
    lab.run(110, &[2]);
    assert_eq!(
        lab.own_claim().candidate,
        1,
        "the gap equals the deadtime, but does not exceed it"
    );
    lab.run(115, &[2]);
    assert_eq!(
        (lab.own_claim().epoch, lab.own_claim().candidate),
        (9 << 8 | 2, 2),
        "a campaign stays in force until it gets the vote"
    );

    lab.claim(2, 0, 0, 0);
    lab.claim(1, 8 << 8 | 1, 1, 0);
    lab.run(120, &[1, 2]);
    assert_eq!(
        lab.own_claim().candidate,
        2,
        "the epoch is below that of the last vote"
    );
    lab.claim(1, 10 << 8 | 1, 1, 0);
    lab.run(125, &[1, 2]);
    assert_eq!(lab.own_claim().candidate, 1);
}

#[test]
fn clock_slew_only_delays_freeing_the_vote_for_a_dead_holder() {
    let mut lab = Lab::new(&test_config(3));
    lab.feed(Event::Slew { ppm: 80_000 });
    lab.claim(1, 5 << 8 | 1, 1, HELD);
    lab.run(30, &[1, 2]);
    lab.claim(2, 9 << 8 | 2, 2, 0);
    let mut round = |ms| {
        lab.round(ms, if ms % 5 == 0 { &[2] } else { &[] });
        (lab.view().nodes[1].state, lab.own_claim().candidate)
    };
    let seen: Vec<_> = (31..=95).map(&mut round).collect();
    assert_eq!(seen[81 - 31], (PeerState::Dead, 1), "after the deadtime of 50 ms");
    assert_eq!(
        seen[88 - 31],
        (PeerState::Dead, 1),
        "a voter waits for 16 % longer"
    );
    assert_eq!(seen[89 - 31], (PeerState::Dead, 2));
}

#[test]
fn vote_stays_bound_until_the_new_claim_table_is_received() {
    let mut lab = Lab::new(&test_config(3));
    lab.claim(1, 5 << 8 | 1, 1, HELD);
    lab.claim(2, 9 << 8 | 2, 2, 0);
    lab.run(30, &[1]);
    lab.run(40, &[1, 2]);
    lab.claim(1, 0, 0, 0);
    lab.beat(1).has_claims = false;
    lab.run(80, &[1, 2]);
    assert_eq!(lab.own_claim().candidate, 1);
    lab.beat(1).has_claims = true;
    lab.run(85, &[1, 2]);
    assert_eq!(lab.own_claim().candidate, 2);
}

#[test]
fn node_does_not_vote_during_the_hold_off() {
    for campaigns in [true, false] {
        let mut lab = Lab::new(&test_config(4));
        if campaigns {
            lab.claim(1, 9 << 8 | 1, 1, 0);
        }
        // Node 3 is eligible and unreachable. It may rely on a promise of this node's previous incarnation.
        lab.run(1_990, &[1, 2]);
        assert_eq!(
            (lab.own_claim(), lab.gates().len()),
            (Claim::default(), 1),
            "neither for node 1 nor for itself"
        );
        lab.run(2_010, &[1, 2]);
        assert_eq!(
            (lab.own_claim().is_some(), lab.own_claim().candidate),
            (true, u8::from(campaigns))
        );
    }
}

#[test]
fn hold_off_waits_for_a_voter_that_may_be_eligible_by_its_own_configuration() {
    for is_witness in [false, true] {
        let mut config = test_config(4);
        config.groups[0].prefer.retain(|node| *node != id(3));
        config.nodes[3].witness = is_witness;
        let mut lab = Lab::new(&config);
        lab.claim(1, 9 << 8 | 1, 1, 0);
        lab.run(1_990, &[1, 2]);
        assert_eq!(lab.own_claim().is_some(), is_witness, "a witness never serves");
        lab.run(2_010, &[1, 2]);
        assert_eq!((lab.own_claim().is_some(), lab.own_claim().candidate), (true, 1));
    }
}

#[test]
fn shorter_deadtime_shortens_the_gate_before_it_is_advertised() {
    let mut lab = Lab::holding(&test_config(3), &[1, 2]);
    lab.command(1, OperatorCommand::Pause);
    lab.run(200, &[1, 2]);
    let (_, long) = lab.gate().unwrap();
    assert!(long > at(1_900) && lab.node.outgoing().deadtime_us == 2_000_000);
    lab.actions.clear();
    lab.command(2, OperatorCommand::Maintenance(false));
    lab.round(205, &[1, 2]);
    let gate = lab.first_index(|action| matches!(action, Action::Gate { .. }));
    let send = lab.first_index(|action| matches!(action, Action::Send { .. }));
    assert!(gate < send);
    assert!(lab.gate().unwrap().1 <= at(255));
    assert_eq!(lab.node.outgoing().deadtime_us, 50_000);
}

#[test]
fn maintenance_suspends_decisions_but_not_leases() {
    let mut lab = Lab::holding(&test_config(3), &[1, 2]);
    lab.command(1, OperatorCommand::Maintenance(true));
    lab.claim(1, lab.own_claim().epoch, 0, WANT);
    lab.run(500, &[1, 2]);
    assert!(
        lab.own_claim().held() && lab.view().maintenance,
        "no switchover happens"
    );
    lab.command(2, OperatorCommand::Standby(Some(GROUP)));
    let first = AddressRef {
        group: GROUP,
        index: 0,
    };
    lab.actions
        .retain(|action| !matches!(action, Action::Acquire { .. }));
    lab.feed(Event::Vanished { address: first });
    lab.round(505, &[1, 2]);
    assert_eq!(lab.acquires(), 0);
    assert_eq!(
        lab.replies(),
        [
            (1, CommandReply::Done),
            (2, CommandReply::Refused(Refusal::Maintenance))
        ]
    );
    lab.claim(1, lab.own_claim().epoch, 0, 0);
    lab.command(3, OperatorCommand::Maintenance(false));
    lab.round(510, &[1, 2]);
    assert_eq!(lab.acquires(), 1, "the VIP is restored after maintenance");

    let mut idle = Lab::new(&test_config(3));
    idle.beat(1).maintenance.number = 1;
    idle.run(300, &[1, 2]);
    assert_eq!(
        (idle.own_claim(), idle.reason()),
        (Claim::default(), Some(Reason::Maintenance)),
        "a peer's maintenance command applies, too"
    );
}

#[test]
fn witness_votes_but_never_campaigns() {
    let mut config = test_config(3);
    config.nodes[0].witness = true;
    config.groups[0].prefer = vec![id(1), id(2)];
    let mut lab = Lab::new(&config);
    lab.run(300, &[1, 2]);
    assert_eq!(
        (lab.own_claim(), lab.reason()),
        (Claim::default(), Some(Reason::NotEligible))
    );
    lab.claim(2, 9 << 8 | 2, 2, 0);
    lab.run(305, &[1, 2]);
    assert_eq!(lab.own_claim().candidate, 2);
}

#[test]
fn restart_keeps_the_claim() {
    let mut lab = Lab::holding(&test_config(3), &[1, 2]);
    assert_eq!(lab.node.handover_state(), None, "no pause was requested");
    lab.command(1, OperatorCommand::Pause);
    lab.run(105, &[1, 2]);
    lab.run(130, &[1, 2]);
    assert_eq!(lab.replies(), [(1, CommandReply::Done)]);
    let handover = lab.node.handover_state().unwrap();
    let epoch = lab.own_claim().epoch;
    let seq = lab.node.outgoing().seq;

    let mut config = test_config(3);
    config.start = Start::Resumed(std::boxed::Box::new(handover));
    lab.actions.clear();
    lab.now = 600;
    lab.node = Node::new(&config, at(600));
    lab.round(600, &[]);
    assert!(
        lab.own_claim().held() && lab.own_claim().epoch == epoch,
        "{:?}",
        lab.own_claim()
    );
    assert_eq!(
        (lab.node.outgoing().seq, lab.node.outgoing().incarnation),
        (seq + 1, 100)
    );
    assert!(
        lab.node.outgoing().has_claims,
        "the first heartbeat includes the claim table"
    );
    lab.run(700, &[1, 2]);
    assert!(lab.own_claim().held() && lab.lost().is_empty());

    let mut late = Lab::new(&config);
    late.now = 5_000;
    late.node = Node::new(&config, at(5_000));
    late.round(5_000, &[]);
    assert!(!late.own_claim().held(), "the promises have expired");
    assert_eq!(
        late.gate(),
        Some((epoch, Instant::ZERO)),
        "an inherited open gate is closed"
    );
}

#[test]
fn vote_for_an_old_incarnation_is_dropped_before_the_new_one_is_acked() {
    let mut lab = Lab::new(&test_config(3));
    lab.claim(1, 5 << 8 | 1, 1, HELD);
    lab.run(30, &[1, 2]);
    assert_eq!(lab.own_claim().candidate, 1);
    let beat = lab.beat(1);
    beat.incarnation = 8;
    beat.seq = 1;
    beat.votes_version = 1;
    beat.acked = NodeSet::EMPTY;
    lab.slots[1].valid_at = None;
    lab.round(45, &[2]);
    assert_eq!(lab.node.outgoing().acks[1].incarnation, 8);
    assert_eq!(lab.own_claim(), Claim::default(), "in the frame that acks it");
    lab.claim(1, 4 << 8 | 1, 1, 0);
    lab.run(75, &[1, 2]);
    assert_eq!(lab.own_claim().epoch, 0, "the old incarnation has a promise");
    lab.run(95, &[1, 2]);
    assert_eq!(
        lab.own_claim().epoch,
        4 << 8 | 1,
        "its wall clock went back, and no node shows it the higher epoch"
    );
}

#[test]
fn node_with_an_outdated_membership_neither_campaigns_nor_blocks_nor_gets_the_group() {
    let mut config = test_config(3);
    config.quorum.membership.version = 5;
    let mut ahead = Lab::new(&config);
    ahead.beat(1).membership_version = 3;
    ahead.beat(2).membership_version = 5;
    ahead.claim(1, 9 << 8 | 1, 1, 0);
    ahead.run(50, &[1, 2]);
    assert_ne!(
        ahead.own_claim().epoch,
        0,
        "the outdated node's campaign blocks nothing"
    );
    ahead.claim(2, ahead.own_claim().epoch, 0, 0);
    ahead.run(60, &[1, 2]);
    assert!(ahead.own_claim().held());
    ahead.claim(1, 9 << 8 | 1, 1, WANT);
    ahead.run(70, &[1, 2]);
    assert!(
        ahead.own_claim().held(),
        "the outdated node could not win after a switchover"
    );

    let mut behind = Lab::new(&config);
    behind.beat(2).membership_version = 7;
    behind.beat(2).voter_config.voters = NodeSet(0b110);
    behind.run(300, &[1, 2]);
    assert_eq!(
        (behind.own_claim(), behind.reason()),
        (Claim::default(), Some(Reason::MembershipChanging)),
        "no vote any more"
    );
}

#[test]
fn table_version_of_an_old_incarnation_is_not_reused() {
    let mut lab = Lab::campaigning(&test_config(3));
    lab.claim(1, lab.own_claim().epoch, 0, 0);
    lab.run(55, &[1, 2]);
    assert!(lab.own_claim().held());
    // The new incarnation has reached the same version with another claim table, which this node has not
    // seen.
    let beat = lab.beat(1);
    beat.incarnation = 8;
    beat.seq = 1;
    beat.has_claims = false;
    beat.claims[0] = Claim::default();
    lab.run(70, &[1, 2]);
    assert!(!lab.own_claim().held());
}

#[test]
fn node_that_cannot_reach_the_holder_retries_occasionally() {
    let mut lab = Lab::new(&test_config(3));
    // Node 1 votes for node 2, which this node cannot reach. Node 2 may have released the group since.
    lab.claim(1, 5 << 8 | 2, 2, 0);
    lab.run(12_000, &[1]);
    let is_campaign =
        |change: &Change| matches!(change, Change::Vote { candidate, .. } if *candidate == Some(id(0)));
    let campaigns = lab.changes().iter().filter(|change| is_campaign(change)).count();
    assert!((5..30).contains(&campaigns), "{campaigns} in 10 s");
    lab.claim(1, 0, 0, 0);
    lab.votes = true;
    lab.run_for(1_000, &[1]);
    assert!(lab.own_claim().held());
}
