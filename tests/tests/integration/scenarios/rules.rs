//! The five rules by which every cell is judged. README.md states them. This module does no IO.

use std::fmt;
use std::time::Duration;

use agent_tests::lab::clock::ns;

use super::faults::CHECK_TIME;
use super::manual::DEADTIME;
use super::outages::{Period, STEADY, length, within};
use super::tcp::ESTABLISHED_TIMEOUT;

/// Added to every bound, for a busy machine and for the intervals of the clients.
pub(super) const SLACK: Duration = Duration::from_secs(1);
/// A request that was sent this shortly before a step may fail because of that step.
const IN_FLIGHT: Duration = Duration::from_millis(500);
/// A product has recovered if it serves for this long at the end of a step.
const RECOVERED: Duration = Duration::from_secs(5);
/// Time after a repair in which a service that was still down must return: `initdead`, the `rise` of a check,
/// or a BGP session between the routers.
pub(super) const RETURN_TIME: Duration = CHECK_TIME.saturating_mul(2);
const ALL_IS_WELL: &str = "all is well";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Rule {
    Service = 1,
    SplitBrain,
    Status,
    Why,
    Keepalived,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    Before,
    Fault,
    Repair,
}

#[derive(Clone)]
pub(super) struct Recording {
    pub(super) steps: Vec<Step>,
    pub(super) experience: Experience,
    /// The times at which two nodes answered.
    pub(super) split_brain: Vec<u64>,
    pub(super) has_tie_break: bool,
    /// Each node, with the total downtime in its `xbeat why`.
    pub(super) reported_downtime: Vec<(&'static str, Duration)>,
    pub(super) start_time: Duration,
    pub(super) balancer_delay: Duration,
}

#[derive(Clone)]
pub(super) struct Step {
    pub(super) phase: Phase,
    pub(super) period: Period,
    /// When the injection or the repair was complete.
    pub(super) acted: u64,
    /// The downtime that the manual states, or `None` if not even a connection may break.
    pub(super) promise: Option<Duration>,
    /// Set if the step ends with an outage that is older than the detection time.
    pub(super) must_be_detected: bool,
    /// What the nodes say at the end of the step.
    pub(super) reports: Vec<NodeReport>,
}

#[derive(Clone)]
pub(super) struct NodeReport {
    pub(super) node: &'static str,
    /// The verdict in the first line of `xbeat status`.
    pub(super) headline: String,
    pub(super) problems: Vec<String>,
}

/// What the clients got.
#[derive(Clone, Default)]
pub(super) struct Experience {
    /// The outages of the UDP probe, of new TCP connections, and of an established one.
    pub(super) probe: Vec<Period>,
    pub(super) new: Vec<Period>,
    pub(super) established: Vec<Period>,
    /// The times at which the established connection broke.
    pub(super) broken: Vec<u64>,
    pub(super) stalls: Vec<Period>,
    /// For how long every new connection has failed by now.
    pub(super) unserved_for: Duration,
}

#[derive(Debug)]
pub(super) struct Violation {
    pub(super) rule: Rule,
    pub(super) phase: Phase,
    pub(super) symptom: String,
}

impl Experience {
    /// Returns for how long all clients have been served at the end of `window`.
    pub(super) fn served_for(&self, window: &Period) -> Duration {
        let outages = [&self.probe, &self.new, &self.established].into_iter().flatten();
        let ends =
            outages.filter(|outage| outage.start + ns(IN_FLIGHT) < window.end).map(|outage| outage.end);
        length(&(ends.fold(window.start, u64::max)..window.end))
    }

    /// Returns the downtime for new clients, which does not depend on any retransmission timer.
    pub(super) fn downtime(&self, window: &Period) -> Duration {
        within(&self.probe, window).sum::<Duration>().max(within(&self.new, window).sum())
    }
}

impl Recording {
    pub(super) fn period(&self) -> Period {
        self.steps[0].period.start..self.steps[self.steps.len() - 1].period.end
    }

    pub(super) fn stalled(&self) -> Duration {
        within(&self.experience.stalls, &self.period()).sum()
    }

    pub(super) fn has_recovered(&self, step: &Step) -> bool {
        let Period { start, end } = step.period;
        self.experience.downtime(&(start.max(end.saturating_sub(ns(RECOVERED)))..end)) < SLACK
    }

