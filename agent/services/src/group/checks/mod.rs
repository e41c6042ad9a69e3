//! Runs the health checks of a group.
//!
//! Each check probes once per interval, and never has two probes in flight. A check that cannot keep its
//! interval probes less often, and reports that (`interval.rs`). `health.rs` applies the rise and fall
//! thresholds. The effect depends on the check's mode:
//!
//! - `prefer`: while it fails, its weight lowers this node's rank. It does not begin to fail in maintenance mode.
//! - `require`: a successful probe allows this node to serve for `fall x (interval + timeout)` from when it was
//!   sent, with a `fall` of at least 2. A failed check revokes that permission immediately.
//! - `monitor`: runs while the group's services run. Their start is complete only once the check passes, and
//!   they count as failed when it fails. A check added while they run must first pass once (`probation.rs`).

pub mod dry_run;
mod exec;
mod health;
mod http;
mod interval;
mod listen_hint;
mod printed_status;
mod probation;
mod probe;
mod processes;

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

use agent_api::sentence::{Command, Sentence};
use agent_config::services::{CheckMode, CheckSettings};
use agent_core::{FailedChecks, Instant, UnsettledChecks};
use agent_kernel::cgroup::Cgroup;
use agent_kernel::clock;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::warn;

use self::exec::Runner;
use self::health::Health;
use self::interval::EffectiveInterval;
use self::probation::Probation;
use self::probe::Prober;
use crate::util::background::Background;
use crate::util::respawn::respawn_on_panic;
use agent_api::executor::protocol::CheckReport;

/// Interval between probes while the services start.
const STARTUP_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum time between two probes that exits trigger. Each scans /proc, and processes may be short-lived.
const EXIT_INTERVAL: Duration = Duration::from_millis(100);

/// The health checks did not pass in time after a start.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{reason}, {seconds} s after the start (set a longer `start` if it needs more)")]
pub(crate) struct StartTimeout {
    reason: String,
    seconds: u64,
}

/// The health checks of a group. Dropping this stops them.
pub(crate) struct Checks {
    checks: Vec<Rc<Check>>,
    /// Publishes the current `monitor` checks to a start that is waiting for them.
    current_monitors: watch::Sender<Vec<Rc<Check>>>,
    background: Rc<Background>,
    /// Called when there is something new to report.
    changed: Rc<dyn Fn()>,
    /// The tasks of the `prefer` and `require` checks, which run on every eligible node.
    node_checks: JoinSet<()>,
    monitors: JoinSet<()>,
    in_maintenance: Rc<Cell<bool>>,
}

struct Check {
    title: String,
    settings: CheckSettings,
    runner: Runner,
    health: RefCell<Health>,
    probation: Cell<Probation>,
    warning: RefCell<Option<Sentence>>,
    /// The start time of the latest successful probe.
    passed_at: Cell<Instant>,
    effective_interval: Cell<EffectiveInterval>,
    in_maintenance: Rc<Cell<bool>>,
}

impl Checks {
    /// Starts the checks that run on every eligible node.
    pub(crate) fn new(
        settings: &[CheckSettings],
        parent_cgroup: &Cgroup,
        changed: impl Fn() + 'static,
    ) -> Self {
        if let Err(error) = exec::kill_unfinished(parent_cgroup) {
            warn!("cannot find the unfinished checks of the previous executor: {error}");
        }
        let mut checks = Self {
            checks: Vec::new(),
            current_monitors: watch::Sender::default(),
            background: Background::new(parent_cgroup.clone(), || {}),
            changed: Rc::new(changed),
            node_checks: JoinSet::new(),
            monitors: JoinSet::new(),
            in_maintenance: Rc::default(),
        };
        checks.replace(settings);
        checks
    }

