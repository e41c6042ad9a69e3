//! Reads system state that unprivileged users cannot change: `/proc`, installed programs and systemd unit
//! files. No helper process is needed for these.

use std::fs;
use std::path::{Path, PathBuf};

use agent_kernel::procfs::{self, Status};
use nix::unistd::{Pid, Uid};

/// The systemd unit directories, in order of precedence.
const UNIT_DIRECTORIES: [&str; 5] = [
    "/etc/systemd/system",
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];

pub(in crate::databases) fn exists(path: &Path) -> bool {
    path.exists()
}

/// Returns the sorted entries of a directory.
pub(in crate::databases) fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.sort();
    paths
}

/// Returns all processes of a user.
pub(in crate::databases) fn processes(user: Uid) -> Vec<Pid> {
    procfs::processes()
        .into_iter()
        .flatten()
        .filter(|process| effective_uid(*process) == Some(user))
        .collect()
}

/// Returns the effective UID of a process, or `None` if it does not exist.
pub(in crate::databases) fn effective_uid(process: Pid) -> Option<Uid> {
    // The fields are the real, effective, saved and file system UIDs.
    Status::read(process)?.field("Uid")?.split_whitespace().nth(1)?.parse().ok().map(Uid::from_raw)
}

/// Returns the children of a single-threaded process.
pub(in crate::databases) fn children(process: Pid) -> Vec<Pid> {
    let list = fs::read_to_string(format!("/proc/{process}/task/{process}/children")).unwrap_or_default();
    list.split_whitespace().filter_map(|child| child.parse().ok()).map(Pid::from_raw).collect()
}

/// Returns the canonical working directory of a process.
pub(in crate::databases) fn working_directory(process: Pid) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{process}/cwd")).ok()
}

/// Returns the file name of a process's executable.
pub(in crate::databases) fn executable_name(process: Pid) -> Option<String> {
    let path = fs::read_link(format!("/proc/{process}/exe")).ok()?;
    // A package upgrade may have replaced the executable of a running process.
    Some(path.file_name()?.to_string_lossy().trim_end_matches(" (deleted)").to_owned())
}

/// Returns the command line of a process, or its process title if it has set one.
pub(in crate::databases) fn arguments(process: Pid) -> Vec<String> {
    let text = fs::read(format!("/proc/{process}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&text).split_terminator('\0').map(str::to_owned).collect()
}

/// Returns the systemd service whose own cgroup has a process.
pub(in crate::databases) fn service(process: Pid) -> Option<String> {
    let cgroups = fs::read_to_string(format!("/proc/{process}/cgroup")).ok()?;
    let paths =
        cgroups.lines().filter_map(|line| line.split_once("::").or(line.split_once(":name=systemd:")));
    let mut names = paths.filter_map(|(_, path)| path.rsplit('/').next());
    names.find(|name| name.ends_with(".service")).map(str::to_owned)
}

/// Returns whether two names are those of one unit. An alias is a symbolic link to the unit's file.
pub(in crate::databases) fn is_same_unit(one: &str, other: &str) -> bool {
    one == other || unit_file(one).is_some_and(|file| Some(file) == unit_file(other))
}

fn unit_file(name: &str) -> Option<PathBuf> {
    UNIT_DIRECTORIES.iter().find_map(|directory| Path::new(directory).join(name).canonicalize().ok())
}

/// Returns the name and text of each unit whose name satisfies `is_wanted`.
pub(in crate::databases) fn units(is_wanted: impl Fn(&str) -> bool) -> Vec<(String, String)> {
    let files = UNIT_DIRECTORIES.iter().flat_map(|directory| entries(Path::new(directory)));
    let mut names: Vec<String> = Vec::new();
    for file in files {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let name = name.trim_suffix(".d");
        if is_wanted(name) && !names.iter().any(|known| known == name) {
            names.push(name.to_owned());
        }
    }
    names.into_iter().map(|name| (name.clone(), read_unit(&name))).collect()
}

/// Returns the text of a unit file, followed by its drop-ins. An instance falls back to its template.
pub(in crate::databases) fn read_unit(name: &str) -> String {
    let template = name.split_once('@').and_then(|(template, instance)| {
        let (_, kind) = instance.rsplit_once('.')?;
        Some(format!("{template}@.{kind}"))
    });
    let names: Vec<&str> = template.as_deref().into_iter().chain([name]).collect();
    let text = |file: &Path| fs::read_to_string(file).ok();
    let files =
        names.iter().rev().flat_map(|name| UNIT_DIRECTORIES.map(|directory| Path::new(directory).join(name)));
    let main = files.into_iter().find_map(|file| text(&file)).unwrap_or_default();
    let directories = names
        .iter()
        .flat_map(|name| UNIT_DIRECTORIES.map(|directory| Path::new(directory).join(format!("{name}.d"))));
    let mut drop_ins: Vec<PathBuf> = directories.flat_map(|directory| entries(&directory)).collect();
    drop_ins.sort_by_key(|file| file.file_name().map(ToOwned::to_owned));
    let texts = drop_ins.iter().filter_map(|file| text(file));
    texts.fold(main, |all, text| all + "\n" + &text)
}

/// Returns the `User=` of a unit, or `None` if it starts as root, in which case its program may switch users
/// itself.
pub(in crate::databases) fn unit_user(unit_text: &str) -> Option<&str> {
    let last = unit_text.lines().rev().find_map(|line| line.trim().strip_prefix("User=").map(str::trim));
    last.filter(|user| !user.is_empty() && *user != "root" && *user != "0")
}
