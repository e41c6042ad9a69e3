//! Parses the options of a keepalived instance's virtual IPs and routes.

use std::collections::BTreeMap;

use crate::import::resources::Address;
use crate::services::OcfAgent;

/// Options that only order equal routes, or control keepalived's monitoring of them.
pub(super) const UNNEEDED_ROUTE_OPTIONS: [&str; 4] = ["add", "prepend", "append", "no_track"];

/// The options that follow an address.
#[derive(Default)]
pub(super) struct Options {
    pub(super) interface: Option<String>,
    /// Whether the address has a point-to-point peer.
    pub(super) has_peer: bool,
    pub(super) label: Option<String>,
    /// The other options that xbeat does not have.
    pub(super) dropped: Vec<String>,
    /// The first option that keepalived does not know, and ignores.
    pub(super) unknown: Option<String>,
}

impl Options {
    /// Parses the options. Returns `None` if one lacks its value.
    pub(super) fn read(words: &[String]) -> Option<Self> {
        let mut options = Self::default();
        let mut words = words.iter();
        while let Some(option) = words.next() {
            match option.as_str() {
                "dev" => options.interface = Some(words.next()?.clone()),
                "peer" => options.has_peer = words.next().is_some(),
                "label" => options.label = Some(words.next()?.clone()),
                "brd" | "broadcast" | "scope" | "preferred_lft" => {
                    options.dropped.push(format!("{option} {}", words.next()?))
                }
                "home" | "-nodad" | "mngtmpaddr" | "noprefixroute" | "autojoin" | "no_track" | "use_vmac" => {
                    options.dropped.push(option.clone());
                }
                unknown => _ = options.unknown.get_or_insert_with(|| unknown.to_owned()),
            }
        }
        Some(options)
    }
}

/// A route option that the OCF agent `Route` does not support, or that lacks its value.
pub(super) struct UnsupportedOption(pub(super) String);

/// Converts a route to the OCF agent that adds it.
pub(super) fn route(words: &[String]) -> Result<OcfAgent, UnsupportedOption> {
    let mut parameters = BTreeMap::new();
    let mut scope = None;
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let parameter = match word.as_str() {
            "to" => "destination",
            "via" | "gw" => "gateway",
            "dev" | "oif" => "device",
            "src" => "source",
            "table" => "table",
            "scope" => {
                scope = Some(words.next().ok_or_else(|| UnsupportedOption(word.clone()))?.as_str());
                continue;
            }
            "inet" | "inet6" => continue,
            option if UNNEEDED_ROUTE_OPTIONS.contains(&option) => continue,
            destination if destination == "default" || Address::read(destination).is_some() => {
                parameters.insert("destination".to_owned(), destination.to_owned());
                continue;
            }
            other => return Err(UnsupportedOption(other.to_owned())),
        };
        let value = words.next().ok_or_else(|| UnsupportedOption(word.clone()))?;
        parameters.insert(parameter.to_owned(), value.clone());
    }
    // The agent leaves the scope to `ip`, which derives it from the gateway.
    let own_scope = if parameters.contains_key("gateway") { "global" } else { "link" };
    if scope.is_some_and(|scope| scope != own_scope) {
        return Err(UnsupportedOption("scope".to_owned()));
    }
    Ok(OcfAgent {
        provider: "heartbeat".to_owned(),
        agent: "Route".to_owned(),
        parameters,
        promotable: false,
    })
}
