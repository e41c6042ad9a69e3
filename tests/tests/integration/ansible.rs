//! The Ansible role, over ssh to fresh machines with a real systemd, while a client asks all the time.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use agent_tests::lab::TIMEOUT;
use agent_tests::lab::artifacts::built;
use agent_tests::lab::client::{Client, NOW_AND_THEN};
use agent_tests::lab::clock;
use agent_tests::lab::echo::Echo;
use agent_tests::lab::installation::{package, wait_for_group};
use agent_tests::lab::network::Network;
use agent_tests::lab::scratch::Scratch;
use agent_tests::lab::systemd::Systemd;
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use crate::repository::{Publisher, URL, WEB_SERVER};

const NAMES: [&str; 4] = ["alpha", "beta", "gamma", "delta"];
const SERVICE: &str = "10.77.0.100";
/// How each key in the vault begins.
const SECRET: &str = "VGhlIHZhdWx0IG9mIHRoZSBsYWJvcmF0b3J5IGhhcyB0aGlz";
const SSHD: &str = "rm -f /run/nologin
    mkdir -p /run/sshd
    mkdir -m 700 -p /root/.ssh
    cp /srv/key.pub /root/.ssh/authorized_keys
    chown -R root:root /root/.ssh; chmod 700 /root
    ip route add default via 10.77.0.5
    systemctl stop ssh.socket ssh || :
    systemd-run --unit test-sshd /usr/sbin/sshd -D -p 2222";
/// What a machine inherits from this one, and only costs time: apt reads the lists at each call, and the shell its file at each task.
const FORGET: &str = "rm -rf /var/lib/apt/lists/* /root/.bashrc";
/// Makes the next version of a package.
const NEXT: &str = "dpkg-deb --raw-extract \"$0\" next
    sed -i 's/^Version: .*/&+next/' next/DEBIAN/control
    dpkg-deb -Zgzip -z1 --build next next.deb >/dev/null
    rm -r next";

/// Reads every file in /etc/xbeat whenever something changes there, and prints what it gets.
const SNOOPER: &str = "
import ctypes, glob, os
libc = ctypes.CDLL(None)
events = libc.inotify_init()
libc.inotify_add_watch(events, b'/etc/xbeat', 0x1c6)
print('watching', flush=True)
opened = []
while os.read(events, 65536):
    for path in glob.glob('/etc/xbeat/*') + glob.glob('/etc/xbeat/.*'):
        try: opened.append(os.open(path, os.O_RDONLY))
        except OSError: pass
    for file in opened: print(os.read(file, 65536).decode(), end='', flush=True)
";

/// An administrator's machine in the client's place, with an inventory.
struct Lab {
    machines: Vec<Systemd>,
    network: Network,
    scratch: Scratch,
    program: PathBuf,
    /// Variables of all hosts.
    settings: Value,
    /// The one play of the playbook.
    play: Value,
}

/// How a run has ended.
struct Run {
    said: String,
    succeeded: bool,
    /// By host: how many tasks changed something.
    changed: BTreeMap<String, u32>,
}

impl Lab {
    /// Fresh machines, on which nothing but sshd runs.
    fn new(machines: usize) -> Result<Self> {
        let program = built("tools/ansible/bin/ansible-playbook", "cargo xtask setup ansible")?;
        let network = Network::new(&[&NAMES[..], &["client"]].concat(), 1)?;
        let scratch = Scratch::new()?;
        let make = Command::new("ssh-keygen")
            .args(["-q", "-t", "ed25519", "-N", "", "-f"])
            .arg(scratch.root().join("key"))
            .status()?;
        ensure!(make.success(), "ssh-keygen: {make}");
        let settings = json!({
            "ansible_port": 2222,
            "ansible_user": "root",
            "ansible_python_interpreter": "/usr/bin/python3",
            "ansible_ssh_private_key_file": scratch.root().join("key"),
            "ansible_ssh_common_args": "-F none -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null",
            "xbeat_address": "{{ ansible_host }}",
            // An inventory in INI has it as text.
            "xbeat_witness": "false",
            "xbeat_package": package()?,
            "xbeat_groups": { "web": { "prefer": ["alpha", "beta"], "addresses": [format!("{SERVICE}/24")] } },
        });
        let machines = (0..machines).map(|place| Systemd::boot_with_services_on(network.host(place)?));
        let play = json!({ "hosts": "xbeat", "become": true, "roles": ["xbeat"] });
        let lab =
            Self { machines: machines.collect::<Result<_>>()?, network, scratch, program, settings, play };
        for machine in &lab.machines {
            machine.copy(&lab.scratch.root().join("key.pub"), "/srv/key.pub")?;
            machine.ask(&["sh", "-ec", SSHD])?;
            machine.ask(&["sh", "-ec", FORGET])?;
        }
        Ok(lab)
    }

