//! Handles an incoming packet in the heartbeat programs. If it is for one of our links, `agent_common`
//! validates and records it; this module supplies the packet access, the maps and the lock.

use crate::{
    digest::KernelHasher,
    maps::{self, NO_LINK, Scratch},
    messages, min_epoch, outdated,
    parse::{Context, Datagram, Packet, PacketPtr, datagram},
    time::now_ns,
};
use agent_common::{
    LinkId, NodeId, Reject,
    duplicate_node::{self, Origin},
    format::{BODY_MIN, TAG_LEN, at},
    frame::Frame,
    gap, held,
    ids::MAX_LINKS,
    maps::{
        Address, BeatSummary, ClusterConfig, Counter, KeyState, LastRejected, LinkConfig, PeerSlot,
        PeerWindow, SlotChanged,
        volatile::{get, put},
    },
    receive::sections::Valid,
    validate::{MAGIC_WORD, Tables, validate},
    window::{Recorded, mark_notified, record, remember_own},
};
use aya_log_ebpf::macro_support::{Level, level_enabled};

/// Length of the shortest heartbeat. One bounds check of this length covers all header reads.
const FRAME_MIN: usize = BODY_MIN + TAG_LEN;
/// Payloads start within the first 90 bytes.
const PAYLOAD_OFFSET_MASK: usize = 127;
/// Flag in [`Scratch::source`] for an IPv6 address.
const SOURCE_IPV6: u64 = 1 << 8;
/// Frames are shorter than this.
const FRAME_OFFSET_MASK: usize = 2047;

pub(crate) enum Verdict {
    /// The packet is not for this cluster.
    Foreign,
    /// A heartbeat that was recorded, or a connection message for the agent.
    Consumed,
    /// Sent to one of our links, but rejected.
    Rejected(Reject),
}

#[inline(always)]
pub(crate) fn handle<C: Context>(ctx: &C) -> Verdict {
    let Some(scratch) = find(ctx) else { return Verdict::Foreign };
    match receive(ctx, scratch) {
        Ok(()) => Verdict::Consumed,
        // No heartbeat has the length of a message.
        Err(Reject::Length) if is_message(ctx, scratch) => Verdict::Consumed,
        Err(reason) => {
            maps::count(reason.index());
            if reason == Reject::OwnNode {
                record_duplicate(ctx, scratch);
            }
            let sender = source(Packet::new(ctx), scratch).unwrap_or_default();
            maps::record_rejected(reason, LastRejected { stamp_ns: now_ns(), sender });
            if reason.is_outdated()
                && let Some(frame) = PacketFrame::new(ctx, scratch)
            {
                outdated::sample(frame);
            }
            // A load-time constant. While it is off, the verifier removes the branch.
            if level_enabled(Level::Info) {
                let [a, b, c, d] = sender.0.map(u64::from);
                log(ctx.ifindex(), reason as u32, a | b << 32, c | d << 32);
            }
            Verdict::Rejected(reason)
        }
    }
}

/// Returns whether the packet is a connection message, and if so passes it to the agent.
#[inline(always)]
fn is_message<C: Context>(ctx: &C, scratch: *mut Scratch) -> bool {
    let Some(config) = maps::config() else { return false };
    PacketFrame::new(ctx, scratch).is_some_and(|frame| messages::take(frame, config.cluster))
}

/// Logs a rejected frame for `agent/kernel/src/xdp/refused.rs`. The sender's address is passed in two halves.
#[inline(never)]
fn log(ifindex: u32, reason: u32, first: u64, second: u64) {
    aya_log_ebpf::info!(&(), "{} {} {} {}", ifindex, reason, first, second);
}

/// Finds a datagram that was sent to one of our links, and stores the location of its payload in the scratch
/// map.
#[inline(always)]
fn find<C: Context>(ctx: &C) -> Option<*mut Scratch> {
    let packet = Packet::new(ctx);
    let datagram = datagram(packet)?;
    let start = packet.checked(datagram.payload, 4)?;
    let has_magic = u32::from_be(start.read(0)) >> 8 == MAGIC_WORD;
    let arrival = arrival(ctx, packet, &datagram, has_magic)?;
    if datagram.len < 4 {
        return None;
    }
    let scratch = maps::scratch()?;
    init_scratch(scratch, &datagram, arrival);
    Some(scratch)
}

