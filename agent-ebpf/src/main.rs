//! The programs of xbeat that run in the kernel: parse, validate, record, verdict. `cargo xtask build-ebpf` builds them.
#![no_std]
#![no_main]
#![expect(clippy::needless_pass_by_value, reason = "the macros hand the context over")]

mod connections;
mod digest;
mod gate;
mod gate_maps;
mod heartbeat;
mod maps;
mod messages;
mod min_epoch;
mod parse;
mod runtime;
mod skb;
mod time;

use agent_common::maps::Direction;
use aya_ebpf::{
    bindings::xdp_action,
    macros::{classifier, sock_ops, xdp},
    programs::{SockOpsContext, TcContext, XdpContext},
};

use crate::heartbeat::Verdict;

/// `TCX_NEXT` and `TC_ACT_UNSPEC`: whoever else is asked decides.
const NEXT: i32 = -1;
/// `TCX_DROP` and `TC_ACT_SHOT`.
const SHOT: i32 = 2;
/// Of a program for sockets: it objects to nothing.
const GO_ON: u32 = 1;

/// Receives heartbeats on an interface that carries links of the cluster. A heartbeat beyond a frame's first buffer passes to the socket.
#[xdp(frags)]
fn xbeat(ctx: XdpContext) -> u32 {
    let verdict = heartbeat::handle(&ctx);
    match verdict {
        // Invariant I7: what is not provably ours goes on unchanged.
        Verdict::Foreign => xdp_action::XDP_PASS,
        Verdict::Heard => xdp_action::XDP_DROP,
        Verdict::Refused(reason) if reason.passes() => xdp_action::XDP_PASS,
        Verdict::Refused(_) => xdp_action::XDP_DROP,
    }
}

/// Does the same where an interface takes no XDP program: one step later, at TCX or clsact ingress.
#[classifier]
fn xbeat_ingress(ctx: TcContext) -> i32 {
    // Pulling headers would copy the payload of a TCP segment, whose linear data end with its header.
    if parse::is_plainly_not_udp(parse::Packet::of(&ctx)) {
        return NEXT;
    }
    skb::bring_arriving(&ctx);
    match heartbeat::handle(&ctx) {
        Verdict::Foreign => NEXT,
        Verdict::Heard => SHOT,
        Verdict::Refused(reason) if reason.passes() => NEXT,
        Verdict::Refused(_) => SHOT,
    }
}

/// The gate, for what arrives.
#[classifier]
fn xbeat_gate_in(ctx: TcContext) -> i32 {
    if gate::drops(&ctx, Direction::Ingress) { SHOT } else { NEXT }
}

/// The gate, for what leaves.
#[classifier]
fn xbeat_gate_out(ctx: TcContext) -> i32 {
    if gate::drops(&ctx, Direction::Egress) { SHOT } else { NEXT }
}

/// Tells of the connections of service addresses. It belongs to the root of the control groups.
#[sock_ops]
fn xbeat_clients(ctx: SockOpsContext) -> u32 {
    connections::note(&ctx);
    GO_ON
}
