//! Provides the harness for tests against real PostgreSQL servers: two or three nodes on this host, each with
//! its own data directory, socket and loopback address.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use agent_core::ServicesCommand;
use agent_core::replication::{Service, SyncSet};

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Uid, User};
use tempfile::TempDir;
use tokio::task::LocalSet;

use super::*;
use crate::databases::owner::Owner;
use crate::databases::{Database, Status};
use crate::sequence::Action;
use crate::util::testing::{TestCgroup, mount_database_servers, mount_postgresql_17, until};
use agent_api::executor::protocol::{ClusterState, Commits, ReplicationRole};

mod archiving;
mod bad_responses;
mod commit_progress;
mod discarded;
mod failover;
mod logical_replication;
mod operations;
mod preexisting_data;
mod privilege_separation;
mod recovery_targets;
mod reloads;
mod replica_detection;
mod restores;
mod resyncs;
mod startup;
mod synchronous_commit;

/// Timeout for a clone, a recovery and a checkpoint together, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(100);
/// Longer than a replica starves before it is rewound.
const STARVATION_WATCH: Duration = Duration::from_secs(8);
const NODES: [&str; 3] = ["alpha", "beta", "gamma"];

struct Node {
    name: &'static str,
    settings: Postgresql,
    database: Database,
    cgroup: Rc<TestCgroup>,
}

struct Nodes<const N: usize> {
    nodes: [Node; N],
    cluster_view: ClusterState,
    _directory: TempDir,
}

impl<const N: usize> Nodes<N> {
    /// Creates the nodes. Only alpha has a database. Returns `None` if PostgreSQL is not installed.
    fn new(name: &str, synchronous: bool) -> Option<Self> {
        let programs = installed()?;
        let cgroup = Rc::new(TestCgroup::new(name)?);
        let directory = tempfile::tempdir().unwrap();
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let addresses = addresses(N);
        let nodes = std::array::from_fn(|node| {
            let name = NODES[node];
            let settings = Postgresql {
                directory: directory.path().join(name).join("data"),
                synchronous,
                role: "xbeat".to_owned(),
                addresses: addresses.clone(),
                unit: None,
                user: None,
                port: None,
                channel_binding: None,
                stall_timeout: None,
                recovery_timeout: None,
                max_lag: None,
            };
            make_home(settings.directory.parent().unwrap());
            write_node_settings(&settings, name);
            let kind = ServiceKind::Postgresql(settings.clone());
            let database = Database::new(&kind, &cgroup.0.child(name), &Rc::default(), || {}).unwrap();
            Node { name, settings, database, cgroup: Rc::clone(&cgroup) }
        });
        make_database(&nodes[0], &programs);
        Some(Self { nodes, cluster_view: ClusterState::default(), _directory: directory })
    }

    /// Notifies all executors, as the agents would, that this node holds the lease.
    fn set_holder(&mut self, holder: usize) {
        self.cluster_view.holder = Some(NODES[holder].to_owned());
        self.publish_view();
    }

    fn publish_view(&self) {
        for node in &self.nodes {
            node.database.set_cluster_view(node.name, &self.cluster_view);
        }
    }

    async fn promote(&mut self, holder: usize) {
        self.set_holder(holder);
        let database = &self.nodes[holder].database;
        database.set_command(ServicesCommand::Run);
        assert_eq!(database.execute(Action::Start).await, Outcome::Done);
    }

    /// Restarts all executors, leaving their servers running.
    fn restart_executors(&mut self) {
        for node in &mut self.nodes {
            let cgroup = node.cgroup.0.child(node.name);
            let kind = ServiceKind::Postgresql(node.settings.clone());
            node.database = Database::new(&kind, &cgroup, &Rc::default(), || {}).unwrap();
            node.database.set_command(if node.name == NODES[0] {
                ServicesCommand::Run
            } else {
                ServicesCommand::Stop
            });
        }
        self.publish_view();
    }

    /// Waits until all other nodes replicate from this one.
    async fn wait_for_replicas(&self, holder: usize) {
        let has_all_replicas = |status: &Status| {
            let role = &status.replication.as_ref().unwrap().role;
            matches!(role, ReplicationRole::Primary { replicas: followers, .. } if followers.len() == N - 1)
        };
        self.nodes[holder].wait_for(has_all_replicas).await;
    }
}

