//! Defines the cluster membership: the versioned set of voters, as one node knows it.

use agent_common::{NodeSet, VoterChange, VoterConfig};
use serde::{Deserialize, Serialize};

/// A node's view of the voters, and the next change that it wants. It is persistent; a node that has lost it
/// must learn it from a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The membership version, starting at 1. At 0 no membership is established, and `voter_config` only
    /// reflects the local configuration.
    #[serde(rename = "number")]
    pub version: u16,
    /// The voters, and the next change that this node wants or has agreed to.
    #[serde(rename = "electorate")]
    pub voter_config: VoterConfig,
    /// The two-node mode. Heartbeats do not include it, so it is [`PairMode::No`] in the record of a peer.
    #[serde(default)]
    pub pair: PairMode,
}

/// Indicates whether the voters are just two nodes, which use a tie-break when they are partitioned.
///
/// ```text
/// Yes ──▶ Ending ──▶ No, with a third vote
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum PairMode {
    /// Not a two-node cluster, as far as this node knows.
    #[default]
    No,
    Yes,
    /// This node has agreed to a third voter, but its peer has not yet. This node no longer uses the
    /// tie-break.
    Ending,
}

impl Membership {
    /// Returns the initial membership of a cluster.
    pub const fn initial(voters: NodeSet) -> Self {
        Self {
            version: 1,
            voter_config: VoterConfig {
                voters,
                change: VoterChange::None,
            },
            pair: PairMode::No,
        }
    }
}
