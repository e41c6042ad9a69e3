//! Defines the reasons shown to the operator: why a group is not served, a lease changed, or a command was
//! refused. Each text is also the documentation of its variant.

use self::Kind::{Cause, Step};

/// Whether a reason can explain an outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Cause,
    /// A step of an election or a switchover, or a reason that says nothing about the nodes that could serve.
    Step,
}

/// Defines an enum from a table. A row has the text, and after `=>` what else follows from the reason.
macro_rules! reasons {
    ($(#[$about:meta])* pub enum $name:ident $(=> $row:ty)? {
        $($(#[$doc:meta])* $reason:ident = $text:literal $(=> $value:expr)?,)+
    }) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name {
            $(#[doc = $text] $(#[$doc])* $reason,)+
        }

        impl $name {
            pub const fn text(self) -> &'static str {
                self.row().0
            }

            const fn row(self) -> (&'static str, $($row)?) {
                match self { $(Self::$reason => ($text, $($value)?),)+ }
            }
        }
    };
}

reasons! {
    /// The reason why this node does not serve a group.
    pub enum Reason => Kind {
        Joining = "this node has just started, and is still waiting for its peers" => Cause,
        Leaving = "this node is being stopped" => Cause,
        NoQuorum = "this node reaches too few voters (no quorum)" => Cause,
        TieBreak = "the tie-break has not decided for this node yet" => Cause,
        SendFailed = "no link can send heartbeats" => Cause,
        HeldElsewhere = "another node holds it, or is taking it over" => Step,
        PinnedElsewhere = "`xbeat takeover` has pinned it to another node" => Step,
        OtherPreferred = "a node that comes first in `prefer` is starting, and takes it" => Step,
        ClaimsUnknown = "another node has not reported yet whether it holds the group" => Cause,
        Failed = "it failed here" => Cause,
        Preempted = "another node took it over later, and keeps it" => Step,
        Failback = "a more preferred node takes it back" => Step,
        Takeover = "`xbeat takeover` moves it to another node" => Step,
        Connectivity = "a node that reaches more ping groups takes it" => Step,
        NoCarrier = "an interface has no carrier here" => Cause,
        NoBgpSession = "no BGP session can announce it here" => Cause,
        NoProbePort = "its probe port cannot be opened here" => Cause,
        Unreachable = "this node is cut off from the clients' network" => Cause,
        Lossy = "this node keeps losing packets on the clients' network" => Cause,
        Duplicate = "another host uses this node's ID" => Cause,
        Superseded = "the cluster knows a later state of this node, as after a clone or a restore" => Cause,
        Campaigning = "this node has requested it, and waits for votes" => Step,
        NotEligible = "this node never serves it: it is not in its `prefer`" => Step,
        /// The hold-off after a start is still running.
        HeldOff = "this node has just started, and must wait a moment before it may vote" => Cause,
        VoteElsewhere = "this node votes for another one" => Step,
        /// The group's exclusive services could not start anyway until that node is fenced.
        HolderInGrace = "its holder is unreachable, and has a grace period to come back" => Cause,
        /// This node waits for late acknowledgements, then releases the group.
        LeaseLost = "this node has lost the lease, and is releasing the group" => Step,
        Reserved = "reserved for its last holder" => Cause,
        Standby = "on standby: served here only if no other node can" => Step,
        Maintenance = "decisions are suspended for maintenance" => Cause,
        /// The delay lets a better candidate campaign first.
        Waiting = "this node is about to request it" => Step,
        Unhealthy = "its services or a health check fail here" => Cause,
        NotCleanlyStopped = "its services may still run here, and are stopped first" => Cause,
        /// Exclusive services must not start without a working watchdog.
        NoWatchdog = "the watchdog of this node does not work: see the log" => Cause,
        /// This node holds the lease, but its exclusive services wait until they are known to run nowhere
        /// else.
        MightRunElsewhere = "its services may still run on another node" => Cause,
        /// Also used if too few peers know the latest membership.
        MembershipChanging = "this node is not a voter, or the set of voters is changing" => Cause,
        MembershipUnknown = "this node does not know the voters yet: too few nodes are reachable" => Cause,
    }
}

impl Reason {
    /// Returns whether this can be the cause of an outage.
    pub const fn is_cause(self) -> bool {
        matches!(self.row(), (_, Cause))
    }
}

reasons! {
    /// The reason why a lease was acquired or lost.
    pub enum LeaseReason => (Kind, Reason) {
        Majority = "a majority votes for this node" => (Step, Reason::LeaseLost),
        TieBreak = "the other node is unreachable, and the tie-break lets this one take over" => (Step, Reason::LeaseLost),
        Resumed = "it was kept over a restart of the agent" => (Step, Reason::LeaseLost),
        Expired = "too few nodes have confirmed it in time" => (Cause, Reason::LeaseLost),
        Takeover = "`xbeat takeover` moves it to another node" => (Step, Reason::Takeover),
        Failback = "failback to a more preferred node" => (Step, Reason::Failback),
        Connectivity = "switchover to a node that reaches more ping groups" => (Step, Reason::Connectivity),
        NoCarrier = "an interface has no carrier here, and another node is ready" => (Cause, Reason::NoCarrier),
        NoBgpSession = "no BGP session can announce it here, and another node is ready" => (Cause, Reason::NoBgpSession),
        NoProbePort = "its probe port cannot be opened here, and another node is ready" => (Cause, Reason::NoProbePort),
        Unreachable = "this node is cut off from the clients' network, and another node is not" => (Cause, Reason::Unreachable),
        Lossy = "this node keeps losing packets on the clients' network, and another node does not" => (Cause, Reason::Lossy),
        Duplicate = "another host uses this node's ID, and another node is ready" => (Cause, Reason::Duplicate),
        Superseded = "the cluster knows a later state of this node, as after a clone or a restore" => (Cause, Reason::Superseded),
        Standby = "`xbeat standby` moves it to another node" => (Step, Reason::Standby),
        Leaving = "this node is being stopped" => (Step, Reason::Leaving),
        Failed = "a virtual IP could not be added here" => (Cause, Reason::Failed),
        Unhealthy = "its services or a health check fail here" => (Cause, Reason::Unhealthy),
        Preempted = "another node took it over later, and keeps it" => (Cause, Reason::Preempted),
        PingLost = "the ping group stopped answering" => (Cause, Reason::LeaseLost),
        FencingFailed = "another node may still run its services, and cannot be fenced from here" => (Cause, Reason::Waiting),
        SendFailed = "no link can send heartbeats, so the other node may take over" => (Cause, Reason::LeaseLost),
        NotStopped = "its services did not stop for a switchover, so it stays here" => (Step, Reason::LeaseLost),
        NotEligible = "this node may not serve it any more: it is not in its `prefer`, or has no vote" => (Step, Reason::MembershipChanging),
    }
}

impl LeaseReason {
    /// Returns whether a lease that ended for this reason was lost rather than released.
    pub const fn is_unplanned(self) -> bool {
        matches!(self.row(), (_, (Cause, _)))
    }
}

/// Converts the reason for losing a lease into the reason for not serving the group.
impl From<LeaseReason> for Reason {
    fn from(lost: LeaseReason) -> Self {
        let (_, (_, reason)) = lost.row();
        reason
    }
}

reasons! {
    /// The reason why an operator command was refused.
    pub enum Refusal {
        NoSuchGroup = "there is no such group",
        NotEligible = "this node may not serve the group: it is not in its `prefer`",
        NoTarget = "no other eligible node is ready to take it, so it stays here. `xbeat status` shows why. If a node is only on standby, run `xbeat standby --off` there first",
        NoQuorum = "this node reaches too few voters (no quorum), so no group can move",
        Joining = "this node has only just started, and is still waiting for its peers",
        Leaving = "this node is being stopped",
        Maintenance = "maintenance is on: decisions are suspended",
        NotAwaited = "no group on this node is waiting for that confirmation: run the command on the group's holder, SERVED BY in `xbeat status`",
        Reachable = "it still sends heartbeats, so it is not off",
        NewestData = "the group stays where it is, because only one node has its newest data: `xbeat status` names it",
        Duplicate = "another host uses this node's ID: power that host off first",
        NotHeld = "this node does not hold the group",
        NotReserved = "decisions are suspended, but too few nodes have written that to disk: `xbeat status` on each shows why. Do not stop an agent, or its services stop",
        Reserved = "maintenance is off, but the holder of a group is unreachable: start its agent, or power it off and run `xbeat maintenance off --without NODE`",
        Superseded = "a later command for the same group has superseded it",
        Busy = "too many commands are under way: try again",
        Failed = "an interface, a virtual IP, a service or a check is failing: `xbeat status` shows why. Fix the cause, then run `xbeat cleanup GROUP`",
        TimedOut = "the command timed out and was cancelled: `xbeat status` shows why",
        NotStopped = "its services did not stop, so it keeps running here. Fix the cause, then try again",
        NotStoppedOnHolder = "its services do not stop on its holder, so it stays there: `xbeat status` there shows why. Fix the cause, run `xbeat cleanup GROUP` there, then try again",
        NoRebootLock = "this node does not have the reboot lock: `xbeat status` names the node that holds it",
        FailedThere = "the group did not start on that node: `xbeat status` shows why, and where it is now. Fix the cause, then run `xbeat cleanup GROUP` there",
        CameBack = "no other node could start it, so it is back here: `xbeat status` on the others shows why. Fix the cause, then run `xbeat cleanup GROUP` there",
    }
}
