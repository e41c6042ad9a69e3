//! Decides what happens to running services that a new configuration removes.
//!
//! They keep running where that is safe, and the operator is shown how to stop them.

use agent_api::executor::protocol::GroupReport;
use agent_api::executor::service::Phase;
use agent_common::GroupId;
use agent_config::settings::Settings;

use crate::channels::executor::ExecutorView;

#[derive(Debug, Default)]
pub(super) struct ServiceChanges {
    /// Reasons why the configuration cannot be applied now.
    pub(super) refused: Vec<String>,
    /// One message per removed service on what happens to it.
    pub(super) notes: Vec<String>,
}

impl ServiceChanges {
    /// Compares two configurations. `serves` selects the groups whose services may be running on this node.
    pub(super) fn between(
        old: &Settings,
        new: &Settings,
        view: &ExecutorView,
        serves: impl Fn(GroupId) -> bool,
    ) -> Self {
        let mut changes = Self::default();
        for (id, group, services) in old.groups_with_services().filter(|(id, ..)| serves(*id)) {
            let Some(report) = view.groups.get(group) else { continue };
            let next = new.groups.get(id.index()).map_or_default(|group| group.services.on(new.me));
            for removed in
                services.removed_in(&next).iter().filter(|removed| is_running(&removed.service.name, report))
            {
                let name = &removed.service.name;
                let mut eligible = new.listed_groups().filter(|(_, other)| other.prefer.contains(&new.me));
                let adopter = eligible.find(|(_, other)| other.services.on(new.me).runs(removed.service));
                if let Some((_, other)) =
                    adopter.filter(|(other, _)| *other != id && !services.are_exclusive())
                {
                    changes.notes.push(format!("{name} belongs to group {} now", other.name));
                    continue;
                }
                match removed.manual_stop_command() {
                    // If no exclusive service remains, the change to the whole group has already been
                    // refused.
                    None if next.are_exclusive() => changes.refused.push(format!(
                        "{name} runs here for the exclusive group \"{group}\", and would be stopped"
                    )),
                    None => changes.notes.push(format!("{name} will be stopped on this node: it was removed from group {group}")),
                    Some(command) => changes.notes.push(format!(
                        "{name} keeps running unmanaged on this node, since it was removed from group {group}. `{command}` stops it"
                    )),
                }
            }
        }
        changes
    }
}

fn is_running(service: &str, report: &GroupReport) -> bool {
    report.services.iter().any(|known| known.name == service && known.phase == Phase::Running)
}
