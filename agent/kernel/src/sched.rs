//! Sets the scheduling class of the realtime threads, and locks memory.
//!
//! A thread gets SCHED_DEADLINE if the kernel admits it, else SCHED_FIFO, else the default class. Everything
//! is best effort, and reports what was granted.

use std::fs;
use std::marker::PhantomData;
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
use crate::heap::{self, AllocPolicy};

const PREFAULT_STACK: usize = 128 * 1024;
/// Maximum number of `mlockall` calls until all code is resident.
const LOCK_PASSES: u32 = 3;
/// `M_MMAP_THRESHOLD`: larger blocks are returned to the kernel as soon as they are freed.
#[cfg(target_env = "gnu")]
const MMAP_THRESHOLD: i32 = 128 * 1024;
/// The largest page size, apart from huge pages.
const PAGE_MAX: usize = 64 * 1024;
/// Bounds of the period in which SCHED_DEADLINE grants its runtime.
const PERIOD_MIN: Duration = Duration::from_millis(1);
const PERIOD_MAX: Duration = Duration::from_millis(10);
/// The rt thread's runtime is the period divided by this: far more than it needs, but little enough to be
/// admitted next to other deadline tasks.
const RUNTIME_DIVISOR: u32 = 5;
/// The runtime and period of the takeover thread. Its jobs are rare, and take tens of microseconds.
const TAKEOVER_RESERVATION: (Duration, Duration) = (Duration::from_micros(500), Duration::from_millis(10));
/// With more addresses, the takeover thread stays under SCHED_FIFO. The kernel notifies every netlink
/// listener of each address change, and makes the thread yield while a listener's buffer is full
/// (`netlink_broadcast`). Under SCHED_DEADLINE each yield forfeits the rest of the period. This many
/// notifications fit into a buffer.
const TAKEOVER_ADDRESSES_MAX: usize = 64;

/// The ID that means the calling thread in sched_setattr(2).
const CALLER: Pid = Pid::from_raw(0);

/// The scheduling class of a thread.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SchedulingClass {
    #[default]
    Plain,
    Fifo,
    Deadline,
}

impl SchedulingClass {
    /// Returns the numeric value that the statistics store.
    pub const fn code(self) -> u32 {
        match self {
            Self::Plain => 0,
            Self::Fifo => 1,
            Self::Deadline => 2,
        }
    }
}

/// The scheduling class that a thread got, and the errors of the requests that failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    pub granted: SchedulingClass,
    pub deadline: Option<Errno>,
    pub fifo: Option<Errno>,
    pub affinity: Option<Errno>,
}

/// Configures the calling thread as the rt thread, which wakes at least once per `keepalive`.
pub fn rt_thread(runtime: &RuntimeSettings, keepalive: Duration) -> Grant {
    let mut report = Grant::default();
    prepare_memory(AllocPolicy::Prefaulted);
    // Matters only without a realtime class: timers of realtime threads have no slack.
    let _ = nix::sys::prctl::set_timerslack(1);
    if !runtime.realtime {
        return report;
    }
    report.affinity = pin(&runtime.cpus).err();
    let (deadline, fifo) = classes(runtime.scheduling, runtime.cpus.is_empty());
    if deadline {
        report.deadline = set_deadline(CALLER, rt_reservation(keepalive)).err();
        if report.deadline.is_none() {
            return Grant { granted: SchedulingClass::Deadline, ..report };
        }
    }
    if fifo { try_fifo(runtime.priority, report) } else { report }
}

/// Configures the calling thread as the takeover thread. It gets the rt thread's class, because timely
/// failure detection is useless if adding the virtual IP then waits for a busy CPU. Under SCHED_FIFO, or with
/// many addresses, it runs one priority below the rt thread.
pub fn takeover_thread(runtime: &RuntimeSettings, addresses: usize, rt: SchedulingClass) -> Grant {
    prepare_memory(AllocPolicy::Reserve(&heap::TAKEOVER));
    if rt != SchedulingClass::Deadline || !may_have_deadline(addresses) {
        return fifo_below_rt(runtime, 1);
    }
    match set_deadline(CALLER, TAKEOVER_RESERVATION) {
        Ok(()) => Grant { granted: SchedulingClass::Deadline, ..Grant::default() },
        // SCHED_FIFO is better than nothing, even if only SCHED_DEADLINE is configured.
        Err(errno) => Grant { deadline: Some(errno), ..fifo_below_rt(runtime, 1) },
    }
}

