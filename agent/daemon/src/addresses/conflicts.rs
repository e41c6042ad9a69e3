//! Notices when another host claims a held virtual IP. The core decides whether to defend it.

use std::collections::BTreeSet;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use agent_config::addresses;
use agent_config::settings::Settings;
use agent_core::{AddressRef, Instant};
use agent_kernel::net::address_claims::AddressClaims;
use tracing::warn;

use crate::addresses::virtual_ip::VirtualIp;

/// Minimum interval between two reads, so that an ARP flood cannot occupy a realtime thread.
const READ_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct ConflictDetector {
    claims: AddressClaims,
    /// The sockets are not read before this time.
    paused_until: Option<Instant>,
}

impl ConflictDetector {
    pub(super) fn open(settings: &Settings) -> Self {
        let on_link = addresses::own(settings).filter(|vip| !vip.address.routed);
        let claims = AddressClaims::open(on_link.map(|vip| vip.address.address))
            .inspect_err(|error| warn!("cannot defend virtual IPs against other hosts' claims: {error}"));
        Self { claims: claims.unwrap_or_default(), paused_until: None }
    }

    /// Returns the held VIPs that other hosts have claimed since the last call.
    pub(super) fn take(&mut self, vips: &[VirtualIp], now: Instant) -> BTreeSet<AddressRef> {
        let mut conflicts = BTreeSet::new();
        self.paused_until = self.paused_until.filter(|until| now < *until);
        if self.paused_until.is_some() {
            return conflicts;
        }
        for (address, mac) in self.claims.pending() {
            self.paused_until = Some(now.after(READ_INTERVAL));
            conflicts.extend(vips.iter().filter(|vip| vip.conflicts_with(address, mac)).map(|vip| vip.id));
        }
        conflicts
    }

    /// Returns the sockets to wait for.
    pub(super) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.claims.descriptors().filter(|_| self.paused_until.is_none())
    }

    pub(super) fn next_due(&self) -> Instant {
        self.paused_until.unwrap_or(Instant::NEVER)
    }
}
