//! How the kernel schedules the realtime threads: under SCHED_DEADLINE where it is admitted, else SCHED_FIFO, else like any other
//! thread. And memory that is not paged out. Everything is best effort, and reports what was reached.

use std::fs;
use std::num::NonZeroUsize;
use std::time::Duration;

use agent_config::settings::{RuntimeSettings, Scheduling};
use nix::errno::Errno;
use nix::sched::{CpuSet, sched_setaffinity};
use nix::sys::mman::{MapFlags, ProtFlags, mmap_anonymous, munmap};
use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit, rlim_t, setrlimit};
use nix::unistd::{Pid, gettid};
use tracing::warn;

use crate::cold;
use crate::heap::{self, Supply};

const PREFAULT_STACK: usize = 128 * 1024;
/// How often memory is locked at most, until all code is resident.
const LOCK_PASSES: u32 = 3;
/// The kernel gets larger blocks back as soon as they are freed.
#[cfg(target_env = "gnu")]
const LARGE_BLOCK: i32 = 128 * 1024;
/// No page is larger, hugepages apart.
const PAGE_MAX: usize = 64 * 1024;
/// Bounds of the period in which SCHED_DEADLINE grants its runtime.
const PERIOD_MIN: Duration = Duration::from_millis(1);
const PERIOD_MAX: Duration = Duration::from_millis(10);
/// The rt thread may run for this part of a period: far more than it needs, and little enough to be admitted beside others.
const RUNTIME_PART: u32 = 5;
/// Runtime and period that the takeover thread asks for: a job takes some tens of microseconds, and there are few.
const TAKEOVER_GRANT: (Duration, Duration) = (Duration::from_micros(500), Duration::from_millis(10));
/// With more addresses the takeover thread stays under SCHED_FIFO. The kernel tells every listener of each change of an address,
/// and makes the thread yield while a listener's buffer is full (`netlink_broadcast`). Under SCHED_DEADLINE each yield costs the
/// rest of the period. This many changes fit into a buffer.
const TAKEOVER_ADDRESSES_MAX: usize = 64;

/// How sched_setattr(2) names the calling thread.
const CALLER: Pid = Pid::from_raw(0);

/// The scheduling class of a thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Granted {
    #[default]
    Plain,
    Fifo,
    Deadline,
}

impl Granted {
    /// As the statistics keep it.
    pub const fn code(self) -> u32 {
        match self {
            Self::Plain => 0,
            Self::Fifo => 1,
            Self::Deadline => 2,
        }
    }
}

/// What a thread got, and why it was refused the rest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    pub granted: Granted,
    pub deadline: Option<Errno>,
    pub fifo: Option<Errno>,
    pub affinity: Option<Errno>,
}

/// Makes the calling thread the rt thread, which wakes at least every `keepalive`.
pub fn rt_thread(runtime: &RuntimeSettings, keepalive: Duration) -> Grant {
    let mut report = Grant::default();
    prepare_memory(Supply::Touched);
    // For a thread without a realtime class; timers of realtime threads have no slack.
    let _ = nix::sys::prctl::set_timerslack(1);
    if !runtime.realtime {
        return report;
    }
    report.affinity = pin(&runtime.cpus).err();
    let (deadline, fifo) = classes(runtime.scheduling, runtime.cpus.is_empty());
    if deadline {
        report.deadline = set_deadline(CALLER, rt_grant(keepalive)).err();
        if report.deadline.is_none() {
            return Grant { granted: Granted::Deadline, ..report };
        }
    }
    if fifo { try_fifo(runtime.priority, report) } else { report }
}

/// Makes the calling thread the takeover thread, of the same class as the rt thread: a verdict in time is worth nothing while
/// the address waits for a busy CPU. Where that is SCHED_FIFO, or there are many addresses, it runs just below the rt thread.
pub fn takeover_thread(runtime: &RuntimeSettings, addresses: usize, rt: Granted) -> Grant {
    prepare_memory(Supply::Reserve(&heap::TAKEOVER));
    if rt != Granted::Deadline || !may_have_deadline(addresses) {
        return below(runtime, 1);
    }
    match set_deadline(CALLER, TAKEOVER_GRANT) {
        Ok(()) => Grant { granted: Granted::Deadline, ..Grant::default() },
        // SCHED_FIFO is better than nothing, also where the configuration wants only SCHED_DEADLINE.
        Err(errno) => Grant { deadline: Some(errno), ..below(runtime, 1) },
    }
}

