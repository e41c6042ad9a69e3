//! Turns what one node sees of a group into facts: its own periods of service, and the ends of its peers'.

use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;
use core::time::Duration;

use agent_common::{Cause, NodeId};

use super::fact::{
    Accuracy, Attributed, CauseDetails, Downtime, Fact, FactKind, Facts, Interruption, LeaseId, Loss,
    Released, Resumed, ServiceEnd, Silence, Vanished, WallTime, Why,
};
use super::history::cause_of;
use crate::base::config::Timing;
use crate::base::{Change, Instant, LeaseReason, PeerState, Transition};

/// Time after the end of a lease in which its holder's shutdown still explains it.
const SHUTDOWN_TIME: Duration = Duration::from_secs(2);

/// What a holder knows about the fault that ended its service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fault {
    pub cause: CauseDetails,
    /// When clients lost the service, if another thread knew that before the core did.
    pub onset: Option<(Instant, Accuracy)>,
    pub lapse: Lapse,
}

/// Whether clients were served during the deadtime in which an expired lease ran out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Lapse {
    #[default]
    Served,
    /// They were, if the host was reachable.
    Unknown,
    Unserved,
}

impl Fault {
    /// Returns when clients lost the service, given that the core saw it end `at` with this accuracy.
    pub fn service_end(&self, at: Instant, accuracy: Accuracy, deadtime: Duration) -> ServiceEnd {
        let last_renewal = at.before(deadtime);
        let (at, accuracy, if_cut_off) = match (self.onset.filter(|(onset, _)| *onset < at), self.lapse) {
            (Some((onset, accuracy)), _) => (onset, accuracy, None),
            // Clients may have had no service since the ping group failed, or may not have noticed that.
            (None, Lapse::Served) if self.cause.cause == Cause::Connectivity => {
                (at, accuracy.or_longer(), None)
            }
            (None, Lapse::Served) => (at, accuracy, None),
            (None, Lapse::Unknown) => (at, accuracy, Some(last_renewal)),
            (None, Lapse::Unserved) => (last_renewal, Accuracy::AtMost, None),
        };
        ServiceEnd {
            at,
            accuracy,
            if_cut_off,
        }
    }
}

/// The configuration and the observations that the core does not have.
pub trait Environment {
    fn me(&self) -> NodeId;
    fn node_name(&self, node: NodeId) -> String;
    fn wall_time(&self, at: Instant) -> WallTime;
    fn timing(&self) -> Timing;
    /// Returns whether clients depend on routers or a load balancer to find the group's holder.
    fn is_indirect(&self) -> bool;
    fn in_maintenance(&self) -> bool;
    /// Returns why this node has lost the lease.
    fn lease_loss(&self, reason: LeaseReason, at: Instant) -> Fault;
    /// Returns why this node, although it kept the lease, did not serve from `began` on.
    fn interruption(&self, began: Instant) -> Fault;
}

/// A period in which a lease served. Times are local.
#[derive(Clone, Debug)]
struct Service {
    lease: LeaseId,
    since: Instant,
    end: Option<End>,
}

#[derive(Clone, Copy, Debug)]
struct End {
    at: Instant,
    /// The same time on the holder's clock.
    there: Instant,
    is_exact: bool,
    /// The time from the last renewal of this node's lease to its expiry.
    deadtime: Duration,
}

impl End {
    /// Returns the end of service that `change` reports, if its time is known on the holder's clock.
    fn from_change(change: Change, timing: Timing) -> Option<Self> {
        let Change::Unserved {
            until,
            until_there,
            is_exact,
            added_deadtime,
            ..
        } = change
        else {
            return None;
        };
        Some(Self {
            at: until,
            there: until_there?,
            is_exact,
            deadtime: timing.deadtime.saturating_add(added_deadtime),
        })
    }
}

/// The last change in a peer's life, which explains why its lease vanishes.
#[derive(Clone, Copy, Debug)]
enum PeerEvent {
    Died(Silence),
    Left,
    Restarted,
}

