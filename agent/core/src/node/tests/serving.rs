//! Tests when a node acquires, serves and releases a group: startup, failover, failback, errors and shutdown.

use core::assert_matches;
use std::vec;
use std::vec::Vec;

use agent_common::{Claim, GroupId, LinkSet, NodeSet, NodeState, Progress};

use super::lab::{HELD, Lab};
use crate::base::*;

const FIRST: AddressRef = AddressRef {
    group: GroupId::FIRST,
    index: 0,
};

/// Returns node 0 of two. The peer has been reachable for a while, and votes for every campaign of this node.
fn pair(config: &Config) -> Lab {
    let mut lab = Lab::voting(config);
    lab.run(30, &[1]);
    lab
}

/// Returns a pair in which this node serves.
fn serving(config: &Config) -> Lab {
    let mut lab = pair(config);
    assert_eq!(lab.complete_ops(), 1);
    assert_eq!(lab.group(), (GroupState::Serving, None));
    lab
}

/// Returns a pair whose peer has held the group from the beginning.
fn held_by_peer(config: &Config) -> Lab {
    let mut lab = Lab::voting(config);
    lab.claim(1, 5 << 8 | 1, 1, HELD);
    lab.run(30, &[1]);
    lab
}

fn second_of_two() -> Config {
    let mut config = test_config(2);
    config.groups[0].prefer = vec![id(1), id(0)];
    config.quorum.policy = Policy::TwoNode(TieBreak::Always);
    config
}

#[test]
fn single_node_serves_at_once() {
    let mut lab = Lab::voting(&test_config(1));
    assert_eq!(lab.node.poll_timeout(), START);
    lab.round(0, &[]);
    lab.round(10, &[]);
    assert_eq!(lab.acquires(), 1, "with its own first heartbeat");
    assert_eq!(lab.complete_ops(), 1);
    let view = lab.view();
    assert!(view.quorum);
    assert_eq!(
        (view.groups[0].state, view.groups[0].holder),
        (GroupState::Serving, Some(id(0)))
    );
}

#[test]
fn nothing_is_acquired_while_peers_are_unknown() {
    let mut config = test_config(2);
    config.quorum.policy = Policy::TwoNode(TieBreak::Always);
    let mut lab = Lab::voting(&config);
    lab.run(1995, &[]);
    assert_eq!(
        (lab.acquires(), lab.group()),
        (0, (GroupState::Stopped, Some(Reason::Joining)))
    );
    assert_eq!(lab.node.outgoing().state, NodeState::Joining);
    lab.run(2005, &[]);
    assert_eq!(lab.acquires(), 1);
    assert_eq!(lab.node.outgoing().state, NodeState::Up);
    assert_eq!(lab.view().nodes[1].state, PeerState::Dead);
}

#[test]
fn most_preferred_node_claims_the_group_at_once() {
    let mut lab = Lab::voting(&test_config(2));
    let mut first_claim = None;
    while lab.acquires() == 0 && lab.now < 100 {
        lab.actions.clear();
        lab.receive(1);
        lab.round(lab.now + 5, &[]);
        first_claim = first_claim.or(lab
            .node
            .outgoing()
            .claim_of(GroupId::FIRST)
            .map(|claim| (lab.now, *claim)));
    }
    let order: Vec<_> = lab
        .actions
        .iter()
        .filter(|action| {
            matches!(
                action,
                Action::Gate { .. } | Action::Acquire { .. } | Action::Send { .. }
            )
        })
        .collect();
    assert_matches!(
        order[..],
        [Action::Gate { .. }, Action::Acquire { .. }, Action::Send { .. }],
        "{order:?}"
    );
    let (campaign_at, campaign) = first_claim.unwrap();
    assert_eq!(
        (campaign.epoch, campaign.flags),
        ((1_700_000_000_000 + at(campaign_at).0 / 1_000_000) << 8, 0)
    );
    let claim = lab.node.outgoing().claim_of(GroupId::FIRST).copied().unwrap();
    assert!(claim.held() && lab.node.outgoing().has_claims && claim.epoch == campaign.epoch);
    assert_eq!(lab.group().0, GroupState::Starting);
    lab.complete_ops();
    assert_eq!(lab.group().0, GroupState::Serving);
}

