//! `cargo xtask bench NAME`: builds the benchmark and runs it, as root where that is possible.

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    process::Command,
};

use anyhow::Result;

use crate::{
    arch::Arch,
    binaries, build_ebpf, dist,
    privilege::Privilege,
    progress,
    setup::{self, Need},
    shell, skips,
    workspace::Workspace,
};

/// The program with all benchmarks.
const BENCH: &str = "bench";
/// The binary that runs only the core; `guard` counts its instructions.
const SUBJECT: &str = "bench-subject";

#[derive(clap::Args)]
pub(crate) struct Args {
    /// Install Debian's packages of other cluster software first, without starting a service
    #[arg(long)]
    install_peers: bool,
    /// report (regenerates docs/internals/benchmarks.md), xdp, bulk, core, failover, loss, load, flood, minority, cost, scale, etcd, services, databases, connections, backlog, soak or guard, and its options: `NAME --help` explains them
    #[arg(
        trailing_var_arg = true,
        allow_hyphen_values = true,
        value_name = "NAME",
        required_unless_present = "install_peers"
    )]
    benchmark: Vec<OsString>,
}

#[derive(clap::Args)]
pub(crate) struct ChaosArgs {
    /// See below
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    options: Vec<OsString>,
}

/// `cargo xtask chaos` is the benchmark of that name.
pub(crate) fn chaos(workspace: &Workspace, args: &ChaosArgs) -> Result<()> {
    let images =
        [("mysql", Need::Mysql), ("mariadb11", Need::Mariadb11), ("postgresql17", Need::Postgresql17Image)];
    let is_named = |name: &str| args.options.iter().any(|word| word.to_string_lossy().contains(name));
    let image = images.into_iter().find(|(name, _)| is_named(name)).map_or(Need::Databases, |(_, need)| need);
    setup::ensure(workspace, &[Need::NetTools, image])?;
    let benchmark = [OsString::from("chaos")].into_iter().chain(args.options.iter().cloned()).collect();
    run(workspace, &Args { install_peers: false, benchmark })
}

pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    if args.install_peers {
        setup::ensure(workspace, &[Need::Peers])?;
    }
    let Some(name) = args.benchmark.first() else { return Ok(()) };
    build_ebpf::update_all(workspace)?;
    let mut command = if name == "guard" {
        guard_command(workspace)?
    } else if name == "report" {
        report_command(workspace, &args.benchmark)?
    } else {
        binaries::release(workspace, &[("xbeat", "xbeat"), (BENCH, BENCH)])?;
        setup::ensure(workspace, &benchmark_needs(&args.benchmark.join(OsStr::new(" ")).to_string_lossy()))?;
        privilege().command_or_user(&workspace.release_binary(BENCH))
    };
    shell::exec(command.current_dir(workspace.root()).args(&args.benchmark))
}

/// Returns the prerequisites of a benchmark, given its name and options.
fn benchmark_needs(command: &str) -> Vec<Need> {
    let images: &[Need] = match command.split(' ').next().unwrap_or_default() {
        "failover" if command.contains("--postgresql") => &[Need::Routers, Need::Databases],
        "failover" | "chaos" if command.contains("--routed") => &[Need::Routers],
        "services" => &[Need::Pacemaker],
        "connections" if command.contains("drain") => &[Need::Web, Need::HttpClients],
        "connections" if command.contains("--peers") => &[Need::Pacemaker],
        "databases" if command.contains("mysql") => &[Need::Databases, Need::Services, Need::Mysql],
        "databases" if command.contains("mariadb") => &[Need::Databases, Need::Services],
        "databases" => &[Need::Databases, Need::Services, Need::Patroni],
        "etcd" | "backlog" => &[Need::Services],
        _ => &[],
    };
    [&[Need::NetTools], images].concat()
}

/// Prepares `bench report`, which measures the packaged binary.
fn report_command(workspace: &Workspace, words: &[OsString]) -> Result<Command> {
    let measures_nothing =
        words.iter().any(|word| ["--list", "--summary", "--help", "-h"].iter().any(|flag| word == flag));
    if measures_nothing {
        binaries::debug(workspace, &[(BENCH, BENCH)])?;
        return Ok(shell::command(workspace.debug_binary(BENCH)));
    }
    binaries::release(workspace, &[(BENCH, BENCH)])?;
    let mut command = privilege().command_or_user(&workspace.release_binary(BENCH));
    setup::ensure(workspace, &Vec::from_iter(report_needs(workspace, words)?))?;
    command.env("XBEAT_BINARY", dist::build_packed(workspace, Arch::HOST)?);
    Ok(command)
}

/// Returns the prerequisites of the benchmarks that `bench report` will run.
fn report_needs(workspace: &Workspace, words: &[OsString]) -> Result<BTreeSet<Need>> {
    let list = shell::output(shell::command(workspace.release_binary(BENCH)).args(words).arg("--list"))?;
    let commands = list.lines().filter_map(|line| line.split_once(": "));
    let peers = list.contains("--peers").then_some(Need::Peers);
    Ok(commands.flat_map(|(_, command)| benchmark_needs(command)).chain(peers).collect())
}

/// Compares costs with their budgets, as part of `ci`.
pub(crate) fn guard(workspace: &Workspace) -> Result<()> {
    let mut command = guard_command(workspace)?;
    command.current_dir(workspace.root()).args(["guard", "--brief"]);
    skips::run_and_record("bench guard", command)
}

/// Builds the guard with the test profile. Only the core is built for release, as its instructions are
/// counted.
fn guard_command(workspace: &Workspace) -> Result<Command> {
    binaries::debug(workspace, &[("xbeat", "xbeat"), (BENCH, BENCH)])?;
    for need in [Need::Valgrind, Need::Strace, Need::NetTools] {
        if let Err(error) = setup::ensure(workspace, &[need]) {
            progress::warn(&need.name(), &format!("{error:#}"));
        }
    }
    binaries::release(workspace, &[(SUBJECT, SUBJECT)])?;
    let mut command = privilege().command_or_user(&workspace.debug_binary(BENCH));
    command.env("CARGO_TARGET_DIR", workspace.target());
    Ok(command)
}

/// Returns root privileges if they are available.
fn privilege() -> Privilege {
    let found = Privilege::detect();
    if found.ready() { found } else { Privilege::None }
}
