//! Follows a host by its heartbeats after a later incarnation has taken its place. Such a host still runs if the
//! later one is its clone. Its heartbeats are outdated then, like replays, but their send times keep advancing.

use core::time::Duration;

use agent_common::{Beat, NodeId};
use serde::{Deserialize, Serialize};

use super::slew::Slew;
use super::time::Instant;

/// The reciprocal of the tolerated difference in clock rates.
const DRIFT_DIVISOR: u32 = 64;

/// The latest known heartbeat of one host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sighting {
    pub(crate) incarnation: u64,
    /// The send time on the host's clock.
    pub(crate) sent_ns: u64,
    /// The same on the local clock, including the time in transit.
    pub(crate) at: Instant,
}

impl Sighting {
    /// Advances to `beat` if that is a later heartbeat of this host, and returns whether it is. Time is counted
    /// on the sender's clock, so a replay cannot make a host appear to have run for longer than it did.
    pub(crate) fn follow(&mut self, beat: &Beat, now: Instant) -> bool {
        if beat.incarnation != self.incarnation || beat.sent_ns <= self.sent_ns {
            return false;
        }
        let elapsed = Duration::from_nanos(beat.sent_ns - self.sent_ns);
        let drift = elapsed / DRIFT_DIVISOR;
        let at = self.at.after(elapsed);
        let is_other_clock = at.before(drift) > now.after(Duration::from_micros(beat.deadtime_us.into()));
        if is_other_clock {
            return false;
        }
        self.at = at.after(drift).min(now);
        self.sent_ns = beat.sent_ns;
        true
    }
}

/// An earlier incarnation of a node, which may still have the lease of one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    pub(crate) node: NodeId,
    /// Its latest heartbeat from the time when it served the group.
    pub(crate) seen: Sighting,
    pub(crate) deadtime_us: u32,
    /// False once it has reported that it no longer serves the group.
    pub(crate) may_serve: bool,
}

impl Predecessor {
    pub(crate) fn promised_until(&self, slew: Slew) -> Instant {
        self.seen
            .at
            .just_after(slew.wait(Duration::from_micros(self.deadtime_us.into())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn a_host_is_followed_by_its_own_clock() {
        // Columns: incarnation, send time, arrival time, the time at which the host was seen.
        for (incarnation, sent_ms, now_ms, expected_ms) in [
            (7, 5_064, 164, Some(164)),
            (7, 5_064, 9_000, Some(165)),
            (7, 5_000, 164, None),
            (7, 4_000, 164, None),
            (6, 5_064, 164, None),
            (7, 9_000, 164, None),
        ] {
            let mut seen = Sighting {
                incarnation: 7,
                sent_ns: 5_000 * MS,
                at: Instant(100 * MS),
            };
            let beat = Beat {
                incarnation,
                sent_ns: sent_ms * MS,
                deadtime_us: 50_000,
                ..Beat::empty(NodeId::FIRST)
            };
            let is_later = seen.follow(&beat, Instant(now_ms * MS));
            assert_eq!(
                is_later.then_some(seen.at.0 / MS),
                expected_ms,
                "{incarnation} {sent_ms} {now_ms}"
            );
        }
    }
}
