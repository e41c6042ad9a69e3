//! Tests virtual IP management on a veth interface in a private network namespace.

use std::assert_matches;
use std::process::Command;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use agent_common::GroupId;
use agent_config::reader;
use agent_kernel::net::changes::Changes;
use agent_kernel::netlink::Netlink;
use agent_kernel::waker::Waker;
use nix::sched::{CloneFlags, unshare};

use crate::addresses::interfaces::Readiness;
use crate::addresses::jobs::{AddressReport, AddressResult, Job, Task};
use crate::addresses::open_gates::OpenGates;
use crate::addresses::virtual_ip::RENEW_INTERVAL;
use crate::addresses::{AddressManager, InterfaceReadiness, Queues, clock};
use crate::channels::announcements::Announcements;
use crate::channels::queue::{Receiver, Sender, queue};
use crate::channels::stats::Stats;
use crate::channels::thread_events::ThreadEvent;

const CONFIG: &str = "[cluster]\nname = \"m\"\nnode = \"a\"\n[[node]]\nname = \"a\"\n[timing]\ninitdead = \"7s\"\n\
    [[link]]\ntype = \"bcast\"\ninterface = \"svc0\"\n[[group]]\nname = \"g\"\n\
    [[group.resource]]\naddress = \"10.9.0.100/24\"\ninterface = \"svc0\"\n\
    [[group.resource]]\naddress = \"10.9.0.101/24\"\ninterface = \"svc0\"\n\
    [[group.resource]]\naddress = \"fd00:9::100/64\"\ninterface = \"svc0\"\n";

struct Fixture {
    manager: AddressManager,
    outcomes: Receiver<AddressReport>,
    _jobs: Sender<Job>,
    _events: Receiver<ThreadEvent>,
}

impl Fixture {
    /// Returns `None` if network namespaces or veth devices are unavailable.
    fn new() -> Option<Self> {
        Self::with(CONFIG)
    }

    fn with(config: &str) -> Option<Self> {
        unshare(CloneFlags::CLONE_NEWNET).ok()?;
        ip("link set lo up")?;
        ip("link add svc0 type veth peer name svc1")?;
        ip("link set svc0 up")?;
        ip("link set svc1 up")?;
        let (settings, _) = reader::parse("m.toml", config, "a").expect("a configuration");
        let waker = Waker::new().expect("an eventfd");
        let interfaces = Arc::new(InterfaceReadiness::new(&settings, waker.clone()));
        let index = nix::net::if_::if_nametoindex("svc0").expect("it was just made");
        interfaces.set("svc0", Readiness::Ready(index));
        let (jobs, jobs_out) = queue(16, &waker);
        let (outcomes, outcomes_out) = queue(16, &waker);
        let (events, events_out) = queue(16, &waker);
        let gates = Arc::new(OpenGates::new(waker.clone()));
        let queues = Queues {
            waker,
            jobs: jobs_out,
            outcomes,
            events,
            interfaces,
            gates,
            announcements: Arc::new(Announcements::new(Waker::new().expect("a descriptor"))),
            handed_over: Arc::new(OnceLock::new()),
        };
        let netlink = Netlink::open().expect("a route socket");
        let changes = Changes::for_addresses().expect("a route socket");
        let manager =
            AddressManager::new(&settings, netlink, changes, None, queues, Arc::new(Stats::default()));
        Some(Self { manager, outcomes: outcomes_out, _jobs: jobs, _events: events_out })
    }

    /// Acquires or releases all VIPs, and asserts success.
    fn run_task(&mut self, task: Task) {
        let job = |address: &super::VirtualIp| Job { address: address.id, task, decided: clock::now() };
        let jobs: Vec<Job> = self.manager.addresses.iter().map(job).collect();
        self.manager.run_jobs(&jobs);
        for result in self.outcomes() {
            assert_matches!(
                result,
                AddressResult::Acquired { result: Ok(()), .. }
                    | AddressResult::Released { result: Ok(()), .. },
                "{result:?}"
            );
        }
    }

    fn open_gate(&mut self, is_open: bool) {
        self.manager.queues.gates.set(GroupId::FIRST, is_open);
        self.manager.sync_source_routes(&[0, 1, 2]);
    }

    fn outcomes(&mut self) -> Vec<AddressResult> {
        std::iter::from_fn(|| self.outcomes.take()).map(|outcome| outcome.outcome).collect()
    }
}

