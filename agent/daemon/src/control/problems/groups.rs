//! Detects why a group is not served, or would not survive the next failure.

use std::collections::BTreeMap;
use std::time::Duration;

use agent_api::problem::{Code, Details, Problem};
use agent_api::states::DeviceState;
use agent_api::states::Word::Known;
use agent_api::status::{GroupStatus, MissingAddress, Status};
use agent_common::Fault;
use agent_core::PeerState::{Late, Leaving, Up};

use super::network;

/// Time for which a past split brain stays reported, so that it is seen on the next working day.
const SPLIT_BRAIN_RETENTION: Duration = Duration::from_secs(24 * 3600);

pub(super) fn detect(status: &Status) -> Vec<Problem> {
    let mut found = Vec::new();
    for group in &status.groups {
        let mut problems = Vec::from_iter(status.not_running(group, network::is_isolated(status)));
        problems.extend(awaited_nodes(group, status));
        problems.extend(reserved(group, status));
        problems.extend(lacks_agent(group, status));
        problems.extend(group.failing.iter().map(|node| Details::GroupFailing {}.on(node)));
        problems.extend(no_redundancy(group, status));
        problems.extend(incidents(group));
        problems.extend(check_this_node(group).into_iter().map(|details| details.on(&status.node)));
        let others = group.used_externally.iter().filter(|node| **node != status.node);
        problems.extend(others.map(|node| Details::ResourceInUse {}.on(node)));
        found.extend(problems.into_iter().map(|problem| problem.in_group(&group.name)));
    }
    found
}

/// Returns a problem for each served group whose holder does not monitor it. `known` are the cluster's other
/// problems.
pub(super) fn unchecked<'p>(status: &Status, known: impl Iterator<Item = &'p Problem>) -> Vec<Problem> {
    let executor_down = known.filter(|problem| problem.code() == Code::ExecutorDown);
    let unmonitored: Vec<&String> =
        executor_down.filter_map(|problem| problem.subject.node.as_ref()).collect();
    let served = status.groups.iter().filter(|group| group.is_running());
    let problems = served.filter_map(|group| {
        let holder = group.holder.as_ref()?;
        let is_unchecked = status.maintenance || group.has_services && unmonitored.contains(&holder);
        is_unchecked.then(|| Details::GroupUnchecked {}.on(holder).in_group(&group.name))
    });
    problems.collect()
}

/// Returns a problem for each node that may still run the group's exclusive services.
fn awaited_nodes(group: &GroupStatus, status: &Status) -> Vec<Problem> {
    let possible_writers = group.may_run.iter().filter(|node| !group.used_externally.contains(node));
    let problems = possible_writers.map(|name| {
        let node = status.find_node(name);
        let is_reachable = node.is_some_and(|node| matches!(node.state, Known(Up | Late | Leaving)));
        let fence = node.and_then(|node| node.fence.as_ref()).map(|fence| &fence.state);
        let details = match (fence, group.watchdog_wait) {
            (Some(Known(DeviceState::Fencing)), _) => Details::AwaitingFence {},
            (Some(Known(DeviceState::Failed)), None) => Details::AwaitingConfirmation {},
            (None | Some(Known(DeviceState::Failed)), Some(remaining_ms)) if !is_reachable => {
                Details::AwaitingWatchdog { remaining_ms }
            }
            _ if is_reachable => Details::AwaitingStop {},
            (Some(_), _) => Details::AwaitingFence {},
            (None, _) => Details::AwaitingConfirmation {},
        };
        details.on(name)
    });
    problems.collect()
}

