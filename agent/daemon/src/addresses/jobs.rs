//! Defines the jobs that the realtime thread sends to the `takeover` thread to add, remove or announce a
//! virtual IP, and their results.

use agent_core::{AddressRef, Failure, Instant};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Job {
    pub address: AddressRef,
    pub task: Task,
    /// Time of the core's decision.
    pub decided: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// Add the VIP and send gratuitous ARP or an unsolicited NA.
    Acquire {
        /// Echoed in the result.
        attempt: u32,
    },
    Release {
        attempt: u32,
    },
    /// Repeat the gratuitous ARP or unsolicited NA.
    Announce,
    /// Send it once, because another host has claimed the VIP.
    Defend,
}

/// The result of a job, or an external change to a VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddressReport {
    pub address: AddressRef,
    pub outcome: AddressResult,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressResult {
    Acquired {
        attempt: u32,
        result: Result<(), Failure>,
    },
    Released {
        attempt: u32,
        result: Result<(), Failure>,
    },
    /// The precheck's prediction of whether the VIP could be added now.
    Addable(Result<(), Failure>),
    /// The VIP was deleted externally.
    Vanished,
    /// The VIP is present, but this thread did not add it.
    Found,
    /// Another host has claimed the held VIP.
    Conflict,
}
