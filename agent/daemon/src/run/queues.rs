//! Creates the queues between the threads, and bundles their ends by thread. Each consuming thread has one
//! waker.

use std::sync::{Arc, OnceLock};

use agent_config::settings::Settings;
use agent_core::Snapshot;
use agent_kernel::waker::Waker;
use nix::errno::Errno;

use crate::addresses;
use crate::addresses::interfaces::InterfaceReadiness;
use crate::addresses::open_gates::OpenGates;
use crate::bgp;
use crate::channels::commands::COMMANDS;
use crate::channels::executor::{self as executor_channel, ExecutorView, REQUESTS};
use crate::channels::frame::Frame;
use crate::channels::gaps::MEASUREMENTS;
use crate::channels::pings::PingView;
use crate::channels::queue::{Receiver, Sender, queue};
use crate::channels::store::{self, StoreEnd};
use crate::channels::thread_events::{EVENT_QUEUE_LARGE, EVENT_QUEUE_SMALL, ThreadEvent};
use crate::connections;
use crate::control::ControlQueues;
use crate::executor;
use crate::heartbeat::links;
use crate::heartbeat::links::setup::MonitorQueues;
use crate::heartbeat::rt::RtQueues;

/// Number of events per queued job of the takeover thread: adding a virtual IP also sends a gratuitous ARP.
const EVENTS_PER_JOB: usize = 2;
/// Number of the realtime thread's events per group and per link to a node: enough for ten failovers while the
/// control thread is stalled.
const EVENTS_PER_ITEM: usize = 128;

pub(super) struct Queues {
    pub(super) bgp: bgp::Queues,
    pub(super) rt: RtQueues,
    pub(super) takeover: addresses::Queues,
    pub(super) monitor: MonitorQueues,
    pub(super) serial: Sender<ThreadEvent>,
    pub(super) ping: Sender<ThreadEvent>,
    pub(super) pings: triple_buffer::Input<PingView>,
    pub(super) services: executor::Queues,
    pub(super) control: ControlQueues,
    pub(super) store: StoreEnd,
    pub(super) clients: connections::Queues,
    /// For messages about client connections that arrive through a heartbeat socket.
    pub(super) messages: Sender<Frame>,
}

#[expect(clippy::too_many_lines, reason = "the wiring of all threads, without logic")]
pub(super) fn create(settings: &Settings) -> Result<Queues, Errno> {
    let [rt, takeover, control, services] = [Waker::new()?, Waker::new()?, Waker::new()?, Waker::new()?];
    let (links, monitor) = links::ends(&rt)?;
    let (store_rt, store) = store::ends(settings.groups.len(), &rt)?;
    let (jobs, jobs_out) = queue(addresses::queue_capacity(settings), &takeover);
    let (outcomes, outcomes_out) = queue(addresses::queue_capacity(settings), &rt);
    let (commands, commands_out) = queue(COMMANDS, &rt);
    let (measurements, measurements_out) = queue(MEASUREMENTS, &control);
    let mut thread_events = ThreadEventQueues { receivers: Vec::new(), waker: &control };
    let (snapshots, snapshots_out) = triple_buffer::triple_buffer(&empty_snapshot(settings));
    let (pings, pings_out) = triple_buffer::triple_buffer(&PingView::default());
    let (view, view_out) = triple_buffer::triple_buffer(&ExecutorView::default());
    let (requests, requests_out) = queue(REQUESTS, &services);
    let (orders, mailbox) = executor_channel::ends(&rt, &services, executor::follows_groups(settings));
    let readiness = Arc::new(InterfaceReadiness::new(settings, takeover.clone()));
    let gates = Arc::new(OpenGates::new(takeover.clone()));
    let handed_over = Arc::new(OnceLock::new());
    let (clients, ends) =
        connections::ends(&rt, thread_events.add(EVENT_QUEUE_SMALL), Arc::clone(&handed_over))?;
    Ok(Queues {
        bgp: bgp::Queues {
            rt: rt.clone(),
            events: thread_events.add(EVENT_QUEUE_SMALL),
            view: Arc::default(),
            announcements: Arc::clone(&clients.announcements),
            handed_over: Arc::clone(&handed_over),
        },
        rt: RtQueues {
            waker: rt,
            jobs,
            outcomes: outcomes_out,
            commands: commands_out,
            events: thread_events.add(rt_event_capacity(settings)),
            measurements,
            snapshots,
            links,
            store: store_rt,
            gates: Arc::clone(&gates),
            handed_over: Arc::clone(&handed_over),
            services: orders,
            leases: ends.leases,
        },
        takeover: addresses::Queues {
            waker: takeover,
            jobs: jobs_out,
            outcomes,
            events: thread_events.add(address_event_capacity(settings)),
            interfaces: Arc::clone(&readiness),
            gates,
            announcements: Arc::clone(&clients.announcements),
            handed_over: Arc::clone(&handed_over),
        },
        monitor: MonitorQueues { rt: monitor, readiness, events: thread_events.add(EVENT_QUEUE_SMALL) },
        serial: thread_events.add(EVENT_QUEUE_SMALL),
        ping: thread_events.add(EVENT_QUEUE_SMALL),
        pings,
        services: executor::Queues {
            waker: services,
            mailbox,
            requests: requests_out,
            thread_events: thread_events.add(service_event_capacity(settings)),
            view,
            handed_over,
        },
        store,
        clients,
        messages: ends.messages,
        control: ControlQueues {
            snapshots: snapshots_out,
            pings: pings_out,
            thread_events: thread_events.receivers,
            waker: control,
            measurements: measurements_out,
            commands,
            services: view_out,
            requests,
            clients: ends.control,
        },
    })
}

