//! Compares the GTID histories of two servers, to determine whether one can replicate from the other.

use agent_core::replication::Position;

use super::gtid::GtidState;
use super::gtid_set::GtidSet;

/// The transactions that a server has. `server` is its own `server_id` or `server_uuid`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum GtidHistory {
    Mariadb { server: u32, positions: GtidState },
    Mysql { server: u128, set: GtidSet },
}

impl GtidHistory {
    /// Returns the last transaction of each server that has written any.
    pub(super) fn position(&self) -> Position {
        let branches = match self {
            Self::Mariadb { positions, .. } => positions.last_sequences().clone(),
            Self::Mysql { set, .. } => {
                set.last_numbers().map(|(uuid, last)| (time_low(uuid), last)).collect()
            }
        };
        Position { system: 0, branches }
    }

    /// Returns [`Self::position`] in a form that can be compared with that of `peer`.
    pub(super) fn position_beside(&self, peer: Option<&Self>) -> Position {
        match (self, peer) {
            (Self::Mariadb { server, positions }, Some(Self::Mariadb { positions: other, .. })) => {
                Self::Mariadb { server: *server, positions: positions.completed_by(other) }.position()
            }
            (Self::Mariadb { .. } | Self::Mysql { .. }, _) => self.position(),
        }
    }

    /// Returns the end of [`Self::position`]. MySQL does not order the transactions of different servers, so the
    /// last one may be this server's or its `peer`'s.
    pub(super) fn tip(&self, peer: Option<&Self>) -> Position {
        let mut position = self.position();
        let last = position.branches.iter().max_by_key(|(_, last)| **last).map(|(branch, _)| *branch);
        let ends = match (self, peer) {
            (Self::Mariadb { .. }, _) => [last, None],
            (Self::Mysql { server, .. }, Some(Self::Mysql { server: other, .. })) => {
                [server, other].map(|uuid| Some(time_low(*uuid)))
            }
            (Self::Mysql { server, .. }, _) => [Some(time_low(*server)), None],
        };
        let end = |branch: u32| (branch, position.branches.get(&branch).copied().unwrap_or_default());
        position.branches = ends.into_iter().flatten().map(end).collect();
        position
    }

    /// Returns whether this server wrote transactions that `primary` never received. They must be discarded
    /// before it can replicate.
    pub(super) fn has_errant_transactions(&self, primary: &Self) -> bool {
        match (self, primary) {
            (Self::Mariadb { server, positions }, Self::Mariadb { positions: other, .. }) => {
                positions.has_errant_transactions(other, *server)
            }
            (Self::Mysql { server, set }, Self::Mysql { set: other, .. }) => {
                set.origins_missing_from(other).any(|origin| origin == *server)
            }
            (Self::Mariadb { .. }, Self::Mysql { .. }) | (Self::Mysql { .. }, Self::Mariadb { .. }) => false,
        }
    }

    /// Returns whether this server has replicated transactions that `primary` has since lost, for example by
    /// a restore from a backup or snapshot. `primary` must have been queried after this server received its
    /// last transaction.
    pub(super) fn is_newer_than(&self, primary: &Self) -> bool {
        match (self, primary) {
            (Self::Mariadb { server, positions }, Self::Mariadb { positions: other, .. }) => {
                positions.is_newer_than(other, *server)
            }
            (Self::Mysql { server, set }, Self::Mysql { set: other, .. }) => {
                set.origins_missing_from(other).any(|origin| origin != *server)
            }
            (Self::Mariadb { .. }, Self::Mysql { .. }) | (Self::Mysql { .. }, Self::Mariadb { .. }) => false,
        }
    }
}

/// Returns the first group of a UUID, which differs most between servers (RFC 9562, section 5.1).
fn time_low(uuid: u128) -> u32 {
    u32::try_from(uuid >> 96).unwrap_or_default()
}

pub(super) fn format_mariadb(position: &Position) -> String {
    format_gtids(position.branches.iter().map(|(server, last)| format!("0-{server}-{last}")))
}

pub(super) fn format_mysql(position: &Position) -> String {
    format_gtids(position.branches.iter().map(|(uuid, last)| format!("{uuid:08x}-...:{last}")))
}

fn format_gtids(gtids: impl Iterator<Item = String>) -> String {
    let list = gtids.collect::<Vec<_>>().join(",");
    if list.is_empty() { "no transactions".to_owned() } else { format!("transactions up to {list}") }
}
