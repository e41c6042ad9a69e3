//! Reads socket buffers in the TC programs. A program can directly access only a packet's linear data, so
//! this module pulls the required bytes into it. Only a drain changes packets.

use core::mem::MaybeUninit;

use agent_common::maps::{Address, volatile::get};
use aya_ebpf::{
    EbpfContext as _,
    bindings::{__sk_buff, bpf_hdr_start_off::BPF_HDR_START_NET},
    helpers::generated,
    programs::TcContext,
};

use crate::{
    maps,
    parse::{Context as _, Datagram, Packet, headers},
};

/// Maximum length of the headers before a UDP payload: Ethernet, two VLAN tags, IPv4 with all options, and
/// UDP.
const HEADERS_MAX: usize = 14 + 2 * 4 + 60 + 8;
/// Enough for a tunnel's headers and those that the gate reads.
const GATE_LEN: usize = 128;

/// Pulls an incoming packet's headers, and the whole packet if it is for one of our ports.
#[inline(always)]
pub(crate) fn pull_incoming(ctx: &TcContext) {
    pull(ctx, HEADERS_MAX);
    if headers(Packet::new(ctx)).is_some_and(|datagram| is_for_link_port(&datagram)) {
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
fn is_for_link_port(datagram: &Datagram) -> bool {
    let Some(links) = maps::links() else { return false };
    links.iter().any(|link| link.port == datagram.port && link.ifindex != 0)
}

/// Reads the value at `offset` in the network header, in memory order.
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
    let (skb, to) = (ctx.as_ptr(), value.as_mut_ptr().cast());
    // SAFETY: the context is the kernel's, and the buffer has the requested size.
    let result = unsafe {
        generated::bpf_skb_load_bytes_relative(skb, offset, to, size_of::<T>() as u32, BPF_HDR_START_NET)
    };
    // SAFETY: the helper has written all of it, and callers read integers.
    (result == 0).then(|| unsafe { value.assume_init() })
}

/// Reads the value at `offset` in the frame, in memory order.
#[inline(always)]
pub(crate) fn read_frame<T: Copy>(ctx: &TcContext, offset: u32) -> Option<T> {
    let mut value = MaybeUninit::<T>::uninit();
    let (skb, to) = (ctx.as_ptr(), value.as_mut_ptr().cast());
    // SAFETY: the context is the kernel's, and the buffer has the requested size.
    let result = unsafe { generated::bpf_skb_load_bytes(skb, offset, to, size_of::<T>() as u32) };
    // SAFETY: the helper has written all of it, and callers read integers.
    (result == 0).then(|| unsafe { value.assume_init() })
}

/// Writes a value at `offset` in the frame, without updating any checksum.
#[inline(always)]
pub(crate) fn write_frame<T: Copy>(ctx: &TcContext, offset: u32, value: &T) -> Option<()> {
    let from = core::ptr::from_ref(value).cast();
    // SAFETY: the context is the kernel's, and the value has the given size.
    let result = unsafe {
        generated::bpf_skb_store_bytes(ctx.as_ptr().cast(), offset, from, size_of::<T>() as u32, 0)
    };
    (result == 0).then_some(())
}

/// Returns whether a received frame has this interface's MAC address as its destination.
#[inline(always)]
pub(crate) fn is_for_host(ctx: &TcContext) -> bool {
    const PACKET_HOST: u32 = 0;
    buffer(ctx).pkt_type == PACKET_HOST
}

/// Returns the EtherType of the network header, even on a device without Ethernet headers.
#[inline(always)]
pub(crate) fn protocol(ctx: &TcContext) -> u16 {
    u16::from_be(buffer(ctx).protocol as u16)
}

/// Returns the VLAN tag that was stripped or that the device will insert; 0 for none.
#[inline(always)]
pub(crate) fn vlan(ctx: &TcContext) -> u32 {
    // Linux 5.10 leaves the old tag in `vlan_tci` when a VLAN interface has taken the packet (`__vlan_hwaccel_clear_tag`).
    let buffer = buffer(ctx);
    if buffer.vlan_present == 0 { 0 } else { buffer.vlan_tci }
}

/// Returns the index of the receiving interface, or 0 for a locally generated packet.
#[inline(always)]
pub(crate) fn arrived_on(ctx: &TcContext) -> u32 {
    buffer(ctx).ingress_ifindex
}

/// Returns whether a local socket has sent the packet, and is bound to another address than `source`. The socket with
/// which the kernel sends resets has none.
#[inline(always)]
pub(crate) fn has_other_source(ctx: &TcContext, source: &Address) -> bool {
    // SAFETY: the union's other members only pad the pointer to 64 bits.
    let socket = unsafe { buffer(ctx).__bindgen_anon_2.sk };
    // SAFETY: the verifier makes the field a pointer to the packet's socket, or null.
    let Some(socket) = (unsafe { socket.as_ref() }) else { return false };
    if let Some(v4) = source.as_v4() {
        let bound = get(&socket.src_ip4);
        return bound != 0 && bound != v4;
    }
    let [a, b, c, d] =
        [get(&socket.src_ip6[0]), get(&socket.src_ip6[1]), get(&socket.src_ip6[2]), get(&socket.src_ip6[3])];
    a | b | c | d != 0 && (a ^ source.0[0]) | (b ^ source.0[1]) | (c ^ source.0[2]) | (d ^ source.0[3]) != 0
}

#[inline(always)]
fn buffer(ctx: &TcContext) -> &__sk_buff {
    // SAFETY: the kernel's own structure, for as long as the program runs.
    unsafe { &*ctx.as_ptr().cast() }
}
