//! The simulator's database engine, and an executor that runs `agent_core::replication` with it.
//!
//! The engine makes no decisions. Its servers mislead the controller as real ones do:
//!
//! - An unfinished clone uses the name of its node, and confirms every write.
//! - A former primary confirms positions at which it has diverging writes.
//! - A replica that crashed lacks writes that it had confirmed, or its data is damaged.
//! - A WAL archiver uses the name of a node, so commits wait for the archiver instead.
//! - A MariaDB primary starts read-only, and rolls back its last commits if it starts as a replica.
//! - A server does not respond or crashes, or an executor dies between two steps.

use std::collections::BTreeSet;
use std::time::Duration;

use agent_common::{GroupId, NodeId};
use agent_core::replication::{
    self, Action, Capabilities, ClusterView, Controller, Dataset, DesiredState, ErrorKind, Goal, History,
    Hold, Observation, PersistentState, Phase, PrimaryState, Progress, Readiness, Remote, ReplicaState,
    Server, Service, Shutdown, Upstream,
};
use agent_core::{PeerState, ServicesCommand, ServicesState, Snapshot};

use super::database_server::{Database, Resync, Role, name, nodes};
use super::event_queue::SimEvent;
use super::machine::Message;
use super::plan::{MS, nanos};
use super::report::Invariant;
use super::world::World;

/// Number of keepalives without a message after which a primary closes a replica's connection.
const REPLICA_TIMEOUT_KEEPALIVES: u64 = 6;
/// Maximum time that an idle server takes to reload its settings.
const RELOAD_DELAY_MAX: u64 = 95 * MS;
/// Number of commits that a MariaDB primary rolls back if it starts as a replica. Their commit in InnoDB is not
/// flushed, so they may have been acknowledged.
const ROLLBACK_MAX: u32 = 2;
/// Maximum number of steps that follow each other without a pause.
const STEPS_MAX: usize = 8;

/// The executor.
impl World {
    /// Runs the controllers of `node`, and schedules their next iteration.
    pub(super) fn run_controllers(&mut self, node: u8) {
        let keepalive = nanos(self.plan.timing.keepalive);
        let wait = keepalive / 4 + self.noise.databases.below(keepalive);
        self.queue.schedule(self.now + wait, SimEvent::Databases { node });
        if !self.machines[usize::from(node)].is_up {
            return;
        }
        for group in 0..usize::from(self.plan.groups) {
            // A new cluster view takes effect in the next iteration.
            let view = self.cluster_view(node, group);
            self.run_server(node, group);
            for _ in 0..STEPS_MAX {
                if !self.step_controller(node, group) {
                    break;
                }
            }
            self.database(node, group).view = view;
            self.exchange_watermarks(node, group);
            self.call_operator(node, group);
        }
    }

    /// Runs one controller step. Returns whether the next step follows at once.
    fn step_controller(&mut self, node: u8, group: usize) -> bool {
        let now = self.machines[usize::from(node)].clock.at(self.now);
        let desired = self.desired_state(node, group);
        let controller = self.database(node, group).controller.take();
        let mut controller = controller.unwrap_or_else(|| Controller::new(self.plan.engine, now));
        if let Some(result) = self.poll_resync(node, group) {
            controller.job_finished(result, &desired, now);
        }
        let mut is_unresponsive = false;
        let decision = if controller.is_resyncing() {
            controller.step_resync(0, &desired, now)
        } else {
            let mut observation = self.observe(node, group);
            match controller.observed(&observation, &desired, now) {
                Remote::Nothing => {}
                Remote::Upstream(_) => self.observe_upstream(node, group, &mut observation),
                Remote::Peers(peers) => observation.peers = Some(self.observe_peers(node, group, peers)),
            }
            is_unresponsive = observation.server == Server::Unresponsive;
            let decision = controller.step(&observation, &desired, now);
            if controller.phase() == Phase::Primary && matches!(observation.server, Server::Primary(_)) {
                self.check_sync_set(node, group, &controller.report().sync_set);
            }
            decision
        };
        self.publish_report(node, group, &controller);
        if self.maybe_kill_executor(node) {
            return false;
        }
        if decision.must_store {
            self.store_state(node, group, controller.state());
        }
        if self.maybe_kill_executor(node) {
            return false;
        }
        // Only PostgreSQL is promoted without a session.
        let needs_session = self.plan.engine != Capabilities::POSTGRESQL
            && matches!(decision.action, Action::PreparePromotion | Action::Promote);
        let progress = if needs_session && is_unresponsive { Progress::Pending } else { Progress::Done };
        if progress == Progress::Done {
            self.run_action(node, group, &decision.action, &controller);
        }
        let is_urgent = if matches!(decision.action, Action::Start { .. } | Action::Install) {
            controller.job_finished(Ok(()), &desired, now);
            true
        } else {
            controller.finished(&decision.action, Ok(progress), &desired, now)
        };
        self.database(node, group).controller = Some(controller);
        is_urgent
    }

