//! Clients of the virtual IP that record a history: which rows were acknowledged, which were read, and when a new connection could commit.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::net::SocketAddrV4;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use nix::sched::{CloneFlags, setns};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::runtime::Builder;
use tokio::task::{AbortHandle, LocalSet, spawn_local};
use tokio::time::{sleep, timeout};
use tokio_postgres::{Config, NoTls, SimpleQueryMessage};

use super::{Kind, Pair, workload};
use crate::lab::clock;
use crate::lab::mariadb_client;
use crate::lab::postgresql::{ADDRESS, TABLE, USER};
use crate::lab::worker::Workers;

/// Timeout for a login, and for a statement.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Pause between two statements of a client that keeps its connection.
const PAUSE: Duration = Duration::from_millis(20);
/// Interval between two clients that connect for one row.
const CONNECT_INTERVAL: Duration = Duration::from_millis(200);
const WRITERS: usize = 2;
/// Number of newest rows that the reader selects.
const READ_WINDOW: i64 = 50;
/// Number of writes after which a Redis client waits for the replica's confirmation.
const CONFIRM_EVERY: usize = 10;

/// A row that the server has acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Write {
    pub acknowledged_ns: u64,
    /// Whether the server has confirmed that the replica has it, too.
    pub is_replicated: bool,
}

#[derive(Debug, Default)]
struct History {
    writes: BTreeMap<i64, Write>,
    reads: BTreeSet<i64>,
    /// When a new connection has committed a row, in order.
    commits_ns: Vec<u64>,
}

struct Shared {
    kind: Kind,
    next: AtomicI64,
    is_paused: AtomicBool,
    /// Number of writes and one-row clients that have begun and not ended.
    in_flight: AtomicUsize,
    history: Mutex<History>,
}

pub struct Clients {
    shared: Arc<Shared>,
    _workers: Workers,
}

impl Clients {
    /// Returns once a new connection has committed a row.
    pub fn start(pair: &Pair) -> Result<Self> {
        let shared = Arc::new(Shared {
            kind: pair.kind,
            next: AtomicI64::new(0),
            is_paused: AtomicBool::new(false),
            in_flight: AtomicUsize::new(0),
            history: Mutex::default(),
        });
        let (network, runtime, own) = (
            File::open(pair.machines.client()?.path())?,
            Builder::new_current_thread().enable_all().build()?,
            Arc::clone(&shared),
        );
        let mut workers = Workers::default();
        workers.start("clients", 1, move |stop| {
            if setns(network, CloneFlags::CLONE_NEWNET).is_ok() {
                LocalSet::new().block_on(&runtime, run(&own, || stop.is_set()));
            }
        })?;
        let clients = Self { shared, _workers: workers };
        clients.wait_for_commit(pair)?;
        Ok(clients)
    }

    pub fn set_paused(&self, is_paused: bool) {
        self.shared.is_paused.store(is_paused, Ordering::Relaxed);
    }

    /// Pauses the clients, and waits until their writes have ended or timed out.
    pub fn drain(&self) -> Result<()> {
        self.set_paused(true);
        // A client may just have found that it is not paused.
        clock::pause(CONNECT_INTERVAL)?;
        clock::wait_until("the last writes", || Ok(self.shared.in_flight.load(Ordering::Relaxed) == 0))
    }

    /// Returns the number that the next row gets.
    pub fn next_number(&self) -> i64 {
        self.shared.next.load(Ordering::Relaxed)
    }

    /// Waits until a new connection has committed a row that did not exist at the time of this call.
    pub fn wait_for_commit(&self, pair: &Pair) -> Result<()> {
        let (first, known) = (self.next_number(), self.shared.history().commits_ns.len());
        pair.wait("a commit", || {
            let history = self.shared.history();
            Ok(history.commits_ns.len() > known && history.writes.range(first..).next().is_some())
        })
    }

