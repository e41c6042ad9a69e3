//! Loads the eBPF object, fills its maps, and attaches its programs: the heartbeat receivers on the
//! interfaces of links, and the gate wherever a virtual IP can be reached.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use agent_common::NodeId;
use agent_common::ids::{MAX_NODES, NodeSet};
use agent_common::maps::{
    ClusterConfig, DUPLICATE_KINDS, DuplicateNode, Gap, LinkConfig, LinkTable, PeerSlot, name,
};
use agent_config::addresses;
use agent_config::keys::Keyring;
use agent_config::receive_mode::{self, ModeReason};
use agent_config::settings::{ReceiveMode, Settings, XdpSetting};
use anyhow::Context as _;
use aya::maps::{Array, Map, MapData, MapError, RingBuf};
use aya::{Ebpf, EbpfError, EbpfLoader};
use nix::errno::Errno;

use crate::clock;
use crate::net::endpoint::LinkEndpoint;
use crate::net::link;
use crate::xdp::attachments::Attachments;
use crate::xdp::counters::{KernelMaps, KernelView as _};
use crate::xdp::gate::GateLifecycle;
use crate::xdp::mapped::{Gates, MappedDuplicates, MappedSlots};
use crate::xdp::object::{self, Hook, OBJECT, classifier, load_receivers};
use crate::xdp::receive::Reception;
use crate::xdp::refused::{self, RefusedLog};
use crate::xdp::{Device, pins, receive};

/// The maps that the rt thread uses.
pub struct Kernel {
    pub slots: MappedSlots,
    /// Becomes readable when a peer's heartbeat has new content.
    pub updates: RingBuf<MapData>,
    pub duplicates: MappedDuplicates,
    /// A sample of the heartbeats that the replay windows have rejected.
    pub outdated: RingBuf<MapData>,
    gaps: RingBuf<MapData>,
    config: Array<MapData, ClusterConfig>,
    cluster: ClusterConfig,
}

impl Kernel {
    /// Takes the oldest unread heartbeat gap that the kernel has measured. Makes no system call.
    pub fn next_gap(&mut self) -> Option<Gap> {
        Gap::read(&self.gaps.next()?)
    }

    /// Stores the longest deadtime that a peer may advertise.
    pub fn set_deadtime_max(&mut self, deadtime: Duration) -> io::Result<()> {
        self.cluster.set_deadtime_max(deadtime);
        self.config.set(0, &self.cluster, 0).map_err(io::Error::other)
    }

    /// Stores a new incarnation of this node.
    pub fn set_incarnation(&mut self, incarnation: u64) -> io::Result<()> {
        self.cluster.incarnation = incarnation;
        self.config.set(0, &self.cluster, 0).map_err(io::Error::other)
    }
}

/// The loaded programs, kept for interfaces that appear later. Dropping this detaches the links that are not
/// pinned.
pub struct Programs {
    pub ebpf: Ebpf,
    links: Array<MapData, LinkTable>,
    refused: Option<RefusedLog>,
}

impl Programs {
    /// Logs the heartbeats that were refused since the last call, if that is enabled.
    pub fn log_refused(&mut self) {
        self.refused.iter_mut().for_each(RefusedLog::flush);
    }

    /// Configures the programs to receive the heartbeats of exactly these links.
    pub fn set_links(&mut self, endpoints: &[LinkEndpoint]) -> Result<(), MapError> {
        let mut table = LinkTable::default();
        for endpoint in endpoints {
            if let Some(link) = table.links.get_mut(endpoint.link.index()) {
                *link = link_config(endpoint);
            }
        }
        self.links.set(0, &table, 0)
    }

    /// Returns whether the program that receives heartbeats in `mode` is still in effect.
    pub fn receives(&mut self, mode: ReceiveMode, device: &Device) -> bool {
        match mode {
            ReceiveMode::Native | ReceiveMode::Generic => {
                link::describe(device.index).map_or(true, |link| link.xdp_program.is_some())
            }
            ReceiveMode::Tcx => classifier(&mut self.ebpf, Hook::HeartbeatsTc)
                .map_or(true, |program| Attachments::is_in_effect(program, Hook::HeartbeatsTc, device)),
            ReceiveMode::Socket => true,
        }
    }

    /// Attaches the heartbeat receiver to an interface. Failures are added to `diagnostics`.
    pub fn attach(
        &mut self,
        wanted: XdpSetting,
        device: &Device,
        gate: &mut GateLifecycle,
        diagnostics: &mut Vec<String>,
    ) -> Reception {
        receive::attach(&mut self.ebpf, device, wanted, &mut gate.attachments, diagnostics)
    }
}

