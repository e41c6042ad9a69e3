//! Tests of the sequence on a simulated machine, with a simulated clock.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::time::Duration;

use agent_config::services::Restarts;
use agent_core::{Instant, ServicesCommand, ServicesState as Summary};
use proptest::prelude::*;

use crate::sequence::start_limit::StartLimit;

use super::{Action, ExternalStop, InUse, Limits, Outcome, Phase, Sequence, Task};
use agent_api::executor::service::Interference;

const SECOND: Duration = Duration::from_secs(1);
const LIMITS: Limits = Limits {
    start: StartLimit::fixed(SECOND),
    stop: SECOND,
    monitor: SECOND,
    interval: Duration::from_secs(10),
    is_promotable: false,
    verifies_start: false,
};
const RESTARTS: Restarts = Restarts { most: 3, window: Duration::from_secs(300) };

/// The simulated machine. The test decides when each task finishes.
struct World {
    services: Sequence,
    now: Instant,
    tasks: Vec<Task>,
    /// The true state of each service.
    runs: Vec<bool>,
    /// All actions so far.
    log: Vec<(usize, Action)>,
}

impl World {
    fn new(services: usize, running: bool) -> Self {
        let sequence = Sequence::new((0..services).map(|_| LIMITS), RESTARTS);
        let now = Instant::ZERO.after(SECOND * 1000);
        Self { services: sequence, now, tasks: Vec::new(), runs: vec![running; services], log: Vec::new() }
    }

    fn start_due_tasks(&mut self) {
        while let Some(task) = self.services.next(self.now) {
            self.tasks.retain(|other| other.service != task.service);
            self.check(task);
            self.log.push((task.service, task.action));
            self.tasks.push(task);
        }
    }

    /// Asserts that a service starts only if all earlier ones are known to run, and it and all later ones are
    /// stopped.
    fn check(&self, task: Task) {
        if task.action == Action::Start {
            let before = &self.services.services()[..task.service];
            assert!(before.iter().all(|service| service.phase == Phase::Running), "{:?}", self.log);
            assert!(self.runs[task.service..].iter().all(|runs| !runs), "{:?}", self.log);
        }
    }

    /// Finishes one task, successfully if `works` is set.
    fn end(&mut self, index: usize, works: bool) {
        let task = self.tasks.remove(index);
        let runs = &mut self.runs[task.service];
        let outcome = match task.action {
            Action::Probe | Action::Monitor if *runs => Outcome::Done,
            Action::Probe | Action::Monitor => Outcome::NotRunning,
            _ if !works => Outcome::Failed("no".to_owned()),
            Action::Start => {
                *runs = true;
                Outcome::Done
            }
            Action::Stop | Action::Kill => {
                *runs = false;
                Outcome::Done
            }
        };
        self.services.on_task_finished(task, &outcome, self.now);
    }

    /// Runs tasks until nothing is due.
    fn settle(&mut self) -> Summary {
        self.start_due_tasks();
        while !self.tasks.is_empty() {
            self.end(0, true);
            self.start_due_tasks();
        }
        self.services.summary(self.now)
    }

    fn ordered(&mut self, command: ServicesCommand) -> Summary {
        self.services.set_command(command);
        self.settle()
    }

    fn dies(&mut self, service: usize) {
        self.runs[service] = false;
        self.services.suspect(service, true);
    }

    /// Returns the actions since the last call, without the monitors that confirm a start.
    fn log(&mut self) -> Vec<(usize, Action)> {
        let log = std::mem::take(&mut self.log);
        let is_first = |at: usize| {
            let previous = log[..at].iter().rfind(|(service, _)| *service == log[at].0);
            previous.is_some_and(|(_, action)| *action == Action::Start)
        };
        let kept = (0..log.len()).filter(|at| log[*at].1 != Action::Monitor || !is_first(*at));
        kept.map(|at| log[at]).collect()
    }
}

