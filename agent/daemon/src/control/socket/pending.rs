//! Tracks the control socket clients that are waiting for a reply, including those that wait for a result
//! from the realtime thread.

use std::collections::BTreeMap;
use std::fmt::Display;

use agent_api::request::Response;
use agent_core::{Instant, OperatorCommand};
use agent_kernel::clock;
use tokio::sync::{broadcast, oneshot};

use crate::control::events::archive::EventLine;

/// Maximum number of clients that may wait for a result from the realtime thread.
const PENDING_MAX: usize = 16;

/// The reply to a client: one line, which for [`Response::Events`] is followed by past and live events.
pub(in crate::control) struct Reply {
    pub(in crate::control) answer: Response,
    pub(in crate::control) past: Vec<EventLine>,
    pub(in crate::control) live: Option<broadcast::Receiver<EventLine>>,
}

/// A client that is waiting for the reply to its request.
pub(in crate::control) struct Client(pub(in crate::control) oneshot::Sender<Reply>);

impl Client {
    pub(in crate::control) fn answer(self, answer: Response) {
        self.reply(Reply { answer, past: Vec::new(), live: None });
    }

    pub(in crate::control) fn refuse(self, error: impl Display) {
        self.answer(Response::refused(error.to_string()));
    }

    /// Replies with the result of a request that returns no data.
    pub(in crate::control) fn finish(self, result: Result<(), impl Display>) {
        self.answer(result.map_or_else(|error| Response::refused(error.to_string()), |()| Response::Done));
    }

    pub(in crate::control) fn reply(self, reply: Reply) {
        // Fails if the client has disconnected.
        let _ = self.0.send(reply);
    }
}

/// The clients that wait for the result of a command to the realtime thread, keyed by the command's ticket.
#[derive(Default)]
pub(in crate::control) struct PendingClients {
    clients: BTreeMap<u32, (Client, PendingCommand)>,
    last_ticket: u32,
}

/// The command that a client is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::control) struct PendingCommand {
    pub(in crate::control) at: Instant,
    pub(in crate::control) operation: OperatorCommand,
}

impl PendingClients {
    /// Registers a client, and returns its ticket. If too many are waiting, refuses the client and returns
    /// `None`.
    pub(in crate::control) fn add(&mut self, client: Client, operation: OperatorCommand) -> Option<u32> {
        self.clients.retain(|_, (client, _)| !client.0.is_closed());
        if self.clients.len() >= PENDING_MAX {
            client.refuse("too many commands are in progress: try again");
            return None;
        }
        let ticket = self.next_ticket();
        self.clients.insert(ticket, (client, PendingCommand { at: clock::now(), operation }));
        Some(ticket)
    }

    /// Allocates an unused ticket. It is never 0, which marks commands that no client waits for.
    pub(in crate::control) fn next_ticket(&mut self) -> u32 {
        self.last_ticket = self.last_ticket.wrapping_add(1).max(1);
        self.last_ticket
    }

    /// Returns the command with this ticket, or `None` if no client is waiting for it.
    pub(in crate::control) fn command(&self, ticket: u32) -> Option<PendingCommand> {
        self.clients.get(&ticket).map(|(_, command)| *command)
    }

    pub(in crate::control) fn answer(&mut self, ticket: u32, answer: Response) {
        if let Some((client, _)) = self.clients.remove(&ticket) {
            client.answer(answer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Client, OperatorCommand, PENDING_MAX, PendingClients, Reply, Response, oneshot};

    fn add(pending: &mut PendingClients) -> (Option<u32>, oneshot::Receiver<Reply>) {
        let (client, answer) = oneshot::channel();
        (pending.add(Client(client), OperatorCommand::Leave), answer)
    }

    #[test]
    fn each_client_gets_its_own_answer_and_the_table_is_bounded() {
        let mut pending = PendingClients::default();
        let mut clients: Vec<_> = (0..PENDING_MAX).map(|_| add(&mut pending)).collect();
        let (none, mut refused) = add(&mut pending);
        assert!(none.is_none() && matches!(refused.try_recv().unwrap().answer, Response::Refused { .. }));
        let (second, mut answer) = clients.remove(1);
        pending.answer(second.unwrap(), Response::Done);
        pending.answer(second.unwrap(), Response::refused("answered twice".to_owned()));
        pending.answer(0, Response::Done);
        assert_eq!(answer.try_recv().unwrap().answer, Response::Done);
        assert!(clients.iter_mut().all(|(_, answer)| answer.try_recv().is_err()), "the others still wait");
        assert!(add(&mut pending).0.is_some(), "its entry is free again");
        drop(clients);
        assert!((0..PENDING_MAX).all(|_| add(&mut pending).0.is_some()), "disconnected clients are removed");
    }
}
