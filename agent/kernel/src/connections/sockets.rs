//! Lists and destroys the established TCP connections of local addresses through `sock_diag`.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use agent_common::maps::Address;
use agent_common::maps::connections::Connection;
use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::constants::{AF_INET, AF_INET6};
use netlink_packet_sock_diag::inet::nlas::Nla;
use netlink_packet_sock_diag::inet::{ExtensionFlags, StateFlags};

use crate::netlink::sockets::{self, SocketKey};

pub(super) type Addresses = BTreeSet<Address>;

/// Returns the connections of `addresses` in this thread's network namespace.
pub(super) fn list(addresses: &Addresses) -> io::Result<Vec<Connection>> {
    let mut connections = Vec::new();
    find(addresses, &ExtensionFlags::empty(), |connection, _, _| connections.push(connection))?;
    Ok(connections)
}

/// Aborts the connections of `addresses`, and returns their number. Services get a read error, and clients
/// get a reset unless the gate is closed.
pub fn destroy(addresses: &[IpAddr]) -> io::Result<usize> {
    let addresses = addresses.iter().copied().map(Address::from).collect();
    let mut found = Vec::new();
    find(&addresses, &ExtensionFlags::empty(), |_, socket, _| found.push(socket))?;
    sockets::destroy(&found)
}

/// Returns the time since a remote client was last active on an open connection to `addresses`. Only `ports`
/// count, unless there are none.
pub fn idle_time(addresses: &[IpAddr], ports: &[u16]) -> io::Result<Option<Duration>> {
    /// The offsets of `tcpi_last_data_recv` and `tcpi_last_ack_recv` in `struct tcp_info`.
    const LAST_RECV_MS: [usize; 2] = [52, 56];
    let addresses: Addresses = addresses.iter().copied().map(Address::from).collect();
    let mut shortest = None;
    find(&addresses, &ExtensionFlags::INFO, |connection, socket, attributes| {
        let is_service = ports.is_empty() || ports.contains(&socket.id.source_port);
        for attribute in attributes.iter().filter(|_| is_service && !addresses.contains(&connection.client)) {
            let Nla::TcpInfo(info) = attribute else { continue };
            let fields = LAST_RECV_MS.iter().filter_map(|offset| info.get(*offset..)?.first_chunk());
            shortest = fields.copied().map(u32::from_ne_bytes).chain(shortest).min();
        }
    })?;
    Ok(shortest.map(|millis| Duration::from_millis(millis.into())))
}

/// Calls `visit` for each connection. IPv4 clients of an IPv6 socket are listed under `AF_INET6`.
fn find(
    addresses: &Addresses,
    extensions: &ExtensionFlags,
    mut visit: impl FnMut(Connection, SocketKey, &[Nla]),
) -> io::Result<()> {
    for family in [AF_INET, AF_INET6] {
        let mut request = sockets::tcp(family, 0, StateFlags::ESTABLISHED);
        if let SockDiagMessage::InetRequest(request) = &mut request {
            request.extensions.clone_from(extensions);
        }
        sockets::list(request, |message| {
            let SockDiagMessage::InetResponse(socket) = message else { return };
            let id = socket.header.socket_id;
            let connection = Connection {
                client: id.destination_address.into(),
                service: id.source_address.into(),
                client_port: u32::from(id.destination_port),
                service_port: u32::from(id.source_port),
            };
            if addresses.contains(&connection.service) {
                visit(connection, SocketKey { family, id }, &socket.nlas);
            }
        })?;
    }
    Ok(())
}
