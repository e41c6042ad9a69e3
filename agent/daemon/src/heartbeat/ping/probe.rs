//! Probes a ping group at the pace of a gateway, during an inquiry. Its own interval may be far too long for that. This
//! runs on the `gateway` thread, and does not change the group's state.

use std::io;

use agent_config::machine::{self, source_towards};
use agent_config::settings::PingTarget;

use crate::heartbeat::ping::packet::{BUFFER_LEN, Echo, Identity};
use crate::heartbeat::ping::socket::{Family, Socket, is_from};

/// Maximum number of messages read from one socket per probe.
const READ_MAX: usize = 256;

pub struct PingProbe {
    targets: Vec<PingTarget>,
    /// The interfaces through which the targets are reached, as far as they have a route.
    interfaces: Vec<String>,
    sockets: Vec<Socket>,
    identity: Identity,
    sequence: u64,
}

impl PingProbe {
    pub fn open(targets: &[PingTarget]) -> io::Result<Self> {
        let has_targets =
            |family: &Family| targets.iter().any(|target| Family::from_address(target.address) == *family);
        let families = [Family::V4, Family::V6].into_iter().filter(has_targets);
        let sockets: Vec<Socket> = families.map(Socket::open).collect::<Result<_, _>>()?;
        sockets.iter().try_for_each(|socket| socket.reserve(targets.len()))?;
        let own = machine::interfaces()?;
        let routed_through = |target: &PingTarget| {
            let source = source_towards(target.address).ok()?;
            let mut own = own.iter();
            let found =
                own.find(|interface| interface.addresses.iter().any(|(address, _)| *address == source));
            found.map(|interface| interface.name.clone())
        };
        let interfaces =
            targets.iter().filter_map(|target| target.interface.clone().or_else(|| routed_through(target)));
        Ok(Self {
            targets: targets.to_vec(),
            interfaces: interfaces.collect(),
            sockets,
            identity: Identity::random()?,
            sequence: 0,
        })
    }

    /// Returns whether an answer shows that one of these interfaces works.
    pub fn is_behind(&self, interfaces: &[String]) -> bool {
        self.interfaces.iter().all(|name| interfaces.contains(name))
    }

    /// Sends a request to each target without blocking, and returns whether a reply has arrived since the previous
    /// ones.
    pub fn poll(&mut self) -> bool {
        let replies: usize = self.sockets.iter().map(|socket| self.count_replies(socket)).sum();
        self.sequence += 1;
        let echo = Echo { group: 0, target: 0, sequence: self.sequence };
        for target in &self.targets {
            let family = Family::from_address(target.address);
            if let Some(socket) = self.sockets.iter().find(|socket| socket.family == family) {
                // A request that cannot be sent gets no reply.
                let _ = socket.send(target, &self.identity.request(target.address, echo), false);
            }
        }
        replies != 0
    }

    fn count_replies(&self, socket: &Socket) -> usize {
        let mut buffer = [0; BUFFER_LEN];
        let messages = std::iter::from_fn(|| {
            let (from, message) = socket.receive(&mut buffer)?;
            let is_from_target = self.targets.iter().any(|target| is_from(from, target));
            Some(is_from_target && self.identity.parse_reply(from.ip(), message).is_some())
        });
        messages.take(READ_MAX).filter(|is_reply| *is_reply).count()
    }
}
