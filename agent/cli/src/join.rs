//! `xbeat join`: makes this machine a node of the cluster whose token it reads.

use std::fs::DirBuilder;
use std::io::{self, BufRead as _, IsTerminal as _, Read as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use agent_api::sentence::{Command, Sentence};
use agent_config::machine::ThisMachine;
use agent_config::reader::{self, ConfigErrors, SELF_CONTAINED};
use agent_config::{files, setup, text};
use clap::Args;
use zeroize::Zeroizing;

use crate::begin::{self, BeginArgs};
use crate::print::{self, Exit, Failure};

/// Longer than any token: both files have a limit.
const TOKEN_MAX: u64 = 2 * 1024 * 1024;

const MARKER_TEXT: &str =
    "While this file exists, the agent's keys, socket and state are in this directory by default.\n";

#[derive(Debug, Args)]
pub(super) struct JoinArgs {
    #[command(flatten)]
    begin: BeginArgs,
    /// Keep all files in this directory, with a systemd user unit: for a witness without root
    #[arg(long, value_name = "DIRECTORY")]
    dir: Option<PathBuf>,
}

pub(super) fn join(path: &Path, args: &JoinArgs) -> Result<Exit, Failure> {
    let token = read_token().map_err(|error| Failure::of(&error))?;
    let files = setup::unpack(&token).map_err(|error| Failure::of(&error))?;
    let machine = ThisMachine::read().map_err(|error| Failure::of(&error))?;
    let write = |path: &Path| {
        let read = reader::parse_here(&machine, &path.display().to_string(), &files.config);
        let (settings, _) = read.map_err(refused)?;
        begin::write(path, &files, &args.begin, &machine, &settings)
    };
    let Some(directory) = &args.dir else {
        write(path)?;
        begin::start(path)?;
        return begin::wait(path, &args.begin, false);
    };
    let failure = |error: io::Error| begin::failure("write to", directory, &error);
    let directory = mark_self_contained(directory).map_err(failure)?;
    let (config, unit) = (directory.join("xbeat.toml"), directory.join("xbeat.service"));
    write(&config)?;
    let text = user_unit(&std::env::current_exe().map_err(|error| Failure::of(&error))?, &config);
    files::replace(&unit, &text, 0o644).map_err(failure)?;
    let enable = Command::new("loginctl enable-linger && systemctl --user enable --now")
        .arg(&unit.display().to_string());
    print::err(&(Sentence::from("Start the agent, now and at each boot, with ") + enable + "\n"));
    Ok(Exit::Done)
}

/// Creates the directory and its marker. Returns its absolute path.
fn mark_self_contained(directory: &Path) -> io::Result<PathBuf> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    files::replace(&directory.join(SELF_CONTAINED), MARKER_TEXT, 0o644)?;
    directory.canonicalize()
}

fn user_unit(program: &Path, config: &Path) -> String {
    let (program, config) = (unit_word(program), unit_word(config).replace('$', "$$"));
    format!(
        "[Unit]\nDescription=xbeat witness\nStartLimitIntervalSec=0\n\n\
         [Service]\nType=notify\nExecStart={program} run --config {config}\nExecReload={program} reload --config {config}\n\
         Restart=on-failure\nRestartSec=1s\n\n\
         [Install]\nWantedBy=default.target\n"
    )
}

/// Quotes a path as systemd.syntax(7) requires, and escapes specifiers.
fn unit_word(path: &Path) -> String {
    let text = path.display().to_string();
    let escaped = text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n").replace('%', "%%");
    format!("\"{escaped}\"")
}

/// Reads to the end of the token, so that nobody has to press Ctrl-D behind it.
fn read_token() -> io::Result<Zeroizing<String>> {
    let stdin = io::stdin().lock();
    if stdin.is_terminal() {
        print::err("Paste the token that `xbeat init` has printed:\n");
    }
    let (mut stdin, mut bytes) = (stdin.take(TOKEN_MAX), Zeroizing::new(Vec::new()));
    loop {
        let begun = bytes.len();
        let is_end = stdin.read_until(b'\n', &mut bytes)? == 0;
        let line = Zeroizing::new(text::decode(bytes.get(begun..).unwrap_or_default(), text::NO_TEXT));
        if is_end || line.contains(setup::END_WORDS) {
            return Ok(Zeroizing::new(text::decode(&bytes, text::NO_TEXT)));
        }
    }
}

/// The file was right where it was written, so what is wrong is that this machine has it, or another version of xbeat.
fn refused(errors: ConfigErrors) -> Failure {
    let ConfigErrors::Invalid(invalid) = errors else { return errors.into() };
    let reasons: Vec<&str> = invalid.errors.iter().map(|error| error.message.as_str()).collect();
    let reasons = reasons.join("; ");
    let help = "run `xbeat init` with this machine among the nodes, or install here the version of xbeat that made the token";
    Failure::new(Exit::No, format!("the token is not for this machine: {reasons}. To change that, {help}"))
}
