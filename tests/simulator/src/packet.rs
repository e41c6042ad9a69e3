//! Simulated heartbeats in flight. Each is stored once, and shared by all links, receivers and replay attacks.

use agent_common::{
    Ack, Beat, Claim, Datagram, Echo, LinkReport, Maintenance, NodeId, NodeSet, NodeState, VoterConfig,
};

/// Maximum number of nodes in a simulated cluster.
pub(super) const NODES: usize = 8;
pub(super) const GROUPS: usize = 8;
pub(super) const LINKS: usize = 3;

/// A heartbeat, without the fields that only larger clusters need.
#[derive(Clone, Copy, Debug)]
pub(super) struct Packet {
    pub(super) node: u8,
    pub(super) state: NodeState,
    pub(super) flags: u8,
    pub(super) score: u8,
    pub(super) membership_version: u16,
    pub(super) voter_config: VoterConfig,
    pub(super) incarnation: u64,
    pub(super) seq: u64,
    pub(super) sent_ns: u64,
    /// The true time at which the sender read the clock.
    pub(super) sent_at: u64,
    /// The true time at which the heartbeat was sent.
    pub(super) left_at: u64,
    pub(super) keepalive_us: u32,
    pub(super) deadtime_us: u32,
    pub(super) votes_version: u32,
    pub(super) acked: NodeSet,
    pub(super) acks: [Ack; NODES],
    pub(super) dead_nodes: Option<NodeSet>,
    pub(super) duplicates: NodeSet,
    pub(super) polled: NodeSet,
    pub(super) echo: Option<Echo>,
    pub(super) link_report: LinkReport,
    pub(super) has_claims: bool,
    /// The sender's votes, whether or not the frame carries them.
    pub(super) claims: [Claim; GROUPS],
    pub(super) maintenance: Maintenance,
    pub(super) reboot_lock: Option<NodeId>,
    pub(super) datagram: Option<Datagram>,
}

impl Packet {
    pub(super) fn from_heartbeat(beat: &Beat) -> Self {
        let mut packet = Self {
            node: beat.node.raw(),
            state: beat.state,
            flags: beat.flags,
            score: beat.score,
            membership_version: beat.membership_version,
            voter_config: beat.voter_config,
            incarnation: beat.incarnation,
            seq: beat.seq,
            sent_ns: beat.sent_ns,
            sent_at: 0,
            left_at: 0,
            keepalive_us: beat.keepalive_us,
            deadtime_us: beat.deadtime_us,
            votes_version: beat.votes_version,
            acked: beat.acked,
            acks: [Ack::default(); NODES],
            dead_nodes: beat.dead_nodes,
            duplicates: beat.duplicates,
            polled: beat.polled,
            echo: beat.echo,
            link_report: beat.link_report,
            has_claims: beat.has_claims,
            claims: [Claim::default(); GROUPS],
            maintenance: beat.maintenance,
            reboot_lock: beat.reboot_lock,
            datagram: beat.datagram,
        };
        packet.acks.copy_from_slice(&beat.acks[..NODES]);
        packet.claims.copy_from_slice(&beat.claims[..GROUPS]);
        packet
    }

    /// Writes the heartbeat to `beat` as the decoder would: without claims, unless the frame carries them.
    pub(super) fn write(&self, beat: &mut Beat) {
        beat.state = self.state;
        beat.flags = self.flags;
        beat.score = self.score;
        beat.membership_version = self.membership_version;
        beat.voter_config = self.voter_config;
        beat.incarnation = self.incarnation;
        beat.seq = self.seq;
        beat.sent_ns = self.sent_ns;
        beat.keepalive_us = self.keepalive_us;
        beat.deadtime_us = self.deadtime_us;
        beat.votes_version = self.votes_version;
        beat.acked = self.acked;
        for (node, (to, from)) in beat.acks.iter_mut().zip(&self.acks).enumerate() {
            *to = if self.acked.0 >> node & 1 == 1 { *from } else { Ack::default() };
        }
        beat.dead_nodes = self.dead_nodes;
        beat.duplicates = self.duplicates;
        beat.polled = self.polled;
        beat.echo = self.echo;
        beat.datagram = self.datagram;
        beat.link_report = self.link_report;
        beat.has_claims = self.has_claims;
        let none = [Claim::default(); GROUPS];
        let claims = if self.has_claims { &self.claims } else { &none };
        beat.claims[..GROUPS].copy_from_slice(claims);
        beat.maintenance = if self.has_claims { self.maintenance } else { Maintenance::default() };
        beat.reboot_lock = self.reboot_lock.filter(|_| self.has_claims);
    }

    pub(super) fn ack_for(&self, node: u8) -> Option<&Ack> {
        (self.acked.0 >> node & 1 == 1).then(|| &self.acks[usize::from(node)])
    }
}
