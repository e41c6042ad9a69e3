//! Builds a database's status and operator messages from the controller's report and the engine's
//! description.

use std::collections::BTreeSet;

use agent_api::executor::protocol::{Commits, ReplicaReport, Replication, ReplicationRole};
use agent_api::problem::{Bytes, DatabaseCause, Details, Problem};
use agent_config::value::show_duration;
use agent_core::replication::{
    Controller, Data, DesiredState, Failure, Lock, Notice, Observation, Phase, Position, Server, Service,
    Stall, SyncSet, Watermark,
};

use super::engine::{Description, EngineError, Reason};
use super::items::Items;
use crate::sequence::Outcome;

const RESYNCING: &str = "its data is being replaced";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Status {
    /// The generation of the directives at the start of the last observation, or 0 before the first.
    pub(super) generation: u64,
    pub(super) service: Service,
    /// The result of a check while the service is stopped or hung.
    pub(super) exit: Option<Outcome>,
    /// The number and the outcome of the last failed promotion attempt.
    pub(super) failure: Option<(u64, Outcome)>,
    pub(super) unit: Option<String>,
    pub(crate) replication: Option<Replication>,
    pub(crate) warnings: Vec<Problem>,
    pub(crate) sync_set: SyncSet,
    pub(crate) synchronous_standbys: BTreeSet<String>,
    pub(crate) watermark: Option<Watermark>,
    pub(crate) items: Items,
    /// The flags are those of [`agent_core::replication::Report`].
    pub(crate) ignores_failures: bool,
    pub(crate) has_caught_up: bool,
    pub(crate) is_last_resort: bool,
    pub(crate) must_prepare: bool,
    pub(crate) is_outdated: bool,
}

impl Status {
    /// Returns whether this status differs from `before` in a way that the agent must be notified of.
    pub(super) fn has_reportable_change(&self, before: &Self) -> bool {
        let unchanged = Self {
            generation: self.generation,
            service: self.service,
            exit: self.exit.clone(),
            ..before.clone()
        };
        before.generation == 0 || *self != unchanged
    }
}

/// The runner's inputs to the status, other than the controller's report.
#[derive(Debug, Default)]
pub(super) struct StatusInputs {
    pub(super) observation: Observation,
    pub(super) description: Description,
    /// The role during a rewind or a clone.
    pub(super) resync: Option<ReplicationRole>,
    /// The last error. It is cleared once the server is streaming or is primary.
    pub(super) error: Option<EngineError>,
    /// Set if that error prevented the observation.
    pub(super) has_observation_failed: bool,
}

impl StatusInputs {
    /// Returns the nodes that commits waited for at the last observation.
    pub(super) fn synchronous_standbys(&self) -> BTreeSet<String> {
        let Server::Primary(primary) = &self.observation.server else { return BTreeSet::new() };
        primary.standbys.clone()
    }
}

pub(super) struct Reporter<'a> {
    pub(super) controller: &'a Controller,
    pub(super) desired: &'a DesiredState,
    pub(super) inputs: &'a StatusInputs,
}

