//! Reads the CPU time, memory and traffic of nodes from `/proc`.

use std::fs;

use agent_tests::lab::netns::Netns;
use agent_tests::lab::{clock, process};
use anyhow::{Context as _, Result};

/// The network namespace of a node, and the processes of its cluster software.
pub struct Node<'a> {
    pub host: &'a Netns,
    pub processes: Vec<u32>,
}

/// Cumulative counters of some nodes, in total.
#[derive(Clone, Copy, Default)]
pub struct Counters {
    at_ns: u64,
    run_ns: f64,
    wakeups: f64,
    /// Frames and bytes sent on the first interface.
    frames: f64,
    bytes: f64,
}

/// The mean usage of a node over an interval.
pub struct Usage {
    /// Percent of one core.
    pub cpu: f64,
    pub wakeups_per_second: f64,
    pub frame_bytes: f64,
    pub megabits_per_second: f64,
}

/// Resident memory in MiB.
#[derive(Default)]
pub struct Memory {
    pub resident: f64,
    pub locked: f64,
    pub anonymous: f64,
}

impl Counters {
    pub fn read(nodes: &[Node<'_>]) -> Result<Self> {
        let mut counters = Self { at_ns: clock::now_ns(), ..Self::default() };
        for node in nodes {
            for pid in &node.processes {
                counters.run_ns += process::run_time_ns(*pid)? as f64;
                counters.wakeups += process::voluntary_switches(*pid)? as f64;
            }
            // `thread-self`, because the rest of the process is in another network namespace.
            let text = node.host.run(|| Ok(fs::read_to_string("/proc/thread-self/net/dev")?))?;
            let line = text.lines().find_map(|line| line.trim().strip_prefix("eth0:")).context("no eth0")?;
            // Eight receive columns, then transmitted bytes and packets.
            let mut sent = line.split_whitespace().skip(8).map(str::parse::<f64>);
            counters.bytes += sent.next().context("a short net/dev")??;
            counters.frames += sent.next().context("a short net/dev")??;
        }
        Ok(counters)
    }
}

impl Usage {
    pub fn since(before: Counters, nodes: &[Node<'_>]) -> Result<Self> {
        let after = Counters::read(nodes)?;
        let node_seconds = clock::ms_between(before.at_ns, after.at_ns) / 1e3 * nodes.len() as f64;
        let bytes = after.bytes - before.bytes;
        Ok(Self {
            cpu: (after.run_ns - before.run_ns) / 1e7 / node_seconds,
            wakeups_per_second: (after.wakeups - before.wakeups) / node_seconds,
            frame_bytes: bytes / (after.frames - before.frames),
            megabits_per_second: bytes * 8.0 / 1e6 / node_seconds,
        })
    }
}

impl Memory {
    /// Returns the sum over these processes, in which a shared page counts for each.
    pub fn read(processes: &[u32]) -> Result<Self> {
        let mut memory = Self::default();
        for pid in processes {
            // Not `VmLck`, which includes address space that is only reserved.
            let locked = process::mappings(*pid)?.into_iter().filter(process::Mapping::is_locked);
            memory.locked += mebibytes(locked.map(|mapping| mapping.resident_kib).sum());
            memory.resident += mebibytes(process::resident_kib(*pid)?);
            memory.anonymous += mebibytes(process::anonymous_kib(*pid)?);
        }
        Ok(memory)
    }
}

fn mebibytes(kib: u64) -> f64 {
    kib as f64 / 1024.0
}

/// Returns a process and all its descendants, parents first.
pub fn process_tree(root: u32) -> Vec<u32> {
    let mut all = vec![root];
    let mut next = 0;
    while let Some(pid) = all.get(next).copied() {
        next += 1;
        for task in fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten() {
            let children = fs::read_to_string(task.path().join("children")).unwrap_or_default();
            all.extend(children.split_whitespace().filter_map(|pid| pid.parse::<u32>().ok()));
        }
    }
    all
}
