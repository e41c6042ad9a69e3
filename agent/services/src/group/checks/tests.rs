//! Tests of the three check modes, with real check programs.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::path::Path;

use agent_config::services::{OnNodes, Probe, Weight};
use tokio::task::LocalSet;

use super::*;
use crate::util::testing::{TEST_TIMEOUT, lines, until};

const INTERVAL: Duration = Duration::from_millis(20);

const CHECK_DURATION: Duration = Duration::from_millis(20);

/// Returns a slow check that passes while `file` exists.
fn check(file: &Path, mode: CheckMode) -> CheckSettings {
    let text = format!("sleep {}; ls {}", CHECK_DURATION.as_secs_f64(), file.display());
    let probe = Probe::Exec { run: "/bin/sh".into(), arguments: vec!["-c".to_owned(), text], user: None };
    CheckSettings {
        name: None,
        probe,
        thresholds: Default::default(),
        weight: Default::default(),
        interval: INTERVAL,
        timeout: TEST_TIMEOUT,
        mode,
        nodes: OnNodes::All,
    }
}

fn passes(checks: &Checks) -> Vec<Option<bool>> {
    checks.reports().iter().map(|report| report.passes).collect()
}

#[tokio::test]
async fn failing_node_is_last_resort_or_may_not_serve() {
    let directory = tempfile::tempdir().unwrap();
    let [preferred, required] = ["preferred", "required"].map(|name| directory.path().join(name));
    let settings = [check(&preferred, CheckMode::Prefer), check(&required, CheckMode::Require)];
    fs::write(&preferred, "").unwrap();
    fs::write(&required, "").unwrap();
    let count = Rc::new(Cell::new(0));
    let counted = Rc::clone(&count);
    LocalSet::new()
        .run_until(async {
            let checks = Checks::new(&settings, &Cgroup::NONE, move || counted.set(counted.get() + 1));
            assert_eq!((checks.healthy_until(), checks.have_results()), (Some(Instant::ZERO), false));

            let before = clock::now();
            until(|| checks.healthy_until() != Some(Instant::ZERO)).await;
            let first = checks.healthy_until().unwrap();
            let allowance = 2 * (INTERVAL + TEST_TIMEOUT);
            assert!(
                first >= before.after(allowance)
                    && first.after(CHECK_DURATION) <= clock::now().after(allowance)
            );
            assert!(checks.failed().is_none() && checks.have_results());
            until(|| passes(&checks) == [Some(true), Some(true)]).await;
            let notifications = count.get();
            until(|| checks.healthy_until().unwrap() > first).await;
            assert!(count.get() > notifications, "each successful probe extends the permission to serve");

            fs::remove_file(&preferred).unwrap();
            until(|| checks.failed().is_some()).await;
            assert!(checks.healthy_until().unwrap() > Instant::ZERO);
            fs::remove_file(&required).unwrap();
            until(|| checks.healthy_until() == Some(Instant::ZERO)).await;
            let reason = checks.reports()[1].failure.clone().unwrap().reason;
            assert!(reason.contains("No such file"), "{reason}");

            fs::write(&preferred, "").unwrap();
            fs::write(&required, "").unwrap();
            until(|| checks.failed().is_none() && checks.healthy_until() != Some(Instant::ZERO)).await;
        })
        .await;
}

#[tokio::test]
async fn services_have_started_once_they_pass_and_fail_with_their_checks() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("up");
    let settings = [check(&file, CheckMode::Monitor)];
    LocalSet::new()
        .run_until(async {
            let mut checks = Checks::new(&settings, &Cgroup::NONE, || {});
            assert_eq!((checks.healthy_until(), checks.have_results()), (None, true));
            let timeout = until(|| checks.reports()[0].failure.is_some());
            let failure = checks.wait_until_passing(timeout).await.unwrap_err().to_string();
            assert!(failure.starts_with("/bin/sh: ") && failure.contains("No such file"), "{failure}");

            let start = tokio::task::spawn_local(checks.wait_until_passing(tokio::time::sleep(TEST_TIMEOUT)));
            tokio::time::sleep(Duration::from_millis(100)).await;
            assert!(!start.is_finished());
            fs::write(&file, "").unwrap();
            assert_eq!(start.await.unwrap(), Ok(()));
            assert_eq!(passes(&checks), [None], "it runs only where the services run");

            checks.monitor(true);
            until(|| passes(&checks) == [Some(true)]).await;
            fs::remove_file(&file).unwrap();
            until(|| checks.failure().is_some()).await;
            checks.monitor(false);
            assert_eq!((checks.failure(), passes(&checks)), (None, vec![None]));
            assert!(checks.reports()[0].failure.is_some(), "the newest failure is remembered");
        })
        .await;
}

#[tokio::test]
async fn a_check_never_runs_twice_at_once() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("log");
    let text = format!("echo begin >>{0}; sleep 0.1; echo end >>{0}", log.display());
    let probe = Probe::Exec { run: "/bin/sh".into(), arguments: vec!["-c".to_owned(), text], user: None };
    let settings = [CheckSettings {
        thresholds: Default::default(),
        weight: Default::default(),
        name: None,
        probe,
        interval: INTERVAL,
        timeout: TEST_TIMEOUT,
        mode: CheckMode::Prefer,
        nodes: OnNodes::All,
    }];
    LocalSet::new()
        .run_until(async {
            let _checks = Checks::new(&settings, &Cgroup::NONE, || {});
            until(|| lines(&log).len() >= 6).await;
            assert_eq!(lines(&log)[..6], ["begin", "end"].repeat(3));
        })
        .await;
}

#[tokio::test]
async fn failing_checks_are_minor_while_a_heavier_one_passes() {
    let directory = tempfile::tempdir().unwrap();
    let files = ["cache", "proxy", "backend"].map(|name| directory.path().join(name));
    files.iter().for_each(|file| fs::write(file, "").unwrap());
    let weighted = |(file, weight): (&std::path::PathBuf, u8)| CheckSettings {
        weight: Weight(weight),
        ..check(file, CheckMode::Prefer)
    };
    let settings = Vec::from_iter(files.iter().zip([5, 20, 20]).map(weighted));
    LocalSet::new()
        .run_until(async {
            let checks = Checks::new(&settings, &Cgroup::NONE, || {});
            until(|| passes(&checks) == [Some(true); 3]).await;
            for (file, weight, are_minor) in [(&files[0], 5, true), (&files[1], 25, false)] {
                let before = checks.failed();
                fs::remove_file(file).unwrap();
                until(|| checks.failed() != before).await;
                assert_eq!(checks.failed(), Some(FailedChecks { weight, are_minor }));
            }
        })
        .await;
}
