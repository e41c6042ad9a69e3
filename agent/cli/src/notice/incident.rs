//! Decides when to notify: once when a problem persists, and once when it is resolved.
//!
//! ```text
//!       a problem lasts for DEBOUNCE             no problem for the backoff time
//! idle ──────────────────────────────▶ notified ───────────────────────────────▶ idle
//!                                        ▲  │
//!                                        └──┘ another problem appears
//! ```
//!
//! All nodes reach the same decision, and one of them sends: the first in the configuration that has tracked
//! the incident from its start. A node that rejoins does not know what was already sent. If the sender dies
//! before it could send, the next node takes over.
//!
//! Times are wall-clock times, since they must survive a reboot.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use agent_api::notifications::{Alarm, AlarmKind};
use agent_api::states::Word::Known;
use agent_api::transitions::GroupTransition;
use agent_common::Cause;
use agent_common::wire::text_hash;
use agent_kernel::time_scale::scaled;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// Debounce time: shorter problems are not reported, unless a group has failed over. By then, the cause of a
/// failover and the other effects of a failure are known.
const DEBOUNCE: Duration = Duration::from_secs(10);
/// Longer debounce times for a node that may be partitioned, so that the others notify first if they are
/// healthy.
const DEBOUNCE_UNCERTAIN: Duration = Duration::from_secs(30);
const DEBOUNCE_ISOLATED: Duration = Duration::from_secs(120);
/// A sender that is still up this long after a notification was due is assumed to have sent it.
const ASSUME_SENT_AFTER: Duration = Duration::from_secs(20);
/// Time after a failover by which it has been reported, even if the nodes had just started.
const REPORTED_WITHIN: Duration = Duration::from_secs(20);
/// The initial backoff. Each notification doubles it, so that flapping does not flood the receivers.
const BACKOFF_INITIAL: Duration = Duration::from_secs(15);
const BACKOFF_MAX: Duration = Duration::from_secs(3600);
/// The backoff is reset after this long without problems.
const BACKOFF_RESET: Duration = Duration::from_secs(6 * 3600);

/// The notification state, as stored in `notices.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Incident {
    /// Alarms that have not been reported yet, each with its start time.
    #[serde(rename = "fresh")]
    unreported: Vec<(Alarm, Timestamp)>,
    /// The open incident, once it has been reported.
    #[serde(rename = "told")]
    open_incident: Option<OpenIncident>,
    /// The time since which there has been no alarm.
    #[serde(rename = "well_since")]
    healthy_since: Option<Timestamp>,
    /// Failovers up to this time have been handled.
    #[serde(rename = "judged")]
    handled_until: Timestamp,
    /// The number of notifications since the backoff was reset; `last_at` is the time of the latest.
    notices: u32,
    last_at: Option<Timestamp>,
    /// The group and previous holder of each failover in these notifications.
    #[serde(rename = "told_ways")]
    reported_failovers: BTreeSet<(String, String)>,
    /// The groups that these notifications reported as unserved.
    #[serde(rename = "told_unserved")]
    reported_unserved: BTreeSet<String>,
    /// The nodes that have tracked the incident from its start, with their incarnations.
    #[serde(rename = "followers")]
    tracking_nodes: BTreeMap<String, u64>,
    /// Set if this node had no quorum at the last observation.
    #[serde(rename = "was_cut_off")]
    was_isolated: bool,
    /// Set if this node has regained quorum during the incident. The others may have continued without it.
    #[serde(rename = "is_back")]
    has_rejoined: bool,
    /// The time at which this node regained quorum, for [`DEBOUNCE`] afterwards. Peers and services are still
    /// recovering then, so problems are debounced as if it were isolated.
    #[serde(skip_serializing_if = "Option::is_none")]
    recovering_since: Option<Timestamp>,
}

/// An incident that has been reported and is not resolved yet.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct OpenIncident {
    id: String,
    #[serde(rename = "began")]
    started_at: Timestamp,
    alarms: Vec<Alarm>,
    notices: u32,
}

/// This node's view of the cluster at one point in time.
#[derive(Clone, Debug)]
pub(super) struct Observation {
    pub(super) now: Timestamp,
    pub(super) cluster: String,
    pub(super) me: String,
    /// The nodes that can send notifications, in configuration order.
    pub(super) nodes: Vec<Node>,
    pub(super) alarms: Vec<Alarm>,
    /// The failovers that warrant a notification.
    pub(super) failovers: Vec<GroupTransition>,
    /// The time since which this node's agent has observed the cluster.
    pub(super) observing_since: Timestamp,
    pub(super) connectivity: Connectivity,
}

