//! Defines what nodes tell each other while heartbeats suggest that one of them has lost the clients' network. They
//! then probe their gateway and their ping groups, the *targets*, to find out on which side the clients are.

/// A target of the probes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Target {
    /// The gateways of all client interfaces of the group.
    Gateway,
    /// A ping group, by its position in the order of their names. There are at most 15.
    Ping(u8),
}

impl Target {
    const fn mask(self) -> u16 {
        match self {
            Self::Gateway => 1,
            Self::Ping(position) => 2 << (position % 15),
        }
    }
}

/// The result for one target, from the best to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ProbeResult {
    /// It answers steadily, and has done so since the inquiry began.
    Answers,
    /// There is no result yet, or some probes are lost.
    Undecided,
    Silent,
}

/// One node's results. An undecided target is in both masks, and one that the node does not probe is in neither.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct ProbeResults {
    pub(crate) may_answer: u16,
    pub(crate) may_be_silent: u16,
}

impl ProbeResults {
    pub const NONE: Self = Self { may_answer: 0, may_be_silent: 0 };
    /// Not even the targets are known yet.
    pub const UNDECIDED: Self = Self { may_answer: u16::MAX, may_be_silent: u16::MAX };

    /// Adds the result for another target.
    pub const fn with(self, target: Target, result: ProbeResult) -> Self {
        let (may_answer, may_be_silent) = match result {
            ProbeResult::Answers => (target.mask(), 0),
            ProbeResult::Undecided => (target.mask(), target.mask()),
            ProbeResult::Silent => (0, target.mask()),
        };
        Self { may_answer: self.may_answer | may_answer, may_be_silent: self.may_be_silent | may_be_silent }
    }

    /// Keeps only the gateway's result, and takes the others from `other`.
    pub const fn with_pings_of(self, other: Self) -> Self {
        let mask = Target::Gateway.mask();
        Self {
            may_answer: self.may_answer & mask | other.may_answer & !mask,
            may_be_silent: self.may_be_silent & mask | other.may_be_silent & !mask,
        }
    }

    /// Makes the targets that answer undecided, because the results are old.
    pub const fn expired(self) -> Self {
        Self { may_be_silent: self.may_be_silent | self.may_answer, ..self }
    }

    /// Returns the results that remain possible if every undecided target turns out to be silent.
    pub const fn at_worst(self) -> Self {
        Self { may_answer: self.answering(), ..self }
    }

    pub const fn may_any_answer(self) -> bool {
        self.may_answer != 0
    }

    pub const fn count_silent(self) -> u32 {
        self.silent().count_ones()
    }

    /// Returns whether a target answers this node, and is silent for `other`.
    pub const fn outreaches(self, other: Self) -> bool {
        self.answering() & other.silent() != 0
    }

    /// Returns whether that is so, or may be once the undecided targets have a result.
    pub const fn may_outreach(self, other: Self) -> bool {
        self.may_answer & other.may_be_silent != 0
    }

    const fn answering(self) -> u16 {
        self.may_answer & !self.may_be_silent
    }

    const fn silent(self) -> u16 {
        self.may_be_silent & !self.may_answer
    }
}

/// One node's part in the inquiry for a group. A node that cannot hold the group relays those of the others.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[cfg_attr(feature = "serde", derive(serde::Serialize, serde::Deserialize))]
pub struct Inquiry {
    /// True if heartbeats suggest that the sender is cut off or lossy. That asks all nodes to probe.
    pub is_in_doubt: bool,
    pub results: ProbeResults,
}

impl Inquiry {
    pub const NONE: Self = Self { is_in_doubt: false, results: ProbeResults::NONE };

    pub const fn is_none(&self) -> bool {
        !self.is_in_doubt && self.results.may_answer == 0 && self.results.may_be_silent == 0
    }
}

#[cfg(test)]
mod tests {
    use super::ProbeResult::{Answers, Silent, Undecided};
    use super::{ProbeResults, Target};

    #[test]
    fn only_an_answer_against_silence_of_the_same_target_decides() {
        for target in [Target::Gateway, Target::Ping(0), Target::Ping(14)] {
            let only = |result: Option<_>| {
                result.map_or(ProbeResults::NONE, |result| ProbeResults::NONE.with(target, result))
            };
            let all = [Some(Answers), Some(Undecided), Some(Silent), None];
            for (one, other) in all.into_iter().flat_map(|one| all.map(|other| (one, other))) {
                let is_decided = (one, other) == (Some(Answers), Some(Silent));
                let is_possible =
                    matches!((one, other), (Some(Answers | Undecided), Some(Undecided | Silent)));
                let found = (only(one).outreaches(only(other)), only(one).may_outreach(only(other)));
                assert_eq!(found, (is_decided, is_possible), "{target:?}: {one:?}, {other:?}");
            }
            let elsewhere = ProbeResults::NONE.with(Target::Ping(3), Silent);
            assert!(!only(Some(Answers)).may_outreach(elsewhere));
            assert_eq!(only(Some(Answers)).expired(), only(Some(Undecided)));
        }
    }
}