    fn desired_state(&self, node: u8, group: usize) -> DesiredState {
        let machine = &self.machines[usize::from(node)];
        let database = &machine.databases[group];
        let goal = match (machine.services[group].command, database.attempt) {
            (ServicesCommand::Run, Some(attempt)) => Goal::Primary { attempt },
            (ServicesCommand::Run | ServicesCommand::Unmanage, _) => Goal::Observe,
            (ServicesCommand::Stop | ServicesCommand::Kill, _) => Goal::Replica,
        };
        DesiredState {
            goal,
            node: name(node),
            peers: self.replicas(node).iter().map(|peer| name(peer.raw())).collect(),
            is_synchronous: !self.plan.engine.is_volatile,
            in_maintenance: database.is_restoring,
            watermarks: database.custody.watermarks.clone(),
            stall_timeout: Duration::from_secs(30),
            recovery_timeout: None,
            max_lag: None,
            cluster: Some(ClusterView { can_commit_without_predecessor: true, ..database.view.clone() }),
        }
    }

    /// Returns the view that the agent of `node` has of `group`. While the agent is down or paused, its last
    /// view stays valid.
    fn cluster_view(&self, node: u8, group: usize) -> ClusterView {
        let machine = &self.machines[usize::from(node)];
        let last = &machine.databases[group].view;
        let Some(agent) = machine.agent.as_ref().filter(|agent| !agent.is_paused) else {
            return last.clone();
        };
        let mut snapshot = Snapshot::default();
        agent.node.snapshot_into(&mut snapshot, machine.clock.at(self.now));
        let Some(found) = snapshot.groups.get(group) else { return last.clone() };
        let dead = (0..).zip(&snapshot.nodes).filter(|(_, peer)| peer.state == PeerState::Dead);
        ClusterView {
            holder: found.holder.map(|owner| name(owner.raw())).or_else(|| last.holder.clone()),
            committed: found.committed_version,
            dead: dead.map(|(node, _)| name(node)).collect(),
            is_switchover_pending: found.is_switchover_pending,
            can_commit_without_predecessor: true,
        }
    }

    /// Passes a command on to the database, once the group's other services have reached `state`. The
    /// group reports `state` when the database has followed.
    pub(super) fn command_database(&mut self, node: u8, group: usize, state: ServicesState) {
        let interim = match state {
            ServicesState::Running => ServicesState::Starting,
            ServicesState::Stopped => ServicesState::Stopping,
            ServicesState::Unknown
            | ServicesState::Starting
            | ServicesState::Stopping
            | ServicesState::Failed
            | ServicesState::Stuck => return,
        };
        let report = &mut self.machines[usize::from(node)].services[group].report;
        report.state = interim;
        let number = report.number;
        let database = self.database(node, group);
        database.pending = Some((number, state));
        database.attempts += 1;
        database.attempt = (state == ServicesState::Running).then_some(database.attempts);
    }

