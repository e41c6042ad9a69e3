//! Handles `xbeat clients`, and checks whether clients reach a group that the peers do not.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use agent_api::clients::{ClientStatus, Interruption};
use agent_api::event::wall_time;
use agent_api::request::Response;
use agent_api::states::Word::Known;
use agent_api::status::Status;
use agent_config::ports;
use agent_kernel::connections;

use crate::channels::clients::ClientView;
use crate::control::main_loop::MainLoop;
use crate::control::reachability::suspicion::Suspicion;

impl MainLoop {
    /// Finds the groups of this node that no peer reaches, and the last activity on their open connections.
    pub(super) fn update_suspicions(&mut self, status: &Status) {
        let inputs = self.status_inputs();
        let mut suspicions = BTreeMap::new();
        for ((id, settings), group) in inputs.agent.settings.listed_groups().zip(&status.groups) {
            let probers = status.failed_probers(group).len();
            // Without `end_connections`, this node would miss short connections.
            if probers == 0 || !inputs.is_unreached(id) || !settings.end_connections {
                continue;
            }
            let ports = ports::probed(settings);
            let addresses = Vec::from_iter(settings.addresses.iter().map(|vip| vip.address));
            let Ok(idle) = connections::idle_time(&addresses, &ports) else { continue };
            let active_at = idle.map_or(0, |idle| inputs.now.before(idle).0);
            inputs.agent.stats.client_seen_ns.get(id).fetch_max(active_at, Ordering::Relaxed);
            let is_pinged = settings.is_routed() && ports.is_empty();
            let since = inputs.agent.suspicions.get(&id).map_or(inputs.now, |known| known.since);
            suspicions.insert(id, Suspicion { since, is_corroborated: probers > 1 && !is_pinged });
        }
        self.context.agent.suspicions = suspicions;
    }

    pub(super) fn list_clients(&mut self, name: &str) -> Response {
        let group = match self.find_group(name) {
            Ok(group) => group,
            Err(error) => return Response::refused(error.to_string()),
        };
        if let Some(clients) = self.context.queues.clients.view.read().get(&group) {
            return Response::Clients { clients: clients.iter().map(client_status).collect() };
        }
        let settings = &self.context.agent.settings;
        let reason = match settings.find_group(name) {
            Some(group) if group.addresses.is_empty() => "the group has no virtual IP",
            Some(group) if !group.end_connections => "the group has `end_connections = false`",
            Some(group) if !group.prefer.contains(&settings.me) => {
                "it is not eligible for the group. Run the command on the holder"
            }
            Some(_) | None => "it has not received them yet. Run the command on the holder",
        };
        Response::refused(format!("this node does not know the clients of {name}: {reason}"))
    }
}

fn client_status(client: &ClientView) -> ClientStatus {
    let interruption = client.reconnect.map(|reset| Interruption {
        at: wall_time(reset.at),
        moved: reset.is_move,
        connections: reset.connections,
    });
    ClientStatus {
        address: client.address,
        state: Known(client.state),
        connections: client.connections,
        interruption,
    }
}
