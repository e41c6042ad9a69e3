//! Tests the grace period: a node that runs exclusive services may be unreachable for a while before its
//! groups fail over or it is fenced. If it returns in time, its services keep running.

use core::time::Duration;
use std::vec;
use std::vec::Vec;

use agent_common::{Claim, NodeSet, NodeState};

use super::lab::{HELD, LAST_RESORT, Lab, WANT};
use crate::base::*;

const RUNS: u8 = HELD | Claim::MIGHT_RUN;
/// Milliseconds.
const GRACE: u64 = 1_000;

fn config(services: ServicesKind) -> Config {
    let mut config = test_config(3);
    config.groups[0].services = services;
    config.fencing.nodes = NodeSet(0b111);
    config
        .nodes
        .iter_mut()
        .for_each(|node| node.grace = Duration::from_millis(GRACE));
    config
}

/// Lets node 2 hold the group and fail. Returns the milliseconds from its last heartbeat to this node's
/// campaign.
fn campaign_delay(config: &Config, flags: u8, state: NodeState) -> u64 {
    let mut lab = Lab::new(config);
    lab.claim(2, 5, 2, flags);
    lab.run(50, &[1, 2]);
    if config.groups[0].services != ServicesKind::None {
        lab.report(ServicesState::Stopped);
    }
    lab.run(95, &[1, 2]);
    lab.beat(2).state = state;
    lab.run(100, &[1, 2]);
    assert_eq!(lab.own_claim().candidate, 2);
    while lab.own_claim().candidate == 2 {
        lab.run_for(5, &[1]);
        assert!(lab.now < 5_000, "never: {:?}", lab.reason());
    }
    lab.now - 100
}

#[test]
fn only_a_node_that_can_continue_exclusive_services_gets_a_grace_period() {
    use NodeState::{Leaving, Standby, Up};
    use ServicesKind::{Exclusive, None, Ordinary};
    let cannot_serve = RUNS | WANT | LAST_RESORT;
    #[rustfmt::skip]
    let table = [
        (Exclusive, RUNS,        Up,      true,  "it runs the services"),
        (Exclusive, RUNS | WANT, Up,      true,  "also on standby"),
        (Exclusive, HELD,        Up,      false, "the services do not run"),
        (Exclusive, cannot_serve,     Up,      false, "it cannot serve"),
        (Exclusive, RUNS,        Standby, false, "it is shutting down"),
        (Exclusive, RUNS,        Leaving, false, "it has left"),
        (Ordinary,  RUNS,        Up,      false, "the services are not exclusive"),
        (None,      HELD,        Up,      false, "there are no services"),
    ];
    for (services, flags, state, is_waited_for, why) in table {
        let after = campaign_delay(&config(services), flags, state);
        let expected = if is_waited_for { GRACE..GRACE + 20 } else { 50..80 };
        assert!(expected.contains(&after), "{why}: {after} ms");
    }
}

#[test]
fn vote_is_freed_exactly_when_the_grace_period_ends() {
    let mut lab = Lab::new(&config(ServicesKind::Exclusive));
    lab.run(5, &[1, 2]);
    lab.claim(2, 5, 2, RUNS);
    lab.run(100, &[1, 2]);
    // Node 1 campaigns at the deadtime, without a grace period.
    lab.claim(1, 700, 1, 0);
    lab.run(100 + GRACE - 5, &[1]);
    assert_eq!(lab.own_claim().candidate, 2);
    lab.run(100 + GRACE + 5, &[]);
    assert_eq!(
        lab.own_claim().candidate,
        1,
        "a timer frees the vote, without any heartbeat"
    );
}

/// Returns a lab in which node 0 runs the services, at 100 ms and about to be partitioned.
fn cut_off(config: &Config) -> Lab {
    let mut lab = Lab::voting(config);
    lab.run(5, &[1, 2]);
    lab.report(ServicesState::Stopped);
    lab.run(60, &[1, 2]);
    lab.complete_ops();
    lab.report(ServicesState::Running);
    lab.run(100, &[1, 2]);
    assert_eq!(lab.group(), (GroupState::Serving, None));
    lab.actions.clear();
    lab
}

#[test]
fn holder_that_returns_in_time_keeps_its_services_running() {
    let mut lab = cut_off(&config(ServicesKind::Exclusive));
    lab.run(100 + GRACE, &[]);
    assert_eq!(
        (lab.lost(), lab.gate().unwrap().1),
        (vec![LeaseReason::Expired], Instant::ZERO),
        "the lease has really expired"
    );
    lab.run_for(20, &[1, 2]);
    assert_eq!(
        (lab.group(), lab.services_command()),
        ((GroupState::Serving, None), None)
    );
    assert!(lab.own_claim().held() && lab.gate().unwrap().1 > at(lab.now));
}

