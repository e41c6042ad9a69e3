//! Tests of hooks, with real child processes.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::time::Duration;

use agent_config::services::OnNodes;
use serde_json::json;
use tokio::task::LocalSet;

use super::*;
use crate::util::testing::{TEST_TIMEOUT, TestCgroup, lines, until};

fn hook(text: &str, timeout: Duration) -> HookSettings {
    let arguments = vec!["-c".to_owned(), text.to_owned()];
    HookSettings {
        on: vec!["group".to_owned()],
        run: "/bin/sh".into(),
        arguments,
        timeout,
        user: None,
        nodes: OnNodes::All,
    }
}

/// Creates hooks, and returns them with the receiver of their failure reports.
fn hooks(parent_cgroup: Cgroup, settings: Vec<HookSettings>) -> (Hooks, Receiver<Report>) {
    let (failures, reports) = mpsc::channel(10);
    let mut hooks = Hooks::new(Background::new(parent_cgroup, || {}), failures, Rc::default());
    hooks.configure(settings);
    (hooks, reports)
}

/// Returns the failures that were reported since the last call.
fn failures(reports: &mut Receiver<Report>) -> Vec<String> {
    let mut failures = Vec::new();
    while let Ok(report) = reports.try_recv() {
        let Report::Hook { failure, .. } = report else { panic!("{report:?}") };
        failures.push(failure);
    }
    failures
}

#[tokio::test]
async fn events_come_in_order_as_json_and_in_the_environment() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let text = format!("cat >>{0}; env | grep XBEAT | sort >>{0}", log.display());
    LocalSet::new()
        .run_until(async {
            let (mut hooks, reports) = hooks(Cgroup::NONE, vec![hook(&text, TEST_TIMEOUT)]);
            hooks.dispatch("peer".to_owned(), json!({ "event": "peer" }));
            for epoch in [7, 8] {
                let event = json!({ "epoch": epoch, "event": "group", "is": true, "list": [1], "none": null, "to": "a\0 b" });
                hooks.dispatch("group".to_owned(), event);
            }
            until(|| lines(&log).len() == 12).await;
            let expected = |epoch: u32| {
                let json = format!(r#"{{"epoch":{epoch},"event":"group","is":true,"list":[1],"none":null,"to":"a\u0000 b"}}"#);
                let rest = ["XBEAT_EVENT=group", "XBEAT_IS=true", "XBEAT_NONE=", "XBEAT_TO=a b"].map(str::to_owned);
                [vec![json, format!("XBEAT_EPOCH={epoch}")], rest.to_vec()].concat()
            };
            assert_eq!(lines(&log), [expected(7), expected(8)].concat());
            assert!(reports.is_empty());
        })
        .await;
}

#[test]
fn the_saved_state_of_earlier_releases_is_read_whole() {
    for (release, text) in test_support::release_samples("executor.hooks") {
        let saved: SavedHooks = serde_json::from_str(&text).unwrap();
        assert!(saved.hooks[0].delivered.contains_key("web"), "{release}: {text}");
        let old = serde_json::from_str(&text).unwrap();
        assert_eq!(test_support::lost_field(&old, &serde_json::to_value(saved).unwrap()), None, "{release}");
    }
}

/// Users' hooks rely on these variables.
#[test]
fn variables_are_those_of_the_last_release() {
    let releases = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/releases");
    let mut seen = 0;
    for entry in fs::read_dir(releases).unwrap() {
        let path = entry.unwrap().path().join("hook.txt");
        let Ok(text) = fs::read_to_string(&path) else { continue };
        let (released, event) = text.trim_end().rsplit_once('\n').unwrap();
        let fields: Value = serde_json::from_str(event).unwrap();
        let kind = fields["event"].as_str().unwrap().to_owned();
        let current: Vec<String> =
            environment(&Event { kind, fields }).map(|(name, value)| format!("{name}={value}")).collect();
        for variable in released.lines() {
            assert!(
                current.iter().any(|present| present == variable),
                "{variable} of {} is gone: {current:?}",
                path.display()
            );
            seen += 1;
        }
    }
    assert!(seen > 0, "there are no samples");
}

