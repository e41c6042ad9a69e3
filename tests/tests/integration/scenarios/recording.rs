//! Takes one product through a fault and its repair, and records what clients get and what the nodes say.

use std::env;
use std::time::Duration;

use agent_api::problem::Severity;
use agent_api::transitions::GroupTransition;
use agent_tests::lab::clock::{self, ns};
use agent_tests::lab::machines::NODES;
use agent_tests::lab::{Nodes as _, TIMEOUT};
use anyhow::{Context as _, Result};

use super::clients::Clients;
use super::faults::{self, Action, Fault, PROBED};
use super::outages::{self, STEADY, length};
use super::rules::{NodeReport, Phase, Recording, Step};
use super::setups::{Service, Setup};
use super::testbed::{Product, Testbed};

/// How long the service must stay after each step. It exceeds the timers that can move a group or a route:
/// `reachtime` (up to 16 s here), the bid (13 s), a VIP's lifetime (12 s) and the backoff of a failed node (10 s).
const WATCH: Duration = Duration::from_secs(20);
/// Overrides [`WATCH`], in seconds.
const WATCH_VARIABLE: &str = "XBEAT_WATCH_SECONDS";
/// A cell without a fault covers `announce_refresh`, and two rounds of reachability probes.
const IDLE_WATCH: Duration = Duration::from_secs(65);
/// Includes a round of reachability probes, which both raise and clear problems.
const PROBE_ROUND: Duration = Duration::from_secs(40);
/// Suffices to rewind or clone the small database on a busy machine.
const REJOIN: Duration = Duration::from_secs(100);
const BASELINE: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_secs(1);

struct Recorder<'s, 'f> {
    clients: Clients,
    bed: Testbed<'s>,
    fault: &'f Fault,
    watch: Duration,
}

pub(super) fn record(setup: &Setup, fault: &Fault, product: Product) -> Result<Recording> {
    let watch = match env::var(WATCH_VARIABLE) {
        Ok(text) => Duration::from_secs(text.parse().context(WATCH_VARIABLE)?),
        Err(_) => WATCH,
    };
    let bed = Testbed::start(setup, product)?;
    let mut recorder = Recorder { clients: Clients::start(&bed)?, bed, fault, watch };
    recorder.wait_started()?;
    let reported_before = recorder.reported_downtimes()?;
    let mut steps = vec![recorder.baseline()?];
    recorder.bed.holder = recorder.clients.holder().context("no node answers its observer")?;

    let delay = setup.start_time() + setup.balancer_delay();
    if let Some(inject) = fault.inject {
        steps.push(recorder.step(Phase::Fault, inject, (fault.downtime)(setup).map(|time| time + delay))?);
    }
    if let Some(repair) = fault.repair {
        steps.push(recorder.step(
            Phase::Repair,
            repair,
            (setup.fails_back || fault.switches_back).then_some(delay).filter(|_| setup.drain.is_none()),
        )?);
    }
    recorder.finish(steps, &reported_before)
}

/// Starts xbeat, and returns once it serves the clients from alpha.
pub(super) fn start_serving(setup: &Setup) -> Result<(Testbed<'_>, Clients)> {
    let bed = Testbed::start(setup, Product::Xbeat)?;
    let recorder = Recorder { clients: Clients::start(&bed)?, bed, fault: &faults::none(), watch: WATCH };
    recorder.wait_started()?;
    Ok((recorder.bed, recorder.clients))
}

impl Recorder<'_, '_> {
    /// Waits until clients are served, a standby is ready, and the problems of a start are over.
    fn wait_started(&self) -> Result<()> {
        if self.bed.product == Product::Xbeat {
            self.bed
                .machines
                .wait_group(0, "a standby", |group| group.holder.is_some() && !group.ready.is_empty())?;
            // Either server can win the first election, and not every setup is symmetric.
            self.bed.machines.move_all_to(0)?;
            self.wait_for_problems_to_end(&[])?;
        }
        let start = clock::now_ns();
        clock::wait_every(POLL, "the clients to be served", TIMEOUT, || {
            let is_in_place = !self.bed.setup.fails_back || self.clients.holder() == Some(0);
            Ok((is_in_place && self.clients.experience().served_for(&(start..clock::now_ns())) > BASELINE)
                .then_some(()))
        })
    }

    fn baseline(&self) -> Result<Step> {
        let start = clock::now_ns();
        // Nodes report only a VIP that they have reached before.
        let needs_probes = self.fault.detection == PROBED && self.bed.setup.has_second_link;
        clock::pause(match self.fault.inject {
            None => IDLE_WATCH.max(self.watch),
            Some(_) if needs_probes => PROBE_ROUND,
            Some(_) => BASELINE,
        })?;
        self.end_step(Phase::Before, start..start, None)
    }

