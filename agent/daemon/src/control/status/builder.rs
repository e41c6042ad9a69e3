//! Assembles the status of a node, as `xbeat status` shows it, from the state of its threads.

use std::net::IpAddr;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use agent_api::drain::DrainStatus;
use agent_api::event::wall_time;
use agent_api::notifications::DeliveryStatus;
use agent_api::problem::{Code, Details, Problem};
use agent_api::states::{ClientState, InterfaceState, LineState, PingState, Word::Known};
use agent_api::status::{
    GateDrops, GroupStatus, InterfaceStatus, LineStatus, LinkStatus, NodeStatus, PeerReportStatus,
    PingStatus, ProcessStatus, Realtime, RefusedStatus, SplitBrainStatus, Status, TargetStatus,
};
use agent_api::time::saturating_u64;
use agent_api::version;
use agent_common::maps::{COUNTERS, Direction, LastRejected};
use agent_common::{GroupId, NodeId, NodeSet, Reject, Release};
use agent_config::addresses::{all, monitored_interfaces};
use agent_config::settings::{AddressSettings, GroupSettings, LinkSettings, NetworkLink, PingSettings};
use agent_config::{consistency, files};
use agent_core::config::{Policy, TieBreak};
use agent_core::{GroupView, Instant, LinkView, NodeView, PeerState};
use agent_kernel::net::interface::own_addresses;

use crate::channels::stats::Stats;
use crate::control::problems::{self, network, peer_reports};
use crate::control::reachability::schedule::confirmation_time;
use crate::control::status::inputs::{AgentInfo, StatusInputs};
use crate::control::status::{addresses, bgp, databases, health, obstacles, reason, services, stop_impact};
use crate::control::voters;
use crate::handover::process::{ChangedFiles, Process, StartMode};

