//! Writes the log to standard error, a file, the journal or syslog. Realtime threads do not log; they send
//! messages to the control thread.
//!
//! Logging never terminates the agent or delays a heartbeat. If the destination does not accept a line (a
//! full or failed disk, a closed pipe, a stopped terminal), the line is dropped, and the next one reports how
//! many were lost.

mod file;

use std::fmt::Write as _;
use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use std::{fmt, io};

use agent_config::settings::{LogLevel, LogSettings, LogTo};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::FmtContext;
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;

use self::file::LogFile;

/// Environment variable that overrides the level, as `debug` or `xbeat=trace`.
const FILTER: &str = "XBEAT_LOG";

/// Maximum time to wait for a slow disk or reader.
const WRITE_TIMEOUT: Duration = Duration::from_millis(100);

/// The mode of a new log file. Cluster events are not for every user to read.
const FILE_MODE: u32 = 0o640;
const JOURNAL: &str = "/run/systemd/journal/socket";
const SYSLOG: &str = "/dev/log";

/// The log destination. Standard error is used until this is set.
static SINK: OnceLock<Sink> = OnceLock::new();

/// Number of lines dropped since the last successful write.
static LOST: AtomicU64 = AtomicU64::new(0);

enum Sink {
    Stderr,
    File(LogFile),
    /// The journal's native protocol, which has structured fields.
    Journal(UnixDatagram),
    /// The socket and the facility.
    Syslog(UnixDatagram, u8),
}

impl Sink {
    fn open(to: &LogTo) -> io::Result<Self> {
        Ok(match to {
            LogTo::File(path) => {
                let path = path.clone();
                let open = move || File::options().create(true).append(true).mode(FILE_MODE).open(path);
                Self::File(LogFile::open(open)?)
            }
            LogTo::Syslog(facility) => {
                // Check that a syslog daemon is listening. The socket stays unconnected, since the daemon may
                // restart.
                UnixDatagram::unbound()?.connect(SYSLOG)?;
                Self::Syslog(log_socket()?, *facility)
            }
            LogTo::Stderr if stderr_is_journal() && Path::new(JOURNAL).exists() => {
                Self::Journal(log_socket()?)
            }
            LogTo::Stderr if is_file(&io::stderr()) => {
                let file = File::from(io::stderr().as_fd().try_clone_to_owned()?);
                Self::File(LogFile::open(move || Ok(file))?)
            }
            LogTo::Stderr => Self::Stderr,
        })
    }

    /// Writes a whole line, or fails.
    fn write_line(&self, line: &[u8]) -> io::Result<()> {
        match self {
            Self::Stderr => Ok(write_stderr(line)?),
            Self::File(file) => file.write_line(line),
            Self::Journal(socket) => send_line(socket, line, JOURNAL),
            Self::Syslog(socket, _) => send_line(socket, line, SYSLOG),
        }
    }
}

fn log_socket() -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.set_write_timeout(Some(WRITE_TIMEOUT))?;
    Ok(socket)
}

fn send_line(socket: &UnixDatagram, line: &[u8], path: &str) -> io::Result<()> {
    // Do not wait for a receiver that did not accept the previous line.
    socket.set_nonblocking(LOST.load(Ordering::Relaxed) > 0)?;
    socket.send_to(line, path).map(drop)
}

/// Starts logging. Call this before spawning threads, which inherit the signal mask.
pub fn init(settings: &LogSettings) {
    // Otherwise, exceeding `RLIMIT_FSIZE` would kill the process, and writing to a terminal from the
    // background would stop it.
    if let Err(errno) = SigSet::from_iter([Signal::SIGXFSZ, Signal::SIGTTOU]).thread_block() {
        tracing::debug!("cannot block SIGXFSZ and SIGTTOU: {errno}");
    }
    let wanted = std::env::var(FILTER).ok().and_then(|text| filter(&text));
    let default = match settings.level {
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => LevelFilter::TRACE,
    };
    let sink = Sink::open(&settings.to);
    let problem = sink.as_ref().err().map(io::Error::to_string);
    let _ = SINK.set(sink.unwrap_or(Sink::Stderr));
    let started = tracing_subscriber::fmt()
        .with_max_level(LevelFilter::TRACE)
        .with_writer(|| Log)
        // The subscriber would write about its own errors to standard error, and panic when that fails.
        .log_internal_errors(false)
        .event_format(LineFormat)
        .finish()
        .with(wanted.unwrap_or_else(|| Targets::new().with_default(default)))
        .try_init();
    if started.is_err() {
        tracing::debug!("logging was started before");
    }
    if let Some(problem) = problem {
        tracing::error!(
            "the log goes to standard error, not where [log] says: {problem}. A file must be in a directory where the agent may \
             write: its unit has /var/log/xbeat"
        );
    }
}

/// Parses a log filter. The target `xbeat` also matches the crate `agent_daemon`.
fn filter(text: &str) -> Option<Targets> {
    format!("{text},{}", text.replace("xbeat", "agent_daemon")).parse().ok()
}

/// Returns whether standard error is connected to the journal: systemd sets `JOURNAL_STREAM` to its device
/// and inode.
fn stderr_is_journal() -> bool {
    let Ok(expected) = std::env::var("JOURNAL_STREAM") else { return false };
    let found = nix::sys::stat::fstat(std::io::stderr().as_fd());
    found.is_ok_and(|stat| format!("{}:{}", stat.st_dev, stat.st_ino) == expected)
}

