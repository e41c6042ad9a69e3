//! The output of `xbeat clients`: a group's clients by IP address. Only operators may see the addresses;
//! other users see only how many clients have not reconnected.

use std::net::IpAddr;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::states::ClientState;
use crate::states::Word::{self, Known};

/// One entry of `xbeat clients --json`. This is a stable format: fields are only added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientStatus {
    pub address: IpAddr,
    pub state: Word<ClientState>,
    /// Number of open connections.
    pub connections: u32,
    /// The last interruption that forced the client to reconnect; `null` if there was none.
    pub interruption: Option<Interruption>,
}

/// A break in service: the group went to another node, or was restarted on the same one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Interruption {
    /// When service resumed, in UTC.
    pub at: Timestamp,
    /// Whether the group went to another node.
    pub moved: bool,
    /// Number of connections that the client had before; 0 if it used only short-lived ones.
    pub connections: u32,
}

impl ClientStatus {
    /// Describes the connections that the client lost. Returns `None` unless the client is missing.
    pub fn missing_text(&self, group: &str) -> Option<String> {
        let before = self.interruption.filter(|_| self.state == Known(ClientState::Missing))?;
        let event = if before.moved { "transition" } else { "interruption" };
        let since = format!("since the {event} at {}", before.at.strftime("%H:%M UTC"));
        let address = self.address;
        Some(match before.connections {
            0 => format!("{address} connected to {group} regularly, but not {since}"),
            1 => format!("{address} had 1 connection to {group}, and none {since}"),
            count => format!("{address} had {count} connections to {group}, and none {since}"),
        })
    }
}

/// Formats the number of missing clients. The text has no addresses, so any user may see it.
pub fn missing_count_text(count: u64) -> String {
    let clients = if count == 1 { "client has" } else { "clients have" };
    format!("{count} {clients} not reconnected")
}

#[cfg(test)]
mod tests {
    use super::{ClientState, ClientStatus, Interruption, Known, Timestamp};

    #[test]
    fn missing_client_text_describes_its_lost_connections() {
        let at = Timestamp::from_second(2 * 3600 + 14 * 60).unwrap_or_default();
        let text = |state, moved, connections| {
            let interruption = Some(Interruption { at, moved, connections });
            ClientStatus { address: [10, 0, 0, 17].into(), state: Known(state), connections: 0, interruption }
                .missing_text("db")
        };
        assert_eq!(
            text(ClientState::Missing, true, 40).as_deref(),
            Some("10.0.0.17 had 40 connections to db, and none since the transition at 02:14 UTC")
        );
        assert_eq!(
            text(ClientState::Missing, false, 0).as_deref(),
            Some("10.0.0.17 connected to db regularly, but not since the interruption at 02:14 UTC")
        );
        assert_eq!(text(ClientState::Reconnecting, true, 40), None);
    }
}