/// Detaches the heartbeat receivers from an interface that no longer has a link. They would otherwise reject
/// heartbeats in transit.
pub fn detach(device: &Device, gate: &mut GateLifecycle) {
    for hook in [Hook::HeartbeatsXdp, Hook::HeartbeatsTc] {
        gate.attachments.detach(hook, device);
    }
}

pub struct Loaded {
    pub kernel: Kernel,
    pub programs: Programs,
    pub view: KernelMaps,
    /// Messages about connections, for [`crate::connections::Messages`].
    pub messages: RingBuf<MapData>,
}

/// The result of [`attach`].
pub struct Attached {
    pub loaded: anyhow::Result<Loaded>,
    /// The receive mode of each interface that has a link.
    pub modes: BTreeMap<String, Reception>,
    /// The gates, `None` if there is nothing to guard, or the reason why the gate is unavailable.
    pub gates: anyhow::Result<Option<Gates>>,
    /// Log lines about failures on individual interfaces, with their remedies.
    pub diagnostics: Vec<String>,
}

/// Builds the cluster parameters that every heartbeat receiver needs.
pub fn cluster_config(settings: &Settings, incarnation: u64) -> ClusterConfig {
    let nodes: NodeSet = NodeId::all().take(settings.nodes.len()).collect();
    ClusterConfig {
        cluster: settings.cluster_id,
        nodes: nodes.0,
        incarnation,
        deadtime_max_us: u32::try_from(settings.timing.initdead.as_micros()).unwrap_or(u32::MAX),
        me: u32::from(settings.me.raw()),
        wall_ms_at_zero: clock::wall_ms_at_zero(),
    }
}

/// Attaches everything that the configuration requires. Failures are not fatal: interfaces without a program
/// receive through sockets, and without a gate the agent removes addresses itself.
pub fn attach(
    settings: &Settings,
    cluster: ClusterConfig,
    keyring: &Keyring,
    endpoints: &[LinkEndpoint],
    gate: &mut GateLifecycle,
) -> Attached {
    let mut modes = BTreeMap::new();
    let mut diagnostics = Vec::new();
    let mut loaded = load(settings, cluster, keyring, gate).and_then(|mut loaded| {
        let programs = &mut loaded.programs;
        programs.set_links(endpoints)?;
        gate.write_addresses(&mut programs.ebpf, settings);
        for LinkEndpoint { interface, device, index, .. } in endpoints {
            if !modes.contains_key(interface) {
                let device = Device { name: device.clone(), index: *index };
                let is_wildcard =
                    endpoints.iter().any(|endpoint| endpoint.index == *index && endpoint.is_wildcard());
                let mode = if is_wildcard {
                    (ReceiveMode::Socket, ModeReason::AnyInterface)
                } else {
                    programs.attach(
                        receive_mode::setting(settings, interface),
                        &device,
                        gate,
                        &mut diagnostics,
                    )
                };
                modes.insert(interface.clone(), mode);
            }
        }
        let by_program = |endpoint: &&LinkEndpoint| {
            modes.get(&endpoint.interface).is_some_and(|(mode, _)| *mode != ReceiveMode::Socket)
        };
        programs.set_links(&endpoints.iter().filter(by_program).cloned().collect::<Vec<_>>())?;
        Ok(loaded)
    });
    let gates = match &mut loaded {
        Ok(loaded) => {
            let ebpf = &mut loaded.programs.ebpf;
            let gates = gate.complete(ebpf, settings, &mut diagnostics);
            gate.persist(ebpf, !settings.runtime.log_refused);
            gates
        }
        Err(_) => {
            modes = endpoints
                .iter()
                .map(|endpoint| (endpoint.interface.clone(), without_programs(settings)))
                .collect();
            gate.give_up()
        }
    };
    Attached { loaded, modes, gates, diagnostics }
}

/// Returns the receive mode of every interface when the object is not loaded.
pub fn without_programs(settings: &Settings) -> Reception {
    let is_off = settings.runtime.xdp == XdpSetting::Off;
    (ReceiveMode::Socket, if is_off { ModeReason::Configured } else { ModeReason::NoBpf })
}

