//! Tests of the services thread against a fake executor. The tests control the clock, except where a real
//! thread runs.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixListener, UnixStream};

use agent_api::event::Event;
use agent_api::executor::protocol::{
    CheckReport, Commits, Lag, ProgramReport, ReplicaReport, Replication, ReplicationRole, ServiceReport,
};
use agent_api::executor::service::Phase;
use agent_common::NodeSet;
use agent_config::services::{CheckMode, CheckSettings, GroupServices, OnNodes, Probe, ProgramSettings};
use agent_core::{GroupView, NodeView, PeerState, Snapshot};

use super::*;
use crate::channels::executor::{self, REQUESTS, RtEnd};
use crate::channels::queue::queue;
use crate::control::tests::golden::{database_report, postgresql, with_nginx};

/// Returns settings with one group `web`, which has the service `nginx`.
fn settings(directory: &std::path::Path, check: Option<CheckMode>) -> Settings {
    let text = include_str!("../../../../configs/two-node.toml");
    let mut settings = agent_config::parse("two-node.toml", text, "alpha").unwrap().0;
    settings.control_socket = directory.join("xbeat.sock");
    let check = check.map(|mode| CheckSettings {
        thresholds: Default::default(),
        weight: Default::default(),
        name: None,
        probe: Probe::Process { name: "nginx".to_owned() },
        interval: Duration::from_secs(1),
        timeout: Duration::from_secs(1),
        mode,
        nodes: OnNodes::All,
    });
    settings.groups[0].services = GroupServices { checks: check.into_iter().collect(), ..with_nginx() };
    settings
}

/// The other threads' ends of the channels.
struct Others {
    mailbox: RtEnd,
    requests: Sender<ExecutorRequest>,
    thread_events: Receiver<ThreadEvent>,
    view: triple_buffer::Output<ExecutorView>,
    handed_over: Arc<OnceLock<PauseReason>>,
}

impl Others {
    fn reported(&mut self) -> ServicesReport {
        self.mailbox.results.read().groups[web().index()]
    }

    fn events(&mut self) -> Vec<String> {
        let text = |message: ThreadEvent| {
            let ThreadEvent { at, what: Occurrence::Services { event } } = message else {
                panic!("{message:?}")
            };
            Event::at(at, *event).to_text()
        };
        self.thread_events.drain().map(text).collect()
    }
}

fn queues() -> (Queues, Others) {
    let [waker, rt, control] = [(); 3].map(|()| Waker::new().unwrap());
    let (rt_end, mailbox) = executor::ends(&rt, &waker, None);
    let (requests_in, requests) = queue(REQUESTS, &waker);
    let (thread_events, thread_events_out) = queue(64, &control);
    let (view, view_out) = triple_buffer::triple_buffer(&ExecutorView::default());
    let handed_over = Arc::<OnceLock<PauseReason>>::default();
    let others = Others {
        mailbox: rt_end,
        requests: requests_in,
        thread_events: thread_events_out,
        view: view_out,
        handed_over: Arc::clone(&handed_over),
    };
    (Queues { waker, mailbox, requests, thread_events, view, handed_over }, others)
}

/// The executor's end of the connection.
struct FakeExecutor(BufReader<UnixStream>);

impl FakeExecutor {
    fn accept(listener: &UnixListener) -> Self {
        let (stream, _) = listener.accept().unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        Self(BufReader::new(stream))
    }

    fn read(&mut self) -> Request {
        let mut line = String::new();
        self.0.read_line(&mut line).unwrap();
        serde_json::from_str(&line).unwrap()
    }

    fn write(&mut self, line: impl AsRef<[u8]>) {
        self.0.get_mut().write_all(line.as_ref()).unwrap();
    }

    fn report(&mut self, report: &Report) {
        self.write(serde_json::to_string(report).unwrap() + "\n");
    }
}

