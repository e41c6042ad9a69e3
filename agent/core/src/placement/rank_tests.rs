//! Tests the order of the nodes. `node/tests/lease.rs` tests the elections that follow from it.

use agent_common::{Fault, Health};

use super::{Difference, Rank};

const BEST: Rank = Rank {
    health: Health::GOOD,
    has_minor_checks: false,
    score: 1,
    position: Some(0),
};

fn with(rank: Rank, difference: Difference) -> Rank {
    let faulty = |fault| rank.with_health(rank.health.with(fault, true));
    let failing = |weight, has_minor_checks| Rank {
        has_minor_checks,
        ..rank.with_health(rank.health.with_failed_weight(weight))
    };
    match difference {
        Difference::Down => faulty(Fault::Down),
        Difference::Unreachable => faulty(Fault::Unreachable),
        Difference::Checks => failing(100, false),
        Difference::MissingVip => faulty(Fault::MissingVip),
        Difference::PartlyUnreachable => faulty(Fault::PartlyUnreachable),
        Difference::MinorChecks => failing(5, true),
        Difference::Standby => faulty(Fault::Standby),
        Difference::PingGroups => Rank { score: 0, ..rank },
        Difference::Lossy => faulty(Fault::Lossy),
        Difference::Prefer => Rank {
            position: Some(1),
            ..rank
        },
    }
}

#[test]
fn the_first_difference_outweighs_all_later_ones() {
    assert!(Difference::ALL.is_sorted());
    let mut milder = BEST;
    for difference in Difference::ALL.into_iter().rev() {
        let worse = with(BEST, difference);
        assert_eq!(
            [worse.behind(milder), milder.behind(worse)],
            [Some(difference), None]
        );
        assert!(
            milder.precedes(worse) && !worse.precedes(milder),
            "{difference:?}"
        );
        milder = with(milder, difference);
    }
}

#[test]
fn a_shared_fault_decides_nothing() {
    for shared in &Difference::ALL[..Difference::ALL.len() - 2] {
        let both = with(BEST, *shared);
        assert_eq!(both.behind(both), None);
        assert_eq!(
            with(both, Difference::Lossy).behind(both),
            Some(Difference::Lossy),
            "{shared:?}"
        );
    }
}

#[test]
fn a_past_fault_wins_an_election_but_justifies_no_switchover() {
    let present = with(BEST, Difference::Checks);
    let past = with(
        present.with_health(present.health.on_probation()),
        Difference::Prefer,
    );
    assert!(past.precedes(present) && !present.precedes(past));
    assert_eq!(present.worse_than(past), None);
}
