//! Runs the files and commands of docs/ansible.md. Only the URLs, the network and `VERSION` are replaced.

use std::path::Path;

use agent_api::version::OLDEST_SUPPORTED;
use agent_tests::lab::agent::xbeat_binary;
use agent_tests::lab::clock;
use agent_tests::lab::installation::package;
use agent_tests::lab::upgrade::last_release;
use agent_tests::privileged;
use anyhow::{Context as _, Result, ensure};

use super::lab::{COLLECTION, Lab, Run};
use crate::repository::{AS_FEDORA, Publisher, RPM, URL, WEB_SERVER};

const PAGE: &str = include_str!("../../../../docs/ansible.md");
const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Repacks the package `$0` as version `$1`, with the program `$2`.
const REPACK: &str = "dpkg-deb --raw-extract \"$0\" next
    sed -i \"s/^Version: .*/Version: $1-1/\" next/DEBIAN/control
    strip -o next/usr/sbin/xbeat \"$2\"; ln -f next/usr/sbin/xbeat next/usr/bin/xbeat
    dpkg-deb -Znone --build next www/xbeat_$1.deb; rm -r next";
const SERIES: [&str; 3] = ["0.3.2", "0.3.10", "0.30.0"];
const HEALTH: &str = "touch /var/www/html/health; systemctl start nginx";

/// Returns the file whose name is in the first line of a code block.
fn file(name: &str) -> Result<String> {
    let block = PAGE
        .split("```")
        .filter_map(|block| block.strip_prefix("yaml\n"))
        .find(|block| block.starts_with(&format!("# {name}")));
    let block = block.with_context(|| format!("the page has no {name}"))?;
    Ok(block.replace("https://packages.example.org", URL).replace("10.0.0.", "10.77.0."))
}

/// Returns the command that ends with these words.
fn command(end: &str) -> Result<String> {
    let line = PAGE.lines().filter_map(|line| line.strip_prefix("$ ")).find(|line| line.ends_with(end));
    let line = line.with_context(|| format!("the page has no command with {end}"))?;
    Ok(line.replace("VERSION", VERSION).replace("URL_OF_THE_REPOSITORY", "file://$PWD/sources"))
}

struct Site {
    lab: Lab,
    publisher: Publisher,
}

impl Site {
    fn new(ansible: &str) -> Result<Self> {
        let site = Self { lab: Lab::with_ansible(ansible, 3)?, publisher: Publisher::new()? };
        for machine in &site.lab.machines {
            machine.exec(&["bash", "-ec", &format!("{WEB_SERVER}\n{HEALTH}")])?;
        }
        ["inventory.yml", "site.yml"].iter().try_for_each(|name| site.lab.write(name, &file(name)?))?;
        site.publisher.run("gpg --armor --export old >\"$0/xbeat.asc\"", &[site.lab.scratch.root()])?;
        Ok(site)
    }

    fn add_package(&self, version: &str, program: &Path) -> Result<()> {
        self.publisher.run(REPACK, &[&package()?, version.as_ref(), program])
    }

    fn publish(&self, key: &str) -> Result<()> {
        self.publisher.publish(&[key], &self.lab.machines[0])?;
        let copy = "rm -rf \"$0\"; cp -r www \"$0\"";
        self.lab.machines[1..]
            .iter()
            .try_for_each(|machine| self.publisher.run(copy, &[&machine.path("/srv/www")]))
    }

    fn play(&self, options: &str) -> Result<Run> {
        self.lab.shell(&format!("{} {options}", command("site.yml")?))
    }

    fn expect_on_all(&self, line: &str, expected: &str) -> Result<()> {
        self.lab.machines.iter().try_for_each(|machine| {
            let found = machine.exec(&["sh", "-c", line])?;
            ensure!(found == expected, "`{line}` prints {found}");
            Ok(())
        })
    }

