//! Connects the drains in the core to the `clients` thread, which talks to the peers and counts connections.

use agent_common::GroupId;
use agent_common::ids::MAX_GROUPS;
use agent_core::drain::{DrainReport, DrainState};
use agent_kernel::waker::Waker;
use agent_kernel::xdp::drain::{DrainGates, DrainPaths};

use crate::channels::queue::{Receiver, Sender, queue};

/// Holds all states of one drain of every group.
const CAPACITY: usize = 4 * MAX_GROUPS;

pub struct RtEnd {
    /// `None` without the kernel's gate, like [`ClientsEnd::paths`].
    pub gates: Option<DrainGates>,
    pub states: Sender<(GroupId, DrainState)>,
    pub reports: Receiver<(GroupId, DrainReport)>,
}

pub struct ClientsEnd {
    pub paths: Option<DrainPaths>,
    pub states: Receiver<(GroupId, DrainState)>,
    pub reports: Sender<(GroupId, DrainReport)>,
}

pub fn ends(maps: Option<(DrainGates, DrainPaths)>, rt: &Waker, clients: &Waker) -> (RtEnd, ClientsEnd) {
    let (gates, paths) = maps.unzip();
    let (states, states_out) = queue(CAPACITY, clients);
    let (reports, reports_out) = queue(CAPACITY, rt);
    (RtEnd { gates, states, reports: reports_out }, ClientsEnd { paths, states: states_out, reports })
}
