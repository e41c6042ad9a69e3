//! Pins maps, programs and links in a bpffs directory, so that they outlive this process.
//!
//! ```text
//! DIRECTORY/maps-8b841583babbde73/{GATE_ADDRESSES,GATES,GROUPS,BARS,...}
//! DIRECTORY/maps-1f3c9a60e2b7d548/{CONFIG,LINKS,KEYS,WINDOWS,SLOTS,COUNTERS,NEWS,...}
//! DIRECTORY/programs-9b1c40e2d3f8a657/{xbeat,xbeat_ingress,xbeat_gate_in,xbeat_gate_out}
//! DIRECTORY/{xdp,tcx,gate_in,gate_out}-IFINDEX-NAME
//! ```
//! Maps are in a directory named after their layout. Maps with another layout are never read, and are removed
//! once the programs that use them are replaced. The layout of the heartbeat maps may change in any release;
//! the new process then starts with empty maps, as it does without XDP. The gate maps control client traffic,
//! so their layout and directory are stable, and the new process keeps using them.
//!
//! The program directory is named after a digest of the object and of the heartbeat maps' layout. Reusing its
//! programs saves a restarted agent the tenths of a second that the verifier takes.
//!
//! [`Pins`] locks the directory and holds everything in it open. The free functions compute paths, and read
//! the directory without the lock.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use agent_common::ids::MAX_GROUPS;
use agent_common::maps::drain::{self, Drain};
use agent_common::maps::{self, Gate, GateAddress, MinEpoch, name};
use agent_common::wire::Names;
use agent_common::{GroupId, GroupSet};
use agent_config::maintenance;
use agent_config::settings::Settings;
use agent_core::Instant;
use anyhow::Context as _;
use aya::maps::{Array, HashMap, Map, MapData, MapError};
use aya::programs::links::{FdLink, LinkError, PinnedLink};
use aya::programs::{Program, ProgramError, SchedClassifier, Xdp};
use aya::{Ebpf, EbpfLoader, Pod};
use aya_obj::programs::XdpAttachType;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::poll::poll;
use sha2::Digest as _;
use tracing::{debug, warn};

use crate::file_limit;
use crate::xdp::object::{Hook, OBJECT};
use crate::xdp::{Device, bpffs};

/// The gate's maps. `BAR_LOCK` protects the minimum epochs; only the eBPF programs use it, so it is not in
/// `name`.
const GATE_MAPS: [&str; 6] =
    [name::GATE_ADDRESSES, name::GATES, name::GROUPS, name::MIN_EPOCHS, "BAR_LOCK", name::GATE_DROPS];
/// The heartbeat maps. Their contents are valid only for one incarnation of this node.
const HEARTBEAT_MAPS: [&str; 12] = [
    name::CONFIG,
    name::LINKS,
    name::KEYS,
    name::WINDOWS,
    name::SLOTS,
    name::COUNTERS,
    name::REFUSED,
    name::NEWS,
    name::GAPS,
    name::OUTDATED,
    name::RIVAL,
    name::MESSAGES,
];
const MAPS_PREFIX: &str = "maps-";
const PROGRAMS_PREFIX: &str = "programs-";
/// The seed of [`GATE_LAYOUT`]. With another one, an upgraded agent would not find the gate that is pinned.
const GATE_LAYOUT_SEED: u64 = 0xc1d5_58ae_15a9_d099;
/// The number in the name of the gate's map directory. If it changes, an agent cannot be upgraded in place,
/// and each group needs a switchover.
pub const GATE_LAYOUT: u64 = directory_number(GATE_LAYOUT_SEED);
/// Number and interval of the attempts to take the lock. A killed predecessor holds it until its last thread
/// exits.
const LOCK_ATTEMPTS: u32 = 50;
const LOCK_RETRY_MS: u8 = 20;

/// Number of links up to which a stopping agent waits until they are detached.
const SYNCHRONOUS_DETACH_MAX: usize = 64;

/// Links may take half of the limit of open files, and each takes two.
const FILE_LIMIT_PER_LINK: u64 = 4;

