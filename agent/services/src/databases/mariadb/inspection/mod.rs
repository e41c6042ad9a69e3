//! Inspects a server for settings, accounts and tables that would lose data or break replication.
//!
//! `xbeat check` runs the inspection once; the executor repeats it periodically.

mod account;
mod options;
mod tables;
mod variables;

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use agent_api::problem::{Problem, Severity};
use agent_config::services::{Dialect, Mariadb};
use agent_core::replication::Data;
use nix::unistd::Pid;
use tokio::task::LocalSet;
use tokio::time::sleep;
use tracing::{info, warn};

use self::variables::Variables;
use super::data_directory::DiskState;
use super::info::ServerInfo;
use super::instance::Instance;
use super::login;
use super::wire::{QUERY_TIMEOUT, WireError};
use crate::databases::engine::EngineError;
use crate::databases::host::{Task, unknown_unit};
use crate::util::blocking;

const VARIABLES_INTERVAL: Duration = Duration::from_secs(2);
const ACCOUNT_INTERVAL: Duration = Duration::from_secs(10);
/// Interval for checking the option files and tables.
const TABLES_INTERVAL: Duration = Duration::from_secs(600);
/// The shorter interval that applies while there is a problem, which the operator may be fixing.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Delay before the first inspection, because a server that just changed its role is busy.
const START_DELAY: Duration = Duration::from_secs(1);

/// Inspects the local server for `xbeat check`.
pub fn inspect(database: &Mariadb) -> io::Result<Vec<Problem>> {
    let inspection = async {
        let instance = Instance::find(database).await?;
        let mut findings =
            Findings { account: account::check(database, &instance).await, ..Findings::default() };
        findings.tables = check_files_and_tables(database).await?;
        if let Ok((process, mut session)) = login::open(&instance).await {
            findings.account.extend(process.and_then(|process| unknown_unit(process, Some(&instance.unit))));
            findings.variables = Variables::query(&mut session, QUERY_TIMEOUT)
                .await
                .map_or_default(|variables| variables.check(&instance));
            session.close().await;
            // A freshly installed server is replaced by a clone, which then starts with the option files.
            if read_files(&instance).await.is_some_and(|files| files.is_new) {
                findings.variables.clear();
            }
        }
        Ok::<_, EngineError>(findings.all())
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, inspection).map_err(io::Error::other)
}

