//! Defines the exit codes, the error type and the output functions of all commands. A closed pipe, as in
//! `xbeat events | head`, ends a command quietly.

use std::error::Error;
use std::io::{self, IsTerminal as _, Write as _};
use std::thread::park_timeout;
use std::time::Duration;

use agent_api::sentence::Sentence;
use agent_api::version::UnsupportedRelease;
use agent_config::keys::KeyError;
use agent_config::reader::{ConfigErrors, RenderStyle};

/// Delay before a failed start exits, since systemd restarts the executor immediately.
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Exit {
    Done = 0,
    /// The command was refused or has failed, or its result is negative.
    Failed = 1,
    /// The command line is invalid.
    Usage = 2,
    NotRunning = 3,
    NotPermitted = 4,
    /// The configuration is invalid.
    Configuration = 6,
}

/// An error that ends a command.
#[derive(Debug)]
pub struct Failure {
    pub exit: Exit,
    /// The message for standard error. Empty if standard output was closed.
    pub text: Sentence,
    /// Set if the agent closed the connection before it answered.
    pub is_disconnect: bool,
}

impl Failure {
    pub fn new(exit: Exit, text: impl Into<Sentence>) -> Self {
        Self { exit, text: text.into(), is_disconnect: false }
    }

    /// Returns whether no agent runs, or it exited during the request. Its successor may answer.
    pub fn is_agent_gone(&self) -> bool {
        self.exit == Exit::NotRunning || self.is_disconnect
    }

    /// Converts an error and its chain of sources. The innermost source that implies an exit code determines
    /// it.
    pub fn from_error(error: &(dyn Error + 'static)) -> Self {
        let mut exit = Exit::Failed;
        let mut text = error.to_string();
        let mut cause = Some(error);
        while let Some(error) = cause {
            let more = error.to_string();
            // Some errors already include their source.
            if !text.contains(&more) {
                text = format!("{text}: {more}");
            }
            let io = error.downcast_ref::<io::Error>().map(io::Error::kind);
            if io == Some(io::ErrorKind::PermissionDenied) {
                exit = Exit::NotPermitted;
            } else if error.is::<KeyError>() {
                exit = Exit::Configuration;
            }
            cause = error.source();
        }
        Self::new(exit, text)
    }

    pub fn report(&self) -> Exit {
        // Configuration errors start with the file name, so that editors can parse them.
        let program = if self.exit == Exit::Configuration { "" } else { "xbeat: " };
        if !self.text.is_empty() {
            err(&format!("{program}{}\n", &*self.text));
        }
        self.exit
    }

    /// Converts the configuration errors of a daemon's start. If they may be transient, the exit code is 1,
    /// so that systemd retries.
    pub fn from_start_errors(errors: ConfigErrors) -> Self {
        let is_transient = errors.is_transient();
        if is_transient {
            park_timeout(RETRY_DELAY);
        }
        let Self { text, .. } = errors.into();
        Self::new(if is_transient { Exit::Failed } else { Exit::Configuration }, text)
    }
}

/// Lets `?` convert the errors that need no context.
macro_rules! failure_from {
    ($($error:ty),+) => {$(
        impl From<$error> for Failure {
            fn from(error: $error) -> Self {
                Self::from_error(&error)
            }
        }
    )+};
}

failure_from!(io::Error, nix::Error, serde_json::Error, KeyError, UnsupportedRelease);

impl From<ConfigErrors> for Failure {
    fn from(errors: ConfigErrors) -> Self {
        let is_denied = matches!(&errors, ConfigErrors::Unreadable { source, .. } if source.kind() == io::ErrorKind::PermissionDenied);
        let exit = if is_denied { Exit::NotPermitted } else { Exit::Configuration };
        Self::new(exit, errors.render(error_style()).trim_end())
    }
}

/// Writes to standard output.
pub fn out(text: &str) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush()).map_err(|error| {
        if error.kind() == io::ErrorKind::BrokenPipe {
            Failure::new(Exit::Done, "")
        } else {
            Failure::new(Exit::Failed, format!("cannot write the output: {error}"))
        }
    })
}

/// Writes to standard error. Errors are ignored, since there is nowhere to report them.
pub fn err(text: &str) {
    let _ = io::stderr().lock().write_all(text.as_bytes());
}

/// Returns the style for configuration errors on standard error.
fn error_style() -> RenderStyle {
    let plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let dumb = std::env::var_os("TERM").is_some_and(|value| value == "dumb");
    match (io::stderr().is_terminal(), plain || dumb) {
        (false, _) => RenderStyle::Plain,
        (true, true) => RenderStyle::Framed,
        (true, false) => RenderStyle::Coloured,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_determine_the_exit_code_and_are_printed_once() {
        let denied = || io::Error::from(io::ErrorKind::PermissionDenied);
        let full = || io::Error::other("no space");
        let unreadable = |source| KeyError::Unreadable { path: "/k".into(), source };
        assert_eq!(Failure::from_error(&denied()).exit, Exit::NotPermitted);
        assert_eq!(Failure::from_error(&full()).exit, Exit::Failed);
        assert_eq!(Failure::from_error(&unreadable(denied())).exit, Exit::NotPermitted);
        assert_eq!(Failure::from_error(&KeyError::NotAFile { path: "/k".into() }).exit, Exit::Configuration);
        assert_eq!(Failure::from_error(&unreadable(full())).text.matches("no space").count(), 1);
        let error = agent_daemon::handover::generation::GenerationError::Read("/g".into(), full());
        assert_eq!(&*Failure::from_error(&error).text, "cannot read /g: no space");
    }
}
