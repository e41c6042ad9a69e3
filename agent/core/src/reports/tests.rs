//! Tests of the facts and their exchange. `control/transitions/tests.rs` in the daemon tests the history that
//! follows from real events, and the simulator runs both under faults.

use std::borrow::ToOwned as _;
use std::string::{String, ToString as _};
use std::vec::Vec;
use std::{format, vec};

use core::time::Duration;

use agent_common::datagram::DATAGRAM_MAX;
use agent_common::{Cause, Datagram, NodeId, NodeSet};
use proptest::prelude::*;

use super::fact::{Resumed, ServiceEnd, Silence, Vanished};
use super::*;
use crate::base::{at, id};

const WEB: &str = "web";

fn node(index: u8) -> Reports {
    Reports::new(id(index), [index, 0, 0], [WEB.to_owned()])
}

fn report(lines: usize) -> NodeReport {
    NodeReport {
        problems: vec!["x".repeat(150); lines],
        ..NodeReport::default()
    }
}

/// Runs rounds of heartbeats until no node sends a datagram, and returns their number. `arrives` gets the round
/// and the sender.
fn exchange(nodes: &mut [Reports], arrives: impl Fn(usize, usize) -> bool) -> usize {
    let all: NodeSet = NodeId::all().take(nodes.len()).collect();
    for round in 0..10_000 {
        let mut is_quiet = true;
        for (index, from) in all.iter().enumerate() {
            let Some(datagram) = nodes[index].poll(all - NodeSet::from_iter([from])) else {
                continue;
            };
            is_quiet = false;
            for (_, peer) in nodes
                .iter_mut()
                .enumerate()
                .filter(|(to, _)| *to != index && arrives(round, index))
            {
                peer.receive(from, &datagram);
            }
        }
        if is_quiet {
            return round;
        }
    }
    panic!("the exchange does not end");
}

/// Returns the facts of the `index`-th of a series of failovers between two nodes.
fn failover(index: u64) -> [Fact; 4] {
    let lease = |index: u64| LeaseId {
        epoch: (index + 1) << 8,
        node: (index % 2).to_string(),
    };
    let last_heartbeat = at(1000 * index);
    let silence = Silence {
        is_host_up: false,
        resumed_after: None,
        last_heartbeat: 1,
        lease_left: Duration::ZERO,
    };
    let vanished = Vanished {
        served_until: Some(last_heartbeat),
        silence: Some(silence),
        at: index,
    };
    let service = ServiceEnd {
        at: at(1000 * index + 40),
        accuracy: Accuracy::Measured,
        if_cut_off: None,
    };
    let loss = Loss {
        service: Some(service),
        at: index,
        cause: CauseDetails::new(Cause::Link),
    };
    let resumed = Resumed {
        previous: lease(index).epoch,
        is_first_hand: true,
        at: at(1000 * index + 50),
        is_indirect: false,
    };
    [
        (index, FactKind::Vanished(vanished)),
        (
            index,
            FactKind::Released(Released {
                is_first_hand: true,
                at: service.at,
                loss: Some(loss),
            }),
        ),
        (index + 1, FactKind::Acquired),
        (index + 1, FactKind::Resumed(resumed)),
    ]
    .map(|(index, kind)| Fact {
        lease: lease(index),
        kind,
    })
}

fn set(facts: impl IntoIterator<Item = Fact>) -> Facts {
    let mut set = Facts::default();
    facts.into_iter().for_each(|fact| drop(set.insert(&fact)));
    set
}

#[test]
fn a_report_arrives_although_only_every_nth_heartbeat_does() {
    for (lines, nth) in [(0, 1), (3, 1), (3, 2), (4, 3), (80, 2), (1, 10)] {
        let mut nodes = [node(0), node(1), node(2)];
        nodes.iter_mut().for_each(|node| node.publish(report(lines)));
        exchange(&mut nodes, |round, sender| sender != 2 || round % nth == 0);
        assert_eq!(nodes[0].report(id(2)), Some(&report(lines)), "{lines} {nth}");
        assert!(!nodes[0].is_arriving(id(2)));
    }
}

