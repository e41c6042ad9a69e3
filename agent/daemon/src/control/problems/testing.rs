//! Test fixtures for the problem detectors: a healthy cluster status, and helpers to inject faults into it.

use std::fs;
use std::path::Path;
use std::time::Duration;

use agent_api::problem::{Code, Problem};
use agent_api::services::LastFailure;
use agent_api::states::InterfaceState;
use agent_api::states::Word::Known;
use agent_api::status::{GroupStatus, InterfaceStatus, LinkStatus, NodeHealth, NodeStatus, Status};
use agent_api::voters::Voters;
use agent_common::{Fault, Progress};
use agent_core::{LinkState, PeerState};

/// A fault, the code that it must raise, and a substring of the first line of `xbeat status`.
pub(super) type Case = (fn(&mut Status), Code, &'static str);

pub(super) const MINUTE: Duration = Duration::from_secs(60);

pub(super) fn names<const N: usize>(names: [&str; N]) -> Vec<String> {
    names.map(str::to_owned).to_vec()
}

pub(super) fn failure(reason: &str) -> LastFailure {
    LastFailure { failure: Some(reason.to_owned()), failed: Some(MINUTE) }
}

/// Returns the status of alpha, which serves web. beta could take over, and gamma is a witness.
pub(super) fn healthy() -> Status {
    let link = LinkStatus {
        link: "ucast:eth0".to_owned(),
        state: Known(LinkState::Up),
        port: Some(694),
        ..LinkStatus::default()
    };
    let nodes = ["alpha", "beta", "gamma"].map(|name| NodeStatus {
        name: name.to_owned(),
        state: Known(PeerState::Up),
        witness: name == "gamma",
        last_seen: Some(Duration::ZERO),
        links: if name == "alpha" { Vec::new() } else { vec![link.clone()] },
        version: Some(agent_core::RELEASE.to_string()),
        ..NodeStatus::default()
    });
    let web = GroupStatus {
        name: "web".to_owned(),
        holder: Some("alpha".to_owned()),
        progress: Some(Known(Progress::Serving)),
        progress_time: Some(MINUTE),
        ready: names(["beta"]),
        ..GroupStatus::default()
    };
    let eth0 = InterfaceStatus {
        name: "eth0".to_owned(),
        state: Known(InterfaceState::Up),
        index: Some(2),
        receive_mode: None,
        receive_mode_reason: None,
        gate: Some("kernel".to_owned()),
        links: names(["ucast:eth0"]),
        is_admin_down: false,
        ingress_qdisc: false,
        carries_heartbeats: true,
    };
    Status {
        node: "alpha".to_owned(),
        version: agent_core::RELEASE.to_string(),
        quorum: true,
        nodes: nodes.to_vec(),
        groups: vec![web],
        interfaces: vec![eth0],
        voters: Voters { number: 1, names: names(["alpha", "beta", "gamma"]), ..Voters::default() },
        ..Status::default()
    }
}

pub(super) fn kill(node: &mut NodeStatus) {
    node.state = Known(PeerState::Dead);
    node.last_seen = Some(Duration::from_secs(6));
}

/// Makes a node a last resort for web.
pub(super) fn rank_lower(status: &mut Status, node: &str, faults: &[Fault]) {
    let web = &mut status.groups[0];
    web.standby.push(node.to_owned());
    if !faults.is_empty() {
        let faults = faults.iter().copied().map(Known).collect();
        web.health.push(NodeHealth { node: node.to_owned(), faults, failed_weight: 0, probation: false });
    }
}

pub(super) fn diagnose(mut status: Status, observed: Vec<Problem>) -> Status {
    super::fill_in(&mut status, observed, Vec::new());
    status
}

#[track_caller]
pub(super) fn assert_first(status: &Status, code: Code, text: &str) {
    let first = status.problem_details.first().map(|problem| problem.code.clone());
    assert_eq!(first, Some(Known(code)), "{:?}", status.problems);
    let line = status.problems.first().unwrap_or(&status.problem_details[0].message);
    assert!(line.contains(text), "{code:?}: {line}");
}

#[track_caller]
pub(super) fn assert_raised(cases: &[Case]) {
    for (fault, code, text) in cases {
        let mut status = healthy();
        fault(&mut status);
        assert_first(&diagnose(status, Vec::new()), *code, text);
    }
}

#[test]
fn a_healthy_cluster_has_no_problem() {
    let status = diagnose(healthy(), Vec::new());
    assert_eq!((status.problem_details, status.alarms), (Vec::new(), Vec::new()));
}

/// Appends the test code of all sources below `directory`.
fn read_tests(directory: &Path, tests: &mut String) {
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            read_tests(&path, tests);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(&path).unwrap();
            let is_all_tests =
                path.iter().any(|part| part == "tests") || path.to_string_lossy().ends_with("tests.rs");
            let test_module = source.split_once("\nmod tests {").map_or("", |(_, module)| module);
            tests.push_str(if is_all_tests { &source } else { test_module });
        }
    }
}

/// A test counts if it is next to the detectors and expects the code by its `Code` variant, or if it is an
/// integration test that waits for the code. Merely constructing a problem uses `Details`, and does not
/// count.
#[test]
fn each_code_has_a_test_that_raises_it() {
    const INTEGRATION_TESTS: &str = "../../tests/tests/integration";

    let mut tests = String::new();
    for directory in ["src/control", "../services/src", INTEGRATION_TESTS] {
        read_tests(&Path::new(env!("CARGO_MANIFEST_DIR")).join(directory), &mut tests);
    }
    let words: Vec<&str> =
        tests.split(|character: char| !character.is_alphanumeric() && character != ':').collect();
    let mut integration_tests = String::new();
    read_tests(&Path::new(env!("CARGO_MANIFEST_DIR")).join(INTEGRATION_TESTS), &mut integration_tests);
    let is_raised = |code: &Code| {
        let path = format!("Code::{code:?}");
        words.iter().any(|word| word.ends_with(&path))
            || integration_tests.contains(&format!("\"{}\"", code.word()))
    };
    let untested: Vec<&Code> = Code::ALL.iter().filter(|code| !is_raised(code)).collect();
    assert!(untested.is_empty(), "no test raises {untested:?}");
}
