//! Decides which service of a group to start, stop or monitor next. No IO: time and results go in, tasks come
//! out.
//!
//! There is one rule: the running services form a prefix of the list, without a gap. Services behind a gap are
//! stopped, last first, and then the gap is filled. Starting, stopping, and restarting a service with its
//! dependents all follow from this rule.
//!
//! ```text
//! service        the state machine of one service
//! task           actions and their outcomes
//! external_stop  grace periods after a stop from outside xbeat
//! failures       failure counting and backoff
//! yielding       offers the group to another node while this one keeps trying
//! start_limit    the start timeout; the only module here that does IO
//! ```

mod external_stop;
mod failures;
mod service;
pub(crate) mod start_limit;
mod task;
mod yielding;

use agent_config::services::Restarts;
use agent_core::{Instant, ServicesCommand, ServicesState as Summary};

pub(crate) use agent_api::executor::service::{ExternalStop, Phase};
pub use external_stop::StopGrace;
pub use service::Service;
pub use task::{Action, InUse, Limits, Outcome, Task};

use service::Consequence;

use failures::Failures;
use yielding::Yielding;

#[derive(Clone, Debug)]
pub struct Sequence {
    command: ServicesCommand,
    services: Vec<Service>,
    /// Services from this index on must not run, because the new configuration replaces them.
    end: usize,
    /// Set if the group has services that this executor does not know. Running services continue, but nothing
    /// is started.
    is_incomplete: bool,
    failures: Failures,
    yielding: Yielding,
    number: u64,
}

impl Sequence {
    /// Creates a sequence of services in an unknown state.
    pub fn new(limits: impl IntoIterator<Item = Limits>, restarts: Restarts) -> Self {
        let services: Vec<_> = limits.into_iter().map(Service::new).collect();
        Self {
            command: ServicesCommand::Unmanage,
            end: services.len(),
            services,
            is_incomplete: false,
            failures: Failures::new(restarts),
            yielding: Yielding::default(),
            number: 0,
        }
    }

    pub fn set_command(&mut self, command: ServicesCommand) {
        if self.command == ServicesCommand::Unmanage && command != ServicesCommand::Unmanage {
            // The services were not monitored, and the operator may have started or stopped some.
            for service in self.services.iter_mut().filter(|service| service.task.is_none()) {
                service.is_suspect = true;
                if service.phase != Phase::Running {
                    service.phase = Phase::Unknown;
                }
            }
        }
        if command == ServicesCommand::Run && self.command != ServicesCommand::Run {
            self.failures.is_inherited = true;
            // The group stays here after all, so a service that failed to stop may keep running.
            for service in self.services.iter_mut().filter(|service| service.is_stuck) {
                service.reset_to_unknown();
                self.failures.clear_penalty();
            }
        }
        let are_running = self.services.iter().all(|service| service.phase == Phase::Running);
        if command == ServicesCommand::Stop
            && self.command == ServicesCommand::Run
            && are_running
            && self.failures.is_inherited
        {
            // A whole tenure without a failure shows that the earlier fault is gone.
            self.failures.clear_penalty();
        }
        if command == ServicesCommand::Kill {
            self.services
                .iter_mut()
                .filter(|service| service.phase != Phase::Stopped)
                .for_each(Service::begin_kill);
        }
        self.command = command;
    }

    /// Returns whether the services may also be started from outside xbeat, as operators do in maintenance
    /// mode.
    pub const fn may_start(&self) -> bool {
        match self.command {
            ServicesCommand::Run | ServicesCommand::Unmanage => true,
            ServicesCommand::Stop | ServicesCommand::Kill => false,
        }
    }

    pub fn services(&self) -> &[Service] {
        &self.services
    }

    /// Returns how many more failures lead only to a local restart.
    pub fn restarts_left(&self, now: Instant) -> usize {
        self.failures.restarts_left(now)
    }

    /// Returns whether other nodes should be preferred, because the group has failed here too often or is
    /// yielding.
    pub fn is_last_resort(&self, now: Instant) -> bool {
        // A service that fails to stop for a switchover has not failed, and the group may stay here.
        let does_not_stop =
            self.command != ServicesCommand::Run && self.services.iter().any(|service| service.is_stuck);
        !does_not_stop && (self.failures.is_penalized(now) || self.yielding.is_active())
    }

