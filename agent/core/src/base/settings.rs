//! Node and group settings that all layers read, derived once from the configuration.

use alloc::vec::Vec;
use core::time::Duration;

use agent_common::ids::MAX_LINKS;
use agent_common::{GroupId, LinkSet, NodeId, NodeSet};

use super::config::{Config, Fencing, GateKind, NodeConfig, ServicesKind, Start, Timing};
use super::slew::Slew;
use super::time::Instant;

#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) me: NodeId,
    pub(crate) incarnation: u64,
    /// The Unix time in milliseconds at [`Instant::ZERO`].
    pub(crate) wall_ms_at_zero: u64,
    /// See [`Config::logged_epoch`].
    pub(crate) logged_epoch: u64,
    /// Its `initdead` is [`Config::accepted_deadtime`].
    pub(crate) timing: Timing,
    /// *Changing initdead*: the longest deadtime that this node advertises, which is the `initdead` of its own file.
    pub(crate) longest_deadtime: Duration,
    /// The heartbeat interval by link id, at least the keepalive. A peer may advertise another one.
    pub(crate) links: Vec<Duration>,
    pub(crate) serial_links: LinkSet,
    pub(crate) reachtime: Duration,
    pub(crate) gate: GateKind,
    /// Nodes that never serve.
    pub(crate) witnesses: NodeSet,
    pub(crate) fencing: Fencing,
    /// The grace period by node id: how long the node may be unreachable before it loses its exclusive groups
    /// or is fenced.
    grace_periods: Vec<Duration>,
    /// The start of this incarnation. `xbeat restart` keeps the incarnation.
    pub(crate) started_at: Instant,
    /// The time at which a peer that has never been seen is declared dead.
    pub(crate) unknown_until: Instant,
    /// The highest slew rate of the local clock so far, in ppm.
    pub(crate) slew_ppm: u32,
}

impl Settings {
    /// Derives the settings of a node that starts at `now`.
    pub(crate) fn new(config: &Config, now: Instant) -> Self {
        let mut timing = config.timing;
        timing.initdead = config.accepted_deadtime();
        // A zero keepalive would cause a busy loop. The configuration parser rejects it, too.
        timing.keepalive = timing.keepalive.max(Duration::from_micros(1));
        let links = config
            .links
            .iter()
            .take(MAX_LINKS)
            .map(|interval| timing.keepalive.max(*interval));
        let nodes = NodeId::all().zip(&config.nodes);
        let witnesses = nodes.filter(|(_, node)| node.witness).map(|(id, _)| id);
        Self {
            me: config.me,
            incarnation: config.incarnation,
            wall_ms_at_zero: config.wall_ms_at_zero,
            logged_epoch: config.logged_epoch,
            timing,
            longest_deadtime: config.timing.initdead,
            links: links.collect(),
            serial_links: config.serial_links,
            reachtime: config.reachtime,
            gate: config.gate,
            witnesses: witnesses.collect(),
            fencing: config.fencing,
            grace_periods: config.nodes.iter().map(|node| node.grace).collect(),
            started_at: match &config.start {
                Start::Fresh => now,
                Start::Resumed(_) => Instant::ZERO,
            },
            unknown_until: now.after(timing.initdead),
            // The previous process's slew still prolongs the promises.
            slew_ppm: match &config.start {
                Start::Fresh => 0,
                Start::Resumed(handover) => handover.slew.worst_ppm,
            },
        }
    }

    /// Returns how long a voter must wait to be sure that `span` has passed, at the highest slew rate so far.
    pub(crate) fn worst_case_wait(&self, span: Duration) -> Duration {
        let slew = Slew {
            worst_ppm: self.slew_ppm,
            ..Slew::default()
        };
        slew.wait(span)
    }

    pub(crate) fn grace_period(&self, node: NodeId) -> Duration {
        self.grace_periods.get(node.index()).copied().unwrap_or_default()
    }
}

/// The settings of one group.
#[derive(Clone, Debug)]
pub(crate) struct Group {
    pub(crate) id: GroupId,
    /// The eligible nodes, most preferred first. Excludes witnesses and non-voters.
    pub(crate) prefer: Vec<NodeId>,
    pub(crate) eligible_nodes: NodeSet,
    pub(crate) auto_failback: bool,
    pub(crate) failback_delay: Duration,
    pub(crate) services: ServicesKind,
    pub(crate) has_single_path: bool,
    pub(crate) drain: Option<Duration>,
    pub(crate) client_links: LinkSet,
    pub(crate) may_probe: bool,
}

impl Group {
    /// Returns all groups of `config`.
    pub(crate) fn all(config: &Config) -> impl Iterator<Item = Self> {
        let is_eligible = |id: &NodeId| config.nodes.get(id.index()).is_none_or(NodeConfig::may_serve);
        GroupId::all().zip(&config.groups).map(move |(id, group)| {
            let prefer: Vec<NodeId> = group.prefer.iter().copied().filter(is_eligible).collect();
            let eligible_nodes = prefer.iter().copied().collect();
            Self {
                id,
                prefer,
                eligible_nodes,
                auto_failback: group.auto_failback,
                failback_delay: group.failback_delay,
                services: group.services,
                has_single_path: group.has_single_path,
                drain: group.drain,
                client_links: group.client_links,
                may_probe: group.may_probe,
            }
        })
    }

    /// Returns whether a switchover must wait for the services to stop, because they may still write data
    /// that the next holder needs.
    pub(crate) fn awaits_stop(&self) -> bool {
        match self.services {
            ServicesKind::Replicated | ServicesKind::Exclusive => true,
            ServicesKind::None | ServicesKind::Ordinary => false,
        }
    }

    /// Returns whether each node has its own copy of the data, which may lack the latest writes.
    pub(crate) fn is_replicated(&self) -> bool {
        self.services == ServicesKind::Replicated
    }

    /// Returns whether two nodes must never run the group's services at once.
    pub(crate) fn is_exclusive(&self) -> bool {
        self.services == ServicesKind::Exclusive
    }
}
