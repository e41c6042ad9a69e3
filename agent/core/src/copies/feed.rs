//! Whether a replica gets the data that it needs from the primary.

use core::time::Duration;

use super::source::Source;
use crate::base::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Following {
    /// The replica follows the primary, or may do so soon.
    Well,
    /// The primary has no data that continue the replica's.
    Lost,
    /// Like [`Self::Lost`], but the replica was already rewound.
    LostAgain,
}

/// A replica that gets nothing from a living primary for so long has another history.
const LOST_AFTER: Duration = Duration::from_secs(5);
/// A replica that reads nothing for so long while it starts waits for data that its primary does not have.
const STUCK_AFTER: Duration = Duration::from_secs(60);
/// The time limit after a rewind. Only a copy can help then, which may take hours.
const COPY_AFTER: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Feed {
    /// Since when the replica gets nothing although its primary is there, and how far it had read by then.
    unfed: Option<(Instant, u64)>,
    is_lost: bool,
    is_rewound: bool,
}

impl Feed {
    /// The feed of a replica that was just rewound.
    pub const REWOUND: Self = Self {
        unfed: None,
        is_lost: false,
        is_rewound: true,
    };

    /// Judges what the replica needs. `replayed`: how far it has read the data that it has.
    pub(super) fn look(&mut self, streams: bool, replayed: u64, source: Source, now: Instant) -> Following {
        if streams {
            *self = Self::default();
            return Following::Well;
        }
        let patience = if self.is_rewound { COPY_AFTER } else { LOST_AFTER };
        self.wait(replayed, source, patience, now)
    }

    /// Judges what a replica needs that answers nobody yet.
    pub(super) fn start(&mut self, replayed: u64, source: Source, now: Instant) -> Following {
        self.wait(replayed, source, STUCK_AFTER, now)
    }

    fn wait(&mut self, replayed: u64, source: Source, patience: Duration, now: Instant) -> Following {
        // A replica that still reads its data asks for no more. Without a primary, nobody has data for it.
        let (since, _) = match self.unfed {
            Some(unfed) if unfed.1 == replayed && source == Source::Ready => unfed,
            Some(_) | None => *self.unfed.insert((now, replayed)),
        };
        self.is_lost |= now >= since.after(patience);
        match (self.is_lost, self.is_rewound) {
            (false, _) => Following::Well,
            (true, false) => Following::Lost,
            (true, true) => Following::LostAgain,
        }
    }

    /// Notes that the replica has replayed past the point where the primary's history forked from its own.
    pub const fn diverged(&mut self) {
        self.is_lost = true;
    }

    /// Whether a rewind has not helped so far.
    pub const fn was_rewound(&self) -> bool {
        self.is_rewound
    }

    /// Whether the replica may connect to its primary at any moment.
    pub fn is_new(&self, now: Instant) -> bool {
        self.unfed.is_none_or(|(since, _)| now < since.after(LOST_AFTER))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_is_lost_when_its_primary_has_nothing_for_it() {
        use Following::{Lost, LostAgain, Well};
        use Source::{Ready, Unknown};
        let mut feed = Feed::default();
        // The columns: seconds, whether the replica streams, how far it has read, its primary, what it needs.
        #[rustfmt::skip]
        let table = [
            (0, true, 10, Ready, Well),
            // The primary is dead.
            (1, false, 10, Unknown, Well),
            (60, false, 10, Unknown, Well),
            (61, false, 10, Ready, Well),
            // The replica still reads the data that it has.
            (64, false, 20, Ready, Well),
            (68, false, 20, Ready, Well),
            (69, false, 20, Ready, Lost),
            (70, false, 20, Unknown, Lost),
        ];
        let at = |seconds: u64| Instant::ZERO.after(Duration::from_secs(1000 + seconds));
        for (seconds, streams, replayed, source, expected) in table {
            assert_eq!(
                feed.look(streams, replayed, source, at(seconds)),
                expected,
                "{seconds}"
            );
        }

        // A copy waits longer. What was before the rewind does not count.
        feed = Feed::REWOUND;
        for (seconds, expected) in [(71, Well), (100, Well), (101, LostAgain)] {
            assert_eq!(feed.look(false, 20, Ready, at(seconds)), expected, "{seconds}");
        }
        assert_eq!(feed.look(true, 20, Ready, at(102)), Well);
        assert_eq!(feed, Feed::default());
    }
}
