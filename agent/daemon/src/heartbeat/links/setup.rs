//! Sets up and tears down one network interface: its entry in the eBPF link table, its eBPF programs, its
//! gate and its sockets.
//!
//! An absent interface has no sockets and no table entry, and gets no virtual IP. When it returns, the order
//! matters: first the table entry, so that its heartbeats are not rejected; then the receive program; then
//! the gate. Only then may virtual IPs be added, and the realtime thread gets the sockets. An interface that
//! was only renamed keeps its gate, because a virtual IP may still be on it.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use agent_api::states::InterfaceChange;
use agent_common::LinkId;
use agent_config::machine;
use agent_config::receive_mode::{self, ModeReason};
use agent_config::settings::{LinkSettings, ReceiveMode, Settings};
use agent_core::config::GateKind;
use agent_kernel::clock;
use agent_kernel::net::configured_interface;
use agent_kernel::net::endpoint::{EndpointError, LinkEndpoint};
use agent_kernel::net::interface::Interface;
use agent_kernel::net::neighbours::{self, Neighbours};
use agent_kernel::xdp::Device;
use agent_kernel::xdp::gate::GateLifecycle;
use agent_kernel::xdp::load::{self, Programs};
use tracing::{debug, warn};

use crate::addresses::interfaces::{InterfaceReadiness, Readiness};
use crate::channels::queue::Sender;
use crate::channels::stats::Stats;
use crate::channels::thread_events::{AddressGuard, InterfaceView, Occurrence, ThreadEvent};
use crate::heartbeat::links::{LinkChange, MonitorEnd};
use crate::heartbeat::net::sockets::InterfaceSockets;

/// Timeout for the realtime thread to return sockets. It normally does so within one iteration.
const SOCKET_RETURN_TIMEOUT: Duration = Duration::from_secs(1);
/// Retry interval while the realtime thread's queue is full.
const QUEUE_FULL_RETRY: Duration = Duration::from_millis(1);

#[derive(Clone, Debug)]
pub struct MonitoredInterface {
    /// Index into the list of monitored interfaces.
    pub position: usize,
    /// The name in the configuration.
    pub name: String,
    /// The kernel's name when the interface was found. Empty until then.
    pub device: String,
    pub view: InterfaceView,
    pub mac: Option<[u8; 6]>,
    /// The receive addresses of its links.
    pub arrivals: Vec<LinkEndpoint>,
    /// Set while the realtime thread has sockets on it.
    pub has_sockets: bool,
}

impl MonitoredInterface {
    /// Returns whether `name` is a placeholder address. That is the case if the configuration names no
    /// interface, and none matched the address or its subnet when the file was read.
    pub(super) fn is_unnamed(&self) -> bool {
        self.name.parse::<IpAddr>().is_ok()
    }

    /// Returns whether `name` is an altname of an existing interface.
    pub(super) fn is_altname(&self) -> bool {
        self.view.index == 0 && machine::primary_name(&self.name).is_some_and(|first| first != self.name)
    }

    fn receives_on_any_interface(&self) -> bool {
        self.arrivals.iter().any(LinkEndpoint::is_wildcard)
    }

    /// Returns the receive addresses of the links that an eBPF program receives.
    pub fn ebpf_arrivals(&self) -> impl Iterator<Item = &LinkEndpoint> {
        let is_served = self.view.mode.is_some_and(|mode| mode != ReceiveMode::Socket);
        self.arrivals.iter().filter(move |_| is_served)
    }
}

/// The resources needed to set up an interface, and the queues for reporting the result.
pub struct InterfaceSetup {
    pub settings: Arc<Settings>,
    /// `None` without XDP.
    pub programs: Option<Programs>,
    /// The contents of the eBPF link table.
    pub link_table: Vec<LinkEndpoint>,
    pub gate: GateLifecycle,
    pub gate_kind: GateKind,
    pub neighbours: Neighbours,
    pub queues: MonitorQueues,
    pub stats: Arc<Stats>,
}

pub struct MonitorQueues {
    pub rt: MonitorEnd,
    /// Publishes to the `takeover` thread where it may add virtual IPs.
    pub readiness: Arc<InterfaceReadiness>,
    pub events: Sender<ThreadEvent>,
}

pub fn is_admin_down(found: &Interface) -> bool {
    !found.is_running && machine::is_admin_down(&found.name)
}

