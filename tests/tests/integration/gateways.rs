//! Tests the gateway probe, and that faults which clients do not feel move nothing. Clients and the gateway are on
//! bridge 0, and bridge 1 is a private network.

use std::time::Duration;

use agent_api::problem::Code;
use agent_tests::lab::{Cluster, LinkSpec, Nodes as _, Port, Spec, TIMEOUT, clock, scenario};
use anyhow::{Result, ensure};

const ALPHA: usize = 0;
const BETA: usize = 1;
const PROBE: &str = "gateway_probe = true\n";
const ANSWERS: &str = " answers on eth0";

fn probing(spec: Spec, bridges: &[usize]) -> Spec {
    Spec { links: LinkSpec::on(bridges), group: PROBE.to_owned(), ..spec }
}

pub(crate) const fn front(host: usize) -> Port {
    Port { host, bridge: 0 }
}

pub(crate) fn add_default_routes(cluster: &Cluster, is_ipv6: bool) -> Result<()> {
    let gateway = front(cluster.spec().router());
    let route = if is_ipv6 {
        format!("route add ::/0 via {} dev eth0", gateway.link_local())
    } else {
        format!("route add default via {}", gateway.ipv4())
    };
    [ALPHA, BETA].into_iter().try_for_each(|node| cluster.host(node)?.ip(&route))
}

fn wait_for_answers(cluster: &Cluster) -> Result<()> {
    let agents = [cluster.agent(ALPHA)?, cluster.agent(BETA)?];
    clock::wait_until("the gateway's answers", || Ok(agents.iter().all(|agent| agent.has_logged(ANSWERS))))
}

/// Drops all frames of these ports, which keep their carrier.
pub(crate) fn silence(cluster: &Cluster, ports: &[Port]) -> Result<()> {
    let names = Vec::from_iter(ports.iter().map(|port| port.name())).join(", ");
    let [from, to] = ["iifname", "oifname"].map(|side| format!("{side} {{ {names} }} drop"));
    cluster.network().filter(&[&from, &to])
}

fn expect_handover(cluster: &Cluster) -> Result<()> {
    wait_for_answers(cluster)?;
    silence(cluster, &[front(ALPHA)])?;
    cluster.wait_service_from(BETA, TIMEOUT)?;
    cluster.wait_problem(BETA, Code::ClientNetworkLost).map(drop)
}

#[test]
fn a_pair_decides_by_arp_although_the_gateway_has_a_new_mac_address() -> Result<()> {
    scenario(probing(Spec::default(), &[0, 1]), |cluster| {
        add_default_routes(cluster, false)?;
        cluster.start_on(ALPHA)?;
        wait_for_answers(cluster)?;
        cluster.host(cluster.spec().router())?.ip("link set eth0 address 02:00:00:00:77:01")?;
        expect_handover(cluster)
    })
}

#[test]
fn a_second_device_that_answers_for_the_gateway_moves_nothing() -> Result<()> {
    scenario(probing(Spec::default(), &[0, 1]), |cluster| {
        add_default_routes(cluster, false)?;
        let [device, gateway] = [cluster.spec().nodes, cluster.spec().router()].map(front);
        cluster.host(device.host)?.ip(&format!("address add {}/32 dev eth0", gateway.ipv4()))?;
        // It answers only the holder, and only broadcasts.
        let requests = format!("oifname {} arp daddr ip {}", device.name(), gateway.ipv4());
        cluster.network().filter(&[
            &format!("{requests} ether daddr != ff:ff:ff:ff:ff:ff drop"),
            &format!("{requests} iifname {} drop", front(BETA).name()),
        ])?;
        cluster.start_on(ALPHA)?;
        wait_for_answers(cluster)?;
        let from_ns = clock::now_ns();
        // Loss shows within 15 s.
        clock::pause(Duration::from_secs(20))?;
        let answers = cluster.client().answers_since(from_ns);
        ensure!(answers.iter().all(|answer| usize::from(answer.node) == ALPHA), "the group has moved");
        expect_handover(cluster)
    })
}

#[test]
fn nodes_without_a_link_there_decide_by_ndp_once_they_learn_a_route() -> Result<()> {
    scenario(probing(Spec::with_witness(), &[1]), |cluster| {
        cluster.start_on(ALPHA)?;
        add_default_routes(cluster, true)?;
        expect_handover(cluster)
    })
}

#[test]
fn a_restart_remembers_that_the_gateway_has_answered() -> Result<()> {
    scenario(probing(Spec::default(), &[1]), |cluster| {
        add_default_routes(cluster, false)?;
        cluster.start_on(ALPHA)?;
        wait_for_answers(cluster)?;
        let alpha = cluster.agent(ALPHA)?;
        alpha.cli(&["maintenance", "on"])?;
        silence(cluster, &[front(ALPHA)])?;
        alpha.cli(&["restart"])?;
        alpha.cli(&["maintenance", "off"])?;
        cluster.wait_service_from(BETA, TIMEOUT)
    })
}

