//! Checks that the firewall passes IGMP and MLD. A snooping switch forwards a multicast link's heartbeats only
//! to hosts that answer its queries (RFC 4541), so the link fails minutes after they stop.

use std::collections::BTreeSet;
use std::net::IpAddr;

use agent_config::settings::{Cast, Settings};
use agent_services::util::nftables::{self, BaseChain, Protocol};

use crate::doctor::Report;

/// The ICMPv6 types of a query and of a version 2 report (RFC 3810).
const MLD_QUERY: &str = "130";
const MLD_REPORT: &str = "143";
/// `NFT_JUMP_STACK_SIZE`
const JUMPS_MAX: u8 = 16;
/// Matches that select some other traffic. Conntrack sees neither protocol as established or invalid.
const OTHER_TRAFFIC: [&str; 7] = ["ct stat", "saddr", "daddr", "dport", "sport", "mark", "\"lo\""];
/// Matches that select all multicast, as `nft -n` prints them.
const MULTICAST: [&str; 4] = ["daddr 224.0.0.0/4", "daddr ff00::/8", "pkttype 2", "daddr type 5"];

/// A table that may drop the membership messages for a multicast group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Blocked {
    table: String,
    group: IpAddr,
}

pub(super) fn find_blocked(ruleset: &str, settings: &Settings) -> BTreeSet<Blocked> {
    let groups = settings.own_networks().filter_map(|link| match link.cast {
        Cast::Multicast { group, .. } => Some(group),
        Cast::Unicast { .. } | Cast::Broadcast => None,
    });
    groups.flat_map(|group| blocking_tables(ruleset, group)).collect()
}

fn blocking_tables(ruleset: &str, group: IpAddr) -> Vec<Blocked> {
    let (family, protocol) = match group {
        // Switches flood these groups (RFC 4541, section 2.1.2).
        IpAddr::V4(v4) if matches!(v4.octets(), [224, 0, 0, _]) => return Vec::new(),
        IpAddr::V4(_) => ("ip ", Protocol::Igmp),
        IpAddr::V6(_) => ("ip6 ", Protocol::Icmpv6),
    };
    nftables::base_chains(ruleset)
        .iter()
        .filter(|chain| chain.table.starts_with(family) || chain.table.starts_with("inet "))
        .filter(|chain| chain.is_incoming() || chain.is_outgoing())
        .filter(|chain| {
            Message { ruleset, chain, protocol }
                .is_dropped(&chain.rules, JUMPS_MAX)
                .unwrap_or(chain.has_drop_policy)
        })
        .map(|chain| Blocked { table: chain.table.to_owned(), group })
        .collect()
}

/// A query or a report on its way through a base chain.
struct Message<'a> {
    ruleset: &'a str,
    chain: &'a BaseChain<'a>,
    protocol: Protocol,
}

impl Message<'_> {
    /// Returns the verdict of the first rule that decides, or `None` if none does.
    fn is_dropped(&self, rules: &[&str], jumps_left: u8) -> Option<bool> {
        for rule in rules.iter().filter(|rule| self.matches(rule)) {
            let mut words = rule.split(' ').take_while(|word| *word != "comment");
            match words.find(|word| ["accept", "drop", "reject", "return", "jump", "goto"].contains(word)) {
                Some("accept") => return Some(false),
                Some("drop" | "reject") => return Some(true),
                Some("return") => return None,
                Some(transfer) => {
                    let target = nftables::chain_rules(self.ruleset, self.chain.table, words.next()?);
                    let verdict = self.is_dropped(&target, jumps_left.checked_sub(1)?);
                    if verdict.is_some() || transfer == "goto" {
                        return verdict;
                    }
                }
                None => {}
            }
        }
        None
    }

    fn matches(&self, rule: &str) -> bool {
        let mld_type = if self.chain.is_incoming() { MLD_QUERY } else { MLD_REPORT };
        let has_type = nftables::operand(rule, "icmpv6 type ").is_none_or(|types| types.contains(&mld_type));
        let names_protocol = !nftables::may_match(rule, Protocol::Udp, |_, _| true);
        let names_multicast = MULTICAST.iter().any(|words| rule.contains(words));
        let is_general = !OTHER_TRAFFIC.iter().any(|words| rule.contains(words));
        let is_selected = names_protocol || names_multicast || is_general;
        is_selected && has_type && nftables::may_match(rule, self.protocol, |_, _| false)
    }
}

impl Blocked {
    pub(super) fn evaluate(&self, report: &mut Report) {
        let Self { table, group } = self;
        let (name, rule) = if group.is_ipv4() {
            ("IGMP", "ip protocol igmp")
        } else {
            ("MLD", "icmpv6 type { 130, 131, 143 }")
        };
        report.warn(
            "firewall",
            format!("nft table {table} may drop {name}: a switch with {name} snooping then stops delivering the heartbeats for {group}"),
            format!("use a `ucast` link, or accept {name} in both directions: {rule} accept"),
        );
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_first_rule_that_matches_a_query_decides() {
        for (policy, rules, regular, [igmp, mld]) in [
            ("accept", "ip protocol 2 drop", "", [true, false]),
            ("accept", "meta nfproto 2 igmp type 17 drop comment \"do not accept this\"", "", [true, false]),
            (
                "accept",
                "ct state 0x1 drop\nip saddr 192.0.2.1 drop\ntcp dport 80 drop",
                "drop",
                [false, false],
            ),
            ("drop", "iif \"lo\" accept\nct state 0x2,0x4 accept\nudp dport 694 accept", "", [true, true]),
            ("drop", "ip daddr 224.0.0.1 ip protocol 2 accept\nicmpv6 type 135 accept", "", [false, true]),
            ("drop", "icmpv6 type { 128, 130 } accept", "", [true, false]),
            ("drop", "meta pkttype 2 accept", "", [false, false]),
            ("accept", "jump zone\nreject with icmpx 3", "meta l4proto 2 accept", [false, true]),
            ("accept", "jump zone", "fib daddr type 5 return\ndrop", [false, false]),
        ] {
            let ruleset = format!(
                "table inet f {{\nchain i {{\ntype filter hook input priority 0; policy {policy};\n{rules}\n}}\nchain zone {{\n{regular}\n}}\n}}"
            );
            let blocked = ["239.0.0.1", "ff02::77", "224.0.0.77"]
                .map(|group| !super::blocking_tables(&ruleset, group.parse().unwrap()).is_empty());
            assert_eq!(blocked, [igmp, mld, false], "{rules}");
        }
    }
}
