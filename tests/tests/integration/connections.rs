//! Tests that the new holder resets the connections that clients had to the old one, wherever the clients
//! are. Timeouts are generous; the tests check exactly which clients get an error.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, TcpStream};
use std::time::Duration;

use agent_tests::lab::capture::{Captured, Direction};
use agent_tests::lab::connections::{BusyClient, End, IdleClient, Service, connect_from, round_trip};
use agent_tests::lab::executor::ExecutorGuard;
use agent_tests::lab::failover::{Kill, inject, recover};
use agent_tests::lab::frame::{self, Kind};
use agent_tests::lab::inject::Injector;
use agent_tests::lab::netns::Netns;
use agent_tests::lab::remote::Remote;
use agent_tests::lab::syn_flood::Flood;
use agent_tests::lab::{
    Cast, Cluster, GROUP, LinkSpec, Port, Spec, TIMEOUT, Xdp, clock, dummy_service, scenario,
};
use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, kill};

const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 100));
const ADDRESS_6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x100));
const EACH: usize = 10;
/// More connections than fit in one message.
const MANY: usize = 500;
/// Exceeds the size of a node's connection table.
const SYNS: u32 = 70_000;
/// Time by which all three rounds of tickle ACKs are over.
const ROUNDS: Duration = Duration::from_millis(2500);
/// The source port that a reconnecting client reuses.
const SAME_PORT: u16 = 7081;

/// A group whose connections are not reset.
const QUIET: &str = r#"
[[group]]
name = "quiet"
prefer = ["alpha", "beta"]
auto_failback = false
end_connections = false
[[group.resource]]
type = "ip"
address = "10.77.0.101/24"
interface = "eth0"
"#;
const QUIET_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 101));

/// The rules of firewalld.
const DROP_INVALID: &str = "\
add table inet lab
add chain inet lab input { type filter hook input priority 0; }
add rule inet lab input ct state established,related accept
add rule inet lab input ct state invalid drop";
/// Rule of a strict server: a new connection must begin with a SYN.
const DROP_NEW_WITHOUT_SYN: &str =
    "add rule inet lab input ct state new tcp flags & (fin|syn|rst|ack) != syn drop";
/// A router's firewall that forwards only connections to the service.
const FORWARD_SERVICE: &str = "\
add table inet lab
add chain inet lab forward { type filter hook forward priority 0; policy drop; }
add rule inet lab forward ct state established,related accept
add rule inet lab forward ct state invalid drop
add rule inet lab forward tcp dport 7080 accept";
const MASQUERADE: &str = "\
add table inet nat
add chain inet nat out { type nat hook postrouting priority 100; }
add rule inet nat out oifname eth0 masquerade";
/// Drops the connection-sync messages between the nodes, matched by the first bytes after the UDP header.
const DROP_MESSAGES: &str = "meta l4proto udp @th,64,24 0x584243 drop";
/// Drops a third of those messages.
const DROP_SOME_MESSAGES: &str = "meta l4proto udp @th,64,24 0x584243 numgen random mod 3 0 drop";

/// Returns the number of connections that a node reports for a group.
fn connections(cluster: &Cluster, node: usize, group: usize) -> Result<Option<u64>> {
    Ok(cluster.agent(node)?.status()?["groups"][group]["connections"].as_u64())
}

/// Waits until a node knows `count` connections of the first group.
fn wait_known(cluster: &Cluster, node: usize, count: usize) -> Result<()> {
    let mut known = None;
    let found = clock::wait_for("a node to know all connections", TIMEOUT, || {
        known = connections(cluster, node, 0)?;
        Ok((known == Some(count as u64)).then_some(()))
    });
    found.with_context(|| format!("{} knows {known:?}, not {count}", cluster.name(node)))
}

/// Checks that all connections have ended with an error, so that their clients reconnect.
fn expect_errors(waiting: &IdleClient) -> Result<Vec<End>> {
    let ends = waiting.wait_ends(TIMEOUT)?;
    ensure!(ends.iter().all(|end| end.is_error), "some were closed without an error: {ends:?}");
    Ok(ends)
}