#[test]
fn the_holder_announces_again_when_its_port_begins_to_forward() -> Result<()> {
    let runtime = "announce_refresh = \"10min\"\nprobes = false\n".to_owned();
    scenario(Spec { links: LinkSpec::on(&[0, 1]), runtime, ..Spec::default() }, |cluster| {
        // Like a router, the client keeps its ARP entries for long.
        let client = cluster.network().host(cluster.spec().nodes)?;
        client.sysctl("ipv4/neigh/eth0/delay_first_probe_time", "3600")?;
        cluster.start_on(ALPHA)?;
        silence(cluster, &[front(ALPHA), front(BETA)])?;
        cluster.agent(BETA)?.cli(&["takeover", "--all"])?;
        // The announcements after a switchover last for five seconds.
        clock::pause(Duration::from_secs(7))?;
        cluster.network().filter(&[])?;
        cluster.wait_service_from(BETA, TIMEOUT)
    })
}

#[test]
fn nothing_is_probed_while_probes_are_off() -> Result<()> {
    scenario(probing(Spec::default(), &[0, 1]), |cluster| {
        add_default_routes(cluster, false)?;
        cluster.edit_config(ALPHA, |text| text.replace("[runtime]\n", "[runtime]\nprobes = false\n"))?;
        cluster.start_on(ALPHA)?;
        clock::wait_until("beta's probes", || Ok(cluster.agent(BETA)?.has_logged(ANSWERS)))?;
        // A host learns the sender of each ARP request for its address.
        let senders = cluster.host(cluster.spec().router())?.ip_output(&["-4", "neighbour"])?;
        let has_asked = [ALPHA, BETA].map(|node| senders.contains(&format!("{} ", front(node).ipv4())));
        ensure!(has_asked == [false, true], "{senders}");
        Ok(())
    })
}

#[test]
fn check_warns_about_a_setup_without_evidence() -> Result<()> {
    let without_key = |spec: Spec| Spec { group: String::new(), ..spec };
    let pair = probing(Spec::default(), &[0, 1]);
    for (spec, has_gateway, remedy) in [
        (pair.clone(), true, None),
        (pair.clone(), false, Some("no gateway to probe")),
        (
            Spec { runtime: "probes = false\n".to_owned(), ..pair.clone() },
            true,
            Some("remove probes = false"),
        ),
        (without_key(pair), true, Some("add gateway_probe")),
        (without_key(probing(Spec::with_witness(), &[1])), true, Some("add gateway_probe")),
        (without_key(probing(Spec::with_witness(), &[0, 1])), true, None),
        (Spec::default(), true, None),
    ] {
        scenario(spec, |cluster| {
            if has_gateway {
                add_default_routes(cluster, false)?;
            }
            let agent = cluster.agent(ALPHA)?;
            let output = cluster.host(ALPHA)?.run(|| agent.cli(&["check"]))?;
            ensure!(output.contains("fails with the carrier up") == remedy.is_some(), "{output}");
            ensure!(remedy.is_none_or(|remedy| output.contains(remedy)), "{output}");
            Ok(())
        })?;
    }
    Ok(())
}

/// Injects each fault for `duration`, `rounds` times, and then proves that a real one would have moved the group.
fn expect_no_move(spec: Spec, duration: Duration, rounds: usize) -> Result<()> {
    let faults: [fn(&Cluster) -> Result<()>; 5] = [
        |cluster| silence(cluster, &[Port { host: ALPHA, bridge: 1 }]),
        // The witness fails, or the standby of a pair loses the clients' network.
        |cluster| match cluster.spec().witnesses {
            0 => silence(cluster, &[front(BETA)]),
            _ => silence(cluster, &cluster.network().ports(2)?),
        },
        |cluster| {
            cluster.network().filter(&[&format!("iifname {} ip protocol icmp drop", front(ALPHA).name())])
        },
        |cluster| silence(cluster, &[front(cluster.spec().router())]),
        // A frame passes two ports.
        |cluster| cluster.network().filter(&["numgen random mod 100 < 5 drop"; 2]),
    ];
    scenario(probing(spec, &[0, 1]), |cluster| {
        add_default_routes(cluster, false)?;
        cluster.start_on(ALPHA)?;
        cluster.stop_captures();
        wait_for_answers(cluster)?;
        for (index, fault) in faults.iter().enumerate().cycle().take(rounds * faults.len()) {
            let from_ns = clock::now_ns();
            fault(cluster)?;
            clock::pause(duration)?;
            cluster.network().filter(&[])?;
            clock::pause(duration / 5)?;
            let answers = cluster.client().answers_since(from_ns);
            ensure!(!answers.is_empty(), "fault {index} has ended the service");
            ensure!(
                answers.iter().all(|answer| usize::from(answer.node) == ALPHA),
                "fault {index} has moved the group"
            );
        }
        expect_handover(cluster)
    })
}

#[test]
fn unfelt_faults_move_nothing_in_a_pair() -> Result<()> {
    expect_no_move(Spec::default(), Duration::from_secs(5), 1)
}

mod long {
    use super::*;

    /// With the timing that `xbeat init` writes on virtual machines.
    fn twenty_minutes(spec: Spec) -> Result<()> {
        expect_no_move(Spec { deadtime: Duration::from_millis(500), ..spec }, Duration::from_secs(50), 4)
    }

    #[test]
    fn unfelt_faults_move_nothing_in_a_pair() -> Result<()> {
        twenty_minutes(Spec::default())
    }

    #[test]
    fn unfelt_faults_move_nothing_with_a_witness() -> Result<()> {
        twenty_minutes(Spec::with_witness())
    }
}
