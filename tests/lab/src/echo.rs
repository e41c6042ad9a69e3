//! A UDP echo server for each node, which answers every probe with the node's number.
//!
//! It binds to the virtual IP with `IP_FREEBIND`, so it runs before the node has the address, and answers
//! from that address.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use nix::sys::socket::{
    AddressFamily, SockFlag, SockType, SockaddrStorage, bind, setsockopt, socket, sockopt,
};

use super::netns::Netns;
use super::worker::{Stop, Workers};

pub const PORT: u16 = 7007;
/// Size of a probe, which consists of its number. An answer adds the number of the node.
pub const PROBE_LEN: usize = 8;
pub const ANSWER_LEN: usize = PROBE_LEN + 1;
/// Interval at which the thread checks whether it should stop.
const STOP_POLL: Duration = Duration::from_millis(50);
/// Below the agent, and above all normal threads.
const PRIORITY: i32 = 45;

#[derive(Debug)]
pub struct Echo {
    answered: Arc<AtomicU64>,
    _workers: Workers,
}

impl Echo {
    pub fn start(netns: &Netns, node: u8, address: IpAddr) -> Result<Self> {
        let family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
        let socket = netns.run(|| {
            let socket = socket(family, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None)?;
            setsockopt(&socket, sockopt::IpFreebind, &true)?;
            bind(socket.as_raw_fd(), &SockaddrStorage::from(service(address)))
                .context("cannot bind the echo service")?;
            Ok(UdpSocket::from(socket))
        })?;
        socket.set_read_timeout(Some(STOP_POLL))?;
        let (answered, mut workers) = (Arc::<AtomicU64>::default(), Workers::default());
        let counted = Arc::clone(&answered);
        workers.start("echo", PRIORITY, move |stop| serve(&socket, node, &counted, stop))?;
        Ok(Self { answered, _workers: workers })
    }

    pub fn answered(&self) -> u64 {
        self.answered.load(Ordering::Relaxed)
    }
}

fn serve(socket: &UdpSocket, node: u8, answered: &AtomicU64, stop: &Stop) {
    let mut answer = [0; ANSWER_LEN];
    while !stop.is_set() {
        let Ok((PROBE_LEN, from)) = socket.recv_from(&mut answer) else { continue };
        answer[PROBE_LEN] = node;
        // The address may have been removed since. The client then gets no answer, as it should.
        if socket.send_to(&answer, from).is_ok() {
            answered.fetch_add(1, Ordering::Relaxed);
        }
    }
}

pub fn service(address: IpAddr) -> SocketAddr {
    SocketAddr::new(address, PORT)
}
