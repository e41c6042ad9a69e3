//! Tests from outside that at most one node answers for a virtual IP. An observer probes each eligible node
//! at its MAC address while agents are killed, stopped, partitioned and switched over; service must always
//! resume.
//!
//! Where a node is partitioned, heartbeats have their own bridge, so that the observer still reaches it: an
//! unreachable node proves nothing by not answering. The simulator and the soak benchmark cover sequences of
//! losses and crashes.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use agent_tests::lab::foreign_bpf::classifiers;
use agent_tests::lab::foreign_bpf::tc;
use agent_tests::lab::netns::Netns;
use agent_tests::lab::observer::{Observer, Tenure};
use agent_tests::lab::{Cluster, GROUP, LinkSpec, Port, Spec, TIMEOUT, Xdp, bpf, clock, realtime, scenario};
use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::Signal;

/// Heartbeats have a bridge of their own.
const HEARTBEATS: usize = 1;
const WITNESS: usize = 2;
/// Tolerance for a time that the kernel enforces.
const SLACK: Duration = Duration::from_millis(150);

/// Two eligible nodes and a witness, with heartbeats on this bridge.
fn three(bridge: usize) -> Spec {
    Spec { links: LinkSpec::on(&[bridge]), ..Spec::with_witness() }
}

struct Watched<'a> {
    cluster: &'a mut Cluster,
    observer: Observer,
    from_ns: u64,
}

impl<'a> Watched<'a> {
    /// Starts the cluster and the observer. Also returns the holder.
    fn start(cluster: &'a mut Cluster) -> Result<(Self, usize)> {
        let observer = cluster.observer()?;
        let holder = cluster.start()?;
        let watched = Self { cluster, observer, from_ns: clock::now_ns() };
        watched.wait_served_by(holder)?;
        Ok((watched, holder))
    }

    fn periods(&self) -> Vec<Tenure> {
        // This takes a lock that the realtime receiver needs for its timestamps.
        realtime::with_fifo(1, || self.observer.tenures(self.from_ns))
    }

    /// Waits until the latest response comes from `node`.
    fn wait_served_by(&self, node: usize) -> Result<Tenure> {
        let what = format!("an answer from {} to the observer", self.cluster.name(node));
        clock::wait_for(&what, TIMEOUT, || {
            Ok(self.periods().last().copied().filter(|period| period.node == node))
        })
        .with_context(|| format!("{:?}", self.periods()))
    }

    /// Checks that exactly these nodes served, one after the other and never two at once.
    fn expect_served_in_order(&self, nodes: &[usize]) -> Result<Vec<Tenure>> {
        // Keep probing, so that a wrong response would be detected.
        let from_ns = clock::now_ns();
        clock::wait_until("more answers", || Ok(self.observer.answers_since(from_ns).len() > 200))?;
        let periods = self.periods();
        let served: Vec<usize> = periods.iter().map(|period| period.node).collect();
        ensure!(served == nodes, "{} serving periods: {periods:?}", periods.len());
        for node in 0..self.cluster.spec().eligible_nodes() {
            let probes = self.observer.request_count(node);
            ensure!(probes > 200, "{} was probed only {probes} times", self.cluster.name(node));
        }
        Ok(periods)
    }

    /// Blocks all heartbeats to and from a node.
    fn cut_off(&self, node: usize) -> Result<()> {
        let port = Port { host: node, bridge: HEARTBEATS }.name();
        let rules = [format!("iifname {port} drop"), format!("oifname {port} drop")];
        self.cluster.network().filter(&[&rules[0], &rules[1]])
    }

    /// Waits until all agents agree again.
    fn wait_whole(&mut self) -> Result<usize> {
        clock::pause(self.cluster.spec().deadtime)?;
        self.cluster.wait_healthy()
    }
}

/// A host connected to one node over an unconfigured interface, which is added while the agent runs.
struct Neighbour(Netns);

