//! Hashes the parts of the configuration that must be identical on all nodes, and names those that differ.
//! Heartbeats carry the hashes.
//!
//! Nodes of adjacent releases compare their hashes too, so the hashed text must stay exactly as the previous
//! release writes it. A new setting appears in the text only if it differs from its default; that
//! release rejects a file with such a setting anyway.
//!
//! Every pattern here names all fields of its type, without `..`. So a new field does not compile until it is either
//! hashed, or bound to `_` with the reason why it may differ. Services and probes are serialized as a whole.

#![deny(unused_variables)]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use agent_common::ConfigItem;
use agent_common::wire::{group_hash, text_hash};
use agent_core::config::{CommonSection, Policy, Quorum, SharedItem, SharedSubject, TieBreak, Timing};
use agent_core::{AddressRef, Differences};
use serde::Serialize;

use crate::bgp::BgpSettings;
use crate::comparison::{Comparison, DatabaseComparison};
use crate::services::{CheckSettings, EtcdSettings, GroupServices, OnNodes, ServiceSettings, ServiceTimes};
use crate::settings::{
    AddressSettings, Cast, GroupSettings, LinkSettings, Medium, NetworkLink, NodeSettings, PingSettings,
    SerialLink, Settings,
};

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
    let Settings {
        timing,
        reachtime,
        quorum,
        etcd,
        watchdog_fences,
        nodes,
        links,
        pings,
        // Each group has a text of its own, which covers what matters of `[bgp]`.
        groups: _,
        bgp: _,
        // Nodes of different clusters reject each other's heartbeats.
        cluster: _,
        cluster_id: _,
        // These describe one node, or what it does by itself.
        me: _,
        found_interfaces: _,
        tie_break_ping: _,
        autojoin: _,
        key_file: _,
        control_socket: _,
        access: _,
        metrics_listen: _,
        watchdog: _,
        log: _,
        runtime: _,
        hooks: _,
        programs: _,
        notifications: _,
        fences: _,
    } = settings;
    match part {
        CommonSection::Timing => {
            let Timing { keepalive, deadtime, warntime, initdead, max_deadtime } = timing;
            let backoff = max_deadtime.map_or_default(|longest| format!(" {longest:?}"));
            format!(
                "Timing {{ keepalive: {keepalive:?}, deadtime: {deadtime:?}, warntime: {warntime:?}, initdead: {initdead:?} }} {reachtime:?}{backoff}"
            )
        }
        CommonSection::Quorum => quorum_text(quorum, etcd.as_ref()),
        CommonSection::Watchdog => format!("{watchdog_fences:?}"),
        CommonSection::Nodes => nodes.iter().filter_map(node_text).collect(),
        CommonSection::Links => Vec::from_iter(links.iter().map(|link| link_text(link, settings))).join(";"),
        CommonSection::Pings => {
            let mut pings = Vec::from_iter(pings.iter().map(ping_text));
            pings.sort_unstable();
            pings.join(";")
        }
    }
}

fn quorum_text(quorum: &Quorum, etcd: Option<&EtcdSettings>) -> String {
    // The other fields come from the state directory.
    let Quorum { policy, until_third: _, membership: _ } = quorum;
    let policy = match policy {
        Policy::Majority => "majority",
        Policy::TwoNode(TieBreak::Fence) => "fence",
        Policy::TwoNode(TieBreak::Etcd) => "etcd",
        Policy::TwoNode(TieBreak::Ping) => "ping",
        Policy::TwoNode(TieBreak::Always) => "always",
    };
    let key = etcd.map_or("", |etcd| {
        // Each node may reach etcd in its own way.
        let EtcdSettings {
            key,
            node: _,
            endpoints: _,
            ca: _,
            cert: _,
            cert_key: _,
            user: _,
            password_file: _,
        } = etcd;
        key
    });
    format!("{policy}{key}")
}

fn node_text(NodeSettings { name, witness, joined }: &NodeSettings) -> Option<String> {
    (!joined).then(|| format!("{name} {witness};"))
}

/// Leaves the timing out, because each node pings by itself.
fn ping_text(PingSettings { name, targets, interval: _, deadtime: _ }: &PingSettings) -> String {
    name.clone() + &String::from_iter(targets.iter().map(|target| format!(" {target}")))
}

