//! The control thread: serves status, events, metrics and operator commands.
//!
//! Heartbeats continue if it hangs, because it shares only bounded queues and atomics with the realtime
//! threads, and no lock.

mod background_file;
pub mod comparison;
pub mod deadline_admission;
pub mod events;
pub mod heartbeat_gaps;
mod main_loop;
pub mod problems;
pub mod reachability;
pub mod reports;
pub(crate) mod signals;
mod socket;
pub mod status;
pub mod store;
pub mod transitions;
pub mod voters;
mod watermark_file;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use agent_config::settings::{Access, Settings};
use agent_core::Snapshot;
use agent_kernel::command_socket::{CHECK_INTERVAL, CommandSocket};
use agent_kernel::waker::Waker;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tracing::{debug, error, warn};

use crate::channels::clients::ControlEnd;
use crate::channels::commands::Command;
use crate::channels::executor::{ExecutorRequest, ExecutorView};
use crate::channels::gaps::Measurement;
use crate::channels::pings::PingView;
use crate::channels::queue::{Receiver, Sender};
use crate::channels::thread_events::ThreadEvent;
use crate::control::main_loop::MainLoop;
use crate::control::reports::CarriedReports;
use crate::control::signals::SignalAction;
use crate::control::socket::{Query, http, server};
use crate::control::status::inputs::AgentInfo;
use crate::control::store::StoreHandle;

/// Capacity of the queue of client requests to the main loop.
const QUERY_QUEUE_CAPACITY: usize = 32;
/// Time that clients get to read their remaining output at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// The state and channels that the control thread is started with.
pub struct ControlContext {
    pub agent: AgentInfo,
    pub queues: ControlQueues,
    pub store: StoreHandle,
    /// Signalled when the realtime thread has exited.
    pub rt_exited: Waker,
}

/// A channel that is closed once the control thread accepts commands and signals.
pub type StartupGuard = std::sync::mpsc::Sender<!>;

/// The control thread's ends of its queues.
pub struct ControlQueues {
    pub snapshots: triple_buffer::Output<Snapshot>,
    pub pings: triple_buffer::Output<PingView>,
    /// One queue for each realtime thread.
    pub thread_events: Vec<Receiver<ThreadEvent>>,
    /// Signalled when a queue in `thread_events` has new entries.
    pub waker: Waker,
    /// Heartbeat gaps and stalls from the realtime thread, which signals the same waker.
    pub measurements: Receiver<Measurement>,
    /// Commands to the realtime thread.
    pub commands: Sender<Command>,
    pub services: triple_buffer::Output<ExecutorView>,
    /// Requests to the services thread.
    pub requests: Sender<ExecutorRequest>,
    pub clients: ControlEnd,
}

/// Runs the control thread until the realtime thread has exited. Failure to bind the control socket or the
/// metrics port is logged, and is not fatal.
///
/// Drops `startup_guard` after the first attempt to bind the socket. Returns the peers' reports.
pub fn run(context: ControlContext, startup_guard: StartupGuard) -> io::Result<CarriedReports> {
    block_on(async {
        let signals = signals::listen()?;
        let result = serve(context, signals, startup_guard).await;
        signals::block();
        result
    })
}

fn block_on<T>(future: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(future);
    runtime.shutdown_timeout(DRAIN_TIMEOUT);
    result
}

async fn serve(
    context: ControlContext,
    signals: mpsc::Receiver<SignalAction>,
    startup_guard: StartupGuard,
) -> io::Result<CarriedReports> {
    let settings = Arc::clone(&context.agent.settings);
    let (queries, query_receiver) = mpsc::channel(QUERY_QUEUE_CAPACITY);
    let mut servers = JoinSet::new();
    let client_permits = Arc::new(Semaphore::new(server::CLIENTS_MAX as usize));
    servers.spawn(serve_commands(
        Arc::clone(&settings),
        Arc::clone(&client_permits),
        queries.clone(),
        startup_guard,
    ));
    if let Some(address) = settings.metrics_listen {
        servers.spawn(async move { http::serve(http::listen(address).await, queries).await });
    }
    let result = MainLoop::new(context, signals)?.run(query_receiver).await;
    servers.abort_all();
    // A client's task releases its permit once it has written the last events.
    if tokio::time::timeout(DRAIN_TIMEOUT, client_permits.acquire_many(server::CLIENTS_MAX)).await.is_err() {
        debug!("some clients of the control socket did not read to the end");
    }
    result
}

/// Serves the control socket, and recreates it if it is deleted.
async fn serve_commands(
    settings: Arc<Settings>,
    client_permits: Arc<Semaphore>,
    queries: mpsc::Sender<Query>,
    startup_guard: StartupGuard,
) {
    let mut startup_guard = Some(startup_guard);
    let path = &settings.control_socket;
    // With `[control]` access lists, the server authorizes clients by their peer credentials.
    let mode = if settings.access == Access::default() { 0o600 } else { 0o666 };
    let mut is_logged = false;
    loop {
        let bound = CommandSocket::bind(path, mode).and_then(|socket| Ok((socket.listener()?, socket)));
        drop(startup_guard.take());
        match bound {
            Ok((listener, socket)) => {
                is_logged = false;
                tokio::select! {
                    () = server::serve(listener, &settings.access, Arc::clone(&client_permits), queries.clone()) => {}
                    () = socket.removed() => warn!("{} was deleted: recreating it", path.display()),
                }
            }
            Err(error) => {
                if !std::mem::replace(&mut is_logged, true) {
                    error!(
                        "{error}; commands cannot reach the agent without its socket. Retrying every second"
                    );
                }
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
