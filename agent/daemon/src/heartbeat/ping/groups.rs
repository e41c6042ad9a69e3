//! Schedules the echo requests, and tracks which ping groups are reachable. Does no IO; time is an argument.
//!
//! ```text
//!              a reply                       a reply, and another to a request sent after it
//!  Unknown ─────────────▶ Up ◀──────────────────────────────────────────┐
//!     │                    │ no reply for deadtime                      │
//!     └────────────────────┴──────────────────────────────────────▶ Dead
//! ```
//! The deadtime runs from the first unanswered request, not from the last reply. So a thread that was stalled, and
//! sent nothing, declares no target dead.

use std::time::Duration;

use agent_api::states::PingState;
use agent_config::settings::PingSettings;
use agent_core::Instant;

use crate::channels::pings::{PingGroupView, PingTargetView, PingView};

/// Maximum number of outstanding requests per target. Replies to older ones are ignored.
const OUTSTANDING_MAX: usize = 64;

pub struct PingGroups {
    groups: Vec<PingGroup>,
    changes: Vec<GroupChange>,
    ignored: u64,
}

/// Identifies a target by the index of its group and its index in the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TargetId {
    pub group: usize,
    pub target: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupChange {
    pub at: Instant,
    pub group: usize,
    pub from: PingState,
    pub to: PingState,
}

struct PingGroup {
    interval: Duration,
    deadtime: Duration,
    state: PingState,
    last_reply: Option<Instant>,
    /// Send time of the first request since the last reply.
    unanswered: Option<Instant>,
    /// While the group is dead: the time of the first reply.
    recovering_since: Option<Instant>,
    targets: Vec<Target>,
}

struct Target {
    due: Instant,
    next: u64,
    /// Send time of each outstanding request, indexed by sequence number modulo the length.
    sent_at: [Option<Instant>; OUTSTANDING_MAX],
    unanswered: Option<Instant>,
    view: PingTargetView,
}

impl Target {
    fn new(due: Instant) -> Self {
        Self {
            due,
            next: 0,
            sent_at: [None; OUTSTANDING_MAX],
            unanswered: None,
            view: PingTargetView::default(),
        }
    }
}

impl PingGroup {
    /// Creates a group whose first requests are spread over its interval.
    fn new(ping: &PingSettings, now: Instant) -> Self {
        let count = u32::try_from(ping.targets.len()).unwrap_or(u32::MAX).max(1);
        Self {
            interval: ping.interval,
            deadtime: ping.deadtime,
            state: PingState::Unknown,
            last_reply: None,
            unanswered: None,
            recovering_since: None,
            targets: (0..count).map(|index| Target::new(now.after(ping.interval / count * index))).collect(),
        }
    }

    fn view(&self) -> PingGroupView {
        PingGroupView {
            state: self.state,
            last_reply: self.last_reply,
            targets: self.targets.iter().map(|target| target.view.clone()).collect(),
        }
    }

    /// Returns the time of the next request or timeout.
    fn due_at(&self) -> Option<Instant> {
        let requests = self.targets.iter().map(|target| target.due);
        let timeouts =
            self.targets.iter().filter_map(|target| self.timeout_at(target.view.state, target.unanswered));
        requests.chain(timeouts).chain(self.timeout_at(self.state, self.unanswered)).min()
    }

    /// Returns when the group or a target in this `state` must be declared dead.
    fn timeout_at(&self, state: PingState, unanswered: Option<Instant>) -> Option<Instant> {
        match state {
            PingState::Unknown | PingState::Up => unanswered.map(|since| since.after(self.deadtime)),
            PingState::Dead => None,
        }
    }
}

impl PingGroups {
    pub fn new(pings: &[PingSettings], now: Instant) -> Self {
        let groups = pings.iter().map(|ping| PingGroup::new(ping, now)).collect();
        Self { groups, changes: Vec::new(), ignored: 0 }
    }

    pub fn due(&self, now: Instant) -> Option<TargetId> {
        self.groups.iter().enumerate().find_map(|(group, entry)| {
            let target = entry.targets.iter().position(|target| target.due <= now)?;
            Some(TargetId { group, target })
        })
    }

    /// Returns whether the target has replied since the last request.
    pub fn was_answered(&self, id: TargetId) -> bool {
        let target = self.groups.get(id.group).and_then(|group| group.targets.get(id.target));
        target.is_some_and(|target| target.view.state == PingState::Up && target.unanswered.is_none())
    }

