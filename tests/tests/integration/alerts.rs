//! Tests `configs/alerts.yaml` in a real Prometheus that scrapes real agents: which alerts wake an operator, on
//! each of the two routes of docs/monitoring.md. Also runs the queries of the Grafana dashboard.

mod dashboard;

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use agent_tests::lab::artifacts::find_artifact;
use agent_tests::lab::config::METRICS;
use agent_tests::lab::connections::{Service, connect_from, round_trip};
use agent_tests::lab::executor::ExecutorGuard;
use agent_tests::lab::netns::Netns;
use agent_tests::lab::{Cluster, Code, Nodes as _, Port, Spec, TIMEOUT, clock, scenario};
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::probes::{ADDRESS, CHECK, DROP, wait_probed};

const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../configs/alerts.yaml");
/// The address of Prometheus, inside the client's namespace.
const LISTEN: &str = "127.0.0.1:9090";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const WITNESS: usize = 2;
/// The file without which the health check fails.
const SERVICE: &str = "service-runs";

struct Prometheus(Child);

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Prometheus {
    /// Starts it on the client's host, and waits until every node reports that the group is served.
    fn start(cluster: &Cluster) -> Result<Self> {
        let nodes = cluster.spec().nodes;
        Self::start_on(cluster.host(nodes)?, nodes, cluster.scratch().root())
    }

    fn start_on(client: &Netns, nodes: usize, directory: &Path) -> Result<Self> {
        let targets: Vec<String> =
            (0..nodes).map(|host| format!("{}:9694", Port { host, bridge: 0 }.ipv4())).collect();
        let config = format!(
            "global: {{ scrape_interval: 1s, evaluation_interval: 1s }}\nrule_files: [{RULES:?}]\n\
             scrape_configs: [{{ job_name: xbeat, static_configs: [{{ targets: {targets:?} }}] }}]\n"
        );
        fs::write(directory.join("prometheus.yml"), config)?;
        let program = find_artifact("tools/bin/prometheus", "cargo xtask setup prometheus")?;
        let mut command = client.command(program);
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--log.level=warn"]);
        command.args(["--web.listen-address", LISTEN]).current_dir(directory).stdin(Stdio::null());
        let prometheus = Self(command.spawn().context("cannot start Prometheus")?);
        clock::wait_every(POLL_INTERVAL, "Prometheus to scrape all nodes", TIMEOUT, || {
            // It may not listen yet.
            Ok(query_on(client, "xbeat_group_served==1").ok().filter(|series| series.len() == nodes))
        })?;
        Ok(prometheus)
    }
}

/// Returns the labels of each series that an instant query finds.
fn query(cluster: &Cluster, expression: &str) -> Result<Vec<Value>> {
    query_on(cluster.host(cluster.spec().nodes)?, expression)
}

