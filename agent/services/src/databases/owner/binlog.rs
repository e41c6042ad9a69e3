//! Finds the offset at which MySQL's active binary log can be truncated, to rewind a former primary.
//!
//! A commit that is waiting for the replica is in the binary log, but only *prepared* in InnoDB. Crash
//! recovery commits the transactions that are in the log, and rolls back the rest. So if the log is truncated
//! before the transactions that the new primary never received, the old primary can replicate from it.
//!
//! A binary log can reach a gigabyte, so it is parsed in the helper process.

use std::io::{self, BufReader, Read, Seek};

use serde::{Deserialize, Serialize};

/// The magic number of an unencrypted binary log.
const BINLOG_MAGIC: [u8; 4] = *b"\xfebin";
/// The length of the common event header, and the offsets of its fields.
const LOG_EVENT_HEADER_LEN: usize = 19;
const EVENT_TYPE_OFFSET: usize = 4;
const EVENT_LEN_OFFSET: usize = 9;
const FLAGS_OFFSET: usize = 17;
/// Set on the first event until the server closes the log cleanly.
const LOG_EVENT_BINLOG_IN_USE_F: u8 = 1;
/// The length of the magic number and the first event header.
pub(super) const HEADER_LEN: u64 = (BINLOG_MAGIC.len() + LOG_EVENT_HEADER_LEN) as u64;
/// The length of the GTID at the start of a GTID event: flags, server UUID and transaction number.
const GTID_LEN: usize = 1 + 16 + 8;

/// Event types that begin a transaction.
const GTID_LOG_EVENT: u8 = 33;
const ANONYMOUS_GTID_LOG_EVENT: u8 = 34;
const GTID_TAGGED_LOG_EVENT: u8 = 42;
/// Event types that end an InnoDB transaction: its commit, or the whole transaction in compressed form.
const XID_EVENT: u8 = 16;
const TRANSACTION_PAYLOAD_EVENT: u8 = 40;
const TABLE_MAP_EVENT: u8 = 19;
const WRITE_ROWS_EVENT: u8 = 30;
const UPDATE_ROWS_EVENT: u8 = 31;
const DELETE_ROWS_EVENT: u8 = 32;
/// Event types that never end a transaction.
const UNFINISHED: [u8; 5] =
    [GTID_LOG_EVENT, TABLE_MAP_EVENT, WRITE_ROWS_EVENT, UPDATE_ROWS_EVENT, DELETE_ROWS_EVENT];

/// An inclusive range of transaction numbers from one server UUID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::databases) struct GtidRange {
    pub(in crate::databases) server: u128,
    pub(in crate::databases) first: u64,
    pub(in crate::databases) last: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Truncation {
    /// The new length of the file.
    pub(super) offset: u64,
    /// The number of transactions removed.
    pub(super) transactions: usize,
}

struct Event {
    offset: u64,
    kind: u8,
    flags: u8,
    /// The server UUID and transaction number, for a GTID event.
    gtid: Option<(u128, u64)>,
}

/// Returns whether the server never closed the log that begins with `header`.
pub(super) fn is_in_use(header: &[u8]) -> bool {
    let flags = header.strip_prefix(&BINLOG_MAGIC).and_then(|event| event.get(FLAGS_OFFSET));
    flags.is_some_and(|flags| flags & LOG_EVENT_BINLOG_IN_USE_F != 0)
}

/// Finds the first transaction that is not in `retained`. Returns `None` if there is none, or if crash
/// recovery would not roll back everything from there on.
pub(super) fn find_truncation(
    log: impl Read + Seek,
    retained: &[GtidRange],
) -> io::Result<Option<Truncation>> {
    let mut log = Log { bytes: BufReader::new(log), offset: BINLOG_MAGIC.len() as u64 };
    let has_crashed = log.read()? == Some(BINLOG_MAGIC)
        && log.next_event()?.is_some_and(|event| event.flags & LOG_EVENT_BINLOG_IN_USE_F != 0);
    if !has_crashed {
        return Ok(None);
    }
    let is_retained = |(server, number)| {
        retained.iter().any(|range| range.server == server && (range.first..=range.last).contains(&number))
    };
    while let Some(event) = log.next_event()? {
        if event.gtid.is_some_and(|gtid| !is_retained(gtid)) {
            return Ok(log
                .count_remaining()?
                .map(|transactions| Truncation { offset: event.offset, transactions }));
        }
    }
    Ok(None)
}

struct Log<R> {
    bytes: BufReader<R>,
    /// The offset of the next event.
    offset: u64,
}

impl<R: Read + Seek> Log<R> {
    /// Counts the current transaction and all later ones. Returns `None` if one of them is not an InnoDB
    /// transaction: it cannot be rolled back, and the binary log is the only record that this server has it.
    fn count_remaining(&mut self) -> io::Result<Option<usize>> {
        let mut begun = 1;
        let mut ended = 0;
        let mut last = GTID_LOG_EVENT;
        while let Some(Event { kind, .. }) = self.next_event()? {
            match kind {
                GTID_LOG_EVENT | ANONYMOUS_GTID_LOG_EVENT | GTID_TAGGED_LOG_EVENT => begun += 1,
                XID_EVENT | TRANSACTION_PAYLOAD_EVENT => ended += 1,
                _ => {}
            }
            last = kind;
        }
        let is_torn = UNFINISHED.contains(&last);
        Ok((begun == ended + usize::from(is_torn)).then_some(begun))
    }

