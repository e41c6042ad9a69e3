//! Measures the downtime of a routed virtual IP. Each round injects the fault into one setup after the other,
//! and then all recover together.

use std::time::Duration;

use agent_tests::lab::client::FAST;
use agent_tests::lab::routed::{Fault, Racks, Routing, Software, VIP};
use agent_tests::lab::{Spec, clock};
use anyhow::{Context as _, Result};
use serde_json::Value;

use super::{BGP, DEADTIME_MS, KEEPALIVE_MS, keepalived};
use crate::progress::Progress;
use crate::report::{Report, Summary};
use crate::stalls::Stalls;

/// Time for the last route changes of a recovery to reach all routers.
const SETTLE: Duration = Duration::from_millis(300);
/// Probing time before the fault.
const WARMUP: Duration = Duration::from_millis(100);
/// Probing time after the fault. It is extended until every client gets answers.
const WINDOW: Duration = Duration::from_millis(600);
/// A stall of the machine that may explain a bad run, in milliseconds.
const STALL_MS: f64 = 2.0;

struct Run {
    downtime_ms: f64,
    /// Whether the old holder still served a client at the end.
    is_incomplete: bool,
    has_split_brain: bool,
    is_stalled: bool,
}

struct Setup {
    label: &'static str,
    /// `None` if the nodes run xbeat.
    keepalived: Option<keepalived::Pair>,
    racks: Racks,
    /// The holder at the start of the round.
    holder: usize,
    runs: Vec<Run>,
    spurious: usize,
}

pub(super) fn run(runs: usize, faults: &[Fault]) -> Result<Report> {
    let mut report = Report::new("failover-routed");
    report.note(format!(
        "Two racks and a spine with ECMP; xbeat's witness is in a third rack. The routers have their default hold \
         times and update timers. xbeat, VRRP and BFD send every {KEEPALIVE_MS} ms, and time out after \
         {DEADTIME_MS} ms. A crash of keepalived also kills the node's BIRD; a hang does not stop it."
    ));
    report.note(format!(
        "downtime: the longest time without a response in milliseconds, for the worst of three clients: one in each \
         rack and one behind the spine. They probe once a millisecond. incomplete: runs in which the old holder still \
         served a client {WINDOW:?} after the fault. split brain: runs in which both nodes answered probes sent \
         straight to them. stalled: runs in which the machine itself stalled for {STALL_MS} ms or more. spurious: \
         failovers before the fault."
    ));
    let mut setups = [
        Setup::xbeat("xbeat, BIRD routers", Software::Bird)?,
        Setup::xbeat("xbeat, FRR routers", Software::Frr)?,
        Setup::keepalived()?,
    ];
    let stalls = Stalls::watch()?;
    let mut progress = Progress::new("failover --routed", runs * faults.len());
    for fault in faults {
        for number in 0..runs {
            progress.set_message(format!("{fault:?}: round {} of {runs}", number + 1));
            for_each(&mut setups, Setup::wait_steady)?;
            clock::pause(SETTLE)?;
            // Keeps the faults from locking to one phase of the heartbeats.
            let offset = Duration::from_millis(KEEPALIVE_MS).mul_f64(number as f64 / runs as f64);
            for_each(&mut setups, |setup| setup.measure(*fault, WARMUP + offset, &stalls))?;
            for_each(&mut setups, |setup| setup.recover(*fault))?;
            progress.step();
        }
        add_table(&mut report, *fault, &mut setups);
    }
    Ok(report)
}

fn for_each(setups: &mut [Setup], step: impl Fn(&mut Setup) -> Result<()>) -> Result<()> {
    setups
        .iter_mut()
        .try_for_each(|setup| step(setup).inspect_err(|_| setup.racks.print_logs()).context(setup.label))
}

impl Setup {
    fn xbeat(label: &'static str, software: Software) -> Result<Self> {
        let mut setup = Self::new(label, Routing { software, bgp: BGP, ..Routing::default() })?;
        (0..setup.racks.cluster.spec().nodes).try_for_each(|node| setup.racks.cluster.start_agent(node))?;
        Ok(setup)
    }

    fn keepalived() -> Result<Self> {
        let mut setup = Self::new("keepalived + BIRD + BFD, BIRD routers", keepalived::routing())?;
        setup.keepalived = Some(keepalived::Pair::start(&setup.racks)?);
        Ok(setup)
    }

