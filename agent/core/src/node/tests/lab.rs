//! The harness for scenario tests. It runs a real node 0, and the test scripts the heartbeats of its peers.

use std::vec::Vec;

use agent_common::{Ack, Beat, Claim, ClaimNodes, NodeState, VersionedSyncSet};

use crate::base::*;
use crate::node::Node;

pub(crate) const HELD: u8 = Claim::HELD;
pub(crate) const WANT: u8 = Claim::WANT;
/// The flag of a node that serves the group only as a last resort.
pub(crate) const LAST_RESORT: u8 = Claim::MANUAL;

pub(crate) struct Lab {
    pub(crate) node: Node,
    /// The peers' slots, indexed by node id.
    pub(crate) slots: Vec<PeerSample>,
    /// The slots as the node has last read them.
    pub(crate) read_slots: Vec<PeerSample>,
    /// Milliseconds since [`START`].
    pub(crate) now: u64,
    pub(crate) actions: Vec<Action>,
    /// True if the peers vote for every campaign of this node.
    pub(crate) votes: bool,
    /// True if writes to disk succeed.
    pub(crate) saves: bool,
    pub(crate) saved_version: u32,
}

impl Lab {
    pub(crate) fn new(config: &Config) -> Self {
        let slots = (0..config.nodes.len()).map(|raw| {
            let mut slot = PeerSample::empty(id(u8::try_from(raw).unwrap()), START);
            slot.beat.incarnation = 7;
            slot.beat.deadtime_us = 50_000;
            slot.beat.state = NodeState::Up;
            slot.beat.votes_version = 1;
            slot.beat.membership_version = 1;
            slot.beat.has_claims = true;
            slot
        });
        Self {
            node: Node::new(config, START),
            slots: slots.clone().collect(),
            read_slots: slots.collect(),
            now: 0,
            actions: Vec::new(),
            votes: false,
            saves: true,
            saved_version: 0,
        }
    }

    /// Creates a lab in which the peers vote for every campaign of this node.
    pub(crate) fn voting(config: &Config) -> Self {
        Self {
            votes: true,
            ..Self::new(config)
        }
    }

    /// Creates a lab in which all peers have been reachable for 50 ms, and only this node campaigns.
    pub(crate) fn campaigning(config: &Config) -> Self {
        let mut lab = Self::new(config);
        let peers: Vec<u8> = (1..u8::try_from(config.nodes.len()).unwrap()).collect();
        lab.run(50, &peers);
        lab
    }

    /// Creates a lab in which node 0 holds and serves the group, with the votes of `peers`.
    pub(crate) fn holding(config: &Config, peers: &[u8]) -> Self {
        let mut lab = Self::campaigning(config);
        let own_claim = lab.own_claim();
        assert!(own_claim.epoch != 0 && own_claim.candidate == 0 && !own_claim.held());
        peers
            .iter()
            .for_each(|peer| lab.claim(*peer, own_claim.epoch, 0, 0));
        lab.run(55, peers);
        assert!(lab.own_claim().held());
        lab.complete_ops();
        lab.run(100, peers);
        lab
    }

    pub(crate) fn beat(&mut self, peer: u8) -> &mut Beat {
        &mut self.slots[usize::from(peer)].beat
    }

    /// Sets the claim of `peer` for its next heartbeats.
    pub(crate) fn claim(&mut self, peer: u8, epoch: u64, candidate: u8, flags: u8) {
        let beat = self.beat(peer);
        beat.claims[0] = Claim {
            epoch,
            candidate,
            flags,
            ..Claim::NONE
        };
        beat.votes_version += 1;
    }