    /// Records that a request is sent to the target now, and returns its sequence number. After a stall the
    /// schedule continues from now, without a burst.
    pub fn start_request(&mut self, id: TargetId, now: Instant) -> u64 {
        let Some(group) = self.groups.get_mut(id.group) else { return 0 };
        let Some(target) = group.targets.get_mut(id.target) else { return 0 };
        let sequence = target.next;
        target.next += 1;
        if let Some(slot) = target.sent_at.get_mut(slot(sequence)) {
            *slot = Some(now);
        }
        let next = target.due.after(group.interval);
        target.due = if next <= now { now.after(group.interval) } else { next };
        target.unanswered.get_or_insert(now);
        group.unanswered.get_or_insert(now);
        sequence
    }

    /// Records whether sending the request succeeded.
    pub fn sent(&mut self, id: TargetId, is_sent: bool) {
        let target = self.groups.get_mut(id.group).and_then(|group| group.targets.get_mut(id.target));
        if let Some(PingTargetView { sent, failed, .. }) = target.map(|target| &mut target.view) {
            *if is_sent { sent } else { failed } += 1;
        }
    }

    pub const fn ignore(&mut self) {
        self.ignored += 1;
    }

    /// Records a reply. Returns the send time of its request, or `None` if the reply is unexpected or late.
    pub fn record_reply(&mut self, id: TargetId, sequence: u64, now: Instant) -> Option<Instant> {
        let group = self.groups.get_mut(id.group)?;
        let target = group.targets.get_mut(id.target)?;
        let is_recent = sequence < target.next && target.next - sequence <= OUTSTANDING_MAX as u64;
        let sent_at = target.sent_at.get_mut(slot(sequence)).filter(|_| is_recent)?.take()?;
        let rtt = now.since(sent_at);
        if rtt > group.deadtime {
            return None;
        }
        target.unanswered = None;
        target.view.state = PingState::Up;
        target.view.rtt = Some(rtt);
        target.view.received += 1;
        group.last_reply = Some(now);
        group.unanswered = None;
        let from = group.state;
        match from {
            PingState::Up => {}
            PingState::Unknown => group.state = PingState::Up,
            PingState::Dead => match group.recovering_since {
                Some(first) if sent_at > first => {
                    group.state = PingState::Up;
                    group.recovering_since = None;
                }
                Some(_) => {}
                None => group.recovering_since = Some(now),
            },
        }
        if group.state != from {
            self.changes.push(GroupChange { at: now, group: id.group, from, to: group.state });
        }
        Some(sent_at)
    }

    /// Declares dead the targets and groups that have not replied for the deadtime. All replies that arrived
    /// before `now` must have been recorded.
    pub fn check_timeouts(&mut self, now: Instant) {
        for (index, group) in self.groups.iter_mut().enumerate() {
            let deadtime = group.deadtime;
            let has_timed_out =
                |since: Option<Instant>| since.is_some_and(|since| since.after(deadtime) <= now);
            for target in group.targets.iter_mut().filter(|target| has_timed_out(target.unanswered)) {
                target.view.state = PingState::Dead;
            }
            if has_timed_out(group.recovering_since) {
                group.recovering_since = None;
            }
            if group.state != PingState::Dead && has_timed_out(group.unanswered) {
                let from = group.state;
                group.state = PingState::Dead;
                self.changes.push(GroupChange { at: now, group: index, from, to: PingState::Dead });
            }
        }
    }

    pub fn take_changes(&mut self) -> impl Iterator<Item = GroupChange> {
        self.changes.drain(..)
    }

    /// Returns the number of reachable groups, or `None` until all states are known.
    pub fn score(&self) -> Option<u8> {
        let count = |state| self.groups.iter().filter(|group| group.state == state).count();
        (count(PingState::Unknown) == 0).then(|| u8::try_from(count(PingState::Up)).unwrap_or(u8::MAX))
    }

    pub fn view(&self) -> PingView {
        PingView { groups: self.groups.iter().map(PingGroup::view).collect(), ignored: self.ignored }
    }

    /// Returns the time of the next request or timeout.
    pub fn due_at(&self) -> Instant {
        self.groups.iter().filter_map(PingGroup::due_at).min().unwrap_or(Instant::NEVER)
    }
}

const fn slot(sequence: u64) -> usize {
    (sequence % OUTSTANDING_MAX as u64) as usize
}

#[cfg(test)]
#[path = "groups_tests.rs"]
mod tests;
