//! One service address: its requests and frames, and whether this node holds it. What others do to the address is judged by
//! what is there, not by the notification of the change.

use std::sync::atomic::Ordering;
use std::time::Duration;

use agent_common::GroupId;
use agent_config::machine::is_near;
use agent_config::settings::{AddressSettings, Settings};
use agent_core::{AddressRef, Failure, Instant};
use agent_kernel::net::address::{self, LOOPBACK, Placement, Present, network};
use agent_kernel::net::interface;
use agent_kernel::net::packet::PacketSocket;
use agent_kernel::net::source::SourceRoute;
use agent_kernel::netlink::{Request, RequestError};
use nix::errno::Errno;
use nix::net::if_::if_indextoname;

use crate::addresses::interfaces::Readiness;
use crate::addresses::jobs::AddressResult;
use crate::addresses::schedule::Schedule;
use crate::addresses::{announce, clock};
use crate::channels::stats::Stats;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Possession {
    Absent,
    /// Somebody else added it, and `rt` has been told.
    Foreign,
    /// This thread added it.
    Held,
}

/// Between two renewals of an address in the kernel.
pub const RENEW_EVERY: Duration = Duration::from_secs(3);
/// From a renewal that failed to the next.
const RENEW_AGAIN: Duration = Duration::from_secs(1);
/// The kernel keeps an address that is not renewed for the deadtime and this much longer: an agent that is late keeps what it
/// may serve, and one that is gone leaves nothing behind, whatever became of the gate.
const LIFETIME_MORE: Duration = Duration::from_secs(10);
/// The kernel counts lifetimes in seconds, so an address may be gone this much before its time.
const LIFETIME_LESS: Duration = Duration::from_secs(1);

/// What depends on the interface.
struct Prepared {
    /// As the kernel calls it.
    device: String,
    index: u32,
    /// The Ethernet address that the frames bear.
    mac: Option<[u8; 6]>,
    /// Whether the frames say that this machine is a router.
    is_router: bool,
    /// Empty on an interface without Ethernet addresses.
    frames: Vec<Vec<u8>>,
}

pub struct ServiceAddress {
    /// What the core calls this address.
    pub at: AddressRef,
    pub settings: AddressSettings,
    /// Whether it brings the route to its network: the first address of its group there does.
    has_route: bool,
    /// The interface has another address in a larger network around this one. A route of ours would come before the one to that
    /// network, and the node's own connections would use the service address.
    is_covered: bool,
    placement: Placement,
    pub(super) lifetime: Duration,
    prepared: Option<Prepared>,
    possession: Possession,
    schedule: Option<Schedule>,
    /// When a held address is renewed, and when the kernel removes it if it is not.
    renew_at: Instant,
    ends_at: Instant,
    /// How often the carrier had come back when this was last asked.
    returns: u32,
    /// Whether the address could be added, as `rt` was last told. `None` if it may have forgotten that.
    pub(super) outlook: Option<Result<(), Failure>>,
    /// The routes that have connections come from it, as they were put last.
    pub(super) source_routes: Vec<SourceRoute>,
}

/// All addresses of the configuration, in its order.
pub fn all(settings: &Settings) -> Vec<ServiceAddress> {
    let lifetime = settings.timing.deadtime.saturating_add(LIFETIME_MORE);
    let mut all = Vec::new();
    for (group, id) in settings.groups.iter().zip(GroupId::all()) {
        let mut networks = Vec::new();
        for (address, index) in group.addresses.iter().zip(0u8..) {
            let network = (&address.interface, network(address.address, address.prefix));
            let has_route = !networks.contains(&network);
            networks.push(network);
            all.push(ServiceAddress::new(AddressRef { group: id, index }, address, has_route, lifetime));
        }
    }
    all
}

impl ServiceAddress {
    fn new(at: AddressRef, settings: &AddressSettings, has_route: bool, lifetime: Duration) -> Self {
        let mut address = Self {
            at,
            settings: settings.clone(),
            has_route,
            is_covered: false,
            placement: Placement::Beside,
            lifetime,
            prepared: None,
            possession: Possession::Absent,
            schedule: None,
            renew_at: Instant::NEVER,
            ends_at: Instant::NEVER,
            returns: 0,
            outlook: Some(Ok(())),
            source_routes: Vec::new(),
        };
        address.look_up(None);
        address
    }