/// The pin directory, locked by this process. It also holds the pinned objects open, so that programs stay
/// attached if the pins are removed, and can be pinned again.
pub struct Pins {
    directory: PathBuf,
    /// Set if the maps of drains are pinned too.
    pub(super) has_drains: bool,
    /// By the path of the pin, which may have been removed meanwhile. `None` if only the pin keeps the link
    /// attached, to save open files.
    links: BTreeMap<PathBuf, Option<HeldLink>>,
    /// The links that [`Pins::remove_all`] leaves.
    until_reboot: Vec<PathBuf>,
    /// Set if the programs that are attached write the heartbeat maps that this process reads.
    shares_heartbeat_maps: bool,
    held_maps: Vec<(PathBuf, MapData)>,
    lock: Option<Flock<File>>,
}

struct HeldLink {
    /// Keeps the program attached.
    _link: FdLink,
    /// A second descriptor of the link, for pinning it again: aya closes a link that it fails to pin. `None`
    /// if it could not be opened.
    descriptor: Option<OwnedFd>,
}

impl HeldLink {
    fn pin_again(&self, path: &Path) -> io::Result<()> {
        match &self.descriptor {
            Some(descriptor) => bpffs::pin(descriptor, path),
            None => Err(io::Error::other("restart the agent to pin it again (`xbeat restart`)")),
        }
    }
}

impl Pins {
    /// Locks the directory, and changes nothing in it.
    pub fn open(directory: &Path) -> anyhow::Result<Self> {
        let (lock, mounted) = lock(directory)?;
        if mounted && bpffs::mounts_are_private() {
            warn!(
                "bpffs was mounted for {} in a private mount namespace, so the gate disappears with this process \
                 (mount bpffs outside, or run the agent in the host's mount namespace)",
                directory.display()
            );
        }
        let found = entries(directory);
        let ours = [heartbeat_layout(), GATE_LAYOUT].map(|layout| maps_directory(directory, layout));
        let has_other_layout =
            found.iter().any(|path| has_name_prefix(path, MAPS_PREFIX) && !ours.contains(path));
        Ok(Self {
            directory: directory.to_owned(),
            has_drains: false,
            links: BTreeMap::new(),
            until_reboot: Vec::new(),
            shares_heartbeat_maps: !has_other_layout && map_path(directory, name::SLOTS).exists(),
            held_maps: Vec::new(),
            lock: Some(lock),
        })
    }

    /// Prepares a start without handover state. Closes the gates and drains that an earlier agent left open, since its
    /// leases do not carry over, and removes the heartbeat maps and the programs that use them.
    pub fn reset(&mut self) -> anyhow::Result<()> {
        self.shares_heartbeat_maps = false;
        clear::<Gate>(&map_path(&self.directory, name::GATES))?;
        clear::<Drain>(&map_path(&self.directory, drain::DRAINS))?;
        self.entries()
            .iter()
            .filter(|path| has_name_prefix(path, PROGRAMS_PREFIX))
            .for_each(|path| remove(path));
        let heartbeats = HEARTBEAT_MAPS.map(|map| map_path(&self.directory, map));
        for path in heartbeats.iter().filter(|path| path.exists()) {
            fs::remove_file(path).with_context(|| format!("{} cannot be removed", path.display()))?;
        }
        Ok(())
    }

    /// Configures `loader` to use the pinned maps, and to create and pin any that are missing.
    pub fn pin_maps(&self, loader: &mut EbpfLoader<'_>) -> io::Result<()> {
        use_pinned_maps(&self.directory, self.has_drains, loader)
    }

    /// Holds the maps open, once they are pinned.
    pub fn hold_maps(&mut self) -> Result<(), MapError> {
        let paths = pinned_maps(self.has_drains).map(|map| map_path(&self.directory, map));
        let held = paths.map(|path| MapData::from_pin(&path).map(|map| (path, map)));
        self.held_maps = held.collect::<Result<_, _>>()?;
        Ok(())
    }

    /// Recreates missing pins, including the directory or the whole bpffs. Returns whether any were missing.
    pub fn restore(&mut self) -> anyhow::Result<bool> {
        let maps = self.held_maps.iter().map(|(path, _)| path);
        if maps.chain(self.links.keys()).all(|path| path.exists()) {
            return Ok(false);
        }
        // If the directory was recreated, the lock is on the old one, so lock it again. Release the old lock
        // first: if the directory is the same, this process would block on itself.
        self.lock = None;
        self.lock = Some(lock(&self.directory)?.0);
        make_maps_directories(&self.directory)?;
        for (path, map) in self.held_maps.iter().filter(|(path, _)| !path.exists()) {
            map.pin(path)?;
        }
        // A link that was not held has ended with its pin. The verification of the gate attaches a new one.
        self.links.retain(|path, link| link.is_some() || path.exists());
        let mut restored = Ok(true);
        for (path, link) in self.links.iter().filter(|(path, _)| !path.exists()) {
            if let Some(Err(error)) = link.as_ref().map(|link| link.pin_again(path)) {
                // Continue with the other links.
                restored = Err(error).with_context(|| format!("{} is missing", path.display()));
            }
        }
        restored
    }

