//! Sends the control thread's requests to the executor (hook events, maintenance mode, `xbeat cleanup`), and
//! explains refused commands using the executor's reports.

use agent_api::event::{Event, EventKind};
use agent_api::executor::protocol::GroupReport;
use agent_api::request::Response;
use agent_common::GroupId;
use agent_config::services::{ServiceKind, ServiceSettings};
use agent_config::settings::GroupSettings;
use agent_core::{GroupView, Instant, OperatorCommand, Refusal};
use agent_kernel::clock;
use tracing::warn;

use crate::channels::commands::Command;
use crate::channels::executor::{ExecutorRequest, ForwardError};
use crate::control::main_loop::{LookupError, MainLoop};
use crate::control::socket::pending::Client;
use crate::control::status::databases;

#[derive(Debug, thiserror::Error)]
enum CleanupError {
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error("{0}")]
    ExecutorUnavailable(String),
}

impl MainLoop {
    /// Forwards an event to the hooks that subscribe to it. Never blocks: during a long executor outage,
    /// hooks miss events.
    pub(super) fn notify_hooks(&mut self, event: &Event) {
        let mut hooks = self.context.agent.settings.own_hooks().peekable();
        // A failing hook would be run for its own failure event, and fail again.
        if hooks.peek().is_none() || matches!(event.kind, EventKind::Hook { .. }) {
            return;
        }
        let Ok(event) = serde_json::to_value(event) else { return };
        let Some(kind) = event.get("event").and_then(|kind| kind.as_str()).map(str::to_owned) else { return };
        if !hooks.any(|hook| hook.on.is_empty() || hook.on.contains(&kind)) {
            return;
        }
        let is_lost = self.context.queues.requests.send(ExecutorRequest::Event { kind, event }).is_err();
        if is_lost && !self.hook_event_dropped {
            warn!("dropping events for hooks: the executor has not consumed the previous ones");
        }
        self.hook_event_dropped = is_lost;
    }

    /// Sends changes of maintenance mode to the executor, since the operator starts and stops services
    /// manually in that mode.
    pub(super) fn send_maintenance_state(&mut self) {
        let is_on = self.context.queues.snapshots.read().maintenance;
        let is_new = is_on != self.maintenance_sent;
        if is_new && self.context.queues.requests.send(ExecutorRequest::Maintenance(is_on)).is_ok() {
            self.maintenance_sent = is_on;
        }
    }

    /// Explains why a command was refused, adding the details known to this node.
    pub(super) fn explain_refusal(&mut self, ticket: u32, refusal: Refusal) -> String {
        let text = refusal.text().to_owned();
        let Some(pending) = self.pending.command(ticket) else { return text };
        match refusal {
            Refusal::Failed => {
                text + &self.describe_failures(pending.at)
                    + &self.describe_missing_addresses(pending.operation)
            }
            Refusal::NotStopped => text + &self.describe_failures(pending.at),
            Refusal::NoTarget | Refusal::NewestData => {
                self.describe_replication_lag(pending.operation).unwrap_or(text)
            }
            Refusal::NoSuchGroup
            | Refusal::NotEligible
            | Refusal::NoQuorum
            | Refusal::Joining
            | Refusal::Leaving
            | Refusal::Maintenance
            | Refusal::NotAwaited
            | Refusal::Reachable
            | Refusal::NotHeld
            | Refusal::Duplicate
            | Refusal::NotReserved
            | Refusal::Reserved
            | Refusal::Superseded
            | Refusal::Busy
            | Refusal::TimedOut
            | Refusal::NotStoppedOnHolder
            | Refusal::NoRebootLock
            | Refusal::CameBack => text,
        }
    }

    /// Describes the replication lag that prevents a switchover.
    fn describe_replication_lag(&mut self, operation: OperatorCommand) -> Option<String> {
        let (OperatorCommand::Standby(group) | OperatorCommand::Takeover(group)) = operation else {
            return None;
        };
        let group = group.map(|group| self.context.agent.settings.group_name(group).to_owned());
        let status = self.status_inputs().status();
        let groups =
            status.groups.iter().filter(|known| group.as_ref().is_none_or(|name| *name == known.name));
        let reasons: Vec<String> =
            groups.filter_map(|group| databases::switchover_blocker(group, &status)).collect();
        (!reasons.is_empty())
            .then(|| format!("{}. Try again once `xbeat status` shows a replica in sync", reasons.join(". ")))
    }

