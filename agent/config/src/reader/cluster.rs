//! Parses `[cluster]` and `[[node]]`: the cluster's name, its nodes, and which of them is this node.

use std::net::IpAddr;
use std::ops::Range;
use std::path::{Path, PathBuf};

use agent_common::NodeId;
use agent_common::ids::MAX_NODES;

use crate::machine::ThisMachine;
use crate::reader::report::Findings;
use crate::reader::section::{At, Section, advice, closest_match};
use crate::services::OnNodes;
use crate::settings::{Autojoin, Cast, LinkSettings, NodeSettings};
use crate::value;
use crate::voters::Voters;

pub const KEY_FILE: &str = "/etc/xbeat/keys.toml";

/// The value for an address or a device of a node that is not on the link.
pub(super) const NOT_ON_LINK: &str = "none";

pub(super) struct Cluster {
    pub(super) name: String,
    pub(super) me: Me,
    pub(super) key_file: PathBuf,
    pub(super) autojoin: At<Autojoin>,
}

impl Cluster {
    /// Returns this node's id, if the file lists it.
    pub(super) fn listed(&self) -> Option<NodeId> {
        match self.me {
            Me::Listed(me) => Some(me),
            Me::Unlisted(_) => None,
        }
    }
}

pub(super) enum Me {
    Listed(NodeId),
    /// Not listed; it may join by this name.
    Unlisted(At<String>),
}

/// The listed nodes. Invalid entries stay in the list, so that they cause no follow-up errors.
pub(super) struct Nodes {
    list: Vec<ListedNode>,
    pub(super) span: Range<usize>,
}

struct ListedNode {
    /// The configured `id`, or else the index in the list.
    id: NodeId,
    name: Option<At<String>>,
    witness: bool,
}

impl Nodes {
    pub(super) fn count(&self) -> usize {
        self.list.len()
    }

    /// Returns whether every listed node has a valid name. Only then is an unknown name reported.
    pub(super) fn are_named(&self) -> bool {
        !self.list.is_empty() && self.list.iter().all(|node| node.name.is_some())
    }

    pub(super) fn find(&self, name: &str) -> Option<NodeId> {
        self.list.iter().find(|node| node.name() == name && !name.is_empty()).map(|node| node.id)
    }

    /// Finds a node by host name, ignoring case.
    fn find_host(&self, name: &str) -> Option<NodeId> {
        self.list.iter().find(|node| node.name().to_lowercase() == name.to_lowercase()).map(|node| node.id)
    }

