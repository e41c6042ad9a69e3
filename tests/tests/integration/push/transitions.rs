//! Tests that neither `xbeat push` nor `xbeat rotate-key` separates connected nodes.

use std::collections::BTreeSet;
use std::fs;

use agent_tests::lab::observer::Observer;
use agent_tests::lab::upgrade::last_release;

use super::*;

const KEYS: &str = "/etc/xbeat/keys.toml";
const NEW_KEY_FILE: &str = "rm /etc/xbeat/keys.toml; xbeat keygen";
/// An ssh that kills the command which runs it, once it has forwarded the `$1`th `xbeat config apply`.
const KILLING_SSH: &str = r#"left=$1; shift
test "$1" = -G && exec ssh "$@"
while IFS= read -r line; do
    printf '%s\n' "$line"
    case $line in *"config apply"*) left=$((left - 1)); test $left = 0 && kill -9 $PPID ;; esac
done | ssh "$@"
"#;

/// A client of the virtual IP, and an observer that probes it on both servers.
struct Clients {
    client: Client,
    observer: Observer,
    start_ns: u64,
    _echoes: [Echo; 2],
}

impl Clients {
    fn start(machines: &Machines) -> Result<Self> {
        wait_for_group(machines.get(0)?, "a standby", |group| group["ready"][0].is_string())?;
        let address = "10.77.0.100".parse()?;
        let _echoes =
            [Echo::start(machines.host(0)?, 0, address)?, Echo::start(machines.host(1)?, 1, address)?];
        let client = Client::start(machines.client()?, address, MEDIUM)?;
        let observer = machines.network().observe(NAMES.len(), 2, address)?;
        Ok(Self { start_ns: client.wait_answer()?.sent_ns, client, observer, _echoes })
    }

    fn expect_undisturbed(&self) -> Result<()> {
        self.client.wait_answer()?;
        expect_one_server(&self.observer, self.start_ns)?;
        self.client.expect_no_loss(self.start_ns)
    }
}

pub(crate) fn expect_one_server(observer: &Observer, start_ns: u64) -> Result<()> {
    let servers: BTreeSet<usize> =
        observer.answers_since(start_ns).iter().map(|answer| answer.node).collect();
    ensure!(servers.len() == 1, "the nodes {servers:?} have answered");
    Ok(())
}

/// Starts alpha and beta as a pair in which a separation causes split brain. Returns their configuration too.
fn boot_pair() -> Result<(Machines, String)> {
    let machines = boot()?;
    let config = CONFIG
        .replace("\"6s\"", "\"2s\"")
        .replace(", gamma = \"10.77.0.3\"", "")
        .replace("[[node]]\nname = \"gamma\"\nwitness = true\n", "")
        + "[quorum]\npolicy = \"two-node\"\ntie_break = \"always\"\n";
    start_pair(&machines, &config)?;
    machines.move_all_to(0)?;
    Ok((machines, config))
}

fn secrets(machine: &Systemd) -> Result<Vec<String>> {
    let text = fs::read_to_string(machine.path(KEYS))?;
    Ok(text.split('"').skip(1).step_by(2).map(str::to_owned).collect())
}

/// Runs `xbeat rotate-key`. Returns whether it succeeded, and its output.
fn rotate(machine: &Systemd, options: &[&str]) -> Result<(bool, String)> {
    let old = secrets(machine)?;
    let output = machine.run(&[&["env", "HOME=/root", "xbeat", "rotate-key"], options].concat())?;
    let printed = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    println!("{printed}");
    ensure!(
        !old.iter().chain(&secrets(machine)?).any(|secret| printed.contains(secret)),
        "a key was printed"
    );
    Ok((output.status.success(), printed))
}

/// Checks that the machines have loaded the same single key, and that no file has one of `old`.
fn expect_revoked(machines: &[&Systemd], old: &[String]) -> Result<()> {
    let new = secrets(machines[0])?;
    for machine in machines {
        ensure!(new.len() == 1 && secrets(machine)? == new, "a node has other keys");
        ensure!(machine.status()["process"]["unread"] == serde_json::json!([]), "a file is not loaded");
        let files = machine.exec(&["grep", "-r", "secret", "/etc/xbeat"])?;
        ensure!(!old.iter().any(|secret| files.contains(secret)), "an old key is left");
    }
    Ok(())
}

#[test]
fn a_new_key_file_is_refused_and_rotated_instead_with_a_peer_of_the_last_release() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let (machines, _) = boot_pair()?;
    let [alpha, beta, _] = machines.all()?;
    beta.copy(&last_release()?, "/usr/sbin/xbeat.new")?;
    machines.sh(1, "mv /usr/sbin/xbeat.new /usr/sbin/xbeat; xbeat restart")?;
    let clients = Clients::start(&machines)?;
    let leaked = secrets(beta)?;
    machines.sh(0, NEW_KEY_FILE)?;
    for options in [&["--keys"][..], &[]] {
        let (is_done, printed) = push(alpha, options)?;
        clients.expect_undisturbed()?;
        ensure!(!is_done && printed.contains("`xbeat rotate-key`") && secrets(beta)? == leaked, "{printed}");
    }
    ensure!(rotate(alpha, &[])?.0, "the rotation has failed");
    expect_revoked(&[alpha, beta], &leaked)?;

    // beta has the first step of a manual rotation, which alpha has not loaded.
    machines.sh(0, &format!("xbeat keygen --add --id 9; ssh beta 'cat >{KEYS}; xbeat reload' <{KEYS}"))?;
    machines.sh(0, &format!("sed -i 's/^sign_with.*/sign_with = 9/' {KEYS}"))?;
    ensure!(push(alpha, &["--keys"])?.0, "the second step has failed");
    clients.expect_undisturbed()
}

