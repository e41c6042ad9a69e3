//! Runs random commands on five nodes with fencing, one by one and on all at once, in the manner of Pacemaker's CTS.
//! Clients audit each. After up to three, the documented ways back must leave no problem.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::net::IpAddr;
use std::process::{Child, Stdio};
use std::time::Duration;

use agent_api::problem::{Code, Severity};
use agent_api::status::Status;
use agent_tests::lab::client::{Client, SLOW};
use agent_tests::lab::config::NODE_NAMES;
use agent_tests::lab::echo::Echo;
use agent_tests::lab::installation::install;
use agent_tests::lab::machines::Machines;
use agent_tests::lab::observer::Observer;
use agent_tests::lab::shared_directory::{SHARED, SharedDirectory};
use agent_tests::lab::{Nodes as _, Spec, clock};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};
use test_support::rng::Rng;

const NODES: usize = 5;
const DURATION: Duration = Duration::from_secs(15 * 60);
/// Five reboots in turn, or a drill with two power cycles.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);
/// The time from power-on to the start of systemd. A holder that is back within its grace period of 6 s may keep
/// its groups.
const FIRMWARE_TIME: Duration = Duration::from_secs(12);
/// A group moves at most a few times for each node. In a split brain, nearly every probe begins a tenure.
const TENURES_MAX: usize = 3 * NODES;
const VIPS: [[u8; 4]; 2] = [[10, 77, 0, 100], [10, 77, 0, 101]];
const GROUPS: &str = r#"
[[group]]
name = "web"
[[group.resource]]
address = "10.77.0.100/24"
[[group.resource]]
type = "systemd"
unit = "web"
exclusive = false
[[group]]
name = "data"
auto_failback = true
[[group.resource]]
address = "10.77.0.101/24"
[[group.resource]]
type = "systemd"
unit = "writer"
exclusive = true
"#;
/// A fence agent that leaves its orders for the test, and waits until they are carried out.
const DEVICE: &str = r#"#!/bin/sh
while read -r line; do case $line in action=*) action=${line#*=} ;; nodename=*) node=${line#*=} ;; esac; done
case $action in off | on) touch SHARED/$action.$node; while test -e SHARED/$action.$node; do sleep 0.1; done ;; esac
"#;
/// Records that another node runs it too.
const WRITER: &str = "[Service]\nExecStart=sh -c 'flock -n -E 77 SHARED/writer sleep infinity; test $$? != 77 || touch SHARED/overlap'\n";

const DRILL_WEB: &str = "xbeat drill web";
/// Each command, and whether it waits or refuses unless the cluster is healthy.
const COMMANDS: [(&str, bool); 16] = [
    ("systemctl stop xbeat", false),
    ("systemctl start xbeat", false),
    ("systemctl restart xbeat", false),
    ("xbeat restart", false),
    ("xbeat standby --all", false),
    ("xbeat standby web", false),
    ("xbeat standby --all --keep", false),
    ("xbeat standby --off", false),
    ("xbeat switchover --all", false),
    ("xbeat switchover data --to gamma", false),
    ("xbeat takeover --all", false),
    ("xbeat maintenance on", false),
    ("xbeat maintenance off", false),
    ("xbeat reboot", true),
    (DRILL_WEB, true),
    ("xbeat drill data --power", true),
];

struct Site {
    clients: Vec<(Client, Observer)>,
    _echoes: Vec<Echo>,
    machines: Machines,
    shared: SharedDirectory,
    power_cycles: usize,
    /// The machines that have been powered on, and when they boot.
    boots_at_ns: BTreeMap<usize, u64>,
    /// Standard error of the last command.
    errors: String,
}

fn config() -> Result<String> {
    let mut text = "[cluster]\nname = \"five\"\n[timing]\nkeepalive = \"100ms\"\ndeadtime = \"1s\"\ninitdead = \"10s\"\n".to_owned();
    let mut peers = Vec::new();
    for (name, byte) in NODE_NAMES[..NODES].iter().zip(1..) {
        writeln!(
            text,
            "[[node]]\nname = \"{name}\"\n[[fence]]\nnode = \"{name}\"\nagent = \"/usr/local/bin/device\""
        )?;
        peers.push(format!("{name} = \"10.77.0.{byte}\""));
    }
    Ok(format!("{text}[[link]]\ntype = \"ucast\"\npeers = {{ {} }}\n{GROUPS}", peers.join(", ")))
}

