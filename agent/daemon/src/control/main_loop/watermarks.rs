//! Passes the databases' watermarks between the executor, the peers and the disk, and handles `xbeat resync`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use agent_api::executor::protocol::{GroupReport, ReplicationRole};
use agent_api::problem::Code;
use agent_api::states::Word::Known;
use agent_common::{GroupId, NodeId, NodeSet, Release, Topic};
use agent_config::settings::{GroupSettings, Settings};
use agent_core::Instant;
use agent_core::replication::Watermarks;
use agent_kernel::clock;
use tracing::warn;

use crate::channels::executor::ExecutorRequest;
use crate::control::main_loop::{LookupError, MainLoop};
use crate::control::status::inputs::AgentInfo;
use crate::control::watermarks::file::{Groups, WatermarkFile};
use crate::control::watermarks::{Exchange, text};
use crate::handover::process::StartMode;

const FIRST_RELEASE_WITH_WATERMARKS: Release = Release { major: 0, minor: 5, patch: 0 };
/// Number of keepalives for which a returning peer's watermark is waited for. Its other reports may come first.
const WAIT_KEEPALIVES: u32 = 40;
/// Number of keepalives between two updates to the peers, so that each can arrive before the next replaces it.
const SEND_KEEPALIVES: u32 = 6;
/// Minimum interval between two writes on a node without a database, which may run from an SD card.
const WITNESS_SAVE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub(super) enum ResyncError {
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error("{0} has no PostgreSQL, MariaDB or MySQL database")]
    NoDatabase(String),
    #[error("maintenance mode is on: run `xbeat maintenance off` first")]
    Maintenance,
    #[error(
        "the copies of {0} are not in conflict: `xbeat status` shows neither replica_ahead nor data_reverted"
    )]
    NoConflict(String),
    #[error("{node} has none of the copies in conflict: choose one of {}", .candidates.join(", "))]
    NoCandidate { node: String, candidates: Vec<String> },
    #[error("{0} is down: start it first")]
    Down(String),
    #[error(
        "only {0} can be elected, and it is down: start it, or power it off and run `xbeat maintenance off --without {0}`"
    )]
    Reserved(String),
    #[error("{0} runs a release before 0.5.0, and would keep serving: upgrade it first")]
    OldHolder(String),
}

pub(super) struct WatermarkState {
    groups: BTreeMap<GroupId, Exchange>,
    file: WatermarkFile,
    /// The number of the last maintenance command that was applied.
    maintenance_number: u64,
    pub(super) due: Option<Instant>,
}

impl WatermarkState {
    pub(super) fn new(agent: &AgentInfo, maintenance_number: u64) -> Self {
        let (file, mut saved) = WatermarkFile::open(&agent.settings.runtime.state_dir);
        // Peers do not repeat their reports for a process that resumes.
        let received_from = match agent.process.start_mode {
            StartMode::Fresh { .. } => NodeSet::EMPTY,
            StartMode::Resumed { .. } => NodeId::all().collect(),
        };
        let groups = agent.settings.listed_groups().filter(|(_, group)| group.services.has_sql_database());
        let groups = groups.map(|(id, group)| {
            (id, Exchange::new(saved.remove(&group.name).unwrap_or_default(), received_from))
        });
        Self { groups: groups.collect(), file, maintenance_number, due: None }
    }

    pub(super) fn receive(&mut self, peer: NodeId, group: GroupId, line: &str, settings: &Settings) {
        if let Some((exchange, watermark)) = self.groups.get_mut(&group).zip(text::decode(line, settings)) {
            exchange.watermarks.merge(&watermark);
            exchange.mark_received(peer);
        }
    }

    pub(super) fn mark_dead(&mut self, peer: NodeId) {
        self.groups.values_mut().for_each(|exchange| exchange.mark_dead(peer));
    }

    pub(super) fn close(&mut self, settings: &Settings) {
        self.file.close(self.to_saved(settings), clock::now());
    }

