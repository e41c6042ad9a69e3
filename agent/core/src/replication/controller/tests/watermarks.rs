//! Tests what the controller publishes as the watermark, and what it concludes from one.

use super::*;
use crate::replication::watermark::{Position, Watermark, WatermarkKind};

fn position(end: u64) -> Position {
    Position {
        system: 7,
        branches: [(1, end)].into(),
    }
}

fn watermark(kind: WatermarkKind, node: &str, end: u64) -> Watermark {
    Watermark {
        kind,
        node: node.to_owned(),
        position: position(end),
        ..Watermark::default()
    }
}

impl Node {
    /// Runs a step of a primary at `end`, and returns its watermark.
    fn publish(&mut self, end: u64, replica: Option<u64>, millis: u64) -> Watermark {
        self.observation.position = Some(position(end));
        let primary = PrimaryState {
            tip: position(end),
            ..primary(end, replica)
        };
        self.lead(primary, millis);
        self.report().watermark.clone().unwrap_or_default()
    }
}

#[test]
fn a_position_is_acknowledged_once_every_electable_replica_has_replayed_it() {
    use WatermarkKind::{Acknowledged, Flushed};
    let mut node = Node::serving();
    for (millis, end, replayed, expected) in [
        (1000, 100, 100, 100),
        (2000, 200, 150, 100),
        (3000, 300, 250, 200),
        (3100, 310, 310, 200),
        (4000, 310, 310, 310),
    ] {
        let found = node.publish(end, Some(replayed), millis);
        assert_eq!(
            (found.kind, found.position),
            (Acknowledged, position(expected)),
            "{millis}"
        );
    }
    node.cluster().dead.insert(beta());
    assert_eq!(
        node.publish(400, None, 5000).position,
        position(310),
        "beta can still be elected"
    );
    node.commit();
    let alone = node.publish(400, None, 5001);
    assert_eq!((alone.kind, alone.position), (Flushed, position(400)));
}

#[test]
fn a_replica_is_promoted_only_with_the_acknowledged_watermark() {
    use WatermarkKind::{Acknowledged, Cleared, Flushed};
    for (kind, end, is_promoted) in [
        (Acknowledged, 50, true),
        (Acknowledged, 49, false),
        (Flushed, 49, true),
        (Cleared, 49, true),
    ] {
        let mut node = Node::new(ON_DISK, SERVE, replica(false), Data::Replica);
        node.desired.watermarks.newest = watermark(kind, "beta", 50);
        node.observation.position = Some(position(end));
        assert_eq!(node.step(0), Action::PreparePromotion);
        node.done(&Action::PreparePromotion, 0);
        node.commit();
        assert_eq!(node.step(1) == Action::Promote, is_promoted, "{kind:?} {end}");
        assert_eq!(node.report().failure, None, "it may have more to replay");
        node.step(2000);
        assert_eq!(node.report().failure.is_none(), is_promoted);
        assert_eq!(node.report().sync_set.includes("beta"), !is_promoted);
    }
}

#[test]
fn a_refusal_is_reported_until_service_is_forced() {
    let mut node = Node::new(ON_DISK, SERVE, replica(false), Data::Replica);
    node.desired.watermarks.newest = watermark(WatermarkKind::Acknowledged, "beta", 50);
    node.observation.position = Some(position(9));
    node.step(0);
    node.done(&Action::PreparePromotion, 0);
    node.step(2000);
    assert_eq!(node.report().notice, Some(Notice::Reverted(position(9))));
    assert!(!node.report().has_caught_up);
    node.desired.watermarks.abandon(&[beta()].into());
    node.step(3000);
    assert!(node.report().notice.is_none() && node.report().has_caught_up);
}

#[test]
fn a_promotion_waits_for_the_voters_only_after_a_start() {
    for (millis, expected) in [(1000, Action::Wait), (30_000, Action::Promote)] {
        let mut node = Node::new(ON_DISK, SERVE, replica(false), Data::Replica);
        node.desired.watermarks.is_pending = true;
        node.step(millis);
        node.done(&Action::PreparePromotion, millis);
        node.commit();
        assert_eq!(node.step(millis), expected);
    }
}

