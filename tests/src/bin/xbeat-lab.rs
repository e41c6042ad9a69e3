//! Command-line entry point of the network namespace lab.
//!
//! - `xbeat-lab demo` shows a failover. `cargo xtask demo` runs it.
//! - `xbeat-lab samples` records the compatibility samples of a release. `cargo xtask release samples` runs it.

use std::path::PathBuf;
use std::process::ExitCode;

use agent_tests::lab::clock;
use agent_tests::lab::demo::{self, Options};
use agent_tests::lab::samples;
use anyhow::Result;
use clap::{Parser, Subcommand};

/// The network namespace lab of xbeat.
#[derive(Parser)]
#[command(version)]
struct Arguments {
    #[command(subcommand)]
    verb: LabCommand,
}

#[derive(Subcommand)]
enum LabCommand {
    /// Run two nodes and a client: the node with the virtual IP fails, and the other takes over
    Demo(Options),
    /// Run clusters, and record a sample of every file, message and output format
    Samples {
        /// A new directory
        directory: PathBuf,
    },
}

fn main() -> ExitCode {
    let result = match Arguments::parse().verb {
        LabCommand::Demo(options) => run(options),
        LabCommand::Samples { directory } => samples::record(&directory),
    };
    clock::exit_code(result.map(|()| true))
}

fn run(options: Options) -> Result<()> {
    if options.unprivileged {
        demo::enter_user_namespace()?;
    }
    clock::catch_interrupts()?;
    if options.drain {
        return demo::run_drain();
    }
    if options.service {
        return demo::run_service(options);
    }
    let report = demo::run(options)?;
    if options.json {
        println!("{}", report.to_json());
    }
    Ok(())
}
