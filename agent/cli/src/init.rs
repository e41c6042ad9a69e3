//! `xbeat init`: creates a cluster. The nodes and virtual IPs come from the command line, and everything else
//! is detected on this machine.

use std::collections::BTreeMap;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::Path;

use agent_common::KeyId;
use agent_common::beat::NAME_MAX;
use agent_config::keys::generate::KeygenError;
use agent_config::keys::{self, generate};
use agent_config::machine::{self, ThisMachine};
use agent_config::reader::{self, ConfigErrors, KEY_FILE};
use agent_config::receive_mode;
use agent_config::settings::Settings;
use agent_config::setup::{self, Files, Plan, PlannedBgp, PlannedGroup, PlannedNode, TimingProfile};
use agent_config::{value, voters};
use agent_core::config::Policy;
use agent_kernel::net::{gateway, link};
use clap::Args;
use zeroize::Zeroizing;

use crate::additions::Additions;
use crate::bootstrap::{self, BootstrapArgs};
use crate::check::witness::has_realtime;
use crate::keygen;
use crate::print::{self, Exit, Failure};

const EXAMPLE: &str = "xbeat init alpha beta --witness gamma --address 10.0.0.100/24";
const DEFAULT_GROUP: &str = "web";

#[derive(Debug, Args)]
pub(super) struct InitArgs {
    /// Nodes that may serve, in order of preference: NAME or NAME=ADDRESS. If none are given, the existing
    /// configuration is used
    #[arg(value_name = "NODE", value_parser = parse_node, requires = "addresses")]
    nodes: Vec<NamedNode>,
    /// A node that only votes; it prevents split brain
    #[arg(long, value_name = "NODE", value_parser = parse_node, requires = "nodes")]
    witness: Option<NamedNode>,
    /// A virtual IP, such as 10.0.0.100/24 for the group `web`, or nfs=10.0.0.100/24 for the group `nfs`; may
    /// be repeated
    #[arg(long = "address", value_name = "[GROUP=]ADDRESS", value_parser = parse_vip, requires = "nodes")]
    addresses: Vec<GroupVip>,
    /// Name of the cluster [default: the names of the nodes]
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// UDP port of the heartbeats [default: 694]
    #[arg(long)]
    port: Option<u16>,
    /// Tie-breaker for two nodes without a witness: the host that a node must reach to take over [default:
    /// the gateway]
    #[arg(long, value_name = "ADDRESS")]
    ping: Option<IpAddr>,
    /// Announce the virtual IPs with BGP from this AS, for nodes in different subnets
    #[arg(long, value_name = "NUMBER", requires_all = ["nodes", "routers"])]
    bgp_as: Option<u32>,
    /// A BGP router of one node, such as alpha=10.1.0.1, or of all nodes; may be repeated
    #[arg(long = "router", value_name = "[NODE=]ADDRESS", requires = "bgp_as")]
    routers: Vec<String>,
    /// Let this node serve alone until the others join; only for a new cluster
    #[arg(long)]
    alone: bool,
    #[command(flatten)]
    begin: BootstrapArgs,
}

