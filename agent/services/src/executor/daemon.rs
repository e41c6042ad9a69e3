//! The connection to the daemon: requests in, reports out.

use std::collections::BTreeMap;
use std::io;

use agent_kernel::clock;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::mpsc::UnboundedSender;
use tracing::{debug, error, warn};

use crate::group::unknown::{self, Unknown};
use agent_api::executor::protocol::{Report, Request, WITH_SIGNS_OF_LIFE};

/// A request, with the connection that it came from.
pub(crate) struct Asked {
    /// The number of the connection. Each new one is higher.
    pub(crate) connection: u64,
    /// The way back to the daemon. It comes with the first `Configure`, which shows that the sender is a daemon.
    pub(crate) writer: Option<OwnedWriteHalf>,
    pub(crate) request: Request,
    /// By group: what was left out of the request.
    pub(crate) unknown: BTreeMap<String, Unknown>,
}

/// Reads a daemon's requests until the daemon ends.
pub(crate) async fn read(stream: UnixStream, connection: u64, asked: UnboundedSender<Asked>) {
    let (reader, writer) = stream.into_split();
    let mut writer = Some(writer);
    let mut lines = BufReader::new(reader).split(b'\n');
    while let Ok(Some(line)) = lines.next_segment().await {
        match unknown::read(&line, clock::now()) {
            Ok((request, unknown)) => {
                let writer = if matches!(request, Request::Configure(_)) { writer.take() } else { None };
                // This fails only when the executor ends.
                let _ = asked.send(Asked { connection, writer, request, unknown });
            }
            Err(error) => {
                let line = String::from_utf8_lossy(&line).chars().take(200).collect::<String>();
                warn!(
                    "the agent asks for something unknown: restart xbeat-executor after an upgrade ({error}: {line})"
                );
            }
        }
    }
    debug!("connection {connection} ended");
}

/// The daemon that gets the reports.
pub(crate) struct Daemon {
    pub(crate) connection: u64,
    /// Whether the daemon knows the reports that were added after the first release.
    pub(crate) knows_signs_of_life: bool,
    writer: OwnedWriteHalf,
    unsent: Vec<u8>,
}

impl Daemon {
    /// `protocol`: the version that the daemon understands.
    pub(crate) const fn new(connection: u64, writer: OwnedWriteHalf, protocol: u32) -> Self {
        let knows_signs_of_life = protocol >= WITH_SIGNS_OF_LIFE;
        Self { connection, knows_signs_of_life, writer, unsent: Vec::new() }
    }

    /// Whether the daemon has read everything that was sent. Until then it gets nothing new, since only the newest state counts.
    pub(crate) const fn is_ready(&self) -> bool {
        self.unsent.is_empty()
    }

    pub(crate) fn tell(&mut self, report: &Report) {
        match serde_json::to_vec(report) {
            Ok(line) => self.unsent.extend(line.into_iter().chain(*b"\n")),
            Err(error) => error!("a report cannot be written: {error}"),
        }
    }

    /// Sends the messages that wait. Never returns if there are none.
    pub(crate) async fn send(&mut self) -> io::Result<()> {
        if self.unsent.is_empty() {
            std::future::pending::<()>().await;
        }
        while !self.unsent.is_empty() {
            self.writer.writable().await?;
            match self.writer.try_write(&self.unsent) {
                Ok(length) => drop(self.unsent.drain(..length)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
