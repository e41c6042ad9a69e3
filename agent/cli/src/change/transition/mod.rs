//! Validates and plans the transition from the nodes' current files to new ones. It needs only their files and status.

mod effect;
mod plan;
mod rule;

use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::Path;

use agent_api::status::Status;
use agent_config::keys::{self, Keys};
use agent_config::machine::{Interface, ThisMachine};
use agent_config::reader;
use agent_config::settings::Settings;
use agent_config::shell::shell_word;
use serde::Deserialize;
use toml::de::DeTable;
use zeroize::ZeroizeOnDrop;

use self::plan::Participant;
pub(crate) use self::plan::{ChangePlan, GroupPlan, Role, Roles};
use self::rule::Member;
pub(crate) use self::rule::connected_peers;
use crate::CONFIG;
use crate::print::{Exit, Failure};

/// A running node's part in a change. A list of these is the input of `xbeat config check-transition`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Transition {
    pub(crate) status: Box<Status>,
    pub(crate) old: Files,
    pub(crate) new: Files,
    /// The configuration that the agent runs with, if its file was edited since.
    pub(crate) loaded: Option<String>,
    /// As `xbeat config plan` prints them.
    #[serde(default)]
    pub(crate) roles: Roles,
}

/// The texts of a configuration and of the key file that it names. That of a missing file is empty.
#[derive(Deserialize, ZeroizeOnDrop)]
#[serde(deny_unknown_fields)]
pub(crate) struct Files {
    pub(crate) config: String,
    pub(crate) keys: String,
}

impl Files {
    fn settings(&self, node: &str) -> Option<Settings> {
        parse_for(node, CONFIG, &self.config)
    }

    fn parse_keys(&self) -> Result<Keys, Failure> {
        keys::parse(Path::new("keys.toml"), &self.keys).map_err(|error| Failure::from_error(&error))
    }

    /// Returns the keys, if the agent with this status has loaded them.
    pub(crate) fn loaded_keys(&self, status: &Status) -> Option<Keys> {
        // Only the node itself knows the directory.
        let path = self.settings(&status.node)?.key_file;
        let mut modified = status.process.modified_files.iter();
        let is_edited = modified.any(|modified| Path::new(&modified.file).file_name() == path.file_name());
        self.parse_keys().ok().filter(|_| !is_edited)
    }
}

/// Parses the configuration of another machine. A link may take its interface from the subnet of a virtual IP, so
/// the machine is given one interface in all subnets, with an address in place of the unknown name.
pub(crate) fn parse_for(node: &str, file: &str, text: &str) -> Option<Settings> {
    let addresses = vec![(Ipv4Addr::UNSPECIFIED.into(), 0), (Ipv6Addr::UNSPECIFIED.into(), 0)];
    let interfaces = vec![Interface { name: Ipv4Addr::UNSPECIFIED.to_string(), addresses }];
    let machine = ThisMachine { host_name: node.to_owned(), interfaces, ..ThisMachine::default() };
    let parsed = reader::parse(file, text, node).or_else(|_| reader::parse_on(&machine, file, text));
    parsed.ok().map(|(settings, _)| settings)
}

/// Returns whether a reload would change the agent's configuration.
pub(crate) fn is_config_edited(status: &Status) -> bool {
    status.process.modified_files.iter().any(|file| !file.parts.is_empty())
}

/// Returns the plan for a change. Refuses one that could separate two nodes which are connected now.
pub(crate) fn plan(nodes: &[Transition]) -> Result<ChangePlan, Failure> {
    let members = members(nodes)?;
    nodes.iter().try_for_each(|node| node.status.require_supported())?;
    let settings = Vec::from_iter(
        nodes.iter().map(|node| (running_settings(node, nodes), node.new.settings(&node.status.node))),
    );
    let participants = nodes.iter().zip(&settings).filter_map(|(node, (old, new))| {
        let new = new.as_ref()?;
        Some(Participant { status: &node.status, old: old.as_ref().unwrap_or(new), new, roles: &node.roles })
    });
    let plan = plan::plan(&Vec::from_iter(participants)).map_err(|error| Failure::from_error(&error))?;
    rule::check(&members, plan.preparation.initdead.unwrap_or_default())
        .map_err(|error| Failure::from_error(&error))?;
    Ok(plan)
}

impl Transition {
    /// Returns the text that the agent runs with, if that is known.
    fn running_text(&self) -> Option<&str> {
        self.loaded.as_deref().or_else(|| (!is_config_edited(&self.status)).then_some(&self.old.config))
    }
}

/// Returns what a node runs with. If that is unknown, a peer with the same configuration stands in for it.
fn running_settings(node: &Transition, all: &[Transition]) -> Option<Settings> {
    let status = &node.status;
    let is_identical = |peer: &&Transition| {
        connected_peers(status).any(|known| known.name == peer.status.node && known.differs.is_empty())
    };
    let text =
        node.running_text().or_else(|| all.iter().filter(is_identical).find_map(Transition::running_text))?;
    parse_for(&status.node, CONFIG, &for_node(text, &status.node))
}

/// Returns the file for the node `name`. The files differ only in `cluster.node`, if that is set.
pub(crate) fn for_node(text: &str, name: &str) -> String {
    let (document, _) = DeTable::parse_recoverable(text);
    let cluster = document.get_ref().get("cluster").and_then(|cluster| cluster.get_ref().as_table());
    let Some(node) = cluster.and_then(|cluster| cluster.get("node")) else { return text.to_owned() };
    let mut text = text.to_owned();
    text.replace_range(node.span(), &format!("\"{name}\""));
    text
}

fn members(nodes: &[Transition]) -> Result<Vec<Member<'_>>, Failure> {
    if nodes.iter().any(|node| node.status.node.is_empty()) {
        return Err(Failure::new(Exit::Usage, "each `status` must be the output of `xbeat status --json`"));
    }
    nodes.iter().filter(|node| connected_peers(&node.status).next().is_some()).map(member).collect()
}

fn member(node: &Transition) -> Result<Member<'_>, Failure> {
    let Transition { status, old, new, .. } = node;
    // The errors themselves may quote a password.
    let new_settings = new.settings(&status.node).ok_or_else(|| {
        let name = shell_word(&status.node);
        let text = format!(
            "the new configuration is invalid for the running node {name}: run `xbeat check FILE --node {name}`"
        );
        Failure::new(Exit::Configuration, text)
    })?;
    Ok(Member {
        status,
        old_settings: node.running_text().and_then(|text| parse_for(&status.node, CONFIG, text)),
        old_keys: old.loaded_keys(status),
        new_settings,
        new_keys: new.parse_keys()?,
    })
}

#[cfg(test)]
mod tests;