impl Neighbour {
    fn join(host: &Netns) -> Result<Self> {
        let neighbour = Netns::new("neighbour")?;
        let path = neighbour.path();
        host.ip(&format!(
            "link add side0 type veth peer name side0 netns {}\naddr add 10.99.0.1/24 dev side0\nlink set side0 up\n",
            path.display()
        ))?;
        neighbour
            .ip("addr add 10.99.0.2/24 dev side0\nlink set side0 up\nroute add 10.77.0.100 dev side0\n")?;
        Ok(Self(neighbour))
    }

    fn reaches(&self, address: &str) -> Result<bool> {
        let ping = self.0.command("ping").args(["-c", "2", "-i", "0.2", "-W", "1", address]).output()?;
        Ok(ping.status.success())
    }
}

#[test]
fn the_kernel_blocks_the_address_of_an_agent_that_was_killed() -> Result<()> {
    scenario(three(0), |cluster| {
        let (mut watched, holder) = Watched::start(cluster)?;
        let survivor = watched.cluster.other(holder);
        ensure!(watched.cluster.agent(holder)?.status()?["gate"] == "kernel", "no gate in the kernel");
        let neighbour = Neighbour::join(watched.cluster.host(holder)?)?;
        ensure!(neighbour.reaches("10.77.0.100")?, "Linux answers for an address on every interface");
        wait_gate(watched.cluster.host(holder)?, "side0")?;
        watched.cluster.kill_agent(holder)?;
        let killed_ns = clock::now_ns();
        watched.wait_served_by(survivor)?;
        let deadtime = watched.cluster.spec().deadtime;
        // The address is still configured, so it is the gate that blocks it.
        ensure!(watched.cluster.nodes_with_vip()?.contains(&holder), "the VIP was removed");
        let periods = watched.expect_served_in_order(&[holder, survivor])?;
        let last = periods[0].last_ns;
        let answered_ms = clock::ms_between(killed_ns, last);
        ensure!(
            last < killed_ns + clock::ns(deadtime + SLACK),
            "it answered for {answered_ms} ms after the kill"
        );
        ensure!(!neighbour.reaches("10.77.0.100")?, "it answers through another interface");
        ensure!(neighbour.reaches("10.99.0.1")?, "positive control: the node itself answers there");

        // The next agent finds the gate closed, and sends no heartbeat before it has removed the address.
        watched.cluster.start_agent(holder)?;
        assert_eq!(watched.wait_whole()?, survivor);
        watched.expect_served_in_order(&[holder, survivor])?;
        assert_eq!(watched.cluster.nodes_with_vip()?, [survivor]);
        let status = watched.cluster.agent(holder)?.status()?;
        ensure!(
            status["gate_drops"][0]["ingress"].as_u64() > Some(100),
            "positive control: the gate did drop: {status}"
        );
        Ok(())
    })
}

/// Nothing updates the holder's gate any more: no agent, and no heartbeat that would raise its minimum epoch.
/// Only the lease's expiry closes it.
fn signal_and_partition_holder(signal: Signal) -> Result<()> {
    scenario(three(HEARTBEATS), |cluster| {
        let (mut watched, holder) = Watched::start(cluster)?;
        let survivor = watched.cluster.other(holder);
        watched.cluster.agent(holder)?.signal(signal)?;
        watched.cut_off(holder)?;
        let cut_ns = clock::now_ns();
        watched.wait_served_by(survivor)?;
        assert_eq!(watched.cluster.nodes_with_vip()?, [0, 1], "both have the address");
        let periods = watched.expect_served_in_order(&[holder, survivor])?;
        let deadtime = watched.cluster.spec().deadtime;
        ensure!(
            periods[0].last_ns < cut_ns + clock::ns(deadtime + SLACK),
            "it answered for longer than its lease"
        );
        watched.cluster.network().filter(&[])?;
        if signal == Signal::SIGKILL {
            watched.cluster.agent_mut(holder)?.reap(TIMEOUT)?;
            watched.cluster.start_agent(holder)?;
        } else {
            watched.cluster.agent(holder)?.signal(Signal::SIGCONT)?;
        }
        assert_eq!(watched.wait_whole()?, survivor);
        watched.expect_served_in_order(&[holder, survivor]).map(drop)
    })
}

