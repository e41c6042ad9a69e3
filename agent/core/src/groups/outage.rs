//! Tracks which node serves a group's clients, and reports when that begins and ends. `reports` derives the
//! downtime from those changes.

use agent_common::{NodeId, NodeSet};

/// A process of a node that serves clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Server {
    pub(super) node: NodeId,
    pub(super) incarnation: u64,
}

/// The node that serves the group's clients, as seen from this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ServingNode {
    current: Option<Server>,
    /// The nodes whose claims were known at the previous update.
    seen: NodeSet,
}

/// The changes of one update.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ServiceChange {
    pub(super) ended: Option<Server>,
    /// The new server, and whether this node saw it begin. Otherwise it may have served all along.
    pub(super) began: Option<(NodeId, bool)>,
}

impl ServingNode {
    /// Records that `current` serves clients. `seen` are the nodes whose claims are known.
    pub(super) fn update(&mut self, current: Option<Server>, seen: NodeSet) -> ServiceChange {
        // A returning node is seen before its new claim table, and the stale table may show it as serving.
        let current = current.filter(|server| self.current == Some(*server) || seen.contains(server.node));
        let before = core::mem::replace(self, Self { current, seen });
        if before.current == current {
            return ServiceChange::default();
        }
        ServiceChange {
            ended: before.current,
            began: current.map(|server| (server.node, before.seen.contains(server.node))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::id;

    #[test]
    fn a_start_counts_as_observed_only_if_the_node_was_seen_before() {
        let [alpha, beta] = [id(0), id(1)];
        let both = NodeSet::from_iter([alpha, beta]);
        let only_alpha = NodeSet::from_iter([alpha]);
        let server = |node| Server { node, incarnation: 1 };
        let mut serving = ServingNode::default();
        // Columns: serving node, nodes with known claims, expected end, expected start.
        #[rustfmt::skip]
        let table = [
            (None, both, None, None),
            (Some(alpha), both, None, Some((alpha, true))),
            (Some(alpha), both, None, None),
            (Some(beta), both, Some(alpha), Some((beta, true))),
            (None, only_alpha, Some(beta), None),
            // At first only its stale claim table is known.
            (Some(beta), only_alpha, None, None),
            (Some(beta), both, None, Some((beta, false))),
        ];
        for (current, seen, ended, began) in table {
            let expected = ServiceChange {
                ended: ended.map(server),
                began,
            };
            assert_eq!(serving.update(current.map(server), seen), expected, "{current:?}");
        }
    }
}
