//! Takes a setup through a random sequence, and judges each step by what the clients got.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use std::{env, fs};

use agent_tests::lab::machines::{NODES, SERVERS};
use agent_tests::lab::{Port, clock};
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::Signal;
use test_support::{CELL_MARKER, FINDING_MARKER};

use super::clients::Clients;
use super::faults::{break_service, fix_service};
use super::outages::{self, Period, STEADY, length, within};
use super::rules::{RETURN_TIME, Rule, SLACK};
use super::runner::format_marks;
use super::sequences::{self, Defect, Event, FAR_SIDE, Step};
use super::setups::{CONFIG, Setup};
use super::testbed::{Testbed, front_port};
use super::{manual, recording};

const SEED_VARIABLE: &str = "XBEAT_TEST_SEED";
/// The least time for which a step is watched. It exceeds the time in which heartbeats and checks move a group.
const WATCH: Duration = Duration::from_secs(6);
/// The time for which the service must have returned before the next step.
const SETTLED: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(250);
/// What an earlier fault may add to a failover: a probation, or the wait for a switch that restarts.
const DAMPING: Duration = Duration::from_secs(5);
/// The same if the holder waits for a successor that has just started.
const SETTLING: Duration = Duration::from_secs(10);
/// The same if the fault has followed the group.
const OVERLOAD_DAMPING: Duration = Duration::from_secs(30);

struct Run<'s> {
    clients: Clients,
    bed: Testbed<'s>,
    outcomes: Vec<Outcome>,
    /// The nodes that have lost the group to a fault for which they are put on probation.
    failed_holders: BTreeSet<usize>,
    last_start_ns: Option<u64>,
}

struct Outcome {
    step: Step,
    period: Period,
    /// The time from which the promise counts.
    since: u64,
    /// The downtime that the manual allows, or `None` if it promises no service.
    promise: Option<Duration>,
    /// The node that served steadily at the end, unless the step may still have been taking effect.
    server: Option<usize>,
}

pub(super) fn run(name: &str, setup: &Setup) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let seed = env::var(SEED_VARIABLE).map_or(Ok(0), |text| text.parse::<u64>()).context(SEED_VARIABLE)?;
    let replay = format!("{SEED_VARIABLE}={seed} cargo xtask scenarios --setup {name} --fault random");
    println!("{replay}");
    // Each setup gets a sequence of its own.
    let seed = name.bytes().fold(seed, |seed, byte| seed.wrapping_mul(31).wrapping_add(byte.into()));
    let (bed, clients) = recording::start_serving(setup)?;
    let mut run =
        Run { clients, bed, outcomes: Vec::new(), failed_holders: BTreeSet::new(), last_start_ns: None };
    for step in sequences::generate(setup, seed) {
        let event = step.event;
        run.step(step).with_context(|| format!("at `{event}` of {replay}"))?;
    }
    clock::pause(STEADY)?;
    let errors = run.judge();
    for node in (0..run.bed.nodes).filter(|_| !errors.is_empty()) {
        eprintln!("{}", run.bed.machines.sh(node, "xbeat status || true; xbeat why; xbeat events")?);
    }
    ensure!(errors.is_empty(), "{}\n{replay}", errors.join("\n"));
    Ok(())
}

