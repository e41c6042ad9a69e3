//! What this node sees of the service addresses as a client would: somebody looks from outside, since the node that serves can believe that all is
//! well while another machine answers for its address, or a firewall lets nobody in.
//!
//! One look proves little: packets are lost, and machines start. So only what was seen several times in a row is told. And whoever never reached an
//! address or a port does not know whether it can be reached from there at all.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use agent_common::GroupId;

/// So often in a row something must be wrong.
const IN_A_ROW: u8 = 3;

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

/// What is wrong, for people on all nodes. What differs only in the address becomes one sentence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wrong {
    pub before: &'static str,
    /// With its port if that matters.
    pub address: String,
    pub after: String,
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
    last: Wrong,
}

impl Record {
    fn counts(&self, subject: Subject) -> bool {
        self.wrong > 0 && (self.was_well || !subject.needs_proof())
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
            if let Some(last) = wrong {
                (record.wrong, record.last) = (record.wrong.saturating_add(1), last);
            } else {
                (record.wrong, record.was_well) = (0, true);
            }
        }
    }

    /// What is wrong with a group.
    pub fn of(&self, group: GroupId) -> Vec<String> {
        let records = self.records.iter().filter(|(subject, record)| {
            subject.group() == group && record.wrong >= IN_A_ROW && record.counts(**subject)
        });
        let mut sentences: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
        for (_, Record { last, .. }) in records {
            sentences.entry((last.before, &last.after)).or_default().push(&last.address);
        }
        let sentence = |((before, after), addresses): ((&str, &str), Vec<&str>)| {
            format!("{before} {} {after}", addresses.join(" and "))
        };
        sentences.into_iter().map(sentence).collect()
    }

    /// Whether to look again soon.
    pub fn is_in_doubt(&self) -> bool {
        self.records.iter().any(|(subject, record)| record.wrong < IN_A_ROW && record.counts(*subject))
    }
}

#[cfg(test)]
mod tests {
    use super::{GroupId, IN_A_ROW, Outside, Sight, Subject, Wrong};

    const WEB: GroupId = GroupId::FIRST;

    #[test]
    fn only_what_was_well_and_then_wrong_several_times_in_a_row_is_told() {
        let port = Subject::Open(WEB, "10.0.0.100:80".parse().unwrap());
        let unique = Subject::Unique(WEB, "10.0.0.100".parse().unwrap());
        for (subject, was_well, is_told) in
            [(port, true, true), (port, false, false), (unique, true, true), (unique, false, true)]
        {
            let mut outside = Outside::default();
            let look = |outside: &mut Outside, wrong: bool| {
                let wrong = wrong.then(Wrong::default);
                outside.note(vec![Sight { subject, wrong }]);
            };
            if was_well {
                look(&mut outside, false);
            }
            for _ in 1..IN_A_ROW {
                look(&mut outside, true);
                assert_eq!((outside.of(WEB).len(), outside.is_in_doubt()), (0, is_told), "{subject:?}");
            }
            look(&mut outside, true);
            assert_eq!((outside.of(WEB).len(), outside.is_in_doubt()), (usize::from(is_told), false));
            assert!(outside.of(GroupId::new(1).unwrap()).is_empty());
            look(&mut outside, false);
            assert!(outside.of(WEB).is_empty() && !outside.is_in_doubt());
        }
    }

    #[test]
    fn addresses_with_the_same_fault_are_told_together() {
        let mut outside = Outside::default();
        let sight = |address: &str, after: &str| Sight {
            subject: Subject::Unique(WEB, address.parse().unwrap()),
            wrong: Some(Wrong { before: "lost:", address: address.to_owned(), after: after.to_owned() }),
        };
        let sights = [sight("10.0.0.1", "here"), sight("10.0.0.2", "there"), sight("fd00::1", "here")];
        (0..IN_A_ROW).for_each(|_| outside.note(sights.to_vec()));
        assert_eq!(outside.of(WEB), ["lost: 10.0.0.1 and fd00::1 here", "lost: 10.0.0.2 there"]);
    }

    #[test]
    fn a_group_that_has_moved_begins_anew_and_what_has_worked_counts_on() {
        let subject = Subject::Answered(WEB, "10.0.0.100".parse().unwrap());
        let mut outside = Outside::default();
        let wrong = || vec![Sight { subject, wrong: Some(Wrong::default()) }];
        outside.note(vec![Sight { subject, wrong: None }]);
        (0..IN_A_ROW).for_each(|_| outside.note(wrong()));
        assert_eq!(outside.of(WEB).len(), 1);
        outside.note(Vec::new());
        assert!(outside.of(WEB).is_empty());
        (1..IN_A_ROW).for_each(|_| outside.note(wrong()));
        assert!(outside.of(WEB).is_empty() && outside.is_in_doubt());
        outside.note(wrong());
        assert_eq!(outside.of(WEB).len(), 1);
    }
}