#[test]
fn holder_stops_its_services_after_the_grace_period_or_when_replaced() {
    let stops = |lab: &Lab| {
        lab.services_command()
            .is_some_and(|(command, _)| command == ServicesCommand::Stop)
    };
    let mut lab = cut_off(&config(ServicesKind::Exclusive));
    lab.run(160 + GRACE, &[]);
    assert!(stops(&lab));
    let mut lab = cut_off(&config(ServicesKind::Exclusive));
    lab.run(200, &[]);
    lab.claim(1, 1 << 50, 1, HELD);
    lab.run(210, &[1]);
    assert!(stops(&lab));
}

#[test]
fn watchdog_limits_the_grace_period_to_half_the_stop_timeout() {
    let mut config = config(ServicesKind::Exclusive);
    config
        .nodes
        .iter_mut()
        .for_each(|node| node.grace = Duration::from_secs(60));
    config.fencing.watchdog = Some(Duration::from_secs(40));
    let mut lab = Lab::voting(&config);
    lab.feed(Event::Watchdog { armed: true });
    lab.run(5, &[1, 2]);
    lab.report(ServicesState::Stopped);
    lab.run(60, &[1, 2]);
    lab.complete_ops();
    lab.report(ServicesState::Running);
    lab.run(5_000, &[1, 2]);
    lab.actions.clear();
    lab.run_for(5_000, &[]);
    assert_eq!((lab.lost().len(), lab.services_command()), (1, None));
    lab.run_for(100, &[]);
    assert!(
        lab.services_command().is_some(),
        "half of the ten seconds are over"
    );
}

fn fence_actions(lab: &Lab) -> Vec<Action> {
    let requests = lab
        .actions
        .iter()
        .filter(|action| matches!(action, Action::Fence { .. } | Action::CancelFence { .. }));
    requests.copied().collect()
}

/// Returns a lab in which this node has taken the group and begun to fence node 2, which ran the services and
/// failed at 100 ms.
fn fencing() -> Lab {
    let mut lab = Lab::voting(&config(ServicesKind::Exclusive));
    lab.run(5, &[1, 2]);
    lab.report(ServicesState::Stopped);
    lab.claim(2, 5, 2, RUNS);
    lab.claim(1, 5, 2, 0);
    lab.run(100, &[1, 2]);
    lab.run(100 + GRACE - 5, &[1]);
    assert_eq!(fence_actions(&lab), vec![]);
    lab.run_for(100, &[1]);
    assert!(lab.own_claim().held());
    assert_eq!(fence_actions(&lab), vec![Action::Fence { peer: id(2) }]);
    lab.actions.clear();
    lab
}

#[test]
fn fencing_is_cancelled_when_the_node_returns() {
    let mut lab = fencing();
    // Node 2 has found the new holder, and votes for it.
    lab.claim(2, lab.own_claim().epoch, 0, Claim::MIGHT_RUN);
    lab.run_for(200, &[1, 2]);
    assert_eq!(
        fence_actions(&lab),
        vec![Action::CancelFence { peer: id(2) }],
        "once"
    );
    lab.feed(Event::Fenced {
        peer: id(2),
        done: false,
    });
    lab.claim(2, lab.own_claim().epoch, 0, 0);
    lab.run_for(10, &[1, 2]);
    lab.complete_ops();
    assert_eq!(
        lab.services_command().map(|(command, _)| command),
        Some(ServicesCommand::Run)
    );
    lab.run_for(20_000, &[1, 2]);
    assert_eq!(fence_actions(&lab), vec![], "no node is fenced");
}

#[test]
fn node_that_fails_again_is_fenced_after_a_new_grace_period() {
    let mut lab = fencing();
    lab.run_for(10, &[1, 2]);
    lab.feed(Event::Fenced {
        peer: id(2),
        done: false,
    });
    lab.actions.clear();
    lab.run_for(GRACE - 5, &[1]);
    assert_eq!(fence_actions(&lab), vec![]);
    lab.run_for(10, &[1]);
    assert_eq!(fence_actions(&lab), vec![Action::Fence { peer: id(2) }]);
}

#[test]
fn stalled_node_gives_its_peers_a_new_grace_period() {
    let mut config = test_config(2);
    config.quorum.policy = Policy::TwoNode(TieBreak::Fence);
    config.fencing.nodes = NodeSet(0b11);
    config
        .nodes
        .iter_mut()
        .for_each(|node| node.grace = Duration::from_millis(GRACE));
    let mut lab = Lab::voting(&config);
    lab.claim(1, 5, 1, HELD);
    lab.run(100, &[1]);
    lab.round(5_000, &[]);
    lab.run(5_000 + GRACE - 5, &[]);
    assert_eq!(
        (fence_actions(&lab), lab.reason()),
        (vec![], Some(Reason::TieBreak))
    );
    lab.run_for(10, &[]);
    assert_eq!(fence_actions(&lab), vec![Action::Fence { peer: id(1) }]);
}
