//! Checks that the running realtime loop does not allocate. Two loops exchange heartbeats over loopback
//! sockets under a counting allocator; one stops, and the other declares it dead and starts the failover.

#![allow(clippy::unwrap_used, reason = "tests")]

mod common;

use std::assert_matches;
use std::sync::Arc;

use agent_common::GroupId;
use agent_core::{PeerState, ServicesReport, ServicesState};
use agent_daemon::addresses::jobs::Task;
use agent_daemon::channels::commands::Command;
use agent_daemon::heartbeat::links::LinkChange;
use common::{Agent, DEADTIME, agent, allocations, peer_states, run_until};

const PORT: u16 = 46_950;
const OTHER_PORT: u16 = 46_953;
const SILENT_PORT: u16 = 46_956;
const SERVICES_PORT: u16 = 46_960;

#[test]
fn heartbeats_and_a_failover_allocate_nothing() {
    let (mut alpha, mut beta) = (agent(0, 5, PORT), agent(1, 5, PORT));
    run_until(&mut [&mut alpha, &mut beta], |agents| agents.iter().all(|agent| agent.received() >= 20));
    assert!(peer_states(&mut beta).contains(&PeerState::Up));

    let before = allocations();
    run_until(&mut [&mut alpha, &mut beta], |agents| agents.iter().all(|agent| agent.received() >= 220));
    let steady = allocations() - before;
    assert!(beta.sent() >= 200 && beta.stats.lateness.read().0.iter().sum::<u64>() >= 200);

    let keys = Arc::new(common::keyring());
    let before = allocations();
    assert!(beta.commands.send(Command::Keys(Arc::clone(&keys))).is_ok());
    run_until(&mut [&mut alpha, &mut beta], |agents| agents.iter().all(|agent| agent.received() >= 260));
    let reload = allocations() - before;
    assert_eq!(Arc::strong_count(&keys), 1, "the loop has not taken the keys");

    // After a stall of a few keepalives, both nodes campaign, and beta may win.
    run_until(&mut [&mut alpha, &mut beta], |agents| agents.iter().any(|agent| agent.jobs.peek().is_some()));
    let standby = if alpha.jobs.peek().is_some() { &mut beta } else { &mut alpha };

    // The holder sends no more heartbeats.
    let before = allocations();
    run_until(&mut [standby], |agents| agents.iter().all(|agent| agent.jobs.peek().is_some()));
    let takeover = allocations() - before;
    assert!(peer_states(standby).contains(&PeerState::Dead));
    assert_matches!(standby.jobs.take().map(|job| job.task), Some(Task::Acquire { .. }));
    assert_eq!(standby.stats.overshoot.read().0.iter().sum::<u64>(), 1);

    let before = allocations();
    drop(std::hint::black_box(vec![1u8; 16]));
    assert_eq!(allocations() - before, 2, "the allocation counter works");
    assert_eq!((steady, reload, takeover), (0, 0, 0));
}

#[test]
fn exchanging_commands_and_reports_with_the_services_thread_allocates_nothing() {
    let mut alpha = common::agent_with_services(0, 5, SERVICES_PORT);
    let before = allocations();
    run_until(&mut [&mut alpha], |agents| agents[0].services.orders.read().commands[0].0 != 0);
    let (number, _) = alpha.services.orders.get().commands[0];
    let stopped = ServicesReport { number, state: ServicesState::Stopped, ..ServicesReport::default() };
    alpha.services.report(GroupId::FIRST, stopped);
    alpha.rt.run_once();
    assert_eq!(allocations() - before, 0);
    assert_ne!(alpha.services.orders.get().states.at, agent_core::Instant::ZERO);
}

/// The links thread opens and closes the sockets; the loop only uses and returns them.
#[test]
fn replacing_sockets_does_not_allocate() {
    let (mut alpha, mut beta) = (agent(0, 5, OTHER_PORT), agent(1, 5, OTHER_PORT));
    run_until(&mut [&mut alpha, &mut beta], |agents| agents.iter().all(|agent| agent.received() >= 20));

    let before = allocations();
    assert!(alpha.monitor.changes.send(LinkChange::Sockets { position: 0, sockets: None }).is_ok());
    alpha.rt.run_once();
    let sockets = alpha.monitor.returned.take();
    assert!(sockets.is_some());
    let sent = alpha.sent();
    let silent = beta.received();
    run_until(&mut [&mut alpha, &mut beta], |agents| agents[1].sent() > 100);
    assert_eq!(alpha.sent(), sent, "no socket is open");
    assert!(beta.received() <= silent + 5, "only frames in flight arrive");

    assert!(alpha.monitor.changes.send(LinkChange::Sockets { position: 0, sockets }).is_ok());
    run_until(&mut [&mut alpha, &mut beta], |agents| agents[1].received() > silent + 50);
    assert_eq!(allocations() - before, 0);
    assert!(alpha.monitor.returned.take().is_none(), "there were no sockets to return");
}

#[test]
fn a_node_in_a_drill_keeps_receiving_and_resumes_by_itself() {
    let (mut alpha, mut beta) = (agent(0, 5, SILENT_PORT), agent(1, 5, SILENT_PORT));
    run_until(&mut [&mut alpha, &mut beta], |agents| agents.iter().all(|agent| agent.received() >= 20));
    peer_states(&mut beta);

    let before = allocations();
    assert!(alpha.commands.send(Command::Mute(2 * DEADTIME)).is_ok());
    alpha.rt.run_once();
    let (sent, received) = (alpha.sent(), alpha.received());
    let has_died = |agents: &mut [&mut Agent]| agents[1].stats.overshoot.read().0.iter().sum::<u64>() > 0;
    run_until(&mut [&mut alpha, &mut beta], has_died);
    assert_eq!(alpha.sent(), sent);
    assert!(alpha.received() > received, "alpha still receives from beta");
    run_until(&mut [&mut alpha, &mut beta], |agents| agents[0].sent() > sent + 50);
    assert_eq!(allocations() - before, 0);
    assert!(peer_states(&mut beta).ends_with(&[PeerState::Dead, PeerState::Up]));
    let states = peer_states(&mut alpha);
    assert!(!states.contains(&PeerState::Dead), "{states:?}");
}
