//! `xbeat executor`: the helper process that runs services, health checks, hooks and programs for the agent.

use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use agent_api::executor::state_file;
use agent_config::settings::Settings;
use agent_kernel::cgroup::{self, Cgroup};
use agent_kernel::file_limit;
use agent_kernel::{log, notify};
use agent_services::executor;
use nix::sys::signal::SigSet;
use nix::unistd::setsid;

use crate::print::{Exit, Failure};
use crate::stop_warning;

const BACKGROUND: &str = "--background";

pub(super) fn executor(
    path: &Path,
    control_socket: Option<PathBuf>,
    hung_after: Duration,
) -> Result<Exit, Failure> {
    // Without cgroups, the executor inherits the agent's signal mask, which blocks SIGTERM.
    SigSet::empty().thread_set_mask()?;
    let settings = settings(path, control_socket)?;
    log::init(&settings.log);
    if sd_notify::booted().unwrap_or(false) {
        stop_warning::watch_shutdowns(path.to_owned(), settings.control_socket.clone());
    }
    if let Err(error) = file_limit::raise_limit() {
        tracing::warn!(
            "cannot raise the limit of open files, which many services and checks may exhaust: {error}"
        );
    }
    let socket = settings.executor_socket();
    match executor::run(
        &socket,
        parent_cgroup(&settings),
        agent_api::VERSION,
        hung_after,
        notify_ready,
        notify::alive,
    ) {
        Ok(()) => Ok(Exit::Done),
        Err(error) => Err(Failure::from_error(&error)),
    }
}

/// Returns the cgroup below which programs run. An executor that was started by hand shares its own cgroup with
/// its shell, and perhaps with another executor, which would take its programs for leftovers and kill them.
fn parent_cgroup(settings: &Settings) -> io::Result<Cgroup> {
    let own = Cgroup::current()?;
    let socket = settings.executor_socket();
    let is_unit = std::env::var_os("NOTIFY_SOCKET").is_some();
    if is_unit || own.is_named(&socket.display().to_string()) {
        return Ok(own);
    }
    // Nodes in separate mount namespaces may have the same socket path.
    let private = own.child(&format!("{}@{}", settings.node_name(settings.me), socket.display()));
    // Services that releases up to 0.4.0 have started stay in this cgroup until the host reboots, and must be adopted.
    let has_old_layout = !private.exists() && own.child(executor::SERVICES_CGROUP).exists();
    let has_predecessor = state_file::path(&socket).exists();
    Ok(if has_old_layout && has_predecessor { own } else { private })
}

fn notify_ready() {
    if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
        tracing::warn!("cannot notify systemd that the executor is ready: {error}");
    }
}

/// Loads the configuration. The executor only uses its socket and log settings; the agent sends the rest.
fn settings(path: &Path, control_socket: Option<PathBuf>) -> Result<Settings, Failure> {
    let (mut settings, _) = agent_config::load(path).map_err(Failure::from_start_errors)?;
    settings.control_socket = control_socket.unwrap_or(settings.control_socket);
    Ok(settings)
}

/// Daemonizes: starts this program again without `--background`, in a new session, so that it outlives its
/// caller.
pub(super) fn detach(path: &Path, control_socket: Option<PathBuf>) -> Result<Exit, Failure> {
    let socket = settings(path, control_socket)?.executor_socket();
    spawn_detached(&socket)
        .map_err(|error| Failure::new(Exit::Failed, format!("the executor cannot be started: {error}")))?;
    Ok(Exit::Done)
}

fn spawn_detached(socket: &Path) -> io::Result<Child> {
    setsid()?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(std::env::args_os().skip(1).filter(|argument| argument != BACKGROUND)).stdin(Stdio::null());
    // Like a unit, it gets its own cgroup, since another node's executor may run on the same host. If there are
    // no cgroups, the executor reports that itself.
    if let Ok(own) = Cgroup::current() {
        own.child(&socket.display().to_string()).attach(&mut command);
        cgroup::flush();
    }
    command.spawn()
}
