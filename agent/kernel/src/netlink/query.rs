//! Sends queries and dumps, and collects their replies. The handle of `rtnetlink` cannot do that, because its decoder
//! cannot be replaced with the tolerant one of [`super::message`].

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::Once;

use futures_util::StreamExt as _;
use netlink_packet_core::{
    NLM_F_DUMP_INTR, NLM_F_MULTIPART, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload,
};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::address::AddressAttribute;
use netlink_proto::{ConnectionHandle, NetlinkProtoError};
use netlink_sys::SocketAddr;
use tokio::runtime::Runtime;
use tracing::warn;

use super::error::RequestError;
use super::message::Message;

/// Maximum number of times that a dump is made.
const DUMP_ATTEMPTS: usize = 8;

pub(super) type Handle = ConnectionHandle<Message>;

#[derive(Debug, Default)]
pub(super) struct Reply {
    messages: Vec<RouteNetlinkMessage>,
    /// Set if the table changed between two datagrams of a dump, which may then lack an entry that did not change.
    is_interrupted: bool,
}

pub(super) fn connect(runtime: &Runtime) -> io::Result<Handle> {
    let _inside = runtime.enter();
    let (mut connection, handle, _) =
        netlink_proto::new_connection(libc::NETLINK_ROUTE).map_err(io::Error::other)?;
    // Without these, a broken connection would look like a complete reply.
    connection.set_forward_ack(true);
    connection.set_forward_done(true);
    runtime.spawn(connection);
    Ok(handle)
}

pub(super) async fn round_trip(
    handle: &Handle,
    query: &RouteNetlinkMessage,
    flags: u16,
) -> Result<Reply, RequestError> {
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST | flags;
    let request = NetlinkMessage::new(header, NetlinkPayload::InnerMessage(Message(query.clone())));
    let mut parts = handle.request(request, SocketAddr::new(0, 0)).map_err(|_| RequestError::Broken)?;
    let mut reply = Reply::default();
    while let Some(part) = parts.next().await {
        let part = part.map_err(|error| {
            let NetlinkProtoError::MalformedMessage { error, .. } = error else {
                return RequestError::Broken;
            };
            RequestError::Undecodable(error.to_string())
        })?;
        if reply.add(part)? {
            return Ok(reply);
        }
    }
    Err(RequestError::Broken)
}

impl Reply {
    /// Returns whether the part is the last.
    fn add(&mut self, part: NetlinkMessage<Message>) -> Result<bool, RequestError> {
        self.is_interrupted |= part.header.flags & NLM_F_DUMP_INTR != 0;
        let (code, text) = if let NetlinkPayload::InnerMessage(Message(message)) = part.payload {
            self.messages.push(message);
            return Ok(part.header.flags & NLM_F_MULTIPART == 0);
        } else if let NetlinkPayload::Error(error) = &part.payload {
            (error.code, error.extended_ack_message())
        } else if let NetlinkPayload::Done(done) = &part.payload {
            (done.code.unwrap_or(0), done.extended_ack_message())
        } else {
            return Ok(false);
        };
        if code < 0 { Err(RequestError::refused(code, text)) } else { Ok(true) }
    }
}

/// Repeats a dump until it is consistent. If the table never holds still, as on a host that starts containers all the
/// time, returns every entry that any attempt has listed: an error would keep new interfaces from their gate, and VIPs
/// from being deleted. An entry that was deleted meanwhile is announced by a notification.
pub(super) fn repeat_if_interrupted(
    mut round_trip: impl FnMut() -> Result<Reply, RequestError>,
) -> Result<Vec<RouteNetlinkMessage>, RequestError> {
    static WARNING: Once = Once::new();
    let mut newest_first = Vec::new();
    for _ in 0..DUMP_ATTEMPTS {
        let reply = round_trip()?;
        if !reply.is_interrupted {
            return Ok(reply.messages);
        }
        newest_first.splice(..0, reply.messages);
        let mut seen = BTreeSet::new();
        newest_first.retain(|message| key(message).is_none_or(|key| seen.insert(key)));
    }
    WARNING.call_once(|| {
        warn!(
            "interfaces or addresses changed during {DUMP_ATTEMPTS} listings in a row, so these were merged"
        );
    });
    Ok(newest_first)
}

/// Returns what identifies an interface or an address. The kernel marks no other dump of ours as interrupted.
fn key(message: &RouteNetlinkMessage) -> Option<(u32, u8, Vec<IpAddr>)> {
    if let RouteNetlinkMessage::NewLink(link) = message {
        return Some((link.header.index, 0, Vec::new()));
    }
    let RouteNetlinkMessage::NewAddress(address) = message else { return None };
    let ends = address.attributes.iter().filter_map(|attribute| {
        let (AddressAttribute::Local(end) | AddressAttribute::Address(end)) = attribute else { return None };
        Some(*end)
    });
    Some((address.header.index, address.header.prefix_len, ends.collect()))
}

#[cfg(test)]
mod tests {
    use netlink_packet_core::DoneMessage;
    use netlink_packet_route::link::LinkMessage;
    use nix::errno::Errno;

    use super::*;

    fn interface(index: u32) -> RouteNetlinkMessage {
        let mut link = LinkMessage::default();
        link.header.index = index;
        RouteNetlinkMessage::NewLink(link)
    }

    /// Returns the reply of a dump that lists these interfaces, and ends with this code and these flags.
    fn dump(indexes: &[u32], code: i32, flags: u16) -> Result<Reply, RequestError> {
        let mut header = NetlinkHeader::default();
        header.flags = NLM_F_MULTIPART;
        let mut reply = Reply::default();
        for index in indexes {
            let payload = NetlinkPayload::InnerMessage(Message(interface(*index)));
            assert_eq!(reply.add(NetlinkMessage::new(header, payload)), Ok(false));
        }
        header.flags |= flags;
        assert!(reply.add(NetlinkMessage::new(header, NetlinkPayload::Done(DoneMessage::new(code))))?);
        Ok(reply)
    }

    #[test]
    fn an_interrupted_dump_is_repeated() {
        let mut replies = [dump(&[1, 2, 4], 0, NLM_F_DUMP_INTR), dump(&[1, 3, 4], 0, 0)].into_iter();
        let listed = repeat_if_interrupted(|| replies.next().unwrap());
        assert_eq!(listed, Ok([1, 3, 4].map(interface).to_vec()));
    }

    #[test]
    fn a_table_that_keeps_changing_loses_no_entry() {
        let mut attempts = 0;
        let listed = repeat_if_interrupted(|| {
            attempts += 1;
            dump(if attempts == 2 { &[1, 2] } else { &[1, 3] }, 0, NLM_F_DUMP_INTR)
        });
        assert_eq!((listed, attempts), (Ok([1, 3, 2].map(interface).to_vec()), DUMP_ATTEMPTS));
    }

    #[test]
    fn a_dump_that_ends_with_an_error_is_not_complete() {
        assert_eq!(dump(&[1], -libc::EMSGSIZE, 0).err(), Some(RequestError::Refused(Errno::EMSGSIZE, None)));
    }
}
