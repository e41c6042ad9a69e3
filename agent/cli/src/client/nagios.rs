//! `xbeat status --check`: prints one line and sets the exit code, following the plugin convention of Nagios
//! and Icinga.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread::park_timeout;
use std::time::Duration;

use agent_api::problem::{Code, Severity};
use agent_api::problem_status::ProblemStatus;
use agent_api::status::{GroupStatus, Status};
use agent_api::verdict::Served;
use agent_core::Instant;
use agent_kernel::clock;

use crate::client::Agent;
use crate::print::{self, Exit, Failure};

/// Time for which the peers' reports are waited for. Nagios plugins get 10 s by convention.
const REPORT_TIMEOUT: Duration = Duration::from_secs(7);
/// Time in which a request is repeated. Between two processes of an agent, nothing shows that it restarts.
const RESTART_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A plugin state, whose value is the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
enum Verdict {
    Ok = 0,
    Warning = 1,
    Critical = 2,
    Unknown = 3,
}

impl Verdict {
    const fn word(self) -> &'static str {
        match self {
            Self::Ok => "OK",
            Self::Warning => "WARNING",
            Self::Critical => "CRITICAL",
            Self::Unknown => "UNKNOWN",
        }
    }
}

pub(crate) fn check(config: &Path, socket: Option<PathBuf>) -> ExitCode {
    let status = settled_status(move || Agent::connect(config, socket.clone())?.status());
    let (verdict, line) = match status {
        Ok(status) => evaluate_status(&status),
        Err(failure) => evaluate_failure(&failure),
    };
    // The exit code is valid even if the output cannot be written.
    let _ = print::out(&format!("XBEAT {}: {line}\n", verdict.word()));
    (verdict as u8).into()
}

/// Polls the status until a restart of this agent or of a peer is over, so that it raises no alarm.
fn settled_status(mut fetch: impl FnMut() -> Result<Box<Status>, Failure>) -> Result<Box<Status>, Failure> {
    let start = clock::now();
    loop {
        let result = fetch();
        let timeout = match &result {
            Ok(status) if status.has_problem(Code::ReportPending, None) => REPORT_TIMEOUT,
            Ok(status) if has_just_started(status) && !status.problems.is_empty() => RESTART_TIMEOUT,
            Err(failure) if matches!(failure.exit, Exit::Failed | Exit::NotRunning) => RESTART_TIMEOUT,
            Ok(_) | Err(_) => Duration::ZERO,
        };
        if clock::now().since(start) >= timeout {
            return result;
        }
        park_timeout(POLL_INTERVAL);
    }
}

fn has_just_started(status: &Status) -> bool {
    clock::now().since(Instant(status.process.started_ns)) < RESTART_TIMEOUT
}

fn evaluate_status(status: &Status) -> (Verdict, String) {
    let unserved = status.groups_where(Served::is_outage);
    let unknown = status.groups_where(|served| served == Served::Unknown);
    let unchecked = status.groups_where(|served| served == Served::Unchecked);
    // A node without quorum may be the only one that is cut off.
    let is_critical =
        |problem: &ProblemStatus| problem.severity() == Severity::Critical && !problem.is(Code::NoQuorum);
    let problems = status.problems.as_slice();
    let (verdict, text) = if !unserved.is_empty() {
        (Verdict::Critical, format!("not served: {}; {}", unserved.join(", "), summarize(problems)))
    } else if status.problem_details.iter().any(is_critical) {
        (Verdict::Critical, summarize(problems))
    } else if !unknown.is_empty() {
        (
            Verdict::Unknown,
            format!("this node cannot determine who serves {}; {}", unknown.join(", "), summarize(problems)),
        )
    } else if !unchecked.is_empty() {
        (Verdict::Warning, format!("not checked: {}; {}", unchecked.join(", "), summarize(problems)))
    } else if problems.is_empty() && status.has_problem(Code::ReportPending, None) {
        (
            Verdict::Unknown,
            format!("{}; waiting for the other nodes' reports", describe_holders(&status.groups)),
        )
    } else if problems.is_empty() {
        (Verdict::Ok, describe_holders(&status.groups))
    } else {
        (Verdict::Warning, summarize(problems))
    };
    let mut perfdata = format!("problems={};0 unserved={};;0", problems.len(), unserved.len());
    if !unchecked.is_empty() {
        perfdata += &format!(" unchecked={};0", unchecked.len());
    }
    (verdict, format!("{} | {perfdata}", on_one_line(&text)))
}

fn evaluate_failure(failure: &Failure) -> (Verdict, String) {
    let verdict = match failure.exit {
        Exit::NotRunning | Exit::Failed | Exit::Done => Verdict::Critical,
        Exit::NotPermitted | Exit::Configuration | Exit::Usage => Verdict::Unknown,
    };
    (verdict, on_one_line(&failure.text))
}

fn describe_holders(groups: &[GroupStatus]) -> String {
    let served =
        |group: &GroupStatus| Some(format!("{} is served by {}", group.name, group.holder.as_ref()?));
    let served: Vec<String> = groups.iter().filter_map(served).collect();
    if served.is_empty() { "there are no groups".to_owned() } else { served.join(", ") }
}

/// Returns the most urgent problem, and the number of further ones.
fn summarize(problems: &[String]) -> String {
    match problems {
        [] => "see `xbeat status`".to_owned(),
        [only] => only.clone(),
        [first, more @ ..] => format!("{first} (and {} more: run `xbeat status`)", more.len()),
    }
}

