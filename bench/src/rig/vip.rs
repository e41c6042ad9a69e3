//! Moves the virtual IP for software that does not manage one. A waiting `ip` process adds the address, and a
//! packet socket sends the gratuitous ARP. That takes well under a millisecond, as it would in the software's
//! own process.

use std::io::Write as _;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::process::{Child, Stdio};

use agent_tests::lab::capture::packet_socket;
use agent_tests::lab::network::{Network, Port};
use anyhow::{Context as _, Result};
use nix::sys::socket::{MsgFlags, send};

use super::VIP;
use super::daemon::LogEvent;

pub(super) struct VipMover {
    nodes: [Node; 2],
    /// The node that keeps the virtual IP when both are alive.
    pub holder: usize,
    /// The log event on which a node takes the virtual IP.
    trigger: LogEvent,
}

struct Node {
    ip: Child,
    socket: OwnedFd,
    garp: Vec<u8>,
}

impl VipMover {
    pub(super) fn new(network: &Network, trigger: LogEvent) -> Result<Self> {
        Ok(Self { nodes: [Node::new(network, 0)?, Node::new(network, 1)?], holder: 0, trigger })
    }

    /// Handles a log event of `node`. When both nodes are alive, the one that took the virtual IP last
    /// repeats its gratuitous ARP, and the other one releases it.
    pub(super) fn handle_event(&mut self, node: usize, event: LogEvent) -> Result<()> {
        if event == self.trigger {
            self.holder = node;
            self.take(node)
        } else if event != LogEvent::Alive {
            Ok(())
        } else if self.holder == node {
            self.take(node)
        } else {
            self.nodes[node].ip("del")
        }
    }

    pub(super) fn take(&mut self, node: usize) -> Result<()> {
        let node = &mut self.nodes[node];
        node.ip("replace")?;
        send(node.socket.as_raw_fd(), &node.garp, MsgFlags::empty())
            .context("cannot send the gratuitous ARP")?;
        Ok(())
    }
}

impl Node {
    fn new(network: &Network, host: usize) -> Result<Self> {
        let (_, mac) = network.interface(Port { host, bridge: 0 })?;
        let mac = mac.split(':').map(|byte| u8::from_str_radix(byte, 16)).collect::<Result<Vec<_>, _>>()?;
        let host = network.host(host)?;
        let mut ip = host.command("ip");
        ip.args(["-force", "-batch", "-"]).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let socket = host.run(|| packet_socket("eth0"))?;
        Ok(Self { ip: ip.spawn().context("cannot run ip")?, socket, garp: gratuitous_arp(&mac) })
    }

    fn ip(&mut self, what: &str) -> Result<()> {
        let input = self.ip.stdin.as_mut().context("ip has no standard input")?;
        writeln!(input, "addr {what} {VIP}/24 dev eth0").context("ip has exited")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.ip.kill();
        let _ = self.ip.wait();
    }
}

/// Returns the virtual IP of a group. The first one has [`VIP`].
pub fn group_vip(group: u8) -> Ipv4Addr {
    Ipv4Addr::from_bits(VIP.to_bits() + u32::from(group))
}

/// Gratuitous ARP (RFC 5227, section 3).
fn gratuitous_arp(mac: &[u8]) -> Vec<u8> {
    let address = VIP.octets();
    let arp: [&[u8]; 8] =
        [&[0xff; 6], mac, &[8, 6, 0, 1, 8, 0, 6, 4, 0, 1], mac, &address, &[0; 6], &address, &[0; 18]];
    arp.concat()
}
