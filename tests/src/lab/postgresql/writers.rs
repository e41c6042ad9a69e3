//! Clients that write numbered rows to PostgreSQL, MariaDB or MySQL, and record which were acknowledged.
//!
//! One client opens a new connection for each row, and shows when writes are possible again. The others keep
//! their connection and write as fast as they can, and show what is lost.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use nix::sched::{CloneFlags, setns};
use tokio::net::TcpStream;
use tokio::runtime::Builder;
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tokio_postgres::{Config, NoTls};

use crate::lab::clock;
use crate::lab::mariadb_client;
use crate::lab::netns::Netns;
use crate::lab::worker::{Stop, Workers};
use crate::lab::write_rate::WriteRate;

/// The table that the clients write to, and their role.
pub const TABLE: &str = "written";
pub const USER: &str = "shop";
/// The interval between two new connections at full speed.
const CONNECT_INTERVAL: Duration = Duration::from_millis(30);
/// Timeout for connecting, and for writing a row.
const TIMEOUT: Duration = Duration::from_secs(1);
/// A short pause after each row, which leaves CPU time to other processes.
const ROW_PAUSE: Duration = Duration::from_millis(1);
/// The pause before a client that has lost its connection tries again.
const RETRY: Duration = Duration::from_millis(20);
/// Realtime, so that the clients do not wait for what they measure.
const PRIORITY: i32 = 1;
/// Counts the sets of clients, so that each gets its own range of row numbers.
static NEXT_RANGE: AtomicI64 = AtomicI64::new(0);
const RANGE_SIZE: i64 = 1_000_000_000;

/// The database that the clients write to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Database {
    Postgresql,
    /// MySQL speaks the same protocol.
    Mariadb,
}

enum Client {
    Postgresql(tokio_postgres::Client),
    Mariadb(mariadb_client::Client),
}

