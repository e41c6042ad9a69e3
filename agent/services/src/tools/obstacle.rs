//! Why a program cannot run on this machine, and what to do about it.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use agent_config::files;
use agent_config::shell::shell_word;
use thiserror::Error;

/// How many bytes of a first line the kernel reads.
const LINE_MAX: u64 = 256;

#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{what}: {remedy}")]
pub struct Obstacle {
    pub what: String,
    pub remedy: String,
}

impl Obstacle {
    /// The obstacle that is the cause of `error`, if there is one.
    pub fn behind(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    /// `None` if the program can run, as far as its file shows.
    pub fn of(program: &Path) -> Option<Self> {
        let (shown, word) = (program.display(), shell_word(program.display()));
        let found = |what, remedy| Some(Self { what, remedy });
        let Ok(file) = fs::metadata(program) else {
            let remedy =
                if is_of_package(program) { "install its package" } else { "copy it to this machine" };
            return found(format!("there is no {shown}"), remedy.to_owned());
        };
        if !file.is_file() || file.permissions().mode() & 0o111 == 0 {
            return found(format!("{shown} is no program that can be run"), format!("run `chmod +x {word}`"));
        }
        let beginning = files::read_beginning(program, LINE_MAX).ok()?;
        let line = String::from_utf8_lossy(beginning.split_inclusive(|byte| *byte == b'\n').next()?);
        let interpreter = line.strip_prefix("#!")?;
        if interpreter.ends_with("\r\n") {
            let remedy = format!("run `sed -i 's/\\r$//' {word}`");
            return found(format!("the lines of {shown} end as on Windows"), remedy);
        }
        let interpreter = interpreter.split_whitespace().next().filter(|it| !Path::new(it).exists())?;
        found(format!("{shown} needs {interpreter}, which is not here"), "install it".to_owned())
    }
}

/// Whether a program with this path comes with a package, and not from an administrator.
fn is_of_package(program: &Path) -> bool {
    let is_in = |directories: &[&str]| directories.iter().any(|directory| program.starts_with(directory));
    is_in(&["/usr", "/bin", "/sbin", "/lib"]) && !is_in(&["/usr/local"])
}

/// Whether a program is a script without `#!`, which only a shell runs.
pub(crate) fn needs_shell(program: &Path) -> bool {
    let beginning = files::read_beginning(program, LINE_MAX).unwrap_or_default();
    // Every other program has a zero byte soon. A file without a single byte was probably not written to its end.
    program.is_absolute() && !beginning.is_empty() && !beginning.starts_with(b"#!") && !beginning.contains(&0)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn each_obstacle_has_a_remedy() {
        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("my program");
        for (missing, remedy) in [
            (program.as_path(), "copy it to this machine"),
            (Path::new("/usr/local/bin/none"), "copy it to this machine"),
            (Path::new("/usr/sbin/none"), "install its package"),
        ] {
            assert_eq!(Obstacle::of(missing).unwrap().remedy, remedy);
        }
        for (text, mode, remedy) in [
            ("#!/bin/sh\n", 0o644, Some("run `chmod +x")),
            ("#!/bin/sh\r\nexit 0\r\n", 0o755, Some("run `sed -i 's/\\r$//'")),
            ("#! /none/python -u\n", 0o755, Some("install it")),
            ("#!/bin/sh -e\nexit 0\r\n", 0o755, None),
            ("\x7fELF", 0o755, None),
        ] {
            fs::write(&program, text).unwrap();
            fs::set_permissions(&program, fs::Permissions::from_mode(mode)).unwrap();
            let found = Obstacle::of(&program).map(|it| it.remedy);
            assert_eq!(found.is_some(), remedy.is_some(), "{text:?}");
            let found = found.unwrap_or_default();
            assert!(found.starts_with(remedy.unwrap_or_default()), "{text:?}");
            let is_whole = !found.starts_with("run") || found.ends_with("/my program'`");
            assert!(is_whole, "a shell would take it for two files: {found}");
        }
    }
}
