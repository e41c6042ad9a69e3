//! Tests the Ansible role over ssh against fresh machines with a real systemd, under continuous client
//! requests.

mod lab;
mod manual;

use std::process::Command;

use agent_tests::lab::installation::{package, wait_for_group};
use agent_tests::lab::{TIMEOUT, clock};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use self::lab::{Lab, NAMES, SECRET, SERVICE, key_file};
use crate::push::transitions::expect_one_server;
use crate::repository::{Publisher, URL, WEB_SERVER};

/// Script that builds the next version of a package.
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

#[test]
fn install_scale_out_and_upgrade_lose_no_request() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut lab = Lab::new(4)?;
    lab.succeed(3, None)?;
    wait_for_group(lab.machine("alpha")?, "alpha to serve", |group| {
        group["progress"] == "serving" && group["ready"] == json!(["beta"])
    })?;
    let (_echoes, client) = lab.serve()?;
    let start_ns = clock::now_ns();

    lab.succeed(3, None)?.expect_no_change()?;
    lab.succeed(4, None)?;
    lab.wait_for_voters(4)?;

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
    ensure!(before.iter().zip(&started(&lab)?).all(is_new), "an agent did not resume with the new version");
    client.expect_no_loss(start_ns)
}

#[test]
fn a_playbook_with_a_vault_refuses_or_makes_changes_and_removes_a_node() -> Result<()> {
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
    ensure!(!run.succeeded && run.output.contains("remove `serial`"), "{}", run.output);
    lab.play = json!({ "hosts": "xbeat", "gather_facts": false, "roles": ["xbeat"] });
    lab.succeed(4, None)?;
    let journal = lab.machine("alpha")?.exec(&["journalctl", "-q"])?;
    ensure!(journal.contains("ansible") && !journal.contains(SECRET), "{journal}");
    let (_echoes, client) = lab.serve()?;
    let start_ns = clock::now_ns();

    // `xbeat check` passes on all nodes, but no agent would reload the file.
    lab.settings["xbeat_settings"]["runtime"] = json!({ "xdp": "off" });
    let file = "/etc/xbeat/xbeat.toml";
    let before = lab.machine("alpha")?.exec(&["cat", file])?;
    let run = lab.play(4, None, &[])?;
    ensure!(!run.succeeded && run.output.contains("stop the agent"), "{}", run.output);
    for name in NAMES {
        ensure!(lab.machine(name)?.exec(&["cat", file])? == before, "{name} has the new file");
        let files = lab.machine(name)?.exec(&["ls", "-A", "--ignore=.push.lock", "/etc/xbeat"])?;
        ensure!(files == "at-boot\nkeys.toml\nxbeat.toml", "{name} has leftover files: {files}");
    }

    // A virtual IP is removed, a key is added, and the deadtime exceeds the old `initdead`.
    let keys = lab.keep_in_vault(&[1, 2])?;
    lab.settings["xbeat_settings"]["runtime"] = json!({});
    lab.settings["xbeat_timing"] = json!({ "keepalive": "50ms", "deadtime": "3s" });
    lab.settings["xbeat_groups"]["web"]["addresses"] = json!([service]);
    lab.succeed(4, None)?;
    let group = lab.status("alpha")?["groups"][0].take();
    ensure!(group["owner"] == "alpha" && group["addresses"] == json!([format!("{SERVICE}/24")]), "{group}");
    client.expect_no_loss(start_ns)?;
    for name in NAMES {
        ensure!(lab.machine(name)?.exec(&["cat", "/etc/xbeat/keys.toml"])? == keys, "{name} has other keys");
    }

    lab.play(3, None, &[])?.expect_error("`xbeat_remove_nodes: [delta]`")?;

    // The removed node is the holder, and is not last in the list.
    lab.succeed(4, Some("alpha"))?;
    clock::wait_for("alpha to have no vote", TIMEOUT, || {
        let status = lab.status("gamma")?;
        let is_alone = status["voters"]["names"] == json!(["beta", "delta", "gamma"]);
        Ok((is_alone && status["groups"][0]["owner"] == "beta").then_some(()))
    })?;
    ensure!(lab.machine("alpha")?.run(&["xbeat", "--version"]).is_ok_and(|output| !output.status.success()));
    let gap = client.longest_gap(start_ns).map(|gap| gap.ms());
    println!("the outage of the switchover was {gap:?} ms");
    expect_limit_keeps_node_list(&mut lab)
}

