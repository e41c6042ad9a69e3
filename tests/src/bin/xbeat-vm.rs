//! Runs the VM tests: boots two machines for each kernel in turn, and prints a table of results.
//!
//! `cargo xtask test --vm` finds or builds the inputs, and runs this program on the host.

use std::env::set_current_dir;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use agent_tests::lab::agent::new_keys;
use agent_tests::lab::clock;
use agent_tests::vm::checks;
use agent_tests::vm::initramfs::Inputs;
use agent_tests::vm::processor::Processor;
use agent_tests::vm::results::{Check, Outcome, Row, Table};
use anyhow::{Context as _, Result};
use clap::Parser;

/// Boot virtual machines with several kernels, and test xbeat on them.
#[derive(Parser)]
struct Arguments {
    /// CPU architecture of the machines, programs and kernels
    #[arg(long, value_enum)]
    processor: Processor,
    /// QEMU binary for that architecture
    #[arg(long)]
    qemu: PathBuf,
    /// The directory of static binaries
    #[arg(long)]
    programs: PathBuf,
    /// The directory of the eBPF objects
    #[arg(long)]
    objects: PathBuf,
    /// Directory for sockets and logs; all paths must be absolute
    #[arg(long)]
    run: PathBuf,
    /// A kernel: SERIES=DIRECTORY with vmlinuz and modules/
    #[arg(long, value_parser = parse_key_value)]
    kernel: Vec<(String, String)>,
    /// A kernel that is not available: SERIES=REASON
    #[arg(long, value_parser = parse_key_value)]
    missing: Vec<(String, String)>,
    /// Debian image with PostgreSQL and the DRBD tools; without it, services are not tested
    #[arg(long)]
    debian: Option<PathBuf>,
    /// Agent binary of release 0.3.0, for the host's architecture; without it, upgrades and NICs are not
    /// tested
    #[arg(long)]
    old_release: Option<PathBuf>,
    /// Test services only
    #[arg(long)]
    services: bool,
    /// Keep sockets and logs
    #[arg(long)]
    keep: bool,
    /// Print the table as JSON
    #[arg(long)]
    json: bool,
}

fn parse_key_value(text: &str) -> Result<(String, String), String> {
    let (left, right) = text.split_once('=').ok_or("SERIES=WHAT")?;
    Ok((left.to_owned(), right.to_owned()))
}

fn main() -> ExitCode {
    clock::exit_code(run(&Arguments::parse()))
}

fn run(arguments: &Arguments) -> Result<bool> {
    clock::catch_interrupts()?;
    fs::create_dir_all(&arguments.run).context("cannot create the directory of the run")?;
    // Relative paths keep socket names within the limit of 107 bytes.
    set_current_dir(&arguments.run).context("cannot enter the directory of the run")?;
    let outcome = run_checks(arguments);
    if arguments.keep {
        eprintln!("sockets and logs: {}", arguments.run.display());
    } else {
        fs::remove_dir_all(&arguments.run).context("cannot remove the directory of the run")?;
    }
    let table = Table::new(outcome?);
    let text = if arguments.json { table.json()? + "\n" } else { table.markdown() };
    print!("{text}");
    // Print the summary to stderr, so that it is visible even if the table is redirected.
    eprintln!("{}", table.summary);
    Ok(table.summary.is_success())
}

fn run_checks(arguments: &Arguments) -> Result<Vec<Row>> {
    let keys = new_keys(&arguments.run)?;
    let mut rows = Vec::new();
    for (series, reason) in &arguments.missing {
        let mut row = Row::new(series);
        row.skip_remaining(reason);
        rows.push(row);
    }
    for (index, (series, directory)) in arguments.kernel.iter().enumerate() {
        clock::check_interrupt()?;
        let mut row = Row::new(series);
        let inputs = inputs_for_kernel(arguments, &keys, Path::new(directory));
        if !arguments.services {
            checks::kernel(&mut row, inputs, Path::new(series));
        }
        if inputs.old_release.is_none() && !arguments.services && !row.has_failed() {
            let needs_tools = [
                Check::Ingress,
                Check::Deleted,
                Check::KilledOnVlan,
                Check::Virtio,
                Check::Igb,
                Check::Vmxnet3,
            ];
            for check in needs_tools {
                row.record(check, Outcome::Skipped("it needs binaries for this architecture".to_owned()));
            }
        }
        let mut skip_services = |reason: &str| {
            for check in [Check::Moved, Check::Died] {
                row.record(check, Outcome::Skipped(reason.to_owned()));
            }
        };
        if index + 1 < arguments.kernel.len() {
            skip_services("the last kernel is enough");
        } else if arguments.debian.is_none() {
            skip_services("there is no disk image");
        } else {
            let debian = arguments.debian.as_deref();
            checks::services(&mut row, Inputs { debian, old_release: None, ..inputs }, Path::new(series));
        }
        row.skip_remaining(if arguments.services { "not requested" } else { "after a failure" });
        rows.push(row);
    }
    clock::check_interrupt()?;
    if arguments.services || arguments.processor != Processor::Amd64 {
        return Ok(rows);
    }
    rows.push(checks::host(inputs_for_kernel(arguments, &keys, Path::new(""))));
    Ok(rows)
}

fn inputs_for_kernel<'a>(arguments: &'a Arguments, keys: &'a str, kernel: &'a Path) -> Inputs<'a> {
    Inputs {
        processor: arguments.processor,
        qemu: &arguments.qemu,
        kernel,
        programs: &arguments.programs,
        objects: &arguments.objects,
        keys,
        debian: None,
        old_release: arguments.old_release.as_deref(),
    }
}
