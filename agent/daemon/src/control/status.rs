//! Builds the status and the metrics from the state that the threads have published.
//!
//! The realtime thread publishes a snapshot of the core after each change, with nodes and groups by index.
//! `builder` combines it with the other threads' reports and the configured names into the status document.
//! The control socket sends that as JSON, and `metrics` derives from it.

mod addresses;
mod bgp;
mod builder;
pub(super) mod databases;
mod health;
pub mod inputs;
pub mod metrics;
pub(super) mod obstacles;
mod reason;
pub mod releases;
pub mod services;
pub(super) mod stop_impact;
