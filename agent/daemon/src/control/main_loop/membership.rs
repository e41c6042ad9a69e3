//! Adds and removes nodes that the configuration file does not list: autojoin, `xbeat node add` and
//! `xbeat node remove`.
//!
//! `agent_core` already knows every node id, so only the host cache and the displayed names change.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use agent_api::event::EventKind;
use agent_api::states::NodeChange;
use agent_common::{Name, NodeId};
use agent_config::hosts::{ChangeError, JoinOutcome};
use agent_config::settings::Autojoin;
use agent_config::value::is_name;
use agent_core::config::Membership;
use agent_kernel::clock;
use tracing::warn;

use crate::control::events::formatter::Severity;
use crate::control::main_loop::MainLoop;

#[derive(Debug, thiserror::Error)]
pub(super) enum MembershipError {
    /// The host cache has rejected the change.
    #[error(transparent)]
    HostCache(#[from] ChangeError),
    #[error("{name} is still up: stop its agent first, or use --force to remove it while it runs")]
    StillUp { name: String },
}

impl MainLoop {
    /// Handles the name that a peer has sent.
    pub(super) fn handle_peer_name(&mut self, node: NodeId, name: Name) {
        let Some(name) = name.as_str() else { return };
        // Any holder of the key can send a name with line breaks or escape sequences. Once escaped, such a
        // name is rejected, and is harmless in the log and on a terminal.
        let name = &name.escape_debug().to_string();
        if is_name(name) {
            self.context.store.set_name(node, name);
        }
        let (outcome, saved) = self.hosts.join(&self.context.agent.settings, node, name, now_s());
        if let Err(error) = saved {
            warn!("{name} has joined, but will be forgotten when this agent exits: {error}");
        }
        let (change, reason) = match outcome {
            JoinOutcome::Known => return,
            JoinOutcome::Joined => {
                self.set_node_name(node, name);
                (NodeChange::Joined, None)
            }
            JoinOutcome::Refused(reason) => (NodeChange::Refused, Some(reason)),
        };
        let severity = Severity::warning_if(reason.is_some());
        self.publish_now(EventKind::node(name, node, change, reason), severity);
    }

    pub(super) fn add_node(
        &mut self,
        name: &str,
        id: Option<u8>,
        addresses: BTreeMap<String, IpAddr>,
    ) -> Result<(), MembershipError> {
        let settings = &self.context.agent.settings;
        let before = self.hosts.id_of(name);
        let id = self.hosts.add(settings, name, id, addresses, now_s())?;
        // For this node itself, and for a node whose id changes, the id takes effect at the next start.
        if id != settings.me && before.is_none_or(|before| before == id) {
            self.set_node_name(id, name);
        }
        self.publish_now(EventKind::node(name, id, NodeChange::Added, None), Severity::Info);
        Ok(())
    }

    pub(super) fn remove_node(&mut self, name: &str, force: bool) -> Result<(), MembershipError> {
        if !force && self.hosts.id_of(name).is_some_and(|id| self.status_inputs().is_reachable(id)) {
            return Err(MembershipError::StillUp { name: name.to_owned() });
        }
        let id = self.hosts.remove(&self.context.agent.settings, name, now_s())?;
        self.publish_now(EventKind::node(name, id, NodeChange::Removed, None), Severity::Info);
        self.set_node_name(id, "");
        Ok(())
    }

    /// Forgets the nodes that the file no longer lists, once they have ceased to be voters. Until then, their
    /// heartbeats are still accepted.
    pub(super) fn forget_removed(&mut self, Membership { version: number, voter_config, .. }: Membership) {
        if number == 0 {
            return;
        }
        let known = self.context.agent.settings.known_nodes().filter(|(_, node)| node.joined);
        let removed = known.filter(|(id, node)| {
            !voter_config.voters.contains(*id) && self.hosts.id_of(&node.name).is_none()
        });
        let removed: Vec<NodeId> =
            removed.map(|(id, _)| id).filter(|id| *id != self.context.agent.settings.me).collect();
        removed.into_iter().for_each(|id| self.set_node_name(id, ""));
    }

    /// Sets a node's name; an empty name removes the node. An id for which this process has no slot takes
    /// effect after a restart.
    fn set_node_name(&mut self, node: NodeId, name: &str) {
        let mut settings = (*self.context.agent.settings).clone();
        let Some(known) = settings.nodes.get_mut(node.index()).filter(|known| known.joined) else {
            if settings.autojoin == Autojoin::None && !name.is_empty() {
                warn!("{name} will be known after the next `xbeat restart`");
            }
            return;
        };
        name.clone_into(&mut known.name);
        self.context.agent.settings = Arc::new(settings);
        self.formatter.set_settings(&self.context.agent.settings);
        self.context.store.set_settings(&self.context.agent.settings);
    }
}

/// Returns the Unix time in seconds.
fn now_s() -> u64 {
    clock::wall_ns() / 1_000_000_000
}
