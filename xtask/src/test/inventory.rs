//! Lists the built tests and assigns each to its suite.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

use crate::suites::{INTEGRATION, INTEGRATION_PACKAGE, Suite, TABLE, suite_of};

#[derive(Default)]
pub(super) struct Inventory {
    pub(super) tests: Vec<Test>,
}

pub(super) struct Test {
    /// The binary's id in nextest.
    pub(super) binary: String,
    /// The path within the binary.
    pub(super) name: String,
    pub(super) suite: &'static Suite,
    /// Whether the filters of the run select it.
    pub(super) is_selected: bool,
}

impl Test {
    /// Returns the name without its last part.
    pub(super) fn module(&self) -> &str {
        self.name.trim_end_matches(|character| character != ':')
    }
}

/// Returns the path by which the table of suites, the list of allowed skips and the report name a test.
pub(super) fn path(binary: &str, name: &str) -> String {
    let is_integration = binary.split_once("::") == Some((INTEGRATION_PACKAGE, INTEGRATION));
    format!("{}::{name}", if is_integration { INTEGRATION } else { binary })
}

impl Inventory {
    /// Reads what `nextest list` prints as JSON. Fails if a test is in no suite, or if an entry of the table for a listed package has
    /// no test.
    pub(super) fn parse(listing: &str, suites: &'static [Suite]) -> Result<Self> {
        let listing: Value = serde_json::from_str(listing).context("nextest's list is not JSON")?;
        let (mut tests, mut unassigned) = (Vec::new(), BTreeSet::new());
        let (mut used, mut binaries) = (BTreeSet::new(), BTreeSet::new());
        for (binary, listed) in listing["rust-suites"].as_object().context("nextest lists no binaries")? {
            // nextest does not list a binary that an expression rules out.
            if listed["status"] == "listed" {
                binaries.insert(binary.as_str());
            }
            for (name, case) in listed["testcases"].as_object().into_iter().flatten() {
                let path = path(binary, name);
                let module = path.rsplit_once("::").map_or("", |(module, _)| module);
                let Some((suite, entry)) = suite_of(suites, &path) else {
                    unassigned.insert(module.to_owned());
                    continue;
                };
                used.insert(entry);
                let is_selected = case["filter-match"]["status"] == "matches";
                tests.push(Test { binary: binary.clone(), name: name.clone(), suite, is_selected });
            }
        }
        ensure!(
            unassigned.is_empty(),
            "these modules have tests and are in no suite; add them to {TABLE}: {unassigned:?}"
        );
        let is_listed =
            |entry: &&&str| binaries.iter().any(|binary| format!("{entry}::").starts_with(&path(binary, "")));
        let entries = suites.iter().flat_map(Suite::modules);
        let empty: Vec<_> = entries.filter(is_listed).filter(|entry| !used.contains(*entry)).collect();
        ensure!(empty.is_empty(), "these entries of {TABLE} have no tests; rename or remove them: {empty:?}");
        Ok(Self { tests })
    }

    /// Returns the selected tests of a suite.
    pub(super) fn selected_in<'a>(&'a self, suite: &'a Suite) -> impl Iterator<Item = &'a Test> {
        self.tests.iter().filter(move |test| test.is_selected && test.suite == suite)
    }

    pub(super) fn count(&self, suite: &Suite) -> usize {
        self.selected_in(suite).count()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::suites::{Load, Tier, Work};

    static SUITES: [Suite; 1] = [Suite {
        name: "only",
        about: "",
        tier: Tier::Default,
        work: Work::Tests(Load::Compute, &["agent-core", "integration::gate", "integration::keys"]),
        needs: &[],
        seconds: 1,
    }];

    fn parse(binary: &str, names: &[&str]) -> Result<Inventory> {
        let case = |name: &&str| ((*name).to_owned(), json!({ "filter-match": { "status": "matches" } }));
        let cases: serde_json::Map<_, _> = names.iter().map(case).collect();
        Inventory::parse(
            &json!({ "rust-suites": { binary: { "status": "listed", "testcases": cases } } }).to_string(),
            &SUITES,
        )
    }

    #[test]
    fn a_test_in_no_suite_and_an_entry_without_tests_are_errors() {
        let binary = "agent-tests::integration";
        assert_eq!(parse(binary, &["gate::a", "keys::b"]).unwrap().count(&SUITES[0]), 2);
        assert_eq!(parse("agent-core::properties", &["a"]).unwrap().count(&SUITES[0]), 1);
        for (names, named) in
            [(&["gate::a", "keys::b", "new::c"][..], "integration::new"), (&["gate::a"], "integration::keys")]
        {
            let error = parse(binary, names).err().unwrap().to_string();
            assert!(error.contains(named), "{error}");
        }
    }
}