#[test]
fn services_start_in_order_and_stop_in_reverse() {
    use Action::{Start, Stop};
    let mut world = World::new(3, false);
    world.ordered(ServicesCommand::Stop);
    world.log();
    assert_eq!(world.ordered(ServicesCommand::Run), Summary::Running);
    assert_eq!(world.log(), [(0, Start), (1, Start), (2, Start)]);
    assert_eq!(world.ordered(ServicesCommand::Stop), Summary::Stopped);
    assert_eq!(world.log(), [(2, Stop), (1, Stop), (0, Stop)]);
}

#[test]
fn verified_start_needs_no_confirming_monitor() {
    for verifies_start in [false, true] {
        let mut world = World::new(1, false);
        world.services.set_limits([Limits { verifies_start, ..LIMITS }]);
        world.ordered(ServicesCommand::Stop);
        world.services.set_command(ServicesCommand::Run);
        world.start_due_tasks();
        world.end(0, true);
        assert_eq!(world.services.summary(world.now) == Summary::Running, verifies_start);
    }
}

#[test]
fn a_node_that_starts_stops_everything_found_running_or_not() {
    let mut world = World::new(2, false);
    assert_eq!(world.ordered(ServicesCommand::Stop), Summary::Stopped);
    assert_eq!(world.log(), [(1, Action::Stop), (0, Action::Stop)]);
}

#[test]
fn restarted_executor_adopts_running_services() {
    let mut world = World::new(2, true);
    assert_eq!(world.ordered(ServicesCommand::Run), Summary::Running);
    assert_eq!(world.log(), [(0, Action::Probe), (1, Action::Probe)]);
}

#[test]
fn a_check_that_finds_nothing_is_no_proof_of_a_stop() {
    use Action::{Probe, Start, Stop};
    let mut world = World::new(2, false);
    world.services.set_command(ServicesCommand::Run);
    assert_eq!(world.services.summary(world.now), Summary::Unknown);
    world.start_due_tasks();
    world.end(0, true);
    world.end(0, true);
    assert_eq!(world.ordered(ServicesCommand::Stop), Summary::Stopped);
    assert_eq!(world.log(), [(0, Probe), (1, Probe), (1, Stop), (0, Stop)]);
    assert_eq!(world.ordered(ServicesCommand::Run), Summary::Running);
    assert_eq!(world.log(), [(0, Start), (1, Start)]);
}

#[test]
fn only_a_stop_order_leaves_a_group_cleanly_stopped() {
    let mut world = World::new(1, false);
    assert_eq!(world.services.summary(world.now), Summary::Unknown);
    world.ordered(ServicesCommand::Stop);
    assert_eq!(world.ordered(ServicesCommand::Unmanage), Summary::Unknown);
    world.log();
    assert_eq!(world.ordered(ServicesCommand::Stop), Summary::Stopped);
    assert_eq!(world.log(), [(0, Action::Stop)], "the operator may have started it in maintenance");
}

#[test]
fn a_dead_resource_restarts_with_all_that_depend_on_it() {
    use Action::{Monitor, Start, Stop};
    let mut world = World::new(3, false);
    world.ordered(ServicesCommand::Run);
    world.log();
    world.dies(1);
    assert_eq!(world.settle(), Summary::Running);
    assert_eq!(world.log(), [(1, Monitor), (2, Stop), (1, Stop), (1, Start), (2, Start)]);
    assert_eq!(world.services.restarts_left(world.now), 2);
    assert_eq!(world.services.services()[1].failure.as_ref().unwrap().0, "it does not run any more");
}

#[test]
fn backoff_doubles_after_too_many_failures() {
    let mut world = World::new(1, false);
    world.ordered(ServicesCommand::Run);
    for pause in [10, 20, 40] {
        for restart in 0..4 {
            assert_eq!(world.services.summary(world.now), Summary::Running, "{pause} {restart}");
            world.dies(0);
            world.settle();
        }
        assert_eq!(world.services.summary(world.now), Summary::Failed);
        assert_eq!(world.services.restarts_left(world.now), 0);
        assert_eq!(world.services.next_deadline(world.now), world.now.after(SECOND * pause));
        world.now = world.now.after(SECOND * pause);
        world.settle();
    }
    world.services.forget_failures(RESTARTS);
    assert_eq!(world.services.restarts_left(world.now), 3);
}

