//! Runs a Redis pair under xbeat, with a witness, and a client that records which of its keys were
//! acknowledged.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use nix::sched::{CloneFlags, setns};
use serde_json::Value;

use super::agent::xbeat_binary;
use super::artifacts::find_artifact;
use super::machines::{Machines, NODES, SERVERS};
use super::postgresql::{ADDRESS, Databases};
use super::systemd::Systemd;
use super::worker::{Stop, Workers};
use super::write_rate::WriteRate;
use super::{TIMEOUT, clock, installation};

const CONFIG: &str = r#"
[cluster]
name = "shop"
[[node]]
name = "alpha"
[[node]]
name = "beta"
[[node]]
name = "gamma"
witness = true
[timing]
keepalive = "50ms"
deadtime = "1000ms"
[[link]]
type = "ucast"
interface = "eth0"
peers = { alpha = "10.77.0.1", beta = "10.77.0.2", gamma = "10.77.0.3" }
[[group]]
name = "db"
[[group.resource]]
address = "10.77.0.100/24"
[[group.resource]]
type = "redis"
"#;
/// A Redis group to add to a cluster that has another group.
const SECOND_GROUP: &str = r#"
[[group]]
name = "cache"
[[group.resource]]
address = "10.77.0.110/24"
[[group.resource]]
type = "redis"
"#;
/// Opens a Debian default server to other nodes. `PrivateDevices` and `PrivateUsers` do not work in lab
/// machines.
const OPEN: &str = "\
sed -i 's/^bind .*/bind * -::*/; s/^protected-mode .*/protected-mode no/' /etc/redis/redis.conf
mkdir -p /etc/systemd/system/redis-server.service.d
printf '[Service]\\nPrivateDevices=no\\nPrivateUsers=no\\n' >/etc/systemd/system/redis-server.service.d/machine.conf
systemctl daemon-reload";
/// The files of conda-forge's Valkey, and where a machine gets them.
const VALKEY_FILES: [&str; 4] =
    ["bin/valkey-server", "bin/valkey-cli", "lib/libssl.so.3", "lib/libcrypto.so.3"];
const VALKEY_PREFIX: &str = "/usr/lib/valkey";
/// Runs Valkey with the unit and the configuration of Debian's Redis. This build cannot notify systemd.
const USE_VALKEY: &str = "\
ln -sf /usr/lib/valkey/bin/valkey-server /usr/bin/redis-server
ln -sf /usr/lib/valkey/bin/valkey-cli /usr/bin/redis-cli
cat >/etc/systemd/system/redis-server.service.d/valkey.conf <<'END'
[Service]
Type=exec
ExecStartPost=+timeout 10 sh -c 'until redis-cli ping; do sleep 0.01; done'
END
systemctl daemon-reload";
/// Prints the logs separately, because a server in a restart loop would crowd out xbeat's lines.
const DESCRIBE: &str = "\
xbeat status
journalctl -q -o short-precise -n 60 -u xbeat -u xbeat-executor
journalctl -q -o short-precise -u redis-server | head -n 30
head -n 100 /var/log/redis/redis-server.log
redis-cli info replication";
/// Succeeds once xbeat lets others start the server, or if it never will.
const MAY_START: &str = "ls -d /run/xbeat/may-start/redis-server* || ! test -w /etc/redis/redis.conf";
pub const PORT: u16 = 6379;
/// Poll interval for conditions that start programs.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The interval between two writes at full speed.
const WRITE_EVERY: Duration = Duration::from_millis(1);
const IO_TIMEOUT: Duration = Duration::from_secs(1);

pub struct Cluster {
    pub machines: Machines,
}

pub struct Writer {
    log: Arc<Log>,
    _workers: Workers,
}

#[derive(Default)]
struct Log {
    rate: WriteRate,
    /// The keys that were acknowledged, with the time.
    keys: Mutex<Vec<(String, u64)>>,
}

impl Log {
    fn keys(&self) -> MutexGuard<'_, Vec<(String, u64)>> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Cluster {
    pub fn start() -> Result<Self> {
        Self::start_after("")
    }

    /// Starts the pair after running the script `prepare` on both machines, before xbeat is installed.
    pub fn start_after(prepare: &str) -> Result<Self> {
        Self::start_with(&xbeat_binary()?, prepare)?.wait_startable()
    }

    /// Starts a pair of Valkey servers.
    pub fn start_valkey() -> Result<Self> {
        let machines = Machines::boot_all([Some("databases"), Some("databases"), None])?;
        for file in VALKEY_FILES {
            let source = find_artifact(&format!("tools/valkey/{file}"), "cargo xtask setup valkey")?;
            for node in SERVERS {
                machines.get(node)?.copy(&source, &format!("{VALKEY_PREFIX}/{file}"))?;
            }
        }
        let cluster = Self::start_on(machines, &xbeat_binary()?, USE_VALKEY)?.wait_startable()?;
        for node in SERVERS {
            println!("{}", cluster.sh(node, "redis-cli info server | grep valkey_version")?);
        }
        Ok(cluster)
    }

