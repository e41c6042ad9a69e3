//! The host's side of `cargo xtask test --vm`, which finds or makes all that this is told of: boots two machines of each
//! kernel, one kernel after the other, and prints the table.

use std::env::set_current_dir;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use agent_tests::lab::agent::new_keys;
use agent_tests::lab::clock;
use agent_tests::vm::checks;
use agent_tests::vm::initramfs::Parts;
use agent_tests::vm::processor::Processor;
use agent_tests::vm::table::{Check, Outcome, Row, Table};
use anyhow::{Context as _, Result};
use clap::Parser;

/// Boots machines of several kernels and checks xbeat on them.
#[derive(Parser)]
struct Arguments {
    /// The machines' processor; programs and kernels are for it
    #[arg(long, value_enum)]
    processor: Processor,
    /// QEMU for that processor
    #[arg(long)]
    qemu: PathBuf,
    /// The directory of static binaries
    #[arg(long)]
    programs: PathBuf,
    /// The directory of the eBPF objects
    #[arg(long)]
    objects: PathBuf,
    /// Where sockets and logs go; all paths are absolute
    #[arg(long)]
    run: PathBuf,
    /// A kernel: SERIES=DIRECTORY with vmlinuz and modules/
    #[arg(long, value_parser = pair)]
    kernel: Vec<(String, String)>,
    /// A kernel that could not be had: SERIES=REASON
    #[arg(long, value_parser = pair)]
    missing: Vec<(String, String)>,
    /// An image with a Debian that has PostgreSQL and DRBD's tools; without it services are not tested
    #[arg(long)]
    debian: Option<PathBuf>,
    /// The agent of the last release, for this machine's processor; without it upgrades and NICs are not tested
    #[arg(long)]
    last_release: Option<PathBuf>,
    /// Test services only
    #[arg(long)]
    services: bool,
    /// Leave sockets and logs
    #[arg(long)]
    keep: bool,
    /// Print the table as JSON
    #[arg(long)]
    json: bool,
}

fn pair(text: &str) -> Result<(String, String), String> {
    let (left, right) = text.split_once('=').ok_or("SERIES=WHAT")?;
    Ok((left.to_owned(), right.to_owned()))
}

fn main() -> ExitCode {
    clock::exit_code(run(&Arguments::parse()))
}

fn run(arguments: &Arguments) -> Result<bool> {
    clock::catch_interrupts()?;
    fs::create_dir_all(&arguments.run).context("cannot make the directory of the run")?;
    // Paths of sockets are short by this: they end at 107 bytes.
    set_current_dir(&arguments.run).context("cannot enter the directory of the run")?;
    let outcome = rows(arguments);
    if arguments.keep {
        eprintln!("sockets and logs: {}", arguments.run.display());
    } else {
        fs::remove_dir_all(&arguments.run).context("cannot remove the directory of the run")?;
    }
    let table = Table::new(outcome?);
    let text = if arguments.json { table.json()? + "\n" } else { table.markdown() };
    print!("{text}");
    // The last line, also where the table goes to a file.
    eprintln!("{}", table.summary);
    Ok(table.summary.is_good())
}

fn rows(arguments: &Arguments) -> Result<Vec<Row>> {
    let keys = new_keys(&arguments.run)?;
    let mut rows = Vec::new();
    for (series, reason) in &arguments.missing {
        let mut row = Row::new(series);
        row.skip_the_rest(reason);
        rows.push(row);
    }
    for (place, (series, directory)) in arguments.kernel.iter().enumerate() {
        clock::check_interrupt()?;
        let mut row = Row::new(series);
        let parts = with_kernel(arguments, &keys, Path::new(directory));
        if !arguments.services {
            checks::kernel(&mut row, parts, Path::new(series));
        }
        if parts.last_release.is_none() && !arguments.services && !row.has_failed() {
            let needs_tools = [
                Check::Ingress,
                Check::Deleted,
                Check::KilledOnVlan,
                Check::Virtio,
                Check::Igb,
                Check::Vmxnet3,
            ];
            for check in needs_tools {
                row.note(check, Outcome::Skipped("it needs programs for this processor".to_owned()));
            }
        }
        let mut skip_services = |why: &str| {
            for check in [Check::Moved, Check::Died] {
                row.note(check, Outcome::Skipped(why.to_owned()));
            }
        };
        if place + 1 < arguments.kernel.len() {
            skip_services("the last kernel is enough");
        } else if arguments.debian.is_none() {
            skip_services("there is no disk image");
        } else {
            let debian = arguments.debian.as_deref();
            checks::services(&mut row, Parts { debian, last_release: None, ..parts }, Path::new(series));
        }
        row.skip_the_rest(if arguments.services { "not asked for" } else { "after a failure" });
        rows.push(row);
    }
    clock::check_interrupt()?;
    if arguments.services || arguments.processor != Processor::Amd64 {
        return Ok(rows);
    }
    rows.push(checks::host(with_kernel(arguments, &keys, Path::new(""))));
    Ok(rows)
}

fn with_kernel<'a>(arguments: &'a Arguments, keys: &'a str, kernel: &'a Path) -> Parts<'a> {
    Parts {
        processor: arguments.processor,
        qemu: &arguments.qemu,
        kernel,
        programs: &arguments.programs,
        objects: &arguments.objects,
        keys,
        debian: None,
        last_release: arguments.last_release.as_deref(),
    }
}
