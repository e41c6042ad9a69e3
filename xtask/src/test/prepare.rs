//! Builds and installs the prerequisites of a plan's suites. A suite with an unavailable prerequisite is
//! skipped; a failed build ends the run.

use std::{
    collections::{BTreeMap, BTreeSet},
    thread,
};

use anyhow::{Result, anyhow};

use super::{Inventory, Plan, Prepared, nextest};
use crate::{
    binaries, build_ebpf, dist, old_releases,
    phases::Phases,
    privilege::Privilege,
    progress,
    setup::{self, Need},
    skips,
    suites::{Prerequisite, Suite},
    workspace::Workspace,
};

/// The prerequisites that were tried, each with the reason if it is unavailable.
#[derive(Default)]
struct Machine(BTreeMap<Prerequisite, Option<String>>);

/// Prepares a plan. `concurrent` runs after the installations, during compilation. `extra_needs` are
/// announced together with the suites' needs.
pub(crate) fn prepare(
    workspace: &Workspace,
    mut plan: Plan,
    extra_needs: &[Need],
    concurrent: impl FnOnce() -> Result<()> + Send,
    phases: &mut Phases,
) -> Result<Prepared> {
    let mut machine = Machine::default();
    // With filters, only the built tests show which suites are concerned.
    let known = if plan.filters.is_empty() { plan.suites.clone() } else { Vec::new() };
    let runner = plan.has_tests().then_some(Need::Nextest);
    machine.announce(workspace, &known, extra_needs.iter().copied().chain(runner));
    thread::scope(|scope| {
        let installer = scope.spawn(|| {
            machine.provide(workspace, &known);
            runner.map(|need| need.ensure(workspace)).transpose()?;
            concurrent()
        });
        let built = build_tests(workspace, &plan);
        built.and(installer.join().map_err(|_| anyhow!("the installation has panicked"))?)
    })?;

    let inventory = if plan.has_tests() { nextest::list(workspace, &plan)? } else { Inventory::default() };
    if !plan.filters.is_empty() {
        plan.suites.retain(|suite| inventory.count(suite) > 0);
        anyhow::ensure!(!plan.suites.is_empty(), "no test matches {}", plan.filters.join(" "));
        machine.announce(workspace, &plan.suites, []);
        machine.provide(workspace, &plan.suites);
    }
    phases.end("build and install");

    let (mut ready, mut skipped) = (Vec::new(), Vec::new());
    for suite in &plan.suites {
        match machine.skip_reason(suite) {
            Some(reason) => {
                skips::skip(suite.name, reason);
                skipped.push(*suite);
            }
            None => ready.push(*suite),
        }
    }
    build_artifacts(workspace, &ready, phases)?;
    Ok(Prepared { plan, inventory, ready, skipped })
}

impl Machine {
    fn announce(&mut self, workspace: &Workspace, suites: &[&Suite], more: impl IntoIterator<Item = Need>) {
        self.try_once(workspace, Prerequisite::Root);
        let installed = self.wanted(suites).into_iter().filter_map(|prerequisite| {
            if let Prerequisite::Installed(need) = prerequisite { Some(need) } else { None }
        });
        let needs: BTreeSet<Need> = installed.chain(more).collect();
        setup::announce(workspace, &Vec::from_iter(needs));
    }

    fn provide(&mut self, workspace: &Workspace, suites: &[&Suite]) {
        self.wanted(suites).into_iter().for_each(|prerequisite| self.try_once(workspace, prerequisite));
    }

    /// Returns the prerequisites of the suites that are not known to be impossible. So nothing is installed for tests that lack root.
    fn wanted(&self, suites: &[&Suite]) -> BTreeSet<Prerequisite> {
        let possible = suites.iter().filter(|suite| self.skip_reason(suite).is_none());
        possible.flat_map(|suite| suite.needs).copied().collect()
    }

    fn try_once(&mut self, workspace: &Workspace, prerequisite: Prerequisite) {
        let attempt = || match prerequisite {
            Prerequisite::Root => match Privilege::detect() {
                Privilege::Root | Privilege::Sudo => Ok(()),
                Privilege::SudoWithPassword => Err(anyhow!("needs root: run `sudo -v` first")),
                Privilege::None => Err(anyhow!("needs root")),
            },
            Prerequisite::Installed(need) => need.ensure(workspace).map(drop),
            Prerequisite::LastRelease => old_releases::find(workspace, old_releases::LAST),
            Prerequisite::Agent | Prerequisite::Demo | Prerequisite::Package | Prerequisite::Dist => Ok(()),
        };
        self.0.entry(prerequisite).or_insert_with(|| attempt().err().map(|error| format!("{error:#}")));
    }

    /// Returns why a suite cannot run here.
    fn skip_reason(&self, suite: &Suite) -> Option<&str> {
        suite.needs.iter().find_map(|prerequisite| self.0.get(prerequisite)?.as_deref())
    }
}

fn build_tests(workspace: &Workspace, plan: &Plan) -> Result<()> {
    if !plan.has_tests() {
        return Ok(());
    }
    build_ebpf::require_current(workspace)?;
    let mut command = workspace.compiler();
    command.arg("build").args(nextest::cargo_options(plan));
    progress::step("building the tests", &mut command)
}

/// Builds the programs and packages that tests start.
fn build_artifacts(workspace: &Workspace, suites: &[&Suite], phases: &mut Phases) -> Result<()> {
    let is_needed = |prerequisite| suites.iter().any(|suite| suite.needs.contains(&prerequisite));
    let mut programs = Vec::new();
    for (prerequisite, binaries) in [
        (Prerequisite::Agent, &[("xbeat", "xbeat")][..]),
        (Prerequisite::Demo, &[("xbeat-lab", "xbeat-demo")]),
        (Prerequisite::Package, &[("xbeat", "xbeat"), ("manual", "manual")]),
    ] {
        programs.extend(binaries.iter().filter(|_| is_needed(prerequisite)));
    }
    programs.sort_unstable();
    programs.dedup();
    if !programs.is_empty() {
        binaries::debug(workspace, &programs)?;
        if is_needed(Prerequisite::Package) {
            dist::for_tests(workspace)?;
        }
        phases.end("programs");
    }
    if is_needed(Prerequisite::LastRelease) {
        old_releases::build(workspace, old_releases::LAST)?;
        phases.end("last release");
    }
    Ok(())
}
