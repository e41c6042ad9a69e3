//! Runs the new binary as a child process during a restart, to check that it can read this process's saved
//! state. It is started before heartbeats pause and waits on its standard input, because on a busy machine
//! starting a program can take longer than the peers wait.

use std::io::{self, PipeReader, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use agent_kernel::clock;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// The line that the child writes once it is waiting, and reads once the state is stored.
pub const READY: &str = "ready\n";
/// Maximum number of output bytes that are kept.
const OUTPUT_MAX: usize = 8_000;
/// Maximum length of the binary's output in an error message, in characters.
const MESSAGE_MAX: usize = 2_000;

/// The reason why the binary cannot take over.
#[derive(Debug, thiserror::Error)]
pub(super) enum CheckError {
    #[error("cannot be run: {0}")]
    NotRun(#[from] io::Error),
    #[error("has not answered within {} ms", .0.as_millis())]
    TimedOut(Duration),
    #[error("cannot take over ({0}): {1}")]
    Failed(ExitStatus, String),
}

impl CheckError {
    pub(super) fn failed(status: ExitStatus, output: &[u8]) -> Self {
        Self::Failed(status, String::from_utf8_lossy(output).trim().chars().take(MESSAGE_MAX).collect())
    }
}

#[derive(Debug)]
pub struct StateChecker {
    process: Child,
    output: PipeReader,
}

impl StateChecker {
    /// Starts the child, and waits until it is ready.
    pub(super) fn start(program: &Path, config: &Path, max_wait: Duration) -> Result<Self, CheckError> {
        let (output, writer) = io::pipe()?;
        let mut command = Command::new(program);
        command.arg("check").arg("--config").arg(config).arg("--awaits-state");
        command.stdin(Stdio::piped()).stdout(writer.try_clone()?).stderr(writer);
        let process = command.spawn()?;
        // `command` holds the write end of the pipe, which would prevent EOF.
        drop(command);
        let mut checker = Self { process, output };
        let is_ready = |text: &[u8]| text.starts_with(READY.as_bytes());
        let text = checker.read_output(max_wait, is_ready)?;
        if is_ready(&text) { Ok(checker) } else { Err(CheckError::failed(checker.process.wait()?, &text)) }
    }

    /// Has the child check the stored state.
    pub(super) fn check(mut self, max_wait: Duration) -> Result<(), CheckError> {
        if let Some(mut input) = self.process.stdin.take() {
            // If the child has already exited, its output explains why.
            let _ = input.write_all(READY.as_bytes());
        }
        let text = self.read_output(max_wait, |_| false)?;
        let status = self.process.wait()?;
        if status.success() { Ok(()) } else { Err(CheckError::failed(status, &text)) }
    }

    /// Reads the child's output until `is_complete` or EOF.
    fn read_output(
        &mut self,
        max_wait: Duration,
        is_complete: fn(&[u8]) -> bool,
    ) -> Result<Vec<u8>, CheckError> {
        let until = clock::now().after(max_wait);
        let mut text = Vec::new();
        while !is_complete(&text) {
            let remaining = until.since(clock::now());
            let timeout = PollTimeout::try_from(remaining).unwrap_or(PollTimeout::MAX);
            match poll(&mut [PollFd::new(self.output.as_fd(), PollFlags::POLLIN)], timeout) {
                Ok(0) => return Err(CheckError::TimedOut(max_wait)),
                Err(Errno::EINTR) => continue,
                ready => ready.map_err(io::Error::from)?,
            };
            let mut bytes = [0; 1024];
            let length = self.output.read(&mut bytes)?;
            if length == 0 {
                break;
            }
            text.extend_from_slice(&bytes[..length]);
            text.truncate(OUTPUT_MAX);
        }
        Ok(text)
    }
}

impl Drop for StateChecker {
    fn drop(&mut self) {
        // Both calls fail if the child has already exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// A shared cell in which a session leaves its [`StateChecker`].
#[derive(Clone, Debug, Default)]
pub struct SharedChecker(Arc<Mutex<Option<StateChecker>>>);

impl SharedChecker {
    pub fn put(&self, checker: StateChecker) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(checker);
    }

    pub fn take(&self) -> Option<StateChecker> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}
