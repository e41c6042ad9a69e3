//! Keeps locked code in memory, where mlock(2) alone does not.
//!
//! A file that was just written is cached in large folios. Compaction may split one, and a split unmaps even
//! locked pages (`unmap_folio` in mm/huge_memory.c), which can then be evicted. The kernel does not split a folio
//! that has another reference, so this module takes one for each page: it sends the pages to a Unix socket that
//! is never read. sendfile(2) queues references, not copies, so that costs no memory.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::ptr::{self, NonNull};

use nix::sys::mman::mlock;
use nix::sys::socket::{setsockopt, sockopt};

/// This opens the running binary, even if it has been replaced.
const OWN_BINARY: &str = "/proc/self/exe";
/// The limit of the socket's queue, which reserves nothing. The kernel doubles it.
const QUEUE_BYTES_MAX: usize = 1 << 29;

/// References to cached pages, which last until this is dropped or the process is replaced.
#[derive(Debug)]
pub struct PinnedPages {
    _queue: UnixStream,
}

/// A locked, read-only mapping of a file.
#[derive(Debug, PartialEq, Eq)]
struct Mapping<'a> {
    addresses: Range<usize>,
    offset: u64,
    path: &'a Path,
}

impl PinnedPages {
    /// Pins the code and constants that this process has locked. More than about 200 kB need CAP_NET_ADMIN.
    pub fn from_locked_files() -> io::Result<Self> {
        let (sender, queue) = UnixStream::pair()?;
        sender.set_nonblocking(true)?;
        let enlarged = setsockopt(&sender, sockopt::SndBufForce, &QUEUE_BYTES_MAX);
        let binary = fs::read_link(OWN_BINARY)?;
        for mapping in locked_mappings(&String::from_utf8_lossy(&fs::read("/proc/self/smaps")?)) {
            let path = if mapping.path == binary { Path::new(OWN_BINARY) } else { mapping.path };
            pin(&mapping, &File::open(path)?, &sender)
                .map_err(|error| enlarged.map_or_else(Into::into, |()| error))?;
        }
        Ok(Self { _queue: queue })
    }
}

fn pin(mapping: &Mapping<'_>, file: &File, sender: &UnixStream) -> io::Result<()> {
    let mut offset = mapping.offset;
    let mut left = mapping.addresses.len();
    while left > 0 {
        match rustix::fs::sendfile(sender, file, Some(&mut offset), left)? {
            // The file ends inside the mapping's last page.
            0 => break,
            sent => left = left.saturating_sub(sent),
        }
    }
    let start =
        NonNull::new(ptr::without_provenance_mut(mapping.addresses.start)).ok_or(ErrorKind::InvalidInput)?;
    // Fault in what a split has unmapped since it was locked.
    // SAFETY: the call changes the residency of pages, not their contents.
    Ok(unsafe { mlock(start, mapping.addresses.len()) }?)
}

/// Parses `/proc/PID/smaps`. Writable mappings are left out, since locking them has made private copies.
fn locked_mappings(smaps: &str) -> Vec<Mapping<'_>> {
    let mut locked = Vec::new();
    let mut current = None;
    for line in smaps.lines() {
        match line.strip_prefix("VmFlags:") {
            Some(flags) => {
                locked.extend(current.take().filter(|_| flags.split(' ').any(|flag| flag == "lo")))
            }
            None => current = parse_heading(line).or(current),
        }
    }
    locked
}

fn parse_heading(line: &str) -> Option<Mapping<'_>> {
    let mut fields = line.splitn(6, ' ');
    let (start, end) = fields.next()?.split_once('-')?;
    fields.next().filter(|permissions| ["r--p", "r-xp"].contains(permissions))?;
    let offset = u64::from_str_radix(fields.next()?, 16).ok()?;
    let path = Path::new(fields.nth(2)?.trim_start());
    let addresses = usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
    path.is_absolute().then_some(Mapping { addresses, offset, path })
}

#[cfg(test)]
mod tests {
    use std::ffi::c_void;
    use std::io::Write as _;
    use std::num::NonZeroUsize;

    use nix::sys::mman::{MapFlags, ProtFlags, mmap};

    use super::*;

    /// Fits the default limits of a socket's queue and of locked memory.
    const LENGTH: NonZeroUsize = NonZeroUsize::new(128 * 1024).unwrap();

    fn map(file: &File) -> NonNull<c_void> {
        let flags = MapFlags::MAP_PRIVATE | MapFlags::MAP_POPULATE;
        // SAFETY: a new mapping at an address that the kernel chooses touches no memory of ours.
        unsafe { mmap(None, LENGTH, ProtFlags::PROT_READ, flags, file, 0) }.unwrap()
    }

    /// Returns the resident KiB of a locked, freshly written file after an attempt to split its first folio.
    fn resident_after_split(is_pinned: bool) -> usize {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(&vec![1; LENGTH.get()]).unwrap();
        file.as_file().sync_all().unwrap();
        let locked = map(file.as_file());
        // SAFETY: the call changes the residency of pages, not their contents.
        unsafe { mlock(locked, LENGTH.get()) }.unwrap();
        let _pages = is_pinned.then(|| PinnedPages::from_locked_files().unwrap());
        // Advice for a part of a folio splits it, as compaction does.
        let second = map(file.as_file());
        // SAFETY: as above.
        assert_eq!(unsafe { libc::madvise(second.as_ptr(), 1, libc::MADV_COLD) }, 0);
        let smaps = fs::read_to_string("/proc/self/smaps").unwrap();
        let (_, entry) = smaps.split_once(&format!("{:x}-", locked.addr())).unwrap();
        let resident = entry.lines().find_map(|line| line.strip_prefix("Rss:")).unwrap();
        resident.trim().trim_end_matches(" kB").parse().unwrap()
    }

    #[test]
    fn a_split_unmaps_no_pinned_page() {
        assert_eq!(resident_after_split(true), LENGTH.get() / 1024);
        // This is less on a kernel and file system with large folios.
        println!("without pinning, {} KiB stay", resident_after_split(false));
    }

    #[test]
    fn only_locked_read_only_files_are_pinned() {
        let smaps = "\
1000-3000 r-xp 00002000 fe:00 7    /opt/my tools/xbeat (deleted)\nSize: 8 kB\nVmFlags: rd ex lo \n\
3000-4000 r-xp 00004000 fe:00 7    /opt/cold\nVmFlags: rd ex \n\
4000-5000 rw-p 00005000 fe:00 7    /opt/data\nVmFlags: rd wr lo \n\
5000-6000 r--s 00000000 00:0f 9    anon_inode:bpf-map\nVmFlags: rd sh lo \n\
6000-7000 r-xp 00000000 00:00 0    [vdso]\nVmFlags: rd ex lo \n";
        let path = Path::new("/opt/my tools/xbeat (deleted)");
        assert_eq!(locked_mappings(smaps), [Mapping { addresses: 0x1000..0x3000, offset: 0x2000, path }]);
    }
}
