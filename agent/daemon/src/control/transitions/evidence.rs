//! Collects this node's observations (stalls, carrier loss, service failures, commands), and infers from them
//! why and since when it has not served a group.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use agent_api::drill::Drill;
use agent_api::event::{EventKind, wall_time};
use agent_api::executor::service::Phase;
use agent_api::request::Request;
use agent_api::states::{CheckState, InterfaceChange, Word::Known};
use agent_api::transitions::{ADMIN_DOWN, Origin, to_wall_time, truncate};
use agent_common::{Cause, GroupId, NodeId};
use agent_config::addresses::monitored_interfaces;
use agent_config::encoding::sanitize;
use agent_config::settings::Settings;
use agent_core::config::{Policy, Timing};
use agent_core::reports::{Accuracy, CauseDetails, Environment, Fault, Lapse, WallTime};
use agent_core::{Change, Instant, LeaseReason, PeerState};

use crate::channels::thread_events::{InterfaceView, Occurrence, ThreadEvent};
use crate::control::events::formatter::describe_add_failure;
use crate::control::transitions::NodeContext;
use crate::control::transitions::bgp::SessionHistory;
use crate::control::transitions::stalls::Stalls;

/// Maximum age of an observation that can explain the end of a lease.
const RECENT: Duration = Duration::from_secs(5);
/// The same limit for an interface that has regained its carrier.
const CARRIER_RECENT: Duration = Duration::from_secs(1);
/// Maximum length in bytes of a failure's reason in the history.
const REASON_MAX: usize = 600;
/// Maximum number of operator commands that are remembered.
const COMMANDS_MAX: usize = 16;

#[derive(Debug, Default)]
pub(in crate::control) struct Evidence {
    /// Time and length of the realtime thread's last stall.
    last_stall: Option<(Instant, Duration)>,
    /// The interface that most recently lost its carrier.
    lost_carrier: Option<LostCarrier>,
    sessions: SessionHistory,
    pub(super) stalls: Stalls,
    peers: BTreeMap<NodeId, Peer>,
    /// The last failure of each group on this node, since this node acquired the group.
    failures: BTreeMap<String, Failure>,
    /// Time at which this node last acquired each group.
    acquired_at: BTreeMap<String, Instant>,
    /// Newest first.
    commands: VecDeque<OperatorCommand>,
    drill: Option<ActiveDrill>,
}

#[derive(Debug)]
struct LostCarrier {
    interface: String,
    since: Instant,
    /// The last time at which it had no carrier.
    at: Instant,
    was_set_down: bool,
}

/// A drill in progress. Groups that the node loses meanwhile are attributed to it.
#[derive(Debug)]
struct ActiveDrill {
    node: String,
    period: Range<Instant>,
    user: String,
}

/// A command that an operator ran on this node.
#[derive(Debug)]
struct OperatorCommand {
    at: Instant,
    request: Request,
    user: String,
}

impl OperatorCommand {
    fn takes_over(&self, group: &str) -> bool {
        matches!(&self.request, Request::Takeover { group: target, .. } if applies_to(target, group))
    }

    fn hands_over(&self, group: &str) -> bool {
        matches!(&self.request, Request::Standby { group: target, .. } if applies_to(target, group))
    }

    /// Returns the details of the switchover that this command has caused.
    fn to_cause(&self, cause: Cause) -> CauseDetails {
        let origin = if let Request::Standby { origin, .. } | Request::Takeover { origin, .. } = self.request
        {
            origin
        } else if let Request::Switchover { origin, .. } = self.request {
            origin.or(Some(Origin::Switchover))
        } else {
            return CauseDetails::new(cause);
        };
        CauseDetails { cause, number: origin.map_or(0, |origin| origin as u32), detail: self.user.clone() }
    }
}

/// Observations about a peer.
#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    state: PeerState,
    /// Time of its last heartbeat before it was declared dead.
    last_seen: Instant,
    /// Time at which its heartbeats resumed, after it was dead or nearly so.
    recovered_at: Option<Instant>,
}

impl Peer {
    /// Returns whether the peer was dead for all of `period`, except perhaps for its last moments.
    fn was_dead_throughout(&self, period: Range<Instant>) -> bool {
        let died_before = Instant::ZERO < self.last_seen && self.last_seen <= period.start;
        let has_just_recovered =
            self.recovered_at.is_some_and(|then| period.start < then && period.end.since(then) < RECENT);
        died_before && (self.state == PeerState::Dead || has_just_recovered)
    }
}

