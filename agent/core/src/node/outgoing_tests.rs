//! Tests the outgoing heartbeat: sequence numbers, acknowledgements, and when it includes the claim table and
//! optional parts.

use core::time::Duration;
use std::vec;
use std::vec::Vec;

use agent_common::{Ack, Beat, Claim, Datagram, GroupId, LinkSet, NodeSet};

use super::{NAME_EVERY, Outgoing, SendLinks, TABLE_EVERY};
use crate::base::*;
use crate::peers::{Peer, live_peer};
use crate::votes::Cluster;

const GROUP: GroupId = GroupId::FIRST;

const FAST_LINK: SendLinks = SendLinks {
    all: LinkSet(1),
    slow: LinkSet::EMPTY,
};

/// Node 0 of two, on three links.
struct Lab {
    outgoing: Outgoing,
    cluster: Cluster,
}

impl Lab {
    fn new() -> Self {
        let config = config();
        let mut cluster = Cluster::new(&config, START);
        cluster.lifecycle = Lifecycle::Up;
        Self {
            outgoing: Outgoing::new(&config),
            cluster,
        }
    }

    fn build(&mut self) -> &Beat {
        self.outgoing.build(&self.cluster, FAST_LINK, false);
        &self.outgoing.beat
    }

    /// Builds `beats` heartbeats, and returns how many include the claim table.
    fn tables(&mut self, beats: u64) -> usize {
        (0..beats).filter(|_| self.build().has_claims).count()
    }

    fn peer_knows_table(&mut self, table: u32) {
        self.cluster.peers = vec![peer(table, &[])];
    }
}

fn config() -> Config {
    let mut config = test_config(2);
    config.links.resize(3, config.links[0]);
    config.name = agent_common::Name::new("alpha").unwrap();
    config
}

/// Returns the peer after its heartbeat 5, which acknowledges version `table` of the local claim table. Its
/// delay on each of `links` is `10 + link` ns.
fn peer(table: u32, links: &[usize]) -> Peer {
    let mut sample = PeerSample::empty(id(1), START);
    sample.beat.votes_version = 3;
    sample.beat.has_claims = true;
    sample.beat.acked.insert(id(0));
    sample.beat.acks[0] = Ack {
        incarnation: 100,
        seq: 1,
        votes_version: table,
    };
    for link in links {
        let slot = &mut sample.links[*link];
        slot.at = Some(START);
        slot.frames = 1;
        slot.sent_ns = START.0 - 10 - *link as u64;
    }
    live_peer(&config(), sample)
}

#[test]
fn each_heartbeat_has_the_next_number_and_the_acknowledgements() {
    let mut lab = Lab::new();
    lab.peer_knows_table(1);
    for seq in 1..10 {
        lab.cluster.now = Instant(START.0 + seq);
        let beat = lab.build();
        assert_eq!((beat.seq, beat.sent_ns), (seq, START.0 + seq));
        assert_eq!(
            beat.ack_of(id(1)),
            Some(&Ack {
                incarnation: 9,
                seq: 5,
                votes_version: 3
            })
        );
    }
}

#[test]
fn claim_table_is_sent_until_acknowledged() {
    let mut lab = Lab::new();
    let claim = Claim {
        epoch: 7,
        candidate: 0,
        flags: Claim::HELD,
        ..Claim::NONE
    };
    assert!(lab.outgoing.set_claim(GROUP, claim));
    assert!(
        !lab.outgoing.set_claim(GROUP, claim),
        "an identical claim is no change"
    );
    let version = lab.outgoing.beat.votes_version;
    assert_eq!(version, 2);
    lab.peer_knows_table(version);
    assert!(
        lab.build().has_claims,
        "the first heartbeat always includes the table"
    );
    lab.peer_knows_table(version - 1);
    assert!(lab.build().has_claims);
    assert_eq!(lab.outgoing.beat.claim_of(GROUP), Some(&claim));
    lab.peer_knows_table(version);
    assert!(!lab.build().has_claims);
    lab.outgoing.beat.votes_version = u32::MAX;
    lab.outgoing.set_claim(GROUP, Claim::default());
    assert_eq!(lab.outgoing.beat.votes_version, 1, "0 would mean none");
}

