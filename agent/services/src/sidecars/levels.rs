//! Makes `group` and `role` events level-triggered: compares what a hook has last received with the group's
//! true state, and decides which event closes the gap. There is no IO here, and time is an argument.
//!
//! The agent sends `group` events, and on a faster path each group's *level*, its present state. Events pass
//! unchanged while they continue what the hook knows. A level corrects the hook only once the events have had
//! time to arrive. If the agent stops renewing the level of an active group, the group counts as stopped.

use std::time::Duration;

use agent_api::executor::protocol::GroupLevel;
use agent_core::{GroupState, Instant};
use serde::{Deserialize, Serialize};

/// The time for which a state must last before it is trusted: events may still be in transit, a new agent may
/// not have noticed a fault yet, and an agent whose level has expired may be about to renew it.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// This node's role for a group, in `role` events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Role {
    Holder,
    Standby,
    Fault,
    /// The agent has stopped cleanly, or the node is no longer eligible.
    Stopped,
    /// The holder's agent is dead or hung.
    Lost,
    #[default]
    #[serde(other)]
    Unknown,
}

/// The fields of a `group` event.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(super) struct GroupChange {
    #[serde(rename = "t_ns")]
    pub(super) at: Instant,
    pub(super) from: GroupState,
    pub(super) to: GroupState,
    #[serde(rename = "owner")]
    pub(super) holder: Option<String>,
    pub(super) epoch: u64,
}

impl GroupChange {
    /// Returns whether the only news is that no holder is known.
    pub(super) fn is_only_holder_loss(&self) -> bool {
        self.from == self.to && self.holder.is_none()
    }
}

/// The end of a group's activity here, as far as it follows from time alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expiry {
    At(Instant),
    /// The time has passed. The wait counts from when that was noticed, because it may be this process that
    /// was stalled.
    Overdue {
        until: Instant,
    },
    Expired,
}

/// The executor's view of a group's true state.
#[derive(Clone, Debug)]
pub(super) struct ObservedGroup {
    /// `None` until the present agent has sent one, and once that of an active group has expired.
    level: Option<GroupLevel>,
    expiry: Expiry,
    /// The time for which the next executor must wait for an agent. `None` for ever.
    pub(super) valid_for: Option<Duration>,
    /// Set if the present agent has had the group active. Otherwise it may still resume it.
    was_active: bool,
    /// The time by which the events that led to the level have arrived.
    settled_at: Instant,
    /// The time by which the present agent has noticed the existing faults.
    faults_known_at: Instant,
    /// The time by which a holder that has recovered knows whether another node has taken the group.
    confirmed_at: Instant,
}

const fn is_active(state: GroupState) -> bool {
    match state {
        GroupState::Starting | GroupState::Serving | GroupState::Stopping => true,
        GroupState::Stopped | GroupState::Failed => false,
    }
}

fn end(start: Instant, valid_for: Option<Duration>) -> Instant {
    valid_for.map_or(Instant::NEVER, |span| start.after(span))
}

impl ObservedGroup {
    pub(super) fn new(valid_for: Option<Duration>, now: Instant) -> Self {
        Self {
            level: None,
            expiry: Expiry::At(end(now, valid_for)),
            valid_for,
            was_active: false,
            settled_at: Instant::ZERO,
            faults_known_at: Instant::ZERO,
            confirmed_at: Instant::ZERO,
        }
    }

    /// Discards the previous agent's level. Its expiry stays in force.
    pub(super) fn agent_connected(&mut self) {
        self.level = None;
        self.was_active = false;
    }

    pub(super) fn observe(&mut self, level: GroupLevel, now: Instant) {
        let expires_at = end(level.at, level.valid_for);
        // An agent that keeps crashing before it resumes the group must not postpone the stop.
        if self.expiry == Expiry::At(Instant::NEVER) || is_active(level.state) && expires_at > now {
            self.expiry = Expiry::At(expires_at);
            self.valid_for = level.valid_for;
        }
        let settled_at = now.after(SETTLE_TIME);
        match &self.level {
            None => self.faults_known_at = settled_at,
            Some(old) if old.is_down && is_active(old.state) => self.confirmed_at = settled_at,
            Some(_) => {}
        }
        if self.level.as_ref().is_none_or(|old| (old.state, &old.holder) != (level.state, &level.holder)) {
            self.settled_at = settled_at;
        }
        self.was_active |= is_active(level.state);
        self.level = Some(level);
    }

    /// Advances the timers, and returns the next one.
    pub(super) fn advance(&mut self, now: Instant) -> Instant {
        self.expiry = match self.expiry {
            Expiry::At(at) if now >= at => Expiry::Overdue { until: now.after(SETTLE_TIME) },
            Expiry::Overdue { until } if now >= until => Expiry::Expired,
            Expiry::At(_) | Expiry::Overdue { .. } | Expiry::Expired => self.expiry,
        };
        let expires_at = match self.expiry {
            Expiry::At(until) | Expiry::Overdue { until } => until,
            Expiry::Expired => {
                self.level.take_if(|level| is_active(level.state));
                Instant::NEVER
            }
        };
        let timers = [self.settled_at, self.faults_known_at, self.confirmed_at];
        timers.into_iter().filter(|at| *at > now).fold(expires_at, Instant::min)
    }

