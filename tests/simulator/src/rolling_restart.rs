//! Simulates a rolling restart, in which each agent process hands its state over to the next.
//!
//! Each new agent is unreachable for a while after its start. No node may be declared dead, and every group
//! must be served without interruption.

use agent_core::PeerState;

use super::event_queue::SimEvent;
use super::machine::Restart;
use super::plan::{ScenarioKind, nanos};
use super::report::Invariant;
use super::script::field::ALL;
use super::world::World;

/// Number of deadtimes from one restart to the next.
const PAUSE: u64 = 7;
/// Tolerance for rounding errors in the time served, in nanoseconds.
const ROUNDING: u64 = 1_000;

impl World {
    /// Restarts the agent of `node`, and waits until the next may follow.
    pub(super) fn upgrade(&mut self, node: u8, down: u64, mute: u64) {
        self.request_restart(node, Restart { down, mute, ..Restart::QUICK });
        self.run_for(PAUSE * nanos(self.plan.timing.deadtime));
    }

    /// Drops the heartbeats of `node`, which has handed its state over, for `span`.
    pub(super) fn mute_new_agent(&mut self, node: u8, span: u64) {
        self.change_paths([1 << node, ALL, ALL], |path| path.cut = true);
        self.queue.schedule(self.now + 1 + span, SimEvent::Heal);
        self.oracle.coverage.rolling_restarts += 1;
    }

    /// Checks that no node is declared dead during the rolling restart.
    pub(super) fn check_alive_during_restart(&mut self, node: u8, peer: usize, to: PeerState) {
        if self.plan.kind == ScenarioKind::Restarts && self.is_settled && to == PeerState::Dead {
            self.violate(
                Invariant::RestartOutage,
                format!("node {node} declares {peer} dead, which is only restarting"),
            );
        }
    }

    /// Checks that every group was served all the time.
    pub(super) fn check_no_outage(&mut self) {
        self.update_served_time();
        let span = self.now - self.counted_from;
        for group in 0..usize::from(self.plan.groups) {
            let missed = span.saturating_sub(self.oracle.served[group]);
            if missed > ROUNDING {
                let text = format!(
                    "group {group} was not served for {} us during the rolling restart",
                    missed / 1000
                );
                return self.violate(Invariant::RestartOutage, text);
            }
        }
    }
}
