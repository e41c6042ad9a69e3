//! Simulated fence devices. Each can reach every machine, and may fail, be slow, or power a machine off and
//! still report a failure.

use agent_common::NodeId;

use super::event_queue::SimEvent;
use super::machine::Message;
use super::plan::nanos;
use super::world::World;

impl World {
    /// Handles the request of `node` to fence `peer`.
    pub(super) fn request_fencing(&mut self, node: u8, peer: NodeId) {
        let process = self.machines[usize::from(node)].process;
        self.machines[usize::from(node)].cancelled_fencing &= !(1 << peer.raw());
        self.log(|| format!("node {node} fences node {}", peer.raw()));
        self.forbid_during_stalls(|| format!("node {node} fences node {}", peer.raw()));
        let event = SimEvent::Fence { node, process, peer: peer.raw() };
        self.schedule_fencing(event);
    }

    fn schedule_fencing(&mut self, event: SimEvent) {
        let wait = 1 + self.noise.fencing.below(3 * nanos(self.plan.timing.deadtime));
        self.queue.schedule(self.now + wait, event);
    }

    /// Runs the fence device, unless the request was cancelled.
    pub(super) fn fence(&mut self, node: u8, process: u32, peer: u8) {
        if self.machines[usize::from(node)].cancelled_fencing >> peer & 1 == 1 {
            self.oracle.coverage.cancelled_fencing += 1;
            return self
                .queue
                .schedule(self.now + 1, SimEvent::Fenced { node, process, peer, is_off: false });
        }
        let (fails_until, powers_off) = self.windows.fencing_fails[usize::from(peer)];
        let is_off = self.now >= fails_until;
        if is_off || powers_off {
            self.oracle.coverage.fenced += 1;
            self.reboot(peer);
        }
        self.schedule_fencing(SimEvent::Fenced { node, process, peer, is_off });
    }

    /// Reports the result of fencing to the agent.
    pub(super) fn report_fencing(&mut self, node: u8, peer: u8, is_off: bool) {
        self.log(|| format!("node {node} has a fencing result for node {peer}: off {is_off}"));
        if let Some(peer) = NodeId::new(peer) {
            self.machines[usize::from(node)].send(Message::Fenced { peer, is_off });
            self.wake(node);
        }
    }
}
