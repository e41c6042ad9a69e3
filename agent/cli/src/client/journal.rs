//! Reads the last journal lines of failed units. `journalctl` runs with the caller's privileges, so secrets
//! in a log reach no other user.

use std::process::{Command, Stdio};

use agent_api::problem::{Code, sanitize};
use agent_api::states::Word::Known;
use agent_api::status::Status;
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

/// Number of distinct lines that are shown.
const LINES_MAX: usize = 3;
const LINE_CHARS_MAX: usize = 200;
const AGE_MAX: SignedDuration = SignedDuration::from_hours(1);
const INVOCATION: &str = "_SYSTEMD_INVOCATION_ID";

/// Returns the last lines of each unit that has failed on this node.
pub(super) fn failed_units(status: &Status) -> Vec<String> {
    let failed = status.problem_details.iter().filter(|problem| {
        problem.code == Known(Code::ServiceFailed) && problem.subject.node.as_ref() == Some(&status.node)
    });
    failed.filter_map(|problem| problem.details["unit"].as_str()).flat_map(last_lines).collect()
}

/// Returns the output of the unit's last run within an hour, without systemd's messages about it. Empty without a journal, or the right to read it.
pub(super) fn last_lines(unit: &str) -> Vec<String> {
    // With `--since`, systemd 252 prints the oldest lines instead of the newest.
    let output = Command::new("journalctl")
        .args(["--boot", "--quiet", "--output=json", "--lines=20"])
        .arg(format!("_SYSTEMD_UNIT={unit}"))
        .stdin(Stdio::null())
        .output();
    let text = output.map_or_default(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    let since = Timestamp::now() - AGE_MAX;
    newest_distinct(&last_run(&text, since)).into_iter().map(|line| format!("{unit}: {line}")).collect()
}

/// Returns the messages of the newest invocation in `journalctl --output=json`, since older failures may be fixed.
fn last_run(journal: &str, since: Timestamp) -> String {
    let entries: Vec<Value> = journal.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
    let newest = entries.last().map(|entry| &entry[INVOCATION]);
    let run = entries.iter().filter(|entry| Some(&entry[INVOCATION]) == newest);
    let recent = run.filter(|entry| logged_at(entry).is_some_and(|time| time >= since));
    recent.filter_map(|entry| entry["MESSAGE"].as_str()).collect::<Vec<_>>().join("\n")
}

fn logged_at(entry: &Value) -> Option<Timestamp> {
    Timestamp::from_microsecond(entry["__REALTIME_TIMESTAMP"].as_str()?.parse().ok()?).ok()
}

fn newest_distinct(text: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for line in text.lines().rev().filter(|line| !line.trim().is_empty()) {
        let line: String = sanitize(line).chars().take(LINE_CHARS_MAX).collect();
        if lines.len() < LINES_MAX && !lines.contains(&line) {
            lines.insert(0, line);
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::{Timestamp, last_run, newest_distinct};

    #[test]
    fn earlier_invocations_and_old_lines_are_omitted() {
        let journal = r#"{"MESSAGE":"bad directive","_SYSTEMD_INVOCATION_ID":"1","__REALTIME_TIMESTAMP":"1"}
            {"MESSAGE":"port 80","_SYSTEMD_INVOCATION_ID":"2","__REALTIME_TIMESTAMP":"2"}
            {"MESSAGE":"gave up","_SYSTEMD_INVOCATION_ID":"2","__REALTIME_TIMESTAMP":"2000000"}"#;
        assert_eq!(last_run(journal, Timestamp::UNIX_EPOCH), "port 80\ngave up");
        assert_eq!(last_run(journal, Timestamp::constant(1, 0)), "gave up");
    }

    #[test]
    fn repeated_lines_do_not_hide_the_cause() {
        let log = "started\nport 80\nport 443\nport 80\nport 443\n\ngave up\u{1b}[2J\n";
        assert_eq!(newest_distinct(log), ["port 80", "port 443", "gave up?[2J"]);
    }
}
