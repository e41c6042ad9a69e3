//! Records samples of every file, message and output format of a release, from running clusters of its
//! binary.
//!
//! The next release must understand all of them, and every later one the stored files (`agent/cli/tests/releases.rs`).

mod databases;
mod datagrams;
mod handover;
mod history;
mod machine;
mod mariadb;
mod routed;
mod text;

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::Duration;

use agent_common::wire::{Names, TAG_LEN, at, decode};
use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use self::handover::Handover;
use self::text::{hex, lines};
use super::agent::xbeat_binary;
use super::cluster::Cluster;
use super::config::{Cast, GROUP, LinkSpec, Policy, Spec, Xdp};
use super::executor::ExecutorGuard;
use super::frame::payload;
use super::tap::{Side, Tap};
use super::upgrade::replace_binary;
use super::{clock, network::Port};
use crate::lab::TIMEOUT;

/// Serves as an init script and as a Linux-HA heartbeat resource script. Its state file is named after the
/// node's network namespace.
const SCRIPT: &str = "#!/bin/sh\nfor action; do :; done\nstate=${0%/*}/runs-$(readlink /proc/self/ns/net)${2:+-$1}\n\
                      case $action in start) touch \"$state\" ;; stop) rm -f \"$state\" ;;\n\
                      status) [ -e \"$state\" ] && echo running || { echo stopped; exit 3; } ;; esac\n";

/// Every kind of service, check, hook and program. Those that could change the machine belong to a group that is never served,
/// because its check fails.
const SERVICES: &str = r#"
[[group.resource]]
type = "lsb"
service = "ROOT/script"
exclusive = false
monitor = { interval = "1s", timeout = "5s" }
[[group.check]]
type = "tcp"
address = "127.0.0.1:9694"
[[group]]
name = "mail"
[[group.resource]]
address = "10.77.0.110/24"
interface = "eth0"
[[group]]
name = "every-kind"
prefer = ["alpha"]
restarts = "2 in 1min"
[[group.resource]]
type = "systemd"
unit = "xbeat-sample"
[[group.resource]]
type = "ocf"
agent = "heartbeat:apache"
parameters = { configfile = "/srv/xbeat-sample/apache.conf" }
start = "5s"
stop = "6s"
[[group.resource]]
type = "ocf"
agent = "heartbeat:pgsql"
promotable = true
[[group.resource]]
type = "heartbeat"
script = "ROOT/script"
arguments = ["r0"]
exclusive = false
[[group.resource]]
type = "filesystem"
device = "/srv/xbeat-sample/disk"
directory = "/srv/xbeat-sample/mounted"
fstype = "ext4"
options = "ro,noatime"
[[group.check]]
type = "exec"
run = ["/bin/false", "never"]
mode = "require"
scope = "every-node"
[[group.check]]
type = "https"
url = "https://127.0.0.1:9/ready"
expect = [200, 401]
scope = "every-node"
[[group.check]]
type = "unix"
path = "/srv/xbeat-sample/socket"
scope = "every-node"
[[group.check]]
type = "process"
name = "xbeat-sample"
scope = "every-node"
[[hook]]
on = ["group", "peer"]
run = ["ROOT/hook", "argument"]
[[program]]
run = ["/bin/sleep", "1000"]
[[fence]]
node = "beta"
agent = "ROOT/script"
parameters = { ip = "10.77.0.200" }
[[fence]]
node = "alpha"
agent = "ROOT/script"
level = 2
"#;

/// The samples of one release, as contents by file name.
type Samples = BTreeMap<String, String>;

/// Runs clusters of the binary that [`xbeat_binary`] finds, and writes the samples to a new directory.
pub fn record(directory: &Path) -> Result<()> {
    let mut samples = Samples::new();
    let mut frames = BTreeMap::new();
    with_majority(&mut samples, &mut frames)?;
    for pair in Pair::ALL {
        pair.record(&mut samples, &mut frames)?;
    }
    history::record(&mut samples)?;
    routed::record(&mut samples)?;
    databases::record(&mut samples)?;
    mariadb::record(&mut samples)?;
    samples.insert("heartbeats.hex".into(), lines(frames.values().map(|frame| hex(frame))));
    samples.insert("help.txt".into(), help(&[])?);
    samples.insert("problem-codes.txt".into(), stdout(&["explain"])?);
    fs::create_dir_all(directory)?;
    for (name, text) in &samples {
        let path = directory.join(name);
        ensure!(!path.exists(), "{} is there already: samples are never changed", path.display());
        fs::write(path, text)?;
    }
    Ok(())
}

