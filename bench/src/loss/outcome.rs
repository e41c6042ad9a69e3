//! Evaluates a cluster's events and its client's probes after a period of loss.

use std::ops::Range;

use agent_core::LeaseReason;
use agent_tests::lab::clock;
use agent_tests::lab::connections::BusyClient;
use agent_tests::lab::loss::Counts;

use crate::rig::{Rig, RoleChange};

/// The results of one cluster under one condition. `None` does not apply to its software.
#[derive(Clone, Copy)]
pub(super) struct Outcome {
    pub false_failovers: usize,
    /// Times that one of the two servers declared the other dead.
    pub false_deaths: usize,
    pub lease_lapses: Option<usize>,
    /// The client's unanswered probes, as a share of the period.
    pub lost_ms: Option<f64>,
    /// Times that the TCP client had to connect again.
    pub broken_connections: Option<usize>,
    /// Time without a BFD session or a common membership, in which there can be no further failover.
    pub apart_ms: Option<f64>,
    pub frames: Counts,
}

impl Outcome {
    pub(super) fn from_rig(rig: &Rig, tcp: Option<&BusyClient>, period: &Range<u64>, frames: Counts) -> Self {
        let changes = rig.role_changes();
        let deaths = (0..2).flat_map(|node| rig.detections(node, period.start));
        let expired = [("event", "lease"), ("to", "lost"), ("reason", LeaseReason::Expired.text())];
        let lapses = (0..2).flat_map(|node| rig.event_times(node, &expired));
        let (sent, lost) = rig.cluster.client().lost(period.start, period.end);
        let lost_ms = clock::ms_between(period.start, period.end) * lost as f64 / sent as f64;
        Self {
            false_failovers: count_within(failovers(&changes), period),
            false_deaths: count_within(deaths, period),
            lease_lapses: rig.setup.is_xbeat().then(|| count_within(lapses, period)),
            lost_ms: rig.setup.manages_vip().then_some(lost_ms),
            broken_connections: tcp.map(|client| client.lost(period.start)),
            apart_ms: (!rig.setup.manages_vip()).then(|| both_serving_ms(&changes, period)),
            frames,
        }
    }
}

fn count_within(times_ns: impl IntoIterator<Item = u64>, period: &Range<u64>) -> usize {
    times_ns.into_iter().filter(|at_ns| period.contains(at_ns)).count()
}

/// Returns the times at which a standby started to serve. A holder that resumes is no failover.
fn failovers(changes: &[RoleChange]) -> Vec<u64> {
    let mut serves = [false; 2];
    let mut last_to_stop = None;
    let mut times_ns = Vec::new();
    for change in changes {
        if serves[change.node] == change.serves {
            continue;
        }
        serves[change.node] = change.serves;
        let other = 1 - change.node;
        if !change.serves {
            last_to_stop = Some(change.node);
        } else if serves[other] || last_to_stop == Some(other) {
            times_ns.push(change.at_ns);
        }
    }
    times_ns
}

fn both_serving_ms(changes: &[RoleChange], period: &Range<u64>) -> f64 {
    let mut serves = [false; 2];
    let mut total_ns = 0;
    let ends_ns = changes.iter().skip(1).map(|next| next.at_ns).chain([period.end]);
    for (change, end_ns) in changes.iter().zip(ends_ns) {
        serves[change.node] = change.serves;
        if serves == [true; 2] {
            total_ns += end_ns.min(period.end).saturating_sub(change.at_ns.max(period.start));
        }
    }
    clock::ms_between(0, total_ns)
}

#[cfg(test)]
mod tests {
    use super::{RoleChange, both_serving_ms, failovers};

    const MS: u64 = 1_000_000;

    /// Parses one change per millisecond: `A` and `B` start to serve, `a` and `b` stop.
    fn changes(text: &str) -> Vec<RoleChange> {
        let changes = text.chars().zip(0..).map(|(letter, ms)| RoleChange {
            at_ns: ms * MS,
            node: usize::from(letter.eq_ignore_ascii_case(&'b')),
            serves: letter.is_uppercase(),
        });
        changes.collect()
    }

    #[test]
    fn only_a_standby_that_starts_to_serve_is_a_failover() {
        for (text, expected) in
            [("bA", 0), ("AaAaA", 0), ("AaB", 1), ("ABbBb", 2), ("ABBb", 1), ("ABabB", 1), ("AaBbA", 2)]
        {
            assert_eq!(failovers(&changes(text)).len(), expected, "{text}");
        }
    }

    #[test]
    fn time_apart_is_limited_to_the_period() {
        for (text, expected) in [("AaB", 0.0), ("ABBb", 1.0), ("ABbB", 7.0)] {
            assert!((both_serving_ms(&changes(text), &(2 * MS..10 * MS)) - expected).abs() < 1e-9, "{text}");
        }
    }
}
