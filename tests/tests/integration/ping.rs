//! Tests ping groups in network namespaces: a group switches over to the node that still reaches the router,
//! but not before `reachtime`; and with a ping tie-break, the holder gives up its lease first. The simulator
//! covers the cases without a switchover (`Kind::Reach`).
//!
//! Heartbeats and the service use the first bridge and the router is on the second, so a node can lose
//! either.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use agent_tests::lab::config::PingSpec;
use agent_tests::lab::stability::StabilityCheck;
use agent_tests::lab::{Cluster, Policy, Port, Spec, TIMEOUT, clock, scenario};
use anyhow::{Context as _, Result, ensure};
use nix::sys::socket::{
    AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn, sendto, socket,
};

const REACHTIME: Duration = Duration::from_secs(2);
const ROUTER: PingSpec = PingSpec { bridge: 1, ipv6: false, deadtime: Duration::from_millis(800) };

fn to_router(host: usize) -> Port {
    Port { host, bridge: 1 }
}

/// Waits until a node's first ping group is in a state.
fn wait_ping(cluster: &Cluster, node: usize, state: &str) -> Result<()> {
    clock::wait_for(&format!("the router to be {state} as seen by {}", cluster.name(node)), TIMEOUT, || {
        Ok((cluster.agent(node)?.status()?["pings"][0]["state"] == state).then_some(()))
    })
}

/// Starts the cluster, waits until every node reaches the router, and returns the holder.
fn start(cluster: &mut Cluster) -> Result<usize> {
    cluster.start()?;
    (0..cluster.spec().nodes).try_for_each(|node| wait_ping(cluster, node, "up"))?;
    cluster.wait_healthy()
}

#[test]
fn a_group_moves_to_the_node_that_reaches_the_router_after_reachtime_and_not_back() -> Result<()> {
    scenario(Spec { pings: vec![ROUTER], reachtime: REACHTIME, ..Spec::with_witness() }, |cluster| {
        let holder = start(cluster)?;
        let other = cluster.other(holder);
        let (events, others) = (cluster.events(holder)?, cluster.events(other)?);
        let cut_ns = clock::now_ns();
        cluster.network().cut(to_router(holder))?;
        let dead = [("event", "ping"), ("group", "router0"), ("to", "dead")];
        let missed = events.wait(cut_ns, &dead, TIMEOUT).context("the router must be declared dead")?;
        let moved = others.wait(cut_ns, &[("event", "lease"), ("to", "held")], TIMEOUT)?;
        let waited = clock::ms_between(missed.at_ns, moved.at_ns);
        ensure!(waited >= REACHTIME.as_secs_f64() * 1e3, "it moved after {waited} ms");
        cluster.wait_service_from(other, TIMEOUT)?;
        ensure!(others.find(cut_ns, &dead).is_none(), "the other reaches it all the time");
        ensure!(cluster.count(holder, "xbeat_ping_up", &["ping=\"router0\""])? < 0.5);

        let mut steady = StabilityCheck::start(cluster, other, &[holder])?;
        cluster.network().heal(to_router(holder))?;
        wait_ping(cluster, holder, "up")?;
        clock::pause(REACHTIME + Duration::from_secs(1))?;
        steady.expect(cluster)
    })
}

#[test]
fn a_holder_that_loses_router_and_peer_releases_its_lease() -> Result<()> {
    scenario(Spec { policy: Policy::TwoNodePing, pings: vec![ROUTER], ..Spec::default() }, |cluster| {
        let holder = start(cluster)?;
        let survivor = cluster.other(holder);
        let (events, others) = (cluster.events(holder)?, cluster.events(survivor)?);
        let cut_ns = clock::now_ns();
        cluster.network().cut(to_router(holder))?;
        cluster.network().cut(Port { host: holder, bridge: 0 })?;
        let lost = [("event", "lease"), ("to", "lost"), ("reason", "the ping group stopped answering")];
        let lost = events.wait(cut_ns, &lost, TIMEOUT).context("the holder must release its lease")?;
        let held = others.wait(cut_ns, &[("event", "lease"), ("to", "held")], TIMEOUT)?;
        let both_ms = clock::ms_between(held.at_ns, lost.at_ns);
        ensure!(both_ms <= 0.0, "both held it for {both_ms} ms");
        cluster.wait_service_from(survivor, TIMEOUT)?;
        // The gate is closed; the address stays for one more deadtime, in case a reply still arrives.
        clock::wait_for(
            "one address",
            TIMEOUT,
            || Ok((cluster.nodes_with_vip()? == [survivor]).then_some(())),
        )
    })
}