    fn wait_startable(self) -> Result<Self> {
        // A replica may have all data before its executor has written the configuration. Until then systemd skips each start of the server.
        for node in SERVERS {
            let may_start = || Ok(self.sh(node, MAY_START).ok());
            clock::wait_every(POLL_INTERVAL, "xbeat to let others start the server", TIMEOUT, may_start)
                .with_context(|| self.describe())?;
        }
        Ok(self)
    }

    /// Like [`Cluster::start_after`], with the xbeat binary `release`.
    pub fn start_with(release: &Path, prepare: &str) -> Result<Self> {
        Self::start_on(Machines::boot_all([Some("databases"), Some("databases"), None])?, release, prepare)
    }

    pub fn start_on(machines: Machines, release: &Path, prepare: &str) -> Result<Self> {
        for node in SERVERS {
            open(machines.get(node)?)?;
            machines.get(node)?.exec(&["sh", "-ec", prepare])?;
        }
        // The server of alpha has been in use, and the one of beta has not.
        machines.get(0)?.exec(&["sh", "-ec", "systemctl start redis-server; redis-cli set first 1"])?;
        machines.get(1)?.exec(&["systemctl", "start", "redis-server"])?;
        let cluster = Self { machines };
        // The first holder keeps its data. No node holds the group until all have joined, and beta joins
        // last.
        for node in [2, 0, 1] {
            cluster.install(node, release)?;
        }
        cluster.wait_healthy(Some(0))?;
        Ok(cluster)
    }

    fn install(&self, node: usize, release: &Path) -> Result<()> {
        let machine = self.machines.get(node)?;
        installation::install(machine, CONFIG)?;
        machine.copy(release, "/usr/sbin/xbeat")?;
        machine.exec(&["systemctl", "start", "xbeat"]).map(drop)
    }

    /// Runs a script on a machine.
    pub fn sh(&self, node: usize, script: &str) -> Result<String> {
        self.machines.get(node)?.exec(&["sh", "-ec", script])
    }

    pub fn group(&self, node: usize) -> Result<Value> {
        Ok(self.status(node)?["groups"][0].clone())
    }

    fn status(&self, node: usize) -> Result<Value> {
        Ok(self.machines.get(node)?.status())
    }

    /// Waits until `holder` serves, or any node if that is `None`, and the other node is an in-sync replica.
    pub fn wait_healthy(&self, holder: Option<usize>) -> Result<usize> {
        clock::wait_every(POLL_INTERVAL, "a primary and a replica", TIMEOUT, || {
            self.holder_if_healthy(holder)
        })
        .with_context(|| self.describe())
    }

    fn holder_if_healthy(&self, holder: Option<usize>) -> Result<Option<usize>> {
        for node in SERVERS.into_iter().filter(|node| holder.is_none_or(|holder| holder == *node)) {
            let group = self.group(node)?;
            let state = &group["databases"][0]["nodes"][1 - node]["state"];
            if group["state"] == "serving" && state == "follows" && group["reserved"].is_null() {
                return Ok(Some(node));
            }
        }
        Ok(None)
    }

    /// Waits until the replica has all writes that `holder` has acknowledged so far. Returns the time up to
    /// which that holds.
    pub fn wait_replicated(&self, holder: usize) -> Result<u64> {
        let until_ns = clock::now_ns();
        // WAIT counts only the writes of its own connection, and replication keeps the order.
        let replicas = self.sh(holder, "printf 'SET marker 1\\nWAIT 1 60000\\n' | redis-cli | tail -n 1")?;
        ensure!(replicas == "1", "the replica does not confirm a write: {replicas}: {}", self.describe());
        Ok(until_ns)
    }

    pub fn describe(&self) -> String {
        let describe_node =
            |node| match self.machines.get(node).and_then(|machine| machine.run(&["sh", "-c", DESCRIBE])) {
                Ok(output) => format!("--- {}\n{}\n", NODES[node], String::from_utf8_lossy(&output.stdout)),
                Err(error) => format!("--- {}\n{error:#}\n", NODES[node]),
            };
        (0..NODES.len()).map(describe_node).collect()
    }

    pub fn keys(&self, node: usize) -> Result<BTreeSet<String>> {
        keys(self.machines.get(node)?)
    }
}

impl Writer {
    pub fn start(machines: &Machines) -> Result<Self> {
        Self::start_at(machines, ADDRESS)
    }

