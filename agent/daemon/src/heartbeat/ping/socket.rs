//! Wraps the ICMP socket of one address family: unprivileged (`net.ipv4.ping_group_range`) if the system
//! allows it, otherwise raw. An unprivileged socket receives only the replies to its own requests; a raw
//! socket receives all.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, SocketAddrV6, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};

use agent_config::settings::PingTarget;
use etherparse::{icmpv4, icmpv6};
use nix::errno::Errno;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, setsockopt, socket, sockopt};
use nix::{setsockopt_impl, sockopt_impl};
use socket2::SockRef;

use crate::heartbeat::ping::packet::without_ip_header;

/// Size of the receive buffer, in the kernel's accounting.
const RECEIVE_BUFFER: usize = 128 * 1024;
/// Send buffer per target. It exceeds the queue of one unresolved neighbour (`unres_qlen_bytes`, 208 KiB).
const SEND_BUFFER_EACH: usize = 256 * 1024;
/// From linux/icmp.h: the SOL_RAW option that masks ICMP types.
const ICMP_FILTER: i32 = 1;
/// From linux/icmpv6.h: the equivalent SOL_ICMPV6 option, with a mask of 256 bits.
const ICMPV6_FILTER: i32 = 1;
const SOL_ICMPV6: i32 = 58;
sockopt_impl!(FilterV4, SetOnly, libc::SOL_RAW, ICMP_FILTER, u32);
sockopt_impl!(FilterV6, SetOnly, SOL_ICMPV6, ICMPV6_FILTER, [u32; 8]);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    V4,
    V6,
}

impl Family {
    pub const fn from_address(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The kernel fills in identifier and checksum.
    Unprivileged,
    Raw,
}

#[derive(Debug)]
pub struct Socket {
    /// An ICMP socket. `UdpSocket` is only used to send, receive and close.
    socket: UdpSocket,
    pub family: Family,
    pub kind: Kind,
}

impl Socket {
    /// Opens an unprivileged socket if allowed, otherwise a raw one.
    pub fn open(family: Family) -> Result<Self, Errno> {
        Self::open_as(family, Kind::Unprivileged).or_else(|_| Self::open_as(family, Kind::Raw))
    }

    fn open_as(family: Family, kind: Kind) -> Result<Self, Errno> {
        let (domain, protocol) = match family {
            Family::V4 => (AddressFamily::Inet, SockProtocol::Icmp),
            Family::V6 => (AddressFamily::Inet6, SockProtocol::IcmpV6),
        };
        let socket_type = match kind {
            Kind::Unprivileged => SockType::Datagram,
            Kind::Raw => SockType::Raw,
        };
        let socket = socket(domain, socket_type, SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK, protocol)?;
        setsockopt(&socket, sockopt::RcvBuf, &RECEIVE_BUFFER)?;
        match (kind, family) {
            (Kind::Unprivileged, _) => {}
            (Kind::Raw, Family::V4) => {
                setsockopt(&socket, FilterV4, &!(1 << icmpv4::TYPE_ECHO_REPLY))?;
            }
            (Kind::Raw, Family::V6) => {
                let mut blocked = [u32::MAX; 8];
                blocked[usize::from(icmpv6::TYPE_ECHO_REPLY / 32)] &= !(1 << (icmpv6::TYPE_ECHO_REPLY % 32));
                setsockopt(&socket, FilterV6, &blocked)?;
            }
        }
        Ok(Self { socket: socket.into(), family, kind })
    }

    /// Enlarges the send buffer. Requests to dead targets are charged to the socket while they wait for ARP
    /// or neighbour discovery.
    pub fn reserve(&self, targets: usize) -> Result<(), Errno> {
        let size = targets.saturating_mul(SEND_BUFFER_EACH);
        setsockopt(&self.socket, sockopt::SndBufForce, &size)
            .or_else(|_| setsockopt(&self.socket, sockopt::SndBuf, &size))
    }

    /// Sends a request. If the last one `was_answered`, it confirms the next hop as ping(8) does, so that lost ARP
    /// probes cannot hold up the requests.
    pub fn send(&self, target: &PingTarget, message: &[u8], was_answered: bool) -> io::Result<()> {
        let to: SocketAddr = match target.address {
            IpAddr::V4(v4) => (v4, 0).into(),
            IpAddr::V6(v6) => SocketAddrV6::new(v6, 0, 0, scope(target)?).into(),
        };
        let flags = if was_answered { libc::MSG_CONFIRM } else { 0 };
        SockRef::from(&self.socket).send_to_with_flags(message, &to.into(), flags).map(drop)
    }

