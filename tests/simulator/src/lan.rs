//! Simulates the clients' network, which is link 0: a chain of switches with a port for each node. The first also has
//! the gateway.

use agent_common::inquiry::Target;
use agent_common::{GroupId, GroupSet, ProbeResults};
use agent_core::Instant;
use agent_core::gateway::GatewayMonitor;

use super::event_queue::SimEvent;
use super::machine::Message;
use super::plan::MS;
use super::script::field::{ALL, GATEWAY, HOLDER, Set, members};
use super::world::World;

/// The resolution of the gateway probes' timers.
const PROBE_TICK: u64 = 10 * MS;
const PING_DEADTIME: u64 = 2000 * MS;
const CLAIM_INTERVAL: u64 = 100 * MS;

impl World {
    /// Gives a new agent the state of its port.
    pub(super) fn start_lan(&mut self, node: u8) {
        let port = &mut self.lan.ports[usize::from(node)];
        port.monitor = GatewayMonitor::default();
        port.asked_at.fill(None);
        // The nodes probe out of phase.
        port.probes_from = self.now + self.noise.gateway.below(25 * PROBE_TICK);
        if self.plan.has_gateway && self.plan.probes_always {
            self.machines[usize::from(node)].send(Message::Gateway(port.monitor.status()));
        }
        if port.is_down {
            self.report_carrier(node);
        }
    }

    pub(super) fn set_carrier(&mut self, node: u8, is_up: bool) {
        self.lan.ports[usize::from(node)].is_down = !is_up;
        for other in (0..self.plan.total()).filter(|other| *other != node) {
            let is_cut = !is_up || self.lan.ports[usize::from(other)].is_down;
            self.net.path(node, other, 0).cut = is_cut;
            self.net.path(other, node, 0).cut = is_cut;
        }
        self.report_carrier(node);
        self.clients.evidence.record_change(is_up, self.now);
    }

    fn report_carrier(&mut self, node: u8) {
        let is_down = self.lan.ports[usize::from(node)].is_down;
        let groups = GroupSet(u64::from(is_down) * ((1 << self.plan.groups) - 1));
        self.machines[usize::from(node)].send(Message::NoCarrier { groups });
        self.wake(node);
    }

    pub(super) fn set_port_loss(&mut self, ports: Set, loss: u64, follows_holder: bool, only_probes: bool) {
        if follows_holder {
            self.lan.holder_loss = Some(loss);
            return;
        }
        self.clients.evidence.record_change(loss < 1000, self.now);
        if ports & GATEWAY != 0 {
            self.lan.gateway_loss = loss;
        }
        for node in members(self.resolve(ports)) {
            let port = &mut self.lan.ports[usize::from(node)];
            port.probe_loss = loss;
            port.heartbeat_loss = if only_probes { 0 } else { loss };
            self.update_path_losses(node);
        }
    }

    pub(super) fn set_trunk(&mut self, switch: u8, is_up: bool) {
        self.lan.broken_trunks[usize::from(switch)] = !is_up;
        (0..self.plan.total()).for_each(|node| self.update_path_losses(node));
        self.clients.evidence.record_change(is_up, self.now);
    }

    pub(super) fn set_cable(&mut self, node: u8, is_up: bool) {
        self.lan.ports[usize::from(node)].lacks_cable = !is_up;
        for other in 0..self.plan.total() {
            let is_cut = !is_up || self.lan.ports[usize::from(other)].lacks_cable;
            self.net.path(node, other, 1).cut = is_cut;
            self.net.path(other, node, 1).cut = is_cut;
        }
        self.clients.evidence.record_change(is_up, self.now);
    }

    fn update_path_losses(&mut self, node: u8) {
        for other in 0..self.plan.total() {
            let [near, far] = [node, other].map(|end| 1000 - self.lan.ports[usize::from(end)].heartbeat_loss);
            let switches = [node, other].map(|end| self.plan.hosts[usize::from(end)].switch);
            let loss = if self.are_joined(switches) { 1000 - near * far / 1000 } else { 1000 };
            self.net.path(node, other, 0).loss = loss;
            self.net.path(other, node, 0).loss = loss;
        }
    }

    fn are_joined(&self, [one, other]: [u8; 2]) -> bool {
        (one.min(other)..one.max(other)).all(|switch| !self.lan.broken_trunks[usize::from(switch)])
    }

