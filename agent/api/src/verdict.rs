//! Defines whether the clients of a group are served. `status`, `--check`, `top`, the web page, the metrics and
//! the notifications all ask [`Status::serves`], which reads the answer from the group's problems.

use std::collections::BTreeSet;
use std::time::Duration;

use agent_common::{Fault, Progress};
use agent_core::PeerState::{Late, Up};

use crate::problem::{Code, Details, Impact, Problem, Severity};
use crate::problem_status::ProblemStatus;
use crate::states::Word::{Known, Other};
use crate::status::{GroupStatus, Status};

/// Maximum number of groups that are named. More are only counted.
const NAMED_MAX: usize = 3;
/// Downtime that a switchover may cause before it triggers a notification.
const SWITCHOVER_GRACE: Duration = Duration::from_secs(300);
/// The same limit for a service restart on the same node.
const RESTART_GRACE: Duration = Duration::from_secs(30);
/// The problems with which clients may not reach a group that its holder serves.
const UNREACHABLE: [Code; 3] = [Code::DuplicateAddress, Code::VipUnreachable, Code::PortUnreachable];
/// The problems of an interface that carries no traffic.
const OFFLINE: [Code; 3] = [Code::InterfaceMissing, Code::InterfaceDown, Code::InterfaceNoCarrier];

/// Whether clients of a group are served, as far as a node knows. The order is from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Served {
    Yes,
    /// The holder runs the group, but a probe or an interface suggests that clients do not reach it.
    MaybeUnreachable,
    /// The holder runs the group, but nothing checks its services.
    Unchecked,
    /// Another node may serve it, but is unreachable from this one.
    Unknown,
    /// The holder serves some of the virtual IPs, and the others are down.
    Partly,
    /// The holder's database accepts no writes.
    Unwritable,
    No,
}

impl Served {
    /// Returns whether all clients are known to have no service.
    pub const fn is_outage(self) -> bool {
        matches!(self, Self::Unwritable | Self::No)
    }
}

impl GroupStatus {
    /// Returns whether a holder reports that it runs the group. Its clients may still have no service: see
    /// [`Status::serves`].
    pub fn is_running(&self) -> bool {
        self.holder.is_some() && self.progress == Some(Known(Progress::Serving))
    }

    /// Returns whether a node's health has this fault, or had it before its probation.
    pub fn has_fault(&self, node: &str, fault: Fault) -> bool {
        self.health.iter().any(|health| health.node == node && health.faults.contains(&Known(fault)))
    }

    /// Returns how long the group may be starting or stopping before that triggers a notification. A failover
    /// always triggers one.
    fn grace_period(&self) -> Duration {
        let is_recent = self.last_transition_time.is_some_and(|ago| ago < SWITCHOVER_GRACE);
        match self.last_transition.as_ref().filter(|_| is_recent) {
            Some(last) if last.is_failure() => Duration::ZERO,
            Some(_) => SWITCHOVER_GRACE,
            None => RESTART_GRACE,
        }
    }
}

impl ProblemStatus {
    /// Returns what this problem means for the clients of `group`, if anything.
    fn effect_on(&self, group: &GroupStatus) -> Option<Served> {
        let is_any = |codes: &[Code]| codes.iter().any(|code| self.is(*code));
        let is_on_holder = self.subject.node == group.holder;
        if self.subject.group.as_ref() != Some(&group.name) {
            // Without a virtual IP, it is unknown through which interface the load balancer connects.
            let uses_any_interface = group.probe_port.is_some() && group.addresses.is_empty();
            return (uses_any_interface && is_on_holder && is_any(&OFFLINE))
                .then_some(Served::MaybeUnreachable);
        }
        if self.is(Code::VipOffline) {
            Some(Served::Partly)
        } else if self.entry()?.impact == Some(Impact::Service) {
            Some(if self.severity() == Severity::Critical { Served::No } else { Served::Unknown })
        } else if self.is(Code::DatabaseUnwritable) && is_on_holder {
            Some(Served::Unwritable)
        } else if self.is(Code::GroupUnchecked) {
            Some(Served::Unchecked)
        } else {
            is_any(&UNREACHABLE).then_some(Served::MaybeUnreachable)
        }
    }
}

impl Status {
    /// Returns whether the clients of a group are served: the worst effect of any problem. Call it once the
    /// problems are listed.
    pub fn serves(&self, group: &GroupStatus) -> Served {
        let at_best = if group.is_running() { Served::Yes } else { Served::Unknown };
        self.problem_details.iter().filter_map(|problem| problem.effect_on(group)).fold(at_best, Served::max)
    }

    /// Returns the nodes that report a failed probe of a group on its current holder.
    pub fn failed_probers(&self, group: &GroupStatus) -> BTreeSet<&String> {
        let failed = self.problem_details.iter().filter(|problem| {
            let is_on_holder =
                problem.subject.group.as_ref() == Some(&group.name) && problem.subject.node == group.holder;
            is_on_holder && (problem.is(Code::VipUnreachable) || problem.is(Code::PortUnreachable))
        });
        failed.flat_map(|problem| &problem.reporters).collect()
    }

