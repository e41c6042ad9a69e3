//! Takes a cluster of the last release and one of this release through the same states, and compares what
//! programs read from each node: every series of `/metrics`, and every field of `status --json`.
//!
//! This release must have all of them, with the same values. Measurements and texts need only the same type.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use agent_tests::lab::agent::xbeat_binary;
use agent_tests::lab::executor::ExecutorGuard;
use agent_tests::lab::upgrade::{last_release, replace_binary};
use agent_tests::lab::{Cluster, Spec, TIMEOUT, Xdp, clock, scenario};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

const ALPHA: usize = 0;
const BETA: usize = 1;
const GAMMA: usize = 2;

/// The endings of the series whose values are measured.
const MEASURED_SERIES: [&str; 6] = ["_total", "_seconds", "_ratio", "_bucket", "_sum", "_count"];
/// The endings of the fields whose values are measured, or differ between runs or releases.
const MEASURED_FIELDS: [&str; 12] = [
    "_ms",
    "_us",
    "_ns",
    ".loss",
    ".pid",
    ".epoch",
    ".incarnation",
    ".at",
    ".index",
    ".version",
    ".commit",
    ".run",
];
/// The fields with text for people, which may change.
const TEXTS: [&str; 12] = [
    "problems",
    "message",
    "remedy",
    "reason",
    "why",
    "stop_warning",
    "failure",
    "obstacle",
    "detail",
    "down",
    "maintenance_since",
    "since",
];
/// The fields that exist only if a timer or a stray packet happened to set them.
const INCIDENTAL: [&str; 4] = ["late", "gate_drops", "rejected", "last_refused"];

/// The values of all running nodes, by node and series or field.
type Outputs = BTreeMap<String, String>;

struct State {
    name: &'static str,
    enter: fn(&mut Cluster) -> Result<()>,
    /// The nodes that run in this state.
    nodes: &'static [usize],
    /// Returns whether a node's status shows the state.
    is_reached: fn(&Value) -> bool,
}

const ALL: &[usize] = &[ALPHA, BETA, GAMMA];
/// Each state follows from the previous one.
const STATES: [State; 8] = [
    State {
        name: "healthy",
        enter: |cluster| cluster.start_on(BETA).and_then(|()| cluster.move_all_to(ALPHA)),
        nodes: ALL,
        is_reached: is_healthy,
    },
    State {
        name: "maintenance",
        enter: |cluster| cluster.agent(ALPHA)?.cli(&["maintenance", "on"]).map(drop),
        nodes: ALL,
        is_reached: |status| status["maintenance"] == true,
    },
    State {
        name: "after maintenance",
        enter: |cluster| cluster.agent(ALPHA)?.cli(&["maintenance", "off"]).map(drop),
        nodes: ALL,
        is_reached: is_healthy,
    },
    State {
        name: "service dead on the standby",
        enter: |cluster| Ok(fs::remove_file(service(cluster, BETA)?)?),
        nodes: ALL,
        is_reached: |status| status["groups"][0]["failing"][0] == "beta",
    },
    State {
        name: "service dead everywhere",
        enter: |cluster| Ok(fs::remove_file(service(cluster, ALPHA)?)?),
        nodes: ALL,
        is_reached: has_failed,
    },
    State {
        name: "repaired",
        enter: |cluster| {
            fs::write(service(cluster, ALPHA)?, "")?;
            clock::wait_until("alpha's check", || Ok(!has_failed(&cluster.agent(ALPHA)?.status()?)))?;
            Ok(fs::write(service(cluster, BETA)?, "")?)
        },
        nodes: ALL,
        is_reached: is_healthy,
    },
    State {
        name: "witness stopped",
        enter: |cluster| cluster.agent_mut(GAMMA)?.stop(TIMEOUT),
        nodes: &[ALPHA, BETA],
        is_reached: |status| status["nodes"][GAMMA]["state"] == "dead",
    },
    State {
        name: "quorum lost",
        enter: |cluster| cluster.kill_agent(ALPHA),
        nodes: &[BETA],
        is_reached: |status| status["quorum"] == false,
    },
];

fn is_healthy(status: &Value) -> bool {
    status["problems"].as_array().is_some_and(Vec::is_empty)
}

fn has_failed(status: &Value) -> bool {
    status["groups"][0]["progress"] == "failed"
}

/// Returns the file without which a node's health check fails.
fn service(cluster: &Cluster, node: usize) -> Result<PathBuf> {
    Ok(cluster.agent(node)?.directory().join("service-runs"))
}

