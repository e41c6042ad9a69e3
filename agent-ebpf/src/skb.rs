//! A packet on its way into the stack or out of it. It lies in pieces, of which a program can read only the first. This pulls
//! what is needed into that piece; the packet stays the same.

use core::mem::MaybeUninit;

use aya_ebpf::{
    bindings::{__sk_buff, bpf_hdr_start_off::BPF_HDR_START_NET},
    helpers::generated,
    programs::TcContext,
};

use crate::{
    maps,
    parse::{Context as _, Datagram, Packet, headers},
};

/// Most bytes of headers before a datagram's payload: Ethernet, two VLAN tags, IPv4 with all its options, UDP.
const HEADERS_MAX: usize = 14 + 2 * 4 + 60 + 8;
/// Enough for a tunnel's headers and those that the gate reads.
const GATE_LEN: usize = 128;

/// Pulls an arriving packet's headers, and all of it if it is for one of our ports.
#[inline(always)]
pub(crate) fn bring_arriving(ctx: &TcContext) {
    pull(ctx, HEADERS_MAX);
    if headers(Packet::of(ctx)).is_some_and(|datagram| is_to_a_port(&datagram)) {
        pull(ctx, usize::MAX);
    }
}

/// Pulls `len` bytes, or all if there are fewer. If that fails, later reads find nothing, and the packet passes. Pointers into
/// the packet are invalid afterwards.
#[inline(always)]
fn pull(ctx: &TcContext, len: usize) {
    let linear = ctx.end() - ctx.start();
    let whole = ctx.len() as usize;
    if linear < len && linear < whole {
        let _ = ctx.pull_data(whole.min(len) as u32);
    }
}

#[inline(always)]
fn is_to_a_port(datagram: &Datagram) -> bool {
    let Some(links) = maps::links() else { return false };
    links.iter().any(|link| link.port == datagram.port && link.ifindex != 0)
}

/// The value `offset` bytes into the network header, in memory order.
#[inline(always)]
pub(crate) fn read<T: Copy>(ctx: &TcContext, offset: u32) -> Option<T> {
    load(ctx, offset).or_else(|| {
        pull(ctx, GATE_LEN);
        load(ctx, offset)
    })
}

#[inline(always)]
fn load<T: Copy>(ctx: &TcContext, offset: u32) -> Option<T> {
    let mut value = MaybeUninit::<T>::uninit();
    let (skb, to) = (ctx.skb.skb.cast(), value.as_mut_ptr().cast());
    // SAFETY: the kernel's own context, and room for as many bytes as are asked for.
    let result = unsafe {
        generated::bpf_skb_load_bytes_relative(skb, offset, to, size_of::<T>() as u32, BPF_HDR_START_NET)
    };
    // SAFETY: the helper has written all of it, and callers read integers.
    (result == 0).then(|| unsafe { value.assume_init() })
}

/// The Ethernet type of what the network header begins, whether or not the device has Ethernet headers.
#[inline(always)]
pub(crate) fn protocol(ctx: &TcContext) -> u16 {
    u16::from_be(buffer(ctx).protocol as u16)
}

/// The VLAN tag that was taken off, or will be put on by the device; 0 for none.
#[inline(always)]
pub(crate) fn vlan(ctx: &TcContext) -> u32 {
    // Linux 5.10 leaves the old tag in `vlan_tci` when a VLAN interface has taken the packet (`__vlan_hwaccel_clear_tag`).
    let buffer = buffer(ctx);
    if buffer.vlan_present == 0 { 0 } else { buffer.vlan_tci }
}

/// The interface on which the packet arrived, 0 when it was made on this node.
#[inline(always)]
pub(crate) fn arrived_on(ctx: &TcContext) -> u32 {
    buffer(ctx).ingress_ifindex
}

#[inline(always)]
fn buffer(ctx: &TcContext) -> &__sk_buff {
    // SAFETY: the kernel's own structure, for as long as the program runs.
    unsafe { &*ctx.skb.skb }
}
