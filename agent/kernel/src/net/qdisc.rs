//! Reads the qdisc at an interface's ingress hook, and its filters.

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP, NLM_F_ECHO};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::tc::{TcAttribute, TcFilterBpfOption, TcHandle, TcMessage, TcOption};

use crate::netlink::Netlink;

/// Returns the kind of the qdisc: `clsact`, or `ingress`, which has no egress side. Fails if there is none.
pub fn ingress_kind(index: u32) -> std::io::Result<String> {
    let mut query = TcMessage::with_index(index.cast_signed());
    query.header.parent = TcHandle::INGRESS;
    // The kernel answers only to the multicast group without `NLM_F_ECHO` (`tc_get_qdisc`).
    for reply in Netlink::open()?.query(&RouteNetlinkMessage::GetQdisc(query), NLM_F_ECHO | NLM_F_ACK)? {
        let RouteNetlinkMessage::NewQdisc(qdisc) = reply else { continue };
        for attribute in qdisc.attributes {
            if let TcAttribute::Kind(kind) = attribute {
                return Ok(kind);
            }
        }
    }
    Err(std::io::ErrorKind::NotFound.into())
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    pub handle: u32,
    /// The id of its BPF program, if it is a `bpf` filter.
    pub program: Option<u32>,
    /// The name of that program, or empty.
    pub name: String,
}

/// Returns the ingress or egress filters, in the order in which they run.
pub fn filters(index: u32, is_egress: bool) -> std::io::Result<Vec<Filter>> {
    // An `ingress` qdisc would return its ingress filters for an egress query too.
    if is_egress && !ingress_kind(index).is_ok_and(|kind| kind == "clsact") {
        return Ok(Vec::new());
    }
    let mut query = TcMessage::with_index(index.cast_signed());
    let minor = if is_egress { TcHandle::MIN_EGRESS } else { TcHandle::MIN_INGRESS };
    query.header.parent = TcHandle::new(TcHandle::CLSACT.major, minor);
    let replies = Netlink::open()?.query(&RouteNetlinkMessage::GetFilter(query), NLM_F_DUMP)?;
    Ok(replies.into_iter().filter_map(read_filter).collect())
}

fn read_filter(reply: RouteNetlinkMessage) -> Option<Filter> {
    let RouteNetlinkMessage::NewFilter(message) = reply else { return None };
    let mut filter = Filter { handle: message.header.handle.into(), ..Filter::default() };
    for attribute in message.attributes {
        if matches!(attribute, TcAttribute::Chain(1..)) {
            return None;
        }
        let TcAttribute::Options(options) = attribute else { continue };
        for option in options {
            if let TcOption::Bpf(TcFilterBpfOption::ProgId(id)) = option {
                filter.program = Some(id);
            } else if let TcOption::Bpf(TcFilterBpfOption::ProgName(name)) = option {
                filter.name = name;
            }
        }
    }
    // Each priority starts with an entry that has no handle and is not a filter.
    (filter.handle != 0).then_some(filter)
}
