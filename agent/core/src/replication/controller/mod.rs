//! The state machine that controls the role of one database server.
//!
//! ```text
//!                      holds the group                 observed as primary
//!          ┌─────────┐ ──────────────▶ ┌───────────┐ ─────────────────────▶ ┌─────────┐
//!     ┌──▶ │ Replica │ ◀────────────── │ Promoting │                   ┌──▶ │ Primary │ ◀──────────┐
//!     │    └─────────┘  fails, or      └───────────┘         cancelled │    └─────────┘            │
//!     │      │     ▲    loses the group                                │         │ loses the group │
//!     │      │     └─────────────────────────────────────────────── ┌──────────┐ │                 │
//!     │      │ diverged, or broken            demoted in place      │ Demoting │◀┘                 │
//!     │      ▼                                                      └──────────┘                   │
//!     │   ┌───────────┐  done, or failed  ┌─────────┐   shut down, or killed │                     │
//!     │   │ Resyncing │ ◀───────────────▶ │ Stopped │ ◀──────────────────────┘                     │
//!     │   └───────────┘  a former primary └─────────┘ ─────────────────────────────────────────────┘
//!     └──────────────────────────────────────┘ started as a replica          started as a primary
//! ```
//!
//! The machine is level-triggered: [`transition`] derives the phase from the goal and the observed server,
//! not from the previous phase, and an action is repeated until its effect is observed. So a new controller
//! converges from wherever the last one was killed.

mod actions;
mod phase;
mod refusal;
mod report;
#[cfg(test)]
mod tests;

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::decision::{
    Action, Decision, Failure, POLL_CHANGING, POLL_STEADY, Report, Service, Shutdown, Stall,
};
use super::demotion::Demotion;
use super::desired::{DesiredState, Goal};
use super::health::Health;
use super::leader::Leader;
use super::observation::{Capabilities, Data, ErrorKind, Observation, Probes, Progress, Server};
use super::overwrite::OverwriteRule;
use super::promotion::Promotion;
use super::publisher::Publisher;
use super::recovery::Recovery;
use super::restart::Restart;
use super::resync::Resync;
use super::revert::RevertCheck;
use super::state::PersistentState;
use crate::base::Instant;

/// The timeout for a first clone that makes no progress. Its source may first write a checkpoint, and it may
/// end with a recovery.
const CLONE_STALL_TIMEOUT: Duration = Duration::from_secs(600);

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

/// The goal, adjusted for failures and maintenance mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EffectiveGoal {
    Serve,
    /// In maintenance mode on the holder: make a primary writable again after an operator has restarted it.
    Reopen,
    Observe,
    Idle,
    Follow,
}

/// The observed server, reduced to the cases that determine the phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ObservedRole {
    Down,
    Replica,
    /// An in-memory server whose current run has never had the group's data, whatever role it reports.
    Restarted,
    /// A primary that has started read-only, and waits for xbeat.
    ReadOnlyPrimary,
    Primary,
    /// A primary whose data were never in the group.
    Foreign,
}

const fn transition(goal: EffectiveGoal, observed_role: ObservedRole) -> Phase {
    use {EffectiveGoal::*, ObservedRole::*};
    match (goal, observed_role) {
        (_, Down) => Phase::Stopped,
        (Serve, Replica) | (Serve | Reopen, Restarted) => Phase::Promoting,
        (Serve | Reopen | Observe, Primary | Foreign) | (Serve | Reopen, ReadOnlyPrimary) => Phase::Primary,
        (Idle, Primary | Foreign) | (Follow, Primary | ReadOnlyPrimary) => Phase::Demoting,
        (Reopen | Observe | Idle | Follow, Replica)
        | (Observe | Idle | Follow, Restarted)
        | (Observe | Idle, ReadOnlyPrimary)
        | (Follow, Foreign) => Phase::Replica,
    }
}