    /// Replaces the checks after a configuration change. The new ones run immediately, and a start that waits
    /// for the old checks then waits for the new ones.
    pub(crate) fn replace(&mut self, settings: &[CheckSettings]) {
        let titled = settings.iter().zip(CheckSettings::titles(settings));
        let checks = titled.map(|(settings, title)| Check {
            runner: Runner::new(&title, &self.background),
            title,
            settings: settings.clone(),
            health: RefCell::default(),
            probation: Cell::new(self.current_probation(settings)),
            warning: RefCell::default(),
            passed_at: Cell::default(),
            effective_interval: Cell::new(EffectiveInterval::new(settings.interval)),
            in_maintenance: Rc::clone(&self.in_maintenance),
        });
        self.checks = checks.map(Rc::new).collect();
        self.node_checks = JoinSet::new();
        self.monitors = JoinSet::new();
        for check in self.checks.iter().filter(|check| check.settings.mode != CheckMode::Monitor) {
            self.node_checks.spawn_local(supervise(Rc::clone(check), Rc::clone(&self.changed)));
        }
        self.current_monitors.send_replace(self.with_mode(CheckMode::Monitor).cloned().collect());
    }

    pub(crate) fn set_maintenance(&self, is_on: bool) {
        self.in_maintenance.set(is_on);
    }

    /// Returns the probation state of the existing check with these settings, or the initial one.
    fn current_probation(&self, settings: &CheckSettings) -> Probation {
        let known = self.checks.iter().find(|check| check.settings == *settings);
        known.map_or_default(|check| check.probation.get())
    }

    /// Restores the probation states from an earlier executor. The checks in `unproven` have never passed.
    pub(crate) fn restore(&self, unproven: &[String]) {
        for check in &self.checks {
            let is_unproven = unproven.contains(&check.title);
            check.probation.set(if is_unproven { Probation::Unproven } else { Probation::Proven });
        }
    }

    /// Returns the checks that have never passed, whose failures are reported but have no effect.
    pub(crate) fn unproven(&self) -> impl Iterator<Item = &str> {
        let unproven = self.with_mode(CheckMode::Monitor);
        unproven
            .filter(|check| check.probation.get() == Probation::Unproven)
            .map(|check| check.title.as_str())
    }

    /// Waits until the `monitor` checks pass, as the last step of starting the group. Fails with the latest
    /// reason if `deadline` completes first.
    pub(crate) fn wait_until_passing<T: Future<Output = ()>>(
        &self,
        deadline: T,
    ) -> impl Future<Output = Result<(), StartTimeout>> + use<T> {
        let mut current_monitors = self.current_monitors.subscribe();
        let changed = Rc::clone(&self.changed);
        async move {
            let mut last_failure = "the health checks have no result yet".to_owned();
            let tries = async {
                loop {
                    let monitors = current_monitors.borrow_and_update().clone();
                    tokio::select! {
                        () = wait_for_all(&monitors, &*changed, &mut last_failure) => return,
                        Ok(()) = current_monitors.changed() => {}
                    }
                }
            };
            let began_at = clock::now();
            tokio::select! {
                () = tries => return Ok(()),
                () = deadline => {}
            }
            Err(StartTimeout { reason: last_failure, seconds: clock::now().since(began_at).as_secs() })
        }
    }

    /// Starts the `monitor` checks when the services run, and stops them when they do not.
    pub(crate) fn monitor(&mut self, services_run: bool) {
        if services_run != self.monitors.is_empty() {
            return;
        }
        self.monitors = JoinSet::new();
        for check in self.checks.iter().filter(|check| check.settings.mode == CheckMode::Monitor) {
            check.health.borrow_mut().restart();
            if services_run {
                self.monitors.spawn_local(supervise(Rc::clone(check), Rc::clone(&self.changed)));
            }
        }
    }

    /// Returns why the services count as failed, and when the failing check last passed.
    pub(crate) fn failure(&self) -> Option<(String, Instant)> {
        let mut proven =
            self.with_mode(CheckMode::Monitor).filter(|check| check.probation.get() == Probation::Proven);
        proven.find_map(|check| {
            let health = check.health.borrow();
            let failure = health.failure.as_ref().filter(|_| health.passes == Some(false))?;
            Some((titled(&check.title, &failure.reason), check.passed_at.get()))
        })
    }

    /// Describes the latest failure of a `monitor` check since `since`.
    pub(crate) fn newest_failure(&self, since: Instant) -> Option<String> {
        let failures = self.with_mode(CheckMode::Monitor).filter_map(|check| {
            let failure = check.health.borrow().failure.clone()?;
            (failure.at >= since).then(|| (failure.at, titled(&check.title, &failure.reason)))
        });
        failures.max().map(|(_, what)| what)
    }

