//! Resyncs a replica with the primary, using `pg_rewind` or `pg_basebackup`.
//!
//! A rewind undoes the writes that the primary never received. A base backup is built next to the old data,
//! which stays intact until the backup is complete. An interrupted backup is never used.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use agent_core::replication::Data;
use tracing::info;

use super::archive::{CLONE_LABEL, WalDirectory};
use super::data_directory::{self, ControlFile, WAL_SEGMENT_SIZE};
use super::instance::Instance;
use super::programs::{Programs, failure_cause};
use super::server::{Server, ShutdownMode, path_string};
use super::settings::Settings;
use super::tablespaces::{Tablespace, discard};
use super::upstream::{DATABASE, Upstream, UpstreamStatus};
use super::wal::Timelines;
use super::{config_backup, directory_swap, discarded_wal, start_failure};
use crate::databases::discarded::{self, Discarded};
use crate::databases::engine::EngineError;
use crate::databases::owner::Owner;
use crate::util::blocking;
use crate::util::describe::format_bytes;
use crate::util::program::{Capture, ProgramExit};

/// The `application_name` of a base backup. With the node's name it would count as a synchronous standby, and
/// commits would wait for it. The last occurrence in a connection string wins.
const BASEBACKUP_APPLICATION_NAME: &str = "application_name=pg_basebackup";
/// A base backup needs extra space for concurrent writes: the data size divided by this, plus two WAL
/// segments.
const SPACE_MARGIN_DIVISOR: u64 = 20;
const SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Text that `pg_rewind` prints before it modifies anything.
const REWIND_STARTED_MARKER: &str = "need to copy";

/// Parts of the messages of libpq and the server for a connection that has failed.
const CONNECTION_ERRORS: [&str; 4] =
    ["connection", "could not receive data", "could not send data", "SSL SYSCALL"];

pub(super) struct Resync {
    pub(super) server: Server,
    pub(super) programs: Programs,
    pub(super) source: Upstream,
    pub(super) primary: UpstreamStatus,
    /// What the data were when they were compared with the primary.
    pub(super) compared: Data,
    /// The settings to write after the resync.
    pub(super) settings: Settings,
    /// The size of the primary's data in bytes, or 0 while it is unknown.
    pub(super) bytes: Cell<u64>,
    pub(super) tablespaces: RefCell<Vec<Tablespace>>,
    /// The directory in which the base backup is built.
    pub(super) target: RefCell<PathBuf>,
}

impl Resync {
    /// Undoes the writes that the new primary never received.
    pub(super) async fn rewind(&self) -> Result<(), EngineError> {
        let instance = &self.server.instance;
        self.server.stop_with_unit(ShutdownMode::Fast).await?;
        let archived = self.blocking(|instance| WalDirectory::new(&instance).final_record()).await?;
        let (data, mut control) = self.read_state().await?;
        // An operator's `pg_promote` may have completed since, and commits may have followed.
        if (self.compared, data) == (Data::Replica, Data::Primary) {
            return Err(EngineError::Other("it was promoted meanwhile, and is compared again".to_owned()));
        }
        // This comes first, because the checkpoint after a recovery may recycle segments.
        self.keep_diverged_wal(control.timeline).await;
        if !control.is_clean {
            self.server.recover(data, &self.programs).await?;
            (_, control) = self.read_state().await?;
        }
        // `pg_rewind` would mistake two timelines with the same ID for one, and do nothing.
        if data == Data::Primary && control.timeline == self.primary.timeline {
            return Err(EngineError::Corrupt(format!(
                "{} and this node were both promoted from the same data",
                self.source.node
            )));
        }
        self.blocking(|instance| config_backup::begin_rewind(&instance)).await?;
        let source = format!("{} {DATABASE}", self.source.conninfo);
        let directory = path_string(&instance.directory);
        let arguments = ["-D", &directory, "--source-server", &source, "--no-ensure-shutdown", "--progress"];
        let ended = self.programs.run("pg_rewind", arguments, Capture::Both).await;
        let ended = ended.map_err(|error| EngineError::Other(format!("cannot run pg_rewind: {error}")))?;
        info!("output of pg_rewind for {directory}:\n{}", ended.output.trim_end());
        if ended.code != Some(0) {
            if !ended.output.contains(REWIND_STARTED_MARKER) {
                self.blocking(|instance| config_backup::end_rewind(&instance)).await?;
            }
            return Err(self.rewind_failure(&ended).await);
        }
        let settings = self.settings.clone();
        self.blocking(move |instance| {
            config_backup::restore(&instance, &instance.directory)?;
            settings.write(&instance)?;
            WalDirectory::new(&instance).become_replica(archived)?;
            data_directory::make_replica(&instance, &instance.directory)?;
            config_backup::end_rewind(&instance)
        })
        .await
    }

