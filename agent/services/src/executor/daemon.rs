//! The executor's connection to the daemon: reads requests and writes reports, as JSON lines.

use std::collections::BTreeMap;
use std::io;

use agent_kernel::clock;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::mpsc::UnboundedSender;
use tracing::{debug, error, warn};

use crate::group::unknown_settings::{self, UnknownSettings};
use agent_api::executor::protocol::{Report, Request};

/// A request, with the connection that it came from.
pub(crate) struct IncomingRequest {
    /// The connection's sequence number. Newer connections have higher numbers.
    pub(crate) connection: u64,
    /// The write half of the connection. It is attached to the first `Configure`, which identifies the sender
    /// as a daemon.
    pub(crate) writer: Option<OwnedWriteHalf>,
    pub(crate) request: Request,
    /// The unknown settings that were removed from the request, by group.
    pub(crate) unknown: BTreeMap<String, UnknownSettings>,
}

/// Reads requests until the daemon disconnects.
pub(crate) async fn read(stream: UnixStream, connection: u64, requests: UnboundedSender<IncomingRequest>) {
    let (reader, writer) = stream.into_split();
    let mut writer = Some(writer);
    let mut lines = BufReader::new(reader).split(b'\n');
    while let Ok(Some(line)) = lines.next_segment().await {
        match unknown_settings::parse_request(&line, clock::now()) {
            Ok((request, unknown)) => {
                let writer = if matches!(request, Request::Configure(_)) { writer.take() } else { None };
                // This fails only while the executor exits.
                let _ = requests.send(IncomingRequest { connection, writer, request, unknown });
            }
            Err(error) => {
                let line = String::from_utf8_lossy(&line).chars().take(200).collect::<String>();
                warn!(
                    "unknown request from the agent ({error}: {line}): restart xbeat-executor after an upgrade"
                );
            }
        }
    }
    debug!("connection {connection} ended");
}

/// The daemon that receives the reports.
pub(crate) struct Daemon {
    pub(crate) connection: u64,
    writer: OwnedWriteHalf,
    unsent: Vec<u8>,
}

impl Daemon {
    pub(crate) const fn new(connection: u64, writer: OwnedWriteHalf) -> Self {
        Self { connection, writer, unsent: Vec::new() }
    }

    /// Returns whether all queued reports were sent. Until then no new ones are queued, since only the latest
    /// state matters.
    pub(crate) const fn is_ready(&self) -> bool {
        self.unsent.is_empty()
    }

    pub(crate) fn queue(&mut self, report: &Report) {
        match serde_json::to_vec(report) {
            Ok(line) => self.unsent.extend(line.into_iter().chain(*b"\n")),
            Err(error) => error!("cannot serialize a report: {error}"),
        }
    }

    /// Sends the queued reports. Never returns if there are none.
    pub(crate) async fn flush(&mut self) -> io::Result<()> {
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
