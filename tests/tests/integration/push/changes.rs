//! Makes changes of every kind with `xbeat push`, and compares what clients get with what its plan has said.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;

use agent_api::problem::{Code, Severity};
use agent_tests::lab::Nodes as _;
use agent_tests::lab::client::SLOW;
use agent_tests::lab::observer::Observer;

use super::*;

/// The last bytes of the virtual IPs.
const VIPS: Range<u8> = 100..106;
/// Those that begin with `x` are exclusive.
const UNITS: [&str; 5] = ["a", "b", "c", "x", "x2"];
const ALPHA_FIRST: &[&str] = &["alpha", "beta"];
const BETA_FIRST: &[&str] = &["beta", "alpha"];
/// An ssh that kills the push, once it has forwarded `xbeat config apply` to the node `$1`.
const KILLING_SSH: &str = r#"victim=$1; shift
test "$1" = "$victim" || exec ssh "$@"
while IFS= read -r line; do
    printf '%s\n' "$line"
    case $line in *"config apply"*) kill -9 $PPID ;; esac
done | ssh "$@"
"#;

#[derive(Clone, Debug, Default)]
struct Group {
    prefer: &'static [&'static str],
    /// By the last byte: the prefix length.
    vips: BTreeMap<u8, u8>,
    units: Vec<&'static str>,
    /// Further lines of its table.
    keys: &'static str,
    /// The name of a process that is checked.
    check: Option<&'static str>,
}

#[derive(Clone, Debug)]
struct File {
    deadtime: &'static str,
    groups: BTreeMap<&'static str, Group>,
}

impl File {
    fn group(&mut self, name: &'static str) -> &mut Group {
        self.groups.entry(name).or_default()
    }

    fn add(&mut self, name: &'static str, prefer: &'static [&'static str], vip: u8, units: &[&'static str]) {
        *self.group(name) =
            Group { prefer, vips: [(vip, 24)].into(), units: units.into(), ..Group::default() };
    }

    fn remove(&mut self, name: &str) {
        self.groups.remove(name);
    }

    fn rename(&mut self, from: &str, to: &'static str) {
        *self.group(to) = self.groups.remove(from).unwrap_or_default();
    }

    fn set_vips(&mut self, name: &'static str, vips: &[u8]) {
        self.group(name).vips = vips.iter().map(|vip| (*vip, 24)).collect();
    }

    fn set_units(&mut self, name: &'static str, units: &[&'static str]) {
        self.group(name).units = units.into();
    }

    fn group_of(&self, has: impl Fn(&Group) -> bool) -> Option<&'static str> {
        self.groups.iter().find(|(_, group)| has(group)).map(|(name, _)| *name)
    }

    fn text(&self) -> Result<String> {
        let (head, _) = CONFIG.split_once("[[group]]").context("no group")?;
        let timing = format!("deadtime = \"{}\"", self.deadtime);
        let mut text =
            head.replace("deadtime = \"1s\"\ninitdead = \"6s\"", &timing).replace("witness = true\n", "");
        for (name, Group { prefer, vips, units, keys, check }) in &self.groups {
            writeln!(text, "[[group]]\nname = \"{name}\"\nprefer = {prefer:?}\n{keys}")?;
            for (vip, prefix) in vips {
                writeln!(text, "[[group.resource]]\naddress = \"10.77.0.{vip}/{prefix}\"")?;
            }
            for unit in units {
                let is_exclusive = unit.starts_with('x');
                writeln!(
                    text,
                    "[[group.resource]]\ntype = \"systemd\"\nunit = \"{unit}\"\nexclusive = {is_exclusive}"
                )?;
            }
            if let Some(process) = check {
                writeln!(
                    text,
                    "[[group.check]]\ntype = \"process\"\nname = \"{process}\"\nscope = \"every-node\""
                )?;
            }
        }
        Ok(text)
    }
}

