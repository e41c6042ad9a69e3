//! Tests two-node clusters without a witness: the tie-breaks, stalls, send errors, and split-brain
//! resolution.

use core::time::Duration;
use std::format;
use std::vec::Vec;

use agent_common::{Claim, GroupSet, LinkId, NodeSet, Progress};

use super::lab::{HELD, Lab};
use crate::base::TieBreak::{Always, Fence, Ping};
use crate::base::*;

const D: Duration = Duration::from_millis(50);

#[test]
fn lease_of_an_isolated_holder_expires_before_the_peer_may_take_over() {
    let mut lab = holding(Ping);
    let last_seen = at(lab.now);
    // The ping group answers a request sent after the last heartbeat that the peer received. Then the network
    // fails.
    lab.feed(Event::Ping {
        reached: Some(last_seen.after(Duration::from_millis(4))),
    });
    lab.round(lab.now + 5, &[]);
    assert!(lab.own_claim().held());
    while lab.own_claim().held() {
        lab.round(lab.now + 1, &[]);
        let expiry = lab.gate().map(|(_, expiry)| expiry).unwrap();
        assert!(
            expiry <= last_seen.after(D),
            "{expiry:?} is past the peer's deadtime after {last_seen:?}"
        );
    }
    assert_eq!(lab.lost().as_slice(), [LeaseReason::PingLost]);
}

/// Returns node 0 of two with the tie-break `ping`. Its peer was never seen, and is declared dead at 2000 ms.
fn alone() -> Lab {
    let mut config = test_config(2);
    config.quorum.policy = Policy::TwoNode(Ping);
    let mut lab = Lab::new(&config);
    lab.run(2_050, &[]);
    lab
}

#[test]
fn campaign_starts_as_soon_as_the_ping_group_answers() {
    let mut lab = alone();
    assert_eq!(
        (lab.reason(), lab.own_claim().held()),
        (Some(Reason::TieBreak), false)
    );
    lab.feed(Event::Ping {
        reached: Some(at(2_049)),
    });
    assert!(lab.node.poll_timeout() <= at(lab.now), "at once");
    lab.node.handle_timeout(at(lab.now));
    lab.drain();
    assert!(lab.own_claim().held());
}

#[test]
fn lease_follows_the_last_ping_reply_and_reports_its_loss() {
    let mut lab = alone();
    lab.feed(Event::Ping {
        reached: Some(at(2_050)),
    });
    for ms in (2_055..2_500).step_by(5) {
        lab.round(ms, &[]);
        lab.feed(Event::Ping {
            reached: Some(at(ms - 5)),
        });
        assert!(lab.own_claim().held() && lab.gate().unwrap().1 > at(ms));
    }
    let last = at(2_490).after(Duration::from_millis(50));
    lab.run(2_535, &[]);
    assert!(
        lab.own_claim().held() && lab.gate().unwrap().1 < last,
        "no longer than a deadtime after the request"
    );
    lab.run(2_545, &[]);
    assert_eq!(
        (lab.lost().as_slice(), lab.own_claim().held()),
        (&[LeaseReason::PingLost][..], false)
    );
    lab.feed(Event::Ping {
        reached: Some(at(2_545)),
    });
    lab.run(2_555, &[]);
    assert!(lab.own_claim().held(), "it is back before the holder gave up");
}

/// Lets the ping group answer at once, until `end_ms`. Returns when node 0 began to hold the group.
fn ping_until(lab: &mut Lab, end_ms: u64, reachable: &[u8]) -> Option<u64> {
    let mut held_from = None;
    for ms in (lab.now + 5..=end_ms).step_by(5) {
        lab.feed(Event::Ping {
            reached: Some(at(ms)),
        });
        lab.round(ms, reachable);
        lab.complete_ops();
        held_from = held_from.or(lab.own_claim().held().then_some(ms));
    }
    held_from
}

/// Lets node 0, the holder, reach neither its peer nor the ping group until `end_ms`.
fn isolate_until(lab: &mut Lab, end_ms: u64) {
    while lab.now < end_ms {
        lab.round(lab.now + 5, &[]);
        lab.complete_ops();
    }
    assert!(!lab.own_claim().held());
}

