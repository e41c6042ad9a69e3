//! Detects why a node ranks lower for a group, where no other problem says so.

use agent_api::problem::{Details, Problem};
use agent_api::status::{NodeHealth, Status};

pub(super) fn detect(status: &Status) -> Vec<Problem> {
    let mut found = Vec::new();
    for group in &status.groups {
        let problems = group.health.iter().filter_map(|health| Some(details(health)?.on(&health.node)));
        found.extend(problems.map(|problem| problem.in_group(&group.name)));
    }
    found
}

fn details(health: &NodeHealth) -> Option<Details> {
    health.probation.then_some(Details::GroupOnProbation {})
}

#[cfg(test)]
mod tests {
    use agent_api::problem::Code;
    use agent_api::states::Word::Known;
    use agent_common::Fault;

    use super::*;
    use crate::control::problems::testing::{assert_raised, names};

    fn lower(status: &mut Status, fault: Fault, probation: bool) {
        let health =
            NodeHealth { node: "beta".to_owned(), faults: vec![Known(fault)], probation, failed_weight: 0 };
        status.groups[0].health = vec![health];
        status.groups[0].standby = names(["beta"]);
    }

    #[test]
    fn a_lower_rank_is_not_taken_for_a_standby() {
        assert_raised(&[(
            |status| lower(status, Fault::Checks, true),
            Code::GroupOnProbation,
            "beta gave web up",
        )]);
    }
}
