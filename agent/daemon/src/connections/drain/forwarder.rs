//! Forwards for another node's drain, for as long as that node asks for it and lives.

use std::time::Duration;

use agent_common::NodeId;
use agent_core::Instant;
use agent_core::drain::{DrainId, DrainOutcome};
use agent_kernel::xdp::drain::Forwarding;
use tracing::warn;

use super::context::Context;
use super::message::{DrainMessage, Offer};
use super::paths::{self, Probe};
use crate::channels::drain_view::DrainProgress;

/// The time without an offer after which the message that ends the drain may have been lost.
const QUERY_INTERVAL: Duration = Duration::from_millis(300);
/// The time after the deadline in which the draining node reports its outcome.
const REPORT_TIME: Duration = Duration::from_millis(100);
/// The time, beyond the pause of a restart, that a new process needs to send offers.
const STARTUP_TIME: Duration = Duration::from_secs(5);

pub(super) struct Forwarder {
    active: Option<Active>,
    /// Set if the kernel still has the entry of a node that has taken the group back. While this node drains, that
    /// keeps it from resetting the other's connections.
    has_leftover: bool,
}

struct Active {
    forwarding: Forwarding,
    has_begun: bool,
    connections: u32,
    deadline: Instant,
    /// Empty until this process has received an offer.
    probes: Vec<Probe>,
    query_at: Instant,
}

impl Active {
    const fn new(forwarding: Forwarding, has_begun: bool) -> Self {
        let deadline = forwarding.until;
        Self { forwarding, has_begun, connections: 0, deadline, probes: Vec::new(), query_at: Instant::ZERO }
    }

    const fn progress(&self) -> DrainProgress {
        DrainProgress {
            node: self.forwarding.node,
            connections: self.connections,
            until: self.deadline,
            outcome: None,
        }
    }
}

impl Forwarder {
    /// Continues what the previous process has left in the kernel.
    pub(super) fn new(inherited: Option<Forwarding>) -> Self {
        Self { active: inherited.map(|forwarding| Active::new(forwarding, true)), has_leftover: false }
    }

    pub(super) fn progress(&self) -> Option<DrainProgress> {
        self.active.as_ref().map(Active::progress)
    }

    fn is_for(&self, node: NodeId, id: DrainId) -> bool {
        self.active
            .as_ref()
            .is_some_and(|active| (active.forwarding.node, active.forwarding.id) == (node, id))
    }

    pub(super) fn handle_offer(&mut self, node: NodeId, offer: &Offer, context: &mut Context<'_>) {
        // A drain that has begun is refused, because this node may have missed the SYNs of its own connections.
        if !offer.has_begun && !self.is_for(node, offer.id) {
            let lease = context.leases.get(context.group);
            if lease.holder != Some(node) || lease.is_open {
                return;
            }
            self.active = Some(Active::new(Forwarding { node, id: offer.id, until: Instant::ZERO }, false));
        }
        let forwards = self.is_for(node, offer.id) && self.renew(offer, context);
        context.messages.push(DrainMessage::Answer { node, id: offer.id, forwards });
    }

    /// Extends the forwarding, and probes its paths. Returns false if they cannot be set up.
    fn renew(&mut self, offer: &Offer, context: &mut Context<'_>) -> bool {
        let Some(active) = &mut self.active else { return false };
        if active.probes.is_empty() {
            match paths::prepare_forwarding(
                context.vips,
                offer,
                context.settings,
                context.paths.as_deref_mut(),
            ) {
                Ok(probes) => active.probes = probes,
                Err(error) => {
                    warn!(
                        "cannot forward for a drain of {}: {error}",
                        context.settings.group_name(context.group)
                    );
                    self.end(None, context);
                    return false;
                }
            }
        }
        let silence_max = context.settings.timing.initdead + STARTUP_TIME;
        active.deadline = context.now.after(offer.remaining);
        active.forwarding.until = active.deadline.after(REPORT_TIME).min(context.now.after(silence_max));
        active.query_at = context.now.after(QUERY_INTERVAL);
        active.connections = offer.connections;
        context
            .paths
            .iter_mut()
            .for_each(|paths| paths.set_forwarding(context.group, Some(active.forwarding)));
        if !std::mem::replace(&mut active.has_begun, offer.has_begun) && offer.has_begun {
            context.events.push(active.progress());
        }
        for probe in &active.probes {
            // The other node notices a probe that is not sent.
            let _ = context.packets.map(|packets| packets.send(probe.ifindex, &probe.frame));
        }
        true
    }

    /// Handles [`DrainMessage::Ended`]. `result` has the outcome and the remaining connections.
    pub(super) fn handle_end(
        &mut self,
        node: NodeId,
        id: DrainId,
        result: Option<(DrainOutcome, u32)>,
        context: &mut Context<'_>,
    ) {
        let is_ours = self.is_for(node, id);
        let Some(active) = self.active.as_mut().filter(|_| is_ours) else { return };
        let (outcome, connections) = result.unzip();
        active.connections = connections.unwrap_or(active.connections);
        let outcome = outcome.or(active.has_begun.then_some(DrainOutcome::Lost));
        self.end(outcome, context);
    }

    /// Handles the timers, and the death of the draining node. `is_draining` is about this node.
    pub(super) fn supervise(&mut self, is_draining: bool, context: &mut Context<'_>) {
        let now = context.now;
        let Some(active) = &mut self.active else {
            if self.has_leftover && !is_draining {
                self.end(None, context);
            }
            return;
        };
        let Forwarding { node, id, until } = active.forwarding;
        if now >= until || context.leases.dead.contains(node) {
            let outcome = if now >= active.deadline { DrainOutcome::Deadline } else { DrainOutcome::Lost };
            self.end(Some(outcome), context);
        } else if now >= active.query_at {
            active.query_at = now.after(QUERY_INTERVAL);
            context.messages.push(DrainMessage::Query { node, id });
        }
    }

    fn end(&mut self, outcome: Option<DrainOutcome>, context: &mut Context<'_>) {
        if let Some(active) = self.active.take().filter(|_| outcome.is_some()) {
            context.events.push(DrainProgress { until: context.now, outcome, ..active.progress() });
        }
        self.has_leftover = outcome == Some(DrainOutcome::Returned);
        if let Some(paths) = context.paths.as_mut().filter(|_| !self.has_leftover) {
            paths.set_forwarding(context.group, None);
        }
    }
}
