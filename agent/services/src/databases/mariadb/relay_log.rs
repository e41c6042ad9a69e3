//! Makes MariaDB apply its relay log after both replication threads have stopped, as happens on every
//! restart.
//!
//! In GTID mode, `START SLAVE` would purge the relay log and fetch it again from a primary that may be dead.
//! In file-and-position mode it does not. The server no longer knows where it stopped or what it had
//! received, so both are recovered from `SHOW RELAYLOG EVENTS`, which also decrypts the log.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thiserror::Error;

use super::dialect::quote_literal;
use super::gtid::Gtid;
use super::info::ServerInfo;
use super::instance::Instance;
use super::login;
use super::wire::{Row, Session, WireError};
use crate::databases::owner::Owner;
use crate::util::blocking;

/// Timeout for stopping the applier, and for listing the next event.
const STEP_TIMEOUT: Duration = Duration::from_secs(90);
/// The maximum `max_allowed_packet`. The server cannot list an event that is larger than the session's value.
const PACKET_MAX: u64 = 1 << 30;
/// Offset of the first event in a file, after the magic number.
const FIRST_EVENT: u64 = 4;
/// Offset of the length field in an event header. This field is never encrypted.
const EVENT_LEN_OFFSET: u64 = 9;

#[derive(Debug, Error)]
pub(super) enum RelayLogError {
    #[error(transparent)]
    Server(#[from] WireError),
    #[error(transparent)]
    File(#[from] io::Error),
    #[error("the server cannot read its relay log {} at offset {offset}", file.display())]
    Unreadable { file: PathBuf, offset: u64 },
    #[error("its relay log lacks the transactions before {0}")]
    Gap(Gtid),
}

/// The unapplied transactions in the relay log.
#[derive(Debug, Default, PartialEq, Eq)]
struct Backlog {
    /// The sequence number of the last applied transaction.
    applied: u64,
    /// The file and offset at which the first one begins.
    start: Option<(String, u64)>,
    /// The last complete one. A partial transaction was never acknowledged.
    last: Option<Gtid>,
    /// The transaction being read, and whether it is a single statement without `BEGIN`.
    open: Option<(Gtid, bool)>,
    /// The first transaction whose predecessor is missing. In file-and-position mode, the server would apply
    /// it anyway.
    gap: Option<Gtid>,
}

impl Backlog {
    fn read_event(&mut self, file: &str, offset: u64, kind: &str, info: &str) {
        if kind == "Gtid" {
            // `BEGIN GTID 0-1-7 cid=9`, `GTID 0-1-7`, or `XA START X'61',X'',1 GTID 0-1-7`.
            let gtid = info.split(' ').skip_while(|word| *word != "GTID").nth(1).and_then(Gtid::latest);
            self.open =
                gtid.filter(|gtid| gtid.sequence > self.applied).map(|gtid| (gtid, info.starts_with("GTID")));
            let next = self.last.map_or(self.applied, |last| last.sequence).saturating_add(1);
            self.gap = self.gap.or(gtid.filter(|gtid| gtid.sequence > next));
            if self.open.is_some() && self.start.is_none() {
                self.start = Some((file.to_owned(), offset));
            }
            return;
        }
        let Some((gtid, is_standalone)) = self.open else { return };
        let is_end = match kind {
            "Xid" | "XA_prepare" => true,
            "Query" | "Query_compressed" => is_standalone || ["COMMIT", "ROLLBACK"].contains(&info),
            _ => false,
        };
        if is_end {
            self.last = Some(gtid);
            self.open = None;
        }
    }
}

/// Starts the applier at the first unapplied transaction. Returns the last GTID that it must reach, or `None`
/// if there is nothing to apply.
pub(super) async fn start_applying(instance: &Instance) -> Result<Option<Gtid>, RelayLogError> {
    let mut session = open_for_large_events(instance).await?;
    // The previous executor may have started it.
    session.rows_with_timeout(STEP_TIMEOUT, "STOP SLAVE").await?;
    let applied = ServerInfo::query(&mut session).await?.replicated;
    let current = session.row("SHOW SLAVE STATUS").await?.text("Relay_Log_File").to_owned();
    let mut backlog = Backlog { applied, ..Backlog::default() };
    for file in files_from(instance, &current).await? {
        read_file(&mut session, &instance.owner, file, &mut backlog).await?;
    }
    if let Some(gtid) = backlog.gap {
        return Err(RelayLogError::Gap(gtid));
    }
    let (Some((file, offset)), Some(last)) = (backlog.start, backlog.last) else { return Ok(None) };
    let file = quote_literal(&file);
    // MariaDB 10.11.19 crashes here with parallel appliers. They are re-enabled when replication is set up
    // again.
    session.run("SET GLOBAL slave_parallel_threads = 0").await?;
    session
        .run(&format!(
            "CHANGE MASTER TO MASTER_USE_GTID = no, MASTER_DELAY = 0, RELAY_LOG_FILE = {file}, RELAY_LOG_POS = {offset}"
        ))
        .await?;
    session.run("START SLAVE SQL_THREAD").await?;
    session.close().await;
    Ok(Some(last))
}

/// Opens a session with the maximum `max_allowed_packet`. A session copies the global value when it opens and
/// cannot change it, so the global value is raised temporarily.
async fn open_for_large_events(instance: &Instance) -> Result<Session, WireError> {
    let (_, mut first) = login::open(instance).await?;
    let row = first.row("SELECT @@GLOBAL.max_allowed_packet AS bytes").await?;
    let before: u64 = row.number("bytes").ok_or(WireError::Protocol)?;
    first.run(&format!("SET GLOBAL max_allowed_packet = {PACKET_MAX}")).await?;
    let second = login::open(instance).await;
    first.run(&format!("SET GLOBAL max_allowed_packet = {before}")).await?;
    first.close().await;
    Ok(second?.1)
}

/// Returns the relay log file `current`, such as `mysqld-relay-bin.000007`, and all later ones. Earlier files
/// are fully applied.
async fn files_from(instance: &Instance, current: &str) -> io::Result<Vec<PathBuf>> {
    let Some((name, Ok(first))) =
        current.rsplit_once('.').map(|(name, number)| (name, number.parse::<u64>()))
    else {
        return Ok(Vec::new());
    };
    let stem = instance.log_base_path("relay-log").unwrap_or_else(|| instance.directory.join(name));
    let owner = instance.owner.clone();
    blocking::run(move || {
        let mut files = Vec::new();
        for number in first.. {
            let file = PathBuf::from(format!("{}.{number:06}", stem.display()));
            if owner.exists(&file)? {
                files.push(file);
            } else if number == first {
                return Err(io::Error::new(
                    io::ErrorKind::NotFound,
                    format!("the relay log {} is missing", file.display()),
                ));
            } else {
                break;
            }
        }
        Ok(files)
    })
    .await
}

/// Adds the events of one file to `backlog`. Fails unless the server read the file to its end, or to an event
/// truncated by a crash.
async fn read_file(
    session: &mut Session,
    owner: &Owner,
    file: PathBuf,
    backlog: &mut Backlog,
) -> Result<(), RelayLogError> {
    let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let mut last_event = None;
    let read_event = |event: Row| {
        let Some(offset) = event.number("Pos") else { return };
        backlog.read_event(&name, offset, event.text("Event_type"), event.text("Info"));
        last_event = Some(offset);
    };
    match session
        .scan(STEP_TIMEOUT, &format!("SHOW RELAYLOG EVENTS IN {}", quote_literal(&name)), read_event)
        .await
    {
        // The server returns the same error for a truncated last event as for any other failure, so check the
        // file itself.
        Ok(()) | Err(WireError::Server(_)) => {}
        Err(error) => return Err(error.into()),
    }
    let owner = owner.clone();
    blocking::run(move || match unread_event(&owner, &file, last_event)? {
        Some(offset) => Err(RelayLogError::Unreadable { file, offset }),
        None => Ok(()),
    })
    .await
}

/// Returns the offset of the event after `last`, if the file contains all of it.
fn unread_event(owner: &Owner, file: &Path, last: Option<u64>) -> io::Result<Option<u64>> {
    let next = match last {
        Some(offset) => offset.saturating_add(event_length(owner, file, offset)?),
        None => FIRST_EVENT,
    };
    // After a power loss a file may end in zeros.
    let length = event_length(owner, file, next)?;
    Ok((length > 0 && next.saturating_add(length) <= owner.file_size(file)?).then_some(next))
}

/// Returns the length of the event at `offset`, or 0 if its header is truncated.
fn event_length(owner: &Owner, file: &Path, offset: u64) -> io::Result<u64> {
    let field = owner.read_range(file, offset.saturating_add(EVENT_LEN_OFFSET), 4)?;
    Ok(field.try_into().map_or(0, u32::from_le_bytes).into())
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::string::string_regex;

    use super::*;

    #[test]
    fn backlog_spans_first_unapplied_to_last_complete_transaction() {
        let applied = [("Gtid", "BEGIN GTID 0-1-7"), ("Xid", "COMMIT /* xid=9 */")];
        let begin = ("Gtid", "BEGIN GTID 0-1-8 cid=3");
        for (events, is_complete) in [
            (&[begin, ("Write_rows_v1", "table_id: 1"), ("Xid", "COMMIT /* xid=10 */")][..], true),
            (&[begin, ("Rotate", "relay.000003;pos=4"), ("Query", "COMMIT")], true),
            (&[("Gtid", "GTID 0-1-8"), ("Query", "CREATE TABLE t (n INT)")], true),
            (&[("Gtid", "XA START X'61',X'',1 GTID 0-1-8"), ("XA_prepare", "XA PREPARE X'61',X'',1")], true),
            (&[begin, ("Query", "SAVEPOINT `a`"), ("Annotate_rows", "COMMIT")], false),
            (&[("Gtid", "GTID 0-1-8")], false),
        ] {
            let mut backlog = Backlog { applied: 7, ..Backlog::default() };
            for (offset, (kind, info)) in (0..).zip(applied.iter().chain(events)) {
                backlog.read_event("relay.000002", offset, kind, info);
            }
            assert_eq!(backlog.start, Some(("relay.000002".to_owned(), 2)), "{events:?}");
            assert_eq!(backlog.last, Gtid::latest("0-1-8").filter(|_| is_complete), "{events:?}");
        }
    }

    #[test]
    fn a_missing_transaction_is_noticed() {
        for (numbers, expected) in
            [([6, 7, 8], None), ([8, 9, 10], None), ([9, 10, 11], Some(9)), ([8, 10, 12], Some(10))]
        {
            let mut backlog = Backlog { applied: 7, ..Backlog::default() };
            for number in numbers {
                backlog.read_event("relay.000002", 4, "Gtid", &format!("BEGIN GTID 0-1-{number}"));
                backlog.read_event("relay.000002", 9, "Xid", "COMMIT");
            }
            assert_eq!(backlog.gap.map(|gtid| gtid.sequence), expected, "{numbers:?}");
        }
    }

    #[test]
    fn only_a_truncated_event_may_stay_unread() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("relay.000002");
        let event = [&[1; 9][..], &30_u32.to_le_bytes(), &[1; 17]].concat();
        for (tail, expected) in [
            (&[][..], None),
            (&event[..10], None),
            (&event[..29], None),
            (&[0; 99], None),
            (&event, Some(34)),
        ] {
            std::fs::write(&file, [b"\xfebin", &event[..], tail].concat()).unwrap();
            assert_eq!(unread_event(&Owner::current(), &file, Some(4)).unwrap(), expected, "{tail:?}");
        }
        assert_eq!(unread_event(&Owner::current(), &file, None).unwrap(), Some(4));
    }

    proptest! {
        /// Users control the text of the statements, and a crash may end the log anywhere.
        #[test]
        fn only_complete_transactions_count_whatever_they_contain(
            transactions in vec(vec(string_regex("COMMIT|BEGIN GTID 0-1-99|.{0,40}").unwrap(), 0..4), 1..8),
            applied in 0..8_u64,
            written in 0..40_usize,
        ) {
            let mut events = Vec::new();
            for (number, statements) in (1..).zip(transactions) {
                events.push(("Gtid", format!("BEGIN GTID 0-1-{number}")));
                events.extend(statements.into_iter().map(|text| ("Annotate_rows", text)));
                events.push(("Xid", "COMMIT".to_owned()));
            }
            events.truncate(written);
            let mut backlog = Backlog { applied, ..Backlog::default() };
            events.iter().for_each(|(kind, info)| backlog.read_event("relay.000002", 4, kind, info));
            let complete = events.iter().filter(|(kind, _)| *kind == "Xid").count() as u64;
            prop_assert_eq!(backlog.last.map(|gtid| gtid.sequence), (complete > applied).then_some(complete));
            prop_assert_eq!(backlog.gap, None);
        }

        #[test]
        fn an_unread_event_lies_within_any_file(
            bytes in vec(prop_oneof![3 => Just(0), 1 => any::<u8>()], 0..300),
            last in proptest::option::of(0..300_u64),
        ) {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, &bytes).unwrap();
            if let Some(offset) = unread_event(&Owner::current(), file.path(), last).unwrap() {
                let event = &bytes[offset as usize..];
                let length = u32::from_le_bytes(*event[EVENT_LEN_OFFSET as usize..].first_chunk().unwrap());
                prop_assert!((1..=event.len()).contains(&(length as usize)));
            }
        }
    }
}