    fn has_path_to_gateway(&self, node: u8) -> bool {
        let index = usize::from(node);
        !self.lan.ports[index].is_down && self.are_joined([0, self.plan.hosts[index].switch])
    }

    /// Returns the share of the round trips between `node` and the far side of the gateway that succeed, in permille.
    pub(super) fn round_trip_share(&self, node: u8) -> u64 {
        let one_way =
            (1000 - self.lan.ports[usize::from(node)].probe_loss) * (1000 - self.lan.gateway_loss) / 1000;
        if self.has_path_to_gateway(node) { one_way * one_way / 1000 } else { 0 }
    }

    /// Derives the ping scores from the network. All ping groups are behind the gateway.
    pub(super) fn ping_through_gateway(&mut self) {
        for node in 0..self.plan.total() {
            let index = usize::from(node);
            if self.round_trip_share(node) != 0 {
                self.lan.ports[index].pinged_at = self.now;
            }
            let is_reached = self.now < self.lan.ports[index].pinged_at + PING_DEADTIME;
            let score = u8::from(is_reached) * (self.plan.pings - self.windows.lost_pings[index]);
            if score != self.ping_scores.score(node) {
                self.set_score(1 << node, score);
            }
        }
    }

    pub(super) fn restore_lan(&mut self) {
        self.lan.holder_loss = None;
        self.lan.broken_trunks.fill(false);
        self.set_port_loss(ALL | GATEWAY, 0, false, false);
        for node in 0..self.plan.total() {
            if self.lan.ports[usize::from(node)].is_down {
                self.set_carrier(node, true);
            }
        }
    }

    /// Sends the probes that are due.
    pub(super) fn probe_gateway(&mut self) {
        self.queue.schedule(self.now + PROBE_TICK, SimEvent::ProbeGateway);
        if let Some(loss) = self.lan.holder_loss {
            self.set_port_loss(ALL, 0, false, false);
            self.set_port_loss(HOLDER, loss, false, false);
        }
        for node in 0..self.plan.total() {
            let has_path = self.has_path_to_gateway(node);
            let machine = &mut self.machines[usize::from(node)];
            let port = &mut self.lan.ports[usize::from(node)];
            let local = machine.clock.at(self.now);
            let asked_at = port.asked_at.iter().copied().max().flatten();
            let is_early = self.now < port.probes_from && asked_at.is_none();
            if is_early || local < port.monitor.due_at(asked_at) {
                continue;
            }
            if asked_at.is_none() && !self.plan.probes_always {
                port.monitor = GatewayMonitor::default();
                continue;
            }
            port.monitor.probe(port.is_answered, local);
            if self.plan.probes_always {
                machine.send(Message::Gateway(port.monitor.status()));
            }
            let hops = [port.probe_loss, self.lan.gateway_loss, self.lan.gateway_loss, port.probe_loss];
            port.is_answered = has_path && hops.iter().all(|loss| !self.noise.gateway.chance(*loss));
            self.clients.evidence.record_probe(node, port.is_answered);
            GroupId::all().take(self.plan.groups.into()).for_each(|group| self.report_results(node, group));
            self.wake(node);
        }
    }

    pub(super) fn start_inquiry(&mut self, node: u8, group: GroupId, asked_at: Option<Instant>) {
        self.lan.ports[usize::from(node)].asked_at[group.index()] = asked_at;
        self.report_results(node, group);
        self.wake(node);
    }

    fn report_results(&mut self, node: u8, group: GroupId) {
        let port = &self.lan.ports[usize::from(node)];
        let Some(asked_at) = port.asked_at[group.index()] else { return };
        let results = if self.plan.has_gateway {
            ProbeResults::NONE.with(Target::Gateway, port.monitor.result(asked_at))
        } else {
            ProbeResults::NONE
        };
        self.machines[usize::from(node)].send(Message::Probed { group, asked_at, results });
    }

    /// Lets every node see another host's claims for the first virtual IP.
    pub(super) fn claim_vip(&mut self, times: u8) {
        for _ in 0..times {
            for node in 0..self.plan.total() {
                self.machines[usize::from(node)].send(Message::Conflict);
                self.wake(node);
            }
            self.run_for(CLAIM_INTERVAL);
        }
    }
}
