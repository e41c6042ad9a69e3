//! Compares the local configuration with each peer's, and detects conflicting VIPs.
//!
//! Every heartbeat includes a hash of the settings that should be identical on all nodes. Until all peers
//! advertise the same hash, heartbeats also include the individual items, a few at a time, so that each node
//! learns what differs. Identical parts work as usual. But if a peer has a VIP in another group, this node
//! does not add that VIP while the peer may serve it, since no lease covers both groups.

use alloc::vec::Vec;

use agent_common::ids::MAX_GROUPS;
use agent_common::{Beat, ConfigDigest, ConfigItem, GroupId, GroupSet, NodeId, sha256};

use crate::base::{
    ActionQueue, AddressRef, Change, CommonSection, Config, Differences, Instant, SharedItem, SharedSubject,
};

use super::Peer;

/// The number of consecutive heartbeats with the same items. A peer samples only the latest heartbeat when it
/// wakes.
const REPEATS: u64 = 4;

/// A peer's equivalent of a local item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Counterpart {
    Missing,
    Same,
    /// The peer has the same VIP in another group, which is `None` if this node does not have it.
    Elsewhere(Option<GroupId>),
}

/// The comparison with one peer's configuration.
#[derive(Clone, Debug)]
struct PeerConfig {
    node: NodeId,
    /// The hash in the peer's latest heartbeat. `None` until this process has received one.
    hash: Option<u32>,
    /// The number of items received so far. They arrive in order.
    received: u16,
    /// True once all items have been received.
    is_complete: bool,
    /// Parallel to [`ConfigComparison::items`].
    counterparts: Vec<Counterpart>,
    /// The local groups for which the peer has an item.
    groups: GroupSet,
    differences: Differences,
    /// The differences that were last reported to the operator.
    reported: Differences,
}

impl PeerConfig {
    /// Creates the record of a peer whose configuration is unknown, for `items` local items.
    fn new(node: NodeId, items: usize) -> Self {
        Self {
            node,
            hash: None,
            received: 0,
            is_complete: false,
            counterparts: alloc::vec![Counterpart::Missing; items],
            groups: GroupSet::EMPTY,
            differences: Differences::default(),
            reported: Differences::default(),
        }
    }
}

/// The local configuration items, and their comparison with each peer's.
#[derive(Clone, Debug)]
pub(crate) struct ConfigComparison {
    /// The hash of this node's configuration. `None` if there is nothing to compare.
    pub(crate) hash: Option<u32>,
    /// Sorted by hash, so that a VIP is found regardless of its group.
    pub(crate) items: Vec<SharedItem>,
    /// The index in `items`, by group and VIP.
    addresses: Vec<Vec<usize>>,
    /// The `part` that identifies each group in items, by group id.
    groups: [u32; MAX_GROUPS],
    peers: Vec<PeerConfig>,
}

impl ConfigComparison {
    /// Creates the comparison, with all peer configurations unknown.
    pub(crate) fn new(config: &Config) -> Self {
        let mut items = config.shared.clone();
        items.sort_unstable_by_key(|shared| (shared.item.hash, shared.item.part));
        let mut groups = [0; MAX_GROUPS];
        let mut bytes = Vec::new();
        for SharedItem { item, subject: what } in &items {
            bytes.extend(item.part.to_be_bytes());
            bytes.extend(item.hash.to_be_bytes());
            if let SharedSubject::Group(group) = what
                && let Some(part) = groups.get_mut(group.index())
            {
                *part = item.part;
            }
        }
        let addresses = GroupId::all()
            .zip(&config.groups)
            .map(|(group, config)| {
                (0..config.addresses)
                    .map(|index| item_index(&items, AddressRef { group, index }))
                    .collect()
            })
            .collect();
        let [a, b, c, d, ..] = sha256::digest(&bytes);
        let ids = NodeId::all()
            .take(config.nodes.len())
            .filter(|id| *id != config.me);
        let peers = ids.map(|node| PeerConfig::new(node, items.len())).collect();
        let hash = (!items.is_empty()).then_some(u32::from_be_bytes([a, b, c, d]));
        Self {
            hash,
            items,
            addresses,
            groups,
            peers,
        }
    }