impl InterfaceSetup {
    /// Reconciles an interface with the configuration. `retries`: also repeat the steps that failed before.
    pub(super) fn reconcile(&mut self, interface: &mut MonitoredInterface, retries: bool) {
        // The next change or retry repeats the lookup.
        let Ok(found) = configured_interface::look_up(&interface.name, &self.settings) else { return };
        let was_there = interface.view.index != 0;
        match found {
            None if was_there => self.interface_removed(interface),
            None => {}
            Some(found) if !was_there => self.interface_added(interface, &found),
            Some(found) if found.index != interface.view.index => {
                self.interface_removed(interface);
                self.interface_added(interface, &found);
            }
            Some(found) => self.update(interface, &found, retries),
        }
    }

    fn interface_added(&mut self, interface: &mut MonitoredInterface, found: &Interface) {
        interface.device.clone_from(&found.name);
        interface.view.index = found.index;
        interface.view.has_carrier = found.is_running;
        interface.view.is_admin_down = is_admin_down(found);
        interface.mac = found.mac;
        self.set_up(interface, found);
        self.send_event(interface, InterfaceChange::Back);
        self.carrier_changed(interface);
    }

    fn interface_removed(&mut self, interface: &mut MonitoredInterface) {
        let device = Device { name: interface.device.clone(), index: interface.view.index };
        let guard = match interface.view.guard {
            AddressGuard::NoAddress => AddressGuard::NoAddress,
            AddressGuard::Kernel | AddressGuard::Userspace | AddressGuard::Missing => AddressGuard::Missing,
        };
        interface.view = InterfaceView { guard, ..InterfaceView::default() };
        interface.arrivals.clear();
        self.neighbours.forget(device.index);
        self.publish_readiness(interface);
        self.replace_sockets(interface, None);
        self.update_link_table(interface);
        // An interface that was only renamed or enslaved keeps its index and its gate. For an unknown index,
        // nix returns an empty name instead of an error.
        let is_there = nix::net::if_::if_indextoname(device.index).is_ok_and(|name| !name.is_empty());
        if is_there {
            load::detach(&device, &mut self.gate);
        } else {
            self.gate.forget(&device);
        }
        self.send_event(interface, InterfaceChange::Gone);
    }

    /// Handles an interface that still exists. Its addresses or carrier may have changed, or a failed step
    /// may succeed now.
    fn update(&mut self, interface: &mut MonitoredInterface, found: &Interface, retries: bool) {
        let before = interface.view;
        let has_moved = interface.arrivals != arrivals(&self.settings, &interface.name, Some(found)).0;
        if has_moved {
            self.replace_sockets(interface, None);
            self.set_up(interface, found);
        } else if retries && !self.is_set_up(interface) {
            self.retry(interface, found, before.mode);
        }
        if has_moved || interface.view != before {
            self.send_event(interface, InterfaceChange::Renewed);
        }
        let has_new_mac = interface.mac != found.mac;
        interface.mac = found.mac;
        if has_new_mac && found.is_running {
            // Clients still send to the old MAC address, so repeat the gratuitous ARP as after a carrier
            // loss.
            self.queues.readiness.record_carrier_up(&interface.name);
        }
        let has_new_carrier = interface.view.has_carrier != found.is_running;
        interface.view.has_carrier = found.is_running;
        let was_admin_down = std::mem::replace(&mut interface.view.is_admin_down, is_admin_down(found));
        if has_new_carrier || was_admin_down != interface.view.is_admin_down {
            self.send_event(
                interface,
                if found.is_running { InterfaceChange::Up } else { InterfaceChange::Down },
            );
        }
        if has_new_carrier {
            self.carrier_changed(interface);
        }
    }

    /// Retries the failed steps. Working sockets are reopened only if the mode changed or another link can be
    /// added.
    pub(super) fn retry(
        &mut self,
        interface: &mut MonitoredInterface,
        found: &Interface,
        mode_before: Option<ReceiveMode>,
    ) {
        self.attach_missing(interface, found, log_again);
        let is_missing = |arrival: &LinkEndpoint| !interface.view.usable.contains(arrival.link);
        let can_join = || InterfaceSockets::can_open(&self.settings, &interface.arrivals, is_missing);
        if interface.view.mode != mode_before || can_join() {
            self.replace_sockets(interface, None);
            self.open_sockets(interface, log_again);
        }
    }

    fn set_up(&mut self, interface: &mut MonitoredInterface, found: &Interface) {
        let (arrivals, errors) = arrivals(&self.settings, &interface.name, Some(found));
        self.log_errors(errors, log_first);
        let was_anywhere = interface.receives_on_any_interface();
        interface.arrivals = arrivals;
        if interface.receives_on_any_interface() {
            interface.view.set_reception(Some((ReceiveMode::Socket, ModeReason::AnyInterface)));
        } else if was_anywhere {
            // The address now exists, so an eBPF program can receive.
            interface.view.mode = None;
        }
        self.attach_missing(interface, found, log_first);
        self.open_sockets(interface, log_first);
    }

