//! Shows a failover in the network namespace lab. `cargo xtask demo` runs it.

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;
use xbeat_lab::clock;
use xbeat_lab::demo::{self, Options};

/// Runs two nodes and a client: the node with the virtual IP fails, and the other takes over.
#[derive(Parser)]
#[command(version, name = "xbeat-demo")]
struct Arguments {
    #[command(flatten)]
    options: Options,
}

fn main() -> ExitCode {
    clock::exit_code(run(Arguments::parse().options).map(|()| true))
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