/// One node's view of one group.
#[derive(Clone, Debug, Default)]
pub struct Recorder {
    holder: Option<(NodeId, LeaseId)>,
    /// The last lease that this node has seen end, and when.
    ended: Option<(NodeId, LeaseId, Instant)>,
    /// What has happened to the holder of the current lease, or else of the last one.
    peer_event: Option<PeerEvent>,
    service: Option<Service>,
    /// This node's last loss of the lease, until a node serves again.
    loss: Option<(LeaseId, Instant, Fault)>,
    /// Set while this node's lease is one that it took over from its previous process.
    is_resumed: bool,
}

impl Recorder {
    pub fn holder(&self) -> Option<&LeaseId> {
        self.holder.as_ref().map(|(_, lease)| lease)
    }

    /// Returns the last lease that this node has seen end, with its holder and the time.
    pub fn ended(&self) -> Option<(NodeId, &LeaseId, Instant)> {
        self.ended.as_ref().map(|(node, lease, at)| (*node, lease, *at))
    }

    /// Returns the facts that follow from a change of this group, or of a peer.
    pub fn observe(&mut self, transition: &Transition, known: &Facts, env: &impl Environment) -> Vec<Fact> {
        let at = transition.at;
        match transition.change {
            Change::Group { holder, epoch, .. } => self.set_holder(holder, epoch, at, env),
            Change::Lease { held, reason, .. } if held => {
                self.is_resumed = reason == LeaseReason::Resumed;
                Vec::new()
            }
            Change::Lease { reason, .. } => self.lose_lease(reason, at, env),
            Change::Serving {
                node,
                epoch,
                since,
                is_observed,
                ..
            } => {
                // A process that resumes its lease reports no change of holder.
                let mut facts = self.set_holder(Some(node), epoch, at, env);
                facts.extend(self.begin_service(since, is_observed, env));
                facts
            }
            Change::Unserved { .. } => {
                self.end_service(End::from_change(transition.change, env.timing()), env)
            }
            Change::Peer {
                peer,
                from,
                to,
                silent,
                deadtime,
            } => {
                let silence = Silence {
                    is_host_up: false,
                    resumed_after: None,
                    last_heartbeat: env.wall_time(at.before(silent)),
                    // The holder may not have received the acknowledgement of its last heartbeat.
                    lease_left: deadtime.saturating_sub(env.timing().keepalive),
                };
                self.change_peer(peer, (from, to), (silence, silent), at, known, env)
            }
            Change::Restarted { peer, .. } if self.concerns(peer) => {
                self.peer_event = Some(PeerEvent::Restarted);
                Vec::new()
            }
            Change::Maintenance { on: true } => {
                // Clients may be served without an agent, so nothing is measured.
                self.service = None;
                Vec::new()
            }
            Change::Restarted { .. }
            | Change::Maintenance { .. }
            | Change::Late { .. }
            | Change::Failed { .. }
            | Change::Link { .. }
            | Change::Vanished { .. }
            | Change::SplitBrain { .. }
            | Change::Vote { .. }
            | Change::Gate { .. }
            | Change::Voters { .. }
            | Change::Configuration { .. }
            | Change::Reserved { .. }
            | Change::RebootLock { .. }
            | Change::Duplicate { .. }
            | Change::Quorum { .. } => Vec::new(),
        }
    }

    /// Returns whether `peer` is the holder, or the last one of a group that has none.
    fn concerns(&self, peer: NodeId) -> bool {
        let last = self.ended.as_ref().map(|(node, ..)| *node);
        self.holder.as_ref().map(|(node, _)| *node).or(last) == Some(peer)
    }

