//! The loop of the links thread: whenever the kernel reports a change, it compares the interfaces with the configuration, and brings each
//! that differs in line (`setup`).

use std::net::IpAddr;
use std::os::fd::AsFd as _;
use std::time::Duration;

use agent_common::{GroupId, GroupSet};
use agent_config::machine::ThisMachine;
use agent_config::settings::AddressSettings;
use agent_core::Instant;
use agent_kernel::clock;
use agent_kernel::net::changes::{Change, Changes};
use agent_kernel::xdp::gate::GateLifecycle;
use agent_kernel::xdp::load::Programs;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tracing::{info, warn};

use crate::heartbeat::links::LinkChange;
use crate::heartbeat::links::setup::{InterfaceSetup, MonitoredInterface};
use crate::heartbeat::links::verify::Damage;

/// Changes come many at a time, so the interfaces are looked at only this long after the first of them.
const LOOK_AFTER: Duration = Duration::from_millis(5);
/// What has failed on an interface that is there is tried again after this.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// Interval at which pins and attachments are read back. The kernel reports no change of pins or links.
const PINS_EVERY: Duration = Duration::from_secs(1);
/// Between two attempts to read the configuration again.
const RELOAD_PAUSE: Duration = Duration::from_secs(10);
/// Each failed restart adds [`RELOAD_PAUSE`] to the backoff before the first attempt, up to this many.
const BACKOFF_STEPS_MAX: u32 = 30;

pub struct Monitor {
    interfaces: Vec<MonitoredInterface>,
    changes: Changes,
    setup: InterfaceSetup,
    /// The groups with an address on an interface without a carrier, as the realtime thread knows them.
    no_carrier: GroupSet,
    retry_at: Instant,
    /// The configuration is not read again before.
    reload_at: Instant,
    pins_at: Instant,
    /// Why removed pins could not be restored, as it was last logged.
    pins_error: Option<String>,
}

impl Monitor {
    /// `interfaces` are as the start has set them up; `changes` was opened before it looked at them.
    /// A failed restart creates a new monitor, which must not ask for the next one at once.
    pub fn new(
        interfaces: Vec<MonitoredInterface>,
        changes: Changes,
        setup: InterfaceSetup,
        failed_restarts: u64,
    ) -> Self {
        let steps = u32::try_from(failed_restarts).unwrap_or(u32::MAX).min(BACKOFF_STEPS_MAX);
        interfaces.iter().for_each(|interface| setup.allow_addresses(interface));
        let (retry_at, pins_at) = (Instant::NEVER, clock::now());
        let mut monitor = Self {
            interfaces,
            changes,
            setup,
            no_carrier: GroupSet::EMPTY,
            retry_at,
            reload_at: pins_at.after(RELOAD_PAUSE * steps),
            pins_at,
            pins_error: None,
        };
        monitor.compare_carriers();
        monitor
    }

    /// Works until the realtime thread has ended. Nothing is detached; attachments that are not pinned end with what it returns.
    pub fn run(mut self) -> (GateLifecycle, Option<Programs>) {
        // At once: something may have changed since the start looked.
        let mut look_at = clock::now();
        while !self.setup.queues.rt.returned.is_abandoned() {
            let now = clock::now();
            if self.has_changed() {
                look_at = look_at.min(now.after(LOOK_AFTER));
            }
            // Refused only when the realtime thread is about to end, and this loop with it.
            if look_at.min(self.retry_at) <= now && self.setup.queues.rt.begin_work() {
                self.follow_interfaces();
                look_at = if self.setup.gate.has_pending() {
                    clock::now().after(LOOK_AFTER)
                } else {
                    Instant::NEVER
                };
                self.setup.queues.rt.end_work();
            }
            self.setup.neighbours.look(clock::now());
            self.setup.programs.iter_mut().for_each(Programs::log_refused);
            if self.pins_at <= now {
                self.pins_at = now.after(PINS_EVERY);
                self.restore_pins();
                self.verify();
            }
            let until = look_at.min(self.retry_at).min(self.setup.neighbours.due()).min(self.pins_at);
            self.setup.queues.rt.bell.wait([self.changes.as_fd()], until);
            // Sockets that came back too late for `hand_sockets`. Dropping them closes them.
            while self.setup.queues.rt.returned.take().is_some() {}
        }
        (self.setup.gate, self.setup.programs)
    }

