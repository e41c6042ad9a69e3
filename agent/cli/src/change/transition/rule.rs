//! Decides whether two connected nodes stay connected while one has new files and the other does not.
//!
//! The conditions are those under which `agent-common/src/receive/validate.rs` accepts a heartbeat. A rollback
//! can reach the nodes in any order, so every combination of old and new files must pass.

use std::net::IpAddr;
use std::time::Duration;

use agent_api::states::Word::Known;
use agent_api::status::{NodeStatus, Status};
use agent_common::{LinkId, NodeId};
use agent_config::keys::Keys;
use agent_config::settings::{Cast, Medium, Settings};
use agent_core::LinkState;
use thiserror::Error;

/// A node whose agent runs, and which gets new files.
pub(super) struct Member<'a> {
    pub(super) status: &'a Status,
    /// What the agent has loaded. `None` if the file was edited since then.
    pub(super) old_settings: Option<Settings>,
    pub(super) old_keys: Option<Keys>,
    pub(super) new_settings: Settings,
    pub(super) new_keys: Keys,
}

#[derive(Debug, Error)]
#[error("this change could separate {} from {} before all nodes have it: {cause}", nodes[0], nodes[1])]
pub(super) struct Separation {
    nodes: [String; 2],
    pub(super) cause: Cause,
}

#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub(super) enum Cause {
    #[error(
        "they would have different cluster names. Stop xbeat on all nodes, repeat the change, and start them"
    )]
    ClusterName,
    #[error(
        "they would disagree on a node ID. Keep the order of the [[node]] tables, or write each node's current `id` \
         into its table"
    )]
    NodeId,
    #[error(
        "the `deadtime` or `max_deadtime` of one would exceed the `initdead` of the other. Stop xbeat on all nodes, repeat the change, \
         and start them"
    )]
    Deadtime,
    #[error(
        "no link that works between them stays as it is. Make three changes: add a [[link]] \
         with another port at the end, change the old one, and remove the added one"
    )]
    Links,
    #[error(
        "one would sign with a key that the other does not accept. Make three changes to the key file of all nodes \
         (add the new key, sign with it, remove the old one), or run `xbeat rotate-key`"
    )]
    Key,
    #[error(
        "the keys that they use are unknown, because the key files were edited but not reloaded, or are on a skipped \
         node. Restore the previous file on one node. If the edit is one step of a rotation, run `xbeat reload` on each \
         node instead"
    )]
    UnknownKeys,
}

/// One node with either its old or its new files.
#[derive(Clone, Copy)]
struct Endpoint<'a> {
    name: &'a str,
    id: NodeId,
    cluster: &'a str,
    settings: &'a Settings,
    keys: &'a Keys,
}

/// One of two connected nodes.
struct Side<'a> {
    old: Endpoint<'a>,
    new: Endpoint<'a>,
    /// Cleared if the new settings stand in for the old ones.
    is_old_known: bool,
    /// The other node, as this one receives it.
    peer: &'a NodeStatus,
}

/// Returns the peers that exchange heartbeats with this node in both directions. Unlisted nodes neither vote nor
/// serve, and do not count.
pub(crate) fn connected_peers(status: &Status) -> impl Iterator<Item = &NodeStatus> {
    let is_listed = status.find_node(&status.node).is_none_or(|own| !own.joined);
    let peers = status.nodes.iter().filter(move |peer| is_listed && peer.name != status.node);
    peers.filter(|peer| status.is_node_up(&peer.name) && !peer.considers_us_dead && !peer.joined)
}

/// Checks every connection of `members`. A peer that is not among them keeps its files. All members get
/// prepared for a deadtime of up to `accepted`.
pub(super) fn check(members: &[Member<'_>], accepted: Duration) -> Result<(), Separation> {
    let find = |peer: &NodeStatus| members.iter().find(|member| member.status.node == peer.name);
    for member in members {
        let mut neighbours = connected_peers(member.status).filter_map(find).chain([member]);
        let are_keys_known = neighbours.any(|neighbour| neighbour.old_keys.is_some());
        for peer in connected_peers(member.status) {
            let Some([one, other]) = sides(member, peer, find(peer)) else { continue };
            let outcome = if are_keys_known {
                check_direction(&one, &other, accepted).and_then(|()| check_direction(&other, &one, accepted))
            } else {
                Err(Cause::UnknownKeys)
            };
            let nodes = [member.status.node.clone(), peer.name.clone()];
            outcome.map_err(|cause| Separation { nodes, cause })?;
        }
    }
    Ok(())
}

/// Returns both ends of a connection, or `None` if the change removes the peer.
fn sides<'a>(
    member: &'a Member<'_>,
    peer: &'a NodeStatus,
    other: Option<&'a Member<'_>>,
) -> Option<[Side<'a>; 2]> {
    let new_id = listed_id(&member.new_settings, &peer.name)?;
    let one = Side::new(member, peer);
    let other = match other {
        // A node that was just renamed still has its old name there.
        Some(other) => Side::new(other, other.status.find_node(one.old.name).unwrap_or(peer)),
        // The files of a skipped node cannot be read. They are taken to be those that its peer runs with.
        None => {
            let id = listed_id(one.old.settings, &peer.name).unwrap_or(new_id);
            let old = Endpoint { name: &peer.name, id, ..one.old };
            Side { old, new: old, ..one }
        }
    };
    Some([one, other])
}

