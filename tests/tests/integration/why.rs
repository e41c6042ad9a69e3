//! Injects faults, and checks how each is reported by `xbeat why`, `xbeat status` and the web page on every
//! node, and by a notification. All must agree, and the reported outage must match what clients saw. The test
//! prints the results as a table.

use std::fs;
use std::path::Path;
use std::process::{Child, Stdio};
use std::thread;
use std::time::Duration;

use agent_tests::lab::agent::xbeat_binary;
use agent_tests::lab::client::MEDIUM;
use agent_tests::lab::config::{self, PingSpec};
use agent_tests::lab::executor::ExecutorGuard;
use agent_tests::lab::faulty_programs::{self, clear_failure, inject_failure, kill_service, signal_service};
use agent_tests::lab::web_hook::{Behavior, Hook};
use agent_tests::lab::{Cluster, GROUP, Port, Spec, TIMEOUT, clock, dummy_service, scenario};
use anyhow::{Context as _, Result, anyhow, ensure};
use nix::sys::signal::Signal;
use serde_json::Value;

const ALPHA: usize = 0;
const BETA: usize = 1;
const GAMMA: usize = 2;
const PORT: Port = Port { host: ALPHA, bridge: 0 };
/// Each poll starts a process.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Tolerance for a reported outage, or a fifth of it if that is more. It is the interval of the group's
/// check.
const CLOSE_MS: f64 = 500.0;
/// A planned transition causes no notification if the outage is shorter than this, in milliseconds.
const NOTICEABLE: u64 = 1000;
/// Causes of planned transitions.
const PLANNED_CAUSES: [&str; 4] = ["standby", "takeover", "stopped", "rebooted"];
/// Time for which all cables are pulled.
const BLACKOUT: Duration = Duration::from_secs(5);
/// Time for which alpha's agent is not scheduled.
const STALL: Duration = Duration::from_millis(840);

/// For the notifications.
const TIME_SCALE: u32 = 3;
/// A notification is sent 3.3 s after a failover at that scale. The sender may not know a longer outage than
/// this by then, because the new holder's report takes time too.
const LONG_OUTAGE_MS: u64 = 2000;

type Act = fn(&mut Cluster) -> Result<()>;

/// A fault of alpha, the holder, and its repair.
struct Fault {
    name: &'static str,
    inject: Act,
    /// The cause that the other nodes report during the fault.
    seen: &'static str,
    repair: Act,
    /// The cause that all nodes report after the repair.
    known: &'static str,
    /// Whether the group goes to beta.
    fails_over: bool,
}

const fn fault(
    name: &'static str,
    inject: Act,
    seen: &'static str,
    repair: Act,
    known: &'static str,
) -> Fault {
    Fault { name, inject, seen, repair, known, fails_over: true }
}

/// The group stays on alpha.
const fn interruption(name: &'static str, inject: Act, cause: &'static str, repair: Act) -> Fault {
    Fault { name, inject, seen: cause, repair, known: cause, fails_over: false }
}

/// Commands, services and checks.
const FAILURES: [Fault; 6] = [
    fault(
        "an operator runs `standby` on it",
        |cluster| run(cluster, ALPHA, &["standby", GROUP]),
        "standby",
        undo_override,
        "standby",
    ),
    fault(
        "an operator runs `takeover` on beta",
        |cluster| run(cluster, BETA, &["takeover", GROUP]),
        "takeover",
        undo_override,
        "takeover",
    ),
    fault("its service dies three times", kill_thrice, "failed", clean_up, "failed"),
    fault("its service dies, and does not start", break_service, "failed", fix_service, "failed"),
    fault(
        "it does not reach a ping group",
        |cluster| cluster.network().filter(&PINGS),
        "connectivity",
        clear_filter,
        "connectivity",
    ),
    fault("its health check fails", break_check, "failed", fix_check, "failed"),
];

/// Faults that end before a failover.
const INTERRUPTIONS: [Fault; 3] = [
    interruption("its service dies, and starts slowly", die_slowly, "failed", start_quickly),
    interruption("its service hangs", hang, "failed", clean_up),
    interruption("all cables are pulled for 5 s", pull_all, "interface", nothing),
];

