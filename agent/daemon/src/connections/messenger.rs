//! Sends connection messages to a group's other eligible nodes, and authenticates and deduplicates those
//! received from holders.

use std::collections::BTreeMap;
use std::sync::Arc;

use agent_common::wire::group_hash;
use agent_common::{GroupId, NodeId};
use agent_config::keys::Keyring;
use agent_config::settings::Settings;
use agent_core::Instant;

use crate::channels::clients::Leases;
use crate::connections::message::{self, Content, Header, Message, MessageKind};
use crate::connections::sockets::MessageSockets;

pub(super) struct Messenger {
    me: NodeId,
    cluster: u32,
    keys: Keyring,
    groups: BTreeMap<GroupId, Recipients>,
    sockets: MessageSockets,
    /// Sequence number of the last message sent.
    seq: u64,
    /// By node: incarnation and sequence number of the last accepted message.
    last_accepted: BTreeMap<NodeId, (u64, u64)>,
}

/// The recipients of a group's messages.
struct Recipients {
    /// The hash of the group's name, as in heartbeats.
    hash: u32,
    nodes: Vec<NodeId>,
}

impl Messenger {
    pub(super) fn new(settings: &Arc<Settings>, heartbeats: &Keyring) -> Self {
        let groups = settings.listed_groups().filter(|(_, group)| group.end_connections);
        let groups = groups.map(|(id, group)| {
            let nodes = group.prefer.iter().copied().filter(|node| *node != settings.me).collect();
            (id, Recipients { hash: group_hash(&group.name), nodes })
        });
        Self {
            me: settings.me,
            cluster: settings.cluster_id,
            keys: message::derive_keys(heartbeats),
            groups: groups.collect(),
            sockets: MessageSockets::new(settings),
            seq: 0,
            last_accepted: BTreeMap::new(),
        }
    }

    pub(super) fn set_keys(&mut self, heartbeats: &Keyring) {
        self.keys = message::derive_keys(heartbeats);
    }

    /// Sends a message. Returns its length, or 0 if no peer accepts messages.
    pub(super) fn send(
        &mut self,
        id: GroupId,
        kind: MessageKind,
        content: &impl Content,
        leases: &Leases,
        now: Instant,
    ) -> usize {
        let nodes = self.groups.get(&id).into_iter().flat_map(|group| &group.nodes).copied();
        let readers: Vec<NodeId> = nodes.collect();
        if readers.is_empty() || leases.is_muted {
            return 0;
        }
        let frame = self.write(id, kind, content, leases.incarnation, now);
        self.sockets.send(&frame, readers, leases, now);
        frame.len()
    }

    /// Encodes a message. Its sequence number is based on the clock, so that it exceeds those of earlier
    /// processes.
    pub(super) fn write(
        &mut self,
        id: GroupId,
        kind: MessageKind,
        content: &impl Content,
        incarnation: u64,
        now: Instant,
    ) -> Vec<u8> {
        self.seq = now.0.max(self.seq + 1);
        let group = self.groups.get(&id).map_or(0, |group| group.hash);
        let header = Header { node: self.me, cluster: self.cluster, group, incarnation, seq: self.seq };
        message::encode(&header, kind, content, &self.keys)
    }

    /// Decodes a message from a peer. Returns `None` for a replay.
    pub(super) fn accept(&mut self, bytes: &[u8]) -> Option<(GroupId, Message)> {
        let (id, message) = self.read(bytes)?;
        let Header { node, incarnation, seq, .. } = message.header;
        let last = self.last_accepted.entry(node).or_default();
        let is_new = node != self.me && (incarnation, seq) > *last;
        is_new.then(|| *last = (incarnation, seq))?;
        Some((id, message))
    }

    /// Decodes a message from any node of this cluster, including this one, without checking for replays.
    pub(super) fn read(&self, bytes: &[u8]) -> Option<(GroupId, Message)> {
        let message = message::decode(bytes, &self.keys)?;
        let group = self.groups.iter().find(|(_, group)| group.hash == message.header.group);
        let (id, _) = group.filter(|_| message.header.cluster == self.cluster)?;
        Some((*id, message))
    }
}

#[cfg(test)]
mod tests {
    use agent_common::KeyId;
    use agent_common::maps::KeyState;

    use super::*;
    use crate::connections::connection::tests::client;
    use crate::connections::message::Batch;

    fn messenger(node: &str, cluster: &str) -> Messenger {
        let file = include_str!("../../../../configs/two-node.toml")
            .replace("\"web\"\nkey", &format!("\"{cluster}\"\nkey"));
        let settings = agent_config::parse("xbeat.toml", &file, node).unwrap().0;
        let mut states = vec![KeyState::default(); 256];
        states[1] = KeyState::from_secret(&[7; 32]);
        Messenger::new(&Arc::new(settings), &Keyring { sign_with: KeyId::new(1).unwrap(), states })
    }

    #[test]
    fn replays_and_messages_of_other_clusters_are_rejected() {
        let (mut alpha, mut beta) = (messenger("alpha", "web"), messenger("beta", "web"));
        let mut batch = Batch::default();
        assert!(batch.push(client(1)));
        let [one, two, early, restarted] = [(5, 100), (5, 100), (5, 1), (6, 1)].map(|(incarnation, at)| {
            alpha.write(GroupId::FIRST, MessageKind::Opened, &batch, incarnation, Instant(at))
        });
        assert!(
            beta.accept(&two)
                .is_some_and(|(id, received)| id == GroupId::FIRST && received.connections == [client(1)])
        );
        assert!(beta.accept(&two).is_none() && beta.accept(&one).is_none(), "a replay");
        assert!(beta.accept(&early).is_some(), "its sequence number increases, whatever the clock shows");
        assert!(
            beta.accept(&restarted).is_some() && beta.accept(&early).is_none(),
            "from an earlier incarnation"
        );
        assert!(alpha.accept(&restarted).is_none(), "its own message looped back");
        assert!(messenger("beta", "other").accept(&restarted).is_none());
    }
}
