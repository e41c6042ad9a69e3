//! Replays the script of every mutation and regression.

use std::collections::BTreeSet;
use std::fs;
use std::ops::ControlFlow;
use std::sync::Mutex;

use agent_core::{MUTATIONS, REGRESSIONS, Rule, all_rules};

use crate::catalog::{directory, path, replay};
use crate::search::in_parallel;

fn assert_detected(rules: &[Rule]) {
    let failures = Mutex::new(Vec::new());
    in_parallel(0..rules.len() as u64, |index| {
        let rule = &rules[index as usize];
        if let Err(error) = replay(rule) {
            let command = format!("cargo xtask sim --script {} --broken {}", path(rule).display(), rule.name);
            failures.lock().unwrap().push(format!("{}: {error}\n  {command}", rule.text));
        }
        ControlFlow::Continue(())
    });
    let failures = failures.into_inner().unwrap();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn each_mutation_fails_its_script() {
    assert_detected(MUTATIONS);
}

#[test]
fn each_regression_fails_its_script_when_the_fix_is_reverted() {
    assert_detected(REGRESSIONS);
}

#[test]
fn each_script_has_one_rule() {
    let files = ["mutations", "regressions"]
        .into_iter()
        .flat_map(|kind| fs::read_dir(directory().join(kind)).unwrap());
    let stored: BTreeSet<_> = files.map(|file| file.unwrap().path()).collect();
    assert_eq!(stored, all_rules().map(path).collect());
    assert_eq!(stored.len(), all_rules().count());
}
