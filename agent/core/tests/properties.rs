//! Property tests that run random event sequences against one node, and check after each step: no false
//! failure detection (I2), timely failure detection (I3), one operation per VIP, no busy loop, determinism,
//! and no panic on any input.

#![allow(clippy::unwrap_used, reason = "tests")]

mod common;

use std::collections::BTreeMap;
use std::time::Duration;

use agent_common::{Ack, Claim, GroupId, GroupSet, LinkId, NodeState};
use agent_core::config::GateKind;
use agent_core::{
    Action, AddressRef, Change, Event, Failure, Inaccessible, Instant, LinkSample, Node, OperatorCommand,
    PeerSample, PeerState, Snapshot,
};
use common::{config, id};
use proptest::prelude::*;

const NODES: u8 = 3;
const GROUPS: u8 = 2;
const RESOURCES: u8 = 2;
const INITDEAD: Duration = Duration::from_millis(500);
const KEEPALIVE: Duration = Duration::from_millis(10);
const START: Instant = Instant(1_000_000_000);
/// An operation without a result for this long has failed, and is retried.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug)]
enum Op {
    /// A frame of a peer arrives in its slot.
    Frame {
        peer: u8,
        counts: bool,
        state: u8,
        deadtime_ms: u16,
        link: u8,
        claim: Option<(u8, u8, u16)>,
        table: bool,
    },
    /// A peer restarts.
    Restart { peer: u8 },
    /// Time passes, and nothing else.
    Wait { us: u32 },
    /// A whole round: every slot is sampled, then the timeout is handled.
    Round,
    /// A timeout without samples.
    Timeout,
    /// The oldest or newest VIP operation completes.
    Complete { newest: bool, ok: bool },
    /// Another program adds or removes a VIP.
    Tamper { group: u8, index: u8, found: bool },
    /// A link comes or goes.
    Link { link: u8, up: bool },
    /// Exactly these groups have a VIP on an interface without carrier.
    NoCarrier { groups: GroupSet },
    /// The operator shuts the node down.
    Leave,
    /// The operator gives another command.
    Command { ticket: u8, what: u8 },
}

fn op() -> impl Strategy<Value = Op> {
    let claim = proptest::option::weighted(0.1, (0..GROUPS, 0..4_u8, 0..200_u16));
    let frame = (
        1..NODES,
        prop::bool::weighted(0.9),
        1..5_u8,
        20..800_u16,
        0..2_u8,
        claim,
        any::<bool>(),
    );
    prop_oneof![
        20 => frame.prop_map(|(peer, is_valid, state, deadtime_ms, link, claim, table)| {
            Op::Frame { peer, counts: is_valid, state: if state == 4 && deadtime_ms % 3 > 0 { 2 } else { state },
                deadtime_ms: if deadtime_ms > 100 { 50 } else { deadtime_ms }, link, claim, table }
        }),
        1 => (1..NODES).prop_map(|peer| Op::Restart { peer }),
        10 => (0..30_000_u32).prop_map(|us| Op::Wait { us }),
        2 => (0..900_000_u32).prop_map(|us| Op::Wait { us }),
        20 => Just(Op::Round),
        5 => Just(Op::Timeout),
        8 => (any::<bool>(), prop::bool::weighted(0.8)).prop_map(|(newest, ok)| Op::Complete { newest, ok }),
        5 => (0..GROUPS, 0..RESOURCES, any::<bool>())
            .prop_map(|(group, index, found)| Op::Tamper { group, index, found }),
        1 => (0..2_u8, any::<bool>()).prop_map(|(link, up)| Op::Link { link, up }),
        1 => (0..1_u64 << GROUPS).prop_map(|groups| Op::NoCarrier { groups: GroupSet(groups) }),
        1 => (any::<u8>(), any::<u8>()).prop_map(|(ticket, command)| Op::Command { ticket, what: command }),
        1 => prop::bool::weighted(0.1).prop_map(|leave| if leave { Op::Leave } else { Op::Round }),
    ]
}