    /// Prepares everything for the interface with this `index`, or with the name of the configuration; nothing changes while there is none.
    fn look_up(&mut self, index: Option<u32>) {
        // The kernel may call the interface otherwise by now. For an index without an interface nix returns an empty name.
        let device = index.and_then(|index| if_indextoname(index).ok()?.into_string().ok());
        let device = device.unwrap_or_else(|| self.settings.interface.clone());
        let Some(interface) = interface::look_up(&device).ok().flatten() else { return };
        let is_router = self.is_router(&device);
        let frames = |mac| announce::frames(self.settings.address, mac, is_router);
        let frames = interface.mac.map(frames).unwrap_or_default();
        self.prepared =
            Some(Prepared { device, index: interface.index, mac: interface.mac, is_router, frames });
    }

    fn is_router(&self, device: &str) -> bool {
        self.settings.address.is_ipv6() && announce::is_router(device)
    }

    /// What the kernel calls its interface.
    pub fn device(&self) -> &str {
        self.prepared.as_ref().map_or(&self.settings.interface, |prepared| &prepared.device)
    }

    /// Whether this thread added it.
    pub fn held(&self) -> bool {
        self.possession == Possession::Held
    }

    /// Makes ready for adding the address, if its interface is.
    pub fn prepare(&mut self, interface: Option<Readiness>) -> Result<(), Failure> {
        // Forwarding may be switched on after the agent has started.
        let has_changed = |prepared: &Prepared| prepared.is_router != self.is_router(&prepared.device);
        if self.prepared.as_ref().is_some_and(has_changed) {
            self.look_up(self.index());
        }
        match interface {
            Some(Readiness::Absent) => return Err(Failure::NoInterface),
            Some(Readiness::Unguarded) => return Err(Failure::Unguarded),
            Some(Readiness::Ready(index)) if self.index() != Some(index) => {
                self.look_up(Some(index));
                if self.index() != Some(index) {
                    return Err(Failure::NoInterface);
                }
            }
            // No readiness is kept for interfaces whose addresses this node may not own.
            None if self.prepared.is_none() => self.look_up(None),
            Some(Readiness::Ready(_)) | None => {}
        }
        if self.prepared.is_some() { Ok(()) } else { Err(Failure::NoInterface) }
    }

    /// The request that adds the address, or renews it.
    pub fn put(&self) -> Option<Request> {
        let AddressSettings { address, prefix, .. } = self.settings;
        Some(address::put(address, prefix, self.placement, self.index()?, self.lifetime))
    }

    /// The request that must precede [`Self::put`] if another address could become this one's secondary.
    pub fn protect_others(&self) -> Option<Request> {
        let may_be_primary = self.placement == Placement::Alone && self.settings.address.is_ipv4();
        Some(address::promote_secondaries(self.index()?)).filter(|_| may_be_primary)
    }

    /// Whether this is the held address with a prefix length that it should not have any more.
    pub fn is_misplaced(&self, present: &Present) -> bool {
        let AddressSettings { address, prefix, .. } = self.settings;
        self.held() && self.is(present) && present.prefix != self.placement.prefix(address, prefix)
    }

    /// The request for the route to its network, if the address brings one.
    pub fn route(&self) -> Option<Request> {
        let AddressSettings { address, prefix, .. } = self.settings;
        let index = self.index()?;
        let is_network = prefix < if address.is_ipv4() { 32 } else { 128 };
        let lacks_route = self.placement == Placement::Beside && !self.is_covered;
        let is_routed = self.has_route && lacks_route && is_network && index != LOOPBACK;
        is_routed.then(|| address::route(address, prefix, index, self.lifetime))
    }

    /// Takes note of the answer to [`ServiceAddress::put`], which was sent at `asked`.
    pub fn was_put(&mut self, result: Result<(), RequestError>, asked: Instant) -> Result<(), Failure> {
        match result {
            Ok(()) => {
                self.possession = Possession::Held;
                (self.renew_at, self.ends_at) = (asked.after(RENEW_EVERY), asked.after(self.lifetime));
                Ok(())
            }
            Err(error) => {
                self.renew_at = asked.after(RENEW_AGAIN);
                let failure = failure(error);
                if failure == Failure::NoInterface && !self.held() {
                    // The interface may come back with another index or another hardware address.
                    self.prepared = None;
                }
                Err(failure)
            }
        }
    }

    /// Takes note of a deletion. Also an address that may still be there is announced and renewed no more.
    pub fn was_removed(&mut self, result: Result<(), Failure>) {
        (self.schedule, self.renew_at, self.outlook) = (None, Instant::NEVER, None);
        if result.is_ok() {
            self.possession = Possession::Absent;
        }
    }

