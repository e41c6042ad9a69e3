//! Tests the gate's verdicts with `BPF_PROG_TEST_RUN`: both directions, every kind of packet that concerns a
//! virtual IP, every reason for a closed gate, and the heartbeats that raise a minimum epoch.

use std::assert_matches;
use std::net::{Ipv4Addr, Ipv6Addr};

use agent_common::maps::{Direction, GATE_ADDRESSES_MAX, Gate};
use agent_common::{Beat, Claim};
use agent_tests::corpus::corpus;
use agent_tests::frames::{ME, OWN_INCARNATION, PEER, Packet, beat, frame, resigned};
use agent_tests::gate::{GateKernel, GateVerdict, arp, ethernet, ipv4, ipv6, neighbour};
use agent_tests::kernel::{INGRESS, Outcome, XDP};
use agent_tests::lab::clock::now_ns as now;
use agent_tests::privileged::skip;
use test_support::rng::Rng;

const V4: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 100);
const OTHER_V4: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 7);
const V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0x100);
const OTHER_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 7);
/// The solicited-node address of [`V6`], and a link-local one.
const SOLICITED: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0x100);
const LINK_LOCAL: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 7);
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const ZERO_V4: Ipv4Addr = Ipv4Addr::UNSPECIFIED;
const GROUP: u32 = 5;
/// Above everything that a test writes as a minimum epoch.
const EPOCH: u64 = 1 << 50;

/// Loads the gate with this heartbeat program. Returns `None` if this machine cannot load programs.
fn unguarded(program: &'static str) -> Option<GateKernel> {
    (!skip()).then(|| GateKernel::with_receiver(program).unwrap())
}

/// Like [`unguarded`], with both addresses behind the gate.
fn guarded(program: &'static str) -> Option<GateKernel> {
    let mut gate = unguarded(program)?;
    gate.guard(V4.into(), GROUP, 0).unwrap();
    gate.guard(V6.into(), GROUP, 1).unwrap();
    Some(gate)
}

fn open(epoch: u64) -> Gate {
    Gate { epoch, expiry_ns: now() + 3_600_000_000_000 }
}

/// A packet and its verdicts at a closed gate.
struct Case {
    name: &'static str,
    kind: u16,
    packet: Vec<u8>,
    /// Minimum length at which the gate can match the packet.
    needed: usize,
    arriving: GateVerdict,
    leaving: GateVerdict,
}

fn cases() -> Vec<Case> {
    use GateVerdict::{Dropped, Passed};
    let v4 = |name, from, to, fragment, arriving, leaving| Case {
        name,
        kind: 0x0800,
        packet: ipv4(from, to, 6, fragment, &[0; 60]),
        needed: 20,
        arriving,
        leaving,
    };
    let arp = |name, op, sender, target, arriving, leaving| Case {
        name,
        kind: 0x0806,
        packet: arp(op, sender, target),
        needed: 28,
        arriving,
        leaving,
    };
    let v6 = |name, from, to, next, arriving, leaving| Case {
        name,
        kind: 0x86dd,
        packet: ipv6(from, to, next, &[0; 60]),
        needed: 40,
        arriving,
        leaving,
    };
    let nd = |name, kind, from, to, target, arriving, leaving| Case {
        name,
        kind: 0x86dd,
        packet: neighbour(kind, from, to, target),
        needed: 64,
        arriving,
        leaving,
    };
    vec![
        v4("IPv4 to the VIP", OTHER_V4, V4, 0, Dropped, Passed),
        v4("IPv4 from the VIP", V4, OTHER_V4, 0, Passed, Dropped),
        v4("an IPv4 fragment to the VIP", OTHER_V4, V4, 0x0010, Dropped, Passed),
        v4("an IPv4 fragment from the VIP", V4, OTHER_V4, 0x2010, Passed, Dropped),
        v4("IPv4 between others", OTHER_V4, Ipv4Addr::new(10, 0, 0, 101), 0, Passed, Passed),
        arp("an ARP request for the VIP", 1, OTHER_V4, V4, Dropped, Passed),
        arp("an ARP probe for the VIP", 1, ZERO_V4, V4, Dropped, Passed),
        arp("an ARP request by the VIP", 1, V4, OTHER_V4, Passed, Dropped),
        arp("its gratuitous ARP request", 1, V4, V4, Passed, Dropped),
        arp("its gratuitous ARP reply", 2, V4, V4, Passed, Dropped),
        arp("an ARP reply by the VIP", 2, V4, OTHER_V4, Passed, Dropped),
        arp("an ARP reply to the VIP", 2, OTHER_V4, V4, Passed, Passed),
        arp("an ARP request between others", 1, OTHER_V4, Ipv4Addr::new(10, 0, 0, 8), Passed, Passed),
        v6("TCP over IPv6 to the VIP", OTHER_V6, V6, 6, Dropped, Passed),
        v6("TCP over IPv6 from the VIP", V6, OTHER_V6, 6, Passed, Dropped),
        v6("an IPv6 fragment to the VIP", OTHER_V6, V6, 44, Dropped, Passed),
        v6("IPv6 between others", OTHER_V6, LINK_LOCAL, 17, Passed, Passed),
        nd("a solicitation for the VIP", 135, OTHER_V6, SOLICITED, V6, Dropped, Passed),
        nd("a unicast solicitation for the VIP", 135, OTHER_V6, V6, V6, Dropped, Passed),
        nd("a solicitation by the VIP", 135, V6, ALL_NODES, OTHER_V6, Passed, Dropped),
        nd("a solicitation for another", 135, OTHER_V6, SOLICITED, OTHER_V6, Passed, Passed),
        nd("an advertisement of the VIP", 136, LINK_LOCAL, ALL_NODES, V6, Passed, Dropped),
        nd("an advertisement by the VIP", 136, V6, ALL_NODES, V6, Passed, Dropped),
        nd("an advertisement of another", 136, OTHER_V6, ALL_NODES, OTHER_V6, Passed, Passed),
    ]
}

