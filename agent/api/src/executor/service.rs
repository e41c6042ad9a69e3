//! The states of a service, and the executor's timeouts that `status` quotes.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Time that a service which was stopped outside xbeat has to come back, before xbeat starts it.
pub const RESTART_GRACE: Duration = Duration::from_secs(15);
/// Replaces [`RESTART_GRACE`] while packages are being installed.
pub const UPGRADE_GRACE: Duration = Duration::from_secs(300);
/// Time that clients wait for a restarting service before a ready node takes the group. Debian's nginx needs up to 5 s to close its old connections.
pub const FAILOVER_DELAY: Duration = Duration::from_secs(6);
/// Time that connections wait in the listen queue before their service counts as hung.
pub const ACCEPT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    Unknown,
    Stopped,
    Starting,
    Running,
    Stopping,
}

/// A start or a stop of a service that xbeat did not order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Interference {
    /// The service runs although the group is not here.
    Started,
    /// The service does not run although the group is here.
    Stopped(Halt),
}

/// The state of a service that was stopped outside xbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Halt {
    /// The service is still stopping, or starting again.
    Change,
    /// The service is stopped, and may soon be started again.
    Return,
    /// Packages are being installed.
    Upgrade,
}