    fn set_holder(
        &mut self,
        node: Option<NodeId>,
        epoch: u64,
        at: Instant,
        env: &impl Environment,
    ) -> Vec<Fact> {
        if self.holder.as_ref().map(|(holder, _)| *holder) == node {
            return Vec::new();
        }
        let mut facts = Vec::new();
        if let Some((previous, lease)) = self.holder.take() {
            if previous != env.me() {
                facts.extend(self.vanish(&lease, at, env));
            }
            self.ended = Some((previous, lease, at));
        }
        let Some(node) = node else { return facts };
        let lease = LeaseId {
            epoch,
            node: env.node_name(node),
        };
        let last = self
            .ended
            .as_ref()
            .map(|(_, last, _)| last)
            .filter(|last| last.node == lease.node);
        let has_restarted = matches!(self.peer_event.take(), Some(PeerEvent::Restarted));
        let kind = match (node == env.me(), last == Some(&lease)) {
            (true, true) => Some(FactKind::Released(Released {
                is_first_hand: true,
                at,
                loss: None,
            })),
            (true, false) => (!self.is_resumed).then_some(FactKind::Acquired),
            // The peer may die again before its own report of that arrives.
            (false, false) => (last.is_some() && has_restarted).then_some(FactKind::Acquired),
            (false, true) => None,
        };
        facts.extend(kind.map(|kind| Fact {
            lease: lease.clone(),
            kind,
        }));
        self.holder = Some((node, lease));
        facts
    }

    /// Returns what this node knows about the end of a peer's lease.
    fn vanish(&self, lease: &LeaseId, at: Instant, env: &impl Environment) -> Vec<Fact> {
        let (silence, cause) = match self.peer_event {
            Some(PeerEvent::Died(silence)) => (Some(silence), None),
            Some(PeerEvent::Left) => (None, Some(Cause::Stopped)),
            Some(PeerEvent::Restarted) => (None, Some(Cause::Crashed)),
            None => (None, None),
        };
        let served_until = self.end_of(lease).map(|(_, end)| end.there);
        let vanished = FactKind::Vanished(Vanished {
            served_until,
            silence,
            at: env.wall_time(at),
        });
        // In maintenance mode, a lease outlives its agent.
        let cause = cause
            .filter(|_| !env.in_maintenance())
            .map(|cause| attribution(lease, CauseDetails::new(cause)));
        [Fact {
            lease: lease.clone(),
            kind: vanished,
        }]
        .into_iter()
        .chain(cause)
        .collect()
    }

    /// Returns the start and the end of the last period of service, if it was one of `lease`.
    fn end_of(&self, lease: &LeaseId) -> Option<(Instant, End)> {
        let service = self.service.as_ref().filter(|service| service.lease == *lease)?;
        Some((service.since, service.end?))
    }

    fn change_peer(
        &mut self,
        peer: NodeId,
        states: (PeerState, PeerState),
        (silence, silent): (Silence, Duration),
        at: Instant,
        known: &Facts,
        env: &impl Environment,
    ) -> Vec<Fact> {
        match states {
            (PeerState::Dead, PeerState::Up | PeerState::Late) => {
                self.peer_event
                    .take_if(|event| matches!(event, PeerEvent::Died(_)) && self.holder.is_some());
                let resume = |known: Silence| Silence {
                    resumed_after: known.resumed_after.or(Some(silent)),
                    ..known
                };
                return amend_silence(known, &env.node_name(peer), resume);
            }
            (PeerState::Leaving, PeerState::Dead) => {}
            (_, PeerState::Dead) if self.concerns(peer) => self.peer_event = Some(PeerEvent::Died(silence)),
            (_, PeerState::Leaving) => {
                if self.concerns(peer) {
                    self.peer_event = Some(PeerEvent::Left);
                }
                // The agent may exit before it has reported why it released the group. If the cause is known,
                // this may well be the next agent.
                let ended = self
                    .ended()
                    .filter(|(node, _, then)| *node == peer && at.since(*then) < SHUTDOWN_TIME)
                    .filter(|(_, lease, _)| cause_of(known, lease) == Cause::Unknown);
                return Vec::from_iter(
                    ended.map(|(_, lease, _)| attribution(lease, CauseDetails::new(Cause::Stopped))),
                );
            }
            (_, PeerState::Unknown | PeerState::Up | PeerState::Late | PeerState::Dead) => {}
        }
        Vec::new()
    }

