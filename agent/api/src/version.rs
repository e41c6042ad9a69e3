//! Parses and formats version strings, and decides which releases this one works with.

use agent_common::Release;

/// The oldest release with which this one forms a cluster: the previous one. No code exists for older programs.
pub const OLDEST_SUPPORTED: Release = Release { major: 0, minor: 6, patch: 0 };

/// A node whose program is older than [`OLDEST_SUPPORTED`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{node} has xbeat {version}, and this release works only with {OLDEST_SUPPORTED} or later: first upgrade {node} to \
     {OLDEST_SUPPORTED}, one release at a time"
)]
pub struct UnsupportedRelease {
    node: String,
    version: String,
}

/// Refuses a node with an older release, or with a version that is none. Commands that change several nodes, or take
/// several steps, call this first, so that none of their steps depends on a release.
pub fn require_supported(node: &str, version: &str) -> Result<(), UnsupportedRelease> {
    let numbers = version.split('.').map_while(|part| part.parse::<u16>().ok());
    if numbers.ge([OLDEST_SUPPORTED.major, OLDEST_SUPPORTED.minor]) {
        return Ok(());
    }
    Err(UnsupportedRelease { node: node.to_owned(), version: version.to_owned() })
}

/// Splits a version string into version and commit. Debug builds have no commit.
pub fn parts(build: &str) -> (&str, Option<&str>) {
    match build.split_once(" (") {
        Some((version, commit)) => (version, Some(commit.trim_end_matches(')'))),
        None => (build, None),
    }
}

/// Joins version and commit. This is the inverse of [`parts`].
pub fn build(version: &str, commit: Option<&str>) -> String {
    commit.map_or_else(|| version.to_owned(), |commit| format!("{version} ({commit})"))
}

#[cfg(test)]
mod tests {
    use super::require_supported;

    #[test]
    fn only_the_previous_release_and_later_ones_are_supported() {
        for (version, expected) in
            [("", false), ("x", false), ("0.5.9", false), ("0.6.0", true), ("0.10.1", true), ("1.0.0", true)]
        {
            assert_eq!(require_supported("beta", version).is_ok(), expected, "{version}");
        }
    }
}