#[derive(Clone, Copy, Debug)]
enum Trouble {
    None,
    /// The push is killed while this node reloads, and then repeated.
    KilledAt(&'static str),
    /// This node has no power during the push.
    Down(usize),
}

type Change = (&'static str, Trouble, fn(&mut File));

/// The state of the cluster before a push.
struct Before {
    at_ns: u64,
    file: File,
    /// By unit and node: the process.
    processes: BTreeMap<(&'static str, usize), String>,
}

struct Site {
    /// By virtual IP. They are dropped before the machines.
    clients: BTreeMap<u8, (Client, Observer)>,
    _echoes: Vec<Echo>,
    machines: Machines,
    file: File,
}

fn vip(byte: u8) -> IpAddr {
    [10, 77, 0, byte].into()
}

fn index(node: &Value) -> Result<usize> {
    NAMES.iter().position(|name| node == name).with_context(|| format!("{node} is no node"))
}

/// Returns the kinds of effect on the group as a whole, and on `subject`.
fn effects<'a>(group: &'a Value, subject: &str) -> BTreeSet<&'a str> {
    let all = group["effects"].as_array().into_iter().flatten();
    let applies = |effect: &&Value| {
        let named = effect["address"].as_str().or(effect["service"].as_str());
        named.is_none_or(|named| named.trim_end_matches(".service") == subject)
    };
    all.filter(applies).filter_map(|effect| effect["effect"].as_str()).collect()
}

fn planned<'a>(plan: &'a Value, key: &str, name: &str) -> Result<&'a Value> {
    let mut groups = plan["groups"].as_array().into_iter().flatten();
    groups.find(|group| group[key] == name).with_context(|| format!("the plan lacks {name}"))
}

impl Site {
    /// Starts `web` on alpha, and `mail` on beta.
    fn start() -> Result<Self> {
        let mut file = File { deadtime: "1s", groups: BTreeMap::new() };
        file.add("web", ALPHA_FIRST, 100, &["a"]);
        file.add("mail", BETA_FIRST, 101, &[]);
        let machines = boot_with(&file.text()?, |machine| {
            let unit = "[Service]\nExecStart=sleep infinity\n";
            UNITS
                .iter()
                .try_for_each(|name| machine.write(&format!("/etc/systemd/system/{name}.service"), unit))
        })?;
        machines.get(0)?.write("/srv/ssh", KILLING_SSH)?;
        for (node, group) in [(0, "web"), (1, "mail")] {
            clock::wait_until("a takeover", || {
                Ok(machines.sh(node, &format!("xbeat takeover {group}")).is_ok())
            })?;
        }
        let (mut clients, mut echoes) = (BTreeMap::new(), Vec::new());
        for byte in VIPS {
            for node in 0..3 {
                echoes.push(Echo::start(machines.host(node.into())?, node, vip(byte))?);
            }
            let observer = machines.network().observe_every(SLOW, NAMES.len(), 3, vip(byte))?;
            clients.insert(byte, (Client::start(machines.client()?, vip(byte), SLOW)?, observer));
        }
        let site = Self { clients, _echoes: echoes, machines, file };
        site.settle()?;
        Ok(site)
    }

    /// Waits until all nodes have the file and no problem, and exactly its addresses are served.
    fn settle(&self) -> Result<()> {
        let text = self.file.text()?;
        // No node has a fence device.
        let has_exclusive = text.contains("exclusive = true");
        for (node, machine) in self.machines.running().enumerate() {
            ensure!(machine.exec(&["cat", FILE])? == text.trim(), "{} has another file", NAMES[node]);
            self.machines.wait_status(node, "no problem", |status| {
                let mut problems = status.problem_details.iter();
                problems
                    .all(|problem| {
                        problem.severity() == Severity::Info
                            || problem.is(Code::NodeOftenLate)
                            || has_exclusive && problem.is(Code::NoRedundancy)
                    })
                    .then_some(())
            })?;
        }
        self.expect_served()
    }

    fn expect_served(&self) -> Result<()> {
        for (byte, (client, _)) in &self.clients {
            if self.file.group_of(|group| group.vips.contains_key(byte)).is_some() {
                client.wait_answer().with_context(|| format!("{byte} is not served"))?;
            } else {
                ensure!(client.newest_answer(Duration::from_millis(500)).is_none(), "{byte} is still served");
            }
        }
        Ok(())
    }

    fn snapshot(&self) -> Result<Before> {
        let mut processes = BTreeMap::new();
        for node in (0..3).filter(|node| self.machines.is_on(*node)) {
            let pids =
                self.machines.sh(node, &format!("systemctl show --value -p MainPID {}", UNITS.join(" ")))?;
            let running = UNITS.into_iter().zip(pids.split_whitespace()).filter(|(_, pid)| *pid != "0");
            processes.extend(running.map(|(unit, pid)| ((unit, node), pid.to_owned())));
        }
        Ok(Before { at_ns: clock::now_ns(), file: self.file.clone(), processes })
    }

