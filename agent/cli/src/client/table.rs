//! Renders `xbeat status` as text: the problems first, then tables of groups, nodes, services and databases.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use agent_api::bgp::SessionStatus;
use agent_api::databases::DatabaseStatus;
use agent_api::executor::protocol::Commits;
use agent_api::problem::Severity;
use agent_api::services::{LastFailure, ServiceStatus, ServicesStatus};
use agent_api::states::InstanceState;
use agent_api::states::Word::{self, Known};
use agent_api::status::{GateDrops, GroupStatus, LinkStatus, NodeStatus, Status, TargetStatus};
use agent_api::time::{ago, span};
use agent_api::transitions::GroupTransition;
use agent_api::verdict::Served;
use agent_api::version;
use agent_common::{Progress, Reject};
use agent_config::receive_mode::ModeReason;
use agent_core::config::GateKind;
use agent_core::{PeerState, Reason};
use agent_kernel::sched::SchedulingClass;

/// Time for which a service failure stays visible after a restart has fixed it.
pub(crate) const FAILURE_VISIBLE_FOR: Duration = Duration::from_secs(3600);
/// Time for which a group's last failover or switchover stays visible. `xbeat why` shows older ones.
const TRANSITION_VISIBLE_FOR: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of groups that are listed by name. Above it, only their number is shown.
const MAX_LISTED: usize = 3;
pub(crate) const NO_IMPACT: &str = "nothing changes";

/// Renders the whole status. Writing to a `String` cannot fail.
pub(super) fn render(status: &Status) -> String {
    let mut out = String::new();
    let _ = writeln!(out, "Cluster {}, node {}: {}", status.cluster, status.node, status.verdict());
    for problem in &status.problems {
        let _ = writeln!(out, "- {problem}");
    }
    for note in status.problem_details.iter().filter(|problem| problem.severity() == Severity::Info) {
        let _ = writeln!(out, "Note: {}", note.text());
    }
    for line in status.log_lines.iter().chain(&status.named_clients) {
        let _ = writeln!(out, "  {line}");
    }
    let causes = status
        .problem_details
        .iter()
        .filter(|problem| problem.caused_by.is_none() && problem.severity() > Severity::Info);
    let mut codes: Vec<&str> = causes.map(|problem| &*problem.code).collect();
    codes.dedup();
    if !codes.is_empty() {
        let _ = writeln!(out, "  (more: xbeat explain {})", codes.join(" "));
    }
    out.push('\n');
    write_groups(status, &mut out);
    out.push('\n');
    write_nodes(status, &mut out);
    out.push('\n');
    write_services(status, &mut out);
    write_databases(status, &mut out);
    write_pings(status, &mut out);
    write_bgp(status, &mut out);
    write_agent(status, &mut out);
    out
}

fn write_nodes(status: &Status, out: &mut String) {
    columns(
        ["NODE", "STATE", "IF IT STOPS NOW", "LAST SEEN", "VERSION", "LINKS"],
        status.nodes.iter().map(|node| node_row(status, node)),
        out,
    );
    write_deadtimes(status, out);
}

/// Lists the live nodes by their deadtime, if that can back off.
fn write_deadtimes(status: &Status, out: &mut String) {
    let Some(longest) = status.max_deadtime else { return };
    let mut by_deadtime: BTreeMap<Duration, Vec<&str>> = BTreeMap::new();
    for node in
        status.nodes.iter().filter(|node| matches!(node.state, Known(PeerState::Up | PeerState::Late)))
    {
        if let Some(deadtime) = node.deadtime {
            by_deadtime.entry(deadtime).or_default().push(&node.name);
        }
    }
    let parts = by_deadtime.iter().rev().map(|(deadtime, nodes)| {
        let reason = if *deadtime == longest { " (max_deadtime)" } else { "" };
        format!("{} ms on {}{reason}", deadtime.as_millis(), nodes.join(", "))
    });
    let _ = writeln!(out, "Deadtime: {}", Vec::from_iter(parts).join("; "));
}

