//! Selects the problems that trigger notifications (`[[notice]]`), as defined in the table of problems.

use agent_api::notifications::{Alarm, AlarmKind};
use agent_api::problem::{Notify, Problem, Severity, Subject};
use agent_api::states::Word::Known;

/// `unserved` are the groups whose clients have no service.
pub(super) fn select(problems: &[Problem], me: &str, unserved: &[&str]) -> Vec<Alarm> {
    if problems.iter().any(|problem| problem.notify() == Notify::MutesAll) {
        return Vec::new();
    }
    let mut alarms = Vec::new();
    for (kind, name) in problems.iter().flat_map(|problem| raised_by(problem, me, unserved)) {
        let alarm = Alarm { kind: Known(kind), name };
        if !alarms.contains(&alarm) {
            alarms.push(alarm);
        }
    }
    alarms
}

fn raised_by(problem: &Problem, me: &str, unserved: &[&str]) -> Vec<(AlarmKind, String)> {
    match (problem.notify(), &problem.subject) {
        (Notify::Local(name), _) if problem.reporters.iter().any(|node| node == me) => {
            vec![(AlarmKind::Here, problem.fill(name).into())]
        }
        // The first alarm notifies even if the group has one already. The second avoids a new notification for
        // the group's remaining problems afterwards.
        (Notify::Cluster, Subject { group: Some(group), node }) if problem.severity == Severity::Critical => {
            let urgent = match node {
                Some(node) if !unserved.contains(&group.as_str()) => (AlarmKind::Node, node.clone()),
                Some(_) | None => (AlarmKind::Unserved, group.clone()),
            };
            vec![urgent, (AlarmKind::Group, group.clone())]
        }
        (Notify::Cluster, Subject { group: Some(group), .. }) => vec![(AlarmKind::Group, group.clone())],
        (Notify::Cluster, Subject { node: Some(node), .. }) => vec![(AlarmKind::Node, node.clone())],
        (Notify::Never | Notify::MutesAll | Notify::Local(_) | Notify::Cluster, _) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use agent_api::problem::Details;

    use super::*;

    fn alarms(problems: &[Problem]) -> Vec<String> {
        select(problems, "alpha", &["web"])
            .iter()
            .map(|alarm| format!("{} {}", alarm.kind, alarm.name))
            .collect()
    }

    fn reported_by(node: &str, details: Details) -> Problem {
        let mut problem = details.on(node);
        problem.reporters = vec![node.to_owned()];
        problem
    }

    #[test]
    fn alarm_is_named_after_its_node_or_group() {
        let problems = [
            Details::GroupFailed {}.on("beta").in_group("web"),
            Details::GroupFailing {}.on("beta").in_group("web"),
            Details::NodeDown { silent_ms: None }.on("gamma"),
            Details::NodeStopped { silent_ms: None }.on("delta"),
        ];
        assert_eq!(alarms(&problems), ["unserved web", "group web", "node gamma"]);
    }

    #[test]
    fn only_the_reporter_raises_a_local_alarm() {
        let no_carrier =
            |node, name: &str| reported_by(node, Details::InterfaceNoCarrier { interface: name.to_owned() });
        let problems =
            [no_carrier("alpha", "eth0"), no_carrier("beta", "eth1"), no_carrier("alpha", "eth2").mute()];
        assert_eq!(alarms(&problems), ["here interface eth0"]);
    }

    #[test]
    fn nothing_notifies_in_maintenance() {
        let problems =
            [Details::NodeDown { silent_ms: None }.on("gamma"), Details::Maintenance { since: None }.into()];
        assert_eq!(alarms(&problems), [""; 0]);
    }
}
