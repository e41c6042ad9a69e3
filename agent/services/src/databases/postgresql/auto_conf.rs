//! Edits `postgresql.auto.conf`, the file that `ALTER SYSTEM` writes. The server reads it last, so it
//! overrides all other files.

use std::io;

use super::instance::{Instance, parse_setting};

const FILE: &str = "postgresql.auto.conf";

/// Sets a parameter, replacing its earlier lines. This may block.
pub(super) fn set(instance: &Instance, name: &str, value: &str) -> io::Result<()> {
    let (_, others) = read(instance, name)?;
    write(instance, &format!("{others}{name} = '{value}'\n"))
}

/// Returns the value of a parameter in this file. This may block.
pub(super) fn get(instance: &Instance, name: &str) -> io::Result<Option<String>> {
    Ok(parse_setting(&text(instance)?, name))
}

/// Replaces the lines that contain `mark` by `line`, which gets the mark and comes last. Returns whether the file has
/// changed. This may block.
pub(super) fn set_marked(instance: &Instance, mark: &str, line: Option<&str>) -> io::Result<bool> {
    let before = text(instance)?;
    let marked = line.map(|line| format!("{line} {mark}"));
    let lines = before.lines().filter(|line| !line.contains(mark)).chain(marked.as_deref());
    if lines.clone().eq(before.lines()) {
        return Ok(false);
    }
    write(instance, &lines.map(|line| format!("{line}\n")).collect::<String>()).map(|()| true)
}

/// Removes a parameter from this file or, if another file sets it, overrides it with `default`. This may
/// block.
pub(super) fn remove(instance: &Instance, name: &str, default: &str) -> io::Result<()> {
    match read(instance, name)? {
        (true, others) => write(instance, &others),
        (false, _) => set(instance, name, default),
    }
}

/// Removes a parameter, like `ALTER SYSTEM RESET`. Returns whether the file had it. This may block.
pub(super) fn reset(instance: &Instance, name: &str) -> io::Result<bool> {
    let (was_set, others) = read(instance, name)?;
    if was_set {
        write(instance, &others)?;
    }
    Ok(was_set)
}

/// Returns whether the file sets `name`, and all its other lines.
fn read(instance: &Instance, name: &str) -> io::Result<(bool, String)> {
    let text = text(instance)?;
    let others = text.lines().filter(|line| parse_setting(line, name).is_none());
    Ok((parse_setting(&text, name).is_some(), others.map(|line| format!("{line}\n")).collect()))
}

fn write(instance: &Instance, text: &str) -> io::Result<()> {
    instance.owner.replace(&instance.directory.join(FILE), text, 0o600)
}

fn text(instance: &Instance) -> io::Result<String> {
    Ok(instance.owner.read_if_exists(&instance.directory.join(FILE))?.unwrap_or_default())
}
