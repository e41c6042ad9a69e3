//! Builds a node's row of the web page: its state, its links, and what happens to its groups if it stops.

use std::time::Duration;

use agent_api::states::InterfaceState;
use agent_api::states::Word::{Known, Other};
use agent_api::status::{InterfaceStatus, LinkStatus, NodeStatus, Status};
use agent_core::{LinkState, PeerState};

use super::{Fact, Health, Item, Row, Time};
use crate::client::table::{node_state, stop_impact};

/// Lower packet loss is not shown.
const MIN_LOSS: f64 = 0.01;

pub(super) fn row(status: &Status, node: &NodeStatus, now: Duration) -> Row {
    let is_own = node.name == status.node;
    let role = match (is_own, node.witness, node.joined) {
        (true, _, _) => Some("this node"),
        (false, true, _) => Some("witness"),
        (false, false, true) => Some("joined"),
        (false, false, false) => None,
    };
    let is_up = is_own || node.state == Known(PeerState::Up);
    let word = node_state(node);
    let (state, time) = match node.last_seen {
        _ if is_up => (word.to_owned(), None),
        None => (format!("{word}, never seen"), None),
        Some(age) => (format!("{word}, last seen"), Some(Time::past(now, age))),
    };
    let facts = facts(status, node, is_own);
    Row { name: node.name.clone(), role, mark: health(node), state, time, facts }
}

fn health(node: &NodeStatus) -> Health {
    match &node.state {
        Known(PeerState::Up) => Health::Good,
        Known(PeerState::Late | PeerState::Leaving) => Health::Warning,
        Known(PeerState::Dead) if node.stopped => Health::Warning,
        Known(PeerState::Dead) => Health::Bad,
        Known(PeerState::Unknown) | Other(_) => Health::Unknown,
    }
}

fn facts(status: &Status, node: &NodeStatus, is_own: bool) -> Vec<Fact> {
    let mut facts = Vec::new();
    let is_alive = matches!(node.state, Known(PeerState::Up | PeerState::Late));
    if is_alive && status.quorum {
        let is_lost = node.stop_impacts.iter().any(|change| change.next.is_none());
        let mark = if is_lost { Health::Warning } else { Health::Plain };
        facts.push(Fact::new("If it stops now", vec![Item::new(mark, stop_impact(status, node))]));
    }
    facts.push(if is_own {
        Fact::new("Interfaces", status.interfaces.iter().map(interface).collect())
    } else {
        Fact::new("Links", node.links.iter().map(link).collect())
    });
    if is_alive && usize::from(node.score) < status.pings.len() {
        let text = format!("reaches {} of {}", node.score, status.pings.len());
        facts.push(Fact::new("Ping groups", vec![Item::new(Health::Warning, text)]));
    }
    let own = status.nodes.iter().find(|node| node.name == status.node);
    let has_other_version = own.is_some_and(|own| own.version != node.version);
    facts.extend(
        node.version.as_ref().filter(|_| has_other_version).map(|version| Fact::plain("Version", version)),
    );
    facts.retain(|fact| !fact.items.is_empty());
    facts
}

fn link(link: &LinkStatus) -> Item {
    let mark = match &link.state {
        Known(LinkState::Up) if link.loss < MIN_LOSS => Health::Good,
        Known(LinkState::Up | LinkState::Late) => Health::Warning,
        Known(LinkState::Dead) => Health::Bad,
        Known(LinkState::Unknown) | Other(_) => Health::Unknown,
    };
    let loss =
        if link.loss < MIN_LOSS { String::new() } else { format!(", {:.0} % lost", link.loss * 100.0) };
    Item::new(mark, format!("{} {}{loss}", link.link, link.state))
}

fn interface(interface: &InterfaceStatus) -> Item {
    let mark = match &interface.state {
        Known(InterfaceState::Up) => Health::Good,
        Known(InterfaceState::Down | InterfaceState::Gone) => Health::Bad,
        Other(_) => Health::Unknown,
    };
    Item::new(mark, format!("{} {}", interface.name, interface.state))
}