    /// Applies all rules, with bounds that are wider by `stalled`.
    pub(super) fn judge(&self, keepalived: Option<&Self>, stalled: Duration) -> Vec<Violation> {
        let mut violations = Vec::new();
        for (index, step) in self.steps.iter().enumerate() {
            let peer_recovers = keepalived.is_some_and(|peer| peer.has_recovered(&peer.steps[index]));
            let service = self.judge_service(step, stalled);
            let is_behind = peer_recovers && service.is_some() && !self.has_recovered(step);
            let symptoms = [
                (Rule::Service, service),
                (Rule::SplitBrain, self.is_split(step, stalled).then(|| "two nodes answer".to_owned())),
                (Rule::Status, self.judge_status(step, stalled)),
                (Rule::Why, self.judge_why(step, stalled)),
                (Rule::Keepalived, is_behind.then(|| "keepalived recovers, and xbeat does not".to_owned())),
            ];
            for (rule, symptom) in symptoms {
                violations.extend(symptom.map(|symptom| Violation { rule, phase: step.phase, symptom }));
            }
        }
        violations
    }

    fn is_down_until_repair(&self, step: &Step) -> bool {
        step.phase == Phase::Repair && self.experience.served_for(&(0..step.period.start)) < STEADY * 2
    }

    fn judge_service(&self, step: &Step, stalled: Duration) -> Option<String> {
        let Experience { probe, new, established, broken, .. } = &self.experience;
        let slack = SLACK + stalled;
        let is_still_down = self.is_down_until_repair(step);
        let (window, promise, backoff) = if is_still_down {
            let promise = RETURN_TIME + self.start_time + self.balancer_delay;
            // No node has lost the connection, so it waits for its own retransmission.
            (step.acted..step.period.end, Some(promise), ESTABLISHED_TIMEOUT)
        } else {
            (step.period.clone(), step.promise, Duration::ZERO)
        };
        let stated = promise.unwrap_or_default();
        for (client, outages, bound) in [
            ("new connections", new, stated),
            ("the probe", probe, stated),
            ("an established connection", established, stated + backoff),
        ] {
            let total: Duration = within(outages, &window).sum();
            // On a lossy port, TCP gets through now and then, during what is one outage for the probe.
            let during_probe_outages = probe.iter().map(|outage| {
                within(outages, &(outage.start.max(window.start)..outage.end.min(window.end))).sum()
            });
            let others =
                total - within(outages, &window).chain(during_probe_outages).max().unwrap_or_default();
            if total > bound + slack {
                return Some(format!(
                    "{client} had no service for {total:.1?} of {:.0?}; {bound:.1?} are allowed",
                    length(&window)
                ));
            }
            if others > slack && !is_still_down {
                return Some(format!("{client} lost the service more than once, for {total:.1?} in all"));
            }
        }
        let must_stay = promise.is_none() && stalled < SLACK;
        (must_stay && broken.iter().any(|at| window.contains(&(at + ns(IN_FLIGHT)))))
            .then(|| "an established connection broke".to_owned())
    }

    fn is_split(&self, step: &Step, stalled: Duration) -> bool {
        // A pair that was apart ends its split brain only with the first heartbeats after the repair.
        let is_healing = self.has_tie_break && step.phase == Phase::Repair;
        let start = if is_healing { step.acted + ns(DEADTIME + stalled) } else { step.period.start };
        self.split_brain.iter().any(|at| (start..step.period.end).contains(at))
    }

    fn judge_status(&self, step: &Step, stalled: Duration) -> Option<String> {
        let is_faultless = step.phase == Phase::Before || step.period.end == self.period().end;
        let is_served = self.experience.served_for(&step.period) > RECOVERED;
        step.reports.iter().find_map(|NodeReport { node, headline, problems }| {
            let claims_service = headline == ALL_IS_WELL || headline.starts_with("clients are served");
            let fact = if step.must_be_detected && claims_service {
                "clients have no service"
            } else if is_served && headline.contains("NOT SERVED") {
                "clients are served"
            } else if is_faultless && headline != ALL_IS_WELL && stalled < DEADTIME {
                "there is no fault"
            } else {
                return None;
            };
            Some(format!("{fact}, but {node} says \"{headline}\" {problems:?}"))
        })
    }

    /// Compares the totals of the whole cell, which are attributed to its fault.
    fn judge_why(&self, step: &Step, stalled: Duration) -> Option<String> {
        if step.phase != self.steps.get(1).map_or(Phase::Before, |fault| fault.phase) {
            return None;
        }
        let downtime = self.experience.downtime(&self.period());
        // Clients notice a repair before the checks do.
        let is_repaired = self.steps.iter().any(|step| self.is_down_until_repair(step));
        let slack = stalled + if is_repaired { RETURN_TIME } else { SLACK };
        // The manual counts from the last heartbeat or check, which may be a deadtime too early.
        let allowed = downtime.saturating_sub(self.balancer_delay + slack)..=downtime + DEADTIME + slack;
        let (node, reported) =
            self.reported_downtime.iter().find(|(_, reported)| !allowed.contains(reported))?;
        Some(format!("clients lost {downtime:.1?}, but `why` on {node} says {reported:.1?}"))
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Before => "before",
            Self::Fault => "fault",
            Self::Repair => "repair",
        })
    }
}

