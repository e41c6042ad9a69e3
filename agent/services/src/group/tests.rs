//! Tests of a whole group, with an init script as its service and real health checks.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use agent_config::services::{CheckMode, CheckSettings, OnNodes, Probe, ServiceKind, ServiceTimes};
use agent_core::ServicesState;
use agent_kernel::clock;
use tempfile::TempDir;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::LocalSet;

use super::*;
use crate::util::testing::{TEST_TIMEOUT, TestCgroup, lines};

/// Creates a service that starts a daemon, logs the calls of its script, and is healthy while the file `up`
/// exists.
fn service(directory: &Path, daemon: &str) -> GroupServices {
    let script = directory.join("script");
    let text = "#!/bin/sh\ncd ${0%/*} && echo $1 >>log && case $1 in
        start) touch runs; setsid sh -c 'DAEMON' & ;;
        stop) rm -f runs ;;
        status) [ -e runs ] || exit 3 ;;
        esac\n";
    fs::write(&script, text.replace("DAEMON", daemon)).unwrap();
    fs::set_permissions(&script, Permissions::from_mode(0o755)).unwrap();
    let kind = ServiceKind::Lsb { script };
    let service = ServiceSettings {
        name: "web".to_owned(),
        kind,
        times: ServiceTimes::default(),
        exclusive: false,
        nodes: OnNodes::All,
    };
    let probe = Probe::Exec {
        run: "/bin/ls".into(),
        arguments: vec![directory.join("up").display().to_string()],
        user: None,
    };
    let interval = Duration::from_millis(20);
    let check = CheckSettings {
        thresholds: Default::default(),
        weight: Default::default(),
        name: None,
        probe,
        interval,
        timeout: TEST_TIMEOUT,
        mode: CheckMode::Monitor,
        nodes: OnNodes::All,
    };
    GroupServices { services: vec![service], checks: vec![check], ..GroupServices::default() }
}

fn group(
    directory: &TempDir,
    settings: GroupServices,
    test_cgroup: &TestCgroup,
    sender: &EventSender,
) -> Group {
    let memory = StateWriter::new(directory.path().join("memory"));
    Group::new("g", settings, &test_cgroup.0, &Rc::default(), sender, &Rc::new(memory), &Rc::default())
}

