//! Encodes and decodes the reports in which a node sends its problems to its peers.
//!
//! `control/fragments.rs` transports them in heartbeats. There are two formats:
//!
//! - [`Topic::Problems`]: one line of JSON for each problem that only this node can observe.
//! - [`Topic::Group`]: the legacy text that release 0.3.0 reads, and that `remarks` in `status --json` shows.
//!   The first line, which may be empty, is the reason why the group cannot run here. Warnings follow, then
//!   an empty line and the probe results.

use std::cmp::Reverse;
use std::time::Duration;

use agent_api::problem::{Code, Details, Problem, Severity, Subject};
use agent_api::services::ServicesStatus;
use agent_api::status::{GroupStatus, PeerReportStatus};
use agent_common::{GroupId, Release, Topic};
use agent_core::Instant;

use crate::control::fragments::capacity;

/// The first release that sends [`Topic::Problems`].
pub(in crate::control) const FIRST_RELEASE_WITH_CODES: Release = Release { major: 0, minor: 4, patch: 0 };
/// Maximum number of lines in [`Topic::Group`].
const LEGACY_LINES_MAX: usize = 8;
const TRUNCATION_SUFFIX: &str = "... (see `xbeat status` there)";
/// Bytes reserved for the [`Code::ProblemsOmitted`] line.
const OMISSION_RESERVE: usize = 200;
/// Minimum interval between two reports that differ only in details. A report takes seconds to send, and a
/// new one restarts the transfer.
const DETAILS_INTERVAL: Duration = Duration::from_secs(20);

/// Limits how often changing details, such as a replica's lag, are sent.
#[derive(Debug, Default)]
pub struct Throttle {
    last: Option<(Vec<(Code, Subject)>, Instant)>,
}

impl Throttle {
    /// Returns the lines of the next report, or `None` if the previous one remains valid.
    pub(in crate::control) fn report(
        &mut self,
        own: &[Problem],
        me: &str,
        now: Instant,
    ) -> Option<Vec<String>> {
        let mut shared: Vec<&Problem> = own.iter().filter(|problem| problem.entry().is_shared).collect();
        shared.sort_by_key(|problem| (Reverse(problem.severity), problem.code()));
        let keys: Vec<(Code, Subject)> =
            shared.iter().map(|problem| (problem.code(), problem.subject.clone())).collect();
        if self.last.as_ref().is_some_and(|(known, at)| *known == keys && now.since(*at) < DETAILS_INTERVAL) {
            return None;
        }
        self.last = Some((keys, now));
        Some(encode(&shared, me))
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

/// Parses the report of `peer`.
pub(in crate::control) fn decode(text: &str, peer: &str) -> Vec<Problem> {
    text.lines().filter_map(Problem::from_report_line).map(|problem| reported_by(peer, problem)).collect()
}

fn reported_by(peer: &str, mut problem: Problem) -> Problem {
    problem.reporters = vec![peer.to_owned()];
    problem
}

/// Returns the lines of [`Topic::Group`]. `warnings` come from the executor, and the `extra` problems are
/// appended to them.
pub(in crate::control) fn encode_legacy(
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

/// Parses the text of [`Topic::Group`]. Returns `None` if it is empty.
pub(in crate::control) fn decode_legacy(text: &str, peer: &str) -> Option<PeerReportStatus> {
    let mut lines = text.lines().map(str::to_owned);
    let blocker = Some(lines.next()?).filter(|line| !line.is_empty());
    let warnings = lines.by_ref().take_while(|line| !line.is_empty()).collect();
    Some(PeerReportStatus { node: peer.to_owned(), blocker, warnings, probe_failures: lines.collect() })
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
        let text = Throttle::default().report(own, "beta", Instant::ZERO).unwrap().join("\n");
        assert!(text.len() <= capacity(Topic::Problems));
        decode(&text, "beta")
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
        fill_in(&mut status, Vec::new(), decode(r#"{"code":"later","severity":"warning"}"#, "beta"));
        assert_first(&status, Code::DetailsUnavailable, "beta reports later. See `xbeat status` on beta.");
    }

    #[test]
    fn new_problems_are_sent_at_once_and_new_details_later() {
        let mut throttle = Throttle::default();
        assert!(throttle.report(&[lagging("1 min")], "beta", Instant::ZERO).is_some());
        assert!(throttle.report(&[lagging("2 min")], "beta", Instant(1)).is_none());
        assert!(
            throttle.report(&[lagging("2 min")], "beta", Instant::ZERO.after(DETAILS_INTERVAL)).is_some()
        );
        assert_eq!(throttle.report(&[], "beta", Instant::ZERO.after(DETAILS_INTERVAL)), Some(Vec::new()));
    }

    #[test]
    fn a_long_legacy_report_is_truncated_without_losing_problems() {
        let mut web = healthy().groups.remove(0);
        web.probe_failures = names(["port 80 is closed"]);
        for count in [1, 30] {
            let warnings = vec![format!("MyISAM tables: run `{}`", "x".repeat(2000)); count];
            let text = encode_legacy(&web, "beta", &warnings, &[]).join("\n");
            assert!(text.len() <= 960, "{text}");
            let report = decode_legacy(&text, "beta").unwrap();
            assert_eq!(report.warnings[0], "MyISAM tables: run ... (see `xbeat status` there)");
            assert_eq!(report.probe_failures, web.probe_failures);
        }
    }

    #[test]
    fn a_legacy_report_is_converted_into_problems() {
        let mut web = healthy().groups.remove(0);
        web.probe_failures = names(["port 80 is closed"]);
        let text = encode_legacy(&web, "beta", &names(["too old"]), &[]).join("\n");
        assert_eq!(text, "\ntoo old\n\nport 80 is closed");
        let report = decode_legacy(&format!("nginx: exit 1{text}"), "beta").unwrap();
        let codes: Vec<Code> = problems_from_legacy(&report, &web).iter().map(Problem::code).collect();
        assert_eq!(codes, [Code::ServicesBlocked, Code::ServiceWarning, Code::ProbeFailed]);
        assert_eq!(decode_legacy("", "beta"), None);
    }
}
