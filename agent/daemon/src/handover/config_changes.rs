//! Decides which configuration changes a node can apply by a reload, which restarts the agent with its state.
//! The state refers to nodes, links and groups by id, so each id must keep its meaning.

use agent_common::ids::MAX_GROUPS;
use agent_common::wire::votes_fit;
use agent_config::settings::{AddressSettings, Settings};
use agent_core::config::Policy;
use serde::Serialize;

use crate::handover::config_snapshot::{
    ConfigSnapshot, FixedSettings, GroupSnapshot, LinkSnapshot, NONE, StoredPolicy,
};

/// Returns why the state of `was` cannot be used with `now`, each reason with its remedy unless it only depends on
/// what this node serves. An empty list means that it can. Both must use the same group ids. `serves` returns whether this node serves the group with
/// that index.
pub fn incompatibilities(
    was: &ConfigSnapshot,
    now: &ConfigSnapshot,
    serves: impl Fn(usize) -> bool,
) -> Vec<String> {
    let mut reasons = compare_fixed(&was.fixed, &now.fixed);
    compare_nodes(was, now, &mut reasons);
    compare_links(&was.links, &now.links, &mut reasons);
    for (index, (was, now)) in was.groups.iter().zip(&now.groups).enumerate() {
        compare_group(was, now, serves(index), &mut reasons);
    }
    let exclusive = now.groups.iter().filter(|group| group.exclusive).count();
    if now.groups.len() > MAX_GROUPS || !votes_fit(now.nodes.len(), now.groups.len(), exclusive, 0) {
        reasons.push(
            "this node still votes for groups that were removed from the file, which leaves no room for the new ones: stop the agent, then start it"
                .to_owned(),
        );
    }
    reasons
}

/// The way to change a setting that a reload cannot.
#[derive(Clone, Copy)]
enum Remedy {
    /// The setting must be the same on all nodes.
    StopAll,
    StopThis,
    Push,
}

fn compare_fixed(was: &FixedSettings, now: &FixedSettings) -> Vec<String> {
    // A device may be added. Removing one would reset the machine, because it would no longer be kicked.
    let watchdog = if was.watchdog == NONE { &now.watchdog } else { &was.watchdog };
    let changes = [
        ("[cluster] name", Remedy::StopAll, change(&was.cluster, &now.cluster)),
        ("[cluster] node", Remedy::StopThis, change(&was.node, &now.node)),
        ("[quorum.etcd] key", Remedy::StopAll, change(&was.etcd_key, &now.etcd_key)),
        ("[quorum] policy", Remedy::StopAll, change(&was.policy, &now.policy)),
        ("[runtime] bpffs", Remedy::StopThis, change(&was.bpffs, &now.bpffs)),
        ("[runtime] generation", Remedy::StopThis, change(&was.generation, &now.generation)),
        ("[runtime] state_dir", Remedy::StopThis, change(&was.state_dir, &now.state_dir)),
        ("[runtime] xdp", Remedy::StopThis, change(&was.xdp, &now.xdp)),
        (
            "[timing] initdead, which follows `deadtime` by default,",
            Remedy::Push,
            change(&was.initdead, &now.initdead),
        ),
        ("[watchdog] device", Remedy::StopThis, change(watchdog, &now.watchdog)),
        ("[watchdog] fence and timeout", Remedy::StopAll, change(&was.watchdog_fences, &now.watchdog_fences)),
    ];
    changes
        .into_iter()
        .filter_map(|(key, remedy, change)| Some(describe_change(key, remedy, &change?)))
        .collect()
}

fn describe_change(key: &str, remedy: Remedy, [was, now]: &[String; 2]) -> String {
    let remedy = match remedy {
        Remedy::StopAll => "while nodes run: stop every node, then start them",
        Remedy::StopThis => "while the node runs: stop the agent, then start it",
        Remedy::Push => "on one node alone: run `xbeat push`",
    };
    format!("{key} cannot change from {was} to {now} {remedy}")
}

/// Returns both values as they are stored, in quotes, if they differ.
fn change<T: PartialEq + Serialize>(was: &T, now: &T) -> Option<[String; 2]> {
    (was != now).then(|| [was, now].map(|value| serde_json::to_string(value).unwrap_or_default()))
}

fn node_names(snapshot: &ConfigSnapshot) -> String {
    let names = snapshot.nodes.iter().filter(|name| !name.is_empty());
    names.map(String::as_str).collect::<Vec<_>>().join(", ")
}

