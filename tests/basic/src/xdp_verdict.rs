//! Tests the receive programs, XDP and TC classifier, with `BPF_PROG_TEST_RUN`: each packet must get its
//! expected verdict, and the same validation in userspace must reach the same verdict and slots.

use std::assert_matches;
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicUsize, Ordering},
};

use agent_common::{
    LinkId, Reject,
    ids::MAX_NODES,
    maps::{Counter, DuplicateNode, LinkSlot, PeerSlot},
    receive::{Keys, receive},
    window::{PeerWindow, Slots, Windows},
};
use agent_tests::{
    corpus::{Case, corpus},
    frames::{
        INTERFACE, ME, OWN_INCARNATION, PEER, Packet, beat, cluster_config, find_link, frame, key, parse_udp,
        resigned, screened,
    },
    kernel::{DROP, INGRESS, Kernel, Outcome, PASS, PRODUCT, XDP},
    privileged::skip,
};
use test_support::rng::Rng;

/// The XDP program; `None` where this machine cannot load it.
fn kernel() -> Option<Kernel> {
    (!skip()).then(|| Kernel::new().unwrap())
}

/// The kernel and userspace, fed the same packets.
struct Pair {
    kernel: Kernel,
    keys: Box<Keys>,
    windows: Box<Windows>,
    slots: Box<Slots>,
}

impl Pair {
    fn new(program: &'static str) -> Option<Self> {
        (!skip()).then(|| Self {
            kernel: Kernel::with_program(program).unwrap(),
            keys: Box::new(std::array::from_fn(|id| key(id as u8))),
            windows: Box::new([PeerWindow::default(); 32]),
            slots: Box::new([PeerSlot::EMPTY; 32]),
        })
    }

    /// Submits to both and compares outcome and slots; returns the outcome.
    fn submit(&mut self, name: &str, packet: &[u8]) -> Outcome {
        let kernel = self.kernel.submit(packet).unwrap_or_else(|error| panic!("{name}: {error}"));
        let userspace = self.userspace(packet);
        assert_eq!(kernel, userspace, "{name}: kernel and userspace differ");
        for node in 1..3 {
            let slot = self.kernel.slot(node).unwrap();
            assert_same(name, &slot, &self.slots[usize::from(node)]);
        }
        kernel
    }

    fn userspace(&mut self, packet: &[u8]) -> Outcome {
        let Some(datagram) = parse_udp(packet).filter(|datagram| datagram.payload.len() >= 4) else {
            return Outcome::Foreign;
        };
        let Some(link) = find_link(&datagram) else { return Outcome::Foreign };
        // A socket belongs to one link. For a frame with a wrong link id, any other link will do.
        let named = datagram.payload.get(6).copied().unwrap_or(0);
        let seen = link.or(LinkId::new(if named == 7 { 6 } else { 7 })).unwrap();
        let stamp_ns = self.stamp(datagram.payload, seen);
        let config = cluster_config();
        let (windows, slots) = (&mut self.windows, &mut self.slots);
        match receive(datagram.payload, seen, &config, &self.keys, windows, slots, stamp_ns) {
            Ok(accepted) if accepted.newest => Outcome::Newest { wakes: accepted.has_changed },
            Ok(_) => Outcome::Copy,
            Err(reason) => Outcome::Rejected(reason),
        }
    }

    /// Use the kernel's timestamp, so that whole slots can be compared.
    fn stamp(&mut self, payload: &[u8], link: LinkId) -> u64 {
        match payload.get(5) {
            Some(node @ 1..=2) => self.kernel.slot(*node).unwrap().links[link.index()].stamp_ns,
            Some(_) | None => 0,
        }
    }
}

fn assert_same(name: &str, kernel: &PeerSlot, userspace: &PeerSlot) {
    let head = |slot: &PeerSlot| {
        let PeerSlot {
            writes,
            incarnation,
            seq,
            received_ns: arrival_ns,
            alive_ns: counts_ns,
            acked,
            accepted,
            body_len,
            ..
        } = *slot;
        [writes.ended, incarnation, seq, arrival_ns, counts_ns, acked, accepted, body_len]
    };
    assert_eq!(head(kernel), head(userspace), "{name}");
    assert_eq!(kernel.links, userspace.links, "{name}");
    assert_eq!(kernel.body(), userspace.body(), "{name}");
}

