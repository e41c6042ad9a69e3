//! Tests replicated groups, which only the nodes in the sync set may hold.

use agent_common::{Claim, ClaimNodes, GroupId, NodeId, NodeSet, VersionedSyncSet};

use super::handover::restart;
use super::lab::{HELD, Lab, WANT};
use super::services::config;
use crate::base::*;

const GROUP: GroupId = GroupId::FIRST;

/// Returns a lab in which node 0 serves a replicated database.
fn primary() -> Lab {
    let mut lab = Lab::running(&config(ServicesKind::Replicated));
    lab.run_for(20, &[1, 2]);
    lab
}

impl Lab {
    /// Reports running services with this sync set version.
    fn report_version(&mut self, version: u32) {
        self.report_with(running(version));
    }

    /// Returns the sync set that this node advertises, as a bit mask.
    fn sync_set(&self) -> u32 {
        self.own_claim().sync_set().nodes.0
    }

    /// Makes `peer` advertise this sync set.
    fn advertise_sync_set(&mut self, peer: u8, nodes: u32, number: u64, is_agreed: bool) {
        let beat = self.beat(peer);
        beat.claims[0].nodes = ClaimNodes::InSync(VersionedSyncSet {
            nodes: NodeSet(nodes),
            version: number,
            is_committed: is_agreed,
        });
        beat.votes_version += 1;
    }

    fn committed_version(&self) -> u32 {
        self.view().groups[0].committed_version
    }

    fn is_open_without_expiry(&self) -> bool {
        self.gate().is_some_and(|(_, expiry)| expiry == Instant::NEVER)
    }
}

fn running(version: u32) -> ServicesReport {
    ServicesReport {
        state: ServicesState::Running,
        sync_set_version: version,
        ..ServicesReport::default()
    }
}

#[test]
fn sync_set_follows_the_reports_of_the_services() {
    let mut lab = primary();
    lab.report_version(3);
    assert_eq!(lab.committed_version(), 0, "no peer has received it yet");
    lab.run_for(20, &[1, 2]);
    assert!(lab.committed_version() == 3 && lab.is_open_without_expiry());

    // The executor restarts, checks the services, and continues with another version.
    for (state, version, committed) in [
        (ServicesState::Unknown, 3, 3),
        (ServicesState::Unknown, 0, 0),
        (ServicesState::Starting, 0, 0),
        (ServicesState::Running, 40, 40),
    ] {
        lab.report_with(ServicesReport {
            state,
            ..running(version)
        });
        lab.run_for(20, &[1, 2]);
        assert_eq!(lab.committed_version(), committed, "{state:?}");
        assert_eq!(
            lab.sync_set(),
            0b001,
            "{state:?}: no report has added other nodes to the sync set"
        );
    }
    lab.report_version(0);
    lab.run_for(20, &[1, 2]);
    assert!(lab.committed_version() == 0 && lab.sync_set() == 0b011 && !lab.is_open_without_expiry());
}

#[test]
fn confirmation_of_an_earlier_sync_set_does_not_count() {
    let mut lab = primary();
    lab.report_version(1);
    lab.run_for(20, &[1, 2]);
    assert_eq!(lab.committed_version(), 1);
    lab.report_version(0);
    lab.run_for(5, &[]);
    lab.report_version(2);
    lab.run_for(10, &[]);
    assert_eq!(lab.sync_set(), 0b001, "the same members again");
    assert_eq!(
        lab.committed_version(),
        0,
        "the peers may have seen only the set in between"
    );
    assert!(!lab.is_open_without_expiry());
    lab.run_for(20, &[1]);
    assert_eq!(lab.committed_version(), 2);
}

#[test]
fn group_without_an_in_sync_replica_does_not_switch_over() {
    let mut lab = primary();
    lab.report_version(1);
    lab.run_for(20, &[1, 2]);
    lab.command(1, OperatorCommand::Standby(None));
    lab.claim(1, lab.own_claim().epoch, 0, WANT);
    lab.run_for(50, &[1, 2]);
    assert_eq!(lab.replies(), [(1, CommandReply::Refused(Refusal::NewestData))]);
    assert!(lab.own_claim().held() && lab.lost().is_empty());
}

#[test]
fn switchover_is_aborted_if_the_replicas_lack_data() {
    let mut lab = primary();
    lab.command(1, OperatorCommand::Standby(None));
    lab.run_for(20, &[1, 2]);
    assert_eq!(lab.services_command().unwrap().0, ServicesCommand::Stop);
    lab.report_with(ServicesReport {
        state: ServicesState::Stopped,
        ..running(1)
    });
    lab.run_for(20, &[1, 2]);
    assert_eq!(lab.services_command().unwrap().0, ServicesCommand::Run);
    assert_eq!(lab.replies(), [(1, CommandReply::Refused(Refusal::NewestData))]);
    assert!(lab.own_claim().held() && !lab.view().groups[0].switchover_failed);
}

