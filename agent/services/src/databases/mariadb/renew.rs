//! Starts a server in its role, and brings its data in line with those of the primary.
//!
//! | what only an old primary has | MariaDB | MySQL |
//! |---|---|---|
//! | commits that waited | rolls them back when it starts as a replica | does so once its log is cut before them |
//! | rows that were committed | they are taken back from its log | gets a copy |
//! | anything else | gets a copy | gets a copy |
//!
//! A copy is made beside the old data, which stay until it is complete.

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use agent_config::services::Dialect;
use agent_kernel::cgroup::Cgroup;
use tracing::{info, warn};

use super::error_code::ErrorCode;
use super::facts::Facts;
use super::gtid::{Position, Positions};
use super::gtid_set::GtidSet;
use super::history::GtidHistory;
use super::login::{self, Login};
use super::place::Place;
use super::settings::{BINARY_LOG, Settings};
use super::wire::Session;
use super::words::literal;
use super::{floats, inspection};
use crate::databases::driver::SOON;
use crate::databases::kept::Kept;
use crate::kinds::systemd::Systemd;
use crate::sequence::{Action, Outcome};
use crate::tools::blocking;
use crate::tools::program::{Running, as_user, command, input};
use crate::tools::words::{amount, reason};

const TAKE_BACK: &str = include_str!("take-back.sh");
const DUMP: &str = include_str!("dump.sh");
const CLONE: &str = include_str!("clone.sh");
/// What a foreign key changes is not in the log, so it cannot be taken back.
const CASCADES: &str = "SELECT COUNT(*) AS count FROM information_schema.REFERENTIAL_CONSTRAINTS \
     WHERE DELETE_RULE IN ('CASCADE', 'SET NULL') OR UPDATE_RULE IN ('CASCADE', 'SET NULL')";
const SIZE: &str = "SELECT ROUND(SUM(DATA_LENGTH + INDEX_LENGTH)) AS bytes FROM information_schema.TABLES";
/// The logs and tables that each server has, in bytes.
const EMPTY: u64 = 200 << 20;

/// A server, and all that is needed to run it.
#[derive(Clone)]
pub(super) struct Server {
    pub(super) place: Place,
    /// The name of this node.
    pub(super) me: String,
    pub(super) systemd: Rc<Systemd>,
    pub(super) cgroup: Cgroup,
}

/// Starting and stopping.
impl Server {
    pub(super) async fn write(&self, settings: Settings) -> Result<(), String> {
        let me = self.me.clone();
        self.blocking(move |place| settings.write(&place, &me)).await
    }

    /// Like [`Self::write`], with the id of the running server. The file may have been copied from the other node.
    pub(super) async fn write_with_id(&self, settings: Settings, server_id: u32) -> Result<(), String> {
        self.blocking(move |place| settings.write_with_id(&place, server_id)).await
    }

    /// Starts the server in a role. Returns once it answers.
    pub(super) async fn start(&self, settings: Settings) -> Result<(), String> {
        self.write(settings).await?;
        let mut outcome = self.systemd.start(&self.place.unit).await;
        // Not every unit waits until its server is ready.
        while outcome == Outcome::Done {
            match login::open(&self.place).await {
                Err(error) if !error.is_refusal() => tokio::time::sleep(SOON).await,
                Ok(_) | Err(_) => return Ok(()),
            }
            outcome = self.systemd.monitor(&self.place.unit).await;
        }
        Err(outcome.reason(Action::Start))
    }

    /// Stops the server. Nobody else may start it, until it is started in the right role.
    async fn stop(&self) -> Result<(), String> {
        self.systemd.allow(&self.place.unit, false);
        let outcome = self.systemd.stop(&self.place.unit).await;
        if matches!(outcome, Outcome::Done | Outcome::NotRunning) {
            Ok(())
        } else {
            Err(outcome.reason(Action::Stop))
        }
    }

    pub(super) async fn kill(&self) {
        self.systemd.allow(&self.place.unit, false);
        self.systemd.kill(&self.place.unit).await;
    }

    /// Runs a script as the server's user. Its messages may quote rows, so they go only to the log.
    async fn run(
        &self,
        script: &str,
        arguments: impl IntoIterator<Item = PathBuf>,
        text: &str,
    ) -> Result<(), String> {
        let mut command = command("bash", ["-o", "pipefail", "-ec", script, "xbeat"]);
        self.cgroup.hold(command.args(arguments));
        let run = async {
            command.stdin(input(text)?);
            Running::start(as_user(command, Some(self.place.owner.name.clone())).await?).await?.ended().await
        };
        match run.await {
            Ok(ended) if ended.code == Some(0) => Ok(()),
            Ok(ended) => {
                warn!("{}: {}", self.place.directory.display(), reason(&ended));
                let code =
                    ErrorCode::in_output(&ended.output).map(|code| format!("{code}: ")).unwrap_or_default();
                Err(format!("{code}`journalctl -u xbeat-executor` on {} has the details", self.me))
            }
            Err(error) => Err(error.to_string()),
        }
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(Place) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let place = self.place.clone();
        blocking::run(move || work(place)).await.map_err(|error| error.to_string())
    }
}

