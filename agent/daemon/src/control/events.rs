//! The event log: converts messages from the other threads into events, and stores them in memory and on
//! disk.

pub(crate) mod archive;
mod disk_check;
pub mod formatter;
pub(super) mod history;
pub mod maintenance;
