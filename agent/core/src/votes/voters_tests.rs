//! Tests the membership: majorities, adjacent versions, bootstrap, and adding or removing voters.

use core::time::Duration;
use std::vec::Vec;

use agent_common::{NodeSet, VoterChange, VoterConfig};

use super::{MembershipContext, Voters};
use crate::base::*;
use crate::peers::{Peer, live_peer};

/// A node's configured voters, and its stored membership as version and voters.
type NodeSetup = (u32, (u16, u32));

/// No stored membership.
const NEW: (u16, u32) = (0, 0);

fn membership((version, voters): (u16, u32)) -> Membership {
    Membership {
        version,
        voter_config: VoterConfig {
            voters: NodeSet(voters),
            change: VoterChange::None,
        },
        pair: PairMode::No,
    }
}

/// Returns the configuration of node `me`, with the voters `listed` and the stored membership `known`.
fn config(me: u8, listed: u32, known: Membership) -> Config {
    let mut config = test_config(6);
    for (node, index) in config.nodes.iter_mut().zip(0..) {
        node.vote = listed >> index & 1 == 1;
    }
    config.me = id(me);
    config.quorum.membership = known;
    config
}

/// Returns a context in which the state is on disk, and only the peers can block a change.
fn context(peers: &[Peer], initdead: Duration, now: Instant) -> MembershipContext<'_> {
    MembershipContext {
        peers,
        has_reserved: false,
        is_supported: true,
        is_saved: true,
        initdead,
        now,
    }
}

/// A cluster of agents with instant message delivery, except for those that are down.
struct Cluster {
    nodes: Vec<(Config, Voters)>,
    down: u32,
    now: Instant,
}

impl Cluster {
    fn new(nodes: &[NodeSetup]) -> Self {
        let nodes = nodes.iter().zip(0..).map(|((listed, known), raw)| {
            let config = config(raw, *listed, membership(*known));
            let voters = Voters::new(&config);
            (config, voters)
        });
        Self {
            nodes: nodes.collect(),
            down: 0,
            now: START,
        }
    }

    /// Restarts `node` with these configured voters, and with or without its stored membership.
    fn restart(&mut self, node: u8, listed: u32, remembers: bool) {
        let index = usize::from(node);
        let known = if remembers {
            self.nodes[index].1.membership
        } else {
            Membership::default()
        };
        let config = config(node, listed, known);
        let voters = Voters::new(&config);
        self.nodes[index] = (config, voters);
    }

    /// Restarts `node` with a two-node configuration.
    fn pair_up(&mut self, node: u8, listed: u32) {
        let mut config = config(node, listed, Membership::default());
        config.quorum.policy = Policy::TwoNode(TieBreak::Ping);
        let voters = Voters::new(&config);
        self.nodes[usize::from(node)] = (config, voters);
    }

    /// Runs for slightly more than `initdeads` times `initdead`.
    fn run(&mut self, initdeads: u32) {
        let initdead = self.nodes[0].0.timing.initdead;
        for _ in 0..10 * initdeads + 3 {
            self.now = self.now.after(initdead / 10);
            let advertised: Vec<Membership> = self
                .nodes
                .iter()
                .map(|(_, voters)| voters.advertised(true))
                .collect();
            let down = self.down;
            let now = self.now;
            for (config, voters) in self
                .nodes
                .iter_mut()
                .filter(|(config, _)| down >> config.me.raw() & 1 == 0)
            {
                let others = advertised
                    .iter()
                    .zip(0..)
                    .filter(|(_, raw)| *raw != config.me.raw() && down >> raw & 1 == 0);
                let peers: Vec<Peer> = others
                    .map(|(advertised, raw)| peer(config, raw, *advertised, now))
                    .collect();
                voters.evaluate(&context(&peers, initdead, now));
            }
        }
    }

    /// Returns each node's membership version and voters.
    fn known(&self) -> Vec<(u16, u32)> {
        self.nodes
            .iter()
            .map(|(_, voters)| (voters.membership.version, voters.nodes().0))
            .collect()
    }

