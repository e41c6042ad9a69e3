//! Searches for new bugs: turns seeds into random scripts, and runs many in parallel. A seed's script depends only on
//! this module, and not on the protocol.

mod random_campaigns;
mod random_faults;
mod random_plan;
mod shrink;

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use test_support::rng::Rng;

use crate::plan::{Plan, ScenarioKind};
use crate::report::{Coverage, Violation};
use crate::run::{Outcome, run};
use crate::script::Script;
use crate::world::RunOptions;

use random_campaigns::Campaign;

pub use random_campaigns::Theme;
pub use shrink::Shrinker;

/// One seed in so many is a campaign with clients.
const CAMPAIGN_EVERY: u64 = 8;

/// Selects and runs seeds.
#[derive(Clone, Copy, Debug, Default)]
pub struct Search {
    pub options: RunOptions,
    /// Whether the fault period is shortened to a third, for a quick run.
    pub short: bool,
    /// Restricts the search to at most three nodes and one group, which run and shrink fastest.
    pub only_small: bool,
    /// Restricts the search to seeds with this kind of scenario. With `clients`, every seed has it.
    pub only: Option<ScenarioKind>,
    /// Restricts the search to seeds whose groups have replicated databases.
    pub only_databases: bool,
    /// Restricts the search to seeds whose groups drain.
    pub only_drains: bool,
}

/// The totals of many runs.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    pub runs: u64,
    /// Seeds with a violation, in order.
    pub failed: Vec<(u64, Violation)>,
    /// Coverage counters of all runs.
    pub coverage: Coverage,
    /// Time for which groups were served, summed over all groups, in true nanoseconds.
    pub served_ns: u128,
    /// Upper bound of `served_ns`.
    pub possible_ns: u128,
    /// Duration of all runs, in true nanoseconds.
    pub span_ns: u128,
    pub events: u64,
    /// The campaigns with clients, by their kind of fault: the number of runs, and their counters.
    pub themes: BTreeMap<Theme, (u64, Coverage)>,
}

impl Summary {
    /// Returns the percentage of time for which groups were served.
    pub fn availability(&self) -> f64 {
        if self.possible_ns == 0 { 0.0 } else { self.served_ns as f64 * 100.0 / self.possible_ns as f64 }
    }

    /// Returns the simulated time in hours.
    pub fn hours(&self) -> f64 {
        self.span_ns as f64 / 3.6e12
    }

    fn add(&mut self, seed: u64, theme: Option<Theme>, outcome: &Outcome) {
        if let Some(theme) = theme {
            let (runs, coverage) = self.themes.entry(theme).or_default();
            *runs += 1;
            coverage.add(&outcome.coverage);
        }
        self.runs += 1;
        self.failed.extend(outcome.violation.clone().map(|violation| (seed, violation)));
        self.coverage.add(&outcome.coverage);
        self.served_ns += u128::from(outcome.served_ns);
        self.possible_ns += u128::from(outcome.possible_ns);
        self.span_ns += u128::from(outcome.span_ns);
        self.events += outcome.events;
    }
}

impl Search {
    /// Returns the script of a seed.
    pub fn script(&self, seed: u64) -> Script {
        if let Some(Campaign { plan, faults, .. }) = self.campaign(seed) {
            return Script { plan, steps: random_faults::into_steps(faults) };
        }
        let mut seeds = Rng::new(seed);
        let mut plan_rng = seeds.fork();
        let mut plan = Plan::random(&mut plan_rng);
        plan.draw_backoff(&mut plan_rng);
        let period = plan.fault_period() / if self.short { 3 } else { 1 };
        Script { steps: random_faults::steps(&plan, period, &mut seeds), plan }
    }

    fn campaign(&self, seed: u64) -> Option<Campaign> {
        let has_clients = self.only == Some(ScenarioKind::Clients) || seed.is_multiple_of(CAMPAIGN_EVERY);
        has_clients.then(|| Campaign::random(Rng::new(seed).fork()))
    }

    fn selects(&self, plan: &Plan) -> bool {
        self.only.is_none_or(|kind| kind == plan.kind)
            && (plan.total() <= 3 + u8::from(plan.kind == ScenarioKind::Voters) && plan.groups == 1
                || !self.only_small)
            && (plan.has_databases || !self.only_databases)
            && !(plan.drain.is_zero() && self.only_drains)
    }

    /// Runs the selected ones of `seeds` on all CPUs, until `on_outcome` breaks.
    pub fn run(
        &self,
        seeds: Range<u64>,
        on_outcome: impl Fn(u64, &Outcome) -> ControlFlow<()> + Sync,
    ) -> Summary {
        let summary = Mutex::new(Summary::default());
        in_parallel(seeds, |seed| {
            let script = self.script(seed);
            if !self.selects(&script.plan) {
                return ControlFlow::Continue(());
            }
            let outcome = run(&script, self.options);
            if let Ok(mut summary) = summary.lock() {
                summary.add(seed, self.campaign(seed).map(|campaign| campaign.theme), &outcome);
            }
            on_outcome(seed, &outcome)
        });
        let mut summary = summary.into_inner().unwrap_or_default();
        summary.failed.sort_by_key(|(seed, _)| *seed);
        summary
    }
}

/// Calls `work` for each of `numbers` on all CPUs, until a call breaks.
pub fn in_parallel(numbers: Range<u64>, work: impl Fn(u64) -> ControlFlow<()> + Sync) {
    let (next, is_over) = (AtomicU64::new(numbers.start), AtomicBool::new(false));
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if !numbers.contains(&number) {
                        break;
                    }
                    is_over.fetch_or(work(number).is_break(), Ordering::Relaxed);
                }
            });
        }
    });
}
