//! Tests agents under the restrictions of containers: user and time namespaces, and limits that cannot be raised.

use std::fs;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Child, Stdio};

use agent_tests::lab::agent::xbeat_binary;
use agent_tests::lab::connections::{IdleClient, Service};
use agent_tests::lab::foreign_bpf::classifiers;
use agent_tests::lab::{Cluster, Code, Nodes as _, Spec, TIMEOUT, clock, scenario};
use anyhow::{Result, ensure};

use super::{ALPHA, BETA, VIP, problem};
use crate::doctor::Report;

/// Makes beta's agent run under `command`. Returns the script that runs xbeat that way.
fn wrap_beta(cluster: &mut Cluster, command: &str) -> Result<PathBuf> {
    let script = cluster.scratch().root().join("wrapper");
    fs::write(&script, format!("#!/bin/sh\nexec {command} {} \"$@\"\n", xbeat_binary()?.display()))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    cluster.agent_mut(BETA)?.set_binary(&script);
    Ok(script)
}

/// A user namespace with a network namespace of its own, which gets beta's interface and agent.
struct Container {
    /// Ends with its standard input.
    _init: Child,
    xbeat: PathBuf,
}

impl Container {
    fn new(cluster: &mut Cluster) -> Result<Self> {
        let host = cluster.host(BETA)?;
        let init = host
            .command("unshare")
            .args(["--map-root-user", "--net", "cat"])
            .stdin(Stdio::piped())
            .spawn()?;
        let pid = init.id();
        clock::wait_until("the container", || {
            Ok(fs::read_to_string(format!("/proc/{pid}/comm"))? == "cat\n")
        })?;
        host.ip(&format!("link set eth0 netns {pid}"))?;
        let enter = format!("nsenter --target {pid} --user --net --preserve-credentials");
        let script = format!(
            "{enter} sh -ec 'ip link set lo up; ip link set eth0 up; ip address add 10.77.0.2/24 dev eth0'"
        );
        ensure!(host.command("sh").args(["-c", &script]).status()?.success(), "{script}");
        Ok(Self { _init: init, xbeat: wrap_beta(cluster, &format!("prlimit --memlock=65536 {enter}"))? })
    }
}

fn three() -> Spec {
    Spec { monitored: false, ..Spec::with_witness() }
}

#[test]
fn doctor_predicts_what_an_unprivileged_agent_gets() -> Result<()> {
    scenario(three(), |cluster| {
        let unmounted = cluster.scratch().root().join("unmounted");
        for node in [ALPHA, BETA] {
            cluster.edit_config(node, |text| {
                text.replace(&*cluster.bpffs(node).to_string_lossy(), &unmounted.to_string_lossy())
            })?;
        }
        let mounts = fs::read_to_string("/proc/thread-self/mounts")?;
        ensure!(!Report::collect(cluster, ALPHA)?.has("bpffs", "warn", "cannot mount"));
        assert_eq!(fs::read_to_string("/proc/thread-self/mounts")?, mounts);

        let container = Container::new(cluster)?;
        let report = Report::from_binary(&container.xbeat, cluster, BETA)?;
        cluster.start_agent(BETA)?;
        for (check, predicted, logged) in [
            ("privileges", "may not load eBPF programs", "no XDP"),
            ("memlock", "locks none", "memory is not locked"),
            ("bpffs", "cannot mount", "bpffs cannot be mounted"),
            ("xdp", "will receive by socket", "received through a socket"),
        ] {
            report.expect(check, "warn", predicted)?;
            clock::wait_until(logged, || Ok(cluster.agent(BETA)?.has_logged(logged)))?;
        }
        ensure!(!report.has("connections", "warn", "cannot be reset"));

        // The same capability bits, in a network namespace that belongs to the host.
        let guest = wrap_beta(cluster, "unshare --map-root-user")?;
        let report = Report::from_binary(&guest, cluster, ALPHA)?;
        report.expect("privileges", "fail", "add virtual IPs")?;
        report.expect("connections", "warn", "cannot be reset")
    })
}

