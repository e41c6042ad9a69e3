//! Parses the configuration file into [`Settings`]. It reports all errors at once, each with its line and a
//! suggested fix. Each section of the file has its own module.

mod autojoin;
mod bgp;
mod checks;
mod client_interfaces;
mod cluster;
mod comparison;
mod conflicts;
mod drain;
mod fences;
mod groups;
mod links;
pub mod locate;
mod mariadb;
mod notifications;
mod ping;
mod postgresql;
mod probe_ports;
mod programs;
mod quorum;
mod redis;
mod replication;
pub(crate) mod report;
mod runtime;
pub(crate) mod section;
mod self_contained;
mod serial;
pub(crate) mod services;
pub(crate) mod syntax;
mod timing;
mod unit;

use std::cell::RefCell;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use agent_common::NodeId;
use agent_common::wire::{cluster_id, votes_fit};
use agent_core::config::{Policy, Quorum, TieBreak, Timing};
use nix::unistd::geteuid;

use crate::hosts::{self, Hosts, HostsError};
use crate::machine::ThisMachine;
use crate::reader::cluster::{Cluster, Nodes};
use crate::reader::groups::LocalNode;
use crate::reader::quorum::QuorumSection;
use crate::reader::report::Findings;
use crate::reader::section::{At, Section};
use crate::services::EtcdSettings;
use crate::settings::{GroupSettings, LinkSettings, Settings};
use crate::voters::{self, Voters};
use crate::{encoding, files};

pub use crate::reader::cluster::KEY_FILE;
pub use crate::reader::report::{ConfigErrors, FINDINGS_MAX, Finding, Invalid, RenderStyle, Warning, remedy};
pub(crate) use crate::reader::runtime::FACILITIES;
pub use crate::reader::runtime::{BPFFS, SOCKET};
pub use crate::reader::section::advice;
pub use crate::reader::self_contained::SELF_CONTAINED;

/// A callback that loads the host cache and the voters from the state directory.
type LoadState<'m> = &'m dyn Fn(&Path) -> (Result<Hosts, HostsError>, Option<Voters>);

pub const FILE_MAX: u64 = 1024 * 1024;

/// The smallest cluster whose majority survives a failure.
const MAJORITY_MIN_NODES: usize = 3;

const SECTIONS: &[&str] = &[
    "cluster", "timing", "node", "quorum", "link", "group", "ping", "fence", "hook", "program", "notice",
    "control", "metrics", "watchdog", "log", "runtime", "bgp",
];

pub fn load(path: &Path) -> Result<(Settings, Vec<Warning>), ConfigErrors> {
    let unreadable = |source| ConfigErrors::Unreadable { path: path.to_owned(), source };
    let text = read_file(path).map_err(unreadable)?;
    let machine = ThisMachine::read().map_err(unreadable)?;
    parse_with_state(&machine, &path.display().to_string(), &text)
}

/// Reads the text of a configuration file. Pipes and devices are refused, because reading them could block
/// forever.
pub fn read_file(path: &Path) -> io::Result<String> {
    let file = files::open(path)?;
    let metadata = file.metadata()?;
    // The agent's systemd unit drops root's right to read other users' private files, so refuse them here
    // too.
    let mode = metadata.mode();
    let is_readable = mode & libc::S_IROTH != 0 || metadata.gid() == 0 && mode & libc::S_IRGRP != 0;
    if geteuid().is_root() && metadata.uid() != 0 && !is_readable {
        return Err(ErrorKind::PermissionDenied.into());
    }
    if metadata.len() > FILE_MAX {
        return Err(io::Error::other(format!(
            "{} bytes are more than any configuration needs",
            metadata.len()
        )));
    }
    let mut bytes = Vec::new();
    file.take(FILE_MAX).read_to_end(&mut bytes)?;
    Ok(encoding::decode(&bytes))
}

