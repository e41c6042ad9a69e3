//! Subscribes to netlink notifications about interfaces, addresses and routes.
//!
//! Callers reread the current state after a notification, so a buffer overflow is treated as a change.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd};

use netlink_packet_core::{NetlinkMessage, NetlinkPayload};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{LinkAttribute, LinkFlags};
use netlink_sys::{Socket, SocketAddr};
use nix::errno::Errno;

use crate::net::address::AssignedAddress;
use crate::netlink::message::Message;

/// Large enough for one netlink datagram.
const BUFFER_LEN: usize = 32 * 1024;
/// Maximum number of datagrams read per call.
const DATAGRAMS_MAX: usize = 1024;

pub struct Changes {
    socket: Socket,
    buffer: Box<[u8]>,
}

/// The object that was added, removed or modified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    Interface { index: u32, name: &'a str, is_running: bool },
    Address { index: u32, address: IpAddr },
    DefaultRoute,
}

impl Changes {
    pub fn for_interfaces_and_addresses() -> io::Result<Self> {
        Self::open(libc::RTMGRP_LINK | libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV6_IFADDR)
    }

    pub fn for_addresses() -> io::Result<Self> {
        Self::open(libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV6_IFADDR)
    }

    pub fn for_addresses_and_default_routes() -> io::Result<Self> {
        let addresses = libc::RTMGRP_IPV4_IFADDR | libc::RTMGRP_IPV6_IFADDR;
        Self::open(addresses | libc::RTMGRP_IPV4_ROUTE | libc::RTMGRP_IPV6_ROUTE)
    }

    fn open(groups: i32) -> io::Result<Self> {
        let socket = Socket::new(libc::NETLINK_ROUTE)?;
        socket.bind(&SocketAddr::new(0, groups as u32))?;
        socket.set_nonblocking(true)?;
        Ok(Self { socket, buffer: vec![0; BUFFER_LEN].into_boxed_slice() })
    }

    /// Reads the pending notifications. Returns whether one of them is relevant, or whether any were lost.
    pub fn drain(&mut self, is_relevant: impl Fn(Change<'_>) -> bool) -> bool {
        let mut relevant = false;
        for _ in 0..DATAGRAMS_MAX {
            let length = match self.socket.recv(&mut self.buffer, 0) {
                Ok(length) => length,
                Err(error) if error.raw_os_error() == Some(Errno::ENOBUFS as i32) => {
                    relevant = true;
                    continue;
                }
                Err(_) => break,
            };
            relevant |= any_relevant(self.buffer.get(..length).unwrap_or(&[0]), &is_relevant);
        }
        relevant
    }
}

impl AsFd for Changes {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Returns whether a datagram contains a relevant message. A malformed message counts as relevant.
fn any_relevant(mut rest: &[u8], is_relevant: &impl Fn(Change<'_>) -> bool) -> bool {
    while !rest.is_empty() {
        let message: NetlinkMessage<Message> = match NetlinkMessage::deserialize(rest) {
            Ok(message) if message.header.length > 0 => message,
            Ok(_) | Err(_) => return true,
        };
        // Messages of one datagram start at multiples of four (NLMSG_ALIGN).
        rest = rest.get((message.header.length as usize).next_multiple_of(4)..).unwrap_or(&[]);
        let NetlinkPayload::InnerMessage(Message(message)) = message.payload else { continue };
        let relevant = if let RouteNetlinkMessage::NewLink(link) | RouteNetlinkMessage::DelLink(link) =
            &message
        {
            let name = link.attributes.iter().find_map(|attribute| {
                if let LinkAttribute::IfName(name) = attribute { Some(name.as_str()) } else { None }
            });
            let is_running = link.header.flags.contains(LinkFlags::Running);
            name.is_some_and(|name| {
                is_relevant(Change::Interface { index: link.header.index, name, is_running })
            })
        } else if let RouteNetlinkMessage::NewRoute(route) | RouteNetlinkMessage::DelRoute(route) = &message {
            route.header.destination_prefix_length == 0 && is_relevant(Change::DefaultRoute)
        } else {
            let present = AssignedAddress::from_message(&message);
            present.is_some_and(|AssignedAddress { index, address, .. }| {
                is_relevant(Change::Address { index, address })
            })
        };
        if relevant {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::{Change, Changes, any_relevant};
    use std::process::Command;

    use nix::sched::{CloneFlags, unshare};

    fn ip(args: &[&str]) -> bool {
        Command::new("ip").args(args).status().is_ok_and(|status| status.success())
    }

    #[test]
    fn malformed_message_is_relevant() {
        assert!(any_relevant(&[1, 2, 3], &|_| false));
        assert!(!any_relevant(&[], &|_| true));
    }

    #[test]
    fn lost_notifications_count_as_a_change() {
        if unshare(CloneFlags::CLONE_NEWNET).is_err() {
            test_support::skip("not permitted");
            return;
        }
        let mut changes = Changes::for_addresses().expect("a route socket");
        changes.socket.set_rx_buf_sz(1).expect("the least there is");
        let file = tempfile::NamedTempFile::new().expect("a file");
        let lines: String = (1..200).map(|host| format!("addr add 10.9.0.{host}/32 dev lo\n")).collect();
        std::fs::write(file.path(), lines).expect("written");
        assert!(ip(&["-batch", &file.path().to_string_lossy()]));
        assert!(changes.drain(|_| false), "nothing that was read concerns us");
        assert!(!changes.drain(|_| false), "and it is reported once");
    }

    #[test]
    fn interface_changes_are_reported_by_name() {
        if unshare(CloneFlags::CLONE_NEWNET).is_err() {
            test_support::skip("not permitted");
            return;
        }
        let mut changes = Changes::for_interfaces_and_addresses().expect("a route socket");
        assert!(!changes.drain(|_| true), "nothing has changed");
        let ours = |change: Change<'_>| matches!(change, Change::Interface { name: "watched0", .. });
        if !ip(&["link", "add", "other0", "type", "veth", "peer", "name", "other1"]) {
            test_support::skip("no veth");
            return;
        }
        assert!(!changes.drain(ours), "another interface came");
        assert!(ip(&["link", "set", "other0", "name", "watched0"]));
        assert!(changes.drain(ours), "it got the name");
        assert!(ip(&["link", "del", "watched0"]));
        assert!(changes.drain(ours), "it went");
        assert!(!changes.drain(ours));
    }
}
