//! Sends ARP, NDP and TCP probes, to find out which machines answer for the virtual IPs and whether their
//! ports are open.
//!
//! A round can take several seconds, so it runs on its own thread.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use agent_common::{GroupId, NodeId};
use agent_config::machine::{self, ThisMachine};
use agent_config::settings::{Cast, Settings};
use agent_kernel::clock;
use agent_kernel::net::interface::{self, Interface};
use agent_kernel::net::neighbour_probe::{Mac, Replies, own_macs, who_has};
use agent_kernel::net::{configured_interface, syn_probe};

use crate::control::reachability::echo;
use crate::control::reachability::results::{ProbeFailure, ProbeKind, ProbeResult};

const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Time after which a round probes no further ports.
const ROUND_TIMEOUT: Duration = Duration::from_secs(10);
/// A subnet with fewer host bits has no address that is likely to be unused.
const HOST_BITS_MIN: u8 = 4;
/// A machine that answers for this many unused addresses is assumed to answer for all of them (proxy ARP).
const FREE_ADDRESSES: usize = 2;

/// An address to probe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ProbeTarget {
    /// The group in whose status a failure appears.
    pub(super) group: GroupId,
    pub(super) address: IpAddr,
    /// Name of the group or node to which the address belongs.
    pub(super) owner: String,
    pub(super) kind: TargetKind,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum TargetKind {
    /// An address of this node, on the configured `interface`.
    Own { interface: String },
    /// A virtual IP that another node serves on these ports. `interface` is where this node would serve it,
    /// if ARP or NDP must find it there.
    Served { holder: String, ports: Vec<u16>, interface: Option<String> },
    /// A routed virtual IP that another node serves, and that has no port to probe.
    Routed { holder: String },
}

/// Returns the addresses that a node has on the unicast links, each with the interface of its first link.
pub(super) fn link_addresses(node: NodeId, settings: &Settings) -> BTreeMap<IpAddr, &str> {
    let mut addresses = BTreeMap::new();
    for link in settings.links.iter().filter_map(|link| link.network()) {
        if let Cast::Unicast { .. } = link.cast
            && let Some(address) = link.cast.address_of(node)
        {
            addresses.entry(address).or_insert(link.interface.as_str());
        }
    }
    addresses
}

