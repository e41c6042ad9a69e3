//! Measures how long the routers take to deliver a routed VIP to its new holder. BGP does not report that, and
//! advertisement intervals or route dampening can make it minutes.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use agent_core::Instant;
use agent_core::reports::Reached;
use agent_kernel::clock;
use agent_kernel::net::interface::own_addresses;
use agent_kernel::net::syn_probe;

use crate::control::reachability::echo;

/// Number of consecutive probes that must succeed. Each is a flow of its own, since routers may spread flows
/// over an old and a new route.
const FLOWS: usize = 4;
/// A probe waits for this fraction of the time so far, within [`TIMEOUTS`]. That is the resolution of the result.
const TIMEOUT_DIVISOR: u32 = 8;
const TIMEOUTS: [Duration; 2] = [Duration::from_millis(5), Duration::from_secs(1)];
/// Interval at which a wait that has not ended is reported.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(600);

/// Probes each address from `since` on until it answers: on `port` if there is one, or else with pings.
/// `report` gets the progress, and returns whether to go on. It gets the result last.
pub(super) fn measure(
    addresses: &[IpAddr],
    port: Option<u16>,
    since: Instant,
    report: impl Fn(Reached) -> bool,
) {
    let [shortest, longest] = TIMEOUTS;
    let mut delay = Duration::ZERO;
    let mut report_at = since.after(PROGRESS_INTERVAL);
    for address in addresses {
        let mut successes = 0;
        while successes < FLOWS {
            let now = clock::now();
            let timeout = (now.since(since) / TIMEOUT_DIVISOR).clamp(shortest, longest);
            if is_answered(*address, port, timeout) {
                successes += 1;
                continue;
            }
            // An error or a reset returns at once.
            std::thread::park_timeout(now.after(timeout).since(clock::now()));
            successes = 0;
            delay = clock::now().since(since);
            if clock::now() >= report_at {
                report_at = clock::now().after(PROGRESS_INTERVAL.max(delay / TIMEOUT_DIVISOR));
                if !report(Reached { delay, is_answered: false }) || delay > WAIT_MAX {
                    return;
                }
            }
        }
    }
    report(Reached { delay, is_answered: true });
}

fn is_answered(address: IpAddr, port: Option<u16>, timeout: Duration) -> bool {
    // The previous holder would answer itself until it has removed the address.
    if own_addresses().contains(&address) {
        return false;
    }
    let result = match port {
        Some(port) => syn_probe::is_open(SocketAddr::new(address, port), timeout),
        None => echo::is_answered(address, timeout),
    };
    result.unwrap_or(false)
}
