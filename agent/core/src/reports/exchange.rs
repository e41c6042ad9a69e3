//! Delivers items to all peers, over the datagrams that heartbeats carry.
//!
//! An item is identified by the hash of its bytes, and is sent in chunks until every peer has acknowledged that
//! hash. Acknowledgements go to all nodes, so an item that several nodes have is not sent by each of them. A
//! process picks a new *session* when it starts, which voids all that its predecessor acknowledged.
//!
//! There are no timers: time is counted in datagrams, of which each heartbeat takes at most one. A cluster in
//! which all nodes have all items sends none.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;

use agent_common::{Datagram, NodeId, NodeSet};
use serde::{Deserialize, Serialize};

/// Bytes of an item per datagram. With the longest header and [`ACKS_BESIDE_CHUNK`], a datagram is full.
const CHUNK_LEN: usize = 51;
pub(super) const ITEM_MAX: usize = CHUNK_LEN * u8::MAX as usize;
const ACKS_BESIDE_CHUNK: usize = 2;
const ACKS_ALONE: usize = 13;
/// Further acknowledgements are dropped, and their items are received again.
const ACKS_PENDING_MAX: usize = 256;
/// Number of incomplete items that are kept per peer.
const INCOMPLETE_MAX: usize = 16;
/// Number of times that a new item is sent while no peer has acknowledged it, even if none is reachable. This
/// node may be the only one that cannot receive.
const BLIND_PASSES: u32 = 6;
/// Datagrams after which an item is due again. It doubles with each pass, up to [`BACKOFF_DOUBLINGS_MAX`] times.
const BACKOFF: u64 = 3;
const BACKOFF_DOUBLINGS_MAX: u32 = 6;

pub type Session = [u8; 3];

/// 40 bits of an item's FNV-1a hash. Items are authenticated by their heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct ItemId([u8; 5]);

impl ItemId {
    pub(super) fn from_bytes(bytes: &[u8]) -> Self {
        const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
        const FNV_PRIME: u64 = 0x0100_0000_01b3;
        let hash = bytes.iter().fold(FNV_OFFSET_BASIS, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME)
        });
        let [.., a, b, c, d, e] = (hash ^ hash >> 40).to_be_bytes();
        Self([a, b, c, d, e])
    }
}

/// The content of a datagram, encoded with postcard.
#[derive(Debug, Serialize, Deserialize)]
struct Packet<'a> {
    session: Session,
    /// The nodes whose report the sender lacks.
    lacks: u32,
    acks: Vec<ItemId>,
    #[serde(borrow)]
    chunk: Option<Chunk<'a>>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Chunk<'a> {
    id: ItemId,
    is_report: bool,
    index: u8,
    count: u8,
    bytes: &'a [u8],
}

/// Where an item comes from, in ascending priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    /// A fact from a peer or from the event log.
    Relayed,
    Observed,
    /// This node's report.
    Report,
    /// This node's watermarks. They change all the time, so they get no more than their turn.
    Watermarks,
}

impl Origin {
    /// Returns whether an item describes this node's current state, and replaces its predecessor.
    const fn is_state(self) -> bool {
        matches!(self, Self::Report | Self::Watermarks)
    }
}

#[derive(Clone, Debug)]
struct Item {
    bytes: Vec<u8>,
    origin: Origin,
    /// Higher for a newer item.
    number: u64,
    acked_by: NodeSet,
    passes: u32,
    blind_passes_left: u32,
    due: u64,
}

impl Item {
    fn is_wanted(&self, peers: NodeSet) -> bool {
        let is_unheard = self.acked_by.is_empty() || self.origin == Origin::Report && self.passes == 0;
        !(peers - self.acked_by).is_empty() || is_unheard && self.blind_passes_left > 0
    }
}

/// A pass over an item's chunks. It ends even if the item is replaced, so that a changing report gets through.
#[derive(Clone, Debug)]
struct Pass {
    id: ItemId,
    item: Item,
    sent: usize,
}

#[derive(Clone, Debug)]
struct Incomplete {
    id: ItemId,
    is_report: bool,
    chunks: Vec<Option<Vec<u8>>>,
}

#[derive(Clone, Debug, Default)]
struct Peer {
    session: Session,
    incomplete: VecDeque<Incomplete>,
    /// Its last complete report.
    report: Option<ItemId>,
}

#[derive(Clone, Debug)]
pub(super) struct Exchange {
    me: NodeId,
    session: Session,
    items: BTreeMap<ItemId, Item>,
    items_added: u64,
    pass: Option<Pass>,
    /// The pass that waits for one over the watermarks.
    interrupted: Option<Pass>,
    /// The value of `datagrams_sent` from which the watermarks may interrupt again.
    watermarks_due: u64,
    datagrams_sent: u64,
    acks: VecDeque<ItemId>,
    peers: BTreeMap<NodeId, Peer>,
}