    /// Returns the problem of a group that no holder runs. `is_isolated` is set if this node can use none of its
    /// links, so that a silent peer is probably up.
    pub fn not_running(&self, group: &GroupStatus, is_isolated: bool) -> Option<Problem> {
        let Some(holder) = &group.holder else { return Some(self.without_holder(group, is_isolated).into()) };
        let progress = group.progress.as_ref()?;
        let state = progress.to_string();
        let details = match (progress, group.progress_time.filter(|lasted| *lasted < group.grace_period())) {
            (Known(Progress::Serving), _) => return None,
            _ if is_isolated && !group.may_also_serve.is_empty() => {
                return Some(Details::GroupUnknown {}.into());
            }
            (Known(Progress::Failed), _) => Details::GroupFailed {},
            (Known(Progress::Stuck), _) => Details::GroupStuck {},
            (Known(Progress::Starting | Progress::Stopping | Progress::Waiting), Some(lasted_ms)) => {
                Details::GroupInTransition { state, lasted_ms }
            }
            (Known(Progress::Starting | Progress::Stopping | Progress::Waiting) | Other(_), _) => {
                Details::GroupStalled { state, lasted_ms: group.progress_time }
            }
        };
        let problem = details.on(holder);
        Some(match group.may_run.first() {
            Some(previous_holder) => problem.blame(previous_holder),
            None => problem,
        })
    }

    fn without_holder(&self, group: &GroupStatus, is_isolated: bool) -> Details {
        // In maintenance mode, the holder's agent may be stopped while its services keep running.
        let is_reserved_elsewhere = group.reserved_for.as_ref().is_some_and(|node| !self.is_node_up(node));
        let down: Vec<String> =
            group.eligible.iter().filter(|node| !self.is_node_up(node)).cloned().collect();
        // A tie-break may give quorum even to an isolated node. Its peer is then down only if it said so, or was fenced.
        let mut silent = down.iter().filter_map(|node| self.find_node(node));
        let may_be_up = is_isolated && silent.any(|node| !node.stopped && node.fence.is_none());
        let is_cut_off = !self.quorum || may_be_up || group.has_hidden_candidate;
        if is_cut_off || self.maintenance && is_reserved_elsewhere {
            return Details::GroupUnknown {};
        }
        let is_cause = matches!(group.reason_code, Some(Known(reason)) if reason.is_cause());
        Details::GroupUnserved { reason: group.reason.clone().filter(|_| is_cause), down }
    }

    /// Returns whether a node's agent is up, in this node's view. That is always true for this node itself.
    pub fn is_node_up(&self, name: &str) -> bool {
        name == self.node || self.find_node(name).is_some_and(|node| matches!(node.state, Known(Up | Late)))
    }

    /// Returns a problem through which a takeover by this node would cut off clients that are served now.
    /// `None` stands for all groups.
    pub fn takeover_blocker(&self, wanted: Option<&str>) -> Option<&ProblemStatus> {
        let groups = self.groups.iter().filter(|group| wanted.is_none_or(|name| name == group.name));
        groups.filter(|group| self.serves(group) <= Served::MaybeUnreachable).find_map(|group| {
            self.problem_details.iter().find(|problem| {
                (problem.is(Code::VipNotRoutable) || problem.is(Code::ProbePortUnavailable))
                    && problem.subject.node.as_ref() == Some(&self.node)
                    && problem.subject.group.as_ref() == Some(&group.name)
            })
        })
    }

    /// Returns the state of the worst group.
    pub fn serves_all(&self) -> Served {
        self.groups.iter().map(|group| self.serves(group)).max().unwrap_or(Served::Yes)
    }

    /// Returns the names of the groups whose state matches `is_wanted`.
    pub fn groups_where(&self, is_wanted: impl Fn(Served) -> bool) -> Vec<&str> {
        let groups = self.groups.iter().filter(|group| is_wanted(self.serves(group)));
        groups.map(|group| group.name.as_str()).collect()
    }

    /// Returns the headline: whether clients are served, how many problems there are, and whether a gate is missing.
    pub fn verdict(&self) -> String {
        let gateless = self.problem_details.iter().filter(|problem| problem.is(Code::GateUnavailable));
        let nodes = Vec::from_iter(gateless.filter_map(|problem| problem.subject.node.as_deref()));
        if nodes.is_empty() {
            return self.service_verdict();
        }
        let service = self.service_verdict().replace("all is well", "clients are served");
        format!("{service}, NO GATE on {}", nodes.join(" and "))
    }

    fn service_verdict(&self) -> String {
        let worst = self.serves_all();
        let problems = match self.problems.len() {
            0 if worst == Served::Yes && self.has_problem(Code::ReportPending, None) => {
                return "clients are served, waiting for the other nodes' reports".to_owned();
            }
            0 if worst == Served::Yes => return "all is well".to_owned(),
            1 => "1 problem".to_owned(),
            count => format!("{count} problems"),
        };
        let groups = self.groups_phrase(worst);
        let may_be_split_brain = self.groups.iter().any(|group| !group.may_also_serve.is_empty());
        match worst {
            Served::No => format!("{groups} NOT SERVED, {problems}"),
            Served::Unwritable => format!("{groups} NOT WRITABLE, {problems}"),
            Served::Partly => format!("{groups} only PARTLY SERVED, {problems}"),
            Served::Unknown | Served::Unchecked => format!("unknown whether {groups} served, {problems}"),
            Served::MaybeUnreachable => {
                format!("{groups} served, but may be unreachable for clients, {problems}")
            }
            Served::Yes if may_be_split_brain => {
                format!("clients are served, possibly by two nodes at once, {problems}")
            }
            Served::Yes if self.groups.is_empty() => problems,
            Served::Yes => format!("clients are served, {problems}"),
        }
    }

    /// Names the groups in this state, followed by "is" or "are".
    fn groups_phrase(&self, state: Served) -> String {
        match self.groups_where(|served| served == state).as_slice() {
            [name] => format!("{name} is"),
            [names @ .., last] if names.len() < NAMED_MAX => format!("{} and {last} are", names.join(", ")),
            names => format!("{} of {} groups are", names.len(), self.groups.len()),
        }
    }
}
