//! The state machine of one database server.
//!
//! ```text
//!                      holds the group                 observed as primary
//!          ┌─────────┐ ──────────────▶ ┌───────────┐ ─────────────────────▶ ┌─────────┐
//!     ┌──▶ │ Replica │ ◀────────────── │ Promoting │                   ┌──▶ │ Primary │ ◀──────────┐
//!     │    └─────────┘  fails, or      └───────────┘         cancelled │    └─────────┘            │
//!     │      │     ▲    loses the group                                │         │ loses the group │
//!     │      │     └─────────────────────────────────────────────── ┌──────────┐ │                 │
//!     │      │ diverged, or starved           demoted in place      │ Demoting │◀┘                 │
//!     │      ▼                                                      └──────────┘                   │
//!     │   ┌───────────┐  done, or failed  ┌─────────┐   shut down, or killed │                     │
//!     │   │ Resyncing │ ◀───────────────▶ │ Stopped │ ◀──────────────────────┘                     │
//!     │   └───────────┘  a former primary └─────────┘ ─────────────────────────────────────────────┘
//!     └──────────────────────────────────────┘ started as a replica          started as a primary
//! ```
//!
//! The machine is level-triggered. [`transition`] derives the phase from the goal and the observed server, not from the phase before, and
//! an action is repeated until its effect is observed. So a new controller continues wherever the last one was killed.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::decision::{
    Action, CHANGING, Decision, Failure, Notice, Report, STEADY, Service, Shutdown, Stall,
};
use super::demotion::Demotion;
use super::desired::{DesiredState, Goal};
use super::health::Health;
use super::leader::Leader;
use super::observation::{
    Capabilities, Data, ErrorKind, History, Hold, Observation, Probes, Progress, Role, Server,
};
use super::promotion::Promotion;
use super::restart::{Restart, Verdict, is_latest_snapshot};
use super::resync::Resync;
use super::state::{PersistentState, SyncSet};
use crate::base::Instant;

/// Timeout for a clone that does not grow. Its source first has to write a checkpoint.
const CLONE_STALLED: Duration = Duration::from_secs(600);
/// Timeout for a rewind, whose progress cannot be observed.
const REWIND_STALLED: Duration = Duration::from_secs(3600);
/// Time that other nodes get to replace a hung primary, before it is restarted in place.
const FAILOVER_GRACE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    #[default]
    Stopped,
    Resyncing,
    Replica,
    Promoting,
    Primary,
    Demoting,
}

/// The goal, after failures and maintenance mode have been taken into account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Duty {
    Serve,
    /// In maintenance mode on the holder: make a primary writable again that an operator has restarted.
    Reopen,
    Observe,
    Idle,
    Follow,
}

/// The observed server, reduced to what chooses the phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Found {
    Down,
    Replica,
    /// An in-memory server in a run that has never had the group's data, whatever role it claims.
    Restarted,
    /// A primary that has started read-only, and waits for xbeat.
    Dormant,
    Primary,
    /// A primary whose data were never in the group.
    Foreign,
}

const fn transition(duty: Duty, found: Found) -> Phase {
    use {Duty::*, Found::*};
    match (duty, found) {
        (_, Down) => Phase::Stopped,
        (Serve, Replica) | (Serve | Reopen, Restarted) => Phase::Promoting,
        (Serve | Reopen | Observe, Primary | Foreign) | (Serve | Reopen, Dormant) => Phase::Primary,
        (Idle, Primary | Foreign) | (Follow, Primary | Dormant) => Phase::Demoting,
        (Reopen | Observe | Idle | Follow, Replica)
        | (Observe | Idle | Follow, Restarted)
        | (Observe | Idle, Dormant)
        | (Follow, Foreign) => Phase::Replica,
    }
}

