//! Keeps the reports of this node and its peers, and knows which are missing.
//!
//! A report has the problems that a node's peers cannot observe, and whether it is ready for each group. A
//! missing report is a problem itself.

use std::collections::BTreeMap;
use std::time::Duration;

use agent_api::problem::Details;
use agent_common::NodeId;
use agent_config::keys::DigestKey;
use agent_config::settings::Settings;
use agent_core::reports::{NodeReport, Reports};
use agent_core::{Change, Instant, PeerState};

use crate::control::comparison::Comparer;
use crate::handover::Inequalities;

/// Time after which a report is overdue, plus [`REPORT_KEEPALIVES`].
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Enough for the longest report on a serial line.
const REPORT_KEEPALIVES: u32 = 600;

/// What one process passes to the next.
#[derive(Debug, Default)]
pub struct CarriedReports {
    /// The peers' reports by node name.
    pub peers: BTreeMap<String, NodeReport>,
    pub inequalities: Inequalities,
}

pub struct PeerReports {
    pub exchange: Reports,
    pub comparer: Comparer,
    /// When each peer last had a reason to send its report.
    expected_since: BTreeMap<NodeId, Instant>,
}

impl PeerReports {
    pub fn new(settings: &Settings, mut carried: CarriedReports) -> Self {
        // Without randomness, the clock tells this process from the previous one too.
        let random = getrandom::u64().unwrap_or_else(|_| agent_kernel::clock::now().0);
        let [.., a, b, c] = random.to_be_bytes();
        let groups = settings.listed_groups().map(|(_, group)| group.name.clone());
        let mut exchange = Reports::new(settings.me, [a, b, c], groups);
        for (id, node) in settings.known_nodes() {
            exchange.set_report(id, carried.peers.remove(&node.name));
        }
        let key = DigestKey::load(&settings.key_file);
        let comparer = Comparer { key, inequalities: carried.inequalities, problems: Vec::new() };
        Self { exchange, comparer, expected_since: BTreeMap::new() }
    }

    pub(super) fn to_carried(&self, settings: &Settings) -> CarriedReports {
        let nodes = settings.known_nodes();
        let peers =
            nodes.filter_map(|(id, node)| Some((node.name.clone(), self.exchange.report(id)?.clone())));
        CarriedReports { peers: peers.collect(), inequalities: self.comparer.inequalities.clone() }
    }

    /// Starts the wait for a peer's report, unless it has begun.
    pub(super) fn expect(&mut self, node: NodeId, at: Instant) {
        self.expected_since.entry(node).or_insert(at);
    }

    /// Discards the report of a peer that has died or restarted.
    pub(super) fn observe(&mut self, change: Change, at: Instant) {
        let (peer, is_void) = if let Change::Restarted { peer, .. } = change {
            (peer, true)
        } else if let Change::Peer { peer, from, to, .. } = change
            && (to == PeerState::Dead || matches!(from, PeerState::Unknown | PeerState::Dead))
        {
            (peer, to == PeerState::Dead)
        } else {
            return;
        };
        self.expected_since.insert(peer, at);
        if is_void {
            self.exchange.set_report(peer, None);
        }
    }

    /// Returns since when the watermarks of a peer have been expected, if they have not arrived.
    pub(super) fn lacks_watermarks_since(&self, node: NodeId) -> Option<Instant> {
        self.expected_since.get(&node).copied().filter(|_| !self.exchange.has_watermarks(node))
    }

    /// Returns the problem of a peer whose report is unknown.
    pub(super) fn missing(&self, node: NodeId, now: Instant, settings: &Settings) -> Option<Details> {
        let shared = settings.links.iter().filter(|link| link.reaches(node));
        let interval = shared.map(|link| link.keepalive).max().unwrap_or_default();
        let timeout = REPORT_TIMEOUT + REPORT_KEEPALIVES * interval;
        let is_due = self.expected_since.get(&node).is_some_and(|since| now.since(*since) < timeout);
        match self.exchange.report(node) {
            Some(_) => None,
            None if is_due => Some(Details::ReportPending {}),
            None => Some(Details::ReportMissing {}),
        }
    }
}
