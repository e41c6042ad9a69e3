//! Parses `[[group.check]]`: the health checks of a group, and their modes.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use agent_common::NodeId;
use http::Uri;

use crate::reader::cluster::Nodes;
use crate::reader::programs;
use crate::reader::section::{At, Section, Types, all_keys};
use crate::services::{CheckMode, CheckSettings, OnNodes, Probe, ServiceSettings, Thresholds, Weight};

#[derive(Clone, Copy, PartialEq, Eq)]
enum CheckType {
    Tcp,
    Http,
    Https,
    Unix,
    Exec,
    Process,
}

const TYPES: &Types<CheckType> = &[
    ("tcp", (CheckType::Tcp, &["address", "name"])),
    ("http", (CheckType::Http, &["url", "expect", "name"])),
    ("https", (CheckType::Https, &["url", "expect", "ca", "name"])),
    ("unix", (CheckType::Unix, &["path", "name"])),
    ("exec", (CheckType::Exec, &["run", "user", "name"])),
    ("process", (CheckType::Process, &["name"])),
];
const COMMON: &[&str] = &["interval", "timeout", "rise", "fall", "mode", "weight", "scope", "nodes"];
const CHECKS_MAX: usize = 16;

const INTERVAL: Duration = Duration::from_secs(1);
const TIME_BOUNDS: RangeInclusive<Duration> = Duration::from_millis(10)..=Duration::from_secs(3600);
/// The default HTTP statuses: everything except errors.
const STATUSES: RangeInclusive<u16> = 200..=399;

/// The group that the checks belong to.
pub(super) struct CheckedGroup<'g> {
    pub(super) services: &'g [ServiceSettings],
    /// The eligible nodes.
    pub(super) prefer: &'g [NodeId],
    pub(super) nodes: &'g Nodes,
}

pub(super) fn checks(group: &Section<'_>, checked: &CheckedGroup<'_>) -> Vec<CheckSettings> {
    let sections = group.tables("check", "[[group.check]]", &all_keys(TYPES, COMMON), CHECKS_MAX);
    sections.iter().filter_map(|section| check(section, checked)).collect()
}

fn check(section: &Section<'_>, checked: &CheckedGroup<'_>) -> Option<CheckSettings> {
    let interval = section.short_duration("interval", TIME_BOUNDS).map_or(INTERVAL, |at| at.value);
    let timeout =
        section.short_duration("timeout", TIME_BOUNDS).map_or(INTERVAL.max(interval), |at| at.value);
    let mode = mode(section, !checked.services.is_empty());
    let thresholds = Thresholds {
        rise: threshold(section, "rise").unwrap_or(Thresholds::DEFAULT.rise),
        fall: threshold(section, "fall").unwrap_or(Thresholds::DEFAULT.fall),
    };
    let weight = weight(section, mode).unwrap_or_default();
    let nodes = checked.nodes.on_nodes(section, Some(checked.prefer));
    if mode == CheckMode::Monitor {
        require_service(section, nodes, checked);
    }
    let help = "add type = \"tcp\", \"http\", \"https\", \"unix\", \"exec\" or \"process\"";
    section.require("type", "[[group.check]] lacks `type`", help);
    let kind = section.has("type").then(|| section.kind(TYPES)).flatten()?;
    let probe = probe(section, kind)?;
    // In a process check, `name` is the process name.
    let name = if matches!(probe, Probe::Process { .. }) { None } else { name(section) };
    Some(CheckSettings { name, probe, interval, timeout, mode, thresholds, weight, nodes })
}

fn threshold(section: &Section<'_>, key: &str) -> Option<u32> {
    section.integer(key, 1..=Thresholds::MAX.into())?.value.try_into().ok()
}

fn weight(section: &Section<'_>, mode: CheckMode) -> Option<Weight> {
    let At { value, span } = section.integer("weight", 1..=u8::MAX.into())?;
    let effect = match mode {
        CheckMode::Prefer => return value.try_into().ok().map(Weight),
        CheckMode::Require => "a node on which this check fails may not serve at all",
        CheckMode::Monitor => "this check runs only where the group's services run",
    };
    section.error(span, format!("`weight` ranks nodes, but {effect}"), "remove `weight`");
    None
}

