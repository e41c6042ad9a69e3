//! The global allocator, which gives realtime threads prefaulted memory.
//!
//! Locking memory is not enough to avoid page faults. The C library maps a fresh page whenever it lacks a
//! block of some size, and the kernel backs that page only on first access. The C library also has one lock
//! for all threads.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::hint::black_box;
use std::ptr::{self, NonNull};
use std::sync::{Mutex, MutexGuard, PoisonError};

use talc::DefaultBinning;
use talc::base::Talc;
use talc::source::Claim;

/// Enough for the temporary allocations of one thread during a failover.
const RESERVE_BYTES: usize = 128 * 1024;

// The reserves are in the binary's data segment, so `sched::lock_memory` faults them in.
pub(crate) static TAKEOVER: ThreadReserve = {
    static mut BYTES: [u8; RESERVE_BYTES] = [0; RESERVE_BYTES];
    let bytes = &raw mut BYTES;
    // SAFETY: nothing else can name these bytes.
    unsafe { ThreadReserve::new(bytes) }
};
pub(crate) static CLIENTS: ThreadReserve = {
    static mut BYTES: [u8; RESERVE_BYTES] = [0; RESERVE_BYTES];
    let bytes = &raw mut BYTES;
    // SAFETY: nothing else can name these bytes.
    unsafe { ThreadReserve::new(bytes) }
};

thread_local! {
    static POLICY: Cell<AllocPolicy> = const { Cell::new(AllocPolicy::System) };
}

/// The allocator. The binary installs it with `#[global_allocator]`.
pub struct Heap;

/// The source of a thread's allocations.
#[derive(Clone, Copy)]
pub(crate) enum AllocPolicy {
    /// The C library.
    System,
    /// The C library, with every page touched immediately. For threads that allocate only at startup.
    Prefaulted,
    /// A reserve, or the C library if the reserve is full. For threads that allocate while they work.
    Reserve(&'static ThreadReserve),
}

/// A static arena from which one thread allocates. Any thread may free its blocks.
pub(crate) struct ThreadReserve {
    bytes: *const [u8; RESERVE_BYTES],
    blocks: Mutex<Talc<Claim, DefaultBinning>>,
}

// SAFETY: `bytes` is only compared with other addresses, and `blocks` has a lock.
unsafe impl Sync for ThreadReserve {}

/// Sets the allocation policy of the calling thread.
pub(crate) fn set_policy(policy: AllocPolicy) {
    POLICY.set(policy);
}

/// A guard that prefaults the calling thread's allocations, for data that realtime threads will use.
#[must_use]
pub struct Prefaulting(AllocPolicy);

impl Prefaulting {
    pub fn start() -> Self {
        Self(POLICY.replace(AllocPolicy::Prefaulted))
    }
}

impl Drop for Prefaulting {
    fn drop(&mut self) {
        POLICY.set(self.0);
    }
}

impl ThreadReserve {
    /// # Safety
    /// `bytes` must be valid for ever, and nothing else may use them.
    const unsafe fn new(bytes: *mut [u8; RESERVE_BYTES]) -> Self {
        // SAFETY: guaranteed by the caller.
        Self { bytes, blocks: Mutex::new(Talc::new(unsafe { Claim::array(bytes) })) }
    }

    /// Returns the reserve that contains `block`, if any.
    fn containing(block: *mut u8) -> Option<&'static Self> {
        let contains_block =
            |reserve: &&Self| block.addr().wrapping_sub(reserve.bytes.addr()) < RESERVE_BYTES;
        [&TAKEOVER, &CLIENTS].into_iter().find(contains_block)
    }

