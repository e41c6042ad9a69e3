//! `cargo xtask scenarios`: runs cells of the scenario matrix, and prints it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use anyhow::{Context as _, Result, ensure};
use test_support::{CELL_MARKER, FINDING_MARKER};

use super::{
    Plan,
    junit::{Case, Outcome},
    prepare::prepare,
    report::Strictness,
    seed,
};
use crate::{
    old_releases,
    phases::Phases,
    suites::{INTEGRATION_PACKAGE, SUITES},
    workspace::Workspace,
};

/// The name of a cell's test continues with `SETUP::FAULT`, or with `SETUP::random::sequence`.
const PREFIX: &str = "scenarios::cells::";
/// The row of the random sequences, which is no function of `faults.rs`.
const RANDOM: &str = "random";
const DIRECTORY: &str = "tests/tests/integration/scenarios";
const LEGEND: &str = "\
Seconds without service, as xbeat/keepalived; `down` if it had not returned when the step ended.
The row `random` adds up the steps after which service was owed.
Broken rules follow F (failure), K (known failure), E (documented exception) or S (explained by a stall).
`!` marks a cell that fails the run. Rules: 1 service, 2 split brain, 3 status, 4 why, 5 keepalived.";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Run only these columns
    #[arg(long = "setup", value_name = "NAME", value_delimiter = ',')]
    setups: Vec<String>,
    /// Run only these rows
    #[arg(long = "fault", value_name = "NAME", value_delimiter = ',')]
    faults: Vec<String>,
    /// Run only the cells in the list of known failures
    #[arg(long)]
    known_failures: bool,
    /// Test the binary of the last release
    #[arg(long)]
    last_release: bool,
    /// How long the service must stay after each fault and each repair [default: 20]
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(20..=150))]
    watch: Option<u32>,
}

pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    let mut phases = Phases::start();
    let mut plan = Plan {
        tier: None,
        suites: SUITES.iter().filter(|suite| !suite.modules().is_empty()).collect(),
        packages: vec![INTEGRATION_PACKAGE.to_owned()],
        filters: vec!["-E".to_owned(), args.filter(workspace)?],
        runner_options: vec!["--failure-output=never".into()],
        environment: Vec::from_iter(
            args.watch.map(|watch| ("XBEAT_WATCH_SECONDS", watch.to_string().into())),
        ),
        seed: seed(false)?,
        is_resumable: false,
    };
    if args.last_release {
        plan.environment.push(("XBEAT_BINARY", old_releases::build(workspace, old_releases::LAST)?.into()));
    }
    let report = prepare(workspace, plan, &[], || Ok(()), &mut phases)?.run(workspace, &mut phases)?;
    report.print(&phases);
    println!("\n{}\n{}\n{LEGEND}", findings(report.cases()), matrix(report.cases()));
    report.verdict(workspace, Strictness::NoUnlistedSkips)
}

impl Args {
    /// Returns the nextest expression for the chosen cells.
    fn filter(&self, workspace: &Workspace) -> Result<String> {
        let setups = pattern(workspace, &self.setups, "setups.rs", &[])?;
        let faults = pattern(workspace, &self.faults, "faults.rs", &[RANDOM])?;
        let mut filter = format!("test(/^{PREFIX}({setups})::({faults})(::|$)/)");
        if self.known_failures {
            let list = read(workspace, "known-failures.txt")?;
            let cells = list.lines().filter(|line| !line.starts_with('#'));
            let cells = Vec::from_iter(cells.filter_map(|line| line.split_whitespace().next()));
            ensure!(!cells.is_empty(), "there are no known failures");
            filter += &format!(" & test(/^{PREFIX}({})$/)", cells.join("|"));
        }
        Ok(filter)
    }
}

/// Returns a regular expression for these functions of `file` or `others`, or for all if there are no names.
fn pattern(workspace: &Workspace, names: &[String], file: &str, others: &[&str]) -> Result<String> {
    let source = read(workspace, file)?;
    let known = source.lines().filter_map(|line| line.strip_prefix("pub(super) fn ")?.split_once("()"));
    let known = Vec::from_iter(known.map(|(name, _)| name).chain(others.iter().copied()));
    for name in names {
        ensure!(known.contains(&name.as_str()), "{name:?} is not one of {}", known.join(", "));
    }
    Ok(if names.is_empty() { ".+".to_owned() } else { names.join("|") })
}

fn read(workspace: &Workspace, file: &str) -> Result<String> {
    fs::read_to_string(workspace.root().join(DIRECTORY).join(file))
        .with_context(|| format!("cannot read {DIRECTORY}/{file}"))
}

fn findings(cases: &[Case]) -> String {
    let mut lines = BTreeSet::new();
    for case in cases {
        let findings = case.stdout.lines().filter_map(|line| line.strip_prefix(FINDING_MARKER));
        lines.extend(findings.map(|finding| format!("{} {finding}\n", case.name.trim_start_matches(PREFIX))));
    }
    lines.into_iter().collect()
}

fn matrix(cases: &[Case]) -> String {
    let mut columns: BTreeMap<&str, BTreeMap<&str, String>> = BTreeMap::new();
    for case in cases {
        let mut parts = case.name.trim_start_matches(PREFIX).split("::");
        let Some((setup, fault)) = parts.next().zip(parts.next()) else { continue };
        let summary = case.stdout.lines().find_map(|line| line.strip_prefix(CELL_MARKER)).unwrap_or("error");
        let text = match case.outcome {
            Outcome::Passed => summary.to_owned(),
            Outcome::Skipped(_) => "skipped".to_owned(),
            Outcome::Failed(_) => format!("!{summary}"),
        };
        // The heading is the row without a name.
        columns.entry(setup).or_default().extend([("", setup.to_owned()), (fault, text)]);
    }
    let faults: BTreeSet<&str> = columns.values().flat_map(BTreeMap::keys).copied().collect();
    columns.insert("", faults.iter().map(|fault| (*fault, (*fault).to_owned())).collect());
    let mut table = String::new();
    for fault in faults {
        let cells = columns.values().map(|column| {
            let width = column.values().map(String::len).max().unwrap_or_default();
            format!("{:width$}  ", column.get(fault).map_or("-", String::as_str))
        });
        table = table + cells.collect::<String>().trim_end() + "\n";
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_without_a_verdict_does_not_look_like_a_pass() {
        let cases = [
            ("pair::none", Outcome::Passed, format!("{CELL_MARKER}0.0/0.0")),
            ("pair::reboot", Outcome::Failed(String::new()), String::new()),
            ("routed::none", Outcome::Skipped(String::new()), String::new()),
        ];
        let cases = cases.map(|(cell, outcome, stdout)| Case {
            binary: String::new(),
            name: format!("{PREFIX}{cell}"),
            seconds: 1.0,
            outcome,
            stdout,
        });
        assert_eq!(matrix(&cases), "        pair     routed\nnone    0.0/0.0  skipped\nreboot  !error   -\n");
    }

    #[test]
    fn a_misspelt_name_is_refused_with_the_choices() {
        let names = ["pair".to_owned(), "witnes".to_owned()];
        let error = pattern(&Workspace::locate().unwrap(), &names, "setups.rs", &[]).unwrap_err();
        assert!(error.to_string().starts_with("\"witnes\" is not one of witness, pair"), "{error}");
    }
}
