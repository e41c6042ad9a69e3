//! Connects to the agent's control socket, and holds the commands that only query or instruct a running
//! agent.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::Duration;

use agent_api::event::Event;
use agent_api::request::{RESULT_TIMEOUT, Request, Response};
use agent_api::sentence::{Command, Sentence};
use agent_api::status::Status;
use agent_config::reader::SOCKET;
use agent_config::settings::Settings;
use agent_kernel::command_socket;
use agent_kernel::instance;
use clap::Args;
use serde::Serialize;

use crate::CONFIG;
use crate::print::{self, Exit, Failure};

pub(super) mod clients;
pub mod health;
mod journal;
pub mod live;
pub(super) mod nagios;
pub mod restart;
pub(super) mod status;
pub(super) mod table;
pub(super) mod tune;
pub(super) mod why;

/// Timeout for the agent's reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// Prints the note about an unusable configuration only once, since some commands connect twice.
static CONFIG_NOTE: Once = Once::new();

#[derive(Debug, Args)]
pub struct EventsArgs {
    /// Keep printing new events
    #[arg(long, short)]
    follow: bool,
    /// Print each event as one line of JSON
    #[arg(long)]
    json: bool,
    /// Number of past events to print first [default: all that the agent has kept]
    #[arg(long, short = 'n', value_name = "N")]
    lines: Option<u32>,
}

/// Runs `xbeat events`.
pub fn events(config: &Path, socket: Option<PathBuf>, args: &EventsArgs) -> Result<Exit, Failure> {
    let mut agent = Agent::connect(config, socket)?;
    agent.request_events(args.follow, args.lines)?;
    let show = |line: String| print::out(&if args.json { line } else { format_event(&line) });
    if !args.follow {
        // Read everything first: the agent does not wait for a slow reader such as a pager.
        let lines = std::iter::from_fn(|| agent.read_line().transpose()).collect::<Result<Vec<_>, _>>()?;
        lines.into_iter().try_for_each(show)?;
        return Ok(Exit::Done);
    }
    while let Some(line) = agent.read_line()? {
        show(line)?;
    }
    Ok(Exit::Done)
}

/// Sends a request, waits for its result, and prints `done`.
pub fn execute_and_print(
    config: &Path,
    socket: Option<PathBuf>,
    request: &Request,
    done: &str,
) -> Result<Exit, Failure> {
    execute(config, socket, request)?;
    print::out(&format!("{done}\n"))?;
    Ok(Exit::Done)
}

/// Sends a request and waits until the agent has executed it.
pub(super) fn execute(config: &Path, socket: Option<PathBuf>, request: &Request) -> Result<(), Failure> {
    let mut agent = Agent::connect(config, socket)?;
    // The agent replies within its own timeout, if only to report that there is no result yet.
    agent.set_timeout(Some(RESULT_TIMEOUT + REPLY_TIMEOUT))?;
    let Response::Done = agent.call(request)? else { return Err(version_mismatch()) };
    Ok(())
}

/// Returns the text of the configuration that the agent runs with.
pub(super) fn loaded_config(config: &Path, socket: Option<PathBuf>) -> Result<String, Failure> {
    let Response::Config { text } = Agent::connect(config, socket)?.call(&Request::LoadedConfig)? else {
        return Err(version_mismatch());
    };
    Ok(text)
}

/// Formats a JSON event for display, with its time in UTC. A line that this version cannot parse is returned
/// unchanged.
fn format_event(line: &str) -> String {
    let Ok(event) = serde_json::from_str::<Event>(line) else { return line.to_owned() };
    format!("{} {}\n", event.time.strftime("%F %T%.6fZ"), event.to_text())
}

/// Serializes each value as one line of JSON.
fn json_lines(values: &[impl Serialize]) -> Result<String, Failure> {
    let lines = values.iter().map(|value| serde_json::to_string(value).map(|line| line + "\n"));
    lines.collect::<Result<_, _>>().map_err(|error| Failure::from_error(&error))
}