impl Nodes<2> {
    /// Switches over to this node, as the agents would.
    async fn switch_over_to(&mut self, holder: usize) {
        let other = &self.nodes[1 - holder].database;
        other.set_command(ServicesCommand::Stop);
        assert_eq!(other.execute(Action::Stop).await, Outcome::Done);
        self.promote(holder).await;
    }
}

impl Node {
    async fn wait_for(&self, condition: impl Fn(&Status) -> bool) -> Status {
        let condition = |status: &Status| status.replication.is_some() && condition(status);
        let found = tokio::time::timeout(TIMEOUT, self.database.wait_for_status(condition)).await;
        found.unwrap_or_else(|_| panic!("{}: {:#?}", self.name, self.database.status()))
    }

    /// Kills the node's server, and leaves it stopped.
    async fn crash(&self) {
        let instance = Instance::find(&self.settings).unwrap();
        let process = DiskState::read(&instance).unwrap().postmaster.unwrap().process;
        self.database.set_command(ServicesCommand::Unmanage);
        assert_eq!(self.database.execute(Action::Kill).await, Outcome::Done);
        // A new postmaster considers the old one alive until that has been reaped.
        until(|| kill(process, None).is_err()).await;
    }

    async fn sql(&self, statement: &str) -> Option<String> {
        let session = self.try_session().await?;
        // The server may be stopping.
        let row = session.row(statement).await.ok()?;
        row.text("found").map(str::to_owned)
    }

    async fn run(&self, statement: &str) {
        self.session().await.rows_without_timeout(statement).await.unwrap();
    }

    /// Runs a statement, and waits until all synchronous standbys have acknowledged it.
    async fn commit(&self, statement: &str) {
        let session = self.session().await;
        session.rows_without_timeout("SET synchronous_commit = on").await.unwrap();
        session.rows_without_timeout(statement).await.unwrap();
    }

    async fn session(&self) -> Session {
        self.try_session().await.unwrap()
    }

    async fn try_session(&self) -> Option<Session> {
        let instance = Instance::find(&self.settings).unwrap();
        // Some files are missing while the data is being replaced.
        let postmaster = DiskState::read(&instance).ok()?.postmaster?;
        let session = Session::open(&postmaster, &instance.owner).await.ok()?;
        session.rows("SET search_path = public").await.ok()?;
        Some(session)
    }

    /// Takes a base backup of the node's server, as its operator would.
    async fn base_backup(&self, target: &Path) {
        let instance = Instance::find(&self.settings).unwrap();
        let target = server::path_string(target);
        let arguments = ["-h", &self.settings.addresses[self.name], "-c", "fast", "-D", &target];
        let programs = programs::Programs::new(&instance, &self.cgroup.0.child("backup"));
        programs.output("pg_basebackup", arguments, TIMEOUT).await.unwrap();
    }

    /// Waits until the server has `count` rows.
    async fn wait_for_rows(&self, count: usize) {
        let all = async {
            while self.sql("SELECT count(*) AS found FROM t").await != Some(count.to_string()) {
                tokio::time::sleep(POLL).await;
            }
        };
        let found = tokio::time::timeout(TIMEOUT, all).await;
        assert!(found.is_ok(), "{}: {:?}", self.name, self.database.status());
    }
}

/// Returns the directory of the PostgreSQL programs, or skips the test.
fn installed() -> Option<PathBuf> {
    // `cargo xtask test --long` repeats these tests with the newer server.
    if std::env::var_os("XBEAT_POSTGRESQL_17").is_some() && !mount_postgresql_17() {
        return None;
    }
    let programs = instance::find_programs(None).or_else(|| {
        mount_database_servers();
        instance::find_programs(None)
    });
    if programs.is_none() {
        test_support::skip("PostgreSQL is not installed");
    }
    programs
}

/// Returns loopback addresses that are unique to this test process, since other tests run concurrently.
fn addresses(count: usize) -> BTreeMap<String, String> {
    let [.., high, low] = std::process::id().to_be_bytes();
    let address =
        |(index, name): (usize, &&str)| ((*name).to_owned(), format!("127.{high}.{low}.{}", index + 1));
    NODES.iter().enumerate().take(count).map(address).collect()
}

