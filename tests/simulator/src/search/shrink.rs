//! Shrinks a failing script to a short one, and makes its failure as independent of the noise as it can.
//!
//! Each stage keeps the edits after which the script still violates the same invariant. The first asks for that in one
//! take, which is fast. The others count the failing takes among [`TAKES`], and let no edit lower that count.

use std::cell::Cell;

use test_support::rng::Rng;

use crate::plan::{Host, Plan};
use crate::report::Invariant;
use crate::run::run;
use crate::script::fault::Fault;
use crate::script::field::{ALL, FOREVER, Field, Fields, members, round};
use crate::script::{Script, Step};
use crate::world::RunOptions;

const TAKES: u64 = 24;
/// The takes in which the first stage looks for the failure, since an edit changes the noise too.
const FIRST_STAGE_TAKES: u64 = 3;
/// The number of random edits that are tried to make the failure more frequent.
const EDITS_MAX: usize = 400;
/// The events that each stage may simulate, which take up to 20 s. A script that is still long can be shrunk again.
const EVENTS_PER_STAGE: u64 = 6_000_000;

pub struct Shrinker {
    script: Script,
    options: RunOptions,
    invariant: Invariant,
    /// The number of failing takes that an edit must keep. `None` in the first stage.
    failures: Option<u64>,
    /// The events that the current stage has simulated.
    events: Cell<u64>,
}

impl Shrinker {
    /// Returns `None` unless a take of the script fails. With a broken rule, it must pass without that.
    pub fn new(script: &Script, options: RunOptions) -> Option<Self> {
        let shrinker = [true, false].into_iter().find_map(|skips_recovery| {
            let options = RunOptions { skips_recovery, ..options };
            let mut takes = (0..FIRST_STAGE_TAKES).map(|number| script.take(number));
            let (violation, script) = takes.find_map(|take| Some((run(&take, options).violation?, take)))?;
            let options = RunOptions { skips_timers: violation.invariant != Invariant::Timers, ..options };
            Some(Self {
                script,
                options,
                invariant: violation.invariant,
                failures: None,
                events: Cell::new(0),
            })
        })?;
        shrinker.passes_unbroken(&shrinker.script).then_some(shrinker)
    }

    /// Returns the shrunk script. One that fails its own `expect` is left as it is, since any edit would make it fail.
    pub fn shrink(mut self) -> Script {
        if self.invariant == Invariant::Expectation {
            return self.script;
        }
        self.simplify();
        self.failures = Some(self.count_failures(&self.script, 0));
        for stage in [Self::harden, Self::simplify] {
            self.events.set(0);
            stage(&mut self);
        }
        // It must fail without `--take`.
        let failing = (0..TAKES).map(|number| self.script.take(number)).find(|take| self.fails(take));
        failing.unwrap_or(self.script)
    }

    fn violated(&self, script: &Script, options: RunOptions) -> Option<Invariant> {
        let outcome = run(script, options);
        self.events.update(|events| events + outcome.events);
        outcome.violation.map(|violation| violation.invariant)
    }

    fn fails(&self, script: &Script) -> bool {
        self.violated(script, self.options) == Some(self.invariant)
    }

    fn passes_unbroken(&self, script: &Script) -> bool {
        let unbroken = RunOptions { broken: None, skips_recovery: false, ..self.options };
        self.options.broken.is_none() || self.violated(script, unbroken).is_none()
    }

    /// Counts the failing takes. Gives up once there cannot be `needed`.
    fn count_failures(&self, script: &Script, needed: u64) -> u64 {
        let mut failures = 0;
        for number in 0..TAKES {
            if failures + TAKES - number < needed {
                break;
            }
            failures += u64::from(self.fails(&script.take(number)));
        }
        failures
    }

    /// Adopts `edited` if it is valid, and fails in at least `gain` more takes.
    fn adopt(&mut self, edited: Script, gain: u64) -> bool {
        let edited = edited.without_absent_nodes();
        if self.events.get() > EVENTS_PER_STAGE || edited == self.script || edited.validate().is_err() {
            return false;
        }
        let adopted = match self.failures {
            None => (0..FIRST_STAGE_TAKES)
                .map(|number| edited.take(number))
                .find(|take| self.fails(take))
                .map(|take| (take, None)),
            Some(before) => {
                let failures = self.count_failures(&edited, before + gain);
                (failures >= before + gain).then_some((edited, Some(failures)))
            }
        };
        let Some((script, failures)) = adopted.filter(|(script, _)| self.passes_unbroken(script)) else {
            return false;
        };
        self.script = script;
        self.failures = failures;
        true
    }

    fn simplify(&mut self) {
        loop {
            let before = self.script.to_string().len();
            self.remove_steps();
            self.simplify_values();
            if self.script.to_string().len() >= before {
                return;
            }
        }
    }

