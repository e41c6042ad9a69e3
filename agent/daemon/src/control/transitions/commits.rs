//! Detects the pause of a primary's synchronous commits, from a replica's failure until the server no longer
//! waits for it.

use std::collections::BTreeMap;

use agent_api::executor::protocol::{Commits, GroupReport, ReplicaReport, ReplicationRole};
use agent_common::{GroupId, NodeId, Progress};
use agent_config::settings::Settings;
use agent_core::{GroupView, Instant, PeerState};

use crate::control::transitions::NodeContext;

#[derive(Debug, Default)]
pub(super) struct CommitWatch {
    /// The replicas for which commits wait, each with the time since which it has been failing.
    awaited: BTreeMap<NodeId, Option<Instant>>,
}

/// The primary that this node serves.
struct Primary<'a> {
    settings: &'a Settings,
    view: &'a GroupView,
    report: &'a GroupReport,
    replicas: &'a [ReplicaReport],
    commits: Commits,
}

impl CommitWatch {
    /// Returns the replica for which commits have stopped waiting, and when it failed.
    pub(super) fn update(
        &mut self,
        group: GroupId,
        context: NodeContext<'_>,
        now: Instant,
    ) -> Option<(NodeId, Instant)> {
        let view = context.snapshot.groups.get(group.index())?;
        let Some(primary) = Primary::find(group, view, context) else {
            self.awaited.clear();
            return None;
        };
        self.record_failures(&primary, context, now);
        let released = self.awaited.extract_if(.., |node, _| !primary.awaits(*node));
        let longest =
            released.filter_map(|(node, since)| Some((node, since?))).min_by_key(|(_, since)| *since);
        for (node, _) in context.settings.known_nodes() {
            if primary.is_connected(node) && primary.is_in_sync(node) && primary.awaits(node) {
                self.awaited.entry(node).or_default();
            }
        }
        longest.filter(|(_, since)| *since < now)
    }

    fn record_failures(&mut self, primary: &Primary<'_>, context: NodeContext<'_>, now: Instant) {
        for (node, failing_since) in &mut self.awaited {
            let peer = context.snapshot.nodes.get(node.index()).filter(|peer| peer.state == PeerState::Dead);
            let died_at = peer.and_then(|peer| peer.valid_at).map(|at| at.max(primary.view.progress_since));
            let disconnected_at = (!primary.is_connected(*node)).then(|| failing_since.unwrap_or(now));
            *failing_since = died_at.into_iter().chain(disconnected_at).min();
        }
    }
}

impl<'a> Primary<'a> {
    fn find(group: GroupId, view: &'a GroupView, context: NodeContext<'a>) -> Option<Self> {
        let NodeContext { settings, snapshot, services, .. } = context;
        if view.holder != Some(settings.me) || view.progress != Progress::Serving || snapshot.maintenance {
            return None;
        }
        let report = services.groups.get(settings.group_name(group))?;
        let database = report.services.iter().find_map(|service| service.replication.as_ref())?;
        let ReplicationRole::Primary { replicas, commits } = &database.role else { return None };
        Some(Self { settings, view, report, replicas, commits: *commits })
    }

    fn is_connected(&self, node: NodeId) -> bool {
        self.replicas.iter().any(|replica| replica.node == self.settings.node_name(node))
    }

    fn is_in_sync(&self, node: NodeId) -> bool {
        self.report.sync_set_version == 0
            || self.report.in_sync_replicas.contains(self.settings.node_name(node))
    }

    /// Returns whether commits still wait for a node that was in sync.
    fn awaits(&self, node: NodeId) -> bool {
        let is_standby = self.report.synchronous_standbys.contains(self.settings.node_name(node));
        self.commits == Commits::Replicated && is_standby
    }
}