impl Run<'_> {
    fn step(&mut self, step: Step) -> Result<()> {
        let start = clock::now_ns();
        let server = self.outcomes.last().map_or_else(|| self.clients.holder(), |last| last.server);
        let is_probation = matches!(
            step.event,
            Event::Inject(Defect::ServiceDead(_) | Defect::PortDead(_) | Defect::TrunkDead)
        );
        let promise = self.promise(&step, server, start);
        self.failed_holders
            .extend(self.clients.holder().filter(|node| is_probation && !step.after.can_serve(*node)));
        self.act(&step)?;
        let acted = clock::now_ns();
        if step.event.starts_agent() {
            self.last_start_ns = Some(acted);
        }
        let is_undisturbed =
            promise == Some(Duration::ZERO) && !step.event.starts_agent() && !step.event.is_switchover();
        let server = match step.overlap {
            Some(time) => clock::pause(time).map(|()| server.filter(|_| is_undisturbed))?,
            None => self.watch(acted, promise)?,
        };
        let since = if promise == Some(Duration::ZERO) { start } else { acted };
        self.outcomes.push(Outcome { step, period: start..clock::now_ns(), since, promise, server });
        Ok(())
    }

    /// Returns the downtime that the manual allows after a step. `server` has served steadily until now.
    fn promise(&self, step: &Step, server: Option<usize>, now_ns: u64) -> Option<Duration> {
        let is_crash = matches!(step.event, Event::Crash(_));
        if server.is_some_and(|node| step.after.can_serve(node)) && !is_crash {
            return Some(Duration::ZERO);
        }
        let failover = match step.event {
            Event::Inject(defect) if server.is_some() => defect.downtime(),
            Event::Inject(_) | Event::Repair(_) | Event::Crash(_) | Event::Command(..) => RETURN_TIME,
        };
        let has_just_started = step.event.starts_agent()
            || self.last_start_ns.is_some_and(|at| length(&(at..now_ns)) < SETTLING);
        let damping = if self.failed_holders.len() == SERVERS.len() {
            OVERLOAD_DAMPING
        } else if has_just_started {
            SETTLING
        } else {
            DAMPING
        };
        step.after.owes_service().then_some(failover + damping)
    }

    /// Waits until the service has returned, or should have. Returns the node that then serves.
    fn watch(&self, acted: u64, promise: Option<Duration>) -> Result<Option<usize>> {
        let limit = promise.unwrap_or_default() + WATCH;
        clock::pause(WATCH)?;
        loop {
            let since = acted..clock::now_ns();
            if self.clients.experience().served_for(&since) > SETTLED {
                return Ok(self.clients.holder());
            } else if length(&since) > limit {
                return Ok(None);
            }
            clock::pause(POLL)?;
        }
    }

    fn act(&mut self, Step { event, after, .. }: &Step) -> Result<()> {
        let bed = &mut self.bed;
        match *event {
            Event::Inject(Defect::PowerOff(node)) => bed.power_off(node),
            Event::Repair(Defect::PowerOff(node)) => bed.boot(node),
            Event::Inject(Defect::AgentStopped(node)) => bed.sh(node, "systemctl stop xbeat"),
            Event::Repair(Defect::AgentStopped(node)) => bed.sh(node, "systemctl start xbeat"),
            Event::Inject(Defect::AgentHung(node)) => bed.signal(node, Signal::SIGSTOP),
            Event::Repair(Defect::AgentHung(node)) => bed.signal(node, Signal::SIGCONT),
            Event::Inject(Defect::ServiceDead(node)) => break_service(bed, node),
            Event::Repair(Defect::ServiceDead(node)) => fix_service(bed, node),
            Event::Inject(Defect::NoCarrier(node)) => bed.machines.network().cut(front_port(node)),
            Event::Repair(Defect::NoCarrier(node)) => bed.machines.network().heal(front_port(node)),
            Event::Inject(Defect::PortDead(_) | Defect::SecondLinkDead | Defect::TrunkDead)
            | Event::Repair(Defect::PortDead(_) | Defect::SecondLinkDead | Defect::TrunkDead) => {
                bed.cut_off(&Vec::from_iter(after.defects.iter().map(|defect| severed_ports(*defect))))
            }
            Event::Crash(node) => crash(bed, node),
            Event::Command(node, arguments) => {
                if arguments == "reload" {
                    let machine = bed.machines.get(node)?;
                    let config = fs::read_to_string(machine.path(CONFIG))?;
                    machine.write(CONFIG, &manual::change_harmlessly(&config, self.outcomes.len())?)?;
                }
                // The agent may refuse, as when no other node is healthy enough. Clients must not notice either way.
                let output = bed.machines.sh(node, &format!("xbeat {arguments} 2>&1 || echo refused"))?;
                println!("{event}: {output}");
                Ok(())
            }
        }
    }

    /// Prints the steps and the result. Returns the violations that no stall explains.
    fn judge(&self) -> Vec<String> {
        let experience = self.clients.experience();
        let split_brain = outages::repeated(&self.clients.split_brain(None));
        let origin = self.outcomes.first().map_or(0, |first| first.period.start);
        let mut total = Duration::ZERO;
        let mut marks: BTreeMap<char, BTreeSet<u8>> = BTreeMap::new();
        let mut errors = Vec::new();
        for Outcome { step, period, since, promise, server } in &self.outcomes {
            let downtime = experience.downtime(&(*since..period.end));
            let stalled: Duration = within(&experience.stalls, period).sum();
            let allowed =
                promise.map_or_else(|| "any".to_owned(), |time| format!("{:.1} s", time.as_secs_f64()));
            let line = format!(
                "{:5.1} s {}: no service for {:.1} s, {allowed} allowed, then {}",
                length(&(origin..period.start)).as_secs_f64(),
                step.event,
                downtime.as_secs_f64(),
                server.map_or("-", |node| NODES[node])
            );
            println!("{line}");
            total += promise.map_or(Duration::ZERO, |_| downtime);
            let excess = promise.map_or(Duration::ZERO, |promise| downtime.saturating_sub(promise + SLACK));
            let late = (!excess.is_zero()).then_some((Rule::Service, excess > stalled, "too long"));
            let is_split = split_brain.iter().any(|at| period.contains(at));
            let split = is_split.then_some((Rule::SplitBrain, true, "two nodes answer"));
            for (rule, is_certain, symptom) in late.into_iter().chain(split) {
                let finding = format!("{}: {symptom} at {}", rule as u8, line.trim_start());
                println!(
                    "{FINDING_MARKER}{finding} ({})",
                    if is_certain { "NEW" } else { "the machine stalled" }
                );
                marks.entry(if is_certain { 'F' } else { 'S' }).or_default().insert(rule as u8);
                errors.extend(is_certain.then_some(finding));
            }
        }
        println!("{CELL_MARKER}{:.1}{}", total.as_secs_f64(), format_marks(&marks));
        errors
    }
}

/// Returns the ports that a defect separates from the rest of their network.
fn severed_ports(defect: Defect) -> Vec<Port> {
    match defect {
        Defect::PortDead(node) => vec![front_port(node)],
        Defect::SecondLinkDead => vec![Port { host: 0, bridge: 1 }],
        Defect::TrunkDead => FAR_SIDE.map(front_port).to_vec(),
        Defect::PowerOff(_) | Defect::AgentStopped(_) | Defect::AgentHung(_) => Vec::new(),
        Defect::ServiceDead(_) | Defect::NoCarrier(_) => Vec::new(),
    }
}

/// Kills an agent, and waits until systemd has started the next one, which later steps may signal.
fn crash(bed: &Testbed<'_>, node: usize) -> Result<()> {
    let main_pid = || bed.machines.sh(node, "systemctl show --value --property MainPID xbeat");
    let killed = main_pid()?;
    bed.signal(node, Signal::SIGKILL)?;
    clock::wait_until("the next agent", || main_pid().map(|pid| pid != killed && pid != "0"))
}
