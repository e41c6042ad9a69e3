//! Separates privileges for `xbeat web`. The agent accepts any command from root, but the page only reads. So
//! a root process never talks to browsers: it starts an unprivileged child as the web server, and relays the
//! agent's status to it.

use std::io::{self, BufReader};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command};

use agent_kernel::account;

use crate::print::{Exit, Failure};
use crate::web::source;

const USER: &str = "nobody";
/// This binary, even if an upgrade has replaced its file.
const PROGRAM: &str = "/proc/self/exe";

/// Starts the child, and answers its requests until it exits.
pub(super) fn start(agent: &Path, listen: SocketAddr) -> Result<Exit, Failure> {
    let (ours, theirs) = UnixStream::pair()?;
    let mut child = spawn(theirs, listen).map_err(|error| {
        Failure::new(Exit::Failed, format!("cannot start the server of the page as the user {USER}: {error}"))
    })?;
    // An error means that the child is gone; its exit status is more informative.
    let _ = source::serve_child(agent, BufReader::new(ours));
    let exit_status = child.wait()?;
    // If it exited on its own, it has already printed the error.
    let why = if exit_status.code().is_some() {
        String::new()
    } else {
        format!("the server of the page: {exit_status}")
    };
    Err(Failure::new(Exit::Failed, why))
}

/// Spawns the child. Dropping the `Command` closes this process's copy of `socket`, so that EOF signals the
/// child's exit.
fn spawn(socket: UnixStream, listen: SocketAddr) -> io::Result<Child> {
    let mut command = Command::new(PROGRAM);
    command.arg0("xbeat").args(["web", "--reader", "--listen"]).arg(listen.to_string());
    // Root's environment may contain secrets.
    command.env_clear().current_dir("/").stdin(OwnedFd::from(socket));
    account::run_as(USER, &mut command)?;
    command.spawn()
}