/// Joins lines, and avoids `|`, which would start the performance data. A command would be broken without it.
fn on_one_line(text: &str) -> String {
    let parts = text.trim_end().split('`').enumerate();
    let parts = parts.map(
        |(index, part)| if index % 2 == 1 && part.contains('|') { "..., see xbeat status" } else { part },
    );
    Vec::from_iter(parts).join("`").replace('\n', "; ").replace('|', "/")
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_command_with_a_pipe_is_left_out_rather_than_broken() {
        assert_eq!(
            super::on_one_line("a|b: run `x || y`, then `z`"),
            "a/b: run `..., see xbeat status`, then `z`"
        );
    }

    use agent_api::problem::Details;
    use agent_api::states::Word::Known;
    use agent_api::status::NodeStatus;
    use agent_common::Progress;

    use super::*;

    fn status(holder: Option<&str>, progress: Progress, problems: &[&str]) -> Status {
        let group = GroupStatus {
            name: "web".to_owned(),
            holder: holder.map(str::to_owned),
            progress: Some(Known(progress)),
            ..GroupStatus::default()
        };
        Status {
            node: "alpha".to_owned(),
            quorum: true,
            groups: vec![group],
            problems: problems.iter().map(|&problem| problem.to_owned()).collect(),
            ..Status::default()
        }
    }

    #[test]
    fn the_line_has_the_problem_and_the_exit_code_its_severity() {
        use Progress::{Failed, Serving, Starting};
        for (mut status, verdict, line) in [
            (
                status(Some("alpha"), Serving, &[]),
                Verdict::Ok,
                "web is served by alpha | problems=0;0 unserved=0;;0",
            ),
            (
                status(Some("beta"), Serving, &["a|b\nc", "d"]),
                Verdict::Warning,
                "a/b; c (and 1 more: run `xbeat status`) | problems=2;0 unserved=0;;0",
            ),
            (
                status(Some("alpha"), Starting, &["it starts"]),
                Verdict::Critical,
                "not served: web; it starts | problems=1;0 unserved=1;;0",
            ),
            (
                status(Some("beta"), Failed, &["it fails"]),
                Verdict::Critical,
                "not served: web; it fails | problems=1;0 unserved=1;;0",
            ),
            (
                status(None, Serving, &["nobody may"]),
                Verdict::Critical,
                "not served: web; nobody may | problems=1;0 unserved=1;;0",
            ),
            (
                Status { quorum: false, ..status(None, Serving, &["cut off"]) },
                Verdict::Unknown,
                "this node cannot determine who serves web; cut off | problems=1;0 unserved=0;;0",
            ),
            (
                Status { maintenance: true, ..status(Some("alpha"), Serving, &["maintenance"]) },
                Verdict::Warning,
                "not checked: web; maintenance | problems=1;0 unserved=0;;0 unchecked=1;0",
            ),
            (Status::default(), Verdict::Ok, "there are no groups | problems=0;0 unserved=0;;0"),
        ] {
            let web = status.groups.first();
            let unchecked = status.maintenance.then(|| Details::GroupUnchecked {}.on("alpha"));
            let problem = web.and_then(|web| status.not_running(web, false)).or(unchecked);
            let details = problem.map(|problem| ProblemStatus::new(&problem.in_group("web"), None));
            status.problem_details.extend(details);
            assert_eq!(evaluate_status(&status), (verdict, line.to_owned()));
        }
    }

    fn pending(peer_version: &str) -> Status {
        let beta = NodeStatus {
            name: "beta".to_owned(),
            version: Some(peer_version.to_owned()),
            ..NodeStatus::default()
        };
        Status {
            version: agent_core::RELEASE.to_string(),
            nodes: vec![beta],
            problem_details: vec![ProblemStatus::new(&Details::ReportPending {}.on("beta"), None)],
            ..status(Some("alpha"), Progress::Serving, &[])
        }
    }

    #[test]
    fn a_pending_report_is_unknown_even_during_an_upgrade() {
        assert_eq!(evaluate_status(&pending("0.6.0")).0, Verdict::Unknown);
    }

    #[test]
    fn a_restart_and_a_pending_report_are_waited_for() {
        let mut answers =
            [Err(Failure::new(Exit::Failed, "closed")), Ok(pending("0.6.0")), Ok(Status::default())]
                .into_iter();
        let settled = settled_status(|| answers.next().unwrap().map(Box::new));
        assert_eq!(settled.ok(), Some(Box::default()));
    }

    #[test]
    fn no_agent_is_critical_and_permission_denied_is_unknown() {
        for (exit, verdict) in [
            (Exit::NotRunning, Verdict::Critical),
            (Exit::Failed, Verdict::Critical),
            (Exit::NotPermitted, Verdict::Unknown),
            (Exit::Configuration, Verdict::Unknown),
        ] {
            assert_eq!(evaluate_failure(&Failure::new(exit, "x\n")), (verdict, "x".to_owned()), "{exit:?}");
        }
    }

    #[test]
    fn a_critical_problem_of_a_standby_is_not_counted_as_unserved() {
        let ahead = Details::ReplicaAhead { local: "2".into(), primary: "1".into(), holder: "alpha".into() };
        let mut status = status(Some("alpha"), Progress::Serving, &["ahead"]);
        status.problem_details.push(ProblemStatus::new(&ahead.on("beta").in_group("web"), None));
        assert_eq!(
            evaluate_status(&status),
            (Verdict::Critical, "ahead | problems=1;0 unserved=0;;0".to_owned())
        );
    }
}