#[test]
fn targets_are_pinged_over_ipv6_and_without_privilege_where_that_is_allowed() -> Result<()> {
    let pings = vec![PingSpec { ipv6: true, ..ROUTER }, ROUTER];
    scenario(Spec { pings, ..Spec::default() }, |cluster| {
        cluster.host(0)?.sysctl("ipv4/ping_group_range", "0 2147483647")?;
        let local = to_router(cluster.spec().router()).link_local();
        for node in 0..2 {
            let mut file = OpenOptions::new().append(true).open(cluster.agent(node)?.config_path())?;
            writeln!(file, "[[ping]]\nname = \"local\"\ntargets = [\"{local}%eth1\"]")?;
        }
        start(cluster)?;
        clock::wait_for("answers of both families", TIMEOUT, || {
            let metrics = cluster.metrics(0)?;
            let answered = |ping: &str| metrics.sum("xbeat_ping_received_total", &[ping]) >= 3.0;
            let all = ["ping=\"router0\"", "ping=\"router1\"", "ping=\"local\""].into_iter().all(answered);
            Ok((all && metrics.sum("xbeat_node_score", &["node=\"beta\""]) > 2.5).then_some(()))
        })?;
        let status = cluster.agent(0)?.status()?;
        let target = &status["pings"][0]["targets"][0];
        ensure!(target["address"] == "fd77:1::4" && target["rtt_us"].is_u64(), "{target}");
        for (node, words) in [(0, "an unprivileged socket"), (1, "a raw socket")] {
            cluster.agent(node)?.wait_logged(words)?;
        }
        Ok(())
    })
}

#[test]
fn unsolicited_replies_are_ignored() -> Result<()> {
    scenario(Spec { pings: vec![ROUTER], ..Spec::default() }, |cluster| {
        let router = cluster.spec().router();
        cluster.host(router)?.sysctl("ipv4/icmp_echo_ignore_all", "1")?;
        cluster.start()?;
        wait_ping(cluster, 0, "dead")?;
        let ignored = || cluster.count(0, "xbeat_ping_ignored_total", &[]);
        let before = ignored()?;
        // Like a real reply, except for the identifier that only the agent knows.
        let node = SockaddrIn::from(std::net::SocketAddrV4::new(to_router(0).ipv4(), 0));
        cluster.host(router)?.run(|| {
            let flags = SockFlag::SOCK_CLOEXEC;
            let socket = socket(AddressFamily::Inet, SockType::Raw, flags, SockProtocol::Icmp)?;
            let mut reply = [0_u8; 32];
            // The one's complement of a sum of zeroes.
            (reply[2], reply[3]) = (0xff, 0xff);
            for _ in 0..50 {
                sendto(socket.as_raw_fd(), &reply, &node, MsgFlags::empty())?;
                clock::pause(Duration::from_millis(20))?;
            }
            Ok(())
        })?;
        clock::wait_for("the replies to be counted", TIMEOUT, || {
            Ok((ignored()? >= before + 50.0).then_some(()))
        })?;
        wait_ping(cluster, 0, "dead")?;
        ensure!(cluster.count(0, "xbeat_ping_received_total", &[])? < 0.5);

        cluster.host(router)?.sysctl("ipv4/icmp_echo_ignore_all", "0")?;
        wait_ping(cluster, 0, "up")
    })
}
