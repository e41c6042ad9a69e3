//! Checks in advance whether each virtual IP could be added on this node, so that a problem shows before a
//! failover depends on it.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use agent_core::{Failure, Instant};
use agent_kernel::clock;
use agent_kernel::net::address::LOOPBACK;
use agent_kernel::time_scale::scaled;
use nix::net::if_::if_indextoname;

use crate::addresses::AddressManager;
use crate::addresses::interfaces::Readiness;
use crate::addresses::jobs::AddressResult;
use crate::channels::thread_events::Occurrence;

/// The `links` thread reports interface changes, but the IPv6 setting must be polled.
const PRECHECK_INTERVAL: Duration = Duration::from_secs(10);

impl AddressManager {
    /// Checks all VIPs, and reports changed results to the realtime thread and the control thread.
    pub(super) fn precheck(&mut self, now: Instant) {
        self.precheck_at = now.after(scaled(PRECHECK_INTERVAL));
        let (mut with_ipv6, mut changed) = (BTreeMap::new(), Vec::new());
        for address in &mut self.addresses {
            let is_ipv6 = address.settings.address.is_ipv6();
            let result = match self.queues.interfaces.get(&address.settings.interface) {
                _ if address.is_held() => Ok(()),
                Some(Readiness::Absent) => Err(Failure::NoInterface),
                Some(Readiness::Unguarded) => Err(Failure::NoGate),
                Some(Readiness::Ready(index)) if is_ipv6 && index != LOOPBACK => {
                    let has_ipv6 = *with_ipv6.entry(index).or_insert_with(|| has_ipv6(index));
                    if has_ipv6 { Ok(()) } else { Err(Failure::NoIpv6) }
                }
                // `None`: this node is not eligible for the VIP.
                Some(Readiness::Ready(_)) | None => Ok(()),
            };
            if address.precheck.replace(result) != Some(result) {
                changed.push((address.id, result));
            }
        }
        for (address, result) in changed {
            self.report(address, AddressResult::Addable(result));
            if let Err(failure) = result {
                let event = Occurrence::NotAddable { address, failure }.at(clock::now());
                self.queues.events.put(event, &self.stats);
            }
        }
    }
}

/// Returns whether IPv6 is enabled on an interface. The sysctl is missing if the MTU is too small for IPv6,
/// or if the kernel has no IPv6.
fn has_ipv6(index: u32) -> bool {
    let name = if_indextoname(index).ok().and_then(|name| name.into_string().ok()).unwrap_or_default();
    let setting = fs::read_to_string(format!("/proc/sys/net/ipv6/conf/{name}/disable_ipv6"));
    setting.is_ok_and(|setting| setting.trim() == "0")
}