fn node_row(status: &Status, node: &NodeStatus) -> [String; 6] {
    let mut name = node.name.clone();
    name += match (node.joined, status.voters.names.contains(&node.name)) {
        (false, _) => "",
        (true, false) => " (joined)",
        // The file no longer lists it, but its vote counts until the other voters agree to the change.
        (true, true) => " (removed)",
    };
    name += if node.witness { " (witness)" } else { "" };
    let mut state = node_state(node).to_owned();
    if !status.pings.is_empty() {
        let _ = write!(state, ", reaches {} of {}", node.score, status.pings.len());
    }
    let last_seen = if node.name == status.node { "this node".to_owned() } else { ago(node.last_seen) };
    let version = node.version.clone().unwrap_or_else(|| "-".to_owned());
    let links = node.links.iter().map(describe_link).collect::<Vec<_>>().join(", ");
    [name, state, stop_impact(status, node), last_seen, version, links]
}

/// Returns the state of a node for people, who distinguish a clean stop from a failure.
pub(crate) fn node_state(node: &NodeStatus) -> &str {
    if node.stopped && node.state == Known(PeerState::Dead) { "stopped" } else { &node.state }
}

/// Describes what happens to the groups if `node` stops now.
pub(crate) fn stop_impact(status: &Status, node: &NodeStatus) -> String {
    if !status.quorum {
        return "?".to_owned();
    } else if !matches!(node.state, Known(PeerState::Up | PeerState::Late)) {
        return "-".to_owned();
    }
    let mut by_next: BTreeMap<Option<&String>, Vec<&str>> = BTreeMap::new();
    for change in &node.stop_impacts {
        by_next.entry(change.next.as_ref()).or_default().push(&change.group);
    }
    let mut sentences: Vec<String> =
        by_next.into_iter().map(|(next, groups)| describe_failover(&groups, next)).collect();
    let mut drains = status.groups.iter().filter_map(|group| group.drain.as_ref());
    if drains.any(|drain| drain.is_running() && drain.node == node.name) {
        sentences.push("its remaining connections break".to_owned());
    }
    if sentences.is_empty() { NO_IMPACT.to_owned() } else { sentences.join("; ") }
}

fn describe_failover(groups: &[&str], next: Option<&String>) -> String {
    let what = if groups.len() > MAX_LISTED { format!("{} groups", groups.len()) } else { groups.join(", ") };
    let is_one = groups.len() == 1;
    match next {
        Some(next) => format!("{what} {} to {next}", if is_one { "moves" } else { "move" }),
        None => format!("{what} {} served", if is_one { "is no longer" } else { "are no longer" }),
    }
}

fn write_groups(status: &Status, out: &mut String) {
    if status.groups.is_empty() {
        return out.push_str("No groups\n");
    }
    let titles = ["GROUP", "SERVED BY", "COULD TAKE OVER", "HERE", "LEASE", "ADDRESSES"];
    columns(titles, status.groups.iter().map(|group| group_row(status, group)), out);
    write_transitions(status, out);
    for GroupStatus { name, drain, .. } in &status.groups {
        if let Some(drain) = drain.as_ref().filter(|drain| drain.ended <= Some(TRANSITION_VISIBLE_FOR)) {
            let _ = writeln!(out, "{}", drain.to_text(name));
        }
    }
}

fn group_row(status: &Status, group: &GroupStatus) -> [String; 6] {
    let standbys = if status.serves(group) == Served::Unknown {
        "?".to_owned()
    } else if group.ready.is_empty() {
        "-".to_owned()
    } else {
        group.ready.join(", ")
    };
    let mut addresses = group.addresses.clone();
    addresses.extend(group.probe_port.map(|port| format!("probe port {port}")));
    [
        group.name.clone(),
        served_by(status, group),
        standbys,
        local_state(group),
        lease(group),
        addresses.join(", "),
    ]
}