    fn blocker(&self, node: usize) -> Option<MembershipBlocker> {
        self.nodes[node].1.view().blocker
    }
}

/// Returns the live peer `raw`, which advertises this membership.
fn peer(config: &Config, raw: u8, advertised: Membership, now: Instant) -> Peer {
    let mut sample = PeerSample::empty(id(raw), now);
    sample.beat.membership_version = advertised.version;
    sample.beat.voter_config = advertised.voter_config;
    live_peer(config, sample)
}

#[test]
fn a_majority_is_more_than_half_of_the_votes() {
    let table = [
        (1, 0b1, true),
        (2, 0b1, false),
        (2, 0b11, true),
        (3, 0b11, true),
        (4, 0b11, false),
        (4, 0b111, true),
    ];
    for (nodes, present, expected) in table {
        let voters = Voters::new(&test_config(nodes));
        assert_eq!(
            voters.is_majority(NodeSet(present)),
            expected,
            "{present:b} of {nodes}"
        );
        assert_eq!(voters.others_needed(), usize::from(nodes) / 2, "besides the own");
    }
}

#[test]
fn votes_count_only_between_adjacent_membership_versions() {
    let config = config(0, 0b111, membership((5, 0b111)));
    let voters = Voters::new(&config);
    let compatibility = |version| {
        let peer = peer(&config, 1, membership((version, 0b111)), START);
        (voters.accepts_candidate(&peer), voters.counts_voter(&peer))
    };
    assert_eq!(
        [3, 4, 5, 6, 7].map(compatibility),
        [
            (false, false),
            (false, true),
            (true, true),
            (true, false),
            (false, false)
        ]
    );
}

#[test]
fn cluster_forms_when_all_configured_nodes_are_reachable() {
    let mut cluster = Cluster::new(&[(0b111, NEW); 3]);
    cluster.down = 0b100;
    cluster.run(9);
    assert_eq!(cluster.known(), [(0, 0b111); 3]);
    assert!(!cluster.nodes[0].1.may_participate());
    let blocker = MembershipBlocker::Nodes {
        unreachable: NodeSet(0b100),
        disagreeing: NodeSet::EMPTY,
    };
    assert_eq!(cluster.blocker(0), Some(blocker));
    cluster.down = 0;
    cluster.run(0);
    assert_eq!(
        cluster.known(),
        [(1, 0b111); 3],
        "no wait is needed, since no node has served before"
    );
    assert!(cluster.nodes[0].1.may_participate());
}

/// Two new machines are a majority of the new list. They cannot reach the old ones, because no configuration
/// has their addresses yet.
#[test]
fn majority_of_new_nodes_does_not_bootstrap_a_cluster() {
    let mut cluster = Cluster::new(&[(0b1, (1, 0b1)), (0b111, NEW), (0b111, NEW)]);
    cluster.down = 0b1;
    cluster.run(9);
    assert!(
        cluster.nodes[1..]
            .iter()
            .all(|(_, voters)| !voters.may_participate())
    );
    cluster.down = 0;
    cluster.restart(0, 0b111, true);
    cluster.run(3);
    assert_eq!(cluster.known(), [(3, 0b111); 3], "one after the other");
}

#[test]
fn change_waits_for_the_last_configuration_and_then_for_initdead() {
    let mut cluster = Cluster::new(&[
        (0b111, (1, 0b111)),
        (0b111, (1, 0b111)),
        (0b111, (1, 0b111)),
        (0b1111, NEW),
    ]);
    cluster.run(3);
    assert_eq!(cluster.known(), [(1, 0b111); 4], "the new node learns who votes");
    assert!(!cluster.nodes[3].1.may_participate());
    cluster.restart(0, 0b1111, true);
    cluster.restart(1, 0b1111, true);
    cluster.run(9);
    assert_eq!(cluster.known(), [(1, 0b111); 4]);
    let blocker = MembershipBlocker::Nodes {
        unreachable: NodeSet::EMPTY,
        disagreeing: NodeSet(0b100),
    };
    assert_eq!(cluster.blocker(0), Some(blocker));
    cluster.restart(2, 0b1111, true);
    cluster.run(0);
    assert_eq!(
        (cluster.known(), cluster.blocker(0)),
        (Vec::from([(1, 0b111); 4]), None)
    );
    cluster.run(1);
    assert_eq!(cluster.known(), [(2, 0b1111); 4]);
}

