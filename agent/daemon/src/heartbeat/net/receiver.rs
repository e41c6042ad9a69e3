//! Receives heartbeats from sockets and serial lines. It runs the same validation as the eBPF program, and
//! writes slots of the same type. Datagrams carry the kernel's receive timestamps.

use std::collections::VecDeque;
use std::iter;
use std::os::fd::AsFd as _;
use std::sync::atomic::Ordering;
use std::time::Duration;

use agent_common::duplicate_node::{self, DuplicateNodes, Origin};
use agent_common::frame::SliceFrame;
use agent_common::maps::connections::is_message;
use agent_common::maps::{Address, ClusterConfig, Counter, Gap, OUTDATED_FRAMES_MAX, PeerSlot};
use agent_common::validate::authenticate;
use agent_common::window::{PeerWindow, Slots, Windows};
use agent_common::wire::at;
use agent_common::{Accepted, Keys, LinkId, NodeId, Reject, receive};
use agent_config::keys::Keyring;
use agent_core::Instant;
use agent_kernel::clock::{self, Clocks};
use agent_kernel::net::datagram::{Batch, Datagram};
use agent_kernel::net::endpoint::LinkEndpoint;

use crate::channels::frame::Frame;
use crate::channels::queue::Sender;
use crate::channels::stats::Stats;
use crate::heartbeat::net::sockets::{LinkSockets, Socket};

/// Maximum number of batches read from one socket per iteration, so that a flood cannot keep the realtime
/// thread from sending.
const BATCHES_MAX: usize = 8;
/// Maximum number of heartbeat gaps buffered per iteration.
const GAPS_MAX: usize = 256;
const FALLBACK_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub struct FrameReceiver {
    validator: Validator,
    batch: Batch,
    /// Time at which the inactive sockets are read next.
    fallbacks_at: Instant,
    /// The queue for connection messages that arrive on the heartbeat port; `None` if there is no `clients`
    /// thread.
    pub messages: Option<Sender<Frame>>,
}

struct Validator {
    config: ClusterConfig,
    keys: Box<Keys>,
    windows: Box<Windows>,
    slots: Box<Slots>,
    duplicates: DuplicateNodes,
    gaps: VecDeque<Gap>,
    /// A sample of the heartbeats that a replay window has rejected. They are not authenticated yet.
    outdated: Vec<Frame>,
}

impl Drop for Validator {
    fn drop(&mut self) {
        agent_config::keys::wipe(&mut *self.keys);
    }
}

impl FrameReceiver {
    pub fn new(config: ClusterConfig, keyring: &Keyring) -> Self {
        let validator = Validator {
            config,
            keys: Box::new([agent_common::maps::KeyState::default(); 256]),
            windows: Box::new([PeerWindow::default(); agent_common::ids::MAX_NODES]),
            slots: Box::new([PeerSlot::EMPTY; agent_common::ids::MAX_NODES]),
            duplicates: DuplicateNodes::default(),
            gaps: VecDeque::with_capacity(GAPS_MAX),
            outdated: Vec::with_capacity(OUTDATED_FRAMES_MAX),
        };
        let mut receiver =
            Self { validator, batch: Batch::default(), fallbacks_at: Instant::ZERO, messages: None };
        receiver.set_keys(keyring);
        receiver
    }

    pub fn set_keys(&mut self, keyring: &Keyring) {
        for (key, state) in self.validator.keys.iter_mut().zip(&keyring.states) {
            *key = *state;
        }
    }

    pub fn set_incarnation(&mut self, incarnation: u64) {
        self.validator.config.incarnation = incarnation;
    }

    pub fn set_deadtime_max(&mut self, deadtime: Duration) {
        self.validator.config.set_deadtime_max(deadtime);
    }

    pub fn slot(&self, node: NodeId) -> Option<&PeerSlot> {
        self.validator.slots.get(node.index())
    }

    /// Returns the latest heartbeats that had this node's own id.
    pub const fn duplicates(&self) -> &DuplicateNodes {
        &self.validator.duplicates
    }