    /// Returns whether nothing has failed since the group was last acquired, or it has left since. Only another
    /// start can then show whether the fault is still there.
    pub fn are_failures_past(&self, now: Instant) -> bool {
        let is_retrying = self.failures.is_inherited && !self.failures.is_backing_off(now);
        !self.yielding.is_active() && (is_retrying || !self.may_start())
    }

    /// Sets whether another node could run the services immediately. If so, this node yields rather than keep
    /// clients waiting.
    pub const fn set_movable(&mut self, is_movable: bool) {
        self.yielding.is_possible = is_movable;
    }

    /// Yields the group, because clients have been waiting since `since`. `cause` is what they wait for, if
    /// known.
    pub fn yield_group(&mut self, since: Instant, cause: Option<String>, now: Instant) {
        let Some(service) = self.services.iter_mut().find(|service| service.stable_state() != Some(true))
        else {
            return;
        };
        let is_explained = service.failure.as_ref().is_some_and(|(_, at)| *at >= since);
        let reason = match (service.stop_grace, cause) {
            // An external stop is not a failure.
            (Some(_), _) => None,
            (None, Some(cause)) => Some(cause),
            (None, None) if is_explained => None,
            (None, None) if service.phase == Phase::Stopping => Some("it is slow to stop".to_owned()),
            (None, None) => Some("it is slow to start".to_owned()),
        };
        if let Some(reason) = reason {
            service.failure = Some((reason, now));
        }
        self.yielding.begin(service.stop_grace.is_none());
    }

    /// Returns why the group is not cleanly stopped although xbeat runs none of its services here.
    pub fn foreign_use(&self) -> Option<&str> {
        let may_run = self.services.iter().any(|service| service.has_run);
        self.services.iter().find_map(|service| service.foreign_use.as_deref()).filter(|_| !may_run)
    }

    /// Clears failures and backoff, after the operator has fixed the cause.
    pub fn forget_failures(&mut self, restarts: Restarts) {
        self.failures = Failures::new(restarts);
        self.yielding.end();
        for service in &mut self.services {
            service.failure = None;
            if service.is_stuck {
                service.due = Instant::ZERO;
            }
        }
    }

    pub const fn set_incomplete(&mut self, is_incomplete: bool) {
        self.is_incomplete = is_incomplete;
    }

    /// Returns whether the group must not start, because it would be incomplete.
    fn is_start_blocked(&self) -> bool {
        self.is_incomplete && !self.services.is_empty() && self.all(Phase::Stopped)
    }

    /// Lets only the first `end` services run. Once [`Sequence::is_truncated`] is true, the others can be
    /// replaced.
    pub fn truncate(&mut self, end: usize) {
        self.end = end.min(self.services.len());
    }

    pub fn is_truncated(&self) -> bool {
        self.services.iter().skip(self.end).all(|service| service.phase == Phase::Stopped)
    }

    /// Stops managing a running service, even during an external restart. Returns false if it is not running
    /// or must stop. The indexes of later services shift.
    pub fn unmanage(&mut self, index: usize) -> bool {
        let can_unmanage = self.may_start()
            && self.services.get(index).is_some_and(|service| service.phase == Phase::Running);
        if can_unmanage {
            self.services.remove(index);
            self.end = self.end.min(self.services.len());
            self.services.iter_mut().skip(index).for_each(|service| service.is_suspect = true);
        }
        can_unmanage
    }

    /// Returns the task with the current index of its service.
    pub fn with_current_index(&self, task: Task) -> Task {
        let owns_task = |service: &Service| service.task.is_some_and(|(number, _)| number == task.number);
        Task { service: self.services.iter().position(owns_task).unwrap_or(task.service), ..task }
    }

    /// Returns the number of services that stay when the others are replaced.
    pub const fn retained(&self) -> usize {
        self.end
    }

    /// Replaces the truncated services with new ones in an unknown state.
    pub fn replace(&mut self, limits: impl IntoIterator<Item = Limits>, restarts: Restarts) {
        self.services.truncate(self.end);
        let limits: Vec<Limits> = limits.into_iter().collect();
        self.services.extend(limits.iter().skip(self.end).copied().map(Service::new));
        self.set_limits(limits);
        self.end = self.services.len();
        self.failures.set_restarts(restarts);
    }

