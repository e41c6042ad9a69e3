//! Passes the databases' watermarks between the executor, the peers and the disk, and handles `xbeat resync`.

use std::collections::BTreeSet;
use std::time::Duration;

use agent_api::executor::protocol::{GroupReport, ReplicationRole};
use agent_api::problem::Code;
use agent_api::states::Word::Known;
use agent_common::{GroupId, NodeId, NodeSet};
use agent_config::settings::{GroupSettings, Settings};
use agent_core::Instant;
use agent_core::replication::Watermarks;
use agent_core::reports::GroupWatermarks;
use agent_kernel::clock;
use tracing::warn;

use crate::channels::executor::ExecutorRequest;
use crate::control::main_loop::{LookupError, MainLoop};
use crate::control::status::inputs::AgentInfo;
use crate::control::watermark_file::{Groups, WatermarkFile};

/// Number of keepalives for which a returning peer's watermarks are waited for.
const WAIT_KEEPALIVES: u32 = 40;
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
        "the copies of {0} are not in conflict: `xbeat status` shows no replica_ahead, data_reverted or failover_blocked"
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
}

pub(super) struct WatermarkState {
    pub(super) groups: Groups,
    /// The copies that the executor has.
    forwarded: Groups,
    pub(super) file: WatermarkFile,
    /// The number of the last maintenance command that was applied.
    maintenance_number: u64,
    pub(super) due: Option<Instant>,
}

impl WatermarkState {
    pub(super) fn new(settings: &Settings, maintenance_number: u64) -> Self {
        let (file, mut saved) = WatermarkFile::open(&settings.runtime.state_dir);
        let groups = settings.listed_groups().filter(|(_, group)| group.services.has_sql_database());
        let groups =
            groups.map(|(_, group)| (group.name.clone(), saved.remove(&group.name).unwrap_or_default()));
        Self { groups: groups.collect(), forwarded: Groups::new(), file, maintenance_number, due: None }
    }

    pub(super) fn merge(&mut self, received: &GroupWatermarks) {
        for (group, watermarks) in &mut self.groups {
            received.get(group).into_iter().for_each(|newest| watermarks.merge(newest));
        }
    }
}

impl MainLoop {
    /// Takes the executor's proposals, and passes on whatever has changed.
    pub(super) fn update_watermarks(&mut self) {
        self.apply_forced_service();
        let awaited_until = self.watermarks_awaited_until();
        let AgentInfo { settings, reports, .. } = &mut self.context.agent;
        let WatermarkState { groups, forwarded, file, due, .. } = &mut self.watermarks;
        let executor = self.context.queues.services.read();
        let mut save_interval = WITNESS_SAVE_INTERVAL;
        let local =
            settings.listed_groups().filter(|(id, _)| data_nodes(settings, *id).contains(settings.me));
        for (group, GroupSettings { name, .. }) in local {
            let Some(watermarks) = groups.get_mut(name) else { continue };
            save_interval = Duration::ZERO;
            if let Some(report) = executor.groups.get(name) {
                let views = &self.context.queues.snapshots.read().groups;
                let is_holder = views.get(group.index()).is_some_and(|view| view.holder == Some(settings.me));
                watermarks.record(report.watermark.as_ref(), is_holder, is_streaming(report));
            }
            let current = Watermarks { is_pending: awaited_until.is_some(), ..watermarks.clone() };
            // Requests would pile up while the executor is unavailable.
            if executor.unreachable_reason.is_none() && forwarded.get(name) != Some(&current) {
                let request = ExecutorRequest::Watermarks { group, watermarks: Box::new(current.clone()) };
                if self.context.queues.requests.send(request).is_ok() {
                    forwarded.insert(name.clone(), current);
                }
            }
        }
        let newest = groups.iter().map(|(name, watermarks)| (name.clone(), watermarks.newest.clone()));
        if !reports.exchange.publish_watermarks(newest.collect()) {
            warn!("the watermarks of the databases are too large to be sent to the other nodes");
        }
        let save_at = file.save(groups.clone(), save_interval, clock::now());
        *due = awaited_until.into_iter().chain([save_at]).min().filter(|due| *due != Instant::NEVER);
        self.send_reports();
    }

    /// Returns the end of the wait for reachable peers, which may have newer watermarks.
    fn watermarks_awaited_until(&mut self) -> Option<Instant> {
        let inputs = self.status_inputs();
        let AgentInfo { settings, reports, .. } = inputs.agent;
        let since = inputs.reachable_peers().filter_map(|peer| reports.lacks_watermarks_since(peer)).max()?;
        Some(since.after(settings.timing.keepalive * WAIT_KEEPALIVES)).filter(|until| inputs.now < *until)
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
        let abandoned: NodeSet = command.abandoned_nodes.iter().filter(|node| !inputs.is_up(*node)).collect();
        let settings = &self.context.agent.settings;
        for (id, group) in settings.listed_groups() {
            let nodes = names(abandoned & data_nodes(settings, id), settings);
            if let Some(watermarks) =
                self.watermarks.groups.get_mut(&group.name).filter(|_| !nodes.is_empty())
            {
                watermarks.abandon(&nodes);
            }
        }
    }

    /// Makes the data of node `from` the group's.
    pub(super) fn resync(&mut self, group: &str, from: &str) -> Result<(), ResyncError> {
        let (id, node) = (self.find_group(group)?, self.find_node(from)?);
        let known = self.watermarks.groups.get(group).cloned();
        let mut watermarks = known.ok_or_else(|| ResyncError::NoDatabase(group.to_owned()))?;
        self.check_resync(id, node, watermarks.newest.chosen().is_some())?;
        let settings = &self.context.agent.settings;
        let mut others = names(data_nodes(settings, id), settings);
        others.remove(from);
        warn!("the operator has chosen the data of {from} for {group}: it replaces that of the other nodes");
        watermarks.choose(from, others);
        self.watermarks.groups.insert(group.to_owned(), watermarks);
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
        if inputs.snapshot.maintenance {
            return Err(ResyncError::Maintenance);
        }
        let view = inputs.snapshot.groups.get(group.index()).copied().unwrap_or_default();
        let status = inputs.status();
        let conflicts = status.problem_details.iter().filter(|problem| {
            matches!(problem.code, Known(Code::ReplicaAhead | Code::DataReverted | Code::FailoverBlocked))
                && problem.subject.group.as_deref() == Some(settings.group_name(group))
        });
        let mut candidates: BTreeSet<String> = if earlier_choice {
            names(data_nodes(settings, group), settings)
        } else {
            conflicts.filter_map(|problem| problem.subject.node.clone()).collect()
        };
        if candidates.is_empty() {
            return Err(ResyncError::NoConflict(settings.group_name(group).to_owned()));
        }
        candidates.extend(view.holder.map(name));
        if !inputs.is_up(node) {
            return Err(ResyncError::Down(name(node)));
        }
        if !candidates.contains(&name(node)) {
            return Err(ResyncError::NoCandidate {
                node: name(node),
                candidates: candidates.into_iter().collect(),
            });
        }
        if let Some(reserved) = view.reserved_for.filter(|reserved| !inputs.is_up(*reserved)) {
            return Err(ResyncError::Reserved(name(reserved)));
        }
        Ok(())
    }
}

fn names(nodes: NodeSet, settings: &Settings) -> BTreeSet<String> {
    nodes.iter().map(|node| settings.node_name(node).to_owned()).collect()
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
