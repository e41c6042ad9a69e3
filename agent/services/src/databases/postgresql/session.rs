//! Opens sessions with the local server over its Unix socket, as the server's OS user.

use std::error::Error as _;
use std::io;
use std::time::Duration;

use thiserror::Error;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::task::{AbortHandle, spawn_local};
use tokio::time::timeout;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, NoTls, SimpleQueryMessage, SimpleQueryRow};

use super::data_directory::Postmaster;
use super::instance::Instance;
use crate::databases::engine::EngineError;
use crate::databases::owner::Owner;
use crate::databases::read_limit::{LimitedStream, ReadBudget};
use crate::util::blocking;

/// Timeout for a response, after which the server is considered hung.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Options of every session, which override the defaults of the server, the database and the role. xbeat's own
/// writes must not wait for replicas, a lock must not look like a hang, and a replica refuses `serializable`.
pub(super) const OPTIONS: &str = "-c synchronous_commit=local -c statement_timeout=0 -c lock_timeout=1s -c role=none \
     -c search_path=pg_catalog -c default_transaction_isolation=read\\ committed -c default_transaction_read_only=off \
     -c standard_conforming_strings=on -c transform_null_equals=off -c client_encoding=UTF8 -c client_min_messages=error";
/// Turns off the timeouts that older versions would reject as options. It returns no row.
pub(super) const DISABLE_TIMEOUTS: &str = "SELECT FROM unnest(ARRAY['idle_session_timeout', 'transaction_timeout']) name \
     WHERE CASE WHEN current_setting(name, true) <> '0' THEN set_config(name, '0', false) IS NULL END";
/// The databases to connect to. The second is used if the first was dropped.
const DATABASES: [&str; 2] = ["postgres", "template1"];
/// The errors for failed authentication and missing privileges.
const FORBIDDEN: [SqlState; 3] = [
    SqlState::INVALID_AUTHORIZATION_SPECIFICATION,
    SqlState::INVALID_PASSWORD,
    SqlState::INSUFFICIENT_PRIVILEGE,
];

pub(super) struct Session {
    client: Client,
    budget: ReadBudget,
    connection: AbortHandle,
    /// Its sender is dropped when the connection ends.
    is_open: watch::Receiver<()>,
}

