//! Installs xbeat on a lab machine, as an operator does.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Result;
use serde_json::Value;

use super::agent::xbeat_binary;
use super::artifacts::find_artifact;
use super::clock;
use super::systemd::Systemd;

/// The start of a configuration for a single machine, `alpha`. It serves although `beta` never exists.
pub const ALONE: &str = r#"
[cluster]
name = "alone"
node = "alpha"
[[node]]
name = "alpha"
[[node]]
name = "beta"
[timing]
keepalive = "100ms"
deadtime = "1s"
initdead = "2s"
[quorum]
policy = "two-node"
tie_break = "always"
[[link]]
type = "ucast"
interface = "eth0"
peers = { alpha = "10.0.0.1", beta = "10.0.0.2" }
"#;

/// A group with a virtual IP. Resources that follow it belong to it.
pub const WEB: &str = r#"
[[group]]
name = "web"
[[group.resource]]
address = "10.0.0.100/24"
interface = "eth0"
"#;

/// A service that does nothing: the unit `web`, which [`write_sleeper`] writes.
pub const SLEEPER: &str = r#"
[[group.resource]]
type = "systemd"
unit = "web"
exclusive = false
"#;

/// The key file, which is the same on every machine.
const KEYS: &str = r#"
sign_with = 1
[[key]]
id = 1
secret = "dGhlIGtleSBvZiB0aGUgbGFib3JhdG9yeSBpcyB0aGk="
"#;

const UNITS: [&str; 3] = ["xbeat-services.target", "xbeat-executor.service", "xbeat.service"];

/// Installs what a package installs, and writes the configuration.
pub fn install(machine: &Systemd, config: &str) -> Result<()> {
    configure(machine, config)?;
    install_package(machine)
}

/// Writes the configuration and the key.
pub fn configure(machine: &Systemd, config: &str) -> Result<()> {
    machine.write("/etc/xbeat/xbeat.toml", config)?;
    machine.write("/etc/xbeat/keys.toml", KEYS)?;
    Ok(fs::set_permissions(machine.path("/etc/xbeat/keys.toml"), fs::Permissions::from_mode(0o600))?)
}

/// Installs the binary and its units, without a configuration.
pub fn install_package(machine: &Systemd) -> Result<()> {
    machine.copy(&xbeat_binary()?, "/usr/sbin/xbeat")?;
    let configs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../configs");
    for unit in UNITS {
        machine.copy(&configs.join(unit), &format!("/etc/systemd/system/{unit}"))?;
    }
    machine
        .copy(&configs.join("package/xbeat-generator"), "/etc/systemd/system-generators/xbeat-generator")?;
    fs::create_dir_all(machine.path("/etc/xbeat"))?;
    machine.exec(&["systemctl", "daemon-reload"]).map(drop)
}

/// Replaces xbeat on a machine, as a package upgrade does.
pub fn change_release(machine: &Systemd, release: &Path) -> Result<()> {
    let has_executor = !machine.status()["executor"].is_null();
    machine.copy(release, "/usr/sbin/xbeat.new")?;
    machine.exec(&[
        "sh",
        "-ec",
        "mv /usr/sbin/xbeat.new /usr/sbin/xbeat; xbeat restart; systemctl try-restart xbeat-executor",
    ])?;
    if !has_executor {
        return Ok(());
    }
    // Until the new executor connects, the agent shows the last report of the old one.
    let version = machine.exec(&["xbeat", "--version"])?;
    clock::wait_for("the executor of this release", clock::TIMEOUT, || {
        let executor = machine.status()["executor"]["version"].clone();
        Ok(executor.as_str().is_some_and(|executor| version.contains(executor)).then_some(()))
    })
}

/// Waits until `predicate` holds for the first group. Returns the status.
pub fn wait_for_group(machine: &Systemd, what: &str, predicate: impl Fn(&Value) -> bool) -> Result<Value> {
    clock::wait_for(what, clock::TIMEOUT, || {
        let status = machine.status();
        Ok((status.is_object() && predicate(&status["groups"][0])).then_some(status))
    })
}

/// Waits until the machine serves the first group, and its services run. Returns the status.
pub fn wait_for_services(machine: &Systemd) -> Result<Value> {
    let is_serving = |group: &Value| group["state"] == "serving" && group["services"]["state"] == "running";
    wait_for_group(machine, "an agent that serves", is_serving)
}

pub fn write_sleeper(machine: &Systemd) -> Result<()> {
    machine.write("/etc/systemd/system/web.service", "[Service]\nExecStart=sleep infinity\n")
}

/// Installs the Debian package, or upgrades to it. Returns the output.
pub fn install_deb(machine: &Systemd, package: &Path) -> Result<String> {
    machine.copy(package, "/srv/xbeat.deb")?;
    machine.exec(&["dpkg", "--install", "/srv/xbeat.deb"])
}

/// Returns the Debian package that `cargo xtask test` has built from the unoptimized binary.
pub fn package() -> Result<PathBuf> {
    find_artifact(&format!("debug/dist/{}", deb_name()), "cargo xtask test")
}

/// Returns the Debian package that users get.
pub fn released_package() -> Result<PathBuf> {
    // A plain `dist/` would match the unoptimized package in `debug/dist` first.
    find_artifact(&format!("debug/../dist/{}", deb_name()), "cargo xtask dist")
}

/// Returns the binary in [`released_package`]: optimized, and linked with musl.
pub fn released_binary() -> Result<PathBuf> {
    find_artifact(&format!("{}-unknown-linux-musl/static/xbeat", std::env::consts::ARCH), "cargo xtask dist")
}

fn deb_name() -> String {
    let architecture = if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" };
    format!("xbeat_{}_{architecture}.deb", env!("CARGO_PKG_VERSION"))
}
