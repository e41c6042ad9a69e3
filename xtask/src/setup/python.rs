//! Programs of Python, in an environment of their own in the target directory.

use std::{fs, path::PathBuf};

use anyhow::Result;

use super::apt::{self, Programs};
use crate::{progress, shell, workspace::Workspace};

/// What Ansible's environment has.
const ANSIBLE: &str = include_str!("ansible.txt");
/// Makes environments, and reaches machines.
const NEEDED: Programs = &[("python3", "python3-venv"), ("ssh", "openssh-client")];

pub(super) fn pending(workspace: &Workspace) -> Option<String> {
    let installed = fs::read_to_string(workspace.tools().join("ansible/installed.txt"));
    let is_current = installed.is_ok_and(|list| list == ANSIBLE);
    (!is_current).then(|| "in target/tools: Ansible and its linter, with pip".to_owned())
}

/// Finds or installs Ansible and its linter. Returns the folder of their programs.
pub(super) fn ansible(workspace: &Workspace) -> Result<PathBuf> {
    let place = workspace.tools().join("ansible");
    let (programs, wanted, installed) =
        (place.join("bin"), place.join("wanted.txt"), place.join("installed.txt"));
    if pending(workspace).is_none() {
        return Ok(programs);
    }
    apt::ensure(NEEDED)?;
    let mut make = shell::command("python3");
    progress::step("making a place for Ansible", make.args(["-m", "venv", "--clear"]).arg(&place))?;
    fs::write(&wanted, ANSIBLE)?;
    let mut install = shell::command(programs.join("pip"));
    install.args(["install", "--quiet", "--disable-pip-version-check", "--requirement"]).arg(&wanted);
    progress::step("installing Ansible", &mut install)?;
    fs::rename(wanted, installed)?;
    Ok(programs)
}
