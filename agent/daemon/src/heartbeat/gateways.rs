//! Probes the gateways of the groups with `gateway_probe`, and publishes the results to the realtime thread. This
//! is the `gateway` thread. No thread waits for it: if it hangs, this node is no reference for its peers.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use agent_common::{GatewayReach, GroupId};
use agent_config::addresses;
use agent_config::settings::{GroupSettings, Settings};
use agent_core::gateway::{GatewayMonitor, GatewayStatus, PROBE_INTERVAL};
use agent_core::{Event, Instant};
use agent_kernel::net::gateway::{Gateway, GatewayProbe};
use agent_kernel::waker::Waker;
use agent_kernel::{clock, sched};
use tracing::{info, warn};
use triple_buffer::{Input, Output, triple_buffer};

use crate::heartbeat::helper::Helper;

/// The interval at which the route to each gateway is looked up again. That also happens when it stops answering.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5);
/// The age at which results no longer show that a gateway answers.
const LIFETIME: Duration = PROBE_INTERVAL.saturating_mul(2);
/// The time after which a gateway that has never answered is logged.
const UNPROVEN_TIME: Duration = Duration::from_secs(5);

#[derive(Clone)]
struct Published {
    at: Instant,
    /// By group id.
    groups: Vec<GatewayStatus>,
}

/// The realtime thread's handle on the results. None of its methods allocates.
pub struct GatewayResults {
    published: Output<Published>,
    /// By group id: what the core has got.
    passed: Vec<GatewayStatus>,
    /// Dropped before the waker, which then wakes the thread, so that it exits.
    _alive: Arc<()>,
    _thread: Waker,
}

impl GatewayResults {
    /// Returns the next change for the core.
    pub fn take(&mut self, now: Instant) -> Option<Event<'static>> {
        let Published { at, groups } = self.published.read();
        let is_stale = now > at.after(LIFETIME);
        GroupId::all().zip(groups).zip(&mut self.passed).find_map(|((group, status), passed)| {
            let status =
                if is_stale { GatewayStatus { reach: GatewayReach::Unknown, ..*status } } else { *status };
            (std::mem::replace(passed, status) != status).then_some(Event::Gateway { group, status })
        })
    }

    /// Causes all results to be reported again, for a reinitialized core.
    pub fn repeat(&mut self) {
        self.passed.fill(GatewayStatus::default());
    }
}

/// Starts the thread. `rt` wakes the realtime thread. Returns `None` if no gateway is probed.
pub fn start(settings: &Arc<Settings>, rt: &Waker) -> io::Result<Option<(Helper, GatewayResults)>> {
    let names = settings.groups.iter().flat_map(|group| settings.probed_interfaces(group));
    let ports: BTreeMap<_, _> = names.map(|name| (name.clone(), Port::default())).collect();
    if ports.is_empty() {
        return Ok(None);
    }
    let prober = Prober {
        settings: Arc::clone(settings),
        virtual_ips: addresses::all(settings).map(|vip| vip.address.address).collect(),
        ports,
        alive: Arc::new(()),
        waker: Waker::new()?,
        rt: rt.clone(),
    };
    let (input, published) = triple_buffer(&Published { at: clock::now(), groups: prober.statuses() });
    let results = GatewayResults {
        published,
        passed: vec![GatewayStatus::default(); settings.groups.len()],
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
    alive: Arc<()>,
    waker: Waker,
    rt: Waker,
}

impl Prober {
    fn run(mut self, mut published: Input<Published>) {
        while Arc::strong_count(&self.alive) > 1 {
            let before = self.statuses();
            for (name, port) in &mut self.ports {
                port.run(name, &self.virtual_ips);
            }
            let groups = self.statuses();
            let has_changed = groups != before;
            published.write(Published { at: clock::now(), groups });
            if has_changed {
                self.rt.wake();
            }
            self.waker.wait([], self.ports.values().map(Port::due_at).fold(Instant::NEVER, Instant::min));
        }
    }

    fn statuses(&self) -> Vec<GatewayStatus> {
        self.settings.groups.iter().map(|group| self.status(group)).collect()
    }

    fn status(&self, group: &GroupSettings) -> GatewayStatus {
        let names = self.settings.probed_interfaces(group).iter();
        GatewayStatus::from_interfaces(names.map(|name| self.ports.get(name)?.status()))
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
    fn due_at(&self) -> Instant {
        if self.probe.is_some() { self.monitor.due_at() } else { self.lookup_at }
    }

    /// Returns `None` once the interface is known to have no gateway.
    fn status(&self) -> Option<GatewayStatus> {
        (self.probe.is_some() || self.lookup_at == Instant::ZERO).then(|| self.monitor.status())
    }

    fn run(&mut self, name: &str, virtual_ips: &[IpAddr]) {
        if clock::now() >= self.lookup_at {
            self.lookup_at = clock::now().after(LOOKUP_INTERVAL);
            match self.look_up(name, virtual_ips) {
                Ok(()) if self.probe.is_some() => {}
                Ok(()) => self.log(false, format!("{name} has no gateway to probe")),
                Err(error) => self.log(true, format!("the gateway of {name} cannot be probed: {error}")),
            }
        }
        let now = clock::now();
        let Some(probe) = self.probe.as_ref().filter(|_| now >= self.monitor.due_at()) else { return };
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
