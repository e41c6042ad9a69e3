//! Lists the causes of a failover or switchover, which a group's old or new holder sends to its peers.

crate::word_enums! {
    #[derive(PartialOrd, Ord, Default)]
    #[repr(u8)]
    pub enum Cause {
        /// The node is alive, and has not reported a cause.
        #[default]
        Unknown = 0 => "unknown",
        /// No heartbeats arrive from the node.
        Silent = 1 => "silent",
        /// The operator ran `xbeat standby` on it.
        Standby = 2 => "standby",
        /// The operator ran `xbeat takeover` on the other node.
        Takeover = 3 => "takeover",
        /// Its agent was stopped cleanly.
        Stopped = 4 => "stopped",
        /// Its agent crashed or was killed.
        Crashed = 5 => "crashed",
        /// It was rebooted cleanly.
        Rebooted = 6 => "rebooted",
        /// It lost power, or was reset.
        Reset = 7 => "reset",
        /// Its agent was not scheduled, or the whole machine stalled.
        Stalled = 8 => "stalled",
        /// It was alive, but no heartbeats got through.
        Link = 9 => "link",
        /// It received the peers' heartbeats, but they did not receive its own.
        OneWayLink = 10 => "unheard",
        /// A network interface had no carrier.
        Interface = 11 => "interface",
        /// A service, a health check or an address failed.
        Failed = 12 => "failed",
        /// It was fenced.
        Fenced = 13 => "off",
        /// The configuration prefers the other node.
        Failback = 14 => "failback",
        /// The other node reaches more ping groups.
        Connectivity = 15 => "connectivity",
        /// It is no longer eligible for the group.
        Configuration = 16 => "configuration",
        /// Another host uses its node ID.
        Duplicate = 17 => "duplicate",
        /// Its synchronous commits waited for a replica that had failed.
        Replica = 18 => "replica",
    }
}

impl Cause {
    pub fn from_raw(raw: u8) -> Self {
        Self::ALL.get(usize::from(raw)).copied().unwrap_or_default()
    }

    /// Returns whether this cause is unplanned.
    pub const fn is_failure(self) -> bool {
        match self {
            Self::Silent
            | Self::Crashed
            | Self::Reset
            | Self::Stalled
            | Self::Link
            | Self::OneWayLink
            | Self::Interface
            | Self::Failed
            | Self::Fenced
            | Self::Duplicate
            | Self::Replica
            | Self::Connectivity => true,
            Self::Unknown
            | Self::Standby
            | Self::Takeover
            | Self::Stopped
            | Self::Rebooted
            | Self::Failback
            | Self::Configuration => false,
        }
    }
}