#[test]
fn a_closed_gate_drops_vip_packets_and_an_open_gate_passes_all() {
    let Some(mut gate) = guarded(XDP) else { return };
    // The open gate of the next group must have no effect.
    gate.set(GROUP + 1, open(EPOCH)).unwrap();
    for Case { name, kind, packet, arriving, leaving, .. } in cases() {
        let tagged = ethernet(&[0x8100], kind, &packet);
        let packet = ethernet(&[], kind, &packet);
        gate.set(GROUP, Gate::default()).unwrap();
        assert_eq!(gate.ingress(&packet).unwrap(), arriving, "{name}, arriving");
        assert_eq!(gate.egress(&packet).unwrap(), leaving, "{name}, leaving");
        assert_eq!(
            gate.ingress(&tagged).unwrap(),
            GateVerdict::Passed,
            "{name}: left to the gate on the VLAN"
        );
        gate.set(GROUP, open(EPOCH)).unwrap();
        assert_eq!(gate.ingress(&packet).unwrap(), GateVerdict::Passed, "{name}, open");
        assert_eq!(gate.egress(&packet).unwrap(), GateVerdict::Passed, "{name}, open");
    }
}

#[test]
fn a_truncated_packet_passes() {
    let Some(mut gate) = guarded(XDP) else { return };
    let mut dropped = 0;
    for Case { name, kind, packet, needed, arriving, leaving } in cases() {
        let whole = ethernet(&[], kind, &packet);
        let header = whole.len() - packet.len();
        for len in 14..whole.len() {
            let cut = &whole[..len];
            let at = format!("{name}, cut to {len}");
            let (arrived, left) = (gate.ingress(cut).unwrap(), gate.egress(cut).unwrap());
            if len >= header + needed {
                assert_eq!((arrived, left), (arriving, leaving), "{at}");
            } else if len < header + needed.min(40) {
                assert_eq!((arrived, left), (GateVerdict::Passed, GateVerdict::Passed), "{at}");
            }
            dropped += u32::from(arrived == GateVerdict::Dropped) + u32::from(left == GateVerdict::Dropped);
        }
    }
    assert!(dropped > 300, "positive control: {dropped}");
}