#[test]
fn a_restarted_node_gets_reports_and_facts_again() {
    let mut nodes = [node(0), node(1)];
    nodes.iter_mut().for_each(|node| node.publish(report(2)));
    nodes[0].observe(WEB, (0..3).flat_map(failover));
    nodes[0].observe("unknown", failover(0));
    exchange(&mut nodes, |_, _| true);
    assert_eq!(exchange(&mut nodes, |_, _| true), 0, "nothing has changed");

    nodes[1] = Reports::new(id(1), [9; 3], [WEB.to_owned()]);
    assert_eq!(nodes[1].report(id(0)), None);
    nodes[1].publish(report(0));
    exchange(&mut nodes, |_, _| true);
    assert_eq!(
        (nodes[1].report(id(0)), nodes[0].report(id(1))),
        (Some(&report(2)), Some(&report(0)))
    );
    assert_eq!(nodes[1].facts(WEB), nodes[0].facts(WEB));
    assert_eq!(nodes[1].facts("unknown").iter().count(), 0);
}

#[test]
fn an_inventory_arrives_unless_it_would_keep_the_problems_from_arriving() {
    for (items, arrives) in [(256, true), (2000, false)] {
        let inventory = Inventory {
            key_id: 7,
            digests: (0..items).map(|item| (u32::MAX - item, u32::MAX)).collect(),
            listeners: [(WEB.to_owned(), vec!["[::]:80".parse().unwrap()])].into(),
        };
        let whole = NodeReport {
            inventory,
            ..report(2)
        };
        let mut nodes = [node(0), node(1)];
        nodes[0].publish(whole.clone());
        nodes[1].publish(report(0));
        exchange(&mut nodes, |_, _| true);
        assert_eq!(
            nodes[1].report(id(0)),
            Some(&if arrives { whole } else { report(2) })
        );
    }
}

#[test]
fn a_report_that_keeps_changing_still_arrives() {
    let [mut sender, mut receiver] = [node(0), node(1)];
    for version in 0..30 {
        sender.publish(NodeReport {
            problems: vec![format!("{version:01000}")],
            ..NodeReport::default()
        });
        receiver.receive(id(0), &sender.poll(NodeSet::from_iter([id(1)])).unwrap());
    }
    assert!(receiver.report(id(0)).is_some() && receiver.is_arriving(id(0)));
}

fn watermarks(number: u64) -> GroupWatermarks {
    let mut watermark = Watermark {
        era: 3,
        number,
        node: "a".to_owned(),
        ..Watermark::default()
    };
    watermark.position.branches.insert(2, 5);
    [(WEB.to_owned(), watermark)].into()
}

#[test]
fn equal_watermarks_arrive_again_after_a_peer_was_dead() {
    let mut nodes = [node(0), node(1)];
    for node in &mut nodes {
        node.publish(report(1));
        assert!(node.publish_watermarks(watermarks(1)));
    }
    for nth in 1..=4 {
        assert!(!nodes[0].has_watermarks(id(1)));
        exchange(&mut nodes, |round, sender| sender == 0 || round % nth == 0);
        assert!(nodes[0].has_watermarks(id(1)), "{nth}");
        nodes[0].set_report(id(1), None);
    }
}

#[test]
fn watermarks_neither_wait_for_a_long_report_nor_starve_it() {
    let [mut sender, mut receiver] = [node(0), node(1)];
    sender.publish(report(20));
    let mut newest = 0;
    for number in 1..90 {
        sender.publish_watermarks(watermarks(number));
        let datagram = sender.poll(NodeSet::from_iter([id(1)])).unwrap();
        if let Some(received) = receiver.receive(id(0), &datagram) {
            newest = received[WEB].number;
        }
        assert!(number - newest < 6, "{newest} of {number}");
    }
    assert_eq!(receiver.report(id(0)), Some(&report(20)));
}

#[test]
fn the_encoding_of_watermarks_is_stable() {
    const RELEASED: &[u8] = b"\x02\x07\x01\x03web\x03\x09\0\x01a\0\x01\x02\x05\0\0";
    let mut newest = watermarks(9);
    assert_eq!(encode_watermarks(7, &newest).unwrap(), RELEASED);
    newest.get_mut(WEB).unwrap().lags.insert("b".to_owned(), 6);
    assert_eq!(
        encode_watermarks(7, &newest).unwrap(),
        [RELEASED, b"\x01\x03web\x01\x01b\x06"].concat()
    );

    let mut sender = node(0);
    sender.publish_watermarks(newest.clone());
    let datagram = sender.poll(NodeSet::from_iter([id(1)])).unwrap();
    assert_eq!(node(1).receive(id(0), &datagram), Some(newest));
}

