//! Tests the documented form of `status`, `events --follow --json` and `/metrics`, and the agent's resource
//! usage.

use std::time::Duration;

use agent_tests::lab::failover::{Kill, fail_over};
use agent_tests::lab::{Cluster, GROUP, Spec, TIMEOUT, clock, control, process, scenario};
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

/// Checks that a value is an object with at least these keys.
fn expect_keys(value: &Value, keys: &[&str]) -> Result<()> {
    let object = value.as_object().with_context(|| format!("not an object: {value}"))?;
    for key in keys {
        ensure!(object.contains_key(*key), "{key} is missing in {value}");
    }
    Ok(())
}

fn expect_one_of(value: &Value, allowed: &[&str]) -> Result<()> {
    ensure!(value.as_str().is_some_and(|text| allowed.contains(&text)), "{value} is none of {allowed:?}");
    Ok(())
}

#[test]
fn status_and_metrics_match_the_documented_schema() -> Result<()> {
    scenario(Spec::default(), |cluster| {
        let holder = cluster.start()?;
        clock::wait_until("loss and round trip to be known", || {
            let link = cluster.link(holder, cluster.other(holder), 0)?;
            Ok(link["loss"].is_number() && link["rtt_us"].is_number())
        })?;
        check_status(cluster, holder)?;
        let text = cluster.agent(holder)?.cli(&["status"])?;
        for wanted in [cluster.name(0), cluster.name(1), GROUP, "10.77.0.100"] {
            ensure!(text.contains(wanted), "{wanted} is missing in:\n{text}");
        }

        let metrics = cluster.metrics(holder)?;
        ensure!(metrics.text.trim_end().ends_with("# EOF"), "not OpenMetrics:\n{}", metrics.text);
        for name in [
            "xbeat_heartbeats_sent_total",
            "xbeat_heartbeats_received_total",
            "xbeat_peer_state",
            "xbeat_peer_last_heard_age_seconds",
            "xbeat_detection_overshoot_seconds_count",
            "xbeat_wakeup_lateness_seconds_count",
            "xbeat_takeover_duration_seconds_count",
            "xbeat_receive_mode",
            "xbeat_build_info",
        ] {
            ensure!(metrics.has(name, &[]), "{name} is missing in:\n{}", metrics.text);
        }

        // A command's effect is visible as soon as it has been answered.
        for on in [true, false].repeat(20) {
            let answer = request(cluster, holder, &format!("{{\"command\":\"maintenance\",\"on\":{on}}}"))?;
            ensure!(answer["answer"] == "done", "{answer}");
            let answer = request(cluster, holder, "{\"command\":\"status\"}")?;
            ensure!(answer["status"]["maintenance"] == on, "maintenance was set to {on}, and is not shown");
        }

        // A virtual IP that is deleted externally is restored.
        let events = cluster.events(holder)?;
        let from_ns = clock::now_ns();
        cluster.host(holder)?.ip("addr del 10.77.0.100/32 dev eth0")?;
        events.wait(from_ns, &[("event", "address"), ("to", "added")], TIMEOUT)?;
        assert_eq!(cluster.nodes_with_vip()?, [holder]);
        cluster.wait_service_from(holder, TIMEOUT)
    })
}

fn check_status(cluster: &Cluster, holder: usize) -> Result<()> {
    let status: Value = serde_json::from_str(&cluster.agent(holder)?.cli(&["status", "--json"])?)?;
    expect_keys(&status, &["node", "cluster", "quorum", "gate", "xdp", "nodes", "groups"])?;
    assert_eq!(status["node"], cluster.name(holder));
    assert_eq!(status["cluster"], cluster.spec().cluster.as_str());
    assert_eq!(status["quorum"], true);
    expect_one_of(&status["gate"], &["kernel", "userspace"])?;
    expect_one_of(&status["xdp"]["eth0"], &["native", "generic", "tcx", "socket"])?;
    let nodes = status["nodes"].as_array().context("nodes is not a list")?;
    assert_eq!(nodes.len(), 2);
    for node in nodes {
        expect_keys(node, &["name", "state", "witness", "incarnation", "last_heard_ms", "links"])?;
        assert_eq!((&node["state"], &node["witness"]), (&"up".into(), &false.into()));
    }
    let peer = &nodes[cluster.other(holder)];
    assert!(peer["last_heard_ms"].as_u64().context("no heartbeat received")? < 5_000, "{peer}");
    let link = &peer["links"][0];
    expect_keys(link, &["link", "state", "rtt_us", "loss"])?;
    assert!(link["loss"].as_f64().context("loss is not a number")? < 0.5, "{link}");
    let group = &status["groups"][0];
    expect_keys(group, &["name", "state", "owner", "epoch", "lease_ms"])?;
    assert_eq!((&group["name"], &group["state"]), (&GROUP.into(), &"serving".into()));
    assert_eq!(group["owner"], cluster.name(holder));
    assert_eq!(cluster.agent(cluster.other(holder))?.status()?["groups"][0]["state"], "stopped");
    Ok(())
}