    /// Returns the link that an earlier agent pinned for an interface.
    pub fn link(&self, hook: Hook, device: &Device) -> Result<Option<FdLink>, LinkError> {
        let path = self.path(hook, device);
        if path.exists() { Ok(Some(PinnedLink::from_pin(path)?.into())) } else { Ok(None) }
    }

    /// Holds a link that is already pinned. From now on [`Pins::remove_stale`] keeps its pin, and
    /// [`Pins::restore`] recreates it unless open files are short.
    pub fn hold_link(&mut self, hook: Hook, device: &Device, link: FdLink) {
        let path = self.path(hook, device);
        let has_room = (self.links.len() as u64) < file_limit::current() / FILE_LIMIT_PER_LINK;
        let is_held = has_room || self.links.get(&path).is_some_and(Option::is_some);
        let held = is_held.then(|| HeldLink { _link: link, descriptor: bpffs::open(&path).ok() });
        self.links.insert(path, held);
    }

    /// Moves the pin of a link whose interface was renamed.
    pub fn rename(&mut self, hook: Hook, from: &Device, to: &Device) {
        let [from, to] = [from, to].map(|device| self.path(hook, device));
        if let Some(link) = self.links.remove(&from) {
            // If this fails, `restore` makes the new pin.
            let _ = fs::rename(&from, &to);
            self.links.insert(to, link);
        }
    }

    /// Leaves a link attached when the agent stops, because detaching it could reset the interface.
    pub fn keep_until_reboot(&mut self, hook: Hook, device: &Device) {
        self.until_reboot.push(self.path(hook, device));
    }

    pub fn is_pinned(&self, hook: Hook, device: &Device) -> bool {
        self.path(hook, device).exists()
    }

    pub const fn shares_heartbeat_maps(&self) -> bool {
        self.shares_heartbeat_maps
    }

    pub fn pin(&mut self, hook: Hook, device: &Device, link: FdLink) -> Result<(), aya::pin::PinError> {
        let link = link.pin(self.path(hook, device))?;
        self.hold_link(hook, device, link.into());
        Ok(())
    }

    /// Pins a link in the place of another. One of the two is pinned at any instant.
    pub fn replace(&mut self, hook: Hook, device: &Device, link: FdLink) -> anyhow::Result<()> {
        let temporary = self.directory.join(format!("{}-new", label(hook)));
        let link = link.pin(&temporary)?;
        fs::rename(&temporary, self.path(hook, device)).inspect_err(|_| remove(&temporary))?;
        self.hold_link(hook, device, link.into());
        Ok(())
    }

    /// Removes the pin of a link. This detaches the program unless another process holds the link.
    pub fn unpin(&mut self, hook: Hook, device: &Device) {
        let path = self.path(hook, device);
        let _ = fs::remove_file(&path);
        self.links.remove(&path);
    }