    fn new(label: &'static str, routing: Routing) -> Result<Self> {
        let spec = Spec {
            keepalive: Duration::from_millis(KEEPALIVE_MS),
            deadtime: Duration::from_millis(DEADTIME_MS),
            addresses: vec![VIP],
            probe_interval: FAST,
            ..Spec::with_witness()
        };
        let racks = Racks::new(spec, routing)?;
        racks.cluster.stop_captures();
        racks.set_paused(true);
        Ok(Self { label, keepalived: None, racks, holder: 0, runs: Vec::new(), spurious: 0 })
    }

    fn wait_steady(&mut self) -> Result<()> {
        self.racks.set_paused(false);
        self.holder = match &self.keepalived {
            Some(pair) => pair.wait_steady(&self.racks)?,
            None => self.racks.wait_steady()?,
        };
        self.racks.set_paused(true);
        Ok(())
    }

    /// Starts the probes, and returns since when the holder has answered them.
    fn warm_up(&mut self, duration: Duration) -> Result<u64> {
        clock::wait_for("a holder that stays", clock::TIMEOUT, || {
            self.racks.set_paused(false);
            let from_ns = clock::now_ns();
            clock::pause(duration)?;
            if self.racks.is_served_by(self.holder, from_ns) {
                return Ok(Some(from_ns));
            }
            self.spurious += 1;
            self.wait_steady().map(|()| None)
        })
    }

    fn measure(&mut self, fault: Fault, warmup: Duration, stalls: &Stalls) -> Result<()> {
        let from_ns = self.warm_up(warmup)?;
        let survivor = 1 - self.holder;
        match &self.keepalived {
            Some(pair) => pair.inject(&self.racks, fault, self.holder)?,
            None => self.racks.inject(fault, self.holder)?,
        }
        clock::pause(WINDOW)?;
        let mut downtime_ms: f64 = 0.0;
        for client in self.racks.clients() {
            client.wait_answer()?;
            downtime_ms = downtime_ms.max(client.longest_gap(from_ns).context("too few answers")?.ms());
        }
        self.runs.push(Run {
            downtime_ms,
            is_incomplete: !self.racks.is_served_by(survivor, from_ns),
            has_split_brain: self.racks.has_split_brain(self.holder, survivor, from_ns)?,
            is_stalled: stalls.stalled_ms(from_ns, clock::now_ns()) >= STALL_MS,
        });
        self.racks.set_paused(true);
        Ok(())
    }

    fn recover(&mut self, fault: Fault) -> Result<()> {
        match &mut self.keepalived {
            Some(pair) => pair.recover(&self.racks, fault, self.holder),
            None => self.racks.recover(fault, self.holder),
        }
    }
}

/// Moves the runs of one fault into the report.
fn add_table(report: &mut Report, fault: Fault, setups: &mut [Setup]) {
    let title = match fault {
        Fault::Switchover => "Switchover",
        Fault::Kill => "The holder's daemon crashes (kill -9)",
        Fault::Hang => "The holder's daemon hangs (SIGSTOP)",
        Fault::Dead => "The holder's machine dies, and its router keeps the carrier",
    };
    let mut rows = Vec::new();
    for setup in setups {
        let runs = std::mem::take(&mut setup.runs);
        let incomplete = runs.iter().filter(|run| run.is_incomplete).count();
        let split_brains = runs.iter().filter(|run| run.has_split_brain).count();
        let stalled = runs.iter().filter(|run| run.is_stalled).count();
        let mut row: Vec<Value> = vec![setup.label.into(), runs.len().into()];
        row.extend(Summary::from_samples(runs.iter().map(|run| run.downtime_ms)).cells(1));
        row.extend([incomplete, split_brains, stalled, std::mem::take(&mut setup.spurious)].map(Value::from));
        rows.push(row);
        if setup.keepalived.is_none() && split_brains > 0 {
            report
                .failures
                .push(format!("{}: both nodes answered in {split_brains} runs ({title})", setup.label));
        }
    }
    let columns =
        ["software", "runs", "downtime", "p99", "max", "incomplete", "split brain", "stalled", "spurious"];
    report.table(title, &columns, rows);
}
