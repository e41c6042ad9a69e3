//! Parses and updates the budgets file: hand-written tolerances and comments, then a marker, then the figures
//! that `--update` writes.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;

use super::{Class, Figures, Measured};
use crate::report::kernel;

/// `--update` rewrites this line and everything below it.
const MARKER: &str = "# ---- measured ----\n";
const GENERATED_COMMENT: &str =
    "# Written by `cargo xtask bench guard --update`; remarks below this line are lost.\n";

/// Allowed deviation of a figure from its budget, in percent.
#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Tolerance {
    pub above: f64,
    pub below: f64,
    /// Replaces `above` on a kernel of another series than the one in `[baseline]`.
    pub other_kernel: Option<f64>,
}

/// The architecture and kernel on which figures were measured.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Platform {
    pub arch: String,
    /// The series, such as `6.18`.
    pub kernel: String,
}

impl Platform {
    pub(super) fn current() -> Self {
        let series: Vec<String> = kernel().split(['.', '-']).take(2).map(str::to_owned).collect();
        Self { arch: std::env::consts::ARCH.to_owned(), kernel: series.join(".") }
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Budgets {
    tolerance: BTreeMap<Class, Tolerance>,
    pub baseline: Platform,
    #[serde(default)]
    pub budget: Figures,
}

impl Budgets {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let budgets: Self = toml::from_str(text)?;
        for class in Class::ALL {
            let Tolerance { above, below, other_kernel } = budgets.tolerance(class)?;
            let are_valid = [above, below, other_kernel.unwrap_or(0.0)].iter().all(|value| *value >= 0.0);
            ensure!(are_valid, "[tolerance] {}: percent, not below zero", class.key());
        }
        for (class, items) in &budgets.budget {
            for (item, value) in items {
                ensure!(*value > 0.0, "[budget.{}] {item:?}: above zero", class.key());
            }
        }
        Ok(budgets)
    }

    pub(super) fn tolerance(&self, class: Class) -> Result<Tolerance> {
        self.tolerance.get(&class).copied().with_context(|| format!("[tolerance] lacks {}", class.key()))
    }

    /// Returns `text` with the measured figures replacing the old ones. Unmeasured classes are unchanged.
    pub(super) fn updated(&self, text: &str, measured: &Measured, baseline: &Platform) -> Result<String> {
        let (head, _) =
            text.split_once(MARKER).with_context(|| format!("the file lacks the line {MARKER}"))?;
        let mut new = format!("{head}{MARKER}{GENERATED_COMMENT}\n[baseline]\n");
        let _ = write!(new, "arch = {:?}\nkernel = {:?}\n", baseline.arch, baseline.kernel);
        for class in Class::ALL {
            let Some(items) = measured.figures.get(&class).or_else(|| self.budget.get(&class)) else {
                continue;
            };
            let _ = write!(new, "\n[budget.{}]\n", class.key());
            for (item, value) in items {
                let _ = writeln!(new, "{item:?} = {value:.*}", class.digits());
            }
        }
        Ok(new)
    }
}

#[cfg(test)]
mod tests {
    use super::{Budgets, Platform};
    use crate::guard::{Class, Measured};

    const HEAD: &str = "# A remark.\n[tolerance]\nverified = { above = 3, below = 10, other_kernel = 40 } # why\n\
        translated = { above = 3, below = 10 }\njited = { above = 3, below = 10 }\nratio = { above = 60.5, below = 60 }\n\
        callgrind = { above = 3, below = 10 }\n\
        round = { above = 0, below = 0 }\nbackground = { above = 3, below = 10 }\n\n";
    const TAIL: &str = "# ---- measured ----\n[baseline]\narch = \"x86_64\"\nkernel = \"6.18\"\n\
        [budget.verified]\nxbeat = 100\ngone = 3\n[budget.callgrind]\n\"tick, 2 nodes\" = 7\n";

    #[test]
    fn errors_in_the_file_are_found() {
        let file = format!("{HEAD}{TAIL}");
        for (from, to, expected) in [
            ("[budget.verified]", "[budget.verifed]", "verifed"),
            ("ratio = { above = 60.5, below = 60 }\n", "", "lacks ratio"),
            ("above = 60.5", "above = -1", "not below zero"),
            ("above = 60.5", "abov = 1", "abov"),
            ("xbeat = 100", "xbeat = 0", "above zero"),
            ("kernel = \"6.18\"", "", "kernel"),
        ] {
            assert!(file.contains(from), "{from}");
            let error = format!("{:#}", Budgets::parse(&file.replace(from, to)).expect_err(to));
            assert!(error.contains(expected), "{expected} in {error}");
        }
    }

    #[test]
    fn an_update_keeps_manual_entries_and_unmeasured_classes() {
        let text = format!("{HEAD}{TAIL}");
        let old = Budgets::parse(&text).expect("budgets");
        let mut measured = Measured::default();
        measured.add(Class::Verified, "xbeat", 120.0);
        measured.add(Class::Ratio, "forged", 0.12345);
        let baseline = Platform { arch: "x86_64".to_owned(), kernel: "6.19".to_owned() };
        let new = old.updated(&text, &measured, &baseline).expect("written");
        assert!(new.starts_with(HEAD), "{new}");
        let read = Budgets::parse(&new).expect("budgets");
        assert_eq!(read.baseline, baseline);
        assert_eq!(read.budget[&Class::Verified].len(), 1, "{new}");
        assert_eq!(read.budget[&Class::Verified]["xbeat"], 120.0);
        assert_eq!(read.budget[&Class::Ratio]["forged"], 0.123);
        assert_eq!(read.budget[&Class::Callgrind], old.budget[&Class::Callgrind]);
        assert_eq!(read.updated(&new, &measured, &baseline).expect("written"), new, "the same again");
        assert!(old.updated(HEAD, &measured, &baseline).is_err(), "no marker");
    }
}
