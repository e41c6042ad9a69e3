//! Parses `[bgp]`: the routers to which each node announces its routed virtual IPs.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use agent_common::NodeId;

use crate::bgp::{BgpSettings, DEFAULT_PORT, RouterSettings};
use crate::reader::cluster::{Nodes, path};
use crate::reader::section::{At, ListItem, Section};
use crate::settings::{GroupSettings, Settings};
use crate::value;

const KEYS: &[&str] = &[
    "as",
    "routers",
    "router_id",
    "hold_time",
    "bid_time",
    "grace",
    "prepend",
    "communities",
    "password_file",
];
const ROUTER_KEYS: &[&str] = &["address", "port", "as", "source", "next_hop", "password_file"];
const ROUTERS_EXAMPLE: &str = "{ alpha = [\"10.1.0.1\"], beta = [\"10.2.0.1\"] }";

const ROUTERS_MAX: usize = 8;
const COMMUNITIES_MAX: usize = 32;
/// AS 0 (RFC 7607) and the last AS number (RFC 7300) are reserved.
const ASN_MAX: u64 = u32::MAX as u64 - 1;
/// The placeholder for a 4-byte AS number (RFC 6793).
const AS_TRANS: u64 = 23_456;
const DEFAULT_HOLD_TIME: Duration = Duration::from_secs(9);
/// RFC 4271, section 4.2.
const HOLD_TIME_MIN: Duration = Duration::from_secs(3);
const INTERVAL_MAX: Duration = Duration::from_secs(600);
/// Longer than the default hold times between routers: 240 s in BIRD, and 180 s in FRR.
const DEFAULT_BID_TIME: Duration = Duration::from_secs(600);
const BID_TIME_MAX: Duration = Duration::from_secs(3600);
/// Long enough to reconnect after a router has reset the session.
const DEFAULT_GRACE: Duration = Duration::from_secs(2);
/// In a five-stage Clos network, a route gains four hops on its way to the previous holder's rack.
const DEFAULT_PREPEND: u64 = 5;
/// Keeps the longest path below 50 hops, a common limit of routers' filters.
const PREPEND_MAX: u64 = 12;
/// RFC 1997.
const WELL_KNOWN_COMMUNITIES: [(&str, u32); 3] =
    [("no-export", 0xFFFF_FF01), ("no-advertise", 0xFFFF_FF02), ("no-export-subconfed", 0xFFFF_FF03)];

/// The section, with the values of all nodes.
pub(super) struct BgpSection {
    asns: BTreeMap<NodeId, u32>,
    router_ids: BTreeMap<NodeId, Ipv4Addr>,
    routers: BTreeMap<NodeId, Vec<RouterSettings>>,
    /// The values that are the same for all nodes.
    common: BgpSettings,
}

impl BgpSection {
    /// Warns if a pair's tie-breaker is a router that only one node has. If that rack is cut off, its node
    /// keeps the groups.
    fn warn_of_tie_breaker_in_rack(&self, root: &Section<'_>, settings: &Settings) {
        let ping = settings.tie_break_ping.and_then(|index| settings.pings.get(index));
        for address in ping.iter().flat_map(|ping| &ping.targets).map(|target| target.address) {
            let mut users = self
                .routers
                .iter()
                .filter(|(_, routers)| routers.iter().any(|router| router.address == Some(address)));
            if let (Some((node, _)), None) = (users.next(), users.next()) {
                let name = settings.node_name(*node);
                let message = format!(
                    "the tie-breaker {address} is the router of `{name}`, which keeps serving if its rack is cut off"
                );
                root.warn(
                    root.key_span("ping"),
                    message,
                    "ping a host outside both racks, such as the spine, or add a witness",
                );
            }
        }
    }

    /// Selects the values of the local node.
    pub(super) fn into_settings(mut self, root: &Section<'_>, settings: &Settings) -> BgpSettings {
        self.warn_of_tie_breaker_in_rack(root, settings);
        let me = settings.me;
        BgpSettings {
            asn: self.asns.remove(&me).unwrap_or_default(),
            router_id: self.router_ids.remove(&me).unwrap_or_else(|| default_router_id(settings)),
            routers: self.routers.remove(&me).unwrap_or_default(),
            ..self.common
        }
    }
}

