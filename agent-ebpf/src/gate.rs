//! Implements the gate, which drops all packets to and from a group's virtual IPs once its lease has expired.
//! The agent writes the expiry time; if it stops doing so, the gate closes by itself.
//!
//! The gate is attached to every interface, because Linux answers for an address on all of them. It gets the
//! protocol and the network header's offset from the kernel, so it also works on devices without Ethernet
//! headers.
//!
//! ARP requests and neighbour solicitations for a virtual IP are dropped. The new holder's gratuitous ARP is
//! not, because a node with a closed gate needs it too.

use agent_common::maps::{Address, Direction, Gate, GateAddress};
use aya_ebpf::{
    EbpfContext as _,
    bindings::{
        BPF_FIB_LKUP_RET_FRAG_NEEDED, BPF_FIB_LKUP_RET_NO_NEIGH, BPF_FIB_LKUP_RET_SUCCESS,
        BPF_FIB_LKUP_RET_UNSUPP_LWT, bpf_fib_lookup,
    },
    helpers::generated,
    programs::TcContext,
};

use crate::{
    gate_maps,
    parse::{ETHERNET_LEN, IPV4_LEN, Packet},
    skb,
    time::now_ns,
};

pub(crate) const ETHERTYPE_IPV4: u16 = 0x0800;
pub(crate) const ETHERTYPE_ARP: u16 = 0x0806;
const ETHERTYPE_IPV6: u16 = 0x86dd;
pub(crate) const ARP_REQUEST: u16 = 1;
pub(crate) const PROTOCOL_ICMPV6: u8 = 58;
pub(crate) const NEIGHBOUR_SOLICITATION: u8 = 135;
const NEIGHBOUR_ADVERTISEMENT: u8 = 136;
pub(crate) const IPV6_LEN: u32 = 40;
/// The identifier in a VLAN tag (IEEE 802.1Q); 0 is a tag without a VLAN.
const VLAN_ID: u32 = 0xfff;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;

/// Returns whether the packet is to or from an address behind a closed gate, and counts it if so.
#[inline(always)]
pub(crate) fn drops(ctx: &TcContext, direction: Direction) -> bool {
    if is_unrelated(ctx, direction) {
        return false;
    }
    let Some(address) = own_address(ctx, direction) else { return false };
    let Some(GateAddress { group, index }) = gate_maps::address(&address) else { return false };
    if is_open(group) || is_forwarded(ctx, &address) {
        return false;
    }
    gate_maps::count(index, direction);
    true
}

/// Returns whether the packet needs no lookup. A VLAN is an interface of its own, with its own gate.
#[inline(always)]
pub(crate) fn is_unrelated(ctx: &TcContext, direction: Direction) -> bool {
    passes_prefilter(ctx, direction).unwrap_or(false) || skb::vlan(ctx) & VLAN_ID != 0
}

/// Returns the address of this node's end of the packet.
#[inline(always)]
pub(crate) fn own_address(ctx: &TcContext, direction: Direction) -> Option<Address> {
    match direction {
        Direction::Ingress => target(ctx),
        Direction::Egress => source(ctx),
    }
}

/// Checks cheaply that a packet is unrelated, if its IP header is in the linear data. The program cannot tell
/// whether its device has Ethernet headers, so the address must be unrelated under both interpretations.
#[inline(always)]
fn passes_prefilter(ctx: &TcContext, direction: Direction) -> Option<bool> {
    let filter = gate_maps::filter()?;
    let packet = Packet::new(ctx);
    let protocol = skb::protocol(ctx);
    if protocol == ETHERTYPE_IPV4 {
        let header = packet.checked(0, ETHERNET_LEN + IPV4_LEN)?;
        let address = match direction {
            Direction::Ingress => 16,
            Direction::Egress => 12,
        };
        let may_lack_ethernet = header.read::<u8>(0) >> 4 == 4;
        let is_foreign_without_ethernet = !may_lack_ethernet || filter.is_foreign(header.read(address));
        return Some(
            header.be16(12) == protocol
                && is_foreign_without_ethernet
                && filter.is_foreign(header.read(ETHERNET_LEN + address)),
        );
    }
    let header = packet.checked(0, ETHERNET_LEN + IPV6_LEN as usize)?;
    let last_word = match direction {
        Direction::Ingress => 36,
        Direction::Egress => 20,
    };
    // Neighbour discovery has its target address in the payload.
    let is_foreign = |start: usize| {
        header.read::<u8>(start + 6) != PROTOCOL_ICMPV6 && filter.is_foreign(header.read(start + last_word))
    };
    let may_lack_ethernet = header.read::<u8>(0) >> 4 == 6;
    let is_ipv6 = protocol == ETHERTYPE_IPV6 && header.be16(12) == protocol;
    Some(is_ipv6 && is_foreign(ETHERNET_LEN) && (!may_lack_ethernet || is_foreign(0)))
}

