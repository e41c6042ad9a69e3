//! The typed status of a cluster's nodes, for agents in namespaces and on systemd machines alike.

use std::path::PathBuf;

pub use agent_api::problem::Code;
use agent_api::problem_status::ProblemStatus;
use agent_api::status::{GroupStatus, Status};
use anyhow::{Context as _, Result};

use super::clock::{self, TIMEOUT};
use super::config::NODE_NAMES;
use super::control;

pub trait Nodes {
    /// Returns the path at which this process reaches a node's control socket.
    fn socket(&self, node: usize) -> Result<PathBuf>;

    fn status(&self, node: usize) -> Result<Status> {
        serde_json::from_value(control::status(&self.socket(node)?)?).context("the status is invalid")
    }

    /// Waits until the agent answers, and `find` returns a value for its status.
    fn wait_status<T>(&self, node: usize, what: &str, find: impl Fn(Status) -> Option<T>) -> Result<T> {
        let found = clock::wait_for(what, TIMEOUT, || Ok(self.status(node).ok().and_then(&find)));
        found.with_context(|| match self.status(node) {
            Ok(status) => format!("the problems of {}: {:#?}", status.node, status.problems),
            Err(error) => format!("{error:#}"),
        })
    }

    /// Waits until `predicate` holds for the first group in a node's status.
    fn wait_group(&self, node: usize, what: &str, predicate: impl Fn(&GroupStatus) -> bool) -> Result<()> {
        self.wait_status(node, what, |status| status.groups.first().is_some_and(&predicate).then_some(()))
    }

    fn wait_problem(&self, node: usize, code: Code) -> Result<ProblemStatus> {
        self.wait_status(node, code.word(), |status| {
            status.problem_details.into_iter().find(|problem| problem.is(code))
        })
    }

    /// Waits until the reason for the first group's last transition contains `text`.
    fn wait_why(&self, node: usize, text: &str) -> Result<()> {
        self.wait_group(node, text, |group| {
            group.last_transition.as_ref().is_some_and(|last| last.why.contains(text))
        })
    }

    /// Waits until a node reports that it serves the first group. Only a client can confirm that.
    fn wait_served_by(&self, node: usize) -> Result<()> {
        let what = format!("{} to serve", NODE_NAMES[node]);
        self.wait_group(node, &what, |group| group.state.to_string() == "serving")
    }

    /// Waits until `observer` lists `node` as ready to take over the first group.
    fn wait_ready(&self, observer: usize, node: usize) -> Result<()> {
        let name = NODE_NAMES[node];
        self.wait_group(observer, &format!("{name} to be ready"), |group| {
            group.ready.iter().any(|ready| ready == name)
        })
    }
}
