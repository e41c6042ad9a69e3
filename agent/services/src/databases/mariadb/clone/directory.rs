//! Creates, finalizes and installs the directory in which a clone is built.

use std::io;
use std::path::{Path, PathBuf};

use agent_core::replication::PersistentState;
use tracing::warn;

use super::super::data_directory;
use super::super::instance::Instance;
use super::super::option_files::StartupRole;
use super::super::server::Server;
use super::{programs, temporary_server};
use crate::databases::discarded;
use crate::databases::engine::EngineError;
use crate::databases::state_file;
use crate::util::describe::format_bytes;

/// Disk space for the logs and system tables of any server.
const OVERHEAD_BYTES: u64 = 200 << 20;
/// Options that name files which the server needs to start, but which a clone does not include.
const FILE_OPTIONS: [&str; 7] = [
    "file-key-management-filename",
    "file-key-management-filekey",
    "init-file",
    "ssl-ca",
    "ssl-cert",
    "ssl-crl",
    "ssl-key",
];

/// Removes the leftovers of earlier clones, then fails unless there is enough free space for `bytes`.
pub(super) async fn ensure_space(server: &Server, bytes: u64) -> Result<(), EngineError> {
    discard(server).await?;
    let needed = bytes.saturating_add(OVERHEAD_BYTES);
    let instance = server.instance.clone();
    let (parent, free) = discarded::with(&server.host.discarded, &server.instance, move |copy| {
        let owner = &instance.owner;
        owner.create_parents(&instance.directory)?;
        let parent = instance.directory_swap().clone_path()?.parent().unwrap_or(Path::new("/")).to_owned();
        copy.remove_dropped()?;
        copy.make_room(needed.saturating_sub(owner.file_system(&parent)?.free), &[&parent])?;
        let free = owner.file_system(&parent)?.free;
        io::Result::Ok((parent, free))
    })
    .await?;
    if free < needed {
        let needed = format_bytes(needed);
        let parent = parent.display();
        let free = format_bytes(free);
        return Err(EngineError::NeedsOperator(format!(
            "a clone needs {needed}, but {parent} has only {free} available: free up disk space"
        )));
    }
    Ok(())
}

/// Creates an empty directory for a clone.
pub(super) async fn create(server: &Server) -> Result<PathBuf, EngineError> {
    discard(server).await?;
    server
        .blocking(|instance| {
            let clone = instance.directory_swap().clone_path()?;
            instance.owner.create_directory(&clone).map(|()| clone)
        })
        .await
}

/// Removes incomplete clones and replaced data.
pub(super) async fn discard(server: &Server) -> Result<(), EngineError> {
    kill_programs(server).await?;
    server
        .blocking(|instance| {
            instance.directory_swap().leftovers().iter().try_for_each(|old| instance.owner.remove(old))
        })
        .await
}

async fn kill_programs(server: &Server) -> io::Result<()> {
    let cgroup = programs::cgroup(server);
    cgroup.kill();
    cgroup.wait_empty().await
}

pub(super) async fn size(server: &Server, directory: &Path) -> u64 {
    let directory = directory.to_owned();
    server.blocking(move |instance| Ok(instance.owner.directory_size(&directory))).await.unwrap_or_default()
}

/// Removes the temporary server's files, adds this node's own files, and syncs the clone to disk.
pub(super) async fn finalize(server: &Server) -> Result<(), EngineError> {
    kill_programs(server).await?;
    server
        .blocking(|instance| {
            let owner = &instance.owner;
            let clone = instance.directory_swap().clone_path()?;
            for entry in owner
                .entries(&clone)?
                .iter()
                .filter(|entry| file_name(entry).starts_with(temporary_server::PREFIX))
            {
                owner.remove(entry)?;
            }
            let old = owner.entries(&instance.directory)?;
            let node_files: Vec<&str> =
                old.iter().map(|entry| file_name(entry)).filter(|name| is_node_specific(name)).collect();
            owner.copy(&node_files, &instance.directory, &clone)?;
            for file in referenced_files(&instance) {
                owner.create_parents(&clone.join(file))?;
                owner.copy(&[file], &instance.directory, &clone)?;
            }
            owner.sync_file_system(&clone)
        })
        .await
}

/// Returns the files inside the data directory that this node's options refer to, as relative paths.
fn referenced_files(instance: &Instance) -> impl Iterator<Item = &str> {
    let paths = FILE_OPTIONS.iter().filter_map(|option| instance.options.get(option));
    paths.filter_map(|path| {
        Path::new(path.trim_start_matches("FILE:")).strip_prefix(&instance.directory).ok()?.to_str()
    })
}

fn file_name(entry: &Path) -> &str {
    entry.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// Returns whether a file is specific to this node: TLS keys, persisted variables, or the version flag of
/// Debian's package.
fn is_node_specific(name: &str) -> bool {
    let is_flag = name.starts_with("debian-") && name.ends_with(".flag");
    is_flag || name.ends_with(".pem") || name == "mysqld-auto.cnf"
}

/// Replaces the old data with a complete clone, and starts the server.
pub(in crate::databases::mariadb) async fn install(
    server: &Server,
    state: PersistentState,
) -> Result<(), EngineError> {
    server.stop().await?;
    let node = server.node.clone();
    let old = server
        .blocking(move |instance| {
            let clone = instance.directory_swap().clone_path()?;
            state_file::write(&instance.owner, &clone, &state)?;
            remove_external_logs(&instance)?;
            let old = instance.directory_swap().swap(&clone)?;
            // This must come last: with the new `server_id`, the old data would look as if the primary had
            // lost its last transactions.
            StartupRole::write_for_clone(&instance, &node).map(|()| old)
        })
        .await?;
    discarded::with(&server.host.discarded, &server.instance, move |copy| copy.keep_directory(&old)).await;
    server.start(StartupRole::REPLICA).await?;
    // Old data that was not kept only wastes space.
    if let Err(error) = discard(server).await {
        warn!("cannot remove the old data of {}: {error}", server.instance.directory.display());
    }
    Ok(())
}

/// Removes old binary and relay logs outside the data directory. The server would mistake them for the
/// clone's.
fn remove_external_logs(instance: &Instance) -> io::Result<()> {
    let stems = ["log-bin", "relay-log"].into_iter().filter_map(|option| instance.log_base_path(option));
    let mut logs = Vec::new();
    for stem in stems {
        logs.extend(data_directory::with_stem(instance, &stem, |end| {
            data_directory::is_number(end) || ["index", "state"].contains(&end)
        })?);
    }
    for index in
        ["log-bin-index", "relay-log-index"].into_iter().filter_map(|option| instance.options.get(option))
    {
        let index = instance.directory.join(index);
        logs.push(if index.extension().is_some() { index } else { index.with_extension("index") });
    }
    logs.iter()
        .filter(|log| !log.starts_with(&instance.directory))
        .try_for_each(|log| instance.owner.remove(log))
}
