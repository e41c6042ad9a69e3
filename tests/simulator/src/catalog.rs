//! Replays the stored scripts: one for each mutation and each regression.

use std::path::{Path, PathBuf};
use std::{fs, io};

use agent_core::{REGRESSIONS, Rule, TIMER_RULES};

use super::report::Violation;
use super::run::run;
use super::script::{Script, ScriptError};
use super::world::RunOptions;

/// The number of takes within which a script must detect its rule. Takes differ only in their noise, as two versions
/// of the protocol do. So no result depends on the phase of a heartbeat.
pub const TAKES: u64 = 64;
/// The number of takes that must pass with the rule intact, besides those that precede the detection.
const PASSING_TAKES: u64 = 3;

#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    #[error("{0}: {1}")]
    Read(PathBuf, io::Error),
    #[error("{0}: {1}")]
    Script(PathBuf, ScriptError),
    #[error("take {take} fails with all rules intact: {}: {}", violation.invariant.text(), violation.text)]
    Fails { take: u64, violation: Violation },
    #[error("no take detects the broken rule")]
    Missed,
}

pub fn read(path: &Path) -> Result<Script, ReplayError> {
    let text = fs::read_to_string(path).map_err(|error| ReplayError::Read(path.to_owned(), error))?;
    text.parse().map_err(|error| ReplayError::Script(path.to_owned(), error))
}

pub fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts")
}

pub fn path(rule: &Rule) -> PathBuf {
    let is_regression = REGRESSIONS.iter().any(|regression| regression.name == rule.name);
    directory()
        .join(if is_regression { "regressions" } else { "mutations" })
        .join(rule.name)
        .with_extension("txt")
}

/// Returns the violation in one take of the rule's script with the rule broken. With it intact, there must be none.
pub fn replay_take(rule: &Rule, script: &Script, take: u64) -> Result<Option<Violation>, ReplayError> {
    let script = script.take(take);
    if let Some(violation) = run(&script, RunOptions::default()).violation {
        return Err(ReplayError::Fails { take, violation });
    }
    Ok(run(
        &script,
        RunOptions {
            broken: Some(rule.name),
            skips_timers: !TIMER_RULES.contains(&rule.name),
            ..RunOptions::default()
        },
    )
    .violation)
}

/// Checks that the rule's script passes, and fails once the rule is broken.
pub fn replay(rule: &Rule) -> Result<Violation, ReplayError> {
    let script = read(&path(rule))?;
    let mut detected = None;
    for take in 0..TAKES {
        detected = detected.or(replay_take(rule, &script, take)?);
        if detected.is_some() && take + 1 >= PASSING_TAKES {
            break;
        }
    }
    detected.ok_or(ReplayError::Missed)
}
