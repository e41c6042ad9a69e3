//! Restores the history from the event log: recent transitions, each group's holder, and how the previous agent
//! exited.

use std::collections::BTreeMap;
use std::time::Duration;

use agent_api::event::{AgentEvent, Event, EventKind, wall_time};
use agent_api::history::{HISTORY_MAX, Publisher, SETTLE_TIME};
use agent_api::states::Word::Known;
use agent_api::transitions::GroupTransition;
use agent_common::Cause;
use agent_config::settings::Settings;
use agent_core::Instant;
use agent_core::reports::{self, Attributed, CauseDetails, Fact, FactKind, LeaseId, Reports};
use jiff::Timestamp;

use crate::control::events::archive::EventLine;
use crate::control::transitions::{GroupHistory, TransitionHistory};

/// An agent that stopped less than this many seconds before the boot was stopped for a reboot.
const SHUTDOWN_MAX_S: i64 = 600;
/// The event kinds that are replayed.
const KINDS: [&str; 4] =
    [r#""event":"group""#, r#""event":"moved""#, r#""event":"outage""#, r#""event":"self""#];

/// The current boot of the machine.
pub struct Boot {
    pub id: String,
    pub booted_at: Timestamp,
}

/// What the events of the previous agents say.
#[derive(Debug, Default)]
struct Log {
    groups: BTreeMap<String, GroupLog>,
    /// Set if the last agent logged no shutdown.
    is_running: bool,
    boot: Option<String>,
    ends_at: Option<Timestamp>,
}

#[derive(Debug, Default)]
struct GroupLog {
    holder: Option<LeaseId>,
    /// Oldest first, each with the time of its last event.
    transitions: Vec<(GroupTransition, Timestamp)>,
}

impl TransitionHistory {
    /// Replays the event log, which is ordered oldest first. After a `fresh_start`, without the previous
    /// process's state, this node has lost every group that it held.
    pub fn from_events(
        lines: &[EventLine],
        fresh_start: Option<&Boot>,
        started_at: Instant,
        reports: &mut Reports,
        settings: &Settings,
    ) -> Self {
        let mut log = Log::default();
        let wanted = lines.iter().filter(|line| KINDS.iter().any(|kind| line.contains(kind)));
        wanted.filter_map(|line| serde_json::from_str(line).ok()).for_each(|event| log.apply(event));
        for (_, group) in settings.listed_groups() {
            log.groups.entry(group.name.clone()).or_default();
        }
        let counts_from = log.ends_at.unwrap_or(Timestamp::MAX).min(wall_time(started_at));
        let mut history = Self::default();
        for (name, group) in &log.groups {
            let recorded =
                group.transitions.iter().map(|(transition, logged_at)| transition.to_fact(*logged_at));
            for fact in recorded.chain(group.holder.clone().map(|lease| Fact { lease, kind: FactKind::Held }))
            {
                reports.import(name, fact);
            }
            let published = group.transitions.iter().map(|(transition, _)| transition.clone()).collect();
            let publisher = Publisher::new(published, counts_from);
            history.groups.insert(name.clone(), GroupHistory { publisher, ..GroupHistory::default() });
        }
        let me = settings.node_name(settings.me);
        for (_, group) in settings.listed_groups() {
            let exit = fresh_start.and_then(|boot| log.exit(&group.name, me, boot, started_at));
            reports.observe(&group.name, exit);
        }
        history
    }
}

impl Log {
    fn apply(&mut self, Event { time, kind, .. }: Event) {
        self.ends_at = Some(time);
        if let EventKind::Group { group, holder, epoch, .. } = kind {
            self.groups.entry(group).or_default().holder = holder.map(|node| LeaseId { epoch, node });
        } else if let EventKind::Moved(transition) = kind {
            let known = &mut self.groups.entry(transition.group.clone()).or_default().transitions;
            // A transition that was published again replaces its earlier version.
            match known.iter_mut().find(|(same, _)| same.at == transition.at) {
                Some(same) => *same = (transition, time),
                None => known.push((transition, time)),
            }
            known.drain(..known.len().saturating_sub(HISTORY_MAX));
        } else if let EventKind::Outage { group, from, to, lasted_ms, accuracy } = kind {
            let lasted = Duration::from_millis(lasted_ms);
            if let Some(transition) =
                self.groups.entry(group).or_default().ended_by([&from, &to], lasted, time)
            {
                transition.outage = Some(lasted);
                transition.accuracy = accuracy;
            }
        } else if let EventKind::Agent(AgentEvent::State { to, boot }) = kind {
            match to.as_str() {
                "started" | "resumed" => {
                    self.is_running = true;
                    self.boot = boot;
                }
                "leaving" | "stopping" | "restarting" | "ended" => self.is_running = false,
                // Other values are free text, and do not change the state.
                _ => {}
            }
        }
    }

    /// Returns what the previous agent's exit means for its last lease of a group.
    fn exit(&self, group: &str, me: &str, boot: &Boot, started_at: Instant) -> Option<Fact> {
        let is_new_boot = self.boot.as_ref().is_some_and(|known| *known != boot.id);
        let cause = CauseDetails::new(match (self.is_running, is_new_boot) {
            (true, true) => Cause::Reset,
            (true, false) => Cause::Crashed,
            (false, true) => Cause::Rebooted,
            (false, false) => Cause::Stopped,
        });
        let group = self.groups.get(group)?;
        if let Some(lease) = group.holder.clone().filter(|lease| lease.node == me) {
            let gate_closed_at = (cause.cause == Cause::Crashed).then_some(started_at);
            return Some(Fact { lease, kind: FactKind::Attributed(Attributed::new(cause, gate_closed_at)) });
        }
        let (last, _) = group.transitions.last()?;
        // Negative if the clock was wrong before the boot.
        let precedes_boot = boot.booted_at.duration_since(last.at).as_secs() < SHUTDOWN_MAX_S;
        let was_stopped = last.from == me && last.cause == Known(Cause::Stopped);
        (cause.cause == Cause::Rebooted && was_stopped && precedes_boot)
            .then(|| reports::attribution(&last.lease(), cause))
    }
}

impl GroupLog {
    /// Returns the transition to which an outage belongs that has `ended`. If other nodes held the group in
    /// between without serving it, that is the last transition to `to`.
    fn ended_by(
        &mut self,
        [from, to]: [&str; 2],
        lasted: Duration,
        ended: Timestamp,
    ) -> Option<&mut GroupTransition> {
        let index =
            self.transitions.iter().rposition(|(transition, _)| transition.to.as_deref() == Some(to))?;
        let (earlier, rest) = self.transitions.split_at_mut(index);
        let (found, _) = rest.first_mut()?;
        let mut unserved = earlier.iter().rev().take_while(|(transition, _)| transition.outage.is_none());
        let is_from = found.from == from || unserved.any(|(transition, _)| transition.from == from);
        // Some transitions never get an outage, since none is measured while all agents are stopped.
        let is_recent = ended.duration_since(found.at).unsigned_abs() <= lasted + SETTLE_TIME;
        (found.outage.is_none() && is_from && is_recent).then_some(found)
    }
}
