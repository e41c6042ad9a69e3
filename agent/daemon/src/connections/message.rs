//! Encodes and decodes the messages in which a group's holder sends its TCP connections to the other eligible nodes.
//!
//! ```text
//!  0       3 4    5     6     7       8         12      16              24              32      52       60
//!  | "XBC",1 |key |node | kind| bounds| cluster | group | incarnation   | sequence      | zeroes | screen | runs
//! a run: family u8 (4 or 6), virtual IP, port u16, count u8, then for each client: address, port u16
//! zeroes up to 55 + 64k bytes, then the tag of 16 bytes, then zeroes up to whole blocks of 64 bytes
//! ```
//! - A message has the framing of a heartbeat (`agent_common::format`). The same code signs it, with a key derived
//!   from the heartbeat key. The eBPF program copies it in whole blocks.
//! - A receiver skips a message of unknown `kind`.
//! - The sequence number increases within an incarnation. A receiver ignores one that is not above the last.
//! - There are no acknowledgements. The full list is repeated periodically, which repairs any loss. A chunk of the
//!   list replaces all of the receiver's entries from the chunk's first connection to its last. `bounds` marks the
//!   first (1) and the last (2) chunk. Each chunk begins with the last connection of the previous one.
//! - The list of long-lived clients is chunked in the same way. `expected_clients` describes its encoding.
//! - A message about a drain has no runs, but a payload that `drain::message` describes.

use std::net::IpAddr;

use agent_common::auth::hmac::frame_tag;
use agent_common::auth::sha256::Work;
use agent_common::frame::{Frame as _, SliceFrame};
use agent_common::maps::KeyState;
use agent_common::maps::connections::{MESSAGE_BLOCK, MESSAGE_MAGIC, MESSAGE_MAX, MESSAGE_MIN};
use agent_common::wire::{BODY_MIN, HEADER_LEN, TAG_LEN, padded, sign};
use agent_common::{KeyId, NodeId};
use agent_config::keys::Keyring;

use crate::connections::connection::{Connection, Endpoint};

/// The format version, in the fourth byte.
const VERSION: u8 = 1;
/// Padding after the tag, which extends a message to whole blocks.
const FILL: usize = (MESSAGE_MIN - BODY_MIN - TAG_LEN) % MESSAGE_BLOCK;
/// Maximum length of a message before its tag.
const BODY_MAX: usize = MESSAGE_MAX - FILL - TAG_LEN;

mod at {
    pub(super) const KEY: usize = 4;
    pub(super) const NODE: usize = 5;
    pub(super) const KIND: usize = 6;
    pub(super) const BOUNDS: usize = 7;
    pub(super) const CLUSTER: usize = 8;
    pub(super) const GROUP: usize = 12;
    pub(super) const INCARNATION: usize = 16;
    pub(super) const SEQ: usize = 24;
}

/// The label that is signed with the heartbeat key to derive the message key. It is not a valid heartbeat.
const KEY_LABEL: &[u8] = b"clients";
const IPV4: u8 = 4;
const IPV6: u8 = 6;
const FIRST: u8 = 1;
const LAST: u8 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageKind {
    Opened,
    Ended,
    /// A chunk of the full connection list.
    Listed {
        is_first: bool,
        is_last: bool,
    },
    /// A chunk of the list of clients that should reconnect after a failover or switchover.
    ExpectedClients {
        is_first: bool,
        is_last: bool,
    },
    /// A step of a drain.
    Drain,
}

impl MessageKind {
    const fn bytes(self) -> [u8; 2] {
        match self {
            Self::Opened => [1, 0],
            Self::Ended => [2, 0],
            Self::Listed { is_first, is_last } => [3, bounds(is_first, is_last)],
            Self::ExpectedClients { is_first, is_last } => [4, bounds(is_first, is_last)],
            Self::Drain => [5, 0],
        }
    }