    /// Puts a key file with these keys into the vault, and has the role take it from there. Returns the file.
    fn keep_in_vault(&mut self, ids: &[u8]) -> Result<String> {
        let key = |id| format!("\n[[key]]\nid = {id}\nsecret = \"{SECRET}{id}AAA\"");
        let keys = format!("sign_with = 1{}", ids.iter().map(key).collect::<String>());
        let root = self.scratch.root();
        fs::write(root.join("keys.toml"), format!("{keys}\n"))?;
        let mut vault = self.command(&self.program.with_file_name("ansible-vault"))?;
        let output = vault.args(["encrypt", "keys.toml"]).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        self.settings["xbeat_keys"] = json!("{{ lookup('file', 'keys.toml') }}");
        Ok(keys)
    }

    /// A program of Ansible on the administrator's machine.
    fn command(&self, program: &Path) -> Result<Command> {
        let root = self.scratch.root();
        fs::write(root.join("password"), "of the vault")?;
        let mut command = self.network.host(NAMES.len())?.command(program);
        command
            .current_dir(root)
            .env("HOME", root)
            .env("ANSIBLE_VAULT_PASSWORD_FILE", root.join("password"))
            .env("ANSIBLE_ROLES_PATH", Path::new(env!("CARGO_MANIFEST_DIR")).join("../ansible/roles"))
            .env("ANSIBLE_PIPELINING", "1");
        Ok(command)
    }

    /// Runs the playbook with the first `nodes` machines in the inventory. `leaving`: one that is to leave.
    fn play(&self, nodes: usize, leaving: Option<&str>, options: &[&str]) -> Result<Run> {
        let root = self.scratch.root();
        let host = |(name, last): (&&str, u8)| {
            let state = if Some(*name) == leaving { "absent" } else { "present" };
            ((*name).to_owned(), json!({ "ansible_host": format!("10.77.0.{last}"), "xbeat_state": state }))
        };
        let hosts: serde_json::Map<String, Value> = NAMES.iter().take(nodes).zip(1..).map(host).collect();
        let inventory = json!({ "xbeat": { "hosts": hosts, "vars": self.settings } });
        fs::write(root.join("inventory.json"), inventory.to_string())?;
        fs::write(root.join("site.yml"), json!([self.play]).to_string())?;
        let output =
            self.command(&self.program)?.args(["-i", "inventory.json", "site.yml"]).args(options).output()?;
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        println!("{said}");
        ensure!(!said.contains(SECRET), "Ansible has printed a secret");
        let recap = said.lines().filter_map(|line| {
            let (host, counts) = line.split_once(" : ok=")?;
            let changed = counts.split_once("changed=")?.1.split_whitespace().next()?;
            Some((host.trim().to_owned(), changed.parse().ok()?))
        });
        Ok(Run { changed: recap.collect(), succeeded: output.status.success(), said })
    }

    fn succeed(&self, nodes: usize, leaving: Option<&str>) -> Result<Run> {
        let run = self.play(nodes, leaving, &["--diff", "--verbose"])?;
        ensure!(run.succeeded && run.changed.len() == nodes, "the playbook has failed: {}", run.said);
        Ok(run)
    }

    fn machine(&self, name: &str) -> Result<&Systemd> {
        let place = NAMES.iter().position(|known| *known == name);
        place.and_then(|place| self.machines.get(place)).context("no such machine")
    }

    fn status(&self, name: &str) -> Result<Value> {
        Ok(serde_json::from_str(&self.machine(name)?.ask(&["xbeat", "status", "--json"])?)?)
    }

    /// Runs the service on the nodes that may serve, and a client that gets answers.
    fn serve(&self) -> Result<(Vec<Echo>, Client)> {
        let address = SERVICE.parse()?;
        let echoes = [0, 1].map(|node: u8| Echo::start(self.network.host(node.into())?, node, address));
        let client = Client::start(self.network.host(NAMES.len())?, address, NOW_AND_THEN)?;
        clock::wait_for("an answer", TIMEOUT, || Ok(client.newest_answer(TIMEOUT)))?;
        Ok((echoes.into_iter().collect::<Result<_>>()?, client))
    }
}

