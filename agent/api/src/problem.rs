//! What is wrong, and what to do about it. Lower layers have findings of their own, which know more; what people see of them is a [`Problem`].

use crate::sentence::{Command, Sentence};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// What has happened, and what it means.
    pub what: Sentence,
    /// What to do now. Empty if `what` says all.
    pub remedy: Sentence,
}

impl Problem {
    pub fn new(what: impl Into<Sentence>, remedy: impl Into<Sentence>) -> Self {
        Self { what: what.into(), remedy: remedy.into() }
    }

    /// Something for which nobody can do anything, or only what it says itself.
    pub fn of(what: impl Into<Sentence>) -> Self {
        Self::new(what, "")
    }

    /// Two nodes have different files.
    pub fn of_difference(what: impl Into<Sentence>) -> Self {
        let reload = Command::new("xbeat reload").on_each_node();
        Self::new(what, Sentence::from("make the files the same, then run ") + reload)
    }
}

/// As `xbeat status` prints it. A remedy that is no sentence of its own ends the one before.
impl From<Problem> for Sentence {
    fn from(Problem { what, remedy }: Problem) -> Self {
        let joint = match remedy.chars().next() {
            None => "",
            Some(first) if !first.is_lowercase() => ". ",
            Some(_) if what.contains(": ") => "; ",
            Some(_) => ": ",
        };
        what + joint + remedy
    }
}

#[cfg(test)]
mod tests {
    use super::{Problem, Sentence};

    #[test]
    fn a_problem_reads_as_one_sentence_or_two() {
        for (what, remedy, expected) in [
            ("beta is off", "", "beta is off"),
            ("beta is off", "switch it on", "beta is off: switch it on"),
            ("beta differs: group web", "run `xbeat reload`", "beta differs: group web; run `xbeat reload`"),
            ("web waits for beta", "Start beta", "web waits for beta. Start beta"),
            ("web stays on beta", "`xbeat status` says why", "web stays on beta. `xbeat status` says why"),
        ] {
            assert_eq!(&*Sentence::from(Problem::new(what, remedy)), expected);
        }
    }
}