#[derive(Debug, Default)]
struct Failure {
    resource: String,
    reason: String,
    count: u32,
    at: Instant,
}

impl Evidence {
    pub(super) fn observe(&mut self, ThreadEvent { at, what }: &ThreadEvent, settings: &Settings) {
        if let Occurrence::Core(change) = what {
            self.handle_change(*change, *at, settings);
        }
        if let Occurrence::Interface { position: index, change, view } = what {
            let name = monitored_interfaces(settings).get(usize::from(*index)).copied().unwrap_or_default();
            self.interface_changed(name, *change, *view, *at);
        }
        if let Occurrence::Services { event } = what {
            self.handle_service_event(event, *at);
        }
        if let Occurrence::Bgp { router, error, .. } = what {
            self.sessions.update(router, error.as_deref(), *at, settings);
        }
    }

    fn interface_changed(&mut self, name: &str, change: InterfaceChange, view: InterfaceView, at: Instant) {
        if matches!(change, InterfaceChange::Down | InterfaceChange::Gone) {
            let was_set_down = view.is_admin_down;
            self.lost_carrier = Some(LostCarrier { interface: name.to_owned(), since: at, at, was_set_down });
        } else if let Some(lost) = self.lost_carrier.as_mut().filter(|lost| lost.interface == name) {
            lost.at = at;
        }
    }

    fn handle_service_event(&mut self, event: &EventKind, at: Instant) {
        if let EventKind::Service { group, service, from, to, reason } = event {
            // xbeat's own stops always pass through the stopping phase.
            let stopped_externally = matches!(
                (from, to),
                (Known(Phase::Running), Known(Phase::Stopped | Phase::Starting))
                    | (Known(Phase::Starting), Known(Phase::Stopped))
            );
            if let Some(reason) = reason {
                self.record_failure(group, service, reason, at);
            } else if stopped_externally {
                // A manual stop does not count as a failure of the service.
                self.record_failure(group, service, "it was stopped or restarted externally", at).count = 0;
            }
        }
        if let EventKind::Check { group, check, to: Known(CheckState::Failed), reason } = event {
            self.record_failure(group, &format!("check {check}"), reason.as_deref().unwrap_or_default(), at);
        }
    }

    fn handle_change(&mut self, change: Change, at: Instant, settings: &Settings) {
        if let Change::Late { by } = change {
            self.last_stall = Some((at, by));
        }
        if let Change::Lease { group, held: false, .. } = change {
            // A takeover of a group that was already here explains no later return.
            let name = settings.group_name(group);
            self.commands.retain(|command| !command.takes_over(name));
        }
        if let Change::Peer { peer, from, to, silent, deadtime } = change {
            let known = self.peers.entry(peer).or_default();
            known.state = to;
            if to == PeerState::Dead {
                known.last_seen = at.before(silent);
            } else if from == PeerState::Dead {
                known.recovered_at = Some(at);
                self.drill.take_if(|drill| drill.node == settings.node_name(peer));
            } else if from == PeerState::Late && silent >= deadtime / 2 {
                // When a link is cut, the deadtime does not expire at the same moment on both sides.
                known.recovered_at = Some(at);
            }
        }
        if let Change::Failed { address, .. } | Change::Vanished { address } = change
            && let Some(vip) = settings.address(address)
        {
            let why = if let Change::Failed { failure, .. } = change {
                describe_add_failure(failure, &vip.interface)
            } else {
                "it was removed externally".to_owned()
            };
            let group = settings.group_name(address.group);
            self.record_failure(group, &format!("address {}", vip.address), &why, at);
        }
    }

    fn record_failure(&mut self, group: &str, resource: &str, reason: &str, at: Instant) -> &mut Failure {
        let known = self.failures.entry(group.to_owned()).or_default();
        let count = if known.resource == resource { known.count.saturating_add(1) } else { 1 };
        let reason = truncate(&sanitize(reason), REASON_MAX);
        *known = Failure { resource: resource.to_owned(), reason, count, at };
        known
    }