/// Makes the calling thread the ping thread: below the takeover thread.
pub fn ping_thread(runtime: &RuntimeSettings) -> Grant {
    prepare_memory(Supply::Touched);
    below(runtime, 2)
}

/// Makes the calling thread the serial thread: just below the rt thread.
pub fn serial_thread(runtime: &RuntimeSettings) -> Grant {
    prepare_memory(Supply::Touched);
    below(runtime, 1)
}

/// Makes the calling thread the one that tells clients: at the lowest realtime priority.
pub fn clients_thread(runtime: &RuntimeSettings) -> Grant {
    prepare_memory(Supply::Reserve(&heap::CLIENTS));
    below(runtime, u8::MAX)
}

/// Gives the main thread the lowest realtime priority for a restart, which must end within `initdead` on a busy machine, too. That
/// lasts over `execve`, and is not passed on to new threads. Between restarts the main thread sleeps.
pub fn restarting_thread(runtime: &RuntimeSettings) {
    below(runtime, u8::MAX);
}

fn below(runtime: &RuntimeSettings, steps: u8) -> Grant {
    let report = Grant::default();
    if runtime.realtime { try_fifo(runtime.priority.saturating_sub(steps).max(1), report) } else { report }
}

fn try_fifo(priority: u8, report: Grant) -> Grant {
    match set_fifo(priority) {
        Ok(()) => Grant { granted: Granted::Fifo, ..report },
        Err(errno) => Grant { fifo: Some(errno), ..report },
    }
}

/// Whether SCHED_DEADLINE is good for a takeover thread that moves so many addresses.
pub const fn may_have_deadline(addresses: usize) -> bool {
    addresses <= TAKEOVER_ADDRESSES_MAX
}

/// Asks for SCHED_DEADLINE again, for the running rt thread `tid`. May wait for a lock of the kernel.
///
/// # Errors
/// EBUSY: the kernel has granted too much to others, which may change. ESRCH: this process has no such thread.
pub fn admit_rt(tid: Pid, keepalive: Duration) -> Result<(), Errno> {
    own_thread(tid)?;
    set_deadline(tid, rt_grant(keepalive))
}

/// The same for the takeover thread.
pub fn admit_takeover(tid: Pid) -> Result<(), Errno> {
    own_thread(tid)?;
    set_deadline(tid, TAKEOVER_GRANT)
}

/// Whether to try SCHED_DEADLINE and SCHED_FIFO. A pinned thread cannot have the first (sched(7)).
const fn classes(wanted: Scheduling, free_to_move: bool) -> (bool, bool) {
    match wanted {
        Scheduling::Auto => (free_to_move, true),
        Scheduling::Deadline => (true, false),
        Scheduling::Fifo => (false, true),
    }
}

fn pin(cpus: &[usize]) -> Result<(), Errno> {
    if cpus.is_empty() {
        return Ok(());
    }
    let mut set = CpuSet::new();
    cpus.iter().try_for_each(|cpu| set.set(*cpu))?;
    sched_setaffinity(CALLER, &set)
}

/// Runtime and period of the rt thread.
fn rt_grant(keepalive: Duration) -> (Duration, Duration) {
    let period = (keepalive / 2).clamp(PERIOD_MIN, PERIOD_MAX);
    (period / RUNTIME_PART, period)
}

/// Fails with ESRCH unless `tid` is a thread of this process: the id of a thread that has ended may be reused.
fn own_thread(tid: Pid) -> Result<(), Errno> {
    // SAFETY: a system call without pointers; signal 0 is never sent, only checked.
    let result = unsafe { libc::syscall(libc::SYS_tgkill, Pid::this().as_raw(), tid.as_raw(), 0) };
    Errno::result(result).map(drop)
}

fn set_deadline(tid: Pid, (runtime, period): (Duration, Duration)) -> Result<(), Errno> {
    let ns = |span: Duration| u64::try_from(span.as_nanos()).unwrap_or(u64::MAX);
    // Threads that this one starts are ordinary, and it may use the time that others leave.
    let flags = libc::SCHED_FLAG_RESET_ON_FORK | libc::SCHED_FLAG_RECLAIM;
    set_scheduling(tid, libc::SCHED_DEADLINE, flags, 0, [runtime, period, period].map(ns))
}

fn set_fifo(priority: u8) -> Result<(), Errno> {
    set_scheduling(CALLER, libc::SCHED_FIFO, libc::SCHED_FLAG_RESET_ON_FORK, priority, [0; 3])
}