    /// Attaches the programs that the interface still lacks.
    fn attach_missing(&mut self, interface: &mut MonitoredInterface, found: &Interface, log: fn(&str)) {
        let is_link = !interface.arrivals.is_empty();
        let lacks_gate = interface.view.guard == AddressGuard::Missing;
        let lacks_receiver = is_link && interface.view.mode.is_none();
        if lacks_gate || lacks_receiver {
            // The link table lists only links with a program, but must be complete before the program runs.
            // So write it as if the program were attached already. An entry without a program has no effect.
            interface.view.mode = is_link.then_some(ReceiveMode::Native);
            self.update_link_table(interface);
            // This determines the actual receive mode.
            self.attach(interface, found, log);
        }
        self.update_link_table(interface);
        self.publish_readiness(interface);
    }

    /// Attaches the program that receives heartbeats, and the gate.
    fn attach(&mut self, interface: &mut MonitoredInterface, found: &Interface, log: fn(&str)) {
        let device = Device { name: found.name.clone(), index: found.index };
        let is_link = !interface.arrivals.is_empty();
        let mut warnings = Vec::new();
        let reception = is_link.then(|| match &mut self.programs {
            _ if interface.receives_on_any_interface() => (ReceiveMode::Socket, ModeReason::AnyInterface),
            Some(programs) => {
                let wanted = receive_mode::setting(&self.settings, &interface.name);
                programs.attach(wanted, &device, &mut self.gate, &mut warnings)
            }
            None => load::without_programs(&self.settings),
        });
        interface.view.set_reception(reception);
        interface.view.guard = self.guard(&interface.name, &device, &mut warnings);
        interface.view.has_ingress_qdisc = self.gate.is_obstructed(device.index);
        warnings.iter().for_each(|warning| log(warning));
    }

    fn guard(&mut self, name: &str, device: &Device, warnings: &mut Vec<String>) -> AddressGuard {
        if !agent_config::addresses::interfaces(&self.settings).contains(&name) {
            return AddressGuard::NoAddress;
        }
        if self.gate_kind == GateKind::Userspace {
            return AddressGuard::Userspace;
        }
        // A kernel gate implies that the programs are loaded.
        let Some(programs) = &mut self.programs else { return AddressGuard::Missing };
        match self.gate.guard(&mut programs.ebpf, device) {
            // The core relies on a complete gate until the agent restarts.
            Ok(()) if self.gate.is_obstructed(device.index) => AddressGuard::Missing,
            Ok(()) => AddressGuard::Kernel,
            Err(error) => {
                warnings.push(format!(
                    "{name}: cannot attach the gate, so nothing is served on this interface: {error}"
                ));
                AddressGuard::Missing
            }
        }
    }

    /// Attaches the gate to all other interfaces, because Linux answers for a virtual IP on any of them.
    pub(super) fn guard_others(&mut self) {
        let Some(programs) = &mut self.programs else { return };
        self.gate.guard_others(&mut programs.ebpf).iter().for_each(|warning| warn!("{warning}"));
        let count = u32::try_from(self.gate.unguarded().count()).unwrap_or(u32::MAX);
        self.stats.ungated_index.store(self.gate.unguarded().next().unwrap_or(0), Ordering::Relaxed);
        self.stats.ungated.store(count, Ordering::Relaxed);
    }

    /// Updates the interface's entries in the eBPF link table.
    fn update_link_table(&mut self, interface: &MonitoredInterface) {
        self.link_table.retain(|arrival| arrival.interface != interface.name);
        self.link_table.extend(interface.ebpf_arrivals().cloned());
        let Some(programs) = &mut self.programs else { return };
        if let Err(error) = programs.set_links(&self.link_table) {
            warn!("heartbeats may be missed: {error}");
        }
    }

    /// Publishes whether the `takeover` thread may add virtual IPs to the interface.
    pub(super) fn publish_readiness(&self, interface: &MonitoredInterface) {
        let readiness = match (interface.view.index, interface.view.guard) {
            (0, _) => Readiness::Absent,
            (index, AddressGuard::Kernel | AddressGuard::Userspace) => Readiness::Ready(index),
            (_, AddressGuard::Missing | AddressGuard::NoAddress) => Readiness::Unguarded,
        };
        self.queues.readiness.set(&interface.name, readiness);
    }