/// Starts a service on every eligible node, listening on all addresses.
fn services(cluster: &Cluster, any: IpAddr) -> Result<Vec<Service>> {
    (0..cluster.spec().eligible_nodes()).map(|node| Service::start(cluster.host(node)?, any)).collect()
}

/// Returns the resets that a node has sent from the virtual IP since `from_ns`.
fn resets(cluster: &Cluster, node: usize, from_ns: u64) -> Result<Vec<Captured>> {
    Ok(cluster.capture(node)?.frames(from_ns, |frame| {
        frame.direction == Direction::FromHost && frame.kind == Kind::Reset(ADDRESS)
    }))
}

#[test]
fn failover_resets_local_and_routed_clients() -> Result<()> {
    let spec = Spec { addresses: vec![ADDRESS, ADDRESS_6], ..Spec::with_witness() };
    scenario(spec, |cluster| {
        for node in 0..cluster.spec().nodes {
            cluster.edit_config(node, |text| text.replace("[control]", &format!("{QUIET}[control]")))?;
        }
        let [firewalled, masqueraded] =
            [110, 111].map(|host| Remote::new(cluster.network(), Port { host, bridge: 0 }));
        let (firewalled, masqueraded) = (firewalled?, masqueraded?);
        for node in 0..cluster.spec().eligible_nodes() {
            firewalled.add_route(cluster.host(node)?)?;
            cluster.host(node)?.nft(DROP_INVALID)?;
        }
        firewalled.router.nft(FORWARD_SERVICE)?;
        firewalled.host.nft(DROP_INVALID)?;
        masqueraded.router.nft(FORWARD_SERVICE)?;
        masqueraded.router.nft(MASQUERADE)?;
        masqueraded.host.sysctl("ipv4/tcp_timestamps", "0")?;
        let _services = services(cluster, Ipv6Addr::UNSPECIFIED.into())?;
        let holder = start_with_quiet(cluster)?;
        let survivor = cluster.other(holder);

        let client = cluster.host(cluster.spec().nodes)?;
        // Such a client answers one of two packets.
        client.sysctl("ipv4/tcp_challenge_ack_limit", "1")?;
        let clients = [
            ("on the same network", IdleClient::open(client, ADDRESS, EACH)?),
            ("by IPv6", IdleClient::open(client, ADDRESS_6, EACH)?),
            ("behind firewalls", IdleClient::open(&firewalled.host, ADDRESS, EACH)?),
            ("behind firewalls, by IPv6", IdleClient::open(&firewalled.host, ADDRESS_6, EACH)?),
            ("behind masquerading, without timestamps", IdleClient::open(&masqueraded.host, ADDRESS, EACH)?),
        ];
        let quiet = IdleClient::open(client, QUIET_ADDRESS, EACH)?;
        let count = clients.len() * EACH;
        wait_known(cluster, survivor, count)?;
        ensure!(connections(cluster, survivor, 1)?.is_none(), "the other group is watched");
        let events = cluster.events(survivor)?;

        let cut_ns = inject(cluster, holder, Kill::Link)?;
        for (where_, waiting) in &clients {
            let ends = expect_errors(waiting).with_context(|| format!("clients {where_}"))?;
            let last = ends.last().map_or(0, |end| end.at_ns);
            println!("clients {where_}: all reset after {:.0} ms", clock::ms_between(cut_ns, last));
        }
        let event = events.wait(cut_ns, &[("event", "connections_ended"), ("group", GROUP)], TIMEOUT)?;
        ensure!(
            event.value["count"] == count && event.text("node") == Some(cluster.name(holder)),
            "{event:?}"
        );
        let ended = cluster.count(survivor, "xbeat_connections_ended_total", &["group=\"web\""])?;
        ensure!(ended as usize == count, "the metric is {ended}");
        clock::pause(ROUNDS)?;
        ensure!(quiet.ends().is_empty(), "connections of the other group have ended");
        drop((clients, quiet));

        recover(cluster, holder, Kill::Link)?;
        ensure!(cluster.wait_healthy()? == survivor, "unexpected failback");
        // The router answers some packets itself, which this firewall would treat as the end of the
        // connection.
        drop(masqueraded);
        for node in 0..cluster.spec().eligible_nodes() {
            cluster.host(node)?.nft(DROP_NEW_WITHOUT_SYN)?;
        }
        answers_are_lost(cluster, survivor)
    })
}

