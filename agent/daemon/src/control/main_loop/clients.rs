//! Handles `xbeat clients`, which lists the clients of a group.

use agent_api::clients::{ClientStatus, Interruption};
use agent_api::event::wall_time;
use agent_api::request::Response;
use agent_api::states::Word::Known;

use crate::channels::clients::ClientView;
use crate::control::main_loop::MainLoop;

impl MainLoop {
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