/// The model of what the node knows about a peer: its last valid heartbeat, and the deadtime advertised in
/// it.
#[derive(Clone, Copy)]
struct Known {
    valid_at: Option<Instant>,
    incarnation: u64,
    deadtime: Duration,
    read_at: Instant,
}

/// The node, a model of its environment, and the log of its actions.
struct Lab {
    node: Node,
    now: Instant,
    slots: Vec<PeerSample>,
    known: Vec<Known>,
    /// The pending operations with their numbers and start times, at most one per VIP.
    outstanding: BTreeMap<AddressRef, (bool, u32, Instant)>,
    /// The VIPs that were requested and not yet released.
    may_be_here: BTreeMap<AddressRef, bool>,
    seq: u64,
    finished: bool,
    gate: GateKind,
    /// Expiries as last written.
    gates: BTreeMap<GroupId, Instant>,
    log: Vec<Action>,
}

impl Lab {
    fn new(auto_failback: bool, gate: GateKind) -> Self {
        let mut config = config(NODES, GROUPS, RESOURCES, auto_failback);
        config.gate = gate;
        let slots = (0..NODES).map(|raw| {
            let mut slot = PeerSample::empty(id(raw), START);
            slot.beat.incarnation = 7;
            slot.beat.votes_version = 1;
            slot.beat.membership_version = 1;
            slot
        });
        let known = Known {
            valid_at: None,
            incarnation: 7,
            deadtime: INITDEAD,
            read_at: START,
        };
        Self {
            node: Node::new(&config, START),
            now: START,
            slots: slots.collect(),
            known: vec![known; usize::from(NODES)],
            outstanding: BTreeMap::new(),
            may_be_here: BTreeMap::new(),
            seq: 0,
            finished: false,
            gate,
            gates: BTreeMap::new(),
            log: Vec::new(),
        }
    }

    fn step(&mut self, op: &Op) {
        match *op {
            Op::Frame {
                peer,
                counts: is_valid,
                state,
                deadtime_ms,
                link,
                claim,
                table,
            } => {
                self.frame(peer, is_valid, state, deadtime_ms, link);
                self.votes(peer, claim, table);
            }
            Op::Restart { peer } => self.restart(peer),
            Op::Wait { us } => self.now = self.now.after(Duration::from_micros(u64::from(us))),
            Op::Round => self.round(),
            Op::Timeout => self.timeout(),
            Op::Complete { newest, ok } => self.complete(newest, ok),
            Op::Tamper { group, index, found } => {
                self.tamper(group, index, found);
            }
            Op::Link { link, up } => {
                let link = LinkId::new(link).unwrap();
                self.feed(if up {
                    Event::Carrier { link, up }
                } else {
                    Event::SendFailed { link }
                });
            }
            Op::NoCarrier { groups } => self.feed(Event::Access(Inaccessible::without_carrier(groups))),
            Op::Command {
                ticket,
                what: command,
            } => {
                let group = GroupId::new(command / 8 % 3);
                let group = group.filter(|group| group.raw() < 2);
                let command = match command % 8 {
                    0 | 1 => OperatorCommand::Standby(group),
                    2 | 3 => OperatorCommand::Takeover(group),
                    4 => OperatorCommand::Pause,
                    5 => OperatorCommand::Maintenance(true),
                    _ => OperatorCommand::Maintenance(false),
                };
                self.feed(Event::Operator {
                    ticket: u32::from(ticket),
                    command,
                });
            }
            Op::Leave => self.feed(Event::Operator {
                ticket: 0,
                command: OperatorCommand::Leave,
            }),
        }
    }

