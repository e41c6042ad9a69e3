//! Lends xbeat's login to the programs of a dump, which so never get the password.
//!
//! By themselves they would send it in clear to a server that asks for that, and each release checks certificates in another way. Here they
//! connect to a local socket, and are handed a session that xbeat has opened.

use std::io;
use std::process::Command;

use agent_kernel::clock;
use nix::unistd::Uid;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tracing::warn;

use super::super::login::Login;
use super::super::version::Version;
use super::super::wire::{self, WireError, frame};
use super::tools;
use crate::databases::host::Task;

const PROTOCOL_VERSION: u8 = 10;
const SERVER_STATUS_AUTOCOMMIT: [u8; 2] = [2, 0];
/// The programs have no password to prove, so any challenge will do.
const CHALLENGE: ([u8; 8], [u8; 12]) = ([b'x'; 8], [b'x'; 12]);
/// A dump is one long statement after the other, and waits for the server that loads it.
const SESSION_SETTINGS: &str =
    "SET SESSION max_statement_time = 0, net_write_timeout = 3600, time_zone = '+00:00'";

/// The socket is closed when this is dropped.
pub(super) struct Proxy {
    /// An abstract name, so root creates no file among those of the server's user.
    name: String,
    _task: Task<()>,
}

impl Proxy {
    /// Serves the programs of `user`, one after the other.
    pub(super) fn start(source: Login, version: Version, user: Uid) -> io::Result<Self> {
        let name = format!("xbeat-dump-{}", clock::wall_ns());
        let listener = UnixListener::bind(format!("\0{name}"))?;
        let task = Task::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let is_admitted = client.peer_cred().is_ok_and(|peer| peer.uid() == user.as_raw());
                if is_admitted && let Err(error) = serve(client, &source, version).await {
                    warn!("a dump gets no session with {}: {error}", source.host);
                }
            }
        });
        Ok(Self { name, _task: task })
    }

    pub(super) fn client(&self, program: &str, arguments: &[&str]) -> Command {
        let mut command = tools::client(program, &format!("--socket=@{}", self.name));
        command.args(arguments);
        command
    }
}

async fn serve(mut client: UnixStream, source: &Login, version: Version) -> Result<(), WireError> {
    let mut session = source.connect().await?;
    session.run(SESSION_SETTINGS).await?;
    client.write_all(&frame(0, &greeting(version, session.id))?).await?;
    let [low, middle, high, _] = client.read_u32_le().await?.to_le_bytes();
    let mut response = (&mut client).take(u32::from_le_bytes([low, middle, high, 0]).into());
    tokio::io::copy(&mut response, &mut tokio::io::sink()).await?;
    client.write_all(&frame(2, &[&[0, 0, 0][..], &SERVER_STATUS_AUTOCOMMIT, &[0, 0]].concat())?).await?;
    // The program reports a connection that breaks.
    let _ = tokio::io::copy_bidirectional(&mut client, &mut session.into_stream()).await;
    Ok(())
}

/// Builds the initial handshake packet. It offers the capabilities of xbeat's session, which determine the format of the replies.
fn greeting(version: Version, id: u32) -> Vec<u8> {
    let [first, second, third, fourth] = wire::ABILITIES.to_le_bytes();
    let challenge_length = size_of_val(&CHALLENGE) as u8 + 1;
    [
        &[PROTOCOL_VERSION][..],
        format!("{version}\0").as_bytes(),
        &id.to_le_bytes(),
        &CHALLENGE.0,
        &[0, first, second, wire::TEXT],
        &SERVER_STATUS_AUTOCOMMIT,
        &[third, fourth, challenge_length],
        &[0; 10],
        &CHALLENGE.1,
        b"\0mysql_native_password\0",
    ]
    .concat()
}