/// Sends a request on the control socket, and returns the response.
fn request(cluster: &Cluster, node: usize, line: &str) -> Result<Value> {
    control::request(&cluster.agent(node)?.socket(), line)
}

#[test]
fn events_match_the_documented_schema() -> Result<()> {
    const KNOWN: [&str; 16] = [
        "peer",
        "link",
        "group",
        "moved",
        "outage",
        "lease",
        "gate",
        "vote",
        "address",
        "interface",
        "line",
        "node",
        "fence",
        "ping",
        "config",
        "self",
    ];
    scenario(Spec::default(), |cluster| {
        let holder = cluster.start()?;
        let survivor = cluster.other(holder);
        let events = cluster.events(survivor)?;
        let from_ns = fail_over(cluster, holder, survivor, Kill::Both, &events, TIMEOUT)?.fault_ns;
        for (fields, keys) in [
            (&[("event", "peer"), ("to", "dead")][..], &["t_ns", "peer", "from", "to", "silent_ms"][..]),
            (&[("event", "link"), ("to", "dead")], &["t_ns", "peer", "link", "from", "to"]),
            (&[("event", "group"), ("to", "serving")], &["t_ns", "group", "from", "to", "owner", "epoch"]),
            (&[("event", "address"), ("to", "added")], &["t_ns", "address"]),
            (&[("event", "address"), ("to", "announced")], &["t_ns", "address"]),
        ] {
            expect_keys(&events.wait(from_ns, fields, TIMEOUT)?.value, keys)?;
        }
        let dead = events
            .find(from_ns, &[("event", "peer"), ("to", "dead")])
            .context("no event for the dead peer")?;
        let silent_ms = dead.value["silent_ms"].as_u64().context("silent_ms is not a number")?;
        assert!(u128::from(silent_ms) >= cluster.spec().deadtime.as_millis(), "{dead:?}");
        assert_eq!(events.malformed(), Vec::<String>::new());
        let until_ns = clock::now_ns();
        for event in events.since(0) {
            assert!(event.at_ns <= until_ns, "an event from the future: {event:?}");
            assert!(event.text("event").is_some_and(|name| KNOWN.contains(&name)), "{event:?}");
        }
        Ok(())
    })
}

/// Timing-sensitive tests, which run alone.
mod timing {
    use super::*;
    use crate::attach::wait_for_heartbeats_without_wakeup;

    /// Steady heartbeats cause no wake-ups, and cost next to nothing.
    #[test]
    fn an_idle_agent_uses_little_cpu_and_memory() -> Result<()> {
        scenario(Spec { keepalive: Duration::from_millis(10), ..Spec::default() }, |cluster| {
            let holder = cluster.start()?;
            clock::pause(Duration::from_secs(1))?;
            let pid = cluster.agent(holder)?.pid()?;
            let (before, before_ns, from_ns) =
                (cluster.metrics(holder)?, process::run_time_ns(pid)?, clock::now_ns());
            clock::pause(Duration::from_secs(3))?;
            let span_ns = clock::now_ns() - from_ns;
            let (used_ns, after) = (process::run_time_ns(pid)? - before_ns, cluster.metrics(holder)?);
            let increase = |name: &str| after.sum(name, &[]) - before.sum(name, &[]);
            assert!(increase("xbeat_heartbeats_received_total") > 100.0, "positive control: {}", after.text);
            // A busy loop would use a whole core. The limit is loose, because this is an unoptimized build.
            assert!(used_ns > 0, "it must have run");
            assert!(used_ns * 4 < span_ns, "{} % of a core", used_ns * 100 / span_ns);
            // Excludes the binary itself, which is several times larger than a release build.
            let allocated = process::anonymous_kib(pid)?;
            assert!((1024..24 * 1024).contains(&allocated), "{allocated} KiB");
            wait_for_heartbeats_without_wakeup(cluster, holder, 300.0)
        })
    }
}
