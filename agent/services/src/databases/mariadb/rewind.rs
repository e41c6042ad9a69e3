//! Rewinds a former primary by rolling back the commits that were still waiting for the replica's
//! acknowledgement.
//!
//! InnoDB has only prepared those transactions, so crash recovery rolls them back once they are truncated
//! from the binary log. MariaDB truncates the log itself when it starts as a replica; for MySQL, xbeat does
//! it. A committed transaction is never undone: the next comparison detects it, and the node is cloned
//! instead.

use std::path::PathBuf;

use tracing::info;

use super::gtid_set::GtidSet;
use super::history::GtidHistory;
use super::info::ServerInfo;
use super::login::Login;
use super::option_files::StartupRole;
use super::server::Server;
use super::{data_directory, schema};
use crate::databases::discarded;
use crate::databases::engine::EngineError;

pub(super) async fn rewind(server: &Server, source: &Login) -> Result<(), EngineError> {
    server.stop().await?;
    let mut session = source.connect().await?;
    let primary = ServerInfo::query(&mut session).await?;
    if primary.is_read_only {
        return Err(EngineError::Other("the other node's server is no longer the primary".to_owned()));
    }
    let was_primary =
        server.blocking(|instance| data_directory::DiskState::read(&instance)).await?.was_primary();
    // A row is written to a non-transactional table before the binary log, so no GTID reveals it.
    if was_primary
        && matches!(primary.history, GtidHistory::Mariadb { .. })
        && let Some(table) = schema::non_transactional(&mut session).await?.first()
    {
        return Err(EngineError::Corrupt(format!(
            "it must be cloned, because writes to {table} cannot be rolled back"
        )));
    }
    session.close().await;
    if !was_primary {
        return start_as_replica(server, &primary).await;
    }
    let staged = stage_binlog(server).await;
    if let GtidHistory::Mysql { set, .. } = &primary.history {
        truncate_binlog(server, set).await?;
    }
    let started = start_as_replica(server, &primary).await;
    if let Some((log, length)) = staged {
        let owner = server.instance.owner.clone();
        discarded::with(&server.host.discarded, &server.instance, move |copy| {
            let is_intact = owner.file_size(&log).is_ok_and(|remaining| remaining >= length);
            copy.finish_logs(!is_intact);
        })
        .await;
    }
    started
}

/// Copies the binary log of a crashed server, and returns its path and length. Whether MariaDB truncates it
/// is known only afterwards.
async fn stage_binlog(server: &Server) -> Option<(PathBuf, u64)> {
    let found = server.blocking(|instance| {
        let Some(log) = data_directory::newest_log(&instance)? else { return Ok(None) };
        let length = instance.owner.file_size(&log)?;
        Ok(instance.owner.is_binlog_in_use(&log)?.then_some((log, length)))
    });
    let found = found.await;
    discarded::with(&server.host.discarded, &server.instance, move |copy| {
        let found = found.inspect_err(|error| copy.log_not_kept(error)).ok()?;
        found.filter(|(log, _)| copy.stage_logs(std::slice::from_ref(log)))
    })
    .await
}

async fn start_as_replica(server: &Server, primary: &ServerInfo) -> Result<(), EngineError> {
    match server.start(StartupRole::REPLICA).await {
        // MariaDB refuses to truncate a statement such as `CREATE TABLE`, and fails to start.
        Err(error) if matches!(primary.history, GtidHistory::Mariadb { .. }) => {
            info!(
                "{} is starting without truncating its binary log: {error}",
                server.instance.directory.display()
            );
            server.start(StartupRole { is_primary: true, is_semi_sync: false }).await?;
            server.write_options(StartupRole::REPLICA).await
        }
        started => started,
    }
}

async fn truncate_binlog(server: &Server, primary: &GtidSet) -> Result<(), EngineError> {
    let retained = primary.untagged_ranges();
    let truncated = server.blocking(move |instance| {
        data_directory::newest_log(&instance)?
            .map_or(Ok(0), |log| instance.owner.truncate_binlog(&log, retained))
    });
    let count = truncated.await?;
    if count > 0 {
        info!(
            "{}: truncated the binary log; transactions that no other node had: {count}",
            server.instance.directory.display()
        );
    }
    Ok(())
}
