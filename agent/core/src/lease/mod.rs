//! The lease of one group: why at most one node serves it (docs/safety.md).
//!
//! *Votes*: in each group a node votes for one node, at an epoch, or for none. A node that votes for itself is a *candidate*: with this vote it asks
//! for the lease. Once it has the lease, the same vote says that it holds the group. To release the lease, the node takes its vote back, and no
//! longer counts the promises that it was given. No other message is needed to ask, to hold or to release.
//!
//! ```text
//!                                    won
//!                             +-----------------+
//!       ask           won     v     ran out     |
//! Idle -----> Asking -----> Holding ---------> Lost <-------+
//!  ^ ^          |              |                |           |
//!  | +----------+              | close          | close,    | stay
//!  |  give up, close           v                | give up   |
//!  |                       Releasing <----------+           |
//!  | gone                      |                            |
//!  +---------------------------+----------------------------+
//! ```
//!
//! | phase | gate of the addresses | services | others see |
//! |---|---|---|---|
//! | Idle | shut | stop | this node's vote for another |
//! | Asking | shut | stop | a candidate |
//! | Holding | open until the lease ends | run | a holder |
//! | Lost | shut | stay for a deadtime: a late ack may bring the lease back. Exclusive ones stay for their grace, and voters wait as long | a candidate |
//! | Releasing | shut | stop | a holder, until this phase ends (`may_release`) |
//!
//! The gate is written before the services get their order, and before the next heartbeat leaves. It opens only once the services can answer.
//! A holder that releases exclusive services stays Releasing until they have stopped: nobody could start them elsewhere earlier. It
//! does not wait if another node already holds the group.
//!
//! This file moves the lease from phase to phase. The other files say what a node does in each phase, and what it must know for that:
//!
//! | phase or question | file |
//! |---|---|
//! | Idle: for whom does this node vote, and what keeps it from asking? | `idle`, `ballot`; `may_ask`, `ask` |
//! | Asking, Holding, Lost: who votes for this node, and until when? | `holding`, `candidacy` |
//! | Releasing: may this node take its vote back? | `releasing` |
//! | must this node release the group? | `end`; for planned moves `moves`, with `carrier_loss`, `connectivity` and `failback` |
//! | does the lease outlast the agents, or maintenance? | `reserve` |
//! | may exclusive services start here? When is a silent node certainly off? When must they have stopped here? | `exclusive`, `writers`; `fencing`; `stopping` |
//! | which nodes are in sync, if each has data of its own? | `in_sync` |
//! | did both of two nodes serve the group? | `apart` |
//! | what do the others, the kernel and the next process learn? | `row`, `gate`, `start` |

mod apart;
mod ask;
mod ballot;
mod candidacy;
mod carrier_loss;
mod connectivity;
mod end;
mod exclusive;
mod facts;
mod failback;
mod fencing;
mod gate;
mod holding;
mod idle;
mod in_sync;
mod intent;
mod may_ask;
mod moves;
mod probation;
mod releasing;
mod reserve;
mod row;
mod start;
mod stopping;
mod writers;

use agent_common::{Claim, GroupId, NodeId, NodeSet};

use crate::base::{Actions, GateBy, Group, Instant, Order, Reason, ServicesHere, ServicesKind};
use crate::votes::Cluster;

use apart::Apart;
use ask::AskTimer;
use ballot::Ballot;
use candidacy::Candidacy;
use exclusive::Exclusive;
use gate::Gate;
use in_sync::InSync;
use moves::Moves;
use reserve::Reserve;

