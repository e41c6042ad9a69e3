//! The control thread's state, from which the status and the metrics are built.

use std::collections::BTreeMap;
use std::sync::Arc;

use agent_api::notifications::DeliveryStatus;
use agent_api::problem::Details;
use agent_api::version::OLDEST_SUPPORTED;
use agent_common::{GroupId, NodeId};
use agent_config::addresses::monitored_interfaces;
use agent_config::settings::Settings;
use agent_core::config::{GateKind, Policy};
use agent_core::reports::NodeReport;
use agent_core::{AddressRef, Failure, Instant, NodeView, PeerState, Snapshot};
use agent_kernel::xdp::counters::KernelView;

use crate::channels::clients::ClientsView;
use crate::channels::executor::ExecutorView;
use crate::channels::pings::PingView;
use crate::channels::routes::SharedBgpView;
use crate::channels::stats::Stats;
use crate::channels::thread_events::InterfaceView;
use crate::control::events::maintenance::MaintenanceOrigin;
use crate::control::heartbeat_gaps::GapTracker;
use crate::control::reachability::results::ProbeResults;
use crate::control::reachability::suspicion::Suspicion;
use crate::control::reports::{CarriedReports, PeerReports};
use crate::control::status::releases::Releases;
use crate::control::transitions::TransitionHistory;
use crate::handover::kept_standby::KeptStandby;
use crate::handover::prepared::Prepared;
use crate::handover::process::Process;

/// The control thread's state of the agent, apart from the core's snapshots.
pub struct AgentInfo {
    pub settings: Arc<Settings>,
    pub stats: Arc<Stats>,
    /// Kernel maps that the control thread reads and writes.
    pub kernel: Box<dyn KernelView>,
    /// In the order of [`monitored_interfaces`].
    pub interfaces: Vec<InterfaceView>,
    pub gate: GateKind,
    pub process: Process,
    /// The version of xbeat on each node.
    pub releases: Releases,
    pub transitions: TransitionHistory,
    /// The latest report of `xbeat notice` for each recipient, and its time.
    pub deliveries: BTreeMap<String, (Instant, DeliveryStatus)>,
    /// The reports that peers send in their heartbeats, such as their problems.
    pub reports: PeerReports,
    pub maintenance: MaintenanceOrigin,
    /// For each virtual IP, why the last attempt or precheck to add it failed.
    pub address_failures: BTreeMap<AddressRef, Failure>,
    pub probe_results: ProbeResults,
    pub suspicions: BTreeMap<GroupId, Suspicion>,
    /// The reasons not to reload the edited files.
    pub reload_blockers: Vec<Details>,
    pub gaps: GapTracker,
    pub clients: Arc<ClientsView>,
    pub bgp: SharedBgpView,
    pub prepared: Prepared,
    pub kept_standby: KeptStandby,
}

/// All the inputs to the status and the metrics at one point in time.
#[derive(Clone, Copy)]
pub struct StatusInputs<'a> {
    pub agent: &'a AgentInfo,
    pub snapshot: &'a Snapshot,
    pub pings: &'a PingView,
    pub services: &'a ExecutorView,
    pub now: Instant,
}

impl AgentInfo {
    /// Creates the state of an agent that has just started, and has received nothing yet.
    pub fn new(
        settings: Arc<Settings>,
        kernel: Box<dyn KernelView>,
        gate: GateKind,
        process: Process,
    ) -> Self {
        Self {
            reports: PeerReports::new(&settings, CarriedReports::default()),
            settings,
            stats: Arc::default(),
            kernel,
            interfaces: Vec::new(),
            gate,
            process,
            releases: Releases::default(),
            transitions: TransitionHistory::default(),
            deliveries: BTreeMap::new(),
            maintenance: MaintenanceOrigin::default(),
            address_failures: BTreeMap::new(),
            probe_results: ProbeResults::default(),
            suspicions: BTreeMap::new(),
            reload_blockers: Vec::new(),
            gaps: GapTracker::default(),
            clients: Arc::default(),
            bgp: Arc::default(),
            prepared: Prepared::default(),
            kept_standby: KeptStandby::default(),
        }
    }

    pub(in crate::control) fn interface(&self, name: &str) -> Option<&InterfaceView> {
        self.interfaces.get(monitored_interfaces(&self.settings).iter().position(|known| *known == name)?)
    }
}

impl StatusInputs<'_> {
    /// Returns the report of a reachable peer, if it is known.
    pub(in crate::control) fn peer_report(&self, id: NodeId) -> Option<&NodeReport> {
        self.agent.reports.exchange.report(id).filter(|_| self.is_reachable(id))
    }

    /// Returns the problem of a reachable peer whose report is unknown.
    pub(in crate::control) fn missing_report(&self, id: NodeId) -> Option<Details> {
        self.agent.reports.missing(id, self.now, &self.agent.settings).filter(|_| self.is_connected(id))
    }

    /// Returns the problem of a reachable peer whose release is too old.
    pub(in crate::control) fn unsupported_release(&self, id: NodeId) -> Option<Details> {
        let version = self
            .agent
            .releases
            .get(id)
            .filter(|release| *release < OLDEST_SUPPORTED && self.is_reachable(id))?;
        Some(Details::ReleaseUnsupported {
            version: version.to_string(),
            oldest: OLDEST_SUPPORTED.to_string(),
        })
    }

    /// Returns whether heartbeats pass in both directions between this node and a peer.
    pub(in crate::control) fn is_connected(&self, id: NodeId) -> bool {
        id != self.agent.settings.me && self.is_reachable(id) && !self.view(id).considers_us_dead
    }

    pub(super) fn policy(&self) -> Policy {
        self.agent.settings.quorum.effective_policy(self.snapshot.voters.membership)
    }

    pub(in crate::control) fn view(&self, id: NodeId) -> NodeView {
        self.snapshot.nodes.get(id.index()).copied().unwrap_or_default()
    }

    pub(in crate::control) fn reachable_peers(&self) -> impl Iterator<Item = NodeId> {
        let nodes = self.agent.settings.known_nodes().map(|(id, _)| id);
        nodes.filter(|id| *id != self.agent.settings.me && self.is_reachable(*id))
    }

    pub(in crate::control) fn is_up(&self, id: NodeId) -> bool {
        id == self.agent.settings.me || self.is_reachable(id)
    }

    /// Returns whether a node is up, and is not shutting down.
    pub(in crate::control) fn stays_up(&self, id: NodeId) -> bool {
        self.is_up(id) && !self.view(id).is_leaving
    }

    /// Returns whether a peer that is shutting down has released its groups, and still sends heartbeats.
    pub(in crate::control) fn is_about_to_exit(&self, id: NodeId) -> bool {
        let is_holder = self.snapshot.groups.iter().any(|group| group.holder == Some(id));
        self.is_reachable(id) && self.view(id).is_leaving && !is_holder
    }

    pub(in crate::control) fn is_reachable(&self, id: NodeId) -> bool {
        matches!(self.view(id).state, PeerState::Up | PeerState::Late)
    }
}
