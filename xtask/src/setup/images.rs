//! Builds file system images with Debian packages of services and cluster software, for tests and benchmarks
//! that boot systemd. The packages are not installed on the host.

use std::{fs, path::PathBuf};

use anyhow::{Context as _, Result, ensure};

use super::apt;
use crate::{privilege::Privilege, progress, shell, workspace::Workspace};

/// The file `target/NAME.img`.
pub(super) struct Image {
    name: &'static str,
    packages: &'static str,
    extra: Option<ExtraInstall>,
}

/// A script that installs servers which the machine's Debian does not have.
#[derive(Clone, Copy)]
struct ExtraInstall {
    origin: &'static str,
    script: &'static str,
}

const CONDA_FORGE: &str = "conda-forge";

const fn debian(name: &'static str, packages: &'static str) -> Image {
    Image { name, packages, extra: None }
}

/// All that the default tier needs.
pub(super) const DATABASES: Image = debian(
    "databases",
    "nginx-light postgresql mariadb-server mariadb-backup redis-server openssh-server openssl",
);
pub(super) const SERVICES: Image = debian(
    "services",
    "dnf nginx-light postgresql mariadb-server resource-agents libxml2-utils psmisc kmod fence-agents openipmi ipmitool etcd-server keepalived heartbeat openssh-server sudo conntrackd redis-server",
);
pub(super) const MYSQL: Image = Image {
    extra: Some(ExtraInstall { origin: CONDA_FORGE, script: include_str!("mysql.sh") }),
    ..debian("mysql", "openssh-server openssl")
};
pub(super) const MARIADB_11: Image = Image {
    extra: Some(ExtraInstall {
        origin: "Debian 13",
        script: concat!(
            "NEWER='mariadb-server mariadb-backup mariadb-client-compat openssh-server'\n",
            include_str!("trixie.sh")
        ),
    }),
    ..debian("mariadb11", "debian-archive-keyring openssl")
};
pub(super) const POSTGRESQL_17: Image = Image {
    extra: Some(ExtraInstall {
        origin: "Debian 13",
        script: concat!("NEWER=postgresql-17\n", include_str!("trixie.sh")),
    }),
    ..debian("postgresql17", "debian-archive-keyring openssl")
};
pub(super) const WEB: Image = debian("web", "nginx-light haproxy keepalived procps");
/// For `bench services` and `bench connections`.
pub(super) const PACEMAKER: Image = debian(
    "pacemaker",
    "nginx-light postgresql resource-agents iptables net-tools psmisc kmod pacemaker crmsh corosync keepalived",
);
/// For `bench databases`.
pub(super) const PATRONI: Image = debian("patroni", "postgresql patroni etcd-server etcd-client vip-manager");
const INSTALL: &str = include_str!("services.sh");

impl Image {
    pub(super) fn pending(&self, workspace: &Workspace) -> Option<String> {
        let servers = self.extra.map_or_default(|more| format!(", and servers from {}", more.origin));
        (!self.is_current(workspace))
            .then(|| format!("in target/{}.img: {}{servers}", self.name, self.packages))
    }

    /// Finds or makes the image.
    pub(super) fn ensure(&self, workspace: &Workspace) -> Result<PathBuf> {
        let Self { name, packages, extra: more } = self;
        let image = self.path(workspace);
        if self.is_current(workspace) {
            return Ok(image);
        }
        let privilege = Privilege::detect();
        ensure!(apt::is_available() && privilege.ready(), "{name}.img needs apt-get and root");
        ensure!(
            more.is_none_or(|more| more.origin != CONDA_FORGE) || shell::find_program("micromamba").is_some(),
            "{name}.img needs micromamba"
        );
        let new = image.with_extension("new");
        fs::create_dir_all(workspace.target())?;
        let mut command = privilege.command_or_user("unshare".as_ref());
        command
            .env("PACKAGES", packages)
            .args(["-mpf", "--kill-child", "sh", "-ec", &self.script(), "sh"])
            .arg(&new);
        progress::quiet_step(&format!("making {name}.img"), &mut command).with_context(|| {
            format!("cannot make {name}.img (in a container: start it with --privileged)")
        })?;
        fs::rename(new, &image).context("cannot move the image into place")?;
        fs::write(image.with_extension("txt"), self.recipe())?;
        Ok(image)
    }

    fn path(&self, workspace: &Workspace) -> PathBuf {
        workspace.target().join(format!("{}.img", self.name))
    }

    fn script(&self) -> String {
        format!("{INSTALL}{}", self.extra.map_or("", |more| more.script))
    }

    /// Returns the content of the file next to the image that records how it was built.
    fn recipe(&self) -> String {
        format!("{}\n{}", self.packages, self.script())
    }

    fn is_current(&self, workspace: &Workspace) -> bool {
        let image = self.path(workspace);
        image.exists()
            && fs::read_to_string(image.with_extension("txt")).is_ok_and(|text| text == self.recipe())
    }
}
