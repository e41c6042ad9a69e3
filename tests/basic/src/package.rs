//! Tests the Debian package under systemd: installation, upgrade while the agent serves, and removal.

use std::path::Path;

use agent_tests::lab::installation::{
    ALONE, SLEEPER, WEB, configure, install_deb, package, released_binary, released_package,
    wait_for_services, write_sleeper,
};
use agent_tests::lab::systemd::Systemd;
use agent_tests::privileged;
use anyhow::{Result, ensure};

#[test]
fn a_package_is_installed_upgraded_and_removed() -> Result<()> {
    install_upgrade_remove(&package()?, check_manual)
}

fn check_manual(systemd: &Systemd) -> Result<()> {
    let render = "zcat /usr/share/man/man*/xbeat* | groff -man -Tutf8 -ww 2>&1 >/dev/null";
    let warnings = systemd.exec(&["sh", "-c", render])?;
    ensure!(warnings.is_empty(), "{warnings}");
    let named = "zcat /usr/share/man/man*/xbeat* | sed 's/\\\\f.//g; s/\\\\//g' | grep -o '/usr/share/doc/xbeat[A-Za-z/._-]*[a-z]' | sort -u";
    for path in systemd.exec(&["sh", "-c", named])?.lines() {
        ensure!(systemd.path(path).exists(), "the manual names {path}, which is not in the package");
    }
    Ok(())
}

fn install_upgrade_remove(package: &Path, inspect: fn(&Systemd) -> Result<()>) -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let systemd = Systemd::boot()?;
    let output = install_deb(&systemd, package)?;
    ensure!(output.contains("xbeat: next, "), "the next step is missing: {output}");
    ensure!(systemd.path("/etc/xbeat").is_dir(), "there is no directory for the configuration");
    for unit in ["xbeat", "xbeat-executor", "xbeat-web"] {
        let state =
            systemd.exec(&["systemctl", "show", "-p", "LoadState,ActiveState,UnitFileState", unit])?;
        ensure!(state == "LoadState=loaded\nActiveState=inactive\nUnitFileState=disabled", "{unit}: {state}");
    }
    systemd.exec(&["env", "PATH=/usr/bin:/bin", "xbeat", "--version"])?;
    inspect(&systemd)?;

    configure(&systemd, &[ALONE, WEB, SLEEPER].concat())?;
    write_sleeper(&systemd)?;
    systemd.exec(&["systemctl", "enable", "--now", "xbeat", "xbeat-web"])?;
    let before = wait_for_services(&systemd)?;
    let processes = || -> Result<Vec<String>> {
        let units = ["xbeat-executor", "xbeat-web", "xbeat", "web"];
        let main = |unit| systemd.exec(&["systemctl", "show", "--value", "-p", "MainPID", unit]);
        units.into_iter().map(main).collect()
    };
    let old = processes()?;
    install_deb(&systemd, package)?;
    let after = wait_for_services(&systemd)?;
    ensure!(after["process"]["begun"] == "carried" && after["process"]["restarts"] == 1, "{after}");
    ensure!(after["groups"][0]["epoch"] == before["groups"][0]["epoch"], "the group moved: {after}");
    let new = processes()?;
    let are_replaced = old[0] != new[0] && old[1] != new[1];
    ensure!(are_replaced && old[2..] == new[2..], "executor, page, agent, service: {old:?}, then {new:?}");

    let output = systemd.exec(&["dpkg", "--purge", "xbeat"])?;
    ensure!(output.contains("the cluster key, the configuration and the state are kept"), "{output}");
    for unit in ["xbeat", "xbeat-executor", "xbeat-web", "web"] {
        let state = systemd.run(&["systemctl", "is-active", unit])?;
        ensure!(state.stdout == b"inactive\n", "{unit} still runs: {state:?}");
    }
    systemd.exec(&["systemctl", "start", "web"])?;
    systemd.exec(&["systemctl", "is-active", "web"])?;
    ensure!(!systemd.exec(&["ip", "address"])?.contains("10.0.0.100"), "the address is still there");
    ensure!(systemd.path("/etc/xbeat/xbeat.toml").exists(), "the configuration is gone");
    Ok(())
}

/// The package that users get, which takes minutes to build.
mod released {
    use super::*;

    #[test]
    fn the_released_package_is_installed_upgraded_and_removed() -> Result<()> {
        // Both packages have the same manual, and an edit of it should not repeat this build.
        install_upgrade_remove(&released_package()?, expect_notices)
    }

    fn expect_notices(systemd: &Systemd) -> Result<()> {
        let directory = systemd.path("/usr/share/doc/xbeat/third-party");
        let notices = std::fs::read_to_string(directory.join("crates.txt"))?;
        let sbom: serde_json::Value =
            serde_json::from_slice(&std::fs::read(directory.join("xbeat.cdx.json"))?)?;
        let components = sbom["components"].as_array().into_iter().flatten();
        let names: Vec<_> = components.filter_map(|component| component["name"].as_str()).collect();
        ensure!(
            names.contains(&"tokio") && names.contains(&"aya-ebpf") && !names.contains(&"proptest"),
            "{names:?}"
        );
        for name in names {
            ensure!(notices.contains(&format!("\n{name} ")), "{name} has no notice");
        }
        Ok(())
    }

    /// A new dependency can weigh megabytes. Raise the limit only for something that is worth it.
    #[test]
    fn the_release_binary_is_within_its_size_limit() -> Result<()> {
        const MAX_BYTES: u64 = 20_000_000;
        let size = released_binary()?.metadata()?.len();
        ensure!(size <= MAX_BYTES, "the binary has {size} bytes, and the limit is {MAX_BYTES}");
        Ok(())
    }
}
