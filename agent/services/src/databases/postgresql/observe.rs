//! Observes the local server and its data directory, and builds the controller's `Observation`.

use std::io;
use std::rc::Rc;

use agent_api::problem::DatabaseCause;
use agent_config::services::Postgresql;
use agent_core::replication::{self, Dataset, Hold, Observation, PrimaryState, ReplicaState, WriteBlock};
use agent_kernel::clock;

use super::data_directory::{self, DiskState, Postmaster};
use super::info::{self, ServerInfo};
use super::instance::Instance;
use super::prerequisites::{AdminCommands, Prerequisites};
use super::programs::Programs;
use super::restore_command::RestoreCommand;
use super::server::{Server, UNIT_JOB_TIMEOUT};
use super::session::{Session, SessionError};
use super::settings::{self, Settings};
use super::{GRACE_PERIOD, PostgresqlEngine, Snapshot, directory_swap, position, stuck_shutdown};
use crate::databases::engine::{Context, EngineError, Reason};
use crate::databases::shell::move_aside_command;
use crate::sequence::Outcome;
use crate::util::blocking;

/// The amount of WAL that a replica replays in a fraction of a second, in bytes.
const BACKLOG_MAX: u64 = 32 << 20;

impl PostgresqlEngine {
    pub(super) fn programs(&self, snapshot: &Snapshot) -> Programs {
        Programs::new(&snapshot.server.instance, &self.host.tools_cgroup())
    }

    pub(super) fn session(&self) -> Result<&Session, EngineError> {
        self.session.as_ref().map(|(_, session)| session).ok_or_else(EngineError::no_session)
    }

    pub(super) async fn observe_server(
        &mut self,
        context: Context<Postgresql>,
    ) -> Result<(Snapshot, Observation), EngineError> {
        let mut server = self.locate(&context.settings).await?;
        let instance = server.instance.clone();
        let (files, on_disk) = self
            .host
            .reads
            .run(move || io::Result::Ok((DiskState::read(&instance)?, Settings::read(&instance)?)))
            .await?;
        if let Some(port) = files.postmaster.as_ref().and_then(Postmaster::known_port) {
            server.instance.port = port;
        }
        let is_known = files.control.is_some_and(|control| control.system_id == on_disk.system_id);
        let stored = is_known.then(|| on_disk.state.clone());
        self.adopt_settings(on_disk);
        let mut snapshot = Snapshot {
            context,
            server,
            files,
            info: None,
            replaying: None,
            connections: Vec::new(),
            upstream: None,
            position: None,
            upstream_position: None,
            exit: None,
            problem: None,
            warning: None,
        };
        self.check_identity(&snapshot).await?;

        let server = match snapshot.files.postmaster.clone() {
            _ if self.is_archiving(&snapshot).await? => replication::Server::Stopped(Hold::Changing),
            Some(postmaster) => self.query(&mut snapshot, &postmaster).await,
            None => self.stopped(&mut snapshot).await,
        };
        let observation = Observation {
            server,
            data: snapshot.files.data(),
            is_foreign: snapshot.files.control.is_some() && !is_known,
            stored,
            durable: snapshot.info.as_ref().map_or(0, |info| info.position),
            commits: snapshot.info.as_ref().map_or(0, |info| info.commits),
            position: snapshot.position.clone(),
            write_block: self.write_block(&snapshot),
            ..Observation::default()
        };
        Ok((snapshot, observation))
    }

    /// Locates the server, and recovers from an interrupted directory swap. The result is cached, because it
    /// cannot change while the server is running.
    async fn locate(&mut self, settings: &Postgresql) -> Result<Server, EngineError> {
        let now = clock::now();
        if let Some((known, found_at, server)) = &self.located
            && known == settings
            && (self.session.is_some() || now < found_at.after(GRACE_PERIOD))
        {
            return Ok(server.clone());
        }
        let database = settings.clone();
        let found = self.host.reads.run(move || {
            Instance::find(&database)
                .and_then(|instance| directory_swap::recover(&instance).map(|()| instance))
        });
        let server = Server { instance: found.await?, host: Rc::clone(&self.host) };
        self.located = Some((settings.clone(), now, server.clone()));
        Ok(server)
    }

