//! The public API of a node: status, events, problems, control requests and the names of states. The daemon
//! fills in these types, and the CLI prints them.

#![forbid(unsafe_code)]

pub mod bgp;
pub mod clients;
pub mod databases;
pub mod drain;
pub mod drill;
pub mod event;
pub mod event_text;
pub mod executor;
pub mod heartbeat_gaps;
pub mod history;
pub mod notifications;
pub mod problem;
pub mod problem_status;
pub mod request;
pub mod sentence;
pub mod services;
mod size;
pub mod states;
pub mod status;
pub mod time;
pub mod transitions;
pub mod verdict;
pub mod version;
pub mod voters;

/// The version string, in the form `MAJOR.MINOR.PATCH (COMMIT)`. A debug build omits the commit.
pub const VERSION: &str = env!("XBEAT_VERSION");