    fn plan(&self, options: &[&str]) -> Result<Value> {
        let command = [&["env", "HOME=/root", "xbeat", "push", "--dry-run", "--json"], options].concat();
        let plan = self.machines.get(0)?.exec(&command)?;
        println!("{plan}");
        Ok(serde_json::from_str(&plan)?)
    }

    fn push(&self, options: &[&str]) -> Result<String> {
        let (is_done, printed) = push(self.machines.get(0)?, options)?;
        ensure!(is_done, "{printed}");
        Ok(printed)
    }

    /// Writes the edited file on alpha, and checks that the push is refused before it touches a node.
    fn expect_refusal(&self, edit: fn(&mut File), options: &[&str], words: &str) -> Result<()> {
        let mut file = self.file.clone();
        edit(&mut file);
        self.machines.get(0)?.write(FILE, &file.text()?)?;
        let before = started(&self.machines)?;
        let (is_done, printed) = push(self.machines.get(0)?, options)?;
        ensure!(!is_done && printed.contains(words) && printed.contains("nothing was changed"), "{printed}");
        ensure!(started(&self.machines)? == before, "an agent has reloaded");
        Ok(())
    }

    fn change(&mut self, (_, trouble, edit): Change) -> Result<()> {
        let mut options = Vec::new();
        if let Trouble::Down(node) = trouble {
            self.machines.cut_power(node)?;
            self.machines
                .wait_status(0, "its death", |status| (!status.is_node_up(NAMES[node])).then_some(()))?;
            self.expect_served()?;
            options.extend(["--without", NAMES[node]]);
        }
        let mut before = self.snapshot()?;
        edit(&mut self.file);
        self.machines.get(0)?.write(FILE, &self.file.text()?)?;
        let plan = self.plan(&options)?;
        if plan["needs_move"] == true {
            self.expect_refusal(|_| (), &options, "add --move")?;
            options.push("--move");
        }
        if let Trouble::KilledAt(node) = trouble {
            self.interrupt(node, &options, &before.file)?;
            self.judge_clients(&before, &plan, 3)?;
            self.machines.get(0)?.write(FILE, &self.file.text()?)?;
            ensure!(self.plan(&[])?["groups"] == plan["groups"], "the rollback has moved a group");
            before = Before { file: before.file, ..self.snapshot()? };
        }
        let printed = self.push(&options)?;
        self.expect_served()?;
        self.judge_clients(&before, &plan, 2)?;
        self.judge_holders(&before, &plan, &printed)?;
        self.judge_units(&before, &plan)?;
        if let Trouble::Down(node) = trouble {
            self.bring_back(node)?;
        }
        self.settle()
    }

    fn interrupt(&self, node: &str, options: &[&str], old: &File) -> Result<()> {
        let ssh = format!("sh /srv/ssh {node}");
        ensure!(!push(self.machines.get(0)?, &[options, &["--ssh", &ssh]].concat())?.0, "it was not killed");
        self.machines
            .running()
            .try_for_each(|machine| machine.exec(&["flock", "/etc/xbeat/.push.lock", "true"]).map(drop))?;
        self.machines.get(0)?.write(FILE, &old.text()?)?;
        for (byte, (client, _)) in &self.clients {
            old.group_of(|group| group.vips.contains_key(byte)).map(|_| client.wait_answer()).transpose()?;
        }
        clock::wait_until("all nodes to have the old file", || Ok(self.plan(&[])?["changed"] == false))
    }

    /// Boots a node with its old file, and pushes again.
    fn bring_back(&mut self, node: usize) -> Result<()> {
        let at_ns = clock::now_ns();
        self.machines.boot(node)?;
        self.machines.sh(node, &format!("{SSHD}\nsystemctl start xbeat"))?;
        self.machines.wait_status(node, "a quorum", |status| status.quorum.then_some(()))?;
        self.push(&["--move"])?;
        let mut served = self.file.groups.values().flat_map(|group| group.vips.keys());
        served.try_for_each(|byte| {
            self.clients[byte].0.expect_no_loss(at_ns).with_context(|| format!("{byte}"))
        })
    }