#[test]
fn a_primary_that_lacks_the_watermark_was_restored_only_in_maintenance_mode() {
    for was_in_maintenance in [false, true] {
        let mut node = Node::new(ON_DISK, Goal::Observe, Server::Stopped(Hold::None), Data::Primary);
        node.desired.watermarks.newest = watermark(WatermarkKind::Acknowledged, "alpha", 50);
        node.desired.in_maintenance = was_in_maintenance;
        node.step(0);
        node.desired.in_maintenance = false;
        node.desired.goal = SERVE;
        let found = node.publish(9, None, 1);
        assert_eq!(found.unrelated.contains("beta"), was_in_maintenance);
        assert_eq!(node.report().notice.is_some(), !was_in_maintenance);
    }
}

#[test]
fn a_reverted_primary_is_not_admitted_before_it_learns_that_it_holds_the_group() {
    let mut node = Node::new(ON_DISK, SERVE, Server::Stopped(Hold::None), Data::Primary);
    node.desired.watermarks.newest = watermark(WatermarkKind::Acknowledged, "beta", 50);
    let holder = node.cluster().holder.replace(beta());
    node.publish(9, None, 1);
    assert_ne!(node.report().service, Service::Primary);
    assert_eq!(node.step(2), Action::Wait);
    node.cluster().holder = holder;
    assert_eq!(node.step(3), Action::Kill);
}

#[test]
fn data_are_overwritten_only_without_evidence_or_once_they_are_given_up() {
    type Change = fn(&mut Node);
    let evidence: [(&str, Change); 4] = [
        ("ahead", |node| {
            node.observation.upstream = upstream(History::Ahead)
        }),
        ("acknowledged", |node| {
            node.desired.watermarks.own = Some(watermark(WatermarkKind::Acknowledged, "alpha", 51));
        }),
        ("written to", |node| {
            node.observation.stored.get_or_insert_default().source = beta()
        }),
        ("restored", |node| {
            node.desired.watermarks.newest.unrelated = ["alpha".to_owned()].into()
        }),
    ];
    let diverged = || {
        let mut node = Node::new(ON_DISK, Goal::Replica, replica(false), Data::Replica);
        node.desired.watermarks.own = Some(watermark(WatermarkKind::Acknowledged, "alpha", 50));
        node.observation.upstream = upstream(History::Diverged);
        node.observation.upstream_position = Some(position(50));
        node
    };
    assert_eq!(diverged().step(0), Action::Rewind { from: beta() });
    for (case, change) in evidence {
        let mut node = diverged();
        change(&mut node);
        assert_eq!(node.step(0), follow(None), "{case}");
        assert_eq!(node.report().notice, Some(Notice::Ahead), "{case}");
        node.desired
            .watermarks
            .choose("beta", ["alpha".to_owned()].into());
        assert_eq!(node.step(1), Action::Clone { from: beta() }, "{case}");
    }
}

#[test]
fn a_primary_gives_way_to_the_node_that_the_operator_has_chosen() {
    let mut node = Node::serving();
    node.lead(primary(100, None), 5000);
    node.commit();
    node.desired
        .watermarks
        .choose("beta", ["alpha".to_owned()].into());
    assert_eq!(node.lead(primary(100, None), 5001), Action::Kill);
    node.done(&Action::Kill, 5001);
    node.observation.server = Server::Stopped(Hold::None);
    node.step(5002);
    assert!(node.report().is_outdated && node.report().sync_set.includes("beta"));
    node.commit();
    node.step(5003);
    assert_eq!(node.report().failure, Some((1, Failure::PeerChosen(beta()))));
}

#[test]
fn a_holder_that_keeps_the_group_tells_the_voters_of_the_chosen_node() {
    let mut node = Node::serving();
    assert_eq!(node.report().sync_set.version, 0);
    node.desired
        .watermarks
        .choose("beta", ["alpha".to_owned()].into());
    node.observation.server = Server::Stopped(Hold::None);
    for attempt in [2, 3] {
        node.desired.goal = Goal::Primary { attempt };
        node.step(5000 + attempt);
    }
    let sync_set = &node.report().sync_set;
    assert!(sync_set.version != 0 && sync_set.includes("beta"), "{sync_set:?}");
}

#[test]
fn a_resync_clears_the_watermark_of_an_earlier_primary() {
    for (author, is_cleared) in [("alpha", true), ("beta", false)] {
        let mut node = Node::new(ON_DISK, Goal::Replica, Server::Stopped(Hold::None), Data::Absent);
        node.desired.watermarks.newest = watermark(WatermarkKind::Acknowledged, author, 50);
        node.observation.upstream = upstream(History::Shared);
        assert_eq!(node.step(0), Action::Clone { from: beta() });
        let kind = node.report().watermark.as_ref().map(|proposal| proposal.kind);
        assert_eq!(kind, is_cleared.then_some(WatermarkKind::Cleared));
    }
}