    /// Returns the acknowledged rows and the rows that were read, from the number `first` on.
    pub fn since(&self, first: i64) -> (BTreeMap<i64, Write>, BTreeSet<i64>) {
        let history = self.shared.history();
        (
            history.writes.range(first..).map(|(number, write)| (*number, *write)).collect(),
            history.reads.range(first..).copied().collect(),
        )
    }

    /// Returns the intervals within `from_ns..to_ns` in which no new connection has committed.
    pub fn gaps(&self, from_ns: u64, to_ns: u64) -> Vec<(u64, u64)> {
        let history = self.shared.history();
        let commits = history.commits_ns.iter().copied().filter(|at_ns| (from_ns..to_ns).contains(at_ns));
        let times: Vec<u64> = [from_ns].into_iter().chain(commits).chain([to_ns]).collect();
        times.windows(2).map(|pair| (pair[0], pair[1])).collect()
    }

    /// Checks that a node's server has every row that was read, or acknowledged as replicated. Redis promises nothing for a read.
    pub fn expect_nothing_lost(&self, pair: &Pair, node: usize) -> Result<()> {
        let (writes, reads) = self.since(0);
        let (found, _) = pair.numbers(node, 0)?;
        let replicated = writes.iter().filter(|(_, write)| write.is_replicated).map(|(number, _)| number);
        let promised: BTreeSet<&i64> =
            replicated.chain(reads.iter().filter(|_| pair.kind != Kind::Redis)).collect();
        let lost: Vec<&&i64> = promised.iter().filter(|number| !found.contains(number)).collect();
        ensure!(
            !promised.is_empty() && lost.is_empty(),
            "of {} rows, these are lost: {lost:?}\n{}",
            promised.len(),
            pair.describe(60)
        );
        Ok(())
    }
}

async fn run(shared: &Arc<Shared>, must_stop: impl Fn() -> bool) {
    for is_reader in [false; WRITERS].into_iter().chain([true]) {
        let shared = Arc::clone(shared);
        spawn_local(async move {
            loop {
                // The injected faults cause errors, so they are expected.
                let _ = if is_reader { shared.keep_reading().await } else { shared.keep_writing().await };
                sleep(PAUSE).await;
            }
        });
    }
    for step in (0..).take_while(|_| !must_stop()) {
        if !shared.is_paused.load(Ordering::Relaxed) {
            let shared = Arc::clone(shared);
            spawn_local(async move { shared.track(shared.connect_and_write(step)).await });
        }
        sleep(CONNECT_INTERVAL).await;
    }
}

impl Shared {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn pause(&self) {
        sleep(PAUSE).await;
        while self.is_paused.load(Ordering::Relaxed) {
            sleep(PAUSE).await;
        }
    }

    async fn track<T>(&self, write: impl Future<Output = T>) -> T {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        let outcome = write.await;
        self.in_flight.fetch_sub(1, Ordering::Relaxed);
        outcome
    }

    async fn connect(&self) -> Result<Connection> {
        timeout(TIMEOUT, Connection::open(self.kind)).await?
    }

    async fn write(&self, connection: &mut Connection) -> Result<i64> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        timeout(TIMEOUT, connection.insert(number)).await??;
        self.history().writes.insert(
            number,
            Write { acknowledged_ns: clock::now_ns(), is_replicated: self.kind != Kind::Redis },
        );
        Ok(number)
    }

    async fn connect_and_write(&self, step: u64) -> Result<()> {
        let mut connection = self.connect().await?;
        self.write(&mut connection).await?;
        self.history().commits_ns.push(clock::now_ns());
        if let Connection::Mariadb(client) = &mut connection {
            timeout(TIMEOUT, client.run(&workload::statement(step))).await??;
        }
        Ok(())
    }

    async fn keep_writing(&self) -> Result<()> {
        let mut connection = self.connect().await?;
        loop {
            let mut numbers = Vec::new();
            for _ in 0..CONFIRM_EVERY {
                self.pause().await;
                numbers.push(self.track(self.write(&mut connection)).await?);
            }
            if timeout(TIMEOUT, connection.is_replicated()).await?? {
                let mut history = self.history();
                for number in numbers {
                    history.writes.entry(number).and_modify(|write| write.is_replicated = true);
                }
            }
        }
    }

    async fn keep_reading(&self) -> Result<()> {
        let mut connection = self.connect().await?;
        loop {
            self.pause().await;
            let numbers =
                timeout(TIMEOUT, connection.select(self.next.load(Ordering::Relaxed) - READ_WINDOW))
                    .await??;
            self.history().reads.extend(numbers);
        }
    }
}