fn report(phase: Phase, failure: Option<(&str, u64)>) -> GroupReport {
    let failure = failure.map(|(reason, at)| Failure { reason: reason.to_owned(), at: Instant(at) });
    GroupReport {
        database_items: std::collections::BTreeMap::new(),
        listeners: Vec::new(),
        unproven_checks: Vec::new(),
        blocker: None,
        watermark: None,
        warnings: Vec::new(),
        group: "web".to_owned(),
        number: 4,
        state: if phase == Phase::Running { ServicesState::Running } else { ServicesState::Starting },
        restarts_left: 2,
        services: vec![ServiceReport {
            name: "nginx".to_owned(),
            phase,
            interference: None,
            shared_storage: None,
            failure,
            synced_at: None,
            replication: None,
            processes: Vec::new(),
            stalled_listener: None,
        }],
        checks: Vec::new(),
        is_last_resort: false,
        healthy_until: None,
        failed_checks: None,
        has_only_failed_before: false,
        unsettled_checks: agent_core::UnsettledChecks::NONE,
        unresponsive_since: None,
        blocker_text: None,
        external_use: None,
        is_outdated: false,
        warning_texts: Vec::new(),
        sync_set_version: 0,
        in_sync_replicas: BTreeSet::new(),
        synchronous_standbys: BTreeSet::new(),
        must_prepare: false,
        commands: Vec::new(),
    }
}

fn web() -> GroupId {
    GroupId::new(0).unwrap()
}

/// Runs the client until it is idle, with the clock at `at_s` seconds.
fn run_until_idle(services: &mut ExecutorClient, at_s: u64) {
    while services.step(Instant(at_s * 1_000_000_000)) {}
}

#[test]
fn commands_and_reports_are_forwarded() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(directory.path(), None);
    let listener = UnixListener::bind(settings.executor_socket()).unwrap();
    let (queues, mut others) = queues();
    let mut services = ExecutorClient::new(&settings, queues, Arc::default(), Instant::ZERO);
    run_until_idle(&mut services, 1);
    let mut executor = FakeExecutor::accept(&listener);
    let Request::Configure(configuration) = executor.read() else { panic!("not configured first") };
    assert_eq!(configuration.groups["web"], settings.groups[0].services);

    others.mailbox.post_command(web(), 4, ServicesCommand::Run);
    run_until_idle(&mut services, 1);
    // The initial command number 0 is not sent, so this is the first command.
    let run = Request::Command { group: "web".to_owned(), number: 4, command: ServicesCommand::Run };
    assert_eq!(executor.read(), run);
    executor.report(&Report::Version("9.9".to_owned()));
    executor.report(&Report::Group(Box::new(report(Phase::Starting, None))));
    executor.report(&Report::Group(Box::new(report(Phase::Running, None))));
    executor.report(&Report::Group(Box::new(report(Phase::Stopping, Some(("it\nended\u{1b}[2J ", 7))))));
    run_until_idle(&mut services, 1);
    let seen = others.reported();
    assert_eq!((seen.number, seen.state, seen.healthy_until), (4, ServicesState::Starting, Instant::NEVER));
    let expected = [
        "services of web are starting",
        "nginx of web is running",
        "services of web are running",
        "nginx of web has failed: it ended?[2J",
        "services of web are starting",
    ];
    assert_eq!(others.events(), expected);
    assert_eq!(services.view.failures[&("web".to_owned(), "nginx".to_owned())], 1);
    assert_eq!(services.view.version.as_deref(), Some("9.9"));
}

fn cluster_state(dead: &[&str], committed: u32) -> Request {
    Request::ClusterState(protocol::ClusterState {
        group: "web".to_owned(),
        holder: Some("alpha".to_owned()),
        dead: dead.iter().map(|node| (*node).to_owned()).collect(),
        committed_version: committed,
        can_commit_without_predecessor: true,
        is_switchover_pending: false,
        key_file: Some("/etc/xbeat/keys.toml".into()),
        watermarks: Some(Box::new(Watermarks { is_pending: true, ..Watermarks::default() })),
    })
}

