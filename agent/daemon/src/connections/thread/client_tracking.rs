//! Updates, publishes and replicates the client tables. This runs last in each iteration of the `clients`
//! thread, because resetting lost connections is more urgent.

use std::sync::Arc;
use std::time::Duration;

use agent_api::states::ClientState;
use agent_core::Instant;
use agent_kernel::net::interface::own_addresses;
use agent_kernel::time_scale::scaled;
use tracing::warn;

use crate::channels::clients::{ClientView, ClientsView};
use crate::channels::thread_events::{ConnectionEvent, Occurrence};
use crate::connections::client_table::Minute;
use crate::connections::state_files;
use crate::connections::thread::{Clients, Group, POLL_INTERVAL};
use crate::connections::tickle::TickleJob;

pub(super) fn minute() -> Minute {
    Minute(scaled(Duration::from_mins(1)))
}

impl Clients {
    pub(super) fn update_client_tables(&mut self, now: Instant) {
        while let Some(cleaned) = self.queues.forget_missing.take() {
            let groups = self.groups.iter_mut().filter(|group| cleaned.contains(group.id));
            groups.for_each(|group| group.client_table.forget_missing(now, self.minute));
            self.count_at = now;
        }
        if now >= self.count_at && !self.is_tickling() {
            self.count_at = now.after(self.minute.sample_interval());
            self.count_clients(now);
        }
        if now >= self.client_list_at {
            self.client_list_at = now.after(POLL_INTERVAL);
            self.send_expected_clients(now);
        }
    }

    /// Returns whether a first round of tickle ACKs, which reset lost connections, is in progress. Counting
    /// thousands of connections takes milliseconds, and must not delay it.
    fn is_tickling(&self) -> bool {
        self.tickler.is_some()
            && self.groups.iter().filter_map(|group| group.tickle_job.as_ref()).any(TickleJob::is_first_round)
    }

    /// Publishes the clients for the control thread, and reports changes in the number of missing ones.
    fn count_clients(&mut self, now: Instant) {
        let (mut view, mut changes) = (ClientsView::new(), Vec::new());
        for group in &mut self.groups {
            let clients = group.count_clients(now, self.minute);
            let count =
                clients.iter().flatten().filter(|client| client.state == ClientState::Missing).count() as u64;
            // The count also drops to 0 when this node stops serving, which does not mean that the clients
            // are back.
            if std::mem::replace(&mut group.missing, count) != count && group.tracker.serves() {
                changes.push(ConnectionEvent::Missing { group: group.id, count });
            }
            view.extend(clients.map(|clients| (group.id, clients)));
        }
        self.queues.view.write(Arc::new(view));
        for event in changes {
            self.queues.events.put(Occurrence::Connections { event }.at(now), &self.stats);
        }
    }

    fn send_expected_clients(&mut self, now: Instant) {
        for group in self.groups.iter_mut().filter(|group| group.tracker.is_holder()) {
            if let Some((kind, batch)) = group.list_cursor.next(&group.client_table, now, self.minute) {
                self.messenger.send(group.id, kind, &batch, self.queues.leases.read(), now);
            }
        }
    }

    /// Saves the tables of the groups that this node holds. Other nodes receive them from the holder again.
    pub(super) fn store_client_tables(&self) {
        let held =
            self.groups.iter().filter(|group| group.tracker.is_holder() && !group.client_table.is_empty());
        let client_tables =
            held.map(|group| (self.settings.group_name(group.id), &group.client_table)).collect();
        if let Err(error) = state_files::store_client_tables(&self.settings.runtime.state_dir, &client_tables)
        {
            warn!(
                "cannot save the client tables, so the next process needs two minutes to relearn the long-lived clients: {error}"
            );
        }
    }
}

impl Group {
    /// Returns `None` while this node does not know the clients.
    fn count_clients(&mut self, now: Instant, minute: Minute) -> Option<Vec<ClientView>> {
        if !self.tracker.is_holder() {
            return self
                .is_known
                .then(|| self.client_table.view(&self.connections.lost_by_client(), now, minute));
        }
        let open = self.connections.open_by_client();
        if self.tracker.serves() {
            self.client_table.sample(&open, now, minute);
            if self.client_table.awaits_any(now, minute) {
                self.client_table.forget_local(&own_addresses());
            }
        }
        Some(self.client_table.view(&open, now, minute))
    }
}
