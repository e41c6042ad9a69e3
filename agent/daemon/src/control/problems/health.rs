//! Detects why a node ranks lower for a group, where no other problem says so.

use agent_api::problem::{Code, Details, Problem};
use agent_api::states::Word::Known;
use agent_api::status::{GroupStatus, NodeHealth, Status};
use agent_common::Fault;

pub(super) fn detect(status: &Status) -> Vec<Problem> {
    let mut found = Vec::new();
    for group in &status.groups {
        let problems = group.health.iter().filter_map(|health| Some(details(health)?.on(&health.node)));
        found.extend(problems.map(|problem| problem.in_group(&group.name)));
    }
    found
}

pub(super) fn is_cut_off(group: &GroupStatus, node: &str) -> bool {
    group
        .health
        .iter()
        .any(|health| health.node == node && details(health) == Some(Details::ClientNetworkLost {}))
}

/// Returns whether `problem` is a failed probe that only nodes report which are cut off themselves.
pub(super) fn is_probe_from_cut_off(problem: &Problem, status: &Status) -> bool {
    let is_probe = matches!(problem.code(), Code::VipUnreachable | Code::PortUnreachable);
    let mut groups = status.groups.iter().filter(|group| problem.subject.group.as_ref() == Some(&group.name));
    is_probe && groups.any(|group| problem.reporters.iter().all(|node| is_cut_off(group, node)))
}

fn details(health: &NodeHealth) -> Option<Details> {
    let has = |fault| health.faults.contains(&Known(fault));
    if has(Fault::Down) {
        // The node reports the cause itself, such as a lost carrier or a failed service.
        None
    } else if health.probation {
        Some(Details::GroupOnProbation {})
    } else if has(Fault::Unreachable) || has(Fault::PartlyUnreachable) {
        Some(Details::ClientNetworkLost {})
    } else {
        has(Fault::Lossy).then_some(Details::ClientNetworkLossy {})
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::problems::testing::{assert_raised, healthy, names, rank_lower};

    fn lower(status: &mut Status, fault: Fault, probation: bool) {
        rank_lower(status, "beta", &[fault]);
        status.groups[0].health[0].probation = probation;
    }

    #[test]
    fn a_node_that_is_cut_off_does_not_blame_the_holder() {
        for (reporters, is_listed) in [(names(["beta"]), false), (names(["beta", "gamma"]), true)] {
            let mut status = healthy();
            lower(&mut status, Fault::Unreachable, false);
            let mut probe =
                Details::VipUnreachable { addresses: names(["10.0.0.100"]) }.on("alpha").in_group("web");
            probe.reporters = reporters;
            crate::control::problems::fill_in(&mut status, Vec::new(), vec![probe]);
            assert_eq!(status.has_problem(Code::VipUnreachable, Some("web")), is_listed);
        }
    }

    #[test]
    fn a_lower_rank_is_not_taken_for_a_standby() {
        assert_raised(&[
            (|status| lower(status, Fault::Checks, true), Code::GroupOnProbation, "beta gave web up"),
            (|status| lower(status, Fault::Unreachable, false), Code::ClientNetworkLost, "beta is cut off"),
            (|status| lower(status, Fault::Lossy, false), Code::ClientNetworkLossy, "beta keeps losing"),
        ]);
    }
}
