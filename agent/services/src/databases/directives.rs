//! Defines the runner's input from its group, and derives the controller's desired state from it.

use std::time::Duration;

use agent_api::executor::protocol::ClusterState;
use agent_config::services::ServiceKind;
use agent_core::ServicesCommand;
use agent_core::replication::{ClusterView, DesiredState, Goal, Role};

use super::engine::Context;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Directives {
    /// Incremented on every change, and on every request for a fresh observation.
    pub(super) generation: u64,
    pub(super) settings: ServiceKind,
    pub(super) command: ServicesCommand,
    pub(super) promotion: Promotion,
    pub(super) in_maintenance: bool,
    /// The name of this node and the agent's cluster view, once an agent has sent them.
    pub(super) cluster: Option<(String, ClusterState)>,
}

/// The last promotion request from the group's start/stop sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Promotion {
    /// No request since the executor started or a switchover was cancelled. A running primary may continue.
    Undecided,
    /// Promotion is requested. The attempt is identified by the generation in which it began.
    Wanted(u64),
    Unwanted,
}

impl Directives {
    pub(super) const fn new(settings: ServiceKind) -> Self {
        Self {
            generation: 1,
            settings,
            command: ServicesCommand::Unmanage,
            promotion: Promotion::Undecided,
            in_maintenance: false,
            cluster: None,
        }
    }

    pub(super) fn desired(&self) -> DesiredState {
        let goal = match (self.command, self.promotion) {
            (ServicesCommand::Unmanage, _) | (ServicesCommand::Run, Promotion::Undecided) => Goal::Observe,
            (ServicesCommand::Run, Promotion::Wanted(attempt)) => Goal::Primary { attempt },
            (ServicesCommand::Run, Promotion::Unwanted) => Goal::Idle,
            (ServicesCommand::Stop | ServicesCommand::Kill, _) => Goal::Replica,
        };
        let node = self.cluster.as_ref().map_or_default(|(node, _)| node.clone());
        let settings = self.settings.replication();
        let nodes = settings.iter().flat_map(|settings| settings.addresses.keys());
        DesiredState {
            goal,
            peers: nodes.filter(|peer| **peer != node).cloned().collect(),
            node,
            is_synchronous: settings.is_some_and(|settings| settings.is_synchronous),
            in_maintenance: self.in_maintenance,
            stall_timeout: settings.map_or(Duration::MAX, |settings| settings.stall_timeout),
            recovery_timeout: settings.and_then(|settings| settings.recovery_timeout),
            max_lag: settings.and_then(|settings| settings.max_lag),
            cluster: self.cluster.as_ref().map(|(_, view)| ClusterView {
                holder: view.holder.clone(),
                dead: view.dead.clone(),
                committed: view.committed_version,
                can_commit_without_predecessor: view.can_commit_without_predecessor,
                is_switchover_pending: view.is_switchover_pending,
            }),
            watermarks: self
                .cluster
                .as_ref()
                .and_then(|(_, view)| view.watermarks.as_deref().cloned())
                .unwrap_or_default(),
        }
    }

    pub(super) fn context<S>(&self, settings: S, interval: Duration) -> Context<S> {
        let desired = self.desired();
        let view = self.cluster.as_ref().map(|(_, view)| view);
        // A freshly started executor knows only the lease holder. Any other would have observed the server
        // become primary.
        let assumed_role = match desired.goal {
            Goal::Observe if desired.is_holder() => Some(Role::Primary),
            Goal::Observe if view.is_none_or(|view| view.holder.is_none()) => None,
            Goal::Observe | Goal::Primary { .. } | Goal::Idle | Goal::Replica => Some(Role::Replica),
        };
        Context {
            settings,
            group: view.map_or_default(|view| view.group.clone()),
            key_file: view.and_then(|view| view.key_file.clone()),
            expected_upstream: desired.expected_upstream().cloned(),
            assumed_role,
            is_managed: self.command != ServicesCommand::Unmanage && !self.in_maintenance,
            in_maintenance: self.in_maintenance,
            watermark: desired.watermarks.newest.position.clone(),
            interval,
            live_peers: desired.peers.iter().filter(|node| !desired.is_dead(node)).cloned().collect(),
            node: desired.node,
            peers: desired.peers,
        }
    }
}