impl StatusInputs<'_> {
    pub fn status(&self) -> Status {
        self.diagnose().0
    }

    /// Returns the status, and the problems that this node observes itself.
    pub(in crate::control) fn diagnose(&self) -> (Status, Vec<Problem>) {
        let mut status = self.base_status();
        let mut observed = self.local_problems(&status);
        let reported = self.peer_problems();
        observed.extend(self.judge_probes(&reported));
        let own = problems::fill_in(&mut status, observed, reported);
        (status, own)
    }

    /// Returns the local problems that cannot be derived from the fields of the status.
    fn local_problems(&self, status: &Status) -> Vec<Problem> {
        let AgentInfo { settings, probe_results, maintenance, .. } = self.agent;
        let me = &status.node;
        let mut found = Vec::from_iter(maintenance.problem(me).filter(|_| status.maintenance));
        found.extend(settings.links.iter().filter_map(|link| self.send_problem(link)));
        found.extend(self.agent.reload_blockers.iter().map(|details| details.clone().on(me)));
        found.extend(bgp::problems(self));
        found.extend(self.agent.reports.comparer.problems.iter().cloned());
        for (id, node) in settings.known_nodes() {
            let unknown = self.unsupported_release(id).into_iter().chain(self.missing_report(id));
            found.extend(unknown.map(|details| details.on(&node.name)));
        }
        let duplicated = NodeId::all().zip(&self.snapshot.nodes).filter(|(_, view)| view.is_duplicated);
        found.extend(
            duplicated.map(|(id, _)| problems::rejected::duplicate_node(settings.node_name(id), status)),
        );
        found.extend(network::gate(settings, status));
        found.extend(network::probe_ports(&self.agent.stats, settings, status));
        let network_problems = network::from_stats(&self.agent.stats, settings, self.now);
        found.extend(network_problems.into_iter().map(|details| details.on(me)));
        for (id, group) in settings.listed_groups() {
            found.extend(probe_results.problems(id, &group.name, me));
            found.extend(addresses::offline(self, id, group).map(|vips| vips.on(me).in_group(&group.name)));
            if let Some(report) = self.services.groups.get(&group.name) {
                let services = group.services.on(settings.me);
                found.extend(problems::services::detect(report, &services, &group.undecided, me));
                let view = self.snapshot.groups.get(id.index()).copied().unwrap_or_default();
                found.extend(obstacles::detect(self, group, &view, report));
            }
        }
        found
    }

    /// Compares the failed probes that peers report with what this node sees of its clients.
    fn judge_probes(&self, reported: &[Problem]) -> Vec<Problem> {
        let AgentInfo { settings, stats, suspicions, .. } = self.agent;
        let problems = settings.listed_groups().filter_map(|(id, group)| {
            let [on_all_ports, on_any] = [&stats.clients_connected_ns, &stats.client_seen_ns]
                .map(|times| Instant(times.get(id).load(Ordering::Relaxed)));
            let mut closed = reported.iter().filter(|problem| problem.code() == Code::PortUnreachable);
            let is_refuted = on_all_ports > self.now.before(confirmation_time())
                && closed.any(|problem| problem.subject.group.as_ref() == Some(&group.name));
            let details = if is_refuted {
                Details::PortsAdmitOnlyClients {}
            } else {
                let suspicion = suspicions.get(&id).filter(|_| self.is_unreached(id))?;
                suspicion.is_outage(on_any, self.now).then_some(Details::GroupUnreachable {})?
            };
            Some(details.on(settings.node_name(settings.me)).in_group(&group.name))
        });
        problems.collect()
    }

    /// Returns whether this node holds a group, and all reachable peers report that they do not reach it.
    pub(in crate::control) fn is_unreached(&self, group: GroupId) -> bool {
        let settings = &self.agent.settings;
        let is_mine =
            self.snapshot.groups.get(group.index()).is_some_and(|view| view.holder == Some(settings.me));
        let mut reports = self.reachable_peers().map(|peer| self.peer_report(peer));
        is_mine
            && reports
                .all(|report| report.is_some_and(|report| report.is_unreached(settings.group_name(group))))
    }

    /// Returns the problems that reachable peers report.
    fn peer_problems(&self) -> Vec<Problem> {
        let nodes = self.agent.settings.known_nodes();
        let reports = nodes.filter_map(|(id, peer)| Some((self.peer_report(id)?, &peer.name)));
        reports.flat_map(|(report, peer)| peer_reports::decode(report, peer)).collect()
    }

    /// Returns the status without its problems.
    fn base_status(&self) -> Status {
        let StatusInputs { agent, snapshot, .. } = *self;
        let AgentInfo { settings, stats, .. } = agent;
        let counters = self.counters();
        let count = |reason: &Reject| counters.get(reason.index()).copied().unwrap_or(0);
        let rejected = Reject::ALL.iter().map(|reason| (reason.label().to_owned(), count(reason)));
        let interfaces: Vec<InterfaceStatus> = self.interfaces().collect();
        let receives =
            |interface: &InterfaceStatus| Some((interface.name.clone(), interface.receive_mode.clone()?));
        Status {
            node: settings.node_name(settings.me).to_owned(),
            cluster: settings.cluster.clone(),
            quorum: snapshot.quorum,
            max_deadtime: settings.timing.max_deadtime,
            gate: Known(agent.gate),
            xdp: interfaces.iter().filter_map(receives).collect(),
            nodes: settings.known_nodes().map(|(id, _)| self.node_status(id)).collect(),
            groups: settings.listed_groups().map(|(id, group)| self.group_status(id, group)).collect(),
            realtime: Realtime {
                scheduling: Known(stats.scheduling()),
                memory_locked: stats.memory_locked(),
                lateness_max_us: stats.lateness.read().2 / 1_000,
            },
            rejected: rejected.filter(|(_, count)| *count > 0).collect(),
            last_refused: self.last_refused().collect(),
            send_failures: self.send_failures().collect(),
            incarnation: snapshot.incarnation,
            maintenance: snapshot.maintenance,
            leaving: snapshot.leaving,
            version: agent_core::RELEASE.to_string(),
            gate_drops: self.gate_drops().filter(|drops| drops.ingress + drops.egress > 0).collect(),
            lines: self.serial_lines(),
            process: process_status(&agent.process, stats, &settings.runtime.state_dir),
            interfaces,
            pings: self.pings(),
            voters: voters::to_status(&snapshot.voters, settings),
            executor: settings
                .needs_executor()
                .then(|| services::executor(self.services, self.now.since(agent.process.started_at))),
            programs: self
                .services
                .programs
                .iter()
                .map(|program| services::program(program, self.now))
                .collect(),
            etcd: settings.etcd.as_ref().map(|_| services::etcd(self.services, self.now)),
            commit: version::parts(agent_api::VERSION).1.map(str::to_owned),
            hooks: services::hooks(self.services),
            stop_warning: stop_impact::stop_warning(self),
            reboot_lock: snapshot
                .reboot_lock
                .node(settings.me)
                .map(|node| settings.node_name(node).to_owned()),
            notices: settings.notifications.iter().map(|notice| self.delivery(&notice.title)).collect(),
            maintenance_since: agent.maintenance.since().filter(|_| snapshot.maintenance),
            bgp: bgp::sessions(self),
            ..Status::default()
        }
    }

    fn delivery(&self, to: &str) -> DeliveryStatus {
        let (at, known) = self.agent.deliveries.get(to).cloned().unwrap_or_default();
        let failing = known.failing.map(|time| time + self.now.since(at));
        DeliveryStatus { to: to.to_owned(), failing, ..known }
    }

    fn send_failures(&self) -> impl Iterator<Item = (String, String)> {
        let settings = &self.agent.settings;
        settings
            .links
            .iter()
            .filter_map(|link| Some((settings.link_name(link.id), self.send_problem(link)?.message().into())))
    }

    fn send_problem(&self, link: &LinkSettings) -> Option<Problem> {
        let AgentInfo { settings, stats, .. } = self.agent;
        let errno = stats.send_error.get(link.id.index())?.load(Ordering::Relaxed);
        let port = link.network().map(|network| network.port);
        let refused = (errno != 0).then(|| network::send_refused(errno, settings.link_name(link.id), port));
        Some(self.lacks_address(link, errno != 0).or(refused)?.on(settings.node_name(settings.me)))
    }

    fn lacks_address(&self, link: &LinkSettings, sends_fail: bool) -> Option<Details> {
        let NetworkLink { interface, cast, .. } = link.network()?;
        let address = cast.address_of(self.agent.settings.me)?;
        let view = self.agent.interface(interface)?;
        // A socket outlives the address that it is bound to, so the link still counts as usable.
        let was_removed = sends_fail && !own_addresses().contains(&address);
        let details =
            Details::NodeAddressMissing { interface: interface.clone(), address: address.to_string() };
        (view.has_carrier && (was_removed || !view.usable.contains(link.id))).then_some(details)
    }

    fn last_refused(&self) -> impl Iterator<Item = (String, RefusedStatus)> {
        Reject::ALL.iter().filter_map(|reason| {
            let LastRejected { stamp_ns, sender } = self.agent.kernel.last_refused(*reason)?;
            let sender = sender.to_ip();
            let ago = Some(self.now.since(Instant(stamp_ns)));
            let node = self.node_at(sender);
            Some((reason.label().to_owned(), RefusedStatus { sender: sender.to_string(), ago, node }))
        })
    }

    /// Returns the name of the node that sends its heartbeats from this address.
    fn node_at(&self, address: IpAddr) -> Option<String> {
        let settings = &self.agent.settings;
        let mut networks = settings.links.iter().filter_map(LinkSettings::network);
        let id =
            networks.find_map(|link| NodeId::all().find(|id| link.cast.address_of(*id) == Some(address)));
        Some(settings.node_name(id?).to_owned())
    }

    /// Returns the sums of the counters of the eBPF program and of the socket receive path.
    pub(in crate::control) fn counters(&self) -> [u64; COUNTERS] {
        let mut counters = self.agent.kernel.counters();
        for (index, counter) in counters.iter_mut().enumerate() {
            *counter = counter.saturating_add(self.agent.stats.socket_counter(index));
        }
        counters
    }

    pub(in crate::control) fn gate_drops(&self) -> impl Iterator<Item = GateDrops> {
        let drops = |index, direction| self.agent.kernel.gate_drops(index, direction);
        all(&self.agent.settings).filter(|vip| !vip.is_repeat).map(move |vip| GateDrops {
            address: vip.address.address.to_string(),
            ingress: drops(vip.index, Direction::Ingress),
            egress: drops(vip.index, Direction::Egress),
        })
    }

    /// Returns the status of a node, which is unknown before the first snapshot.
    fn node_status(&self, id: NodeId) -> NodeStatus {
        let AgentInfo { settings, releases, process, gaps, .. } = self.agent;
        let name = settings.node_name(id);
        let view = self.view(id);
        let own = id == settings.me;
        let state = match (own, self.snapshot.leaving) {
            (true, false) => PeerState::Up,
            (true, true) => PeerState::Leaving,
            (false, _) if self.is_about_to_exit(id) => PeerState::Leaving,
            (false, _) => view.state,
        };
        let shared =
            settings.links.iter().filter(|link| !own && link.reaches(id) && link.reaches(settings.me));
        let known = settings.nodes.get(id.index());
        let release = if own { Some(agent_core::RELEASE) } else { releases.get(id) };
        let late = gaps.histograms.late_status(name, settings.timing.warntime, wall_time(self.now));
        let newest = releases.newest_after_upgrade(self.reachable_peers(), process.started_at, self.now);
        let is_older =
            |newest: &Release| self.is_reachable(id) && release.is_some_and(|release| release < *newest);
        NodeStatus {
            name: name.to_owned(),
            state: Known(state),
            witness: known.is_some_and(|node| node.witness),
            incarnation: if own { self.snapshot.incarnation } else { view.incarnation },
            last_seen: if own { Some(Duration::ZERO) } else { view.valid_at.map(|at| self.now.since(at)) },
            deadtime: (view.incarnation != 0).then_some(view.deadtime),
            links: shared.map(|shared| self.link_status(shared, &view)).collect(),
            joined: known.is_some_and(|node| node.joined),
            score: view.score,
            differs: consistency::differing_parts(view.differences, settings),
            delayed: view.is_delayed,
            considers_us_dead: view.considers_us_dead,
            is_reporting: self.agent.reports.exchange.is_arriving(id),
            fence: services::fence(settings, self.services, &view, id, self.now),
            version: release.map(|release| release.to_string()),
            stopped: view.has_left,
            stop_impacts: stop_impact::if_stops(self, id),
            // This node's own lateness is reported by its peers.
            late: late.filter(|_| !own),
            newer: newest.filter(is_older),
            heartbeats: view.accepted,
        }
    }

    fn missing_clients(&self, group: GroupId) -> u64 {
        let clients = self.agent.clients.get(&group).into_iter().flatten();
        clients.filter(|client| client.state == ClientState::Missing).count() as u64
    }

    /// Returns the status of a link to a peer, as this node receives it.
    fn link_status(&self, link: &LinkSettings, node: &NodeView) -> LinkStatus {
        let LinkView { state, rtt, loss_ppm, .. } =
            node.links.get(link.id.index()).copied().unwrap_or_default();
        LinkStatus {
            link: self.agent.settings.link_name(link.id),
            state: Known(state),
            rtt,
            loss: f64::from(loss_ppm) / 1e6,
            port: link.network().map(|network| network.port),
        }
    }

    fn group_status(&self, id: GroupId, group: &GroupSettings) -> GroupStatus {
        let name = |node: NodeId| voters::name(node, &self.agent.settings);
        let names = |nodes: NodeSet| nodes.iter().map(name).collect();
        let view: GroupView = self.snapshot.groups.get(id.index()).copied().unwrap_or_default();
        let prefixed = |address: &AddressSettings| format!("{}/{}", address.address, address.prefix);
        let waiting = (0..64).zip(&group.addresses).filter(|(index, _)| view.deferred & 1 << index != 0);
        let is_eligible = group.prefer.contains(&self.agent.settings.me);
        let last_transition = self.agent.transitions.list(Some(&group.name)).into_iter().next();
        GroupStatus {
            name: group.name.clone(),
            state: Known(view.state),
            holder: view.holder.map(name),
            epoch: view.epoch,
            lease: view.lease,
            addresses: group.addresses.iter().map(prefixed).collect(),
            reason: view.reason.map(|reason| reason::text(reason, &self.agent.settings)),
            reason_code: view.reason.map(Known),
            votes: names(view.votes),
            standby: names(view.last_resort),
            health: health::for_group(group, &view, &self.agent.settings),
            is_pinned: view.is_pinned,
            standby_kept: self.agent.kept_standby.groups(&self.agent.settings).contains(id),
            waiting: waiting.map(|(_, address)| address.address.to_string()).collect(),
            may_run: names(view.might_run),
            used_externally: names(view.used_externally),
            switchover_failed: view.switchover_failed,
            watchdog_wait: view.watchdog_wait,
            reserved_for: view.reserved_for.or(view.reserved_elsewhere).map(name),
            services: services::for_group(group, self.services, &self.agent.settings, self.now)
                .filter(|_| is_eligible),
            ready: stop_impact::successors(self, id, group, &view).into_iter().map(name).collect(),
            doubtful: Vec::new(),
            progress: view.holder.map(|_| Known(view.progress)),
            progress_time: view.holder.map(|_| self.now.since(view.progress_since)),
            failing: names(view.failing),
            may_also_serve: names(self.split_brain_suspects(group, &view)),
            split_brain: view.split_brain.map(|both| SplitBrainStatus {
                lasted: Some(both.lasted),
                ended: Some(self.now.since(both.ended_at)),
            }),
            last_transition_time: last_transition
                .as_ref()
                .map(|last| wall_time(self.now).duration_since(last.at).unsigned_abs()),
            last_transition,
            connections: self.agent.stats.connections.get(id),
            probe_port: group.probe_port,
            databases: databases::for_group(self, id, group, &view),
            peer_reports: self.peer_readiness(id).collect(),
            missing: addresses::missing(self.agent, id, group, &view),
            unlisted: addresses::unlisted(self, id, group),
            probe_failures: self.agent.probe_results.texts(id, &group.name, &name(self.agent.settings.me)),
            missing_clients: self.missing_clients(id),
            alerts_missing_clients: group.alert_missing_clients,
            has_services: !group.services.services.is_empty() || !group.services.checks.is_empty(),
            needs_agent: group.needs_agent(),
            eligible: group.prefer.iter().copied().map(name).collect(),
            has_hidden_candidate: view.has_hidden_candidate,
            drain: self.drain_status(id),
        }
    }

    fn drain_status(&self, group: GroupId) -> Option<DrainStatus> {
        let drain = self.agent.stats.drains.load().get(&group)?.latest?;
        Some(DrainStatus {
            node: self.agent.settings.node_name(drain.node).to_owned(),
            connections: drain.connections,
            outcome: drain.outcome.map(Known),
            remaining: drain.outcome.is_none().then(|| drain.until.since(self.now)),
            ended: drain.outcome.map(|_| self.now.since(drain.until)),
        })
    }

    /// Returns what the reachable peers report about a group.
    pub(in crate::control) fn peer_readiness(
        &self,
        group: GroupId,
    ) -> impl Iterator<Item = PeerReportStatus> {
        let settings = &self.agent.settings;
        settings.known_nodes().filter_map(move |(id, node)| {
            peer_reports::readiness(self.peer_report(id)?, settings.group_name(group), &node.name)
        })
    }

    /// Returns the peer in a two-node cluster that may also be serving the group, because it is unreachable
    /// and needs no vote.
    fn split_brain_suspects(&self, group: &GroupSettings, view: &GroupView) -> NodeSet {
        let settings = &self.agent.settings;
        let allows_split_brain = match self.policy() {
            Policy::TwoNode(TieBreak::Always | TieBreak::Ping) => view.holder == Some(settings.me),
            Policy::TwoNode(TieBreak::Fence | TieBreak::Etcd) | Policy::Majority => false,
        };
        let others =
            group.prefer.iter().copied().filter(|id| *id != settings.me && may_be_running(&self.view(*id)));
        others.filter(|_| allows_split_brain).collect()
    }

    fn serial_lines(&self) -> Vec<LineStatus> {
        let lines = self.agent.settings.serial_lines().into_iter().zip(&self.agent.stats.lines);
        let line = lines.map(|(line, stats)| {
            let is_open = stats.open.load(Ordering::Relaxed) != 0;
            LineStatus {
                device: line.device.display().to_string(),
                link: self.agent.settings.link_name(line.link),
                state: Known(if is_open { LineState::Open } else { LineState::Lost }),
            }
        });
        line.collect()
    }

    fn interfaces(&self) -> impl Iterator<Item = InterfaceStatus> {
        let settings = &self.agent.settings;
        monitored_interfaces(settings).into_iter().zip(&self.agent.interfaces).map(|(name, view)| {
            let state = match (view.index, view.has_carrier) {
                (0, _) => InterfaceState::Gone,
                (_, true) => InterfaceState::Up,
                (_, false) => InterfaceState::Down,
            };
            InterfaceStatus {
                name: name.to_owned(),
                state: Known(state),
                index: (view.index != 0).then_some(view.index),
                receive_mode: view.mode.map(|mode| mode.word().to_owned()),
                receive_mode_reason: view.mode.map(|_| view.mode_reason.word().to_owned()),
                gate: view.guard.label().map(str::to_owned),
                links: view.usable.iter().map(|link| settings.link_name(link)).collect(),
                is_admin_down: view.is_admin_down,
                ingress_qdisc: view.has_ingress_qdisc,
                carries_heartbeats: settings.own_networks().any(|link| link.interface == name),
            }
        })
    }

    fn pings(&self) -> Vec<PingStatus> {
        let pings = self.agent.settings.pings.iter().enumerate();
        pings.filter_map(|(index, ping)| self.ping_status(index, ping)).collect()
    }

    fn ping_status(&self, index: usize, ping: &PingSettings) -> Option<PingStatus> {
        let settings = &self.agent.settings;
        let view = self.pings.groups.get(index)?;
        let targets = ping.targets.iter().zip(&view.targets).map(|(target, view)| TargetStatus {
            address: target.to_string(),
            state: Known(view.state),
            rtt: view.rtt,
        });
        let policy = self.policy();
        let breaks_tie = settings.tie_break_ping == Some(index) && policy == Policy::TwoNode(TieBreak::Ping);
        let normal_deadtime = self.view(settings.me).deadtime.saturating_sub(self.snapshot.added_deadtime);
        let extension = normal_deadtime.saturating_sub(settings.timing.deadtime);
        let last_reply = view.last_reply.map(|at| self.now.since(at));
        // The lease of a lone node ends long before the ping group counts as dead.
        let is_stranded = self.reachable_peers().next().is_none()
            && self.snapshot.groups.iter().all(|group| group.lease.is_none());
        let is_missed = is_stranded && last_reply > Some(settings.timing.deadtime / 2);
        Some(PingStatus {
            name: ping.name.clone(),
            state: Known(view.state),
            last_reply,
            targets: targets.collect(),
            deadtime_longer_ms: if breaks_tie { saturating_u64(extension.as_millis()) } else { 0 },
            is_silent_tie_break: breaks_tie && (view.state == PingState::Dead || is_missed),
        })
    }
}