/// Returns whether a peer's host answers ARP or NDP for one of its link addresses.
pub(super) fn host_is_up(addresses: &[IpAddr], settings: &Settings) -> io::Result<bool> {
    let machine = ThisMachine { interfaces: machine::interfaces()?, ..ThisMachine::default() };
    for address in addresses {
        let Some((name, _)) = machine.interface_for_subnet(*address) else { continue };
        let Some(device) =
            interface::look_up(name)?.filter(|device| device.has_ethernet && device.is_running)
        else {
            continue;
        };
        let sender = arp_sender(*address, name, &machine, settings);
        if address.is_ipv4() && sender.is_none() {
            continue;
        }
        // Fails if the interface has no IPv6 source address.
        if who_has(&[*address], &device, |_| sender).is_ok_and(|answers| !answers.is_empty()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns this node's own IPv4 address in the subnet of `target`. Virtual IPs are excluded, since an ARP
/// request from one would redirect clients here.
fn arp_sender(
    target: IpAddr,
    interface: &str,
    machine: &ThisMachine,
    settings: &Settings,
) -> Option<Ipv4Addr> {
    let mut addresses = machine.interfaces.iter().find(|known| known.name == interface)?.addresses.iter();
    let virtual_ips: Vec<IpAddr> =
        settings.groups.iter().flat_map(|group| &group.addresses).map(|served| served.address).collect();
    addresses.find_map(|(own, prefix)| {
        let IpAddr::V4(v4) = own else { return None };
        let is_own = *own != target && !virtual_ips.contains(own);
        (is_own && machine::is_same_subnet(*own, *prefix, target)).then_some(*v4)
    })
}

/// Runs one round of probes. Skips the targets that cannot be probed from this node.
pub(super) fn probe_all(targets: &[ProbeTarget], settings: &Settings) -> io::Result<Vec<ProbeResult>> {
    let deadline = clock::now().after(ROUND_TIMEOUT);
    let own = own_macs()?;
    let machine = ThisMachine { interfaces: machine::interfaces()?, ..ThisMachine::default() };
    let mut networks: BTreeMap<(String, bool), (Interface, Vec<&ProbeTarget>)> = BTreeMap::new();
    for target in targets {
        if let Some(found) = target.interface(&machine, settings) {
            let key = (found.name.clone(), target.address.is_ipv4());
            let (_, probed) = networks.entry(key).or_insert((found, Vec::new()));
            probed.push(target);
        }
    }
    let mut results = Vec::new();
    for (device, probed) in networks.values() {
        let addresses: Vec<IpAddr> = probed.iter().map(|target| target.address).collect();
        // Fails if the interface lacks a source address.
        let answers =
            who_has(&addresses, device, |target| arp_sender(target, &device.name, &machine, settings));
        let Ok(answers) = answers else { continue };
        for target in probed {
            results.extend(target.evaluate(&answers, &own, device, &machine, settings));
        }
    }
    for target in targets {
        let is_unanswered = results.iter().any(|result| {
            result.kind == ProbeKind::Answered(target.group, target.address) && result.failure.is_some()
        });
        if !is_unanswered && clock::now() < deadline {
            results.extend(target.probe_ports());
            results.extend(target.probe_route());
        }
    }
    Ok(results)
}

impl ProbeTarget {
    /// Returns the interface on the address's subnet. A node on no such subnet can probe only the ports.
    fn interface(&self, machine: &ThisMachine, settings: &Settings) -> Option<Interface> {
        let found = match &self.kind {
            // The node may be running duplicate address detection itself, before it adds the address.
            TargetKind::Own { interface } => configured_interface::look_up(interface, settings)
                .map(|found| found.filter(|found| found.has_address(self.address))),
            TargetKind::Served { interface: Some(interface), .. } => {
                configured_interface::look_up(interface, settings)
            }
            TargetKind::Served { interface: None, .. } => {
                interface::look_up(machine.interface_for_subnet(self.address)?.0)
            }
            TargetKind::Routed { .. } => return None,
        };
        // Without a carrier, every address would appear to be down.
        found.ok().flatten().filter(|found| found.is_running && found.has_ethernet && found.mac.is_some())
    }

    fn evaluate(
        &self,
        answers: &Replies,
        own: &BTreeSet<Mac>,
        device: &Interface,
        machine: &ThisMachine,
        settings: &Settings,
    ) -> Option<ProbeResult> {
        let answering = answers.get(&self.address).cloned().unwrap_or_default();
        let (kind, failure) = match &self.kind {
            TargetKind::Own { .. } => {
                let mut others: BTreeSet<Mac> = answering.difference(own).copied().collect();
                if !others.is_empty() {
                    // Routers and cloud networks may answer for every address, which is harmless.
                    let proxies = proxies(self.address, device, machine, settings)?;
                    others.retain(|mac| !proxies.contains(mac));
                }
                let macs: Vec<String> = others.into_iter().map(format_mac).collect();
                let failure =
                    (!macs.is_empty()).then(|| ProbeFailure::Duplicate { owner: self.owner.clone(), macs });
                (ProbeKind::Unique(self.group, self.address), failure)
            }
            TargetKind::Served { holder, interface, .. } => {
                let failure = answering.is_empty().then(|| ProbeFailure::Unanswered {
                    holder: holder.clone(),
                    interface: interface.clone(),
                });
                (ProbeKind::Answered(self.group, self.address), failure)
            }
            TargetKind::Routed { .. } => return None,
        };
        Some(ProbeResult { kind, failure })
    }

    fn probe_route(&self) -> Option<ProbeResult> {
        let TargetKind::Routed { holder } = &self.kind else { return None };
        let is_answered = echo::is_answered(self.address, REPLY_TIMEOUT).ok()?;
        Some(ProbeResult {
            kind: ProbeKind::Answered(self.group, self.address),
            failure: (!is_answered)
                .then(|| ProbeFailure::Unanswered { holder: holder.clone(), interface: None }),
        })
    }

    /// Sends a SYN probe to each port of the service.
    fn probe_ports(&self) -> Vec<ProbeResult> {
        let TargetKind::Served { holder, ports, .. } = &self.kind else { return Vec::new() };
        ports
            .iter()
            .filter_map(|port| {
                let destination = SocketAddr::new(self.address, *port);
                let is_open = syn_probe::is_open(destination, REPLY_TIMEOUT).ok()?;
                Some(ProbeResult {
                    kind: ProbeKind::Open(self.group, destination),
                    failure: (!is_open).then(|| ProbeFailure::Closed { holder: holder.clone() }),
                })
            })
            .collect()
    }
}

/// Returns the machines that do proxy ARP or NDP on the subnet of the local `address`: they answer for unused
/// addresses, or for several nodes, as the router of a private VLAN does. Returns `None` if that cannot be
/// determined.
fn proxies(
    address: IpAddr,
    device: &Interface,
    machine: &ThisMachine,
    settings: &Settings,
) -> Option<BTreeSet<Mac>> {
    let local = machine.interfaces.iter().find(|known| known.name == device.name)?;
    let is_near = |(own, prefix): &&(IpAddr, u8)| machine::is_same_subnet(*own, *prefix, address);
    // The address itself may be configured with a host prefix, so use the shortest one.
    let (_, prefix) = local.addresses.iter().filter(is_near).min_by_key(|(_, prefix)| *prefix)?;
    let free = free_addresses(address, *prefix)?;
    let node_addresses = settings.known_nodes().filter_map(|(node, _)| {
        link_addresses(node, settings)
            .into_keys()
            .find(|other| machine::is_same_subnet(address, *prefix, *other))
    });
    let node_addresses: Vec<IpAddr> = node_addresses.collect();
    // An ARP probe without a sender address would look like a conflict to a machine that is about to use the
    // target (RFC 5227).
    let answers = who_has(&[&free[..], &node_addresses].concat(), device, |target| {
        let held = if let IpAddr::V4(v4) = address { Some(v4) } else { None };
        arp_sender(target, &device.name, machine, settings).or(held.filter(|_| !device.has_address(target)))
    });
    let answers = answers.ok()?;
    let macs = answers.values().flatten().copied().filter(|mac| {
        count_answers(&answers, &free, mac) == free.len() || count_answers(&answers, &node_addresses, mac) > 1
    });
    Some(macs.collect())
}

/// Counts the `addresses` for which `mac` has answered.
fn count_answers(answers: &Replies, addresses: &[IpAddr], mac: &Mac) -> usize {
    addresses.iter().filter(|address| answers.get(address).is_some_and(|macs| macs.contains(mac))).count()
}

/// Returns random addresses of the same subnet, which are probably unused.
fn free_addresses(address: IpAddr, prefix: u8) -> Option<Vec<IpAddr>> {
    let bits = if address.is_ipv4() { Ipv4Addr::BITS } else { Ipv6Addr::BITS };
    let host_bits = bits - u32::from(prefix);
    if host_bits < u32::from(HOST_BITS_MIN) {
        return None;
    }
    let mut random = [0; size_of::<u128>() * FREE_ADDRESSES];
    getrandom::fill(&mut random).ok()?;
    let host_mask = u128::MAX.checked_shr(u128::BITS - host_bits).unwrap_or(0);
    let numbers = random.as_chunks().0.iter().map(|bytes| u128::from_be_bytes(*bytes));
    // Skip the network address and the broadcast address.
    Some(numbers.map(|number| with_host(address, host_mask, 1 + number % (host_mask - 1))).collect())
}

/// Replaces the bits of `address` that `host_mask` selects with `host`.
fn with_host(address: IpAddr, host_mask: u128, host: u128) -> IpAddr {
    match address {
        IpAddr::V4(v4) => Ipv4Addr::from_bits((u128::from(v4.to_bits()) & !host_mask | host) as u32).into(),
        IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() & !host_mask | host).into(),
    }
}

fn format_mac(mac: Mac) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use agent_config::machine::is_same_subnet;

    use super::{FREE_ADDRESSES, free_addresses};

    #[test]
    fn unused_address_is_chosen_from_the_same_subnet() {
        for (address, prefix, first, last) in [
            ("10.0.0.100", 24, "10.0.0.0", "10.0.0.255"),
            ("10.0.0.100", 28, "10.0.0.96", "10.0.0.111"),
            ("fd00::100", 64, "fd00::", "fd00::ffff:ffff:ffff:ffff"),
        ] {
            let [address, first, last] = [address, first, last].map(|text| text.parse::<IpAddr>().unwrap());
            for _ in 0..50 {
                let free = free_addresses(address, prefix).unwrap();
                assert_eq!(free.len(), FREE_ADDRESSES);
                assert!(
                    free.iter().all(|host| is_same_subnet(address, prefix, *host)
                        && *host != first
                        && *host != last)
                );
            }
        }
        assert_eq!(free_addresses("10.0.0.100".parse().unwrap(), 30), None);
    }
}
