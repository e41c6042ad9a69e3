//! Finds out why a program cannot be executed: it is missing, is not executable, or has a broken `#!` line.

use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use agent_api::problem::{Details, Problem};
use agent_config::files;

/// Number of bytes of a `#!` line that the kernel reads.
const BINPRM_BUF_SIZE: u64 = 256;

/// Returns the problem that is the cause of `error`, if there is one.
pub fn problem_in(error: &io::Error) -> Option<&Problem> {
    error.get_ref()?.downcast_ref()
}

/// Returns why the program cannot run, as far as its file shows.
pub fn inspect(path: &Path) -> Option<Problem> {
    let program = path.display().to_string();
    let Ok(file) = fs::metadata(path) else { return Some(Details::ProgramMissing { program }.into()) };
    if !file.is_file() || file.permissions().mode() & 0o111 == 0 {
        return Some(Details::ProgramNotExecutable { program }.into());
    }
    let beginning = files::read_prefix(path, BINPRM_BUF_SIZE).ok()?;
    let line = String::from_utf8_lossy(beginning.split_inclusive(|byte| *byte == b'\n').next()?);
    let interpreter = line.strip_prefix("#!")?;
    if interpreter.ends_with("\r\n") {
        return Some(Details::ProgramHasCrlf { program }.into());
    }
    let interpreter = interpreter.split_whitespace().next().filter(|name| !Path::new(name).exists())?;
    Some(Details::InterpreterMissing { program, interpreter: interpreter.to_owned() }.into())
}

/// Returns whether a program is a script without `#!`, which only a shell can run.
pub(crate) fn needs_shell(program: &Path) -> bool {
    let beginning = files::read_prefix(program, BINPRM_BUF_SIZE).unwrap_or_default();
    // A binary has a zero byte near its start. An empty file was probably not written completely.
    program.is_absolute() && !beginning.is_empty() && !beginning.starts_with(b"#!") && !beginning.contains(&0)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use agent_api::problem::Code;

    use super::*;

    #[test]
    fn each_fault_of_a_program_has_its_code() {
        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("my program");
        assert_eq!(inspect(&program).unwrap().code(), Code::ProgramMissing);
        for (text, mode, code) in [
            ("#!/bin/sh\n", 0o644, Some(Code::ProgramNotExecutable)),
            ("#!/bin/sh\r\nexit 0\r\n", 0o755, Some(Code::ProgramHasCrlf)),
            ("#! /none/python -u\n", 0o755, Some(Code::InterpreterMissing)),
            ("#!/bin/sh -e\nexit 0\r\n", 0o755, None),
            ("\x7fELF", 0o755, None),
        ] {
            fs::write(&program, text).unwrap();
            fs::set_permissions(&program, fs::Permissions::from_mode(mode)).unwrap();
            let problem = inspect(&program);
            assert_eq!(problem.as_ref().map(Problem::code), code, "{text:?}");
            for command in problem.map_or_default(|problem| problem.remedy()).commands() {
                assert!(
                    command.line.ends_with("/my program'"),
                    "a shell would take it for two files: {command:?}"
                );
            }
        }
    }
}