fn compare_nodes(was: &ConfigSnapshot, now: &ConfigSnapshot, reasons: &mut Vec<String>) {
    let names_before = node_names(was);
    let names_now = node_names(now);
    let is_pair = was.fixed.policy != StoredPolicy::Majority && was.fixed.policy == now.fixed.policy;
    if is_pair && names_before != names_now {
        return reasons.push(format!(
            "two nodes without a third cannot change from {names_before} to {names_now} while they run: stop both, then \
             start the new ones"
        ));
    }
    for (id, (was, now)) in was.nodes.iter().zip(&now.nodes).enumerate() {
        if was != now && !was.is_empty() && !now.is_empty() {
            reasons.push(format!(
                "node {id} cannot change from \"{was}\" to \"{now}\": write an `id` of its own into the [[node]] of \"{now}\""
            ));
        }
    }
}

fn compare_links(was: &[LinkSnapshot], now: &[LinkSnapshot], reasons: &mut Vec<String>) {
    let still_exists =
        |link: &LinkSnapshot, now: &[LinkSnapshot]| now.iter().any(|other| other.path == link.path);
    // A link with a lower index than before shows that an earlier one was removed.
    let shifted = was.iter().enumerate().position(|(index, link)| {
        now.get(index).is_none_or(|now| now.path != link.path)
            && still_exists(link, now.get(..index).unwrap_or(now))
    });
    if let Some(removed) = was.iter().take(shifted.unwrap_or(0)).find(|link| !still_exists(link, now)) {
        reasons.push(format!(
            "link {} is not at the end of the file: links before others can be changed in place, not removed",
            removed.name
        ));
    }
    let has_common_link = was.iter().zip(now).any(|(was, now)| was.path == now.path);
    if !has_common_link && !was.is_empty() {
        reasons.push(
            "all links would change, so this node could miss heartbeats: run `systemctl restart xbeat`, which moves its \
             groups. Or add the new link at the end, reload every node, then change the old one"
                .to_owned(),
        );
    }
}

fn compare_group(was: &GroupSnapshot, now: &GroupSnapshot, serves: bool, reasons: &mut Vec<String>) {
    let name = &was.name;
    if !serves {
        return;
    }
    if was.exclusive && (now.removed || !now.exclusive) {
        reasons.push(format!(
            "exclusive services of group \"{name}\" may run here, and the file no longer has them"
        ));
    }
    // Removing the group is deliberate, whereas this may be a mistake.
    if was.owned && !now.owned && !now.removed {
        reasons.push(format!("group \"{name}\" is served here, and this node is no longer in its `prefer`"));
    }
}

/// Describes the virtual IPs that a reload would take from the clients of the groups that this node `serves`.
pub fn lost_addresses(
    was: &ConfigSnapshot,
    now: &ConfigSnapshot,
    serves: impl Fn(usize) -> bool,
) -> Vec<String> {
    let mut lost = Vec::new();
    let groups = was.groups.iter().zip(&now.groups).enumerate();
    for (_, (was, now)) in groups.filter(|(index, (_, now))| serves(*index) && !now.removed) {
        let is_lost =
            |vip: &&AddressSettings| vip.has_interface() && !now.addresses.iter().any(|now| now.is_at(vip));
        lost.extend(was.addresses.iter().filter(is_lost).map(
            |AddressSettings { address, prefix, interface, .. }| {
                format!(
                    "{address}/{prefix} on {interface} of group \"{}\" is served here, and would go away",
                    was.name
                )
            },
        ));
    }
    lost
}

/// Returns the names of the configuration sections that differ, for display.
pub fn changed_sections(was: &Settings, now: &Settings) -> Vec<&'static str> {
    let mut now = now.clone();
    if (was.quorum.policy, now.quorum.policy) == (Policy::Majority, Policy::Majority) {
        // This node keeps the two-node tie-break until the third node votes.
        now.quorum.until_third = was.quorum.until_third;
        now.tie_break_ping = was.tie_break_ping;
    }
    let parts = [
        ("timing", was.timing != now.timing),
        ("nodes", was.nodes != now.nodes),
        ("quorum", (&was.quorum, &was.etcd) != (&now.quorum, &now.etcd)),
        ("links", was.links != now.links),
        ("groups", was.groups != now.groups),
        ("pings", was.pings != now.pings || was.tie_break_ping != now.tie_break_ping),
        ("bgp", was.bgp != now.bgp),
        ("control", (&was.control_socket, &was.access) != (&now.control_socket, &now.access)),
        ("metrics", was.metrics_listen != now.metrics_listen),
        ("watchdog", (&was.watchdog, was.watchdog_fences) != (&now.watchdog, now.watchdog_fences)),
        ("log", was.log != now.log),
        ("runtime", was.runtime != now.runtime),
        ("fences", was.fences != now.fences),
        ("hooks", was.hooks != now.hooks),
        ("programs", was.programs != now.programs),
        ("notices", was.notifications != now.notifications),
    ];
    let mut differ: Vec<&str> = parts.iter().filter(|(_, differs)| *differs).map(|(part, _)| *part).collect();
    if differ.is_empty() && *was != now {
        differ.push("cluster");
    }
    differ
}
