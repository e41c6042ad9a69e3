//! Tests `xbeat push` to machines with a real sshd, under continuous client requests.

mod changes;
mod mocked;
pub(crate) mod transitions;

use agent_tests::lab::TIMEOUT;
use agent_tests::lab::client::{Client, MEDIUM};
use agent_tests::lab::clock;
use agent_tests::lab::echo::Echo;
use agent_tests::lab::installation::{install, wait_for_group};
use agent_tests::lab::machines::Machines;
use agent_tests::lab::systemd::Systemd;
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};
use serde_json::Value;

const NAMES: [&str; 3] = ["alpha", "beta", "gamma"];
const FILE: &str = "/etc/xbeat/xbeat.toml";
const CONFIG: &str = r#"
[cluster]
name = "pushed"
[timing]
keepalive = "20ms"
deadtime = "1s"
initdead = "6s"
[[node]]
name = "alpha"
[[node]]
name = "beta"
[[node]]
name = "gamma"
witness = true
[[link]]
type = "ucast"
interface = "eth0"
peers = { alpha = "10.77.0.1", beta = "10.77.0.2", gamma = "10.77.0.3" }
[[group]]
name = "web"
prefer = ["alpha", "beta"]
[[group.resource]]
address = "10.77.0.100/24"
interface = "eth0"
"#;
/// A service whose unit exists on every node, and always fails to start.
const BROKEN: &str = "[[group.resource]]\ntype = \"systemd\"\nunit = \"broken\"\nexclusive = false\n";
pub(crate) const BROKEN_UNIT: &str =
    "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=sh -c 'echo no database >&2; exit 1'\n";
/// beta is reached as root, gamma as a user who may use sudo. Both use a non-default port.
const SSH_CONFIG: &str =
    "Host gamma\n  User admin\nHost *\n  Port 2222\n  StrictHostKeyChecking accept-new\n";
/// Sets the terminal title, which prints no line break.
const TITLE: &str = "printf '\\033]0;title\\007'\n";
/// Admits root, `admin`, who may use sudo, and `pi`, who may not.
pub(crate) const SSHD: &str = "rm -f /run/nologin
    mkdir -p /run/sshd /root/.ssh
    cp /srv/key.pub /root/.ssh/authorized_keys
    chown -R root:root /root/.ssh; chmod 700 /root /root/.ssh
    for user in admin pi; do
        id $user || useradd --create-home $user
        install -d -m 700 -o $user /home/$user/.ssh
        install -m 600 -o $user /srv/key.pub /home/$user/.ssh/authorized_keys
    done
    echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin
    systemctl stop ssh.socket ssh || :
    systemd-run --unit test-sshd /usr/sbin/sshd -D -p 2222";

fn boot() -> Result<Machines> {
    let machines = boot_with(CONFIG, |_| Ok(()))?;
    machines.move_all_to(0)?;
    Ok(machines)
}

/// Runs `set_up` on each machine before its agent starts.
fn boot_with(config: &str, set_up: impl Fn(&Systemd) -> Result<()>) -> Result<Machines> {
    let machines = Machines::boot_all([Some("services"); 3])?;
    let hosts: String =
        NAMES.iter().zip(1..).map(|(name, last)| format!("10.77.0.{last} {name}\n")).collect();
    for machine in machines.running() {
        machine.write("/etc/hosts", &format!("127.0.0.1 localhost\n{hosts}"))?;
        set_up(machine)?;
        install(machine, config)?;
        machine.exec(&["systemctl", "start", "xbeat"])?;
    }
    open_ssh(&machines)?;
    Ok(machines)
}

/// alpha's administrator gets a key that the others accept.
fn open_ssh(machines: &Machines) -> Result<()> {
    let [alpha, others @ ..] = machines.all::<3>()?;
    let make =
        "rm -rf /root/.ssh; mkdir -m 700 /root/.ssh; ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519";
    alpha.exec(&["sh", "-ec", make])?;
    alpha.write("/root/.ssh/config", SSH_CONFIG)?;
    let key = alpha.exec(&["cat", "/root/.ssh/id_ed25519.pub"])?;
    for other in others {
        other.write("/srv/key.pub", &(key.clone() + "\n"))?;
        other.exec(&["sh", "-ec", SSHD])?;
        other.write("/root/.bashrc", TITLE)?;
    }
    Ok(())
}