/// Returns the node's first IPv4 address. Without one, any nonzero number will do (RFC 6286), but older
/// routers require that it looks like a unicast address.
fn default_router_id(settings: &Settings) -> Ipv4Addr {
    let networks = settings.links.iter().filter_map(|link| link.network());
    for address in networks.filter_map(|network| network.cast.address_of(settings.me)) {
        if let IpAddr::V4(address) = address {
            return address;
        }
    }
    let [high, low, ..] = settings.cluster_id.to_be_bytes();
    Ipv4Addr::new(10, high, low, settings.me.raw() + 1)
}

pub(super) fn bgp(
    root: &Section<'_>,
    nodes: &Nodes,
    groups: &[GroupSettings],
    base: &Path,
) -> Option<BgpSection> {
    let section = root.table("bgp", "[bgp]", KEYS)?;
    section.require("as", "[bgp] lacks `as`", "add as = 65100, the AS number of the nodes");
    section.require("routers", "[bgp] lacks `routers`", format!("add routers = {ROUTERS_EXAMPLE}"));
    let reader = RouterReader { password_file: password_file(&section, base), groups, base };
    let prepend = section.integer("prepend", 0..=PREPEND_MAX).map_or(DEFAULT_PREPEND, |at| at.value);
    let mut common = BgpSettings {
        asn: 0,
        router_id: Ipv4Addr::UNSPECIFIED,
        routers: Vec::new(),
        hold_time: hold_time(&section),
        bid_time: section
            .duration("bid_time", Duration::ZERO..=BID_TIME_MAX)
            .map_or(DEFAULT_BID_TIME, |at| at.value),
        grace: section.duration("grace", Duration::ZERO..=INTERVAL_MAX).map_or(DEFAULT_GRACE, |at| at.value),
        prepend: u8::try_from(prepend).unwrap_or_default(),
        communities: Vec::new(),
        large_communities: Vec::new(),
    };
    read_communities(&section, &mut common);
    let parsed = BgpSection {
        asns: per_node(&section, "as", nodes, asn),
        router_ids: per_node(&section, "router_id", nodes, router_id),
        routers: per_node(&section, "routers", nodes, |table, key| reader.list(table, key)),
        common,
    };
    // After an error, a value may be missing only because it is invalid.
    if section.findings.has_no_errors() {
        check_nodes(&section, &parsed, nodes, groups);
    }
    Some(parsed)
}

