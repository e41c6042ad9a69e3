//! Checks whether the local nftables firewall blocks the ports of a group.
//!
//! Only certain cases are reported: an unconditional rule that drops traffic to the port, with no earlier
//! rule that may accept it.

use agent_api::problem::{Details, Problem};

use super::nftables::{
    BaseChain, CT_NEW, LIST_RULESET, Protocol, base_chains, is_plain_drop, may_match, may_match_state,
};
use super::program::{CAPTURE_TIMEOUT, capture_output, command};

/// Returns a problem for the first blocked port, or `None` if there is none or the ruleset cannot be read.
pub(crate) async fn find_blocked_port(ports: &[u16]) -> Option<Problem> {
    if ports.is_empty() {
        return None;
    }
    let output = capture_output(command("nft", LIST_RULESET), CAPTURE_TIMEOUT).await.ok()?;
    first_dropped(&String::from_utf8_lossy(&output.stdout), ports)
}

fn first_dropped(rules: &str, ports: &[u16]) -> Option<Problem> {
    ports.iter().find_map(|port| {
        Some(
            Details::FirewallDropsClients { port: u64::from(*port), table: blocking_table(rules, *port)? }
                .into(),
        )
    })
}

/// Returns the table that drops all traffic to a port.
fn blocking_table(rules: &str, port: u16) -> Option<String> {
    let chain = base_chains(rules).into_iter().find(|chain| chain.is_incoming() && blocks(chain, port))?;
    Some(chain.table.to_owned())
}

fn blocks(chain: &BaseChain<'_>, port: u16) -> bool {
    // Once some clients may pass the chain, its later rules prove nothing.
    let first = chain.rules.iter().find(|rule| is_plain_drop(rule, port) || may_accept_port(rule, port));
    first.is_some_and(|rule| is_plain_drop(rule, port))
}

fn may_accept_port(rule: &str, port: u16) -> bool {
    let is_wanted = |from, to| (from..=to).contains(&port);
    let matches_new = may_match_state(rule, CT_NEW);
    let may_accept = ["accept", "jump ", "goto ", "vmap "].iter().any(|verdict| rule.contains(verdict));
    may_accept && matches_new && !rule.contains("\"lo\"") && may_match(rule, Protocol::Tcp, is_wanted)
}

#[cfg(test)]
mod tests {
    use super::blocking_table;

    #[test]
    fn only_a_rule_that_blocks_all_clients_is_reported() {
        for (rules, is_blocked) in [
            ("tcp dport 80 drop", true),
            ("iifname \"eth0\" tcp dport { 80, 443 } counter packets 0 bytes 0 reject with tcp reset", true),
            ("iifname \"lo\" accept\nct state 0x2,0x4 accept\ntcp dport 80 drop", true),
            ("ip saddr 10.0.0.0/8 ct state 0x8 accept\ntcp dport 80 drop", false),
            ("ip saddr 10.0.0.0/8 tcp dport 80 accept\ntcp dport 80 drop", false),
            ("ip saddr 192.0.2.1 tcp dport 80 drop", false),
            ("tcp dport 80 ct count over 20 drop", false),
            ("jump docker\ntcp dport 80 drop", false),
            ("tcp dport 81 drop", false),
            ("drop", false),
        ] {
            let chain = |hook: &str| {
                format!(
                    "table inet lab {{\n\tchain c {{\n\t\ttype filter hook {hook} priority 0; policy accept;\n{rules}\n\t}}\n}}"
                )
            };
            let expected = is_blocked.then(|| "inet lab".to_owned());
            assert_eq!(blocking_table(&chain("input"), 80), expected, "{rules}");
            assert_eq!(blocking_table(&chain("output"), 80), None, "{rules}");
        }
    }

    #[test]
    fn the_problem_names_the_port_and_the_table() {
        let rules = "table inet f {\nchain i {\ntype filter hook input priority 0;\ntcp dport 443 drop\n}\n}";
        let problem = super::first_dropped(rules, &[80, 443])
            .map(|problem| (problem.code(), String::from(problem.message())));
        let message = "the firewall drops connections to TCP port 443 (nft table inet f).".to_owned();
        assert_eq!(problem, Some((agent_api::problem::Code::FirewallDropsClients, message)));
    }
}
