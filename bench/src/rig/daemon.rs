//! Runs the processes of one competitor node in their own namespaces, and follows their log.

use std::io::{BufRead as _, BufReader};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fs, thread};

use agent_tests::lab::netns::Netns;
use agent_tests::lab::{clock, process, realtime};
use anyhow::{Context as _, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::usage::process_tree;

/// Above every load, and below the daemons, which must not wait for the reader of their log.
const PRIORITY: i32 = super::COMPETITOR_PRIORITY - 1;
/// Maximum number of lines in a failure message.
const LINES_MAX: usize = 200;
/// Helpers of the rig's own scripts. They are idle while the software runs.
const HELPERS: [&str; 5] = ["unshare", "sh", "bash", "cat", "chrt"];
/// Keeps any daemon from waiting for a slow console, to which syslog(3) falls back with `LOG_CONS`.
const HIDE_CONSOLE: &str = "[ ! -e /dev/console ] || mount --bind /dev/null /dev/console || exit";

/// The meaning of a log line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum LogEvent {
    /// The other node is dead.
    Dead,
    /// The other node is alive.
    Alive,
    /// This node serves, or may.
    Serves,
    /// This node does not serve any more.
    Yields,
}

/// Running daemons. They end when this is dropped, or when the thread that started them ends.
pub(super) struct Daemon {
    child: Child,
    pub started_ns: u64,
    log: Arc<Mutex<Log>>,
}

#[derive(Default)]
pub(super) struct Log {
    /// In order, each with the time it was read: a fraction of a millisecond after it was written.
    pub events: Vec<(u64, LogEvent)>,
    pub lines: Vec<String>,
}

impl Daemon {
    /// Runs `script` on a host, and calls `on_event` for each recognized log line.
    pub(super) fn start(
        host: &Netns,
        script: &str,
        parse_line: fn(&str) -> Option<LogEvent>,
        on_event: impl Fn(LogEvent) + Send + 'static,
    ) -> Result<Self> {
        let mut command = host.command("unshare");
        command.args(["--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child"]);
        command.args([
            "--propagation",
            "private",
            "bash",
            "-c",
            &format!("exec 2>&1\n{HIDE_CONSOLE}\n{script}"),
        ]);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        // Some daemons kill their whole process group, so the benchmark must not be in it.
        command.process_group(0);
        let mut child = command.spawn().context("cannot start unshare (package util-linux)")?;
        let output = child.stdout.take().context("no output")?;
        let log = Arc::<Mutex<Log>>::default();
        let writing = Arc::clone(&log);
        let follow = move || {
            realtime::fifo(PRIORITY);
            for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
                let now_ns = clock::now_ns();
                let line = String::from_utf8_lossy(&line).into_owned();
                let event = parse_line(&line);
                if let Some(event) = event {
                    on_event(event);
                }
                let mut log = writing.lock().unwrap_or_else(PoisonError::into_inner);
                log.events.extend(event.map(|event| (now_ns, event)));
                if log.lines.len() < LINES_MAX {
                    log.lines.push(line);
                }
            }
        };
        thread::Builder::new().name("competitor".into()).spawn(follow)?;
        Ok(Self { child, started_ns: clock::now_ns(), log })
    }

    pub(super) fn log(&self) -> MutexGuard<'_, Log> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The processes of the software itself, parents first.
    pub(super) fn processes(&self) -> Vec<u32> {
        let mut all = process_tree(self.child.id());
        all.retain(|pid| {
            let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
            // A zombie has no resident memory.
            !HELPERS.contains(&name.trim()) && process::resident_kib(*pid).is_ok()
        });
        all
    }

    /// Kills everything at once: the kernel kills a whole PID namespace when its init process exits.
    pub(super) fn kill(&self) {
        let tree = process_tree(self.child.id());
        signal(&[*tree.get(1).unwrap_or(&tree[0])], Signal::SIGKILL);
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.kill();
        let _ = self.child.wait();
    }
}

/// Signals the children before their parents.
pub(super) fn signal(processes: &[u32], signal: Signal) {
    for pid in processes.iter().rev() {
        // A process that has exited needs no signal.
        let _ = kill(Pid::from_raw(pid.cast_signed()), signal);
    }
}