/// Runs `ip ARGS` and returns its output, or `None` if it fails.
fn ip(args: &str) -> Option<String> {
    let output = Command::new("ip").args(args.split_whitespace()).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns the remaining lifetime of each VIP in seconds.
fn lifetimes() -> Vec<u64> {
    let listed = ip("-o addr show dev svc0").expect("a list");
    let service = listed.lines().filter(|line| line.contains(".0.10") || line.contains("::100"));
    let valid = service.filter_map(|line| line.split_once("valid_lft ")?.1.split_once("sec")?.0.parse().ok());
    valid.collect()
}

#[test]
fn subnet_is_routed_with_and_without_a_node_address_in_it() {
    let Some(mut fixture) = Fixture::new() else { return test_support::skip("no network namespace") };
    let reaches =
        |client: &str| ip(&format!("route get {client}")).is_some_and(|route| route.contains("dev svc0"));
    fixture.run_task(Task::Acquire { attempt: 1 });
    assert!(reaches("10.9.0.7") && reaches("fd00:9::7"), "{:?}", ip("route"));

    // The node's own address is added, flushed with all others, and added again.
    for _ in 0..2 {
        ip("addr add 10.9.0.1/24 dev svc0").expect("its own address");
        fixture.manager.reconcile();
        assert!(ip("route get 10.9.0.7").is_some_and(|route| route.contains("src 10.9.0.1 ")));
        ip("addr flush dev svc0").expect("a flush");
        fixture.manager.reconcile();
        assert_eq!(fixture.outcomes(), [AddressResult::Vanished; 3]);
        fixture.run_task(Task::Acquire { attempt: 1 });
        assert!(reaches("10.9.0.7") && reaches("fd00:9::7"));
    }
    ip("addr add 10.9.0.1/24 dev svc0").expect("its own address");
    fixture.run_task(Task::Release { attempt: 1 });
    let left = ip("-4 -o addr show dev svc0").expect("a list");
    assert!(
        left.lines().count() == 1 && left.contains("10.9.0.1/24") && !left.contains("secondary"),
        "{left}"
    );
    assert!(reaches("10.9.0.7"));
}

#[test]
fn subnet_route_is_restored_when_the_interface_comes_up() {
    let Some(mut fixture) = Fixture::new() else { return test_support::skip("no network namespace") };
    let reaches =
        |client: &str| ip(&format!("route get {client}")).is_some_and(|route| route.contains("dev svc0"));
    ip("link set svc0 down").expect("it goes down");
    fixture.run_task(Task::Acquire { attempt: 1 });
    ip("link set svc0 up").expect("it comes up");
    assert!(!reaches("fd00:9::7"), "the kernel has taken a route while the interface was down");
    fixture.manager.handle_interface_changes(clock::now());
    assert!(reaches("10.9.0.7") && reaches("fd00:9::7"), "{:?}", ip("-6 route"));
}

#[test]
fn vip_inside_a_larger_subnet_does_not_become_the_source_address() {
    let Some(mut fixture) = Fixture::new() else { return test_support::skip("no network namespace") };
    ip("addr add 10.9.1.1/16 dev svc0").expect("its own address");
    fixture.manager.reconcile();
    fixture.run_task(Task::Acquire { attempt: 1 });
    let route = ip("route get 10.9.0.7").expect("a route");
    assert!(route.contains("src 10.9.1.1 "), "{route}");
}

#[test]
fn the_kernel_removes_an_address_that_is_not_renewed() {
    let Some(mut fixture) = Fixture::new() else { return test_support::skip("no network namespace") };
    let is_near = |wanted: u64| {
        let lifetimes = lifetimes();
        lifetimes.len() == 3 && lifetimes.iter().all(|valid| (wanted - 2..=wanted).contains(valid))
    };
    fixture.run_task(Task::Acquire { attempt: 1 });
    let lifetime = 10;
    assert!(is_near(lifetime), "{:?}", lifetimes());
    for address in ["10.9.0.100/32", "10.9.0.101/32", "fd00:9::100/64"] {
        ip(&format!("addr change {address} dev svc0 valid_lft 3 preferred_lft 3")).expect("a shorter life");
    }
    let now = clock::now();
    fixture.manager.renew_due(now);
    assert!(is_near(3), "not due yet");
    fixture.manager.renew_due(now.after(RENEW_INTERVAL));
    assert!(is_near(lifetime), "{:?}", lifetimes());

    // The agent stalled until the VIP expired. Only the core may decide to add it again.
    ip("addr flush dev svc0").expect("a flush");
    fixture.manager.renew_due(now.after(Duration::from_secs(60)));
    assert!(lifetimes().is_empty(), "the VIP is not added again");
    fixture.manager.reconcile();
    assert_eq!(fixture.outcomes(), [AddressResult::Vanished; 3]);

    fixture.run_task(Task::Acquire { attempt: 1 });
    fixture.manager.extend_lifetimes(Duration::from_secs(7));
    assert!(is_near(lifetime + 7), "for as long as the peers wait for the next process: {:?}", lifetimes());
}

/// Returns the next hop and the source address for `to`.
fn route_to(to: &str) -> String {
    let route = ip(&format!("route get {to}")).unwrap_or_default();
    let words: Vec<&str> = route.split_whitespace().collect();
    let after = |key| words.iter().position(|word| *word == key).and_then(|position| words.get(position + 1));
    format!("{} from {}", after("via").unwrap_or(&"dev"), after("src").unwrap_or(&"nowhere"))
}

/// Returns all routes except the IPv6 subnet route of a VIP, which expires by itself.
fn routes() -> String {
    let all = ip("route").expect("routes") + &ip("-6 route").expect("routes");
    all.lines().filter(|line| !line.contains("metric 4294967295")).map(|line| format!("{line}\n")).collect()
}

#[test]
fn vip_is_the_source_address_while_its_gate_is_open() {
    let config = CONFIG.replace(".100/24\"\n", ".100/24\"\nsource = true\n");
    let config = config.replace("::100/64\"\n", "::100/64\"\nsource = true\n");
    let Some(mut fixture) = Fixture::with(&config) else { return test_support::skip("no network namespace") };
    for line in [
        "addr add 10.9.0.1/24 dev svc0",
        "route add default via 10.9.0.254",
        "addr add fd00:9::1/64 dev svc0 nodad",
        "-6 route add default via fd00:9::fe dev svc0",
    ] {
        ip(line).expect(line);
    }
    let before = routes();
    let own = ["254 from 10.9.0.1", "dev from 10.9.0.1", "fe from fd00:9::1", "dev from fd00:9::1"];
    let served =
        ["254 from 10.9.0.100", "dev from 10.9.0.100", "fe from fd00:9::100", "dev from fd00:9::100"];
    let current_routes = || ["198.51.100.7", "10.9.0.7", "fd12::7", "fd00:9::7"].map(route_to);
    let routes_end_with = |wanted: [&str; 4]| {
        current_routes().iter().zip(wanted).all(|(actual, wanted)| actual.ends_with(wanted))
    };

    fixture.run_task(Task::Acquire { attempt: 1 });
    assert!(routes_end_with(own), "the services still start: {:?}", current_routes());
    fixture.open_gate(true);
    assert!(routes_end_with(served), "{:?}", current_routes());
    fixture.open_gate(false);
    assert!(
        routes_end_with(own) && !routes().contains("proto 94"),
        "a service starts again: {:?}",
        current_routes()
    );

    // However the default route changes, connections use the same next hop as without `source`.
    fixture.open_gate(true);
    ip("route replace default via 10.9.0.253").expect("another gateway");
    fixture.manager.sync_source_routes(&[0, 1, 2]);
    assert_eq!(route_to("198.51.100.7"), "10.9.0.253 from 10.9.0.100");
    ip("route add blackhole 240.0.0.0/4").expect("a route of a firewall");
    ip("addr add 10.8.0.1/24 dev svc1").expect("another network");
    ip("route replace default via 10.8.0.254").expect("another interface");
    fixture.manager.sync_source_routes(&[0, 1, 2]);
    assert_eq!(route_to("198.51.100.7"), "10.8.0.254 from 10.8.0.1");
    ip("route replace default nexthop via 10.9.0.254 nexthop via 10.8.0.254").expect("two gateways");
    fixture.manager.sync_source_routes(&[0, 1, 2]);
    assert_eq!(route_to("198.51.100.7"), "10.9.0.254 from 10.9.0.100");
    ip("route del default").expect("no gateway");
    fixture.manager.sync_source_routes(&[0, 1, 2]);
    assert_eq!(route_to("198.51.100.7"), "dev from nowhere");

    ip("addr del 10.8.0.1/24 dev svc1").expect("as before");
    ip("route del blackhole 240.0.0.0/4").expect("as before");
    ip("route add default via 10.9.0.254").expect("as before");
    fixture.manager.sync_source_routes(&[0, 1, 2]);
    assert!(routes_end_with(served), "{:?}", current_routes());
    fixture.run_task(Task::Release { attempt: 1 });
    assert_eq!(routes(), before);
}

#[test]
fn foreign_route_with_the_vip_as_source_survives_release() {
    let Some(mut fixture) = Fixture::new() else { return test_support::skip("no network namespace") };
    ip("addr add 10.9.0.1/24 dev svc0").expect("its own address");
    ip("route add default via 10.9.0.254 metric 7").expect("its default route");
    fixture.run_task(Task::Acquire { attempt: 1 });
    // As IPsrcaddr does.
    ip("route replace 10.9.0.0/24 dev svc0 src 10.9.0.100").expect("a changed route");
    ip("route replace default via 10.9.0.254 metric 7 src 10.9.0.100").expect("a changed route");
    assert_eq!(route_to("198.51.100.7"), "10.9.0.254 from 10.9.0.100");
    fixture.run_task(Task::Release { attempt: 1 });
    assert_eq!(
        [route_to("198.51.100.7"), route_to("10.9.0.7")],
        ["10.9.0.254 from 10.9.0.1", "dev from 10.9.0.1"]
    );
    assert!(routes().contains("default via 10.9.0.254 dev svc0 metric 7"), "{}", routes());
}