/// Configures the calling thread as the ping thread, below the takeover thread.
pub fn ping_thread(runtime: &RuntimeSettings) -> Grant {
    prepare_memory(AllocPolicy::Prefaulted);
    fifo_below_rt(runtime, 2)
}

/// Configures the calling thread as the serial thread, one priority below the rt thread.
pub fn serial_thread(runtime: &RuntimeSettings) -> Grant {
    prepare_memory(AllocPolicy::Prefaulted);
    fifo_below_rt(runtime, 1)
}

/// Configures the calling thread as the `clients` thread, at the lowest realtime priority.
pub fn clients_thread(runtime: &RuntimeSettings) -> Grant {
    prepare_memory(AllocPolicy::Reserve(&heap::CLIENTS));
    fifo_below_rt(runtime, u8::MAX)
}

/// Configures the calling thread as the `bgp` thread, below the takeover thread.
pub fn bgp_thread(runtime: &RuntimeSettings) -> Grant {
    prepare_memory(AllocPolicy::Prefaulted);
    fifo_below_rt(runtime, 2)
}

/// Gives the main thread the lowest realtime priority for a restart, which must finish within `initdead` even
/// on a busy host. The priority survives `execve`, and new threads do not inherit it. The main thread sleeps
/// between restarts.
pub fn restarting_thread(runtime: &RuntimeSettings) {
    fifo_below_rt(runtime, u8::MAX);
}

/// Gives the calling thread the lowest realtime priority, until it drops the value.
pub struct Boost(PhantomData<*const ()>);

impl Boost {
    /// Returns `None` if realtime scheduling is off or refused.
    pub fn new(runtime: &RuntimeSettings) -> Option<Self> {
        (fifo_below_rt(runtime, u8::MAX).granted == SchedulingClass::Fifo).then(|| Self(PhantomData))
    }
}

impl Drop for Boost {
    fn drop(&mut self) {
        // Unlike sched_setattr(2), this keeps the nice value. With that and the flag, it needs no privilege.
        let policy = libc::SCHED_OTHER | libc::SCHED_RESET_ON_FORK;
        let priority: libc::c_int = 0;
        // SAFETY: the kernel's `sched_param` is one int, which it only reads.
        unsafe { libc::syscall(libc::SYS_sched_setscheduler, CALLER.as_raw(), policy, &raw const priority) };
    }
}

fn fifo_below_rt(runtime: &RuntimeSettings, steps: u8) -> Grant {
    let report = Grant::default();
    if runtime.realtime { try_fifo(runtime.priority.saturating_sub(steps).max(1), report) } else { report }
}

fn try_fifo(priority: u8, report: Grant) -> Grant {
    match set_fifo(priority) {
        Ok(()) => Grant { granted: SchedulingClass::Fifo, ..report },
        Err(errno) => Grant { fifo: Some(errno), ..report },
    }
}

/// Returns whether SCHED_DEADLINE suits a takeover thread that manages this many addresses.
pub const fn may_have_deadline(addresses: usize) -> bool {
    addresses <= TAKEOVER_ADDRESSES_MAX
}

/// Requests SCHED_DEADLINE again for the running rt thread `tid`. May block on a kernel lock.
///
/// # Errors
/// - `EBUSY`: admission control refused the bandwidth; a later attempt may succeed.
/// - `ESRCH`: this process has no such thread.
pub fn admit_rt(tid: Pid, keepalive: Duration) -> Result<(), Errno> {
    ensure_own_thread(tid)?;
    set_deadline(tid, rt_reservation(keepalive))
}

/// Like [`admit_rt`], for the takeover thread.
pub fn admit_takeover(tid: Pid) -> Result<(), Errno> {
    ensure_own_thread(tid)?;
    set_deadline(tid, TAKEOVER_RESERVATION)
}

