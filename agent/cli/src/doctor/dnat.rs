//! Finds DNAT rules that may apply to a virtual IP. The gate passes what a node forwards, and cannot see that
//! netfilter will redirect a packet to a local container.

use std::collections::BTreeSet;
use std::net::IpAddr;

use agent_config::machine::is_same_subnet;
use agent_config::settings::Settings;
use agent_config::{addresses, value};
use agent_services::util::{nftables, program};

use crate::doctor::Report;
use crate::doctor::system::read_trimmed;

/// For each family of iptables-legacy: the list of its tables, and the program that prints them.
const LEGACY: [(&str, &str, &str); 2] = [
    ("ip", "/proc/net/ip_tables_names", "iptables-legacy-save"),
    ("ip6", "/proc/net/ip6_tables_names", "ip6tables-legacy-save"),
];

/// Returns the virtual IPs of this node that a rule in `ruleset` or in iptables-legacy may translate.
pub(super) fn find_translated(ruleset: &str, settings: &Settings) -> BTreeSet<IpAddr> {
    let mut ruleset = ruleset.to_owned();
    for (family, tables, save) in LEGACY {
        // Listing a table that does not exist would create it.
        if read_trimmed(tables).is_some_and(|tables| tables.lines().any(|table| table == "nat"))
            && let Ok(output) = program::capture_output_blocking(save, &["-t", "nat"])
        {
            ruleset += &from_legacy(family, &String::from_utf8_lossy(&output.stdout));
        }
    }
    addresses::own(settings).map(|vip| vip.address.address).filter(|vip| translates(&ruleset, *vip)).collect()
}

/// Rewrites the destination matches of `iptables-save` as nft prints them.
fn from_legacy(family: &str, saved: &str) -> String {
    let rules = saved.replace(" ! -d ", " -d != ").replace(" -d ", &format!(" {family} daddr "));
    format!("\ntable {family} nat {{\n{rules}")
}

fn translates(ruleset: &str, vip: IpAddr) -> bool {
    let (family, other_family) = if vip.is_ipv4() { ("ip", "ip6") } else { ("ip6", "ip") };
    let mut is_in_family = false;
    ruleset.lines().any(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        if let ["table", table_family, ..] = words[..] {
            is_in_family = [family, "inet"].contains(&table_family);
        }
        // `ct status dnat` is a match, which `nft -n` prints as a number.
        let is_dnat = words.iter().any(|word| word.trim_matches('"').eq_ignore_ascii_case("dnat"));
        let is_rule = !line.ends_with('{') && !words.contains(&other_family);
        let destinations = nftables::operand(line, &format!("{family} daddr "));
        let may_match =
            destinations.is_none_or(|all| all.iter().any(|destination| may_contain(destination, vip)));
        is_in_family && is_rule && is_dnat && may_match
    })
}

/// A named set, a range or a negation may contain any address.
fn may_contain(destination: &str, vip: IpAddr) -> bool {
    value::prefixed(destination).map_or(true, |(network, prefix)| is_same_subnet(network, prefix, vip))
}

pub(super) fn evaluate(translated: &BTreeSet<IpAddr>, report: &mut Report) {
    if translated.is_empty() {
        return;
    }
    let vips = translated.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    report.warn(
        "dnat",
        format!("a DNAT rule, as for a container's published port, may apply to {vips} and bypass the gate: without the lease, this node still serves clients with a stale ARP entry"),
        "if two nodes must never answer, use host networking, or make the container an exclusive service of the group",
    );
}

#[cfg(test)]
mod tests {
    use super::{from_legacy, translates};

    #[test]
    fn only_rules_that_may_match_the_vip_count() {
        let nft = |family: &str, rule: &str| format!("table {family} nat {{\nchain dnat {{\n{rule}\n}}\n}}");
        for (ruleset, expected) in [
            (nft("ip", "ip daddr 10.0.0.100 tcp dport 80 dnat to 172.17.0.2:80"), [true, false]),
            (nft("ip", "iifname != \"docker0\" tcp dport 80 xt target \"DNAT\""), [true, false]),
            (nft("ip", "ip daddr { 10.1.0.1, 10.0.0.0/24 } dnat to 172.17.0.2"), [true, false]),
            (nft("ip", "ip daddr 127.0.0.1 dnat to 10.0.0.100"), [false, false]),
            (nft("ip", "ip daddr 10.0.0.100 masquerade"), [false, false]),
            (nft("inet", "ip6 daddr @vips dnat ip6 to fd01::2"), [false, true]),
            (
                from_legacy("ip", "-A DOCKER -d 10.0.0.100/32 -j DNAT --to-destination 172.17.0.2"),
                [true, false],
            ),
            (
                from_legacy("ip", "-A DOCKER -d 10.0.0.10/32 -j DNAT --to-destination 172.17.0.2"),
                [false, false],
            ),
            (from_legacy("ip6", "-A DOCKER ! -d ::1/128 -j DNAT --to-destination fd01::2"), [false, true]),
        ] {
            let found = ["10.0.0.100", "fd00::100"].map(|vip| translates(&ruleset, vip.parse().unwrap()));
            assert_eq!(found, expected, "{ruleset}");
        }
    }
}
