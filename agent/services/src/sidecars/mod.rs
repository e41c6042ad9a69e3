//! Runs the programs that do not belong to a group.
//!
//! ```text
//! hooks        runs hooks on events
//! levels       decides which events bring a hook to the true state of a group
//! supervisor   keeps the programs of `[[program]]` running
//! delivery     sends notifications through sendmail and webhooks
//! ```

pub mod delivery;
pub(crate) mod hooks;
mod levels;
pub(crate) mod supervisor;
