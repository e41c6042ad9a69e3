//! Detects performance regressions, by comparing each benchmark result with its budget.

use anyhow::Result;

use super::budgets::{Budgets, Platform};
use super::{Class, Measured};

/// The result of comparing one item with its budget.
#[derive(Debug)]
pub(super) struct Finding {
    pub class: Class,
    pub item: String,
    pub budget: Option<f64>,
    pub measured: Option<f64>,
    /// The highest accepted value.
    pub limit: Option<f64>,
    pub verdict: Verdict,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    Within,
    Above,
    /// So far below the budget that a regression would go unnoticed.
    FarBelow,
    /// Measured, but not in the file.
    NoBudget,
    /// In the file, but not measured any more.
    Gone,
}

impl Verdict {
    pub(super) const fn fails(self) -> bool {
        match self {
            Self::Within | Self::FarBelow => false,
            Self::Above | Self::NoBudget | Self::Gone => true,
        }
    }
}

impl Finding {
    /// Describes the problem and its fix.
    pub(super) fn advice(&self) -> Option<String> {
        let digits = self.class.digits();
        let shown =
            |value: Option<f64>| value.map_or_else(|| "none".to_owned(), |value| format!("{value:.digits$}"));
        let percent = self.measured.zip(self.budget).map_or(0.0, |(is, was)| (is / was - 1.0) * 100.0);
        let what = match self.verdict {
            Verdict::Within => return None,
            Verdict::Above => format!(
                "{percent:+.1} %, at most {} is accepted. Make it cheaper, or accept it with the reason in the commit message",
                shown(self.limit)
            ),
            Verdict::FarBelow => {
                format!("{percent:+.1} %: too loose to catch a regression. Tighten the budget")
            }
            Verdict::NoBudget => "it is new. Give it a budget".to_owned(),
            Verdict::Gone => "it is not measured any more. If that is meant, take it out".to_owned(),
        };
        let item = &self.item;
        let budget = shown(self.budget);
        let measured = shown(self.measured);
        let label = self.class.label();
        Some(format!(
            "{label} of {item:?}: budget {budget}, measured {measured}: {what}: cargo xtask bench guard --update"
        ))
    }
}

/// Compares all figures measured on `platform`, except those of skipped classes.
pub(super) fn compare(budgets: &Budgets, measured: &Measured, platform: &Platform) -> Result<Vec<Finding>> {
    let mut findings = Vec::new();
    for class in Class::ALL.into_iter().filter(|class| !measured.skipped.contains_key(class)) {
        let tolerance = budgets.tolerance(class)?;
        // Lower figures on another kernel are not due to xbeat.
        let (above, below) = if class.depends_on_kernel() && platform.kernel != budgets.baseline.kernel {
            (tolerance.other_kernel.unwrap_or(tolerance.above), f64::INFINITY)
        } else {
            (tolerance.above, tolerance.below)
        };
        // The cost of a call depends on the processor's mitigations, and it is most of a cheap frame's time.
        let overhead = if class == Class::Ratio { measured.overhead_ratio } else { 0.0 };
        let current = measured.figures.get(&class);
        let budgeted = budgets.budget.get(&class);
        for (item, value) in current.into_iter().flatten() {
            let budget = budgeted.and_then(|budgeted| budgeted.get(item)).copied();
            let limit = budget.map(|budget| budget * (1.0 + above / 100.0) + overhead);
            let verdict = match budget.zip(limit) {
                None => Verdict::NoBudget,
                Some((_, limit)) if *value > limit => Verdict::Above,
                Some((budget, _)) if *value < budget * (1.0 - below / 100.0) => Verdict::FarBelow,
                Some(_) => Verdict::Within,
            };
            let item = item.clone();
            let measured = Some(*value);
            findings.push(Finding { class, item, budget, measured, limit, verdict });
        }
        for (item, budget) in budgeted.into_iter().flatten() {
            if current.is_none_or(|current| !current.contains_key(item)) {
                let item = item.clone();
                let budget = Some(*budget);
                let verdict = Verdict::Gone;
                findings.push(Finding { class, item, budget, measured: None, limit: None, verdict });
            }
        }
    }
    Ok(findings)
}