pub(crate) use facts::{Facts, GroupContext, Holder};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LeasePhase {
    Idle,
    Asking,
    Holding,
    Lost,
    Releasing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaseEvent {
    Ask,
    /// The lease ends later than now: votes and promises support it.
    Won,
    /// The end of the lease has passed.
    RanOut,
    /// The lease was not won, or did not come back, in time.
    GiveUp,
    /// This node must not hold the group any more.
    Close,
    /// The vote can be taken back: nothing of the group is left here, or the kernel's gate guards what is left.
    Gone,
    /// A planned move is called off, because the services do not stop, or other nodes lack their data. Nothing was released yet, so the
    /// votes may still support the lease.
    Stay,
}

impl LeasePhase {
    const fn on(self, event: LeaseEvent) -> Self {
        use LeaseEvent::{Ask, Close, GiveUp, Gone, RanOut, Stay, Won};
        use LeasePhase::{Asking, Holding, Idle, Lost, Releasing};
        match (self, event) {
            (Idle, Ask) => Asking,
            (Asking | Lost, Won) => Holding,
            (Holding, RanOut) | (Releasing, Stay) => Lost,
            (Asking, GiveUp | Close) | (Releasing, Gone) => Idle,
            (Lost, GiveUp | Close) | (Holding, Close) => Releasing,
            (
                Idle | Asking | Holding | Lost | Releasing,
                Ask | Won | RanOut | GiveUp | Close | Gone | Stay,
            ) => self,
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Lease {
    pub(crate) phase: LeasePhase,
    /// When the phase began.
    since: Instant,
    /// When the lease ends.
    until: Instant,
    /// Until when the voters before the last change have promised their votes. A change of the voters ends no lease.
    until_by_former: Instant,

    /// This node's vote for itself.
    candidacy: Candidacy,
    /// This node's vote for another node, while it does not vote for itself.
    ballot: Ballot,
    /// The vote that survives a restart of all agents, because it is on disk.
    pub(crate) reserve: Reserve,
    /// The nodes that may get votes, if each node has data of its own.
    pub(crate) in_sync: InSync,
    /// The highest epoch that any node was seen to use.
    highest_epoch: u64,
    /// The kernel shuts the gate below this epoch.
    min_epoch: u64,

    /// When it is this node's turn to ask.
    ask_timer: AskTimer,
    pub(crate) moves: Moves,
    pub(crate) exclusive: Exclusive,
    gate: Gate,
    pub(crate) apart: Apart,

    /// Why the group is not served here.
    pub(crate) reason: Option<Reason>,
    /// When time alone changes something. Each review and each renewal computes it again, with `wake_by`.
    pub(crate) wake: Instant,
}

impl Lease {
    /// Whether this node votes for itself: it asks for the group, holds it, or has not released it yet.
    pub(crate) fn is_candidate(&self) -> bool {
        self.phase != LeasePhase::Idle
    }

    /// The node that this node votes for.
    pub(crate) fn candidate(&self, me: NodeId) -> Option<NodeId> {
        if self.is_candidate() {
            Some(me)
        } else {
            self.ballot.candidate
        }
    }

    /// The epoch of this node's vote for itself, 0 for none.
    pub(crate) const fn epoch(&self) -> u64 {
        self.candidacy.epoch
    }

    /// Until when the lease runs, if it is held.
    pub(crate) fn held_until(&self) -> Option<Instant> {
        (self.phase == LeasePhase::Holding).then_some(self.until)
    }

    /// Whether promises of other nodes support the lease, if it is held. One of two nodes may hold it by the tie-break.
    pub(crate) fn is_supported(&self, cluster: &Cluster) -> bool {
        self.phase != LeasePhase::Holding || cluster.promises.lease(self.candidacy.votes) > cluster.now
    }

    /// Other nodes vote from now on.
    pub(crate) fn voters_changed(&mut self, cluster: &Cluster) {
        let held_until = self.held_until().unwrap_or(Instant::ZERO);
        self.until_by_former = held_until.min(cluster.promises.log.newest_until());
    }

    /// What the former voters have promised may have become shorter.
    pub(crate) const fn forget_former_voters(&mut self) {
        self.until_by_former = Instant::ZERO;
    }

    /// Whether the lease lets clients in.
    pub(crate) const fn lets_clients_in(&self) -> bool {
        self.gate.is_open()
    }

    /// Whether the services are ready for clients.
    pub(crate) const fn are_services_up(&self) -> bool {
        self.gate.are_services_up
    }

    /// When a gate that is found shut `now` was shut. The kernel may have shut it earlier.
    pub(crate) fn let_clients_in_until(&self, now: Instant) -> Instant {
        // A lease that was given up has no end.
        if self.until == Instant::ZERO {
            now
        } else {
            self.until.min(now)
        }
    }

    /// XDP has heard another node that holds the group at this epoch. The kernel keeps the gate of a lower epoch shut, whatever its expiry.
    pub(crate) fn raise_min_epoch(&mut self, epoch: u64) {
        self.min_epoch = self.min_epoch.max(epoch);
        self.highest_epoch = self.highest_epoch.max(epoch);
    }

    /// Whether the group must stay with `me`, this node, because no other has its newest data.
    pub(crate) fn has_newest_data(&self, me: NodeId) -> bool {
        self.reserve.has_newest_data || self.in_sync.is_only(me)
    }

    /// The operator has switched these nodes off.
    pub(crate) fn give_up(&mut self, nodes: NodeSet) {
        self.reserve.give_up(nodes);
        self.in_sync.give_up(nodes);
    }

    /// Whether the group is not reserved for other nodes than `node`.
    pub(crate) fn may_be_served_by(&self, node: NodeId, group: &Group, cluster: &Cluster) -> bool {
        let is_reserved = self.reserve.node.is_some_and(|only| only != node);
        !is_reserved && (!group.replicates() || self.in_sync.elects(node, group, cluster))
    }

    /// Notes that this node's table has contained this row since `version`, or earlier.
    pub(crate) fn note_told(&mut self, row: &Claim, version: u32, me: NodeId) {
        self.reserve.note_told(row, version, me);
        self.in_sync.note_told(version);
    }

    /// Asks to be woken at `at`, when time alone changes something.
    fn wake_by(&mut self, at: Instant) {
        self.wake = self.wake.min(at);
    }

    /// Whether the kernel has heard of a holder that this process may not know yet.
    fn is_outbid(&self) -> bool {
        self.min_epoch > self.candidacy.epoch
    }

    /// *Incarnation*: `node` has started again, so its vote for this node no longer counts. This node's vote for `node` ends, too. Nobody needs it,
    /// since `node` shut its gates before its first heartbeat. If the vote stayed, the new life could ask with the same epoch, and count an old
    /// promise as its own.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.candidacy.votes.remove(node);
        self.forget_former_voters();
        if self.ballot.candidate == Some(node) {
            // The epoch is forgotten with the vote. After a power failure the clock of `node` may be a minute behind, and its new epochs then
            // are, too.
            self.ballot = Ballot::default();
        }
    }

    /// Decides how the lease changes, and what the services must do.
    pub(crate) fn review(&mut self, context: &GroupContext<'_>, out: &mut Actions) -> Order {
        self.wake = Instant::NEVER;
        // This must come before any change: it asks whether clients were served until now.
        let serves = self.gate.is_open() && self.until > context.cluster.now;
        let rival_epoch = context
            .facts
            .holder
            .map_or(0, |holder| holder.epoch)
            .max(self.min_epoch);
        let is_incumbent = serves
            && self
                .apart
                .is_incumbent(self.candidacy.epoch, rival_epoch, context);
        self.apart.watch(serves, self.is_outbid(), context, out);
        self.note_news(context);
        if is_incumbent {
            self.highest_epoch = candidacy::epoch_above(rival_epoch, 0, context.cluster.rules.me);
            self.candidacy
                .raise_epoch(self.highest_epoch, context.cluster.now);
        }
        self.move_on(context, out);
        self.exclusive.might_run = self.others_that_might_run(context);
        self.note_claimed(context);
        let order = self.order(context);
        match order {
            Order::Serve => self.exclusive.writers.started(context.cluster.rules.me),
            // Services that have not stopped by then are killed.
            Order::Stop => self.wake_by(self.kills_at(context)),
            Order::Keep | Order::Kill => {}
        }
        order
    }

    /// What the services must do in this phase.
    fn order(&self, context: &GroupContext<'_>) -> Order {
        match self.phase {
            LeasePhase::Holding if self.may_serve(context) => Order::Serve,
            LeasePhase::Holding | LeasePhase::Lost => Order::Keep,
            LeasePhase::Idle | LeasePhase::Asking | LeasePhase::Releasing => {
                if context.cluster.now >= self.kills_at(context) {
                    Order::Kill
                } else {
                    Order::Stop
                }
            }
        }
    }

    /// Notes what the other nodes, the disk, the services and the health checks report.
    fn note_news(&mut self, context: &GroupContext<'_>) {
        let (here, cluster) = (context.here, context.cluster);
        self.highest_epoch = self.highest_epoch.max(context.facts.highest);
        self.reserve.note_saved(cluster);
        self.note_services(context);
        self.note_in_sync(context);
        // In maintenance no health check ends a lease that a majority has reserved.
        let is_kept = self.reserve.written.has_majority && cluster.is_suspended();
        self.gate.healthy_until = if is_kept {
            Instant::NEVER
        } else {
            here.passes_until
        };
    }

    /// Notes which nodes are in sync. The services of this node know that only while it serves.
    fn note_in_sync(&mut self, context: &GroupContext<'_>) {
        if !context.group.replicates() {
            return;
        }
        self.in_sync.note_saved(context.cluster);
        self.in_sync.learn(&self.ballot, context);
        match self.phase {
            LeasePhase::Idle | LeasePhase::Asking => self.in_sync.release(),
            LeasePhase::Holding | LeasePhase::Lost if !context.here.services.is_wanted() => {}
            LeasePhase::Holding | LeasePhase::Lost | LeasePhase::Releasing => {
                self.in_sync.hear_services(context)
            }
        }
    }

    /// Notes whether clients may be let in: once the services are up. Two cases count as up earlier. `were_left_running`: an agent that died in
    /// maintenance left the services running. `has_first_services`: the group was served without services, and its first ones are starting. Both
    /// cases end once the services are up, or when this node gives the group up. First services that do not start let nobody in.
    fn note_services(&mut self, context: &GroupContext<'_>) {
        let are_up =
            context.group.services == ServicesKind::None || context.here.services == ServicesHere::Up;
        if are_up || !self.is_candidate() {
            self.exclusive.were_left_running = false;
            self.gate.has_first_services = false;
        }
        if context.here.do_not_start {
            self.gate.has_first_services = false;
        }
        self.gate.are_services_up =
            are_up || self.exclusive.were_left_running || self.gate.has_first_services;
    }

    /// Moves the lease on through its phases. One review can take several steps: a node that needs no other vote asks and wins at once,
    /// and a node with nothing to stop releases at once. So the steps are in the order in which they can follow each other.
    fn move_on(&mut self, context: &GroupContext<'_>, out: &mut Actions) {
        let now = context.cluster.now;
        if self.phase == LeasePhase::Idle {
            self.stand_by(context, out);
        }
        if self.phase == LeasePhase::Releasing {
            self.stay_if_not_stopped(context);
        }
        match self.phase {
            LeasePhase::Asking | LeasePhase::Holding | LeasePhase::Lost => self.follow_votes(context, out),
            LeasePhase::Idle | LeasePhase::Releasing => {}
        }
        if self.phase == LeasePhase::Releasing && self.may_release(context) {
            self.enter(LeaseEvent::Gone, now);
        }
        if self.phase != LeasePhase::Holding {
            // Usually the gate is shut already, and nothing is written. *Start*: before the first heartbeat, this shuts a gate that an earlier
            // process left open.
            self.write_gate(GateBy::Agent, context.group.id, now, out);
        }
        if self.phase == LeasePhase::Idle {
            self.candidacy = Candidacy::default();
            self.moves.forget_departure();
        }
    }

    /// Tells the kernel until when this node holds the group, if it does.
    fn write_gate(&mut self, by: GateBy, group: GroupId, now: Instant, out: &mut Actions) {
        let held_until = self.held_until().unwrap_or(Instant::ZERO);
        self.gate
            .write(group, self.candidacy.epoch, held_until, by, now, out);
    }

    fn enter(&mut self, event: LeaseEvent, now: Instant) {
        let before = self.phase;
        self.phase = before.on(event);
        if self.phase != before {
            self.since = now;
        }
        if self.phase == LeasePhase::Releasing {
            self.moves.ordered = self.moves.ordered.released();
        }
    }
}

#[cfg(test)]
#[path = "lease_tests.rs"]
mod tests;
