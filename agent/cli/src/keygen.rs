//! `xbeat keygen`: creates a key file or adds a key to one, and prints the next steps.

use std::path::PathBuf;

use agent_common::KeyId;
use agent_config::keys::generate::{self, KeygenError};
use clap::Args;

use crate::print::{self, Exit, Failure};

#[derive(Debug, Args)]
pub(super) struct KeygenArgs {
    /// The key file
    #[arg(long, short, value_name = "FILE", default_value = agent_config::reader::KEY_FILE)]
    out: PathBuf,
    /// Id of the key, 1 to 255 [default: 1, or the lowest free one with --add]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..))]
    id: Option<u8>,
    /// Add a key to an existing file
    #[arg(long)]
    add: bool,
}

pub(super) fn keygen(args: &KeygenArgs) -> Result<Exit, Failure> {
    let id = args.id.and_then(KeyId::new);
    let file = args.out.display();
    let text = if args.add {
        let id = generate::add(&args.out, id).map_err(|error| failure(&error))?.raw();
        format!(
            "Key {id} is in {file}. It verifies heartbeats, and does not sign them yet. Three steps are left:\n\
             1. Run `xbeat push --keys`, or copy the file to every node and reload each.\n\
             2. When every node has it: set sign_with = {id}, and repeat step 1.\n\
             3. When every node signs with it: remove the old [[key]], and repeat step 1.\n"
        )
    } else {
        let id = id.or(KeyId::new(1)).ok_or_else(|| failure(&KeygenError::Full))?;
        generate::create(&args.out, id).map_err(|error| failure(&error))?;
        format!(
            "Key {} is in {file}. Copy the file to every node, with mode 0600.\n\
             To replace the key of a running cluster, run `xbeat rotate-key` instead.\n",
            id.raw()
        )
    };
    print::out(&text)?;
    Ok(Exit::Done)
}

pub(super) fn failure(error: &KeygenError) -> Failure {
    match error {
        KeygenError::Present(error) => Failure::from_error(error),
        KeygenError::Exists { .. }
        | KeygenError::Write { .. }
        | KeygenError::Random(_)
        | KeygenError::IdTaken { .. }
        | KeygenError::Full => Failure::from_error(error),
    }
}