    /// Adds a claim and votes to the peer's heartbeat.
    fn votes(&mut self, peer: u8, claim: Option<(u8, u8, u16)>, table: bool) {
        let beat = &mut self.slots[usize::from(peer)].beat;
        if let Some((group, flags, epoch)) = claim {
            let claim = Claim {
                epoch: u64::from(epoch) << 8 | u64::from(peer),
                candidate: peer,
                flags,
                ..Claim::NONE
            };
            beat.claims[usize::from(group)] = claim;
            beat.votes_version += 1;
        }
        // Usually the peer votes for this node's campaigns.
        for (claim_row, campaign) in beat.claims.iter_mut().zip(&self.node.outgoing().claims) {
            let free = claim_row.candidate != peer || claim_row.epoch == 0;
            if table
                && free
                && campaign.epoch != 0
                && campaign.candidate == 0
                && claim_row.epoch != campaign.epoch
            {
                *claim_row = Claim {
                    epoch: campaign.epoch,
                    candidate: 0,
                    flags: claim_row.flags,
                    ..Claim::NONE
                };
                beat.votes_version += 1;
            }
        }
        beat.has_claims = table;
    }

    /// Adds or removes a VIP behind the node's back.
    fn tamper(&mut self, group: u8, index: u8, found: bool) {
        let address = AddressRef {
            group: GroupId::new(group).unwrap(),
            index,
        };
        let is_pending = self
            .outstanding
            .get(&address)
            .is_some_and(|(acquires, ..)| *acquires);
        if !found && !is_pending {
            self.may_be_here.insert(address, false);
        }
        self.feed(if found {
            Event::Found { address }
        } else {
            Event::Vanished { address }
        });
    }

    fn frame(&mut self, peer: u8, is_valid: bool, state: u8, deadtime_ms: u16, link: u8) {
        let slot = &mut self.slots[usize::from(peer)];
        slot.was_seen = true;
        slot.received_at = self.now;
        slot.accepted += 1;
        slot.beat.seq += 1;
        slot.beat.state = NodeState::from_raw(state).unwrap();
        slot.beat.deadtime_us = u32::from(deadtime_ms) * 1000;
        // After the first acknowledgement, every frame of the incarnation is valid.
        if is_valid || slot.valid_at.is_some() {
            slot.valid_at = Some(self.now);
            slot.beat.acked.insert(id(0));
            slot.beat.acks[0] = Ack {
                incarnation: 100,
                seq: self.seq,
                votes_version: 1,
            };
        }
        let seq = slot.beat.seq;
        let link = &mut slot.links[usize::from(link)];
        if link.frames == 0 {
            link.first_seq = seq;
        }
        *link = LinkSample {
            at: Some(self.now),
            seq,
            frames: link.frames + 1,
            ..*link
        };
    }

    fn restart(&mut self, peer: u8) {
        let slot = &mut self.slots[usize::from(peer)];
        let mut fresh = PeerSample::empty(id(peer), self.now);
        fresh.accepted = slot.accepted;
        fresh.beat.incarnation = slot.beat.incarnation + 1;
        fresh.beat.votes_version = 1;
        fresh.beat.membership_version = 1;
        *slot = fresh;
        // The restart shows in the first frame, which cannot acknowledge anything yet.
        self.frame(peer, false, 1, 50, 0);
    }

    fn feed(&mut self, event: Event<'_>) {
        self.node.handle(event, self.now);
        self.drain();
    }

    fn round(&mut self) {
        let before = self.view();
        for peer in 1..usize::from(NODES) {
            self.slots[peer].read_at = self.now;
            let slot = self.slots[peer].clone();
            let known = &mut self.known[peer];
            known.read_at = self.now;
            if slot.was_seen && slot.beat.incarnation > known.incarnation {
                // The previous incarnation may have lived until the new one was first seen.
                known.incarnation = slot.beat.incarnation;
                if before.nodes[peer].state != PeerState::Dead {
                    known.valid_at = known.valid_at.max(known.valid_at.and(Some(slot.received_at)));
                }
            }
            if slot.was_seen && slot.valid_at >= known.valid_at {
                known.valid_at = slot.valid_at;
                let deadtime = Duration::from_micros(u64::from(slot.beat.deadtime_us));
                known.deadtime = deadtime.min(INITDEAD);
            }
            self.feed(Event::Sample(&slot));
        }
        self.timeout();
        self.check_dead_in_time();
    }

