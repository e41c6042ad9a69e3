//! The status of notifications (`[[notice]]`): the alarms that trigger them, and their delivery.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::states::{Word, impl_state};
use crate::time::millis;

/// The delivery status for one mail address or webhook, as `xbeat notice` reports it to the agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeliveryStatus {
    /// The mail address or webhook.
    pub to: String,
    /// Number of queued notifications.
    pub waiting: usize,
    /// Why the last attempt failed; `null` if it succeeded.
    pub failure: Option<String>,
    /// Time since delivery began to fail.
    #[serde(rename = "failing_ms", with = "millis")]
    pub failing: Option<Duration>,
}

/// An unplanned problem that triggers a notification. Its text is in the `problems` of the status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Alarm {
    /// An `unserved` group, another problem of a `group` or `node`, or one that is known only `here`.
    pub kind: Word<AlarmKind>,
    /// The name of the group, the node or the local problem.
    pub name: String,
}

agent_common::word_enums! {
    pub enum AlarmKind {
        /// The group is not served.
        Unserved => "unserved",
        /// The group has a problem, but may still be served.
        Group => "group",
        Node => "node",
        /// A problem that only this node observes.
        Here => "here",
    }
}

impl_state!(AlarmKind);
