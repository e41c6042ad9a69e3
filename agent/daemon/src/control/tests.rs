//! Tests of the control thread. Each test simulates the realtime threads through their channels, and connects
//! real clients.

use std::assert_matches;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use agent_api::event::EventKind;
use agent_api::executor::protocol::{Commits, Replication, ReplicationRole};
use agent_api::states::AddressChange;
use agent_common::maps::{COUNTERS, Counter, Direction, LastRejected};
use agent_common::{GroupId, NodeId, Reject};
use agent_config::keys::Keyring;
use agent_config::services::{HookSettings, OnNodes};
use agent_config::settings::Settings;
use agent_core::config::GateKind;
use agent_core::{AddressRef, GroupState, GroupView, Instant};
use agent_kernel::clock;
use agent_kernel::waker::Waker;
use agent_kernel::xdp::counters::KernelView;

use super::*;
use crate::channels::executor::ForwardError;
use crate::channels::queue::queue;
use crate::channels::thread_events::Occurrence;
use crate::handover::process::{Invocation, Process};

mod compare;
mod databases;
pub(crate) mod golden;
mod problems;

struct FakeKernel;

impl KernelView for FakeKernel {
    fn counters(&self) -> [u64; COUNTERS] {
        let mut counters = [0; COUNTERS];
        counters[Reject::Digest.index()] = 7;
        counters[Counter::Accepted.index()] = 1000;
        counters
    }

    fn last_refused(&self, reason: Reject) -> Option<LastRejected> {
        let sender = std::net::IpAddr::from([10, 0, 0, 2]).into();
        (reason == Reject::Digest).then_some(LastRejected { stamp_ns: 2_000_000_000, sender })
    }

    fn gate_drops(&self, index: u32, direction: Direction) -> u64 {
        u64::from(index == 0 && direction == Direction::Ingress) * 5
    }

    fn set_keys(&mut self, _keys: &Keyring) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the state of a newly started agent with these settings.
fn agent_info(settings: Settings, directory: &Path) -> AgentInfo {
    let config = directory.join("xbeat.toml");
    let invocation = Invocation { config, socket: None, log_refused: false, binary: "/nowhere/xbeat".into() };
    let peers: Vec<_> = settings.known_nodes().map(|(id, _)| id).filter(|id| *id != settings.me).collect();
    let mut agent = AgentInfo::new(
        Arc::new(settings),
        Box::new(FakeKernel),
        GateKind::Kernel,
        Process::new(invocation, Instant(1)),
    );
    for peer in peers {
        agent.reports.exchange.set_report(peer, Some(agent_core::reports::NodeReport::default()));
    }
    agent
}

/// A running control thread, with the other threads' ends of its channels.
struct Agent {
    directory: tempfile::TempDir,
    settings: Arc<Settings>,
    stats: Arc<crate::channels::stats::Stats>,
    thread_events: Sender<ThreadEvent>,
    commands: Receiver<Command>,
    commands_ready: Waker,
    /// The services thread's end of the request queue.
    requests_out: Receiver<ExecutorRequest>,
    services: triple_buffer::Input<ExecutorView>,
    rt_exited: Waker,
    signals: mpsc::Sender<SignalAction>,
    thread: JoinHandle<io::Result<()>>,
}

impl Agent {
    fn start() -> Self {
        Self::with_settings(|_| ())
    }

    /// Starts with modified settings.
    fn with_settings(change: impl FnOnce(&mut Settings)) -> Self {
        Self::with_snapshot(&Snapshot::default(), change)
    }