#[derive(Debug, Error)]
pub enum SessionError {
    #[error("cannot connect to its socket: {0}")]
    Socket(#[from] io::Error),
    #[error("{}", server_message(.0))]
    Server(#[from] tokio_postgres::Error),
    #[error("it sent an unexpected response")]
    UnexpectedResponse,
    #[error("a system catalog is locked")]
    Locked,
    #[error("it does not respond")]
    Timeout,
}

/// Returns the server's message, without the library's prefix.
fn server_message(error: &tokio_postgres::Error) -> String {
    let cause = || error.source().map_or_else(|| error.to_string(), ToString::to_string);
    error.as_db_error().map_or_else(cause, |db_error| db_error.message().to_owned())
}

/// Returns whether the connection was closed without a response. Only then does the library's error wrap an
/// OS error.
fn is_disconnect(error: &tokio_postgres::Error) -> bool {
    let cause = error.source().and_then(|source| source.downcast_ref::<io::Error>());
    error.is_closed() || cause.is_some_and(|io_error| io_error.raw_os_error().is_some())
}

impl SessionError {
    /// Returns whether the server responds, but rejects xbeat. It may still be serving clients.
    pub(super) fn is_refusal(&self) -> bool {
        match self {
            Self::Server(error) => !self.is_transient() && !is_disconnect(error),
            Self::UnexpectedResponse | Self::Locked => true,
            Self::Socket(_) | Self::Timeout => false,
        }
    }

    /// Returns whether the server is starting up or shutting down.
    pub(super) fn is_transient(&self) -> bool {
        let Self::Server(error) = self else { return false };
        error.code() == Some(&SqlState::CANNOT_CONNECT_NOW)
    }

    /// Returns what the operator can do about a refusal.
    pub(super) fn remedy(&self, instance: &Instance) -> Option<String> {
        let Self::Server(error) = self else { return None };
        if error.code() == Some(&SqlState::TOO_MANY_CONNECTIONS) {
            return Some("raise `max_connections`, or have its clients use fewer".to_owned());
        }
        let is_forbidden = error.code().is_none_or(|code| FORBIDDEN.contains(code));
        let user = &instance.owner.name;
        let rules = instance.config.with_file_name("pg_hba.conf");
        let reload = instance.unit.as_ref().map_or_else(
            || "reload the server".to_owned(),
            |unit| format!("run `systemctl reload {}`", unit.trim_end_matches(".service")),
        );
        (is_forbidden && self.is_refusal()).then(|| {
            format!(
                "add the line `local all {user} peer` at the top of {}, then {reload}. The server must have the superuser {user}",
                rules.display()
            )
        })
    }
}

impl From<SessionError> for EngineError {
    fn from(error: SessionError) -> Self {
        if error.is_refusal() {
            Self::Refused(error.to_string())
        } else {
            Self::Unreachable(error.to_string())
        }
    }
}

impl Session {
    pub(super) async fn open(server: &Postmaster, owner: &Owner) -> Result<Self, SessionError> {
        let login = timeout(QUERY_TIMEOUT, Self::open_as("xbeat", server, owner));
        let session = login.await.map_err(|_| SessionError::Timeout)??;
        session.rows(DISABLE_TIMEOUTS).await?;
        Ok(session)
    }

    pub(super) async fn open_in(
        database: &str,
        server: &Postmaster,
        owner: &Owner,
    ) -> Result<Self, SessionError> {
        timeout(QUERY_TIMEOUT, Self::connect(database, "xbeat", server, owner))
            .await
            .map_err(|_| SessionError::Timeout)?
    }

    /// Logs in and out, without a timeout.
    pub(super) async fn probe(server: &Postmaster, owner: &Owner) -> Result<(), SessionError> {
        Self::open_as("xbeat-probe", server, owner).await.map(drop)
    }

    async fn open_as(name: &str, server: &Postmaster, owner: &Owner) -> Result<Self, SessionError> {
        match Self::connect(DATABASES[0], name, server, owner).await {
            Err(SessionError::Server(error)) if error.code() == Some(&SqlState::INVALID_CATALOG_NAME) => {
                Self::connect(DATABASES[1], name, server, owner).await
            }
            opened => opened,
        }
    }

    async fn connect(
        database: &str,
        name: &str,
        server: &Postmaster,
        owner: &Owner,
    ) -> Result<Self, SessionError> {
        let user = owner.clone();
        let path = server.socket();
        let stream = blocking::run(move || user.connect(&path)).await?;
        let mut config = Config::new();
        config.user(&owner.name).dbname(database).application_name(name).options(OPTIONS);
        let (stream, budget) = LimitedStream::new(UnixStream::from_std(stream)?);
        let (client, connection) = config.connect_raw(stream, NoTls).await?;
        let (open, is_open) = watch::channel(());
        let connection = spawn_local(async move {
            // The client receives this error too.
            let _ = connection.await;
            drop(open);
        });
        Ok(Self { client, budget, connection: connection.abort_handle(), is_open })
    }

    /// Waits until the server closes the session.
    pub(super) async fn closed(&self) {
        let _ = self.is_open.clone().changed().await;
    }

    /// Runs a statement, and returns its first row.
    pub(super) async fn row(&self, statement: &str) -> Result<Row, SessionError> {
        self.rows(statement).await?.into_iter().next().ok_or(SessionError::UnexpectedResponse)
    }

    pub(super) async fn rows(&self, statement: &str) -> Result<Vec<Row>, SessionError> {
        timeout(QUERY_TIMEOUT, self.rows_without_timeout(statement))
            .await
            .map_err(|_| SessionError::Timeout)?
    }

    /// Runs a statement without a timeout, and returns all rows.
    pub(super) async fn rows_without_timeout(&self, statement: &str) -> Result<Vec<Row>, SessionError> {
        self.budget.reset();
        let messages = self.client.simple_query(statement).await?;
        let rows = messages.into_iter().filter_map(|message| {
            let SimpleQueryMessage::Row(row) = message else { return None };
            Some(Row(row))
        });
        Ok(rows.collect())
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.connection.abort();
    }
}

/// A row whose values are read by the names of their columns.
pub(super) struct Row(SimpleQueryRow);

impl Row {
    pub(super) fn text(&self, column: &str) -> Option<&str> {
        self.0.try_get(column).ok().flatten()
    }

    pub(super) fn number<T: std::str::FromStr>(&self, column: &str) -> Option<T> {
        self.text(column)?.parse().ok()
    }

    pub(super) fn is_true(&self, column: &str) -> bool {
        self.text(column) == Some("t")
    }

    /// Returns a number, or fails if it is NULL or invalid.
    pub(super) fn required_number<T: std::str::FromStr>(&self, column: &str) -> Result<T, SessionError> {
        self.number(column).ok_or(SessionError::UnexpectedResponse)
    }

    /// Returns a Boolean, or fails if it is NULL or invalid.
    pub(super) fn required_bool(&self, column: &str) -> Result<bool, SessionError> {
        match self.text(column) {
            Some("t") => Ok(true),
            Some("f") => Ok(false),
            Some(_) | None => Err(SessionError::UnexpectedResponse),
        }
    }

    /// Returns a duration in seconds. Clock skew may make it negative, which counts as 0.
    pub(super) fn seconds(&self, column: &str) -> Duration {
        let seconds = self.number::<f64>(column).unwrap_or_default();
        Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or_default()
    }
}
