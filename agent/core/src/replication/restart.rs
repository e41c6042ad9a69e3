//! Decides whether a restarted in-memory server, such as Redis, may be primary. It has at most its last
//! snapshot, and every replica would copy that.

use alloc::collections::BTreeMap;
use alloc::string::String;
use core::time::Duration;

use super::desired::DesiredState;
use super::observation::{Dataset, Peer};
use super::state::PersistentState;
use crate::base::Instant;

/// Grace period for a dead node after the server last replicated, in either direction: that node may only be
/// partitioned or paused.
const PARTITION_GRACE: Duration = Duration::from_secs(15);
/// Grace period for a dead node after the executor's start: it may be booting after the same power failure.
const BOOT_GRACE: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    Newest,
    /// The named node has newer data. Of several, it is one from the sync set, or else the one with the
    /// highest offset.
    Outdated(String),
    /// The named node may have newer data, but cannot be compared yet.
    Pending(String),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Restart {
    /// The time until which a server is waited for whose node is dead, or that is not yet demoted.
    grace_until: Instant,
}

impl Restart {
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            grace_until: now.after(BOOT_GRACE),
        }
    }

    /// Records that another server has the same data, as this one's primary or as its replica.
    pub(super) const fn replicated(&mut self, now: Instant) {
        self.grace_until = now.after(PARTITION_GRACE);
    }

    /// Compares the server with those of all other nodes. `own` is `None` while it is stopped.
    pub(super) fn compare(
        &self,
        own: Option<&Dataset>,
        peers: &BTreeMap<String, Peer>,
        desired: &DesiredState,
        state: &PersistentState,
        now: Instant,
    ) -> Comparison {
        let is_latest = own.is_some_and(|own| is_latest_snapshot(own, state));
        let may_be_behind = !is_latest && own.is_some_and(|own| !own.is_from_log);
        let is_in_grace = now < self.grace_until;
        let mut pending = None;
        let mut newer = None;
        for node in &desired.peers {
            let is_in_sync = state.sync_set.includes(node);
            let is_undecided = match peers.get(node) {
                _ if desired.is_dead(node) => is_in_grace,
                Some(Peer::Refusing) if is_in_sync && !is_latest => {
                    return Comparison::Outdated(node.clone());
                }
                Some(Peer::Unreachable | Peer::Refusing) | None => true,
                Some(Peer::Answers { dataset, is_member }) => {
                    let peer_server = PeerServer {
                        dataset,
                        is_member: *is_member,
                        is_in_sync,
                        wins_ties: !desired.in_maintenance,
                    };
                    if peer_server.is_newer(own, is_latest) {
                        newer = newer.max(Some((is_in_sync, dataset.offset, node)));
                        continue;
                    }
                    // Until it is demoted, a former primary looks like a server with foreign data.
                    is_in_grace && !is_member && dataset.has_keys
                }
            };
            if is_undecided && may_be_behind {
                pending = Some(node);
            }
        }
        match (newer, pending) {
            (Some((true, _, node)), _) | (Some((false, _, node)), None) => Comparison::Outdated(node.clone()),
            (_, Some(node)) => Comparison::Pending(node.clone()),
            (None, None) => Comparison::Newest,
        }
    }
}

/// Returns whether the server has loaded a snapshot from after the last connection of any replica.
///
/// Offsets cannot show that: an hour after its last replica, a primary frees its backlog and saves no offset.
pub(super) fn is_latest_snapshot(own: &Dataset, state: &PersistentState) -> bool {
    own.has_keys && state.alone_since.is_some() && own.saved_at > state.alone_since
}

/// The server of another node.
#[derive(Clone, Copy, Debug)]
struct PeerServer<'a> {
    dataset: &'a Dataset,
    is_member: bool,
    is_in_sync: bool,
    /// Set if a failover is cheaper than the risk that the restarted server lacks something.
    wins_ties: bool,
}

