//! Lists a server's binary log files, and measures how much of them a replica has not received.

use agent_core::Instant;
use agent_kernel::clock;

use super::info::ServerInfo;
use super::wire::{QUERY_TIMEOUT, Session, WireError};

/// Returns the names and sizes of the files, oldest first.
pub(super) async fn list(session: &mut Session) -> Result<Vec<(String, u64)>, WireError> {
    let mut files = Vec::new();
    let listed = session.scan(QUERY_TIMEOUT, "SHOW BINARY LOGS", |row| {
        files.push((row.text("Log_name").to_owned(), row.number("File_size").unwrap_or_default()));
    });
    listed.await.map(|()| files)
}

/// A replica's lag in bytes. The two servers are not queried simultaneously, so only what the primary had before the
/// replica was queried counts.
#[derive(Debug, Default)]
pub(super) struct ByteLag {
    /// The primary's files, and when they were listed.
    sample: Option<(Instant, Vec<(String, u64)>)>,
    bytes: Option<u64>,
}

impl ByteLag {
    /// Returns the lag of `replica` behind the primary of `session`, once it is known.
    pub(super) async fn measure(
        &mut self,
        session: &mut Session,
        replica: Option<&ServerInfo>,
    ) -> Result<Option<u64>, WireError> {
        let Some((replica, status)) = replica.and_then(|info| Some((info, info.replica_status.as_ref()?)))
        else {
            *self = Self::default();
            return Ok(None);
        };
        if let Some((_, files)) = self.sample.take_if(|(listed_at, _)| replica.queried_at >= *listed_at) {
            self.bytes = bytes_after(&files, &status.read_position);
        }
        if self.sample.is_none() {
            let files = list(session).await?;
            self.sample = Some((clock::now(), files));
        }
        Ok(self.bytes)
    }
}

/// Returns `None` for a replica that has not begun to read.
fn bytes_after(files: &[(String, u64)], (current, offset): &(String, u64)) -> Option<u64> {
    // The number in a name may gain a digit.
    let unread = files.iter().filter(|(name, _)| (name.len(), name) >= (current.len(), current));
    let sizes = unread.map(|(name, size)| size.saturating_sub(if name == current { *offset } else { 0 }));
    (!current.is_empty()).then(|| sizes.fold(0, u64::saturating_add))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_spans_files() {
        let files = [("b.999998", 500), ("b.999999", 100), ("b.1000000", 20)]
            .map(|(name, size)| (name.to_owned(), size));
        for (file, offset, expected) in [
            ("b.999999", 60, Some(60)),
            ("b.1000000", 25, Some(0)),
            ("b.1000001", 4, Some(0)),
            ("b.999990", 4, Some(620)),
            ("", 4, None),
        ] {
            assert_eq!(bytes_after(&files, &(file.to_owned(), offset)), expected, "{file}");
        }
    }
}
