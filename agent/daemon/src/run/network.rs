//! Sets up the configured interfaces at startup: attaches the eBPF programs, and opens the sockets.
//!
//! An unusable link is logged and skipped, as long as at least one link works.

use std::io::ErrorKind;
use std::net::IpAddr;

use agent_common::GroupSet;
use agent_config::keys::Keyring;
use agent_config::settings::{ReceiveMode, Settings, XdpSetting};
use agent_config::{addresses, ports};
use agent_core::config::GateKind;
use agent_kernel::connections::Messages;
use agent_kernel::net::configured_interface;
use agent_kernel::net::endpoint::LinkEndpoint;
use agent_kernel::net::interface::Interface;
use agent_kernel::net::link::{self, Link};
use agent_kernel::xdp::counters::{KernelView, NoKernel};
use agent_kernel::xdp::drain::{self, DrainGates, DrainPaths};
use agent_kernel::xdp::gate::GateLifecycle;
use agent_kernel::xdp::load::{self, Attached, Kernel, Loaded, Programs, cluster_config};
use agent_kernel::xdp::mapped::Gates;
use agent_kernel::xdp::probe_filter::ProbeFilter;
use tracing::{info, warn};

use crate::channels::thread_events::{AddressGuard, InterfaceView};
use crate::handover::prepared::Prepared;
use crate::heartbeat::links::setup::{self, MonitoredInterface};
use crate::heartbeat::net::receiver::FrameReceiver;
use crate::heartbeat::net::sockets::{InterfaceSockets, LinkSockets};
use crate::run::{RunError, preflight};

pub(super) struct Network {
    pub(super) kernel: Option<Kernel>,
    pub(super) programs: Option<Programs>,
    pub(super) view: Box<dyn KernelView>,
    /// The peers' messages about client connections, if the eBPF programs receive them.
    pub(super) messages: Option<Messages>,
    pub(super) receiver: FrameReceiver,
    pub(super) paths: LinkSockets,
    pub(super) interfaces: Vec<MonitoredInterface>,
    pub(super) gate: GateLifecycle,
    pub(super) gates: Option<Gates>,
    pub(super) gate_kind: GateKind,
    pub(super) probe_filter: Option<ProbeFilter>,
}

/// Attaches the programs first, since that may briefly take a link down, and then opens the sockets.
pub(super) fn set_up(
    settings: &Settings,
    keyring: &Keyring,
    incarnation: u64,
    prepared: &Prepared,
    mut gate: GateLifecycle,
) -> Result<Network, RunError> {
    let mut interfaces = find_interfaces(settings, &gate)?;
    let arrivals: Vec<LinkEndpoint> =
        interfaces.iter().flat_map(|interface| interface.arrivals.clone()).collect();
    let mut cluster = cluster_config(settings, incarnation);
    cluster.set_deadtime_max(settings.timing.initdead.max(prepared.initdead()));
    let Attached { loaded, modes, gates, diagnostics: warnings } =
        load::attach(settings, cluster, keyring, &arrivals, &mut gate);
    warnings.iter().for_each(|warning| warn!("{warning}"));
    let (kernel, mut programs, view, messages): (_, _, Box<dyn KernelView>, _) = match loaded {
        Ok(Loaded { kernel, programs, view, messages }) => {
            (Some(kernel), Some(programs), Box::new(view), Some(Messages::new(messages)))
        }
        Err(error) => {
            if settings.runtime.xdp != XdpSetting::Off && !settings.is_witness() {
                warn!("no XDP: {error:#}");
            }
            (None, None, Box::new(NoKernel), None)
        }
    };
    let is_obstructed = gate.devices().values().any(|device| gate.is_obstructed(device.index));
    let (gate_kind, gates) = match gates {
        // The attached half of the gate still works, but the core must not rely on it.
        Ok(gates) if is_obstructed => (GateKind::Userspace, gates),
        Ok(gates) => (GateKind::Kernel, gates),
        Err(error) => {
            warn!("the gate is in userspace only: {error:#}; a killed or hung agent keeps its virtual IPs");
            (GateKind::Userspace, None)
        }
    };
    let (gate_kind, probe_filter) =
        load_probe_filter(settings, programs.as_mut().filter(|_| gates.is_some()), gate_kind);
    for (interface, (mode, reason)) in &modes {
        let how = match mode {
            ReceiveMode::Native => "native XDP",
            ReceiveMode::Generic => "generic XDP",
            ReceiveMode::Tcx => "heartbeats are received by a classifier",
            ReceiveMode::Socket => "heartbeats are received through a socket",
        };
        info!("{interface}: {how} ({})", reason.text());
    }
    let guarded = addresses::interfaces(settings);
    for MonitoredInterface { name, view, .. } in &mut interfaces {
        view.set_reception(modes.get(name).copied().filter(|_| view.index != 0));
        view.guard = match gate_kind {
            _ if !guarded.contains(&name.as_str()) => AddressGuard::NoAddress,
            GateKind::Userspace => AddressGuard::Userspace,
            GateKind::Kernel if gate.devices().contains_key(name) => AddressGuard::Kernel,
            GateKind::Kernel => AddressGuard::Missing,
        };
        view.has_ingress_qdisc = gate.is_obstructed(view.index);
    }
    let paths = open_sockets(settings, &mut interfaces)?;
    let receiver = FrameReceiver::new(cluster, keyring);
    Ok(Network {
        kernel,
        programs,
        view,
        messages,
        receiver,
        paths,
        interfaces,
        gate,
        gates,
        gate_kind,
        probe_filter,
    })
}

