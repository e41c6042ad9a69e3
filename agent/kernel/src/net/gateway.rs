//! Finds the gateway of an interface, and probes it with ARP (RFC 826) or neighbour solicitations (RFC 4861). A
//! router answers those even if it drops pings.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV6};

use agent_config::machine::{self, ELSEWHERE, is_same_subnet};
use etherparse::{ArpOperation, EtherType};
use libc::{BPF_ABS, BPF_H, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, BPF_W};
use netlink_packet_route::route::{RouteAttribute, RouteMessage, RouteVia};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

use crate::net::address::family;
use crate::net::address_claims::{ARP_SENDER, advertisement_filter, arp_claim, instruction, packets};
use crate::net::neighbour_probe;
use crate::net::packet::PacketSocket;
use crate::net::{interface, link, source_routes};
use crate::netlink::{Netlink, RequestError};

/// Offset of the operation in an ARP packet.
const ARP_OPERATION: u32 = 6;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gateway {
    pub address: IpAddr,
    interface: String,
    index: u32,
    /// The sender's address in ARP requests. Without one, a gateway that boots would take them for an address
    /// conflict (RFC 5227, section 2.1.1).
    sender: Ipv4Addr,
}

impl Gateway {
    /// Returns the next hop of a default route through an Ethernet interface, preferably that for IPv4. The
    /// `virtual_ips` are never used as the sender, since that would attract their traffic.
    pub fn find(name: &str, virtual_ips: &[IpAddr]) -> io::Result<Option<Self>> {
        let Some(index) = ethernet_index(name)? else { return Ok(None) };
        let interfaces = machine::interfaces()?.into_iter().filter(|interface| interface.name == name);
        let mut own: Vec<_> = interfaces.flat_map(|interface| interface.addresses).collect();
        own.retain(|(address, _)| !virtual_ips.contains(address));
        let mut netlink = Netlink::open()?;
        for destination in ELSEWHERE {
            // A policy rule may select the table by the source address.
            let sources =
                own.iter().map(|(address, _)| *address).filter(|own| family(*own) == family(destination));
            let mut sources = [None].into_iter().chain(sources.map(Some));
            let found = sources
                .find_map(|source| next_hop(destination, source, Some(index), &mut netlink).transpose());
            if let Some(address) = found.transpose()?
                && let Some(sender) = sender(address, &own)
            {
                return Ok(Some(Self { address, interface: name.to_owned(), index, sender }));
            }
        }
        Ok(None)
    }
}

/// Returns the next hop of a default route, for other machines to ping too: preferably an IPv4 address, and then one
/// behind this interface. If a tunnel without a gateway overrides the route, tries every interface.
pub fn default_gateway(preferred_interface: Option<&str>) -> io::Result<Option<IpAddr>> {
    let (preferred, others): (Vec<_>, Vec<_>) =
        link::list()?.into_iter().partition(|link| Some(link.name.as_str()) == preferred_interface);
    let mut netlink = Netlink::open()?;
    for destination in ELSEWHERE {
        let [preferred, others] =
            [&preferred, &others].map(|links| links.iter().map(|link| Some(link.index)));
        for index in preferred.chain([None]).chain(others) {
            match next_hop(destination, None, index, &mut netlink)? {
                Some(IpAddr::V6(gateway)) if gateway.is_unicast_link_local() => {}
                None => {}
                found @ Some(_) => return Ok(found),
            }
        }
    }
    Ok(None)
}

fn ethernet_index(name: &str) -> io::Result<Option<u32>> {
    Ok(interface::look_up(name)?
        .filter(|found| found.has_ethernet && found.mac.is_some())
        .map(|found| found.index))
}

/// Does what `ip route get DESTINATION from SOURCE oif INDEX` does. A dump would take long on a router.
fn next_hop(
    destination: IpAddr,
    source: Option<IpAddr>,
    index: Option<u32>,
    netlink: &mut Netlink,
) -> Result<Option<IpAddr>, RequestError> {
    let bits = if destination.is_ipv4() { 32 } else { 128 };
    let mut query = RouteMessage::default();
    query.header.address_family = family(destination);
    query.header.destination_prefix_length = bits;
    query.attributes = vec![RouteAttribute::Destination(destination.into())];
    query.attributes.extend(index.map(RouteAttribute::Oif));
    if let Some(source) = source {
        query.header.source_prefix_length = bits;
        query.attributes.push(RouteAttribute::Source(source.into()));
    }
    let Some(RouteMessage { attributes, .. }) = netlink.look_up_route(query)? else { return Ok(None) };
    let address = attributes.iter().find_map(|attribute| {
        if let RouteAttribute::Via(RouteVia::Inet6(address)) = attribute {
            Some((*address).into())
        } else {
            source_routes::gateway(attribute)
        }
    });
    // For IPv6 with a source, the interface is only a preference.
    Ok(address.filter(|_| index.is_none_or(|index| attributes.contains(&RouteAttribute::Oif(index)))))
}

