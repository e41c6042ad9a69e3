//! `xbeat clients`: lists the clients of a group, and those that have not reconnected after a failover or
//! switchover.

use std::cmp::Reverse;
use std::path::{Path, PathBuf};

use agent_api::clients::{ClientStatus, missing_count_text};
use agent_api::request::{Request, Response};
use agent_api::states::ClientState;
use agent_api::states::Word::Known;
use agent_api::status::Status;
use clap::Args;

use crate::client::table::columns;
use crate::client::{Agent, json_lines, version_mismatch};
use crate::print::{self, Exit, Failure};

/// Maximum number of missing clients per group that `status`, `why` and notifications list. The rest are
/// counted.
const MAX_LISTED: usize = 10;

#[derive(Debug, Args)]
pub(crate) struct ClientsArgs {
    /// Name of the group
    group: String,
    /// Print each client as one line of JSON
    #[arg(long)]
    json: bool,
}

pub(crate) fn clients(config: &Path, socket: Option<PathBuf>, args: &ClientsArgs) -> Result<Exit, Failure> {
    let clients = fetch(config, socket, &args.group)?;
    print::out(&if args.json { json_lines(&clients)? } else { table(&args.group, &clients) })?;
    Ok(Exit::Done)
}

/// Adds the clients that have not reconnected to `status`, if this user may query them.
pub(crate) fn list_missing(config: &Path, socket: Option<&Path>, status: &mut Status) {
    for group in status.groups.iter().filter(|group| group.missing_clients > 0) {
        let clients = fetch(config, socket.map(Path::to_owned), &group.name).unwrap_or_default();
        status.named_clients.extend(missing_lines(&group.name, &clients));
    }
}

/// Fetches the clients of a group: missing ones first, then by descending number of connections.
fn fetch(config: &Path, socket: Option<PathBuf>, group: &str) -> Result<Vec<ClientStatus>, Failure> {
    let answer = Agent::connect(config, socket)?.call(&Request::Clients { group: group.to_owned() })?;
    let Response::Clients { mut clients } = answer else { return Err(version_mismatch()) };
    clients.sort_by_key(|client| {
        let before = client.interruption.map(|before| before.connections);
        (Reverse((client.state == Known(ClientState::Missing), client.connections, before)), client.address)
    });
    Ok(clients)
}

fn missing_lines(group: &str, clients: &[ClientStatus]) -> Vec<String> {
    let mut lines: Vec<String> = clients.iter().filter_map(|client| client.missing_text(group)).collect();
    let more = lines.len().saturating_sub(MAX_LISTED);
    lines.truncate(MAX_LISTED);
    lines.extend((more > 0).then(|| format!("`xbeat clients {group}` lists {more} more")));
    lines
}

fn table(group: &str, clients: &[ClientStatus]) -> String {
    if clients.is_empty() {
        return format!("No client has a TCP connection to {group}\n");
    }
    let count = |state| clients.iter().filter(|client| client.state == Known(state)).count();
    let connections: u64 = clients.iter().map(|client| u64::from(client.connections)).sum();
    let missing = count(ClientState::Missing);
    let mut text = format!("Clients of {group}: {}, connections: {connections}", clients.len() - missing);
    if missing > 0 {
        text += &format!("; {}", missing_count_text(missing as u64));
    }
    text += "\n\n";
    columns(["CLIENT", "STATE", "CONNECTIONS", "BEFORE"], clients.iter().map(row), &mut text);
    text
}

fn row(client: &ClientStatus) -> [String; 4] {
    let before = client.interruption.map_or_default(|before| {
        let had =
            if before.connections == 0 { "short ones".to_owned() } else { before.connections.to_string() };
        format!("{had} until {}", before.at.strftime("%F %T UTC"))
    });
    [client.address.to_string(), client.state.to_string(), client.connections.to_string(), before]
}

#[cfg(test)]
mod tests {
    use agent_api::clients::Interruption;

    use super::{ClientState, ClientStatus, Known, missing_lines, table};

    fn client(host: u8, state: ClientState, connections: u32, before: Option<u32>) -> ClientStatus {
        let interruption = before.map(|connections| Interruption { connections, ..Interruption::default() });
        ClientStatus { address: [10, 0, 0, host].into(), state: Known(state), connections, interruption }
    }

    #[test]
    fn prints_one_line_per_client() {
        let clients = [
            client(17, ClientState::Missing, 0, Some(40)),
            client(1, ClientState::LongLived, 12, Some(0)),
            client(9, ClientState::ShortLived, 1, None),
        ];
        let expected = "Clients of db: 2, connections: 13; 1 client has not reconnected\n\n\
                        CLIENT     STATE    CONNECTIONS  BEFORE\n\
                        10.0.0.17  missing  0            40 until 1970-01-01 00:00:00 UTC\n\
                        10.0.0.1   regular  12           short ones until 1970-01-01 00:00:00 UTC\n\
                        10.0.0.9   passing  1\n";
        assert_eq!(table("db", &clients), expected);
    }

    #[test]
    fn ten_missing_clients_are_listed_and_the_rest_are_counted() {
        let clients: Vec<_> = (0..13).map(|host| client(host, ClientState::Missing, 0, Some(2))).collect();
        let lines = missing_lines("db", &clients);
        assert_eq!((lines.len(), lines[10].as_str()), (11, "`xbeat clients db` lists 3 more"));
    }
}
