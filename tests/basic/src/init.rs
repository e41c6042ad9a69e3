//! Tests `xbeat init` and `xbeat join`: from bare machines to a serving pair with a witness, and their errors
//! for wrong input. The interface has a different name on each machine.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::UdpSocket;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use agent_tests::lab::agent::xbeat_binary;
use agent_tests::lab::client::{Client, MEDIUM};
use agent_tests::lab::clock;
use agent_tests::lab::echo::Echo;
use agent_tests::lab::installation::{install_deb, package};
use agent_tests::lab::netns::Netns;
use agent_tests::lab::network::Network;
use agent_tests::lab::scratch::Scratch;
use agent_tests::lab::systemd::Systemd;
use agent_tests::lab::{Policy, Spec, TIMEOUT, scenario};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};

const NAMES: [&str; 3] = ["alpha", "beta", "gamma"];
const INTERFACES: [&str; 3] = ["lan0", "enp3s0", "eth0"];
const INIT: [&str; 8] = ["xbeat", "init", "alpha", "beta", "--witness", "gamma", "--address", "10.77.0.100"];
const END: &str = "-----END XBEAT TOKEN-----";

fn boot(host: &Netns, interface: &str) -> Result<Systemd> {
    if interface != "eth0" {
        host.ip(&format!("link set eth0 down\nlink set eth0 name {interface}\nlink set {interface} up"))?;
    }
    let machine = Systemd::boot_bare_on(host)?;
    // As on Debian, a machine's own name resolves to a loopback address.
    let address = |(name, last): (&&str, u8)| match host.name() {
        own if own == *name => format!("127.0.1.1 {name}\n"),
        _ => format!("10.77.0.{last} {name}\n"),
    };
    let hosts: String = NAMES.iter().zip(1..).map(address).collect();
    machine.write("/etc/hosts", &format!("127.0.0.1 localhost\n{hosts}"))?;
    Ok(machine)
}

/// Spawns a command with the given input.
fn start(command: &mut Command, input: &str) -> Result<Child> {
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    child.stdin.take().context("no input")?.write_all(input.as_bytes())?;
    Ok(child)
}

/// Returns the output of `xbeat init` up to the end of the token.
fn token(init: &mut Child) -> Result<String> {
    let mut text = String::new();
    for line in BufReader::new(init.stdout.as_mut().context("no output")?).lines() {
        text += &(line? + "\n");
        if text.ends_with(&format!("{END}\n")) {
            return Ok(text);
        }
    }
    let mut error = String::new();
    init.stderr.take().context("no errors")?.read_to_string(&mut error)?;
    anyhow::bail!("there is no token: {text}{error}")
}

/// Waits for a command to succeed, and returns its standard error.
fn finish(what: &str, mut child: Child) -> Result<String> {
    let status = clock::wait_for(what, TIMEOUT, || Ok(child.try_wait()?))?;
    let mut printed = String::new();
    child.stderr.take().context("no errors")?.read_to_string(&mut printed)?;
    ensure!(status.success(), "{what}: {status}: {printed}");
    Ok(printed)
}

/// Runs a command that must fail, and returns its standard error.
fn refused(host: &Netns, config: &Path, args: &str, input: &str) -> Result<String> {
    let mut command = host.command(xbeat_binary()?);
    command.args(args.split(' ')).arg("--config").arg(config);
    let output = start(&mut command, input)?.wait_with_output()?;
    ensure!(!output.status.success(), "`xbeat {args}` was accepted");
    ensure!(!config.exists(), "`xbeat {args}` wrote a file");
    Ok(String::from_utf8_lossy(&output.stderr).into_owned())
}

