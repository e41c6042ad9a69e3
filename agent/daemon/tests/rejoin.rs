//! Tests a node whose incarnation went backwards (restored disk, clock set back). Its peer rejects the frames
//! of the lower incarnation and reports the higher one in its acks; the node then rejoins with an incarnation
//! above both.

#![allow(clippy::unwrap_used, reason = "tests")]

mod common;

use std::assert_matches;
use std::sync::atomic::Ordering;

use agent_common::Reject;
use agent_core::PeerState;
use agent_daemon::addresses::jobs::Task;
use agent_daemon::heartbeat::rt::ExitReason;
use common::{agent, agent_with_services, peer_states, run_until};

/// First of three ports, since the tests run in parallel.
const PORT: u16 = 46_981;

/// Runs both agents until the loop of the first one must exit, and returns why.
fn run_to_exit(agent: &mut common::Agent, peer: &mut common::Agent) -> ExitReason {
    let mut reason = None;
    run_until(&mut [peer], |_| {
        agent.rt.run_once();
        reason = agent.rt.exit_reason();
        reason.is_some()
    });
    reason.unwrap()
}

#[test]
fn a_node_with_a_lower_incarnation_rejoins_with_a_higher_one() {
    let (mut alpha, mut beta) = (agent(0, 5, PORT), agent(1, 5, PORT));
    run_until(&mut [&mut alpha, &mut beta], |agents| agents.iter().all(|agent| agent.received() >= 20));
    drop(alpha);

    let mut again = agent(0, 3, PORT);
    let refused =
        |agent: &common::Agent| agent.stats.socket[Reject::Incarnation.index()].load(Ordering::Relaxed);
    run_until(&mut [&mut again, &mut beta], |agents| agents[0].received() > 0 && refused(agents[1]) > 0);
    assert_eq!(run_to_exit(&mut again, &mut beta), ExitReason::StaleIncarnation(6));

    // Whatever the old incarnation may have held is released before the new one decides anything.
    while again.jobs.take().is_some() {}
    again.rt.reinitialize(6).unwrap();
    assert_matches!(again.jobs.take().map(|job| job.task), Some(Task::Release { .. }));

    peer_states(&mut again);
    let before = (again.received(), beta.received());
    run_until(&mut [&mut again, &mut beta], |agents| {
        agents[0].received() >= before.0 + 20 && agents[1].received() >= before.1 + 20
    });
    assert!(peer_states(&mut again).contains(&PeerState::Up));
}

/// The executor identifies commands by number, so those of a new incarnation must have new numbers.
#[test]
fn service_commands_get_new_numbers_after_a_rejoin() {
    let mut agent = agent_with_services(0, 5, PORT + 2);
    let latest_command = |agent: &mut common::Agent| agent.services.orders.read().commands[0];
    run_until(&mut [&mut agent], |agents| latest_command(agents[0]).0 != 0);
    let before = latest_command(&mut agent);
    agent.rt.reinitialize(6).unwrap();
    run_until(&mut [&mut agent], |agents| latest_command(agents[0]) != before);
    assert_eq!(latest_command(&mut agent).1, before.1, "both incarnations stop the services");
}

/// The generation went back by one start: the incarnation number is reused, and its heartbeats, whose
/// sequence numbers restart, look like replays.
#[test]
fn a_node_with_a_reused_incarnation_rejoins_with_a_higher_one() {
    let (mut alpha, mut beta) = (agent(0, 5, PORT + 1), agent(1, 5, PORT + 1));
    run_until(&mut [&mut alpha, &mut beta], |agents| agents.iter().all(|agent| agent.received() >= 200));
    drop(alpha);

    let mut again = agent(0, 5, PORT + 1);
    let refused = |agent: &common::Agent| agent.stats.socket[Reject::TooOld.index()].load(Ordering::Relaxed);
    run_until(&mut [&mut again, &mut beta], |agents| agents[0].received() > 0 && refused(agents[1]) > 0);
    assert_eq!(run_to_exit(&mut again, &mut beta), ExitReason::StaleIncarnation(6));
}
