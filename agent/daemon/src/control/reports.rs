//! Keeps the reports of this node and its peers, whichever release sends them.

use std::collections::BTreeMap;
use std::time::Duration;

use agent_api::problem::Details;
use agent_common::{NodeId, NodeSet, Release, Topic};
use agent_config::settings::Settings;
use agent_core::reports::{NodeReport, Reports};
use agent_core::{Change, Instant, PeerState};

use crate::control::fragments::PeerTexts;
use crate::control::problems::peer_reports::{FIRST_RELEASE_WITH_CODES, parse_readiness};

/// The first release that sends datagrams.
const FIRST_RELEASE_WITH_DATAGRAMS: Release = Release { major: 0, minor: 5, patch: 0 };
/// Time after which a report is overdue, plus [`REPORT_KEEPALIVES`].
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// Enough for the longest report on a serial line.
const REPORT_KEEPALIVES: u32 = 600;

/// The peers' reports by node name, as one process passes them to the next.
pub type CarriedReports = BTreeMap<String, NodeReport>;

#[derive(Debug)]
pub struct PeerReports {
    pub exchange: Reports,
    /// The texts of earlier releases.
    pub texts: PeerTexts,
    /// The nodes that are not known to send datagrams.
    unconfirmed: NodeSet,
    /// Those among them that run an earlier release.
    old: NodeSet,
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
            exchange.set_report(id, carried.remove(&node.name));
        }
        Self {
            exchange,
            texts: PeerTexts::default(),
            unconfirmed: NodeId::all().filter(|node| *node != settings.me).collect(),
            old: NodeSet::EMPTY,
            expected_since: BTreeMap::new(),
        }
    }

    pub(super) fn to_carried(&self, settings: &Settings) -> CarriedReports {
        let nodes = settings.known_nodes();
        nodes.filter_map(|(id, node)| Some((node.name.clone(), self.exchange.report(id)?.clone()))).collect()
    }

    /// Returns whether a node's release is old or unknown.
    pub(super) const fn is_legacy(&self, node: NodeId) -> bool {
        self.unconfirmed.contains(node)
    }

    /// Returns whether a node may understand datagrams.
    pub(super) const fn may_exchange(&self, node: NodeId) -> bool {
        !self.old.contains(node)
    }

    pub(super) fn record_release(
        &mut self,
        node: NodeId,
        release: Release,
        at: Instant,
        settings: &Settings,
    ) {
        if release >= FIRST_RELEASE_WITH_DATAGRAMS {
            return self.confirm(node, at);
        }
        self.unconfirmed.insert(node);
        self.old.insert(node);
        if release < FIRST_RELEASE_WITH_CODES && self.exchange.report(node).is_none() {
            // Such a peer sends no list of problems to wait for.
            self.exchange.set_report(node, Some(NodeReport::default()));
        }
        self.apply_texts(node, settings);
    }

    /// Records that a peer sends datagrams.
    pub(super) fn confirm(&mut self, node: NodeId, at: Instant) {
        self.unconfirmed.remove(node);
        self.old.remove(node);
        self.texts.forget(node);
        self.expected_since.entry(node).or_insert(at);
    }

    /// Discards the report of a peer that has died or restarted. An old peer's stays, since it cannot be
    /// requested again.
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
        if is_void && !self.is_legacy(peer) {
            self.exchange.set_report(peer, None);
        }
    }

    /// Updates the report of an old peer with the texts that it has sent.
    pub(super) fn apply_texts(&mut self, node: NodeId, settings: &Settings) {
        let problems =
            self.texts.text(node, Topic::Problems).map(|text| text.lines().map(str::to_owned).collect());
        let known = self.exchange.report(node).cloned();
        let Some(mut report) = known.or_else(|| problems.is_some().then(NodeReport::default)) else { return };
        report.problems = problems.unwrap_or(report.problems);
        for (id, group) in settings.listed_groups() {
            if let Some(text) = self.texts.text(node, Topic::Group(id)) {
                report.readiness.retain(|readiness| readiness.group != group.name);
                report.readiness.extend(parse_readiness(&group.name, text.lines().map(str::to_owned)));
            }
        }
        self.exchange.set_report(node, Some(report));
    }

    /// Returns since when the watermarks of a peer have been expected, if they have not arrived.
    pub(super) fn lacks_watermarks_since(&self, node: NodeId) -> Option<Instant> {
        let is_missing = self.may_exchange(node) && !self.exchange.has_watermarks(node);
        self.expected_since.get(&node).copied().filter(|_| is_missing)
    }

    pub(super) fn is_arriving(&self, node: NodeId) -> bool {
        self.exchange.is_arriving(node)
            || self.is_legacy(node) && self.texts.is_arriving(node, Topic::Problems)
    }

    /// Returns the problem of a peer whose report is unknown.
    pub(super) fn missing(&self, node: NodeId, now: Instant, settings: &Settings) -> Option<Details> {
        let shared = settings.links.iter().filter(|link| link.reaches(node));
        let interval = shared.map(|link| link.keepalive).max().unwrap_or_default();
        let timeout = REPORT_TIMEOUT + REPORT_KEEPALIVES * interval;
        let is_due = self.expected_since.get(&node).is_some_and(|since| now.since(*since) < timeout);
        match (self.exchange.report(node), is_due, self.is_legacy(node)) {
            (Some(_), ..) => None,
            (None, true, _) => Some(Details::ReportPending {}),
            (None, false, false) => Some(Details::ReportMissing {}),
            (None, false, true) => Some(Details::ReportUnavailable {}),
        }
    }
}
