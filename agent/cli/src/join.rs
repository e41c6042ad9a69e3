//! `xbeat join`: adds this machine to a cluster, with the token that `xbeat init` or `xbeat token` prints.

use std::io::{self, BufRead as _, IsTerminal as _, Read as _};
use std::path::{Path, PathBuf};

use agent_api::sentence::Sentence;
use agent_config::machine::ThisMachine;
use agent_config::reader::{self, ConfigErrors};
use agent_config::{encoding, keys, setup};
use clap::Args;
use zeroize::Zeroizing;

use crate::bootstrap::{self, BootstrapArgs};
use crate::print::{self, Exit, Failure};
use crate::user_directory;

/// Read limit in bytes. No token is longer, since both files in it have a size limit.
const TOKEN_MAX: u64 = 2 * 1024 * 1024;

#[derive(Debug, Args)]
pub(super) struct JoinArgs {
    #[command(flatten)]
    begin: BootstrapArgs,
    /// Keep all files in this directory and create a systemd user unit, for a witness without root
    #[arg(long, value_name = "DIRECTORY")]
    dir: Option<PathBuf>,
}

pub(super) fn join(path: &Path, args: &JoinArgs) -> Result<Exit, Failure> {
    let token = read_token()?;
    let files = setup::unpack(&token).map_err(|error| Failure::from_error(&error))?;
    let machine = ThisMachine::read()?;
    let write = |path: &Path| {
        let read = reader::parse_with_state(&machine, &path.display().to_string(), &files.config);
        let (settings, _) = read.map_err(token_mismatch)?;
        bootstrap::write(path, &files, &args.begin, &machine, &settings)
    };
    let Some(directory) = &args.dir else {
        write(path)?;
        bootstrap::start(path)?;
        return bootstrap::wait(path, &args.begin, false);
    };
    let directory = std::path::absolute(directory)?;
    let config = directory.join("xbeat.toml");
    user_directory::set_up(&config)?;
    write(&config)?;
    let enable = user_directory::enable_command(&directory);
    print::err(&(Sentence::from("Start the agent, now and at each boot, with ") + enable + "\n"));
    Ok(Exit::Done)
}

/// Prints a token with this node's current files.
pub(super) fn token(path: &Path) -> Result<Exit, Failure> {
    let (settings, _) = agent_config::load(path)?;
    let config = reader::read_file(path).map_err(|error| bootstrap::file_failure("read", path, &error))?;
    if sets_node_name(&config) {
        let text =
            "`node` in [cluster] would make the new machine this node: remove it, or use `xbeat push --keys`";
        return Err(Failure::new(Exit::Failed, text));
    }
    let keys = keys::read(&settings.key_file)?;
    print::out(&setup::pack(&setup::Files { config, keys }))?;
    Ok(Exit::Done)
}

fn sets_node_name(config: &str) -> bool {
    config
        .parse::<toml::Table>()
        .is_ok_and(|table| table.get("cluster").and_then(|cluster| cluster.get("node")).is_some())
}

/// Reads up to the token's end marker, so that the operator need not press Ctrl-D.
fn read_token() -> io::Result<Zeroizing<String>> {
    let stdin = io::stdin().lock();
    if stdin.is_terminal() {
        print::err("Paste the token that `xbeat init` has printed:\n");
    }
    let mut stdin = stdin.take(TOKEN_MAX);
    let mut bytes = Zeroizing::new(Vec::new());
    loop {
        let start = bytes.len();
        let is_end = stdin.read_until(b'\n', &mut bytes)? == 0;
        let mut words = bytes.get(start..).unwrap_or_default().windows(setup::END_WORDS.len());
        if is_end || words.any(|words| words == setup::END_WORDS.as_bytes()) {
            return Ok(Zeroizing::new(encoding::decode(&bytes)));
        }
    }
}

/// Explains errors in the token's configuration. It was valid where it was created, so either this machine is
/// not one of its nodes, or the versions of xbeat differ.
fn token_mismatch(errors: ConfigErrors) -> Failure {
    let ConfigErrors::Invalid(invalid) = errors else { return errors.into() };
    let reasons: Vec<&str> = invalid.errors.iter().map(|error| error.message.as_str()).collect();
    let reasons = reasons.join("; ");
    let help = "run `xbeat init` with this machine among the nodes, or install here the version of xbeat that made the token";
    Failure::new(
        Exit::Failed,
        format!("the token is not for this machine: {reasons}. To change that, {help}"),
    )
}
