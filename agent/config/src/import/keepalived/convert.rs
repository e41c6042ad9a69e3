//! Merges the keepalived files of all nodes into one configuration: priorities become `prefer`, and instances
//! become groups.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use agent_common::ids::MAX_LINKS;
use agent_common::maps::GROUP_ADDRESSES_MAX;
use agent_common::{NodeId, NodeSet};

use super::keywords::BALANCER;
use super::notify::{Notifier, Source};
use super::ranking::{self, Candidate};
use super::{Conf, Instance, SyncGroup, differences};
use crate::import::cluster::{Cluster, Medium};
use crate::import::resources::{Address, Group, Resource};
use crate::import::{Diagnostics, FILL_IN, ImportError, Machine, Sources, write};
use crate::services::{CheckSettings, OnNodes, ServiceKind};
use crate::settings::DEFAULT_PORT;
use crate::value::{NAME_MAX, is_name_char, show_duration};

/// The warning for nodes that balance among themselves: the gate of the node without the virtual IP would drop what the
/// holder forwards to it.
const BALANCES_ITSELF: &str = "the nodes are real servers of their own virtual IP, so a standby must answer from it: add xdp = \"off\" to [runtime], or \
                               every second connection fails. That gives up the gate: a node whose agent hangs keeps the virtual IP. \
                               Follow \"Directors that are also real servers\" in docs/guides/ipvs.md";
/// Number of heartbeats per deadtime, so that some may be lost.
const HEARTBEATS_PER_DEADTIME: u32 = 30;
const KEEPALIVE_MIN: Duration = Duration::from_millis(10);
const FAILBACK_DELAY_MAX: Duration = Duration::from_secs(3600);

/// A node of the cluster, with its file if that was given.
struct Member<'a> {
    name: String,
    conf: Option<&'a Conf>,
}

/// Generates `xbeat.toml` from the file of `node` and those of other nodes.
pub fn toml(
    node: &str,
    main: &Conf,
    others: &[(String, Conf)],
    machine: &mut Machine,
    diagnostics: &mut Diagnostics,
) -> Result<String, ImportError> {
    let members = members(node, main, others, machine);
    let nodes = ordered_nodes(main, &members);
    let mut notifier = Notifier::default();
    let mut groups = groups(&members, &nodes, &mut notifier, diagnostics);
    servers(&members, &nodes, machine, &mut groups, diagnostics);
    let mut groups = split_large_groups(groups, diagnostics);
    for group in &mut groups {
        let all = with_file(&group.prefer, &members, &nodes);
        group.checks.iter_mut().for_each(|check| check.nodes = check.nodes.normalized(all));
    }
    report_keywords(&members, diagnostics);
    for conf in members.iter().filter_map(|member| member.conf) {
        let mut found = Diagnostics::new(diagnostics.file.as_ref());
        differences::report(conf, &mut found);
        diagnostics.take_new(found);
    }
    let hooks = notifier.hooks(with_file(&nodes, &members, &nodes));
    let mails: BTreeSet<&String> =
        members.iter().filter_map(|member| member.conf).flat_map(|conf| &conf.mails).collect();
    let mails = mails.into_iter().cloned().collect();
    let cluster = Cluster { hooks, mails, ..cluster(main, &members, &nodes, machine, diagnostics) };
    if members.iter().any(|member| member.conf.is_none()) {
        let has_tracking = !cluster.hooks.is_empty() || groups.iter().any(|group| !group.checks.is_empty());
        let same = if has_tracking {
            ", and nodes without a file get the same checks and notify scripts"
        } else {
            ""
        };
        let text = format!(
            "`prefer` is a guess, since only the files of all nodes say who has the highest priority{same}: add --also NAME=FILE, or correct it"
        );
        diagnostics.warning(0, text);
    }
    let others: Vec<(String, Cluster)> = others
        .iter()
        .map(|(name, conf)| (name.clone(), to_heartbeat_model(conf, &nodes, machine, diagnostics)))
        .collect();
    let sources = Sources { main: &cluster, node: Some(node), others: &others, groups: &groups, machine };
    write::toml(&sources, diagnostics)
}