#[test]
fn stop_ends_the_backoff_but_the_penalty_lasts_an_hour() {
    let mut world = World::new(1, false);
    world.ordered(ServicesCommand::Run);
    for _ in 0..4 {
        assert!(!world.services.is_last_resort(world.now));
        world.dies(0);
        world.settle();
    }
    assert_eq!(world.services.summary(world.now), Summary::Failed);
    assert_eq!(world.ordered(ServicesCommand::Stop), Summary::Stopped);
    assert_eq!(world.ordered(ServicesCommand::Run), Summary::Running, "it starts at once");
    world.now = world.now.after(SECOND * 3000);
    world.dies(0);
    world.settle();
    world.now = world.now.after(SECOND * 3000);
    assert!(world.services.is_last_resort(world.now), "it failed within the hour");
    world.now = world.now.after(SECOND * 601);
    assert!(!world.services.is_last_resort(world.now));
}

#[test]
fn failures_are_past_from_the_stop_until_the_next_one() {
    let mut world = World::new(1, false);
    let are_past = |world: &World| world.services.are_failures_past(world.now);
    world.ordered(ServicesCommand::Run);
    for _ in 0..4 {
        world.dies(0);
        world.settle();
    }
    assert!(!are_past(&world));
    for command in [ServicesCommand::Stop, ServicesCommand::Run] {
        world.ordered(command);
        assert!(are_past(&world), "{command:?}");
    }
    world.dies(0);
    world.settle();
    assert!(!are_past(&world));
}

#[test]
fn a_tenure_without_a_failure_ends_the_penalty() {
    let mut world = World::new(1, false);
    world.services.failures.penalize(world.now);
    world.ordered(ServicesCommand::Run);
    world.ordered(ServicesCommand::Stop);
    assert!(!world.services.is_last_resort(world.now));
}

#[test]
fn a_new_configuration_stops_only_what_it_must() {
    use Action::{Probe, Start, Stop};
    let mut world = World::new(3, false);
    world.ordered(ServicesCommand::Run);
    world.log();
    world.services.truncate(1);
    assert!(!world.services.is_truncated());
    assert_eq!(world.settle(), Summary::Starting);
    assert_eq!(world.log(), [(2, Stop), (1, Stop)]);
    assert!(world.services.is_truncated());
    world.services.replace([LIMITS, LIMITS], RESTARTS);
    assert_eq!(world.settle(), Summary::Running);
    assert_eq!(world.log(), [(1, Probe), (1, Stop), (1, Start)]);
}

#[test]
fn only_the_second_late_check_is_a_failure() {
    let mut world = World::new(1, false);
    world.ordered(ServicesCommand::Run);
    world.now = world.now.after(LIMITS.interval);
    for (timeout, phase) in [(SECOND, Phase::Running), (SECOND * 2, Phase::Stopping)] {
        let task = world.services.next(world.now).unwrap();
        assert_eq!((task.action, task.timeout), (Action::Monitor, timeout));
        assert_eq!(world.services.next(world.now), None, "never a second check while the first runs");
        world.services.on_task_finished(task, &Outcome::TimedOut, world.now);
        assert_eq!(world.services.services()[0].phase, phase);
    }
}

#[test]
fn failed_stop_escalates_and_is_never_reported_as_stopped() {
    use Action::{Kill, Probe, Stop};
    let mut world = World::new(1, false);
    world.ordered(ServicesCommand::Run);
    world.log();
    world.services.set_command(ServicesCommand::Stop);
    world.start_due_tasks();
    while !world.tasks.is_empty() {
        world.end(0, false);
        world.start_due_tasks();
    }
    assert_eq!(world.log(), [(0, Stop), (0, Stop), (0, Kill), (0, Stop), (0, Probe)]);
    assert_eq!(world.services.summary(world.now), Summary::Stuck);
    world.now = world.services.next_deadline(world.now);
    assert_eq!(world.settle(), Summary::Stopped, "it is tried again");
}

#[test]
fn kill_order_kills_every_service_without_waiting() {
    use Action::{Kill, Stop};
    let mut world = World::new(2, false);
    world.ordered(ServicesCommand::Run);
    world.log();
    world.services.set_command(ServicesCommand::Stop);
    world.start_due_tasks();
    assert_eq!(world.ordered(ServicesCommand::Kill), Summary::Stopped);
    assert_eq!(world.log(), [(1, Stop), (1, Kill), (1, Stop), (0, Kill), (0, Stop)]);
}

