//! Accesses the pinned maps with which the gate drains and forwards connections (`agent-ebpf/src/drain/`).

use std::mem::offset_of;
use std::net::IpAddr;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use agent_common::ids::{MAX_GROUPS, MAX_NODES};
use agent_common::maps::Address;
use agent_common::maps::drain::{DRAINS, Drain, FORWARD_PATHS, ForwardPath, LOCAL_PATHS, LocalPath};
use agent_common::{GroupId, GroupSet, NodeId};
use agent_core::Instant;
use agent_core::drain::{DrainId, DrainState};
use aya::maps::{HashMap, Map, MapData, MapError};
use nix::sys::mman::ProtFlags;

use crate::xdp::mapped::Mapped;
use crate::xdp::pins::map_path;

/// Opens the maps, and ends what an earlier process has left of other groups than `drained`.
pub fn open(directory: &Path, drained: GroupSet) -> anyhow::Result<(DrainGates, DrainPaths)> {
    let [states, local, forward] =
        [DRAINS, LOCAL_PATHS, FORWARD_PATHS].map(|name| MapData::from_pin(map_path(directory, name)));
    let states = states?;
    let mut gates = DrainGates(States::new(&states)?);
    let mut paths = DrainPaths {
        states: States::new(&states)?,
        local: Map::HashMap(local?).try_into()?,
        forward: Map::HashMap(forward?).try_into()?,
    };
    for group in GroupId::all().filter(|group| !drained.contains(*group)) {
        gates.write(group, DrainState::Idle);
        paths.set_forwarding(group, None);
    }
    Ok((gates, paths))
}

/// The memory of the map `DRAINS`.
struct States(Mapped<[AtomicU64; size_of::<Drain>() / size_of::<u64>()], MAX_GROUPS>);

impl States {
    fn new(map: &MapData) -> nix::Result<Self> {
        Mapped::new(map.fd(), ProtFlags::PROT_READ | ProtFlags::PROT_WRITE).map(Self)
    }

    /// Returns the field of a [`Drain`] at `offset`.
    fn field(&self, group: GroupId, offset: usize) -> &AtomicU64 {
        // SAFETY: mapped as long as `self` lives, and aligned. The kernel accesses whole words too.
        let words = unsafe { &*self.0.at(group.index()) };
        &words[offset / size_of::<u64>()]
    }
}

/// The realtime thread's part: the deadlines until which closed gates pass packets.
pub struct DrainGates(States);

impl DrainGates {
    /// Writes a drain's state, without a system call.
    pub fn write(&mut self, group: GroupId, state: DrainState) {
        let id = match state {
            DrainState::Arming { id }
            | DrainState::Draining { id, .. }
            | DrainState::Resetting { id, .. } => id.0,
            DrainState::Idle | DrainState::Ended { .. } => 0,
        };
        let until = state.passes_until().unwrap_or(Instant::ZERO);
        self.0.field(group, offset_of!(Drain, until_ns)).store(until.0, SeqCst);
        self.0.field(group, offset_of!(Drain, id)).store(id, SeqCst);
    }
}

/// Another node's drain, for which this node forwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Forwarding {
    pub node: NodeId,
    pub id: DrainId,
    pub until: Instant,
}

/// The `clients` thread's part. Nothing in it lets a closed gate pass a packet.
pub struct DrainPaths {
    states: States,
    local: HashMap<MapData, Address, LocalPath>,
    forward: HashMap<MapData, Address, ForwardPath>,
}

impl DrainPaths {
    /// Sets the interface of a virtual IP that this node drains, and zeroes its probe counts.
    pub fn set_local(&mut self, vip: IpAddr, ifindex: u32, own: Option<IpAddr>) -> Result<(), MapError> {
        let path = LocalPath { ifindex, own: own.map_or_default(Address::from), probes: [0; MAX_NODES] };
        self.local.insert(&Address::from(vip), &path, 0)
    }

    /// Returns the wrapping count of path probes from each node.
    pub fn probes(&self, vip: IpAddr) -> [u8; MAX_NODES] {
        self.local.get(&vip.into(), 0).unwrap_or_default().probes
    }

    pub fn last_packet_at(&self, group: GroupId) -> Instant {
        Instant(self.states.field(group, offset_of!(Drain, last_packet_ns)).load(SeqCst))
    }

    /// Returns whether the group has had connections without a local socket since [`Self::forget_routed`].
    pub fn has_routed(&self, group: GroupId) -> bool {
        self.states.field(group, offset_of!(Drain, has_routed)).load(SeqCst) != 0
    }

    pub fn forget_routed(&mut self, group: GroupId) {
        self.states.field(group, offset_of!(Drain, has_routed)).store(0, SeqCst);
    }

    pub fn set_target(&mut self, vip: IpAddr, ifindex: u32, mac: [u8; 6]) -> Result<(), MapError> {
        self.forward.insert(&Address::from(vip), &ForwardPath { ifindex, mac, reserved: [0; 2] }, 0)
    }

    /// Begins, extends or ends the forwarding to the targets of the group's virtual IPs.
    pub fn set_forwarding(&mut self, group: GroupId, forwarding: Option<Forwarding>) {
        if let Some(Forwarding { node, id, .. }) = forwarding {
            self.states.field(group, offset_of!(Drain, forward_node)).store(node.raw().into(), SeqCst);
            self.states.field(group, offset_of!(Drain, forward_id)).store(id.0, SeqCst);
        }
        let until = forwarding.map_or(Instant::ZERO, |forwarding| forwarding.until);
        self.states.field(group, offset_of!(Drain, forward_until_ns)).store(until.0, SeqCst);
    }

    /// Reads the forwarding back. An earlier process may have begun it.
    pub fn forwarding(&self, group: GroupId) -> Option<Forwarding> {
        let [node, id, until] = [
            offset_of!(Drain, forward_node),
            offset_of!(Drain, forward_id),
            offset_of!(Drain, forward_until_ns),
        ]
        .map(|offset| self.states.field(group, offset).load(SeqCst));
        let node = NodeId::new(u8::try_from(node).ok()?)?;
        (until != 0).then_some(Forwarding { node, id: DrainId(id), until: Instant(until) })
    }
}