    pub fn set_limits(&mut self, limits: impl IntoIterator<Item = Limits>) {
        for (service, limits) in self.services.iter_mut().zip(limits) {
            service.limits = limits;
        }
    }

    /// Returns the next task, or `None` if there is nothing to do until [`Sequence::next_deadline`] or the
    /// next result.
    pub fn next(&mut self, now: Instant) -> Option<Task> {
        self.update_yielding(now);
        if matches!(self.command, ServicesCommand::Stop | ServicesCommand::Kill) && self.all(Phase::Stopped) {
            // The next command to run takes effect at once.
            self.failures.end_backoff(now);
        }
        let due = match self.command {
            ServicesCommand::Unmanage => None,
            ServicesCommand::Run | ServicesCommand::Stop | ServicesCommand::Kill => {
                self.in_order(now).or_else(|| self.periodic_task(now))
            }
        };
        let (service, action) = due.or_else(|| self.probe_external_start(now))?;
        self.number += 1;
        let number = self.number;
        let timeout = self.services.get_mut(service)?.begin(number, action);
        Some(Task { service, action, timeout, number })
    }

    /// Stops yielding once the services run here, or the group leaves.
    fn update_yielding(&mut self, now: Instant) {
        let is_open = self.command == ServicesCommand::Run && self.summary(now) != Summary::Running;
        if !is_open && self.yielding.end() && !self.may_start() {
            self.failures.penalize(now);
        }
    }

    /// Returns whether the services should run now.
    fn is_wanted(&self, now: Instant) -> bool {
        self.command == ServicesCommand::Run && !self.failures.is_backing_off(now) && !self.is_start_blocked()
    }

    /// Returns the next step toward a gapless prefix of running services.
    fn in_order(&mut self, now: Instant) -> Option<(usize, Action)> {
        let end = if self.is_wanted(now) { self.end } else { 0 };
        let wanted = self.services.get(..end)?;
        if wanted.iter().any(|service| service.phase == Phase::Unknown) {
            let unprobed = wanted
                .iter()
                .position(|service| service.phase == Phase::Unknown && service.task.is_none())?;
            return Some((unprobed, Action::Probe));
        }
        // `gap` is the first service that does not run, `last` the last one that may run.
        let gap = wanted.iter().take_while(|service| service.phase == Phase::Running).count();
        let last = self.services.iter().rposition(|service| service.phase != Phase::Stopped);
        match last {
            Some(last) if last >= gap => self.clear_gap(gap, last, end, now),
            // Everything from the gap on is stopped.
            Some(_) | None => self.close_gap(gap, end, now),
        }
    }

    /// Stops the service at `last`, which may be running in or behind the gap, unless it is starting to fill
    /// the gap.
    fn clear_gap(&mut self, gap: usize, last: usize, end: usize, now: Instant) -> Option<(usize, Action)> {
        let service = self.services.get_mut(last)?;
        let closes_gap = last == gap && last < end && service.phase == Phase::Starting;
        if closes_gap {
            return None;
        }
        let action = service.stop(now)?;
        Some((last, action))
    }

    fn close_gap(&mut self, gap: usize, end: usize, now: Instant) -> Option<(usize, Action)> {
        if gap >= end || now < self.yielding.paused_until {
            return None;
        }
        self.services.get_mut(gap)?.phase = Phase::Starting;
        Some((gap, Action::Start))
    }

    /// Returns a due monitor, or the repeated stop of a promotable service. Such a service runs on every
    /// node, and *stopped* means unpromoted, so the stop also restarts it if it has died.
    fn periodic_task(&self, now: Instant) -> Option<(usize, Action)> {
        let mut services = self.services.iter();
        if let Some(checked) = services.position(|service| service.is_check_due(now)) {
            return Some((checked, Action::Monitor));
        }
        let unpromoted = self.services.iter().position(|service| service.is_repeated_stop_due(now))?;
        Some((unpromoted, Action::Stop))
    }

