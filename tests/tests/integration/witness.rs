//! Tests an unprivileged witness: it votes, also in a container behind a published port, and no node reports
//! a problem.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use agent_tests::lab::agent::xbeat_binary;
use agent_tests::lab::clock;
use agent_tests::lab::netns::Netns;
use agent_tests::lab::{Cluster, Port, Spec, TIMEOUT, scenario};
use anyhow::{Context as _, Result, ensure};
use nix::mount::{MsFlags, mount};

const WITNESS: usize = 2;
/// An unprivileged port.
const PORT: u16 = 1694;

/// Runs as an unused uid.
const AS_USER: &str = "exec setpriv --reuid 54321 --regid 54321 --clear-groups --inh-caps=-all --bounding-set=-all --no-new-privs --pdeathsig KILL";
/// Runs as root in a user namespace, without capabilities, and with read-only files except for the volumes.
const IN_CONTAINER: &str = "exec unshare --user --map-root-user --mount sh -c 'mount -o remount,bind,ro / && \
    exec setpriv --inh-caps=-all --bounding-set=-all --no-new-privs --pdeathsig KILL \"$@\"' sh";

/// Wraps the witness's agent in `command`.
fn run_witness_by(cluster: &mut Cluster, command: &str) -> Result<()> {
    let root = cluster.scratch().root().to_owned();
    // Other users may not have access to the build directory.
    let binary = root.join("witness");
    File::create(&binary)?;
    mount(Some(&xbeat_binary()?), &binary, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    let script = root.join("witness.sh");
    fs::write(&script, format!("#!/bin/sh\n{command} {} \"$@\"\n", binary.display()))?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    cluster.agent_mut(WITNESS)?.set_binary(&script);
    Ok(())
}

fn give_to_user(directory: &Path) -> Result<()> {
    let given = Command::new("chown").args(["-R", "54321:54321"]).arg(directory).status()?;
    ensure!(given.success(), "chown has failed");
    Ok(())
}

fn use_port(cluster: &Cluster, port: u16) -> Result<()> {
    let line = "type = \"ucast\"\n";
    (0..=WITNESS).try_for_each(|node| {
        cluster.edit_config(node, |text| text.replace(line, &format!("{line}port = {port}\n")))
    })
}

/// Waits until each node reports that all is well.
fn wait_healthy(cluster: &Cluster) -> Result<()> {
    let mut printed = String::new();
    let well = clock::wait_for("all nodes to report that all is well", TIMEOUT, || {
        printed.clear();
        for node in 0..=WITNESS {
            printed += cluster.agent(node)?.cli(&["status"])?.lines().next().unwrap_or_default();
        }
        Ok((printed.matches(": all is well").count() == WITNESS + 1).then_some(()))
    });
    well.with_context(|| printed)
}

/// Runs the witness in `netns`, and checks that its vote allows a failover.
fn votes(cluster: &mut Cluster, netns: Option<&Netns>) -> Result<()> {
    for node in 0..WITNESS {
        cluster.start_agent(node)?;
    }
    match netns {
        Some(netns) => cluster.agent_mut(WITNESS)?.start(netns)?,
        None => cluster.start_agent(WITNESS)?,
    }
    let holder = cluster.wait_healthy()?;
    wait_healthy(cluster)?;
    let is_warning = |line: &String| line.contains(" WARN ") && !line.contains(" is dead");
    let warnings: Vec<String> = cluster.agent(WITNESS)?.log().into_iter().filter(is_warning).collect();
    let [only] = warnings.as_slice() else { anyhow::bail!("expected one warning: {warnings:#?}") };
    ensure!(only.ends_with("no realtime: under load this node may be late"), "{only}");

    cluster.kill_agent(holder)?;
    cluster.wait_service_from(cluster.other(holder), TIMEOUT)?;
    cluster.start_agent(holder)?;
    cluster.wait_healthy()?;
    wait_healthy(cluster)
}

#[test]
fn a_witness_votes_as_an_ordinary_user() -> Result<()> {
    // Below the deadtime that `check` advises for a node without realtime scheduling.
    let spec = Spec { deadtime: Duration::from_millis(490), ..Spec::with_witness() };
    scenario(spec, |cluster| {
        run_witness_by(cluster, AS_USER)?;
        give_to_user(cluster.agent(WITNESS)?.directory())?;
        let config = cluster.agent(WITNESS)?.config_path();
        let script = cluster.scratch().root().join("witness.sh");
        let check = || -> Result<(Option<i32>, String)> {
            let output = cluster
                .host(WITNESS)?
                .command(&script)
                .args(["check", "--complete", "--config"])
                .arg(&config)
                .output()?;
            Ok((output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned()))
        };
        let (exit, printed) = check()?;
        ensure!(exit == Some(4) && printed.contains("UDP port 694 cannot be opened"), "{exit:?}: {printed}");
        ensure!(
            printed.contains("write keepalive = \"50ms\" and deadtime = \"500ms\", or more"),
            "{printed}"
        );
        use_port(cluster, PORT)?;
        let (exit, printed) = check()?;
        ensure!(exit == Some(0) && !printed.contains("cannot be opened"), "{exit:?}: {printed}");

        // As in the NAS guide: the state directory does not exist yet, and the configuration has a relative
        // path.
        let agent = cluster.agent(WITNESS)?;
        let relative = |line: &str| {
            if line.starts_with("state_dir") {
                "state_dir = \"new\"\n".to_owned()
            } else {
                format!("{line}\n")
            }
        };
        let text: String = fs::read_to_string(&config)?.lines().map(relative).collect();
        fs::write(agent.directory().join("relative.toml"), text)?;
        let mut command = cluster.host(WITNESS)?.command(&script);
        let output = command
            .current_dir(agent.directory())
            .args(["check", "--complete", "--config", "relative.toml"])
            .output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stdout));
        for node in 0..=WITNESS {
            cluster.edit_config(node, |text| text.replace("deadtime = \"490000us\"", "deadtime = \"1s\""))?;
        }
        votes(cluster, None)
    })
}

