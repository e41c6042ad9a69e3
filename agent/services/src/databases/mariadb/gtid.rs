//! Parses and compares MariaDB GTIDs.
//!
//! `0-1-632` is sequence number 632, written by server 1 in domain 0. Sequence numbers increase across all
//! servers.

use std::collections::BTreeMap;
use std::fmt;

/// The highest sequence number for each server ID, as in `gtid_binlog_state`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct GtidState(BTreeMap<u32, u64>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Gtid {
    server_id: u32,
    pub(super) sequence: u64,
}

impl fmt::Display for Gtid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "0-{}-{}", self.server_id, self.sequence)
    }
}

impl Gtid {
    /// Returns the latest GTID in a list such as `0-1-11,0-2-9`, or `None` if it is empty.
    pub(super) fn latest(text: &str) -> Option<Self> {
        parse(text).max_by_key(|gtid| gtid.sequence)
    }
}

/// Returns whether a GTID list uses a domain other than 0. Sequence numbers are not comparable across
/// domains.
pub(super) fn has_other_domains(text: &str) -> bool {
    text.split(',').any(|gtid| !gtid.trim().is_empty() && !gtid.trim().starts_with("0-"))
}

fn parse(text: &str) -> impl Iterator<Item = Gtid> {
    text.split(',').filter_map(|position| {
        let (server_id, sequence) = position.trim().strip_prefix("0-")?.split_once('-')?;
        Some(Gtid { server_id: server_id.parse().ok()?, sequence: sequence.parse().ok()? })
    })
}

impl GtidState {
    /// Merges GTID lists, such as a server's binary log state and its replication position.
    pub(super) fn from_lists(lists: &[&str]) -> Self {
        let mut history = BTreeMap::new();
        for Gtid { server_id, sequence } in lists.iter().flat_map(|text| parse(text)) {
            let last = history.entry(server_id).or_default();
            *last = sequence.max(*last);
        }
        Self(history)
    }

    pub(super) const fn last_sequences(&self) -> &BTreeMap<u32, u64> {
        &self.0
    }

    /// Returns the last transaction that both servers have, or `None` if there is none or it cannot be
    /// determined.
    fn last_common(&self, other: &Self) -> Option<Gtid> {
        let common = self.0.iter().filter_map(|(server_id, sequence)| {
            let other = other.0.get(server_id)?;
            Some(Gtid { server_id: *server_id, sequence: *sequence.min(other) })
        });
        common.max_by_key(|gtid| gtid.sequence)
    }

    /// Adds the entries of `other` that this server lacks, and that precede their last common transaction. A cloned
    /// server has no entry for servers that wrote only before it was cloned, although it has their transactions.
    pub(super) fn completed_by(&self, other: &Self) -> Self {
        let common = self.last_common(other).map(|gtid| gtid.sequence);
        let mut entries = other.0.clone();
        entries.retain(|_, sequence| Some(*sequence) <= common);
        entries.extend(&self.0);
        Self(entries)
    }

    /// Returns whether the local server, whose ID is `local_id`, wrote transactions that `primary` lacks.
    pub(super) fn has_errant_transactions(&self, primary: &Self, local_id: u32) -> bool {
        self.0.get(&local_id) > primary.completed_by(self).0.get(&local_id)
    }

    /// Returns the highest sequence number written by a server other than `local_id`.
    pub(super) fn last_replicated(&self, local_id: u32) -> Option<u64> {
        self.0.iter().filter(|(writer, _)| **writer != local_id).map(|(_, sequence)| *sequence).max()
    }

    /// Returns whether the local server has replicated transactions beyond everything that `primary` has.
    /// Only the highest sequence numbers are compared, because a cloned server knows just its last
    /// transaction.
    pub(super) fn is_newer_than(&self, primary: &Self, local_id: u32) -> bool {
        self.last_replicated(local_id) > primary.0.values().copied().max()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errant_transactions_of_an_old_primary_are_detected() {
        // The local server has ID 1. Columns: its state, the primary's state, their last common GTID, and
        // whether it has errant transactions.
        #[rustfmt::skip]
        let table = [
            ("0-1-11", "0-1-8,0-2-9", Some("0-1-8"), true),
            ("0-1-8", "0-1-8,0-2-9", Some("0-1-8"), false),
            ("0-2-5,0-1-8", "0-1-8,0-2-9", Some("0-1-8"), false),
            ("0-2-5,0-1-11", "0-2-5,0-1-8,0-2-9", Some("0-1-8"), true),
            // The primary's binary log starts at the point where it was cloned.
            ("0-2-5,0-1-8", "0-1-9", Some("0-1-8"), false),
            // An errant transaction, followed by transactions of the primary.
            ("0-1-9,0-2-12", "0-1-5,0-2-12", Some("0-2-12"), true),
            ("0-1-8", "0-2-9", None, true),
            ("", "0-2-9", None, false),
        ];
        for (local, primary, common, is_errant) in table {
            let local_state = GtidState::from_lists(&[local]);
            let primary_state = GtidState::from_lists(&[primary]);
            let found = local_state.last_common(&primary_state).map(|gtid| gtid.to_string());
            assert_eq!(found.as_deref(), common, "{local} {primary}");
            assert_eq!(
                local_state.has_errant_transactions(&primary_state, 1),
                is_errant,
                "{local} {primary}"
            );
        }
    }

    #[test]
    fn a_clone_gains_only_the_entries_before_the_last_common_transaction() {
        for (clone, other, expected) in [
            ("0-2-80,0-3-120", "0-1-50,0-2-80,0-3-100", "0-1-50,0-2-80,0-3-120"),
            // Server 1 wrote after the histories had parted.
            ("0-2-80,0-3-120", "0-2-80,0-1-90", "0-2-80,0-3-120"),
            // An entry that exists is never raised.
            ("0-1-40,0-2-80", "0-1-50,0-2-80", "0-1-40,0-2-80"),
            ("0-3-120", "0-1-50,0-2-80", "0-3-120"),
            ("", "0-1-50", ""),
        ] {
            let [state, other, expected] =
                [clone, other, expected].map(|text| GtidState::from_lists(&[text]));
            assert_eq!(state.completed_by(&other), expected, "{clone}");
        }
    }

    #[test]
    fn a_replica_is_newer_only_than_a_primary_that_has_lost_its_own_transactions() {
        // The replica is server 2.
        for (local, primary, expected) in [
            ("0-2-80,0-1-120", "0-1-120,0-2-80", false),
            ("0-2-80,0-1-120", "0-1-50,0-2-80", true),
            ("0-1-120", "", true),
            // The primary was cloned from this server.
            ("0-1-100,0-2-200", "0-2-200", false),
            ("0-1-100,0-2-101", "0-1-100", false),
        ] {
            let is_newer =
                GtidState::from_lists(&[local]).is_newer_than(&GtidState::from_lists(&[primary]), 2);
            assert_eq!(is_newer, expected, "{local} {primary}");
        }
    }

    #[test]
    fn list_yields_latest_gtid_and_other_domains() {
        assert_eq!(Gtid::latest("0-1-11,0-2-9").map(|gtid| gtid.sequence), Some(11));
        assert_eq!(Gtid::latest(""), None);
        assert!(has_other_domains("0-1-11,1-2-9") && !has_other_domains("0-1-11") && !has_other_domains(""));
    }
}
