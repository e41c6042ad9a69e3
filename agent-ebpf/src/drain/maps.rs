//! Declares and accesses the maps of a drain. `agent_common::maps::drain` describes them.

use agent_common::{
    ids::MAX_GROUPS,
    maps::{
        Address, GATE_ADDRESSES_MAX,
        drain::{Drain, ForwardPath, LocalPath},
        volatile::get,
    },
};
use aya_ebpf::{
    bindings::BPF_F_NO_PREALLOC,
    macros::map,
    maps::{Array, HashMap, LruHashMap},
};

use crate::maps::MMAPABLE;

/// A TCP connection, with the layout of the IPv6 variant of `struct bpf_sock_tuple`.
#[repr(C)]
pub(super) struct Flow {
    pub(super) client: Address,
    pub(super) service: Address,
    /// The first word of the client's TCP header.
    pub(super) ports: u32,
}

#[map]
static DRAINS: Array<Drain> = Array::with_max_entries(MAX_GROUPS as u32, MMAPABLE);
#[map]
static DRAIN_LOCAL: HashMap<Address, LocalPath> =
    HashMap::with_max_entries(GATE_ADDRESSES_MAX as u32, BPF_F_NO_PREALLOC);
#[map]
static DRAIN_FORWARD: HashMap<Address, ForwardPath> =
    HashMap::with_max_entries(GATE_ADDRESSES_MAX as u32, BPF_F_NO_PREALLOC);
/// The id of the drain during which each flow began. Every load of the object allocates this map, so the agent
/// sets its size only where it is used.
#[map]
static DRAIN_FLOWS: LruHashMap<Flow, u64> = LruHashMap::with_max_entries(1, 0);

#[inline(always)]
pub(super) fn drain(group: u32) -> Option<&'static mut Drain> {
    // SAFETY: from the map. All users access single words, with volatile operations.
    DRAINS.get_ptr_mut(group).map(|drain| unsafe { &mut *drain })
}

#[inline(always)]
pub(super) fn local_path(address: &Address) -> Option<&'static mut LocalPath> {
    // SAFETY: from the map, which frees a replaced entry only after this program has ended.
    DRAIN_LOCAL.get_ptr_mut(address).map(|path| unsafe { &mut *path })
}

#[inline(always)]
pub(super) fn forward_path(address: &Address) -> Option<&'static ForwardPath> {
    // SAFETY: as above.
    unsafe { DRAIN_FORWARD.get(address) }
}

#[inline(always)]
pub(super) fn record_flow(flow: &Flow, drain: u64) {
    // A full map evicts an entry. After any other failure, the connection's socket decides.
    let _ = DRAIN_FLOWS.insert(flow, &drain, 0);
}

/// Returns whether the flow began here during this drain. Clients reuse the ports of older entries.
#[inline(always)]
pub(super) fn has_flow(flow: &Flow, drain: u64) -> bool {
    // SAFETY: the map is preallocated, so an evicted entry is still readable.
    unsafe { DRAIN_FLOWS.get(flow) }.map(get) == Some(drain)
}
