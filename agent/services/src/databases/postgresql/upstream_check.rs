//! Checks the primary on another node: whether it is reachable, supports channel binding, and shares its
//! history with the local data.

use std::time::Duration;

use agent_api::problem::{DatabaseCause, Problem};
use agent_core::Instant;
use agent_core::replication::{self, Data, History};
use agent_kernel::clock;

use super::channel_binding::{BindingPolicy, BindingResult, missing_problem};
use super::history::WalEnd;
use super::upstream::{Upstream, UpstreamStatus};
use super::wal_supply::WalSupply;
use super::{GRACE_PERIOD, PostgresqlEngine, Snapshot, data_directory, history, position};
use crate::databases::engine::{EngineError, Reason};
use crate::databases::shell::{move_aside_command, quote_path};

/// Interval at which channel binding is retried on a server that lacks it, since TLS may have been enabled.
const BINDING_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The results of recent attempts to query the primary.
#[derive(Debug, Default)]
pub(super) struct UpstreamCheck {
    unverified: Option<UnverifiedServer>,
    /// The times of the first and the latest of consecutive failures to use the lease holder's server.
    failing: Option<(Instant, Instant)>,
}

/// A server on which channel binding has not succeeded.
#[derive(Debug)]
struct UnverifiedServer {
    node: String,
    checked_at: Instant,
    problem: Option<Problem>,
}

impl UpstreamCheck {
    pub(super) fn warning(&self, snapshot: &Snapshot) -> Option<Problem> {
        let context = &snapshot.context;
        let unverified = self
            .unverified
            .as_ref()
            .filter(|unverified| context.expected_upstream.as_ref() == Some(&unverified.node))?;
        unverified.problem.clone().filter(|_| context.settings.channel_binding.is_none())
    }

    /// Records a failure, and returns whether to report it. Right after a failover, the primary may still be
    /// starting.
    fn record_failure(&mut self) -> bool {
        let now = clock::now();
        // After a gap in the attempts, the earlier failures concerned another primary.
        let since = self
            .failing
            .filter(|(_, last)| now < last.after(2 * GRACE_PERIOD))
            .map_or(now, |(since, _)| since);
        self.failing = Some((since, now));
        now >= since.after(GRACE_PERIOD)
    }
}

impl PostgresqlEngine {
    pub(super) fn upstream(&self, snapshot: &Snapshot, node: &str) -> Option<Upstream> {
        let context = &snapshot.context;
        let unverified = self.upstream_check.unverified.as_ref();
        let was_checked = unverified.is_some_and(|unverified| {
            unverified.node == node && clock::now() < unverified.checked_at.after(BINDING_RETRY_INTERVAL)
        });
        let policy = match BindingPolicy::from_settings(
            &context.settings,
            self.settings.verified_nodes.contains(node),
        ) {
            BindingPolicy::Prefer if was_checked => BindingPolicy::Disable,
            policy @ (BindingPolicy::Require | BindingPolicy::Prefer | BindingPolicy::Disable) => policy,
        };
        Upstream::new(&context.settings, node, &context.node, snapshot.server.instance.port, policy)
    }

    /// Returns the servers of the nodes that stream from this primary.
    pub(super) fn streaming_replicas(&self, snapshot: &Snapshot) -> Vec<Upstream> {
        snapshot.streaming_nodes(&[]).filter_map(|node| self.upstream(snapshot, node)).collect()
    }

    pub(super) async fn compare(&mut self, snapshot: &mut Snapshot, node: &str) -> replication::Upstream {
        let postmaster = snapshot.files.postmaster.as_ref();
        snapshot.server.instance.port =
            self.programs(snapshot).port(&snapshot.server.instance, postmaster).await;
        let Some(mut upstream) = self.upstream(snapshot, node) else { return replication::Upstream::Unknown };
        if snapshot.info.as_ref().is_some_and(|info| info.is_streaming) {
            self.upstream_check.failing = None;
            self.wal_supply = WalSupply::new();
            // Verify channel binding now: once the primary has died, another host may have its address.
            if upstream.binding_policy == BindingPolicy::Prefer {
                self.upstream_check.unverified =
                    Some(UnverifiedServer { node: node.to_owned(), checked_at: clock::now(), problem: None });
                let _ = self.query_upstream(snapshot, &mut upstream).await;
            }
            return replication::Upstream::Unknown;
        }
        let (state, problem) = match self.query_upstream(snapshot, &mut upstream).await {
            Ok(status) if status.is_primary && !status.is_managed => (
                replication::Upstream::Unknown,
                format!("xbeat on {node} does not manage its server yet: run `xbeat reload` on {node}"),
            ),
            Ok(status) => {
                self.upstream_check.failing = None;
                return self.compare_status(snapshot, upstream, status).await;
            }
            Err(error) => {
                let is_unreachable = matches!(error, EngineError::Unreachable(_));
                let state = if is_unreachable {
                    replication::Upstream::Unknown
                } else {
                    replication::Upstream::Refusing
                };
                (state, upstream.explain_error(&error, &snapshot.context.settings, &snapshot.server.instance))
            }
        };
        if self.upstream_check.record_failure() {
            snapshot.problem = Some(Reason::new(DatabaseCause::PrimaryInaccessible, problem));
        }
        state
    }

