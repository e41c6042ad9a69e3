//! Bundles what both sides of a group's drain read and produce.

use agent_common::GroupId;
use agent_config::settings::{AddressSettings, Settings};
use agent_core::Instant;
use agent_kernel::net::packet::PacketSocket;
use agent_kernel::xdp::drain::DrainPaths;

use super::message::DrainMessage;
use crate::channels::clients::Leases;
use crate::channels::drain_view::DrainProgress;

pub(super) struct Context<'a> {
    pub(super) group: GroupId,
    /// Sorted by address, so that the order is the same on all nodes.
    pub(super) vips: &'a [AddressSettings],
    pub(super) settings: &'a Settings,
    pub(super) leases: &'a Leases,
    pub(super) paths: Option<&'a mut DrainPaths>,
    pub(super) packets: Option<&'a PacketSocket>,
    pub(super) now: Instant,
    /// The messages to send.
    pub(super) messages: Vec<DrainMessage>,
    /// The drains that have begun or ended.
    pub(super) events: Vec<DrainProgress>,
}
