//! Runs a cell, prints its result for `cargo xtask scenarios`, and compares that with the lists.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::Duration;

use agent_tests::lab::clock::ms_between;
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};
use test_support::{CELL_MARKER, FINDING_MARKER};

use super::expected::{self, Entry, Kind};
use super::faults::Fault;
use super::recording::record;
use super::rules::{Experience, Recording};
use super::setups::Setup;
use super::testbed::Product;

pub(super) fn run(cell: &str, setup: &Setup, fault: &Fault) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let (xbeat, keepalived) = thread::scope(|scope| {
        let peer = setup.keepalived.map(|_| scope.spawn(|| record(setup, fault, Product::Keepalived)));
        (record(setup, fault, Product::Xbeat), peer.map(|peer| peer.join().unwrap()))
    });
    let xbeat = xbeat?;
    let keepalived = keepalived.transpose().context("with keepalived")?;
    print_timeline(&xbeat);

    // A stall must neither cause a violation nor hide a listed one.
    let possible = xbeat.judge(keepalived.as_ref(), Duration::ZERO);
    let certain = xbeat.judge(keepalived.as_ref(), xbeat.stalled());
    let mut listed = expected::entries();
    listed.retain(|entry| entry.cell == cell);
    let mut marks: BTreeMap<char, BTreeSet<u8>> = BTreeMap::new();
    let mut errors = Vec::new();
    for violation in possible {
        let key = violation.key();
        let finding = format!("{key}: {}", violation.symptom);
        let (mark, remark) = match listed.extract_if(.., |entry| entry.key == key).next() {
            Some(Entry { kind: Kind::KnownFailure, .. }) => ('K', "known"),
            Some(Entry { kind: Kind::Exception, text, .. }) => ('E', text),
            None if certain.iter().any(|other| other.key() == key) => {
                errors.push(finding.clone());
                ('F', "NEW")
            }
            None => ('S', "the machine stalled"),
        };
        println!("{FINDING_MARKER}{finding} ({remark})");
        marks.entry(mark).or_default().insert(violation.rule as u8);
    }
    errors.extend(
        listed
            .iter()
            .map(|entry| format!("{} holds now: remove it from its list ({})", entry.key, entry.text)),
    );

    let downtimes = Vec::from_iter([&xbeat].into_iter().chain(&keepalived).map(downtime)).join("/");
    println!("{CELL_MARKER}{downtimes}{}", format_marks(&marks));
    ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(())
}

/// Formats each mark with the numbers of its rules, such as ` F13`.
pub(super) fn format_marks(marks: &BTreeMap<char, BTreeSet<u8>>) -> String {
    let texts = marks
        .iter()
        .map(|(mark, rules)| format!(" {mark}{}", String::from_iter(rules.iter().map(u8::to_string))));
    texts.collect()
}

fn downtime(recording: &Recording) -> String {
    if recording.steps.iter().all(|step| recording.has_recovered(step)) {
        format!("{:.1}", recording.experience.downtime(&recording.period()).as_secs_f64())
    } else {
        "down".to_owned()
    }
}

/// Prints the steps and the outages, in milliseconds.
fn print_timeline(recording: &Recording) {
    let Experience { probe, new, established, stalls, .. } = &recording.experience;
    let steps = recording.steps.iter().map(|step| step.period.clone()).collect();
    let origin = recording.period().start;
    for (name, periods) in
        [("steps", &steps), ("probe", probe), ("new", new), ("established", established), ("stalls", stalls)]
    {
        let periods = periods.iter().filter(|period| period.end > origin);
        let periods = periods.map(|period| ms_between(origin, period.start)..ms_between(origin, period.end));
        println!("{name}: {:.0?}", Vec::from_iter(periods));
    }
}