/// Runs `xbeat push`. Returns whether it succeeded, and its output.
fn push(machine: &Systemd, options: &[&str]) -> Result<(bool, String)> {
    let output = machine.run(&[&["env", "HOME=/root", "xbeat", "push", "--yes"], options].concat())?;
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    println!("{printed}");
    Ok((output.status.success(), printed))
}

/// Lists the configuration directory of each machine, with the hidden journal and backups.
fn files_of(machines: &Machines) -> Result<Vec<String>> {
    machines
        .running()
        .map(|machine| machine.exec(&["ls", "-A", "--ignore=.push.lock", "/etc/xbeat"]))
        .collect()
}

/// Returns the start time of each agent.
fn started(machines: &Machines) -> Result<Vec<Value>> {
    let started = |machine: &Systemd| -> Result<Value> {
        let status: Value = serde_json::from_str(&machine.exec(&["xbeat", "status", "--json"])?)?;
        Ok(status["process"]["started_ns"].clone())
    };
    machines.running().map(started).collect()
}

#[test]
fn a_push_is_atomic_and_loses_no_request() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let machines = boot()?;
    let [alpha, beta, gamma] = machines.all()?;
    wait_for_group(alpha, "alpha to serve", |group| {
        group["state"] == "serving" && group["ready"][0] == "beta"
    })?;
    let address = "10.77.0.100".parse()?;
    let _echoes = [Echo::start(machines.host(0)?, 0, address)?, Echo::start(machines.host(1)?, 1, address)?];
    let client = Client::start(machines.client()?, address, MEDIUM)?;
    clock::wait_for("an answer", TIMEOUT, || Ok(client.newest_answer(TIMEOUT)))?;

    // The configuration refers to a local file that is invalid on gamma.
    let start_ns = clock::now_ns();
    let fence = "[[fence]]\nnode = \"beta\"\nagent = \"/usr/sbin/fence_ipmilan\"\nsecrets = \"bmc.toml\"\n";
    let wrong = CONFIG.replace("deadtime = \"1s\"", "deadtime = \"900ms\"") + fence;
    for machine in machines.running() {
        machine.write("/etc/xbeat/bmc.toml", "ip = \"10.77.0.9\"\npassword = \"x\"\n")?;
        machine.exec(&["chmod", "600", "/etc/xbeat/bmc.toml"])?;
    }
    gamma.exec(&["chmod", "644", "/etc/xbeat/bmc.toml"])?;
    alpha.write(FILE, &wrong)?;
    let before = started(&machines)?;
    let files = files_of(&machines)?;
    let (is_done, printed) = push(alpha, &[])?;
    ensure!(
        !is_done && printed.contains("gamma: `xbeat check` refuses") && printed.contains("bmc.toml"),
        "{printed}"
    );
    ensure!(started(&machines)? == before, "an agent has reloaded: {printed}");
    assert_eq!(files_of(&machines)?, files, "the refused push has left files");
    for machine in [beta, gamma] {
        ensure!(machine.exec(&["cat", FILE])? == CONFIG.trim(), "the file has changed");
    }

    gamma.exec(&["chmod", "600", "/etc/xbeat/bmc.toml"])?;
    let (is_done, printed) = push(alpha, &[])?;
    ensure!(is_done, "{printed}");
    assert_eq!(files_of(&machines)?, files, "the push has left files");
    let after = started(&machines)?;
    ensure!(
        before.iter().zip(&after).all(|(before, after)| before != after),
        "an agent has not reloaded: {printed}"
    );
    for machine in [beta, gamma] {
        ensure!(machine.exec(&["cat", FILE])? == wrong.trim(), "the file differs");
    }
    client.expect_no_loss(start_ns)
}

