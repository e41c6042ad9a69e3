//! Lists and destroys the TCP connections of local addresses through `sock_diag`.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use agent_common::maps::Address;
use agent_common::maps::connections::Connection;
use netlink_packet_sock_diag::SockDiagMessage;
use netlink_packet_sock_diag::constants::{AF_INET, AF_INET6, TCP_FIN_WAIT2};
use netlink_packet_sock_diag::inet::nlas::Nla;
use netlink_packet_sock_diag::inet::{ExtensionFlags, StateFlags};

use crate::netlink::sockets::{self, SocketKey};

pub(super) type Addresses = BTreeSet<Address>;

/// Returns the connections of `addresses` in this thread's network namespace.
pub(super) fn list(addresses: &Addresses) -> io::Result<Vec<Connection>> {
    let mut connections = Vec::new();
    find(addresses, &StateFlags::ESTABLISHED, &ExtensionFlags::empty(), |connection, _, _| {
        connections.push(connection)
    })?;
    Ok(connections)
}

/// Returns the states in which data may still be in transit. A closed socket can have megabytes left to send.
fn unfinished_states() -> StateFlags {
    StateFlags::ESTABLISHED
        | StateFlags::FIN_WAIT1
        | StateFlags::FIN_WAIT2
        | StateFlags::CLOSE_WAIT
        | StateFlags::CLOSING
        | StateFlags::LAST_ACK
}

/// Counts the connections of `addresses` whose remote clients may still send or receive data.
pub fn count_unfinished(addresses: &[IpAddr]) -> io::Result<u32> {
    let addresses = addresses.iter().copied().map(Address::from).collect();
    let mut count = 0;
    find(&addresses, &unfinished_states(), &ExtensionFlags::empty(), |connection, _, _| {
        count += u32::from(connection.client != connection.service);
    })?;
    Ok(count)
}

/// Aborts the connections of `addresses`, and returns their number. Services get a read error, and clients
/// get a reset unless the gate is closed.
pub fn destroy(addresses: &[IpAddr]) -> io::Result<usize> {
    destroy_in(addresses, &unfinished_states())
}

/// Removes the sockets of `addresses` that are in TIME-WAIT. Old kernels, such as 5.10, refuse that (`tcp_abort`).
pub fn destroy_time_wait(addresses: &[IpAddr]) -> io::Result<usize> {
    destroy_in(addresses, &StateFlags::TIME_WAIT)
}

fn destroy_in(addresses: &[IpAddr], states: &StateFlags) -> io::Result<usize> {
    let addresses = addresses.iter().copied().map(Address::from).collect();
    let mut found = Vec::new();
    find(&addresses, states, &ExtensionFlags::empty(), |_, socket, _| found.push(socket))?;
    sockets::destroy(&found)
}

/// Returns the time since a remote client was last active on an open connection to `addresses`. Only `ports`
/// count, unless there are none.
pub fn idle_time(addresses: &[IpAddr], ports: &[u16]) -> io::Result<Option<Duration>> {
    /// The offsets of `tcpi_last_data_recv` and `tcpi_last_ack_recv` in `struct tcp_info`.
    const LAST_RECV_MS: [usize; 2] = [52, 56];
    let addresses: Addresses = addresses.iter().copied().map(Address::from).collect();
    let mut shortest = None;
    find(&addresses, &StateFlags::ESTABLISHED, &ExtensionFlags::INFO, |connection, socket, attributes| {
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
    states: &StateFlags,
    extensions: &ExtensionFlags,
    mut visit: impl FnMut(Connection, SocketKey, &[Nla]),
) -> io::Result<()> {
    for family in [AF_INET, AF_INET6] {
        let mut request = sockets::tcp(family, 0, StateFlags::from_bits_retain(states.bits()));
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
            // The service has closed such a socket, and the client has acknowledged all of its data.
            let is_finished = socket.header.state == TCP_FIN_WAIT2 && socket.header.inode == 0;
            if addresses.contains(&connection.service) && !is_finished {
                visit(connection, SocketKey { family, id }, &socket.nlas);
            }
        })?;
    }
    Ok(())
}
