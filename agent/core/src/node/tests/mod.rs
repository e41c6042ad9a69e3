//! Scenario tests that drive one node round by round. `lab` has the shared harness.

mod carrier;
mod clones;
mod commands;
mod configurations;
mod connectivity;
mod fencing;
mod grace;
mod handover;
mod lab;
mod lease;
mod maintenance;
mod non_voters;
mod outage;
mod services;
mod serving;
mod sync_set;
mod two_node;

pub(crate) use lab::Lab;