/// Returns whether to try SCHED_DEADLINE and SCHED_FIFO, in that order. A pinned thread cannot use
/// SCHED_DEADLINE (sched(7)).
const fn classes(wanted: Scheduling, is_unpinned: bool) -> (bool, bool) {
    match wanted {
        Scheduling::Auto => (is_unpinned, true),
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

/// Returns the runtime and period of the rt thread.
fn rt_reservation(keepalive: Duration) -> (Duration, Duration) {
    let period = (keepalive / 2).clamp(PERIOD_MIN, PERIOD_MAX);
    (period / RUNTIME_DIVISOR, period)
}

/// Fails with ESRCH unless `tid` is a thread of this process: the id of a thread that has ended may be reused.
fn ensure_own_thread(tid: Pid) -> Result<(), Errno> {
    // SAFETY: a system call without pointers; signal 0 is never sent, only checked.
    let result = unsafe { libc::syscall(libc::SYS_tgkill, Pid::this().as_raw(), tid.as_raw(), 0) };
    Errno::result(result).map(drop)
}

fn set_deadline(tid: Pid, (runtime, period): (Duration, Duration)) -> Result<(), Errno> {
    let ns = |span: Duration| u64::try_from(span.as_nanos()).unwrap_or(u64::MAX);
    // New threads get the default class, and this thread may reclaim unused bandwidth.
    let flags = libc::SCHED_FLAG_RESET_ON_FORK | libc::SCHED_FLAG_RECLAIM;
    set_scheduling(tid, libc::SCHED_DEADLINE, flags, 0, [runtime, period, period].map(ns))
}

fn set_fifo(priority: u8) -> Result<(), Errno> {
    set_scheduling(CALLER, libc::SCHED_FIFO, libc::SCHED_FLAG_RESET_ON_FORK, priority, [0; 3])
}

/// Calls sched_setattr(2) directly, because musl refuses sched_setscheduler(2). `times` are runtime, deadline
/// and period in ns.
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

/// Tunes glibc's allocator to keep the process small. Call this once, before other threads start. musl has no
/// arenas.
pub fn limit_arenas() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call only sets an allocator parameter.
    let _ = unsafe { libc::mallopt(libc::M_ARENA_MAX, 1) };
    // glibc raises the threshold after a large block is freed, so the memory used to load eBPF programs would
    // stay locked.
    #[cfg(target_env = "gnu")]
    // SAFETY: as above.
    let _ = unsafe { libc::mallopt(libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD) };
}

/// Locks all mapped memory except the cold sections, and future mappings as they are touched. Call this before
/// the threads start, or their whole stacks become resident. Locks nothing under a finite `RLIMIT_MEMLOCK`, where
/// a later allocation could fail.
pub fn lock_memory() -> Result<(), Errno> {
    if lift_memlock_limit().is_some() {
        return Err(Errno::EPERM);
    }
    // Fault everything in now, so that a failover never waits for code to be read from disk. This takes a
    // while, so `MCL_FUTURE` covers what other threads map meanwhile.
    for pass in 1..=LOCK_PASSES {
        // SAFETY: the call changes the residency of pages, not their contents.
        Errno::result(unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE) })?;
        // It succeeds even if it could not read the pages in (`mm_populate` ignores errors).
        let absent_kib = fs::read_to_string("/proc/self/smaps").map_or(0, |smaps| absent_code_kib(&smaps));
        if absent_kib == 0 {
            break;
        }
        warn!("{absent_kib} KiB of locked code are not in memory after pass {pass} of {LOCK_PASSES}");
    }
    // Lock future mappings only on fault, so that untouched address space (stacks, arenas) costs nothing.
    // SAFETY: as above.
    Errno::result(unsafe { libc::mlockall(libc::MCL_FUTURE | libc::MCL_ONFAULT) })?;
    cold::release()
}

/// Tries to lift `RLIMIT_MEMLOCK`. Returns the limit in bytes if it still binds this process.
pub fn lift_memlock_limit() -> Option<rlim_t> {
    let _ = setrlimit(Resource::RLIMIT_MEMLOCK, RLIM_INFINITY, RLIM_INFINITY);
    let limit = getrlimit(Resource::RLIMIT_MEMLOCK).map_or(0, |(soft, _)| soft);
    (limit != RLIM_INFINITY && !can_lock_more_than(limit)).then_some(limit)
}

