//! Decides whether a restarted server may become primary. It has at most its last snapshot, and every replica would copy that.

use super::server::Info;

/// Length of the RDB file prefix that contains the auxiliary field `ctime`.
pub(super) const RDB_HEADER: u64 = 256;
/// `RDB_OPCODE_AUX` and the length-prefixed key.
const RDB_CTIME: &[u8] = b"\xfa\x05ctime";
/// `RDB_ENCVAL` with `RDB_ENC_INT32`. Later than 2038, the value is a decimal string.
const RDB_INT32: u8 = 0xc2;

/// Result of comparing a restarted server's data with those of the other nodes.
#[derive(Clone, Debug)]
pub(super) enum Comparison {
    Newest,
    /// This node has newer data. Of several, it is one from the sync set, or else the one with the most writes.
    Outdated(String),
    /// This node may have newer data, and does not say yet.
    Pending(String),
}

/// Observed state of another node's server.
#[derive(Clone, Copy, Debug)]
pub(super) struct Peer<'a> {
    pub(super) info: &'a Info,
    /// Whether it was in the sync set when the server here was last primary.
    pub(super) is_successor: bool,
    /// Whether it replicates a node of the group, or waits to. Otherwise its offset counts somebody else's writes.
    pub(super) is_replica: bool,
}

/// Returns whether a peer has newer data than the server here. `own` is `None` while that is stopped.
///
/// Offsets continue across promotions and full resyncs, and a snapshot restores its offset. So they order the copies of one group.
pub(super) fn is_newer(peer: Peer<'_>, own: Option<&Info>) -> bool {
    let Peer { info, is_successor, is_replica } = peer;
    if !info.has_data {
        return false;
    }
    if is_successor && info.has_followed && own.is_none_or(|own| info.uptime > own.uptime) {
        return true;
    }
    match own {
        Some(own) if is_replica && !own.has_data => info.position >= own.position,
        Some(own) if is_replica && !has_own_log(own) => info.position > own.position,
        Some(_) | None => false,
    }
}

/// Returns whether a server has loaded an append-only file. That restores no offset, but all writes up to the last second.
pub(super) const fn has_own_log(info: &Info) -> bool {
    info.is_append_only && info.has_data
}

/// Returns when a snapshot was taken, in seconds since 1970, from the first bytes of its file.
pub(super) fn snapshot_time(header: &[u8]) -> Option<u64> {
    let key = header.windows(RDB_CTIME.len()).position(|window| window == RDB_CTIME)?;
    match header.get(key + RDB_CTIME.len()..)? {
        [RDB_INT32, value @ ..] => Some(u32::from_le_bytes(*value.first_chunk()?).into()),
        [length, digits @ ..] => str::from_utf8(digits.get(..usize::from(*length))?).ok()?.parse().ok(),
        [] => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_snapshot_is_read_in_both_encodings() {
        let time = |value: &[u8]| {
            snapshot_time(&[b"REDIS0010\xfa\x09redis-ver\x067.0.15", RDB_CTIME, value].concat())
        };
        assert_eq!(time(b"\xc2\x01\x00\x00\x60\xfa"), Some(0x6000_0001));
        assert_eq!(time(b"\x0a2200000000\xfa"), Some(2_200_000_000));
        assert_eq!([time(b"\xc2\x01"), time(b"\x0a22"), time(b""), snapshot_time(b"")], [None; 4]);
    }

    #[test]
    fn the_copy_with_more_writes_wins_whether_or_not_it_was_in_sync() {
        let snapshot = |position| Info { has_data: true, position, ..Info::default() };
        let running = |position| Info { has_followed: true, uptime: 60, ..snapshot(position) };
        let restarted = |position| Info { uptime: 60, ..snapshot(position) };
        let empty = Info { position: 1, ..Info::default() };
        let log = Info { is_append_only: true, ..snapshot(1) };
        // The columns: the server here, the peer, whether that was in sync, whether it is newer.
        for (own, info, is_successor, expected) in [
            (None, running(9), true, true),
            (None, running(9), false, false),
            (None, restarted(9), true, false),
            (Some(&empty), running(9), false, true),
            (Some(&empty), log.clone(), false, true),
            (Some(&empty), empty.clone(), true, false),
            (Some(&snapshot(5)), running(9), false, true),
            (Some(&snapshot(9)), running(5), false, false),
            (Some(&snapshot(5)), restarted(9), true, true),
            (Some(&snapshot(9)), restarted(5), true, false),
            (Some(&log), running(9), true, true),
            (Some(&log), running(9), false, false),
        ] {
            let peer = Peer { info: &info, is_successor, is_replica: true };
            assert_eq!(is_newer(peer, own), expected, "{own:?} {peer:?}");
        }
        let stranger = Peer { info: &running(9), is_successor: false, is_replica: false };
        assert!(!is_newer(stranger, Some(&empty)));
    }
}