#[inline(always)]
pub(crate) fn is_open(group: u32) -> bool {
    let Some(gate) = gate_maps::gate(group) else { return true };
    let Some(min_epoch) = gate_maps::min_epoch(group) else { return true };
    // Reading the clock costs more than all the rest, so skip it if the gate is closed anyway.
    gate.expiry_ns != 0 && gate.epoch >= min_epoch && Gate::is_open(gate, min_epoch, now_ns())
}

/// Returns whether this node only forwards the packet, because another node has the address.
#[inline(always)]
pub(crate) fn is_forwarded(ctx: &TcContext, address: &Address) -> bool {
    let ifindex = skb::arrived_on(ctx);
    // Only a received packet can be forwarded.
    if ifindex == 0 {
        return false;
    }
    // SAFETY: integers only, for which zeroes are valid.
    let mut lookup: bpf_fib_lookup = unsafe { core::mem::zeroed() };
    lookup.ifindex = ifindex;
    match address.as_v4() {
        Some(v4) => {
            lookup.family = AF_INET;
            lookup.__bindgen_anon_4.ipv4_dst = v4;
        }
        None => {
            lookup.family = AF_INET6;
            lookup.__bindgen_anon_4.ipv6_dst = address.0;
        }
    }
    let skb = ctx.as_ptr();
    // SAFETY: the kernel's own context, and a structure of the size that is named.
    let route =
        unsafe { generated::bpf_fib_lookup(skb, &raw mut lookup, size_of::<bpf_fib_lookup>() as i32, 0) };
    // The last three results also mean that a route exists, but that a BPF program could not forward the
    // packet itself.
    route == i64::from(BPF_FIB_LKUP_RET_SUCCESS)
        || route == i64::from(BPF_FIB_LKUP_RET_NO_NEIGH)
        || route == i64::from(BPF_FIB_LKUP_RET_FRAG_NEEDED)
        || route == i64::from(BPF_FIB_LKUP_RET_UNSUPP_LWT)
}

/// Returns the destination of a packet, or the target of an ARP request or neighbour solicitation. A
/// solicitation behind extension headers is missed unless it is sent to the address itself, but the reply is
/// then dropped on egress.
#[inline(always)]
fn target(ctx: &TcContext) -> Option<Address> {
    match skb::protocol(ctx) {
        ETHERTYPE_IPV4 => Some(Address::v4(skb::read(ctx, 16)?)),
        ETHERTYPE_IPV6 => {
            neighbour(ctx, NEIGHBOUR_SOLICITATION).or_else(|| Some(Address(skb::read(ctx, 24)?)))
        }
        ETHERTYPE_ARP => {
            let (sender, requested): (u32, u32) = (skb::read(ctx, 14)?, skb::read(ctx, 24)?);
            let operation = u16::from_be(skb::read(ctx, 6)?);
            (operation == ARP_REQUEST && sender != requested).then_some(Address::v4(requested))
        }
        _ => None,
    }
}

/// Returns the source of a packet, or the address that an ARP packet or neighbour advertisement is for.
#[inline(always)]
fn source(ctx: &TcContext) -> Option<Address> {
    match skb::protocol(ctx) {
        ETHERTYPE_IPV4 => Some(Address::v4(skb::read(ctx, 12)?)),
        ETHERTYPE_IPV6 => {
            neighbour(ctx, NEIGHBOUR_ADVERTISEMENT).or_else(|| Some(Address(skb::read(ctx, 8)?)))
        }
        ETHERTYPE_ARP => {
            let (sender, _): (u32, u32) = (skb::read(ctx, 14)?, skb::read(ctx, 24)?);
            Some(Address::v4(sender))
        }
        _ => None,
    }
}

/// Returns the target of a neighbour solicitation or advertisement (RFC 4861, 4.3 and 4.4).
#[inline(always)]
fn neighbour(ctx: &TcContext, wanted: u8) -> Option<Address> {
    if skb::read::<u8>(ctx, 6)? != PROTOCOL_ICMPV6 || skb::read::<u8>(ctx, IPV6_LEN)? != wanted {
        return None;
    }
    Some(Address(skb::read(ctx, IPV6_LEN + 8)?))
}
