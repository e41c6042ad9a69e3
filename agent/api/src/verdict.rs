//! Derives the headline of `xbeat status`: whether clients are served.

use agent_common::Progress;
use agent_core::PeerState::{Late, Up};

use crate::problem::Code;
use crate::problem_status::ProblemStatus;
use crate::states::Word::Known;
use crate::status::{GroupStatus, Status};

/// Maximum number of groups that are named. More are only counted.
const NAMED_MAX: usize = 3;
/// The problems with which clients may not reach a group that its holder serves.
const UNREACHABLE: [Code; 4] =
    [Code::DuplicateAddress, Code::VipUnreachable, Code::PortUnreachable, Code::ProbeFailed];

/// Whether clients of a group are served, as far as a node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Served {
    Yes,
    No,
    /// Another node may serve it, but is unreachable from this one.
    Unknown,
}

impl Status {
    pub fn serves(&self, group: &GroupStatus) -> Served {
        // In maintenance mode, the holder's agent may be stopped while its services keep running.
        let is_reserved_elsewhere = || group.reserved_for.as_ref().is_some_and(|node| !self.is_node_up(node));
        let may_be_elsewhere = !self.quorum || self.maintenance && is_reserved_elsewhere();
        match (&group.holder, &group.progress) {
            // An agent of the first release reports no progress.
            (Some(_), None | Some(Known(Progress::Serving))) => Served::Yes,
            (Some(_), Some(_)) => Served::No,
            (None, _) if may_be_elsewhere => Served::Unknown,
            (None, _) => Served::No,
        }
    }

    /// Returns whether a node's agent is up, in this node's view. That is always true for this node itself.
    pub fn is_node_up(&self, name: &str) -> bool {
        name == self.node || self.find_node(name).is_some_and(|node| matches!(node.state, Known(Up | Late)))
    }

    /// Like [`Self::serves`], but returns `No` while no route or load balancer leads to the holder, and `Unknown`
    /// while nothing checks the services.
    pub fn verdict_on(&self, group: &GroupStatus) -> Served {
        if [Code::VipNotAnnounced, Code::ProbePortUnanswered, Code::GroupNeedsAgent]
            .into_iter()
            .any(|code| self.has_problem(code, Some(&group.name)))
        {
            Served::No
        } else if self.has_problem(Code::GroupUnchecked, Some(&group.name)) {
            Served::Unknown
        } else {
            self.serves(group)
        }
    }

    /// Returns a problem through which a takeover by this node would cut off clients that are served now.
    /// `None` stands for all groups.
    pub fn takeover_blocker(&self, wanted: Option<&str>) -> Option<&ProblemStatus> {
        let groups = self.groups.iter().filter(|group| wanted.is_none_or(|name| name == group.name));
        groups.filter(|group| self.verdict_on(group) == Served::Yes).find_map(|group| {
            self.problem_details.iter().find(|problem| {
                (problem.is(Code::VipNotRoutable) || problem.is(Code::ProbePortUnavailable))
                    && problem.subject.node.as_ref() == Some(&self.node)
                    && problem.subject.group.as_ref() == Some(&group.name)
            })
        })
    }

    /// Returns the headline: whether clients are served, and how many problems there are.
    pub fn verdict(&self) -> String {
        let problems = match self.problems.len() {
            0 => return "all is well".to_owned(),
            1 => "1 problem".to_owned(),
            count => format!("{count} problems"),
        };
        let may_be_split_brain = self.groups.iter().any(|group| !group.may_also_serve.is_empty());
        if let Some(down) = self.groups_phrase(|group| self.verdict_on(group) == Served::No) {
            format!("{down} NOT SERVED, {problems}")
        } else if let Some(unwritable) = self.groups_with_problem(&[Code::DatabaseUnwritable]) {
            format!("{unwritable} NOT WRITABLE, {problems}")
        } else if let Some(unknown) = self.groups_phrase(|group| self.verdict_on(group) == Served::Unknown) {
            format!("unknown whether {unknown} served, {problems}")
        } else if let Some(unreached) = self.groups_with_problem(&UNREACHABLE) {
            format!("{unreached} served, but may be unreachable for clients, {problems}")
        } else if may_be_split_brain {
            format!("clients are served, possibly by two nodes at once, {problems}")
        } else if self.groups.is_empty() {
            problems
        } else {
            format!("clients are served, {problems}")
        }
    }

    fn groups_with_problem(&self, codes: &[Code]) -> Option<String> {
        self.groups_phrase(|group| codes.iter().any(|code| self.has_problem(*code, Some(&group.name))))
    }

    /// Names the groups that match `predicate`, followed by "is" or "are". Returns `None` if there are none.
    fn groups_phrase(&self, predicate: impl Fn(&GroupStatus) -> bool) -> Option<String> {
        let groups = self.groups.iter().filter(|group| predicate(group));
        let names: Vec<&str> = groups.map(|group| group.name.as_str()).collect();
        match names.as_slice() {
            [] => None,
            [name] => Some(format!("{name} is")),
            names if names.len() > NAMED_MAX => {
                Some(format!("{} of {} groups are", names.len(), self.groups.len()))
            }
            [names @ .., last] => Some(format!("{} and {last} are", names.join(", "))),
        }
    }
}
