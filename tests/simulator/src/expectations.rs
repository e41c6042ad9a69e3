//! Checks a script's own expectations, for the rules whose breach violates no invariant.

use std::ops::RangeInclusive;

use agent_core::Snapshot;

use super::machine::Machine;
use super::report::Invariant;
use super::script::fault::Counter;
use super::script::field::{Set, Word as _, format_span, members};
use super::world::World;

impl World {
    pub(super) fn expect(&mut self, counter: Counter, nodes: Set, range: RangeInclusive<u64>) {
        let count = self.count(counter, nodes);
        if !range.contains(&count) {
            let bound = if count < *range.start() {
                format!("min={}", range.start())
            } else {
                format!("max={}", range.end())
            };
            self.violate(
                Invariant::Expectation,
                format!(
                    "the count of {} is {count} after {}, against {bound}",
                    counter.word(),
                    format_span(self.now)
                ),
            );
        }
    }

    pub(super) fn count(&self, counter: Counter, nodes: Set) -> u64 {
        let machines = members(self.resolve(nodes)).map(|node| &self.machines[usize::from(node)]);
        match counter {
            Counter::Moves => self.oracle.coverage.transitions,
            Counter::Overlaps => self.oracle.coverage.tie_break_overlaps,
            Counter::LeaseEnds => machines.map(|machine| machine.counts.lease_ends).sum(),
            Counter::Defenses => machines.map(|machine| machine.counts.defenses).sum(),
            Counter::Kills => machines.map(|machine| machine.counts.kills).sum(),
            Counter::Resets => machines.map(|machine| machine.counts.resets).sum(),
            Counter::Exits => machines.map(|machine| machine.counts.exits).sum(),
            Counter::Served => machines.map(|machine| self.served_groups(machine)).sum(),
            Counter::DeadtimeMs => {
                let agents = machines.filter_map(|machine| machine.agent.as_ref());
                agents.map(|agent| u64::from(agent.node.outgoing().deadtime_us) / 1000).sum()
            }
            Counter::Faults => machines.map(|machine| self.own_faults(machine)).sum(),
        }
    }

    fn served_groups(&self, machine: &Machine) -> u64 {
        (0..usize::from(self.plan.groups)).filter(|group| machine.is_open(*group, self.now)).count() as u64
    }

    fn own_faults(&self, machine: &Machine) -> u64 {
        let mut snapshot = Snapshot::default();
        machine
            .agent
            .iter()
            .for_each(|agent| agent.node.snapshot_into(&mut snapshot, machine.clock.at(self.now)));
        snapshot
            .groups
            .first()
            .map_or(0, |group| group.health[usize::from(machine.node_id)].faults().count() as u64)
    }
}