fn stdout(arguments: &[&str]) -> Result<String> {
    let output = Command::new(xbeat_binary()?).args(arguments).output().context("cannot run xbeat")?;
    ensure!(output.status.success(), "xbeat {} has failed: {output:?}", arguments.join(" "));
    Ok(String::from_utf8(output.stdout)?)
}

/// Returns the `--help` of a command and of all its subcommands.
fn help(path: &[&str]) -> Result<String> {
    let command: Vec<&str> = path.iter().copied().chain(["--help"]).collect();
    let stdout = stdout(&command)?;
    let mut text = format!("$ xbeat {}\n{stdout}", command.join(" "));
    // Commands are indented by two spaces, in the sections before the options.
    let listed = stdout.split_once("\nOptions:\n").map_or("", |(sections, _)| sections);
    let entries = listed.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    for name in entries.filter(|name| name.starts_with(|c: char| c.is_ascii_lowercase()) && *name != "help") {
        text += &help(&[path, &[name]].concat())?;
    }
    Ok(text)
}

/// Records samples from two eligible nodes and a witness, with services and every operator command.
fn with_majority(samples: &mut Samples, frames: &mut BTreeMap<Vec<u8>, Vec<u8>>) -> Result<()> {
    let mut cluster = Cluster::new(Spec { initdead: Duration::from_secs(2), ..Spec::with_witness() })?;
    let root = cluster.scratch().root().to_owned();
    prepare(&root)?;
    let services = SERVICES.replace("ROOT", &root.display().to_string());
    for node in 0..cluster.spec().nodes {
        // The services belong to the first group, so they go before the sections that follow it.
        cluster.edit_config(node, |text| text.replacen("[control]", &format!("{services}[control]"), 1))?;
    }
    let directory = cluster.agent(0)?.directory().to_owned();
    samples.insert("xbeat.toml".into(), fs::read_to_string(cluster.agent(0)?.config_path())?);
    samples.insert("keys.toml".into(), cluster.keys().to_owned());
    samples.insert("token".into(), cluster.agent(0)?.cli(&["init", "--no-wait"])?);

    let executor = ExecutorGuard::start(cluster.agent(0)?, cluster.host(0)?, "heard")?;
    let executor_tap = Tap::listen(&directory.join("xbeat.executor"), &executor.socket)?;
    let control = directory.join("tap.sock");
    let control_tap = Tap::listen(&control, &directory.join("xbeat.sock"))?;
    let _executors = [1, 2].map(|node| cluster.agent(node).and_then(ExecutorGuard::for_agent));

    let handover = Handover::prepare(&mut cluster)?;
    let outcome = (|| {
        cluster.start()?;
        let socket = control.display().to_string();
        let cli = |args: &str| {
            let args: Vec<&str> = args.split(' ').chain(["--socket", &socket]).collect();
            cluster.agent(0)?.cli(&args)
        };
        clock::wait_for("the service to run", TIMEOUT, || {
            let status = cluster.agent(0)?.status()?;
            Ok((status["groups"][0]["services"]["state"] == "running").then_some(()))
        })?;
        make_late(&cluster, 1)?;
        cli("node add delta --id 9 --address ucast:eth0=10.77.0.99")?;
        cli("standby mail")?;
        cli("takeover mail")?;
        cli("cleanup web")?;
        samples.insert("status.json".into(), cli("status --json")?);
        handover.record(&cluster, samples, "carried")?;
        cli("maintenance on")?;
        for file in ["maintenance.toml", "voters.toml", "hosts.toml", "generation", "carried.taken"] {
            samples.insert(file.into(), fs::read_to_string(directory.join("state").join(file))?);
        }
        cli("maintenance off")?;
        cli("reload")?;
        cli("node remove delta")?;
        cli("events --json --lines 20").map(drop)
    })();
    if outcome.is_err() {
        cluster.print_logs();
    }
    outcome?;
    for node in 0..cluster.spec().nodes {
        cluster.agent_mut(node)?.stop(TIMEOUT)?;
    }
    for file in ["events.jsonl", "silences.json"] {
        samples.insert(file.into(), fs::read_to_string(directory.join("state").join(file))?);
    }
    for file in ["services", "hooks"] {
        samples.insert(format!("executor.{file}"), fs::read_to_string(executor.socket.with_extension(file))?);
    }
    samples.insert("executor-requests.jsonl".into(), lines(executor_tap.sent_by(Side::Client)));
    samples.insert("executor-reports.jsonl".into(), lines(executor_tap.sent_by(Side::Server)));
    samples.insert("control-requests.jsonl".into(), lines(control_tap.sent_by(Side::Client)));
    samples.insert("control-answers.jsonl".into(), lines(control_tap.sent_by(Side::Server)));
    samples.insert("hook.txt".into(), fs::read_to_string(root.join("hooked"))?);
    collect(&cluster, frames)
}

