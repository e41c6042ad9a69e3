//! Switches the root from the initramfs to a Debian disk. systemd becomes init there, and starts this program
//! again as a unit.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context as _, Result};
use nix::mount::{MsFlags, mount};
use nix::unistd::{chdir, chroot, execv, gethostname};

use crate::vm::initramfs::KEYS;

/// Kernel command line parameter for the Debian disk.
pub const ROOT: &str = "xbeat.root=";
const NEW_ROOT: &str = "/root";

const UNIT: &str = "[Unit]\nDescription=Runs commands from the host\n\
    [Service]\nExecStart=/usr/sbin/xbeat-vm-guest\n";

pub(super) fn switch_root(disk: &str) -> Result<!> {
    fs::create_dir_all(NEW_ROOT)?;
    mount(Some(disk), NEW_ROOT, Some("ext4"), MsFlags::empty(), None::<&str>)
        .with_context(|| format!("cannot mount {disk}"))?;
    let root = Path::new(NEW_ROOT);
    fs::create_dir_all(root.join("etc/xbeat"))?;
    for (from, to, mode) in [
        ("init", "usr/sbin/xbeat-vm-guest", 0o755),
        ("xbeat", "usr/sbin/xbeat", 0o755),
        (KEYS, "etc/xbeat/keys.toml", 0o600),
    ] {
        let (from, to) = (Path::new("/").join(from), root.join(to));
        fs::copy(&from, &to).with_context(|| format!("cannot copy {}", from.display()))?;
        fs::set_permissions(&to, Permissions::from_mode(mode))?;
        // Files in the initramfs would stay in memory.
        fs::remove_file(&from)?;
    }
    fs::write(root.join("etc/hostname"), gethostname()?.as_encoded_bytes())?;
    let units = root.join("etc/systemd/system");
    for (name, text) in [
        ("xbeat.service", include_str!("../../../../configs/xbeat.service")),
        ("xbeat-executor.service", include_str!("../../../../configs/xbeat-executor.service")),
        ("xbeat-services.target", include_str!("../../../../configs/xbeat-services.target")),
        ("xbeat-vm-guest.service", UNIT),
    ] {
        fs::write(units.join(name), text)?;
    }
    let generator = root.join("etc/systemd/system-generators/xbeat-generator");
    fs::write(&generator, include_str!("../../../../configs/package/xbeat-generator"))?;
    fs::set_permissions(&generator, Permissions::from_mode(0o755))?;
    for directory in ["dev", "proc", "sys", "run"] {
        let from = Path::new("/").join(directory);
        mount(Some(&from), &root.join(directory), None::<&str>, MsFlags::MS_MOVE, None::<&str>)
            .with_context(|| format!("cannot move /{directory}"))?;
    }
    chdir(root)?;
    mount(Some("."), "/", None::<&str>, MsFlags::MS_MOVE, None::<&str>).context("cannot move the root")?;
    chroot(".")?;
    execv(c"/sbin/init", &[c"/sbin/init"]).context("cannot start systemd")
}