fn rt_event_capacity(settings: &Settings) -> usize {
    let items = settings.groups.len() + settings.nodes.len() * settings.links.len();
    EVENT_QUEUE_LARGE.min(EVENT_QUEUE_SMALL + EVENTS_PER_ITEM * items)
}

fn address_event_capacity(settings: &Settings) -> usize {
    EVENT_QUEUE_LARGE.min(EVENTS_PER_JOB * addresses::queue_capacity(settings))
}

fn service_event_capacity(settings: &Settings) -> usize {
    if settings.needs_executor() { EVENT_QUEUE_LARGE } else { EVENT_QUEUE_SMALL }
}

/// The queues from which the control thread receives events, one per sending thread.
struct ThreadEventQueues<'a> {
    receivers: Vec<Receiver<ThreadEvent>>,
    waker: &'a Waker,
}

impl ThreadEventQueues<'_> {
    fn add(&mut self, capacity: usize) -> Sender<ThreadEvent> {
        let (sender, receiver) = queue(capacity, self.waker);
        self.receivers.push(receiver);
        sender
    }
}

fn empty_snapshot(settings: &Settings) -> Snapshot {
    let mut snapshot = Snapshot::default();
    snapshot.nodes.reserve(settings.nodes.len());
    snapshot.groups.reserve(settings.groups.len());
    snapshot.unlisted.reserve(settings.addresses().saturating_mul(settings.nodes.len()));
    snapshot
}

#[cfg(test)]
mod tests {
    use super::{Queues, create};

    use agent_common::GroupId;
    use agent_core::{AddressRef, Instant};

    use crate::addresses::jobs::{AddressReport, AddressResult, Job, Task};

    /// A node that rejoins with a new incarnation releases all its virtual IPs at once, and none of these
    /// jobs may be lost.
    #[test]
    fn job_queue_holds_all_vips_at_once() {
        let head = "[cluster]\nname = \"m\"\nnode = \"a\"\n[[node]]\nname = \"a\"\n[[link]]\ntype = \"bcast\"\n\
                    interface = \"eth0\"\n";
        let mut text = head.to_owned();
        for group in 0..64 {
            text += &format!("[[group]]\nname = \"g{group}\"\n");
            for host in 1..=64 {
                text +=
                    &format!("[[group.resource]]\naddress = \"10.1.{group}.{host}\"\ninterface = \"eth0\"\n");
            }
        }
        let (settings, _) = agent_config::parse("m.toml", &text, "a").unwrap();
        let Queues { mut rt, mut takeover, .. } = create(&settings).unwrap();
        let address = AddressRef { group: GroupId::new(0).unwrap(), index: 0 };
        for _ in 0..=64 * 64 {
            let job = Job { address, task: Task::Announce, decided: Instant::ZERO };
            assert!(rt.jobs.send(job).is_ok());
            assert!(takeover.outcomes.send(AddressReport { address, outcome: AddressResult::Found }).is_ok());
        }
    }
}