#[test]
fn a_peer_that_serves_keeps_the_group() {
    let mut lab = Lab::voting(&test_config(2));
    lab.claim(1, 5 << 8 | 1, 1, HELD);
    lab.receive(1);
    lab.round(1, &[]);
    lab.run(500, &[1]);
    assert_eq!((lab.acquires(), lab.group().1), (0, Some(Reason::HeldElsewhere)));
    assert_eq!(lab.view().groups[0].holder, Some(id(1)));
}

#[test]
fn a_dead_holder_is_replaced_at_a_higher_epoch() {
    let mut lab = Lab::voting(&second_of_two());
    let far = (1_800_000_000_000_u64 << 8) | 1;
    lab.claim(1, far, 1, HELD);
    lab.receive(1);
    lab.round(1, &[]);
    lab.run(46, &[]);
    lab.round(50, &[]);
    assert_eq!(lab.acquires(), 0);
    let deadline = lab.node.peer_deadline(id(1)).unwrap();
    assert_eq!(deadline, Instant(at(50).0 + 1), "the last heartbeat arrived at 0");
    assert!(lab.node.poll_timeout() <= deadline);
    lab.round(51, &[]);
    assert_eq!(
        lab.acquires(),
        1,
        "this node ranks first now, so it does not wait"
    );
    assert_eq!(lab.own_claim().epoch, ((far >> 8) + 1) << 8);
}

#[test]
fn timeout_without_a_fresh_sample_declares_no_peer_dead() {
    let mut lab = held_by_peer(&second_of_two());
    lab.node.handle_timeout(at(1000));
    lab.drain();
    assert_eq!((lab.view().nodes[1].state, lab.acquires()), (PeerState::Up, 0));
    let again = lab.node.poll_timeout();
    assert!(
        again > at(1000) && again <= at(1001),
        "requests a sample soon, and does not spin"
    );
    assert_eq!(
        lab.count(
            |action| matches!(action, Action::Transition(t) if matches!(t.change, Change::Late { .. }))
        ),
        1
    );
    lab.round(1001, &[]);
    lab.round(1011, &[]);
    assert_eq!((lab.view().nodes[1].state, lab.acquires()), (PeerState::Dead, 1));
}

#[test]
fn a_leaving_holder_is_replaced_without_waiting() {
    let mut lab = Lab::voting(&second_of_two());
    lab.claim(1, 5 << 8 | 1, 1, HELD);
    lab.receive(1);
    lab.round(1, &[]);
    lab.claim(1, 0, 0, 0);
    lab.slots[1].beat.state = NodeState::Leaving;
    lab.receive(1);
    lab.round(2, &[]);
    assert_eq!(
        (lab.acquires(), lab.view().nodes[1].state),
        (1, PeerState::Leaving)
    );
}

#[test]
fn campaign_waits_for_an_unknown_claim_table() {
    let mut lab = Lab::voting(&test_config(2));
    lab.slots[1].beat.has_claims = false;
    lab.run(40, &[1]);
    assert_eq!((lab.acquires(), lab.group().1), (0, Some(Reason::ClaimsUnknown)));
    assert_eq!(lab.own_claim(), Claim::default(), "no campaign has started");
    lab.slots[1].beat.has_claims = true;
    lab.round(45, &[]);
    assert_eq!(
        lab.own_claim(),
        Claim::default(),
        "the same heartbeat is not processed again"
    );
    lab.run(70, &[1]);
    assert_eq!(lab.acquires(), 1);
}