/// When its replica dies, a database blocks commits until it receives this.
#[test]
fn the_cluster_state_is_sent_with_each_configuration_and_each_change() {
    let directory = tempfile::tempdir().unwrap();
    let mut settings = settings(directory.path(), None);
    settings.groups[0].services.services.push(postgresql());
    let listener = UnixListener::bind(settings.executor_socket()).unwrap();
    let (queues, mut others) = queues();
    let mut services = ExecutorClient::new(&settings, queues, Arc::default(), Instant::ZERO);
    let beta = NodeView { state: PeerState::Up, ..NodeView::default() };
    let holder = Some(NodeId::FIRST);
    let web = GroupView { holder, ..GroupView::default() };
    let mut view =
        Snapshot { nodes: vec![NodeView::default(), beta], groups: vec![web], ..Snapshot::default() };
    view.voters.membership.voter_config.voters = NodeSet(0b111);
    others.mailbox.publish_context(&view);
    run_until_idle(&mut services, 1);
    let mut executor = FakeExecutor::accept(&listener);
    assert_matches!(executor.read(), Request::Configure(_));
    assert_eq!(executor.read(), cluster_state(&[], 0));

    view.nodes[1].state = PeerState::Dead;
    others.mailbox.publish_context(&view);
    run_until_idle(&mut services, 1);
    assert_eq!(executor.read(), cluster_state(&["beta"], 0));
    view.groups[0].committed_version = 3;
    others.mailbox.publish_context(&view);
    others.mailbox.post_command(self::web(), 4, ServicesCommand::Run);
    run_until_idle(&mut services, 1);
    assert_eq!(executor.read(), cluster_state(&["beta"], 3));
    assert_matches!(executor.read(), Request::Command { .. }, "an unchanged state is not sent again");

    assert!(others.requests.send(ExecutorRequest::Maintenance(true)).is_ok());
    run_until_idle(&mut services, 1);
    assert_matches!(executor.read(), Request::Configure(_));
    assert_eq!(executor.read(), cluster_state(&["beta"], 3));

    drop((executor, listener));
    run_until_idle(&mut services, 2);
    // A change while no executor runs is sent to the next one.
    view.nodes[1].state = PeerState::Up;
    others.mailbox.publish_context(&view);
    std::fs::remove_file(settings.executor_socket()).unwrap();
    let listener = UnixListener::bind(settings.executor_socket()).unwrap();
    run_until_idle(&mut services, 3);
    let mut executor = FakeExecutor::accept(&listener);
    assert_matches!(executor.read(), Request::Configure(_));
    assert_eq!(executor.read(), cluster_state(&[], 3));
}

#[test]
fn a_fence_request_is_cancelled_and_its_duration_is_forwarded() {
    let directory = tempfile::tempdir().unwrap();
    let text = include_str!("../../../../configs/two-node.toml").to_owned()
        + "\n[[fence]]\nnode = \"beta\"\nagent = \"fence_aws\"\n";
    let mut settings = agent_config::parse("two-node.toml", &text, "alpha").unwrap().0;
    settings.control_socket = directory.path().join("xbeat.sock");
    let listener = UnixListener::bind(settings.executor_socket()).unwrap();
    let (queues, mut others) = queues();
    let mut services = ExecutorClient::new(&settings, queues, Arc::default(), Instant::ZERO);
    let node = "beta".to_owned();
    let beta = NodeId::new(1).unwrap();
    others.mailbox.request_fence(beta);
    run_until_idle(&mut services, 1);
    let mut executor = FakeExecutor::accept(&listener);
    assert_matches!(executor.read(), Request::Configure(_));
    assert_eq!(executor.read(), Request::Fence { node: node.clone(), number: 1 });

    others.mailbox.cancel_fence(beta);
    run_until_idle(&mut services, 1);
    assert_eq!(executor.read(), Request::CancelFence { node: node.clone(), number: 1 });
    let max_duration = Duration::from_secs(155);
    let answer = FenceReport { number: 1, max_duration, ..FenceReport::new(node.clone()) };
    executor.report(&Report::Fence(answer.clone()));
    executor.report(&Report::Fence(FenceReport { is_off: Some(false), was_cancelled: true, ..answer }));
    others.mailbox.request_fence(beta);
    run_until_idle(&mut services, 1);
    assert_eq!(executor.read(), Request::Fence { node, number: 2 }, "the cancellation is sent once");
    assert_eq!(others.mailbox.results.read().fence_time, max_duration);
    let events = others.events();
    assert!(events.iter().any(|event| event.contains("fencing of beta was cancelled")), "{events:?}");
}

/// Writes the executor's state file, with one exclusive service running in each of `groups`.
fn write_running_groups(path: &std::path::Path, groups: &[&str]) {
    let mut services = with_nginx();
    services.services[0].exclusive = true;
    let groups: BTreeMap<_, _> = groups.iter().map(|name| (*name, services.clone())).collect();
    std::fs::write(path, serde_json::to_vec(&groups).unwrap()).unwrap();
}