#[inline(always)]
fn init_scratch(scratch: *mut Scratch, datagram: &Datagram, arrival: u64) {
    let family = if datagram.is_ipv6 { SOURCE_IPV6 } else { 0 };
    let found = Scratch {
        payload: datagram.payload as u64,
        len: datagram.len as u64,
        arrival,
        source: datagram.source as u64 | family,
        outcome: 0,
        closable_from: 0,
        summary: BeatSummary::default(),
    };
    // SAFETY: per-CPU map memory.
    unsafe { core::ptr::write_volatile(scratch, found) };
}

/// Returns the link in the frame's header if it arrived on that link, [`NO_LINK`] if it was sent to the
/// address and port of another of our links, and otherwise `None`. A VLAN-tagged frame may be for an upper
/// interface, and is passed on.
#[inline(always)]
fn arrival<C: Context>(ctx: &C, packet: Packet, datagram: &Datagram, has_magic: bool) -> Option<u64> {
    let links = maps::links()?;
    let ifindex = ctx.ifindex();
    if has_magic && let Some(header) = packet.checked(datagram.payload, BODY_MIN) {
        let id: u8 = header.read(at::LINK);
        // The mask keeps the index in bounds. The validation checks the id itself.
        let link = &links[usize::from(id) & (MAX_LINKS - 1)];
        if is_sent_to(link, datagram) && link.ifindex == ifindex {
            return Some(u64::from(id));
        }
    }
    let is_tagged = datagram.is_tagged || ctx.was_tagged();
    let mut id = 0;
    while id < MAX_LINKS {
        if is_sent_to(&links[id], datagram) && (!is_tagged || links[id].ifindex == ifindex) {
            return Some(NO_LINK);
        }
        id += 1;
    }
    None
}

/// Returns whether the datagram has this link's destination address and port.
#[inline(always)]
fn is_sent_to(link: &LinkConfig, datagram: &Datagram) -> bool {
    if link.port != datagram.port || link.ifindex == 0 {
        return false;
    }
    let Address([a, b, c, d]) = datagram.destination;
    let Address([e, f, g, h]) = link.destination;
    (a ^ e) | (b ^ f) | (c ^ g) | (d ^ h) == 0
}

#[inline(always)]
fn receive<C: Context>(ctx: &C, scratch: *mut Scratch) -> Result<(), Reject> {
    let frame = PacketFrame::new(ctx, scratch).ok_or(Reject::Length)?;
    // SAFETY: per-CPU map memory.
    let arrival = read_back(unsafe { &raw const (*scratch).arrival });
    let tables = MapTables { config: maps::config().ok_or(Reject::Cluster)? };
    let valid = validate(frame, LinkId::new(arrival as u8), &tables)?;
    record_frame(ctx, frame, &valid, tables.config.incarnation)
}

/// Records a valid frame under its peer's lock. Then notifies userspace of changes, and raises the minimum
/// epochs.
#[inline(always)]
fn record_frame<C: Context>(
    ctx: &C,
    frame: PacketFrame,
    valid: &Valid,
    own_incarnation: u64,
) -> Result<(), Reject> {
    let window = maps::window(valid.node)?;
    let slot: *mut PeerSlot = maps::slot(valid.node)?;
    let stamp_ns = now_ns();
    // SAFETY: the pointer is from the map. It is read word by word, since another CPU may write it.
    measure(unsafe { &*slot }, frame, stamp_ns);
    // SAFETY: the pointer is from the map.
    let writes = unsafe { &raw mut (*slot).writes };
    // SAFETY: per-CPU map memory.
    let outcome = unsafe { &raw mut (*frame.scratch).outcome };
    // SAFETY: as above.
    let summary = unsafe { &raw mut (*frame.scratch).summary };
    maps::write(window, writes, |locked_window| {
        // SAFETY: the pointer is from the map, and the slot is written only under its window's lock.
        let recorded = record(locked_window, unsafe { &mut *slot }, frame, valid, own_incarnation, stamp_ns);
        if let Ok(Recorded::Changed(changed_summary)) = recorded {
            // SAFETY: as above.
            unsafe { core::ptr::write_volatile(summary, changed_summary) };
        }
        // SAFETY: as above.
        unsafe { core::ptr::write_volatile(outcome, encode_outcome(recorded)) };
    });
    match read_back(outcome) {
        NEWEST => maps::count(Counter::Accepted.index()),
        COPY => {
            maps::count(Counter::Copies.index());
            return Ok(());
        }
        INCARNATION => return Err(Reject::Incarnation),
        TOO_OLD => return Err(Reject::TooOld),
        DUPLICATE => return Err(Reject::Duplicate),
        _ => {
            maps::count(Counter::Accepted.index());
            let node = u32::from(valid.node.raw());
            if maps::notify(SlotChanged { stamp_ns, node, reserved: 0 }) {
                // SAFETY: as above.
                let summary = unsafe { core::ptr::read_volatile(summary) };
                maps::locked(window, |locked_window| mark_notified(locked_window, summary));
            }
        }
    }
    // SAFETY: the pointer is from the map. The read is volatile, since another CPU may write it.
    let window_acked = get(unsafe { &(*window).value.acked });
    if let Some(expiry_ns) = held::closable_from(window_acked, valid.acked, own_incarnation) {
        close_gates(ctx, frame.scratch, valid.node, expiry_ns);
    }
    Ok(())
}