#[test]
fn a_minority_loses_its_lease_and_takes_nothing() {
    let mut lab = Lab::voting(&test_config(3));
    lab.run(30, &[1, 2]);
    assert_eq!(lab.complete_ops(), 1);
    lab.run(500, &[2]);
    assert_eq!((lab.group().0, lab.view().quorum), (GroupState::Serving, true));
    assert!(lab.view().groups[0].lease.is_some());
    lab.actions.clear();
    lab.run(555, &[]);
    assert_eq!((lab.gate_closes(), lab.group().1), (1, Some(Reason::LeaseLost)));
    assert!(!lab.own_claim().held() && lab.own_claim().is_some());
    assert_eq!(lab.releases(), 0, "a late ack may still come");
    lab.run(620, &[]);
    assert_eq!(lab.releases(), 1);
    assert!(!lab.own_claim().is_some());
    lab.complete_ops();
    assert_eq!(lab.group(), (GroupState::Stopped, Some(Reason::NoQuorum)));
    lab.run(3000, &[]);
    assert_eq!((lab.acquires(), lab.own_claim()), (0, Claim::default()));
    lab.run(3100, &[1]);
    assert_eq!(lab.acquires(), 1);
}

#[test]
fn two_node_failover_waits_for_the_tie_break() {
    for tie_break in [TieBreak::Fence, TieBreak::Ping, TieBreak::Etcd] {
        let mut config = second_of_two();
        config.quorum.policy = Policy::TwoNode(tie_break);
        config.fencing.nodes = NodeSet(0b11);
        let mut lab = held_by_peer(&config);
        lab.run(200, &[]);
        assert_eq!((lab.acquires(), lab.group().1), (0, Some(Reason::TieBreak)));
        let fences = |lab: &Lab| lab.count(|action| *action == Action::Fence { peer: id(1) });
        assert_eq!(fences(&lab), usize::from(tie_break == TieBreak::Fence));
        match tie_break {
            TieBreak::Fence => {
                lab.feed(Event::Fenced {
                    peer: id(1),
                    done: false,
                });
                lab.run(970, &[]);
                assert_eq!(
                    (fences(&lab), lab.acquires()),
                    (1, 0),
                    "the retry waits for the backoff"
                );
                lab.run(1100, &[]);
                assert_eq!(fences(&lab), 2);
                lab.feed(Event::Fenced {
                    peer: id(1),
                    done: true,
                });
            }
            TieBreak::Ping => lab.feed(Event::Ping {
                reached: Some(at(195)),
            }),
            TieBreak::Etcd => {
                assert!(lab.count(|action| matches!(action, Action::RequestEtcdVote { .. })) > 0);
                lab.feed(Event::EtcdVote { until: at(9_000) });
            }
            TieBreak::Always => {}
        }
        lab.run_for(10, &[]);
        assert_eq!(lab.acquires(), 1, "{tie_break:?}");
    }
}

#[test]
fn two_node_holder_keeps_its_group_and_does_not_fence() {
    let mut config = second_of_two();
    config.groups[0].prefer.reverse();
    config.quorum.policy = Policy::TwoNode(TieBreak::Fence);
    let mut lab = serving(&config);
    lab.run(200, &[]);
    assert_eq!(lab.view().nodes[1].state, PeerState::Dead);
    assert_eq!((lab.releases(), lab.group().0), (0, GroupState::Serving));
    assert_eq!(lab.count(|action| matches!(action, Action::Fence { .. })), 0);

    config.quorum.policy = Policy::TwoNode(TieBreak::Ping);
    let mut lab = serving(&config);
    lab.run(100, &[1]);
    assert_eq!(lab.group().1, None, "the peer shows that the network is there");
    lab.run(300, &[]);
    assert_eq!(
        (lab.releases(), lab.group().1),
        (1, Some(Reason::LeaseLost)),
        "neither peer nor ping"
    );
    lab.complete_ops();
    lab.run(310, &[]);
    assert_eq!(lab.group(), (GroupState::Stopped, Some(Reason::TieBreak)));
}