    /// Classifies a failure of `pg_rewind`. Only its own verdict on the data, with a primary that is still the same,
    /// is a reason for a clone.
    async fn rewind_failure(&self, ended: &ProgramExit) -> EngineError {
        let text = format!("pg_rewind: {}", failure_cause(ended));
        let is_passing = ended.code != Some(1)
            || start_failure::contains_any(&ended.output, &CONNECTION_ERRORS)
            || start_failure::contains_any(&ended.output, &start_failure::SHORTAGES);
        let (status, _) = self.source.clone().status(&self.programs).await;
        let is_same_primary = status.is_ok_and(|status| status.timeline == self.primary.timeline);
        if is_same_primary && !is_passing { EngineError::Corrupt(text) } else { EngineError::Other(text) }
    }

    async fn keep_diverged_wal(&self, timeline: u32) {
        let Server { instance, host } = &self.server;
        let find = async {
            let history = self.source.timeline_history(&self.programs, self.primary.timeline).await?;
            let primary = Timelines::parse(&history, self.primary.timeline);
            Ok(discarded_wal::find(instance, timeline, primary, &self.programs).await?)
        };
        let found: Result<Vec<PathBuf>, EngineError> = find.await;
        discarded::with(&host.discarded, instance, move |copy| match found {
            Ok(segments) => copy.keep_logs(&segments),
            Err(error) => copy.log_not_kept(&error),
        })
        .await;
    }

    /// Takes a base backup into a directory next to the data.
    pub(super) async fn base_backup(&self) -> Result<(), EngineError> {
        let version = self.primary.version;
        let local_version = self.programs.version().await?;
        if version != local_version {
            return Err(EngineError::NeedsOperator(format!(
                "{} runs PostgreSQL {version}, but {1} has {local_version}: install the same version on {1}",
                self.source.node, self.source.local_node
            )));
        }
        let bytes = self.source.size(&self.programs).await?;
        self.bytes.set(bytes);
        let primary_tablespaces = self.source.tablespaces(&self.programs).await?;
        let tablespaces = self
            .with_discarded(move |instance| prepare_base_backup(&instance, bytes, primary_tablespaces))
            .await?;
        let mappings: Vec<String> = tablespaces.iter().map(Tablespace::option).collect();
        self.tablespaces.replace(tablespaces);
        self.target.replace(self.blocking(|instance| directory_swap::clone_path(&instance)).await?);
        let clone = path_string(&self.target.borrow());
        let source = format!("{} {BASEBACKUP_APPLICATION_NAME}", self.source.conninfo);
        let arguments = ["-d", &source, "-D", &clone, "-X", "stream", "-c", "fast", "-l", CLONE_LABEL, "-w"];
        let arguments = arguments.into_iter().chain(mappings.iter().map(String::as_str));
        let failure = tokio::select! {
            result = self.programs.run("pg_basebackup", arguments, Capture::Both) => match result {
                Ok(ended) if ended.code == Some(0) => return Ok(()),
                Ok(ended) => format!("pg_basebackup: {}", failure_cause(&ended)),
                Err(error) => format!("cannot run pg_basebackup: {error}"),
            },
            full = self.wait_until_nearly_full() => {
                format!("No space left for the clone in {}: free up disk space", full.display())
            }
        };
        // Its WAL streamer is a second process.
        let tools = self.server.host.tools_cgroup();
        tools.kill();
        let _ = tools.wait_empty().await;
        // Free the disk space of the failed backup.
        self.blocking(|instance| discard(&instance, &directory_swap::clone_path(&instance)?)).await?;
        Err(EngineError::Other(failure))
    }