impl Observation {
    /// Returns whether a node is up and has not restarted since it had this incarnation.
    fn is_up(&self, name: &str, incarnation: u64) -> bool {
        self.nodes.iter().any(|node| node.name == name && node.incarnation == incarnation && node.is_up)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Node {
    pub(super) name: String,
    /// Changes with each start of the agent.
    pub(super) incarnation: u64,
    pub(super) is_up: bool,
}

/// This node's connectivity to its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Connectivity {
    Full,
    /// The peer in a two-node cluster is unreachable. It may be healthy, and send the same notification.
    Uncertain,
    /// This node has no quorum. The others may be healthy, and continue without it.
    Isolated,
}

/// A change of an incident that must be reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Update {
    pub(super) kind: UpdateKind,
    /// The incident's id, which is the same on every node.
    pub(super) incident: String,
    /// The number of this notification within the incident, from 1.
    pub(super) number: u32,
    pub(super) started_at: Timestamp,
    pub(super) failovers: Vec<GroupTransition>,
    /// The current alarms that have not been reported before.
    pub(super) alarms: Vec<Alarm>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UpdateKind {
    Firing,
    /// All reported problems are resolved.
    Resolved,
}

impl Connectivity {
    fn debounce_time(self) -> Duration {
        scaled(match self {
            Self::Full => DEBOUNCE,
            Self::Uncertain => DEBOUNCE_UNCERTAIN,
            Self::Isolated => DEBOUNCE_ISOLATED,
        })
    }
}

impl Incident {
    /// Creates the initial state. Failovers before `now` are not reported.
    pub(super) fn new(now: Timestamp) -> Self {
        Self { handled_until: now, ..Self::default() }
    }

    /// Advances the state, and returns the update that this node must send now, if any.
    pub(super) fn observe(&mut self, observation: &Observation) -> Option<Update> {
        self.update_alarms(observation);
        self.update_connectivity(observation);
        self.update_followers(observation);
        let (kind, overdue) = self.due(observation)?;
        let is_sender = self.sender(observation) == observation.me;
        if !is_sender && overdue < scaled(ASSUME_SENT_AFTER) {
            return None;
        }
        if std::mem::take(&mut self.has_rejoined) {
            self.tracking_nodes.retain(|name, _| (*name == observation.me) == is_sender);
        }
        let update = self.mark_reported(kind, observation);
        is_sender.then_some(update)
    }

    /// Updates the unreported alarms, and resets the backoff after a quiet period.
    fn update_alarms(&mut self, observation: &Observation) {
        self.unreported.retain(|(alarm, _)| observation.alarms.contains(alarm));
        if let Some(open) = &mut self.open_incident {
            // An operator who has seen the group recover will not check again, so a new outage must be
            // reported.
            open.alarms.retain(|alarm| !is_unserved(alarm) || observation.alarms.contains(alarm));
        }
        let known = self.open_incident.as_ref().map_or(&[][..], |open| &open.alarms);
        for alarm in observation.alarms.iter().filter(|alarm| !known.contains(alarm)) {
            if !self.unreported.iter().any(|(pending, _)| pending == alarm) {
                self.unreported.push((alarm.clone(), observation.now));
            }
        }
        self.healthy_since =
            observation.alarms.is_empty().then(|| self.healthy_since.unwrap_or(observation.now));
        let is_long_ago = |since: Option<Timestamp>| {
            since.is_some_and(|since| elapsed(since, observation.now) >= BACKOFF_RESET)
        };
        if is_long_ago(self.healthy_since) && is_long_ago(self.last_at) {
            self.notices = 0;
            self.last_at = None;
            self.reported_failovers.clear();
            self.reported_unserved.clear();
        }
    }

    /// Detects that this node has regained quorum.
    fn update_connectivity(&mut self, observation: &Observation) {
        let is_isolated = observation.connectivity == Connectivity::Isolated;
        if std::mem::replace(&mut self.was_isolated, is_isolated) && !is_isolated {
            self.has_rejoined = true;
            self.recovering_since = Some(observation.now);
        }
        // A clock that is set back ends the recovery too.
        self.recovering_since
            .take_if(|since| observation.now.duration_since(*since).unsigned_abs() >= scaled(DEBOUNCE));
    }