    fn to_saved(&self, settings: &Settings) -> Groups {
        let groups = self.groups.iter().map(|(id, exchange)| {
            (
                settings.group_name(*id).to_owned(),
                Watermarks { is_pending: false, ..exchange.watermarks.clone() },
            )
        });
        groups.collect()
    }
}

impl MainLoop {
    /// Takes the executor's proposals, and passes on whatever has changed.
    pub(super) fn update_watermarks(&mut self) {
        let now = clock::now();
        let mut due = Instant::NEVER;
        if !self.watermarks.groups.is_empty() {
            self.apply_forced_service();
            due = self.exchange_watermarks(now);
            self.flush_fragments();
        }
        let settings = &self.context.agent.settings;
        let has_database =
            self.watermarks.groups.keys().any(|id| data_nodes(settings, *id).contains(settings.me));
        let interval = if has_database { Duration::ZERO } else { WITNESS_SAVE_INTERVAL };
        due = due.min(self.watermarks.file.save(self.watermarks.to_saved(settings), interval, now));
        self.watermarks.due = Some(due).filter(|due| *due != Instant::NEVER);
    }

    /// Updates each group, and returns when one must be updated again.
    fn exchange_watermarks(&mut self, now: Instant) -> Instant {
        let senders = self.reachable_senders();
        let AgentInfo { settings, reports, .. } = &mut self.context.agent;
        let queues = &mut self.context.queues;
        let executor = queues.services.read();
        let keepalive = settings.timing.keepalive;
        let mut due = Instant::NEVER;
        for (&id, exchange) in &mut self.watermarks.groups {
            if let Some(report) = executor.groups.get(settings.group_name(id)) {
                exchange.watermarks.record(report.watermark.as_ref(), is_streaming(report));
            }
            let awaited_until = exchange.await_peers(senders, now.after(keepalive * WAIT_KEEPALIVES));
            exchange.watermarks.is_pending = now < awaited_until;
            if exchange.watermarks.is_pending {
                due = due.min(awaited_until);
            }

            let line = text::encode(&exchange.watermarks.newest, settings);
            match (reports.texts.is_sent(Topic::Watermark(id), &line), now >= exchange.send_from) {
                (true, _) => {}
                (false, false) => due = due.min(exchange.send_from),
                (false, true) => {
                    reports.texts.send(Topic::Watermark(id), &[line]);
                    exchange.send_from = now.after(keepalive * SEND_KEEPALIVES);
                }
            }

            // Requests would pile up while the executor is unavailable.
            let has_executor =
                data_nodes(settings, id).contains(settings.me) && executor.unreachable_reason.is_none();
            if has_executor && exchange.forwarded.as_ref() != Some(&exchange.watermarks) {
                let watermarks = Box::new(exchange.watermarks.clone());
                let is_sent =
                    queues.requests.send(ExecutorRequest::Watermarks { group: id, watermarks }).is_ok();
                exchange.forwarded = is_sent.then(|| exchange.watermarks.clone());
            }
        }
        due
    }

    /// Returns the reachable peers, except those of a release without watermarks.
    fn reachable_senders(&mut self) -> NodeSet {
        let inputs = self.status_inputs();
        let peers = inputs
            .agent
            .settings
            .known_nodes()
            .map(|(id, _)| id)
            .filter(|id| *id != inputs.agent.settings.me);
        peers.filter(|id| inputs.is_reachable(*id) && !lacks_watermarks(inputs.agent, *id)).collect()
    }

    /// Gives up the data of the nodes that `xbeat maintenance off --without` has named. Each node does so, since
    /// the command may have run on a release without watermarks.
    fn apply_forced_service(&mut self) {
        let command = self.context.queues.snapshots.read().maintenance_command;
        let is_new =
            std::mem::replace(&mut self.watermarks.maintenance_number, command.number) != command.number;
        if !is_new || !command.is_recent(clock::wall_ns() / 1_000_000) {
            return;
        }
        let inputs = self.status_inputs();
        let is_off = |node: &NodeId| *node != inputs.agent.settings.me && !inputs.is_reachable(*node);
        let abandoned: NodeSet = command.abandoned_nodes.iter().filter(is_off).collect();
        let settings = &self.context.agent.settings;
        for (&id, exchange) in &mut self.watermarks.groups {
            let nodes = text::names(abandoned & data_nodes(settings, id), settings);
            if !nodes.is_empty() {
                exchange.watermarks.abandon(&nodes);
            }
        }
    }