    /// Records a heartbeat from `peer` in its slot.
    pub(crate) fn receive(&mut self, peer: u8) {
        let mine = self.node.outgoing();
        let ack = Ack {
            incarnation: mine.incarnation,
            seq: mine.seq,
            votes_version: mine.votes_version,
        };
        let own_claim = mine.claims[0];
        let maintenance = mine.maintenance;
        let now = at(self.now);
        let slot = &mut self.slots[usize::from(peer)];
        slot.was_seen = true;
        slot.received_at = now;
        slot.valid_at = Some(now);
        slot.accepted += 1;
        slot.beat.seq += 1;
        slot.beat.acked.insert(id(0));
        slot.beat.acks[0] = ack;
        let theirs = slot.beat.claims[0];
        let is_free = theirs.epoch == 0 || theirs.candidate != peer;
        if self.votes
            && own_claim.epoch != 0
            && own_claim.candidate == 0
            && is_free
            && theirs.epoch != own_claim.epoch
        {
            self.claim(peer, own_claim.epoch, 0, theirs.flags & Claim::MIGHT_RUN);
        }
        let beat = self.beat(peer);
        let reserves = beat.claims[0].epoch == own_claim.epoch && own_claim.candidate == 0;
        if reserves && beat.claims[0].is_reserved() != own_claim.is_reserved() {
            beat.claims[0].flags ^= Claim::RESERVED;
            beat.votes_version += 1;
        }
        let theirs = beat.claims[0];
        if reserves
            && let ClaimNodes::InSync(list) = own_claim.nodes
            && theirs.sync_set().version != list.version
        {
            beat.claims[0].nodes = ClaimNodes::InSync(VersionedSyncSet {
                is_committed: false,
                ..list
            });
            beat.votes_version += 1;
        }
        if maintenance.number > beat.maintenance.number {
            beat.maintenance = maintenance;
            beat.votes_version += 1;
        }
    }

    pub(crate) fn feed(&mut self, event: Event<'_>) {
        self.node.handle(event, at(self.now));
        self.drain();
    }

    pub(crate) fn drain(&mut self) {
        while let Some(action) = self.node.poll_action() {
            self.actions.push(action);
        }
    }

    pub(crate) fn command(&mut self, ticket: u32, command: OperatorCommand) {
        self.feed(Event::Operator { ticket, command });
    }

    /// Runs a round at `ms`, with a fresh heartbeat from each of the `reachable` peers.
    ///
    /// The node gets only what the daemon would send: each write to disk once, and a peer's slot when it has changed
    /// or is due. Any further event would force a full evaluation, and so hide a missing timer.
    pub(crate) fn round(&mut self, ms: u64, reachable: &[u8]) {
        self.now = ms;
        let version = self.view().persistent_version;
        if self.saves && core::mem::replace(&mut self.saved_version, version) != version {
            self.feed(Event::Persisted { version });
        }
        reachable.iter().for_each(|peer| self.receive(*peer));
        for index in 1..self.slots.len() {
            let peer = u8::try_from(index).unwrap();
            let is_due = self
                .node
                .peer_deadline(id(peer))
                .is_some_and(|deadline| deadline <= at(ms));
            if self.slots[index] != self.read_slots[index] || is_due {
                self.slots[index].read_at = at(ms);
                let slot = self.slots[index].clone();
                self.read_slots[index] = slot.clone();
                self.feed(Event::Sample(&slot));
            }
        }
        self.node.handle_timeout(at(ms));
        self.drain();
        // A lease that needs no vote begins with the heartbeat, and the next round follows at once.
        if self.node.cluster.promises.renews_on_send() {
            self.node.handle_timeout(at(ms));
            self.drain();
        }
        assert!(self.node.poll_timeout() > at(ms), "would spin");
    }

    /// Runs a round every 5 ms until `ms`.
    pub(crate) fn run(&mut self, ms: u64, reachable: &[u8]) {
        while self.now < ms {
            self.round(self.now + 5, reachable);
        }
    }

    /// Runs a round every 5 ms, for another `ms` milliseconds.
    pub(crate) fn run_for(&mut self, ms: u64, reachable: &[u8]) {
        self.run(self.now + ms, reachable);
    }