#[test]
fn a_primary_that_may_be_reverted_is_started_as_a_replica_if_that_loses_nothing() {
    for (capabilities, author, role) in [
        (Capabilities::POSTGRESQL, "alpha", Role::Primary),
        (Capabilities::POSTGRESQL, "beta", Role::Replica),
        (Capabilities::MARIADB, "beta", Role::Primary),
    ] {
        let mut node = Node::new(capabilities, SERVE, Server::Stopped(Hold::None), Data::Primary);
        node.desired.watermarks.newest = watermark(WatermarkKind::Acknowledged, author, 50);
        assert_eq!(node.step(0), Action::Start { role, upstream: None }, "{author}");
    }

    let mut node = Node::new(ON_DISK, SERVE, Server::Unresponsive, Data::Primary);
    node.desired.watermarks.newest = watermark(WatermarkKind::Acknowledged, "alpha", 50);
    node.publish(9, None, 0);
    node.done(&Action::Kill, 0);
    node.observation.server = Server::Stopped(Hold::None);
    node.desired.goal = Goal::Primary { attempt: 2 };
    assert_eq!(
        node.step(1),
        Action::Start {
            role: Role::Replica,
            upstream: None
        }
    );
}

/// MariaDB reports a transaction before its binary log is flushed, and loses it if the disk is full.
#[test]
fn a_replica_that_ends_before_the_point_of_a_restore_needs_no_operator() {
    let mut primary = Node::new(ON_DISK, SERVE, Server::Unresponsive, Data::Primary);
    primary.desired.is_synchronous = false;
    primary.desired.watermarks.newest = watermark(WatermarkKind::Flushed, "alpha", 51);
    primary.publish(50, None, 0);
    let restored = primary.publish(90, None, 5000);
    assert_eq!(
        (restored.kind, &restored.position),
        (WatermarkKind::Restored, &position(50))
    );

    for (end, expected) in [(50, Some(beta())), (51, None)] {
        let mut node = Node::new(ON_DISK, Goal::Replica, replica(false), Data::Replica);
        node.desired.watermarks.newest = Watermark {
            unrelated: ["alpha".to_owned()].into(),
            ..restored.clone()
        };
        node.observation.upstream = upstream(History::Shared);
        node.observation.position = Some(position(end));
        node.observation.upstream_position = Some(position(90));
        assert_eq!(node.step(0), follow(expected), "{end}");
    }
}

impl Node {
    fn limit_lag(&mut self, max_lag: u64) {
        self.desired.is_synchronous = false;
        self.desired.max_lag = Some(max_lag);
    }
}

#[test]
fn a_replica_is_listed_from_max_lag_until_it_is_within_half_of_it() {
    let mut node = Node::serving();
    node.limit_lag(100);
    // Columns: time, the primary's position, the replica's, the published lag.
    for (millis, end, received, expected) in [
        (1000, 200, Some(100), None),
        (1100, 300, Some(199), Some(101)),
        (2000, 400, Some(349), Some(51)),
        (3000, 500, None, Some(51)),
        (3100, 500, Some(450), None),
        (4000, 600, Some(501), None),
    ] {
        assert_eq!(
            node.publish(end, received, millis).lag("beta"),
            expected,
            "{millis}"
        );
    }
}

#[test]
fn a_listed_replica_is_promoted_only_once_it_has_caught_up_or_is_chosen() {
    for (listed, end, is_promoted) in [("alpha", 49, false), ("alpha", 50, true), ("gamma", 9, true)] {
        let mut node = Node::new(ON_DISK, SERVE, replica(false), Data::Replica);
        node.limit_lag(10);
        node.desired.watermarks.newest = watermark(WatermarkKind::Flushed, "beta", 50);
        node.desired.watermarks.newest.lags.insert(listed.to_owned(), 11);
        node.observation.position = Some(position(end));
        node.step(0);
        node.done(&Action::PreparePromotion, 0);
        node.commit();
        assert_eq!(node.step(2000) == Action::Promote, is_promoted, "{listed} {end}");
        assert_eq!(node.report().failure.is_none(), is_promoted);

        node.desired.watermarks.choose("alpha", [beta()].into());
        node.step(3000);
        assert_eq!(node.report().has_caught_up, !is_promoted);
        assert_eq!(
            node.desired.watermarks.newest.unrelated.is_empty(),
            listed == "alpha"
        );
    }
}