    fn timeout(&mut self) {
        let due = self.node.poll_timeout();
        self.node.handle_timeout(self.now);
        let before = self.log.len();
        self.drain();
        if self.now < due {
            assert_eq!(self.log.len(), before, "an early timeout does nothing");
        }
        let next = self.node.poll_timeout();
        assert!(next > self.now, "would spin: {next:?} at {:?}", self.now);
        assert!(self.finished == (next == Instant::NEVER));
        assert!(
            self.finished || next <= self.now.after(KEEPALIVE),
            "a heartbeat would be missed"
        );
        self.check_claims();
    }

    fn complete(&mut self, newest: bool, ok: bool) {
        let mut open: Vec<_> = self
            .outstanding
            .iter()
            .map(|(at, operation)| (operation.1, *at, operation.0))
            .collect();
        open.sort();
        let pick = if newest { open.pop() } else { open.first().copied() };
        let Some((attempt, address, acquires)) = pick else {
            return;
        };
        self.outstanding.remove(&address);
        let result = if ok { Ok(()) } else { Err(Failure::Refused(16)) };
        if !acquires && ok {
            self.may_be_here.insert(address, false);
        }
        self.feed(if acquires {
            Event::Acquired {
                address,
                attempt,
                result,
            }
        } else {
            Event::Released {
                address,
                attempt,
                result,
            }
        });
    }

    fn drain(&mut self) {
        while let Some(action) = self.node.poll_action() {
            self.check_action(&action);
            self.log.push(action);
        }
    }

    /// Records a new operation. If one was pending, returns whether that is an acquisition.
    fn begin(&mut self, address: AddressRef, acquires: bool, attempt: u32) -> Option<bool> {
        let before = self.outstanding.insert(address, (acquires, attempt, self.now));
        before
            .filter(|(.., since)| self.now < since.after(OPERATION_TIMEOUT))
            .map(|(acquires, ..)| acquires)
    }

    fn check_action(&mut self, action: &Action) {
        assert!(!self.finished, "{action:?} after the end");
        match *action {
            Action::Send { links } => {
                let beat = self.node.outgoing();
                assert!(!links.is_empty() && links.0 <= 3);
                assert_eq!((beat.seq, beat.sent_ns), (self.seq + 1, self.now.0));
                self.seq = beat.seq;
            }
            Action::Acquire { address, attempt } => {
                let open = self.begin(address, true, attempt);
                assert_eq!(open, None, "an operation is pending already");
                self.may_be_here.insert(address, true);
            }
            Action::Release { address, attempt } => {
                // A release may overtake an acquisition, not another release.
                let open = self.begin(address, false, attempt);
                assert_ne!(open, Some(false), "a release is pending already");
            }
            Action::Transition(transition) => self.check_change(&transition.change),
            Action::Finished => self.finished = true,
            Action::Gate { group, expiry, .. } => {
                let last_sent = Instant(self.node.outgoing().sent_ns);
                assert!(
                    expiry <= last_sent.max(self.now).after(INITDEAD),
                    "beyond any deadtime"
                );
                self.gates.insert(group, expiry);
            }
            Action::Announce { .. }
            | Action::Defend { .. }
            | Action::Drain { .. }
            | Action::Probe { .. }
            | Action::Services { .. }
            | Action::SelfFence { .. }
            | Action::Fence { .. }
            | Action::CancelFence { .. }
            | Action::RequestEtcdVote { .. }
            | Action::Reply { .. }
            | Action::KickWatchdog => {}
        }
    }

