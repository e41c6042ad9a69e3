//! Parses a packet down to its UDP payload: Ethernet, up to two VLAN tags, IPv4 or IPv6, and UDP. Anything
//! but a complete, unfragmented UDP datagram yields `None`, and passes.

use agent_common::maps::Address;
use aya_ebpf::{
    EbpfContext as _,
    bindings::__sk_buff,
    programs::{TcContext, XdpContext},
};

pub(crate) const ETHERNET_LEN: usize = 14;
const VLAN_LEN: usize = 4;
pub(crate) const IPV4_LEN: usize = 20;
const IPV6_LEN: usize = 40;
const UDP_LEN: usize = 8;

const ETHERTYPE_IPV4: u16 = 0x0800;
const ETHERTYPE_IPV6: u16 = 0x86dd;
/// IEEE 802.1Q and 802.1ad.
const ETHERTYPE_VLAN: u16 = 0x8100;
const ETHERTYPE_SERVICE_VLAN: u16 = 0x88a8;
const PROTOCOL_UDP: u8 = 17;
/// Mask of the More Fragments flag and the fragment offset (RFC 791, 3.1).
const FRAGMENT: u16 = 0x3fff;
const U16_MASK: usize = 0xffff;

#[derive(Clone, Copy)]
pub(crate) struct Datagram {
    /// Offset of the payload from the start of the packet, at most 90.
    pub(crate) payload: usize,
    /// Offset of the source address.
    pub(crate) source: usize,
    pub(crate) is_ipv6: bool,
    /// Set if the packet has a VLAN tag, so that it may be for an upper interface.
    pub(crate) is_tagged: bool,
    /// Length of the payload. [`headers`] does not check that all of it is present.
    pub(crate) len: usize,
    /// Destination port in native order.
    pub(crate) port: u32,
    pub(crate) destination: Address,
}

/// The program's context: an XDP frame, or a socket buffer at TC ingress.
pub(crate) trait Context {
    /// Returns the address of the Ethernet header.
    fn start(&self) -> usize;
    /// Returns the end of the readable bytes.
    fn end(&self) -> usize;
    /// Returns the index of the receiving interface.
    fn ifindex(&self) -> u32;
    /// Returns whether the outermost VLAN tag was already stripped.
    fn was_tagged(&self) -> bool;
}

impl Context for XdpContext {
    #[inline(always)]
    fn start(&self) -> usize {
        self.data()
    }

    #[inline(always)]
    fn end(&self) -> usize {
        self.data_end()
    }

    #[inline(always)]
    fn ifindex(&self) -> u32 {
        self.ingress_ifindex() as u32
    }

    #[inline(always)]
    fn was_tagged(&self) -> bool {
        false
    }
}

impl Context for TcContext {
    #[inline(always)]
    fn start(&self) -> usize {
        self.data()
    }

    #[inline(always)]
    fn end(&self) -> usize {
        self.data_end()
    }

    #[inline(always)]
    fn ifindex(&self) -> u32 {
        // SAFETY: the kernel's own structure, for as long as the program runs.
        unsafe { (*self.as_ptr().cast::<__sk_buff>()).ifindex }
    }