/// The old node does not know the new one, which therefore receives nothing from it.
#[test]
fn a_new_node_does_not_agree_before_the_voters_do() {
    let known = Membership::initial(NodeSet(0b111));
    let config = config(3, 0b1111, known);
    let mut voters = Voters::new(&config);
    let wanted = VoterConfig {
        change: VoterChange::Wanted(id(3)),
        ..known.voter_config
    };
    for passed in [0, 3] {
        let now = START.after(config.timing.initdead * passed);
        let advertised = Membership {
            voter_config: wanted,
            ..known
        };
        let peers = [
            peer(&config, 0, advertised, now),
            peer(&config, 1, advertised, now),
        ];
        voters.evaluate(&context(&peers, config.timing.initdead, now));
        assert_eq!(
            (voters.membership.voter_config, voters.next_wakeup()),
            (wanted, Instant::NEVER)
        );
    }
}

/// Of three nodes, one server is dead and the other has restarted. The witness still knows the voters.
#[test]
fn completed_membership_change_is_not_reverted() {
    let mut cluster = Cluster::new(&[(0b111, (2, 0b111)); 3]);
    cluster.down = 0b010;
    cluster.restart(0, 0b111, true);
    cluster.run(0);
    assert_eq!(cluster.known()[0], (2, 0b111));
    assert!(cluster.nodes[0].1.may_participate());
}

/// The third node may remember an old membership.
#[test]
fn a_pair_gets_a_third_node_in_any_order() {
    let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
    for (remembered, order) in [NEW, (3, 0b111)]
        .into_iter()
        .flat_map(|known| orders.map(|order| (known, order)))
    {
        let mut cluster = Cluster::new(&[(0b11, NEW), (0b11, NEW), (0b111, remembered)]);
        cluster.pair_up(0, 0b11);
        cluster.pair_up(1, 0b11);
        cluster.down = 0b100;
        for (node, is_last) in order.into_iter().zip([false, false, true]) {
            if node == 2 {
                cluster.down = 0;
            } else {
                cluster.restart(node, 0b111, false);
            }
            cluster.run(3);
            let has_vote = cluster.nodes[usize::from(node)].1.may_participate();
            assert_eq!(
                has_vote,
                is_last || node == 2 && remembered != NEW,
                "{node} in {order:?}, {remembered:?}"
            );
        }
        let version = remembered.0.max(1);
        assert_eq!(cluster.known(), [(version, 0b111); 3], "{order:?}");
    }
}

/// Each node of the pair keeps its state when it is reconfigured with a third node, which may remember an old
/// membership.
#[test]
fn a_pair_agrees_to_a_third_vote_in_any_order() {
    let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
    for (remembered, order) in [NEW, (3, 0b111), (3, 0b1101)]
        .into_iter()
        .flat_map(|known| orders.map(|order| (known, order)))
    {
        let mut cluster = Cluster::new(&[(0b11, NEW), (0b11, NEW), (0b111, remembered)]);
        cluster.pair_up(0, 0b11);
        cluster.pair_up(1, 0b11);
        cluster.down = 0b100;
        for node in order {
            cluster.run(3);
            assert_eq!(
                cluster.known()[..2],
                [(1, 0b11); 2],
                "{order:?}: all three need the new configuration"
            );
            match node {
                2 => cluster.down = 0,
                _ => cluster.restart(node, 0b111, true),
            }
        }
        cluster.run(0);
        assert!(
            cluster.nodes[..2].iter().all(|(_, voters)| voters.are_pair()),
            "not at once"
        );
        cluster.run(2);
        let version = if remembered == NEW { 2 } else { 5 };
        assert_eq!(
            cluster.known(),
            [(version, 0b111); 3],
            "{order:?}, {remembered:?}"
        );
        assert_eq!(cluster.nodes[0].1.membership.pair, PairMode::No);
    }
}