    /// Pins the loaded programs. The next process reloads any that cannot be pinned.
    pub fn pin_programs(&self, ebpf: &mut Ebpf) {
        pin_programs(ebpf, &self.directory);
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Removes everything that this process does not use: links of interfaces that are gone, maps of another layout.
    pub fn remove_stale(&self) {
        let programs = programs_directory(&self.directory);
        // Pinned programs refer to the maps of drains, and a reload may need them again.
        let maps: Vec<PathBuf> = pinned_maps(true).map(|map| map_path(&self.directory, map)).collect();
        for path in self.entries() {
            if has_name_prefix(&path, MAPS_PREFIX) {
                files(&path).filter(|file| !maps.contains(file)).for_each(|file| remove(&file));
                // The directory stays if a map is left in it.
                let _ = fs::remove_dir(&path);
            } else if path != programs && !self.links.contains_key(&path) {
                remove(&path);
            }
        }
    }

    /// Removes everything. Links that are not pinned last until this process ends.
    pub fn remove_all(&mut self) {
        // Closing a link's last descriptor waits for an RCU grace period, while removing its last pin does not.
        let is_large = self.links.len() > SYNCHRONOUS_DETACH_MAX;
        if is_large {
            self.links.clear();
        }
        self.entries().iter().filter(|path| !self.until_reboot.contains(path)).for_each(|path| remove(path));
        self.links.clear();
        self.held_maps.clear();
        // Fails for a mount point, which stays.
        let _ = fs::remove_dir(&self.directory);
    }

    fn path(&self, hook: Hook, device: &Device) -> PathBuf {
        // bpffs does not allow dots in names, but VLAN interfaces have them.
        let name = device.name.replace('.', "_");
        self.directory.join(format!("{}-{}-{name}", label(hook), device.index))
    }

    fn entries(&self) -> Vec<PathBuf> {
        entries(&self.directory)
    }
}

/// Returns the name prefix of a hook's link pins.
const fn label(hook: Hook) -> &'static str {
    match hook {
        Hook::HeartbeatsXdp => "xdp",
        Hook::HeartbeatsTc => "tcx",
        Hook::GateIn => "gate_in",
        Hook::GateOut => "gate_out",
    }
}

/// Locks the directory for this process. Returns whether bpffs had to be mounted for it.
fn lock(directory: &Path) -> anyhow::Result<(Flock<File>, bool)> {
    let failed = || format!("the directory {} cannot be used", directory.display());
    let mounted = bpffs::ensure(directory).with_context(failed)?;
    let mut file = File::open(directory).with_context(failed)?;
    for _ in 0..LOCK_ATTEMPTS {
        file = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => return Ok((lock, mounted)),
            Err((file, Errno::EWOULDBLOCK)) => file,
            Err((_, errno)) => return Err(errno).with_context(failed),
        };
        // Sleep.
        let _ = poll(&mut [], LOCK_RETRY_MS);
    }
    anyhow::bail!("another agent uses {} (give each its own `bpffs` in [runtime])", directory.display())
}

/// Zeroes every group's value in an array, if that is pinned.
fn clear<T: Pod + Default>(path: &Path) -> anyhow::Result<()> {
    if !path.exists() {
        return Ok(());
    }
    let cleared = MapData::from_pin(path).and_then(|map| {
        let mut values: Array<MapData, T> = Array::try_from(Map::Array(map))?;
        (0..MAX_GROUPS as u32).try_for_each(|group| values.set(group, &T::default(), 0))
    });
    cleared.with_context(|| format!("the gates found in {} cannot be closed", path.display()))
}

/// Returns the groups that are reserved for this node and whose gates were left open without expiry. This
/// node serves them even while no agent runs.
pub fn left_open(settings: &Settings) -> GroupSet {
    let reserved = maintenance::load(settings).unwrap_or_default().reserved_for;
    let mine = GroupId::all().zip(&reserved).filter(|(_, node)| **node == Some(settings.me));
    open_without_expiry(&settings.runtime.bpffs, &settings.names()) & mine.map(|(group, _)| group).collect()
}

fn open_without_expiry(directory: &Path, names: &Names) -> GroupSet {
    let lasting = open_gates(directory, names).into_iter().filter(|(_, expiry)| *expiry == Instant::NEVER);
    lasting.map(|(group, _)| group).collect()
}

/// Returns the expiry of each pinned gate that neither an agent nor another holder has closed. An earlier agent
/// may have numbered the groups differently.
pub fn open_gates(directory: &Path, names: &Names) -> Vec<(GroupId, Instant)> {
    let map = |name| MapData::from_pin(map_path(directory, name)).ok();
    let gates = map(name::GATES).and_then(|map| Array::<_, Gate>::try_from(Map::Array(map)).ok());
    let numbers = map(name::GROUPS).and_then(|map| HashMap::<_, u32, u32>::try_from(Map::HashMap(map)).ok());
    let min_epochs =
        map(name::MIN_EPOCHS).and_then(|map| Array::<_, MinEpoch>::try_from(Map::Array(map)).ok());
    let (Some(gates), Some(numbers), Some(min_epochs)) = (gates, numbers, min_epochs) else {
        return Vec::new();
    };
    let open = GroupId::all().zip(names.groups).filter_map(|(group, hash)| {
        let number = numbers.get(&hash, 0).ok()?;
        let gate = gates.get(&number, 0).ok()?;
        gate.is_open(min_epochs.get(&number, 0).ok()?.epoch, 0).then_some((group, Instant(gate.expiry_ns)))
    });
    open.collect()
}