    /// Acts, and watches until the service has stayed, or should have. An outage that remains is watched until
    /// the nodes must have detected it.
    fn step(&mut self, phase: Phase, action: Action, promise: Option<Duration>) -> Result<Step> {
        let start = clock::now_ns();
        action(&mut self.bed).with_context(|| format!("cannot begin the phase `{phase}`"))?;
        let acted = clock::now_ns();
        loop {
            clock::pause(POLL)?;
            let since = acted..clock::now_ns();
            let experience = self.clients.experience();
            let is_overdue = length(&since) > promise.unwrap_or_default() + self.watch * 3 / 2;
            let awaits_detection = (STEADY..self.fault.detection).contains(&experience.unserved_for);
            if experience.served_for(&since) > self.watch || is_overdue && !awaits_detection {
                return self.end_step(phase, start..acted, promise);
            }
        }
    }

    fn end_step(&self, phase: Phase, action: outages::Period, promise: Option<Duration>) -> Result<Step> {
        let must_be_detected = self.clients.experience().unserved_for >= self.fault.detection;
        let reports = self.reports()?;
        Ok(Step {
            phase,
            period: action.start..clock::now_ns(),
            acted: action.end,
            promise,
            must_be_detected,
            reports,
        })
    }

    fn finish(&self, mut steps: Vec<Step>, reported_before: &[Duration]) -> Result<Recording> {
        if let [before, .., last] = &mut steps[..] {
            let old: Vec<String> = before.reports.iter().flat_map(|report| report.problems.clone()).collect();
            self.wait_for_problems_to_end(&old)?;
            *last = self.end_step(last.phase, last.period.start..last.acted, last.promise)?;
        }
        // The entries' own times depend on the wall clock, which may be stepped.
        let totals = self.reported_downtimes()?.into_iter().zip(reported_before);
        let added = totals.map(|(after, before)| after.saturating_sub(*before));
        let reported_downtime = NODES.into_iter().zip(added).collect();
        clock::pause(POLL)?;
        let drain = self.bed.setup.drain.filter(|_| self.fault.is_planned);
        Ok(Recording {
            steps,
            experience: self.clients.experience(),
            split_brain: self.clients.split_brain(drain),
            has_tie_break: !self.bed.setup.has_witness,
            reported_downtime,
            start_time: self.bed.setup.start_time(),
            balancer_delay: self.bed.setup.balancer_delay(),
        })
    }

    /// Returns the nodes on which `xbeat` can be run.
    fn agents(&self) -> impl Iterator<Item = usize> {
        let nodes = if self.bed.product == Product::Xbeat { self.bed.nodes } else { 0 };
        (0..nodes).filter(|node| self.bed.machines.is_on(*node) && self.bed.hung != Some(*node))
    }

    /// Returns the codes of the problems that keep a node from saying "all is well".
    fn problems(&self, node: usize) -> Vec<String> {
        let Ok(status) = self.bed.machines.status(node) else { return vec!["no status".to_owned()] };
        let causes = status.problem_details.iter().filter(|problem| problem.caused_by.is_none());
        let counted = causes.filter(|problem| problem.severity() != Severity::Info);
        counted.map(|problem| problem.code.to_string()).collect()
    }

    /// Waits for a round of probes at most, or for a replica to rejoin. The rules judge what remains.
    fn wait_for_problems_to_end(&self, ignored: &[String]) -> Result<()> {
        let limit = if self.bed.setup.service == Service::Postgresql { REJOIN } else { PROBE_ROUND };
        let end = clock::now_ns() + ns(limit);
        clock::wait_every(POLL, "the end of the problems", TIMEOUT, || {
            let mut problems = self.agents().flat_map(|node| self.problems(node));
            Ok((problems.all(|code| ignored.contains(&code)) || clock::now_ns() > end).then_some(()))
        })
    }

    fn reports(&self) -> Result<Vec<NodeReport>> {
        let mut reports = Vec::new();
        for node in self.agents() {
            let text = self.bed.machines.sh(node, "xbeat status || true")?;
            eprintln!("{text}\n");
            let headline = text.lines().next().and_then(|line| line.split_once(": ")).unwrap_or_default().1;
            reports.push(NodeReport {
                node: NODES[node],
                headline: headline.to_owned(),
                problems: self.problems(node),
            });
        }
        Ok(reports)
    }

    fn reported_downtimes(&self) -> Result<Vec<Duration>> {
        self.agents().map(|node| self.reported_downtime(node)).collect()
    }

    /// Returns the sum of the downtimes that `xbeat why` lists.
    fn reported_downtime(&self, node: usize) -> Result<Duration> {
        let lines = self.bed.machines.sh(node, &format!("xbeat why {} --json", self.bed.setup.group()))?;
        eprintln!("{}# xbeat why\n{lines}", NODES[node]);
        let transitions: Vec<GroupTransition> =
            lines.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
        Ok(transitions.iter().filter_map(|transition| transition.outage).sum())
    }
}
