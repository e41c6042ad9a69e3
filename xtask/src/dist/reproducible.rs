//! Makes the packages independent of when and by whom they are built.

use std::{env, path::Path, time::UNIX_EPOCH};

use anyhow::{Context as _, Result};

use crate::{git, shell, workspace::Workspace};

/// The variable with which dpkg and rpm build reproducibly.
pub(super) const SOURCE_DATE: &str = "SOURCE_DATE_EPOCH";

/// Returns `SOURCE_DATE_EPOCH`, or else the time of the commit. Outside a checkout, it is the present.
pub(super) fn source_date(workspace: &Workspace) -> Result<u64> {
    match env::var(SOURCE_DATE)
        .or_else(|_| git::output(workspace, &["log", "-1", "--no-show-signature", "--format=%ct"]))
    {
        Ok(seconds) => seconds.parse().with_context(|| format!("{SOURCE_DATE} must be a number of seconds")),
        Err(_) => Ok(UNIX_EPOCH.elapsed()?.as_secs()),
    }
}

/// Removes the traces of the builder's clock and umask from a tree.
pub(super) fn normalize(tree: &Path, date: u64) -> Result<()> {
    shell::output(shell::command("chmod").args(["-R", "u=rwX,go=rX,a-s"]).arg(tree))?;
    let touch = ["-exec", "touch", "--no-dereference", &format!("--date=@{date}"), "{}", "+"];
    shell::output(shell::command("find").arg(tree).args(touch)).map(drop)
}
