//! Runs one script from beginning to end, and returns the result.

use super::report::{Coverage, Violation};
use super::script::Script;
use super::world::{RunOptions, World};

#[derive(Clone, Debug)]
pub struct Outcome {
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

/// Runs a [valid](Script::validate) script.
pub fn run(script: &Script, options: RunOptions) -> Outcome {
    let mut world = World::new(script.plan.clone(), options);
    world.begin();
    for step in &script.steps {
        world.run_for(step.after);
        if world.violation.is_some() {
            break;
        }
        world.inject(step.fault);
    }
    if world.violation.is_none() && !options.skips_recovery {
        world.finish();
    }
    world.report_clients_violation();
    world.update_served_time();
    Outcome {
        violation: world.violation.clone(),
        coverage: world.oracle.coverage,
        served_ns: world.oracle.served.iter().sum(),
        possible_ns: (world.now - world.counted_from) * u64::from(script.plan.groups),
        span_ns: world.now,
        events: world.queue.scheduled(),
        trace: world.take_trace(),
    }
}
