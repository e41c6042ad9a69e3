//! Accumulates the results of reachability probes, and reports persistent failures as problems.
//!
//! A holder can look healthy to itself while another machine answers for its virtual IP, or a firewall blocks
//! its clients, so the other nodes probe it.
//!
//! A single probe proves little, since packets get lost and machines reboot. Only consecutive failures are
//! reported. An address or port that this node has never reached is not reported, since it may be unreachable
//! from here by design.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use agent_api::problem::{Details, Problem};
use agent_common::GroupId;

/// Number of consecutive failures at which a probe is reported.
pub(super) const FAILURE_THRESHOLD: u8 = 3;

/// The property that a probe tests. The group is the one in whose status a failure appears.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbeKind {
    /// No other machine uses an address of this node.
    Unique(GroupId, IpAddr),
    /// A virtual IP that another node serves answers ARP or NDP, or a ping if it is routed.
    Answered(GroupId, IpAddr),
    /// The holder accepts TCP connections on this port.
    Open(GroupId, SocketAddr),
}

impl ProbeKind {
    pub const fn group(self) -> GroupId {
        match self {
            Self::Unique(group, _) | Self::Answered(group, _) | Self::Open(group, _) => group,
        }
    }

    fn address(self) -> String {
        match self {
            Self::Unique(_, address) | Self::Answered(_, address) => address.to_string(),
            Self::Open(_, address) => address.to_string(),
        }
    }

    /// Returns whether a failure counts only after the probe has succeeded at least once.
    const fn needs_prior_success(self) -> bool {
        !matches!(self, Self::Unique(..))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeResult {
    pub kind: ProbeKind,
    pub failure: Option<ProbeFailure>,
}

/// The reason why a probe failed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbeFailure {
    /// Other machines answer for an address that belongs to `owner`, which is a group or this node.
    Duplicate {
        owner: String,
        macs: Vec<String>,
    },
    Unanswered {
        holder: String,
        /// The interface on which this node would serve the address. The address must be visible there, even
        /// without a prior success.
        interface: Option<String>,
    },
    Closed {
        holder: String,
    },
}

#[derive(Debug, Default)]
pub struct ProbeResults {
    records: BTreeMap<ProbeKind, Record>,
    /// The groups of which this node has ever reached a virtual IP on another node.
    pub reached: BTreeSet<GroupId>,
    /// The results of the last round, if there was one.
    last_round: Option<Vec<ProbeResult>>,
}

#[derive(Debug, Default)]
struct Record {
    has_succeeded: bool,
    /// Number of consecutive failed probes.
    failures: u8,
    /// The most recent failure.
    last_failure: Option<ProbeFailure>,
}

impl Record {
    fn is_failing(&self, kind: ProbeKind) -> bool {
        let is_expected =
            matches!(self.last_failure, Some(ProbeFailure::Unanswered { interface: Some(_), .. }));
        self.failures > 0 && (self.has_succeeded || is_expected || !kind.needs_prior_success())
    }
}

impl ProbeResults {
    /// Records the results of one round of probes.
    pub fn record(&mut self, mut results: Vec<ProbeResult>) {
        // A link-local address has a result for each of its interfaces. A failure on any of them counts.
        results.sort_by_key(|result| (result.kind, result.failure.is_none()));
        results.dedup_by_key(|result| result.kind);
        self.last_round = Some(results.clone());
        let seen: BTreeSet<ProbeKind> = results.iter().map(|result| result.kind).collect();
        // A probe that was skipped belongs to a group that is, or just was, in transition.
        let others = self.records.iter_mut().filter(|(kind, _)| !seen.contains(kind));
        others.for_each(|(_, record)| record.failures = 0);
        for ProbeResult { kind, failure } in results {
            let record = self.records.entry(kind).or_default();
            if failure.is_some() {
                record.failures = record.failures.saturating_add(1);
                record.last_failure = failure;
            } else {
                record.failures = 0;
                record.has_succeeded = true;
                self.reached.extend(kind.needs_prior_success().then_some(kind.group()));
            }
        }
    }