/// Returns a pair that is configured to add a third node, which is running, too.
fn growing() -> Cluster {
    let mut cluster = Cluster::new(&[(0b11, NEW), (0b11, NEW), (0b111, NEW)]);
    for node in [0, 1] {
        cluster.pair_up(node, 0b11);
        cluster.restart(node, 0b111, true);
    }
    cluster
}

#[test]
fn tie_break_is_kept_while_a_node_is_unreachable() {
    for (down, unreachable) in [(0b010, 0b010), (0b100, 0b100), (0b110, 0b110)] {
        let mut cluster = growing();
        cluster.down = down;
        cluster.run(9);
        assert!(cluster.nodes[0].1.are_pair());
        let blocker = MembershipBlocker::Nodes {
            unreachable: NodeSet(unreachable),
            disagreeing: NodeSet::EMPTY,
        };
        assert_eq!(cluster.blocker(0), Some(blocker));
        cluster.down = 0;
        cluster.run(2);
        assert_eq!(cluster.known(), [(2, 0b111); 3]);
    }
}

/// The peer may, for example, have reserved a group, and need this vote to end that.
#[test]
fn pair_member_that_has_lost_its_state_votes_again() {
    let mut cluster = growing();
    cluster.restart(0, 0b111, false);
    cluster.run(0);
    assert_eq!(cluster.known(), [(1, 0b11), (1, 0b11), (0, 0b111)]);
    cluster.run(2);
    assert_eq!(cluster.known(), [(2, 0b111); 3]);
}

/// A configuration push may be rolled back on one node after the other has agreed.
#[test]
fn node_that_agreed_to_a_third_voter_reports_its_peer_as_the_blocker() {
    let mut cluster = growing();
    cluster.nodes[0].1.membership.pair = PairMode::Ending;
    cluster.nodes[0].1.membership.voter_config.change = VoterChange::Agreed(id(2));
    cluster.pair_up(1, 0b11);
    cluster.run(9);
    let blocker = MembershipBlocker::Nodes {
        unreachable: NodeSet::EMPTY,
        disagreeing: NodeSet(0b010),
    };
    assert_eq!(
        (cluster.known()[0], cluster.blocker(0)),
        ((1, 0b11), Some(blocker))
    );
    cluster.restart(1, 0b111, true);
    cluster.run(0);
    assert_eq!(cluster.known(), [(2, 0b111); 3], "it has waited already");
}

/// If a node forgot its agreement in a restart, both nodes could serve.
#[test]
fn agreement_is_on_disk_before_it_is_advertised() {
    let config = config(0, 0b111, Membership::initial(NodeSet(0b11)));
    let mut voters = Voters::new(&config);
    voters.membership.pair = PairMode::Yes;
    let agreed = VoterConfig {
        voters: NodeSet(0b11),
        change: VoterChange::Agreed(id(2)),
    };
    let other = Membership {
        voter_config: agreed,
        ..Membership::initial(NodeSet(0b11))
    };
    let third = Membership {
        version: 0,
        ..Membership::initial(NodeSet(0b111))
    };
    let peers = [peer(&config, 1, other, START), peer(&config, 2, third, START)];
    let unsaved = MembershipContext {
        is_saved: false,
        ..context(&peers, config.timing.initdead, START)
    };
    assert!(voters.evaluate(&unsaved));
    assert_eq!(
        voters.membership.pair,
        PairMode::Ending,
        "the other one has waited"
    );
    assert_eq!(
        voters.advertised(false).voter_config.change,
        VoterChange::Wanted(id(2))
    );
    assert!(voters.advertised(false).voter_config.voters.is_empty());
    assert!(!voters.evaluate(&unsaved) && voters.view().blocker == Some(MembershipBlocker::Unsaved));
    assert_eq!(voters.advertised(true).voter_config, agreed);
    assert!(voters.evaluate(&context(&peers, config.timing.initdead, START)));
    assert_eq!(voters.nodes(), NodeSet(0b111));
}