    /// Queries the upstream server. A successful channel binding is persisted with the next write of the
    /// settings.
    pub(super) async fn query_upstream(
        &mut self,
        snapshot: &Snapshot,
        upstream: &mut Upstream,
    ) -> Result<UpstreamStatus, EngineError> {
        let (status, binding) = upstream.status(&self.programs(snapshot)).await;
        let node = upstream.node.clone();
        match binding {
            BindingResult::Verified => {
                self.settings.verified_nodes.insert(node);
                self.upstream_check.unverified = None;
            }
            BindingResult::Missing(reason) => {
                let problem =
                    missing_problem(reason, &node, &snapshot.context.settings, &snapshot.server.instance);
                self.upstream_check.unverified =
                    Some(UnverifiedServer { node, checked_at: clock::now(), problem });
            }
            BindingResult::Unknown => {}
        }
        status
    }

    async fn compare_status(
        &mut self,
        snapshot: &mut Snapshot,
        upstream: Upstream,
        status: UpstreamStatus,
    ) -> replication::Upstream {
        let group = &snapshot.context.group;
        if let Some(other_group) =
            status.group.as_ref().filter(|other_group| !group.is_empty() && *other_group != group)
        {
            snapshot.problem = Some(Reason::new(
                DatabaseCause::PrimaryInaccessible,
                format!(
                    "port {} of {} belongs to the server of group {other_group}: set this group's `port` next to `directory`",
                    upstream.port, upstream.node
                ),
            ));
            return replication::Upstream::Unknown;
        }
        if !status.is_primary {
            return replication::Upstream::Unknown;
        }
        let compared = if snapshot.files.may_follow(status.system_id, self.settings.system_id) {
            self.compare_history(snapshot, (&upstream, &status)).await.map(|history| (history, None))
        } else {
            let text = foreign_data_message(snapshot, &upstream.node, &status);
            Ok((History::Foreign, Some(Reason::new(DatabaseCause::ForeignData, text))))
        };
        let is_checkpointed = status.checkpoint_timeline == status.timeline;
        snapshot.upstream = Some((upstream, status));
        let (state, problem) = match compared {
            Ok((history, problem)) => (replication::Upstream::Primary { history, is_checkpointed }, problem),
            Err(error) => (
                replication::Upstream::Unknown,
                Some(Reason::new(DatabaseCause::PrimaryInaccessible, error.to_string())),
            ),
        };
        snapshot.problem = problem.or(snapshot.problem.take());
        state
    }

    async fn compare_history(
        &mut self,
        snapshot: &mut Snapshot,
        (upstream, status): (&Upstream, &UpstreamStatus),
    ) -> Result<History, EngineError> {
        let programs = self.programs(snapshot);
        let timelines = upstream.timelines(&programs, status.timeline).await?;
        snapshot.upstream_position =
            timelines.as_ref().map(|timelines| position::new(status.system_id, timelines, status.position));
        if matches!(snapshot.files.data(), Data::Absent | Data::Damaged) {
            return Ok(History::Shared);
        }
        let local = match WalEnd::read(snapshot, &programs).await {
            // A damaged `pg_control` must not prevent the clone.
            Err(_) if snapshot.files.postmaster.is_none() => return Ok(History::Shared),
            local => local?,
        };
        let primary = history::Primary { upstream, status, timelines };
        let history = history::compare(snapshot, local, &self.settings.state, &primary, &programs).await?;
        let Some(timelines) = primary.timelines.as_ref().filter(|_| history == History::Shared) else {
            self.wal_supply = WalSupply::new();
            return Ok(history);
        };
        let is_lost =
            self.is_wal_lost(snapshot, (upstream, timelines), local.segment_size, &programs).await?;
        Ok(if is_lost { History::Broken } else { history })
    }
}

/// Returns the message for data that does not belong to the primary's cluster, with the remedy.
fn foreign_data_message(snapshot: &Snapshot, node: &str, status: &UpstreamStatus) -> String {
    let directory = &snapshot.server.instance.directory;
    let remedy = format!(
        "if it is not needed, stop its server and run `{}`; xbeat then clones the primary",
        move_aside_command(directory)
    );
    let is_same_system = snapshot.files.control.is_some_and(|control| control.system_id == status.system_id);
    if !is_same_system || snapshot.files.data() != Data::Primary {
        return format!(
            "{} has another database than {node}, so xbeat leaves it untouched: {remedy}",
            directory.display()
        );
    }
    format!(
        "{} has data that was never replicated from {node}, so xbeat leaves it untouched: {remedy}. If it is a backup of {node}, stop its server and run `touch {}`",
        directory.display(),
        quote_path(&directory.join(data_directory::STANDBY_SIGNAL))
    )
}
