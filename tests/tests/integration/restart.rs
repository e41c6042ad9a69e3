//! Tests replacing the agent while it serves: restart, upgrade, reload, and a stop for maintenance. A
//! continuous client loses nothing, and no peer is declared dead; changes that cannot be made this way are
//! refused beforehand.

use std::fs;
use std::time::Duration;

use agent_tests::lab::bpf::{Attachment, attachment, holds_cgroup_link, maps_held_by};
use agent_tests::lab::client::MEDIUM;
use agent_tests::lab::executor::ExecutorGuard;
use agent_tests::lab::process::faults;
use agent_tests::lab::stability::StabilityCheck;
use agent_tests::lab::upgrade::{copy_binary, replace_binary, replace_heartbeat_maps, upgrade_binary};
use agent_tests::lab::{
    Cluster, Code, GROUP, Nodes as _, Port, Spec, TIMEOUT, Xdp, clock, dummy_service, scenario,
};
use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use serde_json::Value;

/// Two eligible nodes and a witness, with an initdead that tolerates a busy machine.
fn three() -> Spec {
    Spec { probe_interval: MEDIUM, initdead: Duration::from_secs(6), ..Spec::with_witness() }
}

/// A serving cluster, and the baseline that must not change from now on.
struct Baseline<'a> {
    cluster: &'a mut Cluster,
    holder: usize,
    replaced: usize,
    steady: StabilityCheck,
    incarnation: Value,
    epoch: Value,
}

impl<'a> Baseline<'a> {
    fn begin(cluster: &'a mut Cluster, holder: usize, replaced: usize) -> Result<Self> {
        let others: Vec<usize> = (0..cluster.spec().nodes).filter(|node| *node != replaced).collect();
        let incarnation = cluster.agent(replaced)?.status()?["incarnation"].clone();
        wait_stable_epoch(cluster)?;
        let epoch = cluster.agent(holder)?.status()?["groups"][0]["epoch"].clone();
        let steady = StabilityCheck::start(cluster, holder, &others)?;
        Ok(Self { cluster, holder, replaced, steady, incarnation, epoch })
    }

    /// Checks that no request was lost, no node was declared dead, and the group stayed on its holder.
    fn expect(&mut self) -> Result<()> {
        self.cluster.client().expect_no_loss(self.steady.from_ns)?;
        self.steady.expect(self.cluster)?;
        let status = self.cluster.agent(self.replaced)?.status()?;
        ensure!(status["incarnation"] == self.incarnation, "it has another incarnation: {status}");
        let served = self.cluster.agent(self.holder)?.status()?;
        ensure!(served["groups"][0]["epoch"] == self.epoch, "another epoch: {served}");
        ensure!(self.cluster.wait_healthy()? == self.holder, "the group moved");
        Ok(())
    }

    /// Runs a command that the replaced agent must refuse, and returns the error.
    fn refused(&self, command: &str) -> Result<String> {
        let answer = self.cluster.agent(self.replaced)?.cli(&[command]);
        Ok(answer.err().with_context(|| format!("{command} was not refused"))?.to_string())
    }

    fn process(&self) -> Result<Value> {
        process(self.cluster, self.replaced)
    }
}

/// If two nodes campaigned at once, the holder raises its epoch a deadtime later.
fn wait_stable_epoch(cluster: &Cluster) -> Result<()> {
    clock::pause(cluster.spec().deadtime * 3 / 2)
}

fn process(cluster: &Cluster, node: usize) -> Result<Value> {
    Ok(cluster.agent(node)?.status()?["process"].clone())
}

/// Number of maps of the connection-tracking program that the agent holds.
const MAPS_OF_CONNECTIONS: usize = 2;

