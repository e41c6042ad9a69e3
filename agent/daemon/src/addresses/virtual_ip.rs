//! Tracks the state of one virtual IP (VIP), and builds its netlink requests and gratuitous ARP frames.
//! External changes are detected from the kernel's address list, not from the content of netlink
//! notifications.

use std::sync::atomic::Ordering;
use std::time::Duration;

use agent_common::GroupId;
use agent_config::machine::is_same_subnet;
use agent_config::settings::{AddressSettings, Settings};
use agent_core::{AddressRef, Failure, Instant};
use agent_kernel::net::address::{self, AssignedAddress, LOOPBACK, Placement, network};
use agent_kernel::net::address_claims::AddressClaim;
use agent_kernel::net::interface;
use agent_kernel::net::packet::PacketSocket;
use agent_kernel::net::source_routes::SourceRoute;
use agent_kernel::netlink::{Request, RequestError};
use nix::errno::Errno;
use nix::net::if_::if_indextoname;

use crate::addresses::interfaces::Readiness;
use crate::addresses::jobs::AddressResult;
use crate::addresses::schedule::Schedule;
use crate::addresses::{clock, gratuitous_arp};
use crate::channels::stats::Stats;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presence {
    Absent,
    /// Added externally, and already reported to the realtime thread.
    Foreign,
    /// Added by this thread.
    Held,
}

/// Interval at which the lifetime of a VIP is renewed.
pub const RENEW_INTERVAL: Duration = Duration::from_secs(3);
/// Retry interval after a failed renewal.
const RENEW_RETRY: Duration = Duration::from_secs(1);
/// The lifetime of a VIP is the deadtime plus this margin. A late agent keeps its VIPs, while those of a dead
/// agent expire even if the gate is gone.
const LIFETIME_MARGIN: Duration = Duration::from_secs(10);
/// The kernel counts lifetimes in seconds, so a VIP can expire this much too early.
const LIFETIME_GRANULARITY: Duration = Duration::from_secs(1);
/// Maximum time from an announcement until its reflection is read, which includes the pause between two reads.
const REFLECTION_MAX: Duration = Duration::from_millis(100);

/// Cached data that depends on the interface.
struct InterfaceCache {
    /// The kernel's name of the interface.
    device: String,
    index: u32,
    /// The MAC address in the frames.
    mac: Option<[u8; 6]>,
    /// Set if the frames carry the Router flag.
    is_router: bool,
    /// Empty if the interface has no MAC address.
    frames: Vec<Vec<u8>>,
}

pub struct VirtualIp {
    /// The core's identifier of this VIP.
    pub id: AddressRef,
    pub settings: AddressSettings,
    /// Set if this VIP provides the route to its subnet. The group's first VIP in each subnet does.
    has_route: bool,
    /// Set if the interface has another address whose subnet contains this one. Our route would be more
    /// specific, and the node's own connections would use the VIP as their source.
    is_covered: bool,
    placement: Placement,
    pub(super) lifetime: Duration,
    prepared: Option<InterfaceCache>,
    presence: Presence,
    schedule: Option<Schedule>,
    announced_at: Instant,
    /// Time of the next renewal, and time at which the VIP expires without one.
    renew_at: Instant,
    expires_at: Instant,
    /// The last observed carrier-up count of the interface.
    carrier_ups: u32,
    /// The precheck result last reported to the realtime thread. `None` if it must be reported again.
    pub(super) precheck: Option<Result<(), Failure>>,
    /// The installed routes that have this VIP as their preferred source.
    pub(super) source_routes: Vec<SourceRoute>,
    /// The kernel's text for the last attempt to add the VIP, if that failed with one.
    refusal: Option<String>,
}

/// Returns all configured VIPs, in configuration order.
pub fn all(settings: &Settings) -> Vec<VirtualIp> {
    let lifetime = settings.timing.longest_deadtime().saturating_add(LIFETIME_MARGIN);
    let mut all = Vec::new();
    for (group, id) in settings.groups.iter().zip(GroupId::all()) {
        let mut networks = Vec::new();
        for (address, index) in group.addresses.iter().zip(0u8..) {
            let network = (&address.interface, network(address.address, address.prefix));
            let has_route = !networks.contains(&network);
            networks.push(network);
            all.push(VirtualIp::new(AddressRef { group: id, index }, address, has_route, lifetime));
        }
    }
    all
}