/// Takes a cluster of `release` through [`STATES`], and calls `inspect` with the index of each.
fn run_states(release: &Path, mut inspect: impl FnMut(&Cluster, usize) -> Result<()>) -> Result<()> {
    // The realtime class would depend on the bandwidth that other tests leave, and `xdp = "auto"` on the release.
    scenario(Spec { realtime: false, xdp: Xdp::Native, ..Spec::with_witness() }, |cluster| {
        // All nodes need the same command, so the script finds its node by the address.
        let script = cluster.scratch().root().join("service-runs");
        let text = "#!/bin/sh\ncase $(ip -4 -o address show eth0) in *10.77.0.1/*) n=alpha ;; *) n=beta ;; esac\n\
                    test -e \"${0%/*}/$n/service-runs\"\n";
        replace_binary(&script, text.as_bytes())?;
        let check =
            format!("[[group.check]]\ntype = \"exec\"\nrun = {script:?}\ntimeout = \"10s\"\n[control]");
        let mut executors = Vec::new();
        for node in ALL.iter().copied() {
            executors.push(ExecutorGuard::for_agent(cluster.agent(node)?)?);
            fs::write(service(cluster, node)?, "")?;
            cluster.edit_config(node, |text| text.replace("[control]", &check))?;
            cluster.agent_mut(node)?.set_binary(release);
        }
        for (index, state) in STATES.iter().enumerate() {
            (state.enter)(cluster)?;
            for node in state.nodes {
                clock::wait_until(state.name, || Ok((state.is_reached)(&cluster.agent(*node)?.status()?)))?;
            }
            inspect(cluster, index).with_context(|| format!("{}, with {}", state.name, release.display()))?;
        }
        Ok(())
    })
}

fn read_outputs(cluster: &Cluster, state: &State) -> Result<Outputs> {
    let root = cluster.scratch().root().display().to_string();
    let mut outputs = Outputs::new();
    for node in state.nodes.iter().copied() {
        let status = serde_json::to_string(&cluster.agent(node)?.status()?)?.replace(&root, "");
        add_fields(cluster.name(node), &serde_json::from_str(&status)?, &mut outputs);
        add_series(&cluster.metrics(node)?.text.replace(&root, ""), &mut outputs);
    }
    Ok(outputs)
}

fn add_series(text: &str, outputs: &mut Outputs) {
    for (series, value) in
        text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| line.rsplit_once(' '))
    {
        let is_retired = |code: &&str| series.contains(&format!("code=\"{code}\""));
        if value == "0.0" && test_support::RETIRED_CODES.iter().any(is_retired) {
            continue;
        }
        let (name, _) = series.split_once('{').unwrap_or((series, ""));
        let is_measured = MEASURED_SERIES.iter().any(|ending| name.ends_with(ending));
        // The last labels of the `_info` series name the release.
        let (series, _) = series.split_once(",version=").unwrap_or((series, ""));
        outputs.insert(series.to_owned(), if is_measured { "a number" } else { value }.to_owned());
    }
}

fn add_fields(path: &str, value: &Value, outputs: &mut Outputs) {
    let is_measured = MEASURED_FIELDS.iter().any(|ending| path.ends_with(ending));
    let is_text = path.split('.').any(|field| TEXTS.contains(&field));
    let text = match value {
        Value::Object(fields) => {
            for (name, field) in fields.iter().filter(|(name, _)| !INCIDENTAL.contains(&name.as_str())) {
                add_fields(&format!("{path}.{name}"), field, outputs);
            }
            "an object".to_owned()
        }
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                add_fields(&format!("{path}.{index}"), item, outputs);
            }
            format!("{} items", items.len())
        }
        Value::Number(_) if is_measured => "a number".to_owned(),
        Value::String(_) if is_measured || is_text => "a string".to_owned(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value.to_string(),
    };
    outputs.insert(path.to_owned(), text);
}

/// Returns the outputs once they have not changed for three deadtimes, in which all reports have arrived.
fn settled_outputs(cluster: &Cluster, state: &State) -> Result<Outputs> {
    let mut previous = Outputs::new();
    let mut changes = Vec::new();
    let settled = clock::wait_every(cluster.spec().deadtime * 3, "the outputs to settle", TIMEOUT, || {
        let outputs = read_outputs(cluster, state)?;
        changes = differences(&previous, &outputs);
        let is_settled = outputs == previous;
        previous = outputs;
        Ok(is_settled.then_some(()))
    });
    settled.map(|()| previous).with_context(|| changes.join("\n"))
}

/// Describes each value of `old` that `new` lacks or has changed.
fn differences(old: &Outputs, new: &Outputs) -> Vec<String> {
    let changed = old.iter().filter(|(key, value)| new.get(*key) != Some(value));
    changed.map(|(key, value)| format!("{key} was {value}, is {:?}", new.get(key))).collect()
}

#[test]
fn series_and_fields_keep_the_values_of_the_last_release() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut expected = Vec::new();
    run_states(&last_release()?, |cluster, index| {
        expected.push(settled_outputs(cluster, &STATES[index])?);
        Ok(())
    })?;
    let mut changes = Vec::new();
    run_states(&xbeat_binary()?, |cluster, index| {
        let state = &STATES[index];
        println!("{}: {} values", state.name, expected[index].len());
        let found = differences(&expected[index], &settled_outputs(cluster, state)?);
        changes.extend(found.iter().map(|change| format!("{}: {change}", state.name)));
        Ok(())
    })?;
    ensure!(changes.is_empty(), "{}", changes.join("\n"));
    Ok(())
}
