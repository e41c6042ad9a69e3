//! Builds heartbeat packets for tests, and provides a reference parser to compare the XDP program's parser
//! with.
//!
//! Only the layer above UDP is shared with the XDP program.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use agent_common::{
    Beat, KeyId, LinkId, NodeId, NodeState,
    maps::{ClusterConfig, KeyState, LinkConfig, LinkTable},
    wire::{self, FRAME_MAX, Names},
};

pub const ME: u8 = 0;
pub const PEER: u8 = 1;
/// Nodes 0 to 2 are configured.
pub const NODES: u32 = 0b111;
/// The port of links 0 to 2.
pub const PORT: u16 = 694;
/// Our own incarnation.
pub const OWN_INCARNATION: u64 = 77;
/// Upper bound of the deadtime.
pub const DEADTIME_MAX_US: u32 = 2_000_000;
/// The interface on which test runs arrive. A test run without a context is received by `lo`.
pub const INTERFACE: u32 = 1;
/// The id of the signing key.
pub const KEY: u8 = 1;

/// A link of the test cluster.
#[derive(Clone, Copy, Debug)]
pub struct TestLink {
    pub id: u8,
    /// The interface on which its frames arrive.
    pub ifindex: u32,
    pub port: u16,
    pub destination: IpAddr,
}

/// The links: IPv4, IPv6, another interface, multicast on another port.
pub const LINKS: [TestLink; 4] = [
    TestLink { id: 0, ifindex: INTERFACE, port: PORT, destination: IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)) },
    TestLink {
        id: 1,
        ifindex: INTERFACE,
        port: PORT,
        destination: IpAddr::V6(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 1)),
    },
    TestLink { id: 2, ifindex: 2, port: PORT, destination: IpAddr::V4(Ipv4Addr::new(10, 0, 1, 1)) },
    TestLink {
        id: 3,
        ifindex: INTERFACE,
        port: 5405,
        destination: IpAddr::V4(Ipv4Addr::new(239, 192, 0, 1)),
    },
];

/// Returns the links in the format of the eBPF map.
pub fn link_table() -> LinkTable {
    let mut table = LinkTable::default();
    for link in &LINKS {
        table.links[usize::from(link.id)] = LinkConfig {
            ifindex: link.ifindex,
            port: u32::from(link.port),
            destination: link.destination.into(),
        };
    }
    table
}

/// Returns the cluster settings in the format of the eBPF map.
pub fn cluster_config() -> ClusterConfig {
    ClusterConfig {
        cluster: wire::cluster_id("test"),
        nodes: NODES,
        incarnation: OWN_INCARNATION,
        deadtime_max_us: DEADTIME_MAX_US,
        me: u32::from(ME),
        wall_ms_at_zero: 0,
    }
}

/// Returns the key with this id. Only keys 1 and 2 exist.
pub fn key(id: u8) -> KeyState {
    match id {
        1 | 2 => KeyState::from_secret(&[0x40 + id; 32]),
        _ => KeyState::default(),
    }
}

/// Returns a regular heartbeat that acknowledges our current incarnation.
///
/// # Panics
/// On a node id that is out of range.
pub fn beat(node: u8, incarnation: u64, seq: u64) -> Beat {
    let mut beat = Beat::empty(NodeId::new(node).expect("a node id"));
    beat.state = NodeState::Up;
    beat.incarnation = incarnation;
    beat.seq = seq;
    beat.sent_ns = seq * 10_000_000;
    beat.keepalive_us = 10_000;
    beat.deadtime_us = 50_000;
    if let Some(me) = NodeId::new(ME).filter(|me| *me != beat.node) {
        beat.acked.insert(me);
        beat.acks[me.index()] = agent_common::Ack { incarnation: OWN_INCARNATION, seq: 9, votes_version: 0 };
    }
    beat.dead_nodes = Some(agent_common::NodeSet::EMPTY);
    beat
}

