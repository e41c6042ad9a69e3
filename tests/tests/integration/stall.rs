//! Tests a database node that stalls briefly, as a virtual machine does for a snapshot, in a cluster with
//! fence devices. All its processes are frozen; its kernel keeps running.
//!
//! `XBEAT_FAULTS=20` repeats each stall 20 times, and prints the clients' downtime.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use agent_tests::lab::cgroups::cgroup2;
use agent_tests::lab::client::MEDIUM;
use agent_tests::lab::executor::ExecutorGuard;
use agent_tests::lab::{Cluster, Spec, TIMEOUT, clock, rounds, scenario};
use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::Signal;

/// An init script. Its database sleeps.
const DATABASE: &str = r#"#!/bin/sh
pid=$(cat "$0.pid" 2>/dev/null)
case $1 in
start) sleep 10000 >/dev/null 2>&1 & echo $! >"$0.pid"; echo start >>"$0.log" ;;
stop) [ -z "$pid" ] || kill "$pid" 2>/dev/null; rm -f "$0.pid" ;;
status) [ -n "$pid" ] && grep -q '^State:.[^ZX]' "/proc/$pid/status" 2>/dev/null || exit 3 ;;
esac
"#;

/// A fence agent for all nodes. It logs each action, and runs a per-node file that kills the node's
/// processes.
const DEVICE: &str = r#"#!/bin/sh
while read -r line; do case $line in action=*) action=${line#*=} ;; nodename=*) node=${line#*=} ;; esac; done
case $action in off) . "$0.$node"; echo "off $node" >>"$0.log" ;; on) echo "on $node" >>"$0.log" ;; esac
"#;

struct Lab<'a> {
    cluster: &'a mut Cluster,
    /// The executor of each node, killed on drop.
    executors: Vec<ExecutorGuard>,
    device: PathBuf,
}

fn program(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o755)).context("cannot create a program")
}

impl<'a> Lab<'a> {
    /// Starts all nodes, and waits until the database runs. Also returns the holder.
    fn start(cluster: &'a mut Cluster) -> Result<(Self, usize)> {
        let executors = (0..cluster.spec().nodes).map(|node| ExecutorGuard::for_agent(cluster.agent(node)?));
        let executors = executors.collect::<Result<_>>()?;
        let device = cluster.scratch().root().join("device");
        program(&device, DEVICE)?;
        let fence = |node| format!("[[fence]]\nnode = \"{node}\"\nagent = \"{}\"\n", device.display());
        let fences = fence("alpha") + &fence("beta");
        for node in 0..cluster.spec().nodes {
            let database = cluster.agent(node)?.directory().join("database");
            program(&database, DATABASE)?;
            let resource = format!(
                "[[group.resource]]\ntype = \"lsb\"\nservice = \"{}\"\nexclusive = true\n{fences}[control]",
                database.display()
            );
            cluster.edit_config(node, |text| text.replace("[control]", &resource))?;
        }
        let holder = cluster.start()?;
        let lab = Self { cluster, executors, device };
        lab.wait_for_database(holder)?;
        Ok((lab, holder))
    }

    fn wait_for_database(&self, node: usize) -> Result<()> {
        clock::wait_for("the database", TIMEOUT, || {
            let services = self.cluster.agent(node)?.status()?["groups"][0]["services"].take();
            Ok((services["state"] == "running").then_some(()))
        })?;
        self.cluster.wait_service_from(node, TIMEOUT)
    }

    /// All processes of a node but its agent are in this cgroup: that of its executor.
    fn cgroup(&self, node: usize) -> Result<PathBuf> {
        let of_executor = fs::read_to_string(format!("/proc/{}/cgroup", self.executors[node].pid()?))?;
        let path = of_executor.lines().find_map(|line| line.strip_prefix("0::/")).context("no cgroup2")?;
        Ok(cgroup2()?.join(path))
    }

    /// Freezes a node for `span`. Returns when it stopped and when it resumed.
    fn freeze(&self, node: usize, span: Duration) -> Result<(u64, u64)> {
        let (agent, cgroup) = (self.cluster.agent(node)?, self.cgroup(node)?);
        let off = format!(
            "kill -9 {}; echo 1 >'{}/cgroup.kill'; rm -f '{}/database.pid'",
            agent.pid()?,
            cgroup.display(),
            agent.directory().display()
        );
        fs::write(self.device.with_extension(self.cluster.name(node)), off)?;
        agent.signal(Signal::SIGSTOP)?;
        fs::write(cgroup.join("cgroup.freeze"), "1")?;
        let stopped = clock::now_ns();
        clock::sleep_until(stopped + clock::ns(span));
        let resumed = clock::now_ns();
        // It may have been fenced.
        if cgroup.exists() {
            fs::write(cgroup.join("cgroup.freeze"), "0")?;
        }
        agent.signal(Signal::SIGCONT)?;
        Ok((stopped, resumed))
    }

