//! Derives `problem_details` from the status of a 0.3.0 agent, which sends only text. The CLI may talk to
//! such an agent during an upgrade.

use crate::problem::{Details, Problem};
use crate::problem_status::ProblemStatus;
use crate::status::{GroupStatus, Status};

impl Status {
    /// Adds the problems that the CLI filters for, unless the agent has sent its own.
    pub fn derive_problem_details(&mut self) {
        if self.problems.is_empty() || !self.problem_details.is_empty() {
            return;
        }
        let mut found = Vec::new();
        if !self.quorum {
            let voters = &self.voters.names;
            let (up, down): (Vec<String>, Vec<String>) =
                voters.iter().cloned().partition(|node| self.is_node_up(node));
            found.push(
                Details::NoQuorum {
                    votes: up.len() as u64,
                    voters: voters.len() as u64,
                    down,
                    last: None,
                    tie_break: None,
                }
                .on(&self.node),
            );
        }
        for node in self.nodes.iter().filter(|node| !node.joined) {
            if node.considers_us_dead || !self.is_node_up(&node.name) {
                found.push(Details::NodeDown { silent_ms: node.last_seen }.on(&node.name));
            }
            if !node.differs.is_empty() {
                found.push(
                    Details::ConfigDiffers { parts: node.differs.clone(), effects: Vec::new() }
                        .on(&node.name),
                );
            }
        }
        for group in &self.groups {
            found.extend(
                self.derive_group_problems(group).into_iter().map(|problem| problem.in_group(&group.name)),
            );
        }
        self.problem_details = found.iter().map(|problem| ProblemStatus::new(problem, None)).collect();
    }

    fn derive_group_problems(&self, group: &GroupStatus) -> Vec<Problem> {
        let unchecked = group.holder.as_ref().filter(|_| self.maintenance);
        let unchecked = unchecked.map(|holder| Details::GroupUnchecked {}.on(holder));
        let state = self.not_running(group, false).or(unchecked);
        let failing = group.failing.iter().map(|node| Details::GroupFailing {}.on(node));
        let probes = group
            .probe_failures
            .iter()
            .chain(group.peer_reports.iter().flat_map(|report| &report.probe_failures));
        let probes = probes.map(|text| Details::ProbeFailed { text: text.into() }.into());
        state.into_iter().chain(failing).chain(probes).collect()
    }
}
