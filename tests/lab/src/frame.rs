//! Classifies captured Ethernet frames, and builds or edits frames for injection.
//!
//! Checksums are always recomputed, because on a veth pair the kernel leaves them to a checksum offload that
//! never happens.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV4};

use agent_common::wire::{HEADER_LEN, MAGIC, at};

const ETHERNET_LEN: usize = 14;
const TYPE_AT: usize = 12;
const TYPE_IPV4: u16 = 0x0800;
const TYPE_ARP: u16 = 0x0806;
const TYPE_IPV6: u16 = 0x86dd;
const IPV6_LEN: usize = 40;
const UDP_LEN: usize = 8;
const PROTOCOL_TCP: u8 = 6;
const PROTOCOL_UDP: u8 = 17;
const PROTOCOL_VRRP: u8 = 112;
const PROTOCOL_ICMPV6: u8 = 58;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
/// The ports of `ha-cluster`, BFD, and kronosnet as corosync uses it.
const PEER_PORTS: [u16; 3] = [694, 3784, 5405];
/// The magic of a message about client connections.
const CONNECTIONS_MAGIC: &[u8] = b"XBC";
/// Offset of the flags in a TCP header (RFC 9293, section 3.1).
const TCP_FLAGS_AT: usize = 13;
const TCP_RESET: u8 = 4;

/// The kinds of frames that the lab distinguishes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// An xbeat heartbeat.
    Heartbeat {
        node: u8,
        incarnation: u64,
        seq: u64,
    },
    /// A message from one node to another about the connections of its clients.
    Connections,
    /// A TCP reset, with its source.
    Reset(IpAddr),
    /// A gratuitous ARP (RFC 5227 section 3) or unsolicited neighbour advertisement (RFC 4861 section 7.2.6) for an address.
    GratuitousArp(IpAddr),
    /// A VRRP advertisement (RFC 5798 section 5.1), with its source.
    Vrrp(IpAddr),
    /// A heartbeat of other cluster software, with its source: Linux-HA heartbeat, BFD (RFC 5881, section 4),
    /// or kronosnet.
    ForeignHeartbeat(IpAddr),
    Other,
}

pub fn kind(frame: &[u8]) -> Kind {
    let found = match u16_at(frame, TYPE_AT) {
        Some(TYPE_ARP) => gratuitous_arp(frame),
        Some(TYPE_IPV4 | TYPE_IPV6) => heartbeat(frame)
            .or_else(|| connections(frame))
            .or_else(|| reset(frame))
            .or_else(|| vrrp(frame))
            .or_else(|| unsolicited_na(frame))
            .or_else(|| foreign_heartbeat(frame)),
        Some(_) | None => None,
    };
    found.unwrap_or(Kind::Other)
}

fn foreign_heartbeat(frame: &[u8]) -> Option<Kind> {
    let port = u16_at(frame, udp_at(frame)? + 2)?;
    let is_v4 = u16_at(frame, TYPE_AT)? == TYPE_IPV4;
    let source = address_v4(frame, ETHERNET_LEN + 12)?;
    (is_v4 && PEER_PORTS.contains(&port)).then_some(Kind::ForeignHeartbeat(source.into()))
}

impl Kind {
    /// Returns whether the frame is a heartbeat of any protocol.
    pub const fn is_any_heartbeat(self) -> bool {
        matches!(self, Self::Heartbeat { .. } | Self::Vrrp(_) | Self::ForeignHeartbeat(_))
    }

    pub fn is_heartbeat_from(self, wanted: u8) -> bool {
        matches!(self, Self::Heartbeat { node, .. } if node == wanted)
    }

    /// Returns whether the frame is a heartbeat of other cluster software from this address.
    pub fn is_foreign_heartbeat_from(self, wanted: IpAddr) -> bool {
        matches!(self, Self::Vrrp(source) | Self::ForeignHeartbeat(source) if source == wanted)
    }
}

pub fn payload_at(frame: &[u8]) -> Option<usize> {
    Some(udp_at(frame)? + UDP_LEN)
}

pub fn payload(frame: &[u8]) -> Option<&[u8]> {
    frame.get(payload_at(frame)?..)
}

/// Returns a copy of `frame` whose UDP payload is changed by `edit`. Lengths and checksums are corrected.
pub fn edited(frame: &[u8], edit: impl FnOnce(&mut Vec<u8>)) -> Option<Vec<u8>> {
    let start = payload_at(frame)?;
    let mut payload = frame.get(start..)?.to_vec();
    edit(&mut payload);
    let mut copy = frame.get(..start)?.to_vec();
    copy.extend(payload);
    fix_headers(&mut copy)?;
    Some(copy)
}

