//! The control thread: status, events, metrics and the clients that ask for them. If it hangs, heartbeats go on: it shares
//! only bounded queues and atomics with the realtime threads, and no lock.

pub mod admission;
pub mod events;
mod hub;
pub mod moves;
pub mod pieces;
pub mod problems;
pub mod reachability;
pub(crate) mod signals;
pub mod silences;
mod socket;
pub mod status;
pub mod store;
pub mod voters;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use agent_config::settings::{Access, Settings};
use agent_core::Snapshot;
use agent_kernel::bell::Bell;
use agent_kernel::socket::{CommandSocket, LOOK_EVERY};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tracing::{debug, error, warn};

use crate::channels::clients::ControlEnd;
use crate::channels::commands::Command;
use crate::channels::executor::{ExecutorRequest, ExecutorView};
use crate::channels::gaps::Measurement;
use crate::channels::notes::Note;
use crate::channels::pings::PingView;
use crate::channels::queue::{Receiver, Sender};
use crate::control::hub::Hub;
use crate::control::signals::SignalAction;
use crate::control::socket::{Query, http, server};
use crate::control::status::inputs::AgentInfo;
use crate::control::store::StoreHandle;

/// Requests of clients that wait for the hub.
const QUERIES: usize = 32;
/// How long clients may take to read their last lines at the end.
const FAREWELL: Duration = Duration::from_millis(500);

/// Everything that the control thread works with.
pub struct ControlSide {
    pub agent: AgentInfo,
    pub queues: ControlQueues,
    pub store: StoreHandle,
    /// Rings when the rt thread has ended.
    pub ended: Bell,
}

/// A channel that closes when the control thread takes commands and signals.
pub type Starting = std::sync::mpsc::Sender<std::convert::Infallible>;

/// The control thread's ends of its queues.
pub struct ControlQueues {
    pub snapshots: triple_buffer::Output<Snapshot>,
    pub pings: triple_buffer::Output<PingView>,
    /// One queue for each realtime thread.
    pub notes: Vec<Receiver<Note>>,
    /// Rings when there are notes.
    pub notes_ready: Bell,
    /// From the rt thread, which rings the same bell.
    pub measurements: Receiver<Measurement>,
    /// To the rt thread.
    pub commands: Sender<Command>,
    pub services: triple_buffer::Output<ExecutorView>,
    /// To the services thread.
    pub requests: Sender<ExecutorRequest>,
    pub clients: ControlEnd,
}

/// Serves until the rt thread has ended. Without its socket or its port, it logs that and goes on.
///
/// Drops `starting` after the first attempt to bind the socket.
pub fn run(side: ControlSide, starting: Starting) -> io::Result<()> {
    within_runtime(async {
        let signals = signals::listen()?;
        let result = serve(side, signals, starting).await;
        signals::hold();
        result
    })
}

fn within_runtime(serving: impl Future<Output = io::Result<()>>) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(serving);
    runtime.shutdown_timeout(FAREWELL);
    result
}

async fn serve(
    side: ControlSide,
    signals: mpsc::Receiver<SignalAction>,
    starting: Starting,
) -> io::Result<()> {
    let settings = Arc::clone(&side.agent.settings);
    let (queries, asked) = mpsc::channel(QUERIES);
    let mut servers = JoinSet::new();
    let places = Arc::new(Semaphore::new(server::CLIENTS as usize));
    servers.spawn(serve_commands(Arc::clone(&settings), Arc::clone(&places), queries.clone(), starting));
    if let Some(address) = settings.metrics_listen {
        let queries = queries.clone();
        servers.spawn(async move { http::serve(http::listen(address).await, queries).await });
    }
    let mut hub = Hub::new(side, signals)?;
    let result = hub.run(asked, queries).await;
    drop(hub);
    servers.abort_all();
    // The clients' tasks end when they have written the last events.
    if tokio::time::timeout(FAREWELL, places.acquire_many(server::CLIENTS)).await.is_err() {
        debug!("some clients of the control socket did not read to the end");
    }
    result
}

/// Serves the control socket, and makes it again when somebody has removed it.
async fn serve_commands(
    settings: Arc<Settings>,
    places: Arc<Semaphore>,
    queries: mpsc::Sender<Query>,
    starting: Starting,
) {
    let mut starting = Some(starting);
    let path = &settings.control_socket;
    // The server looks who has connected.
    let mode = if settings.access == Access::default() { 0o600 } else { 0o666 };
    let mut is_told = false;
    loop {
        let bound = CommandSocket::bind(path, mode).and_then(|socket| Ok((socket.listener()?, socket)));
        drop(starting.take());
        match bound {
            Ok((listener, socket)) => {
                is_told = false;
                tokio::select! {
                    () = server::serve(listener, &settings.access, Arc::clone(&places), queries.clone()) => {}
                    () = socket.removed() => warn!("somebody removed {}: the agent makes it again", path.display()),
                }
            }
            Err(error) => {
                if !std::mem::replace(&mut is_told, true) {
                    error!(
                        "{error}; until the agent has its socket, commands cannot reach it. It tries again every second"
                    );
                }
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