    /// Updates the set of nodes that know what has been reported and what is still pending.
    fn update_followers(&mut self, observation: &Observation) {
        if self.is_idle(observation) {
            self.tracking_nodes.clear();
            self.has_rejoined = false;
        } else if observation.connectivity != Connectivity::Isolated {
            self.tracking_nodes.retain(|name, incarnation| observation.is_up(name, *incarnation));
        }
        if self.tracking_nodes.is_empty() {
            self.tracking_nodes = self.initial_followers(observation);
        }
        if self.tracking_nodes.len() > 1 && self.has_missed_failover(observation) {
            self.tracking_nodes.remove(&observation.me);
        }
    }

    /// Returns whether a group failed over to another live node long before this agent started. That node
    /// knows what has been reported.
    fn has_missed_failover(&self, observation: &Observation) -> bool {
        let is_up = |name: &str| observation.nodes.iter().any(|node| node.name == name && node.is_up);
        self.unreported_failovers(observation).iter().any(|failover| {
            let moved_to_peer = failover.to.as_deref().is_some_and(|to| to != observation.me && is_up(to));
            moved_to_peer && elapsed(failover.at, observation.observing_since) > scaled(REPORTED_WITHIN)
        })
    }

    fn is_idle(&self, observation: &Observation) -> bool {
        self.open_incident.is_none()
            && observation.alarms.is_empty()
            && self.unreported_failovers(observation).is_empty()
    }

    /// Returns all nodes that are up. After a power outage, returns only the holder of the interrupted group,
    /// which may be the only node that knows of it.
    fn initial_followers(&self, observation: &Observation) -> BTreeMap<String, u64> {
        let failovers = self.unreported_failovers(observation);
        let interrupted =
            failovers.iter().filter(|failover| is_restart(failover)).min_by_key(|failover| &failover.group);
        let live_nodes = || observation.nodes.iter().filter(|node| node.is_up);
        let alone = live_nodes().find(|node| interrupted.is_some_and(|failover| failover.from == node.name));
        let tracking_nodes: Vec<&Node> = alone.map_or_else(|| live_nodes().collect(), |node| vec![node]);
        tracking_nodes.into_iter().map(|node| (node.name.clone(), node.incarnation)).collect()
    }

