//! Parses `[[hook]]` and `[[program]]`: the external programs that the executor runs.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::passwords;
use crate::reader::cluster::Nodes;
use crate::reader::section::{At, Section, advice};
use crate::services::{EVENT_KINDS, HookSettings, ProgramSettings, ROLE_EVENT};
use crate::value;

const PROGRAMS_MAX: usize = 64;
const HOOK_TIMEOUT: Duration = Duration::from_secs(30);
const HOOK_TIMEOUT_BOUNDS: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(3600);

pub(super) fn hooks(root: &Section<'_>, nodes: &Nodes) -> Vec<HookSettings> {
    let keys = ["on", "run", "timeout", "user", "nodes"];
    let sections = root.tables("hook", "[[hook]]", &keys, PROGRAMS_MAX);
    sections.iter().filter_map(|section| hook(section, nodes)).collect()
}

fn hook(section: &Section<'_>, nodes: &Nodes) -> Option<HookSettings> {
    let on = section.string_or_list("on", "\"group\", \"peer\"").map_or_default(|at| at.value);
    let kinds = [&EVENT_KINDS[..], &[ROLE_EVENT]].concat();
    for kind in on.iter().filter(|kind| !kinds.contains(&kind.value)) {
        let message = format!("`on` in [[hook]]: there are no events of the kind \"{}\"", kind.value);
        section.error(kind.span.clone(), message, advice(kind.value, &kinds));
    }
    let timeout = section.duration("timeout", HOOK_TIMEOUT_BOUNDS).map_or(HOOK_TIMEOUT, |at| at.value);
    let nodes = nodes.on_nodes(section, None);
    let (run, arguments) = run(section, "/etc/xbeat/hooks/notify")?;
    let on = on.iter().map(|kind| kind.value.to_owned()).collect();
    Some(HookSettings { on, run, arguments, timeout, user: user(section), nodes })
}

pub(super) fn programs(root: &Section<'_>, nodes: &Nodes) -> Vec<ProgramSettings> {
    let keys = ["run", "user", "failfast", "nodes"];
    let sections = root.tables("program", "[[program]]", &keys, PROGRAMS_MAX);
    sections.iter().filter_map(|section| program(section, nodes)).collect()
}

fn program(section: &Section<'_>, nodes: &Nodes) -> Option<ProgramSettings> {
    let nodes = nodes.on_nodes(section, None);
    let failfast = section.boolean("failfast").is_some_and(|at| at.value);
    let (run, arguments) = run(section, "/usr/local/bin/replication-watch")?;
    Some(ProgramSettings { name: None, run, arguments, user: user(section), failfast, nodes })
}

/// Parses the user that a program runs as.
pub(super) fn user(section: &Section<'_>) -> Option<String> {
    let help = "write the name of a user, or leave it out";
    let user = section.has("user").then(|| section.checked("user", "nobody", value::name, help)).flatten()?;
    Some(user.value.to_owned())
}

/// Parses `run`: a program, or a list of a program and its arguments.
pub(super) fn run(section: &Section<'_>, example: &str) -> Option<(PathBuf, Vec<String>)> {
    let title = section.title();
    section.require("run", format!("{title} lacks `run`"), format!("add run = \"{example}\""));
    let written = section.string_or_list("run", &format!("\"{example}\""))?;
    let Some((run, arguments)) = written.value.split_first() else {
        section.error(
            written.span,
            format!("`run` in {title} is empty"),
            format!("write run = \"{example}\""),
        );
        return None;
    };
    let is_text = written.span == run.span;
    if let Some((program, arguments)) = run.value.split_once(' ').filter(|_| is_text) {
        let words: Vec<String> = arguments.split_whitespace().map(str::to_owned).collect();
        let line = passwords::command_line(Path::new(program), &words);
        let is_for_shell = run.value.contains(['&', '|', ';', '<', '>', '$', '*', '"', '\'']);
        let list: Vec<&str> =
            if is_for_shell { vec!["/bin/sh", "-c", &line] } else { line.split(' ').collect() };
        let message =
            format!("`run` in {title} must be one program, with each argument as a separate string");
        section.error(run.span.clone(), message, format!("write run = {list:?}"));
    } else if let Err(reason) = value::absolute(run.value) {
        let message = format!("`run` in {title}: {:?} {reason}", run.value);
        let name = run.value.rsplit('/').next().unwrap_or_default();
        let help = match name {
            "sh" | "bash" => {
                format!("write an absolute path, as in run = [\"/bin/{name}\", \"-c\", \"...\"]")
            }
            _ => format!("write an absolute path, as in run = \"{example}\""),
        };
        section.error(run.span.clone(), message, help);
    }
    Some((PathBuf::from(run.value), self::arguments(section, arguments)))
}

pub(super) fn arguments(section: &Section<'_>, written: &[At<&str>]) -> Vec<String> {
    for At { value, span } in written.iter().filter(|argument| argument.value.contains('\0')) {
        section.error(span.clone(), format!("{value:?} has a NUL byte"), "remove it");
    }
    written.iter().map(|at| at.value.to_owned()).collect()
}