/// Builds a TCP SYN over IPv4, to the MAC address `to_mac`.
pub fn syn(to_mac: [u8; 6], from: SocketAddrV4, to: SocketAddrV4) -> Vec<u8> {
    let addresses = [from.ip().octets(), to.ip().octets()].concat();
    // Length 40, TTL 64; sequence number 1, header of five words, SYN, window 64 kB.
    let ip = [&[0x45, 0, 0, 40, 0, 0, 0, 0, 64, PROTOCOL_TCP, 0, 0], &addresses[..]].concat();
    let ports = [from.port().to_be_bytes(), to.port().to_be_bytes()].concat();
    let tcp = [&ports[..], &[0, 0, 0, 1, 0, 0, 0, 0, 0x50, 2, 0xff, 0xff, 0, 0, 0, 0]].concat();
    // TCP's checksum also covers the addresses, the protocol and the length.
    let covered = [&addresses[..], &[0, PROTOCOL_TCP, 0, 20], &tcp[..]].concat();
    let mut frame = [&to_mac[..], &[2, 0, 0, 0, 0, 1, 8, 0], &ip[..], &tcp[..]].concat();
    let checksums = [(ETHERNET_LEN + 10, !sum(&ip)), (ETHERNET_LEN + 20 + 16, !sum(&covered))];
    for (at, checksum) in checksums {
        frame[at..at + 2].copy_from_slice(&checksum.to_be_bytes());
    }
    frame
}

fn gratuitous_arp(frame: &[u8]) -> Option<Kind> {
    let sender = address_v4(frame, ETHERNET_LEN + 14)?;
    let target = address_v4(frame, ETHERNET_LEN + 24)?;
    (sender == target).then_some(Kind::GratuitousArp(sender.into()))
}

fn unsolicited_na(frame: &[u8]) -> Option<Kind> {
    let icmp = ETHERNET_LEN + IPV6_LEN;
    let is_advertisement = u16_at(frame, TYPE_AT)? == TYPE_IPV6
        && *frame.get(ETHERNET_LEN + 6)? == PROTOCOL_ICMPV6
        && *frame.get(icmp)? == NEIGHBOUR_ADVERTISEMENT
        // A multicast destination means that it is unsolicited.
        && *frame.get(ETHERNET_LEN + 24)? == 0xff;
    is_advertisement
        .then(|| address_v6(frame, icmp + 8))
        .flatten()
        .map(|target| Kind::GratuitousArp(target.into()))
}

fn vrrp(frame: &[u8]) -> Option<Kind> {
    let is_vrrp = u16_at(frame, TYPE_AT)? == TYPE_IPV4 && *frame.get(ETHERNET_LEN + 9)? == PROTOCOL_VRRP;
    is_vrrp.then(|| address_v4(frame, ETHERNET_LEN + 12)).flatten().map(|source| Kind::Vrrp(source.into()))
}

fn heartbeat(frame: &[u8]) -> Option<Kind> {
    let payload = payload(frame)?;
    let header = payload.get(..HEADER_LEN)?;
    header.starts_with(&MAGIC).then_some(())?;
    Some(Kind::Heartbeat {
        node: *header.get(at::NODE)?,
        incarnation: u64_at(header, at::INCARNATION)?,
        seq: u64_at(header, at::SEQ)?,
    })
}

fn connections(frame: &[u8]) -> Option<Kind> {
    payload(frame)?.starts_with(CONNECTIONS_MAGIC).then_some(Kind::Connections)
}

fn reset(frame: &[u8]) -> Option<Kind> {
    let flags = *frame.get(transport_at(frame, PROTOCOL_TCP)? + TCP_FLAGS_AT)?;
    let source = match u16_at(frame, TYPE_AT)? {
        TYPE_IPV4 => address_v4(frame, ETHERNET_LEN + 12)?.into(),
        _ => address_v6(frame, ETHERNET_LEN + 8)?.into(),
    };
    (flags & TCP_RESET != 0).then_some(Kind::Reset(source))
}

fn udp_at(frame: &[u8]) -> Option<usize> {
    transport_at(frame, PROTOCOL_UDP)
}

/// Returns the offset of the transport header, if it is of this protocol.
fn transport_at(frame: &[u8], protocol: u8) -> Option<usize> {
    match u16_at(frame, TYPE_AT)? {
        TYPE_IPV4 => {
            let header = usize::from(frame.get(ETHERNET_LEN)? & 15) * 4;
            (*frame.get(ETHERNET_LEN + 9)? == protocol).then_some(ETHERNET_LEN + header)
        }
        TYPE_IPV6 => (*frame.get(ETHERNET_LEN + 6)? == protocol).then_some(ETHERNET_LEN + IPV6_LEN),
        _ => None,
    }
}

