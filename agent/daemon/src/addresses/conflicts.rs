//! Notices when another host claims a held virtual IP. The core decides whether to defend it.

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::BorrowedFd;
use std::time::Duration;

use agent_config::addresses;
use agent_config::settings::Settings;
use agent_core::{AddressRef, Instant};
use agent_kernel::net::address_claims::AddressClaims;
use agent_kernel::net::neighbour_probe::Mac;
use tracing::warn;

use crate::addresses::virtual_ip::VirtualIp;

/// Minimum interval between two reads, so that an ARP flood cannot occupy a realtime thread.
const READ_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum interval between two events for one VIP, since a conflict may last for days.
const EVENT_INTERVAL: Duration = Duration::from_secs(60);

/// The latest conflict over a VIP.
#[derive(Default)]
struct Conflict {
    claimant: Mac,
    next_event_at: Instant,
}

#[derive(Default)]
pub(super) struct ConflictDetector {
    claims: AddressClaims,
    /// The sockets are not read before this time.
    paused_until: Option<Instant>,
    latest: BTreeMap<AddressRef, Conflict>,
}

impl ConflictDetector {
    pub(super) fn open(settings: &Settings) -> Self {
        let on_link = addresses::own(settings).filter(|vip| !vip.address.routed);
        let claims = AddressClaims::open(on_link.map(|vip| vip.address.address))
            .inspect_err(|error| warn!("cannot defend virtual IPs against other hosts' claims: {error}"));
        Self { claims: claims.unwrap_or_default(), ..Self::default() }
    }

    /// Returns the held VIPs that other hosts have claimed since the last call.
    pub(super) fn take(&mut self, vips: &[VirtualIp], now: Instant) -> BTreeSet<AddressRef> {
        let mut conflicts = BTreeSet::new();
        self.paused_until = self.paused_until.filter(|until| now < *until);
        if self.paused_until.is_some() {
            return conflicts;
        }
        for claim in self.claims.pending() {
            self.paused_until = Some(now.after(READ_INTERVAL));
            for vip in vips.iter().filter(|vip| vip.conflicts_with(&claim, now)) {
                conflicts.insert(vip.id);
                self.latest.entry(vip.id).or_default().claimant = claim.mac;
            }
        }
        conflicts
    }

    /// Records the defense of a VIP. Returns the MAC address that claimed it, if an event is due.
    pub(super) fn record_defense(&mut self, address: AddressRef, now: Instant) -> Option<Mac> {
        let conflict = self.latest.get_mut(&address).filter(|conflict| conflict.next_event_at <= now)?;
        conflict.next_event_at = now.after(EVENT_INTERVAL);
        Some(conflict.claimant)
    }

    /// Returns the sockets to wait for.
    pub(super) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.claims.descriptors().filter(|_| self.paused_until.is_none())
    }

    pub(super) fn next_due(&self) -> Instant {
        self.paused_until.unwrap_or(Instant::NEVER)
    }
}