    /// Describes the virtual IPs that this node cannot add.
    fn describe_missing_addresses(&mut self, operation: OperatorCommand) -> String {
        let (OperatorCommand::Standby(wanted) | OperatorCommand::Takeover(wanted)) = operation else {
            return String::new();
        };
        let wanted = wanted.map(|group| self.context.agent.settings.group_name(group).to_owned());
        let status = self.status_inputs().status();
        let groups =
            status.groups.iter().filter(|group| wanted.as_ref().is_none_or(|name| *name == group.name));
        groups.filter_map(|group| Some(format!(". {} of {}", group.missing_text()?, group.name))).collect()
    }

    /// Describes the service failures on this node since the given time.
    fn describe_failures(&mut self, since: Instant) -> String {
        let mut text = String::new();
        for report in self.context.queues.services.read().groups.values() {
            for service in &report.services {
                if let Some(failure) = service.failure.as_ref().filter(|failure| failure.at >= since) {
                    text += &format!(". {} of {}: {}", service.name, report.group, failure.reason);
                }
            }
        }
        text
    }

    pub(super) fn cleanup(&mut self, group: Option<String>, client: Client) {
        let has_incident = |group: &GroupView| group.switchover_failed || group.split_brain.is_some();
        let any_has_incident = self.context.queues.snapshots.read().groups.iter().any(has_incident);
        if let Some(selected) = self.select_group(group.clone()).ok().filter(|_| any_has_incident) {
            self.send_command(Command::Operate { ticket: 0, operation: OperatorCommand::Cleanup(selected) });
        }
        if let Ok(only) = self.select_group(group.clone()) {
            self.clear_missing_clients(only);
        }
        match self.cleanup_targets(group) {
            // A group without services has no failures to clear.
            Ok(groups) if groups.is_empty() => client.answer(Response::Done),
            Ok(groups) => {
                let done = Box::new(|result| client.finish(result));
                let request = ExecutorRequest::Cleanup { groups, done };
                if let Err(ExecutorRequest::Cleanup { done, .. }) = self.context.queues.requests.send(request)
                {
                    done(Err(ForwardError::QueueFull));
                }
            }
            Err(error) => client.refuse(error),
        }
    }

    /// Releases the groups that were reserved for this node's data, once all nodes are in sync again.
    pub(super) fn release_synced_groups(&mut self) {
        let now = clock::now();
        let settings = &self.context.agent.settings;
        let snapshot = self.context.queues.snapshots.read();
        let is_mine = |view: &GroupView| view.has_newest_data && view.reserved_for == Some(settings.me);
        let mine = GroupId::all().zip(&snapshot.groups).filter(|(_, view)| is_mine(view));
        let mine: Vec<GroupId> = mine.map(|(group, _)| group).collect();
        self.reserved.retain(|group, _| mine.contains(group));
        let reports = &self.context.queues.services.read().groups;
        let mut synced = Vec::new();
        for group in mine {
            let since = *self.reserved.entry(group).or_insert(now);
            let Some(GroupSettings { name, services, .. }) = settings.groups.get(group.index()) else {
                continue;
            };
            let local = services.on(settings.me);
            if local.has_replicated_database() {
                // For a database, the executor itself reports when a replica is in sync.
                continue;
            }
            let mut drbd_services =
                local.services.iter().filter(|service| matches!(service.kind, ServiceKind::Drbd { .. }));
            if drbd_services.all(|service| is_synced_since(reports.get(name), service, since)) {
                synced.push(group);
            }
        }
        for group in synced {
            self.send_command(Command::Operate { ticket: 0, operation: OperatorCommand::Unreserve(group) });
        }
    }

    /// Returns the selected groups that have services. Fails if there are any and the executor is
    /// unavailable.
    fn cleanup_targets(&mut self, name: Option<String>) -> Result<Vec<String>, CleanupError> {
        let wanted = self.select_group(name)?;
        let settings = &self.context.agent.settings;
        let groups =
            settings.groups_with_services().filter(|(id, ..)| wanted.is_none_or(|wanted| wanted == *id));
        let groups: Vec<String> = groups.map(|(_, name, _)| name.to_owned()).collect();
        if groups.is_empty() {
            return Ok(groups);
        }
        match self.context.queues.services.read().unreachable_reason.clone() {
            Some(problem) => Err(CleanupError::ExecutorUnavailable(problem.into())),
            None => Ok(groups),
        }
    }
}

/// Returns whether the executor has observed `service` in sync after `since`.
fn is_synced_since(report: Option<&GroupReport>, service: &ServiceSettings, since: Instant) -> bool {
    let reported = report.and_then(|report| report.services.iter().find(|known| known.name == service.name));
    reported.is_some_and(|reported| reported.synced_at > Some(since))
}