    /// Returns whether the last round reached no port of the group, or no address if it probed no port.
    pub fn is_unreached(&self, group: GroupId) -> bool {
        let results = self
            .last_round
            .iter()
            .flatten()
            .filter(|result| result.kind.group() == group && result.kind.needs_prior_success());
        let deepest = results
            .max_by_key(|result| (matches!(result.kind, ProbeKind::Open(..)), result.failure.is_none()));
        deepest.map_or(self.last_round.is_some(), |result| result.failure.is_some())
    }

    /// Returns the confirmed failures of the group with this id and name. Addresses with the same failure
    /// form one problem.
    pub fn problems(&self, id: GroupId, group: &str, me: &str) -> Vec<Problem> {
        let mut by_fault: BTreeMap<(&ProbeFailure, bool), Vec<String>> = BTreeMap::new();
        for (kind, record) in self.records.iter().filter(|(kind, _)| kind.group() == id) {
            let is_confirmed = record.failures >= FAILURE_THRESHOLD && record.is_failing(*kind);
            if let Some(fault) = record.last_failure.as_ref().filter(|_| is_confirmed) {
                let is_proven = record.has_succeeded || !kind.needs_prior_success();
                by_fault.entry((fault, is_proven)).or_default().push(kind.address());
            }
        }
        let problems = by_fault.into_iter().map(|((fault, is_proven), addresses)| {
            let mut problem = match fault.clone() {
                ProbeFailure::Duplicate { owner, macs } => {
                    Details::DuplicateAddress { addresses, owner, macs }.on(me)
                }
                ProbeFailure::Unanswered { holder, interface: Some(interface) } if !is_proven => {
                    Details::VipNotVisible { addresses, interface, holder }.on(me)
                }
                ProbeFailure::Unanswered { holder, .. } => Details::VipUnreachable { addresses }.on(&holder),
                ProbeFailure::Closed { holder } => Details::PortUnreachable { addresses }.on(&holder),
            };
            problem.reporters = vec![me.to_owned()];
            problem.in_group(group)
        });
        problems.collect()
    }

    /// Forgets that the group's closed ports were ever open to this node, because real clients still get
    /// through.
    pub fn forget_closed_ports(&mut self, group: GroupId) {
        self.reached.remove(&group);
        self.records.retain(
            |kind, record| !matches!(kind, ProbeKind::Open(id, _) if *id == group && record.failures > 0),
        );
    }

    /// Returns [`Self::problems`] as text.
    pub fn texts(&self, id: GroupId, group: &str, me: &str) -> Vec<String> {
        self.problems(id, group, me).iter().map(Problem::to_string).collect()
    }

    /// Returns whether a probe fails. The next round should then start soon, to confirm that or to see the repair.
    pub fn has_failure(&self) -> bool {
        self.records.iter().any(|(kind, record)| record.is_failing(*kind))
    }
}

#[cfg(test)]
mod tests {
    use agent_api::problem::Code;

    use super::{FAILURE_THRESHOLD, GroupId, ProbeFailure, ProbeKind, ProbeResult, ProbeResults, Problem};

    const WEB: GroupId = GroupId::FIRST;

    fn closed() -> ProbeFailure {
        ProbeFailure::Closed { holder: "alpha".to_owned() }
    }

    impl ProbeResults {
        fn group_problems(&self, id: GroupId) -> Vec<Problem> {
            self.problems(id, "web", "beta")
        }
    }

    fn probe(probe_results: &mut ProbeResults, kind: ProbeKind, fails: bool) {
        probe_results.record(vec![ProbeResult { kind, failure: fails.then(closed) }]);
    }

    #[test]
    fn a_group_is_unreached_unless_one_of_its_deepest_probes_succeeds() {
        let vip = std::net::IpAddr::from([10, 0, 0, 100]);
        let [http, https] = [80, 443].map(|port| ProbeKind::Open(WEB, (vip, port).into()));
        let arp = ProbeKind::Answered(WEB, vip);
        let mut results = ProbeResults::default();
        assert!(!results.is_unreached(WEB), "this node has not tried yet");
        for (round, is_unreached) in [
            (vec![], true),
            (vec![(arp, false)], false),
            (vec![(arp, true)], true),
            (vec![(arp, false), (http, true)], true),
            (vec![(arp, false), (http, false), (https, true)], false),
        ] {
            results.record(
                round
                    .iter()
                    .map(|&(kind, fails)| ProbeResult { kind, failure: fails.then(closed) })
                    .collect(),
            );
            assert_eq!(results.is_unreached(WEB), is_unreached, "{round:?}");
        }
    }