    /// Returns `None` for a kind that a later release added.
    const fn from_bytes(bytes: [u8; 2]) -> Option<Self> {
        match bytes {
            [1, _] => Some(Self::Opened),
            [2, _] => Some(Self::Ended),
            [3, bounds] => Some(Self::Listed { is_first: bounds & FIRST != 0, is_last: bounds & LAST != 0 }),
            [4, bounds] => {
                Some(Self::ExpectedClients { is_first: bounds & FIRST != 0, is_last: bounds & LAST != 0 })
            }
            [5, _] => Some(Self::Drain),
            _ => None,
        }
    }
}

const fn bounds(is_first: bool, is_last: bool) -> u8 {
    (if is_first { FIRST } else { 0 }) | if is_last { LAST } else { 0 }
}

/// The connections of one message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    pub connections: Vec<Connection>,
    /// Encoded length in bytes.
    length: usize,
}

impl Batch {
    /// Appends a connection. Returns false if the message is full.
    pub fn push(&mut self, connection: Connection) -> bool {
        let endpoint = if connection.service.address.is_ipv4() { 4 + 2 } else { 16 + 2 };
        let continues_run = self.connections.last().is_some_and(|last| last.service == connection.service);
        let head = if continues_run { 0 } else { 1 + endpoint + 1 };
        let length = self.length + head + endpoint;
        let fits = HEADER_LEN + length <= BODY_MAX;
        if fits {
            self.connections.push(connection);
            self.length = length;
        }
        fits
    }

    pub fn is_empty(&self) -> bool {
        self.connections.is_empty()
    }
}

/// The part of a message between its header and its padding.
pub trait Content {
    fn write(&self, frame: &mut Vec<u8>);
}

impl Content for Batch {
    fn write(&self, frame: &mut Vec<u8>) {
        for run in self.connections.chunk_by(|one, next| one.service == next.service) {
            let Some(Connection { service, .. }) = run.first() else { continue };
            frame.push(if service.address.is_ipv4() { IPV4 } else { IPV6 });
            put(frame, service);
            // A message holds fewer than 256 connections.
            frame.push(run.len() as u8);
            run.iter().for_each(|connection| put(frame, &connection.client));
        }
    }
}

/// The header fields that identify the sender and the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub node: NodeId,
    pub cluster: u32,
    /// The hash of the group's name, as in heartbeats.
    pub group: u32,
    pub incarnation: u64,
    pub seq: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub header: Header,
    pub kind: MessageKind,
    pub connections: Vec<Connection>,
    /// The content of a [`MessageKind::Drain`], with its padding.
    pub payload: Vec<u8>,
}

/// Derives the message keys from the heartbeat keys.
pub fn derive_keys(heartbeats: &Keyring) -> Keyring {
    Keyring { sign_with: heartbeats.sign_with, states: heartbeats.states.iter().map(derive_key).collect() }
}

fn derive_key(key: &KeyState) -> KeyState {
    if key.valid == 0 {
        return KeyState::default();
    }
    let mut text = [0; BODY_MIN + TAG_LEN];
    text[..KEY_LABEL.len()].copy_from_slice(KEY_LABEL);
    sign(&mut text, key);
    KeyState::from_secret(&text[BODY_MIN..])
}

pub fn encode(header: &Header, kind: MessageKind, content: &impl Content, keys: &Keyring) -> Vec<u8> {
    let mut frame = Vec::with_capacity(MESSAGE_MAX);
    frame.extend(MESSAGE_MAGIC);
    frame.extend([VERSION, keys.sign_with.raw(), header.node.raw()]);
    frame.extend(kind.bytes());
    frame.extend(header.cluster.to_be_bytes());
    frame.extend(header.group.to_be_bytes());
    frame.extend(header.incarnation.to_be_bytes());
    frame.extend(header.seq.to_be_bytes());
    frame.resize(HEADER_LEN, 0);
    content.write(&mut frame);
    frame.resize(padded(frame.len()) + TAG_LEN, 0);
    if let Some(key) = key(&frame, keys) {
        sign(&mut frame, key);
    }
    frame.resize(frame.len() + FILL, 0);
    frame
}

fn put(frame: &mut Vec<u8>, endpoint: &Endpoint) {
    match endpoint.address {
        IpAddr::V4(address) => frame.extend(address.octets()),
        IpAddr::V6(address) => frame.extend(address.octets()),
    }
    frame.extend(endpoint.port.to_be_bytes());
}