    /// Adds a frame that the kernel's replay window has rejected to the sample.
    pub fn sample_outdated(&mut self, frame: &[u8]) {
        self.validator.sample_outdated(frame);
    }

    /// Takes the next authentic frame from that sample.
    pub fn next_outdated(&mut self) -> Option<Frame> {
        let Validator { outdated, keys, .. } = &mut self.validator;
        iter::from_fn(|| outdated.pop())
            .find(|frame| authenticate(SliceFrame(frame.bytes()), &**keys).is_ok())
    }

    /// Takes the oldest buffered heartbeat gap.
    pub fn next_gap(&mut self) -> Option<Gap> {
        self.validator.gaps.pop_front()
    }

    /// Reads the active sockets, and returns the time up to which everything has been read. Datagrams are
    /// read in arrival order, so for a socket that is not drained this is the arrival time of the last one
    /// read.
    ///
    /// The other sockets receive heartbeats only in unusual setups, such as IPsec or a second NIC. They are
    /// polled once a second and whenever a peer `is_overdue`, so that a flood on them causes no wake-ups.
    pub fn read_sockets(
        &mut self,
        paths: &mut LinkSockets,
        is_overdue: bool,
        now: Instant,
        stats: &Stats,
    ) -> Instant {
        let reads_all = is_overdue || now >= self.fallbacks_at;
        if reads_all {
            self.fallbacks_at = now.after(FALLBACK_POLL_INTERVAL);
        }
        let mut complete = Instant::NEVER;
        for socket in paths.sockets_mut().filter(|socket| socket.is_active || reads_all) {
            socket.read_until = self.read_socket(socket, stats);
            if socket.is_active {
                complete = complete.min(socket.read_until);
            }
        }
        complete
    }

    /// Processes a frame that was read from a serial line of `link` at `at`.
    pub fn receive_serial(
        &mut self,
        frame: &[u8],
        link: LinkId,
        at: Instant,
        stats: &Stats,
    ) -> Result<Accepted, Reject> {
        let origin = Origin { stamp_ns: at.0, source: Address::default(), ifindex: 0 };
        let outcome = self.validator.process(frame, link, origin);
        count(outcome, stats);
        // A frame that is on time for a slow line can still end a heartbeat gap of its node.
        self.validator.record_gap(outcome.ok().and_then(|accepted| accepted.gap));
        outcome
    }

    fn read_socket(&mut self, socket: &mut Socket, stats: &Stats) -> Instant {
        let mut until = socket.read_until;
        for _ in 0..BATCHES_MAX {
            let emptied = clock::now();
            let full = self.batch.receive(socket.channel.as_fd());
            let clocks = Clocks::read();
            for datagram in self.batch.datagrams() {
                if is_message(SliceFrame(datagram.payload), self.validator.config.cluster) {
                    forward_message(datagram.payload, self.messages.as_mut());
                    continue;
                }
                let at = clocks.arrival(datagram.stamp_wall_ns, socket.read_until);
                until = until.max(at);
                let origin = Origin {
                    stamp_ns: at.0,
                    source: datagram.source.map_or_default(Address::from),
                    ifindex: datagram.index.unwrap_or(0),
                };
                let link = arrival_link(&socket.arrivals, &datagram);
                // A valid frame updates its slot; any other is only counted.
                let outcome = self.validator.process(datagram.payload, link, origin);
                // The eBPF program has already counted the frames that it rejected and passed on.
                if !(socket.is_fallback && outcome.is_err_and(Reject::passes)) {
                    count(outcome, stats);
                }
                let accepted = outcome.ok();
                if socket.is_fallback && accepted.is_some() {
                    socket.is_active = true;
                    record_rerouted(&socket.arrivals, link, origin, stats);
                }
                self.validator.record_gap(accepted.and_then(|accepted| accepted.gap).filter(Gap::is_overdue));
            }
            if !full {
                return emptied;
            }
        }
        until
    }
}

impl Validator {
    fn record_gap(&mut self, gap: Option<Gap>) {
        if self.gaps.len() < GAPS_MAX {
            self.gaps.extend(gap);
        }
    }

