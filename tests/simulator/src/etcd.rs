//! Simulates the etcd that breaks a two-node tie. Its key changes only at a node's request. It may be down or
//! slow, and may lose or duplicate a response.

use agent_core::Instant;
use agent_core::config::{Policy, TieBreak};
use agent_core::etcd_vote::{Entry, EtcdRequest, EtcdResponse};

use super::event_queue::SimEvent;
use super::machine::Message;
use super::plan::MS;
use super::world::World;

impl World {
    fn has_etcd(&self) -> bool {
        self.plan.policy == Policy::TwoNode(TieBreak::Etcd)
    }

    /// Handles the request of the agent of `node` for the etcd vote.
    pub(super) fn request_etcd_vote(&mut self, node: u8, until: Instant) {
        self.log(|| format!("node {node} requests the etcd vote"));
        let machine = &mut self.machines[usize::from(node)];
        machine.etcd_vote.want(until, machine.clock.at(self.now));
        self.poll_etcd(node);
    }

    /// Sends the next etcd request, if one is due.
    pub(super) fn poll_etcd(&mut self, node: u8) {
        if !self.has_etcd() {
            return;
        }
        let now = self.now;
        let machine = &mut self.machines[usize::from(node)];
        let boot = machine.boots;
        if let Some((number, request)) = machine.etcd_vote.next(machine.clock.at(now)) {
            let revision = match request {
                EtcdRequest::Read => None,
                EtcdRequest::Write { revision } => Some(revision),
            };
            let wait = self.etcd_latency();
            self.queue.schedule(now + wait, SimEvent::EtcdRequest { node, boot, number, revision });
        }
        let machine = &mut self.machines[usize::from(node)];
        let wake = machine.clock.when(machine.etcd_vote.next_wakeup()).max(now + MS);
        if machine.etcd_poll_at <= now || wake < machine.etcd_poll_at {
            machine.etcd_poll_at = wake;
            self.queue.schedule(wake, SimEvent::EtcdPoll { node, boot });
        }
    }

    fn etcd_latency(&mut self) -> u64 {
        let max = if self.is_flaky() && self.noise.etcd.chance(50) { 6000 * MS } else { 20 * MS };
        1 + self.noise.etcd.below(max)
    }

    /// Handles a request that arrives at etcd.
    pub(super) fn on_etcd_request(&mut self, node: u8, boot: u32, number: u64, revision: Option<u64>) {
        if self.now < self.windows.etcd_down {
            return;
        }
        let is_written = revision == Some(self.etcd.revision);
        if is_written {
            self.etcd.holder = Some(node);
            self.etcd.revision += 1;
            self.log(|| format!("etcd votes for node {node}"));
        }
        let entry = Entry { is_mine: self.etcd.holder == Some(node), revision: self.etcd.revision };
        let is_lost = self.is_flaky() && self.noise.etcd.chance(30);
        let copies = if is_lost { 0 } else { 1 + u8::from(self.noise.etcd.chance(50)) };
        for _ in 0..copies {
            let wait = self.etcd_latency();
            let Entry { is_mine, revision } = entry;
            self.queue.schedule(
                self.now + wait,
                SimEvent::EtcdResponse { node, boot, number, is_written, is_mine, revision },
            );
        }
    }

    /// Handles a response from etcd.
    pub(super) fn on_etcd_response(&mut self, node: u8, boot: u32, number: u64, response: EtcdResponse) {
        let now = self.now;
        let machine = &mut self.machines[usize::from(node)];
        if machine.boots != boot {
            return;
        }
        machine.etcd_vote.handle_response(number, Some(response), machine.clock.at(now));
        let until = machine.etcd_vote.until;
        machine.send(Message::EtcdVote { until });
        self.wake(node);
        self.poll_etcd(node);
    }
}