/// Starts the cluster, with both groups on one node.
fn start_with_quiet(cluster: &mut Cluster) -> Result<usize> {
    let holder = cluster.start()?;
    let name = cluster.name(holder);
    clock::wait_for("both groups on one node", TIMEOUT, || {
        let agent = cluster.agent(holder)?;
        let is_serving = agent.status()?["groups"][1]["state"] == "serving";
        if !is_serving {
            // A switchover to that node may be in progress.
            let _ = agent.cli(&["takeover", "quiet"]);
        }
        Ok(is_serving.then_some(()))
    })
    .with_context(|| format!("the group is not on {name}"))?;
    Ok(holder)
}

/// The clients' first answers are lost, so the second round must reset them. That round also reaches a client
/// that has reconnected from the same port, whose connection must survive.
fn answers_are_lost(cluster: &Cluster, holder: usize) -> Result<()> {
    let (survivor, nodes) = (cluster.other(holder), cluster.spec().nodes);
    let waiting = IdleClient::open(cluster.host(nodes)?, ADDRESS, EACH)?;
    let quick = cluster.host(nodes + 1)?;
    let mut live = connect_from(quick, SAME_PORT, ADDRESS, TIMEOUT)?;
    wait_known(cluster, survivor, EACH + 1)?;
    let answers = format!("iifname {} tcp dport 7080 drop", Port { host: nodes, bridge: 0 }.name());
    cluster.network().filter(&[&answers])?;

    let events = cluster.events(survivor)?;
    let cut_ns = inject(cluster, holder, Kill::Link)?;
    drop(live);
    live = connect_from(quick, SAME_PORT, ADDRESS, TIMEOUT)?;
    events.wait(cut_ns, &[("event", "connections_ended")], TIMEOUT)?;
    expect_usable(&mut live, Duration::from_millis(100))?;
    ensure!(waiting.ends().is_empty(), "their answers were not lost: {:?}", waiting.ends());
    cluster.network().filter(&[])?;
    let ends = expect_errors(&waiting)?;
    let first = ends.first().context("no client was reset")?.at_ns;
    println!("first responses lost: reset after {:.0} ms", clock::ms_between(cut_ns, first));
    expect_usable(&mut live, ROUNDS).context("the connection of a client that had connected again")
}

/// Checks that a connection stays usable for `duration`.
fn expect_usable(connection: &mut TcpStream, duration: Duration) -> Result<()> {
    let end_ns = clock::now_ns() + clock::ns(duration);
    while clock::now_ns() < end_ns {
        round_trip(connection)?;
        clock::pause(Duration::from_millis(20))?;
    }
    Ok(())
}

/// Covers each kind of link, with some messages lost.
#[test]
fn connections_are_synchronized_over_any_kind_of_link() -> Result<()> {
    for (cast, xdp) in
        [(Cast::Broadcast, Xdp::Native), (Cast::Multicast, Xdp::Off), (Cast::Unicast, Xdp::Off)]
    {
        let links = vec![LinkSpec { cast, ..LinkSpec::default() }];
        let body = |cluster: &mut Cluster| {
            let _services = services(cluster, Ipv4Addr::UNSPECIFIED.into())?;
            let holder = cluster.start()?;
            cluster.network().filter(&[DROP_SOME_MESSAGES])?;
            let waiting = IdleClient::open(cluster.host(cluster.spec().nodes)?, ADDRESS, MANY)?;
            wait_known(cluster, cluster.other(holder), MANY)?;
            inject(cluster, holder, Kill::Link)?;
            expect_errors(&waiting).map(drop)
        };
        scenario(Spec { links, xdp, ..Spec::default() }, body)
            .with_context(|| format!("{cast:?}, {xdp:?}"))?;
    }
    Ok(())
}

