//! Replaces this process with the binary on disk, for `xbeat restart`, `xbeat reload` and `systemctl restart`.
//!
//! The new binary first validates the configuration and confirms that it can take over. Only then does the
//! node pause, which asks the peers for a longer deadtime. The pause ends the session, and `run::session` has
//! the new binary read the handover state before this process exits.
//!
//! ```text
//! request ─▶ compare configuration ─▶ precheck ─▶ pause ─────▶ new binary reads the state ─▶ exit
//!                │ refused               │ failed   │ no majority  │ failed
//!                └───────────────────────┴──────────┴──────────────┴─▶ this process continues
//! ```
//!
//! If systemd requested the restart, this process must exit in any case. A failure then makes the node leave
//! the cluster, and its groups switch over.

use std::sync::Arc;

use agent_api::event::EventKind;
use agent_api::request::{Replacement, Response};
use agent_config::reader::RenderStyle;
use agent_config::settings::Settings;
use agent_core::config::GateKind;
use agent_core::{CommandReply, Refusal};
use agent_kernel::xdp::pins;
use tracing::warn;

use crate::bgp;
use crate::channels::commands::{Command, PauseReason};
use crate::control::events::formatter::Severity;
use crate::control::main_loop::reload_check::{ReloadCheck, ReloadError, is_served_locally};
use crate::control::main_loop::{MainLoop, QUEUE_FULL};
use crate::control::socket::pending::Client;
use crate::handover::config_changes;
use crate::handover::config_snapshot::ConfigSnapshot;
use crate::handover::groups;
use crate::handover::next_binary;
use crate::handover::state_checker::StateChecker;

/// The origin of a restart or reload request, which receives the result.
pub(in crate::control) enum Requester {
    Client(Client),
    /// SIGHUP or SIGUSR2. The result is only logged.
    Signal,
    /// systemd, which has asked this process to exit and will then start a new one.
    Systemd,
}

impl Requester {
    const fn purpose(&self) -> PauseReason {
        match self {
            Self::Client(_) | Self::Signal => PauseReason::Restart,
            Self::Systemd => PauseReason::Relaunch,
        }
    }

    fn answer(self, answer: Response) {
        match self {
            Self::Client(client) => client.answer(answer),
            Self::Signal | Self::Systemd => {}
        }
    }
}

/// A changed configuration that this node can apply.
struct ConfigChange {
    settings: Settings,
    /// Messages on the services that it removes, and the BGP sessions that it resets.
    notes: Vec<String>,
}

/// The result of the new binary's precheck: on success, its process that waits for the handover state.
pub(super) type PrecheckResult = Result<StateChecker, ReloadError>;

/// The phase of a restart or maintenance stop. At most one is in progress.
pub(in crate::control) enum RestartPhase {
    /// The new binary is validating the configuration.
    Prechecking { replacement: Replacement, requester: Requester },
    /// The peers are being asked for a longer deadtime.
    Pausing { ticket: u32, replacement: Replacement, requester: Requester },
    /// The same pause, for a stop in maintenance mode. If it fails, the node leaves the cluster gracefully.
    Stopping { ticket: u32 },
}

impl RestartPhase {
    pub(super) const fn awaits_ticket(&self, expected: u32) -> bool {
        match self {
            Self::Prechecking { .. } => false,
            Self::Pausing { ticket, .. } | Self::Stopping { ticket } => *ticket == expected,
        }
    }
}

impl MainLoop {
    pub(super) fn restart(&mut self, requester: Requester) {
        match self.check_config(false) {
            Ok(changed) => self.start_precheck(changed, requester),
            Err(error) => self.refuse(error, requester),
        }
    }