fn query_on(client: &Netns, expression: &str) -> Result<Vec<Value>> {
    let encoded: String = expression.bytes().map(|byte| format!("%{byte:02X}")).collect();
    let response = client.run(|| {
        let mut stream = TcpStream::connect(LISTEN)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        write!(stream, "GET /api/v1/query?query={encoded} HTTP/1.0\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        Ok(response)
    })?;
    let (_, body) = response.split_once("\r\n\r\n").context("no HTTP response")?;
    let body: Value = serde_json::from_str(body)?;
    let series = body["data"]["result"].as_array().with_context(|| body.to_string())?;
    Ok(series.iter().map(|series| series["metric"].clone()).collect())
}

/// Returns the alerts that a query finds, each as its severity, and its code or else its name.
fn alerts(cluster: &Cluster, expression: &str) -> Result<BTreeSet<String>> {
    let found = query(cluster, expression)?;
    let names = found.iter().filter_map(|labels| {
        let name = labels["code"].as_str().or(labels["alertname"].as_str())?;
        Some(format!("{} {name}", labels["severity"].as_str()?))
    });
    Ok(names.collect())
}

fn wait_firing(cluster: &Cluster, expected: &[&str]) -> Result<()> {
    let mut firing = BTreeSet::new();
    let found = clock::wait_every(POLL_INTERVAL, &format!("{expected:?}"), TIMEOUT, || {
        firing = alerts(cluster, r#"ALERTS{alertstate="firing"}"#)?;
        Ok(expected.iter().all(|alert| firing.contains(*alert)).then_some(()))
    });
    println!("firing: {firing:?}");
    found
}

/// Checks that no other urgent alert has ever fired, or is about to.
fn expect_only_urgent(cluster: &Cluster, expected: &[&str]) -> Result<()> {
    let urgent = alerts(
        cluster,
        r#"last_over_time(ALERTS{severity=~"page|critical", alertstate="firing"}[1h]) or ALERTS{severity=~"page|critical"}"#,
    )?;
    ensure!(urgent.iter().eq(expected), "urgent alerts: {urgent:?}");
    Ok(())
}

/// Runs `body` with a monitored cluster whose virtual IP has a health check.
fn monitored(body: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<()> {
    scenario(Spec::with_witness(), |cluster| {
        let service = cluster.scratch().root().join(SERVICE);
        fs::write(&service, "")?;
        let check = format!(
            "[[group.check]]\ntype = \"exec\"\nrun = [\"/usr/bin/test\", \"-e\", {service:?}]\ntimeout = \"10s\"\n[control]"
        );
        let mut executors = Vec::new();
        for node in 0..cluster.spec().nodes {
            executors.push(ExecutorGuard::for_agent(cluster.agent(node)?)?);
            cluster.edit_config(node, |text| {
                text.replace("[control]", &check).replace(METRICS, "0.0.0.0:9694")
            })?;
        }
        cluster.start()?;
        let _prometheus = Prometheus::start(cluster)?;
        body(cluster)
    })
}

fn power_off(cluster: &mut Cluster, nodes: &[usize]) -> Result<()> {
    for host in nodes {
        cluster.network().cut(Port { host: *host, bridge: 0 })?;
    }
    nodes.iter().try_for_each(|node| cluster.kill_agent(*node))
}

#[test]
fn a_service_that_is_dead_everywhere_is_urgent_on_both_routes() -> Result<()> {
    monitored(|cluster| {
        fs::remove_file(cluster.scratch().root().join(SERVICE))?;
        wait_firing(cluster, &["page XbeatGroupNotServed", "critical group_not_served"])
    })
}

#[test]
fn a_cluster_that_is_off_is_urgent_on_both_routes() -> Result<()> {
    monitored(|cluster| {
        power_off(cluster, &[0, 1, WITNESS])?;
        wait_firing(cluster, &["page XbeatClusterSilent", "critical cluster_silent"])
    })
}

#[test]
fn a_lost_quorum_is_urgent_on_both_routes() -> Result<()> {
    monitored(|cluster| {
        power_off(cluster, &[1, WITNESS])?;
        wait_firing(
            cluster,
            &[
                "page XbeatNoQuorum",
                "page XbeatGroupNotServed",
                "critical no_quorum",
                "critical group_not_served",
            ],
        )
    })
}

#[test]
fn a_lost_witness_pages_only_as_a_dead_node() -> Result<()> {
    monitored(|cluster| {
        power_off(cluster, &[WITNESS])?;
        wait_firing(cluster, &["warning node_down"])?;
        expect_only_urgent(cluster, &["page XbeatNodeDead"])
    })
}

#[test]
fn maintenance_is_not_urgent_and_counts_as_served_but_unchecked() -> Result<()> {
    monitored(|cluster| {
        cluster.agent(0)?.cli(&["maintenance", "on"])?;
        wait_firing(cluster, &["warning maintenance"])?;
        let series = query(cluster, "xbeat_group_served == 1 and xbeat_group_unchecked == 1")?;
        ensure!(series.len() == cluster.spec().nodes, "{series:?}");
        expect_only_urgent(cluster, &[])
    })
}

/// Runs `body` with the holder of a monitored service whose port the other nodes have reached, and with a client's
/// connection to it.
fn probed(spec: Spec, body: impl FnOnce(&Cluster, usize, TcpStream) -> Result<()>) -> Result<()> {
    scenario(Spec { group: CHECK.to_owned(), time_scale: 2, ..spec }, |cluster| {
        let _services = [0, 1].map(|node| Service::start(cluster.host(node)?, Ipv4Addr::UNSPECIFIED.into()));
        let mut executors = Vec::new();
        for node in 0..cluster.spec().nodes {
            executors.push(ExecutorGuard::for_agent(cluster.agent(node)?)?);
            cluster.edit_config(node, |text| text.replace(METRICS, "0.0.0.0:9694"))?;
        }
        let holder = cluster.start()?;
        let _prometheus = Prometheus::start(cluster)?;
        wait_probed(cluster, holder)?;
        let mut connection = connect_from(cluster.host(cluster.spec().nodes)?, 0, ADDRESS, TIMEOUT)?;
        round_trip(&mut connection)?;
        body(cluster, holder, connection)
    })
}

fn block_everyone(cluster: &Cluster, holder: usize, _connection: TcpStream) -> Result<()> {
    cluster.host(holder)?.nft(DROP)?;
    wait_firing(cluster, &["page XbeatGroupNotServed", "critical group_not_served"])?;
    for node in 0..cluster.spec().nodes {
        cluster.wait_problem(node, Code::GroupUnreachable)?;
        let text = cluster.agent(node)?.cli(&["status"])?;
        ensure!(text.contains("NOT SERVED") && text.contains("Check the firewall"), "{text}");
    }
    cluster.host(holder)?.nft("delete table inet lab")?;
    clock::wait_every(POLL_INTERVAL, "the outage to end", TIMEOUT, || {
        Ok((query(cluster, "xbeat_group_served == 1")?.len() == cluster.spec().nodes).then_some(()))
    })
}

#[test]
fn a_firewall_on_the_holder_is_urgent_on_both_routes() -> Result<()> {
    probed(Spec::with_witness(), block_everyone)
}

#[test]
fn a_firewall_on_the_holder_of_a_pair_is_urgent_on_both_routes() -> Result<()> {
    probed(Spec::default(), block_everyone)
}

#[test]
fn a_firewall_that_drops_only_probes_is_not_urgent_while_an_old_connection_works() -> Result<()> {
    probed(Spec::with_witness(), |cluster, holder, mut connection| {
        let client = connection.local_addr()?.ip();
        cluster.host(holder)?.nft(&DROP.replace("tcp dport", &format!("ip saddr != {client} tcp dport")))?;
        clock::wait_every(POLL_INTERVAL, "the warning", TIMEOUT, || {
            round_trip(&mut connection)?;
            Ok(alerts(cluster, r#"ALERTS{alertstate="firing"}"#)?.take("warning port_unreachable"))
        })?;
        expect_only_urgent(cluster, &[])
    })
}

#[test]
fn one_failing_prober_is_not_urgent_although_the_client_is_idle() -> Result<()> {
    probed(Spec::with_witness(), |cluster, holder, _connection| {
        let witness = Port { host: WITNESS, bridge: 0 }.ipv4();
        cluster.host(holder)?.nft(&DROP.replace("tcp dport", &format!("ip saddr {witness} tcp dport")))?;
        wait_firing(cluster, &["warning port_unreachable"])?;
        expect_only_urgent(cluster, &[])
    })
}
