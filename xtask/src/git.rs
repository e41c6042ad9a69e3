//! Queries git about the checkout.

use std::process::Command;

use anyhow::Result;

use crate::{shell, workspace::Workspace};

pub(crate) fn command(workspace: &Workspace) -> Command {
    let mut command = shell::command("git");
    command.current_dir(workspace.root()).args(["-c", "core.quotePath=false"]);
    command
}

/// Returns what git prints for these arguments.
pub(crate) fn output(workspace: &Workspace, args: &[&str]) -> Result<String> {
    shell::output(command(workspace).args(args))
}

/// Returns the full hash of a commit. Fails if the checkout lacks it.
pub(crate) fn resolve(workspace: &Workspace, revision: &str) -> Result<String> {
    output(workspace, &["rev-parse", "--verify", &format!("{revision}^{{commit}}")])
}

#[cfg(test)]
pub(crate) mod testing {
    use std::fs;

    use super::*;

    /// A repository with one commit.
    pub(crate) struct Repository {
        pub(crate) workspace: Workspace,
        _directory: tempfile::TempDir,
    }

    impl Repository {
        pub(crate) fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let workspace = Workspace::new(directory.path(), &directory.path().join("target"));
            output(&workspace, &["init", "--quiet"]).unwrap();
            let repository = Self { workspace, _directory: directory };
            repository.write("tests/first", "");
            repository.commit();
            repository
        }

        pub(crate) fn write(&self, path: &str, text: &str) {
            let path = self.workspace.root().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }

        pub(crate) fn commit(&self) -> String {
            output(&self.workspace, &["add", "--all"]).unwrap();
            let settings =
                ["-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgSign=false"];
            shell::output(command(&self.workspace).args(settings).args([
                "commit",
                "--no-verify",
                "--message",
                "test",
            ]))
            .unwrap();
            resolve(&self.workspace, "HEAD").unwrap()
        }
    }
}