/// Returns an address in the gateway's subnet, or else any. Solicitations need none.
fn sender(gateway: IpAddr, own: &[(IpAddr, u8)]) -> Option<Ipv4Addr> {
    if gateway.is_ipv6() {
        return Some(Ipv4Addr::UNSPECIFIED);
    }
    let in_subnet = own.iter().filter(|(address, prefix)| is_same_subnet(*address, *prefix, gateway));
    in_subnet.chain(own).find_map(|(address, _)| if let IpAddr::V4(v4) = address { Some(*v4) } else { None })
}

pub struct GatewayProbe {
    pub gateway: Gateway,
    /// Receives only the gateway's answers. For IPv6, it also sends.
    socket: Socket,
    frames: PacketSocket,
}

impl GatewayProbe {
    /// Needs `CAP_NET_RAW`.
    pub fn open(gateway: Gateway) -> io::Result<Self> {
        let (socket, filter) = match gateway.address {
            IpAddr::V4(address) => {
                let arp = Protocol::from(i32::from(EtherType::ARP.0.to_be()));
                (Socket::new(Domain::PACKET, Type::DGRAM, Some(arp))?, reply_filter(address, gateway.index))
            }
            IpAddr::V6(_) => (
                neighbour_probe::solicitation_socket(&gateway.interface)?,
                advertisement_filter(&[gateway.address]),
            ),
        };
        socket.attach_filter(&filter)?;
        Ok(Self { gateway, socket, frames: PacketSocket::open()? })
    }

    /// Sends a probe without blocking, and returns whether an answer has arrived since the previous one. A probe
    /// that cannot be sent gets no answer.
    pub fn poll(&self) -> bool {
        let answers = packets(&self.socket).filter(|packet| self.is_answer(packet)).count();
        let _ = self.send();
        answers != 0
    }

    fn is_answer(&self, packet: &[u8]) -> bool {
        let address = match self.gateway.address {
            IpAddr::V4(_) => arp_claim(packet).map(|claim| claim.address),
            IpAddr::V6(_) => neighbour_probe::parse_solicited(packet).map(|(address, _)| address),
        };
        address == Some(self.gateway.address)
    }

    /// Probes are never unicast. Answers are not authenticated, so any host could divert them to its MAC address.
    fn send(&self) -> io::Result<()> {
        let Gateway { address, ref interface, index, sender } = self.gateway;
        let own = self.frames.mac(interface).ok_or(io::ErrorKind::NotFound)?;
        match address {
            IpAddr::V4(address) => {
                Ok(self.frames.send(index, &neighbour_probe::arp_request(address, own, sender))?)
            }
            IpAddr::V6(address) => {
                let group = SocketAddrV6::new(neighbour_probe::solicited_node(address), 0, 0, index);
                let message = neighbour_probe::solicitation(address, own);
                self.socket.send_to_with_flags(&message, &group.into(), libc::MSG_DONTWAIT).map(drop)
            }
        }
    }
}

