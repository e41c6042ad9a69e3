//! Tests a clone of the holder that boots beside it, as in a restore test. An observer probes the VIP at the MAC
//! address of every host.

use std::fs;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use agent_tests::lab::agent::{Agent, xbeat_binary};
use agent_tests::lab::echo::Echo;
use agent_tests::lab::inject::Injector;
use agent_tests::lab::network::mac;
use agent_tests::lab::observer::Observer;
use agent_tests::lab::{
    Cast, Cluster, Code, LinkSpec, Nodes as _, Policy, Port, Spec, TIMEOUT, Xdp, clock, scenario,
};
use anyhow::{Result, bail, ensure};

const ORIGINAL: usize = 0;
const VOTERS: [usize; 2] = [1, 2];
const CLIENT: usize = 3;
/// The host that other tests use for an observer.
const CLONE: usize = 4;
/// The time for which a settled cluster is watched: longer than a host is a last resort without a proof.
const WATCHED: Duration = Duration::from_secs(15);

fn spec(cast: Cast) -> Spec {
    Spec {
        nodes: 3,
        policy: Policy::Majority,
        initdead: Duration::from_secs(3),
        links: vec![LinkSpec { bridge: 0, cast, ipv6: false }],
        ..Spec::default()
    }
}

/// A running copy of [`ORIGINAL`], with its state and its IP address.
struct Twin {
    agent: Agent,
    observer: Observer,
    _echo: Echo,
}

impl Twin {
    /// Starts the cluster, and then the clone with `binary`.
    fn boot(cluster: &mut Cluster, binary: &Path) -> Result<Self> {
        cluster.start_on(ORIGINAL)?;
        clock::pause(cluster.spec().initdead)?;
        let directory = cluster.scratch().root().join("clone");
        let bpffs = cluster.bpffs(ORIGINAL).with_file_name("clone");
        fs::create_dir_all(&bpffs)?;
        fs::create_dir_all(directory.join("state"))?;
        for file in ["state/generation", "state/voters.toml"] {
            fs::copy(cluster.agent(ORIGINAL)?.directory().join(file), directory.join(file))?;
        }
        let network = cluster.network();
        let [own, copied, client] = [CLONE, ORIGINAL, CLIENT].map(|host| Port { host, bridge: 0 }.ipv4());
        let host = network.host(CLONE)?;
        host.ip(&format!("addr del {own}/24 dev eth0\naddr add {copied}/24 dev eth0"))?;
        let macs = (0..=CLONE).map(|host| network.host(host)?.run(|| mac("eth0"))).collect::<Result<_>>()?;
        let IpAddr::V4(vip) = cluster.address()? else { bail!("the observer needs an IPv4 address") };
        let observer = Observer::start(network.host(CLIENT)?, client, macs, vip, Duration::from_millis(5))?;
        let config = cluster.spec().toml(ORIGINAL, &directory, &bpffs);
        let mut agent = Agent::new("clone", &directory, &config, cluster.keys())?;
        agent.set_binary(binary);
        agent.start(host)?;
        Ok(Self { agent, observer, _echo: Echo::start(host, u8::try_from(CLONE)?, vip.into())? })
    }

    /// Keeps the clone running for [`WATCHED`], as systemd would. The two hosts take turns in resolving their
    /// peers, which moves the peers' ARP entries. Returns when it began.
    fn run(&mut self, cluster: &Cluster) -> Result<u64> {
        let from_ns = clock::now_ns();
        for host in [ORIGINAL, CLONE].repeat(3) {
            clock::pause(WATCHED / 6)?;
            cluster.network().host(host)?.ip("neigh flush dev eth0")?;
            if self.agent.try_wait()?.is_some() {
                self.agent.reap(TIMEOUT)?;
                self.agent.start(cluster.network().host(CLONE)?)?;
            }
        }
        Ok(from_ns)
    }

    /// Returns for how long two hosts have answered alternately since `from_ns`.
    fn split_brain(&self, from_ns: u64) -> Duration {
        let tenures = self.observer.tenures(from_ns);
        let returns = tenures.windows(3).filter(|three| three[0].node == three[2].node);
        let gaps = returns.map(|three| Duration::from_nanos(three[2].first_ns - three[0].last_ns));
        gaps.filter(|gap| gap.as_millis() < 100).sum::<Duration>() / 2
    }
}

fn reports_duplicate(cluster: &Cluster, node: usize) -> Result<bool> {
    Ok(cluster.status(node)?.problem_details.iter().any(|problem| problem.is(Code::DuplicateNode)))
}

