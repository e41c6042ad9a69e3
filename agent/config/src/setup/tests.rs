//! Tests of the configuration that `xbeat init` generates, and of the token.
use std::assert_matches;
use std::net::Ipv4Addr;

use agent_core::config::{Policy, TieBreak};
use proptest::prelude::*;
use zeroize::Zeroizing;

use super::{Files, Plan, PlannedGroup, PlannedNode, TimingProfile, TokenError, pack, unpack};
use crate::machine::{Interface, ThisMachine};
use crate::reader::{RenderStyle, parse_on};

fn node(name: &str, last: u8, witness: bool) -> PlannedNode {
    PlannedNode { name: name.to_owned(), address: Ipv4Addr::new(10, 0, 0, last).into(), witness }
}

fn group(name: &str, addresses: &[&str]) -> PlannedGroup {
    PlannedGroup {
        gateway_probe: false,
        name: name.to_owned(),
        addresses: addresses.iter().map(|address| (*address).to_owned()).collect(),
    }
}

fn plan() -> Plan {
    Plan {
        cluster: "alpha-beta".to_owned(),
        key_file: None,
        nodes: vec![node("alpha", 1, false), node("beta.example", 2, false), node("gamma", 3, true)],
        port: None,
        groups: vec![group("web", &["10.0.0.100/24"])],
        tie_break: None,
        profile: TimingProfile::Realtime,
        has_native_xdp: false,
        bgp: None,
    }
}

/// Returns a machine with 10.0.0.`last` on `lan0`, whose host name matches no node.
fn machine(last: u8) -> ThisMachine {
    let interface = |name: &str, address: &str, prefix| Interface {
        name: name.to_owned(),
        addresses: vec![(address.parse().unwrap(), prefix)],
    };
    let own = format!("10.0.0.{last}");
    let interfaces =
        vec![interface("dmz", "10.0.0.9", 8), interface("lan0", &own, 24), interface("lo", "127.0.0.1", 8)];
    ThisMachine { host_name: "localhost".to_owned(), interfaces, is_virtual: false }
}

#[test]
fn the_file_is_short_and_each_node_identifies_itself_by_address() {
    let text = plan().toml();
    assert!(text.lines().count() <= 25, "{text}");
    for (last, name) in [(1, "alpha"), (2, "beta.example"), (3, "gamma")] {
        let read = parse_on(&machine(last), "xbeat.toml", &text);
        let (settings, warnings) =
            read.unwrap_or_else(|errors| panic!("{}", errors.render(RenderStyle::Plain)));
        assert_eq!(warnings, []);
        assert_eq!(settings.node_name(settings.me), name);
        assert_eq!(settings.quorum.policy, Policy::Majority);
        assert_eq!(settings.link_name(settings.links[0].id), "ucast:lan0");
        assert_eq!(settings.groups[0].addresses[0].interface, "lan0");
        assert_eq!(settings.groups[0].prefer.len(), 2);
    }
}

#[test]
fn two_nodes_ping_the_gateway_and_get_one_warning() {
    let nodes = vec![node("alpha", 1, false), node("beta", 2, false)];
    let tie_break = Some(Ipv4Addr::new(10, 0, 0, 254).into());
    let key_file = Some("keys.toml".to_owned());
    let plan =
        Plan { nodes, tie_break, key_file, port: Some(7000), profile: TimingProfile::Shared, ..plan() };
    let (settings, warnings) = parse_on(&machine(2), "/x/xbeat.toml", &plan.toml()).unwrap();
    assert_eq!(settings.quorum.policy, Policy::TwoNode(TieBreak::Ping));
    assert_eq!(settings.key_file.to_str(), Some("/x/keys.toml"));
    assert_eq!(settings.links[0].network().unwrap().port, 7000);
    assert_eq!(settings.timing.deadtime.as_secs(), 1);
    assert_matches!(warnings.as_slice(), [only] if only.message.contains("both serve"), "{warnings:#?}");
}

#[test]
fn each_timing_profile_sets_its_deadtime() {
    for (profile, deadtime_ms) in
        [(TimingProfile::Realtime, 50), (TimingProfile::Virtual, 500), (TimingProfile::Shared, 1000)]
    {
        let (settings, warnings) =
            parse_on(&machine(1), "xbeat.toml", &Plan { profile, ..plan() }.toml()).unwrap();
        assert_eq!((settings.timing.deadtime.as_millis(), warnings), (deadtime_ms, vec![]), "{profile:?}");
    }
}

#[test]
fn each_group_has_its_name_and_its_addresses() {
    let groups = vec![group("dns1", &["10.0.0.53/24", "10.0.0.63/24"]), group("dns2", &["10.0.0.54/24"])];
    let (settings, _) = parse_on(&machine(1), "xbeat.toml", &Plan { groups, ..plan() }.toml()).unwrap();
    let found: Vec<(&str, usize)> =
        settings.groups.iter().map(|group| (group.name.as_str(), group.addresses.len())).collect();
    assert_eq!(found, [("dns1", 2), ("dns2", 1)]);
}

fn files(config: &str, keys: &str) -> Files {
    Files { config: config.to_owned(), keys: Zeroizing::new(keys.to_owned()) }
}

#[test]
fn a_token_is_extracted_from_init_output_and_rejected_if_truncated() {
    let token = pack(&files(&plan().toml(), "sign_with = 1\n"));
    assert!(token.lines().all(|line| line.len() <= 76), "{}", *token);
    let pasted = format!("some words\r\n{}\r\nmore", token.replace('\n', "\r\n"));
    assert_eq!(unpack(&pasted), Ok(files(&plan().toml(), "sign_with = 1\n")));
    let mailed = token.replace('\n', " \u{200b}\n> ").replace("-----", "\u{2014}\u{2014}-");
    assert_eq!(unpack(&mailed), Ok(files(&plan().toml(), "sign_with = 1\n")));
    assert_eq!(unpack("sign_with = 1"), Err(TokenError::Missing));
    let lines: Vec<&str> = token.lines().collect();
    for lost in 1..lines.len() {
        let rest: Vec<&str> = [&lines[..lost], &lines[lost + 1..]].concat();
        assert_eq!(unpack(&rest.join("\n")), Err(TokenError::Damaged), "without line {lost}");
    }
}

#[test]
fn extra_token_parts_are_ignored_and_unknown_formats_are_reported() {
    let token = pack(&files("a = 1\n", "sign_with = 1\n\0more\0and more"));
    assert_eq!(unpack(&token), Ok(files("a = 1\n", "sign_with = 1\n")));
    assert_eq!(unpack(&token.replace("XBEAT TOKEN", "XBEAT TOKEN 2")), Err(TokenError::Later));
}

proptest! {
    #[test]
    fn every_pair_of_files_round_trips(config in "[^\\x00]{0,300}", keys in "[^\\x00]{0,300}") {
        let files = files(&config, &keys);
        prop_assert_eq!(unpack(&pack(&files)), Ok(files));
    }
}
