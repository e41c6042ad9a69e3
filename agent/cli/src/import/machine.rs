//! Collects the facts about this machine that heartbeat's files leave implicit: interfaces, host addresses,
//! units and scripts.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};

use agent_config::import::{Call, Cluster, Line, Machine, Script};
use agent_config::machine::interfaces;
use agent_services::util::program;
use nix::unistd::gethostname;

use super::resolver;

const HA_D: &str = "/etc/ha.d";
const INIT_D: &str = "/etc/init.d";
/// Exists only if systemd is the init system (sd_booted(3)).
const SYSTEMD: &str = "/run/systemd/system";
/// Unit directories in systemd's search order. Units generated from init scripts are excluded, since they do
/// not detect that a daemon has died.
const UNITS: [&str; 5] = [
    "/etc/systemd/system",
    SYSTEMD,
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
];

pub(super) fn host_name() -> Option<String> {
    Some(gethostname().ok()?.to_string_lossy().to_lowercase())
}

/// Collects the facts. `config_dir` contains heartbeat's files, and perhaps scripts that were copied with
/// them.
pub(super) fn read(main: &Cluster, lines: &[Line], node: Option<String>, config_dir: &Path) -> Machine {
    let hosts: BTreeSet<String> = main.hosts().into_iter().map(str::to_owned).collect();
    let known = resolver::resolve_all(&hosts, addresses);
    let names = hosts.into_iter().map(|host| (host.clone(), known.get(&host).cloned().unwrap_or_default()));
    let names = names.collect();
    let calls = || lines.iter().flat_map(|line| &line.calls);
    let is_node = node.is_some();
    let locate = |call: &Call| Some((call.script.clone(), script(&call.script, is_node, config_dir)?));
    let scripts = calls().filter_map(locate).collect();
    let drbd = if is_node && calls().any(Call::wants_every_drbd) { drbd() } else { Vec::new() };
    let interfaces = if is_node { interfaces().unwrap_or_default() } else { Vec::new() };
    Machine { node, interfaces, names, scripts, drbd, event_scripts: event_scripts(config_dir) }
}

fn addresses(host: &str) -> Vec<IpAddr> {
    (host, 0).to_socket_addrs().into_iter().flatten().map(|found| found.ip()).collect()
}

/// Finds a resource script in heartbeat's search order. A systemd unit is preferred to the init script that
/// heartbeat would call.
fn script(name: &str, is_node: bool, config_dir: &Path) -> Option<Script> {
    let is_file = |directory: &Path| directory.join(name).is_file();
    if is_file(&config_dir.join("resource.d")) || is_node && is_file(&Path::new(HA_D).join("resource.d")) {
        Some(Script::ResourceD)
    } else if !is_node {
        None
    } else if let Some(unit) = unit(name) {
        Some(Script::Unit(unit))
    } else {
        is_file(Path::new(INIT_D)).then_some(Script::Init)
    }
}

/// Returns the unit's canonical name: an alias disappears when the unit is disabled, which xbeat requires.
fn unit(name: &str) -> Option<String> {
    let file = format!("{name}.service");
    let found = UNITS.iter().map(|directory| Path::new(directory).join(&file)).find(|unit| unit.exists())?;
    let unit = fs::canonicalize(found).ok().filter(|unit| unit != Path::new("/dev/null"))?;
    let is_running = Path::new(SYSTEMD).exists();
    unit.file_name().and_then(OsStr::to_str).filter(|_| is_running).map(str::to_owned)
}

fn drbd() -> Vec<String> {
    let listed = program::capture_output_blocking("drbdadm", &["sh-resources"]);
    let names = listed.map_or_default(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    names.split_whitespace().map(str::to_owned).collect()
}

/// Returns the event scripts that were not shipped with heartbeat.
fn event_scripts(config_dir: &Path) -> Vec<PathBuf> {
    const SHIPPED: [&str; 5] = ["ask_resources", "hb_takeover", "ip-request", "ip-request-resp", "status"];
    let listed =
        fs::read_dir(config_dir.join("rc.d")).into_iter().flatten().flatten().map(|entry| entry.path());
    let own = listed
        .filter(|path| path.file_name().and_then(OsStr::to_str).is_some_and(|name| !SHIPPED.contains(&name)));
    let mut scripts: Vec<PathBuf> = own.collect();
    scripts.extend(Some(config_dir.join("resource.d/startstop")).filter(|script| script.is_file()));
    scripts.sort_unstable();
    scripts
}
