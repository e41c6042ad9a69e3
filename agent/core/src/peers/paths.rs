//! Infers from heartbeats whether this node's own port on a link works.
//!
//! A *path* joins two nodes on one link. Trouble on all of this node's paths may also be trouble of the whole
//! network, so it counts only while a path between two other nodes is fine. Nodes learn that from *link reports*,
//! which are sent only while a link has a fault. A path that has never worked is no evidence.
//!
//! | verdict | all paths of this node | a path between two other nodes |
//! |---|---|---|
//! | cut off | are silent in at least one direction | works |
//! | lossy | have far more gaps than the other path | is measured in both directions |

use core::time::Duration;

use agent_common::ids::MAX_LINKS;
use agent_common::{LinkId, LinkReport, LinkSet, NodeId, NodeSet, Reception};

use crate::base::config::Timing;
use crate::base::{Instant, Reachability, Settings};

use super::Peer;

/// The gaps in one direction from which a link is reported.
const REPORTED_GAPS: u8 = 4;
/// A path is lossy if its gaps in both directions exceed twice those of the reference by this many. Against a
/// clean reference, that is 12.5 % loss each way, or 25 % one way. Equal loss everywhere practically never gets
/// there, whatever its rate.
const LOSSY_GAPS: u8 = 16;
/// The time for which loss must last, because a short keepalive fills the window within a single burst.
const LOSS_TIME: Duration = Duration::from_secs(3);
/// The keepalives for which loss alone may make all paths late.
const LOSS_BURST: u32 = 8;
/// The heartbeats that may arrive by chance after loss has begun. At 30 % loss, so many do once in 300 times.
const HEARTBEATS_BEFORE_GAP: u32 = 16;
/// The time without a working path after which gratuitous ARP may have been lost despite its repetitions.
const SILENT_TIME: Duration = Duration::from_secs(1);
/// The number of heartbeats that still report a link after its fault, so that the peers learn of the recovery.
const FINAL_REPORTS: u8 = 8;

/// The known state of this node's port on one link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Verdict {
    /// The time of the last contact, if the node is cut off.
    cut_off_since: Option<Instant>,
    /// True if there is evidence for that, even if it has not lasted yet.
    is_suspect: bool,
    /// True if this process has just started, and receives no peer here.
    is_unsettled: bool,
    /// True if no peer is received here. The gateway's evidence depends on that.
    is_deaf: bool,
    /// True if no path has worked for a deadtime, and none between other nodes does either.
    is_shared: bool,
    /// True if no path has worked for [`SILENT_TIME`].
    is_silent: bool,
    /// When the loss began, once it has lasted.
    lossy_since: Option<Instant>,
    /// While there is evidence: the live peers that do not report the link.
    not_reporting: NodeSet,
    /// While the node is cut off: the peers that still receive another one, or are received by one.
    connected: NodeSet,
}

#[derive(Clone, Copy, Debug, Default)]
struct Port {
    /// The time since which no path has worked, and the time at which the evidence will have lasted.
    isolated_since: Option<Instant>,
    cut_off_at: Option<Instant>,
    /// True if it has lasted, and no path has worked since.
    was_cut_off: bool,
    /// The time since which all working paths have had gaps, and since which these are significant.
    gaps_since: Option<Instant>,
    losing_since: Option<Instant>,
    reports_left: u8,
    verdict: Verdict,
}

/// This node's ports, by link id.
#[derive(Clone, Debug)]
pub(crate) struct Paths {
    ports: [Port; MAX_LINKS],
    /// False while no link has a fault, so that a steady state costs nothing.
    pub(crate) is_active: bool,
    /// The time until which silence is no evidence, because a restart of this agent may have caused it.
    pub(crate) resumes_until: Instant,
    /// True while only the backoff keeps this node's leases alive. It asked for that time to ride out a gap, and no
    /// voter would receive a release.
    pub(crate) is_bridging: bool,
    /// The time by which this process has found a port that was dead from the start.
    settles_at: Instant,
}

/// The paths of one link.
struct LinkPaths<'a> {
    link: LinkId,
    me: NodeId,
    peers: &'a [Peer],
    now: Instant,
}

impl Paths {
    pub(crate) fn new(timing: Timing, now: Instant) -> Self {
        Self {
            ports: [Port::default(); MAX_LINKS],
            is_active: true,
            resumes_until: Instant::ZERO,
            is_bridging: false,
            settles_at: now.after(timing.initdead).after(timing.deadtime),
        }
    }

    /// Returns whether the latest sample of `peer` may be evidence.
    pub(crate) fn is_affected_by(peer: &Peer, now: Instant) -> bool {
        peer.has_link_fault || now < peer.link_report_until
    }

