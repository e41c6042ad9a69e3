//! Builds echo requests and parses echo replies for ICMP (RFC 792) and ICMPv6 (RFC 4443, section 4). Each
//! request carries a random nonce, so that no other message is mistaken for a reply.

use std::io;
use std::net::IpAddr;

use bytes::{Buf as _, BufMut as _};
use etherparse::checksum::Sum16BitWords;
use etherparse::{icmpv4, icmpv6};

/// Length of the ICMP header: type, code, checksum, identifier, sequence number.
const HEADER_LEN: usize = 8;
/// Length of the payload: nonce, sequence number, group and target index, padding.
const PAYLOAD_LEN: usize = 24;
pub const PACKET_LEN: usize = HEADER_LEN + PAYLOAD_LEN;
/// Size of a receive buffer: an IPv4 header with options, a reply, and one more byte to detect longer messages.
pub const BUFFER_LEN: usize = 60 + PACKET_LEN + 1;

/// The payload of a request, which its reply echoes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Echo {
    pub group: u8,
    pub target: u8,
    pub sequence: u64,
}

/// The values that distinguish this process's requests from others.
#[derive(Clone, Copy, Debug)]
pub struct Identity {
    pub nonce: u64,
    /// The identifier. An unprivileged socket replaces it with its own.
    pub id: u16,
}

impl Identity {
    pub fn random() -> io::Result<Self> {
        let mut random = [0; 8];
        getrandom::fill(&mut random).map_err(|error| io::Error::other(error.to_string()))?;
        let nonce = u64::from_ne_bytes(random);
        Ok(Self { nonce, id: nonce as u16 })
    }

    /// Builds a request to `to`. For ICMPv6 the kernel fills in the checksum, which covers the addresses.
    pub fn request(&self, to: IpAddr, echo: Echo) -> [u8; PACKET_LEN] {
        let mut packet = [0; PACKET_LEN];
        let mut out = &mut packet[..];
        out.put_u8(if to.is_ipv4() { icmpv4::TYPE_ECHO_REQUEST } else { icmpv6::TYPE_ECHO_REQUEST });
        // The code, and a placeholder for the checksum.
        out.put_bytes(0, 3);
        out.put_u16(self.id);
        out.put_u16(echo.sequence as u16);
        out.put_u64(self.nonce);
        out.put_u64(echo.sequence);
        out.put_slice(&[echo.group, echo.target]);
        if to.is_ipv4() {
            let sum = Sum16BitWords::new().add_slice(&packet).ones_complement();
            packet[2..4].copy_from_slice(&sum.to_ne_bytes());
        }
        packet
    }

    /// Parses a message from `from`, if it is a reply to this process. The kernel has verified the checksum.
    pub fn parse_reply(&self, from: IpAddr, mut message: &[u8]) -> Option<Echo> {
        if message.len() != PACKET_LEN {
            return None;
        }
        let reply = if from.is_ipv4() { icmpv4::TYPE_ECHO_REPLY } else { icmpv6::TYPE_ECHO_REPLY };
        let is_reply = message.get_u8() == reply && message.get_u8() == 0;
        // Skip the checksum, the identifier and the truncated sequence number.
        message.advance(6);
        let is_ours = message.get_u64() == self.nonce;
        let echo = Echo { sequence: message.get_u64(), group: message.get_u8(), target: message.get_u8() };
        (is_reply && is_ours && message.iter().all(|byte| *byte == 0)).then_some(echo)
    }
}

/// Strips the IPv4 header from a packet received on a raw socket.
pub fn without_ip_header(packet: &[u8]) -> Option<&[u8]> {
    let first = *packet.first()?;
    (first >> 4 == 4).then(|| packet.get(usize::from(first & 0x0f) * 4..)).flatten()
}

#[cfg(test)]
mod tests {
    use super::{Echo, Identity, PACKET_LEN, without_ip_header};
    use std::net::IpAddr;

    const IDENTITY: Identity = Identity { nonce: 0x0123_4567_89ab_cdef, id: 0xbeef };
    const ECHO: Echo = Echo { group: 3, target: 15, sequence: 0x0001_0002_0003_0004 };

    fn hosts() -> [IpAddr; 2] {
        ["192.0.2.1".parse().unwrap(), "2001:db8::1".parse().unwrap()]
    }

    /// Turns a request into the host's reply.
    fn reply(host: IpAddr, mut packet: [u8; PACKET_LEN]) -> [u8; PACKET_LEN] {
        packet[0] = if host.is_ipv4() { 0 } else { 129 };
        packet
    }

    #[test]
    fn reply_echoes_the_request() {
        for host in hosts() {
            let request = IDENTITY.request(host, ECHO);
            assert_eq!(request[0], if host.is_ipv4() { 8 } else { 128 });
            assert_eq!(request[4..8], [0xbe, 0xef, 0x00, 0x04]);
            assert_eq!(IDENTITY.parse_reply(host, &reply(host, request)), Some(ECHO));
            // The request itself, received on loopback, is not a reply.
            assert_eq!(IDENTITY.parse_reply(host, &request), None);
        }
    }

    #[test]
    fn other_messages_are_not_replies() {
        for host in hosts() {
            let good = reply(host, IDENTITY.request(host, ECHO));
            for offset in [0, 1, 8, 15, 26, 31] {
                let mut bad = good;
                bad[offset] ^= 1;
                assert_eq!(IDENTITY.parse_reply(host, &bad), None, "byte {offset}");
            }
            assert_eq!(IDENTITY.parse_reply(host, &good[..PACKET_LEN - 1]), None);
            assert_eq!(IDENTITY.parse_reply(host, &[&good[..], &[0]].concat()), None);
            let other = Identity { nonce: IDENTITY.nonce + 1, ..IDENTITY };
            assert_eq!(other.parse_reply(host, &good), None);
            let [v4, v6] = hosts();
            let other_family = if host.is_ipv4() { v6 } else { v4 };
            assert_eq!(IDENTITY.parse_reply(other_family, &good), None);
        }
    }

    #[test]
    fn an_ipv4_request_has_a_valid_checksum() {
        let [v4, _] = hosts();
        let request = IDENTITY.request(v4, ECHO);
        // RFC 1071: the ones' complement sum of a valid message is zero.
        let words = request.chunks(2).map(|word| u32::from(word[0]) << 8 | u32::from(word[1]));
        assert_eq!(words.sum::<u32>() % 0xffff, 0);
    }

    #[test]
    fn ip_header_from_a_raw_socket_is_stripped() {
        let mut packet = vec![0x46; 1];
        packet.extend([0; 23]);
        packet.extend([1, 2, 3]);
        assert_eq!(without_ip_header(&packet), Some(&[1, 2, 3][..]));
        assert_eq!(without_ip_header(&[]), None);
        assert_eq!(without_ip_header(&[0x60; 40]), None);
        assert_eq!(without_ip_header(&[0x4f; 8]), None);
    }
}
