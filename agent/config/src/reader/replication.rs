//! Parses the keys that all replicated databases share. Each eligible node of the group runs a server, and
//! must reach those of the others.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use agent_common::NodeId;

use crate::reader::cluster::Nodes;
use crate::reader::section::{At, Section, advice};
use crate::settings::LinkSettings;
use crate::value;

/// A group's eligible nodes, and the links between them.
pub(super) struct EligibleNodes<'a> {
    pub(super) nodes: &'a Nodes,
    pub(super) prefer: &'a [NodeId],
    pub(super) links: &'a [At<LinkSettings>],
    /// Whether a majority of three or more votes decides.
    pub(super) has_majority: bool,
}

impl EligibleNodes<'_> {
    pub(super) fn names(&self) -> Vec<&str> {
        self.prefer.iter().map(|node| self.nodes.name(*node)).collect()
    }

    /// Returns the addresses from the first link that has one for each eligible node.
    fn addresses(&self) -> Option<BTreeMap<String, String>> {
        self.links.iter().find_map(|link| {
            let addresses = self.prefer.iter().map(|node| {
                let address = address_on(&link.value, *node)?;
                Some((self.nodes.name(*node).to_owned(), address.to_string()))
            });
            addresses.collect()
        })
    }

    /// Returns a node's address on any link.
    fn address_of(&self, node: NodeId) -> Option<IpAddr> {
        self.links.iter().find_map(|link| address_on(&link.value, node))
    }
}

/// Returns a node's address on a link. Link-local addresses are skipped, because they need an interface.
fn address_on(link: &LinkSettings, node: NodeId) -> Option<IpAddr> {
    link.network()?.cast.address_of(node).filter(|address| is_reachable(*address))
}

/// Checks the rules common to all replicated databases, and rejects service keys that do not apply. `server`
/// is the product name.
pub(super) fn check_common(section: &Section<'_>, eligible: &EligibleNodes<'_>, server: &str) {
    if let [only] = eligible.prefer {
        let message =
            format!("the database has no replica: only `{}` may serve the group", eligible.nodes.name(*only));
        section.warn(section.span(), message, "add another node to the group's `prefer`");
    }
    if section.has("nodes") {
        let message = "the database is on every node that may serve the group, so it has no `nodes`";
        section.error(
            section.key_span("nodes"),
            message,
            "remove it, and write these nodes into the group's `prefer`",
        );
    }
    if let Some(exclusive) = section.boolean("exclusive").filter(|at| at.value) {
        let message = format!(
            "{server} runs on every node of the group, each with its own data: it cannot be exclusive"
        );
        let help =
            "remove `exclusive`. For one database on a shared disk, write type = \"systemd\" and its unit";
        section.error(exclusive.span, message, help);
    }
}

/// Parses `synchronous`: whether commits wait for a replica.
pub(super) fn synchronous(section: &Section<'_>, eligible: &EligibleNodes<'_>) -> bool {
    let synchronous = section.boolean("synchronous").filter(|at| at.value);
    match &synchronous {
        Some(At { span, .. }) if !eligible.has_majority => section.error(
            span.clone(),
            "`synchronous = true` needs a third vote: when a replica fails, commits continue only after a majority has recorded that it must \
             not become the primary",
            "add a witness: a [[node]] with witness = true, and policy = \"majority\" in [quorum]. Or remove `synchronous`",
        ),
        Some(_) => {}
        None => warn_of_two_votes(section, eligible),
    }
    synchronous.is_some()
}

/// Parses the data directory. `server` is the product name, and `query` is the SQL that shows the directory.
pub(super) fn directory(section: &Section<'_>, server: &str, example: &str, query: &str) -> Option<PathBuf> {
    let At { value, span } = section.absolute("directory", example)?;
    // Normalize the path, so that services can be compared.
    let directory: PathBuf = Path::new(value).components().collect();
    let help = format!("write what `{query}` says, as in directory = \"{example}\"");
    if directory.components().any(|part| part == Component::ParentDir) {
        section.error(span, "`directory` in [[group.resource]] has `..` in it", help);
    } else if directory.parent().is_none() {
        section.error(span, "`directory` is the root of all file systems", help);
    } else if directory.starts_with("/etc") {
        section.error(span, format!("`directory` is for {server}'s data, and /etc has its settings"), help);
    }
    Some(directory)
}

/// Warns that asynchronous replication without a third vote can lose data.
pub(super) fn warn_of_two_votes(section: &Section<'_>, eligible: &EligibleNodes<'_>) {
    if !eligible.has_majority {
        section.warn(
            section.span(),
            "two votes cannot record which node has the newest data: if both nodes go down, and the other one returns first, those writes \
             are lost",
            "add a witness: a [[node]] with witness = true, and policy = \"majority\" in [quorum]",
        );
    }
}

