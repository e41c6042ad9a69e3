//! Tracks the client connections to this node's virtual IPs, through kernel events and periodic full
//! listings.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::time::Duration;

use agent_common::maps::connections::{Connection, ConnectionChange};
use agent_core::Instant;
use tracing::info;

use crate::clock;
use crate::connections::events::Events;
use crate::connections::sockets::{self, Addresses};

/// Interval between full listings when kernel events are unavailable.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between full listings when events are available. Connections that opened while no agent ran may
/// close without an event, and so may all others if another `sock_ops` program disables the callbacks.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);
/// Minimum interval between listings after events were lost. A listing takes longer the more connections
/// there are.
const RESYNC_INTERVAL_AFTER_LOSS: Duration = Duration::from_secs(1);

/// The result of [`Watch::changes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completeness {
    /// All changes were reported.
    Complete,
    /// Changes may be missing; resynchronize with [`Watch::list`].
    Missed,
}

/// A view of the established TCP connections of some addresses, in the network namespace of the thread that
/// opened it.
pub struct Watch {
    addresses: Addresses,
    events: Option<Events>,
    schedule: ListSchedule,
    is_active: bool,
}

impl Watch {
    /// Starts watching. If kernel events are unavailable, logs the reason and lists the connections every 2 s
    /// instead.
    pub fn open(addresses: Vec<IpAddr>) -> Self {
        let addresses: Addresses = addresses.into_iter().map(Into::into).collect();
        let events = if addresses.is_empty() { None } else { open_events(&addresses) };
        let every = if events.is_some() { RESYNC_INTERVAL } else { POLL_INTERVAL };
        Self {
            addresses,
            events,
            is_active: false,
            schedule: ListSchedule { interval: every, missed: true, last: Instant(0) },
        }
    }

    /// Passes each new change to `on_change`, in order. Call this at least once per second, because the
    /// kernel buffers only 18,000 changes.
    ///
    /// A change may predate the last listing. That is harmless if all changes are applied, since the last one
    /// of each connection is correct.
    pub fn changes(&mut self, on_change: &mut dyn FnMut(ConnectionChange)) -> Completeness {
        if self.addresses.is_empty() {
            return Completeness::Complete;
        }
        self.is_active = false;
        if let Some(events) = &mut self.events {
            self.schedule.missed |= events.drain(&mut |change| {
                self.is_active = true;
                if has_remote_client(&change.connection) {
                    on_change(change);
                }
            });
        }
        if self.schedule.is_due(clock::now()) { Completeness::Missed } else { Completeness::Complete }
    }

    /// Returns whether the last call of [`Self::changes`] found any, including those of local clients.
    pub const fn is_active(&self) -> bool {
        self.is_active
    }

    /// Returns a descriptor that is readable while there are new changes.
    pub fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.events.as_ref().map(|events| events.changes.as_fd())
    }

    /// Lists all connections. This takes 10 ms with few connections, and 100 ms with 100,000.
    pub fn list(&mut self) -> io::Result<Vec<Connection>> {
        self.schedule.last = clock::now();
        let mut found = sockets::list(&self.addresses)?;
        self.schedule.missed = false;
        found.retain(has_remote_client);
        Ok(found)
    }
}

fn open_events(addresses: &Addresses) -> Option<Events> {
    let events = Events::open(addresses);
    if let Err(error) = &events {
        info!(
            "the kernel cannot report client connections, so they are polled every {} s: {error:#}",
            POLL_INTERVAL.as_secs()
        );
    }
    events.ok()
}

/// Returns whether the client is remote. A local program connects to a virtual IP from that same address, and
/// fails together with the node.
fn has_remote_client(connection: &Connection) -> bool {
    connection.client != connection.service
}

/// The schedule of full listings.
struct ListSchedule {
    interval: Duration,
    /// Set if events were lost since the last listing.
    missed: bool,
    last: Instant,
}

impl ListSchedule {
    fn is_due(&self, now: Instant) -> bool {
        let pause = if self.missed { RESYNC_INTERVAL_AFTER_LOSS } else { self.interval };
        now >= self.last.after(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::{ListSchedule, RESYNC_INTERVAL, RESYNC_INTERVAL_AFTER_LOSS};
    use agent_core::Instant;
    use std::time::Duration;

    #[test]
    fn listing_is_periodic_and_follows_lost_events() {
        let at = Instant(1_000_000_000_000);
        let mut schedule = ListSchedule { interval: RESYNC_INTERVAL, missed: false, last: at };
        let moment = Duration::from_millis(1);
        assert!(
            !schedule.is_due(at.after(RESYNC_INTERVAL - moment))
                && schedule.is_due(at.after(RESYNC_INTERVAL))
        );
        schedule.missed = true;
        assert!(
            !schedule.is_due(at.after(RESYNC_INTERVAL_AFTER_LOSS - moment))
                && schedule.is_due(at.after(RESYNC_INTERVAL_AFTER_LOSS))
        );
    }
}
