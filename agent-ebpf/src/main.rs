//! Defines the entry points of xbeat's eBPF programs, which receive heartbeats, enforce the gates and track
//! client connections. `cargo xtask build-ebpf` builds them.
#![no_std]
#![no_main]
#![expect(clippy::needless_pass_by_value, reason = "the macros hand the context over")]

mod connections;
mod digest;
mod drain;
mod gate;
mod gate_maps;
mod heartbeat;
mod maps;
mod messages;
mod min_epoch;
mod outdated;
mod parse;
mod probe_port;
mod runtime;
mod skb;
mod time;

use agent_common::maps::Direction;
use aya_ebpf::{
    bindings::xdp_action,
    macros::{classifier, sock_ops, socket_filter, xdp},
    programs::{SkBuffContext, SockOpsContext, TcContext, XdpContext},
};

use crate::heartbeat::Verdict;

/// `TCX_NEXT` and `TC_ACT_UNSPEC`: continue with the next classifier.
const NEXT: i32 = -1;
/// `TCX_DROP` and `TC_ACT_SHOT`.
const SHOT: i32 = 2;
/// `TCX_REDIRECT` and `TC_ACT_REDIRECT`.
const REDIRECT: i32 = 7;
/// The return value of a `sock_ops` program for success.
const SOCK_OPS_OK: u32 = 1;

/// Receives heartbeats on an interface that carries cluster links. A heartbeat that extends beyond the
/// packet's first buffer is passed to the socket.
#[xdp(frags)]
fn xbeat(ctx: XdpContext) -> u32 {
    let verdict = heartbeat::handle(&ctx);
    match verdict {
        // Invariant I7 in ARCHITECTURE.md: traffic that is not provably ours passes unchanged.
        Verdict::Foreign => xdp_action::XDP_PASS,
        Verdict::Consumed => xdp_action::XDP_DROP,
        Verdict::Rejected(reason) if reason.passes() => xdp_action::XDP_PASS,
        Verdict::Rejected(_) => xdp_action::XDP_DROP,
    }
}

/// Receives heartbeats at TCX or clsact ingress, on an interface that does not support XDP.
#[classifier]
fn xbeat_ingress(ctx: TcContext) -> i32 {
    // Pulling headers would copy the payload of a TCP segment, whose linear data end with its header.
    if parse::is_plainly_not_udp(parse::Packet::new(&ctx)) {
        return NEXT;
    }
    skb::pull_incoming(&ctx);
    match heartbeat::handle(&ctx) {
        Verdict::Foreign => NEXT,
        Verdict::Consumed => SHOT,
        Verdict::Rejected(reason) if reason.passes() => NEXT,
        Verdict::Rejected(_) => SHOT,
    }
}

/// Applies the gate to incoming packets.
#[classifier]
fn xbeat_gate_in(ctx: TcContext) -> i32 {
    if gate::drops(&ctx, Direction::Ingress) { SHOT } else { NEXT }
}

/// Applies the gate to outgoing packets.
#[classifier]
fn xbeat_gate_out(ctx: TcContext) -> i32 {
    if gate::drops(&ctx, Direction::Egress) { SHOT } else { NEXT }
}

/// Replaces `xbeat_gate_in` on a node that has a group with `drain`.
#[classifier]
fn xbeat_drain_in(ctx: TcContext) -> i32 {
    match drain::incoming(&ctx) {
        drain::Verdict::Pass => NEXT,
        drain::Verdict::Drop => SHOT,
        drain::Verdict::Redirect => REDIRECT,
    }
}

/// Replaces `xbeat_gate_out` on such a node.
#[classifier]
fn xbeat_drain_out(ctx: TcContext) -> i32 {
    if drain::drops_outgoing(&ctx) { SHOT } else { NEXT }
}

/// Applies the gate to the sockets of probe ports. Returns the number of bytes to keep.
#[socket_filter]
fn xbeat_probe(ctx: SkBuffContext) -> i64 {
    if probe_port::passes(&ctx) { ctx.len().into() } else { 0 }
}

/// Reports TCP connections of virtual IPs. It is attached to the root cgroup.
#[sock_ops]
fn xbeat_clients(ctx: SockOpsContext) -> u32 {
    connections::handle(&ctx);
    SOCK_OPS_OK
}
