//! Encodes and decodes a node's intent for a group, such as a switchover request, as three flag bits of its
//! claim.

use agent_common::Claim;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Intent {
    /// The node does not hold the group, and would serve it.
    Ready,
    /// The node does not hold the group, and would serve it only if no other can: it is on standby, the group
    /// has recently failed there, or an interface has no carrier.
    LastResort,
    /// The node requests a switchover to itself.
    Requests,
    /// The node requests a switchover to itself, because of `xbeat takeover`.
    RequestsTakeover,
    Holds,
    /// The node holds the group, which `xbeat takeover` has pinned there.
    HoldsPinned,
    /// The node holds the group but is on standby, and yields it to any node that is ready.
    Yields,
    /// The node holds the group but cannot serve it, so even a node on standby is better.
    CannotServe,
}

impl Intent {
    pub(crate) const fn from_claim(claim: &Claim) -> Self {
        let held = claim.flags & Claim::HELD != 0;
        let want = claim.flags & Claim::WANT != 0;
        let by_operator = claim.flags & Claim::MANUAL != 0;
        match (held, want, by_operator) {
            (false, false, false) => Self::Ready,
            (false, false, true) => Self::LastResort,
            (false, true, false) => Self::Requests,
            (false, true, true) => Self::RequestsTakeover,
            (true, false, false) => Self::Holds,
            (true, false, true) => Self::HoldsPinned,
            (true, true, false) => Self::Yields,
            (true, true, true) => Self::CannotServe,
        }
    }

    /// Returns the claim flags that encode this intent.
    pub(crate) const fn flags(self) -> u8 {
        match self {
            Self::Ready => 0,
            Self::LastResort => Claim::MANUAL,
            Self::Requests => Claim::WANT,
            Self::RequestsTakeover => Claim::WANT | Claim::MANUAL,
            Self::Holds => Claim::HELD,
            Self::HoldsPinned => Claim::HELD | Claim::MANUAL,
            Self::Yields => Claim::HELD | Claim::WANT,
            Self::CannotServe => Claim::HELD | Claim::WANT | Claim::MANUAL,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Intent;
    use agent_common::Claim;

    #[test]
    fn every_flag_combination_round_trips() {
        for bits in 0..8 {
            let claim = Claim {
                flags: bits | Claim::MIGHT_RUN | Claim::RESERVED,
                ..Claim::NONE
            };
            let intent = Intent::from_claim(&claim);
            assert_eq!(intent.flags(), bits, "{intent:?}");
            let is_last = matches!(intent, Intent::LastResort | Intent::Yields | Intent::CannotServe);
            let wants = matches!(intent, Intent::Requests | Intent::RequestsTakeover);
            assert_eq!(
                (claim.is_last_resort(), claim.is_wanted()),
                (is_last, wants),
                "{intent:?}"
            );
            assert_eq!(claim.requests_takeover(), intent == Intent::RequestsTakeover);
            assert_eq!(claim.is_pinned(), intent == Intent::HoldsPinned);
            assert_eq!(claim.cannot_serve(), intent == Intent::CannotServe);
        }
    }
}