#[test]
fn holder_with_the_higher_epoch_stays_and_repeats_gratuitous_arp() {
    let mut config = second_of_two();
    config.groups[0].prefer.reverse();
    let mut lab = serving(&config);
    let mine = lab.own_claim().epoch;
    lab.claim(1, mine - 255, 1, HELD);
    lab.run(50, &[1]);
    assert_eq!((lab.releases(), lab.group().0), (0, GroupState::Serving));
    let announces = |lab: &Lab| lab.count(|action| *action == Action::Announce { address: FIRST });
    assert_eq!(announces(&lab), 0);
    lab.claim(1, 0, 0, 0);
    lab.run(100, &[1]);
    assert_eq!(announces(&lab), 1);
    lab.claim(1, mine + 1, 1, HELD);
    lab.actions.clear();
    lab.run(105, &[1]);
    assert_eq!(
        (lab.releases(), lab.group()),
        (1, (GroupState::Stopping, Some(Reason::Preempted)))
    );
    assert!(lab.closed_before_send());
}

#[test]
fn failback_is_requested_and_granted() {
    let mut config = test_config(2);
    config.groups[0].auto_failback = true;
    let mut requester = held_by_peer(&config);
    assert_eq!(
        (requester.acquires(), requester.group().1),
        (0, Some(Reason::Campaigning))
    );
    assert_eq!(requester.own_claim().flags, Claim::WANT);
    let held = requester.slots[1].beat.claims[0];
    let expected = requester.own_claim();
    assert_eq!(
        (expected.epoch, expected.candidate),
        (held.epoch, 1),
        "still votes for the holder meanwhile"
    );
    requester.claim(1, 0, 0, 0);
    let released_at = requester.now;
    requester.run(released_at + 15, &[1]);
    assert_eq!(requester.acquires(), 1, "campaigns at once, and the peer votes");
    assert_eq!(requester.own_claim().flags, Claim::HELD);

    config.groups[0].prefer.reverse();
    let mut holder = Lab::voting(&config);
    holder.run(2100, &[]);
    assert_eq!(holder.acquires(), 0, "a minority");
    holder.slots[1].beat.state = NodeState::Joining;
    holder.run(2140, &[1]);
    assert_eq!(
        holder.acquires(),
        0,
        "a joining peer that is more preferred is waited for"
    );
    holder.run(2300, &[1]);
    assert_eq!(holder.complete_ops(), 1, "but not for long");
    holder.slots[1].beat.state = NodeState::Up;
    holder.run(2400, &[1]);
    assert_eq!(holder.releases(), 0, "the peer has not requested the group");
    let mut vote = holder.slots[1].beat.claims[0];
    vote.flags |= Claim::WANT;
    holder.claim(1, vote.epoch, vote.candidate, vote.flags);
    holder.run(7_000, &[1]);
    assert_eq!(holder.releases(), 0, "the failback delay is still running");
    holder.run(7_300, &[1]);
    assert_eq!((holder.releases(), holder.group().1), (1, Some(Reason::Failback)));
}

#[test]
fn node_that_cannot_add_the_vip_yields_the_group() {
    let mut lab = pair(&test_config(2));
    let mut failures = 0;
    while lab.group().0 == GroupState::Starting {
        assert!(lab.own_claim().held());
        failures += lab.complete_ops_with(Err(Failure::NoInterface), Ok(()));
        lab.run_for(5, &[1]);
    }
    assert_eq!(failures, 3);
    assert_eq!(lab.complete_ops(), 1, "the VIP is removed in case it was added");
    assert_eq!(lab.group(), (GroupState::Failed, Some(Reason::Failed)));
    let expected = Claim {
        flags: Claim::MANUAL,
        progress: Progress::Failed,
        health: agent_common::Health::GOOD.with(agent_common::Fault::Down, true),
        ..Claim::default()
    };
    assert_eq!(
        lab.own_claim(),
        expected,
        "no longer campaigns, and advertises the failure"
    );
    lab.run(9000, &[1]);
    assert_eq!(lab.acquires(), 0);
    lab.run(11_000, &[1]);
    assert_eq!(lab.acquires(), 1);
}

