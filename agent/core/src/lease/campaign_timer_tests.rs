//! Tests the ranking of candidates. `node/tests/lease.rs` tests the preconditions of a campaign.

use std::vec;

use agent_common::{Health, NodeSet};

use super::Priority;
use crate::base::{GateKind, Group, START, id, test_config};
use crate::lease::{GroupContext, PeerClaims};
use crate::resources::Resources;
use crate::votes::Cluster;

#[test]
fn rank_orders_by_request_then_readiness_then_prefer() {
    let mut config = test_config(4);
    config.groups[0].prefer = vec![id(2), id(1), id(0), id(3)];
    let cluster = Cluster::new(&config, START);
    let group = Group::all(&config).next().unwrap();
    let local = Resources::new(group.id, &config.groups[0], true, GateKind::Kernel, None).status();
    let plain = Priority {
        wants_group: false,
        is_ready: true,
        health: Health::GOOD,
        score: 0,
    };
    let wanting = Priority {
        wants_group: true,
        ..plain
    };
    let standby = Priority {
        is_ready: false,
        ..plain
    };
    #[rustfmt::skip]
    let table = [
        // Columns: available, requesting and last-resort peers, this node's priority, expected rank.
        (0b0000, 0b0000, 0b0000, plain,   0, "alone"),
        (0b1110, 0b0000, 0b0000, plain,   2, "after 2 and 1"),
        (0b1100, 0b0000, 0b0000, plain,   1, "node 1 is unavailable"),
        (0b1000, 0b0000, 0b0000, plain,   0, "3 comes after"),
        (0b1000, 0b1000, 0b0000, plain,   1, "node 3 requests the group"),
        (0b1110, 0b0000, 0b0000, wanting, 0, "a requesting node ranks first"),
        (0b1110, 0b0100, 0b0000, wanting, 1, "of two requesting nodes, the preferred one ranks first"),
        (0b1110, 0b1000, 0b0000, wanting, 0, "a less preferred requesting node ranks below"),
        (0b1110, 0b0000, 0b0000, standby, 3, "a node on standby ranks last"),
        (0b1110, 0b0000, 0b0110, plain,   0, "peers on standby rank below"),
        (0b1110, 0b0000, 0b1100, standby, 2, "`prefer` orders the nodes on standby"),
    ];
    for (eligible, wants, last, own, expected, why) in table {
        let claims = PeerClaims {
            available: NodeSet(eligible),
            requesting: NodeSet(wants),
            last_resort: NodeSet(last),
            ..PeerClaims::default()
        };
        let context = GroupContext {
            group: &group,
            claims: &claims,
            local,
            cluster: &cluster,
        };
        assert_eq!(own.rank(&context), expected, "{why}");
    }
}