    /// Returns when the `prefer` or `require` check that has failed most recently last passed. Clients may have
    /// had no service since. One that failed earlier has not moved the group, and a minor one causes no outage.
    pub(crate) fn failing_since(&self) -> Option<Instant> {
        let are_minor = self.failed().is_some_and(|failed| failed.are_minor);
        let checks = self
            .with_mode(CheckMode::Prefer)
            .filter(|_| !are_minor)
            .chain(self.with_mode(CheckMode::Require));
        let fails = checks.filter(|check| check.health.borrow().passes == Some(false));
        fails.map(|check| check.passed_at.get()).filter(|passed_at| *passed_at != Instant::ZERO).max()
    }

    /// Returns the failing `prefer` checks, if there are any.
    pub(crate) fn failed(&self) -> Option<FailedChecks> {
        let weights = |passes: bool| {
            let checks = self.with_mode(CheckMode::Prefer);
            let matching = checks.filter(move |check| check.health.borrow().passes == Some(passes));
            matching.map(|check| u16::from(check.settings.weight.0))
        };
        let heaviest = weights(false).max()?;
        let are_minor = weights(true).any(|weight| weight > heaviest);
        Some(FailedChecks { weight: weights(false).sum(), are_minor })
    }

    /// Returns the `prefer` checks that may be about to pass or fail.
    pub(crate) fn unsettled(&self) -> UnsettledChecks {
        let weight = |has_failed: bool| {
            let matching = self.with_mode(CheckMode::Prefer).filter(|check| {
                let health = check.health.borrow();
                !health.is_settled() && (health.passes == Some(false)) == has_failed
            });
            matching.map(|check| u16::from(check.settings.weight.0)).sum()
        };
        UnsettledChecks { falling: weight(false), rising: weight(true) }
    }

    /// Returns until when this node may serve the group, or `None` without `require` checks.
    pub(crate) fn healthy_until(&self) -> Option<Instant> {
        self.with_mode(CheckMode::Require).map(|check| check.healthy_until()).min()
    }

    /// Returns the granularity in which [`Checks::healthy_until`] is reported. It leaves time to repeat a
    /// probe once.
    pub(crate) fn passes_step(&self) -> Duration {
        self.with_mode(CheckMode::Require).map(|check| check.settings.interval / 2).min().unwrap_or_default()
    }

    /// Returns whether [`Checks::healthy_until`] is known. Until then, the daemon keeps the previous
    /// executor's value.
    pub(crate) fn have_results(&self) -> bool {
        self.with_mode(CheckMode::Require).all(|check| check.health.borrow().passes.is_some())
    }

    /// Returns whether all `require` checks pass, or `None` while that depends on a first result.
    pub(crate) fn required_pass(&self) -> Option<bool> {
        let fails =
            self.with_mode(CheckMode::Require).any(|check| check.health.borrow().passes == Some(false));
        (fails || self.have_results()).then_some(!fails)
    }

    /// Clears the recorded failures after the operator has fixed their cause.
    pub(crate) fn forget_failures(&self) {
        self.checks.iter().for_each(|check| check.health.borrow_mut().failure = None);
    }

    pub(crate) fn reports(&self) -> Vec<CheckReport> {
        self.checks.iter().map(|check| check.report()).collect()
    }

    fn with_mode(&self, mode: CheckMode) -> impl Iterator<Item = &Rc<Check>> {
        self.checks.iter().filter(move |check| check.settings.mode == mode)
    }
}

impl Check {
    /// Returns whether failures are ignored, because the operator may have stopped the service. They would otherwise
    /// move the group as soon as maintenance mode ends, although the service is back.
    fn is_suspended(&self) -> bool {
        let passes = self.health.borrow().passes == Some(true);
        self.in_maintenance.get() && self.settings.mode == CheckMode::Prefer && passes
    }