/// Runs the executor's loop until the report satisfies the condition.
async fn until(
    group: &mut Group,
    events: &mut UnboundedReceiver<(String, ServiceEvent)>,
    condition: impl Fn(&GroupReport) -> bool,
) -> GroupReport {
    let work = async {
        loop {
            group.step(clock::now());
            let report = group.report(clock::now()).unwrap();
            if condition(&report) {
                return report;
            }
            tokio::select! {
            Some((_, event)) = events.recv() => group.handle_event(&event, clock::now()),
                            () = tokio::time::sleep(Duration::from_millis(1)) => {}
                        }
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, work).await.unwrap()
}

#[tokio::test]
async fn health_checks_decide_when_services_run_and_when_they_fail() {
    let Some(test_cgroup) = TestCgroup::new("health") else { return };
    let directory = tempfile::tempdir().unwrap();
    let (up, log) = (directory.path().join("up"), directory.path().join("log"));
    LocalSet::new()
        .run_until(async {
            let (sender, mut events) = unbounded_channel();
            let mut group = group(&directory, service(directory.path(), "sleep 1000"), &test_cgroup, &sender);
            group.set_command(1, ServicesCommand::Run);
            let started = until(&mut group, &mut events, |_| lines(&log).contains(&"start".to_owned())).await;
            assert_eq!(started.state, ServicesState::Starting);
            until(&mut group, &mut events, |report| report.checks[0].failure.is_some()).await;
            fs::write(&up, "").unwrap();
            let report =
                until(&mut group, &mut events, |report| report.state == ServicesState::Running).await;
            assert_eq!((&report.services[0].failure, &report.checks[0].failure), (&None, &None));

            fs::remove_file(&up).unwrap();
            let failed = until(&mut group, &mut events, |report| report.services[0].failure.is_some()).await;
            let reason = &failed.services[0].failure.as_ref().unwrap().reason;
            assert!(reason.contains("No such file"), "{reason}");
            fs::write(&up, "").unwrap();
            let report =
                until(&mut group, &mut events, |report| report.state == ServicesState::Running).await;
            assert_eq!(report.restarts_left + 1, group.settings.restarts.most);
        })
        .await;
}

/// The check fails, and a restart does not help. The group is offered to other nodes, but keeps trying here.
#[tokio::test]
async fn group_yields_after_the_failover_delay() {
    let Some(test_cgroup) = TestCgroup::new("waits") else { return };
    let directory = tempfile::tempdir().unwrap();
    let (up, log) = (directory.path().join("up"), directory.path().join("log"));
    fs::write(&up, "").unwrap();
    LocalSet::new()
        .run_until(async {
            let (sender, mut events) = unbounded_channel();
            let mut group = group(&directory, service(directory.path(), "sleep 1000"), &test_cgroup, &sender);
            group.set_command(1, ServicesCommand::Run);
            until(&mut group, &mut events, |report| report.state == ServicesState::Running).await;
            fs::remove_file(&up).unwrap();
            let began_at = clock::now();
            let report = until(&mut group, &mut events, |report| report.is_last_resort).await;
            assert!(clock::now().since(began_at) >= agent_api::executor::service::FAILOVER_DELAY);
            assert_eq!((report.state, report.restarts_left), (ServicesState::Starting, 2));
            let reason = &report.services[0].failure.as_ref().unwrap().reason;
            assert!(reason.contains("No such file"), "{reason}");

            let stops = || lines(&log).iter().filter(|call| *call == "stop").count();
            let before = stops();
            fs::write(&up, "").unwrap();
            let report =
                until(&mut group, &mut events, |report| report.state == ServicesState::Running).await;
            assert!(!report.is_last_resort, "it can stay");
            assert_eq!(stops(), before, "it was stopped for being slow");
        })
        .await;
}

#[tokio::test]
async fn a_daemon_that_outlives_its_stop_may_write_its_data() {
    let Some(test_cgroup) = TestCgroup::new("writes") else { return };
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("up"), "").unwrap();
    // A signal stops this daemon while its service is being stopped.
    let daemon = r#"trap "sleep 0.5; echo written >>log; exit" TERM; echo ready >>log
        while [ -e runs ]; do sleep 0.01; done; kill -STOP $$; while :; do sleep 0.1; done"#;
    let has_logged = |line: &str| lines(&directory.path().join("log")).contains(&line.to_owned());
    LocalSet::new()
        .run_until(async {
            let (sender, mut events) = unbounded_channel();
            let mut group = group(&directory, service(directory.path(), daemon), &test_cgroup, &sender);
            group.set_command(1, ServicesCommand::Run);
            until(&mut group, &mut events, |report| {
                report.state == ServicesState::Running && has_logged("ready")
            })
            .await;
            group.set_command(2, ServicesCommand::Stop);
            until(&mut group, &mut events, |report| report.state == ServicesState::Stopped).await;
            assert!(has_logged("written"));
        })
        .await;
}

#[tokio::test]
async fn exit_before_the_first_passed_check_fails_immediately() {
    let Some(test_cgroup) = TestCgroup::new("unhealthy") else { return };
    let directory = tempfile::tempdir().unwrap();
    let settings = service(directory.path(), "sleep 0.1; rm runs");
    LocalSet::new()
        .run_until(async {
            let (sender, mut events) = unbounded_channel();
            let mut group = group(&directory, settings, &test_cgroup, &sender);
            group.set_command(1, ServicesCommand::Run);
            // The start may take a minute, which is longer than this test waits.
            let report = until(&mut group, &mut events, |report| report.services[0].failure.is_some()).await;
            assert_eq!(report.services[0].failure.as_ref().unwrap().reason, "it does not run any more");
        })
        .await;
}

#[tokio::test]
async fn shared_resource_stays_until_both_groups_have_left() {
    let Some(test_cgroup) = TestCgroup::new("shared") else { return };
    let directory = tempfile::tempdir().unwrap();
    // The service has no processes, like a route.
    let settings = GroupServices { checks: Vec::new(), ..service(directory.path(), "true") };
    let state_file = directory.path().join("runs");
    LocalSet::new()
        .run_until(async {
            let shared = Rc::default();
            let memory = Rc::new(StateWriter::new(directory.path().join("memory")));
            let (sender, mut events) = unbounded_channel();
            let mut groups = ["a", "b"].map(|name| {
                Group::new(name, settings.clone(), &test_cgroup.0, &Rc::default(), &sender, &memory, &shared)
            });
            for (command, state) in [
                (ServicesCommand::Run, ServicesState::Running),
                (ServicesCommand::Stop, ServicesState::Stopped),
            ] {
                for group in &mut groups {
                    group.set_command(1, command);
                    assert!(
                        state_file.exists() || command == ServicesCommand::Run,
                        "the other group still needs it"
                    );
                    until(group, &mut events, |report| report.state == state).await;
                }
            }
            assert!(!state_file.exists());
        })
        .await;
}

