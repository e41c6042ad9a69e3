//! Sends and receives the router discovery messages of one interface (RFC 4861, section 6), by which unnumbered
//! BGP peers learn each other's link-local addresses.

use std::io::{self, IoSliceMut};
use std::net::{Ipv6Addr, SocketAddrV6};
use std::num::NonZeroU32;
use std::os::fd::AsRawFd as _;

use etherparse::icmpv6::{TYPE_ROUTER_ADVERTISEMENT, TYPE_ROUTER_SOLICITATION};
use libc::{BPF_ABS, BPF_B, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, SockaddrIn6, recvmsg};
use socket2::{Domain, Protocol, Socket, Type};

use crate::net::address_claims::instruction;
use crate::net::packet::NDP_HOP_LIMIT;

const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const ALL_ROUTERS: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 2);
/// Section 4.1. The kernel fills in the checksum.
const SOLICITATION: [u8; 8] = [TYPE_ROUTER_SOLICITATION, 0, 0, 0, 0, 0, 0, 0];
/// Section 4.2. With a router lifetime of 0 and no options, no host gets a route or an address from it.
const ADVERTISEMENT: [u8; 16] = [TYPE_ROUTER_ADVERTISEMENT, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
/// Maximum number of advertisements read at a time. The rest stay queued.
const BATCH_MAX: usize = 256;

#[derive(Debug)]
pub struct DiscoverySocket {
    socket: Socket,
    index: u32,
}

impl DiscoverySocket {
    /// Opens a non-blocking socket on the interface with this index. Needs `CAP_NET_RAW`.
    pub fn open(index: u32) -> io::Result<Self> {
        let socket = Socket::new(Domain::IPV6, Type::RAW.nonblocking(), Some(Protocol::ICMPV6))?;
        socket.attach_filter(&[
            instruction(BPF_LD | BPF_B | BPF_ABS, 0, 0, 0),
            instruction(BPF_JMP | BPF_JEQ, 1, 0, TYPE_ROUTER_ADVERTISEMENT.into()),
            instruction(BPF_RET, 0, 0, 0),
            instruction(BPF_RET, 0, 0, u32::MAX),
        ])?;
        socket.bind_device_by_index_v6(NonZeroU32::new(index))?;
        socket.set_multicast_hops_v6(NDP_HOP_LIMIT.into())?;
        socket.set_multicast_loop_v6(false)?;
        socket.set_recv_hoplimit_v6(true)?;
        Ok(Self { socket, index })
    }

    pub const fn index(&self) -> u32 {
        self.index
    }

    pub fn advertise(&self) -> io::Result<()> {
        self.send(&ADVERTISEMENT, ALL_NODES)
    }

    pub fn solicit(&self) -> io::Result<()> {
        self.send(&SOLICITATION, ALL_ROUTERS)
    }

    fn send(&self, message: &[u8], group: Ipv6Addr) -> io::Result<()> {
        self.socket.send_to(message, &SocketAddrV6::new(group, 0, 0, self.index).into()).map(drop)
    }

    /// Reads the pending advertisements, and returns the sender of the last valid one.
    pub fn last_advertiser(&self) -> Option<Ipv6Addr> {
        (0..BATCH_MAX).map_while(|_| self.receive().ok()).flatten().last()
    }

    /// Returns the sender of the next message, if that is a valid advertisement (section 6.1.2).
    fn receive(&self) -> nix::Result<Option<Ipv6Addr>> {
        let mut header = [0; ADVERTISEMENT.len()];
        let mut parts = [IoSliceMut::new(&mut header)];
        let mut control = nix::cmsg_space!(libc::c_int);
        let received = recvmsg::<SockaddrIn6>(
            self.socket.as_raw_fd(),
            &mut parts,
            Some(&mut control),
            MsgFlags::empty(),
        )?;
        let unforwarded = ControlMessageOwned::Ipv6HopLimit(NDP_HOP_LIMIT.into());
        let is_unforwarded = received.cmsgs()?.any(|message| message == unforwarded);
        let is_complete = received.bytes == ADVERTISEMENT.len();
        // Until it was bound, the socket received from all interfaces. Only a link-local sender has a scope.
        let sender = received.address.filter(|sender| sender.scope_id() == self.index);
        let is_valid = is_unforwarded && is_complete && header.starts_with(&[TYPE_ROUTER_ADVERTISEMENT, 0]);
        Ok(sender.map(|sender| sender.ip()).filter(|_| is_valid))
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd as _;
    use std::process::Command;

    use nix::net::if_::if_nametoindex;
    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
    use nix::sched::{CloneFlags, unshare};

    use super::*;

    fn ip(command: &str) -> bool {
        Command::new("ip").args(command.split(' ')).status().is_ok_and(|status| status.success())
    }

    #[test]
    fn only_a_valid_advertisement_reveals_the_router() {
        if unshare(CloneFlags::CLONE_NEWNET).is_err() || !ip("link add eth1 type veth peer name eth2") {
            test_support::skip("not permitted, or no veth");
            return;
        }
        // The end that comes up last can send at once.
        let [node, router] = [1, 2].map(|host| {
            assert!(ip(&format!("link set eth{host} addrgenmode none")));
            assert!(ip(&format!("link set eth{host} up")));
            assert!(ip(&format!("addr add fe80::{host}/64 dev eth{host} nodad")));
            DiscoverySocket::open(if_nametoindex(format!("eth{host}").as_str()).unwrap()).unwrap()
        });
        let mut other_code = ADVERTISEMENT;
        other_code[1] = 1;
        for (message, hop_limit, expected) in [
            (&ADVERTISEMENT[..], 255, "fe80::2"),
            (&ADVERTISEMENT, 254, ""),
            (&ADVERTISEMENT[..8], 255, ""),
            (&other_code, 255, ""),
        ] {
            router.socket.set_multicast_hops_v6(hop_limit).unwrap();
            router.send(message, ALL_NODES).unwrap();
            let mut readable = [PollFd::new(node.socket.as_fd(), PollFlags::POLLIN)];
            assert_eq!(poll(&mut readable, PollTimeout::from(u16::MAX)), Ok(1));
            assert_eq!(node.last_advertiser(), expected.parse().ok(), "{message:?} {hop_limit}");
        }
        assert_eq!(router.last_advertiser(), None, "it received its own message");
    }
}