/// What must be observed on other nodes before the next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remote {
    Nothing,
    Upstream(String),
    /// The servers of all living peers.
    Peers(Vec<String>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Job {
    /// `attempt` is `None` for a replica.
    Start {
        attempt: Option<u64>,
    },
    Rewind(Transfer),
    Clone(Transfer),
    /// The clone is finished, and waits to be installed.
    Cloned,
    Install,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Transfer {
    from: String,
    /// The bytes copied so far, and when they last changed.
    progress: (u64, Instant),
}

/// The origin of the persistent state in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    Nowhere,
    /// It is about to be stored for the first time.
    New,
    Stored,
}

#[derive(Clone, Debug)]
pub struct Controller {
    capabilities: Capabilities,
    phase: Phase,
    state: PersistentState,
    origin: Origin,
    job: Option<Job>,
    leader: Option<Leader>,
    promotion: Option<Promotion>,
    demotion: Demotion,
    resync: Resync,
    restart: Restart,
    health: Health,
    /// The last attempt that has produced a primary.
    served: Option<u64>,
    /// Set from a kill until the server is gone. A hung disk may keep its processes, but they can no longer act.
    is_killed: bool,
    /// Set from the kill of a stalled primary until the next election, which would otherwise take this node for healthy.
    was_stalled: bool,
    /// Set from a failure for lack of data until the server is primary.
    lacked_data: bool,
    report: Report,
}

impl Controller {
    pub fn new(capabilities: Capabilities, now: Instant) -> Self {
        Self {
            capabilities,
            phase: Phase::default(),
            state: PersistentState::default(),
            origin: Origin::Nowhere,
            job: None,
            leader: None,
            promotion: None,
            demotion: Demotion::default(),
            resync: Resync::default(),
            restart: Restart::new(now),
            health: Health::default(),
            served: None,
            is_killed: false,
            was_stalled: false,
            lacked_data: false,
            report: Report::default(),
        }
    }

    pub const fn phase(&self) -> Phase {
        self.phase
    }

    pub const fn state(&self) -> &PersistentState {
        &self.state
    }

    pub const fn report(&self) -> &Report {
        &self.report
    }

    /// Returns whether a job is changing the data. The server cannot be observed then, and [`Self::step_resync`] replaces [`Self::step`].
    pub const fn is_resyncing(&self) -> bool {
        matches!(
            self.job,
            Some(Job::Rewind(_) | Job::Clone(_) | Job::Cloned | Job::Install)
        )
    }

    /// Records that the engine has been asked for an observation, which may never come.
    pub fn observation_began(&mut self, now: Instant) {
        self.health.observation_began(now);
    }

    /// Takes the observation of the local server, and returns what must be added to it for [`Self::step`].
    pub fn observed(&mut self, observation: &Observation, desired: &DesiredState, now: Instant) -> Remote {
        self.adopt_state(observation);
        self.is_killed &= matches!(observation.server, Server::Unresponsive | Server::Starting { .. });
        self.health
            .observed(observation, self.job.is_some() || self.is_killed, now);
        let (duty, found) = (self.duty(desired), self.found(observation));
        let needs_comparison = self.capabilities.is_volatile && observation.stored.is_some();
        match (duty, found, desired.upstream()) {
            (Duty::Serve, Found::Down, _) | (Duty::Serve | Duty::Reopen, Found::Restarted, _)
                if needs_comparison =>
            {
                Remote::Peers(
                    desired
                        .peers
                        .iter()
                        .filter(|node| !desired.is_dead(node))
                        .cloned()
                        .collect(),
                )
            }
            // A demotion does not wait for another node.
            (Duty::Follow, Found::Down | Found::Replica | Found::Restarted | Found::Foreign, Some(node)) => {
                Remote::Upstream(node.clone())
            }
            _ => Remote::Nothing,
        }
    }

    /// Decides on the next action, after [`Self::observed`].
    pub fn step(&mut self, observation: &Observation, desired: &DesiredState, now: Instant) -> Decision {
        let (duty, found) = (self.duty(desired), self.found(observation));
        self.was_stalled &= duty != Duty::Serve && !desired.is_taken();
        self.resync.observe(observation, now);
        self.enter(transition(duty, found), observation, desired, now);
        let mut decision = match self.phase {
            Phase::Stopped | Phase::Resyncing => self.stopped(duty, observation, desired, now),
            Phase::Replica => self.replica(duty, observation, desired, now),
            Phase::Promoting => self.promoting(found, observation, desired, now),
            Phase::Primary => self.primary(observation, desired, now),
            Phase::Demoting => self.demoting(observation, desired, now),
        };
        self.began(&decision.action, desired, now);
        decision.must_store = self.must_store(&decision.action, observation);
        if decision.must_store && self.origin == Origin::Nowhere {
            self.origin = Origin::New;
        }
        self.update_report(observation, desired, now);
        if self.health.is_suspect(now) {
            decision.interval = decision.interval.min(CHANGING);
        }
        decision
    }

    /// Replaces [`Self::step`] while [`Self::is_resyncing`]. `copied` is the size of an unfinished clone.
    pub fn step_resync(&mut self, copied: u64, desired: &DesiredState, now: Instant) -> Decision {
        self.phase = Phase::Resyncing;
        self.health.forget_server();
        if let Goal::Primary { attempt } = desired.goal {
            self.fail(Some(attempt), Failure::Resyncing);
        }
        self.reset_report(Service::Stopped);
        self.was_stalled = false;
        self.report.comes_last = desired.holder().is_none();
        let (transfer, timeout, interval) = match &mut self.job {
            Some(Job::Rewind(transfer)) => (transfer, REWIND_STALLED, CHANGING),
            Some(Job::Clone(transfer)) => (transfer, CLONE_STALLED, STEADY),
            Some(Job::Cloned) if desired.goal == Goal::Replica && !desired.in_maintenance => {
                self.job = Some(Job::Install);
                return Decision::new(Action::Install, CHANGING);
            }
            Some(Job::Cloned | Job::Install | Job::Start { .. }) | None => return Decision::wait(CHANGING),
        };
        if copied != transfer.progress.0 {
            transfer.progress = (copied, now);
        }
        let has_moved = desired
            .expected_upstream()
            .is_some_and(|node| *node != transfer.from);
        let is_stalled = now >= transfer.progress.1.after(timeout);
        Decision::new(
            if has_moved || is_stalled {
                Action::AbortResync
            } else {
                Action::Wait
            },
            interval,
        )
    }

    /// Replaces [`Self::step`] if the engine cannot even tell whether there is a server.
    pub fn step_blind(&mut self, error: ErrorKind, desired: &DesiredState) -> Decision {
        self.health.forget_server();
        if let Goal::Primary { attempt } = desired.goal {
            self.fail(Some(attempt), Failure::Engine(ErrorKind::NeedsOperator));
        }
        self.reset_report(Service::Stopped);
        // What needs an operator may no longer be the group's server.
        let must_stop =
            matches!(desired.goal, Goal::Idle | Goal::Replica) && error != ErrorKind::NeedsOperator;
        let action = if must_stop && self.leader.take().is_some() {
            Action::Kill
        } else {
            Action::Wait
        };
        Decision::new(action, STEADY)
    }

    /// Updates the report from the health probes and the time. This is also called while an observation or an action is pending.
    pub fn watch(&mut self, probes: Probes, desired: &DesiredState, now: Instant) {
        self.health.set_probes(probes);
        if matches!(
            self.phase,
            Phase::Replica | Phase::Promoting | Phase::Primary | Phase::Demoting
        ) {
            self.report_health(desired, now);
        }
    }

    /// Returns whether pending work must be cancelled, because a stalled primary can be killed now.
    pub fn must_kill(&self, desired: &DesiredState, now: Instant) -> bool {
        let must_stop = matches!(self.phase, Phase::Primary | Phase::Demoting)
            && matches!(desired.goal, Goal::Idle | Goal::Replica);
        // Asynchronous replicas may lack the last commits, which only a failover may lose.
        let is_failover = desired.is_taken() || self.health.has_stalled_for(desired.stall_timeout, now);
        let is_lossless =
            desired.is_synchronous || self.demotion.is_concluded() || desired.goal == Goal::Idle;
        must_stop && self.health.stall(now).is_some_and(Stall::is_local) && (is_failover || is_lossless)
    }

    /// Takes the result of an action that is no job. Returns whether the server should be observed again at once.
    pub fn finished(
        &mut self,
        action: &Action,
        result: Result<Progress, ErrorKind>,
        desired: &DesiredState,
        now: Instant,
    ) -> bool {
        match (action, result) {
            (Action::StopWrites, _) => self.demotion.writes_stopped(result.ok()),
            (Action::PreparePromotion, Ok(Progress::Done)) => {
                self.promotion.iter_mut().for_each(Promotion::prepared)
            }
            (Action::PreparePromotion | Action::Promote, Err(error)) => {
                self.promotion_failed(error, desired, now)
            }
            (Action::Demote(shutdown), Ok(Progress::Done)) => {
                if *shutdown == Shutdown::Orderly {
                    self.resync.handed_over();
                }
                self.demoted(Service::Standby);
            }
            (Action::Kill, _) => {
                self.is_killed = true;
                self.was_stalled |= self.report.comes_last;
                self.phase = Phase::Stopped;
                self.demoted(Service::Stopped);
            }
            _ => {}
        }
        let is_step = matches!(
            action,
            Action::StopWrites
                | Action::ResumeWrites
                | Action::PreparePromotion
                | Action::Promote
                | Action::Demote(_)
        );
        is_step && result == Ok(Progress::Done)
    }

    /// Takes the result of a job. A job that could not begin counts as failed.
    pub fn job_finished(&mut self, result: Result<(), ErrorKind>, now: Instant) {
        match (self.job.take(), result) {
            (Some(Job::Start { attempt }), _) => {
                self.resync.start_ended(result.err(), now);
                if let Err(error) = result {
                    self.fail(attempt, Failure::Engine(error));
                }
            }
            (Some(Job::Rewind(_)), _) => self.resync.rewind_ended(result.is_err(), now),
            (Some(Job::Clone(_)), Ok(())) => self.job = Some(Job::Cloned),
            (Some(Job::Install), Ok(())) => self.resync.clone_installed(),
            (Some(Job::Clone(_) | Job::Install), Err(_)) => self.resync.clone_failed(now),
            (job @ (Some(Job::Cloned) | None), _) => self.job = job,
        }
    }
}

/// Choosing the phase.
impl Controller {
    fn adopt_state(&mut self, observation: &Observation) {
        match (&observation.stored, self.origin) {
            (Some(stored), Origin::Nowhere) => {
                self.state = stored.resumed();
                self.origin = Origin::Stored;
            }
            (Some(_), Origin::New) => self.origin = Origin::Stored,
            // The data have been replaced.
            (None, Origin::Stored) => {
                self.state = PersistentState {
                    last_version: self.state.last_version,
                    ..PersistentState::default()
                };
                self.origin = Origin::New;
                self.leader = None;
            }
            (Some(_), Origin::Stored) | (None, Origin::Nowhere | Origin::New) => {}
        }
    }

    fn duty(&self, desired: &DesiredState) -> Duty {
        match desired.goal {
            Goal::Primary { attempt }
                if self
                    .report
                    .failure
                    .as_ref()
                    .is_some_and(|(failed, _)| *failed == attempt) =>
            {
                Duty::Observe
            }
            Goal::Primary { .. } => Duty::Serve,
            Goal::Observe if desired.in_maintenance && desired.is_holder() => Duty::Reopen,
            Goal::Observe => Duty::Observe,
            Goal::Idle => Duty::Idle,
            Goal::Replica => Duty::Follow,
        }
    }

    fn found(&self, observation: &Observation) -> Found {
        let is_other_run =
            observation.stored.is_some() && observation.run().is_some_and(|run| *run != self.state.run);
        // In maintenance mode nothing else says that a promotion is under way.
        let is_reopening = self
            .promotion
            .as_ref()
            .is_some_and(|promotion| promotion.attempt.is_none())
            && observation.replica().is_some();
        let is_primary = match &observation.server {
            _ if self.is_killed || observation.data == Data::Absent => return Found::Down,
            _ if self.capabilities.is_volatile && (is_other_run || is_reopening) => return Found::Restarted,
            Server::Stopped(_) => return Found::Down,
            Server::Primary(primary)
                if primary.is_read_only && !self.is_leading(&primary.run) && !observation.is_foreign =>
            {
                return Found::Dormant;
            }
            Server::Primary(_) => true,
            Server::Replica(_) => false,
            Server::Starting { .. } | Server::Unresponsive | Server::Refusing => {
                observation.data == Data::Primary
            }
        };
        match (is_primary, observation.is_foreign) {
            (true, true) => Found::Foreign,
            (true, false) => Found::Primary,
            (false, _) => Found::Replica,
        }
    }

    fn is_leading(&self, run: &String) -> bool {
        self.leader
            .as_ref()
            .is_some_and(|leader| leader.has_answered() && leader.leads(run))
    }

    /// Keeps only the memory that belongs to `phase`, and creates what it lacks.
    fn enter(&mut self, phase: Phase, observation: &Observation, desired: &DesiredState, now: Instant) {
        let is_promoted = self.promotion.as_ref().is_some_and(Promotion::is_prepared);
        let attempt = if let Goal::Primary { attempt } = desired.goal {
            Some(attempt)
        } else {
            None
        };
        // A replica that restarts during its promotion keeps its reservation.
        let may_promote = phase == Phase::Promoting || phase == Phase::Stopped && attempt.is_some();
        self.promotion
            .take_if(|promotion| !may_promote || promotion.attempt != attempt);
        if phase == Phase::Promoting {
            self.promotion.get_or_insert(Promotion::new(attempt, now));
        }

        let is_primary = matches!(phase, Phase::Primary | Phase::Demoting);
        let is_recovering = matches!(observation.server, Server::Starting { .. });
        self.leader.take_if(|leader| {
            !is_primary || is_recovering || observation.run().is_some_and(|run| !leader.leads(run))
        });
        // Until an agent has named this node, its own server would count as a lost replica.
        let is_managed = desired.cluster.is_some() && (observation.stored.is_some() || attempt.is_some());
        if is_primary && is_managed && !is_recovering && self.leader.is_none() {
            self.leader = Some(Leader::new(is_promoted, &self.state, desired));
        }
        if phase != Phase::Demoting {
            self.demotion = Demotion::default();
        }
        self.phase = phase;
        self.report.notice = None;
    }
}

/// The action in each phase.
impl Controller {
    fn stopped(
        &mut self,
        duty: Duty,
        observation: &Observation,
        desired: &DesiredState,
        now: Instant,
    ) -> Decision {
        if self.is_killed {
            return Decision::new(Action::Kill, STEADY);
        }
        match (duty, desired.goal) {
            (Duty::Serve, Goal::Primary { attempt }) => {
                self.start_for_promotion(attempt, observation, desired, now)
            }
            (Duty::Follow, _) => self.follow(observation, desired, now),
            _ => Decision::wait(STEADY),
        }
    }

    fn start_for_promotion(
        &mut self,
        attempt: u64,
        observation: &Observation,
        desired: &DesiredState,
        now: Instant,
    ) -> Decision {
        let role = match observation.data {
            Data::Primary => Role::Primary,
            Data::Replica => Role::Replica,
            Data::Absent | Data::Damaged => {
                self.fail(Some(attempt), Failure::NoData);
                return Decision::wait(STEADY);
            }
        };
        let is_held = observation.server == Server::Stopped(Hold::Changing);
        if self.job.is_some() || self.served == Some(attempt) || is_held {
            return Decision::wait(CHANGING);
        }
        if let Some(peers) = &observation.peers
            && let Verdict::Outdated(node) = self.restart.compare(None, peers, desired, &self.state, now)
        {
            self.promotion.get_or_insert(Promotion::new(Some(attempt), now));
            return self.yield_to_newer(node, desired, now);
        }
        Decision::new(Action::Start { role, upstream: None }, CHANGING)
    }

    fn replica(
        &mut self,
        duty: Duty,
        observation: &Observation,
        desired: &DesiredState,
        now: Instant,
    ) -> Decision {
        let claims_writes =
            observation.primary().is_some_and(|primary| !primary.is_read_only) && !observation.is_foreign;
        match duty {
            Duty::Follow => self.follow(observation, desired, now),
            Duty::Idle if claims_writes => Decision::new(
                Action::Follow {
                    upstream: None,
                    may_restart: false,
                },
                CHANGING,
            ),
            Duty::Serve | Duty::Reopen | Duty::Observe | Duty::Idle => Decision::wait(STEADY),
        }
    }

    /// Returns the next action towards a streaming replica, for a server that is no primary.
    fn follow(&mut self, observation: &Observation, desired: &DesiredState, now: Instant) -> Decision {
        let is_ours = observation
            .history()
            .map_or(!observation.is_foreign, |history| history != History::Foreign);
        if !is_ours {
            return Decision::wait(STEADY);
        }
        self.state.become_replica(
            desired
                .peers
                .iter()
                .filter(|_| desired.is_synchronous)
                .cloned()
                .collect(),
        );
        self.state.is_ahead |=
            self.capabilities.reuses_positions && observation.history() == Some(History::Ahead);
        if self.state.is_ahead {
            self.report.notice = Some(Notice::Ahead);
        }
        // A start or a resync on a hung disk would fail, and be taken for damaged data.
        let may_restart = !desired.in_maintenance && self.health.stall(now) != Some(Stall::Disk);

        let from = desired
            .upstream()
            .filter(|_| may_restart && !self.state.is_ahead && !self.capabilities.resyncs_itself);
        let plan = from.and_then(|from| self.resync.plan(observation, from, now));
        match (plan, &observation.server) {
            (Some(Ok(action)), _) => Decision::new(action, CHANGING),
            (Some(Err(notice)), Server::Stopped(_)) => {
                self.report.notice = notice;
                Decision::wait(CHANGING)
            }
            (None, Server::Stopped(hold)) if may_restart && self.job.is_none() => {
                self.resync
                    .start(observation, *hold, self.capabilities, desired, now)
            }
            (None, Server::Stopped(_)) => Decision::wait(if self.job.is_some() { CHANGING } else { STEADY }),
            _ if matches!(observation.data, Data::Absent | Data::Damaged) => Decision::wait(STEADY),
            (plan, _) => {
                self.report.notice = self.report.notice.take().or(plan.and_then(Result::err).flatten());
                self.stream(may_restart, observation, desired, now)
            }
        }
    }

    fn stream(
        &mut self,
        may_restart: bool,
        observation: &Observation,
        desired: &DesiredState,
        now: Instant,
    ) -> Decision {
        let upstream = match self.capabilities.resyncs_itself {
            _ if self.state.is_ahead => None,
            true => desired.upstream(),
            false => self.resync.upstream(observation, desired, now),
        };
        if self.capabilities.is_volatile {
            if let Some(replica) = observation.replica().filter(|replica| replica.is_streaming) {
                self.state.run.clone_from(&replica.run);
            }
            // Another node has been primary since.
            self.state.alone_since.take_if(|_| upstream.is_some());
        }
        if observation.server == Server::Unresponsive && upstream.is_none() {
            // It may well be streaming.
            return Decision::wait(CHANGING);
        }
        // A server that refuses xbeat may log each attempt.
        let is_settled = observation.is_streaming()
            || observation.server == Server::Refusing
            || !self.resync.is_connecting(now);
        Decision::new(
            Action::Follow {
                upstream: upstream.cloned(),
                may_restart,
            },
            if is_settled { STEADY } else { CHANGING },
        )
    }

    fn promoting(
        &mut self,
        found: Found,
        observation: &Observation,
        desired: &DesiredState,
        now: Instant,
    ) -> Decision {
        if self.promotion.as_ref().is_some_and(Promotion::is_yielding) {
            return self.finish_yielding(desired, now);
        }
        if found == Found::Restarted
            && let Some(decision) = self.compare_with_peers(observation, desired, now)
        {
            return decision;
        }
        let Some(promotion) = &mut self.promotion else {
            return Decision::wait(CHANGING);
        };
        if self.capabilities.is_volatile
            && let Some(run) = observation.run()
        {
            self.state.run.clone_from(run);
        }
        let decision = promotion.step(observation, desired, &mut self.state);
        self.report.notice = promotion.notice(desired, &self.state, now);
        decision
    }

    /// Returns what to do instead of promoting a restarted in-memory server, unless its data are the newest.
    fn compare_with_peers(
        &mut self,
        observation: &Observation,
        desired: &DesiredState,
        now: Instant,
    ) -> Option<Decision> {
        let Some(replica) = observation.replica().filter(|replica| replica.is_promotable) else {
            // It is still getting its data, or has started as a primary whose old snapshot the replicas could copy.
            return Some(Decision::new(
                Action::Follow {
                    upstream: None,
                    may_restart: false,
                },
                CHANGING,
            ));
        };
        let Some(peers) = observation.peers.as_ref().filter(|_| desired.cluster.is_some()) else {
            return Some(Decision::wait(CHANGING));
        };
        if !is_latest_snapshot(&replica.dataset, &self.state) {
            // The server may save its old data again, with a new time.
            self.state.alone_since = None;
        }
        self.report.notice =
            match self
                .restart
                .compare(Some(&replica.dataset), peers, desired, &self.state, now)
            {
                Verdict::Newest => return None,
                Verdict::Outdated(node) if desired.goal != Goal::Observe => {
                    return Some(self.yield_to_newer(node, desired, now));
                }
                Verdict::Outdated(node) => Some(Notice::PeerNewer(node)),
                Verdict::Pending(node) => Some(Notice::PeerSilent(node)),
            };
        Some(Decision::wait(CHANGING))
    }

    fn yield_to_newer(&mut self, node: String, desired: &DesiredState, now: Instant) -> Decision {
        if let Some(promotion) = self
            .promotion
            .as_mut()
            .filter(|promotion| !promotion.is_yielding())
        {
            promotion.yield_to(
                BTreeSet::from([node.clone()]),
                Failure::PeerNewer(node),
                desired,
                &mut self.state,
                now,
            );
        }
        self.finish_yielding(desired, now)
    }

    fn finish_yielding(&mut self, desired: &DesiredState, now: Instant) -> Decision {
        let Some(promotion) = &self.promotion else {
            return Decision::wait(CHANGING);
        };
        self.report.is_outdated = true;
        self.report.sync_set = self.state.sync_set.clone();
        if let Some(failure) = promotion.yielded(desired, &self.state, now) {
            self.fail(promotion.attempt, failure);
        }
        Decision::wait(CHANGING)
    }

    fn promotion_failed(&mut self, error: ErrorKind, desired: &DesiredState, now: Instant) {
        let Some(promotion) = &mut self.promotion else {
            return;
        };
        let attempt = promotion.attempt;
        match error {
            ErrorKind::Unreachable | ErrorKind::Other => {}
            // What the replica cannot apply came from its only peer, which therefore has everything.
            ErrorKind::Corrupt if desired.peers.len() == 1 => {
                promotion.yield_to(
                    desired.peers.clone(),
                    Failure::Engine(error),
                    desired,
                    &mut self.state,
                    now,
                );
            }
            ErrorKind::Refused | ErrorKind::Corrupt | ErrorKind::NeedsOperator => {
                self.fail(attempt, Failure::Engine(error))
            }
        }
    }

    fn primary(&mut self, observation: &Observation, desired: &DesiredState, now: Instant) -> Decision {
        let is_refusing = observation.server == Server::Refusing;
        let Some(leader) = &mut self.leader else {
            return Decision::wait(if is_refusing || observation.primary().is_some() {
                STEADY
            } else {
                CHANGING
            });
        };
        // Replicas lose a primary whose disk hangs, as they would a dead one. They must stay in the sync set to replace it.
        let is_disk_hung = self.health.stall(now) == Some(Stall::Disk);
        let Some(primary) = observation.primary() else {
            if !is_disk_hung {
                leader.replicas.drop_dead(desired, &mut self.state);
            }
            let action = if is_disk_hung {
                Action::Wait
            } else {
                Action::Lead {
                    disconnect: Vec::new(),
                    is_departing: false,
                }
            };
            return Decision::new(action, if is_refusing { STEADY } else { CHANGING });
        };
        leader.observe(primary, desired);
        if !is_disk_hung {
            leader.replicas.review(
                primary,
                self.health.is_disk_slow(now),
                desired,
                &mut self.state,
                now,
            );
        }
        self.state.is_ahead = false;
        if self.capabilities.is_volatile {
            let is_alone = primary
                .connections
                .iter()
                .all(|connection| leader.replicas.is_stale(connection));
            if !is_alone {
                self.restart.replica_connected(now);
            }
            self.state.run.clone_from(&primary.run);
            self.state.alone_since =
                is_alone.then(|| self.state.alone_since.unwrap_or(observation.wall_clock));
        }
        let decision = leader.lead(primary, &self.state, desired, now);
        self.report.notice = leader.notice(primary, &self.state, now);
        if is_disk_hung {
            Decision::wait(STEADY)
        } else {
            decision
        }
    }

    fn demoting(&mut self, observation: &Observation, desired: &DesiredState, now: Instant) -> Decision {
        if self.must_kill(desired, now) {
            return Decision::new(Action::Kill, CHANGING);
        }
        if desired.is_taken() {
            return Decision::new(Action::Demote(Shutdown::Immediate), CHANGING);
        }
        let is_stalled = self.health.stall(now).is_some_and(Stall::is_local);
        let (Some(leader), Some(primary)) = (&mut self.leader, observation.primary()) else {
            // A primary that is merely slow must still say which replicas have everything.
            let must_answer = observation.server == Server::Unresponsive && self.job.is_none();
            return Decision::new(
                if must_answer {
                    Action::Wait
                } else {
                    Action::Demote(Shutdown::Orderly)
                },
                CHANGING,
            );
        };
        leader.observe(primary, desired);
        if is_stalled {
            let positions = leader.replicas.positions();
            let mut in_sync = desired
                .peers
                .iter()
                .filter(|node| self.state.sync_set.includes(node));
            let is_lossless = in_sync.all(|node| positions.get(node) >= Some(&primary.position));
            return Decision::new(if is_lossless { Action::Kill } else { Action::Wait }, CHANGING);
        }
        self.demotion.step(primary, leader, desired, &mut self.state, now)
    }
}

/// Bookkeeping and reporting.
impl Controller {
    fn began(&mut self, action: &Action, desired: &DesiredState, now: Instant) {
        match action {
            Action::Start { .. } => {
                let attempt = if let Goal::Primary { attempt } = desired.goal {
                    Some(attempt)
                } else {
                    None
                };
                self.job = Some(Job::Start { attempt });
            }
            Action::Rewind { from } => {
                self.job = Some(Job::Rewind(Transfer {
                    from: from.clone(),
                    progress: (0, now),
                }))
            }
            Action::Clone { from } => {
                self.job = Some(Job::Clone(Transfer {
                    from: from.clone(),
                    progress: (0, now),
                }))
            }
            // A start that is cut short has not failed.
            Action::Demote(_) | Action::Kill => {
                self.job = None;
                self.health.forget_server();
            }
            Action::Wait
            | Action::Follow { .. }
            | Action::PreparePromotion
            | Action::Promote
            | Action::Lead { .. }
            | Action::StopWrites
            | Action::ResumeWrites
            | Action::Install
            | Action::AbortResync => {}
        }
    }

    fn must_store(&self, action: &Action, observation: &Observation) -> bool {
        // A state file makes the data the group's. For a start, that is too early to tell.
        let is_starting = self.promotion.is_some() || matches!(action, Action::Start { .. });
        let claims_data = matches!(
            action,
            Action::Promote | Action::Lead { .. } | Action::ResumeWrites | Action::Follow { .. }
        );
        let uses_state = claims_data || is_starting && observation.stored.is_some();
        uses_state && observation.stored.as_ref() != Some(&self.state)
    }

    fn demoted(&mut self, service: Service) {
        self.leader = None;
        self.demotion = Demotion::default();
        self.reset_report(service);
    }

    fn fail(&mut self, attempt: Option<u64>, failure: Failure) {
        let Some(attempt) = attempt else { return };
        self.lacked_data = failure.is_permanent();
        self.report.failure = Some((attempt, failure));
    }

    /// Clears what was reported about a running server.
    fn reset_report(&mut self, service: Service) {
        let Report {
            sync_set,
            failure,
            is_outdated,
            ..
        } = core::mem::take(&mut self.report);
        self.report = Report {
            service,
            sync_set,
            failure,
            is_outdated,
            comes_last: self.was_stalled,
            ..Report::default()
        };
    }

    fn service(&self, observation: &Observation) -> Service {
        match (self.phase, &observation.server, &self.leader) {
            (Phase::Stopped | Phase::Resyncing, ..) => Service::Stopped,
            (Phase::Replica, ..) => Service::Standby,
            (Phase::Promoting, ..) | (_, Server::Starting { .. }, _) => Service::Starting,
            (Phase::Demoting, ..) | (Phase::Primary, Server::Refusing, _) => Service::Primary,
            (Phase::Primary, _, Some(leader)) if leader.admits_clients() => Service::Primary,
            (Phase::Primary, Server::Primary(_), None) => Service::Primary,
            (Phase::Primary, ..) => Service::Starting,
        }
    }

    fn update_report(&mut self, observation: &Observation, desired: &DesiredState, now: Instant) {
        let notice = self.report.notice.take();
        self.reset_report(self.service(observation));
        self.report.notice = notice;
        self.update_sync_set(observation, desired);
        if self.phase == Phase::Primary && self.report.service == Service::Primary {
            self.lacked_data = false;
            if let Goal::Primary { attempt } = desired.goal {
                self.served = Some(attempt);
            }
        }
        if let Some(leader) = &self.leader {
            self.report.must_prepare = observation
                .primary()
                .is_some_and(|primary| leader.must_prepare(primary, now));
            // A primary that cannot be queried is believed to have the replicas that it had.
            let assumed = desired
                .peers
                .iter()
                .filter(|node| self.state.sync_set.includes(node) && !desired.is_dead(node));
            self.report.followers = match observation.primary() {
                Some(_) => leader.replicas.positions().into_keys().cloned().collect(),
                None => assumed.cloned().collect(),
            };
        }
        let lacks_data =
            matches!(observation.data, Data::Absent | Data::Damaged) && desired.holder().is_none();
        self.report_health(desired, now);
        self.report.comes_last |= lacks_data;
        self.report.has_caught_up = self.lacked_data && observation.is_streaming();
        // Such a server had all data until its primary's server was gone.
        let has_outlived_primary = observation
            .replica()
            .is_some_and(|replica| !replica.is_streaming && replica.run == self.state.run);
        self.report.is_excused =
            self.capabilities.is_volatile && desired.goal == Goal::Replica && has_outlived_primary;
    }

    /// Chooses the sync set to report. That of a primary stays after its end until another node has the group: the agent would take the
    /// default for "all peers".
    fn update_sync_set(&mut self, observation: &Observation, desired: &DesiredState) {
        let is_reserved = self
            .promotion
            .as_ref()
            .is_some_and(|promotion| promotion.is_reserved() && !promotion.is_yielding());
        if matches!(self.phase, Phase::Primary | Phase::Demoting) || is_reserved {
            self.report.sync_set = self.state.sync_set.clone();
            self.report.is_outdated = false;
        } else if desired.is_taken() || observation.is_streaming() {
            self.report.sync_set = SyncSet::default();
            self.report.is_outdated = false;
        }
    }

    fn report_health(&mut self, desired: &DesiredState, now: Instant) {
        let stall = self.health.stall(now);
        let is_primary = matches!(self.phase, Phase::Primary | Phase::Demoting);
        let is_unfit = if is_primary {
            self.health.has_stalled_for(desired.stall_timeout, now)
        } else {
            stall.is_some()
        };
        self.report.stall = stall;
        self.report.comes_last = is_unfit || self.was_stalled || self.health.is_blocked(now);
        let is_slow_promotion = self
            .promotion
            .as_ref()
            .is_some_and(|promotion| promotion.is_slow(now));
        self.report.must_wake =
            !desired.in_maintenance && (is_slow_promotion || stall.is_some_and(|stall| stall != Stall::Disk));
        if self.phase != Phase::Primary {
            return;
        }
        if self.report.notice.is_none() && self.health.is_login_refused(now) {
            self.report.notice = Some(Notice::LoginRefused);
        }
        // A restart helps neither a disk nor a standby.
        let needs_restart = matches!(stall, Some(Stall::Unresponsive | Stall::Login | Stall::Log));
        if needs_restart
            && self
                .health
                .has_stalled_for(desired.stall_timeout + FAILOVER_GRACE, now)
        {
            self.report.service = Service::Hung;
        }
    }
}

#[cfg(test)]
#[path = "controller_tests.rs"]
mod tests;
