//! Benchmarks of xbeat, one module each, run by `cargo xtask bench NAME`. All produce a [`report`]; those
//! that run clusters share the test [`rig`]. [`page`] writes their tables into the manual.

pub mod backlog;
pub mod benchmark;
pub mod bulk;
pub mod busy;
pub mod chaos;
pub mod connections;
pub mod core;
pub mod cost;
pub mod databases;
pub mod etcd;
pub mod failover;
pub mod frames;
pub mod guard;
pub mod load;
pub mod loss;
pub mod minority;
pub mod page;
pub mod plot;
pub mod progress;
pub mod receive;
pub mod report;
pub mod rig;
pub mod routed;
pub mod services;
pub mod slow_runs;
pub mod soak;
pub mod stalls;
pub mod usage;
pub mod xdp;