/// Returns all nodes, ordered by their priorities in the first instance.
fn ordered_nodes(main: &Conf, members: &[Member<'_>]) -> Vec<String> {
    let mut nodes = main.instances.first().map_or_default(|first| prefer(first, members));
    // Some nodes may only have other instances.
    for member in members {
        if !nodes.contains(&member.name) {
            nodes.push(member.name.clone());
        }
    }
    nodes
}

/// Returns the nodes among `names` whose file was given.
fn with_file(names: &[String], members: &[Member<'_>], nodes: &[String]) -> NodeSet {
    let members = members.iter().filter(|member| member.conf.is_some() && names.contains(&member.name));
    members.filter_map(|member| id(&member.name, nodes)).collect()
}

/// Builds the cluster, with keepalived's timing.
fn cluster(
    main: &Conf,
    members: &[Member<'_>],
    nodes: &[String],
    machine: &Machine,
    diagnostics: &mut Diagnostics,
) -> Cluster {
    let router = main.instances.first().map_or("", |first| first.router.as_str());
    let deadtime = main.instances.iter().map(Instance::deadtime).max().unwrap_or_default();
    for instance in main.instances.iter().filter(|instance| instance.deadtime() < deadtime) {
        let text = format!(
            "{} fails over after {} instead of {}, because all groups share one deadtime",
            instance.name,
            show_duration(deadtime),
            show_duration(instance.deadtime())
        );
        diagnostics.warning_at(&instance.location, text);
    }
    let startup_delays = members.iter().filter_map(|member| member.conf?.startup_delay);
    Cluster {
        // The virtual router id is unique on the network.
        name: name(&format!("vrrp-{router}")),
        keepalive: (deadtime / HEARTBEATS_PER_DEADTIME).max(KEEPALIVE_MIN),
        deadtime,
        initdead: startup_delays.max().filter(|delay| *delay > deadtime),
        ..to_heartbeat_model(main, nodes, machine, diagnostics)
    }
}

/// Reports the keywords that were left out, and conditions that name no node.
fn report_keywords(members: &[Member<'_>], diagnostics: &mut Diagnostics) {
    let unneeded = all_words(members, |conf| &conf.unneeded);
    if !unneeded.is_empty() {
        // Such a file stays in use.
        let has_servers =
            members.iter().filter_map(|member| member.conf).any(|conf| !conf.servers.is_empty());
        let scope = if has_servers { "by xbeat" } else { "any more" };
        diagnostics.note(0, format!("not needed {scope}: {}", unneeded.join(", ")));
    }
    let unknown = all_words(members, |conf| &conf.unknown);
    if !unknown.is_empty() {
        diagnostics.note(
            0,
            format!(
                "keepalived has no such keywords in those blocks, and ignores them: {}",
                unknown.join(", ")
            ),
        );
    }
    for name in all_words(members, |conf| &conf.conditions) {
        if members.iter().all(|member| member.name != name) {
            let text = format!(
                "no node is called {name}, so the lines with `@{name}` were left out: name the node of each file with --node and --also"
            );
            diagnostics.error(0, text);
        }
    }
}

/// Returns the sorted union of one set of words over all files.
fn all_words<'a>(members: &[Member<'a>], words: fn(&Conf) -> &BTreeSet<String>) -> Vec<&'a str> {
    let confs = members.iter().filter_map(|member| member.conf);
    let union: BTreeSet<&str> = confs.flat_map(words).map(String::as_str).collect();
    union.into_iter().collect()
}

/// Returns the nodes with files, and those that are only known as peers. Their addresses are added to
/// `machine`.
fn members<'a>(
    node: &str,
    main: &'a Conf,
    others: &'a [(String, Conf)],
    machine: &mut Machine,
) -> Vec<Member<'a>> {
    let mut members = vec![Member { name: node.to_owned(), conf: Some(main) }];
    members.extend(others.iter().map(|(name, conf)| Member { name: name.clone(), conf: Some(conf) }));
    let mut known: Vec<IpAddr> = Vec::new();
    for member in &members {
        let sources =
            member.conf.iter().flat_map(|conf| &conf.instances).filter_map(|instance| instance.source);
        for source in sources {
            machine.names.entry(member.name.clone()).or_default().push(source);
        }
        known.extend(machine.names.get(&member.name).into_iter().flatten());
    }
    let peers = main.peers().iter().filter(|peer| !known.contains(peer));
    let missing = main.peers().len().max(1).saturating_sub(others.len());
    let mut without_file: Vec<String> = Vec::new();
    for peer in peers.take(missing) {
        let name = machine
            .names
            .iter()
            .find(|(_, addresses)| addresses.contains(peer))
            .map(|(name, _)| name.clone());
        let name = name.unwrap_or_else(|| format!("{FILL_IN}the host name of {peer}"));
        machine.names.entry(name.clone()).or_default().push(*peer);
        without_file.push(name);
    }
    if main.peers().is_empty() && others.is_empty() {
        without_file.push(format!("{FILL_IN}the host name of the other node"));
    }
    members.extend(without_file.into_iter().map(|name| Member { name, conf: None }));
    members
}

