//! The report format of all benchmarks: a description of the machine and tables, printed as Markdown and
//! written to `NAME.md` and `NAME.json`.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use agent_tests::lab::systemd::Systemd;
use anyhow::{Context as _, Result, ensure};
use serde::Serialize;
use serde_json::Value;

use crate::plot::Plot;

/// Headings of the columns that belong to the median before them.
const STATISTICS: [&str; 2] = ["p99", "max"];

/// Software versions, by name.
pub type Versions = BTreeMap<String, String>;

#[derive(Debug, Default, Serialize)]
pub struct Report {
    pub name: &'static str,
    /// CPU model and count, and kernel release.
    pub machine: String,
    /// The versions of the other software that was measured.
    pub versions: Versions,
    /// The method, and the errors of failed runs.
    pub notes: Vec<String>,
    /// What could not be measured, and why.
    pub skipped: Vec<String>,
    pub tables: Vec<Table>,
    /// Written to `NAME.svg`.
    #[serde(skip)]
    pub plot: Option<Plot>,
    /// Violations. If there are any, the benchmark fails after publishing the report.
    pub failures: Vec<String>,
}

#[derive(Debug, Serialize)]
pub struct Table {
    pub title: String,
    pub columns: Vec<String>,
    /// Numbers and texts, as many as there are columns; null is shown as `-`.
    pub rows: Vec<Vec<Value>>,
}

/// Summary statistics of a set of samples; NaN if it is empty.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Summary {
    pub median: f64,
    /// The smallest value that 99 % do not exceed: with fewer than 100 values, the maximum.
    pub p99: f64,
    pub max: f64,
}

impl Report {
    pub fn new(name: &'static str) -> Self {
        Self { name, machine: machine(), ..Self::default() }
    }

    pub fn note(&mut self, text: impl Into<String>) {
        self.notes.push(text.into());
    }

    /// Adds a table; one without rows is left out.
    pub fn table(&mut self, title: impl Into<String>, columns: &[&str], rows: Vec<Vec<Value>>) {
        if !rows.is_empty() {
            let columns = columns.iter().map(|column| (*column).to_owned()).collect();
            self.tables.push(Table { title: title.into(), columns, rows });
        }
    }

    /// Prints the report, writes it into `directory` if there is one, and fails if something failed.
    pub fn publish(&self, directory: Option<&Path>) -> Result<()> {
        let text = self.markdown();
        println!("{text}");
        if let Some(directory) = directory {
            fs::create_dir_all(directory)?;
            let mut files = vec![("md", text), ("json", serde_json::to_string_pretty(self)?)];
            files.extend(self.plot.as_ref().map(|plot| ("svg", plot.svg())));
            for (kind, content) in files {
                let path = directory.join(format!("{}.{kind}", self.name));
                fs::write(&path, content).with_context(|| format!("cannot write {}", path.display()))?;
            }
        }
        ensure!(self.failures.is_empty(), "{} failed:\n{}", self.name, self.failures.join("\n"));
        Ok(())
    }

    fn markdown(&self) -> String {
        let mut text = format!("# bench {}\n\n{}\n", self.name, self.machine);
        for (software, version) in &self.versions {
            let _ = writeln!(text, "- {software} {version}");
        }
        for note in &self.notes {
            let _ = write!(text, "\n{note}\n");
        }
        text + &self.results()
    }

    /// Formats the tables, followed by what was skipped.
    pub fn results(&self) -> String {
        let tables = self.tables.iter().map(Table::markdown);
        tables.chain(self.skipped.iter().map(|reason| format!("\nSkipped: {reason}\n"))).collect()
    }

    /// Removes the tables and columns whose headings are among these (for a table, its start), and all empty columns.
    pub fn omit(&mut self, headings: &[&str]) {
        self.tables.retain(|table| !headings.iter().any(|heading| table.title.starts_with(heading)));
        self.tables.iter_mut().for_each(|table| table.omit(headings));
    }
}

impl Table {
    fn omit(&mut self, headings: &[&str]) {
        for index in (0..self.columns.len()).rev() {
            let heading = &self.columns[index];
            let median = self.columns[..=index].iter().rfind(|name| !STATISTICS.contains(&name.as_str()));
            let is_named = median.into_iter().chain([heading]).any(|name| headings.contains(&name.as_str()));
            if is_named || self.rows.iter().all(|row| row[index].is_null()) {
                self.columns.remove(index);
                for row in &mut self.rows {
                    row.remove(index);
                }
            }
        }
    }