    /// Reads the next event. Returns `None` at the end of the log, or at a truncated event.
    fn next_event(&mut self) -> io::Result<Option<Event>> {
        let Some(header) = self.read::<LOG_EVENT_HEADER_LEN>()? else { return Ok(None) };
        let length = u32::from_le_bytes([0, 1, 2, 3].map(|byte| header[EVENT_LEN_OFFSET + byte]));
        let mut event = Event {
            offset: self.offset,
            kind: header[EVENT_TYPE_OFFSET],
            flags: header[FLAGS_OFFSET],
            gtid: None,
        };
        let mut rest = i64::from(length) - LOG_EVENT_HEADER_LEN as i64;
        if event.kind == GTID_LOG_EVENT {
            event.gtid = self.read::<GTID_LEN>()?.and_then(|bytes| parse_gtid(&bytes));
            rest -= GTID_LEN as i64;
        }
        if rest < 0 {
            return Ok(None);
        }
        self.bytes.seek_relative(rest)?;
        self.offset += u64::from(length);
        Ok(Some(event))
    }

    fn read<const N: usize>(&mut self) -> io::Result<Option<[u8; N]>> {
        let mut bytes = [0; N];
        match self.bytes.read_exact(&mut bytes) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
            read => read.map(|()| Some(bytes)),
        }
    }
}

fn parse_gtid([_flags, rest @ ..]: &[u8; GTID_LEN]) -> Option<(u128, u64)> {
    Some((u128::from_be_bytes(*rest.first_chunk()?), u64::from_le_bytes(*rest.last_chunk()?)))
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    const SERVER: u128 = 0x134c_3a5f_0091_11f2_b1ba_4845_83bf_35ca;
    const QUERY_EVENT: u8 = 2;
    const ROWS: u8 = WRITE_ROWS_EVENT;
    const FORMAT_DESCRIPTION_EVENT: u8 = 15;

    fn event(kind: u8, flags: u8, body: &[u8]) -> Vec<u8> {
        let length = u32::try_from(LOG_EVENT_HEADER_LEN + body.len()).unwrap().to_le_bytes();
        [&[0; 4][..], &[kind], &[0; 4], &length, &[0; 4], &[flags, 0], body].concat()
    }

    fn transaction(number: u64, kinds: &[u8]) -> Vec<u8> {
        let gtid = [&[0][..], &SERVER.to_be_bytes(), &number.to_le_bytes(), &[0; 30]].concat();
        let events = kinds.iter().flat_map(|kind| event(*kind, 0, &[7; 40]));
        event(GTID_LOG_EVENT, 0, &gtid).into_iter().chain(events).collect()
    }

    #[test]
    fn only_transactions_that_recovery_rolls_back_are_truncated() {
        let rows = |number| transaction(number, &[QUERY_EVENT, ROWS, XID_EVENT]);
        let begin = |flags| {
            [BINLOG_MAGIC.to_vec(), event(FORMAT_DESCRIPTION_EVENT, flags, &[0; 100]), rows(1), rows(2)]
                .concat()
        };
        let truncation = |transactions| {
            Some(Truncation { offset: begin(LOG_EVENT_BINLOG_IN_USE_F).len() as u64, transactions })
        };
        let retained = [GtidRange { server: SERVER, first: 1, last: 2 }];
        for (case, flags, tail, expected) in [
            ("the other node has everything", LOG_EVENT_BINLOG_IN_USE_F, vec![], None),
            ("two commits waited", LOG_EVENT_BINLOG_IN_USE_F, vec![rows(3), rows(4)], truncation(2)),
            (
                "they are compressed",
                LOG_EVENT_BINLOG_IN_USE_F,
                vec![transaction(3, &[TRANSACTION_PAYLOAD_EVENT])],
                truncation(1),
            ),
            ("the server was stopped, and has committed them", 0, vec![rows(3)], None),
            (
                "a table was created",
                LOG_EVENT_BINLOG_IN_USE_F,
                vec![transaction(3, &[QUERY_EVENT]), rows(4)],
                None,
            ),
            (
                "a table in MyISAM",
                LOG_EVENT_BINLOG_IN_USE_F,
                vec![rows(3), transaction(4, &[QUERY_EVENT, ROWS, QUERY_EVENT])],
                None,
            ),
            (
                "the last one is torn",
                LOG_EVENT_BINLOG_IN_USE_F,
                vec![rows(3), transaction(4, &[QUERY_EVENT, ROWS])],
                truncation(2),
            ),
            (
                "zeros after a loss of power",
                LOG_EVENT_BINLOG_IN_USE_F,
                vec![rows(3), vec![0; 500]],
                truncation(1),
            ),
        ] {
            let log = [begin(flags), tail.concat()].concat();
            assert_eq!(find_truncation(Cursor::new(log), &retained).unwrap(), expected, "{case}");
        }
    }

    #[test]
    fn other_files_are_left_alone() {
        for bytes in [&b""[..], b"\xfebin", b"\xfdbin and then it is encrypted", &[0xfe; 100]] {
            assert_eq!(find_truncation(Cursor::new(bytes), &[]).unwrap(), None);
        }
    }
}
