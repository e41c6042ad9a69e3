//! Generates the manual pages and shell completions: `manual DIRECTORY` writes them to `DIRECTORY/usr/share`.
//! They are derived from the command-line definition and from `docs/`, so they cannot get out of date.

#![forbid(unsafe_code)]

mod markdown;
#[cfg(test)]
mod reference;

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use clap::Command;
use clap_complete::Shell;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};

const MANUAL: &str = "xbeat";
/// The directory in which packages install `docs/` and the examples.
const DOCUMENTS: &str = "/usr/share/doc/xbeat";
/// An empty roff argument.
const NO_DATE: &str = "\"\"";
/// The paths of the completion files. Debian's zsh uses the first of its two directories, and other
/// distributions the second.
const COMPLETIONS: [(Shell, &str); 4] = [
    (Shell::Bash, "bash-completion/completions/xbeat"),
    (Shell::Zsh, "zsh/vendor-completions/_xbeat"),
    (Shell::Zsh, "zsh/site-functions/_xbeat"),
    (Shell::Fish, "fish/vendor_completions.d/xbeat.fish"),
];

/// A manual page that is generated from files in `docs/`.
struct Page {
    files: &'static [&'static str],
    name: &'static str,
    section: &'static str,
    about: &'static str,
}

/// The contents of xbeat(8) that follow the usage.
const COMMANDS: Page = Page {
    files: &[
        "commands.md",
        "maintenance.md",
        "failures.md",
        "internals/thresholds.md",
        "import.md",
        "import-reference.md",
        "monitoring.md",
        "status.md",
        "events.md",
        "metrics.md",
    ],
    name: "xbeat",
    section: "8",
    about: "",
};
const PAGES: [Page; 4] = [
    Page {
        files: &[
            "configuration.md",
            "change.md",
            "reload.md",
            "nodes.md",
            "automation.md",
            "recovery.md",
            "keys.md",
        ],
        name: "xbeat.toml",
        section: "5",
        about: "configuration of xbeat",
    },
    Page {
        files: &["services.md", "service-rules.md", "postgresql.md", "postgresql-reference.md"],
        name: "xbeat-services",
        section: "7",
        about: "services that xbeat runs",
    },
    Page { files: &["upgrade.md"], name: "xbeat-upgrade", section: "7", about: "replacing a running agent" },
    Page { files: &["doctor.md"], name: "xbeat-findings", section: "7", about: "findings of xbeat doctor" },
];

fn main() -> Result<()> {
    let root = std::env::args_os().nth(1).map(PathBuf::from).context("usage: manual DIRECTORY")?;
    let share = root.join("usr/share");
    let mut command = xbeat::command().disable_help_subcommand(true);
    command.build();
    for (shell, path) in COMPLETIONS {
        clap_complete::generate(shell, &mut command, "xbeat", &mut create(&share.join(path))?);
    }
    write_main_page(&command, &share)?;
    for subcommand in command.get_subcommands() {
        write_commands(subcommand, &share)?;
    }
    for page in &PAGES {
        let mut roff = Roff::new();
        roff.control("TH", [page.name, page.section, NO_DATE, &source(&command), MANUAL]);
        roff.control("SH", ["NAME"]);
        roff.text([roman(page.name), roman(" - "), roman(page.about)]);
        append(page, &mut roff)?;
        roff.to_writer(&mut create_page(&share, page.name, page.section)?)?;
    }
    Ok(())
}

/// Writes xbeat(8): the usage, then the files of [`COMMANDS`].
fn write_main_page(command: &Command, share: &Path) -> Result<()> {
    let mut file = create_page(share, COMMANDS.name, COMMANDS.section)?;
    let man = man_page(command);
    man.render_title(&mut file)?;
    man.render_name_section(&mut file)?;
    man.render_synopsis_section(&mut file)?;
    man.render_options_section(&mut file)?;
    let mut roff = Roff::new();
    append_examples(command, &mut roff);
    append(&COMMANDS, &mut roff)?;
    let pages = PAGES.iter().map(|page| format!("{}({})", page.name, page.section));
    let commands = command.get_subcommands().filter(|command| !command.is_hide_set());
    let commands = commands.map(|command| format!("xbeat-{}(8)", command.get_name()));
    roff.control("SH", ["SEE ALSO"]);
    let documents = [format!("{DOCUMENTS}/docs")];
    roff.text([roman(pages.chain(commands).chain(documents).collect::<Vec<_>>().join(", "))]);
    Ok(roff.to_writer(&mut file)?)
}

/// Writes a page for the command, and for each of its subcommands.
fn write_commands(command: &Command, share: &Path) -> Result<()> {
    let name = command.get_display_name().unwrap_or_else(|| command.get_name());
    let mut file = create_page(share, name, "8")?;
    // clap_mangen would put the examples into a section named EXTRA, as running text.
    man_page(&command.clone().after_help(None::<&str>)).render(&mut file)?;
    let mut roff = Roff::new();
    append_examples(command, &mut roff);
    roff.to_writer(&mut file)?;
    let mut subcommands = command.get_subcommands().filter(|command| !command.is_hide_set());
    subcommands.try_for_each(|command| write_commands(command, share))
}

fn append_examples(command: &Command, roff: &mut Roff) {
    let examples = xbeat::help::examples(command.get_name());
    if !examples.is_empty() {
        roff.control("SH", ["EXAMPLES"]);
    }
    for (description, line) in examples {
        roff.control("TP", []);
        roff.text([bold(*line)]);
        roff.text([roman(*description)]);
    }
}

fn man_page(command: &Command) -> Man {
    Man::new(command.clone()).section("8").date(NO_DATE).source(source(command)).manual(MANUAL)
}

fn source(command: &Command) -> String {
    format!("xbeat {}", command.get_version().unwrap_or(env!("CARGO_PKG_VERSION")))
}

fn append(page: &Page, roff: &mut Roff) -> Result<()> {
    for file in page.files {
        let directory = file.rsplit_once('/').map(|(directory, _)| directory);
        let from_docs = |target: &str| match (directory, target.strip_prefix("../")) {
            (None, _) => target.to_owned(),
            (Some(_), Some(outside)) => outside.to_owned(),
            (Some(directory), None) => format!("{directory}/{target}"),
        };
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(file);
        let text = fs::read_to_string(&file).with_context(|| format!("cannot read {}", file.display()))?;
        markdown::append(&text, roff, |target| resolve_link(&from_docs(target), page));
    }
    Ok(())
}

/// Returns the manual page or installed file that a link in `docs/` points to. Returns `None` for links
/// within `page` and for web links.
fn resolve_link(target: &str, page: &Page) -> Option<String> {
    let file = target.split('#').next().unwrap_or_default();
    if let Some(example) = file.strip_prefix("../configs/") {
        return Some(format!("{DOCUMENTS}/examples/{example}"));
    }
    let mut pages = PAGES.iter().chain([&COMMANDS]);
    match pages.find(|other| other.files.contains(&file)) {
        Some(other) if other.name == page.name => None,
        Some(other) => Some(format!("{}({})", other.name, other.section)),
        None => (file.ends_with(".md") && !file.contains(':')).then(|| format!("{DOCUMENTS}/docs/{file}")),
    }
}

fn create_page(share: &Path, name: &str, section: &str) -> Result<File> {
    create(&share.join(format!("man/man{section}/{name}.{section}")))
}

fn create(path: &Path) -> Result<File> {
    fs::create_dir_all(path.parent().context("a file has a directory")?)?;
    File::create(path).with_context(|| format!("cannot write {}", path.display()))
}
