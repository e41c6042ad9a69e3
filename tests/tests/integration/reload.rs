//! Tests `xbeat reload`: what it reports for a harmful change, and what `status` shows while a changed file
//! is not reloaded.

use std::fs;
use std::time::Duration;

use agent_tests::lab::executor::ExecutorGuard;
use agent_tests::lab::upgrade::{copy_binary, replace_binary};
use agent_tests::lab::{Cluster, GROUP, Nodes as _, Spec, TIMEOUT, clock, dummy_service, scenario};
use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

const GAMMA: usize = 2;

/// Only `alpha` can serve. The long deadtime lets `gamma` stall for a while.
fn one() -> Spec {
    let (deadtime, initdead) = (Duration::from_secs(20), Duration::from_secs(30));
    Spec { witnesses: 2, deadtime, initdead, ..Spec::with_witness() }
}

/// `gamma` hangs from the moment at which `alpha` has handed its state to the next process.
fn hang_at_restart(cluster: &mut Cluster) -> Result<()> {
    let binary = cluster.scratch().root().join("xbeat");
    copy_binary(&binary.with_extension("copy"))?;
    let script = format!(
        "#!/bin/sh\ncase \"$*\" in *--awaits-state*) echo ready; read line; kill -STOP $(cat {0}.gamma); exit ;; esac\n\
         exec {0}.copy \"$@\"\n",
        binary.display()
    );
    replace_binary(&binary, script.as_bytes())?;
    cluster.agent_mut(0)?.set_binary(&binary);
    Ok(())
}

fn wait_status(cluster: &Cluster, what: &str, fits: impl Fn(&Value) -> bool) -> Result<Value> {
    clock::wait_for(what, TIMEOUT, || Ok(Some(cluster.agent(0)?.status()?).filter(&fits)))
}

/// `gamma` had the same file until now, so it has yet to report its own, and `alpha` adds its virtual IP only
/// then. By that time the service has failed.
#[test]
fn a_group_whose_first_service_does_not_start_is_reported_as_unserved() -> Result<()> {
    scenario(one(), |cluster| {
        hang_at_restart(cluster)?;
        cluster.start()?;
        let _executor = ExecutorGuard::for_agent(cluster.agent(0)?)?;
        dummy_service::add(cluster, 0)?;
        cluster.edit_config(0, |text| text.replace("exclusive = true", "exclusive = false"))?;
        let script = dummy_service::script(cluster, 0)?;
        replace_binary(
            &script,
            dummy_service::SCRIPT.replace("start) ", "start) echo no such file >&2; exit 1; ").as_bytes(),
        )?;

        let gamma = cluster.agent(GAMMA)?.pid()?;
        fs::write(cluster.scratch().root().join("xbeat.gamma"), gamma.to_string())?;
        cluster.agent(0)?.cli(&["reload"])?;
        wait_status(cluster, "the service to fail while the lease is held", |status| {
            let group = &status["groups"][0];
            group["services"]["state"] == "failed" && group["lease_ms"].is_u64()
        })?;
        cluster.agent(GAMMA)?.signal(Signal::SIGCONT)?;

        let alarm = json!({ "kind": "unserved", "name": "web" });
        let status = wait_status(cluster, "an alarm", |status| {
            status["alarms"].as_array().is_some_and(|alarms| alarms.contains(&alarm))
        })?;
        ensure!(status["groups"][0]["state"] == "starting", "{status}");
        clock::wait_for("clients to get no answer", TIMEOUT, || {
            Ok(cluster.expect_service_from(0).is_err().then_some(()))
        })?;

        replace_binary(&script, dummy_service::SCRIPT.as_bytes())?;
        cluster.agent(0)?.cli(&["cleanup", "web"])?;
        cluster.wait_service_from(0, TIMEOUT)?;
        wait_status(cluster, "no alarm", |status| status["alarms"] == json!([]))?;
        Ok(())
    })
}