    /// Processes the configuration digest of a heartbeat. Returns whether that may change which VIPs conflict
    /// or which scores are comparable.
    pub(crate) fn receive(&mut self, beat: &Beat, now: Instant, out: &mut ActionQueue) -> bool {
        let Some(ours) = self.hash else { return false };
        let Some(digest) = &beat.config else { return false };
        let Some(theirs) = self.peers.iter_mut().find(|theirs| theirs.node == beat.node) else {
            return false;
        };
        let is_new = theirs.hash != Some(digest.whole);
        if is_new {
            theirs.hash = Some(digest.whole);
            theirs.received = 0;
            theirs.groups = GroupSet::EMPTY;
            theirs.is_complete = false;
            theirs.counterparts.fill(Counterpart::Missing);
            theirs.differences = Differences::default();
        }
        let was_complete = theirs.is_complete;
        if digest.whole == ours {
            theirs.is_complete = true;
        } else if !was_complete && digest.first == theirs.received {
            for item in digest.valid_items() {
                theirs.read_item(*item, &self.items, &self.groups);
            }
            theirs.received = theirs.received.saturating_add(u16::from(digest.count));
            if digest.count > 0 && theirs.received >= digest.total {
                theirs.is_complete = true;
                theirs.compare(&self.items);
            }
        }
        if theirs.is_complete && theirs.differences != theirs.reported {
            theirs.reported = theirs.differences;
            let differences = theirs.differences;
            out.report(
                now,
                Change::Configuration {
                    peer: theirs.node,
                    differences,
                },
            );
        }
        is_new || was_complete != theirs.is_complete
    }

    /// Returns the configuration digest for heartbeat `seq`, with at most `max_items` items.
    pub(crate) fn digest(&self, peers: &[Peer], max_items: usize, seq: u64) -> Option<ConfigDigest> {
        let hash = self.hash?;
        // An unreachable peer may still receive, and may have another configuration by now.
        let is_identical =
            |(theirs, peer): (&PeerConfig, &Peer)| peer.is_alive() && theirs.hash == Some(hash);
        let sends_items = max_items > 0 && !self.peers.iter().zip(peers).all(is_identical);
        Some(if sends_items {
            self.items(hash, max_items, seq)
        } else {
            ConfigDigest::from_hash(hash)
        })
    }

    /// Returns a digest with the next `max_items` items for heartbeat `seq`, round-robin.
    pub(crate) fn items(&self, hash: u32, max_items: usize, seq: u64) -> ConfigDigest {
        let mut digest = ConfigDigest::from_hash(hash);
        let chunks = self.items.chunks(max_items);
        // Some links carry only every n-th heartbeat. Without the second term, they might always get the same
        // items.
        let chunk =
            (seq / REPEATS).wrapping_add(seq / 8192) % u64::try_from(chunks.len()).unwrap_or(1).max(1);
        let chunk = usize::try_from(chunk).unwrap_or(0);
        let first = chunk * max_items;
        for (slot, shared) in digest
            .items
            .iter_mut()
            .zip(chunks.clone().nth(chunk).unwrap_or_default())
        {
            *slot = shared.item;
            digest.count += 1;
        }
        digest.first = u16::try_from(first).unwrap_or(u16::MAX);
        digest.total = u16::try_from(self.items.len()).unwrap_or(u16::MAX);
        digest
    }

    /// Returns whether a peer may serve this VIP as part of another group: its configuration has it there, or
    /// is not known yet.
    pub(crate) fn has_conflict(&self, address: AddressRef, peers: &[Peer]) -> bool {
        let Some(ours) = self.hash else { return false };
        let group = self.addresses.get(address.group.index());
        let Some(position) = group.and_then(|group| group.get(usize::from(address.index))) else {
            return false;
        };
        self.peers.iter().zip(peers).any(|(theirs, peer)| {
            if theirs.hash == Some(ours) {
                return false;
            }
            if !theirs.is_complete {
                return peer.is_reachable();
            }
            match theirs.counterparts.get(*position) {
                Some(Counterpart::Elsewhere(Some(group))) => may_have_votes(theirs.node, *group, peers),
                Some(Counterpart::Elsewhere(None)) => peer.is_reachable(),
                Some(Counterpart::Same | Counterpart::Missing) | None => false,
            }
        })
    }

    /// Returns, for each peer, the local groups that its configuration lacks.
    pub(crate) fn missing_groups(&self) -> impl Iterator<Item = GroupSet> {
        self.peers.iter().map(|theirs| theirs.reported.missing_groups)
    }

    /// Returns the local VIPs that a peer's configuration lacks entirely, although it has their group.
    pub(crate) fn unlisted(&self) -> impl Iterator<Item = (NodeId, AddressRef)> {
        let differing = self
            .peers
            .iter()
            .filter(|theirs| theirs.is_complete && theirs.hash != self.hash);
        differing.flat_map(|theirs| {
            let missing = self
                .items
                .iter()
                .zip(&theirs.counterparts)
                .filter(|(_, counterpart)| **counterpart == Counterpart::Missing);
            missing.filter_map(|(shared, _)| {
                let SharedSubject::Address(address) = shared.subject else {
                    return None;
                };
                (!theirs.differences.missing_groups.contains(address.group)).then_some((theirs.node, address))
            })
        })
    }

    /// Returns whether the configurations of all reachable peers are known.
    pub(crate) fn is_complete(&self, peers: &[Peer]) -> bool {
        self.hash.is_none()
            || self
                .peers
                .iter()
                .zip(peers)
                .all(|(theirs, peer)| theirs.is_complete || !peer.is_reachable())
    }

