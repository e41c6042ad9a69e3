//! Records fixtures for the compatibility tests from a cluster with a routed virtual IP and a probe port, in
//! which beta reports a problem to its peers.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, TcpListener};

use agent_common::wire::at;
use anyhow::Result;

use super::Samples;
use super::datagrams::datagrams;
use super::handover::Handover;
use super::text::{hex, lines};
use crate::lab::clock::{self, TIMEOUT};
use crate::lab::cluster::Cluster;
use crate::lab::config::Spec;
use crate::lab::frame::payload;
use crate::lab::routed::{Racks, Routing, VIP};

const PROBE_PORT: u16 = 61000;
const ALPHA: usize = 0;
const BETA: usize = 1;

pub(super) fn record(samples: &mut Samples) -> Result<()> {
    let group = format!("probe_port = {PROBE_PORT}\n");
    let mut racks =
        Racks::new(Spec { addresses: vec![VIP], group, ..Spec::with_witness() }, Routing::default())?;
    record_racks(&mut racks, samples).inspect_err(|_| racks.print_logs())
}

fn record_racks(racks: &mut Racks, samples: &mut Samples) -> Result<()> {
    let handover = Handover::prepare(&mut racks.cluster)?;
    racks.cluster.start_on(ALPHA)?;
    racks.wait_steady()?;
    let cluster = &mut racks.cluster;
    samples.insert("routed.toml".into(), fs::read_to_string(cluster.agent(ALPHA)?.config_path())?);
    handover.record(cluster, samples, "routed.carried")?;

    cluster.agent_mut(BETA)?.stop(TIMEOUT)?;
    let _occupied =
        cluster.host(BETA)?.run(|| Ok(TcpListener::bind((Ipv4Addr::UNSPECIFIED, PROBE_PORT))?))?;
    cluster.start_agent(BETA)?;
    let status = clock::wait_for("alpha to report beta's problem", TIMEOUT, || {
        let status = cluster.agent(ALPHA)?.status()?.to_string();
        Ok(status.contains("probe_port_unavailable").then_some(status))
    })?;
    samples.insert("routed-status.json".into(), status);
    samples.insert("routed.hex".into(), heartbeats(cluster)?);
    samples.insert("problems.hex".into(), datagrams(&cluster.heartbeats(BETA, 0)?)?);
    Ok(())
}

/// Returns one heartbeat of each length and set of sections, in hex.
fn heartbeats(cluster: &Cluster) -> Result<String> {
    let mut kinds = BTreeMap::new();
    for node in [ALPHA, BETA] {
        for bytes in cluster.heartbeats(node, 0)?.iter().filter_map(|frame| payload(&frame.bytes)) {
            kinds.insert((node, bytes[at::SECTIONS], bytes.len()), hex(bytes));
        }
    }
    Ok(lines(kinds.into_values()))
}
