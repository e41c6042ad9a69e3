//! Ends a round by kicking the watchdog and sending the heartbeat that is due.

use agent_common::beat::CONFIG_ITEMS_MAX;
use agent_common::{Beat, LinkId, LinkSet, RouteBids};

use crate::base::{Action, Lifecycle, LifecycleEvent, micros};

use super::outgoing::SendLinks;
use super::{Node, Work};

impl Node {
    pub(super) fn send(&mut self) {
        let now = self.cluster.now;
        let mut due = self.pacer.take(now);
        let extra = self.poller.take(due.links, &self.cluster);
        due.links = due.links | extra.links;
        if due.beat && !self.is_unsafe() {
            self.actions.push(Action::KickWatchdog);
        }
        if due.links.is_empty() {
            return;
        }
        if due.beat && self.has_identity_timers {
            self.break_lockstep();
        }
        let seq = self.outgoing.next_seq();
        if self.superseded.is_none() {
            self.cluster.promises.sent(seq, now);
        }
        if self.cluster.promises.renews_on_send() {
            self.work = self.work.max(Work::Leases);
            self.evaluate_groups();
        }
        let send_links = SendLinks {
            slow: due.links - self.pacer.fast(),
            all: due.links,
        };
        let flags = self.flags() | if extra.polled.is_empty() { 0 } else { Beat::POLL };
        let Self {
            cluster, outgoing, ..
        } = self;
        let must_be_short = send_links.must_be_short(&cluster.peers);
        outgoing.build(cluster, send_links, must_be_short);
        let membership = cluster.promises.voters.advertised(cluster.is_saved());
        outgoing.beat.flags = flags;
        outgoing.beat.polled = extra.polled;
        outgoing.beat.membership_version = membership.version;
        outgoing.beat.voter_config = membership.voter_config;
        outgoing.beat.deadtime_us = micros(cluster.promises.advertised);
        outgoing.beat.score = cluster.score;
        outgoing.beat.link_report.clear();
        if cluster.paths.is_active && send_links.slow.is_empty() {
            cluster
                .paths
                .report(&cluster.peers, &mut outgoing.beat.link_report);
        }
        let items = match send_links.slow {
            _ if must_be_short => 0,
            LinkSet::EMPTY => CONFIG_ITEMS_MAX,
            // The interval of a slow link allows for one item per heartbeat.
            _ => 1,
        };
        outgoing.beat.config = cluster.configs.digest(&cluster.peers, items, seq);
        if self.superseded.is_some() {
            // *Superseded*: no peer may mistake this heartbeat for one of the other host.
            outgoing.beat.seq = 0;
            outgoing.beat.has_claims = true;
        }
        // The final heartbeats go out on every link, including slow ones, since no later heartbeat repeats
        // them.
        let is_last = matches!(cluster.lifecycle, Lifecycle::Leaving { .. });
        self.sent_links = if is_last { self.pacer.all() } else { due.links };
        self.actions.push(Action::Send {
            links: self.sent_links,
        });
        cluster.lifecycle = cluster.lifecycle.on(LifecycleEvent::BeatSent, now);
        match cluster.lifecycle {
            Lifecycle::Leaving { .. } => self.pacer.send_soon(),
            Lifecycle::Left => {
                self.commands.end(&mut self.actions);
                self.actions.push(Action::Finished);
            }
            Lifecycle::Joining | Lifecycle::Up | Lifecycle::Draining { .. } => {}
        }
    }

    /// Sends changed bids at once, so that the peers know them even if this node fails within a keepalive.
    pub(super) fn set_route_bids(&mut self, bids: &RouteBids) {
        if core::mem::replace(&mut self.outgoing.route_bids, *bids) != *bids {
            self.pacer.send_soon();
        }
    }

    /// Handles a send error. A heartbeat that failed on every link counts as not sent, so no lease may depend
    /// on it.
    pub(super) fn send_failed(&mut self, link: LinkId) {
        let was_sent = !self.sent_links.is_empty();
        self.sent_links.remove(link);
        if was_sent && self.sent_links.is_empty() {
            self.cluster.promises.not_sent();
            self.work = self.work.max(Work::Leases);
        }
    }
}
