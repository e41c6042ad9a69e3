//! Changes addresses, routes, neighbours and interfaces, through `rtnetlink`.

use std::io;
use std::net::IpAddr;

use netlink_packet_core::{NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_REQUEST};
use netlink_packet_route::address::AddressMessage;
use netlink_packet_route::link::LinkMessage;
use netlink_packet_route::neighbour::NeighbourMessage;
use netlink_packet_route::route::RouteMessage;
use rtnetlink::{Error, Handle};
use tokio::runtime::Runtime;

use super::error::RequestError;

/// A change, with the verb that `ip` has for it.
#[derive(Clone, Debug)]
pub enum Request {
    ReplaceAddress(AddressMessage),
    DeleteAddress(AddressMessage),
    SetLink(LinkMessage),
    /// Unlike `add`, this and the next allow other routes with the same key, and renew an identical one.
    AppendRoute(RouteMessage),
    PrependRoute(RouteMessage),
    ReplaceRoute(RouteMessage),
    DeleteRoute(RouteMessage),
    ReplaceNeighbour(NeighbourMessage),
    DeleteNeighbour {
        index: u32,
        address: IpAddr,
    },
}

impl Request {
    pub(super) async fn execute(self, handle: &Handle) -> Result<(), RequestError> {
        const CREATE: u16 = NLM_F_REQUEST | NLM_F_ACK | NLM_F_CREATE;
        let result = match self {
            Self::ReplaceAddress(address) => handle.address().replace(address).execute().await,
            Self::DeleteAddress(address) => handle.address().del(address).execute().await,
            Self::SetLink(link) => handle.link().set(link).execute().await,
            Self::AppendRoute(route) => {
                handle.route().add(route).set_flags(CREATE | NLM_F_APPEND).execute().await
            }
            Self::PrependRoute(route) => handle.route().add(route).set_flags(CREATE).execute().await,
            Self::ReplaceRoute(route) => handle.route().replace(route).execute().await,
            Self::DeleteRoute(route) => handle.route().del(route).execute().await,
            Self::ReplaceNeighbour(neighbour) => handle.neighbour().replace(neighbour).execute().await,
            Self::DeleteNeighbour { index, address } => {
                handle.neighbour().del_neigh(index, address).execute().await
            }
        };
        result.map_err(|error| {
            let Error::NetlinkError(refusal) = error else { return RequestError::Broken };
            RequestError::refused(refusal.code, refusal.extended_ack_message())
        })
    }
}

pub(super) fn connect(runtime: &Runtime) -> io::Result<Handle> {
    let _inside = runtime.enter();
    let (connection, handle, _) = rtnetlink::new_connection().map_err(io::Error::other)?;
    runtime.spawn(connection);
    Ok(handle)
}
