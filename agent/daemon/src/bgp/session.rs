//! The state machine of a BGP session on an open TCP connection (RFC 4271, section 8). It does no IO: bytes
//! and the time go in, and bytes come out. Received routes are discarded.
//!
//! ```text
//! connected ──▶ OpenSent ── OPEN ──▶ OpenConfirm ── KEEPALIVE ──▶ Established ◀─┐ KEEPALIVE, UPDATE,
//!                  │                      │                         │      └────┘ ROUTE-REFRESH
//!                  └──────────────────────┴─────────────────────────┴──▶ closed: NOTIFICATION, any other
//!                                                                        message, or the hold timer
//! ```
//!
//! A session is part of the handover state, so its serialized names never change.

use std::net::Ipv4Addr;
use std::time::Duration;

use agent_api::states::SessionState;
use agent_core::Instant;
use bytes::Bytes;
use rustbgpd_wire::constants::{AS_TRANS, BGP_VERSION, MIN_HOLD_TIME, capability_code};
use rustbgpd_wire::notification::{decode_shutdown_communication, description, open_subcode};
use rustbgpd_wire::{
    Afi, Capability, DecodeError, EncodeError, ExtendedNextHopFamily, MAX_MESSAGE_LEN, Message, MessageType,
    NotificationCode, NotificationMessage, OpenMessage, Safi, decode_message, encode_message,
    peek_message_length,
};
use serde::{Deserialize, Serialize};

/// Timeout for the router's OPEN. RFC 4271 suggests four minutes, during which this node would not be ready.
const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
/// RFC 4271, section 10.
const KEEPALIVES_PER_HOLD_TIME: u32 = 3;
/// The subcode for an error that has no specific one (section 4.5).
const UNSPECIFIC: u8 = 0;
const IPV4_UNICAST: Capability = Capability::MultiProtocol { afi: Afi::Ipv4, safi: Safi::Unicast };
const IPV6_UNICAST: Capability = Capability::MultiProtocol { afi: Afi::Ipv6, safi: Safi::Unicast };
/// IPv4 routes with an IPv6 next hop (RFC 8950).
const IPV4_VIA_IPV6: ExtendedNextHopFamily =
    ExtendedNextHopFamily { nlri_afi: Afi::Ipv4, nlri_safi: Safi::Unicast, next_hop_afi: Afi::Ipv6 };
/// The same on the wire.
const IPV4_VIA_IPV6_BYTES: [u8; 6] = [0, 1, 0, 1, 0, 2];

/// The address families that this node offers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Families {
    /// With both, adding a virtual IP never needs a new session.
    #[default]
    Both,
    Ipv4,
    Ipv6,
}

impl Families {
    /// Returns what to offer after the router has refused these: the family of the connection, then the other
    /// one, then both again.
    pub(super) const fn after_refusal(self, is_over_ipv6: bool) -> Self {
        match (self, is_over_ipv6) {
            (Self::Both, false) | (Self::Ipv6, true) => Self::Ipv4,
            (Self::Both, true) | (Self::Ipv4, false) => Self::Ipv6,
            (Self::Ipv4, true) | (Self::Ipv6, false) => Self::Both,
        }
    }

    const fn has_ipv4(self) -> bool {
        matches!(self, Self::Both | Self::Ipv4)
    }

    const fn has_ipv6(self) -> bool {
        matches!(self, Self::Both | Self::Ipv6)
    }
}

/// The configuration that a session is opened with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Parameters {
    pub(super) asn: u32,
    pub(super) router_id: Ipv4Addr,
    pub(super) hold_time: Duration,
    /// The AS number that the router must have.
    pub(super) router_asn: Option<u32>,
}

/// The result of exchanging OPEN messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Negotiated {
    pub(super) router_asn: u32,
    pub(super) hold_time: Duration,
    /// RFC 6793.
    pub(super) has_four_byte_asn: bool,
    pub(super) has_ipv4: bool,
    pub(super) has_ipv6: bool,
    pub(super) has_extended_next_hop: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum State {
    OpenSent,
    OpenConfirm(Negotiated),
    Established(Negotiated),
}

