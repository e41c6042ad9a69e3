//! Loads a JSON state file, and replaces it from a separate thread, so that a hung disk blocks nothing else.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread::Builder;
use std::time::Duration;

use agent_config::files;
use serde::de::DeserializeOwned;
use tracing::warn;

const MODE: u32 = 0o600;
/// Read limit in bytes. The largest histograms stay below it.
const FILE_MAX: u64 = 16 * 1024 * 1024;
/// Stack size of the thread. The whole stack is locked in memory.
const STACK_SIZE: usize = 256 * 1024;
/// Time that the agent waits for a write at shutdown.
pub(super) const FLUSH_TIMEOUT: Duration = Duration::from_millis(300);

/// Returns the content of a file, or the default if it does not exist.
pub(super) fn read<T: DeserializeOwned + Default>(path: &Path) -> io::Result<T> {
    files::read_json(path, FILE_MAX)
}

pub(super) struct BackgroundFile {
    path: PathBuf,
    /// What a failed write costs, for the log.
    consequence: &'static str,
    /// Delivers the result of the write in progress.
    writing: Option<Receiver<bool>>,
    has_failed: bool,
}

impl BackgroundFile {
    pub(super) const fn new(path: PathBuf, consequence: &'static str) -> Self {
        Self { path, consequence, writing: None, has_failed: false }
    }

    /// Returns whether the last write that has ended was a failure.
    pub(super) const fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Waits up to `timeout` for the write in progress. Returns whether none is in progress any more.
    pub(super) fn wait(&mut self, timeout: Duration) -> bool {
        let Some(writing) = &self.writing else { return true };
        self.has_failed = match writing.recv_timeout(timeout) {
            Ok(is_written) => !is_written,
            Err(RecvTimeoutError::Disconnected) => true,
            Err(RecvTimeoutError::Timeout) => return false,
        };
        self.writing = None;
        true
    }

    /// Starts a write, after [`Self::wait`] has returned true. Repeated failures are logged only once.
    pub(super) fn write(&mut self, text: String) {
        let Self { consequence, has_failed: is_logged, .. } = *self;
        let path = self.path.clone();
        let (done, writing) = mpsc::channel();
        let thread = Builder::new().name("save".to_owned()).stack_size(STACK_SIZE).spawn(move || {
            let result = files::replace(&path, &text, MODE);
            if let (Err(error), false) = (&result, is_logged) {
                warn!("cannot write {}: {}. {consequence}", path.display(), files::error_text(error));
            }
            // Fails if the agent has stopped waiting.
            let _ = done.send(result.is_ok());
        });
        self.has_failed |= thread.is_err();
        self.writing = thread.ok().map(|_| writing);
    }
}
