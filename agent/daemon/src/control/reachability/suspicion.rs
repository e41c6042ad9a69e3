//! Decides whether failed probes mean that clients have no service. Probes alone cannot tell: the prober may be
//! at fault, or a firewall may admit only clients. So the holder decides, which also sees the clients.

use std::time::Duration;

use agent_core::Instant;
use agent_kernel::time_scale::scaled;

/// Time without any client after which the probes are believed.
const SILENCE_MIN: Duration = Duration::from_secs(30);
/// Covers the time from a fault until every peer has reported it: an interval, and three slow rounds.
const DETECTION_MAX: Duration = Duration::from_secs(120);

/// A group of this node that no peer reaches any more.
#[derive(Clone, Copy, Debug)]
pub struct Suspicion {
    pub since: Instant,
    /// Set if several peers have lost it, and not only its replies to pings.
    pub is_corroborated: bool,
}

impl Suspicion {
    /// Without corroboration, the clients must have vanished when the probes began to fail. Otherwise the service
    /// may just be idle. `client_seen` is [`Instant::ZERO`] if there never was one.
    pub fn is_outage(self, client_seen: Instant, now: Instant) -> bool {
        let have_vanished =
            self.since.before(scaled(DETECTION_MAX)) < client_seen && client_seen < self.since;
        now.since(client_seen) >= scaled(SILENCE_MIN) && (self.is_corroborated || have_vanished)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_probes_are_an_outage_only_with_corroboration_and_no_client() {
        let at = |seconds| Instant::ZERO.after(Duration::from_secs(seconds));
        for (is_corroborated, client_seen, is_outage, case) in [
            (true, 0, true, "a new holder has a firewall"),
            (true, 1090, false, "a firewall admits only clients"),
            (true, 1050, true, "the last connection has ended"),
            (false, 970, true, "clients and probes stopped together"),
            (false, 0, false, "the clients use UDP"),
            (false, 500, false, "the service was idle before"),
            (false, 1050, false, "a client got through since"),
        ] {
            let suspicion = Suspicion { since: at(1000), is_corroborated };
            assert_eq!(suspicion.is_outage(at(client_seen), at(1100)), is_outage, "{case}");
        }
    }
}