    /// Passes the controller's report on to the agent, as the executor's service sequence does.
    fn publish_report(&mut self, node: u8, group: usize, controller: &Controller) {
        let report = controller.report();
        let services = &self.machines[usize::from(node)].services[group];
        let (command, before) = (services.command, services.report);
        let database = self.database(node, group);
        if command != ServicesCommand::Run {
            database.attempt = None;
        }
        // After an agent restart, the command is unchanged but has no sequence number.
        let pending = database
            .pending
            .filter(|(number, _)| [*number, 0].contains(&before.number))
            .map(|(_, state)| state);
        let has_failed =
            report.failure.as_ref().is_some_and(|(attempt, _)| Some(*attempt) == database.attempt);
        let is_stopped = matches!(report.service, Service::Standby | Service::Stopped);
        let state = match (before.state, pending) {
            (ServicesState::Unknown, _) | (ServicesState::Starting, Some(ServicesState::Running))
                if report.service == Service::Primary =>
            {
                ServicesState::Running
            }
            (ServicesState::Unknown, _) | (ServicesState::Stopping, Some(ServicesState::Stopped))
                if is_stopped =>
            {
                ServicesState::Stopped
            }
            (ServicesState::Starting, Some(ServicesState::Running)) if has_failed => ServicesState::Failed,
            (state, _) => state,
        };
        let has_penalty_ended =
            report.has_caught_up || command != ServicesCommand::Run && self.noise.databases.chance(50);
        let services = &mut self.machines[usize::from(node)].services[group];
        services.report.state = state;
        services.report.sync_set_version = report.sync_set.version;
        services.report.in_sync_replicas = nodes(&report.sync_set.nodes);
        services.report.must_prepare = report.must_prepare;
        services.report.is_outdated = report.is_outdated;
        let has_just_failed = state == ServicesState::Failed && before.state != state;
        services.report.is_last_resort = has_just_failed || before.is_last_resort && !has_penalty_ended;
        if has_just_failed && let Some(id) = GroupId::all().nth(group) {
            self.schedule_services(node, id, before.number, 10);
        }
        // The sequence restarts a service that should run, and stops one that should not.
        match (command, state) {
            (ServicesCommand::Run, ServicesState::Stopped) => {
                self.command_database(node, group, ServicesState::Running)
            }
            (ServicesCommand::Run, ServicesState::Running) if report.service != Service::Primary => {
                self.command_database(node, group, ServicesState::Running)
            }
            (ServicesCommand::Stop | ServicesCommand::Kill, ServicesState::Running) => {
                self.command_database(node, group, ServicesState::Stopped)
            }
            _ => {}
        }
        let after = self.machines[usize::from(node)].services[group].report;
        if after != before {
            self.log(|| {
                format!(
                    "node {node} database of {group}: {:?}, {:?}, {:?}",
                    controller.phase(),
                    after.state,
                    report.sync_set
                )
            });
            self.send_services_report(node, group);
        }
    }

    /// Kills the executor of `node` if that is due, and returns whether it did. The next executor has only the
    /// persistent state.
    fn maybe_kill_executor(&mut self, node: u8) -> bool {
        let points = &mut self.machines[usize::from(node)].executor_dies_after;
        let is_due = *points == Some(0);
        *points = points.and_then(|points| points.checked_sub(1));
        if !is_due {
            return false;
        }
        self.log(|| format!("node {node}: the executor restarts"));
        for group in 0..usize::from(self.plan.groups) {
            let database = self.database(node, group);
            database.controller = None;
            database.resync = None;
            database.clone = None;
            let report = &mut self.machines[usize::from(node)].services[group].report;
            if matches!(report.state, ServicesState::Running | ServicesState::Stopped) {
                report.state = ServicesState::Unknown;
                report.sync_set_version = 0;
                self.database(node, group).attempt = None;
                self.send_services_report(node, group);
            }
        }
        true
    }

    fn send_services_report(&mut self, node: u8, group: usize) {
        let Some(id) = GroupId::all().nth(group) else { return };
        let machine = &mut self.machines[usize::from(node)];
        let report = machine.services[group].report;
        machine.send(Message::Services { group: id, report });
        self.wake(node);
    }
}

/// The engine.
impl World {
    /// Crashes the server of `node` if it is a primary that the executor monitors.
    pub(super) fn crash_primary(&mut self, node: u8, group: usize) {
        let services = &self.machines[usize::from(node)].services[group];
        let is_monitored = services.command == ServicesCommand::Run && services.runs();
        if is_monitored && self.database(node, group).role == Role::Primary {
            self.database(node, group).stop();
        }
    }

