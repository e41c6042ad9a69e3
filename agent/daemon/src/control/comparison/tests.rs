#![allow(clippy::unwrap_used, reason = "tests")]

use std::assert_matches;
use std::path::Path;

use agent_api::executor::protocol::GroupReport;
use agent_common::KeyId;
use agent_config::comparison::{ComparedPath, Comparison, DatabaseComparison};
use agent_config::keys::generate;

use super::*;
use crate::control::tests::golden::settings;

const NAMES: [&str; 2] = ["alpha", "beta"];
const PATH: &str = "/etc/haproxy";
const ROUND: Duration = Duration::from_secs(5);

/// Two nodes, of which alpha holds the group.
struct Pair {
    group: GroupSettings,
    comparers: [Comparer; 2],
    executors: [ExecutorView; 2],
    inventories: [Inventory; 2],
    holder: usize,
    now: Instant,
}

fn new_key(directory: &Path, name: &str) -> Option<DigestKey> {
    let file = directory.join(name);
    if !file.exists() {
        generate::create(&file, KeyId::new(1).unwrap()).unwrap();
    }
    DigestKey::load(&file)
}

fn compared_path() -> ComparedPath {
    ComparedPath { path: PATH.into(), excluded: Vec::new() }
}

impl Pair {
    fn new(database: DatabaseComparison) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let comparison = Comparison { paths: vec![compared_path()], database: Some(database) };
        let mut pair = Self {
            group: GroupSettings { comparison, ..settings().groups.remove(0) },
            comparers: [(); 2]
                .map(|()| Comparer { key: new_key(directory.path(), "keys"), ..Comparer::default() }),
            executors: Default::default(),
            inventories: Default::default(),
            holder: 0,
            now: Instant(1),
        };
        for (node, item) in
            [0, 1].into_iter().flat_map(|node| [PATH, ARCHIVING, SLOTS, "ssl"].map(|item| (node, item)))
        {
            pair.set(node, item, Content::Hash([0; 32]));
        }
        pair
    }

    fn set(&mut self, node: usize, item: &str, content: Content) {
        let executor = &mut self.executors[node];
        if item == PATH {
            executor.compared.insert(compared_path(), content);
        } else {
            let report: &mut GroupReport = executor.groups.entry(self.group.name.clone()).or_default();
            report.database_items.insert(item.to_owned(), content);
        }
    }

    /// Runs both nodes for a time, and returns their problems at its end.
    fn run(&mut self, time: Duration) -> Vec<String> {
        let end = self.now.after(time);
        while self.now < end {
            self.now = self.now.after(ROUND);
            for node in [0, 1] {
                let peer = Peer {
                    name: NAMES[1 - node],
                    inventory: &self.inventories[1 - node],
                    is_candidate: true,
                };
                let groups =
                    [Group { settings: &self.group, is_held: node == self.holder, peers: vec![peer] }];
                self.inventories[node] =
                    self.comparers[node].update(NAMES[node], &groups, &self.executors[node], self.now);
            }
        }
        let problems = self.comparers.iter().flat_map(|comparer| &comparer.problems);
        problems.map(|problem| format!("{}: {}", problem.severity.word(), &*problem.message())).collect()
    }

    fn settle(&mut self) -> Vec<String> {
        self.run(WAIT + 3 * ROUND)
    }
}

#[test]
fn a_difference_is_reported_after_the_wait_also_by_the_next_holder_and_ends_at_once() {
    let mut pair = Pair::new(DatabaseComparison::default());
    // Two deployments, each slightly shorter than the wait.
    for version in [1, 2] {
        pair.set(0, PATH, Content::Hash([version; 32]));
        assert_eq!(pair.run(WAIT - 2 * ROUND), [""; 0]);
        pair.set(1, PATH, Content::Hash([version; 32]));
        assert_eq!(pair.run(2 * ROUND), [""; 0]);
    }
    // A file that keeps changing hides nothing.
    for version in 3..7 {
        pair.set(0, PATH, Content::Hash([version; 32]));
        pair.run(WAIT / 3);
    }
    assert_eq!(
        pair.run(ROUND),
        ["warning: beta is not ready for web. It differs from alpha in /etc/haproxy."]
    );
    pair.holder = 1;
    assert_eq!(
        pair.run(ROUND),
        ["warning: alpha is not ready for web. It differs from beta in /etc/haproxy."]
    );
    pair.set(1, PATH, Content::Hash([6; 32]));
    assert_eq!(pair.run(ROUND), [""; 0]);
}

#[test]
fn a_database_gets_notes_unless_warnings_are_asked_for_or_only_the_primary_archives() {
    let differ = |warns, excluded: &[&str]| {
        let mut pair = Pair::new(DatabaseComparison {
            warns,
            excluded: excluded.iter().map(|&name| name.into()).collect(),
        });
        pair.set(0, "ssl", Content::Hash([1; 32]));
        pair.set(0, "slot backup", Content::Hash([1; 32]));
        pair.set(1, "slot former", Content::Hash([1; 32]));
        pair.set(1, ARCHIVING, Content::Absent);
        pair.settle()
    };
    let archiving = "warning: beta is not ready for web. It lacks what alpha has: archiving.";
    let note = "info: The database of web would behave differently on beta. It differs from alpha in ssl. \
                It lacks what alpha has: slot backup.";
    assert_eq!(differ(false, &[]), [archiving, note]);
    assert_eq!(differ(true, &["SSL", "slot backup"]), [archiving]);
    assert_eq!(
        differ(true, &["archiving", "slots"]),
        ["warning: beta is not ready for web. It differs from alpha in ssl."]
    );
}

#[test]
fn what_is_unknown_is_neither_equal_nor_different() {
    let mut pair = Pair::new(DatabaseComparison::default());
    pair.set(1, PATH, Content::Unreadable("it hangs".to_owned()));
    pair.set(0, "slot backup", Content::Hash([1; 32]));
    pair.executors[1].groups.clear();
    let unknown = "info: Not compared on beta: /etc/haproxy, archiving, slot backup, slots and ssl of web, \
                   because that node cannot read it, or runs another release.";
    assert_eq!(pair.settle(), [unknown, "warning: beta cannot compare /etc/haproxy of web: it hangs."]);
}

#[test]
fn a_path_is_missing_on_one_node_or_mistyped() {
    let mut pair = Pair::new(DatabaseComparison::default());
    pair.set(1, PATH, Content::Absent);
    assert_eq!(pair.settle(), ["warning: beta is not ready for web. It lacks what alpha has: /etc/haproxy."]);
    pair.set(0, PATH, Content::Absent);
    assert_eq!(pair.settle(), ["warning: alpha cannot compare /etc/haproxy of web: it does not exist."]);
}

#[test]
fn digests_depend_on_the_key_and_its_rotation_raises_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let mut pair = Pair::new(DatabaseComparison::default());
    assert_eq!(pair.settle(), [""; 0]);
    let before = pair.inventories[0].digests.clone();
    pair.comparers[0].key = new_key(directory.path(), "new");
    assert_eq!(pair.run(WAIT - 2 * ROUND), [""; 0]);
    assert!(
        before.len() == 4 && pair.inventories[0].digests.iter().all(|(item, digest)| before[item] != *digest)
    );
    let unfinished = pair.settle();
    assert_matches!(&unfinished[..], [only] if only.starts_with("info") && only.contains(OTHER_KEY),
        "{unfinished:?}"
    );
    pair.comparers[1].key = new_key(directory.path(), "new");
    assert_eq!(pair.run(2 * ROUND), [""; 0]);
}
