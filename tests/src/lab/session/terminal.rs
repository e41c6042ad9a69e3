//! Runs a command on a pseudo-terminal, and answers its questions as an operator would.

use std::fs::File;
use std::io::{ErrorKind, Read as _, Write as _};
use std::num::NonZeroU16;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context as _, Result};
use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl};
use nix::pty::{Winsize, openpty};

use crate::lab::clock;

const SIZE: Winsize = Winsize { ws_row: 24, ws_col: 120, ws_xpixel: 0, ws_ypixel: 0 };

/// The size for a full-screen program.
const SCREEN: Winsize = Winsize { ws_col: 80, ..SIZE };
/// The key that quits it, and the text by which it has drawn its last line.
const QUIT: (&str, &str) = ("q", "q quits");

pub(super) struct Terminal {
    child: Child,
    master: File,
    received: Vec<u8>,
    /// The length of `received` at the last answer.
    answered: usize,
    /// What the operator pastes when asked for the join token.
    token: String,
}

/// What a command has left on the screen.
pub(super) struct Outcome {
    pub(super) lines: Vec<String>,
    pub(super) is_success: bool,
}

impl Terminal {
    pub(super) fn start(command: Command, token: &str) -> Result<Self> {
        Self::with_size(command, token, &SIZE)
    }

    /// Starts a full-screen program, and quits it. Returns what it has shown.
    pub(super) fn screenshot(command: Command) -> Result<Outcome> {
        let mut terminal = Self::with_size(command, "", &SCREEN)?;
        terminal.wait(|terminal| terminal.screen().iter().any(|line| line.starts_with(QUIT.1)))?;
        // The events arrive after the first status.
        clock::pause(Duration::from_secs(1))?;
        terminal.receive()?;
        let lines = terminal.screen();
        terminal.master.write_all(QUIT.0.as_bytes())?;
        Ok(Outcome { lines, ..terminal.finish()? })
    }

    fn with_size(mut command: Command, token: &str, size: &Winsize) -> Result<Self> {
        let pty = openpty(size, None).context("cannot open a pseudo-terminal")?;
        fcntl(&pty.master, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        fcntl(&pty.master, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
        command.stdin(pty.slave.try_clone()?).stdout(pty.slave.try_clone()?).stderr(pty.slave);
        let child = command.spawn().context("cannot start a shell")?;
        Ok(Self {
            child,
            master: pty.master.into(),
            received: Vec::new(),
            answered: 0,
            token: token.to_owned(),
        })
    }

    /// Waits until the command has ended, or has printed a line that contains `text`.
    pub(super) fn wait_for_text(&mut self, text: &str) -> Result<Vec<String>> {
        self.wait(|terminal| terminal.lines().iter().any(|line| line.contains(text)))
    }

    pub(super) fn finish(mut self) -> Result<Outcome> {
        let lines = self.wait(|_| false)?;
        Ok(Outcome { lines, is_success: self.child.wait()?.success() })
    }

    fn wait(&mut self, is_enough: impl Fn(&Self) -> bool) -> Result<Vec<String>> {
        let waited = clock::wait_until("the command", || {
            let has_ended = self.child.try_wait()?.is_some();
            self.receive()?;
            Ok(has_ended || is_enough(self))
        });
        waited.with_context(|| self.lines().join("\n"))?;
        Ok(self.lines())
    }

    fn receive(&mut self) -> Result<()> {
        if let Err(error) = self.master.read_to_end(&mut self.received) {
            // EIO means that no process has the other end open.
            let is_drained = error.kind() == ErrorKind::WouldBlock || error.raw_os_error() == Some(libc::EIO);
            is_drained.ok_or(error)?;
        }
        let unanswered = String::from_utf8_lossy(&self.received[self.answered..]);
        let last_line = unanswered.lines().last().unwrap_or_default();
        let answer = if last_line.to_lowercase().ends_with("[y/n] ") {
            "y"
        } else if last_line.starts_with("Paste the token") {
            &self.token
        } else if let Some((_, sentence)) = last_line.split_once(" type: ") {
            sentence
        } else {
            return Ok(());
        };
        writeln!(self.master, "{answer}")?;
        self.answered = self.received.len();
        Ok(())
    }

    fn screen(&self) -> Vec<String> {
        let [rows, columns] =
            [SCREEN.ws_row, SCREEN.ws_col].map(|size| NonZeroU16::new(size).unwrap_or(NonZeroU16::MIN));
        let mut emulator = vt100::Parser::new(rows, columns, 0);
        emulator.process(&self.received);
        emulator.screen().rows(0, SCREEN.ws_col).map(|row| row.trim_end().to_owned()).collect()
    }

    fn lines(&self) -> Vec<String> {
        let text = String::from_utf8_lossy(&self.received);
        // A carriage return lets the rest of the line overwrite its beginning.
        let visible = |line: &str| line.trim_end().rsplit('\r').next().unwrap_or_default().to_owned();
        text.trim_end().lines().map(visible).collect()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // Whatever the command has started ends with its machine.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
