//! Converts keepalived's `virtual_server` to a health check if its only real server is the node itself. Other
//! virtual servers stay with keepalived.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use super::Conf;
use super::statement::{Statement, seconds};
use crate::import::{Location, Machine};
use crate::services::{CheckMode, CheckSettings, OnNodes, Probe, Thresholds, Weight};

const INTERVAL: Duration = Duration::from_secs(1);
const SCRIPTS: [&str; 5] = ["notify_up", "notify_down", "quorum_up", "quorum_down", "MISC_CHECK"];

#[derive(Clone, Debug)]
pub(super) struct VirtualServer {
    pub(super) location: Location,
    pub(super) address: Option<SocketAddr>,
    /// The real servers.
    real: Vec<Option<SocketAddr>>,
    is_tcp: bool,
    /// The real servers that reply directly from the virtual IP, without NAT.
    direct: Vec<SocketAddr>,
    interval: Duration,
    /// The lines that run a script, such as `notify_down`.
    pub(super) scripts: Vec<Statement>,
}

impl VirtualServer {
    pub(super) fn read(statement: &Statement) -> Self {
        let real =
            || statement.block.iter().filter(|line| matches!(line.key(), "real_server" | "sorry_server"));
        let lines = real().flat_map(|real| &real.block).chain(&statement.block);
        let scripts = lines.filter(|line| SCRIPTS.contains(&line.key()));
        let is_direct = |real: &Statement| {
            let mut methods = [real, statement]
                .into_iter()
                .flat_map(|block| ["lb_kind", "lvs_method"].map(|key| block.find(key)));
            methods.find_map(|line| line).is_some_and(|line| !line.value().eq_ignore_ascii_case("NAT"))
        };
        Self {
            location: statement.location.clone(),
            address: socket(statement),
            real: real().map(socket).collect(),
            is_tcp: statement.find("protocol").is_none_or(|line| line.value().eq_ignore_ascii_case("TCP")),
            direct: real()
                .filter(|real| real.key() == "real_server" && is_direct(real))
                .filter_map(socket)
                .collect(),
            interval: statement.find("delay_loop").and_then(|line| seconds(line.value())).unwrap_or(INTERVAL),
            scripts: scripts.cloned().collect(),
        }
    }

    /// Returns the only real server, if it uses TCP and the same port as the virtual server.
    fn only_real_server(&self) -> Option<SocketAddr> {
        let [Some(real)] = self.real.as_slice() else { return None };
        let is_same_port = self.address.is_some_and(|address| address.port() == real.port());
        (is_same_port && self.is_tcp).then_some(*real)
    }

    /// Returns a TCP check, if the only real server is `node` itself.
    pub(super) fn check(&self, node: &str, others: &[&Conf], machine: &Machine) -> Option<CheckSettings> {
        let real = self.only_real_server()?;
        let is_itself = real.ip().is_loopback()
            || machine.has_address(node, real.ip())
            || self.differs_on_other_nodes(real, others);
        let address = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), real.port());
        is_itself.then(|| CheckSettings {
            name: None,
            probe: Probe::Tcp { address },
            interval: self.interval,
            timeout: self.interval.max(INTERVAL),
            mode: CheckMode::Prefer,
            thresholds: Thresholds::DEFAULT,
            weight: Weight::DEFAULT,
            nodes: OnNodes::All,
        })
    }

    /// Returns whether a cluster node is one of several real servers, and replies directly from the virtual
    /// IP.
    pub(super) fn balances_across_nodes(&self, nodes: &[&str], machine: &Machine) -> bool {
        let is_node = |real: &SocketAddr| nodes.iter().any(|node| machine.has_address(node, real.ip()));
        self.real.len() > 1 && self.direct.iter().any(is_node)
    }

    /// Returns whether each other node has a single, different real server for this address. Each node then
    /// points at itself.
    fn differs_on_other_nodes(&self, real: SocketAddr, others: &[&Conf]) -> bool {
        let servers = others.iter().flat_map(|conf| &conf.servers);
        let theirs: Vec<Option<SocketAddr>> =
            servers.filter(|server| server.address == self.address).map(Self::only_real_server).collect();
        !theirs.is_empty() && theirs.iter().all(|only| only.is_some_and(|only| only != real))
    }
}

/// Parses the address and port of a line such as `virtual_server 10.0.0.100 80`.
fn socket(line: &Statement) -> Option<SocketAddr> {
    let [address, port, ..] = line.values() else { return None };
    Some(SocketAddr::new(address.parse().ok()?, port.parse().ok()?))
}