/// The configuration passes all checks, but the new service never starts.
fn expect_rollback_if_unserved(machines: &Machines) -> Result<()> {
    for machine in machines.running() {
        machine.write("/etc/systemd/system/broken.service", BROKEN_UNIT)?;
        machine.exec(&["systemctl", "daemon-reload"])?;
    }
    let alpha = machines.get(0)?;
    let broken = CONFIG.to_owned() + BROKEN;
    alpha.write(FILE, &broken)?;
    let (is_done, printed) = push(alpha, &[])?;
    ensure!(!is_done && printed.contains("web is not served") && printed.contains("broken"), "{printed}");
    ensure!(alpha.exec(&["cat", &format!("{FILE}.new")])? == broken.trim(), "the new file is lost");
    for machine in machines.running() {
        ensure!(machine.exec(&["cat", FILE])? == CONFIG.trim(), "a node has the new file");
    }
    wait_for_group(alpha, "the group to be served again", |group| {
        let serves = group["progress"] == "serving";
        serves
            && group["services"].is_null()
            && group["ready"].as_array().is_some_and(|ready| ready.len() == 1)
    })?;
    Ok(())
}

#[test]
fn a_push_rolls_back_if_a_group_is_no_longer_served() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let machines = boot()?;
    let alpha = machines.get(0)?;
    wait_for_group(alpha, "alpha to serve", |group| {
        group["state"] == "serving" && group["ready"][0] == "beta"
    })?;
    expect_rollback_if_unserved(&machines)
}

/// Never used: no node dies.
const FENCES: &str = "[[fence]]\nnode = \"alpha\"\nagent = \"fence_dummy\"\n[[fence]]\nnode = \"beta\"\nagent = \"fence_dummy\"\n";
const PING: &str = "[[ping]]\nname = \"client\"\ntargets = [\"10.77.0.4\"]\n";
const ETCD: &str = "[quorum.etcd]\nendpoints = [\"http://10.77.0.3:2379\"]\n";
const START_ETCD: &str = "systemd-run --unit test-etcd -p Type=notify etcd --data-dir /srv/etcd \
    --listen-client-urls http://10.77.0.3:2379 --advertise-client-urls http://10.77.0.3:2379";

/// The way in which a file is distributed to the nodes.
#[derive(Clone, Copy, Debug)]
enum Rollout {
    Push,
    Reload,
}

/// `third_node` tests the reloads with the other tie-breaks, in each order.
#[test]
fn a_pair_gets_a_third_node_by_a_push_or_reloads_without_downtime() -> Result<()> {
    grow(&[
        ("always", "", Rollout::Push),
        ("fence", FENCES, Rollout::Reload),
        ("etcd", ETCD, Rollout::Reload),
    ])
}

/// Adds a third node to a pair, following docs/nodes.md. Each case has a tie-break, its TOML tables, and a
/// rollout method.
fn grow(cases: &[(&str, &str, Rollout)]) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let machines = boot()?;
    machines.get(2)?.exec(&["sh", "-c", START_ETCD])?;
    let address = "10.77.0.100".parse()?;
    let _echoes = [Echo::start(machines.host(0)?, 0, address)?, Echo::start(machines.host(1)?, 1, address)?];
    let client = Client::start(machines.client()?, address, MEDIUM)?;
    let config = CONFIG.replace("initdead = \"6s\"", "initdead = \"2s\"");
    let two = config
        .replace(", gamma = \"10.77.0.3\"", "")
        .replace("[[node]]\nname = \"gamma\"\nwitness = true\n", "");
    for &(tie_break, tables, rollout) in cases {
        let quorum = format!("[quorum]\ntie_break = \"{tie_break}\"\n");
        start_pair(&machines, &format!("{two}{quorum}policy = \"two-node\"\n{tables}"))?;
        let start_ns = client.wait_answer()?.sent_ns;
        let kept = if tie_break == "etcd" { quorum.as_str() } else { "" };
        add_third(machines.all()?, &format!("{config}{kept}{tables}"), rollout)
            .with_context(|| format!("{tie_break}, {rollout:?}"))?;
        client.expect_no_loss(start_ns).with_context(|| format!("{tie_break}, {rollout:?}"))?;
    }
    Ok(())
}