/// Returns how much of the executable mappings of files is not resident, according to `/proc/PID/smaps`.
fn absent_code_kib(smaps: &str) -> u64 {
    let mut is_code = false;
    let mut size_kib = 0_u64;
    let mut absent_kib = 0;
    for line in smaps.lines() {
        match line.split_whitespace().collect::<Vec<_>>().as_slice() {
            ["Size:", kib, _] => size_kib = kib.parse().unwrap_or_default(),
            ["Rss:", kib, _] if is_code => {
                absent_kib += size_kib.saturating_sub(kib.parse().unwrap_or(size_kib))
            }
            [range, permissions, _offset, _device, inode, ..] if !range.ends_with(':') => {
                is_code = *permissions == "r-xp" && *inode != "0";
            }
            _ => {}
        }
    }
    absent_kib
}

/// Returns whether this process may lock more than `limit` bytes, as with CAP_IPC_LOCK. It tries on untouched
/// address space, because the capabilities of a user namespace look like real ones.
fn can_lock_more_than(limit: rlim_t) -> bool {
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

/// Prefaults the thread's stack and sets its allocation policy, so that no page faults occur later.
#[inline(never)]
fn prepare_memory(policy: AllocPolicy) {
    heap::set_policy(policy);
    let mut pages = [0u8; PREFAULT_STACK];
    std::hint::black_box(&mut pages);
}

/// The scheduling that a thread got at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SchedulingReport {
    pub tid: Pid,
    pub outcome: Grant,
}

impl SchedulingReport {
    pub fn for_current_thread(outcome: Grant) -> Self {
        Self { tid: gettid(), outcome }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        SchedulingClass, TAKEOVER_RESERVATION, absent_code_kib, admit_rt, admit_takeover, classes,
        ensure_own_thread, rt_reservation, takeover_thread,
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
    fn pinned_thread_does_not_request_deadline_by_default() {
        assert_eq!(classes(Scheduling::Auto, true), (true, true));
        assert_eq!(classes(Scheduling::Auto, false), (false, true));
        assert_eq!(classes(Scheduling::Deadline, true), (true, false));
        assert_eq!(classes(Scheduling::Fifo, true), (false, true));
    }

    #[test]
    fn both_threads_reserve_at_most_a_quarter_of_a_cpu() {
        for keepalive in [1, 2, 10, 100, 1_000].map(Duration::from_millis) {
            let (runtime, period) = rt_reservation(keepalive);
            assert!(
                period <= keepalive.max(Duration::from_millis(1)),
                "the thread may run in every keepalive"
            );
            let part = runtime.as_secs_f64() / period.as_secs_f64();
            let takeover = TAKEOVER_RESERVATION.0.as_secs_f64() / TAKEOVER_RESERVATION.1.as_secs_f64();
            assert!(part + takeover <= 0.25 + 1e-9, "{part} and {takeover} at {keepalive:?}");
        }
    }

    #[test]
    fn the_takeover_thread_has_the_class_of_the_rt_thread() {
        let granted = |rt: SchedulingClass, addresses| {
            std::thread::spawn(move || takeover_thread(&settings(), addresses, rt)).join().expect("no panic")
        };
        for fifo in [granted(SchedulingClass::Fifo, 1), granted(SchedulingClass::Deadline, 65)] {
            assert_eq!((fifo.deadline, fifo.granted == SchedulingClass::Deadline), (None, false));
        }
        // If it is not permitted or no bandwidth is left, the error shows that it was requested.
        let auto = granted(SchedulingClass::Deadline, 64);
        let refused = [Some(Errno::EPERM), Some(Errno::EBUSY)].contains(&auto.deadline);
        assert!(auto.granted == SchedulingClass::Deadline || refused, "{auto:?}");
    }

    #[test]
    fn a_thread_of_another_process_is_left_alone() {
        let other_process = getppid();
        assert_eq!(admit_takeover(other_process), Err(Errno::ESRCH));
        assert_eq!(admit_rt(other_process, Duration::from_millis(10)), Err(Errno::ESRCH));
        assert_eq!(ensure_own_thread(gettid()), Ok(()), "its own threads are known");
    }

    fn settings() -> RuntimeSettings {
        let text = "[cluster]\nname = \"m\"\nnode = \"a\"\n[[node]]\nname = \"a\"\n\
                    [[link]]\ntype = \"bcast\"\ninterface = \"eth0\"\n";
        agent_config::parse("m.toml", text, "a").expect("a configuration").0.runtime
    }
}
