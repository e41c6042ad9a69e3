//! Defines eBPF programs for the benchmarks. A test run repeats one packet, which the real program would
//! reject as a replay. So a wrapper resets the sender's window before it calls the real handler, and each
//! repetition is a new heartbeat with unchanged content. The reset costs a lookup and three stores.
#![no_std]
#![no_main]
#![expect(clippy::needless_pass_by_value, reason = "the macros hand the context over")]

#[path = "../digest.rs"]
mod digest;
#[path = "../gate_maps.rs"]
#[expect(dead_code, reason = "the gate is not benchmarked here")]
mod gate_maps;
#[path = "../heartbeat.rs"]
mod heartbeat;
#[path = "../maps.rs"]
mod maps;
#[path = "../messages.rs"]
mod messages;
#[path = "../min_epoch.rs"]
mod min_epoch;
#[path = "../outdated.rs"]
mod outdated;
#[path = "../parse.rs"]
#[expect(dead_code, reason = "the TC receiver is not benchmarked here")]
mod parse;
#[path = "../runtime.rs"]
mod runtime;
#[path = "../time.rs"]
mod time;

use agent_common::NodeId;
use aya_ebpf::{
    bindings::xdp_action,
    macros::{classifier, xdp},
    programs::{TcContext, XdpContext},
};

use crate::heartbeat::Verdict;

/// The node whose heartbeats the benchmark sends, on link 0.
const SENDER: u8 = 1;
/// Number of rounds that take about as long as one heartbeat.
const REFERENCE_ROUNDS: u64 = 200;

/// Handles a heartbeat of [`SENDER`] as if it were new.
#[xdp]
fn bench_accepted(ctx: XdpContext) -> u32 {
    let Some(sender) = NodeId::new(SENDER) else { return xdp_action::XDP_ABORTED };
    let Ok(window) = maps::window(sender) else { return xdp_action::XDP_ABORTED };
    // SAFETY: the pointer is from the map, and the benchmark runs on one CPU.
    let window = unsafe { &mut (*window).value };
    window.top = 0;
    window.links[0].top = 0;
    window.links[0].bits = 0;
    match heartbeat::handle(&ctx) {
        Verdict::Consumed => xdp_action::XDP_DROP,
        Verdict::Foreign => xdp_action::XDP_PASS,
        Verdict::Rejected(reason) if reason.passes() => xdp_action::XDP_PASS,
        Verdict::Rejected(_) => xdp_action::XDP_ABORTED,
    }
}

/// Does nothing, to measure the overhead of a test run.
#[classifier]
fn bench_nothing(_ctx: TcContext) -> i32 {
    -1
}

/// Runs a fixed arithmetic workload, by which the other programs' times are normalized.
#[xdp]
fn bench_reference(_ctx: XdpContext) -> u32 {
    let mut lanes = core::hint::black_box([1u64, 2, 3, 5]);
    for round in 0..REFERENCE_ROUNDS {
        for lane in &mut lanes {
            *lane = (*lane ^ (*lane << 13)).wrapping_add(round);
            *lane ^= *lane >> 7;
            *lane = lane.wrapping_mul(0x9e37_79b9);
        }
    }
    let [a, b, c, d] = core::hint::black_box(lanes);
    // Never true, but the compiler cannot know that.
    if a ^ b ^ c ^ d == 0 { xdp_action::XDP_ABORTED } else { xdp_action::XDP_PASS }
}