    /// Completes all pending VIP operations successfully, and returns their number.
    pub(crate) fn complete_ops(&mut self) -> usize {
        self.complete_ops_with(Ok(()), Ok(()))
    }

    /// Completes all pending VIP operations with these results, and returns their number.
    pub(crate) fn complete_ops_with(
        &mut self,
        acquired: Result<(), Failure>,
        released: Result<(), Failure>,
    ) -> usize {
        let mut completed = 0;
        for action in core::mem::take(&mut self.actions) {
            if let Action::Acquire { address, attempt } = action {
                self.feed(Event::Acquired {
                    address,
                    attempt,
                    result: acquired,
                });
            } else if let Action::Release { address, attempt } = action {
                self.feed(Event::Released {
                    address,
                    attempt,
                    result: released,
                });
            } else {
                continue;
            }
            completed += 1;
        }
        self.node.handle_timeout(at(self.now));
        self.drain();
        completed
    }

    pub(crate) fn count(&self, predicate: impl Fn(&Action) -> bool) -> usize {
        self.actions.iter().filter(|action| predicate(action)).count()
    }

    pub(crate) fn acquires(&self) -> usize {
        self.count(|action| matches!(action, Action::Acquire { .. }))
    }

    pub(crate) fn releases(&self) -> usize {
        self.count(|action| matches!(action, Action::Release { .. }))
    }

    /// Returns whether the gate was closed before the next heartbeat was sent.
    pub(crate) fn closed_before_send(&self) -> bool {
        self.first_index(is_gate_close) < self.first_index(|action| matches!(action, Action::Send { .. }))
    }

    /// Returns the index of the first action that matches `predicate`.
    pub(crate) fn first_index(&self, predicate: impl Fn(&Action) -> bool) -> usize {
        self.actions.iter().position(predicate).unwrap()
    }

    /// Returns the number of actions that closed a gate.
    pub(crate) fn gate_closes(&self) -> usize {
        self.count(is_gate_close)
    }

    /// Returns this node's claim on the first group.
    pub(crate) fn own_claim(&self) -> Claim {
        self.node.outgoing().claims[0]
    }

    /// Returns the epoch and expiry of each gate update.
    pub(crate) fn gates(&self) -> Vec<(u64, Instant)> {
        let mut gates = Vec::new();
        for action in &self.actions {
            if let Action::Gate { epoch, expiry, .. } = action {
                gates.push((*epoch, *expiry));
            }
        }
        gates
    }

    pub(crate) fn gate(&self) -> Option<(u64, Instant)> {
        self.gates().pop()
    }

    /// Returns the replies to commands.
    pub(crate) fn replies(&self) -> Vec<(u32, CommandReply)> {
        let mut replies = Vec::new();
        for action in &self.actions {
            if let Action::Reply { ticket, reply } = action
                && *ticket != 0
            {
                replies.push((*ticket, *reply));
            }
        }
        replies
    }

    pub(crate) fn changes(&self) -> Vec<Change> {
        let mut changes = Vec::new();
        for action in &self.actions {
            if let Action::Transition(transition) = action {
                changes.push(transition.change);
            }
        }
        changes
    }

    /// Returns the reason for each lost lease.
    pub(crate) fn lost(&self) -> Vec<LeaseReason> {
        let mut reasons = Vec::new();
        for change in self.changes() {
            if let Change::Lease {
                held: false, reason, ..
            } = change
            {
                reasons.push(reason);
            }
        }
        reasons
    }

    pub(crate) fn view(&self) -> Snapshot {
        let mut view = Snapshot::default();
        self.node.snapshot_into(&mut view, at(self.now));
        view
    }

    pub(crate) fn group(&self) -> (GroupState, Option<Reason>) {
        let group = self.view().groups[0];
        (group.state, group.reason)
    }

    pub(crate) fn reason(&self) -> Option<Reason> {
        self.group().1
    }
}

fn is_gate_close(action: &Action) -> bool {
    matches!(action, Action::Gate { expiry, .. } if *expiry == Instant::ZERO)
}
