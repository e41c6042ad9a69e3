//! Runs the agent as a sequence of sessions, and hands its state over to the next process at a restart.
//!
//! A session lasts from joining the cluster until the node leaves or pauses. For a restart, the binary on
//! disk first checks that it can read the session's state. It then replaces this process, or systemd starts
//! it. If the handover fails, this process starts a new session from that state.

use std::ffi::{CString, OsString};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use agent_config::hosts::{self, replace_file};
use agent_config::keys::{self, Keyring};
use agent_config::maintenance;
use agent_config::settings::Settings;
use agent_kernel::instance::Instance;
use agent_kernel::xdp::gate::GateLifecycle;
use agent_kernel::xdp::pins::{self, Pins};
use agent_kernel::{clock, command_socket, inherit, sched};
use tracing::{info, warn};

use crate::addresses::leftovers;
use crate::bgp;
use crate::channels::commands::PauseReason;
use crate::control::reports::CarriedReports;
use crate::control::signals;
use crate::handover::generation::{self, GenerationError};
use crate::handover::process::{Invocation, Process, StartMode, program};
use crate::handover::state_dir_lock::StateDirLock;
use crate::handover::{self, Handover, ResumeError, RetainedAddresses, next_binary, systemd_job};
use crate::probe_ports::Listeners;
use crate::run::threads::SessionEnd;
use crate::run::{RunError, SessionStart, old_lease, run_session};

/// Name of the file in the state directory that records where the eBPF programs are pinned.
const PINS_FILE: &str = "pins";

/// The reason why the state could not be handed over to another process.
#[derive(Debug, thiserror::Error)]
enum HandoverError {
    #[error(transparent)]
    Store(io::Error),
    /// The new binary cannot read the state.
    #[error("{0}. To use this version anyway: {remedy}", remedy = handover::MOVE_AND_START)]
    Rejected(next_binary::UnusableBinary),
    #[error("{} cannot be run: {error}", .path.display())]
    Exec { path: PathBuf, error: io::Error },
    #[error("systemd is no longer going to start another process")]
    RestartCancelled,
}

/// Runs the daemon until it exits.
pub fn run(settings: Settings, invocation: Invocation) -> Result<(), RunError> {
    sched::limit_arenas();
    if handover::exists(&settings.runtime.state_dir) {
        // A `systemctl stop` right after `systemctl restart` must not kill this process while it holds the
        // handover state.
        signals::block();
        sched::restarting_thread(&settings.runtime);
    }
    let instance = Instance::acquire(&settings)?;
    if !instance.is_exclusive() && StateDirLock::new(&settings.runtime.state_dir).is_contested() {
        return Err(RunError::StateTaken(settings.runtime.state_dir));
    }
    if command_socket::is_listening(&settings.control_socket) {
        return Err(RunError::SocketTaken(settings.control_socket));
    }
    // From here on, no other agent serves this node's virtual IPs. If this one fails, all of them must be
    // removed, including leftovers.
    let settings = Arc::new(settings);
    run_sessions(&settings, invocation).inspect_err(|error| {
        leftovers::remove_all(&settings);
        if error.is_startup_error() {
            // The previous process may have left the watchdog armed. Opening and dropping it disarms it.
            let _ = super::open_watchdog(&settings, settings.timing.longest_deadtime());
        }
    })
}

