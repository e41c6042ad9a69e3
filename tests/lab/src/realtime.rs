//! Gives the lab's own threads realtime priority, so that a busy machine does not look like an outage.
//! Without permission, the threads keep normal scheduling.

/// Makes the calling thread SCHED_FIFO. Returns whether that was permitted.
pub fn fifo(priority: i32) -> bool {
    schedule(0, libc::SCHED_FIFO | libc::SCHED_RESET_ON_FORK, priority)
}

/// Runs `work` under SCHED_FIFO, if permitted, and then restores normal scheduling.
pub fn with_fifo<T>(priority: i32, work: impl FnOnce() -> T) -> T {
    let was_permitted = fifo(priority);
    let outcome = work();
    if was_permitted {
        schedule(0, libc::SCHED_OTHER, 0);
    }
    outcome
}

/// Sets the scheduling policy of a thread, or of the calling one for 0. Returns whether that was permitted.
/// Uses the raw system call, because musl's wrapper always fails.
pub fn schedule(thread: i32, policy: i32, priority: i32) -> bool {
    // SAFETY: the kernel reads one integer through the pointer. A thread that has exited is only an error.
    unsafe { libc::syscall(libc::SYS_sched_setscheduler, thread, policy, &raw const priority) == 0 }
}
