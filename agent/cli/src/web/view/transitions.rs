//! Builds the web page's list of recent failovers and switchovers, from the data of `xbeat why`. Groups that
//! moved together for the same reason share an entry.

use agent_api::time::outage;
use agent_api::transitions::{GroupTransition, accuracy_suffix};
use serde::Serialize;

use super::Health;
use crate::client::table::describe_transition;

const NOT_REPORTED: &str =
    "The agent did not report its failovers. If it is older than this program, run `xbeat restart`.";
const MAX_ENTRIES: usize = 12;
/// Maximum distance, in seconds, between transitions that share an entry.
const MERGE_WINDOW_S: i64 = 2;

#[derive(Debug, Serialize)]
pub(super) struct Entry {
    /// Unix time in seconds.
    at: i64,
    mark: Health,
    groups: Vec<String>,
    /// The predicate that follows `groups`, such as "moved from alpha to beta".
    way: String,
    /// The downtime.
    outage: Option<String>,
    /// The words that follow it unless it was measured, such as " or less".
    accuracy: &'static str,
    why: String,
}

/// Returns the entries, newest first, and a note about those that are not shown. An agent of the first
/// release reports no history.
pub(super) fn build_entries(transitions: Option<&[GroupTransition]>) -> (Vec<Entry>, Option<String>) {
    let transitions = match transitions {
        Some([]) => {
            return (Vec::new(), Some("This node has recorded no failover or switchover.".to_owned()));
        }
        Some(transitions) => transitions,
        None => return (Vec::new(), Some(NOT_REPORTED.to_owned())),
    };
    let mut batches: Vec<Vec<&GroupTransition>> = Vec::new();
    for transition in transitions {
        let is_same = |others: &&mut Vec<&GroupTransition>| {
            others.first().is_some_and(|other| belong_together(other, transition))
        };
        match batches.iter_mut().find(is_same) {
            Some(others) => others.push(transition),
            None => batches.push(vec![transition]),
        }
    }
    let note = (batches.len() > MAX_ENTRIES).then(|| "`xbeat why` shows earlier ones.".to_owned());
    (batches.iter().take(MAX_ENTRIES).filter_map(|transitions| entry(transitions)).collect(), note)
}

fn belong_together(one: &GroupTransition, other: &GroupTransition) -> bool {
    let is_same_route = (&one.from, &one.to, &one.why) == (&other.from, &other.to, &other.why);
    is_same_route && (one.at.as_second() - other.at.as_second()).abs() <= MERGE_WINDOW_S
}

fn entry(transitions: &[&GroupTransition]) -> Option<Entry> {
    let first = transitions.first()?;
    // Show the longest downtime among the groups.
    let longest = transitions.iter().max_by_key(|transition| transition.outage)?;
    Some(Entry {
        at: first.at.as_second(),
        mark: if first.to.is_none() { Health::Bad } else { Health::Plain },
        groups: transitions.iter().map(|transition| transition.group.clone()).collect(),
        way: describe_transition(first),
        outage: longest.outage.map(outage),
        accuracy: accuracy_suffix(longest.accuracy.as_ref()),
        why: first.why.clone(),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{GroupTransition, MAX_ENTRIES, build_entries};

    fn transition(group: &str, from: &str, outage_ms: u64) -> GroupTransition {
        GroupTransition {
            group: group.to_owned(),
            from: from.to_owned(),
            to: Some("beta".to_owned()),
            outage: Some(Duration::from_millis(outage_ms)),
            ..GroupTransition::default()
        }
    }

    #[test]
    fn groups_that_moved_together_are_one_entry() {
        let all =
            [transition("web", "alpha", 30), transition("db", "alpha", 860), transition("web", "gamma", 40)];
        let (entries, note) = build_entries(Some(&all));
        let shown =
            entries.iter().map(|entry| (entry.groups.join("+"), &*entry.way, entry.outage.as_deref()));
        let expected = [
            ("web+db".to_owned(), "moved from alpha to beta", Some("860 ms")),
            ("web".to_owned(), "moved from gamma to beta", Some("40 ms")),
        ];
        assert!(shown.eq(expected), "{entries:?}");
        assert_eq!(note, None);
    }

    #[test]
    fn omitted_entries_get_a_note() {
        let many: Vec<_> =
            (0..=MAX_ENTRIES).map(|number| transition(&number.to_string(), &number.to_string(), 1)).collect();
        let (entries, note) = build_entries(Some(&many));
        assert_eq!((entries.len(), note.is_some()), (MAX_ENTRIES, true));
        assert!(build_entries(Some(&[])).1.is_some_and(|note| note.contains("recorded no failover")));
        assert!(build_entries(None).1.is_some_and(|note| note.contains("`xbeat restart`")));
    }
}