impl Violation {
    /// Returns its name in the lists, such as `1/fault`.
    pub(super) fn key(&self) -> String {
        format!("{}/{}", self.rule as u8, self.phase)
    }
}

mod tests {
    use super::*;

    const S: u64 = 1_000_000_000;

    /// Returns a failover at 10 s that takes 2 s of the 6 s allowed, with a repair at 40 s.
    fn failover() -> Recording {
        let steps = [(Phase::Before, 0, 10), (Phase::Fault, 10, 40), (Phase::Repair, 40, 70)];
        let steps = steps.map(|(phase, start, end)| Step {
            phase,
            period: start * S..end * S,
            acted: start * S,
            promise: (phase == Phase::Fault).then_some(DEADTIME * 3),
            must_be_detected: false,
            reports: vec![NodeReport {
                node: "beta",
                headline: ALL_IS_WELL.to_owned(),
                problems: Vec::new(),
            }],
        });
        let mut recording = Recording {
            steps: steps.into(),
            experience: Experience { broken: vec![10 * S], ..Experience::default() },
            split_brain: Vec::new(),
            has_tie_break: false,
            reported_downtime: vec![("beta", Duration::ZERO)],
            start_time: Duration::ZERO,
            balancer_delay: Duration::ZERO,
        };
        add_outage(&mut recording, 10, 12);
        recording
    }

    /// Adds an outage that `why` reports correctly.
    fn add_outage(recording: &mut Recording, start: u64, end: u64) {
        recording.experience.new.push(start * S..end * S);
        recording.reported_downtime[0].1 += Duration::from_secs(end - start);
    }

    fn keys(recording: &Recording, keepalived: &Recording, stalled: Duration) -> String {
        Vec::from_iter(recording.judge(Some(keepalived), stalled).iter().map(Violation::key)).join(",")
    }

    #[test]
    fn each_rule_can_fail() {
        type Change = fn(&mut Recording);
        let cases: [(&str, Change); 18] = [
            ("", |_| {}),
            ("", |cell| cell.experience.broken = vec![10 * S - 1]),
            ("1/fault", |cell| add_outage(cell, 25, 27)),
            ("1/fault", |cell| cell.experience.established.push(10 * S..25 * S)),
            ("1/repair", |cell| add_outage(cell, 55, 57)),
            ("1/repair", |cell| cell.experience.established.push(40 * S - 1..42 * S)),
            ("1/repair", |cell| cell.experience.broken.push(50 * S)),
            ("1/fault,5/fault", |cell| add_outage(cell, 12, 43)),
            ("1/fault,5/fault,1/repair", |cell| add_outage(cell, 12, 55)),
            ("2/fault", |cell| cell.split_brain = vec![20 * S]),
            ("", |cell| *cell = Recording { has_tie_break: true, split_brain: vec![41 * S], ..failover() }),
            ("2/repair", |cell| cell.split_brain = vec![41 * S]),
            ("3/before", |cell| cell.steps[0].reports[0].headline.clear()),
            ("3/fault", |cell| cell.steps[1].must_be_detected = true),
            ("3/fault", |cell| cell.steps[1].reports[0].headline = "web is NOT SERVED".to_owned()),
            ("3/repair", |cell| {
                cell.steps[2].reports[0].headline = "clients are served, 1 problem".to_owned()
            }),
            ("4/fault", |cell| cell.reported_downtime.push(("gamma", Duration::ZERO))),
            ("4/fault", |cell| cell.reported_downtime.push(("gamma", DEADTIME * 3))),
        ];
        for (index, (expected, change)) in cases.into_iter().enumerate() {
            let mut recording = failover();
            change(&mut recording);
            assert_eq!(keys(&recording, &failover(), Duration::ZERO), expected, "case {index}");
        }
    }

    #[test]
    fn tcp_may_fail_repeatedly_only_during_one_outage_of_the_probe() {
        for (probe_end, expected) in [(15, ""), (12, "1/fault")] {
            let mut recording = failover();
            recording.experience.established = vec![10 * S..12 * S, 13 * S..15 * S];
            recording.experience.probe.push(10 * S..probe_end * S);
            recording.reported_downtime[0].1 = Duration::from_secs(probe_end - 10);
            assert_eq!(keys(&recording, &recording, Duration::ZERO), expected);
        }
    }

    #[test]
    fn a_stall_excuses_its_own_length_and_never_a_split_brain() {
        let mut recording = failover();
        add_outage(&mut recording, 55, 58);
        recording.split_brain.push(56 * S);
        assert_eq!(keys(&recording, &recording, Duration::from_secs(1)), "1/repair,2/repair");
        assert_eq!(keys(&recording, &recording, Duration::from_secs(3)), "2/repair");
    }
}
