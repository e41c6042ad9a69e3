//! Records each group's transitions (failovers and switchovers) and their causes, for `xbeat why`.
//!
//! ```text
//! alpha holds the group
//!   │   ▲
//!   ▼   └─ alpha's lease continues: no transition
//! no holder ──── for UNSERVED_REPORT_DELAY ─────────────────────▶ published as unserved
//!   │
//!   ▼
//! beta holds it ── the cause is known, or CAUSE_TIMEOUT expires ─▶ published with its cause ─┐
//!                                                                     ▲                      │
//!                                                                     └──── a better cause ──┘
//! ```
//!
//! There are three sources for the cause, in order of precedence:
//!
//! 1. The previous holder. If it was partitioned, it reports the cause once it is reachable again.
//! 2. The new holder, if an operator ran `xbeat takeover` there, or if the previous holder was fenced.
//! 3. This node's own observations (`evidence`, `bgp`).
//!
//! `holders` implements the diagram, `causes` determines causes, `outages` measures downtime, `cascades` merges
//! repeated failures to start, and `restore` reloads the history from the event log.

mod bgp;
mod cascades;
mod causes;
mod evidence;
mod holders;
mod outages;
mod restore;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use agent_api::event::EventKind;
use agent_api::request::Request;
use agent_api::states::Word::Known;
use agent_api::transitions::{CauseDetails, GroupTransition};
use agent_common::{Cause, Explanation};
use agent_config::settings::Settings;
use agent_core::{Change, Instant, PeerState, Snapshot, Transition};

use crate::channels::thread_events::{InterfaceView, ThreadEvent};
use crate::control::transitions::evidence::Evidence;
use crate::control::transitions::outages::Outage;

pub(super) use restore::Boot;

/// Maximum number of transitions kept per group.
const HISTORY_MAX: usize = 16;
/// Time to wait for a peer to report the cause before a transition is published without one.
const CAUSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Time without a holder after which a group is published as unserved.
const UNSERVED_REPORT_DELAY: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct TransitionHistory {
    groups: BTreeMap<String, GroupHistory>,
    evidence: Evidence,
    /// The latest cause that each node has reported, keyed by group name and node name.
    cause_reports: BTreeMap<(String, String), CauseReport>,
    /// Causes that have yet to be sent to the peers.
    unsent: VecDeque<Explanation>,
    counts: BTreeMap<(String, Cause), u64>,
    outages: BTreeMap<String, OutageTotals>,
    pending_outages: Vec<Outage>,
    unpublished_outages: Vec<(Instant, EventKind)>,
    /// The cause of this node's last lease loss per group, kept until the group is served again.
    loss_causes: BTreeMap<String, CauseDetails>,
}

/// The number and total duration of a group's outages since this process started.
#[derive(Clone, Copy, Debug, Default)]
pub struct OutageTotals {
    pub count: u64,
    pub duration: Duration,
}

/// The node state that is needed to interpret a message from another thread.
pub struct NodeContext<'a> {
    pub settings: &'a Settings,
    pub interfaces: &'a [InterfaceView],
    pub snapshot: &'a Snapshot,
}

/// The current holder of a group, and its past transitions.
#[derive(Debug, Default)]
struct GroupHistory {
    holder: Option<Holder>,
    /// Time at which this node first saw `holder` holding the group.
    since: Instant,
    /// Set while `holder` comes from the event log, and has not been confirmed by this process.
    is_restored: bool,
    /// Oldest first.
    records: VecDeque<Record>,
}

/// The node that holds a group, and the epoch of its lease.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Holder {
    node: String,
    epoch: u64,
}

/// A transition as `xbeat why` shows it, with its bookkeeping state.
#[derive(Debug)]
struct Record {
    transition: GroupTransition,
    /// The structured cause; `None` if only its text is known, as after a restart.
    details: Option<CauseDetails>,
    /// Time at which the transition is to be published; `None` if the published version is current.
    publish_at: Option<Instant>,
    is_counted: bool,
    /// Set if the transition happened while this agent was not running. The next lease's epoch dates it.
    was_missed: bool,
    /// Time since which the previous holder had held the group.
    held_since: Instant,
    /// Time at which the group was served again.
    ended: Option<Instant>,
    /// Set if the group was only interrupted on its holder. The cause of that lease's later end does not
    /// apply to this record.
    is_interruption: bool,
}

/// The cause of a transition, as reported by one node.
#[derive(Clone, Debug)]
struct CauseReport {
    /// Epoch of the lease that the report refers to.
    epoch: u64,
    details: CauseDetails,
    /// Time until which the node served clients, if it has reported that.
    served_until: Option<Instant>,
}

