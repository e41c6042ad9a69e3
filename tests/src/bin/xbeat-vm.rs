//! Runs the VM tests: boots machines for each kernel in turn, and prints a table of results.
//!
//! `cargo xtask test --vm` finds or builds the inputs, and runs this program on the host.

use std::env::set_current_dir;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use agent_tests::lab::agent::new_keys;
use agent_tests::lab::clock;
use agent_tests::vm::checks;
use agent_tests::vm::confined::Confinement;
use agent_tests::vm::initramfs::Inputs;
use agent_tests::vm::processor::Processor;
use agent_tests::vm::results::{Row, Table};
use anyhow::{Context as _, Result};
use clap::Parser;
use test_support::vm_part::Part;

/// Boot virtual machines with several kernels, and test xbeat on them.
#[derive(Parser)]
struct Arguments {
    /// CPU architecture of the machines, programs and kernels
    #[arg(long, value_enum)]
    processor: Processor,
    /// QEMU binary for that architecture
    #[arg(long)]
    qemu: PathBuf,
    /// The directory of the guests' binaries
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
    /// Debian image with databases and balancers; without it, the parts that need it are skipped
    #[arg(long)]
    debian: Option<PathBuf>,
    /// Agent binary of the last release, for the host's architecture; without it, upgrades and NICs are not
    /// tested
    #[arg(long)]
    old_release: Option<PathBuf>,
    /// The checks to run
    #[arg(long, value_enum, value_delimiter = ',', required = true)]
    parts: Vec<Part>,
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
        if Part::ON_PAIR.iter().any(|part| arguments.parts.contains(part)) {
            checks::kernel(&mut row, inputs, Path::new(series));
        }
        if arguments.parts.contains(&Part::Snapshots) {
            let inputs = Inputs { parts: &[Part::Snapshots], old_release: None, ..inputs };
            checks::snapshots(&mut row, inputs, Path::new(&format!("{series}-snapshots")));
        }
        if arguments.parts.contains(&Part::Ipvs) && inputs.has_tools() {
            let inputs = Inputs { parts: &[Part::Ipvs], old_release: None, ..inputs };
            checks::ipvs(&mut row, inputs, Path::new(&format!("{series}-ipvs")));
        }
        if let Some(debian) = arguments.debian.as_deref().filter(|_| index + 1 == arguments.kernel.len()) {
            check_on_debian(&mut row, Inputs { debian: Some(debian), old_release: None, ..inputs });
        }
        row.skip_remaining(match (row.has_failed(), inputs.has_tools()) {
            (true, _) => "not requested, or after a failure",
            (false, true) => "not requested, or only run with the last kernel",
            (false, false) => "not requested, or it needs binaries for this architecture",
        });
        rows.push(row);
    }
    clock::check_interrupt()?;
    if !arguments.parts.contains(&Part::Ebpf) || arguments.processor != Processor::Amd64 {
        return Ok(rows);
    }
    rows.push(checks::host(inputs_for_kernel(arguments, &keys, Path::new(""))));
    Ok(rows)
}

fn check_on_debian(row: &mut Row, inputs: Inputs<'_>) {
    for part in Part::ON_DEBIAN.into_iter().filter(|part| inputs.parts.contains(part)) {
        let inputs = Inputs { parts: &[part], ..inputs };
        let directory = PathBuf::from(format!("{}-{part:?}", row.series).to_lowercase());
        if part == Part::Services {
            checks::services(row, inputs, &directory);
        } else if part == Part::Directors {
            checks::directors(row, inputs, &directory);
        } else {
            let confinement =
                if part == Part::Apparmor { Confinement::Apparmor } else { Confinement::Selinux };
            checks::confined(row, inputs, &directory, confinement);
        }
    }
}

fn inputs_for_kernel<'a>(arguments: &'a Arguments, keys: &'a str, kernel: &'a Path) -> Inputs<'a> {
    Inputs {
        parts: &arguments.parts,
        processor: arguments.processor,
        qemu: &arguments.qemu,
        kernel,
        programs: &arguments.programs,
        objects: &arguments.objects,
        keys,
        debian: None,
        kernel_arguments: "",
        old_release: arguments.old_release.as_deref(),
    }
}