    /// Returns whether `node` has the same ping groups, so that its results are comparable. That is unknown for a
    /// moment after either configuration has changed.
    pub(crate) fn has_same_pings(&self, node: NodeId) -> Option<bool> {
        let Some(theirs) = self.peers.iter().find(|theirs| theirs.node == node) else {
            return Some(true);
        };
        if self.hash.is_none() || theirs.hash == self.hash {
            return Some(true);
        }
        theirs
            .is_complete
            .then(|| !theirs.differences.has(CommonSection::Pings))
    }

    /// Returns whether `node` is known to have the same configuration.
    pub(crate) fn is_identical(&self, node: NodeId) -> bool {
        let theirs = self.peers.iter().find(|theirs| theirs.node == node);
        theirs.is_none_or(|theirs| theirs.hash == self.hash)
    }

    /// Returns the known differences of `node`'s configuration.
    pub(crate) fn differences(&self, node: NodeId) -> Differences {
        let theirs = self.peers.iter().find(|theirs| theirs.node == node);
        theirs.map_or_else(Differences::default, |theirs| theirs.reported)
    }
}

/// Returns the index of a VIP's item, or `usize::MAX` if it has none.
fn item_index(items: &[SharedItem], address: AddressRef) -> usize {
    let index = items
        .iter()
        .position(|item| item.subject == SharedSubject::Address(address));
    index.unwrap_or(usize::MAX)
}

/// Returns whether `node` may have a vote for this group, including its own, or one in a claim table that is
/// not known yet.
fn may_have_votes(node: NodeId, group: GroupId, peers: &[Peer]) -> bool {
    peers.iter().filter(|peer| peer.is_reachable()).any(|peer| {
        let has_vote = peer.claim(group).vote() == Some(node);
        !peer.table_is_known() || has_vote && !peer.considers_dead.contains(node)
    })
}

impl PeerConfig {
    fn read_item(&mut self, item: ConfigItem, ours: &[SharedItem], groups: &[u32; MAX_GROUPS]) {
        let group = GroupId::all()
            .zip(groups)
            .find(|(_, part)| **part == item.part)
            .map(|(id, _)| id);
        if let Some(group) = group {
            self.groups.insert(group);
        }
        let start = ours.partition_point(|shared| shared.item.hash < item.hash);
        let same_hash = ours.iter().zip(&mut self.counterparts).skip(start);
        let mut is_known = false;
        for (shared, counterpart) in same_hash.take_while(|(shared, _)| shared.item.hash == item.hash) {
            if shared.item.part == item.part {
                *counterpart = Counterpart::Same;
                is_known = true;
            } else if matches!(shared.subject, SharedSubject::Address(_))
                && *counterpart == Counterpart::Missing
            {
                *counterpart = Counterpart::Elsewhere(group);
            }
        }
        if !is_known {
            match group {
                Some(group) => self.differences.groups.insert(group),
                None => {
                    self.differences.has_extra_groups |=
                        ours.iter().all(|shared| shared.item.part != item.part)
                }
            }
        }
    }

    /// Determines what the peer lacks, once all of its items have been received.
    fn compare(&mut self, ours: &[SharedItem]) {
        let differing = ours
            .iter()
            .zip(&self.counterparts)
            .filter(|(_, counterpart)| **counterpart != Counterpart::Same);
        for (shared, _) in differing {
            match shared.subject {
                SharedSubject::Address(AddressRef { group, .. }) | SharedSubject::Group(group) => {
                    self.differences.groups.insert(group);
                    if !self.groups.contains(group) {
                        self.differences.missing_groups.insert(group);
                    }
                }
                SharedSubject::Common(what) => self.differences.common |= 1 << what as u8,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::test_config;

    /// Peers with the previous release compute the same hash. The order of the items does not matter.
    #[test]
    fn configuration_hash_is_stable_across_releases() {
        let group = GroupId::FIRST;
        let mut config = test_config(3);
        config.shared = [
            (
                0x00c4_60e0,
                0xf850_b04f,
                SharedSubject::Common(CommonSection::Timing),
            ),
            (0x004b_5e57, 0xcce4_4e2a, SharedSubject::Group(group)),
            (
                0x004b_5e57,
                0x0e80_afcb,
                SharedSubject::Address(AddressRef { group, index: 0 }),
            ),
        ]
        .map(|(part, hash, what)| SharedItem {
            item: ConfigItem { part, hash },
            subject: what,
        })
        .to_vec();
        assert_eq!(ConfigComparison::new(&config).hash, Some(0x8b85_94ed));
        config.shared.reverse();
        assert_eq!(ConfigComparison::new(&config).hash, Some(0x8b85_94ed));
    }
}