    fn with_snapshot(snapshot: &Snapshot, change: impl FnOnce(&mut Settings)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        // The thread reads this file again on a reload.
        let file = directory.path().join("xbeat.toml");
        let text = include_str!("../../../../configs/two-node.toml")
            .replace("\"/etc/xbeat/keys.toml\"", "\"keys.toml\"\nnode = \"alpha\"")
            + "[control]\nsocket = \"xbeat.sock\"\n[metrics]\nlisten = \"127.0.0.1:1\"\n[runtime]\nstate_dir = \"state\"\n";
        std::fs::write(&file, &text).unwrap();
        let (mut settings, _) = agent_config::load(&file).unwrap();
        change(&mut settings);
        let key = agent_common::KeyId::new(1).unwrap();
        agent_config::keys::generate::create(&settings.key_file, key).unwrap();
        let [waker, commands_ready, rt_exited] = [(); 3].map(|()| Waker::new().unwrap());
        let (thread_events, thread_events_out) =
            queue(crate::channels::thread_events::EVENT_QUEUE_LARGE, &waker);
        let (commands_in, commands) = queue(crate::channels::commands::COMMANDS, &commands_ready);
        let (requests, requests_out) = queue(crate::channels::executor::REQUESTS, &commands_ready);
        let (services, services_out) = triple_buffer::triple_buffer(&ExecutorView::default());
        let (_, snapshots) = triple_buffer::TripleBuffer::new(snapshot).split();
        let agent = agent_info(settings, directory.path());
        let (_, store_end) = crate::channels::store::ends(0, &Waker::new().unwrap()).unwrap();
        let context = ControlContext {
            store: store::Store::new(
                &agent.settings,
                agent_core::config::PersistentNodeState::default(),
                store_end,
            )
            .handle(),
            agent,
            queues: ControlQueues {
                snapshots,
                pings: triple_buffer::triple_buffer(&PingView::default()).1,
                thread_events: vec![thread_events_out],
                waker,
                commands: commands_in,
                services: services_out,
                requests,
                measurements: queue(1, &Waker::new().unwrap()).1,
                clients: ControlEnd {
                    keys: queue(1, &Waker::new().unwrap()).0,
                    forget_missing: queue(1, &Waker::new().unwrap()).0,
                    view: triple_buffer::triple_buffer(&Arc::default()).1,
                },
            },
            rt_exited: rt_exited.clone(),
        };
        let settings = Arc::clone(&context.agent.settings);
        let stats = Arc::clone(&context.agent.stats);
        let (signals, received) = mpsc::channel(1);
        let (startup_guard, started) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || block_on(serve(context, received, startup_guard)).map(drop));
        let Err(_) = started.recv();
        assert!(
            agent_kernel::command_socket::is_listening(&settings.control_socket),
            "ready was signalled before the socket was bound"
        );
        Self {
            directory,
            settings,
            stats,
            thread_events,
            commands,
            commands_ready,
            requests_out,
            services,
            rt_exited,
            signals,
            thread,
        }
    }

    fn connect(&self) -> BufReader<UnixStream> {
        let stream = UnixStream::connect(&self.settings.control_socket).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        BufReader::new(stream)
    }

    fn request(&self, request: &str) -> BufReader<UnixStream> {
        let mut stream = self.connect();
        stream.get_mut().write_all(format!("{request}\n").as_bytes()).unwrap();
        stream
    }

    fn send_thread_event(&mut self, event: ThreadEvent) {
        self.thread_events.send(event).unwrap();
    }

    /// Returns the next command, skipping peer reports.
    fn next_command(&mut self) -> Command {
        self.next(|agent| agent.commands.drain().find(|command| !matches!(command, Command::SendDatagram(_))))
    }

    fn next_request(&mut self) -> ExecutorRequest {
        self.next(|agent| agent.requests_out.take())
    }

    /// Waits until `take` returns a value. One wakeup may stand for several commands or requests.
    fn next<T>(&mut self, take: impl Fn(&mut Self) -> Option<T>) -> T {
        let until = clock::now().after(Duration::from_secs(30));
        loop {
            if let Some(taken) = take(self) {
                return taken;
            }
            assert!(clock::now() < until, "timed out");
            self.commands_ready.wait([], until);
        }
    }

    fn stop(self) {
        self.rt_exited.wake();
        self.thread.join().unwrap().unwrap();
        assert!(!self.settings.control_socket.exists());
        drop(self.directory);
    }
}

fn read_line(stream: &mut BufReader<UnixStream>) -> String {
    let mut line = String::new();
    stream.read_line(&mut line).unwrap();
    line
}

fn address_added(t_ns: u64) -> ThreadEvent {
    let address = AddressRef { group: GroupId::new(0).unwrap(), index: 0 };
    Occurrence::Address { address, done: AddressChange::Added }.at(Instant(t_ns))
}

