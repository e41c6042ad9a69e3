//! Runs the queries of the Grafana dashboard against a cluster with a health check and a replicated database.

use agent_tests::lab::netns::Netns;
use agent_tests::lab::postgresql::{Databases, Settings};
use agent_tests::lab::scratch::Scratch;
use agent_tests::lab::{TIMEOUT, clock};
use agent_tests::privileged;
use anyhow::{Context as _, Result};
use serde_json::Value;

use super::{POLL_INTERVAL, Prometheus, WITNESS, query_on};

const DASHBOARD: &str = include_str!("../../../../configs/grafana-dashboard.json");
const ADD_METRICS: &str = r#"cat >>/etc/xbeat/xbeat.toml <<'END'
[[group.check]]
type = "exec"
run = ["/usr/bin/true"]
[metrics]
listen = "0.0.0.0:9694"
END
xbeat reload"#;

/// A query, with the title of its panel and the labels in its legend.
struct Target {
    panel: String,
    expression: String,
    labels: Vec<String>,
}

fn targets() -> Result<Vec<Target>> {
    let dashboard: Value = serde_json::from_str(DASHBOARD)?;
    let mut targets = Vec::new();
    for panel in dashboard["panels"].as_array().context("no panels")? {
        for target in panel["targets"].as_array().into_iter().flatten() {
            let legend = target["legendFormat"].as_str().context("no legend")?.split("{{").skip(1);
            targets.push(Target {
                panel: panel["title"].as_str().context("no title")?.to_owned(),
                expression: target["expr"].as_str().context("no query")?.replace("$cluster", ".*"),
                labels: legend.filter_map(|rest| Some(rest.split_once("}}")?.0.to_owned())).collect(),
            });
        }
    }
    Ok(targets)
}

/// Waits until a query finds a series, and returns its labels.
fn wait_for_series(client: &Netns, expression: &str) -> Result<Value> {
    clock::wait_every(POLL_INTERVAL, expression, TIMEOUT, || Ok(query_on(client, expression)?.pop()))
}

#[test]
fn every_panel_has_data_and_the_first_two_follow_an_outage() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut databases =
        Databases::pair(Settings { synchronous: true, keepalive_ms: 100, deadtime_ms: 1000 })?;
    (0..=WITNESS).try_for_each(|node| databases.machines.sh(node, ADD_METRICS).map(drop))?;
    let (targets, scratch) = (targets()?, Scratch::new()?);
    let client = databases.machines.client()?;
    let _prometheus = Prometheus::start_on(client, WITNESS + 1, scratch.root())?;
    for Target { panel, expression, labels } in &targets {
        // Some panels show only what is not zero.
        let series = wait_for_series(client, expression.trim_end_matches(" > 0"))?;
        assert!(labels.iter().all(|label| series[label].is_string()), "{panel}: {labels:?} in {series}");
    }

    let [served, problems, ..] = &targets[..] else { panic!("too few panels") };
    assert_eq!([&served.panel, &problems.panel], ["Served", "Problems"]);
    wait_for_series(client, &format!("({}) == 1", served.expression))?;
    databases.machines.cut_power(WITNESS)?;
    let node_down = format!(r#"({}) and on (code) xbeat_problem{{code="node_down"}}"#, problems.expression);
    wait_for_series(databases.machines.client()?, &node_down)?;
    (0..WITNESS).try_for_each(|node| databases.machines.cut_power(node).map(drop))?;
    wait_for_series(databases.machines.client()?, &format!("({}) == -1", served.expression)).map(drop)
}
