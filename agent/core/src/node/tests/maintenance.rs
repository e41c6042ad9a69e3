//! Tests maintenance mode: decisions are suspended, and votes on disk reserve each group for its holder, so
//! that agents may stop.

use std::boxed::Box;
use std::vec;

use agent_common::{Claim, GroupId, GroupSet, Maintenance, NodeSet};

use super::lab::{HELD, Lab, WANT};
use crate::base::*;
use crate::config::Start;

fn in_maintenance() -> Lab {
    let mut lab = Lab::holding(&test_config(3), &[1, 2]);
    lab.command(1, OperatorCommand::Maintenance(true));
    lab.run(130, &[1, 2]);
    assert_eq!(lab.replies(), [(1, CommandReply::Done)]);
    lab
}

#[test]
fn lease_lasts_through_maintenance_without_peers() {
    let mut lab = in_maintenance();
    assert_eq!(lab.gate().unwrap().1, Instant::NEVER);
    lab.run(60_000, &[]);
    assert!(lab.own_claim().held() && lab.lost().is_empty());
    lab.command(2, OperatorCommand::Maintenance(false));
    lab.run(60_100, &[]);
    assert!(
        lab.own_claim().is_reserved(),
        "without promises, the lease would end with the reservation"
    );
    lab.run(60_200, &[1, 2]);
    assert!(!lab.own_claim().is_reserved() && lab.gate().unwrap().1 < at(60_300));
    assert_eq!(lab.replies()[1..], [(2, CommandReply::Done)]);
}

#[test]
fn reservation_fails_with_a_full_disk_or_without_a_majority() {
    let mut pair = test_config(2);
    pair.quorum.policy = Policy::TwoNode(TieBreak::Always);
    for (saves, config, peers) in [(false, test_config(3), &[1][..]), (true, pair, &[])] {
        let mut lab = Lab::holding(&config, &[1]);
        lab.saves = saves;
        lab.command(1, OperatorCommand::Maintenance(true));
        lab.run(10_200, peers);
        assert_eq!(
            lab.replies(),
            [(1, CommandReply::Refused(Refusal::NotReserved))],
            "{saves}"
        );
        assert!(
            lab.view().maintenance && lab.own_claim().held(),
            "decisions are suspended all the same"
        );
    }
}

#[test]
fn reservation_of_an_earlier_maintenance_does_not_count() {
    let mut lab = in_maintenance();
    lab.command(2, OperatorCommand::Maintenance(false));
    lab.run(200, &[1, 2]);
    lab.receive(1);
    lab.beat(1).claims[0].flags |= Claim::RESERVED;
    lab.beat(1).votes_version += 1;
    lab.round(205, &[]);
    lab.command(3, OperatorCommand::Maintenance(true));
    lab.run(220, &[]);
    assert!(lab.own_claim().is_reserved() && lab.gate().unwrap().1 < Instant::NEVER);
    lab.run(300, &[1, 2]);
    assert_eq!(lab.gate().unwrap().1, Instant::NEVER);
}

#[test]
fn next_agent_resumes_even_after_a_crash() {
    for is_handed_over in [true, false] {
        let mut lab = in_maintenance();
        let mut config = Config {
            persistent: lab.view().persistent_state(),
            left_open: GroupSet(1),
            logged_epoch: lab.own_claim().epoch,
            ..test_config(3)
        };
        if is_handed_over {
            lab.run(200, &[]);
            lab.command(2, OperatorCommand::Pause);
            lab.run(205, &[]);
            assert_eq!(
                lab.replies()[1..],
                [(2, CommandReply::Done)],
                "the pause needs no acknowledgement"
            );
            config.start = Start::Resumed(Box::new(lab.node.handover_state().unwrap()));
        }
        let mut next = Lab::new(&config);
        next.run(20, &[]);
        assert!(next.own_claim().held() && next.view().maintenance);
        assert!(
            next.own_claim().epoch >= config.logged_epoch,
            "the clock is behind"
        );
        assert_eq!(next.gate().unwrap().1, Instant::NEVER);
    }
}

