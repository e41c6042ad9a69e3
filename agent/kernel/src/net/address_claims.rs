//! Receives the ARP packets (RFC 826) and neighbour advertisements (RFC 4861) in which other hosts claim one of
//! a set of addresses. Socket filters keep the rest of a network's neighbour traffic in the kernel.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};

use etherparse::icmpv6::TYPE_NEIGHBOR_ADVERTISEMENT;
use etherparse::{ArpPacketSlice, EtherType};
use libc::{BPF_ABS, BPF_B, BPF_JEQ, BPF_JGE, BPF_JGT, BPF_JMP, BPF_LD, BPF_RET, BPF_W};
use nix::sys::socket::{MsgFlags, recv};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

use crate::net::neighbour_probe::{Mac, parse_advertisement};

/// Offset of the sender's IPv4 address in an ARP packet for Ethernet.
pub(super) const ARP_SENDER: u32 = 14;
/// Offset of the last 32 bits of the target address in a neighbour advertisement.
const ADVERTISED_SUFFIX: u32 = 20;
/// Maximum number of address ranges in a filter, which keeps it below `net.core.optmem_max`.
const RANGES_MAX: usize = 128;
/// Number of bytes that are read of each packet.
const SNAP_LEN: usize = 64;
/// Maximum number of packets read from one socket at a time. The rest stay queued.
const BATCH_MAX: usize = 256;

/// A packet that maps an IP address to a MAC address.
#[derive(Clone, Copy, Debug)]
pub struct AddressClaim {
    pub address: IpAddr,
    pub mac: Mac,
    /// Set for gratuitous ARP and unsolicited advertisements, which are no part of an address resolution.
    pub is_announcement: bool,
}

#[derive(Default)]
pub struct AddressClaims {
    arp: Option<Socket>,
    advertisements: Option<Socket>,
}

impl AddressClaims {
    /// Opens a socket for each family in `addresses`. Needs `CAP_NET_RAW`.
    pub fn open(addresses: impl Iterator<Item = IpAddr>) -> io::Result<Self> {
        let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = addresses.partition(IpAddr::is_ipv4);
        let mut claims = Self::default();
        if !v4.is_empty() {
            let arp = Protocol::from(i32::from(EtherType::ARP.0.to_be()));
            let socket = Socket::new(Domain::PACKET, Type::DGRAM, Some(arp))?;
            socket.attach_filter(&suffix_filter(ARP_SENDER, &v4))?;
            claims.arp = Some(socket);
        }
        if !v6.is_empty() {
            // A packet socket would run its filter on all IPv6 traffic.
            let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
            socket.attach_filter(&advertisement_filter(&v6))?;
            claims.advertisements = Some(socket);
        }
        Ok(claims)
    }

    pub fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.arp.iter().chain(&self.advertisements).map(Socket::as_fd)
    }

    /// Reads the pending claims without blocking. They may include other addresses than the requested ones.
    pub fn pending(&self) -> impl Iterator<Item = AddressClaim> {
        let arp = self.arp.iter().flat_map(packets).filter_map(|packet| arp_claim(&packet));
        let advertisements = self.advertisements.iter().flat_map(packets);
        let advertised = advertisements.filter_map(|message| parse_advertisement(&message));
        arp.chain(advertised.map(|(flags, address, mac)| AddressClaim {
            address,
            mac,
            is_announcement: !flags.solicited,
        }))
    }
}

pub(super) fn packets(socket: &Socket) -> impl Iterator<Item = [u8; SNAP_LEN]> {
    (0..BATCH_MAX).map_while(|_| {
        let mut packet = [0; SNAP_LEN];
        recv(socket.as_raw_fd(), &mut packet, MsgFlags::MSG_DONTWAIT).ok().map(|_| packet)
    })
}

pub(super) fn arp_claim(packet: &[u8]) -> Option<AddressClaim> {
    let arp = ArpPacketSlice::from_slice(packet).ok()?;
    let address: [u8; 4] = arp.sender_protocol_addr().try_into().ok()?;
    Some(AddressClaim {
        address: address.into(),
        mac: arp.sender_hw_addr().try_into().ok()?,
        is_announcement: arp.target_protocol_addr() == address,
    })
}

/// Builds a filter for an ICMPv6 socket that accepts the neighbour advertisements for `addresses`.
pub(super) fn advertisement_filter(addresses: &[IpAddr]) -> Vec<SockFilter> {
    let mut filter = vec![
        instruction(BPF_LD | BPF_B | BPF_ABS, 0, 0, 0),
        instruction(BPF_JMP | BPF_JEQ, 1, 0, TYPE_NEIGHBOR_ADVERTISEMENT.into()),
        instruction(BPF_RET, 0, 0, 0),
    ];
    filter.extend(suffix_filter(ADVERTISED_SUFFIX, addresses));
    filter
}

/// Builds a filter that accepts a packet if it has the last 32 bits of one of the `addresses` at `offset`.
/// Beyond [`RANGES_MAX`] addresses, it also accepts some values between them.
fn suffix_filter(offset: u32, addresses: &[IpAddr]) -> Vec<SockFilter> {
    let mut suffixes: Vec<u32> = addresses.iter().copied().map(suffix).collect();
    suffixes.sort_unstable();
    let mut filter = vec![instruction(BPF_LD | BPF_W | BPF_ABS, 0, 0, offset)];
    for range in suffixes.chunks(suffixes.len().div_ceil(RANGES_MAX).max(1)) {
        let (Some(first), Some(last)) = (range.first(), range.last()) else { continue };
        filter.extend([
            instruction(BPF_JMP | BPF_JGE, 0, 2, *first),
            instruction(BPF_JMP | BPF_JGT, 1, 0, *last),
            instruction(BPF_RET, 0, 0, u32::MAX),
        ]);
    }
    filter.push(instruction(BPF_RET, 0, 0, 0));
    filter
}

const fn suffix(address: IpAddr) -> u32 {
    match address {
        IpAddr::V4(v4) => v4.to_bits(),
        IpAddr::V6(v6) => v6.to_bits() as u32,
    }
}

pub(super) const fn instruction(code: u32, skip_if_true: u8, skip_if_false: u8, operand: u32) -> SockFilter {
    SockFilter::new(code as u16, skip_if_true, skip_if_false, operand)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn the_filter_accepts_every_address_and_few_others() {
        for count in [1, 3, 128, 129, 4096] {
            let addresses: Vec<IpAddr> =
                (1..=count).map(|host| Ipv4Addr::from_bits(2 * host).into()).collect();
            let (sender, receiver) = Socket::pair(Domain::UNIX, Type::DGRAM, None).unwrap();
            receiver.attach_filter(&suffix_filter(0, &addresses)).unwrap();
            let passes = |value: u32| {
                sender.send(&value.to_be_bytes()).unwrap();
                packets(&receiver).count() == 1
            };
            assert!((1..=count).all(|host| passes(2 * host)), "{count}");
            assert!(!passes(1) && !passes(2 * count + 1), "{count}");
            assert_eq!(passes(3), count > 128, "{count}");
        }
    }
}