    /// Returns why this node, although it held the group, did not serve clients from `began` on.
    fn interruption_cause(&self, group: &str, began: Instant, settings: &Settings) -> CauseDetails {
        // The core counts an outage from one deadtime after a carrier loss, and learns of a failure after
        // it was logged. Earlier faults were counted as separate outages.
        let earliest = began.before(2 * settings.timing.deadtime);
        let is_relevant =
            |lost: &&LostCarrier| lost.at >= earliest && has_vip_on(group, &lost.interface, settings);
        if let Some(outage) = self.sessions.outage_at(group, began, settings) {
            outage.cause.clone()
        } else if let Some(lost) = self.lost_carrier.as_ref().filter(is_relevant) {
            interface_cause(&lost.interface, lost.was_set_down)
        } else if self.failures.get(group).is_some_and(|failure| failure.at >= earliest) {
            CauseDetails { number: 0, ..self.failure_cause(group) }
        } else {
            CauseDetails::new(Cause::Unknown)
        }
    }

    /// Adds to a `cause` since when clients had had no service `at` that time, as far as this thread knows.
    fn fault(&self, cause: CauseDetails, group: &str, at: Instant, settings: &Settings) -> Fault {
        let me = settings.node_name(settings.me);
        let drill = self.drill.as_ref().filter(|drill| drill.node == me && drill.period.contains(&at));
        let carrier = self.lost_carrier.as_ref().filter(|lost| {
            cause.cause == Cause::Interface
                && lost.interface == cause.detail
                && has_vip_on(group, &lost.interface, settings)
        });
        let onsets = [
            drill.map(|drill| drill.period.start),
            carrier.map(|lost| lost.since),
            self.sessions.outage_at(group, at, settings).map(|outage| outage.began),
        ];
        let measured = onsets.into_iter().flatten().map(|onset| (onset, Accuracy::Measured));
        // A stall is reported after seconds, and a full disk before the last write.
        let stall = self.stalls.at(group, at).map(|stall| (*stall.period.start(), Accuracy::Estimated));
        Fault { onset: measured.chain(stall).min(), lapse: lapse(&cause, group, settings), cause }
    }

    /// Records that this node has acquired the group. Returns the takeover that caused that, if
    /// any. A command explains only the first transition after it.
    pub(super) fn record_acquisition(&mut self, group: &str, at: Instant) -> Option<CauseDetails> {
        self.failures.remove(group);
        let before = self.acquired_at.insert(group.to_owned(), at).unwrap_or_default();
        let command =
            self.commands.iter().find(|command| command.at > before && command.takes_over(group))?;
        Some(command.to_cause(Cause::Takeover))
    }

    /// Returns the switchover that has invited `holder` to take the group, if any. It explains only one transition.
    pub(super) fn take_switchover(&mut self, name: &str, holder: &str) -> Option<CauseDetails> {
        let invites = |command: &OperatorCommand| matches!(&command.request, Request::Switchover { group, to, .. } if group == name && to == holder);
        let index = self.commands.iter().position(invites)?;
        Some(self.commands.remove(index)?.to_cause(Cause::Takeover))
    }

    pub(in crate::control) fn record_request(&mut self, request: &Request, user: &str, at: Instant) {
        if request.is_read_only() {
            return;
        }
        self.commands.truncate(COMMANDS_MAX - 1);
        self.commands.push_front(OperatorCommand { at, request: request.clone(), user: sanitize(user) });
    }

    /// Returns the user who ran the newest command that matches `predicate`.
    fn find_user(&self, predicate: impl Fn(&OperatorCommand) -> bool) -> Option<String> {
        self.commands.iter().find(|command| predicate(command)).map(|command| command.user.clone())
    }

    /// Records the start of a drill that was requested on this node. Returns the requesting user.
    pub(in crate::control) fn start_drill(&mut self, node: &str, period: Range<Instant>) -> String {
        let user = self
            .find_user(|command| matches!(&command.request, Request::Drill(Drill::Fail { node: target }) if target == node));
        let user = user.filter(|user| !user.is_empty()).unwrap_or_else(|| "an operator".to_owned());
        self.drill = Some(ActiveDrill { node: node.to_owned(), period, user: user.clone() });
        user
    }

    /// Returns the user whose drill targets `node` at this time.
    pub(in crate::control) fn drill_user(&self, node: &str, at: Instant) -> Option<&String> {
        let drill = self.drill.as_ref().filter(|drill| drill.node == node && drill.period.contains(&at));
        drill.map(|drill| &drill.user)
    }

    /// Returns the user who confirmed that `node` is down.
    pub(super) fn confirming_user(&self, node: &str) -> Option<String> {
        self.find_user(|OperatorCommand { request, .. }| {
            matches!(request, Request::ConfirmDown { node: target } if target == node)
                || matches!(request, Request::Maintenance { without: Some(target), .. } if target == node)
        })
    }