    /// Returns a probe for a stopped service that seems to have been started externally. A probe has no side
    /// effects, so it also runs in maintenance mode.
    fn probe_external_start(&self, now: Instant) -> Option<(usize, Action)> {
        if self.is_wanted(now) {
            return None;
        }
        let is_suspect = |service: &Service| {
            service.task.is_none() && service.phase == Phase::Stopped && service.is_suspect
        };
        self.services.iter().position(is_suspect).map(|service| (service, Action::Probe))
    }

    /// Applies the result of a task. Results of superseded tasks are ignored.
    pub fn on_task_finished(&mut self, task: Task, outcome: &Outcome, now: Instant) {
        let Some(service) = self.services.get_mut(task.service) else { return };
        if service.task.take_if(|(newest, _)| *newest == task.number).is_none() {
            return;
        }
        match service.end(task.action, outcome, now) {
            Consequence::Nothing => {}
            Consequence::Failed { is_permanent, did_not_start } => {
                self.failures.add(is_permanent, now);
                if did_not_start {
                    self.yielding.start_failed(now);
                }
            }
            // In a switchover this is not a failure, and the group may stay here.
            Consequence::Stuck if self.command != ServicesCommand::Run => {}
            Consequence::Stuck | Consequence::CannotRun => self.failures.penalize(now),
        }
    }

    /// Schedules an immediate check of a service whose state may have changed, for example because a process
    /// exited. `was_running` is its state when the watch began.
    pub fn suspect(&mut self, service: usize, was_running: bool) {
        if let Some(it) = self.services.get_mut(service) {
            it.suspect(was_running);
        }
    }

    /// Returns whether all services are running and monitored.
    pub fn is_monitored(&self) -> bool {
        self.command == ServicesCommand::Run && self.all_run()
    }

    /// Records that the services run but do not work, as a failure of the last one.
    pub fn fail(&mut self, reason: String, now: Instant) {
        self.fail_one(self.services.len().saturating_sub(1), reason, now);
    }

    /// Records that one service runs but does not work.
    pub fn fail_one(&mut self, service: usize, reason: String, now: Instant) {
        let is_watched = self.is_monitored();
        if let Some(it) = self.services.get_mut(service).filter(|_| is_watched) {
            it.failure = Some((reason, now));
            it.begin_stop(now);
            self.failures.add(false, now);
        }
    }

    /// Like [`Sequence::fail_one`], but kills the service immediately, since it would not react to a stop.
    pub fn kill_one(&mut self, service: usize, reason: String, now: Instant) {
        let is_watched = self.is_monitored();
        self.fail_one(service, reason, now);
        if let Some(it) = self.services.get_mut(service).filter(|_| is_watched) {
            it.begin_kill();
        }
    }

    /// Returns the next time at which a task becomes due or the report changes.
    pub fn next_deadline(&self, now: Instant) -> Instant {
        let change = self.failures.next_change(now).min(self.yielding.next_change(now));
        if self.command == ServicesCommand::Unmanage {
            return change;
        }
        self.services.iter().filter_map(Service::next_deadline).fold(change, Instant::min)
    }

    fn all(&self, phase: Phase) -> bool {
        self.services.iter().all(|service| service.phase == phase)
    }

    fn all_run(&self) -> bool {
        self.all(Phase::Running) && self.services.iter().all(|service| service.stop_grace.is_none())
    }

    pub fn summary(&self, now: Instant) -> Summary {
        if self.services.iter().any(|service| service.is_stuck) {
            return Summary::Stuck;
        }
        let is_complete =
            self.end == self.services.len() && !self.services.iter().any(|service| service.is_unproven);
        match self.command {
            ServicesCommand::Stop | ServicesCommand::Kill if self.all(Phase::Stopped) => Summary::Stopped,
            ServicesCommand::Stop | ServicesCommand::Kill => Summary::Stopping,
            ServicesCommand::Run | ServicesCommand::Unmanage if self.all_run() && is_complete => {
                Summary::Running
            }
            ServicesCommand::Unmanage => Summary::Unknown,
            ServicesCommand::Run if self.failures.is_backing_off(now) || self.is_start_blocked() => {
                Summary::Failed
            }
            ServicesCommand::Run if self.services.iter().any(|service| service.phase == Phase::Unknown) => {
                Summary::Unknown
            }
            ServicesCommand::Run => Summary::Starting,
        }
    }
}

#[cfg(test)]
mod tests;