/// Restarts `replaced` again and again.
fn restart_repeatedly(cluster: &mut Cluster, holder: usize, replaced: usize, times: u64) -> Result<()> {
    let before = process(cluster, replaced)?;
    let pid = cluster.agent(replaced)?.pid()?;
    let descriptors = || -> Result<usize> { Ok(std::fs::read_dir(format!("/proc/{pid}/fd"))?.count()) };
    let (maps, mut held) = (maps_held_by(pid)?, 0);
    let is_witness = replaced >= cluster.spec().eligible_nodes();
    // The agent loads the connection-tracking program after it has answered, and holds more maps meanwhile. A
    // process that resumes from a handover reuses the other programs and their maps, and creates no others.
    let wait_loaded = || {
        let new_maps = || -> Result<usize> { Ok(maps_held_by(pid)?.difference(&maps).count()) };
        clock::wait_until("only the connection-tracking maps to be new", || {
            Ok((is_witness || holds_cgroup_link(pid)?) && new_maps()? <= MAPS_OF_CONNECTIONS)
        })
        .with_context(|| format!("the agent created {:?} maps", new_maps()))
    };
    let mut baseline = Baseline::begin(cluster, holder, replaced)?;
    for round in 1..=times {
        let output = baseline.cluster.agent(replaced)?.cli(&["restart"])?;
        ensure!(output.contains("restarted"), "{output}");
        if round == 1 {
            wait_loaded()?;
            held = descriptors()?;
        }
    }
    baseline.expect()?;
    let after = baseline.process()?;
    ensure!(after["pid"] == before["pid"], "another process id: {after}");
    let restarts = |process: &Value| process["restarts"].as_u64().unwrap_or(0);
    ensure!(restarts(&after) == restarts(&before) + times, "positive control: {after}");
    ensure!(after["begun"] == "carried" && after["failures"] == 0, "{after}");
    wait_loaded()?;
    let is_realtime = faults(pid)?.iter().any(|thread| thread.id == pid && thread.is_realtime);
    ensure!(is_realtime, "a busy machine can delay the restart beyond initdead");
    // A probe holds some more for a moment.
    clock::wait_until("descriptors to be closed", || Ok(descriptors()? <= held + 2))
        .with_context(|| format!("descriptors are left open: {held}, then {:?}", descriptors()))?;
    println!("{times} restarts; the last pause took {} us", after["pause_us"]);
    Ok(())
}

#[test]
fn restarts_lose_no_request_with_three_nodes() -> Result<()> {
    scenario(three(), |cluster| {
        let holder = cluster.start()?;
        ensure!(cluster.agent(holder)?.status()?["gate"] == "kernel", "no gate");
        restart_repeatedly(cluster, holder, holder, 6)?;
        let events = cluster.agent(holder)?.cli(&["events", "--json"])?;
        ensure!(events.contains("\"to\":\"held\""), "{events}");
        for loss in ["\"to\":\"deleted\"", "\"to\":\"lost\"", "\"quorum\":false"] {
            ensure!(!events.contains(loss), "{loss}: {events}");
        }
        let other = cluster.other(holder);
        restart_repeatedly(cluster, holder, other, 2)?;
        restart_repeatedly(cluster, holder, 2, 2)
    })
}

#[test]
fn restarts_lose_no_request_with_two_nodes() -> Result<()> {
    let Spec { probe_interval: interval, initdead, .. } = three();
    scenario(Spec { probe_interval: interval, initdead, ..Spec::default() }, |cluster| {
        let holder = cluster.start()?;
        restart_repeatedly(cluster, holder, holder, 2)?;
        let other = cluster.other(holder);
        restart_repeatedly(cluster, holder, other, 2)
    })
}

/// Without a gate in the kernel, too: the addresses stay, and the peers wait.
#[test]
fn restarts_lose_no_request_without_xdp() -> Result<()> {
    scenario(Spec { xdp: Xdp::Off, ..three() }, |cluster| {
        let holder = cluster.start()?;
        ensure!(cluster.agent(holder)?.status()?["gate"] == "userspace", "a gate");
        restart_repeatedly(cluster, holder, holder, 3)
    })
}

/// Starts a cluster whose agents run a copy of the daemon, which can then be replaced.
fn start_copies(cluster: &mut Cluster) -> Result<(std::path::PathBuf, usize)> {
    let binary = cluster.scratch().root().join("xbeat");
    copy_binary(&binary)?;
    for node in 0..cluster.spec().eligible_nodes() {
        cluster.agent_mut(node)?.set_binary(&binary);
    }
    let holder = cluster.start()?;
    Ok((binary, holder))
}

