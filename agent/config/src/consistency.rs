//! Hashes the parts of the configuration that must be identical on all nodes, and names those that differ.
//! Heartbeats carry the hashes.
//!
//! Nodes of adjacent releases compare their hashes too, so the hashed text must stay exactly as the previous
//! release writes it. A new setting appears in the text only if it differs from its default; that
//! release rejects a file with such a setting anyway.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use agent_common::ConfigItem;
use agent_common::wire::{group_hash, text_hash};
use agent_core::config::{CommonSection, Policy, SharedItem, SharedSubject, TieBreak, Timing};
use agent_core::{AddressRef, Differences};
use serde::Serialize;

use crate::comparison::{Comparison, DatabaseComparison};
use crate::services::{OnNodes, ServiceSettings, ServiceTimes};
use crate::settings::{Cast, GroupSettings, LinkSettings, Medium, NetworkLink, Settings};

/// Returns the hash of each part.
pub fn items(settings: &Settings) -> Vec<SharedItem> {
    let items = texts(settings).into_iter().map(|(title, text, what)| SharedItem {
        item: ConfigItem { part: group_hash(title), hash: text_hash(&text) },
        subject: what,
    });
    items.collect()
}

/// Returns one hash for each section and group, by a title for messages. Two files with equal digests fit into one cluster.
pub fn digests(settings: &Settings) -> BTreeMap<String, u32> {
    let mut digests = BTreeMap::from([("[cluster]".to_owned(), text_hash(&settings.cluster))]);
    for (title, text, what) in texts(settings) {
        let title = match what {
            SharedSubject::Common(_) => title.to_owned(),
            SharedSubject::Group(_) | SharedSubject::Address(_) => format!("group {title}"),
        };
        // The order of a group's addresses does not matter.
        *digests.entry(title).or_default() ^= text_hash(&text);
    }
    digests
}

/// Returns the title of each part, and the text that is hashed.
fn texts(settings: &Settings) -> Vec<(&str, String, SharedSubject)> {
    // The brackets distinguish these titles from group names.
    let common = CommonSection::ALL
        .iter()
        .map(|part| (title(*part), text(*part, settings), SharedSubject::Common(*part)));
    let mut texts: Vec<_> = common.collect();
    for (id, group) in settings.listed_groups() {
        texts.push((&group.name, group_text(group, settings), SharedSubject::Group(id)));
        for (index, address) in (0..=u8::MAX).zip(&group.addresses) {
            let what = SharedSubject::Address(AddressRef { group: id, index });
            texts.push((&group.name, address.address.to_string(), what));
        }
    }
    texts
}

const fn title(part: CommonSection) -> &'static str {
    match part {
        CommonSection::Timing => "[timing]",
        CommonSection::Quorum => "[quorum]",
        CommonSection::Nodes => "[[node]]",
        CommonSection::Links => "[[link]]",
        CommonSection::Pings => "[[ping]]",
        CommonSection::Watchdog => "[watchdog]",
    }
}

fn text(part: CommonSection, settings: &Settings) -> String {
    match part {
        CommonSection::Timing => {
            let Timing { keepalive, deadtime, warntime, initdead, max_deadtime } = settings.timing;
            let backoff = max_deadtime.map_or_default(|longest| format!(" {longest:?}"));
            format!(
                "Timing {{ keepalive: {keepalive:?}, deadtime: {deadtime:?}, warntime: {warntime:?}, initdead: {initdead:?} }} {:?}{backoff}",
                settings.reachtime
            )
        }
        CommonSection::Quorum => {
            let policy = match settings.quorum.policy {
                Policy::Majority => "majority",
                Policy::TwoNode(TieBreak::Fence) => "fence",
                Policy::TwoNode(TieBreak::Etcd) => "etcd",
                Policy::TwoNode(TieBreak::Ping) => "ping",
                Policy::TwoNode(TieBreak::Always) => "always",
            };
            let key = settings.etcd.as_ref().map_or("", |register| &register.key);
            format!("{policy}{key}")
        }
        CommonSection::Watchdog => format!("{:?}", settings.watchdog_fences),
        CommonSection::Nodes => {
            let listed = settings.nodes.iter().filter(|node| !node.joined);
            listed.map(|node| format!("{} {};", node.name, node.witness)).collect()
        }
        CommonSection::Links => {
            settings.links.iter().map(|link| link_text(link, settings)).collect::<Vec<_>>().join(";")
        }
        CommonSection::Pings => {
            let mut pings: Vec<String> = settings
                .pings
                .iter()
                .map(|ping| {
                    let targets = ping.targets.iter().map(|target| format!(" {target}"));
                    ping.name.clone() + &targets.collect::<String>()
                })
                .collect();
            pings.sort_unstable();
            pings.join(";")
        }
    }
}

