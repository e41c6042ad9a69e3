//! Finds in the server's error log whether a start has failed because of the data. No line is reported, since it
//! may quote rows.

use std::path::PathBuf;

use agent_kernel::clock;

use super::instance::Instance;
use crate::util::blocking;
use crate::util::program::{CAPTURE_TIMEOUT, capture_output, command};

/// Number of bytes of the log file, and of lines of the journal, that are searched.
const FILE_BYTES: u64 = 256 << 10;
const JOURNAL_LINES: &str = "500";
/// Parts of errors about InnoDB's and Aria's files, the binary log and the system tables, in lower case.
const DAMAGE: [&str; 12] = [
    "corrupt",
    "checksum",
    "log scan aborted",
    "missing file_checkpoint",
    "no valid checkpoint",
    "cannot continue operation",
    "was not found at",
    "aria recovery failed",
    "can't init tc log",
    "crash recovery failed",
    "can't open and lock privilege tables",
    "data dictionary initialization failed",
];
/// Causes that a clone would not remove. Such an error is usually followed by one of the above.
const ENVIRONMENT: [&str; 9] = [
    "no space left",
    "disk is full",
    "permission denied",
    "access rights",
    "must be writable",
    "read-only file system",
    "allocate memory",
    "unable to lock",
    "encryption",
];

/// The end of the error log before a start.
pub(super) struct ErrorLog {
    /// The file of `log-error`, and its size. Without one, the server logs to the journal.
    file: Option<(PathBuf, u64)>,
    since_us: u64,
}

impl ErrorLog {
    pub(super) async fn mark(instance: &Instance) -> Self {
        let since_us = clock::wall_ns() / 1000;
        let Some(name) = instance.options.get("log-error") else { return Self { file: None, since_us } };
        let host = nix::unistd::gethostname().unwrap_or_default();
        let mut path =
            instance.directory.join(if name.is_empty() { &host } else { name.as_ref() as &std::ffi::OsStr });
        if name.is_empty() || path.extension().is_none() {
            path.set_extension("err");
        }
        let (owner, file) = (instance.owner.clone(), path.clone());
        let size = blocking::run(move || owner.file_size(&file)).await.unwrap_or_default();
        Self { file: Some((path, size)), since_us }
    }

    pub(super) async fn shows_damage(self, instance: &Instance) -> bool {
        let since = format!("--since=@{}.{:06}", self.since_us / 1_000_000, self.since_us % 1_000_000);
        let arguments = ["-q", "-o", "cat", "-n", JOURNAL_LINES, "-u", &instance.unit, &since];
        let journal = capture_output(command("journalctl", arguments), CAPTURE_TIMEOUT).await;
        let mut text = journal.map_or_default(|output| output.stdout);
        if let Some((path, size)) = self.file {
            let owner = instance.owner.clone();
            text.extend(
                blocking::run(move || owner.read_range(&path, size, FILE_BYTES)).await.unwrap_or_default(),
            );
        }
        is_damage(&String::from_utf8_lossy(&text))
    }
}

fn is_damage(log: &str) -> bool {
    let log = log.to_lowercase();
    let mut errors = log.lines().filter(|line| line.contains("[error]"));
    !ENVIRONMENT.iter().any(|cause| errors.clone().any(|line| line.contains(cause)))
        && errors.any(|line| DAMAGE.iter().any(|part| line.contains(part)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_error_about_the_data_is_a_reason_for_a_clone() {
        for (log, expected) in [
            ("0 [ERROR] InnoDB: Plugin initialization aborted with error Data structure corruption", true),
            (
                "0 [ERROR] mariadbd: File './binlog.index' (Errcode: 13 \"Permission denied\")\n0 [ERROR] Can't init tc log",
                false,
            ),
            (
                "0 [ERROR] Can't start server: Bind on TCP/IP port. Got error: 98: Address already in use",
                false,
            ),
            ("0 [Note] InnoDB: Using crc32 checksums\n0 [ERROR] mariadbd: unknown variable 'a=1'", false),
        ] {
            assert_eq!(is_damage(log), expected, "{log}");
        }
    }
}
