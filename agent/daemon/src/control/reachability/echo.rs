//! Pings a routed virtual IP, which ARP and NDP cannot reach. The reply proves what BGP does not report: that
//! the routers use the route, and that the holder has a route back.

use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::time::Duration;

use agent_config::settings::PingTarget;
use agent_kernel::clock;
use agent_kernel::waker::Waker;

use crate::heartbeat::ping::packet::{Echo, Identity};
use crate::heartbeat::ping::socket::{Family, Socket};

/// Enough for a reply with the longest IPv4 header.
const BUFFER_LEN: usize = 128;

/// Returns whether the address answers an echo request. An error is a local failure, such as a missing route.
pub(super) fn is_answered(address: IpAddr, timeout: Duration) -> io::Result<bool> {
    let socket = Socket::open(Family::from_address(address))?;
    let nonce = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
    let identity = Identity { nonce, id: nonce as u16 };
    let request = identity.request(address, Echo { group: 0, target: 0, sequence: 0 });
    socket.send(&PingTarget { address, interface: None }, &request, false)?;
    let waker = Waker::new()?;
    let deadline = clock::now().after(timeout);
    let mut buffer = [0; BUFFER_LEN];
    while clock::now() < deadline {
        waker.wait([socket.as_fd()], deadline);
        if let Some((from, message)) = socket.receive(&mut buffer)
            && identity.parse_reply(from.ip(), message).is_some()
        {
            return Ok(true);
        }
    }
    Ok(false)
}
