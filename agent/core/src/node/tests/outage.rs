//! Tests when node 0 sees a group's service begin and end.

use core::assert_matches;
use std::vec::Vec;

use agent_common::{GroupId, GroupSet};

use super::handover::restart;
use super::lab::{HELD, Lab};
use crate::base::*;

impl Lab {
    /// Returns the outages that this node has observed: the node that ended each, and its duration in ms.
    fn outages(&self) -> Vec<(u8, u128)> {
        self.outages_after(Vec::new())
    }

    /// Like `outages`, with the changes of earlier steps.
    fn outages_after(&self, earlier: Vec<Change>) -> Vec<(u8, u128)> {
        let mut outages = Vec::new();
        let mut ended = None;
        for change in earlier.into_iter().chain(self.changes()) {
            if let Change::Unserved { until, .. } = change {
                ended = Some(until);
            }
            if let Change::Serving {
                node,
                since,
                is_observed,
                ..
            } = change
            {
                let until = ended.take().filter(|_| is_observed);
                outages.extend(until.map(|until| (node.raw(), since.since(until).as_millis())));
            }
        }
        outages
    }

    /// Returns a lab in which node 1 has held the group until 100 ms.
    fn served_by_another() -> Self {
        let mut lab = Self::voting(&test_config(3));
        lab.claim(1, 5 << 8 | 1, 1, HELD);
        lab.run(100, &[1, 2]);
        lab
    }

    /// Runs until this node serves the group, and returns the outages.
    fn take_over(&mut self, reachable: &[u8]) -> Vec<(u8, u128)> {
        let mut earlier = Vec::from_iter(self.changes());
        while self.acquires() == 0 && self.now < 1000 {
            self.run_for(5, reachable);
            earlier.extend(self.changes());
        }
        self.run_for(20, reachable);
        assert_eq!(self.complete_ops(), 1);
        self.outages_after(earlier)
    }
}

#[test]
fn outage_begins_with_the_last_heartbeat_of_a_dead_holder() {
    let mut lab = Lab::served_by_another();
    let outages = lab.take_over(&[2]);
    let expected = (0, u128::from(lab.now) - 100);
    assert_eq!(outages, [expected]);
}

#[test]
fn outage_begins_when_the_holder_releases_the_group() {
    let mut lab = Lab::served_by_another();
    lab.claim(1, 0, 0, 0);
    lab.run_for(5, &[1, 2]);
    let outages = lab.take_over(&[1, 2]);
    let expected = (0, u128::from(lab.now) - 105);
    assert_eq!(outages, [expected]);
}

#[test]
fn idle_node_measures_the_outage_too() {
    let mut lab = Lab::served_by_another();
    lab.votes = false;
    lab.run(300, &[2]);
    lab.claim(2, 9 << 8 | 2, 2, HELD);
    lab.run_for(5, &[2]);
    assert_eq!(lab.outages(), [(2, 205)]);
    // Node 1 was unreachable, so it may have taken the group at any time.
    lab.claim(2, 0, 0, 0);
    lab.run_for(50, &[2]);
    lab.claim(1, 11 << 8 | 1, 1, HELD);
    lab.run_for(50, &[1, 2]);
    assert_eq!(lab.outages().len(), 1);
}

#[test]
fn service_restart_is_an_outage() {
    let mut lab = Lab::running(&super::services::config(ServicesKind::Ordinary));
    lab.run_for(20, &[1, 2]);
    lab.report(ServicesState::Starting);
    lab.run_for(35, &[1, 2]);
    lab.report(ServicesState::Running);
    assert_eq!(lab.outages(), [(0, 35)]);
}

#[test]
fn holder_counts_a_lost_carrier_as_an_outage_if_the_group_stays() {
    let mut config = test_config(3);
    config.groups[0].prefer.truncate(1);
    let mut lab = Lab::holding(&config, &[1, 2]);
    for groups in [GroupSet::from_iter([GroupId::FIRST]), GroupSet::EMPTY] {
        lab.node
            .handle(Event::Access(Inaccessible::without_carrier(groups)), at(lab.now));
        lab.run_for(500, &[1, 2]);
    }
    assert_matches!(lab.outages()[..], [(0, 400..=500)], "{:?}", lab.outages());
}

/// The executor detects a hung service only after a delay.
#[test]
fn outage_begins_with_the_last_response_to_clients() {
    let mut lab = Lab::running(&super::services::config(ServicesKind::Ordinary));
    lab.run_for(20, &[1, 2]);
    let last_answer = lab.now;
    for _ in 0..30 {
        lab.run_for(20, &[1, 2]);
    }
    lab.report_with(ServicesReport {
        state: ServicesState::Starting,
        unresponsive_since: Some(at(last_answer)),
        ..ServicesReport::default()
    });
    lab.run_for(35, &[1, 2]);
    lab.report(ServicesState::Running);
    assert_eq!(lab.outages(), [(0, 635)]);
}

#[test]
fn unreachable_holder_is_no_outage_in_maintenance() {
    let mut lab = Lab::served_by_another();
    lab.command(1, OperatorCommand::Maintenance(true));
    lab.run_for(50, &[1, 2]);
    lab.run_for(500, &[2]);
    lab.run_for(50, &[1, 2]);
    assert_eq!(lab.outages(), []);
}

#[test]
fn failover_during_a_restart_is_not_measured_from_time_zero() {
    let mut lab = Lab::holding(&test_config(3), &[1, 2]);
    lab.command(1, OperatorCommand::Pause);
    lab.run(130, &[1, 2]);
    let handover = lab.node.handover_state().unwrap();
    restart(&mut lab, &test_config(3), handover, 5_000);
    lab.claim(1, 9 << 8 | 1, 1, HELD);
    lab.run(5_100, &[1, 2]);
    assert_eq!(lab.view().groups[0].holder, Some(id(1)));
    assert!(
        lab.outages().iter().all(|(_, lasted)| *lasted < 5_000),
        "{:?}",
        lab.outages()
    );
}