/// Taking back.
impl Server {
    /// Starts the server as a replica, without what the primary never had. What cannot be taken back stays, and the next check finds it.
    pub(super) async fn rewind(&self, source: &Login) -> Result<(), String> {
        self.stop().await?;
        let primary = Facts::ask(&mut source.connect().await?).await?;
        if primary.only_reads {
            return Err("the other node's server is primary no more".to_owned());
        }
        match &primary.history {
            GtidHistory::Mariadb { .. } => self.rewind_mariadb(&primary.history).await,
            GtidHistory::Mysql { set, .. } => self.rewind_mysql(set).await,
        }
    }

    async fn rewind_mysql(&self, primary: &GtidSet) -> Result<(), String> {
        let kept = primary.spans();
        let stem = self.place.logs("log-bin").unwrap_or_else(|| self.place.directory.join(BINARY_LOG));
        let cut = self.blocking(move |place| {
            let has_led = Settings::read(&place)?.is_some_and(|it| it.leads);
            let newest = numbered(&place, &stem)?.pop().filter(|_| has_led);
            newest.map_or(Ok(0), |log| place.owner.cut_log(&log, kept))
        });
        let count = cut.await?;
        if count > 0 {
            info!(
                "{} has cut off its log the transactions that only it had: {count}",
                self.place.directory.display()
            );
        }
        self.start(Settings::REPLICA).await
    }

    async fn rewind_mariadb(&self, primary: &GtidHistory) -> Result<(), String> {
        let directory = self.place.directory.display();
        // Behind some writes the server cannot cut its log, and does not start.
        if let Err(error) = self.start(Settings::REPLICA).await {
            info!("{directory} keeps what is in its log: {error}");
            self.start(Settings { leads: true, waits: false }).await?;
            self.write(Settings::REPLICA).await?;
        }
        let (_, mut session) = login::open(&self.place).await?;
        let own = Facts::ask(&mut session).await?.history;
        if let (GtidHistory::Mariadb { positions: ours, .. }, GtidHistory::Mariadb { positions: theirs, .. }) =
            (&own, primary)
            && own.is_ahead_of(primary)
            && !own.is_newer_than(primary)
            && let Err(error) = self.take_back(&mut session, ours, theirs).await
        {
            info!("{directory} needs a copy: {error}");
        }
        Ok(())
    }

    async fn take_back(
        &self,
        session: &mut Session,
        own: &Positions,
        primary: &Positions,
    ) -> Result<(), String> {
        let last =
            own.last_common(primary).ok_or("its data and those of the primary have nothing in common")?;
        if session.row(CASCADES).await?.number::<u64>("count") != Some(0) {
            return Err("foreign keys with CASCADE or SET NULL change rows that are in no log".to_owned());
        }
        let logs = self.logs_behind(session, last).await?;
        info!("{} takes back what is behind {last}", self.place.directory.display());
        self.run(TAKE_BACK, [self.place.socket.clone(), last.to_string().into()].into_iter().chain(logs), "")
            .await?;
        for statement in [
            "STOP SLAVE".to_owned(),
            "RESET SLAVE ALL".to_owned(),
            "RESET MASTER".to_owned(),
            format!("SET GLOBAL gtid_binlog_state = {}", literal(&own.up_to(last))),
        ] {
            session.run(&statement).await?;
        }
        Ok(())
    }

    /// The binary logs with all transactions behind this one.
    async fn logs_behind(&self, session: &mut Session, last: Position) -> Result<Vec<PathBuf>, String> {
        let stem = PathBuf::from(session.row("SELECT @@log_bin_basename AS path").await?.text("path"));
        let mut logs = Vec::new();
        for log in session.rows("SHOW BINARY LOGS").await?.iter().rev() {
            let name = log.text("Log_name");
            logs.insert(0, stem.with_file_name(name));
            let begins =
                session.row(&format!("SELECT BINLOG_GTID_POS({}, 4) AS position", literal(name))).await?;
            if Position::last(begins.text("position")).is_none_or(|it| it.number <= last.number) {
                return Ok(logs);
            }
        }
        Err("the logs with what only it has are gone".to_owned())
    }
}

/// Copying.
impl Server {
    /// Copies everything to a directory beside the data. `total`: gets the size.
    pub(super) async fn copy(&self, source: &Login, total: &Cell<u64>) -> Result<(), String> {
        let bytes = self.size_of_copy(source).await? + EMPTY;
        total.set(bytes);
        let floats = match self.place.dialect {
            Dialect::Mariadb => floats::questions(&mut source.connect().await?).await?,
            Dialect::Mysql => String::new(),
        };
        let copy = self.blocking(move |place| begin_copy(&place, bytes)).await?;
        let directories = [copy.clone(), self.place.directory.clone()];
        let copied = match self.place.dialect {
            Dialect::Mariadb => {
                let from =
                    [self.place.login.clone(), source.host.clone().into(), source.port.to_string().into()];
                self.run(DUMP, directories.into_iter().chain(from), &floats).await
            }
            Dialect::Mysql => self.run(CLONE, directories, &clone_statements(source, &copy)).await,
        };
        if copied.is_err() {
            // Others may need the room.
            self.blocking(move |place| place.owner.remove(&copy)).await?;
        }
        copied.map_err(|error| format!("the copy has failed: {error}"))
    }