    fn open_sockets(&mut self, interface: &mut MonitoredInterface, log: fn(&str)) {
        let mode = interface.view.mode.unwrap_or(ReceiveMode::Socket);
        let (sockets, errors) = InterfaceSockets::open(&self.settings, &interface.arrivals, mode);
        self.log_errors(errors, log);
        interface.view.usable = sockets.usable();
        if !interface.arrivals.is_empty() {
            self.replace_sockets(interface, Some(Box::new(sockets)));
        }
    }

    /// Sends the interface's sockets to the realtime thread, and waits for it to return the old ones. Those
    /// must be closed before new ones can bind the same addresses.
    fn replace_sockets(
        &mut self,
        interface: &mut MonitoredInterface,
        sockets: Option<Box<InterfaceSockets>>,
    ) {
        let mut awaits_return = std::mem::replace(&mut interface.has_sockets, sockets.is_some());
        self.send_to_rt(LinkChange::Sockets { position: interface.position, sockets });
        let rt = &mut self.queues.rt;
        let until = clock::now().after(SOCKET_RETURN_TIMEOUT);
        while awaits_return && !rt.returned.is_abandoned() && clock::now() < until {
            awaits_return = rt.returned.take().is_none();
            if awaits_return {
                rt.waker.wait([], until);
            }
        }
    }

    fn carrier_changed(&mut self, interface: &MonitoredInterface) {
        let InterfaceView { index, has_carrier: up, .. } = interface.view;
        if up {
            // This must precede `send_to_rt`. The realtime thread sends immediately, which triggers ARP for
            // the peers, and the kernel would retry that only after a second.
            let peers = neighbours::peers(&self.settings, &interface.name);
            self.neighbours.start_resolving(index, peers, clock::now());
            self.queues.readiness.record_carrier_up(&interface.name);
        } else {
            self.neighbours.forget(index);
        }
        for link in self.links(&interface.name).collect::<Vec<_>>() {
            self.send_to_rt(LinkChange::Carrier { link, up });
        }
    }

    /// Returns whether the interface is fully set up, or absent.
    pub(super) fn is_set_up(&self, interface: &MonitoredInterface) -> bool {
        let view = interface.view;
        let wanted = self.links(&interface.name).collect();
        view.index == 0 || (view.usable == wanted && view.guard != AddressGuard::Missing)
    }

    fn links<'a>(&'a self, name: &'a str) -> impl Iterator<Item = LinkId> + 'a {
        let is_on = move |link: &&LinkSettings| {
            link.reaches(self.settings.me) && link.network().is_some_and(|network| network.interface == name)
        };
        self.settings.links.iter().filter(is_on).map(|link| link.id)
    }

    pub(super) fn send_to_rt(&mut self, mut change: LinkChange) {
        let rt = &mut self.queues.rt;
        while let Err(unsent) = rt.changes.send(change) {
            if rt.returned.is_abandoned() {
                return;
            }
            change = unsent;
            rt.waker.wait([], clock::now().after(QUEUE_FULL_RETRY));
        }
    }

    pub(super) fn send_event(&mut self, interface: &MonitoredInterface, change: InterfaceChange) {
        let position = u8::try_from(interface.position).unwrap_or(u8::MAX);
        let event = Occurrence::Interface { position, change, view: interface.view }.at(clock::now());
        self.queues.events.put(event, &self.stats);
        self.queues.events.wake_reader();
    }

    fn log_errors(&self, errors: Vec<(LinkId, EndpointError)>, log: fn(&str)) {
        for (link, error) in errors {
            log(&format!("link {}: {error}", self.settings.link_name(link)));
        }
    }
}

fn log_first(warning: &str) {
    warn!("{warning}");
}

/// Logs a repeated failure, whose first occurrence was a warning.
fn log_again(warning: &str) {
    debug!("{warning}");
}

/// Formats the errors of unusable links.
pub fn reasons(settings: &Settings, errors: &[(LinkId, EndpointError)]) -> Vec<String> {
    errors.iter().map(|(link, error)| format!("link {}: {error}", settings.link_name(*link))).collect()
}

/// Returns the receive addresses of the links on an interface, and the errors of the unusable ones.
pub fn arrivals(
    settings: &Settings,
    name: &str,
    found: Option<&Interface>,
) -> (Vec<LinkEndpoint>, Vec<(LinkId, EndpointError)>) {
    let (mut arrivals, mut errors) = (Vec::new(), Vec::new());
    for (id, link) in settings.links.iter().filter_map(|link| Some((link.id, link.network()?))) {
        if link.interface != name || !link.cast.reaches(settings.me) {
            continue;
        }
        match LinkEndpoint::for_link(id, link, settings, found) {
            Ok(arrival) => arrivals.push(arrival),
            Err(error) => errors.push((id, error)),
        }
    }
    (arrivals, errors)
}
