//! `xbeat resync`: the operator chooses between copies of a database that xbeat would not overwrite by itself.

use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};

use agent_api::request::Request;
use clap::Args;

use crate::client;
use crate::outage_warning::read_line;
use crate::print::{self, Exit, Failure};

#[derive(Debug, Args)]
pub(super) struct ResyncArgs {
    /// The group of the database
    group: String,
    /// The node whose data is kept. It becomes the primary
    #[arg(long, value_name = "NODE")]
    from: String,
    /// Do not prompt
    #[arg(long, short)]
    yes: bool,
}

pub(super) fn resync(config: &Path, socket: Option<PathBuf>, args: ResyncArgs) -> Result<Exit, Failure> {
    let ResyncArgs { group, from, yes } = args;
    if !yes {
        prompt(&group, &from)?;
    }
    let done =
        format!("{group} continues with the data of {from}: `xbeat status` shows the other nodes' progress");
    client::execute_and_print(config, socket, &Request::Resync { group, from }, &done)
}

fn prompt(group: &str, from: &str) -> Result<(), Failure> {
    if !io::stdin().is_terminal() {
        return Err(Failure::new(
            Exit::Usage,
            "standard input is not a terminal: pass --yes to replace the data of the other nodes",
        ));
    }
    let sentence = format!("keep {from}");
    print::out(&format!(
        "The data of {from} will replace that of all other nodes of {group}. Commits that only they have will be lost.\nTo continue, type: {sentence}\n"
    ))?;
    if read_line()? == sentence { Ok(()) } else { Err(Failure::new(Exit::Failed, "nothing was changed")) }
}
