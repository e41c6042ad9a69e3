//! Names WAL files, and parses timeline histories. This module does no IO.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

/// The reason that a history file gives for a promotion. A point-in-time recovery names its target instead.
const PROMOTION_REASON: &str = "no recovery target specified";
/// The first timeline, which has no history file.
pub(super) const FIRST_TIMELINE: u32 = 1;

/// A WAL segment or a timeline history file. Files sort like their names, and so in the order of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WalFile {
    pub(super) timeline: u32,
    /// The two numbers in the name of a segment.
    segment: Option<(u32, u32)>,
}

impl WalFile {
    /// A bound that precedes every file, and is on no timeline.
    pub(super) const MIN: Self = Self { timeline: 0, segment: None };

    /// Returns the segment that contains the byte at `position`.
    pub(super) fn from_position(timeline: u32, position: u64, segment_size: u64) -> Self {
        let [high, low] = [position >> 32, (position % (1 << 32)) / segment_size]
            .map(|number| u32::try_from(number).unwrap_or(u32::MAX));
        Self { timeline, segment: Some((high, low)) }
    }

    /// Returns the history file of a timeline.
    pub(super) const fn from_timeline(timeline: u32) -> Self {
        Self { timeline, segment: None }
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        let number = |from: usize| u32::from_str_radix(name.get(from..from + 8)?, 16).ok();
        let file = Self { timeline: number(0)?, segment: number(8).zip(number(16)) };
        (file.to_string() == name).then_some(file)
    }

    /// Returns the history file of this file's timeline.
    pub(super) const fn history_file(self) -> Self {
        Self { segment: None, ..self }
    }

    /// Returns the smallest bound after this file. It need not name an existing segment.
    pub(super) fn successor(self) -> Self {
        let (high, low) = self.segment.map_or((0, 0), |(high, low)| (high, low.saturating_add(1)));
        Self { segment: Some((high, low)), ..self }
    }

    /// Returns the position of a segment's first byte, or 0 for a history file.
    pub(super) fn start(self, segment_size: u64) -> u64 {
        self.segment
            .map_or(0, |(high, low)| (u64::from(high) << 32).saturating_add(u64::from(low) * segment_size))
    }
}

impl fmt::Display for WalFile {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.segment {
            Some((high, low)) => write!(out, "{:08X}{high:08X}{low:08X}", self.timeline),
            None => write!(out, "{:08X}.history", self.timeline),
        }
    }
}

/// The point at which a history leaves one of its timelines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fork {
    parent: u32,
    pub(super) position: u64,
    /// Set if a point-in-time recovery made it.
    pub(super) has_target: bool,
}

/// A timeline with its ancestors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Timelines {
    forks: Vec<Fork>,
    pub(super) newest: u32,
}

impl Timelines {
    /// Parses the history file of `newest`.
    pub(super) fn parse(history: &str, newest: u32) -> Self {
        let forks = history.lines().filter_map(|line| {
            let mut words = line.split_whitespace();
            Some(Fork {
                parent: words.next()?.parse().ok()?,
                position: parse_lsn(words.next()?)?,
                has_target: !line.trim_end().ends_with(PROMOTION_REASON),
            })
        });
        Self { forks: forks.collect(), newest }
    }

    pub(super) fn contains(&self, timeline: u32) -> bool {
        timeline == self.newest || self.forks.iter().any(|fork| fork.parent == timeline)
    }

    /// Returns the timeline that contains the last byte before `position`.
    pub(super) fn at(&self, position: u64) -> u32 {
        self.forks.iter().find(|fork| position <= fork.position).map_or(self.newest, |fork| fork.parent)
    }

    /// Returns the segment from which a recovery reads the byte at `position`. A new timeline begins with a copy of
    /// the segment that has the fork.
    pub(super) fn segment(&self, position: u64, segment_size: u64) -> WalFile {
        let end = (position / segment_size + 1).saturating_mul(segment_size);
        WalFile::from_position(self.at(end), position, segment_size)
    }

