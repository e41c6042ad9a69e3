//! Detects problems of the cluster as a whole: maintenance mode, quorum and voters.

use std::cmp::Reverse;

use agent_api::problem::{Details, Problem};
use agent_api::states::Word::Known;
use agent_api::status::{NodeStatus, Status};
use agent_api::time::span;
use agent_core::Reason;

use super::{network, rejected};

pub(super) fn detect(status: &Status) -> Vec<Problem> {
    let mut found = Vec::new();
    if status.maintenance {
        let since = status.maintenance_since.map(|time| time.strftime("%F %H:%M UTC").to_string());
        found.push(Details::Maintenance { since }.into());
    }
    if status.leaving {
        found.push(Details::NodeLeaving {}.on(&status.node));
    }
    let me = status.find_node(&status.node);
    if status.groups.is_empty() && !me.is_some_and(|me| me.witness) {
        found.push(Details::NoGroups {}.into());
    }
    let knows_voters = status.voters.number != 0;
    if !status.quorum && (knows_voters || status.voters.waits_for.is_none()) {
        found.push(no_quorum(status));
    }
    found.extend(tie_break_unreachable(status));
    if let Some(waits_for) = status.voters.waits_for.clone() {
        found.push(match status.voters.change.clone() {
            Some(change) => Details::VotersChanging { change, waits_for }.into(),
            None => Details::VotersUnknown { waits_for }.on(&status.node),
        });
    }
    if knows_voters && !status.voters.names.contains(&status.node) && me.is_some_and(|me| !me.joined) {
        found.push(Details::NoVote {}.on(&status.node));
    }
    found
}

/// The problem has no subject, since it explains effects on either node.
fn tie_break_unreachable(status: &Status) -> Option<Problem> {
    let ping = status.pings.iter().find(|ping| ping.is_silent_tie_break)?;
    let details = Details::TieBreakUnreachable {
        targets: ping.targets.iter().map(|target| target.address.clone()).collect(),
        ping: ping.name.clone(),
        down: status.voters.names.iter().find(|node| !status.is_node_up(node)).cloned(),
    };
    Some(Problem::from(details).blame(&status.node))
}

fn no_quorum(status: &Status) -> Problem {
    let voters = status.nodes.iter().filter(|node| status.voters.names.contains(&node.name));
    let (up, mut down): (Vec<&NodeStatus>, Vec<&NodeStatus>) =
        voters.partition(|node| status.is_node_up(&node.name) && !node.considers_us_dead);
    down.sort_by_key(|node| Reverse(node.last_seen));
    let last = down.last().map(|node| node.name.clone());
    let undecided = status.groups.iter().find(|group| group.reason_code == Some(Known(Reason::TieBreak)));
    let details = Details::NoQuorum {
        votes: up.len() as u64,
        voters: status.voters.names.len() as u64,
        down: down.iter().map(|node| with_downtime(node)).collect(),
        last: last.clone(),
        tie_break: undecided.and_then(|group| group.reason.clone()),
    };
    let problem = details.on(&status.node);
    let rejected = down.iter().find(|node| rejected::reason(node, status).is_some());
    match rejected.map(|node| node.name.clone()).or(last).filter(|_| !network::is_isolated(status)) {
        Some(peer) => problem.blame(&peer),
        None => problem,
    }
}

fn with_downtime(node: &NodeStatus) -> String {
    match node.last_seen.filter(|_| !node.considers_us_dead) {
        Some(downtime) => format!("{} ({})", node.name, span(downtime)),
        None => node.name.clone(),
    }
}

#[cfg(test)]
mod tests {
    use agent_api::problem::Code;

    use super::{Known, Reason};
    use crate::control::problems::testing::{MINUTE, assert_first, assert_raised, diagnose, healthy, kill};

    #[test]
    fn each_fault_is_reported_as_the_top_problem() {
        assert_raised(&[
            (
                |status| {
                    status.maintenance = true;
                    status.maintenance_since = "2026-01-02T03:04:05Z".parse().ok();
                },
                Code::Maintenance,
                "on since 2026-01-02 03:04 UTC",
            ),
            (|status| status.leaving = true, Code::NodeLeaving, "alpha is leaving"),
            (|status| status.groups.clear(), Code::NoGroups, "no groups"),
            (|status| status.voters.names.retain(|name| name != "alpha"), Code::NoVote, "alpha has no vote"),
            (
                |status| {
                    status.voters.change = Some("+delta".to_owned());
                    status.voters.waits_for = Some("delta must be up".into());
                },
                Code::VotersChanging,
                "(+delta): delta must be up.",
            ),
            (
                |status| {
                    status.voters.number = 0;
                    status.voters.waits_for = Some("beta must be up".into());
                },
                Code::VotersUnknown,
                "beta must be up",
            ),
        ]);
    }

    #[test]
    fn a_lost_quorum_is_one_line_with_the_nodes_in_the_order_of_their_failure() {
        let mut status = healthy();
        status.quorum = false;
        status.groups[0].holder = None;
        status.nodes[1..].iter_mut().for_each(kill);
        status.nodes[2].last_seen = Some(2 * MINUTE);
        let status = diagnose(status, Vec::new());
        assert!(status.has_problem(Code::NoQuorum, None));
        assert_eq!(
            status.problems,
            [
                "Quorum lost: alpha has only 1 of 3 votes, and serves nothing. Down or unreachable: gamma (120 s) and beta (6 s). \
              Check the network of alpha. If it works, start the other nodes: `systemctl start xbeat` on beta."
            ]
        );
        assert_eq!(status.verdict(), "unknown whether web is served, 1 problem");
    }

    #[test]
    fn a_witness_needs_no_groups() {
        let mut status = healthy();
        status.groups.clear();
        status.node = "gamma".to_owned();
        assert_eq!(diagnose(status, Vec::new()).problems, [""; 0]);
    }

    #[test]
    fn a_pair_without_quorum_names_its_tie_break() {
        let mut status = healthy();
        status.quorum = false;
        status.groups[0].holder = None;
        status.groups[0].reason_code = Some(Known(Reason::TieBreak));
        status.groups[0].reason = Some("etcd has not granted its vote".to_owned());
        assert_first(&diagnose(status, Vec::new()), Code::NoQuorum, "because etcd has not granted its vote.");
    }
}
