//! Defines the interface between a group's lease and its resources: commands in one direction, status in the
//! other. `groups` passes both, so neither side depends on the other.

use agent_common::{Fault, GatewayReach, Health, Inquiry, NodeSet};

use super::reason::LeaseReason;
use super::services::{FailedChecks, LocalServicesState, UnsettledChecks};
use super::time::Instant;

/// A command from the lease to the group's resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResourceCommand {
    /// Start them, and keep them running.
    Serve,
    /// Leave them as they are.
    Keep,
    Stop,
    /// Stop them immediately, without a clean shutdown.
    Kill,
}

/// The phase of a group's resources on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GroupPhase {
    /// No resource is active.
    Stopped,
    Starting,
    /// All VIPs are held.
    Serving,
    Stopping,
    /// The group is being stopped because a VIP could not be added.
    Failing,
    /// No resource is active, and a backoff delays the next start.
    Failed,
}

impl GroupPhase {
    /// Returns whether no resource of the group is active here.
    pub(crate) const fn is_inactive(self) -> bool {
        match self {
            Self::Stopped | Self::Failed => true,
            Self::Starting | Self::Serving | Self::Stopping | Self::Failing => false,
        }
    }

    /// Returns whether the group has recently failed here.
    pub(crate) const fn has_failed(self) -> bool {
        match self {
            Self::Failing | Self::Failed => true,
            Self::Stopped | Self::Starting | Self::Serving | Self::Stopping => false,
        }
    }
}

/// The state of what clients need to reach a group's VIPs on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    Open,
    /// Something is missing. This node reports that to its peers, and keeps serving until this time.
    Missing {
        until: Instant,
    },
    /// It has been missing for too long. The group switches over if another eligible node has it.
    Lost,
}

/// The first thing that clients lack on their way to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lack {
    Carrier,
    BgpSession,
    ProbePort,
}

impl From<Lack> for LeaseReason {
    fn from(lack: Lack) -> Self {
        match lack {
            Lack::Carrier => Self::NoCarrier,
            Lack::BgpSession => Self::NoBgpSession,
            Lack::ProbePort => Self::NoProbePort,
        }
    }
}

/// The evidence of heartbeats and gateway probes on the interfaces through which a group's clients reach this node.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Reachability {
    /// The time of the last contact, if one of them is cut off.
    pub(crate) cut_off_since: Option<Instant>,
    /// True if all of them are.
    pub(crate) is_unreachable: bool,
    pub(crate) lossy_since: Option<Instant>,
    /// True if there is evidence of a fault, even if it has not lasted yet.
    pub(crate) is_suspect: bool,
    /// The eligible nodes that are still connected where this one is cut off.
    pub(crate) connected: NodeSet,
    pub(crate) gateway: GatewayReach,
    pub(crate) inquiry: Inquiry,
    /// True if this process has just started, and does not know yet whether they work.
    pub(crate) is_unsettled: bool,
    /// True if one of them has carried no heartbeats for a deadtime, neither for this node nor between others.
    pub(crate) is_shared: bool,
    /// True if one of them has carried nothing for a while, even if no other node is better off.
    pub(crate) is_silent: bool,
}

/// The share of a group's VIPs that can be added here, as far as is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Addable {
    All,
    /// This node would serve the group without the others.
    Some,
    None,
}

/// The status of a group's resources on this node, which is an input to the lease.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalStatus {
    pub(crate) phase: GroupPhase,
    pub(crate) access: Access,
    /// The cause, unless the access is open.
    pub(crate) lack: Option<Lack>,
    pub(crate) reachability: Reachability,
    pub(crate) addable: Addable,
    /// True if the last start failed.
    pub(crate) start_failed: bool,
    pub(crate) services: LocalServicesState,
    /// True if the services were commanded to run, but the executor has given up starting them.
    pub(crate) services_failed: bool,
    /// True if waiting for the services to stop is pointless: the stop failed, or the executor does not
    /// respond.
    pub(crate) is_stuck: bool,
    /// True if a service cannot be stopped.
    pub(crate) stop_failed: bool,
    /// True if the services would be cleanly stopped, except that their resources are in use outside xbeat.
    pub(crate) is_used_externally: bool,
    /// True if the services failed here too often, or a health check fails.
    pub(crate) is_unhealthy: bool,
    /// True if the only reason for `is_unhealthy` is that the services failed here in an earlier tenure.
    pub(crate) has_only_failed_before: bool,
    /// The failing checks, if they are the only reason for `is_unhealthy`.
    pub(crate) failed_checks: Option<FailedChecks>,
    pub(crate) unsettled_checks: UnsettledChecks,
    /// True if another host may use this node's ID.
    pub(crate) is_contested: bool,
    /// The time until which the required health checks allow this node to serve.
    pub(crate) healthy_until: Instant,
    /// The version of the services' sync set, 0 if all nodes are in sync, or `None` if it has not been
    /// reported.
    pub(crate) sync_set_version: Option<u32>,
    /// True if the services are up, and must prepare before a switchover.
    pub(crate) must_prepare: bool,
}

impl LocalStatus {
    /// Returns this node's health, apart from an operator's standby and a probation.
    pub(crate) fn health(&self) -> Health {
        let services_fail = self.is_unhealthy && self.failed_checks.is_none();
        let network = self.reachability;
        let vips_fail = self.phase.has_failed() || self.addable == Addable::None;
        Health::from_failed_weight(self.failed_checks.map_or(0, |checks| checks.weight))
            .with(
                Fault::Down,
                services_fail || vips_fail || self.access != Access::Open,
            )
            .with(Fault::Unreachable, network.is_unreachable)
            .with(
                Fault::PartlyUnreachable,
                network.cut_off_since.is_some() && !network.is_unreachable,
            )
            .with(Fault::Lossy, network.lossy_since.is_some())
            .with(Fault::MissingVip, self.addable == Addable::Some)
            .with(Fault::Standby, self.is_contested || self.stop_failed)
    }

    /// Returns whether this node's health may be about to change.
    pub(crate) const fn is_unsettled(&self) -> bool {
        !self.unsettled_checks.is_none() || self.reachability.is_unsettled
    }

    /// Returns whether a service fails, or a check that is not minor.
    pub(crate) fn has_major_failure(&self) -> bool {
        self.is_unhealthy && !self.failed_checks.is_some_and(|checks| checks.are_minor)
    }

    pub(crate) fn can_serve(&self) -> bool {
        self.access != Access::Lost && !self.has_major_failure() && self.addable != Addable::None
    }

    /// Returns whether a VIP, a service or a health check of the group fails here, or clients cannot reach it.
    pub(crate) fn is_failing(&self) -> bool {
        self.phase.has_failed() || !self.can_serve() || self.reachability.is_unreachable
    }

    /// Returns the status without the services' earlier failures.
    pub(crate) const fn without_past(mut self) -> Self {
        self.is_unhealthy &= !self.has_only_failed_before;
        self
    }

    /// Returns whether this node should serve the group only if no healthier one can.
    pub(crate) fn is_last_resort(&self) -> bool {
        !self.health().is_good()
    }
}