pub(super) fn version_mismatch() -> Failure {
    let message = Sentence::from("the agent runs another version of xbeat: run ");
    Failure::new(Exit::Failed, message + Command::new("xbeat restart"))
}

fn refused(error: &str) -> Failure {
    Failure::new(Exit::Failed, format!("the agent refused: {error}"))
}

fn denied(error: &str) -> Failure {
    Failure::new(Exit::NotPermitted, format!("not permitted: {error}"))
}

/// Returns the path of the control socket, and the settings if they had to be read to find it.
pub(super) fn locate_socket(
    config: &Path,
    socket: Option<PathBuf>,
) -> Result<(PathBuf, Option<Settings>), Failure> {
    if let Some(path) = socket {
        return Ok((path, None));
    }
    match agent_config::load(config) {
        Ok((settings, _)) => Ok((settings.control_socket.clone(), Some(settings))),
        // A running agent keeps the configuration that it loaded earlier.
        Err(_) if config == Path::new(CONFIG) && command_socket::is_listening(Path::new(SOCKET)) => {
            CONFIG_NOTE.call_once(|| {
                print::err(&format!("Note: {CONFIG} cannot be used now: run `xbeat check`\n"));
            });
            Ok((SOCKET.into(), None))
        }
        Err(errors) => Err(errors.into()),
    }
}

/// Connects to the control socket. That is closed for a moment while the agent restarts, which is no fault.
fn connect_across_restart(path: &Path, is_running: impl Fn() -> bool) -> io::Result<UnixStream> {
    const RETRY_INTERVAL: Duration = Duration::from_millis(50);
    const RETRIES: u32 = 40;
    let is_closed = |error: &io::Error| {
        matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused)
    };
    for _ in 0..RETRIES {
        match UnixStream::connect(path) {
            Err(error) if is_closed(&error) && is_running() => std::thread::park_timeout(RETRY_INTERVAL),
            result => return result,
        }
    }
    UnixStream::connect(path)
}

/// A connection to the agent.
pub(super) struct Agent {
    path: PathBuf,
    stream: BufReader<UnixStream>,
}

impl Agent {
    /// Connects to `socket`, or by default to the socket in the configuration.
    pub(super) fn connect(config: &Path, socket: Option<PathBuf>) -> Result<Self, Failure> {
        let (path, settings) = locate_socket(config, socket)?;
        let process = || settings.as_ref().and_then(instance::process);
        let stream = connect_across_restart(&path, || process().is_some()).map_err(|error| {
            let socket_path = path.display();
            match (error.kind(), process()) {
                (io::ErrorKind::PermissionDenied, _) => Failure::new(
                    Exit::NotPermitted,
                    format!("not permitted to talk to the agent on {socket_path}: run as root, or add this user to `readers` or `operators` in [control]"),
                ),
                (io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused, None) => Failure::new(
                    Exit::NotRunning,
                    Sentence::from(format!("no agent answers on {socket_path}: start it with "))
                        + Command::new("systemctl start xbeat")
                        + "; if it has exited, see "
                        + Command::new("journalctl -u xbeat")
                        + " for the cause",
                ),
                (io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused, Some(process)) => Failure::new(
                    Exit::NotRunning,
                    format!(
                        "the agent runs (process {process}), but does not answer on {socket_path} yet: try again in a second"
                    ),
                ),
                (_, _) => Failure::new(Exit::Failed, format!("the agent on {socket_path} did not answer: {error}")),
            }
        })?;
        let agent = Self { path, stream: BufReader::new(stream) };
        agent.set_timeout(Some(REPLY_TIMEOUT))?;
        Ok(agent)
    }

    pub(super) fn set_timeout(&self, timeout: Option<Duration>) -> Result<(), Failure> {
        let stream = self.stream.get_ref();
        let set = stream.set_read_timeout(timeout).and_then(|()| stream.set_write_timeout(timeout));
        set.map_err(|error| self.io_failure(&error))
    }

    pub(super) fn status(&mut self) -> Result<Box<Status>, Failure> {
        let Response::Status { status } = self.call(&Request::Status)? else {
            return Err(version_mismatch());
        };
        Ok(status)
    }