    /// Makes the data of node `from` the group's.
    pub(super) fn resync(&mut self, group: &str, from: &str) -> Result<(), ResyncError> {
        let (id, node) = (self.find_group(group)?, self.find_node(from)?);
        let exchange =
            self.watermarks.groups.get(&id).ok_or_else(|| ResyncError::NoDatabase(group.to_owned()))?;
        let earlier_choice = exchange.watermarks.newest.chosen().is_some();
        self.check_resync(id, node, earlier_choice)?;
        let settings = &self.context.agent.settings;
        let mut others = text::names(data_nodes(settings, id), settings);
        others.remove(from);
        warn!("the operator has chosen the data of {from} for {group}: it replaces that of the other nodes");
        if let Some(exchange) = self.watermarks.groups.get_mut(&id) {
            exchange.watermarks.choose(from, others);
        }
        self.update_watermarks();
        Ok(())
    }

    /// Fails unless `node` has one of the copies in conflict, and can come to serve it. An `earlier_choice` that
    /// has not taken effect may be changed to any node.
    fn check_resync(
        &mut self,
        group: GroupId,
        node: NodeId,
        earlier_choice: bool,
    ) -> Result<(), ResyncError> {
        let inputs = self.status_inputs();
        let settings = &inputs.agent.settings;
        let name = |node| settings.node_name(node).to_owned();
        let is_up = |node| node == settings.me || inputs.is_reachable(node);
        if inputs.snapshot.maintenance {
            return Err(ResyncError::Maintenance);
        }
        let view = inputs.snapshot.groups.get(group.index()).copied().unwrap_or_default();
        let status = inputs.status();
        let conflicts = status.problem_details.iter().filter(|problem| {
            matches!(problem.code, Known(Code::ReplicaAhead | Code::DataReverted))
                && problem.subject.group.as_deref() == Some(settings.group_name(group))
        });
        let mut candidates: BTreeSet<String> = if earlier_choice {
            text::names(data_nodes(settings, group), settings)
        } else {
            conflicts.filter_map(|problem| problem.subject.node.clone()).collect()
        };
        if candidates.is_empty() {
            return Err(ResyncError::NoConflict(settings.group_name(group).to_owned()));
        }
        candidates.extend(view.holder.map(name));
        if !is_up(node) {
            return Err(ResyncError::Down(name(node)));
        }
        if !candidates.contains(&name(node)) {
            return Err(ResyncError::NoCandidate {
                node: name(node),
                candidates: candidates.into_iter().collect(),
            });
        }
        if let Some(reserved) = view.reserved_for.filter(|reserved| !is_up(*reserved)) {
            return Err(ResyncError::Reserved(name(reserved)));
        }
        match view.holder.filter(|holder| *holder != node && lacks_watermarks(inputs.agent, *holder)) {
            Some(holder) => Err(ResyncError::OldHolder(name(holder))),
            None => Ok(()),
        }
    }
}

fn lacks_watermarks(agent: &AgentInfo, node: NodeId) -> bool {
    agent.releases.get(node).is_some_and(|release| release < FIRST_RELEASE_WITH_WATERMARKS)
}

/// Returns the nodes that have a copy of the group's database.
fn data_nodes(settings: &Settings, group: GroupId) -> NodeSet {
    let Some(GroupSettings { prefer, services, .. }) = settings.groups.get(group.index()) else {
        return NodeSet::EMPTY;
    };
    let databases = services.services.iter().filter(|service| service.kind.replicates());
    databases.flat_map(|database| prefer.iter().copied().filter(|node| database.nodes.has(*node))).collect()
}

fn is_streaming(report: &GroupReport) -> bool {
    let mut databases = report.services.iter().filter_map(|service| service.replication.as_ref());
    databases.any(|database| matches!(database.role, ReplicationRole::Replica { lag: Some(_), .. }))
}