/// Asks a running server for its role. A stopped one has the role that xbeat has last configured.
pub(in crate::databases) fn data(database: &Mariadb) -> Option<Data> {
    let query = async {
        let instance = Instance::find(database).await.ok()?;
        let files = read_files(&instance).await.filter(|files| files.has_data && !files.is_new)?;
        let Ok((_, mut session)) = login::open(&instance).await else {
            return files.settings.map(|settings| settings.is_primary);
        };
        let info = ServerInfo::query(&mut session).await;
        session.close().await;
        Some(info.ok()?.replica_status.is_none())
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let is_primary = LocalSet::new().block_on(&runtime, query)?;
    Some(if is_primary { Data::Primary } else { Data::Replica })
}

#[derive(Default)]
struct Findings {
    variables: Vec<Problem>,
    account: Vec<Problem>,
    tables: Vec<Problem>,
}

impl Findings {
    fn all(&self) -> Vec<Problem> {
        let variables = self.variables.iter().filter(|problem| !self.tables.contains(problem));
        variables.chain(&self.account).chain(&self.tables).cloned().collect()
    }
}

/// The server's process, and whether it is read-only. A change of either restarts the inspection.
type ServerState = (Option<Pid>, bool);

/// Runs the periodic inspection, and holds its latest results.
#[derive(Default)]
pub(super) struct Inspector {
    findings: Rc<RefCell<Findings>>,
    /// The inspection task and its inputs. It runs in the background, because the servers may respond slowly.
    running: Option<(Mariadb, ServerState, Task<()>)>,
}

impl Inspector {
    pub(super) fn problems(&self) -> Vec<Problem> {
        self.findings.borrow().all()
    }

    /// Restarts the inspection if the server or its configuration has changed.
    pub(super) fn update(&mut self, database: &Mariadb, instance: &Instance, server_state: ServerState) {
        if self
            .running
            .as_ref()
            .is_some_and(|(known, known_state, _)| known == database && *known_state == server_state)
        {
            return;
        }
        let settings = database.clone();
        let instance = instance.clone();
        let findings = Rc::clone(&self.findings);
        let task = Task::spawn(async move {
            sleep(START_DELAY).await;
            tokio::join!(
                watch_variables(&instance, &findings),
                watch_account(&settings, &instance, &findings),
                watch_tables(&settings, &findings)
            );
        });
        self.running = Some((database.clone(), server_state, task));
    }
}

async fn watch_variables(instance: &Instance, findings: &RefCell<Findings>) {
    loop {
        // An unresponsive server is reported by the regular observation.
        if let Ok(problems) = correct_variables(instance).await {
            findings.borrow_mut().variables = problems;
        }
        sleep(VARIABLES_INTERVAL).await;
    }
}

/// Sets the variables that xbeat depends on. Returns the remaining problems, which the operator must fix.
async fn correct_variables(instance: &Instance) -> Result<Vec<Problem>, WireError> {
    let (_, mut session) = login::open(instance).await?;
    // No timeout: an abandoned session would stay blocked in the server, and each retry would add another.
    let variables = Variables::query(&mut session, Duration::MAX).await?;
    for (name, value) in variables.corrections(instance) {
        match session.run(&format!("SET GLOBAL {name} = {value}")).await {
            Ok(()) => {
                info!(
                    "{}: set {name} = {value} (see docs/mariadb-reference.md)",
                    instance.directory.display()
                )
            }
            Err(error) => warn!("{}: cannot set {name} = {value}: {error}", instance.directory.display()),
        }
    }
    session.close().await;
    Ok(variables.check(instance))
}

async fn watch_account(database: &Mariadb, instance: &Instance, findings: &RefCell<Findings>) {
    loop {
        let problems = account::check(database, instance).await;
        findings.borrow_mut().account = problems;
        sleep(ACCOUNT_INTERVAL).await;
    }
}

async fn watch_tables(database: &Mariadb, findings: &RefCell<Findings>) {
    loop {
        match check_files_and_tables(database).await {
            Ok(problems) => findings.borrow_mut().tables = problems,
            Err(error) => warn!("cannot check the tables of {}: {error}", database.directory.display()),
        }
        let is_healthy = findings.borrow().tables.iter().all(|problem| problem.severity == Severity::Info);
        sleep(if is_healthy { TABLES_INTERVAL } else { RECHECK_INTERVAL }).await;
    }
}

async fn check_files_and_tables(database: &Mariadb) -> Result<Vec<Problem>, EngineError> {
    let instance = Instance::find(database).await?;
    let mut problems = options::check_files(&instance);
    problems.extend(instance.version().await?.check(instance.dialect));
    match login::open(&instance).await {
        Ok((_, mut session)) => {
            problems.extend(tables::check(&mut session, &instance).await?);
            session.close().await;
        }
        // If the server is already in the group, or will be replaced by a clone, `xbeat status` reports the
        // refusal instead.
        Err(error)
            if error.is_refusal()
                && read_files(&instance)
                    .await
                    .is_some_and(|files| files.state.is_none() && !files.is_new) =>
        {
            problems.push(instance.access_denied(&error));
        }
        Err(_) => {}
    }
    if instance.dialect == Dialect::Mariadb
        && !instance.has_backup_tools().await
        && let Some(mut primary) = account::open_primary(database, &instance).await
    {
        problems.extend(tables::check_dump(&mut primary).await?);
        primary.close().await;
    }
    Ok(problems)
}

async fn read_files(instance: &Instance) -> Option<DiskState> {
    let instance = instance.clone();
    blocking::run(move || DiskState::read(&instance)).await.ok()
}
