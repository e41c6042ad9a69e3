//! A logical subscriber of PostgreSQL 17, which reads a failover slot through the virtual IP.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::SocketAddrV4;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Result;
use nix::sched::{CloneFlags, setns};
use tokio::net::TcpStream;
use tokio::runtime::Builder;
use tokio::time::timeout;
use tokio_postgres::{Client, Config, NoTls};

use super::Pair;
use crate::lab::clock;
use crate::lab::postgresql::{ADDRESS, TABLE, USER};
use crate::lab::worker::Workers;

const SLOT: &str = "cdc";
const INTERVAL: Duration = Duration::from_millis(500);
/// Timeout for a login, and for reading one batch.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of changes after which a batch ends with its transaction.
const BATCH: u32 = 20_000;

#[derive(Default)]
struct Shared {
    is_paused: AtomicBool,
    numbers: Mutex<BTreeSet<i64>>,
}

pub struct Subscriber {
    shared: Arc<Shared>,
    _workers: Workers,
}

impl Subscriber {
    /// The servers need `wal_level = logical`.
    pub fn start(pair: &Pair, holder: usize) -> Result<Self> {
        let grants = format!(
            "ALTER ROLE {USER} REPLICATION; GRANT EXECUTE ON FUNCTION pg_log_standby_snapshot TO {USER}"
        );
        pair.admin(holder, &grants)?;
        let shared = Arc::new(Shared::default());
        let (own, port) = (Arc::clone(&shared), pair.kind.port());
        let network = File::open(pair.machines.client()?.path())?;
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let mut workers = Workers::default();
        workers.start("subscriber", 1, move |stop| {
            let is_inside = setns(network, CloneFlags::CLONE_NEWNET).is_ok();
            while is_inside && !stop.is_set() && clock::pause(INTERVAL).is_ok() {
                if !own.is_paused.load(Ordering::Relaxed) {
                    // The injected faults cause errors, so they are expected.
                    let _ = runtime.block_on(own.connect_and_read(port));
                }
            }
        })?;
        let subscriber = Self { shared, _workers: workers };
        subscriber.subscribe(pair, holder)?;
        Ok(subscriber)
    }

    pub fn set_paused(&self, is_paused: bool) {
        self.shared.is_paused.store(is_paused, Ordering::Relaxed);
    }

    /// Replaces the slot. The subscriber gets the rows that are committed from now on.
    pub fn subscribe(&self, pair: &Pair, holder: usize) -> Result<()> {
        self.set_paused(true);
        let drop = format!(
            "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '{SLOT}'"
        );
        pair.wait("the slot to be released", || Ok(pair.admin(holder, &drop).is_ok()))?;
        pair.admin(
            holder,
            &format!(
                "SELECT pg_create_logical_replication_slot('{SLOT}', 'test_decoding', false, false, true)"
            ),
        )?;
        self.shared.numbers.lock().unwrap_or_else(PoisonError::into_inner).clear();
        self.set_paused(false);
        Ok(())
    }

    /// Returns whether a node has the slot in a state in which a primary could serve it.
    pub fn has_slot(pair: &Pair, node: usize) -> Result<bool> {
        let usable = format!(
            "SELECT count(*) FROM pg_replication_slots WHERE slot_name = '{SLOT}' AND NOT temporary AND invalidation_reason IS NULL \
             AND (synced OR NOT pg_is_in_recovery())"
        );
        Ok(pair.admin(node, &usable)? == "1")
    }

    /// Returns how many of `numbers` have not arrived.
    pub fn missing<'a>(&self, numbers: impl Iterator<Item = &'a i64>) -> usize {
        let received = self.shared.numbers.lock().unwrap_or_else(PoisonError::into_inner);
        numbers.filter(|number| !received.contains(number)).count()
    }
}

impl Shared {
    async fn connect_and_read(&self, port: u16) -> Result<()> {
        let connect = async {
            let stream = TcpStream::connect(SocketAddrV4::new(ADDRESS, port)).await?;
            let options = format!("-c statement_timeout={}", READ_TIMEOUT.as_millis());
            anyhow::Ok(
                Config::new()
                    .user(USER)
                    .dbname("postgres")
                    .options(options)
                    .connect_raw(stream, NoTls)
                    .await?,
            )
        };
        let (client, connection) = timeout(CONNECT_TIMEOUT, connect).await??;
        tokio::select! {
            result = timeout(READ_TIMEOUT, self.read(&client)) => result?,
            result = connection => Ok(result?),
        }
    }

    /// Reads a batch, and only then confirms it. The snapshot lets the slot advance, as it otherwise would every 15 s.
    async fn read(&self, client: &Client) -> Result<()> {
        let peek = format!(
            "SELECT (max(lsn) FILTER (WHERE data LIKE 'COMMIT%'))::text, \
             array_agg(split_part(data, ':', 4)::bigint) FILTER (WHERE data LIKE 'table public.{TABLE}: INSERT%') \
             FROM pg_logical_slot_peek_changes('{SLOT}', NULL, {BATCH})"
        );
        let row = client.query_one(&peek, &[]).await?;
        let numbers: Option<Vec<i64>> = row.try_get(1)?;
        self.numbers.lock().unwrap_or_else(PoisonError::into_inner).extend(numbers.into_iter().flatten());
        if let Some(end) = row.try_get::<_, Option<String>>(0)? {
            let confirm =
                format!("SELECT pg_replication_slot_advance('{SLOT}', '{end}'), pg_log_standby_snapshot()");
            client.batch_execute(&confirm).await?;
        }
        Ok(())
    }
}
