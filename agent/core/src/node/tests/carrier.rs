//! Tests the switchover after a holder has lost its carrier.

use std::vec;

use agent_common::GroupSet;

use super::lab::{HELD, LAST_RESORT, Lab, WANT};
use crate::base::*;

/// Returns node 0 of three as the holder, after a carrier loss. Only the nodes in `with` still have a
/// carrier.
fn cut_off(with: &[u8]) -> Lab {
    let mut lab = Lab::holding(&test_config(3), &[1, 2]);
    for peer in [1, 2] {
        let epoch = lab.own_claim().epoch;
        lab.claim(peer, epoch, 0, if with.contains(&peer) { 0 } else { LAST_RESORT });
    }
    lab.run(105, &[1, 2]);
    lab.feed(Event::Access(Inaccessible::without_carrier(GroupSet(1))));
    lab
}

#[test]
fn without_an_answer_the_switchover_starts_after_a_deadtime() {
    let mut lab = cut_off(&[1, 2]);
    lab.run(150, &[1, 2]);
    assert_eq!((lab.lost(), lab.own_claim().flags), (vec![], HELD));
    lab.run(160, &[1, 2]);
    assert_eq!(
        (lab.lost(), lab.own_claim().flags),
        (vec![LeaseReason::NoCarrier], LAST_RESORT)
    );

    let mut lab = cut_off(&[1, 2]);
    lab.run(115, &[1, 2]);
    lab.feed(Event::Access(Inaccessible::without_carrier(GroupSet::EMPTY)));
    lab.run(500, &[1, 2]);
    assert_eq!(
        (lab.lost(), lab.own_claim().flags),
        (vec![], HELD),
        "the carrier came back in time"
    );
}

#[test]
fn a_group_stays_while_no_node_has_a_carrier() {
    let mut lab = cut_off(&[]);
    lab.run(1_000, &[1, 2]);
    assert_eq!(
        (lab.lost(), lab.own_claim().flags),
        (vec![], HELD | WANT | LAST_RESORT)
    );
    let shown = lab.view().groups[0];
    assert_eq!(
        (shown.state, shown.reason),
        (GroupState::Serving, Some(Reason::NoCarrier))
    );
    let epoch = lab.own_claim().epoch;
    lab.claim(2, epoch, 0, 0);
    lab.run(5_900, &[1, 2]);
    assert_eq!(lab.lost(), [], "the holder's port may be the next to come up");
    lab.run(6_100, &[1, 2]);
    assert_eq!(
        lab.lost(),
        [LeaseReason::NoCarrier],
        "the first node with a carrier gets the group"
    );
}

#[test]
fn a_group_that_no_peer_takes_comes_back_with_a_backoff() {
    let mut lab = cut_off(&[1, 2]);
    lab.run(160, &[1, 2]);
    assert_eq!(lab.lost(), [LeaseReason::NoCarrier]);
    lab.complete_ops();
    lab.run(255, &[1, 2]);
    let campaign = lab.own_claim();
    assert!(campaign.epoch != 0 && campaign.candidate == 0, "{campaign:?}");
    lab.claim(1, campaign.epoch, 0, 0);
    lab.claim(2, campaign.epoch, 0, 0);
    lab.run(260, &[1, 2]);
    lab.complete_ops();
    lab.run(5_100, &[1, 2]);
    assert_eq!((lab.lost(), lab.own_claim().held()), (vec![], true));
    lab.run(5_200, &[1, 2]);
    assert_eq!(lab.lost(), [LeaseReason::NoCarrier], "the switchover is retried");
}

#[test]
fn a_missing_bgp_session_or_probe_port_is_its_own_reason() {
    let [none, first] = [GroupSet::EMPTY, GroupSet(1)];
    for ([no_carrier, no_bgp_session, no_probe_port], reason) in [
        ([none, first, none], LeaseReason::NoBgpSession),
        ([none, none, first], LeaseReason::NoProbePort),
        ([first, first, none], LeaseReason::NoCarrier),
    ] {
        let mut lab = Lab::holding(&test_config(3), &[1, 2]);
        lab.feed(Event::Access(Inaccessible {
            no_carrier,
            no_bgp_session,
            no_probe_port,
        }));
        lab.run(110, &[1, 2]);
        assert_eq!(lab.view().groups[0].reason, Some(reason.into()));
        lab.run(160, &[1, 2]);
        assert_eq!(lab.lost(), [reason]);
    }
}

#[test]
fn a_node_without_a_carrier_does_not_take_over_from_a_healthy_holder() {
    let mut lab = Lab::new(&test_config(3));
    lab.claim(1, 5, 1, HELD);
    lab.run_for(100, &[1, 2]);
    lab.feed(Event::Access(Inaccessible::without_carrier(GroupSet(1))));
    lab.command(1, OperatorCommand::Takeover(None));
    lab.run_for(10, &[1, 2]);
    assert_eq!(lab.replies(), [(1, CommandReply::Refused(Refusal::Failed))]);
    assert_eq!(lab.own_claim().flags, LAST_RESORT);
}