fn reserved(group: &GroupStatus, status: &Status) -> Option<Problem> {
    let node = group.reserved_for.as_ref().filter(|node| group.holder.as_ref() != Some(*node))?;
    if status.maintenance && status.is_node_up(node) {
        return Some(Details::GroupHeldByMaintenance {}.on(node));
    }
    if status.maintenance && group.databases.is_empty() {
        return Some(Details::HolderDownInMaintenance {}.on(node));
    }
    let instances = group.databases.iter().flat_map(|database| &database.nodes);
    let newest_write_ms =
        instances.filter(|instance| instance.node == status.node).find_map(|instance| instance.newest_age);
    // A peer that is up may still be able to reach the node.
    let peer = status
        .nodes
        .iter()
        .map(|peer| &peer.name)
        .find(|peer| **peer != status.node && status.is_node_up(peer));
    let removed = status.find_node(node).is_none().then(|| node.clone());
    let peer = peer.filter(|_| removed.is_none() && !status.is_node_up(node)).cloned();
    Some(Details::GroupReserved { newest_write_ms, peer, removed }.on(node))
}

/// Detects a group whose routes or probe port have ended with its holder's agent. A node without quorum may be
/// the one that is cut off.
fn lacks_agent(group: &GroupStatus, status: &Status) -> Option<Problem> {
    let node = group.reserved_for.as_ref().filter(|node| !status.is_node_up(node))?;
    (group.needs_agent && status.maintenance && status.quorum).then(|| Details::GroupNeedsAgent {}.on(node))
}

/// Returns a problem for each node that serves a group only if no other can. A node without quorum cannot
/// determine which nodes are on standby. `known` are this node's other problems.
pub(super) fn last_resorts(status: &Status, known: &[Problem]) -> Vec<Problem> {
    let mut found = Vec::new();
    for group in status.groups.iter().filter(|group| status.quorum && group.is_running()) {
        let is_unexplained =
            |node: &&String| !group.failing.contains(node) && !group.used_externally.contains(node);
        let nodes = group.standby.iter().filter(is_unexplained);
        found
            .extend(nodes.map(|node| last_resort(node, group, status, known).on(node).in_group(&group.name)));
    }
    found
}

fn last_resort(node: &String, group: &GroupStatus, status: &Status, known: &[Problem]) -> Details {
    // These rank a node like `xbeat standby`. So does a failed stop, for which it counts as failing.
    let has_other_cause = known.iter().any(|problem| {
        matches!(problem.code(), Code::DuplicateNode | Code::RebootPending)
            && problem.subject.node.as_ref() == Some(node)
    });
    let is_on_standby = group.has_fault(node, Fault::Standby) && !has_other_cause;
    let is_reporting = status.find_node(node).is_some_and(|node| node.is_reporting);
    if is_on_standby && group.holder.as_ref() == Some(node) {
        Details::StandbyServes { ready: group.ready.first().cloned() }
    } else if is_on_standby {
        Details::GroupOnStandby {}
    } else if is_reporting {
        // The report in transit names the failure.
        Details::GroupFailing {}
    } else {
        Details::GroupLastResort {}
    }
}

fn no_redundancy(group: &GroupStatus, status: &Status) -> Vec<Problem> {
    if status.maintenance || !group.is_running() {
        return Vec::new();
    }
    let mut by_reason: BTreeMap<(&String, Option<&String>), Vec<String>> = BTreeMap::new();
    for node in &status.nodes {
        for outcome in node.stop_impacts.iter().filter(|outcome| outcome.group == group.name) {
            if let Some(reason) = &outcome.reason {
                by_reason.entry((reason, outcome.blamed.as_ref())).or_default().push(node.name.clone());
            }
        }
    }
    let problems = by_reason.into_iter().map(|((reason, blamed), critical_nodes)| {
        let blamed = blamed.or(critical_nodes.first()).cloned().unwrap_or_default();
        Problem::from(Details::NoRedundancy { critical_nodes, reason: reason.clone() }).blame(&blamed)
    });
    problems.collect()
}

