//! Decodes `rtnetlink` messages without losing an interface, an address, a route, a neighbour or a filter.
//!
//! `netlink-packet-route` rejects a whole message if it cannot parse one attribute, such as an alias that is
//! not UTF-8, or a field whose size a later kernel has changed. An interface would then look deleted, and
//! lose its gate. A filter that precedes the gate would go unnoticed.

use std::sync::Once;

use netlink_packet_core::{
    DecodeError, DefaultNla, EmitWriter, Emitable, EncodeError, NetlinkDeserializable, NetlinkHeader,
    NetlinkMessagePayload, NlaBuffer, NlasIterator, Parseable as _, ParseableParametrized as _,
};
use netlink_packet_route::address::{AddressAttribute, AddressHeader, AddressMessage};
use netlink_packet_route::link::{InfoKind, InfoPortKind, LinkAttribute, LinkHeader, LinkInfo, LinkMessage};
use netlink_packet_route::neighbour::{NeighbourAttribute, NeighbourHeader, NeighbourMessage};
use netlink_packet_route::route::{RouteAttribute, RouteHeader, RouteLwEncapType, RouteMessage};
use netlink_packet_route::tc::{TcAttribute, TcHeader, TcMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use tracing::warn;

/// The sizes of `struct rtmsg`, `struct ndmsg` and `struct tcmsg`.
const RTMSG_LEN: usize = 12;
const NDMSG_LEN: usize = 12;
const TCMSG_LEN: usize = 20;

/// An `rtnetlink` message. It lacks the attributes that cannot be parsed, except that a route keeps them as bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message(pub(crate) RouteNetlinkMessage);

impl Emitable for Message {
    fn emit_value(&self, out: &mut EmitWriter<'_>) -> Result<(), EncodeError> {
        self.0.emit_value(out)
    }
}

impl NetlinkMessagePayload for Message {
    fn message_type(&self) -> u16 {
        self.0.message_type()
    }
}

impl NetlinkDeserializable for Message {
    fn deserialize(header: &NetlinkHeader, payload: &[u8]) -> Result<Self, DecodeError> {
        Ok(Self(match header.message_type {
            libc::RTM_NEWLINK => RouteNetlinkMessage::NewLink(link(payload)?),
            libc::RTM_NEWADDR => RouteNetlinkMessage::NewAddress(address(payload)?),
            kind => RouteNetlinkMessage::deserialize(header, payload)
                .or_else(|error| salvage(kind, payload, error))?,
        }))
    }
}

/// Decodes what it can of a route, a neighbour or a filter that the library has rejected. The first of each is logged.
fn salvage(kind: u16, payload: &[u8], error: DecodeError) -> Result<RouteNetlinkMessage, DecodeError> {
    static ROUTE: Once = Once::new();
    static NEIGHBOUR: Once = Once::new();
    static FILTER: Once = Once::new();
    let (warning, what, message) = match kind {
        libc::RTM_NEWROUTE => (&ROUTE, "route", RouteNetlinkMessage::NewRoute(route(payload)?)),
        libc::RTM_NEWNEIGH => {
            (&NEIGHBOUR, "neighbour", RouteNetlinkMessage::NewNeighbour(neighbour(payload)?))
        }
        libc::RTM_NEWTFILTER => (&FILTER, "TC filter", RouteNetlinkMessage::NewFilter(filter(payload)?)),
        _ => return Err(error),
    };
    warning.call_once(|| warn!("cannot decode a part of a {what}, and using the rest: {error}"));
    Ok(message)
}

fn route(payload: &[u8]) -> Result<RouteMessage, DecodeError> {
    let mut message = RouteMessage::default();
    message.header = RouteHeader::parse(payload)?;
    let context = (message.header.address_family, RouteLwEncapType::None);
    for nla in attributes(payload, RTMSG_LEN)? {
        // A copy of the route needs them all.
        let parsed = RouteAttribute::parse_with_param(&nla, context);
        message.attributes.push(parsed.or_else(|_| DefaultNla::parse(&nla).map(RouteAttribute::Other))?);
    }
    Ok(message)
}

fn neighbour(payload: &[u8]) -> Result<NeighbourMessage, DecodeError> {
    let mut message = NeighbourMessage::default();
    message.header = NeighbourHeader::parse(payload)?;
    let family = message.header.family;
    message.attributes = attributes(payload, NDMSG_LEN)?
        .filter_map(|nla| NeighbourAttribute::parse_with_param(&nla, family).ok())
        .collect();
    Ok(message)
}

/// Keeps the position and the chain of a filter. Its options stay undecoded, so it counts as another program's.
fn filter(payload: &[u8]) -> Result<TcMessage, DecodeError> {
    let mut message = TcMessage::default();
    message.header = TcHeader::parse(payload)?;
    message.attributes = attributes(payload, TCMSG_LEN)?
        .filter_map(|nla| TcAttribute::parse_with_param(&nla, "").ok())
        .collect();
    Ok(message)
}

fn link(payload: &[u8]) -> Result<LinkMessage, DecodeError> {
    let mut message = LinkMessage::default();
    message.header = LinkHeader::parse(payload)?;
    let family = message.header.interface_family;
    message.attributes = attributes(payload, size_of::<libc::ifinfomsg>())?
        .filter_map(|nla| link_attribute(&nla, family))
        .collect();
    Ok(message)
}

/// Parses an attribute, or else the parts of it that decide whether the interface needs a gate.
fn link_attribute(nla: &NlaBuffer<'_>, family: AddressFamily) -> Option<LinkAttribute> {
    LinkAttribute::parse_with_param(nla, family).ok().or_else(|| match nla.kind_bare() {
        libc::IFLA_IFNAME => {
            let name = std::ffi::CStr::from_bytes_until_nul(nla.value()).ok()?;
            Some(LinkAttribute::IfName(name.to_string_lossy().into_owned()))
        }
        libc::IFLA_LINKINFO => {
            Some(LinkAttribute::LinkInfo(nla.nlas().ok()?.filter_map(|info| kind(&info)).collect()))
        }
        _ => None,
    })
}

fn kind(info: &NlaBuffer<'_>) -> Option<LinkInfo> {
    match info.kind_bare() {
        libc::IFLA_INFO_KIND => InfoKind::parse(info).ok().map(LinkInfo::Kind),
        libc::IFLA_INFO_SLAVE_KIND => InfoPortKind::parse(info).ok().map(LinkInfo::PortKind),
        _ => None,
    }
}

fn address(payload: &[u8]) -> Result<AddressMessage, DecodeError> {
    let mut message = AddressMessage::default();
    message.header = AddressHeader::parse(payload)?;
    let family = message.header.family;
    message.attributes = attributes(payload, size_of::<libc::ifaddrmsg>())?
        .filter_map(|nla| AddressAttribute::parse_with_param(&nla, family).ok())
        .collect();
    Ok(message)
}

/// Returns the attributes that follow a fixed header.
fn attributes(payload: &[u8], header_len: usize) -> Result<NlasIterator<'_>, DecodeError> {
    NlasIterator::new(payload.get(header_len..).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;

    /// Returns what is left of `sent`, which the library alone must reject.
    fn salvaged(sent: &RouteNetlinkMessage) -> RouteNetlinkMessage {
        let mut header = NetlinkHeader::default();
        header.message_type = sent.message_type();
        let payload = encoded(sent);
        assert!(RouteNetlinkMessage::deserialize(&header, &payload).is_err());
        Message::deserialize(&header, &payload).unwrap().0
    }

    fn encoded(value: &impl Emitable) -> Vec<u8> {
        let mut bytes = Vec::new();
        value.emit(&mut bytes).unwrap();
        bytes
    }

    fn raw(kind: u16, value: &[u8]) -> DefaultNla {
        DefaultNla::new(kind, value.to_vec())
    }

    fn interface(attributes: Vec<LinkAttribute>) -> RouteNetlinkMessage {
        let mut message = LinkMessage::default();
        message.header.index = 7;
        message.attributes = attributes;
        RouteNetlinkMessage::NewLink(message)
    }

    #[test]
    fn an_interface_loses_only_the_attributes_that_cannot_be_parsed() {
        let sent = interface(vec![
            LinkAttribute::Other(raw(libc::IFLA_IFNAME, b"b\xfcro0\0")),
            LinkAttribute::Other(raw(libc::IFLA_IFALIAS, b"B\xfcro\0")),
            LinkAttribute::Other(raw(libc::IFLA_TXQLEN, &[0; 8])),
            LinkAttribute::Mtu(9000),
        ]);
        let name = LinkAttribute::IfName("b\u{fffd}ro0".to_owned());
        assert_eq!(salvaged(&sent), interface(vec![name, LinkAttribute::Mtu(9000)]));
    }

    #[test]
    fn a_member_of_a_vrf_stays_one_if_its_options_cannot_be_parsed() {
        let details = [
            raw(libc::IFLA_INFO_KIND, b"bond\0"),
            raw(libc::IFLA_INFO_DATA, &[0xff; 4]),
            raw(libc::IFLA_INFO_SLAVE_KIND, b"vrf\0"),
        ];
        let sent = interface(vec![LinkAttribute::Other(raw(libc::IFLA_LINKINFO, &encoded(&details)))]);
        let kinds = vec![LinkInfo::Kind(InfoKind::Bond), LinkInfo::PortKind(InfoPortKind::Vrf)];
        assert_eq!(salvaged(&sent), interface(vec![LinkAttribute::LinkInfo(kinds)]));
    }

    #[test]
    fn a_route_keeps_the_bytes_that_cannot_be_parsed() {
        let mut route = RouteMessage::default();
        route.header.address_family = AddressFamily::Inet;
        route.attributes =
            vec![RouteAttribute::Other(raw(libc::RTA_METRICS, &[0xff; 4])), RouteAttribute::Oif(7)];
        let sent = RouteNetlinkMessage::NewRoute(route);
        assert_eq!(salvaged(&sent), sent);
    }

    #[test]
    fn a_neighbour_and_a_filter_lose_only_the_attributes_that_cannot_be_parsed() {
        let mut neighbour = NeighbourMessage::default();
        neighbour.header.family = AddressFamily::Inet;
        neighbour.attributes.push(NeighbourAttribute::Destination(IpAddr::from([192, 0, 2, 1]).into()));
        let expected = RouteNetlinkMessage::NewNeighbour(neighbour.clone());
        neighbour.attributes.insert(0, NeighbourAttribute::Other(raw(libc::NDA_PROBES, &[0; 3])));
        assert_eq!(salvaged(&RouteNetlinkMessage::NewNeighbour(neighbour)), expected);

        let mut filter = TcMessage::with_index(7);
        filter.attributes = vec![TcAttribute::Kind("bpf".to_owned()), TcAttribute::Chain(1)];
        let expected = RouteNetlinkMessage::NewFilter(filter.clone());
        filter.attributes.push(TcAttribute::Other(raw(libc::TCA_STATS, &[0; 3])));
        assert_eq!(salvaged(&RouteNetlinkMessage::NewFilter(filter)), expected);
    }

    #[test]
    fn an_address_is_kept_if_its_label_is_not_utf8() {
        let mut message = AddressMessage::default();
        message.header.family = AddressFamily::Inet;
        message.attributes.push(AddressAttribute::Local([192, 0, 2, 1].into()));
        let expected = RouteNetlinkMessage::NewAddress(message.clone());
        message.attributes.insert(0, AddressAttribute::Other(raw(libc::IFA_LABEL, b"eth0:\xfc\0")));
        assert_eq!(salvaged(&RouteNetlinkMessage::NewAddress(message)), expected);
    }
}