#[test]
fn node_that_was_isolated_waits_for_its_peer_before_it_takes_over() {
    // The first return is before the holder has given up.
    for returns_ms in [280, 3_000] {
        let mut lab = holding(Ping);
        ping_until(&mut lab, 200, &[1]);
        isolate_until(&mut lab, returns_ms);
        let waited = ping_until(&mut lab, returns_ms + 2_000, &[]).unwrap() - returns_ms;
        assert!((1_050..1_100).contains(&waited), "{returns_ms}: {waited}");
    }
}

#[test]
fn wait_for_the_peer_counts_from_a_delayed_reply() {
    let mut lab = holding(Ping);
    ping_until(&mut lab, 200, &[1]);
    isolate_until(&mut lab, 3_000);
    lab.feed(Event::Ping {
        reached: Some(at(2_100)),
    });
    assert_eq!(ping_until(&mut lab, 4_000, &[]), None);
}

#[test]
fn interrupted_wait_for_the_peer_restarts() {
    let mut lab = holding(Ping);
    ping_until(&mut lab, 200, &[1]);
    isolate_until(&mut lab, 1_000);
    assert_eq!(ping_until(&mut lab, 1_500, &[]), None);
    isolate_until(&mut lab, 3_000);
    assert_eq!(ping_until(&mut lab, 4_000, &[]), None);
}

#[test]
fn node_whose_peer_died_before_the_ping_group_failed_does_not_wait() {
    let mut lab = holding(Ping);
    ping_until(&mut lab, 200, &[1]);
    ping_until(&mut lab, 500, &[]);
    isolate_until(&mut lab, 3_000);
    assert!(ping_until(&mut lab, 3_020, &[]).is_some());
}

#[test]
fn non_voter_counts_neither_as_the_peer_nor_as_a_tie_break() {
    let mut config = test_config(3);
    config.quorum.policy = Policy::TwoNode(Ping);
    config.nodes[1].vote = false;
    config.groups[0].prefer.remove(1);
    let mut lab = Lab::new(&config);
    lab.run(2_100, &[1]);
    assert_eq!(
        lab.reason(),
        Some(Reason::TieBreak),
        "node 2 has the other vote, and was never seen"
    );
    assert!(!lab.view().quorum);
    lab.feed(Event::Ping {
        reached: Some(at(2_100)),
    });
    lab.run(2_110, &[1]);
    assert!(lab.own_claim().held());
}

/// Returns node 0 of two, which holds the group with the peer's vote until 100 ms.
fn holding(tie_break: TieBreak) -> Lab {
    let mut config = test_config(2);
    config.quorum.policy = Policy::TwoNode(tie_break);
    let mut lab = Lab::holding(&config, &[1]);
    assert!(lab.gate().unwrap().1 > at(100));
    lab.actions.clear();
    lab
}

/// Asserts that the gate is closed, and the claim does not mark the group as held.
fn assert_closed(lab: &Lab, why: &str) {
    assert!(!lab.own_claim().held(), "{why}: {:?}", lab.own_claim());
    assert_eq!(lab.gate().map(|(_, expiry)| expiry), Some(Instant::ZERO), "{why}");
}

/// Returns a lab in which the peer took over while node 0 was stalled. The peer's heartbeats lack the claim
/// table.
fn stalled(tie_break: TieBreak) -> Lab {
    let mut lab = holding(tie_break);
    let epoch = lab.own_claim().epoch;
    lab.claim(1, epoch + 257, 1, HELD);
    lab.beat(1).has_claims = false;
    lab.now = 240;
    lab.receive(1);
    lab.round(250, &[]);
    lab
}

#[test]
fn stalled_node_keeps_its_gate_closed_until_the_peers_claims_are_known() {
    for tie_break in [Always, Fence, Ping] {
        let mut lab = stalled(tie_break);
        assert_closed(&lab, "its first round, in which it sends");
        lab.round(252, &[]);
        lab.round(260, &[1]);
        assert_closed(&lab, "the peer acks again, but its claim table is unknown");
        lab.beat(1).has_claims = true;
        lab.round(265, &[1]);
        assert_closed(&lab, "the peer holds the group");
        assert_eq!(lab.lost(), [LeaseReason::Expired], "the lease was never regained");
        assert_eq!(
            lab.own_claim(),
            Claim {
                epoch: lab.beat(1).claims[0].epoch,
                candidate: 1,
                flags: 0,
                ..Claim::NONE
            }
        );
    }
}