/// Returns an OS user for the servers, since PostgreSQL refuses to run as root.
fn user() -> User {
    if !Uid::effective().is_root() {
        return User::from_uid(Uid::effective()).unwrap().unwrap();
    }
    ["postgres", "nobody"].iter().find_map(|name| User::from_name(name).unwrap()).unwrap()
}

fn make_home(directory: &Path) {
    fs::create_dir_all(directory).unwrap();
    let user = user();
    std::os::unix::fs::chown(directory, Some(user.uid.as_raw()), Some(user.gid.as_raw())).unwrap();
}

/// Returns an instance whose configuration is in its data directory.
pub(super) fn instance(directory: &Path) -> Instance {
    Instance {
        directory: directory.join("data"),
        bin_directory: "/usr/bin".into(),
        config: directory.join("data/postgresql.conf"),
        log: directory.join("data.log"),
        unit: None,
        owner: Owner::current(),
        port: 5432,
    }
}

/// Creates a standalone cluster, as it exists before xbeat is installed.
fn make_database(node: &Node, programs: &Path) {
    let directory = &node.settings.directory;
    let mut initdb = Command::new(programs.join("initdb"));
    initdb
        .arg("-D")
        .arg(directory)
        .args(["-A", "trust", "--no-sync", "-U", &user().name, "--locale=C"])
        .current_dir("/");
    if Uid::effective().is_root() {
        agent_kernel::account::run_as(&user().name, &mut initdb).unwrap();
    }
    let made = initdb.output().unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    append(&directory.join("postgresql.conf"), "shared_buffers = 16MB\nfsync = off\n");
    append(&directory.join("postgresql.conf"), "log_replication_commands = on\nlog_line_prefix = '%a '\n");
    let rules = "host all all 127.0.0.0/8 trust\nhost replication all 127.0.0.0/8 trust\n";
    append(&directory.join("pg_hba.conf"), rules);
    append(&directory.join("postgresql.conf"), "include '../own.conf'\n");
}

/// Writes the settings that let several servers run on one host. They go into a user's file, which xbeat
/// preserves.
fn write_node_settings(settings: &Postgresql, name: &str) {
    let home = settings.directory.parent().unwrap();
    let address = &settings.addresses[name];
    let home_path = home.display();
    let text = format!("listen_addresses = '{address}'\nunix_socket_directories = '{home_path}'\n");
    fs::write(home.join("own.conf"), text).unwrap();
}

fn append(file: &Path, text: &str) {
    let before = fs::read_to_string(file).unwrap();
    fs::write(file, before + text).unwrap();
}

async fn replicated_pair(name: &str, synchronous: bool) -> Option<Nodes<2>> {
    replicated_nodes(name, synchronous).await
}

/// Creates a primary with a table, and replicas that stream from it.
async fn replicated_nodes<const N: usize>(name: &str, synchronous: bool) -> Option<Nodes<N>> {
    Some(start_replication(Nodes::new(name, synchronous)?).await)
}

async fn start_replication<const N: usize>(mut pair: Nodes<N>) -> Nodes<N> {
    pair.promote(0).await;
    for statement in prerequisites::role_statements("CREATE", "xbeat") {
        pair.nodes[0].run(&statement).await;
    }
    pair.nodes[0]
        .run("SET synchronous_commit = off; CREATE TABLE t AS SELECT generate_series(1, 100) i")
        .await;
    for replica in &pair.nodes[1..] {
        replica.database.set_command(ServicesCommand::Stop);
    }
    pair.wait_for_replicas(0).await;
    for replica in &pair.nodes[1..] {
        replica.wait_for_rows(100).await;
    }
    pair.nodes[0].wait_for(|status| status.sync_set.version == 0).await;
    pair
}

/// Returns whether the server is streaming from another node.
fn is_streaming(status: &Status) -> bool {
    let role = status.replication.as_ref().map(|replication| &replication.role);
    matches!(role, Some(ReplicationRole::Replica { upstream: Some(_), .. }))
}

/// Returns the problem shown to the operator.
fn problem(status: &Status) -> &str {
    status.replication.as_ref().and_then(|replication| replication.problem.as_deref()).unwrap_or_default()
}
