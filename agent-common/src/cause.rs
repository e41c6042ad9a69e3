//! Lists the causes of a failover or switchover, which a group's old or new holder sends to its peers.

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
#[repr(u8)]
pub enum Cause {
    /// The node is alive, and has not reported a cause.
    #[default]
    Unknown = 0,
    /// No heartbeats arrive from the node.
    Silent = 1,
    /// The operator ran `xbeat standby` on it.
    Standby = 2,
    /// The operator ran `xbeat takeover` on the other node.
    Takeover = 3,
    /// Its agent was stopped cleanly.
    Stopped = 4,
    /// Its agent crashed or was killed.
    Crashed = 5,
    /// It was rebooted cleanly.
    Rebooted = 6,
    /// It lost power, or was reset.
    Reset = 7,
    /// Its agent was not scheduled, or the whole machine stalled.
    Stalled = 8,
    /// It was alive, but no heartbeats got through.
    Link = 9,
    /// It received the peers' heartbeats, but they did not receive its own.
    OneWayLink = 10,
    /// A network interface had no carrier.
    Interface = 11,
    /// A service, a health check or an address failed.
    Failed = 12,
    /// It was fenced.
    Fenced = 13,
    /// The configuration prefers the other node.
    Failback = 14,
    /// The other node reaches more ping groups.
    Connectivity = 15,
    /// It is no longer eligible for the group.
    Configuration = 16,
    /// Another host uses its node ID.
    Duplicate = 17,
    /// Its synchronous commits waited for a replica that had failed.
    Replica = 18,
}

impl Cause {
    pub const ALL: [Self; 19] = [
        Self::Unknown,
        Self::Silent,
        Self::Standby,
        Self::Takeover,
        Self::Stopped,
        Self::Crashed,
        Self::Rebooted,
        Self::Reset,
        Self::Stalled,
        Self::Link,
        Self::OneWayLink,
        Self::Interface,
        Self::Failed,
        Self::Fenced,
        Self::Failback,
        Self::Connectivity,
        Self::Configuration,
        Self::Duplicate,
        Self::Replica,
    ];

    /// Converts a wire value. One that a later release added becomes `Unknown`.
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
