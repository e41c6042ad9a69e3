//! Builds the report in which a node sends its problems and its readiness to its peers, and reads theirs.
//!
//! Earlier releases exchange the same as texts (`control/fragments.rs`):
//!
//! - [`Topic::Problems`]: one line of JSON for each problem that only this node can observe.
//! - [`Topic::Group`]: the readiness. The first line, which may be empty, is the reason why the group cannot run
//!   here. Warnings follow, then an empty line and the probe results.

use std::cmp::Reverse;
use std::time::Duration;

use agent_api::problem::{Code, Details, Problem, Severity, Subject, sanitize};
use agent_api::services::ServicesStatus;
use agent_api::status::{GroupStatus, PeerReportStatus};
use agent_api::transitions::truncate;
use agent_common::{GroupId, Release, Topic};
use agent_core::Instant;
use agent_core::reports::{NodeReport, Readiness};

use crate::control::fragments::capacity;

/// The first release that sends [`Topic::Problems`].
pub(in crate::control) const FIRST_RELEASE_WITH_CODES: Release = Release { major: 0, minor: 4, patch: 0 };
/// Maximum number of lines in [`Topic::Group`].
const LEGACY_LINES_MAX: usize = 8;
const TRUNCATION_SUFFIX: &str = "... (see `xbeat status` there)";
/// Bytes reserved for the [`Code::ProblemsOmitted`] line.
const OMISSION_RESERVE: usize = 200;
/// Bytes for the readiness of all groups. Beyond that, only the start of each blocker is sent.
const READINESS_MAX: usize = 4096;
const SHORT_BLOCKER_MAX: usize = 60;
/// Minimum interval between two reports that differ only in details. A report takes seconds to send, and a
/// new one restarts the transfer.
const DETAILS_INTERVAL: Duration = Duration::from_secs(20);

/// Limits how often changing details, such as a replica's lag, are sent.
#[derive(Debug, Default)]
pub struct Throttle {
    last: Option<(Vec<(Code, Subject)>, Instant)>,
    lines: Vec<String>,
}

impl Throttle {
    /// Returns the problems to report, one line each.
    pub(in crate::control) fn lines(&mut self, own: &[Problem], me: &str, now: Instant) -> &[String] {
        let mut shared: Vec<&Problem> = own.iter().filter(|problem| problem.entry().is_shared).collect();
        shared.sort_by_key(|problem| (Reverse(problem.severity), problem.code()));
        let keys: Vec<(Code, Subject)> =
            shared.iter().map(|problem| (problem.code(), problem.subject.clone())).collect();
        if self.last.as_ref().is_none_or(|(known, at)| *known != keys || now.since(*at) >= DETAILS_INTERVAL) {
            self.last = Some((keys, now));
            self.lines = encode(&shared, me);
        }
        &self.lines
    }
}

fn encode(problems: &[&Problem], me: &str) -> Vec<String> {
    let mut budget = capacity(Topic::Problems) - OMISSION_RESERVE;
    let mut lines = Vec::new();
    for line in problems.iter().map(|problem| problem.to_report_line()) {
        if let Some(rest) = budget.checked_sub(line.len() + 1) {
            budget = rest;
            lines.push(line);
        }
    }
    let count = (problems.len() - lines.len()) as u64;
    lines.extend((count > 0).then(|| Details::ProblemsOmitted { count }.on(me).to_report_line()));
    lines
}

/// Returns the report with these problems, and the [`readiness_lines`] of each group.
pub(in crate::control) fn build(problems: &[String], groups: &[(&str, Vec<String>)]) -> NodeReport {
    let parsed = groups.iter().filter_map(|(group, lines)| parse_readiness(group, lines.iter().cloned()));
    let mut readiness: Vec<Readiness> = parsed.collect();
    if groups.iter().flat_map(|(_, lines)| lines).map(String::len).sum::<usize>() > READINESS_MAX {
        for Readiness { blocker, warnings, probe_failures, .. } in &mut readiness {
            *blocker = blocker.as_deref().map(|text| truncate(text, SHORT_BLOCKER_MAX));
            warnings.clear();
            probe_failures.clear();
        }
    }
    NodeReport { problems: problems.to_vec(), readiness }
}

/// Parses the problems in the report of `peer`.
pub(in crate::control) fn decode(report: &NodeReport, peer: &str) -> Vec<Problem> {
    let problems = report.problems.iter().filter_map(|line| Problem::from_report_line(line));
    problems.map(|problem| reported_by(peer, problem)).collect()
}

