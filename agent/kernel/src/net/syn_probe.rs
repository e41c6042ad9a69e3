//! Checks whether a remote TCP port is open with a SYN probe (half-open scan).
//!
//! This node's kernel resets the SYN-ACK, so the server process never sees a connection. That matters because
//! some servers count aborted connections and block the client.

use std::io::{self, ErrorKind, Read as _};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use etherparse::{Ipv4Header, TcpHeader};
use socket2::{Domain, Protocol, Socket, Type};

use crate::clock;
use crate::net::heartbeat_socket::unspecified;

/// A shorter read timeout would round to zero, which means no timeout.
const READ_TIMEOUT_MIN: Duration = Duration::from_millis(1);
const WINDOW: u16 = 64_240;

/// Returns whether the port accepts connections. An error is a local failure, such as a missing route.
pub fn is_open(to: SocketAddr, timeout: Duration) -> io::Result<bool> {
    let domain = Domain::for_address(to);
    let route_socket = UdpSocket::bind((unspecified(to.ip()), 0))?;
    route_socket.connect(to)?;
    let own = route_socket.local_addr()?.ip();
    // Reserve the source port, so that no local connection gets it meanwhile.
    let reserved = Socket::new(domain, Type::STREAM, None)?;
    reserved.bind(&SocketAddr::new(own, 0).into())?;
    let from = reserved.local_addr()?.as_socket().ok_or(ErrorKind::AddrNotAvailable)?;

    let socket = Socket::new(domain, Type::RAW, Some(Protocol::TCP))?;
    socket.bind(&SocketAddr::new(own, 0).into())?;
    // Once connected, the socket receives only packets from that host.
    socket.connect(&SocketAddr::new(to.ip(), 0).into())?;
    socket.send(&syn_segment(from, to).ok_or(ErrorKind::InvalidInput)?.to_bytes())?;
    let until = clock::now().after(timeout);
    let mut buffer = [0; 128];
    loop {
        let left = until.since(clock::now());
        if left < READ_TIMEOUT_MIN {
            return Ok(false);
        }
        socket.set_read_timeout(Some(left))?;
        match (&socket).read(&mut buffer) {
            Ok(length) => {
                let packet = buffer.get(..length).unwrap_or_default();
                if let Some(is_open) = parse_reply(packet, from, to) {
                    return Ok(is_open);
                }
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            // The host or a router on the path rejected the probe.
            Err(_) => return Ok(false),
        }
    }
}

/// Builds a SYN segment. Returns `None` if the address families differ.
fn syn_segment(from: SocketAddr, to: SocketAddr) -> Option<TcpHeader> {
    let syn = TcpHeader { syn: true, ..TcpHeader::new(from.port(), to.port(), 0, WINDOW) };
    let checksum = match (from.ip(), to.ip()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => syn.calc_checksum_ipv4_raw(from.octets(), to.octets(), &[]),
        (IpAddr::V6(from), IpAddr::V6(to)) => syn.calc_checksum_ipv6_raw(from.octets(), to.octets(), &[]),
        (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => return None,
    };
    Some(TcpHeader { checksum: checksum.ok()?, ..syn })
}

/// Returns whether a reply shows an open port, or `None` if the packet is not a reply to the probe.
fn parse_reply(packet: &[u8], from: SocketAddr, to: SocketAddr) -> Option<bool> {
    // Raw sockets deliver the IP header only for IPv4.
    let segment = if to.is_ipv4() { Ipv4Header::from_slice(packet).ok()?.1 } else { packet };
    let (tcp, _) = TcpHeader::from_slice(segment).ok()?;
    let is_reply = tcp.source_port == to.port() && tcp.destination_port == from.port() && tcp.ack;
    is_reply.then_some(tcp.syn && !tcp.rst)
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::net::TcpListener;
    use std::process::Command;

    use nix::sched::{CloneFlags, unshare};

    use super::is_open;

    const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

    #[test]
    fn probe_finds_a_listener_without_connecting() {
        let up = || Command::new("ip").args(["link", "set", "lo", "up"]).status();
        if unshare(CloneFlags::CLONE_NEWNET).is_err() || !up().is_ok_and(|done| done.success()) {
            test_support::skip("not permitted");
            return;
        }
        for address in ["127.0.0.1:0", "[::1]:0"] {
            let listener = TcpListener::bind(address).unwrap();
            listener.set_nonblocking(true).unwrap();
            let to = listener.local_addr().unwrap();
            assert!(is_open(to, TIMEOUT).unwrap(), "{to}");
            assert_eq!(listener.accept().map(drop).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
            drop(std::net::TcpStream::connect(to).unwrap());
            listener.accept().expect("control case: a real connection is accepted");
            drop(listener);
            assert!(!is_open(to, TIMEOUT).unwrap(), "{to}");
        }
        assert!(is_open("192.0.2.1:80".parse().unwrap(), TIMEOUT).is_err(), "there is no route");
    }
}
