//! Finds all hosts that reply for an address, with ARP (RFC 826) or neighbour discovery (RFC 4861). Unlike
//! the kernel, which keeps one reply, this collects all of them and so detects duplicate addresses.
//!
//! The requests do not change what other hosts have cached for the address.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind, Read as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::time::Duration;

use etherparse::icmpv6::NeighborAdvertisementHeader;
use etherparse::{
    ArpEthIpv4Packet, ArpOperation, ArpPacket, EtherType, Ethernet2Header, Icmpv6Header, Icmpv6Type,
};
use nix::ifaddrs::getifaddrs;
use socket2::{Domain, Protocol, Socket, Type};

use crate::clock;
use crate::net::interface::Interface;
use crate::net::packet::{NDP_HOP_LIMIT, PacketSocket, arp_broadcast};

pub type Mac = [u8; 6];

/// The MAC addresses that replied for each IP address.
pub type Replies = BTreeMap<IpAddr, BTreeSet<Mac>>;

const REPLY_TIMEOUT: Duration = Duration::from_millis(500);
/// A shorter read timeout would round to zero, which means no timeout.
const READ_TIMEOUT_MIN: Duration = Duration::from_millis(1);
/// The size of a full Ethernet frame, which exceeds any reply.
const BUFFER_LEN: usize = 1514;

/// Type and length of the source and target link-layer address options. The length is in units of eight
/// bytes.
const OPTION_SOURCE: [u8; 2] = [1, 1];
const OPTION_TARGET: [u8; 2] = [2, 1];

/// Returns the hosts that reply for each address. The result is empty on an interface without a MAC address.
///
/// `sender` returns the local address on `interface` to use in the ARP request for an address. Without one,
/// the request is an ARP probe. A host that is checking the same address for conflicts treats a probe as a
/// conflict and gives the address up (RFC 5227, 2.1.1), so a request for another host's own address needs a
/// sender.
pub fn who_has(
    addresses: &[IpAddr],
    interface: &Interface,
    sender: impl Fn(IpAddr) -> Option<Ipv4Addr>,
) -> io::Result<Replies> {
    let mut replies = Replies::new();
    let Some(own) = interface.mac else { return Ok(replies) };
    let v4: Vec<Ipv4Addr> = addresses
        .iter()
        .filter_map(|address| if let IpAddr::V4(v4) = address { Some(*v4) } else { None })
        .collect();
    let v6: Vec<Ipv6Addr> = addresses
        .iter()
        .filter_map(|address| if let IpAddr::V6(v6) = address { Some(*v6) } else { None })
        .collect();
    if !v4.is_empty() {
        let arp = Protocol::from(i32::from(EtherType::ARP.0.to_be()));
        let socket = Socket::new(Domain::PACKET, Type::RAW, Some(arp))?;
        let packets = PacketSocket::open()?;
        for address in v4 {
            let sender = sender(address.into()).unwrap_or(Ipv4Addr::UNSPECIFIED);
            packets.send(interface.index, &arp_request(address, own, sender))?;
        }
        collect(&socket, &mut replies, |frame| parse_arp_reply(frame, own))?;
    }
    if !v6.is_empty() {
        let socket = solicitation_socket(&interface.name)?;
        for address in v6 {
            let to = SocketAddrV6::new(solicited_node(address), 0, 0, interface.index);
            socket.send_to(&solicitation(address, own), &to.into())?;
        }
        collect(&socket, &mut replies, parse_solicited)?;
    }
    replies.retain(|address, _| addresses.contains(address));
    Ok(replies)
}

/// Returns the MAC addresses of all local interfaces.
pub fn own_macs() -> io::Result<BTreeSet<Mac>> {
    Ok(getifaddrs()?.filter_map(|entry| entry.address?.as_link_addr()?.addr()).collect())
}

