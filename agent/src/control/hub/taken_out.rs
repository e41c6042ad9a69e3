//! What becomes of services that run here and that the file has no more. They run on where that does no harm, and people learn how to stop them.

use agent_api::executor::protocol::GroupReport;
use agent_api::executor::service::Phase;
use agent_common::GroupId;
use agent_config::settings::Settings;

use crate::channels::executor::ExecutorView;

#[derive(Debug, Default)]
pub(super) struct ServiceChanges {
    /// Why the file cannot be taken up now.
    pub(super) refused: Vec<String>,
    /// What happens to each of them.
    pub(super) notes: Vec<String>,
}

impl ServiceChanges {
    /// `serves` tells of which groups services may run here.
    pub(super) fn of(
        was: &Settings,
        now: &Settings,
        view: &ExecutorView,
        serves: impl Fn(GroupId) -> bool,
    ) -> Self {
        let mut found = Self::default();
        for (id, group, services) in was.groups_with_services().filter(|(id, ..)| serves(*id)) {
            let Some(report) = view.groups.get(group) else { continue };
            let next = now.groups.get(id.index()).map(|group| group.services.on(now.me)).unwrap_or_default();
            for gone in services.taken_out(&next).iter().filter(|gone| runs(&gone.service.name, report)) {
                let name = &gone.service.name;
                match gone.ends_by() {
                    // Without any exclusive service left, the whole group is refused already.
                    None if next.are_exclusive() => found.refused.push(format!(
                        "{name} runs here for the exclusive group \"{group}\", and the file no longer has it: `xbeat standby {group}` first"
                    )),
                    None => found.notes.push(format!("{name} stops here: group {group} has it no more")),
                    Some(command) => found.notes.push(format!(
                        "{name} runs on here without xbeat, since group {group} has it no more. `{command}` stops it"
                    )),
                }
            }
        }
        found
    }
}

fn runs(service: &str, report: &GroupReport) -> bool {
    report.services.iter().any(|known| known.name == service && known.phase == Phase::Running)
}
