//! Background threads that run until the value that owns them is dropped.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use anyhow::Result;

use super::realtime;

/// A stop flag, which each worker polls.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

#[derive(Debug, Default)]
pub struct Workers {
    stop: Stop,
    threads: Vec<JoinHandle<()>>,
}

impl Workers {
    /// Starts one more thread, with this SCHED_FIFO priority if that is permitted.
    pub fn start(
        &mut self,
        name: &str,
        priority: i32,
        work: impl FnOnce(&Stop) + Send + 'static,
    ) -> Result<()> {
        let stop = self.stop.clone();
        let work = move || {
            realtime::fifo(priority);
            work(&stop);
        };
        self.threads.push(thread::Builder::new().name(name.to_owned()).spawn(work)?);
        Ok(())
    }

    /// Signals all threads to stop, without waiting for them.
    pub fn stop(&self) {
        self.stop.0.store(true, Ordering::Relaxed);
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.stop();
        for thread in self.threads.drain(..) {
            // If the thread panicked, the message was already printed.
            let _ = thread.join();
        }
    }
}
