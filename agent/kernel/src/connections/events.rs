//! Receives an event from the kernel whenever a client connection opens or closes
//! (`agent-ebpf/src/connections.rs`).
//!
//! The eBPF program is detached when this process exits, for any reason. The next process still receives
//! close events for earlier connections, because the callback flags are stored in their sockets.

use std::fs::File;
use std::path::PathBuf;

use agent_common::maps::Address;
use agent_common::maps::connections::ConnectionChange;
use agent_common::maps::name;
use anyhow::Context as _;
use aya::maps::{HashMap, MapData, PerCpuArray, RingBuf};
use aya::programs::sock_ops::SockOpsLink;
use aya::programs::{CgroupAttachMode, SockOps};
use aya::{Ebpf, EbpfLoader};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, getsockopt, socket};
use nix::{getsockopt_impl, sockopt_impl};

use crate::cgroup::Cgroup;
use crate::connections::sockets::Addresses;
use crate::xdp::object::OBJECT;

/// The name of the program in the object.
const PROGRAM: &str = "xbeat_clients";
/// Holds 18,000 events: almost one second at 10,000 connections opened and closed per second.
const RING_BYTES: u32 = 1024 * 1024;
const CHANGES_MAX: usize = RING_BYTES as usize / size_of::<ConnectionChange>();
/// `asm-generic/socket.h`
const SO_NETNS_COOKIE: libc::c_int = 71;

sockopt_impl!(NamespaceCookie, GetOnly, libc::SOL_SOCKET, SO_NETNS_COOKIE, u64);

pub(super) struct Events {
    pub(super) changes: RingBuf<MapData>,
    lost: PerCpuArray<MapData, u64>,
    /// The count of lost events at the previous check.
    lost_before: u64,
    _link: SockOpsLink,
}

impl Events {
    /// Subscribes to the connections of `addresses` in this thread's network namespace. Before Linux 5.15 the
    /// program cannot distinguish namespaces, and reports the connections of all.
    pub(super) fn open(addresses: &Addresses) -> anyhow::Result<Self> {
        anyhow::ensure!(!OBJECT.is_empty(), "this binary was built without the eBPF object");
        let namespace = namespace_cookie();
        let loaded = match namespace {
            Some(_) => load(true).or_else(|_| load(false)),
            None => load(false),
        };
        let mut ebpf = loaded?;
        watch(&mut ebpf, addresses, namespace.unwrap_or_default())?;
        let link = attach(&mut ebpf)?;
        let mut map = |name| ebpf.take_map(name).with_context(|| format!("no map {name}"));
        Ok(Self {
            changes: RingBuf::try_from(map(name::CONNECTION_CHANGES)?)?,
            lost: PerCpuArray::try_from(map(name::CHANGES_LOST)?)?,
            lost_before: 0,
            _link: link,
        })
    }

    /// Passes each new event to `on_change`. Returns whether events were lost because the ring buffer was
    /// full.
    pub(super) fn drain(&mut self, on_change: &mut dyn FnMut(ConnectionChange)) -> bool {
        for _ in 0..CHANGES_MAX {
            let Some(record) = self.changes.next() else { break };
            if let Some(record) = record.first_chunk() {
                on_change(parse_change(*record));
            }
        }
        let lost = self.lost.get(&0, 0).map_or(self.lost_before, |counts| counts.iter().sum());
        std::mem::replace(&mut self.lost_before, lost) != lost
    }
}

fn parse_change(record: [u8; size_of::<ConnectionChange>()]) -> ConnectionChange {
    // SAFETY: integers only, for which all bytes are valid.
    unsafe { std::mem::transmute(record) }
}

/// Returns the cookie of this thread's network namespace. Needs Linux 5.14.
pub(super) fn namespace_cookie() -> Option<u64> {
    let socket = socket(AddressFamily::Unix, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None).ok()?;
    getsockopt(&socket, NamespaceCookie).ok()
}

/// Loads the object and its `sock_ops` program.
fn load(knows_namespaces: bool) -> anyhow::Result<Ebpf> {
    let mut loader = EbpfLoader::new();
    loader.map_max_entries(name::CONNECTION_CHANGES, RING_BYTES);
    loader.override_global(name::KNOWS_NAMESPACES, if knows_namespaces { &1_u8 } else { &0 }, true);
    let mut ebpf = loader.load(OBJECT)?;
    program(&mut ebpf)?.load()?;
    Ok(ebpf)
}

fn program(ebpf: &mut Ebpf) -> anyhow::Result<&mut SockOps> {
    let program = ebpf.program_mut(PROGRAM).with_context(|| format!("no program {PROGRAM}"))?;
    Ok(program.try_into()?)
}

fn watch(ebpf: &mut Ebpf, addresses: &Addresses, namespace: u64) -> anyhow::Result<()> {
    let map = ebpf.map_mut(name::WATCHED).context("no map of addresses")?;
    let mut watched: HashMap<_, Address, u64> = HashMap::try_from(map)?;
    addresses.iter().try_for_each(|address| watched.insert(address, &namespace, 0))?;
    Ok(())
}

/// Attaches the program to the root cgroup. A BPF link always coexists with other programs. The attach mode
/// only applies without a link, and the kernel refuses any other value here.
fn attach(ebpf: &mut Ebpf) -> anyhow::Result<SockOpsLink> {
    let root = Cgroup::from_name("/")?.directory().map(PathBuf::from).context("there is no cgroup2")?;
    let group = File::open(&root).with_context(|| format!("{} cannot be opened", root.display()))?;
    let program = program(ebpf)?;
    let id = program.attach(group, CgroupAttachMode::Single)?;
    Ok(program.take_link(id)?)
}
