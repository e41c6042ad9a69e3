//! Declares and accesses the BPF maps of the heartbeat programs. An array lookup with an index in range
//! cannot fail, but the verifier requires a check; on failure the frame is treated as not ours.

use agent_common::{
    Reject,
    auth::sha256::Work,
    ids::{MAX_LINKS, MAX_NODES, NodeId},
    maps::{
        BeatSummary, COUNTERS as COUNTER_COUNT, ClusterConfig, Counter, DUPLICATE_KINDS, DuplicateNode, Gap,
        KeyState, LastRejected, LinkConfig, LinkTable, NOTIFICATION_RING_BYTES, PeerSlot, PeerWindow,
        SlotChanged, WriteCounters,
        slot::{begin_write, end_write},
    },
};
use aya_ebpf::{
    bindings::{BPF_RB_NO_WAKEUP, bpf_spin_lock},
    btf_maps,
    helpers::generated,
    macros::{btf_map, map},
    maps::{Array, PerCpuArray, RingBuf},
};

/// `BPF_F_MMAPABLE`: userspace reads and writes the values without a system call.
pub(crate) const MMAPABLE: u32 = 1 << 10;

#[map]
static CONFIG: Array<ClusterConfig> = Array::with_max_entries(1, 0);
#[map]
static LINKS: Array<LinkTable> = Array::with_max_entries(1, 0);
#[map]
static KEYS: Array<KeyState> = Array::with_max_entries(256, 0);
/// The replay windows. A map with a spin lock cannot be memory-mapped, so the slots have a separate map.
#[btf_map]
static WINDOWS: btf_maps::Array<Locked<PeerWindow>, MAX_NODES, 0> = btf_maps::Array::new();
#[map]
static SLOTS: Array<PeerSlot> = Array::with_max_entries(MAX_NODES as u32, MMAPABLE);
#[map]
static RIVAL: Array<DuplicateNode> = Array::with_max_entries(DUPLICATE_KINDS as u32, MMAPABLE);
#[map]
static COUNTERS: PerCpuArray<u64> = PerCpuArray::with_max_entries(COUNTER_COUNT as u32, 0);
#[map]
static REFUSED: Array<LastRejected> = Array::with_max_entries(Reject::COUNT as u32, 0);
#[map]
static NEWS: RingBuf = RingBuf::with_byte_size(NOTIFICATION_RING_BYTES, 0);
/// Holds 1024 records, because the program keeps measuring while no agent runs.
#[map]
static GAPS: RingBuf = RingBuf::with_byte_size(64 * 1024, 0);
#[map]
static SCRATCH: PerCpuArray<Scratch> = PerCpuArray::with_max_entries(1, 0);
/// A hash in progress. It is not on the stack, so that [`crate::digest`] needs no arguments.
#[map]
static HASH: PerCpuArray<Work> = PerCpuArray::with_max_entries(1, 0);

/// A value and the spin lock that guards it. Linux 5.10 rejects BTF names of 128 characters, and a map's type
/// name contains the paths of all its type parameters, so keep those short.
#[repr(C)]
pub(crate) struct Locked<T> {
    lock: bpf_spin_lock,
    pub(crate) value: T,
}

/// Values that are passed between stages of the program through a map, because the verifier does not track
/// map contents. All header layouts then merge into one verifier state, and the validation is verified only
/// once.
#[repr(C)]
pub(crate) struct Scratch {
    /// Offset of the payload from the start of the packet.
    pub(crate) payload: u64,
    pub(crate) len: u64,
    /// The link on which it arrived, or [`NO_LINK`].
    pub(crate) arrival: u64,
    /// Offset of the source address, and a bit for its family.
    pub(crate) source: u64,
    /// The result of recording the frame.
    pub(crate) outcome: u64,
    /// The earliest expiry of the gates that the frame may close.
    pub(crate) closable_from: u64,
    /// The frame's summary, if it has changed.
    pub(crate) summary: BeatSummary,
}

/// The frame is for this node, but not for the link on which it arrived.
pub(crate) const NO_LINK: u64 = 0xff;

#[inline(always)]
pub(crate) fn config() -> Option<&'static ClusterConfig> {
    CONFIG.get(0)
}

