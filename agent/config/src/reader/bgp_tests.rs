//! Tests the parsing of `[bgp]` and of routed virtual IPs.

use std::assert_matches;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::time::Duration;

use crate::reader::{ConfigErrors, parse};
use crate::settings::Settings;

const ROUTED: &str = "address = \"192.0.2.10/32\"\nrouted = true";
const MINIMAL: &str = "[bgp]\nas = 65100\nrouters = { alpha = [\"10.1.0.1\"], beta = \"10.2.0.1\" }";

fn file(resource: &str, bgp: &str) -> String {
    let cluster = include_str!("../../../../configs/three-node-witness.toml");
    format!("{cluster}\n[[group]]\nname = \"routed\"\n[[group.resource]]\n{resource}\n{bgp}\n")
}

fn settings(bgp: &str, node: &str) -> Settings {
    parse("/etc/xbeat/xbeat.toml", &file(ROUTED, bgp), node).unwrap().0
}

#[test]
fn each_node_gets_its_own_routers_and_the_defaults() {
    let beta = settings(MINIMAL, "beta");
    let address = &beta.groups.last().unwrap().addresses[0];
    assert_eq!((address.routed, address.interface.as_str()), (true, "lo"));
    let own_address = beta.links[0].network().unwrap().cast.address_of(beta.me);
    let bgp = beta.bgp.unwrap();
    assert_eq!((bgp.asn, bgp.hold_time, bgp.prepend), (65100, Duration::from_secs(9), 5));
    assert_eq!(bgp.bid_time, Duration::from_secs(600));
    assert_eq!(Some(IpAddr::from(bgp.router_id)), own_address);
    assert_eq!(bgp.routers.iter().map(ToString::to_string).collect::<Vec<_>>(), ["10.2.0.1"]);
    let witness = settings("[bgp]\nas = 1\nrouters = [\"10.1.0.1\"]", "gamma");
    assert_eq!(witness.bgp.unwrap().routers, []);
}

#[test]
fn all_options_are_read() {
    let text = r#"[bgp]
        as = { alpha = 4200000001, beta = 65102 }
        router_id = { alpha = "1.1.1.1" }
        password_file = "common"
        bid_time = "20min"
        communities = ["65000:2", "no-export", "4200000000:1:2", "4200000000:1:2"]
        routers = ["fe80::1%eth0", { address = "fd00::1", port = 1179, as = 7, source = "fd00::2", next_hop = "10.1.0.2", password_file = "/own" }]"#;
    let bgp = settings(text, "alpha").bgp.unwrap();
    assert_eq!((bgp.asn, bgp.router_id), (4_200_000_001, Ipv4Addr::new(1, 1, 1, 1)));
    assert_eq!(bgp.bid_time, Duration::from_secs(1200));
    assert_eq!(bgp.communities, [0xFDE8_0002, 0xFFFF_FF01]);
    assert_eq!(bgp.large_communities, [[4_200_000_000, 1, 2]]);
    let [first, second] = bgp.routers.as_slice() else { panic!("{:?}", bgp.routers) };
    assert_eq!([first.to_string(), second.to_string()], ["fe80::1%eth0", "[fd00::1]:1179"]);
    assert_eq!(first.password_file.as_deref(), Some(Path::new("/etc/xbeat/common")));
    assert_eq!(second.password_file.as_deref(), Some(Path::new("/own")));
    assert_eq!((second.asn, second.source), (Some(7), "fd00::2".parse().ok()));
    assert_eq!(second.next_hops, [IpAddr::from([10, 1, 0, 2])]);
}

#[test]
fn an_interface_name_stands_for_an_unnumbered_router() {
    let text = "[bgp]\nas = 1\nrouters = ['eth0', { address = 'bond0.12', port = 1179 }]";
    let routers = settings(text, "alpha").bgp.unwrap().routers;
    assert_eq!((routers[0].address, routers[0].interface.as_deref()), (None, Some("eth0")));
    assert_eq!(routers.iter().map(ToString::to_string).collect::<Vec<_>>(), ["eth0", "bond0.12:1179"]);
}