    /// Makes Ansible use dnf on all machines.
    fn pose_as_fedora(&self) -> Result<()> {
        self.lab.machines.iter().try_for_each(|machine| machine.exec(&["sh", "-ec", AS_FEDORA]).map(drop))?;
        let as_fedora = "  pre_tasks: [set_fact: {pkg_mgr: dnf, cacheable: true}, set_fact: {ansible_pkg_mgr: dnf, cacheable: true}]\n";
        self.lab.write("site.yml", &(file("site.yml")? + as_fedora))
    }

    /// Installs the series 0.3 from a repository with [`SERIES`]. `query` prints the installed version.
    fn install_series(&self, query: &str) -> Result<()> {
        self.publish("old")?;
        self.lab.write("group_vars/all.yml", "xbeat_version: \"0.3\"")?;
        self.play("")?.expect_success()?;
        self.expect_on_all(query, "0.3.10-1")?;
        self.play("")?.expect_no_change()
    }

    /// The first standby loads the new health check, and could no longer take over.
    fn fail_a_change(&self) -> Result<()> {
        let (before, inventory) = (self.lab.files()?, file("inventory.yml")?);
        self.lab.write("inventory.yml", &inventory.replace("/health", "/missing"))?;
        self.play("")?.expect_error("apply has failed on")?;
        ensure!(self.lab.files()? == before, "a node has other files: {:?}", self.lab.files()?);
        self.lab.write("inventory.yml", &inventory)?;
        self.lab.wait_for_voters(3)
    }

    /// Runs the lifecycle from fresh hosts to the failure of one. The repository has the first version, and
    /// gets `upgrade` later.
    fn run_lifecycle(mut self, upgrade: &str) -> Result<()> {
        self.publish("old")?;
        self.lab.shell(&command("--check --diff")?)?.expect_success()?;
        self.expect_on_all("find /etc /usr/sbin -name 'xbeat*'", "")?;
        self.play("")?.expect_success()?;
        self.lab.wait_for_voters(3)?;
        let (_echoes, client) = self.lab.serve()?;
        let start_ns = clock::now_ns();
        self.play("")?.expect_no_change()?;
        self.fail_a_change()?;
        self.play("-e '{xbeat_groups: {}}'")?.expect_error("`xbeat_remove_groups: [web]`")?;

        self.add_package(upgrade, &xbeat_binary()?)?;
        self.add_package(&format!("{upgrade}9"), Path::new("/bin/false"))?;
        self.publish("old")?;
        self.lab.write("group_vars/all.yml", &format!("xbeat_version: {upgrade}"))?;
        self.play("")?.expect_success()?;
        self.expect_on_all("dpkg-query -W -f '${Version}' xbeat", &format!("{upgrade}-1"))?;
        ensure!(self.lab.status("alpha")?["version"] == VERSION, "the old agent still runs");

        drop(self.lab.machines.pop());
        self.play("-e '{xbeat_timing: {keepalive: 40ms, deadtime: 500ms}}'")?.expect_error("UNREACHABLE")?;
        self.expect_on_all("grep -c -e 40ms -e 'gamma = .10.77.0.3' /etc/xbeat/xbeat.toml", "2")?;
        client.expect_no_loss(start_ns)
    }
}

#[test]
fn the_oldest_ansible_runs_the_examples_from_git_with_a_pinned_version() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let site = Site::new("ansible-oldest")?;
    let sources = format!(
        "rm -r roles; git init -q sources; cd sources; cp -r '{COLLECTION}' .; git add .; git -c user.name=a -c user.email=a@b commit -qm a"
    );
    site.lab.shell(&format!("({sources}); {}", command("REPOSITORY")?))?.expect_success()?;
    let pinned = OLDEST_SUPPORTED.to_string();
    site.add_package(&pinned, &last_release()?)?;
    site.lab.write("group_vars/all.yml", &format!("xbeat_version: {pinned}"))?;
    site.run_lifecycle(VERSION)
}

