//! The test oracle, which checks the invariants in true time (the simulator's reference clock) at every gate
//! update, sent heartbeat and peer state change.
//!
//! It trusts no node, and keeps its own records of what each has sent, promised and held.

use std::collections::BTreeMap;

use agent_common::{Claim, NodeId};
use agent_core::{Instant, PeerState};

use super::kernel::Arrival;
use super::machine::Machine;
use super::packet::{GROUPS, NODES, Packet};
use super::records::{Candidacy, Promise, SentHeartbeats};
use super::report::{Coverage, Invariant, Violation};

/// Tolerance for rounding errors when a lease is compared with a promise, in nanoseconds.
const ROUNDING: u64 = 16;

#[derive(Debug)]
pub(super) struct Oracle {
    nodes: usize,
    /// Number of voters, which are the first nodes. Valid only if the voters do not change.
    voters: usize,
    /// The last transition, for `World::check_transition`: the group, the previous holder, and the new one.
    pub(super) last_transition: Option<(usize, u8, u8)>,
    groups: usize,
    /// Number of votes in a majority. 0 if the quorum policy is not by majority, or the voters change.
    majority: usize,
    /// Whether the configuration rules out split brain.
    pub(super) one_server: bool,
    /// Whether a pair has got its third voter.
    pub(super) has_grown: bool,
    sent: [SentHeartbeats; NODES],
    /// By voter, group, candidate.
    promises: [[[Promise; NODES]; GROUPS]; NODES],
    candidacies: [[Candidacy; GROUPS]; NODES],
    /// By node and group: the only node that may hold the group, according to that node.
    reserved: [[Option<u8>; GROUPS]; NODES],
    /// By node and group: the only member of the last sync set that it has advertised.
    only_in_sync: [[Option<u8>; GROUPS]; NODES],
    /// By voter and peer: the last incarnation that the voter acknowledged.
    acked: [[u64; NODES]; NODES],
    epochs: [BTreeMap<u64, u8>; GROUPS],
    last_holder: [Option<u8>; GROUPS],
    open_from: [[Option<u64>; GROUPS]; NODES],
    /// True nanoseconds for which each group was served.
    pub(super) served: [u64; GROUPS],
    /// By node: whether it has reused an incarnation. No guarantee holds for such a node until it detects
    /// that.
    pub(super) reused_incarnation: [bool; NODES],
    /// By node: whether a peer has reported it as a duplicate while it accepted such an incarnation.
    has_mixed_lives: [bool; NODES],
    /// By node: the true time until which its gate may overlap with another, because its clock was paused.
    exempt_until: [u64; NODES],
    /// Whether a machine was cloned or reverted. The records assume one history for each node, and so are void.
    has_fork: bool,
    pub coverage: Coverage,
}

impl Oracle {
    /// Creates an oracle for `groups` groups and `nodes` nodes, of which the first `voters` vote.
    pub(super) fn new((nodes, voters): (u8, u8), groups: u8, majority: usize, one_server: bool) -> Self {
        Self {
            nodes: usize::from(nodes),
            voters: usize::from(voters),
            last_transition: None,
            groups: usize::from(groups),
            majority,
            one_server,
            has_grown: false,
            sent: std::array::from_fn(|_| SentHeartbeats::default()),
            promises: [[[Promise::default(); NODES]; GROUPS]; NODES],
            candidacies: [[Candidacy::default(); GROUPS]; NODES],
            reserved: [[None; GROUPS]; NODES],
            only_in_sync: [[None; GROUPS]; NODES],
            acked: [[0; NODES]; NODES],
            epochs: std::array::from_fn(|_| BTreeMap::new()),
            last_holder: [None; GROUPS],
            open_from: [[None; GROUPS]; NODES],
            served: [0; GROUPS],
            reused_incarnation: [false; NODES],
            has_mixed_lives: [false; NODES],
            exempt_until: [0; NODES],
            has_fork: false,
            coverage: Coverage::default(),
        }
    }

