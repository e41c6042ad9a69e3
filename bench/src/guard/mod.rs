//! `cargo xtask bench guard`: detects performance regressions. It compares figures that hardly depend on
//! machine load with `bench/budgets.toml`: the verifier's statistics, frame times relative to a reference
//! program, the core's instruction counts from valgrind, and an idle agent's system calls from strace.

mod budgets;
mod callgrind;
mod compare;
mod system_calls;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use agent_tests::kernel::{PRODUCT, load, load_program, object};
use agent_tests::lab::clock;
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};
use serde::{Deserialize, Serialize};

use crate::frames::{Programs, budgeted};
use crate::progress::Progress;
use crate::report::{Report, rounded};
use budgets::{Budgets, Platform};
use compare::{Finding, Verdict, compare};

/// Frames over budget are timed again: a machine stall is transient, a slower program is not.
const ATTEMPTS: usize = 4;
const BETWEEN_ATTEMPTS: Duration = Duration::from_secs(2);
/// Test runs per frame, and repetitions per test run; each takes a fraction of a millisecond.
const BATCHES: usize = 200;
const REPEAT: u32 = 500;

/// Check sizes, instruction counts, system calls and times against bench/budgets.toml
#[derive(clap::Args)]
pub struct Args {
    /// Write the measured figures to the file, keeping tolerances and comments
    #[arg(long)]
    update: bool,
    /// Show only what is wrong
    #[arg(long)]
    brief: bool,
    /// The budgets
    #[arg(long, value_name = "FILE", default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/budgets.toml"))]
    budgets: PathBuf,
    /// The binary that runs the core
    #[arg(long, value_name = "FILE", default_value = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/release/bench-subject"))]
    subject: PathBuf,
}

/// The kind of a figure, which determines its tolerance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Class {
    /// Instructions that the verifier walked through, by program.
    Verified,
    /// Program size in the kernel before JIT compilation, in bytes.
    Translated,
    /// Bytes of machine code.
    Jited,
    /// Time per frame, divided by the reference program's.
    Ratio,
    /// Instructions of the core.
    Callgrind,
    /// System calls and wake-ups of the realtime thread, per heartbeat that it sends.
    Round,
    /// System calls and wake-ups of the other threads, per second.
    Background,
}

impl Class {
    const ALL: [Self; 7] = [
        Self::Verified,
        Self::Translated,
        Self::Jited,
        Self::Ratio,
        Self::Callgrind,
        Self::Round,
        Self::Background,
    ];

    /// Returns the key in the budgets file.
    fn key(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    const fn label(self) -> &'static str {
        match self {
            Self::Verified => "instructions verified",
            Self::Translated => "bytes translated",
            Self::Jited => "bytes of machine code",
            Self::Ratio => "time / reference",
            Self::Callgrind => "instructions of the core",
            Self::Round => "realtime thread's count per round",
            Self::Background => "other threads' count per second",
        }
    }

    const fn digits(self) -> usize {
        match self {
            Self::Verified
            | Self::Translated
            | Self::Jited
            | Self::Callgrind
            | Self::Round
            | Self::Background => 0,
            Self::Ratio => 3,
        }
    }

    /// Returns whether the figures for the same program vary between kernels.
    const fn depends_on_kernel(self) -> bool {
        match self {
            Self::Verified | Self::Translated | Self::Jited | Self::Background => true,
            Self::Ratio | Self::Callgrind | Self::Round => false,
        }
    }
}

/// Figures by class and item.
type Figures = BTreeMap<Class, BTreeMap<String, f64>>;

#[derive(Clone, Default, Debug)]
struct Measured {
    /// Each class that is present is complete.
    figures: Figures,
    /// The reason for each skipped class.
    skipped: BTreeMap<Class, String>,
    /// The time of an empty program, divided by the reference program's.
    overhead_ratio: f64,
}

impl Measured {
    fn add(&mut self, class: Class, item: impl Into<String>, value: f64) {
        self.figures.entry(class).or_default().insert(item.into(), value);
    }

    fn skip(&mut self, classes: &[Class], reason: &str) {
        self.skipped.extend(classes.iter().map(|class| (*class, reason.to_owned())));
    }
}

pub fn run(args: &Args) -> Result<Report> {
    let file = args.budgets.display();
    let text = std::fs::read_to_string(&args.budgets).with_context(|| format!("cannot read {file}"))?;
    let mut budgets = Budgets::parse(&text).with_context(|| format!("{file}"))?;
    let platform = Platform::current();
    let measured = measure(args, &budgets, &platform)?;
    let mut report = Report::new("guard");
    for (class, reason) in &measured.skipped {
        report.note(format!("SKIP: {}: {reason}", class.label()));
    }
    if args.update {
        ensure!(
            platform.arch == budgets.baseline.arch || measured.skipped.is_empty(),
            "the budgets are of {}: on {} write all of them or none",
            budgets.baseline.arch,
            platform.arch
        );
        let new = budgets.updated(&text, &measured, &platform)?;
        std::fs::write(&args.budgets, &new).with_context(|| format!("cannot write {file}"))?;
        report.note(format!("{file} is written. Say why in the commit message."));
        budgets = Budgets::parse(&new)?;
    }
    let findings = compare(&budgets, &measured, &platform)?;
    for finding in &findings {
        let list = if finding.verdict.fails() { &mut report.failures } else { &mut report.notes };
        list.extend(finding.advice());
    }
    let within = findings.iter().filter(|finding| !finding.verdict.fails()).count();
    report.note(format!("{within} of {} figures are within bench/budgets.toml", findings.len()));
    if !args.brief {
        tables(&mut report, &findings);
    }
    Ok(report)
}

