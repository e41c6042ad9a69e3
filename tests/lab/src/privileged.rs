//! Checks whether this process may create namespaces and load XDP programs, and skips tests if not.

use std::sync::OnceLock;

use aya::{programs::ProgramType, sys::is_program_supported};

/// Environment variable that turns a skip into a failure if set to 1. Virtual machines use it, because
/// `cargo xtask test` cannot count skips there.
pub const REQUIRE: &str = "XBEAT_REQUIRE_PRIVILEGED";

/// Returns whether the calling test lacks the privileges that it needs, and reports the skip if so.
///
/// # Panics
/// If it lacks them and [`REQUIRE`] is set.
pub fn skip() -> bool {
    let Some(reason) = missing() else { return false };
    assert!(std::env::var_os(REQUIRE).is_none_or(|value| value != "1"), "this test must run: {reason}");
    test_support::skip(reason);
    true
}

/// Returns why this process cannot load XDP programs, or `None` if it can.
pub fn missing() -> Option<&'static str> {
    static REASON: OnceLock<Option<String>> = OnceLock::new();
    REASON.get_or_init(probe).as_deref()
}

fn probe() -> Option<String> {
    if !nix::unistd::geteuid().is_root() {
        return Some("not root".to_owned());
    }
    match is_program_supported(ProgramType::Xdp) {
        Ok(true) => None,
        Ok(false) => Some("the kernel does not load XDP programs".to_owned()),
        Err(error) => Some(format!("bpf() is not usable: {error}")),
    }
}