/// Stalls a node for longer than warntime and shorter than deadtime, so that the first node records a
/// heartbeat gap.
fn make_late(cluster: &Cluster, node: usize) -> Result<()> {
    let (events, from_ns) = (cluster.events(0)?, clock::now_ns());
    cluster.agent(node)?.signal(Signal::SIGSTOP)?;
    clock::pause(cluster.spec().deadtime * 2 / 3)?;
    cluster.agent(node)?.signal(Signal::SIGCONT)?;
    events.wait(from_ns, &[("event", "late")], TIMEOUT).map(drop)
}

/// Creates the scripts that the clusters use.
fn prepare(root: &Path) -> Result<()> {
    let program = |name: &str, text: &str| replace_binary(&root.join(name), text.as_bytes());
    program("script", SCRIPT)?;
    // The first event that the hook gets is the sample.
    program(
        "hook",
        "#!/bin/sh\n[ -e ${0%/*}/hooked ] || { env | grep ^XBEAT_ | sort; cat; } >${0%/*}/hooked\n",
    )
}

/// Adds a heartbeat of each kind that the nodes have sent. The kinds differ in state, flags, sections and length, and in whether maintenance is on.
fn collect(cluster: &Cluster, frames: &mut BTreeMap<Vec<u8>, Vec<u8>>) -> Result<()> {
    let names = Names::new(&cluster.spec().cluster, [GROUP]);
    for node in 0..cluster.spec().nodes {
        for frame in cluster.heartbeats(node, 0)? {
            let Some(bytes) = payload(&frame.bytes) else { continue };
            let length = u8::try_from(bytes.len() / 64)?;
            let beat = decode(&bytes[..bytes.len() - TAG_LEN], &names);
            let is_suspended = beat.is_ok_and(|beat| beat.maintenance.is_on());
            let kind =
                vec![bytes[at::STATE], bytes[at::FLAGS], bytes[at::SECTIONS], length, u8::from(is_suspended)];
            frames.entry(kind).or_insert_with(|| bytes.to_vec());
        }
    }
    Ok(())
}

/// A two-node cluster, by its tie-break. Each variant also has another kind of link, and other values in its
/// state.
#[derive(Clone, Copy, Debug)]
enum Pair {
    Always,
    Ping,
    Fence,
    Etcd,
}

impl Pair {
    const ALL: [Self; 4] = [Self::Always, Self::Ping, Self::Fence, Self::Etcd];