#[test]
fn a_tie_breaker_inside_one_rack_gets_a_warning() {
    let pair = include_str!("../../../../configs/two-node.toml").replace("\"always\"", "\"ping\"");
    for (target, betas_router, is_warned) in
        [("10.1.0.1", "10.2.0.1", true), ("10.1.0.1", "10.1.0.1", false), ("10.9.0.1", "10.2.0.1", false)]
    {
        let bgp = MINIMAL.replace("10.2.0.1", betas_router);
        let text = format!("{pair}\n[[ping]]\nname = 'tie'\ntargets = ['{target}']\n{bgp}");
        let (_, warnings) = parse("f", &text, "beta").unwrap();
        let has_warning = warnings.iter().any(|warning| warning.message.contains("the router of `alpha`"));
        assert_eq!(has_warning, is_warned, "{target}: {warnings:?}");
    }
}

#[test]
fn a_bid_that_only_the_med_carries_needs_one_as() {
    const EACH: &str = "{ alpha = 1, beta = 2 }";
    for (asn, prepend, is_warned) in [(EACH, 0, true), (EACH, 1, false), ("1", 0, false)] {
        let bgp = format!("{}\nprepend = {prepend}", MINIMAL.replace("65100", asn));
        let (_, warnings) = parse("f", &file(ROUTED, &bgp), "alpha").unwrap();
        assert_eq!(warnings.iter().any(|warning| warning.message.contains("MED")), is_warned, "{bgp}");
    }
}

#[test]
fn each_mistake_gets_one_error() {
    let routers = |routers: &str| file(ROUTED, &format!("[bgp]\nas = 1\nrouters = {routers}"));
    let option = |line: &str| file(ROUTED, &format!("{MINIMAL}\n{line}"));
    let asn = |asn: &str| file(ROUTED, &MINIMAL.replace("65100", asn));
    let nine: Vec<String> = (1..=9).map(|host| format!("10.1.0.{host}")).collect();
    for (text, expected) in [
        (file(ROUTED, ""), "there is no [bgp]"),
        (file(&ROUTED.replace("/32", "/24"), MINIMAL), "host route"),
        (file(&ROUTED.replace("192.0.2.10/32", "fe80::9"), MINIMAL), "link-local"),
        (file(ROUTED, "[bgp]\nas = 1"), "lacks `routers`"),
        (asn("0"), "`as` in [bgp] is 0"),
        (asn("23456"), "placeholder"),
        (asn("{ alpha = 1 }"), "`as` lacks node `beta`"),
        (routers(r#"{ alpha = ["10.1.0.1"] }"#), "`beta` has no router"),
        (routers(r#"{ alpha = ["10.1.0.1"], bta = ["10.2.0.1"] }"#), "`bta`"),
        (routers(r#"["tor1.dc1.example.org"]"#), "not an IP address"),
        (routers(r#"["10.1.0"]"#), "not an IP address"),
        (routers(r#"[{ address = "eth0", source = "10.1.0.2" }]"#), "mix IPv4 and IPv6"),
        (routers("[1]"), "an integer"),
        (routers(r#"["fe80::1"]"#), "needs an interface"),
        (routers(r#"["10.1.0.1%eth0"]"#), "only a link-local"),
        (routers(r#"["192.0.2.10"]"#), "virtual IP"),
        (routers(r#"["10.1.0.1", { address = "10.1.0.1" }]"#), "listed twice"),
        (routers(&format!("{nine:?}")), "9 routers"),
        (routers(r#"[{ address = "10.1.0.1", source = "fd00::2" }]"#), "mix IPv4 and IPv6"),
        (routers(r#"[{ address = "10.1.0.1", next_hop = ["fd00::2", "fd00::3"] }]"#), "one family"),
        (routers(r#"[{ address = "10.1.0.1", next_hop = "10.1.0.1" }]"#), "the router's own address"),
        (option("hold_time = \"2s\""), "outside"),
        (option("hold_time = \"3.5s\""), "whole seconds"),
        (option("communities = [\"65536:1\"]"), "not a community"),
        (option("router_id = \"1.1.1.1\""), "two nodes"),
    ] {
        let Err(ConfigErrors::Invalid(invalid)) = parse("f", &text, "alpha") else { panic!("{expected}") };
        let messages: Vec<&str> = invalid.errors.iter().map(|error| error.message.as_str()).collect();
        assert_matches!(messages[..], [only] if only.contains(expected), "{expected}: {messages:?}");
    }
}