#[test]
fn a_gate_closes_when_it_expires_and_when_the_minimum_epoch_is_above_it() {
    let Some(mut gate) = guarded(XDP) else { return };
    let packet = ethernet(&[], 0x0800, &ipv4(OTHER_V4, V4, 6, 0, &[0; 40]));
    let verdict = |gate: &mut GateKernel, set: Gate, min_epoch: u64| {
        gate.set(GROUP, set).unwrap();
        gate.set_min_epoch(GROUP, min_epoch).unwrap();
        gate.ingress(&packet).unwrap()
    };
    assert_eq!(verdict(&mut gate, Gate::default(), 0), GateVerdict::Dropped, "never opened");
    assert_eq!(verdict(&mut gate, open(7), 0), GateVerdict::Passed);
    assert_eq!(verdict(&mut gate, open(7), 7), GateVerdict::Passed, "a minimum as high as the epoch");
    assert_eq!(verdict(&mut gate, open(7), 8), GateVerdict::Dropped, "a minimum above the epoch");
    assert_eq!(verdict(&mut gate, open(9), 8), GateVerdict::Passed, "a later epoch");
    assert_eq!(verdict(&mut gate, open(u64::MAX), u64::MAX), GateVerdict::Passed);
    assert_eq!(verdict(&mut gate, Gate { epoch: 9, expiry_ns: 0 }, 0), GateVerdict::Dropped, "shut");
    assert_eq!(verdict(&mut gate, Gate { epoch: 9, expiry_ns: now() }, 0), GateVerdict::Dropped, "over");
    // Without a renewal, the clock alone closes it.
    let soon = Gate { epoch: 9, expiry_ns: now() + 200_000_000 };
    let mut passed = 0;
    while verdict(&mut gate, soon, 8) == GateVerdict::Passed {
        passed += 1;
        assert!(now() < soon.expiry_ns + 1_000_000_000, "open after its expiry");
    }
    assert!(now() >= soon.expiry_ns, "closed before its expiry");
    assert!(passed > 0, "positive control: it was open");
}

#[test]
fn the_maximum_number_of_vips_is_gated() {
    let Some(mut gate) = unguarded(XDP) else { return };
    for index in 0..4096u32 {
        let [_, _, high, low] = index.to_be_bytes();
        gate.guard(Ipv4Addr::new(10, 1, high, low).into(), index / 64, index).unwrap();
    }
    let last = Ipv4Addr::new(10, 1, 15, 255);
    let packet = ethernet(&[], 0x0800, &ipv4(OTHER_V4, last, 6, 0, &[0; 40]));
    assert_eq!(gate.ingress(&packet).unwrap(), GateVerdict::Dropped);
    assert_eq!(gate.drops(4095, Direction::Ingress).unwrap(), 1);
}

#[test]
fn drops_are_counted_for_each_address_and_direction() {
    let Some(mut gate) = guarded(XDP) else { return };
    let last = GATE_ADDRESSES_MAX as u32 - 1;
    gate.guard(OTHER_V4.into(), 63, last).unwrap();
    let v4 = |from, to| ethernet(&[], 0x0800, &ipv4(from, to, 6, 0, &[0; 40]));
    let elsewhere = Ipv4Addr::new(192, 0, 2, 1);
    for _ in 0..3 {
        gate.ingress(&v4(elsewhere, V4)).unwrap();
    }
    gate.egress(&v4(V4, elsewhere)).unwrap();
    gate.egress(&v4(OTHER_V4, elsewhere)).unwrap();
    gate.egress(&v4(OTHER_V4, elsewhere)).unwrap();
    gate.egress(&v4(elsewhere, V4)).unwrap();
    let drops = |index| {
        let count = |direction| gate.drops(index, direction).unwrap();
        (count(Direction::Ingress), count(Direction::Egress))
    };
    assert_eq!((drops(0), drops(1), drops(last)), ((3, 1), (0, 0), (0, 2)));
}

#[test]
fn packets_are_never_modified_and_unrelated_traffic_passes() {
    let Some(mut gate) = unguarded(XDP) else { return };
    for Case { name, kind, packet, .. } in cases() {
        let packet = ethernet(&[], kind, &packet);
        assert_eq!(gate.ingress(&packet).unwrap(), GateVerdict::Passed, "{name}");
        assert_eq!(gate.egress(&packet).unwrap(), GateVerdict::Passed, "{name}");
    }
    let Some(mut gate) = guarded(XDP) else { return };
    let mut foreign = 0;
    for case in corpus().into_iter().filter(|case| case.expected == Outcome::Foreign) {
        assert_eq!(gate.ingress(&case.packet).unwrap(), GateVerdict::Passed, "{}", case.name);
        assert_eq!(gate.egress(&case.packet).unwrap(), GateVerdict::Passed, "{}", case.name);
        foreign += 1;
    }
    assert!(foreign > 100, "positive control: {foreign}");
}

