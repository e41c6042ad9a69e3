//! `cargo xtask bench report`: runs the benchmarks of `docs/internals/benchmarks.md`, and writes their tables into it.

mod comparisons;
mod regions;
mod sections;
mod summary;

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use agent_tests::lab::agent::xbeat_binary;
use agent_tests::lab::clock;
use agent_tests::lab::installation::released_binary;
use anyhow::{Context as _, Result, ensure};
use clap::Parser as _;
use clap::builder::PossibleValuesParser;
use jiff::Timestamp;

use self::comparisons::HEADLINES;
use self::regions::{ENVIRONMENT, Page, Provenance};
use self::sections::{SECTIONS, Section};
use self::summary::SUMMARY;
use crate::benchmark::Benchmark;

/// Relative to the workspace root, where xtask starts the benchmarks.
const PATH: &str = "docs/internals/benchmarks.md";
const README: &str = "README.md";
/// Keeps the durations within the limits of the benchmarks' options.
const SCALE_MAX: u32 = 10;

/// Regenerate the tables of docs/internals/benchmarks.md; several hours
#[derive(clap::Args)]
pub struct Args {
    /// Only these tables
    #[arg(long, value_name = "TABLE", value_delimiter = ',', value_parser = section_names())]
    only: Vec<String>,
    /// Multiply the run counts and durations
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(SCALE_MAX)))]
    scale: u32,
    /// Print each table's benchmark instead of running it
    #[arg(long)]
    list: bool,
    /// Measure nothing, and only derive the summary of the page and the README from the tables
    #[arg(long, conflicts_with_all = ["only", "scale"])]
    summary: bool,
    /// Write to copies of the page and the README in this directory; any build may be measured
    #[arg(long, value_name = "DIR")]
    draft: Option<PathBuf>,
}

/// Saves the page after each section, and continues if one fails. The full reports go to `out/SECTION`.
pub fn run(args: &Args, out: Option<&Path>) -> Result<()> {
    let sections = SECTIONS.iter().filter(|section| args.selects(section.name));
    if args.list {
        let lines: String =
            sections.map(|section| format!("{}: {}\n", section.name, section.command(args.scale))).collect();
        return Ok(io::stdout().write_all(lines.as_bytes())?);
    }
    let root = args.draft.as_deref().unwrap_or(Path::new(""));
    if args.draft.is_some() {
        copy_pages(root)?;
    }
    let page = read(&root.join(PATH))?;
    if args.summary {
        return save(root, page);
    }
    ensure!(
        args.draft.is_some() || is_packaged()?,
        "{PATH} needs the packaged binary: run `cargo xtask bench report`"
    );
    SECTIONS.iter().try_for_each(|section| page.range(section.name).map(drop))?;
    let mut failed = Vec::new();
    for section in sections {
        if let Err(error) = regenerate(root, section, args.scale, out) {
            clock::check_interrupt()?;
            eprintln!("error: {}: {error:#}", section.name);
            failed.push(section.name);
        }
    }
    ensure!(failed.is_empty(), "some tables were not updated: repeat with `--only {}`", failed.join(","));
    Ok(())
}

impl Args {
    fn selects(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|only| only == name)
    }
}

fn section_names() -> PossibleValuesParser {
    PossibleValuesParser::new(SECTIONS.iter().map(|section| section.name))
}

/// Returns whether an optimized benchmark measures the packaged binary.
fn is_packaged() -> Result<bool> {
    Ok(!cfg!(debug_assertions) && xbeat_binary()?.canonicalize()? == released_binary()?.canonicalize()?)
}

/// Copies the pages that a draft does not have yet.
fn copy_pages(draft: &Path) -> Result<()> {
    fs::create_dir_all(draft.join("docs/internals"))
        .with_context(|| format!("cannot create {}", draft.display()))?;
    let mut missing = [PATH, README].into_iter().filter(|path| !draft.join(path).exists());
    missing.try_for_each(|path| write(&draft.join(path), &read(Path::new(path))?.text))
}

fn regenerate(root: &Path, section: &Section, scale: u32, out: Option<&Path>) -> Result<()> {
    let command = section.command(scale);
    eprintln!("{}: {command}", section.name);
    let mut report = parse(&command)?.run()?;
    report.publish(out.map(|directory| directory.join(section.name)).as_deref())?;
    report.omit(section.omit);
    let mut results = format!("{}\nCommand: `cargo xtask bench {command}`\n", report.results());
    if let Some(plot) = &report.plot {
        let file = format!("{}.svg", section.name);
        write(&root.join(PATH).with_file_name(&file), &plot.svg())?;
        results = format!("\n![{}]({file})\n{results}", plot.title);
    }
    report.versions.insert("xbeat".to_owned(), env!("CARGO_PKG_VERSION").to_owned());
    let date = Timestamp::now().strftime("%F").to_string();
    let provenance = Provenance { date, machine: report.machine, versions: report.versions };
    // The prose may have been edited during the run.
    let mut page = read(&root.join(PATH))?;
    page.update(section.name, &provenance, &results)?;
    save(root, page)
}

/// Writes the page and the README, with everything that is derived from the tables.
fn save(root: &Path, mut page: Page) -> Result<()> {
    let mut readme = read(&root.join(README))?;
    for what in derive(&mut page, &mut readme)? {
        eprintln!("note: the summary has no figures for \"{what}\"");
    }
    write(&root.join(PATH), &page.text)?;
    write(&root.join(README), &readme.text)
}

/// Updates the summaries and the environment. Returns the comparisons without figures.
fn derive(page: &mut Page, readme: &mut Page) -> Result<Vec<&'static str>> {
    let (headlines, _) = summary::generate(page, |comparison| HEADLINES.contains(&comparison.what))?;
    readme.replace(SUMMARY, &headlines)?;
    let (table, missing) = summary::generate(page, |_| true)?;
    page.replace(SUMMARY, &table)?;
    page.replace(ENVIRONMENT, &page.environment()?)?;
    Ok(missing)
}

fn parse(command: &str) -> Result<Benchmark> {
    Ok(Benchmark::try_parse_from(["bench"].into_iter().chain(command.split(' ')))?)
}

fn read(path: &Path) -> Result<Page> {
    Ok(Page { text: fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))? })
}

/// Writes in place, so that the file keeps its owner under sudo.
fn write(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn committed(path: &str) -> Page {
        read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)).unwrap()
    }

    #[test]
    fn the_page_has_one_region_per_section() {
        let names = [SUMMARY, ENVIRONMENT].into_iter().chain(SECTIONS.iter().map(|section| section.name));
        assert_eq!(committed(PATH).regions().collect::<Vec<_>>(), names.collect::<Vec<_>>());
    }

    #[test]
    fn every_headline_is_a_comparison() {
        let is_known =
            |what: &&str| comparisons::COMPARISONS.iter().any(|comparison| comparison.what == *what);
        assert!(HEADLINES.iter().all(is_known));
    }

    #[test]
    fn all_commands_are_valid() {
        for section in SECTIONS {
            for scale in [1, SCALE_MAX] {
                parse(&section.command(scale)).expect(section.name);
            }
        }
    }

    #[test]
    fn the_summary_and_the_readme_agree_with_the_tables() {
        let [mut page, mut readme] = [PATH, README].map(committed);
        derive(&mut page, &mut readme).unwrap();
        for (path, derived) in [(PATH, page), (README, readme)] {
            assert!(derived.text == committed(path).text, "{path}: run `cargo xtask bench report --summary`");
        }
    }
}