/// Corrects the lengths, and the checksum of the IPv4 header, after a change of the payload. UDP may have no checksum (RFC 768).
fn fix_headers(frame: &mut [u8]) -> Option<()> {
    let udp = udp_at(frame).filter(|_| u16_at(frame, TYPE_AT) == Some(TYPE_IPV4))?;
    let [total, udp_len] = [ETHERNET_LEN, udp].map(|start| u16::try_from(frame.len() - start).unwrap_or(0));
    put_u16(frame, udp + 4, udp_len)?;
    put_u16(frame, udp + 6, 0)?;
    put_u16(frame, ETHERNET_LEN + 2, total)?;
    put_u16(frame, ETHERNET_LEN + 10, 0)?;
    let checksum = !sum(frame.get(ETHERNET_LEN..udp)?);
    put_u16(frame, ETHERNET_LEN + 10, checksum)
}

/// Returns the ones' complement sum of RFC 1071.
fn sum(bytes: &[u8]) -> u16 {
    let words = bytes.chunks(2).map(|pair| {
        let high = pair.first().copied().unwrap_or(0);
        let low = pair.get(1).copied().unwrap_or(0);
        u32::from(u16::from_be_bytes([high, low]))
    });
    let mut total = words.sum::<u32>();
    while total > 0xffff {
        total = (total & 0xffff) + (total >> 16);
    }
    u16::try_from(total).unwrap_or(u16::MAX)
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    bytes.get(at..)?.first_chunk().map(|chunk| u16::from_be_bytes(*chunk))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    bytes.get(at..)?.first_chunk().map(|chunk| u64::from_be_bytes(*chunk))
}

fn address_v4(bytes: &[u8], at: usize) -> Option<Ipv4Addr> {
    bytes.get(at..)?.first_chunk::<4>().map(|chunk| Ipv4Addr::from(*chunk))
}

fn address_v6(bytes: &[u8], at: usize) -> Option<Ipv6Addr> {
    bytes.get(at..)?.first_chunk::<16>().map(|chunk| Ipv6Addr::from(*chunk))
}

fn put_u16(bytes: &mut [u8], at: usize, value: u16) -> Option<()> {
    *bytes.get_mut(at..)?.first_chunk_mut()? = value.to_be_bytes();
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn udp_frame() -> Vec<u8> {
        let mut frame = vec![0; ETHERNET_LEN + 20 + UDP_LEN + 2];
        put_u16(&mut frame, TYPE_AT, TYPE_IPV4).unwrap();
        frame[ETHERNET_LEN] = 0x45;
        frame[ETHERNET_LEN + 9] = PROTOCOL_UDP;
        frame
    }

    #[test]
    fn an_arp_is_gratuitous_only_if_sender_and_target_are_equal() {
        let mut frame = vec![0; ETHERNET_LEN + 28];
        put_u16(&mut frame, TYPE_AT, TYPE_ARP).unwrap();
        frame[ETHERNET_LEN + 14..ETHERNET_LEN + 18].copy_from_slice(&[10, 0, 0, 1]);
        assert_eq!(kind(&frame), Kind::Other);
        frame[ETHERNET_LEN + 24..ETHERNET_LEN + 28].copy_from_slice(&[10, 0, 0, 1]);
        assert_eq!(kind(&frame), Kind::GratuitousArp(Ipv4Addr::new(10, 0, 0, 1).into()));
    }

    #[test]
    fn a_reset_is_recognised_by_its_flag() {
        let [from, to] = [1, 2].map(|host| SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, host), 7000));
        let mut frame = syn([0; 6], from, to);
        assert_eq!(kind(&frame), Kind::Other);
        frame[ETHERNET_LEN + 20 + TCP_FLAGS_AT] = TCP_RESET;
        assert_eq!(kind(&frame), Kind::Reset(Ipv4Addr::new(10, 0, 0, 1).into()));
    }

    #[test]
    fn a_foreign_heartbeat_is_recognised_by_its_port() {
        let mut frame = udp_frame();
        frame[ETHERNET_LEN + 12..ETHERNET_LEN + 16].copy_from_slice(&[10, 0, 0, 1]);
        assert!(!kind(&frame).is_any_heartbeat());
        put_u16(&mut frame, ETHERNET_LEN + 20 + 2, PEER_PORTS[0]).unwrap();
        assert_eq!(kind(&frame), Kind::ForeignHeartbeat(Ipv4Addr::new(10, 0, 0, 1).into()));
        assert!(kind(&frame).is_any_heartbeat());
    }
}
