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

/// Returns the changed paths, newest first: those of the work tree, then those of some hundred commits.
pub(crate) fn changes(workspace: &Workspace) -> Result<Vec<Vec<String>>> {
    const SEPARATOR: char = '\u{1e}';
    let paths =
        |text: &str| text.lines().filter(|line| !line.is_empty()).map(str::to_owned).collect::<Vec<_>>();
    let mut uncommitted = paths(&output(workspace, &["diff", "--name-only", "--no-renames", "HEAD"])?);
    uncommitted.extend(paths(&output(workspace, &["ls-files", "--others", "--exclude-standard"])?));
    let log = output(workspace, &["log", "--max-count=300", "--name-only", "--no-renames", "--format=%x1e"])?;
    Ok([uncommitted].into_iter().chain(log.split(SEPARATOR).skip(1).map(paths)).collect())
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

#[cfg(test)]
mod tests {
    use super::{changes, testing::Repository};

    #[test]
    fn changes_are_listed_newest_first() {
        let repository = Repository::new();
        repository.write("old", "");
        repository.commit();
        for path in ["a", "b"] {
            repository.write(path, "");
            repository.commit();
        }
        repository.write("old", "edited");
        repository.write("new", "");
        let expected = [&["old", "new"][..], &["b"], &["a"], &["old"], &["tests/first"]];
        assert_eq!(changes(&repository.workspace).unwrap(), expected);
    }
}
