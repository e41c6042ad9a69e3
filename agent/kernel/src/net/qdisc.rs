//! Reads which qdisc an interface has at its ingress hook.

use netlink_packet_core::{NLM_F_ACK, NLM_F_ECHO};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::tc::{TcAttribute, TcHandle, TcMessage};

use crate::netlink::{Netlink, request};

/// Returns the kind of the qdisc: `clsact`, or `ingress`, which has no egress side. Fails if there is none.
pub fn ingress_kind(index: u32) -> std::io::Result<String> {
    let mut question = TcMessage::with_index(index.cast_signed());
    question.header.parent = TcHandle::INGRESS;
    // The kernel answers only to the multicast group without `NLM_F_ECHO` (`tc_get_qdisc`).
    let question = request(RouteNetlinkMessage::GetQueueDiscipline(question), NLM_F_ECHO | NLM_F_ACK);
    for answer in Netlink::open()?.ask(question)? {
        let RouteNetlinkMessage::NewQueueDiscipline(qdisc) = answer else { continue };
        for attribute in qdisc.attributes {
            if let TcAttribute::Kind(kind) = attribute {
                return Ok(kind);
            }
        }
    }
    Err(std::io::ErrorKind::NotFound.into())
}
