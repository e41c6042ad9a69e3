//! Defines the messages, shared state and counters through which the daemon's threads communicate. No thread
//! blocks on another.

pub mod announcements;
pub mod clients;
pub mod commands;
pub mod drain_view;
pub mod drains;
pub mod executor;
pub mod frame;
pub mod gaps;
pub mod group_states;
pub mod mailbox;
pub mod pings;
pub mod probe_ports;
pub mod queue;
pub mod routes;
pub mod stats;
pub mod store;
pub mod thread_events;