#[test]
fn unpromoted_replica_is_kept_running() {
    let mut world = World::new(1, false);
    world.services.set_limits([Limits { is_promotable: true, ..LIMITS }]);
    assert_eq!(world.ordered(ServicesCommand::Stop), Summary::Stopped);
    world.log();
    world.now = world.services.next_deadline(world.now);
    assert_eq!((world.settle(), world.log()), (Summary::Stopped, vec![(0, Action::Stop)]));
    world.now = world.services.next_deadline(world.now);
    let task = world.services.next(world.now).unwrap();
    world.services.on_task_finished(task, &Outcome::Failed("no disk".to_owned()), world.now);
    assert_eq!(world.services.summary(world.now), Summary::Stopped, "it does not run promoted");
    assert!(world.services.is_last_resort(world.now));
    assert_eq!(world.ordered(ServicesCommand::Run), Summary::Running);
}

#[test]
fn impossible_start_is_not_retried_immediately() {
    let mut world = World::new(1, false);
    world.ordered(ServicesCommand::Stop);
    world.services.set_command(ServicesCommand::Run);
    world.start_due_tasks();
    let start = world.tasks.remove(0);
    let impossible = Outcome::Impossible("no such program".to_owned());
    world.services.on_task_finished(start, &impossible, world.now);
    assert_eq!(world.services.summary(world.now), Summary::Failed);
    world.start_due_tasks();
    for _ in 0..2 {
        // The stop cannot work, either. Then a probe decides.
        let task = world.tasks.remove(0);
        world.services.on_task_finished(task, &impossible, world.now);
        world.start_due_tasks();
    }
    assert_eq!(world.services.services()[0].phase, Phase::Stopped, "what never ran is not stuck");
}

#[test]
fn removed_agent_does_not_count_as_a_stop() {
    let mut world = World::new(1, false);
    world.ordered(ServicesCommand::Run);
    world.services.set_command(ServicesCommand::Stop);
    world.start_due_tasks();
    while let Some(task) = world.tasks.pop() {
        world.services.on_task_finished(task, &Outcome::Impossible("no such program".to_owned()), world.now);
        world.start_due_tasks();
    }
    assert_eq!(world.services.summary(world.now), Summary::Stuck);
    world.now = world.services.next_deadline(world.now);
    assert_eq!(world.settle(), Summary::Stopped, "its agent is back");
}

#[test]
fn start_timeout_causes_a_failover() {
    let mut world = World::new(1, false);
    world.ordered(ServicesCommand::Stop);
    world.services.set_command(ServicesCommand::Run);
    world.start_due_tasks();
    let start = world.tasks.remove(0);
    world.services.on_task_finished(start, &Outcome::TimedOut, world.now);
    assert_eq!(world.services.summary(world.now), Summary::Failed);
    assert!(world.services.is_last_resort(world.now));
}

/// Another node gets the group first, if it can run the services at once.
#[test]
fn failed_start_yields_before_it_is_retried() {
    for is_movable in [true, false] {
        let mut world = World::new(1, false);
        world.services.set_movable(is_movable);
        world.ordered(ServicesCommand::Stop);
        world.services.set_command(ServicesCommand::Run);
        world.start_due_tasks();
        world.end(0, false);
        assert_eq!(world.services.is_last_resort(world.now), is_movable);
        let paused = if is_movable { Summary::Starting } else { Summary::Running };
        assert_eq!(world.settle(), paused);
        world.now = world.services.next_deadline(world.now).min(world.now.after(SECOND));
        assert_eq!(world.settle(), Summary::Running, "no other node has taken it");
        assert!(!world.services.is_last_resort(world.now), "it runs here after all");

        world.dies(0);
        world.start_due_tasks();
        world.end(0, true);
        world.start_due_tasks();
        world.end(0, true);
        world.start_due_tasks();
        world.end(0, false);
        assert_eq!(world.ordered(ServicesCommand::Stop), Summary::Stopped);
        assert_eq!(world.services.is_last_resort(world.now), is_movable, "it would fail here again");
    }
}