    /// Handles `systemctl restart`: systemd has asked this process to exit, and will then start a new one.
    pub(super) fn relaunch(&mut self) {
        if !self.leaving && self.stop_in_maintenance() {
            return;
        }
        self.extend_stop_timeout();
        let serves_any = self.context.queues.snapshots.read().groups.iter().any(is_served_locally);
        if !serves_any || self.has_kernel_gate() {
            self.restart(Requester::Systemd);
        } else {
            // If systemd then failed to start the new process, nothing would block the virtual IPs.
            self.refuse("the kernel has no gate for the virtual IPs".to_owned(), Requester::Systemd);
        }
    }

    /// Returns whether a handover to a process that systemd will start is in progress.
    pub(super) const fn is_relaunching(&self) -> bool {
        matches!(
            self.restart_phase,
            Some(
                RestartPhase::Prechecking { requester: Requester::Systemd, .. }
                    | RestartPhase::Pausing { requester: Requester::Systemd, .. }
            )
        )
    }

    /// Restarts if the configuration has changed. Otherwise reloads only the keys.
    pub(super) fn reload(&mut self, requester: Requester, is_disruptive: bool) {
        match self.check_config(is_disruptive) {
            Ok(changed @ Some(_)) => self.start_precheck(changed, requester),
            Ok(None) => {
                // Comments may have changed.
                let process = &mut self.context.agent.process;
                process.config_text = process.invocation.read_config();
                requester.answer(self.reload_keys());
            }
            Err(error) => self.refuse(error, requester),
        }
    }

    /// Reads the configuration file, and checks that a running node can apply it. Returns `None` if it is
    /// unchanged.
    fn check_config(&mut self, is_disruptive: bool) -> Result<Option<ConfigChange>, ReloadError> {
        if self.leaving {
            return Err("this node is leaving the cluster".to_owned().into());
        }
        if self.restart_phase.is_some() {
            return Err("a restart is already in progress".to_owned().into());
        }
        let inputs = self.status_inputs();
        let agent = inputs.agent;
        let read = agent.process.invocation.settings();
        let (mut new, _) = read.map_err(|errors| errors.render(RenderStyle::Plain).trim_end().to_owned())?;
        groups::assign_ids(&mut new, &ConfigSnapshot::from_settings(&agent.settings).groups);
        let mut notes = ReloadCheck::new(inputs, &new, agent.prepared.initdead()).run(is_disruptive)?;
        let view = agent.bgp.load();
        let routers = bgp::changed_sessions(&agent.settings, &view, &new);
        if view.announces_only_to(&routers) {
            notes.push(format!(
                "BGP with {} is reset, so clients have no route until it is back: switch over before such a change",
                routers.join(", ")
            ));
        }
        let passwords = bgp::password_hashes(&new).map_err(|error| error.to_string())?;
        let has_changed = new != *agent.settings || passwords != view.passwords;
        Ok(has_changed.then_some(ConfigChange { settings: new, notes }))
    }

    fn start_precheck(&mut self, changed: Option<ConfigChange>, requester: Requester) {
        let settings = Arc::clone(&self.context.agent.settings);
        let process = &self.context.agent.process;
        let new = changed.as_ref().map_or(&*settings, |changed| &changed.settings);
        let replacement = Replacement {
            socket: new.control_socket.clone(),
            started_ns: process.started_at.0,
            failures: process.failures,
            parts: config_changes::changed_sections(&settings, new).into_iter().map(str::to_owned).collect(),
            notes: changed.map_or_default(|changed| changed.notes),
        };
        let invocation = Arc::clone(&process.invocation);
        let sender = self.precheck_sender.clone();
        tokio::spawn(async move {
            let result = next_binary::check_config(&settings, &invocation)
                .await
                .map_err(|error| ReloadError::from(error.to_string()));
            // Fails if the main loop has exited.
            let _ = sender.send(result).await;
        });
        self.restart_phase = Some(RestartPhase::Prechecking { replacement, requester });
    }

