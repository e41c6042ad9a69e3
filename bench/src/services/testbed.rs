//! The testbed of the services benchmark: two machines that each boot systemd, on one network, with a shared
//! disk and a power switch.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use agent_tests::lab::clock;
use agent_tests::lab::network::{Network, Port};
use agent_tests::lab::scratch::Scratch;
use agent_tests::lab::systemd::Systemd;
use agent_tests::lab::worker::{Stop, Workers};
use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::client::{Client, Service};
use crate::rig::VIP;

/// Where a machine mounts the disk.
pub(super) const MOUNTED_ON: &str = "/srv/db";
const NODES: [&str; 2] = ["n0", "n1"];
/// Where `tests/agents/fence_test` finds the switch.
const SWITCH_PORT: u16 = 9000;
const SWITCH_PAUSE: Duration = Duration::from_millis(20);
const SWITCH_LIMIT: Duration = Duration::from_secs(1);
/// Creates a PostgreSQL cluster on the disk `$0`. Only its configuration stays on the machine.
const CREATE_CLUSTER: &str = "\
rm -rf /etc/postgresql/*/main
mount \"$0\" /srv/db
version=$(ls /usr/lib/postgresql)
pg_createcluster \"$version\" bench -d /srv/db/data -p 5432 --start-conf=auto -- --auth=trust
cd \"/etc/postgresql/$version/bench\"
echo \"listen_addresses = '*'\" >>postgresql.conf
echo 'host all all 10.77.0.0/24 trust' >>pg_hba.conf
cd /
umount /srv/db";

/// The fields are dropped in this order, so that the machines end before their network and disk.
pub(super) struct Testbed {
    pub client: Client,
    /// Stopped first, so that no machine is fenced during teardown.
    _worker: Workers,
    machines: [Option<Systemd>; 2],
    disk: Option<Disk>,
    power: Arc<PowerSwitch>,
}

/// A network power switch for fencing. An isolated machine cannot reach it.
struct PowerSwitch {
    /// The PID of each machine's init process; 0 if powered off.
    machines: [AtomicI32; 2],
    network: Network,
}

struct Disk {
    device: String,
    /// Keeps the loop device alive; the kernel frees it on the last close.
    _open: File,
    scratch: Scratch,
}

impl Testbed {
    pub(super) fn new(service: Service) -> Result<Self> {
        let network = Network::new(&[NODES[0], NODES[1], "client"], 1)?;
        let client = Client::start(network.host(2)?, service)?;
        let disk = if service == Service::Postgres { Some(Disk::new()?) } else { None };
        let listener = network.host(2)?.run(|| Ok(TcpListener::bind(("0.0.0.0", SWITCH_PORT))?))?;
        listener.set_nonblocking(true)?;
        let power = Arc::new(PowerSwitch { machines: Default::default(), network });
        let mut worker = Workers::default();
        let served = Arc::clone(&power);
        worker.start("power", 1, move |stop| served.serve(&listener, stop))?;
        let mut testbed = Self { client, _worker: worker, machines: [None, None], disk, power };
        (0..2).try_for_each(|node| testbed.boot(node))?;
        Ok(testbed)
    }

    pub(super) fn machine(&self, node: usize) -> Result<&Systemd> {
        self.machines[node].as_ref().context("the machine is down")
    }

    /// Installs the fence agent on a machine.
    pub(super) fn install_fence_agent(&self, node: usize) -> Result<()> {
        let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/agents/fence_test");
        self.machine(node)?.copy(&program, "/usr/sbin/fence_test")
    }

    /// The disk's device, if there is a disk.
    pub(super) fn device(&self) -> Option<&str> {
        self.disk.as_ref().map(|disk| disk.device.as_str())
    }

    /// The version of PostgreSQL.
    pub(super) fn postgresql(&self) -> Result<String> {
        self.machine(0)?.exec(&["ls", "/usr/lib/postgresql"])
    }

    fn boot(&mut self, node: usize) -> Result<()> {
        let host = self.power.network.host(node)?;
        let machine = Systemd::boot_with_pacemaker(host)?;
        // Real machines start D-Bus at boot.
        machine.exec(&["systemctl", "start", "dbus"])?;
        if let Some(disk) = &self.disk {
            disk.configure_machine(&machine)?;
        }
        self.power.machines[node].store(machine.init_pid(), Ordering::Relaxed);
        self.machines[node] = Some(machine);
        Ok(())
    }

    /// Cuts a machine's network and power, and returns the time.
    pub(super) fn cut_power(&self, node: usize) -> Result<u64> {
        let fault_ns = clock::now_ns();
        self.power.off(node)?;
        Ok(fault_ns)
    }

