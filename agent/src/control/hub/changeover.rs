//! Replaces this process with the binary on disk, for `xbeat restart`, `xbeat reload` and `systemctl restart`. The new binary checks
//! the configuration itself and says whether it can go on from here; only then the peers hear of a longer deadtime. The session ends
//! with the pause, and `run::session` has the new binary read the state before this process ends.
//!
//! ```text
//! request ─▶ compare configuration ─▶ new binary judges ─▶ pause ─▶ it reads the state ─▶ this process ends
//!                │ refused               │ refused           │ no majority  │ it cannot
//!                └───────────────────────┴───────────────────┴──────────────┴─▶ everything goes on as before
//! ```
//!
//! Where systemd has asked, this process must end: so when something is refused, the node leaves the cluster, and its groups move.

use std::sync::Arc;

use agent_api::event::EventKind;
use agent_api::request::{Answer, Replacement};
use agent_common::GroupId;
use agent_config::reader::Look;
use agent_config::settings::Settings;
use agent_core::config::GateKind;
use agent_core::{Answer as CoreAnswer, GroupState, GroupView, Refusal};
use agent_kernel::xdp::pins;
use tracing::warn;

use crate::channels::commands::{Command, Purpose};
use crate::control::events::formatter::Severity;
use crate::control::hub::comparison::{Comparison, Refused};
use crate::control::hub::{Hub, QUEUE_FULL};
use crate::control::socket::pending::Client;
use crate::handover::basis::Basis;
use crate::handover::changes;
use crate::handover::groups;
use crate::handover::next;
use crate::handover::reader::Reader;

/// Who has asked for another process, and hears what comes of it.
pub(in crate::control) enum Asker {
    Client(Client),
    /// Nobody hears it.
    Signal,
    /// systemd has told this process to end, and then starts the next one.
    Systemd,
}

impl Asker {
    const fn purpose(&self) -> Purpose {
        match self {
            Self::Client(_) | Self::Signal => Purpose::Restart,
            Self::Systemd => Purpose::Relaunch,
        }
    }

    fn answer(self, answer: Answer) {
        match self {
            Self::Client(client) => client.answer(answer),
            Self::Signal | Self::Systemd => {}
        }
    }
}

/// A configuration that this node can take up.
struct Changed {
    settings: Settings,
    /// What becomes of services that it has no more.
    notes: Vec<String>,
}

/// What the new binary says, and its process that waits for the state.
pub(in crate::control) type Verdict = Result<Option<Reader>, String>;

/// One at a time.
pub(in crate::control) enum Changeover {
    /// The new binary judges.
    Judged { replacement: Replacement, asker: Asker },
    /// The peers are told of a longer deadtime.
    Pausing { ticket: u32, replacement: Replacement, reader: Option<Reader>, asker: Asker },
    /// The same to stop in maintenance. If it fails, the node leaves in order.
    Stopping { ticket: u32 },
}

impl Changeover {
    pub(super) const fn is_pause(&self, of: u32) -> bool {
        match self {
            Self::Judged { .. } => false,
            Self::Pausing { ticket, .. } | Self::Stopping { ticket } => *ticket == of,
        }
    }
}

impl Hub {
    pub(super) fn restart(&mut self, asker: Asker) {
        match self.compare() {
            Ok(changed) => self.replace(changed, asker),
            Err(error) => self.refuse(error, asker),
        }
    }

    /// systemd has told this process to end, and starts the next one then.
    pub(super) fn make_way(&mut self) {
        if !self.leaving && self.stop_in_maintenance() {
            return;
        }
        self.ask_for_time();
        let serves = self.side.queues.snapshots.read().groups.iter().any(serves);
        if !serves || self.is_guarded() {
            self.restart(Asker::Systemd);
        } else {
            // Nothing would block the addresses if systemd did not start it after all.
            self.refuse("the kernel has no gate for the addresses".to_owned(), Asker::Systemd);
        }
    }

    /// Whether the node goes on from here in a process that systemd starts.
    pub(super) const fn makes_way(&self) -> bool {
        matches!(
            self.changeover,
            Some(
                Changeover::Judged { asker: Asker::Systemd, .. }
                    | Changeover::Pausing { asker: Asker::Systemd, .. }
            )
        )
    }

    /// Restarts only if the configuration has changed; else the keys are all that may have.
    pub(super) fn reload(&mut self, asker: Asker) {
        match self.compare() {
            Ok(changed @ Some(_)) => self.replace(changed, asker),
            Ok(None) => {
                let result = self.reload_keys();
                asker.answer(result.into());
            }
            Err(error) => self.refuse(error, asker),
        }
    }

    /// What the file says now, if it is another configuration than this process has, and a running node can take it.
    fn compare(&mut self) -> Result<Option<Changed>, Refused> {
        if self.leaving {
            return Err("this node is leaving the cluster".to_owned().into());
        }
        if self.changeover.is_some() {
            return Err("a restart is under way already".to_owned().into());
        }
        let agent = &self.side.agent;
        let read = agent.process.invocation.settings();
        let (mut new, _) = read.map_err(|errors| errors.render(Look::Plain).trim_end().to_owned())?;
        groups::number(&mut new, &Basis::of(&agent.settings).groups);
        let snapshot = self.side.queues.snapshots.read();
        let comparison = Comparison::new(agent, &new, snapshot, self.side.queues.services.read());
        let served = GroupId::all().zip(&snapshot.groups).filter(|(_, group)| serves(group));
        let notes = comparison.judge(served.map(|(id, _)| id).collect())?;
        Ok((new != *agent.settings).then_some(Changed { settings: new, notes }))
    }

