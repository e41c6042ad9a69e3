//! Formats the set of voters, and what a pending membership change waits for, for the status and for events.

use agent_api::sentence::{Command, Sentence};
use agent_api::voters::Voters;
use agent_common::{NodeId, NodeSet, VoterChange};
use agent_config::settings::Settings;
use agent_core::config::Membership;
use agent_core::{MembershipBlocker, VotersView};

pub(super) fn to_status(view: &VotersView, settings: &Settings) -> Voters {
    let Membership { version: number, voter_config, .. } = view.membership;
    let change = pending_change(&view.membership, settings);
    let initdead = settings.timing.initdead;
    let waits_for = match view.blocker {
        Some(MembershipBlocker::Nodes { unreachable, disagreeing: others }) => {
            Some(describe_blocking_nodes(unreachable, others, number == 0, settings))
        }
        Some(MembershipBlocker::Reserved) => Some("no group may be reserved for a node".into()),
        Some(MembershipBlocker::Minority) => Some("more of the voters must be reachable".into()),
        Some(MembershipBlocker::PeerVote) => {
            Some("the other node must agree, and vote for what this one serves".into())
        }
        Some(MembershipBlocker::Unsaved) => {
            Some("`state_dir` must be writable: this node has agreed, and has to save that".into())
        }
        None => change.as_ref().map(|_| format!("done within {} ms", 2 * initdead.as_millis()).into()),
    };
    Voters { number, names: names(voter_config.voters, settings), change, waits_for }
}

/// Lists the voters and the pending change, for an event.
pub(super) fn summary(membership: &Membership, settings: &Settings) -> String {
    let names = names(membership.voter_config.voters, settings).join(", ");
    pending_change(membership, settings)
        .map_or_else(|| names.clone(), |change| format!("{names}; next {change}"))
}

fn pending_change(membership: &Membership, settings: &Settings) -> Option<String> {
    match membership.voter_config.change {
        VoterChange::None => None,
        VoterChange::Wanted(node) | VoterChange::Agreed(node) => {
            let sign = if membership.voter_config.voters.contains(node) { '-' } else { '+' };
            Some(format!("{sign}{}", name(node, settings)))
        }
    }
}

fn describe_blocking_nodes(
    unreachable: NodeSet,
    others: NodeSet,
    is_new: bool,
    settings: &Settings,
) -> Sentence {
    let mut text = Sentence::default();
    if !unreachable.is_empty() && is_new {
        let names = names(unreachable, settings);
        text = text
            + format!("it is waiting for {}. Run ", names.join(" and "))
            + Command::new("xbeat join").there(names);
        text =
            text + ", or start xbeat if that was done. Remove the [[node]] of a node that no longer exists";
    } else if !unreachable.is_empty() {
        let names = names(unreachable, settings);
        let remedy = if names.len() == 1 {
            "start it, or remove its [[node]] from the file"
        } else {
            "start them, or remove their [[node]] tables from the file"
        };
        text = text + format!("{} must be reachable: {remedy}", names.join(", "));
    }
    if !others.is_empty() {
        let names = names(others, settings);
        let separator = if text.is_empty() { "" } else { "; " };
        let pronoun = if names.len() == 1 { "it" } else { "them" };
        text = text + separator + names.join(", ");
        text = text + format!(" must list the same nodes: give {pronoun} this file, then ");
        text = text + Command::new("xbeat reload").there(names);
    }
    text
}

fn names(nodes: NodeSet, settings: &Settings) -> Vec<String> {
    nodes.iter().map(|node| name(node, settings)).collect()
}

/// Returns a node's name, or its id if this node's file does not list it.
pub(super) fn name(node: NodeId, settings: &Settings) -> String {
    match settings.node_name(node) {
        "" => format!("node {}", node.raw()),
        name => name.to_owned(),
    }
}
