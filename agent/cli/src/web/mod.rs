//! `xbeat web`: serves a read-only page with the state of the cluster. The server is unprivileged: if root
//! starts it, it runs in a child process (see [`privsep`]).

mod poller;
mod privsep;
mod server;
mod source;
mod view;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use clap::Args;
use nix::sys::prctl;
use nix::sys::signal::Signal;
use nix::unistd::{Uid, gethostname};

use crate::client;
use crate::print::{self, Exit, Failure};
use crate::web::poller::Poller;
use crate::web::source::Source;

#[derive(Debug, Args)]
pub(super) struct WebArgs {
    /// Address to listen on. The page has no authentication: keep it on localhost or in a trusted network
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:9695", value_parser = parse_address)]
    listen: SocketAddr,
    /// Get the status from the parent process on standard input; used for privilege separation
    #[arg(long, hide = true)]
    reader: bool,
}

fn parse_address(text: &str) -> Result<SocketAddr, &'static str> {
    text.parse()
        .map_err(|_| "write an address of this machine and a port, such as 127.0.0.1:9695 or [::]:9695")
}

pub(super) fn web(config: &Path, socket: Option<PathBuf>, args: &WebArgs) -> Result<Exit, Failure> {
    if args.reader {
        // Keep other processes of the same user from inspecting or modifying this one.
        prctl::set_dumpable(false)?;
        // Without its parent, this process cannot query the agent.
        prctl::set_pdeathsig(Signal::SIGTERM)?;
        return serve(args.listen, Source::parent()?);
    }
    let (agent, _) = client::locate_socket(config, socket)?;
    if Uid::effective().is_root() {
        return privsep::start(&agent, args.listen);
    }
    // If no agent runs, the page shows that. If this user may not query it, fail.
    match source::fetch_from_agent(&agent) {
        Err(failure) if failure.exit == Exit::NotPermitted => Err(failure),
        Ok(_) | Err(_) => serve(args.listen, Source::Agent(agent)),
    }
}

/// Serves the page until an error occurs.
fn serve(address: SocketAddr, source: Source) -> Result<Exit, Failure> {
    let listener = TcpListener::bind(address).map_err(|error| cannot_listen(address, &error))?;
    // No program that this process could execute gains privileges.
    prctl::set_no_new_privs()?;
    let poller = Poller::start(source)?;
    print::out(&startup_message(address))?;
    server::run(listener, poller)?;
    Ok(Exit::Done)
}

fn cannot_listen(address: SocketAddr, error: &io::Error) -> Failure {
    let ip = address.ip();
    let port = address.port();
    let kind = error.kind();
    let why = if kind == io::ErrorKind::AddrInUse {
        format!(
            "another process has this port: `ss -ltnp sport = :{port}` names it. Give another port with --listen"
        )
    } else if kind == io::ErrorKind::AddrNotAvailable {
        format!("this machine does not have the address {ip} now: `ip address` shows those that it has")
    } else if kind == io::ErrorKind::PermissionDenied {
        "the page is served without root privileges, so its port must be above 1023".to_owned()
    } else {
        error.to_string()
    };
    Failure::new(Exit::Failed, format!("cannot serve the page on {address}: {why}"))
}

/// Returns the startup message, which explains how to reach the page.
fn startup_message(address: SocketAddr) -> String {
    let port = address.port();
    let host = gethostname().map_or_else(|_| "HOST".to_owned(), |name| name.to_string_lossy().into_owned());
    if address.ip().is_loopback() {
        format!(
            "The page is on http://{address}/\n\
             To see it on another machine, run `ssh -L {port}:{address} {host}` there, and open http://localhost:{port}/\n"
        )
    } else {
        let name = if address.ip().is_unspecified() { format!("{host}:{port}") } else { address.to_string() };
        format!("The page is on http://{name}/, for everybody who reaches this address\n")
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn the_startup_message_explains_how_to_reach_the_page() {
        for (listen, expected) in [
            ("127.0.0.1:9695", "ssh -L 9695:127.0.0.1:9695 "),
            ("[::1]:80", "ssh -L 80:[::1]:80 "),
            ("10.0.0.1:9695", "http://10.0.0.1:9695/, for everybody"),
            ("[::]:9695", ":9695/, for everybody"),
        ] {
            let text = startup_message(parse_address(listen).unwrap());
            assert!(text.contains(expected), "{text}");
        }
        assert!(parse_address("localhost:9695").unwrap_err().contains("127.0.0.1:9695"));
    }

    #[test]
    fn bind_errors_are_explained() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let source = Source::Agent(PathBuf::new());
        let failure = serve(taken.local_addr().unwrap(), source).unwrap_err();
        assert!(failure.text.contains("another process has this port"), "{}", &*failure.text);
        // An address that is reserved for documentation (RFC 5737).
        let source = Source::Agent(PathBuf::new());
        let failure = serve("192.0.2.1:9695".parse().unwrap(), source).unwrap_err();
        assert!(failure.text.contains("does not have the address 192.0.2.1"), "{}", &*failure.text);
    }
}