    fn blocks(&self) -> MutexGuard<'_, Talc<Claim, DefaultBinning>> {
        self.blocks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Fills a block with zeros, unless it is null, and returns it.
///
/// # Safety
/// `block` must be null, or have room for `size` bytes.
unsafe fn clear(block: *mut u8, size: usize) -> *mut u8 {
    if !block.is_null() {
        // SAFETY: guaranteed by the caller. Without `black_box`, the compiler would request zeroed memory
        // instead and touch nothing.
        unsafe { black_box(block).write_bytes(0, size) };
    }
    block
}

// SAFETY: each block comes from `System` or from a reserve, and its address determines where it is freed.
unsafe impl GlobalAlloc for Heap {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller guarantees a nonzero size.
        let from_system = || unsafe { System.alloc(layout) };
        match POLICY.get() {
            AllocPolicy::System => from_system(),
            // SAFETY: the block has this size.
            AllocPolicy::Prefaulted => unsafe { clear(from_system(), layout.size()) },
            AllocPolicy::Reserve(reserve) => {
                // SAFETY: the caller guarantees a nonzero size.
                let block = unsafe { reserve.blocks().allocate(layout) };
                block.map_or_else(from_system, NonNull::as_ptr)
            }
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if matches!(POLICY.get(), AllocPolicy::System) {
            // SAFETY: guaranteed by the caller.
            return unsafe { System.alloc_zeroed(layout) };
        }
        // SAFETY: guaranteed by the caller.
        let block = unsafe { self.alloc(layout) };
        // SAFETY: the block has this size.
        unsafe { clear(block, layout.size()) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        match ThreadReserve::containing(block) {
            // SAFETY: the reserve allocated the block, with this layout.
            Some(reserve) => unsafe { reserve.blocks().deallocate(block, layout) },
            // SAFETY: `System` allocated all other blocks.
            None => unsafe { System.dealloc(block, layout) },
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if ThreadReserve::containing(block).is_none() && !matches!(POLICY.get(), AllocPolicy::Prefaulted) {
            // SAFETY: `System` allocated the block, and the caller guarantees a valid size.
            return unsafe { System.realloc(block, layout, size) };
        }
        let Ok(wanted) = Layout::from_size_align(size, layout.align()) else { return ptr::null_mut() };
        // SAFETY: the caller guarantees a nonzero size.
        let moved = unsafe { self.alloc(wanted) };
        if !moved.is_null() {
            // SAFETY: the blocks do not overlap, and each has at least this many bytes.
            unsafe { moved.copy_from_nonoverlapping(block, size.min(layout.size())) };
            // SAFETY: the caller has given up the old block.
            unsafe { self.dealloc(block, layout) };
        }
        moved
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use nix::sys::resource::{UsageWho, getrusage};

    use super::{AllocPolicy, CLIENTS, Heap, RESERVE_BYTES, TAKEOVER, ThreadReserve, set_policy};

    #[global_allocator]
    static HEAP: Heap = Heap;

    fn is_reserved<T>(items: &[T]) -> bool {
        ThreadReserve::containing(items.as_ptr().cast_mut().cast()).is_some()
    }

    fn on_thread<T: Send + 'static>(from: AllocPolicy, work: fn() -> T) -> T {
        let work = move || {
            set_policy(from);
            work()
        };
        thread::spawn(work).join().unwrap()
    }

    #[test]
    fn reserve_reuses_blocks_freed_by_another_thread() {
        for _ in 0..10 {
            let mut half = on_thread(AllocPolicy::Reserve(&TAKEOVER), || vec![0u8; RESERVE_BYTES / 2]);
            assert!(is_reserved(&half));
            assert!(half.iter().all(|byte| *byte == 0), "the last round has left its bytes");
            half.fill(1);
        }
    }

    #[test]
    fn block_that_outgrows_a_reserve_keeps_its_contents() {
        let numbers = on_thread(AllocPolicy::Reserve(&CLIENTS), || {
            let mut numbers = vec![0];
            assert!(is_reserved(&numbers));
            (1..RESERVE_BYTES).for_each(|number| numbers.push(number));
            numbers
        });
        assert!(!is_reserved(&numbers));
        assert!(numbers.into_iter().eq(0..RESERVE_BYTES));
    }

    #[test]
    fn prefaulted_block_is_filled_without_a_page_fault() {
        fn faults_of_filling() -> libc::c_long {
            /// The C library always creates a new mapping for a block of this size.
            const LARGE: usize = 64 << 20;
            let faults = || getrusage(UsageWho::RUSAGE_THREAD).unwrap().minor_page_faults();
            let mut bytes = vec![0u8; LARGE];
            let before = faults();
            bytes.fill(1);
            faults() - before
        }
        assert!(on_thread(AllocPolicy::System, faults_of_filling) > 0);
        assert_eq!(on_thread(AllocPolicy::Prefaulted, faults_of_filling), 0);
    }
}
