//! Runs the main loop of the `ping` thread. Each iteration reads the replies first, so that a target whose
//! reply has arrived is not declared dead.

use std::io;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use agent_config::settings::Settings;
use agent_kernel::clock;
use agent_kernel::waker::Waker;
use nix::errno::Errno;
use tracing::{info, warn};

use crate::channels::pings::PingView;
use crate::channels::queue::Sender;
use crate::channels::stats::Stats;
use crate::channels::thread_events::{Occurrence, ThreadEvent};
use crate::heartbeat::ping::SharedResults;
use crate::heartbeat::ping::groups::{GroupChange, PingGroups, TargetId};
use crate::heartbeat::ping::packet::{BUFFER_LEN, Echo, Identity};
use crate::heartbeat::ping::socket::{Family, Kind, Socket, is_from};

/// Maximum number of messages read from one socket per iteration.
const READ_MAX: usize = 256;
/// Maximum number of requests sent per iteration.
const SEND_MAX: usize = 256;

pub(super) struct Pinger {
    settings: Arc<Settings>,
    stats: Arc<Stats>,
    shared: Arc<SharedResults>,
    waker: Waker,
    /// Wakes the realtime thread.
    rt: Waker,
    events: Sender<ThreadEvent>,
    view: triple_buffer::Input<PingView>,
    sockets: Vec<Socket>,
    identity: Identity,
    groups: PingGroups,
}

impl Pinger {
    /// Opens the sockets. If one cannot be opened, the targets of its address family appear dead.
    pub(super) fn new(
        settings: Arc<Settings>,
        stats: Arc<Stats>,
        shared: Arc<SharedResults>,
        waker: Waker,
        rt: Waker,
        events: Sender<ThreadEvent>,
        mut view: triple_buffer::Input<PingView>,
    ) -> io::Result<Self> {
        let identity = Identity::random()?;
        let families = [Family::V4, Family::V6].into_iter().filter(|family| has_targets(&settings, *family));
        let sockets: Vec<Socket> = families.filter_map(open).collect();
        let targets = settings.pings.iter().map(|ping| ping.targets.len()).sum();
        sockets.iter().try_for_each(|socket| socket.reserve(targets))?;
        let groups = PingGroups::new(&settings.pings, clock::now());
        view.write(groups.view());
        Ok(Self { settings, stats, shared, waker, rt, events, view, sockets, identity, groups })
    }

    /// Runs until the realtime thread drops its reference to the shared results.
    pub(super) fn run(mut self) {
        while Arc::strong_count(&self.shared) > 1 {
            let now = clock::now();
            self.read_replies();
            self.groups.check_timeouts(now);
            self.send_requests();
            self.report();
            self.waker.wait(self.sockets.iter().map(|socket| socket.as_fd()), self.groups.due_at());
        }
    }

    fn read_replies(&mut self) {
        let mut buffer = [0; BUFFER_LEN];
        for socket in &self.sockets {
            for _ in 0..READ_MAX {
                let Some((from, message)) = socket.receive(&mut buffer) else { break };
                let reply = self.identity.parse_reply(from.ip(), message).and_then(|echo| {
                    let id = TargetId { group: echo.group.into(), target: echo.target.into() };
                    let target = self.settings.pings.get(id.group)?.targets.get(id.target)?;
                    let sent_at = is_from(from, target)
                        .then(|| self.groups.record_reply(id, echo.sequence, clock::now()))
                        .flatten()?;
                    Some((id.group, sent_at))
                });
                let Some((group, sent_at)) = reply else {
                    self.groups.ignore();
                    continue;
                };
                if self.settings.tie_break_ping == Some(group)
                    && self.shared.reached_ns.fetch_max(sent_at.0, Ordering::Relaxed) < sent_at.0
                {
                    self.rt.wake();
                }
            }
        }
    }

    fn send_requests(&mut self) {
        let now = clock::now();
        for _ in 0..SEND_MAX {
            let Some(id) = self.groups.due(now) else { return };
            let target = self.settings.pings.get(id.group).and_then(|ping| ping.targets.get(id.target));
            let Some(target) = target else { return };
            let was_answered = self.groups.was_answered(id);
            // Read the clock before sending: a reply proves that the target was reachable at this time or
            // later.
            let sequence = self.groups.start_request(id, clock::now());
            let echo = Echo { group: id.group as u8, target: id.target as u8, sequence };
            let request = self.identity.request(target.address, echo);
            let socket =
                self.sockets.iter().find(|socket| socket.family == Family::from_address(target.address));
            self.groups
                .sent(id, socket.is_some_and(|socket| socket.send(target, &request, was_answered).is_ok()));
        }
    }

    fn report(&mut self) {
        for GroupChange { at, group, from, to } in self.groups.take_changes() {
            self.events.put(Occurrence::Ping { group: group as u8, from, to }.at(at), &self.stats);
        }
        self.view.write(self.groups.view());
        self.events.wake_reader();
        if let Some(score) = self.groups.score()
            && self.shared.score.swap(score, Ordering::Relaxed) != score
        {
            self.rt.wake();
        }
    }
}

fn has_targets(settings: &Settings, family: Family) -> bool {
    let mut targets = settings.pings.iter().flat_map(|ping| &ping.targets);
    targets.any(|target| Family::from_address(target.address) == family)
}

fn open(family: Family) -> Option<Socket> {
    match Socket::open(family) {
        Ok(socket) => {
            let how = match socket.kind {
                Kind::Unprivileged => "an unprivileged socket",
                Kind::Raw => "a raw socket",
            };
            info!("ping groups: {family:?} targets are pinged through {how}");
            Some(socket)
        }
        Err(errno) => {
            let remedy = if matches!(errno, Errno::EPERM | Errno::EACCES) {
                " (grant CAP_NET_RAW, or add the agent's group to net.ipv4.ping_group_range)"
            } else {
                ""
            };
            warn!("{family:?} targets cannot be pinged: {errno}{remedy}");
            None
        }
    }
}