#[test]
fn lease_expiry_closes_the_gate_of_a_killed_agent() -> Result<()> {
    signal_and_partition_holder(Signal::SIGKILL)
}

#[test]
fn lease_expiry_closes_the_gate_of_a_stopped_agent() -> Result<()> {
    signal_and_partition_holder(Signal::SIGSTOP)
}

#[test]
fn a_holder_without_quorum_fails_over_and_does_not_fail_back() -> Result<()> {
    scenario(three(HEARTBEATS), |cluster| {
        let (mut watched, holder) = Watched::start(cluster)?;
        let survivor = watched.cluster.other(holder);
        watched.cut_off(holder)?;
        watched.wait_served_by(survivor)?;
        watched.cluster.network().filter(&[])?;
        assert_eq!(watched.wait_whole()?, survivor);
        watched.expect_served_in_order(&[holder, survivor]).map(drop)
    })
}

#[test]
fn switchovers_under_load_never_overlap() -> Result<()> {
    scenario(three(0), |cluster| {
        let (watched, mut holder) = Watched::start(cluster)?;
        let mut expected = vec![holder];
        let events = watched.cluster.events(WITNESS)?;
        for round in 0..6 {
            let other = watched.cluster.other(holder);
            if round % 2 == 0 {
                watched.cluster.agent(holder)?.cli(&["standby", GROUP])?;
            } else {
                watched.cluster.agent(other)?.cli(&["takeover", "--all"])?;
            }
            watched.wait_served_by(other)?;
            expected.push(other);
            holder = other;
        }
        watched.expect_served_in_order(&expected)?;
        let dead = events.find(watched.from_ns, &[("event", "peer"), ("to", "dead")]);
        ensure!(dead.is_none(), "a switchover waited for a deadtime: {dead:?}");
        Ok(())
    })
}

/// Also checks that a clean shutdown removes the gate.
#[test]
fn commands_report_their_result() -> Result<()> {
    scenario(Spec::with_witness(), |cluster| {
        let holder = cluster.start()?;
        for (node, args, words) in [
            (holder, &["standby", "nothing"][..], "there is no group nothing (there are: web)"),
            (WITNESS, &["takeover", GROUP], "may not serve the group"),
            (holder, &["standby"], "--all"),
        ] {
            let answer = cluster.agent(node)?.cli(args);
            let refused = answer.err().with_context(|| format!("{args:?} was not refused"))?.to_string();
            ensure!(refused.contains(words), "{refused}");
        }
        for (word, on) in [("on", true), ("off", false)] {
            cluster.agent(holder)?.cli(&["maintenance", word])?;
            ensure!(cluster.agent(holder)?.status()?["maintenance"] == on);
        }
        let group = cluster.agent(holder)?.status()?["groups"][0].clone();
        ensure!(group["lease_ms"].as_u64() > Some(0) && group["epoch"].as_u64() > Some(0), "{group}");
        ensure!(group["votes"].as_array().is_some_and(|votes| votes.len() >= 2), "{group}");

        assert!(cluster.pins(holder, "").len() >= 3, "positive control: maps and links are pinned");
        cluster.agent_mut(holder)?.stop(TIMEOUT)?;
        assert_eq!(cluster.pins(holder, ""), Vec::<String>::new());
        let links = cluster.host(holder)?.ip_output(&["-d", "link", "show", "eth0"])?;
        ensure!(!links.contains("prog/xdp"), "a program is left: {links}");
        Ok(())
    })
}

