//! The demo's result, and its JSON form. The JSON is a public interface: `cargo xtask demo --json` prints it.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use super::Options;
use crate::client::Gap;
use crate::clock::ms_between;
use crate::cluster::Cluster;
use crate::failover::Stages;

/// The mode in which heartbeats are received, by node and interface.
pub(super) type Modes = BTreeMap<String, BTreeMap<String, String>>;

#[derive(Clone, Debug)]
pub struct Report {
    pub holder_before: &'static str,
    pub holder_after: &'static str,
    pub holder_healed: &'static str,
    pub(super) modes: Modes,
    pub options: Options,
    pub stages: Stages,
    /// The client's longest gap during recovery.
    pub healed_gap: Option<Gap>,
}

impl Report {
    pub fn to_json(&self) -> String {
        let stages = &self.stages;
        let between = |from, to| round(ms_between(from, to));
        let answered_ns = stages.gap.first.answered_ns;
        json!({
            "holder_before": self.holder_before,
            "holder_after": self.holder_after,
            "holder_healed": self.holder_healed,
            "keepalive_ms": round(self.options.keepalive.as_secs_f64() * 1e3),
            "deadtime_ms": round(self.options.deadtime.as_secs_f64() * 1e3),
            "kill": self.options.kill.label(),
            "unprivileged": self.options.unprivileged,
            "modes": self.modes,
            // Each stage is measured from the end of the previous one.
            "stages_ms": {
                "last_heartbeat_to_dead": between(stages.last_heartbeat_ns, stages.dead_ns),
                "dead_to_address": between(stages.dead_ns, stages.added_ns),
                "address_to_announced": between(stages.added_ns, stages.garp_ns),
                "announced_to_answer": between(stages.garp_ns, answered_ns),
                "total": between(stages.last_heartbeat_ns, answered_ns),
            },
            "overshoot_ms": round(stages.overshoot_ms(self.options.deadtime)),
            "gap_ms": round(stages.gap.ms()),
            // A report exists only if the cluster has recovered.
            "healed": true,
            "healed_gap_ms": self.healed_gap.map(|gap| round(gap.ms())),
        })
        .to_string()
    }
}

fn round(ms: f64) -> f64 {
    (ms * 1e3).round() / 1e3
}

pub(super) fn modes(cluster: &Cluster) -> Result<Modes> {
    let mut modes = Modes::new();
    for node in 0..cluster.spec().nodes {
        let status = cluster.agent(node)?.status()?;
        let interfaces =
            status.get("xdp").and_then(Value::as_object).context("status lists no interfaces")?;
        let by_interface = interfaces
            .iter()
            .map(|(interface, mode)| (interface.clone(), mode.as_str().unwrap_or("unknown").to_owned()));
        modes.insert(cluster.name(node).to_owned(), by_interface.collect());
    }
    Ok(modes)
}