impl Exchange {
    pub(super) const fn new(me: NodeId, session: Session) -> Self {
        Self {
            me,
            session,
            items: BTreeMap::new(),
            items_added: 0,
            pass: None,
            interrupted: None,
            watermarks_due: 0,
            datagrams_sent: 0,
            acks: VecDeque::new(),
            peers: BTreeMap::new(),
        }
    }

    pub(super) const fn me(&self) -> NodeId {
        self.me
    }

    pub(super) const fn session(&self) -> Session {
        self.session
    }

    /// Adds an item of at most [`ITEM_MAX`] bytes, which the nodes `acked_by` have.
    pub(super) fn add(&mut self, bytes: Vec<u8>, origin: Origin, acked_by: NodeSet) {
        if origin.is_state() {
            self.items.retain(|_, item| item.origin != origin);
        }
        self.items_added += 1;
        let blind_passes_left = if origin == Origin::Relayed {
            0
        } else {
            BLIND_PASSES
        };
        let id = ItemId::from_bytes(&bytes);
        let item = Item {
            bytes,
            origin,
            number: self.items_added,
            acked_by,
            passes: 0,
            blind_passes_left,
            due: 0,
        };
        self.items.insert(id, item);
    }

    pub(super) fn remove(&mut self, bytes: &[u8]) {
        self.items.remove(&ItemId::from_bytes(bytes));
    }

    /// Sends the report once more if one of `nodes` has not acknowledged it.
    pub(super) fn repeat_report(&mut self, nodes: NodeSet) {
        let reports = self
            .items
            .values_mut()
            .filter(|item| item.origin == Origin::Report);
        for report in reports.filter(|report| !(nodes - report.acked_by).is_empty()) {
            report.passes = 0;
            report.blind_passes_left = 1;
        }
    }

    /// Receives the peer's current report again.
    pub(super) fn forget_report(&mut self, peer: NodeId) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.report = None;
        }
    }

    /// Returns whether a new report of `peer` has arrived in part.
    pub(super) fn is_report_arriving(&self, peer: NodeId) -> bool {
        self.peers
            .get(&peer)
            .is_some_and(|peer| peer.incomplete.iter().any(|item| item.is_report))
    }

    /// Returns the next datagram, if one is needed. `peers` are expected to answer, and this node `lacks` the
    /// reports of some.
    pub(super) fn poll(&mut self, peers: NodeSet, lacks: NodeSet) -> Option<Datagram> {
        self.choose_pass(peers);
        let pass = self.pass.as_ref().filter(|_| self.acks.len() < ACKS_ALONE);
        let chunk = pass.and_then(Pass::chunk);
        if chunk.is_none() && self.acks.is_empty() && lacks.is_empty() {
            return None;
        }
        let has_chunk = chunk.is_some();
        let ack_count = self
            .acks
            .len()
            .min(if has_chunk { ACKS_BESIDE_CHUNK } else { ACKS_ALONE });
        let acks = self.acks.drain(..ack_count).collect();
        let packet = Packet {
            session: self.session,
            lacks: lacks.0,
            acks,
            chunk,
        };
        let datagram = postcard::to_vec(&packet)
            .ok()
            .and_then(|bytes| Datagram::new(&bytes));
        self.datagrams_sent += 1;
        if has_chunk {
            self.advance_pass();
        }
        datagram
    }

    /// Continues the current pass, or begins the next. A database may be waiting for the watermarks, so they
    /// interrupt a long item.
    fn choose_pass(&mut self, peers: NodeSet) {
        for pass in [&mut self.pass, &mut self.interrupted] {
            pass.take_if(|pass| {
                self.items
                    .get(&pass.id)
                    .is_some_and(|item| !item.is_wanted(peers))
            });
        }
        let current = self.pass.take().or_else(|| self.interrupted.take());
        let may_interrupt = self.watermarks_due <= self.datagrams_sent
            && current
                .as_ref()
                .is_none_or(|pass| pass.item.origin != Origin::Watermarks);
        match self.next_pass(peers, |origin| origin == Origin::Watermarks) {
            Some(watermarks) if may_interrupt => {
                self.interrupted = current;
                self.pass = Some(watermarks);
            }
            watermarks => {
                self.pass = current
                    .or_else(|| self.next_pass(peers, |origin| origin != Origin::Watermarks))
                    .or(watermarks);
            }
        }
    }

    /// Chooses the most urgent item that is due, or else the one that is due next.
    fn next_pass(&self, peers: NodeSet, is_eligible: fn(Origin) -> bool) -> Option<Pass> {
        let wanted = self
            .items
            .iter()
            .filter(|(_, item)| is_eligible(item.origin) && item.is_wanted(peers));
        let (id, item) = wanted.max_by_key(|(_, item)| {
            (
                Reverse(item.due.max(self.datagrams_sent)),
                item.origin,
                Reverse(item.passes),
                item.number,
            )
        })?;
        Some(Pass {
            id: *id,
            item: item.clone(),
            sent: 0,
        })
    }

    fn advance_pass(&mut self) {
        let is_complete = |pass: &mut Pass| {
            pass.sent += 1;
            pass.sent >= pass.count()
        };
        let Some(pass) = self.pass.take_if(is_complete) else {
            return;
        };
        if pass.item.origin == Origin::Watermarks {
            // A fixed period could resonate with a peer that receives only every n-th datagram.
            self.watermarks_due =
                self.datagrams_sent + BACKOFF + u64::from(self.datagrams_sent.count_ones() % 2);
        }
        if let Some(item) = self.items.get_mut(&pass.id) {
            item.due = self.datagrams_sent + (BACKOFF << item.passes.min(BACKOFF_DOUBLINGS_MAX));
            item.passes = item.passes.wrapping_add(1);
            item.blind_passes_left = item.blind_passes_left.saturating_sub(1);
        }
    }

    /// Handles a datagram, and returns the item that it completes. A malformed one is ignored.
    pub(super) fn receive(&mut self, from: NodeId, datagram: &Datagram) -> Option<Vec<u8>> {
        let Packet {
            session,
            lacks,
            acks,
            chunk,
        } = postcard::from_bytes(datagram.as_bytes()).ok()?;
        let peer = self.peers.entry(from).or_insert_with(|| Peer {
            session,
            ..Peer::default()
        });
        let has_restarted = peer.session != session;
        if has_restarted {
            *peer = Peer {
                session,
                ..Peer::default()
            };
        }
        let lacks_report = NodeSet(lacks).contains(self.me);
        let is_lost = |item: &&mut Item| has_restarted || lacks_report && item.origin.is_state();
        for item in self
            .items
            .values_mut()
            .filter(is_lost)
            .filter(|item| item.acked_by.contains(from))
        {
            item.acked_by.remove(from);
            item.passes = 0;
            item.due = 0;
        }
        for id in acks.iter().chain(chunk.as_ref().map(|chunk| &chunk.id)) {
            if let Some(item) = self.items.get_mut(id) {
                item.acked_by.insert(from);
            }
        }
        let chunk = chunk?;
        let is_known = self.items.contains_key(&chunk.id) || peer.report == Some(chunk.id);
        let item = if is_known {
            None
        } else {
            Some(peer.reassemble(&chunk)?)
        };
        if !self.acks.contains(&chunk.id) && self.acks.len() < ACKS_PENDING_MAX {
            self.acks.push_back(chunk.id);
        }
        item
    }
}