#[test]
fn pair_counts_only_its_own_votes_at_any_membership_version() {
    let cluster = growing();
    let (config, voters) = &cluster.nodes[0];
    let at = |raw, version| {
        let advertised = Membership {
            version,
            ..Membership::initial(NodeSet(0b111))
        };
        peer(config, raw, advertised, START)
    };
    for version in [0, 1, 2, 9] {
        assert!(voters.counts_voter(&at(1, version)) && voters.accepts_candidate(&at(1, version)));
        assert!(!voters.counts_voter(&at(2, version)) && !voters.accepts_candidate(&at(2, version)));
    }
}

/// A stored list of voters may be empty.
#[test]
fn empty_voter_list_counts_as_no_membership() {
    let mut cluster = Cluster::new(&[(0b111, (1, 0)), (0b111, (1, 0)), (0b111, NEW)]);
    cluster.run(0);
    assert_eq!(cluster.known(), [(1, 0b111); 3]);
}

/// Columns: case, the nodes' setups, the nodes that are down, whether node 0 learns the membership after
/// losing its state.
#[test]
fn node_without_state_adopts_only_a_provably_current_membership() {
    let table: [(&str, &[NodeSetup], u32, bool); 7] = [
        (
            "one of two others may have missed a change",
            &[(0b111, NEW), (0b111, (2, 0b111)), (0b111, (2, 0b111))],
            0b010,
            false,
        ),
        (
            "both others cannot have missed one",
            &[(0b111, NEW), (0b111, (2, 0b111)), (0b111, (2, 0b111))],
            0,
            true,
        ),
        (
            "the other of two cannot have missed one",
            &[(0b11, NEW), (0b11, (2, 0b11))],
            0,
            true,
        ),
        (
            "two of three others cannot have missed one",
            &[
                (0b1111, NEW),
                (0b1111, (2, 0b1111)),
                (0b1111, (2, 0b1111)),
                (0b1111, (2, 0b1111)),
            ],
            0b10,
            true,
        ),
        (
            "two have lost their state, and all are reachable",
            &[(0b111, NEW), (0b111, NEW), (0b111, (2, 0b111))],
            0,
            true,
        ),
        (
            "the configurations have removed the dead node",
            &[(0b011, NEW), (0b011, (2, 0b111)), (0b111, (2, 0b111))],
            0b100,
            true,
        ),
        (
            "only the older configuration has removed it",
            &[(0b011, NEW), (0b111, (2, 0b111)), (0b111, (2, 0b111))],
            0b100,
            false,
        ),
    ];
    for (text, nodes, down, learns) in table {
        let mut cluster = Cluster::new(nodes);
        cluster.down = down;
        cluster.run(0);
        assert_eq!(cluster.known()[0].0 == 2, learns, "{text}");
        assert_eq!(cluster.nodes[0].1.may_participate(), learns, "{text}");
        assert!(learns || cluster.blocker(0).is_some(), "{text}");
    }
}

/// One of two nodes has its state, and has agreed to a third voter. That node may have formed a majority with
/// the other one.
#[test]
fn node_without_state_also_waits_for_the_incoming_voter() {
    let mut cluster = Cluster::new(&[(0b111, NEW), (0b111, (2, 0b11)), (0b111, (2, 0b11))]);
    cluster.nodes[1].1.membership.voter_config.change = VoterChange::Agreed(id(2));
    cluster.down = 0b100;
    cluster.run(3);
    assert_eq!(cluster.known()[0].0, 0);
    cluster.down = 0;
    cluster.run(1);
    assert_eq!(cluster.known(), [(3, 0b111); 3]);
}

#[test]
fn live_and_dead_voters_can_be_removed() {
    let mut cluster = Cluster::new(&[(0b1111, (1, 0b1111)); 4]);
    cluster.down = 0b0010;
    for node in [0, 2, 3] {
        cluster.restart(node, 0b1101, true);
    }
    cluster.run(1);
    assert_eq!(
        cluster.known(),
        [(2, 0b1101), (1, 0b1111), (2, 0b1101), (2, 0b1101)]
    );
    cluster.down = 0;
    cluster.run(1);
    assert_eq!(cluster.known(), [(2, 0b1101); 4], "it learns that it has no vote");
    assert!(!cluster.nodes[1].1.may_participate());
}

