//! Records the faults of services and devices that last for a time.

use super::packet::{GROUPS, NODES};

/// The true time at which each fault ends.
#[derive(Debug, Default)]
pub(super) struct Windows {
    /// By node and group, and whether a start fails instead of hanging.
    pub(super) services_hang: [[(u64, bool); GROUPS]; NODES],
    /// By the node to fence, and whether its power is cut all the same.
    pub(super) fencing_fails: [(u64, bool); NODES],
    /// By group, and the node whose name it uses.
    pub(super) archiver: [(u64, u8); GROUPS],
    pub(super) etcd_down: u64,
    /// By node: whether its service is broken, and whether its minor check fails.
    pub(super) broken_services: [bool; NODES],
    pub(super) minor_faults: [bool; NODES],
    /// By node: the ping groups behind the gateway that ignore it.
    pub(super) lost_pings: [u8; NODES],
}
