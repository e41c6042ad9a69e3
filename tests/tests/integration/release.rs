//! Tests compatibility with the last release: rolling upgrades and downgrades under client requests, and
//! mixed clusters.

mod reports;

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use agent_common::Reject;
use agent_tests::lab::agent::{Agent, xbeat_binary};
use agent_tests::lab::client::MEDIUM;
use agent_tests::lab::connections::{IdleClient, Service};
use agent_tests::lab::executor::ExecutorGuard;
use agent_tests::lab::failover::{Kill, inject, recover};
use agent_tests::lab::observer::Observer;
use agent_tests::lab::scratch::Scratch;
use agent_tests::lab::upgrade::{last_release, replace_binary, replace_heartbeat_maps};
use agent_tests::lab::{Cluster, GROUP, LinkSpec, Spec, TIMEOUT, clock, dummy_service, scenario};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};

use crate::gateways;

/// Commands that need no agent, and commands to an agent that does not run.
const COMMANDS: [&str; 19] = [
    "--version",
    "check",
    "check --loss 1%",
    "status",
    "status --json",
    "events --json --lines 1",
    "standby web",
    "takeover web",
    "cleanup web",
    "confirm-down beta --powered-off",
    "fence-peer",
    "maintenance off --without beta --powered-off",
    "reload",
    "restart",
    "node add delta --id 9",
    "node remove delta --force",
    "import /nowhere",
    "standby --nonsense",
    "nonsense",
];

/// The binaries that a node can have.
struct Releases {
    last: PathBuf,
    this: PathBuf,
}

/// Runs `body` with a cluster that has the last release on each node, and does not run yet.
fn released(spec: Spec, body: impl FnOnce(&mut Cluster, &Releases) -> Result<()>) -> Result<()> {
    scenario(Spec { probe_interval: MEDIUM, ..spec }, |cluster| {
        let releases = Releases { last: last_release()?, this: xbeat_binary()? };
        for node in 0..cluster.spec().nodes {
            install(cluster, node, &releases.last)?;
        }
        body(cluster, &releases)
    })
}

/// Puts a release on a node, as a package does.
pub(crate) fn install(cluster: &mut Cluster, node: usize, release: &Path) -> Result<()> {
    let installed = cluster.agent(node)?.directory().join("xbeat");
    replace_binary(&installed, &fs::read(release)?)?;
    cluster.agent_mut(node)?.set_binary(&installed);
    Ok(())
}

/// Switches all nodes to a release, one at a time.
fn change_all(cluster: &mut Cluster, release: &Path) -> Result<()> {
    for node in 0..cluster.spec().nodes {
        install(cluster, node, release)?;
        run_ok(release, cluster.agent(node)?, "restart")?;
        let process = cluster.agent(node)?.status()?["process"].take();
        ensure!(process["begun"] == "carried", "{} has lost its state: {process}", cluster.name(node));
        cluster.wait_healthy()?;
    }
    Ok(())
}

/// Runs a command of that release.
fn run(release: &Path, config: &Path, words: &str) -> Result<Output> {
    Ok(Command::new(release).args(words.split(' ')).arg("--config").arg(config).output()?)
}

fn run_ok(release: &Path, agent: &Agent, words: &str) -> Result<()> {
    let output = run(release, &agent.config_path(), words)?;
    ensure!(output.status.success(), "{words} for {}: {output:?}", agent.name());
    Ok(())
}

/// Tracks the client's requests, and an observer that probes each node.
struct Watch {
    observer: Observer,
    from_ns: u64,
}

struct Observed {
    requests: usize,
    lost: usize,
    /// The nodes that answered, in order. If two answer at once, they alternate with nearly every answer.
    responders: Vec<usize>,
}

impl Watch {
    fn begin(cluster: &Cluster) -> Result<Self> {
        Ok(Self { observer: cluster.observer()?, from_ns: clock::now_ns() })
    }

