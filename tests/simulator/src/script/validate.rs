//! Rejects the scripts that the simulator cannot run, or whose faults are outside what xbeat promises to survive.
//! Shrinking would otherwise turn a real violation into a meaningless one.

use std::time::Duration;

use agent_core::config::{Policy, TieBreak};

use super::fault::{Counter, Fault};
use super::field::{ALL, FOREVER, Field, GATEWAY, HOLDER};
use crate::packet::{GROUPS, LINKS, NODES};
use crate::plan::{Host, Plan, SWITCHES, ScenarioKind, nanos};

/// The clock error that a lease's margin covers, and the fastest slew of Linux.
const DRIFT_MAX_PPM: u64 = 1000;
const SLEW_MAX_PPM: u64 = 100_000;

/// Returns the first of the requirements that is not met.
fn first_unmet<const N: usize>(requirements: [(bool, &'static str); N]) -> Option<&'static str> {
    requirements.into_iter().find(|(is_met, _)| !is_met).map(|(_, text)| text)
}

impl Plan {
    pub(super) fn unmet_requirement(&self) -> Option<&'static str> {
        let is_in_range = (1..=NODES).contains(&usize::from(self.nodes)) && self.joined <= 1;
        first_unmet([(is_in_range, "a cluster has 1 to 8 `nodes`, and at most 1 `joined`")])
            .or_else(|| self.unmet_by_cluster())
            .or_else(|| self.unmet_by_timing())
            .or_else(|| self.unmet_by_groups())
    }

    fn unmet_by_cluster(&self) -> Option<&'static str> {
        let is_growth = self.kind == ScenarioKind::Growth;
        let has_clients = self.kind == ScenarioKind::Clients;
        let is_pair = self.policy != Policy::Majority;
        let has_spare = self.kind.changes_voters() || self.kind.is_single_fault();
        first_unmet([
            (usize::from(self.total()) < NODES + usize::from(!has_spare), "there are at most 8 machines"),
            ((1..=LINKS).contains(&usize::from(self.links)), "there are 1 to 3 `links`"),
            (
                self.slow_link_factor == 1 || self.slow_link_factor > 1 && self.links > 1,
                "a `slow-link` needs a second link",
            ),
            (self.witnesses & 1 == 0, "node 0 cannot be among the `witnesses`"),
            (
                (self.witnesses | self.without_grace) >> self.total() == 0,
                "the header names a node that the cluster lacks",
            ),
            (
                self.hosts.iter().skip(self.total().into()).all(|host| *host == Host::default()),
                "a `host` line is for a node that the cluster lacks",
            ),
            (!is_growth || is_pair && self.nodes == 3, "`scenario=growth` needs 3 nodes and a tie-break"),
            (
                is_growth || !is_pair || self.nodes == 2 && self.witnesses == 0,
                "a tie-break needs 2 nodes and no witness",
            ),
            (self.joined == 0 || !has_spare, "this scenario has no `joined` node"),
            (self.knows_voters || self.kind.changes_voters(), "`knows-voters=no` needs changing voters"),
            (!self.kind.is_single_fault() || self.nodes >= 3 || has_clients, "this scenario needs 3 nodes"),
            (self.hosts.iter().all(|host| host.switch < SWITCHES), "a `switch` is from 0 to 2"),
            (
                !has_clients || self.groups == 1 && !self.has_services && self.has_client_link,
                "`scenario=clients` has one group with a `client-link`, which is not `exclusive`",
            ),
            (
                self.checks == 0 || self.checks <= 2 && has_clients && !self.has_managed_services,
                "up to 2 `checks` need `scenario=clients`, and exclude `managed`",
            ),
            (!self.has_reports || self.kind == ScenarioKind::Storm, "`reports` need `scenario=storm`"),
            (self.kind != ScenarioKind::Reach || self.pings != 0, "`scenario=reach` needs `pings`"),
            (
                self.hosts.iter().all(|host| host.ppm.unsigned_abs() <= DRIFT_MAX_PPM),
                "a clock drifts by at most 1000 ppm",
            ),
        ])
    }

    fn unmet_by_timing(&self) -> Option<&'static str> {
        let timing = &self.timing;
        let keepalives_min = if self.kind.is_single_fault() { 4.5 } else { 2.5 };
        let is_in_range = (Duration::from_millis(1)..=Duration::from_secs(10)).contains(&timing.keepalive);
        let is_whole = [timing.keepalive, timing.deadtime, timing.initdead]
            .iter()
            .all(|span| nanos(*span).is_multiple_of(1000) || nanos(*span) >= FOREVER);
        first_unmet([
            (
                self.first_initdead.is_zero()
                    || self.kind == ScenarioKind::Storm
                        && (timing.deadtime..timing.initdead).contains(&self.first_initdead),
                "`first-initdead` is for storms, from `deadtime` to below `initdead`",
            ),
            (
                timing.max_deadtime.is_zero()
                    || (timing.deadtime..=timing.initdead).contains(&timing.max_deadtime),
                "`max-deadtime` is from `deadtime` to `initdead`",
            ),
            (is_in_range && is_whole, "`keepalive` is from 1ms to 10s, and all timing in whole microseconds"),
            (
                timing.deadtime >= timing.keepalive.mul_f64(keepalives_min),
                "`deadtime` needs 2.5 keepalives, and 4.5 in a scenario with one kind of fault",
            ),
            (
                timing.initdead >= timing.deadtime && nanos(timing.initdead) < FOREVER,
                "`initdead` is from `deadtime` to an hour",
            ),
            (
                self.kind != ScenarioKind::Restarts || timing.initdead / 8 >= timing.deadtime,
                "restarts need an `initdead` of 8 deadtimes",
            ),
        ])
    }

    fn unmet_by_groups(&self) -> Option<&'static str> {
        let is_majority = self.policy == Policy::Majority;
        let replicas = (0..self.nodes).filter(|node| self.witnesses >> node & 1 == 0).count();
        let may_replicate = is_majority && self.nodes > 2 && replicas > 1 && self.kind == ScenarioKind::Storm;
        let is_plain = !self.has_services && !self.has_rollbacks && self.joined == 0;
        let outlasts_stall = !self.has_watchdogs || self.watchdog_deadtimes >= 8 && self.stop_deadtimes >= 12;
        first_unmet([
            ((1..=GROUPS).contains(&usize::from(self.groups)), "there are 1 to 8 groups"),
            (
                self.stop_deadtimes >= 4 && self.watchdog_deadtimes >= 3,
                "a stop needs 4 deadtimes, and a watchdog 3",
            ),
            (
                !self.has_watchdogs || self.has_services && is_majority,
                "`watchdogs` need `exclusive` and a majority",
            ),
            (
                self.has_fences || self.policy != Policy::TwoNode(TieBreak::Fence),
                "`quorum=fence` needs `fences`",
            ),
            (
                !self.has_databases || may_replicate,
                "`databases` need `scenario=storm`, a majority of 3 nodes, and 2 replicas",
            ),
            (!self.has_databases || is_plain, "`databases` exclude `exclusive`, `rollbacks` and `joined`"),
            (self.drain.is_zero() || !self.has_services && !self.has_databases, "only virtual IPs `drain`"),
            (
                self.kind != ScenarioKind::Stalls || self.has_services && outlasts_stall,
                "`scenario=stalls` needs `exclusive`; with `watchdogs`, also `watchdog-deadtimes=8 stop-deadtimes=12`",
            ),
        ])
    }
}