/// Closes the gates of the groups that `sender` holds, unless they expire before `expiry_ns`.
#[inline(always)]
fn close_gates<C: Context>(ctx: &C, scratch: *mut Scratch, sender: NodeId, expiry_ns: u64) {
    // SAFETY: per-CPU map memory.
    let closable_from = unsafe { &mut (*scratch).closable_from };
    put(closable_from, expiry_ns);
    // Rebuild the frame, or the verifier would check what follows once for each body length.
    if let Some(frame) = PacketFrame::new(ctx, scratch) {
        min_epoch::raise(frame, sender, closable_from);
    }
}

/// Reports a heartbeat gap to userspace, if the frame ends one.
#[inline(always)]
fn measure(slot: &PeerSlot, frame: PacketFrame, stamp_ns: u64) {
    if gap::is_overdue(slot, frame, stamp_ns)
        && let Some(gap) = gap::before(slot, frame, stamp_ns)
    {
        maps::submit_gap(&gap);
    }
}

const NEWEST: u64 = 0;
const COPY: u64 = 1;
const CHANGED: u64 = 2;
const INCARNATION: u64 = 3;
const TOO_OLD: u64 = 4;
const DUPLICATE: u64 = 5;

/// Encodes a result for [`Scratch::outcome`].
#[inline(always)]
fn encode_outcome(recorded: Result<Recorded, Reject>) -> u64 {
    match recorded {
        Ok(Recorded::Newest) => NEWEST,
        Ok(Recorded::Copy) => COPY,
        Ok(Recorded::Changed(_)) => CHANGED,
        Err(Reject::Incarnation) => INCARNATION,
        Err(Reject::TooOld) => TOO_OLD,
        Err(_) => DUPLICATE,
    }
}

/// Records an authentic frame with this node's own id, and its origin, under the lock of this node's window.
#[inline(always)]
fn record_duplicate<C: Context>(ctx: &C, scratch: *mut Scratch) {
    let Some(frame) = PacketFrame::new(ctx, scratch) else { return };
    let Some(config) = maps::config() else { return };
    let Some(me) = NodeId::new(config.me as u8) else { return };
    let Ok(window) = maps::window(me) else { return };
    let Some(entry) = maps::duplicate(duplicate_node::entry(frame, config.incarnation)) else { return };
    let origin = Origin {
        stamp_ns: now_ns(),
        source: source(frame.packet, scratch).unwrap_or_default(),
        ifindex: ctx.ifindex(),
    };
    // SAFETY: the pointer is from the map.
    let writes = unsafe { &raw mut (*entry).writes };
    maps::write(window, writes, |locked_window| {
        remember_own(locked_window, frame);
        // SAFETY: from the map, and written only under this lock.
        let entry = unsafe { &mut *entry };
        duplicate_node::record(entry, frame, config.incarnation, &origin);
    });
}

/// Returns the packet's source address.
#[inline(always)]
fn source(packet: Packet, scratch: *const Scratch) -> Option<Address> {
    // SAFETY: per-CPU map memory.
    let source = read_back(unsafe { &raw const (*scratch).source });
    let at = source as usize & PAYLOAD_OFFSET_MASK;
    if source & SOURCE_IPV6 == 0 {
        let address = packet.after(packet.first(), at, 4)?;
        return Some(Address::v4(address.read(0)));
    }
    let address = packet.after(packet.first(), at, 16)?;
    Some(Address([address.read(0), address.read(4), address.read(8), address.read(12)]))
}

