//! Tests `xbeat drill`: a node fails on purpose under continuous client requests, and the cluster returns to
//! its previous state.

use std::fs;
use std::io::{Read as _, Write as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use agent_tests::lab::agent::xbeat_binary;
use agent_tests::lab::cgroups::cgroup2;
use agent_tests::lab::executor::ExecutorGuard;
use agent_tests::lab::postgresql::{self, Databases, Writers, numbers};
use agent_tests::lab::serial::{SerialSpec, Shape};
use agent_tests::lab::{
    Cluster, GROUP, Nodes as _, Spec, TIMEOUT, clock, dummy_service, faulty_programs, replicated, scenario,
};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

const WITNESS: usize = 2;
/// Each poll starts a process.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Tolerance for a busy machine.
const SLACK_MS: f64 = 2_000.0;

/// Waits until no node reports a problem, which a drill requires.
fn wait_healthy(cluster: &Cluster) -> Result<()> {
    let mut found = Value::Null;
    let all_well = clock::wait_every(POLL_INTERVAL, "a healthy cluster", TIMEOUT, || {
        for node in 0..cluster.spec().nodes {
            found = cluster.agent(node)?.status()?["problems"].take();
            if found.as_array().is_none_or(|problems| !problems.is_empty()) {
                return Ok(None);
            }
        }
        Ok(Some(()))
    });
    all_well.with_context(|| found.to_string())
}

/// Returns a node's status of the group.
fn group(cluster: &Cluster, node: usize) -> Result<Value> {
    Ok(cluster.agent(node)?.status()?["groups"][0].take())
}

fn refusal(cluster: &Cluster, node: usize, arguments: &[&str]) -> Result<String> {
    let answer = cluster.agent(node)?.cli(&[&["drill", GROUP], arguments].concat());
    ensure!(answer.is_err(), "it was not refused: {answer:?}");
    Ok(answer.err().map_or_default(|error| format!("{error:#}")))
}

/// Returns the last transition of the group away from `node`, as `observer` reports it.
fn why(cluster: &Cluster, observer: usize, node: usize) -> Result<Value> {
    let lines = cluster.agent(observer)?.cli(&["why", GROUP, "--json"])?;
    let transitions: Vec<Value> = lines.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    let found = transitions.into_iter().find(|transition| transition["from"] == cluster.name(node));
    found.with_context(|| format!("{} reports no transition", cluster.name(observer)))
}

/// Parses the first duration in milliseconds that follows `text`.
fn ms_after(report: &str, text: &str) -> Result<f64> {
    let rest = report.split_once(text).with_context(|| format!("no {text:?} in {report}"))?.1;
    let number = rest.split_once(" ms").and_then(|(number, _)| number.trim().parse().ok());
    number.with_context(|| format!("no time after {text:?} in {report}"))
}

#[test]
fn drill_fails_over_and_back() -> Result<()> {
    expect_failover_and_failback(Spec::with_witness())
}

/// The drill also stops the heartbeats on the serial line, and the other node needs no vote.
#[test]
fn drill_fails_over_and_back_with_two_nodes_and_a_serial_link() -> Result<()> {
    expect_failover_and_failback(Spec {
        serial: Some(SerialSpec { shape: Shape::Chain, baud: 115_200 }),
        deadtime: Duration::from_secs(1),
        ..Spec::default()
    })
}

/// The failed node has recovered before the service runs on the other one.
#[test]
fn drill_waits_for_a_slow_service() -> Result<()> {
    scenario(Spec { monitored: false, ..Spec::with_witness() }, |cluster| {
        faulty_programs::install(cluster)?;
        let sleeper = cluster.scratch().root().join("sleeper");
        fs::write(&sleeper, fs::read_to_string(&sleeper)?.replace("sleep 2;", "sleep 6;"))?;
        let service =
            format!("[[group.resource]]\ntype = 'lsb'\nservice = {sleeper:?}\nexclusive = false\n[control]");
        let mut executors = Vec::new();
        for node in 0..cluster.spec().nodes {
            cluster.edit_config(node, |text| text.replace("[control]", &service))?;
            executors.push(ExecutorGuard::for_agent(cluster.agent(node)?)?);
        }
        let holder = cluster.start()?;
        let other = cluster.other(holder);
        wait_healthy(cluster)?;
        faulty_programs::inject_failure(cluster, other, "sleeper", "slow", "")?;
        let report = cluster.agent(holder)?.cli(&["drill", GROUP])?;
        let line = report.lines().find(|line| line.contains(&format!("{} served it", cluster.name(other))));
        ensure!(line.is_some() && !report.contains("an unknown time"), "{report}");
        Ok(())
    })
}

fn expect_failover_and_failback(spec: Spec) -> Result<()> {
    scenario(spec, |cluster| {
        let holder = cluster.start()?;
        let other = cluster.other(holder);
        wait_healthy(cluster)?;
        let observer = cluster.observer()?;

        let elsewhere = refusal(cluster, other, &[])?;
        ensure!(elsewhere.contains(&format!("run `xbeat drill {GROUP}` there")), "{elsewhere}");
        let plan = cluster.agent(holder)?.cli(&["drill", GROUP, "--dry"])?;
        ensure!(plan.contains(&format!("{GROUP} goes to {}", cluster.name(other))), "{plan}");
        clock::pause(cluster.spec().deadtime * 3)?;
        ensure!(group(cluster, other)?["last_move"].is_null(), "unexpected transition");

        let start_ns = clock::now_ns();
        let report = cluster.agent(holder)?.cli(&["drill", GROUP])?;
        let served: Vec<usize> = observer.tenures(start_ns).iter().map(|tenure| tenure.node).collect();
        ensure!(served == [holder, other, holder], "{served:?} served one after the other");
        ensure!(report.contains("The cluster is healthy, and all groups are back"), "{report}");
        let now = group(cluster, holder)?;
        ensure!(now["owner"] == cluster.name(holder) && now["taken_over"] == false, "{now}");

        // The reported outage matches what clients saw: from the start of the drill until the others declared
        // the node dead.
        let waited = cluster.client().longest_gap(start_ns).context("no node answers")?.ms();
        let reported = ms_after(&report, &format!("{} served it after", cluster.name(other)))?;
        println!("{report}\nclients waited for {waited:.0} ms");
        let deadtime = clock::ms_between(0, clock::ns(cluster.spec().deadtime));
        ensure!(waited.min(reported) > deadtime / 2.0 && (waited - reported).abs() < SLACK_MS, "{waited} ms");

        wait_healthy(cluster)?;
        for node in 0..cluster.spec().nodes {
            let expected = format!("ran `xbeat drill` on {}", cluster.name(holder));
            clock::wait_every(POLL_INTERVAL, "the cause", TIMEOUT, || {
                let why = why(cluster, node, holder)?["why"].to_string();
                Ok(why.contains(&expected).then_some(()))
            })
            .with_context(|| format!("{} reports {:?}", cluster.name(node), why(cluster, node, holder)))?;
        }
        cluster.wait_why(other, "failed it back")
    })
}

/// A drill that runs in the background.
struct Running(Child);

impl Running {
    fn start(cluster: &Cluster, node: usize, arguments: &[&str]) -> Result<Self> {
        let mut command = Command::new(xbeat_binary()?);
        command
            .args(["drill", GROUP])
            .args(arguments)
            .arg("--config")
            .arg(cluster.agent(node)?.config_path());
        let child =
            command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().context("cannot run xbeat")?;
        Ok(Self(child))
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill(Pid::from_raw(self.0.id().try_into()?), signal)?)
    }

    /// Waits until the command has succeeded. Returns its output.
    fn finish(mut self) -> Result<String> {
        let ended = clock::wait_for("the end of the drill", TIMEOUT, || Ok(self.0.try_wait()?))?;
        let mut output = String::new();
        self.0.stdout.take().context("it was read")?.read_to_string(&mut output)?;
        ensure!(ended.success(), "{ended}: {output}");
        Ok(output)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The process may have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn drill_recovers_if_the_command_or_the_agent_is_killed() -> Result<()> {
    scenario(Spec::with_witness(), |cluster| {
        let holder = cluster.start()?;
        for agent_dies in [false, true] {
            let other = cluster.other(holder);
            wait_healthy(cluster)?;
            let command = Running::start(cluster, holder, &[])?;
            cluster.wait_state(other, holder, "dead", TIMEOUT)?;
            drop(command);
            if agent_dies {
                cluster.kill_agent(holder)?;
                cluster.start_agent(holder)?;
            }
            cluster.wait_service_from(other, TIMEOUT)?;
            let back = clock::wait_every(POLL_INTERVAL, "the failback", TIMEOUT, || {
                // The agent of the holder may still be starting.
                let found = group(cluster, other)?;
                Ok((found["owner"] == cluster.name(holder) && found["taken_over"] == false).then_some(()))
            });
            back.with_context(|| format!("{:?}", group(cluster, other)))?;
            cluster.wait_service_from(holder, TIMEOUT)?;
        }
        Ok(())
    })
}

#[test]
fn drill_pins_a_group_again_that_has_failed_back_by_itself() -> Result<()> {
    scenario(Spec { reachtime: Duration::from_secs(1), ..Spec::with_witness() }, |cluster| {
        for node in 0..cluster.spec().nodes {
            cluster
                .edit_config(node, |text| text.replace("auto_failback = false", "auto_failback = true"))?;
        }
        cluster.start()?;
        let (preferred, other) = (0, 1);
        cluster.agent(preferred)?.cli(&["takeover", GROUP])?;
        wait_healthy(cluster)?;

        let command = Running::start(cluster, preferred, &[])?;
        cluster.wait_service_from(other, TIMEOUT)?;
        command.signal(Signal::SIGSTOP)?;
        cluster.wait_service_from(preferred, TIMEOUT)?;
        command.signal(Signal::SIGCONT)?;
        let report = command.finish()?;
        let now = group(cluster, preferred)?;
        ensure!(now["owner"] == cluster.name(preferred) && now["taken_over"] == true, "{report}{now}");
        Ok(())
    })
}

/// Runs the command on a terminal with this input, and returns its output.
fn run_on_terminal(cluster: &Cluster, node: usize, typed: &str) -> Result<String> {
    let config = cluster.agent(node)?.config_path();
    let command = format!("{} drill {GROUP} --config {}", xbeat_binary()?.display(), config.display());
    let mut script = Command::new("script");
    script.args(["-qec", &command, "/dev/null"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut terminal = script.spawn().context("cannot run script (package bsdutils)")?;
    terminal.stdin.as_mut().context("no terminal")?.write_all(typed.as_bytes())?;
    Ok(String::from_utf8_lossy(&terminal.wait_with_output()?.stdout).into_owned())
}

#[test]
fn drill_requires_confirmation_and_a_healthy_cluster() -> Result<()> {
    scenario(Spec::with_witness(), |cluster| {
        let holder = cluster.start()?;
        wait_healthy(cluster)?;
        let expect = |cluster: &Cluster, arguments: &[&str], expected: &str| {
            for dry in [&[][..], &["--dry"]] {
                let text = refusal(cluster, holder, &[arguments, dry].concat())?;
                ensure!(text.contains(expected), "{text}");
            }
            Ok(())
        };
        let prompted = run_on_terminal(cluster, holder, "n\n")?;
        ensure!(
            prompted.contains(&format!("Simulate a failure of {} now? [y/N]", cluster.name(holder)))
                && prompted.contains("nothing was changed"),
            "{prompted}"
        );
        cluster.agent(holder)?.cli(&["maintenance", "on"])?;
        expect(cluster, &[], "Maintenance mode is on")?;
        cluster.agent(holder)?.cli(&["maintenance", "off"])?;
        wait_healthy(cluster)?;
        expect(cluster, &["--power"], "on another node")?;
        let text = refusal(cluster, WITNESS, &["--power"])?;
        ensure!(text.contains("it has no [[fence]]"), "{text}");
        cluster.kill_agent(WITNESS)?;
        cluster.wait_state(holder, WITNESS, "dead", TIMEOUT)?;
        expect(cluster, &[], "gamma is down")?;
        ensure!(group(cluster, holder)?["last_move"].is_null(), "the group failed over despite the refusal");
        cluster.expect_service_from(holder)
    })
}

/// A fence agent for all nodes. It logs each action, and runs a per-node file that kills the node's
/// processes.
const DEVICE: &str = r#"#!/bin/sh
while read -r line; do case $line in action=*) action=${line#*=} ;; nodename=*) node=${line#*=} ;; esac; done
case $action in off) . "$0.$node"; echo "off $node" >>"$0.log" ;; on) echo "on $node" >>"$0.log" ;; esac
"#;

/// Configuration of an exclusive service and a fence device.
const EXCLUSIVE: &str = r#"
[[group.resource]]
type = "lsb"
service = "HERE/sleeper"
exclusive = true
[[fence]]
node = "alpha"
agent = "HERE/device"
[[fence]]
node = "beta"
agent = "HERE/device"
[control]"#;

/// Configures the service and the fence device on all nodes. Returns the device.
fn add_service(cluster: &Cluster) -> Result<PathBuf> {
    faulty_programs::install(cluster)?;
    let root = cluster.scratch().root();
    let device = root.join("device");
    fs::write(&device, DEVICE)?;
    let lines = EXCLUSIVE.replace("HERE", &root.display().to_string());
    for node in 0..cluster.spec().nodes {
        cluster.edit_config(node, |text| text.replace("[control]", &lines))?;
    }
    Ok(device)
}

/// Returns a command that kills all processes of a node.
fn power_switch(cluster: &Cluster, node: usize, executor: &ExecutorGuard) -> Result<String> {
    let of_executor = fs::read_to_string(format!("/proc/{}/cgroup", executor.pid()?))?;
    let path = of_executor.lines().find_map(|line| line.strip_prefix("0::/")).context("no cgroup2")?;
    let (agent, cgroup) = (cluster.agent(node)?.pid()?, cgroup2()?.join(path));
    Ok(format!("kill -9 {agent}; echo 1 >'{}/cgroup.kill'", cgroup.display()))
}

#[test]
fn a_machine_with_exclusive_services_is_fenced() -> Result<()> {
    scenario(Spec::with_witness(), |cluster| {
        let executors = (0..cluster.spec().nodes).map(|node| ExecutorGuard::for_agent(cluster.agent(node)?));
        let executors = executors.collect::<Result<Vec<_>>>()?;
        let device = add_service(cluster)?;
        let holder = cluster.start()?;
        let other = cluster.other(holder);
        wait_healthy(cluster)?;
        let refused = refusal(cluster, holder, &[])?;
        ensure!(refused.contains("exclusive") && refused.contains("--power"), "{refused}");
        let plan = cluster.agent(other)?.cli(&["drill", GROUP, "--power", "--dry"])?;
        ensure!(plan.contains(&format!("{} is powered off", cluster.name(holder))), "{plan}");
        let fence_log = || fs::read_to_string(device.with_extension("log")).unwrap_or_default();
        ensure!(fence_log().is_empty(), "{}", fence_log());

        let switch = power_switch(cluster, holder, &executors[holder])?;
        fs::write(device.with_extension(cluster.name(holder)), switch)?;
        let observer = cluster.observer()?;
        let start_ns = clock::now_ns();
        let command = Running::start(cluster, other, &["--power"])?;
        dummy_service::wait(cluster, other, "the other node", |services| services["state"] == "running")?;
        ensure!(fence_log().starts_with(&format!("off {}\n", cluster.name(holder))), "{}", fence_log());
        let why = why(cluster, other, holder)?["why"].to_string();
        ensure!(
            why.contains(&format!("fenced {} with `xbeat drill --power`", cluster.name(holder))),
            "{why}"
        );
        // Simulate the node's reboot.
        cluster.agent_mut(holder)?.reap(TIMEOUT)?;
        cluster.start_agent(holder)?;
        let report = command.finish()?;
        println!("{report}{}", fence_log());
        ensure!(report.contains("The cluster is healthy, and all groups are back"), "{report}");
        let served: Vec<usize> = observer.tenures(start_ns).iter().map(|tenure| tenure.node).collect();
        ensure!(served == [holder, other, holder], "{served:?} served one after the other");
        Ok(())
    })
}

/// Tests that boot machines with systemd.
mod machines {
    use super::*;

    /// The old primary keeps running while the other node serves, and then becomes its replica.
    #[test]
    fn a_database_loses_no_row() -> Result<()> {
        if privileged::skip() {
            return Ok(());
        }
        let pair =
            Databases::pair(postgresql::Settings { synchronous: true, keepalive_ms: 50, deadtime_ms: 1000 })?;
        let holder = pair.wait_healthy()?;
        let writers = Writers::start(pair.machines.client()?, postgresql::ADDRESS)?;
        // The replica reports its state a moment after the primary has seen it connect.
        for node in [1 - holder, holder] {
            let machine = pair.machines.get(node)?;
            clock::wait_for("a healthy cluster", TIMEOUT, || {
                Ok(replicated::has_no_problems(&machine.status()).then_some(()))
            })?;
        }
        writers.speed_up()?;
        let report = pair.machines.get(holder)?.exec(&["xbeat", "drill", postgresql::GROUP]);
        let report = report.with_context(|| pair.describe())?;
        ensure!(
            report.contains("The cluster is healthy, and all groups are back")
                && pair.wait_healthy()? == holder,
            "{report}"
        );
        writers.wait_written(TIMEOUT)?;
        let (written, lost) = (writers.count(), writers.lost(|| numbers(pair.machines.get(holder)?))?);
        println!("{report}\n{written} rows, {} lost", lost.len());
        ensure!(written > 50 && lost.is_empty(), "{} of {written} rows are lost", lost.len());
        Ok(())
    }
}
