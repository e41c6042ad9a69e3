//! Tests from a client that the choice of the holder makes nothing worse, and that no damper keeps a healthy standby
//! idle. Clients and the gateway are on bridge 0, and bridge 1 is a private network.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use agent_api::problem::Code;
use agent_api::states::Word::Known;
use agent_tests::lab::executor::ExecutorGuard;
use agent_tests::lab::{Cluster, LinkSpec, Nodes as _, PingSpec, Port, Spec, TIMEOUT, clock, scenario};
use anyhow::{Result, ensure};

use crate::gateways::{add_default_routes, front, silence};

const ALPHA: usize = 0;
const BETA: usize = 1;
const WITNESS: usize = 2;
/// Far longer than the heartbeats take to move a group.
const WATCHED: Duration = Duration::from_secs(8);

fn two_links() -> Spec {
    Spec { links: LinkSpec::on(&[0, 1]), ..Spec::with_witness() }
}

/// Leaves alpha alone with the clients and the gateway.
fn cut_trunk(cluster: &Cluster) -> Result<()> {
    let far = format!("{{ {}, {} }}", front(BETA).name(), front(WITNESS).name());
    cluster.network().filter(&[
        &format!("iifname {far} oifname != {far} drop"),
        &format!("oifname {far} iifname != {far} drop"),
    ])
}

fn expect_undisturbed_service(cluster: &Cluster, fault: impl FnOnce() -> Result<()>) -> Result<()> {
    let from_ns = clock::now_ns();
    fault()?;
    clock::pause(WATCHED)?;
    let answers = cluster.client().answers_since(from_ns);
    ensure!(answers.iter().all(|answer| usize::from(answer.node) == ALPHA), "the group has moved");
    ensure!(cluster.nodes_with_vip()? == [ALPHA], "alpha has given the group away");
    cluster.client().expect_no_loss(from_ns)
}

fn expect_alpha_to_stay(cluster: &mut Cluster) -> Result<()> {
    cluster.start_on(ALPHA)?;
    expect_undisturbed_service(cluster, || cut_trunk(cluster))?;
    let problem = cluster.wait_problem(ALPHA, Code::ClientNetworkLost)?;
    ensure!(problem.subject.node.as_deref() == Some("beta"), "{problem:?}");
    for node in [BETA, WITNESS] {
        cluster.wait_status(node, "beta to be blamed for the link", |status| {
            let link = status.problem_details.iter().find(|problem| problem.is(Code::LinkDown))?;
            (link.caused_by == Some(Known(Code::ClientNetworkLost))).then_some(())
        })?;
    }
    Ok(())
}

/// Returns the nodes that have asked for the gateway's address. A host learns the sender of each such request.
fn askers(cluster: &Cluster) -> Result<Vec<usize>> {
    let senders = cluster.host(cluster.spec().router())?.ip_output(&["-4", "neighbour"])?;
    Ok((0..3).filter(|node| senders.contains(&format!("{} ", front(*node).ipv4()))).collect())
}

#[test]
fn a_holder_that_is_alone_with_the_gateway_stays() -> Result<()> {
    for (key, is_ipv6) in [("", false), ("", true), ("gateway_probe = true\n", false)] {
        scenario(Spec { group: key.to_owned(), ..two_links() }, |cluster| {
            add_default_routes(cluster, is_ipv6)?;
            expect_alpha_to_stay(cluster)
        })?;
    }
    Ok(())
}

#[test]
fn a_holder_that_is_alone_with_a_slow_ping_group_stays_even_through_a_change() -> Result<()> {
    let ping = PingSpec { bridge: 0, ipv6: false, deadtime: Duration::from_secs(60) };
    scenario(Spec { pings: vec![ping], reachtime: 2 * ping.deadtime, ..two_links() }, |cluster| {
        expect_alpha_to_stay(cluster)?;
        let change = |node| {
            cluster
                .edit_config(node, |text| text.replace("auto_failback = false", "auto_failback = true"))?;
            cluster.agent(node)?.cli(&["reload"]).map(drop)
        };
        expect_undisturbed_service(cluster, || (0..3).rev().try_for_each(change))
    })
}

#[test]
fn it_stays_while_all_nodes_reload() -> Result<()> {
    scenario(two_links(), |cluster| {
        add_default_routes(cluster, false)?;
        expect_alpha_to_stay(cluster)?;
        expect_undisturbed_service(cluster, || {
            (0..3).rev().try_for_each(|node| cluster.agent(node)?.cli(&["restart"]).map(drop))
        })
    })
}

