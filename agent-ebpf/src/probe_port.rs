//! Applies a group's gate to its probe port. The kernel completes TCP handshakes for a hung agent, so a load
//! balancer would otherwise consider that node healthy.
//!
//! The program is a filter on the listening socket, and accepted sockets inherit it. So it covers every
//! interface and address, and never sees other traffic with the same port number.

use agent_common::{ids::MAX_GROUPS, maps::volatile::get};
use aya_ebpf::{bindings::BPF_F_NO_PREALLOC, macros::map, maps::HashMap, programs::SkBuffContext};

use crate::gate;

/// Offset in the TCP header, which is where the data of a TCP socket's filter begin.
const DESTINATION_PORT: usize = 2;

#[map]
static PROBE_PORTS: HashMap<u32, u32> = HashMap::with_max_entries(MAX_GROUPS as u32, BPF_F_NO_PREALLOC);

/// Returns whether the segment is for the probe port of a group whose gate is open.
#[inline(always)]
pub(crate) fn passes(ctx: &SkBuffContext) -> bool {
    let Ok(port) = ctx.load::<u16>(DESTINATION_PORT) else { return false };
    // SAFETY: entries are written before the program is attached, and stay.
    let group = unsafe { PROBE_PORTS.get(&u32::from(u16::from_be(port))) };
    group.is_some_and(|group| gate::is_open(get(group)))
}
