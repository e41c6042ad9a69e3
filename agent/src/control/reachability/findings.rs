//! What this node sees of the service addresses as a client would: somebody looks from outside, since the node that serves can believe that all is
//! well while another machine answers for its address, or a firewall lets nobody in.
//!
//! One look proves little: packets are lost, and machines start. So only what was seen several times in a row is told. And whoever never reached an
//! address or a port does not know whether it can be reached from there at all.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use agent_api::problem::{Details, Problem};
use agent_common::GroupId;

/// So often in a row something must be wrong.
pub(super) const IN_A_ROW: u8 = 3;

/// What a look is about. Its group is the one whose status shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// No other machine has an address of this node.
    Unique(GroupId, IpAddr),
    /// Somebody answers for an address that another node serves.
    Answered(GroupId, IpAddr),
    /// That node accepts connections there.
    Open(GroupId, SocketAddr),
}

impl Subject {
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

    /// Whether something may be wrong only if it was well before.
    const fn needs_proof(self) -> bool {
        match self {
            Self::Unique(..) => false,
            Self::Answered(..) | Self::Open(..) => true,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sight {
    pub subject: Subject,
    pub wrong: Option<Wrong>,
}

/// Why a probe failed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wrong {
    /// Other machines answer for an address of `owner`, which is a group or this node.
    Duplicate {
        owner: String,
        macs: Vec<String>,
    },
    Unanswered {
        holder: String,
        /// Where this node would serve the address. There it must see the address from the start.
        interface: Option<String>,
    },
    Closed {
        holder: String,
    },
}

#[derive(Debug, Default)]
pub struct Outside {
    records: BTreeMap<Subject, Record>,
}

#[derive(Debug, Default)]
struct Record {
    was_well: bool,
    /// Looks in a row at which something was wrong.
    wrong: u8,
    /// What it was at the last of them.
    last: Option<Wrong>,
}

impl Record {
    fn counts(&self, subject: Subject) -> bool {
        let is_expected = matches!(self.last, Some(Wrong::Unanswered { interface: Some(_), .. }));
        self.wrong > 0 && (self.was_well || is_expected || !subject.needs_proof())
    }
}

impl Outside {
    /// Takes the result of one look.
    pub fn note(&mut self, sights: Vec<Sight>) {
        let seen: BTreeSet<Subject> = sights.iter().map(|sight| sight.subject).collect();
        // Whatever was left out belongs to a group that moves, or has moved.
        let others = self.records.iter_mut().filter(|(subject, _)| !seen.contains(subject));
        others.for_each(|(_, record)| record.wrong = 0);
        for Sight { subject, wrong } in sights {
            let record = self.records.entry(subject).or_default();
            if wrong.is_some() {
                record.wrong = record.wrong.saturating_add(1);
                record.last = wrong;
            } else {
                (record.wrong, record.was_well) = (0, true);
            }
        }
    }

    /// Returns the confirmed faults of the group with this id and name. Addresses with the same fault are one problem.
    pub fn problems(&self, id: GroupId, group: &str, me: &str) -> Vec<Problem> {
        let mut by_fault: BTreeMap<(&Wrong, bool), Vec<String>> = BTreeMap::new();
        for (subject, record) in self.records.iter().filter(|(subject, _)| subject.group() == id) {
            if let Some(fault) =
                record.last.as_ref().filter(|_| record.wrong >= IN_A_ROW && record.counts(*subject))
            {
                by_fault
                    .entry((fault, record.was_well || !subject.needs_proof()))
                    .or_default()
                    .push(subject.address());
            }
        }
        let problems = by_fault.into_iter().map(|((fault, is_proven), addresses)| {
            let mut problem = match fault.clone() {
                Wrong::Duplicate { owner, macs } => {
                    Details::DuplicateAddress { addresses, owner, macs }.on(me)
                }
                Wrong::Unanswered { holder, interface: Some(interface) } if !is_proven => {
                    Details::VipNotVisible { addresses, interface, holder }.on(me)
                }
                Wrong::Unanswered { holder, .. } => Details::VipUnreachable { addresses }.on(&holder),
                Wrong::Closed { holder } => Details::PortUnreachable { addresses }.on(&holder),
            };
            problem.reporters = vec![me.to_owned()];
            problem.in_group(group)
        });
        problems.collect()
    }

    /// Forgets that the group's closed ports were ever open to this node, because clients still get through.
    pub fn forget_closed_ports(&mut self, group: GroupId) {
        self.records.retain(
            |subject, record| !matches!(subject, Subject::Open(id, _) if *id == group && record.wrong > 0),
        );
    }

    /// Returns the same as texts.
    pub fn texts(&self, id: GroupId, group: &str, me: &str) -> Vec<String> {
        self.problems(id, group, me).iter().map(Problem::to_string).collect()
    }

    /// Whether to look again soon.
    pub fn is_in_doubt(&self) -> bool {
        self.records.iter().any(|(subject, record)| record.wrong < IN_A_ROW && record.counts(*subject))
    }
}

#[cfg(test)]
mod tests {
    use agent_api::problem::Code;

    use super::{GroupId, IN_A_ROW, Outside, Problem, Sight, Subject, Wrong};

    const WEB: GroupId = GroupId::FIRST;

    fn closed() -> Wrong {
        Wrong::Closed { holder: "alpha".to_owned() }
    }

    impl Outside {
        fn problems_of(&self, id: GroupId) -> Vec<Problem> {
            self.problems(id, "web", "beta")
        }
    }

    #[test]
    fn only_what_was_well_and_then_wrong_several_times_in_a_row_is_told() {
        let port = Subject::Open(WEB, "10.0.0.100:80".parse().unwrap());
        let unique = Subject::Unique(WEB, "10.0.0.100".parse().unwrap());
        for (subject, was_well, is_told) in
            [(port, true, true), (port, false, false), (unique, true, true), (unique, false, true)]
        {
            let mut outside = Outside::default();
            let look = |outside: &mut Outside, wrong: bool| {
                let wrong = wrong.then(closed);
                outside.note(vec![Sight { subject, wrong }]);
            };
            if was_well {
                look(&mut outside, false);
            }
            for _ in 1..IN_A_ROW {
                look(&mut outside, true);
                assert_eq!(
                    (outside.problems_of(WEB).len(), outside.is_in_doubt()),
                    (0, is_told),
                    "{subject:?}"
                );
            }
            look(&mut outside, true);
            assert_eq!(
                (outside.problems_of(WEB).len(), outside.is_in_doubt()),
                (usize::from(is_told), false)
            );
            assert!(outside.problems_of(GroupId::new(1).unwrap()).is_empty());
            look(&mut outside, false);
            assert!(outside.problems_of(WEB).is_empty() && !outside.is_in_doubt());
        }
    }

    #[test]
    fn addresses_with_the_same_fault_are_told_together() {
        let mut outside = Outside::default();
        let duplicate =
            Wrong::Duplicate { owner: "web".to_owned(), macs: vec!["02:00:00:00:00:01".to_owned()] };
        let faults = [
            (Subject::Open(WEB, "10.0.0.1:80".parse().unwrap()), closed()),
            (Subject::Open(WEB, "[fd00::1]:80".parse().unwrap()), closed()),
            (
                Subject::Answered(WEB, "10.0.0.2".parse().unwrap()),
                Wrong::Unanswered { holder: "alpha".to_owned(), interface: None },
            ),
            (Subject::Unique(WEB, "10.0.0.3".parse().unwrap()), duplicate),
        ];
        outside.note(faults.iter().map(|(subject, _)| Sight { subject: *subject, wrong: None }).collect());
        let sights = faults.map(|(subject, wrong)| Sight { subject, wrong: Some(wrong) });
        (0..IN_A_ROW).for_each(|_| outside.note(sights.to_vec()));
        let problems = outside.problems_of(WEB);
        let codes: Vec<Code> = problems.iter().map(Problem::code).collect();
        assert_eq!(codes, [Code::DuplicateAddress, Code::VipUnreachable, Code::PortUnreachable]);
        assert_eq!(
            problems[2].to_string(),
            "alpha serves web, but beta can no longer connect to 10.0.0.1:80 and [fd00::1]:80. \
             Check the firewall of alpha, or switch over: `xbeat standby web` on alpha."
        );
    }

    #[test]
    fn a_group_that_has_moved_begins_anew_and_what_has_worked_counts_on() {
        let subject = Subject::Answered(WEB, "10.0.0.100".parse().unwrap());
        let mut outside = Outside::default();
        let wrong = || vec![Sight { subject, wrong: Some(closed()) }];
        outside.note(vec![Sight { subject, wrong: None }]);
        (0..IN_A_ROW).for_each(|_| outside.note(wrong()));
        assert_eq!(outside.problems_of(WEB).len(), 1);
        outside.note(Vec::new());
        assert!(outside.problems_of(WEB).is_empty());
        (1..IN_A_ROW).for_each(|_| outside.note(wrong()));
        assert!(outside.problems_of(WEB).is_empty() && outside.is_in_doubt());
        outside.note(wrong());
        assert_eq!(outside.problems_of(WEB).len(), 1);
    }
}