#[tokio::test]
async fn new_check_has_no_effect_until_it_has_passed_once() {
    let Some(test_cgroup) = TestCgroup::new("doubt") else { return };
    let directory = tempfile::tempdir().unwrap();
    let (up, log) = (directory.path().join("up"), directory.path().join("log"));
    let settings = service(directory.path(), "sleep 1000");
    let mut corrected = settings.clone();
    corrected.checks[0].probe =
        Probe::Exec { run: "/bin/ls".into(), arguments: vec![log.display().to_string()], user: None };
    LocalSet::new()
        .run_until(async {
            let (sender, mut events) = unbounded_channel();
            let mut group = group(&directory, settings.clone(), &test_cgroup, &sender);
            group.set_command(1, ServicesCommand::Run);
            until(&mut group, &mut events, |report| report.checks[0].failure.is_some()).await;
            // The start would wait for the old check for longer than this test runs.
            group.configure(corrected);
            until(&mut group, &mut events, |report| report.state == ServicesState::Running).await;

            group.configure(settings);
            let report =
                until(&mut group, &mut events, |report| report.checks[0].passes == Some(false)).await;
            assert!(report.checks[0].warning.as_ref().is_some_and(|text| text.contains("do not count yet")));
            assert_eq!((report.state, &report.services[0].failure), (ServicesState::Running, &None));
            assert_eq!(group.saved_state().unproven_checks.len(), 1, "the next executor knows it, too");

            // The service dies, and starts without waiting for that check.
            fs::remove_file(directory.path().join("runs")).unwrap();
            group.handle_event(&ServiceEvent::Changed { service: 0, was_running: true }, clock::now());
            until(&mut group, &mut events, |report| report.services[0].failure.is_some()).await;
            until(&mut group, &mut events, |report| report.state == ServicesState::Running).await;

            fs::write(&up, "").unwrap();
            until(&mut group, &mut events, |report| report.checks[0].passes == Some(true)).await;
            fs::remove_file(&up).unwrap();
            let is_new = |report: &GroupReport| {
                let failure = report.services[0].failure.as_ref();
                failure.is_some_and(|failure| failure.reason.contains("No such file"))
            };
            until(&mut group, &mut events, is_new).await;
        })
        .await;
}

#[tokio::test]
async fn removed_service_and_the_rest_of_its_group_keep_running() {
    let Some(test_cgroup) = TestCgroup::new("taken") else { return };
    let directories = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let [first, second] =
        directories.each_ref().map(|directory| service(directory.path(), "sleep 1000").services);
    let logs = || {
        directories
            .each_ref()
            .map(|directory| lines(&directory.path().join("log")).contains(&"stop".to_owned()))
    };
    let rest = GroupServices {
        services: second
            .into_iter()
            .map(|settings| ServiceSettings { name: "rest".to_owned(), ..settings })
            .collect(),
        ..GroupServices::default()
    };
    let both = GroupServices { services: [first, rest.services.clone()].concat(), ..rest.clone() };
    LocalSet::new()
        .run_until(async {
            let (sender, mut events) = unbounded_channel();
            let mut group = group(&directories[0], both, &test_cgroup, &sender);
            group.set_command(1, ServicesCommand::Run);
            until(&mut group, &mut events, |report| report.state == ServicesState::Running).await;
            // Each service was stopped before its start.
            directories.iter().for_each(|directory| fs::remove_file(directory.path().join("log")).unwrap());
            group.configure(rest);
            let report = until(&mut group, &mut events, |report| report.services.len() == 1).await;
            assert_eq!((report.state, report.services[0].name.as_str()), (ServicesState::Running, "rest"));
            group.set_command(2, ServicesCommand::Stop);
            until(&mut group, &mut events, |report| report.state == ServicesState::Stopped).await;
            assert_eq!(logs(), [false, true]);

            group.set_command(3, ServicesCommand::Run);
            until(&mut group, &mut events, |report| report.state == ServicesState::Running).await;
            group.remove();
            group.step(clock::now());
            assert!(group.is_gone(), "the whole group is removed, without waiting");
        })
        .await;
}
