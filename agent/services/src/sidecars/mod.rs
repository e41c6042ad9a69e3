//! Runs the programs that do not belong to a group.
//!
//! ```text
//! hooks        runs hooks on events
//! supervisor   keeps the programs of `[[program]]` running
//! delivery     sends notifications through sendmail and webhooks
//! ```

pub mod delivery;
pub(crate) mod hooks;
pub(crate) mod supervisor;