/// Writes the recent failovers and switchovers. Groups with the same nodes and the same cause share a line.
fn write_transitions(status: &Status, out: &mut String) {
    let mut lines: Vec<(Vec<&str>, &GroupTransition, Duration)> = Vec::new();
    for group in &status.groups {
        let (Some(transition), Some(time)) = (&group.last_transition, group.last_transition_time) else {
            continue;
        };
        if time > TRANSITION_VISIBLE_FOR {
            continue;
        }
        let is_same = |known: &GroupTransition| {
            (&known.from, &known.to, &known.why) == (&transition.from, &transition.to, &transition.why)
        };
        match lines.iter_mut().find(|(_, known, _)| is_same(known)) {
            Some((groups, ..)) => groups.push(&group.name),
            None => lines.push((vec![&group.name], transition, time)),
        }
    }
    for (groups, transition, time) in lines {
        let lasted = transition.outage_text().map_or_default(|time| format!(" (outage {time})"));
        let _ = writeln!(
            out,
            "{} {} {}{lasted}: {}",
            groups.join(", "),
            describe_transition(transition),
            ago(Some(time)),
            transition.why
        );
    }
}

/// Describes a failover or switchover, as a predicate that follows the group's name.
pub(crate) fn describe_transition(transition: &GroupTransition) -> String {
    match &transition.to {
        None => format!("left {}", transition.from),
        Some(to) if *to == transition.from => format!("was interrupted on {to}"),
        Some(to) => format!("moved from {} to {to}", transition.from),
    }
}

/// Returns the node that serves the group, or the holder's progress if it does not serve yet.
pub(crate) fn served_by(status: &Status, group: &GroupStatus) -> String {
    let holder = match (status.serves(group), &group.holder) {
        (Served::Unknown, _) => return "?".to_owned(),
        (_, None) => return "nobody".to_owned(),
        (Served::No, Some(holder)) if group.is_running() => {
            return format!("nobody: unreachable on {holder}");
        }
        (Served::Partly, Some(holder)) => return format!("{holder} (partly)"),
        (Served::Unwritable, Some(holder)) => return format!("{holder} (not writable)"),
        (Served::Unchecked, Some(holder)) => return format!("{holder} (not checked)"),
        (Served::MaybeUnreachable, Some(holder)) => return format!("{holder} (may be unreachable)"),
        (Served::Yes | Served::No, Some(holder)) => holder,
    };
    let time = group.progress_time.map_or_default(|time| format!(" for {}", span(time)));
    let connections = match group.connections {
        None | Some(0) => String::new(),
        Some(1) => " (1 connection)".to_owned(),
        Some(count) => format!(" ({count} connections)"),
    };
    match &group.progress {
        None | Some(Known(Progress::Serving)) if group.may_also_serve.is_empty() => {
            format!("{holder}{connections}")
        }
        None | Some(Known(Progress::Serving)) => {
            format!("{holder}, perhaps {}", group.may_also_serve.join(", "))
        }
        Some(Known(Progress::Starting)) => format!("nobody yet: starting on {holder}{time}"),
        Some(Known(Progress::Waiting)) => format!("nobody yet: {holder} has waited{time}"),
        Some(Known(Progress::Failed)) => format!("nobody: fails on {holder}"),
        Some(Known(Progress::Stopping)) => format!("nobody: stopping on {holder}{time}"),
        Some(Known(Progress::Stuck)) => format!("nobody: does not stop on {holder}"),
        Some(Word::Other(state)) => format!("nobody: {state} on {holder}"),
    }
}

/// Returns the group's state on this node, with the reason if it is not served here.
fn local_state(group: &GroupStatus) -> String {
    match (&group.holder, &group.reason_code, &group.reason) {
        (Some(holder), Some(Known(Reason::HeldElsewhere)), _) => format!("standby: {holder} has it"),
        (_, Some(Known(Reason::NotEligible)), _) => "never serves it".to_owned(),
        (_, _, Some(reason)) => format!("{}: {reason}", group.state),
        (_, _, None) => group.state.to_string(),
    }
}

