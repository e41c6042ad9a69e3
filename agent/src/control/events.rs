//! Turns notes into events, and keeps those in memory and on disk.

pub(super) mod archive;
mod disk;
pub mod formatter;
pub(super) mod history;
pub mod maintenance;