fn load(
    settings: &Settings,
    cluster: ClusterConfig,
    keyring: &Keyring,
    gate: &mut GateLifecycle,
) -> anyhow::Result<Loaded> {
    anyhow::ensure!(settings.runtime.xdp != XdpSetting::Off, "the configuration says xdp = \"off\"");
    anyhow::ensure!(
        !OBJECT.is_empty(),
        "this binary was built without the eBPF object (build it with `cargo xtask build`)"
    );
    anyhow::ensure!(
        !clock::is_shifted(),
        "a time namespace shifts this process's clock against the kernel's (run the agent in the host's time namespace)"
    );
    let mut loader = EbpfLoader::new();
    gate.prepare(&mut loader);
    let log_refused = settings.runtime.log_refused;
    refused::set_enabled(&mut loader, log_refused);
    let has_drains = !addresses::drained_groups(settings).is_empty();
    let mut ebpf = object::load_variant(&mut loader, has_drains).map_err(explain)?;
    // Before the maps are taken: a program that is loaded refers to them by descriptors that `ebpf` still holds.
    if !log_refused {
        gate.adopt_programs(&mut ebpf);
    }
    load_receivers(&mut ebpf, settings).context("the kernel refused the program (is it older than 5.10?)")?;
    let mut view = KernelMaps::new(
        take(&mut ebpf, name::COUNTERS)?,
        take(&mut ebpf, name::REFUSED)?,
        take(&mut ebpf, name::GATE_DROPS)?,
        take(&mut ebpf, name::KEYS)?,
    );
    view.set_keys(keyring)?;
    let slots = take_array::<PeerSlot>(&mut ebpf, name::SLOTS, MAX_NODES)?;
    let duplicates = take_array::<DuplicateNode>(&mut ebpf, name::RIVAL, DUPLICATE_KINDS)?;
    let mapping = "the maps could not be mapped into memory";
    let mut kernel = Kernel {
        slots: MappedSlots::new(slots.fd()).context(mapping)?,
        updates: take(&mut ebpf, name::NEWS)?,
        duplicates: MappedDuplicates::new(duplicates.fd()).context(mapping)?,
        outdated: take(&mut ebpf, name::OUTDATED)?,
        gaps: take(&mut ebpf, name::GAPS)?,
        config: take(&mut ebpf, name::CONFIG)?,
        cluster,
    };
    kernel.set_incarnation(cluster.incarnation)?;
    let links = take(&mut ebpf, name::LINKS)?;
    let messages = take(&mut ebpf, name::MESSAGES)?;
    let refused = if log_refused { RefusedLog::open(&mut ebpf) } else { None };
    Ok(Loaded { kernel, programs: Programs { ebpf, links, refused }, view, messages })
}

/// Loads this release's programs against the running agent's pinned maps and pins them, so that the next
/// process finds them loaded.
pub fn prepare(settings: &Settings) -> anyhow::Result<()> {
    let directory = &settings.runtime.bpffs;
    if settings.runtime.xdp == XdpSetting::Off || pins::gate_layout(directory).is_none() {
        return Ok(());
    }
    let mut loader = EbpfLoader::new();
    let has_drains = !addresses::drained_groups(settings).is_empty();
    pins::use_pinned_maps(directory, has_drains, &mut loader).context("the maps cannot be pinned")?;
    refused::set_enabled(&mut loader, false);
    let mut ebpf = object::load_variant(&mut loader, has_drains)
        .context("the eBPF object of this version could not be loaded")?;
    pins::adopt_programs(&mut ebpf, directory);
    let refused = "the kernel refused the programs of this version";
    load_receivers(&mut ebpf, settings).context(refused)?;
    for hook in Hook::GATE {
        classifier(&mut ebpf, hook).context(refused)?;
    }
    pins::pin_programs(&mut ebpf, directory);
    Ok(())
}

fn link_config(endpoint: &LinkEndpoint) -> LinkConfig {
    LinkConfig {
        ifindex: endpoint.index,
        port: u32::from(endpoint.port),
        destination: endpoint.destination.into(),
    }
}

fn take<M: TryFrom<Map, Error = MapError>>(ebpf: &mut Ebpf, name: &str) -> anyhow::Result<M> {
    let failed = || format!("map {name} of the eBPF object");
    M::try_from(ebpf.take_map(name).with_context(failed)?).with_context(failed)
}

/// Takes an array map for mmap(2), after checking its value size and length.
fn take_array<T>(ebpf: &mut Ebpf, name: &str, length: usize) -> anyhow::Result<MapData> {
    let Some(Map::Array(data)) = ebpf.take_map(name) else {
        anyhow::bail!("the eBPF object has no array {name}")
    };
    let info = data.info()?;
    let fits = info.value_size() as usize == size_of::<T>() && info.max_entries() as usize >= length;
    anyhow::ensure!(fits, "map {name} of the eBPF object has another layout than this binary expects");
    Ok(data)
}

fn explain(error: EbpfError) -> anyhow::Error {
    let errno = if let EbpfError::MapError(MapError::CreateError { io_error, .. }) = &error {
        io_error.raw_os_error()
    } else if let EbpfError::MapError(MapError::SyscallError(error)) = &error {
        error.io_error.raw_os_error()
    } else {
        None
    };
    if matches!(errno.map(Errno::from_raw), Some(Errno::EPERM | Errno::EACCES)) {
        anyhow::anyhow!("not permitted (run it as root, or give it CAP_BPF, CAP_NET_ADMIN and CAP_PERFMON)")
    } else {
        anyhow::Error::new(error).context("the eBPF object could not be loaded")
    }
}