#[test]
fn group_yields_when_clients_wait_too_long() {
    for is_stopped_externally in [true, false] {
        let mut world = World::new(1, false);
        world.services.set_movable(true);
        world.ordered(ServicesCommand::Run);
        world.dies(0);
        world.start_due_tasks();
        let task = world.tasks.pop().unwrap();
        let outcome = if is_stopped_externally {
            Outcome::StoppedExternally(ExternalStop::AwaitingRestart)
        } else {
            Outcome::NotRunning
        };
        world.services.on_task_finished(task, &outcome, world.now);
        assert!(!world.services.is_last_resort(world.now));
        let since = world.now.after(Duration::from_nanos(1));
        world.now = world.now.after(SECOND * 6);
        world.services.yield_group(since, Some("refused".to_owned()), world.now);
        assert!(world.services.is_last_resort(world.now));
        let reason = world.services.services()[0].failure.as_ref().map(|(reason, _)| reason.as_str());
        assert_eq!(reason, (!is_stopped_externally).then_some("refused"));
        assert_eq!(world.ordered(ServicesCommand::Stop), Summary::Stopped);
        assert_eq!(
            world.services.is_last_resort(world.now),
            !is_stopped_externally,
            "an external stop is not penalized"
        );
    }
}

#[test]
fn stuck_service_can_be_fixed_in_maintenance() {
    let mut world = World::new(1, false);
    world.ordered(ServicesCommand::Run);
    world.services.set_command(ServicesCommand::Stop);
    world.start_due_tasks();
    while !world.tasks.is_empty() {
        world.end(0, false);
        world.start_due_tasks();
    }
    world.services.set_command(ServicesCommand::Unmanage);
    assert_eq!(world.services.summary(world.now), Summary::Stuck);
    world.now = world.now.after(SECOND * 600);
    assert_eq!(world.services.next(world.now), None, "nothing is due");
    world.runs[0] = true;
    assert_eq!(world.ordered(ServicesCommand::Run), Summary::Running);
}

/// The stop is part of a switchover.
#[test]
fn stuck_services_keep_running_if_the_group_stays() {
    use Action::{Kill, Probe, Start, Stop};
    let mut world = World::new(3, false);
    world.ordered(ServicesCommand::Run);
    world.log();
    // The group has already failed within the last hour.
    world.services.failures.penalize(world.now);
    world.services.set_command(ServicesCommand::Stop);
    world.start_due_tasks();
    world.end(0, true);
    world.start_due_tasks();
    while !world.tasks.is_empty() {
        world.end(0, false);
        world.start_due_tasks();
    }
    assert_eq!(world.services.summary(world.now), Summary::Stuck);
    assert_eq!(world.log(), [(2, Stop), (1, Stop), (1, Stop), (1, Kill), (1, Stop), (1, Probe)]);
    let reason = |world: &World| world.services.services()[1].failure.as_ref().unwrap().0.clone();
    assert_eq!(reason(&world), "no", "the agent's message");
    assert!(!world.services.is_last_resort(world.now), "it has not failed");
    assert_eq!(world.ordered(ServicesCommand::Run), Summary::Running);
    assert_eq!(world.log(), [(1, Probe), (2, Start)]);
    assert_eq!(reason(&world), "no", "the failure is still reported");
    assert!(!world.services.is_last_resort(world.now), "the group stays");
}

#[test]
fn incomplete_group_keeps_running_but_is_not_started() {
    for runs in [true, false] {
        let mut world = World::new(2, runs);
        world.services.set_incomplete(true);
        let expected = if runs { Summary::Running } else { Summary::Failed };
        assert_eq!(world.ordered(ServicesCommand::Run), expected);
        assert!(world.log().iter().all(|(_, action)| *action != Action::Start));
        assert_eq!(world.ordered(ServicesCommand::Stop), Summary::Stopped);
        assert_eq!(world.ordered(ServicesCommand::Run), Summary::Failed);
        world.services.set_incomplete(false);
        assert_eq!(world.settle(), Summary::Running);
    }
}