#[cfg(test)]
mod tests {
    use super::{Verdict, compare};
    use crate::guard::budgets::{Budgets, Platform};
    use crate::guard::{Class, Measured};

    /// 3 % above and 10 % below are accepted, 40 % above on other kernels.
    const BUDGETS: &str = "[tolerance]\nverified = { above = 3, below = 10, other_kernel = 40 }\n\
        translated = { above = 3, below = 10 }\njited = { above = 3, below = 10, other_kernel = 40 }\n\
        ratio = { above = 3, below = 10 }\ncallgrind = { above = 3, below = 10 }\n\
        round = { above = 0, below = 0 }\nbackground = { above = 3, below = 10 }\n\
        [baseline]\narch = \"x86_64\"\nkernel = \"6.18\"\n\
        [budget]\nverified = { item = 100 }\njited = { item = 100 }\nratio = { item = 100 }\ncallgrind = { item = 100 }\n";

    #[test]
    fn figures_are_compared_within_their_tolerances() {
        let budgets = Budgets::parse(BUDGETS).expect("budgets");
        for (class, kernel, item, value, expected) in [
            (Class::Ratio, "6.18", "item", 103.0, &[Verdict::Within][..]),
            (Class::Ratio, "6.18", "item", 103.1, &[Verdict::Above]),
            (Class::Ratio, "6.18", "item", 90.0, &[Verdict::Within]),
            (Class::Ratio, "6.18", "item", 89.9, &[Verdict::FarBelow]),
            (Class::Ratio, "6.18", "new", 1.0, &[Verdict::NoBudget, Verdict::Gone]),
            // Only the eBPF figures vary between kernels.
            (Class::Verified, "5.10", "item", 139.0, &[Verdict::Within]),
            (Class::Verified, "5.10", "item", 141.0, &[Verdict::Above]),
            (Class::Jited, "5.10", "item", 10.0, &[Verdict::Within]),
            (Class::Callgrind, "5.10", "item", 104.0, &[Verdict::Above]),
        ] {
            let mut measured = Measured::default();
            measured.add(class, item, value);
            let others: Vec<Class> = Class::ALL.into_iter().filter(|other| *other != class).collect();
            measured.skip(&others, "not asked for");
            let platform = Platform { arch: "x86_64".to_owned(), kernel: kernel.to_owned() };
            let findings = compare(&budgets, &measured, &platform).expect("judged");
            let verdicts: Vec<Verdict> = findings.iter().map(|finding| finding.verdict).collect();
            assert_eq!(verdicts, expected, "{class:?} {value} on {kernel}");
            for finding in findings {
                let advice = finding.advice().unwrap_or_default();
                assert_eq!(advice.contains("bench guard --update"), finding.verdict != Verdict::Within);
                assert!(finding.verdict != Verdict::Above || advice.contains("at most 1"), "{advice}");
            }
        }
        assert!(Verdict::Above.fails() && Verdict::NoBudget.fails() && Verdict::Gone.fails());
        assert!(!Verdict::Within.fails() && !Verdict::FarBelow.fails());
    }

    #[test]
    fn the_overhead_of_a_test_run_raises_only_the_limits_of_times() {
        let budgets = Budgets::parse(BUDGETS).expect("budgets");
        for (class, value, expected) in [
            (Class::Ratio, 112.0, Verdict::Within),
            (Class::Ratio, 114.0, Verdict::Above),
            (Class::Callgrind, 112.0, Verdict::Above),
        ] {
            let mut measured = Measured { overhead_ratio: 10.0, ..Measured::default() };
            measured.add(class, "item", value);
            let findings = compare(&budgets, &measured, &budgets.baseline).expect("judged");
            let finding = findings.iter().find(|finding| finding.class == class).expect("a finding");
            assert_eq!(finding.verdict, expected, "{class:?} {value}");
        }
    }
}