    async fn run(self: Rc<Self>, changed: Rc<dyn Fn()>) {
        let CheckSettings { interval, timeout, mode, thresholds, .. } = self.settings;
        let mut prober = Prober::new(&self.settings.probe, &self.runner);
        // The start of the previous probe, if it succeeded. A failed one may have used its whole timeout.
        let mut last_started = None;
        let mut watch_from = Instant::ZERO;
        loop {
            prober.acquire_permit().await;
            let started_at = clock::now();
            let result = prober.run(timeout).await;
            if result.is_ok() {
                self.passed_at.set(started_at);
                let since_last = last_started.map_or(interval, |last| started_at.since(last));
                self.effective_interval.set(self.effective_interval.get().with_sample(since_last));
            }
            last_started = result.is_ok().then_some(started_at);
            let warning =
                prober.warning().or_else(|| self.effective_interval.get().warning()).map(Sentence::from);
            let is_new = *self.warning.borrow() != warning;
            self.warning.replace(warning);
            let is_counted = result.is_ok() || !self.is_suspended();
            let has_changed =
                is_counted && self.health.borrow_mut().record(&result, thresholds, clock::now());
            self.probation.set(self.probation.get().after(self.health.borrow().passes));
            if has_changed || is_new || (result.is_ok() && mode == CheckMode::Require) {
                changed();
            }
            // An early probe must not shorten the time that a higher `fall` or `rise` stands for.
            let watches_exit = thresholds.fall == 1 && self.health.borrow().passes == Some(true);
            let exited = async {
                tokio::time::sleep(watch_from.since(clock::now())).await;
                prober.wait_for_exit().await;
            };
            tokio::select! {
                () = tokio::time::sleep(started_at.after(interval).since(clock::now())) => {}
                () = exited, if watches_exit => {
                    // The downtime begins now, not at the last probe.
                    self.passed_at.set(clock::now());
                    watch_from = clock::now().after(EXIT_INTERVAL);
                    last_started = None;
                }
            }
        }
    }

    fn report(&self) -> CheckReport {
        let Health { passes, failure, .. } = self.health.borrow().clone();
        let warning = self.warning.borrow().clone().or_else(|| self.probation_warning());
        CheckReport { name: self.title.clone(), passes, failure, warning }
    }

    /// Returns a warning if the check's failures have no effect because it has never passed.
    fn probation_warning(&self) -> Option<Sentence> {
        let is_unproven =
            self.settings.mode == CheckMode::Monitor && self.probation.get() == Probation::Unproven;
        is_unproven.then(|| {
            let what = "it has never passed since it was added, so it may be misconfigured and its failures do not count yet on this node. \
                        Correct it, then run ";
            Sentence::from(what) + Command::new("xbeat push")
        })
    }

    fn healthy_until(&self) -> Instant {
        let interval = self.effective_interval.get().interval();
        let timeout = self.settings.timeout;
        match self.health.borrow().passes {
            Some(true) => {
                self.passed_at.get().after(self.settings.thresholds.fall.max(2) * (interval + timeout))
            }
            Some(false) | None => Instant::ZERO,
        }
    }
}

/// Runs a check forever. It is restarted after a panic, since its last result would otherwise stay in effect.
async fn supervise(check: Rc<Check>, changed: Rc<dyn Fn()>) {
    let name = format!("health check {}", check.title);
    respawn_on_panic(&name, || Rc::clone(&check).run(Rc::clone(&changed)), || {}).await;
}

/// Waits until every check has passed, except those that have only ever failed. Meanwhile, `last_failure`
/// holds the current reason.
async fn wait_for_all(monitors: &[Rc<Check>], changed: &dyn Fn(), last_failure: &mut String) {
    for check in monitors.iter().filter(|check| check.probation.get() != Probation::Unproven) {
        let Check { title, settings, runner, health, probation, passed_at, .. } = &**check;
        let mut prober = Prober::new(&settings.probe, runner);
        // Report the current failure even if its reason is the same as before.
        let failure = health.borrow_mut().failure.take();
        while let Err(reason) = prober.run(settings.timeout).await {
            *last_failure = format!("{title}: {reason}");
            // A start may take minutes, so report what it is waiting for.
            if health.borrow_mut().record_reason(&reason.to_string(), clock::now()) {
                changed();
            }
            tokio::time::sleep(STARTUP_INTERVAL).await;
        }
        health.borrow_mut().failure = failure;
        probation.set(Probation::Proven);
        passed_at.set(clock::now());
    }
}

/// Prefixes a failure with the check's title, unless it already starts with the same path.
fn titled(title: &str, reason: &str) -> String {
    if title.starts_with('/') && reason.starts_with(title) {
        reason.to_owned()
    } else {
        format!("{title}: {reason}")
    }
}

#[cfg(test)]
#[path = "tests.rs"]
mod tests;