#[test]
fn the_role_hides_secrets_pins_the_repository_key_and_rejects_typos() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let (mut lab, publisher) = (Lab::new(2)?, Publisher::new()?);
    publisher.run("cp \"$0\" www", &[&package()?])?;
    for machine in &lab.machines {
        publisher.publish(&["old"], machine)?;
        machine.exec(&["bash", "-ec", WEB_SERVER])?;
        let snoop = "mkdir -p /etc/xbeat
            systemd-run --unit snooper --uid nobody -p CPUSchedulingPolicy=fifo -p CPUSchedulingPriority=1 /usr/bin/python3 -c \"$0\"";
        machine.exec(&["sh", "-ec", snoop, SNOOPER])?;
    }
    lab.settings["xbeat_package"] = json!("xbeat");
    lab.settings["xbeat_repository"] = json!(URL);
    let check = json!({ "type": "http", "url": format!("http://monitor:{SECRET}@127.0.0.1:8000/") });
    lab.settings["xbeat_groups"]["web"]["check"] = json!([check]);
    lab.keep_in_vault(&[1])?;
    let run = lab.play(2, None, &["--diff", "-vvv"])?;
    ensure!(run.succeeded, "{}", run.output);

    let trusted = "cat /usr/share/keyrings/xbeat.asc /etc/apt/sources.list.d/xbeat.sources";
    let before = lab.machine("alpha")?.exec(&["sh", "-ec", trusted])?;
    publisher.publish(&["new"], lab.machine("alpha")?)?;
    lab.machine("alpha")?.exec(&["sh", "-ec", "echo 'Trusted: yes' >>/srv/www/xbeat.sources"])?;
    lab.keep_in_vault(&[1, 2])?;
    lab.succeed(2, None)?;
    ensure!(
        lab.machine("alpha")?.exec(&["sh", "-ec", trusted])? == before,
        "the web server has changed what apt trusts"
    );
    for machine in &lab.machines {
        let seen = machine.exec(&["journalctl", "-q", "-o", "cat", "-u", "snooper"])?;
        ensure!(seen.contains("watching") && !seen.contains(SECRET), "an unprivileged user has read: {seen}");
    }

    lab.settings["xbeat_groups"]["web"]["check"][0]["url"] =
        json!(format!("htp://monitor:{SECRET}@127.0.0.1/"));
    lab.play(2, None, &["--diff", "-vvv"])?.expect_error("is not a URL")?;

    let groups = lab
        .settings
        .as_object_mut()
        .and_then(|settings| settings.remove("xbeat_groups"))
        .context("no groups")?;
    lab.play(2, None, &[])?.expect_error("`xbeat_remove_groups: [web]`")?;
    lab.settings["xbeat_group"] = groups;
    lab.play(2, None, &[])?.expect_error("did you mean `xbeat_groups`?")?;
    wait_for_group(lab.machine("alpha")?, "the group to be served", |group| group["progress"] == "serving")
        .map(drop)
}

#[test]
fn a_service_that_does_not_start_is_rolled_back_on_the_standby_first() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut lab = Lab::new(3)?;
    for machine in &lab.machines {
        machine.write("/etc/systemd/system/broken.service", crate::push::BROKEN_UNIT)?;
    }
    lab.succeed(3, None)?;
    lab.machine("alpha")?.exec(&["xbeat", "takeover", "web"])?;
    lab.wait_for_voters(3)?;
    let (_echoes, client) = lab.serve()?;
    let (before, start_ns) = (lab.files()?, clock::now_ns());
    lab.settings["xbeat_groups"]["web"]["resource"] =
        json!([{ "type": "systemd", "unit": "broken", "exclusive": false }]);
    lab.play(3, None, &[])?.expect_error("apply has failed on alpha")?;
    ensure!(lab.files()? == before, "a node has other files: {:?}", lab.files()?);
    let [alpha, beta] =
        ["alpha", "beta"].map(|name| lab.status(name).map(|status| status["process"]["started_ns"].as_u64()));
    ensure!(beta? < alpha?, "the holder was rolled back first");
    lab.wait_for_voters(3)?;
    println!("the downtime was {:?} ms", client.longest_gap(start_ns).map(|gap| gap.ms()));
    drop(lab.machines.remove(0));
    wait_for_group(&lab.machines[0], "beta to serve", |group| group["state"] == "serving").map(drop)
}

