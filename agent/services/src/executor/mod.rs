//! The executor's main loop, which runs the services of all groups and reports their state to the daemon.
//!
//! The executor keeps running while the daemon restarts, and reports the full state to the next daemon. A
//! restarted executor adopts the running services.
//!
//! One loop handles everything. Each second it sends a keepalive to the daemon and to systemd, which replaces
//! a hung executor. So nothing in the loop may block on a disk: see `util/blocking.rs`.
//!
//! `daemon` is the connection to the daemon, and `report_cache` suppresses duplicate reports.

mod daemon;
mod report_cache;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use agent_api::executor::state_file;
use agent_config::services::{GroupServices, Mariadb, Postgresql, Redis, ServiceKind};
use agent_core::{Instant, ServicesCommand};
use agent_kernel::cgroup::Cgroup;
use agent_kernel::clock;
use agent_kernel::command_socket::{CHECK_INTERVAL, CommandSocket, SocketError};
use serde_json::Value;
use tokio::sync::Notify;
use tokio::sync::mpsc::{Sender, UnboundedSender, channel, unbounded_channel};
use tokio::task::{JoinHandle, LocalSet, spawn_blocking, spawn_local};
use tokio::time::{MissedTickBehavior, interval};
use tracing::{error, info, warn};

use crate::fencing::fences::Fences;
use crate::fencing::register::EtcdVoter;
use crate::fencing::unfencing::Unfencing;
use crate::group::backlog::BacklogMonitor;
use crate::group::state_writer::{SavedGroup, StateWriter};
use crate::group::unknown_settings;
use crate::group::{EventSender, Group, ServiceEvent};
use crate::resources::agents::shared::SharedAgents;
use crate::resources::systemd::{Systemd, mount_unit};
use crate::resources::{agents, filesystem};
use crate::sidecars::hooks::Hooks;
use crate::sidecars::supervisor::{self, Programs};
use crate::util::background::Background;
use crate::util::blocking::THREADS_MAX;
use crate::util::program;
use crate::{compared, databases};
use agent_api::executor::protocol::{ALIVE_INTERVAL, Configuration, GroupReport, PROTOCOL, Report, Request};

use daemon::{Daemon, IncomingRequest};
use report_cache::ReportCache;

/// Maximum sleep of the loop.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

/// Delay after a failed accept, so that file descriptors can become free.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Maximum number of hook failures queued for the daemon. The log has all of them.
const HOOK_FAILURES_MAX: usize = 100;

struct Executor {
    version: &'static str,
    /// The name of this node, as the daemon sent it.
    node: String,
    services_cgroup: Cgroup,
    /// Warnings about missing host features. They are logged only if the configuration runs programs, which
    /// it may not in a container.
    setup_warnings: Vec<String>,
    systemd: Rc<Systemd>,
    shared: Rc<SharedAgents>,
    groups: BTreeMap<String, Group>,
    /// The next deadline of each group. A group without an entry is processed immediately.
    deadlines: BTreeMap<String, Instant>,
    /// Groups that a newer executor started, and that this one cannot stop.
    unsupported: BTreeMap<String, UnsupportedGroup>,
    /// The reports last sent to the daemon.
    sent: ReportCache,
    /// Groups whose report may have changed.
    dirty_groups: BTreeSet<String>,
    /// Set if any other report may have changed.
    others_are_dirty: bool,
    daemon: Option<Daemon>,
    events: EventSender,
    hooks: Hooks,
    /// Saves what the hooks have received, for the next executor.
    hooks_writer: StateWriter,
    programs: Programs,
    fences: Fences,
    unfencing: Unfencing,
    /// Commands to run exclusive services, deferred until this node is unfenced.
    deferred_commands: BTreeMap<String, u32>,
    registers: EtcdVoter,
    backlogs: BacklogMonitor,
    compared: compared::Watcher,
    /// Saves the running groups for the next executor, which must be able to stop services that are no longer
    /// configured.
    state_writer: Rc<StateWriter>,
}

/// The name of the cgroup that contains those of all groups.
pub const SERVICES_CGROUP: &str = "services";