#[test]
fn less_preferred_node_takes_an_unclaimed_group() {
    let mut lab = Lab::voting(&second_of_two());
    lab.run(20, &[1]);
    assert_eq!((lab.acquires(), lab.group().1), (0, Some(Reason::OtherPreferred)));
    lab.run(60, &[1]);
    assert_eq!(lab.acquires(), 1, "after its rank in keepalives");
}

#[test]
fn failed_vip_removal_suspends_watchdog_kicks() {
    let mut config = test_config(2);
    config.gate = GateKind::Userspace;
    let mut lab = serving(&config);
    let kicks = |lab: &Lab| lab.count(|action| *action == Action::KickWatchdog);
    lab.actions.clear();
    lab.run_for(100, &[1]);
    assert_eq!(kicks(&lab), 10);
    lab.actions.clear();
    lab.feed(Event::Operator {
        ticket: 0,
        command: OperatorCommand::Leave,
    });
    lab.run_for(5, &[1]);
    assert_eq!(lab.gate_closes(), 1);
    assert_eq!(lab.complete_ops_with(Ok(()), Err(Failure::TimedOut)), 1);
    assert_eq!(
        lab.count(|action| *action
            == Action::SelfFence {
                group: GroupId::FIRST
            }),
        1,
        "once"
    );
    lab.actions.clear();
    lab.run(200, &[1]);
    assert_eq!((kicks(&lab), lab.group().0), (0, GroupState::Failed));
    assert!(lab.own_claim().held());
    assert!(lab.complete_ops() >= 1);
    lab.run(210, &[1]);
    assert!(kicks(&lab) >= 1);
}

#[test]
fn final_heartbeats_are_sent_on_slow_links_too() {
    let mut config = test_config(2);
    config.links.push(core::time::Duration::from_secs(1));
    let mut lab = serving(&config);
    lab.feed(Event::Operator {
        ticket: 0,
        command: OperatorCommand::Leave,
    });
    lab.round(lab.now + 10, &[]);
    lab.complete_ops();
    lab.actions.clear();
    lab.run(150, &[1]);
    let on_both = Action::Send { links: LinkSet(0b11) };
    assert_eq!(
        lab.count(|action| *action == on_both),
        usize::from(LEAVING_HEARTBEATS)
    );
    assert_eq!(
        lab.count(|action| matches!(action, Action::Send { .. })),
        usize::from(LEAVING_HEARTBEATS)
    );
}

#[test]
fn shutdown_releases_then_notifies_then_exits() {
    let mut lab = serving(&test_config(2));
    lab.actions.clear();
    lab.feed(Event::Operator {
        ticket: 9,
        command: OperatorCommand::Leave,
    });
    lab.round(lab.now + 10, &[]);
    assert_eq!(
        (lab.releases(), lab.node.outgoing().state),
        (1, NodeState::Standby)
    );
    assert!(
        !lab.own_claim().is_some(),
        "the gate is closed, so the next node may take the group"
    );
    lab.run(100, &[1]);
    let finished = |lab: &Lab| lab.count(|action| *action == Action::Finished);
    assert_eq!(finished(&lab), 0, "nothing is released yet");
    lab.complete_ops();
    lab.actions.clear();
    lab.run(105, &[1]);
    assert_eq!(lab.node.outgoing().state, NodeState::Leaving);
    assert!(!lab.own_claim().is_some());
    lab.run(150, &[1]);
    let sends = lab.count(|action| matches!(action, Action::Send { .. }));
    assert_eq!((sends, finished(&lab)), (usize::from(LEAVING_HEARTBEATS), 1));
    assert_eq!(lab.node.poll_timeout(), Instant::NEVER);
}

