//! Maintains each group's minimum epoch, from the leases that peers claim in their heartbeats. A local gate
//! that was opened at a lower epoch is then closed, even if the agent hangs.

use agent_common::{
    NodeId,
    format::CLAIM_LEN,
    frame::Frame,
    held::{self, Held},
    ids::MAX_GROUPS,
    maps::volatile::{get, put},
};
use aya_ebpf::{
    btf_maps,
    macros::{btf_map, map},
    maps::HashMap,
};

use crate::{
    gate_maps::{GATES, MIN_EPOCHS},
    maps::{self, Locked},
    time::now_ns,
};

/// Group ids, by the hash of the group's name.
#[map]
static GROUPS: HashMap<u32, u32> = HashMap::with_max_entries(MAX_GROUPS as u32, 0);
/// Guards all minimum epochs, so that two CPUs cannot race and lower one. It is a separate map, because a map
/// with a spin lock cannot be memory-mapped. BPF has compare-and-exchange only since Linux 5.12.
#[btf_map(name = "BAR_LOCK")]
static LOCK: btf_maps::Array<Locked<u32>, 1, 0> = btf_maps::Array::new();

/// Raises the minimum epochs of all groups that `sender` claims to hold. The frame must be the newest.
/// `closable_from` is the result of [`held::closable_from`].
#[inline(always)]
pub(crate) fn raise<F: Frame>(frame: F, sender: NodeId, closable_from: &u64) {
    let Some(rows) = held::rows(frame) else { return };
    let Some(config) = maps::config() else { return };
    let epoch_max = held::epoch_max(config.wall_ms_at_zero, now_ns());
    let mut row = 0;
    while row < MAX_GROUPS && row < rows.count {
        if let Some(held) = held::held(frame, rows.at + CLAIM_LEN * row, sender)
            && held.epoch <= epoch_max
        {
            raise_one(held, closable_from);
        }
        row += 1;
    }
}

#[inline(always)]
fn raise_one(held: Held, closable_from: &u64) {
    // SAFETY: entries are written before the program is attached, and stay.
    let Some(group) = (unsafe { GROUPS.get(&held.group) }) else { return };
    let Some(min_epoch) = MIN_EPOCHS.get_ptr_mut(get(group)) else { return };
    let Some(gate) = GATES.get(get(group)) else { return };
    let Some(lock) = LOCK.get_ptr_mut(0) else { return };
    // SAFETY: from the map, and written only under the lock.
    let epoch = unsafe { &mut (*min_epoch).epoch };
    // Most heartbeats raise nothing and need no lock.
    if get(epoch) < held.epoch && get(&gate.expiry_ns) >= get(closable_from) {
        maps::locked(lock, |_| {
            if get(epoch) < held.epoch {
                put(epoch, held.epoch);
            }
        });
    }
}
