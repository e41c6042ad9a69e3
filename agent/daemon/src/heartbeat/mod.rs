//! Sends and receives heartbeats. Contains the realtime thread, which runs `agent_core`, and the network links,
//! serial lines, ping groups and gateway probes that supply it with liveness information.

pub mod gateways;
pub mod helper;
pub mod links;
pub mod net;
pub mod ping;
pub mod rt;
pub mod serial;
