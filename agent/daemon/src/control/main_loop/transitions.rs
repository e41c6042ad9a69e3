//! Publishes failovers and switchovers with their causes, and handles `xbeat why`.

use std::future;

use agent_api::event::{Event, EventKind, wall_time};
use agent_api::request::Response;
use agent_common::GroupId;
use agent_core::config::PersistentNodeState;
use agent_core::reports::{Fact, FactKind, LeaseId, Reached, Reports};
use agent_core::{Change, Instant};
use agent_kernel::clock;
use jiff::Timestamp;

use crate::channels::thread_events::{Occurrence, ThreadEvent};
use crate::control::ControlQueues;
use crate::control::events::archive::EventLine;
use crate::control::events::formatter::Severity;
use crate::control::main_loop::MainLoop;
use crate::control::status::inputs::AgentInfo;
use crate::control::transitions::{Boot, NodeContext, TransitionHistory};
use crate::handover::boot_id;
use crate::handover::process::StartMode;

/// Maximum number of late heartbeats that `xbeat why` lists.
const LATE_LISTED_MAX: usize = 10;

/// Restores the transition history from the event log. After a start without the previous process's state,
/// the previous agent's groups have left this node, unless maintenance mode is on.
pub(super) fn restore_history(
    past: &[EventLine],
    agent: &mut AgentInfo,
    persistent_state: &PersistentNodeState,
) {
    let is_fresh_start = matches!(agent.process.start_mode, StartMode::Fresh { .. });
    let booted_ms = i64::try_from(clock::wall_ms_at_zero()).unwrap_or(i64::MAX);
    let boot = Boot { id: boot_id(), booted_at: Timestamp::from_millisecond(booted_ms).unwrap_or_default() };
    let boot = (is_fresh_start && !persistent_state.maintenance.is_on()).then_some(&boot);
    let AgentInfo { settings, process, reports, .. } = agent;
    agent.transitions =
        TransitionHistory::from_events(past, boot, process.started_at, &mut reports.exchange, settings);
}

pub(super) async fn wait_until(due: Option<Instant>) {
    match due {
        Some(due) => tokio::time::sleep(due.since(clock::now())).await,
        None => future::pending().await,
    }
}

impl MainLoop {
    pub(super) fn with_history<T>(
        &mut self,
        work: impl FnOnce(&mut TransitionHistory, &mut Reports, NodeContext<'_>) -> T,
    ) -> T {
        let AgentInfo { settings, interfaces, transitions, reports, .. } = &mut self.context.agent;
        let ControlQueues { snapshots, services, .. } = &mut self.context.queues;
        let context =
            NodeContext { settings, interfaces, snapshot: snapshots.read(), services: services.read() };
        work(transitions, &mut reports.exchange, context)
    }

    pub(super) fn track_transitions(&mut self, message: &ThreadEvent) {
        self.with_history(|history, reports, context| history.observe(message, reports, context));
        let AgentInfo { settings, transitions, reports, bgp, .. } = &mut self.context.agent;
        let ThreadEvent { at, what: Occurrence::Core(change) } = message else { return };
        reports.observe(*change, *at);
        if let Change::Serving { group, since, .. } = *change
            && let Some(lease) = transitions.take_successor(settings.group_name(group), &reports.exchange, settings.me)
            // Without a session, this node may have no route at all.
            && bgp.load().unroutable.is_empty()
        {
            self.probes.probe_route(group, lease, since, settings);
        }
        if let Change::Unserved { group, .. } = *change {
            self.probes.cancel_route_probe(group);
        }
    }

    /// Records the result of a route probe. No answer counts only from a node that has had one before.
    pub(super) fn record_route(&mut self, group: GroupId, lease: LeaseId, reached: Reached) {
        let AgentInfo { settings, reports, probe_results, .. } = &mut self.context.agent;
        probe_results.reached.extend(reached.is_answered.then_some(group));
        if probe_results.reached.contains(&group) {
            let fact = Fact { lease, kind: FactKind::Reached(reached) };
            reports.exchange.observe(settings.group_name(group), [fact]);
        }
    }

    /// Publishes the transitions and outages that are due by `until`, and sends the facts to the peers.
    pub(super) fn publish_transitions(&mut self, until: Instant) {
        let now = clock::now();
        let events = self.with_history(|history, reports, context| {
            history.update(reports, context, [now, until.max(now)])
        });
        for (at, kind) in events {
            let is_failure = matches!(&kind, EventKind::Moved(transition) if transition.is_failure());
            self.publish(&Event::at(at, kind), Severity::warning_if(is_failure));
        }
        self.send_reports();
    }

    pub(super) fn list_transitions(&mut self, group: Option<&str>) -> Response {
        if let Some(Err(error)) = group.map(|name| self.find_group(name)) {
            return Response::refused(error.to_string());
        }
        let AgentInfo { transitions, gaps, .. } = &self.context.agent;
        let late = gaps.histograms.late(wall_time(clock::now())).take(LATE_LISTED_MAX).cloned().collect();
        Response::Transitions { transitions: transitions.list(group), late }
    }
}
