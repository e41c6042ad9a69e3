//! The reports that nodes exchange, and the history that follows from them. The control thread and the simulator
//! run this module; the realtime thread only carries its datagrams.
//!
//! A node reports its problems and its readiness in a [`NodeReport`], of which the newest version counts. It
//! reports its periods of service as [`Fact`]s, which every node also passes on, so that they outlive their
//! author. The watermarks of its databases are an item of their own, since they change every second.
//!
//! | module | contents |
//! |---|---|
//! | `exchange` | repeats each report and fact until every peer has acknowledged it |
//! | `recorder` | turns this node's observations into facts |
//! | `history`, `lease` | derive a group's history from the facts |
//! | `fact` | the facts, and how they merge |
//! | `watermarks` | the wire format of the watermarks |
//!
//! Nodes exchange state, not changes, so a restart or a lost heartbeat leaves nothing to repair. Whoever
//! detects a fault supplies its onset: the core (`groups::outage`), the executor or the control thread.

mod exchange;
mod fact;
mod history;
mod lease;
mod recorder;
#[cfg(test)]
mod tests;
mod watermarks;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::SocketAddr;

use agent_common::{Datagram, NodeId, NodeSet};
use serde::{Deserialize, Serialize};

pub use exchange::Session;
use exchange::{Exchange, Origin};
pub use fact::{
    Accuracy, Attributed, CauseDetails, Downtime, Fact, FactKind, Facts, LeaseId, Loss, Reached, Released,
    WallTime, Why,
};
pub use history::{Entry, EntryKind, cause_of, entries};
pub use recorder::{Environment, Fault, Lapse, Recorder, attribution, interruption};

use crate::replication::Watermark;

/// The newest watermark that a node knows, by group.
pub type GroupWatermarks = BTreeMap<String, Watermark>;

/// Maximum size of an encoded report. A larger one is not sent.
pub const REPORT_MAX: usize = exchange::ITEM_MAX;

/// What only a node itself can know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// One line of JSON each, in the form that the executor uses too.
    pub problems: Vec<String>,
    /// The groups about which there is anything to say.
    pub readiness: Vec<Readiness>,
    pub inventory: Inventory,
}

/// What other nodes compare with their own state. On the wire, it follows the report's item.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    /// Identifies the key of the digests. Those of different keys cannot be compared.
    pub key_id: u32,
    /// The digest of each item that could be read, by the hash of its group and name.
    pub digests: BTreeMap<u32, u32>,
    /// The addresses on which the running services of each group listen, if a health check names the port.
    pub listeners: BTreeMap<String, Vec<SocketAddr>>,
}

/// Whether a group could run on the reporting node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readiness {
    pub group: String,
    /// Why it could not.
    pub blocker: Option<String>,
    pub warnings: Vec<String>,
    pub probe_failures: Vec<String>,
    /// Set if a node reports a failed probe of the group, and no probe of the reporting node reaches it.
    pub is_unreached: bool,
}

impl Readiness {
    pub const fn has_text(&self) -> bool {
        self.blocker.is_some() || !self.warnings.is_empty() || !self.probe_failures.is_empty()
    }
}

impl NodeReport {
    pub fn is_unreached(&self, group: &str) -> bool {
        self.readiness
            .iter()
            .any(|known| known.group == group && known.is_unreached)
    }
}

/// An item of the exchange, encoded with postcard. A reader skips unknown variants and trailing bytes.
#[derive(Debug, Serialize, Deserialize)]
enum Item {
    /// The session and the version make each report a new item. An [`Inventory`] may follow.
    Report {
        session: Session,
        version: u64,
        problems: Vec<String>,
        readiness: Vec<Readiness>,
    },
    Fact {
        group: String,
        fact: Fact,
    },
    /// The sender makes it an item of its own, so a peer learns that it has no newer ones. Lags may follow.
    Watermarks {
        sender: u8,
        newest: BTreeMap<String, watermarks::Fields>,
    },
}

/// One node's own report, those of its peers, and the facts about each group.
#[derive(Clone, Debug)]
pub struct Reports {
    exchange: Exchange,
    own: Option<NodeReport>,
    version: u64,
    peers: BTreeMap<NodeId, NodeReport>,
    facts: BTreeMap<String, Facts>,
    revisions: BTreeMap<String, u64>,
    watermarks: GroupWatermarks,
    /// The peers whose watermarks have arrived since their report was last discarded.
    watermarks_from: NodeSet,
}

impl Reports {
    /// Creates the state of a new process. `session` must be random. Facts about other `groups` are ignored,
    /// unless this node adds one itself.
    pub fn new(me: NodeId, session: Session, groups: impl IntoIterator<Item = String>) -> Self {
        Self {
            exchange: Exchange::new(me, session),
            own: None,
            version: 0,
            revisions: BTreeMap::new(),
            watermarks: BTreeMap::new(),
            watermarks_from: NodeSet::EMPTY,
            peers: BTreeMap::new(),
            facts: groups
                .into_iter()
                .map(|group| (group, Facts::default()))
                .collect(),
        }
    }

    /// Sets this node's report, which is sent if it has changed.
    pub fn publish(&mut self, report: NodeReport) {
        if self.own.as_ref() == Some(&report) {
            return;
        }
        self.version += 1;
        self.own = Some(report.clone());
        let NodeReport {
            problems,
            readiness,
            inventory,
        } = report;
        let item = Item::Report {
            session: self.exchange.session(),
            version: self.version,
            problems,
            readiness,
        };
        // Peers take an inventory that does not fit as unknown.
        let whole = (inventory != Inventory::default()).then(|| encode(&(&item, inventory)));
        if let Some(bytes) = whole.flatten().or_else(|| encode(&item)) {
            self.exchange.add(bytes, Origin::Report, NodeSet::EMPTY);
        }
    }

