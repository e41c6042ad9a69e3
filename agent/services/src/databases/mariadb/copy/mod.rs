//! Replaces the data by a copy of the primary's. The copy is made beside the old data, which stay until it is complete.
//!
//! ```text
//! backup      MariaDB: receives the stream of `mariadb-backup`; donor: sends it
//! dump        MariaDB without that: a logical dump; dump_limits: the tables that it refuses; floats: fixes what it rounds
//! proxy       lends xbeat's login to the programs of a dump
//! clone       MySQL: `CLONE`
//! directory   makes, completes and installs the directory of a copy
//! scratch     a temporary server on it; tools: runs programs; attempts: progress and stalls
//! ```

mod attempts;
mod backup;
mod clone;
mod directory;
mod donor;
mod dump;
pub(super) mod dump_limits;
mod floats;
mod proxy;
mod scratch;
mod tools;

use agent_config::services::{Dialect, Mariadb};
use tokio::time::timeout;
use tracing::warn;

pub(super) use self::attempts::Attempts;
use self::backup::{DONOR_TIMEOUT, Receiver, Unavailable};
pub(super) use self::directory::install;
pub(super) use self::donor::Donor;
use super::info::ServerInfo;
use super::login::Login;
use super::schema::LIST_TIMEOUT;
use super::server::Server;
use super::wire::{Session, WireError};
use crate::databases::engine::{Context, EngineError};
use crate::databases::transfer::{Endpoint, Route};

/// The port of Galera's state snapshot transfers, which firewalls for MariaDB tend to know.
const DEFAULT_PORT: u16 = 4444;
/// The size by the tables' statistics, which lag behind, and for MariaDB by InnoDB's files.
const ESTIMATED_SIZE: &str =
    "SELECT ROUND(SUM(DATA_LENGTH + INDEX_LENGTH)) AS bytes FROM information_schema.TABLES";
const FILE_SIZE: &str = "SELECT SUM(DATA_LENGTH + INDEX_LENGTH) + (SELECT SUM(FILE_SIZE) FROM information_schema.INNODB_SYS_TABLESPACES \
     WHERE NAME <> 'innodb_temporary') AS bytes FROM information_schema.TABLES WHERE ENGINE <> 'InnoDB'";

/// Returns the route of a physical copy, or `None` if xbeat cannot stream one.
pub(super) fn route(context: &Context<Mariadb>) -> Option<Route> {
    let endpoint = |node: &String| {
        Some(Endpoint { node: node.clone(), host: context.settings.addresses.get(node)?.clone() })
    };
    Some(Route {
        key_file: context.key_file.clone().filter(|_| context.settings.dialect == Dialect::Mariadb)?,
        group: context.group.clone(),
        local: endpoint(&context.node)?,
        peer: endpoint(context.peers.first()?)?,
        port: context.settings.copy_port.unwrap_or(DEFAULT_PORT),
    })
}

/// Makes a complete copy beside the data.
pub(super) async fn make(
    server: &Server,
    source: &Login,
    route: Option<Route>,
    attempts: &Attempts,
) -> Result<(), EngineError> {
    attempts.begin(0);
    let bytes = precheck(server, source).await?;
    attempts.begin(bytes);
    directory::make_room(server, bytes).await?;
    let copy = async {
        match server.instance.dialect {
            Dialect::Mariadb => backup_or_dump(server, source, route, attempts).await?,
            Dialect::Mysql => clone::run(server, source, attempts).await?,
        }
        directory::complete(server).await
    };
    if let Err(error) = copy.await {
        // Others may need the room.
        directory::discard(server).await?;
        return Err(error.map_text(|cause| format!("the copy has failed: {cause}")));
    }
    attempts.succeeded();
    Ok(())
}

/// Returns the size of the primary's data. Fails if a copy of them would be useless here.
async fn precheck(server: &Server, source: &Login) -> Result<u64, EngineError> {
    if let Some(option) = server.instance.other_directory() {
        return Err(EngineError::NeedsOperator(format!(
            "no copy is made, since `{option}` puts a part of the data elsewhere: see `xbeat check`"
        )));
    }
    let mut session = source.connect().await?;
    let primary = ServerInfo::query(&mut session).await?;
    if primary.has_domains {
        return Err(EngineError::NeedsOperator(
            "no copy is made while the primary has more than one GTID domain".to_owned(),
        ));
    }
    let (there, here) = (primary.version, server.instance.version().await?);
    if there.series() != here.series() {
        return Err(EngineError::NeedsOperator(format!(
            "the primary runs version {there}, and {} has {here}: install the same there",
            server.me
        )));
    }
    let bytes = size(&mut session).await?;
    session.close().await;
    Ok(bytes)
}

async fn size(session: &mut Session) -> Result<u64, WireError> {
    let rows = match session.rows_within(LIST_TIMEOUT, FILE_SIZE).await {
        // MySQL has no such table, and MariaDB wants the privilege PROCESS.
        Err(WireError::Server(_)) => session.rows_within(LIST_TIMEOUT, ESTIMATED_SIZE).await?,
        rows => rows?,
    };
    Ok(rows.first().and_then(|row| row.number("bytes")).unwrap_or_default())
}

/// A donor that is merely late still replaces the dump, which may take hours.
async fn backup_or_dump(
    server: &Server,
    source: &Login,
    route: Option<Route>,
    attempts: &Attempts,
) -> Result<(), EngineError> {
    let mut receiver = match Receiver::listen(server, source, route, attempts).await {
        Ok(receiver) => receiver,
        Err(cause) => return dump_instead(server, source, attempts, cause).await,
    };
    let silent = Unavailable::NoDonor { port: receiver.port };
    match timeout(DONOR_TIMEOUT, receiver.connected()).await {
        Ok(connected) => connected?,
        Err(_) => tokio::select! {
            connected = receiver.connected() => connected?,
            dumped = dump_instead(server, source, attempts, silent) => return dumped,
        },
    }
    receiver.receive(server, source, attempts).await
}

async fn dump_instead(
    server: &Server,
    source: &Login,
    attempts: &Attempts,
    cause: Unavailable,
) -> Result<(), EngineError> {
    warn!("{} falls back to a logical dump. {cause}", server.instance.directory.display());
    dump::run(server, source, attempts)
        .await
        .map_err(|error| error.map_text(|text| format!("{text}. {cause}")))
}