/// The reason why a session ends.
#[derive(Debug, thiserror::Error)]
pub(super) enum SessionError {
    #[error("the router closed the session: {} ({}/{subcode}){comment}", description(*.code, *.subcode), .code.as_u8())]
    Notified { code: NotificationCode, subcode: u8, comment: String },
    #[error("the hold timer expired")]
    HoldTimerExpired,
    #[error("the router sent a malformed message: {0}")]
    Malformed(#[from] DecodeError),
    #[error("the router sent an unexpected {0:?} message")]
    Unexpected(MessageType),
    #[error("the router is in AS {0}, which is not its `as` in [bgp]")]
    WrongAsn(u32),
    #[error("the router's ID {0} is invalid, or the same as this node's `router_id`")]
    WrongRouterId(Ipv4Addr),
    /// With 0, the route of a dead node would never expire.
    #[error("the router proposes a hold time of {0} s, and it must be at least {MIN_HOLD_TIME} s")]
    ShortHoldTime(u16),
    #[error("a message cannot be encoded: {0}")]
    Encode(#[from] EncodeError),
}

impl SessionError {
    /// Returns whether the router has refused the offered capabilities (RFC 5492, section 5).
    pub(super) const fn is_unsupported_capability(&self) -> bool {
        matches!(
            self,
            Self::Notified {
                code: NotificationCode::OpenMessage,
                subcode: open_subcode::UNSUPPORTED_CAPABILITY,
                ..
            }
        )
    }

    /// Returns the NOTIFICATION that reports this error to the router (section 6).
    pub(super) fn notification(&self) -> Option<Message> {
        let (code, subcode) = match self {
            Self::Notified { .. } => return None,
            Self::Malformed(error) => {
                let (code, subcode, data) = error.to_notification();
                return Some(Message::Notification(NotificationMessage { code, subcode, data }));
            }
            Self::HoldTimerExpired => (NotificationCode::HoldTimerExpired, UNSPECIFIC),
            Self::Unexpected(_) => (NotificationCode::FsmError, UNSPECIFIC),
            Self::WrongAsn(_) => (NotificationCode::OpenMessage, open_subcode::BAD_PEER_AS),
            Self::WrongRouterId(_) => (NotificationCode::OpenMessage, open_subcode::BAD_BGP_IDENTIFIER),
            Self::ShortHoldTime(_) => (NotificationCode::OpenMessage, open_subcode::UNACCEPTABLE_HOLD_TIME),
            Self::Encode(_) => (NotificationCode::Cease, UNSPECIFIC),
        };
        Some(Message::Notification(NotificationMessage { code, subcode, data: Bytes::new() }))
    }
}

/// Builds the NOTIFICATION that ends a session without an error. RFC 4486 defines the subcodes.
pub(super) const fn cease(subcode: u8) -> Message {
    Message::Notification(NotificationMessage { code: NotificationCode::Cease, subcode, data: Bytes::new() })
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Session {
    parameters: Parameters,
    /// Only needed before the session is established.
    #[serde(skip)]
    families: Families,
    state: State,
    /// The beginning of the next message, so always less than [`MAX_MESSAGE_LEN`].
    input: Vec<u8>,
    /// The bytes that the caller has yet to send.
    pub(super) output: Vec<u8>,
    /// Set if the router has requested all routes again (RFC 2918).
    pub(super) needs_refresh: bool,
    hold_expires_at: Instant,
    keepalive_at: Instant,
}

impl Session {
    /// Starts a session on a new connection.
    pub(super) fn new(
        parameters: Parameters,
        families: Families,
        is_over_ipv6: bool,
        now: Instant,
    ) -> Result<Self, SessionError> {
        let Parameters { asn, router_id, hold_time, .. } = parameters;
        let mut capabilities = Vec::from_iter(families.has_ipv4().then_some(IPV4_UNICAST));
        capabilities.extend(families.has_ipv6().then_some(IPV6_UNICAST));
        capabilities.extend([Capability::RouteRefresh, Capability::FourOctetAs { asn }]);
        let has_ipv4_via_ipv6 = is_over_ipv6 && families.has_ipv4();
        capabilities.extend(has_ipv4_via_ipv6.then(|| Capability::ExtendedNextHop(vec![IPV4_VIA_IPV6])));
        let open = OpenMessage {
            version: BGP_VERSION,
            my_as: u16::try_from(asn).unwrap_or(AS_TRANS),
            hold_time: u16::try_from(hold_time.as_secs()).unwrap_or(u16::MAX),
            bgp_identifier: router_id,
            capabilities,
        };
        Ok(Self {
            parameters,
            families,
            state: State::OpenSent,
            input: Vec::new(),
            output: encode_message(&Message::Open(open))?.into(),
            needs_refresh: false,
            hold_expires_at: now.after(OPEN_TIMEOUT),
            keepalive_at: Instant::NEVER,
        })
    }

    pub(super) const fn state(&self) -> SessionState {
        match self.state {
            State::OpenSent => SessionState::OpenSent,
            State::OpenConfirm(_) => SessionState::OpenConfirm,
            State::Established(_) => SessionState::Established,
        }
    }

    pub(super) const fn established(&self) -> Option<Negotiated> {
        match self.state {
            State::Established(negotiated) => Some(negotiated),
            State::OpenSent | State::OpenConfirm(_) => None,
        }
    }

    /// Handles received bytes. Only complete messages restart the hold timer.
    pub(super) fn receive(&mut self, bytes: &[u8], now: Instant) -> Result<(), SessionError> {
        self.input.extend_from_slice(bytes);
        let mut input = Bytes::from(std::mem::take(&mut self.input));
        while let Some(length) = peek_message_length(&input, MAX_MESSAGE_LEN)?.map(usize::from)
            && length <= input.len()
        {
            let message = decode_message(&mut input.split_to(length), MAX_MESSAGE_LEN)?;
            self.handle(&message, now)?;
        }
        self.input = input.to_vec();
        Ok(())
    }

    fn handle(&mut self, message: &Message, now: Instant) -> Result<(), SessionError> {
        let negotiated = match (self.state, message) {
            (_, Message::Notification(NotificationMessage { code, subcode, data })) => {
                // The operator's reason for a shutdown (RFC 9003).
                let text = decode_shutdown_communication(data)
                    .filter(|text| *code == NotificationCode::Cease && !text.is_empty());
                let comment = text.map_or_default(|text| format!(", {text:?}"));
                return Err(SessionError::Notified { code: *code, subcode: *subcode, comment });
            }
            (State::OpenSent, Message::Open(open)) => {
                let negotiated = negotiate(self.parameters, self.families, open)?;
                self.state = State::OpenConfirm(negotiated);
                self.send(&Message::Keepalive, now)?;
                negotiated
            }
            (State::OpenConfirm(negotiated), Message::Keepalive) => {
                self.state = State::Established(negotiated);
                negotiated
            }
            (State::Established(negotiated), Message::Keepalive | Message::Update(_)) => negotiated,
            (State::Established(negotiated), Message::RouteRefresh(_)) => {
                self.needs_refresh = true;
                negotiated
            }
            (State::OpenSent | State::OpenConfirm(_) | State::Established(_), _) => {
                return Err(SessionError::Unexpected(message.message_type()));
            }
        };
        self.hold_expires_at = now.after(negotiated.hold_time);
        Ok(())
    }

    /// Appends a message to the output, and restarts the keepalive timer.
    pub(super) fn send(&mut self, message: &Message, now: Instant) -> Result<(), SessionError> {
        self.output.extend_from_slice(&encode_message(message)?);
        if let State::OpenConfirm(negotiated) | State::Established(negotiated) = self.state {
            self.keepalive_at = now.after(negotiated.hold_time / KEEPALIVES_PER_HOLD_TIME);
        }
        Ok(())
    }

    pub(super) fn handle_timeout(&mut self, now: Instant) -> Result<(), SessionError> {
        if now >= self.hold_expires_at {
            return Err(SessionError::HoldTimerExpired);
        }
        if now >= self.next_timeout() {
            self.send(&Message::Keepalive, now)?;
        }
        Ok(())
    }

    /// Returns when [`Self::handle_timeout`] is due. No KEEPALIVE is queued behind unsent output.
    pub(super) fn next_timeout(&self) -> Instant {
        if self.output.is_empty() {
            self.hold_expires_at.min(self.keepalive_at)
        } else {
            self.hold_expires_at
        }
    }
}

/// Validates the router's OPEN (section 6.2), and returns what both sides support.
fn negotiate(own: Parameters, families: Families, open: &OpenMessage) -> Result<Negotiated, SessionError> {
    let router_asn = open.four_byte_as();
    if router_asn == 0 || own.router_asn.is_some_and(|expected| expected != router_asn) {
        return Err(SessionError::WrongAsn(router_asn));
    }
    // RFC 6286, section 2.2.
    let is_duplicate_id = router_asn == own.asn && open.bgp_identifier == own.router_id;
    if open.bgp_identifier.is_unspecified() || is_duplicate_id {
        return Err(SessionError::WrongRouterId(open.bgp_identifier));
    }
    if open.hold_time < MIN_HOLD_TIME {
        return Err(SessionError::ShortHoldTime(open.hold_time));
    }
    let offered = &open.capabilities;
    // A router without multiprotocol extensions (RFC 4760) supports only IPv4.
    let is_multiprotocol = offered.iter().any(|offer| matches!(offer, Capability::MultiProtocol { .. }));
    Ok(Negotiated {
        router_asn,
        hold_time: own.hold_time.min(Duration::from_secs(open.hold_time.into())),
        has_four_byte_asn: offered.iter().any(|offer| matches!(offer, Capability::FourOctetAs { .. })),
        has_ipv4: families.has_ipv4() && (offered.contains(&IPV4_UNICAST) || !is_multiprotocol),
        has_ipv6: families.has_ipv6() && offered.contains(&IPV6_UNICAST),
        has_extended_next_hop: offered.iter().any(is_extended_next_hop),
    })
}

fn is_extended_next_hop(capability: &Capability) -> bool {
    // The codec leaves the whole list undecoded if it does not know one entry, such as SAFI 129.
    if let Capability::Unknown { code: capability_code::EXTENDED_NEXT_HOP, data } = capability {
        return data.as_chunks().0.contains(&IPV4_VIA_IPV6_BYTES);
    }
    matches!(capability, Capability::ExtendedNextHop(families) if families.contains(&IPV4_VIA_IPV6))
}

#[cfg(test)]
mod tests;
