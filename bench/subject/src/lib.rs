//! Simulates one node of a steady cluster for the core benchmarks. Every peer sends a heartbeat each
//! keepalive, every group is held by its preferred node, and nothing else happens. This is a separate package
//! so that the core is built without test-only features.

use std::time::Duration;

use agent_common::{Ack, Claim, GroupSet, Name, NodeId, NodeSet, NodeState};
use agent_core::config::{
    Fencing, GateKind, GroupConfig, Membership, NodeConfig, PersistentNodeState, Policy, Quorum,
    ServicesKind, Start, Timing,
};
use agent_core::{Action, Config, Event, Instant, Node, PeerSample};

/// Groups, spread over all nodes.
pub const GROUPS: usize = 64;
pub const KEEPALIVE: Duration = Duration::from_millis(10);
/// Rounds until all votes are given, and the timers of the start have ended at `initdead`.
const ROUNDS_TO_SETTLE: usize = 250;

/// One node, and the slots of its peers.
pub struct Cluster {
    config: Config,
    node: Node,
    slots: Vec<PeerSample>,
    now: Instant,
}

/// Why a cluster cannot be measured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unsteady {
    /// The core has no clusters of this size.
    Nodes,
    /// Fewer groups are held than should be, or more.
    Held {
        /// Held by this node.
        held: usize,
        expected: usize,
    },
}

impl std::fmt::Display for Unsteady {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Nodes => write!(f, "a cluster has 2 to 32 nodes"),
            Self::Held { held, expected } => write!(f, "{held} groups are held instead of {expected}"),
        }
    }
}

impl std::error::Error for Unsteady {}

impl Cluster {
    /// Creates a cluster of `nodes` in its steady state.
    pub fn new(nodes: u8) -> Result<Self, Unsteady> {
        let config = config(nodes).filter(|_| nodes >= 2).ok_or(Unsteady::Nodes)?;
        let now = Instant(1_000_000_000);
        let slots = (1..nodes).map(|peer| slot(peer, &config, now)).collect();
        let mut cluster = Self { node: Node::new(&config, now), config, slots, now };
        for _ in 0..ROUNDS_TO_SETTLE {
            cluster.beat();
            cluster.receive(heartbeat);
            cluster.tick(tick);
        }
        cluster.steady()?;
        Ok(cluster)
    }

    /// Advances time by one keepalive, and gives every peer a new heartbeat that acknowledges ours.
    pub fn beat(&mut self) {
        self.now = self.now.after(KEEPALIVE);
        let mine = self.node.outgoing();
        let ack = Ack { incarnation: mine.incarnation, seq: mine.seq, votes_version: mine.votes_version };
        for slot in &mut self.slots {
            slot.read_at = self.now;
            slot.received_at = self.now;
            slot.valid_at = Some(self.now);
            slot.accepted += 1;
            slot.beat.seq += 1;
            slot.beat.acks[0] = ack;
            let link = &mut slot.links[0];
            link.at = Some(self.now);
            link.seq = slot.beat.seq;
            link.frames += 1;
            slot.beat.has_claims = slot.beat.seq == 1;
            for (theirs, requested) in slot.beat.claims.iter_mut().zip(&mine.claims) {
                if requested.epoch != 0 && requested.candidate == 0 && theirs.epoch != requested.epoch {
                    *theirs = Claim { epoch: requested.epoch, candidate: 0, flags: 0, ..Claim::NONE };
                    slot.beat.votes_version += 1;
                    slot.beat.has_claims = true;
                }
            }
        }
    }

    /// Calls `heartbeat` once for each peer.
    pub fn receive(&mut self, heartbeat: fn(&mut Node, &PeerSample, Instant)) {
        for slot in &self.slots {
            heartbeat(&mut self.node, slot, self.now);
        }
    }

    /// Calls `tick` once, and completes each requested address acquisition successfully.
    pub fn tick(&mut self, tick: fn(&mut Node, Instant) -> Vec<Action>) {
        for action in tick(&mut self.node, self.now) {
            if let Action::Acquire { address, attempt } = action {
                self.node.handle(Event::Acquired { address, attempt, result: Ok(()) }, self.now);
            }
        }
        while self.node.poll_action().is_some() {}
    }

    /// Returns the number of groups that this node holds. Fails unless it equals the number that prefer it.
    pub fn steady(&self) -> Result<usize, Unsteady> {
        let held = self.node.outgoing().claims.iter().filter(|claim| claim.held()).count();
        let expected = self.config.groups.iter().filter(|group| group.prefer.first() == Some(&id(0))).count();
        if held == expected { Ok(held) } else { Err(Unsteady::Held { held, expected }) }
    }