#[test]
fn invalid_input_gives_one_error_with_a_remedy() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let (scratch, network) = (Scratch::new()?, Network::new(&["alpha", "beta", "stranger"], 1)?);
    let [alpha, beta, outsider] = [network.host(0)?, network.host(1)?, network.host(2)?];
    let config = scratch.root().join("refused/xbeat.toml");
    outsider.ip("addr add 10.77.0.50/24 dev eth0")?;
    let nodes = "init alpha=10.77.0.1 beta=10.77.0.2 --witness gamma=10.77.0.9 --address";
    for (args, words) in [
        ("init alpha=10.77.0.1 beta.invalid --address 10.77.0.100", "write it as beta.invalid=10.0.0.2"),
        ("init alpha=10.77.0.8 beta=10.77.0.2 --address 10.77.0.100", "it is called"),
        ("init alpha=10.77.0.1 beta=10.77.0.2 --address 10.77.0.100", "name a third machine with --witness"),
        (
            &format!("{nodes} 10.99.0.1/24"),
            "10.99.0.1 is not in any subnet of this machine (10.77.0.1/24 on eth0",
        ),
        (&format!("{nodes} 10.77.0.50"), "another machine on eth0 has 10.77.0.50"),
        (&format!("{nodes} 10.77.0.1"), "so it cannot be a virtual IP"),
        ("init", "give the nodes"),
    ] {
        let printed = refused(alpha, &config, args, "")?;
        ensure!(printed.contains(words) && printed.lines().count() <= 2, "{args}: {printed}");
    }
    let taken = alpha.run(|| Ok(UdpSocket::bind("0.0.0.0:694")?))?;
    let printed = refused(alpha, &config, &format!("{nodes} 10.77.0.100"), "")?;
    ensure!(printed.contains("UDP port 694 is in use"), "{printed}");
    drop(taken);

    let mut init = alpha.command(xbeat_binary()?);
    init.args(format!("{nodes} 10.77.0.100 --no-wait").split(' '));
    let mut init = start(init.arg("--config").arg(scratch.root().join("alpha/xbeat.toml")), "")?;
    let token = token(&mut init)?;
    ensure!(finish("init", init)?.contains("Start the agent with `xbeat run"));
    for (host, token, words) in [
        (beta, token.split_at(token.len() / 2).0, "copy it again"),
        (beta, "", "there is no token"),
        (outsider, token.as_str(), "the token is not for this machine"),
    ] {
        let printed = refused(host, &config, "join", token)?;
        ensure!(printed.contains(words) && printed.lines().count() == 1, "{printed}");
    }
    Ok(())
}

/// Tests that boot machines with systemd.
mod machines {
    use super::*;

    /// Follows docs/start.md on fresh machines, then upgrades the package under client requests.
    #[test]
    fn init_and_join_create_a_cluster_that_upgrades_without_downtime() -> Result<()> {
        if privileged::skip() {
            return Ok(());
        }
        let network = Network::new(&["alpha", "beta", "gamma", "client"], 1)?;
        let boot = |index: usize| boot(network.host(index)?, INTERFACES[index]);
        let [alpha, beta, gamma] = [boot(0)?, boot(1)?, boot(2)?];

        let start_ns = clock::now_ns();
        for machine in [&alpha, &beta, &gamma] {
            install_deb(machine, &package()?)?;
        }
        let mut init = start(&mut alpha.command(&INIT), "")?;
        let token = token(&mut init)?;
        let joined = [&beta, &gamma].map(|machine| start(&mut machine.command(&["xbeat", "join"]), &token));
        for command in [Ok(init)].into_iter().chain(joined) {
            let printed = finish("a command to print the holder", command?)?;
            ensure!(printed.contains("alpha serves 10.77.0.100/24\n"), "{printed}");
        }
        let address = "10.77.0.100".parse()?;
        ensure!(network.host(0)?.has_address(address)?, "alpha does not have the address");
        println!(
            "from three bare machines to a serving pair: {:.1} s",
            clock::ms_between(start_ns, clock::now_ns()) / 1e3
        );

        let _echoes =
            [Echo::start(network.host(0)?, 0, address)?, Echo::start(network.host(1)?, 1, address)?];
        let client = Client::start(network.host(3)?, address, MEDIUM)?;
        clock::wait_for("an answer", TIMEOUT, || Ok(client.newest_answer(TIMEOUT)))?;
        let start_ns = clock::now_ns();
        install_deb(&alpha, &package()?)?;
        client.expect_no_loss(start_ns)?;
        let status = alpha.exec(&["xbeat", "status", "--json"])?;
        ensure!(status.contains("\"begun\":\"carried\""), "the agent was not replaced: {status}");

        for (machine, interface) in [(&alpha, "lan0"), (&beta, "enp3s0"), (&gamma, "eth0")] {
            let check = machine.exec(&["xbeat", "check"])?;
            ensure!(
                check.ends_with("xbeat.toml: valid") && check.contains(&format!("ucast:{interface}")),
                "{check}"
            );
            let boot = machine
                .exec(&["systemctl", "is-enabled", "xbeat"])
                .context("the agent is not enabled at boot")?;
            ensure!(boot == "enabled", "{boot}");
        }

        // Both commands are idempotent, and different arguments change nothing.
        let keys = alpha.exec(&["cat", "/etc/xbeat/keys.toml"])?;
        finish("a second init", start(&mut alpha.command(&INIT), "")?)?;
        finish("a second join", start(&mut beta.command(&["xbeat", "join"]), &token)?)?;
        let other = alpha.run(&[
            "xbeat",
            "init",
            "alpha",
            "beta",
            "--witness",
            "gamma",
            "--address",
            "10.77.0.101",
        ])?;
        ensure!(String::from_utf8_lossy(&other.stderr).contains("Use --force to replace it"), "{other:?}");
        ensure!(alpha.exec(&["cat", "/etc/xbeat/keys.toml"])? == keys, "the keys have changed");

        alpha.exec(&["systemctl", "stop", "xbeat"])?;
        clock::wait_for("beta to take over", TIMEOUT, || {
            Ok(network.host(1)?.has_address(address)?.then_some(()))
        })
    }
}