#[test]
fn a_node_that_receives_nothing_still_reports() {
    let [mut deaf, mut peer] = [node(0), node(1)];
    let mut deliver = |deaf: &mut Reports| {
        let datagrams: Vec<_> = core::iter::from_fn(|| deaf.poll(NodeSet::EMPTY))
            .take(1000)
            .collect();
        assert!(datagrams.len() < 1000);
        peer.set_report(id(0), None);
        datagrams
            .iter()
            .for_each(|datagram| drop(peer.receive(id(0), datagram)));
        (peer.report(id(0)).is_some(), peer.facts(WEB).iter().count())
    };
    deaf.publish(report(1));
    deaf.observe(WEB, failover(0));
    assert_eq!(deliver(&mut deaf), (true, 4));
    assert_eq!(deliver(&mut deaf), (false, 4));
    deaf.repeat(NodeSet::from_iter([id(1)]));
    assert_eq!(deliver(&mut deaf), (true, 4));
}

#[test]
fn the_fullest_datagram_is_sent() {
    let mut nodes: Vec<Reports> = (0..32).map(node).collect();
    nodes.iter_mut().for_each(|node| node.publish(report(0)));
    let all: NodeSet = NodeId::all().collect();
    for index in 1..=2 {
        let datagram = nodes[usize::from(index)].poll(all).unwrap();
        nodes[0].receive(id(index), &datagram);
    }
    nodes[0].publish(report(80));
    assert_eq!(nodes[0].poll(all).unwrap().as_bytes().len(), DATAGRAM_MAX);
    nodes[0].publish(report(1));
    exchange(&mut nodes, |_, _| true);
    assert!((1..32).all(|index| nodes[0].report(id(index)).is_some()));
}

/// A change here separates this release from the next one.
#[test]
fn the_encoding_of_facts_is_stable() {
    let hex = |fact: Fact| -> String {
        let bytes = encode(&Item::Fact {
            group: WEB.to_owned(),
            fact,
        })
        .unwrap();
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    };
    let expected = [
        "010377656280040131050180a8d6b90701000001000001",
        "010377656280040131040180dcdfcc07010180dcdfcc07030001090000",
        "01037765628006013001",
        "010377656280060130028004018089c2d10700",
    ];
    assert_eq!(failover(1).map(hex), expected);
}

#[test]
fn the_holders_own_account_shortens_the_downtime() {
    let [vanished, released, acquired, resumed] = failover(0);
    let holder = acquired.lease.clone();
    let summary = |facts: &[Fact]| {
        let [entry] = &entries(&set(facts.to_vec()), Some(&holder))[..] else {
            panic!("{facts:?}")
        };
        (
            entry.why.cause(),
            entry
                .downtime
                .map(|downtime| (downtime.duration.as_millis(), downtime.accuracy)),
        )
    };
    let mut facts = vec![vanished];
    assert_eq!(summary(&facts), (Cause::Silent, None));
    facts.extend([acquired, resumed]);
    assert_eq!(summary(&facts), (Cause::Silent, Some((50, Accuracy::AtMost))));
    facts.push(released);
    assert_eq!(summary(&facts), (Cause::Link, Some((10, Accuracy::Measured))));
}

#[test]
fn the_event_log_keeps_its_figure_until_the_better_facts_have_returned() {
    let [vanished, _, acquired, resumed] = failover(0);
    let holder = acquired.lease.clone();
    let downtime = Some(Downtime {
        duration: Duration::from_millis(10),
        accuracy: Accuracy::Measured,
    });
    let why = Why::Sentence(Cause::Link, String::new());
    let other = Fact::from_entry(
        vanished.lease.clone(),
        Some("2".to_owned()),
        [7, 7],
        why.clone(),
        downtime,
    );
    let facts = set([other, vanished.clone(), acquired.clone()]);
    assert_eq!(
        entries(&facts, Some(&holder))[0].downtime,
        None,
        "that is another move"
    );
    let logged = Fact::from_entry(
        vanished.lease.clone(),
        Some(holder.node.clone()),
        [7, 7],
        why,
        downtime,
    );
    assert_eq!(
        entries(&set([logged, vanished, acquired, resumed]), Some(&holder))[0].downtime,
        downtime
    );
}