#[test]
fn a_pending_configuration_change_is_reported() -> Result<()> {
    scenario(Spec::with_witness(), |cluster| {
        cluster.start()?;
        // A command finds the socket in the file, as long as that can be read.
        let socket = cluster.agent(0)?.directory().join("xbeat.sock").display().to_string();
        let unread = |cluster: &Cluster| -> Result<Value> {
            let status = cluster.agent(0)?.cli(&["status", "--json", "--socket", &socket])?;
            Ok(serde_json::from_str::<Value>(&status)?["process"]["unread"].take())
        };
        cluster.edit_config(0, |text| text + "# a comment\n")?;
        ensure!(unread(cluster)? == json!([]), "a comment changes nothing");
        cluster.edit_config(0, |text| text + "[[hook]]\nrun = \"/bin/true\"\n")?;
        let status = cluster.agent(0)?.status()?;
        ensure!(status["process"]["unread"][0]["parts"] == json!(["hooks"]), "{status}");
        ensure!(status["problems"].to_string().contains("Run `xbeat push`"), "{status}");
        let output = cluster.agent(0)?.cli(&["reload", "--wait"])?;
        ensure!(output.contains("serves and votes as well as before"), "{output}");
        ensure!(unread(cluster)? == json!([]), "the file was reloaded");

        cluster.edit_config(0, |text| text + "nonsense\n")?;
        let found = unread(cluster)?;
        ensure!(found[0]["error"].as_str().is_some_and(|error| error.contains("1 error")), "{found}");
        cluster.edit_config(0, |text| text.replace("nonsense\n", ""))?;
        ensure!(unread(cluster)? == json!([]), "the file was reverted");

        let keys = cluster.agent(0)?.directory().join("keys.toml");
        fs::write(&keys, cluster.keys().to_owned() + "# a comment\n")?;
        ensure!(unread(cluster)?[0]["file"] == json!(keys.display().to_string()), "{}", unread(cluster)?);
        cluster.agent(0)?.cli(&["reload"])?;
        ensure!(unread(cluster)? == json!([]), "the keys were read");
        Ok(())
    })
}

/// The other node takes the group over, since the service fails here. Then this node could not serve it any more.
#[test]
fn reload_wait_reports_regressions() -> Result<()> {
    scenario(Spec::with_witness(), |cluster| {
        let executors = (0..cluster.spec().nodes).map(|node| ExecutorGuard::for_agent(cluster.agent(node)?));
        let _executors = executors.collect::<Result<Vec<_>>>()?;
        let holder = cluster.start()?;
        dummy_service::add(cluster, holder)?;
        cluster.edit_config(holder, |text| text.replace("exclusive = true", "exclusive = false"))?;
        let broken = dummy_service::SCRIPT.replace("start) ", "start) echo no such file >&2; exit 1; ");
        replace_binary(&dummy_service::script(cluster, holder)?, broken.as_bytes())?;
        let refused = cluster.agent(holder)?.cli(&["reload", "--wait"]);
        let refused = refused.err().context("no regression was reported")?.to_string();
        let expected = format!("{GROUP} fails on {}", cluster.name(holder));
        ensure!(refused.contains(&expected) && refused.contains("no such file"), "{refused}");
        cluster.wait_service_from(cluster.other(holder), TIMEOUT)
    })
}

/// The other nodes still have the old file, so one of them can serve the address that goes away.
#[test]
fn reload_move_switches_over_and_fails_back() -> Result<()> {
    scenario(Spec::with_witness(), |cluster| {
        let second = "[[group.resource]]\naddress = \"10.77.0.101/24\"\n[control]";
        for node in 0..cluster.spec().nodes {
            cluster.edit_config(node, |text| text.replace("[control]", second))?;
        }
        let (first, holder) = (cluster.start()?, 0);
        // Not `start_on`: the test shows that the group comes back without `takeover`.
        if first != holder {
            cluster.agent(first)?.cli(&["standby", GROUP])?;
            cluster.wait_service_from(holder, TIMEOUT)?;
        }
        let (events, start_ns) = (cluster.events(cluster.other(holder))?, clock::now_ns());
        cluster.edit_config(holder, |text| text.replace(second, "[control]"))?;
        let refused = cluster.agent(holder)?.cli(&["reload"]).err().context("the address is served")?;
        ensure!(refused.to_string().contains("xbeat reload --move"), "{refused}");
        let process = cluster.agent(holder)?.status()?["process"]["started_ns"].take();

        let output = cluster.agent(holder)?.cli(&["reload", "--move"])?;
        ensure!(output.contains("serves and votes as well as before"), "{output}");
        let status = cluster.agent(holder)?.status()?;
        ensure!(status["process"]["started_ns"] != process, "{status}");
        let group = &status["groups"][0];
        ensure!(group["owner"] == cluster.name(holder) && group["taken_over"] == false, "{group}");
        ensure!(group["addresses"].as_array().is_some_and(|addresses| addresses.len() == 1), "{group}");
        cluster.wait_service_from(holder, TIMEOUT)?;
        let other = cluster.name(cluster.other(holder));
        let served = [("event", "group"), ("to", "serving"), ("owner", other)];
        events.wait(start_ns, &served, TIMEOUT).context("the group has not moved")?;
        let dead = events.find(start_ns, &[("event", "peer"), ("to", "dead")]);
        ensure!(dead.is_none(), "a switchover waited for the deadtime: {dead:?}");
        cluster.wait_why(cluster.other(holder), "changed the configuration")
    })
}
