//! Who votes, and what a change of the voters waits for, in `status`.

use serde::{Deserialize, Serialize};

use crate::sentence::Sentence;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voters {
    /// Counts the changes: 1 for the first voters; 0 while this node knows of none, and then it serves nothing.
    pub number: u16,
    pub names: Vec<String>,
    /// The next change: `+NAME` or `-NAME`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<String>,
    /// What the change, or the beginning, waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<Sentence>,
}
