//! `cargo xtask bench report`: runs the benchmarks of `docs/performance.md`, and writes their tables into it.

mod regions;
mod sections;

use std::fs;
use std::io::{self, Write as _};
use std::path::Path;

use agent_tests::lab::agent::xbeat_binary;
use agent_tests::lab::clock;
use agent_tests::lab::installation::released_binary;
use anyhow::{Context as _, Result, ensure};
use clap::Parser as _;
use clap::builder::PossibleValuesParser;
use jiff::Timestamp;

use self::regions::{Page, Provenance};
use self::sections::{SECTIONS, Section};
use crate::benchmark::Benchmark;
use crate::report;

/// Relative to the workspace root, where xtask starts the benchmarks.
const PATH: &str = "docs/performance.md";
/// Keeps the durations within the limits of the benchmarks' options.
const SCALE_MAX: u32 = 40;

/// Regenerate the tables of docs/performance.md; about an hour
#[derive(clap::Args)]
pub struct Args {
    /// Only these tables; the others must be from the same hardware and kernel
    #[arg(long, value_name = "TABLE", value_delimiter = ',', value_parser = section_names())]
    only: Vec<String>,
    /// Multiply the run counts and durations
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(SCALE_MAX)))]
    scale: u32,
    /// Print each table's benchmark instead of running it
    #[arg(long)]
    list: bool,
}

/// Saves the page after each section, and continues if one fails. The full reports go to `out/SECTION`.
pub fn run(args: &Args, out: Option<&Path>) -> Result<()> {
    let sections = SECTIONS.iter().filter(|section| args.selects(section.name));
    if args.list {
        let lines: String =
            sections.map(|section| format!("{}: {}\n", section.name, section.command(args.scale))).collect();
        return Ok(io::stdout().write_all(lines.as_bytes())?);
    }
    let is_packaged = xbeat_binary()?.canonicalize()? == released_binary()?.canonicalize()?;
    ensure!(
        is_packaged && !cfg!(debug_assertions),
        "{PATH} needs the packaged binary: run `cargo xtask bench report`"
    );
    check_page(&read_page()?, args, &report::machine())?;
    let mut failed = Vec::new();
    for section in sections {
        if let Err(error) = regenerate(section, args.scale, out) {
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

/// Fails if a marker is missing, or if the run would discard results that it does not replace.
fn check_page(page: &Page, args: &Args, machine: &str) -> Result<()> {
    SECTIONS.iter().try_for_each(|section| page.range(section.name).map(drop))?;
    ensure!(
        page.measured_elsewhere(machine)?.iter().all(|name| args.selects(name)),
        "the other tables of {PATH} were not measured on {machine}: regenerate them all, without `--only`"
    );
    Ok(())
}

fn regenerate(section: &Section, scale: u32, out: Option<&Path>) -> Result<()> {
    let command = section.command(scale);
    eprintln!("{}: {command}", section.name);
    let mut report = parse(&command)?.run()?;
    report.publish(out.map(|directory| directory.join(section.name)).as_deref())?;
    report.omit(section.omit);
    let results = format!("{}\nCommand: `cargo xtask bench {command}`\n", report.results());
    report.versions.insert("xbeat".to_owned(), env!("CARGO_PKG_VERSION").to_owned());
    let date = Timestamp::now().strftime("%F").to_string();
    let provenance = Provenance { date, machine: report.machine, versions: report.versions };
    // The prose may have been edited during the run.
    let mut page = read_page()?;
    page.update(section.name, &provenance, &results)?;
    // Written in place, so that the file keeps its owner under sudo.
    fs::write(PATH, page.text).with_context(|| format!("cannot write {PATH}"))
}

fn parse(command: &str) -> Result<Benchmark> {
    Ok(Benchmark::try_parse_from(["bench"].into_iter().chain(command.split(' ')))?)
}

fn read_page() -> Result<Page> {
    Ok(Page { text: fs::read_to_string(PATH).with_context(|| format!("cannot read {PATH}"))? })
}

#[cfg(test)]
mod tests {
    use super::regions::ENVIRONMENT;
    use super::{Args, Page, SCALE_MAX, SECTIONS, check_page, parse};

    fn page() -> Page {
        Page { text: include_str!("../../../docs/performance.md").to_owned() }
    }

    #[test]
    fn the_page_has_one_region_per_section() {
        let names = [ENVIRONMENT].into_iter().chain(SECTIONS.iter().map(|section| section.name));
        assert_eq!(page().regions().collect::<Vec<_>>(), names.collect::<Vec<_>>());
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
    fn another_machine_must_regenerate_all_tables() {
        let mut args = Args { only: Vec::new(), scale: 1, list: false };
        check_page(&page(), &args, "another machine").unwrap();
        args.only.push("xdp".to_owned());
        check_page(&page(), &args, "another machine").unwrap_err();
    }
}