    /// Checks that the votes in an outgoing heartbeat keep all earlier promises, and records the new ones.
    pub(super) fn check_heartbeat(
        &mut self,
        packet: &Packet,
        machines: &[Machine],
        now: u64,
    ) -> Result<(), Violation> {
        // No node accepts sequence number 0.
        if self.has_fork || packet.seq == 0 {
            return Ok(());
        }
        let me = usize::from(packet.node);
        self.sent[me].push(packet);
        for peer in 0..self.nodes {
            if let Some(ack) = packet.ack_for(peer as u8) {
                self.acked[me][peer] = ack.incarnation;
            }
        }
        for group in 0..self.groups {
            let claim = packet.claims[group];
            self.record_candidacy(packet, group);
            self.record_reservation(me, group, &claim);
            if claim.epoch == 0 {
                continue;
            }
            self.check_promises(packet, group, machines, now)?;
            let candidate = usize::from(claim.candidate);
            if candidate != me && candidate < self.nodes {
                if machines[me].is_open(group, now) && self.one_server {
                    let text =
                        format!("node {me} votes for {candidate} with its own gate of group {group} open");
                    return Err(Violation { at: now, invariant: Invariant::Promise, text });
                }
                if let Some(ack) = packet.ack_for(claim.candidate) {
                    let promise = Promise {
                        voter_incarnation: packet.incarnation,
                        candidate_incarnation: ack.incarnation,
                        seq: ack.seq,
                        epoch: claim.epoch,
                    };
                    self.promises[me][group][candidate] = promise;
                }
                for other in (0..self.nodes).filter(|other| *other != candidate) {
                    let candidacy = &mut self.candidacies[other][group];
                    candidacy.is_contested |= candidacy.is_candidate;
                }
            }
        }
        Ok(())
    }

    /// Records the only candidate that the sender of `claim` may vote for, if a stored reservation or sync set
    /// restricts it to one.
    fn record_reservation(&mut self, me: usize, group: usize, claim: &Claim) {
        let in_sync = claim.sync_set();
        let known = &mut self.only_in_sync[me][group];
        *known = if in_sync.version == 0 {
            // While a voter stores its holder's next set, it advertises none. Its disk still has the last one.
            known.filter(|node| claim.epoch != 0 && claim.candidate == *node)
        } else {
            in_sync.nodes.iter().next().filter(|_| in_sync.nodes.len() == 1).map(NodeId::raw)
        };
        self.reserved[me][group] = claim.is_reserved().then_some(claim.candidate).or(*known);
    }

    fn record_candidacy(&mut self, packet: &Packet, group: usize) {
        let me = usize::from(packet.node);
        let claim = packet.claims[group];
        let candidacy = &mut self.candidacies[me][group];
        let is_candidate = claim.epoch != 0 && claim.candidate == packet.node;
        if is_candidate && !candidacy.is_candidate {
            candidacy.epoch = claim.epoch;
        }
        candidacy.is_candidate = is_candidate;
        if !is_candidate {
            candidacy.last_idle_seq = packet.seq;
        }
        if is_candidate && claim.flags & Claim::HELD != 0 && std::mem::take(&mut candidacy.is_contested) {
            self.coverage.contested_wins += 1;
        }
    }

    /// Checks that no promise to another node binds the sender of this vote.
    fn check_promises(
        &self,
        packet: &Packet,
        group: usize,
        machines: &[Machine],
        now: u64,
    ) -> Result<(), Violation> {
        let me = usize::from(packet.node);
        let candidate = usize::from(packet.claims[group].candidate);
        for other in (0..self.nodes).filter(|other| *other != candidate && *other != me) {
            let promise = self.promises[me][group][other];
            let is_reused = self.reused_incarnation[me] || self.reused_incarnation[other];
            let is_checked =
                self.one_server && promise.voter_incarnation != 0 && !machines[other].is_frozen && !is_reused;
            if !is_checked || !self.binds(promise, me, other, group) {
                continue;
            }
            let until = self.sent[other].relied_on_until(promise.seq);
            let local = self.sent[other].clock.unwrap_or(machines[other].clock).at(now);
            if local.0 < until {
                let text = format!(
                    "node {me} votes for {candidate} in group {group}, {} us before its promise to {other} ends \
                     (heartbeat {} of incarnation {}, epoch {:#x})",
                    (until - local.0) / 1000,
                    promise.seq,
                    promise.candidate_incarnation,
                    promise.epoch
                );
                return Err(Violation { at: now, invariant: Invariant::Promise, text });
            }
        }
        Ok(())
    }

