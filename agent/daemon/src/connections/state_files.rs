//! Saves and restores connection state across a restart of the agent: the connections that have no local
//! socket, and the client tables. Local connections are read from the kernel instead. The files are not
//! synced to disk, because only the next process reads them.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use agent_common::maps::connections::MESSAGE_MAX;
use agent_config::files::remove;

use crate::connections::client_table::ClientTable;

const FILE: &str = "connections";
const CLIENT_TABLES_FILE: &str = "clients.json";
/// Maximum file size. A full table is far smaller.
const FILE_MAX: u64 = 16 * 1024 * 1024;
/// The files list client addresses, so only root may read them.
const MODE: u32 = 0o600;

/// Writes connection messages, each prefixed with its length.
pub(super) fn store(state_dir: &Path, messages: &[Vec<u8>]) -> io::Result<()> {
    if messages.is_empty() {
        return Ok(());
    }
    let mut content = Vec::with_capacity(messages.len() * (2 + MESSAGE_MAX));
    for message in messages {
        content.extend((message.len() as u16).to_be_bytes());
        content.extend(message);
    }
    write(&state_dir.join(FILE), &content)
}

/// Writes the client tables, keyed by group name.
pub(super) fn store_client_tables(state_dir: &Path, tables: &BTreeMap<&str, &ClientTable>) -> io::Result<()> {
    if tables.is_empty() {
        return Ok(());
    }
    write(&state_dir.join(CLIENT_TABLES_FILE), &serde_json::to_vec(tables)?)
}

/// Reads and deletes the client tables. If the file is damaged, they are relearned within minutes.
pub(super) fn take_client_tables(state_dir: &Path) -> BTreeMap<String, ClientTable> {
    serde_json::from_slice(&read_once(&state_dir.join(CLIENT_TABLES_FILE))).unwrap_or_default()
}

fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    // An existing file may have wider permissions.
    remove(path)?;
    OpenOptions::new().write(true).create_new(true).mode(MODE).open(path)?.write_all(content)
}

/// Reads and deletes a file. Returns nothing if it cannot be deleted, because a later process would read it
/// again.
fn read_once(path: &Path) -> Vec<u8> {
    let mut content = Vec::new();
    let read = fs::File::open(path).and_then(|file| file.take(FILE_MAX).read_to_end(&mut content));
    let is_removed = remove(path);
    if read.and(is_removed).is_ok() { content } else { Vec::new() }
}

/// Reads and deletes the connection messages.
pub(super) fn take(state_dir: &Path) -> Vec<Vec<u8>> {
    let content = read_once(&state_dir.join(FILE));
    let (mut rest, mut messages) = (content.as_slice(), Vec::new());
    while let Some((length, tail)) = rest.split_first_chunk()
        && let Some((message, tail)) = tail.split_at_checked(usize::from(u16::from_be_bytes(*length)))
    {
        messages.push(message.to_vec());
        rest = tail;
    }
    messages
}

#[cfg(test)]
mod tests {
    use agent_common::maps::connections::MESSAGE_MAGIC;

    use super::*;

    #[test]
    fn messages_are_read_once_and_truncated_ones_are_skipped() {
        let dir = tempfile::tempdir().unwrap();
        assert!(take(dir.path()).is_empty());
        let messages = vec![vec![1; 192], vec![2; MESSAGE_MAX]];
        for _ in 0..2 {
            store(dir.path(), &messages).unwrap();
        }
        let path = dir.path().join(FILE);
        let content = fs::read(&path).unwrap();
        assert_eq!((take(dir.path()), path.exists()), (messages.clone(), false));
        assert!(take(dir.path()).is_empty());
        fs::write(&path, &content[..content.len() - 1]).unwrap();
        assert_eq!(take(dir.path()), messages[..1]);
    }

    #[test]
    fn connection_files_of_earlier_releases_are_read() {
        for (release, sample) in test_support::release_samples("connections.hex") {
            let sample = sample.trim();
            let byte = |at: usize| u8::from_str_radix(&sample[at..at + 2], 16).unwrap();
            let content: Vec<u8> = (0..sample.len()).step_by(2).map(byte).collect();
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join(FILE), &content).unwrap();
            let messages = take(dir.path());
            let length: usize = messages.iter().map(|message| 2 + message.len()).sum();
            assert!(!messages.is_empty() && length == content.len(), "{release}: {messages:?}");
            assert!(
                messages.iter().all(|message| message.starts_with(&MESSAGE_MAGIC)),
                "{release}: {messages:?}"
            );
        }
    }

    #[test]
    fn client_tables_of_earlier_releases_are_read_without_loss() {
        for (release, sample) in test_support::release_samples(CLIENT_TABLES_FILE) {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join(CLIENT_TABLES_FILE), &sample).unwrap();
            let taken = serde_json::to_value(take_client_tables(dir.path())).unwrap();
            assert_eq!(
                test_support::lost_field(&serde_json::from_str(&sample).unwrap(), &taken),
                None,
                "{release}"
            );
            assert!(taken["db"]["clients"]["10.77.0.4"].is_object(), "{release}: {taken}");
        }
    }
}