impl PeerServer<'_> {
    fn is_newer(&self, own: Option<&Dataset>, is_latest_snapshot: bool) -> bool {
        if own.is_some_and(|own| self.continues(own)) {
            return true;
        }
        if is_latest_snapshot || !self.dataset.has_keys {
            return false;
        }
        match own {
            Some(own) => self.has_outlived(own) || self.has_higher_offset(own),
            None => self.was_streaming(),
        }
    }

    /// Offsets of one replication ID are exact, even if the later writes have deleted every key.
    fn continues(&self, own: &Dataset) -> bool {
        let peer = self.dataset;
        let is_same_history = !own.id.is_empty() && [&peer.id, &peer.previous_id].contains(&&own.id);
        is_same_history && peer.offset > own.offset
    }

    const fn was_streaming(&self) -> bool {
        self.is_in_sync && self.dataset.has_followed
    }

    /// Returns whether the peer still has in memory what it received before the local server restarted.
    fn has_outlived(&self, own: &Dataset) -> bool {
        let is_complete = own.is_from_log || own.id == self.dataset.id;
        let is_older_process = self.was_streaming() && self.dataset.uptime > own.uptime;
        is_older_process && (self.wins_ties || !is_complete)
    }

    /// Offsets continue across promotions and full resyncs, so they also order the unrelated IDs of one group.
    fn has_higher_offset(&self, own: &Dataset) -> bool {
        let peer = self.dataset;
        let is_behind = if own.has_keys {
            !own.is_from_log && peer.offset > own.offset
        } else {
            peer.offset >= own.offset && own.id != peer.id
        };
        self.is_member && is_behind
    }
}

#[cfg(test)]
mod tests {
    use alloc::borrow::ToOwned as _;

    use super::*;

    fn snapshot(id: &str, offset: u64) -> Dataset {
        Dataset {
            id: id.to_owned(),
            offset,
            has_keys: true,
            ..Dataset::default()
        }
    }

    fn restarted(id: &str, offset: u64) -> Dataset {
        Dataset {
            uptime: 60,
            ..snapshot(id, offset)
        }
    }

    fn running(id: &str, offset: u64) -> Dataset {
        Dataset {
            has_followed: true,
            ..restarted(id, offset)
        }
    }

    #[test]
    fn the_dataset_with_more_writes_wins_whether_or_not_it_was_in_sync() {
        let empty = Dataset {
            has_keys: false,
            ..snapshot("new", 1)
        };
        let flushed = Dataset {
            has_keys: false,
            ..running("a", 9)
        };
        let log = Dataset {
            is_from_log: true,
            ..snapshot("log", 1)
        };
        let promoted = Dataset {
            previous_id: "a".to_owned(),
            ..flushed.clone()
        };
        let promoted = Dataset {
            id: "b".to_owned(),
            ..promoted
        };
        // Columns: the restarted server, its peer, the peer was in sync, the group can fail over, the peer is
        // newer.
        #[rustfmt::skip]
        let table = [
            (None,                    running("a", 9),   true,  true,  true),
            (None,                    running("a", 9),   false, true,  false),
            (None,                    restarted("a", 9), true,  true,  false),
            (Some(&empty),            running("a", 9),   false, true,  true),
            (Some(&empty),            running("a", 9),   true,  false, true),
            (Some(&empty),            log.clone(),       false, true,  true),
            (Some(&empty),            empty.clone(),     true,  true,  false),
            (Some(&snapshot("a", 5)), running("a", 9),   false, true,  true),
            (Some(&snapshot("a", 5)), running("b", 9),   false, true,  true),
            (Some(&snapshot("a", 5)), flushed,           false, true,  true),
            (Some(&snapshot("a", 5)), promoted,          false, true,  true),
            (Some(&snapshot("a", 9)), running("a", 5),   false, true,  false),
            (Some(&snapshot("a", 5)), restarted("a", 9), true,  true,  true),
            (Some(&snapshot("a", 9)), restarted("a", 5), true,  true,  false),
            (Some(&snapshot("a", 9)), running("a", 9),   true,  true,  true),
            (Some(&snapshot("a", 9)), running("a", 9),   true,  false, false),
            (Some(&log),              running("a", 9),   true,  true,  true),
            (Some(&log),              running("a", 9),   true,  false, false),
            (Some(&log),              running("a", 9),   false, true,  false),
        ];
        for (own, dataset, is_in_sync, wins_ties, expected) in table {
            let peer_server = PeerServer {
                dataset: &dataset,
                is_member: true,
                is_in_sync,
                wins_ties,
            };
            assert_eq!(
                peer_server.is_newer(own, false),
                expected,
                "{own:?} {peer_server:?}"
            );
        }
        let non_member = PeerServer {
            dataset: &running("x", 9),
            is_member: false,
            is_in_sync: false,
            wins_ties: true,
        };
        assert!(!non_member.is_newer(Some(&empty), false));
    }
}
