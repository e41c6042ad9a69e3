//! Injects clock faults: drift, slewing, and pauses of a whole machine.

use super::event_queue::SimEvent;
use super::machine::Message;
use super::plan::MS;
use super::world::World;

impl World {
    /// Changes the drift of a clock, unless it is being slewed.
    pub(super) fn drift(&mut self, node: u8, ppm: i64) {
        if self.machines[usize::from(node)].slew_ppm == 0 {
            self.set_rate(node, ppm);
        }
    }

    /// Notifies the agent that its clock is about to be slewed.
    pub(super) fn announce_slew(&mut self, node: u8, ppm: i64, span: u64) {
        let machine = &mut self.machines[usize::from(node)];
        if machine.slew_ppm == 0 && machine.send(Message::Slew { ppm, span }) {
            self.wake(node);
        }
    }

    /// Begins the slewing, once the agent has been notified.
    pub(super) fn slew(&mut self, node: u8, ppm: i64, span: u64) {
        if self.faults_ended || self.machines[usize::from(node)].slew_ppm == ppm {
            return;
        }
        self.machines[usize::from(node)].slew_ppm = ppm;
        if ppm != 0 {
            self.oracle.record_slew(node, ppm);
            self.set_rate(node, ppm);
            self.queue.schedule(self.now + 1 + span, SimEvent::Unslew { node });
        }
    }

    /// Ends the slewing, and then notifies the agent.
    pub(super) fn unslew(&mut self, node: u8) {
        let ppm = self.plan.hosts[usize::from(node)].ppm;
        if std::mem::take(&mut self.machines[usize::from(node)].slew_ppm) != 0 {
            self.oracle.record_slew(node, 0);
            self.set_rate(node, ppm);
            let machine = &mut self.machines[usize::from(node)];
            if let Some(agent) = &mut machine.agent {
                // An agent that has just started may not have processed the earlier notification yet.
                agent.inbox.retain(|message| !matches!(message, Message::Slew { .. }));
            }
            machine.send(Message::Slew { ppm: 0, span: 0 });
            self.wake(node);
        }
    }

    fn set_rate(&mut self, node: u8, ppm: i64) {
        let (index, now) = (usize::from(node), self.now);
        self.stop_accounting(index);
        self.machines[index].clock.drift(now, ppm);
        self.resume_accounting(index);
        self.log(|| format!("node {node}: its clock drifts by {ppm} ppm"));
    }

    /// Pauses the machine for `span`. `stops_clock`: whether its clock is paused, too.
    pub(super) fn freeze_for(&mut self, node: u8, span: u64, stops_clock: bool) {
        let (index, now) = (usize::from(node), self.now);
        if self.machines[index].is_frozen {
            return;
        }
        self.stop_accounting(index);
        let machine = &mut self.machines[index];
        if stops_clock {
            machine.clock.pause(now);
        }
        machine.is_frozen = true;
        machine.thaws_at = now + span;
        self.log(|| {
            format!("node {node}: the machine is paused for {} ms, its clock too: {stops_clock}", span / MS)
        });
        self.queue.schedule(now + span, SimEvent::Thaw { node });
    }

    pub(super) fn thaw(&mut self, node: u8) {
        let (index, now) = (usize::from(node), self.now);
        let machine = &mut self.machines[index];
        if !machine.is_frozen {
            return;
        }
        machine.clock.resume(now);
        machine.is_frozen = false;
        let machine = &self.machines[index];
        self.oracle.thaw(machine, now);
        self.resume_accounting(index);
        self.log(|| format!("node {node}: the machine resumes"));
    }
}