/// Without XDP the agent removes the address itself, and logs that the gate is in userspace only.
#[test]
fn without_xdp_the_agent_withdraws_the_address() -> Result<()> {
    scenario(Spec { xdp: Xdp::Off, ..three(HEARTBEATS) }, |cluster| {
        let (mut watched, holder) = Watched::start(cluster)?;
        let survivor = watched.cluster.other(holder);
        let agent = watched.cluster.agent(holder)?;
        assert_eq!(agent.status()?["gate"], "userspace");
        agent.wait_logged("the gate is in userspace only")?;
        watched.cut_off(holder)?;
        watched.wait_served_by(survivor)?;
        clock::wait_for("the address to be withdrawn", TIMEOUT, || {
            Ok((watched.cluster.nodes_with_vip()? == [survivor]).then_some(()))
        })?;
        watched.cluster.network().filter(&[])?;
        ensure!(watched.wait_whole()? == survivor, "unexpected failback");
        watched.wait_served_by(survivor).map(drop)
    })
}

/// Runs `ip` with arguments that need not be UTF-8.
fn ip(host: &Netns, line: &[u8]) -> Result<()> {
    let words = line.split(u8::is_ascii_whitespace).map(OsStr::from_bytes);
    ensure!(host.command("ip").args(words).status()?.success(), "ip {}", line.escape_ascii());
    Ok(())
}

fn wait_gate(host: &Netns, interface: &str) -> Result<()> {
    clock::wait_until("the gate on the new interface", || Ok(!classifiers(host, interface)?.is_empty()))
}

#[test]
fn an_interface_keeps_its_gate_if_its_alias_is_not_utf8() -> Result<()> {
    scenario(three(HEARTBEATS), |cluster| {
        let (watched, holder) = Watched::start(cluster)?;
        let survivor = watched.cluster.other(holder);
        let host = watched.cluster.host(holder)?;
        ip(host, b"link set eth0 alias B\xfcro")?;
        // Once this has its gate, the agent has listed all interfaces again.
        ip(host, b"link add later0 type bridge")?;
        wait_gate(host, "later0")?;
        watched.cluster.kill_agent(holder)?;
        clock::wait_until("the failover", || Ok(watched.cluster.nodes_with_vip()?.contains(&survivor)))?;
        ensure!(watched.cluster.nodes_with_vip()?.contains(&holder), "the VIP was removed");
        watched.expect_served_in_order(&[holder, survivor]).map(drop)
    })
}

#[test]
fn an_interface_gets_a_gate_if_its_name_is_not_utf8() -> Result<()> {
    scenario(three(0), |cluster| {
        let holder = cluster.start()?;
        let host = cluster.host(holder)?;
        ip(host, b"link add b\xfcro0 type bridge")?;
        ip(host, b"link property add dev b\xfcro0 altname office0")?;
        wait_gate(host, "office0")?;
        cluster.wait_healthy().map(drop)
    })
}

/// Starts a cluster as on Linux before 6.6, after these commands of `tc` on the first node, which then serves.
fn start_without_tcx(cluster: &mut Cluster, commands: &[&str]) -> Result<()> {
    for command in commands {
        ensure!(cluster.host(0)?.command("tc").args(command.split(' ')).status()?.success(), "tc {command}");
    }
    bpf::refuse_links()?;
    cluster.start_on(0)?;
    let (status, other) = (cluster.agent(0)?.status()?, cluster.agent(1)?.status()?);
    assert_eq!([&status["gate"], &other["gate"]], ["userspace", "kernel"]);
    ensure!(status["problems"].to_string().contains("An ingress qdisc on eth0"), "{}", status["problems"]);
    Ok(())
}

#[test]
fn an_ingress_qdisc_causes_a_warning_and_the_gate_still_blocks() -> Result<()> {
    scenario(Spec { xdp: Xdp::Tcx, ..three(0) }, |cluster| {
        let observer = cluster.observer()?;
        start_without_tcx(cluster, &["qdisc add dev eth0 ingress"])?;
        let watched = Watched { cluster, observer, from_ns: clock::now_ns() };
        watched.wait_served_by(0)?;
        watched.cluster.kill_agent(0)?;
        watched.wait_served_by(1)?;
        ensure!(
            watched.cluster.nodes_with_vip()?.contains(&0),
            "the address is gone, so the gate was not tested"
        );
        watched.expect_served_in_order(&[0, 1]).map(drop)
    })
}