    /// Updates the verdicts, and returns whether one has changed. Each round calls this, so at least one per
    /// keepalive.
    pub(crate) fn evaluate(&mut self, peers: &[Peer], settings: &Settings, now: Instant) -> bool {
        let mut has_changed = false;
        self.is_active = peers.iter().any(|peer| Self::is_affected_by(peer, now));
        for (port, link) in self
            .ports
            .iter_mut()
            .zip(LinkId::all())
            .take(settings.links.len())
        {
            let me = settings.me;
            let before = port.verdict;
            let paths = LinkPaths { link, me, peers, now };
            port.update(&paths, settings, now < self.resumes_until, self.is_bridging);
            port.verdict.is_unsettled = now < self.settles_at && port.verdict.is_deaf;
            has_changed |= port.verdict != before;
            self.is_active |= port.reports_left != 0 || port.verdict.is_unsettled;
        }
        has_changed
    }

    /// Writes the link report of the next heartbeat to `report`, which is empty.
    pub(crate) fn report(&mut self, peers: &[Peer], report: &mut LinkReport) {
        for (port, link) in self.ports.iter_mut().zip(LinkId::all()) {
            if port.reports_left != 0 {
                port.reports_left -= 1;
                report.insert(link, peers.iter().map(|peer| (peer.id(), peer.reception(link))));
            }
        }
    }

    /// Returns whether a group's clients reach this node through `links`. There is no verdict while a live
    /// `eligible` peer sends no report, since that peer may be no better off.
    pub(crate) fn reachability(&self, links: LinkSet, eligible: NodeSet) -> Reachability {
        let mut found = Reachability::default();
        if !self.is_active {
            return found;
        }
        let mut cut_off = 0;
        let verdicts = links
            .iter()
            .filter_map(|link| Some(self.ports.get(link.index())?.verdict));
        for verdict in verdicts {
            found.is_unsettled |= verdict.is_unsettled;
            found.is_shared |= verdict.is_shared;
            found.is_silent |= verdict.is_silent;
            if !(verdict.not_reporting & eligible).is_empty() {
                continue;
            }
            found.is_suspect |= verdict.is_suspect;
            found.lossy_since = found.lossy_since.max(verdict.lossy_since);
            found.cut_off_since = found.cut_off_since.max(verdict.cut_off_since);
            found.connected = found.connected | verdict.connected & eligible;
            cut_off += usize::from(verdict.cut_off_since.is_some());
        }
        found.is_unreachable = cut_off != 0 && cut_off == links.len();
        found
    }
}

impl Port {
    fn update(&mut self, paths: &LinkPaths<'_>, settings: &Settings, is_resuming: bool, is_bridging: bool) {
        let now = paths.now;
        if paths.must_be_reported() {
            self.reports_left = FINAL_REPORTS;
        }
        let connected = self.track_isolation(paths, is_resuming);
        let with_evidence = self
            .isolated_since
            .filter(|_| !connected.is_empty() && !is_bridging);
        let delay = settings.timing.deadtime / 2;
        self.cut_off_at = with_evidence.map(|_| self.cut_off_at.unwrap_or(now.after(delay)));
        self.track_loss(paths, settings.timing.keepalive);

        let is_cut_off = self.cut_off_at.is_some_and(|at| at <= now);
        self.was_cut_off = is_cut_off || self.was_cut_off && self.isolated_since.is_some();
        let has_evidence = with_evidence.is_some() || self.losing_since.is_some();
        self.verdict = Verdict {
            cut_off_since: with_evidence
                .filter(|_| is_cut_off)
                .map(|since| since.before(settings.timing.warntime)),
            // The fault outlasts its evidence, which needs a third node.
            is_suspect: has_evidence || self.was_cut_off,
            is_unsettled: false,
            is_deaf: !paths.receives_any(),
            is_shared: paths.peers.len() > 1
                && connected.is_empty()
                && self.is_isolated_for(settings.timing.deadtime, now),
            is_silent: self.is_isolated_for(SILENT_TIME, now),
            lossy_since: self.lossy_since(settings.timing.keepalive, now),
            not_reporting: if has_evidence {
                paths.not_reporting()
            } else {
                NodeSet::EMPTY
            },
            connected: if is_cut_off { connected } else { NodeSet::EMPTY },
        };
    }

    /// Returns the peers that still reach each other while this node reaches none.
    fn track_isolation(&mut self, paths: &LinkPaths<'_>, is_resuming: bool) -> NodeSet {
        if is_resuming || !paths.is_isolated() {
            self.isolated_since = None;
            return NodeSet::EMPTY;
        }
        self.isolated_since.get_or_insert(paths.now);
        paths.connected()
    }

    /// Estimates when the loss began, once it has lasted.
    fn lossy_since(&self, keepalive: Duration, now: Instant) -> Option<Instant> {
        let since = self.losing_since.filter(|since| since.after(LOSS_TIME) <= now)?;
        // Older gaps had left the window, even if half of the heartbeats were lost.
        let window = keepalive * 2 * u32::from(Reception::WINDOW);
        let first_gap = self.gaps_since.unwrap_or(since).max(since.before(window));
        Some(first_gap.before(keepalive * HEARTBEATS_BEFORE_GAP))
    }

