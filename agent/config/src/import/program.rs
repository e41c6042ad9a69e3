//! Converts heartbeat's `respawn` and `failfast` directives to supervised programs.

use std::path::PathBuf;

use crate::import::Diagnostics;
use crate::services::{OnNodes, ProgramSettings};

/// The shell's metacharacters.
const SHELL: &[char] = &['\'', '"', '\\', '$', '`', '&', '|', ';', '<', '>', '(', ')', '*', '?', '[', '~'];

/// Parses the rest of the line: a user, and a command with its arguments.
pub(super) fn read(
    directive: &str,
    rest: &str,
    line: usize,
    diagnostics: &mut Diagnostics,
) -> Option<ProgramSettings> {
    let command =
        rest.trim_start().split_once(char::is_whitespace).map(|(user, command)| (user, command.trim()));
    let Some((user, command)) = command.filter(|(_, command)| command.starts_with('/')) else {
        diagnostics.error(
            line,
            format!("`{directive} {rest}` was not imported: heartbeat expects a user and an absolute path"),
        );
        return None;
    };
    let name = command.split_whitespace().next()?.rsplit('/').next()?;
    let advice = match name {
        // xbeat itself moves a group to the node that reaches more ping groups.
        "ipfail" => return None,
        "dopd" => {
            "remove `fencing` and its handler drbd-peer-outdater from DRBD's configuration, or DRBD refuses to switch roles"
        }
        "hbagent" => "xbeat has no SNMP; read its metrics instead ([metrics])",
        "ccm" | "cib" | "lrmd" | "crmd" | "pengine" | "attrd" | "stonithd" | "mgmtd" | "pingd"
        | "quorumd" | "apphbd" => "it works with heartbeat only",
        _ => {
            let user = Some(user.to_owned());
            let failfast = directive == "failfast";
            // heartbeat runs the command in a shell.
            let shell = command.contains(SHELL).then(|| format!("exec {command}"));
            let (run, arguments) = self::command(shell.as_deref().unwrap_or(command));
            return Some(ProgramSettings { name: None, run, arguments, user, failfast, nodes: OnNodes::All });
        }
    };
    diagnostics.error(line, format!("`{name}` was not imported: {advice}"));
    None
}

/// Splits a command into a program and its arguments. A command that needs a shell is passed to `/bin/sh`.
fn command(text: &str) -> (PathBuf, Vec<String>) {
    let mut words = text.split_whitespace().map(str::to_owned);
    match words.next().filter(|program| program.starts_with('/') && !text.contains(SHELL)) {
        Some(program) => (PathBuf::from(program), words.collect()),
        None => (PathBuf::from("/bin/sh"), vec!["-c".to_owned(), text.to_owned()]),
    }
}
