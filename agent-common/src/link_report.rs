//! Defines what a node reports about the heartbeats that it receives on each link. From these reports, a node
//! can tell a fault of its own port from one of a peer or of the whole network.

use crate::ids::{LinkId, LinkSet, MAX_LINKS, MAX_NODES, NodeId, NodeSet};

/// How one node receives another on one link.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Reception {
    /// No frame has ever arrived.
    #[default]
    Unknown,
    /// Frames used to arrive, but none has for longer than the warntime.
    Silent,
    /// Frames arrive, but too few have been counted to measure loss.
    Unmeasured,
    /// Frames arrive, and this many of the last [`Reception::WINDOW`] followed a lost one.
    Gaps(u8),
}

impl Reception {
    pub const WINDOW: u8 = 64;
    const SILENT: u8 = 255;
    const UNMEASURED: u8 = 254;

    pub const fn is_receiving(self) -> bool {
        matches!(self, Self::Unmeasured | Self::Gaps(_))
    }

    pub const fn gaps(self) -> Option<u8> {
        match self {
            Self::Gaps(gaps) => Some(gaps),
            Self::Unknown | Self::Silent | Self::Unmeasured => None,
        }
    }

    /// Converts a wire value. One that a later release added is no evidence.
    pub const fn from_raw(raw: u8) -> Self {
        match raw {
            0..=Self::WINDOW => Self::Gaps(raw),
            Self::UNMEASURED => Self::Unmeasured,
            Self::SILENT => Self::Silent,
            _ => Self::Unknown,
        }
    }

    /// Returns the wire value, or `None` if it is not sent.
    pub const fn raw(self) -> Option<u8> {
        match self {
            Self::Unknown => None,
            Self::Silent => Some(Self::SILENT),
            Self::Unmeasured => Some(Self::UNMEASURED),
            Self::Gaps(gaps) => Some(gaps),
        }
    }
}

/// The sender's reception of each peer, on the links that have a fault.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct LinkReport {
    links: LinkSet,
    /// By link id, then by node id.
    rows: [[Reception; MAX_NODES]; MAX_LINKS],
}

impl LinkReport {
    pub const EMPTY: Self =
        Self { links: LinkSet::EMPTY, rows: [[Reception::Unknown; MAX_NODES]; MAX_LINKS] };

    /// Returns the links that are reported.
    pub const fn links(&self) -> LinkSet {
        self.links
    }

    pub fn get(&self, link: LinkId, node: NodeId) -> Reception {
        let row = self.rows.get(link.index());
        row.and_then(|row| row.get(node.index())).copied().unwrap_or_default()
    }

    /// Returns the nodes whose reception on `link` matches `predicate`.
    pub fn select(&self, link: LinkId, predicate: impl Fn(Reception) -> bool) -> NodeSet {
        NodeId::all().filter(|node| predicate(self.get(link, *node))).collect()
    }

    /// Adds a link. The nodes that are left out stay unknown.
    pub fn insert(&mut self, link: LinkId, receptions: impl IntoIterator<Item = (NodeId, Reception)>) {
        self.links.insert(link);
        for (node, reception) in receptions {
            if let Some(entry) = self.rows.get_mut(link.index()).and_then(|row| row.get_mut(node.index())) {
                *entry = reception;
            }
        }
    }

    /// Removes all links. This costs nothing for a report that is empty already, as nearly all are.
    #[inline]
    pub fn clear(&mut self) {
        if !self.links.is_empty() {
            *self = Self::EMPTY;
        }
    }
}