#[test]
fn clients_are_served_while_the_services_prepare_for_a_switchover() {
    let mut lab = primary();
    let report = |must_prepare| ServicesReport {
        must_prepare,
        ..running(0)
    };
    lab.report_with(report(true));
    lab.run_for(20, &[1, 2]);
    assert!(
        !lab.view().groups[0].is_switchover_pending,
        "no switchover is requested"
    );
    lab.command(1, OperatorCommand::Standby(None));
    lab.run_for(200, &[1, 2]);
    assert!(lab.view().groups[0].is_switchover_pending && lab.lost().is_empty());
    assert_eq!(lab.services_command().unwrap().0, ServicesCommand::Run);
    lab.report_with(report(false));
    lab.run_for(20, &[1, 2]);
    assert_eq!(lab.lost(), [LeaseReason::Standby]);
    assert!(!lab.view().groups[0].is_switchover_pending);
    assert_eq!(lab.services_command().unwrap().0, ServicesCommand::Stop);
}

#[test]
fn preparation_times_out_and_is_skipped_for_failing_services() {
    let must_prepare = ServicesReport {
        must_prepare: true,
        ..running(0)
    };
    let mut lab = primary();
    lab.report_with(must_prepare);
    lab.command(1, OperatorCommand::Standby(None));
    lab.run_for(59_000, &[1, 2]);
    assert!(lab.lost().is_empty());
    lab.run_for(2_000, &[1, 2]);
    assert_eq!(lab.lost(), [LeaseReason::Standby]);

    let mut lab = primary();
    lab.report_with(ServicesReport {
        is_last_resort: true,
        ..must_prepare
    });
    lab.run_for(20, &[1, 2]);
    assert_eq!(lab.lost(), [LeaseReason::Unhealthy]);
}

#[test]
fn sync_set_survives_an_agent_restart() {
    let mut lab = primary();
    lab.report_version(5);
    lab.run_for(20, &[1, 2]);
    let config = Config {
        persistent: lab.view().persistent_state(),
        ..config(ServicesKind::Replicated)
    };
    let mut next = Lab::voting(&config);
    // The operator's reservation is independent of the sync set.
    next.command(1, OperatorCommand::Unreserve(GROUP));
    next.run(60, &[1, 2]);
    assert!(next.sync_set() == 0b001 && next.own_claim().held());
    next.complete_ops();
    next.report_version(5);
    next.run_for(20, &[1, 2]);
    assert_eq!(next.committed_version(), 5);
    next.report_version(0);
    next.run_for(20, &[1, 2]);
    assert_eq!(next.sync_set(), 0b011);
}

#[test]
fn only_in_sync_replicas_may_take_over() {
    let mut three = config(ServicesKind::Replicated);
    three.groups[0].prefer = [id(0), id(1), id(2)].into();
    let mut lab = Lab::running(&three);
    lab.report_version(0);
    lab.run_for(20, &[1, 2]);
    assert_eq!(lab.sync_set(), 0b111);
    lab.report_version(6);
    lab.run_for(20, &[1, 2]);
    assert_eq!((lab.sync_set(), lab.committed_version()), (0b001, 6));
    lab.report_with(ServicesReport {
        in_sync_replicas: NodeSet(0b100),
        ..running(7)
    });
    lab.run_for(20, &[1, 2]);
    assert_eq!((lab.sync_set(), lab.committed_version()), (0b101, 7));
    assert!(!lab.is_open_without_expiry(), "another node could get the group");

    // So only that node is a switchover target.
    for (peer, lost) in [(1, &[][..]), (2, &[LeaseReason::Takeover])] {
        lab.claim(peer, lab.own_claim().epoch, 0, WANT | Claim::MANUAL);
        lab.run_for(50, &[1, 2]);
        assert_eq!(lab.lost(), lost, "{peer}");
    }
}

#[test]
fn node_adopts_the_newest_trustworthy_sync_set() {
    let mut lab = Lab::new(&config(ServicesKind::Replicated));
    // Columns: members, number, is committed, comes from the holder, expected local sync set.
    for (nodes, number, is_agreed, holds, expected) in [
        (0b010, 5, false, false, 0),
        (0b010, 5, true, false, 0b010),
        (0b011, 4, true, false, 0b010),
        (0b011, 6, false, false, 0b010),
        (0b011, 6, false, true, 0b011),
        (0b010, 7, true, true, 0b010),
    ] {
        let (epoch, flags) = if holds { (5 << 8 | 1, Claim::HELD) } else { (0, 0) };
        lab.claim(1, epoch, 1, flags);
        lab.advertise_sync_set(1, nodes, number, is_agreed);
        lab.run_for(20, &[1, 2]);
        let stored = lab.view().persistent_state().sync_sets[0];
        assert_eq!(
            stored.nodes.0, expected,
            "{nodes:#b} {number} {is_agreed} {holds}"
        );
    }
    lab.claim(1, 0, 0, 0);
    lab.run_for(20, &[2]);
    lab.run_for(5_000, &[2]);
    assert_eq!(lab.reason(), Some(Reason::Reserved));
    assert_eq!(lab.view().groups[0].reserved_for, NodeId::new(1));
    lab.command(1, OperatorCommand::EndMaintenanceWithout(id(1)));
    lab.run_for(200, &[2]);
    assert_ne!(lab.own_claim().epoch, 0, "campaigns with the data that it has");
}

