//! Checks that the core has a timer for everything that depends on time. Most iterations only renew the leases, so
//! a full evaluation at the same instant must change nothing.

use agent_core::Instant;

use super::report::Invariant;
use super::world::World;

/// The check copies the core, so it follows only every so many iterations. What a missing timer leaves undone stays so
/// until the next event.
const EVERY: u64 = 4;

impl World {
    /// Evaluates a copy of the core of `node`, whose iteration at `local` has just ended.
    pub(super) fn check_timers(&mut self, node: u8, local: Instant) {
        let Some(agent) = self.machines[usize::from(node)].agent.as_mut() else { return };
        agent.iterations += 1;
        if self.skips_timers || !agent.iterations.is_multiple_of(EVERY) || agent.node.poll_timeout() <= local
        {
            return;
        }
        let mut copy = agent.node.clone();
        copy.run_renewal(local);
        if copy.poll_action().is_some() || copy.poll_timeout() <= local {
            // The next iteration would do that, whatever its kind.
            return;
        }
        copy.run_full_evaluation(local);
        if let Some(action) = copy.poll_action() {
            let [before, after] = [&agent.node, &copy].map(|core| core.outgoing().claims);
            let changed = before.iter().zip(&after).find(|(before, after)| before != after);
            let text =
                format!("node {node} would do more after a full evaluation: {action:?}, claim {changed:?}");
            self.violate(Invariant::Timers, text);
        }
    }
}