/// The new version's program replaces the old one through the pinned link.
#[test]
fn an_ebpf_program_upgrade_loses_no_request() -> Result<()> {
    scenario(Spec { xdp: Xdp::Native, ..three() }, |cluster| {
        let (binary, holder) = start_copies(cluster)?;
        let links = |cluster: &Cluster| -> Result<Vec<Attachment>> {
            let pins = cluster.pins(holder, "-eth0");
            pins.iter().map(|pin| attachment(&cluster.bpffs(holder).join(pin))).collect()
        };
        let before = links(cluster)?;
        ensure!(before.len() == 3, "expected the heartbeat program and both gates: {before:?}");
        let mut baseline = Baseline::begin(cluster, holder, holder)?;
        baseline.cluster.agent(holder)?.cli(&["restart"])?;
        let same = links(baseline.cluster)?;
        ensure!(before == same, "the same version has another program: {before:?}, {same:?}");
        upgrade_binary(&binary)?;
        baseline.cluster.agent(holder)?.cli(&["restart"])?;
        baseline.expect()?;
        let after = links(baseline.cluster)?;
        let links = |attached: &[Attachment]| attached.iter().map(|one| one.link).collect::<Vec<_>>();
        ensure!(links(&before) == links(&after), "a link was detached: {before:?}, {after:?}");
        let mut pairs = before.iter().zip(&after);
        let is_new = pairs.any(|(before, after)| before.tag != after.tag && before.program != after.program);
        ensure!(is_new, "the old programs are still there: {before:?}, {after:?}");
        Ok(())
    })
}

/// One more counter in a heartbeat map changes the layout. These maps start empty, and the gate keeps
/// working.
#[test]
fn upgrades_work_across_heartbeat_map_layouts() -> Result<()> {
    scenario(three(), |cluster| {
        let (binary, holder) = start_copies(cluster)?;
        let own = std::fs::read(&binary)?;
        let mut baseline = Baseline::begin(cluster, holder, holder)?;
        let maps = |baseline: &Baseline<'_>| {
            baseline.cluster.pins(holder, "").iter().filter(|pin| pin.starts_with("maps-")).count()
        };
        ensure!(maps(&baseline) == 1, "one directory has all maps");
        replace_heartbeat_maps(&binary)?;
        baseline.cluster.agent(holder)?.cli(&["restart"])?;
        baseline.expect()?;
        ensure!(maps(&baseline) == 2, "the gate's maps stay where they are");
        replace_binary(&binary, &own)?;
        baseline.cluster.agent(holder)?.cli(&["restart"])?;
        baseline.expect()?;
        ensure!(maps(&baseline) == 1, "the maps of the other version are left");
        let process = baseline.process()?;
        ensure!(process["begun"] == "carried" && process["restarts"] == 2, "positive control: {process}");
        Ok(())
    })
}

/// Replaces text in the configuration of a node.
fn edit(cluster: &Cluster, node: usize, from: &str, to: &str) -> Result<()> {
    cluster.edit_config(node, |text| {
        assert!(text.contains(from), "{from} is not in the configuration");
        text.replace(from, to)
    })
}

#[test]
fn a_reload_applies_new_intervals_without_downtime() -> Result<()> {
    scenario(three(), |cluster| {
        let holder = cluster.start()?;
        let mut baseline = Baseline::begin(cluster, holder, holder)?;
        edit(baseline.cluster, holder, "keepalive = \"50000us\"", "keepalive = \"40ms\"")?;
        edit(baseline.cluster, holder, "deadtime = \"1000000us\"", "deadtime = \"900ms\"")?;
        let output = baseline.cluster.agent(holder)?.cli(&["reload"])?;
        ensure!(output.contains("timing"), "{output}");
        baseline.expect()?;
        ensure!(baseline.process()?["restarts"] == 1, "one restart applied the change");
        // The peers apply the new deadtime.
        let (cluster, from_ns) = (baseline.cluster, clock::now_ns());
        let events = cluster.events(cluster.other(holder))?;
        cluster.agent(holder)?.kill()?;
        let dead = [("event", "peer"), ("peer", cluster.name(holder)), ("to", "dead")];
        let dead = events.wait(from_ns, &dead, TIMEOUT)?;
        ensure!(dead.value["deadtime_ms"] == 900, "{}", dead.value);
        Ok(())
    })
}