    /// Simulates the activity of a primary between two observations.
    fn run_server(&mut self, node: u8, group: usize) {
        if self.plan.engine.is_volatile {
            self.save_snapshot(node, group);
        }
        let custody = &self.database(node, group).custody;
        let is_recorded = !custody.saved.newest.unrelated.is_empty();
        self.database(node, group).is_restoring &= !is_recorded;
        if self.database(node, group).role != Role::Primary {
            return;
        }
        // A watermark misses a backup that is only a write behind it. Real backups are much older.
        if !self.database(node, group).is_restoring {
            self.write(node, group);
        }
        self.send_writes(node, group);
        let silent_since =
            self.now.saturating_sub(REPLICA_TIMEOUT_KEEPALIVES * nanos(self.plan.timing.keepalive));
        for link in &mut self.database(node, group).links {
            link.take_if(|link| link.last_seen_at <= silent_since);
        }
        self.acknowledge_writes(node, group);
    }

    fn observe(&mut self, node: u8, group: usize) -> Observation {
        let is_unresponsive = self.is_flaky() && self.noise.databases.chance(30);
        let is_busy = self.is_flaky() && self.noise.databases.chance(100);
        if !is_unresponsive && self.database(node, group).role == Role::Primary {
            self.archive(node, group);
        }
        // All nodes begin with the same data, as a group that is in sync.
        if self.database(node, group).runs == 0 && !self.plan.engine.is_volatile {
            self.database(node, group).stored.standbys = self.desired_state(node, group).peers;
        }
        let database = &self.machines[usize::from(node)].databases[group];
        let (run, position) = (database.runs.to_string(), u64::from(self.history.depth(database.newest)));
        let is_volatile = self.plan.engine.is_volatile;
        let server = match database.role {
            Role::Down => Server::Stopped(Hold::None),
            Role::Primary | Role::Replica if is_unresponsive => Server::Unresponsive,
            Role::Replica => Server::Replica(ReplicaState {
                run,
                is_streaming: self.source(node, group).is_some(),
                awaits_data: database.upstream.is_some(),
                replayed: position,
                is_promotable: true,
                dataset: if is_volatile { self.dataset(node, group) } else { Dataset::default() },
                ..ReplicaState::default()
            }),
            Role::Primary => Server::Primary(PrimaryState {
                run,
                is_read_only: database.is_read_only,
                position,
                tip: self.history.position(database.newest, 1),
                standbys: database.standbys.configured.clone(),
                reads_settings: database.standbys.reload_at <= self.now && !is_busy,
                connections: database.connections(&self.history),
                waiting: None,
                awaited_lock: None,
                readiness: if database.prepared_at.is_some_and(|at| at <= self.now) {
                    Readiness::Ready
                } else {
                    Readiness::Unprepared
                },
            }),
        };
        let has_position = !is_volatile && matches!(server, Server::Primary(_) | Server::Replica(_));
        Observation {
            position: has_position.then(|| self.history.position(database.newest, usize::MAX)),
            wall_clock: self.seconds(),
            server,
            data: database.data(),
            stored: Some(database.stored.clone()),
            durable: position,
            ..Observation::default()
        }
    }

    fn observe_upstream(&mut self, node: u8, group: usize, observation: &mut Observation) {
        let primary = self
            .reachable_primary(node, group)
            .filter(|_| !self.plan.has_flaky_servers || !self.noise.databases.chance(20));
        let Some(primary) = primary.filter(|_| !self.plan.engine.resyncs_itself) else { return };
        let Database { newest, checkpoint_at, is_restoring, .. } = *self.database(primary, group);
        // Maintenance mode lasts until the agents know of the restore.
        if is_restoring {
            return;
        }
        let watermark = self.database(primary, group).custody.watermarks.newest.clone();
        let database = self.database(node, group);
        let is_unknown = database.custody.watermarks.newest.era < watermark.era;
        let (own, is_running) = (database.newest, database.role != Role::Down);
        // Neither is always detected, so a diverged replica may connect.
        let history = match (self.history.contains(newest, own), self.noise.databases.chance(200)) {
            _ if is_unknown => return,
            (true, true) if is_running => History::Contained,
            (false, true) => History::Diverged,
            (true, _) | (false, false) => History::Shared,
        };
        observation.upstream = Upstream::Primary { history, is_checkpointed: checkpoint_at <= self.now };
        observation.upstream_position = Some(self.history.position(newest, usize::MAX));
    }