    /// Checks that clients have noticed only what the plan has said. `tenures` is the limit for an address that moves.
    fn judge_clients(&self, before: &Before, plan: &Value, tenures: usize) -> Result<()> {
        for (byte, (client, observer)) in &self.clients {
            let found =
                Vec::from_iter(observer.tenures(before.at_ns).iter().map(|tenure| NAMES[tenure.node]));
            let Some(name) = before.file.group_of(|group| group.vips.contains_key(byte)) else {
                ensure!(found.len() < 2, "{found:?} have served the new address {byte}");
                continue;
            };
            let group = planned(plan, "old_name", name)?;
            let mut effects = effects(group, &vip(*byte).to_string());
            let may_move = effects.contains("switchover") || effects.contains("address_moved");
            ensure!(found.len() <= if may_move { tenures } else { 1 }, "{found:?} have served {byte}");
            let all = group["effects"].as_array().into_iter().flatten();
            effects.extend(
                all.filter_map(|effect| effect["effect"].as_str())
                    .filter(|kind| ["restart", "service_started", "service_stopped"].contains(kind)),
            );
            if effects.is_empty() {
                client.expect_no_loss(before.at_ns).with_context(|| format!("{byte} of {name}"))?;
            } else if let Some(gap) = client.longest_gap(before.at_ns) {
                println!("{byte}: {effects:?} cost {:.0} ms", gap.ms());
            }
        }
        Ok(())
    }

    /// Checks that each group is where the plan and the summary say.
    fn judge_holders(&self, before: &Before, plan: &Value, printed: &str) -> Result<()> {
        for (name, group) in &self.file.groups {
            let planned = planned(plan, "new_name", name)?;
            let byte = group.vips.keys().next().context("no address")?;
            let holder = NAMES[usize::from(self.clients[byte].0.wait_answer()?.node)];
            let first = &planned["effects"][0];
            let is_right = match first["effect"].as_str() {
                Some("starts") => first["node"] == holder,
                Some("switchover") => {
                    planned["holder"] != holder && (first["to"].is_null() || first["to"] == holder)
                }
                _ => planned["holder"] == holder,
            };
            ensure!(is_right, "{name} is on {holder}");
            let (_, summary) = printed.split_once("What happened:").context("no summary")?;
            let line =
                summary.lines().find(|line| line.contains(&format!("{}/", vip(*byte)))).context("no line")?;
            let is_named = ["on", "to"].iter().any(|word| line.contains(&format!(" {word} {holder},")));
            ensure!(
                is_named
                    && line.contains("stayed")
                        == (before.file.groups.contains_key(name) && planned["holder"] == holder),
                "{line}"
            );
        }
        Ok(())
    }

    /// Checks each unit against the plan, and stops those that are left unmanaged.
    fn judge_units(&self, before: &Before, plan: &Value) -> Result<()> {
        let now = self.snapshot()?.processes;
        for unit in UNITS {
            let mut expected = BTreeSet::new();
            if let Some(name) = self.file.group_of(|group| group.units.contains(&unit)) {
                let status = self.machines.status(0)?;
                expected
                    .insert(index(&status.find_group(name).and_then(|group| group.holder.clone()).into())?);
            }
            if let Some(name) = before.file.group_of(|group| group.units.contains(&unit)) {
                let group = planned(plan, "old_name", name)?;
                let (effects, holder) = (effects(group, unit), index(&group["holder"])?);
                let is_same = before.processes.get(&(unit, holder)) == now.get(&(unit, holder));
                if effects.contains("service_unmanaged") {
                    expected.insert(holder);
                    self.machines.sh(holder, &format!("systemctl stop {unit}"))?;
                }
                ensure!(
                    is_same || !effects.is_empty() && !effects.contains("service_unmanaged"),
                    "{unit} was restarted"
                );
            }
            let running =
                BTreeSet::from_iter(now.keys().filter(|(name, _)| *name == unit).map(|(_, node)| *node));
            ensure!(running == expected, "{unit} runs on {running:?}, not on {expected:?}");
        }
        Ok(())
    }
}

fn run(changes: &[Change]) -> Result<()> {
    with_site(|site| {
        changes.iter().try_for_each(|change| {
            println!("=== {}, {:?}", change.0, change.1);
            site.change(*change).context(change.0)
        })
    })
}

fn with_site(scenario: impl FnOnce(&mut Site) -> Result<()>) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut site = Site::start()?;
    scenario(&mut site).inspect_err(|_| {
        site.machines.running().for_each(|machine| println!("{:?}", machine.run(&["xbeat", "status"])));
        site.machines.print_logs(60);
    })
}

