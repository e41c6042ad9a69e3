//! The loop of the `bgp` thread. Each iteration derives the routes from the latest cluster view, runs all
//! sessions, and publishes their state.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::Duration;

use agent_api::bgp::SessionStatus;
use agent_api::states::SessionState;
use agent_api::states::Word::Known;
use agent_config::bgp::BgpSettings;
use agent_config::settings::Settings;
use agent_core::Instant;
use agent_kernel::clock;
use agent_kernel::net::changes::{Change, Changes};
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::time::TimeSpec;

use crate::bgp::plan::{Planner, Routability};
use crate::bgp::router::Router;
use crate::bgp::uplink::is_vip;
use crate::bgp::{Queues, SavedSpeaker, Sessions, bid};
use crate::channels::commands::PauseReason;
use crate::channels::routes::{BgpView, SpeakerEnd, SpeakerReport};
use crate::channels::stats::Stats;
use crate::channels::thread_events::Occurrence;

/// Interval at which the ages of the cluster view and of the peers' routes are checked.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Speaker {
    pub(super) settings: Arc<Settings>,
    pub(super) bgp: BgpSettings,
    pub(super) planner: Planner,
    pub(super) routers: Vec<Router>,
    pub(super) changes: Changes,
    /// Set while the sessions' interfaces must be read again.
    pub(super) are_uplinks_stale: bool,
    pub(super) rt: SpeakerEnd,
    pub(super) queues: Queues,
    pub(super) stats: Arc<Stats>,
}

impl Speaker {
    /// Runs until the realtime thread exits. Returns the sessions that the next process continues.
    pub(super) fn run(mut self) -> Sessions {
        while !self.rt.is_abandoned() {
            let now = clock::now();
            self.run_once(now);
            self.wait(now);
        }
        let now = clock::now();
        match self.queues.handed_over.get() {
            Some(PauseReason::Restart | PauseReason::Relaunch) => {
                let (routers, streams): (_, Vec<_>) =
                    self.routers.into_iter().map(|router| router.suspend(now)).unzip();
                let Planner { bids, unconfirmed, .. } = self.planner;
                let saved = Some(SavedSpeaker { bids, unconfirmed, routers });
                Sessions { saved, streams: streams.into_iter().flatten().collect() }
            }
            Some(PauseReason::Stop) | None => {
                self.routers.into_iter().for_each(|router| router.shut_down(now));
                Sessions::default()
            }
        }
    }

    pub(super) fn run_once(&mut self, now: Instant) {
        self.update_uplinks();
        let wanted = self.planner.routes(self.rt.views.read(), now);
        for router in &mut self.routers {
            router.run(wanted.as_ref(), &self.bgp, &self.settings, now);
        }
        let unroutable = self.planner.check_sessions(|address| routability(&self.routers, address), now);
        let sent = self.routers.iter().map(|router| &router.sent_bids);
        let mut bids = bid::report(self.planner.groups(), &sent);
        bids.lifetime_s = self.planner.route_lifetime_s;
        self.rt.publish(SpeakerReport { unroutable: self.planner.yielded(now), bids });
        self.queues.announcements.set_awaiting_routes(self.planner.unannounced());
        self.publish_status(unroutable, now);
    }

    fn update_uplinks(&mut self) {
        let Self { routers, settings, .. } = self;
        self.are_uplinks_stale |= self.changes.drain(|change| affects_sessions(change, routers, settings));
        if self.are_uplinks_stale {
            self.are_uplinks_stale = routers.iter_mut().any(|router| router.find_uplink(settings).is_err());
        }
    }

    /// Publishes the status, and an event for each session that has come up or failed. Failed retries cause
    /// no further events.
    fn publish_status(&mut self, unroutable: BTreeSet<IpAddr>, now: Instant) {
        let view = Arc::new(BgpView {
            at: now,
            sessions: self.routers.iter().map(|router| router.status(now)).collect(),
            unroutable,
            tied: self.planner.tied,
            passwords: self.routers.iter().map(Router::password_hash).collect(),
        });
        let previous = self.queues.view.swap(Arc::clone(&view));
        for (index, session) in view.sessions.iter().enumerate() {
            // A session that continues after a restart is no news.
            let before = previous.sessions.get(index).map_or((up_or_down(session), false), health);
            if health(session) != before {
                let SessionStatus { router, error, .. } = session.clone();
                let event = Occurrence::Bgp { router, state: up_or_down(session), error }.at(now);
                self.queues.events.put(event, &self.stats);
            }
        }
        self.queues.events.wake_reader();
    }

    fn wait(&self, now: Instant) {
        let mut due = self.planner.next_timeout(now).min(now.after(EXPIRY_INTERVAL));
        let own = [self.rt.waker.as_fd(), self.changes.as_fd()];
        let mut descriptors = Vec::from(own.map(|descriptor| PollFd::new(descriptor, PollFlags::POLLIN)));
        for (events, at) in self.routers.iter().map(|router| router.interest(now)) {
            descriptors.extend(events);
            due = due.min(at);
        }
        // After a signal, the next iteration only runs early.
        let _ = ppoll(&mut descriptors, Some(TimeSpec::from_duration(due.since(clock::now()))), None);
        self.rt.waker.reset();
    }
}

/// Returns the best that any session can do for an address.
fn routability(routers: &[Router], address: IpAddr) -> Routability {
    let each = routers.iter().map(|router| {
        if router.usable_next_hops().for_address(address).is_some() {
            Routability::Routable
        } else if router.next_hops().for_address(address).is_some() {
            Routability::NoCarrier
        } else {
            Routability::NoSession
        }
    });
    each.max().unwrap_or(Routability::NoSession)
}

fn affects_sessions(change: Change<'_>, routers: &[Router], settings: &Settings) -> bool {
    let index = match change {
        Change::Interface { index, .. } => index,
        Change::Address { index, address } if !is_vip(address, settings) => index,
        Change::Address { .. } | Change::DefaultRoute => return false,
    };
    routers.iter().any(|router| router.depends_on(index))
}

fn up_or_down(session: &SessionStatus) -> SessionState {
    if session.state == Known(SessionState::Established) {
        SessionState::Established
    } else {
        SessionState::Idle
    }
}

fn health(session: &SessionStatus) -> (SessionState, bool) {
    (up_or_down(session), session.error.is_some())
}
