//! Lets the kernel serve out the lease of an agent that has crashed.
//!
//! The voters keep their promises to that agent until they expire, so no node can be elected earlier. A fresh start
//! closes the gates, and clients would have to wait for the rest of the deadtime.

use std::time::Duration;

use agent_config::settings::{GroupSettings, Settings};
use agent_core::Instant;
use agent_kernel::clock;
use agent_kernel::waker::Waker;
use agent_kernel::xdp::pins;
use tracing::info;

/// The longest wait, which leaves time to start within systemd's default timeout of 90 s.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Waits until the gates of the previous agent have closed, if that is better for clients than starting now.
pub(super) fn wait_for_expiry(settings: &Settings) {
    let now = clock::now();
    let gates = pins::open_gates(&settings.runtime.bpffs, &settings.names());
    let expiry = gates.into_iter().map(|(_, expiry)| expiry).max().unwrap_or(Instant::ZERO);
    if expiry <= now || expiry == Instant::NEVER || !is_failover_free(settings) {
        return;
    }
    let Ok(timer) = Waker::new() else { return };
    let delay = expiry.since(now).min(WAIT_MAX);
    info!(
        "the kernel still serves the virtual IPs of the previous agent: starting in {} ms",
        delay.as_millis()
    );
    timer.wait([], now.after(delay));
}

/// Returns whether it costs nothing to be declared dead, which happens as the lease expires.
fn is_failover_free(settings: &Settings) -> bool {
    let may_be_reset = settings.watchdog.is_some() || !settings.fences.is_empty();
    !may_be_reset && settings.etcd.is_none() && settings.groups.iter().all(has_only_vips)
}

fn has_only_vips(group: &GroupSettings) -> bool {
    group.services.services.is_empty() && !group.needs_agent()
}
