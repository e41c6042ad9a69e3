//! The values of the BPF maps: `repr(C)`, integers only, without implicit padding. Zeroes always mean "nothing yet".
//! The socket path keeps values of the same types in ordinary memory.

mod address;
pub mod connections;
mod gap;
mod gate_filter;
pub mod layout;
pub mod loss;
pub mod slot;
pub mod volatile;

use crate::format::BODY_MAX;
use crate::ids::{MAX_GROUPS, MAX_LINKS, MAX_NODES};
use crate::reject::Reject;

pub use address::Address;
pub use gap::Gap;
pub use gate_filter::GateFilter;

/// Names of maps, and of one variable, as in the object. Those of the gate are pinned.
pub mod name {
    /// `Array<ClusterConfig, 1>`, written by the agent.
    pub const CONFIG: &str = "CONFIG";
    /// `Array<LinkTable, 1>`, written by the agent.
    pub const LINKS: &str = "LINKS";
    /// `Array<KeyState, 256>` by key id, written by the agent.
    pub const KEYS: &str = "KEYS";
    /// [`super::PeerWindow`] with a spin lock, by node id; only the kernel uses it.
    pub const WINDOWS: &str = "WINDOWS";
    /// `Array<PeerSlot, MAX_NODES>`, mappable, written by the kernel.
    pub const SLOTS: &str = "SLOTS";
    /// `PerCpuArray<u64, COUNTERS>`, written by the kernel.
    pub const COUNTERS: &str = "COUNTERS";
    /// `Array<Refused, Reject::COUNT>` by reason, written by the kernel.
    pub const REFUSED: &str = "REFUSED";
    /// Ring buffer of [`super::News`].
    pub const NEWS: &str = "NEWS";
    /// Ring buffer of [`super::Gap`]. It is pinned: another size, or another record, needs another name.
    pub const GAPS: &str = "GAPS";
    /// `Array<Rival, RIVALS>`, mappable, written by the kernel.
    pub const RIVAL: &str = "RIVAL";
    /// `Hash<Address, GateAddress>`, written by the agent.
    pub const GATE_ADDRESSES: &str = "GATE_ADDRESSES";
    /// `Array<GateFilter, 1>`, written by the agent.
    pub const GATE_FILTER: &str = "GATE_FILTER";
    /// `Array<Gate, MAX_GROUPS>` by group id, mappable, written by the agent.
    pub const GATES: &str = "GATES";
    /// `Hash<u32, u32>`: group ids by the hash that names the group in heartbeats, written by the agent.
    pub const GROUPS: &str = "GROUPS";
    /// `Array<MinEpoch, MAX_GROUPS>` by group id, mappable, written by the kernel. Its old name stays, or an upgrade would not find the
    /// pinned map.
    pub const MIN_EPOCHS: &str = "BARS";
    /// `PerCpuArray<u64, GATE_DROPS>` by [`super::gate_drops`], written by the kernel.
    pub const GATE_DROPS: &str = "GATE_DROPS";
    /// Ring buffer of [`super::connections::Message`]. It is pinned: another size needs another name.
    pub const MESSAGES: &str = "MESSAGES";
    /// `Hash<Address, u64>`: the cookie of the network namespace in which a service address counts, written by the agent.
    pub const WATCHED: &str = "WATCHED";
    /// Ring buffer of [`super::connections::ConnectionChange`].
    pub const CONNECTION_CHANGES: &str = "CONNECTION_CHANGES";
    /// `PerCpuArray<u64, 1>`: changes that found the ring full, written by the kernel.
    pub const CHANGES_LOST: &str = "CHANGES_LOST";
    /// A global variable: 1 if the kernel says in which network namespace a socket is.
    pub const KNOWS_NAMESPACES: &str = "KNOWS_NAMESPACES";
}

/// One counter for each [`Reject`], then one for each [`Counter`].
pub const COUNTERS: usize = Reject::COUNT + Counter::COUNT;
/// Size of the ring of news; the kernel wants a power of two and whole pages.
pub const NEWS_BYTES: u32 = 64 * 1024;

/// What is counted besides refusals.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Counter {
    /// Heartbeats above everything heard before.
    Accepted = 0,
    /// Copies on another link, or reordered heartbeats: they refresh only their link.
    Copies = 1,
    News = 2,
    /// News that found the ring full. The next heartbeat brings them again.
    NewsLost = 3,
}

impl Counter {
    pub const COUNT: usize = 4;

    /// The counter's index in the map.
    #[inline(always)]
    pub const fn index(self) -> usize {
        Reject::COUNT + self as usize
    }
}

/// The last frame that was refused for one reason.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[repr(C)]
pub struct Refused {
    pub stamp_ns: u64,
    pub sender: Address,
}