    fn sender<'s>(&self, observation: &'s Observation) -> &'s str {
        if self.has_rejoined
            && self
                .unreported_failovers(observation)
                .iter()
                .any(|failover| failover.to.as_ref() == Some(&observation.me))
        {
            // If the group has waited for this node, the others did not continue without it.
            return &observation.me;
        }
        // If all nodes have rejoined, each would defer to another. For an unserved group, risk a duplicate.
        let defers = self.has_rejoined && !self.unreported.iter().any(|(alarm, _)| is_unserved(alarm));
        let mut live_nodes =
            observation.nodes.iter().filter(|node| node.is_up && !(defers && node.name == observation.me));
        live_nodes
            .find(|node| self.tracking_nodes.contains_key(&node.name))
            .map_or(&observation.me, |node| &node.name)
    }

    fn unreported_failovers<'s>(&self, observation: &'s Observation) -> Vec<&'s GroupTransition> {
        observation.failovers.iter().filter(|failover| known_at(failover) > self.handled_until).collect()
    }

    /// Returns the notification that is due, and by how much it is overdue.
    fn due(&self, observation: &Observation) -> Option<(UpdateKind, Duration)> {
        let connectivity =
            if self.recovering_since.is_some() { Connectivity::Isolated } else { observation.connectivity };
        let debounce = connectivity.debounce_time();
        let age = |since: Timestamp| elapsed(since, observation.now);
        let past_backoff = self.last_at.map_or(Duration::MAX, age).checked_sub(self.backoff());
        // A flapping problem is only reported again after the backoff.
        let overdue = |since: Timestamp, is_repeat: bool| {
            let overdue = age(since).checked_sub(debounce)?;
            if is_repeat { Some(overdue.min(past_backoff?)) } else { Some(overdue) }
        };
        let is_repeat = |alarm: &Alarm| is_unserved(alarm) && self.reported_unserved.contains(&alarm.name);
        let alarm =
            self.unreported.iter().filter_map(|(alarm, since)| overdue(*since, is_repeat(alarm))).max();
        let failovers = self.unreported_failovers(observation);
        let failover = failovers
            .iter()
            .filter_map(|failover| {
                overdue(known_at(failover), self.reported_failovers.contains(&repeat_key(failover)))
            })
            .max();
        if let Some(overdue) = alarm.max(failover) {
            return Some((UpdateKind::Firing, overdue));
        }
        let healthy_since =
            self.healthy_since.filter(|_| self.open_incident.is_some() && failovers.is_empty())?;
        Some((UpdateKind::Resolved, age(healthy_since).checked_sub(self.backoff())?))
    }

    fn backoff(&self) -> Duration {
        scaled(BACKOFF_INITIAL).saturating_mul(2_u32.saturating_pow(self.notices)).min(BACKOFF_MAX)
    }

    /// Marks the pending problems as reported, whichever node sends the update.
    fn mark_reported(&mut self, kind: UpdateKind, observation: &Observation) -> Update {
        let unreported: Vec<GroupTransition> =
            self.unreported_failovers(observation).into_iter().cloned().collect();
        let started_at = self
            .unreported
            .iter()
            .map(|(_, since)| *since)
            .chain(unreported.iter().map(|failover| failover.at))
            .min();
        let alarms: Vec<Alarm> = self.unreported.drain(..).map(|(alarm, _)| alarm).collect();
        let mut open = self.open_incident.take().unwrap_or_else(|| OpenIncident {
            id: self.id(&unreported, &alarms, observation),
            started_at: started_at.unwrap_or(observation.now),
            ..OpenIncident::default()
        });
        let unserved = alarms.iter().filter(|alarm| is_unserved(alarm));
        self.reported_unserved.extend(unserved.map(|alarm| alarm.name.clone()));
        open.alarms.extend(alarms.iter().cloned());
        open.notices += 1;
        self.notices = self.notices.saturating_add(1);
        self.last_at = Some(observation.now);
        let failovers = match kind {
            UpdateKind::Firing => unreported,
            UpdateKind::Resolved => observation
                .failovers
                .iter()
                .filter(|failover| failover.at >= open.started_at)
                .cloned()
                .collect(),
        };
        self.reported_failovers.extend(failovers.iter().map(repeat_key));
        self.handled_until =
            failovers.iter().map(known_at).chain([self.handled_until]).max().unwrap_or_default();
        let update = Update {
            kind,
            incident: open.id.clone(),
            number: open.notices,
            started_at: open.started_at,
            failovers,
            alarms,
        };
        // A problem that was resolved before its first notification needs no second one.
        let is_resolved = kind == UpdateKind::Resolved || open.notices == 1 && observation.alarms.is_empty();
        if is_resolved {
            // All nodes track the next incident, even if it starts before the next observation.
            self.tracking_nodes.clear();
        }
        self.open_incident = (!is_resolved).then_some(open);
        update
    }

    /// Derives an id on which all nodes agree: from the epoch of the lease that ended, or else from the hour,
    /// since all see a problem start within seconds.
    fn id(&self, failovers: &[GroupTransition], alarms: &[Alarm], observation: &Observation) -> String {
        let hour = observation.now.as_second() / 3600;
        let first = alarms.iter().min_by_key(|alarm| (alarm.kind.to_string(), &alarm.name));
        let fact = match (failovers.iter().min_by_key(|failover| &failover.group), first) {
            (Some(failover), _) => format!("{} {}", failover.group, failover.epoch),
            (None, Some(alarm)) => format!("{} {} {hour} {}", alarm.kind, alarm.name, self.notices),
            (None, None) => format!("{hour} {}", self.notices),
        };
        format!("{:08x}", text_hash(&format!("{} {fact}", observation.cluster)))
    }
}

/// Returns the earliest time at which a failover could be known. A service may hang for a long time before
/// that is detected.
fn known_at(failover: &GroupTransition) -> Timestamp {
    let is_interruption = failover.to.as_ref() == Some(&failover.from);
    let known_after = failover.outage.filter(|_| is_interruption).unwrap_or_default();
    failover.at.checked_add(known_after).unwrap_or(failover.at)
}

/// Returns whether a group was interrupted by a restart of its holder's agent or machine.
fn is_restart(failover: &GroupTransition) -> bool {
    let is_start =
        matches!(failover.cause, Known(Cause::Reset | Cause::Crashed | Cause::Rebooted | Cause::Stopped));
    is_start && failover.to.as_ref() == Some(&failover.from)
}

fn is_unserved(alarm: &Alarm) -> bool {
    alarm.kind == Known(AlarmKind::Unserved)
}

/// Returns the group and its previous holder, which identify a repeated failover.
fn repeat_key(failover: &GroupTransition) -> (String, String) {
    (failover.group.clone(), failover.from.clone())
}

/// Returns the time between two timestamps, or zero if the clock was set back.
pub(super) fn elapsed(since: Timestamp, now: Timestamp) -> Duration {
    Duration::try_from(now.duration_since(since)).unwrap_or_default()
}

#[cfg(test)]
#[path = "incident_tests.rs"]
mod tests;
