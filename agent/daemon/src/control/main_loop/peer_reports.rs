//! Sends this node's report to its peers, and receives theirs.

use std::time::Duration;

use agent_api::problem::Code;
use agent_api::status::Status;
use agent_common::NodeSet;
use agent_core::Instant;
use agent_core::reports::{NodeReport, Readiness};
use agent_kernel::clock;

use crate::channels::commands::Command;
use crate::control::main_loop::MainLoop;
use crate::control::problems::peer_reports::{self, Throttle};
use crate::control::status::inputs::AgentInfo;
use crate::control::status::obstacles;

const REPORT_DELAY: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// Time of the next report, if one is due before the next housekeeping tick.
    pub(super) due: Option<Instant>,
    throttle: Throttle,
    /// Set while the realtime thread has a datagram to send.
    pub(super) has_datagram: bool,
}

impl MainLoop {
    /// Updates this node's report. Returns the status that it was derived from.
    pub(super) fn report_problems(&mut self) -> Status {
        let mut comparer = std::mem::take(&mut self.context.agent.reports.comparer);
        let inventory = obstacles::inventory(&self.status_inputs(), &mut comparer);
        self.context.agent.reports.comparer = comparer;
        let inputs = self.status_inputs();
        let (status, own) = inputs.diagnose();
        let mut readiness = Vec::new();
        for ((id, _), group) in inputs.agent.settings.listed_groups().zip(&status.groups) {
            let warnings =
                inputs.services.groups.get(&group.name).map_or(&[][..], |report| &report.warning_texts);
            let is_unreached =
                !status.failed_probers(group).is_empty() && inputs.agent.probe_results.is_unreached(id);
            let found = peer_reports::own_readiness(group, &status.node, warnings, &own);
            readiness.push(Readiness { is_unreached, ..found });
        }
        let AgentInfo { settings, reports, probe_results, .. } = &mut self.context.agent;
        for (id, group) in settings.listed_groups() {
            if status.has_problem(Code::PortsAdmitOnlyClients, Some(&group.name)) {
                probe_results.forget_closed_ports(id);
            }
        }
        let problems = self.outbox.throttle.lines(&own, &status.node, clock::now());
        reports.exchange.publish(NodeReport { inventory, ..peer_reports::build(problems, readiness) });
        self.send_reports();
        status
    }

    /// Hands the realtime thread the next datagram, unless it still has one.
    pub(super) fn send_reports(&mut self) {
        if self.outbox.has_datagram {
            return;
        }
        let inputs = self.status_inputs();
        let peers: NodeSet = inputs.reachable_peers().filter(|node| inputs.is_connected(*node)).collect();
        let datagram = self.context.agent.reports.exchange.poll(peers);
        let commands = &mut self.context.queues.commands;
        self.outbox.has_datagram =
            datagram.is_some_and(|datagram| commands.send(Command::SendDatagram(datagram)).is_ok());
    }

    /// Sends the report again if a peer lacks it, and recovers from a datagram that the realtime thread has lost.
    pub(super) fn repeat_report(&mut self) {
        let AgentInfo { settings, reports, .. } = &mut self.context.agent;
        let peers = settings.known_nodes().map(|(node, _)| node);
        reports.exchange.repeat(peers.filter(|node| *node != settings.me).collect());
        self.outbox.has_datagram = false;
    }

    /// Schedules a peer report. The delay lets the core react to an event first, and coalesces a burst of
    /// events into one report.
    pub(super) fn schedule_report(&mut self) {
        self.outbox.due.get_or_insert_with(|| clock::now().after(REPORT_DELAY));
    }
}
