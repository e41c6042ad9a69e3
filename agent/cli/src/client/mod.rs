//! Connects to the agent's control socket, and holds the commands that only query or instruct a running
//! agent.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::Duration;

use agent_api::event::Event;
use agent_api::request::{RESULT_TIMEOUT, Request, RequestError, Response, set_fields};
use agent_api::sentence::{Command, Sentence};
use agent_api::status::Status;
use agent_config::reader::SOCKET;
use agent_config::settings::Settings;
use agent_kernel::command_socket;
use agent_kernel::instance;
use clap::Args;
use serde::Serialize;
use serde_json::Value;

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
/// The version that silently ignores unknown options. Later versions reject them.
const LENIENT_VERSION: &str = "0.1.0";
/// The commands of [`LENIENT_VERSION`], each with the options that it knows. It rejects other commands.
const LENIENT_VERSION_OPTIONS: [(&str, &[&str]); 12] = [
    ("status", &[]),
    ("events", &["follow", "lines"]),
    ("restart", &[]),
    ("reload", &[]),
    ("standby", &["group"]),
    ("takeover", &["group"]),
    ("cleanup", &["group"]),
    ("maintenance", &["on", "without"]),
    ("reserve", &["group"]),
    ("confirm_down", &["node"]),
    ("node_add", &["name", "id", "addresses"]),
    ("node_remove", &["name", "force"]),
];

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

/// Returns the text of the configuration that an agent of 0.6.0 or later runs with.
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

/// Returns an option of the request that [`LENIENT_VERSION`] does not know.
fn newer_option(request: &Value) -> Option<&str> {
    let command = request.get("command")?.as_str()?;
    let (_, known) = LENIENT_VERSION_OPTIONS.iter().find(|(name, _)| *name == command)?;
    set_fields(request).find(|field| *field != "command" && !known.contains(field))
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
        let Response::Status { mut status } = self.call(&Request::Status)? else {
            return Err(version_mismatch());
        };
        status.derive_problem_details();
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
        self.send_json(&serde_json::to_value(request).map_err(|error| Failure::from_error(&error))?)
    }

    fn send_json(&mut self, request: &Value) -> Result<Response, Failure> {
        if let Some(option) = newer_option(request) {
            let mut other = Self::connect(Path::new(""), Some(self.path.clone()))?;
            let version = other.status()?.version;
            if version == LENIENT_VERSION {
                let error = RequestError::UnknownOption { version, field: option.to_string() };
                return Err(Failure::from_error(&error));
            }
        }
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

    use serde_json::json;

    use super::*;

    /// Sends `request` to a mock agent of this version. Returns the requests that the mock received, and the
    /// result.
    fn exchange(version: &str, request: &Value) -> (Vec<Value>, Result<Response, String>) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let listener = UnixListener::bind(&path).unwrap();
        let mut agent = Agent::connect(Path::new(""), Some(path)).unwrap();
        std::thread::scope(|scope| {
            let command =
                scope.spawn(move || agent.send_json(request).map_err(|failure| failure.text.into()));
            let (mut command_line, _) = listener.accept().unwrap();
            let mut received = Vec::new();
            if newer_option(request).is_some() {
                received.extend(reply_with_status(&mut listener.accept().unwrap().0, version));
            }
            received.extend(reply_with_status(&mut command_line, version));
            (received, command.join().unwrap())
        })
    }

    /// Replies to one request, and returns that request. Returns `None` if the client has disconnected.
    fn reply_with_status(stream: &mut UnixStream, version: &str) -> Option<Value> {
        let mut line = String::new();
        BufReader::new(&*stream).read_line(&mut line).unwrap();
        let request: Value = serde_json::from_str(&line).ok()?;
        let answer = json!({ "answer": "status", "status": { "version": version } });
        stream.write_all(format!("{answer}\n").as_bytes()).unwrap();
        Some(request)
    }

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

    #[test]
    fn a_request_is_not_sent_to_an_agent_that_would_ignore_an_option() {
        let status = json!({ "command": "status" });
        let known = json!({ "command": "maintenance", "on": false, "without": "beta", "later": null });
        let newer = json!({ "command": "maintenance", "on": false, "until_healthy": true });
        let (received, answer) = exchange("0.1.0", &newer);
        assert_eq!(received, std::slice::from_ref(&status));
        assert!(answer.unwrap_err().contains("(version 0.1.0) does not know --until-healthy"));
        let (received, answer) = exchange("0.1.0", &known);
        assert!(received == [known] && answer.is_ok());
        let (received, answer) = exchange("0.2.0 (5e75c87c1a)", &newer);
        assert!(received == [status, newer] && answer.is_ok(), "it refuses by itself what it does not know");
    }
}