/// Builds a filter that accepts the ARP replies from `gateway` to this host on one interface.
fn reply_filter(gateway: Ipv4Addr, index: u32) -> Vec<SockFilter> {
    let conditions = [
        (BPF_W, ARP_SENDER, gateway.to_bits()),
        (BPF_H, ARP_OPERATION, ArpOperation::REPLY.0.into()),
        (BPF_W, (libc::SKF_AD_OFF + libc::SKF_AD_IFINDEX).cast_unsigned(), index),
        (BPF_W, (libc::SKF_AD_OFF + libc::SKF_AD_PKTTYPE).cast_unsigned(), libc::PACKET_HOST.into()),
    ];
    let checks = conditions.into_iter().flat_map(|(size, offset, value)| {
        [
            instruction(BPF_LD | size | BPF_ABS, 0, 0, offset),
            instruction(BPF_JMP | BPF_JEQ, 1, 0, value),
            instruction(BPF_RET, 0, 0, 0),
        ]
    });
    checks.chain([instruction(BPF_RET, 0, 0, u32::MAX)]).collect()
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt as _;
    use std::process::Command;

    use nix::sched::{CloneFlags, unshare};

    use super::*;

    fn ip(command: &str) -> bool {
        Command::new("ip").args(command.split(' ')).status().is_ok_and(|status| status.success())
    }

    #[test]
    fn the_default_gateway_is_found_beside_any_name_metric_and_tunnel() {
        if unshare(CloneFlags::CLONE_NEWNET).is_err() || !ip("link add eth0 up type veth peer name eth1") {
            return test_support::skip("not permitted, or no veth");
        }
        let mut rename = Command::new("ip");
        rename.args(["link", "set", "eth1", "name"]).arg(OsStr::from_bytes(b"b\xfcro")).arg("up");
        assert!(rename.status().unwrap().success());
        for (command, expected) in [
            ("addr add 10.0.0.2/24 dev eth0", ""),
            ("route add default via 10.0.0.9 metric 9", "10.0.0.9"),
            ("route add default via 10.0.0.1 congctl reno", "10.0.0.1"),
            ("link add tunnel up type veth peer name other", "10.0.0.1"),
            ("route add 128.0.0.0/1 dev tunnel", "10.0.0.1"),
        ] {
            assert!(ip(command), "{command}");
            assert_eq!(default_gateway(None).unwrap(), expected.parse().ok(), "{command}");
        }
    }

    #[test]
    fn each_interface_has_its_own_gateway() {
        if unshare(CloneFlags::CLONE_NEWNET).is_err() || !ip("link add eth0 up type veth peer name eth1") {
            test_support::skip("not permitted, or no veth");
            return;
        }
        let vip = IpAddr::from([10, 0, 0, 100]);
        for (command, expected) in [
            ("link set eth1 up", ["", ""]),
            ("addr add 10.0.0.100/24 dev eth0", ["", ""]),
            ("route add default via 10.0.0.1", ["", ""]),
            ("addr add 10.0.0.2/24 dev eth0", ["10.0.0.1", ""]),
            ("addr add 10.1.0.2/24 dev eth1", ["10.0.0.1", ""]),
            ("route add ::/0 via fe80::1 dev eth1", ["10.0.0.1", "fe80::1"]),
            ("route add default via 10.1.0.7 table 7", ["10.0.0.1", "fe80::1"]),
            ("rule add from 10.1.0.2 table 7", ["10.0.0.1", "10.1.0.7"]),
            ("route add default via 10.1.0.1 metric 9", ["10.0.0.1", "10.1.0.1"]),
            ("route replace default nexthop via 10.0.0.3 nexthop via 10.1.0.3", ["10.0.0.3", "10.1.0.3"]),
            ("route replace 0.0.0.0/0 via inet6 fe80::2 dev eth0", ["fe80::2", "10.1.0.1"]),
        ] {
            assert!(ip(command), "{command}");
            let found =
                ["eth0", "eth1"].map(|name| Gateway::find(name, &[vip]).unwrap().map(|found| found.address));
            assert_eq!(found, expected.map(|address| address.parse().ok()), "{command}");
        }
    }

    #[test]
    fn the_default_gateway_is_preferably_behind_the_interface() {
        if unshare(CloneFlags::CLONE_NEWNET).is_err() || !ip("link add eth0 up type veth peer name eth1") {
            test_support::skip("not permitted, or no veth");
            return;
        }
        assert!(
            ip("link set eth1 up")
                && ip("addr add 10.0.0.2/24 dev eth0")
                && ip("addr add 10.1.0.2/24 dev eth1")
        );
        for (command, expected) in [
            ("route add ::/0 via fe80::1 dev eth1", ["", ""]),
            ("route replace ::/0 via fd00::1 dev eth1 onlink", ["fd00::1", "fd00::1"]),
            ("route add default via 10.1.0.1", ["10.1.0.1", "10.1.0.1"]),
            ("route replace default nexthop via 10.0.0.3 nexthop via 10.1.0.3", ["10.0.0.3", "10.1.0.3"]),
        ] {
            assert!(ip(command), "{command}");
            let found = ["eth0", "eth1"].map(|name| default_gateway(Some(name)).unwrap());
            assert_eq!(found, expected.map(|address| address.parse().ok()), "{command}");
        }
    }
}