/// Leaves the interface out, because each node has its own.
fn link_text(link: &LinkSettings, settings: &Settings) -> String {
    match &link.medium {
        Medium::Network(NetworkLink { port, cast: Cast::Unicast { addresses }, .. }) => {
            format!("{port} {}", per_node_text(addresses, settings))
        }
        Medium::Network(NetworkLink { port, cast, .. }) => format!("{port} {}", cast.label()),
        Medium::Serial(line) => per_node_text(&line.devices, settings),
    }
}

/// Formats a link's per-node values for the listed nodes only, because the joined nodes may differ between
/// peers.
fn per_node_text(by_id: &[impl Debug], settings: &Settings) -> String {
    settings.listed_ids().map(|id| format!("{:?};", by_id.get(id.index()))).collect()
}

fn group_text(group: &GroupSettings, settings: &Settings) -> String {
    let eligible = group.prefer.iter().map(|node| format!("{} ", settings.node_name(*node)));
    // Timeouts may differ: each node applies its own.
    let services = group.services.services.iter().map(|service| {
        let without_times = ServiceSettings { times: ServiceTimes::default(), ..service.clone() };
        json(&without_times) + &only_on(service.nodes, settings)
    });
    let checks = group.services.checks.iter();
    let checks = checks.map(|check| json(&(check.mode, &check.probe)) + &only_on(check.nodes, settings));
    let sources = group.addresses.iter().filter(|address| address.source);
    let sources = sources.map(|address| format!("source {}", address.address));
    // The items of a repeated address are equal, so they do not show how often it is listed.
    let repeats = group.addresses.iter().enumerate().filter(|(position, _)| group.is_repeat(*position));
    let repeats = repeats.map(|(_, address)| format!("repeat {}", address.address));
    let keeps = (!group.end_connections).then(|| "keeps connections".to_owned());
    let probe = group.probe_port.map(|port| format!("probe port {port}"));
    let weights = group.services.checks.iter().enumerate().filter(|(_, check)| !check.weight.is_default());
    let weights = weights.map(|(index, check)| format!("weight {index} {}", check.weight.0));
    let delay = group.failback_delay.as_micros();
    let delay = (delay != 0).then(|| format!("failback delay {delay}"));
    let services: String = services
        .chain(checks)
        .chain(sources)
        .chain(keeps)
        .chain(routes_text(group, settings))
        .chain(probe)
        .chain(repeats)
        .chain(weights)
        .chain(delay)
        .chain(group.drain.map(|drain| format!("drain {}", drain.as_micros())))
        .chain(comparison_text(group))
        .collect();
    format!("{}{}{services}", eligible.collect::<String>(), group.auto_failback)
}

fn comparison_text(group: &GroupSettings) -> Option<String> {
    let Comparison { paths, database } = &group.comparison;
    let by_default = group.services.has_replicated_database().then(DatabaseComparison::default);
    (!paths.is_empty() || *database != by_default).then(|| format!("compare {}", json(&(paths, database))))
}

/// Lists the routed addresses, with the settings on which one node's routes depend to beat another's.
fn routes_text(group: &GroupSettings, settings: &Settings) -> Option<String> {
    let bgp = settings.bgp.as_ref().filter(|_| group.is_routed())?;
    let routed = group.addresses.iter().filter(|vip| vip.routed);
    let addresses: BTreeSet<String> = routed.map(|vip| format!(" {}", vip.address)).collect();
    Some(format!("routed {} {}{}", bgp.hold_time.as_secs(), bgp.prepend, String::from_iter(addresses)))
}

fn only_on(nodes: OnNodes, settings: &Settings) -> String {
    match nodes {
        OnNodes::All => String::new(),
        OnNodes::Only(nodes) => {
            nodes.iter().map(|node| format!("on {} ", settings.node_name(node))).collect()
        }
    }
}

/// Serializes settings for hashing. A new field needs `#[serde(skip_serializing_if)]`, so that it is omitted
/// while it has its default.
fn json(settings: &impl Serialize) -> String {
    serde_json::to_string(settings).unwrap_or_default()
}

/// Returns a human-readable name for each part that differs.
pub fn differing_parts(differences: Differences, settings: &Settings) -> Vec<String> {
    let mut parts = Vec::new();
    for (id, group) in settings.listed_groups() {
        if differences.missing_groups.contains(id) {
            parts.push(format!("group {} (missing there)", group.name));
        } else if differences.groups.contains(id) {
            parts.push(format!("group {}", group.name));
        }
    }
    if differences.has_extra_groups {
        parts.push("a group or a section that is missing here".to_owned());
    }
    let common = CommonSection::ALL.iter().filter(|part| differences.has(**part));
    parts.extend(common.map(|part| title(*part).to_owned()));
    parts
}

pub fn mismatch_text(node: &str, parts: &[String]) -> String {
    format!("the configuration of {node} differs from this node's: {}", parts.join(", "))
}

#[cfg(test)]
mod tests;