    /// Whether the kernel has reported a change since the last call that matters here.
    fn has_changed(&mut self) -> bool {
        let interfaces = &self.interfaces;
        let follows_addresses = !self.setup.settings.found_interfaces.is_empty();
        // The gate must be on every interface, also on those that the configuration does not name.
        let is_everywhere = self.setup.gate.guards();
        self.changes.drain(|change| match change {
            Change::Interface { .. } if is_everywhere => true,
            Change::Interface { index, name } => {
                interfaces.iter().any(|known| known.view.index == index || known.name == name)
            }
            Change::Address { index, .. } => {
                follows_addresses
                    || interfaces.iter().any(|known| known.view.index == index || known.is_unnamed())
            }
            Change::DefaultRoute => false,
        })
    }

    fn verify(&mut self) {
        let damage = Damage::find(&mut self.setup, &self.interfaces);
        if !damage.is_empty() && self.setup.queues.rt.begin_work() {
            damage.repair(&mut self.setup, &mut self.interfaces);
            self.follow_interfaces();
            self.setup.queues.rt.end_work();
        }
    }

    fn restore_pins(&mut self) {
        match self.setup.gate.restore() {
            Ok(false) => {}
            Ok(true) => {
                let directory = self.setup.settings.runtime.bpffs.display();
                warn!("somebody removed pins from {directory}: gate and programs are pinned again");
                self.pins_error = None;
            }
            Err(error) => {
                let error = format!("{error:#}");
                if self.pins_error.as_ref() != Some(&error) {
                    warn!("somebody removed the pins, and the gate now ends with this agent: {error}");
                    self.pins_error = Some(error);
                }
            }
        }
    }

    /// Brings every interface in line with the configuration.
    fn follow_interfaces(&mut self) {
        let retries = self.retry_at <= clock::now();
        for interface in &mut self.interfaces {
            self.setup.follow(interface, retries);
        }
        self.compare_carriers();
        self.setup.guard_others();
        let are_settled = self.interfaces.iter().all(|interface| self.setup.is_settled(interface));
        let is_gate_complete = !self.setup.gate.has_refusals();
        self.retry_at =
            if are_settled && is_gate_complete { Instant::NEVER } else { clock::now().after(RETRY_AFTER) };
        self.reload_when_named();
    }

    /// Where the configuration names no interface, the machine's networks say which it is. An interface that came up after the agent, or
    /// that is called by another of its names, is found when the configuration is read again.
    fn reload_when_named(&mut self) {
        if !self.interfaces.iter().any(MonitoredInterface::has_other_name) && !self.has_new_network() {
            return;
        }
        let now = clock::now();
        if self.reload_at <= now {
            self.reload_at = now.after(RELOAD_PAUSE);
            info!("a missing network has come up: reading the configuration again");
            // The control thread takes this signal for `xbeat reload`.
            if let Err(errno) = kill(Pid::this(), Signal::SIGHUP) {
                warn!("run `xbeat reload`: {errno}");
            }
        }
        self.retry_at = self.retry_at.min(self.reload_at);
    }

    /// Whether an address has an interface by now. If none was found for it when the configuration was read, the interface has the address as its name.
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
        let mut served = self.setup.settings.groups.iter().flat_map(|group| &group.addresses);
        if served.any(|served| served.address == address) {
            // A service address comes only with its group, so an interface in its network is enough.
            machine.interface_near(address).is_some()
        } else {
            machine.interface_of_node(address, self.setup.settings.is_witness()).is_some()
        }
    }

    /// Tells the realtime thread for which groups clients cannot be reached here.
    fn compare_carriers(&mut self) {
        let is_cut_off = |address: &AddressSettings| {
            // An address in no network of this machine is left out, and the others are served.
            let mut named = self.interfaces.iter().filter(|known| !known.is_unnamed());
            named.any(|known| known.name == address.interface && !known.view.carries)
        };
        let mut groups = GroupSet::EMPTY;
        for (id, group) in GroupId::all().zip(&self.setup.settings.groups) {
            if group.addresses.iter().any(is_cut_off) {
                groups.insert(id);
            }
        }
        if self.no_carrier != groups {
            self.no_carrier = groups;
            self.setup.tell_rt(LinkChange::NoCarrier { groups });
        }
    }
}