/// Restarts alpha and beta from scratch with this file, and stops gamma's agent.
fn start_pair(machines: &Machines, file: &str) -> Result<()> {
    for machine in machines.running() {
        let forget =
            "systemctl reset-failed; systemctl stop xbeat xbeat-executor; rm -f /var/lib/xbeat/voters.toml";
        machine.exec(&["sh", "-ec", forget])?;
    }
    for machine in machines.running().take(2) {
        machine.write(FILE, file)?;
        machine.exec(&["systemctl", "start", "xbeat"])?;
    }
    let is_whole = |group: &Value| group["progress"] == "serving" && group["ready"][0].is_string();
    wait_for_group(machines.get(0)?, "one to serve, and the other to be ready", is_whole).map(drop)
}

/// Distributes the three-node configuration, starts gamma's agent, and waits until it votes.
fn add_third([alpha, beta, gamma]: [&Systemd; 3], file: &str, rollout: Rollout) -> Result<()> {
    alpha.write(FILE, file)?;
    match rollout {
        Rollout::Push => {
            let (is_done, printed) = push(alpha, &["--keys"])?;
            ensure!(is_done, "{printed}");
        }
        Rollout::Reload => {
            beta.write(FILE, file)?;
            gamma.write(FILE, file)?;
            alpha.exec(&["xbeat", "reload"])?;
            beta.exec(&["xbeat", "reload"])?;
        }
    }
    gamma.exec(&["systemctl", "start", "xbeat"])?;
    clock::wait_for("gamma to vote", TIMEOUT, || {
        let status: Value = serde_json::from_str(&alpha.exec(&["xbeat", "status", "--json"])?)?;
        Ok((status["voters"]["names"] == serde_json::json!(NAMES)).then_some(()))
    })
}

/// The other tie-breaks: a push only copies and reloads, so these add little.
mod tie_breaks {
    use super::*;

    #[test]
    fn a_pair_with_any_other_tie_break_gets_a_third_node_by_a_push_without_downtime() -> Result<()> {
        grow(&[
            ("ping", PING, Rollout::Push),
            ("fence", FENCES, Rollout::Push),
            ("etcd", ETCD, Rollout::Push),
        ])
    }
}

/// Nodes that differ from the one that pushes.
mod mixed {

    use agent_tests::lab::upgrade::last_release;

    use super::*;

    #[test]
    fn a_kept_standby_outlasts_a_reboot_and_a_rollback() -> Result<()> {
        if privileged::skip() {
            return Ok(());
        }
        let config = CONFIG.replace("name = \"web\"\n", "name = \"web\"\nauto_failback = true\n");
        let mut machines = boot_with(&config, |_| Ok(()))?;
        let wait_for_holder = |machines: &Machines, name: &str| {
            let is_settled = |group: &Value| group["progress"] == "serving" && group["ready"][0].is_string();
            wait_for_group(machines.get(2)?, name, |group| is_settled(group) && group["owner"] == name)
                .map(drop)
                .with_context(|| format!("{:?}", machines.sh(0, "xbeat status || :; xbeat why")))
        };
        wait_for_holder(&machines, "alpha")?;
        machines.sh(0, "xbeat standby web --keep")?;
        machines.cut_power(0)?;
        machines.boot(0)?;
        machines.sh(0, "systemctl start xbeat")?;
        wait_for_group(machines.get(2)?, "alpha to be on standby", |group| {
            group["ready"][0] == "alpha" && group["standby"][0] == "alpha"
        })?;
        machines.sh(1, "systemctl stop xbeat")?;
        wait_for_group(machines.get(2)?, "the last resort", |group| group["owner"] == "alpha")?;
        machines.sh(1, "systemctl start xbeat")?;
        wait_for_holder(&machines, "beta")?;

        let restart = "systemctl stop xbeat xbeat-executor; systemctl start xbeat";
        machines.get(0)?.copy(&last_release()?, "/usr/sbin/xbeat.old")?;
        machines.sh(0, &format!("cd /usr/sbin; cp xbeat xbeat.new; mv xbeat.old xbeat; {restart}"))?;
        wait_for_holder(&machines, "beta")?;
        machines.sh(0, &format!("mv /usr/sbin/xbeat.new /usr/sbin/xbeat; {restart}"))?;
        wait_for_holder(&machines, "beta")?;
        machines.sh(0, "xbeat standby --off")?;
        wait_for_holder(&machines, "alpha")
    }

