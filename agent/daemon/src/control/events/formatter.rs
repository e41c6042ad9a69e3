//! Converts messages from the other threads into events, replacing numeric ids with configured names.

use std::sync::Arc;
use std::time::Duration;

use agent_api::event::{AgentEvent, EventKind};
use agent_api::executor::protocol::Commits;
use agent_api::problem::Details;
use agent_api::states::{
    AddressChange, CheckState, ConnectionsChange, FenceChange, GateState, InstanceState, InterfaceChange,
    LeaseChange, LineState, MaintenanceChange, NodeChange, PingState, Word::Known,
};
use agent_api::time::saturating_u64;
use agent_common::{GroupId, LinkId, NodeId};
use agent_config::addresses::monitored_interfaces;
use agent_config::consistency;
use agent_config::settings::Settings;
use agent_core::drain::DrainOutcome;
use agent_core::{
    AddressRef, Change, Differences, Failure, GateActor, GroupState, LeaseReason, LinkState, PeerState,
};

use crate::channels::clients::CONNECTIONS_MAX;
use crate::channels::drain_view::DrainProgress;
use crate::channels::thread_events::{
    AddressGuard, ConnectionEvent, DuplicateReport, InterfaceView, LineChange, Occurrence, ThreadEvent,
};
use crate::control::voters;

/// The log level of an event. Warnings need an operator's attention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    Warning,
    Info,
}

impl Severity {
    pub(in crate::control) const fn warning_if(is_warning: bool) -> Self {
        if is_warning { Self::Warning } else { Self::Info }
    }
}

#[derive(Debug)]
pub struct EventFormatter {
    settings: Arc<Settings>,
    /// Peer states by node id. A peer that is leaving cleanly causes no warnings.
    peers: Vec<PeerState>,
}

impl EventFormatter {
    pub fn new(settings: &Arc<Settings>) -> Self {
        Self { settings: Arc::clone(settings), peers: vec![PeerState::Unknown; settings.nodes.len()] }
    }

    /// Uses the names in `settings` from now on.
    pub fn set_settings(&mut self, settings: &Arc<Settings>) {
        self.settings = Arc::clone(settings);
    }

    /// Returns the events for a message: none for an internal one such as a command result, one per virtual
    /// IP for a gate change, and otherwise one.
    pub fn format(&mut self, message: &ThreadEvent) -> Vec<(EventKind, Severity)> {
        let event = match &message.what {
            Occurrence::Core(Change::Gate { group, open, by }) => {
                return self.gate_events(*group, *open, *by);
            }
            Occurrence::Core(change) => self.change_event(*change),
            Occurrence::Answer { .. }
            | Occurrence::PeerIdentified { .. }
            | Occurrence::Datagram { .. }
            | Occurrence::DatagramSent
            | Occurrence::AddressRefused { .. }
            | Occurrence::NotAddable { .. } => None,
            Occurrence::Ping { group, from, to } => {
                let ping = self.settings.pings.get(usize::from(*group));
                let group = ping.map_or_default(|ping| ping.name.clone());
                let kind = EventKind::Ping { group, from: Known(*from), to: Known(*to) };
                Some((kind, Severity::warning_if(*to == PingState::Dead)))
            }
            Occurrence::Bgp { router, state, error } => {
                let kind =
                    EventKind::Bgp { router: router.clone(), to: Known(*state), reason: error.clone() };
                Some((kind, Severity::warning_if(error.is_some())))
            }
            Occurrence::SelfFenced { group } => Some((self.self_fence_event(*group), Severity::Warning)),
            Occurrence::Interface { position: index, change, view } => {
                Some(self.interface_event(usize::from(*index), *change, *view))
            }
            Occurrence::Line { line, change } => self.serial_line_event(*line, *change),
            Occurrence::DuplicateNode { duplicate } => {
                Some((self.duplicate_node_event(duplicate), Severity::Warning))
            }
            Occurrence::WatchdogFailed { why } => {
                let kind = EventKind::agent(&format!(
                    "the watchdog device fails, and may reset this machine: {}",
                    why.text()
                ));
                Some((kind, Severity::Warning))
            }
            Occurrence::ServiceProblems => None,
            Occurrence::Connections { event: change } => Some(self.connections_event(*change)),
            Occurrence::Services { event } => {
                Some(((**event).clone(), Severity::warning_if(needs_attention(event))))
            }
            Occurrence::Address { address, done } => {
                Some((self.address_event(*address, *done, None, None), Severity::Info))
            }
            Occurrence::Defended { address, claimant } => {
                let mac = claimant.map(|byte| format!("{byte:02x}")).join(":");
                let reason = Some(format!("another host claimed it from MAC address {mac}"));
                Some((self.address_event(*address, AddressChange::Defended, reason, None), Severity::Warning))
            }
        };
        event.into_iter().collect()
    }

