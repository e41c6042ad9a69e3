//! Announces routed virtual IPs with BGP (RFC 4271). This is the `bgp` thread. It connects to the configured
//! routers, never listens, and learns no routes. No other thread waits for it, and safety does not depend on it.
//!
//! ```text
//! speaker              the thread's loop
//! plan                 which routes to announce, and which groups to give up
//! router, connection   the TCP connection to one router
//! unnumbered           the router's address on an interface
//! uplink               local addresses and next hops
//! session, update      the protocol, without IO
//! bid                  the preference that beats a previous holder's route
//! ```
//!
//! The realtime thread publishes the groups that this node holds, and the peers' bids (`channels::routes`). A
//! group without a usable session is reported to the core like one without a carrier. The core has no rule
//! about routes, because the gate drops what a stale route delivers.
//!
//! The codec is the `rustbgpd-wire` crate. At a restart, the sessions go into the handover state, and the
//! next process inherits their sockets (`agent_kernel::inherit`).

mod bid;
mod connection;
mod plan;
mod router;
mod session;
mod speaker;
mod unnumbered;
mod update;
mod uplink;

use std::io;
use std::net::TcpStream;
use std::sync::{Arc, OnceLock};
use std::thread::{Builder, JoinHandle};

use agent_api::status::ModifiedFile;
use agent_config::secrets::SecretsError;
use agent_config::settings::Settings;
use agent_kernel::net::changes::Changes;
use agent_kernel::waker::Waker;
use agent_kernel::{clock, sched};
use serde::{Deserialize, Serialize};

use crate::bgp::bid::{Bids, UnconfirmedBids};
use crate::bgp::plan::Planner;
use crate::bgp::router::{Router, SavedRouter};
use crate::bgp::speaker::Speaker;
use crate::channels::announcements::Announcements;
use crate::channels::commands::PauseReason;
use crate::channels::queue::Sender;
use crate::channels::routes::{self, BgpView, PasswordHash, RtEnd, SharedBgpView};
use crate::channels::stats::Stats;
use crate::channels::thread_events::ThreadEvent;

const STACK: usize = 512 * 1024;

/// The queue endpoints and shared state of this thread.
pub struct Queues {
    /// Wakes the realtime thread.
    pub rt: Waker,
    /// To the control thread.
    pub events: Sender<ThreadEvent>,
    pub view: SharedBgpView,
    /// Delays connection resets until a group's routes are announced.
    pub announcements: Arc<Announcements>,
    /// Set by the realtime thread before it exits, if another process continues.
    pub handed_over: Arc<OnceLock<PauseReason>>,
}

/// This thread's part of the handover state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedSpeaker {
    bids: Bids,
    unconfirmed: UnconfirmedBids,
    routers: Vec<SavedRouter>,
}

/// The BGP sessions while no thread runs them, during a restart.
#[derive(Debug, Default)]
pub struct Sessions {
    pub saved: Option<SavedSpeaker>,
    pub streams: Vec<TcpStream>,
}

/// The owner of the sessions, which lends them to the thread.
pub struct Handle {
    sessions: Sessions,
    thread: Option<JoinHandle<Sessions>>,
}

impl Handle {
    pub const fn new(sessions: Sessions) -> Self {
        Self { sessions, thread: None }
    }

    /// Starts the thread, which exits when the returned end is dropped. Returns `None` if this node has no
    /// routers.
    pub fn start(
        &mut self,
        settings: &Arc<Settings>,
        queues: Queues,
        stats: &Arc<Stats>,
    ) -> io::Result<Option<RtEnd>> {
        let (thread, rt_end) = spawn(settings, std::mem::take(&mut self.sessions), queues, stats)?.unzip();
        self.thread = thread;
        Ok(rt_end)
    }

    /// Waits for the thread, and returns the sessions that it has left open.
    pub fn join(self) -> std::thread::Result<Sessions> {
        self.thread.map_or(Ok(self.sessions), JoinHandle::join)
    }
}

fn spawn(
    settings: &Arc<Settings>,
    sessions: Sessions,
    queues: Queues,
    stats: &Arc<Stats>,
) -> io::Result<Option<(JoinHandle<Sessions>, RtEnd)>> {
    let Some(bgp) = settings.bgp.clone().filter(|bgp| !bgp.routers.is_empty()) else { return Ok(None) };
    let now = clock::now();
    let saved = sessions.saved.unwrap_or_default();
    let mut routers: Vec<Router> = bgp.routers.iter().map(|router| Router::new(router, &bgp, now)).collect();
    router::resume_all(&mut routers, saved.routers, sessions.streams, now);
    let (rt_end, rt) = routes::ends(&queues.rt, Waker::new()?, now);
    let mut speaker = Speaker {
        settings: Arc::clone(settings),
        planner: Planner::new(settings, &bgp, saved.bids, saved.unconfirmed, now),
        bgp,
        routers,
        changes: Changes::for_interfaces_and_addresses()?,
        are_uplinks_stale: true,
        rt,
        queues,
        stats: Arc::clone(stats),
    };
    // The first heartbeat and the first status must already show whether this node has a session.
    speaker.run_once(now);
    let thread = Builder::new().name("bgp".to_owned()).stack_size(STACK).spawn(move || {
        sched::bgp_thread(&speaker.settings.runtime);
        speaker.run()
    })?;
    Ok(Some((thread, rt_end)))
}

/// Reads the routers' passwords, and returns their hashes.
pub fn password_hashes(settings: &Settings) -> Result<Vec<Option<PasswordHash>>, SecretsError> {
    let routers = settings.bgp.iter().flat_map(|bgp| &bgp.routers);
    routers.map(|router| Ok(router::read_password(router)?.map(|(_, hash)| hash))).collect()
}

/// Returns the routers whose sessions a reload with the `new` settings resets.
pub fn changed_sessions(running: &Settings, view: &BgpView, new: &Settings) -> Vec<String> {
    let both = running.bgp.as_ref().zip(new.bgp.as_ref());
    both.map_or_default(|(running, new)| router::changed(running, &view.passwords, new))
}

/// Returns the password files that differ from what the sessions use. A file that was already unusable at the
/// start is reported as its session's error instead.
pub fn changed_passwords(settings: &Settings, view: &BgpView) -> Vec<ModifiedFile> {
    let mut changed = Vec::new();
    for (router, used) in settings.bgp.iter().flat_map(|bgp| &bgp.routers).zip(&view.passwords) {
        let Some(path) = &router.password_file else { continue };
        let read = router::read_password(router);
        let error = read.as_ref().err().map(ToString::to_string);
        let file = ModifiedFile { file: path.display().to_string(), parts: Vec::new(), error };
        if read.unwrap_or_default().map(|(_, hash)| hash) != *used && !changed.contains(&file) {
            changed.push(file);
        }
    }
    changed
}