    #[test]
    fn a_push_changes_and_rolls_back_a_node_with_the_last_release() -> Result<()> {
        if privileged::skip() {
            return Ok(());
        }
        let machines = boot()?;
        let [alpha, beta, _] = machines.all()?;
        let is_whole = |group: &Value| group["state"] == "serving" && group["ready"][0] == "beta";
        wait_for_group(alpha, "alpha to serve", is_whole)?;
        beta.copy(&last_release()?, "/usr/sbin/xbeat.new")?;
        beta.exec(&[
            "sh",
            "-ec",
            "mv /usr/sbin/xbeat.new /usr/sbin/xbeat; systemctl restart xbeat-executor xbeat",
        ])?;
        wait_for_group(alpha, "beta to be ready", is_whole)?;
        expect_rollback_if_unserved(&machines)?;
        alpha.write(FILE, &CONFIG.replace("20ms", "30ms"))?;
        alpha.exec(&["xbeat", "keygen", "--add"])?;
        ensure!(push(alpha, &["--keys"])?.0, "the push has failed");
        alpha.exec(&["env", "HOME=/root", "xbeat", "diff"]).map(drop)
    }

    /// Follows docs/guides/nas.md.
    #[test]
    fn a_live_pair_gets_a_witness_without_root_and_pushes_to_it() -> Result<()> {
        if privileged::skip() {
            return Ok(());
        }
        let machines = boot()?;
        let [alpha, _, gamma] = machines.all()?;
        let three = CONFIG.replace("\"6s\"", "\"2s\"").replace("peers", "port = 1694\npeers");
        let two = three
            .replace(", gamma = \"10.77.0.3\"", "")
            .replace("[[node]]\nname = \"gamma\"\nwitness = true\n", "");
        start_pair(&machines, &format!("{two}[quorum]\npolicy = \"two-node\"\ntie_break = \"always\"\n"))?;
        gamma.exec(&["rm", "-r", "/etc/xbeat"])?;
        let address = "10.77.0.100".parse()?;
        let _echoes =
            [Echo::start(machines.host(0)?, 0, address)?, Echo::start(machines.host(1)?, 1, address)?];
        let client = Client::start(machines.client()?, address, MEDIUM)?;
        let start_ns = client.wait_answer()?.sent_ns;

        alpha.write(FILE, &three)?;
        let (is_done, printed) =
            push(alpha, &["--keys", "--to", "gamma=pi@gamma", "--dir", "gamma=my witness"])?;
        let start = printed
            .split('`')
            .find(|part| part.starts_with("loginctl"))
            .filter(|_| is_done)
            .context("no command for the start")?;
        alpha.exec(&["ssh", "pi@gamma", start])?;
        clock::wait_for("gamma to vote", TIMEOUT, || {
            Ok((alpha.status()["voters"]["names"] == serde_json::json!(NAMES)).then_some(()))
        })?;

        alpha.write(FILE, &three.replace("20ms", "30ms"))?;
        let (is_done, printed) = push(alpha, &["--keys"])?;
        ensure!(
            !is_done && printed.contains("--to gamma=USER@HOST") && !gamma.path(FILE).exists(),
            "{printed}"
        );
        ensure!(push(alpha, &["--to", "gamma=pi@gamma"])?.0, "the push has failed");
        ensure!(
            push(alpha, &["--to", "gamma=pi@gamma"])?.1.contains("nothing to do"),
            "a node has other files"
        );
        // A join refuses files that differ from its token.
        alpha.exec(&[
            "sh",
            "-c",
            "xbeat token | ssh pi@gamma '/usr/sbin/xbeat join --dir \"my witness\"'",
        ])?;
        client.expect_no_loss(start_ns)
    }
}