    /// Returns whether `to` may still rely on this promise of `voter`.
    fn binds(&self, promise: Promise, voter: usize, to: usize, group: usize) -> bool {
        let (sent, candidacy) = (&self.sent[to], &self.candidacies[to][group]);
        promise.candidate_incarnation == sent.incarnation
            && promise.seq > sent.thawed
            && candidacy.is_candidate
            && promise.seq > candidacy.last_idle_seq
            && promise.epoch >= candidacy.epoch
            && self.acked[to][voter] <= promise.voter_incarnation
    }

    /// Adds the time served so far. Call it before any change to what a gate of `machine` passes.
    pub(super) fn stop_accounting(&mut self, machine: &Machine, group: usize, now: u64) {
        let node = usize::from(machine.id);
        if let Some(from) = self.open_from[node][group].take() {
            let closes = machine.clock.when(machine.kernel.gates[group].expiry).min(now);
            self.served[group] += closes.saturating_sub(from);
        }
    }

    /// Resumes counting the time served. Call it after such a change.
    pub(super) fn resume_accounting(&mut self, machine: &Machine, group: usize, now: u64) {
        self.open_from[usize::from(machine.id)][group] = machine.is_open(group, now).then_some(now);
    }

    /// Checks, after node `me` has written a gate, that no other node's gate is open, and that promises back
    /// this one.
    pub(super) fn check_gate(
        &mut self,
        me: usize,
        group: usize,
        machines: &[Machine],
        now: u64,
    ) -> Result<(), Violation> {
        let machine = &machines[me];
        self.resume_accounting(machine, group, now);
        if !machine.is_open(group, now) {
            return Ok(());
        }
        let gate = machine.kernel.gates[group];
        if self.last_holder[group] != Some(machine.id) {
            self.coverage.transitions += u64::from(self.last_holder[group].is_some());
            self.last_transition = self.last_holder[group].map(|before| (group, before, machine.id));
            self.last_holder[group] = Some(machine.id);
        }
        self.check_others(me, group, machines, now)?;
        if self.has_fork {
            return Ok(());
        }
        match self.epochs[group].insert(gate.epoch, machine.id) {
            Some(before) if before != machine.id => {
                let text = format!("epoch {:#x} of group {group} is held by {before} and {me}", gate.epoch);
                return Err(Violation { at: now, invariant: Invariant::Epoch, text });
            }
            Some(_) => {}
            None => self.coverage.epochs += 1,
        }
        self.check_majority(me, group, gate.expiry, now)
    }

    fn check_others(
        &mut self,
        me: usize,
        group: usize,
        machines: &[Machine],
        now: u64,
    ) -> Result<(), Violation> {
        for other in (0..machines.len()).filter(|other| *other != me) {
            if !machines[other].is_open(group, now) {
                continue;
            }
            if !self.one_server {
                self.coverage.tie_break_overlaps += 1;
                continue;
            }
            if now <= self.exempt_until[me].max(self.exempt_until[other]) {
                self.coverage.pause_overlaps += 1;
                continue;
            }
            if !self.has_fork && (self.reused_incarnation[me] || self.reused_incarnation[other]) {
                continue;
            }
            let gate = machines[other].kernel.gates[group];
            let remaining = machines[other].clock.when(gate.expiry).saturating_sub(now);
            let text = format!(
                "node {me} opens group {group} at epoch {:#x} while node {other} has it open at {:#x} for {} us more",
                machines[me].kernel.gates[group].epoch,
                gate.epoch,
                remaining / 1000
            );
            return Err(Violation { at: now, invariant: Invariant::OneServer, text });
        }
        Ok(())
    }

