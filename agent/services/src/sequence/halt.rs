//! A service that somebody else stopped, as the scripts of its package do. They may start it again, so xbeat does not start it at once.

use agent_api::executor::service::{Halt, RESTART_GRACE, UPGRADE_GRACE};
use agent_core::Instant;

/// What the service waits for now, and since when it has not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Halted {
    pub halt: Halt,
    since: Instant,
}

impl Halted {
    /// The state after a check has found `halt`. `None` if the service does not come back by itself.
    pub(crate) fn next(before: Option<Self>, halt: Halt, now: Instant) -> Option<Self> {
        let since = match (halt, before) {
            // The scripts of a package start again what they have stopped, before the installation is over.
            (Halt::Return, Some(Self { halt: Halt::Upgrade, .. })) => return None,
            (Halt::Return | Halt::Upgrade, Some(before)) => before.since,
            // While the service is still stopping or starting, its time to come back has not begun.
            (Halt::Change, _) | (_, None) => now,
        };
        let patience = if halt == Halt::Upgrade { UPGRADE_GRACE } else { RESTART_GRACE };
        (now < since.after(patience)).then_some(Self { halt, since })
    }
}