    /// Records an event that has overtaken its level, so that an old expiry does not undo it.
    pub(super) fn observe_event(&mut self, change: &GroupChange, now: Instant) {
        let has_started =
            change.from != change.to && matches!(change.to, GroupState::Starting | GroupState::Serving);
        let expires_at = match self.expiry {
            Expiry::At(at) => at,
            Expiry::Overdue { .. } | Expiry::Expired => Instant::ZERO,
        };
        if has_started && expires_at <= now {
            self.expiry = Expiry::At(end(change.at, self.valid_for));
        }
    }

    /// Returns whether a new agent may yet resume the group that its predecessor served.
    fn may_resume(&self, level: &GroupLevel) -> bool {
        let is_free = level.state == GroupState::Stopped && (level.holder.is_none() || level.is_held);
        is_free && level.is_member && !self.was_active && self.expiry != Expiry::Expired
    }

    /// Returns the role that follows `last`. `checks_pass` is the result of the `require` checks, once they
    /// have one.
    pub(super) fn next_role(&self, last: Role, checks_pass: Option<bool>, now: Instant) -> Role {
        let Some(level) = &self.level else {
            return if last == Role::Holder && self.expiry == Expiry::Expired { Role::Lost } else { last };
        };
        if !level.is_member {
            return if last == Role::Unknown || is_active(level.state) { last } else { Role::Stopped };
        }
        if level.is_down || checks_pass == Some(false) {
            return Role::Fault;
        }
        let serves = level.state == GroupState::Serving && level.is_held && now >= self.confirmed_at;
        let is_held_elsewhere = level.holder.is_some() && !level.is_held;
        match last {
            Role::Holder if is_held_elsewhere => Role::Standby,
            Role::Holder if is_active(level.state) || self.may_resume(level) => Role::Holder,
            Role::Unknown | Role::Standby if serves => Role::Holder,
            Role::Holder | Role::Standby => Role::Standby,
            Role::Fault if now < self.faults_known_at => Role::Fault,
            Role::Unknown | Role::Fault | Role::Stopped | Role::Lost => {
                checks_pass.map_or(last, |_| Role::Standby)
            }
        }
    }
}

/// The source of what a hook has received, and the time up to which it reflects the agent's events.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Source {
    #[default]
    PreviousExecutor,
    /// The hook is new, and was not run for the state that the group already had.
    Assumed(Instant),
    Event(Instant),
    Level(Instant),
}

/// The state of a group that a hook has last received.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Received {
    state: Option<GroupState>,
    holder: Option<String>,
    pub(super) role: Role,
    #[serde(skip)]
    source: Source,
}

impl Received {
    /// Takes the group's level as the starting point of a new hook. Returns whether it did.
    pub(super) fn initialize(&mut self, group: &ObservedGroup) -> bool {
        let (None, Some(level)) = (self.state, &group.level) else { return false };
        self.set(level.state, level.holder.clone(), Source::Assumed(level.at));
        true
    }

    /// Records an event of the agent. Returns its `from` for this hook, or `None` if the hook must not run.
    pub(super) fn accept(&mut self, change: &GroupChange) -> Option<GroupState> {
        let from = match (self.state, self.source) {
            (None, _) => change.from,
            (Some(_), Source::Assumed(at)) if change.at <= at => change.from,
            (Some(_), Source::Level(at)) if change.at <= at => return None,
            (Some(last), _) => {
                let is_repeat = last == change.to && self.holder == change.holder;
                // After a gap, the hook waits for the outcome. A hung agent that wakes up still reports
                // `serving` at first, and a new one that resumes the group reports `starting`.
                let has_started = change.to == GroupState::Serving && change.from != change.to;
                let is_outcome = has_started || !is_active(change.to);
                let continues = change.from == last;
                (!is_repeat && (continues || is_outcome)).then_some(last)?
            }
        };
        self.set(change.to, change.holder.clone(), Source::Event(change.at));
        Some(from)
    }

    /// Records and returns the event that the hook has missed, if there is one.
    pub(super) fn reconcile(&mut self, group: &ObservedGroup, now: Instant) -> Option<GroupChange> {
        let from = self.state?;
        let known_at = match self.source {
            Source::PreviousExecutor => Instant::ZERO,
            Source::Assumed(at) | Source::Event(at) | Source::Level(at) => at,
        };
        let Some(level) =
            group.level.as_ref().filter(|level| level.at >= known_at && now >= group.settled_at)
        else {
            if !is_active(from) || group.expiry != Expiry::Expired {
                return None;
            }
            self.set(GroupState::Stopped, None, Source::Level(known_at));
            return Some(GroupChange { at: now, from, to: GroupState::Stopped, holder: None, epoch: 0 });
        };
        // A restarted agent knows no holder at first.
        let differs = level.state != from || level.holder.is_some() && level.holder != self.holder;
        let lacks_lease = level.state == GroupState::Serving && !level.is_held;
        if !differs || lacks_lease || group.may_resume(level) {
            return None;
        }
        self.set(level.state, level.holder.clone(), Source::Level(level.at));
        Some(GroupChange { at: now, from, to: level.state, holder: level.holder.clone(), epoch: level.epoch })
    }

    fn set(&mut self, state: GroupState, holder: Option<String>, source: Source) {
        *self = Self { state: Some(state), holder, source, role: self.role };
    }
}

#[cfg(test)]
#[path = "levels_tests.rs"]
mod tests;