/// Returns the past incidents that stay reported until `xbeat cleanup`.
fn incidents(group: &GroupStatus) -> Vec<Problem> {
    let mut found = Vec::new();
    if let Some((lasted_ms, ended_ms)) =
        group.split_brain.as_ref().and_then(|both| both.lasted.zip(both.ended))
        && ended_ms < SPLIT_BRAIN_RETENTION
    {
        found.push(Details::SplitBrainOccurred { lasted_ms, ended_ms }.into());
    }
    if let Some(holder) = group.holder.as_ref().filter(|_| group.switchover_failed) {
        let failed = group
            .services
            .iter()
            .flat_map(|services| &services.list)
            .filter(|service| service.last.failure.is_some());
        let newest = failed.min_by_key(|service| service.last.failed);
        let (service, reason) =
            newest.map(|service| (service.name.clone(), service.last.failure.clone())).unzip();
        found.push(Details::SwitchoverFailed { service, reason: reason.flatten() }.on(holder));
    }
    found
}

fn check_this_node(group: &GroupStatus) -> Vec<Details> {
    let mut by_reason: BTreeMap<&String, Vec<String>> = BTreeMap::new();
    for MissingAddress { address, reason } in &group.missing {
        by_reason.entry(reason).or_default().push(address.clone());
    }
    let not_added = by_reason
        .into_iter()
        .map(|(reason, addresses)| Details::VipNotAdded { addresses, reason: reason.clone() });
    let held_elsewhere =
        group.waiting.iter().map(|address| Details::VipHeldElsewhere { address: address.clone() });
    let clients = match group.missing_clients {
        0 => None,
        count if group.alerts_missing_clients => Some(Details::ClientsLost { count }),
        count => Some(Details::ClientsMissing { count }),
    };
    not_added.chain(held_elsewhere).chain(clients).collect()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use agent_api::services::{ExecutorStatus, FenceStatus};
    use agent_api::states::InterfaceState;
    use agent_api::status::{SplitBrainStatus, StopImpact};
    use agent_api::transitions::GroupTransition;
    use agent_api::verdict::Served;
    use agent_common::{Cause, Progress};
    use agent_core::Reason;

    use super::*;
    use crate::control::problems::testing::{
        MINUTE, assert_first, assert_raised, diagnose, healthy, kill, names, rank_lower,
    };

    fn progress(status: &mut Status, progress: Progress, duration: Duration) {
        status.groups[0].progress = Some(Known(progress));
        status.groups[0].progress_time = Some(duration);
    }

    fn wait_for_beta(status: &mut Status, fence: Option<DeviceState>) {
        progress(status, Progress::Waiting, MINUTE);
        status.groups[0].may_run = names(["beta"]);
        status.nodes[1].fence =
            fence.map(|state| FenceStatus { state: Known(state), ..FenceStatus::default() });
        kill(&mut status.nodes[1]);
    }

    fn reserve_for_beta(status: &mut Status) {
        status.groups[0].holder = None;
        status.groups[0].reserved_for = Some("beta".to_owned());
    }

    #[test]
    fn unserved_group_is_the_top_problem() {
        assert_raised(&[
            (|status| status.groups[0].holder = None, Code::GroupUnserved, "No node serves web."),
            (|status| progress(status, Progress::Failed, MINUTE), Code::GroupFailed, "it fails on alpha"),
            (|status| progress(status, Progress::Stuck, MINUTE), Code::GroupStuck, "do not stop on alpha"),
            (
                |status| progress(status, Progress::Starting, MINUTE / 4),
                Code::GroupInTransition,
                "starting on alpha for 15 s",
            ),
            (
                |status| progress(status, Progress::Starting, MINUTE),
                Code::GroupStalled,
                "starting on alpha for 60 s",
            ),
        ]);
    }

    #[test]
    fn a_stopped_agent_in_maintenance_is_an_outage_only_if_clients_need_it() {
        for (needs_agent, has_quorum, expected) in
            [(false, true, Served::Unknown), (true, false, Served::Unknown), (true, true, Served::No)]
        {
            let mut status = healthy();
            reserve_for_beta(&mut status);
            kill(&mut status.nodes[1]);
            status.maintenance = true;
            status.quorum = has_quorum;
            status.groups[0].needs_agent = needs_agent;
            let status = diagnose(status, Vec::new());
            assert_eq!(status.serves(&status.groups[0]), expected, "{:?}", status.problems);
            assert_eq!(status.has_problem(Code::GroupNeedsAgent, Some("web")), expected == Served::No);
            assert!(status.has_problem(Code::HolderDownInMaintenance, Some("web")), "{:?}", status.problems);
        }
    }

    #[test]
    fn alarm_delay_differs_for_switchover_restart_and_failover() {
        for (cause, duration, code) in [
            (Cause::Standby, MINUTE, Code::GroupInTransition),
            (Cause::Standby, 5 * MINUTE, Code::GroupStalled),
            (Cause::Silent, Duration::ZERO, Code::GroupStalled),
        ] {
            let mut status = healthy();
            progress(&mut status, Progress::Starting, duration);
            status.groups[0].last_transition =
                Some(GroupTransition { cause: Known(cause), ..GroupTransition::default() });
            status.groups[0].last_transition_time = Some(duration);
            assert!(diagnose(status, Vec::new()).has_problem(code, Some("web")), "{cause:?} {duration:?}");
        }
    }

    #[test]
    fn reason_for_waiting_is_the_top_problem() {
        assert_raised(&[
            (|status| wait_for_beta(status, None), Code::AwaitingConfirmation, "`xbeat confirm-down beta`"),
            (
                |status| wait_for_beta(status, Some(DeviceState::Failed)),
                Code::AwaitingConfirmation,
                "cannot be fenced",
            ),
            (
                |status| wait_for_beta(status, Some(DeviceState::Fencing)),
                Code::AwaitingFence,
                "until beta is fenced",
            ),
            (
                |status| {
                    wait_for_beta(status, None);
                    status.groups[0].watchdog_wait = Some(MINUTE);
                },
                Code::AwaitingWatchdog,
                "up to 60 s",
            ),
            (
                |status| status.groups[0].may_run = names(["beta"]),
                Code::AwaitingStop,
                "until beta has stopped",
            ),
            (
                |status| {
                    reserve_for_beta(status);
                    kill(&mut status.nodes[1]);
                },
                Code::GroupReserved,
                "If `xbeat status` on gamma shows it as up",
            ),
            (
                |status| {
                    reserve_for_beta(status);
                    status.maintenance = true;
                },
                Code::GroupHeldByMaintenance,
                "`xbeat maintenance off`",
            ),
        ]);
    }

    #[test]
    fn each_fault_of_a_served_group_is_the_top_problem() {
        assert_raised(&[
            (|status| status.groups[0].failing = names(["beta"]), Code::GroupFailing, "web fails on beta"),
            (
                |status| rank_lower(status, "beta", &[Fault::Standby]),
                Code::GroupOnStandby,
                "`xbeat takeover web` on beta",
            ),
            (
                |status| rank_lower(status, "alpha", &[Fault::Standby]),
                Code::StandbyServes,
                "on beta to switch over",
            ),
            (
                |status| status.groups[0].used_externally = names(["beta"]),
                Code::ResourceInUse,
                "in use outside xbeat on beta",
            ),
            (
                |status| status.groups[0].switchover_failed = true,
                Code::SwitchoverFailed,
                "web stays on alpha",
            ),
            (|status| status.groups[0].waiting = names(["10.0.0.9"]), Code::VipHeldElsewhere, "10.0.0.9"),
            (
                |status| {
                    status.groups[0]
                        .missing
                        .push(MissingAddress { address: "fd00::9".to_owned(), reason: "no IPv6".to_owned() })
                },
                Code::VipNotAdded,
                "alpha cannot add fd00::9 of web: no IPv6.",
            ),
            (
                |status| {
                    status.groups[0].split_brain =
                        Some(SplitBrainStatus { lasted: Some(MINUTE), ended: Some(MINUTE) })
                },
                Code::SplitBrainOccurred,
                "both nodes served web for 60 s",
            ),
            (
                |status| {
                    let reason = Some("alpha has no fence device".to_owned());
                    status.nodes[0].stop_impacts.push(StopImpact {
                        group: "web".to_owned(),
                        reason,
                        ..StopImpact::default()
                    });
                },
                Code::NoRedundancy,
                "Single point of failure: alpha.",
            ),
        ]);
    }

    #[test]
    fn only_a_command_puts_a_node_on_standby() {
        let no_carrier = Details::InterfaceNoCarrier { interface: "eth1".to_owned() };
        let missing = Details::VipNotAdded { addresses: names(["fd00::9"]), reason: "no IPv6".to_owned() };
        for (node, faults, cause, expected) in [
            ("beta", &[Fault::Down][..], Some(no_carrier), Code::InterfaceNoCarrier),
            ("beta", &[Fault::Down], None, Code::GroupLastResort),
            ("beta", &[Fault::Checks], None, Code::GroupLastResort),
            ("beta", &[Fault::Unreachable], None, Code::ClientNetworkLost),
            ("beta", &[Fault::Standby], Some(Details::DuplicateNode { address: None }), Code::DuplicateNode),
            ("beta", &[Fault::Standby], Some(Details::RebootPending {}), Code::RebootPending),
            ("beta", &[], None, Code::GroupLastResort),
            ("alpha", &[Fault::MissingVip], Some(missing), Code::VipNotAdded),
        ] {
            let mut status = healthy();
            rank_lower(&mut status, node, faults);
            let status = diagnose(status, Vec::from_iter(cause.map(|cause| cause.on(node))));
            let is_on_standby = status.has_problem(Code::GroupOnStandby, Some("web"))
                || status.has_problem(Code::StandbyServes, Some("web"));
            assert!(!is_on_standby, "{faults:?}: {:?}", status.problem_details);
            assert_first(&status, expected, node);
            assert_eq!(status.problems.len(), 1, "{:?}", status.problems);
        }
    }

    #[test]
    fn a_holder_with_one_dead_leg_serves_in_part() {
        let offline = Details::VipOffline { addresses: names(["10.0.2.1"]), interfaces: names(["eth2"]) };
        for (reporter, expected) in [("beta", Served::Partly), ("gamma", Served::No)] {
            let mut status = healthy();
            status.groups[0].holder = Some("beta".to_owned());
            progress(&mut status, Progress::Failed, MINUTE);
            let reported = vec![offline.clone().on(reporter).in_group("web")];
            crate::control::problems::fill_in(&mut status, Vec::new(), reported);
            assert_eq!(status.serves_all(), expected, "{:?}", status.problems);
            assert_eq!(status.has_problem(Code::VipOffline, Some("web")), expected == Served::Partly);
        }
    }

    #[test]
    fn a_report_in_transit_causes_no_false_problem() {
        let mut status = healthy();
        status.groups[0].standby.push("beta".to_owned());
        status.nodes[1].is_reporting = true;
        let stale = Details::CheckPending { check: "/ready".to_owned(), reason: "refused".to_owned() };
        crate::control::problems::fill_in(&mut status, Vec::new(), vec![stale.on("beta").in_group("web")]);
        assert_matches!(&status.problems[..], [only] if only.starts_with("web fails on beta"),
            "{:?}",
            status.problems
        );
    }

    #[test]
    fn missing_clients_are_informational_unless_alerts_are_enabled() {
        for (alerts, code) in [(false, Code::ClientsMissing), (true, Code::ClientsLost)] {
            let mut status = healthy();
            status.groups[0].missing_clients = 2;
            status.groups[0].alerts_missing_clients = alerts;
            let status = diagnose(status, Vec::new());
            assert!(status.has_problem(code, Some("web")));
            assert_eq!([status.problems.len(), status.alarms.len()], [usize::from(alerts); 2]);
        }
    }

    #[test]
    fn an_unmonitored_group_is_not_reported_as_served() {
        let mut in_maintenance = healthy();
        in_maintenance.maintenance = true;
        let mut without_executor = healthy();
        without_executor.groups[0].has_services = true;
        without_executor.executor =
            Some(ExecutorStatus { unreachable_reason: Some("ended".into()), ..ExecutorStatus::default() });
        let mut without_quorum = healthy();
        without_quorum.quorum = false;
        without_quorum.groups[0].holder = None;
        for (status, code) in [
            (in_maintenance, Code::GroupUnchecked),
            (without_executor, Code::GroupUnchecked),
            (without_quorum, Code::GroupUnknown),
        ] {
            let status = diagnose(status, Vec::new());
            assert!(status.has_problem(code, Some("web")));
            assert_eq!(status.verdict(), "unknown whether web is served, 1 problem");
        }
    }

    #[test]
    fn an_unserved_group_names_a_cause_and_no_step_of_the_election() {
        for (reason, expected) in [
            (Reason::NoWatchdog, "No node serves web. On alpha: the watchdog"),
            (Reason::Campaigning, "No node serves web. Down or unreachable: beta."),
            (Reason::Waiting, "No node serves web. Down or unreachable: beta."),
            (Reason::NotEligible, "No node serves web. Down or unreachable: beta."),
        ] {
            let mut status = healthy();
            kill(&mut status.nodes[1]);
            let web = &mut status.groups[0];
            web.holder = None;
            web.eligible = names(["beta"]);
            web.reason = Some(reason.text().to_owned());
            web.reason_code = Some(Known(reason));
            assert_first(&diagnose(status, Vec::new()), Code::GroupUnserved, expected);
        }
    }

    #[test]
    fn a_failed_holder_of_a_pair_reports_an_outage_unless_it_is_cut_off() {
        for (interface, expected) in
            [(InterfaceState::Up, Served::No), (InterfaceState::Down, Served::Unknown)]
        {
            let mut status = healthy();
            status.nodes.truncate(2);
            kill(&mut status.nodes[1]);
            progress(&mut status, Progress::Failed, MINUTE);
            status.groups[0].may_also_serve = names(["beta"]);
            status.interfaces[0].state = Known(interface);
            assert_eq!(diagnose(status.clone(), Vec::new()).serves_all(), expected);
            status.groups[0].holder = None;
            status.groups[0].eligible = names(["alpha", "beta"]);
            assert_eq!(
                diagnose(status, Vec::new()).serves_all(),
                expected,
                "after it has released the group"
            );
        }
    }

    #[test]
    fn an_offline_interface_may_cut_off_a_probe_port() {
        for (node, probe_port, expected) in [
            ("alpha", Some(8080), Served::MaybeUnreachable),
            ("beta", Some(8080), Served::Yes),
            ("alpha", None, Served::Yes),
        ] {
            let mut status = healthy();
            status.groups[0].probe_port = probe_port;
            let offline = Details::InterfaceNoCarrier { interface: "eth1".to_owned() }.on(node);
            assert_eq!(diagnose(status, vec![offline]).serves_all(), expected, "{node} {probe_port:?}");
        }
    }

    #[test]
    fn a_critical_problem_of_a_standby_is_no_outage() {
        let ahead = Details::ReplicaAhead { local: "2".into(), primary: "1".into(), holder: "alpha".into() };
        let unwritable =
            Details::DatabaseUnwritable { database: "pg".into(), reason: "full".into(), cause: None };
        for (problem, expected, first_alarm) in [
            (ahead.on("beta"), Served::Yes, "node beta"),
            (unwritable.clone().on("beta"), Served::Yes, "node beta"),
            (unwritable.on("alpha"), Served::Unwritable, "unserved web"),
        ] {
            let status = diagnose(healthy(), vec![problem.in_group("web")]);
            assert_eq!(status.serves_all(), expected, "{:?}", status.problems);
            let alarms = status.alarms.iter().map(|alarm| format!("{} {}", alarm.kind, alarm.name));
            assert_eq!(alarms.collect::<Vec<_>>(), [first_alarm, "group web"]);
        }
    }
}
