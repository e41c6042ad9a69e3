//! Tracks the peers: failure detection for nodes and links, their advertised state, and differences in their
//! configuration.

mod config_comparison;
mod gateways;
mod link;
mod loss;
mod paths;
mod peer;
mod round_trip;

pub(crate) use config_comparison::ConfigComparison;
pub(crate) use gateways::Gateways;
pub(crate) use paths::Paths;
pub(crate) use peer::Peer;
#[cfg(test)]
pub(crate) use peer::live_peer;
