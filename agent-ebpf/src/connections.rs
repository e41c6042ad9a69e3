//! Reports to the agent each TCP connection of a virtual IP that opens or closes. This `sock_ops` program
//! runs for all sockets of the machine, a few times per connection and never per packet.
//!
//! It keeps no table of connections, because the agent can list the sockets instead.

use agent_common::maps::{
    Address, GATE_ADDRESSES_MAX,
    connections::{Connection, ConnectionChange},
    volatile::get,
};
use aya_ebpf::{
    Global,
    bindings::{
        BPF_F_NO_PREALLOC, BPF_SOCK_OPS_ACTIVE_ESTABLISHED_CB, BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB,
        BPF_SOCK_OPS_STATE_CB, BPF_SOCK_OPS_STATE_CB_FLAG,
    },
    helpers::generated::bpf_get_netns_cookie,
    macros::map,
    maps::{HashMap, PerCpuArray, RingBuf},
    programs::SockOpsContext,
};

use crate::time::now_ns;

const AF_INET: u32 = 2;
/// TCP states from `tcp_states.h`.
const TCP_ESTABLISHED: u32 = 1;
const TCP_SYN_RECV: u32 = 3;
/// The minimum size, since every load of the object allocates this map. The agent sets the size that it
/// needs.
const RING_BYTES: u32 = 4096;

#[map]
static WATCHED: HashMap<Address, u64> =
    HashMap::with_max_entries(GATE_ADDRESSES_MAX as u32, BPF_F_NO_PREALLOC);
#[map]
static CONNECTION_CHANGES: RingBuf = RingBuf::with_byte_size(RING_BYTES, 0);
#[map]
static CHANGES_LOST: PerCpuArray<u64> = PerCpuArray::with_max_entries(1, 0);

/// A load-time constant. While it is 0, the verifier removes the branch with the helper, which kernels before
/// 5.15 reject.
#[unsafe(no_mangle)]
static KNOWS_NAMESPACES: Global<u8> = Global::new(0);

/// Reports a connection of a watched address that has opened or closed.
#[inline(always)]
pub(crate) fn handle(ctx: &SockOpsContext) {
    let Some(is_open) = change(ctx) else { return };
    let connection = connection(ctx);
    // A reference to the field would keep all of `connection` on the stack.
    let service = connection.service;
    // SAFETY: entries are written before the program is attached, and stay.
    let Some(namespace) = (unsafe { WATCHED.get(&service) }) else { return };
    if KNOWS_NAMESPACES.load() != 0 {
        // SAFETY: the helper only reads the context.
        let cookie = unsafe { bpf_get_netns_cookie(ctx.ops.cast()) };
        if cookie != get(namespace) {
            return;
        }
    }
    if is_open {
        // Request a callback when the connection closes, and keep the flags that other programs have set.
        let _ = ctx.set_cb_flags((ctx.cb_flags() | BPF_SOCK_OPS_STATE_CB_FLAG) as i32);
    }
    submit(ConnectionChange { connection, closed_ns: if is_open { 0 } else { now_ns() } });
}

/// Returns true if the connection has opened, false if it has closed, and `None` for other callbacks.
#[inline(always)]
fn change(ctx: &SockOpsContext) -> Option<bool> {
    match ctx.op() {
        BPF_SOCK_OPS_ACTIVE_ESTABLISHED_CB | BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB => Some(true),
        BPF_SOCK_OPS_STATE_CB => {
            let (before, after) = (ctx.arg(0), ctx.arg(1));
            // With TCP Fast Open a connection is in use before it is established.
            let was_open = before == TCP_ESTABLISHED || before == TCP_SYN_RECV;
            (was_open && after != TCP_ESTABLISHED).then_some(false)
        }
        _ => None,
    }
}

/// Reads the connection's addresses and ports. An IPv6 socket stores IPv4 peers as ::ffff:a.b.c.d, as
/// [`Address`] does.
#[inline(always)]
fn connection(ctx: &SockOpsContext) -> Connection {
    let ops = ctx.ops;
    let (client, service) = if ctx.family() == AF_INET {
        (Address::v4(ctx.remote_ip4()), Address::v4(ctx.local_ip4()))
    } else {
        // SAFETY: a field of the kernel's context structure.
        let client = unsafe { &raw const (*ops).remote_ip6 };
        // SAFETY: as above.
        let service = unsafe { &raw const (*ops).local_ip6 };
        (ipv6(client), ipv6(service))
    };
    Connection {
        client,
        service,
        client_port: u32::from_be(ctx.remote_port()),
        service_port: ctx.local_port(),
    }
}

/// Reads an IPv6 address. Volatile, because the kernel allows only single-word loads and the compiler would
/// merge them.
#[inline(always)]
fn ipv6(words: *const [u32; 4]) -> Address {
    let first: *const u32 = words.cast();
    // SAFETY: four words of the context, which is there as long as the program runs.
    Address([0, 1, 2, 3].map(|word| unsafe { first.wrapping_add(word).read_volatile() }))
}

/// Submits a change. If the ring buffer is full, the loss is counted, and the agent lists the sockets
/// instead.
#[inline(always)]
fn submit(change: ConnectionChange) {
    if let Some(mut record) = CONNECTION_CHANGES.reserve::<ConnectionChange>(0) {
        record.write(change);
        record.submit(0);
    } else if let Some(lost) = CHANGES_LOST.get_ptr_mut(0) {
        // SAFETY: the value is per-CPU. The agent only checks whether it has changed.
        unsafe { *lost += 1 };
    }
}
