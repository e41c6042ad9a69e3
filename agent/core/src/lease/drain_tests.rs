//! Tests the transitions of a drain.

use super::DrainOutcome::{
    Blocked, Cancelled, Deadline, Finished, Lost, Moved, NoGate, NoHolder, Refused, Returned,
};
use super::DrainState::{Arming, Draining, Ended, Idle, Resetting};
use super::Tenure::{Holds, Prepares, Releases, Without};
use super::*;
use crate::base::{START, id};

const ID: DrainId = DrainId(START.0);
const DURATION: Duration = Duration::from_secs(30);
const UNTIL: Instant = START.after(DURATION);
const BETA: NodeSet = NodeSet(0b10);
const ARMING: DrainState = Arming { id: ID };
const DRAINING: DrainState = Draining { id: ID, until: UNTIL };
const NOTHING: DrainReport = DrainReport {
    id: ID,
    armed: NodeSet::EMPTY,
    refused: NodeSet::EMPTY,
    blocked: NodeSet::EMPTY,
    is_empty: false,
    is_quiet: false,
};

const fn inputs(tenure: Tenure, now: Instant) -> Inputs {
    Inputs {
        tenure,
        duration: DURATION,
        deadtime: Duration::ZERO,
        has_gate: true,
        is_superseded: false,
        now,
    }
}

const fn ended(outcome: DrainOutcome) -> DrainState {
    Ended { id: ID, outcome }
}

const fn resetting(outcome: DrainOutcome, since: Instant) -> DrainState {
    Resetting {
        id: ID,
        until: since.after(RESET_TIME),
        outcome,
    }
}

#[test]
fn transition_table() {
    let on_beta = Without(Some(id(1)));
    let armed = DrainReport {
        armed: BETA,
        ..NOTHING
    };
    let outdated = DrainReport {
        id: DrainId(1),
        ..armed
    };
    let blocked = DrainReport {
        blocked: BETA,
        ..NOTHING
    };
    let refused = DrainReport {
        refused: BETA,
        ..NOTHING
    };
    let empty = DrainReport {
        is_empty: true,
        ..armed
    };
    let quiet = DrainReport {
        is_quiet: true,
        ..armed
    };
    let done = DrainReport {
        is_quiet: true,
        ..empty
    };
    #[rustfmt::skip]
    let table = [
        (Idle, NOTHING, Prepares, START, ARMING),
        (Idle, armed, Releases, START, Idle),
        (ended(Finished), NOTHING, Prepares, START, ARMING),
        (ARMING, armed, Holds, START, Idle),
        (ARMING, armed, Without(None), START, Idle),
        (ARMING, armed, Releases, START, DRAINING),
        (ARMING, outdated, Releases, START, ended(Refused)),
        (ARMING, blocked, Releases, START, ended(Blocked)),
        (DRAINING, empty, on_beta, START, DRAINING),
        (DRAINING, quiet, on_beta, START, DRAINING),
        (DRAINING, done, Without(None), START, DRAINING),
        (DRAINING, done, on_beta, START, ended(Finished)),
        (DRAINING, empty, on_beta, UNTIL, ended(Finished)),
        (DRAINING, quiet, on_beta, UNTIL, ended(Deadline)),
        (DRAINING, armed, Holds, START, ended(Returned)),
        (DRAINING, refused, on_beta, START, resetting(Refused, START)),
        (DRAINING, armed, Without(Some(id(2))), START, resetting(Refused, START)),
        (DRAINING, blocked, on_beta, Instant(UNTIL.0 - 1), resetting(Blocked, UNTIL.before(RESET_TIME))),
        (resetting(Moved, START), NOTHING, on_beta, START, resetting(Moved, START)),
        (resetting(Moved, START), NOTHING, on_beta, START.after(RESET_TIME), ended(Moved)),
        (resetting(Moved, START), NOTHING, Holds, START, ended(Moved)),
    ];
    for (state, report, tenure, now, expected) in table {
        let mut drain = Drain::from_state(state, BETA);
        drain.handle_report(report);
        drain.advance(inputs(tenure, now));
        assert_eq!(drain.state, expected, "{state:?} {report:?} {tenure:?}");
        assert!(drain.deadline() > now);
    }
}

#[test]
fn a_drain_needs_its_successor_a_gate_and_a_unique_id() {
    let on_beta = inputs(Without(Some(id(1))), START);
    let late = START.after(ELECTION_TIME);
    for (steps, expected) in [
        (
            [on_beta, inputs(Without(Some(id(2))), START)],
            resetting(Moved, START),
        ),
        (
            [inputs(Without(None), START), inputs(Without(None), late)],
            resetting(NoHolder, late),
        ),
        ([on_beta, inputs(Without(None), late)], DRAINING),
        (
            [
                on_beta,
                Inputs {
                    has_gate: false,
                    ..on_beta
                },
            ],
            ended(NoGate),
        ),
        (
            [
                on_beta,
                Inputs {
                    is_superseded: true,
                    ..on_beta
                },
            ],
            ended(Lost),
        ),
    ] {
        let mut drain = Drain::from_state(DRAINING, NodeSet(0b110));
        steps.into_iter().for_each(|step| drain.advance(step));
        assert_eq!(drain.state, expected);
    }
}

#[test]
fn a_cancellation_does_not_affect_a_later_drain() {
    let mut drain = Drain::from_state(Idle, NodeSet::EMPTY);
    drain.cancel();
    drain.advance(inputs(Prepares, START));
    assert!(drain.awaits_any(BETA, START) && !drain.awaits_any(BETA, drain.deadline()));
    drain.handle_report(DrainReport {
        armed: BETA,
        ..NOTHING
    });
    assert!(!drain.awaits_any(BETA, START));
    drain.advance(inputs(Releases, START));
    drain.advance(inputs(Without(None), START));
    assert_eq!(drain.state, DRAINING);
    drain.cancel();
    drain.advance(inputs(Without(None), START));
    assert_eq!(drain.state, resetting(Cancelled, START));
}
