//! Records fixtures for the compatibility tests from a cluster that drains connections in a switchover, and then
//! fails over.

use std::fs;
use std::net::Ipv4Addr;

use anyhow::Result;

use super::Samples;
use super::datagrams::datagrams;
use super::handover::Handover;
use crate::lab::Nodes as _;
use crate::lab::clock::{self, TIMEOUT};
use crate::lab::cluster::Cluster;
use crate::lab::config::{GROUP, Spec};
use crate::lab::connections::{IdleClient, Service};

const ALPHA: usize = 0;
const BETA: usize = 1;

pub(super) fn record(samples: &mut Samples) -> Result<()> {
    let mut cluster = Cluster::new(Spec { group: "drain = \"600s\"\n".to_owned(), ..Spec::with_witness() })?;
    record_cluster(&mut cluster, samples).inspect_err(|_| cluster.print_logs())
}

fn record_cluster(cluster: &mut Cluster, samples: &mut Samples) -> Result<()> {
    let handover = Handover::prepare(cluster)?;
    cluster.start_on(ALPHA)?;
    samples.insert("drain.toml".into(), fs::read_to_string(cluster.agent(ALPHA)?.config_path())?);
    let _service = Service::start(cluster.host(ALPHA)?, Ipv4Addr::UNSPECIFIED.into())?;
    let _client = IdleClient::open(cluster.host(cluster.spec().nodes)?, cluster.address()?, 1)?;
    cluster.wait_group(BETA, "the connection", |group| group.connections == Some(1))?;
    cluster.agent(BETA)?.cli(&["takeover", GROUP, "--no-wait"])?;
    cluster.wait_service_from(BETA, TIMEOUT)?;
    cluster.wait_group(ALPHA, "the drain", |group| group.drain.is_some())?;
    samples.insert("drain-status.json".into(), cluster.agent(ALPHA)?.status()?.to_string());
    handover.record(cluster, samples, "drain.carried")?;
    cluster.wait_ready(BETA, ALPHA)?;

    cluster.kill_agent(BETA)?;
    cluster.wait_service_from(ALPHA, TIMEOUT)?;
    cluster.start_agent(BETA)?;
    let mut frames = String::new();
    for node in 0..cluster.spec().nodes {
        cluster.wait_group(node, "the failover's cause and downtime", |group| {
            let last = group.last_transition.as_ref();
            last.is_some_and(|last| *last.cause == *"crashed" && last.outage.is_some())
        })?;
    }
    for node in 0..cluster.spec().nodes {
        frames += &datagrams(&cluster.heartbeats(node, 0)?)?;
    }
    samples.insert("history.hex".into(), frames);
    samples.insert("history-why.json".into(), cluster.agent(ALPHA)?.cli(&["why", "--json"])?);
    let events = cluster.agent(ALPHA)?.directory().join("state/events.jsonl");
    clock::wait_until("the event log", || Ok(fs::read_to_string(&events)?.contains("crashed")))?;
    samples.insert("history-events.jsonl".into(), fs::read_to_string(events)?);
    Ok(())
}