#[test]
fn a_playbook_that_installs_adds_a_node_and_upgrades_loses_nothing() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut lab = Lab::new(4)?;
    lab.succeed(3, None)?;
    wait_for_group(lab.machine("alpha")?, "alpha to serve", |group| {
        group["progress"] == "serving" && group["ready"] == json!(["beta"])
    })?;
    let (_echoes, client) = lab.serve()?;
    let began = clock::now_ns();

    let again = lab.succeed(3, None)?;
    ensure!(again.changed.values().all(|changed| *changed == 0), "the second run has changed something");

    lab.succeed(4, None)?;
    clock::wait_for("delta to vote", TIMEOUT, || {
        let voters = lab.status("alpha")?["voters"]["names"].take();
        Ok((voters.as_array().is_some_and(|names| names.len() == 4)).then_some(()))
    })?;

    let root = lab.scratch.root().to_owned();
    let next = Command::new("sh").args(["-ec", NEXT]).arg(package()?).current_dir(&root).status()?;
    ensure!(next.success(), "no next package: {next}");
    lab.settings["xbeat_package"] = json!(root.join("next.deb"));
    let started = |lab: &Lab| -> Result<Vec<Value>> {
        NAMES.iter().map(|name| Ok(lab.status(name)?["process"]["started_ns"].take())).collect()
    };
    let before = started(&lab)?;
    lab.succeed(4, None)?;
    let is_new = |(before, after)| before != after;
    ensure!(before.iter().zip(&started(&lab)?).all(is_new), "an agent has not gone on in the new version");
    client.expect_no_loss(began)
}

#[test]
fn a_playbook_with_a_vault_goes_back_or_moves_a_group_or_removes_a_node() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut lab = Lab::new(4)?;
    let service = json!({ "address": format!("{SERVICE}/24"), "source": true });
    lab.settings["xbeat_groups"]["web"]["addresses"] = json!([service, "10.77.0.101/24"]);
    lab.settings["xbeat_settings"] = json!({ "notice": [{ "url": format!("http://127.0.0.1:9/{SECRET}") }] });
    lab.keep_in_vault(&[1])?;
    lab.play["serial"] = json!(1);
    let run = lab.play(4, None, &[])?;
    ensure!(!run.succeeded && run.said.contains("remove `serial`"), "{}", run.said);
    lab.play = json!({ "hosts": "xbeat", "gather_facts": false, "roles": ["xbeat"] });
    lab.succeed(4, None)?;
    let journal = lab.machine("alpha")?.ask(&["journalctl", "-q"])?;
    ensure!(journal.contains("ansible") && !journal.contains(SECRET), "{journal}");
    let (_echoes, client) = lab.serve()?;
    let began = clock::now_ns();

    // All nodes take it for right, and the first agent that reads it refuses.
    lab.settings["xbeat_timing"] = json!({ "keepalive": "50ms", "deadtime": "500ms", "initdead": "9s" });
    let file = "/etc/xbeat/xbeat.toml";
    let before = lab.machine("alpha")?.ask(&["cat", file])?;
    let run = lab.play(4, None, &[])?;
    ensure!(!run.succeeded && run.said.contains("initdead"), "{}", run.said);
    for name in NAMES {
        ensure!(lab.machine(name)?.ask(&["cat", file])? == before, "{name} has the new file");
        let files = lab.machine(name)?.ask(&["ls", "/etc/xbeat"])?;
        ensure!(!files.contains('~') && !files.contains("new"), "{name} has copies: {files}");
    }

    // alpha serves the address that goes away, so it gives the group to beta for the change. A second key comes, too.
    let keys = lab.keep_in_vault(&[1, 2])?;
    lab.settings["xbeat_timing"]["initdead"] = Value::Null;
    lab.settings["xbeat_groups"]["web"]["addresses"] = json!([service]);
    lab.succeed(4, None)?;
    let group = lab.status("alpha")?["groups"][0].take();
    ensure!(group["owner"] == "alpha" && group["addresses"] == json!([format!("{SERVICE}/24")]), "{group}");
    ensure!(client.answers_since(began).iter().any(|answer| answer.node == 1), "beta has served nothing");
    for name in NAMES {
        ensure!(lab.machine(name)?.ask(&["cat", "/etc/xbeat/keys.toml"])? == keys, "{name} has other keys");
    }

    // The node that leaves is not the last one, and serves.
    lab.succeed(4, Some("alpha"))?;
    clock::wait_for("alpha to have no vote", TIMEOUT, || {
        let status = lab.status("gamma")?;
        let is_alone = status["voters"]["names"] == json!(["beta", "delta", "gamma"]);
        Ok((is_alone && status["groups"][0]["owner"] == "beta").then_some(()))
    })?;
    ensure!(lab.machine("alpha")?.run(&["xbeat", "--version"]).is_ok_and(|it| !it.status.success()));
    let gap = client.longest_gap(began).map(|gap| gap.ms());
    println!("the longest gap of three moves was {gap:?} ms");
    a_limit_keeps_the_list_of_nodes(&mut lab)
}

