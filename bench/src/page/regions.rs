//! Edits the generated regions of a Markdown page.
//!
//! Each region records its [`Provenance`] in a comment. The region [`ENVIRONMENT`] summarizes them all, so it
//! stays accurate when only some regions are regenerated.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

use crate::report::Versions;

pub(super) const ENVIRONMENT: &str = "environment";

/// When, where and with which software a region was measured.
#[derive(Serialize, Deserialize)]
pub(super) struct Provenance {
    pub date: String,
    pub machine: String,
    pub versions: Versions,
}

pub(super) struct Page {
    pub text: String,
}

impl Page {
    /// Returns the names of all regions, in order.
    pub(super) fn regions(&self) -> impl Iterator<Item = &str> {
        comments(&self.text, "<!-- begin ")
    }

    pub(super) fn update(&mut self, name: &str, provenance: &Provenance, results: &str) -> Result<()> {
        self.replace(name, &format!("<!-- measured {} -->\n{results}", serde_json::to_string(provenance)?))
    }

    /// Lists the dates, the other software, and the machine and xbeat version of each region.
    pub(super) fn environment(&self) -> Result<String> {
        let mut dates = BTreeSet::new();
        let mut setups = BTreeMap::<String, Vec<String>>::new();
        let mut software = BTreeMap::<String, BTreeSet<String>>::new();
        for name in self.regions() {
            let Some(mut provenance) = self.provenance(name)? else { continue };
            dates.insert(provenance.date);
            let xbeat = provenance.versions.remove("xbeat").unwrap_or_default();
            let setup = format!("**xbeat {xbeat}** on {}", provenance.machine);
            setups.entry(setup).or_default().push(format!("`{name}`"));
            for (package, version) in provenance.versions {
                software.entry(package).or_default().insert(version);
            }
        }
        let setups = setups.into_iter().map(|(setup, names)| format!("- {setup}: {}\n", names.join(", ")));
        let software =
            software.into_iter().map(|(package, versions)| format!("{package} {}", join(versions, " and ")));
        Ok(format!(
            "\n{}- **Date**: {}\n- **Software**: {}\n",
            join(setups, ""),
            join(dates, ", "),
            join(software, ", ")
        ))
    }

    fn provenance(&self, name: &str) -> Result<Option<Provenance>> {
        let json = comments(&self.text[self.range(name)?], "<!-- measured ").next();
        json.map(serde_json::from_str)
            .transpose()
            .with_context(|| format!("invalid comment in region {name}"))
    }

    pub(super) fn replace(&mut self, name: &str, content: &str) -> Result<()> {
        let range = self.range(name)?;
        self.text.replace_range(range, &format!("{content}\n"));
        Ok(())
    }

    /// Returns the position of the text between a region's markers.
    pub(super) fn range(&self, name: &str) -> Result<Range<usize>> {
        let begin = format!("<!-- begin {name} -->\n");
        let end = format!("<!-- end {name} -->");
        let start =
            self.text.find(&begin).with_context(|| format!("the page has no region {name}"))? + begin.len();
        let length = self.text[start..].find(&end).with_context(|| format!("the page lacks {end}"))?;
        Ok(start..start + length)
    }
}

/// Returns the rest of each one-line HTML comment that starts with `prefix`.
fn comments<'a>(text: &'a str, prefix: &'a str) -> impl Iterator<Item = &'a str> {
    text.lines().filter_map(move |line| line.strip_prefix(prefix)?.strip_suffix(" -->"))
}

fn join(items: impl IntoIterator<Item = String>, separator: &str) -> String {
    items.into_iter().collect::<Vec<_>>().join(separator)
}

#[cfg(test)]
mod tests {
    use super::{ENVIRONMENT, Page, Provenance};

    fn provenance(date: &str, machine: &str, version: &str) -> Provenance {
        Provenance {
            date: date.into(),
            machine: machine.into(),
            versions: [("frr".into(), version.into())].into(),
        }
    }

    fn measured_page() -> Page {
        let regions =
            [ENVIRONMENT, "a", "b"].map(|name| format!("<!-- begin {name} -->\n<!-- end {name} -->\n"));
        let mut page = Page { text: regions.join("prose\n") };
        for name in ["a", "b"] {
            page.update(name, &provenance("2026-01-01", "small", "8"), &format!("old {name}")).unwrap();
        }
        page
    }

    #[test]
    fn an_update_keeps_the_rest_and_lists_all_dates_and_versions() {
        let mut page = measured_page();
        page.update("a", &provenance("2026-02-02", "small", "9"), "new a").unwrap();
        page.replace(ENVIRONMENT, &page.environment().unwrap()).unwrap();
        for expected in ["new a\n<!-- end a -->\nprose", "old b", "2026-01-01, 2026-02-02\n", "frr 8 and 9\n"]
        {
            assert!(page.text.contains(expected), "{expected}: {}", page.text);
        }
        assert!(!page.text.contains("old a"));
    }

    #[test]
    fn each_region_is_listed_with_its_machine() {
        let mut page = measured_page();
        page.update("a", &provenance("2026-02-02", "large", "9"), "new a").unwrap();
        let text = page.environment().unwrap();
        assert!(text.contains("large: `a`\n") && text.contains("small: `b`\n"), "{text}");
    }
}
