//! Summarizes the configured services, health checks, hooks and programs.

use agent_config::services::{
    CheckMode, CheckSettings, HookSettings, OnNodes, ProgramSettings, ServiceSettings,
};
use agent_config::settings::{GroupSettings, Settings};
use agent_config::value::show_duration;
use agent_services::group::checks::dry_run::{self, DryRunResult};

use crate::check::Line;

pub(super) fn describe_group(group: &GroupSettings, settings: &Settings) -> Vec<Line> {
    let name = &group.name;
    let services = &group.services.services;
    let mut lines = Vec::new();
    if !services.is_empty() {
        let restarts = group.services.restarts;
        let recovery = if restarts.most == 0 {
            "a failure causes a failover".to_owned()
        } else {
            let limit = restarts.most;
            let window = show_duration(restarts.window);
            format!("failed services are restarted here, {limit} in {window}; then the group fails over")
        };
        let order = names(services.iter(), ", then ", settings);
        lines.push(("services", format!("{name}: {order}; {recovery}")));
    }
    if group.services.are_exclusive() {
        let exclusive = names(services.iter().filter(|service| service.exclusive), ", ", settings);
        lines.push((
            "exclusive",
            format!(
                "{name}: {exclusive} must never run on two nodes, so neither does the group. Starts, restarts and switchovers work as usual. If its node dies, {}"
            , describe_failover(group, settings)),
        ));
    }
    let checks = group.services.checks.iter().zip(CheckSettings::titles(&group.services.checks));
    for (check, title) in checks {
        let only = only_on(check.nodes, settings);
        lines.push(("check", format!("{name}: {title}{only}{}", describe_check(check))));
    }
    lines
}

/// Probes the servers of the health checks once, to find a check that can never pass before it is in use.
pub(super) fn probe_checks(settings: &Settings) -> Vec<Line> {
    let groups: Vec<_> = settings.groups_with_services().collect();
    let checks = groups.iter().map(|(_, name, here)| (*name, &*here.checks));
    // If no async runtime can be started, nothing is probed.
    dry_run::probe_servers(checks).unwrap_or_default().into_iter().map(probe_line).collect()
}

fn probe_line(DryRunResult { group, check, result }: DryRunResult<'_>) -> Line {
    let now = result.map_or_else(|reason| format!("fails now: {reason}"), |()| "passes now".to_owned());
    ("answer", format!("{group}: {check} {now}"))
}

/// Describes the failover of an exclusive group.
fn describe_failover(group: &GroupSettings, settings: &Settings) -> String {
    let fenced = settings.fenced_nodes();
    if group.prefer.iter().all(|node| fenced.contains(*node)) {
        return "the next node fences it, and starts the group".to_owned();
    }
    if let Some(time) = settings.reset_time() {
        return format!(
            "the next node starts it {} later, when the watchdog has reset that one",
            show_duration(time)
        );
    }
    "it waits until that node is back, or until `xbeat confirm-down` confirms that it is powered off"
        .to_owned()
}

fn names<'s>(
    services: impl Iterator<Item = &'s ServiceSettings>,
    separator: &str,
    settings: &Settings,
) -> String {
    let name = |service: &ServiceSettings| format!("{}{}", service.name, only_on(service.nodes, settings));
    services.map(name).collect::<Vec<_>>().join(separator)
}

/// Returns a suffix that lists the nodes, or an empty string for all nodes.
fn only_on(nodes: OnNodes, settings: &Settings) -> String {
    match nodes {
        OnNodes::All => String::new(),
        OnNodes::Only(nodes) => {
            let names: Vec<&str> = nodes.iter().map(|node| settings.node_name(node)).collect();
            format!(" (only on {})", names.join(" and "))
        }
    }
}

fn describe_check(check: &CheckSettings) -> String {
    let meaning = match check.mode {
        CheckMode::Monitor => "a failure counts as a service failure",
        CheckMode::Prefer => "nodes that pass come first",
        CheckMode::Require => "a node that does not pass may not serve",
    };
    format!(" every {}; {meaning}", show_duration(check.interval))
}

pub(super) fn describe_hook(hook: &HookSettings, settings: &Settings) -> Line {
    let kinds = if hook.on.is_empty() { "every event".to_owned() } else { hook.on.join(", ") };
    ("hook", format!("{}{} on {kinds}", hook.run.display(), only_on(hook.nodes, settings)))
}

pub(super) fn describe_program(program: &ProgramSettings, settings: &Settings) -> Line {
    let user = program.user.as_ref().map_or_default(|user| format!(" as {user}"));
    let failure = if program.failfast { "the machine reboots" } else { "it is restarted" };
    let only = only_on(program.nodes, settings);
    ("program", format!("{}{user}{only}; when it fails, {failure}", program.run.display()))
}
