//! The UDP socket for heartbeats, bound to an interface, a port and, for unicast, this node's address.
//!
//! Links with the same binding share a socket. It receives the frames that no eBPF program has consumed.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::os::fd::{AsFd, BorrowedFd};

use nix::errno::Errno;
use nix::sys::socket::{setsockopt, sockopt};
use socket2::{Domain, InterfaceIndexOrAddress, SockAddr, SockFilter, Socket, Type};
use tracing::warn;

/// Queueing priority of heartbeats (pfifo_fast's first band; `TC_PRIO_INTERACTIVE`).
const PRIORITY: u32 = 6;
/// Class selector 6, network control (RFC 2474), as the whole byte.
const TRAFFIC_CLASS: u32 = 0xc0;
/// `SO_RCVBUF`, in bytes as the kernel accounts them.
const RECEIVE_BUFFER: usize = 256 * 1024;
/// `SO_SNDBUF`, which the kernel doubles. That leaves room beyond the full queue of one unresolved neighbour
/// (`unres_qlen_bytes`, 208 KiB).
const SEND_BUFFER: usize = 256 * 1024;

/// The interface, address and port that a socket binds to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BindAddress {
    /// `None` to send and receive on every interface.
    pub interface: Option<String>,
    pub index: u32,
    /// This node's address for unicast; unspecified for broadcast and multicast.
    pub local: IpAddr,
    pub port: u16,
}

/// A failed step in setting up a socket.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{step}: {errno}{}", remedy(*errno))]
pub struct SocketSetupError {
    step: &'static str,
    #[source]
    errno: Errno,
}

impl SocketSetupError {
    /// Returns whether the cause is missing privileges.
    pub fn is_denied(&self) -> bool {
        self.errno == Errno::EPERM || self.errno == Errno::EACCES
    }
}

fn remedy(errno: Errno) -> &'static str {
    if errno == Errno::EADDRINUSE {
        " (another process has the address and port; is another agent running?)"
    } else if errno == Errno::EACCES || errno == Errno::EPERM {
        " (run it as root, or give it CAP_NET_BIND_SERVICE and CAP_NET_RAW)"
    } else if errno == Errno::ENODEV {
        " (the interface is gone)"
    } else {
        ""
    }
}

fn failed(step: &'static str) -> impl Fn(io::Error) -> SocketSetupError {
    move |error| SocketSetupError { step, errno: Errno::from_raw(error.raw_os_error().unwrap_or(0)) }
}

pub struct HeartbeatSocket {
    socket: Socket,
    index: u32,
}

impl HeartbeatSocket {
    /// Opens the socket. Unless `receives` is set, a filter drops all incoming datagrams. Set `shared` if
    /// `binding` overlaps with another socket of this agent.
    pub fn open(binding: &BindAddress, receives: bool, shared: bool) -> Result<Self, SocketSetupError> {
        Self::bind(unbound(binding, receives, shared)?, binding)
    }

    /// Opens a send-only socket with the same address and port as this one, which is bound to `binding`.
    ///
    /// A frame is charged to its socket while it waits for ARP or neighbour discovery. Frames for a peer that
    /// is down therefore fill the send buffer, so each peer needs its own socket.
    pub fn open_sender(&self, binding: &BindAddress, shared: bool) -> Result<Self, SocketSetupError> {
        let sender = unbound(binding, false, shared)?;
        // This socket was bound without the option, so no other process has the port.
        self.socket.set_reuse_port(true).map_err(failed("SO_REUSEPORT"))?;
        sender.set_reuse_port(true).map_err(failed("SO_REUSEPORT"))?;
        let sender = Self::bind(sender, binding)?;
        deliver_to_first(&self.socket).map_err(failed("SO_ATTACH_REUSEPORT_CBPF"))?;
        Ok(sender)
    }

    /// Opens a socket that receives what arrives for this one's address and port on any other interface. Open the senders first.
    pub fn open_catch_all(&self, binding: &BindAddress) -> Result<Self, SocketSetupError> {
        let binding = BindAddress { interface: None, ..binding.clone() };
        let socket = unbound(&binding, true, false)?;
        self.socket.set_reuse_port(true).map_err(failed("SO_REUSEPORT"))?;
        socket.set_reuse_port(true).map_err(failed("SO_REUSEPORT"))?;
        let catch_all = Self::bind(socket, &binding)?;
        // The kernel's lookup stops at the first match with `SO_REUSEPORT`, even if a socket bound to the
        // interface matches better.
        catch_all.socket.set_reuse_port(false).map_err(failed("SO_REUSEPORT"))?;
        Ok(catch_all)
    }