/// The old holder reports its youngest connections as its gate closes. Here that report loses the race with the
/// election.
#[test]
fn an_idle_holder_falls_silent_and_still_informs_a_restarted_peer() -> Result<()> {
    /// Longer than the intervals of both lists.
    const QUIET_TIME: Duration = Duration::from_secs(3);
    scenario(Spec::with_witness(), |cluster| {
        cluster.start_on(0)?;
        cluster.network().filter(&[&DROP_MESSAGES.replace("drop", "counter")])?;
        let counters = |cluster: &Cluster| -> Result<Vec<u8>> {
            Ok(cluster.network().switch().command("nft").args(["list", "ruleset"]).output()?.stdout)
        };
        let wait_silent = |cluster: &Cluster| {
            clock::wait_until("the holder to send no lists", || {
                let before = counters(cluster)?;
                clock::pause(QUIET_TIME)?;
                Ok(counters(cluster)? == before)
            })
        };
        let first = counters(cluster)?;
        wait_silent(cluster)?;
        cluster.agent(1)?.cli(&["reload"])?;
        wait_known(cluster, 1, 0)?;
        wait_silent(cluster)?;
        cluster.kill_agent(1)?;
        cluster.start_agent(1)?;
        cluster.wait_healthy()?;
        wait_known(cluster, 1, 0)?;
        ensure!(counters(cluster)? != first, "the filter counts no messages");
        Ok(())
    })
}

#[test]
fn connections_that_are_reported_after_the_switchover_are_reset() -> Result<()> {
    scenario(Spec::default(), |cluster| {
        let _services = services(cluster, Ipv4Addr::UNSPECIFIED.into())?;
        let holder = cluster.start()?;
        let successor = cluster.other(holder);
        wait_known(cluster, successor, 0)?;
        cluster.network().filter(&[DROP_MESSAGES])?;
        let opened_ns = clock::now_ns();
        let waiting = IdleClient::open(cluster.host(cluster.spec().nodes)?, ADDRESS, EACH)?;
        cluster.agent(successor)?.cli(&["takeover", GROUP])?;
        let messages_of = |node| -> Result<Vec<Captured>> {
            Ok(cluster.capture(node)?.frames(opened_ns, |frame| {
                frame.direction == Direction::FromHost && frame.kind == Kind::Connections
            }))
        };
        clock::wait_until("the new holder's lists", || Ok(messages_of(successor)?.len() > 2))?;
        ensure!(waiting.ends().is_empty(), "the report was not delayed");
        let injector = Injector::new(cluster.network(), Port { host: successor, bridge: 0 })?;
        messages_of(holder)?.iter().try_for_each(|message| injector.send(&message.bytes))?;
        expect_errors(&waiting).map(drop)
    })
}

/// Half-open connections neither displace clients from the table nor delay heartbeats.
#[test]
fn clients_are_reset_after_a_syn_flood() -> Result<()> {
    scenario(Spec::default(), |cluster| {
        let _services = services(cluster, Ipv4Addr::UNSPECIFIED.into())?;
        let holder = cluster.start()?;
        let (other, host) = (cluster.other(holder), cluster.host(holder)?);
        // It would be busy with the flood alone.
        cluster.capture(holder)?.stop();
        let waiting = IdleClient::open(cluster.host(cluster.spec().nodes)?, ADDRESS, EACH)?;
        wait_known(cluster, other, EACH)?;
        let before = segments(host)?;
        Flood::new(cluster, holder, Ipv4Addr::new(10, 77, 0, 100))?.send(SYNS)?;
        let arrived = segments(host)? - before;
        ensure!(arrived > u64::from(SYNS) * 9 / 10, "only {arrived} of {SYNS} SYNs have arrived");
        expect_known(cluster, other, EACH)?;
        ensure!(waiting.ends().is_empty(), "the service has moved in the flood");
        inject(cluster, holder, Kill::Link)?;
        expect_errors(&waiting).map(drop)
    })
}

