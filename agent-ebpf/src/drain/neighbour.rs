//! Keeps a draining node from attracting traffic, while it can still resolve its neighbours.
//!
//! Linux resolves a neighbour with the source address of the waiting packet, here the virtual IP. Such a request
//! would point the neighbour's cache back at this node, and without it the connections would hang.

use agent_common::maps::Address;
use aya_ebpf::{EbpfContext as _, bindings::BPF_F_PSEUDO_HDR, helpers::generated, programs::TcContext};

use super::maps;
use crate::{
    gate::{ARP_REQUEST, ETHERTYPE_ARP, ETHERTYPE_IPV4, IPV6_LEN, NEIGHBOUR_SOLICITATION, PROTOCOL_ICMPV6},
    parse::{Context as _, ETHERNET_LEN},
    skb,
};

const ARPHRD_ETHER: u16 = 1;
/// The first and the last type of RFC 4861.
const ROUTER_SOLICITATION: u8 = 133;
const REDIRECT: u8 = 137;
/// The offset of the network header in a frame.
const NETWORK: u32 = ETHERNET_LEN as u32;

/// Returns whether the packet is ARP or neighbour discovery.
#[inline(always)]
pub(super) fn is_discovery(ctx: &TcContext) -> bool {
    match skb::protocol(ctx) {
        ETHERTYPE_ARP => true,
        ETHERTYPE_IPV4 => false,
        _ => {
            skb::read(ctx, 6) == Some(PROTOCOL_ICMPV6)
                && matches!(skb::read(ctx, IPV6_LEN), Some(ROUTER_SOLICITATION..=REDIRECT))
        }
    }
}

/// Replaces the virtual IP as the sender of a request. Returns whether the packet may leave.
#[inline(always)]
pub(super) fn conceal(ctx: &TcContext, address: &Address) -> bool {
    if !is_discovery(ctx) {
        return true;
    }
    let path = maps::local_path(address).filter(|path| path.ifindex == ctx.ifindex());
    let own = path.map_or(Address([0; 4]), |path| path.own);
    if skb::protocol(ctx) == ETHERTYPE_ARP {
        rewrite_request(ctx, address.0[3], own.0[3]).is_some()
    } else {
        rewrite_solicitation(ctx, *address, own).is_some()
    }
}

/// Rewrites an ARP request. Without an own address it becomes a probe (RFC 5227), which hosts answer too.
#[inline(always)]
fn rewrite_request(ctx: &TcContext, virtual_ip: u32, own: u32) -> Option<()> {
    let [hardware, _, _, operation]: [u16; 4] = skb::read(ctx, 0)?;
    let is_request = u16::from_be(hardware) == ARPHRD_ETHER && u16::from_be(operation) == ARP_REQUEST;
    let is_gratuitous = skb::read::<u32>(ctx, 24)? == virtual_ip;
    if !is_request || is_gratuitous {
        return None;
    }
    skb::write_frame(ctx, NETWORK + 14, &own)
}

#[inline(always)]
fn rewrite_solicitation(ctx: &TcContext, mut virtual_ip: Address, mut own: Address) -> Option<()> {
    const LEN: u32 = size_of::<Address>() as u32;
    const CHECKSUM: u32 = NETWORK + IPV6_LEN + 2;
    let has_own_address = own.0[0] != 0;
    if !has_own_address || skb::read::<u8>(ctx, IPV6_LEN)? != NEIGHBOUR_SOLICITATION {
        return None;
    }
    skb::write_frame(ctx, NETWORK + 8, &own)?;
    // SAFETY: both addresses have the given length.
    let change =
        unsafe { generated::bpf_csum_diff(virtual_ip.0.as_mut_ptr(), LEN, own.0.as_mut_ptr(), LEN, 0) };
    // SAFETY: the context is the kernel's.
    let result = unsafe {
        generated::bpf_l4_csum_replace(
            ctx.as_ptr().cast(),
            CHECKSUM,
            0,
            change as u64,
            BPF_F_PSEUDO_HDR.into(),
        )
    };
    (result == 0).then_some(())
}