#[test]
fn startup_waits_until_orphaned_exclusive_services_have_stopped() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(directory.path(), None);
    let state_file = settings.executor_socket().with_extension("services");
    write_running_groups(&state_file, &["web"]);
    orphans::stop(&settings, None, true);

    write_running_groups(&state_file, &["old", "web"]);
    let listener = UnixListener::bind(settings.executor_socket()).unwrap();
    std::thread::scope(|scope| {
        let begin = scope.spawn(|| orphans::stop(&settings, None, true));
        for _ in 0..2 {
            // The first executor exits before it has stopped them.
            let Request::Configure(configuration) = FakeExecutor::accept(&listener).read() else {
                panic!("not configured")
            };
            assert_eq!(configuration.groups.keys().collect::<Vec<_>>(), ["web"]);
            assert!(!begin.is_finished());
        }
        write_running_groups(&state_file, &["web"]);
        begin.join().unwrap();
    });
}

#[test]
fn changes_of_checks_programs_and_hooks_become_events() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(directory.path(), Some(CheckMode::Prefer));
    let listener = UnixListener::bind(settings.executor_socket()).unwrap();
    let (queues, mut others) = queues();
    let mut services = ExecutorClient::new(&settings, queues, Arc::default(), Instant::ZERO);
    run_until_idle(&mut services, 1);
    let mut executor = FakeExecutor::accept(&listener);
    let failure = |reason: &str| Some(Failure { reason: reason.to_owned(), at: Instant(7) });
    for (passes, failure) in
        [(None, None), (Some(true), None), (Some(false), failure("refused")), (Some(true), None)]
    {
        let checks = vec![CheckReport { name: "tcp".to_owned(), passes, failure, warning: None }];
        executor.report(&Report::Group(Box::new(GroupReport { checks, ..report(Phase::Running, None) })));
    }
    let program =
        |runs, restarts, failure| ProgramReport { run: "watch".to_owned(), runs, restarts, failure };
    for program in [
        program(true, 0, None),
        program(false, 0, failure("exit code 1")),
        program(true, 1, failure("exit code 1")),
    ] {
        executor.report(&Report::Program(program));
    }
    executor.report(&Report::Hook { run: "notify".to_owned(), failure: "exit code 2".to_owned() });
    run_until_idle(&mut services, 1);
    let expected = [
        "check tcp of web passes",
        "check tcp of web fails: refused",
        "check tcp of web passes",
        "program watch is running",
        "program watch has exited: exit code 1",
        "program watch is running",
        "hook notify failed: exit code 2",
    ];
    // The first event is the group's overall state.
    assert_eq!(others.events()[1..], expected);
    assert_eq!(services.view.programs, [program(true, 1, failure("exit code 1"))]);
}

#[test]
fn replication_changes_become_events() {
    use ReplicationRole::{Cloning, Primary, Replica};
    let directory = tempfile::tempdir().unwrap();
    let mut settings = settings(directory.path(), None);
    settings.groups[0].name = "db".to_owned();
    settings.groups[0].services.services = vec![postgresql()];
    let listener = UnixListener::bind(settings.executor_socket()).unwrap();
    let (queues, mut others) = queues();
    let mut services = ExecutorClient::new(&settings, queues, Arc::default(), Instant::ZERO);
    run_until_idle(&mut services, 1);
    let mut executor = FakeExecutor::accept(&listener);
    let from = || "beta".to_owned();
    let beta = || vec![ReplicaReport { node: from(), lag: Lag::default() }];
    for role in [
        Cloning { from: from(), done_bytes: 1, total_bytes: 2 },
        Cloning { from: from(), done_bytes: 2, total_bytes: 2 },
        Replica { upstream: Some(from()), lag: Some(Lag::default()) },
        Replica { upstream: None, lag: None },
        Primary { replicas: Vec::new(), commits: Commits::Replicated },
        Primary { replicas: Vec::new(), commits: Commits::Degraded },
        Primary { replicas: beta(), commits: Commits::Degraded },
        Primary { replicas: beta(), commits: Commits::Replicated },
        Primary { replicas: Vec::new(), commits: Commits::Replicated },
    ] {
        executor.report(&Report::Group(Box::new(database_report(Replication {
            role,
            problem: None,
            cause: None,
            is_unwritable: false,
            newest_age: None,
        }))));
    }
    run_until_idle(&mut services, 1);
    let expected = [
        "alpha is replicating",
        "alpha is no longer replicating",
        "alpha is the primary",
        "commits continue without a replica: none is connected",
        "beta is replicating",
        "commits wait for a replica",
        "beta is no longer replicating",
    ]
    .map(|event| format!("database postgresql of db: {event}"));
    // The first event is the group's overall state.
    assert_eq!(others.events()[1..], expected);
}

