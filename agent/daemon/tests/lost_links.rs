//! Tests the realtime thread when the interface of its only heartbeat link disappears. The other of the two
//! nodes takes over, so this one must give up its lease.

#![allow(clippy::unwrap_used, reason = "tests")]

mod common;

use agent_core::{Change, LeaseReason};
use agent_daemon::addresses::jobs::{AddressReport, AddressResult, Job, Task};
use agent_daemon::channels::thread_events::Occurrence;
use agent_daemon::heartbeat::links::LinkChange;
use common::{Agent, holder_and_standby, run_until};

#[test]
fn one_of_two_nodes_that_can_send_nothing_loses_its_lease() {
    let (mut holder, mut standby) = holder_and_standby(46_971);
    assert_eq!(next_lease(&mut holder, &mut standby), (true, LeaseReason::Majority));
    confirm_address(&mut holder);
    assert!(holder.monitor.changes.send(LinkChange::Sockets { position: 0, sockets: None }).is_ok());
    assert_eq!(next_lease(&mut holder, &mut standby), (false, LeaseReason::SendFailed));
    assert_eq!(next_lease(&mut standby, &mut holder), (true, LeaseReason::TieBreak));
}

/// Answers in place of the address thread. Otherwise the job times out, which also ends the lease.
fn confirm_address(holder: &mut Agent) {
    let Job { address, task, .. } = holder.jobs.take().unwrap();
    let Task::Acquire { attempt } = task else { panic!("unexpected job: {task:?}") };
    let outcome = AddressResult::Acquired { attempt, result: Ok(()) };
    assert!(holder.outcomes.send(AddressReport { address, outcome }).is_ok());
}

/// Runs both until `one` gains or loses its lease.
fn next_lease(one: &mut Agent, other: &mut Agent) -> (bool, LeaseReason) {
    let mut lease = None;
    run_until(&mut [one, other], |agents| {
        while let Some(message) = agents[0].notes.take() {
            if let Occurrence::Core(Change::Lease { held, reason, .. }) = message.what {
                lease = Some((held, reason));
                return true;
            }
        }
        false
    });
    lease.unwrap()
}