#[test]
fn vote_from_before_the_expiry_does_not_restore_the_lease() {
    for known in [true, false] {
        let mut lab = holding(Always);
        // The other node still votes for node 0 in the newest heartbeat that has arrived. It may have stopped since.
        lab.now = 149;
        lab.receive(1);
        lab.round(150, &[]);
        assert_closed(&lab, "the deadtime is over");
        lab.beat(1).votes_version += u32::from(!known);
        lab.beat(1).has_claims = known;
        lab.round(155, &[1]);
        assert_eq!(
            lab.own_claim().held(),
            known,
            "an ack of what was sent since, with a vote"
        );
        assert_eq!(lab.gate().unwrap().1 > at(155), known);
    }
}

#[test]
fn stalled_node_without_a_peer_uses_the_tie_break() {
    for (tie_break, held) in [(Always, true), (Ping, false)] {
        let mut lab = holding(tie_break);
        lab.round(250, &[]);
        assert_eq!(lab.own_claim().held(), held, "{tie_break:?}");
    }
    let mut lab = holding(Fence);
    lab.round(250, &[]);
    assert!(lab.own_claim().held(), "this node has not been fenced");
}

#[test]
fn node_that_cannot_send_releases_and_does_not_campaign() {
    let mut lab = holding(Always);
    let mut lost = Vec::new();
    for ms in (105..400).step_by(5) {
        lab.round(ms, &[]);
        lab.feed(Event::SendFailed { link: LinkId::FIRST });
        lost.extend(lab.lost());
        lab.complete_ops();
    }
    assert_eq!(
        (lost.as_slice(), lab.reason()),
        (&[LeaseReason::SendFailed][..], Some(Reason::SendFailed))
    );
    assert_eq!(lab.own_claim().epoch, 0, "does not campaign");
    lab.run(420, &[]);
    assert!(lab.own_claim().held(), "the peer is dead, and the link is back");
}

#[test]
fn the_only_voter_needs_no_link() {
    let mut config = test_config(2);
    config.nodes[1].vote = false;
    config.quorum.membership = Membership::initial(NodeSet::first(1));
    config.groups[0].prefer.truncate(1);
    let mut lab = Lab::new(&config);
    for ms in (5..2_500).step_by(5) {
        lab.round(ms, &[]);
        lab.feed(Event::SendFailed { link: LinkId::FIRST });
    }
    assert!(lab.own_claim().held() && lab.gate().unwrap().1 > at(lab.now));
}

/// Lets node 0 of two lose its peer at 200 ms, while the ping group responds after `response_ms`. Returns the
/// milliseconds of the next second in which it did not hold the group.
fn downtime_alone(response_ms: u64) -> u64 {
    let mut lab = holding(Ping);
    let mut missed = 0;
    for ms in 105..1_200 {
        if ms % 12 == 0 {
            lab.feed(Event::Ping {
                reached: Some(at(ms - response_ms)),
            });
        }
        let reachable: &[u8] = if ms < 200 && ms % 5 == 0 { &[1] } else { &[] };
        lab.round(ms, reachable);
        missed += u64::from(ms >= 200 && !lab.own_claim().held());
    }
    missed
}

#[test]
fn surviving_node_keeps_its_lease_with_a_slow_ping_group() {
    for response_ms in [1, 12, 40, 100] {
        assert_eq!(downtime_alone(response_ms), 0, "answers after {response_ms} ms");
    }
}