/// Returns the number of TCP segments that a host has received.
fn segments(host: &Netns) -> Result<u64> {
    let counts = host.run(|| Ok(fs::read_to_string("/proc/thread-self/net/snmp")?))?;
    let mut tcp = counts.lines().filter_map(|line| line.strip_prefix("Tcp: ")).map(str::split_whitespace);
    let (names, values) = (tcp.next().context("no names")?, tcp.next().context("no counts")?);
    let mut found = names.zip(values).filter(|(name, _)| *name == "InSegs");
    Ok(found.next().context("no segments")?.1.parse()?)
}

#[test]
fn only_a_change_of_holder_resets_connections() -> Result<()> {
    scenario(Spec::default(), |cluster| {
        let services = services(cluster, Ipv4Addr::UNSPECIFIED.into())?;
        let holder = cluster.start()?;
        let other = cluster.other(holder);
        let client = cluster.host(cluster.spec().nodes)?;
        let waiting = IdleClient::open(client, ADDRESS, EACH)?;
        wait_known(cluster, other, EACH)?;
        expect_forged_messages_ignored(cluster, holder)?;

        cluster.agent(holder)?.cli(&["restart"])?;
        wait_known(cluster, holder, EACH)?;
        cluster.agent(other)?.cli(&["restart"])?;
        wait_known(cluster, other, EACH).context("after its restart")?;
        clock::pause(ROUNDS)?;
        ensure!(waiting.ends().is_empty(), "a restart has ended connections");

        let busy_client = BusyClient::start(client, ADDRESS, Duration::from_millis(5))?;
        wait_known(cluster, other, EACH + 1)?;
        let moved_ns = clock::now_ns();
        cluster.agent(holder)?.cli(&["standby", GROUP])?;
        expect_errors(&waiting)?;
        clock::wait_for("answers from the new node", TIMEOUT, || {
            Ok((services[other].connections() == 1).then_some(()))
        })?;
        let gap = busy_client.longest_gap_ms(moved_ns);
        println!("switchover: {gap:.0} ms of downtime, {} lost", busy_client.lost(moved_ns));
        clock::wait_for("the old holder's connections to close", TIMEOUT, || {
            Ok((services[holder].connections() == 0).then_some(()))
        })?;
        clock::wait_until("the resets of the new node", || {
            Ok(resets(cluster, other, moved_ns)?.len() >= EACH)
        })?;
        let old = resets(cluster, holder, moved_ns)?;
        ensure!(old.is_empty(), "the old node has reset connections: {old:?}");
        Ok(())
    })
}

/// Checks that forged or replayed connection-sync messages are ignored.
fn expect_forged_messages_ignored(cluster: &Cluster, holder: usize) -> Result<()> {
    let other = cluster.other(holder);
    cluster.network().filter(&[DROP_MESSAGES])?;
    let from_ns = clock::now_ns();
    let more = IdleClient::open(cluster.host(cluster.spec().nodes)?, ADDRESS, EACH)?;
    // By then the holder has sent its messages, and the filter has dropped them.
    clock::pause(Duration::from_secs(1))?;
    let messages: Vec<Vec<u8>> = cluster
        .capture(holder)?
        .frames(from_ns, |frame| frame.direction == Direction::FromHost && frame.kind == Kind::Connections)
        .into_iter()
        .map(|frame| frame.bytes)
        .collect();
    ensure!(!messages.is_empty(), "the holder sent no connection-sync message");
    wait_known(cluster, other, EACH)?;

    let injector = Injector::new(cluster.network(), Port { host: other, bridge: 0 })?;
    let send = |change: fn(&mut Vec<u8>)| -> Result<()> {
        messages.iter().try_for_each(|message| {
            injector.send(&frame::edited(message, change).context("not a UDP frame")?)
        })
    };
    let forge = |payload: &mut Vec<u8>| {
        let middle = payload.len() / 2;
        payload.get_mut(middle).into_iter().for_each(|byte| *byte ^= 1);
    };
    send(forge)?;
    expect_known(cluster, other, EACH).context("a forged message was accepted")?;
    // Positive control: the unmodified messages are accepted.
    send(|_| ())?;
    wait_known(cluster, other, 2 * EACH)?;

    cluster.network().filter(&[])?;
    drop(more);
    wait_known(cluster, other, EACH)?;
    send(|_| ())?;
    expect_known(cluster, other, EACH).context("a replayed message was accepted")
}

