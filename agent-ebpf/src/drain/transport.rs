//! Classifies a packet for a virtual IP by its transport header.

use aya_ebpf::programs::TcContext;

use crate::{
    gate::{ETHERTYPE_ARP, ETHERTYPE_IPV4, IPV6_LEN, PROTOCOL_ICMPV6},
    skb,
};

const PROTOCOL_ICMP: u8 = 1;
const PROTOCOL_TCP: u8 = 6;
const IP_OFFSET: u16 = 0x1fff;
const ICMP_DEST_UNREACH: u8 = 3;
/// The `ICMPv6` types below this are errors (RFC 4443, 2.1).
const ICMPV6_INFOMSG_MASK: u8 = 0x80;
const TCP_FLAG_SYN: u32 = 0x0002_0000;
const TCP_FLAG_ACK: u32 = 0x0010_0000;

/// The kind of a packet. A variant with fields would leave registers uninitialized, which the verifier refuses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Transport {
    Tcp,
    /// An ICMP error, or a later fragment of a TCP segment. Either node may need it, and the other ignores it.
    Shared,
    Other,
}

/// The first four words of a TCP header, in memory order.
#[derive(Clone, Copy, Default)]
pub(super) struct Segment([u32; 4]);

impl Segment {
    #[inline(always)]
    pub(super) const fn ports(self) -> u32 {
        self.0[0]
    }

    #[inline(always)]
    pub(super) const fn source_port(self) -> u16 {
        (u32::from_be(self.ports()) >> 16) as u16
    }

    /// Returns the sequence number, followed by the acknowledgment number.
    #[inline(always)]
    pub(super) fn numbers(self) -> u64 {
        u64::from(u32::from_be(self.0[1])) << 32 | u64::from(u32::from_be(self.0[2]))
    }

    #[inline(always)]
    pub(super) const fn opens_connection(self) -> bool {
        u32::from_be(self.0[3]) & (TCP_FLAG_SYN | TCP_FLAG_ACK) == TCP_FLAG_SYN
    }
}

/// Fills `segment` for TCP. Returns `None` for a truncated packet.
#[inline(always)]
pub(super) fn parse(ctx: &TcContext, segment: &mut Segment) -> Option<Transport> {
    match skb::protocol(ctx) {
        ETHERTYPE_ARP => Some(Transport::Other),
        ETHERTYPE_IPV4 => ipv4(ctx, segment),
        _ => ipv6(ctx, segment),
    }
}

#[inline(always)]
fn ipv4(ctx: &TcContext, segment: &mut Segment) -> Option<Transport> {
    let [first, _, _, _, _, _, high, low, _, protocol]: [u8; 10] = skb::read(ctx, 0)?;
    let payload = u32::from(first & 15) * 4;
    let is_later_fragment = u16::from_be_bytes([high, low]) & IP_OFFSET != 0;
    Some(match (protocol, is_later_fragment) {
        (PROTOCOL_TCP, true) => Transport::Shared,
        (PROTOCOL_TCP, false) => tcp(ctx, payload, segment)?,
        (PROTOCOL_ICMP, false) if skb::read::<u8>(ctx, payload)? == ICMP_DEST_UNREACH => Transport::Shared,
        _ => Transport::Other,
    })
}

/// Parses a packet without extension headers.
#[inline(always)]
fn ipv6(ctx: &TcContext, segment: &mut Segment) -> Option<Transport> {
    Some(match skb::read::<u8>(ctx, 6)? {
        PROTOCOL_TCP => tcp(ctx, IPV6_LEN, segment)?,
        PROTOCOL_ICMPV6 if skb::read::<u8>(ctx, IPV6_LEN)? < ICMPV6_INFOMSG_MASK => Transport::Shared,
        _ => Transport::Other,
    })
}

#[inline(always)]
fn tcp(ctx: &TcContext, offset: u32, segment: &mut Segment) -> Option<Transport> {
    *segment = Segment(skb::read(ctx, offset)?);
    Some(Transport::Tcp)
}