    /// Returns the end of each timeline that the WAL up to `position` is on. A fork ends one timeline, and
    /// begins the next.
    pub(super) fn ends(&self, position: u64) -> BTreeMap<u32, u64> {
        let forks = self.forks.iter().map(|fork| (fork.parent, fork.position));
        let mut ends = BTreeMap::new();
        for (timeline, end) in forks.chain([(self.newest, u64::MAX)]) {
            ends.insert(timeline, end.min(position));
            if position < end {
                break;
            }
        }
        ends
    }

    /// Returns the forks that began a later timeline than `timeline`, oldest first.
    pub(super) fn forks_after(&self, timeline: u32) -> &[Fork] {
        let first = self.forks.iter().rposition(|fork| fork.parent <= timeline);
        &self.forks[first.unwrap_or(0)..]
    }

    /// Returns whether a server at `position` can be on the newest timeline. Earlier forks may be later: a recovery
    /// that stops before its target timeline still names that as its parent.
    pub(super) fn leads_to(&self, position: u64) -> bool {
        self.forks.last().is_none_or(|fork| fork.parent < self.newest && fork.position <= position)
    }

    /// Returns the files of the ancestors that a recovery reads, from the bound that `first` gives for each
    /// timeline. The segment with a fork is not among them, since the next timeline begins with a copy of it.
    pub(super) fn ancestor_files(&self, first: impl Fn(u32) -> WalFile, segment_size: u64) -> AncestorFiles {
        let mut timelines = BTreeMap::new();
        let mut begin = 0;
        for &Fork { parent: timeline, position: end, .. } in &self.forks {
            let first = first(timeline);
            if timeline == first.timeline {
                begin = first.start(segment_size).max(begin);
            }
            if timeline >= first.timeline {
                let has_history = timeline > FIRST_TIMELINE && WalFile::from_timeline(timeline) >= first;
                timelines.insert(timeline, (has_history, begin / segment_size..end / segment_size));
            }
            begin = end;
        }
        AncestorFiles { timelines, segment_size }
    }
}

/// A set of WAL files. It is never listed whole, because two numbers in a history file decide its size.
pub(super) struct AncestorFiles {
    /// For each timeline: whether its history file is included, and the numbers of its segments.
    timelines: BTreeMap<u32, (bool, Range<u64>)>,
    segment_size: u64,
}

impl AncestorFiles {
    pub(super) fn contains(&self, file: WalFile) -> bool {
        self.timelines.get(&file.timeline).is_some_and(|(has_history, numbers)| match file.segment {
            None => *has_history,
            Some(_) => numbers.contains(&(file.start(self.segment_size) / self.segment_size)),
        })
    }

    pub(super) fn first(&self) -> Option<WalFile> {
        self.iter().next()
    }

    /// Returns the last file that is not in `present`, after at most as many steps as that has files.
    pub(super) fn last_missing(&self, present: &BTreeSet<WalFile>) -> Option<WalFile> {
        self.iter().rfind(|file| !present.contains(file))
    }

    fn iter(&self) -> impl DoubleEndedIterator<Item = WalFile> {
        let size = self.segment_size;
        self.timelines.iter().flat_map(move |(&timeline, (has_history, numbers))| {
            let segments =
                numbers.clone().map(move |number| WalFile::from_position(timeline, number * size, size));
            has_history.then_some(WalFile::from_timeline(timeline)).into_iter().chain(segments)
        })
    }
}

/// Parses an LSN such as `2/A0`.
pub(super) fn parse_lsn(text: &str) -> Option<u64> {
    let (high, low) = text.split_once('/')?;
    Some(u64::from(u32::from_str_radix(high, 16).ok()?) << 32 | u64::from(u32::from_str_radix(low, 16).ok()?))
}