/// Asks the kernel itself: musl refuses sched_setscheduler(2). `times` are runtime, deadline and period in ns.
fn set_scheduling(
    tid: Pid,
    policy: libc::c_int,
    flags: libc::c_int,
    priority: u8,
    times: [u64; 3],
) -> Result<(), Errno> {
    let [sched_runtime, sched_deadline, sched_period] = times;
    let attributes = libc::sched_attr {
        size: size_of::<libc::sched_attr>() as u32,
        sched_policy: policy as u32,
        sched_flags: flags as u64,
        sched_nice: 0,
        sched_priority: priority.into(),
        sched_runtime,
        sched_deadline,
        sched_period,
    };
    // SAFETY: the attributes are a whole struct of the size that they name; the kernel only reads them.
    let result = unsafe { libc::syscall(libc::SYS_sched_setattr, tid.as_raw(), &raw const attributes, 0) };
    Errno::result(result).map(drop)
}

/// Keeps the process small: called once, before other threads start. musl has no arenas.
pub fn limit_arenas() {
    #[cfg(target_env = "gnu")]
    // SAFETY: it only sets a number of the allocator.
    let _ = unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
    // Once a large block was freed, the allocator would keep the next ones: what loading a program takes would stay locked.
    #[cfg(target_env = "gnu")]
    // SAFETY: as above.
    let _ = unsafe { libc::mallopt(libc::M_MMAP_THRESHOLD, LARGE_BLOCK) };
}

/// Locks all memory that is mapped, except the cold parts of the program, and what will be touched later. Called after everything is
/// allocated and before the threads start. Does nothing under a limit: a later allocation could fail there.
pub fn lock_memory() -> Result<(), Errno> {
    let lifted = setrlimit(Resource::RLIMIT_MEMLOCK, RLIM_INFINITY, RLIM_INFINITY).is_ok();
    if !lifted {
        let limit = getrlimit(Resource::RLIMIT_MEMLOCK)?.0;
        if limit != RLIM_INFINITY && !exceeds(limit) {
            return Err(Errno::EPERM);
        }
    }
    // Reads everything in at once: a takeover must not wait until a page of its code comes from a disk. That takes a while, so it
    // also covers what other threads map meanwhile.
    for pass in 1..=LOCK_PASSES {
        // SAFETY: it changes how pages are kept, not what they hold.
        Errno::result(unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE) })?;
        // It succeeds even if it could not read the pages in (`mm_populate` ignores errors).
        let absent_kib = fs::read_to_string("/proc/self/smaps").map_or(0, |smaps| absent_code_kib(&smaps));
        if absent_kib == 0 {
            break;
        }
        warn!("{absent_kib} KiB of locked code are not in memory after pass {pass} of {LOCK_PASSES}");
    }
    // From now on, when it is touched: address space that never is (stacks, arenas) costs nothing.
    // SAFETY: as above.
    Errno::result(unsafe { libc::mlockall(libc::MCL_FUTURE | libc::MCL_ONFAULT) })?;
    cold::release()
}

/// Returns how much of the executable mappings of files is not resident, according to `/proc/PID/smaps`.
fn absent_code_kib(smaps: &str) -> u64 {
    let (mut is_code, mut size_kib, mut absent_kib) = (false, 0_u64, 0);
    for line in smaps.lines() {
        match line.split_whitespace().collect::<Vec<_>>().as_slice() {
            ["Size:", kib, _] => size_kib = kib.parse().unwrap_or_default(),
            ["Rss:", kib, _] if is_code => {
                absent_kib += size_kib.saturating_sub(kib.parse().unwrap_or(size_kib))
            }
            [range, rights, _offset, _device, inode, ..] if !range.ends_with(':') => {
                is_code = *rights == "r-xp" && *inode != "0";
            }
            _ => {}
        }
    }
    absent_kib
}

/// Whether this process may lock more than `limit` bytes, as one with CAP_IPC_LOCK may: tried on address space that
/// is never touched, since capabilities of a user namespace look like real ones.
fn exceeds(limit: rlim_t) -> bool {
    let length = usize::try_from(limit).ok().and_then(|limit| limit.checked_add(PAGE_MAX));
    let Some(length) = length.and_then(NonZeroUsize::new) else { return false };
    // SAFETY: a new mapping at an address that the kernel chooses touches no memory of ours.
    let Ok(space) = (unsafe {
        mmap_anonymous(None, length, ProtFlags::PROT_READ, MapFlags::MAP_PRIVATE | MapFlags::MAP_NORESERVE)
    }) else {
        return false;
    };
    // SAFETY: the range was just mapped; nothing is read or written.
    let locked =
        unsafe { libc::mlock2(space.as_ptr(), length.get(), libc::MLOCK_ONFAULT as libc::c_uint) } == 0;
    // SAFETY: mapped above with this length, and nothing points into it.
    let _ = unsafe { munmap(space, length.get()) };
    locked
}

