//! Utilities for the other modules. Nothing here knows about services.
//!
//! ```text
//! oneshot      runs a short program, and kills all its processes afterwards
//! background   tracks the processes that programs leave running
//! describe     formats errors for the operator
//! program      runs a program, with limits on its time and output
//! executable   finds out why a program cannot be executed
//! blocking     runs work that may block on a disk
//! respawn      restarts a task after a panic
//! firewall     finds ports that the firewall blocks
//! nftables     parses a ruleset, and matches its rules
//! http_client  the common settings of all HTTP clients
//! ```

pub(crate) mod background;
pub(crate) mod blocking;
pub(crate) mod describe;
pub mod executable;
pub(crate) mod firewall;
pub(crate) mod http_client;
pub mod nftables;
pub(crate) mod oneshot;
pub mod program;
pub(crate) mod respawn;
#[cfg(test)]
pub(crate) mod testing;