/// Leaves out how this node sends and receives, such as its interface. Files that differ in a group address or a
/// baud rate show as a dead link.
fn link_text(LinkSettings { medium, id: _, keepalive: _ }: &LinkSettings, settings: &Settings) -> String {
    match medium {
        Medium::Network(NetworkLink { port, cast, interface: _, xdp: _ }) => match cast {
            Cast::Unicast { addresses } => format!("{port} {}", per_node_text(addresses, settings)),
            Cast::Broadcast | Cast::Multicast { group: _, ttl: _ } => format!("{port} {}", cast.label()),
        },
        Medium::Serial(SerialLink { devices, baud: _, rtscts: _, hopfudge: _ }) => {
            per_node_text(devices, settings)
        }
    }
}

/// Formats a link's per-node values for the listed nodes only, because the joined nodes may differ between
/// peers.
fn per_node_text(by_id: &[impl Debug], settings: &Settings) -> String {
    settings.listed_ids().map(|id| format!("{:?};", by_id.get(id.index()))).collect()
}

fn group_text(group: &GroupSettings, settings: &Settings) -> String {
    let GroupSettings {
        prefer,
        auto_failback,
        failback_delay,
        addresses,
        // Each node counts its own restarts.
        services: GroupServices { services, checks, restarts: _ },
        end_connections,
        drain,
        probe_port,
        comparison,
        // The title of the text.
        name: _,
        // Neither is a key.
        undecided: _,
        removed: _,
        // These concern only what a node observes by itself.
        alert_missing_clients: _,
        client_interfaces: _,
        gateway_probe: _,
    } = group;
    let eligible = prefer.iter().map(|node| format!("{} ", settings.node_name(*node)));
    let sources = addresses.iter().filter_map(source_text);
    // The items of a repeated address are equal, so they do not show how often it is listed.
    let repeats = addresses.iter().enumerate().filter(|(position, _)| group.is_repeat(*position));
    let repeats = repeats.map(|(_, address)| format!("repeat {}", address.address));
    let weights = checks.iter().enumerate().filter(|(_, check)| !check.weight.is_default());
    let weights = weights.map(|(index, check)| format!("weight {index} {}", check.weight.0));
    let delay = failback_delay.as_micros();
    let services: String = services
        .iter()
        .map(|service| service_text(service, settings))
        .chain(checks.iter().map(|check| check_text(check, settings)))
        .chain(sources)
        .chain((!end_connections).then(|| "keeps connections".to_owned()))
        .chain(routes_text(group, settings))
        .chain(probe_port.map(|port| format!("probe port {port}")))
        .chain(repeats)
        .chain(weights)
        .chain((delay != 0).then(|| format!("failback delay {delay}")))
        .chain(drain.map(|drain| format!("drain {}", drain.as_micros())))
        .chain(comparison_text(comparison, &group.services))
        .collect();
    format!("{}{auto_failback}{services}", eligible.collect::<String>())
}

fn service_text(service: &ServiceSettings, settings: &Settings) -> String {
    // Timeouts may differ: each node applies its own.
    let ServiceSettings { name, kind, exclusive, nodes, times: _ } = service.clone();
    json(&ServiceSettings { name, kind, exclusive, nodes, times: ServiceTimes::default() })
        + &only_on(nodes, settings)
}

fn check_text(check: &CheckSettings, settings: &Settings) -> String {
    // The weight has its own place in the group's text. The rest may differ: each node runs its own checks.
    let CheckSettings { mode, probe, nodes, weight: _, name: _, interval: _, timeout: _, thresholds: _ } =
        check;
    json(&(mode, probe)) + &only_on(*nodes, settings)
}

fn source_text(vip: &AddressSettings) -> Option<String> {
    // See `routes_text` for `routed`. Each node places the address in its own way.
    let AddressSettings { address, source, routed: _, prefix: _, interface: _ } = vip;
    source.then(|| format!("source {address}"))
}

fn comparison_text(Comparison { paths, database }: &Comparison, services: &GroupServices) -> Option<String> {
    let by_default = services.has_replicated_database().then(DatabaseComparison::default);
    (!paths.is_empty() || *database != by_default).then(|| format!("compare {}", json(&(paths, database))))
}

/// Lists the routed addresses, with the settings on which one node's routes depend to beat another's.
fn routes_text(group: &GroupSettings, settings: &Settings) -> Option<String> {
    let BgpSettings {
        hold_time,
        prepend,
        // Each node has its own sessions.
        asn: _,
        router_id: _,
        routers: _,
        bid_time: _,
        grace: _,
        communities: _,
        large_communities: _,
    } = settings.bgp.as_ref().filter(|_| group.is_routed())?;
    let routed = group.addresses.iter().filter(|vip| vip.routed);
    let addresses: BTreeSet<String> = routed.map(|vip| format!(" {}", vip.address)).collect();
    Some(format!("routed {} {prepend}{}", hold_time.as_secs(), String::from_iter(addresses)))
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

#[cfg(test)]
mod tests;
