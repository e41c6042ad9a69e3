//! Tells the other nodes what is wrong with the groups here, and how long their clients waited.

use agent_common::{NodeId, Remark, Topic};
use agent_core::Instant;

use crate::channels::commands::Command;
use crate::control::hub::Hub;
use crate::control::remarks;
use crate::control::status::inputs::AgentInfo;

impl Hub {
    pub(super) fn tell_remarks(&mut self) {
        let inputs = self.inputs();
        let status = inputs.status();
        let groups = inputs.agent.settings.listed_groups().zip(&status.groups);
        let said = groups.map(|((id, group), shown)| {
            let report = inputs.services.groups.get(&group.name);
            let caveats = report.map_or(&[][..], |report| &report.caveats);
            (id, remarks::own(shown, &status, caveats))
        });
        let said: Vec<_> = said.collect();
        let remarks = &mut self.side.agent.remarks;
        said.iter().for_each(|(id, lines)| remarks.say(Topic::Here, *id, lines));
        self.pass_remarks();
    }

    /// Tells the others what this node knows best of the last moves.
    pub(super) fn tell_outages(&mut self) {
        let AgentInfo { settings, moves, remarks, .. } = &mut self.side.agent;
        let said = moves.for_others(settings);
        for (id, group) in settings.listed_groups() {
            let lines = said.iter().find(|(name, lines)| *name == group.name && !lines.is_empty());
            if let Some((_, lines)) = lines {
                remarks.say(Topic::Outages, id, lines);
            }
        }
        self.pass_remarks();
    }

    pub(super) fn hear_remark(&mut self, node: NodeId, remark: &Remark, at: Instant) {
        let AgentInfo { settings, moves, remarks, .. } = &mut self.side.agent;
        let text = remarks.hear(node, remark).filter(|_| remark.topic == Topic::Outages);
        if let Some(text) = text {
            moves.hear_of_others(
                settings.node_name(node),
                settings.group_name(remark.group),
                text,
                at,
                settings,
            );
        }
    }

    fn pass_remarks(&mut self) {
        let remarks = &mut self.side.agent.remarks;
        // What finds no room now is told next time.
        while let Some(piece) = remarks.untold().front().copied()
            && self.side.queues.commands.send(Command::Remark(piece)).is_ok()
        {
            remarks.untold().pop_front();
        }
    }
}