#[test]
fn an_unprivileged_agent_resets_the_clients_of_a_dead_holder() -> Result<()> {
    const CLIENTS: usize = 5;
    scenario(three(), |cluster| {
        let _container = Container::new(cluster)?;
        let _service = Service::start(cluster.host(ALPHA)?, Ipv4Addr::UNSPECIFIED.into())?;
        cluster.start_on(ALPHA)?;
        let waiting = IdleClient::open(cluster.host(cluster.spec().nodes)?, VIP.into(), CLIENTS)?;
        cluster.wait_group(BETA, "the connections", |group| group.connections == Some(CLIENTS as u64))?;
        cluster.kill_agent(ALPHA)?;
        ensure!(waiting.wait_ends(TIMEOUT)?.iter().all(|end| end.is_error));
        Ok(())
    })
}

#[test]
fn every_node_reports_a_missing_gate_unless_it_is_configured_off() -> Result<()> {
    scenario(three(), |cluster| {
        let _container = Container::new(cluster)?;
        cluster.start_on(BETA)?;
        for node in 0..cluster.spec().nodes {
            assert_eq!(
                cluster.wait_problem(node, Code::GateUnavailable)?.subject.node.as_deref(),
                Some("beta")
            );
            let status = cluster.agent(node)?.cli(&["status"])?;
            ensure!(status.lines().next().is_some_and(|first| first.contains("NO GATE on beta")), "{status}");
        }
        cluster.agent_mut(BETA)?.stop(TIMEOUT)?;
        cluster.edit_config(BETA, |text| text.replace("xdp = \"auto\"", "xdp = \"off\""))?;
        cluster.start_agent(BETA)?;
        cluster.wait_healthy()?;
        (0..cluster.spec().nodes).try_for_each(|node| {
            clock::wait_until("the problem to end", || {
                Ok(problem(cluster, node, "gate_unavailable")?.is_none())
            })
        })
    })
}

#[test]
fn a_standby_without_a_gate_fails_no_check_and_prevents_no_drill() -> Result<()> {
    scenario(three(), |cluster| {
        let _container = Container::new(cluster)?;
        cluster.start_on(ALPHA)?;
        cluster.wait_problem(ALPHA, Code::GateUnavailable)?;
        let alpha = cluster.agent(ALPHA)?;
        ensure!(alpha.cli(&["status"])?.contains("beta runs without the gate"));
        alpha.cli(&["status", "--check"])?;
        alpha.cli(&["drill", "web", "--dry"]).map(drop)
    })
}

#[test]
fn an_agent_in_a_time_namespace_serves_and_names_the_cause_of_its_missing_gate() -> Result<()> {
    scenario(Spec::with_witness(), |cluster| {
        let xbeat = wrap_beta(cluster, "unshare --time --monotonic 3600 --kill-child")?;
        cluster.start_on(BETA)?;
        cluster.wait_problem(ALPHA, Code::GateUnavailable)?;
        Report::from_binary(&xbeat, cluster, BETA)?.expect("programs", "warn", "time namespace")?;
        let unshifted = wrap_beta(cluster, "unshare --time --boottime 3600 --kill-child")?;
        Report::from_binary(&unshifted, cluster, BETA)?.expect("programs", "ok", "accepts")
    })
}

#[test]
fn three_hundred_interfaces_are_gated_within_a_hard_limit_of_open_files() -> Result<()> {
    scenario(Spec::default(), |cluster| {
        super::add_veth_pairs(cluster, BETA, 150)?;
        wrap_beta(cluster, "prlimit --nofile=1024 setpriv --bounding-set=-sys_resource")?;
        cluster.start_on(BETA)?;
        let is_gated = || {
            Ok(cluster.pins(BETA, "-near149").len() == 2
                && classifiers(cluster.host(BETA)?, "near149")?.len() == 1)
        };
        clock::wait_until("the gate on the last interface", is_gated)?;
        // Only its pins hold this gate.
        cluster
            .pins(BETA, "-near149")
            .iter()
            .try_for_each(|pin| fs::remove_file(cluster.bpffs(BETA).join(pin)))?;
        clock::wait_until("the repair", is_gated)?;
        cluster.agent(BETA)?.cli(&["restart", "--wait"])?;
        ensure!(is_gated()?);
        ensure!(cluster.wait_healthy()? == BETA, "the restart moved the group");
        super::delete_veth_pairs(cluster, BETA, 150)
    })
}
