//! What the daemon and the executor share. They are two processes, and may be of adjacent releases.

pub mod protocol;
pub mod service;
pub mod state_file;