impl VirtualIp {
    fn new(at: AddressRef, settings: &AddressSettings, has_route: bool, lifetime: Duration) -> Self {
        let mut address = Self {
            id: at,
            settings: settings.clone(),
            has_route,
            is_covered: false,
            placement: Placement::Additional,
            lifetime,
            prepared: None,
            presence: Presence::Absent,
            schedule: None,
            announced_at: Instant::ZERO,
            renew_at: Instant::NEVER,
            expires_at: Instant::NEVER,
            carrier_ups: 0,
            precheck: Some(Ok(())),
            source_routes: Vec::new(),
            refusal: None,
        };
        address.look_up(None);
        address
    }

    /// Fills the cache for the interface with this `index`, or else with the configured name. Does nothing if
    /// the interface is absent.
    fn look_up(&mut self, index: Option<u32>) {
        // The interface may have been renamed. For an unknown index, nix returns an empty name.
        let device = index.and_then(|index| if_indextoname(index).ok()?.into_string().ok());
        let device = device.unwrap_or_else(|| self.settings.interface.clone());
        let Some(interface) = interface::look_up(&device).ok().flatten() else { return };
        let is_router = self.is_router(&device);
        let frames = |mac| gratuitous_arp::frames(self.settings.address, mac, is_router);
        let frames = interface.mac.map_or_default(frames);
        self.prepared =
            Some(InterfaceCache { device, index: interface.index, mac: interface.mac, is_router, frames });
    }

    fn is_router(&self, device: &str) -> bool {
        self.settings.address.is_ipv6() && gratuitous_arp::is_router(device)
    }

    /// Returns the kernel's name of the interface.
    pub fn device(&self) -> &str {
        self.prepared.as_ref().map_or(&self.settings.interface, |prepared| &prepared.device)
    }

    /// Returns whether this thread added the VIP.
    pub fn is_held(&self) -> bool {
        self.presence == Presence::Held
    }

    /// Returns whether a claim takes clients away from this held VIP. Another host may share its MAC address,
    /// but a network may also reflect this host's own frames.
    pub fn conflicts_with(&self, claim: &AddressClaim, now: Instant) -> bool {
        let has_own_mac = self.prepared.as_ref().is_some_and(|prepared| prepared.mac == Some(claim.mac));
        let may_be_own = !claim.is_announcement || now.since(self.announced_at) < REFLECTION_MAX;
        self.settings.address == claim.address && self.is_held() && !(has_own_mac && may_be_own)
    }

    /// Prepares to add the VIP. Fails if its interface is not ready.
    pub fn prepare(&mut self, interface: Option<Readiness>) -> Result<(), Failure> {
        // Forwarding can be enabled after the agent has started.
        let has_changed = |prepared: &InterfaceCache| prepared.is_router != self.is_router(&prepared.device);
        if self.prepared.as_ref().is_some_and(has_changed) {
            self.look_up(self.index());
        }
        match interface {
            Some(Readiness::Absent) => return Err(Failure::NoInterface),
            Some(Readiness::Unguarded) => return Err(Failure::NoGate),
            Some(Readiness::Ready(index)) if self.index() != Some(index) => {
                self.look_up(Some(index));
                if self.index() != Some(index) {
                    return Err(Failure::NoInterface);
                }
            }
            // Readiness is not tracked if this node is eligible for no VIP on the interface.
            None if self.prepared.is_none() => self.look_up(None),
            Some(Readiness::Ready(_)) | None => {}
        }
        if self.prepared.is_some() { Ok(()) } else { Err(Failure::NoInterface) }
    }

    /// Builds the request that adds or renews the VIP.
    pub fn add_request(&self) -> Option<Request> {
        let AddressSettings { address, prefix, .. } = self.settings;
        Some(address::add_or_renew(address, prefix, self.placement, self.index()?, self.lifetime))
    }

