//! Manages the lifecycle of the gate: closes it at startup, loads the guarded addresses, attaches it to
//! interfaces, and removes it on a clean shutdown. The kernel guards either all virtual IPs that this node is
//! eligible for, or none.
//!
//! The eBPF program that filters the packets is in `agent-ebpf/src/gate.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use agent_common::maps::{Address, Gate, GateAddress, GateFilter, MinEpoch, name};
use agent_config::addresses::{self, IndexedAddress};
use agent_config::ports;
use agent_config::settings::{Settings, XdpSetting};
use anyhow::Context as _;
use aya::maps::{Array, HashMap, Map, MapData};
use aya::{Ebpf, EbpfLoader, Pod};
use tracing::warn;

use crate::net::{configured_interface, link, qdisc};
use crate::xdp::Device;
use crate::xdp::attachments::{Attachments, IngressQdisc};
use crate::xdp::mapped::Gates;
use crate::xdp::object::{Hook, classifier};
use crate::xdp::pins::{self, Pins};
use crate::{clock, file_limit};

/// Attaching waits for an RCU grace period. With thousands of interfaces that takes a minute, so it is done in slices.
const ATTACH_SLICE: Duration = Duration::from_millis(500);
/// Number of interfaces that one verification reads back, besides those of the configuration.
const VERIFIED_MAX: usize = 32;
/// Number of interfaces above which the usual limit of 1024 open files may be too low.
const MANY_INTERFACES: usize = 64;

/// The gate's pins and attachments. The rt thread opens and closes the gate through [`Gates`].
pub struct GateLifecycle {
    pub(super) attachments: Attachments,
    /// The interfaces of virtual IPs that existed at startup, by their names in the configuration.
    devices: BTreeMap<String, Device>,
    /// The interfaces to which the gate is attached, by index.
    guarded: BTreeMap<u32, Device>,
    /// The indexes of the interfaces to which attaching failed, or whose gate is broken.
    refused: BTreeSet<u32>,
    /// The indexes of the interfaces that are queued for attaching.
    pending: Vec<u32>,
    /// The excluded interfaces from which an earlier agent's gate is still to be removed.
    unwanted: Vec<Device>,
    /// The index after which the next verification continues.
    verified: u32,
    /// See [`agent_config::settings::RuntimeSettings::gate_exclude`].
    excluded: Vec<String>,
    /// The indexes of the interfaces whose `ingress` qdisc blocks the whole gate or its egress half.
    obstructed: BTreeSet<u32>,
    /// Set if this node is eligible for any virtual IP or probe port.
    needed: bool,
    /// The reason why the gate is unavailable. The agent then removes addresses itself.
    problem: Option<anyhow::Error>,
}

impl GateLifecycle {
    /// Locks the pins without changing them, and looks up the interfaces of the virtual IPs.
    pub fn open(settings: &Settings) -> Self {
        let mut attachments = Attachments::new(&settings.runtime.bpffs);
        let mut devices = BTreeMap::new();
        let mut problem = None;
        // Even with XDP off, an earlier agent may have left gates that must be closed.
        let directory = &settings.runtime.bpffs;
        if settings.runtime.xdp != XdpSetting::Off || directory.exists() {
            match Pins::open(directory) {
                Ok(mut pins) => {
                    pins.has_drains = !addresses::drained_groups(settings).is_empty();
                    attachments.pins = Some(pins);
                }
                Err(error) => problem = Some(error),
            }
        }
        for name in addresses::interfaces(settings) {
            match configured_interface::look_up(name, settings) {
                Ok(found) => {
                    let device = found.map(|found| Device { name: found.name, index: found.index });
                    devices.extend(device.map(|device| (name.to_owned(), device)));
                }
                Err(error) => {
                    problem =
                        Some(anyhow::Error::new(error).context("the network interfaces could not be listed"));
                }
            }
        }
        let needed =
            addresses::own(settings).next().is_some() || ports::own_probe_ports(settings).next().is_some();
        Self {
            attachments,
            devices,
            guarded: BTreeMap::new(),
            refused: BTreeSet::new(),
            pending: Vec::new(),
            unwanted: Vec::new(),
            verified: 0,
            excluded: settings.runtime.gate_exclude.clone(),
            obstructed: BTreeSet::new(),
            needed,
            problem,
        }
    }