#[test]
fn two_clusters_in_a_play_have_their_own_keys_and_failures() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut lab = Lab::with_ansible("ansible-oldest", 4)?;
    lab.settings["xbeat_is_first"] = json!("{{ inventory_hostname in ['alpha', 'beta'] }}");
    lab.settings["xbeat_nodes"] = json!("{{ ['alpha', 'beta'] if xbeat_is_first else ['gamma', 'delta'] }}");
    lab.settings["xbeat_groups"] =
        json!({ "web": { "addresses": ["10.77.0.{{ 100 if xbeat_is_first else 101 }}/24"] } });
    lab.succeed(4, None)?;
    let keys = lab.machines.iter().map(|machine| machine.exec(&["cat", "/etc/xbeat/keys.toml"]));
    let keys = keys.collect::<Result<Vec<_>>>()?;
    ensure!(keys[0] == keys[1] && keys[2] == keys[3] && keys[0] != keys[2], "the wrong nodes share a key");

    let before = lab.files()?;
    lab.write("host_vars/beta.yml", "xbeat_witnes: true")?;
    lab.settings["xbeat_groups"] = json!({});
    lab.play(4, None, &["-e", "xbeat_remove_groups=web"])?.expect_error("did you mean `xbeat_witness`?")?;
    ensure!(lab.files()?[..2] == before[..2], "the cluster with the typo was changed");
    ensure!(lab.status("gamma")?["groups"] == json!([]), "the other cluster was not changed");
    Ok(())
}

#[test]
fn each_host_gets_its_own_bgp_routers() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut lab = Lab::with_ansible("ansible-oldest", 2)?;
    lab.settings["xbeat_groups"] = json!({ "web": { "addresses": [format!("{SERVICE}/24")] } });
    lab.write("group_vars/all.yml", "xbeat_settings: {bgp: {as: 65100, communities: ['65000:1']}}")?;
    lab.write("host_vars/alpha.yml", "xbeat_bgp_routers: [10.77.0.201]")?;
    lab.write("host_vars/beta.yml", "xbeat_bgp_routers: [{address: 10.77.0.202, port: 1179}]")?;
    lab.succeed(2, None)?;
    for (node, router) in [("alpha", "10.77.0.201"), ("beta", "10.77.0.202:1179")] {
        let status = lab.machine(node)?.status();
        ensure!(status["bgp"][0]["router"] == router, "{node}: {}", status["bgp"]);
    }
    Ok(())
}

#[test]
fn the_oldest_ansible_writes_values_as_given_and_refuses_a_play_that_would_split_the_cluster() -> Result<()> {
    const ARGUMENT: &str = "C:\\new \"line\"\nit's";
    if privileged::skip() {
        return Ok(());
    }
    let mut lab = Lab::with_ansible("ansible-oldest", 2)?;
    let addresses = json!([format!("{SERVICE}/24")]);
    lab.settings["xbeat_groups"] =
        json!({ "web": { "addresses": addresses, "auto_failback": true, "probe_port": 61000 } });
    // YAML parses the key `on` as true, and this ansible-core converts the number to a string.
    let hook = format!("{{on: [group], run: [/bin/echo, {}]}}", json!(ARGUMENT));
    let settings = format!("xbeat_settings: {{hook: [{hook}], runtime: {{priority: '{{{{ 50 + 1 }}}}'}}}}");
    lab.write("group_vars/all.yml", &settings)?;
    lab.succeed(2, None)?;
    let config = lab.machine("alpha")?.exec(&["cat", "/etc/xbeat/xbeat.toml"])?;
    ensure!(config.contains(&format!("run = [\"/bin/echo\", {}]", json!(ARGUMENT))), "{config}");
    ensure!(config.contains("probe_port = 61000\n"), "{config}");

    let before = lab.files()?;
    lab.play(2, None, &["-e", "'{xbeat_nodes: [beta, alpha]}'"])?.expect_no_change()?;

    lab.write(
        "host_vars/beta.yml",
        "xbeat_groups: {web: {addresses: [10.77.0.101/24], auto_failback: true, probe_port: 61000}}",
    )?;
    lab.play(2, None, &[])?.expect_error("The hosts' variables differ in: group web.")?;
    lab.write("host_vars/beta.yml", &format!("xbeat_keys: {}", json!(key_file(&[1]))))?;
    lab.play(2, None, &[])?.expect_error("The hosts' variables differ in: xbeat_keys.")?;
    lab.write("host_vars/beta.yml", "{}")?;

    lab.play["strategy"] = json!("free");
    lab.settings["xbeat_timing"] = json!({ "keepalive": "40ms", "deadtime": "500ms" });
    lab.play(2, None, &[])?.expect_error("not supported in the free strategy")?;
    ensure!(lab.files()? == before, "a node has other files: {:?}", lab.files()?);
    Ok(())
}

