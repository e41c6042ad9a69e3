//! Detects why a node ranks lower for a group, where no other problem says so.

use agent_api::problem::{Details, Problem};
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
    use agent_api::problem::Code;

    use super::*;
    use crate::control::problems::testing::{assert_raised, rank_lower};

    fn lower(status: &mut Status, fault: Fault, probation: bool) {
        rank_lower(status, "beta", &[fault]);
        status.groups[0].health[0].probation = probation;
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
