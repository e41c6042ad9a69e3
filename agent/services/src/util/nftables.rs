//! Parses the output of `nft list ruleset`, and decides which packets a rule may match. Only the protocol, the
//! destination port and the conntrack state are evaluated, so the rule may match fewer.

use std::iter;

/// The arguments with which `nft` prints the ruleset.
pub const LIST_RULESET: [&str; 3] = ["-n", "list", "ruleset"];

/// A chain that is attached to a netfilter hook.
#[derive(Debug, PartialEq, Eq)]
pub struct BaseChain<'a> {
    /// The family and name of its table, such as `inet filter`.
    pub table: &'a str,
    hook: &'a str,
    pub has_drop_policy: bool,
    pub rules: Vec<&'a str>,
}

impl BaseChain<'_> {
    pub fn is_incoming(&self) -> bool {
        matches!(self.hook, "prerouting" | "input")
    }

    pub fn is_outgoing(&self) -> bool {
        matches!(self.hook, "output" | "postrouting")
    }
}

/// Returns the base chains of a ruleset. Jumps to regular chains are not followed.
pub fn base_chains(ruleset: &str) -> Vec<BaseChain<'_>> {
    let mut chains = Vec::new();
    let mut table = "";
    let mut lines = ruleset.lines().map(str::trim).peekable();
    while let Some(line) = lines.next() {
        if let Some(name) = line.strip_prefix("table ") {
            table = name.trim_end_matches('{').trim();
        } else if let ["type", _, "hook", hook, ..] = line.split(' ').collect::<Vec<_>>()[..] {
            // A closing brace may only end an anonymous chain, so read up to the next declaration.
            let body = iter::from_fn(|| {
                lines.next_if(|line| !line.starts_with("chain ") && !line.starts_with("table "))
            });
            let rules = body.filter(|line| !matches!(*line, "" | "}")).collect();
            chains.push(BaseChain { table, hook, has_drop_policy: line.contains("policy drop"), rules });
        }
    }
    chains
}

/// Returns the rules of a regular chain, which is the target of a `jump` or `goto`.
pub fn chain_rules<'a>(ruleset: &'a str, table: &str, chain: &str) -> Vec<&'a str> {
    let table = format!("table {table} {{");
    let chain = format!("chain {chain} {{");
    let lines = ruleset.lines().map(str::trim).skip_while(|line| !line.starts_with(&table));
    lines.skip_while(|line| !line.starts_with(&chain)).skip(1).take_while(|line| *line != "}").collect()
}

/// Returns the operand of a rule's first match on `field`, such as `ip daddr`: one value, the elements of a
/// set, or just `!=`.
pub fn operand<'a>(rule: &'a str, field: &str) -> Option<Vec<&'a str>> {
    let (_, rest) = rule.split_once(field)?;
    Some(values(&rest.split([' ', ',']).filter(|word| !word.is_empty()).collect::<Vec<_>>()))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    Tcp,
    Udp,
    Igmp,
    Icmpv6,
}

/// Protocols, by their names and numbers in nft.
const PROTOCOLS: [(&str, &str, Option<Protocol>); 7] = [
    ("tcp", "6", Some(Protocol::Tcp)),
    ("udp", "17", Some(Protocol::Udp)),
    ("icmp", "1", None),
    ("icmpv6", "58", Some(Protocol::Icmpv6)),
    ("ipv6-icmp", "58", Some(Protocol::Icmpv6)),
    ("sctp", "132", None),
    ("igmp", "2", Some(Protocol::Igmp)),
];

/// Returns whether the rule may match a packet of this protocol to a wanted port. `is_wanted` gets the first
/// and last port of a range.
pub fn may_match(rule: &str, protocol: Protocol, is_wanted: impl Fn(u16, u16) -> bool) -> bool {
    let words: Vec<&str> = rule.split([' ', ',']).filter(|word| !word.is_empty()).collect();
    may_match_protocol(&words, protocol) && may_match_port(&words, is_wanted)
}

/// Conntrack states, as bits of `ct state`.
pub const CT_INVALID: u8 = 0x1;
pub const CT_NEW: u8 = 0x8;

/// Returns whether the rule may match a packet in one of the conntrack `states`.
pub fn may_match_state(rule: &str, states: u8) -> bool {
    let Some((_, rest)) = rule.split_once("ct state ") else { return true };
    let is_negated = rest.starts_with('!');
    let rest = rest.trim_start_matches(['!', '=', ' ']).trim_start_matches("vmap ");
    let operand = rest.split(if rest.starts_with('{') { '}' } else { ' ' }).next().unwrap_or_default();
    match operand.split([' ', ',']).filter_map(parse_state).reduce(|left, right| left | right) {
        Some(named) if is_negated => states & !named != 0,
        Some(named) => states & named != 0,
        // A named set may contain any state.
        None => true,
    }
}

/// Parses a conntrack state, given by name or by number.
fn parse_state(word: &str) -> Option<u8> {
    match word {
        "invalid" => Some(CT_INVALID),
        "established" => Some(0x2),
        "related" => Some(0x4),
        "new" => Some(CT_NEW),
        "untracked" => Some(0x40),
        _ => u8::from_str_radix(word.strip_prefix("0x")?, 16).ok(),
    }
}

