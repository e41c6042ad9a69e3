//! Executes drains: this node's own, which the core decides, and the forwarding for those of other nodes.
//!
//! ```text
//! old holder                                          each successor
//!   Arming    ── Offer: its MAC addresses ──────────▶ sets up forwarding, behind its closed gate
//!             ◀─ probes, on the clients' network ───
//!             ◀─ Answer ────────────────────────────
//!   releases the lease                                one wins it, and sends gratuitous ARP
//!   Draining  ◀─ packets of old connections ────────
//!             (offers, probes and answers continue)
//!   Ended     ── Ended ─────────────────────────────▶ stops forwarding, and resets the remaining clients
//! ```
//!
//! The realtime thread writes the deadline to the kernel. The maps are pinned, so both roles survive a
//! restart.

mod answers;
mod context;
mod forwarder;
mod local;
mod message;
mod paths;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use agent_common::{GroupId, NodeId};
use agent_config::settings::{AddressSettings, Settings};
use agent_core::Instant;
use agent_kernel::net::packet::PacketSocket;

use self::context::Context;
use self::forwarder::Forwarder;
use self::local::LocalDrain;
use self::message::DrainMessage;
use crate::channels::clients::Leases;
use crate::channels::drain_view::{DrainProgress, DrainView};
use crate::channels::drains::ClientsEnd;
use crate::channels::stats::Stats;
use crate::connections::groups::tracked;

/// The interval at which a forwarding node checks on the draining one.
const SUPERVISION_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Drains {
    settings: Arc<Settings>,
    core: ClientsEnd,
    /// `None` without CAP_NET_RAW. The path test then fails.
    packets: Option<PacketSocket>,
    groups: BTreeMap<GroupId, Group>,
}

struct Group {
    vips: Vec<AddressSettings>,
    local: LocalDrain,
    forwarder: Forwarder,
    /// The received messages, with their senders.
    inbox: Vec<(NodeId, DrainMessage)>,
    /// The drains that have ended.
    history: DrainView,
}

/// The results of one iteration.
#[derive(Default)]
pub(super) struct Output {
    pub(super) messages: Vec<(GroupId, DrainMessage)>,
    pub(super) events: Vec<(GroupId, DrainProgress)>,
}

impl Drains {
    pub(super) fn new(settings: &Arc<Settings>, core: ClientsEnd) -> Self {
        let groups = tracked(settings).filter_map(|(id, config)| {
            let local = LocalDrain::new(config.drain?);
            let forwarder = Forwarder::new(core.paths.as_ref().and_then(|paths| paths.forwarding(id)));
            let mut vips = config.addresses.clone();
            vips.sort_by_key(|vip| vip.address);
            Some((id, Group { vips, local, forwarder, inbox: Vec::new(), history: DrainView::default() }))
        });
        Self {
            settings: Arc::clone(settings),
            groups: groups.collect(),
            packets: PacketSocket::open().ok(),
            core,
        }
    }

    /// Returns the node whose connections must not be reset yet.
    pub(super) fn draining_peer(&self, group: GroupId) -> Option<NodeId> {
        Some(self.groups.get(&group)?.forwarder.progress()?.node)
    }

    /// Records that a client has reached this port.
    pub(super) fn record_port(&mut self, group: GroupId, port: u16) {
        if let Some(group) = self.groups.get_mut(&group) {
            group.local.port = port;
        }
    }

    /// Queues an authenticated message for [`Self::run`].
    pub(super) fn receive(&mut self, group: GroupId, from: NodeId, payload: &[u8]) {
        if let Some(group) = self.groups.get_mut(&group) {
            group.inbox.extend(DrainMessage::decode(payload).map(|message| (from, message)));
        }
    }

    pub(super) fn next_due(&self, now: Instant) -> Instant {
        let is_forwarding = self.groups.values().any(|group| group.forwarder.progress().is_some());
        let supervise_at = if is_forwarding { now.after(SUPERVISION_INTERVAL) } else { Instant::NEVER };
        self.groups.values().map(|group| group.local.next_due()).fold(supervise_at, Instant::min)
    }

    /// Handles the core's decisions, then the messages that may follow from them, then the timers.
    pub(super) fn run(&mut self, leases: &Leases, stats: &Stats, now: Instant) -> Output {
        let states: Vec<_> = self.core.states.drain().collect();
        let mut output = Output::default();
        for (&id, Group { vips, local, forwarder, inbox, history }) in &mut self.groups {
            let mut context = Context {
                group: id,
                vips,
                settings: &self.settings,
                leases,
                paths: self.core.paths.as_mut(),
                packets: self.packets.as_ref(),
                now,
                messages: Vec::new(),
                events: Vec::new(),
            };
            for (_, state) in states.iter().filter(|(group, _)| *group == id) {
                local.enter(*state, &mut context);
            }
            for (from, message) in inbox.drain(..) {
                dispatch(from, message, local, forwarder, &mut context);
            }
            forwarder.supervise(local.has_begun(), &mut context);
            if let Some(report) = local.run_round(&mut context) {
                self.core.reports.put((id, report), stats);
            }
            context.events.iter().for_each(|event| record(*event, self.settings.me, history));
            output.messages.extend(context.messages.into_iter().map(|message| (id, message)));
            output.events.extend(context.events.into_iter().map(|event| (id, event)));
        }
        self.publish(stats);
        self.core.reports.wake_reader();
        output
    }

    fn publish(&self, stats: &Stats) {
        let views = self.groups.iter().map(|(id, Group { local, forwarder, history, .. })| {
            let latest = local.progress(self.settings.me).or(forwarder.progress()).or(history.latest);
            (*id, DrainView { latest, totals: history.totals.clone() })
        });
        stats.drains.store(Arc::new(views.collect()));
    }
}

fn dispatch(
    from: NodeId,
    message: DrainMessage,
    local: &mut LocalDrain,
    forwarder: &mut Forwarder,
    context: &mut Context<'_>,
) {
    let me = context.settings.me;
    match message {
        DrainMessage::Offer(offer) => forwarder.handle_offer(from, &offer, context),
        DrainMessage::Ended { id, outcome, connections } => {
            forwarder.handle_end(from, id, outcome.map(|outcome| (outcome, connections)), context);
        }
        DrainMessage::Answer { node, id, forwards } if node == me => local.handle_answer(from, id, forwards),
        DrainMessage::Query { node, id } if node == me => context.messages.extend(local.answer_query(id)),
        DrainMessage::Answer { .. } | DrainMessage::Query { .. } => {}
    }
}

fn record(event: DrainProgress, me: NodeId, history: &mut DrainView) {
    let Some(outcome) = event.outcome else { return };
    history.latest = Some(event);
    if event.node == me {
        *history.totals.entry(outcome).or_default() += 1;
    }
}
