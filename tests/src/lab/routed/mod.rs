//! A routed network: one rack per node, each with a top-of-rack router, and a spine. The routers run BIRD or
//! FRR with ECMP.
//!
//! | subnet | hosts |
//! |---|---|
//! | rack R, from 1: `10.R.0.0/24`, `fd00:R::/64` | 1 router, 2 node, 3 client, 4 observer, 5 second router |
//! | uplink U: `10.0.U.0/24`, `fd00:0:U::/64` | 1 spine, 2 router. U is R, or 100 + R for a second router |
//! | behind the spine: `10.0.0.0/24`, `fd00::/64` | 1 spine, 2 client |
//!
//! A node's second uplink is in rack 10 + R. The spine has AS 65000, and the other routers 65000 + U.

mod config;
pub mod daemon;
mod fabric;
mod racks;
mod router;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub use self::config::{Routing, for_rack, guide_block, node_address, section_block};
pub use self::fabric::{Fabric, add_host, disconnect, reconnect, reset_node};
pub use self::racks::{Fault, Racks, scenario};
pub use self::router::{Router, Software};

pub const VIP: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 10));
pub const VIP_6: IpAddr = IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0x10));
