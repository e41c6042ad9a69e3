//! What the agents before this one knew, by their events on disk: the last moves, who had each group, and how the last agent ended.

use std::collections::VecDeque;
use std::time::Duration;

use agent_api::event::{AgentEvent, Event, EventKind};
use agent_api::moves::{Grounds, Move};
use agent_api::words::Word::Known;
use agent_common::Cause;
use agent_config::settings::Settings;
use agent_core::Instant;
use jiff::Timestamp;

use crate::control::events::archive::EventLine;
use crate::control::moves::{Holder, KEPT, Moves, Record};

/// An agent that ended fewer seconds before the machine was booted was stopped for that.
const SHUTDOWN_MAX_S: i64 = 600;
/// Only these events are read.
const KINDS: [&str; 4] =
    [r#""event":"group""#, r#""event":"moved""#, r#""event":"outage""#, r#""event":"self""#];

/// How the last agent ended, as far as its events tell.
#[derive(Debug, Default)]
pub struct LastAgent {
    /// The agent neither ended nor was told to.
    is_running: bool,
    boot: Option<String>,
}

/// This boot of the machine.
pub struct Boot {
    pub id: String,
    pub began_at: Timestamp,
}

impl Moves {
    /// Takes up what the events on disk say, the oldest first.
    pub fn recall(lines: &[EventLine]) -> (Self, LastAgent) {
        let (mut moves, mut last) = (Self::default(), LastAgent::default());
        let wanted = lines.iter().filter(|line| KINDS.iter().any(|kind| line.contains(kind)));
        for event in wanted.filter_map(|line| serde_json::from_str::<Event>(line).ok()) {
            if let EventKind::Group { group, owner, epoch, .. } = event.kind {
                let course = moves.groups.entry(group).or_default();
                course.holder = owner.map(|node| Holder { node, epoch });
            } else if let EventKind::Moved(it) = event.kind {
                let known = &mut moves.groups.entry(it.group.clone()).or_default().moves;
                take_up(known, Record::known(it));
            } else if let EventKind::Outage { group, from, to, lasted_ms } = event.kind {
                moves.add_outage(&group, [&from, &to], Duration::from_millis(lasted_ms), event.time);
            } else if let EventKind::Agent(AgentEvent::State { to, boot }) = event.kind {
                last.changed(&to, boot);
            }
        }
        moves.groups.values_mut().for_each(|course| course.is_recalled = true);
        (moves, last)
    }

    /// This agent starts without the state of the last one: whatever that one had has left this node.
    pub fn begin_anew(&mut self, last: &LastAgent, boot: &Boot, at: Instant, settings: &Settings) {
        let is_new_boot = last.boot.as_ref().is_some_and(|known| *known != boot.id);
        let cause = match (last.is_running, is_new_boot) {
            (true, true) => Cause::Reset,
            (true, false) => Cause::Crashed,
            (false, true) => Cause::Rebooted,
            (false, false) => Cause::Stopped,
        };
        let me = settings.node_name(settings.me);
        for (id, group) in settings.listed_groups() {
            let Some(course) = self.groups.get_mut(&group.name) else { continue };
            let grounds = Grounds::of(cause);
            if let Some(holder) = course.holder.take_if(|holder| holder.node == me) {
                self.untold.push_back(grounds.tell(id, holder.epoch));
                self.begin_move(&group.name, &holder, grounds, Instant::ZERO..at, settings);
                self.newest(&group.name).into_iter().for_each(|record| record.was_missed = true);
            } else if cause == Cause::Rebooted
                && let Some(record) = course.moves.back_mut().filter(|record| record.ended_with(me, boot))
            {
                self.untold.push_back(grounds.tell(id, record.shown.epoch));
                record.correct(grounds, at, settings);
            }
        }
    }
}

/// A move that is told again replaces the same one.
fn take_up(known: &mut VecDeque<Record>, record: Record) {
    if let Some(same) = known.iter_mut().find(|same| same.shown.at == record.shown.at) {
        *same = record;
        return;
    }
    if known.len() == KEPT {
        known.pop_front();
    }
    known.push_back(record);
}

impl Record {
    pub(super) fn known(shown: Move) -> Self {
        Self {
            lease_went_on: shown.to.as_ref() == Some(&shown.from),
            shown,
            grounds: None,
            tell_at: None,
            is_counted: true,
            was_missed: false,
            held_since: Instant::ZERO,
            ended: None,
        }
    }

    /// Whether the group left because this node was stopped just before this boot.
    fn ended_with(&self, me: &str, boot: &Boot) -> bool {
        // A clock that was wrong until now may have the boot come first.
        let seconds = boot.began_at.duration_since(self.shown.at).as_secs();
        self.shown.from == me && self.shown.cause == Known(Cause::Stopped) && seconds < SHUTDOWN_MAX_S
    }
}

impl LastAgent {
    fn changed(&mut self, to: &str, boot: Option<String>) {
        match to {
            "started" | "resumed" => (self.is_running, self.boot) = (true, boot),
            "leaving" | "stopping" | "restarting" | "ended" => self.is_running = false,
            // Other texts do not say how it goes on.
            _ => {}
        }
    }
}