/// Returns a node's status of the group `name`.
fn group(cluster: &Cluster, node: usize, name: &str) -> Result<Option<Value>> {
    let status = cluster.agent(node)?.status()?;
    let groups = status["groups"].as_array().context("status lists no groups")?;
    Ok(groups.iter().find(|group| group["name"] == name).cloned())
}

#[test]
fn reloads_add_and_remove_services_and_groups_without_downtime() -> Result<()> {
    scenario(three(), |cluster| {
        for node in 0..3 {
            edit(cluster, node, "[[group]]", "[[group]]\nname = \"old\"\n[[group]]")?;
        }
        let holder = cluster.start()?;
        let _executor = ExecutorGuard::for_agent(cluster.agent(holder)?)?;
        wait_stable_epoch(cluster)?;
        let epoch = group(cluster, holder, GROUP)?.context("no group")?["epoch"].clone();
        let from_ns = clock::now_ns();

        // The service runs before it is added to the group, and is not restarted.
        let without = fs::read_to_string(cluster.agent(holder)?.config_path())?;
        dummy_service::add(cluster, holder)?;
        let check = "exclusive = false\n[[group.check]]\ntype = \"exec\"\nrun = \"/bin/false\"";
        edit(cluster, holder, "exclusive = true", check)?;
        let script = dummy_service::script(cluster, holder)?;
        ensure!(cluster.host(holder)?.command(&script).arg("start").status()?.success());
        let daemon = dummy_service::process(cluster, holder)?;
        // The check fails at first, without stopping the service.
        for (state, corrected) in [("failed", "/bin/false"), ("passed", "/bin/true")] {
            edit(cluster, holder, "/bin/false", corrected)?;
            cluster.agent(holder)?.cli(&["reload"])?;
            dummy_service::wait(cluster, holder, &format!("a check that has {state}"), |services| {
                services["state"] == "running" && services["checks"][0]["state"] == state
            })?;
        }

        cluster.edit_config(holder, |_| without)?;
        let output = cluster.agent(holder)?.cli(&["reload"])?;
        let command = format!("`{} stop` stops it", script.display());
        ensure!(
            output.contains("sleeper keeps running unmanaged on this node") && output.contains(&command),
            "{output}"
        );
        cluster.agent(holder)?.wait_logged(&command)?;

        // Remove the first group. The other one keeps running, although its index changes.
        edit(cluster, holder, "[[group]]\nname = \"old\"\n", "")?;
        cluster.agent(holder)?.cli(&["reload"])?;
        ensure!(group(cluster, holder, "old")?.is_none(), "the group is still there");
        ensure!(process(cluster, holder)?["restarts"] == 4, "each reload resumed from the previous process");
        ensure!(cluster.wait_healthy()? == holder, "the group moved");
        let now = group(cluster, holder, GROUP)?.context("no group")?;
        ensure!(now["epoch"] == epoch, "another epoch: {now}");
        cluster.client().expect_no_loss(from_ns)?;
        ensure!(
            dummy_service::process(cluster, holder)? == daemon && kill(daemon, None).is_ok(),
            "the service was stopped"
        );
        ensure!(cluster.host(holder)?.command(&script).arg("stop").status()?.success());
        Ok(())
    })
}

#[test]
fn an_unsupported_reload_is_rejected_with_all_reasons() -> Result<()> {
    scenario(three(), |cluster| {
        let holder = cluster.start()?;
        let mut baseline = Baseline::begin(cluster, holder, holder)?;
        edit(baseline.cluster, holder, "initdead = \"6000000us\"", "initdead = \"7s\"")?;
        edit(baseline.cluster, holder, "10.77.0.100/24", "10.77.0.101/24")?;
        let refused = baseline.refused("reload")?;
        ensure!(refused.contains("initdead") && refused.contains("10.77.0.100"), "{refused}");
        ensure!(refused.contains("xbeat push"), "the error must include a remedy: {refused}");
        let refused = baseline.refused("restart")?;
        ensure!(refused.contains("initdead"), "a restart would read the same file: {refused}");
        // SIGHUP also requests a reload, whose result appears only in the log.
        baseline.cluster.agent(holder)?.signal(Signal::SIGHUP)?;
        clock::wait_for("the refusal in the log", TIMEOUT, || {
            let log = baseline.cluster.agent(holder)?.log();
            Ok((log.iter().filter(|line| line.contains("configuration: refused")).count() >= 3).then_some(()))
        })?;
        ensure!(baseline.process()?["restarts"] == 0, "nothing was restarted");
        edit(baseline.cluster, holder, "initdead = \"7s\"", "initdead = \"6000000us\"")?;
        edit(baseline.cluster, holder, "10.77.0.101/24", "10.77.0.100/24")?;
        baseline.cluster.agent(holder)?.signal(Signal::SIGUSR2)?;
        clock::wait_for("the restart by SIGUSR2", TIMEOUT, || {
            Ok(baseline.process().is_ok_and(|process| process["restarts"] == 1).then_some(()))
        })?;
        baseline.expect()
    })
}

