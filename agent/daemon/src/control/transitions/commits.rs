//! Detects the pause of a primary's synchronous commits, from a replica's failure until the server no longer
//! waits for it.

use std::collections::BTreeMap;

use agent_api::executor::protocol::{Commits, ReplicationRole};
use agent_common::{GroupId, NodeId, Progress};
use agent_core::{Instant, PeerState};

use crate::control::transitions::NodeContext;

#[derive(Debug, Default)]
pub(super) struct CommitWatch {
    /// The replicas for which commits wait, each with the time since which it has been failing.
    awaited: BTreeMap<NodeId, Option<Instant>>,
}

impl CommitWatch {
    /// Returns the replica for which commits have stopped waiting, and when it failed.
    pub(super) fn update(
        &mut self,
        group: GroupId,
        NodeContext { settings, snapshot, services, .. }: NodeContext<'_>,
        now: Instant,
    ) -> Option<(NodeId, Instant)> {
        let view = snapshot.groups.get(group.index())?;
        let is_serving = view.holder == Some(settings.me) && view.progress == Progress::Serving;
        let report =
            services.groups.get(settings.group_name(group)).filter(|_| is_serving && !snapshot.maintenance);
        let database =
            report.and_then(|report| report.services.iter().find_map(|service| service.replication.as_ref()));
        let (Some(report), Some(ReplicationRole::Primary { replicas, commits })) =
            (report, database.map(|found| &found.role))
        else {
            self.awaited.clear();
            return None;
        };
        let is_connected = |node| replicas.iter().any(|replica| replica.node == settings.node_name(node));
        let is_in_sync =
            |node| report.sync_set_version == 0 || report.in_sync_replicas.contains(settings.node_name(node));
        for (node, failing_since) in &mut self.awaited {
            let peer = snapshot.nodes.get(node.index()).filter(|peer| peer.state == PeerState::Dead);
            let died_at = peer.and_then(|peer| peer.valid_at).map(|at| at.max(view.progress_since));
            let disconnected_at = (!is_connected(*node)).then(|| failing_since.unwrap_or(now));
            *failing_since = died_at.into_iter().chain(disconnected_at).min();
        }
        let is_committed = report.sync_set_version == 0 || view.committed_version == report.sync_set_version;
        let is_standby = |node| report.synchronous_standbys.contains(settings.node_name(node));
        let is_awaited =
            |node| *commits == Commits::Replicated && (is_in_sync(node) || !is_committed || is_standby(node));
        let released = self.awaited.extract_if(.., |node, _| !is_awaited(*node));
        let longest =
            released.filter_map(|(node, since)| Some((node, since?))).min_by_key(|(_, since)| *since);
        for (node, _) in settings.known_nodes().filter(|(node, _)| is_connected(*node) && is_in_sync(*node)) {
            if is_awaited(node) {
                self.awaited.entry(node).or_default();
            }
        }
        longest.filter(|(_, since)| *since < now)
    }
}