    #[test]
    fn only_consecutive_failures_after_a_success_are_reported() {
        let port = ProbeKind::Open(WEB, "10.0.0.100:80".parse().unwrap());
        let unique = ProbeKind::Unique(WEB, "10.0.0.100".parse().unwrap());
        for (kind, has_succeeded, is_reported) in
            [(port, true, true), (port, false, false), (unique, true, true), (unique, false, true)]
        {
            let mut probe_results = ProbeResults::default();
            if has_succeeded {
                probe(&mut probe_results, kind, false);
            }
            for _ in 1..FAILURE_THRESHOLD {
                probe(&mut probe_results, kind, true);
                assert_eq!(
                    (probe_results.group_problems(WEB).len(), probe_results.has_failure()),
                    (0, is_reported),
                    "{kind:?}"
                );
            }
            probe(&mut probe_results, kind, true);
            assert_eq!(
                (probe_results.group_problems(WEB).len(), probe_results.has_failure()),
                (usize::from(is_reported), is_reported)
            );
            assert!(probe_results.group_problems(GroupId::new(1).unwrap()).is_empty());
            probe(&mut probe_results, kind, false);
            assert!(probe_results.group_problems(WEB).is_empty() && !probe_results.has_failure());
        }
    }

    #[test]
    fn addresses_with_the_same_failure_are_reported_together() {
        let mut probe_results = ProbeResults::default();
        let duplicate =
            ProbeFailure::Duplicate { owner: "web".to_owned(), macs: vec!["02:00:00:00:00:01".to_owned()] };
        let faults = [
            (ProbeKind::Open(WEB, "10.0.0.1:80".parse().unwrap()), closed()),
            (ProbeKind::Open(WEB, "[fd00::1]:80".parse().unwrap()), closed()),
            (
                ProbeKind::Answered(WEB, "10.0.0.2".parse().unwrap()),
                ProbeFailure::Unanswered { holder: "alpha".to_owned(), interface: None },
            ),
            (ProbeKind::Unique(WEB, "10.0.0.3".parse().unwrap()), duplicate),
        ];
        probe_results
            .record(faults.iter().map(|(kind, _)| ProbeResult { kind: *kind, failure: None }).collect());
        let results = faults.map(|(kind, failure)| ProbeResult { kind, failure: Some(failure) });
        (0..FAILURE_THRESHOLD).for_each(|_| probe_results.record(results.to_vec()));
        let problems = probe_results.group_problems(WEB);
        let codes: Vec<Code> = problems.iter().map(Problem::code).collect();
        assert_eq!(codes, [Code::DuplicateAddress, Code::VipUnreachable, Code::PortUnreachable]);
        assert_eq!(
            problems[2].to_string(),
            "alpha serves web, but beta can no longer connect to 10.0.0.1:80 and [fd00::1]:80. \
             Check the firewall of alpha, or switch over: `xbeat standby web` on alpha."
        );
    }

    #[test]
    fn a_transition_resets_the_failure_count_but_keeps_prior_successes() {
        let kind = ProbeKind::Answered(WEB, "10.0.0.100".parse().unwrap());
        let mut probe_results = ProbeResults::default();
        let failed_round = || vec![ProbeResult { kind, failure: Some(closed()) }];
        probe_results.record(vec![ProbeResult { kind, failure: None }]);
        (0..FAILURE_THRESHOLD).for_each(|_| probe_results.record(failed_round()));
        assert_eq!(probe_results.group_problems(WEB).len(), 1);
        probe_results.record(Vec::new());
        assert!(probe_results.group_problems(WEB).is_empty());
        (1..FAILURE_THRESHOLD).for_each(|_| probe_results.record(failed_round()));
        assert!(probe_results.group_problems(WEB).is_empty() && probe_results.has_failure());
        probe_results.record(failed_round());
        assert_eq!(probe_results.group_problems(WEB).len(), 1);
    }
}