#[test]
fn a_ping_group_on_the_private_network_does_not_keep_a_holder_that_is_cut_off() -> Result<()> {
    let ping = PingSpec { bridge: 1, ipv6: false, deadtime: Duration::from_secs(60) };
    scenario(Spec { pings: vec![ping], reachtime: 2 * ping.deadtime, ..two_links() }, |cluster| {
        cluster.start_on(ALPHA)?;
        let port = front(ALPHA).name();
        let pings = format!("ip saddr {} ip protocol icmp drop", Port { host: BETA, bridge: 1 }.ipv4());
        cluster.network().filter(&[
            &format!("iifname {port} drop"),
            &format!("oifname {port} drop"),
            &pings,
        ])?;
        cluster.wait_service_from(BETA, TIMEOUT)?;
        clock::pause(WATCHED)?;
        cluster.expect_service_from(BETA)
    })
}

#[test]
fn a_move_that_proves_wrong_is_undone() -> Result<()> {
    scenario(two_links(), |cluster| {
        add_default_routes(cluster, false)?;
        cluster.start_on(ALPHA)?;
        clock::pause(Duration::from_secs(2))?;
        ensure!(askers(cluster)?.is_empty(), "a healthy cluster probes the gateway");
        silence(cluster, &[front(ALPHA)])?;
        cluster.wait_service_from(BETA, TIMEOUT)?;
        ensure!(askers(cluster)? == [BETA]);
        cut_trunk(cluster)?;
        cluster.wait_service_from(ALPHA, TIMEOUT)?;
        expect_undisturbed_service(cluster, || Ok(()))
    })
}

#[test]
fn two_keys_stop_the_asking() -> Result<()> {
    let without_gateway_probe = Spec { group: "gateway_probe = false\n".to_owned(), ..two_links() };
    for spec in [without_gateway_probe, Spec { runtime: "probes = false\n".to_owned(), ..two_links() }] {
        scenario(spec, |cluster| {
            add_default_routes(cluster, false)?;
            cluster.start_on(ALPHA)?;
            cut_trunk(cluster)?;
            cluster.wait_served_by(BETA)?;
            ensure!(askers(cluster)?.is_empty(), "the gateway was probed");
            Ok(())
        })?;
    }
    Ok(())
}

/// Gives the group a check for each of `settings`. They fail on a node while [`set_failing`] says so.
fn add_checks(cluster: &Cluster, settings: &[&str]) -> Result<Vec<ExecutorGuard>> {
    let add_to = |node: usize| {
        let directory = cluster.agent(node)?.directory();
        let script = directory.join("check");
        fs::write(&script, format!("#!/bin/sh\n! test -e {}/fails\n", directory.display()))?;
        fs::set_permissions(&script, Permissions::from_mode(0o755))?;
        let run =
            format!("[[group.check]]\ntype = \"exec\"\nrun = \"{}\"\ntimeout = \"5s\"", script.display());
        let checks = Vec::from_iter(settings.iter().map(|settings| format!("{run}\n{settings}\n"))).concat();
        cluster.edit_config(node, |text| text.replace("[control]", &format!("{checks}[control]")))?;
        ExecutorGuard::for_agent(cluster.agent(node)?)
    };
    (0..3).map(add_to).collect()
}

fn set_failing(cluster: &Cluster, node: usize, fails: bool) -> Result<()> {
    let path = cluster.agent(node)?.directory().join("fails");
    Ok(if fails { fs::write(path, "") } else { fs::remove_file(path) }?)
}

#[test]
fn a_node_on_probation_rescues_the_group_but_does_not_take_it_back() -> Result<()> {
    scenario(Spec { reachtime: Duration::from_millis(100), ..two_links() }, |cluster| {
        for node in 0..3 {
            cluster
                .edit_config(node, |text| text.replace("auto_failback = false", "auto_failback = true"))?;
        }
        let _executors = add_checks(cluster, &["interval = \"200ms\""])?;
        cluster.start_on(ALPHA)?;
        // The fourth probation lasts for 40 s.
        for _ in 0..4 {
            cluster.wait_service_from(ALPHA, TIMEOUT)?;
            set_failing(cluster, ALPHA, true)?;
            cluster.wait_service_from(BETA, TIMEOUT)?;
            set_failing(cluster, ALPHA, false)?;
        }
        cluster.wait_problem(BETA, Code::GroupOnProbation)?;
        cluster.agent(ALPHA)?.cli(&["restart"])?;
        clock::pause(Duration::from_secs(5))?;
        cluster.expect_service_from(BETA)?;
        set_failing(cluster, BETA, true)?;
        cluster.wait_service_from(ALPHA, Duration::from_secs(20))
    })
}

#[test]
fn a_second_failing_check_does_not_delay_the_failover() -> Result<()> {
    scenario(two_links(), |cluster| {
        let checks = ["interval = \"300ms\"\nfall = 3", "interval = \"250ms\"\nfall = 100"];
        let _executors = add_checks(cluster, &checks)?;
        cluster.start_on(ALPHA)?;
        set_failing(cluster, ALPHA, true)?;
        // A holder waits for up to 10 s until its checks have settled.
        cluster.wait_service_from(BETA, Duration::from_secs(9))
    })
}
