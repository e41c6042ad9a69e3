//! Runs work that may block on a disk in tokio's blocking pool. A failed disk blocks forever, and the
//! executor's loop handles all services, so it never does such work itself.
//!
//! Files below `/run`, `/proc` and `/sys` are in memory, and the loop may read them.

use std::panic::resume_unwind;
use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::JoinSet;

/// The size of the blocking pool. Each service, check, hook, program and device blocks at most one thread.
pub(crate) const THREADS_MAX: usize = 4096;

/// Runs `work` on a blocking thread. If the future is dropped, the work is not started, or its result is
/// discarded.
pub(crate) async fn run<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, mut result) = oneshot::channel();
    run_boxed(Box::new(move || drop(sender.send(work())))).await;
    match result.try_recv() {
        Ok(done) => done,
        // The runtime is shutting down, and will drop the caller.
        Err(_) => std::future::pending().await,
    }
}

/// Not generic, because tokio's task code would be compiled again for each caller.
async fn run_boxed(work: Box<dyn FnOnce() + Send>) {
    let mut tasks = JoinSet::new();
    tasks.spawn_blocking(work);
    if let Some(Err(error)) = tasks.join_next().await
        && error.is_panic()
    {
        resume_unwind(error.into_panic());
    }
}

/// A semaphore for repeated blocking work, so that a hung call does not pile up further threads.
#[derive(Clone, Debug)]
pub(crate) struct Limiter(Arc<Semaphore>);

/// A permit that work holds until it has finished, even if its caller no longer waits.
pub(crate) type Permit = OwnedSemaphorePermit;

impl Limiter {
    pub(crate) fn new() -> Self {
        Self::with_permits(1)
    }

    /// Creates a limiter that admits `permits` calls at once.
    pub(crate) fn with_permits(permits: usize) -> Self {
        Self(Arc::new(Semaphore::new(permits)))
    }

    /// Waits for a permit. Returns `None` only if the semaphore is closed, which never happens.
    pub(crate) async fn acquire(&self) -> Option<Permit> {
        Arc::clone(&self.0).acquire_owned().await.ok()
    }

    /// Like [`run`], but first waits for a permit.
    pub(crate) async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let permit = self.acquire().await;
        run(move || {
            let done = work();
            drop(permit);
            done
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::sync::atomic::{AtomicU32, Ordering};
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;
    use crate::util::testing::TEST_TIMEOUT;

    #[tokio::test]
    #[should_panic(expected = "in the work")]
    async fn a_panic_reaches_the_caller() {
        tokio::time::timeout(TEST_TIMEOUT, run::<()>(|| resume_unwind(Box::new("in the work"))))
            .await
            .unwrap();
    }

    #[tokio::test]
    async fn hung_work_blocks_only_its_own_limiter() {
        let (unblock, hanging) = mpsc::channel::<()>();
        let (limiter, started) = (Limiter::new(), Arc::<AtomicU32>::default());
        let mut hanging = Some(hanging);
        for _ in 0..3 {
            let (hanging, started) = (hanging.take(), Arc::clone(&started));
            let work = limiter.run(move || {
                started.fetch_add(1, Ordering::Relaxed);
                hanging.map(|hanging| hanging.recv())
            });
            assert!(tokio::time::timeout(Duration::from_millis(20), work).await.is_err());
        }
        assert_eq!(tokio::time::timeout(TEST_TIMEOUT, run(|| 7)).await, Ok(7));
        assert_eq!(started.load(Ordering::Relaxed), 1);
        drop(unblock);
        assert_eq!(tokio::time::timeout(TEST_TIMEOUT, limiter.run(|| 8)).await, Ok(8));
    }
}