/// Checks that two hosts never serve, that all nodes report the clone, and that the group stays on one of the
/// others. Returns the clone, which still runs.
fn expect_settled(cluster: &mut Cluster) -> Result<Twin> {
    let mut twin = Twin::boot(cluster, &xbeat_binary()?)?;
    twin.run(cluster)?;
    let settled_ns = twin.run(cluster)?;
    ensure!(twin.split_brain(0).is_zero(), "two hosts served for {:?}", twin.split_brain(0));
    let tenures = twin.observer.tenures(settled_ns);
    ensure!(tenures.len() == 1 && VOTERS.contains(&tenures[0].node), "{tenures:?}");
    cluster.client().expect_no_loss(settled_ns)?;
    for node in 0..cluster.spec().nodes {
        ensure!(reports_duplicate(cluster, node)?, "node {node}: {:#?}", cluster.status(node)?.problems);
        ensure!(cluster.agent(node)?.has_logged("(id 0) runs on two hosts"), "node {node} has not logged it");
    }
    let log = cluster.agent(ORIGINAL)?.log();
    let later: Vec<_> = log.iter().skip_while(|line| !line.contains("runs on two hosts")).collect();
    ensure!(later.len() < 30, "the log is flooded: {later:#?}");
    Ok(twin)
}

#[test]
fn another_node_serves_until_the_clone_is_gone() -> Result<()> {
    scenario(spec(Cast::Unicast), |cluster| {
        let twin = expect_settled(cluster)?;
        let from_ns = clock::now_ns();
        cluster.network().cut(Port { host: CLONE, bridge: 0 })?;
        for node in 0..cluster.spec().nodes {
            clock::wait_until("the problem to end", || Ok(!reports_duplicate(cluster, node)?))?;
            clock::wait_until("the log line", || {
                Ok(cluster.agent(node)?.has_logged("no longer runs on two"))
            })?;
        }
        cluster.wait_healthy()?;
        cluster.client().expect_no_loss(from_ns)?;
        cluster.move_all_to(ORIGINAL)?;
        cluster.wait_service_from(ORIGINAL, TIMEOUT)?;
        ensure!(twin.split_brain(0).is_zero());
        Ok(())
    })
}

#[test]
fn a_clone_is_detected_in_socket_mode() -> Result<()> {
    scenario(Spec { xdp: Xdp::Off, ..spec(Cast::Unicast) }, |cluster| expect_settled(cluster).map(drop))
}

/// With multicast, the clone hears the original, and exits after each start.
#[test]
fn a_restarting_clone_disturbs_the_cluster_once() -> Result<()> {
    scenario(spec(Cast::Multicast), |cluster| {
        let mut twin = expect_settled(cluster)?;
        let incarnation = cluster.status(ORIGINAL)?.incarnation;
        twin.run(cluster)?;
        ensure!(cluster.status(ORIGINAL)?.incarnation == incarnation, "the original had to rejoin");
        Ok(())
    })
}

#[test]
fn replays_of_two_incarnations_are_no_clone() -> Result<()> {
    scenario(spec(Cast::Multicast), |cluster| {
        cluster.start_on(ORIGINAL)?;
        clock::pause(WATCHED / 3)?;
        cluster.kill_agent(ORIGINAL)?;
        cluster.start_agent(ORIGINAL)?;
        cluster.wait_healthy()?;
        cluster.move_all_to(ORIGINAL)?;
        cluster.wait_service_from(ORIGINAL, TIMEOUT)?;
        let injectors = (0..3).map(|host| Injector::new(cluster.network(), Port { host, bridge: 0 }));
        let injectors: Vec<_> = injectors.collect::<Result<_>>()?;
        let from_ns = clock::now_ns();
        for old in cluster.heartbeats(ORIGINAL, 0)? {
            for beat in cluster.heartbeats(ORIGINAL, from_ns)?.last().into_iter().chain([&old]) {
                injectors.iter().try_for_each(|injector| injector.send(&beat.bytes))?;
            }
            clock::pause(cluster.spec().keepalive)?;
        }
        ensure!(
            cluster.rejected(VOTERS[0], agent_common::Reject::Incarnation)? > 50,
            "the replays did not arrive"
        );
        for node in 0..cluster.spec().nodes {
            ensure!(!reports_duplicate(cluster, node)?, "node {node} reports a clone");
        }
        ensure!(cluster.holder_if_healthy()? == ORIGINAL);
        cluster.client().expect_no_loss(from_ns)
    })
}
