//! Helpers for the tests of all packages: reporting skips, and comparing formats with those of earlier
//! releases.

#![forbid(unsafe_code)]

pub mod rng;
pub mod vm_part;

use std::fmt::Display;
use std::fs;
use std::path::Path;

use serde_json::Value;

/// Prefix of the line that `cargo xtask test` looks for in the output of each test that passed.
pub const SKIP_MARKER: &str = "SKIP: ";
/// Starts the line with a scenario's entry in the matrix.
pub const CELL_MARKER: &str = "CELL: ";
/// Starts a line with a rule that a scenario has broken.
pub const FINDING_MARKER: &str = "FINDING: ";
/// Names a file that a skip creates, since `cargo xtask test` sees the tests' output only after the last test.
pub const SKIP_FILE_VARIABLE: &str = "XBEAT_SKIP_FILE";

/// Reports that the calling test cannot run on this machine. The caller then returns.
///
/// `cargo xtask test` counts the test as skipped, and `cargo xtask ci` fails unless `tests/allowed-skips.txt` lists it.
///
/// # Panics
/// If the skip cannot be reported.
pub fn skip(reason: impl Display) {
    // The test harness may have printed an unfinished line.
    println!("\n{SKIP_MARKER}{reason}");
    if let Some(file) = std::env::var_os(SKIP_FILE_VARIABLE) {
        let written = fs::write(file, "");
        assert!(written.is_ok(), "cannot report the skip: {written:?}");
    }
}

/// Returns the sample of this name from each release that has one, with the release's commit.
///
/// # Panics
/// If no release has it.
pub fn release_samples(name: &str) -> Vec<(String, String)> {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../agent/tests/releases");
    let sample = |release: fs::DirEntry| {
        let text = fs::read_to_string(release.path().join(name)).ok()?;
        Some((release.file_name().to_string_lossy().into_owned(), text))
    };
    let samples: Vec<_> = fs::read_dir(releases).into_iter().flatten().flatten().filter_map(sample).collect();
    assert!(!samples.is_empty(), "no release has a sample {name}");
    samples
}

/// The problem codes that the last release knows, but raises only beside a release that is no longer supported.
pub const RETIRED_CODES: [&str; 3] = ["probe_failed", "report_unavailable", "service_warning"];

/// Returns the path of the first field of `old` that `new` lacks or has changed. Additional fields are
/// allowed, since formats only grow.
pub fn lost_field(old: &Value, new: &Value) -> Option<String> {
    find_lost("", old, new)
}

fn find_lost(path: &str, old: &Value, new: &Value) -> Option<String> {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => old.iter().find_map(|(key, old)| {
            let path = format!("{path}.{key}");
            match new.get(key) {
                Some(new) => find_lost(&path, old, new),
                // A null field may be omitted.
                None => (!old.is_null()).then_some(path),
            }
        }),
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => old
            .iter()
            .zip(new)
            .enumerate()
            .find_map(|(index, (old, new))| find_lost(&format!("{path}[{index}]"), old, new)),
        (Value::Number(old), Value::Number(new)) if old.as_f64() == new.as_f64() => None,
        (old, new) => (old != new).then(|| format!("{path} ({old}, now {new})")),
    }
}