    fn change_event(&mut self, change: Change) -> Option<(EventKind, Severity)> {
        Some(match change {
            Change::Peer { peer, from, to, silent: gap, deadtime } => {
                if let Some(state) = self.peers.get_mut(peer.index()) {
                    *state = to;
                }
                let is_warning = to == PeerState::Dead && from != PeerState::Leaving;
                (self.peer_event(peer, [from, to], gap, deadtime, None)?, Severity::warning_if(is_warning))
            }
            Change::Restarted { peer, incarnation } => {
                let states = [self.peer_state(peer); 2];
                let kind =
                    self.peer_event(peer, states, Duration::ZERO, Duration::ZERO, Some(incarnation))?;
                (kind, Severity::Info)
            }
            Change::Link { peer, link, from, to } => self.link_event(peer, link, [from, to])?,
            Change::Group { group, from, to, holder, epoch } => {
                let kind = EventKind::Group {
                    group: self.group_name(group),
                    from: Known(from),
                    to: Known(to),
                    holder: holder.map(|holder| self.node_name(holder)),
                    epoch,
                };
                (kind, Severity::warning_if(to == GroupState::Failed))
            }
            Change::SplitBrain { group, other, lasted } => self.split_brain_event(group, other, lasted),
            // `transitions` derives the outages from these.
            Change::Serving { .. } | Change::Unserved { .. } => return None,
            Change::Failed { address, failure, attempts } => {
                let reason = Some(failure_text(failure));
                let kind = self.address_event(address, AddressChange::Failed, reason, Some(attempts));
                (kind, Severity::Warning)
            }
            Change::Vanished { address } => {
                let reason = "it was removed externally; restoring it".to_owned();
                (self.address_event(address, AddressChange::Vanished, Some(reason), None), Severity::Warning)
            }
            Change::Lease { group, held, reason } => self.lease_event(group, held, reason),
            Change::Vote { group, epoch, candidate } => {
                let candidate = candidate.map(|node| self.node_name(node));
                (EventKind::Vote { group: self.group_name(group), epoch, candidate }, Severity::Info)
            }
            // Handled by `gate_events`, which emits one event per virtual IP.
            Change::Gate { .. } => return None,
            Change::Voters { membership } => {
                let voters = voters::summary(&membership, &self.settings);
                (EventKind::config("voters", &voters, None), Severity::Info)
            }
            Change::Maintenance { on } => {
                let to = if on { MaintenanceChange::On } else { MaintenanceChange::Off };
                (self.maintenance_event(to, None, None), Severity::Info)
            }
            Change::Reserved { group, node } => {
                let to = node.map_or(MaintenanceChange::Unreserved, |_| MaintenanceChange::Reserved);
                (self.maintenance_event(to, Some(group), node), Severity::Info)
            }
            Change::RebootLock { node } => {
                let to = node.map_or(MaintenanceChange::RebootUnlocked, |_| MaintenanceChange::RebootLocked);
                (self.maintenance_event(to, None, node), Severity::Info)
            }
            Change::Configuration { peer, differences } => self.config_event(peer, differences),
            Change::Duplicate { node, is_duplicated } => self.duplicate_event(node, is_duplicated)?,
            Change::Quorum { has_quorum } => (
                EventKind::Agent(AgentEvent::Quorum { quorum: has_quorum }),
                Severity::warning_if(!has_quorum),
            ),
            Change::Late { by } => (
                EventKind::Agent(AgentEvent::Late { lateness_us: saturating_u64(by.as_micros()) }),
                Severity::Info,
            ),
        })
    }