/// Returns what the report of `peer` says about a group, if anything.
pub(in crate::control) fn readiness(
    report: &NodeReport,
    group: &str,
    peer: &str,
) -> Option<PeerReportStatus> {
    let found = report.readiness.iter().find(|readiness| readiness.group == group && readiness.has_text())?;
    let sanitized = |lines: &[String]| lines.iter().map(|line| sanitize(line)).collect();
    Some(PeerReportStatus {
        node: peer.to_owned(),
        blocker: found.blocker.as_deref().map(sanitize),
        warnings: sanitized(&found.warnings),
        probe_failures: sanitized(&found.probe_failures),
    })
}

fn reported_by(peer: &str, mut problem: Problem) -> Problem {
    problem.reporters = vec![peer.to_owned()];
    problem
}

/// Returns the lines of [`Topic::Group`]. `warnings` come from the executor, and the `extra` problems are
/// appended to them.
pub(in crate::control) fn readiness_lines(
    group: &GroupStatus,
    me: &str,
    warnings: &[String],
    extra: &[&Problem],
) -> Vec<String> {
    let instance =
        group.databases.iter().flat_map(|database| &database.nodes).find(|instance| instance.node == me);
    let blocker = instance.and_then(|instance| instance.problem.clone());
    let (blocking, extra): (Vec<&Problem>, Vec<&Problem>) =
        extra.iter().partition(|problem| problem.code() == Code::ProbePortUnavailable);
    let blocker = blocker
        .or_else(|| group.services.as_ref().and_then(ServicesStatus::unhealthy_reason))
        .or_else(|| group.missing_text())
        .or_else(|| blocking.first().map(|problem| problem.message().into()));
    let mut lines = vec![blocker.unwrap_or_default()];
    lines.extend_from_slice(warnings);
    lines.extend(
        extra.iter().filter(|problem| problem.severity > Severity::Info).map(|problem| problem.to_string()),
    );
    if !group.probe_failures.is_empty() {
        lines.push(String::new());
        lines.extend_from_slice(&group.probe_failures);
    }
    truncate_legacy(lines)
}

/// Truncates the longest lines until all fit, so that no problem is lost entirely.
fn truncate_legacy(mut lines: Vec<String>) -> Vec<String> {
    let budget = capacity(Topic::Group(GroupId::FIRST));
    if lines.len() > LEGACY_LINES_MAX {
        // The probe results are at the end, after their empty line.
        let probes = lines
            .iter()
            .skip(1)
            .position(String::is_empty)
            .map_or_else(Vec::new, |index| lines.split_off(index + 1));
        lines.truncate(LEGACY_LINES_MAX - 3);
        lines.push(format!("more warnings{TRUNCATION_SUFFIX}"));
        lines.extend(probes.into_iter().take(2));
    }
    let share = budget / lines.len() - 1;
    while lines.iter().map(|line| line.len() + 1).sum::<usize>() > budget
        && let Some(longest) =
            lines.iter_mut().max_by_key(|line| line.len()).filter(|line| line.len() > share)
    {
        longest.truncate(longest.floor_char_boundary(share - TRUNCATION_SUFFIX.len()));
        // A truncated command would be dangerous to run.
        if longest.matches('`').count() % 2 == 1 {
            longest.truncate(longest.rfind('`').unwrap_or_default());
        }
        longest.push_str(TRUNCATION_SUFFIX);
    }
    lines
}

/// Parses [`readiness_lines`]. Returns `None` if they say nothing.
pub(in crate::control) fn parse_readiness(
    group: &str,
    mut lines: impl Iterator<Item = String>,
) -> Option<Readiness> {
    let blocker = lines.next().filter(|line| !line.is_empty());
    let warnings = lines.by_ref().take_while(|line| !line.is_empty()).collect();
    let probe_failures = lines.collect();
    Some(Readiness { blocker, warnings, probe_failures, ..Readiness::new(group) }).filter(Readiness::has_text)
}