    /// Builds the request that enables `promote_secondaries`. It must precede [`Self::add_request`] if
    /// another address could become a secondary of this VIP.
    pub fn promote_secondaries_request(&self) -> Option<Request> {
        let may_be_primary = self.placement == Placement::OnlyInSubnet && self.settings.address.is_ipv4();
        self.index().filter(|_| may_be_primary).map(address::promote_secondaries)
    }

    /// Returns whether `present` is this held VIP with an outdated prefix length.
    pub fn has_wrong_prefix(&self, present: &AssignedAddress) -> bool {
        let AddressSettings { address, prefix, .. } = self.settings;
        self.is_held() && self.matches(present) && present.prefix != self.placement.prefix(address, prefix)
    }

    /// Builds the request for the subnet route, if this VIP provides one.
    pub fn route_request(&self) -> Option<Request> {
        let AddressSettings { address, prefix, .. } = self.settings;
        let index = self.index()?;
        let is_network = prefix < if address.is_ipv4() { 32 } else { 128 };
        let lacks_route = self.placement == Placement::Additional && !self.is_covered;
        let is_routed = self.has_route && lacks_route && is_network && index != LOOPBACK;
        is_routed.then(|| address::route(address, prefix, index, self.lifetime))
    }

    /// Records the result of [`Self::add_request`], which was sent at `sent_at`.
    pub fn record_add(&mut self, result: Result<(), RequestError>, sent_at: Instant) -> Result<(), Failure> {
        match result {
            Ok(()) => {
                self.presence = Presence::Held;
                self.renew_at = sent_at.after(RENEW_INTERVAL);
                self.expires_at = sent_at.after(self.lifetime);
                Ok(())
            }
            Err(error) => {
                self.renew_at = sent_at.after(RENEW_RETRY);
                let failure = failure(&error);
                if failure == Failure::NoInterface && !self.is_held() {
                    // The interface may come back with another index or MAC address.
                    self.prepared = None;
                }
                Err(failure)
            }
        }
    }

    /// Returns the kernel's text for a failed [`Self::add_request`], unless the previous attempt had the same.
    pub fn take_new_refusal(&mut self, result: &Result<(), RequestError>) -> Option<String> {
        let text = if let Err(RequestError::Refused(_, text)) = result { text.clone() } else { None };
        let previous = std::mem::replace(&mut self.refusal, text.clone());
        text.filter(|text| previous.as_ref() != Some(text))
    }

    /// Records the result of a deletion. Announcements and renewals stop even if it failed.
    pub fn record_removal(&mut self, result: Result<(), Failure>) {
        self.schedule = None;
        self.renew_at = Instant::NEVER;
        self.precheck = None;
        if result.is_ok() {
            self.presence = Presence::Absent;
        }
    }

    pub fn renew_at(&self) -> Instant {
        if self.is_held() { self.renew_at } else { Instant::NEVER }
    }

    /// Returns whether the VIP may be renewed, and schedules a retry if not. An overdue VIP may have expired,
    /// and a renewal would add it again. Only the core, which knows the lease, may decide that.
    pub fn may_be_renewed(&mut self, now: Instant) -> bool {
        let may = now.after(LIFETIME_GRANULARITY) < self.expires_at;
        if !may {
            self.renew_at = now.after(RENEW_RETRY);
        }
        may
    }

    /// Extends the lifetime by `pause`, starting with the next renewal.
    pub fn extend_lifetime(&mut self, pause: Duration) {
        self.lifetime = self.lifetime.saturating_add(pause);
    }

    /// Returns whether the VIP is held on an interface that is no longer the configured one, for example
    /// after a rename.
    pub fn is_on_wrong_interface(&self, interface: Option<Readiness>) -> bool {
        let is_elsewhere = match interface {
            Some(Readiness::Ready(index)) => self.index() != Some(index),
            Some(Readiness::Absent | Readiness::Unguarded) => true,
            None => false,
        };
        self.is_held() && is_elsewhere
    }

    /// Returns whether `present` is this VIP on its own interface.
    pub fn matches(&self, present: &AssignedAddress) -> bool {
        self.settings.address == present.address && self.index() == Some(present.index)
    }

    /// Returns the interface index.
    pub fn index(&self) -> Option<u32> {
        self.prepared.as_ref().map(|prepared| prepared.index)
    }