    /// Cuts a machine's network, and returns the time.
    pub(super) fn cut_network(&self, node: usize) -> Result<u64> {
        let fault_ns = clock::now_ns();
        self.power.network.cut(port(node))?;
        Ok(fault_ns)
    }

    /// Returns the machine with the virtual IP.
    pub(super) fn holder(&self) -> Result<Option<usize>> {
        for node in 0..2 {
            if self.power.is_on(node) && self.power.network.host(node)?.has_address(VIP.into())? {
                return Ok(Some(node));
            }
        }
        Ok(None)
    }

    /// Prints what the machines logged last.
    pub(super) fn print_logs(&self) {
        for machine in self.machines.iter().flatten() {
            let log = machine.exec(&["journalctl", "-q", "-o", "short-precise", "-n", "100"]);
            eprintln!("{}\n", log.unwrap_or_default());
        }
    }

    /// Returns when a machine first logged `text` since `from_ns`.
    pub(super) fn logged_ns(&self, node: usize, text: &str, from_ns: u64) -> Result<Option<u64>> {
        const TIME: &str = "_SOURCE_REALTIME_TIMESTAMP";
        let offset_ns = clock::realtime_offset_ns();
        let since = format!("--since=@{}", (from_ns + offset_ns) / 1_000_000_000);
        let fields = format!("--output-fields=MESSAGE,{TIME}");
        let log = self.machine(node)?.exec(&["journalctl", "-q", "-o", "json", &since, &fields])?;
        let times = log.lines().filter_map(|line| {
            let entry: Value = serde_json::from_str(line).ok()?;
            let time_us: u64 = entry[TIME].as_str()?.parse().ok()?;
            entry["MESSAGE"].as_str()?.contains(text).then(|| (time_us * 1000).saturating_sub(offset_ns))
        });
        Ok(times.filter(|at_ns| *at_ns >= from_ns).min())
    }
}

impl PowerSwitch {
    fn is_on(&self, node: usize) -> bool {
        self.machines[node].load(Ordering::Relaxed) != 0
    }

    fn off(&self, node: usize) -> Result<()> {
        self.network.cut(port(node))?;
        let init_pid = self.machines[node].swap(0, Ordering::Relaxed);
        if init_pid != 0 {
            kill(Pid::from_raw(init_pid), Signal::SIGKILL)?;
        }
        Ok(())
    }

    /// Powers off each machine whose name it receives, and confirms.
    fn serve(&self, listener: &TcpListener, stop: &Stop) {
        while !stop.is_set() {
            if let Ok((stream, _)) = listener.accept()
                && let Err(error) = self.handle_request(stream)
            {
                eprintln!("warning: the power switch: {error:#}");
            }
            clock::sleep_until(clock::now_ns() + clock::ns(SWITCH_PAUSE));
        }
    }

    fn handle_request(&self, mut stream: TcpStream) -> Result<()> {
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(SWITCH_LIMIT))?;
        let mut name = String::new();
        BufReader::new(&stream).read_line(&mut name)?;
        let node = NODES.iter().position(|node| *node == name.trim());
        self.off(node.with_context(|| format!("there is no machine {name:?}"))?)?;
        Ok(writeln!(stream, "off")?)
    }
}

const fn port(node: usize) -> Port {
    Port { host: node, bridge: 0 }
}

impl Disk {
    /// Creates an empty disk.
    fn new() -> Result<Self> {
        let scratch = Scratch::new()?;
        let image = scratch.root().join("disk");
        File::create(&image)?.set_len(512 << 20)?;
        let image = image.to_str().context("a path that is no text")?;
        output("mkfs.ext4", &["-q", image])?;
        let device = output("losetup", &["--find", "--show", image])?;
        let open = File::open(&device)?;
        // Takes effect on the last close.
        output("losetup", &["--detach", &device])?;
        Ok(Self { device, _open: open, scratch })
    }

    /// Installs the PostgreSQL configuration on a machine. The first machine creates the cluster.
    fn configure_machine(&self, machine: &Systemd) -> Result<()> {
        fs::create_dir(machine.path(MOUNTED_ON))?;
        let saved = self.scratch.root().join("postgresql");
        let settings = machine.path("/etc/postgresql");
        let [saved, settings] = [&saved, &settings].map(|path| path.display().to_string());
        if fs::exists(&saved)? {
            fs::remove_dir_all(&settings)?;
            output("cp", &["-a", &saved, &settings])?;
        } else {
            machine.exec(&["sh", "-ec", CREATE_CLUSTER, &self.device])?;
            output("cp", &["-a", &settings, &saved])?;
        }
        Ok(())
    }
}

fn output(program: &str, arguments: &[&str]) -> Result<String> {
    let output =
        Command::new(program).args(arguments).output().with_context(|| format!("cannot run {program}"))?;
    ensure!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