#[derive(Debug, thiserror::Error)]
enum ArgumentError {
    #[error("`{0}` is not an IP address")]
    NodeAddress(String),
    #[error("`{0}` cannot be the name of a group: use up to 63 letters and digits")]
    GroupName(String),
    #[error("{0}")]
    Vip(&'static str),
}

#[derive(Clone, Debug)]
struct NamedNode {
    name: String,
    /// `None` if the name must be resolved.
    address: Option<IpAddr>,
}

fn parse_node(text: &str) -> Result<NamedNode, ArgumentError> {
    let (name, address) = text.split_once('=').map_or((text, None), |(name, address)| (name, Some(address)));
    let parse = |address: &str| address.parse().map_err(|_| ArgumentError::NodeAddress(address.to_owned()));
    Ok(NamedNode { name: name.to_owned(), address: address.map(parse).transpose()? })
}

/// A virtual IP and its group.
#[derive(Clone, Debug)]
struct GroupVip {
    group: String,
    address: String,
}

fn parse_vip(text: &str) -> Result<GroupVip, ArgumentError> {
    let (group, address) = text.split_once('=').unwrap_or((DEFAULT_GROUP, text));
    if !value::is_name(group) {
        return Err(ArgumentError::GroupName(group.to_owned()));
    }
    let address = value::netmask_to_cidr(address).unwrap_or_else(|| address.to_owned());
    value::prefixed(&address).map_err(ArgumentError::Vip)?;
    Ok(GroupVip { group: group.to_owned(), address })
}

pub(super) fn init(path: &Path, args: &InitArgs) -> Result<Exit, Failure> {
    if args.nodes.is_empty() && !path.exists() {
        return Err(Failure::new(Exit::Usage, format!("give the nodes and a virtual IP, as in `{EXAMPLE}`")));
    }
    let machine = ThisMachine::read()?;
    if args.nodes.is_empty() {
        write_key(path, args, &machine)?;
    } else {
        write_files(path, args, &machine)?;
    }
    let (settings, _) = agent_config::load(path)?;
    let config = reader::read_file(path)?;
    let keys = keys::read(&settings.key_file)?;
    bootstrap::start(path)?;
    let others = settings.listed_ids().filter(|id| *id != settings.me).map(|id| settings.node_name(id));
    let others = others.collect::<Vec<_>>().join(" and ");
    if !others.is_empty() {
        print::err(&format!(
            "Run `xbeat join` on {others}, and paste this token there. It contains the key of the cluster: keep it secret.\n\n"
        ));
        print::out(&setup::pack(&Files { config, keys }))?;
        print::err("\n");
    }
    bootstrap::wait(path, &args.begin, args.alone)
}

/// Generates the key file for a configuration that the operator has written, unless it exists.
fn write_key(path: &Path, args: &InitArgs, machine: &ThisMachine) -> Result<(), Failure> {
    let (settings, _) = agent_config::load(path)?;
    let starts_alone = args.alone && should_start_alone(&settings)?;
    if settings.key_file.exists() {
        return Ok(());
    }
    Additions::new(&settings, None).check_neighbours()?;
    let config = reader::read_file(path)?;
    bootstrap::write(path, &Files { config, keys: key_text(&settings)? }, &args.begin, machine, &settings)?;
    if starts_alone { make_sole_voter(&settings) } else { Ok(()) }
}

/// Returns whether this node gets the only vote. That requires a new key: with an existing one, it could
/// start a second cluster next to the one that it belonged to.
fn should_start_alone(settings: &Settings) -> Result<bool, Failure> {
    let refused = |exit, text: String| Err(Failure::new(exit, text));
    if settings.quorum.policy != Policy::Majority {
        let text = "--alone needs three nodes, or two and a witness: two nodes alone do not vote";
        return refused(Exit::Usage, text.to_owned());
    }
    if settings.is_witness() {
        let text = "this node is a witness and never serves: run `xbeat init --alone` on another one";
        return refused(Exit::Usage, text.to_owned());
    }
    let keys = &settings.key_file;
    let voters = settings.runtime.state_dir.join(voters::FILE);
    match (keys.exists(), voters.exists()) {
        (false, false) => Ok(true),
        // An earlier run has already created the cluster.
        (true, true) => Ok(false),
        (true, false) => refused(
            Exit::Failed,
            format!(
                "{} already exists, so this cluster may be running elsewhere: --alone is only for a new one. Start this node without it; or, if no node of the cluster runs, remove that file first",
                keys.display()
            ),
        ),
        (false, true) => refused(
            Exit::Failed,
            format!(
                "this node has been in a cluster before: copy {} from another node. For a new cluster remove {} first",
                keys.display(),
                voters.display()
            ),
        ),
    }
}

fn make_sole_voter(settings: &Settings) -> Result<(), Failure> {
    voters::bootstrap(settings).map_err(|error| {
        let Failure { exit, text, .. } = Failure::from_error(&error);
        let state_dir = settings.runtime.state_dir.display();
        let keys = settings.key_file.display();
        let text =
            format!("cannot write to {state_dir}: {}. Fix that, remove {keys}, and run this again", &*text);
        Failure::new(exit, text)
    })
}

/// Returns the text of the existing key file, or of a new one.
fn key_text(settings: &Settings) -> Result<Zeroizing<String>, Failure> {
    if settings.key_file.exists() {
        return keys::read(&settings.key_file).map_err(|error| Failure::from_error(&error));
    }
    let id = KeyId::new(1).ok_or_else(|| keygen::failure(&KeygenError::Full))?;
    generate::text(id).map_err(|error| keygen::failure(&error))
}

/// Writes the configuration and a key.
fn write_files(path: &Path, args: &InitArgs, machine: &ThisMachine) -> Result<(), Failure> {
    let mut plan = plan(path, args, machine)?;
    let read = |plan: &Plan| reader::parse_with_state(machine, &path.display().to_string(), &plan.toml());
    let (draft, _) = read(&plan).map_err(wrong_arguments)?;
    let dedicated = draft.link_interfaces().into_iter().find(|name| {
        receive_mode::is_dedicated(&draft, name, machine)
            && link::driver(name).is_some_and(|driver| receive_mode::runs_xdp(&driver))
    });
    plan.has_native_xdp = dedicated.is_some();
    for (planned, group) in plan.groups.iter_mut().zip(&draft.groups) {
        let lacks_link = group.client_interfaces.iter().any(|name| !draft.do_heartbeats_decide(name));
        planned.gateway_probe = draft.nodes.len() == 2 || lacks_link;
    }
    plan.profile = match has_realtime(&draft) {
        false => TimingProfile::Shared,
        true if machine.is_virtual => TimingProfile::Virtual,
        true => TimingProfile::Realtime,
    };
    let (settings, warnings) = read(&plan).map_err(wrong_arguments)?;
    let starts_alone = args.alone && should_start_alone(&settings)?;
    // In an existing cluster the VIPs are legitimately in use.
    if !path.exists() || starts_alone {
        Additions::new(&settings, None).check_neighbours()?;
    }
    let files = Files { config: plan.toml(), keys: key_text(&settings)? };
    bootstrap::write(path, &files, &args.begin, machine, &settings)?;
    if starts_alone {
        make_sole_voter(&settings)?;
    }
    if let Some(name) = dedicated {
        print::err(&format!(
            "Note: {name} carries only heartbeats, so its [[link]] has xdp = \"native\"; the agent's start and stop may reset that link\n"
        ));
    }
    warnings.iter().for_each(|warning| print::err(&format!("Note: {}; {}\n", warning.message, warning.help)));
    Ok(())
}

fn plan(path: &Path, args: &InitArgs, machine: &ThisMachine) -> Result<Plan, Failure> {
    let nodes = planned_nodes(args, machine)?;
    let names: Vec<&str> = args.nodes.iter().map(|node| node.name.as_str()).collect();
    Ok(Plan {
        cluster: args.cluster.clone().unwrap_or_else(|| names.join("-").chars().take(NAME_MAX).collect()),
        key_file: (path.parent() != Path::new(KEY_FILE).parent()).then(|| "keys.toml".to_owned()),
        tie_break: if nodes.len() == 2 { Some(tie_break(args, &nodes, machine)?) } else { None },
        nodes,
        port: args.port,
        groups: planned_groups(args, machine),
        bgp: args.bgp_as.map(|asn| planned_bgp(asn, args)).transpose()?,
        profile: TimingProfile::Realtime,
        has_native_xdp: false,
    })
}

/// Returns the nodes in command-line order, each with the address at which the others reach it.
fn planned_nodes(args: &InitArgs, machine: &ThisMachine) -> Result<Vec<PlannedNode>, Failure> {
    let named: Vec<&NamedNode> = args.nodes.iter().chain(&args.witness).collect();
    let found: Vec<Vec<IpAddr>> = named.iter().map(|node| node.resolve()).collect();
    let me = own_index(&named, &found, machine)?;
    let all = || named.iter().zip(&found).enumerate();
    let Some((_, (other, addresses))) = all().find(|(index, _)| *index != me) else {
        return Err(usage_error(format!("a cluster needs at least two nodes, as in `{EXAMPLE}`")));
    };
    let peer = first_address(other, addresses)?;
    let mut nodes = Vec::new();
    for (index, (node, addresses)) in all() {
        let address = if index == me { own_address(node, peer)? } else { first_address(node, addresses)? };
        nodes.push(PlannedNode { name: node.name.clone(), address, witness: index >= args.nodes.len() });
    }
    Ok(nodes)
}

/// Returns the groups in command-line order.
fn planned_groups(args: &InitArgs, machine: &ThisMachine) -> Vec<PlannedGroup> {
    let mut groups: Vec<PlannedGroup> = Vec::new();
    for GroupVip { group: name, address } in &args.addresses {
        let address = if args.bgp_as.is_some() { address.clone() } else { with_prefix(address, machine) };
        match groups.iter_mut().find(|group| group.name == *name) {
            Some(group) => group.addresses.push(address),
            None => groups.push(PlannedGroup {
                name: name.clone(),
                addresses: vec![address],
                gateway_probe: false,
            }),
        }
    }
    groups
}

fn planned_bgp(asn: u32, args: &InitArgs) -> Result<PlannedBgp, Failure> {
    let mut routers: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for router in &args.routers {
        let (nodes, address) = match router.split_once('=') {
            Some((node, address)) => (vec![node], address),
            None => (args.nodes.iter().map(|node| node.name.as_str()).collect(), router.as_str()),
        };
        for node in nodes {
            routers.entry(node.to_owned()).or_default().push(address.to_owned());
        }
    }
    if let Some(NamedNode { name, .. }) = args.nodes.iter().find(|node| !routers.contains_key(&node.name)) {
        return Err(usage_error(format!("{name} has no BGP router: add --router {name}=ADDRESS")));
    }
    Ok(PlannedBgp { asn, routers })
}

fn first_address(node: &NamedNode, found: &[IpAddr]) -> Result<IpAddr, Failure> {
    let name = &node.name;
    found.first().copied().ok_or_else(|| {
        usage_error(format!(
            "the address of {name} is unknown: write it as {name}=10.0.0.2, or add it to /etc/hosts"
        ))
    })
}

/// Returns the address from the command line, or else the source address of the route to `peer`.
fn own_address(node: &NamedNode, peer: IpAddr) -> Result<IpAddr, Failure> {
    match node.address {
        Some(address) => Ok(address),
        None => machine::source_towards(peer)
            .map_err(|error| usage_error(format!("this machine does not reach {peer}: {error}"))),
    }
}

/// Returns the index of this machine among the nodes: by host name, or else by a local address.
fn own_index(named: &[&NamedNode], found: &[Vec<IpAddr>], machine: &ThisMachine) -> Result<usize, Failure> {
    let short = |name: &str| name.split('.').next().unwrap_or_default().to_lowercase();
    let own_name = short(&machine.host_name);
    let is_local = |address: &IpAddr| machine.interface_of(*address).is_some();
    let by_name = named.iter().position(|node| short(&node.name) == own_name);
    by_name.or_else(|| found.iter().position(|addresses| addresses.iter().any(is_local))).ok_or_else(|| {
        usage_error(format!(
            "this machine is none of these nodes: it is called {} and has {}. Run this on a node, or give its address as \
             NAME=ADDRESS",
            machine.host_name,
            bootstrap::describe_networks(machine)
        ))
    })
}

/// Adds the prefix length of the matching local subnet to a VIP that has none.
fn with_prefix(address: &str, machine: &ThisMachine) -> String {
    if address.contains('/') {
        return address.to_owned();
    }
    let network = value::prefixed(address).ok().and_then(|(ip, _)| machine.interface_for_subnet(ip));
    network.map_or_else(|| address.to_owned(), |(_, prefix)| format!("{address}/{prefix}"))
}

fn usage_error(text: String) -> Failure {
    Failure::new(Exit::Usage, text)
}

impl NamedNode {
    /// Returns the node's addresses, IPv4 first. The list is empty if the name cannot be resolved.
    fn resolve(&self) -> Vec<IpAddr> {
        if let Some(address) = self.address {
            return vec![address];
        }
        let found = (self.name.as_str(), 0).to_socket_addrs().into_iter().flatten().map(|found| found.ip());
        // Debian gives a machine's own name the address 127.0.1.1.
        let mut addresses: Vec<IpAddr> = found.filter(|address| !address.is_loopback()).collect();
        addresses.sort_by_key(IpAddr::is_ipv6);
        addresses
    }
}

fn tie_break(args: &InitArgs, nodes: &[PlannedNode], machine: &ThisMachine) -> Result<IpAddr, Failure> {
    let spans_racks = args.bgp_as.is_some()
        && nodes.iter().any(|node| machine.interface_for_subnet(node.address).is_none());
    if spans_racks && args.ping.is_none() {
        let text = "two nodes in different subnets need a tie-breaker outside both, because a gateway fails with its rack: name \
                    a third machine with --witness, or a host such as the spine with --ping";
        return Err(Failure::new(Exit::Usage, text));
    }
    if let Some(host) = args.ping {
        return Ok(host);
    }
    let network = nodes.iter().find_map(|node| machine.interface_for_subnet(node.address));
    let gateway = gateway::default_gateway(network.map(|(interface, _)| interface));
    gateway?.ok_or_else(|| {
        let text = "two nodes alone need a host that both can ping, and this machine has no gateway: name a third machine with \
                    --witness, or such a host with --ping";
        Failure::new(Exit::Usage, text)
    })
}

/// Reports errors in the generated configuration as usage errors, without line numbers: they come from the
/// arguments.
fn wrong_arguments(errors: ConfigErrors) -> Failure {
    let ConfigErrors::Invalid(invalid) = errors else { return errors.into() };
    let lines: Vec<String> =
        invalid.errors.iter().map(|error| format!("{}; {}", error.message, error.help)).collect();
    Failure::new(Exit::Usage, lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use clap::{Command, FromArgMatches as _};

    use super::*;

    fn plan_on_alpha(line: &str) -> Result<Plan, Failure> {
        let matches = InitArgs::augment_args(Command::new("init")).get_matches_from(line.split_whitespace());
        let uplink =
            machine::Interface { name: "eth0".to_owned(), addresses: vec![([10, 1, 0, 2].into(), 24)] };
        let machine =
            ThisMachine { host_name: "alpha".to_owned(), interfaces: vec![uplink], ..ThisMachine::default() };
        plan(Path::new("xbeat.toml"), &InitArgs::from_arg_matches(&matches).unwrap(), &machine)
    }

    #[test]
    fn a_pair_in_two_racks_needs_a_tie_breaker_and_a_router_each() {
        let pair =
            "init alpha=10.1.0.2 beta=10.2.0.2 --address 192.0.2.10 --bgp-as 1 --router alpha=10.1.0.1";
        let options = ["--router beta=10.2.0.1", "--ping 10.0.0.1"];
        for (option, expected) in options.into_iter().zip(["outside both", "add --router beta=ADDRESS"]) {
            let failure = plan_on_alpha(&format!("{pair} {option}")).err().unwrap();
            assert!(failure.text.contains(expected), "{failure:?}");
        }
        let plan = plan_on_alpha(&format!("{pair} {}", options.join(" "))).unwrap();
        assert_eq!(plan.tie_break, Some([10, 0, 0, 1].into()));
    }

    #[test]
    fn bgp_options_give_each_node_its_routers_and_make_the_addresses_routed() {
        let line = "init alpha=10.1.0.2 beta=10.2.0.2 --witness gamma=10.3.0.2 --address 192.0.2.10 --bgp-as 65100 \
                    --router alpha=10.1.0.1 --router beta=fe80::1%eth0 --router 10.9.0.1";
        let text = plan_on_alpha(line).unwrap().toml();
        for (node, expected) in
            [("alpha", "10.1.0.1 10.9.0.1"), ("beta", "fe80::1%eth0 10.9.0.1"), ("gamma", "")]
        {
            let (settings, _) = agent_config::parse("xbeat.toml", &text, node).unwrap();
            assert!(settings.groups[0].is_routed());
            let routers: Vec<String> =
                settings.bgp.unwrap().routers.iter().map(ToString::to_string).collect();
            assert_eq!(routers.join(" "), expected);
        }
    }
}