    /// Returns why this node has lost a group, which is unknown if the next holder is the better source.
    fn loss_cause(
        &self,
        group: GroupId,
        reason: LeaseReason,
        at: Instant,
        context: &NodeContext<'_>,
    ) -> CauseDetails {
        let name = context.settings.group_name(group);
        match reason {
            LeaseReason::Standby => {
                let command = self.commands.iter().find(|command| command.hands_over(name));
                command
                    .map_or_else(|| CauseDetails::new(Cause::Standby), |found| found.to_cause(Cause::Standby))
            }
            LeaseReason::Takeover | LeaseReason::Superseded => CauseDetails::default(),
            LeaseReason::Duplicate => CauseDetails::new(Cause::Duplicate),
            LeaseReason::Failback => CauseDetails::new(Cause::Failback),
            LeaseReason::Connectivity => CauseDetails::new(Cause::Connectivity),
            LeaseReason::Leaving => CauseDetails::new(Cause::Stopped),
            LeaseReason::NotEligible => CauseDetails::new(Cause::Configuration),
            LeaseReason::NoCarrier => self.access_cause(name, at, context).unwrap_or_else(|| failed("")),
            LeaseReason::NoBgpSession => self
                .access_cause(name, at, context)
                .unwrap_or_else(|| failed("BGP: no session could announce its virtual IPs")),
            LeaseReason::NoProbePort => {
                let port = context.settings.groups.get(group.index()).and_then(|group| group.probe_port);
                failed(&format!("probe port {}: it could not be opened", port.unwrap_or_default()))
            }
            LeaseReason::Unreachable => self
                .carrier_loss_cause(at, context)
                .unwrap_or_else(|| failed("the clients' network: it was cut off from the other nodes")),
            LeaseReason::Lossy => failed("the clients' network: it kept losing packets"),
            LeaseReason::Failed | LeaseReason::Unhealthy => self
                .stalls
                .at(name, at)
                .map_or_else(|| self.failure_cause(name), |stall| failed(&stall.detail)),
            LeaseReason::FencingFailed | LeaseReason::NotStopped => self.failure_cause(name),
            LeaseReason::Preempted => self
                .stale_holder_cause(name, at, context.settings)
                .unwrap_or_else(|| self.lease_expiry_cause(reason, at, context)),
            LeaseReason::Expired | LeaseReason::PingLost | LeaseReason::SendFailed => {
                self.lease_expiry_cause(reason, at, context)
            }
            LeaseReason::Majority | LeaseReason::TieBreak | LeaseReason::Resumed => CauseDetails::default(),
        }
    }

    /// Returns the lost BGP session or carrier that kept clients from `group`.
    fn access_cause(&self, group: &str, at: Instant, context: &NodeContext<'_>) -> Option<CauseDetails> {
        let outage = self.sessions.outage_at(group, at, context.settings);
        outage.map(|outage| outage.cause.clone()).or_else(|| self.carrier_loss_cause(at, context))
    }

    fn failure_cause(&self, group: &str) -> CauseDetails {
        let Some(Failure { resource: what, reason: why, count, .. }) = self.failures.get(group) else {
            return CauseDetails::new(Cause::Failed);
        };
        let what = if why.is_empty() { what.clone() } else { format!("{what}: {why}") };
        CauseDetails { cause: Cause::Failed, number: *count, detail: what }
    }

    /// Returns the cause of a preemption that no election explains, because the other nodes lacked a majority.
    /// The higher epoch then came from an earlier holder, which has resumed with its clock behind.
    fn stale_holder_cause(&self, group: &str, at: Instant, settings: &Settings) -> Option<CauseDetails> {
        let acquired_at = *self.acquired_at.get(group)?;
        let eligible = &settings.find_group(group)?.prefer;
        let absent = self.peers.iter().filter(|(_, peer)| peer.was_dead_throughout(acquired_at..at));
        let present_peers = settings.listed().saturating_sub(1 + absent.clone().count());
        if settings.quorum.policy != Policy::Majority || present_peers > settings.listed() / 2 {
            return None;
        }
        let (node, _) =
            absent.filter(|(node, _)| eligible.contains(node)).max_by_key(|(_, peer)| peer.last_seen)?;
        let detail = format!("{} returned with an outdated lease", settings.node_name(*node));
        Some(CauseDetails { detail, ..CauseDetails::new(Cause::Link) })
    }