#[test]
fn a_port_changes_only_while_a_second_link_works() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let (machines, old) = boot_pair()?;
    let [alpha, beta, _] = machines.all()?;
    let clients = Clients::start(&machines)?;
    // The second link is broken: bridges never forward to the MAC address of pause frames.
    for (node, own, peer) in [(0, 11, 12), (1, 12, 11)] {
        machines.sh(node, &format!("ip address add 10.77.0.{own}/24 dev eth0"))?;
        machines
            .sh(node, &format!("ip neighbour replace 10.77.0.{peer} lladdr 01:80:c2:00:00:01 dev eth0"))?;
    }
    let second =
        "[[link]]\ntype = \"ucast\"\nport = 695\npeers = { alpha = \"10.77.0.11\", beta = \"10.77.0.12\" }\n";
    let new = old.replace("peers", "port = 1694\npeers");
    alpha.write(FILE, &(old + second))?;
    ensure!(push(alpha, &[])?.0, "the link was not added");

    alpha.write(FILE, &(new.clone() + second))?;
    let (is_done, printed) = push(alpha, &[])?;
    clients.expect_undisturbed()?;
    ensure!(!is_done && printed.contains("add a [[link]]"), "{printed}");
    let (is_done, printed) = rotate(alpha, &[])?;
    ensure!(!is_done && printed.contains("edited, but not reloaded"), "{printed}");

    machines.sh(0, "ip neighbour delete 10.77.0.12 dev eth0")?;
    machines.sh(1, "ip neighbour delete 10.77.0.11 dev eth0")?;
    for (machine, peer) in [(alpha, 1), (beta, 0)] {
        clock::wait_until("the second link", || {
            Ok(machine.status()["nodes"][peer]["links"][1]["state"] == "up")
        })?;
    }
    ensure!(push(alpha, &[])?.0, "the port was not changed");
    alpha.write(FILE, &new)?;
    ensure!(push(alpha, &[])?.0, "the second link was not removed");
    clients.expect_undisturbed()
}

#[test]
fn a_rotation_that_is_killed_in_each_step_is_completed_by_the_next() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let (machines, _) = boot_pair()?;
    let [alpha, beta, _] = machines.all()?;
    let clients = Clients::start(&machines)?;
    alpha.write("/srv/ssh", KILLING_SSH)?;
    let mut old = secrets(alpha)?;
    for step in 1..=3 {
        ensure!(!rotate(alpha, &["--ssh", &format!("sh /srv/ssh {step}")])?.0, "it was not killed");
        for machine in [alpha, beta] {
            machine.exec(&["flock", "/etc/xbeat/.push.lock", "true"])?;
        }
        ensure!(fs::read(alpha.path(KEYS))? != fs::read(beta.path(KEYS))?, "step {step} was not interrupted");
        old.extend(secrets(alpha)?);
    }
    ensure!(rotate(alpha, &[])?.0, "the rotation has failed");
    expect_revoked(&[alpha, beta], &old)?;

    // Without a running peer, any key may be pushed, and the peer gets it before it starts.
    machines.sh(1, "systemctl stop xbeat")?;
    machines.sh(0, NEW_KEY_FILE)?;
    ensure!(push(alpha, &["--keys", "--without", "beta"])?.0, "the push has failed");
    let (is_done, printed) = rotate(alpha, &["--without", "beta"])?;
    ensure!(is_done && printed.contains("BOTH NODES SERVE"), "{printed}");
    ensure!(push(alpha, &["--keys"])?.0, "the push has failed");
    machines.sh(1, "systemctl start xbeat")?;
    wait_for_group(alpha, "beta to rejoin", |group| group["ready"][0] == "beta")?;
    clients.expect_undisturbed()
}

#[test]
fn a_key_is_revoked_while_a_node_is_down_and_a_push_brings_it_back() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut machines = boot()?;
    let clients = Clients::start(&machines)?;
    let leaked = secrets(machines.get(0)?)?;
    let (is_done, printed) = rotate(machines.get(0)?, &["--without", "gamma"])?;
    ensure!(!is_done && printed.contains("gamma is up") && secrets(machines.get(0)?)? == leaked, "{printed}");

    machines.cut_power(2)?;
    let [alpha, beta] = machines.all()?;
    clock::wait_until("gamma to be dead", || {
        Ok([alpha, beta].iter().all(|machine| machine.status()["nodes"][2]["state"] == "dead"))
    })?;
    let (is_done, printed) = rotate(alpha, &["--without", "gamma"])?;
    ensure!(is_done && printed.contains("`xbeat push --keys`"), "{printed}");
    expect_revoked(&[alpha, beta], &leaked)?;
    for machine in [alpha, beta] {
        ensure!(machine.status()["rejected"]["key"].is_null(), "the rotation has lost a heartbeat");
    }

    machines.boot(2)?;
    machines.sh(2, &format!("{SSHD}\nsystemctl start xbeat"))?;
    let [alpha, beta, gamma] = machines.all()?;
    clock::wait_until("the old key to be rejected", || Ok(alpha.status()["rejected"]["key"].is_u64()))?;
    ensure!(push(alpha, &["--keys"])?.0, "the push has failed");
    clock::wait_until("gamma to rejoin", || Ok(alpha.status()["nodes"][2]["state"] == "up"))?;
    expect_revoked(&[alpha, beta, gamma], &leaked)?;
    clients.expect_undisturbed()
}
