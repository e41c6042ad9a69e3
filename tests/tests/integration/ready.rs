//! Tests that a node which could not start a group's services or add its virtual IPs does not count as ready,
//! and that every node reports why.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use agent_tests::lab::echo::Echo;
use agent_tests::lab::installation::{ALONE, WEB, install, wait_for_group};
use agent_tests::lab::machines::Machines;
use agent_tests::lab::{Cluster, Code, GROUP, Nodes as _, Spec, TIMEOUT, clock, scenario};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};

const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 100);
const ADDRESS_6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xfd77, 0, 0, 0, 0, 0, 0, 0x100));
const GAMMA: usize = 2;
const SERVICE: &str = r#"
[[group.resource]]
type = "systemd"
unit = "web"
exclusive = false
"#;

/// Waits until a node reports `wanted` among its problems.
fn wait_reported(cluster: &Cluster, node: usize, wanted: &str) -> Result<()> {
    let mut problems = String::new();
    let result = clock::wait_for("the problem to be reported", TIMEOUT, || {
        problems = cluster.agent(node)?.status()?["problems"].to_string();
        Ok(problems.contains(wanted).then_some(()))
    });
    result.with_context(|| format!("{} does not report \"{wanted}\": {problems}", cluster.name(node)))
}

/// Returns whether a node reports `other` as ready to take over.
fn is_ready(cluster: &Cluster, node: usize, other: &str) -> Result<bool> {
    Ok(cluster.agent(node)?.status()?["groups"][0]["ready"][0] == other)
}

fn wait_ready(cluster: &Cluster, node: usize, other: &str) -> Result<()> {
    clock::wait_for("the other node to be ready", TIMEOUT, || {
        Ok(is_ready(cluster, node, other)?.then_some(()))
    })
}

#[test]
fn an_address_that_a_node_cannot_add_is_reported_early_and_blocks_no_other() -> Result<()> {
    let spec = Spec { addresses: vec![ADDRESS.into(), ADDRESS_6], time_scale: 10, ..Spec::with_witness() };
    scenario(spec, |cluster| {
        let holder = cluster.start()?;
        let standby = cluster.other(holder);
        let name = cluster.name(standby);
        wait_ready(cluster, GAMMA, name)?;
        let metric = ("xbeat_address_ready", ["fd77::100"]);
        ensure!(cluster.count(standby, metric.0, &metric.1)? > 0.5);

        cluster.host(standby)?.sysctl("ipv6/conf/eth0/disable_ipv6", "1")?;
        let why = "cannot add fd77::100 of web: eth0 has no IPv6";
        for node in [holder, standby, GAMMA] {
            wait_reported(cluster, node, &format!("{name} {why}"))?;
            // The problem and the readiness may arrive in different heartbeats.
            clock::wait_until("the node not to be ready", || Ok(!is_ready(cluster, node, name)?))?;
        }
        ensure!(cluster.count(standby, metric.0, &metric.1)? < 0.5);

        // The other address still fails over, and both fail back to the node that can add them.
        cluster.kill_agent(holder)?;
        cluster.wait_service_from(standby, TIMEOUT)?;
        wait_reported(cluster, GAMMA, &format!("{name} {why}"))?;
        cluster.start_agent(holder)?;
        cluster.agent(holder)?.wait_listening()?;
        cluster.wait_service_from(holder, TIMEOUT)?;
        clock::wait_until("the second address", || cluster.host(holder)?.has_address(ADDRESS_6))?;

        cluster.host(standby)?.sysctl("ipv6/conf/eth0/disable_ipv6", "0")?;
        wait_ready(cluster, holder, name)
    })
}