    fn duplicate_event(&self, node: NodeId, is_duplicated: bool) -> Option<(EventKind, Severity)> {
        let to = if is_duplicated { NodeChange::Duplicated } else { NodeChange::Unique };
        let reason = (is_duplicated && node == self.settings.me)
            .then(|| "until then, only `xbeat events` shows the states of the peers".to_owned());
        let kind = EventKind::node(&self.known_node_name(node)?, node, to, reason);
        Some((kind, Severity::warning_if(is_duplicated)))
    }

    fn link_event(
        &self,
        peer: NodeId,
        link: LinkId,
        [from, to]: [LinkState; 2],
    ) -> Option<(EventKind, Severity)> {
        let peer_name = self.known_node_name(peer)?;
        let link = self.settings.link_name(link);
        let is_warning = to == LinkState::Dead && self.peer_state(peer) != PeerState::Leaving;
        let kind = EventKind::Link { peer: peer_name, link, from: Known(from), to: Known(to) };
        Some((kind, Severity::warning_if(is_warning)))
    }

    fn split_brain_event(&self, group: GroupId, other: NodeId, duration: Duration) -> (EventKind, Severity) {
        let group = self.group_name(group);
        let node = self.node_name(other);
        (
            EventKind::SplitBrain { group, node, lasted_ms: saturating_u64(duration.as_millis()) },
            Severity::Warning,
        )
    }

    fn lease_event(&self, group: GroupId, held: bool, reason: LeaseReason) -> (EventKind, Severity) {
        let to = Known(if held { LeaseChange::Held } else { LeaseChange::Lost });
        let kind = EventKind::Lease { group: self.group_name(group), to, reason: reason.text().to_owned() };
        (kind, Severity::warning_if(!held && reason.is_unplanned()))
    }

    fn maintenance_event(
        &self,
        to: MaintenanceChange,
        group: Option<GroupId>,
        node: Option<NodeId>,
    ) -> EventKind {
        EventKind::Maintenance {
            to: Known(to),
            group: group.map(|group| self.group_name(group)),
            node: node.map(|node| self.node_name(node)),
            user: None,
        }
    }

    /// Builds the event that reports whether a peer's configuration matches this node's.
    fn config_event(&self, peer: NodeId, differences: Differences) -> (EventKind, Severity) {
        let name = self.node_name(peer);
        let phrases = consistency::differing_parts(differences, &self.settings);
        if phrases.is_empty() {
            let reason = Some(format!("{name} has the same configuration"));
            return (EventKind::config("configuration", "agrees", reason), Severity::Info);
        }
        let reason =
            Some(Details::ConfigDiffers { parts: phrases, effects: Vec::new() }.on(&name).to_string());
        (EventKind::config("configuration", "differs", reason), Severity::Warning)
    }

    fn peer_event(
        &self,
        peer: NodeId,
        [from, to]: [PeerState; 2],
        gap: Duration,
        deadtime: Duration,
        incarnation: Option<u64>,
    ) -> Option<EventKind> {
        Some(EventKind::Peer {
            peer: self.known_node_name(peer)?,
            from: Known(from),
            to: Known(to),
            silent_ms: saturating_u64(gap.as_millis()),
            silent_us: saturating_u64(gap.as_micros()),
            deadtime_ms: saturating_u64(deadtime.as_millis()),
            incarnation,
        })
    }

    fn gate_events(&self, id: GroupId, open: bool, by: GateActor) -> Vec<(EventKind, Severity)> {
        let addresses = self.settings.groups.get(id.index()).into_iter().flat_map(|group| &group.addresses);
        let severity = Severity::warning_if(!open && by == GateActor::Kernel);
        addresses
            .map(|address| EventKind::Gate {
                address: address.address.to_string(),
                to: Known(if open { GateState::Open } else { GateState::Closed }),
                by: Known(by),
                group: self.group_name(id),
            })
            .map(|kind| (kind, severity))
            .collect()
    }