/// Returns the name hashes of the test cluster. A group's hash is its id plus one.
pub fn names() -> Names {
    Names { cluster: cluster_config().cluster, groups: std::array::from_fn(|id| id as u32 + 1) }
}

/// Encodes and signs a heartbeat for a link.
///
/// # Panics
/// On a link id that is out of range.
pub fn frame(beat: &Beat, link: u8) -> Vec<u8> {
    let mut out = [0; FRAME_MAX];
    let id = KeyId::new(KEY).expect("a key id");
    let link = LinkId::new(link).expect("a link id");
    let len = wire::encode(beat, link, beat.keepalive_us, &names(), id, &key(KEY), &mut out);
    out[..len].to_vec()
}

/// Changes a frame and signs it again, so that only the change can cause a rejection.
pub fn resigned(mut frame: Vec<u8>, change: impl FnOnce(&mut [u8])) -> Vec<u8> {
    change(&mut frame);
    wire::sign(&mut frame, &key(KEY));
    frame
}

/// Changes a frame and recomputes its screen (the SipHash pre-check), but not its HMAC tag. That is
/// impossible without the key.
///
/// # Panics
/// When the frame has no heartbeat's length.
pub fn screened(mut frame: Vec<u8>, change: impl FnOnce(&mut [u8])) -> Vec<u8> {
    change(&mut frame);
    let screen = agent_common::screen::screen(key(KEY).screen, agent_common::frame::SliceFrame(&frame));
    let screen = screen.expect("a heartbeat's length");
    frame[wire::at::SCREEN..wire::HEADER_LEN].copy_from_slice(&screen.to_le_bytes());
    frame
}

/// A UDP packet whose header fields a test can set individually.
#[derive(Clone, Debug)]
pub struct Packet {
    /// Tag protocol ids, outermost first.
    pub tags: Vec<u16>,
    pub destination: IpAddr,
    pub port: u16,
    pub options: u8,
    /// IPv4 flags and fragment offset.
    pub fragment: u16,
    pub protocol: u8,
    /// Added to the UDP header's length.
    pub udp_len_error: i32,
    /// Added to the IP header's length.
    pub ip_len_error: i32,
    pub padding: usize,
    pub payload: Vec<u8>,
}

impl Packet {
    /// Returns a valid packet with `payload`, addressed to `link`.
    pub fn on(link: u8, payload: Vec<u8>) -> Self {
        let link = &LINKS[usize::from(link)];
        Self {
            tags: Vec::new(),
            destination: link.destination,
            port: link.port,
            options: 0,
            fragment: 0,
            protocol: 17,
            udp_len_error: 0,
            ip_len_error: 0,
            padding: 0,
            payload,
        }
    }

    pub fn bytes(&self) -> Vec<u8> {
        let mut bytes = vec![0x02; 12];
        for tag in &self.tags {
            bytes.extend(tag.to_be_bytes());
            bytes.extend(100u16.to_be_bytes());
        }
        let udp_len = 8 + self.payload.len();
        match self.destination {
            IpAddr::V4(destination) => self.ipv4(&mut bytes, destination, udp_len),
            IpAddr::V6(destination) => self.ipv6(&mut bytes, destination, udp_len),
        }
        bytes.extend(40_000u16.to_be_bytes());
        bytes.extend(self.port.to_be_bytes());
        bytes.extend(with_error(udp_len, self.udp_len_error).to_be_bytes());
        bytes.extend([0, 0]);
        bytes.extend(&self.payload);
        bytes.resize(bytes.len() + self.padding, 0);
        bytes
    }

    fn ipv4(&self, bytes: &mut Vec<u8>, destination: Ipv4Addr, udp_len: usize) {
        let header_len = 20 + 4 * usize::from(self.options);
        bytes.extend(0x0800u16.to_be_bytes());
        bytes.extend([0x45 + self.options, 0]);
        bytes.extend(with_error(header_len + udp_len, self.ip_len_error).to_be_bytes());
        bytes.extend([0, 1]);
        bytes.extend(self.fragment.to_be_bytes());
        bytes.extend([64, self.protocol, 0, 0]);
        bytes.extend([10, 0, 0, 2]);
        bytes.extend(destination.octets());
        bytes.extend(std::iter::repeat_n(1, 4 * usize::from(self.options)));
    }

