//! The file that `ALTER SYSTEM` writes. The server reads it after all others, so what it says counts.

use std::io;

use super::instance::{Instance, setting};
use super::settings::quoted;

const FILE: &str = "postgresql.auto.conf";

/// Gives a setting this value. The main loop must not call this.
pub(super) fn set(instance: &Instance, name: &str, value: &str) -> io::Result<()> {
    let (_, others) = read(instance, name)?;
    write(instance, &format!("{others}{name} = '{value}'\n"))
}

/// Overrides a setting, and keeps its earlier lines. This may block.
pub(super) fn append(instance: &Instance, name: &str, value: &str) -> io::Result<()> {
    let lines: String = text(instance)?.lines().map(|line| format!("{line}\n")).collect();
    write(instance, &format!("{lines}{name} = {}\n", quoted(value)))
}

/// Removes the lines that contain `mark`. This may block.
pub(super) fn remove_marked(instance: &Instance, mark: &str) -> io::Result<()> {
    let kept: String =
        text(instance)?.lines().filter(|line| !line.contains(mark)).map(|line| format!("{line}\n")).collect();
    write(instance, &kept)
}

/// Removes a setting. If another file has it, `without` overrides it. The main loop must not call this.
pub(super) fn remove(instance: &Instance, name: &str, without: &str) -> io::Result<()> {
    match read(instance, name)? {
        (true, others) => write(instance, &others),
        (false, _) => set(instance, name, without),
    }
}

/// Takes a setting back. Returns whether the file had it. The main loop must not call this.
pub(super) fn take_back(instance: &Instance, name: &str) -> io::Result<bool> {
    let (was_there, others) = read(instance, name)?;
    if was_there {
        write(instance, &others)?;
    }
    Ok(was_there)
}

/// Whether the file has the setting, and all its other lines.
fn read(instance: &Instance, name: &str) -> io::Result<(bool, String)> {
    let text = text(instance)?;
    let others = text.lines().filter(|line| setting(line, name).is_none());
    Ok((setting(&text, name).is_some(), others.map(|line| format!("{line}\n")).collect()))
}

fn write(instance: &Instance, text: &str) -> io::Result<()> {
    instance.owner.replace(&instance.directory.join(FILE), text, 0o600)
}

fn text(instance: &Instance) -> io::Result<String> {
    match instance.owner.read(&instance.directory.join(FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        text => text,
    }
}