    /// How many bytes the primary has. Fails if a copy of them would be no good.
    async fn size_of_copy(&self, source: &Login) -> Result<u64, String> {
        if let Some(option) = self.place.other_directory() {
            return Err(format!(
                "no copy is made, since `{option}` puts a part of the data elsewhere: remove that setting"
            ));
        }
        let mut session = source.connect().await?;
        let (primary, here) = (Facts::ask(&mut session).await?, self.place.version().await?);
        if !primary.is_of_series(&here) {
            let (there, me) = (&primary.version, &self.me);
            return Err(format!(
                "the primary runs version {there}, and {me} has {here}: install the same there"
            ));
        }
        if self.place.dialect == Dialect::Mysql
            && !inspection::tables(&mut session, inspection::NOT_INNODB).await?.is_empty()
        {
            return Err("no copy is made, since tables that are not in InnoDB would be empty in it: `xbeat check` on the primary names them".to_owned());
        }
        if self.place.dialect == Dialect::Mariadb && !session.rows("XA RECOVER").await?.is_empty() {
            return Err("the copy waits, since it would lack the prepared transactions that `XA RECOVER` on the primary lists".to_owned());
        }
        let size = session.rows_within(inspection::TABLES_LIMIT, SIZE).await?;
        Ok(size.first().and_then(|row| row.number("bytes")).unwrap_or_default())
    }

    /// Replaces the old data by a complete copy, and starts the server.
    pub(super) async fn replace(&self, kept: Kept) -> Result<(), String> {
        self.stop().await?;
        let me = self.me.clone();
        self.blocking(move |place| {
            Settings::write_for_copy(&place, &me)?;
            let copy = place.data().copy()?;
            kept.write(&place.owner, &copy)?;
            remove_logs_elsewhere(&place)?;
            place.data().exchange(&copy)
        })
        .await?;
        self.start(Settings::REPLICA).await?;
        // The old data take room, but do no harm.
        let removed =
            self.blocking(|place| place.data().remains().iter().try_for_each(|old| place.owner.remove(old)));
        if let Err(error) = removed.await {
            warn!("old data of {} stay: {error}", self.place.directory.display());
        }
        Ok(())
    }
}

fn clone_statements(Login { host, port, user, password, authority, .. }: &Login, copy: &Path) -> String {
    let path = |path: &Path| literal(&path.to_string_lossy());
    let (donor, authority) =
        (literal(&format!("{host}:{port}")), authority.as_ref().map(|(file, _)| path(file)));
    let (user, host, password) = (literal(user), literal(host), literal(password));
    format!(
        "SET sql_mode = '', GLOBAL clone_valid_donor_list = {donor}, GLOBAL clone_ssl_ca = {};\n\
         CLONE INSTANCE FROM {user}@{host}:{port} IDENTIFIED BY {password} DATA DIRECTORY = {};\n",
        authority.unwrap_or_else(|| literal("")),
        path(&copy.join("cloned"))
    )
}

/// The files whose names are `stem` with an end for which `is_end` holds, in order.
fn with_stem(place: &Place, stem: &Path, is_end: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let mut files = place.owner.entries(stem.parent().unwrap_or(&place.directory))?;
    files.retain(|file| {
        file.with_extension("") == stem && file.extension().is_some_and(|end| is_end(&end.to_string_lossy()))
    });
    files.sort_by_key(|file| (file.as_os_str().len(), file.clone()));
    Ok(files)
}

fn is_number(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// The logs of one kind, the oldest first.
fn numbered(place: &Place, stem: &Path) -> io::Result<Vec<PathBuf>> {
    with_stem(place, stem, is_number)
}

/// Removes the logs of the old data that the users keep outside of the data directory. A server would take them for those of the copy.
fn remove_logs_elsewhere(place: &Place) -> io::Result<()> {
    let stems = ["log-bin", "relay-log"].into_iter().filter_map(|option| place.logs(option));
    for stem in stems.filter(|stem| !stem.starts_with(&place.directory)) {
        let logs = with_stem(place, &stem, |end| is_number(end) || ["index", "state"].contains(&end))?;
        logs.iter().try_for_each(|log| place.owner.remove(log))?;
    }
    Ok(())
}

/// Makes the directory for a copy, if there is enough room.
fn begin_copy(place: &Place, needed: u64) -> io::Result<PathBuf> {
    let data = place.data();
    data.remains().iter().try_for_each(|old| place.owner.remove(old))?;
    place.owner.make_parent(&place.directory)?;
    let copy = data.copy()?;
    let parent = copy.parent().unwrap_or(Path::new("/"));
    let free = place.owner.file_system(parent)?.free;
    if free < needed {
        let (needed, parent, free) = (amount(needed), parent.display(), amount(free));
        return Err(io::Error::other(format!(
            "a copy needs {needed}, and {parent} has {free} free: make room"
        )));
    }
    place.owner.make_directory(&copy)?;
    Ok(copy)
}