/// The operator has added an address, but has not reloaded the standby.
#[test]
fn a_node_without_the_new_vip_in_its_configuration_is_not_ready() -> Result<()> {
    const NEW: &str = "10.77.0.101";
    scenario(Spec { monitored: false, ..Spec::with_witness() }, |cluster| {
        let holder = cluster.start()?;
        let standby = cluster.other(holder);
        let name = cluster.name(standby);
        wait_ready(cluster, GAMMA, name)?;
        let add = |text: String| {
            let resource =
                format!("[[group.resource]]\naddress = \"{NEW}/24\"\ninterface = \"eth0\"\n[control]");
            text.replace("[control]", &resource)
        };
        for node in [holder, GAMMA] {
            cluster.edit_config(node, add)?;
            cluster.agent(node)?.cli(&["reload"])?;
        }
        for node in [holder, GAMMA] {
            wait_reported(cluster, node, &format!("It would serve {GROUP} without {NEW}"))?;
            ensure!(!is_ready(cluster, node, name)?, "{} reports the node as ready", cluster.name(node));
            let labels = [&*format!("peer=\"{name}\""), &format!("address=\"{NEW}\"")];
            ensure!(cluster.count(node, "xbeat_peer_lacks_address", &labels)? > 0.5);
        }
        cluster.edit_config(standby, add)?;
        cluster.agent(standby)?.cli(&["reload"])?;
        wait_ready(cluster, holder, name)
    })
}

/// Tests that boot machines with systemd.
mod machines {
    use super::*;

    const CHECK: &str = "[[group.check]]\ntype = \"exec\"\nrun = \"/usr/local/bin/healthy\"\n";
    const ADD_CHECK: [&str; 4] = ["ln", "-s", "/bin/true", "/usr/local/bin/healthy"];

    #[test]
    fn a_node_whose_unit_cannot_start_is_not_ready() -> Result<()> {
        if privileged::skip() {
            return Ok(());
        }
        let machines = Machines::pair(None)?;
        let config = [ALONE, WEB, SERVICE, CHECK].concat().replace("10.0.0.", "10.77.0.");
        let mut echoes = Vec::new();
        for (node, name) in [(0, "alpha"), (1, "beta")] {
            let host = machines.host(node)?;
            echoes.push(Echo::start(host, u8::try_from(node)?, ADDRESS.into())?);
            let machine = machines.get(node)?;
            if name == "alpha" {
                machine.exec(&ADD_CHECK)?;
                machine.write("/etc/systemd/system/web.service", "[Service]\nExecStart=sleep infinity\n")?;
            }
            install(machine, &config.replace("node = \"alpha\"", &format!("node = \"{name}\"")))?;
            machine.exec(&["systemctl", "start", "xbeat"])?;
            if name == "alpha" {
                machines.wait_served_by(0)?;
            }
        }
        let [alpha, beta] = machines.all()?;
        let reports = |group: &serde_json::Value, words: &str| {
            let problem = group["remarks"][0]["obstacle"].as_str();
            group["ready"].as_array().is_some_and(Vec::is_empty)
                && problem.is_some_and(|text| text.contains(words))
        };
        wait_for_group(alpha, "beta's missing unit to be reported", |group| {
            reports(group, "no unit web.service")
        })?;
        machines.wait_problem(0, Code::UnitMissing)?;
        let status = String::from_utf8(alpha.run(&["xbeat", "status"])?.stdout)?;
        ensure!(status.contains("systemd has no unit web.service"), "{status}");
        ensure!(
            !status.contains("`xbeat status` on beta"),
            "status refers to beta although the cause is known: {status}"
        );

        for (unit, code) in [
            ("", Code::UnitMasked),
            ("[Service]\nType=oneshot\nExecStart=true\n", Code::UnitOneshot),
            ("[Unit]\nConditionPathExists=/srv/key\n[Service]\nExecStart=true\n", Code::UnitConditionUnmet),
        ] {
            beta.write("/etc/systemd/system/web.service", unit)?;
            beta.exec(&["systemctl", "daemon-reload"])?;
            assert_eq!(machines.wait_problem(0, code)?.subject.node.as_deref(), Some("beta"));
        }

        beta.write("/etc/systemd/system/web.service", "[Service]\nExecStart=sleep infinity\n")?;
        beta.exec(&["systemctl", "daemon-reload"])?;
        assert_eq!(machines.wait_problem(0, Code::ProgramMissing)?.subject.node.as_deref(), Some("beta"));
        beta.exec(&ADD_CHECK)?;
        let is_ready =
            |group: &serde_json::Value| group["ready"][0] == "beta" && group["remarks"][0].is_null();
        wait_for_group(alpha, "beta to be ready", is_ready)?;
        Ok(())
    }
}
