//! Renders `/metrics` in OpenMetrics text format.
//!
//! Every reason and state label is always exported, so that an alert never has to wait for a series to
//! appear. docs/metrics.md is generated from this file. Metric names are never removed or changed.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use agent_api::problem::Code;
use agent_api::states::Word::{self, Known};
use agent_api::states::{
    CheckState, DeviceState, GapCause, InstanceState, LineState, PingState, ProgramState, State,
};
use agent_api::status::Status;
use agent_api::verdict::Served;
use agent_common::Reject;
use agent_common::maps::Counter as KernelCounter;
use agent_config::addresses;
use agent_config::settings::ReceiveMode;
use agent_core::config::GateKind;
use agent_core::drain::DrainOutcome;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType::{self, Counter, Gauge, Histogram};
use prometheus_client::registry::Registry;

use crate::channels::pings::PingView;
use crate::channels::stats::{self, BUCKETS_US, Stats};
use crate::control::status::inputs::{AgentInfo, StatusInputs};

/// All metrics in output order, each with its name (without the `xbeat_` prefix), type and help text.
const METRICS: [(&str, MetricType, &str); 92] = [
    ("heartbeats_sent", Counter, "Heartbeats passed to the kernel, one per destination"),
    ("heartbeats_send_failed", Counter, "Heartbeats that the kernel refused to send"),
    ("heartbeats_received", Counter, "Heartbeats newer than all received before"),
    ("heartbeats_copies", Counter, "Duplicate heartbeats from another link, or reordered ones"),
    ("news", Counter, "Heartbeats with a state change that woke the agent"),
    (
        "news_lost",
        Counter,
        "State changes that found the ring buffer full, and were delivered with the next heartbeat",
    ),
    ("heartbeats_rejected", Counter, "Frames to the cluster's port that were rejected, by reason"),
    (
        "gate_dropped",
        Counter,
        "Packets to (ingress) and from (egress) the virtual IP that the kernel's gate dropped",
    ),
    ("peer_state", Gauge, "1 for the state that the peer is in"),
    ("peer_last_heard_age_seconds", Gauge, "Time since the newest valid heartbeat; absent before the first"),
    ("peer_heartbeats", Counter, "Heartbeats of the peer newer than all received before"),
    ("peer_late", Counter, "Heartbeat gaps of the peer that exceeded warntime and then ended, by cause"),
    (
        "peer_info",
        Gauge,
        "Always 1, with the version of xbeat that the peer runs; absent until it has reported it",
    ),
    ("link_state", Gauge, "1 for the state that the link to the peer is in"),
    (
        "link_loss_ratio",
        Gauge,
        "Fraction of heartbeats lost in the last 8 s, or since the link was last dead",
    ),
    (
        "link_usable",
        Gauge,
        "1 when this node can send on the link, 0 without its interface or a socket on it",
    ),
    ("link_rtt_seconds", Gauge, "Round-trip time on the link; absent until measured"),
    ("serial_open", Gauge, "1 while the device is open"),
    ("serial_bytes", Counter, "Bytes received and sent on the serial line"),
    ("serial_frames", Counter, "Frames transferred on the serial line, including forwarded ones"),
    ("serial_forwarded", Counter, "Heartbeats of other nodes that were forwarded over the line"),
    ("serial_returned", Counter, "Own heartbeats that came back; a high count indicates a loopback"),
    ("serial_noise", Counter, "Corrupt frames, or other input that is not a heartbeat"),
    ("serial_overlong", Counter, "Input between two delimiters that is longer than any frame"),
    (
        "serial_dropped",
        Counter,
        "Heartbeats that were not sent: replaced by newer ones, line lost, or hop limit",
    ),
    ("serial_reopened", Counter, "Times that the device was opened again after it had been lost"),
    ("bgp_session_up", Gauge, "1 while the BGP session with the router is established and usable"),
    ("bgp_routes", Gauge, "Routes that this node announces to the router"),
    ("bgp_sessions_established", Counter, "Times that the BGP session with the router was established"),
    ("problem", Gauge, "Number of problems with this code, including those that a root cause hides"),
    ("group_state", Gauge, "1 for the state that the group is in on this node"),
    ("group_owner", Gauge, "1 for the node that holds the group in this node's view"),
    ("group_served", Gauge, "1 when clients are served, by any node; absent while this node cannot know it"),
    ("group_unchecked", Gauge, "1 while the holder runs the group, but nothing checks its services"),
    (
        "address_ready",
        Gauge,
        "1 when this node has the virtual IP, or could add it; absent on nodes that never serve it",
    ),
    (
        "peer_lacks_address",
        Gauge,
        "Always 1: the peer's configuration lacks the virtual IP, so it serves the group without it",
    ),
    ("moves", Counter, "Failovers, switchovers and interruptions of the group, by cause"),
    ("outages", Counter, "Completed outages, during which no node served the group"),
    ("outage_seconds", Counter, "Total duration of completed outages"),
    (
        "connections",
        Gauge,
        "Client TCP connections to the group's holder that this node knows of; absent if unknown",
    ),
    (
        "drain_connections",
        Gauge,
        "Connections that are left on the draining node; absent without a running drain",
    ),
    ("drains", Counter, "Drains of this node that have ended or could not begin, by outcome"),
    ("connections_ended", Counter, "Stale client connections that this node has reset"),
    (
        "clients_missing",
        Gauge,
        "Long-lived clients that have not reconnected since this node began to serve the group",
    ),
    ("group_lease_seconds", Gauge, "Remaining time of this node's lease; absent without one"),
    ("group_services_state", Gauge, "1 for the combined state of the group's services on this node"),
    ("group_fit", Gauge, "0 if its services or checks let this node serve the group only as a last resort"),
    ("group_restarts_left", Gauge, "Remaining local restarts before a service failure causes a failover"),
    ("service_state", Gauge, "1 for the state that the service is in on this node"),
    ("service_failures", Counter, "Failures of the service on this node since the agent started"),
    (
        "database_replica_follows",
        Gauge,
        "On the primary: 1 when the replica is replicating; absent on other nodes",
    ),
    (
        "database_replica_lag_bytes",
        Gauge,
        "Replication lag; absent for MariaDB, MySQL and disconnected replicas",
    ),
    (
        "database_replica_lag_seconds",
        Gauge,
        "Replication lag in seconds; absent unless the replica is connected",
    ),
    (
        "database_replica_takeover_seconds",
        Gauge,
        "Time that a MariaDB or MySQL replica needs to apply what it has received",
    ),
    ("database_copying", Gauge, "1 while this node clones the primary"),
    ("database_copied_ratio", Gauge, "Completed fraction of the clone; absent if unknown"),
    ("check_passes", Gauge, "1 when the health check passes; absent where it does not run"),
    ("program_running", Gauge, "1 while the helper program runs"),
    ("program_restarts", Counter, "Restarts of the helper program"),
    ("notices_waiting", Gauge, "Notifications that have not been delivered yet"),
    ("fence_ready", Gauge, "1 when a fence device can fence the peer; absent without one"),
    ("etcd_up", Gauge, "1 when the etcd that breaks the tie of two nodes answers; absent without one"),
    ("executor_up", Gauge, "1 when the executor answers; absent without anything for it to run"),
    ("ping_up", Gauge, "1 when the ping group is reached"),
    ("ping_rtt_seconds", Gauge, "Last round-trip time to the target; absent before its first reply"),
    ("ping_sent", Counter, "Echo requests sent"),
    ("ping_received", Counter, "Valid echo replies"),
    ("ping_failed", Counter, "Echo requests that the kernel refused to send"),
    ("node_score", Gauge, "Number of ping groups that the node reaches, as last reported"),
    (
        "deadtime_seconds",
        Gauge,
        "The deadtime in force for this node, which `max_deadtime` may have lengthened",
    ),
    ("ping_ignored", Counter, "Ignored echo replies: foreign, duplicate, or too late"),
    ("build_info", Gauge, "Always 1, with the version and the commit of the agent; the commit may be empty"),
    (
        "executor_build_info",
        Gauge,
        "Always 1, with the version and the commit of the executor; absent before it has answered",
    ),
    ("quorum", Gauge, "1 when this node has quorum"),
    ("maintenance", Gauge, "1 in maintenance mode"),
    ("joined_nodes", Gauge, "Nodes that joined without being listed in the configuration file"),
    (
        "gate_kernel",
        Gauge,
        "1 when the kernel blocks virtual IPs at lease expiry, 0 when only the agent does",
    ),
    ("receive_mode", Gauge, "1 for the mode in which the interface receives heartbeats"),
    ("scheduling", Gauge, "1 for the scheduling class of the realtime thread"),
    ("memory_locked", Gauge, "1 when memory is locked"),
    ("wakeups", Counter, "Wake-ups of the realtime thread"),
    ("heartbeats_undecodable", Counter, "Authentic heartbeats that this version cannot decode"),
    ("receive_wakeups", Counter, "Wake-ups caused by a state change in a heartbeat, or by a socket"),
    ("dropped_messages", Counter, "Messages between threads that found their queue full"),
    ("rival_heartbeats", Counter, "Heartbeats with this node's ID from another host"),
    ("announcements_failed", Counter, "Gratuitous ARPs and unsolicited NAs that the kernel refused to send"),
    ("restart_pause_seconds", Gauge, "Time from the old process's last heartbeat to the first of this one"),
    ("restarts", Gauge, "In-place restarts since the last cold start"),
    ("restarts_given_up", Gauge, "Restarts that were aborted; the old process continued"),
    ("wakeup_lateness_seconds", Histogram, "Delay between the realtime thread's timer and its wake-up"),
    (
        "detection_overshoot_seconds",
        Histogram,
        "Delay between the expiry of a peer's deadtime and its being declared dead",
    ),
    (
        "takeover_duration_seconds",
        Histogram,
        "Time from the decision until the virtual IP is added (address), and from then to its ARP (announce)",
    ),
];