#[test]
fn two_nodes_commit_no_sync_set_while_one_is_unreachable() {
    let mut config = config(ServicesKind::Replicated);
    config.nodes.truncate(2);
    config.quorum.policy = Policy::TwoNode(TieBreak::Always);
    config.groups[0].prefer.truncate(2);
    let mut lab = Lab::holding(&config, &[1]);
    lab.report(ServicesState::Running);
    lab.run_for(500, &[]);
    lab.report_version(1);
    lab.run_for(500, &[]);
    assert!(lab.own_claim().held() && lab.lost().is_empty());
    assert!(lab.committed_version() == 0 && !lab.is_open_without_expiry());
}

#[test]
fn returning_node_learns_that_only_another_node_may_hold_the_group() {
    let mut lab = Lab::voting(&config(ServicesKind::Replicated));
    lab.claim(2, 5 << 8 | 1, 1, Claim::RESERVED);
    lab.run(500, &[2]);
    let view = lab.view().groups[0];
    assert_eq!(
        (view.reserved_elsewhere, view.reserved_for),
        (NodeId::new(1), None)
    );
    assert_eq!(
        (lab.group().1, lab.own_claim().epoch),
        (Some(Reason::Reserved), 0),
        "does not campaign"
    );
    // Once the node is back, an old reservation for it blocks no campaign.
    lab.run_for(500, &[1, 2]);
    assert_eq!(lab.view().groups[0].reserved_elsewhere, None);
    assert_ne!(lab.group().1, Some(Reason::Reserved));
}

#[test]
fn stale_claim_of_a_returning_node_ends_no_reservation() {
    let mut lab = Lab::new(&test_config(3));
    lab.claim(2, 9 << 8 | 2, 2, Claim::HELD | Claim::RESERVED);
    lab.run(100, &[1, 2]);
    assert_eq!(lab.view().groups[0].reserved_for, NodeId::new(2));
    // Node 2 is partitioned, and node 1 returns. Its first heartbeats precede its new claim table, so this
    // claim is stale.
    lab.claim(1, 5 << 8 | 1, 1, Claim::HELD);
    lab.run_for(500, &[1]);
    assert_eq!(lab.view().groups[0].reserved_for, NodeId::new(2));
}

#[test]
fn handover_state_overrides_an_older_sync_set_on_disk() {
    let mut lab = primary();
    lab.report_version(1);
    lab.run_for(20, &[1, 2]);
    assert!(lab.is_open_without_expiry());
    lab.saves = false;
    lab.report_version(0);
    lab.run_for(20, &[1, 2]);
    let listed = lab.sync_set();
    let number = lab.own_claim().sync_set().version;
    lab.command(1, OperatorCommand::Pause);
    lab.run_for(50, &[1, 2]);
    let mut before = config(ServicesKind::Replicated);
    before.persistent = lab.view().persistent_state();
    before.persistent.sync_sets[0] = VersionedSyncSet {
        nodes: NodeSet(0b001),
        version: number - 256,
        is_committed: true,
    };
    let handover = lab.node.handover_state().unwrap();
    let now = lab.now;
    restart(&mut lab, &before, handover, now + 5);
    lab.round(now + 5, &[]);
    assert_eq!(
        (lab.sync_set(), lab.own_claim().sync_set().version),
        (listed, number)
    );
    assert!(
        lab.own_claim().held() && !lab.is_open_without_expiry(),
        "another node could get the group"
    );
}

#[test]
fn node_outside_the_sync_set_is_not_shown_as_holder() {
    let mut lab = primary();
    lab.report_version(1);
    lab.run_for(20, &[1, 2]);
    let persistent = lab.view().persistent_state();
    let config = Config {
        persistent,
        ..config(ServicesKind::Replicated)
    };
    for (is_listed, holder) in [(false, None), (true, NodeId::new(1))] {
        let mut next = Lab::new(&config);
        next.claim(1, 5 << 8 | 1, 1, HELD);
        if is_listed {
            next.advertise_sync_set(1, 0b010, u64::MAX >> 8, true);
        }
        next.run_for(100, &[1, 2]);
        assert_eq!(next.view().groups[0].holder, holder, "{is_listed}");
    }
}

#[test]
fn a_sync_set_admits_a_node_only_once_it_is_on_disk() {
    let mut lab = Lab::new(&config(ServicesKind::Replicated));
    lab.claim(1, 5 << 8 | 2, 2, 0);
    lab.advertise_sync_set(1, 0b010, 5, true);
    lab.run_for(1_000, &[1, 2]);
    lab.report(ServicesState::Stopped);
    lab.saves = false;
    lab.advertise_sync_set(1, 0b011, 6, true);
    lab.run_for(1_000, &[1, 2]);
    assert_eq!(lab.view().persistent_state().sync_sets[0].nodes.0, 0b011);
    assert_eq!(lab.reason(), Some(Reason::Reserved));
    lab.saves = true;
    lab.run_for(30, &[1, 2]);
    assert_eq!(lab.reason(), Some(Reason::Campaigning));
}
