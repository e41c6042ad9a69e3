//! Runs the main loop of the `links` thread. On each netlink notification it compares the interfaces with the
//! configuration, and has `setup` correct those that differ.

use std::cell::Cell;
use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::time::Duration;

use agent_common::{GroupId, GroupSet};
use agent_config::machine::ThisMachine;
use agent_core::Instant;
use agent_kernel::clock;
use agent_kernel::net::changes::{Change, Changes};
use agent_kernel::sched::Boost;
use agent_kernel::xdp::gate::GateLifecycle;
use agent_kernel::xdp::load::Programs;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tracing::{info, warn};

use crate::heartbeat::links::LinkChange;
use crate::heartbeat::links::setup::{InterfaceSetup, MonitoredInterface};
use crate::heartbeat::links::verify::Damage;

/// Debounce delay, because netlink notifications arrive in bursts.
const RECONCILE_DELAY: Duration = Duration::from_millis(5);
/// Retry interval for failed setup steps on an existing interface.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// Interval at which pins and attachments are read back. The kernel reports no change of pins or links.
const PINS_EVERY: Duration = Duration::from_secs(1);
/// Minimum interval between automatic reloads of the configuration.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// Each failed restart adds [`RELOAD_INTERVAL`] to the backoff before the first reload, up to this many
/// times.
const BACKOFF_STEPS_MAX: u32 = 30;

pub struct Monitor {
    interfaces: Vec<MonitoredInterface>,
    changes: Changes,
    setup: InterfaceSetup,
    /// The groups with an address on an interface without a carrier, as last sent to the realtime thread.
    no_carrier: GroupSet,
    retry_at: Instant,
    /// Earliest time of the next automatic reload.
    reload_at: Instant,
    pins_at: Instant,
    /// The last logged error from restoring removed pins.
    pins_error: Option<String>,
}

impl Monitor {
    /// Creates the monitor for `interfaces` as set up at startup. `changes` must have been opened before they
    /// were inspected. A failed restart creates a new monitor, so `failed_restarts` delays its first reload.
    pub fn new(
        interfaces: Vec<MonitoredInterface>,
        changes: Changes,
        setup: InterfaceSetup,
        failed_restarts: u64,
    ) -> Self {
        let steps = u32::try_from(failed_restarts).unwrap_or(u32::MAX).min(BACKOFF_STEPS_MAX);
        interfaces.iter().for_each(|interface| setup.publish_readiness(interface));
        let retry_at = Instant::NEVER;
        let pins_at = clock::now();
        let mut monitor = Self {
            interfaces,
            changes,
            setup,
            no_carrier: GroupSet::EMPTY,
            retry_at,
            reload_at: pins_at.after(RELOAD_INTERVAL * steps),
            pins_at,
            pins_error: None,
        };
        monitor.report_carriers();
        monitor
    }

    /// Runs until the realtime thread exits. Detaches nothing; unpinned attachments last until the returned
    /// values are dropped.
    pub fn run(mut self) -> (GateLifecycle, Option<Programs>) {
        // Immediately: the interfaces may have changed since startup.
        let mut reconcile_at = clock::now();
        // Only waiting and a carrier loss have realtime priority. The other work can take seconds.
        let mut boost = None;
        while !self.setup.queues.rt.returned.is_abandoned() {
            let now = clock::now();
            let delay = self.take_changes();
            boost = boost.filter(|_| delay == Some(Duration::ZERO));
            if let Some(delay) = delay {
                reconcile_at = reconcile_at.min(now.after(delay));
            }
            // `begin_work` fails only when the realtime thread is about to exit, which also ends this loop.
            if reconcile_at.min(self.retry_at) <= now && self.setup.queues.rt.begin_work() {
                self.reconcile_interfaces();
                reconcile_at = if self.setup.gate.has_pending() {
                    clock::now().after(RECONCILE_DELAY)
                } else {
                    Instant::NEVER
                };
                self.setup.queues.rt.end_work();
            }
            drop(boost);
            self.setup.neighbours.poll(clock::now());
            self.setup.programs.iter_mut().for_each(Programs::log_refused);
            if self.pins_at <= now {
                self.pins_at = now.after(PINS_EVERY);
                self.restore_pins();
                self.verify();
            }
            let until = reconcile_at.min(self.retry_at).min(self.setup.neighbours.due()).min(self.pins_at);
            boost = Boost::new(&self.setup.settings.runtime);
            self.setup.queues.rt.waker.wait([self.changes.as_fd()], until);
            // Close the sockets that were returned too late for `replace_sockets`.
            while self.setup.queues.rt.returned.take().is_some() {}
        }
        (self.setup.gate, self.setup.programs)
    }

