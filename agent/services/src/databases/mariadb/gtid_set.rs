//! Parses and compares MySQL GTID sets.
//!
//! `3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5:7` denotes six transactions that originated on the server with
//! this UUID. Each server numbers its transactions independently.

use std::collections::BTreeMap;

use crate::databases::owner::GtidRange;

/// The UUID of the originating server, and the GTID tag, which is usually empty.
type Origin = (u128, String);

/// Inclusive ranges of transaction numbers for each origin. The ranges are sorted, and neither overlap nor
/// touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct GtidSet(BTreeMap<Origin, Vec<(u64, u64)>>);

pub(super) fn format_uuid(uuid: u128) -> String {
    let mut text = format!("{uuid:032x}");
    for index in [20, 16, 12, 8] {
        text.insert(index, '-');
    }
    text
}

/// Parses a server UUID.
pub(super) fn parse_uuid(uuid: &str) -> Option<u128> {
    u128::from_str_radix(&uuid.trim().replace('-', ""), 16).ok()
}

impl GtidSet {
    /// Returns the union of GTID sets in text form. As in `gtid_owned`, a GTID may be followed by `#` and a
    /// thread ID.
    pub(super) fn from_lists(lists: &[&str]) -> Self {
        let mut set = Self::default();
        for text in lists.iter().flat_map(|text| text.split(',')) {
            let mut parts = text.split(':');
            let Some(server) = parts.next().and_then(parse_uuid) else { continue };
            let mut tag = "";
            for part in parts.map(str::trim) {
                match parse_range(part) {
                    Some(range) => set.0.entry((server, tag.to_owned())).or_default().push(range),
                    None => tag = part,
                }
            }
        }
        set.0.values_mut().for_each(merge_ranges);
        set
    }

    pub(super) fn count(&self) -> u64 {
        let ranges = self.0.values().flatten();
        ranges.fold(0, |count, (first, last)| count.saturating_add(last - first).saturating_add(1))
    }

    /// Returns the UUIDs of the servers that originated transactions which are in this set but not in
    /// `other`.
    pub(super) fn origins_missing_from<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = u128> + 'a {
        let missing = self
            .0
            .iter()
            .filter(|(origin, ranges)| !ranges.iter().all(|range| other.contains(origin, *range)));
        missing.map(|((server, _), _)| *server)
    }

    /// Returns the untagged transactions of `server` that are in this set, but not in `other`.
    pub(super) fn ranges_missing_from(&self, other: &Self, server: u128) -> Vec<(u64, u64)> {
        let origin = (server, String::new());
        let mut missing = self.0.get(&origin).cloned().unwrap_or_default();
        for &(from, to) in other.0.get(&origin).into_iter().flatten() {
            let parts = missing.into_iter().flat_map(|(first, last)| {
                [(first, last.min(from.saturating_sub(1))), (first.max(to.saturating_add(1)), last)]
            });
            missing = parts.filter(|(first, last)| first <= last).collect();
        }
        missing
    }

    fn contains(&self, origin: &Origin, (first, last): (u64, u64)) -> bool {
        self.0.get(origin).into_iter().flatten().any(|known| known.0 <= first && last <= known.1)
    }

    /// Returns the number of each server's last untagged transaction.
    pub(super) fn last_numbers(&self) -> impl Iterator<Item = (u128, u64)> {
        let untagged = self.0.iter().filter(|((_, tag), _)| tag.is_empty());
        untagged.filter_map(|((server, _), ranges)| Some((*server, ranges.last()?.1)))
    }

    /// Returns the ranges of untagged transactions.
    pub(super) fn untagged_ranges(&self) -> Vec<GtidRange> {
        let mut gtid_ranges = Vec::new();
        for (&(server, _), ranges) in self.0.iter().filter(|((_, tag), _)| tag.is_empty()) {
            gtid_ranges.extend(ranges.iter().map(|&(first, last)| GtidRange { server, first, last }));
        }
        gtid_ranges
    }
}

/// Parses `7`, `1-5` or `7#12`.
fn parse_range(text: &str) -> Option<(u64, u64)> {
    let numbers = text.split('#').next()?;
    let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
    Some((first.parse().ok()?, last.parse().ok()?)).filter(|(first, last)| first <= last)
}

fn merge_ranges(ranges: &mut Vec<(u64, u64)>) {
    ranges.sort_unstable();
    ranges.dedup_by(|next, before| {
        let touches = next.0 <= before.1.saturating_add(1);
        if touches {
            before.1 = before.1.max(next.1);
        }
        touches
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(text: &str) -> GtidSet {
        let uuid = |last: &str| format!("00000000-0000-0000-0000-00000000000{last}");
        GtidSet::from_lists(&[&text.replace('A', &uuid("1")).replace('B', &uuid("2"))])
    }

    #[test]
    fn each_transaction_counts_once() {
        for (text, count) in [
            ("", 0),
            ("A:1-5:7", 6),
            ("A:1-5,\nB:1-2", 7),
            ("A:1-5,A:3-8", 8),
            ("A:1-5,A:6#10:7#11", 7),
            ("A:1-5:admin:1-2", 7),
            ("nonsense:1-5,A:9-3", 0),
        ] {
            assert_eq!(set(text).count(), count, "{text}");
        }
        assert_eq!(set("A:1-5:admin:9,A:6").untagged_ranges(), [GtidRange { server: 1, first: 1, last: 6 }]);
    }

    #[test]
    fn missing_ranges_are_those_of_one_server() {
        let missing = set("A:1-9:12,B:1-20").ranges_missing_from(&set("A:1-3:5-7:13"), 1);
        assert_eq!(missing, [(4, 4), (8, 9), (12, 12)]);
    }

    #[test]
    fn missing_transactions_are_reported_by_origin() {
        for (local, other, expected) in [
            ("A:1-8", "A:1-8,B:1-3", &[][..]),
            ("A:1-8", "A:1-4,A:5-9", &[]),
            ("A:1-11", "A:1-8,B:1-3", &[1]),
            ("A:1-8,B:1", "A:1-4:6-8", &[1, 2]),
            ("A:admin:1", "A:1-8", &[1]),
        ] {
            assert_eq!(
                set(local).origins_missing_from(&set(other)).collect::<Vec<_>>(),
                expected,
                "{local} {other}"
            );
        }
    }
}