    /// Starts writing to the virtual IP `address`.
    pub fn start_at(machines: &Machines, address: Ipv4Addr) -> Result<Self> {
        let (network, log) = (File::open(machines.client()?.path())?, Arc::<Log>::default());
        let (mut workers, shared) = (Workers::default(), Arc::clone(&log));
        workers.start("writer", 1, move |stop| {
            if setns(network, CloneFlags::CLONE_NEWNET).is_ok() {
                while !stop.is_set() {
                    // The client tries again after each lost connection.
                    let _ = write((address, PORT).into(), &shared, stop);
                    let _ = clock::pause(Duration::from_millis(10));
                }
            }
        })?;
        let writer = Self { log, _workers: workers };
        writer.speed_up()?;
        writer.wait_written()?;
        Ok(writer)
    }

    pub fn keys(&self) -> Vec<(String, u64)> {
        self.log.keys().clone()
    }

    /// Brings the client to full speed for a fault that follows, until [`Writer::wait_written`].
    pub fn speed_up(&self) -> Result<()> {
        self.log.rate.speed_up(|| self.log.keys().len())
    }

    /// Waits until a key is acknowledged that was sent after this call. The client is idle from then on.
    pub fn wait_written(&self) -> Result<()> {
        // The next acknowledgement may be for a key that is already in flight.
        let enough = self.log.keys().len() + 2;
        clock::wait_until("a key to be acknowledged", || Ok(self.log.keys().len() >= enough))?;
        self.log.rate.slow_down();
        Ok(())
    }

    /// Returns the longest time since `from_ns` without an acknowledged key.
    pub fn longest_outage(&self, from_ns: u64) -> Duration {
        let times = self.keys().into_iter().map(|(_, at_ns)| at_ns.max(from_ns));
        let times: Vec<u64> = std::iter::once(from_ns).chain(times.filter(|at| *at > from_ns)).collect();
        Duration::from_nanos(times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(0))
    }
}

fn write(server: SocketAddr, log: &Log, stop: &Stop) -> Result<()> {
    let mut stream = TcpStream::connect_timeout(&server, IO_TIMEOUT)?;
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.set_nodelay(true)?;
    let mut answers = BufReader::new(stream.try_clone()?);
    while !stop.is_set() {
        let (key, mut answer) = (format!("key{}", clock::now_ns()), String::new());
        stream.write_all(format!("SET {key} 1\r\n").as_bytes())?;
        answers.read_line(&mut answer)?;
        ensure!(answer.starts_with("+OK"), "{answer}");
        log.keys().push((key, clock::now_ns()));
        clock::pause(log.rate.interval(WRITE_EVERY))?;
    }
    Ok(())
}

/// Adds a second group with Redis, and the sections `more`, to a PostgreSQL pair. Returns once alpha serves
/// it.
pub fn add_group(pair: &Databases, more: &str) -> Result<()> {
    SERVERS.iter().try_for_each(|node| open(pair.machines.get(*node)?))?;
    pair.add(&format!("{SECOND_GROUP}{more}"))?;
    // Which node takes a new group first depends on when each has reloaded the configuration.
    let alpha = pair.machines.get(0)?;
    clock::wait_every(POLL_INTERVAL, "a Redis on alpha", TIMEOUT, || {
        let group = alpha.status()["groups"][1].clone();
        if group["owner"] == NODES[1] {
            // The agent refuses the takeover until alpha has the data.
            let _ = alpha.exec(&["xbeat", "takeover", "cache"]);
        }
        Ok((group["state"] == "serving").then_some(()))
    })
    .with_context(|| pair.describe())
}

/// Makes the server that Debian has installed reachable for other nodes.
fn open(machine: &Systemd) -> Result<()> {
    machine.exec(&["sh", "-ec", OPEN]).map(drop)
}

/// Returns all keys on a server.
pub fn keys(machine: &Systemd) -> Result<BTreeSet<String>> {
    let keys = machine.exec(&["redis-cli", "--raw", "keys", "*"])?;
    Ok(keys.lines().map(str::to_owned).collect())
}

/// Checks that a server has every key that was acknowledged before `until_ns`. Later ones may be lost, since
/// replication is asynchronous. Those are removed from the writer's log.
pub fn expect_keys(cluster: &Cluster, writer: &Writer, node: usize, until_ns: u64) -> Result<()> {
    let (keys, found) = (writer.keys(), cluster.keys(node)?);
    let missing: BTreeSet<_> = keys.iter().filter(|(key, _)| !found.contains(key)).collect();
    let lost = missing.iter().filter(|(_, at_ns)| *at_ns < until_ns).count();
    ensure!(lost == 0 && found.contains("first"), "{lost} of {} keys are lost", keys.len());
    ensure!(keys.len() > 100, "only {} keys were written", keys.len());
    writer.log.keys().retain(|key| !missing.contains(key));
    Ok(())
}