/// Returns whether a node is unreachable without having shut down cleanly or been fenced.
fn may_be_running(node: &NodeView) -> bool {
    matches!(node.state, PeerState::Dead | PeerState::Unknown) && !node.has_left && !node.is_fenced
}

fn process_status(process: &Process, stats: &Stats, state_dir: &Path) -> ProcessStatus {
    let (begun, reason, paused_at) = match &process.start_mode {
        StartMode::Fresh { why } => ("fresh", why.clone(), None),
        StartMode::Resumed { paused_at } => ("carried", None, Some(*paused_at)),
    };
    let ChangedFiles { configuration, keys, bgp_passwords, .. } = &process.changed_files;
    let began_at = Instant(stats.began_ns.load(Ordering::Relaxed));
    ProcessStatus {
        pid: std::process::id(),
        started_ns: process.started_at.0,
        restarts: process.restarts,
        start_mode: begun.to_owned(),
        reason,
        pause_us: paused_at.map(|paused_at| saturating_u64(began_at.since(paused_at).as_micros())),
        failures: process.failures,
        failure: process.failure.clone(),
        cannot_save: process
            .unsaved
            .clone()
            .or_else(|| process.disk_failure.clone())
            .or_else(|| files::unwritable_reason(state_dir))
            .map(|why| format!("{}: {why}", state_dir.display())),
        shares_state: process.state_dir_lock.is_contested(),
        modified_files: configuration.iter().chain(keys).chain(bgp_passwords).cloned().collect(),
    }
}