    /// Removes ever shorter runs of steps, from the end. The later steps keep their times, or else move up.
    fn remove_steps(&mut self) {
        let mut length = self.script.steps.len().next_power_of_two();
        while length > 0 {
            for start in (0..self.script.steps.len()).step_by(length).rev() {
                let mut moved_up = self.script.clone();
                let end = moved_up.steps.len().min(start + length);
                let removed = moved_up.steps.drain(start..end).map(|step| step.after).sum::<u64>();
                let mut in_place = moved_up.clone();
                in_place.steps.iter_mut().skip(start).take(1).for_each(|next| next.after += removed);
                if !self.adopt(in_place.clone(), 0) && moved_up != in_place {
                    self.adopt(moved_up, 0);
                }
            }
            length /= 2;
        }
        // The last step may only mark the end.
        let mut waiting = self.script.clone();
        waiting.steps.last_mut().into_iter().for_each(|last| last.fault = Fault::Wait {});
        self.adopt(waiting, 0);
    }

    fn simplify_values(&mut self) {
        let mut defaults = Script {
            plan: Plan::default(),
            steps: self
                .script
                .steps
                .iter()
                .map(|step| Step { after: 0, fault: step.fault.with_defaults() })
                .collect(),
        };
        let defaults: Vec<String> = fields(&mut defaults).iter().map(|(_, field)| field.text()).collect();
        for (index, default) in defaults.iter().enumerate() {
            if self.adopt(self.edited(index, |field| field.set(default).unwrap_or_default()), 0) {
                continue;
            }
            for edit in 0..SIMPLIFICATIONS {
                while self.is_custom(index, default)
                    && self.adopt(self.edited(index, |field| simplify(field, edit)), 0)
                {}
            }
        }
    }

    fn is_custom(&self, index: usize, default: &str) -> bool {
        fields(&mut self.script.clone()).get(index).is_some_and(|(_, field)| field.text() != default)
    }

    /// Scales random values, and keeps what makes the failure more frequent.
    fn harden(&mut self) {
        let mut rng = Rng::new(1);
        for _ in 0..EDITS_MAX {
            let mut copy = self.script.clone();
            let is_scalable = |(_, (_, field)): &(usize, (&str, Field<'_>))| {
                matches!(field, Field::Span(1..FOREVER) | Field::Share(1..))
            };
            let scalable: Vec<usize> = fields(&mut copy)
                .into_iter()
                .enumerate()
                .filter(is_scalable)
                .map(|(index, _)| index)
                .collect();
            if scalable.is_empty() || self.failures == Some(TAKES) {
                return;
            }
            let percent = rng.pick(&[25, 50, 70, 85, 95, 105, 120, 140, 200, 400]);
            self.adopt(self.edited(rng.pick(&scalable), |field| scale(field, percent)), 1);
        }
    }

    fn edited(&self, index: usize, edit: impl FnOnce(&mut Field<'_>)) -> Script {
        let mut script = self.script.clone();
        if let Some((_, field)) = fields(&mut script).get_mut(index) {
            edit(field);
        }
        script
    }
}

impl Script {
    /// Removes what refers to nodes, links and groups that an edit of the plan has removed.
    fn without_absent_nodes(mut self) -> Self {
        let Plan { links, groups, .. } = self.plan;
        let machines = self.plan.total();
        self.plan.hosts.iter_mut().skip(machines.into()).for_each(|host| *host = Host::default());
        for (key, field) in fields(&mut self) {
            let count = [("links", links), ("group", groups)]
                .iter()
                .find(|(known, _)| *known == key)
                .map_or(machines, |(_, count)| *count);
            if let Field::Set(set) = field
                && *set != ALL
            {
                *set &= !(ALL << count.min(8) & ALL);
            }
        }
        self
    }
}

/// Returns all values of a script.
fn fields(script: &mut Script) -> Fields<'_> {
    let header = script.plan.lines().into_iter().flat_map(|(_, fields)| fields);
    let steps = script.steps.iter_mut().flat_map(|Step { after, fault }| {
        std::iter::once(("after", Field::Span(after))).chain(fault.fields())
    });
    header.chain(steps).collect()
}

/// The number of edits that [`simplify`] knows.
const SIMPLIFICATIONS: u32 = 4;

/// Makes a value smaller or rounder.
fn simplify(field: &mut Field<'_>, edit: u32) {
    match (field, edit) {
        (Field::Span(span), 0) if (1_000_000..FOREVER).contains(*span) => **span = round(**span / 2, 2),
        (Field::Span(number) | Field::Share(number), 1 | 2) => **number = round(**number, edit),
        (Field::Duration(span), 1 | 2) => {
            **span = std::time::Duration::from_nanos(round(crate::plan::nanos(**span), edit));
        }
        (Field::Count(count), 0) => **count = count.saturating_sub(1),
        (Field::Set(set), _) if **set != ALL => {
            **set &= !members(**set).nth(edit as usize).map_or(0, |member| 1 << member);
        }
        _ => {}
    }
}

fn scale(field: &mut Field<'_>, percent: u64) {
    if let Field::Span(span) = field {
        **span = round(**span * percent / 100, 3);
    } else if let Field::Share(share) = field {
        **share = (**share * percent / 100).min(1000);
    }
}