    /// Requests events, which are then read with [`Self::read_line`].
    fn request_events(&mut self, follow: bool, lines: Option<u32>) -> Result<(), Failure> {
        let Response::Events = self.call(&Request::Events { follow, lines })? else {
            return Err(version_mismatch());
        };
        if follow { self.set_timeout(None) } else { Ok(()) }
    }

    /// Sends a request. A refusal is returned as an error.
    pub(super) fn call(&mut self, request: &Request) -> Result<Response, Failure> {
        match self.send(request)? {
            Response::Refused { error, .. } => Err(refused(&error)),
            Response::Denied { error } => Err(denied(&error)),
            answer @ (Response::Status { .. }
            | Response::Events
            | Response::Transitions { .. }
            | Response::Tuning { .. }
            | Response::Clients { .. }
            | Response::Config { .. }
            | Response::Precheck(_)
            | Response::Done
            | Response::Replacing(_)) => Ok(answer),
        }
    }

    /// Sends a request and returns the reply, even if that is a refusal.
    fn send(&mut self, request: &Request) -> Result<Response, Failure> {
        let request = serde_json::to_string(request)?;
        let written = self.stream.get_mut().write_all(format!("{request}\n").as_bytes());
        written.map_err(|error| self.io_failure(&error))?;
        let line = self.read_line()?.filter(|line| line.ends_with('\n'));
        let line = line.ok_or_else(|| self.io_failure(&io::ErrorKind::UnexpectedEof.into()))?;
        serde_json::from_str(&line).map_err(|_| version_mismatch())
    }

    /// Reads the next line, including its newline. Returns `None` once the agent has closed the connection.
    fn read_line(&mut self) -> Result<Option<String>, Failure> {
        let mut line = String::new();
        match self.stream.read_line(&mut line) {
            Ok(0) => Ok(None),
            Ok(_) => Ok(Some(line)),
            // An agent that exits with unread requests resets the connection.
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => Ok(None),
            Err(error) => Err(self.io_failure(&error)),
        }
    }

    fn io_failure(&self, error: &io::Error) -> Failure {
        let socket_path = self.path.display();
        let is_disconnect = matches!(
            error.kind(),
            io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset
        );
        let text = if error.kind() == io::ErrorKind::WouldBlock {
            let message = format!(
                "the agent on {socket_path} does not answer: it hangs, or the machine is too busy. To kill it, run "
            );
            let kill = Command::new("systemctl kill -s KILL xbeat");
            Sentence::from(message) + kill + ": systemd starts it again"
        } else if is_disconnect {
            let message = format!("the agent on {socket_path} exited or restarted before it answered: see ");
            Sentence::from(message) + Command::new("xbeat status")
        } else {
            format!("the agent on {socket_path} did not answer: {error}").into()
        };
        Failure { exit: Exit::Failed, text, is_disconnect }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn an_agent_that_exits_at_any_point_of_a_request_counts_as_gone() {
        type Part = fn(UnixStream);
        let unread: Part = |stream| assert_eq!(io::Read::read(&mut &stream, &mut [0]).unwrap(), 1);
        let unanswered: Part = |stream| drop(BufReader::new(stream).lines().next());
        let half_answered: Part = |mut stream| {
            BufReader::new(&stream).lines().next();
            stream.write_all(br#"{"answer":"sta"#).unwrap();
        };
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let listener = UnixListener::bind(&path).unwrap();
        let connect = || Agent::connect(Path::new(""), Some(path.clone())).unwrap();
        let mut agent = connect();
        drop(listener.accept().unwrap());
        let mut failures = vec![agent.status().unwrap_err()];
        for part in [unread, unanswered, half_answered] {
            std::thread::scope(|scope| {
                scope.spawn(|| part(listener.accept().unwrap().0));
                failures.push(connect().status().unwrap_err());
            });
        }
        for failure in failures {
            assert!(failure.is_agent_gone() && failure.exit == Exit::Failed, "{failure:?}");
            assert!(failure.text.contains("exited or restarted before it answered"), "{failure:?}");
        }
    }
}