#[test]
fn an_existing_priority_1_ingress_filter_is_preserved() -> Result<()> {
    scenario(Spec { xdp: Xdp::Tcx, ..three(0) }, |cluster| {
        let filter = "filter add dev eth0 parent ffff: protocol ip prio 1 bpf bytecode 1,6\t0\t0\t0";
        start_without_tcx(cluster, &["qdisc add dev eth0 ingress", filter])?;
        let listed =
            cluster.host(0)?.command("tc").args(["filter", "show", "dev", "eth0", "ingress"]).output()?;
        ensure!(String::from_utf8(listed.stdout)?.contains("bytecode"), "the other filter is gone");
        Ok(())
    })
}

/// Damages the first node's gate, waits for the repair, and kills its agent.
fn holds_after(cluster: &mut Cluster, damage: impl FnOnce(&Netns) -> Result<()>) -> Result<()> {
    let observer = cluster.observer()?;
    cluster.start_on(0)?;
    damage(cluster.host(0)?)?;
    clock::wait_until("the repair", || Ok(cluster.agent(0)?.has_logged("the gate was removed or bypassed")))?;
    let watched = Watched { cluster, observer, from_ns: clock::now_ns() };
    watched.wait_served_by(0)?;
    watched.cluster.kill_agent(0)?;
    watched.wait_served_by(1)?;
    ensure!(
        watched.cluster.nodes_with_vip()?.contains(&0),
        "the address is gone, so the gate was not tested"
    );
    watched.expect_served_in_order(&[0, 1]).map(drop)
}

#[test]
fn a_gate_whose_qdisc_was_deleted_is_attached_again() -> Result<()> {
    scenario(Spec { xdp: Xdp::Tcx, ..three(0) }, |cluster| {
        bpf::refuse_links()?;
        holds_after(cluster, |host| tc(host, "qdisc del dev eth0 clsact").map(drop))
    })
}

#[test]
fn a_gate_that_another_filter_bypasses_is_put_first_again() -> Result<()> {
    scenario(Spec { xdp: Xdp::Tcx, ..three(HEARTBEATS) }, |cluster| {
        bpf::refuse_links()?;
        holds_after(cluster, |host| {
            let accept =
                |side| format!("filter add dev eth0 {side} prio 1 handle 7 bpf da bytecode 1,6\t0\t0\t0");
            ["ingress", "egress"].into_iter().try_for_each(|side| tc(host, &accept(side)).map(drop))
        })
    })
}

#[test]
fn a_permanently_missing_gate_is_reported_on_every_node() -> Result<()> {
    scenario(Spec { xdp: Xdp::Tcx, monitored: false, ..three(HEARTBEATS) }, |cluster| {
        let host = cluster.host(0)?;
        host.ip("link add guest type veth peer name tap")?;
        tc(host, "qdisc add dev guest ingress")?;
        tc(host, "filter add dev guest parent ffff: protocol ip prio 1 bpf bytecode 1,6\t0\t0\t0")?;
        bpf::refuse_links()?;
        cluster.start()?;
        let has_problem = |cluster: &Cluster| -> Result<bool> {
            let problems = cluster.agent(WITNESS)?.status()?["problem_details"].take();
            Ok(problems[0]["code"] == "gate_incomplete" && problems[0]["details"]["interface"] == "guest")
        };
        clock::wait_until("the problem", || has_problem(cluster))?;
        tc(cluster.host(0)?, "qdisc del dev guest ingress")?;
        clock::wait_until("the gate", || Ok(!has_problem(cluster)?))
    })
}
