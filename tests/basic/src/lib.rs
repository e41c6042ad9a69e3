//! The integration tests of the default tier, with their variants. They have a package of their own, so that
//! `cargo xtask test` need not build the others. `xtask/src/suites/table.rs` assigns each module to a suite.

#![cfg(test)]
#![allow(clippy::unwrap_used, clippy::expect_used, reason = "tests")]

mod demo;
mod failover;
mod fixtures;
mod gate;
mod gate_routes;
mod gate_verdict;
mod init;
mod package;
mod probe_port_verdict;
mod systemd;
mod without_systemd;
mod xdp_digest;
mod xdp_verdict;