const OLD_PROGRAM: &str =
    "#!/bin/sh\ncase \"$*\" in *--version) echo xbeat 0.5.0 ;; *) exec /usr/sbin/xbeat.real \"$@\" ;; esac\n";

#[test]
fn the_role_refuses_a_change_that_would_separate_the_nodes_half_way() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut lab = Lab::with_ansible("ansible-oldest", 2)?;
    lab.keep_in_vault(&[1])?;
    lab.succeed(2, None)?;
    let (_echoes, client) = lab.serve()?;
    let observer = lab.network.observe(NAMES.len(), 2, SERVICE.parse()?)?;
    let start_ns = clock::now_ns();
    let before = lab.files()?;
    lab.settings["xbeat_keys"] = json!(key_file(&[1]).replace("1AAA", "1BBB"));
    let run = lab.play(2, None, &["--diff", "-vvv"])?;
    expect_one_server(&observer, start_ns)?;
    run.expect_error("xbeat rotate-key")?;

    // Only its version tells the role that a program is too old.
    let beta = lab.machine("beta")?;
    beta.exec(&["cp", "/usr/sbin/xbeat", "/usr/sbin/xbeat.real"])?;
    beta.write("/usr/sbin/xbeat.new", OLD_PROGRAM)?;
    beta.exec(&["sh", "-ec", "cd /usr/sbin; chmod +x xbeat.new; mv xbeat.new xbeat"])?;
    lab.play(2, None, &["--check"])?.expect_error("beta has xbeat 0.5.0, and this role works only with")?;
    lab.machine("beta")?.exec(&["mv", "/usr/sbin/xbeat.real", "/usr/sbin/xbeat"])?;
    ensure!(lab.files()? == before, "a node has other files: {:?}", lab.files()?);

    let keys = lab.keep_in_vault(&[1, 2])?;
    lab.succeed(2, None)?;
    ensure!(lab.machine("beta")?.exec(&["cat", "/etc/xbeat/keys.toml"])? == keys, "the key was not added");
    expect_one_server(&observer, start_ns)?;
    client.expect_no_loss(start_ns)
}

/// delta has lost its files, and `--limit` excludes beta. alpha has left, so the node ids differ from the
/// inventory indices.
fn expect_limit_keeps_node_list(lab: &mut Lab) -> Result<()> {
    // The role must take beta's address from the old file.
    lab.settings.as_object_mut().context("no settings")?.remove("xbeat_address");
    lab.machine("delta")?.exec(&["sh", "-ec", "systemctl stop xbeat; rm -r /etc/xbeat /var/lib/xbeat"])?;

    let run = lab.play(4, Some("alpha"), &["--limit", "delta"])?;
    ensure!(!run.succeeded && run.output.contains("add one that has it to --limit"), "{}", run.output);

    let run = lab.play(4, Some("alpha"), &["--limit", "gamma,delta"])?;
    ensure!(run.succeeded && run.changed["gamma"] == 0, "{}", run.output);
    for file in ["/etc/xbeat/xbeat.toml", "/etc/xbeat/keys.toml"] {
        let [old, new] = ["beta", "delta"].map(|name| lab.machine(name)?.exec(&["cat", file]));
        ensure!(old? == new?, "delta has another {file}");
    }
    Ok(())
}