impl Client {
    async fn run(&mut self, statement: &str) -> Result<()> {
        match self {
            Self::Postgresql(client) => Ok(client.batch_execute(statement).await?),
            Self::Mariadb(client) => client.run(statement).await,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Connection {
    New,
    Persistent,
}

/// A row that the server has acknowledged. Times are in CLOCK_MONOTONIC.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Row {
    pub number: i64,
    pub sent_ns: u64,
    pub acknowledged_ns: u64,
    connection: Connection,
}

/// Clients that write to one address.
pub struct Writers {
    log: Arc<Log>,
    _workers: Workers,
}

struct Log {
    database: Database,
    rate: WriteRate,
    next: AtomicI64,
    rows: Mutex<Vec<Row>>,
    /// Why writes have failed, in order.
    errors: Mutex<Vec<String>>,
}

impl Writers {
    /// Starts clients for PostgreSQL.
    pub fn start(netns: &Netns, address: Ipv4Addr) -> Result<Self> {
        Self::start_with(Database::Postgresql, netns, address, 1)
    }

    /// Starts the clients. `fast` of them keep their connection.
    pub fn start_with(database: Database, netns: &Netns, address: Ipv4Addr, fast: usize) -> Result<Self> {
        let first = NEXT_RANGE.fetch_add(1, Ordering::Relaxed) * RANGE_SIZE;
        let (rows, errors) = (Mutex::default(), Mutex::default());
        let log =
            Arc::new(Log { database, rate: WriteRate::default(), next: AtomicI64::new(first), rows, errors });
        let mut workers = Workers::default();
        for connection in std::iter::repeat_n(Connection::Persistent, fast).chain([Connection::New]) {
            let (network, log) = (File::open(netns.path())?, Arc::clone(&log));
            workers.start("writer", PRIORITY, move |stop| {
                let done = setns(network, CloneFlags::CLONE_NEWNET).map_err(Into::into);
                if let Err(error) = done.and_then(|()| run_client(connection, address, &log, stop)) {
                    eprintln!("warning: a client has ended: {error:#}");
                }
            })?;
        }
        Ok(Self { log, _workers: workers })
    }

    /// Returns the acknowledged rows that were sent since `from_ns`.
    pub fn since(&self, from_ns: u64) -> Vec<Row> {
        lock(&self.log.rows).iter().filter(|row| row.sent_ns >= from_ns).copied().collect()
    }

    /// Keeps the clients at full speed, for a benchmark.
    #[must_use]
    pub fn always_fast(self) -> Self {
        self.log.rate.stay_fast();
        self
    }

    /// Brings the clients to full speed for a fault that follows, until [`Writers::wait_written`].
    pub fn speed_up(&self) -> Result<()> {
        self.log.rate.speed_up(|| self.count()).with_context(|| self.newest_error())
    }

    /// Waits until a new connection has written a row. The clients are idle from then on.
    pub fn wait_written(&self, timeout: Duration) -> Result<()> {
        let (from_ns, known) = (clock::now_ns(), self.count());
        let is_new = |row: &Row| row.connection == Connection::New && row.sent_ns >= from_ns;
        clock::wait_for("a row to be acknowledged", timeout, || {
            Ok(lock(&self.log.rows)[known..].iter().any(is_new).then_some(()))
        })
        .with_context(|| self.newest_error())?;
        self.log.rate.slow_down();
        Ok(())
    }

    fn newest_error(&self) -> String {
        format!("the newest error: {:?}", lock(&self.log.errors).last())
    }

    /// Returns the longest time since `from_ns` in which no new connection had a row acknowledged.
    pub fn longest_outage(&self, from_ns: u64) -> Duration {
        let rows = lock(&self.log.rows);
        let new = rows.iter().filter(|row| row.connection == Connection::New);
        let mut times: Vec<u64> = new.map(|row| row.acknowledged_ns.max(from_ns)).collect();
        times.push(from_ns);
        times.sort_unstable();
        let pauses = times.windows(2).map(|pair| pair[1] - pair[0]);
        Duration::from_nanos(pauses.max().unwrap_or(0))
    }

    /// Returns the acknowledged rows that are missing from the result of `find`.
    pub fn lost(&self, find: impl FnOnce() -> Result<BTreeSet<i64>>) -> Result<Vec<Row>> {
        let mut rows = lock(&self.log.rows).clone();
        let found = find()?;
        rows.retain(|row| !found.contains(&row.number));
        Ok(rows)
    }

    /// Returns the error of each write that was not acknowledged.
    pub fn errors(&self) -> Vec<String> {
        lock(&self.log.errors).clone()
    }

    /// Returns the number of acknowledged rows.
    pub fn count(&self) -> usize {
        lock(&self.log.rows).len()
    }
}

impl Log {
    async fn write(&self, client: &mut Client, connection: Connection) -> Result<()> {
        let (number, sent_ns) = (self.next.fetch_add(1, Ordering::Relaxed), clock::now_ns());
        let insert = format!("INSERT INTO {TABLE} VALUES ({number})");
        timeout(TIMEOUT, client.run(&insert)).await.context("no answer in time")??;
        let acknowledged_ns = clock::now_ns();
        lock(&self.rows).push(Row { number, sent_ns, acknowledged_ns, connection });
        Ok(())
    }

    fn record_error(&self, outcome: Result<()>) {
        if let Err(error) = outcome {
            lock(&self.errors).push(format!("{error:#}"));
        }
    }
}

fn run_client(connection: Connection, address: Ipv4Addr, log: &Arc<Log>, stop: &Stop) -> Result<()> {
    let port = match log.database {
        Database::Postgresql => 5432,
        Database::Mariadb => 3306,
    };
    let server = SocketAddrV4::new(address, port);
    let runtime = Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, async {
        match connection {
            Connection::New => write_reconnecting(server, log, stop).await,
            Connection::Persistent => write_persistent(server, log, stop).await,
        }
    });
    Ok(())
}

async fn write_reconnecting(server: SocketAddrV4, log: &Arc<Log>, stop: &Stop) {
    let mut ticks = interval(CONNECT_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut waited = Duration::MAX;
    while !stop.is_set() {
        ticks.tick().await;
        waited = waited.saturating_add(CONNECT_INTERVAL);
        if waited < log.rate.interval(CONNECT_INTERVAL) {
            continue;
        }
        waited = Duration::ZERO;
        let log = Arc::clone(log);
        spawn_local(async move {
            let write = with_connection(log.database, server, async |client| {
                log.write(client, Connection::New).await
            });
            let outcome = timeout(TIMEOUT, write).await.context("not written in time");
            log.record_error(outcome.flatten());
        });
    }
}

async fn write_persistent(server: SocketAddrV4, log: &Log, stop: &Stop) {
    while !stop.is_set() {
        let write = with_connection(log.database, server, async |client| {
            while !stop.is_set() {
                log.write(client, Connection::Persistent).await?;
                sleep(log.rate.interval(ROW_PAUSE)).await;
            }
            Ok(())
        });
        log.record_error(write.await);
        sleep(log.rate.interval(RETRY)).await;
    }
}

/// Connects, runs `work` with the connection, and closes it.
async fn with_connection(
    database: Database,
    server: SocketAddrV4,
    work: impl AsyncFnOnce(&mut Client) -> Result<()>,
) -> Result<()> {
    let stream = timeout(TIMEOUT, TcpStream::connect(server)).await.context("no connection in time")??;
    stream.set_nodelay(true)?;
    if database == Database::Mariadb {
        let session = timeout(TIMEOUT, mariadb_client::Client::open(stream, USER)).await;
        return work(&mut Client::Mariadb(session.context("no session in time")??)).await;
    }
    let mut config = Config::new();
    config.user(USER).dbname("postgres");
    let session = timeout(TIMEOUT, config.connect_raw(stream, NoTls)).await;
    let (client, connection) = session.context("no session in time")??;
    let mut client = Client::Postgresql(client);
    tokio::select! {
        done = work(&mut client) => done,
        ended = connection => {
            ended?;
            bail!("the server has ended the connection")
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