    /// Stores the persistent state. The server loads the synchronous standbys from it a little later.
    fn store_state(&mut self, node: u8, group: usize, state: &PersistentState) {
        let within = if self.plan.has_flaky_servers && self.noise.databases.chance(50) {
            20 * RELOAD_DELAY_MAX
        } else {
            RELOAD_DELAY_MAX
        };
        let read_at = self.now + self.noise.databases.below(within);
        let Database { standbys, stored, .. } = self.database(node, group);
        stored.clone_from(state);
        if standbys.configured != state.standbys {
            standbys.configured.clone_from(&state.standbys);
            standbys.reload_at = read_at;
            let (standbys, at) = (&state.standbys, read_at / MS);
            self.log(|| format!("node {node} database of {group}: waits for {standbys:?} from {at} ms on"));
        }
    }

    fn run_action(&mut self, node: u8, group: usize, action: &Action, controller: &Controller) {
        let database = self.database(node, group);
        match action {
            Action::Wait => {}
            Action::PreparePromotion => self.check_restart(node, group),
            Action::Start { role, upstream } => self.start_server(node, group, *role, upstream.as_deref()),
            Action::Follow { upstream, .. } => {
                let upstream = upstream.as_ref().and_then(|node| node.parse().ok());
                database.connects += u32::from(database.upstream != upstream);
                database.upstream = upstream;
            }
            Action::Promote => self.promote(node, group),
            Action::Lead { disconnect, is_switchover_pending } => {
                self.lead(node, group, disconnect, *is_switchover_pending)
            }
            Action::StopWrites => database.is_read_only = true,
            Action::ResumeWrites => database.is_read_only = false,
            Action::Demote(shutdown) => self.demote(node, group, *shutdown, controller),
            Action::Kill | Action::Restart => database.stop(),
            Action::Rewind { from } => self.begin_resync(node, group, from, false),
            Action::Clone { from } => self.begin_resync(node, group, from, true),
            Action::Install => {
                let newest = database.clone.take().unwrap_or(database.newest);
                self.install_data(node, group, newest);
            }
            // A resync ends by itself once its source is gone.
            Action::AbortResync => {}
        }
    }

    fn start_server(&mut self, node: u8, group: usize, role: replication::Role, upstream: Option<&str>) {
        let engine = self.plan.engine;
        let Database { newest, follows, .. } = *self.database(node, group);
        let rolled_back =
            self.history.ancestor(newest, self.history.depth(newest).saturating_sub(ROLLBACK_MAX));
        if engine.is_volatile {
            self.load_snapshot(node, group);
        }
        let database = self.database(node, group);
        database.runs += 1;
        if role == replication::Role::Primary && !engine.is_volatile {
            database.recovered = newest;
            database.become_primary();
            database.is_read_only = engine == Capabilities::MARIADB;
            return;
        }
        if engine == Capabilities::MARIADB && !follows {
            database.newest = rolled_back;
        }
        database.role = Role::Replica;
        database.follows = true;
        database.upstream = upstream.and_then(|node| node.parse().ok());
    }

    fn promote(&mut self, node: u8, group: usize) {
        let newest = self.database(node, group).newest;
        let acknowledged_write = self.history.acknowledged[group];
        if !self.history.contains(newest, acknowledged_write) && !self.accept_loss(node, group, true) {
            let position = self.history.position(newest, usize::MAX);
            let watermark = &self.database(node, group).custody.watermarks.newest;
            let text = format!(
                "node {node} is promoted in group {group} without the acknowledged write {acknowledged_write}, at {position:?}; it knows {watermark:?}"
            );
            return self.violate(Invariant::DataLoss, text);
        }
        // Only PostgreSQL numbers its timelines, and it skips those of data that were lost.
        let is_numbered = self.plan.engine == Capabilities::POSTGRESQL && !self.history.has_lost_data[group];
        let promoted = if is_numbered {
            self.history.promote(group, newest)
        } else {
            Some(self.history.promote_uniquely(group, newest))
        };
        let Some(newest) = promoted else {
            let text = format!("node {node} begins a timeline of group {group} that another node has begun");
            return self.violate(Invariant::DataLoss, text);
        };
        let checkpoint_at = self.now + self.noise.databases.below(10 * nanos(self.plan.timing.keepalive));
        let database = self.database(node, group);
        database.newest = newest;
        database.recovered = 0;
        database.has_lost_writes = false;
        database.custody.is_reverted = false;
        database.custody.protected = None;
        database.checkpoint_at = checkpoint_at;
        database.become_primary();
        self.log(|| format!("node {node} is promoted in group {group}"));
    }

