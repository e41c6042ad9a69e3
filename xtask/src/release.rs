//! `cargo xtask release`: prepares a release for publication, and records samples for the compatibility tests
//! of later releases.

mod publish;

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};

use crate::{
    binaries, git,
    old_releases::{self, name},
    privilege::Privilege,
    progress,
    setup::{self, Need},
    shell,
    workspace::Workspace,
};

const RELEASES: &str = "agent/tests/releases";
/// Samples copied from the tree: all configuration keys, the possible contents of `status`, events and
/// metrics, the alerts, and the variables of the Ansible role.
const PAGES: [(&str, &str); 6] = [
    ("configs/full.toml", "full.toml"),
    ("agent/daemon/src/control/tests/status.json", "page-status.json"),
    ("agent/daemon/src/control/tests/events.txt", "page-events.txt"),
    ("agent/daemon/src/control/tests/metrics.txt", "page-metrics.txt"),
    ("configs/alerts.yaml", "alerts.yaml"),
    ("ansible/roles/xbeat/meta/argument_specs.yml", "role-variables.yml"),
];
/// How the names of the samples end that stay on users' disks, or in their etcd. Those are kept for every release.
const STORED: [&str; 14] = [
    ".toml",
    ".cnf",
    ".conf",
    ".kept",
    ".archive",
    "clients.json",
    "connections.hex",
    "events.jsonl",
    "generation",
    "notices.json",
    "register.jsonl",
    "silences.json",
    "token",
    "watermarks.json",
];

#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: Task,
}

#[derive(clap::Subcommand)]
enum Task {
    /// Run clusters of a release, and record samples of its files, messages and output
    Samples {
        /// The commit that was released
        #[arg(default_value = "HEAD")]
        commit: String,
    },
    /// Build the release that tests upgrade from, as `test` does
    Build,
    /// Print the version's section of CHANGELOG.md; fails if the tag is for another version
    Notes {
        /// As in v1.2.3
        tag: String,
        /// Base URL of the tag's files, for links
        #[arg(long)]
        url: String,
    },
    /// Add a multi-architecture container image, the Ansible collection and SHA256SUMS to a directory of
    /// packages
    Complete { folder: PathBuf },
    /// Sign SHA256SUMS in a directory, if it lists every file there
    Sign { folder: PathBuf },
    /// Fail unless a signed SHA256SUMS lists every file in a directory
    Verify { folder: PathBuf },
}

pub(crate) fn run(workspace: &Workspace, args: &Args) -> Result<()> {
    match &args.verb {
        Task::Samples { commit } => take_samples(workspace, commit),
        Task::Build => old_releases::build(workspace, old_releases::LAST).map(drop),
        Task::Notes { tag, url } => {
            println!("{}", publish::notes(workspace, tag, url.trim_end_matches('/'))?);
            Ok(())
        }
        Task::Complete { folder: directory } => publish::complete(workspace, directory),
        Task::Sign { folder: directory } => crate::signer::run("sign", directory, &[]),
        Task::Verify { folder: directory } => crate::signer::run("verify", directory, &[]),
    }
}

fn take_samples(workspace: &Workspace, commit: &str) -> Result<()> {
    let commit = git::resolve(workspace, commit)?;
    let directory = workspace.root().join(RELEASES).join(name(&commit));
    setup::ensure(workspace, &[Need::NetTools, Need::Routers, Need::Databases])?;
    binaries::debug(workspace, &[("agent-tests", "xbeat-samples")])?;
    let binary = old_releases::build(workspace, &commit)?;
    let lab = workspace.debug_binary("xbeat-samples");
    let mut lab = Privilege::detect().command(lab).context("this needs root")?;
    lab.env("XBEAT_BINARY", binary).arg(&directory);
    progress::step("running clusters", &mut lab)?;
    for (page, sample) in PAGES {
        let text = git::output(workspace, &["show", &format!("{commit}:{page}")])?;
        fs::write(directory.join(sample), text + "\n").with_context(|| page.to_owned())?;
    }
    write_hashes(&directory)?;
    for entry in fs::read_dir(workspace.root().join(RELEASES))? {
        let earlier = entry?.path();
        if earlier.is_dir() && earlier != directory {
            keep_stored_files(&earlier)?;
        }
    }
    fs::write(workspace.root().join(RELEASES).join("last"), format!("{commit}\n"))?;
    progress::found("samples", &format!("commit {RELEASES}; tests now upgrade from {commit}"));
    Ok(())
}

/// Deletes the samples of a release that only its running programs exchanged or printed.
fn keep_stored_files(directory: &Path) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if !STORED.iter().any(|ending| entry.file_name().as_encoded_bytes().ends_with(ending.as_bytes())) {
            fs::remove_file(entry.path())?;
        }
    }
    write_hashes(directory)
}

fn write_hashes(directory: &Path) -> Result<()> {
    let mut command = shell::command("sh");
    let hashes =
        shell::output(command.current_dir(directory).env("LC_ALL", "C").args(["-c", "sha256sum *"]))?;
    Ok(fs::write(directory.with_extension("sha256"), hashes + "\n")?)
}