    /// Adopts the `xbeat.conf` written by the previous executor, a rewind or a clone.
    fn adopt_settings(&mut self, mut on_disk: Settings) {
        let was_resynced = self.resync.take().is_some();
        if self.settings.system_id == 0 || was_resynced && on_disk.system_id != 0 {
            on_disk.verified_nodes.append(&mut self.settings.verified_nodes);
            self.settings = on_disk;
        }
    }

    /// Fails if the data directory has a different system identifier than the group's. The operator who
    /// replaced it may not know that clients would now be served from it.
    async fn check_identity(&self, snapshot: &Snapshot) -> Result<(), EngineError> {
        if self.settings.system_id == 0
            || snapshot.files.control.is_none_or(|control| control.system_id == self.settings.system_id)
        {
            return Ok(());
        }
        let instance = snapshot.server.instance.clone();
        let file = blocking::run(move || settings::file(&instance)).await.unwrap_or_default();
        let directory = &snapshot.server.instance.directory;
        Err(EngineError::NeedsOperator(format!(
            "{} has another database than the group had there, so xbeat neither serves nor replaces it: if it is not needed, stop its server \
             and run `{}`; to serve it, remove {}, then run `systemctl restart xbeat-executor`",
            directory.display(),
            move_aside_command(directory),
            file.display()
        )))
    }

    async fn stopped(&mut self, snapshot: &mut Snapshot) -> replication::Server {
        self.session = None;
        self.unresponsive_since = None;
        let inspected = match &snapshot.server.instance.unit {
            Some(unit) => self.host.inspect(unit).await,
            None => None,
        };
        // systemd may not have noticed the exit yet.
        let (exit, hold) =
            inspected.unwrap_or((Outcome::Failed("its server is no longer running".to_owned()), Hold::None));
        snapshot.exit = Some(exit);
        let now = clock::now();
        self.job_pending_since = (hold == Hold::Changing).then(|| self.job_pending_since.unwrap_or(now));
        let is_stuck = self.job_pending_since.is_some_and(|since| now >= since.after(UNIT_JOB_TIMEOUT));
        replication::Server::Stopped(if is_stuck { Hold::None } else { hold })
    }

    async fn query(&mut self, snapshot: &mut Snapshot, postmaster: &Postmaster) -> replication::Server {
        self.job_pending_since = None;
        // A smart shutdown waits for all sessions, and systemd's SIGTERM starts one.
        self.session.take_if(|(process, _)| *process != postmaster.process || postmaster.is_stopping);
        let had_session = self.session.is_some();
        let mut result = self.query_once(snapshot, postmaster).await;
        if had_session && result.as_ref().is_err_and(|error| !matches!(error, SessionError::Timeout)) {
            // The server may still be up, with only the session closed.
            result = self.query_once(snapshot, postmaster).await;
        }
        match result {
            Ok(info) => {
                self.unresponsive_since = None;
                self.is_start_unanswered = false;
                snapshot.position = self.local_position(snapshot, &info).await;
                let server = self.classify(&info, snapshot);
                snapshot.info = Some(info);
                server
            }
            Err(error) => self.classify_failure(&error, snapshot, postmaster).await,
        }
    }

    /// Queries the server once. The session is kept only on success.
    async fn query_once(
        &mut self,
        snapshot: &mut Snapshot,
        postmaster: &Postmaster,
    ) -> Result<ServerInfo, SessionError> {
        let instance = &snapshot.server.instance;
        let role = &snapshot.context.settings.role;
        let session = match self.session.take() {
            Some((_, session)) => session,
            None => {
                let login = Session::open(postmaster, &instance.owner);
                self.catalog_lock.log_in(postmaster, login).await.ok_or(SessionError::Locked)??
            }
        };
        let mut info = ServerInfo::query(&session, self.waiting).await?;
        self.waiting = info.waiting;
        // A replica notices only after a timeout that its former primary has died, so it counts as streaming
        // only from the expected upstream.
        let expected = snapshot
            .context
            .expected_upstream
            .as_ref()
            .and_then(|node| snapshot.context.settings.addresses.get(node));
        info.is_streaming &= info.primary_conninfo != self.settings.primary_conninfo
            || expected.is_none_or(|host| super::upstream::has_host(&info.primary_conninfo, host));
        if info.loaded_at != self.loaded_at {
            if let Ok(user_settings) = info::user_settings(&session).await {
                self.settings.user_settings = user_settings.into_iter().collect();
            }
            self.restore = RestoreCommand::query(&session).await.unwrap_or_default();
            self.loaded_at.clone_from(&info.loaded_at);
        }
        if !info.is_replica {
            snapshot.connections = info::connections(&session, role).await?;
            if snapshot.connections.iter().all(|(connection, _)| connection.position().is_none()) {
                let prerequisites = Prerequisites::query(&session, role).await.ok();
                snapshot.problem = prerequisites.and_then(|prerequisites| {
                    let text = prerequisites.blocking_problem(role, &AdminCommands::new(instance))?;
                    Some(Reason::new(DatabaseCause::Misconfigured, text))
                });
            }
        }
        self.session = Some((postmaster.process, session));
        Ok(info)
    }

