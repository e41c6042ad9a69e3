//! Checks that the firewall passes heartbeats and the packets that reset client connections after a failover,
//! and that ping sockets can be opened.

use std::collections::BTreeMap;
use std::io;

use agent_config::settings::Settings;
use agent_daemon::heartbeat::ping::socket::{Family, Kind, Socket};
use agent_services::util::nftables::{self, BaseChain, CT_INVALID, Protocol};
use agent_services::util::program;
use nix::errno::Errno;

use crate::doctor::kernel::Programs;
use crate::doctor::system::read_trimmed;
use crate::doctor::{Facts, Report};

/// The lowest source port that clients use.
const MIN_CLIENT_PORT: u16 = 1024;
/// The port of `ha-cluster` in /etc/services.
const HA_CLUSTER_PORT: u16 = 694;

#[derive(Clone, Debug, Default)]
pub(super) struct Firewall {
    /// Tables that may drop heartbeats.
    pub(super) filters: Vec<String>,
    /// Set if rules that do not drop mention the ports of all links.
    pub(super) mentions_ports: bool,
    /// The reason why the rules could not be read.
    pub(super) read_error: Option<String>,
    /// Tables that may drop packets to clients.
    pub(super) output_filters: Vec<String>,
    /// Set if conntrack does not pick up established connections (`nf_conntrack_tcp_loose` is 0).
    pub(super) is_strict: bool,
}

/// The kind of ping socket for each address family, or the error from opening it.
pub(super) type PingSockets = BTreeMap<&'static str, Result<Kind, Errno>>;

pub(super) fn read(ruleset: &io::Result<String>, ports: &[u16]) -> Firewall {
    let mut firewall = match ruleset {
        Ok(rules) => read_rules(rules, ports),
        Err(error) => Firewall { read_error: Some(error.to_string()), ..Firewall::default() },
    };
    firewall.is_strict = read_trimmed("/proc/sys/net/netfilter/nf_conntrack_tcp_loose")
        .is_some_and(|value| value.trim() == "0");
    // The tables of iptables-legacy only exist once they have been used.
    let legacy_tables = read_trimmed("/proc/net/ip_tables_names").unwrap_or_default();
    if legacy_tables.lines().any(|table| table == "filter") && firewall.filters.is_empty() {
        firewall.read_error =
            Some("iptables-legacy has them; they must accept heartbeats in both directions".to_owned());
    }
    firewall
}

fn read_rules(rules: &str, ports: &[u16]) -> Firewall {
    let udp_rules =
        rules.lines().filter(|rule| !drops(rule) && nftables::may_match(rule, Protocol::Udp, |_, _| true));
    let words: Vec<&str> =
        udp_rules.flat_map(|rule| rule.split(|c: char| !c.is_ascii_alphanumeric() && c != '-')).collect();
    let hits_heartbeats = |rule: &str| may_match_heartbeats(rule, ports);
    let hits_clients = |rule: &str| nftables::may_match(rule, Protocol::Tcp, |_, to| to >= MIN_CLIENT_PORT);
    let chains = nftables::base_chains(rules);
    let local = chains.iter().filter(|chain| chain.is_incoming() || chain.is_outgoing());
    Firewall {
        filters: dropping_tables(local, hits_heartbeats),
        mentions_ports: ports.iter().all(|port| is_mentioned(*port, &words)),
        output_filters: dropping_tables(chains.iter().filter(|chain| chain.is_outgoing()), hits_clients),
        ..Firewall::default()
    }
}

fn may_match_heartbeats(rule: &str, ports: &[u16]) -> bool {
    let is_ours = |from, to| ports.iter().any(|port| (from..=to).contains(port));
    // Conntrack never classifies a heartbeat as invalid.
    nftables::may_match_state(rule, !CT_INVALID) && nftables::may_match(rule, Protocol::Udp, is_ours)
}

