//! Pings the targets of every `[[ping]]` group with ICMP echo. This is the `ping` thread. It reports to the
//! realtime thread how many groups are reachable, and whether the tie-break group still replies. No thread
//! waits for it: if it hangs, a lease that depends on its replies expires.

pub mod groups;
pub mod packet;
pub mod probe;
pub mod socket;
mod thread;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use agent_config::settings::Settings;
use agent_core::{Event, Instant};
use agent_kernel::sched;
use agent_kernel::waker::Waker;

use crate::channels::pings::PingView;
use crate::channels::queue::Sender;
use crate::channels::stats::Stats;
use crate::channels::thread_events::ThreadEvent;
use crate::heartbeat::helper::Helper;
use crate::heartbeat::ping::thread::Pinger;

/// The score until every group has replied or been declared dead.
const UNKNOWN: u8 = u8::MAX;

/// The latest results of the `ping` thread.
struct SharedResults {
    score: AtomicU8,
    /// Send time of the latest request that the tie-break group answered; 0 before the first.
    reached_ns: AtomicU64,
}

/// The realtime thread's handle on the results, with the values that it has already passed to the core.
pub struct PingResults {
    shared: Arc<SharedResults>,
    score: u8,
    reached: Instant,
    /// Dropped after `shared`. That wakes the `ping` thread, which exits because it holds the last reference.
    _ping: Waker,
}

impl PingResults {
    pub fn take(&mut self) -> Option<Event<'static>> {
        let score = self.shared.score.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.score, score) != score {
            return Some(Event::Connectivity { score });
        }
        let reached = Instant(self.shared.reached_ns.load(Ordering::Relaxed));
        (std::mem::replace(&mut self.reached, reached) != reached)
            .then_some(Event::Ping { reached: Some(reached) })
    }

    /// Causes all results to be reported again, for a reinitialized core.
    pub fn repeat(&mut self) {
        self.score = UNKNOWN;
        self.reached = Instant::ZERO;
    }
}

/// Starts the thread. `rt` wakes the realtime thread. Returns `None` if there are no ping groups.
pub fn start(
    settings: &Arc<Settings>,
    stats: &Arc<Stats>,
    rt: &Waker,
    events: Sender<ThreadEvent>,
    view: triple_buffer::Input<PingView>,
) -> io::Result<Option<(Helper, PingResults)>> {
    if settings.pings.is_empty() {
        return Ok(None);
    }
    let waker = Waker::new()?;
    let shared = Arc::new(SharedResults { score: AtomicU8::new(UNKNOWN), reached_ns: AtomicU64::new(0) });
    let results = PingResults {
        shared: Arc::clone(&shared),
        score: UNKNOWN,
        reached: Instant::ZERO,
        _ping: waker.clone(),
    };
    let pinger =
        Pinger::new(Arc::clone(settings), Arc::clone(stats), shared, waker, rt.clone(), events, view)?;
    let helper = Helper::start("ping", &settings.runtime, sched::ping_thread, || pinger.run())?;
    Ok(Some((helper, results)))
}
