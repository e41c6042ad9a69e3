//! The simulated network. Each directed path (sender, receiver, link) can be cut, and can lose, delay,
//! duplicate and reorder frames.

use test_support::rng::Rng;

use super::packet::{LINKS, NODES};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Path {
    pub(super) cut: bool,
    /// Number of frames lost per 1000.
    pub(super) loss: u64,
    /// Probabilities, per 1000 frames, that a burst of total loss begins and that it ends.
    pub(super) burst: (u64, u64),
    pub(super) in_burst: bool,
    pub(super) delay: u64,
    /// Increase of the delay with each frame.
    pub(super) delay_growth: u64,
    pub(super) jitter: u64,
    /// Number of frames duplicated per 1000.
    pub(super) duplicated: u64,
    /// Number of frames held back per 1000, and their maximum extra delay.
    pub(super) held_back: (u64, u64),
}

impl Path {
    /// A switched network without faults.
    pub(super) const QUIET: Self = Self {
        cut: false,
        loss: 0,
        burst: (0, 1000),
        in_burst: false,
        delay: 20_000,
        delay_growth: 0,
        jitter: 180_000,
        duplicated: 0,
        held_back: (0, 0),
    };

    /// Transmits a frame. Returns the delays of the copies that arrive.
    fn transmit(&mut self, rng: &mut Rng) -> [Option<u64>; 2] {
        if self.cut {
            return [None, None];
        }
        self.delay = self.delay.saturating_add(self.delay_growth).min(u64::MAX / 4);
        let bits = rng.next();
        let [burst, loss, duplicated, held] =
            [0, 16, 32, 48].map(|shift| ((bits >> shift & 0xffff) * 1000) >> 16);
        let (begins, ends) = self.burst;
        self.in_burst = if self.in_burst { burst >= ends } else { burst < begins };
        if self.in_burst || loss < self.loss {
            return [None, None];
        }
        let mut delay = self.delay + rng.below(self.jitter);
        if held < self.held_back.0 {
            delay += rng.below(self.held_back.1);
        }
        let copy = (duplicated < self.duplicated).then(|| delay + rng.below(2 * self.jitter + 1000));
        [Some(delay), copy]
    }
}

/// Two hosts with one node ID.
#[derive(Clone, Copy, Debug)]
pub(super) struct Twins {
    pub(super) original: u8,
    pub(super) clone: u8,
    /// If the hosts share a unicast address: a bitmask of the peers whose ARP entry points to the clone.
    pub(super) diverted: Option<u8>,
    /// Whether the hosts receive each other's heartbeats.
    pub(super) is_multicast: bool,
    /// Whether the clone's agent keeps crashing.
    pub(super) restarts: bool,
}

impl Twins {
    /// Returns whether the heartbeats of one machine are addressed to another.
    pub(super) fn delivers(self, from: u8, to: u8) -> bool {
        let twins = [self.original, self.clone];
        match self.diverted {
            _ if !twins.contains(&to) => true,
            _ if twins.contains(&from) => self.is_multicast,
            Some(diverted) => (diverted >> from & 1 == 1) == (to == self.clone),
            None => true,
        }
    }
}

#[derive(Debug)]
pub(super) struct Network {
    paths: [[[Path; LINKS]; NODES]; NODES],
}

impl Network {
    /// Creates a network in which every path equals `path`.
    pub(super) const fn new(path: Path) -> Self {
        Self { paths: [[[path; LINKS]; NODES]; NODES] }
    }

    /// Transmits a frame. Returns the delays of the copies that arrive.
    pub(super) fn transmit(&mut self, from: u8, to: u8, link: u8, rng: &mut Rng) -> [Option<u64>; 2] {
        self.paths[usize::from(from)][usize::from(to)][usize::from(link)].transmit(rng)
    }

    pub(super) fn path(&mut self, from: u8, to: u8, link: u8) -> &mut Path {
        &mut self.paths[usize::from(from)][usize::from(to)][usize::from(link)]
    }

    /// Returns whether the first link from one node to another is cut.
    pub(super) fn is_cut(&self, from: u8, to: u8) -> bool {
        self.paths[usize::from(from)][usize::from(to)][0].cut
    }

    /// Returns whether any of the first `links` links from one node to another is not cut.
    pub(super) fn has_path(&self, from: u8, to: u8, links: u8) -> bool {
        self.paths[usize::from(from)][usize::from(to)].iter().take(usize::from(links)).any(|path| !path.cut)
    }

    pub(super) fn paths(&mut self) -> impl Iterator<Item = &mut Path> {
        self.paths.iter_mut().flatten().flatten()
    }

    /// Ends all cuts and losses. Delays stay, but stop growing.
    pub(super) fn heal(&mut self) {
        for path in self.paths() {
            path.cut = false;
            path.loss = 0;
            path.burst = (0, 1000);
            path.in_burst = false;
            path.delay_growth = 0;
        }
    }

    /// Sets every path to `path`.
    pub(super) fn reset(&mut self, path: Path) {
        self.paths().for_each(|other| *other = path);
    }
}