/// Returns the tables that may drop connections to a TCP port, unless a rule accepts that port.
pub(super) fn tables_blocking_tcp(rules: &str, port: u16) -> Vec<String> {
    let mut accepting = rules.lines().filter(|rule| rule.contains("dport") && rule.contains("accept"));
    if accepting.any(|rule| may_match_connections(rule, port)) {
        return Vec::new();
    }
    let chains = nftables::base_chains(rules);
    dropping_tables(chains.iter().filter(|chain| chain.is_incoming()), |rule| {
        may_match_connections(rule, port)
    })
}

fn may_match_connections(rule: &str, port: u16) -> bool {
    nftables::may_match_state(rule, !CT_INVALID)
        && nftables::may_match(rule, Protocol::Tcp, |from, to| (from..=to).contains(&port))
}

/// Returns the tables of the chains that have a drop policy or a relevant drop rule.
fn dropping_tables<'a>(
    chains: impl Iterator<Item = &'a BaseChain<'a>>,
    is_relevant: impl Fn(&str) -> bool,
) -> Vec<String> {
    let mut tables: Vec<String> = chains
        .filter(|chain| {
            chain.has_drop_policy || chain.rules.iter().any(|rule| drops(rule) && is_relevant(rule))
        })
        .map(|chain| format!("nft table {}", chain.table))
        .collect();
    tables.dedup();
    tables
}

fn drops(rule: &str) -> bool {
    rule.ends_with("drop") || rule.contains("reject")
}

/// Returns whether the words of the rules mention the port, by number or by its name in /etc/services.
fn is_mentioned(port: u16, words: &[&str]) -> bool {
    words.contains(&port.to_string().as_str()) || port == HA_CLUSTER_PORT && words.contains(&"ha-cluster")
}

pub(super) fn nft_rules() -> io::Result<String> {
    match program::capture_output_blocking("nft", &nftables::LIST_RULESET) {
        Ok(output) if output.status.success() => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Ok(_) => Err(io::Error::other("this user may not list them with nft")),
        Err(error) => Err(io::Error::other(format!("cannot run nft: {error}"))),
    }
}

/// Tries to open a ping socket for each address family of the targets.
pub(super) fn ping_sockets(settings: &Settings) -> PingSockets {
    let mut sockets = BTreeMap::new();
    for target in settings.pings.iter().flat_map(|ping| &ping.targets) {
        let label = if target.address.is_ipv4() { "IPv4" } else { "IPv6" };
        sockets.entry(label).or_insert_with(|| {
            let socket = Socket::open(Family::from_address(target.address));
            socket.map(|socket| socket.kind)
        });
    }
    sockets
}

impl Firewall {
    pub(super) fn evaluate(&self, ports: &[u16], report: &mut Report) {
        let ports: Vec<String> = ports.iter().map(|port| format!("UDP {port}")).collect();
        let ports = ports.join(", ");
        let filters = self.filters.join(", ");
        if let Some(why) = &self.read_error {
            report.ok("firewall", format!("the rules were not read: {why}"));
        } else if filters.is_empty() {
            report.ok("firewall", "no rule drops heartbeats");
        } else if self.mentions_ports {
            report.ok("firewall", format!("{filters}: packets are filtered, and {ports} is named"));
        } else {
            report.warn(
                "firewall",
                format!("{filters}: packets are dropped, and no rule accepts {ports}"),
                format!("accept {ports} from and to the other nodes"),
            );
        }
    }
}

