//! Writes the log file from a dedicated thread, so that a failed disk blocks no other thread.

use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, mpsc};
use std::thread::Builder;

use super::WRITE_TIMEOUT;

/// The writer's stack size. All of it is locked in memory.
const STACK_SIZE: usize = 64 * 1024;
/// Maximum number of queued lines; each logging thread queues one at a time.
const LINES_MAX: usize = 64;

pub(super) struct LogFile {
    lines: SyncSender<Line>,
    /// Number of lines queued so far. `done` counts those that were written or failed.
    queued: AtomicU64,
    done: Arc<AtomicU64>,
    /// After a timeout, new lines are rejected until `done` reaches this number.
    resume_after: AtomicU64,
}

struct Line {
    text: Vec<u8>,
    /// Receives the result of the write.
    result: mpsc::Sender<io::Result<()>>,
}

impl LogFile {
    /// Starts the writer thread. A slow `open` is not an error: it may complete later.
    pub(super) fn open(open: impl FnOnce() -> io::Result<File> + Send + 'static) -> io::Result<Self> {
        let (lines, waiting) = sync_channel(LINES_MAX);
        let (opened, result) = mpsc::channel();
        let done = Arc::<AtomicU64>::default();
        let count = Arc::clone(&done);
        Builder::new().name("log".to_owned()).stack_size(STACK_SIZE).spawn(move || match open() {
            Ok(file) => {
                // The caller may have timed out.
                let _ = opened.send(Ok(()));
                write(file, &waiting, &count);
            }
            Err(error) => drop(opened.send(Err(error))),
        })?;
        if let Ok(failed @ Err(_)) = result.recv_timeout(WRITE_TIMEOUT) {
            failed?;
        }
        Ok(Self { lines, queued: AtomicU64::new(0), done, resume_after: AtomicU64::new(0) })
    }

    /// Writes a line. On a timeout the line stays queued, and further lines fail until it is written.
    pub(super) fn write_line(&self, line: &[u8]) -> io::Result<()> {
        if self.done.load(Ordering::Acquire) < self.resume_after.load(Ordering::Acquire) {
            return Err(ErrorKind::WouldBlock.into());
        }
        let (result, written) = mpsc::channel();
        let line = Line { text: line.to_owned(), result };
        self.lines.try_send(line).map_err(|_| io::Error::from(ErrorKind::WouldBlock))?;
        let number = self.queued.fetch_add(1, Ordering::AcqRel) + 1;
        written.recv_timeout(WRITE_TIMEOUT).unwrap_or_else(|_| {
            self.resume_after.fetch_max(number, Ordering::AcqRel);
            Ok(())
        })
    }
}

fn write(mut file: File, lines: &Receiver<Line>, done: &AtomicU64) {
    for Line { text, result } in lines {
        let written = file.write_all(&text);
        done.fetch_add(1, Ordering::AcqRel);
        // The caller may have timed out.
        let _ = result.send(written);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::io::Read as _;

    use nix::sys::stat::Mode;
    use nix::unistd::mkfifo;

    use super::*;
    use crate::clock;

    /// A FIFO simulates a failed disk: opening it blocks until there is a reader.
    #[test]
    fn blocked_file_delays_the_caller_only_briefly() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        mkfifo(&path, Mode::S_IRWXU).unwrap();
        let began = clock::now();
        let log_path = path.clone();
        let log = LogFile::open(move || File::options().append(true).open(log_path)).unwrap();
        log.write_line(b"first\n").unwrap();
        for _ in 0..1000 {
            assert_eq!(log.write_line(b"lost\n").unwrap_err().kind(), ErrorKind::WouldBlock);
        }
        let took = clock::now().since(began);
        assert!(took < 10 * WRITE_TIMEOUT, "{took:?}");

        let mut reader = File::open(&path).unwrap();
        while log.write_line(b"second\n").is_err() {
            std::thread::yield_now();
        }
        drop(log);
        let mut text = String::new();
        reader.read_to_string(&mut text).unwrap();
        assert_eq!(text, "first\nsecond\n");
    }
}
