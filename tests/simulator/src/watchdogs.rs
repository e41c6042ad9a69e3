//! Simulates hardware watchdogs. Each resets its machine unless the agent kicks it.

use super::event_queue::SimEvent;
use super::machine::Message;
use super::plan::nanos;
use super::world::World;

impl World {
    /// Kicks the watchdog of `node`, and opens it first if necessary.
    pub(super) fn kick_watchdog(&mut self, node: u8) {
        if !self.plan.has_watchdogs {
            return;
        }
        let at = self.now + nanos(self.plan.watchdog_timeout());
        let machine = &mut self.machines[usize::from(node)];
        if machine.resets_at.replace(at).is_none() {
            self.queue.schedule(at, SimEvent::Watchdog { node });
        }
        let machine = &mut self.machines[usize::from(node)];
        if std::mem::replace(&mut machine.watchdog_opened_by, machine.process) != machine.process {
            machine.send(Message::Watchdog);
            self.wake(node);
        }
    }

    /// Handles the exit of the agent of `node`. The kernel kicks the watchdog one last time.
    pub(super) fn abandon_watchdog(&mut self, node: u8) {
        let at = self.now + nanos(self.plan.watchdog_timeout());
        let machine = &mut self.machines[usize::from(node)];
        machine.resets_at = machine.resets_at.map(|_| at);
    }

    /// Resets the machine if its watchdog has expired.
    pub(super) fn check_watchdog(&mut self, node: u8) {
        match self.machines[usize::from(node)].resets_at {
            Some(at) if at > self.now => self.queue.schedule(at, SimEvent::Watchdog { node }),
            Some(_) => {
                self.log(|| format!("node {node} is reset by its watchdog"));
                self.forbid_during_stalls(|| format!("node {node} is reset by its watchdog"));
                self.oracle.coverage.reset += 1;
                self.machines[usize::from(node)].counts.resets += 1;
                self.reboot(node);
            }
            None => {}
        }
    }
}