/// Returns a heartbeat of [`PEER`] with a claim for [`GROUP`].
fn claiming(seq: u64, epoch: u64, candidate: u8, flags: u8) -> Beat {
    let mut beat = beat(PEER, 5, seq);
    beat.has_claims = true;
    beat.claims[GROUP as usize] = Claim { epoch, candidate, flags, ..Claim::NONE };
    beat
}

fn receive(gate: &mut GateKernel, beat: &Beat) -> Outcome {
    gate.kernel.submit(&Packet::on(0, frame(beat, 0)).bytes()).unwrap()
}

/// The kernel wakes the agent only for a new version of the votes; these tables keep the old one.
#[test]
fn a_valid_holder_heartbeat_raises_the_minimum_epoch() {
    for program in [XDP, INGRESS] {
        let Some(mut gate) = guarded(program) else { return };
        let packet = ethernet(&[], 0x0806, &arp(1, OTHER_V4, V4));
        gate.set(GROUP, open(100)).unwrap();
        let mut step = |beat: &Beat| {
            let outcome = receive(&mut gate, beat);
            (outcome, gate.min_epoch(GROUP).unwrap(), gate.ingress(&packet).unwrap())
        };
        let [newest, unchanged] = [true, false].map(|is_changed| Outcome::Newest { wakes: is_changed });
        let passed = GateVerdict::Passed;
        let mut not_counting = claiming(1, 200, PEER, Claim::HELD);
        not_counting.acked = agent_common::NodeSet::EMPTY;
        assert_eq!(step(&not_counting), (newest, 0, passed), "invalid without an ack of our incarnation");
        let mut beat = claiming(2, 200, PEER, 0);
        beat.votes_version = 1;
        assert_eq!(step(&beat).1, 0, "a vote request");
        assert_eq!(step(&claiming(3, 200, PEER, Claim::WANT)).1, 0, "a claim with only the WANT flag");
        assert_eq!(step(&claiming(4, 200, ME, 0)).1, 0, "it votes for us");
        assert_eq!(step(&claiming(5, 200, ME, Claim::HELD)).1, 0, "a node cannot hold the lease for another");
        assert_eq!(step(&claiming(6, 90, PEER, Claim::HELD)), (unchanged, 90, passed), "a lower epoch");
        assert_eq!(step(&claiming(7, 100, PEER, Claim::HELD)), (unchanged, 100, passed), "an equal one");
        let mut elsewhere = claiming(8, 0, 0, 0);
        elsewhere.claims[GROUP as usize + 1] =
            Claim { epoch: 900, candidate: PEER, flags: Claim::HELD, ..Claim::NONE };
        assert_eq!(step(&elsewhere).1, 100, "another group");
        let higher = claiming(9, 0x02_5678_9abc_de01, PEER, Claim::HELD | Claim::WANT);
        assert_eq!(step(&higher), (unchanged, 0x02_5678_9abc_de01, GateVerdict::Dropped), "a higher one");
        assert_eq!(
            step(&claiming(10, 300, PEER, Claim::HELD)).1,
            0x02_5678_9abc_de01,
            "the minimum epoch never decreases"
        );
        let last = claiming(11, u64::MAX >> 8, PEER, Claim::HELD);
        assert_eq!(step(&last).1, 0x02_5678_9abc_de01, "no node could ever hold a higher epoch");
        let mut no_table = claiming(12, u64::MAX, PEER, Claim::HELD);
        no_table.has_claims = false;
        assert_eq!(step(&no_table).1, 0x02_5678_9abc_de01);
        assert_eq!(gate.min_epoch(GROUP + 1).unwrap(), 900);
    }
}