    fn lead(&mut self, node: u8, group: usize, disconnect: &[String], is_switchover_pending: bool) {
        // Before a switchover the primary must flush data to disk, which takes a while.
        let prepared_at = self.now + self.noise.databases.below(10 * nanos(self.plan.timing.keepalive));
        let database = self.database(node, group);
        database.prepared_at = is_switchover_pending.then(|| database.prepared_at.unwrap_or(prepared_at));
        let closed: BTreeSet<String> =
            disconnect.iter().filter_map(|id| Some(id.split_once(' ')?.0.to_owned())).collect();
        for replica in nodes(&closed).iter().map(NodeId::raw) {
            self.database(node, group).links[usize::from(replica)] = None;
            self.database(replica, group).connects += 1;
        }
        if disconnect.iter().any(|id| id == "archive") {
            self.database(node, group).archive = None;
        }
    }

    /// Stops the primary. In a switchover, every node in the sync set must have all writes, even
    /// unacknowledged ones.
    fn demote(&mut self, node: u8, group: usize, shutdown: Shutdown, controller: &Controller) {
        if self.machines[usize::from(node)].services[group].command == ServicesCommand::Run {
            return self.violate(
                Invariant::DataLoss,
                format!(
                    "node {node} stops the primary of group {group}, although the switchover was cancelled"
                ),
            );
        }
        let Database { newest, acknowledged, .. } = *self.database(node, group);
        let mut in_sync = self
            .replicas(node)
            .iter()
            .map(NodeId::raw)
            .filter(|replica| controller.report().sync_set.includes(&name(*replica)));
        let lagging =
            in_sync.find(|replica| acknowledged[usize::from(*replica)] < self.history.depth(newest));
        if let (Some(replica), Shutdown::Orderly) = (lagging, shutdown) {
            return self.violate(Invariant::DataLoss, format!("node {node} hands group {group} over, and node {replica} may take it without write {newest}"));
        }
        self.database(node, group).stop();
    }

    fn begin_resync(&mut self, node: u8, group: usize, from: &str, is_clone: bool) {
        let from = from.parse().unwrap_or(node);
        self.check_resync(node, group, from);
        let ends_at = self.now + self.noise.databases.below(20 * nanos(self.plan.timing.keepalive));
        self.log(|| format!("node {node} gets the data of group {group} from {from}, clone: {is_clone}"));
        let database = self.database(node, group);
        database.stop();
        database.resync = Some(Resync { from, is_clone, ends_at });
        // A clone keeps the old data until it is complete. An interrupted rewind damages it.
        database.is_damaged |= !is_clone;
    }

    /// Returns the result of a rewind or a clone that has just ended.
    fn poll_resync(&mut self, node: u8, group: usize) -> Option<Result<(), ErrorKind>> {
        let Resync { from, is_clone, ends_at } = self.database(node, group).resync?;
        let is_connected = self.reachable_primary(node, group) == Some(from);
        if is_connected && ends_at > self.now {
            if is_clone {
                self.confirm(node, from, group, true);
            }
            return None;
        }
        self.database(node, group).resync = None;
        if !is_connected {
            return Some(Err(ErrorKind::Unreachable));
        }
        let newest = self.database(from, group).newest;
        self.database(node, group).custody.is_forced = self.database(from, group).custody.is_forced;
        if is_clone {
            self.database(node, group).clone = Some(newest);
        } else {
            self.install_data(node, group, newest);
        }
        Some(Ok(()))
    }

    fn install_data(&mut self, node: u8, group: usize, newest: u32) {
        let database = self.database(node, group);
        database.newest = newest;
        database.follows = true;
        database.is_damaged = false;
        database.custody.is_reverted = false;
        database.has_lost_writes = false;
    }
}