    /// Returns the clients' downtime in ms. The echo server that stands in for the database is not frozen
    /// with it, so its answers during the freeze are ignored.
    fn outage(&self, node: usize, (stopped, resumed): (u64, u64)) -> Result<f64> {
        let is_frozen = |sent_ns| (stopped..resumed).contains(&sent_ns);
        clock::wait_for("an answer", TIMEOUT, || {
            let answers = self.cluster.client().answers_since(stopped);
            let first =
                answers.iter().find(|answer| usize::from(answer.node) != node || !is_frozen(answer.sent_ns));
            Ok(first.map(|first| clock::ms_between(stopped, first.sent_ns)))
        })
    }

    fn fence_log(&self) -> String {
        fs::read_to_string(self.device.with_extension("log")).unwrap_or_default()
    }

    /// Returns how often a node has started its database, and the current pid.
    fn database(&self, node: usize) -> Result<(usize, String)> {
        let path = self.cluster.agent(node)?.directory().join("database");
        let starts = fs::read_to_string(path.with_extension("log"))?.lines().count();
        Ok((starts, fs::read_to_string(path.with_extension("pid"))?))
    }
}

fn summary(what: &str, mut outages: Vec<f64>) {
    outages.sort_by(f64::total_cmp);
    let (median, longest) = (outages[outages.len() / 2], outages[outages.len() - 1]);
    println!("{what}: {} times, clients waited {median:.0} ms, at most {longest:.0} ms", outages.len());
}

fn spec(keepalive_ms: u64) -> Spec {
    let keepalive = Duration::from_millis(keepalive_ms);
    let (deadtime, initdead) = (keepalive * if keepalive_ms == 10 { 5 } else { 10 }, Duration::from_secs(2));
    Spec { keepalive, deadtime, initdead, probe_interval: MEDIUM, ..Spec::with_witness() }
}

/// Checks that the holder resumes with the same database process, and is not fenced.
fn expect_survives(spec: Spec, spans_ms: &[u64]) -> Result<()> {
    let deadtime = spec.deadtime;
    scenario(spec, |cluster| {
        let (lab, holder) = Lab::start(cluster)?;
        let database = lab.database(holder)?;
        for span in spans_ms.iter().map(|ms| Duration::from_millis(*ms)) {
            let mut outages = Vec::new();
            for _ in 0..rounds()? {
                let frozen = lab.freeze(holder, span)?;
                outages.push(lab.outage(holder, frozen)?);
                // Any late effect would show within this time.
                clock::pause(Duration::from_millis(1_500))?;
                lab.cluster.expect_service_from(holder)?;
                ensure!(lab.fence_log().is_empty(), "after {span:?}: {}", lab.fence_log());
                ensure!(lab.database(holder)? == database, "the database was restarted after {span:?}");
            }
            summary(&format!("frozen for {span:?} at a deadtime of {deadtime:?}"), outages);
        }
        Ok(())
    })
}

#[test]
fn a_database_survives_a_short_node_stall() -> Result<()> {
    expect_survives(spec(10), &[200, 800])
}

#[test]
fn a_longer_deadtime_tolerates_a_longer_stall() -> Result<()> {
    expect_survives(spec(50), &[2_500])
}

#[test]
fn a_node_that_stalls_for_long_is_fenced_and_replaced() -> Result<()> {
    scenario(spec(10), |cluster| {
        let (lab, mut holder) = Lab::start(cluster)?;
        let mut outages = Vec::new();
        for round in 1..=rounds()? {
            let next = lab.cluster.other(holder);
            let frozen = lab.freeze(holder, Duration::from_secs(5))?;
            lab.wait_for_database(next)?;
            outages.push(lab.outage(holder, frozen)?);
            let name = lab.cluster.name(holder);
            clock::wait_for("the node to be powered on again", TIMEOUT, || {
                Ok(lab.fence_log().ends_with(&format!("off {name}\non {name}\n")).then_some(()))
            })?;
            ensure!(
                lab.fence_log().matches("off").count() == round,
                "expected one fencing per stall: {}",
                lab.fence_log()
            );
            // The node is powered on again.
            lab.cluster.agent_mut(holder)?.reap(TIMEOUT)?;
            lab.cluster.start_agent(holder)?;
            ensure!(lab.cluster.wait_healthy()? == next, "unexpected failback");
            holder = next;
        }
        summary("frozen for 5s at a deadtime of 50ms", outages);
        Ok(())
    })
}