/// Returns whether the rule drops all traffic to a TCP port, from any source.
pub(crate) fn is_plain_drop(rule: &str, port: u16) -> bool {
    let mut words = rule.split([' ', ',']).filter(|word| !word.is_empty());
    let mut names_port = false;
    while let Some(word) = words.next() {
        match word {
            "drop" | "reject" => {
                return names_port && may_match(rule, Protocol::Tcp, |from, to| (from..=to).contains(&port));
            }
            // Interface and protocol matches are accepted. A counter has four more words.
            "iifname" | "iif" | "l4proto" | "protocol" | "nexthdr" => drop(words.next()),
            "counter" => drop(words.nth(3)),
            "dport" => {
                names_port = true;
                if words.next() == Some("{") {
                    words.by_ref().take_while(|word| *word != "}").for_each(drop);
                }
            }
            "ip" | "ip6" | "meta" | "tcp" | "th" => {}
            // A condition that not every client meets.
            _ => return false,
        }
    }
    false
}

fn may_match_protocol(words: &[&str], protocol: Protocol) -> bool {
    // These keywords are followed by a protocol or a set of protocols.
    let position = words.iter().position(|word| ["l4proto", "protocol", "nexthdr"].contains(word));
    let named = match position {
        Some(position) => values(&words[position + 1..]),
        None => words.iter().copied().take_while(|word| *word != "with").collect(),
    };
    if named.first() == Some(&"!=") {
        return true;
    }
    let allows_numbers = position.is_some();
    let entries = named.iter().filter_map(|word| {
        PROTOCOLS.iter().find(|(name, number, _)| word == name || allows_numbers && word == number)
    });
    let mut known = entries.map(|(_, _, protocol)| *protocol).peekable();
    known.peek().is_none() || known.any(|found| found == Some(protocol))
}

fn may_match_port(words: &[&str], is_wanted: impl Fn(u16, u16) -> bool) -> bool {
    let Some(position) = words.iter().position(|word| *word == "dport") else { return true };
    let named = values(&words[position + 1..]);
    // A named set may contain any port, and `!=` matches most.
    let ranges: Option<Vec<(u16, u16)>> = named.into_iter().map(parse_port_range).collect();
    ranges.is_none_or(|ranges| ranges.into_iter().any(|(from, to)| is_wanted(from, to)))
}

fn parse_port_range(word: &str) -> Option<(u16, u16)> {
    let (from, to) = word.split_once('-').unwrap_or((word, word));
    Some((from.parse().ok()?, to.parse().ok()?))
}

/// Returns the operand at the start of `words`: one value, the elements of a set in braces, or just `!=`.
fn values<'w>(words: &[&'w str]) -> Vec<&'w str> {
    match words {
        ["{", set @ ..] => set.iter().copied().take_while(|word| *word != "}").collect(),
        ["!=", ..] => vec!["!="],
        [first, ..] => vec![first],
        [] => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::{BaseChain, CT_INVALID, CT_NEW, Protocol, base_chains, may_match, may_match_state};

    #[test]
    fn conntrack_states_are_read_as_nft_prints_them() {
        for (rule, invalid, new) in [
            ("drop", true, true),
            ("ct state 0x1 drop", true, false),
            ("ct state invalid drop", true, false),
            ("ct state 0x2,0x4 meta mark 0x8 accept", false, false),
            ("ct state 0x1,0x8 drop", true, true),
            ("ct state { 0x8, 0x40 } tcp dport 80 accept", false, true),
            ("ct state != 0x1 accept", false, true),
            ("ct state ! 0x2,0x8 drop", true, false),
            ("ct state vmap { 0x1 : drop, 0x2 : accept }", true, false),
            ("ct state @states drop", true, true),
        ] {
            assert_eq!(
                [CT_INVALID, CT_NEW].map(|state| may_match_state(rule, state)),
                [invalid, new],
                "{rule}"
            );
        }
    }

    #[test]
    fn rules_belong_to_their_own_chain_and_table() {
        let ruleset = "
            table inet a {
                chain in {
                    type filter hook input priority 0; policy drop;
                    tcp dport 22 accept
                }

                chain regular {
                    drop
                }
            }
            table ip b {
                chain out {
                    type filter hook output priority 0; policy accept;
                }
            }";
        let expected = [
            BaseChain {
                table: "inet a",
                hook: "input",
                has_drop_policy: true,
                rules: vec!["tcp dport 22 accept"],
            },
            BaseChain { table: "ip b", hook: "output", has_drop_policy: false, rules: Vec::new() },
        ];
        assert_eq!(base_chains(ruleset), expected);
    }

    #[test]
    fn a_rule_for_another_protocol_or_port_does_not_match() {
        for (rule, heartbeats, clients) in [
            ("drop", true, true),
            ("type filter hook input priority filter; policy drop;", true, true),
            ("tcp dport 80 drop", false, false),
            ("tcp dport 80 reject with tcp reset", false, false),
            ("meta l4proto 6 tcp dport 1024-65535 drop", false, true),
            ("ip protocol icmp drop", false, false),
            ("ip saddr 10.0.0.9 counter packets 1 bytes 6 drop", true, true),
            ("ip saddr 10.0.0.9 reject with icmp port-unreachable", true, true),
            ("meta l4proto { 6, 17 } th dport { 25, 600-700 } drop", true, false),
            ("meta l4proto { 1, 58 } drop", false, false),
            ("meta l4proto != 17 drop", true, true),
            ("udp dport { 53, 5353 } drop", false, false),
            ("udp dport != 53 drop", true, false),
            ("udp dport @open drop", true, false),
            ("iifname \"eth0\" udp dport 694 drop", true, false),
        ] {
            let is_heartbeat = may_match(rule, Protocol::Udp, |from, to| (from..=to).contains(&694));
            let is_client = may_match(rule, Protocol::Tcp, |_, to| to >= 1024);
            assert_eq!((is_heartbeat, is_client), (heartbeats, clients), "{rule}");
        }
    }
}