#[test]
fn voter_confirms_a_reservation_only_once_it_is_on_disk() {
    let mut lab = Lab::new(&test_config(3));
    lab.saves = false;
    lab.claim(1, 5 << 8 | 1, 1, HELD | Claim::RESERVED);
    lab.run(100, &[1, 2]);
    assert!(lab.own_claim().candidate == 1 && !lab.own_claim().is_reserved());
    lab.saves = true;
    lab.run(110, &[1, 2]);
    assert!(lab.own_claim().is_reserved());
    let config = Config {
        persistent: lab.view().persistent_state(),
        ..test_config(3)
    };

    // The next incarnation has only the persistent state.
    let mut next = Lab::new(&config);
    next.run(5_000, &[2]);
    assert_eq!(next.reason(), Some(Reason::Reserved));
    next.claim(2, 6 << 8 | 2, 2, 0);
    next.run(5_100, &[2]);
    assert_eq!(next.own_claim().epoch, 0, "its vote belongs to node 1");
    next.command(1, OperatorCommand::Maintenance(false));
    next.run(15_200, &[2]);
    assert_eq!(next.replies(), [(1, CommandReply::Refused(Refusal::Reserved))]);
    next.command(2, OperatorCommand::EndMaintenanceWithout(id(2)));
    next.command(3, OperatorCommand::EndMaintenanceWithout(id(1)));
    next.run(15_300, &[2]);
    assert_eq!(
        next.replies()[1..],
        vec![
            (2, CommandReply::Refused(Refusal::Reachable)),
            (3, CommandReply::Done)
        ]
    );
    assert_eq!(next.own_claim().candidate, 2);
}

#[test]
fn ending_maintenance_without_a_node_drops_its_reservation() {
    let lab = in_maintenance();
    let mut next = Lab::new(&Config {
        persistent: lab.view().persistent_state(),
        left_open: GroupSet(1),
        ..test_config(3)
    });
    next.run(20, &[]);
    let without = Maintenance {
        number: next.view().maintenance_command.number + 1,
        abandoned_nodes: NodeSet(1),
    };
    next.beat(1).maintenance = without;
    next.beat(1).votes_version += 1;
    next.run(100, &[1, 2]);
    assert!(!next.own_claim().is_reserved() && !next.own_claim().held());
}

#[test]
fn reservation_for_the_newest_data_lasts_until_it_is_ended() {
    let mut lab = Lab::holding(&test_config(3), &[1, 2]);
    lab.command(1, OperatorCommand::Reserve(GroupId::FIRST));
    lab.run(130, &[1]);
    assert_eq!(lab.replies(), [(1, CommandReply::Done)]);
    assert!(lab.own_claim().is_reserved() && !lab.view().maintenance);
    let config = Config {
        persistent: lab.view().persistent_state(),
        ..test_config(3)
    };
    let mut next = Lab::new(&config);
    next.run(3_000, &[1, 2]);
    assert!(
        next.own_claim().is_reserved(),
        "this is still the node to wait for"
    );
    lab.command(2, OperatorCommand::Unreserve(GroupId::FIRST));
    lab.run(200, &[1, 2]);
    assert!(!lab.own_claim().is_reserved() && lab.gate().unwrap().1 < at(300));

    // Maintenance in between changes nothing.
    let mut lab = Lab::holding(&test_config(3), &[1, 2]);
    lab.command(1, OperatorCommand::Reserve(GroupId::FIRST));
    lab.command(2, OperatorCommand::Maintenance(true));
    lab.run(130, &[1, 2]);
    lab.command(3, OperatorCommand::Maintenance(false));
    lab.claim(1, lab.own_claim().epoch, 0, WANT | Claim::RESERVED);
    lab.run(200, &[1, 2]);
    assert!(
        lab.own_claim().is_reserved() && lab.own_claim().held(),
        "no other node may serve it, even on request"
    );
    lab.command(4, OperatorCommand::Standby(None));
    assert_eq!(
        lab.replies().last(),
        Some(&(4, CommandReply::Refused(Refusal::NewestData)))
    );

    let mut other = Lab::new(&test_config(3));
    other.command(1, OperatorCommand::Reserve(GroupId::FIRST));
    assert_eq!(other.replies(), [(1, CommandReply::Refused(Refusal::NotHeld))]);
}