#[test]
fn the_role_shows_no_secret_trusts_the_web_server_once_and_survives_a_misspelt_variable() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let (mut lab, publisher) = (Lab::new(2)?, Publisher::new()?);
    publisher.run("cp \"$0\" www", &[&package()?])?;
    for machine in &lab.machines {
        publisher.publish(&["old"], machine)?;
        machine.ask(&["bash", "-ec", WEB_SERVER])?;
        let snoop = "rm -rf /etc/apt/sources.list /etc/apt/sources.list.d/*; mkdir -p /etc/xbeat
            systemd-run --unit snooper --uid nobody -p CPUSchedulingPolicy=fifo -p CPUSchedulingPriority=1 /usr/bin/python3 -c \"$0\"";
        machine.ask(&["sh", "-ec", snoop, SNOOPER])?;
    }
    lab.settings["xbeat_package"] = json!("xbeat");
    lab.settings["xbeat_repository"] = json!(URL);
    let check = json!({ "type": "http", "url": format!("http://monitor:{SECRET}@127.0.0.1:8000/") });
    lab.settings["xbeat_groups"]["web"]["check"] = json!([check]);
    lab.keep_in_vault(&[1])?;
    let run = lab.play(2, None, &["--diff", "-vvv"])?;
    ensure!(run.succeeded, "{}", run.said);

    let trusted = "cat /usr/share/keyrings/xbeat.asc /etc/apt/sources.list.d/xbeat.sources";
    let before = lab.machine("alpha")?.ask(&["sh", "-ec", trusted])?;
    publisher.publish(&["new"], lab.machine("alpha")?)?;
    lab.machine("alpha")?.ask(&["sh", "-ec", "echo 'Trusted: yes' >>/srv/www/xbeat.sources"])?;
    lab.keep_in_vault(&[1, 2])?;
    lab.succeed(2, None)?;
    ensure!(
        lab.machine("alpha")?.ask(&["sh", "-ec", trusted])? == before,
        "the web server has changed what apt trusts"
    );
    for machine in &lab.machines {
        let seen = machine.ask(&["journalctl", "-q", "-o", "cat", "-u", "snooper"])?;
        ensure!(
            seen.contains("watching") && !seen.contains(SECRET),
            "a user without rights has read: {seen}"
        );
    }

    let settings = lab.settings.as_object_mut().context("no settings")?;
    let groups = settings.remove("xbeat_groups").context("no groups")?;
    settings.insert("xbeat_group".to_owned(), groups);
    let run = lab.play(2, None, &[])?;
    ensure!(!run.succeeded && run.said.contains("`xbeat_groups` is not set"), "{}", run.said);
    wait_for_group(lab.machine("alpha")?, "the group to be served", |group| group["progress"] == "serving")
        .map(drop)
}

/// delta has lost its files, and `--limit` leaves beta out. alpha has left, so the ids are not the places in the inventory.
fn a_limit_keeps_the_list_of_nodes(lab: &mut Lab) -> Result<()> {
    // The role must ask beta for its address, and its default route has that of the group.
    lab.settings.as_object_mut().context("no settings")?.remove("xbeat_address");
    lab.machine("delta")?.ask(&["sh", "-ec", "systemctl stop xbeat; rm -r /etc/xbeat /var/lib/xbeat"])?;

    let run = lab.play(4, Some("alpha"), &["--limit", "delta"])?;
    ensure!(!run.succeeded && run.said.contains("add one that has it to --limit"), "{}", run.said);

    let run = lab.play(4, Some("alpha"), &["--limit", "gamma,delta"])?;
    ensure!(run.succeeded && run.changed["gamma"] == 0, "{}", run.said);
    for file in ["/etc/xbeat/xbeat.toml", "/etc/xbeat/keys.toml"] {
        let [old, new] = ["beta", "delta"].map(|name| lab.machine(name)?.ask(&["cat", file]));
        ensure!(old? == new?, "delta has another {file}");
    }
    Ok(())
}