/// Returns `None` if the message is not authentic, or uses a later format.
pub fn decode(message: &[u8], keys: &Keyring) -> Option<Message> {
    let is_whole =
        (MESSAGE_MIN..=MESSAGE_MAX).contains(&message.len()) && message.len().is_multiple_of(MESSAGE_BLOCK);
    let frame = message.get(..message.len().saturating_sub(FILL)).filter(|_| is_whole)?;
    let is_known = frame.starts_with(&MESSAGE_MAGIC) && frame.get(MESSAGE_MAGIC.len()) == Some(&VERSION);
    if !is_known || !is_signed(frame, key(frame, keys)?) {
        return None;
    }
    let read = SliceFrame(frame);
    let header = Header {
        node: NodeId::new(read.byte(at::NODE))?,
        cluster: read.be32(at::CLUSTER),
        group: read.be32(at::GROUP),
        incarnation: read.be64(at::INCARNATION),
        seq: read.be64(at::SEQ),
    };
    let kind = MessageKind::from_bytes([read.byte(at::KIND), read.byte(at::BOUNDS)])?;
    let content = frame.get(HEADER_LEN..frame.len() - TAG_LEN)?;
    Some(if kind == MessageKind::Drain {
        Message { header, kind, connections: Vec::new(), payload: content.to_vec() }
    } else {
        Message { header, kind, connections: runs(content)?, payload: Vec::new() }
    })
}

fn key<'k>(frame: &[u8], keys: &'k Keyring) -> Option<&'k KeyState> {
    let id = KeyId::new(*frame.get(at::KEY)?)?;
    keys.states.get(usize::from(id.raw())).filter(|key| key.valid != 0)
}

/// Verifies the tag in constant time.
fn is_signed(frame: &[u8], key: &KeyState) -> bool {
    let Ok(tag) = frame_tag(key, SliceFrame(frame), Work::default()) else { return false };
    let Some(found) = frame.last_chunk::<TAG_LEN>() else { return false };
    let tag = tag.map(u32::to_be_bytes);
    tag.as_flattened().iter().zip(found).fold(0, |difference, (one, other)| difference | one ^ other) == 0
}

fn runs(mut bytes: &[u8]) -> Option<Vec<Connection>> {
    let mut connections = Vec::new();
    while let Some((family, rest)) = bytes.split_first().filter(|(family, _)| **family != 0) {
        let (service, rest) = endpoint(*family, rest)?;
        let (count, mut rest) = rest.split_first()?;
        for _ in 0..*count {
            let (client, tail) = endpoint(*family, rest)?;
            connections.push(Connection { service, client });
            rest = tail;
        }
        bytes = rest;
    }
    Some(connections)
}

fn endpoint(family: u8, bytes: &[u8]) -> Option<(Endpoint, &[u8])> {
    let (address, rest) = match family {
        IPV4 => bytes.split_first_chunk::<4>().map(|(octets, rest)| (IpAddr::from(*octets), rest))?,
        IPV6 => bytes.split_first_chunk::<16>().map(|(octets, rest)| (IpAddr::from(*octets), rest))?,
        _ => return None,
    };
    let (port, rest) = rest.split_first_chunk()?;
    Some((Endpoint { address, port: u16::from_be_bytes(*port) }, rest))
}

