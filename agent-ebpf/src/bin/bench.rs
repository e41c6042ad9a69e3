//! Programs for the benchmarks only. A test run repeats one packet, and the product refuses a heartbeat that it has heard. So
//! a wrapper resets the sender's window before it calls the product's own handler: each repetition is then a steady
//! heartbeat, above everything heard and with no news. The reset costs a lookup and three stores.
#![no_std]
#![no_main]
#![expect(clippy::needless_pass_by_value, reason = "the macros hand the context over")]

#[path = "../digest.rs"]
mod digest;
#[path = "../heartbeat.rs"]
mod heartbeat;
#[path = "../maps.rs"]
mod maps;
#[path = "../messages.rs"]
mod messages;
#[path = "../min_epoch.rs"]
mod min_epoch;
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

/// Whose heartbeats the benchmark sends, on link 0.
const SENDER: u8 = 1;
/// About as long as a heartbeat takes.
const REFERENCE_ROUNDS: u64 = 200;

/// Handles a heartbeat of [`SENDER`] as if it had not been heard.
#[xdp]
fn bench_accepted(ctx: XdpContext) -> u32 {
    let Some(sender) = NodeId::new(SENDER) else { return xdp_action::XDP_ABORTED };
    let Ok(window) = maps::window(sender) else { return xdp_action::XDP_ABORTED };
    // SAFETY: from the map, and the benchmark runs on one processor.
    let window = unsafe { &mut (*window).value };
    window.top = 0;
    window.links[0].top = 0;
    window.links[0].bits = 0;
    match heartbeat::handle(&ctx) {
        Verdict::Heard => xdp_action::XDP_DROP,
        Verdict::Foreign => xdp_action::XDP_PASS,
        Verdict::Refused(reason) if reason.passes() => xdp_action::XDP_PASS,
        Verdict::Refused(_) => xdp_action::XDP_ABORTED,
    }
}

/// Nothing, which costs as much as a test-run does by itself.
#[classifier]
fn bench_nothing(_ctx: TcContext) -> i32 {
    -1
}

/// The same arithmetic on every machine: what other programs' times are divided by.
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
    // Never so, which nobody but the processor knows.
    if a ^ b ^ c ^ d == 0 { xdp_action::XDP_ABORTED } else { xdp_action::XDP_PASS }
}