pub(super) fn format_lsn(position: u64) -> String {
    format!("{:X}/{:X}", position >> 32, position % (1 << 32))
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;
    use proptest::string::string_regex;

    use super::*;
    use crate::util::testing::with_memory_limit;

    const SIZE: u64 = 16 << 20;
    const HISTORY: &str =
        "1\t0/FF000158\tno recovery target specified\n\n# a comment\n3\t1/2000000\tat restore point \"x\"\n";

    #[test]
    fn files_sort_like_their_names_and_other_names_are_rejected() {
        let names = ["0000000100000000000000FF", "000000010000000100000000", "00000002.history"];
        let files = names.map(|name| WalFile::parse(name).unwrap());
        assert!(files.is_sorted() && files[0].successor() <= files[1] && files[2].successor() > files[2]);
        assert_eq!(files[0].successor().start(SIZE), files[1].start(SIZE));
        for other in ["", "xbeat", "000000010000000100000000.partial", "0000000100000001000000ff", "0000000é"]
        {
            assert_eq!(WalFile::parse(other), None, "{other}");
        }
    }

    #[test]
    fn a_position_at_a_fork_is_still_on_the_older_timeline() {
        let timelines = Timelines::parse(HISTORY, 4);
        let found = [0xFF00_0158, 0xFF00_0159, 0x1_0200_0000, 0x1_0200_0001].map(|at| timelines.at(at));
        assert_eq!(found, [1, 3, 3, 4]);
        assert_eq!(
            [1, 2, 3].map(|timeline| timelines.forks_after(timeline)[0].has_target),
            [false, false, true]
        );
    }

    #[test]
    fn each_timeline_ends_at_its_fork_or_at_the_position() {
        let timelines = Timelines::parse(HISTORY, 4);
        assert_eq!(timelines.ends(9), [(1, 9)].into());
        assert_eq!(timelines.ends(0xFF00_0158), [(1, 0xFF00_0158), (3, 0xFF00_0158)].into());
        assert_eq!(timelines.ends(1 << 40), [(1, 0xFF00_0158), (3, 0x1_0200_0000), (4, 1 << 40)].into());
    }

    #[test]
    fn ancestor_files_end_before_each_fork() {
        let third =
            "00000003.history 0000000300000000000000FF 000000030000000100000000 000000030000000100000001";
        for (first, expected) in [
            ("0000000100000000000000FE", format!("0000000100000000000000FE {third}")),
            ("0000000100000000000000FF", third.to_owned()),
            ("000000010000000700000000", third.to_owned()),
            ("00000003.history", third.to_owned()),
            ("000000030000000100000001", "000000030000000100000001".to_owned()),
            ("000000030000000100000002", String::new()),
            ("00000004.history", String::new()),
        ] {
            let files = Timelines::parse(HISTORY, 4).ancestor_files(|_| WalFile::parse(first).unwrap(), SIZE);
            assert!(files.iter().all(|file| files.contains(file)), "{first}");
            assert_eq!(
                Vec::from_iter(files.iter().map(|file| file.to_string())).join(" "),
                expected,
                "{first}"
            );
        }
    }

    #[test]
    fn a_history_cannot_fork_after_the_server_s_position() {
        for (history, expected) in
            [("", true), ("1 0/90", true), ("1 0/91", false), ("2 0/9", false), ("1 9/0\n1 0/9", true)]
        {
            assert_eq!(Timelines::parse(history, 2).leads_to(0x90), expected, "{history}");
        }
    }

    proptest! {
        #[test]
        fn any_history_takes_little_memory(
            lines in vec(string_regex("[0-4]\t(0|1|20000|FFFFFFFF)/(0|3000000|FFFFFFFF)|.{0,30}").unwrap(), 0..50),
            present in btree_set((0..5_u32, 0..8_u64), 0..30),
            size in prop_oneof![Just(1 << 20), Just(SIZE), Just(1 << 30)],
            position in any::<u64>(),
        ) {
            let present: BTreeSet<WalFile> =
                present.into_iter().map(|(timeline, number)| WalFile::from_position(timeline, number * size, size)).collect();
            let history = lines.join("\n");
            let (files, missing) = with_memory_limit(64 << 10, || {
                let timelines = Timelines::parse(&history, 5);
                timelines.ends(position);
                timelines.forks_after(timelines.at(position));
                let files = timelines.ancestor_files(|_| WalFile::MIN, size);
                let missing = files.last_missing(&present);
                (files, missing)
            });
            prop_assert!(missing.is_none_or(|file| files.contains(file) && !present.contains(&file)));
            prop_assert!(missing.is_some() || files.iter().all(|file| present.contains(&file)));
        }
    }
}