#[test]
fn outdated_heartbeats_reach_userspace_unchanged() {
    for program in [XDP, INGRESS] {
        let Some(Pair { mut kernel, .. }) = Pair::new(program) else { return };
        kernel.submit(&Packet::on(0, frame(&beat(PEER, 5, 100), 0)).bytes()).unwrap();
        assert!(kernel.take_outdated().unwrap().is_empty());
        for (incarnation, seq, claims) in [(4, 200, 0), (5, 100, 3), (5, 1, 64), (5, 0, 20), (6, 0, 1)] {
            let mut outdated = beat(PEER, incarnation, seq);
            outdated.has_claims = claims != 0;
            outdated.claims.iter_mut().take(claims).for_each(|claim| claim.epoch = 7);
            kernel.submit(&Packet::on(0, frame(&outdated, 0)).bytes()).unwrap();
            assert_eq!(kernel.take_outdated().unwrap(), [frame(&outdated, 0)], "{incarnation} {seq}");
        }
    }
}

/// XDP and the classifier reach the same verdicts.
#[test]
fn every_corpus_packet_gets_its_expected_verdict() {
    for program in [XDP, INGRESS] {
        let Some(mut pair) = Pair::new(program) else { return };
        let mut seen: BTreeMap<usize, u32> = BTreeMap::new();
        for Case { name, packet, expected } in corpus() {
            assert_eq!(pair.submit(&name, &packet), expected, "{name}");
            if let Outcome::Rejected(reason) = expected {
                *seen.entry(reason.index()).or_default() += 1;
            }
        }
        assert_eq!(
            seen.len(),
            Reject::COUNT,
            "positive control: a packet for every reason there is: {seen:?}"
        );
    }
}

#[test]
fn kernel_and_userspace_agree_on_random_and_corrupt_packets() {
    for program in [XDP, INGRESS] {
        let Some(mut pair) = Pair::new(program) else { return };
        let mut random = Rng::new(0x5eed);
        let mut outcomes: BTreeMap<String, u32> = BTreeMap::new();
        for round in 0..6000 {
            let packet = random_packet(&mut random, round);
            let outcome = pair.submit(&format!("round {round}: {packet:02x?}"), &packet);
            *outcomes.entry(format!("{outcome:?}")).or_default() += 1;
        }
        assert_eq!(outcomes.len(), 4 + Reject::COUNT, "positive control: all kinds came up: {outcomes:?}");
        assert!(outcomes.values().all(|times| *times >= 5), "{outcomes:?}");
    }
}

/// The shortest and the longest message have 3 and 22 blocks.
#[test]
fn connection_sync_messages_reach_the_agent_unchanged() {
    for program in [XDP, INGRESS] {
        if skip() {
            return;
        }
        let mut kernel = Kernel::with_program(program).unwrap();
        let cluster = cluster_config().cluster.to_be_bytes();
        let message = |blocks: usize, cluster: [u8; 4]| {
            let mut message: Vec<u8> = (0..64 * blocks).map(|at| (at * 7 + blocks) as u8).collect();
            message[..4].copy_from_slice(b"XBC\x01");
            message[8..12].copy_from_slice(&cluster);
            message
        };
        let counters = kernel.counters().unwrap();
        for link in [0, 1, 3] {
            for blocks in [3, 4, 22] {
                let sent = message(blocks, cluster);
                assert_eq!(kernel.run(&Packet::on(link, sent.clone()).bytes(), 1).unwrap().0, DROP);
                assert!(kernel.take_messages().unwrap() == [sent], "link {link}, {blocks} blocks");
            }
        }
        assert_eq!(
            kernel.counters().unwrap(),
            counters,
            "connection-sync messages do not count as rejected heartbeats"
        );

        let mut odd = message(4, cluster);
        odd.pop();
        for other in [message(2, cluster), message(23, cluster), message(3, *b"else"), odd] {
            let outcome = kernel.submit(&Packet::on(0, other).bytes()).unwrap();
            assert_matches!(outcome, Outcome::Rejected(reason) if reason.passes(), "{outcome:?}");
        }
        assert!(kernel.take_messages().unwrap().is_empty());

        let flood = Packet::on(0, message(22, cluster)).bytes();
        assert_eq!(kernel.run(&flood, 10_000).unwrap().0, DROP);
        let heartbeat = Packet::on(0, frame(&beat(PEER, 5, 1), 0)).bytes();
        assert_eq!(kernel.submit(&heartbeat).unwrap(), Outcome::Newest { wakes: true }, "beside a flood");
        assert_eq!(kernel.take_messages().unwrap().len(), 92, "the ring was full");
    }
}

