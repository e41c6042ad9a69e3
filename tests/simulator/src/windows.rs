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
}
