//! Sends this node's problems and outages to its peers, and receives theirs.

use std::time::Duration;

use agent_api::problem::{Code, Problem};
use agent_api::states::Word::Known;
use agent_api::status::Status;
use agent_common::{NodeId, ReportFragment, Topic};
use agent_core::Instant;
use agent_kernel::clock;

use crate::channels::commands::{COMMANDS, Command};
use crate::control::main_loop::MainLoop;
use crate::control::problems::peer_reports;
use crate::control::status::inputs::AgentInfo;

const REPORT_DELAY: Duration = Duration::from_millis(100);

impl MainLoop {
    /// Sends the changes in this node's problems to the peers. Returns the status that they were derived
    /// from.
    pub(super) fn report_problems(&mut self) -> Status {
        let inputs = self.status_inputs();
        let (status, own) = inputs.diagnose();
        let has_old_peer =
            inputs.agent.settings.known_nodes().any(|(node, _)| inputs.sends_legacy_reports(node));
        let mut texts = Vec::new();
        for (index, ((id, _), group)) in inputs.agent.settings.listed_groups().zip(&status.groups).enumerate()
        {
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
            let extra: Vec<&Problem> = extra.collect();
            texts
                .push((Topic::Group(id), peer_reports::encode_legacy(group, &status.node, warnings, &extra)));
        }
        let report = self.throttle.report(&own, &status.node, clock::now());
        for (topic, lines) in report.map(|lines| (Topic::Problems, lines)).into_iter().chain(texts) {
            self.context.agent.peer_texts.send(topic, &lines);
        }
        self.flush_fragments();
        let AgentInfo { settings, probe_results, .. } = &mut self.context.agent;
        for problem in
            status.problem_details.iter().filter(|problem| problem.code == Known(Code::PortsAdmitOnlyClients))
        {
            let groups = settings
                .listed_groups()
                .filter(|(_, group)| problem.subject.group.as_ref() == Some(&group.name));
            groups.for_each(|(id, _)| probe_results.forget_closed_ports(id));
        }
        status
    }

    /// Sends the outages for which this node is the authoritative source.
    pub(super) fn report_outages(&mut self) {
        let AgentInfo { settings, transitions, peer_texts, .. } = &mut self.context.agent;
        let outages = transitions.peer_report_lines(settings);
        for (id, group) in settings.listed_groups() {
            if let Some((_, lines)) =
                outages.iter().find(|(name, lines)| *name == group.name && !lines.is_empty())
            {
                peer_texts.send(Topic::Outages(id), lines);
            }
        }
        self.flush_fragments();
    }

    pub(super) fn receive_fragment(&mut self, node: NodeId, fragment: &ReportFragment, at: Instant) {
        let AgentInfo { settings, transitions, peer_texts, .. } = &mut self.context.agent;
        if let (Some(text), Topic::Outages(group)) = (peer_texts.receive(node, fragment), fragment.topic) {
            transitions.receive_peer_report(
                settings.node_name(node),
                settings.group_name(group),
                text,
                at,
                settings,
            );
        }
        // An unchanged text counts too: it shows that a returning peer has no newer one.
        if let Topic::Watermark(group) = fragment.topic
            && !peer_texts.is_arriving(node, fragment.topic)
        {
            self.watermarks.receive(node, group, peer_texts.text(node, fragment.topic), settings);
        }
    }

    /// Queues unsent fragments for the realtime thread. Half of the queue stays free for commands; the
    /// remaining fragments are sent shortly afterwards.
    pub(super) fn flush_fragments(&mut self) {
        let unsent = self.context.agent.peer_texts.unsent();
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
        self.report_due.get_or_insert_with(|| clock::now().after(REPORT_DELAY));
    }
}