/// Returns whether an agent has pinned anything in `directory`.
pub fn exist_in(directory: &Path) -> bool {
    !entries(directory).is_empty()
}

/// Returns the entries of `directory` that an agent created. All others are left untouched.
fn entries(directory: &Path) -> Vec<PathBuf> {
    files(directory).filter(|path| is_agent_entry(path)).collect()
}

fn is_agent_entry(path: &Path) -> bool {
    let is_link = Hook::ALL.iter().any(|hook| has_name_prefix(path, &format!("{}-", label(*hook))));
    is_link || has_name_prefix(path, MAPS_PREFIX) || has_name_prefix(path, PROGRAMS_PREFIX)
}

fn files(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().filter_map(Result::ok).map(|entry| entry.path())
}

fn has_name_prefix(path: &Path, prefix: &str) -> bool {
    path.file_name().and_then(|name| name.to_str()).is_some_and(|name| name.starts_with(prefix))
}

fn remove(path: &Path) {
    let result = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
    if let Err(error) = result {
        warn!("the pin {} could not be removed: {error}", path.display());
    }
}

fn pinned_maps(has_drains: bool) -> impl Iterator<Item = &'static str> {
    let drains = drain::MAPS.into_iter().filter(move |_| has_drains);
    HEARTBEAT_MAPS.into_iter().chain(GATE_MAPS).chain([name::GATE_FILTER]).chain(drains)
}

/// Configures `loader` to use the maps pinned in `directory`, without taking its lock.
pub fn use_pinned_maps(directory: &Path, has_drains: bool, loader: &mut EbpfLoader<'_>) -> io::Result<()> {
    make_maps_directories(directory)?;
    for map in pinned_maps(has_drains) {
        loader.map_pin_path(map, map_path(directory, map));
    }
    Ok(())
}

fn make_maps_directories(directory: &Path) -> io::Result<()> {
    [heartbeat_layout(), GATE_LAYOUT]
        .into_iter()
        .try_for_each(|layout| fs::create_dir_all(maps_directory(directory, layout)))
}

pub(super) fn map_path(directory: &Path, map: &str) -> PathBuf {
    let layout = if HEARTBEAT_MAPS.contains(&map) { heartbeat_layout() } else { GATE_LAYOUT };
    maps_directory(directory, layout).join(map)
}

fn maps_directory(directory: &Path, layout: u64) -> PathBuf {
    directory.join(format!("{MAPS_PREFIX}{layout:016x}"))
}

/// Returns the layout of the gate maps in `directory`, if all of them are pinned.
pub fn gate_layout(directory: &Path) -> Option<u64> {
    GATE_MAPS.iter().all(|map| map_path(directory, map).exists()).then_some(GATE_LAYOUT)
}

/// Returns the number in the name of the heartbeat maps' directory.
fn heartbeat_layout() -> u64 {
    directory_number(agent_common::layout::layout())
}

/// Computes the number in the name of a map directory: FNV-1a, seeded with a layout of the heartbeat maps,
/// over every parameter that makes two gates incompatible.
const fn directory_number(heartbeats: u64) -> u64 {
    let numbers = [
        maps::GATE_ABI as usize,
        MAX_GROUPS,
        maps::GATE_ADDRESSES_MAX,
        maps::GATE_DROPS,
        size_of::<GateAddress>(),
        size_of::<Gate>(),
        size_of::<MinEpoch>(),
    ];
    const FNV_PRIME: u64 = 0x0100_0000_01b3;
    let mut hash = heartbeats;
    let mut offset = 0;
    while offset < numbers.len() * size_of::<u64>() {
        let bytes = (numbers[offset / size_of::<u64>()] as u64).to_be_bytes();
        hash = (hash ^ bytes[offset % size_of::<u64>()] as u64).wrapping_mul(FNV_PRIME);
        offset += 1;
    }
    hash
}

fn programs_directory(directory: &Path) -> PathBuf {
    let digest =
        sha2::Sha256::new().chain_update(OBJECT).chain_update(heartbeat_layout().to_be_bytes()).finalize();
    let short: String = digest.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    directory.join(format!("{PROGRAMS_PREFIX}{short}"))
}

