//! Forwards the packets of a draining node's connections to its MAC address. A connection is that node's unless
//! its SYN passed here, or it has a socket here. Sockets alone would miss NAT and SYN cookies, and SYNs alone
//! would be evicted by a flood.
//!
//! Packets cannot loop: only an open gate forwards, and never a frame from the draining node.

use agent_common::maps::Address;
use aya_ebpf::{EbpfContext as _, helpers::generated, programs::TcContext};

use super::{
    Verdict,
    maps::{self, Flow},
    transport::{self, Segment, Transport},
};
use crate::{parse::Context as _, skb};

const BPF_F_CURRENT_NETNS: u64 = u64::MAX;
/// TCP states from `tcp_states.h`.
const TCP_TIME_WAIT: u32 = 6;
const TCP_LISTEN: u32 = 10;

/// A MAC address as three words, which compare without a call to `memcmp`.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(C)]
struct Mac(u16, u16, u16);

impl From<[u8; 6]> for Mac {
    #[inline(always)]
    fn from([a, b, c, d, e, f]: [u8; 6]) -> Self {
        Self(u16::from_ne_bytes([a, b]), u16::from_ne_bytes([c, d]), u16::from_ne_bytes([e, f]))
    }
}

/// Returns `None` for a packet that stays on this node.
#[inline(always)]
pub(super) fn judge(
    ctx: &TcContext,
    address: &Address,
    transport: Transport,
    segment: Segment,
    drain: u64,
    is_open: bool,
) -> Option<Verdict> {
    let path = maps::forward_path(address)?;
    if path.ifindex != ctx.ifindex() || !skb::is_for_host(ctx) {
        return None;
    }
    let [own, sender]: [Mac; 2] = skb::read_frame(ctx, 0)?;
    let target = Mac::from(path.mac);
    if sender == target {
        return None;
    }
    match transport {
        Transport::Tcp if is_local(ctx, address, segment, drain)? => None,
        // The group is on its way back. This kernel would reset the connection, while a retransmission arrives.
        Transport::Tcp if !is_open => Some(Verdict::Drop),
        Transport::Tcp => {
            if skb::write_frame(ctx, 0, &[target, own]).is_none() {
                return Some(Verdict::Drop);
            }
            // SAFETY: the helper takes only integers.
            unsafe { generated::bpf_redirect(path.ifindex, 0) };
            Some(Verdict::Redirect)
        }
        Transport::Shared if is_open => {
            skb::write_frame(ctx, 0, &[target, own])?;
            // SAFETY: the context is the kernel's.
            unsafe { generated::bpf_clone_redirect(ctx.as_ptr().cast(), path.ifindex, 0) };
            skb::write_frame(ctx, 0, &[own, sender])?;
            None
        }
        Transport::Shared | Transport::Other => None,
    }
}

/// Records a connection that this node opens from the virtual IP. Behind SNAT, its socket has another address.
#[inline(always)]
pub(super) fn record_outgoing(ctx: &TcContext, service: &Address, drain: u64) -> Option<()> {
    let mut segment = Segment::default();
    if transport::parse(ctx, &mut segment)? == Transport::Tcp && segment.opens_connection() {
        let peer = if service.as_v4().is_some() {
            Address::v4(skb::read(ctx, 16)?)
        } else {
            Address(skb::read(ctx, 24)?)
        };
        // The replies have the ports in the opposite order.
        maps::record_flow(
            &Flow { client: peer, service: *service, ports: segment.ports().rotate_left(16) },
            drain,
        );
    }
    Some(())
}

/// Returns whether the segment's connection is this node's, and records a new one.
#[inline(always)]
fn is_local(ctx: &TcContext, service: &Address, segment: Segment, drain: u64) -> Option<bool> {
    let is_ipv4 = service.as_v4().is_some();
    let client = if is_ipv4 { Address::v4(skb::read(ctx, 12)?) } else { Address(skb::read(ctx, 8)?) };
    let mut flow = Flow { client, service: *service, ports: segment.ports() };
    if segment.opens_connection() {
        maps::record_flow(&flow, drain);
        return Some(true);
    }
    if maps::has_flow(&flow, drain) {
        return Some(true);
    }
    Some(if is_ipv4 {
        has_socket(ctx, &mut [client.0[3], service.0[3], flow.ports])
    } else {
        has_socket(ctx, &mut flow)
    })
}

/// Looks up a variant of `struct bpf_sock_tuple`. A socket in TIME-WAIT does not count, because the client may
/// have reused its port on the other node.
#[inline(always)]
fn has_socket<T>(ctx: &TcContext, tuple: &mut T) -> bool {
    let (skb, tuple) = (ctx.as_ptr(), core::ptr::from_mut(tuple).cast());
    // SAFETY: the context is the kernel's, and the tuple has the given size.
    let socket =
        unsafe { generated::bpf_skc_lookup_tcp(skb, tuple, size_of::<T>() as u32, BPF_F_CURRENT_NETNS, 0) };
    if socket.is_null() {
        return false;
    }
    // SAFETY: the lookup has returned a reference.
    let state = unsafe { (*socket).state };
    // SAFETY: releases that reference.
    unsafe { generated::bpf_sk_release(socket.cast()) };
    state != TCP_LISTEN && state != TCP_TIME_WAIT
}