/// Writes one line per group, followed by the recent service failures.
fn write_services(status: &Status, out: &mut String) {
    let groups = status.groups.iter().filter_map(|group| Some((group, group.services.as_ref()?)));
    // A group may have only checks.
    let groups: Vec<_> = groups.filter(|(_, services)| !services.list.is_empty()).collect();
    if groups.is_empty() {
        return;
    }
    let rows = groups.iter().map(|(group, services)| services_row(group, services, &status.node));
    columns(["SERVICES", "HERE", "IN START ORDER"], rows, out);
    for (group, services) in groups {
        for service in services.list.iter().filter(|service| is_recent(&service.last)) {
            let _ = writeln!(out, "{}", service.last.to_text(&format!("{} of {}", service.name, group.name)));
        }
    }
    out.push('\n');
}

fn services_row(group: &GroupStatus, services: &ServicesStatus, me: &str) -> [String; 3] {
    // If the group has only a database, show the state of its replica.
    let replica_state = match services.list.as_slice() {
        [only] => describe_replica(group, only, me),
        _ => None,
    };
    let mut state = replica_state.unwrap_or_else(|| services.state.to_string());
    let mut list = Vec::new();
    for service in &services.list {
        let service_state = describe_replica(group, service, me).unwrap_or_else(|| service.state.to_string());
        list.push(if service_state == state {
            service.name.clone()
        } else {
            format!("{} ({service_state})", service.name)
        });
    }
    let has_failed = services.list.iter().any(|service| is_recent(&service.last));
    if has_failed && let Some(left) = services.restarts_left {
        let _ = write!(state, ", {left} restarts left");
    }
    [group.name.clone(), state, list.join(", ")]
}

/// Returns the replication state of a service, if it is a database that runs as a replica on this node.
fn describe_replica(group: &GroupStatus, service: &ServiceStatus, me: &str) -> Option<String> {
    let database = group.databases.iter().find(|database| database.name == service.name)?;
    let here = database.replicas().find(|data| data.node == me)?;
    (here.state == Known(InstanceState::Replicating))
        .then(|| format!("follows {}", database.primary().unwrap_or("the primary")))
}

/// Writes the primary and the replicas of each database. A node without a copy only knows the sync set that
/// the voters have committed.
fn write_databases(status: &Status, out: &mut String) {
    let mut rows = status
        .groups
        .iter()
        .flat_map(|group| group.databases.iter().map(move |database| database_row(status, group, database)))
        .peekable();
    if rows.peek().is_none() {
        return;
    }
    columns(["DATABASE", "PRIMARY", "REPLICAS", "COMMITS WAIT FOR"], rows, out);
    out.push('\n');
}

fn database_row(status: &Status, group: &GroupStatus, database: &DatabaseStatus) -> [String; 4] {
    let primary = database.primary();
    let known = database.replicas().filter(|data| data.state != Known(InstanceState::Unknown));
    let mut replicas: Vec<String> = known.map(|data| data.to_text(primary)).collect();
    if replicas.is_empty() {
        replicas.push(summarize_sync_set(status, group, database).to_owned());
    }
    let commits = match (&database.commits, primary) {
        (Some(Known(Commits::Local)), _) => "no replica".to_owned(),
        (Some(Known(Commits::Replicated)), _) => "a replica".to_owned(),
        (Some(Known(Commits::Degraded)), _) => "no replica until one follows".to_owned(),
        (Some(Word::Other(word)), _) => word.clone(),
        (None, Some(primary)) => format!("see {primary}"),
        (None, None) => "?".to_owned(),
    };
    let name = format!("{} of {}", database.name, group.name);
    [name, primary.unwrap_or("nobody").to_owned(), replicas.join(", "), commits]
}

fn summarize_sync_set(status: &Status, group: &GroupStatus, database: &DatabaseStatus) -> &'static str {
    if database.replicas().next().is_none() {
        "none"
    } else if !group.is_running() || status.maintenance {
        "?"
    } else if group.reserved_for.is_some() {
        "none is in sync"
    } else if database.replicas().any(|replica| status.is_node_up(&replica.node)) {
        "one is in sync"
    } else {
        "none is reachable"
    }
}