#[test]
fn a_witness_votes_in_a_container_with_the_hosts_network() -> Result<()> {
    scenario(Spec::with_witness(), |cluster| {
        run_witness_by(cluster, IN_CONTAINER)?;
        use_port(cluster, PORT)?;
        votes(cluster, None)
    })
}

/// Forward the host's port to the container, as a container engine does. The container may bind any port.
#[test]
fn a_witness_votes_behind_a_published_port() -> Result<()> {
    scenario(Spec::with_witness(), |cluster| {
        run_witness_by(cluster, IN_CONTAINER)?;
        // The interface is detected from the route to the host.
        cluster.edit_config(WITNESS, |text| text.replacen("interface = \"eth0\"\n", "", 1))?;
        let (container, outside) = (Netns::new("container")?, cluster.host(WITNESS)?);
        outside.ip(&format!(
            "link add docker0 type veth peer name eth0 netns {}\naddr add 172.17.0.1/16 dev docker0\nlink set docker0 up\n",
            container.path().display()
        ))?;
        container
            .ip("addr add 172.17.0.2/16 dev eth0\nlink set eth0 up\nroute add default via 172.17.0.1\n")?;
        container.sysctl("ipv4/ip_unprivileged_port_start", "0")?;
        outside.sysctl("ipv4/ip_forward", "1")?;
        outside.nft(
            "add table ip nat; \
             add chain ip nat in { type nat hook prerouting priority dstnat; }; \
             add chain ip nat out { type nat hook postrouting priority srcnat; }; \
             add rule ip nat in iifname eth0 udp dport 694 dnat to 172.17.0.2; \
             add rule ip nat out ip saddr 172.17.0.0/16 oifname eth0 masquerade",
        )?;
        votes(cluster, Some(&container))
    })
}

/// Simulates an address that DHCP assigns after the agent has started.
#[test]
fn a_witness_switches_to_ebpf_when_its_address_appears() -> Result<()> {
    scenario(Spec::with_witness(), |cluster| {
        let own = Port { host: WITNESS, bridge: 0 }.ipv4();
        cluster.host(WITNESS)?.ip(&format!("addr del {own}/24 dev eth0"))?;
        (0..=WITNESS).try_for_each(|node| cluster.start_agent(node))?;
        let receives = |how: &str| {
            clock::wait_for(&format!("the witness to use receive mode {how}"), TIMEOUT, || {
                let interface = cluster.interface(WITNESS, "eth0").ok();
                Ok(interface.filter(|interface| interface["receives"] == how).map(drop))
            })
        };
        receives("socket")?;
        cluster.host(WITNESS)?.ip(&format!("addr add {own}/24 dev eth0"))?;
        receives("tcx")?;
        cluster.wait_healthy().map(drop)
    })
}
