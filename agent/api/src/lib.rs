//! What people and programs read of a node, and ask of it: status, events, requests, and the words in them. The daemon fills these types, and the
//! commands print them.

pub mod clients;
pub mod databases;
pub mod drill;
pub mod event;
pub mod executor;
mod last_release;
pub mod moves;
pub mod notices;
pub mod problem;
pub mod problem_status;
pub mod request;
pub mod sentence;
pub mod services;
pub mod silences;
pub mod status;
pub mod text;
pub mod time;
pub mod verdict;
pub mod version;
pub mod voters;
pub mod words;

/// What people and programs read as the version: `0.2.0 (5e75c87c1a)`. A debug build names no commit.
pub const VERSION: &str = env!("XBEAT_VERSION");
