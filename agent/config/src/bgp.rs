//! The settings of `[bgp]`, as they apply to this node.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

/// RFC 4271, section 2.
pub const DEFAULT_PORT: u16 = 179;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BgpSettings {
    /// This node's AS number.
    pub asn: u32,
    pub router_id: Ipv4Addr,
    /// This node's routers. A witness has none.
    pub routers: Vec<RouterSettings>,
    /// The proposed hold time. A router may choose a shorter one.
    pub hold_time: Duration,
    /// Time for which a holder outbids a route whose withdrawal is not confirmed.
    pub bid_time: Duration,
    /// Time for which a holder keeps a group that it cannot announce.
    pub grace: Duration,
    /// Number of AS path hops by which a new holder's route is shorter than the previous holder's.
    pub prepend: u8,
    /// RFC 1997.
    pub communities: Vec<u32>,
    /// RFC 8092.
    pub large_communities: Vec<[u32; 3]>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RouterSettings {
    pub address: IpAddr,
    /// Only for a link-local address.
    pub interface: Option<String>,
    pub port: u16,
    /// The expected AS number, or `None` to accept any.
    pub asn: Option<u32>,
    /// The local address of the session, or `None` to let the kernel choose.
    pub source: Option<IpAddr>,
    /// At most one for each address family.
    pub next_hops: Vec<IpAddr>,
    /// The file with the TCP-MD5 password (RFC 2385).
    pub password_file: Option<PathBuf>,
}

/// Formats the router's name in `status`, events and metrics.
impl fmt::Display for RouterSettings {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { address, port, .. } = *self;
        match (&self.interface, port) {
            (None, DEFAULT_PORT) => write!(out, "{address}"),
            (None, _) => write!(out, "{}", SocketAddr::new(address, port)),
            (Some(interface), DEFAULT_PORT) => write!(out, "{address}%{interface}"),
            (Some(interface), _) => write!(out, "[{address}%{interface}]:{port}"),
        }
    }
}