/// The remote observations that the next step needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Remote {
    Nothing,
    Upstream(String),
    /// The servers of all live peers.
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
    Unset,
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
    recovery: Recovery,
    revert: RevertCheck,
    overwrite: OverwriteRule,
    publisher: Publisher,
    /// The last attempt whose primary was killed, because its data were reverted.
    reverted: Option<u64>,
    /// Set for a replica that has lost a live primary, and would be slow to replace it.
    is_slow_successor: bool,
    /// The last attempt that produced a primary.
    served: Option<u64>,
    /// Set from a kill until the server is gone. A hung disk may keep its processes, but they can no longer act.
    is_killed: bool,
    /// Set from the kill of a stalled primary until the next election, which would otherwise consider this
    /// node healthy.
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
            origin: Origin::Unset,
            job: None,
            leader: None,
            promotion: None,
            demotion: Demotion::default(),
            resync: Resync::default(),
            restart: Restart::new(now),
            health: Health::default(),
            recovery: Recovery::default(),
            revert: RevertCheck::new(now),
            overwrite: OverwriteRule::default(),
            publisher: Publisher::default(),
            reverted: None,
            is_slow_successor: false,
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

    /// Returns whether the server was refused for lack of acknowledged commits, and has not caught up since.
    pub const fn was_reverted(&self) -> bool {
        self.revert.refused().is_some()
    }

    /// Returns whether a job is changing the data. The server cannot be observed then, and [`Self::step_resync`] replaces [`Self::step`].
    pub const fn is_resyncing(&self) -> bool {
        matches!(
            self.job,
            Some(Job::Rewind(_) | Job::Clone(_) | Job::Cloned | Job::Install)
        )
    }

    /// Records that an observation was requested from the engine, which may never complete it.
    pub fn observation_began(&mut self, now: Instant) {
        self.health.observation_began(now);
    }

    /// Processes the observation of the local server, and returns the remote observations that [`Self::step`]
    /// needs.
    pub fn observed(&mut self, observation: &Observation, desired: &DesiredState, now: Instant) -> Remote {
        self.adopt_state(observation);
        self.is_killed &= matches!(observation.server, Server::Unresponsive | Server::Starting { .. });
        self.health
            .observed(observation, self.job.is_some() || self.is_killed, now);
        let goal = self.effective_goal(desired);
        let observed_role = self.observed_role(observation);
        let needs_comparison = self.capabilities.is_volatile && observation.stored.is_some();
        // A voter may know of a restore.
        let can_compare = !desired.watermarks.is_pending || observation.data == Data::Absent;
        match (goal, observed_role, desired.upstream()) {
            (EffectiveGoal::Serve, ObservedRole::Down, _)
            | (EffectiveGoal::Serve | EffectiveGoal::Reopen, ObservedRole::Restarted, _)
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
            (
                EffectiveGoal::Follow,
                ObservedRole::Down | ObservedRole::Replica | ObservedRole::Restarted | ObservedRole::Foreign,
                Some(node),
            ) if can_compare => Remote::Upstream(node.clone()),
            _ => Remote::Nothing,
        }
    }

    /// Decides on the next action, after [`Self::observed`].
    pub fn step(&mut self, observation: &Observation, desired: &DesiredState, now: Instant) -> Decision {
        let goal = self.effective_goal(desired);
        let observed_role = self.observed_role(observation);
        self.was_stalled &= goal != EffectiveGoal::Serve && !desired.is_taken();
        self.resync
            .observe(observation, self.health.is_disk_hung(now), now);
        self.observe_recovery(observation, desired, now);
        self.revert.observe(observation, desired, now);
        self.enter(transition(goal, observed_role), observation, desired, now);
        let mut decision = match self.phase {
            Phase::Stopped | Phase::Resyncing => self.stopped(goal, observation, desired, now),
            Phase::Replica => self.replica(goal, observation, desired, now),
            Phase::Promoting => self.promoting(observed_role, observation, desired, now),
            Phase::Primary => self.primary(observation, desired, now),
            Phase::Demoting => self.demoting(observation, desired, now),
        };
        self.record_start(&decision.action, desired, now);
        decision.must_store = self.must_store(&decision.action, observation);
        if decision.must_store && self.origin == Origin::Unset {
            self.origin = Origin::New;
        }
        self.update_report(observation, desired, now);
        if self.health.is_suspect(now) {
            decision.interval = decision.interval.min(POLL_CHANGING);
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
        self.report.is_last_resort = desired.holder().is_none();
        let (transfer, timeout, interval) = match &mut self.job {
            // Its progress cannot be observed, and only a clone can follow an aborted one.
            Some(Job::Rewind(transfer)) => (transfer, None, POLL_CHANGING),
            Some(Job::Clone(transfer)) => (
                transfer,
                Some(self.resync.doubled(CLONE_STALL_TIMEOUT)),
                POLL_STEADY,
            ),
            Some(Job::Cloned) if desired.goal == Goal::Replica && !desired.in_maintenance => {
                self.job = Some(Job::Install);
                self.state.is_ahead = false;
                return Decision::new(Action::Install, POLL_CHANGING);
            }
            Some(Job::Cloned | Job::Install | Job::Start { .. }) | None => {
                return Decision::wait(POLL_CHANGING);
            }
        };
        if copied != transfer.progress.0 {
            transfer.progress = (copied, now);
        }
        let has_moved = desired
            .expected_upstream()
            .is_some_and(|node| *node != transfer.from);
        let is_stalled = timeout.is_some_and(|timeout| now >= transfer.progress.1.after(timeout));
        Decision::new(
            if has_moved || is_stalled {
                Action::AbortResync
            } else {
                Action::Wait
            },
            interval,
        )
    }

    /// Replaces [`Self::step`] if the engine cannot even determine whether a server exists.
    pub fn step_unobserved(&mut self, error: ErrorKind, desired: &DesiredState) -> Decision {
        self.health.forget_server();
        if let Goal::Primary { attempt } = desired.goal {
            self.fail(Some(attempt), Failure::Engine(ErrorKind::NeedsOperator));
        }
        self.reset_report(Service::Stopped);
        // A server that needs an operator may no longer be the group's.
        let must_stop =
            matches!(desired.goal, Goal::Idle | Goal::Replica) && error != ErrorKind::NeedsOperator;
        let action = if must_stop && self.leader.take().is_some() {
            Action::Kill
        } else {
            Action::Wait
        };
        Decision::new(action, POLL_STEADY)
    }

    /// Updates the report from the health probes and the time. This is also called while an observation or an action is pending.
    pub fn watch(&mut self, probes: Probes, desired: &DesiredState, now: Instant) {
        self.health.set_probes(probes);
        if self.phase != Phase::Resyncing {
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
        let is_stalled = self.health.stall(now).is_some_and(Stall::is_local);
        let gives_way = desired.goal == Goal::Replica && self.recovery.is_overdue(desired, &self.state, now);
        gives_way || must_stop && is_stalled && (is_failover || is_lossless)
    }

    /// Handles the result of an action other than a job. Returns whether the server should be observed again
    /// at once.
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
                    self.resync.mark_demoted();
                }
                self.demoted(Service::Standby);
            }
            (Action::Kill, _) => {
                self.is_killed = true;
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

    /// Records that the engine runs no job. A requested job never began or was cancelled, so it is requested
    /// again if it is still due.
    pub fn no_job_runs(&mut self) {
        self.job.take_if(|job| *job != Job::Cloned);
    }

    /// Handles the result of a job.
    pub fn job_finished(&mut self, result: Result<(), ErrorKind>, desired: &DesiredState, now: Instant) {
        if result.is_ok() && self.job == Some(Job::Install) {
            self.overwrite.mark_related(desired, &mut self.state);
        }
        match (self.job.take(), result) {
            (Some(Job::Start { attempt }), _) => {
                self.resync.start_ended(result.err(), now);
                if let Err(error) = result {
                    self.fail(attempt, Failure::Engine(error));
                }
            }
            (Some(Job::Rewind(_)), _) => self.resync.rewind_ended(result.err(), now),
            (Some(Job::Clone(_)), Ok(())) => self.job = Some(Job::Cloned),
            (Some(Job::Install), Ok(())) => self.resync.clone_installed(),
            (Some(Job::Clone(_) | Job::Install), Err(error)) => self.resync.clone_failed(error, now),
            (job @ (Some(Job::Cloned) | None), _) => self.job = job,
        }
    }

    fn observe_recovery(&mut self, observation: &Observation, desired: &DesiredState, now: Instant) {
        let is_starting = match observation.server {
            Server::Starting { .. } => true,
            Server::Stopped(_) | Server::Unresponsive => matches!(self.job, Some(Job::Start { .. })),
            Server::Refusing | Server::Primary(_) | Server::Replica(_) => false,
        };
        // The first start is no crash, and the replica may be starting too.
        let has_crashed = self.served.is_some() && observation.data == Data::Primary && !desired.is_taken();
        self.recovery.observe(is_starting && has_crashed, now);
        let is_behind = observation
            .replica()
            .is_some_and(|replica| replica.has_backlog && !replica.is_streaming);
        self.is_slow_successor =
            is_behind && desired.recovery_timeout.is_some() && desired.upstream().is_some();
    }

    fn record_start(&mut self, action: &Action, desired: &DesiredState, now: Instant) {
        match action {
            Action::Start { .. } => {
                self.job = Some(Job::Start {
                    attempt: desired.goal.attempt(),
                });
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
            Action::Restart => self.resync.restarted(),
            // An interrupted start does not count as a failure.
            Action::Demote(_) | Action::Kill => {
                self.job = None;
                self.was_stalled |= *action == Action::Kill && self.report.is_last_resort;
                self.health.forget_server();
                if self.recovery.is_overdue(desired, &self.state, now) {
                    self.recovery.abandon(now);
                }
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
        // A state file marks the data as the group's. At a start, it is too early to know that.
        let is_starting = self.promotion.is_some() || matches!(action, Action::Start { .. });
        let claims_data = matches!(
            action,
            Action::Promote | Action::Lead { .. } | Action::ResumeWrites | Action::Follow { .. }
        );
        let uses_state = claims_data || (is_starting || self.state.is_ahead) && observation.stored.is_some();
        uses_state && observation.stored.as_ref() != Some(&self.state)
    }

    fn demoted(&mut self, service: Service) {
        self.leader = None;
        self.demotion = Demotion::default();
        self.reset_report(service);
    }
}