    pub(super) fn handle_precheck_result(&mut self, result: PrecheckResult) {
        let Some(RestartPhase::Prechecking { replacement, requester }) = self.restart_phase.take() else {
            return;
        };
        let checker = match result {
            Ok(checker) => checker,
            Err(error) => return self.refuse(error, requester),
        };
        let ticket = self.pending.next_ticket();
        // The session may need it before this thread learns that the pause has begun.
        self.context.agent.process.state_checker.put(checker);
        if self.send_command(Command::Pause { ticket, purpose: requester.purpose() }) {
            self.restart_phase = Some(RestartPhase::Pausing { ticket, replacement, requester });
        } else {
            self.context.agent.process.state_checker.take();
            self.refuse(QUEUE_FULL.to_owned(), requester);
        }
    }

    /// Handles the realtime thread's result for the pause command.
    pub(super) fn handle_pause_result(&mut self, result: CommandReply) {
        let error = match result {
            CommandReply::Done => None,
            CommandReply::Refused(Refusal::TimedOut) => Some(
                "too few other nodes respond, so they would not wait for this one to restart: try again when they are back, or \
                 stop the agent and start it"
                    .to_owned(),
            ),
            CommandReply::Refused(refusal) => Some(refusal.text().to_owned()),
        };
        match (self.restart_phase.take(), error) {
            (Some(RestartPhase::Pausing { replacement, requester, .. }), None) => {
                if !replacement.parts.is_empty() {
                    let to = format!("taken up by a restart: {}", replacement.parts.join(", "));
                    self.publish_now(EventKind::config("configuration", &to, None), Severity::Info);
                }
                for note in &replacement.notes {
                    self.publish_now(EventKind::config("configuration", note, None), Severity::Info);
                }
                self.publish_now(EventKind::agent("restarting"), Severity::Info);
                requester.answer(Response::Replacing(replacement));
            }
            (Some(RestartPhase::Pausing { requester, .. }), Some(error)) => {
                self.context.agent.process.state_checker.take();
                self.refuse(error, requester);
            }
            (Some(RestartPhase::Stopping { .. }), None) => {
                self.publish_now(EventKind::agent("stopping"), Severity::Info)
            }
            (Some(RestartPhase::Stopping { .. }), Some(error)) => {
                warn!("{error}; leaving the cluster gracefully");
                self.leave_gracefully();
            }
            (Some(RestartPhase::Prechecking { .. }) | None, _) => {}
        }
    }

    /// Tries to stop the agent while its groups keep running, which requires maintenance mode and the kernel
    /// gate. Returns whether the attempt has started.
    pub(super) fn stop_in_maintenance(&mut self) -> bool {
        let snapshot = self.context.queues.snapshots.read();
        // A lease with an expiry time has not been reserved by a majority.
        let are_all_reserved =
            snapshot.maintenance && snapshot.groups.iter().all(|group| group.lease.is_none());
        if !are_all_reserved || !self.has_kernel_gate() || self.restart_phase.is_some() {
            return false;
        }
        let ticket = self.pending.next_ticket();
        let is_sent = self.send_command(Command::Pause { ticket, purpose: PauseReason::Stop });
        if is_sent {
            self.restart_phase = Some(RestartPhase::Stopping { ticket });
        }
        is_sent
    }

    /// Returns whether the kernel blocks the virtual IPs at lease expiry even if no agent is running.
    fn has_kernel_gate(&self) -> bool {
        let agent = &self.context.agent;
        agent.gate == GateKind::Kernel && pins::gate_layout(&agent.settings.runtime.bpffs).is_some()
    }

    fn refuse(&mut self, refused: impl Into<ReloadError>, requester: Requester) {
        let ReloadError { error, standby } = refused.into();
        let reasons = error.replace('\n', "; ");
        if matches!(requester, Requester::Systemd) {
            warn!(
                "cannot hand over to the next process, so this node leaves the cluster gracefully: {reasons}"
            );
            return self.leave_gracefully();
        }
        self.publish_now(EventKind::config("configuration", "refused", Some(reasons)), Severity::Warning);
        requester.answer(Response::Refused { error, standby });
    }
}