    fn ipv6(&self, bytes: &mut Vec<u8>, destination: Ipv6Addr, udp_len: usize) {
        bytes.extend(0x86ddu16.to_be_bytes());
        bytes.extend([0x60, 0, 0, 0]);
        bytes.extend(with_error(udp_len, self.ip_len_error).to_be_bytes());
        bytes.extend([self.protocol, 64]);
        bytes.extend(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 2).octets());
        bytes.extend(destination.octets());
    }
}

fn with_error(len: usize, error: i32) -> u16 {
    (len as i32 + error) as u16
}

/// A UDP datagram, as the reference parser extracts it.
#[derive(Clone, Debug)]
pub struct Datagram<'a> {
    pub destination: IpAddr,
    pub port: u16,
    pub payload: &'a [u8],
    /// Whether the packet has a VLAN tag.
    pub is_tagged: bool,
}

/// Parses a packet. Returns `None` unless it is a complete, unfragmented UDP datagram with at most two VLAN
/// tags.
pub fn parse_udp(packet: &[u8]) -> Option<Datagram<'_>> {
    let be16 = |bytes: &[u8], at: usize| bytes.get(at..at + 2).map(|b| u16::from_be_bytes([b[0], b[1]]));
    let mut rest = packet.get(12..)?;
    let mut tags = 0;
    while matches!(be16(rest, 0)?, 0x8100 | 0x88a8) {
        tags += 1;
        rest = rest.get(4..)?;
    }
    let kind = be16(rest, 0)?;
    let ip = rest.get(2..)?;
    if tags > 2 {
        return None;
    }
    let (destination, header_len, len) = match kind {
        0x0800 => {
            let header_len = usize::from(*ip.first()? & 15) * 4;
            let plain =
                ip[0] >> 4 == 4 && header_len >= 20 && be16(ip, 6)? & 0x3fff == 0 && *ip.get(9)? == 17;
            let destination: [u8; 4] = ip.get(16..20)?.try_into().ok()?;
            let len = usize::from(be16(ip, 2)?).checked_sub(header_len)?;
            plain.then_some((IpAddr::from(destination), header_len, len))?
        }
        0x86dd => {
            let plain = ip.first()? >> 4 == 6 && *ip.get(6)? == 17;
            let destination: [u8; 16] = ip.get(24..40)?.try_into().ok()?;
            plain.then_some((IpAddr::from(destination).to_canonical(), 40, usize::from(be16(ip, 4)?)))?
        }
        _ => return None,
    };
    let udp = ip.get(header_len..header_len + len)?;
    let payload = udp.get(8..)?;
    let port = be16(udp, 2)?;
    (usize::from(be16(udp, 4)?) == len).then_some(Datagram {
        destination,
        port,
        payload,
        is_tagged: tags > 0,
    })
}

/// Finds the link to whose address and port a datagram was sent.
///
/// - `Some(Some(link))`: the frame names such a link, and that link is on the test interface.
/// - `Some(None)`: such a link exists, but the frame does not name it or it is on another interface.
/// - `None`: there is no such link. For a tagged packet only links of the test interface count, because the
///   other interfaces may be VLANs on top of it.
pub fn find_link(datagram: &Datagram<'_>) -> Option<Option<LinkId>> {
    let sent_to = |link: &&TestLink| link.port == datagram.port && link.destination == datagram.destination;
    let _any = LINKS.iter().filter(sent_to).find(|link| link.ifindex == INTERFACE || !datagram.is_tagged)?;
    let named = datagram.payload.get(wire::at::LINK).copied();
    let link = LINKS.iter().filter(sent_to).find(|link| link.ifindex == INTERFACE && Some(link.id) == named);
    Some(link.and_then(|link| LinkId::new(link.id)))
}