#[test]
fn unreachable_peers_get_the_table_after_a_change_and_periodically() {
    let mut lab = Lab::new();
    assert!(lab.build().has_claims, "the first");
    assert_eq!(lab.tables(10 * TABLE_EVERY), 10);
    for epoch in 1..4 {
        while !lab.build().seq.is_multiple_of(TABLE_EVERY) {}
        assert!(!lab.build().has_claims, "not due");
        lab.outgoing.set_claim(
            GROUP,
            Claim {
                epoch,
                candidate: 0,
                ..Claim::NONE
            },
        );
        assert_eq!(lab.tables(TABLE_EVERY), TABLE_EVERY as usize);
    }
    assert_eq!(lab.tables(10 * TABLE_EVERY), 10);
    lab.outgoing.set_claim(
        GROUP,
        Claim {
            epoch: 4,
            flags: Claim::HELD,
            ..Claim::NONE
        },
    );
    assert_eq!(lab.tables(100), 100, "a holder always sends it");
}

#[test]
fn name_is_sent_while_joining_and_periodically() {
    let mut lab = Lab::new();
    lab.cluster.lifecycle = Lifecycle::Joining;
    assert_eq!(lab.build().name.as_str(), Some("alpha"));
    assert_eq!(lab.outgoing.beat.release, Some(crate::RELEASE));
    lab.cluster.lifecycle = Lifecycle::Up;
    let with_name = (0..10 * NAME_EVERY)
        .filter(|_| lab.build().name.as_str().is_some())
        .count();
    assert_eq!(with_name, 10);
}

#[test]
fn link_measurements_are_sent_round_robin_with_a_rate_limit() {
    let mut lab = Lab::new();
    lab.cluster.peers = vec![peer(1, &[0, 2])];
    let mut echoes = Vec::new();
    for step in 0..40 {
        lab.cluster.now = START.after(Duration::from_millis(10) * step);
        if let Some(echo) = lab.build().echo {
            assert_eq!(echo.nodes, NodeSet(1 << 1));
            assert_eq!(echo.delay_ns[1], 10 + i64::from(echo.link.raw()));
            echoes.push((step, echo.link.raw()));
        }
    }
    assert_eq!(echoes, [(0, 0), (10, 2), (20, 0), (30, 2)]);
    lab.peer_knows_table(1);
    lab.cluster.now = at(9_000);
    assert_eq!(lab.build().echo, None, "no peer is reachable on any link");
}

#[test]
fn heartbeats_on_a_slow_link_stay_short_while_a_faster_link_works() {
    let send_links = |all, slow| SendLinks {
        all: LinkSet(all),
        slow: LinkSet(slow),
    };
    let all = send_links(1, 0);
    let both = send_links(0b101, 0b100);
    assert!(
        both.must_be_short(&[peer(1, &[0, 2])]),
        "the heartbeat also goes out on the slow link"
    );
    assert!(!all.must_be_short(&[peer(1, &[0, 2])]));
    assert!(
        !both.must_be_short(&[peer(1, &[2])]),
        "no peer is reachable on the fast link"
    );
    let mut lab = Lab::new();
    lab.cluster.peers = vec![peer(1, &[0, 2])];
    lab.outgoing.build(&lab.cluster, FAST_LINK, true);
    assert_eq!(lab.outgoing.beat.echo, None);
    assert!(lab.build().echo.is_some(), "at the next chance");
}

/// Returns on which of 12 heartbeats a datagram is sent, if one is always waiting. Every `serial_every`-th
/// heartbeat also goes out on a serial line, which is link 1.
fn datagrams(peer_links: &[usize], serial_every: usize) -> Vec<usize> {
    let mut lab = Lab::new();
    lab.cluster.peers = vec![peer(1, peer_links)];
    lab.cluster.settings.serial_links = LinkSet(2);
    let mut datagrams = Vec::new();
    for index in 0..12 {
        lab.cluster.now = START.after(Duration::from_secs(index as u64));
        lab.outgoing.queue_datagram(Datagram::new(&[1]).unwrap());
        let is_serial = index % serial_every == 0;
        let all = LinkSet(if is_serial { 3 } else { 1 });
        let slow = if serial_every == 1 {
            LinkSet::EMPTY
        } else {
            all - LinkSet(1)
        };
        let links = SendLinks { all, slow };
        lab.outgoing
            .build(&lab.cluster, links, links.must_be_short(&lab.cluster.peers));
        let Beat { datagram, echo, .. } = lab.outgoing.beat;
        assert!(!is_serial || datagram.is_none() || echo.is_none(), "{index}");
        datagrams.extend(datagram.map(|_| index));
    }
    datagrams
}

#[test]
fn datagrams_reach_a_peer_on_a_serial_line_without_overloading_it() {
    assert_eq!(datagrams(&[1], 4), [0, 8], "only those heartbeats reach the peer");
    assert_eq!(datagrams(&[1], 1), [0, 2, 4, 6, 8, 10]);
    assert_eq!(datagrams(&[0, 1], 4), [0, 1, 2, 3, 5, 6, 7, 8, 9, 10, 11]);
}