    /// Closes the gates that an earlier agent left open. For a start without handover state.
    pub fn reset(&mut self) {
        if let Some(Err(error)) = self.attachments.pins.as_mut().map(Pins::reset) {
            self.problem = Some(error);
            self.attachments.pins = None;
        }
    }

    pub const fn devices(&self) -> &BTreeMap<String, Device> {
        &self.devices
    }

    /// Configures `loader` to use the pinned maps.
    pub(super) fn prepare(&mut self, loader: &mut EbpfLoader<'_>) {
        if let Some(Err(error)) = self.attachments.pins.as_ref().map(|pins| pins.pin_maps(loader)) {
            self.problem = Some(anyhow::Error::new(error).context("the maps cannot be pinned"));
        }
    }

    /// Reuses the object's pinned programs instead of loading them again.
    pub(super) fn adopt_programs(&self, ebpf: &mut Ebpf) {
        if let Some(pins) = &self.attachments.pins {
            pins::adopt_programs(ebpf, pins.directory());
        }
    }

    /// Holds the pinned maps for the next process, and with `programs` also pins the loaded programs.
    pub(super) fn persist(&mut self, ebpf: &mut Ebpf, programs: bool) {
        if let Some(pins) = &mut self.attachments.pins {
            if programs {
                pins.pin_programs(ebpf);
            }
            if let Err(error) = pins.hold_maps() {
                let directory = pins.directory().display();
                warn!("the maps in {directory} cannot be restored if they are removed: {error}");
            }
        }
    }

    /// Recreates missing pins, and returns whether any were missing.
    pub fn restore(&mut self) -> anyhow::Result<bool> {
        self.attachments.pins.as_mut().map_or(Ok(false), Pins::restore)
    }

    /// Writes the groups and addresses to the maps without changing the gates. Call this before attaching any
    /// program.
    pub(super) fn write_addresses(&mut self, ebpf: &mut Ebpf, settings: &Settings) {
        let written = write_groups(ebpf, settings)
            .and_then(|()| write_addresses(ebpf, settings, self.problem.is_none()));
        if let Err(error) = written {
            self.problem = Some(error);
        }
    }

    /// Attaches and maps the gate, or on failure removes all addresses from it. Failures on individual
    /// interfaces are added to `diagnostics`.
    pub(super) fn complete(
        &mut self,
        ebpf: &mut Ebpf,
        settings: &Settings,
        diagnostics: &mut Vec<String>,
    ) -> anyhow::Result<Option<Gates>> {
        let completed = match self.take_problem() {
            Some(problem) => Err(problem),
            None => self.attach_and_map(ebpf, diagnostics),
        };
        if completed.is_err() {
            // Nothing would ever open the gates.
            write_addresses(ebpf, settings, false)?;
            self.guarded.clone().values().for_each(|device| self.release(device));
        }
        completed
    }

    fn attach_and_map(
        &mut self,
        ebpf: &mut Ebpf,
        diagnostics: &mut Vec<String>,
    ) -> anyhow::Result<Option<Gates>> {
        if !self.needed {
            return Ok(None);
        }
        for device in self.devices.clone().values() {
            self.guard(ebpf, device)?;
        }
        diagnostics.extend(self.guard_others(ebpf));
        self.find_unwanted(ebpf);
        let gates = array::<Gate>(ebpf, name::GATES)?;
        let min_epochs = array::<MinEpoch>(ebpf, name::MIN_EPOCHS)?;
        let gates = Gates::new(gates.fd(), min_epochs.fd());
        gates.map(Some).context("the gates could not be mapped into memory")
    }