/// Touches the stack that the thread may use, and sets where it allocates, so that no page fault comes later.
#[inline(never)]
fn prepare_memory(supply: Supply) {
    heap::supply(supply);
    let mut pages = [0u8; PREFAULT_STACK];
    std::hint::black_box(&mut pages);
}

/// What a thread got when it started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SchedulingReport {
    pub tid: Pid,
    pub outcome: Grant,
}

impl SchedulingReport {
    /// Of the calling thread.
    pub fn own(outcome: Grant) -> Self {
        Self { tid: gettid(), outcome }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Granted, TAKEOVER_GRANT, absent_code_kib, admit_rt, admit_takeover, classes, own_thread, rt_grant,
        takeover_thread,
    };
    use std::time::Duration;

    use nix::errno::Errno;
    use nix::unistd::{getppid, gettid};

    #[test]
    fn only_code_from_files_counts_as_absent() {
        let mapping = |head: &str, rss: u32| {
            format!("{head}\nSize: 100 kB\nRss: {rss} kB\nVmFlags: rd ex mr mw me lo\n")
        };
        let smaps = [
            mapping("1000-2000 r-xp 0000 fe:00 7 /usr/sbin/x beat (deleted)", 60),
            mapping("2000-3000 rw-p 0000 fe:00 7 /usr/sbin/xbeat", 0),
            mapping("3000-4000 r-xp 0000 00:00 0 [vdso]", 4),
            mapping("4000-5000 r-xp 0000 fe:00 8 /usr/lib/libc.so.6", 98),
        ];
        assert_eq!(absent_code_kib(&smaps.concat()), 42);
    }

    use agent_config::settings::{RuntimeSettings, Scheduling};

    #[test]
    fn a_pinned_thread_does_not_ask_for_deadline_on_its_own() {
        assert_eq!(classes(Scheduling::Auto, true), (true, true));
        assert_eq!(classes(Scheduling::Auto, false), (false, true));
        assert_eq!(classes(Scheduling::Deadline, true), (true, false));
        assert_eq!(classes(Scheduling::Fifo, true), (false, true));
    }

    #[test]
    fn both_threads_together_ask_for_a_quarter_of_a_cpu_at_most() {
        for keepalive in [1, 2, 10, 100, 1_000].map(Duration::from_millis) {
            let (runtime, period) = rt_grant(keepalive);
            assert!(
                period <= keepalive.max(Duration::from_millis(1)),
                "the thread may run in every keepalive"
            );
            let part = runtime.as_secs_f64() / period.as_secs_f64();
            let takeover = TAKEOVER_GRANT.0.as_secs_f64() / TAKEOVER_GRANT.1.as_secs_f64();
            assert!(part + takeover <= 0.25 + 1e-9, "{part} and {takeover} at {keepalive:?}");
        }
    }

    #[test]
    fn the_takeover_thread_has_the_class_of_the_rt_thread() {
        let granted = |rt: Granted, addresses| {
            std::thread::spawn(move || takeover_thread(&settings(), addresses, rt)).join().expect("no panic")
        };
        for fifo in [granted(Granted::Fifo, 1), granted(Granted::Deadline, 65)] {
            assert_eq!((fifo.deadline, fifo.granted == Granted::Deadline), (None, false));
        }
        // Where it is not permitted, or all of it is granted to others, it was at least asked for.
        let auto = granted(Granted::Deadline, 64);
        let refused = [Some(Errno::EPERM), Some(Errno::EBUSY)].contains(&auto.deadline);
        assert!(auto.granted == Granted::Deadline || refused, "{auto:?}");
    }

    #[test]
    fn a_thread_of_another_process_is_left_alone() {
        let stranger = getppid();
        assert_eq!(admit_takeover(stranger), Err(Errno::ESRCH));
        assert_eq!(admit_rt(stranger, Duration::from_millis(10)), Err(Errno::ESRCH));
        assert_eq!(own_thread(gettid()), Ok(()), "its own threads are known");
    }

    fn settings() -> RuntimeSettings {
        let text = "[cluster]\nname = \"m\"\nnode = \"a\"\n[[node]]\nname = \"a\"\n\
                    [[link]]\ntype = \"bcast\"\ninterface = \"eth0\"\n";
        agent_config::parse("m.toml", text, "a").expect("a configuration").0.runtime
    }
}