const MACHINE_FAULTS: [Fault; 6] = [
    fault("its agent is not scheduled for 840 ms", stall, "stalled", nothing, "stalled"),
    fault("it stalls, and beta starts slowly", stall_with_slow_beta, "stalled", speed_up_beta, "stalled"),
    fault(
        "its agent is killed, and started",
        |cluster| cluster.kill_agent(ALPHA),
        "silent",
        start,
        "crashed",
    ),
    fault("it loses power, and boots", |cluster| cluster.kill_agent(ALPHA), "silent", boot, "reset"),
    fault("its agent is stopped, and started", stop, "stopped", start, "stopped"),
    fault("it is rebooted", stop, "stopped", boot, "rebooted"),
];

/// The faults that drop the carrier come last, because a lost carrier counts for a second.
const NETWORK_FAULTS: [Fault; 5] = [
    fault(
        "its switch drops all heartbeats",
        |cluster| cluster.network().filter(&IN_AND_OUT),
        "silent",
        clear_filter,
        "link",
    ),
    fault(
        "its heartbeats are lost",
        |cluster| cluster.network().filter(&IN_AND_OUT[..1]),
        "silent",
        clear_filter,
        "unheard",
    ),
    fault(
        "it receives no heartbeats",
        |cluster| cluster.network().filter(&IN_AND_OUT[1..]),
        "link",
        clear_filter,
        "link",
    ),
    fault(
        "its cable is pulled",
        |cluster| cluster.network().cut(PORT),
        "silent",
        |cluster| cluster.network().heal(PORT),
        "interface",
    ),
    fault(
        "its interface is set down",
        |cluster| set(cluster, "down"),
        "silent",
        |cluster| set(cluster, "up"),
        "interface",
    ),
];

/// An exclusive group waits for `confirm-down`.
const CONFIRMED_DOWN: [Fault; 1] =
    [fault("it dies, and an operator runs `confirm-down`", die_and_confirm, "off", nothing, "off")];

/// Actions that cause no transition. Each returns once it has taken effect.
const HARMLESS: [(&str, Act); 4] = [
    ("xbeat restart", |cluster| run(cluster, ALPHA, &["restart"])),
    ("xbeat reload", |cluster| run(cluster, ALPHA, &["reload"])),
    ("maintenance, on and off", |cluster| {
        run(cluster, BETA, &["maintenance", "on"])?;
        run(cluster, BETA, &["maintenance", "off"])
    }),
    ("the cable of beta is pulled", |cluster| {
        let port = Port { host: BETA, bridge: 0 };
        cluster.network().cut(port)?;
        cluster.wait_state(GAMMA, BETA, "dead", TIMEOUT)?;
        cluster.network().heal(port)?;
        cluster.wait_state(GAMMA, BETA, "up", TIMEOUT)
    }),
];

/// Rules that drop what alpha sends, and what it should receive.
const IN_AND_OUT: [&str; 2] = ["iifname p0-0 drop", "oifname p0-0 drop"];
const PINGS: [&str; 1] = ["iifname p0-0 ip protocol icmp drop"];

/// A service that is restarted twice in place, and a check on every node.
const SERVICES: &str = r#"restarts = "2 in 5min"
[[group.resource]]
type = "lsb"
service = "HERE/sleeper"
exclusive = EXCLUSIVE
[[group.check]]
type = "http"
url = "http://127.0.0.1:7080/"
interval = "500ms"
timeout = "500ms"
[[group.check]]
type = "exec"
name = "page"
run = "HERE/check"
scope = "every-node"
interval = "200ms"
timeout = "5s"
"#;