#[test]
fn in_maintenance_nothing_is_done() {
    let mut world = World::new(2, false);
    world.ordered(ServicesCommand::Run);
    world.log();
    world.services.set_command(ServicesCommand::Unmanage);
    world.dies(0);
    world.now = world.now.after(LIMITS.interval * 2);
    world.settle();
    assert_eq!(world.log(), []);
    assert_eq!(world.ordered(ServicesCommand::Run), Summary::Running);
}

#[derive(Clone, Debug)]
enum Event {
    Ends(usize, bool),
    Dies(usize),
    Passes(u64),
    Wants(bool),
}

fn any_event() -> impl Strategy<Value = Event> {
    prop_oneof![
        6 => (0..4_usize, prop::bool::weighted(0.8)).prop_map(|(index, works)| Event::Ends(index, works)),
        1 => (0..4_usize).prop_map(Event::Dies),
        2 => (0..60_u64).prop_map(Event::Passes),
        1 => any::<bool>().prop_map(Event::Wants),
    ]
}

proptest! {
    /// `World::check` holds in any history. Once nothing fails any more, the group does what the lease wants.
    #[test]
    fn any_history_preserves_the_start_order_and_converges(history in prop::collection::vec(any_event(), 0..200), run in any::<bool>()) {
        let mut world = World::new(4, false);
        for event in history {
            match event {
                Event::Ends(index, works) if !world.tasks.is_empty() => world.end(index % world.tasks.len(), works),
                Event::Ends(..) => {}
                Event::Dies(service) => world.dies(service),
                Event::Passes(seconds) => world.now = world.now.after(SECOND * seconds as u32),
                Event::Wants(run) => world.services.set_command(if run { ServicesCommand::Run } else { ServicesCommand::Stop }),
            }
            world.start_due_tasks();
        }
        world.services.set_command(if run { ServicesCommand::Run } else { ServicesCommand::Stop });
        let expected = if run { Summary::Running } else { Summary::Stopped };
        for _ in 0..50 {
            if world.settle() != expected {
                world.now = world.services.next_deadline(world.now).min(world.now.after(SECOND * 600));
            }
        }
        prop_assert_eq!(world.services.summary(world.now), expected, "{:?}", world.services);
        prop_assert!(world.runs.iter().all(|runs| *runs == run));
    }
}

#[test]
fn service_is_rechecked_soon_after_a_process_exit() {
    let mut world = World::new(1, false);
    world.ordered(ServicesCommand::Run);
    // A process of the service has ended, and its agent still finds the service.
    world.services.suspect(0, true);
    assert_eq!(world.settle(), Summary::Running);
    world.now = world.services.next_deadline(world.now).min(world.now.after(SECOND));
    world.runs[0] = false;
    assert_eq!(world.settle(), Summary::Running);
    assert_eq!(world.services.services()[0].failure.as_ref().map(|(_, at)| *at), Some(world.now));
}

/// A use that xbeat did not start is not touched, and is checked again soon.
#[test]
fn foreign_use_of_a_disk_is_reported_and_nothing_is_killed() {
    for has_run in [false, true] {
        let mut world = World::new(2, false);
        if has_run {
            world.services.set_command(ServicesCommand::Run);
            world.settle();
        }
        world.services.set_command(ServicesCommand::Stop);
        let foreign = InUse { reason: "mounted".to_owned(), status_text: "uses it".to_owned() };
        let mut actions = Vec::new();
        while let Some(task) = world.services.next(world.now) {
            actions.push(task.action);
            let outcome = if task.service == 0 { Outcome::InUse(foreign.clone()) } else { Outcome::Done };
            world.services.on_task_finished(task, &outcome, world.now);
        }
        assert_eq!(actions, [Action::Stop; 2], "nothing is killed");
        assert_eq!(world.services.summary(world.now), Summary::Stuck);
        assert_eq!(world.services.foreign_use(), (!has_run).then_some("uses it"));
        world.now = world.now.after(SECOND * 10);
        world.settle();
        assert_eq!(
            (world.services.summary(world.now), world.services.foreign_use()),
            (Summary::Stopped, None)
        );
    }
}