/// Reuses the programs pinned in `directory` instead of loading them again.
pub fn adopt_programs(ebpf: &mut Ebpf, directory: &Path) {
    let directory = programs_directory(directory);
    let mut all = true;
    for hook in Hook::ALL {
        let name = hook.program_in(ebpf);
        let adopted = pinned_program(hook, &directory.join(name));
        match (ebpf.program_mut(name), adopted) {
            (Some(entry), Ok(program)) => *entry = program,
            // This program will be loaded again.
            (Some(_) | None, _) => all = false,
        }
    }
    if all {
        // Pinned programs use the maps that they were loaded with, so the unpinned maps of this load are
        // unused. The filter of probe ports is loaded by each process.
        let names = ebpf.maps().map(|(name, _)| name.to_owned());
        let names: Vec<String> = names.filter(|map| map != name::PROBE_PORTS).collect();
        for name in names.iter().filter(|name| !pinned_maps(true).any(|pinned| pinned == *name)) {
            drop(ebpf.take_map(name));
        }
    }
}

fn pinned_program(hook: Hook, path: &Path) -> Result<Program, ProgramError> {
    match hook {
        Hook::HeartbeatsXdp => Xdp::from_pin(path, XdpAttachType::Interface).map(Program::Xdp),
        Hook::HeartbeatsTc | Hook::GateIn | Hook::GateOut => {
            SchedClassifier::from_pin(path).map(Program::SchedClassifier)
        }
    }
}