    pub(super) fn is_witness(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|node| node.witness)
    }

    /// Returns the names in file order. A node without a valid name has an empty one.
    pub(super) fn names(&self) -> Vec<&str> {
        self.list.iter().map(ListedNode::name).collect()
    }

    /// Returns the ids in file order.
    pub(super) fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.list.iter().map(|node| node.id)
    }

    /// Builds a list indexed by node id. Unused ids get the default value.
    pub(super) fn by_id<T: Default>(&self, make: impl Fn(NodeId) -> T) -> Vec<T> {
        let end = self.ids().max().map_or(0, |last| last.index() + 1);
        let value = |id| if self.get(id).is_some() { make(id) } else { T::default() };
        NodeId::all().take(end).map(value).collect()
    }

    /// Returns the names indexed by node id. Unused ids have an empty name.
    pub(super) fn names_by_id(&self) -> Vec<&str> {
        self.by_id(|id| self.name(id))
    }

    pub(super) fn pairs(&self) -> impl Iterator<Item = [(NodeId, &str); 2]> {
        let named = || self.list.iter().map(|node| (node.id, node.name()));
        named().enumerate().flat_map(move |(index, one)| named().skip(index + 1).map(move |two| [one, two]))
    }

    /// Returns the nodes that are keys of a table such as `peers = { alpha = ... }`, and reports unknown and
    /// missing ones.
    pub(super) fn in_table<'t>(
        &self,
        section: &Section<'_>,
        key: &str,
        table: &Section<'t>,
        example: &str,
    ) -> Vec<(NodeId, &'t str)> {
        let names = self.names();
        let (mut found, mut misspelt) = (Vec::new(), Vec::new());
        for name in table.keys() {
            if let Some(node) = self.find(name.value) {
                found.push((node, name.value));
                continue;
            }
            misspelt.extend(closest_match(name.value, &names));
            if self.are_named() {
                let message = format!("`{key}` names `{}`, but no [[node]] has that name", name.value);
                section.error(name.span, message, advice(name.value, &names));
            }
        }
        for name in
            names.iter().filter(|name| !name.is_empty() && !table.has(name) && !misspelt.contains(name))
        {
            let help = format!(
                "add {name} = \"{example}\", or {name} = \"{NOT_ON_LINK}\" if it is not on this link"
            );
            section.error(section.key_span(key), format!("`{key}` lacks node `{name}`"), help);
        }
        found
    }

    /// Returns the nodes in a list such as `prefer`, and reports unknown and duplicate ones.
    pub(super) fn in_list(
        &self,
        section: &Section<'_>,
        key: &str,
        written: Vec<At<&str>>,
        possible: &[&str],
    ) -> Vec<At<NodeId>> {
        let mut found: Vec<At<NodeId>> = Vec::new();
        for At { value: name, span } in written {
            let Some(node) = self.find(name) else {
                if self.are_named() {
                    let message = format!("`{key}` names `{name}`, but no [[node]] has that name");
                    section.error(span, message, advice(name, possible));
                }
                continue;
            };
            if found.iter().any(|earlier| earlier.value == node) {
                section.error(span, format!("`{key}` names `{name}` twice"), "list it only once");
            } else {
                found.push(At::new(node, span));
            }
        }
        found
    }

    /// Parses `nodes`, which restricts a section to some nodes. `eligible` are the eligible nodes of its
    /// group, if it belongs to one.
    pub(super) fn on_nodes(&self, section: &Section<'_>, eligible: Option<&[NodeId]>) -> OnNodes {
        let names = self.names();
        let is_possible = |node: &NodeId| eligible.is_none_or(|eligible| eligible.contains(node));
        let possible: Vec<&str> =
            self.list.iter().filter(|node| is_possible(&node.id)).map(ListedNode::name).collect();
        let example = possible.first().or(names.first()).map_or("alpha", |name| *name);
        let Some(written) = section.string_or_list("nodes", &format!("\"{example}\"")) else {
            return OnNodes::All;
        };
        if written.value.is_empty() {
            let message = format!("`nodes` in {} is empty: no node would have it", section.title());
            let help = format!("write nodes = [\"{example}\"], or leave it out for all nodes");
            section.error(written.span, message, help);
        }
        let listed = self.in_list(section, "nodes", written.value, &possible);
        for At { value, span } in listed.iter().filter(|node| !is_possible(&node.value)) {
            let message = format!("`nodes` names `{}`, which never serves this group", self.name(*value));
            section.error(span.clone(), message, "remove it here, or add it to the group's `prefer`");
        }
        OnNodes::Only(listed.into_iter().map(|node| node.value).collect())
    }

    /// Returns a node's name, or an empty one for an unused id.
    pub(super) fn name(&self, id: NodeId) -> &str {
        self.get(id).map_or("", ListedNode::name)
    }

    fn get(&self, id: NodeId) -> Option<&ListedNode> {
        self.list.iter().find(|node| node.id == id)
    }

    /// Returns the nodes that can hold a group: all except witnesses.
    pub(super) fn non_witnesses(&self) -> Vec<NodeId> {
        self.ids().filter(|node| !self.is_witness(*node)).collect()
    }

    /// Returns the node settings, indexed by id. An unused id looks like a node that has not joined yet.
    pub(super) fn settings(&self) -> Vec<NodeSettings> {
        let nodes = self.by_id(|id| self.get(id)).into_iter();
        let settings = nodes.map(|node| NodeSettings {
            name: node.map_or_default(|node| node.name().to_owned()),
            witness: node.is_some_and(|node| node.witness),
            joined: node.is_none(),
        });
        settings.collect()
    }

    /// Rejects the two-node policy while a third node votes: the pair and a majority of three could both
    /// serve.
    pub(super) fn refuse_pair(&self, voters: &Voters, findings: &Findings<'_>) {
        if !voters.forbid_pair(self.ids().collect()) {
            return;
        }
        findings.error(
            self.span.clone(),
            format!(
                "a third node votes in this cluster ({}), and could serve at the same time as two nodes that use a tie-break",
                voters.names()
            ),
            "write policy = \"majority\", and list the third node. If it is permanently lost: stop xbeat on the other two, remove \
             voters.toml from the `state_dir` of each, and start them",
        );
    }

    /// Checks the list against the current voters. A node must keep its id, because heartbeats and promises
    /// identify nodes by it. `me` is this node, which may have been renamed.
    pub(super) fn compare(&self, voters: &Voters, me: Option<NodeId>, findings: &Findings<'_>) {
        for node in &self.list {
            let Some(name) = &node.name else { continue };
            let now = node.id.raw();
            let known = voters.find(&name.value);
            if let Some(known) = known.filter(|known| known.id != node.id) {
                let is = known.id.raw();
                findings.error(
                    name.span.clone(),
                    format!(
                        "`{}` is node {is} of this cluster, and would become node {now} by this list",
                        name.value
                    ),
                    format!("write id = {is} in its [[node]]{STALE_VOTERS_HINT}"),
                );
                continue;
            }
            let is_renamed = me == Some(node.id) && voters.is_this(node.id);
            let other = voters
                .by_id(node.id)
                .filter(|other| known.is_none() && !is_renamed && !other.name.is_empty());
            if let Some(other) = other {
                let free = NodeId::all().find(|id| self.get(*id).is_none() && voters.by_id(*id).is_none());
                let id = free.map_or(0, NodeId::raw);
                findings.error(
                    name.span.clone(),
                    format!("`{}` would become node {now}, which `{}` still is", name.value, other.name),
                    format!(
                        "write id = {id} in its [[node]]; if it is the same machine under a new name, start xbeat there with this \
                         file first{STALE_VOTERS_HINT}"
                    ),
                );
            }
        }
        let remaining = self.ids().filter(|id| voters.by_id(*id).is_some()).count();
        if remaining * 2 <= voters.set().len() && findings.has_no_errors() {
            findings.warn(
                self.span.clone(),
                format!("of the voters when this node last ran ({}) half or more are missing from this list", voters.names()),
                "this is fine if the other nodes have committed that change. If not, remove fewer at a time; see `man xbeat.toml`",
            );
        }
    }
}