/// Simulates an external stop. Returns after how many seconds xbeat restarts the service, given the monitor's
/// result in each second.
fn started_after(monitor_result: impl Fn(u64) -> ExternalStop) -> Option<u64> {
    let mut world = World::new(1, false);
    world.ordered(ServicesCommand::Stop);
    world.ordered(ServicesCommand::Run);
    world.dies(0);
    let mut started = None;
    for second in 0..1000 {
        world.start_due_tasks();
        let task = world.tasks.pop().unwrap();
        assert_eq!(task.action, Action::Monitor);
        world.services.on_task_finished(task, &Outcome::StoppedExternally(monitor_result(second)), world.now);
        if world.services.services()[0].phase != Phase::Running {
            started = Some(second);
            break;
        }
        assert_eq!(world.services.summary(world.now), Summary::Starting);
        assert!(!world.services.is_monitored(), "health checks count while it is stopped");
        world.now = world.now.after(SECOND);
    }
    // If it is not started here, it has come back by itself.
    world.runs[0] = started.is_none();
    assert_eq!(world.settle(), Summary::Running);
    assert_eq!(world.services.restarts_left(world.now), RESTARTS.most, "that was no failure");
    started
}

#[test]
fn externally_stopped_service_gets_a_grace_period() {
    assert_eq!(started_after(|_| ExternalStop::AwaitingRestart), Some(15));
    assert_eq!(started_after(|_| ExternalStop::Upgrade), Some(300));
    let installs_until =
        |end| move |second| if second < end { ExternalStop::Upgrade } else { ExternalStop::AwaitingRestart };
    assert_eq!(started_after(installs_until(5)), Some(5), "the upgrade ended without a restart");
    assert_eq!(started_after(installs_until(60)), Some(60));
    // If the stop is slow, the time counts from its end.
    assert_eq!(
        started_after(|second| if second < 100 {
            ExternalStop::InProgress
        } else {
            ExternalStop::AwaitingRestart
        }),
        Some(114)
    );
    assert_eq!(started_after(|_| ExternalStop::InProgress), None);
}

#[test]
fn service_can_be_unmanaged_during_an_external_restart() {
    let mut world = World::new(2, false);
    world.ordered(ServicesCommand::Run);
    world.dies(0);
    world.start_due_tasks();
    let task = world.tasks.pop().unwrap();
    world.services.on_task_finished(task, &Outcome::StoppedExternally(ExternalStop::InProgress), world.now);
    world.log.clear();
    assert!(world.services.unmanage(0));
    world.runs.remove(0);
    assert_eq!(world.settle(), Summary::Running);
    assert_eq!(world.log, [(0, Action::Monitor)], "only the other one is left, and nothing was stopped");
}

#[test]
fn externally_started_service_is_reported_but_not_stopped() {
    for (command, summary) in
        [(ServicesCommand::Stop, Summary::Stopped), (ServicesCommand::Unmanage, Summary::Unknown)]
    {
        let mut world = World::new(1, false);
        world.ordered(ServicesCommand::Stop);
        world.ordered(command);
        let mut set_running = |runs| {
            world.runs[0] = runs;
            world.services.suspect(0, !runs);
            world.log();
            assert_eq!(world.settle(), summary);
            assert_eq!(world.log(), [(0, Action::Probe)], "{command:?}");
            let service = &world.services.services()[0];
            (service.visible_phase(), service.interference())
        };
        assert_eq!(set_running(true), (Phase::Running, Some(Interference::Started)));
        assert_eq!(set_running(false), (Phase::Stopped, None));
        // The exit event arrives after the stop, and is stale.
        world.services.suspect(0, true);
        world.settle();
        assert_eq!(world.log(), []);
    }
}

#[test]
fn a_service_that_would_not_stop_is_killed_at_once() {
    let mut world = World::new(2, false);
    assert_eq!(world.ordered(ServicesCommand::Run), Summary::Running);
    world.log.clear();
    world.services.kill_one(0, "it hangs".to_owned(), world.now);
    assert_eq!(world.settle(), Summary::Running);
    let expected =
        [(1, Action::Stop), (0, Action::Kill), (0, Action::Stop), (0, Action::Start), (1, Action::Start)];
    assert_eq!(world.log[..5], expected);
}