    /// Returns the facts that follow if the host of `peer`, which was just declared dead, answers a probe.
    pub fn find_host_up(&self, peer: NodeId, known: &Facts) -> Vec<Fact> {
        let Some((_, lease, _)) = self.ended().filter(|(node, ..)| *node == peer) else {
            return Vec::new();
        };
        let confirm = |known: Silence| Silence {
            is_host_up: known.is_host_up || known.resumed_after.is_none(),
            ..known
        };
        amend_silence(known, &lease.node, confirm)
    }

    fn lose_lease(&mut self, reason: LeaseReason, at: Instant, env: &impl Environment) -> Vec<Fact> {
        let current = self.holder.as_ref().map(|(node, lease)| (*node, lease));
        let ended = self.ended().map(|(node, lease, _)| (node, lease));
        let own = current
            .into_iter()
            .chain(ended)
            .find(|(node, _)| *node == env.me());
        self.loss = own.map(|(_, lease)| (lease.clone(), at, env.lease_loss(reason, at)));
        self.release(env)
    }

    fn end_service(&mut self, end: Option<End>, env: &impl Environment) -> Vec<Fact> {
        match (&mut self.service, end) {
            // A check may have been failing since before this lease served.
            (Some(service), Some(end)) if end.at < service.since && end.at == end.there => {
                service.end = Some(End {
                    at: service.since,
                    there: service.since,
                    ..end
                });
            }
            (Some(service), Some(end)) => service.end = Some(end),
            (service, _) => *service = None,
        }
        self.release(env)
    }

    /// Returns this node's account of its last loss, as far as it is known.
    fn release(&self, env: &impl Environment) -> Vec<Fact> {
        let Some((lease, at, fault)) = &self.loss else {
            return Vec::new();
        };
        let service = self.end_of(lease).map(|(since, end)| own_end(since, end, fault));
        let loss = Loss {
            service,
            at: env.wall_time(*at),
            cause: fault.cause.clone(),
        };
        let released = Released {
            is_first_hand: true,
            at: *at,
            loss: Some(loss),
        };
        Vec::from([Fact {
            lease: lease.clone(),
            kind: FactKind::Released(released),
        }])
    }

    fn begin_service(&mut self, since: Instant, is_observed: bool, env: &impl Environment) -> Option<Fact> {
        let (node, lease) = self.holder.clone()?;
        let loss = self.loss.take();
        let previous = self.service.replace(Service {
            lease: lease.clone(),
            since,
            end: None,
        })?;
        let end = previous.end.filter(|_| is_observed)?;
        let is_first_hand = node == env.me();
        if previous.lease != lease {
            let resumed = Resumed {
                previous: previous.lease.epoch,
                is_first_hand,
                at: end.there.after(since.since(end.at)),
                is_indirect: env.is_indirect(),
            };
            return Some(Fact {
                lease,
                kind: FactKind::Resumed(resumed),
            });
        }
        if !is_first_hand {
            return None;
        }
        let fault = loss.map_or_else(|| env.interruption(end.at), |(_, _, fault)| fault);
        let end = own_end(previous.since, end, &fault);
        let (onset, accuracy) = end
            .if_cut_off
            .map_or((end.at, end.accuracy), |at| (at, Accuracy::AtMost));
        let accuracy = if env.is_indirect() {
            accuracy.or_longer()
        } else {
            accuracy
        };
        (onset < since).then(|| interruption(lease, onset..since, accuracy, fault.cause, env))
    }

