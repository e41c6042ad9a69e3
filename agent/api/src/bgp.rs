//! The status of a node's BGP sessions.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::states::{SessionState, Word};
use crate::time::millis;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SessionStatus {
    /// The router's address, or its interface if it is unnumbered, with its port unless that is 179.
    pub router: String,
    pub state: Word<SessionState>,
    /// The router's AS number; `null` unless the session is established.
    #[serde(rename = "as")]
    pub asn: Option<u32>,
    /// The age of the session; `null` unless it is established.
    #[serde(rename = "uptime_ms", with = "millis")]
    pub uptime: Option<Duration>,
    /// The negotiated hold time; `null` unless the session is established.
    #[serde(rename = "hold_time_ms", with = "millis")]
    pub hold_time: Option<Duration>,
    /// The address families that can be announced now: `ipv4` and `ipv6`.
    pub families: Vec<String>,
    /// The next hop for each of `families`.
    pub next_hops: Vec<String>,
    /// The announced routes.
    pub routes: Vec<RouteStatus>,
    /// How often the session was established. A restart or reload that keeps it does not change the number.
    pub established_count: u64,
    /// Why the session is down or unusable.
    pub error: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteStatus {
    pub address: String,
    /// The route's preference: 0, or more while routers may still have a route to a previous holder.
    pub bid: u8,
}
