//! `xbeat config`: applies a configuration change on one node, with rollback. `xbeat push` and the Ansible
//! role run these commands.
//!
//! ```text
//! plan, on all nodes ──▶ check-transition ──▶ prepare, on all ──▶ apply, on one after the other ──▶ commit, on all
//!                                                                          │ refused, or worse than before
//!                                                                          └──▶ rollback, in the same order
//! ```
//!
//! Each command prints one JSON object, and its messages on standard error.

mod apply;
mod journal;
pub(crate) mod listing;
mod plan;
pub(crate) mod transition;

use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use agent_api::request::Request as AgentRequest;
use agent_config::{files, reader};
use clap::{Args, Subcommand};
use nix::fcntl::{Flock, FlockArg};
use nix::unistd::geteuid;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use zeroize::{Zeroize as _, Zeroizing};

use self::apply::ReloadMode;
use self::plan::Change;
pub(crate) use self::plan::{Plan, config_mode};
use self::transition::ChangePlan;
use crate::masking::Secrets;
use crate::print::{self, Exit, Failure};
use crate::{bootstrap, client, user_directory};

/// Name of the lock file in the configuration's directory.
pub(crate) const LOCK: &str = ".push.lock";
/// Maximum size of a request: two configurations and the keys, with room for JSON's escapes.
const REQUEST_MAX: u64 = 8 * reader::FILE_MAX;

#[derive(Debug, Args)]
pub(super) struct ConfigArgs {
    #[command(subcommand)]
    verb: Verb,
    /// The caller holds the lock
    #[arg(long, global = true, hide = true)]
    locked: bool,
    /// Accept a new virtual IP or port that is already in use
    #[arg(long, global = true)]
    allow_in_use: bool,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Validate new files and print what they would change; reads {"config": TEXT, "keys": TEXT}
    Plan {
        /// Only warn if something that the configuration refers to is missing on this machine
        #[arg(long)]
        allow_missing: bool,
    },
    /// Print what clients will notice, or refuse the change; reads [{"status", "old", "new"}, ...]
    CheckTransition,
    /// Prepare the agent for the change; reads `plan.preparation` of `check-transition`
    Prepare,
    /// Print the configuration that the agent runs with
    #[command(hide = true)]
    Loaded,
    /// List the files below a compared path; reads {"path": PATH, "excluded": [PATH]}
    #[command(hide = true)]
    List,
    /// Back up and replace the files, and reload the agent; reads the input of `plan`
    Apply {
        /// Allow a change that clients notice, and fail if the cluster is less healthy afterwards
        #[arg(long = "move")]
        moves: bool,
        /// The caller checks the cluster's health
        #[arg(long, hide = true)]
        no_wait: bool,
    },
    /// Delete the backups that `apply` has made
    Commit,
    /// Undo an `apply` that has not been committed, and reload the agent
    Rollback,
    /// Prepare the directory of --config for a witness without root, with a systemd user unit
    SetupUser,
}

/// The input of `plan` and `apply`.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Request {
    pub(crate) config: String,
    /// `None` keeps the node's key file.
    pub(crate) keys: Option<String>,
    /// The widest permissions that the configuration may have.
    pub(crate) mode: Option<u32>,
    /// The configuration that a rollback restores, if the file was edited in place.
    pub(crate) previous: Option<String>,
}

impl Drop for Request {
    fn drop(&mut self) {
        self.keys.zeroize();
    }
}

/// The output of every command but `plan`.
#[derive(Serialize)]
struct Outcome {
    changed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    plan: Option<ChangePlan>,
}

/// The local node's files and agent.
struct Node {
    config: PathBuf,
    socket: Option<PathBuf>,
}

impl Node {
    fn new(config: &Path, socket: Option<PathBuf>) -> Result<Self, Failure> {
        let node = Self { config: std::path::absolute(config)?, socket };
        let is_foreign = node.directory().metadata().is_ok_and(|found| found.uid() != geteuid().as_raw());
        if is_foreign && user_directory::is_self_contained(&node.config) {
            let text =
                format!("{} belongs to another user: run this as that user", node.directory().display());
            return Err(Failure::new(Exit::NotPermitted, text));
        }
        Ok(node)
    }