fn tables(report: &mut Report, findings: &[Finding]) {
    for class in Class::ALL {
        let number = |value: Option<f64>| rounded(value.unwrap_or(f64::NAN), class.digits() as i32);
        let rows = findings.iter().filter(|finding| finding.class == class).map(|finding| {
            let mut row = vec![finding.item.clone().into()];
            row.extend([finding.budget, finding.measured, finding.limit].map(number));
            row.push(format!("{:?}", finding.verdict).into());
            row
        });
        let columns = ["item", "budget", "measured", "at most", "verdict"];
        report.table(class.label(), &columns, rows.collect());
    }
}

/// Measures what this machine supports. On an architecture other than the budgets', only the portable
/// figures.
fn measure(args: &Args, budgets: &Budgets, platform: &Platform) -> Result<Measured> {
    let mut measured = Measured::default();
    let mut progress = Progress::new("guard", 4);
    if privileged::missing().is_none() {
        progress.set_message("programs");
        load_programs(&mut measured)?;
        progress.step();
        progress.set_message("frames");
        time_frames(&mut measured, budgets, platform)?;
        progress.step();
    } else {
        let classes = [Class::Verified, Class::Translated, Class::Jited, Class::Ratio];
        measured.skip(&classes, "needs root, and a kernel that loads XDP programs");
    }
    if privileged::missing().is_none() && system_calls::is_installed() {
        progress.set_message("system calls");
        system_calls::measure(&mut measured)?;
        progress.step();
    } else {
        measured
            .skip(&[Class::Round, Class::Background], "needs root, and strace (cargo xtask setup strace)");
    }
    if callgrind::is_installed() {
        callgrind::measure(&mut measured, &args.subject, |item| progress.set_message(item))?;
    } else {
        measured.skip(&[Class::Callgrind], "valgrind is not installed (cargo xtask setup valgrind)");
    }
    if platform.arch != budgets.baseline.arch && !args.update {
        let reason = format!("the budgets are of {}, this is {}", budgets.baseline.arch, platform.arch);
        measured.skip(&[Class::Jited, Class::Ratio, Class::Callgrind], &reason);
    }
    Ok(measured)
}

/// Loads each of xbeat's programs and records the kernel's statistics, which are constant within a kernel
/// series.
fn load_programs(measured: &mut Measured) -> Result<()> {
    let mut object = load(&object(PRODUCT))?;
    for (name, program) in object.programs_mut() {
        load_program(program).context(name.to_owned())?;
        let info = program.info()?;
        measured.add(Class::Jited, name, f64::from(info.size_jitted()));
        match info.verified_instruction_count() {
            Some(count) => measured.add(Class::Verified, name, f64::from(count)),
            None => measured.skip(&[Class::Verified], "kernels report it since 5.16"),
        }
        match info.size_translated() {
            Some(bytes) => measured.add(Class::Translated, name, f64::from(bytes)),
            None => measured.skip(&[Class::Translated], "this kernel does not report it"),
        }
    }
    Ok(())
}

/// Times the frames, the reference program and an empty one, interleaved. Uses the minimum, since a stall
/// only makes a run longer.
fn time_frames(measured: &mut Measured, budgets: &Budgets, platform: &Platform) -> Result<()> {
    let mut programs = Programs::load()?;
    let frames = budgeted();
    frames.iter().try_for_each(|frame| programs.check(frame))?;
    let mut min = vec![u64::MAX; frames.len()];
    let mut reference = u64::MAX;
    let mut empty = u64::MAX;
    for attempt in 1..=ATTEMPTS {
        for _ in 0..BATCHES {
            for (frame, min) in frames.iter().zip(&mut min) {
                *min = programs.time_ns(frame, REPEAT)?.min(*min);
            }
            reference = programs.reference_ns(REPEAT)?.min(reference);
            empty = programs.empty_ns(REPEAT)?.min(empty);
        }
        measured.overhead_ratio = empty as f64 / reference.max(1) as f64;
        for (frame, min) in frames.iter().zip(&min) {
            // `BPF_PROG_TEST_RUN` reports whole nanoseconds.
            measured.add(Class::Ratio, frame.name, (*min).max(1) as f64 / reference.max(1) as f64);
        }
        let is_above = |finding: &Finding| finding.class == Class::Ratio && finding.verdict == Verdict::Above;
        if attempt == ATTEMPTS || !compare(budgets, measured, platform)?.iter().any(is_above) {
            break;
        }
        clock::pause(BETWEEN_ATTEMPTS)?;
    }
    Ok(())
}