#[test]
fn without_a_configuration_everything_passes() {
    if skip() {
        return;
    }
    for program in [XDP, INGRESS] {
        let mut kernel = Kernel::unconfigured(PRODUCT, program).unwrap();
        for Case { name, packet, .. } in corpus() {
            assert_eq!(kernel.submit(&packet).unwrap(), Outcome::Foreign, "{name}");
        }
        kernel.configure().unwrap();
        let first = &corpus()[0];
        assert_eq!(
            kernel.submit(&first.packet).unwrap(),
            first.expected,
            "positive control: accepted once configured"
        );
    }
}

#[test]
fn packets_are_never_modified() {
    if skip() {
        return;
    }
    for program in [XDP, INGRESS] {
        let kernel = Kernel::with_program(program).unwrap();
        let mut verdicts = [0; 4];
        for Case { name, packet, .. } in corpus() {
            let (verdict, after) = kernel.output(&packet).unwrap();
            assert_eq!(packet, after, "{name}");
            verdicts[verdict as usize] += 1;
        }
        assert!(
            verdicts[DROP as usize] > 100 && verdicts[PASS as usize] > 100,
            "positive control: {verdicts:?}"
        );
    }
}

#[test]
fn steady_heartbeats_report_no_state_change() {
    let Some(mut kernel) = kernel() else { return };
    for seq in 1..=1000 {
        kernel.submit(&Packet::on(0, frame(&beat(PEER, 5, seq), 0)).bytes()).unwrap();
    }
    assert_eq!(kernel.counters().unwrap()[Counter::Accepted.index()], 1000);
    let notifications = kernel.take_notifications().unwrap();
    assert_eq!(notifications.len(), 1, "the first heartbeat only");
    assert_eq!(notifications[0].node, u32::from(PEER));
    assert!(notifications[0].stamp_ns <= kernel.slot(PEER).unwrap().received_ns);
}

#[test]
fn a_change_lost_to_a_full_ring_buffer_is_reported_with_the_next_heartbeat() {
    let Some(mut kernel) = kernel() else { return };
    let mut seq = 0;
    let mut submit = |kernel: &mut Kernel, votes_version: u32| {
        seq += 1;
        let mut beat = beat(PEER, 5, seq);
        beat.votes_version = votes_version;
        kernel.submit(&Packet::on(0, frame(&beat, 0)).bytes()).unwrap()
    };
    let lost = |kernel: &Kernel| kernel.counters().unwrap()[Counter::NotificationsLost.index()];
    let mut version = 0;
    while lost(&kernel) == 0 {
        version += 1;
        assert!(version < 10_000, "the ring never fills");
        assert_eq!(submit(&mut kernel, version), Outcome::Newest { wakes: true });
    }
    assert_eq!(kernel.take_notifications().unwrap().len() as u32, version - 1);
    assert_eq!(
        submit(&mut kernel, version),
        Outcome::Newest { wakes: true },
        "the pending change is reported now"
    );
    assert_eq!(kernel.take_notifications().unwrap().len(), 1);
    assert_eq!(submit(&mut kernel, version), Outcome::Newest { wakes: false }, "and only once");
    assert_eq!(lost(&kernel), 1);
    assert_eq!(kernel.slot(PEER).unwrap().seq, u64::from(version) + 2);
}