/// The hint for stored voters that are older than the file.
const STALE_VOTERS_HINT: &str =
    "; if the other nodes run with this list, remove voters.toml from the `state_dir` of this one";

impl ListedNode {
    fn name(&self) -> &str {
        self.name.as_ref().map_or("", |at| at.value.as_str())
    }
}

pub(super) fn nodes(root: &Section<'_>) -> Nodes {
    let sections = root.tables("node", "[[node]]", &["name", "witness", "id"], MAX_NODES);
    if sections.is_empty() {
        let help = "add a [[node]] with name = \"HOST NAME\" for each node; [node] is not a list";
        root.require("node", "there is no [[node]]", help);
    }
    let span = sections.first().map_or(0..0, Section::span);
    let mut list: Vec<ListedNode> = Vec::new();
    for (index, section) in NodeId::all().zip(&sections) {
        let name = node_name(section, &list);
        let id = node_id(section, index, &list);
        let witness = section.boolean("witness").is_some_and(|at| at.value);
        list.push(ListedNode { id, name, witness });
    }
    if let [_] = list.as_slice() {
        root.warn(
            span.clone(),
            "there is only one node, so nothing can fail over",
            "add a [[node]] for each machine of the cluster",
        );
    }
    Nodes { list, span }
}

fn node_id(section: &Section<'_>, index: NodeId, earlier: &[ListedNode]) -> NodeId {
    let written = section.integer("id", 0..=MAX_NODES as u64 - 1);
    let id =
        written.as_ref().and_then(|at| u8::try_from(at.value).ok()).and_then(NodeId::new).unwrap_or(index);
    let is_free = |id: &NodeId| earlier.iter().all(|node| node.id != *id);
    let Some(other) = earlier.iter().find(|node| node.id == id) else { return id };
    section.error(
        written.map_or(section.span(), |at| at.span),
        format!("this [[node]] has the id of `{}`: {}", other.name(), id.raw()),
        "write another `id`; without one a node's id is its index in the list, from 0",
    );
    NodeId::all().find(is_free).unwrap_or(index)
}