/// Opens the maps of the `drained` groups, which only work with the kernel's gate.
pub(super) fn open_drains(
    settings: &Settings,
    drained: GroupSet,
    gate: GateKind,
) -> Option<(DrainGates, DrainPaths)> {
    if gate != GateKind::Kernel {
        warn!("`drain` has no effect on this node, because its gate is not in the kernel");
        // Half a gate may still be attached, with the drains of an earlier process.
        let _ = drain::open(&settings.runtime.bpffs, GroupSet::EMPTY);
        return None;
    }
    drain::open(&settings.runtime.bpffs, drained)
        .inspect_err(|error| warn!("`drain` has no effect on this node: {error:#}"))
        .ok()
}

/// Loads the filter of the probe ports. If that fails, the core must not rely on the kernel's gate.
fn load_probe_filter(
    settings: &Settings,
    programs: Option<&mut Programs>,
    gate_kind: GateKind,
) -> (GateKind, Option<ProbeFilter>) {
    let Some(programs) = programs else { return (gate_kind, None) };
    match ProbeFilter::load(&mut programs.ebpf, ports::own_probe_ports(settings)) {
        Ok(filter) => (gate_kind, filter),
        Err(error) => {
            warn!("the kernel does not gate probe ports: {error:#}; a hung agent still passes TCP probes");
            (GateKind::Userspace, None)
        }
    }
}

/// Finds the configured interfaces. The links thread handles those that appear or disappear later.
fn find_interfaces(settings: &Settings, gate: &GateLifecycle) -> Result<Vec<MonitoredInterface>, RunError> {
    let mut interfaces = Vec::new();
    let mut reasons = Vec::new();
    for (position, name) in addresses::monitored_interfaces(settings).into_iter().enumerate() {
        let found = configured_interface::look_up(name, settings).map_err(RunError::Interfaces)?;
        let (arrivals, errors) = setup::arrivals(settings, name, found.as_ref());
        for reason in setup::reasons(settings, &errors) {
            warn!("{reason}");
            reasons.push(reason);
        }
        if let Some(found) = &found {
            warn_about_missing_addresses(settings, name, found, &arrivals);
            if !arrivals.is_empty() {
                warn_about_slow_bond(settings, found);
            }
        }
        let device = gate.devices().get(name).map(|device| device.index);
        let index = arrivals.first().map(|arrival| arrival.index).or(device).unwrap_or(0);
        let mac = found.as_ref().and_then(|found| found.mac);
        let device = found.as_ref().map_or_default(|found| found.name.clone());
        let is_set_down = found.as_ref().is_some_and(setup::is_admin_down);
        let has_carrier = found.is_some_and(|found| found.is_running && found.index == index);
        let view =
            InterfaceView { index, has_carrier, is_admin_down: is_set_down, ..InterfaceView::default() };
        interfaces.push(MonitoredInterface {
            position,
            name: name.to_owned(),
            device,
            view,
            mac,
            arrivals,
            has_sockets: false,
        });
    }
    let has_lines = !settings.serial_lines().is_empty();
    let has_arrivals = interfaces.iter().any(|interface| !interface.arrivals.is_empty());
    if has_arrivals || has_lines || settings.links.is_empty() {
        Ok(interfaces)
    } else {
        Err(RunError::no_link(&reasons))
    }
}

fn warn_about_slow_bond(settings: &Settings, found: &Interface) {
    let links = link::list().unwrap_or_default();
    if let Some(Link { name, miimon: Some(miimon), .. }) = link::underlying_bond(found.index, &links)
        && *miimon > settings.timing.deadtime
    {
        warn!(
            "the miimon of {name} ({miimon:?}) exceeds the deadtime, so a failed port causes a failover: see `xbeat doctor`"
        );
    }
}

/// Warns about unicast addresses that the interface lacks, since heartbeats sent to them do not arrive.
fn warn_about_missing_addresses(
    settings: &Settings,
    name: &str,
    found: &Interface,
    arrivals: &[LinkEndpoint],
) {
    let broadcast = found.network.map(|network| IpAddr::V4(network.broadcast));
    for LinkEndpoint { link, destination, .. } in arrivals.iter().filter(|arrival| !arrival.is_wildcard()) {
        let is_own = !destination.is_multicast() && broadcast != Some(*destination);
        if is_own && !found.has_address(*destination) {
            let link = settings.link_name(*link);
            warn!(
                "link {link}: {destination} is not on {name} yet; no heartbeats are received on the link until it is"
            );
        }
    }
}

fn open_sockets(settings: &Settings, interfaces: &mut [MonitoredInterface]) -> Result<LinkSockets, RunError> {
    let mut paths = LinkSockets::default();
    let mut is_denied = false;
    let mut reasons = Vec::new();
    for interface in interfaces.iter_mut().filter(|interface| !interface.arrivals.is_empty()) {
        let mode = interface.view.mode.unwrap_or(ReceiveMode::Socket);
        let (sockets, errors) = InterfaceSockets::open(settings, &interface.arrivals, mode);
        is_denied |= errors.iter().any(|(_, error)| error.is_denied());
        for reason in setup::reasons(settings, &errors) {
            warn!("{reason}");
            reasons.push(reason);
        }
        interface.view.usable = sockets.usable();
        interface.has_sockets = true;
        paths.replace(interface.position, Some(Box::new(sockets)));
    }
    if settings.link_interfaces().is_empty()
        || interfaces.iter().any(|interface| !interface.view.usable.is_empty())
    {
        Ok(paths)
    } else if is_denied {
        let denied = ErrorKind::PermissionDenied.into();
        Err(match preflight::refused_port(settings) {
            Some(port) => RunError::Port(port, denied),
            None => RunError::NotPermitted(denied),
        })
    } else {
        Err(RunError::no_link(&reasons))
    }
}