/// Returns the nodes of an instance by priority. Among equals, the one with `state MASTER` comes first.
fn prefer(instance: &Instance, members: &[Member<'_>]) -> Vec<String> {
    let mut nodes: Vec<((i32, bool), &str)> =
        members.iter().filter_map(|member| Some((rank(instance, member)?, member.name.as_str()))).collect();
    nodes.sort_by_key(|(rank, _)| Reverse(*rank));
    nodes.into_iter().map(|(_, name)| name.to_owned()).collect()
}

/// Returns a node's priority for an instance, and whether it starts as master. A node without a file is assumed to have the
/// opposite role.
fn rank(instance: &Instance, member: &Member<'_>) -> Option<(i32, bool)> {
    match member.conf {
        Some(conf) => {
            conf.counterpart(instance).map(|same| (conf.effective_priority(same, 0), same.is_master))
        }
        None if instance.is_master => Some((0, false)),
        None => Some((i32::MAX, false)),
    }
}

/// Returns an instance's counterparts on the nodes with a file.
fn candidates<'m>(instance: &Instance, members: &'m [Member<'m>]) -> Vec<Candidate<'m>> {
    let candidates = members.iter().filter_map(|member| {
        let conf = member.conf?;
        Some(Candidate { node: &member.name, conf, instance: conf.counterpart(instance)? })
    });
    candidates.collect()
}

/// Returns the delay with which the instance fails back, if it does: one node has the highest priority, and no
/// `nopreempt`.
fn failback(instance: &Instance, members: &[Member<'_>]) -> Option<Duration> {
    let mut candidates = candidates(instance, members);
    candidates.sort_by_key(|candidate| Reverse(candidate.priority()));
    match candidates.as_slice() {
        [first, second, ..] if first.priority() == second.priority() => None,
        [first, ..] => first.instance.nopreempt.is_none().then(|| first.failback_delay()),
        [] => Some(Duration::ZERO),
    }
}

/// Returns the instances of the first file, followed by those that only other files have.
fn all_instances<'a>(members: &[Member<'a>]) -> Vec<(&'a Conf, &'a Instance)> {
    let mut all: Vec<(&Conf, &Instance)> = Vec::new();
    for conf in members.iter().filter_map(|member| member.conf) {
        let is_new =
            |instance: &&Instance| all.iter().all(|(earlier, _)| earlier.counterpart(instance).is_none());
        let new: Vec<&Instance> = conf.instances.iter().filter(is_new).collect();
        all.extend(new.into_iter().map(|instance| (conf, instance)));
    }
    all
}

fn groups(
    members: &[Member<'_>],
    nodes: &[String],
    notifier: &mut Notifier,
    diagnostics: &mut Diagnostics,
) -> Vec<Group> {
    // Each group is named after its instance or sync group.
    let mut groups: Vec<Group> = Vec::new();
    for (conf, instance) in all_instances(members) {
        for member in members {
            compare(instance, member, diagnostics);
        }
        let sync = conf.sync(instance);
        let Some(group) = group_of(instance, sync, members, &mut groups, diagnostics) else { continue };
        group.resources.extend(instance.addresses.iter().map(|address| {
            let interface = address.interface.clone().or_else(|| instance.interface.clone());
            Resource::Address(Address { interface, ..address.clone() })
        }));
        let routes = instance.routes.iter().cloned().map(ServiceKind::Ocf);
        group.resources.extend(routes.map(Resource::Service));
        ranking::report(group, &candidates(instance, members), diagnostics);
        // Routes need the addresses.
        group.resources.sort_by_key(|resource| matches!(resource, Resource::Service(_)));
        for member in members {
            if let (Some(conf), Some(node)) = (member.conf, id(&member.name, nodes)) {
                add_tracking(instance, node, conf, group, notifier);
            }
        }
    }
    groups
}

/// Splits a group with too many addresses into several.
fn split_large_groups(groups: Vec<Group>, diagnostics: &mut Diagnostics) -> Vec<Group> {
    let mut divided = Vec::new();
    for mut group in groups {
        let name = group.name.clone();
        for number in 2.. {
            if group.resources.len() <= GROUP_ADDRESSES_MAX {
                break;
            }
            let rest = group.resources.split_off(GROUP_ADDRESSES_MAX);
            let next = Group { name: format!("{name}-{number}"), resources: rest, ..group.clone() };
            divided.push(std::mem::replace(&mut group, next));
            let text = format!(
                "{name} has more than {GROUP_ADDRESSES_MAX} addresses and services: the others are in {}, which may be on another node",
                group.name
            );
            diagnostics.warning(0, text);
        }
        divided.push(group);
    }
    divided
}

/// Returns the group for an instance. Instances of one sync group share a group.
fn group_of<'g>(
    instance: &Instance,
    sync: Option<&SyncGroup>,
    members: &[Member<'_>],
    groups: &'g mut Vec<Group>,
    diagnostics: &mut Diagnostics,
) -> Option<&'g mut Group> {
    let mut wanted = name(sync.map_or(&instance.name, |sync| &sync.name));
    if members.iter().any(|member| member.name.eq_ignore_ascii_case(&wanted)) {
        wanted = name(&format!("vip-{wanted}"));
    }
    let prefer = prefer(instance, members);
    let known = groups.iter().position(|group| group.name == wanted).filter(|_| sync.is_some());
    if let Some(index) = known {
        let group = groups.get_mut(index)?;
        if group.prefer.len() != prefer.len() || !prefer.iter().all(|node| group.prefer.contains(node)) {
            let text = format!(
                "not all nodes of {wanted} have `{}`, and with xbeat all of them get its addresses",
                instance.name
            );
            diagnostics.error_at(&instance.location, text);
        }
        return Some(group);
    }
    // Nodes may have different instances with the same name.
    let numbered = (2..).map(|number| format!("{wanted}-{number}"));
    let is_free = |name: &String| groups.iter().all(|group| group.name != *name);
    let name = std::iter::once(wanted.clone()).chain(numbered).find(is_free)?;
    let failback = failback(instance, members);
    groups.push(Group {
        name,
        prefer,
        auto_failback: failback.is_some(),
        failback_delay: failback.unwrap_or_default().min(FAILBACK_DELAY_MAX),
        resources: Vec::new(),
        checks: Vec::new(),
    });
    groups.last_mut()
}

/// Adds a node's checks and notify scripts for an instance.
fn add_tracking(instance: &Instance, node: NodeId, conf: &Conf, group: &mut Group, notifier: &mut Notifier) {
    let Some(own) = conf.counterpart(instance) else { return };
    let priority = conf.effective_priority(own, 0);
    notifier.add(
        node,
        &group.name,
        &Source { kind: "INSTANCE", name: &own.name, priority, tracking: &own.tracking },
    );
    // The scripts of a sync group run once for all its members.
    let is_first = conf.siblings(own).next().is_some_and(|first| first.name == own.name);
    if let Some(SyncGroup { name, tracking, .. }) = conf.sync(own).filter(|_| is_first) {
        notifier.add(node, &group.name, &Source { kind: "GROUP", name, priority: 0, tracking });
    }
    for tracker in conf.trackers(own) {
        add_check(group, node, tracker.check());
    }
}

/// Adds a check for a node. A check that several nodes share is listed once, under its first name.
fn add_check(group: &mut Group, node: NodeId, check: CheckSettings) {
    let nameless = |check: &CheckSettings| CheckSettings { name: None, nodes: OnNodes::All, ..check.clone() };
    match group.checks.iter_mut().find(|known| nameless(known) == nameless(&check)) {
        Some(known) => known.nodes = known.nodes.with(node),
        None => {
            group.checks.push(CheckSettings { nodes: OnNodes::Only(NodeSet::from_iter([node])), ..check })
        }
    }
}

/// Returns the id that a node gets from its index in the list.
fn id(name: &str, nodes: &[String]) -> Option<NodeId> {
    NodeId::all().zip(nodes).find(|(_, node)| *node == name).map(|(id, _)| id)
}

/// Converts each virtual server whose only real server is the node itself to a check. The others stay with
/// keepalived.
fn servers(
    members: &[Member<'_>],
    nodes: &[String],
    machine: &Machine,
    groups: &mut [Group],
    diagnostics: &mut Diagnostics,
) {
    for member in members {
        let Some(node) = id(&member.name, nodes) else { continue };
        let others: Vec<&Conf> =
            members.iter().filter(|other| other.name != member.name).filter_map(|other| other.conf).collect();
        for server in member.conf.iter().flat_map(|conf| &conf.servers) {
            let vip = server.address.map(|address| address.ip());
            let has_vip = |resource: &Resource| matches!(resource, Resource::Address(address) if Some(address.address) == vip);
            let group = groups.iter_mut().find(|group| group.resources.iter().any(has_vip));
            // A firewall mark or a group of virtual servers may stand for any address.
            let is_in_group = group.is_some() || vip.is_none();
            let (Some(group), Some(check)) = (group, server.check(&member.name, &others, machine)) else {
                let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
                let balances_itself = is_in_group && server.balances_across_nodes(&names, machine);
                diagnostics.warning_once(&server.location, format!("`virtual_server` {BALANCER}"));
                if balances_itself {
                    diagnostics.warning_once(&server.location, BALANCES_ITSELF.to_owned());
                }
                continue;
            };
            add_check(group, node, check);
            let text = "this became a TCP check, and the virtual IP fails over when it fails: the service must listen on 127.0.0.1 and the virtual IP";
            diagnostics.warning_at(&server.location, text);
            for script in &server.scripts {
                diagnostics.warning_at(&script.location, format!("`{}` is not run any more", script.key()));
            }
        }
    }
}

/// Reports differences in another node's file that `xbeat.toml` cannot express.
fn compare(instance: &Instance, member: &Member<'_>, diagnostics: &mut Diagnostics) {
    let Some(conf) = member.conf else { return };
    let name = &instance.name;
    let other = &member.name;
    let Some(same) = conf.counterpart(instance) else {
        let text = format!(
            "{other} has no instance with virtual_router_id {}, so it does not serve {name}",
            instance.router
        );
        return diagnostics.note_at(&instance.location, text);
    };
    if instance.router != same.router {
        let id = &instance.router;
        let theirs = &same.router;
        let text = format!(
            "{other} has {name} with virtual_router_id {theirs}, and not {id}: both nodes had the address at once. With xbeat, only one has it"
        );
        diagnostics.error_at(&same.location, text);
    }
    if instance.deadtime() != same.deadtime() {
        let text =
            format!("{other} has another advert_int for {name}: the deadtime is that of the first file");
        diagnostics.warning_at(&same.location, text);
    }
    if instance.own_addresses() != same.own_addresses() {
        let theirs: Vec<String> =
            same.own_addresses().difference(&instance.own_addresses()).map(IpAddr::to_string).collect();
        let more = if theirs.is_empty() { String::new() } else { format!(", and not {}", theirs.join(", ")) };
        diagnostics.error_at(
            &same.location,
            format!("{other} has other addresses for {name}: xbeat.toml has those of the first file{more}"),
        );
    }
    if instance.own_addresses() == same.own_addresses()
        && !same.addresses.iter().all(|own| instance.addresses.contains(own))
    {
        let text = format!(
            "{other} has another prefix or `dev` for an address of {name}: xbeat.toml has that of the first file"
        );
        diagnostics.warning_at(&same.location, text);
    }
    if instance.routes != same.routes {
        let text = format!("{other} has other routes for {name}: xbeat.toml has those of the first file");
        diagnostics.error_at(&same.location, text);
    }
    if let (Some(interface), Some(theirs)) = (&instance.interface, &same.interface)
        && interface != theirs
    {
        let text = format!(
            "{other} has {name} on {theirs}, and not on {interface}: write {theirs} in the xbeat.toml of {other}, or give the interfaces one name"
        );
        diagnostics.error_at(&same.location, text);
    }
}

/// Converts the nodes and their heartbeat media to heartbeat's model.
fn to_heartbeat_model(
    conf: &Conf,
    nodes: &[String],
    machine: &Machine,
    diagnostics: &mut Diagnostics,
) -> Cluster {
    let mut media: BTreeMap<&str, Vec<Medium>> = BTreeMap::new();
    for instance in &conf.instances {
        let addresses = instance.peers.iter().chain(&instance.source);
        let device = instance.interface.as_deref();
        let device =
            device.or_else(|| addresses.clone().find_map(|peer| Some(machine.route(*peer, None, &[])?.0)));
        let device = device.unwrap_or("FILL IN: the interface to the other nodes");
        let to = |peer: &IpAddr| Medium::Ucast {
            device: device.to_owned(),
            peer: peer.to_string(),
            port: DEFAULT_PORT,
        };
        let bcast = Medium::Bcast { device: device.to_owned(), port: DEFAULT_PORT };
        let instance_media =
            if instance.peers.is_empty() { vec![bcast] } else { addresses.map(to).collect() };
        media.entry(device).or_insert(instance_media);
    }
    if media.len() > MAX_LINKS {
        diagnostics.note(
            0,
            format!(
                "heartbeats use only {MAX_LINKS} of the {} interfaces, which is the maximum",
                media.len()
            ),
        );
    }
    let media = media.into_values().take(MAX_LINKS).flatten().collect();
    Cluster { nodes: nodes.to_vec(), media, ..Cluster::default() }
}

impl Instance {
    fn own_addresses(&self) -> BTreeSet<IpAddr> {
        self.addresses.iter().map(|address| address.address).collect()
    }
}

impl Conf {
    /// Returns this node's counterpart of another node's instance: the one with the same router id, or else
    /// with a common address.
    fn counterpart(&self, instance: &Instance) -> Option<&Instance> {
        let mut same = self.instances.iter().filter(|own| own.router == instance.router);
        let first = same.clone().next();
        let addresses = instance.own_addresses();
        let has_address = |own: &&Instance| !own.own_addresses().is_disjoint(&addresses);
        same.find(|own| own.name == instance.name)
            .or(first)
            .or_else(|| self.instances.iter().find(has_address))
    }
}

/// Converts a text to a valid xbeat name.
fn name(text: &str) -> String {
    text.chars().map(|c| if is_name_char(c) { c } else { '-' }).take(NAME_MAX).collect()
}