impl Site {
    fn start() -> Result<Self> {
        let mut machines = Machines::new(&Spec { nodes: NODES, ..Spec::default() }, &[], None)?;
        let shared = SharedDirectory::new()?;
        machines.share(&shared)?;
        for node in 0..NODES {
            let machine = machines.get(node)?;
            machine.write("/usr/local/bin/device", &DEVICE.replace("SHARED", SHARED))?;
            machine.write("/etc/systemd/system/writer.service", &WRITER.replace("SHARED", SHARED))?;
            machine.write("/etc/systemd/system/web.service", "[Service]\nExecStart=sleep infinity\n")?;
            install(machine, &config()?)?;
            machines.sh(node, "chmod 755 /usr/local/bin/device")?;
        }
        let (mut clients, mut echoes) = (Vec::new(), Vec::new());
        for address in VIPS.map(IpAddr::from) {
            for node in 0..NODES {
                echoes.push(Echo::start(machines.host(node)?, u8::try_from(node)?, address)?);
            }
            let observer = machines.network().observe_every(SLOW / 2, NODES, NODES, address)?;
            clients.push((Client::start(machines.client()?, address, SLOW)?, observer));
        }
        Ok(Self {
            clients,
            _echoes: echoes,
            machines,
            shared,
            power_cycles: 0,
            boots_at_ns: BTreeMap::new(),
            errors: String::new(),
        })
    }

    /// These machines boot only to `basic.target`.
    fn boot(&mut self, node: usize) -> Result<()> {
        self.machines.boot(node)?;
        self.machines.sh(node, "systemctl start --no-block xbeat").map(drop)
    }

    /// Waits for `is_done`, while it plays the fence devices and boots the machines that reboot.
    fn wait(&mut self, what: &str, mut is_done: impl FnMut(&Self) -> Result<bool>) -> Result<()> {
        clock::wait_for(what, COMMAND_TIMEOUT, || {
            for (node, name) in NODE_NAMES[..NODES].iter().enumerate() {
                let [off, on] =
                    ["off", "on"].map(|action| self.shared.path().join(format!("{action}.{name}")));
                let has_power = self.machines.get(node).is_ok();
                if off.exists() {
                    has_power.then(|| self.machines.cut_power(node)).transpose()?;
                    self.boots_at_ns.remove(&node);
                    self.power_cycles += 1;
                    fs::remove_file(off)?;
                } else if on.exists() {
                    if !has_power {
                        self.boots_at_ns.insert(node, clock::now_ns() + clock::ns(FIRMWARE_TIME));
                    }
                    fs::remove_file(on)?;
                } else if self.boots_at_ns.get(&node).is_some_and(|at_ns| *at_ns <= clock::now_ns()) {
                    self.boots_at_ns.remove(&node);
                    self.boot(node)?;
                } else if has_power && !self.machines.is_on(node) {
                    self.boot(node)?;
                }
            }
            Ok(is_done(self)?.then_some(()))
        })
    }

    /// Runs a command on these nodes at once. Returns the number of successes. Any of them may be refused.
    fn run(&mut self, nodes: &[usize], command: &str) -> Result<usize> {
        println!("{nodes:?}: {command}");
        let path = self.shared.path().join("errors");
        let errors = fs::File::create(&path)?;
        let spawn = |node: &usize| {
            let mut shell = self.machines.get(*node).ok()?.command(&["sh", "-c", command]);
            shell.stdin(Stdio::null()).stderr(errors.try_clone().ok()?).spawn().ok()
        };
        let mut children: Vec<Child> = nodes.iter().filter_map(spawn).collect();
        let mut successes = 0;
        let ended = self.wait(command, |_| {
            children.retain_mut(|child| {
                let status = child.try_wait().ok().flatten();
                successes += usize::from(status.is_some_and(|status| status.success()));
                status.is_none()
            });
            Ok(children.is_empty())
        });
        self.errors = fs::read_to_string(path)?;
        print!("{}", self.errors);
        ended.map(|()| successes)
    }

    fn statuses(&self) -> Vec<Status> {
        (0..NODES).filter_map(|node| self.machines.status(node).ok()).collect()
    }

    fn is_served(&self) -> bool {
        self.clients.iter().all(|(client, _)| client.newest_answer(5 * SLOW).is_some())
    }

    /// Checks that one node at a time has served, and that one serves unless the operators have ruled that out.
    fn audit(&mut self, from_ns: u64) -> Result<()> {
        self.wait("clients to be served", |site| {
            let statuses = site.statuses();
            Ok(site.is_served()
                || statuses.len() <= NODES / 2
                || statuses.iter().any(|status| status.maintenance))
        })?;
        for (_, observer) in &self.clients {
            let tenures = observer.tenures(from_ns);
            ensure!(tenures.len() <= TENURES_MAX, "two nodes have served: {tenures:?}");
            observer.drain();
        }
        ensure!(!self.shared.path().join("overlap").exists(), "two nodes have run the exclusive service");
        Ok(())
    }