    fn sample_outdated(&mut self, frame: &[u8]) {
        if self.outdated.len() < OUTDATED_FRAMES_MAX {
            self.outdated.extend(Frame::new(frame));
        }
    }

    fn process(&mut self, frame: &[u8], link: LinkId, origin: Origin) -> Result<Accepted, Reject> {
        let Self { config, keys, windows, slots, duplicates, .. } = self;
        let outcome = receive(frame, link, config, keys, windows, slots, origin.stamp_ns);
        let frame = SliceFrame(frame);
        if outcome == Err(Reject::OwnNode)
            && let Some(entry) = duplicates.get_mut(duplicate_node::entry(frame, config.incarnation))
        {
            duplicate_node::record(entry, frame, config.incarnation, &origin);
        }
        if outcome.is_err_and(Reject::is_outdated) {
            self.sample_outdated(frame.0);
        }
        outcome
    }
}

/// Records a heartbeat that arrived on another interface than its link's.
fn record_rerouted(arrivals: &[LinkEndpoint], link: LinkId, origin: Origin, stats: &Stats) {
    let is_expected = arrivals.iter().any(|arrival| arrival.index == origin.ifindex);
    if let (false, Some(index), Some(at)) =
        (is_expected, stats.rerouted_index.get(link.index()), stats.rerouted_ns.get(link.index()))
    {
        index.store(origin.ifindex, Ordering::Relaxed);
        at.store(origin.stamp_ns, Ordering::Relaxed);
    }
}

/// Forwards a connection message. If the queue is full it is dropped, and the sender repeats it later.
fn forward_message(message: &[u8], to: Option<&mut Sender<Frame>>) {
    if let (Some(to), Some(frame)) = (to, Frame::new(message)) {
        let _ = to.send(frame);
    }
}

/// Determines a datagram's link as the eBPF program does: the link in its header, if that link is configured
/// for this interface and address. Otherwise returns another link, so that validation rejects the frame.
fn arrival_link(arrivals: &[LinkEndpoint], datagram: &Datagram<'_>) -> LinkId {
    let named = datagram.payload.get(at::LINK).copied().unwrap_or(0);
    let fits = arrivals
        .iter()
        .find(|arrival| arrival.link.raw() == named && arrival.accepts(datagram.destination, datagram.index));
    match fits {
        Some(arrival) => arrival.link,
        None => LinkId::all().find(|link| link.raw() != named).unwrap_or(LinkId::FIRST),
    }
}

fn count(outcome: Result<Accepted, Reject>, stats: &Stats) {
    match outcome {
        Ok(accepted) => {
            let counter = if accepted.newest { Counter::Accepted } else { Counter::Copies };
            increment(stats, counter.index());
            if accepted.has_changed {
                increment(stats, Counter::Notifications.index());
            }
        }
        Err(reason) => increment(stats, reason.index()),
    }
}

fn increment(stats: &Stats, index: usize) {
    if let Some(counter) = stats.socket.get(index) {
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::{Datagram, LinkEndpoint, arrival_link};
    use agent_common::LinkId;
    use agent_common::wire::at;

    #[test]
    fn link_must_match_the_arrival_address_and_interface() {
        let link = LinkId::new(3).expect("in range");
        let own: std::net::IpAddr = "10.0.0.1".parse().expect("an address");
        let arrivals = [LinkEndpoint {
            link,
            interface: "eth0".to_owned(),
            device: "eth0".to_owned(),
            index: 2,
            port: 694,
            destination: own,
            source: None,
            is_routed: false,
        }];
        let mut payload = [0; 64];
        payload[at::LINK] = 3;
        let datagram = |destination, index| Datagram {
            payload: &payload,
            stamp_wall_ns: None,
            destination: Some(destination),
            index: Some(index),
            source: None,
        };
        assert_eq!(arrival_link(&arrivals, &datagram(own, 2)), link);
        assert_ne!(arrival_link(&arrivals, &datagram(own, 9)), link);
        let broadcast = "10.0.0.255".parse().expect("an address");
        assert_ne!(arrival_link(&arrivals, &datagram(broadcast, 2)), link);
        assert_ne!(arrival_link(&[], &datagram(own, 2)), link);
    }
}