fn run_sessions(settings: &Arc<Settings>, invocation: Invocation) -> Result<(), RunError> {
    // SAFETY: this program opens all its sockets with `FD_CLOEXEC`, and no session has passed any on yet.
    let inherit::Sockets { connections: mut streams, listeners } = unsafe { inherit::take() };
    let mut listeners = Listeners::from(listeners);
    hosts::save_own_id(settings)?;
    let mut process = Process::new(invocation, clock::now());
    process.state_dir_lock = StateDirLock::new(&settings.runtime.state_dir);
    remove_old_pins(settings);
    let mut gate = GateLifecycle::open(settings);
    let mut handover = take_handover(settings, &mut process);
    let settings = &handover
        .as_ref()
        .map_or_else(|| Arc::clone(settings), |state| Arc::new(state.with_group_ids(settings)));
    let mut keyring = keys::load(&settings.key_file);
    loop {
        let start = prepare_session(settings, keyring?, gate, handover.as_ref(), &mut process)?;
        let saved = handover.and_then(|handover| handover.bgp);
        let mut speaker = bgp::Handle::new(bgp::Sessions { saved, streams });
        let end = run_session(settings, start, &mut speaker, &mut listeners);
        let sessions = speaker.join().map_err(|_| RunError::Panicked("bgp"))?;
        streams = sessions.streams;
        let (state, purpose, reports) = match end? {
            SessionEnd::Left => return Ok(()),
            SessionEnd::Paused { state, purpose, reports } => (*state, purpose, reports),
        };
        sched::restarting_thread(&settings.runtime);
        let paused = Handover {
            bgp: sessions.saved,
            reports: reports.peers,
            inequalities: reports.inequalities,
            ..Handover::new(settings, process.restarts, clock::now(), state)
        };
        let mut sockets = listeners.for_next_process(&process.invocation);
        // After a rollback to a release without BGP, nothing would close a session. Such a release rejects `[bgp]`.
        if !streams.is_empty() && process.invocation.settings().is_ok_and(|(next, _)| next.bgp.is_some()) {
            sockets.extend(streams.iter().map(AsFd::as_fd));
        }
        let failure = match purpose {
            PauseReason::Stop => match handover::store(&settings.runtime.state_dir, &paused) {
                Ok(()) => {
                    info!("stopped in maintenance mode: this node's groups keep running");
                    return Ok(());
                }
                Err(error) => HandoverError::Store(error),
            },
            PauseReason::Restart => replace_process(settings, &paused, &process, &sockets),
            PauseReason::Relaunch => match hand_over_to_systemd(settings, &paused, &process) {
                Ok(()) => {
                    if let Err(error) = inherit::through_systemd(&sockets) {
                        warn!(
                            "BGP sessions and probe ports are closed, because systemd cannot keep them: {error}"
                        );
                    }
                    info!("handed over to the process that systemd starts next");
                    return Ok(());
                }
                Err(failure) => {
                    process.must_leave = true;
                    failure
                }
            },
        };
        warn!("the handover failed, so this process continues: {failure}");
        process.failures += 1;
        process.failure = Some(failure.to_string());
        gate = GateLifecycle::open(settings);
        keyring = keys::load(&settings.key_file);
        handover = Some(paused);
    }
}

/// Loads and consumes the handover state of the previous process.
fn take_handover(settings: &Settings, process: &mut Process) -> Option<Handover> {
    match handover::take(settings, pins::gate_layout(&settings.runtime.bpffs)) {
        Ok(handover) => {
            process.restarts = handover.restarts + 1;
            Some(handover)
        }
        Err(ResumeError::Nothing) => None,
        Err(error) => {
            warn!("this node starts without the state that was handed over: {error}");
            process.start_mode = StartMode::Fresh { why: Some(error.to_string()) };
            None
        }
    }
}

fn prepare_session(
    settings: &Settings,
    keyring: Keyring,
    mut gate: GateLifecycle,
    handover: Option<&Handover>,
    process: &mut Process,
) -> Result<SessionStart, RunError> {
    let now = clock::now();
    // Read the open gates before they are closed.
    let left_open = pins::left_open(settings);
    let (incarnation, retained_addresses) = match handover {
        Some(handover) => {
            process.start_mode = StartMode::Resumed { paused_at: handover.paused_at };
            (handover.state.incarnation, handover.retained_addresses(settings, now))
        }
        None => {
            old_lease::wait_for_expiry(settings);
            gate.reset();
            let incarnation = next_incarnation(settings)?;
            handover::mark_fresh_start(&settings.runtime.state_dir, incarnation);
            (incarnation, RetainedAddresses::default())
        }
    };
    let retained_addresses =
        RetainedAddresses { groups: retained_addresses.groups | left_open, ..retained_addresses };
    let persistent_state = maintenance::load(settings).map_err(RunError::Maintenance)?;
    let start = handover::start(handover);
    Ok(SessionStart {
        keyring,
        gate,
        incarnation,
        start,
        persistent_state,
        left_open,
        retained_addresses,
        process: process.clone(),
        reports: handover.map_or_else(CarriedReports::default, |handover| CarriedReports {
            peers: handover.reports.clone(),
            inequalities: handover.inequalities.clone(),
        }),
    })
}

