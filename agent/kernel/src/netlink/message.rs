//! Decodes `rtnetlink` messages without losing an interface or an address.
//!
//! `netlink-packet-route` rejects a whole message if it cannot parse one attribute, such as an alias that is
//! not UTF-8, or a field whose size a later kernel has changed. The interface would then look deleted, and
//! lose its gate.

use netlink_packet_core::{
    DecodeError, EmitWriter, Emitable, EncodeError, NetlinkDeserializable, NetlinkHeader,
    NetlinkMessagePayload, NlaBuffer, NlasIterator, Parseable as _, ParseableParametrized as _,
};
use netlink_packet_route::address::{AddressAttribute, AddressHeader, AddressMessage};
use netlink_packet_route::link::{InfoKind, InfoPortKind, LinkAttribute, LinkHeader, LinkInfo, LinkMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};

/// An `rtnetlink` message. That of an interface or an address lacks the attributes that cannot be parsed.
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
            _ => RouteNetlinkMessage::deserialize(header, payload)?,
        }))
    }
}

fn link(payload: &[u8]) -> Result<LinkMessage, DecodeError> {
    let mut message = LinkMessage::default();
    message.header = LinkHeader::parse(payload)?;
    let family = message.header.interface_family;
    message.attributes =
        attributes::<libc::ifinfomsg>(payload)?.filter_map(|nla| link_attribute(&nla, family)).collect();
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
    message.attributes = attributes::<libc::ifaddrmsg>(payload)?
        .filter_map(|nla| AddressAttribute::parse_with_param(&nla, family).ok())
        .collect();
    Ok(message)
}

/// Returns the attributes that follow a fixed header.
fn attributes<Header>(payload: &[u8]) -> Result<NlasIterator<'_>, DecodeError> {
    NlasIterator::new(payload.get(size_of::<Header>()..).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use netlink_packet_core::DefaultNla;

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
    fn an_address_is_kept_if_its_label_is_not_utf8() {
        let mut message = AddressMessage::default();
        message.header.family = AddressFamily::Inet;
        message.attributes.push(AddressAttribute::Local([192, 0, 2, 1].into()));
        let expected = RouteNetlinkMessage::NewAddress(message.clone());
        message.attributes.insert(0, AddressAttribute::Other(raw(libc::IFA_LABEL, b"eth0:\xfc\0")));
        assert_eq!(salvaged(&RouteNetlinkMessage::NewAddress(message)), expected);
    }
}
