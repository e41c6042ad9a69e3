//! Derives the status and the problems of this node's BGP sessions, and which nodes can announce a group.

use agent_api::bgp::SessionStatus;
use agent_api::problem::{Code, Details, Problem};
use agent_common::NodeId;
use agent_config::settings::GroupSettings;

use crate::control::problems::peer_reports;
use crate::control::status::inputs::StatusInputs;

pub(super) fn sessions(inputs: &StatusInputs<'_>) -> Vec<SessionStatus> {
    let view = inputs.agent.bgp.load();
    let mut sessions = view.sessions.clone();
    for uptime in sessions.iter_mut().filter_map(|session| session.uptime.as_mut()) {
        *uptime += inputs.now.since(view.at);
    }
    sessions
}

pub(super) fn problems(inputs: &StatusInputs<'_>) -> Vec<Problem> {
    let settings = &inputs.agent.settings;
    let me = settings.node_name(settings.me);
    let view = inputs.agent.bgp.load();
    let mut found = Vec::new();
    for SessionStatus { router, error, .. } in &view.sessions {
        found.extend(
            error.clone().map(|reason| Details::BgpSessionDown { router: router.clone(), reason }.on(me)),
        );
    }
    let routers = &inputs.agent.process.changed_files.bgp_sessions;
    if view.announces_only_to(routers) {
        found.push(Details::BgpResetPending { routers: routers.clone() }.on(me));
    }
    for (id, group) in settings.listed_groups() {
        let holder = inputs.snapshot.groups.get(id.index()).and_then(|group| group.holder);
        let addresses = unroutable_here(inputs, group);
        let details = match (addresses.is_empty(), holder == Some(settings.me)) {
            (false, true) => Details::VipNotAnnounced { addresses },
            (false, false) => Details::VipNotRoutable { addresses },
            (true, _) if view.tied.contains(id) => Details::BgpBidExhausted {},
            (true, _) => continue,
        };
        found.push(details.on(me).in_group(&group.name));
    }
    found
}

/// Returns whether a node has a BGP session for each routed virtual IP of the group, as far as is known.
pub(super) fn can_announce(inputs: &StatusInputs<'_>, group: &GroupSettings, node: NodeId) -> bool {
    let settings = &inputs.agent.settings;
    if node == settings.me || !group.is_routed() {
        return unroutable_here(inputs, group).is_empty();
    }
    let Some(report) = inputs.peer_report(node) else { return true };
    !peer_reports::decode(report, settings.node_name(node)).iter().any(|problem| {
        let is_unroutable = matches!(problem.code(), Code::VipNotRoutable | Code::VipNotAnnounced);
        is_unroutable && problem.subject.group.as_ref() == Some(&group.name)
    })
}

fn unroutable_here(inputs: &StatusInputs<'_>, group: &GroupSettings) -> Vec<String> {
    let view = inputs.agent.bgp.load();
    let unroutable = group.addresses.iter().filter(|vip| view.unroutable.contains(&vip.address));
    unroutable.map(|vip| vip.address.to_string()).collect()
}