#[test]
fn duplicates_replays_and_forgeries_do_not_raise_the_minimum_epoch() {
    let Some(mut gate) = guarded(XDP) else { return };
    let recorded = claiming(50, 500, PEER, Claim::HELD);
    assert_matches!(receive(&mut gate, &claiming(60, 10, PEER, Claim::HELD)), Outcome::Newest { .. });
    assert_eq!(gate.min_epoch(GROUP).unwrap(), 10);
    assert_eq!(receive(&mut gate, &recorded), Outcome::Copy, "a reordered heartbeat only refreshes its link");
    let forged = resigned(frame(&claiming(61, 600, PEER, Claim::HELD), 0), |_| {});
    let mut forged = Packet::on(0, forged).bytes();
    let last = forged.len() - 1;
    forged[last] ^= 1;
    assert_matches!(gate.kernel.submit(&forged).unwrap(), Outcome::Rejected(_));
    let earlier = Beat { incarnation: 4, ..claiming(99, 700, PEER, Claim::HELD) };
    assert_matches!(receive(&mut gate, &earlier), Outcome::Rejected(_));
    assert_eq!(gate.min_epoch(GROUP).unwrap(), 10);
}

/// A host that is reverted to a snapshot has an old incarnation, and may have a gate without an expiry.
#[test]
fn a_holder_closes_the_gate_of_a_reverted_host() {
    use GateVerdict::{Dropped, Passed};
    let (timed, endless) = (open(100), Gate { epoch: 100, expiry_ns: u64::MAX });
    // Columns: whether the peer was known, the gate, the peer's incarnation, the one that it acknowledges.
    let cases = [
        ("this host has rebooted since", true, timed, 5, Some(OWN_INCARNATION + 1), Dropped),
        ("both have rebooted since", true, timed, 6, Some(OWN_INCARNATION + 1), Dropped),
        ("the peer was down at the time", false, endless, 6, Some(OWN_INCARNATION + 2), Dropped),
        ("the peer has rebooted while this host was off", true, endless, 6, None, Dropped),
        ("a peer that has restarted in a partition", true, timed, 6, None, Passed),
        ("a replay from before this incarnation", false, endless, 5, Some(OWN_INCARNATION - 1), Passed),
        ("a replay without an ack", false, endless, 5, None, Passed),
        ("a replay of the peer's last incarnation", true, endless, 4, Some(OWN_INCARNATION + 1), Passed),
    ];
    for (name, was_known, lease, incarnation, acked, expected) in cases {
        let Some(mut gate) = guarded(XDP) else { return };
        gate.set(GROUP, lease).unwrap();
        if was_known {
            receive(&mut gate, &beat(PEER, 5, 1));
        }
        let mut claim = Beat { incarnation, ..claiming(2, 200, PEER, Claim::HELD) };
        match acked {
            Some(acked) => claim.acks[usize::from(ME)].incarnation = acked,
            None => claim.acked = agent_common::NodeSet::EMPTY,
        }
        receive(&mut gate, &claim);
        assert_eq!(gate.ingress(&ethernet(&[], 0x0806, &arp(1, OTHER_V4, V4))).unwrap(), expected, "{name}");
    }
}

#[test]
fn a_full_claim_table_raises_every_minimum_epoch() {
    let Some(mut gate) = unguarded(XDP) else { return };
    let mut beat = beat(PEER, 5, 1);
    beat.has_claims = true;
    for (claim, group) in beat.claims.iter_mut().zip(1u64..) {
        let flags = if group % 7 == 0 { 0 } else { Claim::HELD };
        *claim = Claim { epoch: group << 8 | 1, candidate: PEER, flags, ..Claim::NONE };
    }
    receive(&mut gate, &beat);
    for group in 0..64u32 {
        let expected = if (group + 1) % 7 == 0 { 0 } else { u64::from(group + 1) << 8 | 1 };
        assert_eq!(gate.min_epoch(group).unwrap(), expected, "group {group}");
    }
}

