//! The state of the simulated control threads, which `reports` runs.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use agent_api::history::HISTORY_MAX;
use agent_common::NodeId;
use agent_core::reports::{
    Entry, EntryKind, Fact, FactKind, NodeReport, Recorder, Reports, WallTime, Why, entries,
};

use super::packet::{GROUPS, NODES};

/// The state of all nodes' control threads.
pub(super) struct Reporting {
    pub(super) processes: Vec<Option<Process>>,
    /// By node: what its previous agents have left.
    pub(super) remains: Vec<Remains>,
    /// By node: the highest epoch in its event log, to which each agent appends.
    pub(super) logged_epochs: [u64; NODES],
    /// By group: the periods in which clients were truly served, in the order of their starts.
    pub(super) services: Vec<Vec<Service>>,
    /// By group: the epochs of the leases that any node has taken for serving.
    pub(super) announced: Vec<BTreeSet<u64>>,
    pub(super) last_datagram_at: u64,
    /// The longest time from sending a heartbeat until an agent first read it.
    pub(super) longest_transit: Duration,
}

pub(super) struct Process {
    pub(super) reports: Reports,
    pub(super) own: NodeReport,
    pub(super) recorders: Vec<Recorder>,
    pub(super) has_datagram: bool,
    pub(super) in_maintenance: bool,
    /// By peer: the send time of its last heartbeat.
    pub(super) received_ns: [u64; NODES],
}

#[derive(Clone, Default)]
pub(super) struct Remains {
    /// The event log, by group.
    pub(super) log: Vec<Vec<Fact>>,
    pub(super) boots: u32,
    pub(super) carried: Vec<(NodeId, NodeReport)>,
}

/// A period in true time, in which a node had the VIP and an open gate.
#[derive(Clone, Debug)]
pub(super) struct Service {
    pub(super) node: u8,
    pub(super) epoch: u64,
    pub(super) boots: u32,
    pub(super) period: Range<u64>,
    /// The node's wall clock at the first event after the period.
    pub(super) closed_at: Option<WallTime>,
}

impl Reporting {
    pub(super) fn new() -> Self {
        Self {
            processes: (0..NODES).map(|_| None).collect(),
            remains: vec![Remains::default(); NODES],
            logged_epochs: [0; NODES],
            services: vec![Vec::new(); GROUPS],
            announced: vec![BTreeSet::new(); GROUPS],
            last_datagram_at: 0,
            longest_transit: Duration::ZERO,
        }
    }

    pub(super) fn record_sent(&mut self, node: u8, now: u64) {
        self.last_datagram_at = now;
        self.process(node).into_iter().for_each(|process| process.has_datagram = false);
    }

    pub(super) fn process(&mut self, node: u8) -> Option<&mut Process> {
        self.processes.get_mut(usize::from(node))?.as_mut()
    }
}

impl Process {
    pub(super) fn history(&self, group: usize) -> Vec<Entry> {
        entries(self.reports.facts(&group.to_string()), self.recorders[group].holder())
    }

    /// Returns the entries that `xbeat why` lists. Nodes may have discarded different ones among the older.
    pub(super) fn listed_history(&self, group: usize) -> Vec<Entry> {
        let mut entries = self.history(group);
        entries.retain(|entry| entry.kind != EntryKind::ShortInterruption);
        entries.sort_by_key(|entry| entry.at);
        entries.split_off(entries.len().saturating_sub(HISTORY_MAX))
    }

    /// Returns the facts about a group that `other` lacks.
    pub(super) fn facts_beyond(&self, other: &Self, group: usize) -> Vec<&Fact> {
        let name = group.to_string();
        let is_shared = |fact: &&Fact| other.reports.facts(&name).iter().any(|known| known == *fact);
        self.reports.facts(&name).iter().filter(|fact| !is_shared(fact)).collect()
    }

    /// Returns what the event log says about a group.
    pub(super) fn log(&self, group: usize, now: WallTime) -> Vec<Fact> {
        let logged =
            self.history(group).into_iter().filter(|entry| entry.kind != EntryKind::ShortInterruption);
        let finished = logged.filter_map(|entry| {
            let lease = agent_core::reports::LeaseId { epoch: entry.end_epoch, node: entry.from };
            let why = Why::Sentence(entry.why.cause(), String::new());
            Some(Fact::from_entry(lease, entry.to, [entry.at?, now], why, entry.downtime))
        });
        let held =
            self.recorders[group].holder().map(|lease| Fact { lease: lease.clone(), kind: FactKind::Held });
        finished.chain(held).collect()
    }
}
