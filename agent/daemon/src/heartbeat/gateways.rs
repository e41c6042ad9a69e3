//! Probes gateways, and publishes the results to the realtime thread: always for the groups with `gateway_probe`, and
//! together with the ping groups during an inquiry. This is the `gateway` thread. No thread waits for it: if it hangs,
//! this node is no reference for its peers.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use agent_common::ids::MAX_GROUPS;
use agent_common::inquiry::Target;
use agent_common::{GatewayReach, GroupId, ProbeResults};
use agent_config::addresses;
use agent_config::settings::{GroupSettings, PingSettings, Settings};
use agent_core::gateway::{GatewayMonitor, GatewayStatus, PROBE_INTERVAL};
use agent_core::{Event, Instant};
use agent_kernel::net::gateway::{Gateway, GatewayProbe};
use agent_kernel::waker::Waker;
use agent_kernel::{clock, sched};
use tracing::{info, warn};
use triple_buffer::{Input, Output, triple_buffer};

use crate::channels::mailbox::{Reader, Writer, mailbox};
use crate::heartbeat::helper::Helper;
use crate::heartbeat::ping::probe::PingProbe;

/// The interval at which the route to each gateway is looked up again. That also happens when it stops answering.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);
/// The age at which results no longer show that a gateway answers.
const LIFETIME: Duration = PROBE_INTERVAL.saturating_mul(2);
/// The time after which a gateway that has never answered is logged.
const UNPROVEN_TIME: Duration = Duration::from_secs(5);

/// By group id: the start of its inquiry.
type Inquiries = [Option<Instant>; MAX_GROUPS];

#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct GroupResults {
    gateway: GatewayStatus,
    /// The start of the inquiry, and its results.
    inquiry: Option<(Instant, ProbeResults)>,
}

#[derive(Clone)]
struct Published {
    at: Instant,
    /// By group id.
    groups: Vec<GroupResults>,
}

/// The realtime thread's handle on the results. None of its methods allocates.
pub struct GatewayResults {
    published: Output<Published>,
    /// By group id: what the core has got.
    passed: Vec<GroupResults>,
    inquiries: Writer<Inquiries>,
    /// Dropped before the waker, which then wakes the thread, so that it exits.
    _alive: Arc<()>,
    _thread: Waker,
}

impl GatewayResults {
    /// Returns the next change for the core.
    pub fn take(&mut self, now: Instant) -> Option<Event<'static>> {
        let Published { at, groups } = self.published.read();
        let is_stale = now > at.after(LIFETIME);
        GroupId::all().zip(groups).zip(&mut self.passed).find_map(|((group, results), passed)| {
            let GroupResults { gateway: mut status, mut inquiry } = *results;
            if is_stale {
                status.reach = GatewayReach::Unknown;
                inquiry = inquiry.map(|(asked_at, results)| (asked_at, results.expired()));
            }
            if std::mem::replace(&mut passed.gateway, status) != status {
                return Some(Event::Gateway { group, status });
            }
            let has_changed = std::mem::replace(&mut passed.inquiry, inquiry) != inquiry;
            let (asked_at, results) = inquiry.filter(|_| has_changed)?;
            Some(Event::Probed { group, asked_at, results })
        })
    }

    /// Starts or ends the probes for a group's inquiry.
    pub fn ask(&mut self, group: GroupId, asked_at: Option<Instant>) {
        self.inquiries.update(|all| all.get_mut(group.index()).into_iter().for_each(|slot| *slot = asked_at));
    }

    /// Causes all results to be reported again, for a reinitialized core.
    pub fn repeat(&mut self) {
        self.passed.fill(GroupResults::default());
        self.inquiries.update(|all| all.fill(None));
    }
}

