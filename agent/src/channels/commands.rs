//! What the control thread tells the realtime thread.

use std::sync::Arc;
use std::time::Duration;

use agent_common::{Explanation, NodeId, Remark};
use agent_config::keys::Keyring;
use agent_core::Operator;

/// Room for commands.
pub const COMMANDS: usize = 16;
/// Room for keys that the thread `clients` has not taken yet.
pub const KEYRINGS: usize = 4;

/// A [`crate::channels::notes::Note::Answer`] with the same ticket says what came of a command.
#[derive(Debug)]
pub enum Command {
    Leave,
    Operate {
        ticket: u32,
        what: Operator,
    },
    /// Why a group has moved, for the other nodes.
    Explain(Explanation),
    /// A piece of what the other nodes are told about a group.
    Remark(Remark),
    /// The control thread keeps a reference, so that the realtime thread never frees them.
    Keys(Arc<Keyring>),
    Pause {
        ticket: u32,
        purpose: Purpose,
    },
    /// For so long, be a dead machine to everybody else.
    FallSilent(Duration),
    /// Have this node switched off, although it is heard.
    SwitchOff(NodeId),
}

/// In a pause the peers wait for this node. The next process goes on with the state of this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The binary on disk takes this process's place.
    Restart,
    /// systemd starts the next process as soon as this one has ended.
    Relaunch,
    /// For maintenance: this process ends, and another is started later.
    Stop,
}
