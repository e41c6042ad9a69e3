//! The voters in `status`, and the state of a pending membership change.

use serde::{Deserialize, Serialize};

use crate::sentence::Sentence;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voters {
    /// The version of the voter set, starting at 1. It is 0 while this node knows no voters, and then it
    /// serves nothing.
    pub number: u16,
    /// The nodes that vote.
    pub names: Vec<String>,
    /// The next change: `+NAME` or `-NAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<String>,
    /// The condition that the pending change, or the initial bootstrap, waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<Sentence>,
}
