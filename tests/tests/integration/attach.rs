//! Tests how the agent attaches its eBPF programs: a TC classifier if configured or if XDP is in use,
//! coexistence with third-party programs, and a change of the receive mode between two starts.

use agent_tests::lab::foreign_bpf::{ForeignProgram, classifiers};
use agent_tests::lab::{Cluster, Spec, TIMEOUT, Xdp, clock, scenario};
use anyhow::{Result, ensure};

/// Waits until node 1 has received `more` further heartbeats.
fn wait_for_heartbeats(cluster: &Cluster, more: f64) -> Result<()> {
    let received = || cluster.count(1, "xbeat_heartbeats_received_total", &[]);
    let before = received()?;
    clock::wait_for("heartbeats", TIMEOUT, || Ok((received()? > before + more).then_some(())))
}

/// Waits until `node` has received `count` heartbeats in a row without being woken by one. A wake-up restarts
/// the count, because a stall of the machine makes a heartbeat overdue, and the peer's poll must wake the agent.
pub(crate) fn wait_for_heartbeats_without_wakeup(cluster: &Cluster, node: usize, count: f64) -> Result<()> {
    let counters = || -> Result<(f64, f64)> {
        let metrics = cluster.metrics(node)?;
        let sum = |name| metrics.sum(name, &[]);
        Ok((sum("xbeat_receive_wakeups_total"), sum("xbeat_heartbeats_received_total")))
    };
    let (mut wakeups_before, mut received_before) = counters()?;
    clock::wait_until(&format!("{count} heartbeats in a row that do not wake the agent"), || {
        let (wakeups, received) = counters()?;
        if wakeups > wakeups_before {
            (wakeups_before, received_before) = (wakeups, received);
        }
        Ok(received > received_before + count)
    })
}

fn mode(cluster: &Cluster, node: usize) -> Result<String> {
    Ok(cluster.interface(node, "eth0")?["receives"].as_str().unwrap_or_default().to_owned())
}

/// Returns the kinds of a node's pins for eth0.
fn pins(cluster: &Cluster, node: usize) -> Vec<String> {
    let names = cluster.pins(node, "-eth0").into_iter();
    names.map(|name| name.split('-').next().unwrap_or_default().to_owned()).collect()
}

/// Checks that a third-party XDP program on node 1 stays attached and is logged, and that the agent uses a
/// classifier instead.
fn expect_coexistence(
    foreign: impl FnOnce(&Cluster) -> Result<ForeignProgram>,
    words: &[&str],
) -> Result<()> {
    scenario(Spec { xdp: Xdp::Native, ..Spec::default() }, |cluster| {
        let foreign = foreign(cluster)?;
        cluster.start()?;
        assert_eq!((mode(cluster, 0)?.as_str(), mode(cluster, 1)?.as_str()), ("native", "tcx"));
        assert_eq!(cluster.agent(1)?.status()?["gate"], "kernel");
        let id = format!("id {}", foreign.id()?);
        let log = cluster.agent(1)?.log();
        let is_named = |line: &String| words.iter().chain([&id.as_str()]).all(|word| line.contains(word));
        ensure!(log.iter().any(is_named), "no line has {id} and {words:?}: {log:#?}");
        ensure!(cluster.host(1)?.ip_output(&["link", "show", "eth0"])?.contains(&id));
        wait_for_heartbeats(cluster, 10.0)
    })
}

#[test]
fn a_third_party_xdp_program_stays_attached_and_is_logged() -> Result<()> {
    let words = ["someone_else", "native", "attached by link", "so TC is used"];
    expect_coexistence(|cluster| ForeignProgram::xdp(cluster.host(1)?, "eth0", "someone_else"), &words)
}

#[test]
fn the_libxdp_dispatcher_stays_attached_and_is_logged() -> Result<()> {
    let words = ["xdp_dispatcher", "attached by netlink", "libxdp", "so TC is used"];
    let attach = |cluster: &Cluster| {
        let pin = cluster.bpffs(1).with_file_name("foreign");
        ForeignProgram::xdp_by_netlink(cluster.host(1)?, "eth0", "xdp_dispatcher", &pin)
    };
    expect_coexistence(attach, &words)
}

#[test]
fn our_classifier_runs_before_another_and_steady_heartbeats_cause_no_wakeup() -> Result<()> {
    scenario(Spec { xdp: Xdp::Tcx, ..Spec::default() }, |cluster| {
        let foreign = ForeignProgram::classifier(cluster.host(1)?, "eth0", "someone_else")?;
        cluster.start()?;
        assert_eq!(mode(cluster, 1)?, "tcx");
        let order = classifiers(cluster.host(1)?, "eth0")?;
        ensure!(order.len() == 3 && order[2] == foreign.id()?, "{order:?}, foreign is {}", foreign.id()?);
        // Other traffic reaches the third-party classifier; heartbeats do not.
        let runs = foreign.runs()?;
        cluster.host(0)?.ip("neigh flush dev eth0")?;
        let ping = ["-c", "3", "-i", "0.2", "-W", "2", "10.77.0.2"];
        let ping = cluster.host(0)?.command("ping").args(ping).output()?;
        ensure!(ping.status.success(), "unrelated traffic is blocked");
        ensure!(foreign.runs()? > runs, "the third-party program no longer runs");

        wait_for_heartbeats_without_wakeup(cluster, 1, 30.0)
    })
}

#[test]
fn the_receive_mode_changes_between_two_starts() -> Result<()> {
    scenario(Spec::default(), |cluster| {
        cluster.start()?;
        let mut before = "auto";
        // The agent is killed, so its pins still exist when the next one starts.
        for (xdp, expected, left) in [
            ("native", "native", &["gate_in", "gate_out", "xdp"][..]),
            ("auto", "native", &["gate_in", "gate_out", "xdp"]),
            ("tcx", "tcx", &["gate_in", "gate_out", "tcx"]),
            ("auto", "tcx", &["gate_in", "gate_out", "tcx"]),
            ("generic", "generic", &["gate_in", "gate_out", "xdp"]),
            ("off", "socket", &[]),
            ("tcx", "tcx", &["gate_in", "gate_out", "tcx"]),
        ] {
            cluster.kill_agent(1)?;
            let setting = |xdp| format!("xdp = \"{xdp}\"");
            cluster.edit_config(1, |text| text.replace(&setting(before), &setting(xdp)))?;
            before = xdp;
            cluster.start_agent(1)?;
            clock::wait_for("the agent to answer", TIMEOUT, || Ok(cluster.agent(1)?.status().ok()))?;
            cluster.wait_link([0, 1], 0, "up")?;
            assert_eq!(
                (mode(cluster, 1)?.as_str(), pins(cluster, 1)),
                (expected, left.iter().map(|pin| (*pin).to_owned()).collect())
            );
            let has_xdp = cluster.host(1)?.ip_output(&["link", "show", "eth0"])?.contains("prog/xdp");
            assert_eq!(has_xdp, ["native", "generic"].contains(&expected), "after {xdp}");
            let count = left.iter().filter(|setting| ["gate_in", "tcx"].contains(setting)).count();
            assert_eq!(classifiers(cluster.host(1)?, "eth0")?.len(), count, "after {xdp}");
        }
        Ok(())
    })
}