    fn interface_event(
        &self,
        index: usize,
        change: InterfaceChange,
        view: InterfaceView,
    ) -> (EventKind, Severity) {
        let kind = EventKind::Interface {
            interface: monitored_interfaces(&self.settings)
                .get(index)
                .copied()
                .unwrap_or_default()
                .to_owned(),
            to: Known(change),
            index: view.index,
            receive_mode: view.mode.map(|mode| mode.word().to_owned()),
            gate: view.guard.label().map(str::to_owned),
        };
        let is_lost = matches!(change, InterfaceChange::Gone | InterfaceChange::Down);
        (kind, Severity::warning_if(is_lost || view.guard == AddressGuard::Missing))
    }

    fn serial_line_event(&self, number: u8, change: LineChange) -> Option<(EventKind, Severity)> {
        let line = self.settings.serial_lines().into_iter().nth(usize::from(number))?;
        let (to, reason) = match change {
            LineChange::Open => (LineState::Open, None),
            LineChange::Lost(loss) => (LineState::Lost, Some(loss.text())),
        };
        let severity = Severity::warning_if(reason.is_some());
        let device = line.device.display().to_string();
        let link = self.settings.link_name(line.link);
        Some((EventKind::Line { device, link, to: Known(to), reason }, severity))
    }

    fn connections_event(&self, change: ConnectionEvent) -> (EventKind, Severity) {
        let (to, group, reason) = match change {
            ConnectionEvent::Ended { group, previous_holder: node, count } => {
                let kind = EventKind::ConnectionsEnded {
                    group: self.group_name(group),
                    node: self.node_name(node),
                    count,
                };
                return (kind, Severity::Info);
            }
            ConnectionEvent::Drain { group, progress: DrainProgress { node, connections, outcome, .. } } => {
                let is_expected = matches!(
                    outcome,
                    None | Some(DrainOutcome::Finished | DrainOutcome::Returned | DrainOutcome::Cancelled)
                );
                let kind = EventKind::Drain {
                    group: self.group_name(group),
                    node: self.node_name(node),
                    connections,
                    outcome: outcome.map(Known),
                };
                return (kind, Severity::warning_if(!is_expected));
            }
            ConnectionEvent::Missing { group, count } => {
                let kind = EventKind::ClientsMissing { group: self.group_name(group), count };
                return (kind, Severity::warning_if(count > 0));
            }
            ConnectionEvent::Full => {
                let reason = format!(
                    "clients have more than {CONNECTIONS_MAX} connections: after a failover, the newest ones are not reset and must time out"
                );
                (ConnectionsChange::Full, None, reason)
            }
            ConnectionEvent::Forbidden { group } => {
                let group = self.group_name(group);
                let reason = format!(
                    "this node's firewall drops the packets that reset client connections of {group}: allow outgoing \
                     TCP from its virtual IPs"
                );
                (ConnectionsChange::Forbidden, Some(group), reason)
            }
        };
        (EventKind::Connections { to: Known(to), group, reason }, Severity::Warning)
    }

    fn duplicate_node_event(&self, duplicate: &DuplicateReport) -> EventKind {
        let link = duplicate.link.and_then(|id| self.settings.links.iter().find(|link| link.id == id));
        let interface = link.map(|link| match link.network() {
            Some(network) => network.interface.clone(),
            None => self.settings.link_name(link.id),
        });
        EventKind::Agent(AgentEvent::DuplicateNode {
            to: "rival".to_owned(),
            address: duplicate.address.map(|address| address.to_string()),
            interface,
            incarnation: duplicate.incarnation,
        })
    }

