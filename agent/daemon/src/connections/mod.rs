//! Resets the clients' TCP connections after a failover, so that they reconnect at once instead of hanging for
//! minutes. This is the `clients` thread.
//!
//! ```text
//! holder:  kernel ──opened, closed──▶ table ──messages──▶ eligible nodes: a copy of the table
//!                                                                               │ after a failover
//! client ◀── RST ◀── new holder's kernel ◀── ACK ◀── client ◀── tickle ACK, SYN-ACK ◀──┘
//! ```
//! The new holder does not know a connection's sequence numbers, so it cannot send a valid RST. Like CTDB, it
//! sends a "tickle" instead: an ACK or SYN-ACK that is out of window. The client responds with a correct ACK, and
//! the new holder's kernel, which has no such connection, answers that with an RST. Live local connections are
//! not tickled, and a tickle would not harm them.
//!
//! With `drain`, the old holder first finishes its connections, and only those that are left are reset.
//!
//! No other thread waits for this one, and `agent_core` does not know about connections. The modules [`table`],
//! [`transitions`], [`sync`] and [`tickle`] make the decisions without IO. So do [`client_table`] and
//! [`expected_clients`], which detect clients that fail to reconnect. `thread` connects them to sockets and queues.

pub mod client_table;
pub mod connection;
mod drain;
pub mod expected_clients;
pub mod groups;
pub mod list_timer;
pub mod message;
mod messenger;
mod sockets;
mod state_files;
pub mod sync;
pub mod table;
mod thread;
pub mod tickle;
pub mod transitions;

use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use agent_common::GroupSet;
use agent_config::keys::Keyring;
use agent_config::settings::Settings;
use agent_core::config::GateKind;
use agent_kernel::connections::Messages;
use agent_kernel::sched;
use agent_kernel::waker::Waker;
use nix::errno::Errno;
use tracing::warn;

use crate::channels::announcements::Announcements;
use crate::channels::clients::{self, ClientsView, ControlEnd, Leases, MESSAGES};
use crate::channels::commands::{COMMANDS, KEYRINGS, PauseReason};
use crate::channels::drains;
use crate::channels::frame::Frame;
use crate::channels::mailbox::Reader;
use crate::channels::queue::{Receiver, Sender, queue};
use crate::channels::stats::Stats;
use crate::channels::thread_events::ThreadEvent;
use crate::connections::thread::Clients;
use crate::heartbeat::helper::Helper;

/// The longest time for which the start waits until this thread has loaded its eBPF program.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// The queue endpoints and shared state of this thread.
pub struct Queues {
    pub waker: Waker,
    /// Wakes the realtime thread.
    pub rt: Waker,
    pub leases: Reader<Leases>,
    pub announcements: Arc<Announcements>,
    /// Connection messages that the realtime thread received on a socket. This thread exits when the other
    /// end is dropped.
    pub messages: Receiver<Frame>,
    /// New keys from the control thread.
    pub keys: Receiver<Arc<Keyring>>,
    /// From the control thread: groups whose missing clients the operator has acknowledged.
    pub forget_missing: Receiver<GroupSet>,
    pub events: Sender<ThreadEvent>,
    pub view: triple_buffer::Input<Arc<ClientsView>>,
    /// Set by the realtime thread before it exits, if the next process resumes from this one's state.
    pub handed_over: Arc<OnceLock<PauseReason>>,
}

/// The endpoints that the other threads keep.
pub struct RemoteEnds {
    /// Connection messages that arrive on a socket.
    pub messages: Sender<Frame>,
    pub leases: clients::RtEnd,
    pub control: ControlEnd,
}

/// Creates the queues, and returns both sets of endpoints.
pub fn ends(
    rt: &Waker,
    events: Sender<ThreadEvent>,
    handed_over: Arc<OnceLock<PauseReason>>,
) -> Result<(Queues, RemoteEnds), Errno> {
    let waker = Waker::new()?;
    let (messages, messages_out) = queue(MESSAGES, &waker);
    let (keys, keys_out) = queue(KEYRINGS, &waker);
    let (forget_missing, forget_missing_out) = queue(COMMANDS, &waker);
    let (view, view_out) = triple_buffer::triple_buffer(&Arc::default());
    let (leases, leases_out) = clients::ends(&waker);
    let queues = Queues {
        rt: rt.clone(),
        waker,
        leases: leases_out,
        announcements: Arc::clone(&leases.announcements),
        messages: messages_out,
        keys: keys_out,
        forget_missing: forget_missing_out,
        events,
        view,
        handed_over,
    };
    Ok((
        queues,
        RemoteEnds { messages, leases, control: ControlEnd { keys, forget_missing, view: view_out } },
    ))
}

/// The inputs of the thread.
pub struct Parts {
    pub settings: Arc<Settings>,
    pub keyring: Keyring,
    pub gate: GateKind,
    /// The ring buffer of connection messages that the eBPF programs received, if they are in use.
    pub messages: Option<Messages>,
    pub drains: Option<drains::ClientsEnd>,
    /// Set if this process resumes from the state of an earlier one.
    pub is_resumed: bool,
    pub queues: Queues,
    pub stats: Arc<Stats>,
}

/// Starts the thread. Returns `None` if no group needs connection tracking.
pub fn start(parts: Parts) -> io::Result<Option<Helper>> {
    if groups::tracked(&parts.settings).next().is_none() {
        return Ok(None);
    }
    let runtime = parts.settings.runtime.clone();
    // A failback may follow the first heartbeat, and drains only if this thread answers. A restart must not pause
    // for longer, and moves no group.
    let must_be_ready = parts.drains.is_some() && !parts.is_resumed;
    let (opening, opened) = mpsc::channel::<()>();
    let helper = Helper::start("clients", &runtime, sched::clients_thread, move || {
        let clients = Clients::open(parts);
        drop(opening);
        clients.run();
    })?;
    if must_be_ready && opened.recv_timeout(OPEN_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
        warn!("connection tracking is slow to start, so an immediate failback to this node will not drain");
    }
    Ok(Some(helper))
}
