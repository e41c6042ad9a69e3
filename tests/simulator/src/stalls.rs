//! Simulates short stalls of the holder or the network.
//!
//! Each is shorter than the grace period, so exclusive services must keep running in place, and no node may
//! be fenced.

use super::event_queue::SimEvent;
use super::plan::{ScenarioKind, nanos};
use super::report::Invariant;
use super::world::World;

/// Number of stalls in a run.
const STALLS: u32 = 12;
/// Number of keepalives by which the heartbeat gap may exceed the stall itself, because of late timers and
/// slow paths.
const MARGIN: u64 = 8;
/// Number of deadtimes between two stalls.
const PAUSE: u64 = 10;

impl World {
    /// Returns whether the run is in the stage that injects stalls.
    fn is_stalling(&self) -> bool {
        self.plan.kind == ScenarioKind::Stalls && self.stage > 0
    }

    /// Reports a violation if this happens in the stall scenario.
    pub(super) fn forbid_during_stalls(&mut self, describe: impl FnOnce() -> String) {
        if self.is_stalling() {
            self.violate(Invariant::Stall, describe());
        }
    }

    /// Begins the next stall. The first one waits until all services run.
    pub(super) fn next_stall(&mut self) {
        let deadtime = nanos(self.plan.timing.deadtime);
        let all_run = (0..usize::from(self.plan.groups)).all(|group| self.is_served(group));
        if self.stage == 1 && !all_run {
            self.stage = 0;
            return self.queue.schedule(self.now + deadtime, SimEvent::Stage);
        }
        if !all_run {
            return self.violate(Invariant::Stall, "a group is not served after a short stall".to_owned());
        }
        if self.stage > STALLS {
            return;
        }
        let longest = nanos(self.plan.grace()) - MARGIN * nanos(self.plan.timing.keepalive);
        let span = 1 + self.rng.below(longest);
        let group = self.rng.below(u64::from(self.plan.groups)) as usize;
        let Some(holder) = self.holder(group) else { return };
        match self.rng.below(5) {
            0 => self.pause_agent_for(holder, span),
            1 => self.freeze_for(holder, span, true),
            2 => self.freeze_for(holder, span, false),
            3 => {
                self.log(|| format!("cut: node {holder} is isolated for {} us", span / 1000));
                (0..self.plan.total())
                    .filter(|other| *other != holder)
                    .for_each(|other| self.partition(holder, other));
                self.queue.schedule(self.now + span, SimEvent::Heal);
            }
            _ => {
                self.log(|| format!("cut: every node is isolated for {} us", span / 1000));
                self.net.paths().for_each(|path| path.cut = true);
                self.queue.schedule(self.now + span, SimEvent::Heal);
            }
        }
        self.oracle.coverage.stalls += 1;
        self.queue.schedule(self.now + span + PAUSE * deadtime, SimEvent::Stage);
    }

    /// Returns whether a node serves the group with running services.
    fn is_served(&self, group: usize) -> bool {
        let mut servers = self.machines.iter().filter(|machine| machine.is_open(group, self.now));
        servers.any(|machine| machine.services[group].runs())
    }
}