    /// Returns why the peers did not renew the lease in time: this node stalled, or heartbeats were lost.
    fn lease_expiry_cause(
        &self,
        reason: LeaseReason,
        at: Instant,
        context: &NodeContext<'_>,
    ) -> CauseDetails {
        if let Some(user) = self.drill_user(context.settings.node_name(context.settings.me), at) {
            return CauseDetails::with_detail(Cause::OneWayLink, user.clone());
        }
        let is_recent = |then: Instant| at.since(then) < RECENT;
        let deadtime = context.settings.timing.deadtime;
        let late = self.last_stall.filter(|(then, by)| is_recent(*then) && *by >= deadtime / 2);
        if let Some((_, by)) = late {
            let number = u32::try_from(by.as_millis()).unwrap_or(u32::MAX);
            return CauseDetails { number, ..CauseDetails::new(Cause::Stalled) };
        }
        if let Some(details) = self.carrier_loss_cause(at, context) {
            return details;
        }
        let tie_break = context.settings.tie_break_ping.and_then(|index| context.settings.pings.get(index));
        if let Some(ping) = tie_break.filter(|_| reason == LeaseReason::PingLost) {
            let targets = Vec::from_iter(ping.targets.iter().map(ToString::to_string)).join(", ");
            return CauseDetails::with_detail(Cause::Link, format!("{targets} stopped answering pings"));
        }
        let peer_recovered = self.peers.values().filter_map(|peer| peer.recovered_at).any(is_recent);
        if reason == LeaseReason::Preempted && peer_recovered {
            return CauseDetails::new(Cause::Link);
        }
        if reason == LeaseReason::Preempted && context.settings.quorum.policy == Policy::Majority {
            // No other node can get a majority before this node's lease expires by its own clock, so that
            // clock must have been paused.
            return CauseDetails::new(Cause::Stalled);
        }
        let last_seen = context.snapshot.nodes.iter().filter_map(|node| node.valid_at).max();
        let receives_heartbeats = last_seen.is_some_and(|last_seen| at.since(last_seen) < deadtime / 2);
        if receives_heartbeats {
            return CauseDetails::new(Cause::OneWayLink);
        }
        CauseDetails::with_detail(Cause::Link, describe_peer_loss_order(context).unwrap_or_default())
    }

    /// Returns the cause for a link or VIP interface that has no carrier, or had none a moment ago.
    fn carrier_loss_cause(&self, at: Instant, context: &NodeContext<'_>) -> Option<CauseDetails> {
        let settings = context.settings;
        let lost = monitored_interfaces(settings)
            .into_iter()
            .zip(context.interfaces)
            .filter(|(_, view)| !view.has_carrier);
        let mut lost: Vec<(&str, bool)> = lost.map(|(name, view)| (name, view.is_admin_down)).collect();
        lost.sort_by_key(|(name, _)| !carries_heartbeats(name, settings));
        let before = self.lost_carrier.as_ref().filter(|lost| at.since(lost.at) < CARRIER_RECENT);
        let before = before.map(|lost| (lost.interface.as_str(), lost.was_set_down));
        let (name, is_set_down) = lost.first().copied().or(before)?;
        Some(interface_cause(name, is_set_down))
    }
}

/// The evidence about one group.
pub(super) struct GroupEvidence<'a> {
    pub(super) evidence: &'a Evidence,
    pub(super) group: GroupId,
    pub(super) context: NodeContext<'a>,
}

impl Environment for GroupEvidence<'_> {
    fn me(&self) -> NodeId {
        self.context.settings.me
    }

    fn node_name(&self, node: NodeId) -> String {
        self.context.settings.node_name(node).to_owned()
    }

    fn wall_time(&self, at: Instant) -> WallTime {
        to_wall_time(wall_time(at))
    }

    fn timing(&self) -> Timing {
        self.context.settings.timing
    }

    fn is_indirect(&self) -> bool {
        let group = self.context.settings.groups.get(self.group.index());
        group.is_some_and(|group| group.needs_agent())
    }

    fn in_maintenance(&self) -> bool {
        self.context.snapshot.maintenance
    }

    fn lease_loss(&self, reason: LeaseReason, at: Instant) -> Fault {
        let settings = self.context.settings;
        let cause = self.evidence.loss_cause(self.group, reason, at, &self.context);
        self.evidence.fault(cause, settings.group_name(self.group), at, settings)
    }

    fn interruption(&self, began: Instant) -> Fault {
        let settings = self.context.settings;
        let name = settings.group_name(self.group);
        self.evidence.fault(self.evidence.interruption_cause(name, began, settings), name, began, settings)
    }
}