impl<'a> Side<'a> {
    /// The new file stands in for one that was edited. The old file of a peer then shows what the edit changes.
    fn new(member: &'a Member<'_>, peer: &'a NodeStatus) -> Self {
        let Member { status, old_settings, old_keys, new_settings: settings, new_keys: keys } = member;
        let name = &status.node;
        let new = Endpoint { name, id: settings.me, cluster: &settings.cluster, settings, keys };
        let settings = old_settings.as_ref().unwrap_or(settings);
        let keys = old_keys.as_ref().unwrap_or(keys);
        let old = Endpoint { name, id: settings.me, cluster: &status.cluster, settings, keys };
        Self { old, new, is_old_known: old_settings.is_some(), peer }
    }

    /// Returns whether the link stays on its interface or serial line. Nothing shows that another one would work.
    fn keeps_device(&self, link: LinkId) -> bool {
        match [self.old, self.new].map(|endpoint| endpoint.medium(link)) {
            [Some(Medium::Network(old)), Some(Medium::Network(new))] => {
                // An address stands for an interface that only the node itself can detect.
                let is_detected = [old, new].iter().any(|link| link.interface.parse::<IpAddr>().is_ok());
                matches!(new.cast, Cast::Unicast { .. }) || is_detected || old.interface == new.interface
            }
            [Some(Medium::Serial(old)), Some(Medium::Serial(new))] => {
                let [old, new] = [old, new].map(|line| line.devices.get(self.new.id.index()));
                old.zip(new).is_some_and(|(old, new)| old.iter().any(|device| new.contains(device)))
            }
            [_, _] => false,
        }
    }
}

impl<'a> Endpoint<'a> {
    fn medium(self, link: LinkId) -> Option<&'a Medium> {
        self.settings.links.get(link.index()).map(|link| &link.medium)
    }
}

fn listed_id(settings: &Settings, name: &str) -> Option<NodeId> {
    settings.listed_ids().find(|id| settings.node_name(*id) == name)
}

fn check_direction(sender: &Side<'_>, receiver: &Side<'_>, accepted: Duration) -> Result<(), Cause> {
    if [sender, receiver].iter().any(|side| side.old.id != side.new.id) {
        return Err(Cause::NodeId);
    }
    let mut links = working_links(sender, receiver);
    links.retain(|link| sender.keeps_device(*link) && receiver.keeps_device(*link));
    let states = [(sender.new, receiver.old), (sender.old, receiver.new), (sender.new, receiver.new)];
    states.into_iter().try_for_each(|(sender, receiver)| check_heartbeat(sender, receiver, &links, accepted))
}

/// Returns the links on which heartbeats arrive now. The status lists the links that both nodes are on, without IDs.
fn working_links(sender: &Side<'_>, receiver: &Side<'_>) -> Vec<LinkId> {
    let settings = if receiver.is_old_known { receiver.old.settings } else { sender.old.settings };
    let shared =
        settings.links.iter().filter(|link| link.reaches(sender.old.id) && link.reaches(receiver.old.id));
    let working = shared.zip(&receiver.peer.links).filter(|(link, status)| {
        let is_same = status.port == link.network().map(|network| network.port);
        is_same && matches!(status.state, Known(LinkState::Up | LinkState::Late))
    });
    working.map(|(link, _)| link.id).collect()
}

fn check_heartbeat(
    sender: Endpoint<'_>,
    receiver: Endpoint<'_>,
    links: &[LinkId],
    accepted: Duration,
) -> Result<(), Cause> {
    if sender.cluster != receiver.cluster {
        Err(Cause::ClusterName)
    } else if listed_id(receiver.settings, sender.name).is_some_and(|id| id != sender.id) {
        Err(Cause::NodeId)
    } else if sender.settings.timing.longest_deadtime() > receiver.settings.timing.initdead.max(accepted) {
        Err(Cause::Deadtime)
    } else if !links.iter().any(|link| arrives(*link, sender, receiver)) {
        Err(Cause::Links)
    } else if !receiver.keys.accepts(sender.keys) {
        Err(Cause::Key)
    } else {
        Ok(())
    }
}

/// Returns whether the receiver listens where the sender sends. A heartbeat is valid only on the link with its ID.
fn arrives(link: LinkId, sender: Endpoint<'_>, receiver: Endpoint<'_>) -> bool {
    match [sender, receiver].map(|endpoint| endpoint.medium(link)) {
        [Some(Medium::Network(sent)), Some(Medium::Network(bound))] => {
            sent.port == bound.port && destinations_match([&sent.cast, &bound.cast], [sender.id, receiver.id])
        }
        [Some(Medium::Serial(sent)), Some(Medium::Serial(read))] => sent.baud == read.baud,
        [_, _] => false,
    }
}

fn destinations_match(casts: [&Cast; 2], nodes: [NodeId; 2]) -> bool {
    match casts {
        // Heartbeats also go to the address that a peer advertises, so one unchanged end suffices.
        [Cast::Unicast { .. }, Cast::Unicast { .. }] => {
            let ends = nodes.map(|node| casts.map(|cast| cast.address_of(node)));
            ends.iter().flatten().all(Option::is_some) && ends.iter().any(|[one, other]| one == other)
        }
        [Cast::Multicast { group: one, .. }, Cast::Multicast { group: other, .. }] => one == other,
        [Cast::Broadcast, Cast::Broadcast] => true,
        [_, _] => false,
    }
}