#[test]
fn addresses() -> Result<()> {
    run(&[
        ("add", Trouble::None, |file| file.set_vips("web", &[100, 102])),
        ("change", Trouble::None, |file| file.set_vips("web", &[100, 103])),
        ("another prefix", Trouble::None, |file| file.group("web").vips.extend([(103, 32)])),
        ("move to another node", Trouble::None, |file| {
            file.set_vips("web", &[100]);
            file.set_vips("mail", &[101, 103]);
        }),
        ("move back", Trouble::None, |file| {
            file.set_vips("web", &[100, 103]);
            file.set_vips("mail", &[101]);
        }),
        ("change the only one", Trouble::None, |file| file.set_vips("mail", &[104])),
        ("remove", Trouble::KilledAt("beta"), |file| file.set_vips("web", &[100])),
        ("add elsewhere", Trouble::KilledAt("beta"), |file| file.set_vips("mail", &[104, 105])),
        ("remove without a node", Trouble::Down(2), |file| file.set_vips("mail", &[104])),
        ("change without the standby", Trouble::Down(1), |file| file.set_vips("web", &[102])),
    ])
}

#[test]
fn services_and_checks() -> Result<()> {
    run(&[
        ("append", Trouble::None, |file| file.set_units("web", &["a", "b"])),
        ("replace the first", Trouble::None, |file| file.set_units("web", &["c", "b"])),
        ("move to another node", Trouble::None, |file| {
            file.set_units("web", &["c"]);
            file.set_units("mail", &["b"]);
        }),
        ("add a check", Trouble::KilledAt("beta"), |file| file.group("mail").check = Some("systemd")),
        ("change a check", Trouble::None, |file| file.group("mail").check = Some("xbeat")),
        ("move a check", Trouble::Down(2), |file| file.group("web").check = file.group("mail").check.take()),
        ("remove a service and a check", Trouble::None, |file| {
            file.set_units("mail", &[]);
            file.group("web").check = None;
        }),
        ("add exclusive ones", Trouble::None, |file| file.set_units("mail", &["x", "x2"])),
        ("remove one of them", Trouble::None, |file| file.set_units("mail", &["x"])),
        ("remove the other", Trouble::None, |file| file.set_units("mail", &[])),
    ])
}

#[test]
fn groups() -> Result<()> {
    run(&[
        ("add one for each node", Trouble::None, |file| {
            // After an interruption, three unoptimized agents restart at once, on the cores of one machine.
            file.deadtime = "3s";
            file.add("one", &["alpha", "beta", "gamma"], 102, &[]);
            file.add("two", &["beta", "gamma", "alpha"], 103, &["b"]);
            file.add("three", &["gamma", "alpha", "beta"], 104, &[]);
        }),
        ("rename here", Trouble::None, |file| file.rename("web", "www")),
        ("rename elsewhere", Trouble::KilledAt("beta"), |file| file.rename("two", "second")),
        ("rename on two nodes", Trouble::None, |file| {
            file.rename("one", "first");
            file.rename("three", "third");
        }),
        ("remove on all nodes", Trouble::None, |file| {
            ["first", "second", "third"].iter().for_each(|name| file.remove(name))
        }),
        ("add an exclusive one", Trouble::KilledAt("beta"), |file| file.add("data", BETA_FIRST, 105, &["x"])),
        ("remove it", Trouble::KilledAt("beta"), |file| file.remove("data")),
        ("add without a node", Trouble::Down(2), |file| file.add("dns", BETA_FIRST, 102, &[])),
        ("remove without a node", Trouble::Down(2), |file| file.remove("dns")),
        ("merge", Trouble::None, |file| {
            file.remove("mail");
            file.set_vips("www", &[100, 101]);
        }),
    ])
}