/// Checks that a node knows exactly `count` connections, for longer than the second between its counts.
fn expect_known(cluster: &Cluster, node: usize, count: usize) -> Result<()> {
    for _ in 0..10 {
        clock::pause(Duration::from_millis(120))?;
        let known = connections(cluster, node, 0)?;
        ensure!(known == Some(count as u64), "{} knows {known:?}, not {count}", cluster.name(node));
    }
    Ok(())
}

/// An init script whose service accepts connections and reads nothing. A file marks it as unhealthy. It is
/// slow to stop, so the gate is closed by then and drops the kernel's resets. A killed process counts as running
/// until it is a zombie, because only then are all its sockets closed.
const UNRESPONSIVE_SERVICE: &str = r#"#!/bin/sh
pid=$(cat "$0.pid" 2>/dev/null)
case $1 in
start)
    python3 -c '
import socket
service = socket.create_server(("", 7080))
clients = []
while True:
    clients.append(service.accept())' >/dev/null 2>&1 &
    echo $! >"$0.pid" ;;
stop)
    sleep 0.3
    [ -z "$pid" ] || kill -9 "$pid" 2>/dev/null
    rm -f "$0.pid" "$0.ill" ;;
status) [ ! -e "$0.ill" ] && [ -n "$pid" ] && grep -q '^State:.[^ZX]' "/proc/$pid/status" 2>/dev/null || exit 3 ;;
esac
"#;

/// Opens connections once the service listens.
fn wait_open(client: &Netns) -> Result<IdleClient> {
    clock::wait_for("the service to listen", TIMEOUT, || Ok(IdleClient::open(client, ADDRESS, EACH).ok()))
}

#[test]
fn a_service_restart_resets_its_clients() -> Result<()> {
    scenario(Spec { initdead: Duration::from_secs(6), ..Spec::default() }, |cluster| {
        let _executors =
            [ExecutorGuard::for_agent(cluster.agent(0)?)?, ExecutorGuard::for_agent(cluster.agent(1)?)?];
        for node in 0..2 {
            dummy_service::add(cluster, node)?;
            fs::write(dummy_service::script(cluster, node)?, UNRESPONSIVE_SERVICE)?;
            cluster.edit_config(node, |text| {
                text.replace("exclusive = true", "exclusive = true\nmonitor = { interval = \"200ms\" }")
            })?;
        }
        let holder = cluster.start()?;
        dummy_service::wait(cluster, holder, "the service", |services| services["state"] == "running")?;
        let first = dummy_service::process(cluster, holder)?;
        let client = cluster.host(cluster.spec().nodes)?;
        let waiting = wait_open(client)?;
        clock::wait_for("the connections to be known", TIMEOUT, || {
            Ok((connections(cluster, holder, 0)? == Some(EACH as u64)).then_some(()))
        })?;
        fs::write(dummy_service::script(cluster, holder)?.with_extension("ill"), "")?;
        expect_errors(&waiting)?;
        ensure!(cluster.wait_healthy()? == holder, "the group has moved");
        let second = dummy_service::process(cluster, holder)?;
        ensure!(second != first, "the service was not restarted");

        // This time the gate is open when it dies, so the kernel resets the clients. The metric must not
        // count them.
        let client = cluster.host(cluster.spec().nodes)?;
        let waiting = wait_open(client)?;
        kill(second, Signal::SIGKILL)?;
        expect_errors(&waiting)?;
        clock::wait_for("a third process", TIMEOUT, || {
            Ok(dummy_service::process(cluster, holder).ok().filter(|process| *process != second))
        })?;
        drop(wait_open(client)?);
        clock::pause(Duration::from_millis(300))?;
        let reset_count = cluster.count(holder, "xbeat_connections_ended_total", &["group=\"web\""])?;
        ensure!(reset_count as usize == EACH, "{reset_count} clients are counted as reset");
        Ok(())
    })
}