/// Starts the thread. `rt` wakes the realtime thread. Returns `None` if nothing is ever probed.
pub fn start(settings: &Arc<Settings>, rt: &Waker) -> io::Result<Option<(Helper, GatewayResults)>> {
    let groups = settings.groups.iter();
    let probed = groups.filter(|group| settings.probes_gateways(group) || settings.joins_inquiries(group));
    let names = probed.flat_map(|group| &group.client_interfaces);
    let ports: BTreeMap<_, _> = names.map(|name| (name.clone(), Port::default())).collect();
    if ports.is_empty() {
        return Ok(None);
    }
    let waker = Waker::new()?;
    let (inquiries, reader) = mailbox([None; MAX_GROUPS], &waker);
    let prober = Prober {
        settings: Arc::clone(settings),
        virtual_ips: addresses::all(settings).map(|vip| vip.address.address).collect(),
        ports,
        pings: settings.pings.iter().map(|ping| (ping.name.clone(), Ping::new(ping))).collect(),
        inquiries: reader,
        alive: Arc::new(()),
        waker,
        rt: rt.clone(),
    };
    let (input, published) = triple_buffer(&Published { at: clock::now(), groups: prober.results() });
    let results = GatewayResults {
        published,
        passed: vec![GroupResults::default(); settings.groups.len()],
        inquiries,
        _alive: Arc::clone(&prober.alive),
        _thread: prober.waker.clone(),
    };
    let helper = Helper::start("gateway", &settings.runtime, sched::ping_thread, || prober.run(input))?;
    Ok(Some((helper, results)))
}

struct Prober {
    settings: Arc<Settings>,
    virtual_ips: Vec<IpAddr>,
    /// By interface name.
    ports: BTreeMap<String, Port>,
    /// By name, so that all nodes have the same order.
    pings: BTreeMap<String, Ping>,
    inquiries: Reader<Inquiries>,
    alive: Arc<()>,
    waker: Waker,
    rt: Waker,
}

impl Prober {
    fn run(mut self, mut published: Input<Published>) {
        while Arc::strong_count(&self.alive) > 1 {
            let before = self.results();
            self.inquiries.fetch();
            let due_at = self.probe_gateways().min(self.probe_pings());
            let groups = self.results();
            let has_changed = groups != before;
            published.write(Published { at: clock::now(), groups });
            if has_changed {
                self.rt.wake();
            }
            self.waker.wait([], due_at);
        }
    }

    /// Sends the probes that are due, and returns the time of the next.
    fn probe_gateways(&mut self) -> Instant {
        let mut due_at = Instant::NEVER;
        for (name, port) in &mut self.ports {
            let groups = self.settings.groups.iter().zip(self.inquiries.get());
            let mut users = groups.filter(|(group, _)| group.client_interfaces.contains(name));
            let asked_at = users.clone().filter_map(|(_, asked_at)| *asked_at).max();
            let is_needed =
                asked_at.is_some() || users.any(|(group, _)| self.settings.probes_gateways(group));
            let next = if is_needed { port.run(name, &self.virtual_ips, asked_at) } else { port.rest() };
            due_at = due_at.min(next);
        }
        due_at
    }

    fn probe_pings(&mut self) -> Instant {
        let asked_at = self.inquiries.get().iter().copied().max().flatten();
        self.pings.values_mut().map(|ping| ping.run(asked_at)).fold(Instant::NEVER, Instant::min)
    }

    fn results(&self) -> Vec<GroupResults> {
        let groups = self.settings.groups.iter().zip(self.inquiries.get());
        let results = groups.map(|(group, asked_at)| GroupResults {
            gateway: self.status(group),
            inquiry: asked_at.map(|asked_at| (asked_at, self.inquiry_results(group, asked_at))),
        });
        results.collect()
    }

    fn status(&self, group: &GroupSettings) -> GatewayStatus {
        let names = group.client_interfaces.iter().filter(|_| self.settings.probes_gateways(group));
        GatewayStatus::from_interfaces(names.map(|name| self.monitor(name).map(GatewayMonitor::status)))
    }

    /// A ping group counts only if it is reached through the client interfaces.
    fn inquiry_results(&self, group: &GroupSettings, asked_at: Instant) -> ProbeResults {
        let interfaces = &group.client_interfaces;
        let gateway = interfaces.iter().filter_map(|name| Some(self.monitor(name)?.result(asked_at))).max();
        let pings = (0..).zip(self.pings.values()).filter_map(|(position, ping)| {
            let is_evidence = ping.probe.as_ref()?.is_behind(interfaces);
            is_evidence.then(|| (Target::Ping(position), ping.monitor.result(asked_at)))
        });
        let all = pings.chain(gateway.map(|result| (Target::Gateway, result)));
        all.fold(ProbeResults::NONE, |results, (target, result)| results.with(target, result))
    }

    /// Returns `None` once the interface is known to have no gateway.
    fn monitor(&self, interface: &str) -> Option<&GatewayMonitor> {
        let port = self.ports.get(interface)?;
        (port.probe.is_some() || port.lookup_at == Instant::ZERO).then_some(&port.monitor)
    }
}