#[inline(always)]
pub(crate) fn links() -> Option<&'static [LinkConfig; MAX_LINKS]> {
    LINKS.get(0).map(|table| &table.links)
}

#[inline(always)]
pub(crate) fn key(id: u8) -> Option<&'static KeyState> {
    KEYS.get(u32::from(id))
}

#[inline(always)]
pub(crate) fn window(node: NodeId) -> Result<*mut Locked<PeerWindow>, Reject> {
    WINDOWS.get_ptr_mut(u32::from(node.raw())).ok_or(Reject::Node)
}

#[inline(always)]
pub(crate) fn slot(node: NodeId) -> Result<*mut PeerSlot, Reject> {
    SLOTS.get_ptr_mut(u32::from(node.raw())).ok_or(Reject::Node)
}

#[inline(always)]
pub(crate) fn duplicate(kind: usize) -> Option<*mut DuplicateNode> {
    RIVAL.get_ptr_mut(kind as u32)
}

#[inline(always)]
pub(crate) fn scratch() -> Option<*mut Scratch> {
    SCRATCH.get_ptr_mut(0)
}

#[inline(always)]
pub(crate) fn hash() -> Option<*mut Work> {
    HASH.get_ptr_mut(0)
}

/// Runs `body` under the lock. It must make no calls, and its loops need a bound that the verifier can see.
#[inline(always)]
pub(crate) fn locked<T, R>(locked: *mut Locked<T>, body: impl FnOnce(&mut T) -> R) -> R {
    // SAFETY: the pointer came from the map, so it is valid as long as the program runs.
    let lock = unsafe { &raw mut (*locked).lock };
    // SAFETY: the lock is inside the map value, as the helper requires.
    unsafe { generated::bpf_spin_lock(lock) };
    // SAFETY: as above, and the lock makes it the only reference that writes.
    let result = body(unsafe { &mut (*locked).value });
    // SAFETY: taken above.
    unsafe { generated::bpf_spin_unlock(lock) };
    result
}

/// Runs `body` under a window's lock, to write data that userspace reads concurrently. BPF has no memory
/// barriers before Linux 6.15, but releasing and retaking the lock orders the stores: `begun`, the data, then
/// `ended`.
#[inline(always)]
pub(crate) fn write<T>(
    window: *mut Locked<PeerWindow>,
    writes: *mut WriteCounters,
    body: impl FnOnce(&mut PeerWindow) -> T,
) -> T {
    // SAFETY: the pointer is from a map, and is written only under this lock.
    locked(window, |_| begin_write(unsafe { &mut *writes }));
    let result = locked(window, body);
    // SAFETY: as above.
    locked(window, |_| end_write(unsafe { &mut *writes }));
    result
}

#[inline(always)]
pub(crate) fn count(index: usize) {
    if let Some(counter) = COUNTERS.get_ptr_mut(index as u32) {
        // SAFETY: the value is per-CPU, and no other program runs on this CPU meanwhile.
        unsafe { *counter += 1 };
    }
}

/// Records the sender of a rejected frame. If two CPUs write at once, one of them wins.
#[inline(always)]
pub(crate) fn record_rejected(reason: Reject, rejected: LastRejected) {
    if let Some(last) = REFUSED.get_ptr_mut(reason.index() as u32) {
        // SAFETY: from the map; userspace only reads it.
        unsafe { core::ptr::write_volatile(last, rejected) };
    }
}

/// Notifies userspace. Returns false if the ring buffer is full.
#[inline(always)]
pub(crate) fn notify(notification: SlotChanged) -> bool {
    let Some(mut record) = NEWS.reserve::<SlotChanged>(0) else {
        count(Counter::NotificationsLost.index());
        return false;
    };
    record.write(notification);
    record.submit(0);
    count(Counter::Notifications.index());
    true
}

/// Queues a gap for the agent's next iteration, without waking it. The gap is dropped if the ring buffer is
/// full.
#[inline(always)]
pub(crate) fn submit_gap(gap: &Gap) {
    if let Some(mut record) = GAPS.reserve::<Gap>(0) {
        record.write(*gap);
        record.submit(BPF_RB_NO_WAKEUP.into());
    }
}