#[test]
fn shutdown_times_out_if_a_release_hangs() {
    let mut lab = serving(&test_config(2));
    lab.feed(Event::Operator {
        ticket: 0,
        command: OperatorCommand::Leave,
    });
    let bound = u64::try_from(DRAIN_TIMEOUT.as_millis()).unwrap();
    lab.run(bound - 10, &[1]);
    assert_eq!(lab.node.outgoing().state, NodeState::Standby);
    lab.run(bound + 100, &[1]);
    assert_eq!(lab.count(|action| *action == Action::Finished), 1);
}

#[test]
fn vanished_vip_is_restored_and_a_stray_one_removed() {
    let mut lab = serving(&test_config(2));
    lab.feed(Event::Vanished { address: FIRST });
    lab.round(lab.now, &[]);
    assert_eq!(lab.acquires(), 1);
    lab.complete_ops();
    assert_eq!(lab.group().0, GroupState::Serving);

    let mut lab = held_by_peer(&second_of_two());
    lab.feed(Event::Found { address: FIRST });
    lab.round(lab.now + 5, &[]);
    assert_eq!(lab.releases(), 1);
    assert_eq!(lab.group().0, GroupState::Stopping);
    assert_eq!(lab.own_claim().candidate, 1, "a stray address is no claim");
    lab.complete_ops();
    assert_eq!(lab.group().0, GroupState::Stopped);
}

/// The agent stalls for longer than its lease, and its VIP is removed meanwhile.
#[test]
fn vanished_vip_is_restored_only_under_a_lease() {
    let mut config = test_config(2);
    config.gate = GateKind::Userspace;
    let mut lab = serving(&config);
    lab.now += 1_000;
    lab.feed(Event::Vanished { address: FIRST });
    lab.round(lab.now, &[]);
    assert_eq!((lab.acquires(), lab.releases()), (0, 1));
}

/// The removal blocks in the kernel, so the VIP may still be active while the next holder has it, too.
#[test]
fn hung_release_stops_kicking_the_watchdog() {
    let mut config = test_config(2);
    config.gate = GateKind::Userspace;
    let mut lab = serving(&config);
    lab.feed(Event::Operator {
        ticket: 1,
        command: OperatorCommand::Standby(None),
    });
    lab.run_for(2_900, &[1]);
    assert_eq!(lab.count(|action| matches!(action, Action::SelfFence { .. })), 0);
    lab.run_for(200, &[1]);
    assert_eq!(lab.count(|action| matches!(action, Action::SelfFence { .. })), 1);
    lab.actions.clear();
    lab.run_for(500, &[1]);
    assert_eq!(lab.count(|action| *action == Action::KickWatchdog), 0);
}

#[test]
fn an_early_timeout_does_nothing() {
    let mut lab = serving(&test_config(2));
    let due = lab.node.poll_timeout();
    let seq = lab.node.outgoing().seq;
    lab.node.handle_timeout(Instant(due.0 - 1));
    assert_eq!(lab.node.poll_action(), None);
    assert_eq!((lab.node.poll_timeout(), lab.node.outgoing().seq), (due, seq));
    lab.node.handle_timeout(due);
    assert!(lab.node.poll_action().is_some());
}

#[test]
fn time_that_goes_backwards_is_clamped() {
    let mut lab = serving(&test_config(2));
    lab.round(100, &[]);
    lab.node.handle_timeout(START);
    assert!(lab.node.poll_timeout() > at(100));
    assert!(lab.view().at >= at(100));
}

#[test]
fn a_vote_for_an_unreachable_node_hints_at_a_holder_until_the_voter_loses_it_too() {
    let mut lab = Lab::new(&test_config(3));
    lab.claim(1, 257, 1, HELD);
    lab.claim(2, 257, 1, 0);
    lab.run(100, &[1, 2]);
    assert!(!lab.view().groups[0].has_hidden_candidate);
    lab.run(300, &[2]);
    let view = lab.view().groups[0];
    assert_eq!((view.holder, view.has_hidden_candidate), (None, true));
    lab.beat(2).dead_nodes = Some(NodeSet(0b10));
    lab.run(320, &[2]);
    assert!(!lab.view().groups[0].has_hidden_candidate);
}