/// What the programs must know of the cluster. While it is zeroed, every frame passes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[repr(C)]
pub struct ClusterConfig {
    /// Cluster id in native order.
    pub cluster: u32,
    /// One bit for each configured node, this one included.
    pub nodes: u32,
    /// This node's incarnation. A peer's frame counts only once the peer has acknowledged it.
    pub incarnation: u64,
    /// The longest deadtime that a peer may announce (initdead), microseconds.
    pub deadtime_max_us: u32,
    /// This node's id.
    pub me: u32,
    /// Milliseconds since 1970 when CLOCK_MONOTONIC was 0, for [`crate::held::epoch_max`].
    pub wall_ms_at_zero: u64,
}

/// Where frames of one link arrive.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[repr(C)]
pub struct LinkConfig {
    /// The interface that carries the program for this link; 0 if none does.
    pub ifindex: u32,
    /// UDP destination port in native order.
    pub port: u32,
    /// Destination address of the link's frames: this node's own, broadcast or multicast.
    pub destination: Address,
}

/// All links by id, in one value: one lookup tells whether a datagram is for any of them.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[repr(C)]
pub struct LinkTable {
    pub links: [LinkConfig; MAX_LINKS],
}

/// What is needed of a key to sign and to verify.
#[derive(Clone, Copy, Default)]
#[repr(C)]
pub struct KeyState {
    /// SHA-256 state after the block key ^ ipad (RFC 2104).
    pub inner: [u32; 8],
    /// SHA-256 state after the block key ^ opad.
    pub outer: [u32; 8],
    /// SipHash key of the screen.
    pub screen: [u64; 2],
    /// 1 when the key exists.
    pub valid: u64,
}

/// What is remembered of a peer to tell new heartbeats from copies and replays.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[repr(C)]
pub struct PeerWindow {
    /// Odd while a writer is inside, for a look without the lock. On processors that reorder stores (arm64) a look may see
    /// a mixture, and at worst refuse one new frame.
    pub generation: u64,
    /// The newest incarnation heard.
    pub incarnation: u64,
    /// The highest sequence number heard in it, over all links.
    pub top: u64,
    /// The newest incarnation of this node that the peer's incarnation acknowledged.
    pub acked: u64,
    /// What userspace was last told.
    pub told: Said,
    /// By link id.
    pub links: [LinkWindow; MAX_LINKS],
}

/// The replay window of one link.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[repr(C)]
pub struct LinkWindow {
    /// The highest sequence number heard on this link in the peer's incarnation.
    pub top: u64,
    /// Bit n: `top - n` was heard.
    pub bits: u64,
}

/// Everything in a heartbeat whose change is news.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[repr(C)]
pub struct Said {
    pub incarnation: u64,
    /// State, flags, vote number, and whether this node's incarnation is acknowledged.
    pub life: u64,
    /// Announced deadtime and version of the votes.
    pub terms: u64,
    pub view: u64,
}

/// What a peer's frames said on one link.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[repr(C)]
pub struct LinkSlot {
    /// CLOCK_MONOTONIC ns of the newest frame.
    pub stamp_ns: u64,
    /// The highest sequence number in this incarnation.
    pub seq: u64,
    /// Frames in this incarnation, without duplicates.
    pub frames: u64,
    /// The first sequence number in this incarnation (loss = 1 - frames / (seq - first + 1)).
    pub first_seq: u64,
    /// When the frame of `stamp_ns` was sent, ns of the sender's CLOCK_MONOTONIC. 0 if it was of an earlier incarnation,
    /// whose clock may have been another.
    pub sent_ns: u64,
    /// The interval that the frame of `seq` announces, microseconds. A new incarnation does not reset it.
    pub keepalive_us: u64,
}

impl LinkSlot {
    pub const EMPTY: Self =
        Self { stamp_ns: 0, seq: 0, frames: 0, first_seq: 0, sent_ns: 0, keepalive_us: 0 };
}

/// Counts the writes of memory that others read meanwhile. A reader that reads `ended`, the memory, and `begun`, in this
/// order, and finds both counts equal, has read what no writer touched (Lamport, "Concurrent reading and writing", 1977).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[repr(C)]
pub struct Writes {
    pub ended: u64,
    pub begun: u64,
}

/// What userspace reads of a peer.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct PeerSlot {
    pub writes: Writes,
    pub incarnation: u64,
    /// The newest sequence number in this incarnation, over all links.
    pub seq: u64,
    /// When that frame arrived, CLOCK_MONOTONIC ns.
    pub heard_ns: u64,
    /// The same, if the incarnation has acknowledged this node's present one. Only then does the frame count.
    pub counts_ns: u64,
    /// 1 once it has.
    pub acked: u64,
    /// Frames that were above everything heard before, in all incarnations.
    pub accepted: u64,
    /// By link id.
    pub links: [LinkSlot; MAX_LINKS],
    pub body_len: u64,
    /// The newest frame without its tag.
    pub body: [u8; BODY_MAX + 1],
}