#[test]
fn an_overdue_heartbeat_reports_the_gap_before_it() {
    for program in [XDP, INGRESS] {
        let Some(Pair { mut kernel, .. }) = Pair::new(program) else { return };
        // With an interval of 1 us each heartbeat is overdue, and with one of an hour none is.
        let mut submit = |incarnation, seq: u64, link, keepalive_us: u32| {
            let beat = agent_common::Beat { sent_ns: 1_000 * seq, ..beat(PEER, incarnation, seq) };
            let announce = |frame: &mut [u8]| frame[40..44].copy_from_slice(&keepalive_us.to_be_bytes());
            kernel.submit(&Packet::on(link, resigned(frame(&beat, link), announce)).bytes()).unwrap();
            (kernel.take_gaps().unwrap(), kernel.slot(PEER).unwrap().links[usize::from(link)].stamp_ns)
        };
        assert_eq!([submit(5, 1, 0, 1).0, submit(5, 1, 1, 1).0], [[], []], "the first on their links");
        let (in_time, before_ns) = submit(5, 2, 0, 3_600_000_000);
        assert_eq!(in_time, []);
        let (gaps, ended_ns) = submit(5, 7, 0, 1);
        let [gap] = gaps[..] else { panic!("{gaps:?}") };
        assert_eq!(
            (gap.link_received_ns, gap.node_received_ns, gap.ended_ns),
            (before_ns, before_ns, ended_ns)
        );
        assert_eq!((gap.sent_apart_ns, gap.seq_delta, gap.node, gap.link), (5_000, 5, PEER.into(), 0));
        let copy = submit(5, 7, 1, 1).0[0];
        assert!(
            copy.link == 1 && copy.link_duration() > gap.link_duration() && copy.node_duration().is_zero(),
            "{copy:?}"
        );
        assert_eq!(
            [submit(5, 4, 0, 1).0, submit(6, 9, 0, 1).0],
            [[], []],
            "reordered, and from a new incarnation"
        );
    }
}

/// A frame counts only once its incarnation has acked our present one.
#[test]
fn a_heartbeat_is_valid_once_our_incarnation_is_acknowledged() {
    let Some(mut pair) = Pair::new(XDP) else { return };
    let mut submit = |change: &dyn Fn(&mut agent_common::Beat), incarnation: u64, seq: u64| {
        let mut beat = beat(PEER, incarnation, seq);
        change(&mut beat);
        let outcome = pair.submit("frame", &Packet::on(0, frame(&beat, 0)).bytes());
        assert_matches!(outcome, Outcome::Newest { .. });
        let slot = pair.kernel.slot(PEER).unwrap();
        assert!(slot.received_ns > 0);
        assert!(slot.alive_ns == 0 || slot.alive_ns == slot.received_ns);
        (slot.alive_ns != 0, slot.acked != 0)
    };
    let none = |beat: &mut agent_common::Beat| beat.acked = agent_common::NodeSet::EMPTY;
    let stale = |beat: &mut agent_common::Beat| beat.acks[0].incarnation -= 1;
    assert_eq!(submit(&none, 5, 1), (false, false));
    assert_eq!(submit(&stale, 5, 2), (false, false));
    assert_eq!(submit(&|_| {}, 5, 3), (true, true));
    assert_eq!(submit(&none, 5, 4), (true, true), "once acked, it stays so for this incarnation");
    assert_eq!(submit(&none, 6, 1), (false, false), "the next one has to ack again");
    assert_eq!(submit(&|_| {}, 6, 2), (true, true));
}

