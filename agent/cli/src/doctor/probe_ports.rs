//! Checks that load balancers can reach the probe ports, and that the kernel gates them.

use agent_api::problem::Code;
use agent_api::states::Word::Known;
use agent_api::status::Status;
use agent_config::ports;
use agent_config::settings::Settings;
use agent_core::config::GateKind;
use agent_kernel::net::probe_socket::ProbeSocket;

use crate::doctor::agent::Agent;
use crate::doctor::system::read_trimmed;
use crate::doctor::{Report, firewall};

const CHECK: &str = "probe port";

#[derive(Clone, Debug)]
pub(super) struct ProbePort {
    port: u16,
    /// Set if another process has bound the port.
    is_taken: bool,
    /// Set if the kernel may assign the port to an outgoing connection.
    is_ephemeral: bool,
    /// The firewall tables that may drop probes, if the rules could be read.
    filters: Option<Vec<String>>,
}

pub(super) fn read(settings: &Settings, agent: &Agent, status: Option<&Status>) -> Vec<ProbePort> {
    let mut ports = ports::own_probe_ports(settings).peekable();
    let rules = ports.peek().and_then(|_| firewall::nft_rules().ok());
    // Both apply to IPv6 too.
    let local_range = read_trimmed("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let reserved = read_trimmed("/proc/sys/net/ipv4/ip_local_reserved_ports").unwrap_or_default();
    ports
        .map(|(_, port)| ProbePort {
            port,
            is_taken: status.map_or(*agent == Agent::NotRunning, |status| !is_bound_by_agent(port, status))
                && ProbeSocket::is_in_use(port),
            is_ephemeral: lists_port(&local_range, port) && !lists_port(&reserved, port),
            filters: rules.as_deref().map(|rules| firewall::tables_blocking_tcp(rules, port)),
        })
        .collect()
}

/// Returns whether a sysctl's comma-separated ports and port ranges include `port`.
fn lists_port(list: &str, port: u16) -> bool {
    list.split(',').any(|range| {
        let (first, last) = range.split_once(['-', '\t']).unwrap_or((range, range));
        matches!((first.parse::<u16>(), last.parse()), (Ok(first), Ok(last)) if (first..=last).contains(&port))
    })
}

fn is_bound_by_agent(port: u16, status: &Status) -> bool {
    let Some(group) = status.groups.iter().find(|group| group.probe_port == Some(port)) else { return false };
    !status.problem_details.iter().any(|problem| {
        let is_unbound = problem.is(Code::ProbePortUnanswered) || problem.is(Code::ProbePortUnavailable);
        let is_here = problem.subject.node.as_ref() == Some(&status.node);
        is_unbound && is_here && problem.subject.group.as_ref() == Some(&group.name)
    })
}

impl ProbePort {
    pub(super) fn evaluate(&self, agent: &Agent, report: &mut Report) {
        let port = self.port;
        if self.is_taken {
            let what = format!("TCP port {port} is in use by another process");
            return report.fail(CHECK, what, format!("see which one: ss -tanp sport = {port}"));
        }
        if self.is_ephemeral {
            report.warn(
                CHECK,
                format!("TCP port {port} is ephemeral: an outgoing connection may take it before xbeat starts"),
                "choose a port outside net.ipv4.ip_local_port_range, or add it to net.ipv4.ip_local_reserved_ports",
            );
        }
        match self.filters.as_deref() {
            None => {
                report.ok(CHECK, format!("the firewall rules were not read; they must accept TCP {port}"))
            }
            Some([]) => report.ok(CHECK, format!("no nft rule blocks TCP {port}")),
            Some(filters) => report.warn(
                CHECK,
                format!("{}: packets are dropped, and no rule accepts TCP {port}", filters.join(", ")),
                format!("accept TCP {port} from the load balancer"),
            ),
        }
        if matches!(agent, Agent::Running { gate, .. } if *gate != Known(GateKind::Kernel)) {
            report.warn(
                CHECK,
                format!(
                    "the gate is in userspace: if the agent hangs, TCP port {port} still accepts connections"
                ),
                "configure the load balancer to probe with HTTP",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Verdict;

    #[test]
    fn a_taken_or_filtered_port_is_reported() {
        for (is_taken, chain, expected) in [
            (false, "policy accept;", Verdict::Ok),
            (true, "policy accept;", Verdict::Fail),
            (false, "policy accept;\ntcp dport 80 drop", Verdict::Ok),
            (false, "policy accept;\ntcp dport 61000 drop", Verdict::Warn),
            (false, "policy drop;\nudp dport 61000 accept\niif \"lo\" accept", Verdict::Warn),
            (false, "policy drop;\ntcp dport 61000-61009 accept", Verdict::Ok),
        ] {
            let rules =
                format!("table inet f {{\nchain i {{\ntype filter hook input priority 0; {chain}\n}}\n}}");
            let filters = Some(firewall::tables_blocking_tcp(&rules, 61000));
            let mut report = Report { status: Verdict::Ok, findings: Vec::new() };
            ProbePort { port: 61000, is_taken, is_ephemeral: false, filters }
                .evaluate(&Agent::NotRunning, &mut report);
            assert_eq!(report.status, expected, "{chain}");
        }
    }
}