/// The service: it answers the client at the virtual IP with its node's index, and the check.
const SERVER: &str = r"import fcntl, select, socket
IP_FREEBIND = 15
SIOCGIFADDR = 0x8915
clients = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
node = fcntl.ioctl(clients, SIOCGIFADDR, b'eth0'.ljust(40, b'\0'))[23] - 1
clients.setsockopt(socket.SOL_IP, IP_FREEBIND, 1)
clients.bind(('10.77.0.100', 7007))
checks = socket.create_server(('127.0.0.1', 7080))
while True:
    for ready in select.select([clients, checks], [], [])[0]:
        try:
            if ready is clients:
                probe, client = clients.recvfrom(64)
                clients.sendto(probe + bytes([node]), client)
            else:
                check, _ = checks.accept()
                check.recv(1000)
                check.sendall(b'HTTP/1.0 204 No Content\r\n\r\n')
                check.close()
        except OSError:
            pass
";
/// Prints what the page shows.
const FETCH_STATE: &str =
    "import urllib.request as it; print(it.urlopen('http://127.0.0.1:9695/state').read().decode())";

/// Each kind of faults has a cluster of its own, and all run at once, since they mostly wait.
#[test]
fn every_node_reports_the_cause_of_a_transition() -> Result<()> {
    let series: [(bool, Act); 5] = [
        (false, |cluster| {
            all(cluster, &FAILURES)?;
            expect_failback(cluster)
        }),
        (false, |cluster| all(cluster, &INTERRUPTIONS)),
        (false, |cluster| all(cluster, &MACHINE_FAULTS)),
        (false, |cluster| all(cluster, &NETWORK_FAULTS)),
        (true, |cluster| all(cluster, &CONFIRMED_DOWN)),
    ];
    thread::scope(|scope| {
        let running = series.map(|(is_exclusive, happens)| scope.spawn(move || begin(is_exclusive, happens)));
        let ended =
            running.map(|thread| thread.join().map_err(|_| anyhow!("a series has panicked")).flatten());
        let errors: Vec<String> =
            ended.into_iter().filter_map(|result| result.err().map(|error| format!("{error:#}"))).collect();
        ensure!(errors.is_empty(), "{}", errors.join("\n"));
        Ok(())
    })
}

fn begin(is_exclusive: bool, happens: Act) -> Result<()> {
    let spec = Spec {
        reachtime: Duration::from_millis(200),
        pings: vec![PingSpec { bridge: 0, ipv6: false, deadtime: Duration::from_millis(500) }],
        monitored: false,
        probe_interval: MEDIUM,
        time_scale: TIME_SCALE,
        // Shorter than `STALL`, and than the time for which a lost carrier counts.
        deadtime: Duration::from_millis(400),
        ..Spec::with_witness()
    };
    scenario(spec, |cluster| {
        faulty_programs::install(cluster)?;
        let root = cluster.scratch().root().to_owned();
        fs::write(root.join("server.py"), SERVER)?;
        let serves = format!("python3 {}/server.py", root.display());
        let script = fs::read_to_string(root.join("sleeper"))?.replace("sleep 10000", &serves);
        fs::write(root.join("sleeper"), script)?;
        let _executors =
            (0..3).map(|node| ExecutorGuard::for_agent(cluster.agent(node)?)).collect::<Result<Vec<_>>>()?;
        let services = SERVICES
            .replace("HERE", &cluster.scratch().root().display().to_string())
            .replace("EXCLUSIVE", &is_exclusive.to_string());
        let (lines, tables) = services.split_once('\n').context("no line of the group")?;
        for node in 0..3 {
            cluster.edit_config(node, |text| {
                text.replace("auto_failback = false", &format!("auto_failback = true\n{lines}"))
                    .replace("[control]", &format!("{tables}[control]"))
            })?;
        }
        cluster.start()?;
        happens(cluster)
    })
}

/// Runs alone, because other clusters would starve a restarting agent of CPU time.
#[test]
fn harmless_actions_are_not_reported_as_transitions() -> Result<()> {
    begin(false, |cluster| {
        for (name, happens) in HARMLESS {
            wait_for_alpha(cluster)?;
            // After the start, the group may have failed back from beta to alpha, and that may be reported
            // late.
            let known = |cluster: &Cluster| -> Result<_> {
                Ok((last_of_alpha(cluster, BETA)?, last_of_alpha(cluster, GAMMA)?))
            };
            let before = known(cluster)?;
            happens(cluster).context(name)?;
            wait_for_alpha(cluster)?;
            ensure!(known(cluster)? == before, "{name}: {:#?}", known(cluster)?);
            println!("{name:<45} (no transition)");
        }
        Ok(())
    })
}

