//! Keeps a server from serving while its data lack the acknowledged watermark, as after its volume was reverted
//! to a snapshot. With `max_lag`, the same holds for an asynchronous replica that the watermark lists.

use core::time::Duration;

use super::desired::DesiredState;
use super::observation::{Data, Observation, Server};
use super::watermark::{Position, WatermarkKind};
use crate::base::Instant;

/// Time after a server's start for which a promotion waits for its position, and for the voters' watermarks.
/// Some servers never report a position, and a volume is not reverted under a running one.
const START_GRACE: Duration = Duration::from_secs(30);
/// Time without progress after which a replica has replayed all of the log on its disk.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Nothing is known to be missing.
    Complete,
    Pending,
    Reverted,
}

#[derive(Clone, Debug)]
pub(super) struct RevertCheck {
    /// The position at which the server was refused, until it replicates or serves.
    refused: Option<Position>,
    /// Set from maintenance mode on the holder until its primary serves outside of it. That is when backups are
    /// restored.
    may_be_restored: bool,
    stopped_at: Instant,
    /// The replica's replay position, and when it last changed.
    replayed: (Option<u64>, Instant),
}

impl RevertCheck {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            refused: None,
            may_be_restored: false,
            stopped_at: now,
            replayed: (None, now),
        }
    }

    pub(super) fn observe(&mut self, observation: &Observation, desired: &DesiredState, now: Instant) {
        if matches!(observation.server, Server::Stopped(_)) {
            self.stopped_at = now;
        }
        let replayed = observation.replica().map(|replica| replica.replayed);
        if replayed != self.replayed.0 {
            self.replayed = (replayed, now);
        }
        self.may_be_restored |= desired.in_maintenance && desired.is_holder();
        self.may_be_restored &= !desired.is_taken();
        if observation.is_streaming() || observation.data == Data::Absent {
            self.refused = None;
        } else if let Some((refused, position)) = self.refused.as_mut().zip(observation.position.as_ref()) {
            refused.clone_from(position);
        }
    }

    pub(super) fn verdict(&self, observation: &Observation, desired: &DesiredState, now: Instant) -> Verdict {
        let limits_lag = desired.max_lag.is_some() && observation.data == Data::Replica;
        if !(desired.is_synchronous || limits_lag) || self.may_be_restored {
            return Verdict::Complete;
        }
        let has_just_started = now < self.stopped_at.after(START_GRACE);
        let is_replaying = observation.replica().is_some() && now < self.replayed.1.after(REPLAY_TIMEOUT);
        let may_answer = matches!(observation.server, Server::Starting { .. } | Server::Unresponsive);
        match &observation.position {
            Some(position) if is_behind(position, desired) && is_replaying => Verdict::Pending,
            Some(position) if is_behind(position, desired) => Verdict::Reverted,
            None if is_bound(desired) && may_answer && has_just_started => Verdict::Pending,
            _ if desired.watermarks.is_pending && has_just_started => Verdict::Pending,
            Some(_) | None => Verdict::Complete,
        }
    }

    pub(super) fn refuse(&mut self, observation: &Observation) {
        self.refused.clone_from(&observation.position);
    }

    /// Records that the server is a primary that may serve.
    pub(super) fn admit(&mut self, desired: &DesiredState) {
        self.refused = None;
        self.may_be_restored &= desired.in_maintenance;
    }

    pub(super) const fn may_be_restored(&self) -> bool {
        self.may_be_restored
    }

    pub(super) const fn refused(&self) -> Option<&Position> {
        self.refused.as_ref()
    }

    /// Returns whether a stopped primary was refused, or has been succeeded by another.
    pub(super) fn is_suspect(&self, desired: &DesiredState) -> bool {
        let newest = &desired.watermarks.newest;
        let has_successor =
            newest.kind == WatermarkKind::Acknowledged && desired.peers.contains(&newest.node);
        self.is_still_behind(desired) || has_successor && !self.may_be_restored
    }

    /// Returns whether a refused server would be refused again.
    pub(super) fn is_still_behind(&self, desired: &DesiredState) -> bool {
        !self.may_be_restored
            && self
                .refused()
                .is_some_and(|position| is_behind(position, desired))
    }
}

/// Returns whether this node needs the position of the watermark.
fn is_bound(desired: &DesiredState) -> bool {
    match desired.max_lag {
        Some(_) => desired.excessive_lag().is_some(),
        None => desired.watermarks.newest.kind == WatermarkKind::Acknowledged,
    }
}

fn is_behind(position: &Position, desired: &DesiredState) -> bool {
    is_bound(desired) && position.lacks(&desired.watermarks.newest.position)
}