/// Reads a key that has either one value for all nodes, or a table with a value for each.
fn per_node<T: Clone>(
    section: &Section<'_>,
    key: &'static str,
    nodes: &Nodes,
    read: impl Fn(&Section<'_>, &str) -> Option<T>,
) -> BTreeMap<NodeId, T> {
    let Some(table) = section.is_table(key).then(|| section.map(key, "")).flatten() else {
        let value = read(section, key);
        return nodes.non_witnesses().into_iter().filter_map(|node| Some((node, value.clone()?))).collect();
    };
    let mut values = BTreeMap::new();
    for At { value: node, span } in nodes.in_list(section, key, table.keys().collect(), &nodes.names()) {
        let name = nodes.name(node);
        if nodes.is_witness(node) {
            section.warn(span, format!("`{name}` is a witness, and has no BGP sessions"), "remove it here");
        } else if let Some(value) = read(&table, name) {
            values.insert(node, value);
        }
    }
    values
}

/// Checks that each node has the values that it needs.
fn check_nodes(section: &Section<'_>, parsed: &BgpSection, nodes: &Nodes, groups: &[GroupSettings]) {
    for node in nodes.non_witnesses() {
        let name = nodes.name(node);
        let has_routers = parsed.routers.get(&node).is_some_and(|routers| !routers.is_empty());
        let routed = groups.iter().find(|group| group.is_routed() && group.prefer.contains(&node));
        if has_routers && !parsed.asns.contains_key(&node) {
            let message = format!("`as` lacks node `{name}`");
            section.error(section.key_span("as"), message, format!("add {name} = 65100"));
        }
        if let Some(group) = routed.filter(|_| !has_routers) {
            let message = format!("`{name}` has no router, so it cannot announce group `{}`", group.name);
            let help = format!("add {name} = [\"10.1.0.1\"], or leave the node out of the group's `prefer`");
            section.error(section.key_span("routers"), message, help);
        }
    }
    let has_several_asns = parsed.asns.values().min() != parsed.asns.values().max();
    if parsed.common.prepend == 0 && has_several_asns {
        let message = "with `prepend = 0` and different AS numbers, clients may keep using a failed node's route: by default, routers compare the MEDs of one AS only";
        section.warn(
            section.key_span("prepend"),
            message,
            "remove `prepend`, or give all nodes the same `as`",
        );
    }
    let ids: Vec<&Ipv4Addr> = parsed.router_ids.values().collect();
    if let Some((_, id)) = ids.iter().enumerate().find(|(index, id)| ids[..*index].contains(id)) {
        let help = "write one for each node, as in router_id = { alpha = \"10.1.0.2\", beta = \"10.2.0.2\" }";
        section.error(section.key_span("router_id"), format!("two nodes have the router ID {id}"), help);
    }
}

fn asn(section: &Section<'_>, key: &str) -> Option<u32> {
    let written = section.integer(key, 1..=ASN_MAX)?;
    if written.value == AS_TRANS {
        let message = format!("AS {AS_TRANS} is only a placeholder for 4-byte AS numbers");
        section.error(written.span, message, "write the real AS number");
    }
    u32::try_from(written.value).ok()
}

fn router_id(section: &Section<'_>, key: &str) -> Option<Ipv4Addr> {
    let written = section.string(key, "10.1.0.2")?;
    let id = written.value.parse().ok().filter(|id: &Ipv4Addr| !id.is_unspecified());
    if id.is_none() {
        let message = format!("\"{}\" is not a router ID", written.value);
        section.error(written.span, message, "write it like an IPv4 address, such as \"10.1.0.2\"");
    }
    id
}

fn hold_time(section: &Section<'_>) -> Duration {
    let Some(written) = section.duration("hold_time", HOLD_TIME_MIN..=INTERVAL_MAX) else {
        return DEFAULT_HOLD_TIME;
    };
    if written.value.subsec_nanos() != 0 {
        section.error(written.span, "BGP counts `hold_time` in whole seconds", "write hold_time = \"9s\"");
    }
    written.value
}

fn password_file(section: &Section<'_>, base: &Path) -> Option<PathBuf> {
    section.has("password_file").then(|| path(section, "password_file", "/etc/xbeat/bgp-password", base))
}

fn read_communities(section: &Section<'_>, settings: &mut BgpSettings) {
    let Some(list) = section.string_or_list("communities", "\"65000:1\"") else { return };
    if list.value.len() > COMMUNITIES_MAX {
        let message = format!("there are {} communities", list.value.len());
        section.error(list.span, message, format!("leave at most {COMMUNITIES_MAX}"));
    }
    for At { value: text, span } in list.value {
        let numbers: Vec<Option<u32>> = text.split(':').map(|number| number.parse().ok()).collect();
        let well_known = WELL_KNOWN_COMMUNITIES.iter().find(|(name, _)| *name == text);
        match (well_known, numbers.as_slice()) {
            (Some((_, community)), _) => settings.communities.push(*community),
            (None, [Some(asn @ ..=0xFFFF), Some(local @ ..=0xFFFF)]) => {
                settings.communities.push(asn << u16::BITS | local);
            }
            (None, [Some(asn), Some(first), Some(second)]) => {
                settings.large_communities.push([*asn, *first, *second]);
            }
            (None, _) => section.error(
                span,
                format!("\"{text}\" is not a community"),
                "write two numbers up to 65535, as in \"65000:1\"; a large community, as in \"4200000000:1:2\"; or \"no-export\"",
            ),
        }
    }
    // RFC 8092, section 3, forbids duplicates.
    settings.large_communities.sort_unstable();
    settings.large_communities.dedup();
}

/// The context in which routers are parsed.
struct RouterReader<'a> {
    /// The default for all routers.
    password_file: Option<PathBuf>,
    groups: &'a [GroupSettings],
    base: &'a Path,
}

