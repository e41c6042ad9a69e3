//! The settings of `[bgp]`, as they apply to this node.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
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
    /// `None` for unnumbered peering, which learns the address on `interface`.
    pub address: Option<IpAddr>,
    /// Only for a link-local address, and for unnumbered peering.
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
        let parts = self.address.map(|address| address.to_string()).into_iter().chain(self.interface.clone());
        let host = parts.collect::<Vec<_>>().join("%");
        match (self.address, self.port) {
            (_, DEFAULT_PORT) => write!(out, "{host}"),
            (Some(IpAddr::V6(_)), port) => write!(out, "[{host}]:{port}"),
            (Some(IpAddr::V4(_)) | None, port) => write!(out, "{host}:{port}"),
        }
    }
}
