//! Reads the results that nextest writes as JUnit XML.

use anyhow::{Context as _, Result};
use roxmltree::{Document, Node};

use crate::skips;

#[derive(Debug)]
pub(super) struct Case {
    pub(super) binary: String,
    pub(super) name: String,
    pub(super) seconds: f64,
    pub(super) outcome: Outcome,
    pub(super) stdout: String,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Passed,
    /// The test exited successfully, but reported this reason for skipping.
    Skipped(String),
    /// Contains the test's output.
    Failed(String),
}

pub(super) fn parse(text: &str) -> Result<Vec<Case>> {
    let document = Document::parse(text).context("nextest's results are not XML")?;
    document.descendants().filter(|node| node.has_tag_name("testcase")).map(case).collect()
}

fn case(node: Node<'_, '_>) -> Result<Case> {
    let attribute = |name| node.attribute(name).with_context(|| format!("a result has no {name}"));
    let child = |name| node.children().find(|child| child.has_tag_name(name));
    let text = |name| child(name).and_then(|child| child.text()).unwrap_or_default();
    let outcome = match child("failure").or_else(|| child("error")) {
        Some(failure) => {
            let kind = failure.attribute("type").unwrap_or("failure");
            Outcome::Failed(format!(
                "{kind}\n--- stdout\n{}\n--- stderr\n{}\n",
                text("system-out"),
                text("system-err")
            ))
        }
        None => skips::reason_in(text("system-out"))
            .map_or(Outcome::Passed, |reason| Outcome::Skipped(reason.to_owned())),
    };
    Ok(Case {
        binary: attribute("classname")?.to_owned(),
        name: attribute("name")?.to_owned(),
        seconds: attribute("time")?.parse()?,
        outcome,
        stdout: text("system-out").to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use test_support::SKIP_MARKER;

    use super::{Outcome, parse};

    #[test]
    fn a_test_that_reports_a_skip_has_not_passed() {
        let skipped = format!("<system-out>running 1 test\n{SKIP_MARKER}not root\nok</system-out>");
        let failed =
            format!(r#"<failure type="test timeout"/>{skipped}<system-err>Error: late</system-err>"#);
        let case =
            |inner: &str| format!(r#"<testcase name="a::b" classname="c" time="1.5">{inner}</testcase>"#);
        let cases = ["<system-out>ok</system-out>", &skipped, &failed].map(case).concat();
        let cases = parse(&format!("<testsuites><testsuite>{cases}</testsuite></testsuites>")).unwrap();
        assert_eq!((&cases[0].outcome, cases[0].seconds), (&Outcome::Passed, 1.5));
        assert_eq!(cases[1].outcome, Outcome::Skipped("not root".to_owned()));
        assert_matches!(&cases[2].outcome, Outcome::Failed(output) if output.starts_with("test timeout") && output.contains("late")
        );
    }
}