    /// Ends every state that a command can leave.
    fn go_back(&mut self) -> Result<()> {
        let from_ns = clock::now_ns();
        let all = Vec::from_iter(0..NODES);
        self.wait("all machines", |site| Ok((0..NODES).all(|node| site.machines.is_on(node))))?;
        self.run(&all, "systemctl start xbeat")?;
        self.wait("all agents", |site| {
            Ok(site.statuses().iter().filter(|status| status.quorum).count() == NODES)
        })?;
        if self.statuses().iter().any(|status| status.maintenance) {
            self.run(&[0], "xbeat maintenance off")?;
        }
        // A node that is being fenced meanwhile misses the command.
        self.wait("no standby", |site| {
            Ok(all.iter().all(|node| site.machines.sh(*node, "xbeat standby --off").is_ok()))
        })?;
        self.wait("no problem", |site| {
            let statuses = site.statuses();
            let mut problems = statuses.iter().flat_map(|status| &status.problem_details);
            let is_well = problems
                .all(|problem| problem.severity() == Severity::Info || problem.is(Code::NodeOftenLate));
            Ok(is_well && statuses.len() == NODES && site.is_served())
        })?;
        self.audit(from_ns)
    }

    fn holder(&self, group: &str) -> Option<usize> {
        let holder = self.statuses().iter().find_map(|status| status.find_group(group)?.holder.clone())?;
        NODE_NAMES.iter().position(|name| *name == holder)
    }

    fn is_data_pinned_on_preferred_node(&self) -> bool {
        let statuses = self.statuses();
        let mut groups = statuses.iter().filter_map(|status| status.find_group("data"));
        groups.any(|group| group.is_pinned && group.holder.as_deref() == Some(NODE_NAMES[0]))
    }

    /// Runs a drill without `--power`. It is refused unless `web` is alone on its node, which chance rarely brings
    /// about.
    fn drill_web_alone(&mut self) -> Result<usize> {
        let node = (self.holder("data").context("data has no holder")? + 1) % NODES;
        let from_ns = clock::now_ns();
        self.run(&[node], "xbeat takeover web")?;
        self.go_back()?;
        let successes = self.run(&[node], DRILL_WEB)?;
        ensure!(successes == 1, "the drill of web has failed");
        self.audit(from_ns)?;
        self.go_back()?;
        Ok(successes)
    }

    /// Runs rounds of commands until `is_done`, which gets the number of commands, and whether each has succeeded.
    fn operate(&mut self, rng: &mut Rng, is_done: impl Fn(usize, bool) -> bool) -> Result<()> {
        self.go_back()?;
        let mut successes = BTreeMap::from(COMMANDS.map(|(command, _)| (command, 0)));
        successes.insert(DRILL_WEB, self.drill_web_alone()?);
        let mut count = 0;
        while !is_done(count, successes.values().all(|count| *count > 0)) {
            for position in 0..=rng.below(3) {
                let (command, needs_health) = rng.pick(&COMMANDS);
                let any = rng.below(NODES as u64) as usize;
                let nodes = match rng.below(4) {
                    _ if needs_health && position > 0 => continue,
                    0 => Vec::from_iter(0..NODES),
                    1 => vec![self.holder("web").unwrap_or(any)],
                    _ => vec![any],
                };
                let from_ns = clock::now_ns();
                let was_pinned = self.is_data_pinned_on_preferred_node();
                let successful = self.run(&nodes, command)?;
                // A drill with `--power` cannot restore the pin after `auto_failback`, and reports that.
                ensure!(
                    successful > 0
                        || !command.ends_with("--power")
                        || nodes == Vec::from_iter(self.holder("data"))
                        || (was_pinned && self.errors.contains("not all are pinned as before")),
                    "the drill has failed"
                );
                successes.entry(command).and_modify(|count| *count += successful);
                count += 1;
                self.audit(from_ns).context(command)?;
            }
            self.go_back()?;
        }
        println!("{count} commands, {} power cycles; successes: {successes:?}", self.power_cycles);
        Ok(())
    }
}

fn run(seed: u64, is_done: impl Fn(usize, bool) -> bool) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let mut site = Site::start()?;
    site.operate(&mut Rng::new(seed), is_done).inspect_err(|_| {
        site.statuses().iter().for_each(|status| println!("{}: {:?}", status.node, status.problems));
        site.machines.print_logs(60);
    })
}

#[test]
fn no_command_leaves_a_state_that_no_command_ends() -> Result<()> {
    let seed = std::env::var("XBEAT_TEST_SEED").map_or(Ok(0), |text| text.parse())?;
    let end_ns = clock::now_ns() + clock::ns(DURATION);
    run(seed, |_, has_each_succeeded| has_each_succeeded && clock::now_ns() >= end_ns)
}

mod sample {
    #[test]
    fn ten_commands_leave_no_state_that_no_command_ends() -> anyhow::Result<()> {
        super::run(1, |count, _| count >= 10)
    }
}