    fn is_isolated_for(&self, span: Duration, now: Instant) -> bool {
        self.isolated_since.is_some_and(|since| since.after(span) <= now)
    }

    fn track_loss(&mut self, paths: &LinkPaths<'_>, keepalive: Duration) {
        let now = paths.now;
        // Late paths have no count of gaps. That does not show that the loss has ended.
        if self
            .isolated_since
            .is_some_and(|since| now < since.after(keepalive * LOSS_BURST))
        {
            return;
        }
        let has_gaps = paths.fewest_gaps().is_some_and(|gaps| gaps != 0);
        self.gaps_since = has_gaps.then(|| self.gaps_since.unwrap_or(now));
        let is_losing = paths.is_losing(self.losing_since.is_some());
        self.losing_since = is_losing.then(|| self.losing_since.unwrap_or(now));
    }
}

impl LinkPaths<'_> {
    fn receives_any(&self) -> bool {
        self.peers
            .iter()
            .any(|peer| peer.reception(self.link).is_receiving())
    }

    fn is_reporting(&self, peer: &Peer) -> bool {
        peer.is_alive() && self.now < peer.link_report_until && peer.link_report.links().contains(self.link)
    }

    fn not_reporting(&self) -> NodeSet {
        let live = self.peers.iter().filter(|peer| peer.is_alive());
        live.filter(|peer| !self.is_reporting(peer))
            .map(Peer::id)
            .collect()
    }

    /// Returns how `peer` receives `node`, as far as it has reported.
    fn reported(&self, peer: &Peer, node: NodeId) -> Reception {
        if self.is_reporting(peer) {
            peer.link_report.get(self.link, node)
        } else {
            Reception::Unknown
        }
    }

    /// Returns both directions of the path to `peer`.
    fn directions(&self, peer: &Peer) -> [Reception; 2] {
        [peer.reception(self.link), self.reported(peer, self.me)]
    }

    /// Returns whether a path to a live peer has a fault. A dead peer has no use for a report.
    fn must_be_reported(&self) -> bool {
        let is_bad =
            |reception: Reception| reception == Reception::Silent || reception.gaps() >= Some(REPORTED_GAPS);
        let mut live = self.peers.iter().filter(|peer| peer.is_alive());
        live.any(|peer| self.directions(peer).into_iter().any(is_bad))
    }

    /// Returns whether a path has failed, and none works.
    fn is_isolated(&self) -> bool {
        let mut has_failed = false;
        for peer in self.peers {
            let [inbound, outbound] = self.directions(peer);
            let is_deaf =
                outbound == Reception::Silent || peer.is_alive() && peer.considers_dead.contains(self.me);
            if inbound.is_receiving() && !is_deaf {
                return false;
            }
            has_failed |= inbound == Reception::Silent || outbound == Reception::Silent;
        }
        has_failed
    }

    /// Returns the ends of the working paths between other nodes.
    fn connected(&self) -> NodeSet {
        let mut nodes = NodeSet::EMPTY;
        for peer in self.peers.iter().filter(|peer| self.is_reporting(peer)) {
            let mut received = peer.link_report.select(self.link, Reception::is_receiving);
            received.remove(self.me);
            if !received.is_empty() {
                nodes = nodes | received;
                nodes.insert(peer.id());
            }
        }
        nodes
    }

    /// Returns the gaps of this node's best working path.
    fn fewest_gaps(&self) -> Option<u8> {
        let working = self
            .peers
            .iter()
            .filter(|peer| peer.reception(self.link).is_receiving());
        let totals = working.map(|peer| {
            self.directions(peer)
                .into_iter()
                .filter_map(Reception::gaps)
                .sum::<u8>()
        });
        totals.min()
    }

    /// Returns whether even this node's best path loses far more than the best one between other nodes. Half the
    /// margin is enough if it `was_losing`.
    fn is_losing(&self, was_losing: bool) -> bool {
        let margin = if was_losing { LOSSY_GAPS / 2 } else { LOSSY_GAPS };
        let Some(excess) = self.fewest_gaps().and_then(|gaps| gaps.checked_sub(margin)) else {
            return false;
        };
        self.reference_gaps().is_some_and(|gaps| gaps <= excess / 2)
    }

    /// Returns the gaps of the best path between other nodes.
    fn reference_gaps(&self) -> Option<u8> {
        let pairs = self
            .peers
            .iter()
            .flat_map(|one| self.peers.iter().map(move |other| (one, other)));
        let gaps = |from: &Peer, to: &Peer| self.reported(to, from.id()).gaps();
        pairs
            .filter_map(|(one, other)| Some(gaps(one, other)? + gaps(other, one)?))
            .min()
    }
}
