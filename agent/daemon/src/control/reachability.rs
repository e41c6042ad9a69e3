//! Probes the virtual IPs as a client would, since a holder cannot detect a duplicate address or the effect
//! of its own firewall.
//!
//! ```text
//! schedule   starts each round of probes on a thread, and collects the results
//! targets    selects the addresses and ports
//! prober     sends ARP, NDP and TCP probes
//! echo       pings routed virtual IPs
//! routes     measures when a routed virtual IP reaches its new holder
//! results    reports the probes that fail several times in a row
//! suspicion  decides on the holder whether they mean an outage
//! ```

mod echo;
mod prober;
pub mod results;
mod routes;
pub(super) mod schedule;
pub mod suspicion;
mod targets;