    /// I2: a peer is declared dead only if the latest sample shows a gap longer than its advertised deadtime.
    fn check_change(&self, change: &Change) {
        if let Change::Peer {
            peer,
            to: PeerState::Dead,
            ..
        } = change
        {
            let known = self.known[peer.index()];
            match known.valid_at {
                Some(at) => assert!(
                    known.read_at > at.after(known.deadtime),
                    "{peer:?} was seen in time"
                ),
                None => assert!(known.read_at >= START.after(INITDEAD)),
            }
        }
    }

    /// I3: after a round, every peer with a gap longer than its advertised deadtime is dead.
    fn check_dead_in_time(&self) {
        let snapshot = self.view();
        if self.finished {
            return; // Failure detection ends with the node.
        }
        for peer in 1..usize::from(NODES) {
            let known = self.known[peer];
            let silent = known
                .valid_at
                .is_none_or(|at| self.now > at.after(known.deadtime));
            let state = snapshot.nodes[peer].state;
            let initial = self.now < START.after(INITDEAD);
            match state {
                PeerState::Dead => assert!(silent, "I2: {peer} is dead although it was seen in time"),
                PeerState::Unknown => assert!(initial && known.valid_at.is_none(), "I3: {peer} is unknown"),
                PeerState::Up | PeerState::Late | PeerState::Leaving => {
                    assert!(!silent, "I3: {peer} is {state:?}")
                }
            }
        }
    }

    /// Checks that every VIP that may be configured is claimed or behind a closed gate, and that every open
    /// gate has a claim.
    fn check_claims(&self) {
        for (address, local) in &self.may_be_here {
            let claimed = self.node.outgoing().claims[address.group.index()].held();
            let open = self
                .gates
                .get(&address.group)
                .is_none_or(|expiry| *expiry > self.now);
            let guarded = self.gate == GateKind::Kernel && !open;
            assert!(
                claimed || guarded || !local,
                "{address:?} is here and not claimed"
            );
        }
        for (group, expiry) in &self.gates {
            let claimed = self.node.outgoing().claims[group.index()].held();
            assert!(
                claimed || self.finished || *expiry <= self.now,
                "{group:?} is open and not claimed"
            );
        }
    }

    fn view(&self) -> Snapshot {
        let mut snapshot = Snapshot::default();
        self.node.snapshot_into(&mut snapshot, self.now);
        snapshot
    }
}

fn run(ops: &[Op], auto_failback: bool, gate: GateKind) -> Vec<Action> {
    let mut lab = Lab::new(auto_failback, gate);
    lab.round();
    ops.iter().for_each(|op| lab.step(op));
    lab.log
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 192, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_event_sequences_keep_the_invariants(
        ops in prop::collection::vec(op(), 1..300),
        failback: bool,
        kernel: bool,
    ) {
        let gate = if kernel { GateKind::Kernel } else { GateKind::Userspace };
        let first = run(&ops, failback, gate);
        prop_assert!(first == run(&ops, failback, gate), "the same events gave other actions");
    }

    #[test]
    fn no_input_causes_a_panic(steps in prop::collection::vec(garbage(), 1..200)) {
        let mut node = Node::new(&config(NODES, GROUPS, RESOURCES, true), START);
        let mut snapshot = Snapshot::default();
        for (step, now) in &steps {
            match step {
                Garbage::Reading(sample) => node.handle(Event::Sample(sample), *now),
                Garbage::Event(event) => node.handle(*event, *now),
                Garbage::Timeout => node.handle_timeout(*now),
            }
            while node.poll_action().is_some() {}
            node.snapshot_into(&mut snapshot, *now);
        }
    }
}

