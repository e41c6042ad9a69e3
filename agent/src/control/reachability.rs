//! Probes the virtual IPs as a client would, since a holder cannot see a duplicate address or its own firewall.
//!
//! ```text
//! schedule   starts each round of probes on a thread, and collects the results
//! targets    chooses the addresses and ports
//! prober     sends ARP, NDP and TCP probes
//! findings   reports what fails several times in a row
//! ```

pub mod findings;
mod prober;
pub(super) mod schedule;
mod targets;
