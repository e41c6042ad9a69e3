//! Simulates the operator who changes the node list, one node's file at a time.

use agent_common::{NodeId, NodeSet};
use agent_core::config::Membership;

use super::machine::Machine;
use super::plan::NodeList;
use super::world::World;

impl World {
    /// Continues a change of the voters by giving `node` the latest configuration, or the `proposed` one.
    pub(super) fn change_voters(&mut self, node: u8, proposed: u32, down: u64) {
        let newest = self.newest_list();
        let is_outdated =
            |machine: &&Machine| newest.contains(machine.id) && machine.list.version != newest.version;
        let lagging = self.machines.iter().filter(is_outdated).count();
        // The operator makes the next change once all nodes but one have the last. One node may never get it.
        let is_next = lagging <= 1 && newest.version < 5;
        let list = self.next_list(newest, proposed).filter(|_| is_next).unwrap_or(newest);
        let machine = &mut self.machines[usize::from(node)];
        if machine.list == list || !list.contains(node) {
            return;
        }
        machine.list = list;
        self.oracle.coverage.vote_changes += 1;
        let runs = machine.agent.is_some();
        self.log(|| format!("node {node}: gets {list:?}"));
        if runs {
            self.crash(node, down);
        } else {
            self.start_after(node, down);
        }
    }

    /// Returns the next version of the node list. Returns `None` if `xbeat check` or the manual would reject it.
    fn next_list(&self, newest: NodeList, proposed: u32) -> Option<NodeList> {
        let all = NodeSet::first(self.plan.nodes);
        let nodes = NodeSet(proposed) & NodeSet::first(self.plan.total());
        let known = self.newest_membership();
        let voters = known.map_or(all, |committed| committed.voter_config.voters);
        // The nodes that still have the last list may yet complete its additions.
        let loses_majority = |voters: NodeSet| (voters & nodes).len() * 2 <= voters.len();
        let too_many = loses_majority(voters) || loses_majority(voters | newest.nodes);
        let has_only_witnesses = nodes.0 & !self.plan.witnesses == 0;
        // docs/internals/proofs.md assumes that the voters are not known only to nodes outside the list.
        let are_established = known.is_some_and(|committed| committed.version != 0);
        let drops_all_state = are_established && !self.knows_voters(nodes.iter());
        let is_refused = too_many || drops_all_state || has_only_witnesses || nodes == newest.nodes;
        (!is_refused).then_some(NodeList { version: newest.version + 1, nodes })
    }

    fn newest_membership(&self) -> Option<Membership> {
        self.machines.iter().map(|machine| machine.membership).max_by_key(|committed| committed.version)
    }

    /// Returns whether half of the voters would omit a listed voter, if `stale_node` and the removed nodes kept their
    /// lists. That node could then campaign in vain, and keep the others' votes (docs/internals/proofs.md).
    pub(super) fn could_block_election(&self, stale_node: u8) -> bool {
        let newest = self.newest_list();
        let voters = self.newest_membership().unwrap_or_default().voter_config.voters;
        let outdated =
            voters.iter().filter(|voter| voter.raw() == stale_node || !newest.contains(voter.raw()));
        let lists: Vec<NodeList> = outdated.map(|voter| self.machines[voter.index()].list).collect();
        let omissions = |node: NodeId| lists.iter().filter(|list| !list.contains(node.raw())).count();
        (voters & newest.nodes).iter().any(|node| 2 * omissions(node) >= voters.len())
    }

    /// Returns the latest node list that the operator has written.
    pub(super) fn newest_list(&self) -> NodeList {
        let lists = self.machines.iter().map(|machine| machine.list);
        lists.max_by_key(|list| list.version).unwrap_or(NodeList { version: 0, nodes: NodeSet::EMPTY })
    }

    /// Returns whether another node of this node's list still has `voters.toml`, as docs/internals/proofs.md assumes.
    pub(super) fn others_know_voters(&self, node: u8) -> bool {
        let lists = [self.machines[usize::from(node)].list, self.newest_list()];
        lists.iter().all(|list| self.knows_voters(list.nodes.iter().filter(|other| other.raw() != node)))
    }

    /// Returns whether one of `nodes` has a membership.
    fn knows_voters(&self, mut nodes: impl Iterator<Item = NodeId>) -> bool {
        nodes.any(|node| self.machines[node.index()].membership.version != 0)
    }
}
