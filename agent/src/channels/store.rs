//! What the realtime thread wants on disk, and the store thread's confirmations.

use agent_common::SyncList;
use agent_core::Snapshot;
use agent_core::config::{Kept, Settled};
use agent_kernel::bell::Bell;
use nix::errno::Errno;

use crate::channels::queue::{Receiver, Sender, queue};

/// Room for confirmations. The store thread repeats one that finds no room.
const CONFIRMATIONS: usize = 16;

/// The state that must survive a crash.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Durable {
    pub version: Version,
    /// Maintenance mode, reservations and sync sets.
    pub kept: Kept,
    pub voters: Settled,
}

/// Identifies a [`Durable::kept`]. The number starts over with each incarnation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Version {
    pub incarnation: u64,
    pub number: u32,
}

impl Durable {
    /// Allocates only if `self` has had fewer groups.
    fn update(&mut self, snapshot: &Snapshot) {
        self.version = Version { incarnation: snapshot.incarnation, number: snapshot.kept_number };
        self.voters = snapshot.voters.settled;
        snapshot.kept_into(&mut self.kept);
    }
}

pub struct RtEnd {
    wanted: triple_buffer::Input<Durable>,
    last: Durable,
    pub confirmed: Receiver<Version>,
    /// Rings when it is dropped, which is after the queue.
    bell: Bell,
}

pub struct StoreEnd {
    pub wanted: triple_buffer::Output<Durable>,
    pub confirmed: Sender<Version>,
    pub bell: Bell,
}

/// `rt` is the realtime thread's bell. The buffers get room for `groups`, so that the realtime thread never allocates.
pub fn ends(groups: usize, rt: &Bell) -> Result<(RtEnd, StoreEnd), Errno> {
    let bell = Bell::new()?;
    let kept =
        Kept { reserved: vec![None; groups], in_sync: vec![SyncList::default(); groups], ..Kept::default() };
    let empty = Durable { kept, ..Durable::default() };
    let (input, output) = triple_buffer::triple_buffer(&empty);
    let (sender, receiver) = queue(CONFIRMATIONS, rt);
    let rt = RtEnd { wanted: input, last: empty, confirmed: receiver, bell: bell.clone() };
    Ok((rt, StoreEnd { wanted: output, confirmed: sender, bell }))
}

impl RtEnd {
    /// Wakes the store thread if the durable part of `snapshot` has changed.
    pub fn publish(&mut self, snapshot: &Snapshot) {
        let next = self.wanted.input_buffer_mut();
        next.update(snapshot);
        if *next != self.last {
            self.last.update(snapshot);
            self.wanted.publish();
            self.bell.ring();
        }
    }
}
