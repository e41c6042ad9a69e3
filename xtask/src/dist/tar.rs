//! Creates tar archives whose files are owned by root.

use std::path::Path;

use anyhow::Result;

use crate::shell;

/// Packs files of a directory, given by their paths in it.
pub(super) fn write<'a>(file: &Path, directory: &Path, content: impl Iterator<Item = &'a str>) -> Result<()> {
    let mut command = shell::command("tar");
    command
        .args(["--format=gnu", "--owner=root:0", "--group=root:0", "--sort=name", "-caf"])
        .arg(file)
        .arg("-C")
        .arg(directory);
    shell::output(command.args(content)).map(drop)
}