/// Returns the incarnation for a fresh start. It need not be saved at once, unless an old handover state on
/// disk could not be marked as obsolete.
fn next_incarnation(settings: &Settings) -> Result<u64, GenerationError> {
    let runtime = &settings.runtime;
    let wall_ms = clock::wall_ns() / 1_000_000;
    match generation::next(runtime, wall_ms) {
        Err(error) if error.is_disk_failure() && !handover::exists(&runtime.state_dir) => {
            let directory = runtime.state_dir.display();
            warn!(
                "cannot write to {directory}: {}. This node starts anyway, and will save its incarnation later",
                error.cause()
            );
            generation::unsaved(runtime, wall_ms)
        }
        result => result,
    }
}

/// Replaces this process with the binary on disk, keeping its pid, arguments and environment. Signals are
/// already blocked, and stay pending for the new binary.
///
/// Returns only on failure, after discarding the handover state.
fn replace_process(
    settings: &Settings,
    handover: &Handover,
    process: &Process,
    sockets: &[BorrowedFd<'_>],
) -> HandoverError {
    let Err(failure) = store_and_execute(settings, handover, process, sockets);
    handover::discard(&settings.runtime.state_dir);
    failure
}

fn store_and_execute(
    settings: &Settings,
    handover: &Handover,
    process: &Process,
    sockets: &[BorrowedFd<'_>],
) -> Result<!, HandoverError> {
    store_and_verify(settings, handover, process)?;
    let path = program(&process.invocation);
    execute(&path, sockets).map_err(|error| HandoverError::Exec { path, error })
}

/// Writes the handover state, and has the new binary check that it can read it.
fn store_and_verify(
    settings: &Settings,
    handover: &Handover,
    process: &Process,
) -> Result<(), HandoverError> {
    handover::store(&settings.runtime.state_dir, handover).map_err(HandoverError::Store)?;
    next_binary::check_state(
        &process.invocation,
        process.state_checker.take(),
        handover.check_timeout(clock::now()),
    )
    .map_err(HandoverError::Rejected)
}

/// Leaves the state for the process that systemd starts after this one exits. Discards it on failure.
fn hand_over_to_systemd(
    settings: &Settings,
    handover: &Handover,
    process: &Process,
) -> Result<(), HandoverError> {
    let stored = store_and_verify(settings, handover, process).and_then(|()| {
        // The operator may have requested a stop in the meantime.
        if systemd_job::is_restart_pending_blocking() { Ok(()) } else { Err(HandoverError::RestartCancelled) }
    });
    stored.inspect_err(|_| handover::discard(&settings.runtime.state_dir))
}

/// Calls `execv` directly. The standard library would first reset SIGPIPE to its fatal default, but this
/// process continues if the call fails.
fn execute(path: &Path, sockets: &[BorrowedFd<'_>]) -> io::Result<!> {
    let _inherited = inherit::across_exec(sockets)?;
    let text = |text: OsString| CString::new(text.into_vec());
    let arguments = std::env::args_os().map(text).collect::<Result<Vec<_>, _>>()?;
    nix::unistd::execv(&text(path.into())?, &arguments).map_err(Into::into)
}

/// Removes the programs that a previous agent pinned in another directory, and records the current directory.
///
/// If the directory was reconfigured after a crash, the old programs would keep consuming heartbeats and
/// closing gates.
fn remove_old_pins(settings: &Settings) {
    let state_dir = &settings.runtime.state_dir;
    let directory = settings.runtime.bpffs.display().to_string();
    let previous = fs::read_to_string(state_dir.join(PINS_FILE)).unwrap_or_default();
    if previous == directory {
        return;
    }
    if pins::exist_in(Path::new(&previous)) {
        // Remove the virtual IPs first, so that no gate is needed.
        leftovers::remove_all(settings);
        match Pins::open(Path::new(&previous)) {
            Ok(mut pins) => {
                pins.remove_all();
                info!("removed the programs that an earlier agent pinned in {previous}");
            }
            Err(error) => warn!("programs of an earlier agent may still filter packets: {error}"),
        }
    }
    if let Err(error) = replace_file(state_dir, PINS_FILE, &directory) {
        warn!("cannot record in {} where the programs are pinned: {error}", state_dir.display());
    }
}