/// Returns a program that accepts everything, and runs `script` when it is to check the handover state.
fn checks_state_with(script: &str) -> String {
    format!("#!/bin/sh\ncase \"$*\" in *--awaits-state*) echo ready; read line; {script};; esac\nexit 0\n")
}

/// If the new binary fails before it runs, the old process continues.
#[test]
fn a_restart_into_a_broken_binary_is_rejected_or_aborted() -> Result<()> {
    scenario(three(), |cluster| {
        let (binary, holder) = start_copies(cluster)?;
        let mut baseline = Baseline::begin(cluster, holder, holder)?;
        let started = baseline.process()?["started_ns"].clone();
        replace_binary(&binary, b"#!/bin/sh\necho this one is broken >&2\nexit 1\n")?;
        let refused = baseline.refused("restart")?;
        ensure!(refused.contains("this one is broken"), "{refused}");
        // The binary validates the state during the pause, and is deleted before the exec.
        replace_binary(&binary, checks_state_with("rm -- \"$0\"").as_bytes())?;
        let given_up = baseline.refused("restart")?;
        ensure!(given_up.contains("cannot be run"), "{given_up}");
        baseline.expect()?;
        let now = baseline.process()?;
        ensure!(now["failures"] == 1 && now["started_ns"] == started, "another process: {now}");
        copy_binary(&binary)?;
        baseline.cluster.agent(holder)?.cli(&["restart"])?;
        baseline.expect()
    })
}

/// The new binary claims to support the old format, and then validates the actual state.
#[test]
fn a_binary_that_cannot_read_the_state_is_rejected() -> Result<()> {
    scenario(three(), |cluster| {
        let (binary, holder) = start_copies(cluster)?;
        let mut baseline = Baseline::begin(cluster, holder, holder)?;
        let started = baseline.process()?["started_ns"].clone();
        let failing =
            ["echo carried is damaged; exit 1", "kill -SEGV $$", "exec sleep 60"].map(checks_state_with);
        let reasons = ["carried is damaged", "signal: 11", "has not answered within"];
        for ((failures, script), reason) in (1..).zip(failing).zip(reasons) {
            replace_binary(&binary, script.as_bytes())?;
            let given_up = baseline.refused("restart")?;
            ensure!(given_up.contains(reason) && given_up.contains("standby --all"), "{given_up}");
            let now = baseline.process()?;
            ensure!(now["failures"] == failures && now["started_ns"] == started, "another process: {now}");
            let status = baseline.cluster.agent(holder)?.cli(&["status"])?;
            ensure!(
                status.contains("The last restart of the agent on") && status.contains(reason),
                "{status}"
            );
        }
        // A binary that cannot even wait for the state is refused before the pause.
        replace_binary(
            &binary,
            b"#!/bin/sh\ncase \"$*\" in *--awaits-state*) echo no such option; exit 2;; esac\n",
        )?;
        let refused = baseline.refused("restart")?;
        ensure!(refused.contains("no such option"), "{refused}");
        baseline.expect()?;
        copy_binary(&binary)?;
        baseline.cluster.agent(holder)?.cli(&["restart"])?;
        baseline.expect()?;
        ensure!(baseline.process()?["begun"] == "carried", "the new process did not resume");
        Ok(())
    })
}

