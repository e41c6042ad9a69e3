//! Lists and destroys the sockets in this thread's network namespace through `sock_diag`.

use std::io;
use std::net::{IpAddr, Ipv4Addr};

use netlink_packet_core_09::{
    NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkBuffer, NetlinkHeader, NetlinkMessage, NetlinkPayload,
    NetlinkSerializable,
};
use netlink_packet_sock_diag::constants::IPPROTO_TCP;
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, SocketId, StateFlags};
use netlink_packet_sock_diag::{SockDiagDestroy, SockDiagMessage};
use netlink_sys::{Socket, SocketAddr};
use nix::errno::Errno;

/// Maximum size of one datagram of a dump.
const DATAGRAM_MAX: usize = 32 * 1024;

/// Builds a query for the TCP sockets on a local port. Port 0 matches all ports.
pub fn tcp(family: u8, port: u16, states: StateFlags) -> SockDiagMessage {
    let any = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
    let id = SocketId {
        source_port: port,
        destination_port: 0,
        source_address: any,
        destination_address: any,
        interface_id: 0,
        cookie: [0; 8],
    };
    inet_request(family, states, id)
}

fn inet_request(family: u8, states: StateFlags, socket_id: SocketId) -> SockDiagMessage {
    let extensions = ExtensionFlags::empty();
    SockDiagMessage::InetRequest(InetRequest { family, protocol: IPPROTO_TCP, extensions, states, socket_id })
}

/// Calls `visit` for each socket in the dump.
pub fn list(request: SockDiagMessage, mut visit: impl FnMut(SockDiagMessage)) -> io::Result<()> {
    let socket = open()?;
    send(&socket, request, NLM_F_DUMP)?;
    let mut datagram = vec![0; DATAGRAM_MAX];
    loop {
        let mut rest = receive(&socket, &mut datagram)?;
        while !rest.is_empty() {
            let length = NetlinkBuffer::new_checked(rest).map_err(io::Error::other)?.length() as usize;
            let (message, after) = rest.split_at_checked(length.next_multiple_of(4)).unwrap_or((rest, &[]));
            rest = after;
            match NetlinkMessage::deserialize(message).map(|message| message.payload) {
                Ok(NetlinkPayload::InnerMessage(message)) => visit(message),
                Ok(NetlinkPayload::Done(done)) if done.code == 0 => return Ok(()),
                Ok(NetlinkPayload::Done(done)) => return Err(io::Error::from_raw_os_error(-done.code)),
                Ok(NetlinkPayload::Error(error)) => return Err(error.to_io()),
                // Skip a message that cannot be parsed.
                Ok(_) | Err(_) => {}
            }
        }
    }
}

/// The identity of a listed socket.
#[derive(Clone, Debug)]
pub struct SocketKey {
    pub family: u8,
    pub id: SocketId,
}

/// Aborts TCP connections: the local process gets a read error, and the remote end a reset. Returns how many
/// still existed.
pub fn destroy(connections: &[SocketKey]) -> io::Result<usize> {
    let socket = open()?;
    let mut destroyed = 0;
    let mut reply = vec![0; DATAGRAM_MAX];
    for SocketKey { family, id } in connections {
        let request = inet_request(*family, StateFlags::ESTABLISHED, id.clone());
        send(&socket, SockDiagDestroy::new(request), NLM_F_ACK)?;
        match parse_ack(receive(&socket, &mut reply)?)? {
            None => destroyed += 1,
            // ENOENT: the connection has closed meanwhile.
            Some(Errno::ENOENT) => {}
            Some(errno) => return Err(errno.into()),
        }
    }
    Ok(destroyed)
}

/// Returns the errno in a netlink acknowledgment, or `None` for success.
fn parse_ack(reply: &[u8]) -> io::Result<Option<Errno>> {
    let reply: NetlinkMessage<SockDiagMessage> =
        NetlinkMessage::deserialize(reply).map_err(io::Error::other)?;
    let NetlinkPayload::Error(error) = reply.payload else {
        return Err(io::Error::other("the kernel did not acknowledge the request to destroy a connection"));
    };
    Ok(error.code.map(|code| Errno::from_raw(-code.get())))
}

/// Opens a non-blocking socket. The kernel always has the reply, or its next part, ready when a call returns.
fn open() -> io::Result<Socket> {
    let socket = Socket::new(libc::NETLINK_SOCK_DIAG)?;
    socket.bind_auto()?;
    socket.connect(&SocketAddr::new(0, 0))?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

fn receive<'a>(socket: &Socket, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
    let length = socket.recv(buffer, 0)?;
    buffer.get(..length).ok_or_else(|| io::ErrorKind::InvalidData.into())
}

fn send<T: NetlinkSerializable>(socket: &Socket, message: T, flags: u16) -> io::Result<()> {
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST | flags;
    let mut request = NetlinkMessage::new(header, NetlinkPayload::InnerMessage(message));
    request.finalize();
    let mut buffer = vec![0; request.buffer_len()];
    request.serialize(&mut buffer);
    socket.send(&buffer, 0).map(drop)
}