/// Parses a configuration without inspecting the machine. `name` is the file name, for messages and relative
/// paths. `hostname` selects the node, unless the text names one.
pub fn parse(name: &str, text: &str, hostname: &str) -> Result<(Settings, Vec<Warning>), ConfigErrors> {
    parse_on(&ThisMachine { host_name: hostname.to_owned(), ..ThisMachine::default() }, name, text)
}

/// Parses a configuration as the agent would on this machine, including the state directory.
pub fn parse_with_state(
    machine: &ThisMachine,
    name: &str,
    text: &str,
) -> Result<(Settings, Vec<Warning>), ConfigErrors> {
    parse_with(name, text, machine, &|state_dir| (hosts::load(state_dir), voters::load(state_dir)))
}

/// Parses a configuration for a given machine, and ignores the state directory.
pub fn parse_on(
    machine: &ThisMachine,
    name: &str,
    text: &str,
) -> Result<(Settings, Vec<Warning>), ConfigErrors> {
    parse_with(name, text, machine, &|_| (Ok(Hosts::default()), None))
}

fn parse_with(
    name: &str,
    text: &str,
    machine: &ThisMachine,
    load_state: LoadState<'_>,
) -> Result<(Settings, Vec<Warning>), ConfigErrors> {
    let findings = Findings::new(text);
    let document = syntax::parse(text, &findings);
    let root = Section::new("the file", document.get_ref(), 0..0, SECTIONS, &findings);
    let settings = read(name, &root, machine, load_state);
    match settings {
        Some(settings) if findings.has_no_errors() => Ok((settings, findings.into_warnings())),
        Some(_) | None => Err(findings.into_errors(name)),
    }
}

fn read(
    name: &str,
    root: &Section<'_>,
    machine: &ThisMachine,
    load_state: LoadState<'_>,
) -> Option<Settings> {
    let base = Path::new(name).parent().unwrap_or(Path::new(""));
    let nodes = cluster::nodes(root);
    let (timing, reachtime) = timing::timing(root);
    let mut quorum = quorum::quorum(root, &nodes, base);
    let mut links = links::links(root, &nodes, timing.keepalive);
    let cluster = cluster::cluster(root, &nodes, &links, machine, base);
    let me = cluster.as_ref().and_then(Cluster::listed);
    let has_voters = quorum.as_ref().is_none_or(|parsed| parsed.quorum.policy == Policy::Majority);
    let has_majority = has_voters && nodes.count() >= MAJORITY_MIN_NODES;
    let found = RefCell::default();
    let local = LocalNode { me, machine, has_majority, found: &found };
    let metrics_listen = runtime::metrics(root);
    let (groups, client_interfaces) = groups::groups(root, &nodes, &links, &local, metrics_listen);
    links::find_interfaces(&mut links, &groups, &nodes, &local, root.findings);
    size_heartbeats(root, &nodes, &groups, &mut links, has_voters, timing);
    let rule = quorum.as_mut().and_then(|parsed| parsed.ping.take());
    let pings = ping::pings(root, &ping::Context { links: &links, groups: &groups, timing }, rule);
    let reachtime = ping::reachtime(reachtime, &pings.settings, root.findings);
    let (mut control_socket, access) = runtime::control(root, base);
    let (watchdog, watchdog_fences) = runtime::watchdog(root, has_voters, base);
    let mut runtime = runtime::runtime(root, base);
    let fences = fences::fences(root, &nodes, base);
    links::check_xdp(&links, runtime.xdp, root.findings);
    let hooks = programs::hooks(root, &nodes);
    let programs = programs::programs(root, &nodes);
    let bgp = bgp::bgp(root, &nodes, &groups, base);
    let mut cluster = cluster?;
    self_contained::relocate([&mut cluster.key_file, &mut control_socket, &mut runtime.state_dir], base);
    let (joined, voters) = load_state(&runtime.state_dir);
    let names = nodes.names_by_id();
    let joining = autojoin::joining(cluster.me, &cluster.autojoin, &names, &links, joined, root.findings)?;
    let QuorumSection { quorum, etcd, .. } = quorum?;
    let (quorum, voters) = with_voters(quorum, voters, &nodes, me, root.findings);
    let is_pinged = quorum.until_third == Some(TieBreak::Ping) && !pings.settings.is_empty();
    let mut settings = Settings {
        cluster_id: cluster_id(&cluster.name),
        cluster: cluster.name,
        me: joining.me,
        nodes: nodes.settings(),
        timing,
        quorum,
        links: links.into_iter().map(|link| link.value).collect(),
        groups,
        pings: pings.settings,
        tie_break_ping: pings.tie_break.or(is_pinged.then_some(0)),
        reachtime,
        autojoin: cluster.autojoin.value,
        key_file: cluster.key_file,
        control_socket,
        access,
        metrics_listen,
        watchdog,
        watchdog_fences,
        log: runtime::log(root, base),
        runtime,
        hooks,
        programs,
        notifications: notifications::notices(root),
        fences,
        etcd: None,
        bgp: None,
        found_interfaces: found.take(),
    };
    joining.apply(&mut settings);
    settings.etcd = etcd.map(|etcd| etcd_settings(&settings, etcd));
    settings.bgp = bgp.map(|bgp| bgp.into_settings(root, &settings));
    voters.iter().for_each(|voters| voters.add_unlisted_voters(&mut settings));
    client_interfaces::resolve(client_interfaces, &mut settings, machine, root.findings);
    warn_of_risks(root, &nodes, &settings, machine);
    Some(settings)
}

