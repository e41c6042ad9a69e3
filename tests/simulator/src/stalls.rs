//! Simulates short stalls of the holder or the network.
//!
//! Each is shorter than the grace period, so exclusive services must keep running in place, and no node may
//! be fenced.

use super::event_queue::SimEvent;
use super::plan::{ScenarioKind, nanos};
use super::report::Invariant;
use super::script::fault::StallKind;
use super::script::field::ALL;
use super::world::World;

/// Number of deadtimes between two stalls.
const PAUSE: u64 = 10;

impl World {
    /// Returns whether the run is in the stage that injects stalls.
    fn is_stalling(&self) -> bool {
        self.plan.kind == ScenarioKind::Stalls && self.is_settled
    }

    /// Reports a violation if this happens in the stall scenario.
    pub(super) fn forbid_during_stalls(&mut self, describe: impl FnOnce() -> String) {
        if self.is_stalling() {
            self.violate(Invariant::Stall, describe());
        }
    }

    /// Stalls the holder of `group` for `span`, and checks that all groups are served a while later.
    pub(super) fn stall(&mut self, kind: StallKind, group: usize, span: u64) {
        let Some(holder) = self.holder(group) else { return };
        match kind {
            StallKind::Agent => self.pause_agent_for(holder, span),
            StallKind::Machine => self.freeze_for(holder, span, false),
            StallKind::MachineAndClock => self.freeze_for(holder, span, true),
            StallKind::Port => self.partition(1 << holder, ALL),
            StallKind::Network => self.partition(ALL, ALL),
        }
        self.oracle.coverage.stalls += 1;
        self.queue.schedule(self.now + span, SimEvent::Heal);
        self.run_for(span + PAUSE * nanos(self.plan.timing.deadtime));
        if !(0..usize::from(self.plan.groups)).all(|group| self.is_served(group)) {
            self.violate(Invariant::Stall, "a group is not served after a short stall".to_owned());
        }
    }

    /// Returns whether a node serves the group with running services.
    fn is_served(&self, group: usize) -> bool {
        let mut servers = self.machines.iter().filter(|machine| machine.is_open(group, self.now));
        servers.any(|machine| machine.services[group].runs())
    }
}