fn collect(
    socket: &Socket,
    replies: &mut Replies,
    read: impl Fn(&[u8]) -> Option<(IpAddr, Mac)>,
) -> io::Result<()> {
    let until = clock::now().after(REPLY_TIMEOUT);
    let mut buffer = [0; BUFFER_LEN];
    loop {
        let left = until.since(clock::now());
        if left < READ_TIMEOUT_MIN {
            return Ok(());
        }
        socket.set_read_timeout(Some(left))?;
        match (&*socket).read(&mut buffer) {
            Ok(length) => {
                if let Some((address, mac)) = buffer.get(..length).and_then(&read) {
                    replies.entry(address).or_default().insert(mac);
                }
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

pub(super) fn arp_request(address: Ipv4Addr, own: Mac, sender: Ipv4Addr) -> Vec<u8> {
    arp_broadcast(&ArpEthIpv4Packet {
        operation: ArpOperation::REQUEST,
        sender_mac: own,
        sender_ipv4: sender.octets(),
        target_mac: [0; 6],
        target_ipv4: address.octets(),
    })
}

/// Parses an ARP reply that is addressed to `own`. Gratuitous ARP is broadcast, and so is ignored.
fn parse_arp_reply(frame: &[u8], own: Mac) -> Option<(IpAddr, Mac)> {
    let (ethernet, payload) = Ethernet2Header::from_slice(frame).ok()?;
    let arp = ArpPacket::from_slice(payload).ok()?;
    let is_reply = ethernet.destination == own && arp.operation == ArpOperation::REPLY;
    let address: [u8; 4] = arp.sender_protocol_addr().try_into().ok()?;
    is_reply.then_some((address.into(), arp.sender_hw_addr().try_into().ok()?))
}

pub(super) fn solicitation_socket(interface: &str) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
    socket.bind_device(Some(interface.as_bytes()))?;
    socket.set_multicast_hops_v6(NDP_HOP_LIMIT.into())?;
    socket.set_multicast_loop_v6(false)?;
    Ok(socket)
}

/// Builds a neighbour solicitation. The kernel fills in the checksum.
pub(super) fn solicitation(address: Ipv6Addr, own: Mac) -> Vec<u8> {
    let header = Icmpv6Header::new(Icmpv6Type::NeighborSolicitation).to_bytes();
    [&header[..], &address.octets(), &OPTION_SOURCE, &own].concat()
}

/// Returns the solicited-node multicast address (RFC 4291, 2.7.1).
pub(super) fn solicited_node(address: Ipv6Addr) -> Ipv6Addr {
    let [.., a, b, c] = address.octets();
    Ipv6Addr::from([0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0xff, a, b, c])
}

pub(super) fn parse_solicited(message: &[u8]) -> Option<(IpAddr, Mac)> {
    let (flags, address, mac) = parse_advertisement(message)?;
    flags.solicited.then_some((address, mac))
}

pub(super) fn parse_advertisement(message: &[u8]) -> Option<(NeighborAdvertisementHeader, IpAddr, Mac)> {
    let (header, payload) = Icmpv6Header::from_slice(message).ok()?;
    let Icmpv6Type::NeighborAdvertisement(flags) = header.icmp_type else { return None };
    let (address, options) = payload.split_first_chunk::<16>()?;
    let mac = options.strip_prefix(&OPTION_TARGET)?.first_chunk()?;
    Some((flags, IpAddr::from(*address), *mac))
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::process::Command;

    use nix::sched::{CloneFlags, unshare};

    use super::{own_macs, who_has};
    use crate::net::interface;

    #[test]
    fn every_machine_with_the_address_is_found() {
        let ip = |line: &str| {
            assert!(
                Command::new("ip").args(line.split(' ')).status().is_ok_and(|status| status.success()),
                "{line}"
            );
        };
        if unshare(CloneFlags::CLONE_NEWNET).is_err() {
            test_support::skip("not permitted");
            return;
        }
        // The kernel replies on every interface for every local address, which simulates several hosts here.
        ip("link add br0 type bridge");
        ip("link set br0 up");
        for (near, far) in [("near", "port0"), ("one", "port1"), ("two", "port2")] {
            ip(&format!("link add {near} type veth peer name {far}"));
            ip(&format!("link set {far} master br0"));
            ip(&format!("link set {far} up"));
            ip(&format!("link set {near} up"));
        }
        ip("addr add 10.9.0.1/24 dev near");
        ip("addr add 10.9.0.7/32 dev one");
        ip("addr add fd09::7/128 dev one nodad");
        let near = interface::look_up("near").unwrap().unwrap();
        let [v4, v6, unused]: [IpAddr; 3] =
            ["10.9.0.7", "fd09::7", "10.9.0.8"].map(|address| address.parse().unwrap());
        let [one, two] = ["one", "two"].map(|name| interface::look_up(name).unwrap().unwrap().mac.unwrap());
        // The link-local address is unusable until duplicate address detection has finished.
        let result = (0..20).find_map(|_| {
            std::thread::park_timeout(std::time::Duration::from_millis(300));
            who_has(&[v4, v6, unused], &near, |_| None).ok()
        });
        let replies = result.expect("an address to ask from");
        assert!(replies[&v4].contains(&one) && replies[&v4].contains(&two), "{replies:?}");
        assert!(replies[&v6].contains(&one), "{replies:?}");
        assert!(!replies.contains_key(&unused), "{replies:?}");
        assert!(own_macs().unwrap().contains(&one));
    }
}
