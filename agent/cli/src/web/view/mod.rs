//! Builds the view model of the web page, with the wording of `xbeat status`. The scripts in the browser only
//! lay it out and keep the times current.

mod commands;
mod groups;
mod nodes;
mod transitions;

use std::time::Duration;

use agent_api::status::{GroupStatus, Status};
use agent_api::verdict::Served;
use serde::Serialize;

use crate::web::source::{FetchError, Snapshot};

#[derive(Debug, Serialize)]
pub(super) struct View {
    cluster: String,
    /// The node that reports this view.
    node: String,
    mark: Health,
    /// The headline, which states whether clients are served.
    verdict: String,
    problems: Vec<Problem>,
    groups: Vec<Row>,
    nodes: Vec<Row>,
    moves: Vec<transitions::Entry>,
    /// A note about older transitions, or the reason why there are none.
    moves_note: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Problem {
    text: String,
    /// Commands that the operator can copy into a terminal.
    commands: Vec<commands::Command>,
}

/// The health of an item. The page shows each value with its own shape and colour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Health {
    Good,
    /// Degraded; shown as a warning.
    #[serde(rename = "doubt")]
    Warning,
    Bad,
    Unknown,
    /// Neutral.
    Plain,
}

/// A group or a node.
#[derive(Debug, Serialize)]
struct Row {
    name: String,
    /// A special role, such as witness.
    role: Option<&'static str>,
    mark: Health,
    state: String,
    /// The time that completes the sentence in `state`.
    time: Option<Time>,
    facts: Vec<Fact>,
}

/// A start time in Unix seconds, which the page shows as "for ..." or "... ago".
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Time {
    For(u64),
    Ago(u64),
}

impl Time {
    /// Returns the time of a state that has lasted for `age`.
    fn lasting(now: Duration, age: Duration) -> Self {
        Self::For(now.saturating_sub(age).as_secs())
    }

    /// Returns the time of an event that happened `age` ago.
    fn past(now: Duration, age: Duration) -> Self {
        Self::Ago(now.saturating_sub(age).as_secs())
    }
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Fact {
    name: String,
    /// Set if its items are sentences.
    is_long: bool,
    items: Vec<Item>,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct Item {
    mark: Health,
    text: String,
}

impl Item {
    fn new(mark: Health, text: impl Into<String>) -> Self {
        Self { mark, text: text.into() }
    }
}

impl Fact {
    fn new(name: impl Into<String>, items: Vec<Item>) -> Self {
        Self { name: name.into(), is_long: false, items }
    }

    fn plain(name: impl Into<String>, text: impl Into<String>) -> Self {
        Self::new(name, vec![Item::new(Health::Plain, text)])
    }
}

/// Builds the view. `now` is the Unix time at which the agent reported the status.
pub(super) fn view(Snapshot { status, moves }: &Snapshot, now: Duration) -> View {
    let (moves, moves_note) = transitions::build_entries(moves.as_deref());
    View {
        cluster: status.cluster.clone(),
        node: status.node.clone(),
        mark: overall_health(status),
        verdict: verdict(status),
        problems: problems(status),
        groups: status.groups.iter().map(|group| groups::row(status, group, now)).collect(),
        nodes: status.nodes.iter().map(|node| nodes::row(status, node, now)).collect(),
        moves,
        moves_note,
    }
}

/// Pairs the problems with their commands.
fn problems(status: &Status) -> Vec<Problem> {
    let commands =
        status.commands.iter().map(|problem_commands| commands::commands(problem_commands, status));
    let problems = status.problems.iter().cloned().zip(commands);
    problems.map(|(text, commands)| Problem { text, commands }).collect()
}

impl Problem {
    /// Describes why the agent's status is unavailable.
    pub(super) fn from_fetch_error(FetchError { text, commands }: &FetchError) -> Self {
        Self { text: capitalize(text), commands: commands::commands(commands, &Status::default()) }
    }
}

/// Returns the verdict as a headline. A group name at its start is not capitalized.
fn verdict(status: &Status) -> String {
    let verdict = status.verdict();
    let begins_with = |group: &GroupStatus| verdict.starts_with(&group.name);
    if status.groups.iter().any(begins_with) { verdict } else { capitalize(&verdict) }
}

fn capitalize(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map_or_default(|first| first.to_uppercase().chain(chars).collect())
}

fn overall_health(status: &Status) -> Health {
    match status.serves_all() {
        Served::No | Served::Unwritable | Served::Partly => Health::Bad,
        Served::Unknown | Served::Unchecked => Health::Unknown,
        Served::Yes if status.problems.is_empty() => Health::Good,
        Served::Yes | Served::MaybeUnreachable => Health::Warning,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    const NOW: Duration = Duration::from_secs(1_000_000);

    /// Returns the sample status in which everything is wrong.
    fn snapshot() -> Snapshot {
        let status = include_str!("../../../../daemon/src/control/tests/status.json");
        let status: Box<Status> = serde_json::from_str(status).unwrap();
        let moves = Some(status.groups[0].last_transition.clone().into_iter().collect());
        Snapshot { status, moves }
    }

    #[test]
    fn the_view_matches_its_snapshot() {
        let json = serde_json::to_string_pretty(&view(&snapshot(), NOW)).unwrap();
        crate::compare::compare("web/view/view.json", &(json + "\n"));
    }

    #[test]
    fn unserved_groups_dominate_the_overall_health() {
        let Snapshot { mut status, .. } = snapshot();
        assert_eq!(overall_health(&status), Health::Bad);
        status.groups[0].holder = None;
        status.quorum = false;
        status.problem_details.clear();
        assert_eq!(overall_health(&status), Health::Unknown);
        status.groups.clear();
        assert_eq!(overall_health(&status), Health::Warning);
        status.problems.clear();
        assert_eq!((overall_health(&status), &*verdict(&status)), (Health::Good, "All is well"));
    }
}
