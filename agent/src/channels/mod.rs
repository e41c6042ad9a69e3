//! What the threads tell each other: commands, notes for people, counters. Nobody waits for anybody.

pub mod clients;
pub mod commands;
pub mod executor;
pub mod frame;
pub mod gaps;
pub mod notes;
pub mod pings;
pub mod queue;
pub mod stats;
pub mod store;
