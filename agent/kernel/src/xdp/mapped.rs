//! Accesses eBPF maps through mmap(2), without system calls. The eBPF programs use them concurrently, so
//! every access is either a single word or checked for torn reads.

use std::mem::offset_of;
use std::num::NonZeroUsize;
use std::os::fd::AsFd;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU64, Ordering, fence};

use agent_common::duplicate_node::read_duplicate;
use agent_common::ids::{MAX_GROUPS, MAX_NODES};
use agent_common::maps::{DUPLICATE_KINDS, DuplicateNode, Gate, MinEpoch, PeerSlot};
use agent_common::slot::read_slot;
use agent_common::{GroupId, NodeId};
use agent_core::Instant;
use nix::errno::Errno;
use nix::sys::mman::{MapFlags, ProtFlags, mmap, munmap};

/// A BPF array map with `N` values.
pub(super) struct Mapped<T, const N: usize>(NonNull<T>);

// SAFETY: the mapping belongs to the process, not to a thread.
unsafe impl<T, const N: usize> Send for Mapped<T, N> {}

impl<T, const N: usize> Mapped<T, N> {
    pub(super) fn new(map: impl AsFd, protection: ProtFlags) -> Result<Self, Errno> {
        let length = NonZeroUsize::new(size_of::<[T; N]>()).ok_or(Errno::EINVAL)?;
        // SAFETY: a new mapping at an address that the kernel chooses touches no memory of ours.
        let base = unsafe { mmap(None, length, protection, MapFlags::MAP_SHARED, map, 0) }?;
        Ok(Self(base.cast()))
    }

    pub(super) fn at(&self, index: usize) -> *mut T {
        // SAFETY: the mapping holds `N` values.
        unsafe { self.0.as_ptr().add(index % N) }
    }
}

impl<T, const N: usize> Drop for Mapped<T, N> {
    fn drop(&mut self) {
        // SAFETY: mapped with this length by `new`, and nothing borrows from it.
        let _ = unsafe { munmap(self.0.cast(), size_of::<[T; N]>()) };
    }
}

/// The per-peer slots, in which the kernel records received heartbeats.
pub struct MappedSlots(Mapped<PeerSlot, MAX_NODES>);

impl MappedSlots {
    pub fn new(map: impl AsFd) -> Result<Self, Errno> {
        Mapped::new(map, ProtFlags::PROT_READ).map(Self)
    }

    /// Returns the slot's write counter. The slot is unchanged as long as the counter is.
    pub fn writes(&self, node: NodeId) -> u64 {
        // SAFETY: the slot lies in the mapping.
        let ended = unsafe { &raw const (*self.0.at(node.index())).writes.ended };
        // SAFETY: aligned and mapped; volatile, since the kernel writes it.
        unsafe { ended.read_volatile() }
    }

    /// Copies a slot. Returns false, leaving `out` invalid, if every attempt raced with a write.
    pub fn read(&self, node: NodeId, out: &mut PeerSlot) -> bool {
        // SAFETY: mapped as long as `self` lives, and page-aligned memory aligns every slot to eight.
        unsafe { read_slot(self.0.at(node.index()), out) }.is_some()
    }
}

/// The records of heartbeats from duplicate nodes, which use this node's ID.
pub struct MappedDuplicates(Mapped<DuplicateNode, DUPLICATE_KINDS>);

impl MappedDuplicates {
    pub fn new(map: impl AsFd) -> Result<Self, Errno> {
        Mapped::new(map, ProtFlags::PROT_READ).map(Self)
    }

    /// Returns the entry of one kind, or `None` if every attempt raced with a write.
    pub fn read(&self, kind: usize) -> Option<DuplicateNode> {
        // SAFETY: mapped as long as `self` lives, and page-aligned memory aligns every entry to eight.
        unsafe { read_duplicate(self.0.at(kind)) }
    }
}

/// A [`Gate`] that the kernel reads concurrently.
#[repr(C)]
struct SharedGate {
    epoch: AtomicU64,
    expiry_ns: AtomicU64,
}

const _: () = {
    assert!(size_of::<SharedGate>() == size_of::<Gate>());
    assert!(offset_of!(SharedGate, expiry_ns) == offset_of!(Gate, expiry_ns));
    assert!(size_of::<AtomicU64>() == size_of::<MinEpoch>());
};

/// The gates, which only this process writes, and the minimum epochs, which only the kernel raises. A gate is
/// closed if its epoch is below its group's minimum.
pub struct Gates {
    gates: Mapped<SharedGate, MAX_GROUPS>,
    min_epochs: Mapped<AtomicU64, MAX_GROUPS>,
    /// The minimum epochs as they were last reported.
    seen: [u64; MAX_GROUPS],
}

impl Gates {
    /// Maps both arrays. Nonzero minimum epochs are initially reported as raised.
    pub fn new(gates: impl AsFd, min_epochs: impl AsFd) -> Result<Self, Errno> {
        Ok(Self {
            gates: Mapped::new(gates, ProtFlags::PROT_READ | ProtFlags::PROT_WRITE)?,
            min_epochs: Mapped::new(min_epochs, ProtFlags::PROT_READ)?,
            seen: [0; MAX_GROUPS],
        })
    }

