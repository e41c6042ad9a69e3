//! Plays the roles of IPVS direct routing: director, real server and client. The guest has no ipvsadm, so the
//! director uses the socket options of `linux/ip_vs.h`.

use std::fs;
use std::io::{self, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::AsRawFd as _;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use nix::errno::Errno;

use crate::lab::network::datagram_socket;
use crate::vm::config::{Node, VIP};

const PORT: u16 = 80;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const IP_VS_BASE_CTL: i32 = 64 + 1024 + 64;
const IP_VS_SO_SET_ADD: i32 = IP_VS_BASE_CTL + 2;
const IP_VS_SO_SET_ADDDEST: i32 = IP_VS_BASE_CTL + 7;
const IP_VS_CONN_F_DROUTE: u32 = 3;

/// `struct ip_vs_service_user`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Service {
    protocol: u16,
    addr: u32,
    port: u16,
    fwmark: u32,
    sched_name: [u8; 16],
    flags: u32,
    timeout: u32,
    netmask: u32,
}

/// `struct ip_vs_dest_user`, after its service.
#[repr(C)]
struct Destination {
    service: Service,
    addr: u32,
    port: u16,
    conn_flags: u32,
    weight: i32,
    thresholds: [u32; 2],
}

/// Sends the virtual IP's connections to both nodes in turn.
pub(super) fn balance() -> Result<()> {
    let port = PORT.to_be();
    let mut service = Service {
        protocol: libc::IPPROTO_TCP as u16,
        addr: VIP.to_bits().to_be(),
        port,
        ..Service::default()
    };
    service.sched_name[..2].copy_from_slice(b"rr");
    set(IP_VS_SO_SET_ADD, &service)?;
    for node in Node::BOTH {
        let addr = node.address().to_bits().to_be();
        let destination = Destination {
            service,
            addr,
            port,
            conn_flags: IP_VS_CONN_F_DROUTE,
            weight: 1,
            thresholds: [0; 2],
        };
        set(IP_VS_SO_SET_ADDDEST, &destination)?;
    }
    Ok(())
}

fn set<T>(option: i32, value: &T) -> Result<()> {
    let socket = datagram_socket()?;
    let length = u32::try_from(size_of::<T>())?;
    // SAFETY: the kernel only reads the `length` bytes of `value`.
    let result = unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_IP, option, (&raw const *value).cast(), length)
    };
    Errno::result(result).map(drop).context("cannot configure IPVS")
}

/// Starts a server that answers with the host's name, and keeps the addresses of `lo` out of ARP.
pub(super) fn serve() -> Result<()> {
    fs::write("/proc/sys/net/ipv4/conf/all/arp_ignore", "1")?;
    fs::write("/proc/sys/net/ipv4/conf/all/arp_announce", "2")?;
    let name = nix::unistd::gethostname()?;
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT))?;
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            // The client reports a failure.
            let _ = client.write_all(name.as_encoded_bytes());
        }
    });
    Ok(())
}

/// Returns the name of the server that answers at the virtual IP, if any.
pub(super) fn connect() -> Option<String> {
    TcpStream::connect_timeout(&(VIP, PORT).into(), CONNECT_TIMEOUT).and_then(io::read_to_string).ok()
}