    /// Returns the next ICMP message and its sender, or `None` if there is none.
    pub fn receive<'b>(&self, buffer: &'b mut [u8]) -> Option<(SocketAddr, &'b [u8])> {
        let (length, from) = loop {
            match self.socket.recv_from(buffer) {
                Ok(received) => break received,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return None,
            }
        };
        let message = buffer.get(..length)?;
        let message = match (self.kind, self.family) {
            (Kind::Raw, Family::V4) => without_ip_header(message).unwrap_or(&[]),
            (Kind::Raw, Family::V6) | (Kind::Unprivileged, _) => message,
        };
        Some((from, message))
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Returns the interface index of a link-local target, or 0 for other targets. It is looked up each time,
/// because an interface can return with another index.
fn scope(target: &PingTarget) -> Result<u32, Errno> {
    target.interface.as_ref().map_or(Ok(0), |name| nix::net::if_::if_nametoindex(name.as_str()))
}

pub fn is_from(from: SocketAddr, target: &PingTarget) -> bool {
    let index = match from {
        SocketAddr::V4(_) => 0,
        SocketAddr::V6(from) => from.scope_id(),
    };
    from.ip() == target.address && (target.interface.is_none() || scope(target) == Ok(index))
}

#[cfg(test)]
mod tests {
    use super::{Family, Kind, Socket, is_from};
    use std::net::{SocketAddr, SocketAddrV6};
    use std::os::fd::AsFd as _;
    use std::time::Duration;

    use std::fs;
    use std::process::Command;

    use agent_config::settings::PingTarget;
    use agent_kernel::clock;
    use agent_kernel::waker::Waker;
    use nix::sched::{CloneFlags, unshare};

    use crate::heartbeat::ping::packet::{Echo, Identity};

    const LIMIT: Duration = Duration::from_secs(120);

    /// Pings the loopback address and waits for the reply, ignoring foreign ones.
    fn ping_loopback(kind: Kind, family: Family) {
        let socket = Socket::open_as(family, kind).unwrap();
        let address = match family {
            Family::V4 => "127.0.0.1".parse().unwrap(),
            Family::V6 => "::1".parse().unwrap(),
        };
        let target = PingTarget { address, interface: None };
        let identity = Identity { nonce: 7, id: 0x7777 };
        let echo = Echo { group: 1, target: 2, sequence: 3 };
        if let Err(error) = socket.send(&target, &identity.request(address, echo), false) {
            return test_support::skip(format_args!("{address}: {error}"));
        }
        let mut buffer = [0; 128];
        let (waker, until) = (Waker::new().unwrap(), clock::now().after(LIMIT));
        loop {
            assert!(waker.wait([socket.as_fd()], until), "{kind:?} {family:?}: no answer");
            let Some((from, message)) = socket.receive(&mut buffer) else { continue };
            if let Some(reply) = identity.parse_reply(from.ip(), message) {
                assert_eq!(reply, echo);
                assert!(is_from(from, &target));
                return;
            }
        }
    }

    #[test]
    fn raw_and_unprivileged_sockets_receive_replies() {
        if unshare(CloneFlags::CLONE_NEWNET).is_err() {
            return test_support::skip("only root can make a network namespace");
        }
        assert!(Command::new("ip").args(["link", "set", "lo", "up"]).status().unwrap().success());
        fs::write("/proc/sys/net/ipv4/ping_group_range", "0 2147483647").unwrap();
        for kind in [Kind::Raw, Kind::Unprivileged] {
            ping_loopback(kind, Family::V4);
            ping_loopback(kind, Family::V6);
        }
    }

    #[test]
    fn a_link_local_reply_must_match_the_interface() {
        let lo = nix::net::if_::if_nametoindex("lo").unwrap();
        let address = "fe80::1".parse().unwrap();
        let target = PingTarget { address, interface: Some("lo".to_owned()) };
        let from = |scope| SocketAddr::from(SocketAddrV6::new("fe80::1".parse().unwrap(), 0, 0, scope));
        assert!(is_from(from(lo), &target));
        assert!(!is_from(from(lo + 1), &target));
        let gone = PingTarget { interface: Some("no-such-dev0".to_owned()), ..target };
        assert!(!is_from(from(0), &gone));
        let global = PingTarget { address: "fd00::1".parse().unwrap(), interface: None };
        assert!(!is_from(from(0), &global));
    }
}