    fn bind(socket: Socket, binding: &BindAddress) -> Result<Self, SocketSetupError> {
        let local = socket_address(binding.local, binding.port, binding.index);
        socket.bind(&local).map_err(failed("binding to address and port"))?;
        Ok(Self { socket, index: binding.index })
    }

    /// Joins a multicast group, sets the TTL, and disables multicast loopback.
    pub fn join(&self, group: IpAddr, source: Option<Ipv4Addr>, ttl: u8) -> Result<(), SocketSetupError> {
        self.configure_multicast(group, source, ttl.into()).map_err(failed("joining the group"))
    }

    fn configure_multicast(&self, group: IpAddr, source: Option<Ipv4Addr>, ttl: u32) -> io::Result<()> {
        let socket = &self.socket;
        match group {
            IpAddr::V4(v4) => {
                socket.join_multicast_v4_n(&v4, &InterfaceIndexOrAddress::Index(self.index))?;
                source.map_or(Ok(()), |source| socket.set_multicast_if_v4(&source))?;
                socket.set_multicast_loop_v4(false)?;
                socket.set_multicast_ttl_v4(ttl)
            }
            IpAddr::V6(v6) => {
                socket.join_multicast_v6(&v6, self.index)?;
                socket.set_multicast_loop_v6(false)?;
                socket.set_multicast_hops_v6(ttl)
            }
        }
    }

    /// Lowers the priority of a socket that sends other traffic, so that heartbeats leave first.
    pub fn yield_to_heartbeats(&self) -> Result<(), SocketSetupError> {
        self.socket.set_priority(0).map_err(failed("setting options"))
    }

    /// Sends one frame without blocking. The kernel queues it if the neighbour is not resolved yet.
    pub fn send(&self, frame: &[u8], to: &SockAddr) -> io::Result<()> {
        self.socket.send_to(frame, to).map(drop)
    }

    /// Like [`Self::send`], and confirms that the next hop is reachable (RFC 4861, section 7.3.1). Otherwise the
    /// kernel probes it periodically, and after three lost probes holds all frames until one succeeds.
    pub fn send_confirmed(&self, frame: &[u8], to: &SockAddr) -> io::Result<()> {
        self.socket.send_to_with_flags(frame, to, libc::MSG_CONFIRM).map(drop)
    }
}

impl AsFd for HeartbeatSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Builds a socket address. Link-local and multicast IPv6 addresses get `index` as their scope ID.
pub fn socket_address(address: IpAddr, port: u16, index: u32) -> SockAddr {
    match address {
        IpAddr::V6(v6) if v6.is_unicast_link_local() || v6.is_multicast() => {
            SocketAddrV6::new(v6, port, 0, index).into()
        }
        IpAddr::V4(_) | IpAddr::V6(_) => SocketAddr::new(address, port).into(),
    }
}

/// Returns the unspecified address of the same family.
pub const fn unspecified(like: IpAddr) -> IpAddr {
    match like {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    }
}

fn unbound(binding: &BindAddress, receives: bool, shared: bool) -> Result<Socket, SocketSetupError> {
    let domain = Domain::for_address(SocketAddr::new(binding.local, binding.port));
    let socket = Socket::new(domain, Type::DGRAM, None).map_err(failed("socket"))?;
    socket.set_nonblocking(true).map_err(failed("socket"))?;
    if receives {
        prepare_receiving(&socket, binding.local).map_err(failed("enabling timestamps"))?;
    } else {
        socket.attach_filter(&[instruction(BPF_RETURN, 0, 0)]).map_err(failed("SO_ATTACH_FILTER"))?;
    }
    prepare_sending(&socket, binding.local).map_err(failed("setting options"))?;
    if let Some(interface) = &binding.interface {
        socket.bind_device(Some(interface.as_bytes())).map_err(failed("binding to the interface"))?;
    }
    verify_marking(&socket, binding.local).map_err(failed("reading back priority and traffic class"))?;
    if shared {
        socket.set_reuse_address(true).map_err(failed("SO_REUSEADDR"))?;
    }
    Ok(socket)
}

/// Gives every datagram for a port to the socket that was bound first. By default, `SO_REUSEPORT` spreads them over all (socket(7)).
fn deliver_to_first(socket: &Socket) -> io::Result<()> {
    let mut first = libc::sock_filter { code: BPF_RETURN, jt: 0, jf: 0, k: 0 };
    let program = libc::sock_fprog { len: 1, filter: &raw mut first };
    Ok(setsockopt(socket, sockopt::AttachReusePortCbpf, &program)?)
}