#[test]
fn a_stall_wakes_the_control_thread_without_an_event() {
    let directory = tempfile::tempdir().unwrap();
    let mut settings = settings(directory.path(), None);
    settings.groups[0].name = "db".to_owned();
    settings.groups[0].services.services = vec![postgresql()];
    let listener = UnixListener::bind(settings.executor_socket()).unwrap();
    let (queues, mut others) = queues();
    let mut services = ExecutorClient::new(&settings, queues, Arc::default(), Instant::ZERO);
    run_until_idle(&mut services, 1);
    let mut executor = FakeExecutor::accept(&listener);
    for (is_stalled, wakes) in [(false, true), (false, false), (true, true), (true, false), (false, true)] {
        executor.report(&Report::Group(Box::new(database_report(Replication {
            role: ReplicationRole::Primary { replicas: Vec::new(), commits: Commits::Local },
            problem: is_stalled.then(|| "commits do not complete".to_owned()),
            cause: None,
            is_unwritable: is_stalled,
            newest_age: None,
        }))));
        run_until_idle(&mut services, 1);
        assert_eq!(others.thread_events.drain().count() > 0, wakes, "{is_stalled}");
    }
}

#[test]
fn reports_survive_an_executor_restart_but_expire_if_it_stays_down() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(directory.path(), Some(CheckMode::Require));
    let listener = UnixListener::bind(settings.executor_socket()).unwrap();
    let (queues, mut others) = queues();
    let mut services = ExecutorClient::new(&settings, queues, Arc::default(), Instant::ZERO);
    others.mailbox.post_command(web(), 4, ServicesCommand::Run);
    run_until_idle(&mut services, 1);
    let mut executor = FakeExecutor::accept(&listener);
    let healthy_until = Some(Instant(60_000_000_000));
    let running = GroupReport { healthy_until, ..report(Phase::Running, None) };
    executor
        .report(&Report::Group(Box::new(GroupReport { healthy_until: Some(Instant(5)), ..running.clone() })));
    executor.report(&Report::Healthy { group: "web".to_owned(), until: Instant(60_000_000_000) });
    run_until_idle(&mut services, 1);
    let last_report = others.reported();
    assert_eq!((last_report.state, Some(last_report.healthy_until)), (ServicesState::Running, healthy_until));

    drop(executor);
    run_until_idle(&mut services, 2);
    assert_eq!(others.reported(), last_report);
    assert!(services.view.unreachable_reason.is_some());
    run_until_idle(&mut services, 3);
    let mut executor = FakeExecutor::accept(&listener);
    assert_matches!(executor.read(), Request::Configure(_));
    assert_matches!(executor.read(), Request::Command { number: 4, .. }, "the command is sent again");
    executor.report(&Report::Group(Box::new(running)));
    run_until_idle(&mut services, 14);
    assert_eq!(others.reported(), last_report, "it is back");
    assert_eq!(services.view.unreachable_reason, None);

    drop((executor, listener));
    for at_s in [20, 23] {
        run_until_idle(&mut services, at_s);
        assert_eq!(others.reported(), last_report);
    }
    run_until_idle(&mut services, 24);
    let unknown = ServicesReport { state: ServicesState::Unknown, ..last_report };
    assert_eq!(others.reported(), unknown, "the check's last result keeps its expiry");
    let problem = services.view.unreachable_reason.as_deref().unwrap();
    assert!(problem.contains("systemctl start xbeat-executor"), "{problem}");
    assert_eq!(
        others.events().iter().filter(|event| event.starts_with("the executor does not")).count(),
        2,
        "once each time"
    );
}

