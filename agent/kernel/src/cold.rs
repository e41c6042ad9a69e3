//! Unlocks the cold sections of the binary: code and data that the daemon never uses, such as the other
//! commands and TLS.
//!
//! In the packaged binary, `xtask/src/dist/linker.rs` places them between the markers below. In other builds
//! the markers are adjacent, so the whole binary stays locked.

use std::hint::black_box;
use std::ops::Range;
use std::ptr::{self, NonNull};

use nix::errno::Errno;
use nix::sys::mman::{MmapAdvise, madvise, munlock};
use nix::unistd::{SysconfVar, sysconf};

// SAFETY, for each of them: the section is ours, and nothing runs or changes its one byte.
#[unsafe(link_section = "xbeat_cold_code")]
static CODE: u8 = 0;
#[unsafe(link_section = "xbeat_cold_code_end")]
static CODE_END: u8 = 0;
#[unsafe(link_section = "xbeat_cold_data")]
static DATA: u8 = 0;
#[unsafe(link_section = "xbeat_cold_data_end")]
static DATA_END: u8 = 0;

/// Runs the daemon. Everything that `daemon` can reach stays locked, and the rest of the binary is cold.
///
/// Code that runs earlier must leave the daemon no callback, trait object or reference to a constant, such as
/// a global logger: only references from here on are followed.
#[inline(never)]
// SAFETY: the linker treats the section like any other code.
#[unsafe(link_section = ".text.xbeat_daemon")]
pub fn enter_daemon<T>(daemon: impl FnOnce() -> T) -> T {
    daemon()
}

/// Unlocks the cold sections and evicts their pages from this process.
pub(crate) fn release() -> Result<(), Errno> {
    let page = sysconf(SysconfVar::PAGE_SIZE)?.and_then(|size| usize::try_from(size).ok());
    let page = page.ok_or(Errno::EINVAL)?;
    // The compiler cannot know what lies between two markers.
    let parts = black_box([(&CODE, &CODE_END), (&DATA, &DATA_END)]);
    let parts = parts.map(|(start, end)| ptr::from_ref(start).addr()..ptr::from_ref(end).addr());
    for pages in parts.into_iter().filter_map(|part| whole_pages(part, page)) {
        let start = NonNull::new(ptr::without_provenance_mut(pages.start)).ok_or(Errno::EFAULT)?;
        // SAFETY: the call changes the residency of pages, not their contents.
        unsafe { munlock(start, pages.len()) }?;
        // SAFETY: the pages are read-only mappings of the executable, so a later access faults them in again.
        unsafe { madvise(start, pages.len(), MmapAdvise::MADV_DONTNEED) }?;
    }
    Ok(())
}

/// Returns the pages that lie entirely inside `part`.
fn whole_pages(part: Range<usize>, page: usize) -> Option<Range<usize>> {
    let pages = part.start.next_multiple_of(page)..part.end / page * page;
    (!pages.is_empty()).then_some(pages)
}

#[cfg(test)]
mod tests {
    use super::{release, whole_pages};

    #[test]
    fn partly_cold_pages_stay_locked() {
        for (part, pages) in [
            (0x1000..0x3000, Some(0x1000..0x3000)),
            (0x1001..0x3fff, Some(0x2000..0x3000)),
            (0x1001..0x2fff, None),
            (0x1800..0x1801, None),
        ] {
            assert_eq!(whole_pages(part, 0x1000), pages);
        }
    }

    /// The test binary is linked without the linker script.
    #[test]
    fn a_program_without_cold_parts_links_and_runs() {
        assert_eq!(release(), Ok(()));
    }
}