/// Frames with our own id are recorded with their source: the newest of another incarnation, and separately
/// the highest of our own.
#[test]
fn a_duplicate_node_is_recorded() {
    if skip() {
        return;
    }
    for program in [XDP, INGRESS] {
        let mut kernel = Kernel::with_program(program).unwrap();
        let mut submit = |incarnation, seq, link| {
            let packet = Packet::on(link, frame(&beat(ME, incarnation, seq), link));
            assert_eq!(kernel.submit(&packet.bytes()).unwrap(), Outcome::Rejected(Reject::OwnNode));
            let known = |duplicate: DuplicateNode| {
                (duplicate.incarnation, duplicate.seq, duplicate.address(), duplicate.link, duplicate.frames)
            };
            let [ours, another] = [DuplicateNode::OURS, DuplicateNode::ANOTHER]
                .map(|kind| kernel.duplicate_node(kind).unwrap());
            assert!([ours, another].iter().all(|duplicate| duplicate.writes.begun == duplicate.writes.ended));
            assert_eq!(another.ifindex, if another.frames > 0 { INTERFACE } else { 0 });
            (known(ours), known(another))
        };
        let v4 = Some("10.0.0.2".parse().unwrap());
        let v6 = Some("fd00::2".parse().unwrap());
        let none = (0, 0, None, 0, 0);
        assert_eq!(submit(OWN_INCARNATION, 50, 0), ((OWN_INCARNATION, 50, v4, 0, 1), none));
        assert_eq!(
            submit(OWN_INCARNATION, 40, 1),
            ((OWN_INCARNATION, 50, v4, 0, 2), none),
            "a lower one is no more than we sent"
        );
        assert_eq!(submit(OWN_INCARNATION, 51, 1), ((OWN_INCARNATION, 51, v6, 1, 3), none));
        assert_eq!(
            submit(OWN_INCARNATION + 5, 7, 1),
            ((OWN_INCARNATION, 51, v6, 1, 3), (OWN_INCARNATION + 5, 7, v6, 1, 1))
        );
        assert_eq!(
            submit(OWN_INCARNATION - 5, 3, 3),
            ((OWN_INCARNATION, 51, v6, 1, 3), (OWN_INCARNATION - 5, 3, v4, 3, 2)),
            "the newest"
        );
        let mut forged = frame(&beat(ME, OWN_INCARNATION + 9, 1), 0);
        forged[130] ^= 1;
        kernel.submit(&Packet::on(0, forged).bytes()).unwrap();
        assert_eq!(
            kernel.duplicate_node(DuplicateNode::ANOTHER).unwrap().incarnation,
            OWN_INCARNATION - 5,
            "forged frames are not recorded"
        );
        let mut tagged = Packet::on(0, frame(&beat(ME, OWN_INCARNATION + 6, 1), 0));
        (tagged.tags, tagged.options) = (vec![0x88a8, 0x8100], 10);
        kernel.submit(&tagged.bytes()).unwrap();
        assert_eq!(
            kernel.duplicate_node(DuplicateNode::ANOTHER).unwrap().address(),
            v4,
            "under tags and before options"
        );
    }
}

/// Two CPUs get the same sequence numbers, shuffled in small batches. Each must be accepted exactly once.
#[test]
fn concurrent_cpus_accept_each_sequence_number_once() {
    const NUMBERS: u64 = 24_000;
    let Some(mut kernel) = kernel() else { return };
    let packets: Vec<Vec<u8>> =
        (1..=NUMBERS).map(|seq| Packet::on(0, frame(&beat(PEER, 5, seq), 0)).bytes()).collect();
    let (shared, packets, arrived) = (&kernel, &packets, &AtomicUsize::new(0));
    std::thread::scope(|scope| {
        for thread in 0..2 {
            scope.spawn(move || {
                pin(thread);
                for (group, numbers) in (0u64..).zip(packets.chunks(32)) {
                    // The threads start together on different halves, so both usually have a new sequence
                    // number and their writes overlap.
                    let mut order: Vec<&Vec<u8>> = numbers.iter().collect();
                    let mut random = Rng::new(group);
                    (1..order.len())
                        .for_each(|last| order.swap(last, random.below(last as u64 + 1) as usize));
                    order.rotate_left(16 * thread);
                    barrier(arrived, 2 * (group as usize + 1));
                    for packet in order {
                        assert_eq!(shared.run(packet, 1).unwrap().0, DROP);
                    }
                }
            });
        }
    });
    let counters = kernel.counters().unwrap();
    let accepted = counters[Counter::Accepted.index()] + counters[Counter::Copies.index()];
    let refused = counters[Reject::Duplicate.index()] + counters[Reject::TooOld.index()];
    assert_eq!(accepted, NUMBERS, "of {NUMBERS} numbers submitted twice");
    assert_eq!(refused, NUMBERS);
    let slot = kernel.slot(PEER).unwrap();
    assert_eq!((slot.seq, slot.accepted), (NUMBERS, counters[Counter::Accepted.index()]));
    assert_eq!(slot.writes.begun, slot.writes.ended, "no write is under way");
    let link: LinkSlot = slot.links[0];
    assert_eq!((link.seq, link.frames, link.first_seq), (NUMBERS, NUMBERS, 1));
}