fn is_recent(last: &LastFailure) -> bool {
    last.failed.is_some_and(|time| time < FAILURE_VISIBLE_FOR)
}

pub(crate) fn lease(group: &GroupStatus) -> String {
    match (group.lease, &group.reserved_for) {
        (Some(lease), _) => format!("{} ms", lease.as_millis()),
        (None, Some(_)) if group.holder == group.reserved_for => "no end".to_owned(),
        (None, _) => "-".to_owned(),
    }
}

pub(crate) fn votes(group: &GroupStatus) -> String {
    if group.votes.is_empty() { "-".to_owned() } else { group.votes.join("+") }
}

fn write_bgp(status: &Status, out: &mut String) {
    if status.bgp.is_empty() {
        return;
    }
    columns(
        ["BGP ROUTER", "AS", "STATE", "SINCE", "FAMILIES", "ROUTES"],
        status.bgp.iter().map(bgp_row),
        out,
    );
    out.push('\n');
}

fn bgp_row(session: &SessionStatus) -> [String; 6] {
    let [asn, since, families] = match session.asn {
        Some(asn) => [asn.to_string(), ago(session.uptime), session.families.join(", ")],
        None => ["-"; 3].map(str::to_owned),
    };
    [
        session.router.clone(),
        asn,
        session.state.to_string(),
        since,
        families,
        session.routes.len().to_string(),
    ]
}

fn write_pings(status: &Status, out: &mut String) {
    if status.pings.is_empty() {
        return;
    }
    let target = |target: &TargetStatus| {
        let rtt = target.rtt.map_or_default(|rtt| format!(" {} us", rtt.as_micros()));
        format!("{} {}{rtt}", target.address, target.state)
    };
    let rows = status.pings.iter().map(|ping| {
        let targets: Vec<String> = ping.targets.iter().map(target).collect();
        [ping.name.clone(), ping.state.to_string(), ago(ping.last_reply), targets.join(", ")]
    });
    columns(["PING", "STATE", "LAST REPLY", "TARGETS"], rows, out);
    for ping in status.pings.iter().filter(|ping| ping.deadtime_longer_ms > 0) {
        let _ = writeln!(
            out,
            "{} replies slowly: this node's deadtime is {} ms longer, so that its lease lasts from one reply to the next",
            ping.name, ping.deadtime_longer_ms
        );
    }
    out.push('\n');
}

fn write_agent(status: &Status, out: &mut String) {
    let mut version = version::build(&status.version, status.commit.as_deref());
    let executor = status
        .executor
        .as_ref()
        .and_then(|executor| Some((executor.version.as_ref()?, executor.commit.as_deref())));
    if let Some((executor_version, commit)) = executor {
        version += &format!(", executor {}", version::build(executor_version, commit));
    }
    let _ = writeln!(out, "Version     {version}");
    let receive: Vec<String> =
        status.xdp.iter().map(|(interface, mode)| describe_receive_mode(status, interface, mode)).collect();
    let _ =
        writeln!(out, "Receive     {}", if receive.is_empty() { "-".to_owned() } else { receive.join(", ") });
    let is_witness = status.nodes.iter().any(|node| node.witness && node.name == status.node);
    let gate = match status.gate {
        _ if is_witness => "none, since a witness serves nothing",
        Known(GateKind::Kernel) => "kernel",
        Known(GateKind::Userspace) | Word::Other(_) => "userspace only",
    };
    let _ = writeln!(out, "Gate        {gate}");
    for GateDrops { address, ingress, egress } in &status.gate_drops {
        let _ = writeln!(out, "            dropped packets: {ingress} to {address}, {egress} from it");
    }
    for program in &status.programs {
        let restarts = if program.restarts > 0 {
            format!(", restarted {} times", program.restarts)
        } else {
            String::new()
        };
        let _ = writeln!(out, "Program     {} {}{restarts}", program.run, program.state);
        if let Some(failure) = program.last.failure.as_ref().filter(|_| is_recent(&program.last)) {
            let _ = writeln!(out, "            failed {}: {failure}", ago(program.last.failed));
        }
    }
    for hook in &status.hooks {
        let _ = writeln!(
            out,
            "Hook        {} left processes in the background, in {} of its runs",
            hook.run, hook.background
        );
    }
    for line in &status.lines {
        let _ = writeln!(out, "Line        {} of {} {}", line.device, line.link, line.state);
    }
    let scheduling = match status.realtime.scheduling {
        Known(SchedulingClass::Deadline) => "SCHED_DEADLINE",
        Known(SchedulingClass::Fifo) => "SCHED_FIFO",
        Known(SchedulingClass::Plain) | Word::Other(_) => "not realtime",
    };
    let memory = if status.realtime.memory_locked { "memory locked" } else { "memory not locked" };
    let late = status.realtime.lateness_max_us;
    let _ = writeln!(out, "Scheduling  {scheduling}, {memory}, max. wake-up latency {late} us");
    for (label, count) in &status.rejected {
        let reason = Reject::ALL.iter().find(|reason| reason.label() == label);
        let _ = writeln!(out, "Rejected    {count} x {label}: {}", reason.map_or("", |reason| reason.text()));
    }
}