/// Returns whether clients were served while a lease ran out for this cause.
pub(super) fn lapse(details: &CauseDetails, group: &str, settings: &Settings) -> Lapse {
    let Some(group) = settings.find_group(group) else { return Lapse::Served };
    let has_processes = !(group.services.services.is_empty() && group.services.checks.is_empty());
    // A load balancer may reach the probe port on any interface.
    let shares_path = group.probe_port.is_some()
        || group.addresses.iter().any(|vip| vip.routed || carries_heartbeats(&vip.interface, settings));
    // In a drill, the node knows exactly when it stopped serving.
    let is_drill = details.cause == Cause::OneWayLink && !details.detail.is_empty();
    let is_network = matches!(details.cause, Cause::Link | Cause::OneWayLink | Cause::Interface) && !is_drill;
    if details.cause == Cause::Stalled && has_processes {
        // What stalls the realtime thread also stalls the services, even if the kernel still responds.
        Lapse::Unserved
    } else if details.cause == Cause::Stalled || is_network && shares_path {
        Lapse::Unknown
    } else {
        Lapse::Served
    }
}

fn carries_heartbeats(interface: &str, settings: &Settings) -> bool {
    settings.own_networks().any(|network| network.interface == interface)
}

/// A peer that no longer votes.
struct LostPeer<'a> {
    name: &'a str,
    last_seen: Instant,
    was_stopped: bool,
}

/// Names the peers in the order in which their heartbeats stopped. Returns `None` if all went silent together, as
/// when this node is partitioned.
fn describe_peer_loss_order(context: &NodeContext<'_>) -> Option<String> {
    let settings = context.settings;
    let others = settings.known_nodes().filter(|(id, _)| *id != settings.me);
    let mut peers = Vec::from_iter(others.map(|(id, node)| {
        let view = context.snapshot.nodes.get(id.index()).copied().unwrap_or_default();
        LostPeer {
            name: &node.name,
            last_seen: view.valid_at.unwrap_or_default(),
            was_stopped: view.is_leaving,
        }
    }));
    peers.sort_unstable_by_key(|peer| (peer.last_seen, peer.name));
    let newest = peers.last()?.last_seen;
    let (earlier, last): (Vec<_>, Vec<_>) =
        peers.into_iter().partition(|peer| newest.since(peer.last_seen) > settings.timing.deadtime);
    let [earlier_text, last_text] = [&earlier, &last].map(|peers| describe_peer_loss(peers));
    if earlier.is_empty() {
        last.iter().any(|peer| peer.was_stopped).then_some(last_text)
    } else {
        Some(format!("{earlier_text}, then {last_text}"))
    }
}

/// Returns a text such as `beta went silent and gamma was stopped`.
fn describe_peer_loss(peers: &[LostPeer<'_>]) -> String {
    let (stopped, silent): (Vec<_>, Vec<_>) = peers.iter().partition(|peer| peer.was_stopped);
    let stopped_verb = if stopped.len() == 1 { "was stopped" } else { "were stopped" };
    let parts = [(silent, "went silent"), (stopped, stopped_verb)].into_iter();
    let parts = parts.filter(|(peers, _)| !peers.is_empty()).map(|(peers, verb)| {
        format!("{} {verb}", Vec::from_iter(peers.iter().map(|peer| peer.name)).join(", "))
    });
    Vec::from_iter(parts).join(" and ")
}

/// Returns whether a command for `target` applies to `group`. `None` targets all groups.
fn applies_to(target: &Option<String>, group: &str) -> bool {
    target.as_ref().is_none_or(|target| target == group)
}

fn has_vip_on(group: &str, interface: &str, settings: &Settings) -> bool {
    settings
        .find_group(group)
        .is_some_and(|group| group.addresses.iter().any(|vip| vip.interface == interface))
}

fn failed(detail: &str) -> CauseDetails {
    CauseDetails::with_detail(Cause::Failed, detail)
}

fn interface_cause(name: &str, is_set_down: bool) -> CauseDetails {
    let number = if is_set_down { ADMIN_DOWN } else { 0 };
    CauseDetails { cause: Cause::Interface, number, detail: name.to_owned() }
}
