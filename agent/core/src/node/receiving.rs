//! Processes samples of the peers' heartbeats, and runs failure detection.

use crate::base::{Instant, PeerSample};
use crate::peers::Paths;
use crate::votes::Cluster;

use super::{Node, Work};

impl Node {
    pub(super) fn handle_sample(&mut self, sample: &PeerSample) {
        let id = sample.beat.node;
        self.check_incarnation(sample);
        let Some(index) = self.cluster.peer_index(id) else {
            return;
        };
        let Cluster {
            peers,
            promises,
            settings,
            now,
            configs,
            paths,
            ..
        } = &mut self.cluster;
        let Some(peer) = peers.get_mut(index) else { return };
        let ack = sample
            .beat
            .ack_of(settings.me)
            .filter(|ack| ack.incarnation == settings.incarnation);
        let acked_sent_at = ack.and_then(|ack| promises.log.sent_at(ack.seq));
        let accepted = peer.known.accepted;
        let outcome = peer.apply_sample(sample, acked_sent_at, settings, *now, &mut self.actions);
        if self.superseded.is_some() && sample.beat.incarnation == peer.known.incarnation {
            // This promises nothing, since the peer rejects it. It shows that this host is no replay.
            peer.acknowledge(sample);
        }
        paths.is_active |= Paths::is_affected_by(peer, *now);
        let mut has_changed = outcome.changed;
        if outcome.restarted {
            // *Incarnation*: discard the promises from the previous incarnation.
            promises.acks.forget(id);
            self.groups
                .entries
                .iter_mut()
                .for_each(|entry| entry.lease.peer_restarted(peer, entry.group.id));
            self.pacer.send_soon();
        }
        if outcome.is_valid {
            peer.known.fence.peer_seen();
            if sample.beat.polled.contains(settings.me) {
                self.poller.answer(*now);
            }
            if let Some(seq) = peer.acked {
                // In a pair, an ack supports the lease even without a vote. But a peer that has just started also acks
                // heartbeats that may be replays, and waits no deadtime after those. It takes no table from them.
                let is_binding = promises.two_node.is_none() || peer.acked_table != 0;
                if is_binding && promises.acked(id, seq, peer.table_is_known()) {
                    self.work = self.work.max(Work::Leases);
                }
                has_changed |= promises.hold_off.acked(id);
            }
            if promises.voters.nodes().contains(id)
                && let Some(two_node) = &mut promises.two_node
            {
                two_node.peer_seen(sample.received_at);
            }
            has_changed |= configs.receive(&sample.beat, *now, &mut self.actions);
        } else if promises.two_node.is_some() && !peer.is_reachable() && peer.known.accepted != accepted {
            self.deaf_peer_ends_at = sample.received_at.after(peer.deadtime());
        }
        if outcome.returned {
            self.deaf_peer_ends_at = Instant::NEVER;
            self.groups.schedule_announcements();
        }
        if has_changed {
            self.work = Work::Everything;
        }
    }

    pub(super) fn detect_failures(&mut self) {
        if self.deaf_peer_ends_at <= self.cluster.now {
            // The tie-break may have let it serve, and it has taken the clients along.
            self.deaf_peer_ends_at = Instant::NEVER;
            self.groups.schedule_announcements();
            self.work = Work::Everything;
        }
        let Cluster {
            peers,
            paths,
            promises,
            settings,
            now,
            ..
        } = &mut self.cluster;
        paths.is_bridging = promises.backoff.is_on() && promises.normal_expiry() <= *now;
        for peer in peers.iter_mut().filter(|peer| peer.check_at <= *now) {
            if peer.check_timeouts(settings, *now, &mut self.actions) {
                self.work = Work::Everything;
            }
        }
        if paths.is_active && paths.evaluate(peers, settings, *now) {
            self.work = Work::Everything;
        }
    }
}