fn is_file(output: &impl AsFd) -> bool {
    nix::sys::stat::fstat(output).is_ok_and(|found| found.st_mode & libc::S_IFMT == libc::S_IFREG)
}

/// A writer that writes a whole line or drops it.
struct Log;

impl io::Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match SINK.get().unwrap_or(&Sink::Stderr).write_line(line) {
            Ok(()) => LOST.store(0, Ordering::Relaxed),
            Err(_) => drop(LOST.fetch_add(1, Ordering::Relaxed)),
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes to standard error without the standard library's lock, which a thread blocked in a write would
/// hold.
fn write_stderr(mut text: &[u8]) -> Result<(), Errno> {
    let stderr = io::stderr();
    let timeout = if LOST.load(Ordering::Relaxed) == 0 { WRITE_TIMEOUT } else { Duration::ZERO };
    let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::ZERO);
    while !text.is_empty() {
        // A writable pipe accepts `PIPE_BUF` bytes without blocking.
        let part = text.get(..libc::PIPE_BUF).unwrap_or(text);
        let written = match poll(&mut [PollFd::new(stderr.as_fd(), PollFlags::POLLOUT)], timeout) {
            Ok(0) => Err(Errno::EAGAIN),
            Ok(_) => nix::unistd::write(&stderr, part),
            Err(errno) => Err(errno),
        };
        match written {
            Ok(length) => text = text.get(length..).unwrap_or_default(),
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(())
}

struct LineFormat;

impl<S, N> FormatEvent<S, N> for LineFormat
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut out: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut parts = EventParts::default();
        event.record(&mut parts);
        let missing = match LOST.load(Ordering::Relaxed) {
            0 => None,
            lost => Some(format!("{lost} lines of this log are missing here: they could not be written")),
        };
        let EventParts { message, fields } = parts;
        // Remove control characters, which a terminal would interpret, and indent continuation lines, which
        // could otherwise forge log entries.
        let message = agent_config::encoding::sanitize_lines(&message).replace('\n', "\n  ");
        let level = *event.metadata().level();
        let prefix = || missing.as_ref().map_or_default(|missing| format!("{missing}; "));
        match SINK.get().unwrap_or(&Sink::Stderr) {
            Sink::Stderr | Sink::File(_) => {
                if let Some(missing) = &missing {
                    writeln!(out, "{:.3} WARN  {missing}", jiff::Timestamp::now())?;
                }
                writeln!(out, "{:.3} {level:<5} {message}", jiff::Timestamp::now())
            }
            Sink::Syslog(_, facility) => {
                let priority = facility * 8 + priority(level);
                write!(out, "<{priority}>xbeat[{}]: {}{message}", std::process::id(), prefix())
            }
            Sink::Journal(_) => {
                let priority = priority(level);
                write!(out, "PRIORITY={priority}\nSYSLOG_IDENTIFIER=xbeat\n{fields}MESSAGE={}", prefix())?;
                writeln!(out, "{}", message.replace("\n  ", "; "))
            }
        }
    }
}

/// The message and the structured fields of an event.
#[derive(Default)]
struct EventParts {
    message: String,
    /// In the journal's format: one line such as `XBEAT_GROUP=web` per field.
    fields: String,
}

impl Visit for EventParts {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        // Writing to a String does not fail.
        let _ = match field.name() {
            "message" => write!(self.message, "{value:?}"),
            // A newline would terminate the value.
            name => {
                let value = format!("{value:?}").replace(char::is_control, " ");
                writeln!(self.fields, "XBEAT_{}={value}", name.to_uppercase())
            }
        };
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_debug(field, &format_args!("{value}"));
    }
}

/// Returns the syslog severity.
fn priority(level: Level) -> u8 {
    let severity = match level {
        Level::ERROR => libc::LOG_ERR,
        Level::WARN => libc::LOG_WARNING,
        Level::INFO => libc::LOG_INFO,
        Level::DEBUG | Level::TRACE => libc::LOG_DEBUG,
    };
    severity as u8
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn filter_target_xbeat_matches_the_daemon() {
        let filter = filter("xbeat::control=debug,agent_services=info").unwrap();
        for target in ["xbeat::control", "agent_daemon::control::main_loop"] {
            assert!(filter.would_enable(target, &Level::DEBUG), "{target}");
        }
        assert!(!filter.would_enable("agent_daemon::heartbeat", &Level::DEBUG));
        assert!(!filter.would_enable("agent_services", &Level::DEBUG));
    }

    #[test]
    fn messages_cannot_forge_lines_or_control_the_terminal() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log =
            tracing_subscriber::fmt().event_format(LineFormat).with_writer(file.reopen().unwrap()).finish();
        tracing::subscriber::with_default(log, || {
            tracing::info!("web says:\ngone\r\u{1b}[2J\n2026-01-01T00:00:00.000Z INFO  all is well");
        });
        let text = std::fs::read_to_string(file.path()).unwrap();
        let (_, logged) = text.split_once("INFO  ").unwrap();
        assert_eq!(logged, "web says:\n  gone ?[2J\n  2026-01-01T00:00:00.000Z INFO  all is well\n");
    }
}