    /// Checks that a majority of the voters has promised at least until `expiry`.
    fn check_majority(&self, me: usize, group: usize, expiry: Instant, now: u64) -> Result<(), Violation> {
        if self.majority == 0 || self.reused_incarnation[me] {
            return Ok(());
        }
        let mut expiries = [0; NODES];
        for (voter, until) in expiries.iter_mut().enumerate().take(self.voters) {
            let promise = self.promises[voter][group][me];
            if voter == me {
                *until = u64::MAX;
            } else if promise.voter_incarnation != 0
                && promise.candidate_incarnation == self.sent[me].incarnation
            {
                *until = self.sent[me].promise_expiry(promise.seq);
            }
        }
        if expiry == Instant::NEVER {
            let voters =
                self.reserved.iter().take(self.voters).filter(|groups| groups[group] == Some(me as u8));
            if voters.count() >= self.majority {
                return Ok(());
            }
        }
        expiries.sort_unstable_by(|a, b| b.cmp(a));
        let backed_until = expiries[self.majority - 1];
        if expiry.0 > backed_until.saturating_add(ROUNDING) {
            let text = format!(
                "node {me} holds group {group} for {} us longer than a majority promised",
                (expiry.0 - backed_until) / 1000
            );
            return Err(Violation { at: now, invariant: Invariant::UnbackedLease, text });
        }
        Ok(())
    }

    /// Returns the ground truth about `packet`, which arrives at `to` at the local time `stamp`. An
    /// acknowledgement counts as recent only if the acknowledged heartbeat is younger than `initdead`.
    pub(super) fn arrival(
        &self,
        packet: &Packet,
        to: u8,
        (now, stamp): (u64, Instant),
        initdead: u64,
    ) -> Arrival {
        let mine = &self.sent[usize::from(to)];
        Arrival {
            age: now - packet.sent_at,
            in_flight: now - packet.left_at,
            acks_recent: packet.ack_for(to).is_some_and(|ack| {
                ack.incarnation == mine.incarnation && mine.is_recent(ack.seq, stamp, initdead)
            }),
            // Nothing is known any more about the clock of an earlier incarnation.
            is_steady: packet.incarnation == self.sent[usize::from(packet.node)].incarnation
                && [packet.node, to].map(usize::from).iter().all(|node| self.is_steady(*node)),
        }
    }

    /// Returns whether the clock of `node` was never paused, slewed, or replaced under the same incarnation.
    pub(super) fn is_steady(&self, node: usize) -> bool {
        !self.reused_incarnation[node] && self.sent[node].is_steady()
    }

    /// Returns whether the duplicate `node` that `packet` reports may be an earlier life of it. If the reporter has
    /// accepted an incarnation that was used twice, replays of its first use look like a second host.
    pub(super) fn excuse_duplicate(&mut self, packet: &Packet, node: u8) -> bool {
        let index = usize::from(node);
        let is_accepted =
            packet.ack_for(node).is_some_and(|ack| ack.incarnation == self.sent[index].incarnation);
        self.has_mixed_lives[index] |= is_accepted && self.reused_incarnation[index];
        self.has_mixed_lives[index]
    }

    /// Returns whether `observer` rejects `peer` because of a heartbeat from the first use of a reused incarnation.
    pub(super) fn rejects_second_life(&self, observer: &Machine, peer: usize) -> bool {
        let SentHeartbeats { incarnation, log, .. } = &self.sent[peer];
        let (accepted, top) = observer.kernel.window_top(peer);
        self.reused_incarnation[peer]
            && accepted == *incarnation
            && log.last().is_some_and(|(seq, ..)| *seq < top)
    }

    /// Records that the clock of `node` is slewed by `ppm` from now on, and that its agent knows.
    pub(super) fn record_slew(&mut self, node: u8, ppm: i64) {
        self.sent[usize::from(node)].slew(ppm.unsigned_abs());
    }