    /// Sends the gratuitous ARP or unsolicited NA frames. Returns when the first frame was sent, or `None` if
    /// none was.
    pub fn announce(
        &mut self,
        packets: &PacketSocket,
        stats: &Stats,
        restart_schedule: bool,
    ) -> Option<Instant> {
        let prepared = self.prepared.as_ref()?;
        let mut first_sent_at = None;
        for frame in &prepared.frames {
            match packets.send(prepared.index, frame) {
                Ok(()) => first_sent_at = first_sent_at.or_else(|| Some(clock::now())),
                Err(_) => {
                    stats.announce_failed.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
        self.announced_at = clock::now();
        if restart_schedule {
            self.schedule = Some(Schedule::start(self.announced_at));
        }
        first_sent_at
    }

    /// Rebuilds the frames if the MAC address has changed, as it does when a bond fails over. Announcing the
    /// old one would misdirect clients. Called before repeated announcements.
    pub fn update_mac(&mut self, mac: Option<[u8; 6]>) {
        if self.prepared.as_ref().is_some_and(|prepared| prepared.mac != mac) {
            self.look_up(self.index());
        }
    }

    /// Returns whether the interface regained its carrier since the last call.
    pub fn take_carrier_up(&mut self, carrier_ups: u32) -> bool {
        std::mem::replace(&mut self.carrier_ups, carrier_ups) != carrier_ups
    }

    /// Returns the time of the next announcement or renewal.
    pub fn next_due(&self) -> Instant {
        self.schedule.map_or(Instant::NEVER, |schedule| schedule.due()).min(self.renew_at())
    }

    /// Returns whether an announcement is due, and if so schedules the next one.
    pub fn take_due(&mut self, now: Instant, refresh: Duration) -> bool {
        self.schedule.as_mut().is_some_and(|schedule| schedule.take_due(now, refresh))
    }

    /// Chooses the placement and routing of the VIP from the node's `others` addresses, which are not VIPs.
    pub fn update_placement(&mut self, others: &[AssignedAddress]) {
        self.is_covered = others.iter().any(|other| self.is_covered_by(other));
        let AddressSettings { address, prefix, .. } = self.settings;
        let is_network = prefix < if address.is_ipv4() { 32 } else { 128 };
        let has_own = others.iter().any(|other| {
            self.index() == Some(other.index) && is_same_subnet(other.address, other.prefix, address)
        });
        // A subnet on the loopback interface would make all of its addresses local.
        let is_alone = is_network && !has_own && self.index().is_some_and(|index| index != LOOPBACK);
        self.placement = if is_alone { Placement::OnlyInSubnet } else { Placement::Additional };
    }

    /// Updates the state from whether the VIP `is_present` on its interface. Returns a change that the
    /// realtime thread must learn, once.
    pub fn reconcile(&mut self, is_present: bool) -> Option<AddressResult> {
        match (self.presence, is_present) {
            (Presence::Held | Presence::Foreign, true) | (Presence::Absent, false) => None,
            (Presence::Held, false) => {
                self.presence = Presence::Absent;
                self.schedule = None;
                self.source_routes.clear();
                Some(AddressResult::Vanished)
            }
            (Presence::Absent, true) => {
                self.presence = Presence::Foreign;
                Some(AddressResult::Found)
            }
            (Presence::Foreign, false) => {
                self.presence = Presence::Absent;
                None
            }
        }
    }

    /// Returns whether `other` is on the same interface, in a larger subnet that contains this VIP.
    fn is_covered_by(&self, other: &AssignedAddress) -> bool {
        let AddressSettings { address, prefix, .. } = self.settings;
        let is_larger = other.prefix < prefix && other.address.is_ipv4() == address.is_ipv4();
        is_larger
            && self.index() == Some(other.index)
            && network(address, other.prefix) == network(other.address, other.prefix)
    }
}

/// Converts the result of a deletion. An absent address counts as deleted.
pub fn deleted(result: Result<(), RequestError>) -> Result<(), Failure> {
    match result {
        Ok(()) | Err(RequestError::Refused(Errno::EADDRNOTAVAIL | Errno::ENODEV, _)) => Ok(()),
        Err(error) => Err(failure(&error)),
    }
}

/// Converts a netlink error for the core.
pub fn failure(error: &RequestError) -> Failure {
    match error {
        RequestError::Refused(Errno::ENODEV, _) => Failure::NoInterface,
        // EACCES if IPv6 is disabled on the interface, EOPNOTSUPP if the kernel has no IPv6.
        RequestError::Refused(Errno::EACCES | Errno::EOPNOTSUPP, _) => Failure::NoIpv6,
        RequestError::Refused(Errno::EPERM, _) => Failure::NotPermitted,
        RequestError::Refused(errno, _) => Failure::Refused(*errno as i32),
        RequestError::TimedOut => Failure::TimedOut,
        RequestError::Broken => Failure::Refused(Errno::ENOTCONN as i32),
        RequestError::Undecodable(_) => Failure::Refused(Errno::EBADMSG as i32),
    }
}

#[cfg(test)]
mod tests {
    use super::{AddressResult, AssignedAddress, Presence, RequestError, VirtualIp, deleted, failure};
    use std::time::Duration;

    use agent_common::GroupId;
    use agent_core::{AddressRef, Failure};
    use nix::errno::Errno;

    use agent_config::settings::AddressSettings;

    fn on_lo() -> VirtualIp {
        let settings = AddressSettings {
            address: "192.0.2.7".parse().expect("an address"),
            prefix: 32,
            interface: "lo".to_owned(),
            source: false,
            routed: false,
        };
        let at = AddressRef { group: GroupId::new(0).expect("in range"), index: 0 };
        VirtualIp::new(at, &settings, true, Duration::from_secs(10))
    }

    #[test]
    fn external_changes_are_reported_once() {
        let mut address = on_lo();
        assert_eq!(address.reconcile(true), Some(AddressResult::Found));
        assert_eq!(address.reconcile(true), None);
        assert_eq!(address.reconcile(false), None, "this thread never added the VIP");
        address.presence = Presence::Held;
        assert_eq!(address.reconcile(true), None);
        assert_eq!(address.reconcile(false), Some(AddressResult::Vanished));
        assert_eq!(address.reconcile(false), None);
    }

    #[test]
    fn same_address_on_another_interface_is_not_the_vip() {
        let address = on_lo();
        let index = address.index().expect("every machine has lo");
        let there = AssignedAddress { index, address: "192.0.2.7".parse().expect("an address"), prefix: 32 };
        assert!(address.matches(&there));
        assert!(!address.matches(&AssignedAddress { index: 9999, ..there }));
        assert!(
            !address.matches(&AssignedAddress { address: "192.0.2.8".parse().expect("an address"), ..there })
        );
    }

    #[test]
    fn new_mac_address_rebuilds_the_frames() {
        let mut address = on_lo();
        let old = Some([2, 0, 0, 0, 0, 1]);
        if let Some(prepared) = &mut address.prepared {
            prepared.mac = old;
            prepared.frames = vec![vec![0; 42]];
        }
        let frames = |address: &VirtualIp| address.prepared.as_ref().map(|prepared| prepared.frames.len());
        address.update_mac(old);
        assert_eq!(frames(&address), Some(1), "nothing has changed");
        // The loopback interface has no MAC address.
        address.update_mac(None);
        assert_eq!(frames(&address), Some(0));
    }

    #[test]
    fn netlink_errors_map_to_failures() {
        assert_eq!(failure(&RequestError::Refused(Errno::ENODEV, None)), Failure::NoInterface);
        assert_eq!(failure(&RequestError::Refused(Errno::EPERM, None)), Failure::NotPermitted);
        assert_eq!(failure(&RequestError::Refused(Errno::EACCES, None)), Failure::NoIpv6);
        assert_eq!(failure(&RequestError::Refused(Errno::EINVAL, None)), Failure::Refused(22));
        assert_eq!(failure(&RequestError::TimedOut), Failure::TimedOut);
        assert_eq!(deleted(Err(RequestError::Refused(Errno::EADDRNOTAVAIL, None))), Ok(()));
        assert_eq!(deleted(Err(RequestError::Refused(Errno::EPERM, None))), Err(Failure::NotPermitted));
    }
}
