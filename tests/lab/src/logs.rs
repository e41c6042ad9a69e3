//! Saves the journals and events of a test before its files are removed. `cargo xtask test` keeps those of
//! failed tests in `target/failures`.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{env, io};

/// Environment variable with the directory that gets a subdirectory for each test. Without it, nothing is
/// saved.
const DIRECTORY_VARIABLE: &str = "XBEAT_LOG_DIR";
/// The writable overlay layer of a systemd machine, relative to its scratch directory.
const MACHINE: &str = "systemd/upper";
/// Directories of a machine whose files are saved.
const SERVER_LOGS: [&str; 3] = ["var/log/postgresql", "var/log/redis", "var/log/mysql"];

/// Saves the logs below the root of a scratch directory.
pub(super) fn save(root: &Path) {
    let (Some(logs), Some(test)) = (env::var_os(DIRECTORY_VARIABLE), env::var_os("NEXTEST_TEST_NAME")) else {
        return;
    };
    let directory = PathBuf::from(logs).join(test);
    if let Err(error) = save_in(&directory, root) {
        eprintln!("warning: cannot save logs in {}: {error}", directory.display());
    }
}

fn save_in(directory: &Path, root: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    // The test may run under sudo, and the developer must be able to delete its logs.
    fs::set_permissions(directory, fs::Permissions::from_mode(0o777))?;
    // A test may have several clusters, and boot a machine of one name several times.
    let number = root.to_string_lossy().rsplit('-').next().unwrap_or_default().to_owned();
    let target = |node: &str, file: &str| directory.join(format!("{number}-{node}-{file}"));
    copy(Path::new("/proc/pressure/cpu"), &directory.join("cpu-pressure"))?;
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        let node = entry.file_name().to_string_lossy().into_owned();
        copy(&entry.path().join("agent.log"), &target(&node, "agent.log"))?;
        copy(&entry.path().join("state/events.jsonl"), &target(&node, "events.jsonl"))?;
    }
    let machine = root.join(MACHINE);
    if !machine.is_dir() {
        return Ok(());
    }
    let hostname = fs::read_to_string(machine.join("etc/hostname")).unwrap_or_else(|_| "machine".to_owned());
    let node = hostname.trim();
    copy(&machine.join("var/lib/xbeat/events.jsonl"), &target(node, "events.jsonl"))?;
    let logs = SERVER_LOGS.iter().filter_map(|logs| fs::read_dir(machine.join(logs)).ok());
    for log in logs.flatten().flatten().filter(|log| log.path().extension() == Some("log".as_ref())) {
        copy(&log.path(), &target(node, &log.file_name().to_string_lossy()))?;
    }
    let mut journal = Command::new("journalctl");
    journal.args(["--output", "short-precise", "--directory"]).arg(machine.join("var/log/journal"));
    journal.stdout(File::create(target(node, "journal.log"))?).stderr(Stdio::null()).status().map(drop)
}

/// Copies a regular file if it exists. The copy is world-readable.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_file() { fs::write(to, fs::read(from)?) } else { Ok(()) }
}