    pub fn renew_at(&self) -> Instant {
        if self.held() { self.renew_at } else { Instant::NEVER }
    }

    /// Whether the address may be renewed. The kernel may have removed one that is long overdue, and a renewal would put it back:
    /// that is decided by whoever knows of the lease.
    pub fn may_be_renewed(&mut self, now: Instant) -> bool {
        let may = now.after(LIFETIME_LESS) < self.ends_at;
        if !may {
            self.renew_at = now.after(RENEW_AGAIN);
        }
        may
    }

    /// From the next renewal on, the address lasts for a `pause` in which nobody renews it.
    pub fn outlast(&mut self, pause: Duration) {
        self.lifetime = self.lifetime.saturating_add(pause);
    }

    /// Whether the address is held where it may not be any more: its interface has another name now.
    pub fn is_elsewhere(&self, interface: Option<Readiness>) -> bool {
        let is_elsewhere = match interface {
            Some(Readiness::Ready(index)) => self.index() != Some(index),
            Some(Readiness::Absent | Readiness::Unguarded) => true,
            None => false,
        };
        self.held() && is_elsewhere
    }

    /// Whether this is the address, where it belongs.
    pub fn is(&self, present: &Present) -> bool {
        self.settings.address == present.address && self.index() == Some(present.index)
    }

    /// The index of its interface.
    pub fn index(&self) -> Option<u32> {
        self.prepared.as_ref().map(|prepared| prepared.index)
    }

