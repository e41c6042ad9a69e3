//! Runs one seed from beginning to end, and returns the result.

use super::plan::{Plan, ScenarioKind};
use super::report::{Coverage, Violation};
use super::world::{RunOptions, World};

#[derive(Clone, Debug)]
pub struct Outcome {
    pub seed: u64,
    pub plan: Plan,
    /// The first violation, which ended the run.
    pub violation: Option<Violation>,
    pub coverage: Coverage,
    /// Time for which groups were served, summed over all groups, in true nanoseconds.
    pub served_ns: u64,
    /// Upper bound of `served_ns`.
    pub possible_ns: u64,
    /// Duration of the run, in true nanoseconds.
    pub span_ns: u64,
    pub events: u64,
    /// The events as lines of text, if a trace was requested.
    pub trace: String,
}

/// Runs one seed, unless `options` filter it out.
pub(super) fn run_if_selected(seed: u64, options: RunOptions) -> Option<Outcome> {
    if options.only.is_some() || options.only_databases {
        let plan = World::new(seed, options).plan;
        if options.only.is_some_and(|kind| kind != plan.kind)
            || (options.only_databases && !plan.has_databases)
        {
            return None;
        }
    }
    if options.only_drains { run_drained(seed, options) } else { Some(run(seed, options)) }
}

/// Runs a seed. Some run a second time with `drain`, so that their faults without it stay the same.
pub fn run(seed: u64, options: RunOptions) -> Outcome {
    let mut outcome = run_world(seed, World::new(seed, options));
    if outcome.violation.is_some() {
        return outcome;
    }
    let Some(drained) = run_drained(seed, options) else { return outcome };
    outcome.coverage.drains = drained.coverage.drains;
    if drained.violation.is_some() { drained } else { outcome }
}

/// Runs every third seed with `drain`, if its groups allow that.
fn run_drained(seed: u64, options: RunOptions) -> Option<Outcome> {
    let mut world = seed.is_multiple_of(3).then(|| World::new(seed, options))?;
    let plan = &mut world.plan;
    plan.drain = Some(4 * plan.timing.deadtime);
    let can_drain = plan.kind == ScenarioKind::Storm && !plan.has_services && !plan.has_databases;
    can_drain.then(|| run_world(seed, world))
}

fn run_world(seed: u64, mut world: World) -> Outcome {
    let plan = world.plan.clone();
    world.log(|| format!("{plan:?}"));
    let end = world.begin();
    world.run(end);
    if plan.kind == ScenarioKind::Clones {
        world.run_with_clone();
    } else if plan.kind == ScenarioKind::Snapshots {
        world.revert_holder();
    }
    world.check_reports();
    world.update_served_time();
    Outcome {
        seed,
        violation: world.violation.clone(),
        coverage: world.oracle.coverage,
        served_ns: world.oracle.served.iter().sum(),
        possible_ns: (world.now - world.counted_from) * u64::from(plan.groups),
        span_ns: world.now,
        events: world.queue.scheduled(),
        trace: world.take_trace(),
        plan,
    }
}
