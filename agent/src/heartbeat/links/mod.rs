//! The thread `links`: it monitors the interfaces that the configuration names. They may come late, go, and return with
//! another index. It attaches the programs, opens the sockets and hands them to the realtime thread, and says where service
//! addresses may be put. It may wait for the kernel, since nobody waits for it.
//!
//! The realtime thread neither opens nor closes a socket: it gives back what it no longer uses.

pub mod monitor;
pub mod setup;
mod verify;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use agent_common::{GroupSet, LinkId};
use agent_kernel::bell::Bell;
use nix::errno::Errno;

use crate::channels::queue::{Receiver, Sender, queue};
use crate::heartbeat::net::paths::InterfaceSockets;

/// Room for changes that the realtime thread has not taken yet, and for sockets that it gives back.
const ROOM: usize = 64;

/// What the realtime thread is told of the links.
pub enum LinkChange {
    /// The links of the interface at `place` have these sockets now, or none while it is away.
    Sockets { place: usize, sockets: Option<Box<InterfaceSockets>> },
    /// The interface of a link has a carrier, or has lost it.
    Carrier { link: LinkId, up: bool },
    /// The groups with an address on an interface without a carrier.
    NoCarrier { groups: GroupSet },
}

/// The realtime thread's end.
pub struct RtEnd {
    pub changes: Receiver<LinkChange>,
    returned: Sender<Box<InterfaceSockets>>,
    is_busy: Arc<AtomicBool>,
}

/// The links thread's end.
pub struct MonitorEnd {
    bell: Bell,
    pub changes: Sender<LinkChange>,
    /// Sockets to close.
    pub returned: Receiver<Box<InterfaceSockets>>,
    is_busy: Arc<AtomicBool>,
}

/// Connects both threads; `rt` wakes the realtime thread.
pub fn ends(rt: &Bell) -> Result<(RtEnd, MonitorEnd), Errno> {
    let bell = Bell::new()?;
    let (changes, changes_out) = queue(ROOM, rt);
    let (returned, returned_out) = queue(ROOM, &bell);
    let is_busy = Arc::new(AtomicBool::new(false));
    let rt = RtEnd { changes: changes_out, returned, is_busy: Arc::clone(&is_busy) };
    Ok((rt, MonitorEnd { bell, changes, returned: returned_out, is_busy }))
}

impl RtEnd {
    /// Has the sockets closed. If there is no room for them, which the number of changes excludes, they stay open.
    pub fn give_back(&mut self, sockets: Box<InterfaceSockets>) {
        if let Err(sockets) = self.returned.send(sockets) {
            std::mem::forget(sockets);
        }
    }

    /// Keeps the links thread from beginning any more work. Returns false while it is working: a process that pauses must wait
    /// for it, and attaching a program can take seconds.
    pub fn stop_monitor(&self) -> bool {
        !self.is_busy.swap(true, Ordering::AcqRel)
    }
}

impl MonitorEnd {
    /// Whether work may begin: no longer once the realtime thread has called [`RtEnd::stop_monitor`].
    pub fn begin_work(&self) -> bool {
        !self.is_busy.swap(true, Ordering::AcqRel)
    }

    /// Ends the work that [`MonitorEnd::begin_work`] allowed. The realtime thread may be waiting for that.
    pub fn end_work(&self) {
        self.is_busy.store(false, Ordering::Release);
        self.changes.bell().ring();
    }
}