    /// Returns the number of peers.
    pub fn peers(&self) -> usize {
        self.slots.len()
    }
}

pub fn heartbeat(node: &mut Node, slot: &PeerSample, now: Instant) {
    node.handle(Event::Sample(slot), now);
    while let Some(action) = node.poll_action() {
        std::hint::black_box(action);
    }
}

/// Renews the leases and sends a heartbeat. Returns the actions that need a reply.
pub fn tick(node: &mut Node, now: Instant) -> Vec<Action> {
    node.handle_timeout(now);
    let mut requests = Vec::new();
    while let Some(action) = node.poll_action() {
        if matches!(action, Action::Acquire { .. }) {
            requests.push(action);
        } else {
            std::hint::black_box(action);
        }
    }
    requests
}

fn id(raw: u8) -> NodeId {
    // Below MAX_NODES by construction.
    NodeId::new(raw).unwrap_or(NodeId::FIRST)
}

/// Builds the slot of a peer that holds the groups which prefer it.
fn slot(peer: u8, config: &Config, now: Instant) -> PeerSample {
    let mut slot = PeerSample::empty(id(peer), now);
    slot.was_seen = true;
    slot.links[0].first_seq = 1;
    let beat = &mut slot.beat;
    beat.incarnation = 7;
    beat.state = NodeState::Up;
    beat.deadtime_us = 50_000;
    beat.votes_version = 1;
    beat.membership_version = 1;
    beat.has_claims = true;
    beat.dead_nodes = Some(NodeSet::EMPTY);
    beat.acked.insert(id(0));
    for (row, group) in beat.claims.iter_mut().zip(&config.groups) {
        if group.prefer.first() == Some(&id(peer)) {
            *row = Claim { epoch: 256 + u64::from(peer), candidate: peer, flags: Claim::HELD, ..Claim::NONE };
        }
    }
    slot
}

fn config(nodes: u8) -> Option<Config> {
    NodeId::new(nodes.checked_sub(1)?)?;
    let first = |group: usize| (group % usize::from(nodes)) as u8;
    let prefer = |group| (0..nodes).map(|index| id((first(group) + index) % nodes)).collect();
    Some(Config {
        me: id(0),
        name: Name::NONE,
        addresses: Default::default(),
        incarnation: 100,
        wall_ms_at_zero: 1_700_000_000_000,
        seed: 1,
        timing: Timing {
            max_deadtime: None,
            keepalive: KEEPALIVE,
            deadtime: Duration::from_millis(50),
            warntime: Duration::from_millis(25),
            initdead: Duration::from_secs(2),
        },
        nodes: vec![NodeConfig::default(); usize::from(nodes)],
        links: vec![KEEPALIVE],
        quorum: Quorum {
            policy: Policy::Majority,
            until_third: None,
            membership: Membership::initial(NodeSet::first(nodes)),
        },
        groups: (0..GROUPS)
            .map(|group| GroupConfig {
                prefer: prefer(group),
                auto_failback: false,
                failback_delay: Duration::ZERO,
                addresses: 1,
                services: ServicesKind::None,
                has_required_check: false,
                has_single_path: true,
                drain: None,
                client_links: agent_common::LinkSet(1),
                may_probe: true,
            })
            .collect(),
        shared: Vec::new(),
        fencing: Fencing::default(),
        reachtime: Duration::from_secs(5),
        persistent: PersistentNodeState::default(),
        left_open: GroupSet::EMPTY,
        logged_epoch: 0,
        kept_standby: GroupSet::EMPTY,
        preparation: agent_core::config::Preparation::NONE,
        serial_links: agent_common::LinkSet::EMPTY,
        start: Start::Fresh,
        gate: GateKind::Kernel,
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::{Cluster, Unsteady, heartbeat, tick};

    #[test]
    fn clusters_of_every_size_settle_and_stay() {
        for nodes in [2, 8, 32] {
            let mut cluster = Cluster::new(nodes).expect("settled");
            for _ in 0..20 {
                cluster.beat();
                cluster.receive(heartbeat);
                cluster.tick(tick);
            }
            assert_eq!(cluster.steady(), Ok(64usize.div_ceil(usize::from(nodes))), "{nodes} nodes");
        }
    }

    #[test]
    fn a_node_that_receives_no_heartbeats_is_not_steady() {
        let mut cluster = Cluster::new(3).expect("settled");
        for _ in 0..20 {
            cluster.beat();
            cluster.tick(tick);
        }
        assert_matches!(cluster.steady(), Err(Unsteady::Held { held: 0, .. }), "{:?}", cluster.steady());
        assert_eq!(Cluster::new(1).err(), Some(Unsteady::Nodes));
    }
}