    fn classify(&self, info: &ServerInfo, snapshot: &Snapshot) -> replication::Server {
        if info.is_replica {
            // Such a replica does not reconnect before it has replayed what it has. A leftover target is a fault.
            let is_held_back = info.is_delayed || info.is_paused && !info.has_recovery_target;
            let awaits_archive = self.wal_supply.removed().is_some();
            return replication::Server::Replica(ReplicaState {
                run: info.run_id.clone(),
                is_streaming: info.is_streaming,
                awaits_data: !info.primary_conninfo.is_empty() && !is_held_back && !awaits_archive,
                replayed: info.replayed,
                has_backlog: info.position.saturating_sub(info.replayed) > BACKLOG_MAX,
                is_promotable: !info.has_recovery_target && !info.is_paused,
                dataset: Dataset::default(),
            });
        }
        replication::Server::Primary(PrimaryState {
            run: info.run_id.clone(),
            is_read_only: false,
            position: info.position,
            tip: snapshot.position.as_ref().map_or_default(position::tip),
            standbys: settings::parse_standbys(&info.standbys),
            reads_settings: info.reads_settings,
            connections: snapshot.connections.iter().map(|(connection, _)| connection.clone()).collect(),
            waiting: info.waiting,
            awaited_lock: info.awaited_lock,
            readiness: self.checkpoints.readiness(),
        })
    }

    async fn classify_failure(
        &mut self,
        error: &SessionError,
        snapshot: &mut Snapshot,
        postmaster: &Postmaster,
    ) -> replication::Server {
        let now = clock::now();
        // The socket appears some time after the process.
        let is_overdue = now >= self.unresponsive_since.get_or_insert(now).after(GRACE_PERIOD);
        let instance = &snapshot.server.instance;
        if error.is_transient() && !postmaster.is_stopping {
            // This scans all processes, so skip it during a quick start.
            let owner = instance.owner.clone();
            let postmaster = postmaster.clone();
            if is_overdue {
                snapshot.replaying =
                    blocking::run(move || data_directory::replaying_segment(&owner, &postmaster)).await;
            }
            return replication::Server::Starting { is_replaying: snapshot.replaying.is_some() };
        }
        if is_overdue && postmaster.is_stopping && snapshot.files.data() == replication::Data::Replica {
            let owner = instance.owner.clone();
            let postmaster = postmaster.clone();
            blocking::run(move || stuck_shutdown::complete(&owner, &postmaster)).await;
        }
        if is_overdue {
            let cause = error
                .remedy(instance)
                .map_or_else(|| format!(": {error}"), |remedy| format!(" ({error}): {remedy}"));
            let text = format!("the server is running, but xbeat cannot query it{cause}");
            snapshot.problem = Some(Reason::new(DatabaseCause::LocalAccessDenied, text));
        }
        if error.is_refusal() { replication::Server::Refusing } else { replication::Server::Unresponsive }
    }

    fn write_block(&self, snapshot: &Snapshot) -> Option<WriteBlock> {
        if snapshot.files.is_full {
            return Some(WriteBlock::DiskFull);
        }
        let would_hang =
            snapshot.info.as_ref().is_some_and(|info| info.is_replica || info.has_hanging_commit);
        (would_hang && snapshot.context.settings.synchronous && self.override_problem().is_some())
            .then_some(WriteBlock::Setting)
    }
}