/// Checks that the client connections of a failed node can be reset.
pub(super) fn evaluate_connections(facts: &Facts, report: &mut Report) {
    let findings_before = report.findings.len();
    let firewall = &facts.firewall;
    if let Some(error) = &facts.tickler_error {
        let what =
            format!("client connections cannot be reset, because no raw socket can be opened: {error}");
        report.warn("connections", what, "give the agent CAP_NET_RAW");
    }
    if !firewall.output_filters.is_empty() {
        let filters = firewall.output_filters.join(", ");
        report.warn("connections",
            format!(
                "{filters}: some outgoing packets are dropped, perhaps the tickle ACKs that reset the clients of a failed node"
            ),
            "accept outgoing TCP from the virtual IPs, including `ct state invalid`",
        );
    }
    if firewall.is_strict {
        report.warn(
            "connections",
            "the firewall drops the answers of clients to tickle ACKs after a failover".to_owned(),
            "sysctl -w net.netfilter.nf_conntrack_tcp_loose=1",
        );
    }
    if facts.lacks_cgroup2 {
        report.warn(
            "connections",
            "there is no cgroup2: client connections are polled every 2 s, and newer ones are missed"
                .to_owned(),
            "mount -t cgroup2 none /sys/fs/cgroup/unified",
        );
    }
    if report.findings.len() == findings_before {
        let limit = match facts.kernel.programs {
            Programs::Loaded | Programs::ClockShifted => "",
            Programs::NotBuiltIn | Programs::Denied | Programs::Refused(_) => {
                "; without eBPF, those of the last 2 s are missed"
            }
        };
        report.ok("connections", format!("client connections can be reset after a failover{limit}"));
    }
}

pub(super) fn evaluate_pings(sockets: &PingSockets, report: &mut Report) {
    for (family, socket) in sockets {
        match socket {
            Ok(Kind::Unprivileged) => {
                report.ok("ping", format!("{family} targets are pinged without privileges"))
            }
            Ok(Kind::Raw) => report.ok("ping", format!("{family} targets are pinged through a raw socket")),
            Err(why) => report.fail(
                "ping",
                format!("{family} targets cannot be pinged: {why}"),
                "give the agent CAP_NET_RAW, or add its group to net.ipv4.ping_group_range",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn rules_that_drop_outgoing_packets_are_found() {
        let rules = "table inet f {\n chain o {\n type filter hook output priority 0; policy accept;\n ct state 0x1 drop\n }\n}";
        let firewall = super::read_rules(rules, &[694]);
        assert_eq!(
            (firewall.filters.len(), &*firewall.output_filters),
            (0, &["nft table inet f".to_owned()][..])
        );
    }

    #[test]
    fn heartbeats_need_a_rule_for_udp_in_either_direction() {
        for hook in ["input", "output"] {
            let rules = format!(
                "table inet f {{\n chain c {{\n type filter hook {hook} priority 0; policy drop;\n tcp dport 694 accept"
            );
            let firewall = super::read_rules(&rules, &[694]);
            assert_eq!((firewall.filters.len(), firewall.mentions_ports), (1, false), "{hook}");
        }
    }

    #[test]
    fn only_rules_that_drop_incoming_packets_count() {
        let input = "type filter hook input priority 0; policy";
        for (rules, filters, mentions_port) in [
            (
                format!("table inet f {{\n chain i {{\n {input} drop;\n tcp dport 22 accept\n }}\n}}"),
                1,
                false,
            ),
            (
                format!(
                    "table inet f {{\n chain i {{\n {input} accept;\n udp dport 694 accept\n counter drop"
                ),
                1,
                true,
            ),
            (
                "table ip f {\n chain i {\n type filter hook forward priority 0; policy drop;\n }\n}"
                    .to_owned(),
                0,
                false,
            ),
            (
                format!("table inet f {{\n chain i {{\n {input} accept;\n tcp dport 80 drop\n }}\n}}"),
                0,
                false,
            ),
            (
                format!("table inet f {{\n chain i {{\n {input} accept;\n udp dport 694 drop\n }}\n}}"),
                1,
                false,
            ),
            (String::new(), 0, false),
        ] {
            let firewall = super::read_rules(&rules, &[694]);
            assert_eq!(
                (firewall.filters.len(), firewall.mentions_ports),
                (filters, mentions_port),
                "{rules}"
            );
            assert!(firewall.filters.iter().all(|filter| filter == "nft table inet f"));
            assert!(firewall.output_filters.is_empty(), "{rules}");
        }
    }
}