    fn replace(&mut self, changed: Option<Changed>, asker: Asker) {
        let (settings, process) = (Arc::clone(&self.side.agent.settings), &self.side.agent.process);
        let new = changed.as_ref().map_or(&*settings, |changed| &changed.settings);
        let replacement = Replacement {
            socket: new.control_socket.clone(),
            started_ns: process.started_at.0,
            failures: process.failures,
            parts: changes::parts(&settings, new).into_iter().map(str::to_owned).collect(),
            notes: changed.map(|changed| changed.notes).unwrap_or_default(),
        };
        let (invocation, verdicts) = (Arc::clone(&process.invocation), self.verdict_sender.clone());
        tokio::spawn(async move {
            let verdict = next::accepts(&settings, &invocation).await;
            // Sending fails when the agent has ended.
            let _ = verdicts.send(verdict).await;
        });
        self.changeover = Some(Changeover::Judged { replacement, asker });
    }

    pub(super) fn judged(&mut self, verdict: Verdict) {
        let Some(Changeover::Judged { replacement, asker }) = self.changeover.take() else { return };
        let reader = match verdict {
            Ok(reader) => reader,
            Err(error) => return self.refuse(error, asker),
        };
        let ticket = self.waiting.ticket();
        if self.command(Command::Pause { ticket, purpose: asker.purpose() }) {
            self.changeover = Some(Changeover::Pausing { ticket, replacement, reader, asker });
        } else {
            self.refuse(QUEUE_FULL.to_owned(), asker);
        }
    }

    /// The realtime thread has answered the pause.
    pub(super) fn paused(&mut self, result: CoreAnswer) {
        let error = match result {
            CoreAnswer::Done => None,
            CoreAnswer::Refused(Refusal::TimedOut) => Some(
                "too few other nodes answer, so they would not wait while this one restarts: try again when they are back, or \
                 stop the agent and start it"
                    .to_owned(),
            ),
            CoreAnswer::Refused(refusal) => Some(refusal.text().to_owned()),
        };
        match (self.changeover.take(), error) {
            (Some(Changeover::Pausing { replacement, reader, asker, .. }), None) => {
                self.side.agent.process.reader.put(reader);
                if !replacement.parts.is_empty() {
                    let to = format!("taken up by a restart: {}", replacement.parts.join(", "));
                    self.tell(EventKind::config("configuration", &to, None), Severity::Info);
                }
                for note in &replacement.notes {
                    self.tell(EventKind::config("configuration", note, None), Severity::Info);
                }
                self.tell(EventKind::agent("restarting"), Severity::Info);
                asker.answer(Answer::Replacing(replacement));
            }
            (Some(Changeover::Pausing { asker, .. }), Some(error)) => self.refuse(error, asker),
            (Some(Changeover::Stopping { .. }), None) => {
                self.tell(EventKind::agent("stopping"), Severity::Info)
            }
            (Some(Changeover::Stopping { .. }), Some(error)) => {
                warn!("{error}; so this node leaves in order");
                self.leave_in_order();
            }
            (Some(Changeover::Judged { .. }) | None, _) => {}
        }
    }

    /// In maintenance, behind a gate in the kernel, an agent may stop, and what it serves stays served. Says whether this is being
    /// tried.
    pub(super) fn stop_in_maintenance(&mut self) -> bool {
        let snapshot = self.side.queues.snapshots.read();
        // A lease that ends is one that no majority has reserved.
        let are_kept = snapshot.maintenance && snapshot.groups.iter().all(|group| group.lease.is_none());
        if !are_kept || !self.is_guarded() || self.changeover.is_some() {
            return false;
        }
        let ticket = self.waiting.ticket();
        let taken = self.command(Command::Pause { ticket, purpose: Purpose::Stop });
        if taken {
            self.changeover = Some(Changeover::Stopping { ticket });
        }
        taken
    }

    /// Whether the kernel blocks the addresses in time when no agent runs.
    fn is_guarded(&self) -> bool {
        let agent = &self.side.agent;
        agent.gate == GateKind::Kernel && pins::gate_layout(&agent.settings.runtime.bpffs).is_some()
    }

    fn refuse(&mut self, refused: impl Into<Refused>, asker: Asker) {
        let Refused { error, standby } = refused.into();
        let reasons = error.replace('\n', "; ");
        if matches!(asker, Asker::Systemd) {
            warn!("the next process cannot go on from this one, so this node leaves in order: {reasons}");
            return self.leave_in_order();
        }
        self.tell(EventKind::config("configuration", "refused", Some(reasons)), Severity::Warning);
        asker.answer(Answer::Refused { error, standby });
    }
}

fn serves(group: &GroupView) -> bool {
    group.state != GroupState::Stopped || group.lease.is_some()
}