    /// Returns the observations since the last call.
    fn observe(&mut self, cluster: &Cluster, what: &str) -> Result<Observed> {
        let to_ns = cluster.client().wait_answer()?.sent_ns;
        let (requests, lost) = cluster.client().lost(self.from_ns, to_ns);
        let served_by = self.observer.tenures(self.from_ns).iter().map(|tenure| tenure.node).collect();
        let max_gap = cluster.client().longest_gap(self.from_ns).map_or(0.0, |gap| gap.ms());
        println!(
            "{what}: {lost} of {requests} lost, longest outage {max_gap:.1} ms, served by {served_by:?}"
        );
        self.from_ns = to_ns;
        Ok(Observed { requests, lost, responders: served_by })
    }
}

fn epoch(cluster: &Cluster, node: usize) -> Result<Option<u64>> {
    Ok(cluster.agent(node)?.status()?["groups"][0]["epoch"].as_u64())
}

/// Upgrades all nodes, runs `between`, and downgrades them.
fn upgrade_and_downgrade(
    cluster: &mut Cluster,
    releases: &Releases,
    holder: usize,
    between: impl FnOnce(&mut Cluster) -> Result<()>,
) -> Result<()> {
    let mut watch = Watch::begin(cluster)?;
    clock::pause(cluster.spec().deadtime * 3 / 2)?;
    // If two nodes campaigned at once at the start, the holder has raised its epoch a deadtime later.
    let before = epoch(cluster, holder)?;
    watch.observe(cluster, "before")?;
    change_all(cluster, &releases.this)?;
    let up = watch.observe(cluster, "upgrade")?;
    ensure!(up.requests > 0 && up.lost == 0, "the upgrade lost {} of {} requests", up.lost, up.requests);
    ensure!(up.responders == [holder] && epoch(cluster, holder)? == before, "the upgrade moved the group");
    between(cluster)?;
    watch.observe(cluster, "between")?;
    change_all(cluster, &releases.last)?;
    let down = watch.observe(cluster, "downgrade")?;
    ensure!(down.requests > 0 && down.lost == 0, "the downgrade lost {} of {}", down.lost, down.requests);
    ensure!(down.responders == [holder], "the downgrade moved the group: {:?}", down.responders);
    Ok(())
}

#[test]
fn three_nodes_are_upgraded_without_downtime_and_downgraded() -> Result<()> {
    released(Spec::with_witness(), |cluster, releases| {
        let holder = cluster.start()?;
        upgrade_and_downgrade(cluster, releases, holder, |_| Ok(()))
    })
}

#[test]
fn a_holder_that_is_cut_off_hands_over_to_the_other_release() -> Result<()> {
    for holder in [0, 1] {
        released(Spec { links: LinkSpec::on(&[0, 1]), ..Spec::with_witness() }, |cluster, releases| {
            install(cluster, 0, &releases.this)?;
            gateways::add_default_routes(cluster, false)?;
            cluster.start_on(holder)?;
            gateways::silence(cluster, &[gateways::front(holder)])?;
            cluster.wait_service_from(1 - holder, TIMEOUT)?;
            if holder == 0 {
                cluster.agent(0)?.wait_logged("gateway")?;
            }
            cluster.network().filter(&[])?;
            ensure!(cluster.wait_healthy()? == 1 - holder);
            ensure!(cluster.rejected(1, Reject::Sections)? == 0, "the last release rejects an inquiry");
            Ok(())
        })?;
    }
    Ok(())
}

/// One more counter changes the layout of the heartbeat maps to one that the last release does not know.
#[test]
fn a_changed_heartbeat_map_layout_causes_no_failover() -> Result<()> {
    released(Spec::with_witness(), |cluster, releases| {
        let this = cluster.scratch().root().join("other-maps");
        replace_heartbeat_maps(&this)?;
        let releases = Releases { last: releases.last.clone(), this };
        let holder = cluster.start()?;
        upgrade_and_downgrade(cluster, &releases, holder, |_| Ok(()))
    })
}