type Labels = Vec<(&'static str, String)>;

/// The values of all series at one point in time.
#[derive(Debug)]
struct Scrape {
    /// Labels added to every series, since one server may scrape several clusters with groups of the same
    /// name.
    common: Labels,
    /// Keyed by metric name.
    series: BTreeMap<&'static str, Vec<(Labels, Value)>>,
}

#[derive(Debug)]
enum Value {
    Counter(u64),
    /// A counter of seconds.
    Seconds(f64),
    Gauge(f64),
    /// In seconds.
    Histogram {
        sum: f64,
        count: u64,
        buckets: Vec<(f64, u64)>,
    },
}

pub fn render(inputs: &StatusInputs<'_>) -> String {
    let status = inputs.status();
    let stats = &*inputs.agent.stats;
    let common = vec![("cluster", status.cluster.clone()), ("node", status.node.clone())];
    let mut scrape = Scrape { common, series: BTreeMap::new() };
    heartbeats(inputs, &mut scrape);
    nodes(inputs.agent, &status, &mut scrape);
    links(inputs, &status, &mut scrape);
    problems(&status, &mut scrape);
    groups(inputs.agent, &status, &mut scrape);
    services(&status, &mut scrape);
    databases(&status, &mut scrape);
    pings(&status, inputs.pings, &mut scrape);
    bgp(&status, &mut scrape);
    agent(&status, stats, &mut scrape);
    let mut registry = Registry::with_prefix("xbeat");
    registry.register_collector(Box::new(scrape));
    let mut text = String::new();
    // Writing to a `String` cannot fail. A label that cannot be encoded truncates the text, which scrapers
    // reject.
    let _ = prometheus_client::encoding::text::encode(&mut text, &registry);
    text
}

fn heartbeats(inputs: &StatusInputs<'_>, scrape: &mut Scrape) {
    let counters = inputs.counters();
    let total = |index: usize| counters.get(index).copied().unwrap_or(0);
    scrape.counter("heartbeats_received", &[], total(KernelCounter::Accepted.index()));
    scrape.counter("heartbeats_copies", &[], total(KernelCounter::Copies.index()));
    scrape.counter("news", &[], total(KernelCounter::Notifications.index()));
    scrape.counter("news_lost", &[], total(KernelCounter::NotificationsLost.index()));
    for reason in Reject::ALL {
        scrape.counter("heartbeats_rejected", &[("reason", reason.label())], total(reason.index()));
    }
    for drops in inputs.gate_drops() {
        let address = ("address", drops.address.as_str());
        scrape.counter("gate_dropped", &[address, ("direction", "ingress")], drops.ingress);
        scrape.counter("gate_dropped", &[address, ("direction", "egress")], drops.egress);
    }
}

fn nodes(agent: &AgentInfo, status: &Status, scrape: &mut Scrape) {
    for ((id, _), node) in agent.settings.known_nodes().zip(&status.nodes) {
        scrape.gauge("node_score", &[("node", &node.name)], node.score);
        if node.name == status.node {
            scrape.seconds("deadtime_seconds", &[], node.deadtime);
            continue;
        }
        let peer = ("peer", node.name.as_str());
        scrape.state_set("peer_state", &[peer], "state", &node.state);
        scrape.seconds("peer_last_heard_age_seconds", &[peer], node.last_seen);
        scrape.counter("peer_heartbeats", &[peer], node.heartbeats);
        for cause in GapCause::ALL {
            scrape.counter("peer_late", &[peer, ("cause", cause.word())], agent.gaps.times_late(id, *cause));
        }
        if let Some(version) = &node.version {
            scrape.gauge("peer_info", &[peer, ("version", version)], 1);
        }
        for link in &node.links {
            let labels = [peer, ("link", link.link.as_str())];
            scrape.state_set("link_state", &labels, "state", &link.state);
            scrape.gauge("link_loss_ratio", &labels, link.loss);
            scrape.seconds("link_rtt_seconds", &labels, link.rtt);
        }
    }
}

/// Adds the metrics of this node's links and serial lines.
fn links(inputs: &StatusInputs<'_>, status: &Status, scrape: &mut Scrape) {
    let AgentInfo { settings, stats, .. } = inputs.agent;
    for link in &settings.links {
        let name = settings.link_name(link.id);
        let labels = [("link", name.as_str())];
        let count = |all: &[AtomicU64]| all.get(link.id.index()).map_or(0, read);
        scrape.counter("heartbeats_sent", &labels, count(&stats.sent));
        scrape.counter("heartbeats_send_failed", &labels, count(&stats.send_failed));
        if link.network().is_some() {
            let is_usable = status.interfaces.iter().any(|interface| interface.links.contains(&name));
            scrape.gauge("link_usable", &labels, is_usable);
        }
    }
    for (line, counters) in status.lines.iter().zip(&stats.lines) {
        let device = ("device", line.device.as_str());
        let received = [device, ("direction", "received")];
        let sent = [device, ("direction", "sent")];
        scrape.gauge("serial_open", &[device], line.state == Known(LineState::Open));
        scrape.counter("serial_bytes", &received, read(&counters.received_bytes));
        scrape.counter("serial_bytes", &sent, read(&counters.sent_bytes));
        scrape.counter("serial_frames", &received, read(&counters.received_frames));
        scrape.counter("serial_frames", &sent, read(&counters.sent_frames));
        scrape.counter("serial_forwarded", &[device], read(&counters.forwarded));
        scrape.counter("serial_returned", &[device], read(&counters.returned));
        scrape.counter("serial_noise", &[device], read(&counters.noise));
        scrape.counter("serial_overlong", &[device], read(&counters.overlong));
        scrape.counter("serial_dropped", &[device], read(&counters.dropped));
        scrape.counter("serial_reopened", &[device], read(&counters.reopened));
    }
}

fn problems(status: &Status, scrape: &mut Scrape) {
    let mut counts: BTreeMap<(&str, &str), f64> =
        Code::ALL.iter().map(|code| ((code.word(), code.entry().severity.word()), 0.0)).collect();
    for problem in &status.problem_details {
        *counts.entry((&problem.code, &problem.severity)).or_default() += 1.0;
    }
    for ((code, severity), count) in counts {
        scrape.gauge("problem", &[("code", code), ("severity", severity)], count);
    }
}

fn groups(agent: &AgentInfo, status: &Status, scrape: &mut Scrape) {
    for ((id, _), group) in agent.settings.listed_groups().zip(&status.groups) {
        let label = ("group", group.name.as_str());
        scrape.state_set("group_state", &[label], "state", &group.state);
        for node in status.nodes.iter().filter(|node| !node.joined) {
            let is_holder = group.holder.as_ref() == Some(&node.name);
            scrape.gauge("group_owner", &[label, ("owner", &node.name)], is_holder);
        }
        let served = status.serves(group);
        if served != Served::Unknown {
            scrape.gauge("group_served", &[label], !served.is_outage());
        }
        scrape.gauge("group_unchecked", &[label], served == Served::Unchecked);
        if let Some(connections) = group.connections {
            scrape.gauge("connections", &[label], connections as f64);
        }
        if let Some(drain) = group.drain.as_ref().filter(|drain| drain.is_running()) {
            scrape.gauge("drain_connections", &[label], drain.connections);
        }
        if let Some(drains) = agent.stats.drains.load().get(&id) {
            for outcome in DrainOutcome::ALL {
                let count = drains.totals.get(outcome).copied().unwrap_or(0);
                scrape.counter("drains", &[label, ("outcome", outcome.word())], count);
            }
        }
        scrape.gauge("clients_missing", &[label], group.missing_clients as f64);
        scrape.seconds("group_lease_seconds", &[label], group.lease);
        scrape.counter("connections_ended", &[label], read(agent.stats.connections_ended.get(id)));
        for vip in addresses::own(&agent.settings).filter(|vip| vip.group == id && !vip.is_repeat) {
            let address = vip.address.address.to_string();
            let is_ready = !group.missing.iter().any(|missing| missing.address == address);
            scrape.gauge("address_ready", &[label, ("address", &address)], is_ready);
        }
        for vip in &group.unlisted {
            scrape.gauge("peer_lacks_address", &[("peer", &vip.node), label, ("address", &vip.address)], 1);
        }
        let totals = agent.transitions.totals(&group.name);
        for (cause, count) in totals.transitions {
            scrape.counter("moves", &[label, ("cause", cause.word())], count);
        }
        scrape.counter("outages", &[label], totals.outages);
        scrape.add("outage_seconds", &[label], Value::Seconds(totals.downtime.as_secs_f64()));
    }
}

fn services(status: &Status, scrape: &mut Scrape) {
    let groups =
        status.groups.iter().filter_map(|group| Some((group.name.as_str(), group.services.as_ref()?)));
    for (group, services) in groups {
        let group = ("group", group);
        scrape.state_set("group_services_state", &[group], "state", &services.state);
        scrape.gauge("group_fit", &[group], services.is_healthy);
        if let Some(left) = services.restarts_left {
            scrape.gauge("group_restarts_left", &[group], left as f64);
        }
        for service in &services.list {
            let labels = [group, ("service", service.name.as_str())];
            scrape.state_set("service_state", &labels, "state", &service.state);
            scrape.counter("service_failures", &labels, service.failures);
        }
        for check in services.checks.iter().filter(|check| check.state != Known(CheckState::Unknown)) {
            scrape.gauge(
                "check_passes",
                &[group, ("check", &check.name)],
                check.state == Known(CheckState::Passed),
            );
        }
    }
    for notices in &status.notices {
        scrape.gauge("notices_waiting", &[("to", &notices.to)], notices.waiting as f64);
    }
    for program in &status.programs {
        let labels = [("program", program.run.as_str())];
        scrape.gauge("program_running", &labels, program.state == Known(ProgramState::Running));
        scrape.counter("program_restarts", &labels, program.restarts);
    }
    for node in &status.nodes {
        if let Some(fence) = &node.fence {
            let is_ready = matches!(fence.state, Known(DeviceState::Ready | DeviceState::Fencing));
            scrape.gauge("fence_ready", &[("peer", &node.name)], is_ready);
        }
    }
    if let Some(etcd) = &status.etcd {
        scrape.gauge("etcd_up", &[], etcd.state == Known(DeviceState::Ready));
    }
    if let Some(executor) = &status.executor {
        scrape.gauge("executor_up", &[], executor.unreachable_reason.is_none() && executor.version.is_some());
        if let Some(version) = &executor.version {
            let commit = executor.commit.as_deref().unwrap_or_default();
            scrape.gauge("executor_build_info", &[("version", version), ("commit", commit)], 1);
        }
    }
}

fn databases(status: &Status, scrape: &mut Scrape) {
    let databases =
        status.groups.iter().flat_map(|group| group.databases.iter().map(move |database| (group, database)));
    for (group, database) in databases {
        let labels = [("group", group.name.as_str()), ("service", database.name.as_str())];
        if let Some(own) = database.nodes.iter().find(|data| data.node == status.node) {
            scrape.gauge("database_copying", &labels, own.state == Known(InstanceState::Cloning));
            if let (Some(done), Some(total)) = (own.copied_bytes, own.total_bytes) {
                scrape.gauge("database_copied_ratio", &labels, done as f64 / total as f64);
            }
        }
        if database.primary() != Some(&status.node) {
            continue;
        }
        for replica in database.replicas() {
            let labels = [&labels[..], &[("replica", replica.node.as_str())]].concat();
            let follows = replica.state == Known(InstanceState::Replicating);
            scrape.gauge("database_replica_follows", &labels, follows);
            if let Some(bytes) = replica.lag_bytes {
                scrape.gauge("database_replica_lag_bytes", &labels, bytes as f64);
            }
            scrape.seconds("database_replica_lag_seconds", &labels, replica.lag);
            scrape.seconds("database_replica_takeover_seconds", &labels, replica.apply_time);
        }
    }
}

fn bgp(status: &Status, scrape: &mut Scrape) {
    for session in &status.bgp {
        let labels = [("router", session.router.as_str())];
        scrape.gauge("bgp_session_up", &labels, !session.families.is_empty());
        scrape.gauge("bgp_routes", &labels, session.routes.len() as f64);
        scrape.counter("bgp_sessions_established", &labels, session.established_count);
    }
}

fn pings(status: &Status, view: &PingView, scrape: &mut Scrape) {
    for (ping, group) in status.pings.iter().zip(&view.groups) {
        let name = ("ping", ping.name.as_str());
        scrape.gauge("ping_up", &[name], ping.state == Known(PingState::Up));
        for (target, view) in ping.targets.iter().zip(&group.targets) {
            let labels = [name, ("target", target.address.as_str())];
            scrape.seconds("ping_rtt_seconds", &labels, target.rtt);
            scrape.counter("ping_sent", &labels, view.sent);
            scrape.counter("ping_received", &labels, view.received);
            scrape.counter("ping_failed", &labels, view.failed);
        }
    }
    scrape.counter("ping_ignored", &[], view.ignored);
}

fn agent(status: &Status, stats: &Stats, scrape: &mut Scrape) {
    let commit = status.commit.as_deref().unwrap_or_default();
    scrape.gauge("build_info", &[("version", &status.version), ("commit", commit)], 1);
    scrape.gauge("quorum", &[], status.quorum);
    scrape.gauge("maintenance", &[], status.maintenance);
    scrape.gauge("joined_nodes", &[], status.nodes.iter().filter(|node| node.joined).count() as f64);
    scrape.gauge("gate_kernel", &[], status.gate == Known(GateKind::Kernel));
    for (interface, current) in &status.xdp {
        for mode in [ReceiveMode::Native, ReceiveMode::Generic, ReceiveMode::Tcx, ReceiveMode::Socket] {
            let labels = [("interface", interface.as_str()), ("mode", mode.word())];
            scrape.gauge("receive_mode", &labels, mode.word() == current);
        }
    }
    scrape.state_set("scheduling", &[], "class", &status.realtime.scheduling);
    scrape.gauge("memory_locked", &[], status.realtime.memory_locked);
    scrape.counter("wakeups", &[], read(&stats.wakeups));
    scrape.counter("heartbeats_undecodable", &[], read(&stats.undecodable));
    scrape.counter("receive_wakeups", &[], read(&stats.receive_wakeups));
    scrape.counter("dropped_messages", &[], read(&stats.dropped));
    scrape.counter("rival_heartbeats", &[], read(&stats.duplicate_node_heartbeats));
    scrape.counter("announcements_failed", &[], read(&stats.announce_failed));
    scrape.gauge("restart_pause_seconds", &[], status.process.pause_us.unwrap_or(0) as f64 / 1e6);
    scrape.gauge("restarts", &[], status.process.restarts as f64);
    scrape.gauge("restarts_given_up", &[], status.process.failures as f64);
    scrape.histogram("wakeup_lateness_seconds", &[], &stats.lateness);
    scrape.histogram("detection_overshoot_seconds", &[], &stats.overshoot);
    scrape.histogram("takeover_duration_seconds", &[("stage", "address")], &stats.takeover_address);
    scrape.histogram("takeover_duration_seconds", &[("stage", "announce")], &stats.takeover_announce);
}

fn read(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

impl Scrape {
    fn add(&mut self, name: &'static str, own: &[(&'static str, &str)], value: Value) {
        debug_assert!(
            METRICS.iter().any(|(known, ..)| *known == name),
            "{name} is not in the table, so it would not be exported"
        );
        // A series' own label overrides a common one: `node` of `xbeat_node_score` is the node that has the
        // score.
        let is_own = |name: &str| own.iter().any(|(label, _)| *label == name);
        let mut labels: Labels = self.common.iter().filter(|(name, _)| !is_own(name)).cloned().collect();
        labels.extend(own.iter().map(|(name, value)| (*name, (*value).to_owned())));
        self.series.entry(name).or_default().push((labels, value));
    }

    fn counter(&mut self, name: &'static str, labels: &[(&'static str, &str)], value: u64) {
        self.add(name, labels, Value::Counter(value));
    }

    fn gauge(&mut self, name: &'static str, labels: &[(&'static str, &str)], value: impl Into<f64>) {
        self.add(name, labels, Value::Gauge(value.into()));
    }

    /// Adds a gauge in seconds, or nothing if there is no value.
    fn seconds(&mut self, name: &'static str, labels: &[(&'static str, &str)], value: Option<Duration>) {
        if let Some(value) = value {
            self.gauge(name, labels, value.as_secs_f64());
        }
    }

    /// Adds one gauge per possible state: 1 for the current state, and 0 for the others.
    fn state_set<T: State>(
        &mut self,
        name: &'static str,
        labels: &[(&'static str, &str)],
        label: &'static str,
        current: &Word<T>,
    ) {
        for word in T::ALL.iter().map(|state| state.word()) {
            self.gauge(name, &[labels, &[(label, word)]].concat(), **current == *word);
        }
    }

    fn histogram(&mut self, name: &'static str, labels: &[(&'static str, &str)], source: &stats::Histogram) {
        let (counts, sum_ns, _) = source.read();
        let bounds = BUCKETS_US.iter().map(|us| *us as f64 / 1e6).chain([f64::INFINITY]);
        let count = counts.iter().sum();
        let buckets = bounds.zip(counts).collect();
        self.add(name, labels, Value::Histogram { sum: sum_ns as f64 / 1e9, count, buckets });
    }
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, kind, help) in METRICS {
            let mut metric = encoder.encode_descriptor(name, help, None, kind)?;
            for (labels, value) in self.series.get(name).into_iter().flatten() {
                let labels = labels.as_slice();
                let mut series = metric.encode_family(&labels)?;
                match value {
                    Value::Counter(value) => {
                        series.encode_counter::<[(&str, &str); 0], u64, f64>(value, None)?
                    }
                    Value::Seconds(value) => {
                        series.encode_counter::<[(&str, &str); 0], f64, f64>(value, None)?
                    }
                    Value::Gauge(value) => series.encode_gauge(value)?,
                    Value::Histogram { sum, count, buckets } => {
                        series.encode_histogram::<[(&str, &str); 0]>(*sum, *count, buckets, None)?;
                    }
                }
            }
        }
        Ok(())
    }
}