/// Pins this thread to the n-th allowed CPU. With a single CPU nothing overlaps, and the test is weaker.
fn pin(n: usize) {
    use nix::{
        sched::{CpuSet, sched_getaffinity, sched_setaffinity},
        unistd::Pid,
    };
    let this = Pid::from_raw(0);
    let allowed = sched_getaffinity(this).unwrap();
    let usable: Vec<usize> = (0..CpuSet::count()).filter(|cpu| allowed.is_set(*cpu).unwrap()).collect();
    let mut one = CpuSet::new();
    one.set(usable[n % usable.len()]).unwrap();
    sched_setaffinity(this, &one).unwrap();
}

/// A spin barrier: waits until the counter reaches `all`.
fn barrier(arrived: &AtomicUsize, all: usize) {
    arrived.fetch_add(1, Ordering::AcqRel);
    let mut spins = 0;
    while arrived.load(Ordering::Acquire) < all {
        spins += 1;
        if spins % 10_000 == 0 {
            std::thread::yield_now();
        }
        std::hint::spin_loop();
    }
}

/// Generates a valid heartbeat, a corrupt one, or random bytes.
fn random_packet(random: &mut Rng, round: u64) -> Vec<u8> {
    let link = [0, 1, 3, 0, 1, 3, 0, 2][random.below(8) as usize];
    let node = [1, 1, 1, 1, 1, 2, 2, 2, 2, 2, 2, 2, 1, 1, 0, 3][random.below(16) as usize];
    let mut beat = beat(node, 5 + round / 500 - random.below(10) / 9, 1 + round % 500 + random.below(100));
    beat.votes_version = (random.below(16) / 15) as u32;
    beat.has_claims = random.below(4) == 0;
    let groups = random.below(65) as usize;
    for claim in beat.claims.iter_mut().take(groups) {
        *claim = agent_common::Claim { epoch: 1, candidate: 1, flags: 0, ..agent_common::Claim::NONE };
    }
    if random.below(4) == 0 {
        let nodes = agent_common::NodeSet(random.next() as u32);
        beat.echo = Some(agent_common::Echo { link: LinkId::FIRST, nodes, delay_ns: [1; MAX_NODES] });
    }
    if random.below(4) == 0 {
        let name = "n".repeat(1 + random.below(63) as usize);
        beat.name = agent_common::Name::new(&name).unwrap();
    }
    let mut payload = frame(&beat, link);
    if random.below(4) == 0 {
        // Leave the upper half of the incarnation intact, or no later frame would be accepted.
        let offset = (20 + random.below(payload.len() as u64 - 16)) as usize % (payload.len() - 16);
        let value = random.next() as u8;
        payload = resigned(payload, |body| {
            if !(16..24).contains(&offset) {
                body[offset] = value
            }
        });
    }
    if random.below(8) == 0 {
        let offset = 60 + random.below(payload.len() as u64 - 60) as usize;
        payload = screened(payload, |frame| frame[offset] ^= 1);
    }
    if random.below(20) == 0 {
        payload.truncate(random.below(payload.len() as u64) as usize);
    }
    let mut packet = Packet::on(if random.below(16) == 0 { random.below(4) as u8 } else { link }, payload);
    packet.tags = vec![0x8100; (random.below(8) / 5) as usize];
    packet.padding = (random.below(8) / 7 * 9) as usize;
    let mut bytes = packet.bytes();
    if random.below(3) == 0 {
        for _ in 0..=random.below(3) {
            // Prefer low offsets, where the headers are.
            let offset = random.below(bytes.len() as u64).min(random.below(bytes.len() as u64)) as usize;
            bytes[offset] = random.next() as u8;
        }
    }
    if random.below(30) == 0 {
        bytes.truncate(14 + random.below(bytes.len() as u64 - 14) as usize);
    }
    bytes
}