#[test]
fn placement_and_timing() -> Result<()> {
    run(&[
        ("a longer deadtime", Trouble::KilledAt("beta"), |file| file.deadtime = "3s"),
        ("a shorter one", Trouble::KilledAt("gamma"), |file| file.deadtime = "1s"),
        ("another standby", Trouble::None, |file| file.group("web").prefer = &["alpha", "beta", "gamma"]),
        ("the holder leaves", Trouble::None, |file| file.group("web").prefer = &["gamma", "beta"]),
        ("another order", Trouble::None, |file| file.group("web").prefer = &["beta", "gamma"]),
        ("failback", Trouble::None, |file| file.group("web").keys = "auto_failback = true"),
        ("a probe port", Trouble::None, |file| file.group("mail").keys = "probe_port = 9100"),
        ("no probe port", Trouble::None, |file| file.group("mail").keys = ""),
        ("several at once", Trouble::None, |file| {
            file.deadtime = "2s";
            file.set_vips("mail", &[101, 102]);
            file.add("dns", ALPHA_FIRST, 103, &["c"]);
        }),
        ("split", Trouble::None, |file| {
            file.set_vips("mail", &[101]);
            file.add("smtp", ALPHA_FIRST, 102, &[]);
        }),
    ])
}

#[test]
fn each_refusal_touches_no_node_and_its_advice_works() -> Result<()> {
    with_site(|site| {
        let follow = |site: &mut Site, edit| site.change(("advice", Trouble::None, edit));
        follow(site, |file| file.set_units("mail", &["x"]))?;
        site.expect_refusal(
            |file| file.rename("mail", "smtp"),
            &["--move"],
            "remove it from mail, and then add it to smtp",
        )?;
        follow(site, |file| file.set_units("mail", &[]))?;
        follow(site, |file| {
            file.rename("mail", "smtp");
            file.set_units("smtp", &["x"]);
        })?;

        site.expect_refusal(
            |file| file.group("web").prefer = &["gamma"],
            &["--move"],
            "add the next holder to `prefer`",
        )?;
        follow(site, |file| file.group("web").prefer = &["alpha", "gamma"])?;
        follow(site, |file| file.group("web").prefer = &["gamma", "beta"])?;

        site.expect_refusal(|file| file.deadtime = "3s", &["--without", "beta"], "beta is down or skipped")?;
        // The client's own address.
        site.expect_refusal(
            |file| file.set_vips("web", &[4, 100]),
            &[],
            "another machine on eth0 has 10.77.0.4",
        )?;
        ensure!(site.plan(&["--allow-in-use"])?["changed"] == true, "the override does not work");

        let alpha = site.machines.get(0)?;
        alpha.write(FILE, &(site.file.text()? + "[runtime]\nxdp = \"off\"\n"))?;
        let before = started(&site.machines)?;
        let (is_done, printed) = push(alpha, &[])?;
        ensure!(
            !is_done && printed.contains("stop the agent") && started(&site.machines)? == before,
            "{printed}"
        );
        Ok(())
    })
}

#[test]
fn the_causes_of_a_failed_login_are_named() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let machines = boot()?;
    let alpha = machines.get(0)?;
    for (default, words) in [("requiretty", "!requiretty"), ("noexec", "!noexec")] {
        machines.sh(2, &format!("echo 'Defaults {default}' >/etc/sudoers.d/hardened"))?;
        let (is_done, printed) = push(alpha, &[])?;
        ensure!(!is_done && printed.contains(words) && !printed.contains("--without"), "{printed}");
        machines.sh(2, &format!("echo 'Defaults:admin {words}' >>/etc/sudoers.d/hardened"))?;
        ensure!(push(alpha, &[])?.0, "the advice does not work");
    }
    let script = "useradd -m admin; echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin
        cp -r /root/.ssh ~admin; chown -R admin ~admin/.ssh; rm /root/.ssh/id_*
        runuser -u admin -- sudo /usr/sbin/xbeat push 2>&1 </dev/null || :";
    let printed = machines.sh(0, script)?;
    ensure!(printed.contains("ssh uses the keys of root, not those of admin"), "{printed}");
    let printed = machines.sh(0, "runuser -u admin -- /usr/sbin/xbeat push --user admin")?;
    ensure!(printed.contains("nothing to do"), "{printed}");
    Ok(())
}

mod sample {
    use super::*;

    #[test]
    fn one_change_of_each_kind() -> Result<()> {
        run(&[
            ("move an address", Trouble::None, |file| {
                file.set_vips("web", &[102]);
                file.set_vips("mail", &[100, 101]);
            }),
            ("append a service", Trouble::None, |file| file.set_units("web", &["a", "b"])),
            ("rename a group", Trouble::None, |file| file.rename("mail", "smtp")),
            ("a longer deadtime", Trouble::KilledAt("beta"), |file| file.deadtime = "3s"),
        ])
    }
}