    /// Attaches the gate to an interface. With an `ingress` qdisc this may be only the ingress half: see
    /// [`Self::is_obstructed`].
    pub fn guard(&mut self, ebpf: &mut Ebpf, device: &Device) -> anyhow::Result<()> {
        let was_obstructed = self.obstructed.remove(&device.index);
        for hook in Hook::GATE {
            let program = classifier(ebpf, hook).context("the kernel refused the gate's programs")?;
            let attached = if self.refused.contains(&device.index) {
                self.attachments.repair(program, hook, device)
            } else {
                self.attachments.attach(program, hook, device)
            };
            let Err(error) = attached else { continue };
            if !error.is::<IngressQdisc>() {
                return Err(error);
            }
            self.obstructed.insert(device.index);
            if hook != Hook::GateOut {
                return Err(error);
            }
            // Keep the ingress half, which still stops a node whose agent was killed from answering clients.
            if !was_obstructed {
                warn!("the gate does not filter outgoing packets: {error}");
            }
        }
        self.refused.remove(&device.index);
        self.guarded.insert(device.index, device.clone());
        Ok(())
    }

    /// Attaches the gate to every other interface through which a virtual IP can be reached, and detaches it
    /// from those that have become ports. Returns new failures. Call this again while [`Self::has_pending`].
    pub fn guard_others(&mut self, ebpf: &mut Ebpf) -> Vec<String> {
        if !self.guards() {
            return Vec::new();
        }
        let links: BTreeMap<u32, link::Link> = match link::list() {
            Ok(links) => links.into_iter().map(|link| (link.index, link)).collect(),
            Err(error) => return vec![format!("the gate may be missing on some interfaces: {error}")],
        };
        let mut diagnostics = Vec::new();
        if links.len() > MANY_INTERFACES {
            // Under a low limit, `Pins` holds fewer links open.
            let _ = file_limit::raise_limit();
        }
        for known in self.guarded.clone().values() {
            match links.get(&known.index) {
                Some(link) if link.is_exposed() => self.follow_rename(known, link),
                Some(_) => self.release(known),
                None => self.forget(known),
            }
        }
        self.refused.retain(|index| links.get(index).is_some_and(link::Link::is_exposed));
        self.pending.clear();
        let until = clock::now().after(ATTACH_SLICE);
        for link in links.values().filter(|link| link.is_exposed()) {
            if self.guarded.contains_key(&link.index) || self.is_excluded(link) {
                continue;
            }
            let device = Device { name: link.name.clone(), index: link.index };
            // Taking over a pinned link is fast, and must happen before unused pins are removed.
            let is_pinned =
                self.attachments.pins.as_ref().is_some_and(|pins| pins.is_pinned(Hook::GateIn, &device));
            if !is_pinned && clock::now() > until && !self.refused.contains(&device.index) {
                self.pending.push(device.index);
            } else if let Err(error) = self.guard(ebpf, &device)
                && self.refused.insert(device.index)
            {
                diagnostics.push(format!(
                    "{}: the gate is not attached, so virtual IPs may stay reachable there after a crash: {error:#}",
                    device.name
                ));
            }
        }
        while clock::now() < until
            && let Some(device) = self.unwanted.pop()
        {
            self.release(&device);
        }
        diagnostics
    }

    /// Queues the excluded interfaces for detaching. Detaching is as slow as attaching and delays all other
    /// netlink requests, so a restart keeps these links until heartbeats flow.
    fn find_unwanted(&mut self, ebpf: &mut Ebpf) {
        for link in link::list().unwrap_or_default() {
            if !self.is_excluded(&link) || self.guarded.contains_key(&link.index) {
                continue;
            }
            let device = Device { name: link.name, index: link.index };
            if self.attachments.pins.as_ref().is_some_and(|pins| pins.is_pinned(Hook::GateIn, &device)) {
                // A link that cannot be adopted is removed with its pin.
                let _ = self.guard(ebpf, &device);
            }
            self.unwanted.push(device);
        }
    }