fn describe_link(link: &LinkStatus) -> String {
    let loss = if link.loss > 0.0 { format!(" {:.1} % lost", link.loss * 100.0) } else { String::new() };
    let rtt = link.rtt.map_or_default(|rtt| format!(" {} us", rtt.as_micros()));
    format!("{} {}{loss}{rtt}", link.link, link.state)
}

/// Writes a table whose columns are as wide as their widest cell.
pub(super) fn columns<const N: usize>(
    titles: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
    out: &mut String,
) {
    let rows: Vec<[String; N]> = std::iter::once(titles.map(str::to_owned)).chain(rows).collect();
    let mut widths = [0; N];
    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.chars().count().max(*width);
        }
    }
    for row in &rows {
        let cells = row.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}  "));
        let _ = writeln!(out, "{}", cells.collect::<String>().trim_end());
    }
}

fn describe_receive_mode(status: &Status, interface: &str, mode: &str) -> String {
    let found = status.interfaces.iter().find(|found| found.name == interface);
    match found.and_then(|found| ModeReason::from_word(found.receive_mode_reason.as_deref()?)) {
        Some(reason) => format!("{interface} {mode} ({})", reason.text()),
        None => format!("{interface} {mode}"),
    }
}

#[cfg(test)]
mod tests {
    use agent_api::databases::InstanceStatus;
    use agent_api::executor::service::Phase;
    use agent_api::status::NodeStatus;
    use agent_core::{PeerState, ServicesState};

    use super::{
        Commits, DatabaseStatus, GroupStatus, InstanceState, Known, ServiceStatus, ServicesStatus, Status,
        database_row, served_by, write_databases, write_services,
    };

    const SERVING: Option<agent_api::states::Word<agent_common::Progress>> =
        Some(Known(agent_common::Progress::Serving));

    /// alpha serves `db`, and gamma is a witness.
    #[test]
    fn each_node_shows_its_view_of_replication() {
        let data = |node: &str, state| InstanceStatus {
            node: node.to_owned(),
            state: Known(state),
            ..InstanceStatus::default()
        };
        for (beta, commits, reserved, expected) in [
            (
                InstanceState::Replicating,
                Some(Commits::Replicated),
                false,
                "beta has received all writes  a replica",
            ),
            (
                InstanceState::Disconnected,
                Some(Commits::Degraded),
                true,
                "beta is not replicating from alpha  no replica until one follows",
            ),
            (InstanceState::Unknown, None, false, "one is in sync  see alpha"),
            (InstanceState::Unknown, None, true, "none is in sync  see alpha"),
        ] {
            let database = DatabaseStatus {
                name: "postgresql".to_owned(),
                commits: commits.map(Known),
                nodes: vec![data("alpha", InstanceState::Primary), data("beta", beta)],
            };
            let alpha = Some("alpha".to_owned());
            let db = GroupStatus {
                name: "db".to_owned(),
                holder: alpha.clone(),
                progress: SERVING,
                reserved_for: alpha.filter(|_| reserved),
                databases: vec![database],
                ..GroupStatus::default()
            };
            let mut out = String::new();
            let beta =
                NodeStatus { name: "beta".to_owned(), state: Known(PeerState::Up), ..NodeStatus::default() };
            let status = Status { quorum: true, nodes: vec![beta], groups: vec![db], ..Status::default() };
            write_databases(&status, &mut out);
            assert_eq!(out.lines().nth(1), Some(&*format!("postgresql of db  alpha    {expected}")), "{out}");
        }
    }