#[cfg(test)]
pub(super) mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::connections::connection::tests::client;

    pub(crate) fn keys() -> Keyring {
        let mut states = vec![KeyState::default(); 256];
        states[1] = KeyState::from_secret(&[7; 32]);
        states[2] = KeyState::from_secret(&[8; 32]);
        derive_keys(&Keyring { sign_with: KeyId::new(1).unwrap(), states })
    }

    pub(crate) fn test_header() -> Header {
        let node = NodeId::new(1).unwrap();
        Header { node, cluster: 7, group: 9, incarnation: 3, seq: 4 }
    }

    fn batch(connections: impl IntoIterator<Item = Connection>) -> Batch {
        let mut batch = Batch::default();
        for connection in connections {
            assert!(batch.push(connection));
        }
        batch
    }

    fn any_connection() -> impl Strategy<Value = Connection> {
        let v4 = any::<([u8; 4], u16)>().prop_map(|(octets, port)| Endpoint { address: octets.into(), port });
        let v6 =
            any::<([u8; 16], u16)>().prop_map(|(octets, port)| Endpoint { address: octets.into(), port });
        let connection = |(service, client)| Connection { service, client };
        prop_oneof![(v4.clone(), v4).prop_map(connection), (v6.clone(), v6).prop_map(connection)]
    }

    proptest! {
        #[test]
        fn messages_round_trip(connections in prop::collection::vec(any_connection(), 0..35)) {
            let keys = keys();
            for kind in [
                MessageKind::Opened,
                MessageKind::Ended,
                MessageKind::Listed { is_first: true, is_last: false },
                MessageKind::Listed { is_first: false, is_last: true },
            ] {
                let frame = encode(&test_header(), kind, &batch(connections.iter().copied()), &keys);
                let message = Message { header: test_header(), kind, connections: connections.clone(), payload: Vec::new() };
                prop_assert_eq!(decode(&frame, &keys), Some(message));
            }
        }

        /// A sender that has the key can still be faulty.
        #[test]
        fn decoding_never_panics(content in prop::collection::vec(any::<u8>(), BODY_MAX - HEADER_LEN)) {
            let mut frame = encode(&test_header(), MessageKind::Opened, &Batch::default(), &keys());
            frame.resize(HEADER_LEN, 0);
            frame.extend(content);
            frame.resize(BODY_MAX + TAG_LEN, 0);
            sign(&mut frame, &keys().states[1]);
            frame.resize(MESSAGE_MAX, 0);
            if let Some(message) = decode(&frame, &keys()) {
                prop_assert!(message.connections.len() < 256);
            }
        }
    }

    #[test]
    fn a_message_has_room_for_200_clients() {
        let mut batch = Batch::default();
        let count = (0..=u16::MAX).take_while(|number| batch.push(client(*number))).count();
        assert!(count > 200 && count < 256, "{count}");
        assert_eq!(encode(&test_header(), MessageKind::Opened, &batch, &keys()).len(), MESSAGE_MAX);
    }

    #[test]
    fn only_messages_signed_with_the_derived_key_are_accepted() {
        let (keys, all) = (keys(), batch([client(1), client(2)]));
        let frame = encode(&test_header(), MessageKind::Opened, &all, &keys);
        assert!(decode(&frame, &keys).is_some());
        // The screen field, a SipHash pre-check, is not verified: the tag covers everything that it covers.
        for at in (0..frame.len() - FILL).filter(|at| !(52..HEADER_LEN).contains(at)) {
            let mut forged = frame.clone();
            forged[at] ^= 1;
            assert_eq!(decode(&forged, &keys), None, "byte {at}");
        }
        for length in 0..frame.len() {
            assert_eq!(decode(&frame[..length], &keys), None, "{length} bytes");
        }
        let mut signed = frame.clone();
        let end = frame.len() - FILL;
        sign(&mut signed[..end], &KeyState::from_secret(&[7; 32]));
        assert_eq!(decode(&signed, &keys), None, "signed with the heartbeat key");
        sign(&mut signed[..end], &keys.states[1]);
        assert_eq!(signed, frame);
    }

    /// Other releases depend on this format.
    #[test]
    fn the_format_does_not_change() {
        let kind = MessageKind::Listed { is_first: true, is_last: true };
        let frame = encode(&test_header(), kind, &batch([client(1), client(2)]), &keys());
        let header = b"XBC\x01\x01\x01\x03\x03\0\0\0\x07\0\0\0\x09\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x04";
        assert_eq!(frame[..32], *header);
        let runs = [4, 10, 0, 0, 100, 0, 80, 2, 10, 1, 0, 1, 156, 64, 10, 1, 0, 2, 156, 64, 0];
        assert_eq!(frame[HEADER_LEN..HEADER_LEN + runs.len()], runs);
        assert_eq!(frame.len(), MESSAGE_MIN);
    }
}