    /// Records that an agent starts from scratch. `is_reused`: whether its incarnation was used
    /// before.
    pub(super) fn record_start(&mut self, node: u8, is_reused: bool) {
        self.reused_incarnation[usize::from(node)] = is_reused;
        self.coverage.reused_incarnations += u64::from(is_reused);
    }

    /// Records that `machine` runs from an image. Its gates may overlap with others until `exempt_until`.
    pub(super) fn record_fork(&mut self, machine: u8, exempt_until: u64) {
        self.has_fork = true;
        self.exempt_until[usize::from(machine)] = exempt_until;
    }

    /// Records that a machine loses power, and with it the clock that timed its promises.
    pub(super) fn power_off(&mut self, machine: &Machine) {
        let sent = &mut self.sent[usize::from(machine.id)];
        sent.clock.get_or_insert(machine.clock);
        if machine.is_frozen {
            sent.thawed = u64::MAX;
        }
    }

    /// Records that a paused machine resumes. Its gates may overlap with others until the promises that it
    /// received expire on its clock.
    pub(super) fn thaw(&mut self, machine: &Machine, now: u64) {
        let node = usize::from(machine.id);
        let sent = &mut self.sent[node];
        sent.thawed = sent.log.last().map_or(0, |sent| sent.0) + 1;
        let until = Instant(machine.clock.at(now).0 + sent.deadtime).max(machine.etcd_vote.until);
        self.exempt_until[node] = machine.clock.when(until);
    }

    /// Checks that `machine` does not declare a peer dead too early. `local` is the clock value of the
    /// agent's iteration.
    pub(super) fn check_peer_state(
        &mut self,
        machine: &Machine,
        peer: usize,
        to: PeerState,
        local: Instant,
        now: u64,
    ) -> Result<(), Violation> {
        let Some(agent) = &machine.agent else { return Ok(()) };
        if to != PeerState::Dead || self.has_fork {
            return Ok(());
        }
        self.coverage.deaths += 1;
        match agent.alive_bounds[peer].min {
            Some((stamp, deadtime)) if local.0 <= stamp.0 + deadtime => {
                let text = format!(
                    "node {} declares {peer} dead {} us after its last heartbeat, with a deadtime of {} us",
                    machine.id,
                    local.since(stamp).as_micros(),
                    deadtime / 1000
                );
                Err(Violation { at: now, invariant: Invariant::FalseDeath, text })
            }
            None if agent.alive_bounds[peer].max.is_none() && local <= agent.grace_until[peer] => {
                let text = format!(
                    "node {} declares {peer} dead {} us before its deadtime has passed since the start",
                    machine.id,
                    agent.grace_until[peer].since(local).as_micros()
                );
                Err(Violation { at: now, invariant: Invariant::FalseDeath, text })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Checks, after an iteration at `local`, that `machine` has declared dead every peer whose advertised
    /// deadtime has passed.
    pub(super) fn check_timeouts(
        &self,
        machine: &Machine,
        local: Instant,
        now: u64,
    ) -> Result<(), Violation> {
        let Some(agent) = machine.agent.as_ref().filter(|agent| !agent.has_left() && !self.has_fork) else {
            return Ok(());
        };
        for peer in 0..self.nodes {
            let Some((stamp, deadtime)) = agent.alive_bounds[peer].max else { continue };
            let is_alive = matches!(agent.peer_states[peer], PeerState::Up | PeerState::Late);
            if is_alive && local.0 > stamp.0 + deadtime {
                let text = format!(
                    "node {} considers {peer} alive {} us after its last heartbeat, with a deadtime of {} us",
                    machine.id,
                    local.since(stamp).as_micros(),
                    deadtime / 1000
                );
                return Err(Violation { at: now, invariant: Invariant::MissedDeath, text });
            }
        }
        Ok(())
    }

    pub(super) fn epoch_count(&self, group: usize) -> usize {
        self.epochs[group].len()
    }
}