impl PeerSlot {
    // SAFETY: integers only, for which zeroes are valid.
    pub const EMPTY: Self = unsafe { core::mem::zeroed() };

    /// The newest body; empty when nothing was heard.
    pub fn body(&self) -> &[u8] {
        self.body.get(..self.body_len as usize).unwrap_or(&[])
    }
}

/// One record of the ring: this peer's slot says something new.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[repr(C)]
pub struct News {
    /// When the frame arrived, CLOCK_MONOTONIC ns.
    pub stamp_ns: u64,
    pub node: u32,
    pub reserved: u32,
}

/// Two entries, so that frames which merely looped back to this node ([`Rival::OURS`]) do not hide those of a node that
/// uses the same id ([`Rival::ANOTHER`]).
pub const RIVALS: usize = 2;

/// The newest authentic frame of one kind that carries this node's own id.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[repr(C)]
pub struct Rival {
    pub writes: Writes,
    /// When it arrived, CLOCK_MONOTONIC ns.
    pub stamp_ns: u64,
    pub incarnation: u64,
    pub seq: u64,
    /// When it was sent, ns of the sender's CLOCK_MONOTONIC.
    pub sent_ns: u64,
    /// Frames of this kind so far.
    pub frames: u64,
    /// Where it came from; zeroes on a serial line.
    pub source: Address,
    /// The interface on which it arrived, 0 for unknown.
    pub ifindex: u32,
    pub link: u32,
}

impl Rival {
    /// The entry for frames of another incarnation than this node's present one.
    pub const ANOTHER: usize = 0;
    /// The entry for frames of this node's present incarnation.
    pub const OURS: usize = 1;
}

pub const GROUP_ADDRESSES_MAX: usize = 64;
pub const GATE_ADDRESSES_MAX: usize = MAX_GROUPS * GROUP_ADDRESSES_MAX;
pub const GATE_DROPS: usize = 2 * GATE_ADDRESSES_MAX;
/// Raise it when the meaning of a pinned map of the gate changes: an agent replaces maps of another number.
pub const GATE_ABI: u32 = 2;

/// The gate that guards an address.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[repr(C)]
pub struct GateAddress {
    pub group: u32,
    /// The address's place among all, for [`gate_drops`].
    pub place: u32,
}

/// What the agent says of a gate: open until `expiry_ns`, unless its group's minimum epoch is above `epoch`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[repr(C)]
pub struct Gate {
    pub epoch: u64,
    /// CLOCK_MONOTONIC ns.
    pub expiry_ns: u64,
}

impl Gate {
    /// Whether the gate lets packets through at `now_ns`.
    pub const fn is_open(self, min_epoch: u64, now_ns: u64) -> bool {
        self.epoch >= min_epoch && now_ns < self.expiry_ns
    }
}

/// The highest epoch at which the kernel saw another node hold the group. It only rises.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[repr(C)]
pub struct MinEpoch {
    pub epoch: u64,
}

/// The direction of a packet that a gate dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Direction {
    Ingress = 0,
    Egress = 1,
}

/// The counter of an address and a direction in the map of drops.
#[inline(always)]
pub const fn gate_drops(place: u32, direction: Direction) -> u32 {
    2 * place + direction as u32
}

const _: () = {
    assert!(MAX_GROUPS == 64 && MAX_NODES == 32);
    assert!(size_of::<LinkConfig>() == 24 && size_of::<KeyState>() == 88 && size_of::<Rival>() == 80);
    assert!(size_of::<PeerSlot>() == 64 + 48 * MAX_LINKS + 8 + 1400);
};

#[cfg(feature = "user")]
mod pod {
    //! Lets userspace hand these types to the map system calls.
    use super::{
        Address, ClusterConfig, Gate, GateAddress, GateFilter, KeyState, LinkTable, MinEpoch, PeerSlot,
        Refused, Rival,
    };

    // SAFETY: repr(C), integers only, no implicit padding.
    unsafe impl aya::Pod for ClusterConfig {}
    // SAFETY: as above.
    unsafe impl aya::Pod for LinkTable {}
    // SAFETY: as above.
    unsafe impl aya::Pod for KeyState {}
    // SAFETY: as above.
    unsafe impl aya::Pod for PeerSlot {}
    // SAFETY: as above.
    unsafe impl aya::Pod for Rival {}
    // SAFETY: as above.
    unsafe impl aya::Pod for Refused {}
    // SAFETY: as above.
    unsafe impl aya::Pod for Address {}
    // SAFETY: as above.
    unsafe impl aya::Pod for GateAddress {}
    // SAFETY: as above.
    unsafe impl aya::Pod for Gate {}
    // SAFETY: bytes only.
    unsafe impl aya::Pod for GateFilter {}
    // SAFETY: as above.
    unsafe impl aya::Pod for MinEpoch {}
}
