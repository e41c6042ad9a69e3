//! Detects the senders of rejected heartbeats, which explains why a running node appears to be down.

use std::collections::BTreeMap;
use std::time::Duration;

use agent_api::problem::{Details, Problem};
use agent_api::states::Word::Known;
use agent_api::status::{NodeStatus, RefusedStatus, Status};
use agent_common::Reject;
use agent_core::PeerState::{Dead, Unknown};
use agent_core::Reason;

/// Maximum age of a rejection that can explain why a node is down.
const RECENT: Duration = Duration::from_secs(10);
/// The reasons for which heartbeats of another release are rejected.
const INCOMPATIBLE_RELEASE_REASONS: [Reject; 2] = [Reject::Version, Reject::Sections];
/// The reasons that apply to every heartbeat of a node. Other reasons may also apply to the last heartbeats
/// of a node that has died.
const PERSISTENT_REASONS: [Reject; 6] =
    [Reject::Node, Reject::Link, Reject::Key, Reject::Timing, Reject::Screen, Reject::Digest];
/// The maximum time that a heartbeat is in flight.
const IN_FLIGHT_MAX: Duration = Duration::from_secs(1);

pub(super) fn detect(status: &Status) -> Vec<Problem> {
    let incompatible = incompatible_senders(status).into_iter().map(|(sender, is_node)| {
        let details = Details::IncompatibleRelease { sender: sender.clone() };
        if is_node { details.on(&sender) } else { details.into() }
    });
    incompatible.chain(check_unknown_senders(status)).collect()
}

/// Builds the problem of a node ID that two hosts use. The replay window rejects the heartbeats of one of them.
pub(in crate::control) fn duplicate_node(node: &str, status: &Status) -> Problem {
    let outdated = Reject::ALL.iter().filter(|reason| reason.is_outdated() && **reason != Reject::Duplicate);
    let address = outdated
        .filter_map(|reason| status.last_refused.get(reason.label()))
        .find(|last| !is_old(last) && last.node.as_ref().is_none_or(|sender| sender == node))
        .map(|last| last.sender.clone());
    Details::DuplicateNode { address }.on(node)
}

pub(super) fn is_incompatible(node: &NodeStatus, status: &Status) -> bool {
    incompatible_senders(status).contains_key(&node.name)
}

/// Returns the name or address of each sender with an incompatible release, and whether it is a node name.
fn incompatible_senders(status: &Status) -> BTreeMap<String, bool> {
    let rejected =
        INCOMPATIBLE_RELEASE_REASONS.iter().filter_map(|reason| status.last_refused.get(reason.label()));
    let rejected = rejected.filter(|last| !is_old(last));
    let rejected =
        rejected.map(|last| (last.node.as_ref().unwrap_or(&last.sender).clone(), last.node.is_some()));
    // Such a node's heartbeats are authentic, but neither acknowledge this node's nor carry a release. No node
    // acknowledges a superseded host.
    let is_superseded =
        status.groups.iter().any(|group| group.reason_code == Some(Known(Reason::Superseded)));
    let unreadable = status
        .nodes
        .iter()
        .filter(|_| !is_superseded)
        .filter(|node| node.last_seen.is_none() && node.heartbeats > 0 && node.version.is_none());
    let senders = rejected.chain(unreadable.map(|node| (node.name.clone(), true)));
    // Anybody can send such a datagram, so it counts only while it may explain a missing node.
    let is_missing =
        |name: &str| status.find_node(name).map_or_else(|| status.nodes.iter().any(is_down), is_down);
    senders.filter(|(name, _)| is_missing(name)).collect()
}

pub(super) fn is_down(node: &NodeStatus) -> bool {
    matches!(node.state, Known(Dead | Unknown))
}

fn is_old(last: &RefusedStatus) -> bool {
    last.ago.is_some_and(|time| time > RECENT)
}

/// Returns why the heartbeats of a node that appears down are rejected, unless it may be serving or has been
/// fenced.
pub(super) fn reason(node: &NodeStatus, status: &Status) -> Option<Reject> {
    let may_serve = status.groups.iter().any(|group| group.may_also_serve.contains(&node.name));
    let is_fenced = node.fence.as_ref().is_some_and(|fence| fence.remains_off.is_some());
    if !is_down(node) || may_serve || is_fenced {
        return None;
    }
    PERSISTENT_REASONS.into_iter().find(|reason| {
        let last = status.last_refused.get(reason.label());
        last.is_some_and(|last| last.node.as_ref() == Some(&node.name) && still_sends(node, last))
    })
}

/// Returns whether the node sent the rejected heartbeat after the last accepted one.
fn still_sends(node: &NodeStatus, last: &RefusedStatus) -> bool {
    let Some(ago) = last.ago.filter(|_| !is_old(last)) else { return false };
    node.last_seen.is_none_or(|since_accepted| since_accepted > ago + IN_FLIGHT_MAX)
}