    #[test]
    fn a_single_survivor_has_no_replica_in_sync() {
        let instances =
            [("alpha", InstanceState::Primary), ("beta", InstanceState::Unknown)].map(|(node, state)| {
                InstanceStatus { node: node.to_owned(), state: Known(state), ..InstanceStatus::default() }
            });
        let status = Status { quorum: true, ..Status::default() };
        let group =
            GroupStatus { holder: Some("alpha".to_owned()), progress: SERVING, ..GroupStatus::default() };
        for (count, expected) in [(1, "none"), (2, "none is reachable")] {
            let database = DatabaseStatus { nodes: instances[..count].to_vec(), ..DatabaseStatus::default() };
            assert_eq!(database_row(&status, &group, &database)[2], expected);
        }
    }

    #[test]
    fn a_replica_is_not_shown_as_stopped() {
        let data = |node: &str, state| InstanceStatus {
            node: node.to_owned(),
            state: Known(state),
            ..InstanceStatus::default()
        };
        for (state, expected) in
            [(InstanceState::Replicating, "follows alpha"), (InstanceState::Stopped, "stopped")]
        {
            let service = ServiceStatus {
                name: "postgresql".to_owned(),
                state: Known(Phase::Stopped),
                ..ServiceStatus::default()
            };
            let db = GroupStatus {
                name: "db".to_owned(),
                services: Some(ServicesStatus {
                    state: Known(ServicesState::Stopped),
                    list: vec![service],
                    ..ServicesStatus::default()
                }),
                databases: vec![DatabaseStatus {
                    name: "postgresql".to_owned(),
                    commits: None,
                    nodes: vec![data("alpha", InstanceState::Primary), data("beta", state)],
                }],
                ..GroupStatus::default()
            };
            let mut out = String::new();
            write_services(
                &Status { node: "beta".to_owned(), groups: vec![db], ..Status::default() },
                &mut out,
            );
            assert_eq!(out.lines().nth(1), Some(&*format!("db        {expected}  postgresql")), "{out}");
        }
    }

    #[test]
    fn a_group_with_only_checks_has_no_row_of_services() {
        let services = ServicesStatus { state: Known(ServicesState::Running), ..ServicesStatus::default() };
        let web = GroupStatus { services: Some(services), ..GroupStatus::default() };
        let mut out = String::new();
        write_services(&Status { groups: vec![web], ..Status::default() }, &mut out);
        assert_eq!(out, "");
    }

    #[test]
    fn the_holder_is_shown_with_its_connections() {
        for (connections, expected) in [
            (None, "alpha"),
            (Some(0), "alpha"),
            (Some(1), "alpha (1 connection)"),
            (Some(812), "alpha (812 connections)"),
        ] {
            let holder = Some("alpha".to_owned());
            let group = GroupStatus { holder, progress: SERVING, connections, ..GroupStatus::default() };
            assert_eq!(served_by(&Status::default(), &group), expected);
        }
    }

    #[test]
    fn the_table_matches_its_snapshot() {
        let status = include_str!("../../../daemon/src/control/tests/status.json");
        let table = super::render(&serde_json::from_str(status).unwrap());
        crate::compare::compare("client/status.txt", &table);
    }
}