    /// Opens the gate of a group until `expiry`. A time in the past closes it.
    ///
    /// The kernel reads the epoch, the expiry, and the epoch again, which must match. It may run between any two
    /// stores, for as long as this thread is preempted. No intermediate state may be more permissive than both the
    /// old and the new gate:
    ///
    /// - Later expiry, with the same or a higher epoch: store the epoch first. The intermediate state is the new
    ///   lease with an early expiry.
    /// - Earlier expiry: store the expiry first. The intermediate state is the old epoch, which is closed no later
    ///   than the new one, with the new expiry.
    /// - Lower epoch (after a restart, or no lease): close the gate first, so that the lower epoch is never seen
    ///   with the expiry of a higher one.
    pub fn write(&mut self, group: GroupId, epoch: u64, expiry: Instant) {
        // SAFETY: mapped and aligned as long as `self` lives; the kernel reads whole words.
        let gate = unsafe { &*self.gates.at(group.index()) };
        if epoch < gate.epoch.load(Ordering::Relaxed) {
            gate.expiry_ns.store(0, Ordering::SeqCst);
        }
        if expiry.0 >= gate.expiry_ns.load(Ordering::Relaxed) {
            gate.epoch.store(epoch, Ordering::SeqCst);
            gate.expiry_ns.store(expiry.0, Ordering::SeqCst);
        } else {
            gate.expiry_ns.store(expiry.0, Ordering::SeqCst);
            gate.epoch.store(epoch, Ordering::SeqCst);
        }
        // The heartbeat that follows must not overtake a closing gate.
        fence(Ordering::SeqCst);
    }

    /// Returns the minimum epoch of a group, if it was raised since the last call.
    pub fn raised_min_epoch(&mut self, group: GroupId) -> Option<u64> {
        // SAFETY: mapped and aligned. A relaxed load of one word is allowed on read-only memory.
        let min_epoch = unsafe { &*self.min_epochs.at(group.index()) }.load(Ordering::Relaxed);
        let seen = self.seen.get_mut(group.index())?;
        (std::mem::replace(seen, min_epoch.max(*seen)) < min_epoch).then_some(min_epoch)
    }

    /// Makes [`Self::raised_min_epoch`] report all minimum epochs again, for a caller that has lost its
    /// state.
    pub const fn forget_seen(&mut self) {
        self.seen = [0; MAX_GROUPS];
    }
}

#[cfg(test)]
mod tests {
    use super::Gates;
    use std::sync::atomic::{AtomicBool, Ordering};

    use agent_common::GroupId;
    use agent_common::maps::Gate;
    use agent_core::Instant;
    use nix::sys::memfd::{MFdFlags, memfd_create};

    /// Maps the same memory twice, like the agent and the kernel.
    fn views() -> (Gates, Gates) {
        let memory = memfd_create("gates", MFdFlags::empty()).expect("memory");
        nix::unistd::ftruncate(&memory, 4096).expect("a page");
        let view = || Gates::new(&memory, &memory).expect("mapped");
        (view(), view())
    }

    fn group(id: u8) -> GroupId {
        GroupId::new(id).expect("in range")
    }

    #[test]
    fn a_gate_reads_as_it_was_written() {
        let (mut agent, kernel) = views();
        assert_eq!(read_like_the_kernel(&kernel, group(63)), Gate::default(), "closed");
        for (epoch, expiry_ns) in [(5, 100), (5, 200), (6, 150), (6, 0), (2, 300), (0, 0)] {
            agent.write(group(63), epoch, Instant(expiry_ns));
            assert_eq!(read_like_the_kernel(&kernel, group(63)), Gate { epoch, expiry_ns });
        }
        assert_eq!(read_like_the_kernel(&kernel, group(62)), Gate::default());
    }

    /// The last digit of an epoch, and the expiry of its lease. The sequence covers an earlier expiry, a
    /// later one, and a later one with a lower epoch.
    const UNTIL: [(u64, u64); 4] = [(1, 7000), (4, 6000), (5, 6500), (2, 9000)];

    fn read_like_the_kernel(gates: &Gates, group: GroupId) -> Gate {
        // SAFETY: mapped as long as `gates` lives.
        let gate = unsafe { &*gates.gates.at(group.index()) };
        let before = gate.epoch.load(Ordering::SeqCst);
        let expiry_ns = gate.expiry_ns.load(Ordering::SeqCst);
        let after = gate.epoch.load(Ordering::SeqCst);
        Gate { epoch: after, expiry_ns: if before == after { expiry_ns } else { 0 } }
    }

    /// A reader that uses the kernel's order never sees an expiry later than that of the epoch's lease.
    #[test]
    fn no_intermediate_state_is_more_permissive_than_old_and_new_gate() {
        let (mut agent, kernel) = views();
        let stop = AtomicBool::new(false);
        let reads = std::thread::scope(|scope| {
            let stop = &stop;
            let reader = scope.spawn(move || {
                let (mut reads, mut open) = (0u64, 0u64);
                while !stop.load(Ordering::Relaxed) {
                    let Gate { epoch, expiry_ns } = read_like_the_kernel(&kernel, group(0));
                    let until =
                        UNTIL.iter().find(|(ending, _)| epoch % 10 == *ending).map_or(0, |gate| gate.1);
                    assert!(expiry_ns <= until, "epoch {epoch} until {expiry_ns}");
                    reads += 1;
                    open += u64::from(expiry_ns != 0);
                }
                (reads, open)
            });
            // Never reuse an epoch: a reader that is preempted between its two reads would not notice the
            // change.
            for round in 1..100_000u64 {
                for (ending, expiry_ns) in UNTIL {
                    agent.write(group(0), 10 * round + ending, Instant(expiry_ns));
                }
            }
            stop.store(true, Ordering::Relaxed);
            reader.join().expect("no invalid intermediate state")
        });
        assert!(reads.0 > 0 && reads.1 > 0, "the reader must have seen open gates: {reads:?}");
    }
}