#[test]
fn epochs_from_a_clock_that_was_ahead_do_not_hide_later_leases() {
    let future = LeaseId {
        epoch: 1 << 50,
        node: "0".to_owned(),
    };
    let old = Fact::from_entry(
        future,
        Some("1".to_owned()),
        [7, 7],
        Why::Sentence(Cause::Standby, String::new()),
        None,
    );
    let facts = failover(0);
    let holder = facts[2].lease.clone();
    let listed = entries(&set(facts.into_iter().chain([old])), Some(&holder));
    assert_eq!(
        Vec::from_iter(listed.iter().map(|entry| entry.why.cause())),
        [Cause::Standby, Cause::Link]
    );
}

#[test]
fn two_leases_that_are_taken_for_one_keep_the_epoch_of_the_described_end() {
    let [first, ..] = failover(0);
    let [third, _, successor, _] = failover(2);
    let why = Why::Sentence(Cause::Standby, String::new());
    let recorded = Fact::from_entry(first.lease.clone(), Some("1".to_owned()), [7, 7], why, None);
    let held = |fact: &Fact| Fact {
        lease: fact.lease.clone(),
        kind: FactKind::Held,
    };
    for (facts, end) in [
        ([held(&first), third.clone()], &third),
        ([recorded, held(&third)], &first),
    ] {
        let listed = entries(&set(facts), Some(&successor.lease));
        assert_eq!(listed[0].epochs, first.lease.epoch..=third.lease.epoch);
        assert_eq!(listed[0].end_epoch, end.lease.epoch);
    }
}

proptest! {
    #[test]
    fn order_and_repetition_of_facts_change_nothing(
        shuffled in Just(Vec::from_iter((0..40).chain(0..40).flat_map(failover))).prop_shuffle(),
    ) {
        let expected = set((0..40).flat_map(failover));
        prop_assert_eq!(&set(shuffled), &expected);
        prop_assert!(expected.iter().count() < 100, "old facts are dropped");
    }

    /// The items are damaged before they are sent, so they pass the exchange's checks.
    #[test]
    fn no_item_causes_a_panic_in_the_history(
        changes in prop::collection::vec(any::<(prop::sample::Index, prop::sample::Index, u8, bool)>(), 1..12),
    ) {
        let facts = (0..3).flat_map(failover).map(|fact| encode(&Item::Fact { group: WEB.to_owned(), fact }));
        let NodeReport { problems, readiness, .. } = report(1);
        let inventory = Inventory { digests: [(1, 2)].into(), ..Inventory::default() };
        let report = encode(&(Item::Report { session: [0; 3], version: 1, problems, readiness }, inventory));
        let mut items = Vec::from_iter(facts.chain([report, encode_watermarks(0, &watermarks(1))]).flatten());
        for (item, position, byte, is_huge) in changes {
            let item = item.get_mut(&mut items);
            let position = position.index(item.len());
            // Nine bytes with the top bit set make the number that follows huge.
            let bytes = std::iter::repeat_n(0xff, if is_huge { 9 } else { 0 }).chain([if is_huge { 1 } else { byte }]);
            item.splice(position..=position, bytes);
        }
        let [mut sender, mut receiver] = [node(0), node(1)];
        items.into_iter().for_each(|bytes| sender.exchange.add(bytes, Origin::Observed, NodeSet::EMPTY));
        while let Some(datagram) = sender.poll(NodeSet::EMPTY) {
            receiver.receive(id(0), &datagram);
        }
        let listed = entries(receiver.facts(WEB), None);
        prop_assert!(listed.len() <= receiver.facts(WEB).iter().count());
    }

    #[test]
    fn no_datagram_causes_a_panic(changes in prop::collection::vec((0..DATAGRAM_MAX, any::<u8>()), 0..4)) {
        let [mut sender, mut receiver] = [node(0), node(1)];
        sender.publish(report(1));
        sender.observe(WEB, failover(0));
        while let Some(datagram) = sender.poll(NodeSet::EMPTY) {
            let mut bytes = datagram.as_bytes().to_vec();
            for (index, byte) in &changes {
                bytes.get_mut(*index).into_iter().for_each(|known| *known = *byte);
            }
            receiver.receive(id(0), &Datagram::new(&bytes).unwrap());
        }
        prop_assert!(receiver.report(id(0)).is_none_or(|received| *received == report(1)));
    }
}