fn name(section: &Section<'_>) -> Option<String> {
    Some(section.has("name").then(|| section.line("name", "replication")).flatten()?.value.to_owned())
}

fn mode(section: &Section<'_>, has_services: bool) -> CheckMode {
    let mode = section.choice("mode", &[("prefer", CheckMode::Prefer), ("require", CheckMode::Require)]);
    let is_everywhere = section.choice("scope", &[("every-node", ())]).is_some();
    if !has_services || is_everywhere {
        return mode.map_or(CheckMode::Prefer, |at| at.value);
    }
    if let Some(At { span, .. }) = mode {
        let message = "`mode` ranks nodes, but this check runs only where the group's services run, and its failure counts as theirs";
        section.warn(
            span,
            message,
            "remove `mode`, or add scope = \"every-node\" if what is checked runs on every node",
        );
    }
    CheckMode::Monitor
}

/// Checks that each node of a monitoring check has a service, because the check's failure counts as a service
/// failure.
fn require_service(section: &Section<'_>, nodes: OnNodes, checked: &CheckedGroup<'_>) {
    let has_service = |node: NodeId| checked.services.iter().any(|service| service.nodes.has(node));
    let mut its_nodes = checked.prefer.iter().filter(|node| nodes.has(**node));
    if let Some(node) = its_nodes.find(|node| !has_service(**node)) {
        let message = format!(
            "this check monitors the services of the group, and `{}` has none of them",
            checked.nodes.name(*node)
        );
        let help = "give it the same `nodes` as the services, or add scope = \"every-node\" if what is checked runs on every node";
        section.error(section.span(), message, help);
    }
}

fn probe(section: &Section<'_>, kind: CheckType) -> Option<Probe> {
    Some(match kind {
        CheckType::Tcp => Probe::Tcp { address: address(section)? },
        CheckType::Http => Probe::Http { url: url(section, "http")?, expect: expect(section), ca: None },
        CheckType::Https => {
            let ca = section.has("ca").then(|| section.absolute("ca", "/etc/ssl/certs/ca.pem")).flatten();
            let ca = ca.map(|at| PathBuf::from(at.value));
            Probe::Http { url: url(section, "https")?, expect: expect(section), ca }
        }
        CheckType::Unix => {
            Probe::Unix { path: section.absolute("path", "/run/postgresql/.s.PGSQL.5432")?.value.into() }
        }
        CheckType::Exec => {
            let (run, arguments) = programs::run(section, "/usr/local/bin/check-replication")?;
            Probe::Exec { run, arguments, user: programs::user(section) }
        }
        CheckType::Process => Probe::Process { name: section.line("name", "nginx")?.value.to_owned() },
    })
}

fn address(section: &Section<'_>) -> Option<SocketAddr> {
    let At { value, span } = section.line("address", "127.0.0.1:5432")?;
    let address = value.parse().ok().filter(|address: &SocketAddr| address.port() != 0);
    if address.is_none() {
        let message = format!("`address` in [[group.check]]: \"{value}\" is not an address and a port");
        section.error(
            span,
            message,
            "write it as \"127.0.0.1:5432\" or \"[::1]:5432\"; host names are not resolved",
        );
    }
    address
}

fn url(section: &Section<'_>, scheme: &str) -> Option<String> {
    let example = format!("{scheme}://127.0.0.1/health");
    let At { value, span } = section.line("url", &example)?;
    if !value.parse::<Uri>().is_ok_and(|uri| is_valid_url(&uri, scheme)) {
        let message = format!("`url` in [[group.check]]: \"{value}\" is not a URL of type \"{scheme}\"");
        section.error(span, message, format!("write url = \"{example}\", or change `type`"));
    }
    Some(value.to_owned())
}

fn is_valid_url(uri: &Uri, scheme: &str) -> bool {
    let Some(authority) = uri.authority() else { return false };
    let has_valid_port = authority.port_u16().is_some() || authority.as_str().ends_with(authority.host());
    uri.scheme_str() == Some(scheme) && !authority.host().is_empty() && has_valid_port
}

fn expect(section: &Section<'_>) -> Vec<u16> {
    let written = section.integers("expect", 100..=599).map(|at| at.value).filter(|list| !list.is_empty());
    let Some(written) = written else { return STATUSES.collect() };
    written.iter().filter_map(|at| u16::try_from(at.value).ok()).collect()
}