fn check_unknown_senders(status: &Status) -> Vec<Problem> {
    if !status.nodes.iter().any(is_down) {
        return Vec::new();
    }
    let attributed: Vec<Reject> = status
        .nodes
        .iter()
        .filter_map(|node| reason(node, status))
        .chain(INCOMPATIBLE_RELEASE_REASONS)
        .collect();
    let others = Reject::ALL.iter().filter(|reason| !attributed.contains(reason));
    let problems = others.filter_map(|reason| {
        let count = *status.rejected.get(reason.label())?;
        let last = status.last_refused.get(reason.label());
        let sender = last.map(|last| last.sender.clone());
        let details = Details::HeartbeatsRejected {
            count,
            sender,
            reason: reason.label().to_owned(),
            advice: reason.text().into(),
        };
        (!last.is_some_and(is_old)).then(|| details.into())
    });
    problems.collect()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use agent_api::problem::Code;

    use super::*;
    use crate::control::problems::testing::{MINUTE, assert_raised, diagnose, healthy, kill};

    fn reject(status: &mut Status, reason: Reject, node: Option<&str>, ago: Duration) {
        kill(&mut status.nodes[1]);
        let last =
            RefusedStatus { sender: "10.0.0.2".to_owned(), ago: Some(ago), node: node.map(str::to_owned) };
        status.last_refused.insert(reason.label().to_owned(), last);
        status.rejected.insert(reason.label().to_owned(), 7);
    }

    #[test]
    fn a_recent_rejection_explains_an_absent_node() {
        assert_raised(&[
            (
                |status| reject(status, Reject::Screen, Some("beta"), Duration::ZERO),
                Code::NodeRejected,
                "compare keys.toml",
            ),
            (
                |status| reject(status, Reject::Version, Some("beta"), Duration::ZERO),
                Code::IncompatibleRelease,
                "beta runs an incompatible release",
            ),
            (
                |status| reject(status, Reject::Screen, None, Duration::ZERO),
                Code::HeartbeatsRejected,
                "the last from 10.0.0.2",
            ),
            (|status| reject(status, Reject::Screen, Some("beta"), MINUTE), Code::NodeDown, "beta is down"),
        ]);
    }

    #[test]
    fn a_datagram_of_another_version_is_no_problem_while_all_nodes_are_up() {
        let mut status = healthy();
        reject(&mut status, Reject::Version, None, Duration::ZERO);
        status.nodes.iter_mut().for_each(|node| node.state = Known(agent_core::PeerState::Up));
        assert_eq!(detect(&status), []);
        kill(&mut status.nodes[1]);
        assert_eq!(Vec::from_iter(detect(&status).iter().map(Problem::code)), [Code::IncompatibleRelease]);
    }

    #[test]
    fn a_superseded_host_does_not_blame_the_release_of_its_peers() {
        let mut status = healthy();
        kill(&mut status.nodes[1]);
        status.nodes[1].last_seen = None;
        status.nodes[1].version = None;
        status.nodes[1].heartbeats = 100;
        assert!(is_incompatible(&status.nodes[1], &status));
        status.groups[0].reason_code = Some(Known(Reason::Superseded));
        assert!(!is_incompatible(&status.nodes[1], &status));
    }

    #[test]
    fn a_duplicate_node_is_named_with_the_source_of_its_rejected_heartbeats() {
        for (reason, sender, ago, is_named) in [
            (Reject::Incarnation, None, Duration::ZERO, true),
            (Reject::TooOld, Some("beta"), Duration::ZERO, true),
            (Reject::Incarnation, Some("gamma"), Duration::ZERO, false),
            (Reject::Incarnation, None, MINUTE, false),
            (Reject::Screen, None, Duration::ZERO, false),
        ] {
            let mut status = healthy();
            reject(&mut status, reason, sender, ago);
            let text = duplicate_node("beta", &status).to_string();
            assert_eq!(text.contains("10.0.0.2"), is_named, "{reason:?} {sender:?}: {text}");
        }
    }

    #[test]
    fn a_wrong_key_explains_the_lost_quorum() {
        let mut status = healthy();
        status.quorum = false;
        status.groups[0].holder = None;
        reject(&mut status, Reject::Screen, Some("beta"), Duration::ZERO);
        kill(&mut status.nodes[2]);
        let problems = diagnose(status, Vec::new()).problems;
        assert_matches!(&problems[..], [only] if only.starts_with("beta is up, but"), "{problems:?}");
    }

    #[test]
    fn node_with_rejected_heartbeats_is_not_reported_as_down() {
        for reason in [Reject::Screen, Reject::Version] {
            let mut status = healthy();
            reject(&mut status, reason, Some("beta"), Duration::ZERO);
            assert_eq!(diagnose(status, Vec::new()).problem_details.len(), 1, "{reason:?}");
        }
    }
}