/// An upgrade leaves the executor alone: each release has to work with that of the other.
#[test]
fn two_nodes_and_their_services_are_upgraded_without_downtime_and_downgraded() -> Result<()> {
    released(Spec::default(), |cluster, releases| {
        let executors =
            [ExecutorGuard::for_agent(cluster.agent(0)?)?, ExecutorGuard::for_agent(cluster.agent(1)?)?];
        dummy_service::add(cluster, 0)?;
        dummy_service::add(cluster, 1)?;
        let holder = cluster.start()?;
        dummy_service::wait(cluster, holder, "the service", |services| services["state"] == "running")?;
        upgrade_and_downgrade(cluster, releases, holder, |cluster| {
            expect_watched(cluster, holder).context("a new agent with an old executor")?;
            for executor in &executors {
                let old = executor.pid()?;
                kill(old, Signal::SIGKILL)?;
                clock::wait_for("another executor", TIMEOUT, || {
                    Ok(executor.pid().ok().filter(|pid| *pid != old))
                })?;
            }
            dummy_service::wait(cluster, holder, "the service", |services| services["state"] == "running")
                .map(drop)
        })?;
        let holder = cluster.wait_healthy()?;
        expect_watched(cluster, holder).context("an old agent with a new executor")
    })
}

/// Checks that a service that dies is restarted.
fn expect_watched(cluster: &Cluster, node: usize) -> Result<()> {
    let first = dummy_service::process(cluster, node)?;
    kill(first, Signal::SIGKILL)?;
    clock::wait_for("another process of the service", TIMEOUT, || {
        Ok(dummy_service::process(cluster, node).ok().filter(|pid| *pid != first))
    })?;
    dummy_service::wait(cluster, node, "the service to run again", |services| services["state"] == "running")
        .map(drop)
}

/// Each takes over from the other, and obeys the commands of the other.
#[test]
fn a_new_node_works_with_old_ones() -> Result<()> {
    const NEW: usize = 1;
    released(Spec::with_witness(), |cluster, releases| {
        install(cluster, NEW, &releases.this)?;
        let first = cluster.start()?;
        for node in 0..cluster.spec().nodes {
            let status = cluster.agent(node)?.status()?;
            ensure!(status["problems"] == serde_json::json!([]), "{}", status["problems"]);
            let nodes = status["nodes"].as_array().context("no nodes")?;
            let differing = nodes.iter().find(|node| node["differs"] != serde_json::json!([]));
            ensure!(differing.is_none(), "the same file differs between releases: {differing:?}");
        }
        let observer = cluster.observer()?;
        let from_ns = clock::now_ns();
        for holder in [first, cluster.other(first)] {
            let other = cluster.other(holder);
            cluster.kill_agent(holder)?;
            cluster.wait_service_from(other, TIMEOUT)?;
            cluster.start_agent(holder)?;
            ensure!(cluster.wait_healthy()? == other, "unexpected failback");
        }
        for new_holder in [cluster.other(first), first] {
            let release = if new_holder == NEW { &releases.last } else { &releases.this };
            run_ok(release, cluster.agent(new_holder)?, &format!("takeover {GROUP}"))?;
            cluster.wait_service_from(new_holder, TIMEOUT)?;
            run_ok(release, cluster.agent(new_holder)?, "status")?;
        }
        let served_by = observer.tenures(from_ns);
        ensure!(served_by.len() == 5, "each node served in turn: {served_by:?}");
        Ok(())
    })
}