    /// An `ifb` device only queues the packets of other interfaces, which have their own gates. Incoming
    /// packets pass its egress hook, where the holder's replies would look like this node's.
    fn is_excluded(&self, link: &link::Link) -> bool {
        link.kind.as_deref() == Some("ifb") || agent_config::machine::matches_any(&link.name, &self.excluded)
    }

    /// Follows an interface rename, because pins and queries use the name.
    fn follow_rename(&mut self, known: &Device, link: &link::Link) {
        if known.name != link.name {
            let renamed = Device { name: link.name.clone(), index: link.index };
            if let Some(pins) = &mut self.attachments.pins {
                Hook::GATE.iter().for_each(|hook| pins.rename(*hook, known, &renamed));
            }
            self.guarded.insert(link.index, renamed);
        }
    }

    /// Returns the interfaces on which the gate is no longer in effect. Each call verifies those in `always`
    /// and the next batch of the others.
    pub fn find_broken(&mut self, ebpf: &mut Ebpf, always: &[u32]) -> Vec<Device> {
        let batch = self.guarded.range(self.verified + 1..).chain(self.guarded.range(..=self.verified));
        let batch: Vec<u32> = batch.map(|(index, _)| *index).take(VERIFIED_MAX).collect();
        self.verified = batch.last().copied().unwrap_or(0);
        let indexes: BTreeSet<u32> = batch.into_iter().chain(always.iter().copied()).collect();
        let devices = indexes.iter().filter_map(|index| self.guarded.get(index));
        devices.filter(|device| !self.is_intact(ebpf, device)).cloned().collect()
    }

    fn is_intact(&self, ebpf: &mut Ebpf, device: &Device) -> bool {
        let mut hooks = Hook::GATE.into_iter();
        hooks.all(|hook| match hook {
            // The egress half must be attached as soon as the `ingress` qdisc is gone.
            Hook::GateOut if self.is_obstructed(device.index) => {
                qdisc::ingress_kind(device.index).is_ok_and(|kind| kind != "clsact")
            }
            Hook::GateIn | Hook::GateOut | Hook::HeartbeatsXdp | Hook::HeartbeatsTc => classifier(ebpf, hook)
                .map_or(true, |program| Attachments::is_in_effect(program, hook, device)),
        })
    }

    /// Attaches the gate again, before all other classifiers. What is left of it keeps filtering meanwhile.
    pub fn repair(&mut self, ebpf: &mut Ebpf, device: &Device) -> anyhow::Result<()> {
        self.guarded.remove(&device.index);
        self.refused.insert(device.index);
        self.guard(ebpf, device)
    }

    pub const fn has_pending(&self) -> bool {
        !self.pending.is_empty() || !self.unwanted.is_empty()
    }

    /// Returns the indexes of the interfaces that should have the gate, and lack it.
    pub fn unguarded(&self) -> impl Iterator<Item = u32> {
        self.refused.iter().chain(&self.pending).copied()
    }

    /// Returns whether the gate is attached to any interface.
    pub fn guards(&self) -> bool {
        !self.guarded.is_empty()
    }

    /// Returns whether an `ingress` qdisc blocks the gate, or its egress half, on interface `index`.
    pub fn is_obstructed(&self, index: u32) -> bool {
        self.obstructed.contains(&index)
    }

    /// Returns whether attaching failed on any interface.
    pub fn has_refusals(&self) -> bool {
        !self.refused.is_empty()
    }

    /// Forgets an interface that no longer exists.
    pub fn forget(&mut self, device: &Device) {
        self.guarded.remove(&device.index);
        self.obstructed.remove(&device.index);
        self.attachments.forget(device);
    }