#[test]
fn an_unresponsive_executor_releases_only_groups_with_dead_services() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(directory.path(), None);
    let populated = |flag: u8| {
        std::fs::write(directory.path().join("cgroup.events"), format!("populated {flag}\nfrozen 0\n"))
            .unwrap();
    };
    populated(1);
    let mut running = report(Phase::Running, None);
    running.services[0].processes = vec![directory.path().to_owned()];
    let listener = UnixListener::bind(settings.executor_socket()).unwrap();
    let (queues, mut others) = queues();
    let mut services = ExecutorClient::new(&settings, queues, Arc::default(), Instant::ZERO);
    others.mailbox.post_command(web(), 4, ServicesCommand::Run);
    run_until_idle(&mut services, 1);
    let mut executor = FakeExecutor::accept(&listener);
    executor.report(&Report::Version(agent_api::VERSION.to_owned()));
    executor.report(&Report::Group(Box::new(running.clone())));
    run_until_idle(&mut services, 2);
    let last_report = others.reported();
    run_until_idle(&mut services, 5);
    assert_eq!(services.view.unreachable_reason, None);
    run_until_idle(&mut services, 60);
    assert!(services.view.unreachable_reason.as_deref().unwrap().contains("it is unresponsive"));
    let unknown = ServicesReport { state: ServicesState::Unknown, ..last_report };
    assert_eq!(others.reported(), unknown, "a process of the service is alive");
    populated(0);
    run_until_idle(&mut services, 61);
    let dead = ServicesReport { state: ServicesState::Failed, is_last_resort: true, ..last_report };
    assert_eq!(others.reported(), dead);
    others.mailbox.post_command(web(), 5, ServicesCommand::Stop);
    run_until_idle(&mut services, 62);
    assert_eq!(others.reported().state, ServicesState::Unknown, "no executor can stop it");
}

#[test]
fn invalid_lines_are_skipped_and_a_flooding_or_unresponsive_executor_is_disconnected() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(directory.path(), None);
    let listener = UnixListener::bind(settings.executor_socket()).unwrap();
    let (queues, mut others) = queues();
    let mut services = ExecutorClient::new(&settings, queues, Arc::default(), Instant::ZERO);
    run_until_idle(&mut services, 1);
    let mut executor = FakeExecutor::accept(&listener);
    let elsewhere = GroupReport { group: "mail".to_owned(), ..report(Phase::Running, None) };
    executor.write("\n{}\nHTTP/1.1 400 Bad Request\r\n{\"later\":{\"x\":1}}\n\u{0}\n");
    executor.write([0xff, 0xfe, b'\n']);
    executor.report(&Report::Group(Box::new(elsewhere)));
    executor.report(&Report::Group(Box::new(report(Phase::Running, None))));
    run_until_idle(&mut services, 1);
    assert_eq!(others.reported().state, ServicesState::Running);
    assert_eq!(services.view.groups.keys().collect::<Vec<_>>(), ["web"]);

    // Write from another thread, since this one must keep reading.
    let endless = std::thread::spawn(move || while executor.0.get_mut().write_all(&[b'x'; 4096]).is_ok() {});
    while services.view.unreachable_reason.is_none() {
        run_until_idle(&mut services, 2);
    }
    endless.join().unwrap();
    assert!(services.view.unreachable_reason.as_deref().unwrap().contains("a line that is too long"));

    run_until_idle(&mut services, 3);
    let idle = FakeExecutor::accept(&listener);
    run_until_idle(&mut services, 10);
    assert_eq!(others.reported().state, ServicesState::Running);
    run_until_idle(&mut services, 11);
    assert_eq!(others.reported().state, ServicesState::Unknown);
    assert!(services.view.unreachable_reason.as_deref().unwrap().contains("it is unresponsive"));
    drop(idle);
}

#[test]
fn requests_wait_for_the_executor_and_are_answered_once_it_has_them() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(directory.path(), None);
    let (queues, mut others) = queues();
    let mut services = ExecutorClient::new(&settings, queues, Arc::default(), Instant::ZERO);
    let (result_sender, answers) = std::sync::mpsc::channel();
    let done = Box::new(move |result| result_sender.send(result).unwrap());
    let event = serde_json::json!({"event": "group"});
    let expected = Request::Event { kind: "group".to_owned(), event: event.clone() };
    assert!(others.requests.send(ExecutorRequest::Event { kind: "group".to_owned(), event }).is_ok());
    assert!(others.requests.send(ExecutorRequest::Cleanup { groups: vec!["web".to_owned()], done }).is_ok());
    run_until_idle(&mut services, 1);
    assert!(answers.try_recv().is_err());
    let listener = UnixListener::bind(settings.executor_socket()).unwrap();
    run_until_idle(&mut services, 2);
    let mut executor = FakeExecutor::accept(&listener);
    assert_matches!(executor.read(), Request::Configure(_));
    assert_eq!(executor.read(), expected);
    assert_eq!(executor.read(), Request::Cleanup { group: "web".to_owned() });
    assert_eq!(answers.recv().unwrap(), Ok(()));
}