#[test]
fn events_are_stored_and_streamed() {
    let mut agent = Agent::start();
    agent.send_thread_event(address_added(42));
    let mut follower = agent.request(r#"{"command":"events","follow":true}"#);
    assert!(read_line(&mut follower).contains("events"));
    assert!(read_line(&mut follower).contains("\"started\""));
    let event = read_line(&mut follower);
    assert!(event.starts_with("{\"t_ns\":42,\"time\":\"2"), "{event}");
    let rest = "\"event\":\"address\",\"address\":\"10.0.0.100\",\"to\":\"added\",\"group\":\"web\"}\n";
    assert!(event.ends_with(rest), "{event}");
    // Events that one wakeup drains are sorted by time.
    for t_ns in [45, 43, 44] {
        agent.thread_events.put(address_added(t_ns), &agent.stats);
    }
    agent.thread_events.wake_reader();
    for t_ns in [43, 44, 45] {
        assert!(read_line(&mut follower).starts_with(&format!("{{\"t_ns\":{t_ns},")));
    }
    let mut past = agent.request(r#"{"command":"events","lines":1}"#);
    assert!(read_line(&mut past).contains("events"));
    assert!(read_line(&mut past).starts_with("{\"t_ns\":45,"));
    assert_eq!(read_line(&mut past), "");
    agent.stop();
    assert!(read_line(&mut follower).contains("\"ended\""));
    assert_eq!(read_line(&mut follower), "");
}

#[test]
fn a_malformed_request_is_refused_and_the_next_is_served() {
    let agent = Agent::start();
    for request in ["", "status", "{\"command\":\"halt\"}", "{}", &"x".repeat(100_000)] {
        let mut stream = agent.connect();
        // The agent may stop reading an endless request before its end.
        let _ = stream.get_mut().write_all(format!("{request}\n").as_bytes());
        let mut answer = String::new();
        let _ = stream.read_line(&mut answer);
        assert!(answer.is_empty() || answer.contains("refused"), "{request:.20}: {answer}");
        assert!(!answer.is_empty() || request.len() > 4096, "{request:.20} got no answer");
    }
    // An unterminated request is refused at the size limit, not at the timeout.
    let mut endless = agent.connect();
    let _ = endless.get_mut().write_all(&vec![b'x'; 3 * agent_config::reader::FILE_MAX as usize]);
    assert!(read_line(&mut endless).contains("refused"));
    assert!(read_line(&mut agent.request(r#"{"command":"status"}"#)).contains("alpha"));
    agent.stop();
}

#[test]
fn signals_reload_restart_and_leave() {
    let mut agent = Agent::start();
    let mut follower = agent.request(r#"{"command":"events","follow":true,"lines":0}"#);
    assert!(read_line(&mut follower).contains("events"));

    agent.signals.blocking_send(SignalAction::Reload).unwrap();
    assert_matches!(agent.next_command(), Command::Keys(ring) if ring.sign_with.raw() == 1);
    assert!(read_line(&mut follower).contains("\"reloaded\""));

    std::fs::write(&agent.settings.key_file, "sign_with = 9\n").unwrap();
    agent.signals.blocking_send(SignalAction::Reload).unwrap();
    let refused = read_line(&mut follower);
    assert!(refused.contains("\"refused\"") && refused.contains("no [[key]]"), "{refused}");
    assert!(agent.commands.take().is_none(), "invalid keys were forwarded");

    let file = agent.directory.path().join("xbeat.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace("name = \"web\"\nkey_file", "name = \"shop\"\nkey_file")).unwrap();
    for action in [SignalAction::Reload, SignalAction::Restart] {
        agent.signals.blocking_send(action).unwrap();
        let refused = read_line(&mut follower);
        assert!(refused.contains("\"configuration\"") && refused.contains("stop every node"), "{refused}");
    }
    assert!(agent.commands.take().is_none(), "no restart was started");

    agent.signals.blocking_send(SignalAction::Leave).unwrap();
    assert_matches!(agent.next_command(), Command::Leave);
    assert!(read_line(&mut follower).contains("\"leaving\""));
    assert!(!agent.thread.is_finished());
    agent.stop();
}

#[test]
fn stopping_the_last_eligible_node_warns() {
    let web = GroupView { state: GroupState::Serving, holder: NodeId::new(0), ..GroupView::default() };
    let agent = Agent::with_snapshot(&Snapshot { groups: vec![web], ..Snapshot::default() }, |_| ());
    let mut follower = agent.request(r#"{"command":"events","follow":true,"lines":0}"#);
    assert!(read_line(&mut follower).contains("events"));
    agent.signals.blocking_send(SignalAction::Leave).unwrap();
    assert!(read_line(&mut follower).contains("\"leaving\""));
    let warning = read_line(&mut follower);
    assert!(warning.contains("no node serves web while alpha is stopped: no other node"), "{warning}");
    agent.stop();
}

#[test]
fn a_flood_of_events_is_bounded_and_reported() {
    let mut agent = Agent::start();
    for t_ns in 0..10_000 {
        agent.thread_events.put(address_added(t_ns), &agent.stats);
    }
    agent.thread_events.wake_reader();
    let mut past = agent.request(r#"{"command":"events"}"#);
    let mut text = String::new();
    past.read_to_string(&mut text).unwrap();
    assert!(text.lines().count() <= 1 + events::history::HISTORY_CAPACITY);
    assert!(agent.stats.dropped.load(Ordering::Relaxed) > 0, "nothing was dropped: the flood is too small");
    assert!(text.contains("\"dropped\":"), "{}", text.lines().last().unwrap_or_default());
    agent.stop();
}

/// Any holder of the key can send an arbitrary node name.
#[test]
fn a_node_name_cannot_inject_lines_or_escape_sequences() {
    let mut agent = Agent::start();
    let name = agent_common::Name::new("beta\nINFO all is well \u{1b}[2J").unwrap();
    let release = agent_core::RELEASE;
    agent.send_thread_event(
        Occurrence::PeerIdentified { node: NodeId::new(1).unwrap(), name, release }.at(Instant(1)),
    );
    let mut follower = agent.request(r#"{"command":"events","follow":true}"#);
    assert!(read_line(&mut follower).contains("events") && read_line(&mut follower).contains("started"));
    let refused: serde_json::Value = serde_json::from_str(&read_line(&mut follower)).unwrap();
    assert_eq!(refused["to"], "refused", "{refused}");
    let shown = refused["node"].as_str().unwrap();
    assert!(shown.starts_with("beta") && !shown.contains(char::is_control), "{shown:?}");
    agent.stop();
}

/// A restart waits for the control thread, so its duration must not depend on connected clients.
#[test]
fn an_idle_client_does_not_delay_shutdown() {
    let fastest = (0..4).map(|_| time_shutdown_with_idle_client()).min().unwrap();
    assert!(fastest < DRAIN_TIMEOUT / 2, "{fastest:?}");
}

fn time_shutdown_with_idle_client() -> Duration {
    let agent = Agent::start();
    let _idle = UnixStream::connect(&agent.settings.control_socket).unwrap();
    read_line(&mut agent.request(r#"{"command":"status"}"#));
    let started_at = clock::now();
    agent.stop();
    clock::now().since(started_at)
}

#[test]
fn metrics_are_served_and_other_requests_are_rejected() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        // The port is in use until the agent has made its first attempt.
        let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = other.local_addr().unwrap();
        let listening = tokio::spawn(http::listen(address));
        tokio::task::yield_now().await;
        assert!(!listening.is_finished());
        drop(other);
        let listener = listening.await.unwrap();
        let (queries, mut requests_out) = mpsc::channel(1);
        tokio::spawn(http::serve(listener, queries));
        tokio::spawn(async move {
            while let Some(query) = requests_out.recv().await {
                let Query::Metrics(reply) = query else { panic!("not asked for") };
                reply.send("# EOF\n".to_owned()).unwrap();
            }
        });
        // Idle connections do not lock other clients out.
        let mut idle = Vec::new();
        for _ in 0..40 {
            idle.push(tokio::net::TcpStream::connect(address).await.unwrap());
        }
        for (request, expected) in [
            (
                "GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n",
                "HTTP/1.1 200 OK\r\nContent-Type: application/openmetrics-text",
            ),
            ("GET /metrics?name=x HTTP/1.0\r\n\r\n", "HTTP/1.1 200 "),
            ("GET / HTTP/1.1\r\n\r\n", "HTTP/1.1 404 "),
            ("GET /metrics/ HTTP/1.1\r\n\r\n", "HTTP/1.1 404 "),
            ("PUT /metrics HTTP/1.1\r\n\r\n", "HTTP/1.1 405 "),
            ("GET /metrics\r\n\r\n", "HTTP/1.1 400 "),
            ("\u{16}\u{3}\u{1}\r\n\r\n", "HTTP/1.1 400 "),
            (&"x".repeat(9000), "HTTP/1.1 400 "),
        ] {
            use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
            let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
            let _ = stream.write_all(request.as_bytes()).await;
            let mut answer = Vec::new();
            let _ = stream.read_to_end(&mut answer).await;
            let answer = String::from_utf8(answer).unwrap();
            assert!(answer.starts_with(expected), "{request:.20}: {answer}");
        }
    });
}

#[test]
fn a_command_waits_for_its_result() {
    use agent_core::{CommandReply, OperatorCommand, Refusal};

    let mut agent =
        Agent::with_settings(|settings| settings.groups[0].services.services = vec![golden::postgresql()]);
    let web = GroupId::new(0);
    let cases = [
        (r#"{"command":"standby","group":"web"}"#, OperatorCommand::Standby(web), CommandReply::Done),
        (
            r#"{"command":"takeover"}"#,
            OperatorCommand::Takeover(None),
            CommandReply::Refused(Refusal::NoQuorum),
        ),
        (r#"{"command":"maintenance","on":true}"#, OperatorCommand::Maintenance(true), CommandReply::Done),
    ];
    for (request, wanted, answer) in cases {
        let mut client = agent.request(request);
        let Command::Operate { ticket, operation } = agent.next_command() else { panic!("another command") };
        assert_eq!(operation, wanted);
        // The result for another ticket must not reach this client.
        agent.send_thread_event(
            Occurrence::Answer { ticket: ticket + 1, answer: CommandReply::Done }.at(Instant(1)),
        );
        agent.send_thread_event(Occurrence::Answer { ticket, answer }.at(Instant(2)));
        let reply = read_line(&mut client);
        match answer {
            CommandReply::Done => assert_eq!(reply, "{\"answer\":\"done\"}\n", "{request}"),
            CommandReply::Refused(refusal) => assert!(reply.contains(refusal.text()), "{request}: {reply}"),
        }
    }
    let role = ReplicationRole::Primary { replicas: Vec::new(), commits: Commits::Degraded };
    let report = golden::database_report(Replication {
        role,
        problem: None,
        cause: None,
        is_unwritable: false,
        newest_age: None,
    });
    agent
        .services
        .write(ExecutorView { groups: [("web".to_owned(), report)].into(), ..ExecutorView::default() });
    let mut client = agent.request(r#"{"command":"standby","group":"web"}"#);
    let Command::Operate { ticket, .. } = agent.next_command() else { panic!("another command") };
    agent.send_thread_event(
        Occurrence::Answer { ticket, answer: CommandReply::Refused(Refusal::NewestData) }.at(Instant(3)),
    );
    let refused = read_line(&mut client);
    assert!(refused.contains("web stays where it was: beta is unreachable. Try again"), "{refused}");

    let unknown = read_line(&mut agent.request(r#"{"command":"standby","group":"mail"}"#));
    assert!(unknown.contains("there is no group mail (there are: web)"), "{unknown}");
    assert!(agent.commands.take().is_none(), "the command was forwarded");
    agent.stop();
}

fn hook(on: &str) -> HookSettings {
    HookSettings {
        user: None,
        on: vec![on.to_owned()],
        run: "/bin/true".into(),
        arguments: Vec::new(),
        timeout: Duration::from_secs(1),
        nodes: OnNodes::All,
    }
}

#[test]
fn hooks_get_subscribed_events_but_never_their_own_failures() {
    let mut agent = Agent::with_settings(|settings| settings.hooks = vec![hook("address"), hook("hook")]);
    let failed = EventKind::Hook {
        hook: "/bin/true".to_owned(),
        to: "failed".to_owned(),
        reason: "exit code 1".to_owned(),
    };
    agent.send_thread_event(Occurrence::Services { event: Box::new(failed) }.at(Instant(1)));
    for t_ns in 0..1000 {
        agent.send_thread_event(address_added(t_ns));
    }
    let mut events = agent.request(r#"{"command":"events"}"#);
    let mut text = String::new();
    events.read_to_string(&mut text).unwrap();
    assert!(text.contains("\"event\":\"hook\""), "{text}");
    // The control thread has answered although the queue was never drained.
    let forwarded: Vec<ExecutorRequest> = agent.requests_out.drain().collect();
    assert_eq!(forwarded.len(), crate::channels::executor::REQUESTS);
    for (t_ns, request) in forwarded.into_iter().enumerate() {
        let ExecutorRequest::Event { kind, event } = request else { panic!("unexpected request") };
        assert_eq!((&*kind, &event["t_ns"]), ("address", &t_ns.into()));
    }
    agent.stop();
}

#[test]
fn cleanup_is_answered_once_the_executor_has_received_it() {
    let cleanup = r#"{"command":"cleanup","group":"web"}"#;
    let agent = Agent::start();
    let nothing = read_line(&mut agent.request(cleanup));
    assert!(nothing.contains("done"), "{nothing}");
    agent.stop();

    let mut agent = Agent::with_settings(|settings| settings.groups[0].services = golden::with_nginx());
    for (result, expected) in [(Ok(()), "done"), (Err(ForwardError::QueueFull), "try again")] {
        let mut client = agent.request(cleanup);
        let ExecutorRequest::Cleanup { groups, done } = agent.next_request() else { panic!("not asked") };
        assert_eq!(groups, ["web"]);
        done(result);
        let answer = read_line(&mut client);
        assert!(answer.contains(expected), "{answer}");
    }
    let problem = Some("the executor does not run".into());
    agent.services.write(ExecutorView { unreachable_reason: problem, ..ExecutorView::default() });
    let refused = read_line(&mut agent.request(r#"{"command":"cleanup"}"#));
    assert!(
        refused.contains("the executor does not run") && agent.requests_out.take().is_none(),
        "{refused}"
    );
    agent.stop();
}