impl Fault {
    pub(super) fn unmet_requirement(&self, plan: &Plan) -> Option<&'static str> {
        first_unmet([(
            self.names_only_what_exists(plan),
            "it names a node, a link or a group that the cluster lacks; numbers begin at 0",
        )])
        .or_else(|| self.lacking_feature(plan))
    }

    fn names_only_what_exists(mut self, plan: &Plan) -> bool {
        let machines =
            plan.total() + u8::from(plan.kind == ScenarioKind::Clones && matches!(self, Self::Expect { .. }));
        let named = HOLDER | if matches!(self, Self::Port { .. }) && plan.has_gateway { GATEWAY } else { 0 };
        self.fields().iter().all(|(key, field)| match (*key, field) {
            (_, Field::Set(set)) if **set == ALL => true,
            ("links", Field::Set(set)) => **set >> plan.links == 0,
            ("group", Field::Set(set)) => **set >> plan.groups == 0,
            ("group", Field::Count(group)) => **group < plan.groups,
            (_, Field::Set(set)) => (**set & !named) >> machines == 0,
            _ => true,
        })
    }

    fn lacking_feature(&self, plan: &Plan) -> Option<&'static str> {
        let has_tie_break = |tie_break| plan.policy == Policy::TwoNode(tie_break);
        let (is_met, text) = match *self {
            Self::Expect { min, max, .. } if min > max || (min, max) == (0, u64::MAX) => {
                (false, "it needs a `min` or a `max`, in that order")
            }
            Self::Expect { counter: Counter::Moves | Counter::Overlaps, nodes, .. } => {
                (nodes == ALL, "this count is not by `node`")
            }
            Self::Stall { span, .. } => (
                plan.kind == ScenarioKind::Stalls && span <= plan.stall_max(),
                "it needs `scenario=stalls`, and lasts at most 6 deadtimes less 8 keepalives",
            ),
            Self::HangServices { .. } => {
                (plan.has_services || plan.has_databases, "it needs `exclusive=yes` or `databases=yes`")
            }
            Self::Trunk { switch, .. } => {
                (switch < SWITCHES - 1, "only the switches 0 and 1 have a next one")
            }
            Self::Cable { .. } => (plan.links > 1, "it needs 2 `links`"),
            Self::Service { is_minor: false, .. } => {
                (plan.checks != 0 || plan.has_managed_services, "it needs `checks` or `managed=yes`")
            }
            Self::Service { .. } | Self::Overload { .. } => (plan.checks != 0, "it needs `checks`"),
            Self::BreakFence { .. } => (plan.has_fences, "it needs `fences=yes`"),
            Self::StopEtcd { .. } => (has_tie_break(TieBreak::Etcd), "it needs `quorum=etcd`"),
            Self::LosePing { .. } => (has_tie_break(TieBreak::Ping), "it needs `quorum=ping`"),
            Self::Push { .. } => (!plan.first_initdead.is_zero(), "it needs `first-initdead`"),
            Self::Upgrade { .. } => (plan.kind == ScenarioKind::Restarts, "it needs `scenario=restarts`"),
            Self::Clone { .. } => (plan.kind == ScenarioKind::Clones, "it needs `scenario=clones`"),
            Self::Revert { .. } => (plan.kind == ScenarioKind::Snapshots, "it needs `scenario=snapshots`"),
            Self::SetVoters { .. } => (plan.kind == ScenarioKind::Voters, "it needs `scenario=voters`"),
            Self::AddThird { .. } => (plan.kind == ScenarioKind::Growth, "it needs `scenario=growth`"),
            Self::Freeze { .. } => (!plan.has_reports, "it would void the times in the `reports`"),
            Self::LoseState { .. } | Self::PowerOff { clock_back: 1.., .. } => {
                (plan.has_rollbacks, "it needs `rollbacks=yes`")
            }
            Self::Score { pings, .. } => (plan.pings >= pings.max(1), "the cluster has too few `pings`"),
            Self::Drift { ppm, .. } => {
                (ppm.unsigned_abs() <= DRIFT_MAX_PPM, "a clock drifts by at most 1000 ppm")
            }
            Self::Slew { ppm, .. } => {
                (ppm.unsigned_abs() <= SLEW_MAX_PPM, "a clock slews by at most 100000 ppm")
            }
            Self::CrashPrimary { .. }
            | Self::CrashExecutor { .. }
            | Self::Archiver { .. }
            | Self::Backup { .. }
            | Self::Restore { .. }
            | Self::Diverge { .. }
            | Self::StaleSyncSet { .. } => (plan.has_databases, "it needs `databases=yes`"),
            Self::Wait {}
            | Self::Expect { .. }
            | Self::Cut { .. }
            | Self::Heal {}
            | Self::Degrade { .. }
            | Self::Delay { .. }
            | Self::Carrier { .. }
            | Self::Port { .. }
            | Self::ClaimVip { .. }
            | Self::Pause { .. }
            | Self::Crash { .. }
            | Self::Start { .. }
            | Self::PowerOff { .. }
            | Self::Restart { .. }
            | Self::Operate { .. }
            | Self::StopDisk { .. }
            | Self::FailServices { .. } => return None,
        };
        first_unmet([(is_met, text)])
    }
}