/// Parses the user that owns the server and its files. xbeat modifies them with this user's rights, so it
/// cannot be root.
pub(super) fn user(section: &Section<'_>, example: &str) -> Option<String> {
    let help = format!("write the user that the server runs as, as in user = \"{example}\"");
    let user = section.has("user").then(|| section.checked("user", example, value::name, &help)).flatten()?;
    if user.value == "root" {
        section.error(
            user.span,
            "`user` in [[group.resource]] is root, and no database may run as root",
            help,
        );
    }
    Some(user.value.to_owned())
}

pub(super) fn addresses(section: &Section<'_>, eligible: &EligibleNodes<'_>) -> BTreeMap<String, String> {
    let names = eligible.names();
    if !section.has("addresses") {
        let found = eligible.addresses();
        // An invalid node or link was already reported.
        if found.is_none() && section.findings.has_no_errors() {
            let message = format!("no [[link]] names an address for each of {}", names.join(", "));
            let help = format!("add {}: the replicas reach the primary there", example(eligible));
            section.error(section.span(), message, help);
        }
        return found.unwrap_or_default();
    }
    let Some(written) = section.map("addresses", "{ alpha = \"10.0.0.1\", beta = \"10.0.0.2\" }") else {
        return BTreeMap::new();
    };
    let mut found: BTreeMap<String, String> = BTreeMap::new();
    for (name, At { value: address, span }) in written.scalars() {
        if !names.contains(&name.value) && eligible.nodes.are_named() {
            let message = format!("`addresses` names `{}`, which never serves this group", name.value);
            section.error(name.span, message, advice(name.value, &names));
        } else if !is_host(&address) {
            let message =
                format!("`addresses` in [[group.resource]]: \"{address}\" is not a valid node address");
            let help = "write its own address, without a length or a port, as \"10.0.0.1\"; or its host name";
            section.error(span, message, help);
        } else if let Some((other, _)) = found.iter().find(|(_, known)| **known == address) {
            let message = format!("`addresses` has {address} for `{other}` and `{}`", name.value);
            section.error(span, message, "write the own address of each node");
        }
        found.insert(name.value.to_owned(), address);
    }
    for name in names.iter().filter(|name| !written.has(name)) {
        let help = format!("write {}", example(eligible));
        section.error(section.key_span("addresses"), format!("`addresses` lacks node `{name}`"), help);
    }
    found
}

/// Returns a sample `addresses` line, with the known addresses filled in.
fn example(eligible: &EligibleNodes<'_>) -> String {
    let entries = eligible.prefer.iter().zip(1..).map(|(node, number)| {
        let address = eligible.address_of(*node).unwrap_or(IpAddr::V4(Ipv4Addr::new(10, 0, 0, number)));
        format!("{} = \"{address}\"", value::key(eligible.nodes.name(*node)))
    });
    format!("addresses = {{ {} }}", entries.collect::<Vec<String>>().join(", "))
}

fn is_host(text: &str) -> bool {
    match text.parse::<IpAddr>() {
        Ok(address) => is_reachable(address),
        Err(_) => {
            let is_host_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
            text.contains(|c: char| c.is_ascii_alphabetic()) && text.chars().all(is_host_char)
        }
    }
}

/// Returns whether other nodes can reach the address without naming an interface.
fn is_reachable(address: IpAddr) -> bool {
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_broadcast(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    !is_link_local && !address.is_loopback() && !address.is_unspecified() && !address.is_multicast()
}

pub(super) fn stall_timeout(section: &Section<'_>) -> Option<Duration> {
    // A stall is reported within 5 s. An earlier failover would come without a warning.
    section
        .duration("stall_timeout", Duration::from_secs(5)..=Duration::from_secs(86_400))
        .map(|found| found.value)
}

pub(super) fn recovery_timeout(section: &Section<'_>, is_synchronous: bool) -> Option<Duration> {
    let found =
        section.duration("recovery_timeout", Duration::from_millis(100)..=Duration::from_secs(86_400))?;
    if !is_synchronous {
        section.error(
            found.span,
            "`recovery_timeout` needs `synchronous = true`: an asynchronous replica may lack commits that the recovery would restore",
            "add `synchronous = true`, or remove `recovery_timeout`",
        );
    }
    Some(found.value)
}

pub(super) fn max_lag(
    section: &Section<'_>,
    eligible: &EligibleNodes<'_>,
    is_synchronous: bool,
) -> Option<u64> {
    let At { value, span } = section.size("max_lag")?;
    if is_synchronous {
        section.error(
            span,
            "`max_lag` is for asynchronous replication: with `synchronous = true`, a failover loses no acknowledged commit",
            "remove `max_lag`, or `synchronous`",
        );
    } else if !eligible.has_majority {
        section.error(
            span,
            "`max_lag` needs a third vote: when the link between two nodes fails, only a third can tell the replica how far it is behind",
            "add a witness: a [[node]] with witness = true, and policy = \"majority\" in [quorum]. Or remove `max_lag`",
        );
    }
    Some(value)
}