    /// Returns a directory of the base backup once its file system is about to fill. The primary may have grown.
    async fn wait_until_nearly_full(&self) -> PathBuf {
        loop {
            tokio::time::sleep(SPACE_CHECK_INTERVAL).await;
            let owner = self.server.instance.owner.clone();
            let targets = self.targets();
            let is_full = move |target: &PathBuf| {
                owner.file_system(target).is_ok_and(|found| found.free < WAL_SEGMENT_SIZE)
            };
            if let Some(full) = blocking::run(move || targets.into_iter().find(is_full)).await {
                return full;
            }
        }
    }

    /// Replaces the old data with a complete base backup.
    pub(super) async fn install(&self) -> Result<(), EngineError> {
        self.server.stop_with_unit(ShutdownMode::Immediate).await?;
        let settings = self.settings.clone();
        self.with_discarded(move |instance| {
            let wal = WalDirectory::new(&instance);
            // The old data may be damaged, or gone.
            let archived = wal.final_record().unwrap_or_default();
            let clone = directory_swap::clone_path(&instance)?;
            config_backup::restore(&instance, &clone)?;
            settings.write_into(&instance, &clone)?;
            data_directory::make_replica(&instance, &clone)?;
            directory_swap::swap(&instance, &clone)?;
            config_backup::end_rewind(&instance)?;
            wal.become_replica(archived)
        })
        .await
    }

    /// Returns the directories that the base backup writes to.
    pub(super) fn targets(&self) -> Vec<PathBuf> {
        let tablespaces = self.tablespaces.borrow();
        let tablespaces = tablespaces.iter().map(|tablespace| tablespace.target.clone());
        tablespaces.chain([self.target.borrow().clone()]).collect()
    }

    async fn read_state(&self) -> Result<(Data, ControlFile), EngineError> {
        let files = self.blocking(|instance| data_directory::DiskState::read(&instance)).await?;
        files
            .control
            .map(|control| (files.data(), control))
            .ok_or_else(|| EngineError::Other("the data directory is empty".to_owned()))
    }

    /// Like [`Self::blocking`], for work that may change the copy of what a resync discarded.
    async fn with_discarded<T: Send + 'static>(
        &self,
        work: impl FnOnce(Instance) -> io::Result<T> + Send + 'static,
    ) -> Result<T, EngineError> {
        let instance = self.server.instance.clone();
        Ok(self.server.host.discarded.run(move || work(instance)).await?)
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(Instance) -> io::Result<T> + Send + 'static,
    ) -> Result<T, EngineError> {
        let instance = self.server.instance.clone();
        Ok(blocking::run(move || work(instance)).await?)
    }
}

/// Creates the directories for a base backup, if there is enough free space.
pub(super) fn prepare_base_backup(
    instance: &Instance,
    bytes: u64,
    primary_tablespaces: Vec<PathBuf>,
) -> io::Result<Vec<Tablespace>> {
    directory_swap::remove_leftovers(instance)?;
    let copy = Discarded::new(instance);
    copy.remove_dropped()?;
    instance.owner.create_parents(&instance.directory)?;
    let clone = directory_swap::clone_path(instance)?;
    let mut tablespaces = primary_tablespaces
        .into_iter()
        .map(|path| Tablespace::plan(instance, path))
        .collect::<io::Result<Vec<Tablespace>>>()?;
    tablespaces.extend(Tablespace::plan_wal(instance)?);
    tablespaces.iter().try_for_each(|tablespace| tablespace.create(instance))?;
    let directories: Vec<&Path> =
        tablespaces.iter().map(|tablespace| tablespace.target.as_path()).chain(clone.parent()).collect();
    let needed = bytes + bytes / SPACE_MARGIN_DIVISOR + 2 * WAL_SEGMENT_SIZE;
    copy.make_room(needed.saturating_sub(free_space(&instance.owner, &directories)?), &directories)?;
    let free = free_space(&instance.owner, &directories)?;
    if free < needed {
        return Err(io::Error::other(format!(
            "a clone needs {}, but {} has only {} available: free up disk space, or delete {} if the old data is not needed",
            format_bytes(needed),
            instance.parent().display(),
            format_bytes(free),
            instance.directory.display()
        )));
    }
    instance.owner.create_directory(&clone)?;
    Ok(tablespaces)
}

/// Returns the total free space on the file systems that contain these directories.
fn free_space(owner: &Owner, directories: &[&Path]) -> io::Result<u64> {
    let mut free = BTreeMap::new();
    for directory in directories {
        let found = owner.file_system(directory)?;
        free.insert(found.device, found.free);
    }
    Ok(free.values().sum())
}
