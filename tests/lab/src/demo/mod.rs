//! `cargo xtask demo`: a two-node cluster loses its holder, fails over under a client's traffic, and
//! recovers.
//!
//! The demo fails if the failover did not really happen.

mod drain;
mod report;
mod screen;
mod service;

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{getegid, geteuid};

pub use drain::run as run_drain;
pub use report::Report;
pub use service::run as run_service;

use super::client;
use super::cluster::Cluster;
use super::config::{Spec, Xdp};
use super::failover::{Kill, Stages, fail_over, recover};
use super::{client::Gap, clock};
use screen::Screen;

/// Time for which the steady state is shown before the fault.
const BEFORE: Duration = Duration::from_millis(1500);
const AFTER: Duration = Duration::from_millis(1500);
/// Timeout for the failover.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(clap::Args, Clone, Copy, Debug)]
pub struct Options {
    /// Time between two heartbeats
    #[arg(long, value_name = "TIME", default_value = "10ms", value_parser = parse_interval)]
    pub keepalive: Duration,
    /// Time without a heartbeat after which a node is dead; 200ms with --service
    #[arg(long, value_name = "TIME", default_value = "30ms", value_parser = parse_interval)]
    #[arg(default_value_if("service", "true", "200ms"))]
    pub deadtime: Duration,
    /// What fails on the node that holds the virtual IP
    #[arg(long, value_enum, default_value = "both")]
    pub kill: Kill,
    /// Print the result as one JSON object; progress goes to stderr
    #[arg(long)]
    pub json: bool,
    /// Run in a user namespace, receiving heartbeats on a UDP socket
    #[arg(long)]
    pub unprivileged: bool,
    /// Show a real nginx instead: first the process is killed, then its machine
    #[arg(long, conflicts_with_all = ["kill", "json", "unprivileged"])]
    pub service: bool,
    /// Show a download that survives a switchover instead
    #[arg(long, conflicts_with_all = ["keepalive", "deadtime", "kill", "json", "unprivileged", "service"])]
    pub drain: bool,
}

impl Options {
    fn initdead(self) -> Duration {
        (self.deadtime * 2).max(Duration::from_secs(1))
    }
}

pub fn run(options: Options) -> Result<Report> {
    let screen = Screen::new(options.json);
    screen.title(&options);
    let mut cluster = Cluster::new(spec(&options))?;
    let outcome = show(&mut cluster, options, &screen);
    if outcome.is_err() && !clock::is_interrupted() {
        cluster.print_logs();
    }
    outcome
}

fn spec(options: &Options) -> Spec {
    Spec {
        cluster: "demo".to_owned(),
        keepalive: options.keepalive,
        deadtime: options.deadtime,
        initdead: options.initdead(),
        probe_interval: client::MEDIUM,
        xdp: if options.unprivileged { Xdp::Off } else { Xdp::Native },
        ..Spec::default()
    }
}

fn show(cluster: &mut Cluster, options: Options, screen: &Screen) -> Result<Report> {
    screen.step("starting two agents, a service on each node, and a client");
    let holder = cluster.start()?;
    let survivor = cluster.other(holder);
    let modes = report::modes(cluster)?;
    screen.started(cluster, &modes);
    screen.watch(cluster, BEFORE)?;

    screen.fault(cluster, holder, options.kill);
    let events = cluster.events(survivor)?;
    let stages = fail_over(cluster, holder, survivor, options.kill, &events, FAILOVER_TIMEOUT)?;
    check_failover(cluster, survivor, &stages)?;
    screen.watch(cluster, AFTER)?;
    screen.stages(&stages, &options);

    screen.step(match options.kill {
        Kill::Agent => "recovery: restarting the agent",
        Kill::Link => "recovery: restoring the link",
        Kill::Both => "recovery: restoring the link and restarting the agent",
    });
    recover(cluster, holder, options.kill)?;
    let healed = heal(cluster, screen)?;
    let report = Report {
        holder_before: cluster.name(holder),
        holder_after: cluster.name(survivor),
        holder_healed: cluster.name(healed.holder),
        modes,
        options,
        stages,
        healed_gap: healed.gap,
    };
    screen.end(&report);
    Ok(report)
}

/// Checks that the survivor has the virtual IP, and that it answered the client.
fn check_failover(cluster: &Cluster, survivor: usize, stages: &Stages) -> Result<()> {
    let (address, name) = (cluster.address()?, cluster.name(survivor));
    ensure!(cluster.host(survivor)?.has_address(address)?, "{name} does not have {address}");
    ensure!(usize::from(stages.gap.first.node) == survivor, "the client was not answered by {name}");
    ensure!(
        stages.dead_ns >= stages.last_heartbeat_ns,
        "the node was declared dead before its last heartbeat"
    );
    Ok(())
}

struct Healed {
    holder: usize,
    gap: Option<Gap>,
}

/// Waits until the cluster is healthy, and then checks that only one node has and serves the virtual IP.
fn heal(cluster: &mut Cluster, screen: &Screen) -> Result<Healed> {
    let restored_ns = clock::now_ns();
    let holder = cluster.wait_healthy()?;
    let healthy_ns = clock::now_ns();
    screen.watch(cluster, AFTER)?;
    let answers = cluster.client().answers_since(healthy_ns);
    ensure!(!answers.is_empty(), "the client gets no replies after recovery");
    if let Some(other) = answers.iter().find(|answer| usize::from(answer.node) != holder) {
        bail!("after recovery, node {} still replies in addition to {}", other.node, cluster.name(holder));
    }
    let address = cluster.address()?;
    for node in 0..cluster.spec().nodes {
        let has = cluster.host(node)?.has_address(address)?;
        ensure!(
            has == (node == holder),
            "after recovery, {} {} {address}",
            cluster.name(node),
            if has { "still has" } else { "lacks" }
        );
    }
    Ok(Healed { holder, gap: cluster.client().longest_gap(restored_ns) })
}

/// Makes this process root in a new user namespace (user_namespaces(7)). That suffices for network namespaces
/// and mounts, but not for XDP or realtime scheduling. The process must still be single-threaded.
pub fn enter_user_namespace() -> Result<()> {
    let (user, group) = (geteuid(), getegid());
    let enter = || {
        unshare(CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET)?;
        fs::write("/proc/self/setgroups", "deny")?;
        fs::write("/proc/self/uid_map", format!("0 {user} 1"))?;
        fs::write("/proc/self/gid_map", format!("0 {group} 1"))
    };
    enter().context(
        "this system does not let users create user namespaces: run it as root, or set one of the sysctls user.max_user_namespaces, \
         kernel.unprivileged_userns_clone=1, kernel.apparmor_restrict_unprivileged_userns=0",
    )
}

/// Parses an interval in the syntax of the configuration: "500us", "10ms", "1.5s". A number without a unit is
/// seconds.
fn parse_interval(text: &str) -> Result<Duration> {
    let (number, unit) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(text.len()));
    let scale = match unit {
        "us" => 1e-6,
        "ms" => 1e-3,
        "s" | "" => 1.0,
        other => anyhow::bail!("unknown unit `{other}`: write 500us, 10ms or 1.5s"),
    };
    let seconds = number.parse::<f64>().with_context(|| format!("`{text}` is not a valid interval"))? * scale;
    ensure!(seconds > 0.0 && seconds <= 60.0, "between 0 and 60 seconds");
    Ok(Duration::from_secs_f64(seconds))
}