#[tokio::test]
async fn hooks_that_fail_hang_or_ignore_their_input_block_nothing() {
    let Some(test_cgroup) = TestCgroup::new("hooks") else { return };
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let settings = vec![
        hook(&format!("echo done >>{}", log.display()), TEST_TIMEOUT),
        hook("echo no mail here >&2; exit 3", TEST_TIMEOUT),
        hook("trap '' TERM; setsid sleep 1000 & while :; do :; done", Duration::from_millis(300)),
        HookSettings { run: "/nowhere".into(), ..hook("", TEST_TIMEOUT) },
    ];
    LocalSet::new()
        .run_until(async {
            let (mut hooks, mut reports) = hooks(test_cgroup.0.clone(), settings);
            // The event is longer than a pipe can hold.
            let event = json!({ "reason": "x".repeat(100_000) });
            hooks.dispatch("group".to_owned(), event.clone());
            hooks.dispatch("group".to_owned(), event);
            until(|| lines(&log).len() == 2 && reports.len() == 6).await;
            let mut failures = failures(&mut reports);
            failures.sort();
            failures.dedup();
            let timed_out = "it took longer than 300ms, and was killed";
            assert_eq!(
                failures,
                [
                    "/nowhere does not exist. Install its package, or copy it there.",
                    timed_out,
                    "no mail here (exit code 3)"
                ]
            );
            tokio::time::timeout(TEST_TIMEOUT, test_cgroup.0.wait_empty()).await.unwrap().unwrap();
        })
        .await;
}

#[tokio::test]
async fn background_processes_of_a_hook_keep_running() {
    let Some(test_cgroup) = TestCgroup::new("left") else { return };
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    // The daemon keeps the output of its hook open.
    let daemon = format!("sleep 1000 & echo $! >>{}; exit $XBEAT_N", log.display());
    let hanging = "setsid sleep 1000 & sleep 1000";
    LocalSet::new()
        .run_until(async {
            let settings = vec![hook(&daemon, TEST_TIMEOUT), hook(hanging, Duration::from_millis(300))];
            let (mut hooks, mut reports) = hooks(test_cgroup.0.clone(), settings);
            for n in [0, 3] {
                hooks.dispatch("group".to_owned(), json!({ "n": n }));
            }
            until(|| lines(&log).len() == 2 && reports.len() == 3).await;
            let timed_out = "it took longer than 300ms, and was killed";
            let mut failures = failures(&mut reports);
            failures.sort();
            assert_eq!(failures, ["exit code 3", timed_out, timed_out]);
            let live_processes = || {
                let mut processes: Vec<String> =
                    test_cgroup.0.processes().unwrap().iter().map(ToString::to_string).collect();
                processes.sort();
                processes
            };
            let mut daemons = lines(&log);
            daemons.sort();
            until(|| live_processes() == daemons).await;
            until(|| hooks.reports() == [Report::Background { hook: "/bin/sh".to_owned(), runs: 2 }]).await;
        })
        .await;
}

#[tokio::test]
async fn queue_overflow_drops_events_and_is_reported_once() {
    let directory = tempfile::tempdir().unwrap();
    let (gate, log) = (directory.path().join("gate"), directory.path().join("log"));
    let text =
        format!("until [ -e {} ]; do sleep 0.01; done; echo $XBEAT_N >>{}", gate.display(), log.display());
    LocalSet::new()
        .run_until(async {
            let (mut hooks, mut reports) = hooks(Cgroup::NONE, vec![hook(&text, TEST_TIMEOUT)]);
            for n in 0..2 * QUEUE_CAPACITY {
                hooks.dispatch("group".to_owned(), json!({ "n": n }));
            }
            assert_eq!(failures(&mut reports), ["100 events are queued for it: further ones are dropped"]);
            // A removed hook still handles its queued events.
            hooks.configure(Vec::new());
            fs::write(&gate, "").unwrap();
            until(|| lines(&log).len() == QUEUE_CAPACITY).await;
            assert_eq!(lines(&log), (0..QUEUE_CAPACITY).map(|n| n.to_string()).collect::<Vec<_>>());
        })
        .await;
}