    /// Columns are padded, so that the table can be read in a terminal too.
    pub fn markdown(&self) -> String {
        let shown = |cell: &Value| match cell.as_str() {
            Some(text) => text.to_owned(),
            None if cell.is_null() => "-".to_owned(),
            None => cell.to_string(),
        };
        let mut lines = vec![self.columns.clone()];
        lines.extend(self.rows.iter().map(|row| row.iter().map(shown).collect()));
        let width = |column: usize| lines.iter().map(|line: &Vec<String>| line[column].chars().count()).max();
        let widths: Vec<usize> = (0..self.columns.len()).map(|column| width(column).unwrap_or(0)).collect();
        lines.insert(1, widths.iter().map(|width| "-".repeat(*width)).collect());
        let mut text = format!("\n**{}**\n\n", self.title);
        for line in &lines {
            for (cell, width) in line.iter().zip(&widths) {
                let _ = write!(text, "| {cell:width$} ");
            }
            text += "|\n";
        }
        text
    }
}

impl Summary {
    pub fn from_samples(values: impl IntoIterator<Item = f64>) -> Self {
        let mut sorted: Vec<f64> = values.into_iter().collect();
        sorted.sort_by(f64::total_cmp);
        let at = |rank: usize| sorted.get(rank.saturating_sub(1)).copied().unwrap_or(f64::NAN);
        let count = sorted.len();
        let median = f64::midpoint(at(count.div_ceil(2)), at(count / 2 + 1));
        Self { median, p99: at((count * 99).div_ceil(100)), max: at(count) }
    }

    /// Median, p99 and maximum as cells.
    pub fn cells(self, digits: i32) -> [Value; 3] {
        [self.median, self.p99, self.max].map(|value| rounded(value, digits))
    }
}

/// Rounds to `digits` decimal places; returns null for NaN.
pub fn rounded(value: f64, digits: i32) -> Value {
    let scale = 10_f64.powi(digits);
    let value = (value * scale).round() / scale;
    if digits == 0 && value.is_finite() { Value::from(value as i64) } else { Value::from(value) }
}

/// Returns the upstream versions of Debian packages on a machine.
pub fn package_versions(machine: &Systemd, packages: &[&str]) -> Result<Versions> {
    let query = ["dpkg-query", "-W", "-f", "${Package} ${source:Upstream-Version}\n"];
    let output = machine.exec(&[&query[..], packages].concat())?;
    let pairs = output.lines().filter_map(|line| line.split_once(' '));
    Ok(pairs.map(|(package, version)| (package.to_owned(), version.to_owned())).collect())
}

/// Describes the CPUs and the kernel.
pub fn machine() -> String {
    let cpuinfo = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpuinfo.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let count = std::thread::available_parallelism().map_or(1, usize::from);
    let kind = if cpuinfo.contains(" hypervisor") { " (virtual machine)" } else { "" };
    format!(
        "{count} x {}{kind}, Linux {}",
        model.map_or("unknown processor", |(_, name)| name.trim()),
        kernel()
    )
}

/// The kernel's release, such as `6.18.4-amd64`.
pub fn kernel() -> String {
    fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned()
}

#[cfg(test)]
mod tests {
    use super::{Report, Summary, rounded};

    #[test]
    fn median_p99_and_maximum() {
        assert_eq!(Summary::from_samples([3.0, 1.0, 2.0]), Summary { median: 2.0, p99: 3.0, max: 3.0 });
        assert_eq!(
            Summary::from_samples((1..=200).map(f64::from)),
            Summary { median: 100.5, p99: 198.0, max: 200.0 }
        );
        assert!(Summary::from_samples([]).median.is_nan());
    }

    #[test]
    fn an_omitted_column_takes_its_statistics_with_it() {
        let mut report = Report::new("sample");
        let row = [1.0, 2.0, 3.0, 4.0, 5.0, 6.0, f64::NAN].map(|value| rounded(value, 0));
        report.table("kept", &["a", "p99", "max", "b", "p99", "max", "empty"], vec![row.to_vec()]);
        report.table("details", &["c"], vec![vec![7.into()]]);
        report.omit(&["a", "p99", "details"]);
        assert_eq!(report.results(), "\n**kept**\n\n| b | max |\n| - | --- |\n| 4 | 6   |\n");
    }

    #[test]
    fn a_report_is_written_in_both_forms_also_when_something_failed() {
        let mut report = Report::new("sample");
        report.table("sizes", &["size", "ms"], vec![vec!["small".into(), rounded(1.254, 2)]]);
        report.table("none", &["size"], Vec::new());
        report.failures.push("two servers at once".to_owned());
        let directory = tempfile::tempdir().expect("a directory");
        let error = report.publish(Some(directory.path())).expect_err("a failure");
        assert!(error.to_string().contains("two servers at once"));
        let read = |file: &str| std::fs::read_to_string(directory.path().join(file)).expect(file);
        assert!(read("sample.md").contains("| small | 1.25 |"), "{}", read("sample.md"));
        let json: serde_json::Value = serde_json::from_str(&read("sample.json")).expect("JSON");
        assert_eq!(json["tables"][0]["rows"][0][1], 1.25);
        assert_eq!(json["tables"].as_array().map(Vec::len), Some(1));
    }
}
