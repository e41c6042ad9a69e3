//! Records the samples of a release. `cargo xtask release samples` runs it.

use std::path::PathBuf;
use std::process::ExitCode;

use agent_tests::lab::{clock, samples};
use clap::Parser;

/// Runs clusters, and records a sample of every file, message and output format.
#[derive(Parser)]
struct Arguments {
    /// A new directory
    directory: PathBuf,
}

fn main() -> ExitCode {
    clock::exit_code(samples::record(&Arguments::parse().directory).map(|()| true))
}
