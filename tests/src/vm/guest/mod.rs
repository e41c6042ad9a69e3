//! The guest's init: sets the machine up, and then executes the commands that arrive on the serial line.
//!
//! It never exits, because the kernel would panic. In a machine with a Debian disk, systemd becomes init, and
//! this program runs as a unit.

mod bond;
mod debian;
mod ipvs;
mod setup;
mod writer;
pub use debian::ROOT;
pub use setup::{ADDRESS, NAME};

use std::fs::{self, File, OpenOptions};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use aya::programs::{SchedClassifier, TcAttachType};
use nix::net::if_::if_nametoindex;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{Signal, kill};
use nix::sys::termios::{self, SetArg};
use nix::unistd::Pid;
use serde_json::{Value, json};

use self::writer::Writer;
use super::config::FILES;
use super::initramfs::{KEYS, OBJECTS};
use super::protocol::{COMMAND_PORT, GuestCommand, INTERFACE, ProbeStats, Reply, Request, TestResult};
use super::verifier;
use crate::lab::agent::Agent;
use crate::lab::agent::xbeat_binary;
use crate::lab::events::Events;
use crate::lab::netns::Netns;
use crate::lab::observer::{self, Answer, Observer, Protocol};
use crate::lab::upgrade::replace_binary;
use crate::lab::worker::Workers;
use crate::lab::{TIMEOUT, clock};

/// Number of final output lines of a test binary that are reported.
const TAIL_LINES: usize = 40;
/// Interval between two probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// Runs the guest.
pub fn run() -> ! {
    let is_init = std::process::id() == 1;
    let outcome = if is_init { setup::run() } else { Ok(()) }.and_then(|()| serve());
    eprintln!("XBEAT-VM: init has failed: {outcome:?}");
    // The host times out, and shows the message from the console log.
    loop {
        clock::sleep_until(u64::MAX / 2);
    }
}

/// State that persists between commands.
#[derive(Default)]
struct Guest {
    agent: Option<(Agent, Events)>,
    observer: Option<Observer>,
    sender: Option<Workers>,
    writer: Option<Writer>,
}

fn serve() -> Result<()> {
    let port = OpenOptions::new()
        .read(true)
        .write(true)
        .open(COMMAND_PORT)
        .context("no serial line for commands")?;
    // Raw mode: no echo, and no translation of line endings.
    let mut settings = termios::tcgetattr(&port)?;
    termios::cfmakeraw(&mut settings);
    termios::tcsetattr(&port, SetArg::TCSANOW, &settings)?;
    let mut replies = port.try_clone()?;
    let read = |path: &str| fs::read_to_string(path).map(|text| text.trim().to_owned());
    let release = read("/proc/sys/kernel/osrelease")?;
    let boot = read("/proc/sys/kernel/random/boot_id")?;
    eprintln!("XBEAT-VM: {release} is ready");
    send_reply(&mut replies, &Reply::Ready { release, boot })?;
    let mut guest = Guest::default();
    for line in BufReader::new(port).lines() {
        let line = line.context("the serial line failed")?;
        let Ok(Request { id, order: command }) = serde_json::from_str::<Request>(&line) else {
            eprintln!("XBEAT-VM: not a command: {line}");
            continue;
        };
        let reply = match guest.execute(command) {
            Ok(value) => Reply::Done { id, value },
            Err(error) => Reply::Failed { id, why: format!("{error:#}") },
        };
        send_reply(&mut replies, &reply)?;
    }
    anyhow::bail!("the serial line ended")
}

fn send_reply(port: &mut File, reply: &Reply) -> Result<()> {
    let mut line = serde_json::to_vec(reply)?;
    line.push(b'\n');
    port.write_all(&line).context("cannot answer")
}