    /// Follows the epoch of the `current` holder, if a lease has begun that this node did not see. Returns the
    /// facts that are due if this node has outlasted that lease, in the split brain of a pair.
    pub fn follow_epoch(
        &mut self,
        (current, epoch): (NodeId, u64),
        now: Instant,
        known: &Facts,
        env: &impl Environment,
    ) -> Vec<Fact> {
        if self.is_resumed && self.holder.is_none() && self.ended.is_none() {
            // In maintenance mode, no change names the lease that this process has resumed.
            return self.set_holder(Some(current), epoch, now, env);
        }
        let Some((node, lease)) = self
            .holder
            .as_mut()
            .filter(|(node, lease)| *node == current && lease.epoch < epoch)
        else {
            return Vec::new();
        };
        let mut since = known
            .iter()
            .filter(|fact| (lease.epoch + 1..=epoch).contains(&fact.lease.epoch));
        if !since.any(|fact| fact.lease.node != lease.node || fact.kind == FactKind::Acquired) {
            return Vec::new();
        }
        let earlier = core::mem::replace(
            lease,
            LeaseId {
                epoch,
                node: lease.node.clone(),
            },
        );
        if let Some(service) = self.service.as_mut().filter(|service| service.lease == earlier) {
            service.lease = lease.clone();
        }
        if *node != env.me() {
            return Vec::new();
        }
        let loss = Loss {
            service: None,
            at: env.wall_time(now),
            cause: CauseDetails::new(Cause::Link),
        };
        let released = Released {
            is_first_hand: true,
            at: now,
            loss: Some(loss),
        };
        Vec::from([
            Fact {
                lease: earlier,
                kind: FactKind::Released(released),
            },
            Fact {
                lease: lease.clone(),
                kind: FactKind::Acquired,
            },
        ])
    }
}

/// Returns the fact that the holder's clients had no service during `period`.
pub fn interruption(
    lease: LeaseId,
    period: Range<Instant>,
    accuracy: Accuracy,
    cause: CauseDetails,
    env: &impl Environment,
) -> Fact {
    let interruption = Interruption {
        ended: Some(period.end),
        downtime: Some(Downtime {
            duration: period.end.since(period.start),
            accuracy,
        }),
        at: env.wall_time(period.start),
        why: Why::Details(cause),
    };
    Fact {
        lease,
        kind: FactKind::Interrupted(interruption),
    }
}

/// Returns the fact that `lease` ended for a cause that its holder could not report.
pub fn attribution(lease: &LeaseId, cause: CauseDetails) -> Fact {
    Fact {
        lease: lease.clone(),
        kind: FactKind::Attributed(Attributed::new(cause, None)),
    }
}

/// Returns when this node's clients lost the service that began at `since`.
fn own_end(since: Instant, end: End, fault: &Fault) -> ServiceEnd {
    let end = if end.is_exact {
        fault.service_end(end.at, Accuracy::Measured, end.deadtime)
    } else {
        // The services had failed before the lease could lapse.
        Fault {
            lapse: Lapse::Served,
            ..fault.clone()
        }
        .service_end(end.at, Accuracy::AtMost, end.deadtime)
    };
    ServiceEnd {
        at: end.at.max(since),
        if_cut_off: end.if_cut_off.map(|at| at.max(since)),
        ..end
    }
}

/// Returns a new version of the last silence of `node`, whichever peer reported it.
fn amend_silence(known: &Facts, node: &str, amend: impl Fn(Silence) -> Silence) -> Vec<Fact> {
    let ends = known
        .iter()
        .filter(|fact| fact.lease.node == node)
        .filter_map(|fact| {
            let FactKind::Vanished(vanished) = fact.kind else {
                return None;
            };
            Some((&fact.lease, vanished))
        });
    let amended = ends.max().map(|(lease, vanished)| {
        let vanished = Vanished {
            silence: vanished.silence.map(amend),
            ..vanished
        };
        Fact {
            lease: lease.clone(),
            kind: FactKind::Vanished(vanished),
        }
    });
    Vec::from_iter(amended)
}
