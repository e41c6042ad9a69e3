//! Judges each successor by its answers and its path probes. Only rounds with an answer count, so a successor
//! whose agent restarts or stalls does not fail the test.

use std::collections::BTreeMap;

use agent_common::NodeId;
use agent_common::ids::MAX_NODES;
use agent_core::drain::DrainReport;

/// The number of answered rounds after which a missing probe is no longer taken for packet loss.
const MISSES_MAX: u32 = 10;

#[derive(Default)]
pub(super) struct Answers(BTreeMap<NodeId, Successor>);

#[derive(Default)]
struct Successor {
    /// Its answer in this round: whether it forwards.
    answer: Option<bool>,
    /// The probe count of each virtual IP when all had last advanced.
    probes: Vec<u8>,
    misses: u32,
}

impl Answers {
    pub(super) fn record(&mut self, node: NodeId, forwards: bool) {
        self.0.entry(node).or_default().answer = Some(forwards);
    }

    /// Ends a round. `probes` has the kernel's counts for each virtual IP.
    pub(super) fn judge(&mut self, probes: &[[u8; MAX_NODES]], report: &mut DrainReport) {
        for (node, successor) in &mut self.0 {
            let Some(forwards) = successor.answer.take() else { continue };
            let counts: Vec<u8> = probes.iter().map(|counts| counts[node.index()]).collect();
            successor.probes.resize(counts.len(), 0);
            successor.misses += 1;
            if !forwards {
                report.armed.remove(*node);
                report.refused.insert(*node);
            } else if counts.iter().zip(&successor.probes).all(|(now, before)| now != before) {
                *successor = Successor { probes: counts, ..Successor::default() };
                report.armed.insert(*node);
                report.refused.remove(*node);
                report.blocked.remove(*node);
            } else if successor.misses >= MISSES_MAX {
                report.armed.remove(*node);
                report.blocked.insert(*node);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_successor_needs_an_answer_and_probes_for_every_address() {
        let (mut answers, mut report) = (Answers::default(), DrainReport::default());
        // Columns: rounds, answer, probe counts, and whether it is armed, blocked, refused.
        for (rounds, answer, probes, expected) in [
            (1, None, [1, 1], [0, 0, 0]),
            (1, Some(true), [1, 0], [0, 0, 0]),
            (1, Some(true), [2, 1], [1, 0, 0]),
            (2 * MISSES_MAX, None, [2, 1], [1, 0, 0]),
            (MISSES_MAX - 1, Some(true), [9, 1], [1, 0, 0]),
            (1, Some(true), [9, 1], [0, 1, 0]),
            (1, Some(true), [9, 2], [1, 0, 0]),
            (1, Some(false), [10, 3], [0, 0, 1]),
        ] {
            for _ in 0..rounds {
                answer.into_iter().for_each(|forwards| answers.record(NodeId::FIRST, forwards));
                answers.judge(&probes.map(|count| [count; MAX_NODES]), &mut report);
            }
            assert_eq!(
                [report.armed.0, report.blocked.0, report.refused.0],
                expected,
                "{answer:?} {probes:?}"
            );
        }
    }
}