impl Guest {
    fn execute(&mut self, command: GuestCommand) -> Result<Value> {
        match command {
            GuestCommand::Load => with_locked_memory(|| {
                Ok(serde_json::to_value(verifier::load_programs(&Path::new("/").join(OBJECTS[0]))?)?)
            }),
            GuestCommand::Test { binary, name, limit_s } => with_locked_memory(|| {
                Ok(serde_json::to_value(test(&binary, &name, Duration::from_secs(limit_s))?)?)
            }),
            GuestCommand::Start { config } => {
                // Drop the previous agent first, which kills it if it still runs.
                self.agent = None;
                self.agent = Some(start(&config)?);
                Ok(Value::Null)
            }
            GuestCommand::Status => self.agent()?.0.status(),
            GuestCommand::Log => Ok(json!(self.agent()?.0.log())),
            GuestCommand::Events { since_ns } => {
                Ok(self.agent()?.1.since(since_ns).into_iter().map(|event| event.value).collect())
            }
            GuestCommand::Now => Ok(json!(clock::now_ns())),
            GuestCommand::Stop => {
                self.agent.take().context("no agent runs")?.0.stop(TIMEOUT).map(|()| Value::Null)
            }
            // Dropping the agent kills it.
            GuestCommand::Kill => self.agent.take().context("no agent runs").map(|_| Value::Null),
            GuestCommand::Freeze { duration } => freeze(&self.agent()?.0, duration).map(|()| Value::Null),
            GuestCommand::Watch { mac, address, own } => {
                self.observer =
                    Some(Observer::start(&Netns::current()?, own, vec![mac], address, PROBE_INTERVAL)?);
                Ok(Value::Null)
            }
            GuestCommand::Watched => {
                Ok(json!(probe_stats(self.observer.as_ref().context("no observer runs")?)))
            }
            GuestCommand::SendDatagrams { from, to } => {
                self.sender = Some(start_sender(from, to)?);
                Ok(Value::Null)
            }
            GuestCommand::Bond { address, address_in_vlan } => {
                bond::create(address, address_in_vlan).map(|()| Value::Null)
            }
            GuestCommand::ActiveNic => Ok(json!(bond::active_nic()?)),
            GuestCommand::Quiet => {
                self.stop_traffic();
                Ok(Value::Null)
            }
            GuestCommand::Watchdog => Ok(json!(watchdog_state()?)),
            GuestCommand::Classifier { egress } => Ok(json!(classifier_hook(egress))),
            GuestCommand::Run { script, limit_s } => Ok(json!(shell(&script, limit_s)?)),
            GuestCommand::Exec { line } => Ok(json!(exec(&line)?)),
            GuestCommand::Output { line } => Ok(json!(combined_output(&line)?)),
            GuestCommand::Director => ipvs::balance().map(|()| Value::Null),
            GuestCommand::RealServer => ipvs::serve().map(|()| Value::Null),
            GuestCommand::Connect => Ok(json!(ipvs::connect())),
            GuestCommand::Read { path } => Ok(json!(fs::read_to_string(&path).with_context(|| path)?)),
            GuestCommand::Install { path } => {
                replace_binary(&xbeat_binary()?, &fs::read(path)?).map(|()| Value::Null)
            }
            GuestCommand::Write { psql } => {
                self.writer = Some(Writer::start(psql)?);
                Ok(Value::Null)
            }
            GuestCommand::Commits { known } => {
                Ok(serde_json::to_value(self.writer.as_ref().context("no writer runs")?.since(known))?)
            }
            GuestCommand::Panic => panic_kernel().map(|()| Value::Null),
        }
    }

    fn stop_traffic(&mut self) {
        self.observer = None;
        self.sender = None;
        self.writer = None;
    }

    fn agent(&self) -> Result<&(Agent, Events)> {
        self.agent.as_ref().context("no agent runs")
    }
}

/// Sends datagrams from `from` until the workers are dropped, as a service would whose agent is gone. The
/// gate must block them.
fn start_sender(from: Ipv4Addr, to: Ipv4Addr) -> Result<Workers> {
    let socket = UdpSocket::bind((from, 0)).with_context(|| format!("{from} is not on this machine"))?;
    let mut workers = Workers::default();
    workers.start("talk", 1, move |stop| {
        while !stop.is_set() {
            // A packet that the gate drops may cause an error.
            let _ = socket.send_to(&clock::now_ns().to_be_bytes(), (to, observer::PORT));
            clock::sleep_until(clock::now_ns() + clock::ns(PROBE_INTERVAL));
        }
    })?;
    Ok(workers)
}

/// Summarizes what the probed machine has sent from the virtual IP: ARP replies, and unsolicited datagrams.
fn probe_stats(observer: &Observer) -> ProbeStats {
    let answers_seen = observer.answers_since(0);
    let by_protocol =
        |protocol: Protocol| answers_seen.iter().filter(move |answer: &&Answer| answer.protocol == protocol);
    let last = |protocol: Protocol| by_protocol(protocol).next_back().map_or(0, |answer| answer.answered_ns);
    ProbeStats {
        requests: observer.request_count(0),
        answers: by_protocol(Protocol::Arp).count() as u64,
        last_answer_ns: last(Protocol::Arp),
        datagrams: by_protocol(Protocol::Udp).count() as u64,
        last_datagram_ns: last(Protocol::Udp),
    }
}