    #[inline(always)]
    fn was_tagged(&self) -> bool {
        // SAFETY: as above.
        unsafe { (*self.as_ptr().cast::<__sk_buff>()).vlan_present != 0 }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Packet {
    start: usize,
    end: usize,
}

impl Packet {
    /// Reads the packet's current bounds from the context.
    #[inline(always)]
    pub(crate) fn new<C: Context>(ctx: &C) -> Self {
        Self { start: ctx.start(), end: ctx.end() }
    }

    /// Returns a pointer to the start of the packet, without a bounds check.
    #[inline(always)]
    pub(crate) fn first(self) -> PacketPtr {
        PacketPtr(self.start)
    }

    /// Returns a pointer to `len` bytes at `offset`, if they are within the packet.
    #[inline(always)]
    pub(crate) fn checked(self, offset: usize, len: usize) -> Option<PacketPtr> {
        self.check(self.start + offset, len)
    }

    /// Runs [`Packet::checked`] for a variable offset.
    #[inline(always)]
    pub(crate) fn after(self, base: PacketPtr, offset: usize, len: usize) -> Option<PacketPtr> {
        self.check(opaque(base.0 + offset), len)
    }

    #[inline(always)]
    fn check(self, at: usize, len: usize) -> Option<PacketPtr> {
        if at + len > self.end { None } else { Some(PacketPtr(at)) }
    }
}

/// Hides a sum from the optimizer. It could otherwise compute the sum once for the check and again for the
/// reads, and the verifier would see two pointers, only one of them checked.
#[inline(always)]
fn opaque(mut at: usize) -> usize {
    let pointer = &raw mut at;
    // SAFETY: a local variable.
    unsafe { core::ptr::write_volatile(pointer, at) };
    // SAFETY: as above.
    unsafe { core::ptr::read_volatile(pointer) }
}

/// A pointer to packet bytes that were bounds-checked.
#[derive(Clone, Copy)]
pub(crate) struct PacketPtr(usize);

impl PacketPtr {
    /// Reads the value at `offset`, in memory order.
    #[inline(always)]
    pub(crate) fn read<T: Copy>(self, offset: usize) -> T {
        // SAFETY: `Packet::checked` has checked the bounds, and the verifier proves it. The address may be
        // unaligned, which the supported architectures allow; the compiler emits a single load.
        unsafe { core::ptr::read_volatile((self.0 + offset) as *const T) }
    }

    #[inline(always)]
    pub(crate) fn be16(self, offset: usize) -> u16 {
        u16::from_be(self.read(offset))
    }
}

/// Returns whether the linear data show an untagged IP packet that is not UDP.
#[inline(always)]
pub(crate) fn is_plainly_not_udp(packet: Packet) -> bool {
    packet.checked(0, ETHERNET_LEN + IPV4_LEN).is_some_and(|header| match header.be16(12) {
        ETHERTYPE_IPV4 => header.read::<u8>(ETHERNET_LEN + 9) != PROTOCOL_UDP,
        ETHERTYPE_IPV6 => header.read::<u8>(ETHERNET_LEN + 6) != PROTOCOL_UDP,
        _ => false,
    })
}

/// Returns the packet's datagram, if it is complete.
#[inline(always)]
pub(crate) fn datagram(packet: Packet) -> Option<Datagram> {
    let datagram = headers(packet)?;
    // The mask is for the verifier of Linux 5.10, which loses a value's bounds in a byte swap.
    packet.checked(datagram.payload, opaque(datagram.len) & U16_MASK)?;
    Some(datagram)
}

/// Parses the headers, without checking that the payload is present.
#[inline(always)]
pub(crate) fn headers(packet: Packet) -> Option<Datagram> {
    let mut kind = packet.checked(0, ETHERNET_LEN)?.be16(12);
    let mut at = ETHERNET_LEN;
    let mut tags = 0;
    while tags < 2 && (kind == ETHERTYPE_VLAN || kind == ETHERTYPE_SERVICE_VLAN) {
        kind = packet.checked(at, VLAN_LEN)?.be16(2);
        at += VLAN_LEN;
        tags += 1;
    }
    let mut datagram = match kind {
        ETHERTYPE_IPV4 => ipv4(packet, at),
        ETHERTYPE_IPV6 => ipv6(packet, at),
        _ => None,
    }?;
    datagram.is_tagged = tags > 0;
    Some(datagram)
}

/// Parses IPv4 (RFC 791). Options are skipped, and fragments yield `None`.
#[inline(always)]
fn ipv4(packet: Packet, at: usize) -> Option<Datagram> {
    let header = packet.checked(at, IPV4_LEN)?;
    let first: u8 = header.read(0);
    let header_len = usize::from(first & 15) * 4;
    if first >> 4 != 4 || header_len < IPV4_LEN || header.read::<u8>(9) != PROTOCOL_UDP {
        return None;
    }
    if header.be16(6) & FRAGMENT != 0 {
        return None;
    }
    let total = usize::from(header.be16(2));
    let destination = Address::v4(header.read(16));
    let found = udp(packet, at + header_len, total.wrapping_sub(header_len), destination)?;
    Some(Datagram { source: at + 12, ..found })
}

/// Parses IPv6 (RFC 8200). Heartbeats have no extension headers.
#[inline(always)]
fn ipv6(packet: Packet, at: usize) -> Option<Datagram> {
    let header = packet.checked(at, IPV6_LEN)?;
    if header.read::<u8>(0) >> 4 != 6 || header.read::<u8>(6) != PROTOCOL_UDP {
        return None;
    }
    let destination = Address([header.read(24), header.read(28), header.read(32), header.read(36)]);
    let found = udp(packet, at + IPV6_LEN, usize::from(header.be16(4)), destination)?;
    Some(Datagram { source: at + 8, is_ipv6: true, ..found })
}

/// Parses UDP (RFC 768). The length must match the IP header's; Ethernet padding may follow.
#[inline(always)]
fn udp(packet: Packet, at: usize, ip_len: usize, destination: Address) -> Option<Datagram> {
    let header = packet.checked(at, UDP_LEN)?;
    let udp_len = usize::from(header.be16(4));
    if udp_len != ip_len || udp_len < UDP_LEN {
        return None;
    }
    Some(Datagram {
        source: 0,
        is_ipv6: false,
        is_tagged: false,
        payload: at + UDP_LEN,
        len: udp_len - UDP_LEN,
        port: u32::from(header.be16(2)),
        destination,
    })
}
