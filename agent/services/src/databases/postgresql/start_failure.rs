//! Finds in the server's log why it has not started, and whether its data are the cause.

use super::instance::Instance;
use crate::databases::engine::EngineError;
use crate::util::blocking;

/// Number of bytes at the end of the log that are searched.
const LOG_TAIL_BYTES: u64 = 10_000;
/// Clients that connect too early, and terminated backends, also produce fatal errors.
const UNRELATED: [&str; 2] = ["the database system is", "due to administrator command"];
/// Causes that a clone would not remove. The log has no error codes by default.
pub(super) const SHORTAGES: [&str; 5] =
    ["No space left", "Disk quota", "Cannot allocate memory", "out of memory", "Too many open files"];
const DENIALS: [&str; 2] = ["Permission denied", "Read-only file system"];
/// Fatal errors about the data, from xlogrecovery.c, xlog.c, bufmgr.c, md.c and relmapper.c. A panic is one, too.
const DAMAGE: [&str; 11] = [
    "is not a child of this server's history",
    "does not contain minimum recovery point",
    "checkpoint record",
    "could not find redo location",
    "WAL ends before",
    "control file",
    "invalid page",
    "could not read block",
    "could not access status of transaction",
    "relation mapping file",
    "is not a valid data directory",
];

/// Returns the error with which the server exited. `log_offset` is the log's size before the start.
pub(super) async fn read(instance: &Instance, log_offset: u64) -> Option<EngineError> {
    let Instance { owner, log, .. } = instance.clone();
    let tail = blocking::run(move || {
        let from = log_offset.max(owner.file_size(&log)?.saturating_sub(LOG_TAIL_BYTES));
        owner.read_range(&log, from, LOG_TAIL_BYTES)
    });
    parse(&String::from_utf8_lossy(&tail.await.ok()?))
}

/// Parses the last fatal error in the server's output.
pub(super) fn parse(log: &str) -> Option<EngineError> {
    let line = log
        .lines()
        .rfind(|line| contains_any(line, &["FATAL: ", "PANIC: "]) && !contains_any(line, &UNRELATED))?;
    let is_environmental = contains_any(line, &SHORTAGES) || contains_any(line, &DENIALS);
    let is_damaged = (line.contains("PANIC: ") || contains_any(line, &DAMAGE)) && !is_environmental;
    Some(if is_damaged { EngineError::Corrupt(line.to_owned()) } else { EngineError::Other(line.to_owned()) })
}

pub(super) fn contains_any(text: &str, fragments: &[&str]) -> bool {
    fragments.iter().any(|fragment| text.contains(fragment))
}

#[cfg(test)]
mod tests {
    use agent_core::replication::ErrorKind::{Corrupt, Other};

    use super::*;

    #[test]
    fn only_an_error_about_the_data_is_a_reason_for_a_clone() {
        for (log, expected) in [
            ("PANIC:  could not locate a valid checkpoint record", Some(Corrupt)),
            (
                "FATAL:  incorrect checksum in control file\nFATAL:  the database system is starting up",
                Some(Corrupt),
            ),
            ("PANIC:  could not write to file \"pg_wal/xlogtemp.7\": No space left on device", Some(Other)),
            ("FATAL:  could not create any TCP/IP sockets", Some(Other)),
            ("FATAL:  could not load pg_hba.conf", Some(Other)),
            ("LOG:  startup process (PID 7) was terminated by signal 9: Killed", None),
        ] {
            assert_eq!(parse(log).map(|error| error.kind()), expected, "{log}");
        }
    }
}
