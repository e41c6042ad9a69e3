//! Declares and accesses the gate's BPF maps. They are pinned, so that the gates outlive the agent and its
//! next process finds them.

use agent_common::{
    ids::MAX_GROUPS,
    maps::{
        Address, Direction, GATE_ADDRESSES_MAX, GATE_DROPS as DROPS_COUNT, Gate, GateAddress, GateFilter,
        MinEpoch, gate_drops, volatile::get,
    },
};
use aya_ebpf::{
    macros::map,
    maps::{Array, HashMap, PerCpuArray},
};

use crate::maps::MMAPABLE;

#[map]
static GATE_ADDRESSES: HashMap<Address, GateAddress> =
    HashMap::with_max_entries(GATE_ADDRESSES_MAX as u32, 0);
#[map]
static GATE_FILTER: Array<GateFilter> = Array::with_max_entries(1, 0);
#[map]
pub(crate) static GATES: Array<Gate> = Array::with_max_entries(MAX_GROUPS as u32, MMAPABLE);
/// `name::MIN_EPOCHS` explains the map's name.
#[map(name = "BARS")]
pub(crate) static MIN_EPOCHS: Array<MinEpoch> = Array::with_max_entries(MAX_GROUPS as u32, MMAPABLE);
#[map]
static GATE_DROPS: PerCpuArray<u64> = PerCpuArray::with_max_entries(DROPS_COUNT as u32, 0);

#[inline(always)]
pub(crate) fn filter() -> Option<&'static GateFilter> {
    GATE_FILTER.get(0)
}

/// Returns the gate of an address, if it has one.
#[inline(always)]
pub(crate) fn address(address: &Address) -> Option<GateAddress> {
    // SAFETY: entries are written before the program is attached, and stay.
    unsafe { GATE_ADDRESSES.get(address) }.map(get)
}

/// Reads a gate's state. It counts as closed while the agent is writing it; the agent's code documents the
/// order of the writes.
#[inline(always)]
pub(crate) fn gate(group: u32) -> Option<Gate> {
    let gate = GATES.get(group)?;
    let before = get(&gate.epoch);
    let expiry_ns = get(&gate.expiry_ns);
    let epoch = get(&gate.epoch);
    Some(Gate { epoch, expiry_ns: if before == epoch { expiry_ns } else { 0 } })
}

#[inline(always)]
pub(crate) fn min_epoch(group: u32) -> Option<u64> {
    MIN_EPOCHS.get(group).map(|min_epoch| get(&min_epoch.epoch))
}

/// Counts a packet that a gate dropped.
#[inline(always)]
pub(crate) fn count(index: u32, direction: Direction) {
    if let Some(counter) = GATE_DROPS.get_ptr_mut(gate_drops(index, direction)) {
        // SAFETY: the value is per-CPU, and each direction has its own counter.
        unsafe { *counter += 1 };
    }
}
