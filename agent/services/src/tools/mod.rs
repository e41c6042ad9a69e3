//! What the other folders use. Nothing here knows about services.
//!
//! ```text
//! oneshot      runs a short program, and ends all its processes
//! words        describe errors for people
//! program      runs a program, with a limit for its time and its output
//! runnable     says why a program cannot run
//! blocking     does work that may wait for a disk
//! lasting      begins work anew that a defect has ended
//! firewall     says which ports it shuts
//! rule         reads a rule of a firewall
//! web          what all HTTP clients have in common
//! ```

pub(crate) mod blocking;
pub(crate) mod firewall;
pub(crate) mod lasting;
pub(crate) mod oneshot;
pub mod program;
pub mod rule;
pub mod runnable;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod web;
pub(crate) mod words;
