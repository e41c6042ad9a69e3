//! Builds the probes for a `vrrp_track_process`, after keepalived's `core/track_process.c`.

use super::command::{basename, shell};
use super::statement::Statement;
use crate::import::Diagnostics;
use crate::services::Probe;
use crate::shell::shell_word;

/// The kernel truncates a process name to this many bytes (`TASK_COMM_LEN` - 1).
const NAME_MAX: usize = 15;

/// The numbers of processes with which the check passes.
#[derive(Clone, Copy)]
pub(super) struct Quorum {
    pub(super) min: u16,
    pub(super) max: Option<u16>,
}

impl Quorum {
    pub(super) fn read(block: &Statement, diagnostics: &mut Diagnostics) -> Self {
        let mut quorum = Self { min: 1, max: None };
        for line in block.block.iter().filter(|line| matches!(line.key(), "quorum" | "quorum_max")) {
            match quorum.with_line(line) {
                Some(next) => quorum = next,
                None => diagnostics
                    .note_at(&line.location, "this limit is out of range, so keepalived ignores it too"),
            }
        }
        quorum
    }

    fn with_line(self, line: &Statement) -> Option<Self> {
        let count = line.value().parse().ok()?;
        if line.key() == "quorum" {
            (1..=self.max.unwrap_or(u16::MAX)).contains(&count).then_some(Self { min: count, ..self })
        } else {
            (count.max(1) >= self.min).then_some(Self { max: Some(count), ..self })
        }
    }
}

/// Returns a probe that passes while the number of processes is within the quorum, and its inverse.
pub(super) fn probes(
    process: &Statement,
    block: &Statement,
    quorum: Quorum,
    diagnostics: &mut Diagnostics,
) -> (Probe, Probe) {
    let (counter, running) = if let Some(end) = end_of_command(process, block) {
        let pattern = format!("-f '^{}{end}'", literal(&process.values().join(" ")));
        (format!("pgrep -c {pattern}"), shell(format!("pgrep {pattern}")))
    } else {
        let name = name(process, diagnostics);
        // `pgrep -x` would count zombies.
        (
            format!("ps -o state= -C {} | grep -cv Z", shell_word(name)),
            Probe::Process { name: name.to_owned() },
        )
    };
    let none_runs = shell(format!("[ $({counter}) = 0 ]"));
    let probes = match quorum {
        Quorum { max: Some(0), .. } => (none_runs, running),
        Quorum { min: 1, max: None } => (running, none_runs),
        Quorum { min, max } => {
            let max = max.map_or_default(|max| format!(" && [ $n -le {max} ]"));
            let count = format!("n=$({counter}); [ $n -ge {min} ]{max}");
            let opposite = shell(format!("! {{ {count}; }}"));
            (shell(count), opposite)
        }
    };
    if matches!(probes.0, Probe::Exec { .. }) {
        diagnostics.note_at(
            &process.location,
            "xbeat polls every second, and can miss a quick restart that keepalived noticed",
        );
    }
    probes
}

/// Returns the name to look for, and warns if no process could have the name as written.
fn name<'s>(process: &'s Statement, diagnostics: &mut Diagnostics) -> &'s str {
    let name = basename(process.value());
    if name != process.value() {
        let text =
            format!("without `full_command`, keepalived never found this path; xbeat looks for {name}");
        diagnostics.warning_at(&process.location, text);
    } else if name.len() > NAME_MAX {
        let text = format!("keepalived never found a name of more than {NAME_MAX} bytes, but xbeat does");
        diagnostics.warning_at(&process.location, text);
    }
    name
}

/// Returns the pattern for what may follow the tracked command line, or `None` if only a name is tracked.
fn end_of_command(process: &Statement, block: &Statement) -> Option<&'static str> {
    const MORE_ARGUMENTS: &str = "( |$)";
    match block.find_last("param_match").map(Statement::value) {
        // Despite the names, it is `initial` that accepts a part of the last argument (`check_params`).
        Some("initial") if process.values().len() > 1 => Some(""),
        Some("initial" | "partial") => Some(MORE_ARGUMENTS),
        None if process.values().len() <= 1 => block.find("full_command").map(|_| MORE_ARGUMENTS),
        Some(_) | None => Some("$"),
    }
}

/// Returns a pattern that matches the text. Characters that are special to `pgrep` or the shell become dots.
fn literal(text: &str) -> String {
    text.chars()
        .map(|c| if c.is_alphanumeric() || matches!(c, ' ' | '/' | '-' | '_') { c } else { '.' })
        .collect()
}
