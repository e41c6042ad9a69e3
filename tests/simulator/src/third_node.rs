//! Simulates adding a third node to a two-node cluster.
//!
//! The configuration files change in any order, and may be rolled back. Once both nodes have given up their
//! tie-break, there must be no split brain, even if the tie-break allowed one before.

use agent_common::NodeSet;
use agent_core::config::{Membership, PairMode};

use super::machine::Restart;
use super::plan::{NodeList, ScenarioKind};
use super::world::World;

impl World {
    /// Gives a machine the three-node configuration, or rolls it back. The agent then restarts, with or
    /// without a state handover.
    pub(super) fn change_pair_config(&mut self, node: u8, is_rollback: bool, hands_over: bool, down: u64) {
        let grown = NodeList { version: 2, nodes: NodeSet::first(self.plan.nodes) };
        let machine = &mut self.machines[usize::from(node)];
        let is_rollback = node < 2 && machine.list == grown && is_rollback;
        let list = if is_rollback { self.plan.first_list() } else { grown };
        machine.new_list = Some(list);
        let runs = machine.agent.is_some();
        self.oracle.coverage.vote_changes += 1;
        self.log(|| format!("node {node}: gets {list:?}"));
        match runs {
            true if hands_over => self.request_restart(node, Restart { down, ..Restart::QUICK }),
            true => self.crash(node, down),
            false => self.start_after(node, down),
        }
    }

    /// Loads the configuration of a starting node. xbeat rejects the two-node configuration if the node has
    /// agreed to a third vote, or knows a third voter. Otherwise the node stores that it is part of a pair.
    pub(super) fn load_pair_config(&mut self, node: u8) {
        if self.plan.kind != ScenarioKind::Growth {
            return;
        }
        let machine = &mut self.machines[usize::from(node)];
        let list = machine.new_list.take().unwrap_or(machine.list);
        let Membership { version: number, voter_config, pair } = machine.membership;
        let pair_list = self.plan.first_list();
        let knows_third = !(voter_config.voters - pair_list.nodes).is_empty();
        // The operator must not give the old configuration to a node that has lost its state.
        let has_lost_state = number == 0 && self.oracle.has_grown;
        if list != pair_list {
            machine.list = list;
        } else if pair != PairMode::Ending && !knows_third && !has_lost_state {
            machine.list = list;
            machine.membership =
                Membership { version: number.max(1), pair: PairMode::Yes, ..Membership::initial(list.nodes) };
        }
    }

    /// Records a membership change of the core. An agreement to end the pair is stored later, because the
    /// core waits for that write.
    pub(super) fn record_voters(&mut self, node: u8, membership: Membership) {
        if membership.pair != PairMode::Ending {
            self.machines[usize::from(node)].membership = membership;
        }
        let has_third = membership.pair == PairMode::No && membership.voter_config.voters.len() == 3;
        if self.plan.kind != ScenarioKind::Growth || self.oracle.has_grown || !has_third {
            return;
        }
        self.log(|| "both have given up the tie-break".to_owned());
        self.oracle.has_grown = true;
        self.oracle.one_server = true;
        for group in 0..usize::from(self.plan.groups) {
            for index in 0..self.machines.len() {
                let verdict = self.oracle.check_gate(index, group, &self.machines, self.now);
                self.record_verdict(verdict);
            }
        }
    }
}
