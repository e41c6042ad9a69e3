//! Monitors the nodes from outside: records when each reports "all is well" or calls for an operator, and when
//! a promotion or resync begins.

use std::io::{BufRead as _, BufReader};
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use agent_tests::lab::machines::{NODES, SERVERS};
use agent_tests::lab::replicated::{Pair, find_problem, has_no_problems};
use agent_tests::lab::worker::Workers;
use agent_tests::lab::{clock, control};
use anyhow::{Context as _, Result};
use serde_json::Value;

const POLL: Duration = Duration::from_millis(200);
/// Responses further apart than this do not belong to the same healthy interval.
const GAP_MAX: Duration = Duration::from_secs(1);
/// Fragments of the log lines that mark the start of a promotion, a rewind and a clone.
const PROMOTIONS: [&str; 1] = ["they are to run"];
const REWINDS: [&str; 1] = ["is rewinding"];
const CLONES: [&str; 2] = ["is being cloned from", "Master replied to PING"];
/// The problems that announce the loss of a failover slot.
const SLOT_REPORTS: [&str; 2] = ["postgresql_slot_syncing", "postgresql_slot_unready"];
/// The problems that ask an operator to choose between two copies.
pub(super) const OPERATOR_CALLS: [&str; 2] = ["replica_ahead", "data_reverted"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Transition {
    Promotion,
    Rewind,
    /// With the cause, if the log has one.
    Clone(String),
}

#[derive(Default)]
struct Node {
    socket: Option<PathBuf>,
    /// The intervals in which the node reported "all is well".
    healthy: Vec<(u64, u64)>,
    is_healthy: bool,
    /// When the node has last called for an operator, and its message.
    call: Option<(u64, String)>,
    slot_reported_ns: u64,
}

pub(super) struct Monitor {
    nodes: [Arc<Mutex<Node>>; 3],
    /// The PID of each machine's init process at the last attach.
    machines: [Option<i32>; 3],
    logs: Vec<Child>,
    sender: Sender<(usize, Transition)>,
    pub(super) transitions: Receiver<(usize, Transition)>,
    _workers: Workers,
}

impl Monitor {
    pub(super) fn start() -> Result<Self> {
        let nodes: [Arc<Mutex<Node>>; 3] = Default::default();
        let mut workers = Workers::default();
        for node in nodes.clone() {
            // A stopped agent blocks the status request, so each node has its own thread.
            workers.start("status", 1, move |stop| {
                while !stop.is_set() && clock::pause(POLL).is_ok() {
                    poll(&node);
                }
            })?;
        }
        let (sender, transitions) = channel();
        Ok(Self { nodes, machines: [None; 3], logs: Vec::new(), sender, transitions, _workers: workers })
    }

    /// Attaches to the machines that have been booted since the last call.
    pub(super) fn attach(&mut self, pair: &Pair) -> Result<()> {
        self.logs.retain_mut(|log| matches!(log.try_wait(), Ok(None)));
        for node in 0..NODES.len() {
            let Ok(machine) = pair.machines.get(node) else { continue };
            if self.machines[node].replace(machine.init_pid()) == Some(machine.init_pid()) {
                continue;
            }
            lock(&self.nodes[node]).socket = Some(machine.path("/run/xbeat/xbeat.sock"));
            if !SERVERS.contains(&node) {
                continue;
            }
            let follow = "tail -qF -n 0 /var/log/redis/redis-server.log & exec journalctl -qf -n 0 -o cat -u xbeat-executor";
            let mut log = machine
                .command(&["sh", "-c", follow])
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .stderr(Stdio::null())
                .spawn()?;
            let (lines, sender) =
                (BufReader::new(log.stdout.take().context("no pipe")?).lines(), self.sender.clone());
            // The thread ends with the machine.
            thread::spawn(move || {
                lines
                    .map_while(Result::ok)
                    .filter_map(|line| transition(&line))
                    .try_for_each(|found| sender.send((node, found)))
            });
            self.logs.push(log);
        }
        Ok(())
    }

    /// Returns the longest interval within `from_ns..to_ns` in which a node continuously reported "all is
    /// well", and that node.
    pub(super) fn longest_healthy(&self, (from_ns, to_ns): (u64, u64)) -> (Duration, usize) {
        let mut longest = (Duration::ZERO, 0);
        for (index, node) in self.nodes.iter().enumerate() {
            for (healthy_from_ns, healthy_to_ns) in &lock(node).healthy {
                let overlap = to_ns.min(*healthy_to_ns).saturating_sub(from_ns.max(*healthy_from_ns));
                longest = longest.max((Duration::from_nanos(overlap), index));
            }
        }
        longest
    }

    /// Returns a node that has called for an operator since `from_ns`, and its message.
    pub(super) fn call_since(&self, from_ns: u64) -> Option<(usize, String)> {
        self.nodes.iter().enumerate().find_map(|(index, node)| {
            let (at_ns, message) = lock(node).call.clone()?;
            (at_ns >= from_ns).then_some((index, message))
        })
    }

    /// Returns whether a node calls for an operator at present.
    pub(super) fn is_called(&self) -> bool {
        self.call_since(clock::now_ns() - clock::ns(GAP_MAX)).is_some()
    }

    pub(super) fn was_slot_reported_since(&self, from_ns: u64) -> bool {
        self.nodes.iter().any(|node| lock(node).slot_reported_ns >= from_ns)
    }

    pub(super) fn are_all_healthy(&self) -> bool {
        self.nodes.iter().all(|node| lock(node).is_healthy)
    }
}

fn poll(node: &Mutex<Node>) {
    let socket = lock(node).socket.clone();
    let asked_ns = clock::now_ns();
    let status = socket.and_then(|socket| control::status(&socket).ok()).unwrap_or_default();
    let is_healthy = reports_no_present_fault(&status);
    let (mut node, now_ns) = (lock(node), clock::now_ns());
    if let Some(problem) = OPERATOR_CALLS.iter().find_map(|code| find_problem(&status, code)) {
        node.call = Some((asked_ns, problem["message"].to_string()));
    }
    if SLOT_REPORTS.iter().any(|code| find_problem(&status, code).is_some()) {
        node.slot_reported_ns = asked_ns;
    }
    let was_healthy = std::mem::replace(&mut node.is_healthy, is_healthy);
    match node.healthy.last_mut() {
        _ if !is_healthy => {}
        Some((_, to_ns)) if was_healthy && now_ns - *to_ns < clock::ns(GAP_MAX) => *to_ns = now_ns,
        Some(_) | None => node.healthy.push((now_ns, now_ns)),
    }
}

/// The faults of earlier rounds raise `node_often_late` for an hour, which would make every later status true by accident.
fn reports_no_present_fault(status: &Value) -> bool {
    let is_irrelevant =
        |problem: &Value| problem["severity"] == "info" || problem["code"] == "node_often_late";
    has_no_problems(status)
        || status["problem_details"].as_array().is_some_and(|problems| problems.iter().all(is_irrelevant))
}

fn transition(line: &str) -> Option<Transition> {
    let cause = line.split_once(", because ").map_or("", |(_, cause)| cause).to_owned();
    [
        (&PROMOTIONS[..], Transition::Promotion),
        (&REWINDS, Transition::Rewind),
        (&CLONES, Transition::Clone(cause)),
    ]
    .into_iter()
    .find(|(texts, _)| texts.iter().any(|text| line.contains(text)))
    .map(|(_, transition)| transition)
}

fn lock(node: &Mutex<Node>) -> MutexGuard<'_, Node> {
    node.lock().unwrap_or_else(PoisonError::into_inner)
}