    /// Sets this node's watermarks, which are sent if they have changed. Returns `false` if new ones exceed
    /// [`REPORT_MAX`].
    pub fn publish_watermarks(&mut self, newest: GroupWatermarks) -> bool {
        if self.watermarks == newest {
            return true;
        }
        self.watermarks = newest;
        let Some(bytes) = encode_watermarks(self.exchange.me().raw(), &self.watermarks) else {
            return false;
        };
        self.exchange.add(bytes, Origin::Watermarks, NodeSet::EMPTY);
        true
    }

    /// Returns whether the watermarks of `peer` have arrived since it was last dead.
    pub const fn has_watermarks(&self, peer: NodeId) -> bool {
        self.watermarks_from.contains(peer)
    }

    /// Sends this node's report once more if one of `nodes` has not acknowledged it. Call it periodically, for
    /// the peers whose heartbeats do not arrive here.
    pub fn repeat(&mut self, nodes: NodeSet) {
        self.exchange.repeat_report(nodes);
    }

    /// Returns the report of a peer, or `None` if it is unknown.
    pub fn report(&self, peer: NodeId) -> Option<&NodeReport> {
        self.peers.get(&peer)
    }

    /// Sets the report of a peer until its next one arrives, or discards it.
    pub fn set_report(&mut self, peer: NodeId, report: Option<NodeReport>) {
        self.exchange.forget_report(peer);
        match report {
            Some(report) => self.peers.insert(peer, report),
            None => {
                self.watermarks_from.remove(peer);
                self.peers.remove(&peer)
            }
        };
    }

    /// Returns whether a new report of `peer` has arrived in part.
    pub fn is_arriving(&self, peer: NodeId) -> bool {
        self.exchange.is_report_arriving(peer)
    }

    pub fn facts(&self, group: &str) -> &Facts {
        self.facts.get(group).unwrap_or(Facts::NONE)
    }

    /// Returns a number that rises whenever the facts about a group change.
    pub fn revision(&self, group: &str) -> u64 {
        self.revisions.get(group).copied().unwrap_or(0)
    }

    /// Adds what this node has just observed.
    pub fn observe(&mut self, group: &str, facts: impl IntoIterator<Item = Fact>) {
        for fact in facts {
            self.insert(group, fact, Origin::Observed, NodeSet::EMPTY);
        }
    }

    /// Adds a fact from an event log.
    pub fn import(&mut self, group: &str, fact: Fact) {
        self.insert(group, fact, Origin::Relayed, NodeSet::EMPTY);
    }

    fn insert(&mut self, group: &str, fact: Fact, origin: Origin, acked_by: NodeSet) {
        let Some(displaced) = self.facts.entry(group.into()).or_default().insert(&fact) else {
            return;
        };
        *self.revisions.entry(group.into()).or_default() += 1;
        if let Some(bytes) = encode(&Item::Fact {
            group: group.into(),
            fact,
        }) {
            self.exchange.add(bytes, origin, acked_by);
        }
        for bytes in displaced.into_iter().filter_map(|fact| {
            encode(&Item::Fact {
                group: group.into(),
                fact,
            })
        }) {
            self.exchange.remove(&bytes);
        }
    }

    /// Returns the datagram for the next heartbeat, if one is needed. `peers` exchange heartbeats with this node
    /// in both directions, and may understand datagrams.
    pub fn poll(&mut self, peers: NodeSet) -> Option<Datagram> {
        let lacks = peers
            .iter()
            .filter(|peer| !self.peers.contains_key(peer))
            .collect();
        self.exchange.poll(peers, lacks)
    }

    /// Handles a datagram. Returns the watermarks of the peer, if it completes them.
    pub fn receive(&mut self, peer: NodeId, datagram: &Datagram) -> Option<GroupWatermarks> {
        let bytes = self.exchange.receive(peer, datagram)?;
        let (item, rest) = postcard::take_from_bytes(&bytes).ok()?;
        match item {
            Item::Report {
                problems, readiness, ..
            } => {
                let report = NodeReport {
                    problems,
                    readiness,
                    inventory: postcard::from_bytes(rest).unwrap_or_default(),
                };
                self.peers.insert(peer, report);
                None
            }
            Item::Watermarks { newest, .. } => {
                self.watermarks_from.insert(peer);
                Some(watermarks::join(newest, rest))
            }
            Item::Fact { group, fact } => {
                if self.facts.contains_key(&group) {
                    self.insert(&group, fact, Origin::Relayed, NodeSet::from_iter([peer]));
                }
                None
            }
        }
    }
}

fn encode_watermarks(sender: u8, watermarks: &GroupWatermarks) -> Option<Vec<u8>> {
    let (newest, lags) = watermarks::split(watermarks);
    let item = Item::Watermarks { sender, newest };
    if lags.is_empty() {
        encode(&item)
    } else {
        encode(&(item, lags))
    }
}

fn encode(item: &impl Serialize) -> Option<Vec<u8>> {
    postcard::to_vec(item)
        .ok()
        .filter(|bytes| bytes.len() <= REPORT_MAX)
}