/// Starts the agent, and waits until it answers.
fn start(config: &str) -> Result<(Agent, Events)> {
    let netns = Netns::current()?;
    let mut agent =
        Agent::new("the agent", Path::new(FILES), config, &fs::read_to_string(Path::new("/").join(KEYS))?)?;
    agent.start(&netns)?;
    clock::wait_for("the agent's answer", TIMEOUT, || {
        let ended = agent.try_wait()?;
        ensure!(ended.is_none(), "the agent ended: {ended:?}: {}", agent.log().join(" / "));
        Ok(agent.status().ok())
    })?;
    let events = agent.events(&netns)?;
    Ok((agent, events))
}

/// Runs `work` without a memlock limit. Before Linux 5.11, maps count as locked memory, and the tests do not
/// raise the limit. The agent must raise its own, so it is started with the default.
fn with_locked_memory<T>(work: impl FnOnce() -> Result<T>) -> Result<T> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_MEMLOCK)?;
    setrlimit(Resource::RLIMIT_MEMLOCK, u64::MAX, u64::MAX)?;
    let outcome = work();
    setrlimit(Resource::RLIMIT_MEMLOCK, soft, hard)?;
    outcome
}

/// Returns `tcx` or `clsact`.
fn classifier_hook(egress: bool) -> &'static str {
    let attach = if egress { TcAttachType::Egress } else { TcAttachType::Ingress };
    // The query fails on kernels without TCX, where clsact is the only alternative.
    let query = |index| SchedClassifier::query_tcx(index, attach).ok();
    let programs = if_nametoindex(INTERFACE).ok().and_then(query).map_or(Vec::new(), |found| found.1);
    if programs.iter().any(|program| program.name().starts_with(b"xbeat_")) { "tcx" } else { "clsact" }
}

fn freeze(agent: &Agent, duration: Duration) -> Result<()> {
    let process = Pid::from_raw(i32::try_from(agent.pid()?)?);
    kill(process, Signal::SIGSTOP)?;
    thread::spawn(move || clock::pause(duration).map(|()| kill(process, Signal::SIGCONT)));
    Ok(())
}

fn watchdog_state() -> Result<String> {
    let state = fs::read_to_string("/sys/class/watchdog/watchdog0/state").context("no watchdog device")?;
    Ok(state.trim().to_owned())
}

fn panic_kernel() -> Result<()> {
    fs::write("/proc/sys/kernel/sysrq", "1")?;
    Ok(fs::write("/proc/sysrq-trigger", "c")?)
}

fn output(line: &str) -> Result<Output> {
    let mut words = line.split(' ');
    Ok(Command::new(words.next().unwrap_or_default()).args(words).env("PATH", "/bin:/").output()?)
}

fn combined_output(line: &str) -> Result<String> {
    let Output { stdout, stderr, .. } = output(line)?;
    Ok(String::from_utf8([stdout, stderr].concat())?)
}

fn exec(line: &str) -> Result<String> {
    let output = output(line)?;
    ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8(output.stdout)?)
}

/// Runs a script that must succeed. Returns its standard output.
fn shell(script: &str, limit_s: u64) -> Result<String> {
    let mut command = Command::new("timeout");
    let output = command.args([&limit_s.to_string(), "sh", "-ec", script]).stdin(Stdio::null()).output()?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    ensure!(output.status.success(), "{}: {} {}", output.status, text(&output.stdout), text(&output.stderr));
    Ok(text(&output.stdout))
}

fn test(binary: &str, name: &str, limit: Duration) -> Result<TestResult> {
    let output = format!("/tmp/{name}.out");
    let file = File::create(&output)?;
    let mut child = Command::new(format!("/tests/{binary}"))
        .args([&format!("{name}::"), "--test-threads=1"])
        .env("XBEAT_EBPF_OBJECT", format!("/{}", OBJECTS[0]))
        .env(crate::privileged::REQUIRE, "1")
        .env(super::protocol::STACKED_INTERFACES, "vlan bond")
        .stdin(Stdio::null())
        .stderr(file.try_clone()?)
        .stdout(file)
        .spawn()
        .with_context(|| format!("cannot start the test {name}"))?;
    let ended = clock::wait_for(name, limit, || Ok(child.try_wait()?));
    if ended.is_err() {
        child.kill()?;
        child.wait()?;
    }
    let text = fs::read_to_string(&output)?;
    let mut tail: Vec<String> = text.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect();
    tail.drain(..tail.len().saturating_sub(TAIL_LINES));
    if let Err(error) = &ended {
        tail.push(error.to_string());
    }
    Ok(TestResult { passed: ended.is_ok_and(|status| status.success()), tail })
}