/// Converts the legacy report of a peer that sends no codes into problems.
pub(in crate::control) fn problems_from_legacy(
    report: &PeerReportStatus,
    group: &GroupStatus,
) -> Vec<Problem> {
    let blocked = report.blocker.iter().map(|reason| match group.databases.first() {
        Some(database) => {
            Details::DatabaseBlocked { database: database.name.clone(), reason: reason.into(), cause: None }
        }
        None => Details::ServicesBlocked { reason: reason.into() },
    });
    let service_warnings = report.warnings.iter().map(|text| Details::ServiceWarning { text: text.into() });
    let on_peer = blocked.chain(service_warnings).map(|details| details.on(&report.node));
    let probes =
        report.probe_failures.iter().map(|text| Problem::from(Details::ProbeFailed { text: text.into() }));
    on_peer.chain(probes).map(|problem| reported_by(&report.node, problem.in_group(&group.name))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::problems::fill_in;
    use crate::control::problems::testing::{assert_first, healthy, names};

    fn lagging(lag: &str) -> Problem {
        Details::ReplicaLagging { database: "pg".to_owned(), lag: lag.to_owned() }.on("beta").in_group("web")
    }

    fn received(own: &[Problem]) -> Vec<Problem> {
        let problems = Throttle::default().lines(own, "beta", Instant::ZERO).to_vec();
        assert!(problems.join("\n").len() <= capacity(Topic::Problems));
        decode(&build(&problems, &[]), "beta")
    }

    fn received_readiness(lines: Vec<String>) -> Option<PeerReportStatus> {
        readiness(&build(&[], &[("web", lines)]), "web", "beta")
    }

    #[test]
    fn a_reported_cause_replaces_the_local_symptom() {
        let mut status = healthy();
        status.groups[0].failing = names(["beta"]);
        let masked = Details::UnitMasked { unit: "nginx".to_owned() }.on("beta").in_group("web");
        let not_shared = Details::NodeDown { silent_ms: None }.on("gamma");
        fill_in(&mut status, Vec::new(), received(&[masked, not_shared]));
        assert_eq!(status.problems, ["web on beta: nginx is masked. Run `systemctl unmask nginx`."]);
        assert_eq!(status.problem_details[0].reporters, ["beta"]);
    }

    #[test]
    fn omitted_problems_are_counted() {
        let own: Vec<Problem> =
            (0..64).map(|group| lagging(&"x".repeat(2000)).in_group(&format!("g{group}"))).collect();
        let received = received(&own);
        let (last, sent) = received.split_last().unwrap();
        assert_eq!(last.code(), Code::ProblemsOmitted);
        assert_eq!(*last.details, Details::ProblemsOmitted { count: 64 - sent.len() as u64 });
    }

    #[test]
    fn an_unknown_code_is_shown() {
        let mut status = healthy();
        fill_in(
            &mut status,
            Vec::new(),
            decode(&build(&names([r#"{"code":"later","severity":"warning"}"#]), &[]), "beta"),
        );
        assert_first(&status, Code::DetailsUnavailable, "beta reports later. See `xbeat status` on beta.");
    }

    #[test]
    fn new_problems_are_sent_at_once_and_new_details_later() {
        let mut throttle = Throttle::default();
        let mut lines = |own: &[Problem], now| throttle.lines(own, "beta", now).concat();
        assert!(lines(&[lagging("1 min")], Instant::ZERO).contains("1 min"));
        assert!(lines(&[lagging("2 min")], Instant(1)).contains("1 min"));
        assert!(lines(&[lagging("2 min")], Instant::ZERO.after(DETAILS_INTERVAL)).contains("2 min"));
        assert_eq!(lines(&[], Instant::ZERO.after(DETAILS_INTERVAL)), "");
    }

    #[test]
    fn the_largest_report_can_be_sent() {
        let names: Vec<String> = (0..64).map(|group| format!("{group:063}")).collect();
        let groups: Vec<_> = names.iter().map(|name| (name.as_str(), vec!["x ".repeat(200); 2])).collect();
        let report = build(&["x".repeat(capacity(Topic::Problems))], &groups);
        let lengths =
            report.readiness.iter().map(|found| found.group.len() + found.blocker.as_ref().unwrap().len());
        // Each entry has six bytes of lengths and flags.
        let length = capacity(Topic::Problems) + lengths.map(|length| length + 6).sum::<usize>();
        assert!(report.readiness.len() == 64 && length + 100 < agent_core::reports::REPORT_MAX, "{length}");
    }

    #[test]
    fn a_long_legacy_report_is_truncated_without_losing_problems() {
        let mut web = healthy().groups.remove(0);
        web.probe_failures = names(["port 80 is closed"]);
        for count in [1, 30] {
            let warnings = vec![format!("MyISAM tables: run `{}`", "x".repeat(2000)); count];
            let lines = readiness_lines(&web, "beta", &warnings, &[]);
            assert!(lines.join("\n").len() <= 960, "{lines:?}");
            let report = received_readiness(lines).unwrap();
            assert_eq!(report.warnings[0], "MyISAM tables: run ... (see `xbeat status` there)");
            assert_eq!(report.probe_failures, web.probe_failures);
        }
    }

    #[test]
    fn a_legacy_report_is_converted_into_problems() {
        let mut web = healthy().groups.remove(0);
        web.probe_failures = names(["port 80 is closed"]);
        let mut lines = readiness_lines(&web, "beta", &names(["too old"]), &[]);
        assert_eq!(lines.join("\n"), "\ntoo old\n\nport 80 is closed");
        lines[0] = "nginx: exit 1".to_owned();
        let report = received_readiness(lines).unwrap();
        let codes: Vec<Code> = problems_from_legacy(&report, &web).iter().map(Problem::code).collect();
        assert_eq!(codes, [Code::ServicesBlocked, Code::ServiceWarning, Code::ProbeFailed]);
        assert_eq!(received_readiness(names([""])), None);
    }
}
