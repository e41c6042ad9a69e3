//! Parses `[[fence]]`: the devices that fence nodes.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use agent_common::NodeId;
use agent_core::config::{Policy, TieBreak};

use crate::reader::cluster::{Nodes, path};
use crate::reader::section::{Section, advice};
use crate::services::{FenceSettings, HEARTBEAT_PLUGINS};
use crate::settings::Settings;
use crate::value;

const FENCES_MAX: usize = 256;
const AGENTS: &str = "/usr/sbin";
const LEVELS: RangeInclusive<u64> = 1..=9;
/// The default timeout. Most devices need less.
const TIMEOUT: Duration = Duration::from_secs(25);
const WAITS_FOR_CONFIRMATION: &str = "its exclusive services wait for `xbeat confirm-down`";
const TIMEOUT_BOUNDS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(600);
const WAIT_BOUNDS: RangeInclusive<Duration> = Duration::ZERO..=Duration::from_secs(600);

pub(super) fn fences(root: &Section<'_>, nodes: &Nodes, base: &Path) -> Vec<FenceSettings> {
    let keys = ["node", "agent", "parameters", "secrets", "level", "timeout", "wait", "after"];
    let sections = root.tables("fence", "[[fence]]", &keys, FENCES_MAX);
    sections.iter().filter_map(|section| fence(section, nodes, base)).collect()
}

fn fence(section: &Section<'_>, nodes: &Nodes, base: &Path) -> Option<FenceSettings> {
    let node = section.required("node", "beta");
    if let Some(node) = node.as_ref().filter(|node| nodes.find(node.value).is_none() && nodes.are_named()) {
        let message = format!("`node` in [[fence]] is `{}`, but no [[node]] has that name", node.value);
        section.error(node.span.clone(), message, advice(node.value, &nodes.names()));
    }
    let parameters = parameters(section);
    let help =
        "write the name of a program of fence-agents, as in agent = \"fence_ipmilan\", or an absolute path";
    let agent = section.checked("agent", "fence_ipmilan", agent_name, help)?;
    let timeout = section.duration("timeout", TIMEOUT_BOUNDS).map(|at| at.value);
    Some(FenceSettings {
        node: node?.value.to_owned(),
        agent: program(agent.value),
        parameters,
        secrets: section.has("secrets").then(|| path(section, "secrets", "/etc/xbeat/fence-beta.toml", base)),
        level: section.integer("level", LEVELS).and_then(|at| u8::try_from(at.value).ok()).unwrap_or(1),
        timeout: timeout.unwrap_or(TIMEOUT),
        may_take_longer: timeout.is_none(),
        wait: section.duration("wait", WAIT_BOUNDS).map(|at| at.value),
        after: section.duration("after", WAIT_BOUNDS).map(|at| at.value),
    })
}

/// Parses the parameters, which the fence agent gets on its standard input.
fn parameters(section: &Section<'_>) -> BTreeMap<String, String> {
    let written = section.map("parameters", "{ ip = \"10.1.0.2\", username = \"fence\" }");
    let mut parameters = BTreeMap::new();
    for (name, value) in written.as_ref().map_or_default(Section::scalars) {
        if name.value.contains(['=', '\n', '\0']) || value.value.contains(['\n', '\0']) {
            section.error(value.span, "a parameter must be one line without a NUL byte", "correct it");
        }
        if matches!(name.value, "password" | "passwd") {
            let help = "write it into a file of its own with mode 0600, and name that in `secrets`";
            section.warn(name.span, "any user who can read this file can power the node off", help);
        }
        parameters.insert(name.value.to_owned(), value.value);
    }
    parameters
}

/// Validates an agent: a path, a heartbeat plugin, or a program in [`AGENTS`].
fn agent_name(text: &str) -> Result<(), &'static str> {
    let is_in_agents = !text.contains(['/', ' ']);
    if is_in_agents || text.starts_with('/') || text.starts_with("external/") {
        value::line(text)
    } else {
        Err("is neither the name nor the path of a program")
    }
}

/// Warns about nodes that must be fenced before a failover, but have no fence device.
pub(super) fn warn_of_missing_devices(root: &Section<'_>, nodes: &Nodes, settings: &Settings) {
    let fenced = settings.fenced_nodes();
    let missing =
        settings.listed_ids().filter(|node| !fenced.contains(*node) && needs_fencing(*node, settings));
    let missing: Vec<&str> = missing.map(|node| settings.node_name(node)).collect();
    if missing.is_empty() {
        return;
    }
    let (what, or) = match settings.quorum.policy {
        Policy::TwoNode(TieBreak::Fence) => ("no node takes over", ""),
        Policy::TwoNode(_) => (WAITS_FOR_CONFIRMATION, ""),
        Policy::Majority => (WAITS_FOR_CONFIRMATION, ", or a [watchdog] with fence = true"),
    };
    let message = format!("no device can fence {}: when it fails, {what}", missing.join(" or "));
    root.warn(nodes.span.clone(), message, format!("add a [[fence]] for {}{or}", missing.join(" and ")));
}

/// Returns whether a failover from this node must wait until it is fenced.
fn needs_fencing(node: NodeId, settings: &Settings) -> bool {
    if settings.quorum.policy == Policy::TwoNode(TieBreak::Fence) {
        return true;
    }
    let mut shared = settings.groups.iter().filter(|group| group.prefer.len() > 1);
    let runs_exclusive = shared.any(|group| group.services.are_exclusive() && group.prefer.contains(&node));
    runs_exclusive && settings.watchdog_fences.is_none()
}

/// Resolves names such as `fence_ipmilan` and `external/ipmi` to the paths that their packages install.
fn program(agent: &str) -> PathBuf {
    let directory = if agent.starts_with("external/") { HEARTBEAT_PLUGINS } else { AGENTS };
    Path::new(directory).join(agent)
}