#[test]
fn a_restart_that_takes_too_long_reports_the_failover() -> Result<()> {
    scenario(three(), |cluster| {
        let (binary, holder) = start_copies(cluster)?;
        let copy = binary.with_extension("copy");
        copy_binary(&copy)?;
        let longer = (cluster.spec().initdead + 2 * cluster.spec().deadtime).as_secs() + 1;
        let late = format!("#!/bin/sh\n[ $1 != run ] || sleep {longer}\nexec {} \"$@\"\n", copy.display());
        replace_binary(&binary, late.as_bytes())?;
        let output = cluster.agent(holder)?.cli(&["restart"])?;
        let now = cluster.wait_healthy()?;
        let expected = format!("has moved to {}", cluster.name(now));
        ensure!(now != holder && output.contains(&expected), "{output}");
        Ok(())
    })
}

/// Groups keep running in place while no agent runs, regardless of how the agents restart.
#[test]
fn all_agents_may_stop_indefinitely_in_maintenance() -> Result<()> {
    scenario(three(), |cluster| {
        let holder = cluster.start()?;
        let longer = cluster.spec().initdead + Duration::from_secs(1);
        let nodes: Vec<usize> = (0..cluster.spec().nodes).collect();
        cluster.agent(cluster.other(holder))?.cli(&["maintenance", "on"])?;
        let from_ns = clock::now_ns();
        for node in &nodes {
            cluster.agent_mut(*node)?.stop(TIMEOUT)?;
        }
        clock::pause(longer)?;
        ensure!(cluster.nodes_with_vip()? == [holder], "the address is gone");
        for node in nodes.iter().filter(|node| **node != holder) {
            cluster.start_agent(*node)?;
        }
        clock::pause(longer)?;
        ensure!(cluster.nodes_with_vip()? == [holder], "the others have not waited");
        cluster.start_agent(holder)?;
        cluster.wait_healthy()?;
        ensure!(process(cluster, holder)?["begun"] == "carried", "the new process did not resume");
        cluster.agent(cluster.other(holder))?.cli(&["maintenance", "off"])?;
        cluster.client().expect_no_loss(from_ns)?;
        ensure!(cluster.wait_healthy()? == holder, "the group moved");
        Ok(())
    })
}

#[test]
fn a_node_lost_in_maintenance_needs_operator_confirmation() -> Result<()> {
    scenario(three(), |cluster| {
        let holder = cluster.start()?;
        let other = cluster.other(holder);
        cluster.agent(holder)?.cli(&["maintenance", "on"])?;
        cluster.kill_agent(holder)?;
        let ports = |cluster: &Cluster| {
            (0..cluster.network().bridges()).map(move |bridge| Port { host: holder, bridge })
        };
        ports(cluster).try_for_each(|port| cluster.network().cut(port))?;
        let refused =
            cluster.agent(other)?.cli(&["maintenance", "off"]).err().context("it was not refused")?;
        ensure!(refused.to_string().contains("--without"), "{refused}");
        let status = cluster.agent(other)?.status()?;
        ensure!(status["groups"][0]["reserved"] == cluster.name(holder), "{status}");
        let name = cluster.name(holder);
        cluster.agent(other)?.cli(&["maintenance", "off", "--without", name, "--powered-off"])?;
        cluster.wait_service_from(other, TIMEOUT)?;

        // It was powered off, so nothing is left of its gate.
        std::fs::remove_dir_all(cluster.bpffs(holder))?;
        cluster.start_agent(holder)?;
        ports(cluster).try_for_each(|port| cluster.network().heal(port))?;
        ensure!(cluster.wait_healthy()? == other, "the returning node took its group back");
        ensure!(cluster.nodes_with_vip()? == [other], "both answer");
        Ok(())
    })
}