/// Gives the validation access to the maps.
struct MapTables {
    config: &'static ClusterConfig,
}

impl Tables for MapTables {
    type Hasher = KernelHasher;

    #[inline(always)]
    fn config(&self) -> &ClusterConfig {
        self.config
    }

    #[inline(always)]
    fn key(&self, id: u8) -> Option<&KeyState> {
        maps::key(id)
    }

    #[inline(always)]
    fn window(&self, node: NodeId) -> Option<&PeerWindow> {
        let window = maps::window(node).ok()?;
        // SAFETY: the pointer is from the map. The precheck reads word by word, and detects concurrent
        // writes.
        Some(unsafe { &(*window).value })
    }

    #[inline(always)]
    fn hasher(&self) -> Option<KernelHasher> {
        KernelHasher::new()
    }
}

/// Returns the payload's offset. It is reread at each use, so that the verifier sees independent pointers.
#[inline(always)]
fn payload(scratch: *const Scratch) -> usize {
    // SAFETY: per-CPU map memory.
    let payload = read_back(unsafe { &raw const (*scratch).payload });
    payload as usize & PAYLOAD_OFFSET_MASK
}

/// Reads a scratch field. Volatile, because the compiler would otherwise reuse the stored value, and the
/// verifier would track it.
#[inline(always)]
fn read_back(field: *const u64) -> u64 {
    // SAFETY: a field of this CPU's scratch memory, which was written before.
    unsafe { core::ptr::read_volatile(field) }
}

/// A frame in the packet, of at least [`FRAME_MIN`] bytes.
#[derive(Clone, Copy)]
struct PacketFrame {
    packet: Packet,
    /// The first [`FRAME_MIN`] bytes, for reads without a further bounds check.
    header: PacketPtr,
    scratch: *mut Scratch,
}

impl PacketFrame {
    #[inline(always)]
    fn new<C: Context>(ctx: &C, scratch: *mut Scratch) -> Option<Self> {
        let packet = Packet::new(ctx);
        let header = packet.after(packet.first(), payload(scratch), FRAME_MIN)?;
        Some(Self { packet, header, scratch })
    }

    /// Bounds-checks `len` bytes at a variable offset. The mask gives the verifier a bound. The pointer must
    /// not be derived from [`Self::header`]: the verifier tracks each pointer's checked range, so every exit
    /// of a read loop would become a separate state, and all following code would be verified once for each.
    #[inline(always)]
    fn checked_at(self, at: usize, len: usize) -> Option<PacketPtr> {
        self.packet.after(self.packet.first(), payload(self.scratch) + (at & FRAME_OFFSET_MASK), len)
    }

    #[inline(always)]
    fn find<T: Copy>(self, at: usize) -> Option<T> {
        Some(self.checked_at(at, size_of::<T>())?.read(0))
    }
}

impl Frame for PacketFrame {
    type Block = PacketPtr;

    #[inline(always)]
    fn size(self) -> usize {
        // SAFETY: per-CPU map memory.
        read_back(unsafe { &raw const (*self.scratch).len }) as usize
    }

    #[inline(always)]
    fn byte(self, at: usize) -> u8 {
        self.header.read(at)
    }

    #[inline(always)]
    fn be16(self, at: usize) -> u16 {
        self.header.be16(at)
    }

    #[inline(always)]
    fn be32(self, at: usize) -> u32 {
        u32::from_be(self.header.read(at))
    }

    #[inline(always)]
    fn be64(self, at: usize) -> u64 {
        u64::from_be(self.header.read(at))
    }

    #[inline(always)]
    fn le64(self, at: usize) -> u64 {
        u64::from_le(self.header.read(at))
    }

    #[inline(always)]
    fn find_byte(self, at: usize) -> Option<u8> {
        self.find(at)
    }

    #[inline(always)]
    fn find_be32(self, at: usize) -> Option<u32> {
        self.find(at).map(u32::from_be)
    }

    #[inline(always)]
    fn find_be64(self, at: usize) -> Option<u64> {
        self.find(at).map(u64::from_be)
    }

    #[inline(always)]
    fn block(self, index: usize) -> Option<PacketPtr> {
        self.checked_at(64 * index, 64)
    }

    #[inline(always)]
    fn block_be32(block: PacketPtr, at: usize) -> u32 {
        u32::from_be(block.read(at))
    }

    #[inline(always)]
    fn block_raw64(block: PacketPtr, at: usize) -> u64 {
        block.read(at)
    }
}