/// Timing-sensitive tests, which run alone.
mod timing {
    use super::*;

    /// The first of three control-plane nodes serves before there are others, as `kubeadm init` needs it. Then it dies.
    #[test]
    fn a_first_node_serves_alone_and_two_join_without_downtime() -> Result<()> {
        scenario(
            Spec { nodes: 3, policy: Policy::Majority, probe_interval: MEDIUM, ..Spec::default() },
            |cluster| {
                let config = cluster.agent(0)?.config_path();
                let keys = config.with_file_name("keys.toml");
                let alone = |node: usize| -> Result<(bool, String)> {
                    let mut command = cluster.host(node)?.command(xbeat_binary()?);
                    command
                        .args(["init", "--alone", "--no-wait", "--config"])
                        .arg(cluster.agent(node)?.config_path());
                    let output = command.output()?;
                    Ok((output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned()))
                };
                let (done, printed) = alone(0)?;
                ensure!(
                    !done && printed.contains("keys.toml already exists"),
                    "a node with an existing key started a cluster: {printed}"
                );
                std::fs::remove_file(&keys)?;
                let (done, printed) = alone(0)?;
                ensure!(done, "{printed}");
                ensure!(alone(0)?.0, "the command is idempotent");
                let new = std::fs::read_to_string(&keys)?;

                cluster.start_agent(0)?;
                cluster.agent(0)?.wait_listening()?;
                cluster.wait_service_from(0, TIMEOUT)?;
                let start_ns = clock::now_ns();
                for (node, voters) in [(1, 2), (2, 3)] {
                    cluster.agent(node)?.write_keys(&new)?;
                    cluster.start_agent(node)?;
                    clock::wait_for("the vote of another node", TIMEOUT, || {
                        let status = cluster.agent(0)?.status()?;
                        let names = status["voters"]["names"].as_array().context("no voters")?.len();
                        Ok((names == voters).then_some(()))
                    })?;
                }
                ensure!(cluster.wait_healthy()? == 0, "the address has moved");
                // The second vote is needed as soon as there are two: clients may wait for one heartbeat of the new node.
                let gap = cluster.client().longest_gap(start_ns).context("no answers")?.ms();
                ensure!(gap < 100.0, "clients waited for {gap:.0} ms while others joined");

                cluster.kill_agent(0)?;
                clock::wait_for("another node to serve", TIMEOUT, || {
                    Ok([1, 2].into_iter().find(|node| cluster.expect_service_from(*node).is_ok()))
                })?;
                Ok(())
            },
        )
    }
}