/// After a fresh start no check has passed, and services do not outlive the agent.
#[test]
fn services_and_programs_stop_with_the_agent_unless_it_restarts() {
    for handed_over in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let mut settings = settings(directory.path(), Some(CheckMode::Require));
        let program = ProgramSettings {
            name: None,
            run: "/watch".into(),
            arguments: Vec::new(),
            user: None,
            failfast: false,
            nodes: OnNodes::All,
        };
        settings.programs = vec![program];
        let listener = UnixListener::bind(settings.executor_socket()).unwrap();
        let (queues, mut others) = queues();
        let invocation = Invocation {
            config: "x".into(),
            socket: None,
            log_refused: false,
            binary: "/nowhere/xbeat".into(),
        };
        let thread =
            start(&settings, &invocation.into(), &Start::Fresh, queues, &Arc::default()).unwrap().unwrap();
        assert_eq!(others.reported().healthy_until, Instant::ZERO);
        others.mailbox.post_command(web(), 1, ServicesCommand::Run);
        let mut executor = FakeExecutor::accept(&listener);
        let checks = vec![CheckReport {
            name: "process nginx".to_owned(),
            passes: Some(true),
            failure: None,
            warning: None,
        }];
        executor.report(&Report::Group(Box::new(GroupReport { checks, ..report(Phase::Running, None) })));
        while others.reported().state != ServicesState::Running {
            std::thread::yield_now();
        }
        if handed_over {
            others.handed_over.set(PauseReason::Restart).unwrap();
        }
        drop(thread);
        assert!(others.view.read().groups["web"].checks[0].passes.unwrap());
        let command = |number, command| Request::Command { group: "web".to_owned(), number, command };
        let Request::Configure(configured) = executor.read() else {
            panic!("it begins with its configuration")
        };
        assert_eq!((configured.programs.len(), executor.read()), (1, command(1, ServicesCommand::Run)));
        if !handed_over {
            let rest = Configuration { programs: Vec::new(), is_shutting_down: true, ..*configured };
            assert_eq!(executor.read(), command(2, ServicesCommand::Stop));
            assert_eq!(executor.read(), Request::Configure(Box::new(rest)));
        }
        assert_eq!(executor.0.read_line(&mut String::new()).unwrap(), 0);
    }
}

#[test]
fn without_systemd_the_agent_starts_the_executor() {
    let directory = tempfile::tempdir().unwrap();
    let settings = settings(directory.path(), None);
    let binary = directory.path().join("xbeat");
    let started = directory.path().join("started");
    let script = |exit: u8| {
        std::fs::write(&binary, format!("#!/bin/sh\necho \"$@\" >>{}\nexit {exit}\n", started.display()))
            .unwrap();
        std::fs::set_permissions(&binary, std::fs::Permissions::from_mode(0o755)).unwrap();
    };
    script(1);
    let socket = Some(settings.control_socket.clone());
    let invocation =
        Invocation { config: "/etc/x.toml".into(), socket, log_refused: false, binary: binary.clone() };
    let (queues, _others) = queues();
    let mut services = ExecutorClient::new(&settings, queues, Arc::default(), Instant::ZERO);
    services.launcher = Some(Launcher { invocation: invocation.into(), next_attempt: Instant::ZERO });
    run_until_idle(&mut services, 1);
    assert!(
        services
            .view
            .unreachable_reason
            .as_deref()
            .unwrap()
            .contains("cannot be started: it ended with exit status: 1")
    );
    script(0);
    for at_s in [2, 3, 7, 8] {
        run_until_idle(&mut services, at_s);
    }
    let line = format!(
        "--config /etc/x.toml --socket {} executor --background\n",
        settings.control_socket.display()
    );
    assert_eq!(std::fs::read_to_string(started).unwrap(), line.repeat(2), "launches are rate-limited");

    let _listener = UnixListener::bind(settings.executor_socket()).unwrap();
    run_until_idle(&mut services, 9);
    assert!(services.executor.is_some());
}