fn all(cluster: &mut Cluster, faults: &[Fault]) -> Result<()> {
    let _pages = (0..3).map(|node| page(cluster, node)).collect::<Result<Vec<_>>>()?;
    let hook = Hook::start(cluster, 8080, Behavior::Accept)?;
    for (index, fault) in faults.iter().enumerate() {
        wait_for_alpha(cluster)?;
        let _notifiers =
            (0..3).map(|node| start_notifier(cluster, node, index, &hook)).collect::<Result<Vec<_>>>()?;
        show(cluster, fault, &hook).context(fault.name)?;
    }
    Ok(())
}

/// A child process that is killed on drop.
struct Program(Child);

impl Drop for Program {
    fn drop(&mut self) {
        // The process may have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn spawn_sidecar(cluster: &Cluster, node: usize, command: &str, config: &Path) -> Result<Program> {
    let mut program = cluster.host(node)?.command(xbeat_binary()?);
    program.env(config::TIME_SCALE, cluster.spec().time_scale()?.to_string());
    program.args([command, "--config"]).arg(config).stdin(Stdio::null()).stdout(Stdio::null());
    Ok(Program(program.stderr(Stdio::null()).spawn()?))
}

fn page(cluster: &Cluster, node: usize) -> Result<Program> {
    spawn_sidecar(cluster, node, "web", &cluster.agent(node)?.config_path())
}

/// Starts a fresh `xbeat notice`. One that knew the earlier faults would delay the next notification.
fn start_notifier(cluster: &Cluster, node: usize, index: usize, hook: &Hook) -> Result<Program> {
    let agent = cluster.agent(node)?;
    let directory = agent.directory().join(format!("notice{index}"));
    fs::create_dir(&directory)?;
    let state = format!("state_dir = \"{}/state\"", agent.directory().display());
    let own = format!("state_dir = \"{}\"", directory.display());
    let text = fs::read_to_string(agent.config_path())?.replace(&state, &own);
    let config = directory.join("xbeat.toml");
    fs::write(&config, format!("{text}\n[[notice]]\nurl = \"{}\"\n", hook.url))?;
    spawn_sidecar(cluster, node, "notice", &config)
}

/// What is reported about a fault.
struct Report {
    why: String,
    outage_ms: u64,
}

fn show(cluster: &mut Cluster, fault: &Fault, hook: &Hook) -> Result<()> {
    let before = (0..3).map(|node| last_of_alpha(cluster, node)).collect::<Result<Vec<_>>>()?;
    // The nodes soon agree, and an agent that has just started does not answer yet.
    let agreed = |cluster: &Cluster, nodes: &[usize], cause: &str| -> Result<Report> {
        let mut transitions = Vec::new();
        let found =
            clock::wait_every(POLL_INTERVAL, &format!("all nodes to report {cause}"), TIMEOUT, || {
                transitions = nodes.iter().filter_map(|node| last_of_alpha(cluster, *node).ok()).collect();
                let matches = |(transition, node): (&Value, &usize)| {
                    let stays = transition["to"] == "alpha";
                    transition["at"] != before[*node]["at"]
                        && transition["cause"] == cause
                        && stays != fault.fails_over
                };
                let all_agree = transitions.iter().all(|transition| {
                    ["why", "outage_ms"].iter().all(|key| transition[key] == transitions[0][key])
                });
                let all_match = transitions.len() == nodes.len()
                    && transitions.iter().zip(nodes).all(matches)
                    && all_agree;
                Ok(transitions.first().filter(|_| all_match).and_then(|transition| {
                    Some(Report {
                        why: transition["why"].as_str()?.to_owned(),
                        outage_ms: transition["outage_ms"].as_u64()?,
                    })
                }))
            });
        found.with_context(|| format!("{transitions:#?}"))
    };
    let notified = hook.received().len();
    let from_ns = clock::now_ns();
    (fault.inject)(cluster)?;
    let alive: &[usize] = if fault.fails_over { &[BETA, GAMMA] } else { &[ALPHA, BETA, GAMMA] };
    let seen = agreed(cluster, alive, fault.seen)?;
    clock::wait_every(POLL_INTERVAL, "an answer", TIMEOUT, || {
        Ok(cluster.client().newest_answer(Duration::from_millis(100)))
    })?;
    let gap_ms = waited_ms(cluster, from_ns - 100_000_000);
    let notification = if PLANNED_CAUSES.contains(&fault.seen) && seen.outage_ms <= NOTICEABLE {
        "none".to_owned()
    } else {
        let notifications = hook.wait(notified + 1)?;
        // The old holder's own report replaces the others' estimates, before or after the notification. It
        // reaches them with later heartbeats, so the old holder can send a figure that they do not show yet.
        let notification = &notifications[notified];
        expect_notified(notification, &seen).or_else(|mismatch| {
            clock::wait_every(POLL_INTERVAL, "the nodes to show the notified outage", TIMEOUT, || {
                Ok(expect_notified(notification, &agreed(cluster, alive, fault.seen)?).ok())
            })
            .context(mismatch)
        })?
    };
    let status = in_status(cluster, alive)?;
    (fault.repair)(cluster)?;
    let running: Vec<usize> =
        (0..3).filter(|node| cluster.agent(*node).is_ok_and(|agent| agent.pid().is_ok())).collect();
    let known = agreed(cluster, &running, fault.known)?;
    running.iter().try_for_each(|node| is_on_the_page(cluster, *node, &known))?;
    // Print a single line, because other threads print too.
    let (name, ms, why) = (fault.name, known.outage_ms, &known.why);
    println!("| {name} | {gap_ms:.0} ms | {ms} ms | {why} | {notification} | {status} |");
    let allowed = CLOSE_MS.max(gap_ms / 5.0);
    for report in [&seen, &known] {
        ensure!((report.outage_ms as f64 - gap_ms).abs() <= allowed, "{} ms, not {gap_ms}", report.outage_ms);
    }
    Ok(())
}

/// Returns the client's longest wait until beta's first answer, after which a failback may follow. A late answer
/// was held in a queue or by a hung service, and does not count.
fn waited_ms(cluster: &Cluster, from_ns: u64) -> f64 {
    const LATE: Duration = Duration::from_millis(200);
    let answers = cluster.client().answers_since(from_ns).into_iter();
    let in_time = answers.filter(|answer| answer.answered_ns - answer.sent_ns < clock::ns(LATE));
    let answers: Vec<_> = in_time.skip_while(|answer| usize::from(answer.node) != ALPHA).collect();
    let on_alpha = answers.windows(2).take_while(|pair| usize::from(pair[0].node) == ALPHA);
    on_alpha.map(|pair| clock::ms_between(pair[0].sent_ns, pair[1].sent_ns)).fold(0.0, f64::max)
}

/// Compares a notification with what the nodes report. Returns its subject.
fn expect_notified(notification: &Value, seen: &Report) -> Result<String> {
    let moves = notification["moves"].as_array().context("no transitions")?;
    let is_listed = moves.iter().any(|transition| {
        // After a stall, alpha is back in time to send the notification, and has not measured the outage.
        let awaits_report = transition["cause"] == "stalled" && seen.outage_ms > LONG_OUTAGE_MS;
        // On a busy machine, the service may still be starting.
        let is_down = notification["subject"].as_str().is_some_and(|subject| subject.contains("NOT SERVED"));
        let was_sent_earlier = (awaits_report || is_down) && transition["outage_ms"].is_null();
        transition["why"] == seen.why && (transition["outage_ms"] == seen.outage_ms || was_sent_earlier)
    });
    ensure!(is_listed, "{} after {} ms: {notification:#}", seen.why, seen.outage_ms);
    Ok(notification["subject"].as_str().context("no subject")?.to_owned())
}

/// Returns the verdict of `xbeat status` on these nodes, once it shows the same last transition as
/// `xbeat why`.
fn in_status(cluster: &Cluster, nodes: &[usize]) -> Result<String> {
    let mut verdicts = Vec::new();
    for node in nodes {
        let agent = cluster.agent(*node)?;
        clock::wait_every(POLL_INTERVAL, "`status` to agree with `why`", TIMEOUT, || {
            let last = moves(cluster, *node)?.into_iter().next().unwrap_or_default();
            let shown = &agent.status()?["groups"][0]["last_move"];
            Ok(["why", "outage_ms", "to"].iter().all(|key| shown[key] == last[key]).then_some(()))
        })?;
        let status = agent.cli(&["status"])?;
        let verdict = status.lines().next().and_then(|line| line.split_once(": ")).context("no verdict")?.1;
        verdicts.push(format!("{}: {verdict}", cluster.name(*node)));
    }
    Ok(verdicts.join("; "))
}

fn is_on_the_page(cluster: &Cluster, node: usize, report: &Report) -> Result<()> {
    let Report { why, outage_ms } = report;
    let outage =
        if *outage_ms < 10_000 { format!("{outage_ms} ms") } else { format!("{} s", outage_ms / 1000) };
    let mut page = Value::Null;
    let found =
        clock::wait_every(POLL_INTERVAL, &format!("the page of {}", cluster.name(node)), TIMEOUT, || {
            let output = cluster.host(node)?.command("python3").args(["-c", FETCH_STATE]).output()?;
            page = serde_json::from_slice::<Value>(&output.stdout).unwrap_or_default()["view"].take();
            let moves = page["moves"].as_array().into_iter().flatten();
            Ok(moves
                .into_iter()
                .any(|transition| transition["why"] == *why && transition["outage"] == outage)
                .then_some(()))
        });
    found.with_context(|| format!("{why}, {outage}: {:#}", page["moves"]))
}

/// Checks that the group fails back to alpha after a fault.
fn expect_failback(cluster: &mut Cluster) -> Result<()> {
    wait_for_alpha(cluster)?;
    for node in [BETA, GAMMA] {
        // The witness sees the move before beta's heartbeats have brought it the cause.
        let last = clock::wait_every(POLL_INTERVAL, "the cause of the failback", TIMEOUT, || {
            let last = moves(cluster, node)?.into_iter().find(|transition| transition["from"] == "beta");
            let last = last.context("the group never failed back")?;
            Ok((last["cause"] != "unknown").then_some(last))
        })?;
        ensure!(last["cause"] == "failback" && last["to"] == "alpha", "{}: {last}", cluster.name(node));
        println!("{:<45} {}", "it has recovered", last["why"]);
    }
    Ok(())
}

/// Returns the group's transitions, newest first.
fn moves(cluster: &Cluster, node: usize) -> Result<Vec<Value>> {
    let text = cluster.agent(node)?.cli(&["why", GROUP, "--json"])?;
    text.lines().map(|line| serde_json::from_str(line).context("no JSON")).collect()
}

/// Returns the last transition away from alpha, or `null`.
fn last_of_alpha(cluster: &Cluster, node: usize) -> Result<Value> {
    let mut moves = moves(cluster, node)?.into_iter();
    Ok(moves.find(|transition| transition["from"] == "alpha").unwrap_or_default())
}

fn die_slowly(cluster: &mut Cluster) -> Result<()> {
    inject_failure(cluster, ALPHA, "sleeper", "slow", "")?;
    ensure!(kill_service(cluster, ALPHA)?, "the service did not run");
    Ok(())
}

fn start_quickly(cluster: &mut Cluster) -> Result<()> {
    clear_failure(cluster, ALPHA, "sleeper", "slow")?;
    clean_up(cluster)
}

fn hang(cluster: &mut Cluster) -> Result<()> {
    ensure!(signal_service(cluster, ALPHA, Signal::SIGSTOP)?, "the service did not run");
    Ok(())
}

fn pull_all(cluster: &mut Cluster) -> Result<()> {
    let port = |host| Port { host, bridge: 0 };
    (0..3).try_for_each(|host| cluster.network().cut(port(host)))?;
    clock::pause(BLACKOUT)?;
    // The group goes to the node that reaches gamma first.
    [ALPHA, GAMMA].into_iter().try_for_each(|host| cluster.network().heal(port(host)))?;
    clock::wait_for("alpha to have the group again", TIMEOUT, || {
        Ok((cluster.agent(ALPHA)?.status()?["groups"][0]["owner"] == "alpha").then_some(()))
    })?;
    cluster.network().heal(port(BETA))
}

/// Alpha comes first in `prefer`, so that the group fails back automatically.
fn wait_for_alpha(cluster: &mut Cluster) -> Result<()> {
    clock::wait_every(POLL_INTERVAL, "alpha to have the group", TIMEOUT, || {
        let is_whole = cluster.holder_if_healthy().is_ok_and(|owner| owner == ALPHA);
        let serves = is_whole && cluster.agent(ALPHA)?.status()?["groups"][0]["state"] == "serving";
        Ok(serves.then_some(()))
    })
}

fn nothing(_: &mut Cluster) -> Result<()> {
    Ok(())
}

fn run(cluster: &Cluster, node: usize, command: &[&str]) -> Result<()> {
    cluster.agent(node)?.cli(command).map(drop)
}

/// Undoes `standby` or `takeover`.
fn undo_override(cluster: &mut Cluster) -> Result<()> {
    run(cluster, ALPHA, &["takeover", GROUP])
}

/// Kills the service each time that it runs again.
fn kill_thrice(cluster: &mut Cluster) -> Result<()> {
    let failures = |services: &Value| services["list"][0]["failures"].as_u64();
    let before =
        failures(&cluster.agent(ALPHA)?.status()?["groups"][0]["services"]).context("no failures")?;
    for failed in before..before + 3 {
        dummy_service::wait(cluster, ALPHA, "the service to run", |services| {
            services["state"] == "running" && failures(services) == Some(failed)
        })?;
        ensure!(kill_service(cluster, ALPHA)?, "the service did not run");
    }
    Ok(())
}

fn break_service(cluster: &mut Cluster) -> Result<()> {
    inject_failure(cluster, ALPHA, "sleeper", "start", "sleeper.conf: no such file")?;
    ensure!(kill_service(cluster, ALPHA)?, "the service did not run");
    Ok(())
}

fn fix_service(cluster: &mut Cluster) -> Result<()> {
    clear_failure(cluster, ALPHA, "sleeper", "start")?;
    clean_up(cluster)
}

fn break_check(cluster: &mut Cluster) -> Result<()> {
    inject_failure(cluster, ALPHA, "check", "fails", "504 Gateway Timeout")
}

fn fix_check(cluster: &mut Cluster) -> Result<()> {
    clear_failure(cluster, ALPHA, "check", "fails")
}

fn clean_up(cluster: &mut Cluster) -> Result<()> {
    run(cluster, ALPHA, &["cleanup", GROUP])
}

fn die_and_confirm(cluster: &mut Cluster) -> Result<()> {
    cluster.kill_agent(ALPHA)?;
    clock::wait_every(POLL_INTERVAL, "beta to wait for alpha to be fenced", TIMEOUT, || {
        Ok(run(cluster, BETA, &["confirm-down", "alpha", "--powered-off"]).ok())
    })
}

fn stall(cluster: &mut Cluster) -> Result<()> {
    cluster.agent(ALPHA)?.signal(Signal::SIGSTOP)?;
    clock::pause(STALL)?;
    cluster.agent(ALPHA)?.signal(Signal::SIGCONT)
}

/// Alpha requests the failback before beta's service has started, which takes longer than `reachtime`.
fn stall_with_slow_beta(cluster: &mut Cluster) -> Result<()> {
    inject_failure(cluster, BETA, "sleeper", "slow", "")?;
    stall(cluster)
}

fn speed_up_beta(cluster: &mut Cluster) -> Result<()> {
    clear_failure(cluster, BETA, "sleeper", "slow")
}

fn stop(cluster: &mut Cluster) -> Result<()> {
    cluster.agent_mut(ALPHA)?.stop(TIMEOUT)
}

fn start(cluster: &mut Cluster) -> Result<()> {
    cluster.start_agent(ALPHA)
}

/// Starts the agent as after a reboot, with a different boot id than the last one.
fn boot(cluster: &mut Cluster) -> Result<()> {
    let file = cluster.agent(ALPHA)?.directory().join("state/events.jsonl");
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    let text = fs::read_to_string(&file)?;
    ensure!(text.contains(boot.trim()), "the events do not name the boot");
    fs::write(&file, text.replace(boot.trim(), "another"))?;
    start(cluster)
}

fn set(cluster: &Cluster, state: &str) -> Result<()> {
    cluster.host(ALPHA)?.ip(&format!("link set eth0 {state}\n"))
}

fn clear_filter(cluster: &mut Cluster) -> Result<()> {
    cluster.network().filter(&[])
}

/// Covers two nodes with a split brain during a partition, and two of which one fences the other.
#[test]
fn two_nodes_report_whether_both_were_alive() -> Result<()> {
    scenario(Spec { monitored: false, ..Spec::default() }, |cluster| {
        let holder = cluster.start()?;
        let other = cluster.other(holder);
        cluster.network().filter(&IN_AND_OUT)?;
        let newest = |cluster: &Cluster, node, cause: &str| {
            clock::wait_every(POLL_INTERVAL, cause, TIMEOUT, || {
                Ok(moves(cluster, node)?.into_iter().next().filter(|transition| transition["cause"] == cause))
            })
        };
        newest(cluster, other, "silent")?;
        cluster.network().filter(&[])?;
        let expected = format!(
            "the link between {} and {} failed: both nodes were up",
            cluster.name(holder),
            cluster.name(other)
        );
        for node in [holder, other] {
            let why = newest(cluster, node, "link")?["why"].clone();
            ensure!(why == expected, "{}: {why}", cluster.name(node));
        }
        println!("the link between two nodes is cut         {expected}");
        Ok(())
    })?;
    scenario(Spec { monitored: false, ..Spec::default() }, |cluster| {
        faulty_programs::install(cluster)?;
        let _executors =
            (0..2).map(|node| ExecutorGuard::for_agent(cluster.agent(node)?)).collect::<Result<Vec<_>>>()?;
        let root = cluster.scratch().root().display().to_string();
        let fence = |node| format!("[[fence]]\nnode = \"{node}\"\nagent = \"{root}/device\"\n");
        let fences = fence("alpha") + &fence("beta") + "[control]";
        for node in 0..2 {
            cluster.edit_config(node, |text| {
                text.replace("tie_break = \"always\"", "tie_break = \"fence\"").replace("[control]", &fences)
            })?;
        }
        let holder = cluster.start()?;
        let other = cluster.other(holder);
        cluster.kill_agent(holder)?;
        let last = clock::wait_every(POLL_INTERVAL, "the other node to be fenced", TIMEOUT, || {
            Ok(moves(cluster, other)?.into_iter().next().filter(|transition| transition["cause"] == "off"))
        })?;
        println!("it is fenced by a device                  {}", last["why"]);
        Ok(())
    })
}

#[test]
fn a_holder_reports_that_its_voters_were_stopped() -> Result<()> {
    scenario(Spec { monitored: false, ..Spec::with_witness() }, |cluster| {
        cluster.start_on(ALPHA)?;
        for node in [GAMMA, BETA] {
            cluster.agent_mut(node)?.stop(TIMEOUT)?;
            clock::pause(cluster.spec().deadtime * 2)?;
        }
        let is_lapse = |transition: &Value| transition["cause"] == "link";
        let lapse = clock::wait_every(POLL_INTERVAL, "the lease to lapse", TIMEOUT, || {
            Ok(moves(cluster, ALPHA)?.into_iter().find(is_lapse))
        })?;
        assert_eq!(lapse["why"], "alpha lost quorum: gamma was stopped, then beta was stopped");
        Ok(())
    })
}