    fn directory(&self) -> &Path {
        self.config.parent().unwrap_or(Path::new("/"))
    }

    fn lock(&self) -> Result<Flock<std::fs::File>, Failure> {
        let directory = self.directory();
        let file =
            std::fs::create_dir_all(directory).and_then(|()| files::open_lock_file(&directory.join(LOCK)));
        let file = file.map_err(|error| bootstrap::file_failure("write to", directory, &error))?;
        Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|_| {
            Failure::new(Exit::Failed, "another configuration change is under way: try again later")
        })
    }
}

pub(super) fn config(config: &Path, socket: Option<PathBuf>, args: &ConfigArgs) -> Result<Exit, Failure> {
    let node = Node::new(config, socket)?;
    let is_read_only = matches!(
        args.verb,
        Verb::Plan { .. } | Verb::CheckTransition | Verb::Loaded | Verb::List | Verb::SetupUser
    );
    let _lock = (!args.locked && !is_read_only).then(|| node.lock()).transpose()?;
    let changed = match args.verb {
        Verb::Plan { allow_missing } => {
            return print_json(&with_change(&node, |change| change.plan(allow_missing, args.allow_in_use))?);
        }
        Verb::CheckTransition => {
            let expected = r#"[{"status": STATUS, "old": {"config": "TEXT", "keys": "TEXT"}, "new": ...}]"#;
            let plan = transition::plan(&read_input::<Vec<_>>(expected)?)?;
            print::err(&plan.to_string());
            return print_json(&Outcome { changed: false, plan: Some(plan) });
        }
        Verb::Loaded => return print_json(&client::loaded_config(&node.config, node.socket)?),
        Verb::List => return print_json(&listing::list(&read_input(r#"{"path": "PATH", "excluded": []}"#)?)),
        Verb::Prepare => {
            let preparation = read_input(r#"{"initdead_us": null, "holders": {}}"#)?;
            client::execute(&node.config, node.socket, &AgentRequest::Prepare(preparation))?;
            false
        }
        Verb::Apply { moves, no_wait } => {
            let mode = if moves { ReloadMode::Move { waits: !no_wait } } else { ReloadMode::Plain };
            with_change(&node, |change| change.apply(mode, args.allow_in_use))?
        }
        Verb::Commit => node.commit()?,
        Verb::Rollback => node.roll_back()?,
        Verb::SetupUser => user_directory::set_up(&node.config)?,
    };
    print_json(&Outcome { changed, plan: None })
}

/// Runs `work` on the request from standard input. Errors end up in the logs of automation, so secrets are masked in them.
fn with_change<T>(node: &Node, work: impl FnOnce(&Change<'_>) -> Result<T, Failure>) -> Result<T, Failure> {
    let request: Request = read_input(r#"{"config": "TEXT", "keys": "TEXT"}"#)?;
    let result = Change::new(node, &request).and_then(|change| work(&change));
    result.map_err(|failure| Failure::new(failure.exit, Secrets::new(&request.config).mask(&failure.text)))
}

/// Parses standard input. `expected` is an example for the error message.
fn read_input<T: DeserializeOwned>(expected: &str) -> Result<T, Failure> {
    let mut bytes = Zeroizing::new(Vec::new());
    io::stdin().take(REQUEST_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > REQUEST_MAX {
        return Err(Failure::new(Exit::Usage, format!("standard input has more than {REQUEST_MAX} bytes")));
    }
    // The error's own text may quote a secret.
    serde_json::from_slice(&bytes).map_err(|error| {
        let position = format!("line {}, column {}", error.line(), error.column());
        Failure::new(Exit::Usage, format!("invalid input at {position}: write JSON, as in {expected}"))
    })
}

fn print_json(value: &impl Serialize) -> Result<Exit, Failure> {
    print::out(&(serde_json::to_string(value)? + "\n"))?;
    Ok(Exit::Done)
}
