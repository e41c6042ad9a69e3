//! Defines the commands that the control thread sends to the realtime thread.

use std::sync::Arc;
use std::time::Duration;

use agent_common::{Datagram, NodeId};
use agent_config::keys::Keyring;
use agent_core::OperatorCommand;

/// Capacity of the command queue.
pub const COMMANDS: usize = 16;
/// Capacity of the queue of new keyrings for the `clients` thread.
pub const KEYRINGS: usize = 4;

/// A command. Its result is a [`crate::channels::thread_events::Occurrence::Answer`] with the same ticket.
#[derive(Debug)]
pub enum Command {
    Leave,
    Operate {
        ticket: u32,
        operation: OperatorCommand,
    },
    /// Send a datagram once, and report that with [`crate::channels::thread_events::Occurrence::DatagramSent`].
    SendDatagram(Datagram),
    /// Use new keys. The control thread keeps a reference, so that the realtime thread never frees them.
    Keys(Arc<Keyring>),
    Pause {
        ticket: u32,
        purpose: PauseReason,
    },
    /// Appear dead to the peers for this duration (`xbeat drill`).
    Mute(Duration),
    /// Fence this node, although it is reachable.
    Fence(NodeId),
}

/// The reason for a pause in heartbeats. During a pause the peers wait for this node, and the next process
/// resumes from this one's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseReason {
    /// This process executes the binary on disk.
    Restart,
    /// systemd starts the next process as soon as this one exits.
    Relaunch,
    /// This process exits during maintenance, and another is started later.
    Stop,
}
