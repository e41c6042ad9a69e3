//! Sends this node's report to its peers, and receives theirs.

use std::time::Duration;

use agent_api::problem::Code;
use agent_api::status::Status;
use agent_common::{NodeId, NodeSet, ReportFragment, Topic};
use agent_core::Instant;
use agent_kernel::clock;

use crate::channels::commands::{COMMANDS, Command};
use crate::control::fragments::PeerTexts;
use crate::control::main_loop::MainLoop;
use crate::control::problems::peer_reports::{self, Throttle};
use crate::control::status::inputs::AgentInfo;
use crate::control::transitions::TransitionHistory;

const REPORT_DELAY: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// Time of the next report, if one is due before the next housekeeping tick.
    pub(super) due: Option<Instant>,
    throttle: Throttle,
    /// Set while the realtime thread has a datagram to send.
    pub(super) has_datagram: bool,
    /// Set while the realtime thread has the texts and causes for peers of release 0.4.0.
    has_legacy: bool,
}

impl MainLoop {
    /// Updates this node's report. Returns the status that it was derived from.
    pub(super) fn report_problems(&mut self) -> Status {
        let inputs = self.status_inputs();
        let (status, own) = inputs.diagnose();
        let has_old_peer =
            inputs.agent.settings.known_nodes().any(|(node, _)| inputs.sends_legacy_reports(node));
        let mut groups = Vec::new();
        for (index, group) in status.groups.iter().enumerate() {
            let warnings =
                inputs.services.groups.get(&group.name).map_or(&[][..], |report| &report.warning_texts);
            // Release 0.3.0 knows only group problems, so node problems are attached to the first group.
            let extra = own.iter().filter(|problem| match &problem.subject.group {
                Some(name) => {
                    *name == group.name
                        && matches!(problem.code(), Code::ClientsLost | Code::ProbePortUnavailable)
                }
                None => has_old_peer && index == 0 && problem.entry().is_shared,
            });
            let lines = peer_reports::readiness_lines(group, &status.node, warnings, &Vec::from_iter(extra));
            groups.push((group.name.as_str(), lines));
        }
        let needs_legacy = self.needs_legacy();
        let problems = self.outbox.throttle.lines(&own, &status.node, clock::now());
        let AgentInfo { settings, reports, probe_results, .. } = &mut self.context.agent;
        let mut report = peer_reports::build(problems, &groups);
        if needs_legacy {
            reports.texts.send(Topic::Problems, problems);
            for ((id, _), (_, lines)) in settings.listed_groups().zip(&groups) {
                reports.texts.send(Topic::Group(id), lines);
            }
        }
        for ((id, _), group) in settings.listed_groups().zip(&status.groups) {
            if !status.failed_probers(group).is_empty() && probe_results.is_unreached(id) {
                report.set_unreached(&group.name);
            }
            if status.has_problem(Code::PortsAdmitOnlyClients, Some(&group.name)) {
                probe_results.forget_closed_ports(id);
            }
        }
        reports.exchange.publish(report);
        self.send_reports();
        status
    }

    /// Returns whether any peer's release is old or unknown.
    fn needs_legacy(&self) -> bool {
        let AgentInfo { settings, reports, .. } = &self.context.agent;
        settings.known_nodes().any(|(node, _)| reports.is_legacy(node))
    }

    /// Hands the realtime thread whatever it can take now.
    pub(super) fn send_reports(&mut self) {
        if !self.outbox.has_datagram {
            let inputs = self.status_inputs();
            let peers = inputs.reachable_peers().filter(|node| inputs.is_connected(*node));
            let peers: NodeSet = peers.filter(|node| inputs.agent.reports.may_exchange(*node)).collect();
            let datagram = self.context.agent.reports.exchange.poll(peers);
            let commands = &mut self.context.queues.commands;
            self.outbox.has_datagram =
                datagram.is_some_and(|datagram| commands.send(Command::SendDatagram(datagram)).is_ok());
        }
        if self.needs_legacy() {
            self.context.agent.transitions.has_changed |=
                !std::mem::replace(&mut self.outbox.has_legacy, true);
            self.send_legacy_history();
        } else if self.outbox.has_legacy && self.context.queues.commands.send(Command::ForgetLegacy).is_ok() {
            self.outbox.has_legacy = false;
            let AgentInfo { reports, transitions, .. } = &mut self.context.agent;
            reports.texts = PeerTexts::default();
            transitions.explanations.own.values_mut().for_each(|(_, is_sent)| *is_sent = false);
        }
        self.flush_fragments();
    }

    /// Sends the report again if a peer lacks it, and recovers from a datagram that the realtime thread has lost.
    pub(super) fn repeat_report(&mut self) {
        let AgentInfo { settings, reports, .. } = &mut self.context.agent;
        let peers = settings.known_nodes().map(|(node, _)| node);
        reports
            .exchange
            .repeat(peers.filter(|node| *node != settings.me && reports.may_exchange(*node)).collect());
        self.outbox.has_datagram = false;
    }

    fn send_legacy_history(&mut self) {
        let AgentInfo { settings, transitions, reports, .. } = &mut self.context.agent;
        // If the queue is full, the rest is sent on the next call.
        for (explanation, is_sent) in
            transitions.explanations.own.values_mut().filter(|(_, is_sent)| !is_sent)
        {
            let commands = &mut self.context.queues.commands;
            *is_sent =
                commands.free_slots() > COMMANDS / 4 && commands.send(Command::Explain(*explanation)).is_ok();
        }
        let has_changed = std::mem::take(&mut transitions.has_changed);
        for (id, group) in settings.listed_groups().filter(|_| has_changed) {
            let lines = transitions.legacy_lines(&group.name, settings.node_name(settings.me));
            if !lines.is_empty() {
                reports.texts.send(Topic::Outages(id), &lines);
            }
        }
    }

    pub(super) fn receive_fragment(&mut self, node: NodeId, fragment: &ReportFragment, at: Instant) {
        let AgentInfo { settings, reports, .. } = &mut self.context.agent;
        // A newer peer sends texts only for the old ones.
        if !reports.is_legacy(node) {
            return;
        }
        let Some((text, has_changed)) = reports.texts.receive(node, fragment) else { return };
        match fragment.topic {
            Topic::Outages(group) if has_changed => {
                let [node, group] = [settings.node_name(node), settings.group_name(group)];
                TransitionHistory::receive_legacy_lines(node, group, text, at, &mut reports.exchange);
            }
            Topic::Outages(_) => {}
            Topic::Problems | Topic::Group(_) => reports.apply_texts(node, settings),
        }
    }

    /// Queues unsent fragments for the realtime thread. Half of the queue stays free for commands; the
    /// remaining fragments are sent shortly afterwards.
    fn flush_fragments(&mut self) {
        let unsent = self.context.agent.reports.texts.unsent();
        let commands = &mut self.context.queues.commands;
        while commands.free_slots() > COMMANDS / 2
            && let Some(fragment) = unsent.pop_front()
        {
            // Cannot fail: the loop condition has checked for room.
            let _ = commands.send(Command::SendReport(fragment));
        }
        if !unsent.is_empty() {
            self.schedule_report();
        }
    }

    /// Schedules a peer report. The delay lets the core react to an event first, and coalesces a burst of
    /// events into one report.
    pub(super) fn schedule_report(&mut self) {
        self.outbox.due.get_or_insert_with(|| clock::now().after(REPORT_DELAY));
    }
}
