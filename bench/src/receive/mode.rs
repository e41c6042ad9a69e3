//! Starts a cluster in one receive mode.

use std::time::Duration;

use agent_config::settings::ReceiveMode;
use agent_tests::lab::config::Policy;
use agent_tests::lab::{Cluster, Spec, Xdp};
use anyhow::{Result, ensure};

use crate::usage::Node;

pub(super) const MODES: [ReceiveMode; 3] = [ReceiveMode::Native, ReceiveMode::Tcx, ReceiveMode::Socket];

/// Returns a healthy cluster without a client. Fails if an agent has fallen back to another mode.
pub(super) fn start(mode: ReceiveMode, nodes: usize, keepalive: Duration) -> Result<Cluster> {
    let xdp = match mode {
        ReceiveMode::Native => Xdp::Native,
        ReceiveMode::Generic => Xdp::Generic,
        ReceiveMode::Tcx => Xdp::Tcx,
        ReceiveMode::Socket => Xdp::Off,
    };
    let policy = if nodes == 2 { Policy::TwoNodeAlways } else { Policy::Majority };
    let deadtime = keepalive * 5;
    let mut cluster =
        Cluster::new(Spec { nodes, keepalive, deadtime, policy, xdp, monitored: false, ..Spec::default() })?;
    cluster.stop_monitoring();
    cluster.start()?;
    let label = format!("mode=\"{}\"", mode.word());
    for node in 0..nodes {
        let has_mode = cluster.count(node, "xbeat_receive_mode", &[&label])? > 0.0;
        ensure!(has_mode, "{} does not receive with {label}", cluster.name(node));
    }
    Ok(cluster)
}

pub(super) fn agent(cluster: &Cluster, node: usize) -> Result<Node<'_>> {
    Ok(Node { host: cluster.host(node)?, processes: vec![cluster.agent(node)?.pid()?] })
}