/// See [`Pins::pin_programs`].
pub fn pin_programs(ebpf: &mut Ebpf, directory: &Path) {
    let directory = programs_directory(directory);
    let _ = fs::create_dir_all(&directory);
    for hook in Hook::ALL {
        let name = hook.program_in(ebpf);
        let path = directory.join(name);
        if let Some(program) = ebpf.program_mut(name).filter(|program| program.fd().is_ok())
            && !path.exists()
            && let Err(error) = program.pin(&path)
        {
            debug!("{}: {error}", path.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{GATE_LAYOUT, Pins, gate_layout, map_path, open_without_expiry};
    use std::fs;
    use std::path::Path;

    use agent_common::GroupId;
    use agent_common::maps::{Gate, name};
    use agent_common::wire::Names;
    use aya::EbpfLoader;
    use aya::maps::{Array, HashMap, Map, MapData};
    use aya::programs::XdpMode;
    use aya::programs::links::FdLink;
    use nix::mount::{MsFlags, mount};
    use nix::sched::{CloneFlags, unshare};

    use crate::net::foreign_xdp;
    use crate::xdp::Device;
    use crate::xdp::object::{self, Hook, OBJECT};

    /// Creates a directory in a private mount namespace. Skips the test and returns `None` if that is
    /// impossible.
    fn directory() -> Option<tempfile::TempDir> {
        let private = MsFlags::MS_REC | MsFlags::MS_PRIVATE;
        let possible = unshare(CloneFlags::CLONE_NEWNS).is_ok()
            && mount(None::<&str>, "/", None::<&str>, private, None::<&str>).is_ok()
            && EbpfLoader::new().load(OBJECT).is_ok();
        if !possible {
            test_support::skip("not permitted, or built without the eBPF object");
        }
        possible.then(|| tempfile::tempdir().expect("a directory"))
    }

    fn gates(pins: &Pins) -> Array<MapData, Gate> {
        let path = map_path(pins.directory(), name::GATES);
        let map = Map::Array(MapData::from_pin(path).expect("pinned"));
        Array::try_from(map).expect("of this layout")
    }

    /// Released agents pin the gate under this number. If it changes, an upgrade needs a switchover of each
    /// group.
    #[test]
    fn gate_directory_is_stable() {
        assert_eq!(GATE_LAYOUT, 0x8b84_1583_babb_de73, "{GATE_LAYOUT:#x}");
    }

    #[test]
    fn earlier_gates_are_adopted_and_closed_and_other_layouts_removed() {
        let Some(directory) = directory() else { return };
        let path = directory.path().join("bpf/xbeat");
        let open = Gate { epoch: 7, expiry_ns: u64::MAX };

        // The first agent mounts bpffs and locks the directory.
        let pins = Pins::open(&path).expect("a first agent");
        let second = Pins::open(&path).err().expect("it is taken").to_string();
        assert!(second.starts_with("another agent uses"), "{second}");
        let mut loader = EbpfLoader::new();
        pins.pin_maps(&mut loader).expect("a directory for maps");
        let first = loader.load(OBJECT).expect("loaded onto new maps");
        gates(&pins).set(3, &open, 0).expect("written");
        drop((pins, first));
        let other_layout = path.join("maps-00000000");
        let other = path.join("unrelated");
        fs::create_dir(&other_layout).expect("made");
        fs::create_dir(&other).expect("made");

        let mut pins = Pins::open(&path).expect("the next agent");
        assert_eq!(gates(&pins).get(&3, 0).expect("read"), open, "the next agent finds it unchanged");
        assert_eq!(gate_layout(&path), Some(GATE_LAYOUT));
        let names = Names::new("web", ["shop", "mail"]);
        let numbers = MapData::from_pin(map_path(&path, name::GROUPS)).expect("pinned");
        let mut numbers: HashMap<_, u32, u32> = Map::HashMap(numbers).try_into().expect("of this layout");
        numbers.insert(&names.groups[1], &3, 0).expect("written");
        let open_groups: Vec<u8> = open_without_expiry(&path, &names).iter().map(GroupId::raw).collect();
        assert_eq!(open_groups, [1], "by its name, whatever its number was");
        pins.reset().expect("a start without state");
        assert!(!map_path(&path, name::SLOTS).exists(), "the heartbeat maps are gone");
        assert_eq!(gates(&pins).get(&3, 0).expect("read"), Gate::default(), "closed before anything else");
        let mut loader = EbpfLoader::new();
        pins.pin_maps(&mut loader).expect("the directory is there");
        let second = loader.load(OBJECT).expect("loaded onto the same maps");
        gates(&pins).set(3, &open, 0).expect("written");
        let adopted: Array<&MapData, Gate> =
            Array::try_from(second.map(name::GATES).expect("gates")).expect("ours");
        assert_eq!(adopted.get(&3, 0).expect("read"), open, "they are one map");

        pins.remove_stale();
        assert!(!other_layout.exists() && other.exists());
        pins.remove_all();
        assert!(pins.entries().is_empty() && other.exists());
    }

    fn remount(point: &Path, flags: MsFlags) {
        mount(None::<&str>, point, None::<&str>, MsFlags::MS_REMOUNT | flags, None::<&str>)
            .expect("remounted");
    }

    #[test]
    fn a_program_whose_pin_cannot_be_restored_stays_attached_until_it_can() {
        let Some(directory) = directory() else { return };
        if let Err(errno) = unshare(CloneFlags::CLONE_NEWNET) {
            test_support::skip(format_args!("no network namespace: {errno}"));
            return;
        }
        let path = directory.path().join("bpf/xbeat");
        let device = Device { name: "lo".to_owned(), index: 1 };
        let is_attached = || foreign_xdp::program_on(device.index).expect("the interface is there").is_some();
        let mut pins = Pins::open(&path).expect("a first agent");
        let mut loader = EbpfLoader::new();
        pins.pin_maps(&mut loader).expect("a directory for maps");
        let mut ebpf = loader.load(OBJECT).expect("loaded onto new maps");
        assert!(!is_attached(), "precondition");
        let program = object::xdp(&mut ebpf).expect("the kernel takes it");
        let id = program.attach(device.index, XdpMode::Skb).expect("attached");
        let link = FdLink::try_from(program.take_link(id).expect("just attached")).expect("a link");
        pins.pin(Hook::HeartbeatsXdp, &device, link).expect("pinned");
        assert!(!pins.restore().expect("all is there"));

        let pin = pins.path(Hook::HeartbeatsXdp, &device);
        fs::remove_file(&pin).expect("the pin is removed");
        remount(&path, MsFlags::MS_RDONLY);
        let error = pins.restore().expect_err("nothing can be pinned").to_string();
        assert!(error.contains("xdp-1-lo is missing"), "{error}");
        assert!(is_attached());
        remount(&path, MsFlags::empty());
        assert!(pins.restore().expect("pinned again"));
        assert!(pin.exists() && is_attached());
        drop((pins, ebpf));
        assert!(is_attached(), "the new pin keeps it");
    }
}