    /// Sends the frames, and plans the next announcements: `dense` ones from here, else those that are planned. Returns when the
    /// first frame had left, `None` if none did.
    pub fn announce(&mut self, packets: &PacketSocket, stats: &Stats, dense: bool) -> Option<Instant> {
        let prepared = self.prepared.as_ref()?;
        let mut left = None;
        for frame in &prepared.frames {
            match packets.send(prepared.index, frame) {
                Ok(()) => left = left.or_else(|| Some(clock::now())),
                Err(_) => {
                    stats.announce_failed.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
        if dense {
            self.schedule = Some(Schedule::start(clock::now()));
        }
        left
    }

    /// Prepares anew if the interface bears another Ethernet address than before (a bond's changes when it fails over):
    /// announcing the old one would send the clients astray. For announcements that are not the first.
    pub fn renew(&mut self, mac: Option<[u8; 6]>) {
        if self.prepared.as_ref().is_some_and(|prepared| prepared.mac != mac) {
            self.look_up(self.index());
        }
    }

    /// Whether the carrier of its interface came back since this was last asked.
    pub fn carrier_is_back(&mut self, returns: u32) -> bool {
        std::mem::replace(&mut self.returns, returns) != returns
    }

    /// When it is announced or renewed next.
    pub fn next_due(&self) -> Instant {
        self.schedule.map_or(Instant::NEVER, |schedule| schedule.due()).min(self.renew_at())
    }

    /// Whether an announcement is due. Plans the next one then.
    pub fn take_due(&mut self, now: Instant, refresh: Duration) -> bool {
        self.schedule.as_mut().is_some_and(|schedule| schedule.take_due(now, refresh))
    }

    /// Adapts to the `others` of this node: its addresses that are no service addresses.
    pub fn survey(&mut self, others: &[Present]) {
        self.is_covered = others.iter().any(|other| self.is_around(other));
        let AddressSettings { address, prefix, .. } = self.settings;
        let is_network = prefix < if address.is_ipv4() { 32 } else { 128 };
        let has_own = others
            .iter()
            .any(|other| self.index() == Some(other.index) && is_near(other.address, other.prefix, address));
        // A network on the loopback interface would make all its addresses local.
        let is_alone = is_network && !has_own && self.index().is_some_and(|index| index != LOOPBACK);
        self.placement = if is_alone { Placement::Alone } else { Placement::Beside };
    }

    /// Compares with whether the address `is_present` where it belongs. Returns what `rt` must know, once.
    pub fn compare(&mut self, is_present: bool) -> Option<AddressResult> {
        match (self.possession, is_present) {
            (Possession::Held | Possession::Foreign, true) | (Possession::Absent, false) => None,
            (Possession::Held, false) => {
                self.possession = Possession::Absent;
                self.schedule = None;
                self.source_routes.clear();
                Some(AddressResult::Vanished)
            }
            (Possession::Absent, true) => {
                self.possession = Possession::Foreign;
                Some(AddressResult::Found)
            }
            (Possession::Foreign, false) => {
                self.possession = Possession::Absent;
                None
            }
        }
    }

    /// Whether another address on the interface is in a larger network around this one.
    fn is_around(&self, other: &Present) -> bool {
        let AddressSettings { address, prefix, .. } = self.settings;
        let is_larger = other.prefix < prefix && other.address.is_ipv4() == address.is_ipv4();
        is_larger
            && self.index() == Some(other.index)
            && network(address, other.prefix) == network(other.address, other.prefix)
    }
}

/// The result of a deletion: an address that is not there counts as deleted.
pub fn deleted(result: Result<(), RequestError>) -> Result<(), Failure> {
    match result {
        Ok(()) | Err(RequestError::Refused(Errno::EADDRNOTAVAIL | Errno::ENODEV)) => Ok(()),
        Err(error) => Err(failure(error)),
    }
}

/// What the core must know of an error.
pub fn failure(error: RequestError) -> Failure {
    match error {
        RequestError::Refused(Errno::ENODEV) => Failure::NoInterface,
        // The first where it is switched off on the interface, the second where the kernel has none.
        RequestError::Refused(Errno::EACCES | Errno::EOPNOTSUPP) => Failure::NoIpv6,
        RequestError::Refused(Errno::EPERM) => Failure::NotPermitted,
        RequestError::Refused(errno) => Failure::Refused(errno as i32),
        RequestError::TimedOut => Failure::TimedOut,
        RequestError::Broken => Failure::Refused(Errno::ENOTCONN as i32),
    }
}

#[cfg(test)]
mod tests {
    use super::{AddressResult, Possession, Present, RequestError, ServiceAddress, deleted, failure};
    use std::time::Duration;

    use agent_common::GroupId;
    use agent_core::{AddressRef, Failure};
    use nix::errno::Errno;

    use agent_config::settings::AddressSettings;

    fn on_lo() -> ServiceAddress {
        let settings = AddressSettings {
            address: "192.0.2.7".parse().expect("an address"),
            prefix: 32,
            interface: "lo".to_owned(),
            source: false,
        };
        let at = AddressRef { group: GroupId::new(0).expect("in range"), index: 0 };
        ServiceAddress::new(at, &settings, true, Duration::from_secs(10))
    }

    #[test]
    fn what_others_do_is_told_once() {
        let mut address = on_lo();
        assert_eq!(address.compare(true), Some(AddressResult::Found));
        assert_eq!(address.compare(true), None);
        assert_eq!(address.compare(false), None, "it was never ours");
        address.possession = Possession::Held;
        assert_eq!(address.compare(true), None);
        assert_eq!(address.compare(false), Some(AddressResult::Vanished));
        assert_eq!(address.compare(false), None);
    }

    #[test]
    fn the_address_on_another_interface_is_not_ours() {
        let address = on_lo();
        let index = address.index().expect("every machine has lo");
        let there = Present { index, address: "192.0.2.7".parse().expect("an address"), prefix: 32 };
        assert!(address.is(&there));
        assert!(!address.is(&Present { index: 9999, ..there }));
        assert!(!address.is(&Present { address: "192.0.2.8".parse().expect("an address"), ..there }));
    }

    #[test]
    fn another_hardware_address_is_announced_from_then_on() {
        let mut address = on_lo();
        let old = Some([2, 0, 0, 0, 0, 1]);
        if let Some(prepared) = &mut address.prepared {
            prepared.mac = old;
            prepared.frames = vec![vec![0; 42]];
        }
        let frames =
            |address: &ServiceAddress| address.prepared.as_ref().map(|prepared| prepared.frames.len());
        address.renew(old);
        assert_eq!(frames(&address), Some(1), "nothing has changed");
        // A loopback has none.
        address.renew(None);
        assert_eq!(frames(&address), Some(0));
    }

    #[test]
    fn failures_keep_what_matters() {
        assert_eq!(failure(RequestError::Refused(Errno::ENODEV)), Failure::NoInterface);
        assert_eq!(failure(RequestError::Refused(Errno::EPERM)), Failure::NotPermitted);
        assert_eq!(failure(RequestError::Refused(Errno::EACCES)), Failure::NoIpv6);
        assert_eq!(failure(RequestError::Refused(Errno::EINVAL)), Failure::Refused(22));
        assert_eq!(failure(RequestError::TimedOut), Failure::TimedOut);
        assert_eq!(deleted(Err(RequestError::Refused(Errno::EADDRNOTAVAIL))), Ok(()));
        assert_eq!(deleted(Err(RequestError::Refused(Errno::EPERM))), Err(Failure::NotPermitted));
    }
}