#[test]
fn the_newest_ansible_runs_the_examples_from_the_archive_with_the_last_release() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let site = Site::new("ansible-newest")?;
    let build = format!("rm -r roles; ansible-galaxy collection build '{COLLECTION}'");
    site.lab.shell(&format!("{build}; {}", command(".tar.gz")?))?.expect_success()?;
    // The package only has to be older than its upgrade.
    site.add_package(VERSION, &last_release()?)?;
    site.run_lifecycle("99.0.1")
}

#[test]
fn dnf_installs_only_what_the_pinned_key_has_signed() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let site = Site::new("ansible")?;
    site.pose_as_fedora()?;
    site.publisher.run(RPM, &[&package()?, "1".as_ref()])?;
    site.publish("new")?;
    site.play("")?.expect_error("signature")?;
    site.publish("old")?;
    site.play("")?.expect_success()?;
    for release in ["2", "20"] {
        site.publisher.run(RPM, &[&package()?, release.as_ref()])?;
    }
    site.publish("old")?;
    let upgrade = format!("-e xbeat_version={VERSION}-2");
    site.play(&upgrade)?.expect_success()?;
    site.expect_on_all("rpm -q --qf '%{RELEASE}' xbeat", "2")?;
    site.play(&upgrade)?.expect_no_change()
}

#[test]
fn apt_installs_the_newest_version_of_a_series() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let site = Site::new("ansible")?;
    SERIES.iter().try_for_each(|version| site.add_package(version, &xbeat_binary()?))?;
    site.install_series("dpkg-query -W -f '${Version}' xbeat")
}

#[test]
fn dnf_installs_the_newest_version_of_a_series() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let site = Site::new("ansible")?;
    site.pose_as_fedora()?;
    for version in SERIES {
        let build = RPM.replace("s/^Release:", &format!("s/^Version: .*/Version: {version}/; s/^Release:"));
        site.publisher.run(&build, &[&package()?, "1".as_ref()])?;
    }
    site.install_series("rpm -q --qf '%{VERSION}-%{RELEASE}' xbeat")
}

#[test]
fn a_pinned_pair_gets_an_unprivileged_witness() -> Result<()> {
    if privileged::skip() {
        return Ok(());
    }
    let site = Site::new("ansible")?;
    let pair = "-e '{xbeat_nodes: [alpha, beta]}' --limit alpha,beta";
    site.add_package(VERSION, &xbeat_binary()?)?;
    site.publish("new")?;
    site.play(pair)?.expect_error("apt cache")?;
    site.publish("old")?;
    site.play(pair)?.expect_success()?;
    let (_echoes, client) = site.lab.serve()?;
    let start_ns = clock::now_ns();

    site.lab.write("host_vars/gamma.yml", &file("host_vars/gamma.yml")?)?;
    site.lab
        .shell(&format!("mkdir files; strip -o files/xbeat '{}'", xbeat_binary()?.display()))?
        .expect_success()?;
    let before = site.lab.files()?;
    site.play("")?.expect_error("694")?;
    ensure!(site.lab.files()? == before, "the pair was changed for a witness that cannot start");
    for ports in ["[694, 1695]", "[1694, 1695]", "[1694]"] {
        ensure!(PAGE.contains(ports), "the page has other steps");
        site.play(&format!("{pair} -e '{{xbeat_link_ports: {ports}}}'"))?.expect_success()?;
    }
    site.lab.write("group_vars/xbeat.yml", &file("group_vars/xbeat.yml")?)?;
    site.play("")?.expect_success()?;
    site.lab.wait_for_voters(3)?;
    ensure!(
        site.lab
            .machine("gamma")?
            .exec(&["ps", "-o", "user=", "-C", "xbeat"])?
            .lines()
            .all(|user| user == "pi")
    );
    site.play("")?.expect_no_change()?;
    client.expect_no_loss(start_ns)
}