    /// Removes the gate from an interface.
    fn release(&mut self, device: &Device) {
        self.guarded.remove(&device.index);
        Hook::GATE.iter().for_each(|hook| self.attachments.detach(*hook, device));
    }

    /// Takes the error that makes the gate unavailable. A node without virtual IPs and probe ports needs no
    /// gate, and no privileges for one.
    fn take_problem(&mut self) -> Option<anyhow::Error> {
        self.problem.take().filter(|_| self.needed)
    }

    /// Handles a failure to load the eBPF object. This is an error only if there is something to guard.
    pub(super) fn give_up(&mut self) -> anyhow::Result<Option<Gates>> {
        match self.take_problem() {
            None if !self.needed => Ok(None),
            None => Err(anyhow::anyhow!("there is no XDP")),
            Some(problem) => Err(problem),
        }
    }

    /// Removes the unused pins of earlier agents. Call this once none of their addresses is left.
    pub fn remove_stale(&self) {
        if let Some(pins) = &self.attachments.pins {
            pins.remove_stale();
        }
    }

    /// Removes the gate entirely, so that no packet is filtered. Call this once no virtual IP is left.
    pub fn remove(&mut self) {
        self.attachments.remove_all();
    }
}

/// Writes the virtual IPs that this node is eligible for to the map, or clears it unless `guarded` is set.
fn write_addresses(ebpf: &mut Ebpf, settings: &Settings, guarded: bool) -> anyhow::Result<()> {
    let entry = |indexed: IndexedAddress<'_>| {
        let gate = GateAddress { group: u32::from(indexed.group.raw()), index: indexed.index };
        (Address::from(indexed.address.address), gate)
    };
    let wanted: Vec<_> =
        addresses::own(settings).filter(|vip| guarded && !vip.is_repeat).map(entry).collect();
    let failed = || format!("map {} of the eBPF object", name::GATE_FILTER);
    let filter = ebpf.map_mut(name::GATE_FILTER).with_context(failed)?;
    let mut filter: Array<_, GateFilter> = Array::try_from(filter).with_context(failed)?;
    filter.set(0, &GateFilter::new(wanted.iter().map(|(address, _)| *address)), 0).with_context(failed)?;
    write_map(ebpf, name::GATE_ADDRESSES, &wanted)
}

/// Writes the map from group name hashes to group numbers, which selects the minimum epoch that a heartbeat
/// raises.
fn write_groups(ebpf: &mut Ebpf, settings: &Settings) -> anyhow::Result<()> {
    let groups = settings.names().groups.into_iter().zip(0u32..).filter(|(hash, _)| *hash != 0);
    write_map(ebpf, name::GROUPS, &groups.collect::<Vec<_>>())
}

/// Makes a map hold these entries and no others.
fn write_map<K: Pod + PartialEq, V: Pod>(
    ebpf: &mut Ebpf,
    name: &'static str,
    wanted: &[(K, V)],
) -> anyhow::Result<()> {
    let failed = || format!("map {name} of the eBPF object");
    let map = ebpf.map_mut(name).with_context(failed)?;
    let mut map: HashMap<_, K, V> = HashMap::try_from(map).with_context(failed)?;
    let found: Vec<K> = map.keys().filter_map(Result::ok).collect();
    for key in found.iter().filter(|key| !wanted.iter().any(|(wanted, _)| wanted == *key)) {
        map.remove(key).with_context(failed)?;
    }
    wanted.iter().try_for_each(|(key, value)| map.insert(key, value, 0)).with_context(failed)
}

fn array<'a, T: Pod>(ebpf: &'a Ebpf, name: &'static str) -> anyhow::Result<&'a MapData> {
    let failed = || format!("map {name} of the eBPF object");
    let map = ebpf.map(name).with_context(failed)?;
    // Checks the sizes of key and value.
    let _: Array<&MapData, T> = Array::try_from(map).with_context(failed)?;
    if let Map::Array(data) = map { Ok(data) } else { anyhow::bail!(failed()) }
}