enum Connection {
    Postgresql(tokio_postgres::Client, AbortHandle),
    Mariadb(mariadb_client::Client),
    Redis(BufReader<TcpStream>),
}

impl Connection {
    async fn open(kind: Kind) -> Result<Self> {
        let stream = TcpStream::connect(SocketAddrV4::new(ADDRESS, kind.port())).await?;
        stream.set_nodelay(true)?;
        Ok(match kind {
            Kind::Postgresql(_) => {
                let (client, connection) =
                    Config::new().user(USER).dbname("postgres").connect_raw(stream, NoTls).await?;
                Self::Postgresql(client, spawn_local(connection).abort_handle())
            }
            Kind::Mariadb(_) => Self::Mariadb(mariadb_client::Client::open(stream, USER).await?),
            Kind::Redis => Self::Redis(BufReader::new(stream)),
        })
    }

    async fn insert(&mut self, number: i64) -> Result<()> {
        let statement = format!("INSERT INTO {TABLE} VALUES ({number})");
        match self {
            Self::Postgresql(client, _) => Ok(client.batch_execute(&statement).await?),
            Self::Mariadb(client) => client.run(&statement).await,
            Self::Redis(stream) => redis(stream, &format!("ZADD {TABLE} {number} {number}")).await.map(drop),
        }
    }

    /// Returns whether the replica of a Redis has confirmed this connection's writes.
    async fn is_replicated(&mut self) -> Result<bool> {
        let Self::Redis(stream) = self else { return Ok(false) };
        Ok(redis(stream, "WAIT 1 100").await? == [1])
    }

    async fn select(&mut self, first: i64) -> Result<Vec<i64>> {
        let query = format!("SELECT number FROM {TABLE} WHERE number >= {first}");
        match self {
            Self::Postgresql(client, _) => {
                let messages = client.simple_query(&query).await?;
                let rows = messages.iter().filter_map(|message| {
                    if let SimpleQueryMessage::Row(row) = message { row.get(0) } else { None }
                });
                Ok(rows.map(str::parse).collect::<Result<_, _>>()?)
            }
            Self::Mariadb(client) => client.numbers(&query).await,
            Self::Redis(stream) => redis(stream, &format!("ZRANGEBYSCORE {TABLE} {first} +inf")).await,
        }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Self::Postgresql(_, connection) = self {
            connection.abort();
        }
    }
}

/// Runs a command whose reply is a number, or an array of them.
async fn redis(stream: &mut BufReader<TcpStream>, command: &str) -> Result<Vec<i64>> {
    stream.write_all(format!("{command}\r\n").as_bytes()).await?;
    let mut lines = stream.lines();
    let first = lines.next_line().await?.context("the connection was closed")?;
    let count: usize = match first.split_at_checked(1) {
        Some((":", number)) => return Ok(vec![number.parse()?]),
        Some(("*", count)) => count.parse()?,
        _ => bail!("{first}"),
    };
    let mut numbers = Vec::new();
    for _ in 0..count {
        // Skip the length line.
        lines.next_line().await?;
        numbers.push(lines.next_line().await?.context("the connection was closed")?.parse()?);
    }
    Ok(numbers)
}
