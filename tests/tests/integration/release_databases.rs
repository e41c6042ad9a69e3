//! Tests a rolling upgrade from the last release, and the downgrade, of nodes with PostgreSQL and Redis. The
//! clients detect any loss.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use agent_tests::lab::agent::xbeat_binary;
use agent_tests::lab::connections::{BusyClient, Service};
use agent_tests::lab::postgresql::{ADDRESS, Databases, Settings, Writers, numbers};
use agent_tests::lab::upgrade::{last_release, replace_binary};
use agent_tests::lab::{TIMEOUT, clock, redis};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

const TOLERANT: Settings = Settings { synchronous: true, keepalive_ms: 50, deadtime_ms: 1000 };
/// The address of the group that [`redis::add_group`] adds.
const CACHE: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 110);
/// Each poll starts processes.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const REQUEST_INTERVAL: Duration = Duration::from_millis(5);

/// Clients of both databases, and of a plain TCP service.
struct Clients {
    rows: Writers,
    keys: redis::Writer,
    requests: BusyClient,
    _services: [Service; 2],
}

impl Clients {
    fn start(pair: &Databases) -> Result<Self> {
        let service = |node| Service::start(pair.machines.host(node)?, Ipv4Addr::UNSPECIFIED.into());
        let services = [service(0)?, service(1)?];
        let network = pair.machines.client()?;
        let clients = Self {
            rows: Writers::start(network, ADDRESS)?,
            keys: redis::Writer::start_at(&pair.machines, CACHE)?,
            requests: BusyClient::start(network, ADDRESS.into(), REQUEST_INTERVAL)?,
            _services: services,
        };
        clients.work()?;
        Ok(clients)
    }

    fn work(&self) -> Result<()> {
        self.rows.speed_up()?;
        self.keys.speed_up()?;
        self.rows.wait_written(TIMEOUT)?;
        self.keys.wait_written()
    }

    /// Checks that each request since `from_ns` was answered, and that alpha has each acknowledged row and
    /// key.
    fn expect_nothing_lost(&self, pair: &Databases, from_ns: u64) -> Result<()> {
        let (sent, lost) = (self.requests.since(from_ns).len(), self.requests.lost(from_ns));
        ensure!(sent > 100 && lost == 0, "{lost} of {sent} requests were lost: {}", pair.describe());
        let errors = self.rows.errors();
        ensure!(errors.is_empty(), "writes have failed: {errors:?}");
        let alpha = pair.machines.get(0)?;
        let rows = self.rows.lost(|| numbers(alpha))?;
        ensure!(rows.is_empty(), "{} of {} rows are lost", rows.len(), self.rows.count());
        let written = self.keys.keys();
        let found = redis::keys(alpha)?;
        let keys = written.iter().filter(|(key, _)| !found.contains(key)).count();
        ensure!(written.len() > 100 && keys == 0, "{keys} of {} keys are lost", written.len());
        println!("{sent} requests, {} rows and {} keys: none lost", self.rows.count(), written.len());
        Ok(())
    }
}

/// Waits until beta replicates both databases from alpha, and may take over.
fn wait_whole(pair: &Databases) -> Result<()> {
    ensure!(pair.wait_healthy()? == 0, "the PostgreSQL moved: {}", pair.describe());
    let is_whole = |group: &Value| {
        let follows = group["databases"][0]["nodes"][1]["state"] == "follows";
        follows && group["state"] == "serving" && group["reserved"].is_null()
    };
    clock::wait_every(POLL_INTERVAL, "a Redis replica of alpha", TIMEOUT, || {
        Ok(pair.groups(0)?.get(1).is_some_and(is_whole).then_some(()))
    })
    .with_context(|| pair.describe())
}

/// Switches all nodes to a release, one at a time, the holder last.
fn change_all(pair: &Databases, release: &Path) -> Result<()> {
    for node in (0..pair.nodes()).rev() {
        let machine = pair.machines.get(node)?;
        replace_binary(&machine.path("/usr/sbin/xbeat"), &fs::read(release)?)?;
        machine.exec(&["sh", "-ec", "xbeat restart; systemctl restart xbeat-executor"])?;
        wait_whole(pair)?;
    }
    Ok(())
}

fn upgrade_and_downgrade(pair: &Databases, last: &Path) -> Result<()> {
    pair.join_with(last)?;
    pair.wait_healthy()?;
    redis::add_group(pair, "")?;
    wait_whole(pair)?;
    let clients = Clients::start(pair)?;
    let epoch = pair.group(0)?["epoch"].clone();
    for release in [&xbeat_binary()?, last] {
        let from_ns = clock::now_ns();
        clients.rows.speed_up()?;
        clients.keys.speed_up()?;
        change_all(pair, release)?;
        clients.work()?;
        println!(
            "{}: a commit waited for {:?} at most",
            release.display(),
            clients.rows.longest_outage(from_ns)
        );
        clients.expect_nothing_lost(pair, from_ns)?;
        ensure!(pair.group(0)?["epoch"] == epoch, "the group moved: {}", pair.describe());
    }
    Ok(())
}

#[test]
fn upgrade_and_downgrade_lose_no_data_with_a_witness() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let last = last_release()?;
    upgrade_and_downgrade(&Databases::single(TOLERANT, 2)?, &last)
}

#[test]
fn upgrade_and_downgrade_lose_no_data_without_a_witness() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let last = last_release()?;
    // `synchronous` needs a third vote.
    let settings = Settings { synchronous: false, ..TOLERANT };
    upgrade_and_downgrade(&Databases::single(settings, 2)?.without_witness(), &last)
}