/// Client connections are reset, and the cause of a transition is reported as far as the nodes of this
/// release know it.
#[test]
fn connection_resets_and_failover_causes_work_with_an_old_node() -> Result<()> {
    const CLIENTS: usize = 10;
    const WITNESS: usize = 2;
    released(Spec::with_witness(), |cluster, releases| {
        for node in 0..cluster.spec().eligible_nodes() {
            install(cluster, node, &releases.this)?;
        }
        let holder = cluster.start()?;
        let other = cluster.other(holder);
        let service = |node| Service::start(cluster.host(node)?, Ipv4Addr::UNSPECIFIED.into());
        let _services = [service(holder)?, service(other)?];
        let refused = cluster.agent(WITNESS)?.status()?["rejected"].take();
        let waiting = IdleClient::open(cluster.host(cluster.spec().nodes)?, cluster.address()?, CLIENTS)?;
        clock::wait_for("the other node to know the connections", TIMEOUT, || {
            let known = cluster.agent(other)?.status()?["groups"][0]["connections"].take();
            Ok((known == CLIENTS).then_some(()))
        })?;
        let now = cluster.agent(WITNESS)?.status()?["rejected"].take();
        ensure!(now == refused, "the old node has refused something: {refused}, now {now}");
        inject(cluster, holder, Kill::Link)?;
        let ends = waiting.wait_ends(TIMEOUT)?;
        ensure!(ends.iter().all(|end| end.is_error), "{ends:?}");
        recover(cluster, holder, Kill::Link)?;
        cluster.wait_healthy()?;

        // The holder is downgraded to the last release.
        cluster.agent_mut(other)?.stop(TIMEOUT)?;
        install(cluster, other, &releases.last)?;
        cluster.start_agent(other)?;
        cluster.wait_healthy()?;
        run_ok(&releases.last, cluster.agent(other)?, &format!("takeover {GROUP}"))?;
        cluster.wait_healthy()?;
        run_ok(&releases.last, cluster.agent(other)?, &format!("standby {GROUP}"))?;
        expect_why(cluster, holder, "standby")?;
        run_ok(&releases.last, cluster.agent(other)?, &format!("takeover {GROUP}"))?;
        cluster.wait_healthy()?;
        cluster.kill_agent(other)?;
        expect_why(cluster, holder, "silent")
    })
}

/// Waits until a node reports this cause for the last transition.
fn expect_why(cluster: &Cluster, node: usize, cause: &str) -> Result<()> {
    let mut last = serde_json::Value::Null;
    let found = clock::wait_for("a cause", TIMEOUT, || {
        last = cluster.agent(node)?.status()?["groups"][0]["last_move"].take();
        Ok((last["to"] == cluster.name(node) && last["cause"] == cause).then_some(()))
    });
    println!("{cause}: {}", last["why"]);
    found.with_context(|| format!("{last}, not {cause}"))
}

#[test]
fn exit_codes_match_the_last_release() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let last = last_release()?;
    let scratch = Scratch::new()?;
    // Some commands change files.
    let before = exit_codes(&last, &scratch.root().join("last"))?;
    let now = exit_codes(&xbeat_binary()?, &scratch.root().join("this"))?;
    for (before, now) in before.iter().zip(&now) {
        ensure!(before == now, "exit codes have changed: {before:?}, now {now:?}");
    }
    let seen: BTreeSet<i32> = now.iter().filter_map(|(_, _, code)| *code).collect();
    ensure!(seen == BTreeSet::from([0, 1, 2, 3, 6]), "{seen:?}");
    Ok(())
}

/// Returns each command's exit code with a valid, an invalid and no configuration.
fn exit_codes(release: &Path, directory: &Path) -> Result<Vec<(&'static str, &'static str, Option<i32>)>> {
    fs::create_dir(directory)?;
    fs::write(directory.join("good"), Spec::default().toml(0, directory, directory))?;
    let generated =
        Command::new(xbeat_binary()?).args(["keygen", "--out"]).arg(directory.join("keys.toml")).output()?;
    ensure!(generated.status.success(), "{generated:?}");
    fs::write(directory.join("wrong"), "[cluster]\nname = 1\n")?;
    let mut codes = Vec::new();
    for config in ["good", "wrong", "absent"] {
        for words in COMMANDS {
            codes.push((config, words, run(release, &directory.join(config), words)?.status.code()));
        }
    }
    Ok(codes)
}
