//! Tests the realtime thread when another thread has exited. Without the control thread the agent cannot be
//! stopped, and without the takeover thread no virtual IP can be released: either way, it exits. Also tests
//! that no restart begins while the `links` thread is busy.

#![allow(clippy::unwrap_used, reason = "tests")]

mod common;

use agent_core::{CommandReply, PeerState};
use agent_daemon::channels::commands::{Command, PauseReason};
use agent_daemon::channels::thread_events::Occurrence;
use agent_daemon::heartbeat::rt::ExitReason;
use common::{agent, holder_and_standby, peer_states, run_until};

/// Number of heartbeats that announce a shutdown.
const LEAVING_SENDS: u8 = 3;

#[test]
fn node_leaves_gracefully_if_the_control_thread_exits() {
    let (mut holder, standby) = holder_and_standby(46_961);
    peer_states(&mut holder);

    let common::Agent { mut rt, commands, jobs, .. } = standby;
    assert_eq!(jobs.peek(), None, "the standby has no address to release");
    drop(commands);
    assert_eq!(rt.run(), ExitReason::Finished);
    let received = holder.received();
    run_until(&mut [&mut holder], |agents| agents[0].received() >= received + u64::from(LEAVING_SENDS));
    assert!(peer_states(&mut holder).contains(&PeerState::Leaving));
}

#[test]
fn agent_exits_at_once_if_the_takeover_thread_exits() {
    let alpha = agent(0, 5, 46_962);
    let common::Agent { mut rt, jobs, commands, .. } = alpha;
    drop(jobs);
    assert_eq!(rt.run(), ExitReason::AddressThreadExited);
    drop(commands);
}

#[test]
fn a_restart_begins_when_the_links_thread_is_idle() {
    let (mut alpha, mut beta) = (agent(0, 5, 46_963), agent(1, 5, 46_963));
    run_until(&mut [&mut alpha, &mut beta], |agents| agents.iter().all(|agent| agent.received() >= 20));
    assert!(alpha.monitor.begin_work());
    let purpose = PauseReason::Restart;
    assert!(alpha.commands.send(Command::Pause { ticket: 7, purpose }).is_ok());
    let mut is_acknowledged = false;
    while !is_acknowledged {
        let received = beta.received();
        run_until(&mut [&mut alpha, &mut beta], |agents| agents[1].received() > received);
        while let Some(message) = alpha.notes.take() {
            is_acknowledged |=
                matches!(message.what, Occurrence::Answer { ticket: 7, answer: CommandReply::Done });
        }
    }
    assert_eq!(alpha.rt.exit_reason(), None);
    let received = beta.received();
    run_until(&mut [&mut alpha, &mut beta], |agents| agents[1].received() >= received + 20);
    assert_eq!(alpha.rt.exit_reason(), None, "alpha keeps sending while it waits");
    alpha.monitor.end_work();
    assert_eq!(alpha.rt.exit_reason(), Some(ExitReason::Paused(purpose)));
    assert!(!alpha.monitor.begin_work(), "the links thread begins something during the pause");
}
