//! Tests the VIP state machine: its transition table, operation numbers, timeouts and backoff.

use core::time::Duration;

use super::AddressEvent::{Done, Fail, Found, Overdue, Repair, Start, Stop};
use super::AddressState::{self, Failed, Held, Pending, Released};
use super::Operation::{Acquire, Release};
use super::{
    ACQUIRE_TRIES_MAX, Address, BACKOFF_GIVEN_UP, BACKOFF_INITIAL, BACKOFF_MAX, OPERATION_TIMEOUT, Operation,
    REPAIR_INTERVAL, backoff,
};
use crate::base::{Failure, Instant, START as NOW};

const PAST: Instant = Instant(1);
const LATER: Instant = Instant(2_000_000_000);

fn pending(operation: Operation, tries: u32) -> AddressState {
    Pending {
        operation,
        tries,
        until: NOW.after(OPERATION_TIMEOUT),
    }
}

const fn failed(operation: Operation, tries: u32, retry_at: Instant) -> AddressState {
    Failed {
        operation,
        tries,
        retry_at,
    }
}

#[test]
fn transition_table() {
    let due = failed(Acquire, 1, PAST);
    let backing_off = failed(Acquire, 1, LATER);
    let after_first = NOW.after(BACKOFF_INITIAL);
    let spent = failed(Acquire, ACQUIRE_TRIES_MAX, NOW.after(BACKOFF_GIVEN_UP));
    let spent_due = failed(Acquire, ACQUIRE_TRIES_MAX, PAST);
    let stuck = failed(Release, 1, LATER);
    let stuck_due = failed(Release, 1, PAST);
    let stuck_first = failed(Release, 1, after_first);
    let events = [Start, Stop, Done, Fail, Overdue, Repair, Found];
    #[rustfmt::skip]
    let table = [
        (Released,     [pending(Acquire, 0), Released,     Released, Released,   Released,    Released,     Held]),
        (pending(Acquire, 0), [pending(Acquire, 0), pending(Release, 0), Held,     failed(Acquire, 1, after_first), spent, pending(Acquire, 0), pending(Acquire, 0)]),
        (Held,         [Held,         pending(Release, 0), Held,     Held,       Held,        pending(Acquire, 0), Held]),
        (pending(Release, 0), [pending(Release, 0), pending(Release, 0), Released, stuck_first, stuck_first, pending(Release, 0), pending(Release, 0)]),
        (due,          [pending(Acquire, 1), pending(Release, 0), due,      due,        due,         due,          due]),
        (backing_off,      [backing_off,      pending(Release, 0), backing_off,  backing_off,    backing_off,     backing_off,      backing_off]),
        (spent,        [spent,        pending(Release, 0), spent,    spent,      spent,       spent,        spent]),
        (spent_due,    [pending(Acquire, 0), pending(Release, 0), spent_due, spent_due, spent_due,   spent_due,    spent_due]),
        (stuck,        [pending(Acquire, 0), stuck,        stuck,    stuck,      stuck,       stuck,        stuck]),
        (stuck_due,    [pending(Acquire, 0), pending(Release, 1), stuck_due, stuck_due, stuck_due,   stuck_due,    stuck_due]),
    ];
    for (state, claim) in table {
        for (event, expected) in events.into_iter().zip(claim) {
            assert_eq!(state.on(event, NOW, PAST), expected, "{state:?} {event:?}");
        }
    }
    assert_eq!(Held.on(Repair, NOW, LATER), failed(Acquire, 0, LATER));
}

#[test]
fn repairs_are_bounded_in_rate() {
    let mut address = Address::new();
    let mut now = NOW;
    let mut acquired = 0;
    address.handle(Start, now);
    // Another program removes the VIP every 100 us, for a second.
    for _ in 0..10_000 {
        now = now.after(Duration::from_micros(100));
        address.handle(Done, now);
        address.vanished();
        acquired += u32::from(address.repair(now).is_some());
        acquired += u32::from(address.handle(Start, now).is_some());
    }
    let bound =
        2 * u32::try_from(Duration::from_secs(1).as_millis() / REPAIR_INTERVAL.as_millis()).unwrap() + 2;
    assert!((5..=bound).contains(&acquired), "{acquired} repairs");
}

#[test]
fn operation_without_a_result_times_out() {
    let mut address = Address::new();
    address.handle(Start, NOW);
    assert_eq!(address.next_wakeup(true), NOW.after(OPERATION_TIMEOUT));
    assert_eq!(address.expire(Instant(address.next_wakeup(true).0 - 1)), None);
    assert_eq!(address.expire(address.next_wakeup(true)), Some(ACQUIRE_TRIES_MAX));
    assert!(address.is_given_up() && !address.is_stuck());
    let later = NOW.after(OPERATION_TIMEOUT);
    address.handle(Stop, later);
    assert!(!address.is_stuck(), "it is only being released");
    assert_eq!(address.expire(later.after(OPERATION_TIMEOUT)), Some(1));
    assert!(address.is_stuck());
}

#[test]
fn result_of_an_earlier_operation_is_ignored() {
    let mut address = Address::new();
    let (_, first) = address.handle(Start, NOW).unwrap();
    let (_, second) = address.handle(Stop, NOW).unwrap();
    assert_ne!(first, second);
    address.complete(Acquire, first, Ok(()), NOW);
    assert_eq!(address.state, pending(Release, 0));
    address.complete(Release, first, Ok(()), NOW);
    assert_eq!(address.state, pending(Release, 0));
    address.complete(Acquire, second, Ok(()), NOW);
    assert_eq!(address.state, pending(Release, 0));
    address.complete(Release, second, Ok(()), NOW);
    assert_eq!(address.state, Released);
}

#[test]
fn adding_a_vip_fails_after_the_retry_limit() {
    let mut address = Address::new();
    let mut now = NOW;
    let mut tries = 0;
    while !address.is_given_up() {
        if let Some((Acquire, attempt)) = address.handle(Start, now) {
            tries += 1;
            address.complete(Acquire, attempt, Err(Failure::TimedOut), now);
        }
        now = address.next_wakeup(true);
    }
    assert_eq!(tries, ACQUIRE_TRIES_MAX);
}

#[test]
fn failing_release_is_retried_forever_with_a_bounded_backoff() {
    let mut address = Address::new();
    address.handle(Found, NOW);
    address.handle(Stop, NOW);
    let mut now = NOW;
    for _ in 0..100 {
        address.handle(Fail, now);
        assert!(address.is_stuck());
        assert!(address.next_wakeup(true) > now && address.next_wakeup(true) <= now.after(BACKOFF_MAX));
        now = address.next_wakeup(true);
        assert!(address.handle(Stop, now).is_some());
        assert!(address.is_stuck());
    }
    address.handle(Done, now);
    assert!(!address.is_stuck());
}

#[test]
fn backoff_grows_up_to_its_limit() {
    assert_eq!(backoff(1), BACKOFF_INITIAL);
    assert_eq!(backoff(2), BACKOFF_INITIAL * 4);
    assert_eq!(backoff(u32::MAX), BACKOFF_MAX);
}