fn prepare_sending(socket: &Socket, local: IpAddr) -> io::Result<()> {
    socket.set_send_buffer_size(SEND_BUFFER)?;
    socket.set_broadcast(true)?;
    // `IP_FREEBIND`, because the address may appear after the agent starts (boot order, duplicate address
    // detection).
    match local {
        IpAddr::V4(_) => {
            socket.set_tos_v4(TRAFFIC_CLASS)?;
            socket.set_freebind_v4(true)?;
        }
        IpAddr::V6(_) => {
            socket.set_tclass_v6(TRAFFIC_CLASS)?;
            socket.set_only_v6(true)?;
            socket.set_freebind_v6(true)?;
        }
    }
    // Last, because `IP_TOS` overwrites the priority (`__ip_sock_set_tos`).
    socket.set_priority(PRIORITY)
}

/// Reads back the priority and traffic class: one option can reset another, and a cgroup BPF program can
/// rewrite any.
fn verify_marking(socket: &Socket, local: IpAddr) -> io::Result<()> {
    let class = if local.is_ipv4() { socket.tos_v4()? } else { socket.tclass_v6()? };
    let priority = socket.priority()?;
    if (class, priority) != (TRAFFIC_CLASS, PRIORITY) {
        warn!(
            "heartbeats leave with priority {priority} and traffic class {class:#x}, so bulk traffic may delay them"
        );
    }
    Ok(())
}

fn prepare_receiving(socket: &Socket, local: IpAddr) -> io::Result<()> {
    // The kernel loops this node's own broadcasts back to every socket of the port: they would wake the agent for nothing.
    socket.attach_filter(&[
        instruction(BPF_LOAD_WORD, 0, (libc::SKF_AD_OFF + libc::SKF_AD_PKTTYPE) as u32),
        instruction(BPF_JUMP_UNLESS, 1, u32::from(libc::PACKET_LOOPBACK)),
        instruction(BPF_RETURN, 0, 0),
        instruction(BPF_RETURN, 0, u32::MAX),
    ])?;
    socket.set_recv_buffer_size(RECEIVE_BUFFER)?;
    setsockopt(socket, sockopt::ReceiveTimestampns, &true)?;
    match local {
        IpAddr::V4(_) => setsockopt(socket, sockopt::Ipv4PacketInfo, &true)?,
        IpAddr::V6(_) => setsockopt(socket, sockopt::Ipv6RecvPacketInfo, &true)?,
    }
    Ok(())
}

/// BPF_RET | BPF_K: keep that many bytes of the packet, none to drop it.
const BPF_RETURN: u16 = 0x06;
/// BPF_LD | BPF_W | BPF_ABS.
const BPF_LOAD_WORD: u16 = 0x20;
/// BPF_JMP | BPF_JEQ | BPF_K: skip when it is not equal.
const BPF_JUMP_UNLESS: u16 = 0x15;

const fn instruction(code: u16, skip: u8, k: u32) -> SockFilter {
    SockFilter::new(code, 0, skip, k)
}

#[cfg(test)]
mod tests {
    use super::{BindAddress, HeartbeatSocket, socket_address};
    use std::net::{IpAddr, Ipv4Addr};

    use nix::errno::Errno;

    #[test]
    fn link_local_addresses_carry_the_interface() {
        let scope = |text: &str| {
            let address = socket_address(text.parse().expect("an address"), 694, 7);
            address.as_socket_ipv6().map(|v6| v6.scope_id())
        };
        assert_eq!((scope("fe80::1"), scope("2001:db8::1")), (Some(7), Some(0)));
    }

    #[test]
    fn second_agent_on_the_same_address_and_port_gets_an_error() {
        let index = crate::net::interface::look_up("lo").expect("interfaces").map_or(1, |lo| lo.index);
        let binding = BindAddress {
            interface: Some("lo".to_owned()),
            index,
            local: IpAddr::V4(Ipv4Addr::LOCALHOST),
            port: 46_941,
        };
        let first = HeartbeatSocket::open(&binding, false, false).expect("a free port");
        let sender = first.open_sender(&binding, false).expect("the same agent may share the port");
        let second = HeartbeatSocket::open(&binding, false, false).err().expect("taken");
        assert_eq!(second.errno, Errno::EADDRINUSE);
        assert!(second.to_string().contains("another agent"), "{second}");
        drop((first, sender));
        HeartbeatSocket::open(&binding, false, false).expect("free again");
    }
}