/// One ping group.
struct Ping {
    settings: PingSettings,
    /// Open during an inquiry.
    probe: Option<PingProbe>,
    monitor: GatewayMonitor,
    /// The inquiry for which it could not be opened.
    failed_for: Option<Instant>,
}

impl Ping {
    fn new(settings: &PingSettings) -> Self {
        Self { settings: settings.clone(), probe: None, monitor: GatewayMonitor::default(), failed_for: None }
    }

    /// Sends a probe if one is due, and returns the time of the next.
    fn run(&mut self, asked_at: Option<Instant>) -> Instant {
        if asked_at.is_some() && self.probe.is_none() && self.failed_for != asked_at {
            match PingProbe::open(&self.settings.targets) {
                Ok(probe) => self.probe = Some(probe),
                Err(error) => {
                    warn!("ping group {} cannot be probed: {error}", self.settings.name);
                    self.failed_for = asked_at;
                }
            }
        }
        let Some(probe) = &mut self.probe else { return Instant::NEVER };
        let now = clock::now();
        if now >= self.monitor.due_at(asked_at) {
            if asked_at.is_none() {
                *self = Self::new(&self.settings);
                return Instant::NEVER;
            }
            self.monitor.probe(probe.poll(), now);
        }
        self.monitor.due_at(asked_at)
    }
}

/// One client interface.
#[derive(Default)]
struct Port {
    probe: Option<GatewayProbe>,
    monitor: GatewayMonitor,
    /// The time at which the present gateway was found.
    found_at: Instant,
    /// The time of the next lookup, which is [`Instant::ZERO`] until the first.
    lookup_at: Instant,
    /// The state of the gateway as it was last logged.
    logged: String,
}

impl Port {
    /// Ends the probes once the next is due, so that a flapping inquiry cannot raise their rate. Returns that time.
    fn rest(&mut self) -> Instant {
        let due_at = self.monitor.due_at(None);
        if clock::now() < due_at {
            return due_at;
        }
        *self = Self { logged: std::mem::take(&mut self.logged), ..Self::default() };
        Instant::NEVER
    }

    /// Does what is due, and returns when to call this again.
    fn run(&mut self, name: &str, virtual_ips: &[IpAddr], asked_at: Option<Instant>) -> Instant {
        if clock::now() >= self.lookup_at {
            self.lookup_at = clock::now().after(LOOKUP_INTERVAL);
            match self.look_up(name, virtual_ips) {
                Ok(()) if self.probe.is_some() => {}
                Ok(()) => self.log(false, format!("{name} has no gateway to probe")),
                Err(error) => self.log(true, format!("the gateway of {name} cannot be probed: {error}")),
            }
        }
        if clock::now() >= self.monitor.due_at(asked_at) {
            self.send_probe(name);
        }
        if self.probe.is_some() { self.monitor.due_at(asked_at) } else { self.lookup_at }
    }

    fn send_probe(&mut self, name: &str) {
        let Some(probe) = &self.probe else { return };
        let now = clock::now();
        let before = self.monitor.status();
        self.monitor.probe(probe.poll(), now);
        let status = self.monitor.status();
        if status.reach.is_unknown() && !before.reach.is_unknown() {
            self.lookup_at = now;
        }
        let address = probe.gateway.address;
        if status.silence.is_some() || status.is_unproven && now > self.found_at.after(UNPROVEN_TIME) {
            self.log(true, format!("gateway {address} does not answer on {name}"));
        } else if !status.is_unproven {
            self.log(false, format!("gateway {address} answers on {name}"));
        }
    }

    /// Follows the routing table. A gateway whose route is gone is still probed: a node that is cut off loses the
    /// routes that it has learned.
    fn look_up(&mut self, name: &str, virtual_ips: &[IpAddr]) -> io::Result<()> {
        let known = self.probe.as_ref().map(|probe| &probe.gateway);
        let Some(gateway) = Gateway::find(name, virtual_ips)?.filter(|found| Some(found) != known) else {
            return Ok(());
        };
        if known.is_none_or(|known| known.address != gateway.address) {
            self.monitor = GatewayMonitor::default();
            self.found_at = clock::now();
        }
        self.probe = Some(GatewayProbe::open(gateway)?);
        Ok(())
    }

    fn log(&mut self, is_fault: bool, state: String) {
        match (self.logged == state, is_fault) {
            (true, _) => {}
            (false, true) => warn!("{state}"),
            (false, false) => info!("{state}"),
        }
        self.logged = state;
    }
}
