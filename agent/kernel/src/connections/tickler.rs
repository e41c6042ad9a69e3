//! Sends TCP tickles to clients after their virtual IP has moved to this node, so that their stale
//! connections are reset.

use std::io::{self, IoSlice};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd as _, OwnedFd};

use agent_common::maps::connections::Connection;
use nix::errno::Errno;
use nix::sys::socket::sockopt::{Ipv4RecvErr, Ipv6RecvErr, SndBuf, SndBufForce};
use nix::sys::socket::{
    AddressFamily, ControlMessage, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrStorage, sendmsg,
    setsockopt, socket,
};
use tracing::debug;

use crate::clock;
use crate::connections::next_hops::NextHops;
use crate::connections::segment::{self, Packet};

/// Packets wait in the send buffer until their next hop is resolved. With the default of 200 kB, one
/// unreachable next hop would block all others.
const SEND_BUFFER: usize = 4 * 1024 * 1024;

/// Non-blocking raw sockets for tickles. The packets take the normal output path, so this node's firewall
/// sees them and admits the replies.
pub struct Tickler {
    v4: OwnedFd,
    /// `None` where the kernel has no IPv6.
    v6: Option<OwnedFd>,
    next_hops: NextHops,
}

impl Tickler {
    pub fn open() -> io::Result<Self> {
        let v4 = raw(AddressFamily::Inet)?;
        // Without `IP_RECVERR` and `IPV6_RECVERR`, a packet dropped by a full queue counts as sent.
        setsockopt(&v4, Ipv4RecvErr, &true)?;
        let v6 = match raw(AddressFamily::Inet6) {
            Ok(v6) => Some(v6),
            Err(Errno::EAFNOSUPPORT) => None,
            Err(errno) => return Err(errno.into()),
        };
        if let Some(v6) = &v6 {
            setsockopt(v6, Ipv6RecvErr, &true)?;
        }
        Ok(Self { v4, v6, next_hops: NextHops::default() })
    }

    /// Sends one tickle for `connection`.
    ///
    /// # Errors
    /// - `ENOBUFS`, `EAGAIN`: a queue is full; retry later.
    /// - `EPERM`: this node's firewall blocks the packet.
    /// - `EINVAL`: the virtual IP is an IPv6 address that this node does not have.
    pub fn tickle(&mut self, connection: &Connection, packet: Packet) -> Result<(), Errno> {
        let bytes = segment::packet(connection, packet).ok_or(Errno::EAFNOSUPPORT)?;
        let to = SocketAddr::new(connection.client.to_ip(), 0);
        match connection.service.to_ip() {
            IpAddr::V4(service) => {
                send(&self.v4, &bytes, ControlMessage::Ipv4PacketInfo(&source_v4(service)), to)
            }
            IpAddr::V6(service) => {
                let socket = self.v6.as_ref().ok_or(Errno::EAFNOSUPPORT)?;
                send(socket, &bytes, ControlMessage::Ipv6PacketInfo(&source_v6(service)), to)
            }
        }
    }

    /// Resolves the next hop to a client in advance, so that no tickle has to wait for it. Limited to 64 next
    /// hops.
    pub fn resolve_next_hop(&mut self, client: IpAddr) {
        if let Err(error) = self.next_hops.resolve(client, clock::now()) {
            debug!("cannot resolve the next hop to client {client}: {error}");
        }
    }
}

/// Opens a send-only raw socket for packets that include their IP header.
fn raw(family: AddressFamily) -> Result<OwnedFd, Errno> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let socket = socket(family, SockType::Raw, flags, SockProtocol::Raw)?;
    // Exceeding `wmem_max` needs CAP_NET_ADMIN on the host, which the root of a user namespace lacks.
    setsockopt(&socket, SndBufForce, &SEND_BUFFER).or_else(|_| setsockopt(&socket, SndBuf, &SEND_BUFFER))?;
    Ok(socket)
}

/// Sends a packet. `source` repeats the virtual IP, because the kernel selects the route before it parses the
/// packet, and some routes apply only to that source address.
fn send(socket: &OwnedFd, bytes: &[u8], source: ControlMessage<'_>, to: SocketAddr) -> Result<(), Errno> {
    let to = SockaddrStorage::from(to);
    sendmsg(socket.as_raw_fd(), &[IoSlice::new(bytes)], &[source], MsgFlags::empty(), Some(&to)).map(drop)
}

fn source_v4(address: Ipv4Addr) -> libc::in_pktinfo {
    libc::in_pktinfo {
        ipi_ifindex: 0,
        ipi_spec_dst: libc::in_addr { s_addr: address.to_bits().to_be() },
        ipi_addr: libc::in_addr { s_addr: 0 },
    }
}

const fn source_v6(address: Ipv6Addr) -> libc::in6_pktinfo {
    libc::in6_pktinfo { ipi6_addr: libc::in6_addr { s6_addr: address.octets() }, ipi6_ifindex: 0 }
}