    /// Drains the netlink notifications, and returns how long they can wait, if any was relevant. Clients are
    /// waiting after a carrier loss, so that cannot.
    fn take_changes(&mut self) -> Option<Duration> {
        let interfaces = &self.interfaces;
        let follows_addresses = !self.setup.settings.found_interfaces.is_empty();
        // The gate must be on every interface, also on those that the configuration does not name.
        let gates_all_interfaces = self.setup.gate.guards();
        let delay = Cell::new(RECONCILE_DELAY);
        let has_changed = self.changes.drain(|change| match change {
            Change::Interface { index, is_running: false, .. } if has_carrier(interfaces, index) => {
                delay.set(Duration::ZERO);
                true
            }
            Change::Interface { .. } if gates_all_interfaces => true,
            Change::Interface { index, name, .. } => {
                interfaces.iter().any(|known| known.view.index == index || known.name == name)
            }
            Change::Address { index, .. } => {
                follows_addresses
                    || interfaces.iter().any(|known| known.view.index == index || known.is_unnamed())
            }
            Change::DefaultRoute => false,
        });
        has_changed.then_some(delay.get())
    }

    fn verify(&mut self) {
        let damage = Damage::find(&mut self.setup, &self.interfaces);
        if !damage.is_empty() && self.setup.queues.rt.begin_work() {
            damage.repair(&mut self.setup, &mut self.interfaces);
            self.reconcile_interfaces();
            self.setup.queues.rt.end_work();
        }
    }

    fn restore_pins(&mut self) {
        match self.setup.gate.restore() {
            Ok(false) => {}
            Ok(true) => {
                let directory = self.setup.settings.runtime.bpffs.display();
                warn!("pins were removed from {directory}: gate and programs are pinned again");
                self.pins_error = None;
            }
            Err(error) => {
                let error = format!("{error:#}");
                if self.pins_error.as_ref() != Some(&error) {
                    warn!(
                        "the pins were removed and cannot be restored, so the gate now ends with this agent: {error}"
                    );
                    self.pins_error = Some(error);
                }
            }
        }
    }

    /// Reconciles every interface with the configuration.
    fn reconcile_interfaces(&mut self) {
        let retries = self.retry_at <= clock::now();
        for interface in &mut self.interfaces {
            self.setup.reconcile(interface, retries);
        }
        self.report_carriers();
        self.setup.guard_others();
        let are_set_up = self.interfaces.iter().all(|interface| self.setup.is_set_up(interface));
        let is_gate_complete = !self.setup.gate.has_refusals();
        self.retry_at =
            if are_set_up && is_gate_complete { Instant::NEVER } else { clock::now().after(RETRY_AFTER) };
        self.reload_if_resolvable();
    }

    /// Triggers a reload once an interface can be resolved. If the configuration names no interface, it is
    /// detected from the machine's networks when the file is read. So an interface that came up after the
    /// agent, or is named by an altname, needs a reload.
    fn reload_if_resolvable(&mut self) {
        if !self.interfaces.iter().any(MonitoredInterface::is_altname) && !self.has_new_network() {
            return;
        }
        let now = clock::now();
        if self.reload_at <= now {
            self.reload_at = now.after(RELOAD_INTERVAL);
            info!("a missing network has come up: reading the configuration again");
            // The control thread treats SIGHUP as `xbeat reload`.
            if let Err(errno) = kill(Pid::this(), Signal::SIGHUP) {
                warn!("run `xbeat reload`: {errno}");
            }
        }
        self.retry_at = self.retry_at.min(self.reload_at);
    }

    /// Returns whether an interface now exists for an address that had none when the configuration was read.
    /// Such an address serves as the placeholder name of its interface.
    fn has_new_network(&self) -> bool {
        let unnamed: Vec<IpAddr> =
            self.interfaces.iter().filter_map(|known| known.name.parse().ok()).collect();
        if unnamed.is_empty() {
            return false;
        }
        let Ok(machine) = ThisMachine::read() else { return false };
        unnamed.iter().any(|address| self.has_interface(*address, &machine))
    }

    fn has_interface(&self, address: IpAddr, machine: &ThisMachine) -> bool {
        let mut vips = self.setup.settings.groups.iter().flat_map(|group| &group.addresses);
        if vips.any(|vip| vip.address == address) {
            // A virtual IP is present only while its group is served, so an interface in its subnet is
            // enough.
            machine.interface_for_subnet(address).is_some()
        } else {
            machine.interface_of_node(address, self.setup.settings.is_witness()).is_some()
        }
    }

    /// Reports to the realtime thread which groups lack a carrier: on the interface of any address, or on all
    /// client interfaces.
    fn report_carriers(&mut self) {
        let mut groups = GroupSet::EMPTY;
        for (id, group) in GroupId::all().zip(&self.setup.settings.groups) {
            let interfaces = &group.client_interfaces;
            let lacks_all = !interfaces.is_empty() && interfaces.iter().all(|name| self.lacks_carrier(name));
            if lacks_all || group.addresses.iter().any(|address| self.lacks_carrier(&address.interface)) {
                groups.insert(id);
            }
        }
        if self.no_carrier != groups {
            self.no_carrier = groups;
            self.setup.send_to_rt(LinkChange::NoCarrier { groups });
        }
    }

    fn lacks_carrier(&self, interface: &str) -> bool {
        // An address outside all networks of this machine is skipped, and the others are served.
        let mut named = self.interfaces.iter().filter(|known| !known.is_unnamed());
        named.any(|known| known.name == interface && !known.view.has_carrier)
    }
}

fn has_carrier(interfaces: &[MonitoredInterface], index: u32) -> bool {
    interfaces.iter().any(|known| known.view.index == index && known.view.has_carrier)
}