    fn self_fence_event(&self, group: GroupId) -> EventKind {
        let consequence = match self.settings.watchdog {
            Some(_) => ": the watchdog resets this machine",
            None => ", and there is no [watchdog]: stop this node",
        };
        EventKind::Fence {
            node: self.node_name(self.settings.me),
            to: Known(FenceChange::SelfFence),
            reason: format!(
                "it still has a virtual IP of {}, which it may no longer serve{consequence}",
                self.group_name(group)
            ),
        }
    }

    fn address_event(
        &self,
        at: AddressRef,
        to: AddressChange,
        reason: Option<String>,
        attempts: Option<u32>,
    ) -> EventKind {
        let address = self.settings.address(at).map(|settings| settings.address.to_string());
        let address = address.unwrap_or_default();
        let group = self.group_name(at.group);
        EventKind::Address { address, to: Known(to), group, reason, attempts }
    }

    fn peer_state(&self, peer: NodeId) -> PeerState {
        self.peers.get(peer.index()).copied().unwrap_or_default()
    }

    fn node_name(&self, id: NodeId) -> String {
        self.settings.node_name(id).to_owned()
    }

    /// Returns the node's name, or `None` if the node has not joined or was removed.
    fn known_node_name(&self, id: NodeId) -> Option<String> {
        Some(self.node_name(id)).filter(|name| !name.is_empty())
    }

    fn group_name(&self, id: GroupId) -> String {
        self.settings.group_name(id).to_owned()
    }
}

/// Returns whether an event only describes the reception of heartbeats. That changes every few seconds on a host
/// whose clone has its IP address.
pub(in crate::control) fn is_about_reception(event: &EventKind) -> bool {
    let is_holder_seen_or_lost = matches!(event, EventKind::Group { from, to, .. } if from == to);
    is_holder_seen_or_lost
        || matches!(
            event,
            EventKind::Peer { .. }
                | EventKind::Link { .. }
                | EventKind::Late(_)
                | EventKind::Agent(AgentEvent::Quorum { .. })
        )
}

/// Returns whether an event from the services thread is logged as a warning.
fn needs_attention(event: &EventKind) -> bool {
    matches!(
        event,
        EventKind::Executor { reason: Some(_), .. }
            | EventKind::Services { reason: Some(_), .. }
            | EventKind::Service { reason: Some(_), .. }
            | EventKind::Program { reason: Some(_), .. }
            | EventKind::Etcd { reason: Some(_), .. }
            | EventKind::Hook { .. }
            | EventKind::Check { to: Known(CheckState::Failed), .. }
            | EventKind::Database { to: Known(InstanceState::Disconnected), .. }
            | EventKind::Commits { to: Known(Commits::Degraded), .. }
    ) || matches!(event, EventKind::Fence { to, .. } if *to != Known(FenceChange::DeviceWorks))
}

/// Explains why this node cannot add a virtual IP, naming the interface and the setting to check.
pub(in crate::control) fn describe_add_failure(failure: Failure, interface: &str) -> String {
    match failure {
        Failure::NoInterface => format!("there is no interface {interface}"),
        Failure::NoGate => format!("{interface} has no gate attached, so nothing is served on it"),
        Failure::NoIpv6 => {
            // sysctl treats a dot as a separator, so a dot in an interface name is written as a slash.
            let key = interface.replace('.', "/");
            format!(
                "{interface} has no IPv6: `sysctl net.ipv6.conf.{key}.disable_ipv6` must be 0, and its MTU at least 1280"
            )
        }
        Failure::NotPermitted | Failure::Refused(_) | Failure::TimedOut => failure_text(failure),
    }
}

fn failure_text(failure: Failure) -> String {
    match failure {
        Failure::NoInterface => "the interface does not exist".to_owned(),
        Failure::NoGate => "the interface has no gate attached: nothing is served on it".to_owned(),
        Failure::NoIpv6 => "IPv6 is disabled on the interface".to_owned(),
        Failure::NotPermitted => "not permitted: the agent needs CAP_NET_ADMIN".to_owned(),
        Failure::Refused(errno) => {
            let errno = nix::errno::Errno::from_raw(errno);
            format!("the kernel refused: {}", errno.desc())
        }
        Failure::TimedOut => "timed out".to_owned(),
    }
}
