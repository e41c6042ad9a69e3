//! Network interfaces, addresses, routes, neighbours and sockets.

pub mod address;
pub mod address_claims;
pub mod bgp_socket;
pub mod changes;
pub mod configured_interface;
pub mod datagram;
pub mod endpoint;
pub mod foreign_xdp;
pub mod gateway;
pub mod heartbeat_socket;
pub mod interface;
pub mod link;
pub mod neighbour_probe;
pub mod neighbours;
pub mod next_hop;
pub mod packet;
pub mod probe_socket;
pub mod qdisc;
pub mod router_discovery;
pub mod source_routes;
pub mod syn_probe;
