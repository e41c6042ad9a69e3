//! Configuration fixtures for the unit tests. The integration tests in `tests` include this file, too.

use std::time::Duration;
use std::vec;

use agent_common::{GroupSet, Name, NodeId, NodeSet};

use super::Instant;
use super::config::{
    Config, Fencing, GateKind, GroupConfig, Membership, NodeConfig, PersistentNodeState, Policy, Quorum,
    ServicesKind, Start, Timing,
};

pub(crate) const START: Instant = Instant(1_000_000_000);

/// Returns the time `ms` milliseconds after [`START`].
pub(crate) const fn at(ms: u64) -> Instant {
    Instant(START.0 + ms * 1_000_000)
}

pub(crate) fn id(raw: u8) -> NodeId {
    NodeId::new(raw).unwrap()
}

/// Returns the configuration of node 0 of `nodes`, with one link and one group that has one VIP. All nodes
/// are eligible.
pub(crate) fn test_config(nodes: u8) -> Config {
    config_with_groups(nodes, 1)
}

/// Like [`test_config`], with `groups` groups whose preferred nodes are assigned round-robin.
pub(crate) fn config_with_groups(nodes: u8, groups: u8) -> Config {
    let keepalive = Duration::from_millis(10);
    Config {
        me: id(0),
        name: Name::NONE,
        addresses: Default::default(),
        incarnation: 100,
        wall_ms_at_zero: 1_700_000_000_000,
        seed: 1,
        timing: Timing {
            keepalive,
            deadtime: Duration::from_millis(50),
            max_deadtime: None,
            warntime: Duration::from_millis(25),
            initdead: Duration::from_secs(2),
        },
        nodes: vec![NodeConfig::default(); usize::from(nodes)],
        links: vec![keepalive],
        quorum: Quorum {
            until_third: None,
            policy: Policy::Majority,
            membership: Membership::initial(NodeSet::first(nodes)),
        },
        groups: (0..groups)
            .map(|group| GroupConfig {
                prefer: (0..nodes).map(|node| id((group + node) % nodes)).collect(),
                auto_failback: false,
                failback_delay: Duration::ZERO,
                addresses: 1,
                services: ServicesKind::None,
                has_required_check: false,
                has_single_path: true,
                drain: None,
                client_links: agent_common::LinkSet::EMPTY,
                may_probe: false,
            })
            .collect(),
        shared: vec![],
        reachtime: Duration::from_secs(5),
        fencing: Fencing::default(),
        persistent: PersistentNodeState::default(),
        left_open: GroupSet::EMPTY,
        logged_epoch: 0,
        kept_standby: GroupSet::EMPTY,
        preparation: super::config::Preparation::NONE,
        serial_links: agent_common::LinkSet::EMPTY,
        start: Start::Fresh,
        gate: GateKind::Kernel,
    }
}
