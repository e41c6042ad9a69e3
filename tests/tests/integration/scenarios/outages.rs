//! Derives outages, stalls and split brain from requests and their answers. Times are nanoseconds of
//! CLOCK_MONOTONIC.

use std::ops::Range;
use std::time::Duration;

use agent_tests::lab::clock::ns;

/// Service that lasts less than this does not end an outage, so heavy loss counts as one.
pub(super) const STEADY: Duration = Duration::from_secs(1);
/// A client whose request is this late was stalled.
const STALL: Duration = Duration::from_millis(100);
/// A node that answers again within this time of another node's first answer has never stopped.
const ALTERNATION: Duration = Duration::from_millis(300);

pub(super) type Period = Range<u64>;

/// The requests of a client that sends at a fixed interval: the time of each, and whether it was answered.
pub(super) struct Samples {
    pub(super) interval: Duration,
    pub(super) requests: Vec<(u64, bool)>,
}

impl Samples {
    pub(super) fn outages(&self) -> Vec<Period> {
        let mut outages: Vec<Period> = Vec::new();
        let mut answered = STEADY;
        for &(sent, is_answered) in &self.requests {
            if is_answered {
                answered += self.interval;
                continue;
            }
            let end = sent + ns(self.interval);
            match outages.last_mut() {
                Some(last) if answered < STEADY => last.end = end,
                Some(_) | None => outages.push(sent..end),
            }
            answered = Duration::ZERO;
        }
        outages
    }

    /// Returns the periods in which the client itself did not run.
    pub(super) fn stalls(&self) -> Vec<Period> {
        gaps(self.requests.iter().map(|(sent, _)| *sent), self.interval + STALL)
    }

    /// Returns for how long all requests have failed.
    pub(super) fn unserved_for(&self) -> Duration {
        let mut failed = self.requests.iter().rev().take_while(|(_, is_answered)| !is_answered);
        failed.next().zip(failed.last()).map_or(Duration::ZERO, |(last, first)| length(&(first.0..last.0)))
    }
}

/// Returns the periods between consecutive times that are longer than `least`.
pub(super) fn gaps(times: impl Iterator<Item = u64> + Clone, least: Duration) -> Vec<Period> {
    let gaps = times.clone().zip(times.skip(1)).map(|(start, end)| start..end);
    gaps.filter(|gap| length(gap) > least).collect()
}

pub(super) const fn length(period: &Period) -> Duration {
    Duration::from_nanos(period.end.saturating_sub(period.start))
}

/// Returns how much of each period lies in `window`.
pub(super) fn within<'a>(periods: &'a [Period], window: &'a Period) -> impl Iterator<Item = Duration> + 'a {
    periods.iter().map(|period| length(&(period.start.max(window.start)..period.end.min(window.end))))
}

/// Returns the times at which two nodes served. Each answer has its node, and lasts from the request to the
/// reply. Only answers that do not overlap prove an order, so no delay can fake a split brain.
pub(super) fn split_brain(answers: &[(usize, Period)]) -> Vec<u64> {
    let mut changes: Vec<(usize, u64)> = Vec::new();
    for (node, answer) in answers {
        if changes.last().is_none_or(|(other, since)| other != node && answer.start > *since) {
            changes.push((*node, answer.end));
        }
    }
    let returns = changes.windows(3).filter(|three| three[2].1 - three[1].1 < ns(ALTERNATION));
    returns.map(|three| three[2].1).collect()
}

/// Keeps those times of [`split_brain`] at which the answers have alternated for the second time in a row. With
/// overlapping faults, one alternation may be a holder that fails just after its election.
pub(super) fn repeated(times: &[u64]) -> Vec<u64> {
    times.windows(2).filter(|two| two[1] - two[0] < ns(ALTERNATION)).map(|two| two[1]).collect()
}

mod tests {
    use super::*;

    const TICK: u64 = 250_000_000;

    /// `.` is an answer, `x` a failure, and a space no request.
    fn samples(text: &str) -> Samples {
        let requests = (0..).zip(text.chars()).filter(|(_, sign)| *sign != ' ');
        let requests = requests.map(|(tick, sign)| (tick * TICK, sign == '.')).collect();
        Samples { interval: Duration::from_nanos(TICK), requests }
    }

    #[test]
    fn an_outage_ends_with_steady_service_and_a_stall_is_none() {
        for (text, expected) in [
            ("..        ..", vec![]),
            ("..xxx..", vec![(2, 5)]),
            ("x.x...x", vec![(0, 7)]),
            ("x....xx", vec![(0, 1), (5, 7)]),
            ("x      x", vec![(0, 8)]),
        ] {
            let outages = samples(text).outages().into_iter();
            assert_eq!(
                Vec::from_iter(outages.map(|at| (at.start / TICK, at.end / TICK))),
                expected,
                "{text}"
            );
        }
        assert_eq!(Vec::from_iter(samples("..   ..").stalls().iter().map(length)), [STEADY]);
        assert_eq!(samples("xx.xxxxx").unserved_for(), STEADY);
        assert_eq!(samples("xxxxxxx.").unserved_for(), Duration::ZERO);
    }

    #[test]
    fn one_short_tenure_is_no_repeated_alternation() {
        let answers = [(0, 0..1), (1, 3..4), (0, 5..6), (1, 7..8)];
        assert_eq!(repeated(&split_brain(&answers[..3])), [0; 0]);
        assert_eq!(repeated(&split_brain(&answers)), [8]);
    }

    #[test]
    fn only_alternating_answers_are_split_brain() {
        for (case, last, expected) in [
            ("both answer", 5..6, vec![6]),
            ("a delayed answer of the old holder", 2..6, vec![]),
            ("a failback", 4 * TICK..5 * TICK, vec![]),
        ] {
            assert_eq!(split_brain(&[(0, 0..1), (1, 3..4), (0, last)]), expected, "{case}");
        }
    }
}