/// Node 0 serves alone for 900 ms, and then receives the peer's claim.
#[test]
fn split_brain_is_detected_when_the_partition_heals() {
    for (flags, progress, is_split_brain) in [
        (HELD, Progress::Serving, true),
        (HELD, Progress::Starting, false),
        (Claim::SPLIT_BRAIN, Progress::Serving, true),
        (0, Progress::Serving, false),
    ] {
        let mut lab = holding(Always);
        lab.run(1_050, &[]);
        let epoch = lab.own_claim().epoch;
        let held = if flags == HELD { epoch + 257 } else { epoch - 257 };
        lab.claim(1, held, 1, flags);
        lab.beat(1).claims[0].progress = progress;
        lab.votes = false;
        lab.run_for(20, &[1]);
        let reported_ms = lab.changes().into_iter().find_map(|change| {
            if let Change::SplitBrain { lasted, .. } = change {
                Some(lasted.as_millis())
            } else {
                None
            }
        });
        let case = format!("{flags} {progress:?}: {reported_ms:?}");
        assert_eq!(
            reported_ms.is_some_and(|ms| (850..=950).contains(&ms)),
            is_split_brain,
            "{case}"
        );
        assert_eq!(lab.own_claim().had_split_brain(), is_split_brain, "{case}");
        assert_eq!(
            lab.view().groups[0].split_brain.is_some(),
            is_split_brain,
            "{case}"
        );
        assert_eq!(lab.own_claim().held(), flags != HELD, "{case}");
        lab.run_for(11_000, &[1]);
        assert!(!lab.own_claim().had_split_brain(), "the peer knows it by now");
    }
}

/// Node 0 loses its peer at 100 ms, and its carrier for two seconds. Then it receives the peer's claim.
#[test]
fn time_without_a_carrier_is_no_split_brain() {
    for (case, has_single_path, unplugged_ms, healed_after_ms, is_split_brain) in [
        ("the cable was pulled", true, 100, 20, false),
        ("the kernel reported that late", true, 1_000, 20, false),
        ("it had served alone before", true, 3_000, 20, true),
        ("it served alone afterwards", true, 100, 500, true),
        ("it has a VIP on another interface", false, 100, 20, true),
    ] {
        let mut config = test_config(2);
        config.quorum.policy = Policy::TwoNode(Always);
        config.groups[0].has_single_path = has_single_path;
        let mut lab = Lab::holding(&config, &[1]);
        lab.run(unplugged_ms, &[]);
        lab.feed(Event::Access(Inaccessible::without_carrier(GroupSet(1))));
        for _ in 0..20 {
            lab.run_for(100, &[]);
            lab.complete_ops();
        }
        lab.feed(Event::Access(Inaccessible::without_carrier(GroupSet::EMPTY)));
        lab.run_for(healed_after_ms, &[]);
        let own = lab.own_claim();
        assert!(own.held(), "{case}");
        assert_eq!(
            own.progress == Progress::Serving,
            is_split_brain,
            "the peer's evidence: {case}"
        );
        lab.claim(1, own.epoch + 257, 1, HELD);
        lab.votes = false;
        lab.run_for(20, &[1]);
        assert_eq!(
            lab.view().groups[0].split_brain.is_some(),
            is_split_brain,
            "{case}"
        );
    }
}

/// Node 0 serves alone for 900 ms. Then it learns that the peer holds the group, at an epoch `later_ms` above
/// its own.
#[test]
fn holder_keeps_the_group_against_a_node_that_booted_during_the_partition() {
    // Columns: the peer has restarted, the offset of its epoch, node 0 keeps the group.
    for (has_restarted, later_ms, keeps) in [
        (true, 500, true),
        (false, 500, false),
        // The peer is the incumbent, and has raised its epoch by the smallest step.
        (true, 1, false),
        // This node's clock is behind.
        (true, 60_000, false),
    ] {
        let mut lab = holding(Always);
        lab.run(1_050, &[]);
        let competing_epoch = lab.own_claim().epoch + (later_ms << 8) + 1;
        lab.beat(1).incarnation += u64::from(has_restarted);
        lab.claim(1, competing_epoch, 1, HELD);
        lab.votes = false;
        lab.run_for(20, &[1]);
        assert_eq!(lab.own_claim().held(), keeps, "{has_restarted} {later_ms}");
        if keeps {
            assert_eq!(lab.gate().unwrap().0 >> 8, (competing_epoch >> 8) + 1);
            assert!(lab.view().groups[0].split_brain.is_some());
        }
    }
}