impl RouterReader<'_> {
    fn list(&self, section: &Section<'_>, key: &str) -> Option<Vec<RouterSettings>> {
        let items = section.strings_or_tables(key, "a router", "\"10.1.0.1\"", ROUTER_KEYS)?;
        if items.value.len() > ROUTERS_MAX {
            let message = format!("a node has {} routers", items.value.len());
            section.error(items.span.clone(), message, format!("leave at most {ROUTERS_MAX}"));
        }
        let mut routers: Vec<RouterSettings> = Vec::new();
        for item in &items.value {
            let router = match item {
                ListItem::String(address) => self.with_defaults(section, address),
                ListItem::Table(table) => self.with_options(table),
            };
            let Some(router) = router else { continue };
            if routers.iter().any(|earlier| earlier.to_string() == router.to_string()) {
                section.error(items.span.clone(), format!("router {router} is listed twice"), "list it once");
            }
            routers.push(router);
        }
        Some(routers)
    }

    fn with_defaults(&self, section: &Section<'_>, written: &At<&str>) -> Option<RouterSettings> {
        let unnumbered = RouterSettings {
            address: None,
            interface: Some(written.value.to_owned()),
            port: DEFAULT_PORT,
            asn: None,
            source: None,
            next_hops: Vec::new(),
            password_file: self.password_file.clone(),
        };
        // An IPv4 address starts with a digit, and no interface name has a colon.
        if written.value.starts_with(char::is_alphabetic) && value::interface(written.value).is_ok() {
            return Some(unnumbered);
        }
        let (address, interface) = written.value.split_once('%').unzip();
        let address = self.host(section, &At::new(address.unwrap_or(written.value), written.span.clone()))?;
        let is_link_local = matches!(address, IpAddr::V6(address) if address.is_unicast_link_local());
        let has_interface = interface.is_some_and(|name| value::interface(name).is_ok());
        if is_link_local && !has_interface {
            let message = format!("{address} is link-local, and needs an interface");
            section.error(written.span.clone(), message, format!("write \"{address}%eth0\""));
        } else if !is_link_local && interface.is_some() {
            let message = "only a link-local IPv6 address has an interface";
            section.error(written.span.clone(), message, format!("write \"{address}\""));
        }
        Some(RouterSettings { address: Some(address), interface: interface.map(str::to_owned), ..unnumbered })
    }

    fn with_options(&self, table: &Section<'_>) -> Option<RouterSettings> {
        let defaults = self.with_defaults(table, &table.required("address", "10.1.0.1")?)?;
        let source = table.string("source", "10.1.0.2").and_then(|written| self.host(table, &written));
        let is_over_ipv4 = defaults.address.is_some_and(|address| address.is_ipv4());
        if source.is_some_and(|source| source.is_ipv4() != is_over_ipv4) {
            let help = "write an address of this node in the router's address family";
            table.error(table.key_span("source"), "`source` and `address` mix IPv4 and IPv6", help);
        }
        let port = table.integer("port", 1..=65_535).and_then(|at| u16::try_from(at.value).ok());
        Some(RouterSettings {
            port: port.unwrap_or(DEFAULT_PORT),
            asn: asn(table, "as"),
            source,
            next_hops: self.next_hops(table, defaults.address),
            password_file: password_file(table, self.base).or(defaults.password_file),
            ..defaults
        })
    }

    fn next_hops(&self, table: &Section<'_>, router: Option<IpAddr>) -> Vec<IpAddr> {
        let Some(list) = table.string_or_list("next_hop", "\"10.1.0.2\"") else { return Vec::new() };
        let hops: Vec<IpAddr> = list.value.iter().filter_map(|written| self.host(table, written)).collect();
        let ipv4 = hops.iter().filter(|hop| hop.is_ipv4()).count();
        if ipv4 > 1 || hops.len() - ipv4 > 1 {
            let help = "write at most one IPv4 and one IPv6 address";
            table.error(list.span, "`next_hop` has two addresses of one family", help);
        } else if router.is_some_and(|router| hops.contains(&router)) {
            let help = "write an address of this node, or leave `next_hop` out";
            table.error(list.span, "`next_hop` is the router's own address", help);
        }
        hops
    }

    /// Parses the permanent address of one host.
    fn host(&self, section: &Section<'_>, written: &At<&str>) -> Option<IpAddr> {
        let mut vips = self.groups.iter().flat_map(|group| &group.addresses);
        let (problem, help) = match written.value.parse().map(|address: IpAddr| address.to_canonical()) {
            Err(_) => (
                "is not an IP address",
                "write an IPv4 or IPv6 address, without a prefix length or a port; host names are not resolved",
            ),
            Ok(address) if address.is_unspecified() || address.is_multicast() => {
                ("is not the address of one host", "write a unicast address")
            }
            Ok(address) if vips.any(|vip| vip.address == address) => {
                ("is a virtual IP of this cluster", "write an address that does not fail over")
            }
            Ok(address) => return Some(address),
        };
        section.error(written.span.clone(), format!("\"{}\" in [bgp] {problem}", written.value), help);
        None
    }
}

#[cfg(test)]
#[path = "bgp_tests.rs"]
mod tests;