impl TransitionHistory {
    /// Updates the history with a message from another thread.
    pub fn observe(&mut self, event: &ThreadEvent, context: &NodeContext<'_>) {
        self.evidence.observe(event, context.settings);
        if let ThreadEvent::Transition(Transition { at, change }) = event {
            self.handle_change(*change, *at, context);
        }
        if let ThreadEvent::Explained { at, node, explanation } = event {
            self.receive_cause(*node, explanation, *at, context.settings);
        }
    }

    fn handle_change(&mut self, change: Change, at: Instant, context: &NodeContext<'_>) {
        match change {
            Change::Group { group, holder, epoch, .. } => {
                let holder =
                    holder.map(|node| Holder { node: context.settings.node_name(node).to_owned(), epoch });
                self.update_holder(context.settings.group_name(group), holder, at, context);
            }
            Change::Lease { group, held: false, reason } => {
                let details = self.evidence.loss_cause(group, reason, at, context);
                self.report_loss_cause(group, details, at, context.settings);
            }
            Change::Peer { peer, from: PeerState::Dead, to: PeerState::Up | PeerState::Late, .. } => {
                self.handle_peer_recovery(peer, at, context.settings);
            }
            Change::Peer { peer, to: PeerState::Leaving, .. } => {
                self.handle_peer_leaving(peer, at, context.settings)
            }
            Change::Outage { group, from, to, lasted: duration } => {
                let nodes = [from, to].map(|node| context.settings.node_name(node));
                self.record_outage(context.settings.group_name(group), nodes, duration, at, context.settings);
            }
            Change::Peer { .. }
            | Change::Lease { .. }
            | Change::Late { .. }
            | Change::Restarted { .. }
            | Change::Failed { .. }
            | Change::Link { .. }
            | Change::Vanished { .. }
            | Change::SplitBrain { .. }
            | Change::Vote { .. }
            | Change::Gate { .. }
            | Change::Voters { .. }
            | Change::Duplicate { .. }
            | Change::Configuration { .. }
            | Change::Maintenance { .. }
            | Change::Reserved { .. }
            | Change::RebootLock { .. }
            | Change::Quorum { .. } => {}
        }
    }

    /// Records an operator command that was run on this node.
    pub fn record_request(&mut self, request: &Request, user: &str, at: Instant) {
        self.evidence.record_request(request, user, at);
    }

    /// Records that a drill makes `node` fail. Returns the user who started it.
    pub fn start_drill(&mut self, node: &str, until: Instant) -> String {
        self.evidence.start_drill(node, until)
    }

    /// Returns whether `node` is the target of a drill at this time.
    pub fn is_drill_target(&self, node: &str, at: Instant) -> bool {
        self.evidence.drill_user(node, at).is_some()
    }

    /// Returns the causes that the realtime thread has yet to send to the peers.
    pub fn unsent(&mut self) -> &mut VecDeque<Explanation> {
        &mut self.unsent
    }

    /// Returns when the next transition or outage is due for publication.
    pub fn next_due(&self) -> Option<Instant> {
        let records = self.groups.values().flat_map(|history| &history.records);
        records.filter_map(|record| record.publish_at).chain(self.next_outage_due()).min()
    }

    /// Returns the transitions that are due for publication. A node without quorum cannot know that a group
    /// has no holder, so it postpones those.
    pub fn take_due(&mut self, now: Instant, lacks_quorum: bool) -> Vec<GroupTransition> {
        let mut due = Vec::new();
        for record in self.groups.values_mut().flat_map(|history| &mut history.records) {
            if record.publish_at.take_if(|at| *at <= now).is_none() {
                continue;
            }
            if lacks_quorum && record.transition.to.is_none() {
                record.publish_at = Some(now.after(UNSERVED_REPORT_DELAY));
                continue;
            }
            if let Known(cause) = record.transition.cause
                && !std::mem::replace(&mut record.is_counted, true)
            {
                *self.counts.entry((record.transition.group.clone(), cause)).or_default() += 1;
            }
            due.push(record.transition.clone());
        }
        due
    }

    /// Returns the transitions of one group or of all groups, newest first.
    pub fn list(&self, group: Option<&str>) -> Vec<GroupTransition> {
        let wanted = self.groups.iter().filter(|(name, _)| group.is_none_or(|group| group == *name));
        let mut transitions: Vec<GroupTransition> =
            wanted.flat_map(|(_, history)| cascades::merge_cascades(&history.records)).collect();
        transitions.sort_by_key(|transition| std::cmp::Reverse(transition.at));
        transitions
    }

    #[cfg(test)]
    pub fn last(&self, group: &str) -> Option<&GroupTransition> {
        self.groups.get(group)?.records.back().map(|record| &record.transition)
    }

    /// Returns the number of transitions since this process started, by group and by the cause known at
    /// publication.
    pub const fn counts(&self) -> &BTreeMap<(String, Cause), u64> {
        &self.counts
    }

    pub fn outages(&self, group: &str) -> OutageTotals {
        self.outages.get(group).copied().unwrap_or_default()
    }
}