fn node_name(section: &Section<'_>, earlier: &[ListedNode]) -> Option<At<String>> {
    let name =
        section.name("alpha", "write the host name of the node").filter(|name| value::is_name(name.value))?;
    let same = |node: &ListedNode| {
        node.name.as_ref().is_some_and(|at| at.value.to_lowercase() == name.value.to_lowercase())
    };
    if earlier.iter().any(same) {
        let message = format!("node `{}` is listed twice", name.value);
        section.error(name.span.clone(), message, "remove one, or give each its own name");
    }
    Some(At::new(name.value.to_owned(), name.span))
}

pub(super) fn cluster(
    root: &Section<'_>,
    nodes: &Nodes,
    links: &[At<LinkSettings>],
    machine: &ThisMachine,
    base: &Path,
) -> Option<Cluster> {
    let keys = ["name", "key_file", "node", "autojoin"];
    let Some(section) = root.table("cluster", "[cluster]", &keys) else {
        root.require("cluster", "there is no [cluster]", "add [cluster] with name = \"NAME\"");
        return None;
    };
    let name = section.name("web", "write a short word, the same on every node");
    let key_file = path(&section, "key_file", KEY_FILE, base);
    let words = [("none", Autojoin::None), ("other", Autojoin::Other), ("any", Autojoin::Any)];
    let autojoin = section.choice("autojoin", &words);
    let autojoin = autojoin.unwrap_or(At::new(Autojoin::None, section.key_span("autojoin")));
    let by_address = || links.iter().find_map(|link| node_of(&link.value, machine));
    let me = me(&section, nodes, &machine.host_name, by_address, autojoin.value);
    Some(Cluster { name: name?.value.to_owned(), me: me?, key_file, autojoin })
}

/// Returns the node that has one of this machine's addresses on a link.
fn node_of(link: &LinkSettings, machine: &ThisMachine) -> Option<NodeId> {
    let Cast::Unicast { addresses } = &link.network()?.cast else { return None };
    let is_own =
        |address: &Option<IpAddr>| address.is_some_and(|address| machine.interface_of(address).is_some());
    NodeId::all().zip(addresses).find(|(_, address)| is_own(address)).map(|(id, _)| id)
}

fn me(
    section: &Section<'_>,
    nodes: &Nodes,
    hostname: &str,
    by_address: impl Fn() -> Option<NodeId>,
    autojoin: Autojoin,
) -> Option<Me> {
    let may_join = |name: &str| autojoin == Autojoin::Any && value::name(name).is_ok();
    if section.has("node") {
        let node = section.string("node", "alpha")?;
        let id = nodes.find(node.value).map(Me::Listed);
        if id.is_none() && may_join(node.value) {
            return Some(Me::Unlisted(At::new(node.value.to_owned(), node.span)));
        }
        if id.is_none() && nodes.are_named() {
            let message = format!("this node, `{}`, is not in the list of nodes", node.value);
            section.error(node.span, message, advice(node.value, &nodes.names()));
        }
        return id;
    }
    let short = hostname.split('.').next().unwrap_or(hostname);
    let id = nodes.find_host(hostname).or_else(|| nodes.find_host(short)).or_else(by_address).map(Me::Listed);
    if id.is_none() && may_join(short) {
        return Some(Me::Unlisted(At::new(short.to_owned(), section.span())));
    }
    if id.is_none() && nodes.are_named() {
        let names = nodes.names();
        let example = names.first().copied().unwrap_or("alpha");
        section.findings.environment_error(
            nodes.span.clone(),
            format!("this host is called `{hostname}`, and no [[node]] has its name or its address"),
            format!("rename a [[node]] to the host name, or say in [cluster] which one this is: node = \"{example}\". On a workstation, run `xbeat check --node {example}`"),
        );
    }
    id
}

/// Parses a path. A relative one is resolved against the directory of the configuration file.
pub(super) fn path(section: &Section<'_>, key: &str, default: &str, base: &Path) -> PathBuf {
    let Some(written) = section.string(key, default) else { return PathBuf::from(default) };
    if written.value.is_empty() || written.value.contains('\0') {
        let message = format!("`{key}` in {} is not a path", section.title());
        section.error(written.span, message, format!("write a path, as in {key} = \"{default}\""));
    }
    base.join(written.value)
}