impl Pass {
    const fn count(&self) -> usize {
        self.item.bytes.len().div_ceil(CHUNK_LEN)
    }

    /// Returns the next chunk. Each repetition starts at a scattered index, in case a peer receives only every
    /// n-th datagram. A fixed step could resonate with that period.
    fn chunk(&self) -> Option<Chunk<'_>> {
        const GOLDEN_RATIO: u32 = 0x9e37_79b9;
        let start = self.item.passes.wrapping_mul(GOLDEN_RATIO) >> 16;
        let index = (self.sent + start as usize).checked_rem(self.count())?;
        Some(Chunk {
            id: self.id,
            is_report: self.item.origin == Origin::Report,
            index: u8::try_from(index).ok()?,
            count: u8::try_from(self.count()).ok()?,
            bytes: self.item.bytes.chunks(CHUNK_LEN).nth(index)?,
        })
    }
}

impl Peer {
    /// Stores a chunk, and returns its item if that is now complete.
    fn reassemble(&mut self, chunk: &Chunk<'_>) -> Option<Vec<u8>> {
        let Chunk {
            id,
            is_report,
            index,
            count,
            bytes,
        } = *chunk;
        let position = self.incomplete.iter().position(|item| item.id == id);
        let known = position.and_then(|position| self.incomplete.remove(position));
        let mut item = known.unwrap_or_else(|| Incomplete {
            id,
            is_report,
            chunks: vec![None; count.into()],
        });
        *item.chunks.get_mut(usize::from(index))? = Some(bytes.to_vec());
        if is_report {
            self.incomplete.retain(|other| !other.is_report);
        }
        if item.chunks.contains(&None) {
            self.incomplete.truncate(INCOMPLETE_MAX - 1);
            self.incomplete.push_front(item);
            return None;
        }
        let bytes: Vec<u8> = item.chunks.into_iter().flatten().flatten().collect();
        if ItemId::from_bytes(&bytes) != id {
            return None;
        }
        if is_report {
            self.report = Some(id);
        }
        Some(bytes)
    }
}