    const fn name(self) -> &'static str {
        match self {
            Self::Always => "always",
            Self::Ping => "ping",
            Self::Fence => "fence",
            Self::Etcd => "etcd",
        }
    }

    fn spec(self) -> Spec {
        let link = |cast, ipv6| vec![LinkSpec { cast, ipv6, ..LinkSpec::default() }];
        let (links, xdp) = match self {
            Self::Always => (link(Cast::Multicast, true), Xdp::Tcx),
            Self::Ping => (link(Cast::Broadcast, false), Xdp::Generic),
            Self::Fence => (link(Cast::Unicast, true), Xdp::Native),
            Self::Etcd => (link(Cast::Multicast, false), Xdp::Off),
        };
        Spec { links, xdp, policy: Policy::TwoNodeAlways, ..Spec::default() }
    }

    /// Returns the lines of `[quorum]`, and the sections that they need.
    fn sections(self, root: &Path) -> String {
        let ping =
            format!("[[ping]]\nname = \"client\"\ntargets = [\"{}\"]\n", Port { host: 2, bridge: 0 }.ipv4());
        let fence = |node| format!("[[fence]]\nnode = \"{node}\"\nagent = \"{}/script\"\n", root.display());
        let needed = match self {
            Self::Always => String::new(),
            Self::Ping => ping,
            Self::Fence => fence("alpha") + &fence("beta"),
            Self::Etcd => "[quorum.etcd]\nendpoints = [\"http://127.0.0.1:2379\"]\n".to_owned(),
        };
        format!("tie_break = \"{}\"\n{needed}", self.name())
    }

    fn record(self, samples: &mut Samples, frames: &mut BTreeMap<Vec<u8>, Vec<u8>>) -> Result<()> {
        let mut cluster = Cluster::new(self.spec())?;
        let root = cluster.scratch().root().to_owned();
        prepare(&root)?;
        for node in 0..2 {
            cluster
                .edit_config(node, |text| text.replace("tie_break = \"always\"\n", &self.sections(&root)))?;
        }
        let name = self.name();
        samples.insert(format!("{name}.toml"), fs::read_to_string(cluster.agent(0)?.config_path())?);
        let etcd = cluster.host(0)?.run(|| Ok(TcpListener::bind("127.0.0.1:2379")?))?;
        let (sender, requests) = channel();
        thread::spawn(move || serve_fake_etcd(&etcd, &sender));
        let _executors = [0, 1].map(|node| cluster.agent(node).and_then(ExecutorGuard::for_agent));
        let handover = Handover::prepare(&mut cluster)?;
        let outcome = (|| {
            if matches!(self, Self::Etcd) {
                // A node without its peer needs the etcd vote.
                cluster.start_agent(0)?;
                samples.insert("register.jsonl".into(), wait_for_write(&requests)?);
                cluster.start_agent(1)?;
                cluster.wait_healthy()?;
            } else {
                cluster.start()?;
            }
            handover.record(&cluster, samples, &format!("{name}.carried"))
        })();
        if outcome.is_err() {
            cluster.print_logs();
        }
        outcome?;
        collect(&cluster, frames)
    }
}

/// Waits for the first request that writes the key, and returns it.
fn wait_for_write(requests: &Receiver<Value>) -> Result<String> {
    let is_write = |request: &Value| request["compare"][0]["result"] == "EQUAL";
    let request = clock::wait_for("the agent to write to the etcd", TIMEOUT, || {
        Ok(requests.try_iter().find(is_write))
    })?;
    Ok(format!("{request}\n"))
}

/// Acts as an etcd whose key has never been written. It accepts every request.
fn serve_fake_etcd(listener: &TcpListener, requests: &Sender<Value>) {
    for stream in listener.incoming().flatten() {
        let requests = requests.clone();
        thread::spawn(move || {
            let mut reader = BufReader::new(stream);
            while let Some(request) = read_http(&mut reader) {
                let answer = json!({
                    "header": { "revision": "7" }, "succeeded": true, "responses": [{ "response_range": {} }]
                });
                let answer = answer.to_string();
                let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", answer.len());
                let _ = requests.send(request);
                if reader.get_mut().write_all((head + &answer).as_bytes()).is_err() {
                    return;
                }
            }
        });
    }
}

fn read_http(reader: &mut BufReader<TcpStream>) -> Option<Value> {
    let mut length = 0;
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).ok().filter(|length| *length > 0)?;
        let line = line.trim().to_lowercase();
        if line.is_empty() {
            break;
        }
        length = line.strip_prefix("content-length:").map_or(length, |text| text.trim().parse().unwrap_or(0));
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    serde_json::from_slice(&body).ok()
}
