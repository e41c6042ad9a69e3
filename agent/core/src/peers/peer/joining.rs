//! Limits the wait for a peer that is still joining to one deadtime, once per incarnation.

use crate::base::Instant;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum JoinWait {
    /// The peer has not advertised that it is joining, or has finished.
    #[default]
    Open,
    /// The peer is joining, and is waited for until this time.
    Until(Instant),
    /// The wait has timed out.
    Over,
}

impl JoinWait {
    /// Starts a wait that ends at `latest`. A running wait is never extended.
    pub(super) fn joins(self, latest: Instant) -> Self {
        match self {
            Self::Open => Self::Until(latest),
            Self::Until(until) => Self::Until(until.min(latest)),
            Self::Over => Self::Over,
        }
    }

    pub(super) const fn joined(self) -> Self {
        match self {
            Self::Open | Self::Until(_) => Self::Open,
            Self::Over => Self::Over,
        }
    }

    pub(super) const fn ends_at(self) -> Instant {
        match self {
            Self::Until(until) => until,
            Self::Open | Self::Over => Instant::NEVER,
        }
    }
}
