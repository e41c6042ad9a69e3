//! Defines what a node knows to be archived. Knowledge only grows, so records can be merged in any order.

use std::collections::BTreeSet;
use std::fmt;

use crate::databases::postgresql::wal::{Timelines, WalFile};

/// Maximum number of timelines in a record: one for each promotion while the archive is dead. Files of further
/// timelines are offered to the archiver again.
const TIMELINES_MAX: usize = 150;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::databases::postgresql) struct Progress {
    /// All earlier files are archived, or are covered by the gap.
    pub(super) next: WalFile,
    /// The same for single later timelines: a primary archives its own files regardless of its predecessors'.
    later: BTreeSet<WalFile>,
    /// The timeline of the primary whose status files are accurate from `next` on. A replica's are not: it
    /// marks every file as done.
    pub(super) adopted_by: Option<u32>,
}

impl Progress {
    pub(super) const UNKNOWN: Self = Self::new(WalFile::MIN);

    pub(super) const fn new(next: WalFile) -> Self {
        Self { next, later: BTreeSet::new(), adopted_by: None }
    }

    /// Parses a record. Nothing is known from a damaged one.
    pub(super) fn parse(text: &str) -> Self {
        let (files, timeline) = text.split_once(';').unwrap_or((text, ""));
        let mut files = files.split_whitespace().map_while(WalFile::parse).take(TIMELINES_MAX).fuse();
        let next = files.next().unwrap_or(WalFile::MIN);
        Self { next, later: files.collect(), adopted_by: timeline.trim().parse().ok() }
    }

    pub(super) fn is_archived(&self, file: WalFile) -> bool {
        file < self.bound(file.timeline)
    }

    /// Returns the bound before which the files of a timeline are archived.
    pub(super) fn bound(&self, timeline: u32) -> WalFile {
        let later = self.later.iter().rfind(|bound| bound.timeline == timeline);
        later.map_or(self.next, |bound| self.next.max(*bound))
    }

    /// Adds that the files before `bound` on its own timeline are archived.
    pub(super) fn add(&mut self, bound: WalFile) {
        if bound.timeline == self.next.timeline {
            self.next = self.next.max(bound);
        } else if bound > self.next {
            let known = self.later.iter().copied().find(|known| known.timeline == bound.timeline);
            self.later.retain(|known| known.timeline != bound.timeline);
            self.later.extend(known.max(Some(bound)));
        }
    }

    /// Returns what the two records know together.
    pub(super) fn merge(self, other: Self) -> Self {
        let mut merged = Self::new(self.next.max(other.next));
        self.later.into_iter().chain(other.later).for_each(|bound| merged.add(bound));
        merged
    }

    /// Drops what is known about abandoned timelines.
    pub(super) fn restrict(mut self, timelines: &Timelines) -> Self {
        self.later.retain(|bound| timelines.contains(bound.timeline));
        if !timelines.contains(self.next.timeline) {
            self.next = WalFile::MIN;
        }
        self
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.next)?;
        self.later.iter().try_for_each(|bound| write!(out, " {bound}"))?;
        self.adopted_by.map_or(Ok(()), |timeline| write!(out, "; {timeline}"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::util::testing::with_memory_limit;

    #[test]
    fn records_of_earlier_releases_are_read_whole() {
        for (release, text) in test_support::release_samples("postgresql.archive") {
            let progress = Progress::parse(&text);
            assert_ne!(progress, Progress::UNKNOWN, "{release}");
            assert_eq!(progress.to_string(), text.trim_end(), "{release}");
        }
    }

    #[test]
    fn merged_records_know_what_either_knows() {
        let one =
            Progress::parse("000000010000000000000005 000000020000000000000009 000000030000000000000010; 3");
        let other = Progress::parse("00000002.history 00000003000000000000000C");
        assert_eq!(Progress::parse(&one.to_string()), one);
        let merged = one.clone().merge(other.clone());
        assert_eq!(merged.to_string(), "000000020000000000000009 000000030000000000000010");
        assert_eq!(merged, other.merge(one));
        let names = ["000000020000000000000008", "000000020000000000000009", "00000003.history"];
        assert_eq!(names.map(|name| merged.is_archived(WalFile::parse(name).unwrap())), [true, false, true]);
        assert_eq!(merged.restrict(&Timelines::parse("1 0/10 x", 4)), Progress::UNKNOWN);
        assert_eq!(Progress::parse("damaged 000000030000000000000010"), Progress::UNKNOWN);
    }

    /// A regular expression is too slow to generate thousands of names for each case.
    fn file_name() -> impl Strategy<Value = String> {
        prop_oneof![
            2 => (0..1_u128 << 96).prop_map(|number| format!("{number:024X}")),
            1 => (1..=4, 0..=9).prop_map(|(timeline, segment)| format!("{timeline:08X}{segment:016X}")),
            1 => (1..=4).prop_map(|timeline| format!("{timeline:08X}.history")),
        ]
    }

    proptest! {
        #[test]
        fn any_records_take_little_memory_and_merge_in_any_order(
            words in vec(file_name(), 0..2000),
            tail in ".{0,30}",
            split in 0..20_usize,
        ) {
            let (one, other) = words.split_at(split.min(words.len()));
            let texts = [one.join(" "), other.join(" ") + &tail];
            let [one, other] = with_memory_limit(16 << 10, || texts.each_ref().map(|text| Progress::parse(text)));
            prop_assert_eq!(&Progress::parse(&other.to_string()), &other);
            prop_assert_eq!(one.clone().merge(other.clone()), other.merge(one));
        }
    }
}