/// A group with services of types that this version does not know.
struct UnsupportedGroup {
    /// The settings as the other executor stored them.
    settings: Value,
    report: Box<GroupReport>,
}

/// Runs the executor on the socket at `path`, and reports `version` to each daemon. Returns only on a startup
/// error, such as another executor owning the socket. `on_alive` is called every [`ALIVE_INTERVAL`].
/// `hung_after` is [`agent_api::executor::service::ACCEPT_TIMEOUT`], except in tests. All programs run
/// below `cgroup`, which no other executor may use.
pub fn run(
    path: &Path,
    cgroup: io::Result<Cgroup>,
    version: &'static str,
    hung_after: Duration,
    on_ready: impl FnOnce(),
    on_alive: fn(),
) -> Result<(), SocketError> {
    let failed = |source| SocketError::Create { path: path.to_owned(), source };
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().max_blocking_threads(THREADS_MAX).build().map_err(failed)?;
    LocalSet::new().block_on(&runtime, async {
        let socket = CommandSocket::bind(path, 0o600)?;
        let (request_sender, mut requests) = unbounded_channel();
        spawn_local(accept(path.to_owned(), socket, request_sender));
        let (event_sender, mut events) = unbounded_channel();
        let (failures, mut failed_hooks) = channel(HOOK_FAILURES_MAX);
        let changed = Rc::new(Notify::new());
        let backlogs = BacklogMonitor::new(hung_after, event_sender.clone());
        let mut executor =
            Executor::new(version, &state_file::path(path), cgroup, event_sender, failures, backlogs, &changed);
        on_ready();
        let mut ticks = interval(ALIVE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut keepalive_task: Option<JoinHandle<()>> = None;
        loop {
            let wake = executor.step();
            let timeout = Duration::from_nanos(wake.0.saturating_sub(clock::now().0));
            tokio::select! {
                Some(request) = requests.recv() => executor.handle_request(request),
                Some((group, event)) = events.recv() => {
                    executor.handle_event(&group, &event);
                    while let Ok((group, event)) = events.try_recv() {
                        executor.handle_event(&group, &event);
                    }
                }
                Some(report) = failed_hooks.recv(), if executor.is_daemon_ready() => executor.queue_report(&report),
                () = changed.notified() => executor.others_are_dirty = true,
                _ = ticks.tick() => {
                    executor.send_keepalive();
                    // A service manager that does not read must not block the loop.
                    if keepalive_task.as_ref().is_none_or(JoinHandle::is_finished) {
                        keepalive_task = Some(spawn_blocking(on_alive));
                    }
                }
                () = send(&mut executor.daemon) => {}
                () = tokio::time::sleep(timeout) => {}
            }
        }
    })
}

/// Returns the systemd unit of a service, if it follows from the settings alone.
fn systemd_unit(kind: &ServiceKind) -> Option<String> {
    match kind {
        ServiceKind::Systemd { unit }
        | ServiceKind::Redis(Redis { unit, .. })
        | ServiceKind::Mariadb(Mariadb { unit, .. }) => Some(unit.clone()),
        ServiceKind::Filesystem(filesystem) => Some(mount_unit(&filesystem.directory)),
        ServiceKind::Ocf(_)
        | ServiceKind::Lsb { .. }
        | ServiceKind::Heartbeat { .. }
        | ServiceKind::Drbd { .. }
        | ServiceKind::Postgresql(_) => None,
    }
}

const fn postgresql(kind: &ServiceKind) -> Option<&Postgresql> {
    if let ServiceKind::Postgresql(settings) = kind { Some(settings) } else { None }
}

/// Accepts daemon connections, and recreates the socket if it is removed.
async fn accept(path: PathBuf, first: CommandSocket, requests: UnboundedSender<IncomingRequest>) {
    let mut bound = Ok(first);
    let mut connection = 0;
    loop {
        match bound.and_then(|socket| Ok((socket.listener()?, socket))) {
            Ok((listener, socket)) => loop {
                let accepted = tokio::select! {
                    accepted = listener.accept() => accepted,
                    () = socket.removed() => break,
                };
                match accepted {
                    Ok((stream, _)) => {
                        connection += 1;
                        spawn_local(daemon::read(stream, connection, requests.clone()));
                    }
                    Err(error) => {
                        warn!("cannot accept a connection from the daemon, retrying: {error}");
                        tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                    }
                }
            },
            Err(error) => error!("{error}; until the executor has its socket, the daemon cannot reach it"),
        }
        warn!("{} was removed: recreating the socket", path.display());
        tokio::time::sleep(CHECK_INTERVAL).await;
        bound = CommandSocket::bind(&path, 0o600);
    }
}

/// Flushes the queued reports. If the connection is lost, the daemon has exited; the next one gets the full
/// state.
async fn send(daemon: &mut Option<Daemon>) {
    match daemon {
        Some(connected) => {
            if connected.flush().await.is_err() {
                *daemon = None;
            }
        }
        None => std::future::pending().await,
    }
}

impl Executor {
    fn new(
        version: &'static str,
        state_path: &Path,
        cgroup: io::Result<Cgroup>,
        events: EventSender,
        failures: Sender<Report>,
        backlogs: BacklogMonitor,
        changed: &Rc<Notify>,
    ) -> Self {
        let mut setup_warnings = Vec::new();
        if let Err(error) = agents::prepare() {
            setup_warnings.push(format!("cannot create the state directory of OCF agents: {error}"));
        }
        let [services_cgroup, hooks, programs, fences] =
            cgroup.and_then(|parent| create_cgroups(&parent)).unwrap_or_else(|error| {
                setup_warnings.push(format!(
                    "cannot create cgroups ({error}): a service that dies is noticed only by its monitor, and processes that leave their process group are not stopped with it"
                ));
                [const { Cgroup::NONE }; 4]
            });
        let [changed, hooks_changed, fence_changed, disks_changed, register_changed] =
            [changed; 5].map(Rc::clone);
        let background = Background::new(hooks, move || hooks_changed.notify_one());
        let hooks_path = state_path.with_extension("hooks");
        let mut executor = Self {
            version,
            node: String::new(),
            services_cgroup,
            setup_warnings,
            backlogs,
            compared: compared::Watcher::new(Rc::clone(&changed)),
            systemd: Rc::default(),
            shared: Rc::default(),
            groups: BTreeMap::new(),
            deadlines: BTreeMap::new(),
            unsupported: BTreeMap::new(),
            sent: ReportCache::default(),
            dirty_groups: BTreeSet::new(),
            others_are_dirty: true,
            daemon: None,
            events,
            hooks: Hooks::new(background, failures, Rc::clone(&changed)),
            hooks_writer: StateWriter::new(hooks_path.clone()),
            programs: Programs::new(programs, move || changed.notify_one(), supervisor::reboot),
            unfencing: Unfencing::new(fences.clone(), state_path.with_extension("disks"), move || {
                disks_changed.notify_one();
            }),
            deferred_commands: BTreeMap::new(),
            fences: Fences::new(fences, move || fence_changed.notify_one()),
            registers: EtcdVoter::new(move || register_changed.notify_one()),
            state_writer: Rc::new(StateWriter::new(state_path.to_owned())),
        };
        executor.restore_state(state_path);
        executor.hooks.restore(state_file::read(&hooks_path), clock::now());
        if let Err(error) = executor.adopt_leftovers() {
            warn!("cannot find the processes that removed groups have left: {error}");
        }
        filesystem::adopt(executor.groups.values().flat_map(|group| &group.settings.services));
        executor
    }

    /// Adopts the groups of the previous executor.
    fn restore_state(&mut self, state_path: &Path) {
        let saved: BTreeMap<String, Value> = state_file::read(state_path);
        for (name, settings) in saved {
            match unknown_settings::parse_saved_group(&name, &settings, state_path, clock::now()) {
                Ok(SavedGroup { settings, unproven_checks }) => {
                    self.add(&name, settings).restore(unproven_checks);
                }
                Err(report) => drop(self.unsupported.insert(name, UnsupportedGroup { settings, report })),
            }
        }
    }

    /// Drains the output of the processes that removed groups have left, or else removes their cgroups.
    fn adopt_leftovers(&self) -> io::Result<()> {
        let names = self.services_cgroup.child_names()?;
        for name in names.iter().filter(|name| !self.groups.contains_key(*name)) {
            let cgroup = self.services_cgroup.child(name);
            if cgroup.is_populated()? {
                program::adopt_output(&cgroup)?;
            } else {
                cgroup.remove();
            }
        }
        Ok(())
    }

    fn save_state(&self) {
        let known =
            self.groups.iter().map(|(name, group)| Ok((name, serde_json::to_value(group.saved_state())?)));
        let foreign = self.unsupported.iter().map(|(name, group)| Ok((name, group.settings.clone())));
        let settings: serde_json::Result<BTreeMap<_, _>> = known.chain(foreign).collect();
        match settings.and_then(|settings| serde_json::to_string(&settings)) {
            Ok(text) => self.state_writer.save(text),
            Err(error) => error!("cannot serialize the executor's state: {error}"),
        }
    }

    fn handle_event(&mut self, group: &str, event: &ServiceEvent) {
        if let Some(known) = self.groups.get_mut(group) {
            known.handle_event(event, clock::now());
            self.deadlines.remove(group);
        }
    }

    fn handle_request(
        &mut self,
        IncomingRequest { connection, writer, request, mut unknown }: IncomingRequest,
    ) {
        let is_newest = self.daemon.as_ref().is_none_or(|daemon| daemon.connection <= connection);
        if let (Some(writer), Request::Configure(_), true) = (writer, &request, is_newest) {
            let mut daemon = Daemon::new(connection, writer);
            daemon.queue(&Report::Version(self.version.to_owned()));
            daemon.queue(&Report::Protocol(PROTOCOL));
            self.hooks.agent_connected();
            self.daemon = Some(daemon);
            self.groups.values_mut().for_each(Group::forget_commands);
            self.fences.forget_commands();
            self.deferred_commands.clear();
        }
        if self.daemon.as_ref().is_none_or(|daemon| daemon.connection != connection) {
            warn!("ignoring a request from an agent that was replaced");
            return;
        }
        // Process all groups in the next iteration. Levels arrive periodically, and concern only the hooks.
        if !matches!(request, Request::Levels(_)) {
            self.deadlines.clear();
            self.others_are_dirty = true;
        }
        match request {
            Request::Configure(configuration) => {
                self.sent = ReportCache::default();
                self.configure(*configuration);
                for (name, group) in &mut self.groups {
                    group.set_unknown(unknown.remove(name));
                }
            }
            Request::Command { group, number, command } => self.set_command(group, number, command),
            Request::Cleanup { group } => {
                if let Some(group) = self.groups.get_mut(&group) {
                    group.forget_failures();
                }
            }
            Request::EtcdVote { until } => self.registers.request_until(until),
            Request::Fence { node, number } => self.fences.fence(&node, number),
            Request::CancelFence { node, number } => self.fences.cancel(&node, number),
            Request::Event { kind, event } => self.hooks.dispatch(kind, event),
            Request::Levels(levels) => self.hooks.set_levels(levels, clock::now()),
            Request::ClusterState(surroundings) => {
                if let Some(group) = self.groups.get_mut(&surroundings.group) {
                    group.set_cluster_view(&self.node, surroundings);
                }
            }
        }
    }

    fn set_command(&mut self, name: String, number: u32, command: ServicesCommand) {
        let Some(group) = self.groups.get_mut(&name) else {
            return warn!("there is a command for group {name}, which has no services");
        };
        self.deferred_commands.remove(&name);
        let needs_disks = command == ServicesCommand::Run && group.settings.are_exclusive();
        if needs_disks && !self.unfencing.is_done() {
            info!("group {name} waits until this node is unfenced");
            self.deferred_commands.insert(name, number);
        } else {
            group.set_command(number, command);
            self.deadlines.remove(&name);
        }
    }

    /// Executes the deferred commands once this node is unfenced.
    fn run_deferred_commands(&mut self) {
        if self.unfencing.is_done() {
            for (name, number) in std::mem::take(&mut self.deferred_commands) {
                self.set_command(name, number, ServicesCommand::Run);
            }
        }
    }

    fn configure(&mut self, mut configuration: Configuration) {
        configuration
            .groups
            .values_mut()
            .for_each(|group| databases::resolve_package_defaults(&mut group.services));
        if configuration.has_programs() {
            self.setup_warnings.drain(..).for_each(|warning| warn!("{warning}"));
        }
        let services = configuration.groups.values().flat_map(|group| &group.services);
        let mut units: BTreeSet<String> =
            services.filter_map(|service| systemd_unit(&service.kind)).collect();
        let services = configuration.groups.values().flat_map(|group| &group.services);
        let databases: Vec<Postgresql> =
            services.filter_map(|service| postgresql(&service.kind).cloned()).collect();
        self.systemd.set_maintenance(configuration.in_maintenance);
        let systemd = Rc::clone(&self.systemd);
        self.node = configuration.node;
        spawn_local(async move {
            units.extend(databases::postgresql::units(databases).await);
            if let Err(error) = systemd.adopt(units, configuration.is_shutting_down).await {
                warn!(
                    "systemd may start and restart services on its own, also on a node without their group: {error}"
                );
            }
        });
        for (name, group) in &mut self.groups {
            if !configuration.groups.contains_key(name) {
                info!("group {name} was removed from the configuration");
                group.remove();
            }
        }
        for (name, settings) in configuration.groups {
            if self.unsupported.contains_key(&name) {
                continue;
            }
            match self.groups.get_mut(&name) {
                Some(group) => group.configure(settings),
                None => {
                    self.add(&name, settings);
                }
            }
        }
        self.groups.values().for_each(Group::update_start_guard);
        self.hooks.configure(configuration.hooks);
        self.hooks.in_maintenance = configuration.in_maintenance;
        self.programs.configure(configuration.programs);
        self.fences.configure(configuration.fences);
        self.unfencing.configure(configuration.own_fences);
        self.registers.configure(configuration.etcd);
        self.compared.configure(configuration.compared);
        self.save_state();
    }

    fn add(&mut self, name: &str, settings: GroupServices) -> &mut Group {
        let group = Group::new(
            name,
            settings,
            &self.services_cgroup,
            &self.systemd,
            &self.events,
            &self.state_writer,
            &self.shared,
        );
        self.groups.entry(name.to_owned()).insert_entry(group).into_mut()
    }

    /// Starts all work that is due, and reports changes. Returns the next deadline.
    fn step(&mut self) -> Instant {
        self.run_deferred_commands();
        let now = clock::now();
        let mut is_changed = false;
        for (name, group) in &mut self.groups {
            if self.deadlines.get(name).is_some_and(|wake| *wake > now) {
                continue;
            }
            is_changed |= group.step(now);
            self.deadlines.insert(name.clone(), group.next_deadline(now));
            self.dirty_groups.insert(name.clone());
        }
        let before = self.groups.len();
        self.groups.retain(|_, group| !group.is_gone());
        if is_changed || self.groups.len() != before {
            self.deadlines.retain(|name, _| self.groups.contains_key(name));
            self.save_state();
        }
        if self.is_daemon_ready() {
            self.report(now);
        }
        let backlog_deadline = self.backlogs.poll(self.groups.values().flat_map(Group::running), now);
        let hooks_deadline = self.step_hooks(now);
        self.deadlines
            .values()
            .copied()
            .min()
            .unwrap_or(Instant::NEVER)
            .min(now.after(SLEEP_MAX))
            .min(backlog_deadline)
            .min(hooks_deadline)
    }

    /// Brings the hooks to the groups' states, and saves their progress. Returns the next deadline.
    fn step_hooks(&mut self, now: Instant) -> Instant {
        let deadline = self
            .hooks
            .reconcile(|name| self.groups.get(name).map_or(Some(true), Group::required_checks_pass), now);
        match self.hooks.take_unsaved().map(serde_json::to_string) {
            Some(Ok(text)) => self.hooks_writer.save(text),
            Some(Err(error)) => error!("cannot serialize the state of the hooks: {error}"),
            None => {}
        }
        deadline
    }

    /// Returns whether a daemon is connected and has no unsent reports.
    fn is_daemon_ready(&self) -> bool {
        self.daemon.as_ref().is_some_and(Daemon::is_ready)
    }

    /// Queues the reports that have changed.
    fn report(&mut self, now: Instant) {
        let Some(daemon) = &mut self.daemon else { return };
        for name in std::mem::take(&mut self.dirty_groups) {
            let Some(group) = self.groups.get(&name).filter(|group| !group.is_removed()) else { continue };
            let Some(report) = group.report(now) else { continue };
            if let Some(update) = self.sent.update_group(report, group.passes_step()) {
                daemon.queue(&update);
            }
        }
        if !std::mem::take(&mut self.others_are_dirty) {
            return;
        }
        let foreign = self.unsupported.values().map(|group| Report::Group(group.report.clone()));
        let programs = self.programs.reports().into_iter().map(Report::Program);
        let fences = self.fences.reports().into_iter().chain(self.unfencing.report()).map(Report::Fence);
        let register = self.registers.report().map(Report::Etcd);
        let hooks = self.hooks.reports();
        let others = foreign.chain(programs).chain(fences).chain(register).chain(hooks);
        let others = others.chain(self.compared.reports()).collect();
        self.sent.update_others(others).iter().for_each(|report| daemon.queue(report));
    }

    /// Queues a keepalive, unless earlier reports are still unsent.
    fn send_keepalive(&mut self) {
        if let Some(daemon) = &mut self.daemon
            && daemon.is_ready()
        {
            daemon.queue(&Report::Alive);
        }
    }

    fn queue_report(&mut self, report: &Report) {
        if let Some(daemon) = &mut self.daemon {
            daemon.queue(report);
        }
    }
}

fn create_cgroups(parent: &Cgroup) -> io::Result<[Cgroup; 4]> {
    let cgroups = [SERVICES_CGROUP, "hooks", "programs", "fences"].map(|name| parent.child(name));
    cgroups.iter().try_for_each(Cgroup::create).map(|()| cgroups)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use std::fs::File;
    use std::io::Write as _;
    use std::os::fd::AsRawFd as _;
    use std::os::unix::net::UnixStream;

    use nix::sys::resource::{Resource, getrlimit, setrlimit};

    use super::*;
    use crate::util::testing::TEST_TIMEOUT;

    /// The file limit applies to the whole process, but the test runner uses one process per test.
    #[tokio::test]
    async fn failed_accept_is_retried() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("executor");
        let socket = CommandSocket::bind(&path, 0o600).unwrap();
        let (sender, mut requests) = unbounded_channel();
        let received = async {
            spawn_local(accept(path.clone(), socket, sender));
            tokio::task::yield_now().await;
            let mut daemon = UnixStream::connect(&path).unwrap();
            let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
            let next = File::open("/dev/null").unwrap().as_raw_fd();
            setrlimit(Resource::RLIMIT_NOFILE, u64::try_from(next).unwrap(), hard).unwrap();
            tokio::time::sleep(ACCEPT_RETRY_DELAY / 2).await;
            assert!(File::open("/dev/null").is_err(), "there is no descriptor left");
            setrlimit(Resource::RLIMIT_NOFILE, soft, hard).unwrap();
            daemon.write_all(b"{\"cleanup\":{\"group\":\"web\"}}\n").unwrap();
            requests.recv().await
        };
        let incoming =
            LocalSet::new().run_until(tokio::time::timeout(TEST_TIMEOUT, received)).await.unwrap().unwrap();
        assert_eq!(incoming.request, Request::Cleanup { group: "web".to_owned() });
    }
}