/// An arbitrary input, valid or not.
#[derive(Clone, Debug)]
enum Garbage {
    Reading(Box<PeerSample>),
    Event(Event<'static>),
    Timeout,
}

fn extreme() -> impl Strategy<Value = u64> {
    prop_oneof![
        Just(0),
        Just(u64::MAX),
        Just(START.0),
        any::<u64>(),
        START.0..START.0 + 2_000_000_000
    ]
}

fn instant() -> impl Strategy<Value = Instant> {
    extreme().prop_map(Instant)
}

fn garbage_sample() -> impl Strategy<Value = Garbage> {
    let times = (
        instant(),
        instant(),
        proptest::option::of(instant()),
        proptest::option::of(instant()),
    );
    let numbers = (
        extreme(),
        extreme(),
        extreme(),
        extreme(),
        any::<u32>(),
        any::<u32>(),
        1..5_u8,
        any::<bool>(),
    );
    (0..32_u8, times, numbers).prop_map(|(peer, times, numbers)| {
        let mut sample = PeerSample::empty(id(peer), times.0);
        sample.received_at = times.1;
        sample.valid_at = times.2;
        sample.links[0].at = times.3;
        let beat = &mut sample.beat;
        beat.incarnation = numbers.0;
        beat.seq = numbers.1;
        beat.claims[0].epoch = numbers.2;
        beat.deadtime_us = numbers.4;
        beat.votes_version = numbers.5;
        beat.state = NodeState::from_raw(numbers.6).unwrap();
        beat.claims[0].flags = numbers.4.to_le_bytes()[0];
        beat.has_claims = numbers.7;
        sample.was_seen = true;
        beat.acked.insert(id(0));
        beat.acks[0] = Ack {
            incarnation: numbers.3,
            seq: numbers.3,
            votes_version: numbers.5,
        };
        sample.links[0].frames = numbers.3;
        sample.links[0].seq = numbers.1;
        sample.links[0].first_seq = numbers.2;
        Garbage::Reading(Box::new(sample))
    })
}

fn garbage_event() -> impl Strategy<Value = Garbage> {
    let address = (0..64_u8, any::<u8>()).prop_map(|(group, index)| AddressRef {
        group: GroupId::new(group % 3).unwrap(),
        index: index % 3,
    });
    (address, 0..7_u8, 0..8_u32, any::<bool>(), 0..8_u8).prop_map(|(address, kind, attempt, ok, link)| {
        let result = if ok { Ok(()) } else { Err(Failure::NotPermitted) };
        let link = LinkId::new(link).unwrap();
        Garbage::Event(match kind {
            0 => Event::Acquired {
                address,
                attempt,
                result,
            },
            1 => Event::Released {
                address,
                attempt,
                result,
            },
            2 => Event::Vanished { address },
            3 => Event::Found { address },
            4 => Event::Carrier { link, up: ok },
            5 => Event::Addable {
                address,
                is_addable: ok,
            },
            _ => Event::SendFailed { link },
        })
    })
}

fn garbage() -> impl Strategy<Value = (Garbage, Instant)> {
    (
        prop_oneof![4 => garbage_sample(), 3 => garbage_event(), 4 => Just(Garbage::Timeout)],
        instant(),
    )
}

/// Checks that the generated sequences cover failovers, peer failures, returns, restarts and errors.
#[test]
fn generated_sequences_cover_failures_and_failovers() {
    use proptest::strategy::ValueTree;
    use proptest::test_runner::TestRunner;

    let mut runner = TestRunner::deterministic();
    let strategy = prop::collection::vec(op(), 100..300);
    let mut log = String::new();
    for _ in 0..200 {
        let ops = strategy.new_tree(&mut runner).unwrap().current();
        log += &format!("{:?}", run(&ops, true, GateKind::Kernel));
    }
    let actions = ["Acquire {", "Release {", "Announce {", "Finished"];
    let peers = ["from: Dead, to: Up", "to: Dead", "to: Leaving", "Restarted {"];
    for expected in actions
        .iter()
        .chain(&peers)
        .chain(&["Vanished {", "Failed {", "Late {"])
    {
        assert!(log.contains(expected), "no {expected}");
    }
}