/// A killed agent leaves no handover state, and that of an earlier stop is stale: the next one starts fresh,
/// and reports why.
#[test]
fn a_killed_agent_starts_from_scratch() -> Result<()> {
    scenario(three(), |cluster| {
        let holder = cluster.start()?;
        // Only a stable state is saved for the next process. Right after its start, the agent may leave the
        // cluster instead.
        clock::pause(Duration::from_secs(1))?;
        cluster.agent(holder)?.cli(&["maintenance", "on"])?;
        let path = cluster.agent(holder)?.directory().join("state/carried");
        cluster.agent_mut(holder)?.stop(TIMEOUT)?;
        let saved_state = std::fs::read_to_string(&path).context("nothing was handed over")?;
        cluster.start_agent(holder)?;
        cluster.wait_healthy()?;
        ensure!(process(cluster, holder)?["begun"] == "carried", "positive control: the state is valid");
        ensure!(!path.exists(), "the state can be restored twice");
        for (left, reason) in [(None, None), (Some(saved_state), Some("sent since"))] {
            let before = cluster.agent(holder)?.status()?["incarnation"].as_u64();
            cluster.kill_agent(holder)?;
            if let Some(left) = left {
                std::fs::write(&path, left)?;
            }
            cluster.start_agent(holder)?;
            cluster.wait_healthy()?;
            let status = cluster.agent(holder)?.status()?;
            let output = status["process"]["reason"].as_str();
            ensure!(status["process"]["begun"] == "fresh", "{status}");
            ensure!(output.is_some() == reason.is_some(), "{output:?}, and not {reason:?}");
            ensure!(output.zip(reason).is_none_or(|(output, reason)| output.contains(reason)), "{output:?}");
            ensure!(status["incarnation"].as_u64() > before, "the incarnation did not rise: {status}");
        }
        Ok(())
    })
}

/// A third node is added by its `[[node]]` and a reload alone. Then one server dies, and the agent of the other is killed and
/// starts afresh: the two that are left are a majority of the three.
#[test]
fn a_committed_membership_change_survives_a_crash() -> Result<()> {
    let spec = Spec { initdead: Duration::from_secs(4), ..three() };
    let two = Spec { nodes: 2, witnesses: 0, ..spec.clone() };
    scenario(spec, |cluster| {
        let wait_voters = |cluster: &Cluster, names: &[&str]| {
            clock::wait_for(&format!("{names:?} to vote"), TIMEOUT, || {
                let status = cluster.agent(0)?.status().ok();
                Ok(status.filter(|status| status["voters"]["names"] == serde_json::json!(names)).map(drop))
            })
        };
        let mut files = Vec::new();
        for node in [0, 1] {
            let short = two.toml(node, cluster.agent(node)?.directory(), &cluster.bpffs(node));
            cluster.edit_config(node, |text| {
                files.push(text);
                short
            })?;
            cluster.start_agent(node)?;
        }
        cluster.move_all_to(0)?;
        wait_voters(cluster, &["alpha", "beta"])?;
        for (node, text) in files.into_iter().enumerate() {
            cluster.agent(node)?.wait_listening()?;
            cluster.edit_config(node, |_| text)?;
            cluster.agent(node)?.cli(&["reload"])?;
        }
        cluster.start_agent(2)?;
        wait_voters(cluster, &["alpha", "beta", "gamma"])?;
        cluster.kill_agent(1)?;
        cluster.kill_agent(0)?;
        cluster.start_agent(0)?;
        clock::wait_for("alpha to serve again", TIMEOUT, || {
            let status = cluster.agent(0)?.status().ok();
            Ok(status.filter(|status| status["groups"][0]["state"] == "serving"))
        })?;
        cluster.wait_service_from(0, TIMEOUT)
    })
}

/// Checks that a node never reports a cluster without problems while a peer has one.
pub(crate) fn expect_peer_problem_after_restarts(cluster: &mut Cluster) -> Result<()> {
    let holder = cluster.start()?;
    let standby = cluster.other(holder);
    fs::write(cluster.agent(holder)?.config_path(), "[cluster")?;
    cluster.wait_problem(standby, Code::FileInvalid)?;

    cluster.agent(standby)?.cli(&["restart"])?;
    let status = cluster.agent(standby)?.status()?;
    ensure!(status["problem_details"].to_string().contains("file_invalid"), "it forgot: {status}");

    cluster.agent_mut(standby)?.stop(TIMEOUT)?;
    cluster.start_agent(standby)?;
    cluster.agent(standby)?.wait_listening()?;
    clock::wait_until("the holder's problem", || {
        let text = cluster.agent(standby)?.cli(&["status"])?;
        ensure!(!text.contains("all is well"), "{text}");
        Ok(cluster.agent(standby)?.status()?["problem_details"].to_string().contains("file_invalid"))
    })
}

#[test]
fn a_restarted_node_gets_its_peers_problems_again() -> Result<()> {
    scenario(three(), expect_peer_problem_after_restarts)
}