#[test]
fn changes_are_made_one_by_one_and_a_returning_node_catches_up() {
    let mut cluster = Cluster::new(&[
        (0b00111, (4, 0b00111)),
        (0b00111, (4, 0b00111)),
        (0b00111, (4, 0b00111)),
        (0b11011, NEW),
        (0b11011, NEW),
    ]);
    cluster.down = 0b00100;
    cluster.restart(0, 0b11011, true);
    cluster.restart(1, 0b11011, true);
    cluster.run(1);
    assert_eq!(cluster.known()[0], (5, 0b01111), "additions come first");
    cluster.run(3);
    assert_eq!(cluster.known()[0], (7, 0b11011));
    cluster.down = 0;
    cluster.run(0);
    assert_eq!(cluster.known(), [(7, 0b11011); 5]);
}

#[test]
fn change_that_would_lose_quorum_is_blocked() {
    let mut cluster = Cluster::new(&[(0b111, (1, 0b111)); 3]);
    cluster.down = 0b100;
    cluster.restart(0, 0b101, true);
    cluster.run(5);
    assert_eq!(
        (cluster.known()[0], cluster.blocker(0)),
        ((1, 0b111), Some(MembershipBlocker::Minority))
    );
    let mut grows = Cluster::new(&[
        (0b1111, (1, 0b111)),
        (0b1111, (1, 0b111)),
        (0b1111, (1, 0b111)),
        (0b1111, NEW),
    ]);
    grows.down = 0b1000;
    grows.run(5);
    let blocker = MembershipBlocker::Nodes {
        unreachable: NodeSet(0b1000),
        disagreeing: NodeSet::EMPTY,
    };
    assert_eq!(
        (grows.known()[0], grows.blocker(0)),
        ((1, 0b111), Some(blocker)),
        "the new node may never start"
    );
}

/// The proof needs this: a majority that has agreed to one change can agree to no other.
#[test]
fn agreement_survives_a_configuration_change() {
    let mut cluster = Cluster::new(&[(0b01111, (1, 0b01111)); 4]);
    let agreed = VoterChange::Agreed(id(3));
    cluster.nodes[0].0.quorum.membership.voter_config.change = agreed;
    cluster.nodes[0].1 = Voters::new(&cluster.nodes[0].0);
    cluster.restart(0, 0b01111, true);
    cluster.down = 0b1110;
    cluster.run(5);
    assert_eq!(cluster.nodes[0].1.membership.voter_config.change, agreed);
    cluster.down = 0;
    cluster.run(0);
    assert_eq!(cluster.known(), [(2, 0b0111); 4], "the others agree too");
    cluster.run(1);
    assert_eq!(
        cluster.known(),
        [(3, 0b1111); 4],
        "then the configuration applies again"
    );
}

/// Returns a configuration with three voters and two non-voters.
fn with_non_voters() -> Config {
    let mut config = test_config(5);
    config.nodes[3].vote = false;
    config.nodes[4].vote = false;
    config.quorum.membership = Membership::initial(NodeSet(0b111));
    config
}

#[test]
fn joined_node_is_not_a_voter() {
    let config = with_non_voters();
    let voters = Voters::new(&config);
    assert_eq!((voters.nodes(), voters.others_needed()), (NodeSet(0b111), 1));
    assert!(voters.never_votes(id(3)) && !voters.never_votes(id(2)) && voters.may_participate());
    assert!(!voters.is_majority(NodeSet(0b11001)) && voters.is_majority(NodeSet(0b00011)));
    assert_eq!(voters.with_vote(NodeSet(0b11011)), NodeSet(0b00011));
    let non_voter = Config {
        me: id(3),
        ..with_non_voters()
    };
    assert!(!Voters::new(&non_voter).may_participate());
}