impl Reporter<'_> {
    pub(super) fn status(&self, generation: u64, before: &Status) -> Status {
        let report = self.controller.report();
        let description = &self.inputs.description;
        let failure = report.failure.as_ref().map(|(attempt, failure)| {
            let known = before.failure.clone().filter(|(known, _)| known == attempt);
            known.unwrap_or_else(|| (*attempt, self.outcome(failure)))
        });
        let reason = self.reason();
        Status {
            generation,
            service: report.service,
            exit: self.exit(),
            failure,
            unit: description.unit.clone(),
            replication: Some(Replication {
                role: self.role(),
                cause: reason.as_ref().map(|reason| reason.cause.word().to_owned()),
                problem: reason.map(|reason| reason.text),
                is_unwritable: self.is_unwritable(),
                newest_age: description.last_commit_age,
            }),
            warnings: self.data_problem().into_iter().chain(description.warnings.clone()).collect(),
            sync_set: report.sync_set.clone(),
            synchronous_standbys: self.inputs.synchronous_standbys(),
            watermark: report.watermark.clone(),
            items: Items::new(),
            ignores_failures: report.ignores_failures,
            has_caught_up: report.has_caught_up,
            is_last_resort: report.is_last_resort,
            must_prepare: report.must_prepare,
            is_outdated: report.is_outdated,
        }
    }

    /// Returns why this node's data may not serve.
    fn data_problem(&self) -> Option<Problem> {
        let primary = self.desired.watermarks.newest.node.clone();
        match (self.desired.excessive_lag().map(Bytes), &self.controller.report().notice) {
            (Some(lag), Some(Notice::Reverted(_))) => Some(Details::FailoverBlocked { lag, primary }.into()),
            (Some(lag), _) if self.inputs.observation.is_streaming() => {
                Some(Details::MaxLagExceeded { lag }.into())
            }
            (_, notice) => self.conflict(notice.as_ref()?),
        }
    }

    const fn missing_commits(&self) -> &'static str {
        match self.desired.max_lag {
            Some(_) => "its data lacks more than `max_lag` allows",
            None => "its data lacks commits that were acknowledged",
        }
    }

    /// Returns the conflict that only an operator, or another node, can resolve.
    fn conflict(&self, notice: &Notice) -> Option<Problem> {
        let observation = &self.inputs.observation;
        let watermarks = &self.desired.watermarks;
        let details = if let Notice::Reverted(position) = notice {
            Details::DataReverted {
                local: self.describe(Some(position)),
                acknowledged: self.describe(Some(&watermarks.newest.position)),
                primary: watermarks.newest.node.clone(),
            }
        } else if *notice == Notice::Ahead {
            // A stopped server has at least what it acknowledged.
            let acknowledged = watermarks.own.as_ref().map(|own| &own.position);
            let mut local = self.describe(observation.position.as_ref().or(acknowledged));
            if self.controller.was_reverted() && !local.is_empty() {
                local += ", which was reverted and lacks acknowledged commits";
            }
            Details::ReplicaAhead {
                local,
                primary: self.describe(observation.upstream_position.as_ref()),
                holder: self.desired.upstream().cloned().unwrap_or_default(),
            }
        } else {
            return None;
        };
        Some(details.into())
    }

    fn describe(&self, position: Option<&Position>) -> String {
        let format = self.inputs.description.format_position;
        format.zip(position).map_or_default(|(format, position)| format(position))
    }

    fn is_unwritable(&self) -> bool {
        let report = self.controller.report();
        let is_blocked = self.inputs.observation.write_block.is_some()
            || matches!(report.notice, Some(Notice::ReadOnly | Notice::WritersLocked(Lock::Table)));
        self.controller.phase() == Phase::Primary && (is_blocked || report.stall.is_some())
    }

    fn last_error(&self) -> Option<String> {
        self.inputs.error.as_ref().map(ToString::to_string)
    }

    fn outcome(&self, failure: &Failure) -> Outcome {
        let reason = match failure {
            Failure::NoData => {
                let directory = self.inputs.description.name.display();
                format!(
                    "{directory} has no database of this group; if no node has one yet, create it on the holder"
                )
            }
            Failure::Resyncing => RESYNCING.to_owned(),
            Failure::PeerNewer(node) => peer_is_newer(node),
            Failure::Reverted => self.missing_commits().to_owned(),
            Failure::PeerChosen(node) => format!(
                "the operator has chosen the data of {node}. If that cannot serve, `xbeat resync` with `--from {}` reverses the choice",
                self.desired.node
            ),
            Failure::Engine(_) => self.last_error().unwrap_or_default(),
        };
        if failure.is_permanent() { Outcome::Impossible(reason) } else { Outcome::Failed(reason) }
    }

    fn exit(&self) -> Option<Outcome> {
        match self.controller.report().service {
            Service::Hung => self.reason().map(|reason| Outcome::Failed(reason.text)),
            Service::Stopped if self.inputs.has_observation_failed => {
                self.last_error().map(Outcome::Impossible)
            }
            Service::Stopped if self.controller.is_resyncing() => {
                Some(Outcome::Impossible(RESYNCING.to_owned()))
            }
            Service::Stopped => self.inputs.description.exit.clone(),
            Service::Starting | Service::Primary | Service::Standby => None,
        }
    }

    fn role(&self) -> ReplicationRole {
        let StatusInputs { observation, description, resync, .. } = self.inputs;
        if self.controller.is_resyncing() {
            return resync.clone().unwrap_or(ReplicationRole::Stopped);
        }
        let upstream = self.desired.expected_upstream().cloned();
        let disconnected = ReplicationRole::Replica { upstream: None, lag: None };
        match (self.controller.report().service, &observation.server) {
            (Service::Stopped, _) | (_, Server::Stopped(_) | Server::Starting { .. }) => {
                ReplicationRole::Stopped
            }
            (_, Server::Replica(replica)) => match description.transfer.zip(upstream.clone()) {
                Some(((done_bytes, total_bytes), from)) => {
                    ReplicationRole::Cloning { from, done_bytes, total_bytes }
                }
                None if replica.is_streaming => {
                    ReplicationRole::Replica { upstream, lag: Some(description.lag) }
                }
                None => disconnected,
            },
            (Service::Standby, Server::Primary(_)) if !observation.is_foreign => disconnected,
            (_, Server::Primary(_)) | (Service::Primary | Service::Hung, _) => self.primary_role(),
            (_, Server::Refusing) if observation.data == Data::Primary => self.primary_role(),
            (_, Server::Refusing) => disconnected,
            (_, Server::Unresponsive) => ReplicationRole::Stopped,
        }
    }

    fn primary_role(&self) -> ReplicationRole {
        let description = &self.inputs.description;
        let followers = self.controller.report().replicas.iter();
        let followers = followers.map(|node| ReplicaReport {
            node: node.clone(),
            lag: description.replica_lags.get(node).copied().unwrap_or_default(),
        });
        let commits_wait = description.is_synchronous.unwrap_or(!self.controller.state().standbys.is_empty());
        let commits = match (commits_wait, self.desired.is_synchronous) {
            _ if description.ignores_standbys => Commits::Local,
            (true, _) => Commits::Replicated,
            (false, true) => Commits::Degraded,
            (false, false) => Commits::Local,
        };
        ReplicationRole::Primary { replicas: followers.collect(), commits }
    }

    /// Returns the most fundamental problem that keeps the server from its role.
    fn reason(&self) -> Option<Reason> {
        let last_error = self.inputs.error.as_ref().map(EngineError::to_reason);
        if self.inputs.has_observation_failed || self.controller.is_resyncing() {
            return last_error;
        }
        let report = self.controller.report();
        let description = &self.inputs.description;
        // A full disk also fails the probe, but the engine's message has the remedy.
        let is_explained = self.inputs.observation.write_block.is_some();
        let local_stall = report.stall.filter(|stall| stall.is_local() && !is_explained);
        // Starvation is only the effect of any other cause.
        let notice =
            report.notice.as_ref().map(|notice| Reason::new(notice_cause(notice), self.notice(notice)));
        let causes = [
            local_stall.map(|stall| Reason::new(stall_cause(stall), self.stall(stall))),
            description.problem.clone(),
            report.stall.map(|stall| Reason::new(stall_cause(stall), self.stall(stall))),
            notice.clone().filter(|_| report.notice != Some(Notice::Starved)),
            last_error,
            description.hint.clone(),
            notice,
        ];
        causes.into_iter().flatten().next()
    }

    fn stall(&self, stall: Stall) -> String {
        let Description { name, disks, .. } = &self.inputs.description;
        let name = disks.as_ref().and_then(|(_, directories)| directories.first()).unwrap_or(name).display();
        let cause = match stall {
            Stall::Disk => format!("writes to the disks of {name} hang or fail"),
            Stall::Unresponsive => "its server does not respond".to_owned(),
            Stall::Login => "its server does not respond to new connections".to_owned(),
            Stall::Log => "they wait for the server's log".to_owned(),
            Stall::Standby => return self.standby_stall(),
        };
        if !matches!(self.controller.phase(), Phase::Primary | Phase::Demoting) {
            return format!("this node could not serve: {cause}");
        }
        let consequence = if self.desired.in_maintenance {
            "There is no failover in maintenance mode".to_owned()
        } else {
            format!(
                "An in-sync replica is promoted after {} without progress (`stall_timeout`)",
                show_duration(self.desired.stall_timeout)
            )
        };
        let effect = if stall == Stall::Login { "clients cannot connect" } else { "commits do not complete" };
        format!("{effect}: {cause}. {consequence}")
    }

    fn standby_stall(&self) -> String {
        let state = self.controller.state();
        let lost: Vec<&str> =
            state.standbys.iter().filter(|node| !state.sync_set.includes(node)).map(String::as_str).collect();
        if lost.is_empty() {
            return "commits wait for a replica that does not acknowledge them".to_owned();
        }
        format!(
            "commits wait for a replica, {}, until a majority of the agents has stored that it is out of sync: run `systemctl start xbeat` on each node",
            lost.join(" and ")
        )
    }

    fn notice(&self, notice: &Notice) -> String {
        let description = &self.inputs.description;
        let node = &self.desired.node;
        match notice {
            Notice::LoginRefused => "its server refuses new connections: check its log and its connection limit".to_owned(),
            Notice::WritersLocked(Lock::Row) => format!(
                "a session waits for a locked row, and no transaction commits. Other rows can be written: {}",
                description.unblock_remedy
            ),
            Notice::WritersLocked(Lock::Table) => format!(
                "no transaction commits, and writers are blocked. This causes no failover: {}",
                description.unblock_remedy
            ),
            Notice::ReadOnly => format!("clients cannot write, because the primary was set read-only: to undo that, run `{}`", description.make_writable_command),
            Notice::NameTaken(nodes) => format!(
                "another replication client calls itself {}, or acknowledges commits in its place, so that node is not in sync: give the \
                 program another `application_name`, or turn off its semisynchronous mode",
                nodes.join(" and ")
            ),
            Notice::Unconfirmed(nodes) => format!(
                "the primary has recovered commits that {} has not acknowledged. Clients are admitted once it has, or once a majority of the \
                 agents has stored that it is out of sync",
                nodes.join(" and ")
            ),
            Notice::NoMajority => "the promotion waits until a majority of the agents has stored it: run `systemctl start xbeat` on each node".to_owned(),
            Notice::PromotionSlow => self.last_error().or_else(|| description.backlog.clone()).unwrap_or_else(|| "its server is being promoted, and has not finished".to_owned()),
            Notice::PeerUnreachable(peer) => format!(
                "its server was restarted, and waits for that of {peer}, which may have newer data. Start that server; or, to discard its data, stop xbeat on {peer}"
            ),
            Notice::PeerNewer(peer) => format!("its server was restarted, and stays read-only because {peer} has newer data: `xbeat maintenance off` lets {peer} serve"),
            Notice::NoCheckpoint(peer) => format!("its resync waits for the first checkpoint of the primary on {peer}"),
            Notice::Starved => "the replica receives nothing from its primary, although its data can continue: see its server's log".to_owned(),
            Notice::Ahead => format!("{node} may have transactions that the primary lacks, so it waits until you choose a copy with `xbeat resync`"),
            Notice::Reverted(_) => self.missing_commits().to_owned(),
            Notice::ClonesExhausted => "the replica still cannot replicate after a fresh clone: fix the error in its log, then run \
                                        `systemctl restart xbeat-executor`"
                .to_owned(),
        }
    }
}