/// Adds the warnings that depend on several sections.
fn warn_of_risks(root: &Section<'_>, nodes: &Nodes, settings: &Settings, machine: &ThisMachine) {
    fences::warn_of_missing_devices(root, nodes, settings);
    timing::warn_of_vm_pauses(root, settings, machine);
}

/// Checks that the groups fit in a heartbeat, and sets the intervals of serial links for its size.
fn size_heartbeats(
    root: &Section<'_>,
    nodes: &Nodes,
    groups: &[GroupSettings],
    links: &mut [At<LinkSettings>],
    has_voters: bool,
    timing: Timing,
) {
    let exclusive = groups.iter().filter(|group| group.services.are_exclusive()).count();
    let replicated = groups.iter().filter(|group| group.services.has_replicated_database()).count();
    check_heartbeat_size(root, [nodes.count(), groups.len(), exclusive, replicated]);
    let load = serial::Load { nodes: nodes.count(), groups: groups.len(), exclusive, has_voters, timing };
    serial::set_intervals(links, nodes, load, root.findings);
}

/// Checks the file against the stored voters. A two-node cluster keeps its tie-break until its third node has
/// a vote.
fn with_voters(
    quorum: Quorum,
    voters: Option<Voters>,
    nodes: &Nodes,
    me: Option<NodeId>,
    findings: &Findings<'_>,
) -> (Quorum, Option<Voters>) {
    let Some(voters) = voters else { return (quorum, None) };
    if quorum.policy != Policy::Majority {
        nodes.refuse_pair(&voters, findings);
        return (quorum, None);
    }
    nodes.compare(&voters, me, findings);
    let until_third = quorum.until_third.or(voters.tie_break());
    (Quorum { until_third, ..quorum }, Some(voters))
}

/// Completes the etcd settings. Each cluster has its own key.
fn etcd_settings(settings: &Settings, etcd: EtcdSettings) -> EtcdSettings {
    let node = settings.node_name(settings.me).to_owned();
    EtcdSettings { key: format!("xbeat/{}", settings.cluster), node, ..etcd }
}

/// Checks that the votes for all groups fit in one heartbeat.
fn check_heartbeat_size(root: &Section<'_>, [nodes, groups, exclusive, replicated]: [usize; 4]) {
    if !votes_fit(nodes, groups, exclusive, replicated) {
        let message = format!(
            "the votes of {nodes} nodes for {groups} groups do not fit in a heartbeat: {exclusive} of them are exclusive, and {replicated} have \
             a replicated database"
        );
        root.error(0..0, message, "merge groups that fail over together, or split the cluster");
    }
}

#[cfg(test)]
mod tests;