/// Heartbeats of two peers arrive on two CPUs at once, each with rising epochs: no minimum epoch is ever
/// lowered.
#[test]
fn minimum_epochs_are_monotonic_across_cpus() {
    const BEATS: u64 = 4000;
    let Some(mut gate) = unguarded(XDP) else { return };
    let packets = |node: u8| -> Vec<Vec<u8>> {
        let packet = |seq: u64| {
            let mut beat = beat(node, 5, seq);
            beat.has_claims = true;
            let epoch = seq << 8 | u64::from(node);
            beat.claims[0] = Claim { epoch, candidate: node, flags: Claim::HELD, ..Claim::NONE };
            Packet::on(0, frame(&beat, 0)).bytes()
        };
        (1..=BEATS).map(packet).collect()
    };
    let sent = [packets(1), packets(2)];
    let kernel = &gate.kernel;
    std::thread::scope(|scope| {
        for packets in &sent {
            scope.spawn(move || {
                for packet in packets {
                    kernel.run(packet, 1).unwrap();
                }
            });
        }
    });
    assert_eq!(gate.min_epoch(0).unwrap(), BEATS << 8 | 2);
}

/// The gate's verdicts on random packets match those of a plain reference parser.
#[test]
fn verdicts_on_random_packets_match_a_reference_parser() {
    let Some(mut gate) = guarded(XDP) else { return };
    let mut random = Rng::new(0x6a7e);
    let mut verdicts = [0u32; 4];
    for round in 0..20_000 {
        let packet = random_packet(&mut random);
        let arriving = read(&packet).is_some_and(|seen| seen.0);
        let leaving = read(&packet).is_some_and(|seen| seen.1);
        let verdict = |is_closed| if is_closed { GateVerdict::Dropped } else { GateVerdict::Passed };
        assert_eq!(
            gate.ingress(&packet).unwrap(),
            verdict(arriving),
            "round {round}, arriving: {packet:02x?}"
        );
        assert_eq!(gate.egress(&packet).unwrap(), verdict(leaving), "round {round}, leaving: {packet:02x?}");
        verdicts[usize::from(arriving) + 2 * usize::from(leaving)] += 1;
    }
    assert!(verdicts.iter().all(|times| *times > 200), "positive control: {verdicts:?}");
}

/// Reference parser: returns whether a packet is (for, from) one of the two addresses.
fn read(packet: &[u8]) -> Option<(bool, bool)> {
    let be16 = |bytes: &[u8], at: usize| bytes.get(at..at + 2).map(|b| u16::from_be_bytes([b[0], b[1]]));
    let kind = be16(packet, 12)?;
    let body = packet.get(14..)?;
    let ours = |address: &[u8]| address == V4.octets() || address == V6.octets();
    match kind {
        0x0800 if body.len() >= 20 => Some((ours(&body[16..20]), ours(&body[12..16]))),
        0x0806 if body.len() >= 28 => {
            let (sender, target) = (&body[14..18], &body[24..28]);
            Some((be16(body, 6)? == 1 && sender != target && ours(target), ours(sender)))
        }
        0x86dd if body.len() >= 40 => {
            let (mut from, mut to) = (&body[8..24], &body[24..40]);
            if body.len() >= 64 && body[6] == 58 {
                match body[40] {
                    135 => to = &body[48..64],
                    136 => from = &body[48..64],
                    _ => {}
                }
            }
            Some((ours(to), ours(from)))
        }
        _ => None,
    }
}

/// Generates a packet between the test addresses, sometimes corrupt or truncated.
fn random_packet(random: &mut Rng) -> Vec<u8> {
    let mut below = |bound| random.below(bound) as usize;
    let v4 = [V4, V4, OTHER_V4, ZERO_V4];
    let v6 = [V6, V6, OTHER_V6, SOLICITED];
    let (a, b, c) = (below(4), below(4), below(4));
    let (kind, body) = match below(4) {
        0 => (0x0800, ipv4(v4[a], v4[b], 17, 0, &[0; 40])),
        1 => (0x0806, arp(1 + c as u16 % 3, v4[a], v4[b])),
        2 => (0x86dd, ipv6(v6[a], v6[b], 6, &[0; 40])),
        _ => (0x86dd, neighbour(134 + c as u8 % 4, v6[a], v6[b], v6[c])),
    };
    let mut packet = ethernet(&[], kind, &body);
    if below(4) == 0 {
        let index = 12 + below(packet.len() as u64 - 12);
        packet[index] = below(256) as u8;
    }
    if below(8) == 0 {
        packet.truncate(14 + below(packet.len() as u64 - 14));
    }
    packet
}