const fn stall_cause(stall: Stall) -> DatabaseCause {
    match stall {
        Stall::Disk => DatabaseCause::DiskHung,
        Stall::Unresponsive => DatabaseCause::ServerUnresponsive,
        Stall::Login => DatabaseCause::LoginHung,
        Stall::Log => DatabaseCause::LogStalled,
        Stall::Standby => DatabaseCause::CommitsAwaitReplica,
    }
}

const fn notice_cause(notice: &Notice) -> DatabaseCause {
    match notice {
        Notice::LoginRefused => DatabaseCause::ConnectionsRefused,
        Notice::WritersLocked(_) => DatabaseCause::WritersLocked,
        Notice::ReadOnly => DatabaseCause::ReadOnly,
        Notice::NameTaken(_) => DatabaseCause::ReplicaNameTaken,
        Notice::Unconfirmed(_) => DatabaseCause::CommitsUnconfirmed,
        Notice::NoMajority => DatabaseCause::PromotionUnstored,
        Notice::PromotionSlow => DatabaseCause::PromotionSlow,
        Notice::PeerUnreachable(_) => DatabaseCause::PeerUncompared,
        Notice::PeerNewer(_) => DatabaseCause::PeerNewer,
        Notice::NoCheckpoint(_) => DatabaseCause::AwaitsCheckpoint,
        Notice::Starved => DatabaseCause::ReplicaStarved,
        Notice::Ahead => DatabaseCause::DataConflict,
        Notice::Reverted(_) => DatabaseCause::CommitsMissing,
        Notice::ClonesExhausted => DatabaseCause::ClonesExhausted,
    }
}

fn peer_is_newer(node: &str) -> String {
    format!(
        "its server was restarted, and {node} has newer data. If {node} does not serve that data, and it is not needed, stop the server there"
    )
}
