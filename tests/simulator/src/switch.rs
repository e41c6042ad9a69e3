//! Holds the state of the clients' switches, which `lan` operates.

use agent_core::Instant;
use agent_core::gateway::GatewayMonitor;

use super::packet::{GROUPS, NODES};
use super::plan::SWITCHES;

#[derive(Debug, Default)]
pub(super) struct Lan {
    pub(super) ports: [Port; NODES],
    /// The loss at the gateway's port, and the loss that follows the holder, in permille.
    pub(super) gateway_loss: u64,
    pub(super) holder_loss: Option<u64>,
    /// By switch: whether its trunk to the next one is broken.
    pub(super) broken_trunks: [bool; SWITCHES as usize],
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Port {
    pub(super) is_down: bool,
    /// Whether the node's cable on link 1 is pulled.
    pub(super) lacks_cable: bool,
    /// The true time of the last reply from behind the gateway.
    pub(super) pinged_at: u64,
    /// In permille, for each direction.
    pub(super) probe_loss: u64,
    pub(super) heartbeat_loss: u64,
    pub(super) monitor: GatewayMonitor,
    pub(super) is_answered: bool,
    /// The true time of the agent's first probe.
    pub(super) probes_from: u64,
    /// By group: the start of its inquiry.
    pub(super) asked_at: [Option<Instant>; GROUPS],
}
